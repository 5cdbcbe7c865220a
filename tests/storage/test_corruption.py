"""Tests that file corruption never silently loses or invents an acknowledged record.

[rules 51 to 53]
"""

import os
import shutil
import sqlite3
import struct
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from paxos_twisted.consensus.node_metadata import NodeMetadata
from paxos_twisted.consensus.records import (
    LogRecord,
    PromiseRecord,
    Record,
    SnapshotChunkRecord,
    SnapshotCompleteRecord,
)
from paxos_twisted.storage.checksum import ChecksumCodec
from paxos_twisted.storage.directory import (
    BALLAST_FILE,
    DATABASE_FILE,
    LAST_COMMIT_FILE,
    LOCK_FILE,
    WAL_FILE,
    create,
    read_metadata,
)
from paxos_twisted.storage.errors import StorageCorruptError
from paxos_twisted.storage.recovery import RecoveryResult
from paxos_twisted.storage.verify import open_log, verify_store
from tests.example_counts import scale_examples
from tests.storage.stores import CLUSTER, NODE, StoreHarness, create_store, make_small_store, make_snapshot, make_vote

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

    def read_files(self) -> dict[str, bytes]:
        return {file.name: file.read_bytes() for file in self.path.iterdir() if file.name != LOCK_FILE}

    def execute(self, statement: str, *parameters: object) -> list[tuple[Any, ...]]:
        with closing(sqlite3.connect(self.path / DATABASE_FILE, isolation_level=None)) as connection:
            return connection.execute(statement, parameters).fetchall()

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


def copy_directory(source: Path, target: Path) -> DiskImage:
    """Copy a data directory without its ballast. If the store is open, the copy is what `kill -9` would leave."""
    return DiskImage(shutil.copytree(source, target, ignore=shutil.ignore_patterns(BALLAST_FILE)))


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
    copy_directory(base / "data", base / "image")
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
    (path / BALLAST_FILE).unlink()
    return path


@pytest.fixture
def image(killed_dir: Path, tmp_path: Path) -> DiskImage:
    shutil.copytree(killed_dir, tmp_path / "data")
    return DiskImage(tmp_path / "data")


@contextmanager
def copy_image(path: Path) -> Iterator[DiskImage]:
    with TemporaryDirectory() as name:
        yield copy_directory(path, Path(name) / "data")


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
    files = image.read_files()
    read_metadata(image.path)
    with pytest.raises(StorageCorruptError, match=f"{text}.*still accept writes.*member apply.*intact node"):
        StoreHarness(image.path).open()
    assert image.read_files() == files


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
        (image.path / LAST_COMMIT_FILE).unlink()
        assert image.recover().records == RECORDS[:1]


LOST_COMMIT = "was durable, but the log ends at commit"


@pytest.mark.parametrize(
    "records",
    [[make_vote(0)], [NodeMetadata(fence_reason="stale")], make_snapshot(9)],
    ids=["vote", "metadata", "snapshot"],
)
def test_last_transaction_is_torn_only_until_it_is_reported(tmp_path: Path, records: list[Record]) -> None:
    create(tmp_path / "data", CLUSTER, NODE)
    images: list[DiskImage] = []
    store = make_small_store(
        tmp_path / "data", on_durable=lambda no: images.append(copy_directory(tmp_path / "data", tmp_path / str(no)))
    )
    with closing(store):
        store.open()
        store.write(PromiseRecord(5))
        store.write(*records)
    before, image = images
    image.flip(WAL_FILE, (image.frames()[-1][0] + 2000) * 8)
    assert_rejected_unchanged(image, LOST_COMMIT)

    shutil.copy(before.path / LAST_COMMIT_FILE, image.path)
    recovered = image.recover()
    assert (recovered.end_marker, recovered.findings) == (before.recover().end_marker, [])


