"""Tests of which data directories may be initialized again."""

from contextlib import closing
from pathlib import Path

import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.exported_state import InitialState
from paxos_twisted.consensus.node_metadata import COPIED_FILE_ID, NodeMetadata
from paxos_twisted.storage.directory import DirectoryLock, create
from paxos_twisted.storage.errors import StoreLockedError, StoreNotEmptyError
from tests.storage.stores import CLUSTER, NODE, make_small_store
from tests.storage.test_epochs import INITIAL_STATE

MEMBERS = ((NODE, "a"), (NodeId(2), "b"))


def create_with(path: Path, metadata: NodeMetadata, initial_state: InitialState | None = None) -> str:
    storage_id = create(path, CLUSTER, NODE, initial_state)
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
        pytest.param(NodeMetadata(is_member=True, incarnations=("a@0",)), id="member"),
        pytest.param(NodeMetadata(epoch=2, incarnations=("a@0",), fence_reason="removed"), id="removed"),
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
    with pytest.raises(StoreNotEmptyError, match="belongs to node 1 of cluster 'demo'"):
        create(tmp_path, cluster, node)


@pytest.mark.parametrize(("first", "second"), [(None, INITIAL_STATE), (INITIAL_STATE, None)])
def test_directory_with_another_initial_state_is_refused(
    tmp_path: Path, first: InitialState | None, second: InitialState | None
) -> None:
    create(tmp_path, CLUSTER, NODE, first)
    with pytest.raises(StoreNotEmptyError, match="different initial state"):
        create(tmp_path, CLUSTER, NODE, second)


def test_restore_is_refused_once_the_node_has_met_a_running_cluster(tmp_path: Path) -> None:
    create_with(tmp_path, NodeMetadata(fence_reason="it has lost its disk"), INITIAL_STATE)
    with pytest.raises(StoreNotEmptyError, match="follow a running cluster"):
        create(tmp_path, CLUSTER, NODE, INITIAL_STATE)


def test_unfinished_database_of_a_running_process_is_not_removed(tmp_path: Path) -> None:
    (tmp_path / "node.db.new").touch()
    with DirectoryLock(tmp_path), pytest.raises(StoreLockedError):
        create(tmp_path, CLUSTER, NODE)
    assert (tmp_path / "node.db.new").exists()
