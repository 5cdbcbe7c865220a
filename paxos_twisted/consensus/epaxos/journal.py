"""Persistence and compaction of an EPaxos replica's votes and commits [rules 66, 76]."""

from paxos_twisted.common.limits import Limits
from paxos_twisted.common.types import Slot
from paxos_twisted.consensus.epaxos.acceptor import Acceptor
from paxos_twisted.consensus.epaxos.gossip import Gossip
from paxos_twisted.consensus.epaxos.instance import Instance
from paxos_twisted.consensus.epaxos.messages import COMMITTED, EXECUTED, Deps
from paxos_twisted.consensus.epaxos.outbox import EPaxosOutbox
from paxos_twisted.consensus.epaxos.snapshot_state import ExecutedSet, encode_snapshot_state, get_executed_set
from paxos_twisted.consensus.records import CommitBatchRecord, DepsPromiseRecord, InstanceRecord, TruncationRecord


class Journal:
    """Writer of an EPaxos replica's log records.

    Args:
        acceptor: The acceptor whose state is persisted.
        gossip: The peers' execution progress.
        outbox: The destination for records.
        position: The position of the snapshot that the replica starts from.
        snapshot_executed: The instances that the snapshot covers.
        limits: Limits on the commits that wait for a write, and on the instances retained after compaction.
    """

    def __init__(
        self,
        acceptor: Acceptor,
        gossip: Gossip,
        outbox: EPaxosOutbox,
        position: Slot,
        snapshot_executed: ExecutedSet,
        limits: Limits,
    ) -> None:
        self.position = position
        """The number of executed commands minus one. It does not identify them, since replicas differ in order."""
        self.recorded_position = position
        """The position up to which the commits of all executed instances have been written."""
        self._acceptor = acceptor
        self._gossip = gossip
        self.outbox = outbox
        self._snapshot_executed = snapshot_executed
        self._limits = limits
        self._pending_snapshots: dict[Slot, tuple[ExecutedSet, Deps]] = {}
        """The executed set and `Gossip.compactable` at the start of each snapshot, keyed by position."""
        self._unwritten_commits: list[Instance] = []
        self._unwritten_bytes = 0

    def write_dirty(self) -> None:
        """Write every instance that has unwritten changes."""
        for instance in self._acceptor.dirty:
            self.write(instance)
        self._acceptor.dirty.clear()

    def write(self, instance: Instance) -> None:
        """Write an instance's state, including a pending commit. The commands are written only once.

        Compaction can rewrite an instance while its fast-path commit is still being written. If the new record said
        only pre-accepted, it would replace the commit. This replica could then reply to the client, restart, and report
        the instance as uncommitted to a recovery, which would choose a no-op.
        """
        is_first_write = instance.first_write_position is None
        if is_first_write:
            instance.first_write_position = self.position
        body = instance.body if is_first_write or not instance.is_body_written else None
        instance.is_body_written = bool(instance.body)
        self.outbox.persist(
            InstanceRecord(
                self.position,
                instance.replica,
                instance.slot,
                COMMITTED if instance.is_commit_pending else min(instance.status, COMMITTED),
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
        self._unwritten_commits.append(instance)
        if not instance.is_body_written:
            self._unwritten_bytes += len(instance.body)

    def piggyback_commits(self) -> None:
        """Add the queued commits to the write that is being assembled, without causing one [rule 88].

        These commits rest on records that are already durable elsewhere, so a replica that loses one learns it again.
        """
        is_large = self._unwritten_bytes >= self._limits.run_bytes // 4  # More would delay the vote that they join.
        if self.outbox.output.records or is_large:
            self.write_commits()
        if not self._unwritten_commits:
            self.recorded_position = self.position

    def write_commits(self) -> None:
        """Write the queued commits, using one compact record for those whose commands are already in the log."""
        self._unwritten_bytes = 0
        if not self._unwritten_commits:
            return
        commits = []
        for instance in self._unwritten_commits:
            if instance.is_body_written or (instance.is_noop and instance.first_write_position is not None):
                commits.append((instance.replica, instance.slot, instance.seq, instance.is_noop, instance.deps))
            else:
                self.write(instance)
        self._unwritten_commits.clear()
        self.recorded_position = self.position
        if commits:
            self.outbox.persist(CommitBatchRecord(self.position, tuple(commits)))

    # Snapshots

    def begin_snapshot(self) -> bytes:
        """Return the engine state for a snapshot that starts at the current position, and record its executed set."""
        acceptor = self._acceptor
        bounds = self._gossip.compactable
        self._pending_snapshots[self.position] = get_executed_set(acceptor.instances), bounds
        commits = tuple(
            acceptor.make_commit(instance)
            for log, compactable in zip(acceptor.instances.logs, bounds, strict=True)
            for instance in log.list_after(compactable)
            if instance.status == EXECUTED
        )
        return encode_snapshot_state(acceptor.instances, acceptor.index, commits)

    def on_snapshot(self, slot: Slot) -> None:
        """Compact instances and records now that the snapshot at `slot` is durable."""
        pending = self._pending_snapshots.pop(slot, None)
        for position in [position for position in self._pending_snapshots if position < slot]:
            del self._pending_snapshots[position]
        if pending is not None:
            self._snapshot_executed, bounds = pending
            self._compact_instances(bounds)
            self._truncate(slot)

    def on_installed(self, slot: Slot, snapshot_executed: ExecutedSet) -> None:
        """Compact the log now that a peer's snapshot is durable."""
        self.position = slot
        self._snapshot_executed = snapshot_executed
        self._pending_snapshots.clear()
        self._truncate(slot)

    def drop_executed_commits(self) -> None:
        """Discard queued commits that an installed snapshot already covers."""
        instances = self._acceptor.instances
        self._unwritten_commits = [
            instance for instance in self._unwritten_commits if not instances.is_executed(*instance.id)
        ]

    def has_snapshot_for(self, executed: Deps) -> bool:
        """Return whether the durable snapshot covers everything that a peer has `executed`."""
        return all(slot >= peer_slot for slot, peer_slot in zip(self._snapshot_executed.prefix, executed, strict=True))

    def _compact_instances(self, bounds: Deps) -> None:
        """Discard executed instances that the durable snapshot covers [rule 76].

        Only instances up to `bounds` are discarded: immediately if all replicas have executed them, and otherwise
        oldest first, once they exceed the retention limits. The bounds date from the start of the snapshot, so that
        they do not rely on a commit that a crash could still undo.
        """
        retained_bytes = 0
        all_executed = self._gossip.all_executed
        for replica, (log, compactable) in enumerate(zip(self._acceptor.instances.logs, bounds, strict=True)):
            retained_count = 0
            for slot in sorted(log.entries, reverse=True):
                if not log.is_executed(slot) or not self._snapshot_executed.contains(replica, slot):
                    continue
                retained_count += 1
                retained_bytes += len(log.entries[slot].body)
                is_over_limit = (
                    retained_count > self._limits.log_retention_slots
                    or retained_bytes > self._limits.log_retention_bytes // 8
                )
                if slot <= compactable and (slot <= all_executed[replica] or is_over_limit):
                    del log.entries[slot]

    def _truncate(self, slot: Slot) -> None:
        """Delete the records written before position `slot`.

        Instances that the snapshot does not cover are rewritten first.
        """
        # Records are deleted by age, not by instance. Suppose that this replica voted for x before the snapshot, and
        # has not executed x yet. Without the rewrite, a restart would erase the vote, and a recovery could replace a
        # committed x with a no-op. The dependency promise is repeated so that it too survives a restart.
        for instance in self._acceptor.instances:
            is_deleted = instance.first_write_position is not None and instance.first_write_position < slot
            if is_deleted and not self._snapshot_executed.contains(*instance.id):
                instance.first_write_position = None
                self.write(instance)
        self.outbox.persist(DepsPromiseRecord(self.position, tuple(self._acceptor.index.promised)))
        self.outbox.persist(TruncationRecord(slot - 1))
