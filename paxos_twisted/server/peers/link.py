"""The outbound connection to one peer, and its reconnection state machine.

The transitions are:

    phase        event                          next phase   action
    STOPPED      start                          DIALING
    DIALING      connected                      HANDSHAKING  send PeerHello
    DIALING      connection failed              WAITING      report REFUSED if refused after LOST
    HANDSHAKING  PeerWelcome                    UP           report UP
    HANDSHAKING  rejected, invalid, timed out   WAITING      log the error if it has changed
    HANDSHAKING  connection lost                WAITING      log the error if it has changed
    UP           connection lost                WAITING      report LOST
    WAITING      timer                          DIALING      immediately after a loss, then with backoff
    any          stop                           STOPPED

The kernel closes the sockets of a crashed process, so a crash appears as LOST followed by REFUSED. The immediate first
redial thus distinguishes a crash from a broken connection without waiting for the failure detector.
"""

import random
from collections.abc import Callable, Iterator
from enum import Enum
from typing import Any, Final

import msgspec
from twisted.internet.error import ConnectionRefusedError
from twisted.internet.protocol import ClientFactory, Protocol
from twisted.logger import Logger
from twisted.python.failure import Failure

from paxos_twisted.common.address import Address
from paxos_twisted.common.limits import (
    HANDSHAKE_BYTES_MAX,
    HANDSHAKE_TIMEOUT_S,
    PEER_BUFFER_BYTES_MAX,
    PEER_SILENCE_S,
    REDIAL_MAX_S,
    REDIAL_MIN_S,
)
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import LinkState
from paxos_twisted.protocol.handshake import Rejected
from paxos_twisted.server.connections import Connections
from paxos_twisted.server.framing import FrameConnection, notice_silence, round_trip_ms
from paxos_twisted.server.handshake import GreetingError, LocalNode, read_peer_greeting
from paxos_twisted.transport.dial import Connector, why
from paxos_twisted.transport.interfaces import DelayedCall
from paxos_twisted.transport.tls import EncryptedDial
from paxos_twisted.transport.transport import Sockets

EPOCH_RETRIES: Final = 7
"""Connection attempts (about a second in total) during which an epoch mismatch is treated as transient."""

_log = Logger()


class Phase(Enum):
    """The state of an outbound peer connection."""

    STOPPED = "stopped"
    WAITING = "waiting"
    DIALLING = "dialling"
    GREETING = "greeting"
    UP = "up"


