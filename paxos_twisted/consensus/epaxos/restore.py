"""Reconstruction of the instance space from the log after a restart."""

from collections.abc import Sequence

from paxos_twisted.common.types import NO_SLOT
from paxos_twisted.consensus.engine import LogCorruptError
from paxos_twisted.consensus.epaxos.acceptor import Acceptor
from paxos_twisted.consensus.epaxos.instance import Instance, InstanceSpace
from paxos_twisted.consensus.epaxos.messages import COMMITTED, EXECUTED, NONE, Commit
from paxos_twisted.consensus.epaxos.snapshot_state import SnapshotState
from paxos_twisted.consensus.records import CommitBatchRecord, DepsPromiseRecord, InstanceRecord, LogRecord
from paxos_twisted.protocol.command import NOOP


def restore(acceptor: Acceptor, entries: Sequence[LogRecord], engine_state: SnapshotState | None) -> list[Instance]:
    """Populate the acceptor's empty instance space and conflict index from the snapshot and log.

    Returns:
        The instances that are committed but not executed.
    """
    instances = acceptor.instances
    index = acceptor.index
    if engine_state is not None:
        for log, prefix, above, highest in zip(
            instances.logs, engine_state.executed.prefix, engine_state.executed.above, engine_state.highest, strict=True
        ):
            log.executed = prefix
            log.executed_above = set(above)
            log.highest = highest
        index.merge(engine_state.index)
    for entry in entries:
        match entry:
            case InstanceRecord():
                _restore_instance(acceptor, entry)
            case CommitBatchRecord():
                for replica, slot, seq, is_noop, deps in entry.commits:
                    instance = instances.get(replica, slot)
                    if instance is not None and instance.status < COMMITTED:
                        _mark_committed(instance, deps, seq, is_noop)
            case DepsPromiseRecord():
                index.promise(entry.deps)
    ready: list[Instance] = []
    for instance in list(instances):
        if instance.status > NONE and not instance.body and not instance.is_noop:
            # The record with the commands is compacted or, in a forced recovery, corrupt.
            del instances.logs[instance.replica].entries[instance.slot]
        elif instances.is_executed(instance.replica, instance.slot):
            if instance.status == COMMITTED:
                instance.status = EXECUTED
            else:  # The snapshot covers the instance, but its commit is not in the log.
                del instances.logs[instance.replica].entries[instance.slot]
        else:
            # Restoring a vote includes indexing it. Otherwise, a replica that pre-accepted x before the restart would
            # pre-accept an interfering y unchanged after it, and both could commit without depending on the other.
            index.add(instance.replica, instance.slot, max(instance.seq, instance.init_seq), instance.access)
            acceptor.unexecuted_bytes += len(instance.body)
            if instance.status == COMMITTED:
                ready.append(instance)
        for replica, slot in enumerate(instance.deps):
            log = instances.logs[replica]
            log.highest = max(log.highest, slot)
    if engine_state is not None:
        retain_commits(instances, engine_state.commits)
    return ready


def retain_commits(instances: InstanceSpace, commits: Sequence[Commit]) -> None:
    """Store a snapshot's commits as executed instances, so that peers can fetch them."""
    for commit in commits:
        instance = Instance(commit.replica, commit.slot)
        instances.logs[commit.replica].entries[commit.slot] = instance
        instance.status = EXECUTED
        instance.deps = commit.deps
        instance.seq = commit.seq
        instance.body = commit.body or NOOP
        instance.count = commit.count
        instance.is_noop = commit.body == NOOP


def force_commit_record(entries: Sequence[LogRecord]) -> CommitBatchRecord:
    """Build a record that commits the latest vote of every uncommitted instance, for forced recovery."""
    latest_records = {(entry.replica, entry.slot): entry for entry in entries if isinstance(entry, InstanceRecord)}
    uncommitted = (record for record in latest_records.values() if NONE < record.status < COMMITTED)
    return CommitBatchRecord(
        NO_SLOT, tuple((record.replica, record.slot, record.seq, record.is_noop, record.deps) for record in uncommitted)
    )


def _restore_instance(acceptor: Acceptor, record: InstanceRecord) -> None:
    log = acceptor.instances.logs[record.replica]
    instance = log.entries.get(record.slot)
    if instance is None:
        instance = Instance(record.replica, record.slot)
        log.entries[record.slot] = instance
        log.highest = max(log.highest, record.slot)
    if record.values:
        access = acceptor.decode_access(record.values, record.count)
        if access is None:
            raise LogCorruptError(f"cannot decode the logged commands of instance {record.replica}.{record.slot}")
        instance.body = record.values
        instance.count = record.count
        instance.access = access
        instance.is_body_written = True
    if instance.first_write_position is None:
        instance.first_write_position = record.position
    instance.bal = max(instance.bal, record.bal)
    if instance.status < COMMITTED:
        instance.status = max(record.status, NONE)
        instance.vbal = record.vbal
        instance.deps = record.deps
        instance.seq = record.seq
        instance.is_noop = record.is_noop
    if record.init_deps is not None:
        instance.init_deps = record.init_deps
        instance.init_seq = record.init_seq


def _mark_committed(instance: Instance, deps: tuple[int, ...], seq: int, is_noop: bool) -> None:
    if is_noop or instance.body:
        instance.deps = deps
        instance.seq = seq
        instance.is_noop = is_noop
        instance.status = COMMITTED
