"""Tests for the SQLite store on a real disk: group commit, disk faults, compaction and ownership."""

import os
import shutil
import sqlite3
import subprocess
import sys
import weakref
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from queue import SimpleQueue
from threading import Event
from typing import Any

import msgspec
import pytest

from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.limits import BALLAST_BYTES, CHUNK_READS_MAX, DISK_FULL_BYTES, DISK_RESERVE_BYTES, LIMITS
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.node_metadata import NodeMetadata
from paxos_twisted.consensus.records import AduRecord, PromiseRecord, Record, SnapshotChunkRecord, TruncationRecord
from paxos_twisted.replica.catch_up.exported_state import InitialState
from paxos_twisted.storage import database
from paxos_twisted.storage.checksum import StoreHeader, encode_store_header
from paxos_twisted.storage.directory import (
    BALLAST_FILE,
    DATABASE_FILE,
    LAST_COMMIT_FILE,
    WAL_FILE,
    DirectoryLock,
    create,
    enter_epoch,
    get_file_id,
    get_file_size,
    get_free_bytes,
    get_lock_holder,
    read_format_and_metadata,
)
from paxos_twisted.storage.errors import (
    StorageCorruptError,
    StoreLockedError,
    StoreMismatchError,
    StoreMissingError,
    StoreOverflowError,
)
from paxos_twisted.storage.metrics import COMMIT_BUCKETS_S, StoreMetrics
from paxos_twisted.storage.sqlite_store import SqliteStore, StoreCallbacks
from tests.storage.stores import (
    CHUNKS,
    CLUSTER,
    NODE,
    TIMEOUT_S,
    StoreHarness,
    create_store,
    make_small_store,
    make_snapshot,
    make_snapshot_complete,
    make_sqlite_error,
    make_vote,
    recover_from,
)

BEGIN_STATEMENTS = ("BEGIN", "INSERT INTO log")
"""Statements that start a transaction. A single-row insert runs in autocommit mode."""


class FaultInjector:
    """Factory for connections that block, fail or run out of pages at selected statements."""

    def __init__(self) -> None:
        self.gate = Event()
        self.gate.set()
        self.arrived = Event()
        self.errors: list[BaseException] = []
        self.free_pages: int | None = None
        """Number of pages by which the database may grow before SQLite reports SQLITE_FULL, or None for no limit."""
        self.attempts = 0
        self.trigger: str | tuple[str, ...] = BEGIN_STATEMENTS
        faults = self

        class Connection(sqlite3.Connection):
            def execute(self, sql: str, *arguments: Any) -> sqlite3.Cursor:
                if sql.startswith(faults.trigger):
                    faults.attempts += 1
                    faults.arrived.set()
                    assert faults.gate.wait(TIMEOUT_S)
                    if faults.errors:
                        raise faults.errors.pop(0)
                    (pages,) = super().execute("PRAGMA page_count").fetchone()
                    limit = 2**30 if faults.free_pages is None else pages + faults.free_pages
                    super().execute(f"PRAGMA max_page_count = {limit}").fetchone()
                return super().execute(sql, *arguments)

        self.connection = Connection


def test_records_are_recovered_in_order(tmp_path: Path) -> None:
    store = create_store(tmp_path)
    records = [make_vote(slot) for slot in range(0, 1000, 10)]
    for number in range(0, 100, 10):
        store.submit(PromiseRecord(number), *records[number : number + 10])
    store.wait(10)
    assert (store.store.queued_bytes, store.store.queued_writes) == (0, 0)
    assert store.store.durable_seq == 110
    store.close()
    recovered = recover_from(tmp_path)
    assert [record for record in recovered.records if not isinstance(record, PromiseRecord)] == records
    assert recovered.records[::11] == [PromiseRecord(number) for number in range(0, 100, 10)]
    assert (recovered.last_seq, recovered.findings) == (110, [])


def test_queued_writes_share_one_group_commit(tmp_path: Path) -> None:
    faults = FaultInjector()
    store = create_store(tmp_path, connection_factory=faults.connection)
    faults.gate.clear()
    faults.arrived.clear()
    store.submit(make_vote(0))
    assert faults.arrived.wait(TIMEOUT_S)
    for slot in range(10, 100, 10):
        store.submit(make_vote(slot))
    assert store.store.queued_writes == 10
    faults.gate.set()
    assert store.wait(10) == [1, 10]
    store.close()
    assert store.store.metrics.commits == 2


