"""The durable log: a SQLite database with a dedicated writer thread and group commit.

Writes flow as follows::

    reactor thread                              writer thread
    submit(7, …) ─┐
    submit(8, …) ─┤
    flush()      ─┴─> queue ──> takes 7, 8 ──> BEGIN … COMMIT (fsync)
    on_durable(8) <─────────── call_from_thread ────────┘

Writes that arrive during a commit form the next one, so batches grow with load and an idle store adds no delay. The
writer thread never touches reactor state, and the reactor never calls SQLite.
"""

import sqlite3
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from queue import Empty, SimpleQueue
from threading import Thread
from time import monotonic, time_ns
from typing import NamedTuple

from paxos_twisted.common.limits import COMMIT_BYTES_MAX, DISK_FULL_BYTES, DISK_RESERVE_BYTES, LIMITS
from paxos_twisted.common.portability import sync_file
from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.records import Record, SnapshotChunkRecord, payload_size
from paxos_twisted.storage import database
from paxos_twisted.storage.directory import (
    DATABASE_FILE,
    WAL_FILE,
    DirectoryLock,
    allocate_ballast,
    get_file_id,
    get_file_size,
    get_free_bytes,
    is_disk_full_error,
    release_ballast,
    sync_directory,
)
from paxos_twisted.storage.errors import FilesLostError, StoreMissingError, StoreOverflowError
from paxos_twisted.storage.file_watch import FileWatch
from paxos_twisted.storage.last_commit import LastCommitWriter
from paxos_twisted.storage.metrics import StoreMetrics
from paxos_twisted.storage.recovery import RecoveryResult
from paxos_twisted.storage.transaction import Transaction, TransactionPlanner, Write
from paxos_twisted.storage.verify import VerifiedStore, check_immutable_settings, open_log, verify_store

RETRY_INTERVAL_S = 0.25
"""Interval between write attempts on a full disk."""

DELETE_PAUSE_S = 0.25
"""Pause in deletions after an epoch transition, so that they do not delay the first votes."""

SPACE_CHECK_INTERVAL_S = 1.0
"""Minimum interval between free space checks, unless `COMMIT_BYTES_MAX` has been written since the last."""

FILE_CHECK_INTERVAL_S = 0.5
"""Interval between checks that the database's files are still in place, whether the store is idle or busy."""


class _ChunkRead(NamedTuple):
    slot: Slot
    chunk_index: int
    callback: Callable[[bytes | None], None]


@contextmanager
def _suppress_disk_full() -> Iterator[None]:
    """Ignore a full disk during work that can be deferred, so that the node can still start."""
    try:
        yield
    except sqlite3.Error as error:
        if not is_disk_full_error(error):
            raise


class StoreCallbacks(NamedTuple):
    """The notifications of a store.

    Attributes:
        call_from_thread: Schedules `function(*args)` on the caller's thread.
        on_durable: Called after each commit with the number up to which all writes are durable.
        on_full: Called with True when the disk fills and with False when it recovers. Meanwhile, writes stay queued in
            order and are retried.
        on_failed: Called after a disk failure or an internal error. Nothing more is written, and the node must stop.
            After a `FilesLostError`, it need only stop taking part, and should still close the store in the end.
    """

    call_from_thread: Callable[..., object]
    on_durable: Callable[[int], object]
    on_full: Callable[[bool], object]
    on_failed: Callable[[BaseException], object]


class SpacePolicy(NamedTuple):
    """The policy for detecting a full disk and recovering from it.

    Attributes:
        reserve_bytes: Free space below which the disk counts as full.
        free_bytes: Returns the free space for a directory.
        retry_s: Interval between write attempts on a full disk.
        space_check_s: Interval between free space checks.
    """

    reserve_bytes: int = DISK_FULL_BYTES
    free_bytes: Callable[[Path], int] = get_free_bytes
    retry_s: float = RETRY_INTERVAL_S
    space_check_s: float = SPACE_CHECK_INTERVAL_S


DEFAULT_SPACE_POLICY = SpacePolicy()


