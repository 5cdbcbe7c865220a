"""Tests of many consumers on one client, and of the gaps that they must be told about."""

from collections.abc import Callable
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred, gatherResults, succeed
from twisted.internet.task import deferLater

from paxos_twisted.api import Application, Topics, command
from paxos_twisted.apps.auction.limits import AUCTION_EVENTS_MAX
from paxos_twisted.apps.registry import load_class
from paxos_twisted.common.limits import EVENTS_PER_FRAME_MAX
from paxos_twisted_client import (
    AuctionClient,
    ChatClient,
    Client,
    ClientClosedError,
    CompactedError,
    UnavailableError,
)
from paxos_twisted_client.core.codec import Codec
from paxos_twisted_client.core.subscription_pools import IDLE_CHECK_INTERVAL_S
from tests.client.subscribers import Consumer, Simulation

KEEP = 300


class Feeds(Application):
    def __init__(self) -> None:
        self.feeds = Topics("feeds", int, keep=KEEP, permissions="listen {topic}", prefix="")

    @command
    def publish(self, name: str, count: int, discard: int = 0) -> None:
        """Publish events, each of which is its own position."""
        topic = self.feeds[name]
        for _ in range(count):
            topic.publish(topic.positions.stop)
        for _ in range(discard):
            topic.discard_oldest()

    @command
    def delete(self, name: str) -> None:
        del self.feeds[name]


@pytest.fixture
def simulation() -> Simulation:
    return Simulation(load_class(Feeds))


@pytest.fixture
def client(simulation: Simulation) -> Any:
    return simulation.connect(Client)


@pytest.fixture
def publish(simulation: Simulation, client: Any) -> Callable[..., None]:
    return lambda *args: simulation.wait(client.call(Feeds.publish, *args))


def count_subscriptions(client: Any) -> list[int]:
    """Return the number of subscriptions in each of a client's pools."""
    pools = client.runner._executor._subscription_pools
    return [len(pool.subscriptions) for pool in (pools.main, *pools._extras)]


def have_reached(consumers: list[Consumer], position: int) -> bool:
    assert not [consumer.error for consumer in consumers if consumer.error]
    return all(consumer.items and consumer.items[-1][0] == position for consumer in consumers)


# Sharing


@pytest.mark.stage("checks")
def test_thousands_of_consumers_share_one_connection_across_a_failover(
    simulation: Simulation, client: Any, publish: Callable[..., None]
) -> None:
    publish("news", 100)
    starts = [Random(seed).randrange(-100, 200) for seed in range(2000)]
    consumers = [Consumer(client.subscribe("news", start, incarnation=client.incarnation)) for start in starts]
    simulation.cluster.run(2000)
    assert count_subscriptions(client) == [1]
    publish("news", 50)
    simulation.cluster.kill(simulation.cluster.wait_for_leader())
    publish("news", 50)
    simulation.run_until(lambda: have_reached(consumers, 199))
    expected = [(position, position) for position in range(200)]
    for start, consumer in zip(starts, consumers, strict=True):
        assert consumer.items == expected[start if start >= 0 else 100 + start :]


@pytest.mark.stage("checks")
def test_client_follows_more_topics_than_a_connection_can(
    simulation: Simulation, client: Any, publish: Callable[..., None]
) -> None:
    names = [f"topic {number}" for number in range(200)]
    consumers = [Consumer(client.subscribe(name)) for name in names * 2]
    for position in range(2):
        simulation.wait(gatherResults([client.call(Feeds.publish, name, 1) for name in names]))
        simulation.run_until(lambda: have_reached(consumers, position))  # noqa: B023
        if not position:
            simulation.cluster.kill(simulation.cluster.wait_for_leader())
    assert {tuple(consumer.positions) for consumer in consumers} == {(0, 1)}
    assert sum(count_subscriptions(client)) == len(names)
    for consumer in consumers:
        consumer.task.cancel()
    simulation.cluster.run(int(IDLE_CHECK_INTERVAL_S * 1000) + 1)
    assert count_subscriptions(client) == [0]


def test_closing_ends_the_consumers_on_every_connection(simulation: Simulation, client: Any) -> None:
    consumers = [Consumer(client.subscribe(f"topic {number % 100}")) for number in range(200)]
    simulation.cluster.run(500)
    simulation.wait(client.runner.close())
    assert {type(consumer.error) for consumer in consumers} == {ClientClosedError}


def test_stuck_and_canceled_consumers_do_not_affect_others(
    simulation: Simulation, client: Any, publish: Callable[..., None]
) -> None:
    resume: Deferred[None] = Deferred()
    canceled = Consumer(client.subscribe("news"))
    stuck = Consumer(client.subscribe("news"), lambda: resume)
    steady = Consumer(client.subscribe("news"))
    simulation.cluster.run(500)
    canceled.task.cancel()
    for count in 1, KEEP, KEEP:
        publish("news", count)
        simulation.cluster.run(200)
    resume.callback(None)
    simulation.run_until(lambda: stuck.error)
    assert steady.positions == list(range(2 * KEEP + 1))
    assert (type(canceled.error), canceled.positions) == (CancelledError, [])
    assert (type(stuck.error), stuck.positions) == (CompactedError, [0])


