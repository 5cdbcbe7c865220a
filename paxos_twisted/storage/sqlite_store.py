"""The log of a node: one SQLite database, one thread, one transaction for everything that has gathered.

    reactor thread                              writer thread
    submit(7, …) ─┐
    submit(8, …) ─┤
    hand_over()  ─┴─> queue ──> takes 7, 8 ──> BEGIN … COMMIT (synced)
    on_durable(8) <─────────── call_from_thread ────────┘

While one commit runs the next one gathers, so commits grow with load by themselves and an idle store adds no delay.
The thread never touches anything of the reactor's, and the reactor never calls SQLite.
"""

import sqlite3
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from queue import Empty, SimpleQueue
from threading import Thread
from time import monotonic, time_ns
from typing import NamedTuple

from paxos_twisted.common.limits import COMMIT_BYTES_MAX, DISK_FULL_BYTES, DISK_RESERVE_BYTES, LIMITS, PIECE_READS_MAX
from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.records import Record, SnapshotPiece, size_of_values
from paxos_twisted.storage import database
from paxos_twisted.storage.directory import (
    DATABASE,
    WAL,
    Lock,
    free_bytes_at,
    is_full,
    place_of,
    shed_ballast,
    size_of,
    sync_directory,
    take_ballast,
)
from paxos_twisted.storage.errors import StoreMissing, StoreOverflow
from paxos_twisted.storage.metrics import StoreMetrics
from paxos_twisted.storage.recovery import Recovered
from paxos_twisted.storage.transaction import Planner, Transaction, Write
from paxos_twisted.storage.verify import check_terms, examine, open_log

RETRY_S = 0.25
"""A full disk is tried again this often."""

CALM_S = 0.25
"""For so long after a bridge, nothing is deleted: clients wait for the first votes."""

SPACE_CHECK_S = 1.0
"""Free space is looked at this often at most, unless much was written."""


class _Read(NamedTuple):
    slot: Slot
    piece: int
    then: Callable[[bytes | None], None]


@contextmanager
def _unless_full() -> Iterator[None]:
    """For what can be done later: a node can start on a full disk."""
    try:
        yield
    except sqlite3.Error as error:
        if not is_full(error):
            raise


