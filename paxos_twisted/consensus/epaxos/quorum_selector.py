"""Thrifty quorum selection: the responsive replicas with the lowest round-trip times [rule 68].

Any choice is safe, and it may differ for each message, because recovery makes no assumption about the members of a fast
quorum. See `paxos_twisted.consensus.epaxos.recovery`.

A failed replica must not cost every command a timeout. Peers that are disconnected or cannot vote are excluded. A peer
that times out for another reason, such as a pause, power loss or slow disk, is deprioritized for long enough that the
failure detector can react.
"""

from collections.abc import Set

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.epaxos.quorums import fast_quorum, next_replicas, slow_quorum
from paxos_twisted.consensus.rtt import RttEstimator
from paxos_twisted.consensus.voters import VoterTracker

TIMEOUT_PENALTY_MS = 5000
"""Time for which a peer is deprioritized after a timeout.

A peer with a slow disk is never suspected, so it costs one timeout per period. A needless penalty only causes a
different peer to be selected.
"""


class QuorumSelector:
    """Selector of the peers that receive PreAccept and Accept messages.

    Args:
        members: Node IDs by replica index.
        replica_index: This replica's index.
        voters: Knows which nodes can vote.
        links_up: A live view of the connected peers.
        is_thrifty: Whether to select only as many peers as a quorum requires.
        rtt: The estimator that ranks the peers, or None to use ring order.
    """

    def __init__(
        self,
        members: tuple[NodeId, ...],
        replica_index: int,
        voters: VoterTracker,
        links_up: Set[NodeId],
        *,
        is_thrifty: bool,
        rtt: RttEstimator | None = None,
    ) -> None:
        self._links_up = links_up
        self._n = len(members)
        self._peers = tuple(members[replica] for replica in next_replicas(replica_index, self._n))
        self._rtt = rtt
        self._voters = voters
        self._is_thrifty = is_thrifty
        self._penalized_until_ms: dict[NodeId, int] = {}

    def on_timeout(self, node: NodeId, now_ms: int) -> None:
        """Deprioritize a peer that did not reply in time."""
        self._penalized_until_ms[node] = now_ms + TIMEOUT_PENALTY_MS

    def on_connected(self, node: NodeId) -> None:
        """Clear the penalty of a peer that has reconnected."""
        self._penalized_until_ms.pop(node, None)

    def select_fast_quorum(self, now_ms: int) -> tuple[NodeId, ...]:
        """Return the recipients of a PreAccept."""
        return self._choose(fast_quorum(self._n), now_ms)

    def select_slow_quorum(self, now_ms: int) -> tuple[NodeId, ...]:
        """Return the recipients of an Accept."""
        return self._choose(slow_quorum(self._n), now_ms)

    def responsive_peers(self, now_ms: int) -> tuple[NodeId, ...]:
        """Return the reachable peers that have not timed out recently, in order of preference."""
        return tuple(node for node in self._reachable_peers() if now_ms >= self._penalized_until_ms.get(node, 0))

    def _choose(self, quorum: int, now_ms: int) -> tuple[NodeId, ...]:
        responsive_peers = self.responsive_peers(now_ms)
        peer_count = quorum - 1
        if len(responsive_peers) >= peer_count:
            return responsive_peers[:peer_count] if self._is_thrifty else responsive_peers
        return (*responsive_peers, *(node for node in self._reachable_peers() if node not in responsive_peers))[
            :peer_count
        ]

    def _reachable_peers(self) -> list[NodeId]:
        peers = self._peers if self._rtt is None else self._rtt.ranking
        return [node for node in peers if node in self._links_up and self._voters.can_vote(node)]
