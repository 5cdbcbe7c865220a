"""An archive gives the state after any slot and at any moment, says what is missing, and finds what is damaged."""

import gzip
import re
import sys
from collections.abc import Callable
from io import BytesIO
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest
from click.testing import CliRunner

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.cli import archive, main
from paxos_twisted.cli.point_in_time import Point, Replay, Stretch, check_archive, read_archive, read_backup
from paxos_twisted.common.format_version import NEWEST
from paxos_twisted.common.types import ClientId, Slot
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.protocol.command import Command, Seal
from paxos_twisted.replica.log_tail import Tail
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.storage.archive import LogFile, Passage, logs_in, newest_log, seal_passage
from paxos_twisted.storage.backup import Head, stream

DAY_MS = 1_800_000_000_000
"""When the archive begins. One command is decided each second, and the node's own clock began just before."""

LAST = "2001-01-01T000035Z"
"""The newest backup and log of the fixture `folder`."""


class Node:
    """A bank to which somebody pays 1 a slot, and which tells what it has applied."""

    def __init__(self, is_ordered: bool = True, disk: str = "a") -> None:
        self.state = ReplicatedState(APPLICATIONS["bank"].state_machine(), 1000, is_ordered=is_ordered, state_mib=1)
        one: Any = SimpleNamespace(standing=SimpleNamespace(founders=((1, disk),)), process="p")
        self.tail = Tail(self.state.applied, one, self.state)

    def decide(self, count: int) -> None:
        """A run of so many commands."""
        first = Slot(self.state.applied + 1)
        op = self.state.application.op_type
        commands = [Command(ClientId(5), Slot(0), slot + 1, 1, op(1, 7, 1)) for slot in range(first, first + count)]
        body = b"".join(map(msgspec.msgpack.encode, commands))
        self.tail.add((first + count) * 1000, DecidedRun(first, count, body))
        self.state.apply(first, commands)

    def back_up(self, folder: Path) -> LogFile:
        """A new backup in the archive, and the log that follows it."""
        state = self.state
        log = self.tail.log
        head = Head(NEWEST, "0.2.0", "local", "multipaxos", "bank", state.applied, 0, state.epoch, log, 1000, 1)
        path = folder / f"2001-01-01T0000{state.applied + 1:02}Z.log"
        with gzip.open(path.with_suffix(".backup"), "wb") as file:
            file.writelines(stream(head, state.photograph()))
        made = LogFile(path, log, state.applied)
        self.write(made)
        return made

    def write(self, log: LogFile) -> None:
        """What is new, as `paxosctl archive` does it."""
        behind = self.tail.behind(log.log, log.slot)
        assert behind is not None
        now_ms = (self.state.applied + 1) * 1000
        sealed = seal_passage(Passage(log.log, log.slot, now_ms, behind.runs, behind.is_all))
        assert log.add(DAY_MS + now_ms, sealed)


def paid(folder: Path, until: Point | None = None) -> int:
    """What has been paid in the state that the archive gives."""
    state = Replay(read_archive(folder, until)).state
    op = state.application.op_type
    result = state.read(op(0, 7, 0), 0, int)
    assert isinstance(result.balance, int)
    return result.balance


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """Slots 0 to 9, a backup, 10 to 29 with another backup after 19; then 5 slots are lost, and 35 to 39 are there."""
    node = Node()
    for _ in range(2):
        node.decide(5)
    log = node.back_up(tmp_path)
    node.decide(3)
    node.write(log)
    node.decide(7)
    node.write(log)
    log = node.back_up(tmp_path)
    node.decide(10)
    node.write(log)
    node.decide(5)
    log = node.back_up(tmp_path)
    node.decide(5)
    node.write(log)
    return tmp_path


@pytest.mark.parametrize(
    ("until", "expected"),
    [
        pytest.param(None, 40, id="all of it"),
        pytest.param(Point(Slot(9)), 10, id="the slot of a backup"),
        pytest.param(Point(Slot(11)), 12, id="a slot in the middle of a run"),
        pytest.param(Point(Slot(19)), 20, id="the slot of the next backup"),
        pytest.param(Point(Slot(29)), 30, id="the last slot before a gap"),
        pytest.param(Point(None, DAY_MS + 10_000), 10, id="the moment of a backup"),
        pytest.param(Point(None, DAY_MS + 12_999), 10, id="just before a run was decided"),
        pytest.param(Point(None, DAY_MS + 13_000), 13, id="when it was"),
        pytest.param(Point(None, DAY_MS + 36_000), 35, id="behind the gap"),
    ],
)
def test_every_point_can_be_restored(folder: Path, until: Point | None, expected: int) -> None:
    assert paid(folder, until) == expected


