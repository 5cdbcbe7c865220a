"""A change of leader ends a load, and not the whole benchmark."""

import pytest

from benchmarks.load import LoadError
from benchmarks.retry import TIMES_MAX, once_more_if_broken_off


class Load:
    """Is broken off so many times."""

    def __init__(self, failures: int) -> None:
        self.failures = failures
        self.times = 0

    def __call__(self) -> str:
        self.times += 1
        if self.times <= self.failures:
            raise LoadError(f"refusal {self.times}")
        return "measured"


def test_it_is_measured_again_and_said(capsys: pytest.CaptureFixture[str]) -> None:
    assert once_more_if_broken_off(Load(2)) == "measured"
    assert capsys.readouterr().err.splitlines() == [f"broken off, once more: refusal {time}" for time in (1, 2)]


def test_a_cluster_that_bears_no_load_is_given_up() -> None:
    load = Load(TIMES_MAX)
    with pytest.raises(LoadError, match=f"refusal {TIMES_MAX}"):
        once_more_if_broken_off(load)
    assert load.times == TIMES_MAX
