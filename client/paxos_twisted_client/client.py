"""The base class of all library clients."""

from collections.abc import AsyncIterator
from typing import Any, Generic

import msgspec

from paxos_twisted.protocol.client import Subscribe
from paxos_twisted_client.core.codec import Codec, validate_idempotency_key
from paxos_twisted_client.core.executor import EventsCall, OperationCall
from paxos_twisted_client.core.incarnation import IncarnationTracker, describe_recovery
from paxos_twisted_client.exceptions import ClusterRecoveredError, RejectedError, make_rejection
from paxos_twisted_client.runners import Runner, runner_method

_subscribe_decoder = msgspec.msgpack.Decoder(Subscribe)


class Client(Generic[Runner]):
    """Base class for application clients. Custom applications use it directly through `execute`.

    Methods block, return a coroutine or return a Deferred, depending on how the client was opened. Any request can
    raise `RejectedError`, for example if the user lacks permission or the cluster is unavailable, and
    `ClusterRecoveredError` if the cluster may have lost writes.
    """

    def __init__(self, runner: Runner, codec: Codec, incarnations: IncarnationTracker) -> None:
        self.runner: Runner = runner
        self._codec = codec
        self._incarnations = incarnations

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
        if idempotency_key is not None:
            validate_idempotency_key(idempotency_key)
        call = OperationCall(op, idempotency_key)
        await self.runner.perform(call)
        error = call.error or self._get_rejection(op, call.result)
        if error is not None:
            raise error
        return call.result

    async def _iter_events(self, topic: str, start: int, incarnation: str) -> AsyncIterator[tuple[int, Any]]:
        """Yield a topic's (position, event) pairs, fetching more only after the previous ones are consumed."""
        try:
            _subscribe_decoder.decode(msgspec.msgpack.encode(Subscribe(topic, start)))
        except (msgspec.ValidationError, UnicodeError, OverflowError) as error:
            raise make_rejection("invalid", f"cannot subscribe to {topic!r} from {start!r}: {error}") from None
        if start > 0 and not incarnation:
            raise ValueError(
                f"resuming at position {start} requires incarnation=, the value of client.incarnation when the "
                "position was obtained, because a restored cluster reuses positions"
            )
        while True:
            call = EventsCall(topic, start, incarnation)
            await self.runner.perform(call)
            if call.error is not None:
                raise call.error
            (first, events), incarnation = call.result, call.incarnation
            for position, event in enumerate(events, first):
                if self._incarnations.is_outdated(incarnation):
                    raise ClusterRecoveredError(describe_recovery(self.incarnation))
                yield position, event
            start = first + len(events)

    def _get_rejection(self, op: Any, result: Any) -> RejectedError | None:
        """Return the exception to raise if `result` is a rejection by the application, or None."""
        return None
