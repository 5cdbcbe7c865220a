"""The base class of all library clients, and the client for custom applications."""

import math
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from copy import copy
from typing import Any, Concatenate, Self, TypeForm, overload

import msgspec
lazy from twisted.internet.defer import Deferred

from paxos_twisted.protocol.client import Subscribe
from paxos_twisted.statemachine.applications.methods import Declined, unwrap_result
from paxos_twisted.statemachine.failures import QUERY_TIMEOUT_REASON, QUERY_TIMEOUT_TEXT
from paxos_twisted.statemachine.values.annotations import take_apart
from paxos_twisted.statemachine.values.parts import is_equivalent
from paxos_twisted_client.core.codec import Codec, validate_idempotency_key
from paxos_twisted_client.core.executor import OperationCall
from paxos_twisted_client.core.incarnation import IncarnationTracker, describe_recovery
from paxos_twisted_client.core.timeouts import Timeouts
from paxos_twisted_client.core.topic_feed import EventsCall
from paxos_twisted_client.exceptions import (
    ClusterRecoveredError,
    ConfigurationError,
    DeclinedError,
    PaxosError,
    RejectedError,
    make_rejection,
)
from paxos_twisted_client.runners import AnyRunner, runner_method
lazy from paxos_twisted_client.adapters.asyncio import AsyncioRunner
lazy from paxos_twisted_client.adapters.blocking import BlockingRunner
lazy from paxos_twisted_client.adapters.twisted import TwistedRunner

_subscribe_decoder = msgspec.msgpack.Decoder(Subscribe)


