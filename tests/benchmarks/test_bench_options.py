"""A benchmark refuses what would measure nothing, before it starts a cluster."""

import click
import pytest
from click.testing import CliRunner

from benchmarks import large, members, profile, programs, replicas, sustained, versus

MAINS = {
    "large": large.main,
    "profile": profile.main,
    "programs": programs.main,
    "replicas": replicas.main,
    "sustained": sustained.main,
    "versus": versus.main,
}


@pytest.mark.parametrize("seconds", ["0", "-1", "nan", "inf"])
@pytest.mark.parametrize("name", MAINS)
def test_a_length_is_a_finite_number_above_0(name: str, seconds: str) -> None:
    refused(MAINS[name], "--seconds", seconds)


@pytest.mark.parametrize(
    ("name", "option"),
    [("programs", "--rounds"), ("versus", "--rounds"), ("replicas", "--slices")],
)
def test_nothing_is_measured_no_times(name: str, option: str) -> None:
    refused(MAINS[name], option, "0")


@pytest.mark.parametrize("loads", ["", "1", "0x1", "1x", "1x1,", "1x1;2x2", "axb"])
def test_a_load_is_two_numbers(loads: str) -> None:
    refused(profile.main, "--loads", loads)


@pytest.mark.parametrize("sizes", ["x", "", "3,", "4", "3,3"])
def test_sizes_are_odd_numbers(sizes: str) -> None:
    assert "write odd numbers" in CliRunner().invoke(members.main, ["--sizes", sizes]).output


def refused(command: click.Command, option: str, value: str) -> None:
    result = CliRunner().invoke(command, [option, value])
    assert result.exit_code == 2, result.output
    assert f"Invalid value for '{option}'" in result.output
