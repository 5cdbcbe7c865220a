"""Measurement of the delay on each link, which the protocol's timers exclude.

A connection delivers in order. The reply to a heartbeat therefore proves that every earlier message has been delivered
or lost, and so has whatever the peer answered at once::

    node ── Accept (1 MB) ══════════════════════>│ peer
         ── heartbeat ── waits behind it ───────>│
         <────────────────────── heartbeat reply │   only now can the Accept be overdue

A timer that waits for this proof, and deducts the heartbeat's round trip, measures only the peer's processing time. It
needs no tuning for the link, never repeats data that is in transit, and still detects a message that was really lost.

The same queue would make a busy peer look dead. A node that receives bulk data but no heartbeats knows that the sender
is running, and repeats its last heartbeat reply so that the sender knows the same.

Nothing here affects safety.
"""

from collections import deque
from collections.abc import Iterable
from itertools import islice, takewhile
from typing import Final, NamedTuple

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.detectors.failure import FailureDetector
from paxos_twisted.consensus.settings import TICK_MS

REPLIES_MAX: Final = 1024
"""Number of heartbeat replies kept per peer. With the default interval, they cover 100 seconds."""

ROUND_TRIP_SAMPLES: Final = 8
"""Number of recent replies whose minimum is a link's round-trip time, so that a pause does not inflate it."""

ROUND_TRIP_MS_MAX: Final = 1000
"""The longest round trip that timeouts follow. Anything above it is a queue, which must not disable them."""

BULK_BYTES_MIN: Final = 4096
"""The data since a peer's last heartbeat that can explain why the next one is late."""

NO_STAMP: Final = -1


class _Reply(NamedTuple):
    stamp: int
    round_trip_ms: int


class _Link:
    """The measurements of both directions between this node and one peer."""

    def __init__(self) -> None:
        self.replies = deque([_Reply(NO_STAMP, 0)], REPLIES_MAX)
        self.round_trip_ms = 0
        self.peer_stamp = NO_STAMP  # Of the peer's latest heartbeat.
        self.peer_heartbeat_ms = 0  # The time at which that arrived.
        self.peer_stamp_at_reply = NO_STAMP  # The value of `peer_stamp` when its last reply arrived.
        self.received_bytes = 0
        self.bytes_since_heartbeat = 0
        self.is_count_stale = False  # Whether the next count includes bytes from before that heartbeat.
        self.next_notice_ms = 0


