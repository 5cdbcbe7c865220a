"""Invariants for replicas that agree only on the order of interfering commands [rules 60, 73].

The order in which commands are *first* executed, on any replica, is a valid serial order: the first replica to execute
a command has already executed all of its interfering predecessors. The model applies commands in that order, and every
replica's results are compared with the model's.
"""

from collections.abc import Callable, Iterable, Sequence
from hashlib import blake2b
from typing import Any

import msgspec

from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.records import Record, SnapshotCompleteRecord
from paxos_twisted.protocol.command import Command, InternalCommand
from paxos_twisted.statemachine.state_machine import Footprint
from paxos_twisted.statemachine.tables.table import ShardedTable
from paxos_twisted_lab.simulator.checks.invariants import InvariantError, Invariants, NodeView
from paxos_twisted_lab.simulator.checks.model import ModelError, ReferenceModel

ExecutionId = tuple[int, int, int]
"""A tuple of `(client, seq, earlier executions)`. The count is needed because a request can commit twice."""

BARRIER_CLIENT = -1
"""Pseudo-client for barriers, which are numbered in execution order."""


class ReplicaView(NodeView):
    """The checker's record of the commands that a replica has executed."""

    def __init__(self) -> None:
        super().__init__()
        self.execution_counts: dict[tuple[int, int], int] = {}
        """The number of executions of each `(client, seq)` request."""
        self.write_counts: dict[Any, int] = {}
        """The number of executed writes to each key."""
        self.executed_hash = 0
        """An order-independent hash of all executed commands."""
        self.writes_hash = 0
        """An order-independent hash of the executed commands that write application data."""
        self.count = 0
        self.barriers = 0

    def copy_from(self, other: ReplicaView) -> None:
        """Replace the execution state with a copy of that in `other`."""
        self.applied = other.applied
        self.execution_counts = dict(other.execution_counts)
        self.write_counts = dict(other.write_counts)
        self.executed_hash = other.executed_hash
        self.writes_hash = other.writes_hash
        self.count = other.count
        self.barriers = other.barriers


