"""Tests for proposer timestamps and the proposal of due operations."""

from collections.abc import Callable
from random import Random

import msgspec

from paxos_twisted.apps.auction.operations import AuctionOp, Bid, Start
from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.common.limits import LIMITS
from paxos_twisted.common.types import ClientId
from paxos_twisted.protocol.command import Command, TimedCommand, make_entry_type
from paxos_twisted.replica.clocks.cluster_clock import ClusterClock
from paxos_twisted.replica.clocks.proposer_time import DUE_POLL_INTERVAL_MS, DUE_RETRY_INTERVAL_MS, ProposerTimeSource
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from tests.apps.helpers import make_auction_house

_decode = msgspec.msgpack.Decoder(make_entry_type(make_auction_house().op_type)).decode
_encode = msgspec.msgpack.encode


def make_clock(wall_ms: Callable[[], int]) -> ClusterClock:
    """Return a cluster clock that follows `wall_ms` exactly."""
    return ClusterClock(wall_ms, wall_ms)


class FakeProposer:
    """Auction node whose wall clock the test controls."""

    def __init__(self) -> None:
        self.state = ReplicatedState(make_auction_house(), 10**6)
        self.wall_ms = 1_000_000
        self.time = ProposerTimeSource(self.state.application, make_clock(lambda: self.wall_ms), Random(1))
        self.apply(Command(ClientId(1), -1, 1, 1, Start("vase", 1000)))

    def apply(self, command: Command[AuctionOp]) -> object:
        raw, stamped = self.time.stamp(_encode(command), command)
        assert _decode(raw) == stamped
        (result,) = self.state.apply(self.state.applied + 1, [stamped])
        return result

    def poll_due(self, now_ms: int) -> list[Command[AuctionOp]]:
        proposals = self.time.poll_due(now_ms, self.state.applied)
        assert all(_decode(raw) == command for raw, command in proposals)
        return [command for _, command in proposals]


def test_stamp_adds_cluster_time() -> None:
    command = Command(ClientId(7), 3, 2, 1, Bid("vase", "ann", 5))
    _, stamped = FakeProposer().time.stamp(_encode(command), command)
    assert stamped == TimedCommand(ClientId(7), 3, 2, 1, Bid("vase", "ann", 5), 1_000_000)


def test_bank_uses_no_timestamps_or_deadlines() -> None:
    time = ProposerTimeSource(Bank(), make_clock(int), Random(1))
    assert not time.uses_time
    assert not time.has_deadlines


def test_due_operation_is_proposed_once() -> None:
    proposer = FakeProposer()
    assert proposer.poll_due(0) == []
    proposer.wall_ms += 1000
    assert proposer.poll_due(DUE_POLL_INTERVAL_MS - 1) == [], "the poll interval has not elapsed"
    (command,) = proposer.poll_due(DUE_POLL_INTERVAL_MS)
    assert command.op.at_ms == 1_001_000
    assert proposer.poll_due(2 * DUE_POLL_INTERVAL_MS) == [], "the proposal is in flight"
    proposer.apply(command)
    assert proposer.poll_due(3 * DUE_POLL_INTERVAL_MS) == []
    assert proposer.poll_due(30 * DUE_POLL_INTERVAL_MS) == []
    assert proposer.time.proposed_count == 1


def test_lost_proposal_is_retried_in_new_session() -> None:
    proposer = FakeProposer()
    proposer.wall_ms += 1000
    (first,) = proposer.poll_due(0)
    assert proposer.poll_due(DUE_RETRY_INTERVAL_MS - 1) == []
    (second,) = proposer.poll_due(DUE_RETRY_INTERVAL_MS + DUE_POLL_INTERVAL_MS)
    assert second.op == first.op
    assert second.client != first.client
    assert (second.seq, second.ack) == (1, 1)


def test_proposal_is_not_repeated_while_it_may_be_queued() -> None:
    proposer = FakeProposer()
    proposer.wall_ms += 1000
    assert proposer.time.poll_due(0, -1, applied=0, pending_count=9)
    assert not proposer.time.poll_due(5 * DUE_RETRY_INTERVAL_MS, -1, applied=9, pending_count=3)
    assert proposer.time.poll_due(6 * DUE_RETRY_INTERVAL_MS, -1, applied=10, pending_count=3)


def test_due_operations_share_one_session() -> None:
    proposer = FakeProposer()
    proposer.apply(Command(ClientId(1), -1, 2, 1, Start("lamp", 1000)))
    proposer.wall_ms += 1000
    first, second = proposer.poll_due(0)
    assert first.client == second.client
    assert (second.seq, second.ack) == (2, 2)
    proposer.apply(first)
    proposer.apply(second)
    assert proposer.poll_due(DUE_POLL_INTERVAL_MS) == []
    assert proposer.state.sessions.table.shards[first.client % LIMITS.shards][first.client].results.keys() == {2}


def test_duplicate_close_from_two_nodes_is_idempotent() -> None:
    proposer = FakeProposer()
    other = ProposerTimeSource(proposer.state.application, make_clock(lambda: 1_002_000), Random(2))
    proposer.wall_ms += 1000
    (local_close,) = proposer.poll_due(0)
    ((raw, remote_close),) = other.poll_due(0, proposer.state.applied)
    assert local_close.client != remote_close.client
    first = proposer.apply(local_close)
    (second,) = proposer.state.apply(proposer.state.applied + 1, [other.stamp(raw, remote_close)[1]])
    assert first == second
    assert [event.kind for event in proposer.state.application.topics.find("vase").read()[1]] == ["started", "closed"]
