"""The limits on the connections and requests of a node's HTTP server."""
# mypy: disallow-untyped-calls=False

from collections import Counter
from collections.abc import Callable
from typing import Final, cast

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.protocols.policies import ProtocolWrapper, WrappingFactory
from twisted.python.failure import Failure
from twisted.web import http
from twisted.web.server import Request, Site

from paxos_twisted.common.address import group_source
from paxos_twisted.common.limits import (
    HTTP_BODY_BYTES_MAX,
    HTTP_CONNECTIONS_MAX,
    HTTP_REQUEST_TIMEOUT_S,
    HTTP_RESPONSE_TIMEOUT_S,
)
from paxos_twisted.protocol.frames import encode_frame
from paxos_twisted.protocol.handshake import HandshakeRejected
from paxos_twisted.server.clients.availability import Availability
from paxos_twisted.server.clients.denials import wait_until_current
from paxos_twisted.server.web.responses import TEXT_CONTENT_TYPE

REQUEST_FIELDS_MAX: Final = 100
"""Maximum number of header lines, and of query arguments. Both are parsed before authentication."""


class LimitedRequest(Request):
    """A request that rejects large bodies and chunked encoding, whose tiny chunks are expensive to parse."""

    _is_rejected = False

    def gotLength(self, length: int | None) -> None:
        super().gotLength(0)
        if length is None:
            self._reject("411 Length Required", "the Content-Length header is required")
        elif length > HTTP_BODY_BYTES_MAX:
            self._reject("413 Content Too Large", f"the request body exceeds {HTTP_BODY_BYTES_MAX} bytes")

    def process(self) -> None:
        if not self._is_rejected:
            cast(HttpConnection, self.channel.transport).on_request()
            super().process()

    def _reject(self, status: str, text: str) -> None:
        self._is_rejected = True
        head = f"HTTP/1.1 {status}\r\nContent-Type: {TEXT_CONTENT_TYPE}\r\nContent-Length: {len(text) + 1}\r\n"
        self.channel.write(f"{head}Connection: close\r\n\r\n{text}\n".encode())
        self.channel.loseConnection()


class HttpConnection(ProtocolWrapper):
    """A single-request connection with absolute deadlines for sending the request and reading the response."""

    eviction_rank = 0
    """The rank is 0 while receiving the request, 1 while responding or confirming a denial, 2 while processing."""
    _timer: IDelayedCall | None = None

    def connectionMade(self) -> None:
        self._set_timeout(HTTP_REQUEST_TIMEOUT_S, "timeout", "did not complete its request")
        super().connectionMade()

    def dataReceived(self, data: bytes) -> None:
        # More input after a rejected line would make twisted.web log a traceback.
        if self.disconnecting:
            return
        # A frame length prefix: a client or peer has dialed the wrong port.
        if data.startswith(b"\0") and self.eviction_rank == 0:
            self.write(
                encode_frame(
                    msgspec.msgpack.encode(HandshakeRejected("port", self._limiting_factory.wrong_port_message))
                )
            )
            self.loseConnection()
            return
        try:
            super().dataReceived(data)
        except Exception as error:  # Endpoints catch their own errors, so this is a parser failure.
            self.abort("frame", f"sent a malformed request ({type(error).__name__})")

    def on_request(self) -> None:
        """Cancel the request deadline once the request is complete, and make room for it."""
        self._limiting_factory.admit_request(self)
        if not self._limiting_factory.require_tls:
            # No credentials will follow. A request that takes long would otherwise count as a stalled handshake.
            self.set_authenticated()
        self.eviction_rank = 2
        self._set_timeout(None)

    @property
    def is_open(self) -> bool:
        return self in self._limiting_factory.requests

    def catch_up(self, request: Request, availability: Availability) -> Deferred[bool]:
        """Implement `CatchUp` for this connection's request."""
        done: Deferred[bool] = Deferred()

        def resume(is_final: bool) -> None:
            if not done.called:
                self.eviction_rank = 2
                done.callback(is_final)

        self.eviction_rank = 1  # Unauthorized callers must not displace requests in progress.
        clock = self._limiting_factory.clock
        # Record the denial even if the caller leaves, but only once the sender of the response knows that it has left.
        request.notifyFinish().addErrback(lambda _: clock.callLater(0, resume, True))
        wait_until_current(self, availability, clock, resume)
        return done

    def loseConnection(self) -> None:
        """Close the connection once the response has been read, or abort it at the deadline."""
        if not self.disconnecting:
            self.eviction_rank = 1
            self._set_timeout(HTTP_RESPONSE_TIMEOUT_S, "slow", "did not read its response")
        super().loseConnection()

    def connectionLost(self, reason: Failure) -> None:  # type: ignore[override]
        self._set_timeout(None)
        factory = self._limiting_factory
        factory.requests.pop(self, None)
        super().connectionLost(reason)

    def abort(self, reason: str, text: str) -> None:
        """Record a rejection and close the connection immediately."""
        self._set_timeout(None)
        factory = self._limiting_factory
        factory.requests.pop(self, None)
        factory.on_rejection(reason, f"{self.getPeer()} {text}")
        self.disconnecting = 1
        self.abortConnection()

    @property
    def _limiting_factory(self) -> LimitingFactory:
        assert isinstance(self.factory, LimitingFactory)
        return self.factory

    def _set_timeout(self, seconds: float | None, reason: str = "", text: str = "") -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = None
        if seconds is not None:
            self._timer = self._limiting_factory.clock.callLater(
                seconds, self.abort, reason, f"{text} within {seconds:g} s"
            )


