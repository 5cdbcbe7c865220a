"""Tests for the validation of benchmark options."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from benchmarks.__main__ import cli


@pytest.mark.parametrize("seconds", ["0", "-1", "nan", "inf"])
@pytest.mark.parametrize("name", ["run", "features", "large-state"])
def test_duration_must_be_positive_and_finite(name: str, seconds: str) -> None:
    assert_rejected(name, "--seconds", seconds)


@pytest.mark.parametrize(
    ("name", "option"),
    [("features", "--rounds"), ("run", "--rounds"), ("fairness", "--turns")],
)
def test_zero_repetitions_are_rejected(name: str, option: str) -> None:
    assert_rejected(name, option, "0")


def test_baseline_needs_an_environment(tmp_path: Path) -> None:
    assert_rejected("features", "--baseline", str(tmp_path))


def assert_rejected(command: str, option: str, value: str) -> None:
    result = CliRunner().invoke(cli, [command, option, value])
    assert result.exit_code == 2, result.output
    assert f"Invalid value for '{option}'" in result.output