class BaseClient[Runner: AnyRunner]:
    """Base class for application clients.

    Methods block, return a coroutine or return a Deferred, depending on how the client was opened. Any request can
    raise `RejectedError`, for example if the user lacks permission or the cluster is unavailable, and
    `ClusterRecoveredError` if the cluster may have lost writes.
    """

    def __init__(
        self,
        runner: Runner,
        codec: Codec,
        incarnations: IncarnationTracker,
        default_timeout_s: float = Timeouts().request_s,
    ) -> None:
        self.runner: Runner = runner
        self._codec = codec
        self._incarnations = incarnations
        self._default_timeout_s = default_timeout_s
        self._timeout_s: float | None = None
        self._idempotency_key: str | None = None

    def with_options(self, *, timeout: float | None = None, idempotency_key: str | None = None) -> Self:
        """Return a view of this client whose calls have other options. It shares the connections.

        Args:
            timeout: The time limit for each call in seconds.
            idempotency_key: The key for each write, as in `execute`.

        Raises:
            ConfigurationError: The timeout is not a positive number.
        """
        view = copy(self)
        view._timeout_s = self._timeout_s if timeout is None else check_timeout(timeout)
        view._idempotency_key = self._idempotency_key if idempotency_key is None else idempotency_key
        return view

    def close(self: BaseClient[BlockingRunner]) -> None:
        """Close a client that `Connection.open` returned. This never blocks, and calls in progress raise an error."""
        self.runner.close()

    @property
    def incarnation(self) -> str:
        """The ID of the cluster's history, or "" before the first call. Save it along with subscription positions."""
        return self._incarnations.latest

    @runner_method
    async def execute(self, op: Any, *, idempotency_key: str | None = None) -> Any:
        """Execute an arbitrary operation.

        Args:
            op: An instance of the application's `op_type`.
            idempotency_key: A string of 1 to 255 characters that identifies this write. While the cluster retains the
                key, later calls by the same user with the same key return the first result. Reads ignore it.

        Returns:
            An instance of the application's `result_type`.

        Raises:
            TypeError: `op` does not match the application's schema.
            ValueError: The idempotency key is invalid.
            IdempotencyKeyReusedError: The key was first used for a different operation.
            RejectedError: The operation was not applied.
            OutcomeUnknownError: No reply arrived in time. The operation may still take effect.
        """
        return await self._execute(op, idempotency_key)

    async def _execute(self, op: Any, idempotency_key: str | None = None) -> Any:
        """Execute `op` on behalf of a client method. The deadline applies to each use of this method."""
        self._codec.validate(op)
        key = self._idempotency_key if idempotency_key is None else idempotency_key
        if key is not None:
            validate_idempotency_key(key)
        call = OperationCall(op, key)
        call.timeout_s = self._timeout_s
        await self.runner.perform(call)
        error = call.error or self._get_rejection(op, call.result)
        if error is not None:
            raise error
        return call.result

    async def _iter_events(
        self, topic: str, start: int, incarnation: str, *, skip_missed: bool
    ) -> AsyncIterator[tuple[int, Any]]:
        """Yield a topic's (position, event) pairs, fetching more only after the previous ones are consumed."""
        try:
            _subscribe_decoder.decode(msgspec.msgpack.encode(Subscribe(topic, start)))
        except (msgspec.ValidationError, UnicodeError, OverflowError) as error:
            raise make_rejection("invalid", f"cannot subscribe to {topic!r} from {start!r}: {error}") from None
        self._codec.find_topic(topic)
        if start > 0 and not incarnation:
            raise ValueError(
                f"resuming at position {start} requires incarnation=, the value of client.incarnation when the "
                "position was obtained, because a restored cluster reuses positions"
            )
        # Unless the caller has named a position, the first reply defines it.
        call = await self._fetch_events(topic, start, incarnation, waits=start > 0)
        is_topic_known = start > 0
        while True:
            first, events = call.result
            if call.waits and first > call.start and not skip_missed:
                await self._check_gap(call, is_topic_known=is_topic_known)
            for position, event in enumerate(events, first):
                if self._incarnations.is_outdated(call.incarnation):
                    raise ClusterRecoveredError(describe_recovery(self.incarnation))
                yield position, event
            is_topic_known = is_topic_known or bool(events)
            call = await self._fetch_events(topic, first + len(events), call.incarnation, waits=True)

    async def _fetch_events(self, topic: str, start: int, incarnation: str, *, waits: bool) -> EventsCall:
        call = EventsCall(topic, start, incarnation, waits=waits)
        call.timeout_s = self._timeout_s
        await self.runner.perform(call)
        if call.error is not None:
            raise call.error
        return call

    async def _check_gap(self, call: EventsCall, *, is_topic_known: bool) -> None:
        """Raise `CompactedError` for a call whose topic begins after its position, unless the topic is just new.

        A topic that does not exist yet starts above every position of the deleted ones, so its start can move while a
        consumer waits for the first event. That explains a gap only up to the horizon, and if the topic is not full.
        """
        first, _ = call.result
        if not is_topic_known and (call.horizon is None or first <= call.horizon):
            newest, events = (await self._fetch_events(call.topic, -1, call.incarnation, waits=False)).result
            if newest + len(events) - first < self._codec.find_topic(call.topic).family.keep:
                return
        raise make_rejection(
            "compacted",
            f"topic {call.topic!r} has discarded the events at positions {call.start} to {first - 1} before they could "
            "be delivered, or was deleted; read the state again and subscribe from there, or pass skip_missed=True",
        )

    def _get_rejection(self, op: Any, result: Any) -> PaxosError | None:
        """Return the exception to raise if `result` is a rejection by the application, or None."""
        if not isinstance(result, Declined):
            return None
        # The node reports a slow query in the same form, because older clients would retry an unknown rejection.
        is_from_node = (result.reason, result.text) == (QUERY_TIMEOUT_REASON, QUERY_TIMEOUT_TEXT)
        return (RejectedError if is_from_node else DeclinedError)(result.reason, result.text)


