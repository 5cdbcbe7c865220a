"""TLS 1.3 between a transport and the protocol that uses it, by the standard library's `ssl.SSLObject`.

    protocol  ── write ──>  Encrypted  ── records ──>  transport
              <── data ───             <── records ──

The protocol gets its transport when the socket is connected, as it does without TLS. What it writes waits here until
the other side has proved its name (`paxos_twisted.security.identity`), so nothing is ever sent to a stranger. If that
fails, the protocol's `connectionLost` is told why, with a `TlsError`.

Twisted's own TLS takes twice as much processor time, and cannot verify certificates where writable memory must not be
executed, as in our systemd unit.
"""
# mypy: disallow-untyped-calls=False
# (Failure has no annotations)

import ssl
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from twisted.internet.error import ConnectionAborted
from twisted.internet.interfaces import IAddress
from twisted.internet.protocol import ClientFactory, Factory, Protocol, connectionDone
from twisted.python.failure import Failure
from zope.interface import directlyProvides, providedBy  # type: ignore[import-untyped]

from paxos_twisted.common.principal import NODE, Stranger, Who
from paxos_twisted.security.identity import GUEST, Certificate, Identity, Papers, why_not
from paxos_twisted.transport.handshake_limiter import HandshakeRateLimiter
from paxos_twisted.transport.interfaces import Clock

HELLO: Final = b"\x16"
"""First byte of every TLS connection. Frames start with 0 and HTTP requests with a letter."""

RECORD_BYTES: Final = 16_384
"""The most that one record carries."""

HEAD_BYTES: Final = 5
"""Of a record: its kind, a version, and two bytes of length."""

KINDS: Final = range(20, 24)

EMPTY_BYTES_MAX: Final = 32 * 1024
"""So much may come in records that bring no data, such as those of the handshake, and a thousandth of what the others
bring. Whoever sends more only keeps us busy with new keys, or fills our memory behind his goodbye."""

EMPTY_RECORD_BYTES: Final = 1024
"""What such a record counts for at least."""

STRANGER_RECORD_BYTES: Final = 128
"""What any other record of a guest counts for, until he is let in: or he could send each byte in one of its own."""

SMALL_RECORD_BYTES: Final = 1024
SMALL_RECORDS_MAX: Final = 64
"""So many small records of a client are read since the node has last told it something. One read may bring 3000, each
with a single byte. For as many more it has to stand in line, …"""

SMALL_RECORDS_S: Final = 0.002
"""… and one connection goes on in this time."""

HANDSHAKES_AT_ONCE: Final = 4
"""So many halves of handshakes a node does in one turn: each takes up to 1 ms, before the other side has proved
anything."""


class TlsError(Exception):
    """There is no encrypted connection with whom we want. The text says what is wrong with the other side: "it …"."""


class Handshakes:
    """Those who prove their names to a node, one after the other: nobody else waits until all of them have done so.
    Those who send many small records stand in a slower line."""

    def __init__(self, clock: Clock) -> None:
        self.limiter = HandshakeRateLimiter(clock)
        self.clock = clock
        self._waiting: deque[Encrypted] = deque()
        self._left = HANDSHAKES_AT_ONCE
        self._slow: dict[Encrypted, None] = {}  # a set that keeps its order; a timer runs while it is not empty

    def add(self, connection: "Encrypted") -> None:
        """Go on with the handshake of a connection when it is its turn. Until then it is not read."""
        self._waiting.append(connection)
        if self._left:
            self._next()
        else:
            connection.transport.pauseProducing()

    def slow_down(self, connection: "Encrypted") -> None:
        """The same with its small records."""
        if not self._slow:
            self.clock.callLater(SMALL_RECORDS_S, self._next_slow)
        self._slow[connection] = None
        connection.transport.pauseProducing()

    def _next_slow(self) -> None:
        connection = next(iter(self._slow))
        del self._slow[connection]
        if self._slow:
            self.clock.callLater(SMALL_RECORDS_S, self._next_slow)
        connection.take_more()

    def _next(self) -> None:
        if self._left == HANDSHAKES_AT_ONCE:
            self.clock.callLater(0, self._begin_turn)
        self._left -= 1
        self._waiting.popleft().go_on()

    def _begin_turn(self) -> None:
        self._left = HANDSHAKES_AT_ONCE
        while self._waiting and self._left:
            self._waiting[0].transport.resumeProducing()
            self._next()


