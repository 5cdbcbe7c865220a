"""`paxoscluster failover --report`: each wait is taken apart. In virtual time, so that the parts add up exactly."""

import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from paxos_twisted_lab.commands.main import cli

pytestmark = pytest.mark.simulation


def measured(folder: Path, *words: str) -> dict[str, Any]:
    """report.json of a run."""
    done = CliRunner().invoke(cli, ["failover", "--world", "simulated", "--seed", "5", "--report", str(folder), *words])
    assert done.exit_code == 0, done.output
    assert "waits" in (folder / "index.html").read_text("utf-8")
    (scenario,) = json.loads((folder / "report.json").read_text("utf-8"))["scenarios"]
    assert isinstance(scenario, dict)
    return scenario


def test_kills_are_taken_apart(tmp_path: Path) -> None:
    scenario = measured(tmp_path, "--times", "4")
    assert len(scenario["anatomies"]) == 4
    for anatomy in scenario["anatomies"]:
        assert sum(part["stop_ms"] - part["start_ms"] for part in anatomy["parts"]) == anatomy["gap_ms"]
        assert anatomy["old_leader"] != anatomy["new_leader"]
        assert all(anatomy["phases_ms"][phase] > 0 for phase in ("detect", "phase1", "first_commit"))
        assert "failure detector's delay" not in anatomy["timers_ms"]
    for spans in scenario["leader_timeline"].values():
        assert all(span["start_s"] < span["stop_s"] for span in spans)


def test_a_frozen_leader_costs_timeouts(tmp_path: Path) -> None:
    (anatomy,) = measured(tmp_path, "--times", "1", "--kind", "freeze")["anatomies"]
    assert "failure detector's delay" in anatomy["timers_ms"]
    assert anatomy["timer_share"] > 0.5


def test_a_restart_of_a_follower_costs_nothing(tmp_path: Path) -> None:
    scenario = measured(tmp_path, "--times", "4", "--kind", "restart")
    assert not scenario["anatomies"]
    assert scenario["leader_changes"] == 0
