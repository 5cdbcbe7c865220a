"""Tests for exactly-once, ordered event delivery to subscribers, and for reply delays."""

from random import Random
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.internet.task import Clock

from paxos_twisted.api import Declined
from paxos_twisted.apps.chat.limits import CHAT_ROOM_MESSAGES_MAX
from paxos_twisted.apps.chat.operations import Post
from paxos_twisted.apps.chat.state_machine import ChatMessage, Posted
from paxos_twisted.common.limits import (
    EVENTS_PER_FRAME_MAX,
    SUBSCRIPTION_BUFFER_BYTES,
    SUBSCRIPTIONS_PER_CONNECTION_MAX,
)
from paxos_twisted.common.types import NO_NODE, NodeId
from paxos_twisted.protocol.client import Events, Subscribe, Unsubscribe
from paxos_twisted.server.clients.reply_delay import ReplyDelay
from paxos_twisted.server.clients.subscriptions import (
    FRAMES_PER_TURN_MAX,
    SUBSCRIPTIONS_PER_TURN_MAX,
    SubscriptionManager,
)
from paxos_twisted.statemachine.users import UserTable
from paxos_twisted_client.adapters.twisted import make_reactor_io
from paxos_twisted_client.core import subscription as client_subscription
from paxos_twisted_client.core.subscription import PROBE_INTERVAL_S, Subscription
from tests.apps.helpers import make_chat
from tests.example_counts import scale_examples

_decode_events = msgspec.msgpack.Decoder(Events[ChatMessage]).decode


class FakeMetrics:
    subscriptions = 0
    subscription_events = 0


class FakeSubscriber:
    """A subscriber that buffers frames until the test drains them."""

    def __init__(self, user_id: int = 0) -> None:
        self.user_id = user_id
        self.is_blocked = False
        self.frames: list[bytes] = []
        self.buffered_bytes = 0
        self.no_leader_count = 0

    @property
    def buffer_space_bytes(self) -> int:
        return SUBSCRIPTION_BUFFER_BYTES - self.buffered_bytes

    def send_events(self, payload: bytes) -> None:
        self.frames.append(payload)
        self.buffered_bytes += len(payload)

    def on_no_leader(self) -> None:
        self.no_leader_count += 1

    def drain(self) -> list[Events[ChatMessage]]:
        frames, self.frames, self.buffered_bytes = self.frames, [], 0
        return [_decode_events(payload) for payload in frames]


class ChatReplica:
    """A chat state machine with a subscription manager."""

    def __init__(self) -> None:
        self.chat = make_chat()
        self.flush_requests = 0
        self.leader = NodeId(1)
        self.metrics = FakeMetrics()
        self.subscriptions = SubscriptionManager(
            self.chat.topics,
            msgspec.msgpack.encode,
            self._schedule_flush,
            lambda: self.leader,
            self.metrics,
            UserTable(),
        )

    def _schedule_flush(self) -> None:
        self.flush_requests += 1

    def apply(self, *ops: Post) -> list[Any]:
        return [self.chat.apply(op, 1) for op in ops]

    def end_turn(self) -> None:
        """Deliver events until no further flush is requested."""
        while self.flush_requests:
            self.flush_requests = 0
            self.subscriptions.push()


def post(number: int, room: str = "hall", size: int = 0) -> Post:
    return Post(room, number.to_bytes(16, "big"), "ann", f"message {number}".ljust(size, "."))


def bodies(batches: list[Events[ChatMessage]]) -> list[str]:
    return [event.body.rstrip(".") for events in batches for event in events.events]


def subscribe(node: ChatReplica, subscriber: FakeSubscriber, start: int = 0, topic: str = "hall") -> None:
    assert node.subscriptions.handle_request(subscriber, Subscribe(topic, start)) is None
    node.end_turn()


# Server side


def test_subscriber_receives_backlog_then_new_events() -> None:
    node, subscriber = ChatReplica(), FakeSubscriber()
    node.apply(post(0), post(1))
    subscribe(node, subscriber)
    assert bodies(subscriber.drain()) == ["message 0", "message 1"]
    node.apply(post(2), post(9, "yard"))
    node.subscriptions.push()
    (batch,) = subscriber.drain()
    assert (batch.topic, batch.first, batch.oldest_retained, len(batch.events)) == ("hall", 2, 0, 1)
    assert node.metrics.subscription_events == 3


