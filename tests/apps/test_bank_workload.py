"""Tests for the distribution and reproducibility of the bank workload."""

from collections import Counter

import pytest

from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, TRANSFER, WITHDRAW, BankOp
from paxos_twisted.apps.bank.workload import ACCOUNT_MAX, AMOUNT_MAX, BankWorkload

SAMPLE_SIZE = 100_000


def generate_ops(seed: int, process: int = 0, count: int = SAMPLE_SIZE) -> list[BankOp]:
    workload = BankWorkload(seed, process, real_data=True)
    return [workload.next() for _ in range(count)]


def chi_square(counts: Counter[int], cells: int, total: int) -> float:
    expected = total / cells
    return sum((counts[cell] - expected) ** 2 / expected for cell in range(cells))


@pytest.fixture(scope="module")
def ops() -> list[BankOp]:
    return generate_ops(seed=5)


def test_all_kinds_are_equally_likely(ops: list[BankOp]) -> None:
    kinds = Counter(op.kind for op in ops)
    assert set(kinds) == {BALANCE, DEPOSIT, WITHDRAW, TRANSFER}
    assert chi_square(kinds, 4, SAMPLE_SIZE) < 16.3  # 3 degrees of freedom, p = 0.001


def test_accounts_are_uniform_over_inclusive_range(ops: list[BankOp]) -> None:
    accounts = Counter(op.account for op in ops)
    assert (min(accounts), max(accounts)) == (0, ACCOUNT_MAX) == (0, 1000)
    assert chi_square(accounts, 1001, SAMPLE_SIZE) < 1145  # 1000 degrees of freedom, p = 0.001


def test_destinations_are_uniform_over_inclusive_range(ops: list[BankOp]) -> None:
    accounts = Counter(op.to for op in ops if op.kind == TRANSFER)
    assert (min(accounts), max(accounts)) == (0, 1000)
    assert chi_square(accounts, 1001, accounts.total()) < 1145


def test_amounts_are_uniform_over_inclusive_range() -> None:
    amounts = Counter(op.amount for op in generate_ops(seed=6, count=300_000) if op.kind != BALANCE)
    assert (min(amounts), max(amounts)) == (0, AMOUNT_MAX) == (0, 10_000)
    assert chi_square(amounts, 10_001, amounts.total()) < 10_444  # 10,000 degrees of freedom, p = 0.001


def test_unused_fields_are_zero(ops: list[BankOp]) -> None:
    assert all(op.amount == 0 for op in ops if op.kind == BALANCE)
    assert all(op.to == 0 for op in ops if op.kind != TRANSFER)


def test_seed_and_client_determine_sequence() -> None:
    assert generate_ops(1, count=100) == generate_ops(1, count=100)
    assert generate_ops(1, count=100) != generate_ops(2, count=100)
    assert generate_ops(1, 0, 100) != generate_ops(1, 1, 100), "each client must get its own sequence"


def test_sequence_is_stable_across_releases() -> None:
    """Recorded benchmarks are replayed from their seed, so the sequence must not change."""
    assert generate_ops(1, count=4) == [
        BankOp(TRANSFER, 972, 7199, 106),
        BankOp(TRANSFER, 258, 8368, 110),
        BankOp(BALANCE, 118),
        BankOp(WITHDRAW, 174, 8439),
    ]


def test_test_ledger_gets_the_same_sequence() -> None:
    first = 9_007_199_254_739_000
    workload = BankWorkload(1)
    for op in generate_ops(1, count=100):
        assert workload.next() == BankOp(
            op.kind, first + op.account, op.amount, (first + op.to) * (op.kind == TRANSFER)
        )
