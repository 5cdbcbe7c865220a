"""Progress vectors exchanged in heartbeats, which drive garbage collection of the conflict index.

See `paxos_twisted.consensus.epaxos.conflicts` for the safety argument. [rule 76]
"""

from collections.abc import Mapping, Sequence

from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.epaxos.conflicts import ConflictIndex
from paxos_twisted.consensus.epaxos.instance import Grid
from paxos_twisted.consensus.epaxos.messages import Deps, Heartbeat


class Gossip:
    """The latest progress vectors of all replicas.

    Args:
        peers: The IDs of the other members.
        instances: This replica's instance space.
        index: This replica's conflict index.
    """

    def __init__(self, others: Sequence[NodeId], grid: Grid, index: ConflictIndex) -> None:
        self.grid = grid
        self.index = index
        nothing: Deps = (NO_SLOT,) * grid.n
        self.executed: dict[NodeId, Deps] = dict.fromkeys(others, nothing)
        """Each peer's durable executed vector. It never decreases."""
        self._forgotten: dict[NodeId, list[Slot]] = {node: [NO_SLOT] * grid.n for node in others}
        self._settled: dict[NodeId, Deps] = dict.fromkeys(others, nothing)
        self._promised: dict[NodeId, Deps] = dict.fromkeys(others, nothing)
        self.own_executed: Deps = grid.executed
        """The executed vector that this replica may announce. Its commits are durable, so a restart replays them."""
        self.own_promised: Deps = tuple(index.promised)
        """The latest durable dependency promise."""
        self._pending_executed: tuple[int, Deps] | None = None
        self._pending_promised: tuple[int, Deps] | None = None

    def hear(self, heartbeat: Heartbeat) -> None:
        """Merge the vectors from a peer's heartbeat."""
        for known, heard in (
            (self.executed, heartbeat.executed),
            (self._settled, heartbeat.settled),
            (self._promised, heartbeat.promised),
        ):
            known[heartbeat.sender] = tuple(map(max, known[heartbeat.sender], heard))
        for column, highest in zip(self.grid.columns, heartbeat.highest, strict=True):
            column.top = max(column.top, highest)

    def note_durable(self, persisted: int, gate: int) -> None:
        """Publish the vectors that have become durable, and stage the current one to wait for `write_no`."""
        if self._pending_promised is not None and self._pending_promised[0] <= persisted:
            self.own_promised = self._pending_promised[1]
            self._pending_promised = None
        if self._pending_executed is not None and self._pending_executed[0] <= persisted:
            self.own_executed = self._pending_executed[1]
            self._pending_executed = None
        if self._pending_executed is None and self.grid.executed != self.own_executed:
            self._pending_executed = gate, self.grid.executed

    def next_promise(self) -> Deps | None:
        """Advance the settled vector and return a higher dependency promise, or None if none is possible."""
        index = self.index
        index.settle(_least(self.executed, self.own_executed))
        goal = _least(self._settled, tuple(index.settled))
        if self._pending_promised is not None or all(
            wanted <= promised for wanted, promised in zip(goal, index.promised, strict=True)
        ):
            return None
        # The promise must not exceed the initial deps of an instance that some replica may not have executed.
        limit = list(goal)
        for column, settled in zip(self.grid.columns, _least(self.executed, self.own_executed), strict=True):
            for slot in range(settled + 1, column.top + 1):
                instance = column.cells.get(slot)
                if instance is not None and instance.init_deps is not None:
                    limit = list(map(min, limit, instance.init_deps))
        promise = tuple(map(max, limit, index.promised))
        return None if promise == tuple(index.promised) else promise

    def vow(self, promise: Deps, gate: int) -> None:
        """Enforce a dependency promise immediately, and announce it once `write_no` is durable."""
        self.index.promise(promise)
        self._pending_promised = gate, promise

    def lower(self) -> None:
        """Advance the index floor to the slots that all replicas have promised and this one has durably executed."""
        least = _least(self._promised, self.own_promised)
        self.index.lower(map(min, least, self.own_executed))

    @property
    def shared(self) -> Deps:
        """The prefix of each instance log that a majority has durably executed."""
        vectors = [*self.executed.values(), self.own_executed]
        quorum = len(vectors) // 2 + 1
        return tuple(sorted(column, reverse=True)[quorum - 1] for column in zip(*vectors, strict=True))

    def has_executed_all(self, goal: Deps) -> bool:
        """Return whether all replicas have durably executed everything up to `target`."""
        least = _least(self.executed, self.own_executed)
        return all(have >= wanted for have, wanted in zip(least, goal, strict=True))

    def lag(self, connected: frozenset[NodeId]) -> int:
        """Return the number of instances by which this replica trails its connected peers."""
        highest = list(self.grid.executed)
        for node in sorted(connected & self.executed.keys()):
            highest = list(map(max, highest, self.executed[node]))
        return sum(highest) - sum(self.grid.executed)

    def who_has(self, replica: int, slot: int, connected: frozenset[NodeId]) -> NodeId | None:
        """Return a connected peer that has executed the instance, or None.

        Peers that have not compacted the instance are preferred, and then the one that is furthest ahead.
        """
        able = [node for node, executed in self.executed.items() if node in connected and executed[replica] >= slot]
        return max(
            able,
            key=lambda node: (self.can_tell(node, replica, slot), self.executed[node][replica], node),
            default=None,
        )

    def can_tell(self, node: NodeId, replica: int, slot: int) -> bool:
        """Return whether `node` may still have the instance, based on the compactions that it has reported."""
        return slot > self._forgotten[node][replica]

    def on_forgotten(self, node: NodeId, replica: int, slot: int) -> None:
        """Record that `node` has compacted this instance, and therefore all earlier ones in the same log."""
        self._forgotten[node][replica] = max(self._forgotten[node][replica], slot)


def _least(heard: Mapping[NodeId, Deps], own: Deps) -> Deps:
    least = own
    for vector in heard.values():
        least = tuple(map(min, least, vector))
    return least
