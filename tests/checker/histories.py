"""Test helpers that build, generate and mutate bank histories, and a brute-force reference checker."""

import random
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from paxos_twisted.apps.bank.state_machine import (
    BALANCE,
    DEPOSIT,
    KIND_NAMES,
    TRANSFER,
    WITHDRAW,
    Bank,
    BankOp,
    BankResult,
)
from paxos_twisted.apps.model import Operation
from paxos_twisted.checker.history import History

BankHistory = History[BankOp, BankResult]

KINDS = (BALANCE, DEPOSIT, WITHDRAW, TRANSFER)

Row = tuple[str, str, int, int]
"""An operation as `(request, outcome, invocation time, completion time)`.

A request looks like "deposit 1 5" or "transfer 1 2 5". The outcome is the resulting balances ("5", "0 5"), a rejection
with the balance ("rejected 3"), "unknown", "fail", or "open" for an operation that never completes.
"""


def build_history(*rows: Row) -> BankHistory:
    """Build a history in which row i is request 1 of client i."""
    history = BankHistory()
    events = []
    for client, (text, outcome, call, stop) in enumerate(rows):
        events.append((call, 1, client, text, outcome))
        if outcome != "open":
            events.append((stop, 0, client, text, outcome))
    for time, is_call, client, text, outcome in sorted(events):
        op = _parse_op(text)
        if is_call:
            history.invoke(client, client, 1, op, time)
        elif outcome == "fail":
            history.fail(client, client, 1, "overloaded", time)
        elif outcome == "unknown":
            history.unknown(client, client, 1, "timeout", time)
        else:
            history.ok(client, client, 1, _parse_result(op, outcome), time)
    return history


def brute_force(history: BankHistory, start: Mapping[int, int] | None = None) -> bool:
    """Decide linearizability by trying every subset of unknown operations in every order that real time allows.

    Args:
        history: The history, which must be very small.
        start: The initial balances. Accounts are empty by default.
    """
    balances = start or {}
    operations = history.operations
    positions = {event: position for position, event in enumerate(history.events())}
    completed = frozenset(i for i, operation in enumerate(operations) if operation.outcome == "ok")
    candidates = [i for i, operation in enumerate(operations) if operation.outcome != "fail"]
    predecessors = {i: {j for j in completed if positions[~j] < positions[i]} for i in candidates}

    def extend(order: tuple[int, ...]) -> bool:
        if completed <= set(order):
            return True
        return any(
            predecessors[i] <= set(order)
            and _is_legal_sequence(operations, (*order, i), balances)
            and extend((*order, i))
            for i in candidates
            if i not in order
        )

    return extend(())


def _is_legal_sequence(
    operations: Sequence[Operation[BankOp, BankResult]], order: Sequence[int], start: Mapping[int, int]
) -> bool:
    bank = Bank()
    for account, balance in start.items():
        bank.accounts[account] = balance
    for i in order:
        result = bank.apply(operations[i].op, 0)
        if operations[i].result not in (None, result):
            return False
    return True


class OpMix(NamedTuple):
    """The ranges from which operations are drawn."""

    accounts: int
    amount_max: int
    kinds: Sequence[int] = KINDS


def generate_history(
    rng: random.Random,
    *,
    operations: int,
    processes: int,
    mix: OpMix,
    unknown: float = 0.0,
    fail: float = 0.0,
    outstanding: int = 1,
) -> BankHistory:
    """Generate a linearizable history by applying each operation to a real bank while it is in flight.

    `unknown` and `fail` are the fractions of operations with those outcomes. An unknown operation takes effect
    immediately, later or never.
    """
    accounts, amount_max, kinds = mix
    bank = Bank()
    history = BankHistory()
    time = 0
    seqs = [0] * processes
    idle = [process for process in range(processes) for _ in range(outstanding)]
    invoked: list[Operation[BankOp, BankResult]] = []
    applied: list[tuple[Operation[BankOp, BankResult], BankResult]] = []
    delayed: list[BankOp] = []
    remaining = operations
    while remaining or invoked or applied:
        time += rng.randrange(3)
        choice = rng.randrange(3)
        if choice == 0 and idle and remaining:
            remaining -= 1
            process = idle.pop(rng.randrange(len(idle)))
            seqs[process] += 1
            op = BankOp(
                rng.choice(kinds), rng.randrange(accounts), rng.randrange(amount_max + 1), rng.randrange(accounts)
            )
            invoked.append(history.invoke(process, 1000 + process, seqs[process], op, time))
        elif choice == 1 and invoked:
            operation = invoked.pop(rng.randrange(len(invoked)))
            roll = rng.random()
            if roll >= fail + unknown:
                applied.append((operation, bank.apply(operation.op, operation.client)))
                continue
            if roll < fail:
                history.fail(operation.process, operation.client, operation.seq, "overloaded", time)
            else:
                history.unknown(operation.process, operation.client, operation.seq, "timeout", time)
                timing = rng.randrange(3)
                if timing == 0:
                    bank.apply(operation.op, operation.client)
                elif timing == 1:
                    delayed.append(operation.op)
            idle.append(operation.process)
        elif choice == 2 and applied:
            operation, result = applied.pop(rng.randrange(len(applied)))
            history.ok(operation.process, operation.client, operation.seq, result, time)
            idle.append(operation.process)
        if delayed and rng.random() < 0.1:
            bank.apply(delayed.pop(rng.randrange(len(delayed))), 0)
    return history


def mutate(rng: random.Random, history: BankHistory) -> bool:
    """Corrupt the balance in one random result. Return False if the history has no results."""
    completed = [operation for operation in history.operations if operation.result is not None]
    if not completed:
        return False
    operation = rng.choice(completed)
    result = operation.result
    assert result is not None
    balance = rng.choice([b for b in range(result.balance - 2, result.balance + 3) if b >= 0 and b != result.balance])
    operation.result = BankResult(result.account, balance, result.error, result.to_balance)
    return True


def _parse_op(text: str) -> BankOp:
    kind, *numbers = text.split()
    account, *rest = map(int, numbers)
    if kind == "transfer":
        to, amount = rest
        return BankOp(TRANSFER, account, amount, to)
    return BankOp(KIND_NAMES.index(kind), account, *rest)


def _parse_result(op: BankOp, outcome: str) -> BankResult:
    tokens = outcome.split()
    if tokens[0] == "rejected":
        bank = Bank()
        bank.apply(BankOp(DEPOSIT, op.account, int(tokens[1])), 0)
        result = bank.apply(op, 0)
        assert result.error is not None
        return result
    return BankResult(op.account, int(tokens[0]), None, int(tokens[1]) if len(tokens) > 1 else None)