@pytest.mark.parametrize(
    ("until", "sentence"),
    [
        pytest.param(Point(Slot(8)), "begins later", id="before the first backup"),
        pytest.param(Point(Slot(31)), "nothing between .*, after slot 29, and the next", id="a slot in a gap"),
        pytest.param(Point(None, DAY_MS + 32_000), "nothing between .*, after slot 29", id="a moment in a gap"),
        pytest.param(Point(Slot(40)), "ends at .*, after slot 39", id="a slot behind the end"),
    ],
)
def test_what_is_missing_is_named(
    folder: Path, until: Point, sentence: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit):
        read_archive(folder, until)
    assert re.search(sentence, capsys.readouterr().err)


def test_a_check_applies_everything_and_finds_the_gap(folder: Path) -> None:
    def told(stretch: Stretch) -> tuple[int, int, bool]:
        return stretch.first, stretch.last, stretch.is_followed

    assert list(map(told, check_archive(folder))) == [(9, 19, True), (19, 29, False), (34, 39, True)]


def _cut(data: bytes) -> bytes:
    return data[:-3]


def _flip(data: bytes) -> bytes:
    return data[:-9] + bytes([data[-9] ^ 1]) + data[-8:]


@pytest.mark.parametrize("damage", [_cut, _flip])
def test_damage_ends_a_log_and_nothing_is_written_behind_it(folder: Path, damage: Callable[[bytes], bytes]) -> None:
    assert newest_log(folder) is not None
    path = folder / f"{LAST}.log"
    path.write_bytes(damage(path.read_bytes()))
    assert paid(folder) == 35
    assert newest_log(folder) is None


@pytest.mark.parametrize("where", [0, 3, 20, -9], ids=["a length", "the end of it", "a first page", "the last page"])
def test_damage_is_told_and_fails_a_check(folder: Path, where: int, capsys: pytest.CaptureFixture[str]) -> None:
    path = folder / f"{LAST}.log"
    data = bytearray(path.read_bytes())
    data[where] ^= 0x40
    path.write_bytes(data)
    assert paid(folder) < 40
    assert f"{LAST}.log is damaged" in capsys.readouterr().err
    with pytest.raises(SystemExit):
        list(check_archive(folder))


@pytest.mark.parametrize("torn", [_cut, lambda data: data + bytes(50), lambda data: data + b"\0\0"])
def test_a_write_that_has_not_ended_is_no_damage(folder: Path, torn: Callable[[bytes], bytes]) -> None:
    path = folder / f"{LAST}.log"
    path.write_bytes(torn(path.read_bytes()))
    assert len(list(check_archive(folder))) == 3


