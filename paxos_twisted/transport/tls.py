"""A TLS 1.3 protocol wrapper built on the standard library's `ssl.SSLObject`.

The wrapper sits between a protocol and its transport:

    protocol  ── write ──>  TlsProtocol  ── records ──>  transport
              <── data ───               <── records ──

As without TLS, the protocol is connected as soon as the socket is. Its writes are buffered until the handshake and
certificate verification succeed (`paxos_twisted.security.identity`). If they fail, the protocol's `connectionLost`
receives a `TlsError`.

Twisted's own TLS uses twice as much CPU time, and cannot verify certificates under the systemd unit's
`MemoryDenyWriteExecute` setting.
"""
# mypy: disallow-untyped-calls=False
# Failure is unannotated.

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
"""Maximum plaintext size of a TLS record."""

HEAD_BYTES: Final = 5
"""Size of a record header: the content type, the version and a two-byte length."""

KINDS: Final = range(20, 24)

EMPTY_BYTES_MAX: Final = 32 * 1024
"""Allowance for records without application data, in addition to 0.1% of the data received.

The limit stops a peer from wasting CPU with key updates, or memory with input after its close_notify.
"""

EMPTY_RECORD_BYTES: Final = 1024
"""Minimum overhead charged for a record without application data."""

STRANGER_RECORD_BYTES: Final = 128
"""Overhead charged per data record before a client without a certificate authenticates, to deter tiny records."""

SMALL_RECORD_BYTES: Final = 1024
SMALL_RECORDS_MAX: Final = 64
"""Number of small records that a client can send without receiving output before it is throttled.

A single read can contain 3000 one-byte records.
"""

SMALL_RECORDS_S: Final = 0.002
"""Time between resumptions of throttled connections, which are served one at a time."""

HANDSHAKES_AT_ONCE: Final = 4
"""Maximum number of handshake steps per reactor turn. Each takes up to 1 ms and precedes authentication."""


class TlsError(Exception):
    """The TLS handshake, certificate verification or record processing failed."""


