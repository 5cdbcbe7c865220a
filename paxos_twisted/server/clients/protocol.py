"""The native client protocol on one connection: decoding, validation, replies and backpressure."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple

from paxos_twisted.common.limits import (
    CLIENT_BUFFER_BYTES_MAX,
    CLIENT_READ_REPLY_BYTES_MAX,
    NATIVE_COMMAND_BYTES_MAX,
    SUBSCRIPTION_BUFFER_BYTES,
)
from paxos_twisted.common.sanitize import describe_parse_error
from paxos_twisted.common.types import NO_NODE, ClientId, NodeId
from paxos_twisted.protocol.client import (
    EnableForwarding,
    OpReply,
    OutcomeUnknown,
    ProtocolError,
    ReadRequestBatch,
    Reply,
    ReplyBatch,
    RequestBatch,
    RequestRejected,
    extract_run,
    format_subscription_denial,
    make_rejection_reply,
)
from paxos_twisted.protocol.command import Command, KeyedCommand, Rejection, split_run
from paxos_twisted.protocol.frames import FrameError
from paxos_twisted.server.clients.admission import FRAMES_PER_TURN_MAX, AdmissionController
from paxos_twisted.server.clients.codec import RequestCodec
from paxos_twisted.server.clients.denials import wait_until_current
from paxos_twisted.server.clients.events import EventSource
from paxos_twisted.server.clients.interfaces import (
    CommandRun,
    ReadRun,
    Request,
)
from paxos_twisted.server.clients.metrics import report_application_error
from paxos_twisted.server.clients.pending import PendingRequests
from paxos_twisted.server.net.connections import ConnectionRegistry
from paxos_twisted.server.net.framing import FrameConnection


class Login(NamedTuple):
    """The result of a client's handshake."""

    client: ClientId
    user_id: int
    token: str