class LimitingFactory(WrappingFactory):
    """Factory that evicts a connection when HTTP_CONNECTIONS_MAX have a request, so that health checks are answered.

    Connections whose request is being processed are evicted last, and those with an unread response first. Among them,
    the address with the most connections loses its oldest. Until its request is complete, a connection is limited by
    the `HandshakeScheduler` instead. Evicting it here would discard handshakes that are making progress.
    """

    noisy = False
    protocol = HttpConnection

    def __init__(
        self,
        site: Site,
        clock: IReactorTime,
        on_rejection: Callable[[str, str], None],
        wrong_port_message: str,
        *,
        require_tls: bool,
    ) -> None:
        super().__init__(site)
        self.wrong_port_message = wrong_port_message
        """The error for clients and peers that send a binary handshake to the HTTP port."""
        self.require_tls = require_tls
        self.clock = clock
        self.on_rejection = on_rejection
        self.requests: dict[HttpConnection, str] = {}
        """The remote host of each open connection whose request has arrived, oldest first."""

    def abort_requests(self) -> None:
        """Close all connections, except those that are only sending the rest of a complete response."""
        for connection in list(self.protocols):
            if not connection.disconnecting:
                connection.abortConnection()

    def admit_request(self, connection: HttpConnection) -> None:
        """Count a connection whose request has arrived, after evicting another one if necessary."""
        if len(self.requests) >= HTTP_CONNECTIONS_MAX:
            counts_by_host = Counter(self.requests.values())
            victim = min(self.requests, key=lambda other: (other.eviction_rank, -counts_by_host[self.requests[other]]))
            victim.abort("full", f"evicted: HTTP connection limit of {HTTP_CONNECTIONS_MAX} reached")
        self.requests[connection] = group_source(getattr(connection.getPeer(), "host", ""))


class _SingleRequestChannel(http.HTTPChannel):
    """An HTTP channel that serves one request and ignores pipelined ones."""

    _line_count = 0

    def lineReceived(self, line: bytes) -> None:
        self._line_count += 1
        if self._line_count > REQUEST_FIELDS_MAX or (
            self._line_count <= 2 and line.count(b"&") + line.count(b";") > REQUEST_FIELDS_MAX
        ):
            self.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
            self.loseConnection()
        else:
            super().lineReceived(line)

    def checkPersistence(self, request: http.Request, version: bytes) -> bool:
        request.responseHeaders.setRawHeaders(b"Connection", [b"close"])
        return False


class QuietSite(Site):
    """A site without an access log, which frequent scrapes would flood."""

    noisy = False
    displayTracebacks = False
    protocol = _SingleRequestChannel  # type: ignore[assignment]  # Disable HTTP/2 negotiation.

    def startFactory(self) -> None:
        """Skip starting the timer that formats access log timestamps."""

    def log(self, request: http.Request) -> None:
        """Discard the access log entry."""
