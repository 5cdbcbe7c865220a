"""Tests of the reference model and the log-based linearizability check."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted.apps.bank.model import BankModel
from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, Bank, BankOp, BankResult
from paxos_twisted.checker.history import History
from paxos_twisted.common.types import ClientId
from paxos_twisted.protocol.command import Command
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted_lab.simulator.checks.invariants import InvariantError
from paxos_twisted_lab.simulator.checks.linearizability import check_order, search_order
from paxos_twisted_lab.simulator.checks.model import ModelError, ReferenceModel

OPS = st.builds(BankOp, st.integers(0, 3), st.integers(0, 3), st.integers(-5, 30), st.integers(0, 3))


@given(st.lists(st.tuples(st.integers(0, 2), st.integers(1, 12), OPS), max_size=60))
def test_model_matches_replicated_state(requests: list[tuple[int, int, BankOp]]) -> None:
    state, model = ReplicatedState(Bank(), 10**6), ReferenceModel(Bank())
    originals: dict[tuple[int, int], BankOp] = {}
    for slot, (client, seq, generated) in enumerate(requests):
        op = originals.setdefault((client, seq), generated)  # A retry carries the original operation.
        command = Command(ClientId(client), -1, seq, 1, op)
        (result,) = state.apply(slot, [command])
        model.check(slot, command, result)
    model.check_state(state.application)


@pytest.mark.parametrize("account", [1, 2])
def test_diverged_rows_are_detected(account: int) -> None:
    model, replica = ReferenceModel(Bank()), Bank()
    model.check(0, Command(ClientId(1), -1, 1, 1, BankOp(DEPOSIT, 1, 10)), BankResult(1, 10))
    replica.apply(BankOp(DEPOSIT, 1, 10), 1)
    model.check_state(replica)
    replica.apply(BankOp(DEPOSIT, account, 1), 1)
    with pytest.raises(ModelError, match="state-equality"):
        model.check_state(replica)


def make_history(*events: tuple[str, int]) -> History[BankOp, BankResult]:
    """Build a history of deposits of 10 from (event, client) pairs, where "ok 20" is a reply with balance 20."""
    history: History[BankOp, BankResult] = History()
    for time, (event, client) in enumerate(events):
        kind, _, balance = event.partition(" ")
        match kind:
            case "call":
                history.invoke(client, client, 1, BankOp(DEPOSIT, 1, 10), time)
            case "ok":
                history.ok(client, client, 1, BankResult(1, int(balance)), time)
            case "fail":
                history.fail(client, client, 1, "refused", time)
            case _:
                history.unknown(client, client, 1, "timeout", time)
    return history


def make_model(*clients: int) -> ReferenceModel:
    """Build a model whose log has one deposit per client, in the given order."""
    model = ReferenceModel(Bank())
    for slot, client in enumerate(clients):
        model.check(slot, Command(ClientId(client), -1, 1, 1, BankOp(DEPOSIT, 1, 10)), BankResult(1, 10 * (slot + 1)))
    return model


@pytest.mark.parametrize(
    ("history", "log"),
    [
        pytest.param(
            make_history(("call", 1), ("ok 10", 1), ("call", 2), ("ok 20", 2)), make_model(1, 2), id="in order"
        ),
        pytest.param(
            make_history(("call", 1), ("call", 2), ("ok 20", 1), ("ok 10", 2)),
            make_model(2, 1),
            id="concurrent, either order",
        ),
        pytest.param(
            make_history(("call", 1), ("unknown", 1), ("call", 2), ("ok 10", 2)), make_model(2, 1), id="unknown, late"
        ),
        pytest.param(
            make_history(("call", 1), ("unknown", 1), ("call", 2), ("ok 10", 2)), make_model(2), id="unknown, never"
        ),
        pytest.param(make_history(("call", 1), ("fail", 1)), make_model(), id="rejected without effect"),
    ],
)
def test_linearizable_history_passes(history: History[BankOp, BankResult], log: ReferenceModel) -> None:
    check_order(history, log)
    search_order(history, BankModel())


@pytest.mark.parametrize(
    ("history", "log", "text"),
    [
        pytest.param(
            make_history(("call", 1), ("ok 20", 1), ("call", 2), ("ok 10", 2)),
            make_model(2, 1),
            "below slot 1",
            id="a later request took effect before an acknowledged one",
        ),
        pytest.param(
            make_history(("call", 1), ("ok 10", 1)), make_model(), "no effect", id="acknowledged but never applied"
        ),
        pytest.param(make_history(("call", 1), ("fail", 1)), make_model(1), "rejected but", id="rejected but applied"),
        pytest.param(make_history(("call", 1), ("ok 30", 1)), make_model(1), "its slot produced", id="another result"),
    ],
)
def test_history_that_contradicts_log_is_rejected(
    history: History[BankOp, BankResult], log: ReferenceModel, text: str
) -> None:
    with pytest.raises(InvariantError, match=text):
        check_order(history, log)


def test_search_detects_violation_without_log() -> None:
    with pytest.raises(InvariantError, match="linearizability"):
        search_order(make_history(("call", 1), ("ok 20", 1), ("call", 2), ("ok 10", 2)), BankModel())


def test_read_may_be_retried_through_the_log() -> None:
    bank, model = Bank(), ReferenceModel(Bank())
    balance, deposit = BankOp(BALANCE, 1, 0), BankOp(DEPOSIT, 1, 5)
    before, deposited, after = (bank.apply(op, 7) for op in (balance, deposit, balance))
    model.reads[7, 1] = [(-1, before)]
    model.check(0, Command(8, -1, 1, 1, deposit), deposited)
    model.check(1, Command(7, -1, 1, 1, balance), after)
    assert model.find_effect(7, 1, before) == (-1, before)
    assert model.find_effect(7, 1, after) == (1, after)