def test_frames_per_turn_are_bounded() -> None:
    node, subscribers = ChatReplica(), [FakeSubscriber(), FakeSubscriber()]
    rooms = [f"room {number}" for number in range(SUBSCRIPTIONS_PER_CONNECTION_MAX)]
    node.apply(*(post(number, room) for number, room in enumerate(rooms)))
    for subscriber in subscribers:
        for room in rooms:
            assert node.subscriptions.handle_request(subscriber, Subscribe(room, 0)) is None
    node.subscriptions.push()
    assert [len(subscriber.frames) for subscriber in subscribers] == [FRAMES_PER_TURN_MAX] * 2, (
        "subscribers share frames"
    )
    node.end_turn()
    assert [len(subscriber.drain()) for subscriber in subscribers] == [len(rooms)] * 2


def test_large_fanout_is_spread_over_turns() -> None:
    node = ChatReplica()
    subscribers = [FakeSubscriber() for _ in range(3 * SUBSCRIPTIONS_PER_TURN_MAX)]
    for subscriber in subscribers:
        subscribe(node, subscriber)
        subscriber.drain()
    node.apply(post(0))
    node.subscriptions.push()
    assert sum(len(subscriber.frames) for subscriber in subscribers) == SUBSCRIPTIONS_PER_TURN_MAX
    node.end_turn()
    assert all(bodies(subscriber.drain()) == ["message 0"] for subscriber in subscribers)


def request_backlogs(node: ChatReplica, user_id: int) -> list[FakeSubscriber]:
    """Subscribe at many different positions, without delivering anything."""
    node.apply(*(post(number, "yard") for number in range(200)))
    subscribers = [FakeSubscriber(user_id) for _ in range(200)]
    for start, subscriber in enumerate(subscribers):
        node.subscriptions.handle_request(subscriber, Subscribe("yard", start))
    return subscribers


@pytest.mark.parametrize("is_probing", [False, True])
def test_current_subscriber_is_served_before_backlogs(is_probing: bool) -> None:
    node, subscriber = ChatReplica(), FakeSubscriber(1)
    subscribe(node, subscriber)
    others = request_backlogs(node, 1)
    if is_probing:
        node.subscriptions.handle_request(subscriber, Subscribe("hall", 0))
    node.apply(post(0))
    node.subscriptions.push()
    assert bodies(subscriber.drain()) == ["message 0"]
    assert others[0].frames
    node.end_turn()
    assert [len(bodies(other.drain())) for other in others] == list(range(200, 0, -1))


def test_users_take_turns_catching_up() -> None:
    node, subscriber = ChatReplica(), FakeSubscriber(2)
    node.apply(post(0))
    request_backlogs(node, 1)
    node.subscriptions.handle_request(subscriber, Subscribe("hall", 0))
    node.subscriptions.push()
    assert bodies(subscriber.drain()) == ["message 0"]


def test_mass_reconnection_is_not_overtaken_by_retention() -> None:
    node, subscribers = ChatReplica(), [FakeSubscriber() for _ in range(100)]
    for subscriber in subscribers:
        node.subscriptions.handle_request(subscriber, Subscribe("hall", 0))
    for turn in range(4):
        node.apply(*(post(50 * turn + number, size=1000) for number in range(50)))
        node.subscriptions.push()
    node.end_turn()
    assert {len(bodies(subscriber.drain())) for subscriber in subscribers} == {200}


def test_current_topics_do_not_starve_a_backlog_on_a_slow_connection() -> None:
    node, subscriber = ChatReplica(), FakeSubscriber()
    node.apply(post(0, "yard"))
    for topic in "yard", "hall":
        subscribe(node, subscriber, topic=topic)
    subscriber.drain()
    node.subscriptions.handle_request(subscriber, Subscribe("yard", 0))
    for number in range(1, 4):
        subscriber.buffered_bytes = SUBSCRIPTION_BUFFER_BYTES - 1
        node.apply(post(number))
        node.subscriptions.push()
    assert "message 0" in bodies(subscriber.drain())


def test_busy_topics_do_not_starve_the_others_of_a_connection() -> None:
    node, subscriber = ChatReplica(), FakeSubscriber()
    rooms = [f"room-{number}" for number in range(FRAMES_PER_TURN_MAX + 1)]
    for room in rooms:
        subscribe(node, subscriber, topic=room)
    for number in range(2):
        node.apply(*(post(number, room) for room in rooms))
        node.subscriptions.push()
    assert {batch.topic for batch in subscriber.drain() if batch.events} == set(rooms)


