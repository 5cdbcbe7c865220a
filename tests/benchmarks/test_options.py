"""A benchmark refuses what would measure nothing, before it starts a cluster."""

import pytest
from click.testing import CliRunner

from benchmarks.__main__ import cli


@pytest.mark.parametrize("seconds", ["0", "-1", "nan", "inf"])
@pytest.mark.parametrize("name", ["compare", "paired", "large-state", "client-libraries"])
def test_a_length_is_a_finite_number_above_0(name: str, seconds: str) -> None:
    refused(name, "--seconds", seconds)


@pytest.mark.parametrize(
    ("name", "option"),
    [("client-libraries", "--rounds"), ("compare", "--rounds"), ("fairness", "--turns")],
)
def test_nothing_is_measured_no_times(name: str, option: str) -> None:
    refused(name, option, "0")


def refused(command: str, option: str, value: str) -> None:
    result = CliRunner().invoke(cli, [command, option, value])
    assert result.exit_code == 2, result.output
    assert f"Invalid value for '{option}'" in result.output
