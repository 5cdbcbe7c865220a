"""One TCP connection to one node: handshake, frames, and the three ways in which a node can be silent."""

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
"""Why a client leaves a node."""

TIMEOUTS: Final = frozenset({TIMEOUT_DIAL, TIMEOUT_READ, TIMEOUT_WRITE})

_log = Logger()
_greeting = msgspec.msgpack.Decoder(ClientGreeting)
NS: Final = 1_000_000_000

Lone = Series[Any] | Follow | Unfollow
"""What has a frame of its own. Commands share frames."""

CLOSE_S: Final = 1.0
"""So long a node may take to read what is left when a connection is closed."""

SLICES: Final = 4
"""Parts of a timeout, see "Timers" below."""


class Answered(Interface):
    """A session, as the connection knows it."""

    def end(self, seq: int, result: Any) -> None:
        """A node answered one of this session's requests."""
        ...


class Owner(Interface):
    """Who dials connections: the pool."""

    @property
    def sessions(self) -> Mapping[int, Answered]:
        """The sessions by client id."""
        ...

    @property
    def reads_age_ms(self) -> int:
        """What `Reads` say of the age of their answers."""
        ...

    def on_open(self, connection: "NodeConnection", word: Redirect | NoLeader | None) -> None:
        """The node welcomed us. `word` is what it said right behind: that it does not lead."""
        ...

    def settle(self, connection: "NodeConnection") -> None:
        """The node is about to answer requests: it leads."""
        ...

    def on_reply(self, connection: "NodeConnection", reply: Refused | Redirect | NoLeader | Unknown) -> None:
        """A reply that is not an answer."""
        ...

    def on_events(self, connection: "NodeConnection", events: Events[Any]) -> None:
        """Events of a topic that is followed."""
        ...

    def on_members(self, connection: "NodeConnection", members: Members) -> None:
        """A node tells where the cluster is now."""
        ...

    def on_writable(self, connection: "NodeConnection") -> None:
        """The node takes bytes again."""
        ...

    def waits_since_ns(self, connection: "NodeConnection") -> int | None:
        """When the oldest request was sent that waits for its reply there; None: none does."""
        ...

    def on_lost(self, connection: "NodeConnection", cause: str, text: str, waited_s: float) -> None:
        """Said once, unless we closed it: the connection ended, or never began. `waited_s` of that was waiting for a
        timeout."""
        ...


