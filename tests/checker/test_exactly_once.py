"""The cheap check: answers must fit their requests."""

import pytest

from paxos_twisted.apps.bank.model import BankModel
from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, BankOp, BankResult
from paxos_twisted.apps.model import Operation
from paxos_twisted.checker.exactly_once import check_answers

ANSWERS = [
    ("another account", BankOp(BALANCE, 1), BankResult(2, 5), "answered for account 2: that is the answer to another"),
    ("a negative balance", BankOp(BALANCE, 1), BankResult(1, -5), "no bank can answer that"),
    ("less than was paid in", BankOp(DEPOSIT, 1, 5), BankResult(1, 4), "no bank can answer that"),
    ("a refused enquiry", BankOp(BALANCE, 1), BankResult(1, 4, "closed"), "no bank can answer that"),
    ("an enquiry with two balances", BankOp(BALANCE, 1), BankResult(1, 4, None, 5), "no bank can answer that"),
    ("a transfer without a balance", BankOp(3, 1, 5, 2), BankResult(1, None), "no bank can answer that"),
    ("a refusal with enough funds", BankOp(2, 1, 5), BankResult(1, 7, "funds"), "no bank can answer that"),
]


@pytest.mark.parametrize(("op", "result", "want"), [pytest.param(*case, id=name) for name, *case in ANSWERS])
def test_answers_that_do_not_fit_the_request(op: BankOp, result: BankResult, want: str) -> None:
    (finding,) = check_answers([Operation(0, 5, 1, op, 0, "ok", 1, result)], BankModel())
    assert finding.startswith("request 1 of client 5, ")
    assert want in finding


def test_findings_are_bounded() -> None:
    findings = check_answers(
        [Operation(0, 5, i, BankOp(BALANCE, 1), 0, "ok", 1, BankResult(2, 5)) for i in range(50)], BankModel()
    )
    assert len(findings) == 21
    assert findings[-1] == "… and 30 more"
