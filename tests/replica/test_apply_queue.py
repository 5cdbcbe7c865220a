"""What is decided is applied in portions of a bounded price, in order, and each command once."""

from typing import Any

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, Bank, BankOp, BankSeries
from paxos_twisted.common.limits import LIMITS, SERIES_MAX, SERIES_PER_PRICE
from paxos_twisted.common.types import ClientId, Slot
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.protocol.command import NOOP, Command, Series, array_of, as_run
from paxos_twisted.replica.apply_queue import Backlog
from paxos_twisted.statemachine.replicated_state import ReplicatedState

encode = msgspec.msgpack.encode


class DearBank(Bank):
    """To ask for a balance costs as much as its amount says."""

    def price(self, op: BankOp) -> int:
        return op.amount if op.kind == BALANCE else 1


def backlog(bank: Bank) -> tuple[Backlog, ReplicatedState]:
    state = ReplicatedState(bank, 10**6)
    return Backlog(bank, lambda run: state.decoder.decode(array_of(run.body, run.count))), state


def asked(seq: int, price: int) -> bytes:
    op = BankOp(BALANCE, 1, price) if price > 1 else BankOp(DEPOSIT, 1, 1)
    return encode(Command(ClientId(1), -1, seq, seq, op))


@given(st.lists(st.lists(st.integers(1, 40), min_size=1, max_size=20), max_size=8), st.integers(1, 60))
def test_no_portion_costs_more_than_allowed_unless_it_is_one_command(runs: list[list[int]], most: int) -> None:
    waiting, state = backlog(DearBank())
    seq = 0
    for prices in runs:
        body = b"".join(asked(seq + place, price) for place, price in enumerate(prices, 1))
        waiting.add(DecidedRun(Slot(seq), len(prices), body), None)
        seq += len(prices)
    assert waiting.commands == seq
    while waiting.commands:
        slot, commands, price = waiting.take(most)
        state.apply(slot, commands)  # asserts that this slot is the next one
        assert price == sum(command.op.amount for command in commands if command is not None)
        assert price <= most or len(commands) == 1
    assert state.applied == seq - 1
    assert waiting.bytes == 0


def test_who_costs_much_waits_until_those_before_it_are_answered() -> None:
    waiting, state = backlog(DearBank())
    waiting.add(DecidedRun(Slot(0), 1, asked(1, 1)), None)
    waiting.add(DecidedRun(Slot(1), 1, asked(2, 40)), None)
    state.apply(*waiting.take(10)[:2])
    assert waiting.take(9, is_first=False) == (1, [], 0)
    state.apply(*waiting.take(10)[:2])
    assert state.applied == 1


def test_what_waits_for_all_that_is_here_is_done_before_anything_that_came_later() -> None:
    waiting, state = backlog(Bank())
    seen: list[Any] = []
    waiting.once_applied(lambda: seen.append("at once"))
    waiting.add(DecidedRun(Slot(0), 3, NOOP * 3), None)
    waiting.once_applied(lambda: seen.append(state.applied))
    waiting.add(DecidedRun(Slot(3), 3, NOOP * 3), None)
    while waiting.commands:
        slot, commands, _ = waiting.take(2)
        state.apply(slot, commands)
        waiting.due()
    assert seen == ["at once", 2]


def test_the_longest_series_is_applied_in_one_turn() -> None:
    waiting, _ = backlog(Bank())
    series = Series(ClientId(1), -1, 1, 1, BankSeries.of([BankOp(DEPOSIT, 1, 1)] * SERIES_MAX))
    waiting.add(DecidedRun(Slot(0), SERIES_MAX, as_run(encode(series), series)), None)
    _, commands, price = waiting.take(LIMITS.price_at_once)
    assert len(commands) == SERIES_MAX
    assert LIMITS.price_at_once < price == 1 + SERIES_MAX // SERIES_PER_PRICE
