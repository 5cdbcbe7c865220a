"""Replicas tell each other how far they are. So each one learns whether it has caught up, and what it may forget."""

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
"""A replica that lags by more executed instances than this does not serve clients yet."""

SWEEP_KEYS = 4096
"""Keys of the conflict index that are looked at in one heartbeat's time."""


class Heartbeats:
    """The part of one replica that sends and answers heartbeats."""

    def __init__(self, replica: "EPaxos") -> None:
        self.replica = replica
        self.voice = replica.voice
        self.gossip = replica.gossip
        self.is_caught_up = replica.n == 1
        self.heard: set[NodeId] = set()
        """Who has answered, since it was suspected last."""
        self._told: set[NodeId] = set()  # who has said how far it is, since then

    def own(self) -> Heartbeat:
        """How far this replica is."""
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
        """Tell the others how far we are, and draw conclusions from what they have told."""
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
        """Another replica tells how far it is."""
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
        """Another replica has heard this one."""
        replica = self.replica
        replica.watch.on_trip(reply.sender, replica.now_ms - reply.stamp)
        replica.on_sign_of_life(reply.sender)
        self._see_if_caught_up()  # not only with the next heartbeat: when an epoch begins, clients wait for this
        replica.check_serving()

    def on_suspected(self, node: NodeId) -> None:
        """What `node` has said counts no more."""
        self.heard.discard(node)
        self._told.discard(node)
        if not self.has_majority():
            self.is_caught_up = False  # who knows what they do meanwhile

    # Has this replica caught up?

    def has_majority(self) -> bool:
        """Whether a majority, this replica included, is connected and has answered."""
        replica = self.replica
        return len((replica.failure_detector.connected() & self.heard) | {replica.node}) >= replica.quorum_size

    def _see_if_caught_up(self) -> None:
        if not self.is_caught_up and self.has_majority():
            self.is_caught_up = self.gossip.lag(self.replica.failure_detector.connected()) <= BEHIND

    def look_where_others_are(self) -> None:
        """See whether this replica has what the others have told of."""
        replica = self.replica
        told = [self.gossip.executed[node] for node in replica.others if node in self._told]
        replica.readiness.look(replica.grid.executed, told, replica.quorum_size - 1, replica.now_ms)

    # While it keeps silent

    def _try_to_speak(self, silence: Silence) -> None:
        """End the silence, when all have executed whatever this replica may have been asked about."""
        replica, goal = self.replica, silence.goal
        if goal is None or not self.gossip.has_executed_all(goal) or replica.disk is DiskState.FULL:
            self.voice.send(replica.others, silence.census)
            return
        replica.silence = None
        self.voice.is_silent = False
        self._vow(goal)
        self.voice.out.is_snapshot_stale = True  # with a new one the unreadable records can go

    def on_census_reply(self, reply: CensusReply) -> None:
        """Another replica tells of which instances it has heard."""
        replica = self.replica
        if replica.silence is not None and len(reply.highest) == replica.n and replica.silence.on_reply(reply):
            replica.owner.begin_above(reply.highest[replica.me])
            replica.on_sign_of_life(reply.sender)
