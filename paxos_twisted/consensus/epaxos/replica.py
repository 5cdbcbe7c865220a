"""The EPaxos engine, which combines the command leader, acceptor, recovery and execution components.

The rules cited in comments are listed in `docs/protocol-rules.md`.
"""

from collections.abc import Sequence
from random import Random
from typing import Any, assert_never

from paxos_twisted.common.types import NO_NODE, NO_ROUND, NO_SLOT, NodeId, Round, Slot
from paxos_twisted.consensus.base_replica import BaseReplica
from paxos_twisted.consensus.engine import NOTHING_STORED, Batch, DiskState, LinkState, Output, StoredState
from paxos_twisted.consensus.epaxos.acceptor import Acceptor
from paxos_twisted.consensus.epaxos.command_leader import CommandLeader
from paxos_twisted.consensus.epaxos.conflicts import ConflictIndex
from paxos_twisted.consensus.epaxos.corruption_recovery import RecoveringState
from paxos_twisted.consensus.epaxos.execution import Executor
from paxos_twisted.consensus.epaxos.execution_tracker import ExecutionTracker
from paxos_twisted.consensus.epaxos.gap_repair import GapRepair
from paxos_twisted.consensus.epaxos.gossip import Gossip
from paxos_twisted.consensus.epaxos.heartbeats import HeartbeatManager
from paxos_twisted.consensus.epaxos.instance import Instance, InstanceId, InstanceSpace
from paxos_twisted.consensus.epaxos.interference import make_footprint_decoder
from paxos_twisted.consensus.epaxos.journal import Journal
from paxos_twisted.consensus.epaxos.messages import (
    COMMITTED,
    EXECUTED,
    Accept,
    AcceptReply,
    Commit,
    Compacted,
    FetchCommits,
    Heartbeat,
    HeartbeatReply,
    HighestInstanceQuery,
    HighestInstanceReply,
    Message,
    PreAccept,
    PreAcceptReply,
    Preempted,
    Prepare,
    PrepareReply,
    Validate,
    ValidateReply,
    Waiting,
)
from paxos_twisted.consensus.epaxos.outbox import EPaxosOutbox
from paxos_twisted.consensus.epaxos.overdue import OverdueTracker
from paxos_twisted.consensus.epaxos.peer_requests import PeerRequestHandler
from paxos_twisted.consensus.epaxos.recovery_manager import RecoveryManager
from paxos_twisted.consensus.epaxos.restore import count_lost_votes, restore
from paxos_twisted.consensus.epaxos.settings import Settings
from paxos_twisted.consensus.epaxos.snapshot_state import (
    decode_snapshot_state,
    empty_executed_set,
    encode_snapshot_state,
    get_executed_set,
)
from paxos_twisted.consensus.events import Restored, Suspected
from paxos_twisted.consensus.read_index import LeaderClaim
from paxos_twisted.statemachine.application import Application


