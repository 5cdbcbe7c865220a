"""The acceptor: promises rounds and votes for values [Paxos Made Simple, 2.2; Lab: acceptor].

The examples in the comments have three nodes, so any two are a quorum. A and B are different values for one slot.
"""

from paxos_twisted.common.types import NO_ROUND, NodeId, Round, Slot
from paxos_twisted.consensus.multipaxos.messages import Accept, Learn, Prepare, Promise, Vote
from paxos_twisted.consensus.runs import RangeSet, RunMap


class Acceptor:
    """One node's promises and votes. The caller must persist them before it sends a handler's reply.

    For standalone use, only `handle_prepare` and `handle_accept` are needed.
    """

    def __init__(self, node: NodeId) -> None:
        self.node = node
        self.rnd: Round = NO_ROUND
        """The highest promised round, which applies to all slots. It never decreases, even across restarts."""
        self.votes: RunMap[Vote] = RunMap()
        """The latest vote for each slot from `first` onward."""
        self.first: Slot = 0
        """The first uncompacted slot. All earlier slots are decided."""
        self.corrupt_slots = RangeSet()
        """Slots whose votes are unreadable. They must not be reported, either as empty or with a guess."""
        self.unwritten_votes: list[Vote] = []
        """New votes, which the caller must persist and clear before it sends the Learn."""

    def handle_prepare(self, prepare: Prepare) -> Promise | None:
        """Promise a round higher than any seen, and report the votes from `prepare.slot` onward [rules 3, 7].

        Returns:
            The promise, or None if the round is not higher than `rnd` or a vote in that range is corrupt.
        """
        if prepare.crnd <= self.rnd:
            # Suppose that this node has promised round 7, whose leader found no votes and proposes B. If a delayed
            # Prepare lowered `rnd` to 5, this node could vote for A in round 5 and then for B in round 7. With the
            # votes of the two leaders, both values would be decided.
            return None
        if self.corrupt_slots.overlaps(prepare.slot, self.corrupt_slots.last + 1):
            # Suppose that A was decided with the votes of this node and node 2, and that this node can no longer read
            # its vote. If it promised anyway, node 3 would have a quorum in which no vote for A appears, and could
            # decide B. Abstaining makes node 3 wait for node 2, which still has its vote [rule 52].
            return None
        self.rnd = prepare.crnd
        # Votes for slots that this node knows to be decided are included. The candidate may have missed the decision,
        # and would take a slot without votes to be free for a new value. Compacted votes cannot be included, so `first`
        # tells the candidate where the report begins.
        votes = tuple(self.votes.slice(prepare.slot, self.votes.stop)) if prepare.slot < self.votes.stop else ()
        return Promise(prepare.sender, self.node, self.rnd, votes, self.first)

    def handle_accept(self, accept: Accept) -> Learn | None:
        """Vote unless a higher round has been promised. The vote also raises the promised round [rule 4].

        Returns:
            The vote, or None if the round is lower than `rnd` or all of the slots are compacted.
        """
        if accept.rnd < self.rnd:
            # Suppose that this node has promised round 7 and reported no vote, so the leader of round 7 is free to
            # propose B. A late vote for A in round 5 could complete a quorum for A that this leader never hears of. It
            # would go on to decide B, and a write that was acknowledged as A would be lost.
            return None
        stop = accept.slot + accept.count
        if accept.slot < self.first:
            if stop <= self.first:
                return None
            accept = accept.split(self.first)[1]
        assert accept.rnd >= self.rnd
        # A node can receive an Accept without the Prepare of its round. Suppose that node 3 misses the Prepare of
        # round 7, but decides B in that round together with node 2. If its `rnd` stayed at 5, a delayed Accept from
        # round 5 would replace that vote with one for A. A later leader that hears from nodes 1 and 3 would find only
        # A, and would overwrite B.
        self.rnd = accept.rnd
        existing = self.votes.get(accept.slot)
        if existing is None or existing.vrnd != accept.rnd or existing.count != accept.count:
            vote = Vote(accept.slot, accept.rnd, accept.values, accept.count)
            self.votes.put(vote)
            self.unwritten_votes.append(vote)
            if self.corrupt_slots:
                # Every lost vote had a round <= rnd, so this vote supersedes it in future promises.
                self.corrupt_slots.remove(accept.slot, stop)
        else:
            assert existing.vval == accept.values, f"two values in slot {accept.slot}, round {accept.rnd}"
        return Learn(self.node, accept.slot, accept.rnd, accept.values, accept.count)

    def has_voted_since(self, slot: Slot, count: int, rnd: Round) -> bool:
        """Return whether all `count` slots starting at `slot` have a vote in round `rnd` or higher."""
        vote = self.votes.get(slot)
        if vote is not None and vote.count == count:
            return vote.vrnd >= rnd
        stop = slot + count
        return self.votes.covers(slot, stop) and all(vote.vrnd >= rnd for vote in self.votes.slice(slot, stop))

    def truncate(self, first: Slot) -> None:
        """Discard the votes below `first`, which must all be for decided slots."""
        if first > self.first:
            self.first = first
            self.votes.drop_below(first)
            self.corrupt_slots.remove(0, first)

    def mark_repaired(self, start: Slot, stop: Slot) -> None:
        """Clear the corruption in `[start, stop)`, now that the decided values of all slots below `stop` are known.

        The votes themselves remain lost. If a promise reported these slots as empty, a lagging candidate could propose
        new values for them, so they are reported as compacted instead.
        """
        corrupt_ends = [min(high, stop) for low, high in self.corrupt_slots if low < stop and start < high]
        if corrupt_ends:
            self.corrupt_slots.remove(start, stop)
            self.truncate(corrupt_ends[-1])
