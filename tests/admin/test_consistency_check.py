"""Tests for the replica consistency checks, using synthetic statuses."""

from collections.abc import Mapping

import pytest

from paxos_twisted.admin.admin_client import AdminClient
from paxos_twisted.admin.consistency_check import (
    CheckResult,
    Verdict,
    check_consistency,
    is_quiescent,
    overall_verdict,
    wait_until_quiescent,
)
from paxos_twisted.admin.schemas import NodeStatus, SlotCounts, StateHash
from paxos_twisted.common.types import NO_NODE, NodeId
from tests.admin.statuses import UNREACHABLE, Statuses, make_status, make_statuses


def find_check(statuses: Statuses, name: str) -> CheckResult:
    (check,) = [check for check in check_consistency(statuses) if check.name == name]
    return check


def test_identical_nodes_pass_all_checks() -> None:
    checks = check_consistency(make_statuses())
    assert overall_verdict(checks) is Verdict.OK
    assert [check.name for check in checks] == [
        "all nodes reachable",
        "one leader",
        "same slots decided and applied",
        "same state",
        "slots = commands + no-ops + duplicates",
    ]


@pytest.mark.parametrize(
    ("statuses", "name", "verdict", "text"),
    [
        pytest.param(
            make_statuses(n3=UNREACHABLE),
            "all nodes reachable",
            Verdict.UNKNOWN,
            "connection refused",
            id="unreachable node",
        ),
        pytest.param(
            make_statuses(n2=make_status(2, digest="0000")),
            "same state",
            Verdict.VIOLATION,
            "after slot 9: nodes 1, 3 have hash abcdef012345; nodes 2 have hash 0000",
            id="different hashes for the same slot",
        ),
        pytest.param(
            make_statuses(n2=make_status(2, slots=9, digest="0000")),
            "same state",
            Verdict.UNKNOWN,
            "different slots",
            id="hashes for different slots",
        ),
        pytest.param(
            make_statuses(n2=make_status(2, slots=9)),
            "same slots decided and applied",
            Verdict.UNKNOWN,
            "node 2: 9 of 9",
            id="lagging node",
        ),
        pytest.param(
            make_statuses(n2=make_status(2, commands=SlotCounts(applied=9))),
            "slots = commands + no-ops + duplicates",
            Verdict.VIOLATION,
            "node 2 applied 10 slots but counts 9",
            id="unaccounted slot",
        ),
        pytest.param(
            make_statuses(n2=make_status(2, commands=SlotCounts(applied=9, noops=1))),
            "same command counts",
            Verdict.VIOLATION,
            "nodes 2 count (9, 1, 0)",
            id="different command counts",
        ),
        pytest.param(
            make_statuses(n2=make_status(2, role="leader")),
            "one leader",
            Verdict.VIOLATION,
            "both lead round 1001",
            id="two leaders in one round",
        ),
        pytest.param(
            make_statuses(n2=make_status(2, role="leader", round=2002)),
            "one leader",
            Verdict.UNKNOWN,
            "disagree",
            id="leaders in different rounds",
        ),
        pytest.param(
            make_statuses(n1=make_status(1, role="follower", leader=NO_NODE)),
            "one leader",
            Verdict.UNKNOWN,
            "election",
            id="no leader",
        ),
        pytest.param(
            make_statuses(n2=make_status(2, commands=SlotCounts(applied=4, from_snapshot=6))),
            "slots = commands + no-ops + duplicates",
            Verdict.OK,
            "10 = 10 + 0 + 0",
            id="node restored from a snapshot",
        ),
    ],
)
def test_check_reports_discrepancy(statuses: Statuses, name: str, verdict: Verdict, text: str) -> None:
    check = find_check(statuses, name)
    assert check.verdict is verdict
    assert text in check.text


def test_violation_takes_precedence_over_unknown() -> None:
    checks = check_consistency(make_statuses(n2=make_status(2, digest="0000"), n3=UNREACHABLE))
    assert overall_verdict(checks) is Verdict.VIOLATION
    assert overall_verdict(check_consistency(make_statuses(n3=UNREACHABLE))) is Verdict.UNKNOWN
    assert overall_verdict([]) is Verdict.OK