class PartialOrderInvariants(Invariants):
    """Checker for execution order, exactly-once execution and state equality under a partial order."""

    def __init__(self, nodes: Sequence[NodeId], model: ReferenceModel, footprint: Callable[[Any], Footprint]) -> None:
        super().__init__(nodes, model)
        self.views: dict[NodeId, ReplicaView] = {node: ReplicaView() for node in nodes}
        self.outcomes: dict[ExecutionId, Any] = {}
        """The result of each execution, which must be the same on every replica."""
        self.writers: dict[Any, list[ExecutionId]] = {}
        """The global order of the writes to each key."""
        self._footprint = footprint
        self._write_positions: dict[ExecutionId, dict[Any, int]] = {}
        self._predecessor_hashes: dict[ExecutionId, int] = {}
        self._pending_snapshots: dict[tuple[NodeId, Slot], ReplicaView] = {}
        self._snapshots: dict[tuple[Slot, str], ReplicaView] = {}
        self._state_hashes: dict[int, str] = {}

    def inherit_from(self, previous: Invariants) -> None:
        """Carry the execution order over from the previous epoch."""
        super().inherit_from(previous)
        assert isinstance(previous, PartialOrderInvariants)
        self.outcomes, self.writers = previous.outcomes, previous.writers
        self._write_positions = previous._write_positions
        self._predecessor_hashes = previous._predecessor_hashes
        self._state_hashes = previous._state_hashes
        self._snapshots = previous._snapshots

    def on_snapshot_exported(self, node: NodeId, slot: Slot, digest: str) -> None:
        """Record the executed set of a state that is being copied to other nodes."""
        snapshot = ReplicaView()
        snapshot.copy_from(self.views[node])
        snapshot.applied = slot
        self._snapshots[slot, digest] = snapshot

    def view(self, node: NodeId) -> ReplicaView:
        """Return the execution state of `node`."""
        return self.views[node]

    def has_executed(self, node: NodeId, client: int, seq: int) -> bool:
        """Return whether `node` has executed the request at least once."""
        return (client, seq) in self.views[node].execution_counts

    def has_converged(self, nodes: Iterable[NodeId]) -> bool:
        """Return whether all `nodes` have executed every command that any replica has."""
        total = len(self.outcomes)
        return all(self.views[node].count == total for node in nodes)

    def on_started(self, node: NodeId, boot: int) -> None:
        """Reset the execution state of a restarted node."""
        self.views[node].copy_from(ReplicaView())
        super().on_started(node, boot)

    # Execution

    def on_applied(
        self,
        node: NodeId,
        slot: Slot,
        commands: Sequence[Command[Any] | InternalCommand | None],
        results: list[Any],
    ) -> None:
        """Check that applied commands have consecutive positions, a consistent order and correct results."""
        view = self.views[node]
        if slot != view.applied + 1:
            raise InvariantError("apply-order", f"node {node} applies position {slot} after {view.applied}")
        for command, result in zip(commands, results, strict=True):
            if command is not None:
                self._on_command(node, view, command, result)
        view.applied += len(commands)

    def _on_command(
        self, node: NodeId, view: ReplicaView, command: Command[Any] | InternalCommand, result: Any
    ) -> None:
        if isinstance(command, InternalCommand):
            key: tuple[int, int] = (BARRIER_CLIENT, view.barriers)
            view.barriers += 1
            footprint = Footprint(everything=True)
        else:
            key = (command.client, command.seq)
            footprint = self._footprint(command.op)
        prior_executions = view.execution_counts.get(key, 0)
        view.execution_counts[key] = prior_executions + 1
        if not isinstance(command, InternalCommand):
            self.on_command(node, command, prior_executions + 1)
        execution_id = (*key, prior_executions)
        self._check_order(node, view, execution_id, footprint)
        if execution_id in self.outcomes:
            if self.outcomes[execution_id] != result:
                raise InvariantError(
                    "state-equality",
                    f"{command!r} returned {result!r} on node {node} but "
                    f"{self.outcomes[execution_id]!r} on "
                    "another node",
                )
            return
        self.outcomes[execution_id] = result
        try:
            self.model.check(len(self.model.results), command, result)
        except ModelError as error:
            raise InvariantError(error.invariant, f"{error.description} (node {node})", slots=error.slots) from error

    def on_command(self, node: NodeId, command: Command[Any], execution_count: int) -> None:
        """Check that `node` may execute `command` this many times. Subclasses override this hook."""

    def _check_order(self, node: NodeId, view: ReplicaView, execution_id: ExecutionId, footprint: Footprint) -> None:
        """Check that a command follows the same writes to its keys on every replica."""
        accesses_all, writes = footprint.everything, footprint.writes
        client_key = ("client", execution_id[0])
        keys = dict.fromkeys((client_key, *(() if accesses_all else footprint.keys)))
        positions: dict[Any, int] = {}
        for key in keys:
            position = positions[key] = view.write_counts.get(key, 0)
            if not writes and key != client_key:
                continue
            writers = self.writers.setdefault(key, [])
            if position == len(writers):
                writers.append(execution_id)
            elif writers[position] != execution_id:
                raise InvariantError(
                    "execution-order",
                    f"node {node} executes interfering commands in a different order than its peers "
                    f"[{execution_id} is write {position} to {key!r}; on another replica, that is {writers[position]}]",
                )
            view.write_counts[key] = position + 1
        if self._write_positions.setdefault(execution_id, positions) != positions:
            raise InvariantError(
                "execution-order",
                f"node {node} executes interfering commands in a different order than its peers "
                f"[{execution_id} follows write counts {positions}; "
                f"on another replica, {self._write_positions[execution_id]}]",
            )
        if accesses_all:
            predecessor_hash = view.executed_hash if writes else view.writes_hash
            if self._predecessor_hashes.setdefault(execution_id, predecessor_hash) != predecessor_hash:
                raise InvariantError(
                    "execution-order",
                    f"node {node} executes a global command after a different set of commands [{execution_id}]",
                )
        id_hash = int.from_bytes(blake2b(repr(execution_id).encode(), digest_size=12).digest(), "big")
        view.executed_hash += id_hash
        if writes:
            view.writes_hash += id_hash
        view.count += 1

    # Snapshots

    def on_snapshot_started(self, node: NodeId, tables: Sequence[ShardedTable[Any, Any]]) -> None:
        """Check that equal executed sets produce equal states, and record what the new snapshot covers."""
        view = self.views[node]
        state_hash = blake2b(msgspec.msgpack.encode([[*table.items()] for table in tables])).hexdigest()
        if self._state_hashes.setdefault(view.executed_hash, state_hash) != state_hash:
            raise InvariantError(
                "state-equality",
                f"the state of node {node} differs from that of a peer after the same {view.count} commands",
            )
        snapshot = ReplicaView()
        snapshot.copy_from(view)
        self._pending_snapshots[node, view.applied] = snapshot

    def on_record(self, node: NodeId, record: Record) -> None:
        """Associate a durable snapshot with its executed set."""
        if type(record) is not SnapshotCompleteRecord:
            return
        view = self.views[node]
        view.snapshot = max(view.snapshot, record.slot)
        snapshot = self._pending_snapshots.get((node, record.slot))
        if snapshot is None:
            return  # The snapshot came from a peer.
        # A position covers different commands on each replica, so keep the entry from the snapshot's creator.
        self._snapshots.setdefault((record.slot, record.digest), snapshot)

    def on_installed(self, node: NodeId, slot: Slot, digest: str, is_from_peer: bool) -> None:
        """Adopt a snapshot's executed set, which must include everything that the replica has executed."""
        view = self.views[node]
        snapshot = self._snapshots.get((slot, digest))
        if snapshot is None:
            raise InvariantError(
                "apply-order", f"node {node} installs a snapshot of position {slot} that was never taken"
            )
        missing = [
            key
            for key, execution_count in view.execution_counts.items()
            if snapshot.execution_counts.get(key, 0) < execution_count
        ]
        if missing:
            raise InvariantError(
                "apply-order", f"node {node} installs a snapshot without {missing[:3]}, which it has executed"
            )
        view.copy_from(snapshot)
        if is_from_peer:
            view.installs += 1
