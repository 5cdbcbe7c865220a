"""Tests for the table of features."""

from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner

from benchmarks.__main__ import cli
from benchmarks.features.table import FEATURES, METRICS
from benchmarks.results import Results


@pytest.mark.parametrize(("pattern", "problem"), [("nothing", "no feature matches"), ("(", "not a regular expression")])
def test_useless_pattern_is_rejected(pattern: str, problem: str) -> None:
    result = CliRunner().invoke(cli, ["features", pattern])
    assert (result.exit_code, problem in result.output) == (2, True)


def test_titles_are_distinct() -> None:
    assert len({feature.title for feature in FEATURES}) == len(FEATURES)


@pytest.mark.integration
def test_every_interface_is_measured_at_both_sizes(tmp_path: Path) -> None:
    arguments = ["etcd list|custom import", "--quick", "--output", str(tmp_path), "--directory", str(tmp_path)]
    result = CliRunner().invoke(cli, ["features", *arguments], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    results = msgspec.json.decode((tmp_path / "features.json").read_bytes(), type=Results)
    assert len(results.cases) == 6
    assert all(results.median("Paxos-Twisted", case, metric) > 0 for case in results.cases for metric in METRICS)
