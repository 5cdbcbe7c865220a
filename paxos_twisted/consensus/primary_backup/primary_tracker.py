"""Who serves as primary, as far as this node knows, and how long it has been silent. Times are engine time in ms."""

from paxos_twisted.common.types import NO_NODE, NodeId
from paxos_twisted.consensus.events import LeaderChanged
from paxos_twisted.consensus.primary_backup.view import Epoch


class Leadership:
    """The last primary that was heard serving, until it resigns, falls silent or is deposed."""

    def __init__(self, node: NodeId) -> None:
        self.leader: NodeId = NO_NODE
        """Who serves; NO_NODE: nobody that is known."""
        self.epoch: Epoch = 0
        """The last one in which somebody was heard serving; never goes down."""
        self.lost_ms = 0
        """Since when nobody is known, if nobody is."""
        self.has_met = False
        """Another node was heard serving since this one started."""
        self._node = node
        self._heard_ms = 0
        self._is_link_lost = False
        self._cause = "start"  # why the last one was lost

    def follow(self, leader: NodeId, epoch: Epoch, now_ms: int) -> LeaderChanged | None:
        """`leader` serves in `epoch`. Returns the event if that is news."""
        if epoch < self.epoch:
            return None
        self.epoch = epoch
        self._heard_ms = now_ms
        self.has_met |= leader != self._node
        if leader == self.leader:
            return None
        self.leader = leader
        self._is_link_lost = False
        cause, self._cause = self._cause, "round"
        return LeaderChanged(leader, epoch, cause)

    def hear(self, sender: NodeId, now_ms: int) -> None:
        """A message came from `sender`."""
        if sender == self.leader:
            self._heard_ms = now_ms

    def lose(self, cause: str, now_ms: int) -> LeaderChanged | None:
        """Nobody serves any more. Returns the event if that is news."""
        if self.leader == NO_NODE:
            return None
        self.leader = NO_NODE
        self.lost_ms = now_ms
        self._cause = cause
        return LeaderChanged(NO_NODE, self.epoch, cause, now_ms - self._heard_ms)

    def on_link(self, node: NodeId, is_up: bool) -> None:
        """The connection to `node` changed."""
        if node == self.leader:
            self._is_link_lost = not is_up

    def is_silent(self, now_ms: int, delay_ms: int) -> bool:
        """Another node serves, and was not heard for `delay_ms`."""
        return self.leader not in (NO_NODE, self._node) and now_ms - self._heard_ms > delay_ms

    def is_at_work(self, now_ms: int, delay_ms: int) -> bool:
        """Somebody serves, as far as can be told from here."""
        return self.leader != NO_NODE and not self._is_link_lost and not self.is_silent(now_ms, delay_ms)
