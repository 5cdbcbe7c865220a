"""The store on a real disk: order, group commit, a full or failing disk, truncation, whose directory it is."""

import shutil
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from queue import SimpleQueue
from threading import Event
from typing import Any

import msgspec
import pytest

from paxos_twisted.common.format_version import NEWEST
from paxos_twisted.common.limits import BALLAST_BYTES, DISK_FULL_BYTES, DISK_RESERVE_BYTES, LIMITS, PIECE_READS_MAX
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.node_metadata import Standing
from paxos_twisted.consensus.records import Promised, Reached, Record, SnapshotPiece, Truncated
from paxos_twisted.storage import database
from paxos_twisted.storage.checksum import About, seal_about
from paxos_twisted.storage.directory import (
    BALLAST,
    DATABASE,
    FirstState,
    Lock,
    create,
    enter_epoch,
    free_bytes_at,
    owner_of,
    place_of,
    size_of,
    told_by,
)
from paxos_twisted.storage.errors import StoreForeign, StoreLocked, StoreMissing, StoreNotEmpty, StoreOverflow
from paxos_twisted.storage.metrics import COMMIT_BUCKETS_S, StoreMetrics
from paxos_twisted.storage.sqlite_store import SqliteStore
from tests.storage.stores import (
    CLUSTER,
    NODE,
    PIECES,
    WAIT_S,
    Store,
    new_store,
    recovered_from,
    snapshot,
    sqlite_error,
    taken,
    voted,
)

BEGINNINGS = ("BEGIN", "INSERT INTO log")
"""Statements with which a transaction begins: one row alone is a transaction of one statement."""


class Faults:
    """Makes connections that do something at the beginning of each transaction (or at another statement): wait, fail,
    or run out of pages."""

    def __init__(self) -> None:
        self.gate = Event()
        self.gate.set()
        self.arrived = Event()
        self.errors: list[BaseException] = []
        self.free_pages: int | None = None
        """Real SQLITE_FULL: the database may only grow by this many pages."""
        self.attempts = 0
        self.on: str | tuple[str, ...] = BEGINNINGS
        faults = self

        class Connection(sqlite3.Connection):
            def execute(self, sql: str, *arguments: Any) -> sqlite3.Cursor:
                if sql.startswith(faults.on):
                    faults.attempts += 1
                    faults.arrived.set()
                    assert faults.gate.wait(WAIT_S)
                    if faults.errors:
                        raise faults.errors.pop(0)
                    (pages,) = super().execute("PRAGMA page_count").fetchone()
                    limit = 2**30 if faults.free_pages is None else pages + faults.free_pages
                    super().execute(f"PRAGMA max_page_count = {limit}").fetchone()
                return super().execute(sql, *arguments)

        self.connection = Connection


def test_what_was_written_comes_back_in_order(tmp_path: Path) -> None:
    store = new_store(tmp_path)
    records = [voted(slot) for slot in range(0, 1000, 10)]
    for number in range(0, 100, 10):
        store.submit(Promised(number), *records[number : number + 10])
    store.wait(10)
    assert (store.store.queued_bytes, store.store.queued_writes) == (0, 0)
    assert store.store.durable_seq == 110
    store.close()
    recovered = recovered_from(tmp_path)
    assert [record for record in recovered.records if not isinstance(record, Promised)] == records
    assert recovered.records[::11] == [Promised(number) for number in range(0, 100, 10)]
    assert (recovered.last_seq, recovered.findings) == (110, [])


def test_everything_that_gathers_is_one_commit_and_one_call(tmp_path: Path) -> None:
    faults = Faults()
    store = new_store(tmp_path, connection=faults.connection)
    faults.gate.clear()
    faults.arrived.clear()
    store.submit(voted(0))
    assert faults.arrived.wait(WAIT_S)
    for slot in range(10, 100, 10):
        store.submit(voted(slot))
    assert store.store.queued_writes == 10
    faults.gate.set()
    assert store.wait(10) == [1, 10]
    store.close()
    assert store.store.metrics.commits == 2


