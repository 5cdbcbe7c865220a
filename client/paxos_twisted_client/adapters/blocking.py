"""The blocking adapter, which performs the I/O of each call in the calling thread.

Each call borrows a *channel*: a private instance of the core with its own session and sockets. An exception from a
signal handler or from gevent can interrupt the core between any two instructions, so a channel is reused only if its
call ran to completion. No lock is held that an interruption or a fork could leave locked; shared state changes only
through single operations on built-in containers. Channels share their knowledge of the cluster in a `ClusterView`.

When all channels are busy, waiting threads combine their calls, as in a group commit: the next free channel goes to
the newest waiter, which sends the calls of the older ones with its own. Their deadlines precede its own, so it never
waits longer than it may. The main thread and greenlets do not take part, because interrupting one of them must not
affect other calls.

Without this combining, 64 threads that share 16 channels reach at most half the rate.

Subscriptions and watches wait indefinitely, so they have channels of their own. When those are busy, the others run in
a background thread, where they share a connection. One for each would exhaust the file descriptors or the node.
"""

import os
import queue
import select
import sys
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import suppress
from functools import partial
from random import Random
from time import monotonic_ns
from types import BuiltinFunctionType
from typing import Any, Final
from weakref import ref

from paxos_twisted_client.adapters.background import BackgroundThread
from paxos_twisted_client.adapters.poll_loop import PollLoop
from paxos_twisted_client.adapters.sockets import SocketTransport
from paxos_twisted_client.core.connection import NS_PER_S
from paxos_twisted_client.core.executor import Call, RequestExecutor
from paxos_twisted_client.core.interfaces import PoolIO
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.tasks import BackgroundJob, CancelScope
from paxos_twisted_client.core.topic_feed import EventsCall
from paxos_twisted_client.exceptions import OutcomeUnknownError, make_closed_error, make_rejection

CHANNELS_MAX: Final = 16
"""Maximum number of channels of one client. Further callers wait. Subscriptions can have as many again."""

LEASE_THREAD: Final = "paxos-leases"
SUBSCRIPTION_THREAD: Final = "paxos-subscriptions"

WAIT_MAX_S: Final = 0.25
"""Interval at which a waiting call checks whether another thread has closed the client or discarded a channel."""

OUTCOME_GRACE_S: Final = 2.0
"""Time after its deadline at which a combined call stops waiting for the thread that runs it."""

IDLE_CHECK_NS: Final = 1_000_000
"""Idle time after which a channel checks for closed connections, on which a write would have an unknown outcome."""

IDLE_READS_MAX: Final = 16
"""Maximum number of reads to catch up on the input that arrived while a channel was idle."""

IDLE_RECONNECT_NS: Final = 60 * NS_PER_S
"""Idle time after which a channel reconnects, because a NAT or firewall may have silently dropped its connections."""


class Channel:
    """An instance of the core with its own event loop, for one thread at a time."""

    def __init__(self, create_pool: Callable[[PoolIO], Pool]) -> None:
        self.loop = loop = PollLoop()
        io = PoolIO(loop.call_later, partial(SocketTransport, loop), monotonic_ns, Random(), runs_while_idle=False)
        self.executor = RequestExecutor(create_pool(io))
        self.used_ns = monotonic_ns()

    def catch_up(self, now_ns: int) -> None:
        """Process the input and the timers that have become due since the last call."""
        for _ in range(IDLE_READS_MAX):
            if not self.loop.run_once(0):
                break
        if now_ns - self.used_ns > IDLE_RECONNECT_NS:
            self.executor.pool.disconnect()


class Waiter:
    """A call that is waiting for a channel, or for another thread to run it."""

    def __init__(self, call: Call, started_ns: int) -> None:
        self.call = call
        self.started_ns = started_ns
        self.inbox: queue.SimpleQueue[Channel | None] = queue.SimpleQueue()
        """Receives a channel, or None once another thread has finished the call."""
        uses_greenlets = not isinstance(select.select, BuiltinFunctionType)
        is_main_thread = threading.get_ident() == threading.main_thread().ident
        self.can_combine = not (uses_greenlets or is_main_thread or call.timeout_s)
        self._claims: dict[None, int] = {}  # `setdefault` is an atomic test-and-set that needs no lock.

    def claim(self) -> bool:
        """Return whether the calling thread was the first to claim the call. Only that thread may start it."""
        thread = threading.get_ident()
        return self._claims.setdefault(None, thread) == thread

    def abandon(self) -> None:
        """Fail the call, unless it is done, because the thread that claimed it was interrupted."""
        self.call.finish(error=OutcomeUnknownError("the thread that was sending the request was interrupted"))


