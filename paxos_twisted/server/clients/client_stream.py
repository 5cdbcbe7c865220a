"""Per-connection client state: sessions, pending requests, replies and flow control."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

from paxos_twisted.common.limits import (
    CLIENT_ANSWERS_BYTES_MAX,
    CLIENT_BUFFER_BYTES_MAX,
    FEED_BUFFER_BYTES,
    SESSIONS_PER_CONNECTION_MAX,
)
from paxos_twisted.common.types import ClientId
from paxos_twisted.protocol.client import (
    Answer,
    AnswerBundle,
    Follow,
    NoLeader,
    ProtocolError,
    Refused,
    Reply,
    Unfollow,
)
from paxos_twisted.protocol.frames import FrameError
from paxos_twisted.protocol.handshake import ClientHello
from paxos_twisted.server.framing import FrameConnection
from paxos_twisted.statemachine.users import user_of

if TYPE_CHECKING:
    from paxos_twisted.server.clients.port import ClientPort

RETRY_AFTER_MS: Final = 10
"""Retry delay suggested to clients when there is no leader. It is about the duration of an election."""


class Arrival:
    """The operation name and arrival time of a request, shared within a turn to batch metric updates."""

    __slots__ = ("done", "is_reread", "operation", "time")

    def __init__(self, operation: str, time: float, *, is_reread: bool = False) -> None:
        self.operation = operation
        self.time = time
        self.is_reread = is_reread
        """Whether the requests are read-only, so that their results are not cached and a retry executes again."""
        self.done = 0
        """Number of successful replies that have not been added to the metrics yet."""


class Caller:
    """A client session that is connected to this node."""

    __slots__ = ("open", "stream")

    def __init__(self, stream: "ClientStream") -> None:
        self.stream = stream
        """The connection that carried the session's latest request."""
        self.open: dict[int, Arrival] = {}
        """The requests that await a reply, by sequence number."""