class Encrypted(Protocol):
    """The TLS of one connection.

    Args:
        tls: the side that we are on, a context of `papers`.
        recognise: what the one who dials makes of the certificate of the other side.
        handshakes: where the one who is dialled does his part.
    """

    transport: Any
    _is_clear = False

    def __init__(
        self,
        inner: Any,
        papers: Papers,
        tls: ssl.SSLContext,
        *,
        recognise: Callable[[Certificate], Who] | None = None,
        handshakes: Handshakes | None = None,
    ) -> None:
        self.inner = inner
        self.who: Who | None = None
        """The other side, once it has proved that, or GUEST; None for ever, if it speaks clear text."""
        self.is_let_in = False
        """The protocol knows who it is, and has given it a place."""
        self.on_lost: Callable[[Who | None, bool], object] = lambda who, is_cheap: None
        self._papers = papers
        self._recognise = recognise
        self._handshakes = handshakes
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()  # they never shrink: a record at a time
        self._came = b""  # and waits for its turn, or for the rest of its record
        self._empty_bytes = self._data_bytes = self._small_records = 0
        self._is_behind = False  # whole records wait in `_came`
        self._is_paused = False  # by the protocol
        self._tls = tls.wrap_bio(self._incoming, self._outgoing, server_side=handshakes is not None)
        self._held: list[bytes] | None = []  # written before the proof; None: it has been given
        self._is_begun = False  # something has come from who has dialled us
        self._is_closing = False
        self._is_lost = False
        self._trouble = ""

    def __getattr__(self, name: str) -> Any:
        """All that has nothing to do with TLS: producers, addresses, the socket."""
        return getattr(self.transport, name)

    # What the protocol calls

    def write(self, data: bytes) -> None:
        """Send, as soon as there is somebody to send to."""
        if self._held is not None:
            self._held.append(data)
            return
        if self._is_closing or self._trouble:
            return
        self._small_records = 0
        if 0 < len(data) <= RECORD_BYTES:  # nearly always
            self._tls.write(data)
            self.transport.write(self._outgoing.read())
            return
        records = []
        for at in range(0, len(data), RECORD_BYTES):
            self._tls.write(data[at : at + RECORD_BYTES])
            records.append(self._outgoing.read())
        self.transport.write(b"".join(records))

    def writeSequence(self, iovec: Any) -> None:
        """The same of several pieces."""
        self.write(b"".join(iovec))

    def pauseProducing(self) -> None:
        """Hand nothing over for now."""
        self._is_paused = True
        self.transport.pauseProducing()

    def resumeProducing(self) -> None:
        """Do so again."""
        self._is_paused = False
        if self._is_behind and self._handshakes is not None:
            self._handshakes.slow_down(self)
        else:
            self.transport.resumeProducing()

    def loseWriteConnection(self) -> None:
        """Say that nothing more will come. What the other side still sends is thrown away."""
        if self._has_said_goodbye():
            self.transport.loseWriteConnection()

    def loseConnection(self) -> None:
        """The same, and close."""
        if self._has_said_goodbye():
            self.transport.loseConnection()

    def _has_said_goodbye(self) -> bool:
        if self._held is not None:
            self.transport.abortConnection()  # there is nobody to say it to
            return False
        if not self._is_closing:
            self._is_closing = True
            with suppress(ssl.SSLError):  # the other side has not said it yet
                self._tls.unwrap()
            self.transport.write(self._outgoing.read())
        return True

    # What the transport calls

    def connectionMade(self) -> None:
        self.inner.makeConnection(self)
        self._shake_hands()

    def dataReceived(self, data: bytes) -> None:
        if self._trouble or self._is_closing:
            return
        if self.is_let_in and not self._came and self._small_records < SMALL_RECORDS_MAX:
            size = len(data) - HEAD_BYTES
            if 0 < size <= RECORD_BYTES and data[3] << 8 | data[4] == size:  # nearly always: one whole record
                self._incoming.write(data)
                if part := self._read():
                    self._small_records += size < SMALL_RECORD_BYTES
                    self._data_bytes += size
                    self.inner.dataReceived(part)
                    return
                self._count_empty(max(size, EMPTY_RECORD_BYTES))
                data = b""
        if not self._is_begun and self._handshakes is not None:
            self._is_begun = True
            if not data.startswith(HELLO):
                self.on_clear_text(data)
                return
        self._came += data
        if self._held is not None and self._handshakes is not None:
            self._handshakes.add(self)
        else:
            self.go_on()

    def take_more(self) -> None:
        """It has stood in line with its small records."""
        if not self._is_paused:
            self.transport.resumeProducing()
            self._small_records = 0
            self.go_on()

    def go_on(self) -> None:
        """Take what has come: the next step of the handshake, and data."""
        came, at, self._is_behind = self._came, 0, False
        parts: list[bytes] = []
        while at + HEAD_BYTES <= len(came) and not (self._trouble or self._is_lost or self._is_closing):
            size = HEAD_BYTES + min(came[at + 3] << 8 | came[at + 4], RECORD_BYTES + 256)  # it refuses longer ones
            if at + size > len(came) and came[at] in KINDS:
                break
            if size < SMALL_RECORD_BYTES:
                if self._small_records >= SMALL_RECORDS_MAX and self._handshakes and self.who and self.who.kind != NODE:
                    self._is_behind = True
                    self._handshakes.slow_down(self)
                    break
                self._small_records += 1
            self._incoming.write(came[at : at + size])
            at, part = at + size, b""
            if self._held is not None:
                self._shake_hands()
            elif part := self._read():
                parts.append(part)
                self._data_bytes += len(part)
                if self.is_let_in or self.who is not GUEST:
                    continue
            self._count_empty(STRANGER_RECORD_BYTES if part else max(size, EMPTY_RECORD_BYTES))
        self._came = came[at:]
        if parts:
            self.inner.dataReceived(b"".join(parts))
        if self._trouble and not self._is_lost:
            self.transport.loseConnection()

    def _count_empty(self, size: int) -> None:
        self._empty_bytes += size
        if self._empty_bytes > EMPTY_BYTES_MAX + self._data_bytes // 1000:
            self._trouble = self._trouble or "it sends many records with little or nothing in them"

    def _read(self) -> bytes:
        try:
            return self._tls.read(RECORD_BYTES)
        except (ssl.SSLWantReadError, ssl.SSLZeroReturnError):
            pass
        except ssl.SSLError as error:
            self._trouble = why_not(error)
        return b""

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self._trouble:
            reason = Failure(TlsError(self._trouble))
        self._is_lost = True
        self.on_lost(self.who, self._is_clear or not (self._is_begun or reason.check(ConnectionAborted)))
        inner = self.inner
        del self.inner  # it knows this object, and garbage collection is rare here
        inner.connectionLost(reason)

    def on_clear_text(self, data: bytes) -> None:
        """The other side has begun without TLS."""
        self._trouble = "it speaks clear text, and this node does not (security: tls)"
        self.transport.loseConnection()

    def _shake_hands(self) -> None:
        try:
            self._tls.do_handshake()
            self.transport.write(self._outgoing.read())
            certificate = self._tls.getpeercert()
            if self._recognise is not None:
                self.who = self._recognise(certificate or {})
            else:
                self.who = self._papers.recognise(certificate) if certificate else GUEST
        except ssl.SSLWantReadError:
            self.transport.write(self._outgoing.read())
        except ssl.SSLError as error:
            self.transport.write(self._outgoing.read())  # the other side is told, too
            self._trouble = why_not(error)
        except Stranger as error:
            self._trouble = str(error)
        else:
            held, self._held = self._held, None
            if held:
                self.write(b"".join(held))


