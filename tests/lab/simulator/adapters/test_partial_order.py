"""Tests of the invariants for engines that order only interfering commands."""

from collections.abc import Callable

import pytest

from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, Bank, BankOp, BankResult
from paxos_twisted.common.types import ClientId, NodeId
from paxos_twisted.consensus.records import SnapshotCompleteRecord
from paxos_twisted.protocol.command import Barrier, Command
from paxos_twisted_lab.simulator.adapters.order import PartialOrderInvariants
from paxos_twisted_lab.simulator.checks.invariants import InvariantError
from paxos_twisted_lab.simulator.checks.model import ReferenceModel

NODE_1, NODE_2 = NodeId(1), NodeId(2)


def make_deposit(client: int, account: int, seq: int = 1) -> Command[BankOp]:
    return Command(ClientId(client), -1, seq, 1, BankOp(DEPOSIT, account, 10))


def make_read(client: int, account: int) -> Command[BankOp]:
    return Command(ClientId(client), -1, 1, 1, BankOp(BALANCE, account))


def make_result(account: int, deposits: int = 1) -> BankResult:
    return BankResult(account, 10 * deposits)


def make_checker() -> PartialOrderInvariants:
    invariants = PartialOrderInvariants((NODE_1, NODE_2), ReferenceModel(Bank()), Bank().footprint)
    for node in (NODE_1, NODE_2):
        invariants.on_started(node, 1)
    return invariants


def test_independent_commands_may_execute_in_any_order() -> None:
    invariants = make_checker()
    invariants.on_applied(
        NODE_1,
        0,
        [make_deposit(1, 1), make_deposit(2, 2), make_read(3, 1)],
        [make_result(1), make_result(2), make_result(1)],
    )
    assert not invariants.has_converged((NODE_1, NODE_2))
    invariants.on_applied(NODE_2, 0, [make_deposit(2, 2)], [make_result(2)])
    invariants.on_applied(
        NODE_2, 1, [None, make_deposit(1, 1), make_read(3, 1)], [None, make_result(1), make_result(1)]
    )
    assert invariants.has_converged((NODE_1, NODE_2))
    assert invariants.has_executed(NODE_2, 3, 1)


def reorder_writes(checker: PartialOrderInvariants) -> None:
    checker.on_applied(NODE_1, 0, [make_deposit(1, 1), make_deposit(2, 1)], [make_result(1), make_result(1, 2)])
    checker.on_applied(NODE_2, 0, [make_deposit(2, 1)], [make_result(1)])


def reorder_read_and_write(checker: PartialOrderInvariants) -> None:
    checker.on_applied(NODE_1, 0, [make_deposit(1, 1), make_read(2, 1)], [make_result(1), make_result(1)])
    checker.on_applied(NODE_2, 0, [make_read(2, 1)], [BankResult(1, 0)])


def reorder_client_commands(checker: PartialOrderInvariants) -> None:
    checker.on_applied(NODE_1, 0, [make_deposit(1, 1), make_deposit(1, 2, seq=2)], [make_result(1), make_result(2)])
    checker.on_applied(NODE_2, 0, [make_deposit(1, 2, seq=2)], [make_result(2)])


def reorder_barrier(checker: PartialOrderInvariants) -> None:
    checker.on_applied(NODE_1, 0, [make_deposit(1, 1), Barrier()], [make_result(1), None])  # type: ignore[list-item]
    checker.on_applied(NODE_2, 0, [make_deposit(2, 2), Barrier()], [make_result(2), None])  # type: ignore[list-item]


@pytest.mark.parametrize(
    "violate",
    [
        pytest.param(reorder_writes, id="two writes of a key in two orders"),
        pytest.param(reorder_read_and_write, id="a read before and after a write"),
        pytest.param(reorder_client_commands, id="two commands of one client in two orders"),
        pytest.param(reorder_barrier, id="a barrier after different commands"),
    ],
)
def test_reordering_interfering_commands_is_detected(violate: Callable[[PartialOrderInvariants], None]) -> None:
    with pytest.raises(InvariantError, match=r"^execution-order"):
        violate(make_checker())


def test_different_results_are_detected() -> None:
    invariants = make_checker()
    invariants.on_applied(NODE_1, 0, [make_deposit(1, 1)], [make_result(1)])
    with pytest.raises(InvariantError, match=r"^state-equality"):
        invariants.on_applied(NODE_2, 0, [make_deposit(1, 1)], [make_result(1, 2)])


def test_different_states_after_same_commands_are_detected() -> None:
    invariants, funded_bank, empty_bank = make_checker(), Bank(), Bank()
    funded_bank.apply(BankOp(DEPOSIT, 1, 10), 1)
    for node in (NODE_1, NODE_2):
        invariants.on_applied(node, 0, [make_deposit(1, 1)], [make_result(1)])
    invariants.on_snapshot_started(NODE_1, list(funded_bank.tables()))
    with pytest.raises(InvariantError, match=r"^state-equality"):
        invariants.on_snapshot_started(NODE_2, list(empty_bank.tables()))


def test_installed_snapshot_must_be_known_and_cover_executed_commands() -> None:
    invariants, bank = make_checker(), Bank()
    invariants.on_applied(NODE_1, 0, [make_deposit(1, 1)], [make_result(1)])
    invariants.on_snapshot_started(NODE_1, list(bank.tables()))
    invariants.on_record(NODE_1, SnapshotCompleteRecord(0, 1, "digest"))
    invariants.on_installed(NODE_2, 0, "digest", True)
    assert invariants.has_converged((NODE_1, NODE_2))
    with pytest.raises(InvariantError, match=r"^apply-order"):
        invariants.on_installed(NODE_2, 0, "another", True)
    invariants.on_applied(NODE_2, 1, [make_deposit(2, 2)], [make_result(2)])
    with pytest.raises(InvariantError, match=r"^apply-order"):
        invariants.on_installed(NODE_2, 0, "digest", True)
