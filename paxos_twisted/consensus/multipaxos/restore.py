"""Reconstruction of the promised round, votes and decided slots from the log after a restart.

The other nodes act on what this node has sent, so a restart must not take any of it back. Suppose that nodes 1 and 2 of
three have decided the value A. If node 2 restarted without its vote, it could form a quorum with node 3 that finds the
slot empty and decides B. If it restarted without its promise, it could vote in an old round, and help to decide a value
that the new leader's phase 1 did not see [rules 3, 4].
"""

from collections.abc import Sequence

import msgspec

from paxos_twisted.common.types import NO_ROUND, NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.base.replay import collect_decided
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
from paxos_twisted.consensus.runs import RangeSet, RunMap


class RecoveredPaxosLog(msgspec.Struct):
    """The state recovered from a node's log."""

    acceptor: Acceptor
    decided: list[DecidedRun]
    """The contiguous decided runs after the snapshot, which must be replayed."""
    adu: Slot


def restore(
    node: NodeId, entries: Sequence[LogRecord], lost: Sequence[RecordHeader], snapshot: Slot, applied: Slot
) -> RecoveredPaxosLog:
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
                # A vote is also a promise, and a node that missed the Prepare has no other record of that round. If
                # `rnd` came back lower, a delayed Accept from an earlier round could replace this vote.
                acceptor.rnd = max(acceptor.rnd, rnd)
                acceptor.votes.put(Vote(slot, rnd, values, count))
                recorded_adu = max(recorded_adu, adu)
            case DecisionRecord(slot=slot, count=count, values=values):
                chosen.put(DecidedRun(slot, count, values))
            case AduRecord(adu=adu):
                recorded_adu = max(recorded_adu, adu)
    unreadable = RangeSet()  # Slots whose decided value may have been in a corrupt record.
    for header in lost:
        # The promise may have been sent before its record was damaged, and a leader may still rely on it. Skipping the
        # record would let this node vote in a round that it has promised to reject.
        acceptor.rnd = max(acceptor.rnd, header.rnd)
        stop = header.slot + header.count
        if header.slot < 0 or stop <= snapshot + 1:
            continue
        if header.rnd == NO_ROUND or not acceptor.has_voted_since(header.slot, header.count, header.rnd):
            # Suppose that this node voted for A in round 5, and that the corrupt record held B, either as a decision or
            # as a vote in round 7. `recorded_adu` says that the slot is decided, and the latest readable vote is for A.
            # Replaying that vote would apply A here, while the other nodes have applied B.
            unreadable.add(header.slot, stop)
        if header.rnd != NO_ROUND and not acceptor.has_voted_since(header.slot, header.count, header.rnd):
            # The lost vote may have completed a quorum. A promise that reported an older vote or none in its place
            # would let a new leader overwrite the decided value, so the acceptor abstains [rule 52].
            acceptor.corrupt_slots.add(header.slot, stop)
    # The records of the votes up to the snapshot may have been deleted. Unless promises report those slots as
    # compacted, a lagging candidate would take them to be empty and propose new values for them [rule 7].
    acceptor.truncate(snapshot + 1)
    decided: list[DecidedRun] = []
    adu = applied
    if applied == snapshot:
        decided = collect_decided(applied, recorded_adu, acceptor.votes, chosen, unreadable, lambda vote: vote.vval)
        if decided:
            adu = decided[-1].slot + decided[-1].count - 1
    if adu > NO_SLOT:
        acceptor.mark_repaired(0, adu + 1)
    return RecoveredPaxosLog(acceptor, decided, adu)
