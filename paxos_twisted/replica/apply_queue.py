"""Queue of decided commands, applied in batches of bounded cost to keep reactor turns short.

A run can contain thousands of commands that take a millisecond each, and a restart can replay thousands of runs.
Deferring them is safe because the state depends only on their order.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from paxos_twisted.common.limits import Limits
from paxos_twisted.common.types import Slot
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.protocol.command import Command
from paxos_twisted.replica.interfaces import LatencyRecorder
from paxos_twisted.statemachine.optional import Metered
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.state_machine import get_cost_function

Commands = Sequence[Command[Any] | None]


class ApplyQueue:
    """Decided but unapplied runs, in slot order and without gaps.

    Args:
        state: The state machine to apply them to.
        limits: Resource limits.
        clock: Returns monotonic time in seconds.
        metrics: Receives the time taken to apply each batch.
        on_run_applied: Receives each run that has been applied completely, and the checksum of its effects.
    """

    def __init__(
        self,
        state: ReplicatedState,
        limits: Limits,
        clock: Callable[[], float],
        metrics: LatencyRecorder | None = None,
        on_run_applied: Callable[[DecidedRun, int], None] = lambda run, checksum: None,
    ) -> None:
        self.remaining_budget = 0
        """Cost that may still be applied in this reactor turn."""
        self.command_count = 0
        """Number of queued commands."""
        self.size_bytes = 0
        """Total size of the queued runs. A run counts in full until its last command is dequeued."""
        self._cost_function = get_cost_function(state.application)
        self._has_variable_cost = (
            state.application.has_variable_cost if isinstance(state.application, Metered) else None
        )
        self._state = state
        self._limits = limits
        self._clock = clock
        self._metrics = metrics
        self._on_run_applied = on_run_applied
        self._checksum_before_run = 0
        self._runs: deque[tuple[DecidedRun, Commands | None]] = deque()
        self._remainder: tuple[Slot, Commands] | None = None  # Remainder of a partially dequeued run.
        self._callbacks: deque[tuple[int, Callable[[], None]]] = deque()  # (dequeued count, callback)
        self._dequeued_count = 0
        self._backlog_bytes = 0  # The remainder of what was queued while a snapshot was being loaded.

    @property
    def bytes_max(self) -> float:
        """The memory limit. After a restart, the queue holds the whole log since the snapshot."""
        return self._limits.log_retention_bytes * self._limits.compute_log_scale(self._state.snapshot_bytes)

    def add(self, run: DecidedRun, commands: Commands | None) -> None:
        """Append a run, with its decoded commands if they are available."""
        self._runs.append((run, commands))
        self.command_count += run.count
        self.size_bytes += len(run.body)
        if self._state.is_discarded:
            self._backlog_bytes = self.size_bytes

    def begin_turn(self) -> None:
        """Renew the cost budget."""
        self.remaining_budget = self._limits.apply_cost_per_turn

    def apply(self) -> Iterator[tuple[Slot, Commands, Sequence[Any]]]:
        """Apply commands until the budget is spent and the queue is within its memory limit [rule 74].

        Commands after a reconfiguration are discarded, and their clients retry them. Nothing is applied while a
        snapshot is being loaded. The caller must exhaust the iterator.

        Yields:
            The first slot, the commands and the results of each batch, before the next batch is applied.

        Raises:
            UnsupportedCommandError: This version cannot decode a decided command.
        """
        state = self._state
        limits = self._limits
        metrics = self._metrics
        if state.is_discarded:
            return
        # The backlog of a load can exceed the limit. It only must not grow: applying the excess at once would block
        # the reactor.
        bytes_max = max(self.bytes_max, self._backlog_bytes)
        # A pipelining leader can decide slots after a reconfiguration, and only some nodes learn of them before they
        # leave the epoch. If those nodes applied them, the members would start the next epoch with different states,
        # and a write could be acknowledged that the others never see [rule 32].
        while self.command_count and state.reconfiguration is None:
            budget = self.remaining_budget
            is_over_limit = self.size_bytes > bytes_max
            if budget <= 0 and not is_over_limit:
                return
            start = self._clock()
            run = self._runs[0][0]
            slot, commands, cost = self._dequeue(
                max(budget, 1), may_exceed_budget=is_over_limit or budget == limits.apply_cost_per_turn
            )
            if not commands:
                return
            extra_cost = state.extra_cost
            if slot == run.slot:
                self._checksum_before_run = state.checksum
            results = state.apply(slot, commands)
            if state.applied == run.slot + run.count - 1:
                self._on_run_applied(run, state.checksum - self._checksum_before_run)
            self.remaining_budget -= cost + state.extra_cost - extra_cost
            if metrics is not None:
                metrics.on_apply(self._clock() - start)
            yield slot, commands[: len(results)], results
            if self._state.reconfiguration is None:
                self._run_callbacks()
        if state.reconfiguration is not None:
            self.clear()

    def _dequeue(self, max_cost: int, *, may_exceed_budget: bool) -> tuple[Slot, Commands, int]:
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
            slot = run.slot
            commands = self._state.decode_run(slot, run.count, run.body) if decoded is None else decoded
        else:
            slot, commands = self._remainder
        count, cost = self._fit_prefix(commands, max_cost, may_exceed_budget)
        if self._callbacks:
            # End the batch where the next callback is due. A snapshot, for example, is paired with the engine state
            # from the time of its request. If it also included later commands, an EPaxos node that restarted from it
            # would execute them a second time.
            count = min(count, self._callbacks[0][0] - self._dequeued_count)
        if count == len(commands):
            self._remainder = None
            self.size_bytes -= len(self._runs.popleft()[0].body)
            self._backlog_bytes = min(self._backlog_bytes, self.size_bytes)
        else:
            self._remainder = Slot(slot + count), commands[count:]
            commands = commands[:count]
        self.command_count -= count
        self._dequeued_count += count
        return slot, commands, cost

    def call_when_applied(self, callback: Callable[[], None]) -> None:
        """Call `callback` after the currently queued commands are applied, and before any later command."""
        self.call_after(self.command_count, callback)

    def call_after(self, count: int, callback: Callable[[], None]) -> None:
        """Call `callback` after exactly `count` more commands. Callbacks must be added in the order of their counts."""
        self._callbacks.append((self._dequeued_count + count, callback))
        self._run_callbacks()

    def _run_callbacks(self) -> None:
        while self._callbacks and self._callbacks[0][0] <= self._dequeued_count:
            self._callbacks.popleft()[1]()

    def clear(self) -> None:
        """Discard all queued runs and callbacks."""
        self._runs.clear()
        self._callbacks.clear()
        self._remainder = None
        self.command_count = 0
        self.size_bytes = 0
        self._backlog_bytes = 0

    def _fit_prefix(self, commands: Commands, max_cost: int, may_exceed_budget: bool) -> tuple[int, int]:
        """Return the length and cost of the longest prefix that may be applied now."""
        cost_function = self._cost_function
        if cost_function is None and len(commands) <= max_cost:
            return len(commands), len(commands)
        total = 0
        is_variable = self._has_variable_cost
        for count, command in enumerate(commands):
            if command is None or command.op is None:
                cost = 0
            else:
                cost = 1 if cost_function is None else cost_function(command.op)
            if cost and total + cost > max_cost and not (may_exceed_budget and total == 0):
                return count, total
            total += cost
            if is_variable is not None and isinstance(command, Command) and is_variable(command.op):
                return count + 1, total
        return len(commands), total