def test_subscription_is_acknowledged_without_events() -> None:
    node, subscriber = ChatReplica(), FakeSubscriber()
    subscribe(node, subscriber, start=-10)
    assert subscriber.drain() == [Events("hall", 0, 0, (), horizon=0)]
    subscribe(node, subscriber)
    assert subscriber.drain() == [Events("hall", 0, 0, (), horizon=0)]
    node.subscriptions.push()
    assert subscriber.drain() == []


def test_subscriber_ahead_of_replica_waits() -> None:
    node, subscriber = ChatReplica(), FakeSubscriber()
    node.apply(post(0))
    subscribe(node, subscriber, start=2)
    assert subscriber.drain() == [Events("hall", 2, 0, (), horizon=0)]
    node.apply(post(1))
    node.subscriptions.push()
    assert subscriber.drain() == []
    node.apply(post(2))
    node.subscriptions.push()
    assert bodies(subscriber.drain()) == ["message 2"]


def test_blocked_subscriber_catches_up_without_queueing() -> None:
    node, subscriber = ChatReplica(), FakeSubscriber()
    subscribe(node, subscriber)
    subscriber.drain()
    subscriber.is_blocked = True
    for number in range(500):
        node.apply(post(number))
        node.subscriptions.push()
    assert subscriber.frames == []
    subscriber.is_blocked = False
    node.subscriptions.on_writable(subscriber)
    node.end_turn()
    batches = subscriber.drain()
    assert bodies(batches) == [f"message {number}" for number in range(500)]
    assert max(len(events.events) for events in batches) == EVENTS_PER_FRAME_MAX


def test_bytes_per_turn_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.apps.chat.state_machine.CHAT_ROOM_BYTES_MAX", 10**9)
    node, subscriber = ChatReplica(), FakeSubscriber()
    node.apply(*(post(number, size=2000) for number in range(600)))
    assert node.subscriptions.handle_request(subscriber, Subscribe("hall", 0)) is None
    received: list[str] = []
    turns = 0
    while node.flush_requests:
        node.flush_requests = 0
        node.subscriptions.push()
        assert subscriber.buffered_bytes < SUBSCRIPTION_BUFFER_BYTES + 2 * EVENTS_PER_FRAME_MAX * 2100
        received += bodies(subscriber.drain())
        turns += 1
    assert received == [f"message {number}" for number in range(600)]
    assert turns > 2


def test_subscribers_at_same_position_share_encoding() -> None:
    encoded: list[Any] = []

    def encode(message: Any) -> bytes:
        encoded.append(message)
        return msgspec.msgpack.encode(message)

    node = ChatReplica()
    node.subscriptions = SubscriptionManager(
        node.chat.topics, encode, node._schedule_flush, lambda: node.leader, node.metrics, UserTable()
    )
    subscribers = [FakeSubscriber() for _ in range(50)]
    for subscriber in subscribers:
        subscribe(node, subscriber)
    encoded.clear()
    node.apply(post(0))
    node.subscriptions.push()
    assert [type(message) for message in encoded].count(Events) == 1
    assert all(bodies(subscriber.drain())[-1:] == ["message 0"] for subscriber in subscribers)


def test_unsubscribe_and_disconnect_remove_subscriptions() -> None:
    node, first, second = ChatReplica(), FakeSubscriber(), FakeSubscriber()
    subscribe(node, first)
    subscribe(node, second)
    subscribe(node, second, topic="yard")
    assert node.metrics.subscriptions == 3
    first.drain()
    assert node.subscriptions.handle_request(first, Unsubscribe("hall")) is None
    assert node.subscriptions.handle_request(first, Unsubscribe("never")) is None
    node.apply(post(0))
    node.end_turn()
    assert first.drain() == []
    node.subscriptions.remove_subscriber(second)
    node.subscriptions.remove_subscriber(first)
    assert not node.subscriptions.has_subscribers
    assert node.metrics.subscriptions == 0
    node.subscriptions.push()


