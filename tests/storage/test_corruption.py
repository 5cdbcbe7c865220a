"""Tests that file corruption never silently loses or invents an acknowledged record.

[rules 51 to 53; scenarios 42 to 46, 50, 51]
"""

import shutil
import sqlite3
import struct
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from paxos_twisted.consensus.records import LogRecord, PromiseRecord, SnapshotChunkRecord, SnapshotCompleteRecord
from paxos_twisted.storage.directory import DATABASE_FILE, WAL_FILE, read_metadata
from paxos_twisted.storage.errors import StorageCorruptError
from paxos_twisted.storage.recovery import RecoveryResult
from paxos_twisted.storage.verify import open_log, verify_store
from tests.storage.stores import CLUSTER, NODE, StoreHarness, create_store, make_snapshot, make_vote

RECORDS: list[LogRecord] = [
    PromiseRecord(3001) if number % 5 == 0 else make_vote(number * 10, size=20 + 211 * number % 6000)
    for number in range(1, 41)
]
"""Records 1 to 40, ranging from a few bytes to more than a page."""

FRAME_HEADER_BYTES = 24
FRAME_BYTES = FRAME_HEADER_BYTES + 4096


class DiskImage:
    """A copy of a data directory that tests can corrupt."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def recover(self) -> RecoveryResult:
        with closing(open_log(self.path)) as connection:
            return verify_store(self.path, connection, CLUSTER, NODE).recovered

    def flip(self, name: str, bit: int) -> None:
        data = bytearray((self.path / name).read_bytes())
        data[bit // 8] ^= 1 << bit % 8
        (self.path / name).write_bytes(data)

    def frames(self) -> list[tuple[int, bool]]:
        """Return the `(offset, is_commit)` of each WAL frame written since the last checkpoint."""
        wal = (self.path / WAL_FILE).read_bytes()
        salts, wal_frames = wal[16:24], []
        for start in range(32, len(wal) - FRAME_BYTES + 1, FRAME_BYTES):
            if wal[start + 8 : start + 16] != salts:
                break
            wal_frames.append((start, struct.unpack_from(">I", wal, start + 4)[0] != 0))
        return wal_frames

    def used_pages(self) -> list[int]:
        """Return the offsets of the database pages that are not almost entirely zero."""
        database = (self.path / DATABASE_FILE).read_bytes()
        return [start for start in range(0, len(database), 4096) if database.count(0, start, start + 4096) < 4080]


@pytest.fixture(scope="module")
def killed_dir(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the directory of a node killed after 40 records and a snapshot, all still in the WAL."""
    base = tmp_path_factory.mktemp("killed")
    store = create_store(base / "data")
    for record in RECORDS[:20]:
        store.write(record)
    store.write(*make_snapshot(55))
    for record in RECORDS[20:]:
        store.write(record)
    shutil.copytree(base / "data", base / "image")
    store.close()
    return base / "image"


