"""Framed TCP connections that coalesce each reactor turn's output into one write.

`FrameConnection` handles buffering, backpressure and graceful shutdown. A `FrameHandler` interprets the frames: first
the handshake handler, then a peer or client stream.
"""

from collections.abc import Iterator
from typing import Final, Protocol, cast

from twisted.internet import protocol
from twisted.python.failure import Failure

from paxos_twisted.common.limits import LINGER_S
from paxos_twisted.common.portability import read_tcp_rtt_ms, tune_keepalive
from paxos_twisted.common.principal import Who
from paxos_twisted.protocol.frames import HEADER_BYTES, FrameError, FrameReader
from paxos_twisted.protocol.json_lines import line_of
from paxos_twisted.server.connection_limits import LOOK_BYTES, Places
from paxos_twisted.server.connections import Connections
from paxos_twisted.transport.interfaces import DelayedCall, Transport
from paxos_twisted.transport.tls import Encrypted, TlsError
from paxos_twisted.transport.transport import unsent_bytes

PUSH_BYTES: Final = 256 * 1024
"""Approximate maximum size of a single write to the transport."""


class Role(Protocol):
    """Receiver of a connection's frames and lifecycle events."""

    def on_made(self) -> None:
        """Handle a newly established connection."""
        ...

    def on_frames(self, frames: Iterator[bytes]) -> None:
        """Process the frames from one read.

        The handler must exhaust the iterator unless it closes the connection or installs another handler.

        Raises:
            FrameError: The iterator encountered malformed input.
        """
        ...

    def on_bad_stream(self, text: str) -> None:
        """Handle input that cannot be parsed as frames. The handler must close the connection."""
        ...

    def on_blocked(self, is_blocked: bool) -> None:
        """Handle the start or end of backpressure from the transport."""
        ...

    def on_lost(self) -> None:
        """Clean up after the connection has closed. No other callback follows."""
        ...


