"""A node's HTTP server for metrics, health checks, status and admin requests.

All responses are rendered on the reactor thread, from the objects passed to `make_site`.
"""
# mypy: disallow-untyped-calls=False
# twisted.web is mostly unannotated, and mypy does not understand its Zope interfaces.

import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from types import MappingProxyType
from typing import Any, Final, NamedTuple, Protocol, cast

import msgspec
from prometheus_client import CollectorRegistry
from prometheus_client.exposition import CONTENT_TYPE_PLAIN_0_0_4
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.protocols.policies import ProtocolWrapper, WrappingFactory
from twisted.python.failure import Failure
from twisted.web import http
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Request, Site

from paxos_twisted import __version__
from paxos_twisted.common.address import group_source
from paxos_twisted.common.limits import (
    HTTP_BODY_BYTES_MAX,
    HTTP_CONNECTIONS_MAX,
    HTTP_REQUEST_TIMEOUT_S,
    HTTP_RESPONSE_TIMEOUT_S,
)
from paxos_twisted.common.principal import AuthenticationError, Principal
from paxos_twisted.common.sanitize import describe_parse_error, escape_control_chars, escape_html, escape_json
from paxos_twisted.observability.metrics.metric_types import render_exposition
from paxos_twisted.protocol.frames import encode_frame
from paxos_twisted.protocol.handshake import HandshakeRejected
from paxos_twisted.server.clients.availability import Availability
from paxos_twisted.server.clients.denials import wait_until_current
from paxos_twisted.server.web.stream import StreamingBody

TEXT_CONTENT_TYPE: Final = "text/plain; charset=utf-8"

READ_ACTION: Final = "read"
"""The pseudo-action under which GET requests are authorized."""

PUBLIC_ENDPOINTS: Final = (b"livez", b"readyz", b"healthz", b"health", b"version")
"""Endpoints that require neither TLS nor authentication."""

REQUEST_FIELDS_MAX: Final = 100
"""Maximum number of header lines, and of query arguments. Both are parsed before authentication."""

BRACKETS_MAX: Final = 300
"""Maximum number of opening brackets in a request body.

A much more deeply nested request could be decoded and executed, but then fail to encode for the audit log.
"""

log = Logger()


class AdminRequestError(Exception):
    """An admin request was rejected. The caller receives the message and the HTTP status `code`."""

    def __init__(self, text: str, code: int = 409) -> None:
        super().__init__(text)
        self.code = code


class ProposalTimeoutError(AdminRequestError):
    """A change was proposed but not decided in time. It may still take effect."""


AdminAction = Callable[[dict[str, Any]], Any]
"""Handler for `POST /admin/<name>`.

It takes the JSON body (`{}` if empty) and returns a JSON-serializable value, an `HttpResponse`, or a Deferred of
either. It raises `ValueError` for an invalid body (400) and `AdminRequestError` for other rejections. Their
messages are logged, and must not quote the body.
"""

CatchUp = Callable[[Availability], Deferred[bool]]
"""Waits briefly for the node to apply all acknowledged writes, and fires with whether a denial is now final."""


class RequestAuthorizer(Protocol):
    """The HTTP server's interface for authorization and auditing."""

    async def authorize(self, principal: Principal | None, token: str, action: str, catch_up: CatchUp) -> None:
        """Check that the caller may perform `action`. The principal is None if TLS is disabled.

        Raises:
            AuthenticationError: The credentials are invalid.
            AdminRequestError: The caller lacks permission, or this node cannot verify it.
        """
        ...

    def record(
        self, principal: Principal | None, token: str, address: str, action: str, params: dict[str, Any], outcome: str
    ) -> None:
        """Record the outcome of an admin request."""
        ...


class HttpResponse(NamedTuple):
    """The status, content type, body and additional headers of a response."""

    code: int
    content_type: str
    body: bytes | StreamingBody
    """The body. A streaming body is allowed only in a response returned through a Deferred."""
    headers: tuple[tuple[str, str], ...] = ()


