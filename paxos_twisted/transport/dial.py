"""Dialling a peer by its name, which may mean several IP addresses of both families. [RFC 8305]

They are tried in the order in which the system prefers them: the next one when the one before has failed, or has said
nothing for STEP_S. The first that takes the connection gets it. Looking up the name does not block the reactor.
"""
# mypy: disallow-untyped-calls=False
# (Failure and Twisted's errors have no annotations)

import os
from collections.abc import Callable
from typing import Any, Final, Protocol

from twisted.internet.error import (
    ConnectError,
    ConnectionLost,
    ConnectionRefusedError,
    NoRouteError,
    TCPTimedOutError,
    TimeoutError,
)
from twisted.internet.protocol import ClientFactory
from twisted.python.failure import Failure

from paxos_twisted.common.address import REFUSED, Address, Found, Unresolved, look_up
from paxos_twisted.transport.interfaces import DelayedCall, Reactor

STEP_S: Final = 0.25
"""A machine that can be reached at all answers sooner, or nearly always."""


class Connector(Protocol):
    """A connection attempt. [IConnector]"""

    def disconnect(self) -> None:
        """Give up the attempt, or close the connection."""
        ...


Connect = Callable[[str, int, Any, float], Connector]
"""Connects to an IP address: host, port, factory, timeout in seconds."""


class Dial:
    """One attempt to connect to a name.

    Args:
        factory: its `buildProtocol` is called when there is a connection, `clientConnectionFailed` when there will be
            none, and neither after `disconnect`.
    """

    def __init__(self, reactor: Reactor, connect: Connect, address: Address, factory: Any, timeout_s: float) -> None:
        self._reactor = reactor
        self._connect = connect
        self._port = address.port
        self._factory = factory
        self._timeout_s = timeout_s
        self._hosts: list[str] = []
        self._attempts: dict[_Attempt, Connector] = {}  # those that may still succeed
        self._failures: list[Failure] = []
        self._step: DelayedCall | None = None
        self._is_found = False
        self._is_over = False
        self._timer = reactor.callLater(timeout_s, self._on_timeout, address.host)
        look_up(address.host, lambda found: reactor.callFromThread(self._on_found, found))

    def disconnect(self) -> None:
        """Give up. (A connection that was made belongs to its protocol.)"""
        if self._is_over:
            return
        self._is_over = True
        for timer in self._timer, self._step:
            if timer is not None and timer.active():
                timer.cancel()
        attempts, self._attempts = self._attempts, {}
        for connector in attempts.values():
            connector.disconnect()

    def _on_timeout(self, name: str) -> None:
        silent = Unresolved(f"{name} cannot be resolved: no name server has answered for {self._timeout_s:g} s")
        self._fail(Failure(TimeoutError() if self._is_found else silent))

    def _on_found(self, found: Found) -> None:
        if self._is_over:
            return
        if isinstance(found, Unresolved):
            self._fail(Failure(found))
        else:
            self._is_found = True
            self._hosts = list(found)
            self._try_next()

    def _try_next(self) -> None:
        if self._step is not None and self._step.active():
            self._step.cancel()
        host = self._hosts.pop(0)
        if self._hosts:
            self._step = self._reactor.callLater(STEP_S, self._try_next)
        attempt = _Attempt(self)
        self._attempts[attempt] = self._connect(host, self._port, attempt, self._timeout_s)

    def _fail(self, failure: Failure) -> None:
        self.disconnect()
        self._factory.clientConnectionFailed(self, failure)

    def on_connected(self, attempt: "_Attempt", address: object) -> Any:
        """The first one wins."""
        if self._is_over:
            return None
        del self._attempts[attempt]
        self.disconnect()
        return self._factory.buildProtocol(address)

    def on_failed(self, attempt: "_Attempt", reason: Failure) -> None:
        """Go on with the next one, or tell why none has succeeded."""
        if self._is_over:
            return
        self._attempts.pop(attempt, None)
        self._failures.append(reason)
        if self._hosts:
            self._try_next()
        elif not self._attempts:
            self._fail(min(self._failures, key=_says_little))


class _Attempt(ClientFactory[Any]):
    """One IP address of a name."""

    noisy = False

    def __init__(self, dial: Dial) -> None:
        self._dial = dial

    def buildProtocol(self, addr: object) -> Any:
        return self._dial.on_connected(self, addr)

    def clientConnectionFailed(self, connector: object, reason: Failure) -> None:
        self._dial.on_failed(self, reason)


def _says_little(failure: Failure) -> int:
    """A machine without IPv6 has no route to some addresses; and a process is dead only where all of them refuse."""
    return 2 if failure.check(NoRouteError) else 1 if failure.check(ConnectionRefusedError) else 0


def why(failure: Failure) -> str:
    """Why there is no connection, for people."""
    error = failure.value
    if isinstance(error, ConnectionRefusedError):
        return REFUSED
    if isinstance(error, ConnectionLost):
        return "connection lost"
    if isinstance(error, TimeoutError | TCPTimedOutError):
        return "no answer"
    if isinstance(error, ConnectError) and isinstance(error.osError, int):
        return os.strerror(error.osError).lower()
    return str(error) if isinstance(error, Unresolved) else failure.getErrorMessage().rstrip(".")
