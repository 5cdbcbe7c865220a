"""Reconstruction of the command log, entered view and view log after a restart."""

from collections.abc import Sequence

import msgspec

from paxos_twisted.common.types import NO_SLOT, Slot
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.consensus.primary_backup.log import Entry, HeldLog
from paxos_twisted.consensus.primary_backup.view import Epoch, View
from paxos_twisted.consensus.records import (
    Chosen,
    Entered,
    Header,
    Held,
    LogRecord,
    Promised,
    Reached,
    ViewKept,
    ViewLog,
    Voted,
    is_about_views,
    unview_header,
)
from paxos_twisted.consensus.runs import Ranges, RunMap

ENDLESS: Slot = 2**60
"""The `ViewEnteredRecord.stop` of a record that restates the current view without discarding entries."""


class Restored(msgspec.Struct):
    """The state recovered from a node's log."""

    log: HeldLog
    decided: list[DecidedRun]
    """The contiguous committed runs after the snapshot, which must be replayed."""
    entered: View | None
    """The last view that the node entered, if any."""
    lost_epoch: Epoch
    """The highest view number of a corrupt `ViewEnteredRecord`, or 0 if there is none."""
    lineage: list[tuple[int, Slot]]
    """The `(view number, stop)` of each view that the node entered."""
    view_kept: ViewKept | None
    """The latest snapshot of the view log, if any."""
    view_records: list[LogRecord]
    """The records from which the embedded Multi-Paxos instance is restored."""
    view_lost: list[Header]


def restore(entries: Sequence[LogRecord], lost: Sequence[Header], snapshot: Slot, applied: Slot) -> Restored:
    """Rebuild a node's state from its log. See `PrimaryBackup` for the arguments."""
    held: RunMap[Entry] = RunMap()
    chosen: RunMap[DecidedRun] = RunMap()
    mark = NO_SLOT
    entered: View | None = None
    lineage: list[tuple[int, Slot]] = []
    kept: ViewKept | None = None
    view_records: list[LogRecord] = []
    for record in entries:
        match record:
            case Held(epoch=epoch, slot=slot, count=count, values=values, adu=adu):
                held.put(Entry(slot, epoch, values, count))
                mark = max(mark, adu)
            case Chosen(slot=slot, count=count, values=values):
                # This record is written only when all earlier slots are committed, so it also advances adu.
                chosen.put(DecidedRun(slot, count, values))
                mark = max(mark, slot + count - 1)
            case Reached(adu=adu):
                mark = max(mark, adu)
            case Entered(epoch=epoch, members=members, nonce=nonce, stop=stop):
                if entered is None or epoch >= entered.epoch:
                    entered = View(epoch, members, nonce)
                if stop < ENDLESS:
                    lineage.append((epoch, stop))
                    if held.stop > stop:
                        held.remove(max(stop, mark + 1), max(held.stop, mark + 1))
            case ViewLog(record=inner):
                view_records.append(inner)
            case ViewKept():
                if kept is None or record.slot >= kept.slot:
                    kept = record
                view_records.append(Promised(record.rnd))
                view_records += [Voted(rnd, slot, count, body, record.slot) for slot, count, rnd, body in record.votes]
            case _:
                pass
    log = HeldLog()
    unknown = _unknown(held, lost, snapshot)
    decided: list[DecidedRun] = []
    log.adu = applied
    log.first = applied + 1
    if applied == snapshot:
        decided = _decided_after(applied, mark, held, chosen, unknown)
        if decided:
            log.adu = decided[-1].slot + decided[-1].count - 1
    for run in decided:
        log.entries.put(Entry(run.slot, 0, run.body, run.count))
    if held.stop > log.adu + 1:
        for entry in held.within(log.adu + 1, held.stop):
            log.entries.put(entry)
    if applied != snapshot:
        unknown.add(0, snapshot + 1)  # The snapshot must be fetched from a peer.
    for begin, stop in unknown:
        start = max(begin, log.adu + 1)
        if start < stop:
            # Any readable entries in this range may be older than the corrupt ones.
            log.entries.remove(start, stop)
            log.damaged.add(start, stop)
    return Restored(
        log=log,
        decided=decided,
        entered=entered,
        lost_epoch=max([0, *(header.rnd for header in lost if header.slot == NO_SLOT)]),
        lineage=lineage,
        view_kept=kept,
        view_records=view_records,
        view_lost=[unview_header(header) for header in lost if is_about_views(header)],
    )


def _unknown(held: RunMap[Entry], lost: Sequence[Header], snapshot: Slot) -> Ranges:
    """Return the slots after the snapshot that have a corrupt record and no readable one that supersedes it."""
    unknown = Ranges()
    for header in lost:
        stop = header.slot + header.count
        if is_about_views(header) or not header.count or stop <= snapshot + 1:
            continue
        slot = max(header.slot, snapshot + 1)
        while slot < stop:
            entry = held.at(slot)
            if entry is None:
                end = held.holes(slot, stop)[0][1]
                unknown.add(slot, end)
            else:
                end = min(entry.stop, stop)
                # A slot's view number only increases. A catch-up record has none, so it may be the latest.
                if entry.epoch < header.rnd or header.rnd < 0:
                    unknown.add(slot, end)
            slot = end
    return unknown


def _decided_after(
    applied: Slot, mark: Slot, held: RunMap[Entry], chosen: RunMap[DecidedRun], unknown: Ranges
) -> list[DecidedRun]:
    """Return the committed runs in `(applied, recorded_adu]` up to the first gap, preferring catch-up records."""
    decided: list[DecidedRun] = []
    slot = applied + 1
    while slot <= mark:
        run = chosen.at(slot)
        if run is not None:
            run = chosen.within(slot, min(run.slot + run.count, mark + 1))[0]
        else:
            entry = held.at(slot)
            if entry is None or slot in unknown:
                break
            stop = min(entry.stop, mark + 1)
            stop = chosen.holes(slot, stop)[0][1]
            stop = unknown.missing(slot, stop)[0][1]
            entry = held.within(slot, stop)[0]
            run = DecidedRun(entry.slot, entry.count, entry.body)
        decided.append(run)
        slot = run.slot + run.count
    return decided