class EncryptedPort(Factory[Protocol]):
    """Accepts encrypted connections for the protocols of another factory.

    Args:
        refusal: what others are told who come in clear text.
        handshakes: of all ports of this node.
    """

    noisy = False

    def __init__(self, factory: Any, identity: Identity, handshakes: Handshakes, refusal: bytes = b"") -> None:
        self.factory = factory
        self.identity = identity
        self.handshakes = handshakes
        self.refusal = refusal

    def doStart(self) -> None:
        """Somebody listens."""
        self.factory.doStart()

    def doStop(self) -> None:
        """Nobody does any more."""
        self.factory.doStop()

    def buildProtocol(self, addr: IAddress | None) -> Protocol | None:
        """Accept a connection, or return None to close it if its address exceeds the rate limit."""
        limiter, host = self.handshakes.limiter, getattr(addr, "host", "")
        inner = self.factory.buildProtocol(addr) if limiter.try_accept(host) else None
        if inner is None:
            return None
        encrypted = self.accept(inner, self.identity.papers)
        encrypted.on_lost = partial(limiter.record_close, host, self.handshakes.clock.seconds())
        return encrypted

    def accept(self, inner: Any, papers: Papers) -> Encrypted:
        """Put TLS below a protocol."""
        return _Accepted(self, inner, papers)