class ChannelPool:
    """The channels of one client in one process. If all are busy, a call goes to `overflow`, or otherwise waits."""

    def __init__(
        self, create_pool: Callable[[PoolIO], Pool], timeout_s: float, overflow: Callable[[Call], None] | None = None
    ) -> None:
        self._create_pool = create_pool
        self._timeout_s = timeout_s
        self._overflow = overflow
        # The references are weak, so that a channel that an interrupted call loses stops counting toward the limit.
        self._loops: dict[ref[Channel], PollLoop] = {}
        self._idle: list[Channel] = []
        self._waiters: deque[Waiter] = deque()
        self._is_closed = False

    def perform(self, call: Call) -> None:
        """Run `call` on a borrowed channel until it is done."""
        now_ns = started_ns = monotonic_ns()
        channel = None
        combined: list[Waiter] = []
        try:
            channel = self._take()
            if channel is None and self._overflow is not None:
                self._overflow(call)
                return
            if channel is None:
                waiter = Waiter(call, started_ns)
                channel = self._wait(waiter)
                if channel is None:
                    return
                combined = self._claim_waiters(started_ns) if waiter.can_combine else []
                now_ns = monotonic_ns()
            if now_ns - channel.used_ns > IDLE_CHECK_NS:
                channel.catch_up(now_ns)
            channel.executor.pool.check_revocations()
            for other in combined:
                channel.executor.start(other.call, other.started_ns)
            channel.executor.start(call, started_ns)
            channel.loop.run_ready()
            while not call.is_done or (combined and not all(other.call.is_done for other in combined)):
                if self._is_closed:
                    channel.executor.close()
                else:
                    channel.loop.run_once(WAIT_MAX_S)
            channel.used_ns = monotonic_ns()
        except BaseException:
            if channel is not None:
                self._discard(ref(channel))
            for other in combined:
                other.abandon()
            raise
        self._release(channel)

    def stop_lingering(self) -> None:
        """End the subscriptions on idle channels, whose timers would not run before their next call."""
        channels: list[Channel] = []
        try:
            with suppress(IndexError):
                while True:
                    channels.append(self._idle.pop())
            for channel in channels:
                channel.executor.stop_lingering()
                channel.loop.run_ready()
        except BaseException:
            for channel in channels:
                self._discard(ref(channel))
            raise
        for channel in reversed(channels):
            self._release(channel)

    def close(self) -> None:
        """Close the idle channels without blocking. Calls in progress fail and close theirs."""
        self._is_closed = True
        with suppress(IndexError):
            while True:
                self._discard(ref(self._idle.pop()))
        self._discard_lost()

    def close_inherited(self) -> None:
        """Close a forked child's copies of all sockets."""
        for key in list(self._loops):
            self._discard(key)

    def _take(self) -> Channel | None:
        """Return an idle or new channel, or None if the limit has been reached or the pool is closed."""
        if self._is_closed:
            return None
        try:
            return self._idle.pop()
        except IndexError:
            pass
        self._discard_lost()
        if len(self._loops) >= CHANNELS_MAX:
            return None
        channel = Channel(self._create_pool)
        self._loops[ref(channel)] = channel.loop
        return channel if len(self._loops) <= CHANNELS_MAX else None  # Another thread may have added one too.

    def _wait(self, waiter: Waiter) -> Channel | None:
        """Return a channel on which to run the call, or None if another thread has run it."""
        try:
            self._waiters.append(waiter)
            while not self._is_closed and (remaining_s := self._get_remaining_s(waiter)) > 0:
                with suppress(queue.Empty):
                    channel = self._take() or waiter.inbox.get(timeout=min(remaining_s, WAIT_MAX_S))
                    if channel is None or waiter.claim():
                        return channel
                    self._release(channel)
                    break
        finally:
            with suppress(ValueError):
                self._waiters.remove(waiter)
            is_unsent = waiter.claim()
            if is_unsent and not waiter.inbox.empty() and (spare := waiter.inbox.get()):
                self._release(spare)
        if not is_unsent:
            self._wait_for_outcome(waiter)
            return None
        if self._is_closed:
            raise make_closed_error()
        timeout_s = waiter.call.timeout_s or self._timeout_s
        raise make_rejection("timeout", f"not sent within {timeout_s:g} s (all connections were busy)")

    def _wait_for_outcome(self, waiter: Waiter) -> None:
        """Wait for the thread that has claimed a call. It meets the deadline unless it is killed or stalled."""
        try:
            waiter.inbox.get(timeout=max(self._get_remaining_s(waiter), 0) + OUTCOME_GRACE_S)
        except queue.Empty:
            raise OutcomeUnknownError("the thread that was sending the request has stalled") from None

    def _get_remaining_s(self, waiter: Waiter) -> float:
        return (waiter.call.timeout_s or self._timeout_s) - (monotonic_ns() - waiter.started_ns) / NS_PER_S

    def _claim_waiters(self, started_ns: int) -> list[Waiter]:
        """Take over the waiting calls that started no later than `started_ns`."""
        claimed = []
        for waiter in self._waiters.copy():
            if waiter.can_combine and waiter.started_ns <= started_ns:
                with suppress(ValueError):
                    self._waiters.remove(waiter)  # On success, no other thread can hand it a channel.
                    if waiter.claim():
                        waiter.call.on_done = partial(waiter.inbox.put, None)
                        claimed.append(waiter)
        return claimed

    def _release(self, channel: Channel) -> None:
        """Hand a channel to a waiter, so that new callers cannot starve it, or make the channel idle."""
        if self._waiters and not self._is_closed:
            with suppress(IndexError):
                waiters = self._waiters
                waiter = waiters.pop() if waiters[0].can_combine and waiters[-1].can_combine else waiters.popleft()
                waiter.inbox.put(channel)
                return
        self._idle.append(channel)
        if self._is_closed:
            self.close()

    def _discard(self, key: ref[Channel]) -> None:
        if loop := self._loops.pop(key, None):
            loop.close()

    def _discard_lost(self) -> None:
        for key in list(self._loops):
            if key() is None:
                self._discard(key)