def test_subscriptions_per_connection_are_bounded() -> None:
    node, subscriber = ChatReplica(), FakeSubscriber()
    for number in range(SUBSCRIPTIONS_PER_CONNECTION_MAX):
        subscribe(node, subscriber, topic=f"room-{number}")
    error = node.subscriptions.handle_request(subscriber, Subscribe("one more", 0))
    assert error == f"too many subscriptions on one connection (limit {SUBSCRIPTIONS_PER_CONNECTION_MAX})"
    assert node.subscriptions.handle_request(subscriber, Subscribe("room-0", 0)) is None, (
        "repositioning is allowed at the limit"
    )


def test_leader_loss_is_reported_once() -> None:
    node, subscriber, bystander = ChatReplica(), FakeSubscriber(), FakeSubscriber()
    subscribe(node, subscriber)
    subscribe(node, bystander)
    node.subscriptions.handle_request(bystander, Unsubscribe("hall"))
    node.leader = NO_NODE
    node.subscriptions.push()
    node.subscriptions.push()
    node.leader = NodeId(2)
    node.subscriptions.push()
    assert (subscriber.no_leader_count, bystander.no_leader_count) == (1, 0)


def test_snapshot_install_wakes_subscriptions() -> None:
    node, subscriber = ChatReplica(), FakeSubscriber()
    subscribe(node, subscriber)
    subscriber.drain()
    source = ChatReplica()
    source.apply(post(0))
    for table, contents in zip(node.chat.tables(), source.chat.tables(), strict=True):
        table.replace_contents(contents)
    node.subscriptions.on_installed()
    node.subscriptions.push()
    assert bodies(subscriber.drain()) == ["message 0"]


def test_rejections_and_duplicates_produce_no_events() -> None:
    node, subscriber = ChatReplica(), FakeSubscriber()
    node.apply(post(0))
    for topic in "hall", "\0":
        subscribe(node, subscriber, topic=topic)
    subscriber.drain()
    assert [type(result) for result in node.apply(post(0), post(1, "\0"))] == [Posted, Declined]
    node.subscriptions.push()
    assert subscriber.drain() == []


# Server and client together


class FakeConnection:
    """A client connection that calls a replica directly."""

    def __init__(self, node: ChatReplica) -> None:
        self.node = node
        self.subscriber = FakeSubscriber()
        self.is_open = True
        self.is_lossy = False
        self.protocol_error = ""

    def describe_topic_mismatch(self, topic: str) -> str:
        return ""

    def send(self, message: Subscribe | Unsubscribe) -> None:
        if not self.is_lossy:
            assert self.node.subscriptions.handle_request(self.subscriber, message) is None


class FakePool:
    """A connection pool whose current connection is set by the test."""

    def __init__(self) -> None:
        self.current: FakeConnection | None = None
        self.subscriptions: dict[int, Subscription] = {}

    def subscribe(self, clock: Any, topic: str, start: int, *callbacks: Any) -> Subscription:
        route: Any = self
        io, subscriber = make_reactor_io(clock, now_ns=lambda: 0), client_subscription.Subscriber(*callbacks)
        self.subscriptions[0] = Subscription(route, io, Subscribe(topic, start), subscriber, self.subscriptions.pop)
        return self.subscriptions[0]


