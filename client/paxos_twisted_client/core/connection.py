"""A connection to one node, with handshake, framing and separate dial, read and write timeouts."""

import errno
import os
from collections.abc import Callable, Container, Iterable, Mapping
from contextlib import suppress
from math import inf
from typing import Any, Final, Protocol

import msgspec

from paxos_twisted.common.address import Address
from paxos_twisted.common.limits import NATIVE_COMMAND_BYTES_MAX, REPLY_FRAME_BYTES_MAX, REQUEST_BATCH_MAX
from paxos_twisted.common.principal import Principal
from paxos_twisted.common.types import ReconnectCause
from paxos_twisted.protocol.client import (
    Changes,
    EnableForwarding,
    Events,
    MembershipUpdate,
    NoLeader,
    OpReply,
    OutcomeUnknown,
    ProtocolError,
    ReadRequest,
    ReadRequestBatch,
    Redirect,
    ReplyBatch,
    RequestBatch,
    RequestRejected,
    Subscribe,
    Unsubscribe,
    Watch,
)
from paxos_twisted.protocol.command import Command
from paxos_twisted.protocol.frames import FrameError, FrameReader, encode_frame
from paxos_twisted.protocol.handshake import (
    PROTOCOL_VERSION,
    ClientHandshakeReply,
    ClientHello,
    ClientWelcome,
    HandshakeRejected,
    UserWelcome,
)
from paxos_twisted_client.core.codec import Codec
from paxos_twisted_client.core.interfaces import ClientIdentity, PoolIO, Timer
from paxos_twisted_client.core.timeouts import AdaptiveTimeouts
from paxos_twisted_client.limits import HANDSHAKE_WAIT_S

TIMEOUT_CAUSES: Final = frozenset(
    {ReconnectCause.TIMEOUT_DIAL, ReconnectCause.TIMEOUT_READ, ReconnectCause.TIMEOUT_WRITE}
)

_handshake_decoder = msgspec.msgpack.Decoder(ClientHandshakeReply)
NS_PER_S: Final = 1_000_000_000

StandaloneMessage = Subscribe | Unsubscribe | Watch
"""A message that is sent in its own frame, unlike commands and reads, which are batched."""

HANDSHAKE_ROUND_TRIPS: Final = 4
"""The minimum time allowed for TLS and the hello, which take two round trips, as a multiple of the TCP connect time."""

TIMEOUT_SLICES: Final = 4
"""The number of slices in a timeout. A stall in this process consumes only one slice of the dial timeout."""

_RESET_ERROR: Final = os.strerror(errno.ECONNRESET).lower()
"""A transport's error if the node accepts and resets a connection before this process sees that it was established."""


class ResultReceiver(Protocol):
    """The part of a session to which a connection delivers results."""

    def end(self, seq: int, result: Any) -> None:
        """Complete request `seq` with the application's result."""
        ...

    def end_unreadable(self, seq: int, text: str) -> None:
        """Fail request `seq`, whose result cannot be decoded."""
        ...


class ConnectionObserver(Protocol):
    """The receiver of a connection's events, normally the `Pool`."""

    @property
    def sessions(self) -> Mapping[int, ResultReceiver]:
        """The open sessions, by client ID."""
        ...

    @property
    def read_staleness_ms(self) -> int:
        """The staleness bound to send with reads that bypass the log."""
        ...

    def on_open(self, connection: NodeConnection, leader_hint: Redirect | NoLeader | None) -> None:
        """Handle a completed handshake.

        Args:
            connection: The connection that opened.
            leader_hint: The notice that arrived with the handshake if the node is not the leader, or None.
        """
        ...

    def on_slow_handshake(self, connection: NodeConnection, text: str, waited_s: float) -> bool:
        """Handle a dial timeout after the node has answered with its certificate. Each further timeout repeats this.

        Returns:
            True to continue the handshake, or False to abort it, in which case `on_lost` follows.
        """
        ...

    def confirm_leader(self, connection: NodeConnection) -> None:
        """Record that the node is serving requests. This is called before its results are delivered."""
        ...

    def on_reply(
        self, connection: NodeConnection, reply: RequestRejected | Redirect | NoLeader | OutcomeUnknown
    ) -> None:
        """Handle a reply that carries no result."""
        ...

    def on_events(self, connection: NodeConnection, events: Events[Any] | Changes) -> None:
        """Handle events for a subscription or a watch."""
        ...

    def on_members(self, connection: NodeConnection, members: MembershipUpdate) -> None:
        """Handle a membership update."""
        ...

    def on_writable(self, connection: NodeConnection) -> None:
        """Resume sending after the transport's write buffer has drained."""
        ...

    def on_stalled(self, connection: NodeConnection) -> None:
        """Prepare for a failover, because the node has been silent for half of the cluster's leader timeout."""
        ...

    def get_oldest_pending_ns(self, connection: NodeConnection) -> int | None:
        """Return the send time of the oldest request in flight on `connection`, or None if there is none."""
        ...

    def on_lost(self, connection: NodeConnection, cause: ReconnectCause, text: str, waited_s: float) -> None:
        """Handle a failed dial or a lost connection. This is called at most once, and never after `close`.

        Args:
            connection: The connection that failed.
            cause: The kind of failure.
            text: A human-readable description.
            waited_s: The time spent waiting for a timeout, or 0 for other causes.
        """
        ...


