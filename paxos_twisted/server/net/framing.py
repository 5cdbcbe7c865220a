"""Framed TCP connections that coalesce each reactor turn's output into one write.

`FrameConnection` handles buffering, backpressure and graceful shutdown. A `FrameHandler` interprets the frames: first
the handshake handler, then a peer or client stream.
"""

from collections.abc import Iterator
from typing import Final, Protocol, cast

import msgspec
from twisted.internet import protocol
from twisted.internet.interfaces import IDelayedCall, IPushProducer
from twisted.python.failure import Failure
from zope.interface import implementer

from paxos_twisted.common.limits import LINGER_S
from paxos_twisted.common.portability import TcpInfo, read_tcp_info, tune_keepalive
from paxos_twisted.common.principal import Principal
from paxos_twisted.protocol.client import ProtocolError
from paxos_twisted.protocol.frames import HEADER_BYTES, FrameError, FrameReader
from paxos_twisted.protocol.json_lines import JSON_LINES_PREFIX, JsonLineReader, to_json_line
from paxos_twisted.security.tls_contexts import TlsError
from paxos_twisted.server.net.connection_limits import MEMORY_CHECK_INTERVAL_BYTES, ConnectionLru
from paxos_twisted.server.net.connections import ConnectionRegistry
from paxos_twisted.transport.interfaces import IStreamTransport

WRITE_CHUNK_BYTES: Final = 256 * 1024
"""Approximate maximum size of a single write to the transport."""


class FrameHandler(Protocol):
    """Receiver of a connection's frames and lifecycle events."""

    def on_connection_made(self) -> None:
        """Handle a newly established connection."""
        ...

    def on_frames(self, frames: Iterator[bytes]) -> None:
        """Process the frames from one read.

        The handler must exhaust the iterator unless it closes the connection or installs another handler.

        Raises:
            FrameError: The iterator encountered malformed input.
        """
        ...

    def on_framing_error(self, detail: str) -> None:
        """Handle input that cannot be parsed as frames. The handler must close the connection."""
        ...

    def on_blocked(self, is_blocked: bool) -> None:
        """Handle the start or end of backpressure from the transport."""
        ...

    def on_connection_lost(self) -> None:
        """Clean up after the connection has closed. No other callback follows."""
        ...