class FrameConnection(protocol.Protocol):
    """A TCP connection that carries length-prefixed frames, and acts as a push producer for its transport."""

    def __init__(self, connections: Connections, role: Role, frame_bytes_max: int) -> None:
        self.role = role
        self.reader = FrameReader(frame_bytes_max)
        self.is_open = False
        """Whether the connection is established and not closing."""
        self.has_lines = False
        """Whether output is sent as JSON lines instead of binary frames."""
        self.is_blocked = False
        """Whether the transport's buffer is full, in which case output accumulates in `_pending`."""
        self.out_bytes = 0
        """Size of the output that has not yet been passed to the transport."""
        self.bytes_in = 0
        self.bytes_out = 0
        self.address = "?"
        self.trouble = ""
        """The reason TLS failed, or an empty string."""
        self.places: Places | None = None
        """The `ConnectionLimiter` pool that contains this connection."""
        self.user = 0
        """The user whose share of the pool this connection counts against."""
        self._out: list[bytes] = []
        self._connections = connections
        self._turn = connections.turn
        self._room = connections.room
        self._linger: DelayedCall | None = None

    @property
    def who(self) -> Who | None:
        """The principal from the remote certificate, or None for a plaintext connection."""
        return getattr(self.transport, "who", None)

    @property
    def held_bytes(self) -> int:
        """The memory used by incomplete input and unsent output."""
        return self.reader.held_bytes + self.out_bytes + unsent_bytes(self.transport)

    # Called by the handler

    def let_in(self) -> None:
        """Lift the TLS layer's restrictions on unauthenticated connections."""
        if isinstance(self.transport, Encrypted):
            self.transport.is_let_in = True

    def send(self, payload: bytes) -> None:
        """Queue a frame for the end of this turn. This never raises, and does nothing on a closing connection."""
        if not self.is_open:
            return
        out = self._out
        if not out:
            self._turn.push_soon(self)
        if self.has_lines:
            payload = line_of(payload)
            out.append(payload)
        else:
            out += (len(payload).to_bytes(HEADER_BYTES, "big"), payload)
            self.out_bytes += HEADER_BYTES
        size = len(payload)
        self.out_bytes += size
        self._room.moved += size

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
        if self.places is not None:
            self._room.admit(self, self._room.newcomers)
        wire = self._wire
        wire.unregisterProducer()
        if self._out:
            wire.write(b"".join(self._out))
            self._forget_output()
        wire.resumeProducing()
        wire.loseWriteConnection()
        self._linger = self._connections.clock.callLater(LINGER_S, wire.abortConnection)

    def abort(self) -> None:
        """Close immediately and discard buffered data. The handler is notified in a later turn."""
        self.is_open = False
        self._forget_all()
        self._wire.abortConnection()

    def pause_reading(self) -> None:
        """Stop reading from the socket, which applies TCP backpressure to the sender."""
        if self.is_open:
            self._wire.pauseProducing()

    def resume_reading(self) -> None:
        """Resume reading from the socket."""
        if self.is_open:
            self._wire.resumeProducing()

    # Called by the turn scheduler

    def push(self) -> None:
        """Write pending output until none is left or the transport applies backpressure."""
        out = self._out
        while out and not self.is_blocked:
            if self.out_bytes <= PUSH_BYTES:
                data = b"".join(out)
                out.clear()
            else:
                size = stop = 0
                while size < PUSH_BYTES and stop < len(out):
                    size += len(out[stop])
                    stop += 1
                data = b"".join(out[:stop])
                del out[:stop]
            self.out_bytes -= len(data)
            self.bytes_out += len(data)
            self._wire.write(data)

    # Called by Twisted

    def connectionMade(self) -> None:
        self._wire = cast(Transport, self.transport)
        self._wire.setTcpNoDelay(True)
        self._wire.setTcpKeepAlive(True)
        self._wire.registerProducer(self, True)
        self.address = _address(self._wire)
        self.is_open = True
        self._connections.add(self)
        self.role.on_made()

    def dataReceived(self, data: bytes) -> None:
        if self.is_open:
            size = len(data)
            self.bytes_in += size
            try:
                self.role.on_frames(self.reader.feed(data))
            except FrameError as error:
                self.role.on_bad_stream(str(error))
            room = self._room
            room.moved += size
            if room.moved >= LOOK_BYTES:
                room.look()

    def connectionLost(self, reason: Failure | None = None) -> None:
        self.is_open = False
        self._forget_all()
        if self._linger is not None and self._linger.active():
            self._linger.cancel()
        self._connections.remove(self)
        if reason is not None and isinstance(reason.value, TlsError):
            self.trouble = str(reason.value)
        self.role.on_lost()
        del self.role  # Break the reference cycle; the cyclic GC runs rarely in this process.

    def pauseProducing(self) -> None:
        """Hold back output because the transport's buffer is full."""
        self.is_blocked = True
        self.role.on_blocked(True)

    def resumeProducing(self) -> None:
        """Resume output after the transport's buffer has drained."""
        self.is_blocked = False
        if self._out:
            self._turn.push_soon(self)
        self.role.on_blocked(False)

    def stopProducing(self) -> None:
        """Do nothing, because `connectionLost` follows and cleans up."""

    def __repr__(self) -> str:
        return f"<connection with {self.address}>"

    def _forget_output(self) -> None:
        self._out.clear()
        self.out_bytes = 0

    def _forget_all(self) -> None:
        self._forget_output()
        self.reader.forget()


def notice_silence(connection: FrameConnection, seconds: int) -> None:
    """Make the kernel drop the connection if the remote host is unresponsive for `seconds` (at least 3).

    Power loss or a network failure does not close a connection. Without keepalives and a user timeout, recovery would
    depend on TCP retransmission, which backs off to two minutes. Unsupported socket options are skipped.
    """
    handle = getattr(connection.transport, "getHandle", None)
    if handle is None:
        return
    tune_keepalive(handle(), interval_s=seconds // 3, probes=2, user_timeout_s=seconds)


def round_trip_ms(connection: FrameConnection) -> float | None:
    """Return the kernel's smoothed round-trip time for a connection, or None if it is unavailable."""
    handle = getattr(connection.transport, "getHandle", None)
    if handle is None or not connection.is_open:
        return None
    return read_tcp_rtt_ms(handle())


def _address(wire: Transport) -> str:
    peer = wire.getPeer()
    return f"{getattr(peer, 'host', '?')}:{getattr(peer, 'port', '?')}"
