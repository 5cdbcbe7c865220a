"""Topic subscriptions, which deliver each application event to each subscriber once and in order.

A subscription is only a cursor into a topic. Events are read from the applied state when the connection is writable, so
a slow subscriber needs no queue and can resume from its position on another node. Events that the application has
discarded in the meantime appear as a gap in the positions.

    commands applied ──> dirty topics ──> ready subscriptions ──> event frames
                                              │            ^
                                              └── blocked ─┘ when the connection drains
"""

from collections.abc import Callable, Sequence
from itertools import islice
from typing import Any, Final, Protocol

from paxos_twisted.common.limits import FEED_EVENTS_PER_FRAME_MAX, FEEDS_PER_CONNECTION_MAX
from paxos_twisted.common.types import NO_NODE, NodeId
from paxos_twisted.protocol.client import Events, Follow, Unfollow
from paxos_twisted.protocol.command import Command, Refusal, Series
from paxos_twisted.statemachine.application import Application

FRAMES_AT_ONCE: Final = 16
"""Approximate maximum number of distinct frames to encode per turn, so that other work is not starved."""

FOLLOWERS_AT_ONCE: Final = 512
"""Approximate maximum number of subscriptions to serve per turn. Serving this many takes a few milliseconds."""


class FeedMetrics(Protocol):
    """The metrics that the subscription manager updates."""

    feed_followers: int
    feed_events: int


class Reader(Protocol):
    """A client connection that can receive events."""

    @property
    def is_blocked(self) -> bool:
        """Whether the connection is backpressured. It calls `SubscriptionManager.on_writable` when it drains."""
        ...

    @property
    def room_bytes(self) -> int:
        """The number of event bytes that can still be sent in this turn. It may be negative."""
        ...

    def send_events(self, payload: bytes) -> None:
        """Queue a frame for the end of this turn. This must not raise."""
        ...

    def on_no_leader(self) -> None:
        """Notify the client that this node has lost its leader, so that it can fail over."""
        ...


class Follower:
    """A subscriber's cursor into one topic."""

    __slots__ = ("is_asked", "position", "reader", "topic")

    def __init__(self, reader: Reader, topic: str, position: int) -> None:
        self.reader = reader
        self.topic = topic
        self.position = position
        """Position of the next event to send. A negative initial value is relative to the end of the topic."""
        self.is_asked = True
        """Whether a frame must be sent to acknowledge the subscription, even if there are no events."""