def test_it_writes_when_it_is_told_to_and_before_it_closes(tmp_path: Path) -> None:
    store = new_store(tmp_path)
    store.store.submit(1, [voted(0)])
    store.store.submit(2, [voted(10)])
    assert store.store._queue.empty()
    assert store.store.queued_writes == 2
    store.store.hand_over()
    store.wait(2)
    store.store.submit(3, [voted(20)])
    store.close()
    assert recovered_from(tmp_path).last_seq == 3


def test_a_close_writes_what_was_submitted(tmp_path: Path) -> None:
    store = new_store(tmp_path)
    for slot in range(0, 500, 10):
        store.submit(voted(slot))
    closed = Event()
    store.store.close(closed.set)
    assert closed.wait(WAIT_S)
    assert store.store.join(WAIT_S)
    assert recovered_from(tmp_path).last_seq == 50
    store.submit(voted(500))  # nothing happens
    assert recovered_from(tmp_path).last_seq == 50
    assert sorted(entry.name for entry in tmp_path.iterdir()) == ["ballast", "lock", "node.db"]


def test_a_store_that_was_never_started_closes(tmp_path: Path) -> None:
    closed = Event()
    Store(tmp_path).store.close(closed.set)
    assert closed.is_set()


def test_a_first_start_is_explicit_and_happens_once(tmp_path: Path) -> None:
    with pytest.raises(StoreMissing, match="does not exist"):
        Store(tmp_path / "data").open()
    (tmp_path / "data").mkdir()
    with pytest.raises(StoreMissing, match=r"holds no log of a node .* its disk is lost"):
        Store(tmp_path / "data").open()
    refused = Store(tmp_path / "data")
    with pytest.raises(StoreMissing):
        refused.open()
    closed = Event()
    refused.store.close(closed.set)
    assert closed.wait(WAIT_S)
    identity = create(tmp_path / "new" / "data", CLUSTER, NODE)
    assert recovered_from(tmp_path / "new" / "data").identity == identity
    with pytest.raises(StoreNotEmpty, match=r"is not empty \(it holds ballast, node.db\)"):
        create(tmp_path / "new" / "data", CLUSTER, NODE)
    assert identity != create(tmp_path / "other", CLUSTER, NODE)


@pytest.mark.parametrize(
    ("about", "sentence"),
    [
        (About(NEWEST, "production", NODE, "5eed"), "belongs to cluster 'production', not to 'demo'"),
        (About(NEWEST, CLUSTER, NodeId(2), "5eed"), "belongs to node 2 of cluster 'demo', not to node 1"),
        (About(1, CLUSTER, NODE, "5eed"), "has format 1, which .* does not know any more: start the version that"),
        (About(99, CLUSTER, NODE, "5eed"), "has format 99, which .* does not know: use the newer version that"),
    ],
)
def test_the_directory_of_another_is_refused(tmp_path: Path, about: About, sentence: str) -> None:
    create(tmp_path, CLUSTER, NODE)
    connection = sqlite3.connect(tmp_path / DATABASE)
    connection.execute("UPDATE meta SET row = ? WHERE name = 'about'", (seal_about(about),))
    connection.commit()
    connection.close()
    with pytest.raises(StoreForeign, match=sentence):
        Store(tmp_path).open()


TERMS = {"engine": "multipaxos", "nodes": "1, 2, 3"}


