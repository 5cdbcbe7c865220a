"""The etcd client on a simulated cluster: directed schedules, random faults, and mutants of the lock's rules."""

import inspect
import textwrap
from collections import Counter
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from typing import Any
from unittest.mock import patch

import pytest
from twisted.internet.defer import CancelledError, Deferred, gatherResults

from paxos_twisted.apps.etcd import operations as ops
from paxos_twisted.protocol.client import ANY_STALENESS
from paxos_twisted.server.etcd.watches import hub, native
from paxos_twisted_client import (
    ClientClosedError,
    CompactedError,
    CompareFailedError,
    EtcdClient,
    KeyExistsError,
    LeaseLostError,
    LockCanceledError,
    LockLostError,
    LockTimeoutError,
    PaxosError,
    RejectedError,
    UnavailableError,
)
from paxos_twisted_client.core.watch_feed import WatchCall
from paxos_twisted_client.etcd import Compare, Delete, Get, Lock, Put, periods
from paxos_twisted_client.etcd.cancellation import KeepCancellation
from paxos_twisted_client.etcd.coordination import Launch, check_lock_options
from paxos_twisted_client.etcd.hold import Hold
from paxos_twisted_client.etcd.keeper import LeaseKeeper
from paxos_twisted_client.etcd.queue import LockKeeper
from paxos_twisted_lab.simulator.checks.invariants import InvariantError
from paxos_twisted_lab.simulator.devices import sockets
from tests.client.etcd.simulation import Simulation, Store, run_seed

slow = pytest.mark.stage("checks")


def simulated(test: Any) -> Callable[[], None]:
    def run() -> None:
        sim = Simulation()
        sim.run(test(sim, sim.connect()))

    return run


async def hold(sim: Simulation, store: Store, seconds: float = 0, **options: Any) -> int:
    async with store.lock("l", **options) as lock:
        await sim.sleep(seconds)
    return lock.token


async def take(events: Any, count: int = 1) -> list[Any]:
    return [await anext(events) for _ in range(count)]


@simulated
async def test_keys_and_transactions(sim: Simulation, store: Store) -> None:
    revision = await store.put("a", "1")
    assert await store.get_entry("a") == ("a", b"1", revision, revision, 1, 0)
    with pytest.raises(KeyExistsError):
        await store.create("a", "2")
    with pytest.raises(CompareFailedError):
        await store.compare_and_set("a", "0", "2")
    parts = [Compare("a", "mod_revision", "<", revision + 1)], [Put("a", "2"), Delete("b")], [Get("a"), Get("b")]
    assert await store.transaction(*parts)
    assert not (result := await store.transaction(*parts))
    assert {key: entry.value for key, entry in result.entries.items()} == {"a": b"2"}
    for key in "a\udcff", "a\udcff\udcff", "b":
        await store.create(key, "")
    assert [key async for key, _ in store.items(start="a\0", end="b")] == ["a\udcff", "a\udcff\udcff"]
    assert await store.delete_prefix("a\udcff") == 2
    assert [await store.delete("b"), await store.delete("b"), await store.get("b")] == [True, False, None]
    with pytest.raises(TypeError, match="operand"):
        await store.transaction([Compare("a", "value", "==", 1)])


@simulated
async def test_lease_outlives_its_ttl_and_ends_with_its_block(sim: Simulation, store: Store) -> None:
    async with store.lease(2) as lease:
        await store.put("a", "1", lease=lease)
        await sim.sleep(3)
        await store.compare_and_set("a", "1", "2")
    assert await store.get("a") is None
    assert lease.lost.is_set()
    with pytest.raises(LeaseLostError):
        await store.put("a", "1", lease=lease)
    sim.disconnect(store, 9)
    with pytest.raises(UnavailableError):
        await store.with_options(timeout=0.1).lease().__aenter__()


@slow
@simulated
async def test_listing_is_a_snapshot_and_a_watch_resumes_inside_a_revision(sim: Simulation, store: Store) -> None:
    keys = [f"k/{index:03}" for index in range(800)]
    for start in range(0, 800, 100):
        await store.transaction(success=[Put(key, "") for key in keys[start : start + 100]])
    items, events = await store.list_and_watch("k/")
    listing = store.items("k/")
    listed = await take(listing)
    await store.delete_prefix("k/")
    assert list(items) == keys == [key for key, _ in listed + await take(listing, 799)]
    received = await take(events)
    sim.cluster.kill(sim.cluster.leader())
    await store.put("k/last", "")
    assert [event[:2] for event in received + await take(events, 800)] == [
        *dict.fromkeys(keys).items(),
        ("k/last", b""),
    ]