def text_response(code: int, text: str, *headers: tuple[str, str]) -> HttpResponse:
    """Build a one-line plain text response, with control characters escaped."""
    return HttpResponse(code, TEXT_CONTENT_TYPE, escape_control_chars(text).encode() + b"\n", headers)


def json_response(value: Any, code: int = 200) -> HttpResponse:
    """Build an indented JSON response. An `HttpResponse` is returned unchanged."""
    if isinstance(value, HttpResponse):
        return value
    body = msgspec.json.format(msgspec.json.encode(value, enc_hook=str), indent=2)
    return HttpResponse(code, "application/json", escape_json(body) + b"\n")


type HttpHandler = Callable[[Request], HttpResponse | Deferred[HttpResponse]]


class HttpEndpoint(Resource):
    """A resource that serves one HTTP method with `handler`. GET implies HEAD."""

    isLeaf = True

    def __init__(self, method: str, handler: HttpHandler) -> None:
        super().__init__()
        self.methods = ("GET", "HEAD") if method == "GET" else (method,)
        self.handler = handler

    def render(self, request: Request) -> bytes | int:
        """Run the handler, converting unexpected errors into a 500 response."""
        try:
            response = self._dispatch(request)
        except Exception:
            response = self._on_error(Failure())
        if isinstance(response, HttpResponse):
            return _prepare_response(request, response)
        _finish_later(request, response.addErrback(self._on_error))
        return NOT_DONE_YET

    def _dispatch(self, request: Request) -> HttpResponse | Deferred[HttpResponse]:
        if request.postpath:
            return _not_found()
        method = request.method.decode("latin-1")
        if method not in self.methods:
            return text_response(
                405, f"this endpoint supports only {self.methods[0]}", ("Allow", ", ".join(self.methods))
            )
        return self.handler(request)

    def _on_error(self, failure: Failure) -> HttpResponse:
        log.failure("HTTP handler failed", failure=failure)
        return text_response(500, "internal server error; see the node's log")


class _NotFoundResource(Resource):
    """A resource that returns 404 for every request."""

    isLeaf = True

    def render(self, request: Request) -> bytes:
        return _prepare_response(request, _not_found())


class _DirectoryResource(Resource):
    """A container resource that returns 404 for itself and for unknown children."""

    def getChild(self, path: bytes, request: Request) -> Resource:
        return _NotFoundResource()

    def render(self, request: Request) -> bytes:
        return _prepare_response(request, _not_found())


class _LimitedRequest(Request):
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
            cast(_HttpConnection, self.channel.transport).on_request()
            super().process()

    def _reject(self, status: str, text: str) -> None:
        self._is_rejected = True
        head = f"HTTP/1.1 {status}\r\nContent-Type: {TEXT_CONTENT_TYPE}\r\nContent-Length: {len(text) + 1}\r\n"
        self.channel.write(f"{head}Connection: close\r\n\r\n{text}\n".encode())
        self.channel.loseConnection()


class _HttpConnection(ProtocolWrapper):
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
    def _limiting_factory(self) -> _LimitingFactory:
        assert isinstance(self.factory, _LimitingFactory)
        return self.factory

    def _set_timeout(self, seconds: float | None, reason: str = "", text: str = "") -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = None
        if seconds is not None:
            self._timer = self._limiting_factory.clock.callLater(
                seconds, self.abort, reason, f"{text} within {seconds:g} s"
            )


class _LimitingFactory(WrappingFactory):
    """Factory that evicts a connection when HTTP_CONNECTIONS_MAX have a request, so that health checks are answered.

    Connections whose request is being processed are evicted last, and those with an unread response first. Among them,
    the address with the most connections loses its oldest. Until its request is complete, a connection is limited by
    the `HandshakeScheduler` instead. Evicting it here would discard handshakes that are making progress.
    """

    noisy = False
    protocol = _HttpConnection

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
        self.requests: dict[_HttpConnection, str] = {}
        """The remote host of each open connection whose request has arrived, oldest first."""

    def abort_requests(self) -> None:
        """Close all connections, except those that are only sending the rest of a complete response."""
        for connection in list(self.protocols):
            if not connection.disconnecting:
                connection.abortConnection()

    def admit_request(self, connection: _HttpConnection) -> None:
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


