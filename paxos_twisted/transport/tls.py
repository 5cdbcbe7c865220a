"""Mutually authenticated TLS for Twisted, on the standard library's `ssl`.

OpenSSL performs the handshake and the encryption, and checks the CA's signature. This module adds the check of the
peer's name, expiry and revocation (see `paxos_twisted.security.identity`), and limits unauthenticated clients.

Twisted's own TLS layer needs pyOpenSSL, which takes more CPU time per message and cannot serve the etcd port: gRPC
requires ALPN, and pyOpenSSL offers it only through a callback that fails under systemd's `MemoryDenyWriteExecute`. This
module therefore moves the bytes between OpenSSL and Twisted itself.
"""
# mypy: disallow-untyped-calls=False
# twisted.protocols and Failure are mostly unannotated.

import ssl
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec
from twisted.internet.protocol import connectionDone
from twisted.protocols.policies import ProtocolWrapper, WrappingFactory
from twisted.python.failure import Failure

from paxos_twisted.common.principal import AuthenticationError, Principal
from paxos_twisted.protocol.frames import encode_frame
from paxos_twisted.protocol.handshake import HandshakeRejected
from paxos_twisted.security.certificates import Certificate
from paxos_twisted.security.identity import Identity
from paxos_twisted.security.tls_contexts import ANONYMOUS, TlsError, describe_tls_error, make_etcd_context

HANDSHAKE_RECORD_TYPE: Final = b"\x16"
"""First byte of every TLS connection. Frames start with 0 and HTTP requests with a letter."""

RECORD_BYTES_MAX: Final = 16_384
"""Maximum plaintext in a TLS record, and the most data to pass to OpenSSL at once.

Its buffers never shrink, and the memory budget does not cover them.
"""

UNAUTHENTICATED_OVERHEAD_BYTES_MAX: Final = 22 * 1024
"""Limit on the input other than application data from an unauthenticated client, including an incomplete record."""

TLS_HANDSHAKE_BYTES_MAX: Final = 12 * 1024
"""Limit on a client's handshake. OpenSSL parses a certificate chain in one call, which takes up to 1 ms per KiB."""


