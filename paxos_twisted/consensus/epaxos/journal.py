"""Persistence and compaction of an EPaxos replica's votes and commits. [rules 66, 76]"""

from paxos_twisted.common.limits import Limits
from paxos_twisted.common.types import Slot
from paxos_twisted.consensus.epaxos.acceptor import Acceptor
from paxos_twisted.consensus.epaxos.gossip import Gossip
from paxos_twisted.consensus.epaxos.instance import Instance
from paxos_twisted.consensus.epaxos.messages import COMMITTED, Deps
from paxos_twisted.consensus.epaxos.outbox import Voice
from paxos_twisted.consensus.epaxos.snapshot_state import Executed, executed_of
from paxos_twisted.consensus.records import Cell, Decisions, Truncated, Vowed


class Journal:
    """Writer of an EPaxos replica's log records.

    Args:
        acceptor: The acceptor whose state is persisted.
        gossip: The peers' execution progress.
        outbox: The destination for records.
        position: The position of the snapshot that the replica starts from.
        snapshot_executed: The instances that the snapshot covers.
        limits: Limits on the instances retained after compaction.
    """

    def __init__(
        self,
        acceptor: Acceptor,
        gossip: Gossip,
        voice: Voice,
        position: Slot,
        covered: Executed,
        limits: Limits,
    ) -> None:
        self.position = position
        """The number of executed commands minus one. It does not identify them, since replicas differ in order."""
        self._acceptor = acceptor
        self._gossip = gossip
        self._voice = voice
        self._covered = covered
        self._limits = limits
        self._parts: dict[Slot, Executed] = {}  # Keyed by position.
        self._decided: list[Instance] = []

    def write_changed(self) -> None:
        """Write every instance that has unwritten changes."""
        for instance in self._acceptor.changed:
            self.write(instance)
        self._acceptor.changed.clear()

    def write(self, instance: Instance, status: int | None = None) -> None:
        """Write an instance's state, optionally overriding its `status`. The commands are written only once."""
        is_first = instance.written_at is None
        if is_first:
            instance.written_at = self.position
        body = instance.body if is_first or not instance.is_body_written else None
        instance.is_body_written = bool(instance.body)
        self._voice.persist(
            Cell(
                self.position,
                instance.replica,
                instance.slot,
                min(instance.status, COMMITTED) if status is None else status,
                instance.bal,
                instance.vbal,
                instance.deps,
                instance.seq,
                instance.is_noop,
                instance.init_deps,
                instance.init_seq,
                instance.count,
                body or None,
            )
        )

    def on_decided(self, instance: Instance) -> None:
        """Queue a commit for the next `write_commits`."""
        self._decided.append(instance)

    def write_decisions(self) -> None:
        """Write the queued commits, using one compact record for those whose commands are already in the log."""
        if not self._decided:
            return
        lines = []
        for instance in self._decided:
            if instance.is_body_written or (instance.is_noop and instance.written_at is not None):
                lines.append((instance.replica, instance.slot, instance.seq, instance.is_noop, instance.deps))
            else:
                self.write(instance, COMMITTED)
        self._decided.clear()
        if lines:
            self._voice.persist(Decisions(self.position, tuple(lines)))

    # Snapshots

    def begin_snapshot(self) -> None:
        """Record the executed set for a snapshot that starts at the current position."""
        self._parts[self.position] = executed_of(self._acceptor.grid)

    def on_snapshot(self, slot: Slot) -> None:
        """Compact instances and records now that the snapshot at `slot` is durable."""
        covered = self._parts.pop(slot, None)
        for position in [position for position in self._parts if position < slot]:
            del self._parts[position]
        if covered is not None:
            self._covered = covered
            self._forget_executed()
            self._truncate(slot)

    def on_installed(self, slot: Slot, covered: Executed) -> None:
        """Compact the log now that a peer's snapshot is durable."""
        self._covered = covered
        self._parts.clear()
        self._truncate(slot)

    def on_taken_over(self) -> None:
        """Discard queued commits that an installed snapshot already covers."""
        grid = self._acceptor.grid
        self._decided = [instance for instance in self._decided if not grid.is_executed(*instance.id)]

    def has_snapshot_for(self, executed: Deps) -> bool:
        """Return whether the durable snapshot covers everything that a peer has `executed`."""
        return all(have >= wanted for have, wanted in zip(self._covered.prefix, executed, strict=True))

    def _forget_executed(self) -> None:
        """Discard executed instances that the durable snapshot covers. [rule 76]

        Instances executed by all replicas are discarded immediately. Those executed by a majority are discarded, oldest
        first, once they exceed the retention limits.

        The majority requirement prevents a deadlock. After a cluster-wide power loss, each replica could have a
        snapshot with an instance that no other replica has executed. If those instances were compacted, every replica
        would need a peer's snapshot, but no such snapshot would cover its own executed set.
        """
        bytes_kept = 0
        settled = self._acceptor.index.settled
        for replica, (column, shared) in enumerate(zip(self._acceptor.grid.columns, self._gossip.shared, strict=True)):
            kept = 0
            for slot in sorted(column.cells, reverse=True):
                if not column.is_executed(slot) or not self._covered.holds(replica, slot):
                    continue
                kept += 1
                bytes_kept += len(column.cells[slot].body)
                is_too_much = kept > self._limits.slots_kept or bytes_kept > self._limits.log_kept_bytes // 8
                if slot <= settled[replica] or (slot <= shared and is_too_much):
                    del column.cells[slot]

    def _truncate(self, slot: Slot) -> None:
        """Delete the records written before position `slot`.

        Instances that the snapshot does not cover, or that no majority has executed, are rewritten first. An abstaining
        replica deletes nothing, because the next restart must still detect the corruption.
        """
        if self._voice.is_silent:
            return
        shared = self._gossip.shared
        for instance in self._acceptor.grid:
            if instance.written_at is None or instance.written_at >= slot:
                continue
            if self._covered.holds(*instance.id) and instance.slot <= shared[instance.replica]:
                continue
            instance.written_at = None
            self.write(instance)
        self._voice.persist(Vowed(self.position, tuple(self._acceptor.index.promised)))
        self._voice.persist(Truncated(slot - 1))
