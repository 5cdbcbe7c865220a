"""The checker model for the bank, with one key per account."""

from collections.abc import Hashable, Iterable, Sequence
from itertools import product
from typing import Any

import msgspec

from paxos_twisted.apps.bank.error_messages import format_bank_error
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
from paxos_twisted.apps.model import CheckerModel, State

ANY = None
"""The balance of an account that has not been observed yet, when the initial state is unknown."""

Projection = tuple[BankOp, BankResult | None]


# A misspelled field must not get its default, because the checker would then judge another operation.
class _OpJson(msgspec.Struct, forbid_unknown_fields=True):
    kind: str | int
    account: Account
    amount: int = 0
    to: Account = 0


class _ResultJson(msgspec.Struct, forbid_unknown_fields=True):
    account: int
    balance: int | None
    error: str | None = None
    to_balance: int | None = None


_decode_op = msgspec.json.Decoder(_OpJson).decode
_decode_result = msgspec.json.Decoder(_ResultJson).decode


class BankModel(CheckerModel[BankOp, BankResult]):
    """An independent specification of `Bank` that operates on one or two accounts at a time."""

    application = Bank

    def keys(self, op: BankOp, result: BankResult | None) -> tuple[Hashable, ...]:
        """Return the account, plus a transfer's destination unless the transfer was rejected before reading it."""
        account = op.account
        to = op.to
        amount = op.amount
        if op.kind != TRANSFER or to == account or not 0 <= amount <= BANK_AMOUNT_MAX:
            return (account,)
        if result is not None and result.error is not None and amount > (result.balance or 0):
            return (account,)
        return (account, to)

    def initial_value(self, key: Hashable) -> Hashable:
        return 0 if self.fresh else ANY

    def step(self, state: State, op: BankOp, result: BankResult | None) -> State | None:
        if ANY in state:
            return self._step_from_any(state, op, result)
        after, expected = _transact(state, op)
        return after if result is None or result in (expected, Bank.redact(op, expected)) else None

    def is_read(self, op: BankOp, result: BankResult | None) -> bool:
        """Treat balance queries, self-transfers, zero amounts and rejected transactions as reads."""
        if result is not None and result.error is not None:
            return True
        if op.kind == TRANSFER and op.to == op.account:
            return True
        return not (DEPOSIT <= op.kind <= TRANSFER and 0 < op.amount <= BANK_AMOUNT_MAX)

    def decompose(self, op: BankOp, result: BankResult | None) -> Sequence[Projection]:
        """Split a transfer into a withdrawal from one account and a deposit into the other."""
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

    def infer_prior_states(self, op: BankOp, result: BankResult, known_balances: Iterable[Any] = ()) -> Iterable[State]:
        """Return the candidate states in which `op` returns `result`. There are none if the result is impossible.

        A prior balance either equals a reported balance or differs from it by the amount. For a balance that the result
        omits, the candidates are `known_balances`, zero and the maximum. Each candidate is verified with `step`.
        """
        reported = {result.balance, result.to_balance, *known_balances, 0, BANK_BALANCE_MAX}
        candidates = {base + change for base in reported if base is not None for change in (0, op.amount, -op.amount)}
        balances = sorted(balance for balance in candidates if 0 <= balance <= BANK_BALANCE_MAX)
        key_count = len(self.keys(op, result))
        return (state for state in product(balances, repeat=key_count) if self.step(state, op, result) is not None)

    def validate_result(self, op: BankOp, result: BankResult) -> str | None:
        if result.account != op.account:
            return f"returned account {result.account}: the result belongs to a different request"
        if not any(True for _ in self.infer_prior_states(op, result)):
            return f"returned {self.format_result(op, result)}: the result is impossible in any state"
        return None

    def _step_from_any(self, state: State, op: BankOp, result: BankResult | None) -> State | None:
        if result is not None:
            stays_unknown = state[-1] is ANY and (result.balance, result.to_balance)[len(state) - 1] is None
            for before in self.infer_prior_states(op, result, state):
                if all(value is ANY or value == candidate for value, candidate in zip(state, before, strict=True)):
                    after = self.step(before, op, result)
                    return (*after[:-1], ANY) if after and stays_unknown else after
            return None
        # Without a result, an unknown balance stays unknown and is assumed to cover the amount.
        if len(state) == 1:
            return state
        balance, to_balance = state
        after = self.step((op.amount if balance is ANY else balance, 0 if to_balance is ANY else to_balance), op, None)
        assert after is not None
        return ANY if balance is ANY else after[0], ANY if to_balance is ANY else after[1]

    # JSON conversion and formatting

    def decode_op(self, raw: bytes) -> BankOp:
        """Decode a transaction whose `kind` is either a name or, for an unknown kind, an integer."""
        fields = _decode_op(raw)
        if isinstance(fields.kind, int):
            return BankOp(fields.kind, fields.account, fields.amount, fields.to)
        if fields.kind not in KIND_NAMES:
            raise msgspec.ValidationError(
                f"unknown operation kind {fields.kind!r}; expected one of {', '.join(KIND_NAMES)}"
            )
        return BankOp(KIND_NAMES.index(fields.kind), fields.account, fields.amount, fields.to)

    def decode_result(self, raw: bytes) -> BankResult:
        fields = _decode_result(raw)
        return BankResult(fields.account, fields.balance, fields.error, fields.to_balance)

    def op_to_json(self, op: BankOp) -> dict[str, object]:
        is_known_kind = 0 <= op.kind < len(KIND_NAMES)
        kind = KIND_NAMES[op.kind] if is_known_kind else op.kind
        fields: dict[str, object] = {"kind": kind, "account": op.account, "amount": op.amount}
        return fields | {"to": op.to} if op.kind == TRANSFER or op.to else fields

    def result_to_json(self, result: BankResult) -> dict[str, object]:
        return {
            "account": result.account,
            "balance": result.balance,
            "error": result.error,
            "to_balance": result.to_balance,
        }

    def format_op(self, op: BankOp) -> str:
        if op.kind == BALANCE:
            return f"balance {op.account}"
        if op.kind == TRANSFER:
            return f"transfer {op.account} {op.to} {op.amount}"
        if op.kind not in (DEPOSIT, WITHDRAW):
            return f"operation {op.kind} on {op.account}"
        return f"{KIND_NAMES[op.kind]} {op.account} {op.amount}"

    def format_result(self, op: BankOp, result: BankResult) -> str:
        if result.balance is None:
            return "done" if result.error is None else f"rejected: {format_bank_error(op, result)}"
        if result.error is not None:
            return f"balance {result.balance}, rejected: {format_bank_error(op, result)}"
        if result.to_balance is not None:
            return f"balance {result.balance}, destination balance {result.to_balance}"
        return f"balance {result.balance}"

    def format_value(self, key: Hashable, value: Hashable) -> str:
        return f"account {key} has {'an unknown balance' if value is ANY else f'balance {value}'}"


def _transact(state: State, op: BankOp) -> tuple[State, BankResult]:
    """Return the new balances and the result. `state` includes the destination's balance only if it is needed."""
    balances: tuple[int, ...] = state  # type: ignore[assignment]
    account = op.account
    amount = op.amount
    balance = balances[0]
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
    # With only one balance, the observed result is a rejection that cannot match the results below.
    to_balance = balances[-1]
    if to_balance + amount > BANK_BALANCE_MAX:
        return state, BankResult(account, balance, "full", to_balance)
    return (balance - amount, to_balance + amount), BankResult(account, balance - amount, None, to_balance + amount)
