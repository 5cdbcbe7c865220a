"""Whom an own instance asks first: the next replicas in the order of numbers that are likely to answer.
[rule 68]

A replica that is down must not cost every command a time-out. Whoever is suspected, or has no connection to us, is left
out at once. Whoever lets a question go unanswered without either (it is frozen, its machine has lost power, its disk is
slow) comes last for a while: by the end of it the failure detector has its say.
"""

from collections.abc import Set

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.detectors.failure import FailureDetector
from paxos_twisted.consensus.epaxos.quorums import fast_quorum, next_replicas, slow_quorum

SILENT_MS = 5000
"""So long somebody comes last who has left a question unanswered. A replica with a slow disk, which the failure
detector never suspects, costs one time-out in this time; a lost message costs nothing but a choice less near."""


class Choice:
    """Chooses among the other replicas.

    Args:
        members: the node of each replica number.
        me: this replica's number.
        links_up: to whom the transport has a connection. What is sent to others is lost.
        is_thrifty: ask no more than a quorum needs.
    """

    def __init__(
        self,
        members: tuple[NodeId, ...],
        me: int,
        detector: FailureDetector,
        links_up: Set[NodeId],
        *,
        is_thrifty: bool,
    ) -> None:
        self._links_up = links_up
        self._n = len(members)
        self._others = tuple(members[replica] for replica in next_replicas(me, self._n))
        self._detector = detector
        self._is_thrifty = is_thrifty
        self._silent_until_ms: dict[NodeId, int] = {}

    def on_silent(self, node: NodeId, now_ms: int) -> None:
        """`node` has not answered in time."""
        self._silent_until_ms[node] = now_ms + SILENT_MS

    def on_connected(self, node: NodeId) -> None:
        """A new connection begins without blame."""
        self._silent_until_ms.pop(node, None)

    def for_pre_accept(self, now_ms: int) -> tuple[NodeId, ...]:
        """Who gets a PreAccept: `thrifty_peers`, when all are well."""
        return self._choose(fast_quorum(self._n), now_ms)

    def for_accept(self, now_ms: int) -> tuple[NodeId, ...]:
        """Who gets an Accept."""
        return self._choose(slow_quorum(self._n), now_ms)

    def prompt(self, now_ms: int) -> tuple[NodeId, ...]:
        """All who are likely to answer in time, the next ones first."""
        return tuple(node for node in self._reachable() if now_ms >= self._silent_until_ms.get(node, 0))

    def _choose(self, quorum: int, now_ms: int) -> tuple[NodeId, ...]:
        prompt = self.prompt(now_ms)
        needed = quorum - 1
        if len(prompt) >= needed:
            return prompt[:needed] if self._is_thrifty else prompt
        return (*prompt, *(node for node in self._reachable() if node not in prompt))[:needed]

    def _reachable(self) -> list[NodeId]:
        return [node for node in self._others if node in self._links_up and node not in self._detector.suspected]
