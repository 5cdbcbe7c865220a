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

from paxos_twisted.common.principal import NODE, AuthenticationError, Principal
from paxos_twisted.security.identity import ANONYMOUS, Certificate, Credentials, Identity, describe_tls_error
from paxos_twisted.transport.handshake_limiter import HandshakeRateLimiter
from paxos_twisted.transport.interfaces import Clock

HANDSHAKE_RECORD_TYPE: Final = b"\x16"
"""First byte of every TLS connection. Frames start with 0 and HTTP requests with a letter."""

RECORD_BYTES_MAX: Final = 16_384
"""Maximum plaintext size of a TLS record."""

RECORD_HEADER_BYTES: Final = 5
"""Size of a record header: the content type, the version and a two-byte length."""

RECORD_TYPES: Final = range(20, 24)

OVERHEAD_BYTES_MAX: Final = 32 * 1024
"""Allowance for records without application data, in addition to 0.1% of the data received.

The limit stops a peer from wasting CPU with key updates, or memory with input after its close_notify.
"""

EMPTY_RECORD_COST_BYTES: Final = 1024
"""Minimum overhead charged for a record without application data."""

UNAUTHENTICATED_RECORD_COST_BYTES: Final = 128
"""Overhead charged per data record before a client without a certificate authenticates, to deter tiny records."""

SMALL_RECORD_BYTES: Final = 1024
SMALL_RECORDS_MAX: Final = 64
"""Number of small records that a client can send without receiving output before it is throttled.

A single read can contain 3000 one-byte records.
"""

THROTTLE_INTERVAL_S: Final = 0.002
"""Time between resumptions of throttled connections, which are served one at a time."""

HANDSHAKE_STEPS_PER_TURN: Final = 4
"""Maximum number of handshake steps per reactor turn. Each takes up to 1 ms and precedes authentication."""


class TlsError(Exception):
    """The TLS handshake, certificate verification or record processing failed."""


class TlsScheduler:
    """Scheduler that spreads server-side TLS work over reactor turns, so that it cannot starve other traffic.

    Handshakes share one queue. Connections that send many small records share a second, slower one.
    """

    def __init__(self, clock: Clock, is_exempt: Callable[[Principal | None], bool] = lambda principal: False) -> None:
        self.limiter = HandshakeRateLimiter(clock, is_exempt)
        self.clock = clock
        self._pending: deque[TlsProtocol] = deque()
        self._steps_left = HANDSHAKE_STEPS_PER_TURN
        self._throttled: dict[TlsProtocol, None] = {}  # An ordered set. A timer runs while it is non-empty.

    def schedule_handshake(self, connection: "TlsProtocol") -> None:
        """Run a connection's next handshake step now, or pause reading until a later turn has capacity."""
        self._pending.append(connection)
        if self._steps_left:
            self._run_next_step()
        else:
            connection.transport.pauseProducing()

    def throttle(self, connection: "TlsProtocol") -> None:
        """Pause a connection that has sent too many small records, and queue it for resumption."""
        if not self._throttled:
            self.clock.callLater(THROTTLE_INTERVAL_S, self._resume_next_throttled)
        self._throttled[connection] = None
        connection.transport.pauseProducing()

    def _resume_next_throttled(self) -> None:
        connection = next(iter(self._throttled))
        del self._throttled[connection]
        if self._throttled:
            self.clock.callLater(THROTTLE_INTERVAL_S, self._resume_next_throttled)
        connection.resume_after_throttle()

    def _run_next_step(self) -> None:
        if self._steps_left == HANDSHAKE_STEPS_PER_TURN:
            self.clock.callLater(0, self._begin_turn)
        self._steps_left -= 1
        self._pending.popleft().process_records()

    def _begin_turn(self) -> None:
        self._steps_left = HANDSHAKE_STEPS_PER_TURN
        while self._pending and self._steps_left:
            self._pending[0].transport.resumeProducing()
            self._run_next_step()


