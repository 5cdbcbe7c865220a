"""In-memory TCP connections between clients and nodes, with ordered delivery and random latency."""

import random
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final, Protocol

from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionAborted, ConnectionDone, ConnectionLost, ConnectionRefusedError
from twisted.internet.interfaces import IStreamClientEndpoint
from twisted.python.failure import Failure
from zope.interface import implementer

from paxos_twisted.common.principal import Principal
from paxos_twisted_lab.simulator.devices.scheduler import Action, Scheduler

LATENCY_MS: Final = (1, 3)

RETRANSMIT_MS: Final = 200
"""The retransmission interval for lost packets."""


class Host(Protocol):
    """A host that accepts client connections."""

    is_running: bool
    """Whether a process is listening. It may be paused."""

    def accept(self, socket: SimSocket) -> None:
        """Attach a protocol to a new connection."""
        ...

    def dispatch(self, action: Action) -> None:
        """Run `action` in the process, deferring it while the process is paused."""
        ...


def _make_failure(reason: type[Exception]) -> Failure:
    return Failure(reason())  # type: ignore[no-untyped-call]


class Pipe:
    """One direction of a connection. While it is cut, packets are retransmitted until they get through."""

    __slots__ = ("_blocked_count", "_due_ms", "_is_blocked", "_is_cut", "_packets", "_rand", "_scheduler")

    def __init__(self, scheduler: Scheduler, rng: random.Random, is_cut: Callable[[], bool]) -> None:
        self._scheduler = scheduler
        self._rand = rng.random
        self._is_cut = is_cut
        self._packets: deque[Action] = deque()
        self._due_ms = 0  # Arrival time of the latest packet.
        self._is_blocked = False  # Whether the oldest packet awaits retransmission.
        self._blocked_count = 0  # Packets that are due but blocked, including the oldest.

    def send(self, arrival: Action) -> None:
        """Schedule a packet's arrival after that of all earlier packets."""
        low, high = LATENCY_MS
        self._due_ms = max(self._due_ms, self._scheduler.now_ms + low + int(self._rand() * (high - low + 1)))
        self._packets.append(arrival)
        self._scheduler.at(self._due_ms, self._deliver)

    def _deliver(self) -> None:
        if self._is_blocked:
            self._blocked_count += 1
        elif self._is_cut():
            self._is_blocked = True
            self._blocked_count = 1
            self._scheduler.after(RETRANSMIT_MS, self._retransmit)
        else:
            self._packets.popleft()()

    def _retransmit(self) -> None:
        if self._is_cut():
            self._scheduler.after(RETRANSMIT_MS, self._retransmit)
            return
        self._is_blocked = False
        for _ in range(self._blocked_count):
            self._packets.popleft()()


