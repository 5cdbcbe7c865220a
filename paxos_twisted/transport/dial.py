"""Twisted connections to host names with several addresses. Name resolution does not block the reactor."""
# mypy: disallow-untyped-calls=False
# Failure and Twisted's exceptions are unannotated.

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Protocol

from twisted.internet.error import ConnectionRefusedError, NoRouteError, NotConnectingError, TimeoutError
from twisted.internet.interfaces import IConnector
from twisted.internet.protocol import ClientFactory
from twisted.python.failure import Failure

from paxos_twisted.common.address import Address
from paxos_twisted.common.address_race import AddressRace
from paxos_twisted.common.resolver import LookupResult, NameResolutionError, resolve_async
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
        self._connect = connect
        self._port = address.port
        self._factory = factory
        self._timeout_s = timeout_s
        self._race = AddressRace[Failure](reactor.callLater, self._start_attempt, self._on_all_failed)
        self._attempts: list[IConnector] = []
        self._is_finished = False
        self._timer = reactor.callLater(timeout_s, self._on_timeout, address.host)
        resolve_async(address.host, lambda resolution: reactor.callFromThread(self._on_resolved, resolution))

    def disconnect(self) -> None:
        """Cancel all pending attempts. An established connection is not affected."""
        if self._is_finished:
            return
        self._is_finished = True
        self._race.stop()
        if self._timer.active():
            self._timer.cancel()
        while self._attempts:
            with suppress(NotConnectingError):  # The attempt has already succeeded or failed.
                self._attempts.pop().stopConnecting()

    def _on_timeout(self, name: str) -> None:
        dns_timeout = NameResolutionError(f"cannot resolve {name}: DNS lookup timed out after {self._timeout_s:g} s")
        self._fail(Failure(TimeoutError() if self._race.hosts else dns_timeout))

    def _on_resolved(self, resolution: LookupResult) -> None:
        if self._is_finished:
            return
        if isinstance(resolution, NameResolutionError):
            self._fail(Failure(resolution))
        else:
            self._race.start(resolution)

    def _start_attempt(self, host: str) -> None:
        self._attempts.append(self._connect(host, self._port, self, self._timeout_s))

    def _on_all_failed(self, failures: list[Failure]) -> None:
        self._fail(min(failures, key=_rank_failure))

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
        if not self._is_finished:
            self._race.on_failed(reason)


def _rank_failure(failure: Failure) -> int:
    """Rank a failure for reporting, with the most informative first.

    A missing route is normal on hosts without IPv6. A refusal implies a crash only if all routable addresses refuse.
    """
    return 2 if failure.check(NoRouteError) else 1 if failure.check(ConnectionRefusedError) else 0