class TlsProtocol(Protocol):
    """The TLS layer of one connection, which acts as the transport of the wrapped protocol.

    Args:
        inner: The wrapped protocol.
        credentials: The local certificate and trust settings.
        context: The client or server context from `credentials`.
        verify_peer: On the client side, maps the server's certificate to a principal or rejects it.
        scheduler: On the server side, the scheduler for handshake steps.
    """

    transport: Any
    _is_plaintext = False

    def __init__(
        self,
        inner: Any,
        credentials: Credentials,
        context: ssl.SSLContext,
        *,
        verify_peer: Callable[[Certificate], Principal] | None = None,
        scheduler: TlsScheduler | None = None,
    ) -> None:
        self.inner = inner
        self.principal: Principal | None = None
        """The verified peer, `ANONYMOUS` if it sent no certificate, or None without a completed handshake."""
        self.is_authenticated = False
        """Whether the wrapped protocol has authenticated and admitted the peer."""
        self.on_close: Callable[[Principal | None, bool], object] = lambda principal, is_probe: None
        self._credentials = credentials
        self._verify_peer = verify_peer
        self._scheduler = scheduler
        # BIOs never shrink, so they are fed one record at a time.
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._receive_buffer = b""  # Unprocessed or incomplete records.
        self._overhead_bytes = self._data_bytes = self._small_records = 0
        self._is_throttled = False  # Complete records are waiting in `_receive_buffer`.
        self._is_paused = False  # Paused by the wrapped protocol.
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=scheduler is not None)
        self._pending_writes: list[bytes] | None = []  # None once the handshake has completed.
        self._has_received_data = False  # Tracked only on the server side.
        self._is_closing = False
        self._is_lost = False
        self._error = ""

    def __getattr__(self, name: str) -> Any:
        """Delegate all other attributes to the underlying transport."""
        return getattr(self.transport, name)

    # Called by the wrapped protocol

    def write(self, data: bytes) -> None:
        """Encrypt and send data, or buffer it until the handshake completes."""
        if self._pending_writes is not None:
            self._pending_writes.append(data)
            return
        if self._is_closing or self._error:
            return
        self._small_records = 0
        if 0 < len(data) <= RECORD_BYTES_MAX:  # Fast path: a single record.
            self._tls.write(data)
            self.transport.write(self._outgoing.read())
            return
        records = []
        for offset in range(0, len(data), RECORD_BYTES_MAX):
            self._tls.write(data[offset : offset + RECORD_BYTES_MAX])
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
        if self._is_throttled and self._scheduler is not None:
            self._scheduler.throttle(self)
        else:
            self.transport.resumeProducing()

    def loseWriteConnection(self) -> None:
        """Send close_notify and half-close the connection. Further input is discarded."""
        if self._send_close_notify():
            self.transport.loseWriteConnection()

    def loseConnection(self) -> None:
        """Send close_notify and close the connection."""
        if self._send_close_notify():
            self.transport.loseConnection()

    def _send_close_notify(self) -> bool:
        """Start TLS shutdown, or abort the connection and return False if the handshake is incomplete."""
        if self._pending_writes is not None:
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
        self._advance_handshake()

    def dataReceived(self, data: bytes) -> None:
        if self._error or self._is_closing:
            return
        if self.is_authenticated and not self._receive_buffer and self._small_records < SMALL_RECORDS_MAX:
            size = len(data) - RECORD_HEADER_BYTES
            # Fast path: exactly one complete record.
            if 0 < size <= RECORD_BYTES_MAX and data[3] << 8 | data[4] == size:
                self._incoming.write(data)
                if plaintext := self._read():
                    self._small_records += size < SMALL_RECORD_BYTES
                    self._data_bytes += size
                    self.inner.dataReceived(plaintext)
                    return
                self._charge_overhead(max(size, EMPTY_RECORD_COST_BYTES))
                data = b""
        if not self._has_received_data and self._scheduler is not None:
            self._has_received_data = True
            if not data.startswith(HANDSHAKE_RECORD_TYPE):
                self.on_plaintext(data)
                return
        self._receive_buffer += data
        if self._pending_writes is not None and self._scheduler is not None:
            self._scheduler.schedule_handshake(self)
        else:
            self.process_records()

    def resume_after_throttle(self) -> None:
        """Process another batch of small records, unless the wrapped protocol has paused reading."""
        if not self._is_paused:
            self.transport.resumeProducing()
            self._small_records = 0
            self.process_records()

    def process_records(self) -> None:
        """Process buffered records, advancing the handshake and delivering application data."""
        buffer, offset, self._is_throttled = self._receive_buffer, 0, False
        chunks: list[bytes] = []
        while offset + RECORD_HEADER_BYTES <= len(buffer) and not (self._error or self._is_lost or self._is_closing):
            # OpenSSL rejects longer records.
            size = RECORD_HEADER_BYTES + min(buffer[offset + 3] << 8 | buffer[offset + 4], RECORD_BYTES_MAX + 256)
            if offset + size > len(buffer) and buffer[offset] in RECORD_TYPES:
                break
            if size < SMALL_RECORD_BYTES:
                if (
                    self._small_records >= SMALL_RECORDS_MAX
                    and self._scheduler
                    and self.principal
                    and self.principal.kind != NODE
                ):
                    self._is_throttled = True
                    self._scheduler.throttle(self)
                    break
                self._small_records += 1
            self._incoming.write(buffer[offset : offset + size])
            offset, plaintext = offset + size, b""
            if self._pending_writes is not None:
                self._advance_handshake()
            elif plaintext := self._read():
                chunks.append(plaintext)
                self._data_bytes += len(plaintext)
                if self.is_authenticated or self.principal is not ANONYMOUS:
                    continue
            self._charge_overhead(
                UNAUTHENTICATED_RECORD_COST_BYTES if plaintext else max(size, EMPTY_RECORD_COST_BYTES)
            )
        self._receive_buffer = buffer[offset:]
        if chunks:
            self.inner.dataReceived(b"".join(chunks))
        if self._error and not self._is_lost:
            self.transport.loseConnection()

    def _charge_overhead(self, size: int) -> None:
        self._overhead_bytes += size
        if self._overhead_bytes > OVERHEAD_BYTES_MAX + self._data_bytes // 1000:
            self._error = self._error or "the peer sent too many empty or tiny TLS records"

    def _read(self) -> bytes:
        try:
            return self._tls.read(RECORD_BYTES_MAX)
        except (ssl.SSLWantReadError, ssl.SSLZeroReturnError):
            pass
        except ssl.SSLError as error:
            self._error = describe_tls_error(error)
        return b""

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self._error:
            reason = Failure(TlsError(self._error))
        self._is_lost = True
        self.on_close(
            self.principal, self._is_plaintext or not (self._has_received_data or reason.check(ConnectionAborted))
        )
        inner = self.inner
        del self.inner  # Break the reference cycle; the cyclic GC runs rarely in this process.
        inner.connectionLost(reason)

    def on_plaintext(self, data: bytes) -> None:
        """Reject a connection that did not start with a TLS handshake."""
        self._error = "the peer sent plaintext, but this node requires TLS (security: tls)"
        self.transport.loseConnection()

    def _advance_handshake(self) -> None:
        try:
            self._tls.do_handshake()
            self.transport.write(self._outgoing.read())
            certificate = self._tls.getpeercert()
            if self._verify_peer is not None:
                self.principal = self._verify_peer(certificate or {})
            else:
                self.principal = self._credentials.verify(certificate) if certificate else ANONYMOUS
        except ssl.SSLWantReadError:
            self.transport.write(self._outgoing.read())
        except ssl.SSLError as error:
            self.transport.write(self._outgoing.read())  # Send the TLS alert.
            self._error = describe_tls_error(error)
        except AuthenticationError as error:
            self._error = str(error)
        else:
            pending_writes, self._pending_writes = self._pending_writes, None
            if pending_writes:
                self.write(b"".join(pending_writes))


