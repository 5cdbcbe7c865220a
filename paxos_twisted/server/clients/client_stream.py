"""A client's connection: what it has asked, and how its answers leave."""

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
"""What a client is told to wait when nobody leads: about as long as an election takes."""


class Arrival:
    """When requests for an operation came. All those of one turn share it, so that they are counted together."""

    __slots__ = ("done", "is_reread", "operation", "time")

    def __init__(self, operation: str, time: float, *, is_reread: bool = False) -> None:
        self.operation = operation
        self.time = time
        self.is_reread = is_reread
        """They only read, and nobody keeps their outcome."""
        self.done = 0
        """How many of them `ClientPort.answer` has answered and not yet counted."""


class Caller:
    """A client session, as this node knows it."""

    __slots__ = ("open", "stream")

    def __init__(self, stream: "ClientStream") -> None:
        self.stream = stream
        """Where it last sent a request."""
        self.open: dict[int, Arrival] = {}
        """Its requests without a reply, by seq."""


class ClientStream:
    """The role of a connection of a client, or of a program that speaks for many clients."""

    def __init__(self, port: "ClientPort", connection: FrameConnection, hello: ClientHello, user: int) -> None:
        self.connection = connection
        self.user = user
        """The number of whoever has connected: it speaks for his sessions only."""
        self.token = hello.token
        self.is_over = False
        """It has broken the protocol, or is lost: what else came from it does not count."""
        self.bundles = False
        """It sends several requests in a frame, so it may get several answers in one."""
        self.clients: set[int] = set()
        """Those whose requests came over this connection."""
        self.answers: list[Answer[Any]] = []
        """Gathered by `ClientPort.answer`."""
        self.unread: tuple[Iterator[bytes], float] | None = None
        """Frames that are looked at when those before them were taken, and when they came."""
        self._port = port
        self._client = hello.client
        self._is_waiting = False
        self._is_reading = True
        self._is_blocked = False

    # What the connection calls

    def on_made(self) -> None:
        """The connection was made before it had this role."""

    def on_frames(self, frames: Iterator[bytes]) -> None:
        """Take requests. If they have to wait behind others of this connection, it is not read any further."""
        self._port.arrivals.on_frames(self, frames)
        if self._is_waiting:
            self._read_or_not()

    def on_bad_stream(self, text: str) -> None:
        """Say so and close. What came before it counts."""
        self._say_what_is_wrong(text)

    def on_blocked(self, is_blocked: bool) -> None:
        """A client that does not read its replies is not read either."""
        self._is_blocked = is_blocked
        self._read_or_not()
        if not is_blocked and self._port.feeds is not None:
            self._port.feeds.on_writable(self)

    def on_lost(self) -> None:
        """Requests that stand in line are dropped. Those that were taken go on; their replies go nowhere, or to where
        the client asks again."""
        self.is_over = True
        self._port.forget(self)

    # What the port calls

    def speak_for(self, client: int) -> Caller | None:
        """A client's replies go here from now on. None: it belongs to somebody else, or too many do, and the connection
        is closed."""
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
        """Follow a topic, or do so no more."""
        assert self._port.feeds is not None
        if self._port.has_left():
            self.is_over = True
            self.connection.finish()  # it asks another node
            return
        if not self.may_follow(message.topic):
            self.fail(f"you may not follow {message.topic!r}")
            return
        trouble = self._port.feeds.take(self, message)
        if trouble is not None:
            self.fail(trouble)

    def may_follow(self, topic: str) -> bool:
        """Whether the user has the right to read it."""
        port = self._port
        try:
            return not self.user or port.users.may(self.user, port.application.needs_to_follow(topic))
        except Exception as error:
            port.on_failure(error, topic)
            return False

    def fail(self, text: str) -> None:
        """Say what is wrong with what came, and close."""
        self.is_over = True
        self._say_what_is_wrong(text)

    def wait(self, is_waiting: bool) -> None:
        """Requests of this connection stand in line (or do so no more).

        It is still read, once. Most clients send nothing until they are answered, and to stop reading and begin again
        would cost as much as a quarter of their request.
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
        """Send the answers that were gathered, at the end of this turn."""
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
        """Send one reply at the end of this turn. Returns what was sent: maybe not the answer, if it is that of a read
        that may come again."""
        connection, port = self.connection, self._port
        if connection.out_bytes > CLIENT_ANSWERS_BYTES_MAX:
            connection.push()  # much may have gathered in this turn without any fault of the client
            if connection.out_bytes > CLIENT_BUFFER_BYTES_MAX:
                port.connections.count("client", "slow", f"{connection.address} does not read its answers")
                connection.abort()
            elif connection.out_bytes > CLIENT_ANSWERS_BYTES_MAX and is_reread and type(reply) is Answer:
                # It asked for much at once. A read has changed nothing: it may come again as if it had not been.
                text = f"{connection.out_bytes} bytes of answers wait to be read"
                reply = Refused(reply.client, reply.seq, "overloaded", text)
        connection.send(port.encode(reply))
        return reply

    def is_used(self) -> None:
        """Something came, or is told to who follows: others are silent for longer."""
        connection = self.connection
        if connection.places is not None:
            connection.places.move_to_end(connection)

    # What the feeds call

    @property
    def is_blocked(self) -> bool:
        """The client does not read."""
        return self._is_blocked

    @property
    def room_bytes(self) -> int:
        """How many more bytes of events may be sent in this turn."""
        return FEED_BUFFER_BYTES - self.connection.out_bytes

    def send_events(self, payload: bytes) -> None:
        """Send one frame at the end of this turn."""
        self.is_used()
        self.connection.send(payload)

    def on_no_leader(self) -> None:
        """Say that this node knows no leader any more."""
        text = f"node {self._port.local.node} knows no leader now"
        reply = NoLeader(ClientId(self._client), 0, RETRY_AFTER_MS, text)
        self.connection.send(self._port.encode(reply))

    # Inside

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
