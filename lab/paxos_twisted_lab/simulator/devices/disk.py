"""A simulated disk with checksummed rows, group commit and fault injection.

It stores the same data as the SQLite store: log rows, the log end marker, and the snapshot with its chunks. Like the
writer thread, it commits all writes queued since the previous commit as one transaction. Encoding and recovery use the
production code in `paxos_twisted.storage.transaction` and `paxos_twisted.storage.recovery`.

Its crash model is harsher than SQLite's. After a power loss, the transaction in flight may survive entirely, not at
all, or as any subset of its rows, some of them torn. A partial transaction never includes the log end marker.
"""

import random
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple, Protocol

import msgspec

from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.incarnation import format_storage_id
from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.consensus.node_metadata import NodeMetadata
from paxos_twisted.consensus.records import LogRecord, Record
from paxos_twisted.replica.catch_up.exported_state import InitialState
from paxos_twisted.storage.checksum import ChecksumCodec, LogEndMarker, decode_store_header
from paxos_twisted.storage.errors import ChecksumError, StorageCorruptError, StoreMissingError
from paxos_twisted.storage.recovery import RecoveryResult, StoredChunk, StoredRows, recover
from paxos_twisted.storage.transaction import Transaction, TransactionPlanner, Write
from paxos_twisted_lab.simulator.devices.scheduler import Scheduler

CLUSTER = "sim"

DEFAULT_FREE_BYTES = 1 << 50
"""The default free space, which is effectively unlimited."""

RETRY_MS = 50
"""The retry interval for a commit on a full or hung disk."""

READ_LATENCY_MS = 1
"""The default time for reading a snapshot chunk."""


class DiskImage(msgspec.Struct):
    """The durable contents of a disk."""

    storage_id: str
    rows: dict[int, bytes]
    end_marker: bytes | None
    snapshot_record: bytes | None
    chunks: dict[tuple[Slot, int], tuple[bytes, int]]
    metadata: bytes | None = None
    transition: bytes | None = None
    format: int = LATEST_FORMAT

    def copy(self) -> DiskImage:
        """Return an independent copy."""
        return msgspec.structs.replace(self, rows=dict(self.rows), chunks=dict(self.chunks))


class DiskObserver(Protocol):
    """Callbacks of the process that has the disk open."""

    def on_persisted(self, write_no: int) -> None:
        """Handle the completion of all writes up to `write_no`."""
        ...

    def on_disk_state(self, state: DiskState) -> None:
        """Handle the disk becoming full or writable again."""
        ...

    def on_disk_failure(self, reason: str) -> None:
        """Handle a failed write or fsync. The disk contents are unknown, so the process must exit."""
        ...

    def dispatch(self, action: Callable[[], None]) -> None:
        """Run `action` in the process, deferring it while the process is paused."""
        ...


class PendingCommit(NamedTuple):
    """A transaction in flight and the records that it contains."""

    transaction: Transaction
    records: list[Record]


