"""Tests for the join protocol, with links and disks controlled by the test."""

import itertools
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec
import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import DiskState, LinkState
from paxos_twisted.consensus.events import Event, Joined, JoinPending, NodeFenced, PeerRejected
from paxos_twisted.consensus.node_metadata import (
    JoinHandshake,
    NodeMetadata,
    PeerWatermark,
    detect_state_loss,
    metadata_for_epoch,
)
from paxos_twisted.consensus.records import PromiseRecord, Record
from paxos_twisted.protocol.command import MemberInfo
from paxos_twisted.replica.config import RecoveredState, ReplicaConfig
from paxos_twisted.replica.durability.join_guard import (
    PROGRESS_SAVE_INTERVAL_MS,
    RETRANSMIT_INTERVAL_MS,
    WAIT_WARNING_DELAY_MS,
    JoinGuard,
    JoinState,
)
from paxos_twisted.replica.durability.write_barrier import WriteBarrier
from paxos_twisted.storage.checksum import ChecksumCodec
from paxos_twisted.storage.database import connect, read_all
from paxos_twisted.storage.directory import DATABASE_FILE, bootstrap, create, get_file_id

ONE, TWO, THREE = MEMBERS = (NodeId(1), NodeId(2), NodeId(3))


class FakeDataDirectory:
    """The durable state of a node."""

    def __init__(self, storage_id: str) -> None:
        self.storage_id = storage_id
        self.metadata = NodeMetadata()
        self.records = 0
        self.file_id = "original"

    def copy(self) -> FakeDataDirectory:
        """Return a copy with a different file ID, as `cp -a` would create."""
        copy = FakeDataDirectory(self.storage_id)
        copy.metadata, copy.records, copy.file_id = self.metadata, self.records, "copy"
        return copy


