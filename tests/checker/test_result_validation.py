"""Tests for the validation of individual results."""

import pytest

from paxos_twisted.apps.bank.model import BankModel
from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, BankOp, BankResult
from paxos_twisted.apps.model import Operation
from paxos_twisted.checker.result_validation import check_results

INVALID_RESULTS = [
    ("wrong account", BankOp(BALANCE, 1), BankResult(2, 5), "account 2: the result belongs to a different request"),
    ("a negative balance", BankOp(BALANCE, 1), BankResult(1, -5), "impossible in any state"),
    ("balance below the deposit", BankOp(DEPOSIT, 1, 5), BankResult(1, 4), "impossible in any state"),
    ("a rejected balance query", BankOp(BALANCE, 1), BankResult(1, 4, "closed"), "impossible in any state"),
    ("a query with two balances", BankOp(BALANCE, 1), BankResult(1, 4, None, 5), "impossible in any state"),
    ("a transfer without a balance", BankOp(3, 1, 5, 2), BankResult(1, None), "impossible in any state"),
    ("a rejection despite sufficient funds", BankOp(2, 1, 5), BankResult(1, 7, "funds"), "impossible in any state"),
]


@pytest.mark.parametrize(
    ("op", "result", "expected"), [pytest.param(*case, id=name) for name, *case in INVALID_RESULTS]
)
def test_impossible_result_is_reported(op: BankOp, result: BankResult, expected: str) -> None:
    (finding,) = check_results([Operation(0, 5, 1, op, 0, "ok", 1, result)], BankModel())
    assert finding.startswith("request 1 of client 5, ")
    assert expected in finding


def test_findings_are_bounded() -> None:
    findings = check_results(
        [Operation(0, 5, i, BankOp(BALANCE, 1), 0, "ok", 1, BankResult(2, 5)) for i in range(50)], BankModel()
    )
    assert len(findings) == 21
    assert findings[-1] == "… and 30 more"
