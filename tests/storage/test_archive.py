"""Tests for point-in-time recovery from an archive, and for the detection of gaps and corruption."""

import gzip
import re
import shutil
import sys
import time
from collections.abc import Callable, Iterator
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
from paxos_twisted.cli.command_line import GlobalOptions
from paxos_twisted.cli.point_in_time import (
    ArchiveReplayer,
    RecoveryTarget,
    RecoveryTargetType,
    RecoveryWindow,
    read_archive,
    read_backup,
    verify_archive,
)
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.types import ClientId, NodeId, Slot
from paxos_twisted.config.config import load, make_config
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.protocol.command import Command, Reconfiguration
from paxos_twisted.replica.catch_up.exported_state import LogSegment
from paxos_twisted.replica.catch_up.log_tail import LogTail
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.storage.archive import ArchiveLogWriter, encode_segment, list_logs, open_latest_log, read_segments
from paxos_twisted.storage.backup import BackupHeader, stream_backup
from tests.golden import HERE
from tests.replica.fakes import make_deposit
from tests.replica.test_driver import InMemoryCluster

START_MS = 1_800_000_000_000
"""Wall-clock time at which the node's monotonic clock reads 0. One command is decided per second."""

LATEST_NAME = "2001-01-01T000035Z"
"""Name of the latest backup and log in the `archive_dir` fixture."""


class FakeNode:
    """Bank node that deposits 1 per slot and serves its log tail."""

    def __init__(self, is_ordered: bool = True, disk: str = "a") -> None:
        self.state = ReplicatedState(
            APPLICATIONS["bank"].state_machine(), 1000, is_ordered=is_ordered, state_quota_mib=1
        )
        self.state.enter_incarnation(f"1-{disk}")
        guard: Any = SimpleNamespace(metadata=SimpleNamespace(initial_members=((1, disk),)), process_nonce="p")
        self.tail = LogTail(self.state.applied, guard, self.state)

    def decide(self, count: int) -> None:
        """Decide and apply a run of `count` deposits."""
        first = Slot(self.state.applied + 1)
        op = self.state.application.op_type
        commands = [Command(ClientId(5), Slot(0), slot + 1, 1, op(1, 7, 1)) for slot in range(first, first + count)]
        body = b"".join(map(msgspec.msgpack.encode, commands))
        run, checksum = DecidedRun(first, count, body), self.state.checksum
        self.tail.add((first + count) * 1000, run)
        self.state.apply(first, commands)
        self.tail.on_applied(run, self.state.checksum - checksum)

    def back_up(self, archive_dir: Path) -> ArchiveLogWriter:
        """Write a base backup to the archive, and return the writer for its log."""
        state = self.state
        log = self.tail.log_id
        header = BackupHeader(
            LATEST_FORMAT,
            "0.2.0",
            "local",
            "multipaxos",
            "bank",
            state.applied,
            0,
            state.epoch,
            log,
            1000,
            1,
            incarnation=state.incarnation,
        )
        path = archive_dir / f"2001-01-01T0000{state.applied + 1:02}Z.log"
        with gzip.open(path.with_suffix(".backup"), "wb") as file:
            file.writelines(stream_backup(header, state.begin_snapshot()))
        log_writer = ArchiveLogWriter(path, log, state.applied)
        self.write(log_writer)
        return log_writer

    def write(self, log: ArchiveLogWriter) -> None:
        """Append the new runs to `log`, as `paxosctl archive` does."""
        page = self.tail.read_page(log.log_id, log.slot)
        assert page is not None
        now_ms = (self.state.applied + 1) * 1000
        encoded = encode_segment(LogSegment(log.log_id, log.slot, now_ms, page.runs, page.is_complete))
        assert log.add(START_MS + now_ms, encoded)


def restore_balance(archive_dir: Path, until: RecoveryTarget | None = None) -> int:
    """Restore the archive up to `until` and return the account's balance."""
    state = ArchiveReplayer(read_archive(archive_dir, until)).state
    op = state.application.op_type
    result = state.read(op(0, 7, 0), 0, int)
    assert isinstance(result.balance, int)
    return result.balance


