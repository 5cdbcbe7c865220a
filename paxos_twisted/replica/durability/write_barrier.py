"""Ordering of a node's disk writes, and the messages and callbacks that wait for their durability."""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.consensus.node_metadata import NodeMetadata
from paxos_twisted.consensus.records import (
    EpochTransitionRecord,
    Record,
    ReplayChecksum,
    SnapshotChunkRecord,
    SnapshotCompleteRecord,
    TruncationRecord,
    payload_size,
)
from paxos_twisted.replica.durability.stall_timer import StallTimer
from paxos_twisted.replica.interfaces import Disk, Network

_UNNUMBERED_TYPES = frozenset(
    {SnapshotChunkRecord, SnapshotCompleteRecord, TruncationRecord, NodeMetadata, EpochTransitionRecord, ReplayChecksum}
)
"""Record types that are stored outside the log and so have no sequence number."""

PROBE_ABOVE_MS = 100
"""The time for recent writes above which an idle node measures its disk again, with a write that has no records.

The timers of all nodes follow that time. Only another write can tell whether a long one was a stall that has ended, or
the pace of a disk that is still slow.
"""

PROBE_IDLE_MS = 500
"""The time without a write after which such a probe is made."""

HeldMessage = tuple[int, tuple[NodeId, ...], Any]
"""The engine write number that a message waits for, its receivers, and the message."""


class WriteBarrier:
    """Queue that combines a turn's engine and node records into one write, numbered from 1.

    It holds back each message that reveals a promise or vote until the corresponding write is durable.

    Suppose that a follower sent its Learn first. The leader could count the vote and acknowledge the command, and a
    power failure could then erase the vote. That follower and the third of three nodes would form a quorum that knows
    nothing of the command, and could decide another one in its slot [rule 49].

    Args:
        disk: The storage to write to.
        last_record: Sequence number of the last record in the log.
        flush_soon: Schedules a call to `submit` for the end of this reactor turn.
        limits: Resource limits.
    """

    def __init__(self, disk: Disk, last_record: int, flush_soon: Callable[[], None], limits: Limits = LIMITS) -> None:
        self.last_write_no = 0
        """Number of the last submitted write."""
        self.durable_write_no = 0
        """Number up to which all writes are durable."""
        self.durable_engine_write_no = 0
        """The last durable write in the engine's numbering, which counts only writes with engine records."""
        self.durable_record_no = last_record
        """Sequence number of the last durable record, as reported to peers."""
        self.queued_bytes = 0
        """Size of the commands that are submitted but not yet durable."""
        self.disk_state = DiskState.GOOD
        self.timer = StallTimer()
        """The time that the disk takes to complete a write."""
        self.take_checksum: Callable[[bool], ReplayChecksum | None] = lambda is_writing: None
        """Returns a checksum to store now, given whether there are other records to write."""
        self._disk = disk
        self._queued_bytes_max = limits.writes_queued_bytes
        self._last_record = last_record
        self._flush_soon = flush_soon
        # (write number, engine write number, last record, bytes)
        self._queue: deque[tuple[int, int, int, int]] = deque()
        self._node_records: list[Record] = []
        self._piggybacked: Record | None = None  # Written first, since it predates all of `_node_records`.
        self._callbacks: deque[tuple[int, Callable[[], None]]] = deque()  # (write number, callback)
        self._held: deque[HeldMessage] = deque()
        self._is_backlogged = False
        self._is_probe_due = False

    def add(self, *records: Record) -> None:
        """Queue records that do not come from the engine, and schedule a write."""
        self._node_records.extend(records)
        self._flush_soon()

    def piggyback(self, record: Record) -> None:
        """Attach a record to the next write without scheduling one, which could delay votes.

        The record may replace a previously piggybacked one.
        """
        if self._node_records:
            # The queue may hold an older version of this record. A piggybacked record is written first, so the older
            # version would overwrite it.
            self._node_records.append(record)
        else:
            self._piggybacked = record

    def call_when_durable(self, callback: Callable[[], None]) -> None:
        """Call `callback` once the records added so far are durable. This must follow a call to `add`."""
        assert self._node_records
        self._callbacks.append((self.last_write_no + 1, callback))

    def submit(self, records: Sequence[Record], engine_write_no: int) -> None:
        """Submit the queued records and the engine's `records` as one write."""
        if (checksum := self.take_checksum(bool(records or self._node_records))) is not None:
            self._node_records.insert(0, checksum)
        if not (records or self._node_records or self._is_probe_due):
            return
        self._is_probe_due = False
        size = sum(map(payload_size, records))
        if not records:
            engine_write_no = 0
        if self._piggybacked is not None:
            self._node_records.insert(0, self._piggybacked)
            self._piggybacked = None
        if self._node_records:
            # The engine's truncation record must come after the records that must survive the truncation.
            records = [*self._node_records, *records]
            self._node_records = []
        self.last_write_no += 1
        for record in records:
            if type(record) not in _UNNUMBERED_TYPES:
                self._last_record += 1
        self.queued_bytes += size
        self._queue.append((self.last_write_no, engine_write_no, self._last_record, size))
        self._disk.submit(self.last_write_no, records)

    def on_persisted(self, write_no: int) -> bool:
        """Mark writes up to `write_no` as durable, and return whether they included a new engine write."""
        self.durable_write_no = max(self.durable_write_no, write_no)
        previous = self.durable_engine_write_no
        while self._queue and self._queue[0][0] <= write_no:
            # `durable_record_no` advances here and not in `submit`, because peers remember it. A node that reported a
            # record and then lost it in a power failure would look like a stale copy, and would be fenced.
            _, engine_write_no, self.durable_record_no, size = self._queue.popleft()
            self.queued_bytes -= size
            self.durable_engine_write_no = max(self.durable_engine_write_no, engine_write_no)
        return self.durable_engine_write_no > previous

    def on_tick(self, now_ms: int) -> None:
        """Time the pending write, or schedule a probe. Waiting for free space says nothing about the disk's speed."""
        timer = self.timer
        has_space = self.disk_state is DiskState.GOOD
        timer.on_tick(
            now_ms, self.durable_write_no, is_waiting=has_space and self.durable_write_no < self.last_write_no
        )
        if has_space and timer.recent_wait_ms > PROBE_ABOVE_MS and timer.idle_ms >= PROBE_IDLE_MS:
            self._is_probe_due = True
            self._flush_soon()

    def on_disk(self, state: DiskState) -> None:
        """Record a change of the disk state."""
        self.disk_state = state

    def hold(self, messages: Sequence[HeldMessage]) -> None:
        """Hold back messages, given in write order, until their writes are durable."""
        self._held.extend(messages)

    def release(self, network: Network) -> bool:
        """Send the messages whose writes are now durable, and return whether there were any."""
        held = self._held
        durable = self.durable_engine_write_no
        if not held or held[0][0] > durable:
            return False
        while held and held[0][0] <= durable:
            _, receivers, message = held.popleft()
            network.send(receivers, message)
        return True

    def pop_ready_callbacks(self) -> Iterator[Callable[[], None]]:
        """Remove and yield the callbacks whose writes are durable."""
        while self._callbacks and self._callbacks[0][0] <= self.durable_write_no:
            yield self._callbacks.popleft()[1]

    def is_backlogged(self) -> bool:
        """Return whether the disk is backlogged: true from half the queue limit until it drains below an eighth."""
        if self.queued_bytes >= self._queued_bytes_max // 2:
            self._is_backlogged = True
        elif self.queued_bytes < self._queued_bytes_max // 8:
            self._is_backlogged = False
        return self._is_backlogged
