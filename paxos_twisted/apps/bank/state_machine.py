"""The bank: accounts that hold whole numbers of the smallest unit of money, created on first use with balance 0."""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import Annotated, Any, ClassVar, Final, Self

import msgspec
from msgspec import Meta

from paxos_twisted.apps.bank.limits import BANK_ACCOUNT_MAX, BANK_AMOUNT_MAX, BANK_BALANCE_MAX
from paxos_twisted.apps.row_validation import WrongRow
from paxos_twisted.common.limits import SERIES_MAX
from paxos_twisted.statemachine.application import Application, Footprint
from paxos_twisted.statemachine.table import Table

Account = Annotated[int, Meta(ge=0, le=BANK_ACCOUNT_MAX)]

BALANCE, DEPOSIT, WITHDRAW, TRANSFER = range(4)
KIND_NAMES = ("balance", "deposit", "withdraw", "transfer")


class BankOp(msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True):
    """One transaction. Every integer that fits 64 bits is let in: the bank itself refuses it, with a result, so that a
    foolish transaction is answered like any other (and takes its slot)."""

    kind: int
    """BALANCE, DEPOSIT, WITHDRAW, TRANSFER; others are answered with an error."""
    account: Account
    amount: int = 0
    """Ignored by BALANCE."""
    to: Account = 0
    """The account that TRANSFER pays into."""


