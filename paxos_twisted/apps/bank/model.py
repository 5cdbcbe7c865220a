"""The bank as the checker sees it: one key per account."""

from collections.abc import Hashable, Iterable, Sequence
from itertools import product
from typing import Any

import msgspec

from paxos_twisted.apps.bank.error_messages import bank_refusal
from paxos_twisted.apps.bank.limits import BANK_AMOUNT_MAX, BANK_BALANCE_MAX
from paxos_twisted.apps.bank.state_machine import (
    BALANCE,
    DEPOSIT,
    KIND_NAMES,
    TRANSFER,
    WITHDRAW,
    Account,
    Bank,
    BankOp,
    BankResult,
)
from paxos_twisted.apps.model import Rules, State

ANY = None
"""The balance of an account that nobody has looked at since the history began, when the bank was in use before."""

Part = tuple[BankOp, BankResult | None]


class _OpLine(msgspec.Struct):
    kind: str | int
    account: Account
    amount: int = 0
    to: Account = 0


class _ResultLine(msgspec.Struct):
    account: int
    balance: int | None
    error: str | None = None
    to_balance: int | None = None


_read_op = msgspec.json.Decoder(_OpLine).decode
_read_result = msgspec.json.Decoder(_ResultLine).decode


class BankModel(Rules[BankOp, BankResult]):
    """The rules of `paxos_twisted.apps.bank.state_machine.Bank` once more, in their plainest form, one or two accounts
    at a time."""

    application = Bank

    def keys(self, op: BankOp, result: BankResult | None) -> tuple[Hashable, ...]:
        """The account; for a transfer both accounts, unless the bank refused before it looked at the second one."""
        account, to, amount = op.account, op.to, op.amount
        if op.kind != TRANSFER or to == account or not 0 <= amount <= BANK_AMOUNT_MAX:
            return (account,)
        if result is not None and result.error is not None and amount > (result.balance or 0):
            return (account,)
        return (account, to)

    def initial(self, key: Hashable) -> Hashable:
        """Accounts are created on first use with balance 0."""
        return 0 if self.fresh else ANY

    def step(self, state: State, op: BankOp, result: BankResult | None) -> State | None:
        """Execute `op` on these balances, see `Model.step`."""
        if ANY in state:
            return self._step_from_any(state, op, result)
        after, answer = _transact(state, op)
        return after if result is None or result in (answer, Bank.censored(op, answer)) else None

    def is_read(self, op: BankOp, result: BankResult | None) -> bool:
        """Balance enquiries, transfers to the same account, and what the bank refused or must refuse."""
        if result is not None and result.error is not None:
            return True
        if op.kind == TRANSFER and op.to == op.account:
            return True
        return not (DEPOSIT <= op.kind <= TRANSFER and 0 < op.amount <= BANK_AMOUNT_MAX)

    def parts(self, op: BankOp, result: BankResult | None) -> Sequence[Part]:
        """A transfer is a withdrawal to who sees only one account, and a deposit to who sees only the other."""
        if op.kind != TRANSFER:
            return ((op, result),)
        if result is None:
            if op.to == op.account:
                return ()
            return (BankOp(WITHDRAW, op.account, op.amount), None), (BankOp(DEPOSIT, op.to, op.amount), None)
        if result.error is not None or op.to == op.account:
            return ((BankOp(BALANCE, op.account), BankResult(op.account, result.balance)),)
        return (
            (BankOp(WITHDRAW, op.account, op.amount), BankResult(op.account, result.balance)),
            (BankOp(DEPOSIT, op.to, op.amount), BankResult(op.to, result.to_balance)),
        )

    def befores(self, op: BankOp, result: BankResult, known: Iterable[Any] = ()) -> Iterable[State]:
        """Balances of `keys(op, result)` in which `op` answers `result`; none: no bank answers like that.

        The bank decides, we only guess: the balance before is the stated one, or differs from it by the amount. One
        that is not stated is among those that are `known`; else an empty or a full account stands for it.
        """
        stated = {result.balance, result.to_balance, *known, 0, BANK_BALANCE_MAX}
        guesses = {one + change for one in stated if one is not None for change in (0, op.amount, -op.amount)}
        balances = sorted(balance for balance in guesses if 0 <= balance <= BANK_BALANCE_MAX)
        width = len(self.keys(op, result))
        return (state for state in product(balances, repeat=width) if self.step(state, op, result) is not None)

    def misfit(self, op: BankOp, result: BankResult) -> str | None:
        """Why no bank answers like that."""
        if result.account != op.account:
            return f"was answered for account {result.account}: that is the answer to another request"
        if not any(True for _ in self.befores(op, result)):
            return f"was answered {self.say_result(op, result)}: no bank can answer that"
        return None

    def _step_from_any(self, state: State, op: BankOp, result: BankResult | None) -> State | None:
        if result is not None:
            stays_unknown = state[-1] is ANY and (result.balance, result.to_balance)[len(state) - 1] is None
            for before in self.befores(op, result, state):
                if all(value is ANY or value == guess for value, guess in zip(state, before, strict=True)):
                    after = self.step(before, op, result)
                    return (*after[:-1], ANY) if after and stays_unknown else after
            return None
        # Nobody saw the answer: an account that held anything before holds anything afterwards, and can pay.
        if len(state) == 1:
            return state
        balance, balance_to = state
        after = self.step((op.amount if balance is ANY else balance, 0 if balance_to is ANY else balance_to), op, None)
        assert after is not None
        return ANY if balance is ANY else after[0], ANY if balance_to is ANY else after[1]

    # The language of history files and of explanations, see `Rules`.

    def read_op(self, raw: bytes) -> BankOp:
        """Decode {"kind", "account"[, "amount"][, "to"]}; a kind that has no name is a number."""
        line = _read_op(raw)
        if isinstance(line.kind, int):
            return BankOp(line.kind, line.account, line.amount, line.to)
        if line.kind not in KIND_NAMES:
            raise msgspec.ValidationError(f"unknown kind of operation {line.kind!r}; there are {', '.join(KIND_NAMES)}")
        return BankOp(KIND_NAMES.index(line.kind), line.account, line.amount, line.to)

    def read_result(self, raw: bytes) -> BankResult:
        """Decode {"account", "balance"[, "error"][, "to_balance"]}."""
        line = _read_result(raw)
        return BankResult(line.account, line.balance, line.error, line.to_balance)

    def write_op(self, op: BankOp) -> dict[str, object]:
        """The inverse of `read_op`."""
        known = 0 <= op.kind < len(KIND_NAMES)
        kind = KIND_NAMES[op.kind] if known else op.kind
        line: dict[str, object] = {"kind": kind, "account": op.account, "amount": op.amount}
        return line | {"to": op.to} if op.kind == TRANSFER or op.to else line

    def write_result(self, result: BankResult) -> dict[str, object]:
        """The inverse of `read_result`."""
        return {
            "account": result.account,
            "balance": result.balance,
            "error": result.error,
            "to_balance": result.to_balance,
        }

    def say_op(self, op: BankOp) -> str:
        """As `bankclient` takes it, e.g. "transfer 17 18 100"."""
        if op.kind == BALANCE:
            return f"balance {op.account}"
        if op.kind == TRANSFER:
            return f"transfer {op.account} {op.to} {op.amount}"
        if op.kind not in (DEPOSIT, WITHDRAW):
            return f"operation {op.kind} on {op.account}"
        return f"{KIND_NAMES[op.kind]} {op.account} {op.amount}"

    def say_result(self, op: BankOp, result: BankResult) -> str:
        """The balances, or the refusal."""
        if result.balance is None:
            return "done" if result.error is None else f"refused: {bank_refusal(op, result)}"
        if result.error is not None:
            return f"balance {result.balance}, refused: {bank_refusal(op, result)}"
        if result.to_balance is not None:
            return f"balance {result.balance}, the other's {result.to_balance}"
        return f"balance {result.balance}"

    def say_value(self, key: Hashable, value: Hashable) -> str:
        """What the account holds."""
        return f"account {key} holds {'an unknown amount' if value is ANY else value}"


