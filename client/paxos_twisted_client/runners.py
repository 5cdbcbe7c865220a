"""Adapters that expose one implementation of each client method to blocking, asyncio and Twisted callers.

Every method is a coroutine that runs in a Twisted reactor. Blocking and asyncio clients share one reactor in a daemon
thread. It is not installed as `twisted.internet.reactor`, so the program remains free to run its own. Only callables
and their outcomes cross between threads.
"""

import asyncio
import concurrent.futures
import os
import threading
import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from functools import cache, partial, wraps
from typing import Any, Concatenate, ParamSpec, Protocol, TypeVar, cast, overload

from twisted.internet.defer import Deferred

from paxos_twisted.common.portability import create_reactor
from paxos_twisted_client.exceptions import PaxosError

P = ParamSpec("P")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)

AsyncTask = Callable[[], Awaitable[T]]
"""An asynchronous function to run in the reactor."""


class CrossThreadQueue:
    """A queue of calls to run in another thread.

    Wakeups are coalesced because each one releases the GIL, which can take milliseconds to regain from a busy thread.
    """

    def __init__(self, wake: Callable[[Callable[[], None]], object]) -> None:
        self._wake = wake
        self._calls: deque[Callable[[], object]] = deque()
        self._wakeup_pending = False

    def put(self, function: Callable[[], object]) -> None:
        """Schedule `function` in the target thread, in FIFO order."""
        self._calls.append(function)
        if not self._wakeup_pending:
            self._wakeup_pending = True
            self._wake(self._drain)

    def _drain(self) -> None:
        self._wakeup_pending = False  # Clear the flag before draining, so that no wakeup is lost.
        while self._calls:
            self._calls.popleft()()


class ReactorThread:
    """A reactor that runs in a daemon thread until the process exits."""

    def __init__(self) -> None:
        self.reactor = create_reactor()
        self.reactor.seconds = time.monotonic  # Keep timers independent of wall-clock changes.
        self._queue = CrossThreadQueue(self.reactor.callFromThread)
        self._pid = os.getpid()
        thread = threading.Thread(target=self.reactor.run, args=(False,), name="paxos-twisted client", daemon=True)
        thread.start()

    def submit(self, task: AsyncTask[T], on_done: Callable[[Any, BaseException | None], object]) -> Callable[[], None]:
        """Run a task in the reactor thread.

        Args:
            task: The function to run.
            on_done: Called in the reactor thread with (result, None) or (None, exception).

        Returns:
            A function that cancels the task. Requests that were already sent may still be applied.

        Raises:
            RuntimeError: The process has forked, so the thread no longer exists.
        """
        if os.getpid() != self._pid:
            raise RuntimeError("this client was opened before the process was forked; open another one")
        running: list[Deferred[T]] = []

        def start_task() -> None:
            running.append(Deferred.fromCoroutine(_await(task)))
            running[0].addCallbacks(
                lambda result: on_done(result, None), lambda failure: on_done(None, _strip_traceback(failure.value))
            )

        def cancel() -> None:
            running[0].cancel()

        self._queue.put(start_task)
        return partial(self._queue.put, cancel)


_lock = threading.Lock()
_cached_thread = cache(ReactorThread)


def get_reactor_thread() -> ReactorThread:
    """Return the process-wide reactor thread, starting it on first use."""
    with _lock:
        return _cached_thread()


def _reset_after_fork() -> None:
    _cached_thread.cache_clear()
    _lock.release()


os.register_at_fork(before=_lock.acquire, after_in_parent=_lock.release, after_in_child=_reset_after_fork)


class BlockingRunner:
    """A runner that blocks the caller until the result is available. It can be used from any thread."""

    def __init__(self) -> None:
        self._thread = get_reactor_thread()
        self.reactor = self._thread.reactor

    def run(self, task: AsyncTask[T]) -> T:
        """Run `task` and return its result, canceling it on `KeyboardInterrupt`."""
        future: concurrent.futures.Future[T] = concurrent.futures.Future()
        cancel = self._thread.submit(task, partial(_resolve_future, future))
        try:
            return future.result()
        except KeyboardInterrupt:
            cancel()
            raise

    def iterate(self, items: AsyncIterator[T]) -> Iterator[T]:
        """Adapt an asynchronous iterator to a blocking one."""
        while True:
            try:
                yield self.run(items.__anext__)
            except StopAsyncIteration:
                return