class Feeds:
    """The subscriptions on one node.

    Args:
        application: The source of events.
        encode: Encodes a frame payload.
        schedule_flush: Requests an end-of-turn flush, in which events are delivered.
        leader: Returns the known leader, or `NO_NODE`.
        metrics: The metrics to update.
    """

    def __init__(
        self,
        application: Application,
        encode: Callable[[Any], bytes],
        soon: Callable[[], None],
        leader: Callable[[], NodeId],
        metrics: FeedMetrics,
    ) -> None:
        self._application = application
        self._encode = encode
        self._soon = soon
        self._leader = leader
        self._metrics = metrics
        self._topics: dict[str, dict[Follower, None]] = {}
        self.readers: dict[Reader, dict[str, Follower]] = {}
        """Each subscriber's subscriptions, by topic."""
        self._grown: dict[str, None] = {}  # Topics with new events.
        self._due: dict[Follower, None] = {}  # Subscriptions that may have events, in FIFO order.
        self._blocked: dict[Follower, None] = {}  # Subscriptions that wait for their connection to drain.
        self._has_leader = True

    # Called by connections

    def take(self, reader: Reader, message: Follow | Unfollow) -> str | None:
        """Add, reposition or remove a subscription, and return an error message or None."""
        follows = self.readers.setdefault(reader, {})
        follower = follows.get(message.topic)
        if isinstance(message, Unfollow):
            if follower is not None:
                self._drop(follower)
        elif follower is not None:
            follower.position, follower.is_asked = message.start, True
            self._due[follower] = None
        elif len(follows) >= FEEDS_PER_CONNECTION_MAX:
            return f"a connection follows at most {FEEDS_PER_CONNECTION_MAX} topics"
        else:
            follower = Follower(reader, message.topic, message.start)
            follows[message.topic] = follower
            self._topics.setdefault(message.topic, {})[follower] = None
            self._due[follower] = None
            self._metrics.feed_followers += 1
        self._soon()
        return None

    def on_writable(self, reader: Reader) -> None:
        """Resume the blocked subscriptions of a connection that has drained."""
        for follower in self.readers.get(reader, {}).values():
            if follower in self._blocked:
                del self._blocked[follower]
                self._due[follower] = None
                self._soon()

    def forget(self, reader: Reader) -> None:
        """Remove all subscriptions of a closed connection."""
        for follower in list(self.readers.get(reader, {}).values()):
            self._drop(follower)
        self.readers.pop(reader, None)

    # Called by the driver

    @property
    def is_followed(self) -> bool:
        """Whether any subscription exists."""
        return bool(self._topics)

    def on_applied(self, commands: Sequence[Command[Any] | Series[Any] | None], results: Sequence[Any]) -> None:
        """Mark the topics affected by applied commands as dirty, or all topics if the application raises."""
        feeds_of, topics, grown = self._application.feeds_of, self._topics, self._grown
        try:
            for command, result in zip(commands, results, strict=True):
                if command is not None and type(command) is not Series and type(result) is not Refusal:
                    for topic in feeds_of(command.op, result):
                        if topic in topics:
                            grown[topic] = None
        except Exception:
            self.on_installed()
            raise

    def on_installed(self) -> None:
        """Mark all topics as dirty, as is necessary after a snapshot is installed."""
        self._grown.update(dict.fromkeys(self._topics))

    def push(self) -> None:
        """Deliver pending events within the per-turn limits.

        An exception from the application is re-raised after the other subscriptions have been served.
        """
        self._watch_leader()
        for topic in self._grown:
            self._due.update(self._topics.get(topic, {}))
        self._grown.clear()
        if not self._due:
            return
        # Subscriptions at the same position share a frame.
        frames: dict[tuple[str, int], tuple[int, int, bytes]] = {}
        trouble: Exception | None = None
        served = 0
        for first in list(islice(self._due, FOLLOWERS_AT_ONCE)):
            # Serve them together to share one system call.
            for follower in list(self.readers[first.reader].values()):
                if follower not in self._due:
                    continue
                if len(frames) >= FRAMES_AT_ONCE and (follower.topic, follower.position) not in frames:
                    continue
                del self._due[follower]
                served += 1
                try:
                    self._serve(follower, frames)
                except Exception as error:
                    trouble = error
            if served >= FOLLOWERS_AT_ONCE:
                break
        if self._due:
            self._soon()
        if trouble is not None:
            raise trouble

    # Internal helpers

    def _serve(self, follower: Follower, frames: dict[tuple[str, int], tuple[int, int, bytes]]) -> None:
        """Send events until the subscription is caught up or the connection's buffer is full."""
        reader = follower.reader
        while True:
            if reader.is_blocked:
                self._blocked[follower] = None
                return
            if reader.room_bytes <= 0:
                self._due[follower] = None
                return
            key = follower.topic, follower.position
            found = frames.get(key)
            if found is None:
                found = frames[key] = self._frame(*key)
            first, count, frame = found
            if not count and not follower.is_asked:
                return
            reader.send_events(frame)
            follower.position, follower.is_asked = first + count, False
            self._metrics.feed_events += count
            if count < FEED_EVENTS_PER_FRAME_MAX:
                return

    def _frame(self, topic: str, position: int) -> tuple[int, int, bytes]:
        first, events = self._application.read_feed(topic, position, FEED_EVENTS_PER_FRAME_MAX)
        kept, _ = self._application.read_feed(topic, 0, 0)
        return first, len(events), self._encode(Events(topic, first, kept, tuple(events)))

    def _drop(self, follower: Follower) -> None:
        del self.readers[follower.reader][follower.topic]
        followers = self._topics[follower.topic]
        del followers[follower]
        if not followers:
            del self._topics[follower.topic]
        self._due.pop(follower, None)
        self._blocked.pop(follower, None)
        self._metrics.feed_followers -= 1

    def _watch_leader(self) -> None:
        """Notify subscribers when the leader is lost. They send no requests, so they cannot detect a partition."""
        has_leader = self._leader() != NO_NODE
        if has_leader is not self._has_leader:
            self._has_leader = has_leader
            if not has_leader:
                for reader, follows in self.readers.items():
                    if follows:
                        reader.on_no_leader()