class TlsServerFactory(Factory[Protocol]):
    """Server factory that wraps another factory's protocols in TLS.

    Args:
        factory: The wrapped factory.
        identity: The node's TLS identity.
        scheduler: The scheduler shared by all of the node's ports.
        plaintext_rejection: The bytes to send to a client that does not use TLS.
    """

    noisy = False

    def __init__(
        self, factory: Any, identity: Identity, scheduler: TlsScheduler, plaintext_rejection: bytes = b""
    ) -> None:
        self.factory = factory
        self.identity = identity
        self.scheduler = scheduler
        self.plaintext_rejection = plaintext_rejection

    def doStart(self) -> None:
        """Start the wrapped factory."""
        self.factory.doStart()

    def doStop(self) -> None:
        """Stop the wrapped factory."""
        self.factory.doStop()

    def buildProtocol(self, addr: IAddress | None) -> Protocol | None:
        """Accept a connection, or return None to close it if its address exceeds the rate limit."""
        limiter, host = self.scheduler.limiter, getattr(addr, "host", "")
        inner = self.factory.buildProtocol(addr) if limiter.try_accept(host) else None
        if inner is None:
            return None
        protocol = self.wrap_protocol(inner, self.identity.credentials)
        protocol.on_close = partial(limiter.record_close, host, self.scheduler.clock.seconds())
        return protocol

    def wrap_protocol(self, inner: Any, credentials: Credentials) -> TlsProtocol:
        """Wrap a protocol in a server-side TLS layer."""
        return _TlsOnlyProtocol(self, inner, credentials)