def test_writes_start_on_flush_or_close(tmp_path: Path) -> None:
    store = create_store(tmp_path)
    store.store.submit(1, [make_vote(0)])
    store.store.submit(2, [make_vote(10)])
    assert store.store._queue.empty()
    assert store.store.queued_writes == 2
    store.store.flush()
    store.wait(2)
    store.store.submit(3, [make_vote(20)])
    store.close()
    assert recover_from(tmp_path).last_seq == 3


def test_close_commits_submitted_writes(tmp_path: Path) -> None:
    store = create_store(tmp_path)
    for slot in range(0, 500, 10):
        store.submit(make_vote(slot))
    closed = Event()
    store.store.close(closed.set)
    assert closed.wait(TIMEOUT_S)
    assert store.store.join(TIMEOUT_S)
    assert recover_from(tmp_path).last_seq == 50
    store.submit(make_vote(500))  # Ignored after close.
    assert recover_from(tmp_path).last_seq == 50
    assert sorted(entry.name for entry in tmp_path.iterdir()) == ["ballast", "last_commit", "lock", "node.db"]


def test_unstarted_store_can_be_closed(tmp_path: Path) -> None:
    closed = Event()
    StoreHarness(tmp_path).store.close(closed.set)
    assert closed.is_set()


def test_directory_must_be_initialized_exactly_once(tmp_path: Path) -> None:
    with pytest.raises(StoreMissingError, match="does not exist"):
        StoreHarness(tmp_path / "data").open()
    (tmp_path / "data").mkdir()
    with pytest.raises(StoreMissingError, match=r"contains no log .* its disk is lost"):
        StoreHarness(tmp_path / "data").open()
    unopened = StoreHarness(tmp_path / "data")
    with pytest.raises(StoreMissingError):
        unopened.open()
    closed = Event()
    unopened.store.close(closed.set)
    assert closed.wait(TIMEOUT_S)
    storage_id = create(tmp_path / "new" / "data", CLUSTER, NODE)
    assert recover_from(tmp_path / "new" / "data").storage_id == storage_id
    assert create(tmp_path / "new" / "data", CLUSTER, NODE) == storage_id
    assert storage_id != create(tmp_path / "other", CLUSTER, NODE)


@pytest.mark.parametrize(
    ("store_header", "message"),
    [
        (StoreHeader(LATEST_FORMAT, "production", NODE, "5eed"), "belongs to cluster 'production', not to 'demo'"),
        (StoreHeader(LATEST_FORMAT, CLUSTER, NodeId(2), "5eed"), "belongs to node 2 of cluster 'demo', not to node 1"),
        (StoreHeader(1, CLUSTER, NODE, "5eed"), "has format 1, which .* no longer supports. Migrate"),
        (StoreHeader(99, CLUSTER, NODE, "5eed"), "has format 99, which is too new .* use the version that"),
    ],
)
def test_mismatched_store_header_is_rejected(tmp_path: Path, store_header: StoreHeader, message: str) -> None:
    create(tmp_path, CLUSTER, NODE)
    connection = sqlite3.connect(tmp_path / DATABASE_FILE)
    connection.execute("UPDATE meta SET row = ? WHERE name = 'about'", (encode_store_header(store_header),))
    connection.commit()
    connection.close()
    with pytest.raises(StoreMismatchError, match=message):
        StoreHarness(tmp_path).open()


SETTINGS = {"engine": "multipaxos", "nodes": "1, 2, 3"}


@pytest.mark.parametrize("is_old", [False, True], ids=["new", "created without stored settings"])
@pytest.mark.stage("checks")
def test_changed_immutable_settings_are_rejected(tmp_path: Path, is_old: bool) -> None:
    create_store(tmp_path, **({} if is_old else {"immutable_settings": {**SETTINGS, "nodes": "1, 2, 7"}})).close()
    for _ in range(2):  # The node list may change until the initial members are stored.
        store = StoreHarness(tmp_path, immutable_settings=SETTINGS)
        store.open()
        store.write(NodeMetadata(initial_members=tuple((NodeId(node), "a") for node in (1, 2, 3))))
        store.close()
    with pytest.raises(StoreMismatchError, match=r"written with nodes 1, 2, 3 \(configured: 1, 2, 3, 4, 5\)"):
        StoreHarness(tmp_path, immutable_settings={**SETTINGS, "nodes": "1, 2, 3, 4, 5"}).open()
    assert recover_from(tmp_path).findings == []


