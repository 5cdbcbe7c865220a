"""What is decided and not yet applied: given out in portions of a bounded price, so that a turn never takes long.

A run may hold thousands of commands that each take a millisecond, and after a restart there are thousands of runs. The
order is all that matters to the state; when a command is applied is this node's own business.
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
    """What a series costs."""
    return 1 + len(series.ops) // SERIES_PER_PRICE


class Backlog:
    """Decided runs in the order of their slots, without gaps."""

    def __init__(self, application: Application, decode: Callable[[DecidedRun], Commands]) -> None:
        self.commands = 0
        """How many are here."""
        self.bytes = 0
        """The same in bytes. Those of a run count until all of it is given out."""
        self._price = pricing(application)
        self._decode = decode
        self._runs: deque[tuple[DecidedRun, Commands | None]] = deque()
        self._rest: tuple[Slot, Commands] | None = None  # of the first run, of which a part was given out
        self._marks: deque[tuple[int, Callable[[], None]]] = deque()  # (commands given out before, what to do then)
        self._taken = 0

    def add(self, run: DecidedRun, commands: Commands | None) -> None:
        """The next run; with its commands, if somebody has decoded them."""
        self._runs.append((run, commands))
        self.commands += run.count
        self.bytes += len(run.body)

    def take(self, price_max: int, *, is_first: bool = True) -> tuple[Slot, Commands, int]:
        """The next commands of one run, their first slot, and their price: at most `price_max`. The first one in a turn
        is given out whatever it costs; a later one that costs more waits, so that those before it are answered."""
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
        """Do `action` when what is here now is applied, before anything else is."""
        self._marks.append((self._taken + self.commands, action))
        self.due()

    def due(self) -> None:
        """Do what has waited for what was given out. To be called when that is applied."""
        while self._marks and self._marks[0][0] <= self._taken:
            self._marks.popleft()[1]()

    def clear(self) -> None:
        """The state was replaced by one that has all this."""
        self._runs.clear()
        self._marks.clear()
        self._rest = None
        self.commands = self.bytes = 0

    def _cut(self, commands: Commands, price_max: int, is_first: bool) -> tuple[int, int]:
        """How many of the commands may be applied at once, and what they cost."""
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
