"""Per-connection client state: sessions, pending requests, replies and flow control."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

from paxos_twisted.common.limits import (
    CLIENT_BUFFER_BYTES_MAX,
    CLIENT_READ_REPLY_BYTES_MAX,
    SESSIONS_PER_CONNECTION_MAX,
    SUBSCRIPTION_BUFFER_BYTES,
)
from paxos_twisted.common.types import ClientId
from paxos_twisted.protocol.client import (
    NoLeader,
    OpReply,
    ProtocolError,
    Reply,
    ReplyBatch,
    RequestRejected,
    Subscribe,
    Unsubscribe,
)
from paxos_twisted.protocol.frames import FrameError
from paxos_twisted.protocol.handshake import ClientHello
from paxos_twisted.server.framing import FrameConnection
from paxos_twisted.statemachine.users import extract_user_id

if TYPE_CHECKING:
    from paxos_twisted.server.clients.port import ClientPort

RETRY_AFTER_MS: Final = 10
"""Retry delay suggested to clients when there is no leader. It is about the duration of an election."""


class ArrivalInfo:
    """The operation name and arrival time of a request, shared within a turn to batch metric updates."""

    __slots__ = ("completed_count", "is_read", "operation", "received_at")

    def __init__(self, operation: str, received_at: float, *, is_read: bool = False) -> None:
        self.operation = operation
        self.received_at = received_at
        self.is_read = is_read
        """Whether the requests are read-only, so that their results are not cached and a retry executes again."""
        self.completed_count = 0
        """Number of successful replies that have not been added to the metrics yet."""


class ConnectedSession:
    """A client session that is connected to this node."""

    __slots__ = ("pending", "stream")

    def __init__(self, stream: "ClientStream") -> None:
        self.stream = stream
        """The connection that carried the session's latest request."""
        self.pending: dict[int, ArrivalInfo] = {}
        """The requests that await a reply, by sequence number."""