class AsyncioRunner:
    """A runner for the asyncio event loop in which the client was opened."""

    def __init__(self) -> None:
        self._thread = get_reactor_thread()
        self.reactor = self._thread.reactor
        self._loop = asyncio.get_running_loop()
        self._queue = CrossThreadQueue(self._loop.call_soon_threadsafe)

    async def run(self, task: AsyncTask[T]) -> T:
        """Run `task` in the reactor thread and return its result, propagating cancellation."""
        future: asyncio.Future[T] = self._loop.create_future()
        cancel = self._thread.submit(
            task, lambda result, error: self._queue.put(lambda: _resolve_future(future, result, error))
        )
        try:
            return await future
        except asyncio.CancelledError:
            cancel()
            raise

    async def iterate(self, items: AsyncIterator[T]) -> AsyncIterator[T]:
        """Yield the items of an iterator that runs in the reactor thread."""
        while True:
            try:
                item = await self.run(items.__anext__)
            except StopAsyncIteration:
                return
            yield item


class TwistedRunner:
    """A runner that uses the caller's reactor and returns Deferreds, with no extra thread."""

    def __init__(self, reactor: Any) -> None:
        self.reactor = reactor

    def run(self, task: AsyncTask[T]) -> "Deferred[T]":
        """Start `task` immediately and return a Deferred for its result."""
        return Deferred.fromCoroutine(_await(task))

    def iterate(self, items: AsyncIterator[T]) -> AsyncIterator[T]:
        """Return `items` unchanged."""
        return items


Runner = TypeVar("Runner", BlockingRunner, AsyncioRunner, TwistedRunner)


class HasRunner(Protocol[T_co]):
    """An object whose runner type determines the return types of its methods."""

    @property
    def runner(self) -> T_co: ...


class RunnerMethod(Protocol[P, T_co]):  # type: ignore[misc]  # Deferred is invariant, but these Deferreds are only read.
    """A method that returns a value, a coroutine or a Deferred, depending on the client's runner."""

    @overload
    def __get__(self, client: HasRunner[BlockingRunner], owner: Any = None) -> Callable[P, T_co]: ...
    @overload
    def __get__(
        self, client: HasRunner[AsyncioRunner], owner: Any = None
    ) -> Callable[P, Coroutine[Any, Any, T_co]]: ...
    @overload
    def __get__(self, client: HasRunner[TwistedRunner], owner: Any = None) -> "Callable[P, Deferred[T_co]]": ...


class RunnerIterator(Protocol[P, T_co]):
    """A method that returns a blocking or asynchronous iterator, depending on the client's runner."""

    @overload
    def __get__(self, client: HasRunner[BlockingRunner], owner: Any = None) -> Callable[P, Iterator[T_co]]: ...
    @overload
    def __get__(self, client: HasRunner[AsyncioRunner], owner: Any = None) -> Callable[P, AsyncIterator[T_co]]: ...
    @overload
    def __get__(self, client: HasRunner[TwistedRunner], owner: Any = None) -> Callable[P, AsyncIterator[T_co]]: ...


def runner_method(method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]) -> RunnerMethod[P, T]:
    """Decorate a coroutine method so that it runs through the client's runner."""

    @wraps(method)
    def wrapper(client: Any, *args: P.args, **kwargs: P.kwargs) -> Any:
        return client.runner.run(lambda: method(client, *args, **kwargs))

    return cast(RunnerMethod[P, T], wrapper)


def runner_iterator(method: Callable[Concatenate[Any, P], AsyncIterator[T]]) -> RunnerIterator[P, T]:
    """Decorate an asynchronous generator method so that it is iterated through the client's runner."""

    @wraps(method)
    def wrapper(client: Any, *args: P.args, **kwargs: P.kwargs) -> Any:
        return client.runner.iterate(method(client, *args, **kwargs))

    return cast(RunnerIterator[P, T], wrapper)


def _strip_traceback(error: BaseException) -> BaseException:
    """Remove library frames from a request error, so that its traceback points to the call site."""
    return error.with_traceback(None) if isinstance(error, PaxosError) else error


def _resolve_future(future: Any, result: Any, error: BaseException | None) -> None:
    if future.done():  # The caller canceled it.
        return
    if error is None:
        future.set_result(result)
    else:
        future.set_exception(error)


async def _await(task: AsyncTask[T]) -> T:
    return await task()
