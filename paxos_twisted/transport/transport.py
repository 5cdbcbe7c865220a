"""Listening and connecting, with transports that send at once.

A stock transport never sends in `write`: it asks the poller to be told that the socket is writable, is told, sends,
and asks the poller to stop. That is three system calls and a turn through the reactor for what one `send` does when the
socket has room, which it nearly always has. `DirectServer` and `DirectClient` try that `send` first if nothing is
waiting. What does not fit goes the usual way. They are worth having only together with one write per turn (see
`paxos_twisted.server.turn`): a `send` per message would cost more than it saves.

Everything else is inherited, so all that is promised of Twisted's transports holds: order, producers, half-close,
errors that are reported in a later turn and never out of `write`.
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

from paxos_twisted.common.address import Address, Found, Unresolved
from paxos_twisted.common.limits import DIAL_TIMEOUT_S
from paxos_twisted.security.identity import Identity
from paxos_twisted.transport.dial import Connector, Dial
from paxos_twisted.transport.interfaces import ListeningPort, Reactor
from paxos_twisted.transport.tls import Encrypted, EncryptedDial

ENDPOINT_TIMEOUT_S: Final = 30.0
"""Whoever dials an endpoint has a shorter patience of its own."""


class _SendsAtOnce(tcp.Connection):
    """Overrides `write` alone."""

    def write(self, data: bytes) -> None:
        """As the stock `write`, but with an attempt to send now."""
        if (
            data
            and self.connected
            and not (self._tempDataLen or self.dataBuffer)
            and not (self._writeDisconnected or self._aborting or self.TLS)
            # A pull producer is asked for more by `doWrite`, which must therefore be reached.
            and (self.producer is None or self.streamingProducer)
        ):
            try:
                sent = self.socket.send(data)
            except OSError:
                # No room, or lost. The stock transport finds out which, and says so, in `doWrite`: leave it to that.
                sent = 0
            if sent == len(data):
                return
            data = data[sent:]
        super().write(data)  # type: ignore[no-untyped-call]

    def writeSequence(self, iovec: Iterable[bytes]) -> None:
        """As the stock `writeSequence`."""
        self.write(b"".join(iovec))


def unsent_bytes(transport: Any) -> int:
    """What a transport holds because the other side does not read. Twisted has no public name for it."""
    if isinstance(transport, Encrypted):
        transport = transport.transport
    if not isinstance(transport, tcp.Connection):
        return 0
    held: int = len(transport.dataBuffer) - transport.offset + transport._tempDataLen
    return held


class DirectServer(_SendsAtOnce, tcp.Server):
    """The accepted end of a connection, sending at once."""


class DirectClient(_SendsAtOnce, tcp.Client):
    """The dialled end of a connection, sending at once."""


ACCEPTS_AT_ONCE: Final = 32
"""Connections that a port takes in one turn: a few milliseconds. Twisted takes ever more while there are more."""


class _DirectPort(tcp.Port):
    transport = DirectServer

    def doRead(self) -> None:
        """Accept those who wait, a few at a time: others have asked something."""
        self.numberAccepts = min(self.numberAccepts, ACCEPTS_AT_ONCE)
        super().doRead()  # type: ignore[no-untyped-call]


class _DirectConnector(tcp.Connector):
    def _makeTransport(self) -> tcp.Client:
        return DirectClient(self.host, self.port, self.bindAddress, self, self.reactor)  # type: ignore[no-untyped-call]


class Sockets:
    """Listens and connects on a reactor. One that does not poll file descriptors gets its own transports."""

    def __init__(
        self, reactor: Reactor, own: Mapping[str, Found] | None = None, accepted: Reactor | None = None
    ) -> None:
        """`own`: what names of this machine mean, if it is to listen on any. Looking them up then would block.
        `accepted`: what ports and their connections take for their reactor, see `paxos_twisted.server.batch_poller`."""
        self._reactor = reactor
        self._accepted = accepted or reactor
        self._own = own or {}
        self._is_direct = IReactorFDSet.providedBy(reactor)

    def listen(self, address: Address, factory: Any, backlog: int = 512) -> ListeningPort:
        """Listen on a TCP port (0: a free one), on all addresses that a name of this machine has here.

        Raises:
            twisted.internet.error.CannotListenError: the address is not ours or in use.
        """
        found = self._own.get(address.host, [address.host])
        if isinstance(found, Unresolved):
            raise CannotListenError(address.host, address.port, found)  # type: ignore[no-untyped-call]
        ports: list[ListeningPort] = []
        foreign: CannotListenError | None = None
        for host in found:
            try:
                ports.append(self._listen(host, address.port, factory, backlog))
            except CannotListenError as error:
                if error.socketError.errno != errno.EADDRNOTAVAIL:
                    _Ports(ports).stopListening()
                    raise
                foreign = error
        if not ports:
            assert foreign is not None
            raise foreign
        return ports[0] if len(ports) == 1 else _Ports(ports)

    def connect(self, address: Address, factory: Any, timeout_s: float = DIAL_TIMEOUT_S) -> Connector:
        """Connect. The outcome is told to `factory`, a `twisted.internet.protocol.ClientFactory`."""
        if address.is_numeric:
            return self._connect(address.host, address.port, factory, timeout_s)
        return Dial(self._reactor, self._connect, address, factory, timeout_s)

    def _listen(self, host: str, port: int, factory: Any, backlog: int) -> ListeningPort:
        if not self._is_direct:
            return self._reactor.listenTCP(port, factory, backlog, host)
        listening = _DirectPort(port, factory, backlog, host, self._accepted)
        listening.startListening()
        return cast(ListeningPort, listening)

    def _connect(self, host: str, port: int, factory: Any, timeout_s: float) -> Connector:
        if not self._is_direct:
            return cast(Connector, self._reactor.connectTCP(host, port, factory, timeout_s))
        connector = _DirectConnector(host, port, factory, timeout_s, None, self._reactor)
        connector.connect()
        return cast(Connector, connector)


class TcpEndpoint:
    """An address that can be dialled. [IStreamClientEndpoint]

    With an identity the connection is encrypted, and a node of the same cluster must answer.
    """

    def __init__(self, reactor: Any, address: Address, identity: Identity | None = None) -> None:
        self._identity = identity
        self._reactor = reactor
        self._sockets = Sockets(reactor)
        self._address = address

    def connect(self, protocolFactory: Any) -> "Deferred[Any]":
        """Connect a protocol that the factory builds. Fires with it; cancel it to give up."""
        dial = _EndpointDial(self._reactor, protocolFactory)
        factory = dial if self._identity is None else EncryptedDial(dial, self._identity)
        dial.connector = self._sockets.connect(self._address, factory, ENDPOINT_TIMEOUT_S)
        return dial.done


class _EndpointDial(ClientFactory[Any]):
    noisy = False
    connector: Connector

    def __init__(self, reactor: Any, factory: Any) -> None:
        self.done: Deferred[Any] = Deferred(lambda _: self.connector.disconnect())
        self._reactor = reactor
        self._factory = factory

    def buildProtocol(self, addr: Any) -> Any:
        protocol = self._factory.buildProtocol(addr)
        self._reactor.callLater(0, self._tell, protocol)  # it gets its transport first
        return protocol

    def _tell(self, protocol: Any) -> None:
        if not self.done.called:  # nor cancelled
            self.done.callback(protocol)

    def clientConnectionFailed(self, connector: object, reason: Failure) -> None:
        self.done.errback(reason)


class _Ports:
    """Several addresses of one name. [IListeningPort]"""

    def __init__(self, ports: Sequence[ListeningPort]) -> None:
        self._ports = ports

    def stopListening(self) -> Any:
        return DeferredList([maybeDeferred(port.stopListening) for port in self._ports])

    def getHost(self) -> Any:
        return self._ports[0].getHost()
