"""A connection to one node, with handshake, framing and separate dial, read and write timeouts."""

from collections.abc import Callable, Container, Iterable, Mapping
from typing import Any, Final
from typing import Protocol as Interface

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionDone
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.logger import Logger
from twisted.python.failure import Failure

from paxos_twisted.common.address import Address
from paxos_twisted.common.limits import BUNDLE_MAX, COMMAND_BYTES_MAX, REPLY_FRAME_BYTES_MAX
from paxos_twisted.common.principal import Who
from paxos_twisted.protocol.client import (
    Answer,
    AnswerBundle,
    Answers,
    Bundle,
    Events,
    Follow,
    Members,
    NoLeader,
    ProtocolError,
    Read,
    Reads,
    Redirect,
    Refused,
    Unfollow,
    Unknown,
)
from paxos_twisted.protocol.command import Command, Series
from paxos_twisted.protocol.frames import FrameError, FrameReader, frame
from paxos_twisted.protocol.handshake import (
    PROTOCOL_VERSION,
    ClientGreeting,
    ClientHello,
    ClientWelcome,
    Rejected,
    UserWelcome,
)
from paxos_twisted.transport.dial import why
from paxos_twisted.transport.interfaces import Clock, DelayedCall, Endpoint
from paxos_twisted.transport.tls import TlsError
from paxos_twisted_client.codec import Codec
from paxos_twisted_client.timeouts import Patience

REDIRECT: Final = "redirect"
TIMEOUT_DIAL: Final = "timeout_dial"
TIMEOUT_READ: Final = "timeout_read"
TIMEOUT_WRITE: Final = "timeout_write"
CLOSED: Final = "closed"
ERROR: Final = "error"
NO_LEADER: Final = "no_leader"

CAUSES: Final = (REDIRECT, TIMEOUT_DIAL, TIMEOUT_READ, TIMEOUT_WRITE, CLOSED, ERROR, NO_LEADER)
"""The reasons for which a client switches to another node."""

TIMEOUTS: Final = frozenset({TIMEOUT_DIAL, TIMEOUT_READ, TIMEOUT_WRITE})

_log = Logger()
_greeting = msgspec.msgpack.Decoder(ClientGreeting)
NS: Final = 1_000_000_000

Lone = Series[Any] | Follow | Unfollow
"""A message that is sent in its own frame, unlike commands and reads, which are batched."""

CLOSE_S: Final = 1.0
"""Time allowed for buffered data to drain before a closing connection is aborted."""

SLICES: Final = 4
"""The number of slices in a timeout. A stall in this process consumes only one slice of the dial timeout."""


class Answered(Interface):
    """The part of a session to which a connection delivers results."""

    def end(self, seq: int, result: Any) -> None:
        """Complete request `seq` with the application's result."""
        ...


class Owner(Interface):
    """The receiver of a connection's events, normally the `Pool`."""

    @property
    def sessions(self) -> Mapping[int, Answered]:
        """The open sessions, by client ID."""
        ...

    @property
    def reads_age_ms(self) -> int:
        """The staleness bound to send with reads that bypass the log."""
        ...

    def on_open(self, connection: "NodeConnection", word: Redirect | NoLeader | None) -> None:
        """Handle a completed handshake.

        Args:
            connection: The connection that opened.
            leader_hint: The notice that arrived with the handshake if the node is not the leader, or None.
        """
        ...

    def settle(self, connection: "NodeConnection") -> None:
        """Record that the node is serving requests. This is called before its results are delivered."""
        ...

    def on_reply(self, connection: "NodeConnection", reply: Refused | Redirect | NoLeader | Unknown) -> None:
        """Handle a reply that carries no result."""
        ...

    def on_events(self, connection: "NodeConnection", events: Events[Any]) -> None:
        """Handle events for a subscribed topic."""
        ...

    def on_members(self, connection: "NodeConnection", members: Members) -> None:
        """Handle a membership update."""
        ...

    def on_writable(self, connection: "NodeConnection") -> None:
        """Resume sending after the transport's write buffer has drained."""
        ...

    def waits_since_ns(self, connection: "NodeConnection") -> int | None:
        """Return the send time of the oldest request in flight on `connection`, or None if there is none."""
        ...

    def on_lost(self, connection: "NodeConnection", cause: str, text: str, waited_s: float) -> None:
        """Handle a failed dial or a lost connection. This is called at most once, and never after `close`.

        Args:
            connection: The connection that failed.
            cause: One of `RECONNECT_CAUSES`.
            text: A human-readable description.
            waited_s: The time spent waiting for a timeout, or 0 for other causes.
        """
        ...


