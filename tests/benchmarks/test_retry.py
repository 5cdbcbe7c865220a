"""Tests for retrying failed measurements."""

import pytest

from benchmarks.load import LoadError
from benchmarks.retry import ATTEMPTS_MAX, retry_on_load_error


class FlakyMeasurement:
    """A measurement that fails a given number of times before it succeeds."""

    def __init__(self, failures: int) -> None:
        self.failures = failures
        self.attempts = 0

    def __call__(self) -> str:
        self.attempts += 1
        if self.attempts <= self.failures:
            raise LoadError(f"failure {self.attempts}")
        return "measured"


def test_failed_measurement_is_reported_and_retried(capsys: pytest.CaptureFixture[str]) -> None:
    assert retry_on_load_error(FlakyMeasurement(2)) == "measured"
    assert capsys.readouterr().err.splitlines() == [
        f"measurement failed, retrying: failure {attempt}" for attempt in (1, 2)
    ]


def test_error_is_raised_after_last_attempt() -> None:
    load = FlakyMeasurement(ATTEMPTS_MAX)
    with pytest.raises(LoadError, match=f"failure {ATTEMPTS_MAX}"):
        retry_on_load_error(load)
    assert load.attempts == ATTEMPTS_MAX
