"""Commands of clients on their way to the engine. Those that come together go together, in one run. And only so much is
taken in that whoever comes next need not wait for long."""

from collections import deque
from collections.abc import Callable, Sequence
from math import ceil
from typing import Any

from paxos_twisted.common.limits import BUSY_COMMANDS, BYTES_FOR_LITTLE, PRICE_FOR_LITTLE, PROPOSED_BYTES_MAX, Limits
from paxos_twisted.consensus.engine import Batch, Engine
from paxos_twisted.protocol.command import Command, Run, Series
from paxos_twisted.replica.apply_queue import Backlog
from paxos_twisted.replica.reads import Reads
from paxos_twisted.replica.snapshots import Snapshots
from paxos_twisted.replica.writes import Writes

DECODED_MAX = 32_768
"""Commands kept decoded, with at most PROPOSED_BYTES_MAX. A batch that is dropped is decoded once more."""

QUIET_MS = 200
"""When no run was proposed for so long, nobody waits for the next one."""

Entry = Command[Any] | Series[Any] | None


class Intake:
    """Gathers commands until they are proposed, and keeps them decoded until they are decided.

    Args:
        engine: takes the runs.
        backlog, writes, snapshots, reads: say how much is still to be done.
        price_max: what may be open, see `Limits.price_open`.
        clock: seconds, monotonic.
        soon: asks for another turn.
    """

    def __init__(
        self,
        *,
        engine: Engine,
        backlog: Backlog,
        writes: Writes,
        snapshots: Snapshots,
        reads: Reads,
        price_max: int,
        limits: Limits,
        clock: Callable[[], float],
        soon: Callable[[], None],
    ) -> None:
        self.limits = limits
        self.now_ms = 0
        """When the last tick was."""
        self.add_last: Callable[[], None] | None = None
        """Adds a command behind those of the next run, so that it needs no write of its own. Is called once."""
        self._engine = engine
        self._backlog = backlog
        self._writes = writes
        self._snapshots = snapshots
        self._reads = reads
        self._price_max = price_max
        self._clock = clock
        self._soon = soon
        self._raws: list[bytes] = []
        self._commands: list[Entry] = []
        self._bytes = 0
        self._last_run = 0  # commands in the run that was proposed last
        self._seen = 0  # commands that waited when the sockets were looked at last
        self._proposed_ms = 0
        # Runs of ours, so that they are not decoded twice, and when they came.
        self._decoded: dict[bytes, tuple[list[Entry], float]] = {}
        self._decoded_commands = self._decoded_bytes = 0
        # What clients have asked here and was not applied yet, in the order in which it came.
        self._asked = self._open_price = 0
        self._prices: deque[tuple[int, int]] = deque()  # (commands asked until then, the price of the last of them)
        self._slow_until_ms = 0
        self._tick_price = 0  # of what was asked since the last tick

    def on_tick(self, now_ms: int) -> None:
        """Time, in milliseconds of a monotonic clock."""
        self.now_ms, self._tick_price = now_ms, 0

    # Commands

    def fits(self, body: Run) -> bool:
        """Whether these commands go into the run that is being gathered."""
        return self._bytes + len(body) <= self.limits.run_bytes

    def add(self, body: Run, commands: Sequence[Entry]) -> None:
        """Take commands, for this run or the next one."""
        if self._bytes + len(body) > self.limits.run_bytes:
            self.propose()
        self._raws.append(body)
        self._commands += commands
        self._bytes += len(body)
        self._soon()

    def flush(self) -> None:
        """The end of a turn: propose what was gathered, unless it had better wait for more."""
        if self._raws:
            if not self._is_gathering and not self._look_again():
                self.propose()
        elif self.add_last is not None and self.now_ms - self._proposed_ms >= QUIET_MS:
            self.propose()

    def propose(self) -> None:
        """Give what was gathered to the engine, now."""
        if self.add_last is not None:
            add_last, self.add_last = self.add_last, None
            add_last()
        if not self._raws:
            return
        body, commands = b"".join(self._raws), self._commands
        self._raws, self._commands, self._bytes = [], [], 0
        self._last_run, self._seen = len(commands), 0
        self.hand_over(body, commands)

    def hand_over(self, body: bytes, commands: list[Entry], *, is_whole: bool = False) -> None:
        """Give the engine a run that stands alone."""
        self.take_decoded(body)  # the same bytes may wait already: a client repeats itself
        self._proposed_ms = self.now_ms
        self._decoded[body] = commands, self._clock()
        self._decoded_commands += len(commands)
        self._decoded_bytes += len(body)
        # Runs that the window cut or joined come back under other bytes, and would stay.
        while self._decoded_commands > DECODED_MAX or self._decoded_bytes > PROPOSED_BYTES_MAX:
            self.take_decoded(next(iter(self._decoded)))
        self._snapshots.proposed_bytes += len(body)
        self._engine.on_propose(Batch(body, len(commands), is_whole))

    def take_decoded(self, body: bytes) -> tuple[list[Entry], float] | None:
        """The commands of a run of ours, and when they came. Once for each run; None: it is no run of ours any more."""
        decoded = self._decoded.pop(body, None)
        if decoded is not None:
            self._decoded_commands -= len(decoded[0])
            self._decoded_bytes -= len(body)
        return decoded

    @property
    def _is_gathering(self) -> bool:
        """While commands of ours are being decided, those that come in had better wait and go together in the next run:
        a run costs the cluster about as much as fifty commands in it. Until the next tick at the most, so that a long
        way to the other nodes is filled with runs all the same."""
        engine = self._engine
        return self._proposed_ms == self.now_ms and engine.waiting > 0 and engine.takes_commands

    def _look_again(self) -> bool:
        """Ask for another turn before the next run is proposed, as long as each brings a quarter more; whether it did.

        Clients that were answered together ask again one after the other, and had better go together in this run, too.
        """
        count = len(self._commands)
        grown, self._seen = count - self._seen, count
        if grown <= count // 4 or max(count, self._last_run) == 1:
            return False
        self._soon()
        return True

    # How much more may be asked

    def slow_down(self, ms: int) -> None:
        """Take only a few little requests for so long, see `Limits.price_slowed`."""
        self._slow_until_ms = self.now_ms + ms

    def count_price(self, count: int, price: int) -> None:
        """So many commands are asked, and cost so much together."""
        price = min(price, self._price_max)  # beside the dearest one there is room for little ones
        self._asked += count
        self._open_price += price
        self._tick_price += price
        self._prices.append((self._asked, price))

    @property
    def waiting(self) -> int:
        """Commands that were asked here and are not applied, or a few more."""
        return len(self._commands) + self._engine.waiting + self._backlog.commands

    @property
    def open_price(self) -> int:
        """What they cost, together with the reads that wait."""
        applied, prices = self._asked - self.waiting, self._prices
        while prices and prices[0][0] <= applied:
            self._open_price -= prices.popleft()[1]
        return self._open_price + self._reads.price

    @property
    def room(self) -> int:
        """What further requests may cost, so that nobody waits for long behind them. 0 or less: take only those that
        cost little, as long as PRICE_FOR_LITTLE is not used up."""
        is_outrun = self.is_outrun
        if self._is_congested(self.waiting) or (is_outrun and self._snapshots.is_outrun(BYTES_FOR_LITTLE)):
            return -PRICE_FOR_LITTLE
        room = self._price_max - self.open_price
        if is_outrun and self.now_ms < self._slow_until_ms:
            share = ceil(self.limits.price_slowed * self._price_max / self.limits.price_open)
            room = min(room, share - self._tick_price - PRICE_FOR_LITTLE)
        return max(min(room, 0) if is_outrun else room, -PRICE_FOR_LITTLE)

    @property
    def has_much_to_do(self) -> bool:
        """Clients wait because much is asked: to ask elsewhere would only add to it. Measured as in `_is_congested`."""
        waiting = self.waiting
        is_long = waiting * self._decoded_bytes > self.limits.run_bytes * self._decoded_commands
        return is_long or waiting >= BUSY_COMMANDS or self.room <= self.limits.price_open // 2 or self.is_outrun

    def _is_congested(self, waiting: int) -> bool:
        """So much is under way here that clients should not be read now, whatever they ask for."""
        if waiting >= self.limits.proposals // 2 or self._writes.queued_bytes >= self.limits.writes_queued_bytes // 4:
            return True
        # All that waits is taken to be as long as the newest commands are.
        return waiting * self._decoded_bytes > PROPOSED_BYTES_MAX * self._decoded_commands

    @property
    def is_outrun(self) -> bool:
        """Clients write faster than a snapshot can be taken, or than a peer that comes back can follow. A node that
        takes no commands reads its clients all the same, to send them elsewhere."""
        is_outrun = self._snapshots.is_outrun(0) or self.now_ms < self._slow_until_ms
        return is_outrun and self._engine.takes_commands
