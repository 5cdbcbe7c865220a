"""Property tests that check the bank's checker model against its state machine."""

from typing import Any

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from paxos_twisted.apps.bank.limits import BANK_AMOUNT_MAX, BANK_BALANCE_MAX
from paxos_twisted.apps.bank.model import BankModel
from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, TRANSFER, WITHDRAW, Bank, BankOp, BankResult

BALANCES = st.sampled_from([0, 1, 2, 5, BANK_AMOUNT_MAX, BANK_BALANCE_MAX - 3, BANK_BALANCE_MAX - 1, BANK_BALANCE_MAX])
AMOUNTS = st.sampled_from([-3, -1, 0, 1, 2, 3, 5, BANK_AMOUNT_MAX, BANK_AMOUNT_MAX + 1])
ACCOUNTS = st.sampled_from([1, 2, 1025])
OPS = st.builds(BankOp, st.integers(-1, 5), ACCOUNTS, AMOUNTS, ACCOUNTS)
STATES = st.fixed_dictionaries({1: BALANCES, 2: BALANCES, 1025: BALANCES})


def execute(balances: dict[int, int], op: BankOp) -> tuple[BankResult, dict[int, int]]:
    bank = Bank()
    for account, balance in balances.items():
        bank.accounts[account] = balance
    result = bank.apply(op, 0)
    return result, dict(bank.accounts.items())


@given(STATES, OPS)
def test_step_matches_state_machine(balances: dict[int, int], op: BankOp) -> None:
    model = BankModel()
    result, after = execute(balances, op)
    for observed in (result, None):
        keys = model.keys(op, observed)
        assert len(set(keys)) == len(keys)
        state = model.step(tuple(balances[key] for key in keys), op, observed)  # type: ignore[index]
        assert state is not None
        assert {**balances, **dict(zip(keys, state, strict=True))} == after


@given(STATES, STATES, OPS)
def test_step_rejects_other_results(balances: dict[int, int], other_balances: dict[int, int], op: BankOp) -> None:
    model = BankModel()
    result, _ = execute(balances, op)
    other_result, _ = execute(other_balances, op)
    assume(result != other_result)
    keys = model.keys(op, other_result)
    assert model.step(tuple(balances[key] for key in keys), op, other_result) is None  # type: ignore[index]


@given(STATES, OPS)
def test_reads_leave_state_unchanged(balances: dict[int, int], op: BankOp) -> None:
    result, after = execute(balances, op)
    if BankModel().is_read(op, result):
        assert after == balances
    if BankModel().is_read(op, None):
        assert after == balances


@given(STATES, OPS)
def test_projections_match_effect_on_each_account(balances: dict[int, int], op: BankOp) -> None:
    model = BankModel()
    result, after = execute(balances, op)
    seen = set()
    for projection, projected_result in model.decompose(op, result):
        (key,) = model.keys(projection, projected_result)
        assert isinstance(key, int)
        assert key not in seen
        seen.add(key)
        assert model.step((balances[key],), projection, projected_result) == (after[key],)
    assert all(after[key] == balances[key] for key in balances if key not in seen)


@given(STATES, OPS)
def test_projections_without_result_reproduce_effect(balances: dict[int, int], op: BankOp) -> None:
    model = BankModel()
    _, after = execute(balances, op)
    projections = {model.keys(projection, None)[0]: projection for projection, _ in model.decompose(op, None)}
    for key, balance in balances.items():
        if after[key] != balance:
            assert model.step((balance,), projections[key], None) == (after[key],)


@given(STATES, OPS)
def test_inferred_prior_states_include_actual_state(balances: dict[int, int], op: BankOp) -> None:
    model = BankModel()
    result, _ = execute(balances, op)
    assert tuple(balances[key] for key in model.keys(op, result)) in list(model.infer_prior_states(op, result))  # type: ignore[index]


@given(STATES, OPS, st.sets(ACCOUNTS))
def test_unknown_balance_is_inferred_from_result(balances: dict[int, int], op: BankOp, hidden: set[int]) -> None:
    model = BankModel(fresh=False)
    result, after = execute(balances, op)
    keys = model.keys(op, result)
    state = tuple(None if key in hidden else balances[key] for key in keys)  # type: ignore[index]
    assert model.step(state, op, result) == tuple(after[key] for key in keys)  # type: ignore[index]


@given(STATES, OPS, st.sets(ACCOUNTS))
def test_redacted_balance_stays_unknown(balances: dict[int, int], op: BankOp, hidden: set[int]) -> None:
    model = BankModel(fresh=False)
    result, after = execute(balances, op)
    redacted = Bank.redact(op, result)
    keys: Any = model.keys(op, redacted)
    unknown = hidden & {keys[-1]} if op.kind == DEPOSIT or len(keys) == 2 else set()
    state = tuple(None if key in hidden else balances[key] for key in keys)
    assert model.validate_result(op, redacted) is None
    assert model.step(state, op, redacted) == tuple(None if key in unknown else after[key] for key in keys)


@pytest.mark.parametrize(
    ("op", "expected"),
    [
        pytest.param(BankOp(BALANCE, 17), "balance 17", id="balance"),
        pytest.param(BankOp(DEPOSIT, 17, 5), "deposit 17 5", id="deposit"),
        pytest.param(BankOp(WITHDRAW, 17, 5), "withdraw 17 5", id="withdraw"),
        pytest.param(BankOp(TRANSFER, 17, 5, 18), "transfer 17 18 5", id="transfer"),
        pytest.param(BankOp(9, 17), "operation 9 on 17", id="unknown kind"),
    ],
)
def test_format_op_uses_cli_syntax(op: BankOp, expected: str) -> None:
    assert BankModel().format_op(op) == expected


def test_format_result_and_value() -> None:
    model = BankModel()
    assert model.format_result(BankOp(WITHDRAW, 1, 9), BankResult(1, 5)) == "balance 5"
    assert model.format_result(BankOp(WITHDRAW, 1, 9), BankResult(1, 5, None, 7)) == "balance 5, destination balance 7"
    assert model.format_result(BankOp(WITHDRAW, 1, 9), BankResult(1, 5, "funds")) == (
        "balance 5, rejected: insufficient funds: account 1 has 5, requested 9"
    )
    assert BankModel(fresh=False).format_value(3, None) == "account 3 has an unknown balance"
