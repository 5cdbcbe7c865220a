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
from paxos_twisted.statemachine.users import session_id
from paxos_twisted_client.exceptions import Refused, Unknown
from paxos_twisted_client.idempotency import Named, Names
from paxos_twisted_client.limits import OUTSTANDING_MAX
from paxos_twisted_client.pool import Pool
from paxos_twisted_client.runners import Way, call
from paxos_twisted_client.session import OK, REFUSED, Request, Session, WindowFullError

IsSame = Callable[[Any], bool]

Refusal = Callable[[Any, Any], Refused | None]
"""A function that maps (operation, result) to an exception if the application rejected the operation, or to None."""

SURE: Final = frozenset({"invalid", "quota", "failed"})
"""Rejection reasons that prove that no attempt of the request was applied."""

_encode = msgspec.msgpack.encode


class Asking:
    """An executor of operations against one cluster, with session renewal and idempotency keys."""

    def __init__(self, pool: Pool, reactor: Any, names: Names) -> None:
        self.pool = pool
        self.reactor = reactor
        self.names = names
        application = APPLICATIONS[pool.codec.application].state_machine()
        self._op: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(application.op_type)
        self._result: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(application.result_type)
        self._session = pool.session()
        self._room = DeferredSemaphore(OUTSTANDING_MAX // 4)
        """A cap on concurrent requests, well below the session window so that one slow request does not fill it."""
        self._busy: set[str] = set()

    def check(self, op: Any) -> None:
        """Check that `op` matches the application's schema before it is sent.

        Raises:
            TypeError: A field has the wrong type or is out of range.
        """
        try:
            self._op.decode(_encode(op))
        except msgspec.ValidationError as error:
            raise TypeError(f"{op}: {error}") from None

    async def ask(self, op: Any) -> Any:
        """Send an operation and return the application's result.

        Raises:
            RejectedError: The operation was not applied.
            OutcomeUnknownError: The operation is a write that may or may not have been applied.
        """
        async with self._room:
            session = self._session
            request = await self._call(session, op)
            if request.outcome == REFUSED and session.is_expired:  # Not applied, so a new session can safely retry.
                if session is self._session:
                    self._session = self.pool.renew(session)
                request = await self._call(self._session, op)
        return self._outcome(request, self.pool.codec.is_read(op))

    async def ask_once(self, name: str, op: Any, refusal: Refusal, is_same: IsSame | None) -> tuple[Any, Any]:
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
        named = self.names.get(name)
        if named is not None and named.op != _encode(op) and not (is_same and is_same(self._op.decode(named.op))):
            raise ValueError(f"the name {name!r} belongs to another call: {self._op.decode(named.op)}")
        if named is not None and named.result is not None:
            return self._op.decode(named.op), self._result.decode(named.result)
        if name in self._busy:
            raise ValueError(f"a call with the name {name!r} is under way")
        self._busy.add(name)
        try:
            return await self._ask_named(named or await self._new_name(name, op), refusal, is_new=named is None)
        finally:
            self._busy.remove(name)

    async def _ask_named(self, named: Named, refusal: Refusal, *, is_new: bool) -> tuple[Any, Any]:
        session = self.pool.session(named.client, named.birth)
        op = self._op.decode(named.op)
        try:
            request = await session.call(op)
        finally:
            session.close()
        if is_new and request.outcome == REFUSED and session.is_expired:
            # The session took its start slot from a handshake older than the session TTL. `Pool.renew` reconnects.
            self.names.forget(named.name)
            self.pool.renew(session).close()
            return await self._ask_named(await self._new_name(named.name, op), refusal, is_new=True)
        if request.outcome == OK:
            refused = refusal(op, request.result)
        elif request.reason in SURE or (is_new and request.outcome == REFUSED):
            refused = Refused(request.reason, request.text)
        else:
            raise Unknown(request.text)
        if refused is not None:
            self.names.forget(named.name)
            raise refused
        self.names.keep(msgspec.structs.replace(named, result=_encode(request.result)))
        return op, request.result

    async def _new_name(self, name: str, op: Any) -> Named:
        """Allocate a session for a new idempotency key and persist its record.

        This connects first, because the session's start slot comes from the node's handshake. See
        `paxos_twisted.statemachine.sessions`.
        """
        patience_s = self.pool.patience.request_s
        with suppress(TimeoutError):
            await self.pool.connect().addTimeout(patience_s, self.reactor)
        if self.pool.current is None:
            raise Refused("timeout", f"no node was reached within {patience_s:g} s ({self.pool.trouble})")
        named = Named(
            name, session_id(self.pool.user, 1 + randbelow(CLIENT_ID_MAX)), self.pool.current.birth, _encode(op)
        )
        self.names.keep(named)
        return named

    async def close(self) -> None:
        """Close the connections and the idempotency store. Pending requests fail."""
        await self.pool.close()
        self.names.close()

    async def _call(self, session: Session, op: Any) -> Request:
        try:
            return await session.call(op)
        except WindowFullError:  # One stalled request is blocking the window, so use a temporary session.
            session = self.pool.session()
            try:
                return await session.call(op)
            finally:
                session.close()

    def _outcome(self, request: Request, is_read: bool) -> Any:
        if request.outcome == OK:
            return request.result
        if request.outcome == REFUSED or is_read:
            raise Refused(request.reason, request.text)
        raise Unknown(request.text)


class Client(Generic[Way]):
    """Base class for application clients. Custom applications use it directly through `execute`.

    Methods block, return a coroutine or return a Deferred, depending on how the client was opened. Any request can
    raise `RejectedError`, for example if the user lacks permission or the cluster is unavailable.
    """

    def __init__(self, way: Way, asking: Asking) -> None:
        self.way: Way = way
        self._asking = asking
        self._name: str | None = None

    def once(self, name: str) -> Self:
        """Return a view of this client whose write takes effect at most once.

        Repeating the call with the same key and arguments returns the original result. Keys survive a restart if
        `idempotency_file` was passed to `connect`. Reads ignore the key.

        Args:
            key: A string that uniquely identifies one logical call.

        Returns:
            A client that shares this client's connections.
        """
        named = copy.copy(self)
        named._name = name
        return named

    @call
    async def ask(self, op: Any) -> Any:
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
        return await self._ask(op)

    async def _ask(self, op: Any) -> Any:
        """Execute `op` from a coroutine that is already running in the reactor."""
        return (await self._ask_any(op))[1]

    async def _ask_any(self, op: Any, is_same: IsSame | None = None) -> tuple[Any, Any]:
        """Return (operation, result), where the operation is `op` or an earlier one with the same idempotency key."""
        self._asking.check(op)
        if self._name is not None and not self._asking.pool.codec.is_read(op):
            return await self._asking.ask_once(self._name, op, self._refusal, is_same)
        result = await self._asking.ask(op)
        refused = self._refusal(op, result)
        if refused is not None:
            raise refused
        return op, result

    def _refusal(self, op: Any, result: Any) -> Refused | None:
        """Return the exception to raise if `result` is a rejection by the application, or None."""
        return None