class BankResult(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What the teller says."""

    account: int
    balance: int | None
    """Of `account`, after the transaction (unchanged when there is an error). None: whoever paid in is no owner."""
    error: str | None = None
    """Why nothing was done, in a word (see `paxos_twisted.apps.bank.error_messages`). unknown: there is no such kind of
    transaction. amount: negative, or too much for one. funds: the account holds less. full: a balance would be too
    large."""
    to_balance: int | None = None
    """Of the account that TRANSFER paid into, or would have if that were not full. Only its owners are told."""


ERRORS: Final = (None, "unknown", "amount", "funds", "full")
"""What `BankResult.error` may be. Series tell its place here: thousands of words would take more room than what was
asked."""

Told = int | tuple[int | None, int, int | None]
"""What a series tells of a transaction: the balance; where that is not all (balance, place in ERRORS, to_balance)."""


class BankSeries(msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True):
    """Many transactions, column by column: to decode and free thousands of small structs would take longer than the
    transactions themselves."""

    told_type: ClassVar[Any] = Told

    kinds: Annotated[tuple[int, ...], Meta(min_length=1, max_length=SERIES_MAX)]
    accounts: tuple[Account, ...]
    amounts: tuple[int, ...]
    to: tuple[Account, ...]

    def __post_init__(self) -> None:
        if not len(self.kinds) == len(self.accounts) == len(self.amounts) == len(self.to):
            raise ValueError("the columns of a series must have one length")

    @classmethod
    def of(cls, ops: Sequence[BankOp]) -> Self:
        """Pack transactions."""
        return cls(
            tuple([op.kind for op in ops]),
            tuple([op.account for op in ops]),
            tuple([op.amount for op in ops]),
            tuple([op.to for op in ops]),
        )

    def __len__(self) -> int:
        return len(self.kinds)

    def __getitem__(self, place: int) -> BankOp:
        return BankOp(self.kinds[place], self.accounts[place], self.amounts[place], self.to[place])

    def __iter__(self) -> Iterator[BankOp]:
        return map(BankOp, self.kinds, self.accounts, self.amounts, self.to)

    @staticmethod
    def brief(result: BankResult) -> Told:
        """The balance, when the transaction has no error and paid into no other account."""
        if result.error is None and result.to_balance is None and result.balance is not None:
            return result.balance
        return result.balance, ERRORS.index(result.error), result.to_balance

    def results(self, told: Sequence[Told]) -> tuple[BankResult, ...]:
        """The same in full: whose balance it is stands in the transaction."""
        if len(told) != len(self):
            raise msgspec.ValidationError(f"{len(told)} results for {len(self)} operations")
        pairs = zip(self.accounts, told, strict=True)
        return tuple(
            [BankResult(account, one) if isinstance(one, int) else _in_full(account, *one) for account, one in pairs]
        )


def _in_full(account: int, balance: int | None, error: int, to_balance: int | None) -> BankResult:
    if not 0 <= error < len(ERRORS):
        raise msgspec.ValidationError(f"there is no error {error}")
    return BankResult(account, balance, ERRORS[error], to_balance)


class Bank(Application):
    """Accounts and their balances. Invariants: no balance below 0; a transfer conserves the sum of all balances."""

    name = "bank"
    op_type = BankOp
    result_type = BankResult
    op_names: tuple[str, ...] = (*KIND_NAMES, "unknown")
    series_type = BankSeries

    def __init__(self) -> None:
        self.accounts: Table[int, int] = Table("accounts", tuple[int, int])

    def tables(self) -> Iterable[Table[int, int]]:
        """The accounts are the whole state."""
        return (self.accounts,)

    def wrong_rows(self) -> Iterator[WrongRow]:
        """See `paxos_twisted.apps.row_validation`."""
        for account, balance in self.accounts.items():
            if not 0 <= account <= BANK_ACCOUNT_MAX:
                yield self.accounts, account, f"an account has a number from 0 to {BANK_ACCOUNT_MAX}"
            if not 0 <= balance <= BANK_BALANCE_MAX:
                yield self.accounts, account, f"a balance is from 0 to {BANK_BALANCE_MAX}"

    def needs(self, op: BankOp) -> Sequence[str]:
        """Everybody may pay in. The rest is for the owners of an account, who have a right with its number."""
        return () if op.kind == DEPOSIT else (f"account {op.account}",)

    def needs_to_see(self, op: BankOp) -> Sequence[str]:
        """Only its owners see the balance of an account into which somebody pays."""
        return (f"account {op.to if op.kind == TRANSFER else op.account}",)

    @staticmethod
    def censored(op: BankOp, result: BankResult) -> BankResult:
        """Without that balance."""
        return BankResult(result.account, None if op.kind == DEPOSIT else result.balance, result.error)

    def grows(self, op: BankOp) -> bool:
        """What may need another account."""
        return op.kind in (DEPOSIT, TRANSFER)

    def adds(self, op: BankOp) -> bool:
        """An account that is not there yet."""
        known = self.accounts.get
        return op.kind != BALANCE and (known(op.account) is None or (op.kind == TRANSFER and known(op.to) is None))

    def is_read(self, op: BankOp) -> bool:
        """A question for a balance. (Where it takes a slot, its answer is kept: it is short.)"""
        return op.kind == BALANCE

    def op_name(self, op: BankOp) -> str:
        """The transaction's name; "unknown" for a kind the bank does not know."""
        return KIND_NAMES[op.kind] if 0 <= op.kind < len(KIND_NAMES) else "unknown"

    def in_words(self, op: BankOp) -> str:
        """A sentence of a customer."""
        if op.kind == BALANCE:
            return f"balance of account {op.account}"
        if op.kind == TRANSFER:
            return f"transfer {op.amount} from account {op.account} to {op.to}"
        return f"{self.op_name(op)} {op.amount} {'into' if op.kind == DEPOSIT else 'from'} account {op.account}"

    def outcome(self, result: BankResult) -> str:
        """A result with an error is a refusal by the bank."""
        return "ok" if result.error is None else "rejected"

    def footprint(self, op: BankOp) -> Footprint:
        """The accounts of the transaction. One of an unknown kind writes, too: it opens its account."""
        if op.kind == TRANSFER:
            return Footprint((op.account, op.to))
        return Footprint((op.account,), writes=op.kind != BALANCE)

    def footprints_of_series(self, ops: BankSeries) -> Sequence[Footprint]:
        """The accounts that are written, and those that are read."""
        written = {account for kind, account in zip(ops.kinds, ops.accounts, strict=True) if kind != BALANCE}
        if TRANSFER in ops.kinds:
            written.update([to for kind, to in zip(ops.kinds, ops.to, strict=True) if kind == TRANSFER])
        read = set(ops.accounts) - written
        return Footprint(tuple(written)), Footprint(tuple(read), writes=False)

    def apply(self, op: BankOp, client: int) -> BankResult:
        """Execute one transaction. Errors change nothing, except that the account exists afterwards."""
        account, amount, kind = op.account, op.amount, op.kind
        accounts = self.accounts
        at = bisect_right(accounts.bounds, account)
        part = accounts.parts[at]
        known = part.get(account)
        if kind == BALANCE:
            return BankResult(account, known or 0)
        balance = known or 0
        if known is None:
            part = accounts.writable(account)
            part[account] = balance
        elif accounts.is_shown[at]:
            part = accounts.copy_part(at)
        # Nothing can raise behind a write here, so that nobody needs to note what the balance was.
        if kind == DEPOSIT and 0 <= amount <= BANK_AMOUNT_MAX and balance + amount <= BANK_BALANCE_MAX:
            part[account] = balance = balance + amount
            return BankResult(account, balance)
        if not DEPOSIT <= kind <= TRANSFER:
            return BankResult(account, balance, "unknown")
        if not 0 <= amount <= BANK_AMOUNT_MAX:
            return BankResult(account, balance, "amount")
        if kind == DEPOSIT:
            return BankResult(account, balance, "full")
        if amount > balance:
            return BankResult(account, balance, "funds")
        if kind == WITHDRAW:
            part[account] = balance = balance - amount
            return BankResult(account, balance)
        return self._transfer(op, balance)

    def apply_series(self, ops: BankSeries, client: int) -> list[Told]:
        """The same as `apply` for one after the other. What is paid into or out of accounts needs no call for each."""
        amounts, accounts, balance_max = ops.amounts, self.accounts, BANK_BALANCE_MAX
        if min(amounts) < 0 or max(amounts) > BANK_AMOUNT_MAX:
            return super().apply_series(ops, client)
        bounds, parts, is_shown = accounts.bounds, accounts.parts, accounts.is_shown
        told: list[Told] = []
        for kind, account, amount in zip(ops.kinds, ops.accounts, amounts, strict=True):
            at = bisect_right(bounds, account)
            known = parts[at].get(account)
            if DEPOSIT <= kind <= WITHDRAW:
                balance = (known or 0) + (amount if kind == DEPOSIT else -amount)
                if 0 <= balance <= balance_max:
                    if is_shown[at]:
                        accounts.copy_part(at)
                    part = accounts.writable(account) if known is None else parts[at]
                    part[account] = balance
                    told.append(balance)
                    continue
            told.append(ops.brief(self.apply(ops[len(told)], client)))
        return told

    def _transfer(self, op: BankOp, balance: int) -> BankResult:
        accounts = self.accounts
        balance_to = accounts.writable(op.to).setdefault(op.to, 0)
        if op.to == op.account:
            return BankResult(op.account, balance, None, balance)
        if balance_to + op.amount > BANK_BALANCE_MAX:
            return BankResult(op.account, balance, "full", balance_to)
        balance -= op.amount
        balance_to += op.amount
        accounts.writable(op.account)[op.account] = balance
        accounts.writable(op.to)[op.to] = balance_to
        return BankResult(op.account, balance, None, balance_to)