@pytest.fixture
def archive_dir(tmp_path: Path) -> Path:
    """Create an archive with backups at slots 9, 19 and 34, and logs for slots 10-29 and 35-39."""
    node = FakeNode()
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
        pytest.param(None, 40, id="latest"),
        pytest.param(RecoveryTarget(Slot(9)), 10, id="the slot of a backup"),
        pytest.param(RecoveryTarget(Slot(11)), 12, id="a slot in the middle of a run"),
        pytest.param(RecoveryTarget(Slot(19)), 20, id="the slot of the next backup"),
        pytest.param(RecoveryTarget(Slot(29)), 30, id="the last slot before a gap"),
        pytest.param(RecoveryTarget(None, START_MS + 10_000), 10, id="the time of a backup"),
        pytest.param(RecoveryTarget(None, START_MS + 12_999), 10, id="just before a run was decided"),
        pytest.param(RecoveryTarget(None, START_MS + 13_000), 13, id="exactly when a run was decided"),
        pytest.param(RecoveryTarget(None, START_MS + 36_000), 35, id="after the gap"),
    ],
)
def test_restore_to_slot_or_time(archive_dir: Path, until: RecoveryTarget | None, expected: int) -> None:
    assert restore_balance(archive_dir, until) == expected


@pytest.mark.parametrize(
    ("until", "message"),
    [
        pytest.param(RecoveryTarget(Slot(8)), "starts after the recovery target", id="before the first backup"),
        pytest.param(RecoveryTarget(Slot(31)), "a gap between .*, after slot 29, and the next", id="a slot in a gap"),
        pytest.param(RecoveryTarget(None, START_MS + 32_000), "a gap between .*, after slot 29", id="a time in a gap"),
        pytest.param(RecoveryTarget(Slot(40)), "ends at .*, after slot 39", id="a slot after the end"),
    ],
)
def test_unavailable_target_is_reported(
    archive_dir: Path, until: RecoveryTarget, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit):
        read_archive(archive_dir, until)
    assert re.search(message, capsys.readouterr().err)


