"""The bank state machine.

Balances are integers in the smallest currency unit. An account is created with a zero balance on first use.
"""

from collections.abc import Iterator, Sequence
from typing import Annotated

import msgspec
from msgspec import Meta

from paxos_twisted.apps.bank.limits import BANK_ACCOUNT_MAX, BANK_AMOUNT_MAX, BANK_BALANCE_MAX, FIRST_TEST_ACCOUNT
from paxos_twisted.statemachine.optional import Redacts
from paxos_twisted.statemachine.state_machine import Footprint
from paxos_twisted.statemachine.tables.row_validation import InvalidRow
from paxos_twisted.statemachine.tables.table import Table

Account = Annotated[int, Meta(ge=0, le=BANK_ACCOUNT_MAX)]

BALANCE, DEPOSIT, WITHDRAW, TRANSFER = range(4)
KIND_NAMES = ("balance", "deposit", "withdraw", "transfer")


class BankOp(msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True):
    """A bank transaction.

    Any 64-bit kind and amount decode successfully. An invalid transaction takes a slot like any other and gets an error
    result from the state machine.
    """

    kind: int
    """One of `BALANCE`, `DEPOSIT`, `WITHDRAW` or `TRANSFER`. Other values produce an error result."""
    account: Account
    amount: int = 0
    """The amount to move. Balance queries ignore it."""
    to: Account = 0
    """The destination account of a transfer."""


class BankResult(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The result of a transaction."""

    account: int
    balance: int | None
    """The account's balance after the transaction, or None if it was redacted because the depositor is not an owner."""
    error: str | None = None
    """The error code, or None on success.

    The codes are "unknown" (invalid kind), "amount" (negative or too large), "funds" (insufficient balance) and "full"
    (a balance would exceed the maximum).
    """
    to_balance: int | None = None
    """The destination's balance after a transfer that succeeded or failed with "full". Only its owners see it."""


class Bank(Redacts):
    """The state machine for accounts and their balances [rule 17].

    Invariants: no balance is negative, and a transfer preserves the sum of all balances.
    """

    name = "bank"
    op_type = BankOp
    result_type = BankResult
    permission_forms = ("account {number:d}",)
    op_names: tuple[str, ...] = (*KIND_NAMES, "unknown")

    def __init__(self) -> None:
        self.accounts: Table[int, int] = Table("accounts", int, int, validate=False)

    def find_invalid_rows(self) -> Iterator[InvalidRow]:
        for account, balance in self.accounts.items():
            if not 0 <= account <= BANK_ACCOUNT_MAX:
                yield self.accounts, account, f"account number must be between 0 and {BANK_ACCOUNT_MAX}"
            if not 0 <= balance <= BANK_BALANCE_MAX:
                yield self.accounts, account, f"balance must be between 0 and {BANK_BALANCE_MAX}"

    def required_permissions(self, op: BankOp) -> Sequence[str]:
        """Allow any user to deposit. Other transactions require the permission for the account."""
        return () if op.kind == DEPOSIT else (f"account {op.account}",)

    def result_permissions(self, op: BankOp) -> Sequence[str]:
        """Restrict the balance of the receiving account to its owners."""
        return (f"account {op.to if op.kind == TRANSFER else op.account}",)

    @staticmethod
    def redact(op: BankOp, result: BankResult) -> BankResult:
        """Remove the balance of the receiving account."""
        return BankResult(result.account, None if op.kind == DEPOSIT else result.balance, result.error)

    def may_grow_state(self, op: BankOp) -> bool:
        return op.kind in (DEPOSIT, TRANSFER)

    def would_grow_state(self, op: BankOp) -> bool:
        """Return whether `op` would create an account."""
        get_balance = self.accounts.get
        return op.kind != BALANCE and (
            get_balance(op.account) is None or (op.kind == TRANSFER and get_balance(op.to) is None)
        )

    def is_read(self, op: BankOp) -> bool:
        """Return whether `op` is a balance query. If one takes a slot, its short result is cached in the session."""
        return op.kind == BALANCE

    def op_name(self, op: BankOp) -> str:
        return KIND_NAMES[op.kind] if 0 <= op.kind < len(KIND_NAMES) else "unknown"

    def describe(self, op: BankOp) -> str:
        account = _abbreviate(op.account)
        if op.kind == BALANCE:
            return f"balance of account {account}"
        if op.kind == TRANSFER:
            return f"transfer {op.amount} from account {account} to {_abbreviate(op.to)}"
        return f"{self.op_name(op)} {op.amount} {'into' if op.kind == DEPOSIT else 'from'} account {account}"

    def outcome(self, result: BankResult) -> str:
        return "ok" if result.error is None else "rejected"

    def footprint(self, op: BankOp) -> Footprint:
        """Return the accounts that `op` touches. An unknown kind counts as a write because it creates its account."""
        if op.kind == TRANSFER:
            return Footprint((op.account, op.to))
        return Footprint((op.account,), writes=op.kind != BALANCE)

    def apply(self, op: BankOp, client: int) -> BankResult:
        """Apply a transaction. A rejected transaction changes no balance, but still creates its account."""
        if op.kind == BALANCE:
            return BankResult(op.account, self.accounts.get(op.account, 0))
        balance = self.accounts.setdefault(op.account, 0)
        if op.kind == DEPOSIT:
            return self._deposit(op, balance)
        if op.kind == WITHDRAW:
            return self._withdraw(op, balance)
        if op.kind == TRANSFER:
            return self._transfer(op, balance)
        return BankResult(op.account, balance, "unknown")

    def _deposit(self, op: BankOp, balance: int) -> BankResult:
        if not 0 <= op.amount <= BANK_AMOUNT_MAX:
            return BankResult(op.account, balance, "amount")
        if balance + op.amount > BANK_BALANCE_MAX:
            return BankResult(op.account, balance, "full")
        self.accounts[op.account] = balance + op.amount
        return BankResult(op.account, balance + op.amount)

    def _withdraw(self, op: BankOp, balance: int) -> BankResult:
        if not 0 <= op.amount <= BANK_AMOUNT_MAX:
            return BankResult(op.account, balance, "amount")
        if op.amount > balance:
            return BankResult(op.account, balance, "funds")
        self.accounts[op.account] = balance - op.amount
        return BankResult(op.account, balance - op.amount)

    def _transfer(self, op: BankOp, balance: int) -> BankResult:
        if not 0 <= op.amount <= BANK_AMOUNT_MAX:
            return BankResult(op.account, balance, "amount")
        if op.amount > balance:
            return BankResult(op.account, balance, "funds")
        if op.to == op.account:
            return BankResult(op.account, balance, to_balance=balance)
        to_balance = self.accounts.get(op.to, 0)
        if to_balance + op.amount > BANK_BALANCE_MAX:
            return BankResult(op.account, balance, "full", to_balance)
        self.accounts[op.account] = balance - op.amount
        self.accounts[op.to] = to_balance + op.amount
        return BankResult(op.account, balance - op.amount, to_balance=to_balance + op.amount)


def _abbreviate(account: int) -> str:
    """Format an account number for a trace, in which the 16 digits of the test ledger would be unreadable."""
    return str(account) if account < FIRST_TEST_ACCOUNT else f"test-{account - FIRST_TEST_ACCOUNT}"
