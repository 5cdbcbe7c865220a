"""Mutual authentication on top of `twisted.protocols.tls`.

Twisted and OpenSSL perform the handshake and the encryption, and check the CA's signature. This module adds the check
of the peer's name, expiry and revocation (see `paxos_twisted.security.identity`), and limits the rate of handshakes.

The contexts have no Python callbacks, unlike those of `CertificateOptions` and `optionsForClientTLS`. A cffi callback
needs writable, executable memory, which the systemd unit's `MemoryDenyWriteExecute` setting forbids. pyOpenSSL
cannot select an ALPN protocol without a callback, so the port that needs ALPN uses the standard library's `ssl`.
"""
# mypy: disallow-untyped-calls=False
# twisted.protocols and Failure are mostly unannotated.

import ssl
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any, Final

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ec import SECP256R1
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from OpenSSL import SSL, crypto
from twisted.internet.error import ConnectionAborted
from twisted.internet.interfaces import (
    IAddress,
    IHandshakeListener,
    IOpenSSLClientConnectionCreator,
    IOpenSSLServerConnectionCreator,
    IReactorTime,
)
from twisted.internet.protocol import Protocol, connectionDone
from twisted.protocols.policies import ProtocolWrapper, WrappingFactory
from twisted.protocols.tls import TLSMemoryBIOFactory, TLSMemoryBIOProtocol
from twisted.python.failure import Failure
from zope.interface import implementer

from paxos_twisted.common.principal import AuthenticationError, Principal
from paxos_twisted.protocol.frames import encode_frame
from paxos_twisted.protocol.handshake import HandshakeRejected
from paxos_twisted.security.identity import (
    ANONYMOUS,
    VERIFY_FLAGS,
    Certificate,
    Identity,
    PemBundle,
    TlsError,
    describe_tls_error,
)
from paxos_twisted.transport.handshake_limiter import HandshakeRateLimiter

HANDSHAKE_RECORD_TYPE: Final = b"\x16"
"""First byte of every TLS connection. Frames start with 0 and HTTP requests with a letter."""

INPUT_CHUNK_BYTES: Final = 16_384
"""Maximum input to pass to OpenSSL at once. Its buffer never shrinks, and the memory budget does not cover it."""

UNAUTHENTICATED_OVERHEAD_BYTES_MAX: Final = 20 * 1024
"""Limit on the input other than application data from an unauthenticated client, including an incomplete record.

Without it, every read could consist of thousands of key updates, and occupy the reactor for tens of milliseconds.
"""

HANDSHAKE_STEPS_PER_TURN: Final = 4
"""Maximum number of handshake steps per reactor turn. Each takes up to 1 ms and precedes authentication."""


@lru_cache(maxsize=16)
def _make_context(pem: PemBundle) -> SSL.Context:
    """Build a context for either side. Servers must present a certificate; clients may use a token instead."""
    context = SSL.Context(SSL.TLS_METHOD)
    context.set_min_proto_version(SSL.TLS1_3_VERSION)
    context.set_verify(SSL.VERIFY_PEER)
    context.set_tmp_ecdh(SECP256R1())  # The group that `Credentials.client_context` uses.
    context.set_options(SSL.OP_NO_TICKET)  # A resumed session could outlive a change of certificates.
    context.set_session_cache_mode(SSL.SESS_CACHE_OFF)
    context.set_mode(SSL.MODE_RELEASE_BUFFERS)
    store = context.get_cert_store()
    assert store is not None
    store.set_flags(VERIFY_FLAGS)
    for authority in x509.load_pem_x509_certificates(pem.ca):
        store.add_cert(crypto.X509.from_cryptography(authority))
    if pem.certificate:
        leaf, *intermediates = x509.load_pem_x509_certificates(pem.certificate)
        context.use_certificate(leaf)
        for intermediate in intermediates:
            context.add_extra_chain_cert(intermediate)
        key: Any = load_pem_private_key(pem.key, None)
        context.use_privatekey(key)
    return context