@pytest.mark.parametrize("is_old", [False, True], ids=["new", "made before settings were noted down"])
def test_a_log_is_used_only_with_the_settings_it_was_written_with(tmp_path: Path, is_old: bool) -> None:
    new_store(tmp_path, **({} if is_old else {"terms": {**TERMS, "nodes": "1, 2, 7"}})).close()
    for _ in range(2):  # the nodes are free until the founders are noted down
        store = Store(tmp_path, terms=TERMS)
        store.open()
        store.write(Standing(founders=tuple((NodeId(node), "a") for node in (1, 2, 3))))
        store.close()
    with pytest.raises(StoreForeign, match=r"written with nodes 1, 2, 3 \(the configuration says 1, 2, 3, 4, 5\)"):
        Store(tmp_path, terms={**TERMS, "nodes": "1, 2, 3, 4, 5"}).open()
    assert recovered_from(tmp_path).findings == []


def test_a_full_disk_does_not_keep_a_node_from_starting_because_of_its_settings(tmp_path: Path) -> None:
    new_store(tmp_path).close()
    faults = Faults()
    faults.on = "INSERT OR REPLACE INTO meta"
    faults.errors.append(sqlite_error("full", sqlite3.SQLITE_FULL))
    store = Store(tmp_path, terms=TERMS, connection=faults.connection)
    store.open()
    store.close()
    assert faults.attempts == 1


def test_two_processes_never_use_one_directory(tmp_path: Path) -> None:
    create(tmp_path, CLUSTER, NODE)
    assert owner_of(tmp_path) is None
    lock = Lock(tmp_path)
    with pytest.raises(StoreLocked, match="is in use by process"):
        Store(tmp_path).open()
    assert owner_of(tmp_path) is not None
    lock.release()
    recovered_from(tmp_path)


# A full disk. [rule 54]

NO_SPACE = """
import resource, sys
from pathlib import Path
from tests.storage.stores import Store
resource.setrlimit(resource.RLIMIT_FSIZE, (4096, 4096))  # no file can grow
print(len(Store(Path(sys.argv[1]), free_bytes=lambda _: 0).open().records))
"""


def test_a_killed_node_finds_its_log_where_no_file_can_grow(tmp_path: Path) -> None:
    store = new_store(tmp_path / "live")
    store.write(*map(voted, range(0, 500, 10)))
    shutil.copytree(tmp_path / "live", tmp_path / "killed")
    store.close()
    command = [sys.executable, "-c", NO_SPACE, str(tmp_path / "killed")]
    found = subprocess.run(command, capture_output=True, text=True, check=False, cwd=Path(__file__).parent)
    assert (found.stdout, found.stderr) == ("50\n", "")


def test_sqlite_out_of_pages_keeps_everything_and_resumes(tmp_path: Path) -> None:
    faults = Faults()
    store = new_store(tmp_path, connection=faults.connection)
    store.write(voted(0))
    faults.free_pages = 0
    big = [voted(slot, size=5000) for slot in range(10, 20_000, 10)]  # more than the free pages inside the file
    for record in big:
        store.submit(record)
    assert store.full.get(timeout=WAIT_S) is True
    assert store.store.is_full
    before = faults.attempts
    while faults.attempts < before + 3:  # it tries again by itself
        faults.arrived.clear()
        assert faults.arrived.wait(WAIT_S)
    store.submit(voted(20_000))
    faults.free_pages = None
    assert store.full.get(timeout=WAIT_S) is False
    seen = store.wait(store.write_no)
    assert seen == sorted(seen)
    assert store.failed.empty()
    store.close()
    assert recovered_from(tmp_path).records == [voted(0), *big, voted(20_000)]


def test_a_disk_that_is_full_from_the_start_is_said_to_be(tmp_path: Path) -> None:
    free = [10]
    store = new_store(tmp_path, free_bytes=lambda _: free[0], reserve_bytes=1000)
    assert store.full.get(timeout=WAIT_S) is True
    free[0] = 2000
    assert store.full.get(timeout=WAIT_S) is False
    store.write(voted(0))
    store.close()


