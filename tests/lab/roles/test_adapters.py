"""Tests that the engine acts on exactly what custom roles return."""

import gc
from pathlib import Path

import pytest

from paxos_twisted.consensus.multipaxos import NOOP, Accept, Decision, Learn, Prepare, Promise, Vote
from paxos_twisted_lab.roles.adapters import SLOTS_PER_LEARNER, AcceptorAdapter, LearnerAdapter, ProposerAdapter
from paxos_twisted_lab.roles.loader import RoleError, load_roles
from paxos_twisted_lab.user_code.script import read_script
from tests.lab.roles.mistakes import MISTAKES, SOLUTION, write_roles


def recover_log(path: Path) -> list[Decision]:
    """Run both phases on a single node that has voted in slots 0, 1 and 3."""
    roles = load_roles(read_script(path))
    acceptor, learner = AcceptorAdapter(roles[0], 1), LearnerAdapter(roles[2], 1, 1)
    proposer = ProposerAdapter(roles[1], 1, 1, -1, alpha=8)
    acceptor.handle_accept(Accept(1, 0, 0, b"AB", 2))
    acceptor.handle_accept(Accept(1, 3, 0, b"C"))
    proposer.handle_promise(acceptor.handle_prepare(proposer.prepare()))
    learns = map(acceptor.handle_accept, proposer.take_accepts())
    return [decision for learn in learns for decision in learner.handle_learn(learn)]


def test_slots_are_combined_into_runs() -> None:
    assert recover_log(SOLUTION) == [Decision(b"AB" + NOOP + b"C", 0, 4, 1)]


@pytest.mark.parametrize(
    ("name", "values"),
    [
        ("acceptor hides its votes", b""),
        ("acceptor omits the first slot", NOOP + b"B" + NOOP + b"C"),
        ("proposer leaves a gap", b"ABC"),
        ("proposer discards values", NOOP * 4),
        ("learner decides another value", NOOP * 4),
    ],
)
def test_wrong_result_is_not_corrected(name: str, values: bytes, tmp_path: Path) -> None:
    assert b"".join(decision.value for decision in recover_log(write_roles(tmp_path, *MISTAKES[name][:2]))) == values


def test_redundant_and_unsorted_votes_are_not_sent(tmp_path: Path) -> None:
    path = write_roles(tmp_path, "crnd, votes)", "crnd, [*reversed(self.accepted.values()), *votes, Vote(1, 1, b'X')])")
    acceptor = AcceptorAdapter(load_roles(read_script(path))[0], 1)
    acceptor.handle_accept(Accept(2, 0, 2, b"ABC", 3))
    assert acceptor.handle_prepare(Prepare(3, 1, 3)).votes == (Vote(1, 2, b"BC", 2),)


def test_vote_against_a_promise_is_persisted(tmp_path: Path) -> None:
    acceptor = AcceptorAdapter(
        load_roles(read_script(write_roles(tmp_path, *MISTAKES["acceptor breaks its promise"][:2])))[0], 1
    )
    acceptor.handle_prepare(Prepare(3, 0, 3))
    assert acceptor.handle_accept(Accept(2, 0, 2, b"A")) == Learn(1, 0, 2, b"A")
    assert acceptor.unwritten_votes == [Vote(0, 2, b"A")]


@pytest.mark.parametrize(
    ("correct", "wrong", "text"),
    [
        ("prepare.crnd <= self.promised", "True", "highest round so far"),
        ("Promise(prepare.sender", "Promise(9", r"None or Promise\(to=1, sender=1, rnd=1"),
        ("prepare.crnd, votes)", "prepare.crnd, self.accepted)", "list of Vote"),
        ("Vote(accept.slot, accept.rnd, accept.values)", "Vote(accept.slot, accept.rnd, None)", "each value"),
        ("accept.rnd < ", "accept.rnd <= ", "neighboring slot"),
        ("Learn(self.node", "Learn(9", r"None or Learn\(sender=1"),
        ("in slots]", "in slots][0]", "list of Accept"),
        ("slot, self.crnd", "slot, 0", "rnd=1"),
        ("in slots]", "in reversed(slots)]", "slots must increase"),
        ("(slot, NOOP)", "(slot, b'noop')", "each value"),
        ("Decision(learn.values, learn.slot)", "Decision(learn.slot, learn.values)", "None or Decision"),
        ("Decision(learn.values", "Decision(b''", "each value"),
    ],
)
def test_unusable_result_is_explained(correct: str, wrong: str, text: str, tmp_path: Path) -> None:
    with pytest.raises(RoleError, match=rf"\.handle_\w+\(.* returned .*, but .*{text}"):
        recover_log(write_roles(tmp_path, correct, wrong))


def test_compaction_replays_only_the_retained_votes_and_the_promise() -> None:
    acceptor = AcceptorAdapter(load_roles(read_script(SOLUTION))[0], 1)
    acceptor.handle_accept(Accept(2, 0, 2, b"ABC", 3))
    acceptor.handle_accept(Accept(3, 1, 3, b"D"))
    acceptor.handle_prepare(Prepare(2, 0, 5))
    acceptor.truncate(1)
    assert acceptor.handle_accept(Accept(3, 4, 3, b"E")) is None
    assert acceptor.handle_prepare(Prepare(3, 0, 6)) == Promise(3, 1, 6, (Vote(1, 3, b"D"), Vote(2, 2, b"C")), 1)


def test_learners_of_decided_slots_are_discarded() -> None:
    role = load_roles(read_script(SOLUTION))[2]
    learner, count = LearnerAdapter(role, 1, 3), SLOTS_PER_LEARNER - 1
    for slot in range(0, 4 * count, count):
        learner.handle_accept(Accept(1, slot, 1, b"A" * count, count))
        assert learner.handle_learn(Learn(2, slot, 1, None, count)) is None
        assert learner.handle_learn(Learn(3, slot, 1, None, count)) == [Decision(b"A" * count, slot, count, 1)]
    assert sum(type(item) is role.cls for item in gc.get_objects()) == 2
