"""Topic subscriptions, which deliver each application event to each subscriber once and in order.

A subscription is only a cursor into a topic. Events are read from the applied state when the connection is writable, so
a slow subscriber needs no queue and can resume from its position on another node. Events that the application has
discarded in the meantime appear as a gap in the positions.

    events published ──> dirty topics ──> ready subscriptions ──> event frames
                                              │            ^
                                              └── blocked ─┘ when the connection drains

Each turn serves the current subscriptions, and then those that are catching up. In both groups, users take turns.
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from paxos_twisted.common.limits import EVENTS_PER_FRAME_MAX, SUBSCRIPTIONS_PER_CONNECTION_MAX
from paxos_twisted.common.types import NO_NODE, NodeId
from paxos_twisted.protocol.client import Events, Subscribe, Unsubscribe
from paxos_twisted.server.clients.events import Subscriber
from paxos_twisted.server.clients.metrics import ClientMetrics
from paxos_twisted.server.clients.round_robin import RoundRobinQueue
from paxos_twisted.statemachine.topics import TopicDirectory
from paxos_twisted.statemachine.users import ALL_PERMISSIONS, UserTable

FRAMES_PER_TURN_MAX: Final = 16
"""Approximate maximum number of distinct frames to encode per turn and group, so that other work is not starved."""

SUBSCRIPTION_BYTES: Final = 700
"""Approximate memory usage of a subscription, excluding its topic name."""

SUBSCRIPTIONS_PER_TURN_MAX: Final = 512
"""Approximate maximum number of subscriptions to serve per turn and group. This many take a few milliseconds."""


class _Frame(NamedTuple):
    """An encoded `Events` message without its ID, which subscriptions at the same position can therefore share."""

    first_position: int
    event_count: int
    before_id: bytes
    after_id: bytes


class Subscription:
    """A subscriber's cursor into one topic."""

    __slots__ = ("id", "is_catching_up", "needs_ack", "owner", "position", "subscriber", "topic")

    def __init__(self, subscriber: Subscriber, topic: str, position: int, subscription_id: int) -> None:
        self.subscriber = subscriber
        self.id = subscription_id
        self.owner: object = subscriber.user_id or subscriber
        self.topic = topic
        self.position = position
        """Position of the next event to send. A negative initial value is relative to the end of the topic."""
        self.needs_ack = True
        """Whether a frame must be sent to acknowledge the subscription, even if there are no events."""
        self.is_catching_up = True
        """Whether the subscription is new or has been moved, or its last turn ended with a full frame."""


