"""Listening on and connecting to the addresses of nodes."""
# mypy: disallow-untyped-calls=False

import errno
import os
import socket
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, cast

from twisted.internet import tcp
from twisted.internet.defer import Deferred, DeferredList, maybeDeferred
from twisted.internet.error import CannotListenError, getConnectError
from twisted.internet.interfaces import IConnector, IListeningPort, IStreamClientEndpoint
from twisted.internet.protocol import ClientFactory
from twisted.python.failure import Failure
from zope.interface import implementer

from paxos_twisted.common.address import Address
from paxos_twisted.common.limits import ACCEPTS_PER_TURN_MAX, DIAL_TIMEOUT_S
from paxos_twisted.common.resolver import LookupResult, NameResolutionError
from paxos_twisted.security.identity import Identity
from paxos_twisted.transport.dial import Connector, HostnameConnector
from paxos_twisted.transport.interfaces import IReactor
from paxos_twisted.transport.tls import TlsClientFactory
from paxos_twisted.transport.write_through import WriteThroughFactory

SMALL_SEGMENT_BYTES: Final = 1220
"""The TCP segment size for the minimum MTU of IPv6."""

ENDPOINT_TIMEOUT_S: Final = 30.0
"""Fallback connection timeout. Callers normally cancel the attempt sooner."""

BACKLOG: Final = 2048
"""Connections that the kernel queues for a port, if `net.core.somaxconn` allows. Further clients try a second later."""

ACCEPTS_PER_SECOND: Final = 1000
"""The rate at which a busy node accepts connections. It empties the backlog well within a peer's handshake timeout."""

ACCEPTS_PER_TURN_MIN: Final = 8


class _Port(tcp.Port):
    """A port that accepts connections in proportion to the time since it last did.

    During a flood, Twisted accepts ever more per turn, and delays everything else. A small fixed number is no answer,
    because a busy node has few turns, and a returning member would time out in the backlog behind the clients.
    """

    reactor: Any
    _accepted_at = 0.0

    def doRead(self) -> None:
        due_count = int(ACCEPTS_PER_SECOND * (self.reactor.seconds() - self._accepted_at))
        self.numberAccepts = min(max(due_count, ACCEPTS_PER_TURN_MIN), ACCEPTS_PER_TURN_MAX)
        super().doRead()
        self._accepted_at = self.reactor.seconds()


class _Client(tcp.Client):
    """An outgoing connection that reports the kernel's reason if it fails to open.

    When a firewall answers with an ICMP message, Linux may flag the socket as failed without making it readable.
    Twisted then closes the socket without asking for the error, and reports "Connection was closed cleanly".
    """

    def connectionLost(self, reason: Failure) -> None:
        is_connecting = not self.connected and not self.disconnected
        if is_connecting and (code := self._take_socket_error()):
            self.failIfNotConnected(getConnectError((code, os.strerror(code))))
        else:
            super().connectionLost(reason)

    def _take_socket_error(self) -> int:
        try:
            return int(self.getHandle().getsockopt(socket.SOL_SOCKET, socket.SO_ERROR))
        except OSError, AttributeError:  # Twisted has already closed the socket, or could not create it.
            return 0


