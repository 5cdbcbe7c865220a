"""Tests that build the replica's components from their collaborators, without a driver."""

from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.common.limits import LIMITS
from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.engine import DecidedRun, DiskState
from paxos_twisted.protocol.client import NoLeader, Redirect, RequestRejected
from paxos_twisted.replica.apply_queue import ApplyQueue
from paxos_twisted.replica.catch_up.snapshot_receiver import SnapshotReceiver
from paxos_twisted.replica.catch_up.snapshot_sender import SnapshotSender
from paxos_twisted.replica.catch_up.snapshot_store import SnapshotStore
from paxos_twisted.replica.catch_up.snapshot_writer import SnapshotWriter
from paxos_twisted.replica.catch_up.snapshots import SnapshotManager
from paxos_twisted.replica.catch_up.state_transfer import SnapshotOffer
from paxos_twisted.replica.config import RecoveredState
from paxos_twisted.replica.durability.join_guard import JoinGuard, JoinState
from paxos_twisted.replica.durability.write_barrier import WriteBarrier
from paxos_twisted.replica.integrity.divergence import DivergenceDetector
from paxos_twisted.replica.integrity.peer_progress import PeerProgress
from paxos_twisted.replica.integrity.replay_check import ReplayVerifier
from paxos_twisted.replica.integrity.state_access import StateAccess
from paxos_twisted.replica.requests.flow_control import FlowControl
from paxos_twisted.replica.requests.proposal_queue import ProposalQueue
from paxos_twisted.replica.requests.request_handler import RequestHandler
from paxos_twisted.replica.status import ReplicaStatus, StatusReader
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.snapshot_format import compute_snapshot_digest
from tests.consensus.harness import make_idle_links, make_voters
from tests.replica.fakes import ONE, TWO, RecordingIO, make_config, make_deposit


class SnapshotNode:
    """The snapshot components of one node."""

    def __init__(self, node: NodeId, floor: Slot = NO_SLOT, **engine_methods: Any) -> None:
        config, io, state = make_config(node), RecordingIO(), ReplicatedState(Bank(), 1000)
        self.io, self.state, self.compacted, self.installed = io, state, [], []
        engine = SimpleNamespace(
            links=make_idle_links(),
            voters=make_voters(1, (1, 2, 3)),
            adu=NO_SLOT,
            catch_up_bytes_sent=0,
            on_snapshot=self.compacted.append,
            on_installed=self.installed.append,
            on_loading=lambda is_loading: None,
            **engine_methods,
        )
        self.recovered = recovered = RecoveredState(engine, floor=floor)
        self.writes = writes = WriteBarrier(io, 0, io.flush_soon)
        self.apply_queue = ApplyQueue(state, LIMITS, io.io.clock)
        self.store = store = SnapshotStore(config, recovered, state, io, writes)
        self.writer = SnapshotWriter(config, engine, state, store=store, writes=writes, clock=io.io.clock)
        self.sender = SnapshotSender(node, store, io, io)
        self.receiver = SnapshotReceiver(
            node, recovered, state, store=store, writes=writes, network=io, is_reachable=lambda peer: True
        )
        self.manager = SnapshotManager(
            recovered,
            state,
            self.apply_queue,
            store=store,
            writer=self.writer,
            sender=self.sender,
            receiver=self.receiver,
        )

    def sync(self) -> None:
        self.writes.submit((), 0)
        self.writes.on_persisted(self.writes.last_write_no)
        for callback in self.writes.pop_ready_callbacks():
            callback()

    def offer_empty_snapshot(self, slot: Slot) -> None:
        self.manager.on_message(SnapshotOffer(TWO, slot, 0, compute_snapshot_digest(slot, [])))

    def apply_and_tick(self, slot: int) -> None:
        """Apply no-ops up to `slot`, and complete any snapshot that is due."""
        self.state.apply(Slot(self.state.applied + 1), [None] * (slot - self.state.applied))
        self.manager.on_tick(0, may_store=True, is_disk_full=False, is_low_on_space=False)
        self.sync()


def make_progress(io: RecordingIO) -> PeerProgress:
    divergence = DivergenceDetector(make_config(), ReplicatedState(Bank(), 1000), lambda: "")
    return PeerProgress(make_config(), io, divergence, None, is_established=lambda node: True)


def read_new_node_status() -> ReplicaStatus:
    node, config = SnapshotNode(ONE), make_config()
    guard = JoinGuard(config, node.recovered, node.writes, network=node.io, host=node.io, make_nonce=lambda: "1")
    return StatusReader(
        config,
        node.recovered,
        join_guard=guard,
        writes=node.writes,
        apply_queue=node.apply_queue,
        access=StateAccess(
            ONE,
            node.recovered,
            node.state,
            join_guard=guard,
            verifier=ReplayVerifier(node.recovered, node.state, node.apply_queue, print),
            snapshots=node.store,
            divergence=DivergenceDetector(config, node.state, lambda: ""),
        ),
        snapshots=node.manager,
        progress=make_progress(node.io),
        cluster_clock=None,
    ).read()


