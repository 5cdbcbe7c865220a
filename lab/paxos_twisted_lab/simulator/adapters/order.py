"""Invariants for replicas that agree only on the order of interfering commands. [rules 60, 73]

The order in which commands are *first* executed, on any replica, is a valid serial order: the first replica to execute
a command has already executed all of its interfering predecessors. The model applies commands in that order, and every
replica's results are compared with the model's.
"""

from collections.abc import Callable, Iterable, Sequence
from hashlib import blake2b
from typing import Any

import msgspec

from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.records import Record, SnapshotTaken
from paxos_twisted.protocol.command import Command, Own, Series
from paxos_twisted.statemachine.application import Footprint
from paxos_twisted.statemachine.table import Parts
from paxos_twisted_lab.simulator.invariants import Invariants, NodeView, Violation
from paxos_twisted_lab.simulator.model import Model, ModelError

Ident = tuple[int, int, int]
"""A tuple of `(client, seq, earlier executions)`. The count is needed because a request can commit twice."""

BARRIER_CLIENT = -1
"""Pseudo-client for barriers, which are numbered in execution order."""


class ReplicaView(NodeView):
    """The checker's record of the commands that a replica has executed."""

    def __init__(self) -> None:
        super().__init__()
        self.seen: dict[tuple[int, int], int] = {}
        """The number of executions of each `(client, seq)` request."""
        self.writes: dict[Any, int] = {}
        """The number of executed writes to each key."""
        self.all_sum = 0
        """An order-independent hash of all executed commands."""
        self.write_sum = 0
        """An order-independent hash of the executed commands that write application data."""
        self.count = 0
        self.barriers = 0

    def copy_from(self, other: "ReplicaView") -> None:
        """Replace the execution state with a copy of that in `other`."""
        self.applied = other.applied
        self.seen = dict(other.seen)
        self.writes = dict(other.writes)
        self.all_sum = other.all_sum
        self.write_sum = other.write_sum
        self.count = other.count
        self.barriers = other.barriers


def operations_of(command: Command[Any] | Series[Any]) -> tuple[Any, ...]:
    """Return the operations in a request."""
    return tuple(command.ops) if isinstance(command, Series) else (command.op,)


