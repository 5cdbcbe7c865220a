"""Every engine and every application on real processes: a crash in the middle, everything that clients saw checked.

The simulator runs all pairs of them, see `tests/lab/simulator/test_swarm.py`.
"""

import json

import pytest

from paxos_twisted.admin.consistency_check import LEADERLESS
from paxos_twisted.apps.registry import WITH_PROGRAM
from paxos_twisted.consensus.registry import ENGINES
from tests.cluster_tools import run

pytestmark = pytest.mark.integration


PAIRS = [("multipaxos", "bank"), ("epaxos", "kv"), ("primary-backup", "auction"), ("multipaxos", "chat")]


@pytest.mark.smoke
def test_none_is_left_out() -> None:
    assert {engine for engine, _ in PAIRS} == set(ENGINES)
    assert {application for _, application in PAIRS} == set(WITH_PROGRAM)


@pytest.mark.parametrize(("engine", "application"), PAIRS)
@pytest.mark.smoke
def test_a_crash_in_the_middle_loses_and_doubles_nothing(engine: str, application: str) -> None:
    kind = "kill replica" if engine in LEADERLESS else "kill leader"
    words = ["--engine", engine, "--application", application, "--kind", kind]
    done = run("paxoscluster", "soak", "--rounds", 1, "--seed", 7, "--output", "json", *words)
    assert done.returncode == 0, done.stdout + done.stderr
    report = json.loads(done.stdout)
    assert report["verdict"] == "ok"
    (scenario,) = report["scenarios"]
    assert [strike["name"] for strike in scenario["strikes"]] == [kind]
    assert scenario["counts"]["windows"] == 1
    counts = scenario["counts"]
    assert counts["answered"] >= 12, "each of six clients was served after the crash, and after the return"
    assert counts["checked"] == counts["answered"] + counts["refused"] + counts["unknown"]