class SqliteStore:
    """The SQLite implementation of the driver's `Disk` interface [rules 49, 50, 54].

    Call `start` or `open` once, then `submit` and `flush` as needed, and finally `close`. Callbacks are invoked in
    order through `call_from_thread`.

    Args:
        path: The data directory.
        cluster: The expected cluster name.
        node: The expected node ID.
        immutable_settings: Settings that are stored on first use and must match afterward. None skips the check.
        repairs_damage: Whether the engine can start without a corrupt record or snapshot. Otherwise, `open` fails.
        callbacks: The receivers of the writer thread's notifications.
        space: The policy for detecting a full disk.
        connection_factory: The SQLite connection class, for fault injection.
    """

    def __init__(
        self,
        path: Path,
        cluster: str,
        node: NodeId,
        *,
        immutable_settings: Mapping[str, str] | None = None,
        repairs_damage: bool = False,
        callbacks: StoreCallbacks,
        space: SpacePolicy = DEFAULT_SPACE_POLICY,
        connection_factory: type[sqlite3.Connection] = sqlite3.Connection,
    ) -> None:
        self.path = path
        self.metrics = StoreMetrics()
        self.durable_seq = 0
        """Sequence number of the last durable record. It never decreases."""
        self.file_id = ""
        """The database's file ID (see `get_file_id`), available once the store is open."""
        self.is_full = False
        self.is_failed = False
        self._cluster = cluster
        self._node = node
        self._immutable_settings = immutable_settings
        self._repairs_damage = repairs_damage
        self._call_from_thread = callbacks.call_from_thread
        self._on_durable = callbacks.on_durable
        self._on_full = callbacks.on_full
        self._on_failed = callbacks.on_failed
        self._reserve_bytes = space.reserve_bytes
        self._free_bytes = space.free_bytes
        self._connection_factory = connection_factory
        self._retry_s = space.retry_s
        self._space_check_s = space.space_check_s
        self._submitted: list[Write] = []
        self._queue: SimpleQueue[Write | _ChunkRead | None] = SimpleQueue()
        self._recovered: Future[RecoveryResult] = Future()
        self._thread = Thread(target=self._run, name=f"store-{node}", daemon=True)
        self._is_closed = False
        self._finished: Future[None] = Future()
        # Each counter has a single writer, so no lock is needed.
        self._bytes_in = self._writes_in = 0  # Written by the caller's thread.
        self._bytes_out = self._writes_out = 0  # Written by the writer thread.
        # The remaining attributes are used only by the writer thread.
        self._pending_writes: deque[Write] = deque()
        self._is_closing = False
        self._last_space_check = float("-inf")
        self._bytes_at_last_check = 0
        self._deletes_paused_until = float("-inf")
        self._last_commit_s = 0.0
        self._next_file_check = float("-inf")
        self._wal_pages = 0  # Estimated.
        # Stagger the nodes' checkpoints, so that a majority is not stalled at the same time.
        self._checkpoint_threshold_pages = database.WAL_PAGES * (1 + node % 3) / 3
        self._lock: DirectoryLock
        self._connection: sqlite3.Connection
        self._last_commit: LastCommitWriter
        self._planner: TransactionPlanner
        self._files: FileWatch

    # Methods for the caller's thread

    def start(self) -> Future[RecoveryResult]:
        """Start the writer thread without waiting for recovery.

        Returns:
            A future for the result or exception of `open`. It is completed on the writer thread.
        """
        recovered = self._recovered
        self._thread.start()
        return recovered

    def open(self) -> RecoveryResult:
        """Start the writer thread and wait for recovery.

        Returns:
            The recovered contents of the store.

        Raises:
            StoreMissingError: The data directory has no database.
            StoreMismatchError: The cluster, node, format version or immutable settings do not match.
            StoreLockedError: Another process is using the directory.
            StorageCorruptError: The files have damage that the node cannot repair.
            OSError: The disk failed.
            sqlite3.Error: The database could not be accessed.
        """
        return self.start().result()

    @property
    def free_bytes(self) -> int:
        """The most recently measured free space, including unused pages in the database."""
        return self.metrics.free_bytes + self.metrics.freelist_bytes

    @property
    def queued_bytes(self) -> int:
        """The size of the submitted writes that are not yet durable, at most `Limits.writes_queued_bytes`."""
        return self._bytes_in - self._bytes_out

    @property
    def queued_writes(self) -> int:
        """The number of submitted writes that are not yet durable."""
        return self._writes_in - self._writes_out

    def submit(self, write_no: int, records: Sequence[Record]) -> None:
        """Queue a write, which starts at the next `flush`. After a failure or `close`, this does nothing.

        Args:
            write_no: An increasing number, which is later reported to `on_durable`.
            records: The records to write atomically, after all earlier writes.

        Raises:
            StoreOverflowError: The queue would exceed `Limits.writes_queued_bytes`.
        """
        if self.is_failed or self._is_closed:
            return
        size = 64 * len(records)
        for record in records:
            size += len(record.data) if type(record) is SnapshotChunkRecord else payload_size(record)
        if self._bytes_in + size - self._bytes_out > LIMITS.writes_queued_bytes:
            raise StoreOverflowError(
                f"write queue overflow: {self.queued_bytes} bytes are queued and {size} more were submitted"
            )
        self._bytes_in += size
        self._writes_in += 1
        self._submitted.append(Write(write_no, records, size))

    def flush(self) -> None:
        """Pass the submitted writes to the writer thread.

        The woken thread competes for the GIL, so it is best to call this just before the caller goes idle.
        """
        for write in self._submitted:
            self._queue.put(write)
        self._submitted.clear()

    def read_chunk(self, slot: Slot, index: int, callback: Callable[[bytes | None], None]) -> None:
        """Read a chunk of the durable snapshot on the writer thread. The caller limits its outstanding reads.

        Args:
            slot: The last slot that the snapshot includes.
            index: The zero-based chunk index.
            callback: Receives the chunk. It receives None if the snapshot has been replaced, the chunk is corrupt or
                the store has stopped.
        """
        if self.is_failed or self._is_closed:
            self._call_from_thread(callback, None)
            return
        self._queue.put(_ChunkRead(slot, index, callback))

    def close(self, callback: Callable[[], object] | None = None) -> None:
        """Commit the submitted writes and close the database. Call this only once.

        If the disk is full, the remaining writes are dropped, which is safe because they were never reported as
        durable.

        Args:
            callback: Called once the writer thread has finished, even after a failure.
        """
        self.flush()
        self._is_closed = True
        if callback is not None:
            self._finished.add_done_callback(lambda _: self._call_from_thread(callback))
        if self._thread.ident is None:
            self._finished.set_result(None)  # The thread was never started.
        else:
            self._queue.put(None)

    def join(self, timeout_s: float) -> bool:
        """Block until the writer thread exits.

        Args:
            timeout_s: The maximum time to wait, in seconds.

        Returns:
            True if the thread has exited, or False if the wait timed out.
        """
        self._thread.join(timeout_s)
        return not self._thread.is_alive()

    # Methods for the writer thread

    def _run(self) -> None:
        try:
            recovered = self._recover()
        except BaseException as error:
            self._recovered.set_exception(error)
        else:
            self._recovered.set_result(recovered)
            del self._recovered, recovered  # They would keep the snapshot and the log in memory until the store closes.
            try:
                with self._attributing_errors_to_lost_files():
                    self._run_write_loop()
                self._connection.close()  # Closing the last connection checkpoints the WAL.
                self._release_directory()
            except BaseException as error:
                # The state of the disk is now unknown. Never retry: after a failed fsync, a second one can succeed
                # although the data is lost. The connection is deliberately left open until the process exits, because
                # closing it would write again. [rule 50]
                self.metrics.errors += 1
                self.is_failed = True
                if isinstance(error, FilesLostError):
                    self._abandon_directory(error)
                else:
                    self._call_from_thread(self._on_failed, error)
        self._finished.set_result(None)

    @contextmanager
    def _attributing_errors_to_lost_files(self) -> Iterator[None]:
        """Report an error that follows from lost files as that loss. Otherwise, it would end the process."""
        try:
            yield
        except sqlite3.Error, OSError:
            with suppress(OSError):
                self._files.verify()
            raise

    def _abandon_directory(self, loss: FilesLostError) -> None:
        """Report the loss, and keep the directory marked until `close`, because a copy may still be overwriting it."""
        self._last_commit.bar_restart()
        self._call_from_thread(self._on_failed, loss)
        while not self._is_closing:
            with suppress(Empty):
                self._is_closing = self._queue.get(timeout=FILE_CHECK_INTERVAL_S) is None
            self._last_commit.bar_restart()
        self._release_directory()

    def _release_directory(self) -> None:
        self._files.close()
        self._last_commit.close()
        self._lock.release()

    def _recover(self) -> RecoveryResult:
        path = self.path
        if not path.is_dir():
            raise StoreMissingError(f"the data directory {path} does not exist")
        self._lock = DirectoryLock(path)
        with ExitStack() as cleanup:
            cleanup.callback(self._lock.release)
            with closing(open_log(path)) as reader:
                verified = verify_store(path, reader, self._cluster, self._node)
            if self._immutable_settings is not None:
                check_immutable_settings(path, verified, self._immutable_settings)
            if not self._repairs_damage:
                verified.recovered.require_intact()
            self.file_id = get_file_id(path / DATABASE_FILE)
            self._connection = database.connect(path / DATABASE_FILE, self._connection_factory)
            cleanup.callback(self._connection.close)
            self._last_commit = LastCommitWriter(path, verified.codec)
            cleanup.callback(self._last_commit.close)
            self._prepare_for_writes(verified)
            self._files = FileWatch(path)
            self.durable_seq = verified.recovered.last_seq
            cleanup.pop_all()
        return verified.recovered

    def _prepare_for_writes(self, verified: VerifiedStore) -> None:
        """Make the recovered state durable, and do whatever maintenance the free space allows."""
        path = self.path
        connection = self._connection
        metrics = self.metrics
        codec, recovered, stored_settings, last_commit = verified
        # A killed process may have left its last commit, or a renamed database, only in the page cache. Sync them
        # before writing, because `verify_wal` tolerates only one torn transaction.
        with (path / WAL_FILE).open("rb") as wal:
            sync_file(wal.fileno())
        sync_directory(path)
        if (settings := self._immutable_settings) is not None:
            row = ("settings", codec.encode_settings(settings))
            if stored_settings is None:
                with _suppress_disk_full():
                    connection.execute(database.SET_META, row)
            elif recovered.is_blank and stored_settings != settings:
                # A full disk must stop this start. If the old row stayed, the next start would reject the new settings.
                connection.execute(database.SET_META, row)
        with _suppress_disk_full():
            database.delete_obsolete_rows(connection, recovered.end_marker)
        self._planner = TransactionPlanner(codec, recovered, database.list_chunk_keys(connection))
        if not recovered.end_marker.commit_no:
            # Number the marker before the checkpoint, so that losing the WAL cannot bring back an unnumbered one.
            self._planner.commit_no = last_commit.commit_no
            with _suppress_disk_full():
                self._write(self._planner.plan([]))
            connection.rollback()
        self._sample_disk_usage()
        if metrics.free_bytes > metrics.wal_bytes:
            # After a failed fsync, the page cache may hold frames that no later sync writes. This copies them.
            with _suppress_disk_full():
                database.checkpoint(connection)
        if recovered.end_marker.commit_no:  # Before the checkpoint, this commit may not have been durable.
            self._last_commit.write(recovered.end_marker.commit_no, recovered.last_seq)
        has_space = metrics.free_bytes > DISK_RESERVE_BYTES + 3 * database.WAL_PAGES * database.PAGE_BYTES
        is_epoch_start = recovered.metadata.epoch > 0 and not recovered.end_marker.count
        if has_space and not is_epoch_start:
            database.preallocate_wal(connection, path / WAL_FILE)

    def _run_write_loop(self) -> None:
        is_open = self._retry_while_full(lambda: None)  # Report a disk that is already full at startup.
        idle_s = min(max(self._space_check_s, self._retry_s), FILE_CHECK_INTERVAL_S)
        while is_open:
            while not (self._pending_writes or self._is_closing or self._can_delete_now()):
                try:
                    self._handle_queue_item(self._queue.get(timeout=idle_s))
                except Empty:  # Low space may have stopped all writes, so poll to notice that it has been freed.
                    self._has_space(replenish_ballast=True)
            for _ in range(self._queue.qsize()):
                self._handle_queue_item(self._queue.get())
            if self._is_closing and not self._pending_writes:
                break
            is_open = self._commit()  # False if the store was closed while the disk was full.
        self._files.verify()

    def _check_files_if_due(self, now: float) -> None:
        if now < self._next_file_check:
            return
        self._next_file_check = now + FILE_CHECK_INTERVAL_S
        self._files.verify()
        self._files.note_progress(self.metrics.commits)
        self._last_commit.renew()
        self._lock.renew()

    def _can_delete_now(self) -> bool:
        return self._planner.has_pending_deletes and self._queue.empty() and monotonic() >= self._deletes_paused_until

    def _handle_queue_item(self, item: Write | _ChunkRead | None) -> None:
        if item is None:
            self._is_closing = True
        elif type(item) is Write:
            self._pending_writes.append(item)
        else:
            assert type(item) is _ChunkRead
            self._check_files_if_due(monotonic())  # A long transfer keeps the store from being idle.
            self._call_from_thread(item.callback, self._load_chunk(item.slot, item.chunk_index))

    def _load_chunk(self, slot: Slot, index: int) -> bytes | None:
        if slot != self._planner.snapshot_slot:
            return None
        row = self._connection.execute(database.READ_CHUNK, (slot, index)).fetchone()
        if row is None:
            return None
        data: bytes = row[0]
        if type(data) is not bytes or self._planner.codec.compute_chunk_crc(slot, index, data) != row[1]:
            self.metrics.corrupt_chunks += 1
            return None
        return data

    def _commit(self) -> bool:
        """Commit pending writes up to `COMMIT_BYTES_MAX`. Return False if the store closed on a full disk."""
        pending_writes = self._pending_writes
        writes = []
        size = 0
        while pending_writes and (not size or size + pending_writes[0].size <= COMMIT_BYTES_MAX):
            writes.append(pending_writes.popleft())
            size += writes[-1].size
        transaction = self._planner.plan(
            writes, time_ns() // 1_000_000, may_delete=monotonic() >= self._deletes_paused_until
        )
        if not self._retry_while_full(lambda: self._write(transaction)):
            return False
        self.durable_seq = transaction.seq
        if transaction.transition:
            self._deletes_paused_until = monotonic() + DELETE_PAUSE_S
        self._bytes_out += size
        self._writes_out += len(writes)
        if transaction.write_no:
            self._call_from_thread(self._on_durable, transaction.write_no)
        self._record_commit(transaction)  # Done last, to keep it off the latency path.
        if self._wal_pages < self._checkpoint_threshold_pages:
            return True
        return self._retry_while_full(lambda: self._checkpoint(transaction.end_marker))

    def _write(self, transaction: Transaction) -> None:
        started = monotonic()
        if transaction.is_single_append:
            # Use autocommit, because each extra statement releases the GIL and must wait to reacquire it.
            self._connection.execute(database.INSERT_ROW, (*transaction.rows[0], transaction.end_marker))
        else:
            self._write_multi_statement(transaction)
        self._last_commit.write(transaction.commit_no, transaction.seq)
        self._last_commit_s = monotonic() - started

    def _record_commit(self, transaction: Transaction) -> None:
        self._wal_pages += database.estimate_wal_pages(transaction)
        metrics = self.metrics
        metrics.add_commit(self._last_commit_s)
        metrics.rows_written += len(transaction.rows)
        metrics.bytes_written += transaction.size

    def _write_multi_statement(self, transaction: Transaction) -> None:
        connection = self._connection
        end_marker = transaction.end_marker
        seq = transaction.seq
        execute = connection.execute
        execute("BEGIN IMMEDIATE")
        if transaction.rows:
            rows = [(row_seq, row, end_marker if row_seq == seq else None) for row_seq, row in transaction.rows]
            connection.executemany(database.INSERT_ROW, rows)
        if transaction.chunks:
            connection.executemany(database.INSERT_CHUNK, transaction.chunks)
        if transaction.snapshot is not None:
            execute(database.SET_META, ("snapshot", transaction.snapshot))
        if transaction.metadata is not None:
            execute(database.SET_META, ("metadata", transaction.metadata))
        if transaction.transition is not None:
            execute(database.SET_META, ("transition", transaction.transition))
        if transaction.store_header is not None:
            execute(database.SET_META, (database.STORE_HEADER_KEY, transaction.store_header))
        if transaction.delete_through_seq == seq > 0:
            execute(database.DELETE_ALL_ROWS)
        elif transaction.delete_through_seq:
            execute(database.DELETE_ROWS, (transaction.delete_through_seq,))
        if transaction.delete_chunks:
            connection.executemany(database.DELETE_CHUNK, transaction.delete_chunks)
        is_marker_written = transaction.rows and transaction.delete_through_seq < seq
        if not is_marker_written and not execute(database.SET_END_MARKER, (end_marker, seq)).rowcount:
            execute(database.SET_META, ("end_marker", end_marker))  # The log has no rows.
        execute("COMMIT")

    def _checkpoint(self, end_marker: bytes) -> None:
        with self._files.checkpointing(end_marker):
            pages = database.checkpoint(self._connection)
        # Only a checkpoint reveals the actual WAL size, so use it to calibrate the estimate.
        ratio = self._wal_pages / pages if pages else 1.0
        self._checkpoint_threshold_pages = database.WAL_PAGES * min(max(ratio, 0.4), 2.0)
        self._wal_pages = 0

    # Disk-full handling

    def _retry_while_full(self, operation: Callable[[], None]) -> bool:
        """Run a disk operation, retrying while the disk is full. Return False if the store closes first."""
        is_first_attempt = True
        while True:
            if self._has_space(replenish_ballast=is_first_attempt):
                # A disk quota does not show in free space, and would otherwise cause endless ballast churn.
                is_first_attempt = False
                try:
                    operation()
                except (sqlite3.Error, OSError) as error:
                    if not is_disk_full_error(error):
                        raise
                    self.metrics.errors += 1
                    self._files.on_disk_full(self.metrics.commits)
                    self._last_space_check = float("-inf")
                    if self._connection.in_transaction:
                        self._connection.rollback()
                    if release_ballast(self.path):
                        continue
                else:
                    if self.is_full:
                        self._set_full(False)
                    return True
            if not self.is_full:
                self._set_full(True)
            if self._is_closing:
                return False
            self._wait_before_retry()

    def _has_space(self, *, replenish_ballast: bool) -> bool:
        """Return whether there is space to attempt a write, optionally replenishing the ballast."""
        now = monotonic()
        self._check_files_if_due(now)  # Every attempt to write passes here, also on a full disk.
        metrics = self.metrics
        is_recent = now - self._last_space_check < self._space_check_s
        if not self.is_full and is_recent and metrics.bytes_written - self._bytes_at_last_check < COMMIT_BYTES_MAX:
            return True
        self._last_space_check = now
        self._bytes_at_last_check = metrics.bytes_written
        self._sample_disk_usage()
        if replenish_ballast and metrics.free_bytes >= DISK_RESERVE_BYTES:
            allocate_ballast(self.path)
        return self.free_bytes >= self._reserve_bytes

    def _sample_disk_usage(self) -> None:
        """Sample the file sizes and the free space."""
        self.metrics.free_bytes = self._free_bytes(self.path)
        (pages,) = self._connection.execute("PRAGMA freelist_count").fetchone()
        self.metrics.freelist_bytes = pages * database.PAGE_BYTES
        self.metrics.size_bytes = get_file_size(self.path / DATABASE_FILE)
        self.metrics.wal_bytes = get_file_size(self.path / WAL_FILE)

    def _set_full(self, is_full: bool) -> None:
        self.is_full = is_full
        self._call_from_thread(self._on_full, is_full)

    def _wait_before_retry(self) -> None:
        """Wait for the retry interval while continuing to serve chunk reads."""
        deadline = monotonic() + self._retry_s
        with suppress(Empty):
            while not self._is_closing and (remaining_s := deadline - monotonic()) > 0:
                self._handle_queue_item(self._queue.get(timeout=remaining_s))
