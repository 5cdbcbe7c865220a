"""Reconstruction of the promised round, votes and decided slots from the log after a restart."""

from collections.abc import Sequence

import msgspec

from paxos_twisted.common.types import NO_ROUND, NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.consensus.multipaxos.acceptor import Acceptor
from paxos_twisted.consensus.multipaxos.messages import Vote
from paxos_twisted.consensus.records import (
    AduRecord,
    DecisionRecord,
    LogRecord,
    PromiseRecord,
    RecordHeader,
    VoteRecord,
)
from paxos_twisted.consensus.replay import collect_decided
from paxos_twisted.consensus.runs import RangeSet, RunMap


class RecoveredState(msgspec.Struct):
    """The state recovered from a node's log."""

    acceptor: Acceptor
    decided: list[DecidedRun]
    """The contiguous decided runs after the snapshot, which must be replayed."""
    adu: Slot


def restore(
    node: NodeId, entries: Sequence[LogRecord], lost: Sequence[RecordHeader], snapshot: Slot, applied: Slot
) -> RecoveredState:
    """Rebuild a node's state from its log.

    Args:
        node: This node's ID.
        entries: The readable records, in write order.
        lost: The headers of corrupt records.
        snapshot: The slot of the durable snapshot, or `NO_SLOT`. Votes up to it may be compacted.
        applied: The same as `snapshot`, or `NO_SLOT` if the snapshot is unreadable and must come from a peer.
    """
    acceptor = Acceptor(node)
    chosen: RunMap[DecidedRun] = RunMap()
    recorded_adu = NO_SLOT
    for entry in entries:
        match entry:
            case PromiseRecord(rnd=rnd):
                acceptor.rnd = max(acceptor.rnd, rnd)
            case VoteRecord(rnd=rnd, slot=slot, count=count, values=values, adu=adu):
                acceptor.rnd = max(acceptor.rnd, rnd)
                acceptor.votes.put(Vote(slot, rnd, values, count))
                recorded_adu = max(recorded_adu, adu)
            case DecisionRecord(slot=slot, count=count, values=values):
                chosen.put(DecidedRun(slot, count, values))
            case AduRecord(adu=adu):
                recorded_adu = max(recorded_adu, adu)
    unreadable = RangeSet()  # Slots whose decided value may have been in a corrupt record.
    for header in lost:
        acceptor.rnd = max(acceptor.rnd, header.rnd)
        stop = header.slot + header.count
        if header.slot < 0 or stop <= snapshot + 1:
            continue
        if header.rnd == NO_ROUND or not acceptor.has_voted_since(header.slot, header.count, header.rnd):
            unreadable.add(header.slot, stop)
        if header.rnd != NO_ROUND and not acceptor.has_voted_since(header.slot, header.count, header.rnd):
            acceptor.corrupt_slots.add(header.slot, stop)
    acceptor.truncate(snapshot + 1)
    decided: list[DecidedRun] = []
    adu = applied
    if applied == snapshot:
        decided = collect_decided(applied, recorded_adu, acceptor.votes, chosen, unreadable, lambda vote: vote.vval)
        if decided:
            adu = decided[-1].slot + decided[-1].count - 1
    if adu > NO_SLOT:
        acceptor.mark_repaired(0, adu + 1)
    return RecoveredState(acceptor, decided, adu)
