"""Tests of watches that stay open from one batch of changes to the next."""

from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from paxos_twisted.common.limits import EVENTS_PER_FRAME_MAX
from paxos_twisted.protocol.client import Changes, OpenWatch
from paxos_twisted.server.etcd.watches import native
from paxos_twisted_client.etcd import Put
from tests.client.etcd.simulation import Simulation, Store
from tests.client.etcd.test_simulated import simulated, take


def list_watches(store: Store) -> list[int]:
    return list(store.runner._executor.pool.subscriptions)


async def start_watch(store: Store) -> Any:
    """Return a watch that has learned from its first reply that the node can keep it open."""
    events = store.watch(prefix="k", start_revision=await store.put("k", "0"))
    await take(events)
    await store.put("k", "1")
    await take(events)
    return events


@simulated
async def test_watch_stays_open_while_its_consumer_keeps_up(sim: Simulation, store: Store) -> None:
    events = await start_watch(store)
    opened = list_watches(store)
    for count in 1, 3, 1, 3:
        revisions = [await store.put("k", "") for _ in range(count)]
        assert [event.revision for event in await take(events, count)] == revisions
        await sim.sleep(0.1)
    assert list_watches(store) == opened != []


@simulated
async def test_watch_ends_when_its_consumer_stays_away(sim: Simulation, store: Store) -> None:
    events = await start_watch(store)
    revision = await store.put("k", "")
    await sim.sleep(0.3)
    assert not list_watches(store)
    assert await take(events) == [("k", b"", revision)]


@simulated
async def test_watch_ends_when_too_much_arrives(sim: Simulation, store: Store) -> None:
    events = await start_watch(store)
    keys = [f"k{number:03}" for number in range(EVENTS_PER_FRAME_MAX + 1)]
    for part in keys[:50], keys[50:]:
        await store.transaction(success=[Put(key, "") for key in part])
    await sim.sleep(0.05)
    assert not list_watches(store)
    assert [event.key for event in await take(events, len(keys))] == keys


@simulated
async def test_late_reply_of_an_older_node_repeats_nothing(sim: Simulation, store: Store) -> None:
    events = await start_watch(store)
    (watch,) = store.runner._executor.pool.subscriptions.values()
    seen = sim.state.revision
    watch.handle_events(Changes(watch.id, (seen + 1, 0), ((b"k", b"1", seen),)), watch.incarnation)
    revision = await store.put("k", "2")
    assert await take(events) == [("k", b"2", revision)]


@pytest.mark.parametrize("fault", ["lost", "repeated", "from 0.6.0"])
def test_every_change_arrives_once(fault: str, monkeypatch: pytest.MonkeyPatch) -> None:
    rng = Random(1)
    send = native._NativeCall.send
    on_watch = native._NativeStream.on_watch

    def send_with_fault(call: Any, changes: Any) -> None:
        if fault == "from 0.6.0":
            send(call, replace(changes, start=None, is_last=False))
            return
        for _ in range(1 if rng.random() < 0.7 else {"lost": 0, "repeated": 2}[fault]):
            send(call, changes)

    def check_request(stream: Any, request: Any) -> None:
        refused.append(isinstance(request, OpenWatch) and fault == "from 0.6.0")
        on_watch(stream, request)

    refused: list[bool] = []
    monkeypatch.setattr(native._NativeCall, "send", send_with_fault)
    monkeypatch.setattr(native._NativeStream, "on_watch", check_request)

    @simulated
    async def run(sim: Simulation, store: Store) -> None:
        revisions = [await store.put("k", "")]
        received = sim.start(take(sim.connect().watch("k", start_revision=revisions[0]), 30))
        for _ in range(29):
            revisions.append(await store.put("k", ""))
            await sim.sleep(0.02)
        assert [event.revision for event in await received] == revisions

    run()
    assert not any(refused)
