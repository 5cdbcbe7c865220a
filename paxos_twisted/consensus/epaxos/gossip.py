"""Progress vectors exchanged in heartbeats, which drive garbage collection of the conflict index.

See `paxos_twisted.consensus.epaxos.conflicts` for the safety argument. [rule 76]
"""

from collections.abc import Iterable, Mapping, Sequence
from operator import le
from typing import NamedTuple

from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.epaxos.conflicts import ConflictIndex
from paxos_twisted.consensus.epaxos.instance import InstanceSpace
from paxos_twisted.consensus.epaxos.messages import Deps, Heartbeat


class Report(NamedTuple):
    """A replica's vectors at one instant. See `Heartbeat`."""

    executed: Deps
    promised: Deps
    highest: Deps


class ReportTracker:
    """Tracker of one replica's reports. A report is covered once everything up to its `highest` is executed here."""

    def __init__(self, instances: InstanceSpace) -> None:
        empty: Deps = (NO_SLOT,) * instances.n
        self._instances = instances
        # Under load, the latest report is never covered in time, so one earlier report is retained until it is.
        self._covered = Report(empty, empty, empty)
        self._pending = self._covered
        self._latest = self._covered

    def add(self, report: Report) -> None:
        """Record a report, which may have been reordered."""
        self._latest = Report(
            *(tuple(map(max, old, new, strict=True)) for old, new in zip(self._latest, report, strict=True))
        )

    def poll_covered(self) -> Report:
        """Return the latest retained report that is covered."""
        while self._covered is not self._latest and all(
            map(le, self._pending.highest, self._instances.executed, strict=True)
        ):
            self._covered, self._pending = self._pending, self._latest
        return self._covered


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
        self._reports = {node: ReportTracker(instances) for node in peers}
        self._local_reports = ReportTracker(instances)
        self.durable_executed: Deps = instances.executed
        """The executed vector that this replica may announce. Its commits are durable, so a restart replays them.

        Peers compact instances on the strength of this vector. If a crash could take it back, this replica might need
        an instance that they have discarded, and the argument in `compactable` would not hold.
        """
        self.durable_promised: Deps = empty
        """The dependency promise that this replica may announce.

        It is lower than `index.promised` if that was taken from a snapshot. Such a promise ignores the local votes, and
        may be lost when another snapshot is installed.
        """
        self._pending_executed: tuple[int, Deps] | None = None
        self._pending_promised: tuple[int, Deps] | None = None

    def on_heartbeat(self, heartbeat: Heartbeat) -> None:
        """Merge the vectors from a peer's heartbeat."""
        for peer_vectors, reported in (
            (self.executed, heartbeat.executed),
            (self._settled, heartbeat.settled),
        ):
            peer_vectors[heartbeat.sender] = tuple(map(max, peer_vectors[heartbeat.sender], reported, strict=True))
        self._reports[heartbeat.sender].add(Report(heartbeat.executed, heartbeat.promised, heartbeat.highest))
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

    def next_promise(self, *, is_index_full: bool) -> Deps | None:
        """Advance the settled vector and return a higher dependency promise, or None if none is possible."""
        index = self.index
        executed = self.all_executed
        if is_index_full:
            executed = _elementwise_majority(self.executed.values(), self.durable_executed)
        index.settle(executed)
        target = executed if is_index_full else _elementwise_min(self._settled, tuple(index.settled))
        if self._pending_promised is not None or all(map(le, target, self.durable_promised, strict=True)):
            return None
        # Stay at or below the initial deps of recent instances, or proposals in flight would take the slow path.
        limit = list(target)
        for log, settled in zip(self.instances.logs, executed, strict=True):
            for instance in log.list_after(settled):
                if instance.init_deps is not None:
                    limit = list(map(min, limit, instance.init_deps, strict=True))
        promise = tuple(map(max, limit, self.durable_promised, strict=True))
        return None if promise == self.durable_promised else promise

    def record_promise(self, promise: Deps, write_no: int) -> None:
        """Enforce a dependency promise immediately, and announce it once `write_no` is durable.

        If a crash erased an announced promise, this replica could help an instance to commit on the fast path with
        dependencies below a peer's floor. That peer's validation would take such a commit to be impossible.
        """
        self.index.promise(promise)
        self._pending_promised = write_no, promise

    def advance_floor(self, *, is_index_full: bool) -> None:
        """Advance the index floor to the slots that are promised in covered reports, and durably executed here.

        Execution alone is not enough, however full the index is. Suppose that x commits on the fast path, and that its
        command leader fails before announcing that. If the floor passed the initial dependencies of x before x was
        executed here, validation would report a committed conflict, and a recovery would replace x with a no-op.
        """
        self._local_reports.add(Report(self.durable_executed, self.durable_promised, self.instances.highest))
        promises = {node: reports.poll_covered().promised for node, reports in self._reports.items()}
        local = tuple(map(min, self._local_reports.poll_covered().promised, self.durable_executed, strict=True))
        floor = _elementwise_majority(promises.values(), local) if is_index_full else _elementwise_min(promises, local)
        self.index.advance_floor(floor)

    @property
    def has_begun(self) -> bool:
        """Whether any replica is known to have settled an instance, which is the first step of garbage collection."""
        return any(max(settled) > NO_SLOT for settled in (self.index.settled, *self._settled.values()))

    @property
    def all_executed(self) -> Deps:
        """The prefix of each instance log that all replicas have durably executed."""
        return _elementwise_min(self.executed, self.durable_executed)

    @property
    def compactable(self) -> Deps:
        """The prefix of each instance log that a majority has executed, according to covered reports.

        If two replicas each compacted an instance that the other lacks, neither could install the other's snapshot.
        This bound prevents that, because their majorities share a member. Of that member's two reports, the later one
        includes both instances, and the replica that relied on it has executed both. A snapshot carries the
        instances beyond the bound, so the same holds for a replica that installs it.
        """
        executed = (reports.poll_covered().executed for reports in self._reports.values())
        return _elementwise_majority(executed, self.durable_executed)

    def lag(self, connected: frozenset[NodeId]) -> int:
        """Return the number of instances by which this replica trails its connected peers."""
        highest = list(self.instances.executed)
        for node in sorted(connected & self.executed.keys()):
            highest = list(map(max, highest, self.executed[node], strict=True))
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
        minimum = tuple(map(min, minimum, vector, strict=True))
    return minimum


def _elementwise_majority(reported: Iterable[Deps], local: Deps) -> Deps:
    """Return the highest slot in each log that a majority including this replica has reached."""
    return tuple(min(slots[0], sorted(slots)[(len(slots) - 1) // 2]) for slots in zip(local, *reported, strict=True))