class Handshakes:
    """Scheduler that spreads server-side TLS work over reactor turns, so that it cannot starve other traffic.

    Handshakes share one queue. Connections that send many small records share a second, slower one.
    """

    def __init__(self, clock: Clock) -> None:
        self.limiter = HandshakeRateLimiter(clock)
        self.clock = clock
        self._waiting: deque[Encrypted] = deque()
        self._left = HANDSHAKES_AT_ONCE
        self._slow: dict[Encrypted, None] = {}  # An ordered set. A timer runs while it is non-empty.

    def add(self, connection: "Encrypted") -> None:
        """Run a connection's next handshake step now, or pause reading until a later turn has capacity."""
        self._waiting.append(connection)
        if self._left:
            self._next()
        else:
            connection.transport.pauseProducing()

    def slow_down(self, connection: "Encrypted") -> None:
        """Pause a connection that has sent too many small records, and queue it for resumption."""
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
    """The TLS layer of one connection, which acts as the transport of the wrapped protocol.

    Args:
        inner: The wrapped protocol.
        credentials: The local certificate and trust settings.
        context: The client or server context from `credentials`.
        verify_peer: On the client side, maps the server's certificate to a principal or rejects it.
        scheduler: On the server side, the scheduler for handshake steps.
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
        """The verified peer, `ANONYMOUS` if it sent no certificate, or None without a completed handshake."""
        self.is_let_in = False
        """Whether the wrapped protocol has authenticated and admitted the peer."""
        self.on_lost: Callable[[Who | None, bool], object] = lambda who, is_cheap: None
        self._papers = papers
        self._recognise = recognise
        self._handshakes = handshakes
        # BIOs never shrink, so they are fed one record at a time.
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._came = b""  # Unprocessed or incomplete records.
        self._empty_bytes = self._data_bytes = self._small_records = 0
        self._is_behind = False  # Complete records are waiting in `_receive_buffer`.
        self._is_paused = False  # Paused by the wrapped protocol.
        self._tls = tls.wrap_bio(self._incoming, self._outgoing, server_side=handshakes is not None)
        self._held: list[bytes] | None = []  # None once the handshake has completed.
        self._is_begun = False  # Tracked only on the server side.
        self._is_closing = False
        self._is_lost = False
        self._trouble = ""

    def __getattr__(self, name: str) -> Any:
        """Delegate all other attributes to the underlying transport."""
        return getattr(self.transport, name)

    # Called by the wrapped protocol

    def write(self, data: bytes) -> None:
        """Encrypt and send data, or buffer it until the handshake completes."""
        if self._held is not None:
            self._held.append(data)
            return
        if self._is_closing or self._trouble:
            return
        self._small_records = 0
        if 0 < len(data) <= RECORD_BYTES:  # Fast path: a single record.
            self._tls.write(data)
            self.transport.write(self._outgoing.read())
            return
        records = []
        for at in range(0, len(data), RECORD_BYTES):
            self._tls.write(data[at : at + RECORD_BYTES])
            records.append(self._outgoing.read())
        self.transport.write(b"".join(records))

    def writeSequence(self, iovec: Any) -> None:
        """Write the concatenation of several byte strings."""
        self.write(b"".join(iovec))

    def pauseProducing(self) -> None:
        """Stop delivering data to the wrapped protocol."""
        self._is_paused = True
        self.transport.pauseProducing()

    def resumeProducing(self) -> None:
        """Resume delivering data, subject to throttling."""
        self._is_paused = False
        if self._is_behind and self._handshakes is not None:
            self._handshakes.slow_down(self)
        else:
            self.transport.resumeProducing()

    def loseWriteConnection(self) -> None:
        """Send close_notify and half-close the connection. Further input is discarded."""
        if self._has_said_goodbye():
            self.transport.loseWriteConnection()

    def loseConnection(self) -> None:
        """Send close_notify and close the connection."""
        if self._has_said_goodbye():
            self.transport.loseConnection()

    def _has_said_goodbye(self) -> bool:
        """Start TLS shutdown, or abort the connection and return False if the handshake is incomplete."""
        if self._held is not None:
            self.transport.abortConnection()
            return False
        if not self._is_closing:
            self._is_closing = True
            with suppress(ssl.SSLError):  # The peer's close_notify has not arrived yet.
                self._tls.unwrap()
            self.transport.write(self._outgoing.read())
        return True

    # Called by the transport

    def connectionMade(self) -> None:
        self.inner.makeConnection(self)
        self._shake_hands()

    def dataReceived(self, data: bytes) -> None:
        if self._trouble or self._is_closing:
            return
        if self.is_let_in and not self._came and self._small_records < SMALL_RECORDS_MAX:
            size = len(data) - HEAD_BYTES
            # Fast path: exactly one complete record.
            if 0 < size <= RECORD_BYTES and data[3] << 8 | data[4] == size:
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
        """Process another batch of small records, unless the wrapped protocol has paused reading."""
        if not self._is_paused:
            self.transport.resumeProducing()
            self._small_records = 0
            self.go_on()

    def go_on(self) -> None:
        """Process buffered records, advancing the handshake and delivering application data."""
        came, at, self._is_behind = self._came, 0, False
        parts: list[bytes] = []
        while at + HEAD_BYTES <= len(came) and not (self._trouble or self._is_lost or self._is_closing):
            # OpenSSL rejects longer records.
            size = HEAD_BYTES + min(came[at + 3] << 8 | came[at + 4], RECORD_BYTES + 256)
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
        del self.inner  # Break the reference cycle; the cyclic GC runs rarely in this process.
        inner.connectionLost(reason)

    def on_clear_text(self, data: bytes) -> None:
        """Reject a connection that did not start with a TLS handshake."""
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
            self.transport.write(self._outgoing.read())  # Send the TLS alert.
            self._trouble = why_not(error)
        except Stranger as error:
            self._trouble = str(error)
        else:
            held, self._held = self._held, None
            if held:
                self.write(b"".join(held))


class EncryptedPort(Factory[Protocol]):
    """Server factory that wraps another factory's protocols in TLS.

    Args:
        factory: The wrapped factory.
        identity: The node's TLS identity.
        scheduler: The scheduler shared by all of the node's ports.
        plaintext_rejection: The bytes to send to a client that does not use TLS.
    """

    noisy = False

    def __init__(self, factory: Any, identity: Identity, handshakes: Handshakes, refusal: bytes = b"") -> None:
        self.factory = factory
        self.identity = identity
        self.handshakes = handshakes
        self.refusal = refusal

    def doStart(self) -> None:
        """Start the wrapped factory."""
        self.factory.doStart()

    def doStop(self) -> None:
        """Stop the wrapped factory."""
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
        """Wrap a protocol in a server-side TLS layer."""
        return _Accepted(self, inner, papers)


class _Accepted(Encrypted):
    """A server-side connection that requires TLS."""

    def __init__(self, port: EncryptedPort, inner: Any, papers: Papers) -> None:
        super().__init__(inner, papers, papers.accepts, handshakes=port.handshakes)
        self._port = port

    def on_clear_text(self, data: bytes) -> None:
        """Send the unencrypted rejection, then close the connection."""
        self.transport.write(self._port.refusal)
        super().on_clear_text(data)


class OpenPort(EncryptedPort):
    """Server factory that accepts both TLS and plaintext. Plaintext connections have no principal."""

    def accept(self, inner: Any, papers: Papers) -> Encrypted:
        """Wrap a protocol in a layer that detects TLS from the first byte."""
        return _Admitted(inner, papers, papers.accepts, handshakes=self.handshakes)


class _Admitted(Encrypted):
    """A server-side connection that becomes a pass-through if the client does not use TLS."""

    def makeConnection(self, transport: Any) -> None:
        # twisted.web checks whether its transport is an IPushProducer.
        directlyProvides(self, providedBy(transport))
        super().makeConnection(transport)

    def on_clear_text(self, data: bytes) -> None:
        """Switch to pass-through mode."""
        self._is_clear = True
        self._held = None
        self.inner.dataReceived(data)

    def dataReceived(self, data: bytes) -> None:
        if self._is_clear:
            self.inner.dataReceived(data)
        else:
            super().dataReceived(data)

    def write(self, data: bytes) -> None:
        if self._is_clear:
            self.transport.write(data)
        else:
            super().write(data)

    def loseConnection(self) -> None:
        if self._is_clear:
            self.transport.loseConnection()
        else:
            super().loseConnection()


class EncryptedDial(ClientFactory[Protocol]):
    """Client factory that wraps another factory's protocol in TLS.

    Args:
        factory: The wrapped factory.
        identity: The local TLS identity.
        node: The node ID that the server's certificate must have, or None to accept any node of the cluster.
    """

    noisy = False

    def __init__(self, factory: Any, identity: Identity, node: int | None = None) -> None:
        self._factory = factory
        self._identity = identity
        self._node = node

    def buildProtocol(self, addr: IAddress | None) -> Protocol | None:
        """Build the wrapped protocol and its client-side TLS layer."""
        inner, papers = self._factory.buildProtocol(addr), self._identity.papers
        return None if inner is None else Encrypted(inner, papers, papers.dials, recognise=self._recognise)

    def _recognise(self, certificate: Certificate) -> Who:
        """Verify the server against the current credentials, in case it was revoked during the handshake."""
        return self._identity.papers.recognise_node(certificate, self._node)

    def clientConnectionFailed(self, connector: Any, reason: Failure) -> None:
        """Forward the failure to the wrapped factory."""
        self._factory.clientConnectionFailed(connector, reason)
