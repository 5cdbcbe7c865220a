"""Tests that decided commands are applied exactly once, in order and within the budgets for time and cost."""

from typing import Any

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, Bank, BankOp
from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.common.types import ClientId, Slot
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.protocol.command import NOOP, Command
from paxos_twisted.replica.apply_queue import ApplyQueue
from paxos_twisted.statemachine.replicated_state import ReplicatedState

encode = msgspec.msgpack.encode


class VariableCostBank(Bank):
    """Bank in which the cost of a balance query is its `amount` field."""

    def cost(self, op: BankOp) -> int:
        return op.amount if op.kind == BALANCE else 1


def make_queue(bank: Bank, **limits: Any) -> tuple[ApplyQueue, ReplicatedState]:
    """Return a queue on whose clock each command takes a second, and its state."""
    state = ReplicatedState(bank, 10**6)
    return ApplyQueue(state, Limits(**limits), lambda: state.commands_applied + state.noops), state


def run_turn(queue: ApplyQueue) -> list[Any]:
    """Return the commands that the queue applies in one turn."""
    queue.begin_turn()
    return [command for _, commands, *_ in queue.apply() for command in commands]


def encode_command(seq: int, cost: int) -> bytes:
    op = BankOp(BALANCE, 1, cost) if cost > 1 else BankOp(DEPOSIT, 1, 1)
    return encode(Command(ClientId(1), -1, seq, seq, op))


def test_extended_log_of_large_state_is_applied_within_budget() -> None:
    body = b"".join(encode_command(seq, 1) for seq in range(1, 31))
    queue, state = make_queue(Bank(), turn_budget_s=5, log_retention_bytes=len(body) // 2)
    queue.add(DecidedRun(Slot(0), 30, body), None)
    state.snapshot_bytes = 3 * LIMITS.large_snapshot_bytes
    assert len(run_turn(queue)) == 5
    state.snapshot_bytes = 0
    assert len(run_turn(queue)) == 25


@given(
    st.lists(st.lists(st.integers(1, 40), min_size=1, max_size=20), max_size=8), st.integers(1, 60), st.integers(1, 30)
)
def test_time_bounds_a_turn_and_cost_bounds_a_batch(runs: list[list[int]], max_cost: int, budget_s: int) -> None:
    queue, state = make_queue(VariableCostBank(), batch_cost=max_cost, turn_budget_s=budget_s)
    seq = 0
    for costs in runs:
        body = b"".join(encode_command(seq + offset, cost) for offset, cost in enumerate(costs, 1))
        queue.add(DecidedRun(Slot(seq), len(costs), body), None)
        seq += len(costs)
    assert queue.command_count == seq
    while remaining := queue.command_count:
        queue.begin_turn()
        batches = [commands for _, commands, *_ in queue.apply()]  # The state asserts that slots are contiguous.
        assert sum(map(len, batches)) == min(budget_s, remaining)
        assert all(len(batch) == 1 or sum(command.op.amount for command in batch) <= max_cost for batch in batches)
    assert state.applied == seq - 1
    assert queue.size_bytes == 0


def test_queue_over_its_memory_limit_is_applied_in_whole_batches() -> None:
    queue, _ = make_queue(Bank(), turn_budget_s=1, batch_cost=10, log_retention_bytes=1)
    queue.add(DecidedRun(Slot(0), 30, NOOP * 30), None)
    queue.begin_turn()
    assert [len(commands) for _, commands, *_ in queue.apply()] == [10, 10, 10]


def test_time_for_sending_the_results_counts_against_the_budget() -> None:
    now_s = 0
    queue = ApplyQueue(ReplicatedState(Bank(), 10**6), Limits(batch_cost=2), lambda: now_s)
    queue.add(DecidedRun(Slot(0), 6, NOOP * 6), None)
    queue.begin_turn()
    for _ in queue.apply():
        now_s += 1
    assert queue.command_count == 4


def test_callback_runs_before_later_commands_are_applied() -> None:
    queue, state = make_queue(Bank(), turn_budget_s=2)
    calls: list[Any] = []
    queue.call_when_applied(lambda: calls.append("immediately"))
    queue.add(DecidedRun(Slot(0), 3, NOOP * 3), None)
    queue.call_when_applied(lambda: calls.append(state.applied))
    queue.add(DecidedRun(Slot(3), 3, NOOP * 3), None)
    while queue.command_count:
        run_turn(queue)
    assert calls == ["immediately", 2]
