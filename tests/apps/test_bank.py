"""The bank: what the teller says, and that no money appears or vanishes."""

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
    BankSeries,
)

CLIENT = 7


def bank_with(**balances: int) -> Bank:
    """A bank whose account n holds `an`."""
    bank = Bank()
    for name, balance in balances.items():
        account = int(name[1:])
        bank.accounts.writable(account)[account] = balance
    return bank


def contents(bank: Bank) -> dict[int, int]:
    return dict(bank.accounts.items())


TELLER = [
    pytest.param({}, BankOp(BALANCE, 17), BankResult(17, 0), {}, id="an unknown account is empty"),
    pytest.param(
        {}, BankOp(DEPOSIT, 17, 100), BankResult(17, 100), {17: 100}, id="a deposit to an unknown account counts"
    ),
    pytest.param({"a1": 5}, BankOp(BALANCE, 1), BankResult(1, 5), {1: 5}, id="balance tells the balance"),
    pytest.param({"a1": 5}, BankOp(BALANCE, 1, -3), BankResult(1, 5), {1: 5}, id="balance ignores the amount"),
    pytest.param({"a1": 5}, BankOp(DEPOSIT, 1, 0), BankResult(1, 5), {1: 5}, id="a deposit of nothing is fine"),
    pytest.param({"a1": 5}, BankOp(DEPOSIT, 1, 7), BankResult(1, 12), {1: 12}, id="a deposit adds"),
    pytest.param(
        {"a1": 5},
        BankOp(DEPOSIT, 1, -7),
        BankResult(1, 5, "amount"),
        {1: 5},
        id="a negative deposit is an error",
    ),
    pytest.param({"a1": 5}, BankOp(WITHDRAW, 1, 5), BankResult(1, 0), {1: 0}, id="all of it may be withdrawn"),
    pytest.param(
        {"a1": 5},
        BankOp(WITHDRAW, 1, 6),
        BankResult(1, 5, "funds"),
        {1: 5},
        id="an overdraft is an error that states balance and request",
    ),
    pytest.param(
        {},
        BankOp(WITHDRAW, 17, 1),
        BankResult(17, 0, "funds"),
        {17: 0},
        id="a failed withdrawal creates the account all the same",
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
        id="a transfer tells both balances",
    ),
    pytest.param(
        {"a1": 5},
        BankOp(TRANSFER, 1, 5, 2),
        BankResult(1, 0, None, 5),
        {1: 0, 2: 5},
        id="a transfer creates the account that it pays into",
    ),
    pytest.param(
        {"a1": 5, "a1025": 1},
        BankOp(TRANSFER, 1, 4, 1025),
        BankResult(1, 1, None, 5),
        {1: 1, 1025: 5},
        id="a transfer inside one part of the table",
    ),
    pytest.param(
        {"a1": 5}, BankOp(TRANSFER, 1, 4, 1), BankResult(1, 5, None, 5), {1: 5}, id="a transfer to oneself is a no-op"
    ),
    pytest.param(
        {"a1": 5},
        BankOp(TRANSFER, 1, 6, 1),
        BankResult(1, 5, "funds"),
        {1: 5},
        id="a transfer to oneself needs the funds too",
    ),
    pytest.param(
        {"a1": 5},
        BankOp(TRANSFER, 1, 6, 2),
        BankResult(1, 5, "funds"),
        {1: 5},
        id="a transfer without funds does not even create the other account",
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
        id="more than the largest amount is an error",
    ),
    pytest.param(
        {},
        BankOp(DEPOSIT, 1, BANK_AMOUNT_MAX),
        BankResult(1, BANK_AMOUNT_MAX),
        {1: BANK_AMOUNT_MAX},
        id="the largest amount is fine",
    ),
    pytest.param(
        {"a1": BANK_BALANCE_MAX - 1},
        BankOp(DEPOSIT, 1, 1),
        BankResult(1, BANK_BALANCE_MAX),
        {1: BANK_BALANCE_MAX},
        id="an account can be full to the brim",
    ),
    pytest.param(
        {"a1": BANK_BALANCE_MAX},
        BankOp(DEPOSIT, 1, 1),
        BankResult(1, BANK_BALANCE_MAX, "full"),
        {1: BANK_BALANCE_MAX},
        id="a full account takes no more",
    ),
    pytest.param(
        {"a1": 5, "a2": BANK_BALANCE_MAX},
        BankOp(TRANSFER, 1, 1, 2),
        BankResult(1, 5, "full", BANK_BALANCE_MAX),
        {1: 5, 2: BANK_BALANCE_MAX},
        id="a transfer into a full account leaves both as they were",
    ),
]


