"""Queue of decided commands, applied for a limited time in each reactor turn.

A run can contain thousands of commands that take a millisecond each, and a restart can replay thousands of runs.
Deferring them is safe because the state depends only on their order: the clock decides when a command is applied, and
never what it does.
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

AppliedBatch = tuple[Slot, Commands, Sequence[Any], float]
"""The first slot, the commands and their results, and the seconds that it took to decode and apply them."""


class ApplyQueue:
    """Decided but unapplied runs, in slot order and without gaps.

    Args:
        state: The state machine to apply them to.
        limits: Resource limits.
        clock: Returns the time in seconds by which work is budgeted.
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
        self.remaining_s = 0.0
        """Time for which commands may still be applied in this reactor turn."""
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
        self._remainder: tuple[Slot, Commands] | None = None  # The unapplied part of the first run, once it is decoded.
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
        """Renew the time budget."""
        self.remaining_s = self._limits.turn_budget_s

    def apply(self) -> Iterator[AppliedBatch]:
        """Apply commands until the budget is spent and the queue is within its memory limit [rule 74].

        Commands after a reconfiguration are discarded, and their clients retry them. Nothing is applied while a
        snapshot is being loaded. The caller must exhaust the iterator.

        Yields:
            Each batch, before the next one is applied. The time that the caller spends on it counts against the budget.

        Raises:
            UnsupportedCommandError: This version cannot decode a decided command.
        """
        state = self._state
        clock = self._clock
        if state.is_discarded:
            return
        # The backlog of a load can exceed the limit. It only must not grow: applying the excess at once would block
        # the reactor.
        bytes_max = max(self.bytes_max, self._backlog_bytes)
        start_s = clock()
        deadline_s = start_s + self.remaining_s

        def is_out_of_time() -> bool:
            return clock() >= deadline_s and self.size_bytes <= bytes_max

        # A pipelining leader can decide slots after a reconfiguration, and only some nodes learn of them before they
        # leave the epoch. If those nodes applied them, the members would start the next epoch with different states,
        # and a write could be acknowledged that the others never see [rule 32].
        while self.command_count and state.reconfiguration is None:
            if self.remaining_s <= 0 and self.size_bytes <= bytes_max:
                return
            run = self._runs[0][0]
            slot, commands = self._select_batch()
            if slot == run.slot:
                self._checksum_before_run = state.checksum
            results = state.apply(slot, commands, is_out_of_time)
            self._dequeue(len(results))
            if state.applied == run.slot + run.count - 1:
                self._on_run_applied(run, state.checksum - self._checksum_before_run)
            seconds = clock() - start_s
            if self._metrics is not None:
                self._metrics.on_apply(seconds)
            yield slot, commands[: len(results)], results, seconds
            if state.reconfiguration is None:
                self._run_callbacks()
            start_s = clock()
            self.remaining_s = deadline_s - start_s
        if state.reconfiguration is not None:
            self.clear()

    def _select_batch(self) -> tuple[Slot, Commands]:
        """Return the next slot, and the commands from there on that may be applied together."""
        if self._remainder is None:
            run, decoded = self._runs[0]
            commands = self._state.decode_run(run.slot, run.count, run.body) if decoded is None else decoded
            self._remainder = run.slot, commands
        slot, commands = self._remainder
        count = self._count_affordable(commands)
        if self._callbacks:
            # End the batch where the next callback is due. A snapshot, for example, is paired with the engine state
            # from the time of its request. If it also included later commands, an EPaxos node that restarted from it
            # would execute them a second time.
            count = min(count, self._callbacks[0][0] - self._dequeued_count)
        return slot, commands[:count]

    def _dequeue(self, count: int) -> None:
        """Remove the first `count` commands of the selected batch."""
        assert self._remainder is not None
        slot, commands = self._remainder
        if count == len(commands):
            self._remainder = None
            self.size_bytes -= len(self._runs.popleft()[0].body)
            self._backlog_bytes = min(self._backlog_bytes, self.size_bytes)
        else:
            self._remainder = Slot(slot + count), commands[count:]
        self.command_count -= count
        self._dequeued_count += count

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

    def _count_affordable(self, commands: Commands) -> int:
        """Return the length of the longest prefix within `Limits.batch_cost`, but at least 1."""
        max_cost = self._limits.batch_cost
        cost_function = self._cost_function
        if cost_function is None or len(commands) == 1:
            return min(len(commands), max_cost)
        total = 0
        is_variable = self._has_variable_cost
        for count, command in enumerate(commands):
            if command is None or command.op is None:
                continue
            total += cost_function(command.op)
            if count and total > max_cost:
                return count
            if is_variable is not None and is_variable(command.op):
                return count + 1
        return len(commands)
