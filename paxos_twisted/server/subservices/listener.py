"""The listener for peers and clients, which applies tight limits until the handshake identifies the caller."""

from collections.abc import Iterator

import msgspec
from twisted.internet.interfaces import IAddress, IDelayedCall
from twisted.internet.protocol import Factory, Protocol

from paxos_twisted.common.limits import HANDSHAKE_BYTES_MAX, HANDSHAKE_TIMEOUT_S
from paxos_twisted.common.types import NodeId
from paxos_twisted.protocol.frames import encode_frame
from paxos_twisted.protocol.handshake import ClientHello, HandshakeRejected, PeerHello
from paxos_twisted.server.clients.port import ClientPort
from paxos_twisted.server.net.connection_limits import ConnectionLimiter
from paxos_twisted.server.net.connections import ConnectionRegistry
from paxos_twisted.server.net.framing import FrameConnection, FrameHandler
from paxos_twisted.server.net.handshake import HandshakeError, decode_hello
from paxos_twisted.server.peers.manager import PeerManager


class HandshakeRouter:
    """Router of handshakes to the peer manager and the client port of the current epoch."""

    def __init__(self, limiter: ConnectionLimiter, peers: PeerManager, clients: ClientPort) -> None:
        self._limiter = limiter
        self.start_epoch(peers, clients)

    def start_epoch(self, peers: PeerManager, clients: ClientPort) -> None:
        """Route all further handshakes to a new epoch, including those on connections that are already open."""
        self._peers = peers
        self.clients = clients

    def route(self, connection: FrameConnection, hello: PeerHello | ClientHello) -> FrameHandler | None:
        """Return the connection's next handler, or None if the handshake was rejected."""
        if not isinstance(hello, PeerHello):
            return self.clients.accept_client(connection, hello)
        stream = self._peers.accept_peer(connection, hello)
        if stream is not None:
            self._limiter.release(connection)
        return stream


class Listener(Factory[Protocol]):
    """Factory for inbound connections from peers and clients."""

    noisy = False

    def __init__(self, connections: ConnectionRegistry, peers: PeerManager, clients: ClientPort) -> None:
        self.router = HandshakeRouter(connections.limiter, peers, clients)
        self._connections = connections

    def buildProtocol(self, addr: IAddress | None) -> FrameConnection:
        """Create a connection that awaits a handshake."""
        return _HandshakeHandler(self._connections, self.router).connection


def make_plaintext_rejection(node: NodeId) -> bytes:
    """Build the unencrypted frame with which a TLS port rejects plaintext connections."""
    detail = f"node {node} requires TLS, but this connection is unencrypted (security: plaintext)"
    return encode_frame(msgspec.msgpack.encode(HandshakeRejected("security", detail)))


class _HandshakeHandler:
    """Frame handler for an inbound connection that has not completed its handshake."""

    def __init__(self, connections: ConnectionRegistry, router: HandshakeRouter) -> None:
        self.connection = FrameConnection(connections, self, HANDSHAKE_BYTES_MAX, accepts_json_lines=True)
        self._connections = connections
        self._router = router
        self._timer: IDelayedCall | None = None
        self._has_hello = False

    def on_connection_made(self) -> None:
        self._connections.limiter.admit_unauthenticated(self.connection)
        self._timer = self._connections.clock.callLater(HANDSHAKE_TIMEOUT_S, self._on_timeout)

    def on_frames(self, frames: Iterator[bytes]) -> None:
        payload = None if self._has_hello else next(frames, None)  # A rejection may still be pending.
        if payload is None:
            return
        self._has_hello = True
        self._cancel_timer()
        try:
            hello = decode_hello(payload)
        except HandshakeError as error:
            self._connections.record_rejection("client", "frame", f"{self.connection.address}: {error}")
            self.connection.finish(msgspec.msgpack.encode(HandshakeRejected("version", str(error))))
            return
        handler = self._router.route(self.connection, hello)
        if handler is not None:
            self.connection.set_authenticated()
            self.connection.handler = handler
            handler.on_frames(frames)

    def on_framing_error(self, detail: str) -> None:
        self._connections.record_rejection("client", "frame", f"{self.connection.address}: {detail}")
        # A client that attempted TLS infers from this reply that the port is plaintext.
        self.connection.finish(msgspec.msgpack.encode(HandshakeRejected("frame", detail)))

    def on_blocked(self, is_blocked: bool) -> None:
        """Ignore backpressure, because this handler sends at most one small frame."""

    def on_connection_lost(self) -> None:
        self._cancel_timer()
        if tls_error := self.connection.tls_error:
            self._connections.record_rejection("client", "certificate", f"{self.connection.address}: {tls_error}")

    def _on_timeout(self) -> None:
        detail = f"{self.connection.address}: no handshake received within {HANDSHAKE_TIMEOUT_S:g} s"
        self._connections.record_rejection("client", "timeout", detail)
        self.connection.abort()

    def _cancel_timer(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
