"""Tests for the test cluster's asyncio client."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from paxos_twisted.api import Application, Table, Topic, command, query
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted_client import OutcomeUnknownError, RejectedError, UnavailableError
from paxos_twisted_lab import testing
from paxos_twisted_lab.simulator.checks.invariants import InvariantError


class Tickets(Application):
    def __init__(self) -> None:
        self.owners = Table("owners", int, str)
        self.sold = Topic("sold", int)

    @command
    def take(self) -> int:
        self.owners[number := len(self.owners)] = self.context.user
        self.sold.publish(number)
        return number

    @command
    def announce_later(self, seconds: int) -> None:
        self.context.schedule(self.context.now_ms + 1000 * seconds, Tickets.announce)

    @command(internal=True)
    def announce(self) -> None:
        self.sold.publish(-1)

    @query
    def owner(self, number: int) -> str:
        return self.owners[number]


async def let_tasks_run() -> None:
    for _ in range(500):
        await asyncio.sleep(0)


@pytest.mark.parametrize("engine", ENGINES)
def test_calls_overlap_and_survive_a_failover(engine: str) -> None:
    async def main(cluster: testing.Cluster) -> None:
        client = cluster.connect_asyncio("ann")
        start_ms = cluster.now_ms
        assert sorted(await asyncio.gather(*(client.call(Tickets.take) for _ in range(20)))) == [*range(20)]
        assert cluster.now_ms - start_ms < 100  # One call after the other would take about 200 ms.
        calls = asyncio.gather(*(client.call(Tickets.take) for _ in range(5)))
        await asyncio.sleep(0)
        cluster.kill_leader()
        assert sorted(await calls) == [*range(20, 25)]
        assert await client.call(Tickets.owner, 24) == "ann"

    with testing.cluster(Tickets, engine=engine, replay=False) as cluster:
        asyncio.run(main(cluster))


def test_waiting_subscription_stops_the_time_and_gets_every_event() -> None:
    async def main(cluster: testing.Cluster) -> None:
        client = cluster.connect_asyncio()
        events = client.subscribe("sold")
        await client.call(Tickets.announce_later, 5)
        first = asyncio.ensure_future(anext(events))
        await let_tasks_run()
        start_ms = cluster.now_ms
        await let_tasks_run()
        assert (cluster.now_ms, first.done()) == (start_ms, False)
        cluster.advance(seconds=5)
        assert await first == (0, -1)
        second = asyncio.ensure_future(anext(events))
        await let_tasks_run()
        cluster.kill_leader()
        cluster.call(Tickets.take)
        assert await second == (1, 0)

    with testing.cluster(Tickets, replay=False) as cluster:
        asyncio.run(main(cluster))


def test_subscription_without_events_is_refused_or_canceled() -> None:
    async def main(cluster: testing.Cluster) -> None:
        client = cluster.connect_asyncio()
        await client.call(Tickets.take)
        with pytest.raises(RejectedError, match="cannot subscribe"):
            await anext(cluster.connect_asyncio("ann", ()).subscribe("sold", 1, incarnation=client.incarnation))
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.01):
                await anext(client.subscribe("sold", 1, incarnation=client.incarnation))

    with testing.cluster(Tickets, replay=False) as cluster:
        asyncio.run(main(cluster))


def test_canceled_call_is_not_retried() -> None:
    async def main(cluster: testing.Cluster) -> None:
        client = cluster.connect_asyncio()
        cluster.kill(1, 2, 3)
        call = asyncio.create_task(client.call(Tickets.take))
        await let_tasks_run()
        call.cancel()
        with pytest.raises(asyncio.CancelledError):
            await call
        with pytest.raises((UnavailableError, OutcomeUnknownError), match="within 1 s"):
            await client.with_options(timeout=1).call(Tickets.owner, 0)
        cluster.heal()
        cluster.advance(seconds=3)
        assert await client.call(Tickets.take) == 0

    with testing.cluster(Tickets, replay=False) as cluster:
        asyncio.run(main(cluster))


def test_threads_and_event_loops_share_a_client_until_the_end() -> None:
    async def count_events() -> int:
        count = 0
        with pytest.raises(RejectedError, match="closed"):
            async for _ in client.subscribe("sold"):
                count += 1
                if count == 20:
                    loop.call_soon_threadsafe(has_all.set)
        return count

    with asyncio.Runner() as runner, ThreadPoolExecutor(5) as pool, testing.cluster(Tickets, replay=False) as cluster:
        loop = runner.get_loop()
        has_all = asyncio.Event()
        client = cluster.connect_asyncio()
        consumer = pool.submit(asyncio.run, count_events())
        calls = [pool.submit(asyncio.run, client.call(Tickets.take)) for _ in range(10)]
        numbers = [cluster.call(Tickets.take) for _ in range(10)]
        assert sorted(numbers + [call.result() for call in calls]) == [*range(20)]
        runner.run(has_all.wait())
    assert consumer.result() == 20


def test_exception_fails_the_test_although_a_handler_catches_it() -> None:
    with (
        pytest.raises(InvariantError, match="KeyError"),
        testing.cluster(Tickets, replay=False) as cluster,
        suppress(Exception),
    ):
        asyncio.run(cluster.connect_asyncio().call(Tickets.owner, 7))