class EPaxos(BaseReplica):
    """An EPaxos replica, which implements `Engine` and `PartialOrderEngine`.

    Args:
        node: This node's ID.
        members: The IDs of all members. A replica's index is its position in sorted order.
        settings: The cluster's engine settings.
        rng: The engine's only source of randomness.
        stored: The state that was read from disk.
        application: The application that supplies command footprints.

    Raises:
        LogCorruptError: Votes are lost in a single-node cluster, or logged commands cannot be decoded.
    """

    name = "epaxos"
    message_type: Any = Message
    settings: Settings
    round: Round = NO_ROUND
    leader_claim: LeaderClaim | None = None
    """Always None. EPaxos has no leader, so reads are replicated like other commands."""

    def __init__(
        self,
        node: NodeId,
        members: Sequence[NodeId],
        settings: Settings,
        rng: Random,
        stored: StoredState = NOTHING_STORED,
        *,
        application: Application,
    ) -> None:
        lost_votes = count_lost_votes(stored.lost_headers, stored.snapshot, stored.applied, len(members))
        self.counters: dict[str, int] = dict.fromkeys(COUNTERS, 0)
        """Event counts since startup, for metrics."""
        self.epaxos_outbox = EPaxosOutbox(self.counters, is_abstaining=bool(lost_votes))
        super().__init__(node, members, settings, self.epaxos_outbox)
        self.n = len(self.members)
        self.replica_index = self.members.index(node)
        self.instances = InstanceSpace(self.n)
        self.index = ConflictIndex(self.n)
        footprints = make_footprint_decoder(application)
        self.acceptor = Acceptor(node, self.instances, self.index, footprints)
        self.executor = Executor(self.instances)
        decoded = decode_snapshot_state(stored.engine_state, self.n) if stored.applied > NO_SLOT else None
        ready = restore(self.acceptor, stored.records, decoded)
        self.acceptor.dirty.clear()
        self.gossip = Gossip(self.peers, self.instances, self.index)
        self.overdue = OverdueTracker(self.instances, self.gossip, self.members, self.replica_index, settings)
        self.recovering = RecoveringState(node, self.peers, rng.getrandbits(53)) if lost_votes else None
        """The corruption recovery state while the replica abstains because of lost votes, and None otherwise."""

        self._serve_from_ms = 0
        self._was_serving = False

        snapshot_executed = decoded.executed if decoded is not None else empty_executed_set(self.n)
        self.journal = Journal(
            self.acceptor, self.gossip, self.epaxos_outbox, stored.applied, snapshot_executed, self.limits
        )
        self.recoveries = RecoveryManager(
            node,
            self.members,
            acceptor=self.acceptor,
            journal=self.journal,
            outbox=self.epaxos_outbox,
            overdue=self.overdue,
            settings=settings,
            rng=rng,
            counters=self.counters,
            on_decided=self.on_decided,
        )
        self.command_leader = CommandLeader(self, footprints, lost_votes)
        self.peer_requests = PeerRequestHandler(self)
        self.gap_repair = GapRepair(self)
        self.execution_tracker = ExecutionTracker(self)
        self.heartbeats = HeartbeatManager(self)
        for instance in ready:
            self.executor.on_committed(instance)

    # Properties

    @property
    def leader(self) -> NodeId:
        """This node's ID while it can serve clients, and `NO_NODE` otherwise."""
        return self.node if self.is_serving else NO_NODE

    @property
    def is_serving(self) -> bool:
        """Whether the replica is caught up, connected to a majority, able to write and not recently resigned."""
        return (
            self.heartbeats.is_caught_up
            and self.recovering is None
            and not self.gap_repair.awaiting_snapshot
            and self.disk is not DiskState.FULL
            and self.now_ms >= self._serve_from_ms
            and self.heartbeats.has_majority()
        )

    @property
    def accepts_proposals(self) -> bool:
        """Whether this replica currently accepts proposals."""
        return self.is_serving

    @property
    def pending_count(self) -> int:
        """The number of locally proposed commands that are not yet executed."""
        return self.command_leader.pending_count

    @property
    def adu(self) -> Slot:
        """The position of the last executed command."""
        return self.journal.position

    @property
    def not_ready_reason(self) -> str:
        """The reason this replica has not caught up, or "" if it has."""
        if self.recovering is not None:
            return "this node has lost votes and is abstaining until all peers have executed the affected instances"
        if self.gap_repair.awaiting_snapshot:
            return "peers have compacted instances that this node is missing, so it needs a snapshot"
        return self.readiness.not_ready_reason

    # Inputs

    def on_message(self, src: NodeId, message: Message) -> None:
        """Dispatch a message from peer `src`. The transport has already verified `message.sender`."""
        if isinstance(message, Heartbeat):
            self.heartbeats.on_heartbeat(message)
        elif isinstance(message, HeartbeatReply):
            self.heartbeats.on_reply(message)
        elif isinstance(message, FetchCommits):
            self.peer_requests.on_fetch_commits(message)
        elif isinstance(message, HighestInstanceQuery):
            self.epaxos_outbox.send(
                (message.sender,), HighestInstanceReply(self.node, message.nonce, self.instances.highest)
            )
        elif isinstance(message, HighestInstanceReply):
            self.heartbeats.on_highest_instance_reply(message)
        elif self.peer_requests.is_valid(message):
            self._on_instance_message(message)

    def _on_instance_message(self, message: Any) -> None:
        is_compacted = self.instances.logs[message.replica].is_compacted(message.slot)
        if is_compacted:
            self.peer_requests.on_request_for_compacted(message)
            return
        if isinstance(message, PreAccept | Commit) and self.gap_repair.should_drop(message):
            return
        match message:
            case PreAccept() | Accept() | Prepare() | Validate():
                self.peer_requests.on_vote_request(message)
            case PreAcceptReply():
                self.command_leader.on_pre_accept_reply(message)
            case AcceptReply():
                (self.recoveries if message.ballot else self.command_leader).on_accept_reply(message)
            case Commit():
                self._on_commit(message)
            case PrepareReply():
                self.recoveries.on_prepare_reply(message)
            case ValidateReply():
                self.recoveries.on_validate_reply(message)
            case Waiting():
                self.recoveries.on_waiting(message)
            case Preempted():
                self._on_preempted(message)
            case Compacted():
                self.gap_repair.on_compacted(message)
            case _:
                assert_never(message)

    def on_propose(self, batch: Batch) -> None:
        """Queue a batch for proposal, or reject it if the replica is overloaded or not serving."""
        command_leader = self.command_leader
        if self.is_serving and command_leader.pending_count + batch.count <= self.limits.proposals:
            command_leader.queue.add(batch)
            command_leader.propose_queued()
        else:
            self.reject_batch(batch)

    def on_tick(self, now_ms: int) -> None:
        """Advance the clock and run the heartbeat, retransmission and repair timers."""
        self.advance_time(now_ms)
        self.acceptor.now_ms = self.now_ms
        if self.poll_heartbeat_timer():
            self.heartbeats.send_heartbeat()
        if self.disk is not DiskState.FULL:
            self.command_leader.check_timeouts()
            self.recoveries.check_timeouts()
            self.gap_repair.on_tick()
        self.check_serving()
        self.command_leader.propose_queued()
        self.heartbeats.update_readiness()

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Handle a change in the connection to `node`."""
        super().on_link(node, state)
        if state is LinkState.UP:
            self.command_leader.quorum_selector.on_connected(node)
            if node in self.failure_detector.suspected:
                # The peer may propose before its first heartbeat reply arrives. Do not recover those instances
                # prematurely.
                self.overdue.on_suspected(node, self.now_ms + self.settings.retransmit_timeout_ms)
            return
        if self.disk is not DiskState.FULL:
            self.command_leader.on_link_lost(node)
        if state is LinkState.REFUSED:
            self.check_serving()

    def on_disk(self, state: DiskState) -> None:
        """Update the disk state. A replica with a full disk stops voting and proposing, but still serves catch-up."""
        self.disk = state
        self.check_serving()

    def set_initial_leader(self, leader: NodeId) -> None:
        """Do nothing, because EPaxos has no leader."""

    def resign(self, cause: str) -> None:
        """Reject proposals for two failure detector timeouts, so that clients move to other replicas."""
        del cause
        self._serve_from_ms = self.now_ms + 2 * self.failure_detector.delay_ms
        self.check_serving()

    def on_snapshot(self, slot: Slot) -> None:
        """Compact the log now that the local snapshot at `slot` is durable."""
        self.journal.on_snapshot(slot)

    def on_installed(self, slot: Slot, engine_state: bytes = b"") -> None:
        """Resume from a peer's durable snapshot, which covers everything executed locally."""
        decoded = decode_snapshot_state(engine_state, self.n)
        if slot > self.journal.position:
            self.journal.position = slot
            self.execution_tracker.install_executed(decoded.executed)
            self.index.merge(decoded.index)
        for log, highest in zip(self.instances.logs, decoded.highest, strict=True):
            log.highest = max(log.highest, highest)
        self.command_leader.advance_past(self.instances.logs[self.replica_index].highest)  # [rule 77]
        self.journal.on_installed(slot, decoded.executed)

    # Snapshots

    def snapshot_state(self) -> bytes:
        """Serialize the executed set and conflict index as of the last `take_output`."""
        self.journal.begin_snapshot()
        return encode_snapshot_state(self.instances, self.index)

    def accepts_snapshot(self, engine_state: bytes) -> bool:
        """Return whether a peer's snapshot is valid and covers everything executed locally."""
        try:
            return decode_snapshot_state(engine_state, self.n).executed.covers(get_executed_set(self.instances))
        except ValueError:
            return False

    def executed_set_hash(self) -> str:
        """Return a hash of the set of executed instances."""
        return self.execution_tracker.executed_set_hash()

    # Preemption

    def yield_to_ballot(self, instance: InstanceId, ballot: int) -> None:
        """Stop working on an instance that a peer is recovering in `ballot`."""
        self.recoveries.yield_to_ballot(instance, ballot)
        if instance[0] == self.replica_index:
            self.command_leader.proposals.pop(instance[1], None)
        self.overdue.postpone(instance, self.now_ms + self.settings.recovery_timeout_ms)

    def _on_preempted(self, hint: Preempted) -> None:
        """Abandon a proposal or recovery whose ballot a peer has rejected."""
        if hint.ballot:
            self.recoveries.on_preempted(hint)
        elif hint.replica == self.replica_index and self.command_leader.proposals.pop(hint.slot, None) is not None:
            self.recoveries.record_ballot_hint(hint)

    # Commits

    def _on_commit(self, commit: Commit) -> None:
        if self.disk is DiskState.FULL:
            return
        instance = self.acceptor.handle_commit(commit)
        if instance is not None:
            self.on_decided(instance)
        if self.overdue.catch_up.is_awaited(commit) and self.instances.is_committed(commit.replica, commit.slot):
            self.gap_repair.on_fetched_commit(commit)

    def on_decided(self, instance: Instance, *, is_written: bool = False) -> None:
        """Schedule a committed instance for execution and notify the components that track it."""
        instance_id = instance.id
        if not is_written:
            self.journal.on_decided(instance)
        self.gap_repair.awaiting_snapshot.pop(instance_id, None)
        self.overdue.discard(instance_id)
        self.recoveries.discard(instance_id)
        self.executor.on_committed(instance)
        if instance.replica == self.replica_index:
            self.command_leader.proposals.pop(instance.slot, None)
            if instance.is_noop:
                self.command_leader.repropose(instance)
        self.recoveries.on_decided(instance_id)

    # Heartbeats

    def make_heartbeat(self) -> Heartbeat:
        """Build a heartbeat with this replica's progress vectors."""
        return self.heartbeats.make_heartbeat()

    def on_peer_alive(self, node: NodeId) -> None:
        """Record a reply from `node`."""
        self.heartbeats.responsive_peers.add(node)
        super().on_peer_alive(node)

    def on_restored(self, restored: Restored) -> None:
        """Stop expediting recovery for a peer that is no longer suspected."""
        super().on_restored(restored)
        self.overdue.on_restored(restored.node)

    def on_suspected(self, suspicion: Suspected) -> None:
        """Schedule recovery of a suspected peer's uncommitted instances."""
        super().on_suspected(suspicion)
        self.heartbeats.on_suspected(suspicion.node)
        self.overdue.on_suspected(suspicion.node, self.now_ms)
        self.gap_repair.schedule_scan()

    def mark_lagging(self) -> None:
        """Stop serving clients until the replica has caught up again."""
        self.heartbeats.is_caught_up = False
        self.check_serving()

    def check_serving(self) -> None:
        """Return the pending commands if the replica has just stopped serving, so that clients can retry elsewhere."""
        is_serving = self.is_serving
        if self._was_serving and not is_serving:
            self.command_leader.return_pending("disk-full" if self.disk is DiskState.FULL else "not-leader")
        self._was_serving = is_serving

    # Output

    def take_output(self, *, urgent_only: bool = False) -> Output:
        """Execute committed instances, start queued proposals and return the pending output."""
        self.epaxos_outbox.run_durable_callbacks()
        self.execution_tracker.run()
        self.command_leader.propose_queued()
        self.journal.write_commits()
        return self.epaxos_outbox.take(self.now_ms)

    # Diagnostics

    @property
    def local_instances_pending(self) -> int:
        """The number of local instances that are started but not yet executed."""
        return len(self.command_leader.in_flight)

    def status(self) -> dict[str, Any]:
        """Return the engine's `/status` fields."""
        return {
            "role": "replica",
            "round": -1,
            "replica": self.replica_index,
            **super().status(),
            "log": {
                "executed": list(self.instances.executed),
                "highest": list(self.instances.highest),
                "instances": len(self.instances),
                "buffered_slots": self.executor.backlog_size,
                "local_instances_pending": len(self.command_leader.in_flight),
                "keys": len(self.index),
            },
            "recovering": len(self.recoveries.active),
            "commits": {name: self.counters[name] for name in ("fast", "slow", "recovered", "recovered_noop")},
        }

    def peer_status(self, node: NodeId) -> dict[str, Any]:
        """Return the `/status` fields for one peer, including its executed vector."""
        return super().peer_status(node) | {"executed": list(self.gossip.executed[node])}

    def check_invariants(self) -> None:
        """Assert the invariants that hold between inputs."""
        assert not self.acceptor.dirty
        self.command_leader.check_invariants()
        self.instances.check_invariants()
        for floor, promised, settled in zip(self.index.floor, self.index.promised, self.index.settled, strict=True):
            assert floor <= promised <= settled
        for instance_id, recovery in self.recoveries.active.items():
            assert recovery.instance.id == instance_id
            assert recovery.instance.status < COMMITTED
        assert self.acceptor.unexecuted_bytes == sum(
            len(instance.body) for instance in self.instances if instance.status < EXECUTED
        )


COUNTERS = (
    "fast", "slow", "recovered", "recovered_noop", "reproposals", "recoveries", "recoveries_failed",
    "thrifty_fallbacks", "executed", "messages",
)  # fmt: skip
