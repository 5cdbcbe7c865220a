"""Tests for thrifty replication in Multi-Paxos."""

import random
from collections.abc import Iterator

import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import Batch, LinkState
from paxos_twisted.consensus.multipaxos import Accept, Learn, MultiPaxos, Promise, Settings, thrifty
from paxos_twisted.consensus.multipaxos.messages import Decided, HeartbeatRequest, PreVote, PreVoteReply
from paxos_twisted.consensus.multipaxos.thrifty import ThriftySender, merge_accepts
from paxos_twisted.consensus.rtt import WINDOW_SAMPLES, RttEstimator

LEADER = NodeId(9)


class LeaderHarness:
    """A manually driven engine that has been elected leader of a cluster of size `nodes`."""

    def __init__(self, nodes: int, settings: Settings = Settings()) -> None:  # noqa: B008
        self.engine = MultiPaxos(LEADER, [*map(NodeId, range(1, nodes)), LEADER], settings, random.Random(1))
        self.peers = self.engine.peers
        self.ticks = 0
        for peer in self.peers:
            self.engine.on_link(peer, LinkState.UP)
        self.tick()
        campaign_id = next(message.campaign_id for _, message in self.drain_sends() if isinstance(message, PreVote))
        for peer in self.peers:
            self.engine.on_message(peer, PreVoteReply(peer, campaign_id, True, NodeId(0), -1, -1))
        list(self.drain_sends())
        self.rnd = self.engine.proposer.crnd
        for peer in self.peers:
            self.engine.on_message(peer, Promise(LEADER, peer, self.rnd, ()))
        assert self.engine.role == "leader"
        list(self.drain_sends())

    def drain_sends(self) -> Iterator[tuple[tuple[NodeId, ...], object]]:
        while True:
            output = self.engine.take_output()
            yield from output.sends
            if not output.records:
                return
            self.engine.on_persisted(output.write_no)

    def drain_accepts(self) -> list[tuple[tuple[NodeId, ...], int, int]]:
        """Return the `(receivers, slot, count)` of each Accept sent since the last call."""
        return [
            (nodes, message.slot, message.count) for nodes, message in self.drain_sends() if isinstance(message, Accept)
        ]

    def tick(self) -> None:
        self.ticks += 1
        self.engine.on_tick(self.ticks * 20)

    def propose(self, value: int = 1) -> list[tuple[tuple[NodeId, ...], int, int]]:
        self.engine.on_propose(Batch(bytes([value]), 1))
        return self.drain_accepts()

    def vote(self, node: int, slot: int) -> None:
        self.engine.on_message(NodeId(node), Learn(NodeId(node), slot, self.rnd, None))


@pytest.mark.parametrize(("nodes", "fastest"), [(3, (2,)), (4, (3, 1)), (5, (4, 2)), (7, (6, 1, 3))])
def test_fastest_peers_receive_accepts_until_flush(nodes: int, fastest: tuple[int, ...]) -> None:
    leader = LeaderHarness(nodes)
    all_peers, deferred = leader.peers, tuple(node for node in leader.peers if node not in fastest)
    assert leader.propose() == [(all_peers, 0, 1)]
    assert leader.propose() == [(all_peers, 1, 1)]  # No peer has replied yet.
    for node in fastest:
        leader.vote(node, 0)
    for slot in (2, 3, 4):
        assert leader.propose() == [(fastest, slot, 1)]
        for node in fastest:
            leader.vote(node, slot)
    for node in fastest:
        leader.vote(node, 1)
    assert leader.engine.adu == 4
    leader.tick()
    assert leader.drain_accepts() == []
    leader.tick()  # An idle tick triggers the flush.
    assert leader.drain_accepts() == [(deferred, 2, 3)]
    assert leader.propose() == [(all_peers, 5, 1)]


def test_flushed_accepts_carry_adu() -> None:
    leader = LeaderHarness(3)
    leader.propose()
    leader.vote(1, 0)
    leader.propose(7)
    leader.vote(1, 1)
    leader.propose(8)
    leader.tick()
    assert not leader.drain_accepts()
    leader.tick()
    sent = [(nodes, message) for nodes, message in leader.drain_sends() if isinstance(message, Accept | Decided)]
    assert sent == [
        ((2,), Accept(LEADER, 1, leader.rnd, b"\x07", 1, adu=1)),
        ((2,), Accept(LEADER, 2, leader.rnd, b"\x08", 1, adu=1)),
    ]


def test_flush_conditions() -> None:
    sender = ThriftySender((NodeId(1), NodeId(2)), 1, 1000, RttEstimator((1, 2)))

    def tick(last_slot: int, adu: int) -> bool:
        """Propose `last_slot`, tick with the given `adu`, and return whether that caused a flush."""
        sender.propose(Accept(LEADER, last_slot, 9, b"\x01"))
        is_due = sender.poll_flush(adu)
        if is_due:
            sender.flush(adu)
        return is_due

    assert [n for n in range(1, 13) if tick(10 * n, 10 * n - 1)] == [5, 10]
    sender.flush(119)
    assert [tick(130, 129), tick(140, 129)] == [False, True]  # A slot stays undecided for a whole tick.
    assert [tick(150, 149), sender.poll_flush(150)] == [False, True]  # Nothing new is proposed.


def test_heartbeat_adu_never_exceeds_flushed_slots() -> None:
    leader = LeaderHarness(3)
    slot = last_sent = -1
    for _ in range(40):
        leader.tick()
        for nodes, message in leader.drain_sends():
            if isinstance(message, Accept) and 1 in nodes:
                last_sent = message.slot + message.count - 1
            elif isinstance(message, HeartbeatRequest):
                assert message.adu <= last_sent
        for _ in range(3):
            slot += 1
            ((nodes, _, _),) = leader.propose()
            last_sent = slot if 1 in nodes else last_sent
            leader.vote(2, slot)
        assert leader.engine.adu == slot
    assert last_sent < slot