@pytest.mark.parametrize("pause_s", [0, 0.03])
def test_subscription_stays_open_while_its_consumer_keeps_up(
    simulation: Simulation, client: Any, publish: Callable[..., None], pause_s: float
) -> None:
    clock = simulation.cluster.env.clock
    consumer = Consumer(client.subscribe("news"), (lambda: deferLater(clock, pause_s)) if pause_s else None)
    publish("news", 1)
    simulation.cluster.run(500)
    subscriptions = client.runner._executor.pool.subscriptions
    opened = list(subscriptions)
    for _ in range(5):
        for _ in range(3):  # The later ones arrive while the consumer pauses.
            publish("news", 1)
        simulation.cluster.run(200)
    assert consumer.positions == list(range(16))
    assert list(subscriptions) == opened != []


@pytest.mark.parametrize(("further_events", "wait_ms"), [(0, 300), (EVENTS_PER_FRAME_MAX + 1, 50)])
def test_subscription_ends_when_its_consumer_falls_behind(
    simulation: Simulation, client: Any, publish: Callable[..., None], further_events: int, wait_ms: int
) -> None:
    resume: Deferred[None] = Deferred()
    consumer = Consumer(client.subscribe("news"), lambda: succeed(None) if resume.called else resume)
    simulation.cluster.run(500)
    publish("news", 1)
    simulation.run_until(lambda: consumer.items)
    assert count_subscriptions(client) == [1]
    publish("news", further_events)
    simulation.cluster.run(wait_ms)
    assert count_subscriptions(client) == [0]
    resume.callback(None)
    publish("news", 1)
    simulation.run_until(lambda: have_reached([consumer], further_events + 1))
    assert consumer.positions == list(range(further_events + 2))


def test_forbidden_newcomers_do_not_end_a_consumer(simulation: Simulation, publish: Callable[..., None]) -> None:
    simulation.cluster.operator.change_users("set", "ann", ("listen news",))
    simulation.run_until(lambda: simulation.cluster.model.has_user("ann"))
    ann = simulation.connect(Client, "ann")
    consumer = Consumer(ann.with_options(timeout=0.5).subscribe("news"))
    publish("news", 1)
    simulation.run_until(lambda: have_reached([consumer], 0))
    intruders = [Consumer(ann.subscribe(f"secret {number}")) for number in range(40)]
    simulation.run_until(lambda: all(intruder.error for intruder in intruders))
    assert {getattr(intruder.error, "reason", "") for intruder in intruders} == {"forbidden"}
    publish("news", 1)
    simulation.run_until(lambda: have_reached([consumer], 1))


def test_each_consumer_keeps_its_own_timeout(simulation: Simulation, client: Any, publish: Callable[..., None]) -> None:
    publish("news", 1)
    hasty, patient = (Consumer(client.with_options(timeout=limit).subscribe("news")) for limit in (2, 60))
    simulation.cluster.run(5000)
    assert (hasty.error, count_subscriptions(client)) == (None, [1])
    for node in simulation.cluster.ids:
        simulation.cluster.kill(node)
    simulation.cluster.run(1500)
    newcomer = Consumer(client.with_options(timeout=2).subscribe("news", 1, incarnation=client.incarnation))
    simulation.cluster.run(1000)
    assert (type(hasty.error), newcomer.error) == (UnavailableError, None)
    simulation.cluster.run(1100)
    assert type(newcomer.error) is UnavailableError
    simulation.cluster.heal_all()
    publish("news", 1)
    simulation.run_until(lambda: have_reached([patient], 1))