@simulated
async def test_compaction_ends_only_the_watches_that_are_behind(sim: Simulation, store: Store) -> None:
    quiet = sim.start(take(sim.connect().watch("quiet")))
    await sim.sleep(0.1)
    first = await store.put("a", "")
    await store.execute(ops.Compact(await store.put("a", "")))
    with pytest.raises(CompactedError):
        await anext(store.watch("a", start_revision=first))
    await sim.sleep(2.1)
    sim.cluster.kill(sim.cluster.leader())
    revision = await store.put("quiet", "")
    assert await quiet == [("quiet", b"", revision)]


@simulated
async def test_watch_leaves_a_partitioned_node(sim: Simulation, store: Store) -> None:
    for staleness_ms, node in (1000, 1), (None, sim.cluster.leader()):
        events = sim.start(take(sim.connect(max_staleness_ms=staleness_ms).watch("a")))
        await sim.sleep(0.1)
        sim.cluster.isolate(node)
        await store.put("a", "")
        assert await events
        sim.cluster.rejoin(node)


@simulated
async def test_watch_leaves_a_partitioned_node_that_answers_stale_reads(sim: Simulation, store: Store) -> None:
    reader = sim.connect(max_staleness_ms=ANY_STALENESS)
    events = sim.start(take(reader.watch("a")))
    await sim.sleep(0.1)
    sim.cluster.isolate(1)
    await store.put("a", "")
    deadline_ms = sim.cluster.scheduler.now_ms + 5000
    while not events.called:
        assert sim.cluster.scheduler.now_ms < deadline_ms
        await reader.get("b")


@simulated
async def test_lock_is_kept_when_its_node_is_isolated_with_a_full_disk(sim: Simulation, store: Store) -> None:
    async with store.lock("job", ttl=5) as lock:
        leader = sim.cluster.wait_for_leader()
        sim.cluster.disk(leader).is_full = True
        sim.cluster.isolate(leader)
        await store.put("a", "")
        await sim.sleep(6)
        await store.put("b", "", guard=lock)


@simulated
async def test_listing_waits_for_a_lagging_node(sim: Simulation, store: Store) -> None:
    await store.transaction(success=[Put(f"k/{index:03}", "") for index in range(100)])
    sim.cluster.isolate(2)
    await store.put("later", "")
    await sim.sleep(0.1)
    await anext(listing := sim.connect(max_staleness_ms=ANY_STALENESS).items("k/"))
    sim.cluster.unreachable |= {(1, 1), (1, 3)}
    sim.cluster.scheduler.after(3000, lambda: sim.cluster.rejoin(2))
    await take(listing, 99)


@simulated
async def test_lost_permission_ends_watches_and_locks(sim: Simulation, store: Store) -> None:
    sim.cluster.operator.change_users("set", "ann", ("read l/*", "write l/*", "read a"))
    await sim.sleep(0.1)
    ann = sim.connect("ann")
    watch, holder = sim.start(take(ann.watch("a"))), sim.start(hold(sim, ann, 60))
    await sim.sleep(0.2)
    sim.cluster.operator.change_users("set", "ann", ("read b",))
    await store.put("a", "secret")
    with pytest.raises(RejectedError, match="permission denied"):
        await watch
    with pytest.raises(LockLostError, match="permission denied"):
        await holder
    with pytest.raises(RejectedError, match="permission denied"):
        await hold(sim, ann)


@patch.object(hub, "WATCH_MEMORY_BYTES_MAX", 3 * hub.WATCHER_BYTES)
@simulated
async def test_watches_count_toward_the_memory_limit(sim: Simulation, store: Store) -> None:
    for _ in range(2):
        watch = sim.start(take(store.watch("a")))
        with pytest.raises(RejectedError, match="too many watchers"):
            await take(store.watch("b"))
        watch.cancel()
        with pytest.raises(CancelledError):
            await watch


