"""The bank as its clients see it: transactions in words, balances in sentences, the bench of the lab."""

from collections.abc import Callable, Mapping
from typing import Any, Final

from paxos_twisted.apps.bank.error_messages import bank_refusal
from paxos_twisted.apps.bank.limits import BANK_ACCOUNT_MAX
from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, TRANSFER, WITHDRAW, BankOp, BankResult
from paxos_twisted.apps.bank.workload import Workload
from paxos_twisted.apps.cli import ClientSide, Field, Verb
from paxos_twisted.common.sanitize import visible

INTEGER_MAX: Final = 2**63 - 1
"""Larger numbers do not fit the wire. What a bank refuses below that, the bank itself refuses."""


def _number(text: str) -> int:
    try:
        return int(text.strip().replace("_", "").replace("'", ""))
    except ValueError:
        raise ValueError(f"{text.strip()!r} is not a whole number") from None


def _account(text: str) -> int:
    number = _number(text)
    if not 0 <= number <= BANK_ACCOUNT_MAX:
        raise ValueError(f"{text.strip()} is not an account number (0 to {BANK_ACCOUNT_MAX})")
    return number


def _amount(text: str) -> int:
    number = _number(text)
    if abs(number) > INTEGER_MAX:
        raise ValueError(f"{text.strip()} is larger than any bank can hold")
    return number


def _kind(kind: int) -> Callable[..., BankOp]:
    def make(account: int, amount: int = 0, to: int = 0) -> BankOp:
        return BankOp(kind, account, amount, to)

    return make


ACCOUNT: Final = Field("account", "account", _account)
AMOUNT: Final = Field("amount", "amount", _amount)
TO: Final = Field("to", "to account", _account)


class BankSide(ClientSide):
    """The client side of `paxos_twisted.apps.bank.state_machine`."""

    application = "bank"
    unit = "transaction"
    server = "the bank"
    intro = "A client of the replicated bank."
    examples = (
        ("", "type transactions at a prompt"),
        ("deposit 17 100", "one transaction"),
        ("--bench -n 500", "500 random transactions, with statistics"),
    )
    example = "deposit 17 100"
    hints = (
        "What you leave out is asked for. Words may be shortened (d 17 100); Tab completes.\n"
        f"  Accounts are 0 to {BANK_ACCOUNT_MAX}; they exist once they are used."
    )
    verbs = (
        Verb("balance", (ACCOUNT,), _kind(BALANCE), "Print the balance of ACCOUNT.", "the balance of an account"),
        Verb("deposit", (ACCOUNT, AMOUNT), _kind(DEPOSIT), "Pay AMOUNT into ACCOUNT.", "pay in"),
        Verb("withdraw", (ACCOUNT, AMOUNT), _kind(WITHDRAW), "Take AMOUNT out of ACCOUNT.", "take out"),
        Verb(
            "transfer",
            (ACCOUNT, TO, AMOUNT),
            _kind(TRANSFER),
            "Move AMOUNT from ACCOUNT to the account TO, all or nothing.",
            "from ACCOUNT to another account, both or neither",
        ),
    )
    asked_first = ACCOUNT  # [lab 5: account, transaction type, amount]
    asked = "account, transaction and amount"
    rejected_label = "declined (e.g. insufficient funds)"
    rejected_key = "rejected_by_bank"

    def is_rejected(self, op: BankOp, result: BankResult) -> bool:
        """The bank says why."""
        return result.error is not None

    def say(self, op: BankOp, result: BankResult) -> str:
        """The balances, or the refusal."""
        if result.error is not None:
            return f"refused: {visible(bank_refusal(op, result))}"
        if result.balance is None:
            return f"account {result.account}: {op.amount} paid in"
        said = f"account {result.account}: balance {result.balance}"
        if result.to_balance is not None:
            said += f", account {op.to}: balance {result.to_balance}"
        return said

    def workload(self, seed: int, process: int, options: Mapping[str, Any]) -> Workload:
        """The lab's: each kind equally likely, accounts and amounts uniform."""
        return Workload(seed, process)


BANK: Final = BankSide()