class ClientStream:
    """Frame handler for a client connection, which can multiplex many sessions."""

    def __init__(self, port: "ClientPort", connection: FrameConnection, hello: ClientHello, user: int) -> None:
        self.connection = connection
        self.user = user
        """The authenticated user. The connection may carry only this user's sessions."""
        self.token = hello.token
        self.is_over = False
        """Whether the connection has failed or closed, in which case its remaining requests are ignored."""
        self.bundles = False
        """Whether the client has sent a batch, and can therefore decode batched replies."""
        self.clients: set[int] = set()
        """The sessions that have sent requests on this connection."""
        self.answers: list[Answer[Any]] = []
        """Replies to be sent by `flush_replies`."""
        self.unread: tuple[Iterator[bytes], float] | None = None
        """Frames to parse when this connection's queue has drained, and their arrival time."""
        self._port = port
        self._client = hello.client
        self._is_waiting = False
        self._is_reading = True
        self._is_blocked = False

    # FrameHandler

    def on_made(self) -> None:
        """Do nothing, because this handler is installed on an established connection."""

    def on_frames(self, frames: Iterator[bytes]) -> None:
        """Pass requests to admission control, and stop reading if this connection has queued requests."""
        self._port.arrivals.on_frames(self, frames)
        if self._is_waiting:
            self._read_or_not()

    def on_bad_stream(self, text: str) -> None:
        """Report the error and close the connection. Earlier requests are still processed."""
        self._say_what_is_wrong(text)

    def on_blocked(self, is_blocked: bool) -> None:
        """Stop reading requests while the client is not reading its replies."""
        self._is_blocked = is_blocked
        self._read_or_not()
        if not is_blocked and self._port.feeds is not None:
            self._port.feeds.on_writable(self)

    def on_lost(self) -> None:
        """Drop the connection's queued requests.

        Submitted requests continue. Their replies are discarded unless the client retries on a new connection.
        """
        self.is_over = True
        self._port.forget(self)

    # Called by the client port

    def speak_for(self, client: int) -> Caller | None:
        """Route a session's replies to this connection.

        Returns:
            The session, or None if it belongs to another user or exceeds the session limit. In both cases the
            connection is closed.
        """
        if user_of(client) != self.user:
            self.fail(f"session {client} belongs to another user")
            return None
        if client not in self.clients and len(self.clients) >= SESSIONS_PER_CONNECTION_MAX:
            self.fail(f"a connection speaks for at most {SESSIONS_PER_CONNECTION_MAX} clients")
            return None
        self.clients.add(client)
        callers, key = self._port.callers, client ^ self._port.mask
        caller = callers.get(key)
        if caller is None:
            caller = callers[key] = Caller(self)
        caller.stream = self
        return caller

    def follow(self, message: Follow | Unfollow) -> None:
        """Subscribe to or unsubscribe from a topic."""
        assert self._port.feeds is not None
        if self._port.has_left():
            self.is_over = True
            self.connection.finish()  # The client reconnects to another node.
            return
        if not self.may_follow(message.topic):
            self.fail(f"you may not follow {message.topic!r}")
            return
        trouble = self._port.feeds.take(self, message)
        if trouble is not None:
            self.fail(trouble)

    def may_follow(self, topic: str) -> bool:
        """Return whether the user has permission to subscribe to `topic`."""
        port = self._port
        try:
            return not self.user or port.users.may(self.user, port.application.needs_to_follow(topic))
        except Exception as error:
            port.on_failure(error, topic)
            return False

    def fail(self, text: str) -> None:
        """Report a protocol error, close the connection and ignore its remaining requests."""
        self.is_over = True
        self._say_what_is_wrong(text)

    def wait(self, is_waiting: bool) -> None:
        """Record whether this connection has requests in the fair queue.

        Reading is paused lazily, when more data arrives. Most clients send nothing until they get a reply, and pausing
        and resuming costs about a quarter as much as a request.
        """
        self._is_waiting = is_waiting
        if is_waiting:
            return
        if self.unread is not None and not self.is_over:
            unread, self.unread = self.unread, None
            try:
                self._port.arrivals.on_frames(self, *unread)
            except FrameError as error:
                self.on_bad_stream(str(error))
        self._read_or_not()

    def send_answers(self, *, are_reads: bool = False) -> None:
        """Queue the buffered replies for the end of this turn, in one frame if possible."""
        answers, self.answers = self.answers, []
        connection = self.connection
        if self.bundles and len(answers) > 1:
            payload = self._port.encode(AnswerBundle(tuple(answers)))
            if connection.out_bytes + len(payload) <= CLIENT_ANSWERS_BYTES_MAX:
                connection.send(payload)
                return
        for answer in answers:
            self.send(answer, is_reread=are_reads)

    def send(self, reply: Reply, *, is_reread: bool = False) -> Reply:
        """Queue a reply for the end of this turn.

        Returns:
            The reply that was queued. A read result is replaced by a rejection if too much output is pending.
        """
        connection, port = self.connection, self._port
        if connection.out_bytes > CLIENT_ANSWERS_BYTES_MAX:
            connection.push()  # The backlog may be only this turn's output rather than a slow client.
            if connection.out_bytes > CLIENT_BUFFER_BYTES_MAX:
                port.connections.count("client", "slow", f"{connection.address} does not read its answers")
                connection.abort()
            elif connection.out_bytes > CLIENT_ANSWERS_BYTES_MAX and is_reread and type(reply) is Answer:
                # A read has no side effects, so the client can safely retry it.
                text = f"{connection.out_bytes} bytes of answers wait to be read"
                reply = Refused(reply.client, reply.seq, "overloaded", text)
        connection.send(port.encode(reply))
        return reply

    def is_used(self) -> None:
        """Mark the connection as the most recently active in its pool."""
        connection = self.connection
        if connection.places is not None:
            connection.places.move_to_end(connection)

    # Subscriber

    @property
    def is_blocked(self) -> bool:
        """Whether the transport is applying backpressure."""
        return self._is_blocked

    @property
    def room_bytes(self) -> int:
        """The number of event bytes that can still be sent in this turn."""
        return FEED_BUFFER_BYTES - self.connection.out_bytes

    def send_events(self, payload: bytes) -> None:
        """Queue a frame of events for the end of this turn."""
        self.is_used()
        self.connection.send(payload)

    def on_no_leader(self) -> None:
        """Notify the client that this node has lost its leader."""
        text = f"node {self._port.local.node} knows no leader now"
        reply = NoLeader(ClientId(self._client), 0, RETRY_AFTER_MS, text)
        self.connection.send(self._port.encode(reply))

    # Internal helpers

    def _say_what_is_wrong(self, text: str) -> None:
        self._port.connections.count("client", "frame", f"{self.connection.address}: {text}")
        self.connection.finish(self._port.encode(ProtocolError(text)))

    def _read_or_not(self) -> None:
        should_read = not (self._is_waiting or self._is_blocked)
        if should_read is not self._is_reading:
            self._is_reading = should_read
            if should_read:
                self.connection.resume_reading()
            else:
                self.connection.pause_reading()
