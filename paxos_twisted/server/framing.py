"""A connection that carries frames: reads them for its role, and writes what a turn has collected with one call.

What the frames mean is the role's affair: first a handshake, then a peer's stream or a client's (see `Role`). The
connection knows about bytes, back-pressure and about ending well.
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
"""Handed to the transport at a time, while it takes more."""


class Role(Protocol):
    """What a connection is used for."""

    def on_made(self) -> None:
        """The connection can be used."""
        ...

    def on_frames(self, frames: Iterator[bytes]) -> None:
        """Take the frames that one read brought, all of them unless the connection is closed or the role changes.

        Raises:
            FrameError: when the iterator does.
        """
        ...

    def on_bad_stream(self, text: str) -> None:
        """What came is no sequence of frames. The connection must be closed."""
        ...

    def on_blocked(self, is_blocked: bool) -> None:
        """The other side reads too slowly (or again fast enough)."""
        ...

    def on_lost(self) -> None:
        """The connection is gone. Told once, last."""
        ...


class FrameConnection(protocol.Protocol):
    """One TCP connection of frames. Towards its transport it is a push producer."""

    def __init__(self, connections: Connections, role: Role, frame_bytes_max: int) -> None:
        self.role = role
        self.reader = FrameReader(frame_bytes_max)
        self.is_open = False
        """Connected, and neither side has begun to close."""
        self.has_lines = False
        """The other side gets lines of JSON instead of frames."""
        self.is_blocked = False
        """The transport holds enough; what is written now stays in `_out`."""
        self.out_bytes = 0
        """Bytes that wait here for the end of the turn, or for a transport that takes them."""
        self.bytes_in = 0
        self.bytes_out = 0
        self.address = "?"
        self.trouble = ""
        """Why the connection could not be encrypted."""
        self.places: Places | None = None
        """Where `Room` has put it, …"""
        self.user = 0
        """… and for whom it counts there."""
        self._out: list[bytes] = []
        self._connections = connections
        self._turn = connections.turn
        self._room = connections.room
        self._linger: DelayedCall | None = None

    @property
    def who(self) -> Who | None:
        """Whom the other side's certificate names; None where there is no TLS."""
        return getattr(self.transport, "who", None)

    @property
    def held_bytes(self) -> int:
        """What is kept for this connection: an unfinished frame, and what the other side has not read."""
        return self.reader.held_bytes + self.out_bytes + unsent_bytes(self.transport)

    # What the role calls

    def let_in(self) -> None:
        """The other side is no stranger any more."""
        if isinstance(self.transport, Encrypted):
            self.transport.is_let_in = True

    def send(self, payload: bytes) -> None:
        """Send one frame at the end of this turn. Never raises; ignored when the connection is closing."""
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
        """Say what is still to be said, then close. What comes in from now on is ignored.

        The connection is half-closed and then read until the other side closes too (LINGER_S at most): closing a socket
        with unread input resets it, and the reset would overtake our last words.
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
        """Close at once and forget what was to be sent. Never raises; the role's `on_lost` comes in a later turn."""
        self.is_open = False
        self._forget_all()
        self._wire.abortConnection()

    def pause_reading(self) -> None:
        """Let what the other side sends wait at the other side."""
        if self.is_open:
            self._wire.pauseProducing()

    def resume_reading(self) -> None:
        """Read again."""
        if self.is_open:
            self._wire.resumeProducing()

    # What the turn calls

    def push(self) -> None:
        """Write what has been collected, as long as the transport takes it."""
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

    # What Twisted calls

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
        del self.role  # it knows this connection, and garbage collection, which is rare here, would have to find both

    def pauseProducing(self) -> None:
        """The transport holds enough. (We are a producer towards it.)"""
        self.is_blocked = True
        self.role.on_blocked(True)

    def resumeProducing(self) -> None:
        """The transport takes more."""
        self.is_blocked = False
        if self._out:
            self._turn.push_soon(self)
        self.role.on_blocked(False)

    def stopProducing(self) -> None:
        """The connection is lost; `connectionLost` follows."""

    def __repr__(self) -> str:
        return f"<connection with {self.address}>"

    def _forget_output(self) -> None:
        self._out.clear()
        self.out_bytes = 0

    def _forget_all(self) -> None:
        self._forget_output()
        self.reader.forget()


def notice_silence(connection: FrameConnection, seconds: int) -> None:
    """Let the kernel end a connection whose other side's kernel has not answered for so many seconds (at least 3).

    A machine that lost power, or a cut cable, closes nothing. Without this the stream would hang until TCP's own
    retransmission, which backs off to two minutes, finds the machine again. Does nothing where it is not offered.
    """
    handle = getattr(connection.transport, "getHandle", None)
    if handle is None:
        return
    tune_keepalive(handle(), interval_s=seconds // 3, probes=2, user_timeout_s=seconds)


def round_trip_ms(connection: FrameConnection) -> float | None:
    """The smoothed round trip time of a connection as the kernel measures it, or None where it does not tell."""
    handle = getattr(connection.transport, "getHandle", None)
    if handle is None or not connection.is_open:
        return None
    return read_tcp_rtt_ms(handle())


def _address(wire: Transport) -> str:
    peer = wire.getPeer()
    return f"{getattr(peer, 'host', '?')}:{getattr(peer, 'port', '?')}"
