"""Tests for recording results and rendering them."""

import re
from pathlib import Path

import pytest
from click.testing import CliRunner

from benchmarks.__main__ import cli
from benchmarks.load import LoadError
from benchmarks.plan import Plan
from benchmarks.runner import Runner
from benchmarks.systems.zookeeper import ZooKeeper


@pytest.mark.parametrize("name", ["python", "state"])
@pytest.mark.stage("checks")
def test_unfinished_run_is_rendered_with_its_failures(name: str, tmp_path: Path) -> None:
    runner = Runner(Plan(), tmp_path / f"{name}.json", 0.0)
    with runner.step("ZooKeeper"):
        raise LoadError("no reply")
    for rate in (100.0, 200.0, 900.0):
        runner.record("etcd", 1000, {"rate": rate}.copy)
    assert CliRunner().invoke(cli, ["report", str(tmp_path)], catch_exceptions=False).exit_code == 0
    report = (tmp_path / "report.md").read_text()
    assert "| 1,000 | etcd | 200 ±400 | – |" in report
    assert "**Failed:** ZooKeeper: no reply" in report
    assert "did not finish" in report
    assert "etcd" in (tmp_path / f"{name}.svg").read_text()


@pytest.mark.parametrize(
    ("growth", "outcome"), [(1.0, "for 120 s.* leveled off"), (1.1, "for 600 s.* still getting faster")]
)
def test_warm_up_ends_when_level_or_at_its_limit(growth: float, outcome: str, monkeypatch: pytest.MonkeyPatch) -> None:
    rates = (growth**run for run in range(100))
    monkeypatch.setattr("benchmarks.runner.measure", lambda *_: {"rate": next(rates)})
    runner = Runner(Plan(), Path(), 0.0)
    runner._warm_up(ZooKeeper())
    assert re.search(outcome, runner.results.environment[-1])
