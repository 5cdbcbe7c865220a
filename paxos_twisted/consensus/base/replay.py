"""Reconstruction of the decided prefix after a restart, for engines with a totally ordered log."""

from collections.abc import Callable

from paxos_twisted.common.types import Slot
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.consensus.runs import RangeSet, Run, RunMap


def collect_decided[RunT: Run](
    applied: Slot,
    recorded_adu: Slot,
    votes: RunMap[RunT],
    chosen: RunMap[DecidedRun],
    unreadable: RangeSet,
    get_body: Callable[[RunT], bytes],
) -> list[DecidedRun]:
    """Return the decided runs in `(applied, recorded_adu]`, stopping at the first gap.

    A `DecisionRecord` takes precedence over any vote, because a delayed message from a lower round can cause a later
    vote for a different value.

    Args:
        applied: The last slot that the loaded state includes.
        recorded_adu: The highest `adu` in the log.
        votes: The latest values that this node accepted from a leader.
        chosen: The values from decision records.
        unreadable: The slots whose latest value may have been in a corrupt record.
        get_body: A function that returns the commands of a vote.
    """
    decided: list[DecidedRun] = []
    slot = applied + 1
    # A vote beyond `recorded_adu` may have been this node's alone, and a later round may have decided another value.
    while slot <= recorded_adu:
        run = chosen.find(slot)
        if run is not None:
            run = chosen.slice(slot, min(run.slot + run.count, recorded_adu + 1))[0]
        else:
            vote = votes.find(slot)
            # Suppose that this node voted for x in round 1 and for y in round 2, which decided y. If the second record
            # is corrupt, the latest readable vote is x, and replaying it would apply a command that was never decided.
            if vote is None or slot in unreadable:
                break
            stop = min(vote.slot + vote.count, recorded_adu + 1)
            # The vote may extend into slots that have a decision or a corrupt record, where its values can be wrong.
            stop = chosen.gaps(slot, stop)[0][1]
            stop = unreadable.missing(slot, stop)[0][1]
            vote = votes.slice(slot, stop)[0]
            run = DecidedRun(vote.slot, vote.count, get_body(vote))
        decided.append(run)
        slot = run.slot + run.count
    return decided
