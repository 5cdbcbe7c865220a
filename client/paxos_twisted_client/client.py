"""What all clients of the library share: one pool, one session, and requests that end in three ways."""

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
"""Tells from an operation and its result whether the application has refused."""

SURE: Final = frozenset({"invalid", "quota", "failed"})
"""Refusals that say of every copy of a request that it was not done."""

_encode = msgspec.msgpack.encode


class Asking:
    """Asks one cluster."""

    def __init__(self, pool: Pool, reactor: Any, names: Names) -> None:
        self.pool = pool
        self.reactor = reactor
        self.names = names
        application = APPLICATIONS[pool.codec.application].state_machine()
        self._op: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(application.op_type)
        self._result: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(application.result_type)
        self._session = pool.session()
        self._room = DeferredSemaphore(OUTSTANDING_MAX // 4)
        """A program may ask for a million things at once. One that takes long must not fill the session's window."""
        self._busy: set[str] = set()

    def check(self, op: Any) -> None:
        """Raises:
        TypeError: nodes would not understand this operation: a key is no text, an amount no number.
        """
        try:
            self._op.decode(_encode(op))
        except msgspec.ValidationError as error:
            raise TypeError(f"{op}: {error}") from None

    async def ask(self, op: Any) -> Any:
        """Send an operation and return its result.

        Raises:
            Refused, Unknown: there is none.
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
        """Ask `op` under a name. If something can have been done under it before, that is asked again instead. Returns
        both: what was done, and its result. What was refused leaves the name free. `is_same`: whether an earlier
        operation belongs to the same call as `op`; None: only an equal one does.

        Raises:
            Refused, Unknown: it was not done, or nobody knows.
            ValueError: the name belongs to another call, or is being asked about.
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
            # The connection is older than sessions become, and so was the new one. See `Pool.renew`.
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
        """The session must be younger than what the cluster has applied now, see
        `paxos_twisted.statemachine.sessions`."""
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
        """End all connections. What has not ended ends as refused or unknown."""
        await self.pool.close()
        self.names.close()

    async def _call(self, session: Session, op: Any) -> Request:
        try:
            return await session.call(op)
        except WindowFullError:  # one request has waited while thousands went by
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
    """A client of one application. Those that we know have methods; all others are asked by `ask`."""

    def __init__(self, way: Way, asking: Asking) -> None:
        self.way: Way = way
        self._asking = asking
        self._name: str | None = None

    def once(self, name: str) -> Self:
        """This client for one call that has a name. It takes effect once, however often the program makes it, and,
        where `connect` was given a file for names, however often the program is started."""
        named = copy.copy(self)
        named._name = name
        return named

    @call
    async def ask(self, op: Any) -> Any:
        """Send any operation of the application and return its result, as `state_machine.py` defines them."""
        return await self._ask(op)

    async def _ask(self, op: Any) -> Any:
        """The same, from inside."""
        return (await self._ask_any(op))[1]

    async def _ask_any(self, op: Any, is_same: IsSame | None = None) -> tuple[Any, Any]:
        """The same for calls that ask something else each time: returns what was done under this name, too."""
        self._asking.check(op)
        if self._name is not None and not self._asking.pool.codec.is_read(op):
            return await self._asking.ask_once(self._name, op, self._refusal, is_same)
        result = await self._asking.ask(op)
        refused = self._refusal(op, result)
        if refused is not None:
            raise refused
        return op, result

    def _refusal(self, op: Any, result: Any) -> Refused | None:
        """Whether the application has refused."""
        return None
