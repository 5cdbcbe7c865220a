"""Batching of client commands into runs, and the admission budget that bounds queuing delay."""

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
"""Maximum number of commands cached in decoded form. An evicted run is decoded again when applied."""

QUIET_MS = 200
"""Idle time after which a piggybacked command stops waiting for client commands."""

Entry = Command[Any] | Series[Any] | None


class Intake:
    """Queue that batches commands until they are proposed and caches them, decoded, until they are decided.

    Args:
        engine: Receives the runs.
        apply_queue: Decided commands, which count against the budget until they are applied.
        writes: The disk write queue, a source of backpressure.
        snapshots: The snapshot manager, a source of backpressure.
        reads: Pending reads, which count against the budget.
        max_cost: This node's share of `Limits.inflight_cost`.
        limits: Resource limits.
        clock: Returns monotonic time in seconds.
        flush_soon: Schedules a flush of the driver.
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
        """The time of the last tick."""
        self.add_last: Callable[[], None] | None = None
        """One-shot callback that appends a command to the next run, so that it needs no separate write."""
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
        self._last_run = 0
        self._seen = 0  # Queue length when the proposal was last deferred.
        self._proposed_ms = 0
        # Locally proposed runs: encoded body -> (decoded commands, proposal time).
        self._decoded: dict[bytes, tuple[list[Entry], float]] = {}
        self._decoded_commands = self._decoded_bytes = 0
        # Cost accounting for admitted commands that have not been applied, in arrival order.
        self._asked = self._open_price = 0
        self._prices: deque[tuple[int, int]] = deque()  # (cumulative command count, cost of the batch)
        self._slow_until_ms = 0
        self._tick_price = 0  # Cost admitted since the last tick.

    def on_tick(self, now_ms: int) -> None:
        """Record the monotonic time and reset the per-tick cost."""
        self.now_ms, self._tick_price = now_ms, 0

    # Batching

    def fits(self, body: Run) -> bool:
        """Return whether `body` fits in the current run."""
        return self._bytes + len(body) <= self.limits.run_bytes

    def add(self, body: Run, commands: Sequence[Entry]) -> None:
        """Enqueue commands, first proposing the current run if they do not fit."""
        if self._bytes + len(body) > self.limits.run_bytes:
            self.propose()
        self._raws.append(body)
        self._commands += commands
        self._bytes += len(body)
        self._soon()

    def flush(self) -> None:
        """Propose the current run at the end of a turn, unless waiting is likely to yield a larger batch."""
        if self._raws:
            if not self._is_gathering and not self._look_again():
                self.propose()
        elif self.add_last is not None and self.now_ms - self._proposed_ms >= QUIET_MS:
            self.propose()

    def propose(self) -> None:
        """Propose the current run immediately."""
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
        """Submit a run directly to the engine and cache its decoded commands."""
        self.take_decoded(body)  # A client retry may have cached identical bytes.
        self._proposed_ms = self.now_ms
        self._decoded[body] = commands, self._clock()
        self._decoded_commands += len(commands)
        self._decoded_bytes += len(body)
        # Runs that the engine splits or merges never match their cache entries, which must be evicted here.
        while self._decoded_commands > DECODED_MAX or self._decoded_bytes > PROPOSED_BYTES_MAX:
            self.take_decoded(next(iter(self._decoded)))
        self._snapshots.proposed_bytes += len(body)
        self._engine.on_propose(Batch(body, len(commands), is_whole))

    def take_decoded(self, body: bytes) -> tuple[list[Entry], float] | None:
        """Remove and return a run's cached commands and proposal time, or None if it is not cached."""
        decoded = self._decoded.pop(body, None)
        if decoded is not None:
            self._decoded_commands -= len(decoded[0])
            self._decoded_bytes -= len(body)
        return decoded

    @property
    def _is_gathering(self) -> bool:
        """Whether to keep batching because an earlier run is in flight.

        The overhead of a run equals that of about fifty commands. Batching ends at the next tick, so that runs are
        still pipelined over high-latency links.
        """
        engine = self._engine
        return self._proposed_ms == self.now_ms and engine.waiting > 0 and engine.takes_commands

    def _look_again(self) -> bool:
        """Defer the proposal by a turn if over a quarter of the batch is new, and return whether it was deferred.

        Clients that received their replies together send their next requests in quick succession, and should share a
        run again.
        """
        count = len(self._commands)
        grown, self._seen = count - self._seen, count
        if grown <= count // 4 or max(count, self._last_run) == 1:
            return False
        self._soon()
        return True

    # Admission control

    def slow_down(self, ms: int) -> None:
        """Limit admission to `Limits.throttled_cost_per_tick` for `duration_ms`."""
        self._slow_until_ms = self.now_ms + ms

    def count_price(self, count: int, price: int) -> None:
        """Charge `count` admitted commands with a total of `cost` to the budget."""
        price = min(price, self._price_max)  # Even the most expensive request leaves the reserve for cheap ones.
        self._asked += count
        self._open_price += price
        self._tick_price += price
        self._prices.append((self._asked, price))

    @property
    def waiting(self) -> int:
        """An upper bound on the number of admitted commands that have not been applied."""
        return len(self._commands) + self._engine.waiting + self._backlog.commands

    @property
    def open_price(self) -> int:
        """The total cost of pending commands and reads."""
        applied, prices = self._asked - self.waiting, self._prices
        while prices and prices[0][0] <= applied:
            self._open_price -= prices.popleft()[1]
        return self._open_price + self._reads.price

    @property
    def room(self) -> int:
        """The remaining cost budget for new requests.

        At 0 or below, only cheap requests are admitted. At `-CHEAP_RESERVE_COST`, none are.
        """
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
        """Whether replies are delayed by load, in which case retrying elsewhere would only add to it."""
        waiting = self.waiting
        is_long = waiting * self._decoded_bytes > self.limits.run_bytes * self._decoded_commands
        return is_long or waiting >= BUSY_COMMANDS or self.room <= self.limits.price_open // 2 or self.is_outrun

    def _is_congested(self, waiting: int) -> bool:
        """Return whether the backlog is large enough to stop reading from clients entirely."""
        if waiting >= self.limits.proposals // 2 or self._writes.queued_bytes >= self.limits.writes_queued_bytes // 4:
            return True
        # Estimate the pending bytes from the average size of the cached commands.
        return waiting * self._decoded_bytes > PROPOSED_BYTES_MAX * self._decoded_commands

    @property
    def is_outrun(self) -> bool:
        """Whether clients are throttled for a snapshot or a lagging peer.

        A node that accepts no commands is never throttled, because it must keep reading requests to redirect them.
        """
        is_outrun = self._snapshots.is_outrun(0) or self.now_ms < self._slow_until_ms
        return is_outrun and self._engine.takes_commands