class ClientStream:
    """Frame handler for a client connection, which can multiplex many sessions."""

    def __init__(self, port: "ClientPort", connection: FrameConnection, hello: ClientHello, user_id: int) -> None:
        self.connection = connection
        self.user_id = user_id
        """The authenticated user. The connection may carry only this user's sessions."""
        self.token = hello.token
        self.is_closed = False
        """Whether the connection has failed or closed, in which case its remaining requests are ignored."""
        self.accepts_batches = False
        """Whether the client has sent a batch, and can therefore decode batched replies."""
        self.client_ids: set[int] = set()
        """The sessions that have sent requests on this connection."""
        self.buffered_replies: list[OpReply[Any]] = []
        """Replies to be sent by `flush_replies`."""
        self.unparsed_frames: tuple[Iterator[bytes], float] | None = None
        """Frames to parse when this connection's queue has drained, and their arrival time."""
        self._port = port
        self._client_id = hello.client
        self._is_queued = False
        self._is_reading = True
        self._is_blocked = False

    # FrameHandler

    def on_connection_made(self) -> None:
        """Do nothing, because this handler is installed on an established connection."""

    def on_frames(self, frames: Iterator[bytes]) -> None:
        """Pass requests to admission control, and stop reading if this connection has queued requests."""
        self._port.admission.on_frames(self, frames)
        if self._is_queued:
            self._update_flow_control()

    def on_framing_error(self, detail: str) -> None:
        """Report the error and close the connection. Earlier requests are still processed."""
        self._close_with_error(detail)

    def on_blocked(self, is_blocked: bool) -> None:
        """Stop reading requests while the client is not reading its replies."""
        self._is_blocked = is_blocked
        self._update_flow_control()
        if not is_blocked and self._port.subscriptions is not None:
            self._port.subscriptions.on_writable(self)

    def on_connection_lost(self) -> None:
        """Drop the connection's queued requests.

        Submitted requests continue. Their replies are discarded unless the client retries on a new connection.
        """
        self.is_closed = True
        self._port.remove_stream(self)

    # Called by the client port

    def attach_session(self, client: int) -> ConnectedSession | None:
        """Route a session's replies to this connection.

        Returns:
            The session, or None if it belongs to another user or exceeds the session limit. In both cases the
            connection is closed.
        """
        if extract_user_id(client) != self.user_id:
            self.fail(f"session {client} belongs to another user")
            return None
        if client not in self.client_ids and len(self.client_ids) >= SESSIONS_PER_CONNECTION_MAX:
            self.fail(f"too many sessions on one connection (limit {SESSIONS_PER_CONNECTION_MAX})")
            return None
        self.client_ids.add(client)
        sessions, key = self._port.sessions, client ^ self._port.hash_mask
        session = sessions.get(key)
        if session is None:
            session = sessions[key] = ConnectedSession(self)
        session.stream = self
        return session

    def update_subscription(self, message: Subscribe | Unsubscribe) -> None:
        """Subscribe to or unsubscribe from a topic."""
        assert self._port.subscriptions is not None
        if self._port.is_removed():
            self.is_closed = True
            self.connection.finish()  # The client reconnects to another node.
            return
        if not self.can_subscribe(message.topic):
            self.fail(f"permission denied: cannot subscribe to {message.topic!r}")
            return
        error = self._port.subscriptions.handle_request(self, message)
        if error is not None:
            self.fail(error)

    def can_subscribe(self, topic: str) -> bool:
        """Return whether the user has permission to subscribe to `topic`."""
        port = self._port
        try:
            return not self.user_id or port.users.has_permission(
                self.user_id, port.application.subscribe_permissions(topic)
            )
        except Exception as error:
            port.on_application_error(error, topic)
            return False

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
        if self.unparsed_frames is not None and not self.is_closed:
            unparsed_frames, self.unparsed_frames = self.unparsed_frames, None
            try:
                self._port.admission.on_frames(self, *unparsed_frames)
            except FrameError as error:
                self.on_framing_error(str(error))
        self._update_flow_control()

    def flush_replies(self, *, are_reads: bool = False) -> None:
        """Queue the buffered replies for the end of this turn, in one frame if possible."""
        buffered_replies, self.buffered_replies = self.buffered_replies, []
        connection = self.connection
        if self.accepts_batches and len(buffered_replies) > 1:
            payload = self._port.encode(ReplyBatch(tuple(buffered_replies)))
            if connection.pending_bytes + len(payload) <= CLIENT_READ_REPLY_BYTES_MAX:
                connection.send(payload)
                return
        for reply in buffered_replies:
            self.send(reply, is_read=are_reads)

    def send(self, reply: Reply, *, is_read: bool = False) -> Reply:
        """Queue a reply for the end of this turn.

        Returns:
            The reply that was queued. A read result is replaced by a rejection if too much output is pending.
        """
        connection, port = self.connection, self._port
        if connection.pending_bytes > CLIENT_READ_REPLY_BYTES_MAX:
            connection.write_pending()  # The backlog may be only this turn's output rather than a slow client.
            if connection.pending_bytes > CLIENT_BUFFER_BYTES_MAX:
                port.connections.record_rejection("client", "slow", f"{connection.address} is not reading its replies")
                connection.abort()
            elif connection.pending_bytes > CLIENT_READ_REPLY_BYTES_MAX and is_read and type(reply) is OpReply:
                # A read has no side effects, so the client can safely retry it.
                detail = f"reply buffer is full ({connection.pending_bytes} bytes unread)"
                reply = RequestRejected(reply.client, reply.seq, "overloaded", detail)
        connection.send(port.encode(reply))
        return reply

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

    def on_no_leader(self) -> None:
        """Notify the client that this node has lost its leader."""
        detail = f"node {self._port.local_node.node} has no leader"
        reply = NoLeader(ClientId(self._client_id), 0, RETRY_AFTER_MS, detail)
        self.connection.send(self._port.encode(reply))

    # Internal helpers

    def _close_with_error(self, detail: str) -> None:
        self._port.connections.record_rejection("client", "frame", f"{self.connection.address}: {detail}")
        self.connection.finish(self._port.encode(ProtocolError(detail)))

    def _update_flow_control(self) -> None:
        should_read = not (self._is_queued or self._is_blocked)
        if should_read is not self._is_reading:
            self._is_reading = should_read
            if should_read:
                self.connection.resume_reading()
            else:
                self.connection.pause_reading()
