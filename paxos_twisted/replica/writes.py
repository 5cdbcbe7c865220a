"""The node's writes: numbered from 1, in order, each with what has to wait until it is durable."""

from collections import deque
from collections.abc import Callable, Iterator, Sequence

from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.consensus.node_metadata import Standing
from paxos_twisted.consensus.records import Bridge, Record, SnapshotPiece, SnapshotTaken, Truncated, size_of_values
from paxos_twisted.replica.interfaces import Disk

_UNNUMBERED = frozenset({SnapshotPiece, SnapshotTaken, Truncated, Standing, Bridge})
"""All records but these have a number."""


class Writes:
    """Hands the records of a turn to the disk as one write: the engine's, and what the node itself wants to remember.

    Args:
        disk: the log.
        last_record: number of the last record in it.
        soon: sees to it that `submit` is called at the end of this turn.
    """

    def __init__(self, disk: Disk, last_record: int, soon: Callable[[], None], limits: Limits = LIMITS) -> None:
        self.last_no = 0
        """Number of the last write handed to the disk."""
        self.durable_no = 0
        """Every write up to here is durable."""
        self.engine_no = 0
        """The same in the numbers of the engine, which counts only writes with records of its own."""
        self.durable_record = last_record
        """Number of the last record that is durable: what this node may tell its peers of its log."""
        self.queued_bytes = 0
        """Commands that are handed over and not durable."""
        self._disk = disk
        self._queued_bytes_max = limits.writes_queued_bytes
        self._last_record = last_record
        self._soon = soon
        self._queue: deque[tuple[int, int, int, int]] = deque()  # (number, engine's number, last record, bytes)
        self._own: list[Record] = []
        self._rider: Record | None = None  # goes first, so it is older than all of `_own`
        self._waiting: deque[tuple[int, Callable[[], None]]] = deque()  # (number, what to do once it is durable)
        self._is_behind = False

    def add(self, *records: Record) -> None:
        """Records of the node itself, for the next write."""
        self._own.extend(records)
        self._soon()

    def add_to_next(self, record: Record) -> None:
        """The same, but no write is made for it alone: votes would wait behind that. It may replace the one before."""
        if self._own:
            self._own.append(record)
        else:
            self._rider = record

    def once_durable(self, action: Callable[[], None]) -> None:
        """Do `action` when the records added so far are durable. To be called after `add`."""
        assert self._own
        self._waiting.append((self.last_no + 1, action))

    def submit(self, records: Sequence[Record], engine_no: int) -> None:
        """Write what was added and the engine's `records`, which it calls its write `engine_no`."""
        if not (records or self._own):
            return
        size = sum(map(size_of_values, records))
        if not records:
            engine_no = 0
        if self._rider is not None:
            self._own.insert(0, self._rider)
            self._rider = None
        if self._own:
            # Truncated comes last: whatever is to survive it is written before.
            records = [*self._own, *records]
            self._own = []
        self.last_no += 1
        for record in records:
            if type(record) not in _UNNUMBERED:
                self._last_record += 1
        self.queued_bytes += size
        self._queue.append((self.last_no, engine_no, self._last_record, size))
        self._disk.submit(self.last_no, records)

    def on_persisted(self, number: int) -> bool:
        """All writes up to `number` are durable. Returns whether `engine_no` has grown."""
        self.durable_no = max(self.durable_no, number)
        before = self.engine_no
        while self._queue and self._queue[0][0] <= number:
            _, engine_no, self.durable_record, size = self._queue.popleft()
            self.queued_bytes -= size
            self.engine_no = max(self.engine_no, engine_no)
        return self.engine_no > before

    def due(self) -> Iterator[Callable[[], None]]:
        """What waited for writes that are durable now, each once."""
        while self._waiting and self._waiting[0][0] <= self.durable_no:
            yield self._waiting.popleft()[1]

    def is_behind(self) -> bool:
        """Whether the disk falls behind without end: so from half of what may be queued on, until it has caught up."""
        if self.queued_bytes >= self._queued_bytes_max // 2:
            self._is_behind = True
        elif self.queued_bytes < self._queued_bytes_max // 8:
            self._is_behind = False
        return self._is_behind