class NodeConnection(Protocol):
    """Dialled once, used until it ends. Frames written in one turn of the reactor leave in one write.

    It is also its transport's push producer: the transport says when the node takes no more bytes.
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
        """`loses` is asked for each message in either direction, and says whether the network loses it: for tests."""
        self.address = address
        self.welcome: ClientWelcome | None = None
        self.rejected: Rejected | None = None
        self.birth = -1
        """What the node had applied when it welcomed us."""
        self.window = 0
        """Requests of one session that may be unanswered here."""
        self.takes_reads = False
        """Reads need no slot here."""
        self.user = 0
        """By which number the node knows us."""
        self.is_paused = False
        self.is_over = False  # no more callbacks to the owner
        self._reactor = reactor
        self._owner = owner
        self._codec = codec
        self._hello = hello
        self._patience = patience
        self._now_ns = now_ns
        self._loses = loses
        self._reader = FrameReader(REPLY_FRAME_BYTES_MAX)
        self._alone: list[Lone] = []  # messages for the end of this turn, each in a frame of its own
        self._commands: list[Command[Any]] = []  # that will share frames behind those
        self._reads: list[Read[Any]] = []  # the same for reads that need no slot
        self._is_flush_due = False  # at the end of this turn, or of `dataReceived`
        self._flush_call: DelayedCall | None = None
        self._dialing: Deferred[Any] | None = None
        self._dial_timer: DelayedCall | None = None
        self._read_timer: DelayedCall | None = None
        self._write_timer: DelayedCall | None = None
        self._heard_ns = 0
        self._reassured_until_ns = 0  # so long the node's word counts that it works on what we have asked
        self._read_due_ns = 0  # when `_read_timer` should fire
        self._word: Redirect | NoLeader | None = None
        self._has_opened = False
        self._gone: Deferred[None] = Deferred()
        self._is_gone = False

    # From the owner.

    @property
    def is_reassuring(self) -> bool:
        """The node says that it works on what it was asked here: nothing needs to be repeated."""
        return self._now_ns() < self._reassured_until_ns

    @property
    def is_open(self) -> bool:
        """Welcomed and not ended."""
        return self._has_opened and not self.is_over

    @property
    def who(self) -> Who | None:
        """Whom the certificate of the other side names; None: it has shown none."""
        return getattr(self.transport, "who", None)

    def dial(self, endpoint: Endpoint) -> None:
        """Connect and shake hands. The owner hears `on_open` or `on_lost`, never during this call."""
        self._dial_timer = self._reactor.callLater(self._patience.dial_s / SLICES, self._dial_slice, SLICES - 1)
        factory = Factory.forProtocol(lambda: self)
        factory.noisy = False
        self._dialing = endpoint.connect(factory)
        self._dialing.addCallbacks(self._dialled, self._dial_failed)

    def send(self, message: Command[Any] | Lone) -> None:
        """Send one message with what else is sent in this turn."""
        if isinstance(message, Command):
            self._commands.append(message)
        else:
            self._alone.append(message)
        if not self._is_flush_due:
            self._flush_soon()

    def ask(self, read: Read[Any]) -> None:
        """Send a read that needs no slot; see `paxos_twisted.protocol.client.Reads`."""
        self._reads.append(read)
        if not self._is_flush_due:
            self._flush_soon()

    def close(self) -> "Deferred[None]":
        """End the connection without telling the owner. Fires when the socket is closed, also if the other side has
        stopped reading: what it has not taken after CLOSE_S goes."""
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
        """End the connection if the other side has shown the certificate of one of these nodes."""
        who = self.who
        if who is not None and who.name in revoked and not self.is_over:
            self._end(ERROR, f"{self.address}: it is {who}, whose certificate was taken back")

    # From Twisted.

    def makeConnection(self, transport: Any) -> None:
        if self.is_over:  # given up while the socket was connecting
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
            # Only now, so that "I do not lead" in the same piece is known before a request is wasted on this node.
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
                if isinstance(reason.value, TlsError):  # it will be the same next time
                    self.rejected = Rejected("certificate", str(reason.value))
                self._end(ERROR, f"{self.address}: {why(reason)}")
        self._has_gone()

    def pauseProducing(self) -> None:
        """The transport's buffer is full: the node does not read."""
        self.is_paused = True
        if self._write_timer is None and not self.is_over:
            self._write_timer = self._reactor.callLater(self._patience.write_s, self._write_timeout)

    def resumeProducing(self) -> None:
        """The transport's buffer is empty again."""
        self.is_paused = False
        if self._write_timer is not None:
            self._write_timer.cancel()
            self._write_timer = None
        if not self.is_over:
            self._owner.on_writable(self)

    def stopProducing(self) -> None:
        """The transport is gone; `connectionLost` follows."""

    # Replies.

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

    # Timers. The time in which we were stopped or busy is not the node's fault, so
    # - each is confirmed after one more turn of the reactor, as timers run before sockets are looked at;
    # - a stall of ours, however long, counts as one slice of a timeout at most.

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
        if left_s > 0:  # it has enough to do, and says so
            self._write_timer = self._reactor.callLater(left_s, self._write_timeout)
            return
        self._end(TIMEOUT_WRITE, f"{self.address} has taken no bytes for {wait_s:g} s", wait_s)

    def _check_silence(self) -> None:
        self._read_timer = None
        if self._owner.waits_since_ns(self) is None:
            return
        read_s = self._patience.read_s
        left_s = read_s - self._silent_s()
        if self.is_paused:  # bytes wait to be written: the write timeout is in charge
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
        """How long the node has owed us an answer without saying anything."""
        since_ns = self._owner.waits_since_ns(self)
        return 0.0 if since_ns is None else (self._now_ns() - max(self._heard_ns, since_ns)) / NS

    # The end.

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
        """Where several requests cannot be one frame, their halves may be. One that cannot be one is refused here."""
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
        """Tell the owner, once, and let go of the socket at once: what waits in it is of no use any more."""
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