@implementer(IPushProducer)
class FrameConnection(protocol.Protocol):
    """A TCP connection that carries length-prefixed frames, and acts as a push producer for its transport."""

    def __init__(
        self,
        connections: ConnectionRegistry,
        handler: FrameHandler,
        frame_bytes_max: int,
        *,
        accepts_json_lines: bool = False,
    ) -> None:
        self._accepts_json_lines = accepts_json_lines
        self.handler = handler
        self.reader = FrameReader(frame_bytes_max)
        self.is_open = False
        """Whether the connection is established and not closing."""
        self.uses_json_lines = False
        """Whether output is sent as JSON lines instead of binary frames."""
        self.is_blocked = False
        """Whether the transport's buffer is full, in which case output accumulates in `_pending`."""
        self.pending_bytes = 0
        """Size of the output that has not yet been passed to the transport."""
        self.bytes_in = 0
        self.bytes_out = 0
        self.address = "?"
        self.tls_error = ""
        """The reason TLS failed, or an empty string."""
        self.pool: ConnectionLru | None = None
        """The `ConnectionLimiter` pool that contains this connection."""
        self.user_id = 0
        """The user whose share of the pool this connection counts against."""
        self._pending: list[bytes] = []
        self._connections = connections
        self._turn = connections.turn
        self._limiter = connections.limiter
        self._linger_timer: IDelayedCall | None = None

    @property
    def principal(self) -> Principal | None:
        """The principal from the remote certificate, or None for a plaintext connection."""
        return getattr(self.transport, "principal", None)

    @property
    def buffered_bytes(self) -> int:
        """The memory used by incomplete input and unsent output."""
        return self.reader.buffered_bytes + self.pending_bytes + getattr(self.transport, "unsent_bytes", 0)

    # Called by the handler

    def set_authenticated(self) -> None:
        """Lift the limits for unauthenticated clients, if the transport has any."""
        if (set_authenticated := getattr(self.transport, "set_authenticated", None)) is not None:
            set_authenticated()

    def send(self, payload: bytes) -> None:
        """Queue a frame for the end of this turn. This never raises, and does nothing on a closing connection."""
        if not self.is_open:
            return
        pending = self._pending
        if not pending:
            self._turn.schedule_write(self)
        if self.uses_json_lines:
            try:
                payload = to_json_line(payload)
            except (RecursionError, ValueError, OverflowError) as error:
                text = f"a reply cannot be converted to JSON ({type(error).__name__})"
                self.finish(msgspec.msgpack.encode(ProtocolError(text)))
                return
            pending.append(payload)
        else:
            pending += (len(payload).to_bytes(HEADER_BYTES, "big"), payload)
            self.pending_bytes += HEADER_BYTES
        size = len(payload)
        self.pending_bytes += size
        self._limiter.bytes_since_check += size

    def finish(self, payload: bytes | None = None) -> None:
        """Send any pending output and an optional last frame, then close gracefully.

        The connection is half-closed, and input is discarded until the remote side closes or `LINGER_S` expires.
        Closing a socket with unread input would send a TCP reset, which could destroy the final frames.
        """
        if not self.is_open:
            return
        if payload is not None:
            self.send(payload)
        self.is_open = False
        self._limiter.mark_closing(self)
        transport = self._tcp_transport
        transport.unregisterProducer()
        if self._pending:
            transport.write(b"".join(self._pending))
            self._discard_output()
        transport.resumeProducing()
        transport.loseWriteConnection()
        self._linger_timer = self._connections.clock.callLater(LINGER_S, transport.abortConnection)

    def abort(self) -> None:
        """Close immediately and discard buffered data. The handler is notified in a later turn."""
        self.is_open = False
        self._discard_buffers()
        self._tcp_transport.abortConnection()

    def pause_reading(self) -> None:
        """Stop reading from the socket, which applies TCP backpressure to the sender."""
        if self.is_open:
            self._tcp_transport.pauseProducing()

    def resume_reading(self) -> None:
        """Resume reading from the socket."""
        if self.is_open:
            self._tcp_transport.resumeProducing()

    # Called by the turn scheduler

    def write_pending(self) -> None:
        """Write pending output until none is left or the transport applies backpressure."""
        pending = self._pending
        while pending and not self.is_blocked:
            if self.pending_bytes <= WRITE_CHUNK_BYTES:
                data = b"".join(pending)
                pending.clear()
            else:
                size = stop = 0
                while size < WRITE_CHUNK_BYTES and stop < len(pending):
                    size += len(pending[stop])
                    stop += 1
                data = b"".join(pending[:stop])
                del pending[:stop]
            self.pending_bytes -= len(data)
            self.bytes_out += len(data)
            self._tcp_transport.write(data)

    # Called by Twisted

    def connectionMade(self) -> None:
        self._tcp_transport = cast(IStreamTransport, self.transport)
        self._tcp_transport.setTcpNoDelay(True)
        self._tcp_transport.setTcpKeepAlive(True)
        self._tcp_transport.registerProducer(self, True)
        self.address = format_peer_address(self._tcp_transport)
        self.is_open = True
        self._connections.add(self)
        self.handler.on_connection_made()

    def dataReceived(self, data: bytes) -> None:
        if self.is_open:
            if not self.bytes_in and self._accepts_json_lines and data.startswith(JSON_LINES_PREFIX):
                self.uses_json_lines, self.reader = True, JsonLineReader(self.reader.bytes_max)
            size = len(data)
            self.bytes_in += size
            try:
                self.handler.on_frames(self.reader.feed(data))
            except FrameError as error:
                self.handler.on_framing_error(str(error))
            limiter = self._limiter
            limiter.bytes_since_check += size
            if limiter.bytes_since_check >= MEMORY_CHECK_INTERVAL_BYTES:
                limiter.enforce_memory_limit()

    def connectionLost(self, reason: Failure | None = None) -> None:
        self.is_open = False
        self._discard_buffers()
        if self._linger_timer is not None and self._linger_timer.active():
            self._linger_timer.cancel()
        self._connections.remove(self)
        if reason is not None and isinstance(reason.value, TlsError):
            self.tls_error = str(reason.value)
        self.handler.on_connection_lost()
        del self.handler  # Break the reference cycle; the cyclic GC runs rarely in this process.

    def pauseProducing(self) -> None:
        """Hold back output because the transport's buffer is full."""
        self.is_blocked = True
        self.handler.on_blocked(True)

    def resumeProducing(self) -> None:
        """Resume output after the transport's buffer has drained."""
        self.is_blocked = False
        if self._pending:
            self._turn.schedule_write(self)
        self.handler.on_blocked(False)

    def stopProducing(self) -> None:
        """Do nothing, because `connectionLost` follows and cleans up."""

    def __repr__(self) -> str:
        return f"<connection with {self.address}>"

    def _discard_output(self) -> None:
        self._pending.clear()
        self.pending_bytes = 0

    def _discard_buffers(self) -> None:
        self._discard_output()
        self.reader.clear()


def set_dead_peer_timeout(connection: protocol.Protocol, seconds: int) -> None:
    """Make the kernel drop the connection if the remote host is unresponsive for `seconds` (at least 3).

    Power loss or a network failure does not close a connection. Without keepalives and a user timeout, recovery would
    depend on TCP retransmission, which backs off to two minutes. Unsupported socket options are skipped.
    """
    get_handle = getattr(connection.transport, "getHandle", None)
    if get_handle is None:
        return
    tune_keepalive(get_handle(), interval_s=seconds // 3, probes=2, user_timeout_s=seconds)


def get_tcp_info(connection: FrameConnection) -> TcpInfo | None:
    """Return the kernel's statistics for a connection, or None if it is closed or has no socket."""
    get_handle = getattr(connection.transport, "getHandle", None)
    if get_handle is None or not connection.is_open:
        return None
    return read_tcp_info(get_handle())


def format_peer_address(transport: IStreamTransport) -> str:
    peer = transport.getPeer()
    return f"{getattr(peer, 'host', '?')}:{getattr(peer, 'port', '?')}"
