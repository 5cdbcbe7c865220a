"""Tests for the bank state machine: transaction results, limits and conservation of money."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted.apps.bank.limits import BANK_AMOUNT_MAX, BANK_BALANCE_MAX
from paxos_twisted.apps.bank.state_machine import (
    BALANCE,
    DEPOSIT,
    TRANSFER,
    WITHDRAW,
    Bank,
    BankOp,
    BankResult,
)
from paxos_twisted.statemachine.tables.table import roll_back

CLIENT = 7


def make_bank(**balances: int) -> Bank:
    """Create a bank in which a keyword such as `a17=5` gives account 17 a balance of 5."""
    bank = Bank()
    for name, balance in balances.items():
        account = int(name[1:])
        bank.accounts[account] = balance
    return bank


def get_balances(bank: Bank) -> dict[int, int]:
    return dict(bank.accounts.items())


TRANSACTION_CASES = [
    pytest.param({}, BankOp(BALANCE, 17), BankResult(17, 0), {}, id="an unknown account is empty"),
    pytest.param({}, BankOp(DEPOSIT, 17, 100), BankResult(17, 100), {17: 100}, id="deposit creates the account"),
    pytest.param({"a1": 5}, BankOp(BALANCE, 1), BankResult(1, 5), {1: 5}, id="balance query"),
    pytest.param({"a1": 5}, BankOp(BALANCE, 1, -3), BankResult(1, 5), {1: 5}, id="balance ignores the amount"),
    pytest.param({"a1": 5}, BankOp(DEPOSIT, 1, 0), BankResult(1, 5), {1: 5}, id="zero deposit"),
    pytest.param({"a1": 5}, BankOp(DEPOSIT, 1, 7), BankResult(1, 12), {1: 12}, id="deposit"),
    pytest.param(
        {"a1": 5},
        BankOp(DEPOSIT, 1, -7),
        BankResult(1, 5, "amount"),
        {1: 5},
        id="a negative deposit is an error",
    ),
    pytest.param({"a1": 5}, BankOp(WITHDRAW, 1, 5), BankResult(1, 0), {1: 0}, id="withdraw entire balance"),
    pytest.param(
        {"a1": 5},
        BankOp(WITHDRAW, 1, 6),
        BankResult(1, 5, "funds"),
        {1: 5},
        id="overdraft",
    ),
    pytest.param(
        {},
        BankOp(WITHDRAW, 17, 1),
        BankResult(17, 0, "funds"),
        {17: 0},
        id="failed withdrawal still creates the account",
    ),
    pytest.param(
        {"a1": 5},
        BankOp(WITHDRAW, 1, -6),
        BankResult(1, 5, "amount"),
        {1: 5},
        id="a negative withdrawal is an error",
    ),
    pytest.param({"a1": 5}, BankOp(4, 1, 1), BankResult(1, 5, "unknown"), {1: 5}, id="operation 4 is unknown"),
    pytest.param(
        {"a1": 5},
        BankOp(-1, 1, 1),
        BankResult(1, 5, "unknown"),
        {1: 5},
        id="operation -1 is unknown",
    ),
    pytest.param(
        {"a1": 5, "a2": 1},
        BankOp(TRANSFER, 1, 4, 2),
        BankResult(1, 1, None, 5),
        {1: 1, 2: 5},
        id="transfer returns both balances",
    ),
    pytest.param(
        {"a1": 5},
        BankOp(TRANSFER, 1, 5, 2),
        BankResult(1, 0, None, 5),
        {1: 0, 2: 5},
        id="transfer creates the destination",
    ),
    pytest.param(
        {"a1": 5}, BankOp(TRANSFER, 1, 4, 1), BankResult(1, 5, None, 5), {1: 5}, id="self-transfer is a no-op"
    ),
    pytest.param(
        {"a1": 5},
        BankOp(TRANSFER, 1, 6, 1),
        BankResult(1, 5, "funds"),
        {1: 5},
        id="self-transfer requires funds",
    ),
    pytest.param(
        {"a1": 5},
        BankOp(TRANSFER, 1, 6, 2),
        BankResult(1, 5, "funds"),
        {1: 5},
        id="failed transfer does not create the destination",
    ),
    pytest.param(
        {"a1": 5},
        BankOp(TRANSFER, 1, -6, 2),
        BankResult(1, 5, "amount"),
        {1: 5},
        id="a negative transfer is an error",
    ),
    pytest.param(
        {"a1": 5},
        BankOp(DEPOSIT, 1, BANK_AMOUNT_MAX + 1),
        BankResult(1, 5, "amount"),
        {1: 5},
        id="amount above maximum",
    ),
    pytest.param(
        {},
        BankOp(DEPOSIT, 1, BANK_AMOUNT_MAX),
        BankResult(1, BANK_AMOUNT_MAX),
        {1: BANK_AMOUNT_MAX},
        id="maximum amount",
    ),
    pytest.param(
        {"a1": BANK_BALANCE_MAX - 1},
        BankOp(DEPOSIT, 1, 1),
        BankResult(1, BANK_BALANCE_MAX),
        {1: BANK_BALANCE_MAX},
        id="maximum balance",
    ),
    pytest.param(
        {"a1": BANK_BALANCE_MAX},
        BankOp(DEPOSIT, 1, 1),
        BankResult(1, BANK_BALANCE_MAX, "full"),
        {1: BANK_BALANCE_MAX},
        id="deposit above maximum balance",
    ),
    pytest.param(
        {"a1": 5, "a2": BANK_BALANCE_MAX},
        BankOp(TRANSFER, 1, 1, 2),
        BankResult(1, 5, "full", BANK_BALANCE_MAX),
        {1: 5, 2: BANK_BALANCE_MAX},
        id="transfer above maximum balance",
    ),
]


@pytest.mark.parametrize(("before", "op", "expected", "after"), TRANSACTION_CASES)
def test_transaction_result_and_balances(
    before: dict[str, int], op: BankOp, expected: BankResult, after: dict[int, int]
) -> None:
    bank = make_bank(**before)
    bank.accounts.undo_log = []
    assert bank.apply(op, CLIENT) == expected
    assert get_balances(bank) == after
    roll_back(bank.accounts.undo_log)  # Replay verification and quotas see only the writes in this log.
    assert get_balances(bank) == get_balances(make_bank(**before))


@pytest.mark.parametrize(
    ("kind", "name"),
    [(BALANCE, "balance"), (DEPOSIT, "deposit"), (WITHDRAW, "withdraw"), (TRANSFER, "transfer"), (9, "unknown")],
)
def test_op_name(kind: int, name: str) -> None:
    assert Bank().op_name(BankOp(kind, 1)) == name


def test_error_result_counts_as_rejected() -> None:
    bank = Bank()
    assert bank.outcome(bank.apply(BankOp(DEPOSIT, 1, 1), CLIENT)) == "ok"
    assert bank.outcome(bank.apply(BankOp(WITHDRAW, 1, 2), CLIENT)) == "rejected"


# Use few accounts so that operations conflict, and include boundary amounts.
accounts = st.sampled_from([0, 1, 2, 1025])
amounts = st.one_of(
    st.integers(0, 200),
    st.sampled_from([BANK_AMOUNT_MAX - 1, BANK_AMOUNT_MAX, BANK_AMOUNT_MAX + 1, -1, 2**63 - 1, 2**64 - 1, -(2**63)]),
)
ops = st.builds(BankOp, st.integers(-1, 4), accounts, amounts, accounts)


@given(st.dictionaries(accounts, st.sampled_from([0, 100, BANK_BALANCE_MAX - 100, BANK_BALANCE_MAX])), st.lists(ops))
def test_money_is_conserved_and_balances_stay_in_range(start: dict[int, int], ops: list[BankOp]) -> None:
    bank = make_bank(**{f"a{account}": balance for account, balance in start.items()})
    total = sum(start.values())
    for op in ops:
        before = get_balances(bank)
        result = bank.apply(op, CLIENT)
        after = get_balances(bank)
        if result.error is None and op.kind == DEPOSIT:
            total += op.amount
        elif result.error is None and op.kind == WITHDRAW:
            total -= op.amount
        assert sum(after.values()) == total
        assert all(0 <= balance <= BANK_BALANCE_MAX for balance in after.values())
        assert result.balance == after.get(op.account, 0)
        assert result.to_balance == (after[op.to] if result.error in (None, "full") and op.kind == TRANSFER else None)
        if result.error is not None:
            assert {account: balance for account, balance in after.items() if balance} == {
                account: balance for account, balance in before.items() if balance
            }
        untouched = after.keys() - {op.account, op.to}
        assert all(before[account] == after[account] for account in untouched)