@implementer(IOpenSSLClientConnectionCreator, IOpenSSLServerConnectionCreator)
class _ConnectionCreator:
    """Creator of OpenSSL connections that use an identity's current credentials."""

    def __init__(self, identity: Identity) -> None:
        self._identity = identity

    def clientConnectionForTLS(self, tlsProtocol: TLSMemoryBIOProtocol) -> SSL.Connection:
        return SSL.Connection(_make_context(self._identity.credentials.pem))

    serverConnectionForTLS = clientConnectionForTLS


@implementer(IHandshakeListener)
class _PlaintextBuffer(Protocol):
    """The protocol above Twisted's TLS layer, which holds decrypted data until the peer has been verified."""

    def __init__(self) -> None:
        self.chunks: list[bytes] = []
        self.is_handshake_complete = False
        self.error = ""

    def handshakeCompleted(self) -> None:
        self.is_handshake_complete = True

    def dataReceived(self, data: bytes) -> None:
        self.chunks.append(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if type(reason.value) is SSL.Error:
            _library, _function, text = reason.value.args[0][0]
            self.error = describe_tls_error(text)
            reason.cleanFailure()  # Break the reference cycle through the traceback.


def _read_peer_certificate(connection: SSL.Connection) -> Certificate | None:
    try:
        certificate = connection.get_peer_certificate(as_cryptography=True)
        if certificate is None:
            return None
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (ValueError, x509.ExtensionNotFound, x509.UnsupportedGeneralNameType) as error:
        raise AuthenticationError("the certificate identifies neither a node nor a user") from error
    uris = tuple(names.get_values_for_type(x509.UniformResourceIdentifier))
    return Certificate(uris, certificate.serial_number, certificate.not_valid_after_utc.timestamp())


class _TwistedLayer(TLSMemoryBIOProtocol):
    """Twisted's TLS layer. Output is already coalesced, so its buffering subclass would only add a timer per write."""

    def is_write_stalled(self) -> bool:
        return bool(self.getHandle().want_read())

    def read_peer_certificate(self) -> Certificate | None:
        return _read_peer_certificate(self.getHandle())

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        # Otherwise Twisted builds a Failure for the missing close_notify, whose traceback keeps the OpenSSL state
        # alive until the cyclic GC runs. Both frames and HTTP detect truncation by themselves.
        self.getHandle().set_shutdown(SSL.SENT_SHUTDOWN | SSL.RECEIVED_SHUTDOWN)
        super().connectionLost(reason)


class _StandardLibraryLayer(Protocol):
    """A server-side replacement for `_TwistedLayer` that is based on `ssl`."""

    transport: Any

    def __init__(self, context: ssl.SSLContext, plaintext: _PlaintextBuffer) -> None:
        self._context = context
        self._plaintext = plaintext
        self._is_closed = self._has_write_failed = False

    def connectionMade(self) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._session = self._context.wrap_bio(self._incoming, self._outgoing, server_side=True)

    def is_write_stalled(self) -> bool:
        return self._has_write_failed

    def read_peer_certificate(self) -> Certificate | None:
        return Certificate.from_ssl(self._session) if self._session.getpeercert(binary_form=True) else None

    def dataReceived(self, data: bytes) -> None:
        if self._is_closed:
            return
        self._incoming.write(data)
        try:
            if not self._plaintext.is_handshake_complete:
                self._session.do_handshake()
                self._plaintext.handshakeCompleted()
            while self._incoming.pending and not self._is_closed:
                if record := self._session.read(INPUT_CHUNK_BYTES):  # No record is larger.
                    self._plaintext.dataReceived(record)
                else:
                    self.loseConnection()
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            self._is_closed, self._plaintext.error = True, describe_tls_error(error.reason or "unknown error")
        if self._outgoing.pending:
            self.transport.write(self._outgoing.read())
        if self._is_closed:
            self.transport.loseConnection()

    def write(self, data: bytes) -> None:
        if self._is_closed:
            return
        records = []
        try:
            for offset in range(0, len(data), INPUT_CHUNK_BYTES):  # The output buffer never shrinks either.
                self._session.write(data[offset : offset + INPUT_CHUNK_BYTES])
                records.append(self._outgoing.read())
        except ssl.SSLError:
            self._has_write_failed = True
        self.transport.write(b"".join(records))

    def writeSequence(self, data: Iterable[bytes]) -> None:
        self.write(b"".join(data))

    def loseConnection(self) -> None:
        """Send close_notify."""
        self._is_closed = True
        with suppress(ssl.SSLError):
            self._session.unwrap()
        self.transport.write(self._outgoing.read())


_TlsLayer = _TwistedLayer | _StandardLibraryLayer


class TlsProtocol(ProtocolWrapper):
    """A TLS connection that exchanges data only with a verified peer.

    The wrapped protocol is connected as soon as the socket is, so its deadlines and limits cover the handshake. If the
    handshake or the verification fails, its `connectionLost` receives a `TlsError`.
    """

    factory: Any
    transport: Any
    wrappedProtocol: Any

    def __init__(self, factory: Any, protocol: Any) -> None:
        super().__init__(factory, protocol)
        self.principal: Principal | None = None
        """The verified peer, `ANONYMOUS` if it sent no certificate, or None without a completed handshake."""
        self._plaintext = _PlaintextBuffer()
        self._tls: _TlsLayer = factory.make_layer(self._plaintext)
        self._pending_writes: list[bytes] = []
        self._is_closing = False
        self._error = ""

    # Called by the wrapped protocol

    def write(self, data: bytes) -> None:
        """Encrypt and send data, or buffer it until the peer has been verified."""
        if self.principal is None:
            self._pending_writes.append(data)
        else:
            self._tls.write(data)
            # Twisted would buffer all further output without backpressure until the peer completes its message.
            if data and not self._is_closing and self._tls.is_write_stalled():
                self._abort("the peer sent an incomplete TLS handshake message")

    def writeSequence(self, data: Iterable[bytes]) -> None:
        self.write(b"".join(data))

    def loseWriteConnection(self) -> None:
        """Send close_notify and half-close the connection. Further input is discarded."""
        if self._shut_down():
            self.transport.loseWriteConnection()

    def loseConnection(self) -> None:
        """Send close_notify and close the connection, without waiting for the peer's close_notify."""
        if self._shut_down():
            super().loseConnection()

    def _shut_down(self) -> bool:
        """Send close_notify, or abort the connection and return False if the handshake is incomplete."""
        self._is_closing = True
        if not self._plaintext.is_handshake_complete:
            self.transport.abortConnection()
            return False
        self._tls.loseConnection()
        return True

    def _abort(self, error: str) -> None:
        self._is_closing, self._error = True, error
        self.transport.abortConnection()

    # Called by the transport

    def connectionMade(self) -> None:
        self._tls.makeConnection(self.transport)

    def dataReceived(self, data: bytes) -> None:
        """Decrypt one read, and deliver all of its records in one call."""
        if self._is_closing:
            return
        self._decrypt(data)
        if self.principal is None and self._plaintext.is_handshake_complete:
            self._verify_peer()
        chunks, self._plaintext.chunks = self._plaintext.chunks, []
        if chunks and self.principal is not None:
            self.wrappedProtocol.dataReceived(b"".join(chunks))

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._is_closing = True
        if self._tls.connected:
            self._tls.connectionLost(reason)
        error = self._error or self._plaintext.error
        super().connectionLost(Failure(TlsError(error)) if error else reason)

    def _decrypt(self, data: bytes) -> None:
        for offset in range(0, len(data), INPUT_CHUNK_BYTES):
            self._tls.dataReceived(data[offset : offset + INPUT_CHUNK_BYTES])

    def _verify_peer(self) -> None:
        try:
            self.principal = self.factory.verify(self._tls.read_peer_certificate())
        except AuthenticationError as error:
            self._error = str(error)
            self._reject_peer()
            return
        self._tls.writeSequence(self._pending_writes)
        self._pending_writes.clear()

    def _reject_peer(self) -> None:
        self.loseConnection()


class _ServerProtocol(TlsProtocol):
    """An inbound connection, which starts TLS when the client does."""

    def __init__(self, factory: Any, protocol: Any, on_close: Callable[[Principal | None, bool], None]) -> None:
        super().__init__(factory, protocol)
        self._on_close = on_close
        self._is_plaintext = False
        self._is_authenticated = False
        self._overhead_bytes_left = UNAUTHENTICATED_OVERHEAD_BYTES_MAX

    def set_authenticated(self) -> None:
        """Lift the overhead limit, because the client has presented a valid token."""
        self._is_authenticated = True

    def connectionMade(self) -> None:
        """Wait for the first byte, so that an idle connection allocates no TLS state."""

    def dataReceived(self, data: bytes) -> None:
        if self.principal is not None or self._is_closing:
            super().dataReceived(data)
        elif self._is_plaintext:
            self.wrappedProtocol.dataReceived(data)
        elif self._tls.connected or data.startswith(HANDSHAKE_RECORD_TYPE):
            if not self._tls.connected:
                self._tls.makeConnection(self.transport)
            self.factory.scheduler.run_step(self.transport, partial(super().dataReceived, data))
        else:
            self._on_plaintext(data)

    def _decrypt(self, data: bytes) -> None:
        """Decrypt input, and abort the connection if an unauthenticated client exceeds its overhead limit."""
        if self.principal is not ANONYMOUS or self._is_authenticated:
            super()._decrypt(data)
            return
        chunks = self._plaintext.chunks
        while data and self._overhead_bytes_left:
            size, count = min(len(data), self._overhead_bytes_left), len(chunks)
            super()._decrypt(data[:size])
            self._overhead_bytes_left -= size - sum(map(len, chunks[count:]))
            data = data[size:]
        if data:
            chunks.clear()
            self._abort("the peer sent too many empty or tiny TLS records")

    def _on_plaintext(self, data: bytes) -> None:
        if self.factory.allows_plaintext:
            self._is_plaintext = True
            self.wrappedProtocol.dataReceived(data)
        else:
            self._is_closing, self._error = True, "the peer sent plaintext, but this node requires TLS (security: tls)"
            self.transport.write(self.factory.plaintext_rejection)
            self.transport.loseConnection()

    def write(self, data: bytes) -> None:
        if self._is_plaintext:
            self.transport.write(data)
        else:
            self._is_authenticated |= self.factory.authenticates_before_reply
            super().write(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        is_probe = self._is_plaintext or not (self._tls.connected or reason.check(ConnectionAborted))
        self._on_close(self.principal, is_probe)
        super().connectionLost(reason)

    def _shut_down(self) -> bool:
        return self._is_plaintext or super()._shut_down()

    def _reject_peer(self) -> None:
        """Send the reason and half-close, because a close with unread input would reset the connection."""
        self._tls.write(self.factory.encode_rejection(self._error))
        self.loseWriteConnection()


class TlsScheduler:
    """The limits on inbound handshakes that all ports of a node share.

    Args:
        clock: The reactor's clock.
        is_exempt: Predicate for principals that the per-address rate limit does not charge.
    """

    def __init__(
        self, clock: IReactorTime, is_exempt: Callable[[Principal | None], bool] = lambda principal: False
    ) -> None:
        self.limiter = HandshakeRateLimiter(clock, is_exempt)
        self.clock = clock
        self._pending: deque[tuple[Any, Callable[[], None]]] = deque()
        self._steps_left = HANDSHAKE_STEPS_PER_TURN

    def run_step(self, transport: Any, step: Callable[[], None]) -> None:
        """Run a handshake step now, or pause its transport until a later turn has capacity."""
        if not self._steps_left:
            transport.pauseProducing()
            self._pending.append((transport, step))
            return
        if self._steps_left == HANDSHAKE_STEPS_PER_TURN:
            self.clock.callLater(0, self._begin_turn)
        self._steps_left -= 1
        step()

    def _begin_turn(self) -> None:
        self._steps_left = HANDSHAKE_STEPS_PER_TURN
        while self._pending and self._steps_left:
            transport, step = self._pending.popleft()
            if not transport.disconnecting:
                transport.resumeProducing()
                self.run_step(transport, step)


class TlsServerFactory(WrappingFactory[Any]):
    """Server factory that requires TLS for the framed protocol of peers and clients.

    Args:
        factory: The wrapped factory.
        identity: The node's TLS identity.
        scheduler: The scheduler shared by all of the node's ports.
        plaintext_rejection: The bytes to send to a client that does not use TLS.
    """

    noisy = False
    allows_plaintext = False
    authenticates_before_reply = True
    """Whether a connection that stays open after the first reply has been authenticated."""

    def __init__(
        self, factory: Any, identity: Identity, scheduler: TlsScheduler, plaintext_rejection: bytes = b""
    ) -> None:
        super().__init__(factory)
        self.tls_factory = TLSMemoryBIOFactory(_ConnectionCreator(identity), False, factory, scheduler.clock)
        self.scheduler = scheduler
        self.plaintext_rejection = plaintext_rejection
        self._identity = identity

    def buildProtocol(self, addr: IAddress | None) -> TlsProtocol | None:
        """Accept a connection, or return None to close it if its address exceeds the rate limit."""
        limiter, host = self.scheduler.limiter, getattr(addr, "host", "")
        protocol = self.wrappedFactory.buildProtocol(addr) if limiter.try_accept(host) else None
        if protocol is None:
            return None
        return _ServerProtocol(self, protocol, partial(limiter.record_close, host, self.scheduler.clock.seconds()))

    def make_layer(self, plaintext: _PlaintextBuffer) -> _TlsLayer:
        return _TwistedLayer(self.tls_factory, plaintext)

    def verify(self, certificate: Certificate | None) -> Principal:
        """Return the client's principal, or raise `AuthenticationError`."""
        return ANONYMOUS if certificate is None else self._identity.verify(certificate)

    def encode_rejection(self, reason: str) -> bytes:
        """Encode the reply to a client whose certificate fails verification."""
        return encode_frame(msgspec.msgpack.encode(HandshakeRejected("certificate", reason)))


class OptionalTlsServerFactory(TlsServerFactory):
    """Server factory for the HTTP port, which also accepts plaintext from health checks and browsers.

    Plaintext connections have no principal.
    """

    allows_plaintext = True
    authenticates_before_reply = False

    def encode_rejection(self, reason: str) -> bytes:
        return _encode_http_rejection(reason)


class AlpnServerFactory(TlsServerFactory):
    """Server factory for HTTP that requires TLS, and selects the first of `protocols` that the client offers.

    The wrapped protocol must call `set_authenticated` on its transport when a client has presented a valid token.
    """

    authenticates_before_reply = False

    def __init__(self, factory: Any, identity: Identity, scheduler: TlsScheduler, protocols: Sequence[str]) -> None:
        super().__init__(factory, identity, scheduler, _encode_http_rejection("this port requires TLS; use https://"))
        self._alpn_protocols = protocols

    def make_layer(self, plaintext: _PlaintextBuffer) -> _TlsLayer:
        context = self._identity.credentials.server_context
        assert context is not None
        context.set_alpn_protocols(self._alpn_protocols)
        return _StandardLibraryLayer(context, plaintext)

    def encode_rejection(self, reason: str) -> bytes:
        return _encode_http_rejection(reason)


def _encode_http_rejection(reason: str) -> bytes:
    body = f"{reason}\n".encode()
    return b"HTTP/1.1 403 Forbidden\r\nContent-Type: text/plain\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body)


class TlsClientFactory(WrappingFactory[Any]):
    """Client factory that wraps another factory's protocol in TLS.

    Args:
        factory: The wrapped factory.
        identity: The local TLS identity.
        clock: The reactor's clock.
        node: The node ID that the server's certificate must have, or None to accept any node of the cluster.
    """

    noisy = False
    protocol = TlsProtocol

    def __init__(self, factory: Any, identity: Identity, clock: IReactorTime, node: int | None = None) -> None:
        super().__init__(factory)
        self.tls_factory = TLSMemoryBIOFactory(_ConnectionCreator(identity), True, factory, clock)
        self._identity = identity
        self._node = node

    def make_layer(self, plaintext: _PlaintextBuffer) -> _TlsLayer:
        return _TwistedLayer(self.tls_factory, plaintext)

    def verify(self, certificate: Certificate | None) -> Principal:
        """Return the server's principal, or raise `AuthenticationError`."""
        if certificate is None:
            raise AuthenticationError("the server presented no certificate")
        return self._identity.verify_node(certificate, self._node)
