"""Decorators that expose one implementation of each client method to blocking, asyncio and Twisted callers.

Every method is a coroutine that awaits only its runner's `perform`. See `paxos_twisted_client.adapters`.
"""

from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from functools import wraps
from typing import Any, Concatenate, Protocol, cast, overload

lazy from twisted.internet.defer import Deferred

lazy from paxos_twisted_client.adapters.asyncio import AsyncioRunner
lazy from paxos_twisted_client.adapters.blocking import BlockingRunner
lazy from paxos_twisted_client.adapters.twisted import TwistedRunner

type AnyRunner = BlockingRunner | AsyncioRunner | TwistedRunner


class HasRunner[T](Protocol):
    """An object whose runner type determines the return types of its methods."""

    @property
    def runner(self) -> T: ...


class RunnerMethod[**P, T](Protocol):
    """A method that returns a value, a coroutine or a Deferred, depending on the client's runner."""

    @overload
    def __get__(self, client: HasRunner[BlockingRunner], owner: Any = None) -> Callable[P, T]: ...
    @overload
    def __get__(self, client: HasRunner[AsyncioRunner], owner: Any = None) -> Callable[P, Coroutine[Any, Any, T]]: ...
    @overload
    def __get__(self, client: HasRunner[TwistedRunner], owner: Any = None) -> Callable[P, Deferred[T]]: ...


class RunnerIterator[**P, T](Protocol):
    """A method that returns a blocking or asynchronous iterator, depending on the client's runner."""

    @overload
    def __get__(self, client: HasRunner[BlockingRunner], owner: Any = None) -> Callable[P, Iterator[T]]: ...
    @overload
    def __get__(self, client: HasRunner[AsyncioRunner], owner: Any = None) -> Callable[P, AsyncIterator[T]]: ...
    @overload
    def __get__(self, client: HasRunner[TwistedRunner], owner: Any = None) -> Callable[P, AsyncIterator[T]]: ...


def runner_method[**P, T](method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]) -> RunnerMethod[P, T]:
    """Decorate a coroutine method so that it runs through the client's runner."""

    @wraps(method)
    def wrapper(client: Any, *args: P.args, **kwargs: P.kwargs) -> Any:
        return client.runner.run(method(client, *args, **kwargs))

    return cast(RunnerMethod[P, T], wrapper)


def runner_iterator[**P, T](method: Callable[Concatenate[Any, P], AsyncIterator[T]]) -> RunnerIterator[P, T]:
    """Decorate an asynchronous generator method so that it is iterated through the client's runner."""

    @wraps(method)
    def wrapper(client: Any, *args: P.args, **kwargs: P.kwargs) -> Any:
        return client.runner.iterate(method(client, *args, **kwargs))

    return cast(RunnerIterator[P, T], wrapper)