@pytest.mark.parametrize(("before", "op", "said", "after"), TELLER)
def test_teller(before: dict[str, int], op: BankOp, said: BankResult, after: dict[int, int]) -> None:
    bank = bank_with(**before)
    assert bank.apply(op, CLIENT) == said
    assert contents(bank) == after


@pytest.mark.parametrize(
    ("kind", "name"),
    [(BALANCE, "balance"), (DEPOSIT, "deposit"), (WITHDRAW, "withdraw"), (TRANSFER, "transfer"), (9, "unknown")],
)
def test_operations_have_names_for_metrics(kind: int, name: str) -> None:
    assert Bank().op_name(BankOp(kind, 1)) == name


def test_a_result_with_an_error_counts_as_rejected() -> None:
    bank = Bank()
    assert bank.outcome(bank.apply(BankOp(DEPOSIT, 1, 1), CLIENT)) == "ok"
    assert bank.outcome(bank.apply(BankOp(WITHDRAW, 1, 2), CLIENT)) == "rejected"


# Few accounts, two of them in one part of the table, so that operations meet; amounts of every kind, limits included.
accounts = st.sampled_from([0, 1, 2, 1025])
amounts = st.one_of(
    st.integers(0, 200),
    st.sampled_from([BANK_AMOUNT_MAX - 1, BANK_AMOUNT_MAX, BANK_AMOUNT_MAX + 1, -1, 2**63 - 1, 2**64 - 1, -(2**63)]),
)
ops = st.builds(BankOp, st.integers(-1, 4), accounts, amounts, accounts)


@given(st.dictionaries(accounts, st.sampled_from([0, 100, BANK_BALANCE_MAX - 100, BANK_BALANCE_MAX])), st.lists(ops))
def test_no_money_appears_or_vanishes_and_no_account_leaves_its_bounds(
    start: dict[int, int], ops: list[BankOp]
) -> None:
    bank = bank_with(**{f"a{account}": balance for account, balance in start.items()})
    money = sum(start.values())
    for op in ops:
        before = contents(bank)
        result = bank.apply(op, CLIENT)
        after = contents(bank)
        if result.error is None and op.kind == DEPOSIT:
            money += op.amount
        elif result.error is None and op.kind == WITHDRAW:
            money -= op.amount
        assert sum(after.values()) == money
        assert all(0 <= balance <= BANK_BALANCE_MAX for balance in after.values())
        assert result.balance == after.get(op.account, 0)
        assert result.to_balance == (after[op.to] if result.error in (None, "full") and op.kind == TRANSFER else None)
        if result.error is not None:
            assert {account: balance for account, balance in after.items() if balance} == {
                account: balance for account, balance in before.items() if balance
            }
        untouched = after.keys() - {op.account, op.to}
        assert all(before[account] == after[account] for account in untouched)


@given(
    st.dictionaries(accounts, st.sampled_from([0, 100, BANK_BALANCE_MAX - 100, BANK_BALANCE_MAX])),
    st.lists(ops, min_size=1),
    st.booleans(),
)
def test_a_series_does_what_its_operations_do_one_by_one(
    before: dict[int, int], series: list[BankOp], is_photographed: bool
) -> None:
    start = {f"a{account}": balance for account, balance in before.items()}
    one_by_one, at_once = bank_with(**start), bank_with(**start)
    photograph = at_once.accounts.freeze() if is_photographed else None
    packed = BankSeries.of(series)
    told = at_once.apply_series(packed, CLIENT)
    assert packed.results(told) == tuple([one_by_one.apply(op, CLIENT) for op in series])
    assert list(packed) == series
    assert contents(at_once) == contents(one_by_one)
    if photograph is not None:
        assert dict(row for rows in photograph for row in at_once.accounts.decode(rows)) == before
