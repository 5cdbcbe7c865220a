"""Tests of failover phase timing and the node event log."""

import pytest
from prometheus_client import CollectorRegistry

from paxos_twisted.apps.bank.state_machine import BALANCE, Bank, BankOp, BankResult
from paxos_twisted.common.limits import EVENT_LOG_ENTRIES_MAX
from paxos_twisted.common.types import NO_NODE, NodeId, Round
from paxos_twisted.consensus.engine import LinkState
from paxos_twisted.consensus.events import (
    CampaignStarted,
    LeaderChanged,
    Phase1Ended,
    Phase1Started,
    ReproposalFinished,
    Restored,
    SteppedDown,
    Suspected,
)
from paxos_twisted.observability.event_log import EventLog
from paxos_twisted.observability.events import NEW_MEMBER_GRACE_MS, DurationRecorder, EventReporter
from paxos_twisted.observability.metrics.catalog import Metrics
from paxos_twisted.observability.metrics.metric_types import NodeLabels
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from tests.statemachine.helpers import FAILED

UNIX_S = 1_700_000_000
RND = Round(2003)


class ObservedNode:
    """The event reporter of node 3, which initially follows node 2, with a manually set clock."""

    def __init__(self) -> None:
        self.ms = 0.0
        self.metrics = Metrics(CollectorRegistry(), NodeLabels(peers=("1", "2"), engine="multipaxos", app="bank"))
        self.events = EventReporter(
            NodeId(3), self.metrics, lambda: self.ms / 1000, lambda: UNIX_S * 10**9 + round(self.ms * 1e6)
        )
        self.commit = DurationRecorder(self.metrics, self.events).on_commit
        self.events.on_event(LeaderChanged(NodeId(2), Round(1002), "round"))

    def advance_to(self, ms: float) -> ObservedNode:
        self.ms = ms
        return self

    def set_link(self, state: LinkState, peer: int = 2) -> None:
        self.events.on_link(NodeId(peer), state)

    def lose_leader(self, cause: str = "suspect", silent_ms: int = 0) -> None:
        self.events.on_event(LeaderChanged(NO_NODE, Round(1002), cause, silent_ms))

    def win_election(self, start: float) -> None:
        """Campaign at `start`, spending 10 ms on the pre-vote, 20 ms on phase 1 and 30 ms on recovered slots."""
        emit = self.events.on_event
        self.advance_to(start)
        emit(CampaignStarted())
        self.advance_to(start + 10)
        emit(Phase1Started(RND, 7))
        self.advance_to(start + 30)
        emit(Phase1Ended(RND, "quorum", 9, 0))
        emit(LeaderChanged(NodeId(3), RND, "round"))
        self.advance_to(start + 60)
        emit(ReproposalFinished(RND))

    @property
    def durations_ms(self) -> dict[str, float]:
        return {phase: round(seconds * 1000, 3) for phase, seconds in self.metrics.failover_phase.items() if seconds}

    @property
    def start_times_ms(self) -> dict[str, float]:
        starts = self.metrics.failover_phase_start
        return {phase: round((start - UNIX_S) * 1000, 1) for phase, start in starts.items() if start}


@pytest.fixture
def node() -> ObservedNode:
    return ObservedNode()


def test_leader_crash_records_all_phases(node: ObservedNode) -> None:
    """The closed connection reveals the crash immediately."""
    node.advance_to(100).set_link(LinkState.LOST)
    node.advance_to(101).set_link(LinkState.REFUSED)
    node.events.on_event(Suspected(NodeId(2), "link"))
    node.lose_leader()
    node.win_election(105)
    node.advance_to(172)
    node.commit(0.005)
    assert node.durations_ms == {"detect": 1, "elect": 14, "phase1": 20, "fill": 30, "first_commit": 5}
    assert node.start_times_ms == {"detect": 100, "elect": 101, "phase1": 115, "fill": 135, "first_commit": 165}


def test_detection_is_backdated_for_unresponsive_leader(node: ObservedNode) -> None:
    node.advance_to(1000).lose_leader(silent_ms=810)
    node.win_election(1000)
    assert node.durations_ms["detect"] == 810
    assert node.start_times_ms["detect"] == 190


def test_leadership_transfer_has_no_detection_phase(node: ObservedNode) -> None:
    node.advance_to(50).lose_leader("handover")
    node.win_election(50)
    node.advance_to(111)
    node.commit(0.001)
    assert node.durations_ms == {"elect": 10, "phase1": 20, "fill": 30, "first_commit": 1}


def test_first_commit_phase_excludes_idle_time(node: ObservedNode) -> None:
    node.advance_to(100).set_link(LinkState.LOST)
    node.advance_to(101).lose_leader()
    node.win_election(101)
    node.advance_to(60_000)
    node.commit(0.004)
    assert node.durations_ms["first_commit"] == 4


def test_new_failover_resets_durations(node: ObservedNode) -> None:
    node.advance_to(100).set_link(LinkState.LOST)
    node.advance_to(101).lose_leader()
    node.win_election(101)
    node.advance_to(162)
    node.commit(0.001)
    node.events.on_event(LeaderChanged(NodeId(1), Round(3001), "round"))
    node.advance_to(5000).lose_leader("handover")
    node.win_election(5000)
    assert "detect" not in node.durations_ms
    assert node.durations_ms["phase1"] == 20