class PartialOrderInvariants(Invariants):
    """Checker for execution order, exactly-once execution and state equality under a partial order."""

    def __init__(self, nodes: Sequence[NodeId], model: Model, footprint: Callable[[Any], Footprint]) -> None:
        super().__init__(nodes, model)
        self.views: dict[NodeId, ReplicaView] = {node: ReplicaView() for node in nodes}
        self.outcomes: dict[Ident, Any] = {}
        """The result of each execution, which must be the same on every replica."""
        self.writers: dict[Any, list[Ident]] = {}
        """The global order of the writes to each key."""
        self._footprint = footprint
        self._places: dict[Ident, dict[Any, int]] = {}
        self._sums: dict[Ident, int] = {}
        self._begun: dict[tuple[NodeId, Slot], ReplicaView] = {}
        self._pictures: dict[tuple[Slot, str], ReplicaView] = {}
        self._contents: dict[int, str] = {}

    def go_on(self, before: Invariants) -> None:
        """Carry the execution order over from the previous epoch."""
        super().go_on(before)
        assert isinstance(before, PartialOrderInvariants)
        self.outcomes, self.writers = before.outcomes, before.writers
        self._places, self._sums, self._contents = before._places, before._sums, before._contents
        self._pictures = before._pictures

    def on_copied(self, node: NodeId, slot: Slot, digest: str) -> None:
        """Record the executed set of a state that is being copied to other nodes."""
        picture = ReplicaView()
        picture.copy_from(self.views[node])
        picture.applied = slot
        self._pictures[slot, digest] = picture

    def view(self, node: NodeId) -> ReplicaView:
        """Return the execution state of `node`."""
        return self.views[node]

    def has_executed(self, node: NodeId, client: int, seq: int) -> bool:
        """Return whether `node` has executed the request at least once."""
        return (client, seq) in self.views[node].seen

    def is_level(self, nodes: Iterable[NodeId]) -> bool:
        """Return whether all `nodes` have executed every command that any replica has."""
        total = len(self.outcomes)
        return all(self.views[node].count == total for node in nodes)

    def on_started(self, node: NodeId, incarnation: int) -> None:
        """Reset the execution state of a restarted node."""
        self.views[node].copy_from(ReplicaView())
        super().on_started(node, incarnation)

    # Execution

    def on_applied(
        self,
        node: NodeId,
        slot: Slot,
        commands: Sequence[Command[Any] | Series[Any] | Own | None],
        results: list[Any],
    ) -> None:
        """Check that applied commands have consecutive positions, a consistent order and correct results."""
        view = self.views[node]
        if slot != view.applied + 1:
            raise Violation(f"ADU: node {node} applies position {slot} after {view.applied}")
        for command, result in zip(commands, results, strict=True):
            if command is not None:
                self._on_command(node, view, command, result)
        view.applied += len(commands)

    def _on_command(
        self, node: NodeId, view: ReplicaView, command: Command[Any] | Series[Any] | Own, result: Any
    ) -> None:
        if isinstance(command, Own):
            key: tuple[int, int] = (BARRIER_CLIENT, view.barriers)
            view.barriers += 1
            footprints = [Footprint(everything=True)]
        else:
            key = (command.client, command.seq)
            footprints = [self._footprint(op) for op in operations_of(command)]
        again = view.seen.get(key, 0)
        view.seen[key] = again + 1
        if not isinstance(command, Own):
            self.on_command(node, command, again + 1)
        ident = (*key, again)
        self._check_place(node, view, ident, footprints)
        if ident in self.outcomes:
            if self.outcomes[ident] != result:
                raise Violation(
                    f"EQ: {command!r} gave {result!r} at node {node} and {self.outcomes[ident]!r} at another"
                )
            return
        self.outcomes[ident] = result
        try:
            self.model.check(len(self.model.results), command, result)
        except ModelError as error:
            raise Violation(f"{error} (node {node})") from error

    def on_command(self, node: NodeId, command: Command[Any] | Series[Any], times: int) -> None:
        """Check that `node` may execute `command` this many times. Subclasses override this hook."""

    def _check_place(self, node: NodeId, view: ReplicaView, ident: Ident, footprints: Sequence[Footprint]) -> None:
        """Check that a command follows the same writes to its keys on every replica.

        `footprints` has one entry per operation. All operations of a batch share one position in the order.
        """
        everything = any(footprint.everything for footprint in footprints)
        writes = any(footprint.writes for footprint in footprints)
        mine = ("client", ident[0])
        written: set[Any] = {mine}
        keys: dict[Any, None] = {mine: None}
        for footprint in footprints:
            if not footprint.everything:
                keys.update(dict.fromkeys(footprint.keys))
                if footprint.writes:
                    written.update(footprint.keys)
        places: dict[Any, int] = {}
        for key in keys:
            place = places[key] = view.writes.get(key, 0)
            if key not in written:
                continue
            writers = self.writers.setdefault(key, [])
            if place == len(writers):
                writers.append(ident)
            elif writers[place] != ident:
                raise Violation(
                    f"EX: node {node} executes commands that interfere in another order than others "
                    f"[{ident} as writer number {place} of {key!r}; at another replica that was {writers[place]}]"
                )
            view.writes[key] = place + 1
        if self._places.setdefault(ident, places) != places:
            raise Violation(
                f"EX: node {node} executes commands that interfere in another order than others "
                f"[{ident} behind {places} writers of its keys, others behind {self._places[ident]}]"
            )
        if everything:
            before = view.all_sum if writes else view.write_sum
            if self._sums.setdefault(ident, before) != before:
                raise Violation(f"EX: node {node} executes what interferes with all behind other commands [{ident}]")
        name = int.from_bytes(blake2b(repr(ident).encode(), digest_size=12).digest(), "big")
        view.all_sum += name
        if writes:
            view.write_sum += name
        view.count += 1

    # Snapshots

    def on_photograph(self, node: NodeId, tables: Sequence[Parts[Any, Any]]) -> None:
        """Check that equal executed sets produce equal states, and record what the new snapshot covers."""
        view = self.views[node]
        contents = blake2b(msgspec.msgpack.encode([[*table.items()] for table in tables])).hexdigest()
        if self._contents.setdefault(view.all_sum, contents) != contents:
            raise Violation(
                f"EQ: node {node} has another state than others that have executed the same {view.count} commands"
            )
        picture = ReplicaView()
        picture.copy_from(view)
        self._begun[node, view.applied] = picture

    def on_record(self, node: NodeId, record: Record) -> None:
        """Associate a durable snapshot with its executed set."""
        if type(record) is not SnapshotTaken:
            return
        view = self.views[node]
        view.snapshot = max(view.snapshot, record.slot)
        picture = self._begun.get((node, record.slot))
        if picture is None:
            return  # The snapshot came from a peer.
        # A position covers different commands on each replica, so keep the entry from the snapshot's creator.
        self._pictures.setdefault((record.slot, record.digest), picture)

    def on_installed(self, node: NodeId, slot: Slot, digest: str, is_foreign: bool) -> None:
        """Adopt a snapshot's executed set, which must include everything that the replica has executed."""
        view = self.views[node]
        picture = self._pictures.get((slot, digest))
        if picture is None:
            raise Violation(f"ADU: node {node} installs a snapshot of position {slot} that nobody has taken")
        missing = [key for key, times in view.seen.items() if picture.seen.get(key, 0) < times]
        if missing:
            raise Violation(f"ADU: node {node} installs a snapshot without {missing[:3]}, which it has executed")
        view.copy_from(picture)
        if is_foreign:
            view.installs += 1
