"""The listener for peers and clients, which applies tight limits until the handshake identifies the caller."""

import weakref
from collections.abc import Iterator

import msgspec
from twisted.internet.interfaces import IAddress
from twisted.internet.protocol import Factory, Protocol

from paxos_twisted.common.limits import HANDSHAKE_BYTES_MAX, HANDSHAKE_TIMEOUT_S
from paxos_twisted.common.types import NodeId
from paxos_twisted.protocol.frames import FrameReader, encode_frame
from paxos_twisted.protocol.handshake import HandshakeRejected, PeerHello
from paxos_twisted.protocol.json_lines import JSON_LINES_PREFIX, JsonLineReader
from paxos_twisted.server.clients.port import ClientPort
from paxos_twisted.server.connections import ConnectionRegistry
from paxos_twisted.server.framing import FrameConnection, FrameHandler
from paxos_twisted.server.handshake import HandshakeError, decode_hello
from paxos_twisted.server.peers.manager import PeerManager
from paxos_twisted.transport.interfaces import DelayedCall


class Listener(Factory[Protocol]):
    """Factory that routes each connection to the peer manager or the client port after its handshake."""

    noisy = False

    def __init__(self, connections: ConnectionRegistry, peers: PeerManager, clients: ClientPort) -> None:
        self.connections = connections
        self.peers = peers
        self.clients = clients

    def buildProtocol(self, addr: IAddress | None) -> FrameConnection:
        """Create a connection that awaits a handshake."""
        return _HandshakeHandler(self).connection


def make_plaintext_rejection(node: NodeId) -> bytes:
    """Build the unencrypted frame with which a TLS port rejects plaintext connections."""
    detail = f"node {node} requires TLS, but this connection is unencrypted (security: plaintext)"
    return encode_frame(msgspec.msgpack.encode(HandshakeRejected("security", detail)))


class _FormatDetectingReader(FrameReader):
    """Initial reader that selects binary frames or JSON lines based on the first byte."""

    __slots__ = ("_connection",)

    def __init__(self, connection: FrameConnection) -> None:
        super().__init__(HANDSHAKE_BYTES_MAX)
        self._connection = weakref.proxy(connection)  # Avoid a reference cycle.

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Install the appropriate reader on the connection, and pass `data` to it."""
        connection = self._connection
        connection.uses_json_lines = data.startswith(JSON_LINES_PREFIX)
        connection.reader = reader = (JsonLineReader if connection.uses_json_lines else FrameReader)(
            HANDSHAKE_BYTES_MAX
        )
        return reader.feed(data)


class _HandshakeHandler:
    """Frame handler for an inbound connection that has not completed its handshake."""

    def __init__(self, listener: Listener) -> None:
        self.connection = FrameConnection(listener.connections, self, HANDSHAKE_BYTES_MAX)
        self.connection.reader = _FormatDetectingReader(self.connection)
        self._listener = listener
        self._timer: DelayedCall | None = None

    def on_connection_made(self) -> None:
        limiter = self._listener.connections.limiter
        limiter.admit(self.connection, limiter.unauthenticated)
        self._timer = self._listener.connections.clock.callLater(HANDSHAKE_TIMEOUT_S, self._on_timeout)

    def on_frames(self, frames: Iterator[bytes]) -> None:
        payload = next(frames, None)
        if payload is None:
            return
        self._cancel_timer()
        try:
            hello = decode_hello(payload)
        except HandshakeError as error:
            self._listener.connections.record_rejection("client", "frame", f"{self.connection.address}: {error}")
            self.connection.finish(msgspec.msgpack.encode(HandshakeRejected("version", str(error))))
            return
        handler: FrameHandler | None
        if isinstance(hello, PeerHello):
            handler = self._listener.peers.accept_peer(self.connection, hello)
            if handler is not None:
                self._listener.connections.limiter.release(self.connection)
        else:
            handler = self._listener.clients.accept_client(self.connection, hello)
        if handler is not None:
            self.connection.handler = handler
            handler.on_frames(frames)

    def on_framing_error(self, detail: str) -> None:
        self._listener.connections.record_rejection("client", "frame", f"{self.connection.address}: {detail}")
        # A client that attempted TLS infers from this reply that the port is plaintext.
        self.connection.finish(msgspec.msgpack.encode(HandshakeRejected("frame", detail)))

    def on_blocked(self, is_blocked: bool) -> None:
        """Ignore backpressure, because this handler sends at most one small frame."""

    def on_connection_lost(self) -> None:
        self._cancel_timer()
        if tls_error := self.connection.tls_error:
            self._listener.connections.record_rejection(
                "client", "certificate", f"{self.connection.address}: {tls_error}"
            )

    def _on_timeout(self) -> None:
        detail = f"{self.connection.address}: no handshake received within {HANDSHAKE_TIMEOUT_S:g} s"
        self._listener.connections.record_rejection("client", "timeout", detail)
        self.connection.abort()

    def _cancel_timer(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