@pytest.mark.parametrize(
    ("before", "now", "quiescent"),
    [
        pytest.param(make_statuses(), make_statuses(), True, id="idle"),
        pytest.param(make_statuses(n2=make_status(2, slots=9)), make_statuses(), False, id="progress between samples"),
        pytest.param(make_statuses(), make_statuses(n2=make_status(2, adu=11)), False, id="unapplied decisions"),
        pytest.param(
            make_statuses(), make_statuses(n2=make_status(2, state_hash=StateHash(8, "old"))), False, id="stale hash"
        ),
        pytest.param(make_statuses(n3=UNREACHABLE), make_statuses(), False, id="node just restarted"),
        pytest.param(make_statuses(), make_statuses(n3=UNREACHABLE), False, id="a node is dead"),
        pytest.param(
            make_statuses(), make_statuses(n3=make_status(3, leader=NO_NODE)), False, id="node without a leader"
        ),
        pytest.param(
            make_statuses(),
            make_statuses(n1=make_status(1, role="candidate")),
            False,
            id="the leader is not elected yet",
        ),
    ],
)
def test_quiescence_requires_two_converged_samples(before: Statuses, now: Statuses, quiescent: bool) -> None:
    assert is_quiescent(before, now) is quiescent


class FakePoller:
    """A scripted sequence of statuses, with a clock that `sleep` advances."""

    def __init__(self, *samples: Statuses) -> None:
        self.samples = list(samples)
        self.count = 0
        self.now = 0.0

    def fetch(self, _apis: Mapping[NodeId, AdminClient]) -> Statuses:
        self.count += 1
        return self.samples[min(self.count, len(self.samples)) - 1]

    def sleep(self, seconds: float) -> None:
        self.now += seconds

    def wait(self, timeout_s: float) -> tuple[Mapping[NodeId, object], bool]:
        return wait_until_quiescent({}, timeout_s, clock=lambda: self.now, sleep=self.sleep, fetch=self.fetch)


def test_wait_returns_when_quiescent() -> None:
    poller = FakePoller(
        make_statuses(n1=make_status(1, slots=8)), make_statuses(n1=make_status(1, slots=9)), make_statuses()
    )
    statuses, quiescent = poller.wait(10.0)
    assert quiescent
    assert poller.count == 4
    assert isinstance(statuses[NodeId(1)], NodeStatus)


def test_wait_times_out_under_continuous_load() -> None:
    poller = FakePoller(make_statuses(n1=make_status(1, slots=8)))
    poller.samples += [make_statuses(n1=make_status(1, slots=slots)) for slots in range(20, 200)]
    _, quiescent = poller.wait(1.0)
    assert not quiescent
    assert poller.now == pytest.approx(1.0, abs=0.1)


def test_wait_stops_early_on_violation() -> None:
    poller = FakePoller(make_statuses(), make_statuses(n2=make_status(2, digest="0000"), n3=make_status(3, slots=11)))
    _, quiescent = poller.wait(10.0)
    assert not quiescent
    assert poller.count == 2


# Leaderless engines


def make_epaxos_status(node: int, slots: int = 10, **overrides: object) -> NodeStatus:
    return make_status(
        node, slots, **({"engine": "epaxos", "role": "replica", "leader": node, "round": -1} | overrides)
    )


def make_epaxos_statuses(**overrides: NodeStatus) -> Statuses:
    return {NodeId(node): overrides.get(f"n{node}", make_epaxos_status(node)) for node in (1, 2, 3)}


def test_leaderless_cluster_skips_leader_check() -> None:
    checks = check_consistency(make_epaxos_statuses())
    assert overall_verdict(checks) is Verdict.OK
    assert "one leader" not in {check.name for check in checks}
    assert is_quiescent(make_epaxos_statuses(), make_epaxos_statuses())


def test_leaderless_hashes_are_compared_only_when_quiescent() -> None:
    busy = make_epaxos_statuses(n2=make_epaxos_status(2, digest="0000", adu=12))
    assert find_check(busy, "same state").verdict is Verdict.UNKNOWN
    assert overall_verdict(check_consistency(busy)) is Verdict.UNKNOWN
    assert not is_quiescent(busy, busy)


def test_quiescent_leaderless_divergence_is_a_violation() -> None:
    assert (
        find_check(make_epaxos_statuses(n2=make_epaxos_status(2, digest="0000")), "same state").verdict
        is Verdict.VIOLATION
    )


def test_leaderless_duplicate_counts_may_differ() -> None:
    """The execution order determines which copy of a retried command counts as the duplicate."""
    counts = SlotCounts(applied=9, duplicates=1)
    assert (
        overall_verdict(check_consistency(make_epaxos_statuses(n2=make_epaxos_status(2, commands=counts))))
        is Verdict.OK
    )
