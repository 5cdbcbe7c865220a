"""Queue of decided commands, dequeued in batches of bounded cost to keep reactor turns short.

A run can contain thousands of commands that take a millisecond each, and a restart can replay thousands of runs.
Deferring them is safe because the state depends only on their order.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

from paxos_twisted.common.limits import BATCH_OPS_PER_COST_UNIT
from paxos_twisted.common.types import Slot
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.protocol.command import Command, OpBatch
from paxos_twisted.statemachine.application import Application, get_cost_function

Commands = Sequence[Command[Any] | OpBatch[Any] | None]


def compute_op_batch_cost(op_batch: OpBatch[Any]) -> int:
    """Return the cost of applying an operation batch."""
    return 1 + len(op_batch.ops) // BATCH_OPS_PER_COST_UNIT


class ApplyQueue:
    """Decided but unapplied runs, in slot order and without gaps."""

    def __init__(self, application: Application, decode: Callable[[DecidedRun], Commands]) -> None:
        self.command_count = 0
        """Number of queued commands."""
        self.size_bytes = 0
        """Total size of the queued runs. A run counts in full until its last command is dequeued."""
        self._cost_function = get_cost_function(application)
        self._decode = decode
        self._runs: deque[tuple[DecidedRun, Commands | None]] = deque()
        self._remainder: tuple[Slot, Commands] | None = None  # Remainder of a partially dequeued run.
        self._callbacks: deque[tuple[int, Callable[[], None]]] = deque()  # (dequeued count, callback)
        self._dequeued_count = 0

    def add(self, run: DecidedRun, commands: Commands | None) -> None:
        """Append a run, with its decoded commands if they are available."""
        self._runs.append((run, commands))
        self.command_count += run.count
        self.size_bytes += len(run.body)

    def dequeue(self, max_cost: int, *, may_exceed_budget: bool = True) -> tuple[Slot, Commands, int]:
        """Dequeue commands from the first run, up to a total cost of `max_cost`.

        Args:
            max_cost: The remaining budget.
            may_exceed_budget: Whether to return the first command even if it alone exceeds `max_cost`. Otherwise it
                stays queued, so that earlier replies are sent first.

        Returns:
            The first slot, the commands and their total cost.
        """
        if self._remainder is None:
            run, decoded = self._runs[0]
            slot, commands = run.slot, self._decode(run) if decoded is None else decoded
        else:
            slot, commands = self._remainder
        count, cost = self._fit_prefix(commands, max_cost, may_exceed_budget)
        if count == len(commands):
            self._remainder = None
            self.size_bytes -= len(self._runs.popleft()[0].body)
        else:
            self._remainder = Slot(slot + count), commands[count:]
            commands = commands[:count]
        self.command_count -= count
        self._dequeued_count += count
        return slot, commands, cost

    def call_when_applied(self, callback: Callable[[], None]) -> None:
        """Call `callback` after the currently queued commands are applied, and before any later command."""
        self._callbacks.append((self._dequeued_count + self.command_count, callback))
        self.run_callbacks()

    def run_callbacks(self) -> None:
        """Run the callbacks that are due. Call this after applying the dequeued commands."""
        while self._callbacks and self._callbacks[0][0] <= self._dequeued_count:
            self._callbacks.popleft()[1]()

    def clear(self) -> None:
        """Discard all queued runs and callbacks."""
        self._runs.clear()
        self._callbacks.clear()
        self._remainder = None
        self.command_count = self.size_bytes = 0

    def _fit_prefix(self, commands: Commands, max_cost: int, may_exceed_budget: bool) -> tuple[int, int]:
        """Return the length and cost of the longest prefix that may be applied now."""
        cost_function = self._cost_function
        if cost_function is None and len(commands) <= max_cost:
            return len(commands), len(commands)
        total = 0
        for count, command in enumerate(commands):
            if command is None or command.client < 0:
                cost = 0
            elif type(command) is OpBatch:
                cost = compute_op_batch_cost(command)
            else:
                cost = 1 if cost_function is None else cost_function(command.op)
            if cost and total + cost > max_cost and not (may_exceed_budget and total == 0):
                return count, total
            total += cost
        return len(commands), total
