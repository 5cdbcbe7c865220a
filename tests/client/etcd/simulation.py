"""Locks and watches of the real Twisted client under random faults.

Run `python -m tests.client.etcd.simulation FIRST_SEED SEEDS` for more seeds than the tests cover.
"""

import logging
import sys
from collections import Counter
from collections.abc import Coroutine
from functools import partial
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import patch

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from paxos_twisted.common.address import parse_address
from paxos_twisted_client import (
    ClientClosedError,
    EtcdClient,
    LockLostError,
    LockTimeoutError,
    OutcomeUnknownError,
    UnavailableError,
)
from paxos_twisted_client.adapters.twisted import TwistedRunner, _ForcedCancellation, cancelable, make_reactor_io
from paxos_twisted_client.core.cluster_view import ClusterView
from paxos_twisted_client.core.codec import Codec
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.etcd import Event, Lock
from paxos_twisted_lab.simulator.devices import sockets
from paxos_twisted_lab.simulator.devices.wan import Wan
from paxos_twisted_lab.simulator.faults.nemesis import FaultMix, Nemesis
from paxos_twisted_lab.simulator.setup.reduced_limits import make_reduced_limits
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.world.clients import dial
from paxos_twisted_lab.simulator.world.cluster import SimCluster
from paxos_twisted_lab.simulator.world.environment import make_rng

FAULTS = "kill", "power", "power_all", "stop", "admin_request", "pause", "partition", "one_way", "messages", "members"
MIX = FaultMix(**{name: 0.0 for name in FaultMix.__struct_fields__ if name not in FAULTS})

EXPECTED_ERRORS = (
    CancelledError,
    ClientClosedError,
    LockLostError,
    LockTimeoutError,
    OutcomeUnknownError,
    UnavailableError,
)

Store = EtcdClient[TwistedRunner]


class Simulation:
    """A simulated etcd cluster on which coroutines use the client."""

    def __init__(self, seed: int = 0, **spec: Any) -> None:
        self.cluster = cluster = SimCluster(seed, ClusterSpec(application="etcd", self_check_interval=1000, **spec))
        self.clients: list[Store] = []
        self.errors: list[BaseException] = []
        self._tasks: list[Deferred[Any]] = []
        cluster.start()
        cluster.run_until(cluster.is_serving, 30_000, "the cluster bootstraps")

    @property
    def state(self) -> Any:
        """The key space after the last decided command."""
        return self.cluster.model.application.store

    def connect(self, user: str = "", **options: Any) -> Store:
        env, index = self.cluster.env, len(self.clients)
        io = make_reactor_io(
            env.clock, rng=env.make_rng(f"io {index}"), now_ns=env.clock.now_ns, endpoint=dial(env, index, user)
        )
        addresses = [parse_address(address) for address in env.spec.addresses.values()]
        io = io._replace(report_error=self.errors.append)
        view = ClusterView()
        create_pool = partial(Pool, addresses, cluster=env.spec.name, application="etcd", io=io, view=view, **options)
        self.clients.append(EtcdClient(TwistedRunner(create_pool), Codec("etcd"), view.incarnations))
        return self.clients[-1]

    def disconnect(self, client: Store, seconds: float) -> None:
        routes = {(self.clients.index(client), node) for node in self.cluster.ids}
        self.cluster.unreachable |= routes
        self.cluster.scheduler.after(int(seconds * 1000), lambda: self.cluster.unreachable.difference_update(routes))

    def sleep(self, seconds: float) -> Deferred[None]:
        return deferLater(self.cluster.env.clock, seconds)

    def start(self, work: Coroutine[Any, Any, Any]) -> Deferred[Any]:
        self._tasks.append(task := cancelable(lambda: work)())
        return task

    def run(self, work: Coroutine[Any, Any, Any]) -> None:
        outcome: list[Any] = []
        self.start(work).addBoth(outcome.append)
        try:
            self.cluster.run_until(lambda: bool(outcome or self.errors), 70_000, "the clients are served")
            if self.errors:
                raise self.errors[0]
        finally:
            for client in self.clients:
                self.start(client.runner.close())
            for task in self._tasks.copy():
                task.addErrback(lambda _: None).cancel()
            self.cluster.run(10)
        if isinstance(outcome[0], Failure):
            outcome[0].raiseException()


