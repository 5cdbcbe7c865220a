"""The primary's record of replication progress, which determines the commit point.

A slot is committed once it is durable on the primary and on every `required` node: the backups and any joining nodes. A
node joins the view as follows:

1. The primary streams its log to the node while it continues to commit without it.
2. When the node has nearly caught up, it becomes `joining`, and commits start to wait for it.
3. The primary requests the new view only when the node has all committed slots, as well as all slots inherited
   from the previous view, which may have been committed without the primary's knowledge.
4. So whenever the new view is decided, its new member has every committed slot.
5. A request cannot be withdrawn, so nodes in `requested` remain required until the view ends.
"""

from collections import deque
from collections.abc import Callable, Iterable

from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.primary_backup.log import LogEntry
from paxos_twisted.consensus.primary_backup.view import View


class FollowerProgress:
    """The primary's replication state for one peer. Times are in engine time."""

    __slots__ = (
        "_in_flight",
        "_sent_ms",
        "acked",
        "has_entered",
        "in_flight_bytes",
        "is_streaming",
        "join_watermark",
        "next_slot",
        "resend_ms",
        "unacked_since_ms",
    )

    def __init__(self, start: Slot, resend_ms: int) -> None:
        self.has_entered = False
        """Whether the peer has acknowledged this view."""
        self.is_streaming = False
        """Whether the peer receives updates. Backups do once the view is durable, and others when nearly caught up."""
        self.next_slot = start
        """The next slot to send."""
        self.acked: Slot = NO_SLOT
        """The last slot that the peer has acknowledged in this view."""
        self.join_watermark: Slot = NO_SLOT
        """The slot that the peer must acknowledge to become a joining node."""
        self.unacked_since_ms: int | None = None
        """The time since which the peer has had unacknowledged entries without making progress, or None."""
        self.resend_ms = resend_ms
        """The current retransmission timeout."""
        self.in_flight_bytes = 0
        """The size of the entries that are sent but not acknowledged."""
        self._sent_ms = 0  # Start of the retransmission timer.
        self._in_flight: deque[tuple[Slot, int, int]] = deque()  # Tuples of (stop slot, size, send time).

    def on_sent(self, entry: LogEntry, now_ms: int) -> None:
        """Record that `entry`, which must start at `next_slot`, was sent."""
        assert entry.slot == self.next_slot
        if not self._in_flight:
            self._sent_ms = now_ms
        if self.unacked_since_ms is None:
            self.unacked_since_ms = now_ms
        self.next_slot = entry.stop
        self.in_flight_bytes += len(entry.body)
        self._in_flight.append((entry.stop, len(entry.body), now_ms))

    def on_ack(self, slot: Slot, now_ms: int, resend_ms: int) -> bool:
        """Record a cumulative acknowledgment and return whether it made progress.

        A restarted peer acknowledges less than before if it has forgotten that entries of earlier views are committed.
        It may be unable to fetch those slots, so they are sent again.
        """
        self.has_entered = True
        if slot < self.acked:
            self.acked = slot
            self.rewind(0, resend_ms)
        if slot <= self.acked:
            return False
        self.acked = slot
        self.resend_ms = resend_ms
        self.next_slot = max(self.next_slot, slot + 1)
        while self._in_flight and self._in_flight[0][0] <= slot + 1:
            self.in_flight_bytes -= self._in_flight.popleft()[1]
        self._sent_ms = now_ms
        self.unacked_since_ms = now_ms if self._in_flight else None
        return True

    def waited_ms(self, now_ms: int) -> int:
        """Return the time for which the retransmission timer has been running, or 0 if nothing is in flight."""
        return now_ms - self._sent_ms if self._in_flight else 0

    def on_timeout(self, is_in_transit: Callable[[int], bool], now_ms: int) -> Slot:
        """Restart the timer, and return the end (exclusive) of the unacknowledged slots that are not in transit."""
        self._sent_ms = now_ms
        return max((stop for stop, _, sent_ms in self._in_flight if not is_in_transit(sent_ms)), default=0)

    def rewind(self, first: Slot, resend_max_ms: int) -> None:
        """Rewind to the first unacknowledged slot, but not below `first`, and double the timeout."""
        self._in_flight.clear()
        self.in_flight_bytes = 0
        self.next_slot = max(self.acked + 1, first)
        self.resend_ms = min(2 * self.resend_ms, resend_max_ms)


class PrimaryState:
    """The primary's replication state for one view.

    Args:
        node: This node's ID.
        view: The view that this node leads.
        start: The first slot not known to be committed.
        end: The last slot in the local log.
        peers: The IDs of all other cluster members.
        resend_ms: The initial retransmission timeout.
    """

    def __init__(
        self, node: NodeId, view: View, start: Slot, end: Slot, peers: Iterable[NodeId], resend_ms: int
    ) -> None:
        self.node = node
        self.view = view
        self.start = start
        self.announced_start = start
        """The end (exclusive) of the slots known to be committed in earlier views, which every member stores."""
        self.committed = start - 1
        """The last slot known to be committed in this view or an earlier one, which may be below `adu`.

        Only this is announced, because a backup keeps a slot only as an entry of this view, which a later view may
        overwrite. Suppose that this node starts view 3 late, after fetching y for a slot that view 5 committed. It
        sends y to a backup and reports the slot as committed, which the backup records in its `adu`. A delayed NewView
        and Update of view 4 could then replace y with x in the backup's log on disk, and after a restart the backup
        would replay x as committed. [rule 82]
        """
        self.is_view_durable = False
        self.end = end
        """The last assigned slot. It never decreases."""
        self.stop = end + 1
        """The end (exclusive) of the slots inherited from the previous view."""
        self.is_takeover_complete = False
        """Whether the slots inherited from another primary are committed."""
        self.acked = NO_SLOT
        """The last slot that is durable locally."""
        self.followers = {peer: FollowerProgress(start, resend_ms) for peer in peers if peer != node}
        self.joining: set[NodeId] = set()
        """Nodes outside the view whose acknowledgments are already required."""
        self.requested: set[NodeId] = set()
        """The joining nodes that appear in a requested view change."""

    @property
    def required(self) -> set[NodeId]:
        """The peers that must acknowledge a slot before it commits."""
        return set(self.view.backups) | self.joining

    def commit_point(self) -> Slot:
        """Return the last slot that is durable locally and on all required peers [rule 80].

        A majority is not enough, because a new primary uses only its own log, and any member may take over. If x
        committed without one backup, that backup could take over and assign the slot to another command. The same holds
        for the primary's own copy: it could lose x in a power failure, restart and take over from itself.
        """
        return min(self.acked, *(self.followers[node].acked for node in self.required), self.end)

    def replication_lag(self, node: NodeId) -> int:
        """Return the number of assigned slots that `node` has not acknowledged, or 0 if it is not required."""
        return max(self.end - max(self.followers[node].acked, self.start - 1), 0) if node in self.required else 0

    def cancel_join(self, node: NodeId) -> None:
        """Stop streaming to a node outside the view, unless a view that includes it was already requested.

        Such a view can be decided at any time. If the primary gave up on the node and committed x without it, the node
        could still become a member, take over and lose x.
        """
        follower = self.followers[node]
        if node not in self.view.members and node not in self.requested:
            self.joining.discard(node)
            follower.is_streaming = False
            follower.join_watermark = NO_SLOT

    def slowest_node(self) -> NodeId:
        """Return the node with the lowest acknowledged slot among this one and the required peers."""
        acked = {node: self.followers[node].acked for node in sorted(self.required)}
        acked[self.node] = self.acked
        return min(acked, key=lambda node: (acked[node], node != self.node))
