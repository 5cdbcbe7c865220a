"""Peer status tracking and the selection of view members. Times are in engine time."""

from collections.abc import Iterable

from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.detectors.failure import FailureDetector
from paxos_twisted.consensus.primary_backup.messages import Standing
from paxos_twisted.consensus.primary_backup.progress import Primary
from paxos_twisted.consensus.primary_backup.view import Epoch, View


class Peer:
    """The last status that a peer reported."""

    __slots__ = ("able", "adu", "ceded", "epoch", "is_known", "serving")

    def __init__(self) -> None:
        self.is_known = False
        """Whether the peer has sent a heartbeat since this node started."""
        self.epoch: Epoch = 0
        self.serving = False
        self.able = True
        self.adu: Slot = NO_SLOT
        self.ceded: Epoch = 0
        """The view in which the peer resigned as primary. It is passed over for the next one."""


class Peers:
    """The status of all peers."""

    def __init__(self, node: NodeId, others: Iterable[NodeId], failure_detector: FailureDetector) -> None:
        self.node = node
        self.of = {other: Peer() for other in others}
        self.failure_detector = failure_detector

    def on_standing(self, standing: Standing) -> None:
        """Update a peer's status from its heartbeat."""
        peer = self.of[standing.sender]
        peer.is_known = True
        peer.epoch = standing.epoch
        peer.serving, peer.able = standing.serving, standing.able
        peer.adu = standing.adu

    def is_there(self, node: NodeId) -> bool:
        """Return whether `node` is unsuspected and eligible to be in a view."""
        return node in self.failure_detector.connected() and self.of[node].able

    # Succession

    def rank(self, view: View) -> int:
        """Count the members ahead of this node in `view` that are available and have not resigned."""
        rank = 0
        for node in view.members:
            if node == self.node:
                break
            rank += self.is_there(node) and self.of[node].ceded < view.epoch
        return rank

    def successors(self, view: View) -> tuple[NodeId, ...]:
        """Return the members for a takeover: this node, then the available members, with a resigned primary last."""
        there = [node for node in view.members if node != self.node and self.is_there(node)]
        there.sort(key=lambda node: self.of[node].ceded >= view.epoch)
        return (self.node, *there)

    def know_no_later(self, view: View) -> bool:
        """Return whether all other members of `view` have reported since startup and none knows of a later view."""
        others = [self.of[node] for node in view.members if node != self.node]
        return all(peer.is_known and peer.epoch <= view.epoch for peer in others)

    # Backup selection

    def wanted_by(self, primary: Primary, committed: Slot, now_ms: int, patience_ms: int) -> tuple[NodeId, ...]:
        """Return the desired view members: this node, its healthy backups, then the nodes ready to join.

        Args:
            primary: The primary's replication state.
            committed: The slot that a joining node must have acknowledged.
            now_ms: The engine time.
            timeout_ms: The time for which the slowest node may delay commits.
        """
        stay = [node for node in primary.view.queue if self.keeps_up(primary, node, now_ms, patience_ms)]
        join = [
            node
            for node in sorted(primary.joining)
            if node not in primary.view.members
            and primary.followers[node].acked >= committed
            and self.keeps_up(primary, node, now_ms, patience_ms)
        ]
        return (self.node, *stay, *join)

    def keeps_up(self, primary: Primary, node: NodeId, now_ms: int, patience_ms: int) -> bool:
        """Return whether `node` is available and has not been delaying commits for longer than `timeout_ms`."""
        if not self.is_there(node):
            return False
        owing_since_ms = primary.followers[node].owing_since_ms
        if owing_since_ms is None or now_ms - owing_since_ms <= patience_ms:
            return True
        return primary.slowest() != node  # Only the slowest node is blamed.
