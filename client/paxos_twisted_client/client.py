"""The base class of all library clients, and the executor that turns request outcomes into results or exceptions."""

import copy
from collections.abc import Callable
from contextlib import suppress
from secrets import randbelow
from typing import Any, Final, Generic, Self

import msgspec
from twisted.internet.defer import DeferredSemaphore, TimeoutError

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.protocol.command import CLIENT_ID_MAX
from paxos_twisted.statemachine.users import make_session_id
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.session import FAILED, OK, Request, Session, WindowFullError
from paxos_twisted_client.exceptions import OutcomeUnknownError, RejectedError, make_rejection
from paxos_twisted_client.idempotency import IdempotencyRecord, IdempotencyStore
from paxos_twisted_client.limits import OUTSTANDING_MAX
from paxos_twisted_client.runners import Runner, runner_method

OpMatcher = Callable[[Any], bool]

RejectionMapper = Callable[[Any, Any], RejectedError | None]
"""A function that maps (operation, result) to an exception if the application rejected the operation, or to None."""

DEFINITIVE_REJECTIONS: Final = frozenset({"invalid", "quota", "failed"})
"""Rejection reasons that prove that no attempt of the request was applied."""

_encode = msgspec.msgpack.encode


class RequestExecutor:
    """An executor of operations against one cluster, with session renewal and idempotency keys."""

    def __init__(self, pool: Pool, reactor: Any, idempotency_store: IdempotencyStore) -> None:
        self.pool = pool
        self.reactor = reactor
        self.idempotency_store = idempotency_store
        application = APPLICATIONS[pool.codec.application].state_machine()
        self._op_decoder: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(application.op_type)
        self._result_decoder: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(application.result_type)
        self._session = pool.open_session()
        self._concurrency_limit = DeferredSemaphore(OUTSTANDING_MAX // 4)
        """A cap on concurrent requests, well below the session window so that one slow request does not fill it."""
        self._keys_in_flight: set[str] = set()

    def validate(self, op: Any) -> None:
        """Check that `op` matches the application's schema before it is sent.

        Raises:
            TypeError: A field has the wrong type or is out of range.
        """
        try:
            self._op_decoder.decode(_encode(op))
        except msgspec.ValidationError as error:
            raise TypeError(f"{op}: {error}") from None

    async def execute(self, op: Any) -> Any:
        """Send an operation and return the application's result.

        Raises:
            RejectedError: The operation was not applied.
            OutcomeUnknownError: The operation is a write that may or may not have been applied.
        """
        async with self._concurrency_limit:
            session = self._session
            request = await self._call(session, op)
            if request.outcome == FAILED and session.is_expired:  # Not applied, so a new session can safely retry.
                if session is self._session:
                    self._session = self.pool.renew(session)
                request = await self._call(self._session, op)
        return self._unwrap_result(request, self.pool.codec.is_read(op))

    async def execute_idempotent(
        self, key: str, op: Any, get_rejection: RejectionMapper, matches: OpMatcher | None
    ) -> tuple[Any, Any]:
        """Execute an operation at most once under an idempotency key.

        If the key was used before, return the stored result or resend the stored operation. A rejection releases the
        key.

        Args:
            key: The idempotency key.
            op: The operation to send if the key is new.
            get_rejection: Detects results that are rejections by the application.
            matches: Returns whether a stored operation came from the same call as `op`. If None, they must be equal.

        Returns:
            The operation that was applied, and its result.

        Raises:
            RejectedError: The operation was not applied.
            OutcomeUnknownError: The operation may or may not have been applied.
            ValueError: The key was used for a different call, or a call with this key is in progress.
        """
        record = self.idempotency_store.get(key)
        if (
            record is not None
            and record.op != _encode(op)
            and not (matches and matches(self._op_decoder.decode(record.op)))
        ):
            raise ValueError(
                f"idempotency key {key!r} was used for a different call: {self._op_decoder.decode(record.op)}"
            )
        if record is not None and record.result is not None:
            return self._op_decoder.decode(record.op), self._result_decoder.decode(record.result)
        if key in self._keys_in_flight:
            raise ValueError(f"a call with idempotency key {key!r} is already in progress")
        self._keys_in_flight.add(key)
        try:
            return await self._execute_record(
                record or await self._create_record(key, op), get_rejection, is_new=record is None
            )
        finally:
            self._keys_in_flight.remove(key)

    async def _execute_record(
        self, record: IdempotencyRecord, get_rejection: RejectionMapper, *, is_new: bool
    ) -> tuple[Any, Any]:
        session = self.pool.open_session(record.client, record.session_start)
        op = self._op_decoder.decode(record.op)
        try:
            request = await session.call(op)
        finally:
            session.close()
        if is_new and request.outcome == FAILED and session.is_expired:
            # The session took its start slot from a handshake older than the session TTL. `Pool.renew` reconnects.
            self.idempotency_store.delete(record.key)
            self.pool.renew(session).close()
            return await self._execute_record(await self._create_record(record.key, op), get_rejection, is_new=True)
        if request.outcome == OK:
            rejection = get_rejection(op, request.result)
        elif request.reason in DEFINITIVE_REJECTIONS or (is_new and request.outcome == FAILED):
            rejection = make_rejection(request.reason, request.text)
        else:
            raise OutcomeUnknownError(request.text)
        if rejection is not None:
            self.idempotency_store.delete(record.key)
            raise rejection
        self.idempotency_store.put(msgspec.structs.replace(record, result=_encode(request.result)))
        return op, request.result

    async def _create_record(self, key: str, op: Any) -> IdempotencyRecord:
        """Allocate a session for a new idempotency key and persist its record.

        This connects first, because the session's start slot comes from the node's handshake. See
        `paxos_twisted.statemachine.sessions`.
        """
        timeout_s = self.pool.timeouts.request_s
        with suppress(TimeoutError):
            await self.pool.connect().addTimeout(timeout_s, self.reactor)
        if self.pool.current is None:
            raise make_rejection("timeout", f"could not reach any node within {timeout_s:g} s ({self.pool.last_error})")
        record = IdempotencyRecord(
            key,
            make_session_id(self.pool.user_id, 1 + randbelow(CLIENT_ID_MAX)),
            self.pool.current.applied_slot,
            _encode(op),
        )
        self.idempotency_store.put(record)
        return record

    async def close(self) -> None:
        """Close the connections and the idempotency store. Pending requests fail."""
        await self.pool.close()
        self.idempotency_store.close()

    async def _call(self, session: Session, op: Any) -> Request:
        try:
            return await session.call(op)
        except WindowFullError:  # One stalled request is blocking the window, so use a temporary session.
            session = self.pool.open_session()
            try:
                return await session.call(op)
            finally:
                session.close()

    def _unwrap_result(self, request: Request, is_read: bool) -> Any:
        if request.outcome == OK:
            return request.result
        if request.outcome == FAILED or is_read:
            raise make_rejection(request.reason, request.text)
        raise OutcomeUnknownError(request.text)


class Client(Generic[Runner]):
    """Base class for application clients. Custom applications use it directly through `execute`.

    Methods block, return a coroutine or return a Deferred, depending on how the client was opened. Any request can
    raise `RejectedError`, for example if the user lacks permission or the cluster is unavailable.
    """

    def __init__(self, runner: Runner, executor: RequestExecutor) -> None:
        self.runner: Runner = runner
        self._executor = executor
        self._idempotency_key: str | None = None

    def with_idempotency_key(self, key: str) -> Self:
        """Return a view of this client whose write takes effect at most once.

        Repeating the call with the same key and arguments returns the original result. Keys survive a restart if
        `idempotency_file` was passed to `connect`. Reads ignore the key.

        Args:
            key: A string that uniquely identifies one logical call.

        Returns:
            A client that shares this client's connections.
        """
        clone = copy.copy(self)
        clone._idempotency_key = key
        return clone

    @runner_method
    async def execute(self, op: Any) -> Any:
        """Execute an arbitrary operation.

        Args:
            op: An instance of the application's `op_type`.

        Returns:
            An instance of the application's `result_type`.

        Raises:
            TypeError: `op` does not match the application's schema.
            RejectedError: The operation was not applied.
            OutcomeUnknownError: No reply arrived in time. The operation may still take effect.
        """
        return await self._execute(op)

    async def _execute(self, op: Any) -> Any:
        """Execute `op` from a coroutine that is already running in the reactor."""
        return (await self._execute_or_replay(op))[1]

    async def _execute_or_replay(self, op: Any, matches: OpMatcher | None = None) -> tuple[Any, Any]:
        """Return (operation, result), where the operation is `op` or an earlier one with the same idempotency key."""
        self._executor.validate(op)
        if self._idempotency_key is not None and not self._executor.pool.codec.is_read(op):
            return await self._executor.execute_idempotent(self._idempotency_key, op, self._get_rejection, matches)
        result = await self._executor.execute(op)
        rejection = self._get_rejection(op, result)
        if rejection is not None:
            raise rejection
        return op, result

    def _get_rejection(self, op: Any, result: Any) -> RejectedError | None:
        """Return the exception to raise if `result` is a rejection by the application, or None."""
        return None