@pytest.mark.parametrize("size", [None, 0, 32, 32 + FRAME_BYTES // 2, 32 + 30 * FRAME_BYTES])
def test_missing_or_truncated_wal_is_detected(image: DiskImage, size: int | None) -> None:
    if size is None:
        (image.path / WAL_FILE).unlink()
    else:
        os.truncate(image.path / WAL_FILE, size)
    assert_rejected_unchanged(image, LOST_COMMIT)


@pytest.mark.parametrize("size", [0, 1, 4096, 5 * 4096])
def test_truncated_database_keeps_its_wal(image: DiskImage, size: int) -> None:
    os.truncate(image.path / DATABASE_FILE, size)
    assert_rejected_unchanged(image, "node.db is (corrupt|truncated)")


def test_truncated_free_pages_are_detected(image: DiskImage) -> None:
    """Every row is readable, but SQLite would fail at the next checkpoint."""
    os.truncate(image.path / DATABASE_FILE, 100 * 4096)
    assert_rejected_unchanged(image, "node.db is truncated")


def write_and_kill(image: DiskImage, *records: Record) -> DiskImage:
    """Start a store on an image, write the records, and return a copy of the open directory."""
    with closing(make_small_store(image.path)) as store:
        store.open()
        if records:
            store.write(*records)
        return copy_directory(image.path, image.path.with_name(f"{image.path.name}+"))


@pytest.mark.parametrize("contents", [None, b"", bytes(20), b"\xff" * 20, b"\xff" * 100])
@pytest.mark.stage("checks")
def test_damaged_last_commit_file_is_ignored_and_rewritten(image: DiskImage, contents: bytes | None) -> None:
    file = image.path / LAST_COMMIT_FILE
    intact = file.read_bytes()
    file.unlink()
    if contents is not None:
        file.write_bytes(contents)
    restarted = write_and_kill(image)
    assert restarted.recover().records == RECORDS
    assert file.read_bytes().startswith(intact)
    restarted = write_and_kill(restarted, NodeMetadata(epoch=0, is_member=True))
    (restarted.path / WAL_FILE).unlink()
    assert_rejected_unchanged(restarted, LOST_COMMIT)


def remove_commit_number(image: DiskImage) -> None:
    """Leave the marker of a new database, and the `last_commit` file of the one that it has replaced."""
    recovered = image.recover()
    marker = msgspec.structs.replace(recovered.end_marker, commit_no=0, metadata_crc=0)
    row = ChecksumCodec(CLUSTER, NODE, recovered.storage_id).encode_end_marker(marker)
    image.execute("UPDATE log SET end_marker = ? WHERE seq = ?", row, marker.seq)


@pytest.mark.parametrize("has_last_commit", [False, True], ids=["restore", "new epoch"])
def test_new_database_is_protected_from_first_write(image: DiskImage, has_last_commit: bool) -> None:
    remove_commit_number(image)
    if not has_last_commit:
        (image.path / LAST_COMMIT_FILE).unlink()
    old_files = {name: data for name, data in image.read_files().items() if name == LAST_COMMIT_FILE}
    upgraded = write_and_kill(image, NodeMetadata(is_member=True))
    for name, data in old_files.items():  # A power loss can bring back the file of the previous epoch.
        (image.path / name).write_bytes(data)
    assert image.recover().records == upgraded.recover().records == RECORDS
    (upgraded.path / WAL_FILE).unlink()
    assert_rejected_unchanged(upgraded, LOST_COMMIT)


def test_older_database_without_commit_number_is_detected(image: DiskImage) -> None:
    remove_commit_number(image)
    older = (image.path / DATABASE_FILE).read_bytes()
    write_and_kill(image, PromiseRecord(4001))
    (image.path / DATABASE_FILE).write_bytes(older)
    assert_rejected_unchanged(image, LOST_COMMIT)


def test_stale_metadata_is_detected(image: DiskImage) -> None:
    """A lost page write leaves an older row with a valid checksum."""
    ((older,),) = image.execute("SELECT row FROM meta WHERE name = 'metadata'")
    write_and_kill(image, NodeMetadata(fence_reason="stale"))
    image.execute("UPDATE meta SET row = ? WHERE name = 'metadata'", older)
    assert_rejected_unchanged(image, "the node metadata and the log end marker disagree")


def test_metadata_under_corrupt_key_is_not_taken_for_new_node(image: DiskImage) -> None:
    remove_commit_number(image)
    image.execute("UPDATE meta SET name = 'metadatc' WHERE name = 'metadata'")
    assert_rejected_unchanged(image, "the node metadata has an invalid checksum")


def test_corrupt_chunk_index_is_detected(stopped_dir: Path) -> None:
    """SQLite's quick check does not compare an index with its table, and deleting the chunk would fail later."""
    with copy_image(stopped_dir) as image:
        ((page,),) = image.execute("SELECT rootpage FROM sqlite_master WHERE type = 'index'")
        image.flip(DATABASE_FILE, (page * 4096 - 1) * 8 + 3)  # The slot in the first entry.
        assert_rejected_unchanged(image, "node.db is corrupt")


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
@settings(max_examples=scale_examples(60))
@given(data=st.data())
def test_any_bit_flip_in_database_is_safe(stopped_dir: Path, data: st.DataObject) -> None:
    with copy_image(stopped_dir) as image:
        # Most of the file is free pages left by WAL preallocation.
        image.flip(
            DATABASE_FILE, data.draw(st.sampled_from(image.used_pages())) * 8 + data.draw(st.integers(0, 4096 * 8 - 1))
        )
        assert_recovery_is_safe(image)


@pytest.mark.stage("checks")
@settings(max_examples=scale_examples(60))
@given(data=st.data())
def test_any_bit_flip_in_wal_is_detected(killed_dir: Path, data: st.DataObject) -> None:
    with copy_image(killed_dir) as image:
        starts = [start for start, _ in image.frames()]
        image.flip(WAL_FILE, data.draw(st.sampled_from(starts)) * 8 + data.draw(st.integers(0, FRAME_BYTES * 8 - 1)))
        assert_rejected_unchanged(image, "node.db-wal")


@settings(max_examples=scale_examples(30))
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