class SimDisk:
    """A node's simulated disk and writer thread.

    `on_durable` observes the records of each commit. `on_read` observes all that a restart would recover: at each
    start, and whenever a snapshot is replaced or a compaction finishes.
    """

    def __init__(
        self,
        node: NodeId,
        scheduler: Scheduler,
        rng: random.Random,
        on_durable: Callable[[NodeId, Sequence[Record]], None],
        latency_ms: tuple[int, int] = (1, 3),
        limits: Limits = LIMITS,
        on_trace: Callable[[str], None] | None = None,
        on_read: Callable[[NodeId, RecoveryResult], None] = lambda node, disk: None,
    ) -> None:
        self.node = node
        self.repairs_damage = True
        """Whether the engine can start without a corrupt record or snapshot. See `SqliteStore`."""
        self.image: DiskImage | None = None
        """The disk contents, or None if the disk is blank."""
        self.file_id = ""
        """Simulated identity of the database file. Restoring a file-level copy changes it."""
        self.latency_factor = 1
        """The multiplier for commit latency."""
        self.read_latency_ms = READ_LATENCY_MS
        """The time for reading a snapshot chunk. Reads complete in order, even if it changes."""
        self.is_hung = False
        """Whether commits wait until this is cleared. A `latency_factor` holds up a commit even after it is reset."""
        self.is_full = False
        self.has_been_full = False
        """Whether a commit has had to wait for free space since the process started."""
        self.free_bytes = DEFAULT_FREE_BYTES
        """The free space that is reported to the node."""
        self.fails_next = False
        """Whether the next commit fails with a transient I/O error."""
        self.has_failed = False
        """Whether a write has failed since the process started, in which case it is allowed to stop."""
        self.commits = 0
        self.on_trace = on_trace
        self._scheduler = scheduler
        self._rng = rng
        self._on_durable = on_durable
        self._on_read = on_read
        self._is_compacting = False
        self._latency_ms = latency_ms
        self._limits = limits
        self._observer: DiskObserver | None = None
        self._queue: list[Write] = []
        self._in_flight: PendingCommit | None = None
        self._reported_full = False
        self._reads_end_ms = 0
        self._foreign_count = 0
        self._file_count = 0
        self._planner: TransactionPlanner | None = None
        self._first_seq = 1  # Sequence number of the oldest retained row.

    @property
    def storage_id(self) -> str:
        """The storage ID of the data directory, or "" if the disk is blank."""
        return "" if self.image is None else self.image.storage_id

    @property
    def format_version(self) -> int:
        """The format version of the data directory."""
        return LATEST_FORMAT if self.image is None else self.image.format

    @property
    def is_busy(self) -> bool:
        """Whether a commit is in flight."""
        return self._in_flight is not None

    # Startup

    def format(self, storage_id: str) -> None:
        """Initialize an empty log with the given storage ID."""
        codec = ChecksumCodec(CLUSTER, self.node, storage_id)
        self.restore(DiskImage(storage_id, {}, codec.encode_end_marker(LogEndMarker()), None, {}))
        assert self.image is not None
        self.image.metadata = codec.encode_metadata(NodeMetadata(file_id=self.file_id))

    def enter_epoch(self, metadata: NodeMetadata, initial_state: InitialState | None) -> None:
        """Rewrite the closed disk for a new epoch, like `paxos_twisted.storage.directory.enter_epoch`."""
        assert self.image is not None
        codec = ChecksumCodec(CLUSTER, self.node, self.image.storage_id)
        chunks = {}
        snapshot_record = None
        end_marker = LogEndMarker(self.read_end_marker().seq)
        if initial_state is not None:
            slot = initial_state.snapshot.slot
            chunks = {
                (slot, index): (data, codec.compute_chunk_crc(slot, index, data))
                for index, data in enumerate(initial_state.chunks)
            }
            snapshot_record, end_marker = (
                codec.encode_snapshot(initial_state.snapshot),
                LogEndMarker(end_marker.seq, snapshot=slot),
            )
        self.restore(DiskImage(self.image.storage_id, {}, codec.encode_end_marker(end_marker), snapshot_record, chunks))
        updated = msgspec.structs.replace(metadata, file_id=metadata.file_id or self.file_id)
        self.image.metadata = codec.encode_metadata(updated)
        self.image.format = LATEST_FORMAT if initial_state is None else initial_state.format

    def open(self, observer: DiskObserver) -> RecoveryResult:
        """Run crash recovery, then accept writes and report their progress to `observer`.

        Raises:
            `StoreMissingError`: The disk is blank.
            `StorageCorruptError`: The disk has damage that the node cannot repair.
        """
        recovered = self.read()
        image = self.image
        assert image is not None
        self._on_read(self.node, recovered)
        codec = ChecksumCodec(CLUSTER, self.node, image.storage_id)
        end_marker = recovered.end_marker
        for seq in image.rows.keys() - end_marker.stored_seqs:
            del image.rows[seq]
        for key in [key for key in image.chunks if key[0] != end_marker.snapshot]:
            del image.chunks[key]
        self._planner = TransactionPlanner(codec, recovered, sorted(image.chunks))
        self._first_seq = end_marker.stored_seqs.start
        self._observer = observer
        self._reported_full = self.has_been_full = self.has_failed = False
        return recovered

    def read(self) -> RecoveryResult:
        """Return what crash recovery would find, without changing the disk. It raises the same errors as `open`."""
        image = self.image
        if image is None:
            raise StoreMissingError("the data directory contains no log")
        codec = ChecksumCodec(CLUSTER, self.node, image.storage_id)
        chunks = [StoredChunk(slot, index, data, crc) for (slot, index), (data, crc) in sorted(image.chunks.items())]
        stored = StoredRows(
            sorted(image.rows.items()),
            image.end_marker,
            image.snapshot_record,
            chunks,
            False,
            image.metadata,
            image.transition,
        )
        recovered = recover(stored, codec, self._limits)
        if not self.repairs_damage:
            recovered.require_intact()
        return recovered

    # Driver interface

    def submit(self, write_no: int, records: Sequence[Record]) -> None:
        """Queue `records` for writing. The observer is notified when they are durable."""
        self._queue.append(Write(write_no, records, 0))
        if self._in_flight is None:
            self._start_commit()

    def read_chunk(self, slot: Slot, index: int, callback: Callable[[bytes | None], None]) -> None:
        """Read a chunk of the durable snapshot. The callback receives None if it is missing or corrupt."""
        observer = self._observer
        image = self.image
        planner = self._planner
        assert observer is not None
        assert image is not None
        assert planner is not None
        data, crc = image.chunks.get((slot, index), (None, 0)) if slot == planner.snapshot_slot else (None, 0)
        is_corrupt = data is not None and planner.codec.compute_chunk_crc(slot, index, data) != crc

        def deliver() -> None:
            # Each start has its own planner. The observer may be the same, although the reader has died.
            if self._observer is observer and self._planner is planner:
                observer.dispatch(lambda: callback(None if is_corrupt else data))

        now_ms = self._scheduler.now_ms
        self._reads_end_ms = max(self._reads_end_ms, now_ms + self.read_latency_ms)
        self._scheduler.after(self._reads_end_ms - now_ms, deliver)

    # Commits

    def _start_commit(self) -> None:
        """Start a group commit of all queued writes."""
        assert self._planner is not None
        queue, self._queue = self._queue, []
        commit = self._in_flight = PendingCommit(
            self._planner.plan(queue), [record for write in queue for record in write.records]
        )
        low, high = self._latency_ms
        delay = (low + int(self._rng.random() * (high - low + 1))) * self.latency_factor
        self._scheduler.after(delay, lambda: self._finish_commit(commit))

    def _finish_commit(self, commit: PendingCommit) -> None:
        if commit is not self._in_flight:
            return  # The process crashed, and the outcome of this commit was chosen then.
        observer = self._observer
        assert observer is not None
        if self.is_hung:
            self._scheduler.after(RETRY_MS, lambda: self._finish_commit(commit))
            return
        if self.fails_next:
            self.fails_next = False
            self.has_failed = True
            observer.dispatch(lambda: observer.on_disk_failure("a write failed: disk I/O error"))
            return
        if self.is_full:
            if not self._reported_full:
                self._reported_full = self.has_been_full = True
                observer.dispatch(lambda: observer.on_disk_state(DiskState.FULL))
            self._scheduler.after(RETRY_MS, lambda: self._finish_commit(commit))
            return
        self._apply(commit)
        self._in_flight = None
        if self._reported_full:
            self._reported_full = False
            observer.dispatch(lambda: observer.on_disk_state(DiskState.GOOD))
        observer.dispatch(lambda: self._on_committed(observer, commit.transaction.write_no))

    def _on_committed(self, observer: DiskObserver, write_no: int) -> None:
        """Start the next commit if there is work for one, and notify the process of the finished commit."""
        if self._observer is not observer:
            return
        if self._in_flight is None and self._planner is not None and (self._queue or self._planner.has_pending_deletes):
            self._start_commit()
        if write_no:
            observer.on_persisted(write_no)

    def _apply(self, commit: PendingCommit) -> None:
        image = self.image
        transaction = commit.transaction
        assert image is not None
        image.rows.update(transaction.rows)
        for slot, index, data, crc in transaction.chunks:
            image.chunks[slot, index] = (data, crc)
        if transaction.snapshot is not None:
            image.snapshot_record = transaction.snapshot
        if transaction.metadata is not None:
            image.metadata = transaction.metadata
        if transaction.transition is not None:
            image.transition = transaction.transition
        if transaction.store_header is not None:
            image.format = decode_store_header(transaction.store_header)[0]
        for chunk in transaction.delete_chunks:
            image.chunks.pop(chunk, None)
        while self._first_seq <= transaction.delete_through_seq:
            image.rows.pop(self._first_seq, None)
            self._first_seq += 1
        image.end_marker = transaction.end_marker
        self.commits += 1
        if self.on_trace is not None:
            self.on_trace(f"node {self.node} wrote {commit.records!r}")
        self._on_durable(self.node, commit.records)
        assert self._planner is not None
        self._is_compacting |= bool(transaction.delete_through_seq)
        if transaction.snapshot is not None or (self._is_compacting and not self._planner.has_pending_deletes):
            self._is_compacting &= self._planner.has_pending_deletes
            with suppress(StorageCorruptError):  # Injected corruption, which the next start reports.
                self._on_read(self.node, self.read())

    # Crashes

    def kill(self) -> None:
        """Simulate a process crash. The commit in flight is applied atomically or lost; queued writes are lost."""
        if self._in_flight is not None and self._rng.random() < 0.5 and not self.is_full:
            self._apply(self._in_flight)
        self._close()

    def cut_power(self) -> None:
        """Simulate a power loss. Any subset of the rows in flight may survive, and some may be torn."""
        if self._in_flight is not None and not self.is_full:
            roll = self._rng.random()
            if roll < 0.3:
                self._apply(self._in_flight)
            elif roll < 0.75:
                self._apply_partially(self._in_flight.transaction)
        self._close()

    def _apply_partially(self, transaction: Transaction) -> None:
        image = self.image
        rand = self._rng.random
        assert image is not None
        surviving = []
        for seq, row in transaction.rows:
            if rand() < 0.6:
                is_torn = rand() < 0.3
                image.rows[seq] = row[: int(rand() * len(row))] if is_torn else row
                surviving.append(seq)
        for slot, index, data, crc in transaction.chunks:
            if rand() < 0.6 and (slot, index) not in image.chunks:
                image.chunks[slot, index] = (data, crc)
        if self.on_trace is not None:
            self.on_trace(f"node {self.node} keeps rows {surviving} of an unfinished write")

    def _close(self) -> None:
        self._observer = None
        self._in_flight = None
        self._reads_end_ms = 0
        self._queue.clear()

    # Corruption and disk replacement

    def corrupt(self, rng: random.Random, seq: int | None = None) -> str:
        """Flip a bit in row `seq`, or in a random row, snapshot chunk or epoch transition record.

        Returns:
            A description of the corrupted item, or "" if there is nothing to corrupt.
        """
        image = self.image
        if image is None:
            return ""
        targets: list[tuple[str, int] | tuple[Slot, int]] = []
        if seq is not None:
            targets = [("row", seq)]
        else:
            targets += [("row", number) for number in sorted(image.rows)]
            targets += sorted(image.chunks)
            targets += [("transition", 0)] if image.transition else []
        if not targets:
            return ""
        target = targets[int(rng.random() * len(targets))]
        kind, number = target
        if kind == "transition":
            image.transition = flip_bit(image.transition or b"", rng)
        elif isinstance(kind, str):
            image.rows[number] = flip_bit(image.rows[number], rng)
        else:
            data, crc = image.chunks[kind, number]
            image.chunks[kind, number] = (flip_bit(data, rng), crc)
        if self.on_trace is not None:
            self.on_trace(f"node {self.node}: corrupted {target!r}")
        return repr(target)

    def corrupt_snapshot(self, rng: random.Random) -> None:
        """Flip a bit in every snapshot chunk."""
        assert self.image is not None
        self.image.chunks = {key: (flip_bit(data, rng), crc) for key, (data, crc) in self.image.chunks.items()}

    def erase(self) -> None:
        """Replace the disk with a blank one."""
        self.image = None

    def backup(self) -> DiskImage:
        """Return a copy of the disk contents."""
        assert self.image is not None
        return self.image.copy()

    def restore(self, image: DiskImage, *, keep_file_id: bool = False) -> None:
        """Restore a copy of the disk. `keep_file_id` simulates a block-level rollback, which the node cannot detect."""
        self.image = image.copy()
        if not keep_file_id:
            self._file_count += 1
            self.file_id = str(self._file_count)

    def replace_with_foreign(self) -> None:
        """Replace the data directory with that of the same node in a newer cluster of the same name."""
        self._foreign_count += 1  # Storage IDs must be unique.
        storage_id = format_storage_id(f"foreign {self.node}", created_ms=self._foreign_count)
        self.format(storage_id)
        assert self.image is not None
        metadata = NodeMetadata(
            initial_members=((self.node, storage_id),),
            is_member=True,
            boots=("foreign",),
            boot_number=1,
            file_id=self.file_id,
        )
        self.image.metadata = ChecksumCodec(CLUSTER, self.node, storage_id).encode_metadata(metadata)

    def swap(self, other: SimDisk) -> None:
        """Exchange the contents of two closed disks."""
        self.image, other.image = other.image, self.image

    # Inspection

    def read_metadata(self) -> NodeMetadata:
        """Return the node metadata stored on the disk."""
        return NodeMetadata() if self.image is None else self.decode_metadata(self.image)

    def decode_metadata(self, image: DiskImage) -> NodeMetadata:
        """Return the node metadata stored in `image`."""
        if image.metadata is None:
            return NodeMetadata()
        return ChecksumCodec(CLUSTER, self.node, image.storage_id).decode_metadata(image.metadata)

    def read_end_marker(self) -> LogEndMarker:
        """Return the extent of the durable log and the slot of its snapshot."""
        assert self.image is not None
        return ChecksumCodec(CLUSTER, self.node, self.storage_id).decode_end_marker(self.image.end_marker or b"")

    def read_log(self) -> list[tuple[int, LogRecord]]:
        """Return (sequence number, record) for each row with a valid checksum."""
        image = self.image
        if image is None:
            return []
        codec = ChecksumCodec(CLUSTER, self.node, image.storage_id)
        records = []
        for seq, row in sorted(image.rows.items()):
            with suppress(ChecksumError):
                records.append((seq, codec.decode_record(row, seq)[1]))
        return records


def make_initial_storage_id(node: NodeId) -> str:
    """Return the storage ID with which a node bootstraps the cluster."""
    return f"identity-{node}"


def flip_bit(data: bytes, rng: random.Random) -> bytes:
    """Return `data` with one random bit flipped."""
    if not data:
        return b"\x01"
    index = int(rng.random() * len(data))
    return data[:index] + bytes([data[index] ^ (1 << int(rng.random() * 8))]) + data[index + 1 :]
