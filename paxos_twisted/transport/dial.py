"""Happy Eyeballs (RFC 8305) connections to host names with several IPv4 or IPv6 addresses.

Addresses are tried in the resolver's order. The next attempt starts when the previous one fails, or after
`ATTEMPT_DELAY_S`, and the first connection wins. Name resolution does not block the reactor.
"""
# mypy: disallow-untyped-calls=False
# Failure and Twisted's exceptions are unannotated.

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Protocol

from twisted.internet.error import ConnectionRefusedError, NoRouteError, NotConnectingError, TimeoutError
from twisted.internet.interfaces import IConnector, IDelayedCall
from twisted.internet.protocol import ClientFactory
from twisted.python.failure import Failure

from paxos_twisted.common.address import Address
from paxos_twisted.common.resolver import ATTEMPT_DELAY_S, LookupResult, NameResolutionError, resolve_async
from paxos_twisted.transport.interfaces import IReactor


class Connector(Protocol):
    """The subset of `IConnector` that cancels a connection attempt."""

    def disconnect(self) -> None:
        """Cancel the attempt, or close the connection."""
        ...


ConnectFunction = Callable[[str, int, Any, float], IConnector]
"""A function that connects to an IP address, given (host, port, factory, timeout in seconds)."""


class HostnameConnector(ClientFactory[Any]):
    """A connection attempt that resolves a host name and races its addresses.

    Args:
        reactor: The reactor for timers and resolver callbacks.
        connect: Starts a connection to one IP address.
        address: The host name and port.
        factory: Receives `buildProtocol` on success or `clientConnectionFailed` on failure. Neither is called after
            `disconnect`.
        timeout_s: The overall timeout, including name resolution.
    """

    noisy = False

    def __init__(
        self, reactor: IReactor, connect: ConnectFunction, address: Address, factory: Any, timeout_s: float
    ) -> None:
        self._reactor = reactor
        self._connect = connect
        self._port = address.port
        self._factory = factory
        self._timeout_s = timeout_s
        self._hosts: list[str] = []
        self._attempts: list[IConnector] = []
        self._failures: list[Failure] = []
        self._attempt_timer: IDelayedCall | None = None
        self._is_resolved = False
        self._is_finished = False
        self._timer = reactor.callLater(timeout_s, self._on_timeout, address.host)
        resolve_async(address.host, lambda resolution: reactor.callFromThread(self._on_resolved, resolution))

    def disconnect(self) -> None:
        """Cancel all pending attempts. An established connection is not affected."""
        if self._is_finished:
            return
        self._is_finished = True
        for timer in self._timer, self._attempt_timer:
            if timer is not None and timer.active():
                timer.cancel()
        while self._attempts:
            with suppress(NotConnectingError):  # The attempt has already succeeded or failed.
                self._attempts.pop().stopConnecting()

    def _on_timeout(self, name: str) -> None:
        dns_timeout = NameResolutionError(f"cannot resolve {name}: DNS lookup timed out after {self._timeout_s:g} s")
        self._fail(Failure(TimeoutError() if self._is_resolved else dns_timeout))

    def _on_resolved(self, resolution: LookupResult) -> None:
        if self._is_finished:
            return
        if isinstance(resolution, NameResolutionError):
            self._fail(Failure(resolution))
        else:
            self._is_resolved = True
            self._hosts = list(resolution)
            self._try_next()

    def _try_next(self) -> None:
        if self._attempt_timer is not None and self._attempt_timer.active():
            self._attempt_timer.cancel()
        host = self._hosts.pop(0)
        if self._hosts:
            self._attempt_timer = self._reactor.callLater(ATTEMPT_DELAY_S, self._try_next)
        self._attempts.append(self._connect(host, self._port, self, self._timeout_s))

    def _fail(self, failure: Failure) -> None:
        self.disconnect()
        self._factory.clientConnectionFailed(self, failure)

    def buildProtocol(self, addr: object) -> Any:
        """Build the protocol for the first successful attempt, and cancel the others."""
        if self._is_finished:
            return None
        self.disconnect()
        return self._factory.buildProtocol(addr)

    def clientConnectionFailed(self, connector: IConnector, reason: Failure) -> None:
        """Try the next address, or report the most informative error once all attempts have failed."""
        if self._is_finished:
            return
        self._failures.append(reason)
        if self._hosts:
            self._try_next()
        elif len(self._failures) == len(self._attempts):
            self._fail(min(self._failures, key=_rank_failure))


def _rank_failure(failure: Failure) -> int:
    """Rank a failure for reporting, with the most informative first.

    A missing route is normal on hosts without IPv6. A refusal implies a crash only if all routable addresses refuse.
    """
    return 2 if failure.check(NoRouteError) else 1 if failure.check(ConnectionRefusedError) else 0
