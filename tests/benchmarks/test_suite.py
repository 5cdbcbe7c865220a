"""Tests for recording results, rendering them and evaluating the goals."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from benchmarks.__main__ import cli
from benchmarks.engines import SITES
from benchmarks.goals import build_goal_table
from benchmarks.load import LoadError
from benchmarks.plan import Plan
from benchmarks.results import Record, Results
from benchmarks.runner import Runner

OURS = "Paxos-Twisted"
HUNG = "hung leader, 100 ms timeout"
RECORDS = {
    "state": [
        Record(OURS, 10_000, {"rate": 100, "restart_s": 1}),
        Record(OURS, 1_000_000, {"rate": 90, "restart_s": 3, "rss_mib": 500}),
        Record("Baseline", 10_000, {"rate": 80}),
        Record("Baseline", 1_000_000, {"rate": 40}),
    ],
    "capacity": [
        Record(system, "writes, 64 × 1, 16 KiB", {"rate": rate}) for system, rate in ((OURS, 3), ("ZooKeeper", 4))
    ],
    "python": [
        Record(system, 64, {"rate": rate})
        for system, rate in ((f"{OURS}, asyncio", 10), ("etcd, aetcd", 1), ("ZooKeeper, kazoo", 4), ("PySyncObj", 2))
    ],
    "failover": [Record(OURS, HUNG, {"outage_ms": 120}), Record("etcd", HUNG, {"outage_ms": 150})],
    "stability": [Record(OURS, "600 s of load", {"leader_changes": 1})],
    "wan": [
        *(Record(f"{OURS}, all replicas", site, {"p50_ms": 100}) for site in SITES),
        *(Record(f"{OURS}, thrifty", site, {"p50_ms": 130 if site == "EU" else 100}) for site in SITES),
    ],
}


def test_goals_are_evaluated_before_and_after() -> None:
    table = build_goal_table({name: Results(records=records, is_complete=True) for name, records in RECORDS.items()})
    assert [(before, after, verdict) for _, before, after, _, verdict in table.rows] == [
        ("0.50×", "0.90×", "met"),
        ("–", "3.00×", "missed"),
        ("–", "500 MiB", "met"),
        ("–", "0.75×", "missed"),
        ("–", "2.50×", "met"),
        ("–", "0.80×", "met"),
        ("–", "1", "missed"),
        ("–", "1.30×", "missed"),
    ]


@pytest.mark.parametrize("name", ["capacity", "python", "failover", "wan"])
def test_goal_needs_every_peer_and_site(name: str) -> None:
    table = build_goal_table({name: Results(records=RECORDS[name][:-1], is_complete=True)})
    assert {row[-1] for row in table.rows} == {"not measured"}


@pytest.mark.parametrize("name", ["python", "state"])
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
