"""A simulated cluster with Twisted clients, for tests of subscribers."""

from collections.abc import AsyncIterator, Callable
from typing import Any, cast

from twisted.internet.defer import Deferred

from paxos_twisted.apps.registry import App
from paxos_twisted.common.address import parse_address
from paxos_twisted_client.adapters.twisted import TwistedRunner, make_reactor_io
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_lab.simulator.setup.applications import Workload
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.world.clients import dial
from paxos_twisted_lab.simulator.world.cluster import SimCluster


class Consumer:
    """A coroutine that collects the items of a subscription, and the exception that ends it."""

    def __init__(self, items: AsyncIterator[tuple[int, Any]], pause: Callable[[], Any] | None = None) -> None:
        self.items: list[tuple[int, Any]] = []
        self.error: Exception | None = None
        self.task = Deferred.fromCoroutine(self._run(items, pause))

    @property
    def positions(self) -> list[int]:
        return [position for position, _ in self.items]

    async def _run(self, items: AsyncIterator[tuple[int, Any]], pause: Callable[[], Any] | None) -> None:
        try:
            async for item in items:
                self.items.append(item)
                if pause is not None:
                    await pause()
        except Exception as error:
            self.error = error


class Simulation:
    """A running cluster in virtual time."""

    def __init__(self, application: str | App, seed: int = 0) -> None:
        self._application = application
        self._pool_count = 0
        workload = application if isinstance(application, str) else Workload(application)
        self.cluster = SimCluster(seed, ClusterSpec(application=workload, self_check_interval=100_000))
        self.cluster.start()
        self.run_until(self.cluster.is_serving)

    def create_pool(self, user: str = "") -> Pool:
        """Create a pool whose client index counts from 1."""
        env = self.cluster.env
        self._pool_count += 1
        io = make_reactor_io(
            cast(Any, env.clock),
            rng=env.make_rng(f"pool {self._pool_count}"),
            now_ns=env.clock.now_ns,
            endpoint=dial(env, self._pool_count, user),
        )
        addresses = [parse_address(address) for address in env.spec.addresses.values()]
        return Pool(addresses, cluster=env.spec.name, application=self._application, io=io)

    def connect(self, client_type: Any, user: str = "") -> Any:
        pool = self.create_pool(user)
        pools = iter([pool, pool.create_sibling()])
        return client_type(TwistedRunner(lambda: next(pools)), pool.codec, pool.incarnations)

    def run_until(self, condition: Callable[[], object]) -> None:
        self.cluster.scheduler.events = 0
        self.cluster.run_until(lambda: bool(condition()), 120_000, "the subscribers are served")

    def wait(self, work: Any) -> Any:
        """Return the result of a Deferred or a coroutine, or raise its exception."""
        outcome: list[Any] = []
        deferred = work if isinstance(work, Deferred) else Deferred.fromCoroutine(work)
        deferred.addCallbacks(lambda result: outcome.append(lambda: result), lambda f: outcome.append(f.raiseException))
        self.run_until(lambda: outcome)
        return outcome[0]()
