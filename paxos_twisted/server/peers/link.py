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

A peer has two addresses while the configuration file differs from the recorded membership. Either may be the stale one,
so the link alternates between them until one works.

The link never dials an address that the peer itself announces. A cloned virtual machine has a member's certificate and
data, so it could announce its own address and replace the original during a partition. For the same reason, `JoinGuard`
treats a node that starts at a new address like a copied data directory.

A connection that breaks although the peer is running may have met a path that silently drops large packets (RFC 2923).
The next ones therefore use small segments.
"""

import random
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from enum import Enum
from typing import Any, Final, NamedTuple

import msgspec
from twisted.internet.error import ConnectionRefusedError
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.protocol import ClientFactory, Protocol
from twisted.logger import Logger
from twisted.python.failure import Failure

from paxos_twisted.common.address import Address
from paxos_twisted.common.limits import (
    HANDSHAKE_BYTES_MAX,
    HANDSHAKE_TIMEOUT_S,
    PEER_BUFFER_BYTES_MAX,
    PEER_TCP_USER_TIMEOUT_S,
    REDIAL_MAX_S,
    REDIAL_MIN_S,
)
from paxos_twisted.common.portability import TcpInfo
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import LinkState
from paxos_twisted.protocol.handshake import HandshakeRejected
from paxos_twisted.server.net.connections import ConnectionRegistry
from paxos_twisted.server.net.framing import FrameConnection, get_tcp_info, set_dead_peer_timeout
from paxos_twisted.server.net.handshake import HandshakeError, LocalNode, decode_peer_reply
from paxos_twisted.transport.dial import Connector
from paxos_twisted.transport.errors import describe_network_error
from paxos_twisted.transport.tls import TlsClientFactory
from paxos_twisted.transport.transport import SocketFactory

EPOCH_RETRIES: Final = 7
"""Connection attempts (about a second in total) during which an epoch mismatch is treated as transient."""

RECENT_MESSAGES_MAX: Final = 8192
"""Number of messages per link among which a repetition is recognized."""

_log = Logger()


class LinkPhase(Enum):
    """The state of an outbound peer connection."""

    STOPPED = "stopped"
    WAITING = "waiting"
    DIALING = "dialing"
    HANDSHAKING = "handshaking"
    UP = "up"


class LinkSample(NamedTuple):
    """The statistics of a link. Those of the kernel are available only on Linux."""

    rtt_ms: float | None
    queued_bytes: int
    """The output that is waiting to be transmitted, in this process or in the kernel."""
    tcp_retransmitted_bytes: int


class RepeatMeter:
    """Counter of the commands and snapshot chunks that are sent on a link more than once, in any kind of message."""

    def __init__(self) -> None:
        self.total_bytes = 0
        self._recent: OrderedDict[int, None] = OrderedDict()

    def record(self, data: bytes) -> None:
        """Record data that is being sent."""
        key = hash((len(data), data[:64], data[-64:]))  # A run starts with a client ID and a sequence number.
        if key in self._recent:
            self.total_bytes += len(data)
        self._recent[key] = None
        if len(self._recent) > RECENT_MESSAGES_MAX:
            self._recent.popitem(last=False)


class PeerLink(ClientFactory[Protocol]):
    """An automatically reconnecting outbound connection to one peer, and that connection's `FrameHandler`."""

    noisy = False

    def __init__(
        self,
        *,
        peer: NodeId,
        addresses: Sequence[Address],
        local_node: LocalNode,
        sockets: SocketFactory,
        connections: ConnectionRegistry,
        rng: random.Random,
        on_link: Callable[[NodeId, LinkState], None],
        message_types: tuple[type[Any], ...],
    ) -> None:
        self.peer = peer
        self.addresses = tuple(dict.fromkeys(addresses))
        """The addresses at which the peer may be running."""
        self.address = self.addresses[0]
        """The address of the current or latest connection attempt."""
        self.phase = LinkPhase.STOPPED
        self.sent: dict[type[Any], int] = dict.fromkeys(message_types, 0)
        """Number of messages sent, by type."""
        self.dropped = {"overflow": 0, "unconnected": 0}
        """Number of messages dropped because the buffer was full or the link was down."""
        self.connect_count = 0
        """Number of successful handshakes."""
        self.rejection = ""
        """The reason either side rejected the handshake, or an empty string."""
        self.rejection_code = ""
        """The code of the last rejection. It is empty after a successful handshake or a failed dial."""
        self.connect_error = ""
        """The reason the peer is unreachable, or an empty string."""
        self.is_refused = False
        """Whether `connect_error` reports that the peer's port has no listener."""
        self.repeats = RepeatMeter()
        self._next_address = self.address
        self._logged_errors: dict[Address, str] = {}
        self._closed_stream_bytes = 0
        self._tcp_info = TcpInfo()  # The latest sample of the current connection.
        self._closed_tcp_retransmitted_bytes = 0
        self._local_node = local_node
        self._sockets = sockets
        self._connections = connections
        self._rng = rng
        self._on_link = on_link
        self._reported_state: LinkState | None = None
        self._attempts = 0  # Dials since the link was last stable.
        self._up_since = 0.0
        self._may_drop_large_packets = False
        self._timer: IDelayedCall | None = None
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
    def bytes_sent(self) -> int:
        """Total bytes written to this peer, including handshakes."""
        return self._closed_stream_bytes + (self._connection.bytes_out if self._connection else 0)

    @property
    def pending_bytes(self) -> int:
        """Bytes of output that have not yet been passed to the transport."""
        return self._stream.pending_bytes if self._stream else 0

    def sample(self) -> LinkSample:
        """Return the link's current statistics."""
        stream = self._stream
        if stream is not None:
            self._tcp_info = get_tcp_info(stream) or self._tcp_info
        info = self._tcp_info
        return LinkSample(
            info.rtt_ms,
            0 if stream is None else stream.buffered_bytes + info.unsent_bytes,
            self._closed_tcp_retransmitted_bytes + info.retransmitted_bytes,
        )

    def send(self, payload: bytes, message_type: type[Any]) -> None:
        """Send an encoded message, or drop it if the link is down or its buffer is full."""
        stream = self._stream
        if stream is None:
            self.dropped["unconnected"] += 1
        elif stream.pending_bytes + len(payload) > PEER_BUFFER_BYTES_MAX:
            self.dropped["overflow"] += 1
        else:
            self.sent[message_type] += 1
            stream.send(payload)

    def start(self) -> None:
        """Start dialing the peer."""
        assert self.phase is LinkPhase.STOPPED
        self._dial()

    def redial_now(self, address: Address) -> None:
        """Skip the backoff, because an inbound handshake has shown that the peer is at `address` and in this epoch."""
        self._next_address = address
        if address != self.address and self._connection is not None:
            self._retry_immediately = True
            self._close()
        elif self.phase is LinkPhase.WAITING:
            self._cancel_timer()
            self._dial()
        elif self.phase in (LinkPhase.DIALING, LinkPhase.HANDSHAKING):
            self._retry_immediately = True  # A rejection from the peer's previous epoch may still be in flight.

    def stop(self) -> None:
        """Stop dialing and reporting link states, and close the connection after flushing pending writes."""
        self.phase = LinkPhase.STOPPED
        self._stream = None
        self._cancel_timer()
        if self._connection is not None:
            self._connection.finish()
        elif self._connector is not None:
            self._connector.disconnect()

    # Connection events

    def buildProtocol(self, addr: object) -> FrameConnection:
        """Create the protocol for a newly connected socket."""
        self._connection = FrameConnection(self._connections, self, HANDSHAKE_BYTES_MAX)
        return self._connection

    def on_connection_made(self) -> None:
        """Send the handshake and start its timeout."""
        connection = self._connection
        assert connection is not None
        if self.phase is LinkPhase.STOPPED:  # The link was stopped while connecting.
            connection.abort()
            return
        self.phase = LinkPhase.HANDSHAKING
        set_dead_peer_timeout(connection, PEER_TCP_USER_TIMEOUT_S)
        connection.send(msgspec.msgpack.encode(self._local_node.make_peer_hello(self.peer)))
        self._cancel_timer()
        self._timer = self._connections.clock.callLater(HANDSHAKE_TIMEOUT_S, self._on_handshake_timeout)

    def clientConnectionFailed(self, connector: object, reason: Failure) -> None:
        """Record a failed dial and schedule the next attempt."""
        self._connector = None
        self.rejection_code = ""
        if self.phase is LinkPhase.STOPPED:
            return
        is_refused = isinstance(reason.value, ConnectionRefusedError)
        self._record_connect_error(describe_network_error(reason), is_refused=is_refused)
        self._may_drop_large_packets &= not is_refused
        if is_refused and self._reported_state is LinkState.LOST:
            self._report_state(LinkState.REFUSED)
        self._schedule_redial()

    def on_frames(self, frames: Iterator[bytes]) -> None:
        """Process input until the connection closes."""
        for payload in frames:
            self._on_handshake_reply(payload)
            if self._connection is None or not self._connection.is_open:
                return

    def on_blocked(self, is_blocked: bool) -> None:
        """Ignore backpressure, because `send` bounds the output buffer."""

    def _on_handshake_reply(self, payload: bytes) -> None:
        """Process the peer's handshake reply. Any later frame is a protocol error."""
        assert self._connection is not None
        if self.phase is not LinkPhase.HANDSHAKING:
            self._close_with_error("frame", f"node {self.peer} sent unexpected data on a send-only connection")
            return
        try:
            reply = decode_peer_reply(payload, self.peer, self._local_node)
        except HandshakeError as error:
            self._reject(str(error))
            return
        self.rejection_code = reply.reason if isinstance(reply, HandshakeRejected) else ""
        if self.rejection_code == "epoch" and self._attempts <= EPOCH_RETRIES:
            self._next_address = self.address
            self._close()
        elif isinstance(reply, HandshakeRejected):
            self._reject(reply.text)
        else:
            self._mark_up()

    def _mark_up(self) -> None:
        self._cancel_timer()
        self.phase = LinkPhase.UP
        self._retry_immediately = False
        self._next_address = self.address
        self._logged_errors.clear()
        self.connect_count += 1
        self._up_since = self._connections.clock.seconds()
        self.connect_error = ""
        self.is_refused = False
        if self.rejection:
            self.rejection = ""
            _log.info("handshake with node {peer} succeeded after an earlier rejection", peer=self.peer)
        self._stream = self._connection
        self._report_state(LinkState.UP)

    def on_framing_error(self, detail: str) -> None:
        """Close the connection after malformed input."""
        if self.phase is LinkPhase.HANDSHAKING:
            self._reject(f"the remote endpoint is not a paxosnode: {detail}")
        else:
            self._close_with_error("frame", f"node {self.peer}: {detail}")

    def on_connection_lost(self) -> None:
        """Report the loss if the link was up, and schedule a redial."""
        was_up = self._stream is not None
        self._may_drop_large_packets |= not self.rejection_code
        if self.phase is LinkPhase.HANDSHAKING and self._timer is not None:  # This link did not initiate the close.
            if self._connection is not None and self._connection.tls_error:
                self._record_rejection(self._connection.tls_error)
            else:
                self._record_connect_error("connection closed during handshake")
        self._cancel_timer()
        if self._connection is not None:
            self._closed_stream_bytes += self._connection.bytes_out
        self._closed_tcp_retransmitted_bytes += self._tcp_info.retransmitted_bytes
        self._tcp_info = TcpInfo()
        self._connection = self._connector = self._stream = None
        if self.phase is LinkPhase.STOPPED:
            return
        if was_up:
            if self._connections.clock.seconds() - self._up_since >= REDIAL_MAX_S:
                self._attempts = 0  # Reset only after a stable period, so that a flapping peer causes backoff.
            self._report_state(LinkState.LOST)
        self._schedule_redial()

    def _report_state(self, state: LinkState) -> None:
        self._reported_state = state
        self._on_link(self.peer, state)

    def _dial(self) -> None:
        self._timer = None
        self.phase = LinkPhase.DIALING
        self._retry_immediately = False
        self._attempts += 1
        self.address = self._next_address
        self._next_address = self.addresses[self.addresses.index(self.address) - 1]
        factory: ClientFactory[Protocol] = self
        if self._local_node.identity is not None:
            factory = TlsClientFactory(factory, self._local_node.identity, self.peer)
        self._connector = self._sockets.connect(self.address, factory, small_segments=self._may_drop_large_packets)

    def _schedule_redial(self) -> None:
        self.phase = LinkPhase.WAITING
        backoff_s = 0.0
        if self._attempts and not self._retry_immediately:
            backoff_s = min(REDIAL_MAX_S, REDIAL_MIN_S * 2.0 ** min(self._attempts - 1, 10))
            backoff_s *= 0.5 + self._rng.random() / 2  # Jitter keeps nodes from redialing in lockstep.
        self._timer = self._connections.clock.callLater(backoff_s, self._dial)

    def _on_handshake_timeout(self) -> None:
        self._record_connect_error(f"handshake timed out after {HANDSHAKE_TIMEOUT_S:g} s")
        self._connections.record_rejection("peer", "timeout")
        self._close()

    def _record_connect_error(self, detail: str, *, is_refused: bool = False) -> None:
        """Record why the peer is unreachable, and log the reason if it has changed."""
        if self.phase is LinkPhase.HANDSHAKING:
            self.rejection = ""  # The earlier rejection no longer describes this endpoint.
        self.connect_error = detail
        self.is_refused = is_refused
        if self._is_new_error(detail):
            _log.info(
                "cannot connect to node {peer} at {address}: {text}",
                peer=self.peer, address=str(self.address), text=detail,
            )  # fmt: skip

    def _reject(self, detail: str) -> None:
        self._record_rejection(detail)
        self._close()

    def _record_rejection(self, detail: str) -> None:
        self.rejection = detail
        if self._is_new_error(detail):
            _log.error(
                "no link to node {peer} at {address}: {text}", peer=self.peer, address=str(self.address), text=detail
            )
        self.connect_error = ""
        self.is_refused = False
        self._attempts = 10  # Use the maximum backoff, since a rejection usually needs operator action.

    def _is_new_error(self, detail: str) -> bool:
        previous = self._logged_errors.get(self.address)
        self._logged_errors[self.address] = detail
        return detail != previous

    def _close_with_error(self, reason: str, detail: str) -> None:
        self._connections.record_rejection("peer", reason, detail)
        self._close()

    def _close(self) -> None:
        assert self._connection is not None
        self._cancel_timer()
        self._connection.abort()  # `on_connection_lost` does the cleanup.

    def _cancel_timer(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = None
