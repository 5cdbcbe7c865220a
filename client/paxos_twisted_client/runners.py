"""Three ways to call: wait for the result, await it in asyncio, or await it in Twisted. Each call is written once.

A call is a coroutine that runs in a Twisted reactor. Programs without one get a reactor in a daemon thread, the same
for all their clients. It is no global one (`twisted.internet.reactor`), so it is in nobody's way: a program may run
Twisted besides, or install what it likes. Between the threads go a function and its outcome, nothing else.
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
"""Something to do in the reactor."""


class Crossing:
    """Calls that one thread asks another one to make. Many are made by one wake-up: each lets go of the interpreter's
    lock, and it takes milliseconds to get that back from a busy thread."""

    def __init__(self, wake: Callable[[Callable[[], None]], object]) -> None:
        self._wake = wake
        self._calls: deque[Callable[[], object]] = deque()
        self._is_woken = False

    def call(self, function: Callable[[], object]) -> None:
        """Have a call made, in the order in which they are asked for."""
        self._calls.append(function)
        if not self._is_woken:
            self._is_woken = True
            self._wake(self._make)

    def _make(self) -> None:
        self._is_woken = False  # first, so that whoever comes from now on wakes us again
        while self._calls:
            self._calls.popleft()()


class Background:
    """A reactor in a daemon thread, which runs until the process ends."""

    def __init__(self) -> None:
        self.reactor = create_reactor()
        self.reactor.seconds = time.monotonic  # see `paxos_twisted.common.clock`
        self._crossing = Crossing(self.reactor.callFromThread)
        self._process = os.getpid()
        loop = threading.Thread(target=self.reactor.run, args=(False,), name="paxos-twisted client", daemon=True)
        loop.start()

    def start(self, work: Work[T], tell: Callable[[Any, BaseException | None], object]) -> Callable[[], None]:
        """Do the work there, and tell its result or its error, there. Returns what ends it early; what it has sent by
        then may still be done.

        Raises:
            RuntimeError: the thread stayed behind when this process was forked.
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
    """The one of this process, made when it is needed first."""
    with _lock:
        return _one()


def _forget() -> None:
    _one.cache_clear()
    _lock.release()


os.register_at_fork(before=_lock.acquire, after_in_parent=_lock.release, after_in_child=_forget)


class Blocking:
    """A call returns when it has ended. It may be made from any thread."""

    def __init__(self) -> None:
        self._background = background()
        self.reactor = self._background.reactor

    def run(self, work: Work[T]) -> T:
        """Wait for the outcome."""
        future: concurrent.futures.Future[T] = concurrent.futures.Future()
        end = self._background.start(work, partial(_end, future))
        try:
            return future.result()
        except KeyboardInterrupt:
            end()
            raise

    def each(self, items: AsyncIterator[T]) -> Iterator[T]:
        """Wait for each item."""
        while True:
            try:
                yield self.run(items.__anext__)
            except StopAsyncIteration:
                return


class InAsyncio:
    """A call is awaited in asyncio, in the loop in which the client was opened."""

    def __init__(self) -> None:
        self._background = background()
        self.reactor = self._background.reactor
        self._loop = asyncio.get_running_loop()
        self._crossing = Crossing(self._loop.call_soon_threadsafe)

    async def run(self, work: Work[T]) -> T:
        """Await the outcome."""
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
        """Await each item."""
        while True:
            try:
                item = await self.run(items.__anext__)
            except StopAsyncIteration:
                return
            yield item


class InTwisted:
    """A call returns a Deferred. All happens in the program's own reactor, without threads."""

    def __init__(self, reactor: Any) -> None:
        self.reactor = reactor

    def run(self, work: Work[T]) -> "Deferred[T]":
        """Begin at once."""
        return Deferred.fromCoroutine(_await(work))

    def each(self, items: AsyncIterator[T]) -> AsyncIterator[T]:
        """As they are."""
        return items


Way = TypeVar("Way", Blocking, InAsyncio, InTwisted)


class Client(Protocol[T_co]):
    """What can be called in the way that its type says."""

    @property
    def way(self) -> T_co: ...


class Call(Protocol[P, T_co]):  # type: ignore[misc]  # a Deferred's type is invariant, though all of ours are only read
    """A method whose result comes in the way of its client."""

    @overload
    def __get__(self, client: Client[Blocking], kind: Any = None) -> Callable[P, T_co]: ...
    @overload
    def __get__(self, client: Client[InAsyncio], kind: Any = None) -> Callable[P, Coroutine[Any, Any, T_co]]: ...
    @overload
    def __get__(self, client: Client[InTwisted], kind: Any = None) -> "Callable[P, Deferred[T_co]]": ...


class Stream(Protocol[P, T_co]):
    """A method whose items come in the way of its client: `for` or `async for`."""

    @overload
    def __get__(self, client: Client[Blocking], kind: Any = None) -> Callable[P, Iterator[T_co]]: ...
    @overload
    def __get__(self, client: Client[InAsyncio], kind: Any = None) -> Callable[P, AsyncIterator[T_co]]: ...
    @overload
    def __get__(self, client: Client[InTwisted], kind: Any = None) -> Callable[P, AsyncIterator[T_co]]: ...


def call(method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]) -> Call[P, T]:
    """Let a coroutine be called in each of the three ways."""

    @wraps(method)
    def begin(client: Any, *arguments: P.args, **named: P.kwargs) -> Any:
        return client.way.run(lambda: method(client, *arguments, **named))

    return cast(Call[P, T], begin)


def stream(method: Callable[Concatenate[Any, P], AsyncIterator[T]]) -> Stream[P, T]:
    """The same for an asynchronous generator."""

    @wraps(method)
    def begin(client: Any, *arguments: P.args, **named: P.kwargs) -> Any:
        return client.way.each(method(client, *arguments, **named))

    return cast(Stream[P, T], begin)


def _short(error: BaseException) -> BaseException:
    """Of a call that was not done people want to see where they made it, not how we found out."""
    return error.with_traceback(None) if isinstance(error, Refused | Unknown) else error


def _end(future: Any, result: Any, error: BaseException | None) -> None:
    if future.done():  # cancelled meanwhile
        return
    if error is None:
        future.set_result(result)
    else:
        future.set_exception(error)


async def _await(work: Work[T]) -> T:
    return await work()
