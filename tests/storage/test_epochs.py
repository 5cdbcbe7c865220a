"""Tests that a data directory switches epochs atomically."""

import shutil
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest

from paxos_twisted.apps.bank.state_machine import DEPOSIT, Bank, BankOp, BankResult
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.types import NO_SLOT, ClientId, NodeId, Slot
from paxos_twisted.consensus.node_metadata import NodeMetadata, metadata_for_epoch
from paxos_twisted.consensus.records import EpochTransitionRecord, PromiseRecord, SnapshotCompleteRecord
from paxos_twisted.protocol.command import Command, MemberInfo, Reconfiguration
from paxos_twisted.replica.catch_up.exported_state import InitialState
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.snapshot_format import compute_snapshot_digest
from paxos_twisted.storage import database, directory
from paxos_twisted.storage.directory import create, enter_epoch, get_file_id, read_metadata
from paxos_twisted.storage.sqlite_store import SqliteStore, StoreCallbacks
from tests.storage.stores import CHUNKS as SAMPLE_CHUNKS
from tests.storage.stores import (
    NODE,
    StoreHarness,
    create_store,
    make_snapshot,
    make_snapshot_complete,
    make_sqlite_error,
    make_vote,
    recover_from,
)

TWO = NodeId(2)
PREVIOUS_FORMAT = LATEST_FORMAT - 1
EMPTY_CHUNKS = [b"\x90"]
INITIAL_STATE = InitialState(
    SnapshotCompleteRecord(Slot(7), 1, compute_snapshot_digest(Slot(7), EMPTY_CHUNKS)), EMPTY_CHUNKS
)
MEMBERS = (MemberInfo(TWO, "db2:7101", "", "x"),)


def make_store(path: Path) -> SqliteStore:
    """Return an unopened store with no-op callbacks."""
    return SqliteStore(
        path,
        "demo",
        TWO,
        callbacks=StoreCallbacks(
            call_from_thread=lambda function, *arguments: function(*arguments),
            on_durable=lambda number: None,
            on_full=lambda is_full: None,
            on_failed=lambda error: None,
        ),
    )


def create_with_promise(path: Path) -> str:
    """Create a data directory that contains one promise, and return its storage ID."""
    storage_id = create(path, "demo", TWO)
    store = make_store(path)
    store.open()
    store.submit(1, [PromiseRecord(5)])
    store.close()
    assert store.join(60)
    return storage_id


def test_new_epoch_starts_with_snapshot_and_empty_log(tmp_path: Path) -> None:
    storage_id = create_with_promise(tmp_path / "data")
    metadata = NodeMetadata(is_member=True, epoch=1, members=MEMBERS)
    enter_epoch(tmp_path / "data", "demo", TWO, storage_id, metadata, INITIAL_STATE, last_seq=1)
    stored_metadata = read_metadata(tmp_path / "data")
    assert (stored_metadata.epoch, stored_metadata.members, stored_metadata.file_id) == (
        1,
        MEMBERS,
        get_file_id(tmp_path / "data" / directory.DATABASE_FILE),
    )
    store = make_store(tmp_path / "data")
    recovered = store.open()
    store.close()
    assert store.join(60)
    assert (recovered.records, recovered.snapshot, recovered.chunks) == ([], INITIAL_STATE.snapshot, EMPTY_CHUNKS)
    assert (recovered.storage_id, recovered.metadata) == (storage_id, stored_metadata)


@pytest.mark.parametrize("step", ["create", "write_initial_snapshot", "write_meta"])
def test_crash_during_switch_preserves_old_epoch(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str) -> None:
    storage_id = create_with_promise(tmp_path / "data")

    def crash(*_: object) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(database, step, crash)
        enter_epoch(tmp_path / "data", "demo", TWO, storage_id, NodeMetadata(epoch=1), INITIAL_STATE)
    store = make_store(tmp_path / "data")
    assert store.open().records == [PromiseRecord(5)]
    store.close()
    assert store.join(60)
    enter_epoch(tmp_path / "data", "demo", TWO, storage_id, NodeMetadata(epoch=1), INITIAL_STATE)
    assert read_metadata(tmp_path / "data").epoch == 1