class LinkMonitor:
    """Tracker of the heartbeats that are exchanged with each peer. Times are in engine time.

    Args:
        detector: The failure detector. Timers do not wait for the peers that it suspects.
        heartbeat_ms: The interval between heartbeats.
    """

    def __init__(self, detector: FailureDetector, heartbeat_ms: int) -> None:
        self.peers = frozenset(detector.peers)
        self.now_ms = 0
        self._detector = detector
        self._interval_ms = heartbeat_ms + TICK_MS  # Heartbeats are sent only at ticks.
        self._links = {peer: _Link() for peer in detector.peers}

    # Inputs

    def on_reply(self, peer: NodeId, stamp: int) -> None:
        """Record the reply to the heartbeat that this node sent at time `stamp`, unless it is repeated or reordered."""
        link = self._links[peer]
        link.peer_stamp_at_reply = link.peer_stamp
        if link.replies[-1].stamp < stamp <= self.now_ms:
            link.replies.append(_Reply(stamp, self.now_ms - stamp))
            recent = islice(reversed(link.replies), min(ROUND_TRIP_SAMPLES, len(link.replies) - 1))
            link.round_trip_ms = min(ROUND_TRIP_MS_MAX, *(reply.round_trip_ms for reply in recent))

    def on_heartbeat(self, peer: NodeId, stamp: int) -> None:
        """Record the arrival of a peer's heartbeat."""
        link = self._links[peer]
        link.peer_stamp = stamp
        link.peer_heartbeat_ms = self.now_ms
        link.bytes_since_heartbeat = 0
        link.is_count_stale = True
        if link.peer_stamp_at_reply == NO_STAMP:
            link.peer_stamp_at_reply = stamp

    def on_received(self, peer: NodeId, total_bytes: int) -> int | None:
        """Record the bytes received from a peer so far.

        Returns:
            The stamp of the heartbeat to answer again, if bulk data is delaying the next one. Otherwise None.
        """
        link = self._links[peer]
        new_bytes = total_bytes - link.received_bytes
        link.received_bytes = total_bytes
        if link.is_count_stale or not 0 < new_bytes < total_bytes:  # A first count may cover any period.
            link.is_count_stale = False
            return None
        link.bytes_since_heartbeat += new_bytes
        due_ms = max(link.peer_heartbeat_ms + self._interval_ms, link.next_notice_ms)
        if link.bytes_since_heartbeat < BULK_BYTES_MIN or self.now_ms < due_ms:
            return None
        if link.peer_stamp - link.peer_stamp_at_reply > self._detector.timeout_ms(peer):
            return None  # The peer sends heartbeats but no replies, so the link to it is cut.
        link.next_notice_ms = self.now_ms + self._interval_ms // 2
        return link.peer_stamp

    # Queries

    def get_answered_stamp(self, peer: NodeId) -> int:
        """Return the send time of the latest heartbeat that `peer` has answered, or `NO_STAMP`."""
        return self._links[peer].replies[-1].stamp

    def round_trip_ms(self, peers: Iterable[NodeId]) -> int:
        """Return the longest round-trip time to `peers`. It is 0 on a LAN."""
        return max([self._links[peer].round_trip_ms for peer in peers], default=0)

    def quorum_round_trip_ms(self) -> int:
        """Return the round-trip time to the nearest majority of unsuspected nodes."""
        times_ms = sorted(self._links[peer].round_trip_ms for peer in self.peers - self._detector.suspected)
        return max(times_ms[: (len(self.peers) + 1) // 2], default=0)

    def is_in_transit(self, peer: NodeId, sent_ms: int) -> bool:
        """Return whether a message sent at `sent_ms` may still be on its way to an unsuspected peer."""
        return self.get_answered_stamp(peer) <= sent_ms and peer not in self._detector.suspected

    def queue_ms(self, peer: NodeId) -> int:
        """Return the time by which the oldest unanswered heartbeat is later than the round-trip time explains."""
        link = self._links[peer]
        return max(self.now_ms - link.replies[-1].stamp - self._interval_ms - link.round_trip_ms, 0)

    def longest_delay_ms(self) -> int:
        """Return the longest round trip to an unsuspected peer, including `queue_ms`."""
        suspected = self._detector.suspected
        links = self._links.items()
        return max([link.round_trip_ms + self.queue_ms(peer) for peer, link in links if peer not in suspected] or [0])

    def select_responsive(self, peers: Iterable[NodeId]) -> list[NodeId]:
        """Return those of `peers` that have shown a sign of life within two heartbeats and a round trip.

        Waiting for the others is right before resending to them, but not before turning to another peer.
        """
        detector = self._detector
        return [
            peer
            for peer in peers
            if peer not in detector.suspected
            and detector.ms_since_reply(peer, self.now_ms) <= 2 * self._interval_ms + self._links[peer].round_trip_ms
        ]

    def is_congested(self, peer: NodeId) -> bool:
        """Return whether a peer is responsive, but heartbeats or their replies are waiting behind bulk data."""
        return self.queue_ms(peer) > 2 * self._interval_ms and bool(self.select_responsive((peer,)))

    def list_congested(self) -> list[NodeId]:
        """Return the peers whose links are congested."""
        recent_ms = self.now_ms - self._interval_ms
        links = self._links.items()
        return [peer for peer, link in links if link.replies[-1].stamp < recent_ms and self.is_congested(peer)]

    def is_overdue(self, peers: Iterable[NodeId], elapsed_ms: int, timeout_ms: int) -> bool:
        """Return whether a timer has expired, not counting the time that messages spent on the links to `peers`.

        Args:
            peers: The peers from which a reply is expected.
            elapsed_ms: The time since the request was sent, or since it last made progress.
            timeout_ms: The time that a peer may take to process the request.
        """
        if elapsed_ms < timeout_ms:
            return False
        start_ms = self.now_ms - elapsed_ms
        for peer in peers:
            if peer in self._detector.suspected:
                continue
            replies = self._links[peer].replies
            delays = [reply.round_trip_ms for reply in takewhile(lambda r: r.stamp > start_ms, reversed(replies))]
            unanswered_ms = self.now_ms - replies[-1].stamp - self._interval_ms
            if not delays or elapsed_ms - max(unanswered_ms, *delays) < timeout_ms:
                return False
        return True
