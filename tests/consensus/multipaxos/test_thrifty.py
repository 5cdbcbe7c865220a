"""Who is asked at once, and that the others get everything all the same."""

import random
from collections.abc import Iterator

import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import Batch, LinkState
from paxos_twisted.consensus.multipaxos import Accept, Learn, MultiPaxos, Promise, Settings
from paxos_twisted.consensus.multipaxos import thrifty as spares_module
from paxos_twisted.consensus.multipaxos.messages import AskFollow, Decided, HeartbeatRequest, WouldFollow
from paxos_twisted.consensus.multipaxos.thrifty import Spares, joined

LEADER = NodeId(9)


class Leader:
    """An engine that leads `nodes` nodes, fed by hand."""

    def __init__(self, nodes: int, settings: Settings = Settings()) -> None:  # noqa: B008  # frozen
        self.engine = MultiPaxos(LEADER, [*map(NodeId, range(1, nodes)), LEADER], settings, random.Random(1))
        self.others = self.engine.others
        self.ticks = 0
        for other in self.others:
            self.engine.on_link(other, LinkState.UP)
        self.tick()
        campaign = next(m.campaign for _, m in self.sends() if isinstance(m, AskFollow))
        for other in self.others:
            self.engine.on_message(other, WouldFollow(other, campaign, True, NodeId(0), -1, -1))
        list(self.sends())
        self.rnd = self.engine.proposer.crnd
        for other in self.others:
            self.engine.on_message(other, Promise(LEADER, other, self.rnd, ()))
        assert self.engine.role == "leader"
        list(self.sends())

    def sends(self) -> Iterator[tuple[tuple[NodeId, ...], object]]:
        while True:
            out = self.engine.take_output()
            yield from out.sends
            if not out.records:
                return
            self.engine.on_persisted(out.write_no)

    def accepts(self) -> list[tuple[tuple[NodeId, ...], int, int]]:
        """(receivers, slot, count) of each Accept since the last call."""
        return [(nodes, m.slot, m.count) for nodes, m in self.sends() if isinstance(m, Accept)]

    def tick(self) -> None:
        self.ticks += 1
        self.engine.on_tick(self.ticks * 20)

    def propose(self, value: int = 1) -> list[tuple[tuple[NodeId, ...], int, int]]:
        self.engine.on_propose(Batch(bytes([value]), 1))
        return self.accepts()

    def vote(self, node: int, slot: int) -> None:
        self.engine.on_message(NodeId(node), Learn(NodeId(node), slot, self.rnd, None))


@pytest.mark.parametrize(("nodes", "quick"), [(3, (2,)), (4, (3, 1)), (5, (4, 2)), (7, (6, 1, 3))])
def test_those_who_answer_first_are_asked_until_the_spares_are_told(nodes: int, quick: tuple[int, ...]) -> None:
    leader = Leader(nodes)
    everybody, spares = leader.others, tuple(node for node in leader.others if node not in quick)
    assert leader.propose() == [(everybody, 0, 1)]
    assert leader.propose() == [(everybody, 1, 1)]  # nobody has answered yet
    for node in quick:
        leader.vote(node, 0)
    for slot in (2, 3, 4):
        assert leader.propose() == [(quick, slot, 1)]
        for node in quick:
            leader.vote(node, slot)
    for node in quick:
        leader.vote(node, 1)
    assert leader.engine.adu == 4
    leader.tick()
    assert leader.accepts() == []
    leader.tick()  # nothing more has come since
    assert leader.accepts() == [(spares, 2, 3)]
    assert leader.propose() == [(everybody, 5, 1)]


def test_what_the_spares_get_says_how_far_everything_is_decided() -> None:
    leader = Leader(3)
    leader.propose()
    leader.vote(1, 0)
    leader.propose(7)
    leader.vote(1, 1)
    leader.propose(8)
    leader.tick()
    assert not leader.accepts()
    leader.tick()
    told = [(nodes, m) for nodes, m in leader.sends() if isinstance(m, Accept | Decided)]
    assert told == [
        ((2,), Accept(LEADER, 1, leader.rnd, b"\x07", 1, adu=1)),
        ((2,), Accept(LEADER, 2, leader.rnd, b"\x08", 1, adu=1)),
    ]


