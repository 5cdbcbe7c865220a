"""Tests that a healthy and fully connected majority serves under the faults that `lasting_faults` enumerates."""

from operator import attrgetter

import pytest

from paxos_twisted_lab.simulator.checks.invariants import InvariantError
from tests.lab.simulator import lasting_faults
from tests.lab.simulator.lasting_faults import Case, DiskFault, list_cases, run_case
from tests.lab.simulator.stalls import KNOWN_STALLS, Fate, Length, Stall, list_stalls

pytestmark = [pytest.mark.simulation, pytest.mark.stage("checks")]

CASES = list_cases()

KNOWN_OUTAGES = (
    # A leader with a hung disk cannot record the boot of a restarted follower, but its heartbeats continue.
    "3-nodes/hung-*/no-cuts/no-slow-link/restart-*",
    # A leader with a hung disk has lost a link, and so cannot see that the others could do without it.
    "3-nodes/hung-*/cut-?to?/no-slow-link/no-restart",
    # The leader skips its only usable follower as too slow, because it counts one that cannot vote.
    "3-nodes/hung-*/no-cuts/slow-link-*/no-restart",
    "3-nodes/full-*/no-cuts/slow-link-*/no-restart",
    # An isolated node with a full disk rejects every request, and its clients stay with it.
    "3-nodes/full-*/cut-?to?+?to?+?to?+?to?/no-slow-link/no-restart",
    # An EPaxos replica keeps its clients, although a peer that it cannot reach recovers all its instances as no-ops.
    "epaxos/3-nodes/slow-*/cut-?to?/slow-link-*/no-restart/idle",
    # An EPaxos replica that hears no replies keeps preempting the command leader, or the recoveries of the others.
    "epaxos/3-nodes/slow-1/cut-1to2+3to1/slow-link-*/no-restart",
    # An EPaxos replica without a quorum keeps preempting the recoveries of a majority that has a slow link.
    "epaxos/5-nodes/hung-*/cut-*/slow-link-*/no-restart",
)
"""Patterns for the kinds of cases that have stopped a cluster in the past. The gate runs all cases that match."""

GATE_INTERVAL = 25
"""The gate also runs one in this many of the other cases."""

GATE_CASES = [case for case in CASES if case.is_in_sample(GATE_INTERVAL) or any(map(case.matches, KNOWN_OUTAGES))]


@pytest.mark.parametrize("case", GATE_CASES, ids=attrgetter("name"))
def test_healthy_majority_serves_in_selected_cases(case: Case) -> None:
    run_case(case)


@pytest.mark.stage("simulation")
@pytest.mark.parametrize("case", CASES, ids=attrgetter("name"))
def test_healthy_majority_serves_in_all_cases(case: Case) -> None:
    run_case(case)


STALLS = list_stalls()

GATE_STALLS = [
    case
    for case in STALLS
    if (case.length is not Length.LONG and case.is_in_sample(2 * GATE_INTERVAL))
    or (case.length is Length.AGED and not case.is_loaded and (case.fates, case.successor) in KNOWN_STALLS)
]


@pytest.mark.parametrize("case", GATE_STALLS, ids=attrgetter("name"))
def test_writes_resume_after_selected_stalls(case: Stall) -> None:
    case.run()


@pytest.mark.stage("simulation")
@pytest.mark.parametrize("case", STALLS, ids=attrgetter("name"))
def test_writes_resume_after_all_stalls(case: Stall) -> None:
    case.run()


def test_stall_from_which_only_a_minority_recovers_fails() -> None:
    fates = Fate.RECOVERS, Fate.HANGS, Fate.DIES
    with pytest.raises(InvariantError, match="liveness: no progress for the writer from node 1"):
        Stall(mode="multipaxos", fates=fates, successor=None, length=Length.SHORT, is_loaded=False).run()


def test_case_without_a_healthy_majority_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lasting_faults, "DEADLINE_MS", 5000)
    case = Case(engine="multipaxos", nodes=3, disk=(DiskFault.HUNG, 1), cuts=((2, 3),), slow_link=None, restarted=None)
    assert not case.has_healthy_majority
    with pytest.raises(InvariantError, match=r"liveness: .*the writer from node 3 has 0"):
        run_case(case)


@pytest.mark.parametrize(("disk", "count"), [("good-disks", 4**3 - 3**3), ("hung-1", 4**2), ("slow-3", 4**2)])
def test_every_topology_with_a_healthy_majority_is_enumerated(disk: str, count: int) -> None:
    """Each pair of nodes has four states, and one of the pairs with good disks must have both directions intact."""
    topologies = {case.cuts for case in CASES if case.matches(f"epaxos/3-nodes/{disk}/no-slow-link/no-restart/idle")}
    assert len(topologies) == count


def test_every_case_has_a_healthy_majority_and_a_unique_name() -> None:
    assert all(case.has_healthy_majority for case in CASES)
    assert len({case.name for case in CASES}) == len(CASES)


@pytest.mark.parametrize("pattern", KNOWN_OUTAGES)
def test_known_outage_selects_cases(pattern: str) -> None:
    assert any(case.matches(pattern) for case in CASES)


def test_command_runs_a_case_by_name(capsys: pytest.CaptureFixture[str]) -> None:
    name = "multipaxos/3-nodes/good-disks/no-cuts/no-slow-link/restart-1/idle"
    assert lasting_faults.main([name, "--trace"]) == 0
    output = capsys.readouterr().out
    assert "is killed" in output
    assert "0 of 1 cases failed" in output