def test_repeated_phase_accumulates_duration(node: ObservedNode) -> None:
    node.advance_to(100).lose_leader("handover")
    emit = node.events.on_event
    emit(CampaignStarted())
    node.advance_to(110)
    emit(Phase1Started(RND, 7))
    node.advance_to(140)
    emit(Phase1Ended(RND, "timeout", -1, 0))
    node.win_election(160)
    assert node.durations_ms["elect"] == 10 + 20 + 10
    assert node.durations_ms["phase1"] == 30 + 20
    assert node.start_times_ms["phase1"] == 110
    assert node.metrics.phase1_attempts == {"timeout": 1, "quorum": 1, "preempted": 0}


def test_losing_election_stops_timer(node: ObservedNode) -> None:
    node.advance_to(100).set_link(LinkState.LOST)
    node.advance_to(101).lose_leader()
    node.advance_to(120).events.on_event(LeaderChanged(NodeId(1), RND, "round"))
    node.advance_to(9000)
    node.commit(0.001)
    assert node.durations_ms == {"detect": 1, "elect": 19}


@pytest.mark.parametrize("peer", [1, 2], ids=["follower", "leader"])
def test_transient_link_loss_is_not_a_failover(node: ObservedNode, peer: int) -> None:
    node.advance_to(100).set_link(LinkState.LOST, peer)
    node.advance_to(130).set_link(LinkState.UP, peer)
    node.advance_to(9000).lose_leader("handover")
    assert node.events.phases.current == "elect"
    assert "detect" not in node.durations_ms


def test_monarchical_election_has_no_elect_phase(node: ObservedNode) -> None:
    node.advance_to(1000).events.on_event(Suspected(NodeId(2), "timeout", 805))
    node.lose_leader("suspect", 805)
    node.events.on_event(Phase1Started(RND, 7))
    node.advance_to(1020).events.on_event(Phase1Ended(RND, "quorum", -1, 0))
    node.events.on_event(ReproposalFinished(RND))
    assert node.durations_ms == {"detect": 805, "phase1": 20}


def test_events_have_nanosecond_timestamps(node: ObservedNode) -> None:
    node.advance_to(100.123456).set_link(LinkState.LOST)
    node.advance_to(101).lose_leader(silent_ms=3)
    node.win_election(101)
    node.advance_to(162.5)
    node.commit(0.001)
    node.events.on_event(SteppedDown(RND, "requested"))
    entries = node.events.event_log.as_json()
    assert [entry["event"] for entry in entries] == [
        "leader", "link_lost", "leader", "campaign", "phase1", "promised", "leader", "filled", "first_commit",
        "stepped_down",
    ]  # fmt: skip
    assert entries[1] == {"time_ns": UNIX_S * 10**9 + 100_123_456, "event": "link_lost", "peer": 2}
    assert entries[2]["peer"] == NO_NODE
    assert entries[-1]["cause"] == "requested"


def test_oldest_events_are_evicted(node: ObservedNode) -> None:
    for second in range(EVENT_LOG_ENTRIES_MAX + 10):
        node.advance_to(second * 1000.0).set_link(LinkState.UP, 1)
    entries = node.events.event_log.as_json()
    assert len(entries) == EVENT_LOG_ENTRIES_MAX
    assert entries[-1]["time_ns"] == (UNIX_S + EVENT_LOG_ENTRIES_MAX + 9) * 10**9


class BrokenBank(Bank):
    """A bank that raises on every operation."""

    def apply(self, op: BankOp, client: int) -> BankResult:
        raise ValueError("a mistake")


def test_application_error_during_read_is_rejected_and_counted(node: ObservedNode) -> None:
    state = ReplicatedState(BrokenBank(), 10**6)
    assert state.read(BankOp(BALANCE, 1), 1, int) == FAILED
    for failure in state.failures:
        node.events.on_event(failure)
    assert node.metrics.application_failures["read"] == 1


def test_new_member_is_not_reported_suspected_during_grace_period(node: ObservedNode) -> None:
    new_member, emit = NodeId(1), node.events.on_event
    node.events.await_members([new_member])
    emit(Suspected(new_member, "link"))
    node.set_link(LinkState.UP, new_member)
    emit(Restored(new_member, 900))
    assert [entry.event for entry in node.events.event_log.since(-1)] == ["leader", "link_up"]
    emit(Suspected(new_member, "link"))
    emit(Restored(new_member, 1000))
    assert (node.metrics.suspicions["1"], node.metrics.suspicions_cleared["1"]) == (1, 1)


def test_absent_new_member_is_reported_suspected_once(node: ObservedNode) -> None:
    node.events.await_members([NodeId(1)])
    node.events.on_event(Suspected(NodeId(1), "link"))
    for ms, count in (NEW_MEMBER_GRACE_MS - 1, 0), (NEW_MEMBER_GRACE_MS, 1), (2 * NEW_MEMBER_GRACE_MS, 1):
        node.advance_to(ms).events.on_tick()
        assert node.metrics.suspicions["1"] == count


def test_repeated_pre_votes_do_not_evict_the_cause_of_an_outage():
    event_log = EventLog(lambda: 1.0, lambda: 0)
    event_log.record("link_refused", 2)
    for _ in range(1000):
        event_log.record("campaign")
    assert event_log.since(0)[0].event == "link_refused"