def test_crash_before_rename_preserves_wal_contents(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A store leaves its WAL behind if it is killed, or closed on a full disk."""
    store = create_store(tmp_path / "live")
    store.write(PromiseRecord(5))
    shutil.copytree(tmp_path / "live", tmp_path / "data")
    store.close()
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(Path, "rename", Mock(side_effect=KeyboardInterrupt))
        enter_epoch(tmp_path / "data", "demo", NODE, "same", NodeMetadata(epoch=1), INITIAL_STATE)
    assert recover_from(tmp_path / "data").records == [PromiseRecord(5)]


def test_copy_of_learner_directory_is_detected_in_first_epoch(tmp_path: Path) -> None:
    """The copy was made while the node was a learner, and the original may have voted since."""
    members = (MemberInfo(TWO, "db2:7101", "", create(tmp_path / "data", "demo", TWO)),)
    shutil.copytree(tmp_path / "data", tmp_path / "copy")
    for path, is_member in (tmp_path / "data", True), (tmp_path / "copy", False):
        file_id = get_file_id(path / directory.DATABASE_FILE)
        assert (
            metadata_for_epoch(1, members, TWO, members[0].storage_id, read_metadata(path), file_id).is_member
            is is_member
        )


def test_restored_directory_keeps_backup_format(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(directory, "OLDEST_FORMAT", PREVIOUS_FORMAT)
    create(tmp_path, "demo", TWO, INITIAL_STATE._replace(format=PREVIOUS_FORMAT))
    assert directory.read_format_and_metadata(tmp_path)[0] == PREVIOUS_FORMAT


TRANSITION = EpochTransitionRecord(
    Slot(9), ((Slot(10), 10, b"commands"),), NodeMetadata(is_member=True, epoch=1, epoch_base_slot=Slot(19))
)


def test_transition_clears_log_and_keeps_snapshot(tmp_path: Path) -> None:
    store = create_store(tmp_path)
    store.write(make_vote(0), *make_snapshot(9), make_vote(10))
    store.write(make_vote(20), TRANSITION)
    store.write(*make_snapshot(15), PromiseRecord(3))  # The snapshot predates the epoch, so it is discarded.
    store.close()
    recovered = recover_from(tmp_path)
    assert (recovered.records, recovered.findings, recovered.metadata) == ([PromiseRecord(3)], [], TRANSITION.metadata)
    assert (recovered.snapshot, recovered.chunks, recovered.transition) == (
        make_snapshot_complete(9),
        list(SAMPLE_CHUNKS),
        TRANSITION,
    )
    assert (recovered.floor, recovered.current_snapshot) == (19, None)


def test_first_snapshot_of_epoch_replaces_transition_record(tmp_path: Path) -> None:
    store = create_store(tmp_path)
    store.write(*make_snapshot(9), TRANSITION)
    store.write(*make_snapshot(19))
    store.close()
    recovered = recover_from(tmp_path)
    assert (recovered.current_snapshot, recovered.transition, recovered.findings) == (
        make_snapshot_complete(19),
        None,
        [],
    )


def test_transition_record_with_extra_fields_is_rejected() -> None:
    """Earlier builds appended references to more commands. Ignoring them would lose those commands."""
    fields = msgspec.msgpack.decode(msgspec.msgpack.encode(TRANSITION))
    with pytest.raises(msgspec.ValidationError):
        msgspec.msgpack.decode(msgspec.msgpack.encode([*fields, [123]]), type=EpochTransitionRecord)


@pytest.mark.parametrize("allow_deletes", [False, True])
def test_previous_epoch_rows_are_ignored_and_deleted_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, allow_deletes: bool
) -> None:
    monkeypatch.setattr("paxos_twisted.storage.sqlite_store.DELETE_PAUSE_S", 0 if allow_deletes else 1e9)
    store = create_store(tmp_path)
    store.write(*map(make_vote, range(0, 10_000, 10)), *make_snapshot(9))
    store.write(TRANSITION)
    store.write(*make_snapshot(19))
    if allow_deletes:
        store.wait_for_deletes()
    store.close()
    with closing(sqlite3.connect(tmp_path / directory.DATABASE_FILE)) as connection:
        assert connection.execute("SELECT count(*) FROM log").fetchone() == (0 if allow_deletes else 1000,)
    for _ in range(2):  # The first recovery also deletes rows.
        recovered = recover_from(tmp_path)
        assert (recovered.records, recovered.findings, recovered.current_snapshot, recovered.last_seq) == (
            [],
            [],
            make_snapshot_complete(19),
            1000,
        )


def test_store_opens_on_full_disk_with_previous_epoch_rows(tmp_path: Path) -> None:
    class FullDiskConnection(sqlite3.Connection):
        def execute(self, sql: str, *args: Any) -> sqlite3.Cursor:
            if sql.startswith("DELETE FROM log"):
                raise make_sqlite_error("database or disk is full", sqlite3.SQLITE_FULL)
            return super().execute(sql, *args)

    store = create_store(tmp_path)
    store.write(make_vote(0), make_vote(10), *make_snapshot(9), TRANSITION)
    store.close()
    store = StoreHarness(tmp_path, connection_factory=FullDiskConnection)
    assert store.open().records == []
    store.close()


def test_learner_snapshot_takes_effect_only_with_transition(tmp_path: Path) -> None:
    """A learner that used its snapshot early could bootstrap with other new nodes from a different state."""
    *chunks, snapshot_record = make_snapshot(9)
    store = create_store(tmp_path / "live")
    store.write(*chunks)
    shutil.copytree(tmp_path / "live", tmp_path / "crashed")
    store.write(snapshot_record, TRANSITION)
    store.close()
    before, after = recover_from(tmp_path / "crashed"), recover_from(tmp_path / "live")
    assert (before.snapshot, before.floor, before.findings, before.metadata.epoch) == (None, NO_SLOT, [], 0)
    assert (after.snapshot, after.chunks, after.transition, after.metadata) == (
        snapshot_record,
        list(SAMPLE_CHUNKS),
        TRANSITION,
        TRANSITION.metadata,
    )


def test_upgrade_transition_is_replayed_in_old_format(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.common.format_version.OLDEST_FORMAT", PREVIOUS_FORMAT)
    monkeypatch.setattr(directory, "OLDEST_FORMAT", PREVIOUS_FORMAT)
    formats = []

    class FormatRecordingBank(Bank):
        def apply(self, op: BankOp, client: int) -> BankResult:
            formats.append(self.format)
            return super().apply(op, client)

    commands = (
        Command(ClientId(5), Slot(0), 1, 1, BankOp(DEPOSIT, 7, 1)),
        Reconfiguration(0, MEMBERS, Slot(1), LATEST_FORMAT),
    )
    runs = ((Slot(0), 2, b"".join(map(msgspec.msgpack.encode, commands))),)
    original = ReplicatedState(Bank(), 1000)
    original.apply(Slot(0), commands)
    create(tmp_path, "demo", TWO, InitialState(SnapshotCompleteRecord(NO_SLOT, 0, ""), (), PREVIOUS_FORMAT))
    store = make_store(tmp_path)
    store.open()
    store.submit(
        1,
        [
            EpochTransitionRecord(
                NO_SLOT,
                runs,
                NodeMetadata(epoch=1, epoch_base_slot=Slot(1)),
                (PREVIOUS_FORMAT, LATEST_FORMAT),
                checksum=original.checksum,
            )
        ],
    )
    store.close()
    assert store.join(60)
    state = ReplicatedState(FormatRecordingBank(), 1000)
    state.application.format, _ = directory.read_format_and_metadata(tmp_path)
    assert state.application.format == LATEST_FORMAT
    store = make_store(tmp_path)
    store.open().restore_state(state)
    store.close()
    assert store.join(60)
    assert (formats, state.application.format, state.applied, state.epoch) == ([PREVIOUS_FORMAT], LATEST_FORMAT, 1, 1)


def test_previous_epoch_snapshot_is_unusable_without_transition(tmp_path: Path) -> None:
    store = create_store(tmp_path)
    store.write(*make_snapshot(9), TRANSITION)
    store.close()
    with closing(sqlite3.connect(tmp_path / directory.DATABASE_FILE, isolation_level=None)) as connection:
        connection.execute("DELETE FROM meta WHERE name = 'transition'")
    recovered = recover_from(tmp_path)
    assert (recovered.snapshot, recovered.transition, recovered.lost_snapshot_slot, recovered.floor) == (
        None,
        None,
        19,
        19,
    )