def test_restore_with_changed_behavior_is_refused(
    archive_dir: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("paxos_twisted.apps.bank.state_machine.BANK_AMOUNT_MAX", 0)
    with pytest.raises(SystemExit):
        restore_balance(archive_dir)
    assert "produced other results" in capsys.readouterr().err


def test_commands_archived_from_node_with_wrong_state_can_be_restored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No code reproduces that node's checksums, although the base backup and the commands are intact."""
    node, directory = FakeNode(), tmp_path / "archive"
    directory.mkdir()
    node.decide(5)
    log = node.back_up(directory)
    with monkeypatch.context() as patch:
        patch.setattr("paxos_twisted.apps.bank.state_machine.BANK_AMOUNT_MAX", 0)
        node.decide(5)
    node.decide(5)
    node.write(log)
    (config := tmp_path / "cluster.yml").write_text(make_config(1))
    arguments = ["--config", str(config), "restore", str(directory), "all"]
    refused = CliRunner().invoke(main.cli, arguments)
    assert (refused.exit_code, "--ignore-mismatch" in refused.stderr) == (1, True)
    restored = CliRunner().invoke(main.cli, [*arguments, "--ignore-mismatch"])
    assert "to slot 14" in restored.stdout
    assert restored.stderr.count("produced other results") == 1
    state = ArchiveReplayer(read_archive(directory, None, ignore_mismatch=True)).state
    assert state.read(state.application.op_type(0, 7, 0), 0, int).balance == 15


def test_time_target_among_commands_replayed_by_restarted_node_is_rejected(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The archiver is down from second 5 to second 10, and its source restarts meanwhile."""
    node = FakeNode()
    node.decide(5)
    log = node.back_up(tmp_path)
    node.decide(5)
    (run,) = node.tail.get_runs_after(log.slot) or ()
    driver = InMemoryCluster().drivers[NodeId(1)]  # A node replays its log before its first tick.
    log.add(START_MS + 10_000, encode_segment(LogSegment(log.log_id, log.slot, 10**6, [(driver.now_ms, run)], True)))
    assert [restore_balance(tmp_path, RecoveryTarget(None, START_MS + ms)) for ms in (5000, 10_000)] == [5, 10]
    with pytest.raises(SystemExit):
        read_archive(tmp_path, RecoveryTarget(None, START_MS + 7000))
    assert "has no times for the commands after slot 4" in capsys.readouterr().err


def test_verification_replays_archive_and_finds_gap(archive_dir: Path) -> None:
    def summarize(window: RecoveryWindow) -> tuple[int, int, bool]:
        return window.first_slot, window.last_slot, window.is_contiguous

    assert list(map(summarize, verify_archive(archive_dir))) == [(9, 19, True), (19, 29, False), (34, 39, True)]


def _truncate(data: bytes) -> bytes:
    return data[:-3]


def _flip_bit(data: bytes) -> bytes:
    return data[:-9] + bytes([data[-9] ^ 1]) + data[-8:]


@pytest.mark.parametrize("corrupt", [_truncate, _flip_bit])
def test_corrupt_log_is_read_up_to_corruption_and_not_resumed(
    archive_dir: Path, corrupt: Callable[[bytes], bytes], capsys: pytest.CaptureFixture[str]
) -> None:
    assert open_latest_log(archive_dir) is not None
    path = archive_dir / f"{LATEST_NAME}.log"
    path.write_bytes(corrupt(path.read_bytes()))
    assert restore_balance_as_advised(archive_dir, capsys, path.name) == 35
    assert open_latest_log(archive_dir) is None


@pytest.mark.parametrize("offset", [0, 3, 20, -9], ids=["length MSB", "length LSB", "first record", "last record"])
def test_corruption_is_reported_and_fails_verification(
    archive_dir: Path, offset: int, capsys: pytest.CaptureFixture[str]
) -> None:
    path = archive_dir / f"{LATEST_NAME}.log"
    data = bytearray(path.read_bytes())
    data[offset] ^= 0x40
    path.write_bytes(data)
    assert restore_balance_as_advised(archive_dir, capsys, f"{LATEST_NAME}.log is corrupt") < 40
    with pytest.raises(SystemExit):
        list(verify_archive(archive_dir))


@pytest.mark.parametrize("tear", [_truncate, lambda data: data + bytes(50), lambda data: data + b"\0\0"])
def test_torn_final_write_is_not_corruption(archive_dir: Path, tear: Callable[[bytes], bytes]) -> None:
    path = archive_dir / f"{LATEST_NAME}.log"
    path.write_bytes(tear(path.read_bytes()))
    # The size is recorded only after a write has been synced.
    path.with_suffix(".end").write_text(f'{{"bytes":{next(read_segments(path)).end_offset}}}')
    assert len(list(verify_archive(archive_dir))) == 3


def test_log_is_resumable_after_exit_during_fsync(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    node = FakeNode()
    log = node.back_up(tmp_path)
    node.write(log)  # Leaves an empty segment pending for `close`.
    node.decide(2)
    with monkeypatch.context() as patch, pytest.raises(SystemExit):
        patch.setattr("os.fsync", sys.exit)
        node.write(log)
    log.close()
    reopened = open_latest_log(tmp_path)
    assert reopened is not None
    assert reopened.slot == 1


def test_tail_serves_only_retained_runs_of_its_own_log(monkeypatch: pytest.MonkeyPatch) -> None:
    node, other = FakeNode(), FakeNode(is_ordered=False)
    assert node.tail.log_id == FakeNode().tail.log_id  # With a total order, all nodes share a log ID.
    node.decide(4)
    assert node.tail.read_page(other.tail.log_id, Slot(2)) is None
    before = other.tail.log_id
    other.tail.reset(Slot(7))
    assert other.tail.log_id != before  # Without one, installing a snapshot starts a new log.
    node.state.epoch = 1
    assert node.tail.log_id != FakeNode().tail.log_id
    monkeypatch.setattr("paxos_twisted.replica.catch_up.log_tail.TAIL_BYTES_MAX", 3000)
    for _ in range(100):
        node.decide(1)
    assert node.tail.read_page(node.tail.log_id, Slot(50)) is None
    page = node.tail.read_page(node.tail.log_id, Slot(100))
    assert page is not None
    assert [run.slot for _, run in page.runs] == [101, 102, 103]


@pytest.mark.parametrize("skew_days", [365, -365])
def test_clock_skew_neither_deletes_nor_hides_backups(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, skew_days: int
) -> None:
    node = FakeNode()
    writer = archive.Archiver(Mock(apis=lambda config: {}), Mock(), tmp_path, retention_days=3)

    def fetch(api: object, file: Path, on_progress: Callable[[BackupHeader], None]) -> object:
        log_writer = node.back_up(tmp_path)
        for suffix in ".log", ".backup":
            log_writer.path.with_suffix(suffix).rename(file.with_suffix(suffix))
        header = msgspec.structs.replace(read_backup(file).header, wall_time_ms=START_MS + day * 86_400_000)
        on_progress(header)
        return Mock(header=header)

    monkeypatch.setattr(archive, "download_backup", fetch)
    for day, expected_count in enumerate([1, 2, 3, 4, 4, 4, 4]):
        wall_time_ms = START_MS + (day + skew_days * (day == 5)) * 86_400_000
        monkeypatch.setattr(archive, "_now_ms", Mock(return_value=wall_time_ms))
        node.decide(1)
        writer._take_backup(Mock())
        assert restore_balance(tmp_path) == day + 1
        assert len(list_logs(tmp_path)) >= expected_count
    assert len(list_logs(tmp_path)) == expected_count


def test_replay_stops_at_upgrade_to_unknown_format(tmp_path: Path) -> None:
    node = FakeNode()
    log = node.back_up(tmp_path)
    node.decide(3)
    node.write(log)
    upgrade_run = DecidedRun(Slot(3), 1, msgspec.msgpack.encode(Reconfiguration(0, (), Slot(3), LATEST_FORMAT + 1)))
    log.add(START_MS + 4000, encode_segment(LogSegment(log.log_id, log.slot, 4000, [(4000, upgrade_run)], True)))
    assert (
        restore_balance(tmp_path, RecoveryTarget(Slot(2)))
        == restore_balance(tmp_path, RecoveryTarget(None, START_MS + 3500))
        == 3
    )
    for args in (["export"], ["archive", "--verify"]):
        result = CliRunner().invoke(main.cli, [*args, str(tmp_path)])
        assert (result.exit_code, result.stdout) == (1, "")
        assert f"after slot 3, the archive has format {LATEST_FORMAT + 1}, which is too new" in result.stderr


def test_retention_deletes_only_archive_files_and_names_them(
    archive_dir: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    unrelated = {"web.log", "video.unfinished", "a.backup.unfinished", "1.log", "1.backup", "shop.log", "shop.backup"}
    unrelated.add("2000-01-01T000000Z.backup")  # Written by the backup timer.
    for name in (*unrelated, "2001-01-02T000000Z.log", "2001-01-02T000000Z.backup.unfinished"):
        (archive_dir / name).touch()
    writer = archive.Archiver(Mock(apis=lambda config: {}), Mock(), archive_dir, retention_days=1)
    monkeypatch.setattr("time.sleep", Mock(side_effect=KeyboardInterrupt))
    with pytest.raises(KeyboardInterrupt):
        writer.run()
    writer._prune(START_MS)
    kept = {LATEST_NAME + suffix for suffix in (".backup", ".log", ".end")}
    assert {path.name for path in archive_dir.iterdir()} == unrelated | kept
    assert re.findall(r"T(\d+Z.backup[.a-z]*)", capsys.readouterr().out) == [
        "000000Z.backup.unfinished",
        "000010Z.backup",
        "000020Z.backup",
    ]
    assert restore_balance(archive_dir) == 40


@pytest.mark.parametrize(
    ("suffix", "fault", "message"),
    [
        (".backup", Path.unlink, "is missing"),
        (".log", Path.unlink, "is missing"),
        (".log", lambda path: path.write_bytes(b""), "is empty"),
    ],
)
def test_missing_file_is_reported_and_fails_verification(
    archive_dir: Path, suffix: str, fault: Any, message: str
) -> None:
    fault(archive_dir / f"{LATEST_NAME}{suffix}")
    for _remaining in ("older ones", "nothing else"):
        for args in (["export"], ["archive", "--verify"]):
            result = CliRunner().invoke(main.cli, [*args, str(archive_dir)])
            assert (result.exit_code, f"{LATEST_NAME}{suffix} {message}" in result.stderr) == (1, True), result.stderr
            assert "slot 34" not in result.stdout
        for path in archive_dir.glob("*T0000[12]0Z.*"):
            path.unlink()


def corrupt_file(path: Path) -> None:
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)


def write_gapless_archive(directory: Path, overlap: int) -> list[Path]:
    """Archive 40 deposits after three backups, and return them. `overlap` commands after each are in two logs."""
    node, logs = FakeNode(), list[ArchiveLogWriter]()
    node.decide(10)
    for _ in range(3):
        logs.append(node.back_up(directory))
        for count in range(10):
            node.decide(1)
            if count < overlap and len(logs) > 1:
                node.write(logs[-2])
            if count % 2:
                node.write(logs[-1])
    return sorted(directory.glob("*.backup"))


@pytest.mark.parametrize("overlap", [0, 3, 10])
@pytest.mark.parametrize("fault", [corrupt_file, Path.unlink])
def test_restore_falls_back_to_earlier_backups(
    tmp_path: Path, fault: Callable[[Path], None], overlap: int, capsys: pytest.CaptureFixture[str]
) -> None:
    oldest, *backups = write_gapless_archive(tmp_path, overlap)
    targets = None, RecoveryTarget(Slot(31)), RecoveryTarget(Slot(39)), RecoveryTarget(None, START_MS + 36_500)
    expected = [read_archive(tmp_path, until).digest for until in targets]
    for backup in reversed(backups):
        fault(backup)
        assert [read_archive(tmp_path, until).digest for until in targets] == expected
        warnings = capsys.readouterr().err
        assert warnings.count(backup.name) == len(targets)
        assert "not restored" not in warnings
        assert CliRunner().invoke(main.cli, ["archive", "--verify", str(tmp_path)]).exit_code == 1
    fault(oldest)
    with pytest.raises(SystemExit):
        read_archive(tmp_path, None)
    assert "no intact base backup" in capsys.readouterr().err


def restore_balance_as_advised(directory: Path, capsys: pytest.CaptureFixture[str], problem: str) -> int:
    """Check that a damaged archive has no latest state, and restore it with the target that the error suggests."""
    with pytest.raises(SystemExit):
        read_archive(directory, None)
    error = capsys.readouterr().err
    assert problem in error
    return restore_balance(directory, RecoveryTargetType().convert(error.split("--until ")[-1].strip(), None, None))


@pytest.mark.parametrize("has_other_log", [False, True], ids=["missing slots", "same slots of another log"])
def test_fallback_stops_at_gap(tmp_path: Path, has_other_log: bool, capsys: pytest.CaptureFixture[str]) -> None:
    write_gapless_archive(tmp_path, 0)
    node = FakeNode(disk="b" if has_other_log else "a")
    node.decide(40 if has_other_log else 41)
    log = node.back_up(tmp_path)
    node.decide(5)
    node.write(log)
    corrupt_file(log.path.with_suffix(".backup"))
    assert restore_balance_as_advised(tmp_path, capsys, "commands after slot 39 cannot be restored") == 40
    with pytest.raises(SystemExit):
        read_archive(tmp_path, RecoveryTarget(Slot(43)))
    assert "has a gap" in capsys.readouterr().err


def test_corrupt_log_after_missing_backup_is_reported(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    *_, backup = write_gapless_archive(tmp_path, 0)
    backup.unlink()
    log = backup.with_suffix(".log")
    log.write_bytes(_flip_bit(log.read_bytes()))
    assert restore_balance_as_advised(tmp_path, capsys, f"{log} is corrupt") == 38


def test_fallback_applies_reconfiguration_in_two_logs_once(tmp_path: Path) -> None:
    node = FakeNode()
    logs = [node.back_up(tmp_path)]
    node.decide(3)
    node.write(logs[0])
    logs.append(node.back_up(tmp_path))
    run = DecidedRun(Slot(3), 1, msgspec.msgpack.encode(Reconfiguration(0, (), Slot(3), LATEST_FORMAT)))
    for log in logs:
        segment = LogSegment(log.log_id, log.slot, 4000, [(4000, run)], False, ("next", Slot(3)))
        log.add(START_MS + 4000, encode_segment(segment))
    run = DecidedRun(Slot(4), 1, make_deposit(1)[0])
    logs[1].add(START_MS + 5000, encode_segment(LogSegment("next", Slot(3), 5000, [(5000, run)], True)))
    expected = read_archive(tmp_path, None)
    corrupt_file(logs[1].path.with_suffix(".backup"))
    restored = read_archive(tmp_path, None)
    assert (restored.header.epoch, restored.slot, restored.digest) == (1, 4, expected.digest)


def test_backup_of_newer_release_is_not_taken_for_damage(archive_dir: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = archive_dir / f"{LATEST_NAME}.backup"
    header = msgspec.structs.replace(read_backup(path).header, format=LATEST_FORMAT + 1)
    path.write_bytes(gzip.compress(b"".join(stream_backup(header, FakeNode().state.begin_snapshot()))))
    with pytest.raises(SystemExit):
        read_archive(archive_dir, None)
    path.write_bytes(path.read_bytes()[:-8] + bytes(8))  # With a wrong checksum, the format may be what is damaged.
    assert restore_balance_as_advised(archive_dir, capsys, "CRC check failed") == 30


def test_unfinished_backup_is_not_reported_missing(archive_dir: Path) -> None:
    (archive_dir / f"{LATEST_NAME}.backup").rename(archive_dir / f"{LATEST_NAME}.backup.unfinished")
    assert len(list(verify_archive(archive_dir))) == 2


def resume_archive(node: FakeNode, archive_dir: Path, scratch_dir: Path) -> None:
    """Make the archiver take its next base backup from `node`."""
    log = node.back_up(scratch_dir)
    backup_bytes = gzip.decompress(log.path.with_suffix(".backup").read_bytes())
    writer = archive.Archiver(Mock(apis=lambda config: {}, is_json=False), Mock(), archive_dir, None)
    writer._take_backup(Mock(timeout_s=1, with_timeout=lambda _: Mock(post_streaming=lambda *_: BytesIO(backup_bytes))))
    assert writer._log is not None
    node.write(writer._log)


def test_archive_of_another_cluster_is_rejected(
    archive_dir: Path, tmp_path_factory: pytest.TempPathFactory, capsys: pytest.CaptureFixture[str]
) -> None:
    before = set(archive_dir.iterdir())
    with pytest.raises(SystemExit):
        resume_archive(FakeNode(disk="b"), archive_dir, tmp_path_factory.mktemp("other"))
    assert "is the archive of another cluster" in capsys.readouterr().err
    assert set(archive_dir.iterdir()) == before


def test_obsolete_archive_is_not_continued(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Its backups would be pruned."""
    with pytest.raises(SystemExit):
        resume_archive(FakeNode(), shutil.copytree(HERE / "obsolete/archive", tmp_path / "old"), tmp_path)
    assert "use a new directory" in capsys.readouterr().err


def test_slot_is_found_after_forced_recovery_rewinds_log(
    archive_dir: Path, tmp_path_factory: pytest.TempPathFactory, capsys: pytest.CaptureFixture[str]
) -> None:
    node = FakeNode()
    node.state.epoch = 1
    node.decide(3)
    resume_archive(node, archive_dir, tmp_path_factory.mktemp("rescued"))
    assert restore_balance(archive_dir, RecoveryTarget(Slot(37))) == 38
    assert restore_balance(archive_dir) == 3
    assert "missing after slot 39; resuming after slot 2" in capsys.readouterr().out


def test_slot_made_ambiguous_by_forced_recovery_is_reported(
    archive_dir: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    restore_balance(archive_dir, RecoveryTarget(Slot(19)))
    assert not capsys.readouterr().err
    node = FakeNode(disk="rescued")
    node.decide(36)
    log = node.back_up(archive_dir)
    node.decide(2)
    node.write(log)
    restore_balance(archive_dir, RecoveryTarget(Slot(37)))
    assert f"{LATEST_NAME}.log also contains slot 37" in capsys.readouterr().err
    corrupt_file(log.path.with_suffix(".backup"))
    with pytest.raises(SystemExit):  # The fallback must not substitute the other slot 37.
        restore_balance(archive_dir, RecoveryTarget(Slot(37)))


@pytest.mark.parametrize("index", [0, -1], ids=["first log", "latest log"])
def test_log_that_is_cut_between_records_is_incomplete(tmp_path: Path, index: int) -> None:
    log = write_gapless_archive(tmp_path, 0)[index].with_suffix(".log")
    log.write_bytes(log.read_bytes()[: list(read_segments(log))[-2].end_offset])
    verified = CliRunner().invoke(main.cli, ["archive", "--verify", str(tmp_path)])
    assert verified.exit_code == 1
    assert f"{log} is incomplete" in verified.stderr
    is_needed = index == -1
    exported = CliRunner().invoke(main.cli, ["export", str(tmp_path)])
    assert (exported.exit_code, bool(exported.stdout)) == (is_needed, not is_needed)
    assert (open_latest_log(tmp_path) is None) == is_needed


def test_loss_of_the_latest_backup_with_its_log_is_noticed(archive_dir: Path) -> None:
    for suffix in ".backup", ".log":
        (archive_dir / f"{LATEST_NAME}{suffix}").unlink()
    result = CliRunner().invoke(main.cli, ["archive", "--verify", str(archive_dir)])
    assert (result.exit_code, "and its log are missing" in result.stderr) == (1, True)


@pytest.mark.parametrize("fault", [Path.unlink, lambda path: path.write_bytes(b"")], ids=["older version", "torn"])
def test_archive_without_recorded_size_is_read_with_a_notice(archive_dir: Path, fault: Callable[[Path], None]) -> None:
    fault(archive_dir / f"{LATEST_NAME}.end")
    for command in ["export"], ["archive", "--verify"]:
        result = CliRunner().invoke(main.cli, [*command, str(archive_dir)])
        assert (result.exit_code, "could not be checked" in result.stderr) == (0, True)


@pytest.mark.parametrize("suffix", [".log", ".backup"])
def test_running_archiver_replaces_deleted_files(
    archive_dir: Path, suffix: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    writer = archive.Archiver(Mock(apis=lambda config: {}, is_json=False), Mock(), archive_dir, None)
    (archive_dir / f"{LATEST_NAME}{suffix}").unlink()
    monkeypatch.setattr("time.sleep", Mock(side_effect=KeyboardInterrupt))
    with pytest.raises(KeyboardInterrupt):
        writer.run()
    assert "was deleted or changed; taking a new backup" in capsys.readouterr().out


@pytest.mark.parametrize("has_log", [False, True])
def test_archiver_names_the_reason_for_which_it_waits(
    tmp_path: Path, has_log: bool, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    if has_log:
        FakeNode().back_up(tmp_path)
    (config := tmp_path / "cluster.yml").write_text(make_config(1))  # It has no certificates.
    monkeypatch.setattr("time.sleep", Mock(side_effect=KeyboardInterrupt))
    with pytest.raises(KeyboardInterrupt):
        archive.Archiver(GlobalOptions(), load(config), tmp_path, None).run()
    output = capsys.readouterr().out
    assert "waiting: nodes 1, 2, 3: " in output
    assert ".crt" in output


@pytest.fixture
def set_zone(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[str], None]]:
    def change(zone: str) -> None:
        monkeypatch.setenv("TZ", zone)
        time.tzset()

    yield change
    monkeypatch.undo()
    time.tzset()


def test_printed_time_selects_the_same_state_in_every_zone(archive_dir: Path, set_zone: Callable[[str], None]) -> None:
    set_zone("EAST-2")
    printed = CliRunner().invoke(main.cli, ["archive", "--verify", str(archive_dir)]).stdout.partition(" to ")[0]
    set_zone("WEST+7")
    result = CliRunner().invoke(main.cli, ["export", str(archive_dir), "--until", printed])
    assert '{"table":"accounts","key":7,"row":10}' in result.stdout
    assert result.stderr.splitlines() == [
        "recovery target: 2027-01-15T01:00:10.000-07:00",
        "recovered the state of 2027-01-15T01:00:10.000-07:00, after slot 9",
    ]


@pytest.mark.parametrize("local_time", ["2026-10-25 02:30", "2026-03-29 02:30"], ids=["repeated", "skipped"])
def test_local_time_during_a_clock_change_is_refused(
    archive_dir: Path, set_zone: Callable[[str], None], local_time: str
) -> None:
    set_zone("CET-1CEST,M3.5.0,M10.5.0/3")
    result = CliRunner().invoke(main.cli, ["export", str(archive_dir), "--until", local_time])
    assert result.exit_code == 2
    assert "+01:00" in result.stderr
    assert "+02:00" in result.stderr