@slow
@simulated
async def test_many_waiters_are_served_in_order_without_polling(sim: Simulation, store: Store) -> None:
    waiters = []
    async with store.lock("l", ttl=60):
        for _ in range(80):
            waiters.append(sim.start(hold(sim, store, ttl=60)))
            await sim.sleep(0.05)
        requests = len(sim.cluster.model.reads), sim.state.revision
        await sim.sleep(3)
        assert (len(sim.cluster.model.reads), sim.state.revision) == requests
    order: list[int] = []
    tokens = await gatherResults([waiter.addCallback(lambda token: order.append(token) or token) for waiter in waiters])
    assert order == tokens == sorted(set(tokens))


@simulated
async def test_timeout_and_cancellation_at_any_time_leave_no_key(sim: Simulation, store: Store) -> None:
    async with store.lock("l", timeout=0) as lock:
        for timeout in 0, 0.1:
            with pytest.raises(LockTimeoutError):
                await hold(sim, store, timeout=timeout)
        for delay_ms in range(0, 40, 2):
            sim.cluster.scheduler.after(delay_ms, (waiter := sim.start(hold(sim, store))).cancel)
            with pytest.raises(CancelledError):
                await waiter
        assert [key async for key, _ in store.items()] == [lock.key]


@simulated
async def test_server_rejects_the_guarded_write_of_an_unaware_holder(sim: Simulation, store: Store) -> None:
    with pytest.raises(LockLostError, match="its key was deleted"):
        async with store.lock("l") as lock:
            await store.delete(lock.key)
            assert lock.is_held
            with pytest.raises(LockLostError):
                await store.put("a", "", guard=lock)
            await sim.sleep(1)
    assert await store.get("a") is None


@simulated
async def test_late_reply_does_not_extend_the_lease(sim: Simulation, store: Store) -> None:
    with pytest.raises(LockLostError, match="no renewal"):
        async with store.lock("l", ttl=2) as lock:
            while sim.cluster.model.application.leases.renewals[0] < 2:
                await sim.sleep(0.001)
            sim.disconnect(store, 0.7)  # The renewal is applied, and its reply is retransmitted after 0.8 s.
            await sim.sleep(0.801)
            with patch.object(sockets, "LATENCY_MS", (9000, 9000)):
                while sim.state.get(lock.key.encode()):
                    await sim.sleep(0.01)


@simulated
async def test_lost_lock_is_not_released_while_its_block_cleans_up(sim: Simulation, store: Store) -> None:
    with pytest.raises(LockLostError):
        async with store.lock("l", ttl=5) as lock:
            await store.transaction(success=[Put("attached", "", lock), Delete(lock.key)])
            with pytest.raises(CancelledError):
                await sim.sleep(5)
            await sim.sleep(0.8)
            assert sim.state.get(b"attached")


@slow
@simulated
async def test_waiter_keeps_its_place_through_a_long_outage(sim: Simulation, store: Store) -> None:
    holder = sim.start(hold(sim, store, 60, ttl=2))
    await sim.sleep(0.2)
    waiter = sim.start(hold(sim, sim.connect(), ttl=2))
    await sim.sleep(0.2)
    token = sim.state.revision
    for node in sim.cluster.ids:
        sim.cluster.kill(node)
    with pytest.raises(LockLostError):
        await holder
    await sim.sleep(30)
    sim.cluster.heal_all()
    assert await waiter == token


@simulated
async def test_observer_follows_the_leader(sim: Simulation, store: Store) -> None:
    election = store.election("e")
    seen = sim.start(take(election.observe(), 4))
    async with election.campaign("ann") as leader:
        await sim.sleep(0.1)
        await store.compare_and_set(leader.key, "ann", "ann:80", guard=leader)
        await sim.sleep(0.2)
        assert await election.leader() == b"ann:80"
    assert await seen == [None, b"ann", b"ann:80", None]


@simulated
async def test_misuse_is_refused(sim: Simulation, store: Store) -> None:
    with pytest.raises(RuntimeError, match="cancelable"):
        await Deferred.fromCoroutine(hold(sim, store))
    async with (acquisition := store.lock("l", timeout=0)):
        with pytest.raises(RuntimeError, match="not reentrant"):
            await acquisition.__aenter__()
    with pytest.raises(TypeError, match="async with"), acquisition:
        pass
    with pytest.raises(ValueError, match="ttl"):
        store.lock("l", ttl=1)


