"""Tests that trigger each invariant with hand-written observations. The mutant tests cover real bugs."""

from collections.abc import Callable

import msgspec
import pytest

from paxos_twisted.apps.bank.state_machine import DEPOSIT, Bank, BankOp, BankResult
from paxos_twisted.common.types import ClientId, NodeId
from paxos_twisted.consensus.multipaxos.messages import Accept, CatchUpReply, Learn, Prepare, Promise, Vote
from paxos_twisted.consensus.primary_backup.messages import Ack, NewView
from paxos_twisted.consensus.primary_backup.settings import Mode
from paxos_twisted.consensus.primary_backup.view import View
from paxos_twisted.consensus.records import (
    AppendRecord,
    DecisionRecord,
    PromiseRecord,
    SnapshotCompleteRecord,
    ViewEnteredRecord,
    VoteRecord,
)
from paxos_twisted.protocol.client import OpReply
from paxos_twisted.protocol.command import NOOP, Command, Reconfiguration
from paxos_twisted_lab.simulator.adapters.multipaxos import MultiPaxosInvariants as Invariants
from paxos_twisted_lab.simulator.adapters.primary_backup import PrimaryBackupInvariants
from paxos_twisted_lab.simulator.checks.invariants import InvariantError
from paxos_twisted_lab.simulator.checks.model import ReferenceModel

NODE_1, NODE_2, NODE_3 = NodeId(1), NodeId(2), NodeId(3)


def make_command(seq: int, client: int = 7) -> Command[BankOp]:
    return Command(ClientId(client), -1, seq, 1, BankOp(DEPOSIT, 1, 10))


def encode_request(seq: int, client: int = 7) -> bytes:
    return msgspec.msgpack.encode(make_command(seq, client))


def make_checker() -> Invariants:
    invariants = Invariants((NODE_1, NODE_2, NODE_3), ReferenceModel(Bank()))
    for node in (NODE_1, NODE_2, NODE_3):
        invariants.on_started(node, 1)
    for seq in range(1, 10):
        invariants.on_request(encode_request(seq))
        invariants.on_request(encode_request(seq, client=8))
    return invariants


def choose(invariants: Invariants, slot: int, value: bytes, rnd: int = 1001) -> None:
    """Make the round's proposer and node 2 vote durably for `value`."""
    proposer = NodeId(rnd % 1000)
    invariants.on_send(proposer, Accept(proposer, slot, rnd, value))
    for node in (proposer, NODE_2):
        invariants.on_durable(node, [VoteRecord(rnd, slot, 1, value, -1)])


def make_checker_with_decision() -> Invariants:
    """Return a checker in which node 1 has applied request 1 in slot 0."""
    invariants = make_checker()
    choose(invariants, 0, encode_request(1))
    invariants.on_applied(NODE_1, 0, [make_command(1)], [BankResult(1, 10)])
    return invariants


def apply_undecided(checker: Invariants) -> None:
    checker.on_applied(NODE_1, 0, [make_command(1)], [BankResult(1, 10)])


def apply_one_vote(checker: Invariants) -> None:
    checker.on_send(NODE_1, Accept(NODE_1, 0, 1001, encode_request(1)))
    checker.on_durable(NODE_1, [VoteRecord(1001, 0, 1, encode_request(1), -1)])
    apply_undecided(checker)


def apply_votes_of_two_rounds(checker: Invariants) -> None:
    checker.on_send(NODE_1, Accept(NODE_1, 0, 1001, encode_request(1)))
    checker.on_durable(NODE_1, [VoteRecord(1001, 0, 1, encode_request(1), -1)])
    checker.on_send(NODE_2, Accept(NODE_2, 0, 1002, encode_request(1)))
    checker.on_durable(NODE_2, [VoteRecord(1002, 0, 1, encode_request(1), -1)])
    apply_undecided(checker)


def apply_another_command(checker: Invariants) -> None:
    choose(checker, 0, encode_request(2))
    apply_undecided(checker)


def propose_against_chosen(checker: Invariants) -> None:
    choose(checker, 0, encode_request(1))
    checker.on_send(NODE_2, Accept(NODE_2, 0, 1002, encode_request(2)))


def choose_below_a_proposal(checker: Invariants) -> None:
    checker.on_send(NODE_2, Accept(NODE_2, 0, 1002, encode_request(2)))
    choose(checker, 0, encode_request(1))


def propose_two_values_in_round(checker: Invariants) -> None:
    checker.on_send(NODE_1, Accept(NODE_1, 0, 1001, encode_request(1)))
    checker.on_send(NODE_1, Accept(NODE_1, 0, 1001, encode_request(2)))


