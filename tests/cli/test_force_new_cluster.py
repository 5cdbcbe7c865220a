"""Tests for forced recovery from a real data directory, with peers that return or cannot be checked."""

import sqlite3
import ssl
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from time import gmtime
from unittest.mock import Mock

import msgspec
import pytest
from click.testing import CliRunner, Result

from paxos_twisted.admin.admin_client import AdminClient
from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.cli import main
from paxos_twisted.cli.force_new_cluster import read_surviving_state
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.incarnation import extract_start_ms
from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.config.config import load, make_config
from paxos_twisted.consensus.epaxos.snapshot_state import inherited_snapshot_state
from paxos_twisted.consensus.node_metadata import NodeMetadata, metadata_for_epoch
from paxos_twisted.consensus.records import (
    AppendRecord,
    DecisionRecord,
    EpochTransitionRecord,
    SnapshotCompleteRecord,
    VoteRecord,
)
from paxos_twisted.protocol.command import Reconfiguration
from paxos_twisted.replica.catch_up.exported_state import InitialState, make_initial_state
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.storage.directory import bootstrap, create, enter_epoch, get_lock_holder, read_metadata
from tests.admin.statuses import UNREACHABLE, make_status
from tests.replica.fakes import make_deposit
from tests.replica.membership.test_reconfiguration import make_state
from tests.storage.stores import CLUSTER, NODE, StoreHarness, make_small_store
from tests.storage.test_epochs import MEMBERS


class Survivor:
    """Node 1 of three, which has voted in slots 0 to 4 and knows that slot 1 is decided."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        (file := directory / "cluster.yml").write_text(make_config(1, cluster=CLUSTER))
        self.config = load(file)
        self.path = self.config.node(NODE).data_dir
        self.peers: dict[NodeId, NodeStatus] = {}
        """The statuses of the peers that are running."""
        self.on_prompt: Callable[[], object] = lambda: None
        nodes = {node.id: (node.data_dir, create(node.data_dir, CLUSTER, node.id)) for node in self.config.nodes}
        bootstrap(nodes, CLUSTER)
        store = StoreHarness(self.path)
        store.open()
        store.write(
            *(VoteRecord(1001, Slot(slot), 1, make_deposit(slot + 1)[0], min(slot - 1, 1)) for slot in range(5))
        )
        store.close()
        monkeypatch.setattr("click.confirm", lambda *_, **__: self.on_prompt())

    def get_status(self, api: AdminClient) -> NodeStatus:
        if api.node not in self.peers:
            raise UNREACHABLE
        return self.peers[api.node]

    def recover(self, *args: str) -> Result:
        return CliRunner().invoke(main.cli, ["--config", str(self.config.path), "force-new-cluster", "1", *args])

    @property
    def recovery_id(self) -> str:
        return read_metadata(self.path).forced_recovery_id


@pytest.fixture
def survivor(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Survivor:
    survivor = Survivor(tmp_path, monkeypatch)
    monkeypatch.setattr(AdminClient, "status", lambda api: survivor.get_status(api))  # noqa: PLW0108
    return survivor


def test_node_cannot_start_during_prompt(survivor: Survivor) -> None:
    """The recovery would replace the writes that it acknowledged meanwhile with the state from before the prompt."""
    holders = []
    survivor.on_prompt = lambda: holders.append(get_lock_holder(survivor.path))
    assert survivor.recover().exit_code == 0
    assert holders != [None]


def test_quorum_that_returns_during_prompt_cancels_recovery(survivor: Survivor) -> None:
    survivor.on_prompt = lambda: survivor.peers.update({NodeId(2): make_status(2, cluster=CLUSTER)})
    assert "node 2 is serving clients" in survivor.recover().stderr
    assert not survivor.recovery_id


@pytest.mark.parametrize("has_credentials", [False, True])
def test_peer_that_cannot_be_checked_does_not_count_as_down(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_credentials: bool
) -> None:
    survivor = Survivor(tmp_path, monkeypatch)
    if has_credentials:
        error = ssl.SSLError()
        error.reason = "SSLV3_ALERT_CERTIFICATE_EXPIRED"
        monkeypatch.setattr(AdminClient, "_connect", Mock(side_effect=error))
    assert "Node 2 may be serving clients" in survivor.recover("--yes").stderr
    assert not survivor.recovery_id
    assert "Node 3 may be serving clients" in survivor.recover().stdout
    assert survivor.recovery_id


def test_summary_separates_decided_commands_from_votes(survivor: Survivor) -> None:
    """A deposed leader can have the longest log, although it lacks writes that another survivor has."""
    output = survivor.recover().stdout
    assert "Node 1 has commands up to slot 4, which are known to be decided up to slot 1." in output
    assert "The last 3 will be applied" in output


def test_recovery_is_rejected_for_intact_single_member(survivor: Survivor) -> None:
    assert survivor.recover().exit_code == 0
    assert "node 1 is the only member" in survivor.recover().stderr


def test_second_recovery_supersedes_first_despite_slow_clock(
    survivor: Survivor, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Of two nodes with different recovery IDs, the one with the lower ID stops serving."""
    for _ in range(3):
        previous = read_metadata(survivor.path)
        assert survivor.recover().exit_code == 0
        metadata = read_metadata(survivor.path)
        assert metadata.forced_recovery_id.rpartition(" ")[0] > previous.forced_recovery_id.rpartition(" ")[0]
        assert extract_start_ms(metadata.cluster_incarnation) > extract_start_ms(previous.cluster_incarnation)
        grow_to_three_members(survivor, metadata)
        next(survivor.path.glob("before-recovery-*.db")).unlink()
        monkeypatch.setattr(time, "time_ns", lambda: 10**18)
        monkeypatch.setattr(time, "gmtime", lambda seconds=10**9: gmtime(seconds))