@given(seed=st.integers(0, 2**32))
@settings(max_examples=scale_examples(200))
def test_events_arrive_once_and_in_order_across_failovers(seed: int) -> None:
    rng = Random(seed)
    log: list[Post] = []
    nodes = [ChatReplica() for _ in range(3)]
    applied = [0] * 3
    clock, pool = Clock(), FakePool()
    received: list[tuple[int, str]] = []
    gaps: list[tuple[int, int]] = []
    start = rng.choice([0, 0, -3])
    subscription = pool.subscribe(
        clock,
        "hall",
        start,
        lambda first, events: received.extend((first + offset, event.body) for offset, event in enumerate(events)),
        lambda first, stop: gaps.append((first, stop)),
    )

    def apply(index: int, count: int) -> None:
        for op in log[applied[index] : applied[index] + count]:
            nodes[index].apply(op)
        applied[index] = min(applied[index] + count, len(log))
        nodes[index].flush_requests += 1

    def fail_over() -> None:
        old = pool.current
        if old is not None:
            old.is_open = False
            old.node.subscriptions.remove_subscriber(old.subscriber)
            pool.current = None
            subscription.on_lost(old)  # type: ignore[arg-type]
        pool.current = FakeConnection(rng.choice(nodes))
        subscription.resubscribe()

    def deliver(lossy: bool) -> None:
        connection = pool.current
        if connection is None:
            return
        connection.node.end_turn()
        for events in connection.subscriber.drain():
            if connection is pool.current and not (lossy and rng.random() < 0.2):
                subscription.handle_events(events, "")
        connection.node.subscriptions.on_writable(connection.subscriber)
        connection.node.end_turn()

    for _ in range(60):
        match rng.randrange(7):
            case 0 | 1:
                log.append(post(len(log)))
            case 2 | 3:
                apply(rng.randrange(3), rng.randrange(1, 4))
            case 4:
                deliver(lossy=True)
            case 5:
                if rng.random() < 0.4:
                    fail_over()
                if pool.current is not None:
                    pool.current.is_lossy = rng.random() < 0.2
                    pool.current.subscriber.is_blocked = rng.random() < 0.2
            case _:
                clock.advance(PROBE_INTERVAL_S * rng.random())
    # Heal the network and let all replicas catch up. The client must then have every event.
    if pool.current is None:
        fail_over()
    assert pool.current is not None
    pool.current.is_lossy = pool.current.subscriber.is_blocked = False
    for index in range(3):
        apply(index, len(log))
    for _ in range(4):
        clock.advance(PROBE_INTERVAL_S)
        deliver(lossy=False)
    positions = [position for position, _ in received]
    assert [body for _, body in received] == [f"message {position}" for position in positions]
    assert not gaps
    if positions:
        assert positions == list(range(positions[0], len(log)))
    assert start < 0 or len(positions) == len(log)
    assert subscription.get_oldest_pending_ns(pool.current) is None  # type: ignore[arg-type]
    subscription.close()
    subscription.close()
    assert not clock.getDelayedCalls()
    assert not pool.subscriptions


def test_discarded_events_are_reported_as_gap() -> None:
    node, clock, pool = ChatReplica(), Clock(), FakePool()
    received: list[int] = []
    gaps: list[tuple[int, int]] = []
    subscription = pool.subscribe(
        clock,
        "hall",
        2,
        lambda first, events: received.append(first),
        lambda *gap: gaps.append(gap),  # type: ignore[arg-type]
    )
    node.apply(*(post(number) for number in range(CHAT_ROOM_MESSAGES_MAX + 10)))
    pool.current = FakeConnection(node)
    subscription.resubscribe()
    node.end_turn()
    for events in pool.current.subscriber.drain():
        subscription.handle_events(events, "")
    assert gaps == [(2, 10)]
    assert received[0] == 10
    assert subscription.position == CHAT_ROOM_MESSAGES_MAX + 10
    subscription.close()


def test_idle_subscription_probes_node() -> None:
    node, clock, pool = ChatReplica(), Clock(), FakePool()
    subscription = pool.subscribe(clock, "hall", 0, lambda first, events: None, None)  # type: ignore[arg-type]
    pool.current = FakeConnection(node)
    subscription.resubscribe()
    connection: Any = pool.current
    assert subscription.get_oldest_pending_ns(connection) == 0, "the read timeout must cover the subscribe request"
    node.end_turn()
    (batch,) = pool.current.subscriber.drain()
    subscription.handle_events(batch, "")
    assert subscription.get_oldest_pending_ns(connection) is None
    clock.advance(PROBE_INTERVAL_S)
    assert subscription.get_oldest_pending_ns(connection) == 0
    subscription.close()


# Reply delay


def test_delayed_replies_are_sent_in_order() -> None:
    clock = Clock()
    delay = ReplyDelay(clock, 0.1, ["bid"])
    sent: list[int] = []
    delay.put(lambda: sent.append(1))
    clock.advance(0.06)
    delay.put(lambda: sent.append(2))
    assert len(delay) == 2
    clock.advance(0.05)
    assert sent == [1]
    clock.advance(0.05)
    assert sent == [1, 2]
    assert not clock.getDelayedCalls()
    delay.put(lambda: sent.append(3))
    delay.flush()
    assert sent == [1, 2, 3], "flush must send immediately"
    clock.advance(1)
    assert sent == [1, 2, 3]


def test_post_result_is_small() -> None:
    """Bound the size of a post's result, which is cached in each session."""
    assert len(msgspec.msgpack.encode(Posted(2**40))) < 20