class SubscriptionManager:
    """The subscriptions to topics on one node. Implements `EventSource`.

    Args:
        directory: The application's topics.
        encode: Encodes a frame payload.
        schedule_flush: Requests an end-of-turn flush, in which events are delivered.
        leader: Returns the known leader, or `NO_NODE`.
        metrics: The metrics to update.
        users: The source of permissions.
    """

    def __init__(
        self,
        directory: TopicDirectory,
        encode: Callable[[Any], bytes],
        schedule_flush: Callable[[], None],
        leader: Callable[[], NodeId],
        metrics: ClientMetrics,
        users: UserTable,
    ) -> None:
        self._directory = directory
        self._encode = encode
        self._schedule_flush = schedule_flush
        self._leader = leader
        self._metrics = metrics
        self._users = users
        self._topics: dict[str, dict[Subscription, None]] = {}
        self.subscribers: dict[Subscriber, dict[tuple[str, int], Subscription]] = {}
        """Each subscriber's subscriptions, by topic and ID."""
        self._dirty_topics: dict[str, None] = {}  # Topics with new events.
        # Every subscription is in exactly one of the following.
        self._idle: dict[str, dict[Subscription, None]] = {}  # Subscriptions at the end of each topic.
        self._current: RoundRobinQueue[Subscription] = RoundRobinQueue()
        self._catching_up: RoundRobinQueue[Subscription] = RoundRobinQueue()
        self._blocked: dict[Subscription, None] = {}  # Subscriptions that wait for their connection to drain.
        self._has_leader = True
        directory.observe(self._on_publish)

    def attach(self, may_deliver: Callable[[], bool]) -> None:
        """Do nothing. Events are sent only in `push`, which the driver calls only if they may be."""

    # Called by connections

    def is_permitted(self, user_id: int, message: Subscribe | Unsubscribe) -> bool:
        """Return whether a user may send a request."""
        return self.can_subscribe(user_id, message.topic)

    def can_subscribe(self, user_id: int, topic: str) -> bool:
        """Return whether a user has permission to subscribe to `topic`."""
        found = self._directory.find(topic)
        permissions = (ALL_PERMISSIONS,) if found is None else found.family.permissions
        return self._users.has_permission(user_id, [permission.replace("{topic}", topic) for permission in permissions])

    def is_authorized(self, subscriber: Subscriber) -> bool:
        """Return whether a connection's user still has permission for all of its subscriptions."""
        return all(self.can_subscribe(subscriber.user_id, topic) for topic, _ in self.subscribers.get(subscriber, ()))

    def measure(self, subscriber: Subscriber) -> int:
        """Return the memory that a connection's subscriptions use, in bytes."""
        return sum(SUBSCRIPTION_BYTES + 4 * len(topic) for topic, _ in self.subscribers.get(subscriber, ()))

    def handle_request(self, subscriber: Subscriber, message: Subscribe | Unsubscribe) -> str | None:
        """Add, reposition or remove a subscription, and return an error message or None."""
        subscriptions = self.subscribers.setdefault(subscriber, {})
        subscription = subscriptions.get((message.topic, message.id))
        if isinstance(message, Unsubscribe):
            if subscription is not None:
                self._drop(subscription)
        elif subscription is not None:
            if message.start != subscription.position:  # Otherwise, the client is only probing the connection.
                self._current.discard(subscription)
                subscription.is_catching_up = True
            subscription.position = message.start
            subscription.needs_ack = True
            self._wake(subscription)
            if self._leader() == NO_NODE:  # A client with one address comes back to this node after the first notice.
                subscriber.on_no_leader()
        elif len(subscriptions) >= SUBSCRIPTIONS_PER_CONNECTION_MAX:
            return f"too many subscriptions on one connection (limit {SUBSCRIPTIONS_PER_CONNECTION_MAX})"
        else:
            subscription = Subscription(subscriber, message.topic, message.start, message.id)
            subscriptions[message.topic, message.id] = subscription
            self._topics.setdefault(message.topic, {})[subscription] = None
            self._idle.setdefault(message.topic, {})
            self._wake(subscription)
            self._metrics.subscriptions += 1
        self._schedule_flush()
        return None

    def on_writable(self, subscriber: Subscriber) -> None:
        """Resume the blocked subscriptions of a connection that has drained."""
        for subscription in self.subscribers.get(subscriber, {}).values():
            if subscription in self._blocked:
                self._wake(subscription)
                self._schedule_flush()

    def remove_subscriber(self, subscriber: Subscriber) -> None:
        """Remove all subscriptions of a closed connection."""
        for subscription in list(self.subscribers.get(subscriber, {}).values()):
            self._drop(subscription)
        self.subscribers.pop(subscriber, None)

    # Called by the driver

    @property
    def has_subscribers(self) -> bool:
        """Whether any subscription exists."""
        return bool(self._topics)

    def on_installed(self) -> None:
        """Mark all topics as dirty, as is necessary after a snapshot is installed."""
        self._dirty_topics.update(dict.fromkeys(self._topics))

    def redirect_all(self) -> None:
        """End all subscriptions, and tell the subscribers to try another node."""
        for subscriber, subscriptions in list(self.subscribers.items()):
            if subscriptions:
                subscriber.on_no_leader()
            self.remove_subscriber(subscriber)

    def push(self) -> None:
        """Deliver pending events within the per-turn limits."""
        self._check_leader()
        for topic in self._dirty_topics:
            for subscription in list(self._idle.get(topic, ())):
                self._wake(subscription)
        self._dirty_topics.clear()
        if not (self._current or self._catching_up):
            return
        self._serve_group(self._current)
        self._serve_group(self._catching_up)
        if self._current or self._catching_up:
            self._schedule_flush()

    # Internal helpers

    def _wake(self, subscription: Subscription) -> None:
        self._idle[subscription.topic].pop(subscription, None)
        self._blocked.pop(subscription, None)
        (self._catching_up if subscription.is_catching_up else self._current).add(subscription)

    def _serve_group(self, ready: RoundRobinQueue[Subscription]) -> None:
        """Serve ready subscriptions within the per-turn limits."""
        # Subscriptions at the same position share a frame.
        frame_cache: dict[tuple[str, int], _Frame] = {}
        visited: set[Subscriber] = set()
        served_count = 0
        for first in ready.peek(SUBSCRIPTIONS_PER_TURN_MAX):
            if (subscriber := first.subscriber) in visited or first not in ready:
                continue
            visited.add(subscriber)
            if len(frame_cache) < FRAMES_PER_TURN_MAX:  # A user who only gets shared frames keeps its place.
                ready.rotate(first.owner)
            # Serve them together to share one system call, starting with the one that has waited longest.
            for subscription in ({(first.topic, first.id): first} | self.subscribers[subscriber]).values():
                if subscription not in ready:
                    continue
                if (
                    len(frame_cache) >= FRAMES_PER_TURN_MAX
                    and (subscription.topic, subscription.position) not in frame_cache
                ):
                    continue
                if subscription is not first and subscriber.buffer_space_bytes <= 0:
                    break
                ready.discard(subscription)
                served_count += 1
                self._serve(subscription, frame_cache)
            if served_count >= SUBSCRIPTIONS_PER_TURN_MAX:
                break

    def _serve(self, subscription: Subscription, frame_cache: dict[tuple[str, int], _Frame]) -> None:
        """Send events until the subscription is caught up or the connection's buffer is full."""
        subscriber = subscription.subscriber
        subscription.is_catching_up = False  # If current topics have filled the buffer, it competes with them next.
        while not subscriber.is_blocked and subscriber.buffer_space_bytes > 0:
            key = subscription.topic, subscription.position
            cached = frame_cache.get(key)
            if cached is None:
                cached = frame_cache[key] = self._build_frame(*key)
            first_position, count, before_id, after_id = cached
            if count or subscription.needs_ack:
                subscriber.send_events(before_id + self._encode(subscription.id) + after_id)
                subscription.position = first_position + count
                subscription.needs_ack = False
                self._metrics.subscription_events += count
            subscription.is_catching_up = count >= EVENTS_PER_FRAME_MAX
            if not subscription.is_catching_up:
                self._idle[subscription.topic][subscription] = None
                return
        if subscriber.is_blocked:
            self._blocked[subscription] = None
        else:
            self._wake(subscription)

    def _build_frame(self, name: str, position: int) -> _Frame:
        topic = self._directory.find(name)  # The next version of the application may add it.
        first, events = (max(position, 0), []) if topic is None else topic.read(position, EVENTS_PER_FRAME_MAX)
        oldest_retained = 0 if topic is None else topic.positions.start
        horizon = 0 if topic is None else max(topic.family.horizon.values(), default=0)
        packed = () if topic is None else tuple(map(topic.family.value_type.pack, events))
        encoded = self._encode(Events(name, first, oldest_retained, packed, 0, horizon))
        after_id = self._encode(horizon)
        return _Frame(first, len(events), encoded.removesuffix(self._encode(0) + after_id), after_id)

    def _on_publish(self, topic: str) -> None:
        if topic in self._topics:
            self._dirty_topics[topic] = None

    def _drop(self, subscription: Subscription) -> None:
        del self.subscribers[subscription.subscriber][subscription.topic, subscription.id]
        subscriptions = self._topics[subscription.topic]
        del subscriptions[subscription]
        self._idle[subscription.topic].pop(subscription, None)
        if not subscriptions:
            del self._topics[subscription.topic], self._idle[subscription.topic]
        self._current.discard(subscription)
        self._catching_up.discard(subscription)
        self._blocked.pop(subscription, None)
        self._metrics.subscriptions -= 1

    def _check_leader(self) -> None:
        """Notify subscribers when the leader is lost. They send no requests, so they cannot detect a partition."""
        has_leader = self._leader() != NO_NODE
        if has_leader is not self._has_leader:
            self._has_leader = has_leader
            if not has_leader:
                for subscriber, subscriptions in self.subscribers.items():
                    if subscriptions:
                        subscriber.on_no_leader()