RENDER_TIME_SHARE: Final = 0.1
"""Maximum long-term fraction of the node's time spent rendering one endpoint."""

RENDER_BURST_S: Final = 0.1
"""Maximum rendering budget that an idle endpoint can accumulate."""

RENDER_CHARGE_MAX_S: Final = 0.5
"""The most time that one rendering step is charged."""

RENDER_SLICE_S: Final = 0.001
"""Time for which a large response is rendered before yielding to the reactor."""

RENDER_PAUSE_S: Final = 0.002
"""Pause between rendering slices.

One reactor turn is not enough, because a command takes several turns and the storage thread needs the GIL.
"""


class CachedResponse:
    """A response whose rendering time is limited by a token bucket.

    Occasional requests always get a fresh response. Once the budget is exhausted, the previous response is reused.
    """

    def __init__(self, clock: IReactorTime, render: Callable[[], HttpResponse | Deferred[HttpResponse]]) -> None:
        self._clock = clock
        self._render = render
        self._cached: HttpResponse | None = None
        self._budget_s = RENDER_BURST_S
        """The remaining rendering budget."""
        self._last_request_at = clock.seconds()

    def __call__(self) -> HttpResponse | Deferred[HttpResponse]:
        """Return a fresh or cached response. Time spent waiting for a Deferred is not charged."""
        start = self._clock.seconds()
        self._budget_s = min(self._budget_s + RENDER_TIME_SHARE * (start - self._last_request_at), RENDER_BURST_S)
        self._last_request_at = start
        if self._cached is not None and self._budget_s <= 0:
            return self._cached
        result = self._render()
        self._charge(start)
        response = result.result if isinstance(result, Deferred) and result.called else result
        self._cached = response if isinstance(response, HttpResponse) else None
        return result

    def _charge(self, start: float) -> None:
        """Charge the time since `start`, up to a limit, because the process may have been suspended meanwhile."""
        self._budget_s -= min(self._clock.seconds() - start, RENDER_CHARGE_MAX_S)


class IncrementalCachedResponse(CachedResponse):
    """A cached response that is rendered over several turns. Concurrent requests share one rendering.

    Args:
        clock: The clock on which rendering is scheduled.
        content_type: The response's content type.
        generate_chunks: Returns an iterator over the body. Each step must be short.
    """

    def __init__(self, clock: IReactorTime, content_type: str, generate_chunks: Callable[[], Iterator[bytes]]) -> None:
        super().__init__(clock, self._start_render)
        self._content_type = content_type
        self._generate_chunks = generate_chunks
        self._waiters: list[Deferred[HttpResponse]] = []

    def _start_render(self) -> Deferred[HttpResponse]:
        waiter: Deferred[HttpResponse] = Deferred()
        self._waiters.append(waiter)
        if len(self._waiters) == 1:
            self._render_slice(self._generate_chunks(), [])
        return waiter

    def _render_slice(self, chunks: Iterator[bytes], body: list[bytes]) -> None:
        deadline = self._clock.seconds() + RENDER_SLICE_S
        outcome: HttpResponse | Failure
        try:
            for chunk in chunks:
                body.append(chunk)
                if self._clock.seconds() >= deadline:
                    self._clock.callLater(RENDER_PAUSE_S, self._resume_render, chunks, body)
                    return
            outcome = self._cached = HttpResponse(200, self._content_type, b"".join(body))
        except Exception:
            outcome = Failure()
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            waiter.callback(outcome)

    def _resume_render(self, chunks: Iterator[bytes], body: list[bytes]) -> None:
        start = self._clock.seconds()
        self._render_slice(chunks, body)
        self._charge(start)


class _QuietSite(Site):
    """A site without an access log, which frequent scrapes would flood."""

    noisy = False
    displayTracebacks = False
    protocol = _SingleRequestChannel  # type: ignore[assignment]  # Disable HTTP/2 negotiation.

    def startFactory(self) -> None:
        """Skip starting the timer that formats access log timestamps."""

    def log(self, request: http.Request) -> None:
        """Discard the access log entry."""