class TlsProtocol(ProtocolWrapper):
    """A TLS connection that exchanges data only with a verified peer.

    The wrapped protocol is connected as soon as this one is, so its deadlines and limits cover the handshake. If the
    handshake or the verification fails, its `connectionLost` receives a `TlsError`.
    """

    factory: Any
    transport: Any
    wrappedProtocol: Any

    def __init__(self, factory: Any, protocol: Any) -> None:
        super().__init__(factory, protocol)
        self.principal: Principal | None = None
        """The verified peer, `ANONYMOUS` if it sent no certificate, or None without a completed handshake."""
        self._session: Any = None  # An `ssl.SSLObject`, from the start of the handshake until the connection is lost.
        self._is_handshake_complete = False
        self._pending_writes: list[bytes] = []
        self._is_closing = False
        self._error = ""

    # Called by the wrapped protocol

    def write(self, data: bytes) -> None:
        """Encrypt and send data, or buffer it until the peer has been verified."""
        if self._is_closing:
            return
        if self.principal is None:
            self._pending_writes.append(data)
        else:
            self._send(data)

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
        was_closing, self._is_closing = self._is_closing, True
        if not self._is_handshake_complete:
            self.transport.abortConnection()
            return False
        if not was_closing:
            with suppress(ssl.SSLError):
                self._session.unwrap()
            self.transport.write(self._outgoing.read())
        return True

    def _send(self, data: bytes) -> None:
        try:
            if len(data) > RECORD_BYTES_MAX:
                view = memoryview(data)
                records = []
                for offset in range(0, len(data), RECORD_BYTES_MAX):
                    self._session.write(view[offset : offset + RECORD_BYTES_MAX])
                    records.append(self._outgoing.read())
                self.transport.write(b"".join(records))
            elif data:
                self._session.write(data)
                self.transport.write(self._outgoing.read())
        except ssl.SSLError:  # Waiting for the rest of the message would mean buffering output without backpressure.
            self._abort("the peer sent an incomplete TLS handshake message")

    def _abort(self, error: str) -> None:
        self._is_closing = True
        self._error = error
        self.transport.abortConnection()

    # Called by the transport

    def connectionMade(self) -> None:
        self._create_session()
        with suppress(ssl.SSLWantReadError):
            self._session.do_handshake()
        self.transport.write(self._outgoing.read())

    def dataReceived(self, data: bytes) -> None:
        """Decrypt one read, and deliver all of its records in one call."""
        if plaintext := self._decrypt(data):
            self.wrappedProtocol.dataReceived(plaintext)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Free the TLS state. A missing close_notify is no error, because both frames and HTTP detect truncation."""
        if self._session is not None:
            del self._incoming, self._outgoing  # The wrapped protocol may keep this object alive.
        self._is_closing = True
        self._session = None
        super().connectionLost(Failure(TlsError(self._error)) if self._error else reason)

    def _create_session(self) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._session = self.factory.wrap_bio(self._incoming, self._outgoing)

    def _decrypt(self, data: bytes) -> bytes:
        """Process input, and return the application data of the records that it completes."""
        if self._is_closing:
            return b""
        if len(data) > RECORD_BYTES_MAX:
            offsets = range(0, len(data), RECORD_BYTES_MAX)
            return b"".join([self._decrypt(data[offset : offset + RECORD_BYTES_MAX]) for offset in offsets])
        incoming = self._incoming
        outgoing = self._outgoing
        records = []
        incoming.write(data)
        try:
            if self.principal is None:
                self._session.do_handshake()
                self._is_handshake_complete = True
                self._verify_peer()  # Before any further record, which could make the certificate unavailable.
            while incoming.pending and not self._is_closing:
                if record := self._session.read(RECORD_BYTES_MAX):
                    records.append(record)
                else:  # The peer sent close_notify.
                    self._shut_down()
                    self.transport.loseConnection()
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            self._is_closing = True
            reason = error.reason or "unknown error"
            self._error = describe_tls_error(reason, is_established=self._is_handshake_complete)
            self.transport.write(outgoing.read())  # The alert.
            self.transport.loseConnection()
        if outgoing.pending:
            self.transport.write(outgoing.read())
        return b"".join(records)

    def _read_certificate(self) -> Certificate | None:
        try:
            return Certificate.from_ssl(self._session) if self._session.getpeercert(binary_form=True) else None
        except ValueError as error:
            raise AuthenticationError("the certificate identifies neither a node nor a user") from error

    def _verify_peer(self) -> None:
        try:
            self.principal = self.factory.verify(self._read_certificate())
        except AuthenticationError as error:
            self._error = str(error)
            self._reject_peer()
            return
        self._send(b"".join(self._pending_writes))
        self._pending_writes.clear()

    def _reject_peer(self) -> None:
        self.loseConnection()


class _ServerProtocol(TlsProtocol):
    """An inbound connection, which starts TLS when the client does.

    Until `set_authenticated` is called, it limits the input that is not application data. The gate below it passes on
    that input in small pieces, so OpenSSL never sees much more than the limit.
    """

    def __init__(self, factory: TlsServerFactory, protocol: Any) -> None:
        super().__init__(factory, protocol)
        self._is_plaintext = False
        self._is_authenticated = False
        self._overhead_bytes_left = TLS_HANDSHAKE_BYTES_MAX

    def set_authenticated(self) -> None:
        """Lift the limits for unauthenticated clients, because this one has presented valid credentials."""
        self._is_authenticated = True
        self.transport.set_authenticated()

    def connectionMade(self) -> None:
        """Wait for the first byte, which shows whether the client uses TLS."""

    def dataReceived(self, data: bytes) -> None:
        if self._is_closing:
            return
        if self._session is None:
            if self._is_plaintext or not data.startswith(HANDSHAKE_RECORD_TYPE):
                self._on_plaintext(data)
                return
            self._create_session()
        plaintext = self._decrypt(data)
        if not self._is_authenticated:
            self._overhead_bytes_left -= len(data) - len(plaintext)
            if self._overhead_bytes_left <= 0 and not self._is_closing:
                excess = "too many empty or tiny TLS records" if self.principal else "too large a TLS handshake"
                self._abort(f"the peer sent {excess}")
                return
        if plaintext:
            self.wrappedProtocol.dataReceived(plaintext)

    def _verify_peer(self) -> None:
        super()._verify_peer()
        self._overhead_bytes_left = UNAUTHENTICATED_OVERHEAD_BYTES_MAX

    def _on_plaintext(self, data: bytes) -> None:
        if self.factory.allows_plaintext:
            self._is_plaintext = True
            self.wrappedProtocol.dataReceived(data)
        else:
            self._is_closing = True
            self._error = "the peer sent plaintext, but this node requires TLS (security: tls)"
            self.transport.write(self.factory.plaintext_rejection)
            self.transport.loseConnection()

    def write(self, data: bytes) -> None:
        if self._is_plaintext:
            self.transport.write(data)
        else:
            super().write(data)

    def _shut_down(self) -> bool:
        return self._is_plaintext or super()._shut_down()

    def _reject_peer(self) -> None:
        """Send the reason and half-close, because a close with unread input would reset the connection."""
        self._send(self.factory.encode_rejection(self._error))
        self.loseWriteConnection()


class CertifiedServerProtocol(_ServerProtocol):
    """An inbound connection whose factory accepts only certificates that need no further authentication."""

    def _verify_peer(self) -> None:
        super()._verify_peer()
        self._is_authenticated = self.principal is not None


class TlsServerFactory(WrappingFactory[Any]):
    """Server factory that requires TLS for the framed protocol of peers and clients.

    The wrapped protocol must call `set_authenticated` on its transport when a client has presented valid credentials.

    Args:
        factory: The wrapped factory.
        identity: The node's TLS identity.
        plaintext_rejection: The bytes to send to a client that does not use TLS.
    """

    noisy = False
    protocol = _ServerProtocol
    allows_plaintext = False

    def __init__(self, factory: Any, identity: Identity, plaintext_rejection: bytes = b"") -> None:
        super().__init__(factory)
        self.plaintext_rejection = plaintext_rejection
        self._identity = identity

    def wrap_bio(self, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO) -> ssl.SSLObject:
        """Create the TLS state of a new connection, with the current credentials."""
        context = self._identity.credentials.server_context
        assert context is not None
        return context.wrap_bio(incoming, outgoing, server_side=True)

    def verify(self, certificate: Certificate | None) -> Principal:
        """Return the client's principal, or raise `AuthenticationError`."""
        return ANONYMOUS if certificate is None else self._identity.verify(certificate)

    def encode_rejection(self, reason: str) -> bytes:
        """Encode the reply to a client whose certificate fails verification."""
        return encode_frame(msgspec.msgpack.encode(HandshakeRejected("certificate", reason)))