def test_too_little_free_space_counts_as_full_before_anything_is_written(tmp_path: Path) -> None:
    free = [10_000_000]
    store = new_store(tmp_path, reserve_bytes=1000, free_bytes=lambda _: free[0], space_check_s=0.0)
    store.write(voted(0))
    free[0] = 999
    store.submit(voted(10))
    assert store.full.get(timeout=WAIT_S) is True
    assert store.durable.empty()
    assert store.read_piece(5, 0) is None  # peers are still answered
    free[0] = 1000
    store.wait(2)
    assert store.full.get(timeout=WAIT_S) is False
    assert store.store.metrics.free_bytes == 1000
    store.close()


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of its own, a little larger than what a node wants to be free."""
    mount = ["mount", "-t", "tmpfs", "-o", f"size={DISK_RESERVE_BYTES + 32 * 2**20}", "tmpfs", str(tmp_path)]
    if subprocess.run(mount, capture_output=True, check=False).returncode:
        pytest.skip("no file system can be mounted here")
    yield tmp_path
    subprocess.run(["umount", "--lazy", tmp_path], check=True)


def fill(disk: Path) -> None:
    with suppress(OSError), (disk / "greedy").open("ab", buffering=0) as greedy:
        while greedy.write(bytes(2**20)):
            pass


@pytest.mark.requires("mount", root=True)
def test_the_log_goes_on_when_another_program_takes_all_space_again_and_again(small_disk: Path) -> None:
    """Also after a clean stop, which deletes the write-ahead file; and with nothing in the file `lock`."""
    data = small_disk / "data"
    store = new_store(data)
    store.write(Standing(epoch=1))
    store.close()
    (data / "lock").write_text("")
    fill(small_disk)
    assert told_by(data)[1].epoch == 1
    store = Store(data, reserve_bytes=DISK_FULL_BYTES, space_check_s=0.0)
    store.open()
    records = [voted(slot, size=20_000 if slot > 5000 else 30) for slot in range(0, 10_000, 10)]
    for record in records:
        fill(small_disk)
        store.write(record)
    assert store.full.empty()
    assert size_of(data / BALLAST) < BALLAST_BYTES
    (small_disk / "greedy").unlink()
    store.write(voted(10_000))
    assert size_of(data / BALLAST) == BALLAST_BYTES
    store.close()
    assert recovered_from(data).records == [*records, voted(10_000)]


def too_large(disk: Path) -> FirstState:
    """SQLite has room for it in the write-ahead file. It says nothing when it closes, and cannot copy it from there."""
    pieces = [msgspec.msgpack.encode([(0, 1, bytes(2**20))])] * (free_bytes_at(disk) * 2 // 3 // 2**20)
    return FirstState(taken(7, pieces), pieces)


@pytest.mark.requires("mount", root=True)
def test_a_restore_without_room_says_so(small_disk: Path) -> None:
    with pytest.raises(sqlite3.Error, match="disk is full"):
        create(small_disk / "data", CLUSTER, NODE, too_large(small_disk))


@pytest.mark.requires("mount", root=True)
def test_half_a_log_never_replaces_the_old_one(small_disk: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def note_with_room(*given: Any, note: Any = database.note) -> None:
        (small_disk / "other").unlink()
        note(*given)

    data = small_disk / "data"
    store = new_store(data)
    store.write(voted(0))
    store.close()
    (small_disk / "other").write_bytes(bytes(2**20))
    (data / BALLAST).unlink()
    monkeypatch.setattr(database, "note", note_with_room)
    with suppress(sqlite3.Error):
        enter_epoch(data, CLUSTER, NODE, "same", Standing(epoch=1), too_large(small_disk))
    assert recovered_from(data).records == [voted(0)]


def test_an_idle_store_notices_that_there_is_room_again(tmp_path: Path) -> None:
    """With little room writes are refused before they come here, so no write would ever find out."""
    free = [10_000]
    looks: SimpleQueue[int] = SimpleQueue()

    def look(path: Path) -> int:
        looks.put(found := free[0])
        return found

    store = new_store(tmp_path, free_bytes=look, space_check_s=0.0)
    store.write(voted(0))
    free[0] = 10**9
    while looks.get(timeout=WAIT_S) != 10**9:
        pass
    store.close()
    assert store.store.room_bytes >= 10**9


def test_free_space_is_not_looked_at_for_each_commit(tmp_path: Path) -> None:
    looks: list[Path] = []
    store = new_store(tmp_path, free_bytes=lambda path: looks.append(path) or 10**9, space_check_s=3600.0)
    for slot in range(0, 100, 10):
        store.write(voted(slot))
    assert len(looks) == 2  # at the start, and before the first commit
    store.close()


def test_a_store_that_is_closed_while_the_disk_is_full_ends(tmp_path: Path) -> None:
    faults = Faults()
    store = new_store(tmp_path, connection=faults.connection)
    store.write(voted(0))
    faults.errors = [sqlite_error("database or disk is full", sqlite3.SQLITE_FULL)] * 10_000
    store.submit(voted(10))
    assert store.full.get(timeout=WAIT_S) is True
    store.close()
    assert store.failed.empty()
    assert recovered_from(tmp_path).records == [voted(0)]


# A failing disk. [rule 50]


@pytest.mark.parametrize(
    ("on", "records", "error"),
    [
        pytest.param(BEGINNINGS, 2, sqlite_error("disk I/O error", sqlite3.SQLITE_IOERR), id="a failed write"),
        pytest.param(BEGINNINGS, 1, sqlite_error("disk I/O error", sqlite3.SQLITE_IOERR), id="a failed write of a row"),
        pytest.param("COMMIT", 2, sqlite_error("disk I/O error", sqlite3.SQLITE_IOERR_FSYNC), id="a failed sync"),
        pytest.param("COMMIT", 2, sqlite_error("malformed", sqlite3.SQLITE_CORRUPT), id="damage found while writing"),
        pytest.param(BEGINNINGS, 1, OSError(5, "Input/output error"), id="an error of the system"),
    ],
)
def test_a_failure_is_final(tmp_path: Path, on: str | tuple[str, ...], records: int, error: BaseException) -> None:
    faults = Faults()
    faults.on = on
    store = new_store(tmp_path, connection=faults.connection)
    store.write(voted(0))
    faults.errors = [error]
    store.submit(*(voted(slot) for slot in range(10, 10 + 10 * records, 10)))
    assert store.failed.get(timeout=WAIT_S) is error
    assert store.store.join(WAIT_S)
    attempts = faults.attempts
    store.submit(voted(20))
    assert store.read_piece(5, 0) is None
    assert store.store.is_failed
    assert store.durable.empty()
    assert faults.attempts == attempts
    closed = Event()
    store.store.close(closed.set)
    assert closed.is_set()


def test_a_failed_checkpoint_stops_the_node_too(tmp_path: Path) -> None:
    """SQLite's own checkpoints would keep such an error to themselves."""
    faults = Faults()
    store = new_store(tmp_path, connection=faults.connection)
    faults.on = "PRAGMA wal_checkpoint"
    faults.errors = [sqlite_error("disk I/O error", sqlite3.SQLITE_IOERR_FSYNC)]
    for slot in range(60):
        store.submit(voted(slot, count=1, size=100_000))
    assert isinstance(store.failed.get(timeout=WAIT_S), sqlite3.OperationalError)
    assert store.store.join(WAIT_S)