class _TlsOnlyProtocol(TlsProtocol):
    """A server-side connection that requires TLS."""

    def __init__(self, server_factory: TlsServerFactory, inner: Any, credentials: Credentials) -> None:
        super().__init__(inner, credentials, credentials.server_context, scheduler=server_factory.scheduler)
        self._server_factory = server_factory

    def on_plaintext(self, data: bytes) -> None:
        """Send the unencrypted rejection, then close the connection."""
        self.transport.write(self._server_factory.plaintext_rejection)
        super().on_plaintext(data)


class OptionalTlsServerFactory(TlsServerFactory):
    """Server factory that accepts both TLS and plaintext. Plaintext connections have no principal."""

    def wrap_protocol(self, inner: Any, credentials: Credentials) -> TlsProtocol:
        """Wrap a protocol in a layer that detects TLS from the first byte."""
        return _OptionalTlsProtocol(inner, credentials, credentials.server_context, scheduler=self.scheduler)


class _OptionalTlsProtocol(TlsProtocol):
    """A server-side connection that becomes a pass-through if the client does not use TLS."""

    def makeConnection(self, transport: Any) -> None:
        # twisted.web checks whether its transport is an IPushProducer.
        directlyProvides(self, providedBy(transport))
        super().makeConnection(transport)

    def on_plaintext(self, data: bytes) -> None:
        """Switch to pass-through mode."""
        self._is_plaintext = True
        self._pending_writes = None
        self.inner.dataReceived(data)

    def dataReceived(self, data: bytes) -> None:
        if self._is_plaintext:
            self.inner.dataReceived(data)
        else:
            super().dataReceived(data)

    def write(self, data: bytes) -> None:
        if self._is_plaintext:
            self.transport.write(data)
        else:
            super().write(data)

    def loseConnection(self) -> None:
        if self._is_plaintext:
            self.transport.loseConnection()
        else:
            super().loseConnection()


class TlsClientFactory(ClientFactory[Protocol]):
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
        inner, credentials = self._factory.buildProtocol(addr), self._identity.credentials
        return (
            None
            if inner is None
            else TlsProtocol(inner, credentials, credentials.client_context, verify_peer=self._verify_peer)
        )

    def _verify_peer(self, certificate: Certificate) -> Principal:
        """Verify the server against the current credentials, in case it was revoked during the handshake."""
        return self._identity.credentials.verify_node(certificate, self._node)

    def clientConnectionFailed(self, connector: Any, reason: Failure) -> None:
        """Forward the failure to the wrapped factory."""
        self._factory.clientConnectionFailed(connector, reason)
