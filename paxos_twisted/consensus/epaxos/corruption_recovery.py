"""Recovery of an EPaxos replica that has lost votes to log corruption.

The replica abstains until the lost votes no longer matter. [rule 52] It does not vote, propose or recover instances, so
its peers treat it as crashed, which is always safe. It still fetches and executes commits. It can safely resume for the
following reasons:

1. A replica persists an instance before it sends a PreAccept or Prepare for it.
2. So once every peer has reported its highest known slots since this restart, no lost vote can be above them.
3. Once this replica and those peers have executed everything up to those slots, no vote on them can matter.
4. All later instances depend on those slots, so no interference is missed.
5. No peer has voted for a remaining local instance, but its PreAccept may still arrive. All later instances therefore
   depend on every local slot that may have been used, too.

All peers must be reachable at some point, because any of them may have requested a lost vote. A peer that is itself
abstaining cannot report, but it can have used a lost vote only before it restarted, and only as part of a quorum. The
reports of a majority therefore take its place, provided that they are made after it is known to abstain.
"""

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.epaxos.messages import UNKNOWN_SLOTS, Deps, HighestInstanceQuery, HighestInstanceReply
from paxos_twisted.consensus.epaxos.quorums import slow_quorum


class RecoveringState:
    """Collector of the highest slots known to each peer.

    Args:
        node: This node's ID.
        peers: The IDs of the other members.
        nonce: An ID for this restart. Replies from an earlier one may predate the lost votes.
        lost_votes: The number of lost records.
    """

    def __init__(self, node: NodeId, peers: tuple[NodeId, ...], nonce: int, lost_votes: int) -> None:
        self.lost_votes = lost_votes
        self.query = HighestInstanceQuery(node, nonce)
        """The query that every peer must reply to."""
        self.highest: dict[NodeId, Deps] = {}
        """The slots that each peer has reported in reply to `query`."""
        self._peers = peers
        self._abstainers: set[NodeId] = set()

    def on_reply(self, reply: HighestInstanceReply) -> bool:
        """Record a reply if its nonce matches, and return whether it did."""
        if reply.nonce != self.query.nonce:
            return False
        if reply.highest != UNKNOWN_SLOTS:
            # Every reply is a valid bound. Use the lowest, because a peer can forget a slot that was not durable.
            self.highest[reply.sender] = tuple(map(min, self.highest.get(reply.sender, reply.highest), reply.highest))
        elif reply.sender not in self._abstainers:
            self._abstainers.add(reply.sender)
            self.highest.clear()
            self.query = HighestInstanceQuery(self.query.sender, self.query.nonce + 1)
        return True

    @property
    def target(self) -> Deps | None:
        """The vector that this replica and the reporting peers must execute, or None until enough have replied."""
        has_majority = len(self.highest) >= slow_quorum(len(self._peers) + 1)
        if not has_majority or len(self.highest.keys() | self._abstainers) < len(self._peers):
            return None
        return tuple(map(max, *self.highest.values()))