class NodeConnection(Protocol):
    """A single-use connection to a node.

    Messages sent during one reactor turn are coalesced into one write. The connection registers as its transport's push
    producer to receive backpressure.
    """

    transport: Any

    def __init__(
        self,
        reactor: Clock,
        address: Address,
        owner: Owner,
        *,
        codec: Codec,
        hello: ClientHello,
        patience: Patience,
        now_ns: Callable[[], int],
        loses: Callable[[], bool] | None = None,
    ) -> None:
        """Create a connection without dialing.

        Args:
            reactor: The scheduler for timers.
            address: The node's address.
            observer: The receiver of replies and connection events.
            codec: The application's codec.
            hello: The handshake message to send.
            timeouts: The dial, read and write timeouts.
            now_ns: A monotonic clock in nanoseconds.
            should_drop: For tests. Called for each message in either direction to decide whether to discard it.
        """
        self.address = address
        self.welcome: ClientWelcome | None = None
        self.rejected: Rejected | None = None
        self.birth = -1
        """The node's last applied slot at the time of the handshake, which becomes the start slot of new sessions."""
        self.window = 0
        """The maximum number of requests that each session may have in flight on this node."""
        self.takes_reads = False
        """Whether the node serves reads without writing them to the log."""
        self.user = 0
        """The ID of the user that the node authenticated."""
        self.is_paused = False
        self.is_over = False  # Once set, the observer gets no more callbacks.
        self._reactor = reactor
        self._owner = owner
        self._codec = codec
        self._hello = hello
        self._patience = patience
        self._now_ns = now_ns
        self._loses = loses
        self._reader = FrameReader(REPLY_FRAME_BYTES_MAX)
        self._alone: list[Lone] = []  # Queued for the next flush, one frame each.
        self._commands: list[Command[Any]] = []  # Queued for the next flush, batched.
        self._reads: list[Read[Any]] = []  # Queued reads that bypass the log, batched.
        self._is_flush_due = False  # A flush will run at the end of this turn or of `dataReceived`.
        self._flush_call: DelayedCall | None = None
        self._dialing: Deferred[Any] | None = None
        self._dial_timer: DelayedCall | None = None
        self._read_timer: DelayedCall | None = None
        self._write_timer: DelayedCall | None = None
        self._heard_ns = 0
        self._reassured_until_ns = 0  # Expiry time of the last busy keepalive.
        self._read_due_ns = 0  # Scheduled firing time of `_read_timer`.
        self._word: Redirect | NoLeader | None = None
        self._has_opened = False
        self._gone: Deferred[None] = Deferred()
        self._is_gone = False

    # Public interface

    @property
    def is_reassuring(self) -> bool:
        """Whether the node recently sent a busy keepalive, which makes retransmission unnecessary."""
        return self._now_ns() < self._reassured_until_ns

    @property
    def is_open(self) -> bool:
        """Whether the handshake has completed and the connection has not been closed."""
        return self._has_opened and not self.is_over

    @property
    def who(self) -> Who | None:
        """The subject of the node's certificate, or None if it presented none."""
        return getattr(self.transport, "who", None)

    def dial(self, endpoint: Endpoint) -> None:
        """Connect and start the handshake. The observer's `on_open` or `on_lost` is called asynchronously."""
        self._dial_timer = self._reactor.callLater(self._patience.dial_s / SLICES, self._dial_slice, SLICES - 1)
        factory = Factory.forProtocol(lambda: self)
        factory.noisy = False
        self._dialing = endpoint.connect(factory)
        self._dialing.addCallbacks(self._dialled, self._dial_failed)

    def send(self, message: Command[Any] | Lone) -> None:
        """Queue a message to be sent at the end of this reactor turn."""
        if isinstance(message, Command):
            self._commands.append(message)
        else:
            self._alone.append(message)
        if not self._is_flush_due:
            self._flush_soon()

    def ask(self, read: Read[Any]) -> None:
        """Queue a read that bypasses the log."""
        self._reads.append(read)
        if not self._is_flush_due:
            self._flush_soon()

    def close(self) -> "Deferred[None]":
        """Close the connection without notifying the observer.

        Returns:
            A Deferred that fires when the socket is closed. Data still unsent after `CLOSE_TIMEOUT_S` is discarded.
        """
        done: Deferred[None] = Deferred()
        if self._is_gone:
            done.callback(None)
            return done
        self._gone.addCallback(lambda _: done.callback(None))
        if self.is_over:
            return done
        self._stop_timers()
        self.is_over = True
        if self.transport is None:
            self._cancel_dial()
        else:
            self.transport.unregisterProducer()
            self.transport.loseConnection()
            patience = self._reactor.callLater(CLOSE_S, self.transport.abortConnection)
            self._gone.addCallback(lambda _: patience.cancel() if patience.active() else None)
        return done

    def leave_if_among(self, revoked: Container[str]) -> None:
        """Abort the connection if the name in the node's certificate is in `revoked`."""
        who = self.who
        if who is not None and who.name in revoked and not self.is_over:
            self._end(ERROR, f"{self.address}: it is {who}, whose certificate was taken back")

    # Twisted callbacks

    def makeConnection(self, transport: Any) -> None:
        if self.is_over:  # The dial was abandoned while the socket was connecting.
            self.transport = transport
            transport.abortConnection()
            return
        super().makeConnection(transport)  # type: ignore[no-untyped-call]

    def connectionMade(self) -> None:
        transport = self.transport
        transport.setTcpNoDelay(True)
        transport.setTcpKeepAlive(True)
        transport.registerProducer(self, True)
        transport.write(frame(msgspec.msgpack.encode(self._hello)))

    def dataReceived(self, data: bytes) -> None:
        if self.is_over:
            return
        self._heard_ns = self._now_ns()
        self._is_flush_due = True
        try:
            for payload in self._reader.feed(data):
                if self.welcome is None:
                    self._on_greeting(payload)
                else:
                    self._on_payload(payload)
                if self.is_over:
                    return
        except (FrameError, msgspec.DecodeError) as error:
            if self.welcome is None:
                said = data[:60].decode(errors="replace").partition("\n")[0].strip()
                self._end(ERROR, f"{self.address} is no node: it says {said!r}")
            else:
                self._end(ERROR, f"{self.address} does not speak our protocol: {error}")
            return
        finally:
            self._is_flush_due = self._flush_call is not None
        if self.welcome is not None and not self._has_opened:
            # Notify the observer only after processing all received frames, so that a redirect that arrived with the
            # handshake takes effect before any request is sent.
            self._has_opened = True
            self._owner.on_open(self, self._word)
        if not self._is_flush_due:
            self._flush()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if not self.is_over:
            if isinstance(reason.value, ConnectionDone):
                instead = "" if self._has_opened else " without greeting us; is it a node?"
                self._end(CLOSED, f"{self.address} closed the connection{instead}")
            else:
                if isinstance(reason.value, TlsError):  # Retrying will not help.
                    self.rejected = Rejected("certificate", str(reason.value))
                self._end(ERROR, f"{self.address}: {why(reason)}")
        self._has_gone()

    def pauseProducing(self) -> None:
        """Start the write timeout when the transport's buffer fills up."""
        self.is_paused = True
        if self._write_timer is None and not self.is_over:
            self._write_timer = self._reactor.callLater(self._patience.write_s, self._write_timeout)

    def resumeProducing(self) -> None:
        """Cancel the write timeout and resume sending when the transport's buffer drains."""
        self.is_paused = False
        if self._write_timer is not None:
            self._write_timer.cancel()
            self._write_timer = None
        if not self.is_over:
            self._owner.on_writable(self)

    def stopProducing(self) -> None:
        """Do nothing, because `connectionLost` follows and cleans up."""

    # Replies

    def _on_greeting(self, payload: bytes) -> None:
        greeting = _greeting.decode(payload)
        if isinstance(greeting, Rejected):
            self.rejected = greeting
            hint = "; with --nodes, name the cluster, too: --cluster NAME" if greeting.reason == "cluster" else ""
            self._end(ERROR, f"{self.address} rejected us: {greeting.text}{hint}")
        elif greeting.version != PROTOCOL_VERSION or greeting.cluster != self._hello.cluster:
            self._end(
                ERROR,
                f"{self.address} speaks version {greeting.version} for cluster {greeting.cluster!r}; "
                f"we speak version {PROTOCOL_VERSION} for {self._hello.cluster!r}",
            )
        else:
            self.welcome = greeting
            self.birth, self.window, self.takes_reads = greeting.applied, greeting.window, greeting.reads
            if isinstance(greeting, UserWelcome):
                self.user = greeting.user
            if self._dial_timer is not None:
                self._dial_timer.cancel()
                self._dial_timer = None

    def _on_payload(self, payload: bytes) -> None:
        reply = self._codec.decode(payload)
        if type(reply) is AnswerBundle:
            if not reply.answers and self._loses is None:
                self._reassured_until_ns = self._now_ns() + int(self._patience.read_s * NS)
            self._on_answers(reply.answers)
        elif type(reply) is Answer or type(reply) is Answers:
            self._on_answers((reply,))
        elif not self._is_lost():
            self._on_reply(reply)

    def _on_answers(self, answers: Iterable[Answer[Any] | Answers[Any]]) -> None:
        if self._loses is not None:
            answers = [answer for answer in answers if not self._is_lost()]
            if not answers:
                return
        self._owner.settle(self)
        sessions = self._owner.sessions
        for answer in answers:
            session = sessions.get(answer.client)
            if session is not None:
                session.end(answer.seq, answer.result)

    def _on_reply(self, reply: Any) -> None:
        if type(reply) is Events:
            self._owner.on_events(self, reply)
        elif type(reply) is Members:
            self._owner.on_members(self, reply)
        elif type(reply) is ProtocolError:
            self._end(ERROR, f"{self.address} did not understand us: {reply.text}")
        elif not self._has_opened and type(reply) in (Redirect, NoLeader) and reply.seq == 0:
            self._word = reply
        else:
            self._owner.on_reply(self, reply)

    # Timers. A stall in this process must not be mistaken for an unresponsive node, so:
    # - Each timeout is confirmed one reactor turn later, because timers run before sockets are polled.
    # - A local stall of any length counts as at most one slice of a timeout.

    def _dial_slice(self, left: int) -> None:
        if left:
            self._dial_timer = self._reactor.callLater(self._patience.dial_s / SLICES, self._dial_slice, left - 1)
        else:
            self._dial_timer = self._reactor.callLater(0, self._confirm_dial_timeout)

    def _confirm_dial_timeout(self) -> None:
        self._dial_timer = None
        wait_s = self._patience.dial_s
        if self.transport is None:
            text = f"{self.address} has not answered for {wait_s:g} s"
        else:
            text = f"{self.address} takes connections, but has not greeted us for {wait_s:g} s: it hangs, or is no node"
        self._end(TIMEOUT_DIAL, text, wait_s)

    def _write_timeout(self) -> None:
        self._write_timer = self._reactor.callLater(0, self._confirm_write_timeout)

    def _confirm_write_timeout(self) -> None:
        self._write_timer = None
        wait_s = self._patience.write_s
        left_s = wait_s - (self._now_ns() - self._heard_ns) / NS
        if left_s > 0:  # The node is busy but still sending.
            self._write_timer = self._reactor.callLater(left_s, self._write_timeout)
            return
        self._end(TIMEOUT_WRITE, f"{self.address} has taken no bytes for {wait_s:g} s", wait_s)

    def _check_silence(self) -> None:
        self._read_timer = None
        if self._owner.waits_since_ns(self) is None:
            return
        read_s = self._patience.read_s
        left_s = read_s - self._silent_s()
        if self.is_paused:  # While writes are blocked, the write timeout applies instead.
            left_s = read_s
        elif left_s <= 0 and self._now_ns() - self._read_due_ns > read_s / SLICES * NS:
            left_s = read_s / SLICES
        if left_s > 0:
            self._watch_silence(left_s)
        else:
            self._read_timer = self._reactor.callLater(0, self._confirm_silence)

    def _watch_silence(self, after_s: float) -> None:
        self._read_due_ns = self._now_ns() + int(after_s * NS)
        self._read_timer = self._reactor.callLater(after_s, self._check_silence)

    def _confirm_silence(self) -> None:
        self._read_timer = None
        silent_s = self._silent_s()
        if silent_s >= self._patience.read_s:
            self._end(TIMEOUT_READ, f"{self.address} has been silent for {silent_s:.3g} s", silent_s)
        else:
            self._check_silence()

    def _silent_s(self) -> float:
        """Return how long no data has arrived while a request was in flight."""
        since_ns = self._owner.waits_since_ns(self)
        return 0.0 if since_ns is None else (self._now_ns() - max(self._heard_ns, since_ns)) / NS

    # Flushing and teardown

    def _flush_soon(self) -> None:
        self._is_flush_due = True
        self._flush_call = self._reactor.callLater(0, self._flush)

    def _flush(self) -> None:
        self._flush_call = None
        self._is_flush_due = False
        alone, commands, reads = self._alone, self._commands, self._reads
        if self.is_over or self.transport is None or not (alone or commands or reads):
            return
        self._alone, self._commands, self._reads = [], [], []
        if self._read_timer is None:
            self._watch_silence(self._patience.read_s)
        if self._loses is not None:
            alone = [message for message in alone if not self._is_lost()]
            commands = [command for command in commands if not self._is_lost()]
            reads = [read for read in reads if not self._is_lost()]
        frames: list[bytes] = []
        for message in alone:
            self._add_frame(message, frames)
        if commands:
            self._add_frame(Bundle(tuple(commands)) if len(commands) > 1 else commands[0], frames)
        if reads:
            self._add_frame(Reads(self._owner.reads_age_ms, tuple(reads)), frames)
        self.transport.write(b"".join(frames))

    def _add_frame(self, message: Lone | Command[Any] | Bundle[Any] | Reads[Any], frames: list[bytes]) -> None:
        """Append `message` to `frames`, halving batches that do not fit.

        A single request that is too large or cannot be encoded is rejected locally.
        """
        trouble = ""
        try:
            payload = self._codec.encode(message)
            if len(payload) > COMMAND_BYTES_MAX:
                trouble = f"a request of {len(payload)} bytes; {COMMAND_BYTES_MAX} are allowed"
        except (OverflowError, TypeError, ValueError) as error:
            trouble = f"a request that has no encoding: {error}"
        several: tuple[Any, ...] = (message,)
        if isinstance(message, Bundle | Reads):
            several = message.commands if isinstance(message, Bundle) else message.reads
        if not trouble and len(several) <= BUNDLE_MAX:
            frames.append(frame(payload))
        elif len(several) > 1:
            middle = len(several) // 2
            for half in several[:middle], several[middle:]:
                if isinstance(message, Reads):
                    self._add_frame(Reads(message.age_ms, half), frames)
                else:
                    self._add_frame(Bundle(half) if len(half) > 1 else half[0], frames)
        elif isinstance(message, Follow | Unfollow):
            _log.error("{message} was not sent: {trouble}", message=message, trouble=trouble)
        else:
            refused = Refused(several[0].client, several[0].seq, "invalid", trouble)
            self._reactor.callLater(0, self._owner.on_reply, self, refused)

    def _is_lost(self) -> bool:
        return self._loses is not None and self._loses()

    def _dialled(self, _: object) -> None:
        self._dialing = None

    def _dial_failed(self, failure: Failure) -> None:
        self._dialing = None
        if not self.is_over:
            self._end(ERROR, f"{self.address}: {why(failure)}")
        self._has_gone()

    def _end(self, cause: str, text: str, waited_s: float = 0.0) -> None:
        """Abort the socket, discarding buffered data, and notify the observer."""
        assert not self.is_over
        self.is_over = True
        self._stop_timers()
        if self.transport is not None:
            self.transport.abortConnection()
        else:
            self._cancel_dial()
        self._owner.on_lost(self, cause, text, waited_s)

    def _cancel_dial(self) -> None:
        if self._dialing is None:
            self._has_gone()
        else:
            self._dialing.cancel()

    def _stop_timers(self) -> None:
        for call in (self._dial_timer, self._read_timer, self._write_timer, self._flush_call):
            if call is not None and call.active():
                call.cancel()
        self._dial_timer = self._read_timer = self._write_timer = self._flush_call = None

    def _has_gone(self) -> None:
        if not self._is_gone:
            self._is_gone = True
            self._gone.callback(None)