class SimSocket:
    """One end of a connection, implementing a subset of `ITCPTransport` and `IPushProducer`."""

    peer: SimSocket
    protocol: Any

    def __init__(
        self, scheduler: Scheduler, pipe: Pipe, dispatch: Callable[[Action], object], on_send: Callable[[bytes], None]
    ) -> None:
        """Create an open socket.

        Args:
            scheduler: The simulation's scheduler.
            pipe: The pipe to the other end.
            dispatch: Runs protocol callbacks in the owning process.
            on_send: Receives all data that is written.
        """
        self.is_open = True
        self.principal: Principal | None = None
        """The authenticated peer, as if identified by a TLS client certificate."""
        self._scheduler = scheduler
        self._pipe = pipe
        self._dispatch = dispatch
        self._on_send = on_send
        self._is_reading = True
        self._unread: deque[Action] = deque()

    # Transport interface

    def write(self, data: bytes) -> None:
        if self.is_open:
            self._on_send(data)
            self._pipe.send(partial(self.peer.on_data, data))

    def loseConnection(self) -> None:
        """Close the connection after the data already written."""
        self._close(self.peer.on_eof, ConnectionDone)

    def abortConnection(self) -> None:
        """Reset the connection."""
        self._close(self.peer.on_reset, ConnectionAborted)

    def loseWriteConnection(self) -> None:
        """Half-close the connection, and keep reading."""
        self._pipe.send(self.peer.on_eof)

    def pauseProducing(self) -> None:
        """Stop reading, and buffer incoming data."""
        self._is_reading = False

    def resumeProducing(self) -> None:
        """Resume reading, starting with the buffered data."""
        self._is_reading = True
        self._scheduler.after(0, self._drain_unread)

    def getPeer(self) -> None:
        """Return None, because simulated sockets have no address."""

    def registerProducer(self, producer: object, streaming: bool) -> None:
        """Do nothing, because the send buffer is unbounded."""

    def unregisterProducer(self) -> None:
        """Do nothing, because producers are not tracked."""

    def setTcpNoDelay(self, enabled: bool) -> None:
        """Do nothing, because Nagle's algorithm is not simulated."""

    def setTcpKeepAlive(self, enabled: bool) -> None:
        """Do nothing, because keepalives are not simulated."""

    # Simulation events

    def abandon(self, *, notify_peer: bool) -> None:
        """Close the socket without notifying its protocol, as when the process exits."""
        if self.is_open:
            self.is_open = False
            if notify_peer:
                self._pipe.send(self.peer.on_eof)

    def on_data(self, data: bytes) -> None:
        """Deliver incoming data, or send a reset if the socket is closed."""
        if self.is_open:
            self._read(partial(self._receive, data))
        else:
            self._pipe.send(self.peer.on_reset)  # A rebooted host does the same.

    def on_eof(self) -> None:
        """Handle an orderly close by the peer."""
        self._read(partial(self._on_peer_closed, ConnectionDone))

    def on_reset(self) -> None:
        """Handle a connection reset."""
        self._dispatch(partial(self._on_peer_closed, ConnectionLost))

    def _read(self, action: Action) -> None:
        if self._is_reading and not self._unread:
            self._dispatch(action)
        else:
            self._unread.append(action)

    def _drain_unread(self) -> None:
        while self._is_reading and self._unread:
            self._dispatch(self._unread.popleft())

    def _receive(self, data: bytes) -> None:
        if self.is_open:
            self.protocol.dataReceived(data)

    def _close(self, notify: Action, reason: type[Exception]) -> None:
        if self.is_open:
            self.is_open = False
            self._pipe.send(notify)
            self._scheduler.after(
                0, lambda: self._dispatch(lambda: self.protocol.connectionLost(_make_failure(reason)))
            )

    def _on_peer_closed(self, reason: type[Exception]) -> None:
        if self.is_open:
            self.is_open = False
            self._pipe.send(self.peer.on_eof)  # The peer may have only half-closed.
            self.protocol.connectionLost(_make_failure(reason))


@implementer(IStreamClientEndpoint)
class SimEndpoint:
    """An `IStreamClientEndpoint` that connects a simulated client to a node."""

    def __init__(
        self,
        scheduler: Scheduler,
        rng: random.Random,
        host: Host,
        *,
        is_cut: Callable[[], bool],
        is_reverse_cut: Callable[[], bool],
        on_send: Callable[[str, bytes], None] = lambda direction, data: None,
        principal: Principal | None = None,
    ) -> None:
        """Create an endpoint. `on_send` receives all data with its direction: "->" to the node or "<-" from it."""
        self._scheduler = scheduler
        self._rng = rng
        self._host = host
        self._is_cut = is_cut
        self._is_reverse_cut = is_reverse_cut
        self._on_send = on_send
        self._principal = principal

    def connect(self, protocolFactory: Any) -> Deferred[Any]:
        """Connect, and return a cancelable Deferred that fires with the protocol."""
        connected: Deferred[Any] = Deferred()
        outbound = Pipe(self._scheduler, self._rng, self._is_cut)
        inbound = Pipe(self._scheduler, self._rng, self._is_reverse_cut)

        def on_syn() -> None:
            if not self._host.is_running:
                inbound.send(
                    lambda: None if connected.called else connected.errback(_make_failure(ConnectionRefusedError))
                )
                return
            server_socket = SimSocket(self._scheduler, inbound, self._host.dispatch, partial(self._on_send, "<-"))
            client_socket = SimSocket(self._scheduler, outbound, lambda action: action(), partial(self._on_send, "->"))
            server_socket.peer, client_socket.peer = client_socket, server_socket
            server_socket.principal = self._principal
            self._host.accept(server_socket)
            inbound.send(partial(on_established, client_socket))

        def on_established(client_socket: SimSocket) -> None:
            if connected.called:  # The attempt was canceled.
                client_socket.abandon(notify_peer=True)
                return
            client_socket.protocol = protocolFactory.buildProtocol(None)
            client_socket.protocol.makeConnection(client_socket)
            connected.callback(client_socket.protocol)

        outbound.send(on_syn)
        return connected
