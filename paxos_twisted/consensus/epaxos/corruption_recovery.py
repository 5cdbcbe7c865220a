"""A replica that cannot read all that it had answered keeps silent until none of it matters any more.
[rule 52]

To the others it is a replica that is down, and those are allowed for at any time: it answers nothing, begins nothing
and recovers nothing. But it listens, asks for decisions and executes them. When may it speak again?

1. Whoever asks something about an instance has that instance on disk before (a PreAccept leaves when the owner's record
   is durable, a Prepare when the ballot is).
2. So once every other replica has told, since this start, how far it has heard of instances, this one was never asked
   about anything above the highest of that. (A replica that keeps silent itself does not tell.)
3. When all replicas have executed everything up to there, no vote for any of it can matter.
4. From then on whatever this replica is asked about depends on all of that, so no interference is forgotten either.
5. What is left are instances of its own of which no other has heard. They have one vote and cannot be decided: whoever
   recovers one finds a no-op.

It needs all others, for a moment: anybody may be the one who had asked.
"""

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.epaxos.messages import Census, CensusReply, Deps


class Silence:
    """Finds out what the others have heard of.

    Args:
        nonce: names this start; an answer to an earlier one may be older than what was answered since.
    """

    def __init__(self, node: NodeId, others: tuple[NodeId, ...], nonce: int) -> None:
        self.census = Census(node, nonce)
        """The question that all others must answer."""
        self._others = others
        self._highest: dict[NodeId, Deps] = {}

    def on_reply(self, reply: CensusReply) -> bool:
        """Take an answer. Returns whether it is one to this start's question."""
        if reply.nonce != self.census.nonce:
            return False
        self._highest.setdefault(reply.sender, reply.highest)
        return True

    @property
    def goal(self) -> Deps | None:
        """What all must have executed; None: not all have answered."""
        if len(self._highest) < len(self._others):
            return None
        return tuple(map(max, *self._highest.values()))