@pytest.mark.stage("checks")
@pytest.mark.parametrize("seed", range(6))
def test_consumer_gets_consecutive_events_or_an_error(seed: int) -> None:
    rng = Random(seed)
    simulation = Simulation(load_class(Feeds), seed)
    cluster = simulation.cluster
    client = simulation.connect(Client).with_options(timeout=60)
    ends = dict.fromkeys("abc", 0)
    consumers: list[tuple[str, int, Consumer]] = []

    def pause() -> Deferred[None]:
        return deferLater(cluster.env.clock, rng.choice([0.001, 0.001, 0.02]))

    for _ in range(40):
        name = rng.choice("abc")
        count = rng.choice([1, 1, 5, 120, KEEP + 1])
        simulation.wait(client.call(Feeds.publish, name, count))
        ends[name] += count
        for _ in range(rng.randrange(6)):
            start = rng.choice([0, -5, max(ends[name] - rng.randrange(-20, KEEP), 1)])
            items = client.subscribe(name, start, incarnation=client.incarnation)
            consumers.append((name, start, Consumer(items, rng.choice([None, None, pause]))))
        if consumers and rng.random() < 0.3:
            consumers.pop(rng.randrange(len(consumers)))[2].task.cancel()
        if rng.random() < 0.1:
            cluster.heal_all()
            cluster.kill(rng.choice(cluster.ids))
        cluster.run(rng.choice([0, 1, 50]))
    for name in ends:
        simulation.wait(client.call(Feeds.publish, name, 21))
    simulation.run_until(lambda: all(c.error or c.items[-1:] == [(ends[name] + 20,) * 2] for name, _, c in consumers))
    for _, start, consumer in consumers:
        first = start if start > 0 or not consumer.items else consumer.positions[0]
        assert consumer.items == [(position, position) for position in range(first, first + len(consumer.items))]
        assert isinstance(consumer.error, CompactedError | None)
    assert any(consumer.error is None for _, _, consumer in consumers)


# Gaps


def overflow_room(client: Any) -> list[Deferred[Any]]:
    return [client.post("hall", "ann", "." * 2000) for _ in range(100)]


def overflow_auction(client: Any) -> list[Deferred[Any]]:
    return [client.bid("hall", "ann", amount + 1) for amount in range(AUCTION_EVENTS_MAX + 1)]


@pytest.mark.parametrize("skip_missed", [False, True])
@pytest.mark.parametrize(
    ("application", "client_type", "create", "overflow"),
    [
        ("chat", ChatClient, lambda client: client.post("hall", "ann", "first"), overflow_room),
        ("auction", AuctionClient, lambda client: client.start("hall"), overflow_auction),
    ],
)
def test_built_in_application_reports_a_gap(
    application: str, client_type: Any, create: Any, overflow: Any, skip_missed: bool
) -> None:
    simulation = Simulation(application)
    client = simulation.connect(client_type)
    simulation.wait(create(client))
    items = client.subscribe("hall", skip_missed=True) if skip_missed else client.subscribe("hall")
    assert simulation.wait(anext(items))[0] == 0
    simulation.wait(gatherResults(overflow(client)))
    if skip_missed:
        assert simulation.wait(anext(items))[0] > 1
    else:
        with pytest.raises(CompactedError, match="positions 1 to"):
            simulation.wait(anext(items))


@pytest.mark.parametrize(("count", "discard"), [(5, 2), (5, 5), (KEEP + 1, 0)])
def test_first_events_of_a_topic_are_not_skipped(
    simulation: Simulation, client: Any, publish: Callable[..., None], count: int, discard: int
) -> None:
    consumer = Consumer(client.subscribe("news"))
    simulation.cluster.run(500)
    publish("news", count, discard)
    simulation.run_until(lambda: consumer.error or consumer.items)
    assert (type(consumer.error), consumer.items) == (CompactedError, [])


def test_deleting_a_topic_with_unread_events_is_reported_at_once(
    simulation: Simulation, client: Any, publish: Callable[..., None]
) -> None:
    publish("news", 1)
    items = client.subscribe("news")
    simulation.wait(anext(items))
    publish("news", 1)
    simulation.wait(client.call(Feeds.delete, "news"))
    with pytest.raises(CompactedError, match="positions 1 to 1"):
        simulation.wait(anext(items))


@pytest.mark.parametrize("has_horizon", [True, False], ids=["current node", "node of 0.6.0"])
@pytest.mark.parametrize("delay_ms", [0, 5000])
def test_deleting_another_topic_is_no_gap(
    simulation: Simulation,
    client: Any,
    publish: Callable[..., None],
    monkeypatch: pytest.MonkeyPatch,
    has_horizon: bool,
    delay_ms: int,
) -> None:
    if not has_horizon:
        decode = Codec.decode_events
        monkeypatch.setattr(Codec, "decode_events", lambda codec, frame: decode(codec, replace(frame, horizon=None)))
    consumer = Consumer(client.subscribe("news"))
    publish("other", 7)
    simulation.wait(client.call(Feeds.delete, "other"))
    simulation.cluster.run(delay_ms)
    publish("news", 2)
    simulation.run_until(lambda: have_reached([consumer], 8))
    assert consumer.positions == [7, 8]


# Types


def test_event_type_must_be_the_declared_one(simulation: Simulation, client: Any, publish: Callable[..., None]) -> None:
    type Number = int
    publish("news", 1)
    assert simulation.wait(anext(client.subscribe("news", event_type=Number))) == (0, 0)
    with pytest.raises(
        TypeError, match="event_type must be <class 'int'>, as topic 'news' declares, got <class 'str'>"
    ):
        client.subscribe("news", event_type=str)
