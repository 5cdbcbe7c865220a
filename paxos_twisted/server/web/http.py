"""A node's HTTP server for metrics, health checks, status and admin requests.

All responses are rendered on the reactor thread, from the objects passed to `make_site`.
"""
# mypy: disallow-untyped-calls=False
# twisted.web is mostly unannotated, and mypy does not understand its Zope interfaces.

import time
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from types import MappingProxyType
from typing import Any, Final, NamedTuple, Protocol, cast

import msgspec
from prometheus_client import CollectorRegistry
from prometheus_client.exposition import CONTENT_TYPE_PLAIN_0_0_4
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.protocols.policies import WrappingFactory
from twisted.python.failure import Failure
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Request

from paxos_twisted import __version__
from paxos_twisted.common.principal import AuthenticationError, Principal
from paxos_twisted.common.sanitize import describe_parse_error, escape_html
from paxos_twisted.observability.metrics.metric_types import render_exposition
from paxos_twisted.server.clients.availability import Availability
from paxos_twisted.server.web.cached_response import CachedResponse, IncrementalCachedResponse
from paxos_twisted.server.web.http_limits import HttpConnection, LimitedRequest, LimitingFactory, QuietSite
from paxos_twisted.server.web.responses import (
    AdminRequestError,
    HttpHandler,
    HttpResponse,
    ProposalTimeoutError,
    json_response,
    text_response,
)
from paxos_twisted.server.web.stream import StreamingBody

READ_ACTION: Final = "read"
"""The pseudo-action under which GET requests are authorized."""

PUBLIC_ENDPOINTS: Final = (b"livez", b"readyz", b"healthz", b"health", b"version")
"""Endpoints that require neither TLS nor authentication."""

BRACKETS_MAX: Final = 300
"""Maximum number of opening brackets in a request body.

A much more deeply nested request could be decoded and executed, but then fail to encode for the audit log.
"""

log = Logger()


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
    site = QuietSite(root, requestFactory=LimitedRequest, timeout=None, reactor=reactor, parsePOSTFormSubmission=False)
    return LimitingFactory(site, clock, on_rejection, wrong_port_message, require_tls=require_tls)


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
    connection = cast(HttpConnection, request.channel.transport)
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
