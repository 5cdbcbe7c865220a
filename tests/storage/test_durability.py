"""Tests that data is synced before it is reported as durable, and that a power loss at any sync is recoverable."""

import gzip
import os
import shutil
from collections.abc import Sequence
from contextlib import closing
from io import BytesIO
from pathlib import Path
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.cli.backup_commands import download_backup
from paxos_twisted.cli.main import cli as paxosctl
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import make_config
from paxos_twisted.consensus.node_metadata import NodeMetadata
from paxos_twisted.consensus.records import PromiseRecord, Record, TruncationRecord
from paxos_twisted.server.web.audit import AuditEntry, AuditLog
from paxos_twisted.statemachine.replicated_state import ReplicatedState, iter_snapshot_chunks
from paxos_twisted.storage.archive import read_segments
from paxos_twisted.storage.directory import (
    DATABASE_FILE,
    LAST_COMMIT_FILE,
    WAL_FILE,
    bootstrap,
    create,
    enter_epoch,
    read_metadata,
)
from paxos_twisted.storage.member_cache import load_last_known_members, save_last_known_members
from paxos_twisted.storage.recovery import RecoveryResult
from tests.replica.catch_up.test_snapshot_load import LaggingNode
from tests.storage.stores import CHUNKS, CLUSTER, NODE, StoreHarness, make_small_store, make_snapshot, make_vote
from tests.storage.sync_recorder import SyncRecorder
from tests.storage.test_archive import FakeNode
from tests.storage.test_backup import BACKUP_BYTES
from tests.storage.test_epochs import INITIAL_STATE, TRANSITION


@pytest.fixture
def disk(tmp_path: Path) -> SyncRecorder:
    return SyncRecorder(tmp_path, written_back=[LAST_COMMIT_FILE])


def recover(path: Path) -> RecoveryResult:
    with closing(make_small_store(path)) as store:
        recovered = store.open()
    assert recovered.findings == []
    return recovered


def create_killed_store(path: Path, scratch: Path) -> str:
    """Create a data directory whose only record, a promise for round 5, is in the WAL. Return its storage ID."""
    storage_id = create(scratch, CLUSTER, NODE)
    with closing(make_small_store(scratch)) as store:
        store.open()
        store.write(PromiseRecord(5))
        shutil.copytree(scratch, path, dirs_exist_ok=True)
    return storage_id


@pytest.mark.parametrize(
    ("synced", "expected"),
    [((), {None, b""}), (("file",), {None, b"data"}), ((".",), {b""}), (("file", "."), {b"data"})],
)
def test_recorder_guarantees_only_synced_data(disk: SyncRecorder, synced: tuple[str, ...], expected: set) -> None:
    def workload() -> None:
        (disk.root / "file").write_bytes(b"data")
        for name in synced:
            os.fsync(fd := os.open(disk.root / name, os.O_RDONLY))
            os.close(fd)
        disk.acknowledge()

    files = (root / "file" for root, is_done in disk.power_losses(workload) if is_done)
    assert {file.read_bytes() if file.exists() else None for file in files} == expected


def test_log_snapshot_and_transition_are_synced_before_on_durable(disk: SyncRecorder) -> None:
    promise, first, second = PromiseRecord(3), make_vote(0), make_vote(10)
    large = make_vote(20, size=3_000_000)  # Triggers a checkpoint.
    *chunks, snapshot = make_snapshot(9)
    steps = [  # Each write, and the records, snapshot and epoch that must be recovered after it.
        ([promise], ([promise], None, 0)),
        ([first, second], ([promise, first, second], None, 0)),
        (chunks, ([promise, first, second], None, 0)),
        ([snapshot, promise, TruncationRecord(9)], ([second, promise], snapshot, 0)),
        ([large], ([second, promise, large], snapshot, 0)),
        ([TRANSITION], ([], snapshot, 1)),
        ([promise], ([promise], snapshot, 1)),
    ]
    states = [([], None, 0), *(state for _, state in steps)]
    create(disk.root, CLUSTER, NODE)

    def workload() -> None:
        with closing(StoreHarness(disk.root, on_durable=disk.acknowledge)) as store:
            store.open()
            for records, _ in steps:
                store.write(*records)

    for root, write_no in disk.power_losses(workload):
        recovered = recover(root)
        records = recovered.records
        if recovered.snapshot and first in records:  # Truncation is lazy.
            records = records[records.index(first) + 1 :]
        is_current = (records, recovered.snapshot, recovered.metadata.epoch) in states[write_no:]
        assert is_current, f"write {write_no} was lost"
        assert recovered.chunks == (list(CHUNKS) if recovered.snapshot else [])


