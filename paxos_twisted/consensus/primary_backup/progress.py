"""The primary's record of replication progress, which determines the commit point.

A slot is committed once it is durable on the primary and on every `required` node: the backups and any joining nodes.
A member starts a view as `NEW_BACKUP`, and becomes a `BACKUP` as soon as the NewView has been sent. The primary moves
any other node through these states::

    OUTSIDE ── nearly caught up ──> STREAMING ── has the watermark ──> REQUIRED ── has all committed slots ──> REQUESTED
       ^                                │                                 │                                       │
       └────────────────────────────────┴────── falls behind ─────────────┘          a backup in the next view <──┘

The watermark is the last slot that was assigned when the streaming began. Commits wait for the node from `REQUIRED` on.
So whenever the next view is decided, its new member has every committed slot. `PrimaryState` makes all these
transitions.
"""

from collections import deque
from collections.abc import Callable, Iterable
from enum import Enum, auto

from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.primary_backup.log import LogEntry
from paxos_twisted.consensus.primary_backup.view import View


class FollowerState(Enum):
    """A peer's part in the primary's current view."""

    OUTSIDE = auto()
    """It receives no updates, and fetches committed slots by itself."""
    STREAMING = auto()
    """It receives updates, but commits do not wait for it yet. They would stall until it has caught up."""
    REQUIRED = auto()
    """Commits wait for it. It may become a member once it also has the slots that were inherited from the previous
    view, which may have been committed without the primary's knowledge."""
    REQUESTED = auto()
    """A view that includes it has been requested. That cannot be withdrawn, so it is required until this view ends."""
    NEW_BACKUP = auto()
    """It is a member, but would ignore updates, because the NewView still waits for the primary's disk."""
    BACKUP = auto()
    """It is a member, and receives updates."""


_MEMBER_STATES = FollowerState.NEW_BACKUP, FollowerState.BACKUP
_JOINING_STATES = FollowerState.REQUIRED, FollowerState.REQUESTED
_SILENT_STATES = FollowerState.OUTSIDE, FollowerState.NEW_BACKUP


class FollowerProgress:
    """The primary's replication state for one peer. Times are in engine time."""

    __slots__ = (
        "_in_flight",
        "_sent_ms",
        "acked",
        "has_entered",
        "in_flight_bytes",
        "join_watermark",
        "next_slot",
        "resend_ms",
        "state",
        "unacked_since_ms",
    )

    def __init__(self, state: FollowerState, start: Slot, resend_ms: int) -> None:
        self.state = state
        self.has_entered = False
        """Whether the peer has acknowledged this view."""
        self.next_slot = start
        """The next slot to send."""
        self.acked: Slot = NO_SLOT
        """The last slot that the peer has acknowledged in this view."""
        self.join_watermark: Slot = NO_SLOT
        """The slot that the peer must acknowledge to leave the state `STREAMING`."""
        self.unacked_since_ms: int | None = None
        """The time since which the peer has had unacknowledged entries without making progress, or None."""
        self.resend_ms = resend_ms
        """The current retransmission timeout."""
        self.in_flight_bytes = 0
        """The size of the entries that are sent but not acknowledged."""
        self._sent_ms = 0  # Start of the retransmission timer.
        self._in_flight: deque[tuple[Slot, int, int]] = deque()  # Tuples of (stop slot, size, send time).

    @property
    def is_member(self) -> bool:
        """Whether the peer is a backup in this view."""
        return self.state in _MEMBER_STATES

    @property
    def is_streaming(self) -> bool:
        """Whether the peer receives updates."""
        return self.state not in _SILENT_STATES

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
        self.followers: dict[NodeId, FollowerProgress] = {}
        for peer in peers:
            state = FollowerState.NEW_BACKUP if peer in view.members else FollowerState.OUTSIDE
            self.followers[peer] = FollowerProgress(state, start, resend_ms)

    @property
    def joining(self) -> set[NodeId]:
        """The nodes outside the view whose acknowledgments are already required."""
        return {node for node, follower in self.followers.items() if follower.state in _JOINING_STATES}

    @property
    def requested(self) -> set[NodeId]:
        """The joining nodes that appear in a requested view change."""
        return {node for node, follower in self.followers.items() if follower.state is FollowerState.REQUESTED}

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

    def slowest_node(self) -> NodeId:
        """Return the node with the lowest acknowledged slot among this one and the required peers."""
        acked = {node: self.followers[node].acked for node in sorted(self.required)}
        acked[self.node] = self.acked
        return min(acked, key=lambda node: (acked[node], node != self.node))

    # Transitions

    def start_backups(self) -> None:
        """Let the members receive updates, now that the NewView has been sent."""
        for backup in self.view.backups:
            self.followers[backup].state = FollowerState.BACKUP

    def start_join(self, node: NodeId, resend_ms: int) -> None:
        """Start to stream to a node outside the view, which must then acknowledge the slots assigned so far."""
        follower = self.followers[node]
        assert follower.state is FollowerState.OUTSIDE
        follower.state = FollowerState.STREAMING
        follower.rewind(follower.acked + 1, resend_ms)
        follower.join_watermark = self.end

    def require_if_caught_up(self, node: NodeId) -> None:
        """Make commits wait for a node that is streaming, if it has reached its watermark."""
        follower = self.followers[node]
        if follower.state is FollowerState.STREAMING and follower.acked >= follower.join_watermark:
            follower.state = FollowerState.REQUIRED

    def on_view_requested(self, members: Iterable[NodeId]) -> None:
        """Record that a view with these members may be decided at any time."""
        for node in set(members) - set(self.view.members):
            assert self.followers[node].state in _JOINING_STATES
            self.followers[node].state = FollowerState.REQUESTED

    def cancel_join(self, node: NodeId) -> None:
        """Stop streaming to a node outside the view, unless a view that includes it was already requested.

        Such a view can be decided at any time. If the primary gave up on the node and committed x without it, the node
        could still become a member, take over and lose x.
        """
        follower = self.followers[node]
        if follower.state in (FollowerState.STREAMING, FollowerState.REQUIRED):
            follower.state = FollowerState.OUTSIDE
