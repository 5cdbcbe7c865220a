"""Ordering of a node's disk writes, and callbacks that wait for their durability."""

from collections import deque
from collections.abc import Callable, Iterator, Sequence

from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.consensus.node_metadata import Standing
from paxos_twisted.consensus.records import Bridge, Record, SnapshotPiece, SnapshotTaken, Truncated, size_of_values
from paxos_twisted.replica.interfaces import Disk

_UNNUMBERED = frozenset({SnapshotPiece, SnapshotTaken, Truncated, Standing, Bridge})
"""Record types that are stored outside the log and so have no sequence number."""


class Writes:
    """Queue that combines a turn's engine and node records into one write, numbered from 1.

    Args:
        disk: The storage to write to.
        last_record: Sequence number of the last record in the log.
        flush_soon: Schedules a call to `submit` for the end of this reactor turn.
        limits: Resource limits.
    """

    def __init__(self, disk: Disk, last_record: int, soon: Callable[[], None], limits: Limits = LIMITS) -> None:
        self.last_no = 0
        """Number of the last submitted write."""
        self.durable_no = 0
        """Number up to which all writes are durable."""
        self.engine_no = 0
        """The last durable write in the engine's numbering, which counts only writes with engine records."""
        self.durable_record = last_record
        """Sequence number of the last durable record, as reported to peers."""
        self.queued_bytes = 0
        """Size of the commands that are submitted but not yet durable."""
        self._disk = disk
        self._queued_bytes_max = limits.writes_queued_bytes
        self._last_record = last_record
        self._soon = soon
        # (write number, engine write number, last record, bytes)
        self._queue: deque[tuple[int, int, int, int]] = deque()
        self._own: list[Record] = []
        self._rider: Record | None = None  # Written first, since it predates all of `_node_records`.
        self._waiting: deque[tuple[int, Callable[[], None]]] = deque()  # (write number, callback)
        self._is_behind = False

    def add(self, *records: Record) -> None:
        """Queue records that do not come from the engine, and schedule a write."""
        self._own.extend(records)
        self._soon()

    def add_to_next(self, record: Record) -> None:
        """Attach a record to the next write without scheduling one, which could delay votes.

        The record may replace a previously piggybacked one.
        """
        if self._own:
            self._own.append(record)
        else:
            self._rider = record

    def once_durable(self, action: Callable[[], None]) -> None:
        """Call `callback` once the records added so far are durable. This must follow a call to `add`."""
        assert self._own
        self._waiting.append((self.last_no + 1, action))

    def submit(self, records: Sequence[Record], engine_no: int) -> None:
        """Submit the queued records and the engine's `records` as one write."""
        if not (records or self._own):
            return
        size = sum(map(size_of_values, records))
        if not records:
            engine_no = 0
        if self._rider is not None:
            self._own.insert(0, self._rider)
            self._rider = None
        if self._own:
            # The engine's truncation record must come after everything that is to survive it.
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
        """Mark writes up to `write_no` as durable, and return whether they included a new engine write."""
        self.durable_no = max(self.durable_no, number)
        before = self.engine_no
        while self._queue and self._queue[0][0] <= number:
            _, engine_no, self.durable_record, size = self._queue.popleft()
            self.queued_bytes -= size
            self.engine_no = max(self.engine_no, engine_no)
        return self.engine_no > before

    def due(self) -> Iterator[Callable[[], None]]:
        """Remove and yield the callbacks whose writes are durable."""
        while self._waiting and self._waiting[0][0] <= self.durable_no:
            yield self._waiting.popleft()[1]

    def is_behind(self) -> bool:
        """Return whether the disk is backlogged: true from half the queue limit until it drains below an eighth."""
        if self.queued_bytes >= self._queued_bytes_max // 2:
            self._is_behind = True
        elif self.queued_bytes < self._queued_bytes_max // 8:
            self._is_behind = False
        return self._is_behind
