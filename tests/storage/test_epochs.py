"""A data directory goes from one epoch to the next all at once."""

import shutil
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest

from paxos_twisted.apps.bank.state_machine import DEPOSIT, Bank, BankOp, BankResult
from paxos_twisted.common.format_version import NEWEST, OLDEST
from paxos_twisted.common.types import NO_SLOT, ClientId, NodeId, Slot
from paxos_twisted.consensus.node_metadata import Standing, standing_in
from paxos_twisted.consensus.records import Bridge, Promised, SnapshotTaken
from paxos_twisted.protocol.command import Command, Seal, Seat
from paxos_twisted.statemachine.replicated_state import ReplicatedState, digest_of
from paxos_twisted.storage import database, directory
from paxos_twisted.storage.directory import FirstState, create, enter_epoch, place_of, standing_of
from paxos_twisted.storage.sqlite_store import SqliteStore
from tests.storage.stores import NODE, Store, new_store, recovered_from, snapshot, sqlite_error, taken, voted
from tests.storage.stores import PIECES as ROWS

TWO = NodeId(2)
PIECES = [b"\x90"]
FIRST = FirstState(SnapshotTaken(Slot(7), 1, digest_of(Slot(7), PIECES)), PIECES)
SEATS = (Seat(TWO, "db2:7101", "", "x"),)


def opened(path: Path) -> SqliteStore:
    """A store whose callbacks nobody needs."""
    return SqliteStore(
        path,
        "demo",
        TWO,
        call_from_thread=lambda function, *arguments: function(*arguments),
        on_durable=lambda number: None,
        on_full=lambda is_full: None,
        on_failed=lambda error: None,
    )


def with_a_vote(path: Path) -> str:
    """A data directory whose log has a record. Returns its identity."""
    identity = create(path, "demo", TWO)
    store = opened(path)
    store.open()
    store.submit(1, [Promised(5)])
    store.close()
    assert store.join(60)
    return identity


def test_the_next_epoch_begins_with_the_state_and_without_votes(tmp_path: Path) -> None:
    identity = with_a_vote(tmp_path / "data")
    standing = Standing(is_member=True, epoch=1, seats=SEATS)
    enter_epoch(tmp_path / "data", "demo", TWO, identity, standing, FIRST)
    told = standing_of(tmp_path / "data")
    assert (told.epoch, told.seats, told.place) == (1, SEATS, place_of(tmp_path / "data" / directory.DATABASE))
    store = opened(tmp_path / "data")
    found = store.open()
    store.close()
    assert store.join(60)
    assert (found.records, found.snapshot, found.pieces) == ([], FIRST.taken, PIECES)
    assert (found.identity, found.standing) == (identity, told)


@pytest.mark.parametrize("step", ["create", "begin_with", "note"])
def test_a_crash_on_the_way_leaves_the_old_epoch(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str) -> None:
    identity = with_a_vote(tmp_path / "data")

    def crash(*_: object) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(database, step, crash)
        enter_epoch(tmp_path / "data", "demo", TWO, identity, Standing(epoch=1), FIRST)
    store = opened(tmp_path / "data")
    assert store.open().records == [Promised(5)]
    store.close()
    assert store.join(60)
    enter_epoch(tmp_path / "data", "demo", TWO, identity, Standing(epoch=1), FIRST)
    assert standing_of(tmp_path / "data").epoch == 1