def test_removed_epaxos_node_is_recovered_from_snapshot_of_smaller_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It missed its removal and fetched the state of the only remaining member, which was then lost."""
    monkeypatch.setattr(AdminClient, "status", Mock(side_effect=UNREACHABLE))
    (file := tmp_path / "cluster.yml").write_text(make_config(1, cluster=CLUSTER, engine="epaxos"))
    config = load(file)
    path = config.node(NODE).data_dir
    storage_id = create(path, CLUSTER, NODE)
    members = (config.node(NodeId(2)).to_member_info("disk 2"),)
    state = ReplicatedState(Bank(), config.shared.session_ttl_slots, is_ordered=False)
    state.applied = Slot(4)
    builder = state.begin_snapshot()
    builder.set_engine_state(msgspec.msgpack.encode(inherited_snapshot_state(len(members))))
    chunks = list(iter(builder.next_chunk, None))
    snapshot = InitialState(SnapshotCompleteRecord(state.applied, len(chunks), builder.digest()), chunks)
    metadata = metadata_for_epoch(1, members, NODE, storage_id, NodeMetadata(), "")
    enter_epoch(path, CLUSTER, NODE, storage_id, metadata, snapshot)
    arguments = ["--config", str(file), "force-new-cluster", "1", "--yes"]
    assert "has commands up to slot 4" in CliRunner().invoke(main.cli, arguments, catch_exceptions=False).stdout
    assert read_metadata(path).forced_recovery_id


def grow_to_three_members(survivor: Survivor, previous: NodeMetadata) -> None:
    members = tuple(node.to_member_info(f"disk {node.id}") for node in survivor.config.nodes)
    metadata = metadata_for_epoch(previous.epoch + 1, members, NODE, "disk 1", previous, previous.file_id)
    state = make_state()
    state.applied = Slot(4)
    enter_epoch(survivor.path, CLUSTER, NODE, "disk 1", metadata, make_initial_state(state))


@pytest.mark.parametrize(("engine", "vote_type"), [("multipaxos", VoteRecord), ("primary-backup", AppendRecord)])
@pytest.mark.parametrize(
    ("rounds", "applied"),
    [
        pytest.param([2], 0, id="a lost vote overruled an earlier one"),
        pytest.param([None], 0, id="a lost decision overruled a vote"),
        pytest.param([None, 3], 0, id="a vote does not replace a lost decision"),
        pytest.param([2, 2], 2, id="the lost vote was repeated"),
        pytest.param([2, None], 2, id="a decision replaces the lost vote"),
    ],
)
def test_replay_stops_at_the_first_slot_whose_latest_value_is_lost(
    tmp_path: Path, engine: str, vote_type: type, rounds: list[int | None], applied: int
) -> None:
    """After a vote for slots 0 to 2, slot 1 gets a vote or decision (None) per round. The first of those is lost."""
    (file := tmp_path / "cluster.yml").write_text(make_config(1, cluster=CLUSTER, engine=engine))
    config = load(file)
    create(path := config.node(NODE).data_dir, CLUSTER, NODE)
    values = [make_deposit(seq)[0] for seq in (1, 2, 3)]
    with closing(make_small_store(path)) as store:
        store.open()
        store.write(
            vote_type(1, 0, 3, b"".join(values), -1),
            *(vote_type(rnd, 1, 1, values[1], -1) if rnd else DecisionRecord(1, 1, values[1]) for rnd in rounds),
        )
    with closing(sqlite3.connect(path / "node.db")) as database, database:
        database.execute("UPDATE log SET row = x'00' WHERE seq = 2")
    assert read_surviving_state(config, NODE, path).state.applied == applied


def test_mismatch_in_the_epoch_transition_is_only_reported(survivor: Survivor) -> None:
    body = make_deposit(1)[0] + msgspec.msgpack.encode(Reconfiguration(0, MEMBERS, Slot(1), LATEST_FORMAT))
    store = StoreHarness(survivor.path)
    store.open()
    metadata = NodeMetadata(epoch=1, epoch_base_slot=Slot(1))
    store.write(EpochTransitionRecord(NO_SLOT, ((Slot(0), 2, body),), metadata, checksum=1))
    store.close()
    surviving = read_surviving_state(survivor.config, NODE, survivor.path)
    assert (surviving.state.applied, surviving.state.epoch) == (1, 1)
    assert "slots 0 to 1 produced other results" in surviving.findings[0]