class SqliteStore:
    """Implements the driver's `Disk`. Make it, `start` (or `open`) it once, `submit` and `hand_over`, `close` it.

    The callbacks run through `call_from_thread(function, *arguments)`, in order, one call for each commit or event:
    `on_durable(write_no)`: all writes up to `write_no` survive a power cut from now on.
    `on_full(is_full)`: there is no space; what was submitted waits, in order, and is tried again. Or: there is again.
    `on_failed(error)`: the disk failed, or this program is wrong. Nothing is written any more. The node must stop.
    [rules 49, 50, 54]
    """

    def __init__(
        self,
        path: Path,
        cluster: str,
        node: NodeId,
        *,
        terms: Mapping[str, str] | None = None,
        call_from_thread: Callable[..., object],
        on_durable: Callable[[int], object],
        on_full: Callable[[bool], object],
        on_failed: Callable[[BaseException], object],
        reserve_bytes: int = DISK_FULL_BYTES,
        free_bytes: Callable[[Path], int] = free_bytes_at,
        connection: type[sqlite3.Connection] = sqlite3.Connection,
        retry_s: float = RETRY_S,
        space_check_s: float = SPACE_CHECK_S,
    ) -> None:
        """Nothing is opened yet. `terms`: settings, by name, that the log cannot do without: noted down at the first
        start, and the same ever after. `reserve_bytes`: with less free space the disk counts as full."""
        self.path = path
        self.metrics = StoreMetrics()
        self.durable_seq = 0
        """Number of the last durable record; never goes down."""
        self.place = ""
        """Which file the database is, see `paxos_twisted.storage.directory.place_of`; known once it is open."""
        self.is_full = False
        self.is_failed = False
        self._cluster = cluster
        self._node = node
        self._terms = terms
        self._call = call_from_thread
        self._on_durable = on_durable
        self._on_full = on_full
        self._on_failed = on_failed
        self._reserve_bytes = reserve_bytes
        self._free_bytes = free_bytes
        self._factory = connection
        self._retry_s = retry_s
        self._space_check_s = space_check_s
        self._submitted: list[Write] = []
        self._queue: SimpleQueue[Write | _Read | None] = SimpleQueue()
        self._recovered: Future[Recovered] = Future()
        self._thread = Thread(target=self._run, name=f"store-{node}", daemon=True)
        self._is_closed = False
        self._ended: Future[None] = Future()
        # Two counters, each written by one thread only, so that no lock is needed.
        self._bytes_in = self._writes_in = self._reads_in = 0  # by the caller's thread
        self._bytes_out = self._writes_out = self._reads_out = 0  # by the writer thread
        # Everything below belongs to the writer thread.
        self._gathered: deque[Write] = deque()
        self._is_closing = False
        self._space_checked = float("-inf")
        self._bytes_checked = 0  # written until then
        self._calm_until = float("-inf")
        self._commit_s = 0.0  # how long the last commit took
        self._wal_pages = 0  # in the write-ahead file, as guessed
        # A guess at which it is copied into the database. Not at all nodes at once: others can still make a majority.
        self._wal_limit = database.WAL_PAGES * (1 + node % 3) / 3
        self._lock: Lock
        self._connection: sqlite3.Connection
        self._planner: Planner

    # The caller's side.

    def start(self) -> "Future[Recovered]":
        """Start the thread, which recovers first. The future, set by that thread, is what `open` returns or raises."""
        self._thread.start()
        return self._recovered

    def open(self) -> Recovered:
        """Start the thread and wait until it has recovered.

        Raises:
            StoreMissing: there is no log in the data directory.
            StoreForeign: it belongs to another cluster or node, or was written with other terms or in another format.
            StoreLocked: another process uses it.
            StorageCorrupt: it cannot be told what the node has promised and voted.
            OSError, sqlite3.Error: the disk failed.
        """
        return self.start().result()

    @property
    def room_bytes(self) -> int:
        """Space that is left, also inside of the database, as it was a moment ago."""
        return self.metrics.free_bytes + self.metrics.spare_bytes

    @property
    def queued_bytes(self) -> int:
        """Bytes that were submitted and are not durable; at most `Limits.writes_queued_bytes`."""
        return self._bytes_in - self._bytes_out

    @property
    def queued_writes(self) -> int:
        """Writes that were submitted and are not durable."""
        return self._writes_in - self._writes_out

    def submit(self, write_no: int, records: Sequence[Record]) -> None:
        """Write records, behind everything submitted before, once `hand_over` is called.

        After a failure or `close` nothing happens.

        Raises:
            StoreOverflow: `Limits.writes_queued_bytes` would be exceeded; the caller should have stopped before.
        """
        if self.is_failed or self._is_closed:
            return
        size = 64 * len(records)
        for record in records:
            size += len(record.data) if type(record) is SnapshotPiece else size_of_values(record)
        if self._bytes_in + size - self._bytes_out > LIMITS.writes_queued_bytes:
            raise StoreOverflow(f"{self.queued_bytes} bytes wait for the disk already, and {size} more were submitted")
        self._bytes_in += size
        self._writes_in += 1
        self._submitted.append(Write(write_no, records, size))

    def hand_over(self) -> None:
        """Let the thread write what was submitted.

        A thread that wakes up asks for the interpreter's lock, so it had better be woken when the caller's thread has
        nothing more to do.
        """
        for write in self._submitted:
            self._queue.put(write)
        self._submitted.clear()

    def read_piece(self, slot: Slot, index: int, then: Callable[[bytes | None], None]) -> None:
        """Read piece `index` of the durable snapshot of `slot`, and call `then` with it through `call_from_thread`.

        None: it is gone (a newer snapshot has replaced it), it has rotted, or PIECE_READS_MAX reads wait already.
        """
        if self.is_failed or self._is_closed or self._reads_in - self._reads_out >= PIECE_READS_MAX:
            self._call(then, None)
            return
        self._reads_in += 1
        self._queue.put(_Read(slot, index, then))

    def close(self, then: Callable[[], object] | None = None) -> None:
        """Write what was submitted, close the files and call `then` through `call_from_thread`. To be called once.

        What a full disk does not take at once is given up: nobody was told that it is durable. After a failure only
        `then` is called.
        """
        self.hand_over()
        self._is_closed = True
        if then is not None:
            self._ended.add_done_callback(lambda _: self._call(then))
        if self._thread.ident is None:
            self._ended.set_result(None)  # it was never started
        else:
            self._queue.put(None)

    def join(self, timeout_s: float) -> bool:
        """Wait until the thread has ended, for tests and command lines; whether it has."""
        self._thread.join(timeout_s)
        return not self._thread.is_alive()

    # The writer thread.

    def _run(self) -> None:
        try:
            recovered = self._recover()
        except BaseException as error:
            self._recovered.set_exception(error)
        else:
            self._recovered.set_result(recovered)
            try:
                self._write_all()
            except BaseException as error:
                # Whatever it was: we do not know what is on disk. In particular after a failed sync a second one may
                # succeed although the data is gone, so nothing is repeated. The connection stays open on purpose:
                # closing it would write once more. The process ends soon. [rule 50]
                self.metrics.errors += 1
                self.is_failed = True
                self._call(self._on_failed, error)
        self._ended.set_result(None)

    def _recover(self) -> Recovered:
        path = self.path
        if not path.is_dir():
            raise StoreMissing(f"the data directory {path} does not exist")
        self._lock = Lock(path)
        with ExitStack() as given_up:
            given_up.callback(self._lock.release)
            self._connection = open_log(path, self._factory)
            given_up.callback(self._connection.close)
            seal, recovered, terms = found = examine(path, self._connection, self._cluster, self._node)
            if self._terms is not None:
                check_terms(path, found, self._terms)
            if terms is None and self._terms is not None:
                with _unless_full():
                    self._connection.execute(database.SET_META, ("terms", seal.seal_terms(self._terms)))
            with _unless_full():
                database.tidy(self._connection, recovered.last)
            self._measure()
            has_room = self.metrics.free_bytes > DISK_RESERVE_BYTES + 3 * database.WAL_PAGES * database.PAGE_BYTES
            is_awaited = recovered.standing.epoch > 0 and not recovered.last.count  # an epoch begins
            if has_room and not is_awaited:
                database.grow_wal(self._connection, path / WAL)
            self._planner = Planner(seal, recovered, database.piece_names(self._connection))
            self.place = place_of(path / DATABASE)
            self.durable_seq = recovered.last_seq
            sync_directory(path)
            given_up.pop_all()
        return recovered

    def _write_all(self) -> None:
        is_open = self._until_done(lambda: None)  # a disk that is full from the start is said to be
        while is_open:
            while not (self._gathered or self._is_closing or self._may_tidy()):
                try:
                    self._take(self._queue.get(timeout=max(self._space_check_s, self._retry_s)))
                except Empty:  # with little room no write may come, so none would find that there is more again
                    self._has_space(may_take=True)
            for _ in range(self._queue.qsize()):
                self._take(self._queue.get())
            if self._is_closing and not self._gathered:
                break
            is_open = self._commit()  # else closed while the disk was full
        self._connection.close()  # the last connection: SQLite copies the write-ahead file into the database
        self._lock.release()

    def _may_tidy(self) -> bool:
        return self._planner.has_leftovers and self._queue.empty() and monotonic() >= self._calm_until

    def _take(self, item: Write | _Read | None) -> None:
        if item is None:
            self._is_closing = True
        elif type(item) is Write:
            self._gathered.append(item)
        else:
            assert type(item) is _Read
            self._reads_out += 1
            self._call(item.then, self._read(item.slot, item.piece))

    def _read(self, slot: Slot, index: int) -> bytes | None:
        if slot != self._planner.snapshot:
            return None
        found = self._connection.execute(database.READ_PIECE, (slot, index)).fetchone()
        if found is None:
            return None
        data: bytes = found[0]
        if type(data) is not bytes or self._planner.seal.piece_crc(slot, index, data) != found[1]:
            self.metrics.rotten_pieces += 1
            return None
        return data

    def _commit(self) -> bool:
        """Commit what has gathered, up to COMMIT_BYTES_MAX. False: given up, the store is closed and the disk full."""
        gathered = self._gathered
        writes, size = [], 0
        while gathered and (not size or size + gathered[0].size <= COMMIT_BYTES_MAX):
            writes.append(gathered.popleft())
            size += writes[-1].size
        transaction = self._planner.plan(writes, time_ns() // 1_000_000, may_delete=monotonic() >= self._calm_until)
        if not self._until_done(lambda: self._write(transaction)):
            return False
        self.durable_seq = transaction.seq
        if transaction.bridge:
            self._calm_until = monotonic() + CALM_S
        self._bytes_out += size
        self._writes_out += len(writes)
        if transaction.write_no:
            self._call(self._on_durable, transaction.write_no)
        self._count(transaction)  # last: somebody waits for what is above
        return self._wal_pages < self._wal_limit or self._until_done(self._checkpoint)

    def _write(self, transaction: Transaction) -> None:
        started = monotonic()
        if transaction.is_one_row:
            # One statement is a transaction of its own. Each one more gives away the interpreter's lock and waits.
            self._connection.execute(database.INSERT_ROW, (*transaction.rows[0], transaction.last))
        else:
            self._write_in_steps(transaction)
        self._commit_s = monotonic() - started

    def _count(self, transaction: Transaction) -> None:
        self._wal_pages += database.pages_of(transaction)
        metrics = self.metrics
        metrics.add_commit(self._commit_s)
        metrics.rows_written += len(transaction.rows)
        metrics.bytes_written += transaction.size

    def _write_in_steps(self, transaction: Transaction) -> None:
        connection, last, seq = self._connection, transaction.last, transaction.seq
        execute = connection.execute
        execute("BEGIN IMMEDIATE")
        if transaction.rows:
            rows = [(number, row, last if number == seq else None) for number, row in transaction.rows]
            connection.executemany(database.INSERT_ROW, rows)
        if transaction.pieces:
            connection.executemany(database.INSERT_PIECE, transaction.pieces)
        if transaction.taken is not None:
            execute(database.SET_META, ("snapshot", transaction.taken))
        if transaction.standing is not None:
            execute(database.SET_META, ("standing", transaction.standing))
        if transaction.bridge is not None:
            execute(database.SET_META, ("bridge", transaction.bridge))
        if transaction.about is not None:
            execute(database.SET_META, ("about", transaction.about))
        if transaction.delete_rows == seq > 0:
            execute(database.DELETE_ALL_ROWS)
        elif transaction.delete_rows:
            execute(database.DELETE_ROWS, (transaction.delete_rows,))
        if transaction.delete_pieces:
            connection.executemany(database.DELETE_PIECE, transaction.delete_pieces)
        is_told = transaction.rows and transaction.delete_rows < seq
        if not is_told and not execute(database.SET_LAST, (last, seq)).rowcount:
            execute(database.SET_META, ("last", last))  # no record is left, or none was written yet
        execute("COMMIT")

    def _checkpoint(self) -> None:
        pages = database.checkpoint(self._connection)
        # SQLite tells the true size only here: learn from it how far off the guess is for the present load.
        ratio = self._wal_pages / pages if pages else 1.0
        self._wal_limit = database.WAL_PAGES * min(max(ratio, 0.4), 2.0)
        self._wal_pages = 0

    # A full disk.

    def _until_done(self, operation: Callable[[], None]) -> bool:
        """Do something on the disk, as often as it takes while there is no space; False: given up on closing."""
        is_first = True
        while True:
            if self._has_space(may_take=is_first):
                is_first = False  # else a quota, which free space does not show, would shed and take ballast for ever
                try:
                    operation()
                except (sqlite3.Error, OSError) as error:
                    if not is_full(error):
                        raise
                    self.metrics.errors += 1
                    self._space_checked = float("-inf")
                    if self._connection.in_transaction:
                        self._connection.rollback()
                    if shed_ballast(self.path):
                        continue
                else:
                    if self.is_full:
                        self._say_full(False)
                    return True
            if not self.is_full:
                self._say_full(True)
            if self._is_closing:
                return False
            self._pause()

    def _has_space(self, *, may_take: bool) -> bool:
        """Whether to try a write. `may_take`: where there is much space, the ballast is made whole."""
        now, metrics = monotonic(), self.metrics
        is_recent = now - self._space_checked < self._space_check_s
        if not self.is_full and is_recent and metrics.bytes_written - self._bytes_checked < COMMIT_BYTES_MAX:
            return True
        self._space_checked, self._bytes_checked = now, metrics.bytes_written
        self._measure()
        if may_take and metrics.free_bytes >= DISK_RESERVE_BYTES:
            take_ballast(self.path)
        return self.room_bytes >= self._reserve_bytes

    def _measure(self) -> None:
        """Note down how long the files are, and how much space is left."""
        self.metrics.free_bytes = self._free_bytes(self.path)
        (pages,) = self._connection.execute("PRAGMA freelist_count").fetchone()
        self.metrics.spare_bytes = pages * database.PAGE_BYTES
        self.metrics.size_bytes = size_of(self.path / DATABASE)
        self.metrics.wal_bytes = size_of(self.path / WAL)

    def _say_full(self, is_full: bool) -> None:
        self.is_full = is_full
        self._call(self._on_full, is_full)

    def _pause(self) -> None:
        """Wait, but go on reading for peers."""
        until = monotonic() + self._retry_s
        with suppress(Empty):
            while not self._is_closing and (left := until - monotonic()) > 0:
                self._take(self._queue.get(timeout=left))