class _Accepted(Encrypted):
    """A connection on which nobody may speak clear text."""

    def __init__(self, port: EncryptedPort, inner: Any, papers: Papers) -> None:
        super().__init__(inner, papers, papers.accepts, handshakes=port.handshakes)
        self._port = port

    def on_clear_text(self, data: bytes) -> None:
        """Say so in clear text."""
        self.transport.write(self._port.refusal)
        super().on_clear_text(data)


class OpenPort(EncryptedPort):
    """The same for everybody, in clear text, too (then `Encrypted.who` is None)."""

    def accept(self, inner: Any, papers: Papers) -> Encrypted:
        """Let the other side choose."""
        return _Admitted(inner, papers, papers.accepts, handshakes=self.handshakes)


class _Admitted(Encrypted):
    """A connection that may turn out to be one in clear text. Then this object only hands over what comes."""

    def makeConnection(self, transport: Any) -> None:
        directlyProvides(self, providedBy(transport))  # twisted.web asks whether it can be paused
        super().makeConnection(transport)

    def on_clear_text(self, data: bytes) -> None:
        """So be it."""
        self._is_clear = True
        self._held = None
        self.inner.dataReceived(data)

    def dataReceived(self, data: bytes) -> None:
        if self._is_clear:
            self.inner.dataReceived(data)
        else:
            super().dataReceived(data)

    def write(self, data: bytes) -> None:
        """Send."""
        if self._is_clear:
            self.transport.write(data)
        else:
            super().write(data)

    def loseConnection(self) -> None:
        """Close, behind what was written."""
        if self._is_clear:
            self.transport.loseConnection()
        else:
            super().loseConnection()


class EncryptedDial(ClientFactory[Protocol]):
    """Encrypts the connection that is made for another factory.

    Args:
        node: the only one that will do; None: any node of the cluster.
    """

    noisy = False

    def __init__(self, factory: Any, identity: Identity, node: int | None = None) -> None:
        self._factory = factory
        self._identity = identity
        self._node = node

    def buildProtocol(self, addr: IAddress | None) -> Protocol | None:
        """The socket is connected."""
        inner, papers = self._factory.buildProtocol(addr), self._identity.papers
        return None if inner is None else Encrypted(inner, papers, papers.dials, recognise=self._recognise)

    def _recognise(self, certificate: Certificate) -> Who:
        """By what we know now: a certificate may have been taken back during the handshake."""
        return self._identity.papers.recognise_node(certificate, self._node)

    def clientConnectionFailed(self, connector: Any, reason: Failure) -> None:
        """It is not."""
        self._factory.clientConnectionFailed(connector, reason)