def test_nodes_that_write_the_same_copy_their_write_ahead_files_at_different_times(tmp_path: Path) -> None:
    """Each commit waits for that, and a majority of them for a client's answer."""
    written = []
    for node in (1, 2, 3):
        (tmp_path / str(node)).mkdir()
        faults = Faults()
        store = new_store(tmp_path / str(node), NodeId(node), connection=faults.connection)
        faults.on = "PRAGMA wal_checkpoint"
        slot = 0
        while not faults.attempts:
            store.write(voted(slot, count=1, size=100_000))
            store.write(Promised(slot))  # behind the checkpoint, if there was one
            slot += 1
        written.append(slot)
        store.close()
    assert sorted(written) == pytest.approx([11, 22, 33], abs=2)


def test_an_assertion_in_the_thread_stops_the_node(tmp_path: Path) -> None:
    store = new_store(tmp_path)
    store.submit(Truncated(5))
    assert isinstance(store.failed.get(timeout=WAIT_S), AssertionError)
    assert store.store.join(WAIT_S)


# Bounds.


def test_more_than_the_bound_is_not_taken(tmp_path: Path) -> None:
    store = Store(tmp_path)  # not started: nothing leaves the queue
    half = SnapshotPiece(5, 0, bytes(LIMITS.writes_queued_bytes // 2))
    store.submit(half)
    with pytest.raises(StoreOverflow):
        store.submit(half, half)
    assert store.store.queued_bytes < LIMITS.writes_queued_bytes
    store.submit(voted(0))


def test_more_reads_than_the_bound_are_answered_at_once(tmp_path: Path) -> None:
    store = Store(tmp_path)
    answers: list[bytes | None] = []
    for index in range(PIECE_READS_MAX + 2):
        store.store.read_piece(5, index, answers.append)
    assert answers == [None, None]


def test_a_long_queue_becomes_several_commits(tmp_path: Path) -> None:
    create(tmp_path, CLUSTER, NODE)
    store = Store(tmp_path)
    for slot in range(20):
        store.submit(voted(slot, count=1, size=1_000_000))
    store.open()
    store.wait(20)
    assert 5 <= store.store.metrics.commits <= 7
    store.close()


def test_a_log_without_any_record_left_still_knows_how_far_it_went(tmp_path: Path) -> None:
    store = new_store(tmp_path)
    store.write(voted(0), *snapshot(99))
    store.write(Truncated(99))
    store.close()
    recovered = recovered_from(tmp_path)
    assert (recovered.last_seq, recovered.records, recovered.findings) == (1, [], [])
    store = Store(tmp_path)
    store.open()
    store.write(voted(100))
    store.close()
    recovered = recovered_from(tmp_path)
    assert (recovered.last_seq, recovered.records, recovered.findings) == (2, [voted(100)], [])


def test_truncation_keeps_the_file_small(tmp_path: Path) -> None:
    store = new_store(tmp_path)
    database = tmp_path / DATABASE
    sizes = []
    slot = 0
    for _ in range(12):
        for _ in range(60):
            store.submit(*(voted(slot + run, size=1000) for run in range(0, 100, 10)))
            slot += 100
        repeated: list[Record] = [Promised(3001), Reached(slot - 1)]
        store.submit(*snapshot(slot - 1))
        store.submit(*repeated, Truncated(slot - 1))
        store.wait(store.write_no)
        store.wait_until_tidy()
        sizes.append(database.stat().st_size)
    store.close()
    assert sizes[-1] == sizes[3]
    recovered = recovered_from(tmp_path)
    assert recovered.records == repeated
    assert recovered.last_seq == 12 * 602
    assert recovered.snapshot == taken(slot - 1)


def test_old_rows_go_without_further_load(tmp_path: Path) -> None:
    store = new_store(tmp_path)
    for slot in range(0, 100_000, 10):
        store.submit(voted(slot))
    store.submit(*snapshot(99_999))
    store.submit(Promised(3001), Truncated(99_999))
    store.wait(store.write_no)
    written = store.store.metrics.commits  # one or several, as the thread happened to be woken
    for _ in range(10_000):
        if store.store.metrics.commits > written + 10_000 // LIMITS.truncate_rows:
            break
        store.read_piece(99_999, 0)  # once around the thread's loop
    store.close()
    recovered = recovered_from(tmp_path)
    assert recovered.records[-1] == Promised(3001)
    assert len(recovered.records) <= LIMITS.truncate_rows + 1


# Snapshots.


def test_pieces_of_the_durable_snapshot_are_read(tmp_path: Path) -> None:
    store = new_store(tmp_path)
    store.write(*snapshot(5))
    assert [store.read_piece(5, index) for index in range(3)] == [*PIECES, None]
    assert store.read_piece(4, 0) is None
    store.write(*snapshot(9, PIECES[:1]))
    assert store.read_piece(5, 0) is None
    assert store.read_piece(9, 0) == PIECES[0]
    store.close()
    recovered = recovered_from(tmp_path)
    assert (recovered.snapshot, recovered.pieces) == (taken(9, PIECES[:1]), [PIECES[0]])


def test_an_unfinished_snapshot_does_not_count_and_is_cleared_away(tmp_path: Path) -> None:
    store = new_store(tmp_path)
    store.write(*snapshot(5))
    store.write(SnapshotPiece(9, 0, PIECES[0]))
    store.close()
    recovered = recovered_from(tmp_path)
    assert (recovered.snapshot, recovered.findings) == (taken(5), [])
    assert rows_in(tmp_path, "SELECT slot, idx FROM pieces") == [(5, 0), (5, 1)]


def test_a_rotten_piece_is_not_sent(tmp_path: Path) -> None:
    store = new_store(tmp_path)
    store.write(*snapshot(5))
    store.close()
    connection = sqlite3.connect(tmp_path / DATABASE)
    connection.execute("UPDATE pieces SET data = x'00' WHERE idx = 1")
    connection.commit()
    connection.close()
    store = Store(tmp_path)
    recovered = store.open()
    assert (recovered.snapshot, recovered.snapshot_lost) == (None, 5)
    assert store.read_piece(5, 0) == PIECES[0]
    assert store.read_piece(5, 1) is None
    assert store.store.metrics.rotten_pieces == 1
    store.write(*snapshot(5))  # a peer has sent it
    store.close()
    assert recovered_from(tmp_path).findings == []


# Metrics.


def test_commit_times_fall_into_their_buckets() -> None:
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


def test_the_file_sizes_are_known(tmp_path: Path) -> None:
    store = new_store(tmp_path, space_check_s=0.0)
    store.write(voted(0))
    metrics = store.store.metrics
    assert metrics.wal_bytes >= 1000 * 4096  # grown at the start
    assert metrics.size_bytes > 0
    store.close()  # a write is counted after those who wait for it are told
    assert (metrics.rows_written, metrics.commits) == (1, 1)
    assert metrics.bytes_written > 30


def test_callbacks_arrive_through_the_given_door_only(tmp_path: Path) -> None:
    create(tmp_path, CLUSTER, NODE)
    calls: list[tuple[Any, ...]] = []
    arrived = Event()

    def call_from_thread(function: Any, *arguments: Any) -> None:
        calls.append((function, *arguments))
        arrived.set()

    def never(_: object) -> None:
        raise AssertionError("called in the writer thread")

    store = SqliteStore(
        tmp_path, CLUSTER, NODE, call_from_thread=call_from_thread, on_durable=never, on_full=never, on_failed=never
    )
    store.start().result(WAIT_S)
    store.submit(1, [voted(0)])
    store.hand_over()
    assert arrived.wait(WAIT_S)
    store.close()
    assert store.join(WAIT_S)
    assert calls == [(never, 1)]


def rows_in(path: Path, query: str) -> list[tuple[Any, ...]]:
    connection = sqlite3.connect(path / DATABASE)
    try:
        return connection.execute(query).fetchall()
    finally:
        connection.close()


def test_a_copy_of_a_file_is_another_file_and_a_renamed_one_is_not(tmp_path: Path) -> None:
    original, copy = tmp_path / "node.db", tmp_path / "copy"
    original.write_bytes(b"rows")
    place = place_of(original)
    shutil.copy2(original, copy)
    assert place_of(copy) != place
    assert place_of(original.rename(tmp_path / "renamed")) == place
