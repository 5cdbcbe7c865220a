"""Queue of decided commands, dequeued in batches of bounded cost to keep reactor turns short.

A run can contain thousands of commands that take a millisecond each, and a restart can replay thousands of runs.
Deferring them is safe because the state depends only on their order.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

from paxos_twisted.common.limits import SERIES_PER_PRICE
from paxos_twisted.common.types import Slot
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.protocol.command import Command, Series
from paxos_twisted.statemachine.application import Application, pricing

Commands = Sequence[Command[Any] | Series[Any] | None]


def series_price(series: Series[Any]) -> int:
    """Return the cost of applying an operation batch."""
    return 1 + len(series.ops) // SERIES_PER_PRICE


class Backlog:
    """Decided but unapplied runs, in slot order and without gaps."""

    def __init__(self, application: Application, decode: Callable[[DecidedRun], Commands]) -> None:
        self.commands = 0
        """Number of queued commands."""
        self.bytes = 0
        """Total size of the queued runs. A run counts in full until its last command is dequeued."""
        self._price = pricing(application)
        self._decode = decode
        self._runs: deque[tuple[DecidedRun, Commands | None]] = deque()
        self._rest: tuple[Slot, Commands] | None = None  # Remainder of a partially dequeued run.
        self._marks: deque[tuple[int, Callable[[], None]]] = deque()  # (dequeued count, callback)
        self._taken = 0

    def add(self, run: DecidedRun, commands: Commands | None) -> None:
        """Append a run, with its decoded commands if they are available."""
        self._runs.append((run, commands))
        self.commands += run.count
        self.bytes += len(run.body)

    def take(self, price_max: int, *, is_first: bool = True) -> tuple[Slot, Commands, int]:
        """Dequeue commands from the first run, up to a total cost of `max_cost`.

        Args:
            max_cost: The remaining budget.
            is_first: Whether this is the turn's first batch. If so, one command is returned even if it exceeds the
                budget. Otherwise it waits, so that earlier replies are sent first.

        Returns:
            The first slot, the commands and their total cost.
        """
        if self._rest is None:
            run, known = self._runs[0]
            slot, commands = run.slot, self._decode(run) if known is None else known
        else:
            slot, commands = self._rest
        count, price = self._cut(commands, price_max, is_first)
        if count == len(commands):
            self._rest = None
            self.bytes -= len(self._runs.popleft()[0].body)
        else:
            self._rest = Slot(slot + count), commands[count:]
            commands = commands[:count]
        self.commands -= count
        self._taken += count
        return slot, commands, price

    def once_applied(self, action: Callable[[], None]) -> None:
        """Call `callback` after the currently queued commands are applied, and before any later command."""
        self._marks.append((self._taken + self.commands, action))
        self.due()

    def due(self) -> None:
        """Run the callbacks that are due. Call this after applying the dequeued commands."""
        while self._marks and self._marks[0][0] <= self._taken:
            self._marks.popleft()[1]()

    def clear(self) -> None:
        """Discard all queued runs and callbacks."""
        self._runs.clear()
        self._marks.clear()
        self._rest = None
        self.commands = self.bytes = 0

    def _cut(self, commands: Commands, price_max: int, is_first: bool) -> tuple[int, int]:
        """Return the length and cost of the longest prefix that may be applied now."""
        price_of = self._price
        if price_of is None and len(commands) <= price_max:
            return len(commands), len(commands)
        total = 0
        for count, command in enumerate(commands):
            if command is None or command.client < 0:
                price = 0
            elif type(command) is Series:
                price = series_price(command)
            else:
                price = 1 if price_of is None else price_of(command.op)
            if price and total + price > price_max and not (is_first and total == 0):
                return count, total
            total += price
        return len(commands), total
