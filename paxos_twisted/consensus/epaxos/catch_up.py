"""Catch-up for a lagging EPaxos replica, which fetches missed commits from one peer at a time.

The next request is sent as soon as the previous reply is durable. [rule 76] ::

    missed ──> FetchCommits ──> Commits ──> reply complete and durable ──> FetchCommits ...
                    └──> timeout: back off and try another peer

A reply is limited to `Limits.catch_up_bytes`. It has no end marker, so both sides count its size in the same way.
"""

from paxos_twisted.common.limits import EPAXOS_FETCH_RANGES_MAX
from paxos_twisted.common.types import NO_NODE, NodeId, Slot
from paxos_twisted.consensus.epaxos.gossip import Gossip
from paxos_twisted.consensus.epaxos.instance import InstanceId
from paxos_twisted.consensus.epaxos.messages import Commit
from paxos_twisted.consensus.link_monitor import LinkMonitor

BACKOFF_FACTOR_MAX = 8
"""Maximum retry backoff, as a multiple of the base timeout."""

STRIDE = 16
"""Slots requested from each instance log in turn. Interleaving lets commits execute as they arrive."""

InstanceRanges = list[tuple[int, Slot, Slot]]
"""Tuples of `(replica, start, stop)`, as in `FetchCommits`."""


class ReplyBudget:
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


class CommitFetcher:
    """Tracker for the single in-flight catch-up request.

    Args:
        gossip: The peers' execution progress.
        timeout_ms: The base time without a reply, apart from the link's delay, after which a request is retried.
        bytes_max: The size limit of one reply.
        links: The delay on the links to the peers.
    """

    def __init__(self, gossip: Gossip, timeout_ms: int, bytes_max: int, links: LinkMonitor) -> None:
        self.is_active = False
        """Whether catch-up is in progress, so that instances executed by peers are fetched without a grace period."""
        self._gossip = gossip
        self._timeout_ms = timeout_ms
        self._backoff_ms = timeout_ms
        self._backoff_max_ms = BACKOFF_FACTOR_MAX * timeout_ms
        self._source: NodeId = NO_NODE
        self._outstanding: set[InstanceId] = set()
        self._reply_budget = ReplyBudget(bytes_max)
        self._links = links
        self._last_activity_ms = 0  # The last request or reply, or the last time at which nothing was missing.

    def next_request(
        self, missed: list[InstanceId], now_ms: int, connected: frozenset[NodeId]
    ) -> tuple[NodeId, InstanceRanges] | None:
        """Select a peer and the instances to request from it.

        Args:
            missed: Locally uncommitted instances that a connected peer has executed.
            now_ms: The engine time.
            connected: The unsuspected peers.

        Returns:
            The peer and ranges, or None if nothing is missing or a reply is still expected.
        """
        if not missed:
            self.is_active = False
            self._outstanding.clear()
            self._last_activity_ms = now_ms
            return None
        candidates = connected
        links = self._links
        elapsed_ms = now_ms - self._last_activity_ms
        if not (self.is_active or self._outstanding or links.is_overdue(links.list_congested(), elapsed_ms, 0)):
            return None  # The command leader's own Commit may be waiting behind other data.
        if self._outstanding:
            if self._source in connected and not links.is_overdue((self._source,), elapsed_ms, self._backoff_ms):
                return None
            self._backoff_ms = min(2 * self._backoff_ms, self._backoff_max_ms)
            candidates = connected - {self._source}
        executed = self._gossip.instances.executed
        missed = sorted(
            missed, key=lambda instance_id: ((instance_id[1] - executed[instance_id[0]]) // STRIDE, instance_id)
        )
        node = self._gossip.select_source(*missed[0], candidates) or self._gossip.select_source(*missed[0], connected)
        assert node is not None
        peer_executed = self._gossip.executed[node]
        ranges: InstanceRanges = []
        fetchable = [
            instance_id
            for instance_id in missed
            if instance_id[1] <= peer_executed[instance_id[0]] and self._gossip.can_serve(node, *instance_id)
        ] or missed[:1]
        self._outstanding = {instance_id for instance_id in fetchable if add_to_ranges(ranges, instance_id)}
        self._source = node
        self._reply_budget = ReplyBudget(self._reply_budget.bytes_max)
        self._last_activity_ms = now_ms
        return node, ranges

    def on_compacted(self, node: NodeId) -> None:
        """Cancel the request to `node`, which has compacted some of the instances."""
        if node == self._source:
            self._outstanding.clear()

    def is_awaited(self, commit: Commit) -> bool:
        """Return whether `commit` is part of the expected reply."""
        return (
            commit.sender == self._source
            and (commit.replica, commit.slot) in self._outstanding
            and commit.body is not None
        )

    def on_reply(self, commit: Commit, now_ms: int) -> bool:
        """Record an awaited commit and return whether the reply is complete."""
        self._outstanding.discard((commit.replica, commit.slot))
        self._reply_budget.add(commit)
        self._last_activity_ms = now_ms
        if self._outstanding and not self._reply_budget.is_full:
            return False
        self._backoff_ms = self._timeout_ms
        self._outstanding.clear()
        self.is_active = True
        return True


def add_to_ranges(ranges: InstanceRanges, instance: InstanceId) -> bool:
    """Append an instance to `ranges`. Return False if that would exceed the limit on ranges."""
    replica, slot = instance
    if ranges and ranges[-1][0] == replica and ranges[-1][2] == slot:
        ranges[-1] = (replica, ranges[-1][1], slot + 1)
    elif len(ranges) < EPAXOS_FETCH_RANGES_MAX:
        ranges.append((replica, slot, slot + 1))
    else:
        return False
    return True