def test_a_crash_at_the_last_moment_loses_nothing_of_the_write_ahead_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A store that is closed on a full disk leaves that file, as a killed one does."""
    store = new_store(tmp_path / "live")
    store.write(Promised(5))
    shutil.copytree(tmp_path / "live", tmp_path / "data")
    store.close()
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(Path, "rename", Mock(side_effect=KeyboardInterrupt))
        enter_epoch(tmp_path / "data", "demo", NODE, "same", Standing(epoch=1), FIRST)
    assert recovered_from(tmp_path / "data").records == [Promised(5)]


def test_a_copy_of_a_new_data_directory_is_one_in_its_first_epoch(tmp_path: Path) -> None:
    """It was made while the node was a learner. The original may have voted since."""
    seats = (Seat(TWO, "db2:7101", "", create(tmp_path / "data", "demo", TWO)),)
    shutil.copytree(tmp_path / "data", tmp_path / "copy")
    for path, is_member in (tmp_path / "data", True), (tmp_path / "copy", False):
        place = place_of(path / directory.DATABASE)
        assert standing_in(1, seats, TWO, seats[0].identity, standing_of(path), place).is_member is is_member


def test_a_restored_data_directory_tells_the_format_of_its_backup(tmp_path: Path) -> None:
    create(tmp_path, "demo", TWO, FIRST._replace(format=OLDEST))
    assert directory.told_by(tmp_path)[0] == OLDEST


BRIDGE = Bridge(Slot(9), ((Slot(10), 10, b"commands"),), Standing(is_member=True, epoch=1, begins=Slot(19)))


def test_a_bridge_ends_the_log_and_keeps_the_snapshot(tmp_path: Path) -> None:
    store = new_store(tmp_path)
    store.write(voted(0), *snapshot(9), voted(10))
    store.write(voted(20), BRIDGE)
    store.write(*snapshot(15), Promised(3))  # below the beginning of the epoch: it is not kept
    store.close()
    found = recovered_from(tmp_path)
    assert (found.records, found.findings, found.standing) == ([Promised(3)], [], BRIDGE.standing)
    assert (found.snapshot, found.pieces, found.bridge) == (taken(9), list(ROWS), BRIDGE)
    assert (found.floor, found.newest) == (19, None)


def test_the_first_snapshot_of_the_epoch_replaces_the_bridge(tmp_path: Path) -> None:
    store = new_store(tmp_path)
    store.write(*snapshot(9), BRIDGE)
    store.write(*snapshot(19))
    store.close()
    found = recovered_from(tmp_path)
    assert (found.newest, found.bridge, found.findings) == (taken(19), None, [])


def test_transition_record_with_extra_fields_is_rejected() -> None:
    """Earlier builds appended references to more commands. Ignoring them would lose those commands."""
    fields = msgspec.msgpack.decode(msgspec.msgpack.encode(BRIDGE))
    with pytest.raises(msgspec.ValidationError):
        msgspec.msgpack.decode(msgspec.msgpack.encode([*fields, [123]]), type=Bridge)


@pytest.mark.parametrize("is_tidy", [False, True])
def test_the_old_log_is_deleted_after_the_step_and_never_counts_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_tidy: bool
) -> None:
    monkeypatch.setattr("paxos_twisted.storage.sqlite_store.CALM_S", 0 if is_tidy else 1e9)
    store = new_store(tmp_path)
    store.write(*map(voted, range(0, 10_000, 10)), *snapshot(9))
    store.write(BRIDGE)
    store.write(*snapshot(19))
    if is_tidy:
        store.wait_until_tidy()
    store.close()
    with closing(sqlite3.connect(tmp_path / directory.DATABASE)) as connection:
        assert connection.execute("SELECT count(*) FROM log").fetchone() == (0 if is_tidy else 1000,)
    for _ in range(2):  # the first start deletes, too
        found = recovered_from(tmp_path)
        assert (found.records, found.findings, found.newest, found.last_seq) == ([], [], taken(19), 1000)


def test_a_node_starts_on_a_full_disk_that_still_has_the_old_log(tmp_path: Path) -> None:
    class Full(sqlite3.Connection):
        def execute(self, sql: str, *more: Any) -> sqlite3.Cursor:
            if sql.startswith("DELETE FROM log"):
                raise sqlite_error("database or disk is full", sqlite3.SQLITE_FULL)
            return super().execute(sql, *more)

    store = new_store(tmp_path)
    store.write(voted(0), voted(10), *snapshot(9), BRIDGE)
    store.close()
    store = Store(tmp_path, connection=Full)
    assert store.open().records == []
    store.close()


def test_what_a_learner_has_written_counts_only_with_its_bridge(tmp_path: Path) -> None:
    """Otherwise it could found a cluster with other new nodes, and begin with another state than they."""
    *pieces, whole = snapshot(9)
    store = new_store(tmp_path / "live")
    store.write(*pieces)
    shutil.copytree(tmp_path / "live", tmp_path / "crashed")
    store.write(whole, BRIDGE)
    store.close()
    before, after = recovered_from(tmp_path / "crashed"), recovered_from(tmp_path / "live")
    assert (before.snapshot, before.floor, before.findings, before.standing.epoch) == (None, NO_SLOT, [], 0)
    assert (after.snapshot, after.pieces, after.bridge, after.standing) == (whole, list(ROWS), BRIDGE, BRIDGE.standing)


def test_a_bridge_into_another_format_is_applied_in_the_old_one(tmp_path: Path) -> None:
    formats = []

    class Watched(Bank):
        def apply(self, op: BankOp, client: int) -> BankResult:
            formats.append(self.format)
            return super().apply(op, client)

    commands = Command(ClientId(5), Slot(0), 1, 1, BankOp(DEPOSIT, 7, 1)), Seal(0, SEATS, Slot(1), NEWEST)
    runs = ((Slot(0), 2, b"".join(map(msgspec.msgpack.encode, commands))),)
    create(tmp_path, "demo", TWO, FirstState(SnapshotTaken(NO_SLOT, 0, ""), (), OLDEST))
    store = opened(tmp_path)
    store.open()
    store.submit(1, [Bridge(NO_SLOT, runs, Standing(epoch=1, begins=Slot(1)), (OLDEST, NEWEST))])
    store.close()
    assert store.join(60)
    state = ReplicatedState(Watched(), 1000)
    state.application.format, _ = directory.told_by(tmp_path)
    assert state.application.format == NEWEST
    store = opened(tmp_path)
    store.open().fill(state)
    store.close()
    assert store.join(60)
    assert (formats, state.application.format, state.applied, state.epoch) == ([OLDEST], NEWEST, 1, 1)


def test_without_its_bridge_a_snapshot_of_the_epoch_before_is_not_used(tmp_path: Path) -> None:
    store = new_store(tmp_path)
    store.write(*snapshot(9), BRIDGE)
    store.close()
    with closing(sqlite3.connect(tmp_path / directory.DATABASE, isolation_level=None)) as connection:
        connection.execute("DELETE FROM meta WHERE name = 'bridge'")
    found = recovered_from(tmp_path)
    assert (found.snapshot, found.bridge, found.snapshot_lost, found.floor) == (None, None, 19, 19)