class FakeNode:
    """A running node with a fake engine, disk and network."""

    def __init__(self, cluster: FakeCluster, node: NodeId, is_epoch_transition: bool) -> None:
        self.cluster, self.node = cluster, node
        self.directory = cluster.directories[node]
        self.events: list[Event] = []
        self.link_events: list[tuple[NodeId, LinkState]] = []
        self.stop_reason = ""
        self.is_disk_stalled = False
        self._pending: list[tuple[int, Sequence[Record]]] = []
        self.writes = WriteBarrier(self, self.directory.records, lambda: None)
        self.guard = JoinGuard(
            ReplicaConfig(node, dict.fromkeys(MEMBERS, ""), 1000),
            RecoveredState(
                engine=self,
                storage_id=self.directory.storage_id,
                file_id=self.directory.file_id,
                metadata=self.directory.metadata,
                is_epoch_transition=is_epoch_transition,
            ),
            self.writes,
            network=self,
            host=self,
            make_nonce=lambda: f"nonce {next(cluster.nonces)}",
            bootstrap_blocker=lambda: cluster.bootstrap_blocker,
        )

    def on_link(self, peer: NodeId, state: LinkState) -> None:
        self.link_events.append((peer, state))

    def on_tick(self, now_ms: int) -> None:
        pass

    def on_event(self, event: Event) -> None:
        self.events.append(event)

    def stop(self, reason: str) -> None:
        self.stop_reason = reason

    def submit(self, write_no: int, records: Sequence[Record]) -> None:
        self._pending.append((write_no, records))

    def read_chunk(self, *_: Any) -> None:
        raise AssertionError

    def send(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        if not self.cluster.should_drop(message):
            self.cluster.messages += [(self, receiver, message) for receiver in receivers]

    def write(self, count: int) -> None:
        """Submit `count` engine records."""
        for _ in range(count):
            self.writes.submit([PromiseRecord(7)], 1)

    def sync(self) -> bool:
        """Make the submitted writes durable, and return whether there were any."""
        self.writes.submit((), 0)
        if self.is_disk_stalled or not self._pending:
            return False
        pending, self._pending = self._pending, []
        for _, records in pending:
            for record in records:
                if isinstance(record, NodeMetadata):
                    self.directory.metadata = record
                else:
                    self.directory.records += 1
        self.writes.on_persisted(pending[-1][0])
        for callback in self.writes.pop_ready_callbacks():
            callback()
        return True


class FakeCluster:
    """Cluster of join guards connected by zero-latency links."""

    def __init__(self, *running: NodeId) -> None:
        self.directories = {node: FakeDataDirectory(f"disk {node}") for node in MEMBERS}
        self.nodes: dict[NodeId, FakeNode] = {}
        self.messages: list[tuple[FakeNode, NodeId, Any]] = []
        self.nonces = itertools.count()
        self.now_ms = 0
        self.bootstrap_blocker = ""
        self.should_drop: Callable[[Any], object] = lambda message: False
        self.start(*running)

    def start(self, *nodes: NodeId, is_epoch_transition: bool = False, is_disk_stalled: bool = False) -> None:
        for node in nodes:
            self.nodes[node] = FakeNode(self, node, is_epoch_transition)
            self.nodes[node].is_disk_stalled = is_disk_stalled
            for other in self.nodes:
                if other != node:
                    self.nodes[node].guard.on_link(other, LinkState.UP)
                    self.nodes[other].guard.on_link(node, LinkState.UP)
        self.settle()

    def stop(self, *nodes: NodeId) -> None:
        for node in nodes:
            del self.nodes[node]
            for other in self.nodes.values():
                other.guard.on_link(node, LinkState.LOST)
        self.settle()

    def switch_epoch(self, *nodes: NodeId, is_disk_stalled: bool = False) -> None:
        """Move `nodes` to the next epoch, which has the same members."""
        members = tuple(MemberInfo(node, "", "", directory.storage_id) for node, directory in self.directories.items())
        for node in nodes:
            guard = self.nodes[node].guard
            metadata = metadata_for_epoch(
                guard.metadata.epoch + 1, members, node, guard.storage_id, guard.metadata, guard.file_id
            )
            self.directories[node].metadata = msgspec.structs.replace(
                guard.prepare_next_epoch(metadata), file_id=guard.file_id
            )
        for node in nodes:
            del self.nodes[node]
        self.start(*nodes, is_epoch_transition=True, is_disk_stalled=is_disk_stalled)

    def settle(self) -> None:
        for _ in range(100):
            messages, self.messages = self.messages, []
            for sender, receiver, message in messages:
                is_deliverable = self.nodes.get(sender.node) is sender and receiver in self.nodes
                if is_deliverable and isinstance(message, JoinHandshake):
                    self.nodes[receiver].guard.on_handshake(message)
            is_written = [node.sync() for node in list(self.nodes.values())]
            if not messages and not any(is_written):
                return
        raise AssertionError("the handshakes did not quiesce")

    def step(self) -> None:
        """Sync each disk once and deliver the messages sent so far."""
        for node in list(self.nodes.values()):
            node.sync()
        messages, self.messages = self.messages, []
        for sender, receiver, message in messages:
            if self.nodes.get(sender.node) is sender:
                self.nodes[receiver].guard.on_handshake(message)

    def wait(self, ms: int = 2 * RETRANSMIT_INTERVAL_MS) -> None:
        for _ in range(0, ms, RETRANSMIT_INTERVAL_MS // 2):
            self.now_ms += RETRANSMIT_INTERVAL_MS // 2
            for node in list(self.nodes.values()):
                node.guard.on_tick(self.now_ms)
            self.settle()

    def members(self) -> list[NodeId]:
        """Return the IDs of the participating nodes."""
        return [node_id for node_id, node in sorted(self.nodes.items()) if node.guard.is_participating]

    def reachable_peers(self, node: NodeId) -> list[NodeId]:
        """Return the peers that engine messages from `node` reach."""
        self.messages.clear()
        self.nodes[node].guard.send(tuple(other for other in MEMBERS if other != node), "a vote")
        reached = [receiver for _, receiver, _ in self.messages]
        self.messages.clear()
        return reached

    def events(self, node: NodeId, kind: type[Event]) -> list[Any]:
        return [event for event in self.nodes[node].events if isinstance(event, kind)]


def test_bootstrap_waits_for_all_nodes() -> None:
    cluster = FakeCluster(ONE, TWO)
    cluster.wait(WAIT_WARNING_DELAY_MS + 500)
    assert cluster.members() == []
    assert cluster.nodes[ONE].guard.describe_problem() == "bootstrap requires all nodes: waiting for 3"
    assert len(cluster.events(ONE, JoinPending)) == 1, "the wait should be logged once"
    cluster.start(THREE)
    assert cluster.members() == [ONE, TWO, THREE]
    assert [cluster.reachable_peers(node) for node in MEMBERS] == [[TWO, THREE], [ONE, THREE], [ONE, TWO]]
    assert len(cluster.events(ONE, Joined)) == 1
    assert cluster.nodes[ONE].link_events == [(TWO, LinkState.UP), (THREE, LinkState.UP)]


def test_bootstrap_waits_for_its_blocker() -> None:
    cluster = FakeCluster()
    cluster.bootstrap_blocker = "listening for an existing cluster"
    cluster.start(*MEMBERS)
    assert cluster.nodes[ONE].guard.describe_problem() == cluster.bootstrap_blocker
    cluster.bootstrap_blocker = ""
    cluster.wait()
    assert cluster.members() == [ONE, TWO, THREE]


def test_nodes_restored_from_different_backups_do_not_bootstrap() -> None:
    cluster = FakeCluster()
    for node, backup in ((ONE, "a"), (TWO, "a"), (THREE, "b")):
        cluster.directories[node].storage_id += f"+{backup}"
    cluster.start(*MEMBERS)
    assert cluster.members() == []
    assert cluster.nodes[ONE].guard.describe_problem() == (
        "node 1 cannot join: node 3 has a different initial state; restore the same backup on all nodes"
    )
    cluster.stop(THREE)
    cluster.directories[THREE] = FakeDataDirectory("disk 3+a")
    cluster.start(THREE)
    assert cluster.members() == [ONE, TWO, THREE]


@pytest.mark.parametrize("crash_step", range(12))
@pytest.mark.parametrize("victims", [(ONE,), (ONE, TWO), MEMBERS], ids=["one", "two", "all"])
def test_bootstrap_survives_crash_at_any_step(crash_step: int, victims: tuple[NodeId, ...]) -> None:
    cluster = FakeCluster()
    cluster.settle = lambda: None  # type: ignore[method-assign]
    cluster.start(*MEMBERS)
    for _ in range(crash_step):
        cluster.step()
    del cluster.settle
    cluster.stop(*victims)
    cluster.start(*victims)
    cluster.wait()
    assert cluster.members() == [ONE, TWO, THREE]


def test_node_that_missed_bootstrap_joins_with_one_confirmation() -> None:
    """Node 3 persists the initial members but loses power before it records that it has joined."""
    cluster = FakeCluster()
    cluster.settle = lambda: None  # type: ignore[method-assign]
    cluster.start(*MEMBERS)
    while not cluster.directories[THREE].metadata.initial_members:
        cluster.step()
    del cluster.settle
    cluster.nodes[THREE].is_disk_stalled = True
    cluster.settle()
    assert cluster.reachable_peers(ONE) == [TWO]
    assert not cluster.directories[THREE].metadata.is_member
    cluster.stop(*MEMBERS)
    cluster.start(ONE, THREE)  # Node 2 is permanently lost.
    cluster.wait()
    assert cluster.members() == [ONE, THREE]
    assert cluster.reachable_peers(ONE) == [THREE]
    assert cluster.reachable_peers(THREE) == [ONE]


def test_copy_made_before_bootstrap_needs_all_confirmations() -> None:
    """The only running peer may not know what the original has promised since."""
    cluster = FakeCluster()
    cluster.settle = lambda: None  # type: ignore[method-assign]
    cluster.start(*MEMBERS)
    while not cluster.directories[THREE].metadata.initial_members:
        cluster.step()
    del cluster.settle
    copy = cluster.directories[THREE].copy()
    cluster.settle()
    cluster.stop(*MEMBERS)
    cluster.directories[THREE] = copy
    directory2 = cluster.directories[TWO]
    # Node 2 stopped before it recorded node 3's boot.
    directory2.metadata = msgspec.structs.replace(directory2.metadata, peers=())
    cluster.start(TWO, THREE)
    cluster.wait()
    assert cluster.members() == [TWO]
    cluster.start(ONE)
    assert cluster.nodes[THREE].guard.state is JoinState.FENCED


def test_offline_bootstrap_does_not_wait_for_all_nodes(tmp_path: Path) -> None:
    directories = {node: (tmp_path / str(node), create(tmp_path / str(node), "demo", node)) for node in MEMBERS}
    bootstrap(directories, "demo")
    cluster = FakeCluster()
    for node, (path, storage_id) in directories.items():
        directory = cluster.directories[node] = FakeDataDirectory(storage_id)
        with closing(connect(path / DATABASE_FILE)) as database:
            row = read_all(database, ChecksumCodec("demo", node, storage_id)).metadata
        assert row is not None
        directory.metadata, directory.file_id = (
            ChecksumCodec("demo", node, storage_id).decode_metadata(row),
            get_file_id(path / DATABASE_FILE),
        )
    cluster.start(ONE, TWO)
    assert cluster.members() == [ONE, TWO]
    assert cluster.reachable_peers(ONE) == [TWO]
    cluster.directories[THREE] = FakeDataDirectory("new 3")
    cluster.start(THREE)
    assert cluster.nodes[THREE].guard.state is JoinState.FENCED


def test_restarted_nodes_do_not_wait_for_all_peers() -> None:
    cluster = FakeCluster(*MEMBERS)
    cluster.stop(*MEMBERS)
    cluster.start(ONE, TWO)
    assert cluster.members() == [ONE, TWO]
    assert cluster.reachable_peers(ONE) == [TWO]


def test_majority_with_lost_disks_cannot_form_new_cluster() -> None:
    cluster = FakeCluster(*MEMBERS)
    cluster.stop(*MEMBERS)
    cluster.directories[ONE], cluster.directories[TWO] = FakeDataDirectory("new 1"), FakeDataDirectory("new 2")
    cluster.start(ONE, TWO)
    cluster.wait()
    assert cluster.members() == []
    cluster.start(THREE)
    cluster.wait()
    assert cluster.members() == [THREE]
    assert cluster.reachable_peers(THREE) == []
    assert "a different data directory than before" in cluster.nodes[ONE].guard.describe_problem()
    assert len(cluster.events(ONE, NodeFenced)) == 1
    cluster.stop(THREE)
    cluster.stop(ONE, TWO)
    cluster.start(ONE, TWO)
    assert [cluster.nodes[node].guard.state for node in (ONE, TWO)] == [JoinState.FENCED] * 2, (
        "fencing should be durable"
    )


def test_clusters_with_same_name_ignore_each_other() -> None:
    """One node kept its old data directory when the cluster was recreated. Neither side may fence the other."""
    cluster, other = FakeCluster(*MEMBERS), FakeCluster()
    cluster.stop(*MEMBERS)
    other.directories = {node: FakeDataDirectory(f"other disk {node}") for node in MEMBERS}
    other.start(*MEMBERS)
    other.stop(*MEMBERS)
    cluster.directories[THREE] = other.directories[THREE]
    cluster.start(*MEMBERS)
    assert cluster.members() == [ONE, TWO, THREE]
    assert [cluster.reachable_peers(node) for node in MEMBERS] == [[TWO], [ONE], []]
    assert (
        "bootstrapped a cluster with the same name but different data directories"
        in cluster.nodes[THREE].guard.list_problems()[0]
    )


def test_disk_loss_during_bootstrap_blocks_it() -> None:
    cluster = FakeCluster(*MEMBERS)
    cluster.stop(*MEMBERS)
    for node in MEMBERS:
        cluster.directories[node].metadata = NodeMetadata(
            initial_members=cluster.directories[node].metadata.initial_members, file_id="original"
        )
    cluster.directories[THREE] = FakeDataDirectory("new 3")
    cluster.start(*MEMBERS)
    cluster.wait()
    assert cluster.members() == []
    assert "node 3 has a different data directory" in cluster.nodes[ONE].guard.describe_problem()
    assert "node 1 bootstrapped a cluster with the same name" in cluster.nodes[THREE].guard.describe_problem()
    assert cluster.nodes[THREE].guard.state is JoinState.JOINING, "it made no promises, so it can still bootstrap"


def make_stale_copy(cluster: FakeCluster, records: int = 20) -> FakeDataDirectory:
    """Copy node 3's directory, then make the copy stale by restarting the node and writing records."""
    cluster.stop(THREE)
    copy = cluster.directories[THREE].copy()
    cluster.start(THREE)
    cluster.nodes[THREE].write(records)
    cluster.settle()
    cluster.stop(THREE)
    return copy


@pytest.mark.parametrize("records", [0, 20])
def test_stale_copy_is_permanently_fenced(records: int) -> None:
    cluster = FakeCluster(*MEMBERS)
    cluster.directories[THREE] = make_stale_copy(cluster, records)
    cluster.start(THREE)
    assert cluster.members() == [ONE, TWO]
    assert "has a stale data directory" in cluster.events(ONE, PeerRejected)[0].reason
    assert cluster.nodes[THREE].stop_reason == "", "it should keep running to report the reason"
    cluster.stop(ONE, TWO, THREE)
    cluster.start(THREE)
    assert cluster.nodes[THREE].guard.state is JoinState.FENCED


def test_stale_copy_is_not_admitted_by_peer_that_was_down() -> None:
    cluster = FakeCluster(*MEMBERS)
    cluster.stop(TWO)
    cluster.directories[THREE] = make_stale_copy(cluster)
    cluster.stop(ONE)
    cluster.start(TWO, THREE)
    cluster.wait()
    assert cluster.members() == [TWO]
    assert (
        cluster.nodes[THREE]
        .guard.describe_problem()
        .endswith("all peers must confirm that it is current: waiting for 1")
    )
    cluster.start(ONE)
    assert cluster.nodes[THREE].guard.state is JoinState.FENCED
    assert cluster.members() == [ONE, TWO]


def test_remaining_members_reconnect_in_next_epoch_without_writing() -> None:
    cluster = FakeCluster(*MEMBERS)
    cluster.switch_epoch(*MEMBERS, is_disk_stalled=True)
    assert [cluster.reachable_peers(node) for node in MEMBERS] == [[TWO, THREE], [ONE, THREE], [ONE, TWO]]
    assert [node.writes.last_write_no for node in cluster.nodes.values()] == [0, 0, 0]


def test_remaining_member_is_established_after_one_handshake() -> None:
    cluster = FakeCluster(*MEMBERS)
    cluster.switch_epoch(*MEMBERS)
    node1, node2 = (FakeNode(cluster, node, is_epoch_transition=True) for node in (ONE, TWO))
    for node, other in ((node1, TWO), (node2, ONE)):
        node.guard.on_link(other, LinkState.UP)
    assert not node1.guard.is_established(TWO)
    node1.guard.on_handshake(next(message for sender, _, message in cluster.messages if sender is node2))
    assert node1.guard.is_established(TWO)


@pytest.mark.parametrize("has_voted", [False, True])
def test_only_first_peer_record_is_piggybacked_on_first_vote(has_voted: bool) -> None:
    cluster = FakeCluster(*MEMBERS)
    cluster.switch_epoch(*MEMBERS)
    cluster.stop(*MEMBERS)
    for directory in cluster.directories.values():
        directory.metadata = msgspec.structs.replace(directory.metadata, peers=())
    cluster.start(ONE, is_epoch_transition=True, is_disk_stalled=True)
    node1 = cluster.nodes[ONE]
    assert node1.guard.awaits_first_peer
    node1.write(int(has_voted))
    cluster.start(TWO, is_epoch_transition=True)
    assert (cluster.reachable_peers(ONE), node1.guard.awaits_first_peer) == ([] if has_voted else [TWO], False)
    node1.write(1)
    node1.is_disk_stalled = False
    node1.sync()
    assert [watermark.node for watermark in node1.directory.metadata.peers] == [TWO]
    node1.is_disk_stalled = True
    cluster.start(THREE, is_epoch_transition=True)
    assert cluster.reachable_peers(ONE) == [TWO]


def test_restart_in_next_epoch_must_be_recorded_durably() -> None:
    cluster = FakeCluster(*MEMBERS)
    cluster.switch_epoch(*MEMBERS, is_disk_stalled=True)
    cluster.stop(THREE)
    cluster.start(THREE)
    assert cluster.reachable_peers(THREE) == []


def test_copy_from_previous_epoch_cannot_reenter_epoch() -> None:
    cluster = FakeCluster(*MEMBERS)
    old_metadata = cluster.directories[THREE].metadata
    cluster.switch_epoch(*MEMBERS)
    cluster.nodes[ONE].write(1)  # The peer record is piggybacked on the first vote.
    cluster.settle()
    cluster.stop(*MEMBERS)
    cluster.directories[THREE].metadata = old_metadata
    cluster.start(THREE)
    cluster.switch_epoch(THREE)
    cluster.start(ONE)
    assert cluster.nodes[THREE].guard.state is JoinState.FENCED


def test_fenced_node_rejoins_in_next_epoch() -> None:
    cluster = FakeCluster(*MEMBERS)
    old_metadata = cluster.directories[THREE].metadata
    for _ in range(2):
        cluster.stop(THREE)
        cluster.directories[THREE].metadata = old_metadata
        cluster.start(THREE)
    assert cluster.members() == [ONE, TWO]
    cluster.switch_epoch(*MEMBERS)
    assert cluster.reachable_peers(THREE) == [ONE, TWO]


def test_copy_is_still_detected_in_next_epoch() -> None:
    cluster = FakeCluster(*MEMBERS)
    cluster.stop(*MEMBERS)
    members = tuple(MemberInfo(node, "", "", directory.storage_id) for node, directory in cluster.directories.items())
    cluster.directories[THREE] = copy = cluster.directories[THREE].copy()
    copy.metadata = metadata_for_epoch(1, members, THREE, copy.storage_id, copy.metadata, copy.file_id)
    cluster.start(THREE)
    assert "its data directory was copied" in cluster.nodes[THREE].guard.describe_problem()


def test_moved_directory_is_accepted_after_all_peers_confirm() -> None:
    cluster = FakeCluster(*MEMBERS)
    cluster.stop(*MEMBERS)
    cluster.directories = {node: directory.copy() for node, directory in cluster.directories.items()}
    cluster.start(ONE, TWO)
    cluster.wait()
    assert cluster.members() == []
    cluster.start(THREE)
    assert cluster.members() == [ONE, TWO, THREE]
    cluster.stop(ONE)
    cluster.start(ONE)
    assert cluster.members() == [ONE, TWO, THREE], "the new file ID should be stored"


def test_node_fenced_after_participating_stops() -> None:
    """The whole disk is rolled back, which preserves the file ID, and the only running peer missed the lost writes."""
    cluster = FakeCluster(*MEMBERS)
    cluster.stop(TWO)
    copy = make_stale_copy(cluster)
    copy.file_id = "original"
    cluster.directories[THREE] = copy
    cluster.stop(ONE)
    cluster.start(TWO, THREE)
    assert cluster.members() == [TWO, THREE], "the rollback is undetectable so far"
    cluster.nodes[THREE].write(100)
    cluster.stop(THREE)
    cluster.start(THREE)
    cluster.start(ONE)
    assert cluster.members() == [ONE, TWO], "its log is longer, but its boots differ"
    assert "is missing incarnation 2" in cluster.nodes[THREE].stop_reason


def test_node_fenced_on_a_full_disk_stops_without_waiting_for_the_write() -> None:
    node = FakeCluster(*MEMBERS).nodes[ONE]
    node.guard.on_disk(DiskState.FULL)
    node.guard.leave("it was removed")
    assert "it was removed" in node.stop_reason


def test_progress_of_peers_is_not_queued_behind_a_stalled_write() -> None:
    cluster = FakeCluster(*MEMBERS)
    node = cluster.nodes[ONE]
    node.is_disk_stalled = True
    for last_record in range(1, 6):
        node.guard.on_progress(TWO, last_record)
        cluster.wait(2 * PROGRESS_SAVE_INTERVAL_MS)
    assert node.writes.last_write_no == node.writes.durable_write_no + 1
    node.is_disk_stalled = False
    cluster.wait()
    assert node.directory.metadata.peers[0].last_record_no == 5


def test_delayed_handshake_does_not_fence_sender() -> None:
    cluster = FakeCluster(ONE, TWO)
    cluster.nodes[ONE].guard.on_link(TWO, LinkState.UP)
    delayed = next(message for _, receiver, message in cluster.messages if receiver == TWO)
    cluster.settle()
    cluster.start(THREE)
    cluster.stop(ONE)
    cluster.start(ONE)
    cluster.nodes[TWO].guard.on_handshake(delayed)
    cluster.settle()
    cluster.wait()
    assert cluster.members() == [ONE, TWO, THREE]
    assert cluster.reachable_peers(ONE) == [TWO, THREE]
    assert cluster.reachable_peers(TWO) == [ONE, THREE]


def test_delayed_handshake_of_fenced_process_does_not_block_successor() -> None:
    """A stale copy is started by mistake, then the correct directory. The copy's handshake arrives late."""
    cluster = FakeCluster(*MEMBERS)
    copy = make_stale_copy(cluster)
    current, cluster.directories[THREE] = cluster.directories[THREE], copy
    cluster.start(THREE)
    assert cluster.nodes[THREE].guard.state is JoinState.FENCED
    cluster.nodes[THREE].guard.on_link(ONE, LinkState.UP)
    delayed = next(message for _, receiver, message in cluster.messages if receiver == ONE)
    assert delayed.is_fenced
    cluster.stop(THREE)
    cluster.directories[THREE] = current
    cluster.start(THREE)
    assert cluster.reachable_peers(ONE) == [TWO, THREE]
    cluster.nodes[ONE].guard.on_handshake(delayed)
    cluster.wait()
    assert cluster.reachable_peers(ONE) == [TWO, THREE]
    assert cluster.reachable_peers(THREE) == [ONE, TWO]


def test_progress_report_overtaking_handshake_does_not_fence_sender() -> None:
    """Node 1 accepts node 3's boot on a full disk, so the record is lost in a crash."""
    cluster = FakeCluster(*MEMBERS)
    cluster.stop(THREE)
    cluster.nodes[ONE].is_disk_stalled = True
    cluster.nodes[ONE].guard.on_disk(DiskState.FULL)
    cluster.start(THREE)
    assert cluster.reachable_peers(THREE) == [ONE, TWO]
    node3 = cluster.nodes[THREE]
    node3.guard.on_link(ONE, LinkState.UP)
    delayed = next(message for _, receiver, message in cluster.messages if receiver == ONE)
    node3.write(20)
    cluster.settle()
    cluster.stop(ONE)
    settle, cluster.settle = cluster.settle, lambda: None  # type: ignore[method-assign]
    cluster.start(ONE)
    cluster.nodes[ONE].sync()
    cluster.nodes[ONE].guard.on_progress(THREE, node3.writes.durable_record_no)
    cluster.nodes[ONE].guard.on_handshake(delayed)
    settle()
    del cluster.settle
    cluster.wait()
    assert cluster.members() == [ONE, TWO, THREE]


def test_link_is_established_only_after_peer_record_is_durable() -> None:
    cluster = FakeCluster(*MEMBERS)
    cluster.stop(THREE)
    cluster.nodes[ONE].is_disk_stalled = True
    cluster.start(THREE)
    assert cluster.reachable_peers(THREE) == [TWO]
    assert cluster.reachable_peers(ONE) == [TWO]
    cluster.nodes[ONE].is_disk_stalled = False
    cluster.settle()
    assert cluster.reachable_peers(THREE) == [ONE, TWO]


def test_handshake_completes_on_full_disks() -> None:
    cluster = FakeCluster(*MEMBERS)
    cluster.stop(*MEMBERS)
    cluster.settle = lambda: None  # type: ignore[method-assign]
    cluster.start(*MEMBERS)
    del cluster.settle
    for node in cluster.nodes.values():
        node.is_disk_stalled = True
        node.guard.on_disk(DiskState.FULL)
    cluster.settle()
    cluster.wait()
    assert [cluster.reachable_peers(node) for node in MEMBERS] == [[TWO, THREE], [ONE, THREE], [ONE, TWO]]
    for node in cluster.nodes.values():
        node.is_disk_stalled = False
        node.guard.on_disk(DiskState.GOOD)
    cluster.wait()
    assert [cluster.reachable_peers(node) for node in MEMBERS] == [[TWO, THREE], [ONE, THREE], [ONE, TWO]]


def make_handshake(boots: Iterable[str], progress: int) -> JoinHandshake:
    boots = tuple(boots)
    return JoinHandshake(
        sender=TWO,
        storage_id="disk",
        initial_members=(),
        is_member=True,
        process_nonce="p",
        seq=1,
        boots=boots,
        boot_number=len(boots),
        last_record_no=progress,
        is_participating=True,
    )


@pytest.mark.parametrize(
    ("boots", "progress", "expected"),
    [
        pytest.param("abc", 100, "", id="unchanged"),
        pytest.param("abcde", 170, "", id="advanced"),
        pytest.param("abc", 99, "", id="delayed handshake of the same boot"),
        pytest.param("abcde", 99, "it had written 100 records", id="fewer records"),
        pytest.param(["a@0", "b@7", "c", "d@100", "d@100.x"], 170, "", id="restarted with all records"),
        pytest.param([*"abc", "d@99", "e@170"], 170, "it had written 100 records", id="restarted with fewer records"),
        pytest.param("ab", 170, "its incarnation number has dropped from 3", id="rolled back"),
        pytest.param("abxyz", 170, "its history is missing incarnation 3", id="rolled back and restarted"),
    ],
)
def test_state_loss_detection(boots: Iterable[str], progress: int, expected: str) -> None:
    reason = detect_state_loss(PeerWatermark(TWO, 3, "c", 100), make_handshake(boots, progress))
    assert reason.startswith(expected)
    assert bool(reason) == bool(expected)


def test_empty_node_asks_again_if_its_rejections_are_lost() -> None:
    """The node has itself rejected all members, so no handshake is pending that would trigger a retry."""
    cluster = FakeCluster(*MEMBERS)
    cluster.stop(ONE)
    cluster.directories[ONE] = FakeDataDirectory("empty")
    cluster.should_drop = lambda handshake: handshake.rejection_reason
    cluster.start(ONE)
    cluster.wait()
    assert cluster.nodes[ONE].guard.state is JoinState.JOINING
    cluster.should_drop = lambda handshake: False
    cluster.wait(WAIT_WARNING_DELAY_MS + 500)
    assert cluster.nodes[ONE].guard.state is JoinState.FENCED


def test_delayed_handshake_from_before_the_bootstrap_does_not_fence_its_sender() -> None:
    """A restarted peer cannot tell from the sequence number that the handshake is old."""
    cluster, handshakes = FakeCluster(), []
    cluster.should_drop = handshakes.append
    cluster.start(*MEMBERS)
    delayed = next(handshake for handshake in handshakes if handshake.sender == ONE)
    cluster.stop(TWO)
    cluster.should_drop = lambda handshake: handshake.sender == ONE
    cluster.start(TWO)
    cluster.should_drop = lambda handshake: False
    cluster.nodes[TWO].guard.on_handshake(delayed)
    cluster.wait()
    assert cluster.members() == [ONE, TWO, THREE]
    assert cluster.reachable_peers(ONE) == [TWO, THREE]
