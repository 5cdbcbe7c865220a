"""EPaxos heartbeats, from which a replica learns whether it has caught up and what it can compact."""

from typing import TYPE_CHECKING

from paxos_twisted.common.limits import EPAXOS_KEYS_MAX
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.consensus.epaxos.corruption_recovery import RecoveringState
from paxos_twisted.consensus.epaxos.messages import Deps, Heartbeat, HeartbeatReply, HighestInstanceReply
from paxos_twisted.consensus.records import DepsPromiseRecord

if TYPE_CHECKING:
    from paxos_twisted.consensus.epaxos.replica import EPaxos

SERVING_LAG_MAX = 256
"""Maximum lag, in executed instances, at which a replica starts to serve clients."""

SWEEP_KEYS = 4096
"""Number of conflict index keys scanned per heartbeat interval."""


class HeartbeatManager:
    """The component that sends and handles heartbeats."""

    def __init__(self, replica: "EPaxos") -> None:
        self.replica = replica
        self.outbox = replica.epaxos_outbox
        self.gossip = replica.gossip
        self.is_caught_up = replica.n == 1
        self.responsive_peers: set[NodeId] = set()
        """Peers that have replied since they were last suspected."""
        self._reporting_peers: set[NodeId] = set()  # Peers that have reported progress since they were last suspected.

    def make_heartbeat(self) -> Heartbeat:
        """Build a heartbeat with this replica's progress vectors."""
        replica, gossip = self.replica, self.gossip
        return Heartbeat(
            replica.node,
            replica.now_ms,
            gossip.durable_executed,
            tuple(replica.index.settled),
            gossip.durable_promised,
            replica.instances.highest,
            replica.disk_lag_ms,
        )

    def send_heartbeat(self) -> None:
        """Garbage-collect the conflict index and broadcast a heartbeat."""
        replica, gossip, index = self.replica, self.gossip, self.replica.index
        if replica.recovering is not None:
            self._try_to_resume(replica.recovering)
        elif replica.disk is not DiskState.FULL:
            promise = gossip.next_promise()
            if promise is not None:
                self._persist_promise(promise)
        replica.journal.write_commits()
        gossip.update_durable(self.outbox.durable_write_no, self.outbox.required_write_no)
        gossip.advance_floor()
        index.sweep(SWEEP_KEYS)
        if len(index) > EPAXOS_KEYS_MAX:
            index.start_eviction(replica.instances.executed)
        self.outbox.send(replica.peers, self.make_heartbeat())
        self._update_caught_up()

    def _persist_promise(self, promise: Deps) -> None:
        self.outbox.persist(DepsPromiseRecord(self.replica.journal.position, promise))
        self.gossip.record_promise(promise, self.outbox.required_write_no)

    def on_heartbeat(self, heartbeat: Heartbeat) -> None:
        """Record a peer's progress and reply."""
        replica = self.replica
        vectors = (heartbeat.executed, heartbeat.settled, heartbeat.promised, heartbeat.highest)
        if any(len(vector) != replica.n for vector in vectors):
            return
        self.gossip.on_heartbeat(heartbeat)
        if heartbeat.sender not in replica.failure_detector.suspected:
            self._reporting_peers.add(heartbeat.sender)
        replica.command_leader.advance_past(heartbeat.highest[replica.replica_index])
        replica.peer_lag_ms[heartbeat.sender] = heartbeat.lag_ms
        self.outbox.send((heartbeat.sender,), HeartbeatReply(replica.node, heartbeat.stamp))

    def on_reply(self, reply: HeartbeatReply) -> None:
        """Record a peer's liveness and round-trip time."""
        replica = self.replica
        replica.overdue.record_rtt(reply.sender, replica.now_ms - reply.stamp)
        replica.on_peer_alive(reply.sender)
        self._update_caught_up()  # Check immediately, because clients are waiting when an epoch starts.
        replica.check_serving()

    def on_suspected(self, node: NodeId) -> None:
        """Stop counting a suspected peer toward the quorum."""
        self.responsive_peers.discard(node)
        self._reporting_peers.discard(node)
        if not self.has_majority():
            self.is_caught_up = False  # The majority may make progress without this replica.

    # Readiness

    def has_majority(self) -> bool:
        """Return whether a majority, including this replica, is unsuspected and has replied."""
        replica = self.replica
        return (
            len((replica.failure_detector.connected() & self.responsive_peers) | {replica.node}) >= replica.quorum_size
        )

    def _update_caught_up(self) -> None:
        if not self.is_caught_up and self.has_majority():
            self.is_caught_up = self.gossip.lag(self.replica.failure_detector.connected()) <= SERVING_LAG_MAX

    def update_readiness(self) -> None:
        """Compare this replica's progress with the progress reported by its peers."""
        replica = self.replica
        peer_progress = [self.gossip.executed[node] for node in replica.peers if node in self._reporting_peers]
        replica.readiness.update(replica.instances.executed, peer_progress, replica.quorum_size - 1, replica.now_ms)

    # Corruption recovery

    def _try_to_resume(self, recovering: RecoveringState) -> None:
        """Stop abstaining once all replicas have executed every instance that a lost vote could apply to."""
        replica, target = self.replica, recovering.target
        if target is None or not self.gossip.has_executed_all(target) or replica.disk is DiskState.FULL:
            self.outbox.send(replica.peers, recovering.query)
            return
        replica.recovering = None
        self.outbox.is_abstaining = False
        self._persist_promise(target)
        self.outbox.output.is_snapshot_stale = True  # A new snapshot allows the corrupt records to be deleted.

    def on_highest_instance_reply(self, reply: HighestInstanceReply) -> None:
        """Record the highest slots known to a peer."""
        replica = self.replica
        if replica.recovering is not None and len(reply.highest) == replica.n and replica.recovering.on_reply(reply):
            replica.command_leader.advance_past(reply.highest[replica.replica_index])
            replica.on_peer_alive(reply.sender)