class StatusProvider(Protocol):
    """The source of a node's readiness, status and events."""

    def not_ready_reason(self) -> str | None:
        """Return the reason the node is not ready, or None if it is."""

    def get_status(self) -> Any:
        """Return the JSON value for `/status`, or a Deferred of it."""

    def get_events(self) -> Any:
        """Return the JSON value for `/events`."""


class SiteInfo(NamedTuple):
    """The description of a node that its HTTP port shows to visitors."""

    title: str
    address: str
    """The address for clients and peers, shown to those that dial the HTTP port by mistake."""


class AccessPolicy(NamedTuple):
    """The rules that decide who may use which endpoints."""

    require_tls: bool = False
    """Whether to restrict plaintext connections to `PUBLIC_ENDPOINTS`."""
    anonymous_read: bool = False
    """Whether to exempt all GET endpoints from TLS and authentication."""
    authorizer: RequestAuthorizer | None = None
    """The permission checker, or None to allow every request."""


def make_site(
    reactor: IReactorTime,
    info: SiteInfo,
    status: StatusProvider,
    registry: CollectorRegistry,
    admin: Mapping[str, AdminAction],
    *,
    access: AccessPolicy,
    on_rejection: Callable[[str, str], None] = lambda reason, text: None,
    extra_endpoints: Mapping[str, HttpEndpoint] = MappingProxyType({}),
) -> WrappingFactory:
    """Create the protocol factory for a node's HTTP port.

    Args:
        reactor: The clock for timeouts and rendering budgets.
        info: The node's title and client address.
        status: The source of the readiness, status and event endpoints.
        registry: The metrics to serve at `/metrics`.
        admin: The handlers for `POST /admin/<name>`, by name.
        access: The access rules.
        on_rejection: Called with (reason, detail) for each aborted connection. The reason is "full", "timeout", "slow"
            or "frame".
        extra_endpoints: Additional endpoints, by path.
    """
    require_tls, anonymous_read, authorizer = access
    clock = reactor
    admin_handlers = {name: _AdminHandler(name, action, require_tls, authorizer) for name, action in admin.items()}
    root = make_root(clock, registry, status, admin_handlers, info.title)
    for name, endpoint in extra_endpoints.items():
        _put_child(root, name.encode(), endpoint)
    if require_tls and not anonymous_read:
        for path, child in cast(dict[bytes, Resource], root.children).items():
            if isinstance(child, HttpEndpoint) and path not in PUBLIC_ENDPOINTS:
                child.handler = partial(_handle_with_auth, authorizer, child.handler)
    wrong_port_message = f"this is the HTTP port of {info.title}; clients and nodes connect to {info.address}"
    site = _QuietSite(
        root, requestFactory=_LimitedRequest, timeout=None, reactor=reactor, parsePOSTFormSubmission=False
    )
    return _LimitingFactory(site, clock, on_rejection, wrong_port_message, require_tls=require_tls)


def make_root(
    clock: IReactorTime,
    registry: CollectorRegistry,
    status: StatusProvider,
    admin: Mapping[str, _AdminHandler],
    title: str,
) -> Resource:
    """Build the resource tree. See `make_site` for the parameters."""

    def render_status() -> HttpResponse | Deferred[HttpResponse]:
        result = status.get_status()
        return result.addCallback(json_response) if isinstance(result, Deferred) else json_response(result)

    cached_metrics = IncrementalCachedResponse(clock, CONTENT_TYPE_PLAIN_0_0_4, partial(render_exposition, registry))
    cached_status = CachedResponse(clock, render_status)
    cached_events = CachedResponse(clock, lambda: json_response(status.get_events()))
    root = _DirectoryResource()
    admin_root = _DirectoryResource()
    _put_child(
        root,
        b"",
        HttpEndpoint("GET", lambda request: HttpResponse(200, "text/html; charset=utf-8", _render_index(title, admin))),
    )
    _put_child(root, b"metrics", HttpEndpoint("GET", lambda request: cached_metrics()))
    _put_child(root, b"livez", HttpEndpoint("GET", lambda request: text_response(200, "alive")))
    for path in (b"readyz", b"healthz", b"health"):
        _put_child(root, path, HttpEndpoint("GET", lambda request: _readiness_response(status.not_ready_reason())))
    _put_child(root, b"version", HttpEndpoint("GET", lambda request: json_response({"version": __version__})))
    _put_child(root, b"status", HttpEndpoint("GET", lambda request: cached_status()))
    _put_child(root, b"events", HttpEndpoint("GET", lambda request: cached_events()))
    _put_child(root, b"clock", HttpEndpoint("GET", lambda request: json_response(_read_clocks())))
    for name, handler in admin.items():
        _put_child(admin_root, name.encode(), HttpEndpoint("POST", handler))
    _put_child(root, b"admin", admin_root)
    return root


