"""Peer status tracking and the selection of view members. Times are in engine time.

A commit waits for every backup, so the slowest one sets the pace. A view therefore keeps only backups that can vote, as
`paxos_twisted.consensus.voters` defines it, and that are not persistently slow. A disk on which every write takes half
a second never counts as stalled, but makes every command a hundred times slower than a view without it would. For the
same reason, a primary that is persistently slow resigns.

Distance does not count as slowness, because an operator places a backup at another site on purpose.
"""

from typing import Final

from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.link_monitor import LinkMonitor
from paxos_twisted.consensus.primary_backup.progress import PrimaryState
from paxos_twisted.consensus.primary_backup.settings import Settings
from paxos_twisted.consensus.primary_backup.view import View, ViewNumber
from paxos_twisted.consensus.voters import NO_QUORUM_MS, SLOWDOWN_FACTOR, VoterTracker

SLOW_WRITE_DIVISOR: Final = 10
"""A write is slow if it takes more than `disk_slow_ms` divided by this, and much longer than a view without it."""

SLOW_TOTAL_FACTOR: Final = 3
"""A node is persistently slow once its consecutive slow writes have wasted this many times `disk_slow_ms`."""

SLOW_MEMORY_MS: Final = 30_000
"""Time after which slow writes are forgotten. An idle node does not always measure its disk again."""


class PeerStatus:
    """What this node has observed of one member."""

    __slots__ = ("has_crashed", "last_slow_ms", "resigned_view_number", "wasted_ms")

    def __init__(self) -> None:
        self.has_crashed = False
        """Whether the peer refuses connections."""
        self.resigned_view_number: ViewNumber = 0
        """The view in which the peer resigned as primary. It is passed over for the next one."""
        self.wasted_ms = 0
        """The total time by which the peer's writes have been slow, since they were last fast."""
        self.last_slow_ms = 0
        """The last time at which the peer was waiting for a slow write."""


class PeerTracker:
    """The status of all peers.

    Args:
        node: This node's ID.
        voters: Knows which nodes can vote, and how long their disks take.
        links: Provides the engine time and the delay on each link.
        settings: The cluster's engine settings.
    """

    def __init__(self, node: NodeId, voters: VoterTracker, links: LinkMonitor, settings: Settings) -> None:
        self.node = node
        self.by_id = {peer: PeerStatus() for peer in sorted(links.peers)}
        self._own_status = PeerStatus()
        self.successor_view_number: ViewNumber = 0
        """The view whose primary named this node as its successor when it resigned."""
        self._voters = voters
        self._links = links
        self._settings = settings
        self._last_tick_ms = 0

    # Slow disks [rule 87]

    def on_tick(self) -> None:
        """Add up the time that each member spends on slow writes, compared with the best view without it."""
        voters = self._voters
        # A view needs a backup even if a single node is a quorum, or it would not survive one crash. The yardstick thus
        # always includes a peer's disk, and a peer without which this node has no view is never slow.
        best_backup_ms = min([voters.get_health(peer).disk_ms for peer in self.by_id if voters.can_vote(peer)] or [0])
        own_view_ms = max(voters.estimate_commit_ms(self.node), best_backup_ms)
        for peer, status in self.by_id.items():
            self._count_slow_writes(peer, status, own_view_ms)
        other_views_ms = [voters.estimate_commit_ms(peer) for peer in self.by_id if voters.can_vote(peer)]
        self._count_slow_writes(self.node, self._own_status, min(other_views_ms, default=NO_QUORUM_MS))
        self._last_tick_ms = self._links.now_ms

    def _count_slow_writes(self, node: NodeId, status: PeerStatus, yardstick_ms: int) -> None:
        now_ms = self._links.now_ms
        health = self._voters.get_health(node)
        slow_ms = max(self._settings.disk_slow_ms // SLOW_WRITE_DIVISOR, SLOWDOWN_FACTOR * yardstick_ms)
        if health.lag_ms > slow_ms:
            status.last_slow_ms = now_ms
            # A stalled node is out of the view anyway. One long stall must not keep it out after it has recovered.
            if self._voters.can_vote(node):
                status.wasted_ms += now_ms - self._last_tick_ms
        elif health.disk_ms <= slow_ms or now_ms - status.last_slow_ms > SLOW_MEMORY_MS:
            status.wasted_ms = 0

    def is_persistently_slow(self, node: NodeId) -> bool:
        """Return whether the disk of `node`, which may be this node, keeps holding up commits."""
        status = self._own_status if node == self.node else self.by_id[node]
        return status.wasted_ms >= SLOW_TOTAL_FACTOR * self._settings.disk_slow_ms

    # Succession

    def rank(self, view: View) -> int:
        """Count the members ahead of this node in `view` that can vote and have not resigned."""
        if self.successor_view_number == view.number:
            return 0
        rank = 0
        for node in view.members:
            if node == self.node:
                break
            rank += self._voters.can_vote(node) and self.by_id[node].resigned_view_number < view.number
        return rank

    def takeover_members(self, view: View) -> tuple[NodeId, ...]:
        """Return the members for a takeover: this node, then those that can vote, with a resigned primary last."""
        available = [node for node in view.members if node != self.node and self._voters.can_vote(node)]
        available.sort(key=lambda node: self.by_id[node].resigned_view_number >= view.number)
        return (self.node, *available)

    # Backup selection

    def select_members(self, primary: PrimaryState, committed: Slot) -> tuple[NodeId, ...]:
        """Return the desired view members: this node, its healthy backups, then the nodes ready to join.

        Args:
            primary: The primary's replication state.
            committed: The slot that a joining node must have acknowledged.
        """
        retained = [node for node in primary.view.backups if self.is_keeping_up(primary, node)]
        joining = [
            node
            for node in sorted(primary.joining)
            if node not in primary.view.members
            and primary.followers[node].acked >= committed
            and self.is_keeping_up(primary, node)
        ]
        return (self.node, *retained, *joining)

    def is_keeping_up(self, primary: PrimaryState, node: NodeId) -> bool:
        """Return whether `node` can vote, is not persistently slow, and acknowledges the entries that it is sent."""
        if not self._voters.can_vote(node) or self.is_persistently_slow(node):
            return False
        unacked_since_ms = primary.followers[node].unacked_since_ms
        if unacked_since_ms is None:
            return True
        # A backup can report good health and still never receive the entries. The timeout excludes the link's delay,
        # and allows for two writes: the one in progress, and the entry's own.
        disk_ms = self._voters.get_health(node).disk_ms
        timeout_ms = max(self._voters.stall_limit_ms, self._settings.delay_ms) + 2 * disk_ms
        is_overdue = self._links.is_overdue((node,), self._links.now_ms - unacked_since_ms, timeout_ms)
        return not is_overdue or primary.slowest_node() != node  # Only the slowest node is blamed.