class BlockingRunner:
    """A runner that blocks the caller. Threads, greenlets, signal handlers and forked children may share it."""

    def __init__(self, create_pool: Callable[[PoolIO], Pool], timeout_s: float) -> None:
        self._create_pool = create_pool
        self._threads: dict[tuple[int, str], BackgroundThread] = {}  # By process ID and name.
        self._create_channels = partial(ChannelPool, create_pool, timeout_s)
        self._channels: dict[int, tuple[ChannelPool, ChannelPool]] = {}  # Process ID -> (requests, subscriptions).
        self._is_closed = False

    def run[T](self, method: Coroutine[Any, Any, T]) -> T:
        """Run a client method. It never suspends, because `perform` blocks instead."""
        try:
            method.send(None)
        except StopIteration as stop:
            return stop.value  # type: ignore[no-any-return]
        raise AssertionError("a client method awaited something other than its runner")

    def iterate[T](self, items: AsyncIterator[T]) -> Iterator[T]:
        """Adapt an asynchronous generator to a blocking iterator."""
        while True:
            try:
                item = self.run(items.__anext__())  # type: ignore[arg-type,var-annotated]
            except StopAsyncIteration:
                return
            try:
                yield item
            except GeneratorExit:
                self._on_iterator_dropped()
                raise

    def _on_iterator_dropped(self) -> None:
        """End the subscription that the iterator may have left open."""
        if not sys.is_finalizing() and (channels := self._channels.get(os.getpid())):
            channels[1].stop_lingering()

    async def perform(self, call: Call) -> None:
        """Start `call` and block until it is done."""
        requests, subscriptions = self._channels.get(os.getpid()) or self._enter_process()
        if self._is_closed:
            raise make_closed_error()
        (subscriptions if isinstance(call, EventsCall) else requests).perform(call)

    async def run_in_background(self, job: BackgroundJob, limit_s: float | None) -> None:
        """Start `job` in this process's background thread, and block until its callback, or at most for `limit_s`."""
        self._ensure_thread(LEASE_THREAD).run(job, limit_s)

    def post(self, job: BackgroundJob) -> None:
        """Start `job` in this process's background thread, if it has one. A finalizer may call this."""
        if thread := self._threads.get((os.getpid(), LEASE_THREAD)):
            thread.post(job, lambda: None)

    def open_scope(self) -> CancelScope:
        """Return a scope that does nothing, because a thread cannot be canceled."""
        return CancelScope()

    def is_cancellation(self, error: BaseException) -> bool:
        """Return whether an exception tells the caller to stop, as `KeyboardInterrupt` and `SystemExit` do."""
        return not isinstance(error, Exception)

    def close(self) -> None:
        """Close the connections without blocking. Calls in other threads fail."""
        self._is_closed = True
        for name in LEASE_THREAD, SUBSCRIPTION_THREAD:
            if thread := self._threads.get((os.getpid(), name)):
                thread.close()
        for pools in list(self._channels.values()):
            for channels in pools:
                channels.close()

    def _perform_in_thread(self, call: Call) -> None:
        self._ensure_thread(SUBSCRIPTION_THREAD).perform(call)

    def _ensure_thread(self, name: str) -> BackgroundThread:
        """Return one of this process's background threads, after starting it if necessary."""
        if sys.is_finalizing():  # Daemon threads no longer run. A suspended generator can still end its block now.
            raise make_closed_error()
        self._enter_process()
        key = os.getpid(), name
        if key not in self._threads:
            thread = BackgroundThread(self._create_pool, name)
            if self._threads.setdefault(key, thread) is not thread or self._is_closed:
                thread.close()
        return self._threads[key]

    def _enter_process(self) -> tuple[ChannelPool, ChannelPool]:
        """Create this process's channel pools. A forked child must not use its parent's sessions or sockets."""
        pid = os.getpid()
        for parent in set(self._channels) - {pid}:
            for channels in self._channels.pop(parent, ()):
                channels.close_inherited()
            for name in LEASE_THREAD, SUBSCRIPTION_THREAD:
                if thread := self._threads.pop((parent, name), None):
                    thread.close_sockets()
        return self._channels.setdefault(pid, (self._create_channels(), self._create_channels(self._perform_in_thread)))