class OptionalTlsServerFactory(TlsServerFactory):
    """Server factory for the HTTP port, which also accepts plaintext from health checks and browsers.

    Plaintext connections have no principal.

    A browser cannot open `/live` over TLS unless it trusts the cluster's CA. Plaintext requests reach only the health
    endpoints, unless `http_anonymous_read` is set.
    """

    allows_plaintext = True

    def encode_rejection(self, reason: str) -> bytes:
        return encode_http_rejection(reason)


class AlpnServerFactory(TlsServerFactory):
    """Server factory for HTTP that requires TLS, and selects the first of `protocols` that the client offers."""

    def __init__(self, factory: Any, identity: Identity, protocols: Sequence[str]) -> None:
        super().__init__(factory, identity, encode_http_rejection("this port requires TLS; use https://"))
        self._alpn_protocols = protocols

    def wrap_bio(self, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO) -> ssl.SSLObject:
        context = self._identity.credentials.etcd_context
        assert context is not None
        context.set_alpn_protocols(self._alpn_protocols)
        # `ssl` can neither disable nor limit the session cache of TLS 1.2, which keeps each client's certificates. The
        # cache belongs to a connection's first context, so start with a disposable one, and switch as for SNI.
        session = make_etcd_context().wrap_bio(incoming, outgoing, server_side=True)
        session.context = context
        return session

    def encode_rejection(self, reason: str) -> bytes:
        return encode_http_rejection(reason)


def encode_http_rejection(reason: str) -> bytes:
    """Encode an HTTP response with status 403."""
    body = f"{reason}\n".encode()
    return b"HTTP/1.1 403 Forbidden\r\nContent-Type: text/plain\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body)


class TlsClientFactory(WrappingFactory[Any]):
    """Client factory that wraps another factory's protocol in TLS.

    Args:
        factory: The wrapped factory.
        identity: The local TLS identity.
        node: The node ID that the server's certificate must have, or None to accept any node of the cluster.
    """

    noisy = False
    protocol = TlsProtocol

    def __init__(self, factory: Any, identity: Identity, node: int | None = None) -> None:
        super().__init__(factory)
        self._identity = identity
        self._node = node

    def wrap_bio(self, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO) -> ssl.SSLObject:
        """Create the TLS state of a new connection, with the current credentials."""
        context = self._identity.credentials.client_context
        return context.wrap_bio(incoming, outgoing, server_hostname=self._identity.server_name)

    def verify(self, certificate: Certificate | None) -> Principal:
        """Return the server's principal, or raise `AuthenticationError`."""
        if certificate is None:
            raise AuthenticationError("the server presented no certificate")
        return self._identity.verify_node(certificate, self._node)
