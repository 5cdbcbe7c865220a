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
from paxos_twisted_client.exceptions import Refused, Unknown

P = ParamSpec("P")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)

Work = Callable[[], Awaitable[T]]
"""An asynchronous function to run in the reactor."""


class Crossing:
    """A queue of calls to run in another thread.

    Wakeups are coalesced because each one releases the GIL, which can take milliseconds to regain from a busy thread.
    """

    def __init__(self, wake: Callable[[Callable[[], None]], object]) -> None:
        self._wake = wake
        self._calls: deque[Callable[[], object]] = deque()
        self._is_woken = False

    def call(self, function: Callable[[], object]) -> None:
        """Schedule `function` in the target thread, in FIFO order."""
        self._calls.append(function)
        if not self._is_woken:
            self._is_woken = True
            self._wake(self._make)

    def _make(self) -> None:
        self._is_woken = False  # Clear the flag before draining, so that no wakeup is lost.
        while self._calls:
            self._calls.popleft()()


class Background:
    """A reactor that runs in a daemon thread until the process exits."""

    def __init__(self) -> None:
        self.reactor = create_reactor()
        self.reactor.seconds = time.monotonic  # Keep timers independent of wall-clock changes.
        self._crossing = Crossing(self.reactor.callFromThread)
        self._process = os.getpid()
        loop = threading.Thread(target=self.reactor.run, args=(False,), name="paxos-twisted client", daemon=True)
        loop.start()

    def start(self, work: Work[T], tell: Callable[[Any, BaseException | None], object]) -> Callable[[], None]:
        """Run a task in the reactor thread.

        Args:
            task: The function to run.
            on_done: Called in the reactor thread with (result, None) or (None, exception).

        Returns:
            A function that cancels the task. Requests that were already sent may still be applied.

        Raises:
            RuntimeError: The process has forked, so the thread no longer exists.
        """
        if os.getpid() != self._process:
            raise RuntimeError("this client was opened before the process was forked; open another one")
        running: list[Deferred[T]] = []

        def begin() -> None:
            running.append(Deferred.fromCoroutine(_await(work)))
            running[0].addCallbacks(lambda result: tell(result, None), lambda why: tell(None, _short(why.value)))

        def end() -> None:
            running[0].cancel()

        self._crossing.call(begin)
        return partial(self._crossing.call, end)


_lock = threading.Lock()
_one = cache(Background)


def background() -> Background:
    """Return the process-wide reactor thread, starting it on first use."""
    with _lock:
        return _one()


def _forget() -> None:
    _one.cache_clear()
    _lock.release()


os.register_at_fork(before=_lock.acquire, after_in_parent=_lock.release, after_in_child=_forget)


class Blocking:
    """A runner that blocks the caller until the result is available. It can be used from any thread."""

    def __init__(self) -> None:
        self._background = background()
        self.reactor = self._background.reactor

    def run(self, work: Work[T]) -> T:
        """Run `task` and return its result, canceling it on `KeyboardInterrupt`."""
        future: concurrent.futures.Future[T] = concurrent.futures.Future()
        end = self._background.start(work, partial(_end, future))
        try:
            return future.result()
        except KeyboardInterrupt:
            end()
            raise

    def each(self, items: AsyncIterator[T]) -> Iterator[T]:
        """Adapt an asynchronous iterator to a blocking one."""
        while True:
            try:
                yield self.run(items.__anext__)
            except StopAsyncIteration:
                return


class InAsyncio:
    """A runner for the asyncio event loop in which the client was opened."""

    def __init__(self) -> None:
        self._background = background()
        self.reactor = self._background.reactor
        self._loop = asyncio.get_running_loop()
        self._crossing = Crossing(self._loop.call_soon_threadsafe)

    async def run(self, work: Work[T]) -> T:
        """Run `task` in the reactor thread and return its result, propagating cancellation."""
        future: asyncio.Future[T] = self._loop.create_future()
        end = self._background.start(
            work, lambda result, error: self._crossing.call(lambda: _end(future, result, error))
        )
        try:
            return await future
        except asyncio.CancelledError:
            end()
            raise

    async def each(self, items: AsyncIterator[T]) -> AsyncIterator[T]:
        """Yield the items of an iterator that runs in the reactor thread."""
        while True:
            try:
                item = await self.run(items.__anext__)
            except StopAsyncIteration:
                return
            yield item


class InTwisted:
    """A runner that uses the caller's reactor and returns Deferreds, with no extra thread."""

    def __init__(self, reactor: Any) -> None:
        self.reactor = reactor

    def run(self, work: Work[T]) -> "Deferred[T]":
        """Start `task` immediately and return a Deferred for its result."""
        return Deferred.fromCoroutine(_await(work))

    def each(self, items: AsyncIterator[T]) -> AsyncIterator[T]:
        """Return `items` unchanged."""
        return items


Way = TypeVar("Way", Blocking, InAsyncio, InTwisted)


class Client(Protocol[T_co]):
    """An object whose runner type determines the return types of its methods."""

    @property
    def way(self) -> T_co: ...


class Call(Protocol[P, T_co]):  # type: ignore[misc]  # Deferred is invariant, but these Deferreds are only read.
    """A method that returns a value, a coroutine or a Deferred, depending on the client's runner."""

    @overload
    def __get__(self, client: Client[Blocking], kind: Any = None) -> Callable[P, T_co]: ...
    @overload
    def __get__(self, client: Client[InAsyncio], kind: Any = None) -> Callable[P, Coroutine[Any, Any, T_co]]: ...
    @overload
    def __get__(self, client: Client[InTwisted], kind: Any = None) -> "Callable[P, Deferred[T_co]]": ...


class Stream(Protocol[P, T_co]):
    """A method that returns a blocking or asynchronous iterator, depending on the client's runner."""

    @overload
    def __get__(self, client: Client[Blocking], kind: Any = None) -> Callable[P, Iterator[T_co]]: ...
    @overload
    def __get__(self, client: Client[InAsyncio], kind: Any = None) -> Callable[P, AsyncIterator[T_co]]: ...
    @overload
    def __get__(self, client: Client[InTwisted], kind: Any = None) -> Callable[P, AsyncIterator[T_co]]: ...


def call(method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]) -> Call[P, T]:
    """Decorate a coroutine method so that it runs through the client's runner."""

    @wraps(method)
    def begin(client: Any, *arguments: P.args, **named: P.kwargs) -> Any:
        return client.way.run(lambda: method(client, *arguments, **named))

    return cast(Call[P, T], begin)


def stream(method: Callable[Concatenate[Any, P], AsyncIterator[T]]) -> Stream[P, T]:
    """Decorate an asynchronous generator method so that it is iterated through the client's runner."""

    @wraps(method)
    def begin(client: Any, *arguments: P.args, **named: P.kwargs) -> Any:
        return client.way.each(method(client, *arguments, **named))

    return cast(Stream[P, T], begin)


def _short(error: BaseException) -> BaseException:
    """Remove library frames from a request error, so that its traceback points to the call site."""
    return error.with_traceback(None) if isinstance(error, Refused | Unknown) else error


def _end(future: Any, result: Any, error: BaseException | None) -> None:
    if future.done():  # The caller canceled it.
        return
    if error is None:
        future.set_result(result)
    else:
        future.set_exception(error)


async def _await(work: Work[T]) -> T:
    return await work()
