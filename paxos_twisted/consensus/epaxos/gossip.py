"""Progress vectors exchanged in heartbeats, which drive garbage collection of the conflict index.

See `paxos_twisted.consensus.epaxos.conflicts` for the safety argument. [rule 76]
"""

from collections.abc import Mapping, Sequence

from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.epaxos.conflicts import ConflictIndex
from paxos_twisted.consensus.epaxos.instance import InstanceSpace
from paxos_twisted.consensus.epaxos.messages import Deps, Heartbeat


class Gossip:
    """The latest progress vectors of all replicas.

    Args:
        peers: The IDs of the other members.
        instances: This replica's instance space.
        index: This replica's conflict index.
    """

    def __init__(self, peers: Sequence[NodeId], instances: InstanceSpace, index: ConflictIndex) -> None:
        self.instances = instances
        self.index = index
        empty: Deps = (NO_SLOT,) * instances.n
        self.executed: dict[NodeId, Deps] = dict.fromkeys(peers, empty)
        """Each peer's durable executed vector. It never decreases."""
        self._compacted: dict[NodeId, list[Slot]] = {node: [NO_SLOT] * instances.n for node in peers}
        self._settled: dict[NodeId, Deps] = dict.fromkeys(peers, empty)
        self._promised: dict[NodeId, Deps] = dict.fromkeys(peers, empty)
        self.durable_executed: Deps = instances.executed
        """The executed vector that this replica may announce. Its commits are durable, so a restart replays them."""
        self.durable_promised: Deps = tuple(index.promised)
        """The latest durable dependency promise."""
        self._pending_executed: tuple[int, Deps] | None = None
        self._pending_promised: tuple[int, Deps] | None = None

    def on_heartbeat(self, heartbeat: Heartbeat) -> None:
        """Merge the vectors from a peer's heartbeat."""
        for peer_vectors, reported in (
            (self.executed, heartbeat.executed),
            (self._settled, heartbeat.settled),
            (self._promised, heartbeat.promised),
        ):
            peer_vectors[heartbeat.sender] = tuple(map(max, peer_vectors[heartbeat.sender], reported))
        for log, highest in zip(self.instances.logs, heartbeat.highest, strict=True):
            log.highest = max(log.highest, highest)

    def update_durable(self, durable_write_no: int, write_no: int) -> None:
        """Publish the vectors that have become durable, and stage the current one to wait for `write_no`."""
        if self._pending_promised is not None and self._pending_promised[0] <= durable_write_no:
            self.durable_promised = self._pending_promised[1]
            self._pending_promised = None
        if self._pending_executed is not None and self._pending_executed[0] <= durable_write_no:
            self.durable_executed = self._pending_executed[1]
            self._pending_executed = None
        if self._pending_executed is None and self.instances.executed != self.durable_executed:
            self._pending_executed = write_no, self.instances.executed

    def next_promise(self) -> Deps | None:
        """Advance the settled vector and return a higher dependency promise, or None if none is possible."""
        index = self.index
        index.settle(_elementwise_min(self.executed, self.durable_executed))
        target = _elementwise_min(self._settled, tuple(index.settled))
        if self._pending_promised is not None or all(
            target_slot <= promised for target_slot, promised in zip(target, index.promised, strict=True)
        ):
            return None
        # The promise must not exceed the initial deps of an instance that some replica may not have executed.
        limit = list(target)
        for log, settled in zip(
            self.instances.logs, _elementwise_min(self.executed, self.durable_executed), strict=True
        ):
            for slot in range(settled + 1, log.highest + 1):
                instance = log.entries.get(slot)
                if instance is not None and instance.init_deps is not None:
                    limit = list(map(min, limit, instance.init_deps))
        promise = tuple(map(max, limit, index.promised))
        return None if promise == tuple(index.promised) else promise

    def record_promise(self, promise: Deps, write_no: int) -> None:
        """Enforce a dependency promise immediately, and announce it once `write_no` is durable."""
        self.index.promise(promise)
        self._pending_promised = write_no, promise

    def advance_floor(self) -> None:
        """Advance the index floor to the slots that all replicas have promised and this one has durably executed."""
        minimum = _elementwise_min(self._promised, self.durable_promised)
        self.index.advance_floor(map(min, minimum, self.durable_executed))

    @property
    def quorum_executed(self) -> Deps:
        """The prefix of each instance log that a majority has durably executed."""
        vectors = [*self.executed.values(), self.durable_executed]
        quorum = len(vectors) // 2 + 1
        return tuple(sorted(slots, reverse=True)[quorum - 1] for slots in zip(*vectors, strict=True))

    def has_executed_all(self, target: Deps) -> bool:
        """Return whether all replicas have durably executed everything up to `target`."""
        minimum = _elementwise_min(self.executed, self.durable_executed)
        return all(slot >= target_slot for slot, target_slot in zip(minimum, target, strict=True))

    def lag(self, connected: frozenset[NodeId]) -> int:
        """Return the number of instances by which this replica trails its connected peers."""
        highest = list(self.instances.executed)
        for node in sorted(connected & self.executed.keys()):
            highest = list(map(max, highest, self.executed[node]))
        return sum(highest) - sum(self.instances.executed)

    def select_source(self, replica: int, slot: int, connected: frozenset[NodeId]) -> NodeId | None:
        """Return a connected peer that has executed the instance, or None.

        Peers that have not compacted the instance are preferred, and then the one that is furthest ahead.
        """
        candidates = [
            node for node, executed in self.executed.items() if node in connected and executed[replica] >= slot
        ]
        return max(
            candidates,
            key=lambda node: (self.can_serve(node, replica, slot), self.executed[node][replica], node),
            default=None,
        )

    def can_serve(self, node: NodeId, replica: int, slot: int) -> bool:
        """Return whether `node` may still have the instance, based on the compactions that it has reported."""
        return slot > self._compacted[node][replica]

    def on_compacted(self, node: NodeId, replica: int, slot: int) -> None:
        """Record that `node` has compacted this instance, and therefore all earlier ones in the same log."""
        self._compacted[node][replica] = max(self._compacted[node][replica], slot)


def _elementwise_min(reported: Mapping[NodeId, Deps], local: Deps) -> Deps:
    minimum = local
    for vector in reported.values():
        minimum = tuple(map(min, minimum, vector))
    return minimum
