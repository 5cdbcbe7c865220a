"""TCP listeners and connectors whose transports write eagerly.

Twisted's `write` only buffers data. The transport then registers for writability, sends, and unregisters, which adds
three system calls and a reactor turn although the socket is almost always writable. `DirectServer` and `DirectClient`
call `send` immediately if nothing is buffered, and buffer only the remainder. This pays off only with one write per
turn (see `paxos_twisted.server.turn`), since a `send` per message would cost more than it saves.

All other behavior is inherited, including ordering, producers and half-close. Errors are reported in a later turn and
are never raised from `write`.
"""

import errno
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, cast

from twisted.internet import tcp
from twisted.internet.defer import Deferred, DeferredList, maybeDeferred
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IReactorFDSet
from twisted.internet.protocol import ClientFactory
from twisted.python.failure import Failure

from paxos_twisted.common.address import Address, LookupResult, NameResolutionError
from paxos_twisted.common.limits import DIAL_TIMEOUT_S
from paxos_twisted.security.identity import Identity
from paxos_twisted.transport.dial import Connector, HostnameConnector
from paxos_twisted.transport.interfaces import ListeningPort, Reactor
from paxos_twisted.transport.tls import TlsClientFactory, TlsProtocol

ENDPOINT_TIMEOUT_S: Final = 30.0
"""Fallback connection timeout. Callers normally cancel the attempt sooner."""


class _EagerWriteConnection(tcp.Connection):
    """Base class for connections that try to send data before buffering it."""

    def write(self, data: bytes) -> None:
        """Send as much data as the socket accepts now, and buffer the rest."""
        if (
            data
            and self.connected
            and not (self._tempDataLen or self.dataBuffer)
            and not (self._writeDisconnected or self._aborting or self.TLS)
            # Pull producers are resumed by `doWrite`, so they need the buffered path.
            and (self.producer is None or self.streamingProducer)
        ):
            try:
                sent = self.socket.send(data)
            except OSError:
                # The socket is full or disconnected. `doWrite` handles both cases.
                sent = 0
            if sent == len(data):
                return
            data = data[sent:]
        super().write(data)  # type: ignore[no-untyped-call]

    def writeSequence(self, iovec: Iterable[bytes]) -> None:
        self.write(b"".join(iovec))


def unsent_bytes(transport: Any) -> int:
    """Return the size of a transport's write buffer, which Twisted does not expose publicly."""
    if isinstance(transport, TlsProtocol):
        transport = transport.transport
    if not isinstance(transport, tcp.Connection):
        return 0
    buffered: int = len(transport.dataBuffer) - transport.offset + transport._tempDataLen
    return buffered


class DirectServer(_EagerWriteConnection, tcp.Server):
    """A server-side transport that writes eagerly."""


class DirectClient(_EagerWriteConnection, tcp.Client):
    """A client-side transport that writes eagerly."""


ACCEPTS_PER_TURN_MAX: Final = 32
"""Maximum number of connections to accept per turn. Twisted's own limit keeps growing during a flood."""


class _DirectPort(tcp.Port):
    transport = DirectServer

    def doRead(self) -> None:
        """Accept a bounded number of connections, so that existing ones are not starved."""
        self.numberAccepts = min(self.numberAccepts, ACCEPTS_PER_TURN_MAX)
        super().doRead()  # type: ignore[no-untyped-call]


class _DirectConnector(tcp.Connector):
    def _makeTransport(self) -> tcp.Client:
        return DirectClient(self.host, self.port, self.bindAddress, self, self.reactor)  # type: ignore[no-untyped-call]


class SocketFactory:
    """Factory for TCP listeners and connections, with eager writes if the reactor provides `IReactorFDSet`.

    Args:
        reactor: The reactor.
        resolved_hosts: The addresses of the host names to listen on, resolved in advance to avoid blocking.
        server_reactor: The reactor proxy for listening ports and accepted connections (see
            `paxos_twisted.server.batch_poller`). The default is `reactor`.
    """

    def __init__(
        self,
        reactor: Reactor,
        resolved_hosts: Mapping[str, LookupResult] | None = None,
        server_reactor: Reactor | None = None,
    ) -> None:
        self._reactor = reactor
        self._server_reactor = server_reactor or reactor
        self._resolved_hosts = resolved_hosts or {}
        self._is_direct = IReactorFDSet.providedBy(reactor)

    def listen(self, address: Address, factory: Any, backlog: int = 512) -> ListeningPort:
        """Listen on every local IP address of `address.host`. Port 0 selects a free port.

        Raises:
            CannotListenError: The address is unresolvable, not local, or already in use.
        """
        hosts = self._resolved_hosts.get(address.host, [address.host])
        if isinstance(hosts, NameResolutionError):
            raise CannotListenError(address.host, address.port, hosts)  # type: ignore[no-untyped-call]
        ports: list[ListeningPort] = []
        unavailable_error: CannotListenError | None = None
        for host in hosts:
            try:
                ports.append(self._listen(host, address.port, factory, backlog))
            except CannotListenError as error:
                if error.socketError.errno != errno.EADDRNOTAVAIL:
                    _MultiPort(ports).stopListening()
                    raise
                unavailable_error = error
        if not ports:
            assert unavailable_error is not None
            raise unavailable_error
        return ports[0] if len(ports) == 1 else _MultiPort(ports)

    def connect(self, address: Address, factory: Any, timeout_s: float = DIAL_TIMEOUT_S) -> Connector:
        """Start connecting to `address`, and report the outcome to the `ClientFactory`."""
        if address.is_numeric:
            return self._connect(address.host, address.port, factory, timeout_s)
        return HostnameConnector(self._reactor, self._connect, address, factory, timeout_s)

    def _listen(self, host: str, port: int, factory: Any, backlog: int) -> ListeningPort:
        if not self._is_direct:
            return self._reactor.listenTCP(port, factory, backlog, host)
        listening_port = _DirectPort(port, factory, backlog, host, self._server_reactor)
        listening_port.startListening()
        return cast(ListeningPort, listening_port)

    def _connect(self, host: str, port: int, factory: Any, timeout_s: float) -> Connector:
        if not self._is_direct:
            return cast(Connector, self._reactor.connectTCP(host, port, factory, timeout_s))
        connector = _DirectConnector(host, port, factory, timeout_s, None, self._reactor)
        connector.connect()
        return cast(Connector, connector)


class TcpEndpoint:
    """An `IStreamClientEndpoint` for a node.

    With an identity, the connection uses TLS and the server must be a node of the same cluster.
    """

    def __init__(self, reactor: Any, address: Address, identity: Identity | None = None) -> None:
        self._identity = identity
        self._reactor = reactor
        self._sockets = SocketFactory(reactor)
        self._address = address

    def connect(self, protocolFactory: Any) -> "Deferred[Any]":
        """Connect, and return a cancelable Deferred of the protocol that the factory builds."""
        attempt = _EndpointFactory(self._reactor, protocolFactory)
        factory = attempt if self._identity is None else TlsClientFactory(attempt, self._identity)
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


class _MultiPort:
    """An `IListeningPort` that groups the ports for all addresses of one host name."""

    def __init__(self, ports: Sequence[ListeningPort]) -> None:
        self._ports = ports

    def stopListening(self) -> Any:
        return DeferredList([maybeDeferred(port.stopListening) for port in self._ports])

    def getHost(self) -> Any:
        return self._ports[0].getHost()
