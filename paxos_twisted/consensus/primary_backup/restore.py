"""Reconstruction of the command log, entered view and view log after a restart.

Replay relies on one invariant. Each slot up to a recorded `adu` is in the snapshot or in a `DecisionRecord`, or else it
was committed in a view that is no later than the entered one, and its latest `AppendRecord` holds the committed value.
No later record can change that value, because the primaries of the entered view and of all later ones store it too.
"""

from collections.abc import Sequence

import msgspec

from paxos_twisted.common.types import NO_SLOT, Slot
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.consensus.primary_backup.log import LogEntry, ReplicaLog
from paxos_twisted.consensus.primary_backup.view import View, ViewNumber
from paxos_twisted.consensus.records import (
    AduRecord,
    AppendRecord,
    DecisionRecord,
    LogRecord,
    PromiseRecord,
    RecordHeader,
    ViewEnteredRecord,
    ViewLogRecord,
    ViewSnapshotRecord,
    VoteRecord,
    decode_view_header,
    is_view_header,
)
from paxos_twisted.consensus.replay import collect_decided
from paxos_twisted.consensus.runs import RangeSet, RunMap

NO_TRUNCATION: Slot = 2**60
"""The `ViewEnteredRecord.stop` of a record that restates the current view without discarding entries."""


class RecoveredState(msgspec.Struct):
    """The state recovered from a node's log."""

    log: ReplicaLog
    decided: list[DecidedRun]
    """The contiguous committed runs after the snapshot, which must be replayed."""
    entered_view: View | None
    """The last view that the node entered, if any."""
    lost_view_number: ViewNumber
    """The highest view number of a corrupt `ViewEnteredRecord`, or 0 if there is none."""
    lineage: list[tuple[int, Slot]]
    """The `(view number, stop)` of each view that the node entered."""
    view_snapshot: ViewSnapshotRecord | None
    """The latest snapshot of the view log, if any."""
    view_records: list[LogRecord]
    """The records from which the embedded Multi-Paxos instance is restored."""
    lost_view_headers: list[RecordHeader]


def restore(
    entries: Sequence[LogRecord], lost: Sequence[RecordHeader], snapshot: Slot, applied: Slot
) -> RecoveredState:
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
                if entered_view is None or view_number >= entered_view.number:
                    entered_view = View(view_number, members, nonce)
                if stop < NO_TRUNCATION:
                    lineage.append((view_number, stop))
                    if appended.stop > stop:
                        appended.remove(max(stop, recorded_adu + 1), max(appended.stop, recorded_adu + 1))
            case ViewLogRecord(record=inner):
                view_records.append(inner)
            case ViewSnapshotRecord():
                # Compaction may have deleted any of the earlier records, so the rest of them could be misleading.
                view_snapshot, view_records = record, _unpack_view_snapshot(record)
            case _:
                pass
    log = ReplicaLog()
    unreadable = _find_unreadable_slots(appended, lost, snapshot)
    decided: list[DecidedRun] = []
    log.adu = applied
    log.first = applied + 1
    if applied == snapshot:
        decided = collect_decided(applied, recorded_adu, appended, chosen, unreadable, lambda entry: entry.body)
        if decided:
            log.adu = decided[-1].slot + decided[-1].count - 1
    for run in decided:
        log.entries.put(LogEntry(run.slot, 0, run.body, run.count))
    if appended.stop > log.adu + 1:
        for entry in appended.slice(log.adu + 1, appended.stop):
            log.entries.put(entry)
    if chosen.stop > log.adu + 1:  # Corruption has cut the replay short, but the node acknowledged these slots too.
        for run in chosen.slice(log.adu + 1, chosen.stop):
            log.entries.put(LogEntry(run.slot, 0, run.body, run.count))
    if applied != snapshot:
        unreadable.add(0, snapshot + 1)  # The snapshot must be fetched from a peer.
    for range_start, stop in unreadable:
        start = max(range_start, log.adu + 1)
        if start < stop:
            # Any readable entries in this range may be older than the corrupt ones.
            log.entries.remove(start, stop)
            log.corrupt_slots.add(start, stop)
    return RecoveredState(
        log=log,
        decided=decided,
        entered_view=entered_view,
        lost_view_number=max([0, *(header.rnd for header in lost if header.slot == NO_SLOT)]),
        lineage=lineage,
        view_snapshot=view_snapshot,
        view_records=view_records,
        lost_view_headers=_list_lost_view_headers(lost),
    )


def _unpack_view_snapshot(snapshot: ViewSnapshotRecord) -> list[LogRecord]:
    """Return the promise and the votes in a snapshot of the view log as separate records."""
    votes = [VoteRecord(rnd, slot, count, body, snapshot.slot) for slot, count, rnd, body in snapshot.votes]
    return [PromiseRecord(snapshot.rnd), *votes]


def _list_lost_view_headers(lost: Sequence[RecordHeader]) -> list[RecordHeader]:
    """Return the headers of the view log's corrupt records.

    A snapshot's header looks like that of a vote from slot 0 onward, but the snapshot also held decisions. Each such
    header therefore counts as a lost decision as well, so that the votes which it overruled are not taken for decided.
    """
    headers = [decode_view_header(header) for header in lost if is_view_header(header)]
    return headers + [RecordHeader(0, header.count) for header in headers if header.slot == 0]


def _find_unreadable_slots(appended: RunMap[LogEntry], lost: Sequence[RecordHeader], snapshot: Slot) -> RangeSet:
    """Return the slots after the snapshot that have a corrupt record and no readable one that supersedes it."""
    unreadable = RangeSet()
    for header in lost:
        stop = header.slot + header.count
        if is_view_header(header) or not header.count or stop <= snapshot + 1:
            continue
        slot = max(header.slot, snapshot + 1)
        while slot < stop:
            entry = appended.find(slot)
            if entry is None:
                end = appended.gaps(slot, stop)[0][1]
                unreadable.add(slot, end)
            else:
                end = min(entry.stop, stop)
                # A slot's view number only increases. A catch-up record has none, so it may be the latest.
                if entry.view_number < header.rnd or header.rnd < 0:
                    unreadable.add(slot, end)
            slot = end
    return unreadable
