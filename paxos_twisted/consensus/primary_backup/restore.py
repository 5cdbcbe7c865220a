"""Reconstruction of the command log, entered view and view log after a restart.

Replay relies on one invariant. Each slot up to a recorded `adu` is in the snapshot or in a `DecisionRecord`, or else it
was committed in a view that is no later than the entered one, and its latest `AppendRecord` holds the committed value.
No later record can change that value, because the primaries of the entered view and of all later ones store it too.
"""

from collections.abc import Sequence

import msgspec

from paxos_twisted.common.types import NO_SLOT, Slot
from paxos_twisted.consensus.base.replay import collect_decided
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.consensus.primary_backup.log import LogEntry, ReplicaLog
from paxos_twisted.consensus.primary_backup.view import View
from paxos_twisted.consensus.records import (
    AduRecord,
    AppendRecord,
    DecisionRecord,
    LogRecord,
    PromiseRecord,
    ViewEnteredRecord,
    ViewLogRecord,
    ViewSnapshotRecord,
    VoteRecord,
)
from paxos_twisted.consensus.runs import RangeSet, RunMap


class RecoveredBackupLog(msgspec.Struct):
    """The state recovered from a node's log."""

    log: ReplicaLog
    decided: list[DecidedRun]
    """The contiguous committed runs after the snapshot, which must be replayed."""
    entered_view: View | None
    """The last view that the node entered, if any."""
    lineage: list[tuple[int, Slot]]
    """The `(view number, stop)` of each view that the node entered."""
    view_snapshot: ViewSnapshotRecord | None
    """The latest snapshot of the view log, if any."""
    view_records: list[LogRecord]
    """The records from which the embedded Multi-Paxos instance is restored."""


def restore(entries: Sequence[LogRecord], snapshot: Slot) -> RecoveredBackupLog:
    """Rebuild a node's state from its log. See `StoredState` for the arguments."""
    appended: RunMap[LogEntry] = RunMap()
    chosen: RunMap[DecidedRun] = RunMap()
    recorded_adu = NO_SLOT
    entered_view: View | None = None
    lineage: list[tuple[int, Slot]] = []
    view_snapshot: ViewSnapshotRecord | None = None
    view_records: list[LogRecord] = []
    for record in entries:
        match record:
            case AppendRecord(view_number=view_number, slot=slot, count=count, values=values, adu=adu):
                appended.put(LogEntry(slot, view_number, values, count))
                recorded_adu = max(recorded_adu, adu)
            case DecisionRecord(slot=slot, count=count, values=values):
                # This record is written only when all earlier slots are committed, so it also advances adu.
                chosen.put(DecidedRun(slot, count, values))
                recorded_adu = max(recorded_adu, slot + count - 1)
            case AduRecord(adu=adu):
                recorded_adu = max(recorded_adu, adu)
            case ViewEnteredRecord(view_number=view_number, members=members, nonce=nonce, stop=stop):
                entered_view = View(view_number, members, nonce)
                if stop is not None:
                    lineage.append((view_number, stop))
                    if appended.stop > stop:
                        appended.remove(max(stop, recorded_adu + 1), max(appended.stop, recorded_adu + 1))
            case ViewLogRecord(record=inner):
                view_records.append(inner)
            case ViewSnapshotRecord():
                # Compaction may have deleted any of the earlier records, so the rest of them could be misleading.
                view_snapshot = record
                view_records = _unpack_view_snapshot(record)
            case _:
                pass
    log = ReplicaLog()
    decided = collect_decided(snapshot, recorded_adu, appended, chosen, RangeSet(), lambda entry: entry.body)
    log.first = snapshot + 1
    log.adu = snapshot + sum(run.count for run in decided)
    for run in decided:
        log.entries.put(LogEntry(run.slot, 0, run.body, run.count))
    if appended.stop > log.adu + 1:
        for entry in appended.slice(log.adu + 1, appended.stop):
            log.entries.put(entry)
    return RecoveredBackupLog(log, decided, entered_view, lineage, view_snapshot, view_records)


def _unpack_view_snapshot(snapshot: ViewSnapshotRecord) -> list[LogRecord]:
    """Return the promise and the votes in a snapshot of the view log as separate records."""
    votes = [VoteRecord(rnd, slot, count, body, snapshot.slot) for slot, count, rnd, body in snapshot.votes]
    return [PromiseRecord(snapshot.rnd), *votes]