def test_old_state_is_discarded_only_once_a_restart_would_load_the_new_one(disk: SyncRecorder) -> None:
    """A lagging node's driver writes to a real store, and loads the snapshot from it."""
    node = LaggingNode()
    driver, host = node.driver, node.host
    old_records, discard = list(host.records), driver.state.discard
    create(disk.root, CLUSTER, NODE)

    def acknowledge_and_discard() -> None:
        disk.acknowledge()
        discard()

    def workload() -> None:
        with closing(make_small_store(disk.root)) as store:

            def submit(write_no: int, records: Sequence[Record]) -> None:
                store.write(*records)
                host.pending.append(write_no)

            store.open()
            store.write(*old_records)
            host.submit = submit
            host.read_chunk = lambda slot, index, callback: callback(store.read_chunk(slot, index))
            driver.state.discard = acknowledge_and_discard
            node.start_load()
            node.finish_load()

    outcomes = set()
    for root, is_discarded in disk.power_losses(workload):
        recovered, state = recover(root), ReplicatedState(Bank(), 10**6, limits=driver.limits)
        recovered.restore_state(state)
        if recovered.snapshot is None:
            assert not is_discarded
            assert recovered.end_marker.count == recovered.last_seq, "the log was compacted too early"
        else:
            assert list(iter_snapshot_chunks(state)) == list(iter_snapshot_chunks(node.source.state))
        outcomes.add(recovered.snapshot is None)
    assert outcomes == {True, False}


def test_recovered_records_are_synced(disk: SyncRecorder, tmp_path: Path) -> None:
    """A process that is killed just before a sync leaves a commit that exists only in the page cache."""
    create_killed_store(disk.root, tmp_path / "scratch")
    wal = (disk.root / WAL_FILE).rename(tmp_path / "wal")
    (disk.root / LAST_COMMIT_FILE).unlink()

    def workload() -> None:
        shutil.copy(wal, disk.root / WAL_FILE)
        with closing(make_small_store(disk.root)) as store:
            assert store.open().records == [PromiseRecord(5)]
            disk.acknowledge()

    for root, is_open in disk.power_losses(workload):
        assert recover(root).records == [PromiseRecord(5)] or not is_open


@pytest.mark.parametrize(("name", "exists"), [("data", False), ("data", True), ("cluster/data/1", False)])
def test_new_data_directory_is_complete_or_absent(disk: SyncRecorder, name: str, exists: bool) -> None:
    def workload() -> None:
        if exists:
            (disk.root / name).mkdir()
        disk.acknowledge(create(disk.root / name, CLUSTER, NODE, INITIAL_STATE))

    for root, storage_id in disk.power_losses(workload):
        if storage_id or (root / name / DATABASE_FILE).exists():
            recovered = recover(root / name)
            assert recovered.snapshot == INITIAL_STATE.snapshot
            assert storage_id in (None, recovered.storage_id)


def test_first_start_can_be_repeated_after_a_power_loss(disk: SyncRecorder, monkeypatch: pytest.MonkeyPatch) -> None:
    # The recorder presents each outcome as a copy, whereas a real power loss preserves the identity of a file.
    monkeypatch.setattr("paxos_twisted.storage.directory.get_file_id", lambda _: "1.1")

    def start(path: Path) -> str:
        storage_id = create(path, CLUSTER, NODE)
        with closing(make_small_store(path)) as store:
            assert store.open().storage_id == storage_id
        return storage_id

    def workload() -> None:
        disk.acknowledge(create(disk.root / "data", CLUSTER, NODE))
        start(disk.root / "data")

    for root, storage_id in disk.power_losses(workload):
        assert storage_id in (None, start(root / "data"))