@pytest.fixture(scope="module")
def stopped_dir(killed_dir: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a copy of `killed_dir` after a clean shutdown has checkpointed the WAL."""
    path = tmp_path_factory.mktemp("stopped") / "data"
    shutil.copytree(killed_dir, path)
    store = StoreHarness(path)
    store.open()
    store.close()
    return path


@pytest.fixture
def image(killed_dir: Path, tmp_path: Path) -> DiskImage:
    shutil.copytree(killed_dir, tmp_path / "data")
    return DiskImage(tmp_path / "data")


@contextmanager
def copy_image(path: Path) -> Iterator[DiskImage]:
    with TemporaryDirectory() as name:
        shutil.copytree(path, Path(name) / "data")
        yield DiskImage(Path(name) / "data")


def group_by_transaction(frames: list[tuple[int, bool]]) -> list[list[int]]:
    """Group frame offsets by transaction."""
    groups: list[list[int]] = [[]]
    for start, is_commit in frames:
        groups[-1].append(start)
        if is_commit:
            groups.append([])
    return groups[:-1]


def test_killed_node_recovers_all_records(image: DiskImage) -> None:
    assert len(group_by_transaction(image.frames())) == 41
    recovered = image.recover()
    assert recovered.records == RECORDS
    assert (recovered.findings, recovered.lost_headers, recovered.last_seq) == ([], [], 40)
    assert recovered.snapshot is not None


def assert_rejected_unchanged(image: DiskImage, text: str) -> None:
    """Open the directory as a starting node does, and check that it is rejected and kept for diagnosis."""
    files = {name: (image.path / name).read_bytes() for name in (DATABASE_FILE, WAL_FILE)}
    read_metadata(image.path)
    with pytest.raises(StorageCorruptError, match=text):
        image.recover()
    assert all((image.path / name).read_bytes() == data for name, data in files.items())


FRAME_OFFSETS = [0, 4, 8, 16, 20, FRAME_HEADER_BYTES, FRAME_HEADER_BYTES + 2000]


@pytest.mark.parametrize("transaction_index", [0, 20, 38])
@pytest.mark.parametrize("offset", FRAME_OFFSETS)
def test_corrupt_wal_frame_is_not_taken_for_torn_write(image: DiskImage, transaction_index: int, offset: int) -> None:
    image.flip(WAL_FILE, (group_by_transaction(image.frames())[transaction_index][-1] + offset) * 8)
    assert_rejected_unchanged(image, r"frame \d+ of node.db-wal is corrupt")


def test_one_later_transaction_reveals_corrupt_page(image: DiskImage) -> None:
    image.flip(WAL_FILE, (group_by_transaction(image.frames())[-2][-1] + 2000) * 8)
    assert_rejected_unchanged(image, "node.db-wal is corrupt")


@pytest.mark.parametrize("offset", range(3, 32, 4))
def test_corrupt_wal_header_is_not_taken_for_empty_wal(image: DiskImage, offset: int) -> None:
    image.flip(WAL_FILE, offset * 8)
    assert_rejected_unchanged(image, "the header of node.db-wal is corrupt")


@pytest.mark.parametrize("block", [0, 1, 30])
def test_zeroed_wal_block_is_detected(image: DiskImage, block: int) -> None:
    with (image.path / WAL_FILE).open("r+b") as wal:
        wal.seek(block * 4096)
        wal.write(bytes(4096))
    assert_rejected_unchanged(image, "node.db-wal is corrupt")


def test_stale_commit_flag_in_torn_frame_header_is_not_a_transaction(tmp_path: Path) -> None:
    """The sector that ends with the flag keeps its old contents, while the rest of the header is written."""
    store = create_store(tmp_path / "data")
    store.write(RECORDS[0])
    store.write(make_vote(0, size=70 * 4096))
    with copy_image(tmp_path / "data") as image:
        store.close()
        start = next(start for start in group_by_transaction(image.frames())[-1] if (start + 8) % 512 == 0)
        image.flip(WAL_FILE, (start + 7) * 8)
        assert image.recover().records == RECORDS[:1]


@pytest.mark.parametrize("offset", FRAME_OFFSETS[2:])
def test_torn_last_transaction_is_discarded(image: DiskImage, offset: int) -> None:
    image.flip(WAL_FILE, (group_by_transaction(image.frames())[-1][0] + offset) * 8)
    recovered = image.recover()
    assert (recovered.records, recovered.findings) == (RECORDS[:-1], [])


def corrupt_rows(path: Path, *seqs: int) -> None:
    connection = sqlite3.connect(path / DATABASE_FILE)
    for seq in seqs:
        (row,) = connection.execute("SELECT row FROM log WHERE seq = ?", (seq,)).fetchone()
        connection.execute("UPDATE log SET row = ? WHERE seq = ?", (row[:5] + bytes([row[5] ^ 16]) + row[6:], seq))
    connection.commit()
    connection.close()


def test_corrupt_row_is_reported_lost_and_store_stays_writable(stopped_dir: Path, tmp_path: Path) -> None:
    shutil.copytree(stopped_dir, tmp_path / "data")
    corrupt_rows(tmp_path / "data", 7, 40)
    store = StoreHarness(tmp_path / "data")
    recovered = store.open()
    assert recovered.lost_headers == [RECORDS[6].header, RECORDS[39].header]
    assert len(recovered.records) == 38
    store.write(make_vote(900))
    store.close()
    recovered = DiskImage(tmp_path / "data").recover()
    assert recovered.records[-1] == make_vote(900)
    assert recovered.lost_headers == [RECORDS[6].header, RECORDS[39].header]


def test_adjacent_corrupt_rows_are_unrecoverable(stopped_dir: Path, tmp_path: Path) -> None:
    shutil.copytree(stopped_dir, tmp_path / "data")
    corrupt_rows(tmp_path / "data", 7, 8)
    with pytest.raises(StorageCorruptError, match="neither record 7 nor the copy of its header can be read"):
        StoreHarness(tmp_path / "data").open()


def assert_recovery_is_safe(image: DiskImage) -> str:
    """Assert that recovery either fails or accounts for every record as read or lost."""
    try:
        recovered = image.recover()
    except StorageCorruptError:
        return "rejected"
    assert recovered.last_seq == 40
    unread = iter(recovered.records)
    lost = iter(recovered.lost_headers)
    current = next(unread, None)
    for record in RECORDS:
        if record == current:
            current = next(unread, None)
        else:
            assert next(lost) == record.header
    assert current is None
    assert next(lost, None) is None
    assert len(recovered.findings) == len(recovered.lost_headers) + (recovered.lost_snapshot_slot is not None)
    if recovered.lost_snapshot_slot is None:
        *chunks, snapshot_record = make_snapshot(55)
        assert isinstance(snapshot_record, SnapshotCompleteRecord)
        assert recovered.snapshot == snapshot_record
        assert recovered.chunks == [chunk.data for chunk in chunks if isinstance(chunk, SnapshotChunkRecord)]
    return "recoverable" if recovered.findings else "untouched"


def test_non_utf8_schema_is_reported_as_corruption(stopped_dir: Path) -> None:
    """SQLite quotes the schema in its error message, which then cannot be decoded either."""
    with copy_image(stopped_dir) as image:
        image.flip(DATABASE_FILE, 4096 * 8 - 1)  # The first page ends with the first CREATE TABLE statement.
        with pytest.raises(StorageCorruptError, match=r"node\.db is corrupt"):
            image.recover()


@pytest.mark.stage("checks")
@settings(max_examples=60)
@given(data=st.data())
def test_any_bit_flip_in_database_is_safe(stopped_dir: Path, data: st.DataObject) -> None:
    with copy_image(stopped_dir) as image:
        # Most of the file is free pages left by WAL preallocation.
        image.flip(
            DATABASE_FILE, data.draw(st.sampled_from(image.used_pages())) * 8 + data.draw(st.integers(0, 4096 * 8 - 1))
        )
        assert_recovery_is_safe(image)


@pytest.mark.stage("checks")
@settings(max_examples=60)
@given(data=st.data())
def test_any_bit_flip_before_last_transactions_is_detected(killed_dir: Path, data: st.DataObject) -> None:
    with copy_image(killed_dir) as image:
        starts = [start for transaction in group_by_transaction(image.frames())[:-3] for start in transaction]
        image.flip(WAL_FILE, data.draw(st.sampled_from(starts)) * 8 + data.draw(st.integers(0, FRAME_BYTES * 8 - 1)))
        assert_rejected_unchanged(image, "node.db-wal is corrupt")


@settings(max_examples=30)
@given(data=st.data())
def test_lost_page_write_is_safe(stopped_dir: Path, data: st.DataObject) -> None:
    """A lost or misdirected write leaves a page with zeros or with another page's contents."""
    with copy_image(stopped_dir) as image:
        database = bytearray((image.path / DATABASE_FILE).read_bytes())
        pages = len(database) // 4096
        page = data.draw(st.integers(0, pages - 1))
        other = data.draw(st.integers(0, pages))
        contents = bytes(4096) if other == pages else database[other * 4096 : other * 4096 + 4096]
        database[page * 4096 : page * 4096 + 4096] = contents
        (image.path / DATABASE_FILE).write_bytes(database)
        assert_recovery_is_safe(image)