def use_foreign_round(checker: Invariants) -> None:
    checker.on_send(NODE_1, Accept(NODE_1, 0, 1002, encode_request(1)))


def reuse_round_after_restart(checker: Invariants) -> None:
    checker.on_send(NODE_1, Accept(NODE_1, 0, 1001, encode_request(1)))
    checker.on_started(NODE_1, 2)
    checker.on_send(NODE_1, Accept(NODE_1, 1, 1001, encode_request(2)))


def prepare_not_durable(checker: Invariants) -> None:
    checker.on_send(NODE_1, Prepare(NODE_1, 0, 1001))


def promise_not_durable(checker: Invariants) -> None:
    checker.on_durable(NODE_2, [PromiseRecord(1001)])
    checker.on_send(NODE_2, Promise(NODE_1, NODE_2, 2001, ()))


def promise_hides_a_vote(checker: Invariants) -> None:
    checker.on_send(NODE_1, Accept(NODE_1, 0, 1001, encode_request(1)))
    checker.on_durable(NODE_2, [VoteRecord(1001, 0, 1, encode_request(1), -1), PromiseRecord(1003)])
    checker.on_send(NODE_2, Promise(NODE_3, NODE_2, 1003, ()))


def promise_with_wrong_value(checker: Invariants) -> None:
    checker.on_send(NODE_1, Accept(NODE_1, 0, 1001, encode_request(1)))
    checker.on_durable(NODE_2, [VoteRecord(1001, 0, 1, encode_request(1), -1), PromiseRecord(1003)])
    checker.on_send(NODE_2, Promise(NODE_3, NODE_2, 1003, (Vote(0, 1001, encode_request(2)),)))


def promise_with_false_truncation(checker: Invariants) -> None:
    checker.on_durable(NODE_2, [PromiseRecord(1003)])
    checker.on_send(NODE_2, Promise(NODE_3, NODE_2, 1003, (), first=5))


def learn_not_durable(checker: Invariants) -> None:
    checker.on_send(NODE_1, Accept(NODE_1, 0, 1001, encode_request(1)))
    checker.on_send(NODE_2, Learn(NODE_2, 0, 1001))


def decrease_round(checker: Invariants) -> None:
    checker.on_durable(NODE_2, [PromiseRecord(2001), PromiseRecord(1003)])


def vote_below_round(checker: Invariants) -> None:
    checker.on_send(NODE_1, Accept(NODE_1, 0, 1001, encode_request(1)))
    checker.on_durable(NODE_2, [PromiseRecord(1003), VoteRecord(1001, 0, 1, encode_request(1), -1)])


def skip_a_slot(checker: Invariants) -> None:
    choose(checker, 1, encode_request(2))
    checker.on_applied(NODE_2, 1, [make_command(2)], [BankResult(1, 10)])


def apply_twice(checker: Invariants) -> None:
    checker.on_applied(NODE_1, 0, [make_command(1)], [BankResult(1, 10)])


def catch_up_with_undecided_vote(checker: Invariants) -> None:
    checker.on_send(NODE_1, Accept(NODE_1, 0, 1001, encode_request(1)))
    checker.on_durable(NODE_1, [VoteRecord(1001, 0, 1, encode_request(1), -1)])
    checker.on_send(NODE_1, CatchUpReply(NODE_1, 0, 1, encode_request(1), 0))


def catch_up_with_wrong_value(checker: Invariants) -> None:
    checker.on_send(NODE_1, CatchUpReply(NODE_1, 0, 1, encode_request(2), 0))


def propose_unrequested_value(checker: Invariants) -> None:
    checker.on_send(NODE_1, Accept(NODE_1, 5, 1001, encode_request(99)))


def vote_without_proposal(checker: Invariants) -> None:
    checker.on_durable(NODE_2, [VoteRecord(1001, 5, 1, encode_request(1), -1)])


def execute_twice(checker: Invariants) -> None:
    choose(checker, 1, encode_request(1))
    checker.on_applied(NODE_1, 1, [make_command(1)], [BankResult(1, 20)])


def return_different_result(checker: Invariants) -> None:
    checker.on_applied(NODE_2, 0, [make_command(1)], [BankResult(1, 11)])


def return_wrong_balance(checker: Invariants) -> None:
    choose(checker, 1, encode_request(2))
    checker.on_applied(NODE_1, 1, [make_command(2)], [BankResult(1, 30)])