def test_bootstrap_records_members_on_all_nodes_before_any_joins(disk: SyncRecorder) -> None:
    paths = {NodeId(node): disk.root / str(node) for node in (1, 2)}
    directories = {node: (path, create(path, CLUSTER, node)) for node, path in paths.items()}

    def workload() -> None:
        bootstrap(directories, CLUSTER)
        disk.acknowledge()

    for root, is_done in disk.power_losses(workload):
        nodes = [read_metadata(root / str(node)) for node in paths]
        assert all(node.initial_members for node in nodes) or not any(node.is_member for node in nodes)
        assert all(node.is_member for node in nodes) or not is_done


def test_log_replacement_is_atomic_and_durable(disk: SyncRecorder, tmp_path: Path) -> None:
    storage_id = create_killed_store(disk.root, tmp_path / "scratch")
    old, new = (0, [PromiseRecord(5)], None), (1, [], INITIAL_STATE.snapshot)

    def workload() -> None:
        enter_epoch(disk.root, CLUSTER, NODE, storage_id, NodeMetadata(epoch=1), INITIAL_STATE, last_seq=1)
        disk.acknowledge()

    for root, is_done in disk.power_losses(workload):
        recovered = recover(root)
        assert (recovered.metadata.epoch, recovered.records, recovered.snapshot) in ([new] if is_done else [old, new])


def test_backup_is_complete_or_absent(disk: SyncRecorder) -> None:
    api = Mock(timeout_s=1)
    api.with_timeout().post_streaming.return_value = BytesIO(BACKUP_BYTES)

    def workload() -> None:
        download_backup(api, disk.root / "backup")
        disk.acknowledge()

    for root, is_done in disk.power_losses(workload):
        if is_done or (root / "backup").exists():
            assert gzip.decompress((root / "backup").read_bytes()) == BACKUP_BYTES


def test_archive_directory_is_synced(disk: SyncRecorder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (config := tmp_path / "cluster.yml").write_text(make_config(1, extra_config="security: plaintext\n"))
    monkeypatch.setattr("signal.signal", Mock())  # The workload does not run in the main thread.
    monkeypatch.setattr("paxos_twisted.cli.archive.Archiver.run", lambda _: disk.acknowledge())
    arguments = [f"--config={config}", "archive", str(disk.root / "archives/demo")]
    for root, is_archiving in disk.power_losses(
        lambda: CliRunner().invoke(paxosctl, arguments, catch_exceptions=False)
    ):
        assert (root / "archives/demo").is_dir() or not is_archiving


def test_archived_commands_are_synced(disk: SyncRecorder) -> None:
    def workload() -> None:
        node = FakeNode()
        log = node.back_up(disk.root)
        for _ in range(2):
            node.decide(2)
            node.write(log)
            disk.acknowledge((log.log_id, log.slot))

    for root, position in disk.power_losses(workload):
        archived = [entry.segment.end_position for path in root.glob("*.log") for entry in read_segments(path)]
        assert position is None or position in archived


def test_audit_log_is_synced(disk: SyncRecorder) -> None:
    def workload() -> None:
        audit_log = AuditLog(disk.root)
        for count in 1, 2:
            audit_log.add(AuditEntry(count, "ann", "::1", "handover", "done"))
            audit_log.save_future.result()
            disk.acknowledge(count)

    for root, count in disk.power_losses(workload):
        assert len(AuditLog(root).accepted) >= (count or 0)


def test_member_cache_is_replaced_atomically(disk: SyncRecorder) -> None:
    save_last_known_members(disk.root, NodeMetadata(epoch=1))

    def workload() -> None:
        save_last_known_members(disk.root, NodeMetadata(epoch=2))
        disk.acknowledge()

    assert {load_last_known_members(root).epoch for root, _ in disk.power_losses(workload)} == {1, 2}