class NodeConnection:
    """A single-use connection to a node.

    Messages sent during one event loop turn are coalesced into one write.
    """

    def __init__(
        self,
        io: PoolIO,
        address: Address,
        observer: ConnectionObserver,
        *,
        codec: Codec,
        hello: ClientHello,
        timeouts: AdaptiveTimeouts,
        identity: ClientIdentity | None,
    ) -> None:
        """Create a connection without dialing.

        Args:
            io: The sources of time and connections.
            address: The node's address.
            observer: The receiver of replies and connection events.
            codec: The application's codec.
            hello: The handshake message to send.
            timeouts: The dial, read and write timeouts.
            identity: The TLS credentials, or None for plaintext.
        """
        self.address = address
        self.keeps_watches_open = False
        """Whether the node has shown that it accepts `OpenWatch`. During a rolling upgrade, some nodes refuse it."""
        self.welcome: ClientWelcome | UserWelcome | None = None
        self.rejection: HandshakeRejected | None = None
        self.protocol_error = ""
        self._mismatches: dict[Any, str] = {}  # Why this node would misread an operation type or a family of topics.
        self.applied_slot = -1
        """The node's last applied slot at the time of the handshake, which becomes the start slot of new sessions."""
        self.window = 0
        """The maximum number of requests that each session may have in flight on this node."""
        self.supports_read_index = False
        """Whether the node serves reads without writing them to the log."""
        self.user_id = 0
        """The ID of the user that the node authenticated."""
        self.incarnation = ""
        """The node's cluster incarnation, or "" if it has not joined a cluster."""
        self.handshake_s = 0.0
        """The time from dialing to the end of the handshake, bounded so that a local stall does not inflate it."""
        self.is_overdue = False
        """Whether the handshake has taken longer than the dial timeout."""
        self.was_shed = False
        """Whether the node accepted the TCP connection, but ended the handshake for a reason that may pass."""
        self.uses_forwarding = False
        """Whether the node forwards this connection's requests to the leader."""
        self.unserved_since_ns: int | None = None
        """The time at which the node first failed to serve or redirect the client since the latest result."""
        self.is_paused = False
        self.is_closed = False  # Once set, the observer gets no more callbacks.
        self._io = io
        self._observer = observer
        self._codec = codec
        self._hello = hello
        self._timeouts = timeouts
        self._now_ns = io.now_ns
        self._loss = io.loss
        self._reader = FrameReader(REPLY_FRAME_BYTES_MAX)
        self._standalone: list[StandaloneMessage] = []  # Queued for the next flush, one frame each.
        self._commands: list[Command[Any]] = []  # Queued for the next flush, batched.
        self._reads: list[ReadRequest[Any]] = []  # Queued reads that bypass the log, batched.
        self._is_flush_due = False  # A flush will run at the end of this turn or of `on_data`.
        self._flush_call: Timer | None = None
        self.dial_started_ns = 0
        self._dial_timeout_s = timeouts.dial_s
        self._expired_dial_timeouts_s = 0.0  # The sum of the dial timeouts that the handshake has outlasted.
        self._dial_timer: Timer | None = None
        self._read_timer: Timer | None = None
        self._write_timer: Timer | None = None
        self._last_received_ns = 0
        self._stall_s = inf  # Half of the cluster's leader timeout.
        self._on_silent: Callable[[], object] | None = None
        self._busy_until_ns = 0  # Expiry time of the last busy keepalive.
        self._read_due_ns = 0  # Scheduled firing time of `_read_timer`.
        self._leader_hint: Redirect | NoLeader | None = None
        self._has_opened = False
        self._has_connected = False
        self._on_closed: Callable[[], object] | None = None
        self._transport = io.create_transport(io.tunnel.get(address, address), identity, self)

    # Public interface

    @property
    def is_node_busy(self) -> bool:
        """Whether the node recently sent a busy keepalive, which makes retransmission unnecessary."""
        return self._now_ns() < self._busy_until_ns

    @property
    def is_open(self) -> bool:
        """Whether the handshake has completed and the connection has not been closed."""
        return self._has_opened and not self.is_closed

    @property
    def principal(self) -> Principal | None:
        """The subject of the node's certificate, or None if it presented none."""
        return self._transport.principal

    def dial(self) -> None:
        """Connect and start the handshake. The observer's `on_open` or `on_lost` is called asynchronously."""
        self.dial_started_ns = self._now_ns()
        self._on_dial_tick(TIMEOUT_SLICES)
        self._transport.connect()

    def send(self, message: Command[Any] | StandaloneMessage) -> None:
        """Queue a message to be sent at the end of this event loop turn."""
        if isinstance(message, Command):
            self._commands.append(message)
        else:
            self._standalone.append(message)
        if not self._is_flush_due:
            self._schedule_flush()

    def describe_topic_mismatch(self, topic: str) -> str:
        """Return why the events of a topic would be misread if they came from this node, or ""."""
        with suppress(ValueError):  # The node decides what to do about a topic that the client does not know.
            if self._mismatches:
                return self._mismatches.get(self._codec.find_topic(topic).family, "")
        return ""

    def enable_forwarding(self) -> None:
        """Ask the node to forward all later requests instead of redirecting them."""
        if not self.uses_forwarding:
            self.uses_forwarding = True
            self._transport.write(encode_frame(self._codec.encode(EnableForwarding())))

    def send_read(self, read: ReadRequest[Any]) -> None:
        """Queue a read that bypasses the log."""
        self._reads.append(read)
        if not self._is_flush_due:
            self._schedule_flush()

    def call_when_silent(self, on_silent: Callable[[], object]) -> None:
        """Call `on_silent` once a request has waited for half of the cluster's leader timeout, which may be now.

        Any data from the node cancels the callback, and a later call replaces it.
        """
        idle_s = self._get_idle_s()
        if idle_s >= self._stall_s:
            self._on_silent = None
            on_silent()
            return
        self._on_silent = on_silent
        if self._read_timer is not None and self._read_due_ns - self._now_ns() > (self._stall_s - idle_s) * NS_PER_S:
            self._read_timer.cancel()
            self._start_read_timer(self._stall_s - idle_s, idle_s)

    def close(self, on_closed: Callable[[], object] = lambda: None) -> None:
        """Close the connection without notifying the observer, and call `on_closed` when the socket is closed."""
        if self.is_closed:
            on_closed()
            return
        self._stop_timers()
        self.is_closed = True
        self._on_closed = on_closed
        if self.is_overdue and not self._has_opened:  # An orderly close would wait for a node that may be hung.
            self._transport.abort()
        else:
            self._transport.close()

    def close_as_foreign(self) -> None:
        """Abort the connection because the node appears to belong to another cluster with the same name."""
        self._abort(
            ReconnectCause.ERROR,
            f"{self.address} belongs to a different cluster, or is still recovering (incarnation {self.incarnation})",
        )

    def close_as_outdated(self) -> None:
        """Abort the connection because the node belongs to a superseded incarnation."""
        self._abort(
            ReconnectCause.ERROR, f"{self.address} is left over from before a recovery (incarnation {self.incarnation})"
        )

    def close_as_deposed(self, successor: int) -> None:
        """Abort the connection because another node has reported a new leader."""
        text = f"{self.address} was replaced as the leader by node {successor}"
        self._abort(ReconnectCause.TIMEOUT_READ, text, self._get_idle_s())

    def close_if_revoked(self, revoked: Container[str]) -> None:
        """Abort the connection if the name in the node's certificate is in `revoked`."""
        principal = self.principal
        if principal is not None and principal.name in revoked and not self.is_closed:
            self._abort(ReconnectCause.ERROR, f"{self.address}: certificate for {principal} has been revoked")

    # TransportObserver

    def on_connected(self) -> None:
        """Send the hello, and extend the dial timeout if connecting has shown that the node is far away."""
        self._has_connected = True
        needed_s = min(HANDSHAKE_ROUND_TRIPS * self._get_dial_duration_s(), self._timeouts.configured.request_s / 2)
        if needed_s > self._dial_timeout_s:
            self._stop_timers()
            self._dial_timeout_s = needed_s
            self._on_dial_tick(TIMEOUT_SLICES)
        self._transport.write(encode_frame(msgspec.msgpack.encode(self._hello)))

    def on_data(self, data: bytes) -> None:
        if self.is_closed:
            return
        self._last_received_ns = self._now_ns()
        self._on_silent = None
        self._is_flush_due = True
        try:
            for payload in self._reader.feed(data):
                if self.welcome is None:
                    self._on_handshake(payload)
                else:
                    self._on_payload(payload)
                if self.is_closed:
                    return
        except (FrameError, msgspec.DecodeError) as error:
            if self.welcome is None:
                first_line = data[:60].decode(errors="replace").partition("\n")[0].strip()
                self._abort(ReconnectCause.ERROR, f"{self.address} is not a Paxos node: received {first_line!r}")
            else:
                self._abort(ReconnectCause.ERROR, f"{self.address} sent an invalid message: {error}")
            return
        finally:
            self._is_flush_due = self._flush_call is not None
        if self.welcome is not None and not self._has_opened:
            # Notify the observer only after processing all received frames, so that a redirect that arrived with the
            # handshake takes effect before any request is sent.
            self._has_opened = True
            self._observer.on_open(self, self._leader_hint)
        if not self._is_flush_due:
            self._flush()

    def on_disconnected(self, error: str = "", *, is_tls_error: bool = False) -> None:
        if not self.is_closed:
            was_accepted = self._has_connected or not error or error == _RESET_ERROR
            if was_accepted and not self._has_opened and not is_tls_error:
                self.was_shed = True
                alternative = "not running" if self.address in self._io.tunnel else "not a Paxos node"
                text = f"{self.address} closed the connection before the handshake; it is overloaded, or {alternative}"
                self._abort(ReconnectCause.ERROR if error else ReconnectCause.CLOSED, text)
            elif not error:
                self._abort(ReconnectCause.CLOSED, f"{self.address} closed the connection")
            else:
                if is_tls_error:  # Retrying will not help.
                    self.rejection = HandshakeRejected("certificate", error)
                elif local := self._io.tunnel.get(self.address):
                    error += f" (through the tunnel at {local})"
                self._abort(ReconnectCause.ERROR, f"{self.address}: {error}")
        elif self._on_closed is not None:
            on_closed, self._on_closed = self._on_closed, None
            on_closed()

    def on_pause(self) -> None:
        """Start the write timeout when the transport's buffer fills up."""
        self.is_paused = True
        if self._write_timer is None and not self.is_closed:
            self._write_timer = self._io.call_later(self._timeouts.write_s, self._on_write_timeout)

    def on_resume(self) -> None:
        """Cancel the write timeout and resume sending when the transport's buffer drains."""
        self.is_paused = False
        if self._write_timer is not None:
            self._write_timer.cancel()
            self._write_timer = None
        if not self.is_closed:
            self._observer.on_writable(self)

    # Replies

    def _on_handshake(self, payload: bytes) -> None:
        reply = _handshake_decoder.decode(payload)
        if isinstance(reply, HandshakeRejected):
            self.rejection = reply
            self.was_shed = reply.reason == "full"
            hint = "; with --endpoints, also pass --cluster NAME" if reply.reason == "cluster" else ""
            self._abort(ReconnectCause.ERROR, f"{self.address} rejected the connection: {reply.text}{hint}")
        elif reply.version != PROTOCOL_VERSION or reply.cluster != self._hello.cluster:
            self._abort(
                ReconnectCause.ERROR,
                f"{self.address} uses protocol version {reply.version} and cluster "
                f"{reply.cluster!r}; expected version {PROTOCOL_VERSION} and cluster "
                f"{self._hello.cluster!r}",
            )
        else:
            self.welcome = reply
            if reply.schema is not None:
                self._mismatches = self._codec.find_mismatches(reply.schema)
            self.incarnation = reply.incarnation
            self.handshake_s = self._get_dial_duration_s()
            self.applied_slot = reply.applied
            self.window = reply.window
            self.supports_read_index = reply.supports_read_index
            if reply.leader_timeout_ms > 0:
                self._stall_s = reply.leader_timeout_ms / 2000
            if isinstance(reply, UserWelcome):
                self.user_id = reply.user
            if self._dial_timer is not None:
                self._dial_timer.cancel()
                self._dial_timer = None

    def _on_payload(self, payload: bytes) -> None:
        try:
            reply = self._codec.decode(payload)
        except msgspec.ValidationError:
            if self.welcome is None or self.welcome.schema is None:
                raise
            self._on_newer_results(payload)
            return
        if type(reply) is ReplyBatch:
            if not reply.replies and not self._loss:
                self._busy_until_ns = self._now_ns() + int(self._timeouts.read_s * NS_PER_S)
            self._on_results(reply.replies)
        elif type(reply) is OpReply:
            self._on_results((reply,))
        elif not self._simulate_loss():
            self._on_reply(reply)

    def _on_newer_results(self, payload: bytes) -> None:
        """Fail only the requests whose results contain something unknown, such as a new member of an `Enum`."""
        valid, invalid = self._codec.decode_results_separately(payload)
        self._on_results(valid)
        for reply in invalid:
            if (session := self._observer.sessions.get(reply.client)) is not None:
                session.end_unreadable(reply.seq, reply.result)

    def _on_results(self, replies: Iterable[OpReply[Any]]) -> None:
        if self._loss:
            replies = [reply for reply in replies if not self._simulate_loss()]
            if not replies:
                return
        self._observer.confirm_leader(self)
        sessions = self._observer.sessions
        for reply in replies:
            session = sessions.get(reply.client)
            if session is not None:
                session.end(reply.seq, reply.result)

    def _decode_events(self, frame: Events[msgspec.Raw]) -> Events[Any] | Changes:
        try:
            return self._codec.decode_events(frame)
        except msgspec.ValidationError as error:
            if self.welcome is None or self.welcome.schema is None:
                raise
            text = f"the client's class cannot hold an event of {frame.topic!r}: {error}"
            return Changes(frame.id, (0, 0), reason="unsupported", text=text)  # Ends only that subscription.

    def _on_reply(self, reply: Any) -> None:
        if type(reply) is Events:
            self._observer.on_events(self, self._decode_events(reply))
        elif type(reply) is Changes:
            self._observer.on_events(self, reply)
        elif type(reply) is MembershipUpdate:
            self._observer.on_members(self, reply)
        elif type(reply) is ProtocolError:
            self.protocol_error = reply.text
            self._abort(ReconnectCause.ERROR, f"{self.address} reported a protocol error: {reply.text}")
        elif not self._has_opened and type(reply) in (Redirect, NoLeader) and reply.seq == 0:
            self._leader_hint = reply
        else:
            self._observer.on_reply(self, reply)

    # Timers. A stall in this process must not be mistaken for an unresponsive node, so:
    # - Each timeout is confirmed one event loop turn later, because timers run before sockets are polled.
    # - A local stall of any length counts as at most one slice of a timeout.

    def _get_dial_duration_s(self) -> float:
        # Other timeouts are fitted to this duration, so an overdue handshake must not raise them without bound.
        allowed_s = min(self._expired_dial_timeouts_s + self._dial_timeout_s, self._timeouts.configured.request_s / 2)
        return min((self._now_ns() - self.dial_started_ns) / NS_PER_S, max(allowed_s, self._dial_timeout_s))

    def _on_dial_tick(self, slices_left: int) -> None:
        if slices_left:
            self._dial_timer = self._io.call_later(
                self._dial_timeout_s / TIMEOUT_SLICES, self._on_dial_tick, slices_left - 1
            )
        else:
            self._dial_timer = self._io.call_later(0, self._confirm_dial_timeout)

    def _confirm_dial_timeout(self) -> None:
        self._dial_timer = None
        timeout_s = self._dial_timeout_s
        if not self._has_connected:
            text = f"{self.address}: connection timed out after {timeout_s:.3g} s"
            self._abort(ReconnectCause.TIMEOUT_DIAL, text, timeout_s)
            return
        text = f"{self.address}: handshake timed out after {timeout_s:.3g} s; "
        text += "the server is overloaded, hung or not a Paxos node"
        self.is_overdue = True
        # A connection on which the node has said nothing may be dead, for example behind a proxy, and waiting for it
        # would block its address. Redialing costs little, because a node starts its newest connections first.
        has_answered = self.principal is not None
        may_continue = has_answered and self._now_ns() - self.dial_started_ns < HANDSHAKE_WAIT_S * NS_PER_S
        if not (may_continue and self._observer.on_slow_handshake(self, text, timeout_s)):
            self._abort(ReconnectCause.TIMEOUT_DIAL, text, timeout_s)
        elif not self.is_closed:  # The observer may have closed the pool.
            self._expired_dial_timeouts_s += timeout_s
            self._dial_timeout_s = max(timeout_s, self._timeouts.dial_s)
            self._on_dial_tick(TIMEOUT_SLICES)

    def _on_write_timeout(self) -> None:
        self._write_timer = self._io.call_later(0, self._confirm_write_timeout)

    def _confirm_write_timeout(self) -> None:
        self._write_timer = None
        timeout_s = self._timeouts.write_s
        remaining_s = timeout_s - (self._now_ns() - self._last_received_ns) / NS_PER_S
        if remaining_s > 0:  # The node is busy but still sending.
            self._write_timer = self._io.call_later(remaining_s, self._on_write_timeout)
            return
        self._abort(ReconnectCause.TIMEOUT_WRITE, f"{self.address}: write timed out after {timeout_s:.3g} s", timeout_s)

    def _check_read_timeout(self) -> None:
        self._read_timer = None
        if self._observer.get_oldest_pending_ns(self) is None:
            return
        read_s = self._timeouts.read_s
        idle_s = self._get_idle_s()
        if self._on_silent is not None and idle_s >= self._stall_s:
            self._read_timer = self._io.call_later(0, self._confirm_silence)
            return
        if self._reports_stalls and idle_s >= self._stall_s:
            self._observer.on_stalled(self)
        remaining_s = read_s - idle_s
        if self.is_paused:  # While writes are blocked, the write timeout applies instead.
            remaining_s = read_s
        elif remaining_s <= 0 and self._now_ns() - self._read_due_ns > read_s / TIMEOUT_SLICES * NS_PER_S:
            remaining_s = read_s / TIMEOUT_SLICES
        if remaining_s > 0:
            self._start_read_timer(remaining_s, idle_s)
        else:
            self._read_timer = self._io.call_later(0, self._confirm_read_timeout)

    @property
    def _reports_stalls(self) -> bool:
        """Whether the cluster replaces a hung leader within half a read timeout, which justifies extra connections."""
        return 4 * self._stall_s <= self._timeouts.configured.read_s

    def _start_read_timer(self, delay_s: float, idle_s: float = 0.0) -> None:
        if (self._reports_stalls or self._on_silent is not None) and idle_s < self._stall_s:
            delay_s = min(delay_s, max(self._stall_s - idle_s, 0.001))
        delay_s = min(delay_s, self._timeouts.configured.read_s)  # An extended timeout may shrink again.
        self._read_due_ns = self._now_ns() + int(delay_s * NS_PER_S)
        self._read_timer = self._io.call_later(delay_s, self._check_read_timeout)

    def _confirm_silence(self) -> None:
        self._read_timer = None
        if self._on_silent is not None:
            self.call_when_silent(self._on_silent)
        if not self.is_closed:
            self._check_read_timeout()

    def _confirm_read_timeout(self) -> None:
        self._read_timer = None
        idle_s = self._get_idle_s()
        if idle_s >= self._timeouts.read_s:
            self._abort(ReconnectCause.TIMEOUT_READ, f"{self.address}: read timed out after {idle_s:.3g} s", idle_s)
        else:
            self._check_read_timeout()

    def _get_idle_s(self) -> float:
        """Return how long no data has arrived while a request was in flight."""
        since_ns = self._observer.get_oldest_pending_ns(self)
        return 0.0 if since_ns is None else (self._now_ns() - max(self._last_received_ns, since_ns)) / NS_PER_S

    # Flushing and teardown

    def _schedule_flush(self) -> None:
        self._is_flush_due = True
        self._flush_call = self._io.call_later(0, self._flush)

    def _flush(self) -> None:
        self._flush_call = None
        self._is_flush_due = False
        standalone = self._standalone
        commands = self._commands
        reads = self._reads
        if self.is_closed or not (standalone or commands or reads):
            return
        self._standalone = []
        self._commands = []
        self._reads = []
        if self._read_timer is None:
            self._start_read_timer(self._timeouts.read_s)
        if self._mismatches:
            commands = [command for command in commands if self._check_schema(command)]
            reads = [read for read in reads if self._check_schema(read)]
        if self._loss:
            standalone = [message for message in standalone if not self._simulate_loss()]
            commands = [command for command in commands if not self._simulate_loss()]
            reads = [read for read in reads if not self._simulate_loss()]
        frames: list[bytes] = []
        for message in standalone:
            self._add_frame(message, frames)
        if commands:
            self._add_frame(RequestBatch(tuple(commands)) if len(commands) > 1 else commands[0], frames)
        if reads:
            self._add_frame(ReadRequestBatch(self._observer.read_staleness_ms, tuple(reads)), frames)
        self._transport.write(b"".join(frames))

    def _check_schema(self, request: Command[Any] | ReadRequest[Any]) -> bool:
        """Return whether the node would understand a request as it is meant, and reject it otherwise."""
        if problem := self._mismatches.get(type(request.op)):
            rejection = RequestRejected(request.client, request.seq, "unsupported", problem)
            self._io.call_later(0, self._observer.on_reply, self, rejection)
        return not problem

    def _add_frame(
        self, message: StandaloneMessage | Command[Any] | RequestBatch[Any] | ReadRequestBatch[Any], frames: list[bytes]
    ) -> None:
        """Append `message` to `frames`, halving batches that do not fit.

        A single request that is too large or cannot be encoded is rejected locally.
        """
        problem = ""
        try:
            payload = self._codec.encode(message)
            if len(payload) > NATIVE_COMMAND_BYTES_MAX:
                problem = f"request must be at most {NATIVE_COMMAND_BYTES_MAX} bytes, got {len(payload)}"
        except (OverflowError, TypeError, ValueError) as error:
            problem = f"cannot encode request: {error}"
        requests: tuple[Any, ...] = (message,)
        if isinstance(message, RequestBatch | ReadRequestBatch):
            requests = message.commands if isinstance(message, RequestBatch) else message.reads
        if not problem and len(requests) <= REQUEST_BATCH_MAX:
            frames.append(encode_frame(payload))
        elif len(requests) > 1:
            middle = len(requests) // 2
            for half in requests[:middle], requests[middle:]:
                if isinstance(message, ReadRequestBatch):
                    self._add_frame(ReadRequestBatch(message.max_staleness_ms, half), frames)
                else:
                    self._add_frame(RequestBatch(half) if len(half) > 1 else half[0], frames)
        elif isinstance(message, Subscribe | Unsubscribe):
            self._io.report_error(ValueError(f"failed to send {message}: {problem}"))
        else:
            rejection = RequestRejected(requests[0].client, requests[0].seq, "invalid", problem)
            self._io.call_later(0, self._observer.on_reply, self, rejection)

    def _simulate_loss(self) -> bool:
        return self._loss > 0 and self._io.rng.random() < self._loss

    def _abort(self, cause: ReconnectCause, text: str, waited_s: float = 0.0) -> None:
        """Abort the socket, discarding buffered data, and notify the observer."""
        assert not self.is_closed
        self.is_closed = True
        self._stop_timers()
        self._transport.abort()
        self._observer.on_lost(self, cause, text, waited_s)

    def _stop_timers(self) -> None:
        for call in (self._dial_timer, self._read_timer, self._write_timer, self._flush_call):
            if call is not None:
                call.cancel()
        self._dial_timer = self._read_timer = self._write_timer = self._flush_call = None
