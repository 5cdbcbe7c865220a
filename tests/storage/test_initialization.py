"""Tests of which data directories may be initialized again."""

import shutil
from contextlib import closing
from pathlib import Path

import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.node_metadata import COPIED_FILE_ID, NodeMetadata
from paxos_twisted.consensus.records import PromiseRecord
from paxos_twisted.replica.catch_up.exported_state import InitialState
from paxos_twisted.storage.directory import WAL_FILE, DirectoryLock, bootstrap, create
from paxos_twisted.storage.errors import StoreLockedError, StoreMismatchError, StoreNotEmptyError
from tests.storage.stores import CLUSTER, NODE, make_small_store
from tests.storage.test_epochs import INITIAL_STATE

MEMBERS = ((NODE, "a"), (NodeId(2), "b"))


def create_with(path: Path, metadata: NodeMetadata) -> str:
    storage_id = create(path, CLUSTER, NODE)
    with closing(make_small_store(path)) as store:
        store.open()
        store.write(metadata)
    return storage_id


def read_files(path: Path) -> dict[str, bytes]:
    return {file.name: file.read_bytes() for file in path.iterdir()}


@pytest.mark.parametrize(
    "metadata",
    [
        pytest.param(NodeMetadata(initial_members=MEMBERS), id="during the bootstrap"),
        pytest.param(NodeMetadata(fence_reason="it has lost its disk"), id="awaiting readmission"),
    ],
)
def test_directory_of_a_node_that_has_not_joined_is_kept_unchanged(tmp_path: Path, metadata: NodeMetadata) -> None:
    storage_id = create_with(tmp_path, metadata)
    before = read_files(tmp_path)
    assert create(tmp_path, CLUSTER, NODE) == storage_id
    assert read_files(tmp_path) == before


@pytest.mark.parametrize(
    "metadata",
    [
        pytest.param(NodeMetadata(is_member=True, boots=("a@0",)), id="member"),
        pytest.param(NodeMetadata(epoch=2, boots=("a@0",), fence_reason="removed"), id="removed"),
        pytest.param(NodeMetadata(is_member=True, epoch=1), id="after force-new-cluster"),
        pytest.param(NodeMetadata(file_id=COPIED_FILE_ID, epoch=1), id="copy"),
    ],
)
def test_directory_of_a_node_that_has_joined_is_refused(tmp_path: Path, metadata: NodeMetadata) -> None:
    create_with(tmp_path, metadata)
    before = read_files(tmp_path)
    with pytest.raises(StoreNotEmptyError, match="already joined"):
        create(tmp_path, CLUSTER, NODE)
    assert read_files(tmp_path) == before


@pytest.mark.parametrize(("cluster", "node"), [("other", NODE), (CLUSTER, NodeId(2))])
def test_directory_of_another_node_is_refused(tmp_path: Path, cluster: str, node: NodeId) -> None:
    create(tmp_path, CLUSTER, NODE)
    with pytest.raises(StoreNotEmptyError, match=r"belongs to node 1 of cluster 'demo'.*move the directory away"):
        create(tmp_path, cluster, node)


def test_operator_is_not_told_to_move_the_directory_of_another_member(tmp_path: Path) -> None:
    create_with(tmp_path, NodeMetadata(is_member=True, boots=("a@0",)))
    with pytest.raises(StoreNotEmptyError, match="belongs to node 1 of cluster 'demo'") as refusal:
        create(tmp_path, "other", NODE)
    assert "move the directory away" not in str(refusal.value)


@pytest.mark.parametrize(
    ("first", "second"), [(None, INITIAL_STATE), (INITIAL_STATE, None), (INITIAL_STATE, INITIAL_STATE)]
)
def test_restore_is_never_repeated_or_mixed_with_initialization(
    tmp_path: Path, first: InitialState | None, second: InitialState | None
) -> None:
    create(tmp_path, CLUSTER, NODE, first)
    with pytest.raises(StoreNotEmptyError):
        create(tmp_path, CLUSTER, NODE, second)


def test_copy_is_neither_an_earlier_attempt_nor_bootstrapped(tmp_path: Path) -> None:
    storage_id = create(tmp_path / "original", CLUSTER, NODE)
    copy = shutil.copytree(tmp_path / "original", tmp_path / "copy")
    with pytest.raises(StoreNotEmptyError, match="is a copy"):
        create(copy, CLUSTER, NODE)
    with pytest.raises(StoreNotEmptyError, match="not newly created"):
        bootstrap({NODE: (copy, storage_id)}, CLUSTER)


def test_bootstrap_changes_nothing_if_one_directory_is_already_bootstrapped(tmp_path: Path) -> None:
    paths = {node: tmp_path / str(node) for node, _ in MEMBERS}
    directories = {node: (path, create(path, CLUSTER, node)) for node, path in paths.items()}
    bootstrap({NodeId(2): directories[NodeId(2)]}, CLUSTER)
    before = [read_files(path) for path in paths.values()]
    with pytest.raises(StoreNotEmptyError, match="not newly created"):
        bootstrap(directories, CLUSTER)
    assert [read_files(path) for path in paths.values()] == before


def test_member_that_has_lost_the_record_of_joining_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "data"
    create(path, CLUSTER, NODE)
    with closing(make_small_store(path)) as store:
        store.open()
        checkpointed = (path / "node.db").read_bytes()
        store.write(NodeMetadata(is_member=True, boots=("a@0",)))
    (path / "node.db").write_bytes(checkpointed)
    (path / WAL_FILE).unlink(missing_ok=True)
    with pytest.raises(StoreNotEmptyError, match="may have lost promises"):
        create(path, CLUSTER, NODE)


@pytest.mark.parametrize("is_bootstrapped", [False, True])
def test_settings_of_a_restored_node_can_be_corrected_until_it_has_a_log(tmp_path: Path, is_bootstrapped: bool) -> None:
    def start(quota_mib: int, *records: PromiseRecord) -> None:
        settings = {"nodes": "1", "state_quota_mib": str(quota_mib)}
        with closing(make_small_store(tmp_path, immutable_settings=settings)) as store:
            store.open()
            for record in records:
                store.write(record)

    storage_id = create(tmp_path, CLUSTER, NODE, INITIAL_STATE)
    if is_bootstrapped:
        bootstrap({NODE: (tmp_path, storage_id)}, CLUSTER)
    start(100)
    start(512, PromiseRecord(5))
    with pytest.raises(StoreMismatchError, match="was written with state_quota_mib 512"):
        start(100)


@pytest.mark.parametrize("initial_state", [None, INITIAL_STATE])
def test_only_the_files_of_an_unfinished_database_are_discarded(
    tmp_path: Path, initial_state: InitialState | None
) -> None:
    for name in "node.db.new", "node.db.new-wal", "node.db.new-shm", "node.db.new-journal", "node.db.newest-backup":
        (tmp_path / name).write_text("half of a database")
    with pytest.raises(StoreNotEmptyError, match="newest-backup"):
        create(tmp_path, CLUSTER, NODE, initial_state)
    (tmp_path / "node.db.newest-backup").unlink()
    create(tmp_path, CLUSTER, NODE, initial_state)
    assert set(read_files(tmp_path)) == {"lock", "node.db"}


def test_unfinished_database_of_a_running_process_is_not_removed(tmp_path: Path) -> None:
    (tmp_path / "node.db.new").touch()
    with DirectoryLock(tmp_path), pytest.raises(StoreLockedError):
        create(tmp_path, CLUSTER, NODE)
    assert (tmp_path / "node.db.new").exists()