def _transact(state: State, op: BankOp) -> tuple[State, BankResult]:
    """Balances afterwards, and the answer. `state` has the account's, and that of another one if it matters."""
    balances: tuple[int, ...] = state  # type: ignore[assignment]
    account, amount, balance = op.account, op.amount, balances[0]
    error = None
    if op.kind == BALANCE:
        return state, BankResult(account, balance)
    if op.kind not in (DEPOSIT, WITHDRAW, TRANSFER):
        error = "unknown"
    elif not 0 <= amount <= BANK_AMOUNT_MAX:
        error = "amount"
    elif op.kind == DEPOSIT and balance + amount > BANK_BALANCE_MAX:
        error = "full"
    elif op.kind != DEPOSIT and amount > balance:
        error = "funds"
    if error is not None:
        return state, BankResult(account, balance, error)
    if op.kind != TRANSFER:
        balance += amount if op.kind == DEPOSIT else -amount
        return (balance,), BankResult(account, balance)
    if op.to == account:
        return state, BankResult(account, balance, None, balance)
    other = balances[-1]  # if there is one only, the bank has refused, and this is not its answer
    if other + amount > BANK_BALANCE_MAX:
        return state, BankResult(account, balance, "full", other)
    return (balance - amount, other + amount), BankResult(account, balance - amount, None, other + amount)