def reply_before_apply(checker: Invariants) -> None:
    checker.on_reply(NODE_1, OpReply(ClientId(7), 2, BankResult(1, 10)))


def reply_with_wrong_result(checker: Invariants) -> None:
    checker.on_reply(NODE_1, OpReply(ClientId(7), 1, BankResult(1, 99)))


def reply_from_lagging_node(checker: Invariants) -> None:
    checker.on_reply(NODE_2, OpReply(ClientId(7), 1, BankResult(1, 10)))


def snapshot_with_different_digests(checker: Invariants) -> None:
    checker.on_durable(NODE_1, [SnapshotCompleteRecord(0, 0, "a")])
    checker.on_durable(NODE_2, [SnapshotCompleteRecord(0, 0, "b")])


def install_backwards(checker: Invariants) -> None:
    choose(checker, 1, encode_request(2))
    checker.on_applied(NODE_1, 1, [make_command(2)], [BankResult(1, 20)])
    checker.on_installed(NODE_1, 0, "a", True)


def install_unapplied_snapshot(checker: Invariants) -> None:
    checker.on_installed(NODE_2, 9, "a", True)


def lose_acknowledged_request(checker: Invariants) -> None:
    checker.check_durability([(7, 2, BankResult(1, 10))])


BEFORE_DECISION = [
    pytest.param("agreement", apply_undecided, id="a value without any vote is applied"),
    pytest.param("agreement", apply_one_vote, id="a value with one durable vote is applied"),
    pytest.param("agreement", apply_votes_of_two_rounds, id="votes of two rounds are added up"),
    pytest.param("agreement", apply_another_command, id="the applied command differs from the chosen one"),
    pytest.param("agreement", propose_against_chosen, id="a higher round contradicts a chosen value"),
    pytest.param("agreement", choose_below_a_proposal, id="a chosen value contradicts a higher round's proposal"),
    pytest.param("agreement", catch_up_with_undecided_vote, id="catch-up sends an undecided vote"),
    pytest.param("uniqueness", propose_two_values_in_round, id="two values in one slot and round"),
    pytest.param("uniqueness", use_foreign_round, id="a round is used by another node"),
    pytest.param("uniqueness", reuse_round_after_restart, id="a round is used again after a restart"),
    pytest.param("promise-integrity", prepare_not_durable, id="a prepare of a round that is not durable"),
    pytest.param("promise-integrity", promise_not_durable, id="a promise that is not durable"),
    pytest.param("promise-integrity", promise_hides_a_vote, id="a promise without a vote that was cast"),
    pytest.param("promise-integrity", promise_with_wrong_value, id="a promise reports the wrong value"),
    pytest.param(
        "promise-integrity", promise_with_false_truncation, id="a promise that claims truncation of undecided slots"
    ),
    pytest.param("promise-integrity", learn_not_durable, id="a learn of a vote that is not durable"),
    pytest.param("promise-integrity", decrease_round, id="the durable round decreases"),
    pytest.param("promise-integrity", vote_below_round, id="a vote below the durable round"),
    pytest.param("validity", propose_unrequested_value, id="a value that no client sent"),
    pytest.param("validity", vote_without_proposal, id="a vote without a proposal"),
]


@pytest.mark.parametrize(("name", "violate"), BEFORE_DECISION)
def test_violation_is_detected_before_first_decision(name: str, violate: Callable[[Invariants], None]) -> None:
    with pytest.raises(InvariantError, match=f"^{name}"):
        violate(make_checker())


AFTER_DECISION = [
    pytest.param("agreement", catch_up_with_wrong_value, id="catch-up sends the wrong value"),
    pytest.param("apply-order", skip_a_slot, id="a slot is skipped"),
    pytest.param("apply-order", apply_twice, id="a slot is applied twice"),
    pytest.param("exactly-once", execute_twice, id="a request is executed in a second slot"),
    pytest.param("state-equality", return_different_result, id="two replicas have different results"),
    pytest.param("exactly-once", return_wrong_balance, id="the result differs from the model"),
    pytest.param("reply-integrity", reply_before_apply, id="a reply to a request that is not applied"),
    pytest.param("reply-integrity", reply_with_wrong_result, id="a reply with another result"),
    pytest.param("reply-integrity", reply_from_lagging_node, id="a reply by a node that has not applied it"),
    pytest.param("state-equality", snapshot_with_different_digests, id="two state hashes after one slot"),
    pytest.param("apply-order", install_backwards, id="a snapshot below what is applied"),
    pytest.param("apply-order", install_unapplied_snapshot, id="a snapshot of unapplied slots"),
    pytest.param("durability", lose_acknowledged_request, id="an acknowledged request is lost"),
]


