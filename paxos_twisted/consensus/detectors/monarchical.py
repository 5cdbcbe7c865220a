"""Monarchical leader detector, as in the course lab: the highest unsuspected ID leads.

Leadership moves as soon as a higher ID returns, so a flapping node causes repeated leader changes. The default policy
is therefore `paxos_twisted.consensus.multipaxos.election.StickyElection`.
[Cachin, Guerraoui, Rodrigues, algorithm 2.6]
"""

from collections.abc import Callable, Iterable

from paxos_twisted.common.types import NO_NODE, NodeId


class MonarchicalDetector:
    """Leader detector that notifies subscribers of each leader change. Negative IDs never lead."""

    def __init__(self, members: Iterable[NodeId]) -> None:
        self._members = tuple(sorted(member for member in members if member >= 0))
        self._suspected: set[NodeId] = set()
        self._subscribers: list[Callable[[NodeId], None]] = []
        self.leader = self._highest_unsuspected()
        """The highest unsuspected ID, or `NO_NODE` if all nodes are suspected."""

    def subscribe(self, callback: Callable[[NodeId], None]) -> None:
        """Call `callback(leader)` on every future leader change."""
        self._subscribers.append(callback)

    def suspect(self, node: NodeId) -> None:
        """Mark `node` as suspected and update the leader."""
        self._suspected.add(node)
        self._publish()

    def restore(self, node: NodeId) -> None:
        """Clear the suspicion of `node` and update the leader."""
        self._suspected.discard(node)
        self._publish()

    def _highest_unsuspected(self) -> NodeId:
        return max((node for node in self._members if node not in self._suspected), default=NO_NODE)

    def _publish(self) -> None:
        leader = self._highest_unsuspected()
        if leader != self.leader:
            self.leader = leader
            for callback in self._subscribers:
                callback(leader)
