"""What the other nodes have said of themselves, and who of them could be in a view. Times are engine time."""

from collections.abc import Iterable

from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.detectors.failure import FailureDetector
from paxos_twisted.consensus.primary_backup.messages import Standing
from paxos_twisted.consensus.primary_backup.progress import Primary
from paxos_twisted.consensus.primary_backup.view import Epoch, View


class Peer:
    """What another node said of itself last."""

    __slots__ = ("able", "adu", "ceded", "epoch", "is_known", "serving")

    def __init__(self) -> None:
        self.is_known = False
        """It was heard since this node started."""
        self.epoch: Epoch = 0
        self.serving = False
        self.able = True
        self.adu: Slot = NO_SLOT
        self.ceded: Epoch = 0
        """It gave up this epoch by itself: it is not the one to open the next."""


class Peers:
    """All other nodes, by id in `of`."""

    def __init__(self, node: NodeId, others: Iterable[NodeId], failure_detector: FailureDetector) -> None:
        self.node = node
        self.of = {other: Peer() for other in others}
        self.failure_detector = failure_detector

    def on_standing(self, standing: Standing) -> None:
        """A node has told how it stands."""
        peer = self.of[standing.sender]
        peer.is_known = True
        peer.epoch = standing.epoch
        peer.serving, peer.able = standing.serving, standing.able
        peer.adu = standing.adu

    def is_there(self, node: NodeId) -> bool:
        """Whether it is heard, and could be a member of a view."""
        return node in self.failure_detector.connected() and self.of[node].able

    # Who follows a primary that is gone

    def rank(self, view: View) -> int:
        """How many are before this node in the queue, the primary included, that could be primary instead."""
        rank = 0
        for node in view.members:
            if node == self.node:
                break
            rank += self.is_there(node) and self.of[node].ceded < view.epoch
        return rank

    def successors(self, view: View) -> tuple[NodeId, ...]:
        """This node as primary, and whoever of the view is there; who has just resigned comes last."""
        there = [node for node in view.members if node != self.node and self.is_there(node)]
        there.sort(key=lambda node: self.of[node].ceded >= view.epoch)
        return (self.node, *there)

    def know_no_later(self, view: View) -> bool:
        """Whether all members were heard since this node started, and none knows a later view."""
        others = [self.of[node] for node in view.members if node != self.node]
        return all(peer.is_known and peer.epoch <= view.epoch for peer in others)

    # Whom a primary wants

    def wanted_by(self, primary: Primary, committed: Slot, now_ms: int, patience_ms: int) -> tuple[NodeId, ...]:
        """The view as it should be: who is there and keeps up; and behind them who holds every slot up to `committed`.

        Args:
            patience_ms: so long a node may owe answers, if others are faster.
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
        """Whether it is there, and does not hold up the others for longer than `patience_ms`."""
        if not self.is_there(node):
            return False
        owing_since_ms = primary.followers[node].owing_since_ms
        if owing_since_ms is None or now_ms - owing_since_ms <= patience_ms:
            return True
        return primary.slowest() != node  # others are no better
