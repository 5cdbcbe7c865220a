"""The acceptor: promises rounds and votes for values. [Paxos Made Simple, 2.2; Lab: acceptor]"""

from paxos_twisted.common.types import NO_ROUND, NodeId, Round, Slot
from paxos_twisted.consensus.multipaxos.messages import Accept, Learn, Prepare, Promise, Vote
from paxos_twisted.consensus.runs import Ranges, RunMap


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
        self.silent = Ranges()
        """Slots whose votes are unreadable. They must not be reported, either as empty or with a guess."""
        self.fresh: list[Vote] = []
        """New votes, which the caller must persist and clear before it sends the Learn."""

    def handle_prepare(self, prepare: Prepare) -> Promise | None:
        """Promise a round higher than any seen, and report the votes from `prepare.slot` onward.

        Returns:
            The promise, or None if the round is not higher than `rnd` or a vote in that range is corrupt.
        """
        if prepare.crnd <= self.rnd:
            return None
        if self.silent.overlaps(prepare.slot, self.silent.last + 1):
            return None
        self.rnd = prepare.crnd
        votes = tuple(self.votes.within(prepare.slot, self.votes.stop)) if prepare.slot < self.votes.stop else ()
        return Promise(prepare.sender, self.node, self.rnd, votes, self.first)

    def handle_accept(self, accept: Accept) -> Learn | None:
        """Vote unless a higher round has been promised. The vote also raises the promised round.

        Returns:
            The vote, or None if the round is lower than `rnd` or all of the slots are compacted.
        """
        if accept.rnd < self.rnd:
            return None
        stop = accept.slot + accept.count
        if accept.slot < self.first:
            if stop <= self.first:
                return None
            accept = accept.cut(self.first)[1]
        assert accept.rnd >= self.rnd
        self.rnd = accept.rnd
        known = self.votes.get(accept.slot)
        if known is None or known.vrnd != accept.rnd or known.count != accept.count:
            vote = Vote(accept.slot, accept.rnd, accept.values, accept.count)
            self.votes.put(vote)
            self.fresh.append(vote)
            if self.silent:
                # Every lost vote had a round <= rnd, so this vote supersedes it in future promises.
                self.silent.remove(accept.slot, stop)
        else:
            assert known.vval == accept.values, f"two values in slot {accept.slot}, round {accept.rnd}"
        return Learn(self.node, accept.slot, accept.rnd, accept.values, accept.count)

    def voted_since(self, slot: Slot, count: int, rnd: Round) -> bool:
        """Return whether all `count` slots starting at `slot` have a vote in round `rnd` or higher."""
        vote = self.votes.get(slot)
        if vote is not None and vote.count == count:
            return vote.vrnd >= rnd
        stop = slot + count
        return self.votes.covers(slot, stop) and all(vote.vrnd >= rnd for vote in self.votes.within(slot, stop))

    def truncate(self, first: Slot) -> None:
        """Discard the votes below `first`, which must all be for decided slots."""
        if first > self.first:
            self.first = first
            self.votes.drop_below(first)
            self.silent.remove(0, first)

    def forget_loss(self, start: Slot, stop: Slot) -> None:
        """Clear the corruption in `[start, stop)`, now that the decided values of all slots below `stop` are known.

        The votes themselves remain lost. If a promise reported these slots as empty, a lagging candidate could propose
        new values for them, so they are reported as compacted instead.
        """
        lost = [min(b, stop) for a, b in self.silent if a < stop and start < b]
        if lost:
            self.silent.remove(start, stop)
            self.truncate(lost[-1])
