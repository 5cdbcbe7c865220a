"""Bits change in the files of a node: nothing acknowledged is forgotten, and nothing is invented.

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

from paxos_twisted.consensus.records import LogRecord, Promised, SnapshotPiece, SnapshotTaken
from paxos_twisted.storage.directory import DATABASE, WAL
from paxos_twisted.storage.errors import StorageCorrupt
from paxos_twisted.storage.recovery import Recovered
from paxos_twisted.storage.verify import examine, open_log
from tests.storage.stores import CLUSTER, NODE, Store, new_store, snapshot, voted

RECORDS: list[LogRecord] = [
    Promised(3001) if number % 5 == 0 else voted(number * 10, size=20 + 211 * number % 6000) for number in range(1, 41)
]
"""Records 1 to 40: small ones, and ones of more than a page."""

FRAME_HEADER = 24
FRAME = FRAME_HEADER + 4096


class Image:
    """A copy of the data directory of a node that was killed: what was committed is in the write-ahead file."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def examine(self) -> Recovered:
        with closing(open_log(self.path)) as connection:
            return examine(self.path, connection, CLUSTER, NODE).recovered

    def flip(self, name: str, bit: int) -> None:
        data = bytearray((self.path / name).read_bytes())
        data[bit // 8] ^= 1 << bit % 8
        (self.path / name).write_bytes(data)

    def frames(self) -> list[tuple[int, bool]]:
        """(where it starts, whether it ends a transaction) of each frame of the current round of the file."""
        wal = (self.path / WAL).read_bytes()
        salts, found = wal[16:24], []
        for start in range(32, len(wal) - FRAME + 1, FRAME):
            if wal[start + 8 : start + 16] != salts:
                break
            found.append((start, struct.unpack_from(">I", wal, start + 4)[0] != 0))
        return found

    def used_pages(self) -> list[int]:
        """Where the pages of the database start that hold more than the pointer of a free page."""
        database = (self.path / DATABASE).read_bytes()
        return [start for start in range(0, len(database), 4096) if database.count(0, start, start + 4096) < 4080]


@pytest.fixture(scope="module")
def killed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory of a node that was killed after 40 acknowledged records and a snapshot."""
    base = tmp_path_factory.mktemp("killed")
    store = new_store(base / "data")
    for record in RECORDS[:20]:
        store.write(record)
    store.write(*snapshot(55))
    for record in RECORDS[20:]:
        store.write(record)
    shutil.copytree(base / "data", base / "image")
    store.close()
    return base / "image"


@pytest.fixture(scope="module")
def stopped(killed: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The same after a clean stop: everything is in the database file."""
    path = tmp_path_factory.mktemp("stopped") / "data"
    shutil.copytree(killed, path)
    store = Store(path)
    store.open()
    store.close()
    return path


@pytest.fixture
def image(killed: Path, tmp_path: Path) -> Image:
    shutil.copytree(killed, tmp_path / "data")
    return Image(tmp_path / "data")


@contextmanager
def copied(path: Path) -> Iterator[Image]:
    with TemporaryDirectory() as name:
        shutil.copytree(path, Path(name) / "data")
        yield Image(Path(name) / "data")


def transactions(frames: list[tuple[int, bool]]) -> list[list[int]]:
    """The starts of the frames, by transaction."""
    found: list[list[int]] = [[]]
    for start, is_commit in frames:
        found[-1].append(start)
        if is_commit:
            found.append([])
    return found[:-1]


def test_a_killed_node_finds_everything(image: Image) -> None:
    assert len(transactions(image.frames())) == 41
    recovered = image.examine()
    assert recovered.records == RECORDS
    assert (recovered.findings, recovered.lost, recovered.last_seq) == ([], [], 40)
    assert recovered.snapshot is not None


@pytest.mark.parametrize("number", [0, 1, 20, 40])
@pytest.mark.parametrize("place", [4, 8, 16, 20, FRAME_HEADER, FRAME_HEADER + 2000], ids=str)
def test_rot_in_the_write_ahead_file_ends_the_log_there(image: Image, number: int, place: int) -> None:
    """SQLite takes it for a torn write. What is left is whole, and shorter: peers remember that there was more."""
    image.flip(WAL, (transactions(image.frames())[number][0] + place) * 8)
    recovered = image.examine()
    left = min(number, 20) + max(number - 21, 0)  # transaction 20 is that of the snapshot
    assert recovered.records == RECORDS[:left]
    assert (recovered.last_seq, recovered.findings) == (left, [])


def rotten_rows(path: Path, *seqs: int) -> None:
    connection = sqlite3.connect(path / DATABASE)
    for seq in seqs:
        (row,) = connection.execute("SELECT row FROM log WHERE seq = ?", (seq,)).fetchone()
        connection.execute("UPDATE log SET row = ? WHERE seq = ?", (row[:5] + bytes([row[5] ^ 16]) + row[6:], seq))
    connection.commit()
    connection.close()


def test_a_rotten_row_is_lost_until_healed_and_the_node_goes_on(stopped: Path, tmp_path: Path) -> None:
    shutil.copytree(stopped, tmp_path / "data")
    rotten_rows(tmp_path / "data", 7, 40)
    store = Store(tmp_path / "data")
    recovered = store.open()
    assert recovered.lost == [RECORDS[6].header, RECORDS[39].header]
    assert len(recovered.records) == 38
    store.write(voted(900))
    store.close()
    recovered = Image(tmp_path / "data").examine()
    assert recovered.records[-1] == voted(900)
    assert recovered.lost == [RECORDS[6].header, RECORDS[39].header]


def test_two_rotten_neighbours_are_a_lost_disk(stopped: Path, tmp_path: Path) -> None:
    shutil.copytree(stopped, tmp_path / "data")
    rotten_rows(tmp_path / "data", 7, 8)
    with pytest.raises(StorageCorrupt, match="neither record 7 nor the copy of its header can be read"):
        Store(tmp_path / "data").open()


def check_is_safe(image: Image) -> str:
    """A start-up either refuses, or knows each record, or knows which one it has lost."""
    try:
        recovered = image.examine()
    except StorageCorrupt:
        return "refused"
    assert recovered.last_seq == 40
    unread = iter(recovered.records)
    lost = iter(recovered.lost)
    current = next(unread, None)
    for record in RECORDS:
        if record == current:
            current = next(unread, None)
        else:
            assert next(lost) == record.header
    assert current is None
    assert next(lost, None) is None
    assert len(recovered.findings) == len(recovered.lost) + (recovered.snapshot_lost is not None)
    if recovered.snapshot_lost is None:
        *pieces, taken = snapshot(55)
        assert isinstance(taken, SnapshotTaken)
        assert recovered.snapshot == taken
        assert recovered.pieces == [piece.data for piece in pieces if isinstance(piece, SnapshotPiece)]
    return "healed" if recovered.findings else "untouched"


def test_a_schema_that_is_no_text_any_more(stopped: Path) -> None:
    """SQLite quotes it in its complaint, which then is no text either."""
    with copied(stopped) as image:
        image.flip(DATABASE, 4096 * 8 - 1)  # the first page ends with how the first table was made
        with pytest.raises(StorageCorrupt, match=r"node\.db is damaged"):
            image.examine()


@settings(max_examples=60)
@given(data=st.data())
def test_one_bit_anywhere_in_the_database(stopped: Path, data: st.DataObject) -> None:
    with copied(stopped) as image:
        # Most of the file is free space, for a fast start.
        image.flip(
            DATABASE, data.draw(st.sampled_from(image.used_pages())) * 8 + data.draw(st.integers(0, 4096 * 8 - 1))
        )
        check_is_safe(image)


@settings(max_examples=60)
@given(data=st.data())
def test_one_bit_anywhere_in_the_write_ahead_file(killed: Path, data: st.DataObject) -> None:
    with copied(killed) as image:
        starts = [start for start, _ in image.frames()]
        image.flip(WAL, data.draw(st.sampled_from(starts)) * 8 + data.draw(st.integers(0, FRAME * 8 - 1)))
        recovered = image.examine()
        assert recovered.records == RECORDS[: recovered.last_seq]
        assert recovered.findings == []


@settings(max_examples=30)
@given(data=st.data())
def test_one_lost_page_write(stopped: Path, data: st.DataObject) -> None:
    """A page of the database that never reached the disk, although the disk said so: zeros, or another page."""
    with copied(stopped) as image:
        database = bytearray((image.path / DATABASE).read_bytes())
        pages = len(database) // 4096
        page = data.draw(st.integers(0, pages - 1))
        other = data.draw(st.integers(0, pages))
        contents = bytes(4096) if other == pages else database[other * 4096 : other * 4096 + 4096]
        database[page * 4096 : page * 4096 + 4096] = contents
        (image.path / DATABASE).write_bytes(database)
        check_is_safe(image)
