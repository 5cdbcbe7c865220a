"""The runners of the test cluster's clients, which advance the simulation where a real client would wait."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final

from paxos_twisted.statemachine.applications.adapter import ApplicationAdapter
from paxos_twisted_client.adapters.asyncio import AsyncioRunner
from paxos_twisted_client.adapters.blocking import BlockingRunner
from paxos_twisted_client.core.executor import Call, RequestExecutor
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.topic_feed import EventsCall
from paxos_twisted_client.exceptions import make_rejection
from paxos_twisted_lab.simulator.world.cluster import SimCluster

WAIT_MS: Final = 30_000
"""Virtual time for which a test waits for an event or a leader."""

SUBSCRIBE_MS: Final = 50
"""Virtual time in which a healthy cluster confirms or refuses a subscription."""


class SharedSimulation:
    """A simulation that a test shares with its web handlers, which may run in other threads and event loops."""

    def __init__(self, simulation: SimCluster) -> None:
        self.failure: Exception | None = None
        """A check that has failed during a client's call. The caller may have caught it, as web frameworks do."""
        self._simulation = simulation
        self._lock = threading.RLock()
        self._sleepers: dict[Callable[[], object], Call] = {}  # The waiting subscriptions, by their means to wake.

    @contextmanager
    def use(self) -> Iterator[SimCluster]:
        """Have the simulation for a block, and then wake the subscriptions for which there is something to do."""
        with self._lock:
            self._simulation.scheduler.events = 0
            try:
                yield self._simulation
            finally:
                for wake, call in list(self._sleepers.items()):
                    if call.is_done or self.failure is not None or self.needs_time(call):
                        del self._sleepers[wake]
                        wake()

    def run(self, call: Call, duration_ms: int) -> None:
        """Advance the time until a call is done, but at most by `duration_ms`."""
        with self.use() as simulation:
            if self.failure is not None:
                raise self.failure
            end_ms = simulation.scheduler.now_ms + duration_ms
            try:
                while not call.is_done and simulation.scheduler.step(end_ms):
                    pass
            except Exception as error:
                self.failure = error
                raise

    def needs_time(self, call: Call) -> bool:
        """Return whether a call is under way, as opposed to waiting for an event that has not been published."""
        if not (isinstance(call, EventsCall) and call.waits):
            return True
        if self._simulation.scheduler.now_ms < call.started_ns // 1_000_000 + SUBSCRIBE_MS:
            return True
        application = self._simulation.model.application
        assert isinstance(application, ApplicationAdapter)
        if application.due_operations(self._simulation.unix_ms):  # A timer is about to run, and may publish.
            return True
        topics = application.topics
        topic = None if topics is None else topics.find(call.topic)
        return topic is not None and topic.positions.stop > call.start

    async def wait_for_work(self, call: Call) -> None:
        """Let other tasks run, and return once a call is done or needs time."""
        loop = asyncio.get_running_loop()
        woken = asyncio.Event()
        wake = partial(_set_from_any_thread, loop, woken)
        with self.use():
            self._sleepers[wake] = call
        try:
            await woken.wait()
        finally:
            with self._lock:
                self._sleepers.pop(wake, None)


def _set_from_any_thread(loop: asyncio.AbstractEventLoop, event: asyncio.Event) -> None:
    with suppress(RuntimeError):  # The loop was closed without canceling its tasks.
        loop.call_soon_threadsafe(event.set)


class SimulatedBlockingRunner(BlockingRunner):
    """A runner that advances the simulation instead of blocking."""

    def __init__(self, pool: Pool, shared: SharedSimulation) -> None:
        self._executor = RequestExecutor(pool)
        self._shared = shared

    async def perform(self, call: Call) -> None:
        with self._shared.use():
            self._executor.start(call, self._executor.pool.now_ns())
            self._shared.run(call, WAIT_MS + round(1000 * (call.timeout_s or 0)))
            if not call.is_done:
                self._executor.cancel(call)
                raise make_rejection("timeout", f"no event within {WAIT_MS // 1000} s")

    def _on_iterator_dropped(self) -> None:
        """Do nothing, because the timers of a simulated client run while it is idle."""

    def close(self) -> None:
        with self._shared.use():
            self._executor.close()


class SimulatedAsyncioRunner(AsyncioRunner):
    """A runner for any event loop, whose calls take turns at advancing the simulation by a millisecond.

    A subscription that waits for an event does not advance it. Otherwise, a consumer in the background would make
    timers fire, depending on how long the test's other tasks take in real time.
    """

    def __init__(self, pool: Pool, shared: SharedSimulation) -> None:
        self._executor = RequestExecutor(pool)
        self._shared = shared

    async def perform(self, call: Call) -> None:
        with self._shared.use():
            self._executor.start(call, self._executor.pool.now_ns())
        try:
            while not call.is_done:
                await self._shared.wait_for_work(call)
                self._shared.run(call, 1)
        except asyncio.CancelledError:
            with self._shared.use():
                self._executor.cancel(call)
            raise

    def close(self) -> None:
        with self._shared.use():
            self._executor.close()