class PeerLink:
    """An automatically reconnecting outbound connection to one peer."""

    def __init__(
        self,
        *,
        peer: NodeId,
        address: Address,
        local: LocalNode,
        sockets: Sockets,
        connections: Connections,
        rng: random.Random,
        on_link: Callable[[NodeId, LinkState], None],
        kinds: tuple[type[Any], ...],
    ) -> None:
        self.peer = peer
        self.address = address
        self.phase = Phase.STOPPED
        self.sent: dict[type[Any], int] = dict.fromkeys(kinds, 0)
        """Number of messages sent, by type."""
        self.dropped = {"overflow": 0, "unconnected": 0}
        """Number of messages dropped because the buffer was full or the link was down."""
        self.connects = 0
        """Number of successful handshakes."""
        self.rejection = ""
        """The reason either side rejected the handshake, or an empty string."""
        self.reason = ""
        """The code of the last rejection. It is empty after a successful handshake or a failed dial."""
        self.trouble = ""
        """The reason the peer is unreachable, or an empty string."""
        self._bytes_of_past_streams = 0
        self._local = local
        self._sockets = sockets
        self._connections = connections
        self._rng = rng
        self._on_link = on_link
        self._told: LinkState | None = None
        self._attempts = 0  # Dials since the link was last stable.
        self._up_from = 0.0
        self._timer: DelayedCall | None = None
        self._connector: Connector | None = None
        self._connection: FrameConnection | None = None
        self._stream: FrameConnection | None = None  # Equal to `_connection` while the link is up.
        self._retry_immediately = False  # The peer connected to this node during the current attempt.

    # Called by the peer manager

    @property
    def is_up(self) -> bool:
        """Whether messages can be sent."""
        return self._stream is not None

    @property
    def is_closing(self) -> bool:
        """Whether the connection is closed or closing, so that further input can be ignored."""
        return self._connection is None or not self._connection.is_open

    @property
    def bytes_sent(self) -> int:
        """Total bytes written to this peer, including handshakes."""
        return self._bytes_of_past_streams + (self._connection.bytes_out if self._connection else 0)

    @property
    def bytes_waiting(self) -> int:
        """Bytes of output that have not yet been passed to the transport."""
        return self._stream.out_bytes if self._stream else 0

    def rtt_ms(self) -> float | None:
        """Return the connection's round-trip time, or None if it is unavailable."""
        return round_trip_ms(self._stream) if self._stream else None

    def send(self, payload: bytes, kind: type[Any]) -> None:
        """Send an encoded message, or drop it if the link is down or its buffer is full."""
        stream = self._stream
        if stream is None:
            self.dropped["unconnected"] += 1
        elif stream.out_bytes + len(payload) > PEER_BUFFER_BYTES_MAX:
            self.dropped["overflow"] += 1
        else:
            self.sent[kind] += 1
            stream.send(payload)

    def start(self) -> None:
        """Start dialing the peer."""
        assert self.phase is Phase.STOPPED
        self._dial()

    def hurry(self) -> None:
        """Skip the backoff, because an inbound handshake has shown that the peer is up and in this epoch."""
        if self.phase is Phase.WAITING:
            self._cancel_timer()
            self._dial()
        elif self.phase in (Phase.DIALLING, Phase.GREETING):
            self._retry_immediately = True  # A rejection from the peer's previous epoch may still be in flight.

    def stop(self) -> None:
        """Stop dialing and reporting link states, and close the connection after flushing pending writes."""
        self.phase = Phase.STOPPED
        self._stream = None
        self._cancel_timer()
        if self._connection is not None:
            self._connection.finish()
        elif self._connector is not None:
            self._connector.disconnect()

    # Connection events

    def on_connected(self) -> FrameConnection:
        """Create the protocol for a newly connected socket."""
        self._connection = FrameConnection(self._connections, _Outgoing(self), HANDSHAKE_BYTES_MAX)
        return self._connection

    def on_made(self) -> None:
        """Send the handshake and start its timeout."""
        connection = self._connection
        assert connection is not None
        if self.phase is Phase.STOPPED:  # The link was stopped while connecting.
            connection.abort()
            return
        self.phase = Phase.GREETING
        notice_silence(connection, PEER_SILENCE_S)
        connection.send(msgspec.msgpack.encode(self._local.hello_to(self.peer)))
        self._cancel_timer()
        self._timer = self._connections.clock.callLater(HANDSHAKE_TIMEOUT_S, self._on_silence)

    def on_failed(self, reason: Failure) -> None:
        """Record a failed dial and schedule the next attempt."""
        self._connector, self.reason = None, ""
        if self.phase is Phase.STOPPED:
            return
        self._note_trouble(why(reason))
        if isinstance(reason.value, ConnectionRefusedError) and self._told is LinkState.LOST:
            self._tell(LinkState.REFUSED)
        self._wait()

    def on_greeting(self, payload: bytes) -> None:
        """Process the peer's handshake reply. Any later frame is a protocol error."""
        assert self._connection is not None
        if self.phase is not Phase.GREETING:
            self._give_up("frame", f"node {self.peer} sends on a stream that only we send on")
            return
        try:
            greeting = read_peer_greeting(payload, self.peer, self._local)
        except GreetingError as error:
            self._reject(str(error))
            return
        self.reason = greeting.reason if isinstance(greeting, Rejected) else ""
        if self.reason == "epoch" and self._attempts <= EPOCH_RETRIES:
            self._close()
        elif isinstance(greeting, Rejected):
            self._reject(greeting.text)
        else:
            self._come_up()

    def _come_up(self) -> None:
        self._cancel_timer()
        self.phase = Phase.UP
        self._retry_immediately = False
        self.connects += 1
        self._up_from = self._connections.clock.seconds()
        self.trouble = ""
        if self.rejection:
            self.rejection = ""
            _log.info("node {peer} and this node accept each other again", peer=self.peer)
        self._stream = self._connection
        self._tell(LinkState.UP)

    def on_bad_stream(self, text: str) -> None:
        """Close the connection after malformed input."""
        if self.phase is Phase.GREETING:
            self._reject(f"what answers our greeting is no node: {text}")
        else:
            self._give_up("frame", f"node {self.peer}: {text}")

    def on_lost(self) -> None:
        """Report the loss if the link was up, and schedule a redial."""
        was_up = self._stream is not None
        if self.phase is Phase.GREETING and self._timer is not None:  # This link did not initiate the close.
            if self._connection is not None and self._connection.trouble:
                self._note_rejection(self._connection.trouble)
            else:
                self._note_trouble("it closes connections without answering our greeting")
        self._cancel_timer()
        if self._connection is not None:
            self._bytes_of_past_streams += self._connection.bytes_out
        self._connection = self._connector = self._stream = None
        if self.phase is Phase.STOPPED:
            return
        if was_up:
            if self._connections.clock.seconds() - self._up_from >= REDIAL_MAX_S:
                self._attempts = 0  # Reset only after a stable period, so that a flapping peer causes backoff.
            self._tell(LinkState.LOST)
        self._wait()

    def _tell(self, state: LinkState) -> None:
        self._told = state
        self._on_link(self.peer, state)

    def _dial(self) -> None:
        self._timer = None
        self.phase = Phase.DIALLING
        self._retry_immediately = False
        self._attempts += 1
        dial: ClientFactory[Protocol] = _Dial(self)
        if self._local.identity is not None:
            dial = EncryptedDial(dial, self._local.identity, self.peer)
        self._connector = self._sockets.connect(self.address, dial)

    def _wait(self) -> None:
        self.phase = Phase.WAITING
        wait_s = 0.0
        if self._attempts and not self._retry_immediately:
            wait_s = min(REDIAL_MAX_S, REDIAL_MIN_S * 2.0 ** min(self._attempts - 1, 10))
            wait_s *= 0.5 + self._rng.random() / 2  # Jitter keeps nodes from redialing in lockstep.
        self._timer = self._connections.clock.callLater(wait_s, self._dial)

    def _on_silence(self) -> None:
        self._note_trouble(f"it takes connections, but has not answered our greeting for {HANDSHAKE_TIMEOUT_S:g} s")
        self._connections.count("peer", "timeout")
        self._close()

    def _note_trouble(self, text: str) -> None:
        """Record why the peer is unreachable, and log the reason if it has changed."""
        if self.phase is Phase.GREETING:
            self.rejection = ""  # The earlier rejection no longer describes this endpoint.
        if text != self.trouble:
            self.trouble = text
            _log.info(
                "no connection to node {peer} at {address}: {text}",
                peer=self.peer, address=str(self.address), text=text,
            )  # fmt: skip

    def _reject(self, text: str) -> None:
        self._note_rejection(text)
        self._close()

    def _note_rejection(self, text: str) -> None:
        if text != self.rejection:
            self.rejection = text
            _log.error(
                "no link to node {peer} at {address}: {text}", peer=self.peer, address=str(self.address), text=text
            )
        self.trouble = ""
        self._attempts = 10  # Use the maximum backoff, since a rejection usually needs operator action.

    def _give_up(self, reason: str, text: str) -> None:
        self._connections.count("peer", reason, text)
        self._close()

    def _close(self) -> None:
        assert self._connection is not None
        self._cancel_timer()
        self._connection.abort()  # `on_connection_lost` does the cleanup.

    def _cancel_timer(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = None


class _Outgoing:
    """Frame handler that forwards an outbound connection's events to its `PeerLink`."""

    def __init__(self, link: PeerLink) -> None:
        self._link = link

    def on_made(self) -> None:
        self._link.on_made()

    def on_frames(self, frames: Iterator[bytes]) -> None:
        for payload in frames:
            self._link.on_greeting(payload)
            if self._link.is_closing:
                return

    def on_bad_stream(self, text: str) -> None:
        self._link.on_bad_stream(text)

    def on_blocked(self, is_blocked: bool) -> None:
        """Ignore backpressure, because `PeerLink.send` bounds the output buffer."""

    def on_lost(self) -> None:
        self._link.on_lost()


class _Dial(ClientFactory[Protocol]):
    """Factory for a single connection attempt."""

    noisy = False

    def __init__(self, link: PeerLink) -> None:
        self._link = link

    def buildProtocol(self, addr: object) -> Protocol:
        return self._link.on_connected()

    def clientConnectionFailed(self, connector: object, reason: Failure) -> None:
        self._link.on_failed(reason)