class Client[Runner: AnyRunner](BaseClient[Runner]):
    """A client for a custom application."""

    @overload
    def call[**P, T](
        self: Client[BlockingRunner], method: Callable[Concatenate[Any, P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T: ...
    @overload
    def call[**P, T](
        self: Client[AsyncioRunner], method: Callable[Concatenate[Any, P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, T]: ...
    @overload
    def call[**P, T](
        self: Client[TwistedRunner], method: Callable[Concatenate[Any, P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> Deferred[T]: ...
    def call(self, method: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Call a command or query. A command takes effect once, even if it is retried after a failover.

        Args:
            method: A method of the application's class, such as ``Jobs.claim``.
            *args: Its arguments.
            **kwargs: Its keyword arguments.

        Returns:
            What the method returned.

        Raises:
            TypeError: Clients cannot call the method, or the arguments do not match it.
            DeclinedError: The method raised `Rejected`, whose reason this has.
            RejectedError: The reason is "failed" if the method raised another exception, "too-slow" if a query ran out
                of time, and "unsupported" if the cluster's method differs.
            OutcomeUnknownError: No reply arrived in time, or the command failed in a way that may differ between nodes,
                such as a stack overflow. It may still take effect.
        """
        return self.runner.run(self._call(method, args, kwargs))

    async def _call(self, method: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        return unwrap_result(await self._execute(self._codec.make_op(method, args, kwargs)))

    @overload
    def subscribe[Event = Any](
        self: Client[BlockingRunner],
        topic: str,
        start: int = 0,
        *,
        event_type: TypeForm[Event] = ...,
        incarnation: str = "",
        skip_missed: bool = False,
    ) -> Iterator[tuple[int, Event]]: ...
    @overload
    def subscribe[Event = Any](
        self: Client[AsyncioRunner],
        topic: str,
        start: int = 0,
        *,
        event_type: TypeForm[Event] = ...,
        incarnation: str = "",
        skip_missed: bool = False,
    ) -> AsyncIterator[tuple[int, Event]]: ...
    @overload
    def subscribe[Event = Any](
        self: Client[TwistedRunner],
        topic: str,
        start: int = 0,
        *,
        event_type: TypeForm[Event] = ...,
        incarnation: str = "",
        skip_missed: bool = False,
    ) -> AsyncIterator[tuple[int, Event]]: ...
    def subscribe(
        self, topic: str, start: int = 0, *, event_type: Any = Any, incarnation: str = "", skip_missed: bool = False
    ) -> Any:
        """Stream a topic's events indefinitely, across failovers. Any number of consumers can follow one topic.

        Args:
            topic: The topic's name.
            start: The position of the first event. Negative values count from the end. The default starts with the
                oldest retained event.
            event_type: The type that the topic declares, so that type checkers know the events.
            incarnation: The value of `incarnation` when `start` was obtained. Required if `start` is positive.
            skip_missed: Whether to continue after a gap in the positions, instead of raising `CompactedError`.

        Returns:
            An iterator over (position, event) pairs, with consecutive positions.

        Raises:
            CompactedError: The topic has discarded events before they could be delivered, or was deleted.
            UnavailableError: No node confirmed the subscription in time.
            RejectedError: The user lacks permission, the cluster has other events, or the client was closed.
            ClusterRecoveredError: The cluster was restored or recreated, so the position is no longer valid.
            TypeError: The topic declares another type than `event_type`.
            ValueError: The application has no such topic, or `incarnation` is missing.
        """
        if event_type is not Any:
            declared = self._codec.find_topic(topic).family.event_type
            if not is_equivalent(take_apart(event_type), take_apart(declared)):
                raise TypeError(f"event_type must be {declared!r}, as topic {topic!r} declares, got {event_type!r}")
        return self.runner.iterate(self._iter_events(topic, start, incarnation, skip_missed=skip_missed))


def check_timeout(timeout_s: object) -> float:
    """Return a timeout in seconds, or raise `ConfigurationError` unless it is a positive number."""
    if not (isinstance(timeout_s, int | float) and 0 < timeout_s < math.inf):
        raise ConfigurationError(f"timeout must be a positive number of seconds, got {timeout_s!r}")
    return timeout_s