def test_lost_link_triggers_flush() -> None:
    leader = LeaderHarness(3)
    leader.propose()
    leader.vote(1, 0)
    assert leader.propose() == [((1,), 1, 1)]
    leader.engine.on_link(NodeId(1), LinkState.LOST)
    assert leader.drain_accepts() == [((2,), 1, 1)]
    leader.vote(2, 1)
    assert leader.engine.adu == 1


def test_resignation_triggers_flush() -> None:
    leader = LeaderHarness(3)
    leader.propose()
    leader.vote(1, 0)
    leader.propose()
    leader.vote(1, 1)
    leader.engine.resign("requested")
    assert leader.drain_accepts() == [((2,), 1, 1)]


def test_full_buffer_triggers_flush(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(thrifty, "BUFFERED_BYTES_MAX", 2)
    leader = LeaderHarness(3)
    leader.propose()
    leader.vote(1, 0)
    assert leader.propose() == [((1,), 1, 1)]
    assert leader.propose() == [((1,), 2, 1), ((2,), 1, 2)]


@pytest.mark.parametrize("settings", [Settings(thrifty=False), Settings(policy="monarchical")])
def test_all_peers_receive_accepts_when_thrifty_is_disabled(settings: Settings) -> None:
    engine = MultiPaxos(LEADER, [NodeId(1), NodeId(2), LEADER], settings, random.Random(1))
    sender = engine.replicator.thrifty_sender
    for slot in range(3):
        assert not sender.propose(Accept(LEADER, slot, 9, b"\x01"))
        sender.on_vote(NodeId(1), slot)
        assert sender.receivers == (1, 2)


@pytest.mark.parametrize(
    ("leader", "nodes", "peers"), [(1, 3, (2, 3)), (2, 3, (3, 1)), (3, 3, (1, 2)), (2, 5, (3, 4, 5, 1))]
)
def test_peers_are_in_ring_order(leader: int, nodes: int, peers: tuple[int, ...]) -> None:
    members = [NodeId(node) for node in range(1, nodes + 1)]
    assert MultiPaxos(NodeId(leader), members, Settings(), random.Random(1)).peers == peers


def test_quorum_changes_only_for_clearly_faster_peer() -> None:
    rtt = RttEstimator((1, 2))
    sender, slots = ThriftySender((1, 2), 1, 1000, rtt), iter(range(1000))

    def probe(*votes: tuple[NodeId, float]) -> tuple[NodeId, ...]:
        slot = next(slots)
        sender.flush(slot - 1)
        sender.propose(Accept(LEADER, slot, 9, b"\x01"))
        for node, delay_ms in votes:
            rtt.clock_ms += delay_ms
            sender.on_vote(node, slot)
        return sender.receivers

    assert {probe((1, 1), (2, 0.2)) for _ in range(WINDOW_SAMPLES)} == {(1,)}
    assert {probe((2, 1), (1, 0.2)) for _ in range(WINDOW_SAMPLES)} == {(1,)}
    assert probe((2, 1)) == (1, 2)  # A silent quorum member must not delay decisions.
    assert [probe((2, 1), (1, 5)) for _ in range(WINDOW_SAMPLES)][-1] == (2,)


def test_duplicate_vote_counts_once() -> None:
    sender = ThriftySender((NodeId(1), NodeId(2), NodeId(3), NodeId(4)), 2, 1000, RttEstimator((1, 2, 3, 4)))
    sender.propose(Accept(LEADER, 0, 9, b"\x01"))
    sender.on_vote(NodeId(3), 0)
    sender.on_vote(NodeId(3), 0)
    assert sender.receivers is sender.peers


def test_adjacent_accepts_are_merged_up_to_size_limit() -> None:
    accepts = [Accept(LEADER, slot, 9, bytes([slot])) for slot in (0, 1, 3, 4, 5, 6)]
    assert [(accept.slot, accept.count, accept.values) for accept in merge_accepts(accepts, 3)] == [
        (0, 2, b"\x00\x01"),
        (3, 3, b"\x03\x04\x05"),
        (6, 1, b"\x06"),
    ]


def test_each_peer_is_told_of_a_decision_once() -> None:
    leader = LeaderHarness(3)
    leader.propose()
    leader.vote(1, 0)
    leader.engine.announce_decisions((NodeId(1),))
    leader.tick()
    leader.engine.announce_decisions(leader.peers)
    assert [nodes for nodes, message in leader.drain_sends() if isinstance(message, Decided)] == [(1,), (2,)]


@pytest.mark.parametrize(("delay_ms", "missed_probes", "receivers"), [(0, 1, (2,)), (5, 1, (1, 2)), (0, 2, (1, 2))])
def test_waiting_peer_replaces_a_receiver_unless_it_is_slow_or_silent(
    delay_ms: int, missed_probes: int, receivers: tuple[int, ...]
) -> None:
    rtt = RttEstimator((1, 2))
    sender = ThriftySender((1, 2), 1, 1000, rtt)
    for slot in range(WINDOW_SAMPLES + missed_probes):
        sender.flush(slot - 1)
        sender.propose(Accept(LEADER, slot, 9, b"\x01"))
        sender.on_vote(1, slot)
        rtt.clock_ms += delay_ms
        if slot < WINDOW_SAMPLES:
            sender.on_vote(2, slot)
    sender.propose(withheld := Accept(LEADER, 99, 9, b"\x01"))
    assert sender.include((1,), 0) == ((), [])
    assert sender.include((2,), 0) == ((2,), [withheld])
    assert sender.receivers == receivers
