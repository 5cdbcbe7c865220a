"""Tests for `paxoscluster failover --report`, run in virtual time so that the segments add up exactly."""

import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from paxos_twisted_lab.commands.main import cli

pytestmark = [pytest.mark.stage("checks"), pytest.mark.simulation]


def run_failover(directory: Path, *args: str) -> dict[str, Any]:
    """Run a simulated failover experiment, and return its scenario from `report.json`."""
    result = CliRunner().invoke(
        cli, ["failover", "--backend", "simulated", "--seed", "5", "--report", str(directory), *args]
    )
    assert result.exit_code == 0, result.output
    assert ">longest outage<" in (directory / "index.html").read_text("utf-8")
    (scenario,) = json.loads((directory / "report.json").read_text("utf-8"))["scenarios"]
    assert isinstance(scenario, dict)
    return scenario


def test_each_leader_kill_has_a_breakdown(tmp_path: Path) -> None:
    scenario = run_failover(tmp_path, "--runs", "4")
    assert len(scenario["breakdowns"]) == 4
    for breakdown in scenario["breakdowns"]:
        assert sum(segment["stop_ms"] - segment["start_ms"] for segment in breakdown["segments"]) == breakdown["gap_ms"]
        assert breakdown["old_leader"] != breakdown["new_leader"]
        assert all(breakdown["phases_ms"][phase] > 0 for phase in ("detect", "phase1", "first_commit"))
        assert "failure detector timeout" not in breakdown["timers_ms"]
    for spans in scenario["leader_timeline"].values():
        assert all(span["start_s"] < span["stop_s"] for span in spans)


def test_paused_leader_outage_is_mostly_timeouts(tmp_path: Path) -> None:
    (breakdown,) = run_failover(tmp_path, "--runs", "1", "--fault", "pause")["breakdowns"]
    assert "failure detector timeout" in breakdown["timers_ms"]
    assert breakdown["timer_share"] > 0.5


def test_follower_restart_causes_no_failover(tmp_path: Path) -> None:
    scenario = run_failover(tmp_path, "--runs", "4", "--fault", "restart")
    assert not scenario["breakdowns"]
    assert scenario["leader_changes"] == 0