class Contention(Simulation):
    """Four contenders for one lock, and a watcher of all keys."""

    def __init__(self, seed: int) -> None:
        self.rng = rng = make_rng(seed, "contention")
        nodes = rng.choice((3, 3, 3, 5))
        wan = Wan(Wan.generate(rng, nodes).sites, 100) if rng.random() < 0.2 else None
        engine = rng.choice(("multipaxos", "multipaxos", "primary-backup"))
        super().__init__(
            seed,
            nodes=nodes,
            wan=wan,
            engine=engine,
            snapshot_interval_slots=30,
            limits=make_reduced_limits(log_retention_slots=10),
        )
        self.ttl = 6 if wan else rng.choice((2, 3))
        self.counts: Counter[str] = Counter()
        self.holder: Lock | None = None
        self.token = 0
        self.events: list[Event] = []
        self.deposed: list[Lock] = []
        """The locks of blocks that went on after their loss, and whose guards have not been tried yet."""

    async def main(self) -> None:
        cluster, rng, duration_s = self.cluster, self.rng, 2 * self.ttl + 3
        self.supervise(self.follow((await self.connect().list_and_watch(""))[1]))
        self.supervise(self.check_holder())
        stores = [self.connect(), self.connect(), self.connect(max_staleness_ms=rng.choice((None, 5000)))]
        contenders = [self.supervise(self.contend(store)) for store in (*stores, stores[0])]
        for node in cluster.ids:
            cluster.set_clock_rate(node, rng.uniform(0.9, 1.2))
        Nemesis(
            cluster, MIX.randomize(rng, rng), rng, rng.choice((400, 2000)), cluster.scheduler.now_ms + 1000 * duration_s
        )
        for _ in range(4):
            self.disconnect(rng.choice(self.clients), rng.uniform(0, 2 * self.ttl))
            await self.sleep(duration_s / 4)
        cluster.heal_all()
        for contender in contenders:
            await contender
        revision = await stores[0].put("end", "")
        while not self.events or self.events[-1].revision < revision:
            await self.sleep(0.05)
        deadline_ms = cluster.scheduler.now_ms + 3000 * self.ttl  # The keys of closed clients may have to expire.
        while self.state.scan(b"lock/", b"lock0")[0]:
            assert cluster.scheduler.now_ms < deadline_ms, "a key was left behind"
            await self.sleep(0.05)

    def supervise(self, work: Coroutine[Any, Any, None]) -> Deferred[None]:
        return self.start(work).addErrback(lambda failure: self.errors.append(failure.value))

    async def follow(self, events: Any) -> None:
        async for event in events:
            change = self.state.get_change(len(self.events))
            assert (event.key.encode(), event.revision) == (change.key, change.revision), "gap or duplicate"
            self.events.append(event)

    async def check_holder(self) -> None:
        while True:
            assert self.holder is None or self.state.get(self.holder.key.encode()), "the holder was not told first"
            await self.sleep(0.02)

    async def contend(self, store: Store) -> None:
        """Use the lock at random until the faults have healed, and then until one block has completed."""
        rng = self.rng
        while True:
            is_last = self.cluster.is_healed
            timeout = None if is_last else rng.choice((None, None, None, 0, rng.random()))
            fault = "" if is_last else rng.choice(("", "", "cancel", "cancel", "close", "interrupt", "swallow"))
            client = self.connect() if fault == "close" else store
            attempt = self.start(self.hold(client, timeout, fault))
            delay_ms = int(2000 ** rng.random())
            if fault == "cancel":
                self.cluster.scheduler.after(delay_ms, attempt.cancel)
            elif fault == "close":
                self.cluster.scheduler.after(delay_ms, partial(self.close, client))
            try:
                await attempt
                if is_last:
                    return
            except EXPECTED_ERRORS as error:
                self.counts[type(error).__name__] += 1
            await self.sleep(0.1 * rng.random())

    def close(self, client: Store) -> None:
        self.counts["closed"] += 1
        self.supervise(client.runner.close())

    async def hold(self, store: Store, timeout: float | None, fault: str) -> None:
        async with store.lock("lock", ttl=self.ttl, timeout=timeout) as lock:
            assert self.holder is None, "two clients hold the lock"
            assert lock.token > self.token, "the token did not increase"
            self.holder, self.token = lock, lock.token
            self.counts["acquired"] += 1
            while self.deposed:
                self.supervise(self.write_as(self.deposed.pop()))
            if fault == "swallow" and self.rng.random() < 0.5:
                self.disconnect(store, self.ttl)
            try:
                await store.put("token", str(lock.token), guard=lock)
                await self.sleep(0 if self.cluster.is_healed else self.rng.choice((0, 0.1, 0.3, 1.5 * self.ttl)))
            except CancelledError:
                if fault != "swallow":
                    raise
            finally:
                self.holder = None
            if fault == "swallow" and not lock.is_held:
                await self.swallow_cancellations(store, lock)
            if fault == "interrupt":  # A signal comes before the release is posted.
                self.counts["interrupted"] += 1
                lock._hold.release = partial(self.sleep, 0)

    async def swallow_cancellations(self, store: Store, lock: Lock) -> None:
        """Continue a block after its first cancellation, and check when the next ones come."""
        self.counts["swallowed"] += 1
        self.deposed.append(lock)
        with pytest.raises(LockLostError):
            await store.put("token", "late", guard=lock)
        for _ in range(3):
            try:
                await self.sleep(lock.expires_in + 0.15)
            except CancelledError, _ForcedCancellation:
                assert lock.expires_in == 0, "the block had no time to clean up"
            else:
                raise AssertionError("the block was not canceled again")

    async def write_as(self, lock: Lock) -> None:
        """Check that the cluster rejects a guard that has a successor, even if its client is unaware of that."""
        unaware = cast(Lock, SimpleNamespace(check=lambda: None, key=lock.key, token=lock.token))
        try:
            await self.clients[0].put("token", "late", guard=unaware)
        except LockLostError:
            self.counts["fenced"] += 1
        except EXPECTED_ERRORS:
            pass
        else:
            raise AssertionError("the write of a deposed holder was applied")


def run_seed(seed: int) -> Counter[str]:
    """Check one run, and return how often each outcome occurred."""
    with patch.object(sockets, "LATENCY_MS", make_rng(seed, "clients").choice(((1, 3), (1, 3), (1, 40), (50, 200)))):
        simulation = Contention(seed)
        simulation.run(simulation.main())
    return simulation.counts


def main(first_seed: int, seeds: int) -> bool:
    logging.disable(logging.WARNING)
    counts: Counter[str] = Counter()
    for seed in range(first_seed, first_seed + seeds):
        try:
            counts += run_seed(seed)
        except Exception as error:
            print(f"seed {seed} FAILED: {error!r}", flush=True)
            counts["failed"] += 1
    print(f"{seeds} seeds, {counts['failed']} failed: {dict(counts)}")
    return bool(counts["failed"])


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