class SocketFactory:
    """Factory for TCP listeners and connections that use `WriteThroughProtocol`.

    Args:
        reactor: The reactor.
        resolved_hosts: The addresses of the host names to listen on, resolved in advance to avoid blocking.
    """

    def __init__(self, reactor: IReactor, resolved_hosts: Mapping[str, LookupResult] | None = None) -> None:
        self._reactor = reactor
        self._resolved_hosts = resolved_hosts or {}

    def listen(self, address: Address, factory: Any) -> IListeningPort:
        """Listen on every local IP address of `address.host`. Port 0 selects a free port.

        Raises:
            CannotListenError: The address is unresolvable, not local, or already in use.
        """
        hosts = self._resolved_hosts.get(address.host, [address.host])
        if isinstance(hosts, NameResolutionError):
            raise CannotListenError(address.host, address.port, hosts)
        factory = WriteThroughFactory(factory)
        ports: list[IListeningPort] = []
        unavailable_error: CannotListenError | None = None
        for host in hosts:
            try:
                port = _Port(address.port, factory, BACKLOG, host, self._reactor)
                port.startListening()
                ports.append(port)
            except CannotListenError as error:
                if error.socketError.errno != errno.EADDRNOTAVAIL:
                    _MultiPort(ports).stopListening()
                    raise
                unavailable_error = error
        if not ports:
            assert unavailable_error is not None
            raise unavailable_error
        return ports[0] if len(ports) == 1 else _MultiPort(ports)

    def connect(
        self, address: Address, factory: Any, timeout_s: float = DIAL_TIMEOUT_S, *, small_segments: bool = False
    ) -> Connector:
        """Start connecting to `address`, and report the outcome to the `ClientFactory`.

        With `small_segments`, both directions use packets that fit the MTU of any path.
        """
        connect = partial(self._connect, small_segments)
        if address.is_numeric:
            return connect(address.host, address.port, factory, timeout_s)
        return HostnameConnector(self._reactor, connect, address, factory, timeout_s)

    def _connect(self, small_segments: bool, host: str, port: int, factory: Any, timeout_s: float) -> IConnector:
        connector: Any = self._reactor.connectTCP(host, port, WriteThroughFactory(factory), timeout_s)
        if type(connector.transport) is tcp.Client:  # Twisted has no public way to choose the class of the transport.
            connector.transport.__class__ = _Client
        if small_segments:  # Twisted has created the socket, unless that failed, but connects it in a later turn.
            with suppress(OSError, AttributeError):
                connector.transport.getHandle().setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, SMALL_SEGMENT_BYTES)
        return cast(IConnector, connector)


@implementer(IStreamClientEndpoint)
class TcpEndpoint:
    """An `IStreamClientEndpoint` for a node.

    With an identity, the connection uses TLS and the server must be a node of the same cluster.
    """

    def __init__(self, reactor: Any, address: Address, identity: Identity | None = None) -> None:
        self._identity = identity
        self._reactor = reactor
        self._sockets = SocketFactory(reactor)
        self._address = address

    def connect(self, protocolFactory: Any) -> Deferred[Any]:
        """Connect, and return a cancelable Deferred of the protocol that the factory builds."""
        attempt = _EndpointFactory(self._reactor, protocolFactory)
        factory: ClientFactory[Any] = attempt
        if self._identity is not None:
            factory = TlsClientFactory(attempt, self._identity)
        attempt.connector = self._sockets.connect(self._address, factory, ENDPOINT_TIMEOUT_S)
        return attempt.connected


class _EndpointFactory(ClientFactory[Any]):
    noisy = False
    connector: Connector

    def __init__(self, reactor: Any, factory: Any) -> None:
        self.connected: Deferred[Any] = Deferred(lambda _: self.connector.disconnect())
        self._reactor = reactor
        self._factory = factory

    def buildProtocol(self, addr: Any) -> Any:
        protocol = self._factory.buildProtocol(addr)
        self._reactor.callLater(0, self._fire_connected, protocol)  # Fire after `makeConnection` has run.
        return protocol

    def _fire_connected(self, protocol: Any) -> None:
        if not self.connected.called:  # The attempt may have been canceled.
            self.connected.callback(protocol)

    def clientConnectionFailed(self, connector: object, reason: Failure) -> None:
        self.connected.errback(reason)


@implementer(IListeningPort)
class _MultiPort:
    """An `IListeningPort` that groups the ports for all addresses of one host name."""

    def __init__(self, ports: Sequence[IListeningPort]) -> None:
        self._ports = ports

    def startListening(self) -> None:
        for port in self._ports:
            port.startListening()

    def stopListening(self) -> Any:
        return DeferredList([maybeDeferred(port.stopListening) for port in self._ports])

    def getHost(self) -> Any:
        return self._ports[0].getHost()