def test_when_the_spares_are_told() -> None:
    spares = Spares((NodeId(1), NodeId(2)), 1, 1000)

    def tick(newest: int, adu: int) -> bool:
        """Propose up to slot `newest`, decide up to `adu`; whether the next tick tells the spares."""
        spares.propose(Accept(LEADER, newest, 9, b"\x01"))
        is_due = spares.is_due(adu)
        if is_due:
            spares.take(adu)
        return is_due

    assert [n for n in range(1, 13) if tick(10 * n, 10 * n - 1)] == [5, 10]
    spares.take(119)
    assert [tick(130, 129), tick(140, 129)] == [False, True]  # what was open at a tick still is at the next one
    assert [tick(150, 149), spares.is_due(150)] == [False, True]  # nothing has come since


def test_heartbeats_never_say_more_than_the_spares_have_been_told() -> None:
    leader = Leader(3)
    slot = told = -1
    for _ in range(40):
        leader.tick()
        for nodes, message in leader.sends():
            if isinstance(message, Accept) and 1 in nodes:
                told = message.slot + message.count - 1
            elif isinstance(message, HeartbeatRequest):
                assert message.adu <= told
        for _ in range(3):
            slot += 1
            ((nodes, _, _),) = leader.propose()
            told = slot if 1 in nodes else told
            leader.vote(2, slot)
        assert leader.engine.adu == slot
    assert told < slot


def test_a_lost_link_brings_the_spares_in_at_once() -> None:
    leader = Leader(3)
    leader.propose()
    leader.vote(1, 0)
    assert leader.propose() == [((1,), 1, 1)]
    leader.engine.on_link(NodeId(1), LinkState.LOST)
    assert leader.accepts() == [((2,), 1, 1)]
    leader.vote(2, 1)
    assert leader.engine.adu == 1


def test_a_leader_that_resigns_leaves_nothing_behind() -> None:
    leader = Leader(3)
    leader.propose()
    leader.vote(1, 0)
    leader.propose()
    leader.vote(1, 1)
    leader.engine.resign("asked")
    assert leader.accepts() == [((2,), 1, 1)]


def test_spares_do_not_wait_for_the_tick_when_much_has_gathered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(spares_module, "HELD_BYTES_MAX", 2)
    leader = Leader(3)
    leader.propose()
    leader.vote(1, 0)
    assert leader.propose() == [((1,), 1, 1)]
    assert leader.propose() == [((1,), 2, 1), ((2,), 1, 2)]


@pytest.mark.parametrize("settings", [Settings(thrifty=False), Settings(policy="lab")])
def test_everybody_is_asked_where_the_settings_say_so(settings: Settings) -> None:
    engine = MultiPaxos(LEADER, [NodeId(1), NodeId(2), LEADER], settings, random.Random(1))
    spares = engine.leading.spares
    for slot in range(3):
        assert not spares.propose(Accept(LEADER, slot, 9, b"\x01"))
        spares.on_vote(NodeId(1))
        assert spares.receivers == (1, 2)


@pytest.mark.parametrize(
    ("leader", "nodes", "others"), [(1, 3, (2, 3)), (2, 3, (3, 1)), (3, 3, (1, 2)), (2, 5, (3, 4, 5, 1))]
)
def test_the_next_is_told_first(leader: int, nodes: int, others: tuple[int, ...]) -> None:
    members = [NodeId(node) for node in range(1, nodes + 1)]
    assert MultiPaxos(NodeId(leader), members, Settings(), random.Random(1)).others == others


def test_an_answer_counts_once() -> None:
    spares = Spares((NodeId(1), NodeId(2), NodeId(3), NodeId(4)), 2, 1000)
    spares.propose(Accept(LEADER, 0, 9, b"\x01"))
    spares.on_vote(NodeId(3))
    spares.on_vote(NodeId(3))
    assert spares.receivers is spares.others


def test_runs_are_joined_where_they_touch_and_fit() -> None:
    accepts = [Accept(LEADER, slot, 9, bytes([slot])) for slot in (0, 1, 3, 4, 5, 6)]
    assert [(a.slot, a.count, a.values) for a in joined(accepts, 3)] == [
        (0, 2, b"\x00\x01"),
        (3, 3, b"\x03\x04\x05"),
        (6, 1, b"\x06"),
    ]