def _put_child(parent: Resource, name: bytes, endpoint: Resource) -> None:
    parent.putChild(name, endpoint)


def _get_credentials(request: Request) -> tuple[Principal | None, str]:
    """Return the certificate's principal (None without TLS) and the bearer token."""
    token = (request.getHeader(b"authorization") or b"").decode("latin-1").removeprefix("Bearer ")
    return getattr(request.channel.transport, "principal", None), token


def _authorize(authorizer: RequestAuthorizer | None, request: Request, action: str) -> Deferred[None]:
    if authorizer is None:
        return succeed(None)
    connection = cast(_HttpConnection, request.channel.transport)
    principal, token = _get_credentials(request)
    result = Deferred.fromCoroutine(
        authorizer.authorize(principal, token, action, partial(connection.catch_up, request))
    )
    return result if principal is None else result.addCallback(lambda _: connection.set_authenticated())


def _denial_response(failure: Failure) -> HttpResponse:
    failure.trap(AuthenticationError, AdminRequestError)
    error = failure.value
    return text_response(error.code if isinstance(error, AdminRequestError) else 403, str(error))


def _handle_with_auth(
    authorizer: RequestAuthorizer | None, handler: HttpHandler, request: Request
) -> HttpResponse | Deferred[HttpResponse]:
    """Call `handler` if the request uses TLS and the caller has read permission."""
    principal, _ = _get_credentials(request)
    if principal is None:
        return text_response(
            403, "this endpoint requires TLS and the 'observe' permission; try `paxosctl status` or `paxosctl ui`"
        )
    return _authorize(authorizer, request, READ_ACTION).addCallbacks(lambda _: handler(request), _denial_response)


class _AdminHandler:
    """HTTP handler that validates, authorizes, runs and audits one admin action."""

    def __init__(self, name: str, action: AdminAction, require_tls: bool, authorizer: RequestAuthorizer | None) -> None:
        self.name = name
        self.authorizer = authorizer
        self.action = action
        self.require_tls = require_tls

    def __call__(self, request: Request) -> HttpResponse | Deferred[HttpResponse]:
        principal, token = _get_credentials(request)
        if self.require_tls and principal is None:
            return text_response(403, "admin requests require TLS and credentials for this cluster; use paxosctl")
        # Prevents CSRF: browsers cannot send this type cross-origin without a preflight.
        if request.getHeader(b"content-type") != b"application/json":
            return text_response(415, "admin requests require the header Content-Type: application/json")
        assert request.content is not None
        body = request.content.read()
        if body.count(b"[") + body.count(b"{") > BRACKETS_MAX:
            return text_response(400, f"the body is not a JSON object: it has more than {BRACKETS_MAX} brackets")
        try:
            params = msgspec.json.decode(body, type=dict[str, Any]) if body.strip() else {}
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            return text_response(400, f"the body is not a JSON object: {describe_parse_error(error)}")
        audit_params = dict(params)  # Actions consume `params`.

        def record(outcome: str) -> None:
            if self.authorizer is not None:
                self.authorizer.record(
                    principal, token, str(request.getClientAddress().host), self.name, audit_params, outcome
                )

        def on_rejected(error: BaseException) -> HttpResponse:
            code = error.code if isinstance(error, AdminRequestError) else 400
            if isinstance(error, ProposalTimeoutError):
                record("unknown")
            elif code < 409:  # Retryable errors are not audited.
                record(str(error))
            return text_response(code, str(error))

        def on_success(result: Any) -> HttpResponse:
            record("done")
            return json_response(result)

        def on_failure(failure: Failure) -> HttpResponse | Failure:
            if isinstance(failure.value, AuthenticationError):
                return _denial_response(failure)  # Not audited: the caller could forge names and flood the log.
            return on_rejected(failure.value) if isinstance(failure.value, (ValueError, AdminRequestError)) else failure

        result = _authorize(self.authorizer, request, self.name).addCallback(lambda _: self.action(params))
        return result.addCallbacks(on_success, on_failure)