@pytest.mark.parametrize(("name", "violate"), AFTER_DECISION)
def test_violation_is_detected_after_first_decision(name: str, violate: Callable[[Invariants], None]) -> None:
    with pytest.raises(InvariantError, match=f"^{name}"):
        violate(make_checker_with_decision())


def test_valid_execution_passes() -> None:
    invariants = make_checker_with_decision()
    invariants.on_reply(NODE_1, OpReply(ClientId(7), 1, BankResult(1, 10)))
    invariants.on_durable(NODE_3, [PromiseRecord(2003)])
    invariants.on_send(NODE_3, Prepare(NODE_3, 0, 2003))
    invariants.on_durable(NODE_2, [PromiseRecord(2003)])
    invariants.on_send(NODE_2, Promise(NODE_3, NODE_2, 2003, (Vote(0, 1001, encode_request(1)),)))
    choose(invariants, 1, NOOP, 2003)
    invariants.on_applied(NODE_1, 1, [None], [None])
    choose(invariants, 2, encode_request(1), 2003)  # A duplicate, served from the session table.
    invariants.on_applied(NODE_1, 2, [make_command(1)], [BankResult(1, 10)])
    invariants.on_applied(NODE_2, 0, [make_command(1), None], [BankResult(1, 10), None])
    invariants.check_durability([(7, 1, BankResult(1, 10))])


def replicate_in_view(invariants: PrimaryBackupInvariants, view_number: int, stop: int) -> None:
    """Make node 2 start a single-member view with `stop` slots, and then store request 1 in slot 0."""
    view = View(view_number, (NODE_2,))
    invariants.on_durable(
        NODE_2,
        [ViewEnteredRecord(view_number, (NODE_2,), 0, stop), AppendRecord(view_number, 0, 1, encode_request(1), -1)],
    )
    invariants.on_send(NODE_2, NewView(NODE_2, view, 0, stop))


def test_late_observed_view_moves_commit_to_later_view() -> None:
    """Node 2 stored slot 0 in views 2 and 4, but view 3 started without it, so view 2 did not commit it."""
    invariants = PrimaryBackupInvariants((NODE_1, NODE_2, NODE_3), ReferenceModel(Bank()), Mode.SAFE)
    for node in (NODE_1, NODE_2, NODE_3):
        invariants.on_started(node, 1)
    invariants.on_request(encode_request(1))
    replicate_in_view(invariants, 2, 0)
    replicate_in_view(invariants, 4, 1)
    invariants.on_applied(NODE_2, 0, [make_command(1)], [BankResult(1, 10)])
    assert invariants.commit_views == [2]
    invariants.on_durable(NODE_1, [ViewEnteredRecord(3, (NODE_1, NODE_2), 0, 0)])
    invariants.on_send(NODE_1, NewView(NODE_1, View(3, (NODE_1, NODE_2)), 0, 0))
    assert invariants.commit_views == [4]
    with pytest.raises(InvariantError, match="agreement: the primary of view 5 starts without committed slot 0"):
        invariants.on_send(NODE_3, NewView(NODE_3, View(5, (NODE_3,)), 0, 0))


def test_backup_may_acknowledge_slots_committed_after_reconfiguration() -> None:
    """The checker must count slots after the reconfiguration as committed, although no node applies them."""
    invariants = PrimaryBackupInvariants((NODE_1, NODE_2, NODE_3), ReferenceModel(Bank()), Mode.SAFE)
    for node in (NODE_1, NODE_2, NODE_3):
        invariants.on_started(node, 1)
    invariants.on_request(encode_request(1))
    invariants.commands.append(Reconfiguration(0, (), 0))
    invariants.on_durable(NODE_2, [ViewEnteredRecord(2, (NODE_2,), 0, 1), AppendRecord(2, 1, 1, encode_request(1), 0)])
    invariants.view(NODE_3).snapshot = 0
    invariants.on_durable(
        NODE_3, [ViewEnteredRecord(3, (NODE_2, NODE_3), 0, 2), DecisionRecord(1, 1, encode_request(1))]
    )
    invariants.on_send(NODE_3, Ack(NODE_3, 3, 1))
    with pytest.raises(InvariantError, match="promise-integrity: node 3 acknowledges slot 2"):
        invariants.on_send(NODE_3, Ack(NODE_3, 3, 2))