@simulated
async def test_releases_do_not_delay_a_holder_that_must_stop(sim: Simulation, store: Store) -> None:
    with pytest.raises(LockLostError):
        async with store.lock("l", ttl=2) as lock, AsyncExitStack() as stack:
            for _ in range(20):
                await stack.enter_async_context(store.lease(60))
            sim.disconnect(store, 60)
            await sim.sleep(60)
    assert sim.state.get(lock.key.encode())


@patch.object(sockets, "LATENCY_MS", (150, 150))
@simulated
async def test_loss_of_a_lock_does_not_leave_another_behind(sim: Simulation, store: Store) -> None:
    with pytest.raises(LockLostError):
        async with store.lock("outer", ttl=600) as outer, store.lock("inner", ttl=600):
            await store.delete(outer.key)
            await sim.sleep(60)
    assert not sim.state.scan(b"inner/", b"inner0")[0]


@slow
@simulated
async def test_renewals_do_not_wait_for_the_holders_writes(sim: Simulation, store: Store) -> None:
    write = sockets.SimSocket.write

    def write_slowly(socket: sockets.SimSocket, data: bytes) -> None:
        with patch.object(sockets, "LATENCY_MS", (1 + len(data) // 50,) * 2):
            write(socket, data)

    async with store.lock("l", ttl=2) as lock:
        with patch.object(sockets.SimSocket, "write", write_slowly):
            await store.put("a", bytes(100_000), guard=lock)


@simulated
async def test_outer_cancellation_is_not_absorbed(sim: Simulation, store: Store) -> None:
    with pytest.raises(LockLostError, match="'outer'"):
        async with store.lock("outer", ttl=2), store.lock("inner", ttl=2):
            sim.disconnect(store, 60)
            try:
                await sim.sleep(60)
            finally:
                await gatherResults([sim.sleep(0.2)], consumeErrors=True)


@simulated
async def test_errors_of_a_lost_block_do_not_replace_its_cancellation(sim: Simulation, store: Store) -> None:
    async def check() -> None:
        lock.check()

    await store.put("a", "")
    with pytest.raises(LockLostError, match="its key was deleted"):
        async with store.lock("l") as lock:
            await store.delete(lock.key)
            try:
                await sim.sleep(60)
            finally:
                for clean_up in (
                    check,
                    lambda: store.put("a", "", guard=lock),
                    lambda: store.create("a", ""),
                    lambda: store.compare_and_set("a", "other", ""),
                    lambda: store.put("", ""),
                ):
                    with pytest.raises((CancelledError, PaxosError)) as raised:
                        await clean_up()
                    assert raised.type is CancelledError
    with pytest.raises(LockLostError):
        await check()


@simulated
async def test_loop_that_logs_errors_stops_after_a_loss(sim: Simulation, store: Store) -> None:
    async def run_failing_job() -> None:
        try:
            await sim.sleep(0.5)
        finally:
            raise OSError("the cleanup has failed")

    async def pause() -> None:
        await sim.sleep(0)

    async def go_on() -> None:
        pass

    for job, between_jobs in (run_failing_job, pause), (lambda: sim.sleep(0.5), go_on):
        with pytest.raises(LockLostError):
            async with store.lock("l", ttl=5) as lock:
                await store.delete(lock.key)
                deadline_ms = sim.cluster.scheduler.now_ms + 1300
                while True:
                    assert sim.cluster.scheduler.now_ms < deadline_ms
                    with suppress(Exception):
                        await job()
                    await between_jobs()


@simulated
async def test_loss_of_an_inner_lock_passes_through_the_outer_block(sim: Simulation, store: Store) -> None:
    with pytest.raises(LockLostError, match="'inner'"):
        async with store.lock("outer"), store.lock("inner", ttl=2) as inner:
            await store.delete(inner.key)
            with suppress(CancelledError):
                await sim.sleep(60)
            await sim.sleep(60)


@simulated
async def test_callers_cancellation_survives_a_loss_and_failed_cleanup(sim: Simulation, store: Store) -> None:
    async def lose(lock: Lock, seconds: float) -> None:
        await store.delete(lock.key)
        with suppress(CancelledError):
            await sim.sleep(1)
        await sim.sleep(seconds)

    async def lose_another(_: Lock) -> None:
        async with store.lock("other") as lock:
            await store.delete(lock.key)
            await sim.sleep(1)

    async def handle_answer(_: Lock) -> None:
        with pytest.raises(KeyExistsError):
            await store.create("a", "")

    async def work(clean_up: Any) -> None:
        async with store.lock("l", ttl=2) as lock:
            try:
                await sim.sleep(60)
            finally:
                await clean_up(lock)

    await store.put("a", "")
    for clean_up in (
        lambda lock: lose(lock, 0),
        lambda lock: lose(lock, 60),
        lambda _: store.create("a", ""),
        lose_another,
        handle_answer,
    ):
        task = sim.start(work(clean_up))
        await sim.sleep(0.2)
        task.cancel()
        with pytest.raises(CancelledError):
            await task


@simulated
async def test_put_keeps_the_lease_of_a_lock_key(sim: Simulation, store: Store) -> None:
    async with store.election("e").campaign("ann") as leader:
        await store.put(leader.key, "ann:80")
    assert await store.get(leader.key) is None


@patch.object(hub, "WATCH_MEMORY_BYTES_MAX", 0)
@simulated
async def test_locks_work_without_room_for_watchers(sim: Simulation, store: Store) -> None:
    await gatherResults([sim.start(hold(sim, store, 0.3)) for _ in range(2)])


@simulated
async def test_suspend_counts_toward_the_loss(sim: Simulation, store: Store) -> None:
    pool = store.runner._background.pool
    with pytest.raises(LockLostError, match="no renewal"):
        async with store.lock("l", ttl=600) as lock:
            pool.lease_clock_ns = lambda: pool.now_ns() + 600 * 10**9
            assert lock.lost.is_set()
            await sim.sleep(1)
            pytest.fail("the block was not canceled")


@simulated
async def test_acquire_release_cancel_and_contenders(sim: Simulation, store: Store) -> None:
    ann, bob, eve = (store.lock("l", name) for name in ("ann", "bob", "eve"))
    assert not await ann.release()
    assert await ann.acquire() is True
    await store.put("a", "", guard=ann)
    assert await bob.acquire(blocking=False) is await bob.acquire(timeout=0.5) is False
    bob_waits = bob.acquire()
    await sim.sleep(0.1)
    eve_waits = eve.acquire()
    await sim.sleep(0.1)
    assert await eve.contenders() == ["ann", "bob", "eve"]
    ann.cancel()
    bob.cancel()
    with pytest.raises(LockCanceledError):
        await bob_waits
    assert [await ann.release(), await ann.release(), await eve_waits] == [True, False, True]
    assert ann.lost.is_set()
    await store.delete(eve.key)
    await sim.sleep(0.3)
    assert not eve.is_held
    assert await eve.acquire(timeout=0), "a lost lock need not be released first"


@simulated
async def test_try_gets_a_free_lock_in_a_crowd(sim: Simulation, store: Store) -> None:
    revision = sim.state.revision
    outcomes = await gatherResults([store.lock("l").acquire(timeout=0) for _ in range(30)])
    assert outcomes.count(True) == 1
    assert sim.state.revision == revision + 1, "the others have joined the queue"
    renewals = sim.cluster.model.application.leases.renewals[0]
    assert not await store.lock("l").acquire(timeout=0)
    assert sim.cluster.model.application.leases.renewals[0] == renewals, "a refusal needs no lease"


@simulated
async def test_outage_is_not_reported_as_a_taken_lock(sim: Simulation, store: Store) -> None:
    assert await sim.connect().lock("l", ttl=600).acquire()
    waiter = store.lock("l", ttl=600).acquire(timeout=5)
    await sim.sleep(0.2)
    sim.disconnect(store, 60)
    for attempt in waiter, store.lock("l").acquire(timeout=0), store.lock("l").acquire(timeout=1):
        with pytest.raises(UnavailableError):
            await attempt


@simulated
async def test_lost_lock_without_a_block_does_not_hurry_later_releases(sim: Simulation, store: Store) -> None:
    assert await store.lock("lost", ttl=2).acquire()
    sim.disconnect(store, 3)
    await sim.sleep(5)
    await hold(sim, store)
    assert not sim.state.scan(b"l/", b"l0")[0]


@simulated
async def test_foreign_key_is_named(sim: Simulation, store: Store) -> None:
    async with store.lease() as lease:
        for options in {}, {"lease": lease}:
            await store.put("l/last", "", **options)
            queries = store.lock("l").contenders(), store.election("l").leader()
            for attempt in hold(sim, store), hold(sim, store, timeout=0), *queries:
                with pytest.raises(RejectedError, match="'l/last' blocks lock 'l'"):
                    await attempt
            assert [key async for key, _ in store.items()] == ["l/last"]


@simulated
async def test_nested_names_are_independent(sim: Simulation, store: Store) -> None:
    async with store.once("l/job", every=60):  # This leaves its record.
        pass
    nested = [store.lock(name) for name in ("l/", "l/a/b", *(f"l/{index}" for index in range(9)))]
    for lock in nested:
        assert await lock.acquire(timeout=0)
    ann, bob = store.lock("l", "ann"), store.lock("l", "bob")
    assert await ann.acquire(timeout=0)
    assert await store.lock("l/between").acquire()
    assert not await bob.acquire(timeout=0)
    bob_waits = bob.acquire()
    await sim.sleep(0.1)
    assert await ann.contenders() == ["ann", "bob"]
    assert not bob_waits.called
    assert await ann.release()
    assert await bob_waits
    assert all(lock.is_held for lock in nested)


@simulated
async def test_one_try_of_a_crowd_succeeds_beside_a_nested_lock(sim: Simulation, store: Store) -> None:
    assert await store.lock("l/nested").acquire()
    outcomes = await gatherResults([store.lock("l").acquire(timeout=0) for _ in range(10)])
    assert outcomes.count(True) == len(await store.lock("l").contenders()) == 1


@simulated
async def test_election_ignores_a_nested_one(sim: Simulation, store: Store) -> None:
    election = store.election("db")
    seen = sim.start(take(election.observe(), 3))
    async with store.election("db/replica").campaign("bob"):
        assert await election.leader() is None
        async with election.campaign("ann"):
            await sim.sleep(0.1)
            assert await election.leader() == b"ann"
        assert await seen == [None, b"ann", None]


def test_long_wait_and_loss_are_logged(caplog: pytest.LogCaptureFixture) -> None:
    async def run() -> None:
        holder = store.lock("l", "ann")
        await holder.acquire()
        assert not await store.lock("l").acquire(timeout=25)
        await store.delete(holder.key)
        await sim.sleep(0.5)

    sim = Simulation()
    store = sim.connect()
    sim.run(run())
    assert [record.message for record in caplog.records if record.name.startswith("paxos_twisted_client.etcd")] == [
        "waiting for lock 'l' for 10 s, which is held by 'ann'",
        "waiting for lock 'l' for 20 s, which is held by 'ann'",
        "lock 'l' was lost: its key was deleted",
    ]


@simulated
async def test_closing_withdraws_waiters_and_lets_blocks_release(sim: Simulation, store: Store) -> None:
    holder, waiter = sim.start(hold(sim, store, 60, ttl=60)), sim.start(hold(sim, store, ttl=60))
    await sim.sleep(0.2)
    await store.runner.close()
    assert not sim.state.scan(b"l/", b"l0")[0]
    with pytest.raises(LockLostError, match="closed"):
        await holder
    with pytest.raises(ClientClosedError):
        await waiter


@simulated
async def test_job_runs_once_per_period(sim: Simulation, store: Store) -> None:
    async def run_job(seconds: float = 0) -> float | None:
        async with store.once("job", every=10, timeout=0 if seconds else None) as run:
            await sim.sleep(seconds if run else 0)
            return run and run.period.timestamp()

    start_ms, skew_ms = sim.cluster.scheduler.now_ms, 0
    with patch.object(periods, "read_wall_clock_ms", lambda: sim.cluster.scheduler.now_ms - start_ms + skew_ms):
        slow_job, *others = (sim.start(run_job(12)) for _ in range(3))
        await sim.sleep(1)
        assert sum(job.called for job in (slow_job, *others)) == 2, "the others do not wait for the job to end"
        await sim.sleep(9)
        assert await run_job() == 10, "the next run waits for the previous one"
        assert sorted(await gatherResults([slow_job, *others]), key=str) == [0, None, None]
        assert await run_job() is None
        skew_ms = 3_600_000
        assert await run_job()
        skew_ms = 0
        with pytest.raises(RejectedError, match=r"in the future.*'job\.last-run'"):
            await run_job()


@patch.object(periods, "read_wall_clock_ms", lambda: 60_000)
@simulated
async def test_waiting_host_runs_the_job_that_another_could_not_start(sim: Simulation, store: Store) -> None:
    async def run_job(name: str) -> bool:
        async with store.once(name, every=60) as run:
            return run is not None

    async def launch(name: str, error: OSError | None) -> Deferred[bool]:
        async with (attempt := Launch(store.runner, check_lock_options(name, None, 10, None, 10), 60)):
            other = sim.start(run_job(name))
            await sim.sleep(0.3)
            assert attempt.start_job(lambda: error) is error
            await sim.sleep(0.3)
            assert other.called == (error is None)
        return other

    assert not await (await launch("started", None))
    assert await (await launch("failed", FileNotFoundError()))
    await store.put("earlier.last-run", record := b'{"period_start_ms":0,"holder":"ann","id":"1"}')
    async with Launch(store.runner, check_lock_options("earlier", None, 10, None, 10), 60):
        assert await store.get("earlier.last-run") != record
    assert await store.get("earlier.last-run") == record
    await store.put("died.last-run", '{"period_start_ms":60000,"holder":"ann","id":"1","is_provisional":true}')
    assert not await run_job("died")


@patch.object(periods, "read_wall_clock_ms", lambda: 60_000)
@simulated
async def test_cancellation_at_any_time_leaves_exactly_one_run(sim: Simulation, store: Store) -> None:
    async def run_job(name: str) -> None:
        async with store.once(name, every=60) as run:
            runs[name] += run is not None

    runs: Counter[str] = Counter()
    for delay_ms in range(0, 60, 3):
        sim.cluster.scheduler.after(delay_ms, (attempt := sim.start(run_job(str(delay_ms)))).cancel)
        with suppress(CancelledError):
            await attempt
        await run_job(str(delay_ms))
    assert set(runs.values()) == {1}


@simulated
async def test_watcher_sees_whole_transactions(sim: Simulation, store: Store) -> None:
    states = store.follow("k/")
    assert await anext(states) == {}
    transactions = store.watch_transactions(prefix="k/", start_revision=sim.state.revision + 1)
    large = bytes(100_000)
    await store.transaction(success=[Put(f"k/{index}", large) for index in range(5)])
    # The first reply is full after the last change that matches, but before the end of the transaction.
    await store.transaction(success=[*(Put(f"k/{index}", large) for index in range(3)), Put("other", "")])
    assert [len(events) for events in await take(transactions, 2)] == [5, 3]
    assert [len(state) for state in await take(states, 2)] == [5, 5]
    await sim.sleep(1)  # A consumer that returns sooner finds its changes in the client.
    await store.delete("k/0")
    await store.execute(ops.Compact(await store.put("k/new", "")))
    assert sorted(await anext(states)) == ["k/1", "k/2", "k/3", "k/4", "k/new"]


@simulated
async def test_old_key_is_read_and_followed(sim: Simulation, store: Store) -> None:
    await store.put("a", "1")
    await store.put("b", "")
    await store.execute(ops.Compact(await store.put("b", "")))
    value, events = await store.get_and_watch("a")
    await store.put("a", "2")
    assert (value, (await anext(events)).value) == (b"1", b"2")


@simulated
async def test_empty_key_grants_no_watch_and_errors_list_what_is_missing(sim: Simulation, store: Store) -> None:
    sim.cluster.operator.change_users("set", "ann", ("read ", "read l/*", "write l/*"))
    await sim.sleep(0.1)
    ann = sim.connect("ann")
    await ann.runner.perform(call := WatchCall(b"", ops.OPEN_END, (1, 0), ""))
    assert "permission denied" in str(call.error)
    with pytest.raises(RejectedError, match=r"requires 'write a'$"):
        await ann.transaction(success=[Get("l/1"), Put("a", "")])


@slow
def test_random_faults() -> None:
    for seed in range(20):
        run_seed(seed)


MUTANTS = {
    "gives-up-late": (LeaseKeeper.get_time_to_age, "age * self.ttl", "2 * age * self.ttl", test_random_faults),
    "counts-from-reply": (
        LeaseKeeper._renew,
        "or 0, sent_ns",
        "or 0, self._executor.pool.now_ns()",
        test_late_reply_does_not_extend_the_lease,
    ),
    "block-not-canceled": (Hold._on_lost, "self.scope.cancel()", "False", test_random_faults),
    "errors-replace-cancellations": (
        KeepCancellation.__exit__,
        "raise self._cancellation",
        "pass",
        test_errors_of_a_lost_block_do_not_replace_its_cancellation,
    ),
    "canceled-once": (LeaseKeeper._report_expiry, "self._report_loss()", "pass", test_random_faults),
    "no-time-to-clean-up": (LeaseKeeper._report_expiry, "remaining_s > 0", "False", test_random_faults),
    "interrupted-release-renews": (LeaseKeeper._keep_alive, "not self.is_released", "True", test_random_faults),
    "try-ignores-the-holder": (LockKeeper._take_if_free, "(is_empty,)", "()", test_try_gets_a_free_lock_in_a_crowd),
    "closing-leaves-the-key": (
        LeaseKeeper.acquire,
        "executor.keep_open(self, self._on_closing)",
        "pass",
        test_closing_withdraws_waiters_and_lets_blocks_release,
    ),
    "period-is-not-recorded": (
        periods.PeriodKeeper._write_record,
        "(put,)",
        "()",
        test_job_runs_once_per_period,
    ),
    "period-is-not-withdrawn": (
        periods.PeriodKeeper._settle,
        "self.may_have_started",
        "True",
        test_cancellation_at_any_time_leaves_exactly_one_run,
    ),
    "waiter-leaves-before-the-start": (
        periods.PeriodKeeper._read_record,
        "has_lock or not record.is_provisional",
        "True",
        test_waiting_host_runs_the_job_that_another_could_not_start,
    ),
    "transaction-is-split": (
        EtcdClient._iter_transactions,
        "revision < cursor[0]",
        "True",
        test_watcher_sees_whole_transactions,
    ),
    "revokes-on-loss": (
        LeaseKeeper._fail,
        "self._cancel_tasks()",
        "self._abandon_lease(str)",
        test_lost_lock_is_not_released_while_its_block_cleans_up,
    ),
    "skips-the-queue": (LockKeeper._wait_for_turn, "await self._find_predecessor()", "None", test_random_faults),
    "misses-a-release": (LockKeeper._wait_for_change, "(revision + 1", "(revision + 3", test_random_faults),
    "token-is-not-ordered": (
        Lock.token.fget,
        "cast(LockKeeper, self._hold.keeper).token",
        "self.id",
        test_random_faults,
    ),
    "leaves-its-key": (
        LeaseKeeper._abandon_lease,
        "LeaseRevoke(self.lease_id)",
        "LeaseRevoke(0)",
        test_timeout_and_cancellation_at_any_time_leave_no_key,
    ),
    "guard-is-only-local": (
        EtcdClient._transact,
        "(is_held,)",
        "()",
        test_server_rejects_the_guarded_write_of_an_unaware_holder,
    ),
    "watch-skips": (native._NativeStream._respond, "revision + 1", "revision + 2", test_random_faults),
    "watch-repeats": (
        native._NativeStream.on_watch,
        "max(watcher.position, position)",
        "watcher.position",
        test_listing_is_a_snapshot_and_a_watch_resumes_inside_a_revision,
    ),
    "watch-has-no-progress": (
        native._NativeStream.on_watch,
        "if is_current",
        "if False",
        test_compaction_ends_only_the_watches_that_are_behind,
    ),
    "watch-keeps-permission": (
        native.NativeWatches.is_authorized,
        "stream is None",
        "True",
        test_lost_permission_ends_watches_and_locks,
    ),
}
"""The function to change, the text to replace in it, the replacement, and the test that must then fail."""


@slow
@pytest.mark.parametrize("name", MUTANTS)
def test_mutant_is_caught(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    function, old, new, test = MUTANTS[name]
    source, scope = textwrap.dedent(inspect.getsource(function)).removeprefix("@property"), {}
    assert source.count(old) == 1
    exec(source.replace(old, new), function.__globals__, scope)
    monkeypatch.setattr(function, "__code__", scope[function.__name__].__code__)
    with pytest.raises((AssertionError, InvariantError, CompactedError, pytest.fail.Exception)):
        test()