def test_store_opens_when_full_disk_prevents_saving_settings(tmp_path: Path) -> None:
    create_store(tmp_path).close()
    faults = FaultInjector()
    faults.trigger = "INSERT OR REPLACE INTO meta"
    faults.errors.append(make_sqlite_error("full", sqlite3.SQLITE_FULL))
    store = StoreHarness(tmp_path, immutable_settings=SETTINGS, connection_factory=faults.connection)
    store.open()
    store.close()
    assert faults.attempts == 1


def test_directory_lock_is_exclusive(tmp_path: Path) -> None:
    create(tmp_path, CLUSTER, NODE)
    assert get_lock_holder(tmp_path) is None
    lock = DirectoryLock(tmp_path)
    with pytest.raises(StoreLockedError, match="is in use by process"):
        StoreHarness(tmp_path).open()
    assert get_lock_holder(tmp_path) is not None
    lock.release()
    recover_from(tmp_path)


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("read_metadata(path)", "is in use by process"),
        ("sqlite3.connect(path / DATABASE_FILE, timeout=0).execute('SELECT * FROM log')", "database is locked"),
    ],
    ids=["offline tools", "sqlite3"],
)
@pytest.mark.stage("checks")
def test_other_process_cannot_open_database_in_use(tmp_path: Path, statement: str, message: str) -> None:
    """It would delete the WAL on closing, and the store would go on writing to the unlinked file."""
    store = create_store(tmp_path)
    script = f"from paxos_twisted.storage.directory import *; path = Path({str(tmp_path)!r}); {statement}"
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)
    has_wal = (tmp_path / WAL_FILE).exists()
    store.close()
    assert has_wal
    assert message in result.stderr


# Full disk [rule 54]

NO_SPACE_SCRIPT = """
import resource, sys
from pathlib import Path
from tests.storage.stores import StoreHarness
resource.setrlimit(resource.RLIMIT_FSIZE, (4096, 4096))  # Prevent files from growing.
print(len(StoreHarness(Path(sys.argv[1]), free_bytes=lambda _: 0).open().records))
"""


@pytest.mark.stage("checks")
def test_crash_recovery_works_when_files_cannot_grow(tmp_path: Path) -> None:
    store = create_store(tmp_path / "live")
    store.write(*map(make_vote, range(0, 500, 10)))
    shutil.copytree(tmp_path / "live", tmp_path / "killed")
    store.close()
    command = [sys.executable, "-c", NO_SPACE_SCRIPT, str(tmp_path / "killed")]
    # The process could not write its coverage data either.
    env = {name: value for name, value in os.environ.items() if not name.startswith("COVERAGE_")}
    result = subprocess.run(command, capture_output=True, text=True, check=False, cwd=Path(__file__).parent, env=env)
    assert (result.stdout, result.stderr) == ("50\n", "")