def test_a_log_can_go_on_if_its_program_was_ended_during_a_sync(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = Node()
    log = node.back_up(tmp_path)
    node.write(log)  # nothing is new: `close` would write that down
    node.decide(2)
    with monkeypatch.context() as patch, pytest.raises(SystemExit):
        patch.setattr("os.fsync", sys.exit)
        node.write(log)
    log.close()
    again = newest_log(tmp_path)
    assert again is not None
    assert again.slot == 1


def test_a_tail_knows_its_own_log_only_and_what_it_has_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    node, other = Node(), Node(is_ordered=False)
    assert node.tail.log == Node().tail.log  # all nodes have the same one …
    node.decide(4)
    assert node.tail.behind(other.tail.log, Slot(2)) is None
    before = other.tail.log
    other.tail.begin(Slot(7))
    assert other.tail.log != before  # … where there is one order of all commands
    node.state.epoch = 1
    assert node.tail.log != Node().tail.log
    monkeypatch.setattr("paxos_twisted.replica.log_tail.TAIL_BYTES_MAX", 3000)
    for _ in range(100):
        node.decide(1)
    assert node.tail.behind(node.tail.log, Slot(50)) is None
    kept = node.tail.behind(node.tail.log, Slot(100))
    assert kept is not None
    assert [run.slot for _, run in kept.runs] == [101, 102, 103]


@pytest.mark.parametrize("wrong_days", [365, -365])
def test_a_wrong_clock_neither_deletes_backups_nor_hides_new_ones(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, wrong_days: int
) -> None:
    node = Node()
    writer = archive.Archive(Mock(apis=lambda config: {}), Mock(), tmp_path, keep=3)

    def fetch(api: object, file: Path, meanwhile: Callable[[Head], None]) -> object:
        made = node.back_up(tmp_path)
        for kind in ".log", ".backup":
            made.path.with_suffix(kind).rename(file.with_suffix(kind))
        head = msgspec.structs.replace(read_backup(file).head, date_ms=DAY_MS + day * 86_400_000)
        meanwhile(head)
        return Mock(head=head)

    monkeypatch.setattr(archive, "fetch", fetch)
    for day, kept in enumerate([1, 2, 3, 4, 4, 4, 4]):
        date_ms = DAY_MS + (day + wrong_days * (day == 5)) * 86_400_000
        monkeypatch.setattr(archive, "_now_ms", Mock(return_value=date_ms))
        node.decide(1)
        writer._begin(Mock())
        assert paid(tmp_path) == day + 1
        assert len(logs_in(tmp_path)) >= kept
    assert len(logs_in(tmp_path)) == kept


def test_nothing_is_applied_behind_an_upgrade_to_an_unknown_format(tmp_path: Path) -> None:
    node = Node()
    log = node.back_up(tmp_path)
    node.decide(3)
    node.write(log)
    seal = DecidedRun(Slot(3), 1, msgspec.msgpack.encode(Seal(0, (), Slot(3), NEWEST + 1)))
    log.add(DAY_MS + 4000, seal_passage(Passage(log.log, log.slot, 4000, [(4000, seal)], True)))
    assert paid(tmp_path, Point(Slot(2))) == paid(tmp_path, Point(None, DAY_MS + 3500)) == 3
    for words in (["export"], ["archive", "--verify"]):
        done = CliRunner().invoke(main.cli, [*words, str(tmp_path)])
        assert (done.exit_code, done.stdout) == (1, "")
        assert f"from slot 3 on the archive has format {NEWEST + 1}, which version" in done.stderr


def test_only_its_own_files_are_deleted(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    others = {"web.log", "film.unfinished", "a.backup.unfinished", "1.log", "1.backup", "shop.log", "shop.backup"}
    others.add("2000-01-01T000000Z.backup")  # of the timer
    for name in (*others, "2001-01-02T000000Z.log", "2001-01-02T000000Z.backup.unfinished"):
        (folder / name).touch()
    writer = archive.Archive(Mock(apis=lambda config: {}), Mock(), folder, keep=1)
    monkeypatch.setattr("time.sleep", Mock(side_effect=KeyboardInterrupt))
    with pytest.raises(KeyboardInterrupt):
        writer.run()
    writer._forget(DAY_MS)
    assert {path.name for path in folder.iterdir()} == {*others, f"{LAST}.log", f"{LAST}.backup"}
    assert paid(folder) == 40


@pytest.mark.parametrize(
    ("kind", "harm", "sentence"),
    [
        (".backup", Path.unlink, "is missing"),
        (".log", Path.unlink, "is missing"),
        (".log", lambda path: path.write_bytes(b""), "is empty"),
    ],
)
def test_a_lost_file_is_told_and_fails_a_check(folder: Path, kind: str, harm: Any, sentence: str) -> None:
    harm(folder / f"{LAST}{kind}")
    for left in ("older ones", "nothing else"):
        for words, code in ((["export"], int(left == "nothing else")), (["archive", "--verify"], 1)):
            done = CliRunner().invoke(main.cli, [*words, str(folder)])
            assert (done.exit_code, f"{LAST}{kind} {sentence}" in done.stderr) == (code, True), done.stderr
            assert "slot 34" not in done.stdout
        for path in folder.glob("*T0000[12]0Z.*"):
            path.unlink()


def test_a_backup_that_is_being_written_is_not_missing(folder: Path) -> None:
    (folder / f"{LAST}.backup").rename(folder / f"{LAST}.backup.unfinished")
    assert len(list(check_archive(folder))) == 2


def go_on_with(node: Node, folder: Path, elsewhere: Path) -> None:
    """Let an archive take its next backup from this node."""
    log = node.back_up(elsewhere)
    whole = gzip.decompress(log.path.with_suffix(".backup").read_bytes())
    writer = archive.Archive(Mock(apis=lambda config: {}, is_json=False), Mock(), folder, None)
    writer._begin(Mock(timeout_s=1, with_timeout=lambda _: Mock(long_order=lambda *_: BytesIO(whole))))
    assert writer._log is not None
    node.write(writer._log)


def test_another_cluster_is_refused(
    folder: Path, tmp_path_factory: pytest.TempPathFactory, capsys: pytest.CaptureFixture[str]
) -> None:
    before = set(folder.iterdir())
    with pytest.raises(SystemExit):
        go_on_with(Node(disk="b"), folder, tmp_path_factory.mktemp("other"))
    assert "is the archive of another cluster" in capsys.readouterr().err
    assert set(folder.iterdir()) == before


def test_slots_are_found_although_a_rescued_cluster_counts_from_an_earlier_one(
    folder: Path, tmp_path_factory: pytest.TempPathFactory, capsys: pytest.CaptureFixture[str]
) -> None:
    node = Node()
    node.state.epoch = 1
    node.decide(3)
    go_on_with(node, folder, tmp_path_factory.mktemp("rescued"))
    assert paid(folder, Point(Slot(37))) == 38
    assert paid(folder) == 3
    assert "is missing: after slot 39; it goes on after slot 2" in capsys.readouterr().out


def test_a_slot_that_is_there_before_and_after_a_rescue_is_told(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    paid(folder, Point(Slot(19)))
    assert not capsys.readouterr().err
    node = Node(disk="rescued")
    node.decide(36)
    log = node.back_up(folder)
    node.decide(2)
    node.write(log)
    paid(folder, Point(Slot(37)))
    assert f"{LAST}.log has another slot 37" in capsys.readouterr().err