def test_snapshot_takes_effect_only_when_durable() -> None:
    source, target = SnapshotNode(ONE), SnapshotNode(TWO)
    source.state.apply(Slot(0), [make_deposit(1)[1]])
    source.writer.begin(b"")
    while source.writer.is_in_progress:
        source.writer.advance()
    assert not source.compacted
    source.sync()
    assert source.compacted == [0]

    target.writer.begin(b"")
    source.sender.offer(TWO)
    target.manager.on_message(source.io.sent.pop())
    assert not target.writer.is_in_progress, "a download supersedes the local snapshot"
    while target.io.sent:
        source.sender.on_request(target.io.sent.pop(0))
        target.receiver.on_data(source.io.sent.pop())
        target.sync()
    assert not target.receiver.is_ready_to_install
    target.sync()
    assert (target.receiver.is_ready_to_install, target.state.applied) == (True, NO_SLOT)
    assert target.manager.install()
    assert (target.installed, target.state.applied, target.manager.latest) == ([0], 0, source.manager.latest)


@pytest.mark.parametrize("is_downloaded", [False, True], ids=["from the log", "from an older snapshot"])
def test_lost_snapshot_is_replaced_once_the_state_has_been_rebuilt(is_downloaded: bool) -> None:
    """Until then, a restart needs a peer again. The disk discards snapshots that are older than the lost one."""
    node = SnapshotNode(ONE, floor=Slot(5))
    if is_downloaded:
        node.offer_empty_snapshot(Slot(2))
        node.sync()
        assert node.manager.install()
    node.apply_and_tick(4)
    assert (node.manager.latest, node.manager.base_slot, node.compacted) == (None, None, [])
    node.apply_and_tick(5)
    assert (node.manager.latest.slot, node.manager.base_slot, node.compacted) == (5, 5, [5])


def test_snapshot_that_lacks_locally_executed_commands_is_not_committed() -> None:
    node = SnapshotNode(ONE, snapshot_state=bytes, accepts_snapshot=lambda engine_state: False)
    node.offer_empty_snapshot(Slot(2))
    node.sync()
    assert (node.io.records, node.receiver.is_active) == ([], False)


def test_local_snapshot_that_waits_for_a_backlog_is_dropped_once_a_newer_one_is_stored() -> None:
    node = SnapshotNode(ONE)
    node.apply_queue.add(DecidedRun(Slot(1), 1, make_deposit(1)[0]), None)
    node.manager.request_snapshot()
    node.apply_and_tick(0)
    node.offer_empty_snapshot(Slot(2))
    node.sync()
    node.recovered.engine.adu = 2  # The log has overtaken the download.
    assert not node.manager.install()
    node.apply_queue.begin_turn()
    list(node.apply_queue.apply())
    assert (node.state.applied, node.writer.is_starting, node.writer.is_in_progress) == (1, False, False)


def test_writes_are_rejected_once_a_majority_is_low_on_space() -> None:
    io, config, state = RecordingIO(), make_config(), ReplicatedState(Bank(), 1000)
    progress = make_progress(io)
    proposals = ProposalQueue(config, SimpleNamespace(pending_count=0), state, io.io, lambda size: None)
    handler = RequestHandler(
        config, state, io.io, io.reply, proposals=proposals, flow_control=FlowControl(LIMITS, 100), progress=progress
    )
    raw, command = make_deposit(1)
    progress.on_tick(1, spare_bytes=0, last_record=7)
    (report,) = io.sent
    assert (report.has_free_space, report.last_record_no) == (False, 7)
    handler.on_requests(raw, [command])
    assert (proposals.pending_count, io.replies) == (1, [])
    progress.on_progress(msgspec.structs.replace(report, sender=TWO))
    handler.on_requests(raw, [command])
    assert (proposals.pending_count, [reply.reason for reply in io.replies]) == (1, ["disk-full"])


@pytest.mark.parametrize(
    ("changes", "reply_type", "text"),
    [
        ({"join_state": JoinState.JOINING}, NoLeader, "waiting for 2, 3"),
        ({}, NoLeader, "no known leader"),
        ({"leader": ONE}, NoLeader, "no known leader"),
        ({"leader": TWO, "leader_address": "host2:1", "disk_state": DiskState.FULL}, Redirect, "host2:1"),
        ({"disk_state": DiskState.FULL}, NoLeader, "its disk is full"),
        ({"disk_state": DiskState.FULL, "leader": ONE}, RequestRejected, "disk-full"),
        ({"disk_state": DiskState.FULL, "is_cluster_full": True}, RequestRejected, "disk-full"),
        ({"disk_state": DiskState.FULL, "is_ordered": False}, NoLeader, "its disk is full"),
    ],
)
def test_redirect_follows_from_status(changes: dict[str, Any], reply_type: type, text: str) -> None:
    status = msgspec.structs.replace(read_new_node_status(), **{"join_state": JoinState.MEMBER, **changes})
    reply = status.make_redirect(77, 1)
    assert type(reply) is reply_type
    assert text in repr(reply)
