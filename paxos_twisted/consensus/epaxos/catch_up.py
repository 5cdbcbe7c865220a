"""Catch-up for a lagging EPaxos replica, which fetches missed commits from one peer at a time.

The next request is sent as soon as the previous reply is durable. [rule 76] ::

    missed ──> FetchCommits ──> Commits ──> reply complete and durable ──> FetchCommits ...
                    └──> timeout: back off and try another peer

A reply is limited to `Limits.catch_up_bytes`. It has no end marker, so both sides count its size in the same way.
"""

from paxos_twisted.common.limits import EPAXOS_ASK_RANGES_MAX
from paxos_twisted.common.types import NO_NODE, NodeId, Slot
from paxos_twisted.consensus.epaxos.gossip import Gossip
from paxos_twisted.consensus.epaxos.instance import InstanceId
from paxos_twisted.consensus.epaxos.messages import Commit

PATIENCE_GROWTH_MAX = 8
"""Maximum retry backoff, as a multiple of the base timeout."""

STRIDE = 16
"""Slots requested from each instance log in turn. Interleaving lets commits execute as they arrive."""

Ranges = list[tuple[int, Slot, Slot]]
"""Tuples of `(replica, start, stop)`, as in `FetchCommits`."""


class Answer:
    """Running size of a catch-up reply, measured against its limit."""

    __slots__ = ("bytes_max", "size")

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.size = 0

    def add(self, commit: Commit) -> None:
        """Count a commit's body and a fixed overhead."""
        self.size += len(commit.body or b"") + 64

    @property
    def is_full(self) -> bool:
        """Whether the reply has exceeded its size limit."""
        return self.size > self.bytes_max


class CatchUp:
    """Tracker for the single in-flight catch-up request.

    Args:
        gossip: The peers' execution progress.
        timeout_ms: The base time without a reply after which a request is retried.
        bytes_max: The size limit of one reply.
    """

    def __init__(self, gossip: Gossip, patience_ms: int, bytes_max: int) -> None:
        self.is_going = False
        """Whether catch-up is in progress, so that instances executed by peers are fetched without a grace period."""
        self._gossip = gossip
        self._patience_ms = self._wait_ms = patience_ms
        self._wait_max_ms = PATIENCE_GROWTH_MAX * patience_ms
        self._node: NodeId = NO_NODE
        self._wanted: set[InstanceId] = set()
        self._answer = Answer(bytes_max)
        self._asked_ms = self._heard_ms = 0

    def next_question(
        self, missed: list[InstanceId], now_ms: int, connected: frozenset[NodeId]
    ) -> tuple[NodeId, Ranges] | None:
        """Select a peer and the instances to request from it.

        Args:
            missed: Locally uncommitted instances that a connected peer has executed.
            now_ms: The engine time.
            connected: The unsuspected peers.

        Returns:
            The peer and ranges, or None if nothing is missing or a reply is still expected.
        """
        if not missed:
            self.is_going = False
            self._wanted.clear()
            return None
        others = connected
        if self._wanted:
            if self._node in connected and now_ms - self._heard_ms < self._wait_ms:
                return None
            self._wait_ms = min(2 * self._wait_ms, self._wait_max_ms)
            others = connected - {self._node}
        executed = self._gossip.grid.executed
        missed = sorted(missed, key=lambda one: ((one[1] - executed[one[0]]) // STRIDE, one))
        node = self._gossip.who_has(*missed[0], others) or self._gossip.who_has(*missed[0], connected)
        assert node is not None
        has = self._gossip.executed[node]
        ranges: Ranges = []
        asked = [one for one in missed if one[1] <= has[one[0]] and self._gossip.can_tell(node, *one)] or missed[:1]
        self._wanted = {one for one in asked if add_to(ranges, one)}
        self._node, self._answer = node, Answer(self._answer.bytes_max)
        self._asked_ms = self._heard_ms = now_ms
        return node, ranges

    def on_forgotten(self, node: NodeId) -> None:
        """Cancel the request to `node`, which has compacted some of the instances."""
        if node == self._node:
            self._wanted.clear()

    def is_awaited(self, commit: Commit) -> bool:
        """Return whether `commit` is part of the expected reply."""
        return commit.sender == self._node and (commit.replica, commit.slot) in self._wanted and commit.body is not None

    def on_answer(self, commit: Commit, now_ms: int) -> bool:
        """Record an awaited commit and return whether the reply is complete."""
        self._wanted.discard((commit.replica, commit.slot))
        self._answer.add(commit)
        self._heard_ms = now_ms
        if self._wanted and not self._answer.is_full:
            return False
        # Adapt the timeout to slow links, where an early retry would only duplicate the reply.
        self._wait_ms = min(max(2 * (now_ms - self._asked_ms), self._patience_ms), self._wait_max_ms)
        self._wanted.clear()
        self.is_going = True
        return True


def add_to(ranges: Ranges, instance: InstanceId) -> bool:
    """Append an instance to `ranges`. Return False if that would exceed the limit on ranges."""
    replica, slot = instance
    if ranges and ranges[-1][0] == replica and ranges[-1][2] == slot:
        ranges[-1] = (replica, ranges[-1][1], slot + 1)
    elif len(ranges) < EPAXOS_ASK_RANGES_MAX:
        ranges.append((replica, slot, slot + 1))
    else:
        return False
    return True
