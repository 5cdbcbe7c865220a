"""Tests for the data directory dump tool."""

import shutil
import sqlite3
from pathlib import Path

import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.node_metadata import NodeMetadata, PeerWatermark
from paxos_twisted.consensus.records import AduRecord, DecisionRecord, PromiseRecord
from paxos_twisted.storage.directory import DATABASE_FILE, WAL_FILE, create
from paxos_twisted.storage.dump import main
from tests.storage.stores import CLUSTER, NODE, StoreHarness, create_store, make_snapshot, make_vote


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Return the data directory of a killed node."""
    store = create_store(tmp_path / "live")
    store.write(PromiseRecord(3001), make_vote(0), DecisionRecord(10, 1, b"x"), AduRecord(10))
    store.write(NodeMetadata(is_member=True, peers=(PeerWatermark(NodeId(2), 3, "5eed", 7),)))
    store.write(*make_snapshot(5))
    shutil.copytree(tmp_path / "live", tmp_path / "data")
    store.close()
    return tmp_path / "data"


def corrupt_rows(directory: Path, *seqs: int) -> None:
    """Flip one bit in each of the given rows."""
    connection = sqlite3.connect(directory / DATABASE_FILE)
    for seq in seqs:
        (row,) = connection.execute("SELECT row FROM log WHERE seq = ?", (seq,)).fetchone()
        connection.execute("UPDATE log SET row = ? WHERE seq = ?", (row[:-1] + bytes([row[-1] ^ 1]), seq))
    connection.commit()
    connection.close()


@pytest.mark.stage("checks")
def test_dump_shows_log_without_modifying_it(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    before = {entry.name: entry.read_bytes() for entry in directory.iterdir()}
    assert main([str(directory)]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[:2] == ["cluster    demo", "node       1"]
    assert lines[4:7] == [
        "state      member",
        "peer       node 2, incarnation 3, last record 7",
        "log        4 records retained: 1 to 4",
    ]
    assert lines[7].startswith("snapshot   of slot 5, 2 chunks, ")
    assert lines[8:] == [
        "finding    none",
        "rows       4",
        "         1 PromiseRecord      round 3001",
        "         2 VoteRecord         round 3001, slots 0 to 9, 30 bytes, decided up to -1",
        "         3 DecisionRecord     slot 10, 1 bytes",
        "         4 AduRecord          decided up to 10",
    ]
    assert {entry.name: entry.read_bytes() for entry in directory.iterdir()} == before


def test_dump_of_empty_log(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    create(tmp_path, CLUSTER, NODE)
    assert main([str(tmp_path)]) == 0
    assert "log        empty\n" in capsys.readouterr().out


@pytest.mark.parametrize(("cluster", "node", "exit_code"), [(CLUSTER, NODE, 0), ("other", NODE, 2), (CLUSTER, 2, 2)])
@pytest.mark.stage("checks")
def test_owner_options_reject_foreign_directory(directory: Path, cluster: str, node: int, exit_code: int) -> None:
    assert main([str(directory), f"--cluster={cluster}", f"--node-id={node}"]) == exit_code


def test_tail_option_limits_rows(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main([str(directory), "--tail", "1"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[-2:] == ["rows       4", "         4 AduRecord          decided up to 10"]


def test_recoverable_corruption_exits_with_1(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    corrupt_rows(directory, 2)
    assert main([str(directory)]) == 1
    assert "finding    record 2 has an invalid checksum. It contained a vote in round 3001" in capsys.readouterr().out


def test_missing_wal_exits_with_2(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (directory / WAL_FILE).unlink()
    assert main([str(directory)]) == 2
    assert "was durable, but the log ends at" in capsys.readouterr().out


def test_unrecoverable_log_is_still_listed(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    corrupt_rows(directory, 2, 3)
    assert main([str(directory)]) == 2
    out = capsys.readouterr().out
    assert "error      neither record 2 nor the copy of its header can be read" in out
    assert "         1 PromiseRecord      round 3001" in out


@pytest.mark.parametrize("name", ["nothing", "directory", "file"])
def test_missing_or_invalid_database_exits_with_2(
    name: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / name
    if name == "directory":
        path.mkdir()
    elif name == "file":
        path.mkdir()
        (path / "node.db").write_bytes(b"not a database" * 1000)
    assert main([str(path)]) == 2
    out = capsys.readouterr().out
    assert out.startswith("error      ")
    assert str(tmp_path) in out or "node.db" in out


def test_directory_in_use_is_rejected(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    create(tmp_path, CLUSTER, NODE)
    store = StoreHarness(tmp_path)
    store.open()
    assert main([str(tmp_path)]) == 2
    assert "is in use by process" in capsys.readouterr().err
    store.close()


@pytest.mark.parametrize(("engine", "status"), [("multipaxos", 1), ("epaxos", 2), ("primary-backup", 2)])
def test_exit_status_depends_on_whether_the_engine_repairs_damage(directory: Path, engine: str, status: int) -> None:
    store = StoreHarness(directory, immutable_settings={"engine": engine})
    store.open()
    store.close()
    corrupt_rows(directory, 2)
    assert main([str(directory)]) == status
