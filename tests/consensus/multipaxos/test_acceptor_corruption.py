"""Tests that an acceptor abstains on corrupt votes until they are repaired [rule 52]."""

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.multipaxos import Accept, Acceptor, Prepare

CANDIDATE, NODE = NodeId(2), NodeId(1)


def make_corrupt_acceptor() -> Acceptor:
    """Return an acceptor that has promised round 5 and has a corrupt vote in slot 27."""
    acceptor = Acceptor(NODE)
    acceptor.handle_accept(Accept(CANDIDATE, 26, 5, b"\x01"))
    acceptor.corrupt_slots.add(27, 28)
    return acceptor


def test_prepare_covering_corrupt_slot_is_ignored() -> None:
    acceptor = make_corrupt_acceptor()
    assert acceptor.handle_prepare(Prepare(CANDIDATE, 20, 6)) is None
    assert acceptor.rnd == 5


def test_prepare_after_corrupt_slot_is_promised() -> None:
    assert make_corrupt_acceptor().handle_prepare(Prepare(CANDIDATE, 28, 6)) is not None


def test_new_vote_repairs_corrupt_slot() -> None:
    acceptor = make_corrupt_acceptor()
    assert acceptor.handle_accept(Accept(CANDIDATE, 27, 5, b"\x02")) is not None
    promise = acceptor.handle_prepare(Prepare(CANDIDATE, 26, 6))
    assert promise is not None
    assert [vote.slot for vote in promise.votes] == [26, 27]


def test_slot_repaired_by_decision_is_reported_as_compacted() -> None:
    # This node helped to decide slot 27, lost its vote and then learned the decision from a peer. If it reported the
    # slot as empty, a lagging candidate could choose a different value.
    acceptor = make_corrupt_acceptor()
    acceptor.mark_repaired(0, 28)
    promise = acceptor.handle_prepare(Prepare(CANDIDATE, 27, 6))
    assert promise is not None
    assert promise.first == 28