def test_writes_resume_without_loss_after_sqlite_full(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # The store repeats the write for each step of ballast, and hundreds of steps would time out on a busy host.
    monkeypatch.setattr("paxos_twisted.storage.directory.BALLAST_STEP_BYTES", 8 << 20)
    faults = FaultInjector()
    store = create_store(tmp_path, connection_factory=faults.connection)
    store.write(make_vote(0))
    faults.free_pages = 0
    large_records = [
        make_vote(slot, size=5000) for slot in range(10, 20_000, 10)
    ]  # Exceeds the free pages in the file.
    for record in large_records:
        store.submit(record)
    assert store.full.get(timeout=TIMEOUT_S) is True
    assert store.store.is_full
    before = faults.attempts
    while faults.attempts < before + 3:  # The store retries automatically.
        faults.arrived.clear()
        assert faults.arrived.wait(TIMEOUT_S)
    store.submit(make_vote(20_000))
    faults.free_pages = None
    assert store.full.get(timeout=TIMEOUT_S) is False
    reported = store.wait(store.write_no)
    assert reported == sorted(reported)
    assert store.failed.empty()
    store.close()
    assert recover_from(tmp_path).records == [make_vote(0), *large_records, make_vote(20_000)]


def test_full_disk_is_reported_at_startup(tmp_path: Path) -> None:
    free = [10]
    store = create_store(tmp_path, free_bytes=lambda _: free[0], reserve_bytes=1000)
    assert store.full.get(timeout=TIMEOUT_S) is True
    free[0] = 2000
    assert store.full.get(timeout=TIMEOUT_S) is False
    store.write(make_vote(0))
    store.close()


def test_free_space_below_reserve_blocks_writes(tmp_path: Path) -> None:
    free = [10_000_000]
    store = create_store(tmp_path, reserve_bytes=1000, free_bytes=lambda _: free[0], space_check_s=0.0)
    store.write(make_vote(0))
    free[0] = 999
    store.submit(make_vote(10))
    assert store.full.get(timeout=TIMEOUT_S) is True
    assert store.durable.empty()
    assert store.read_chunk(5, 0) is None  # Chunk reads are still served.
    free[0] = 1000
    store.wait(2)
    assert store.full.get(timeout=TIMEOUT_S) is False
    assert store.store.metrics.free_bytes == 1000
    store.close()


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """Mount a file system that is slightly larger than the node's free space reserve."""
    mount = ["mount", "-t", "tmpfs", "-o", f"size={DISK_RESERVE_BYTES + 32 * 2**20}", "tmpfs", str(tmp_path)]
    if subprocess.run(mount, capture_output=True, check=False).returncode:
        pytest.skip("no file system can be mounted here")
    yield tmp_path
    subprocess.run(["umount", "--lazy", tmp_path], check=True)


def fill_disk(disk: Path) -> None:
    with suppress(OSError), (disk / "filler").open("ab", buffering=0) as filler:
        while filler.write(bytes(2**20)):
            pass


@pytest.mark.requires("mount", root=True)
def test_ballast_keeps_log_writable_while_another_process_fills_disk(small_disk: Path) -> None:
    """Cover startup without a WAL, after a clean shutdown, and with an empty lock file."""
    data = small_disk / "data"
    store = create_store(data)
    store.write(NodeMetadata(epoch=1))
    store.close()
    (data / "lock").write_text("")
    fill_disk(small_disk)
    assert read_format_and_metadata(data)[1].epoch == 1
    store = StoreHarness(data, reserve_bytes=DISK_FULL_BYTES, space_check_s=0.0)
    store.open()
    records = [make_vote(slot, size=20_000 if slot > 5000 else 30) for slot in range(0, 10_000, 10)]
    for record in records:
        fill_disk(small_disk)
        store.write(record)
    assert store.full.empty()
    assert get_file_size(data / BALLAST_FILE) < BALLAST_BYTES
    (small_disk / "filler").unlink()
    store.write(make_vote(10_000))
    assert get_file_size(data / BALLAST_FILE) == BALLAST_BYTES
    store.close()
    assert recover_from(data).records == [*records, make_vote(10_000)]


@pytest.mark.requires("mount", root=True)
def test_store_writes_without_space_for_last_commit_file(small_disk: Path) -> None:
    store = create_store(small_disk / "live")
    store.write(make_vote(0))
    ignore = shutil.ignore_patterns(BALLAST_FILE, LAST_COMMIT_FILE)
    data = shutil.copytree(small_disk / "live", small_disk / "data", ignore=ignore)
    store.close()
    fill_disk(small_disk)
    store = StoreHarness(data)
    store.open()
    store.write(make_vote(10))
    assert get_file_size(data / LAST_COMMIT_FILE) == 0
    (small_disk / "filler").unlink()
    store.write(make_vote(20))
    assert get_file_size(data / LAST_COMMIT_FILE) > 0
    store.close()


def make_oversized_state(disk: Path) -> InitialState:
    """Return a state that fits in the WAL but cannot be checkpointed, which closing does not report."""
    chunks = [msgspec.msgpack.encode([(0, 1, bytes(2**20))])] * (get_free_bytes(disk) * 2 // 3 // 2**20)
    return InitialState(make_snapshot_complete(7, chunks), chunks)


@pytest.mark.requires("mount", root=True)
def test_restore_reports_full_disk(small_disk: Path) -> None:
    with pytest.raises(sqlite3.Error, match="disk is full"):
        create(small_disk / "data", CLUSTER, NODE, make_oversized_state(small_disk))


@pytest.mark.requires("mount", root=True)
def test_incomplete_database_never_replaces_old_one(small_disk: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def free_space_and_write(*args: Any, write_meta: Any = database.write_meta) -> None:
        (small_disk / "other").unlink()
        write_meta(*args)

    data = small_disk / "data"
    store = create_store(data)
    store.write(make_vote(0))
    store.close()
    (small_disk / "other").write_bytes(bytes(2**20))
    (data / BALLAST_FILE).unlink()
    monkeypatch.setattr(database, "write_meta", free_space_and_write)
    with suppress(sqlite3.Error):
        enter_epoch(data, CLUSTER, NODE, "same", NodeMetadata(epoch=1), make_oversized_state(small_disk))
    assert recover_from(data).records == [make_vote(0)]


def test_idle_store_detects_freed_space(tmp_path: Path) -> None:
    """With low space, writes are rejected upstream, so no commit would trigger a new measurement."""
    free = [10_000]
    measurements: SimpleQueue[int] = SimpleQueue()

    def measure(path: Path) -> int:
        measurements.put(available := free[0])
        return available

    store = create_store(tmp_path, free_bytes=measure, space_check_s=0.0)
    store.write(make_vote(0))
    free[0] = 10**9
    while measurements.get(timeout=TIMEOUT_S) != 10**9:
        pass
    store.close()
    assert store.store.free_bytes >= 10**9


def test_free_space_checks_are_rate_limited(tmp_path: Path) -> None:
    measurements: list[Path] = []
    store = create_store(tmp_path, free_bytes=lambda path: measurements.append(path) or 10**9, space_check_s=3600.0)
    for slot in range(0, 100, 10):
        store.write(make_vote(slot))
    assert len(measurements) == 2  # Once at startup and once before the first commit.
    store.close()


def test_close_completes_on_full_disk(tmp_path: Path) -> None:
    faults = FaultInjector()
    store = create_store(tmp_path, connection_factory=faults.connection)
    store.write(make_vote(0))
    faults.errors = [make_sqlite_error("database or disk is full", sqlite3.SQLITE_FULL)] * 10_000
    store.submit(make_vote(10))
    assert store.full.get(timeout=TIMEOUT_S) is True
    store.close()
    assert store.failed.empty()
    assert recover_from(tmp_path).records == [make_vote(0)]


# Disk failures [rule 50]


@pytest.mark.parametrize(
    ("trigger", "records", "error"),
    [
        pytest.param(
            BEGIN_STATEMENTS, 2, make_sqlite_error("disk I/O error", sqlite3.SQLITE_IOERR), id="a failed write"
        ),
        pytest.param(
            BEGIN_STATEMENTS, 1, make_sqlite_error("disk I/O error", sqlite3.SQLITE_IOERR), id="a failed write of a row"
        ),
        pytest.param("COMMIT", 2, make_sqlite_error("disk I/O error", sqlite3.SQLITE_IOERR_FSYNC), id="a failed sync"),
        pytest.param(
            "COMMIT", 2, make_sqlite_error("malformed", sqlite3.SQLITE_CORRUPT), id="corruption found while writing"
        ),
        pytest.param(BEGIN_STATEMENTS, 1, OSError(5, "Input/output error"), id="an OS error"),
    ],
)
def test_disk_failure_is_not_retried(
    tmp_path: Path, trigger: str | tuple[str, ...], records: int, error: BaseException
) -> None:
    faults = FaultInjector()
    faults.trigger = trigger
    store = create_store(tmp_path, connection_factory=faults.connection)
    store.write(make_vote(0))
    faults.errors = [error]
    store.submit(*(make_vote(slot) for slot in range(10, 10 + 10 * records, 10)))
    assert store.failed.get(timeout=TIMEOUT_S) is error
    assert store.store.join(TIMEOUT_S)
    attempts = faults.attempts
    store.submit(make_vote(20))
    assert store.read_chunk(5, 0) is None
    assert store.store.is_failed
    assert store.durable.empty()
    assert faults.attempts == attempts
    closed = Event()
    store.store.close(closed.set)
    assert closed.is_set()


def test_checkpoint_failure_is_fatal(tmp_path: Path) -> None:
    """SQLite's automatic checkpoints ignore errors, so the store must run its own."""
    faults = FaultInjector()
    store = create_store(tmp_path, connection_factory=faults.connection)
    faults.trigger = "PRAGMA wal_checkpoint"
    faults.errors = [make_sqlite_error("disk I/O error", sqlite3.SQLITE_IOERR_FSYNC)]
    for slot in range(60):
        store.submit(make_vote(slot, count=1, size=100_000))
    assert isinstance(store.failed.get(timeout=TIMEOUT_S), sqlite3.OperationalError)
    assert store.store.join(TIMEOUT_S)


def test_failed_start_does_not_record_commit_that_was_never_durable(tmp_path: Path) -> None:
    """After a failed fsync, the page cache can hold a commit that no later sync writes, and that a reboot drops."""
    running, disk, cache = (tmp_path / name for name in ("running", "disk", "cache"))
    create(running, CLUSTER, NODE)
    store = make_small_store(running)
    store.open()
    for rnd, copy in enumerate([disk, cache], 1):
        store.write(PromiseRecord(rnd))
        shutil.copytree(running, copy)
    store.close()
    shutil.copy(disk / LAST_COMMIT_FILE, cache)
    faults = FaultInjector()
    faults.trigger = "PRAGMA wal_checkpoint"
    faults.errors = [make_sqlite_error("disk I/O error", sqlite3.SQLITE_IOERR_WRITE)]
    with pytest.raises(sqlite3.OperationalError):
        make_small_store(cache, connection_factory=faults.connection).open()
    shutil.copy(cache / LAST_COMMIT_FILE, disk)
    assert recover_from(disk).records == [PromiseRecord(1)]


def test_checkpoints_are_staggered_across_nodes(tmp_path: Path) -> None:
    """A checkpoint stalls commits, so a majority must not run one at the same time."""
    written = []
    for node in (1, 2, 3):
        (tmp_path / str(node)).mkdir()
        faults = FaultInjector()
        store = create_store(tmp_path / str(node), NodeId(node), connection_factory=faults.connection)
        faults.trigger, faults.attempts = "PRAGMA wal_checkpoint", 0
        slot = 0
        while not faults.attempts:
            store.write(make_vote(slot, count=1, size=100_000))
            store.write(PromiseRecord(slot))  # Waits for any checkpoint to finish.
            slot += 1
        written.append(slot)
        store.close()
    assert sorted(written) == pytest.approx([11, 22, 33], abs=2)


def test_assertion_in_writer_thread_is_fatal(tmp_path: Path) -> None:
    store = create_store(tmp_path)
    store.submit(TruncationRecord(5))
    assert isinstance(store.failed.get(timeout=TIMEOUT_S), AssertionError)
    assert store.store.join(TIMEOUT_S)


# Limits


def test_write_queue_overflow_raises(tmp_path: Path) -> None:
    store = StoreHarness(tmp_path)  # Not started, so the queue never drains.
    half = SnapshotChunkRecord(5, 0, bytes(LIMITS.writes_queued_bytes // 2))
    store.submit(half)
    with pytest.raises(StoreOverflowError):
        store.submit(half, half)
    assert store.store.queued_bytes < LIMITS.writes_queued_bytes
    store.submit(make_vote(0))


def test_busy_store_does_not_report_a_chunk_as_unreadable(tmp_path: Path) -> None:
    store = StoreHarness(tmp_path)
    results: list[bytes | None] = []
    for index in range(CHUNK_READS_MAX + 2):
        store.store.read_chunk(5, index, results.append)
    assert not results


def test_large_backlog_is_split_into_several_commits(tmp_path: Path) -> None:
    create(tmp_path, CLUSTER, NODE)
    store = StoreHarness(tmp_path)
    for slot in range(20):
        store.submit(make_vote(slot, count=1, size=1_000_000))
    store.open()
    store.wait(20)
    assert 5 <= store.store.metrics.commits <= 7
    store.close()


def test_fully_truncated_log_keeps_last_seq(tmp_path: Path) -> None:
    store = create_store(tmp_path)
    store.write(make_vote(0), *make_snapshot(99))
    store.write(TruncationRecord(99))
    store.close()
    recovered = recover_from(tmp_path)
    assert (recovered.last_seq, recovered.records, recovered.findings) == (1, [], [])
    store = StoreHarness(tmp_path)
    store.open()
    store.write(make_vote(100))
    store.close()
    recovered = recover_from(tmp_path)
    assert (recovered.last_seq, recovered.records, recovered.findings) == (2, [make_vote(100)], [])


def test_truncation_bounds_file_size(tmp_path: Path) -> None:
    store = create_store(tmp_path)
    database = tmp_path / DATABASE_FILE
    sizes = []
    slot = 0
    for _ in range(12):
        for _ in range(60):
            store.submit(*(make_vote(slot + run, size=1000) for run in range(0, 100, 10)))
            slot += 100
        repeated: list[Record] = [PromiseRecord(3001), AduRecord(slot - 1)]
        store.submit(*make_snapshot(slot - 1))
        store.submit(*repeated, TruncationRecord(slot - 1))
        store.wait(store.write_no)
        store.wait_for_deletes()
        sizes.append(database.stat().st_size)
    store.close()
    assert sizes[-1] == sizes[3]
    recovered = recover_from(tmp_path)
    assert recovered.records == repeated
    assert recovered.last_seq == 12 * 602
    assert recovered.snapshot == make_snapshot_complete(slot - 1)


@pytest.mark.stage("checks")
def test_idle_store_deletes_truncated_rows(tmp_path: Path) -> None:
    store = create_store(tmp_path)
    for slot in range(0, 100_000, 10):
        store.submit(make_vote(slot))
    store.submit(*make_snapshot(99_999))
    store.submit(PromiseRecord(3001), TruncationRecord(99_999))
    store.wait(store.write_no)
    written = store.store.metrics.commits  # The count depends on thread scheduling.
    for _ in range(10_000):
        if store.store.metrics.commits > written + 10_000 // LIMITS.truncate_rows:
            break
        store.read_chunk(99_999, 0)  # Forces one iteration of the writer's loop.
    store.close()
    recovered = recover_from(tmp_path)
    assert recovered.records[-1] == PromiseRecord(3001)
    assert len(recovered.records) <= LIMITS.truncate_rows + 1


# Snapshots


def test_open_store_does_not_retain_recovered_snapshot(tmp_path: Path) -> None:
    store = create_store(tmp_path)
    store.write(*make_snapshot(5))
    store.close()
    store = StoreHarness(tmp_path)
    chunk = weakref.ref(store.open().chunks[0])
    store.write(make_vote(6))
    is_retained = chunk() is not None
    store.close()
    assert not is_retained


def test_only_chunks_of_durable_snapshot_are_readable(tmp_path: Path) -> None:
    store = create_store(tmp_path)
    store.write(*make_snapshot(5))
    assert [store.read_chunk(5, index) for index in range(3)] == [*CHUNKS, None]
    assert store.read_chunk(4, 0) is None
    store.write(*make_snapshot(9, CHUNKS[:1]))
    assert store.read_chunk(5, 0) is None
    assert store.read_chunk(9, 0) == CHUNKS[0]
    store.close()
    recovered = recover_from(tmp_path)
    assert (recovered.snapshot, recovered.chunks) == (make_snapshot_complete(9, CHUNKS[:1]), [CHUNKS[0]])


def test_incomplete_snapshot_is_ignored_and_deleted(tmp_path: Path) -> None:
    store = create_store(tmp_path)
    store.write(*make_snapshot(5))
    store.write(SnapshotChunkRecord(9, 0, CHUNKS[0]))
    store.close()
    recovered = recover_from(tmp_path)
    assert (recovered.snapshot, recovered.findings) == (make_snapshot_complete(5), [])
    assert query_rows(tmp_path, "SELECT slot, idx FROM chunks") == [(5, 0), (5, 1)]


def read_files(path: Path) -> dict[str, bytes]:
    return {entry.name: entry.read_bytes() for entry in path.iterdir() if entry.name != "lock"}


@pytest.mark.parametrize("damage", ["UPDATE log SET row = x'00' WHERE seq = 1", "UPDATE chunks SET data = x'00'"])
def test_damage_that_the_engine_cannot_repair_is_refused_unchanged(tmp_path: Path, damage: str) -> None:
    create(tmp_path, CLUSTER, NODE)
    with closing(make_small_store(tmp_path)) as store:
        store.open()
        store.write(make_vote(0), make_vote(10), *make_snapshot(5))
    with closing(sqlite3.connect(tmp_path / DATABASE_FILE)) as connection, connection:
        connection.execute(damage)
    files = read_files(tmp_path)
    with pytest.raises(StorageCorruptError, match=r"member apply.*force-new-cluster"):
        make_small_store(tmp_path, repairs_damage=False).open()
    assert read_files(tmp_path) == files


def test_corrupt_chunk_is_not_served(tmp_path: Path) -> None:
    store = create_store(tmp_path)
    store.write(*make_snapshot(5))
    store.close()
    connection = sqlite3.connect(tmp_path / DATABASE_FILE)
    connection.execute("UPDATE chunks SET data = x'00' WHERE idx = 1")
    connection.commit()
    connection.close()
    store = StoreHarness(tmp_path)
    recovered = store.open()
    assert (recovered.snapshot, recovered.lost_snapshot_slot) == (None, 5)
    assert store.read_chunk(5, 0) == CHUNKS[0]
    assert store.read_chunk(5, 1) is None
    assert store.store.metrics.corrupt_chunks == 1
    store.write(*make_snapshot(5))  # Simulate a replacement from a peer.
    store.close()
    assert recover_from(tmp_path).findings == []


# Metrics


def test_commit_latencies_are_bucketed() -> None:
    metrics = StoreMetrics()
    for seconds in (0.00005, 0.00015, 0.0003, 3.0, 4.0, 100.0):
        metrics.add_commit(seconds)
    assert [bucket for bucket, count in enumerate(metrics.commit_seconds) for _ in range(count)] == [
        0,
        1,
        2,
        15,
        16,
        16,
    ]
    assert [round(bound, 4) for bound in COMMIT_BUCKETS_S[:3]] == [0.0001, 0.0002, 0.0004]
    assert round(COMMIT_BUCKETS_S[-1], 4) == 3.2768
    assert metrics.commits == 6


def test_metrics_report_file_sizes_and_writes(tmp_path: Path) -> None:
    store = create_store(tmp_path, space_check_s=0.0)
    store.write(make_vote(0))
    metrics = store.store.metrics
    assert metrics.wal_bytes >= 1000 * 4096  # Preallocated at startup.
    assert metrics.size_bytes > 0
    store.close()  # Metrics are updated only after `on_durable`.
    assert (metrics.rows_written, metrics.commits) == (1, 1)
    assert metrics.bytes_written > 30


def test_callbacks_are_dispatched_through_call_from_thread(tmp_path: Path) -> None:
    create(tmp_path, CLUSTER, NODE)
    calls: list[tuple[Any, ...]] = []
    arrived = Event()

    def call_from_thread(function: Any, *arguments: Any) -> None:
        calls.append((function, *arguments))
        arrived.set()

    def fail_if_called(_: object) -> None:
        raise AssertionError("called in the writer thread")

    store = SqliteStore(
        tmp_path,
        CLUSTER,
        NODE,
        callbacks=StoreCallbacks(
            call_from_thread=call_from_thread,
            on_durable=fail_if_called,
            on_full=fail_if_called,
            on_failed=fail_if_called,
        ),
    )
    store.start().result(TIMEOUT_S)
    store.submit(1, [make_vote(0)])
    store.flush()
    assert arrived.wait(TIMEOUT_S)
    store.close()
    assert store.join(TIMEOUT_S)
    assert calls == [(fail_if_called, 1)]


def query_rows(path: Path, query: str) -> list[tuple[Any, ...]]:
    connection = sqlite3.connect(path / DATABASE_FILE)
    try:
        return connection.execute(query).fetchall()
    finally:
        connection.close()


def test_file_id_changes_on_copy_but_not_on_rename(tmp_path: Path) -> None:
    original, copy = tmp_path / "node.db", tmp_path / "copy"
    original.write_bytes(b"rows")
    file_id = get_file_id(original)
    shutil.copy2(original, copy)
    assert get_file_id(copy) != file_id
    assert get_file_id(original.rename(tmp_path / "renamed")) == file_id
