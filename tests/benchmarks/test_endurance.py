"""Tests for the endurance run and its verdicts."""

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from benchmarks.endurance.verdict import TOLERANCES, Change, Reading, check_changes, check_readings
from paxos_twisted.admin.consistency_check import Verdict


def make_hour(name: str = "", curve: Callable[[float], float] = float) -> list[Reading]:
    steady = dict.fromkeys(TOLERANCES, 10.0) | {"leader": 3, "host_load": 1}
    return [Reading(n / 6, steady | {"snapshot_slot": n // 20, name: curve(n / 6)}, {"put/1": n}) for n in range(360)]


def list_failures(readings: list[Reading]) -> list[str]:
    return [check.name for check in check_readings(readings) if check.verdict is not Verdict.OK]


@pytest.mark.parametrize("period", [2, 3.3, 4.4, 5.7])
@pytest.mark.parametrize("name", ["memory_mib/3", "disk_mib/1"])
def test_sawtooth_after_warm_up_passes_unless_it_hides_a_slow_leak(name: str, period: float) -> None:
    def sawtooth(minute: float) -> float:
        return min(50 + 5 * minute, 150) + 30 * (minute / period % 1)

    assert not list_failures(make_hour(name, sawtooth))
    assert list_failures(make_hour(name, lambda minute: sawtooth(minute) + 0.4 * minute)) == [f"{name} levels off"]


@pytest.mark.parametrize(
    ("name", "curve", "failures"),
    [
        ("descriptors/3", lambda minute: 20 + minute // 10, ["descriptors/3 levels off"]),
        ("latency_ms/p50", lambda minute: 2 + minute / 10, ["latency_ms/p50 levels off"]),
        ("latency_ms/p99", lambda minute: 8000 if 50 < minute < 52 else 10, []),
        ("snapshot_slot", lambda minute: min(minute, 30), ["enough snapshots"]),
        ("leader", lambda minute: 3 if minute < 10 else 2, ["node 3 led"]),
    ],
)
def test_verdict(name: str, curve: Callable[[float], float], failures: list[str]) -> None:
    assert list_failures(make_hour(name, curve)) == failures


def test_stalled_activity_and_missing_measure_fail() -> None:
    readings = make_hour()
    for reading in readings[100:140]:
        reading.totals["put/1"] = 100
    for reading in readings[240:]:
        del reading.values["disk_mib/2"]
    assert list_failures(readings) == ["every activity progressed every 5 minutes", "disk_mib/2 levels off"]


def test_short_run_does_not_claim_to_level_off() -> None:
    assert [check.verdict for check in check_readings(make_hour()[:60]) if "level" in check.name] == [Verdict.SKIPPED]


A, B, DELETE = Change(2, b"a", 1), Change(3, b"b", 2), Change(4, b"a", None)


@pytest.mark.parametrize(
    ("watches", "replica", "problem"),
    [
        ([[A]], {A}, "missing"),
        ([[B, A]], {A, B}, "reordered"),
        ([[A, B, DELETE._replace(revision=5)]], {B}, "skipped"),
        ([[A, B, B]], {A, B}, "twice"),
        ([[A, B], [B]], {A, B}, "different events"),
        ([[A, B, DELETE]], {A, B}, "replica"),
    ],
)
def test_contradiction_is_found(watches: list[list[Change]], replica: set[Change], problem: str) -> None:
    (found,) = check_changes([A, B], watches, [replica])
    assert problem in found


def test_run_without_writes_does_not_pass() -> None:
    assert check_changes([], [[]], [set()]) == ["no write was acknowledged, so there is nothing to check"]


@pytest.mark.integration
def test_short_run_survives_every_fault(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "benchmarks", "endurance", "--minutes", "0.2", "--output", str(tmp_path)]
    result = subprocess.run(
        command, cwd=Path(__file__).parents[2], capture_output=True, text=True, timeout=900, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr
    assert "✓ acknowledged writes, watches and replicas agree" in result.stdout
    assert "never restarted" in (tmp_path / "endurance.svg").read_text()
