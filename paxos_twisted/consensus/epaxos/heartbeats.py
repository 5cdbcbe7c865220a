"""EPaxos heartbeats, from which a replica learns whether it has caught up and what it can compact."""

from typing import TYPE_CHECKING

from paxos_twisted.common.limits import EPAXOS_KEYS_MAX
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.consensus.epaxos.corruption_recovery import Silence
from paxos_twisted.consensus.epaxos.messages import CensusReply, Deps, Heartbeat, HeartbeatReply
from paxos_twisted.consensus.records import Vowed

if TYPE_CHECKING:
    from paxos_twisted.consensus.epaxos.replica import EPaxos

BEHIND = 256
"""Maximum lag, in executed instances, at which a replica starts to serve clients."""

SWEEP_KEYS = 4096
"""Number of conflict index keys scanned per heartbeat interval."""


class Heartbeats:
    """The component that sends and handles heartbeats."""

    def __init__(self, replica: "EPaxos") -> None:
        self.replica = replica
        self.voice = replica.voice
        self.gossip = replica.gossip
        self.is_caught_up = replica.n == 1
        self.heard: set[NodeId] = set()
        """Peers that have replied since they were last suspected."""
        self._told: set[NodeId] = set()  # Peers that have reported progress since they were last suspected.

    def own(self) -> Heartbeat:
        """Build a heartbeat with this replica's progress vectors."""
        replica, gossip = self.replica, self.gossip
        return Heartbeat(
            replica.node,
            replica.now_ms,
            gossip.own_executed,
            tuple(replica.index.settled),
            gossip.own_promised,
            replica.grid.highest,
            replica.disk_lag_ms,
        )

    def beat(self) -> None:
        """Garbage-collect the conflict index and broadcast a heartbeat."""
        replica, gossip, index = self.replica, self.gossip, self.replica.index
        if replica.silence is not None:
            self._try_to_speak(replica.silence)
        elif replica.disk is not DiskState.FULL:
            promise = gossip.next_promise()
            if promise is not None:
                self._vow(promise)
        replica.journal.write_decisions()
        gossip.note_durable(self.voice.persisted, self.voice.gate)
        gossip.lower()
        index.sweep(SWEEP_KEYS)
        if len(index) > EPAXOS_KEYS_MAX:
            index.drop_all(replica.grid.executed)
        self.voice.send(replica.others, self.own())
        self._see_if_caught_up()

    def _vow(self, promise: Deps) -> None:
        self.voice.persist(Vowed(self.replica.journal.position, promise))
        self.gossip.vow(promise, self.voice.gate)

    def on_heartbeat(self, heartbeat: Heartbeat) -> None:
        """Record a peer's progress and reply."""
        replica = self.replica
        vectors = (heartbeat.executed, heartbeat.settled, heartbeat.promised, heartbeat.highest)
        if any(len(vector) != replica.n for vector in vectors):
            return
        self.gossip.hear(heartbeat)
        if heartbeat.sender not in replica.failure_detector.suspected:
            self._told.add(heartbeat.sender)
        replica.owner.begin_above(heartbeat.highest[replica.me])
        replica.peer_lag_ms[heartbeat.sender] = heartbeat.lag_ms
        self.voice.send((heartbeat.sender,), HeartbeatReply(replica.node, heartbeat.stamp))

    def on_reply(self, reply: HeartbeatReply) -> None:
        """Record a peer's liveness and round-trip time."""
        replica = self.replica
        replica.watch.on_trip(reply.sender, replica.now_ms - reply.stamp)
        replica.on_sign_of_life(reply.sender)
        self._see_if_caught_up()  # Check immediately, because clients are waiting when an epoch starts.
        replica.check_serving()

    def on_suspected(self, node: NodeId) -> None:
        """Stop counting a suspected peer toward the quorum."""
        self.heard.discard(node)
        self._told.discard(node)
        if not self.has_majority():
            self.is_caught_up = False  # The majority may make progress without this replica.

    # Readiness

    def has_majority(self) -> bool:
        """Return whether a majority, including this replica, is unsuspected and has replied."""
        replica = self.replica
        return len((replica.failure_detector.connected() & self.heard) | {replica.node}) >= replica.quorum_size

    def _see_if_caught_up(self) -> None:
        if not self.is_caught_up and self.has_majority():
            self.is_caught_up = self.gossip.lag(self.replica.failure_detector.connected()) <= BEHIND

    def look_where_others_are(self) -> None:
        """Compare this replica's progress with the progress reported by its peers."""
        replica = self.replica
        told = [self.gossip.executed[node] for node in replica.others if node in self._told]
        replica.readiness.look(replica.grid.executed, told, replica.quorum_size - 1, replica.now_ms)

    # Corruption recovery

    def _try_to_speak(self, silence: Silence) -> None:
        """Stop abstaining once all replicas have executed every instance that a lost vote could apply to."""
        replica, goal = self.replica, silence.goal
        if goal is None or not self.gossip.has_executed_all(goal) or replica.disk is DiskState.FULL:
            self.voice.send(replica.others, silence.census)
            return
        replica.silence = None
        self.voice.is_silent = False
        self._vow(goal)
        self.voice.out.is_snapshot_stale = True  # A new snapshot allows the corrupt records to be deleted.

    def on_census_reply(self, reply: CensusReply) -> None:
        """Record the highest slots known to a peer."""
        replica = self.replica
        if replica.silence is not None and len(reply.highest) == replica.n and replica.silence.on_reply(reply):
            replica.owner.begin_above(reply.highest[replica.me])
            replica.on_sign_of_life(reply.sender)