class ClientProtocol:
    """Frame handler for a client connection, which can multiplex many sessions. Implements `FrameSource`.

    Args:
        connection: The authenticated connection.
        login: The client's identity.
        codec: The wire format.
        admission: The queue for incoming frames.
        pending: The router of replies.
        subscriptions: The source of events, or None if the application has none.
        connections: The registry that counts rejected connections.
        on_closed: Called with this protocol when the connection is lost.
    """

    def __init__(
        self,
        connection: FrameConnection,
        login: Login,
        *,
        codec: RequestCodec,
        admission: AdmissionController,
        pending: PendingRequests,
        subscriptions: EventSource | None,
        connections: ConnectionRegistry,
        on_closed: Callable[[ClientProtocol], object],
    ) -> None:
        self.connection = connection
        self.user_id = login.user_id
        self.token = login.token
        self.is_closed = False
        self.accepts_batches = False
        """Whether the client has sent a batch, and can therefore decode batched replies."""
        self.uses_forwarding = False
        self._announced_leader = NO_NODE
        self._client_id = login.client
        self._codec = codec
        self._admission = admission
        self._pending = pending
        self._subscriptions = subscriptions
        self._connections = connections
        self._on_closed = on_closed
        self._unparsed_frames: tuple[Iterator[bytes], float] | None = None  # (frames, arrival time)
        self._is_queued = False
        self._is_reading = True
        self._is_blocked = False
        self._checked_bytes_in = 0

    def check_upload_progress(self) -> bool:
        """Return whether a frame is incomplete, and data has arrived since the last call."""
        previous, self._checked_bytes_in = self._checked_bytes_in, self.connection.bytes_in
        return previous != self._checked_bytes_in and self.connection.reader.buffered_bytes > 0

    # FrameHandler

    def on_connection_made(self) -> None:
        """Do nothing, because this handler is installed on an established connection."""

    def on_frames(self, frames: Iterator[bytes]) -> None:
        """Pass requests to admission control, and stop reading if this connection has queued requests."""
        if not self.is_closed:
            self._offer_frames(frames)
        if self._is_queued:
            self._update_flow_control()

    def on_framing_error(self, detail: str) -> None:
        """Report the error and close the connection. Earlier requests are still processed."""
        self._close_with_error(detail)

    def on_blocked(self, is_blocked: bool) -> None:
        """Stop reading requests while the client is not reading its replies."""
        self._is_blocked = is_blocked
        self._update_flow_control()
        if not is_blocked and self._subscriptions is not None:
            self._subscriptions.on_writable(self)

    def on_connection_lost(self) -> None:
        """Drop the connection's queued requests.

        Submitted requests continue. Their replies are discarded unless the client retries on a new connection.
        """
        self.is_closed = True
        self._admission.remove_source(self)
        if self._subscriptions is not None:
            self._subscriptions.remove_subscriber(self)
        self._on_closed(self)

    # FrameSource

    def decode(self, payload: bytes) -> Request | None:
        """Decode a frame. Subscription changes and invalid requests are handled here, and yield None."""
        codec = self._codec
        try:
            message = codec.decode(payload)
            body = extract_run(payload) if type(message) is RequestBatch else payload
        except Exception as error:  # Untrusted input can make the decoder raise anything.
            return self._reject_undecodable(payload, error)
        commands: Sequence[Command[Any]]
        if type(message) is Command or type(message) is KeyedCommand:
            commands = (message,)
        elif type(message) is RequestBatch:
            self.accepts_batches = True
            commands = message.commands
        elif type(message) is ReadRequestBatch:
            if len(message.reads) > 1:
                self.accepts_batches = True
            return ReadRun(message.reads, message.max_staleness_ms, codec.compute_cost(body, message.reads))
        elif type(message) is EnableForwarding:
            self.uses_forwarding = True
            return None
        else:
            self._update_subscription(message)
            return None
        if len(body) > NATIVE_COMMAND_BYTES_MAX:
            return self._drop_oversized(body, commands)
        return CommandRun(body, commands, codec.compute_cost(body, commands))

    def split(self, payload: bytes, request: CommandRun | ReadRun) -> list[tuple[bytes, int]]:
        """Divide an expensive frame into (frame, cost) parts."""
        return self._codec.split(payload, request)

    def fail(self, detail: str) -> None:
        """Report a protocol error, close the connection and ignore its remaining requests."""
        self.is_closed = True
        self._close_with_error(detail)

    def set_queued(self, is_queued: bool) -> None:
        """Record whether this connection has requests in the fair queue.

        Reading is paused lazily, when more data arrives. Most clients send nothing until they get a reply, and pausing
        and resuming costs about a quarter as much as a request.
        """
        self._is_queued = is_queued
        if is_queued:
            return
        if self._unparsed_frames is not None and not self.is_closed:
            unparsed_frames, self._unparsed_frames = self._unparsed_frames, None
            try:
                self._offer_frames(*unparsed_frames)
            except FrameError as error:
                self.on_framing_error(str(error))
        self._update_flow_control()

    def send_batch(self, replies: Sequence[OpReply[Any]], *, are_reads: bool = False) -> None:
        """Queue replies for the end of this turn, in one frame if possible."""
        connection = self.connection
        if len(replies) > 1:
            try:
                payload = self._codec.encode(ReplyBatch(tuple(replies)))
            except Exception:  # Sending the replies one at a time finds the one that is at fault.
                payload = b""
            if payload and connection.pending_bytes + len(payload) <= CLIENT_READ_REPLY_BYTES_MAX:
                connection.send(payload)
                return
        for reply in replies:
            self.send(reply, is_read=are_reads)

    def send(self, reply: Reply, *, is_read: bool = False) -> Reply:
        """Queue a reply for the end of this turn.

        Returns:
            The reply that was queued. A read result is replaced by a rejection if too much output is pending.
        """
        connection = self.connection
        if connection.pending_bytes > CLIENT_READ_REPLY_BYTES_MAX:
            connection.write_pending()  # The backlog may be only this turn's output rather than a slow client.
            if connection.pending_bytes > CLIENT_BUFFER_BYTES_MAX:
                self._connections.record_rejection("client", "slow", f"{connection.address} is not reading its replies")
                connection.abort()
            elif connection.pending_bytes > CLIENT_READ_REPLY_BYTES_MAX and is_read and type(reply) is OpReply:
                # A read has no side effects, so the client can safely retry it.
                detail = f"reply buffer is full ({connection.pending_bytes} bytes unread)"
                reply = RequestRejected(reply.client, reply.seq, "overloaded", detail)
        try:
            payload = self._codec.encode(reply)
        except Exception as error:  # A result can contain anything. It must not stop each node that the client tries.
            report_application_error(self._pending.metrics, error, reply)
            detail = f"the result cannot be encoded ({type(error).__name__})"
            if is_read:
                reply = make_rejection_reply(reply.client, reply.seq, Rejection("failed", detail=detail))
            else:  # The command has been applied, so it must not be reported as rejected.
                reply = OutcomeUnknown(reply.client, reply.seq, detail)
            payload = self._codec.encode(reply)
        connection.send(payload)
        return reply

    def announce_leader(self, leader: NodeId) -> None:
        """Send the address of the leader, unless it is this node or has been announced already."""
        previous, self._announced_leader = self._announced_leader, leader
        if leader not in (previous, self._admission.availability.node):
            self.send(self._admission.availability.make_redirect(leader, self._client_id, 0))

    def mark_active(self) -> None:
        """Mark the connection as the most recently active in its pool."""
        connection = self.connection
        if connection.pool is not None:
            connection.pool.move_to_end(connection)

    # Subscriber

    @property
    def is_blocked(self) -> bool:
        """Whether the transport is applying backpressure."""
        return self._is_blocked

    @property
    def buffer_space_bytes(self) -> int:
        """The number of event bytes that can still be sent in this turn."""
        return SUBSCRIPTION_BUFFER_BYTES - self.connection.pending_bytes

    def send_events(self, payload: bytes) -> None:
        """Queue a frame of events for the end of this turn."""
        self.mark_active()
        self.connection.send(payload)

    def write_pending(self) -> None:
        """Write the queued frames now."""
        self.connection.write_pending()

    def on_no_leader(self) -> None:
        """Notify the client that this node has lost its leader."""
        reply = self._admission.availability.make_redirect(NO_NODE, self._client_id, 0)
        self.connection.send(self._codec.encode(reply))

    # Internal helpers

    def _offer_frames(self, frames: Iterator[bytes], received_at: float | None = None) -> None:
        """Pass frames to admission control, and keep those that must wait until this connection's queue drains."""
        count = self._admission.on_frames(self, frames, received_at)
        if count == FRAMES_PER_TURN_MAX:
            self._unparsed_frames = frames, self._admission.arrival_time if received_at is None else received_at
        if count:
            self.mark_active()

    def _reject_undecodable(self, payload: bytes, error: Exception) -> Request | None:
        """Reject a frame's unsupported calls and return its other calls. Anything else is a protocol error."""
        unsupported, remainder = self._codec.remove_unsupported_calls(payload)
        if not unsupported:
            self.fail(
                f"invalid request for application {self._codec.application_name!r}: {describe_parse_error(error)}"
            )
            return None
        for call, rejection in unsupported:
            self.send(make_rejection_reply(call.client, call.seq, rejection))
        return self.decode(remainder) if remainder else None

    def _check_size(self, encoded: bytes, call: Command[Any]) -> bool:
        """Return whether a call fits in a log entry, and reject it otherwise."""
        if len(encoded) <= NATIVE_COMMAND_BYTES_MAX:
            return True
        detail = f"request is too large: {len(encoded)} bytes (limit {NATIVE_COMMAND_BYTES_MAX})"
        self._pending.reject(self, RequestRejected(call.client, call.seq, "invalid", detail))
        return False

    def _drop_oversized(self, body: bytes, commands: Sequence[Command[Any]]) -> CommandRun | None:
        """Reject oversized commands, and return the others, if any."""
        pairs = zip(split_run(body, len(commands)), commands, strict=True)
        accepted = [(encoded, command) for encoded, command in pairs if self._check_size(encoded, command)]
        if self.is_closed or not accepted:
            return None
        body = b"".join(encoded for encoded, _ in accepted)
        commands = [command for _, command in accepted]
        return CommandRun(body, commands, self._codec.compute_cost(body, commands))

    def _update_subscription(self, message: Any) -> None:
        """Start or end a subscription or a watch. The codec accepts only the kind that the application has."""
        assert self._subscriptions is not None
        if self._admission.availability.is_removed():
            self.is_closed = True
            self.connection.finish()  # The client reconnects to another node.
            return
        if not self._subscriptions.is_permitted(self.user_id, message):
            # This node may not have applied the grant yet, so the denial waits until its state is current.
            self.is_closed = True
            deny = partial(self._deny_subscription, message)
            wait_until_current(self.connection, self._admission.availability, self._connections.clock, deny)
            return
        error = self._subscriptions.handle_request(self, message)
        if error is not None:
            self.fail(error)

    def _deny_subscription(self, message: Any, is_current: bool) -> None:
        assert self._subscriptions is not None
        if is_current and not self._subscriptions.is_permitted(self.user_id, message):
            self._close_with_error(format_subscription_denial(message.topic), "permission denied: cannot subscribe")
        else:
            self.connection.finish()  # The client reconnects and tries again.

    def _close_with_error(self, detail: str, log_text: str = "") -> None:
        self._connections.record_rejection("client", "frame", f"{self.connection.address}: {log_text or detail}")
        self.connection.finish(self._codec.encode(ProtocolError(detail)))

    def _update_flow_control(self) -> None:
        should_read = not (self._is_queued or self._is_blocked)
        if should_read is not self._is_reading:
            self._is_reading = should_read
            if should_read:
                self.connection.resume_reading()
            else:
                self.connection.pause_reading()