def _readiness_response(reason: str | None) -> HttpResponse:
    return text_response(200, "ready") if reason is None else text_response(503, f"not ready: {reason}")


def _read_clocks() -> dict[str, int]:
    return {"unix_ns": time.time_ns(), "monotonic_ns": time.monotonic_ns()}


def _not_found() -> HttpResponse:
    return text_response(404, "not found; see / for a list of endpoints")


def _prepare_response(request: Request, response: HttpResponse) -> bytes:
    """Set the status and headers on `request`, and return the body."""
    _set_headers(request, response)
    assert isinstance(response.body, bytes)
    return response.body


def _set_headers(request: Request, response: HttpResponse) -> None:
    request.setResponseCode(response.code)
    request.setHeader("server", "paxosnode")
    request.setHeader("content-type", response.content_type)
    request.setHeader("cache-control", "no-store")
    request.setHeader("x-content-type-options", "nosniff")
    request.setHeader("content-security-policy", "default-src 'none'; style-src 'unsafe-inline'")
    for name, value in response.headers:
        request.setHeader(name, value)


def _finish_later(request: Request, response: Deferred[HttpResponse]) -> None:
    disconnects: list[Failure] = []
    request.notifyFinish().addErrback(disconnects.append)

    def send(response: HttpResponse) -> None:
        if not disconnects:
            _set_headers(request, response)
            if isinstance(response.body, StreamingBody):
                response.body.start(request)
                return
            request.setHeader("content-length", str(len(response.body)))
            request.write(response.body)
            request.finish()

    response.addCallback(send).addErrback(lambda failure: log.failure("cannot send HTTP response", failure=failure))


_INDEX_LINKS: Final = (
    ("/live", "live view of the cluster"),
    ("/status", "node status, as JSON"),
    ("/members", "the members set by the last reconfiguration, as JSON"),
    ("/events", "recent leader and link changes with timestamps, as JSON"),
    ("/clock", "the node's clocks, for measuring clock skew"),
    ("/metrics", "Prometheus metrics"),
    ("/readyz", "readiness: the node has recovered, has a leader and has caught up with a quorum"),
    ("/livez", "liveness: the process is responding"),
    ("/healthz", "an alias of /readyz, also available as /health"),
    ("/version", "the software version, as JSON"),
)


def _render_index(title: str, admin: Iterable[str]) -> bytes:
    rows = "".join(
        f'<li><a href="{path}">{path}</a> &ndash; {description}</li>\n' for path, description in _INDEX_LINKS
    )
    action_rows = "".join(f"<li>POST /admin/{escape_html(name)}</li>\n" for name in sorted(admin))
    return f"""<!doctype html>
<html lang="en"><head><meta charset="utf-8"><title>{escape_html(title)}</title>
<meta name="viewport" content="width=device-width">
<style>body {{ font: 16px/1.6 sans-serif; max-width: 40em; margin: 3em auto; padding: 0 1em }}</style></head>
<body><h1>{escape_html(title)}</h1>
<ul>
{rows}</ul>
<p>Admin API, used by <code>paxosctl</code>:</p>
<ul>
{action_rows}</ul>
</body></html>
""".encode()
