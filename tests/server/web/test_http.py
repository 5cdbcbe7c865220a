"""Tests for the HTTP endpoints and their limits, over in-memory connections."""

import json
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import msgspec
import pytest
from prometheus_client import CollectorRegistry
from twisted.internet import reactor as global_reactor
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred, fail, maybeDeferred
from twisted.internet.error import ConnectionDone
from twisted.internet.protocol import Factory
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.logger import globalLogPublisher
from twisted.python.failure import Failure

from paxos_twisted import __version__
from paxos_twisted.common.limits import (
    HTTP_BODY_BYTES_MAX,
    HTTP_CONNECTIONS_MAX,
    HTTP_REQUEST_TIMEOUT_S,
    HTTP_RESPONSE_TIMEOUT_S,
)
from paxos_twisted.observability.metrics.catalog import Metrics
from paxos_twisted.observability.metrics.metric_types import NodeLabels
from paxos_twisted.protocol.frames import FrameReader, encode_frame
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientHello, HandshakeRejected
from paxos_twisted.server.web.cached_response import (
    RENDER_PAUSE_S,
    RENDER_SLICE_S,
    CachedResponse,
    IncrementalCachedResponse,
)
from paxos_twisted.server.web.http import AccessPolicy, SiteInfo, make_site
from paxos_twisted.server.web.responses import AdminRequestError, HttpResponse


class ParsedResponse(NamedTuple):
    code: int
    headers: dict[str, str]
    body: str


class AbortableTransport(StringTransport):
    """A string transport that records whether it was aborted."""

    aborted = False

    def __init__(self) -> None:
        super().__init__()
        self._lenient = True  # Like TCP, allow pausing while disconnecting.

    is_authenticated = False

    def set_authenticated(self) -> None:
        self.is_authenticated = True

    def abortConnection(self) -> None:
        self.aborted = True
        self.disconnecting = True


class FakeNode:
    """The node behind a test site. Set `reason`, `status` and `result` to control its responses."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.reason: str | None = None
        self.status: Any = {"node": 1, "ready": True}
        self.admin_requests: list[dict[str, Any]] = []
        self.result: Any = {"done": True}
        self.rejections: list[str] = []
        """The reason code for each aborted connection."""

    def site(self) -> Factory:
        registry = CollectorRegistry()
        Metrics(
            registry, NodeLabels(peers=("2",), engine="multipaxos", app="bank", ops=("deposit",), messages=("Accept",))
        )
        return make_site(
            self.clock,  # type: ignore[arg-type]
            SiteInfo("node 1 of <demo>", "db1:7101"),
            self,
            registry,
            {"snapshot": self._handle_admin},
            access=AccessPolicy(),
            on_rejection=lambda reason, text: self.rejections.append(reason),
        )

    def connect(self, site: Factory | None = None, host: str = "127.0.0.1") -> tuple[Any, AbortableTransport]:
        protocol: Any = (site or self.site()).buildProtocol(IPv4Address("TCP", host, 1))
        assert protocol is not None
        transport = AbortableTransport()
        protocol.makeConnection(transport)
        return protocol, transport

    def fetch(self, method: str, path: str, body: bytes = b"", **headers: str) -> ParsedResponse:
        protocol, transport = self.connect()
        protocol.dataReceived(build_request(method, path, body, **headers))
        protocol.connectionLost(Failure(ConnectionDone()))
        return parse_response(transport.value())

    def not_ready_reason(self) -> str | None:
        return self.reason

    def get_events(self) -> Any:
        return {"events": []}

    def get_status(self) -> Any:
        if isinstance(self.status, Exception):
            raise self.status
        return self.status

    def _handle_admin(self, params: dict[str, Any]) -> Any:
        self.admin_requests.append(params)
        if isinstance(self.result, Exception):
            raise self.result
        return self.result


def build_request(method: str, path: str, body: bytes = b"", **headers: str) -> bytes:
    lines = [f"{method} {path} HTTP/1.1", "Host: node", "Connection: close"]
    lines += [f"{name.replace('_', '-')}: {value}" for name, value in headers.items()]
    if body:
        lines.append(f"Content-Length: {len(body)}")
    return "\r\n".join([*lines, "", ""]).encode("latin-1") + body


def parse_response(data: bytes) -> ParsedResponse:
    head, _, body = data.partition(b"\r\n\r\n")
    status_line, *lines = head.decode().split("\r\n")
    headers = dict(line.lower().split(": ", 1) for line in lines)
    if headers.get("transfer-encoding") == "chunked":
        body = b"".join(chunk.split(b"\r\n", 1)[1] for chunk in body.split(b"\r\n0\r\n")[:1])
    assert (
        "content-length" not in headers
        or status_line.startswith("HEAD")
        or len(body) in (0, int(headers["content-length"]))
    )
    return ParsedResponse(int(status_line.split()[1]), headers, body.decode())


@pytest.fixture
def node() -> FakeNode:
    return FakeNode()


JSON_HEADERS = {"Content_Type": "application/json"}


@pytest.fixture
def failures() -> Iterator[list[str]]:
    """Collect the messages of logged failures."""
    messages: list[str] = []

    def observe(event: dict[str, Any]) -> None:
        if event.get("log_failure") is not None:
            messages.append(str(event["log_failure"].value))

    globalLogPublisher.addObserver(observe)
    yield messages
    globalLogPublisher.removeObserver(observe)


# Endpoints


def test_metrics_use_text_format(node: FakeNode) -> None:
    response = node.fetch("GET", "/metrics", Accept="application/openmetrics-text;version=1.0.0,text/plain;q=0.5")
    assert (response.code, response.headers["content-type"]) == (200, "text/plain; version=0.0.4; charset=utf-8")
    assert 'paxos_leader_changes_total{cause="suspect"} 0.0\n' in response.body


def test_livez_succeeds_while_not_ready(node: FakeNode) -> None:
    node.reason = "no leader is known"
    assert node.fetch("GET", "/livez")[::2] == (200, "alive\n")


def test_version_is_reported(node: FakeNode) -> None:
    code, _, body = node.fetch("GET", "/version")
    assert (code, json.loads(body)) == (200, {"version": __version__})


@pytest.mark.parametrize("path", ["/readyz", "/healthz", "/health"])
def test_readiness_reports_reason(node: FakeNode, path: str) -> None:
    assert node.fetch("GET", path)[::2] == (200, "ready\n")
    node.reason = "the node is recovering its log"
    assert node.fetch("GET", path)[::2] == (503, "not ready: the node is recovering its log\n")


def test_status_is_json(node: FakeNode) -> None:
    response = node.fetch("GET", "/status")
    assert (response.code, response.headers["content-type"]) == (200, "application/json")
    assert json.loads(response.body) == {"node": 1, "ready": True}
    assert response.headers["cache-control"] == "no-store"


def test_status_can_be_deferred(node: FakeNode) -> None:
    deferred: Deferred[dict[str, int]] = Deferred()
    node.status = deferred
    protocol, transport = node.connect()
    protocol.dataReceived(build_request("GET", "/status"))
    assert transport.value() == b""
    deferred.callback({"slot": 3})
    assert json.loads(parse_response(transport.value()).body) == {"slot": 3}
    protocol.connectionLost(Failure(ConnectionDone()))


def test_response_after_disconnect_is_dropped(node: FakeNode, failures: list[str]) -> None:
    deferred: Deferred[dict[str, int]] = Deferred()
    node.status = deferred
    protocol, transport = node.connect()
    protocol.dataReceived(build_request("GET", "/status"))
    protocol.connectionLost(Failure(ConnectionDone()))
    deferred.callback({"slot": 3})
    assert transport.value() == b""
    assert failures == []


@pytest.mark.parametrize("is_deferred", [False, True], ids=["immediate", "deferred"])
def test_handler_exception_returns_500_and_is_logged(node: FakeNode, failures: list[str], is_deferred: bool) -> None:
    error = RuntimeError("a bug in it")
    node.status = fail(error) if is_deferred else error  # An unused failed Deferred would be logged in a later test.
    response = node.fetch("GET", "/status")
    assert response[::2] == (500, "internal server error; see the node's log\n")
    assert failures == ["a bug in it"]


def test_index_lists_endpoints(node: FakeNode) -> None:
    response = node.fetch("GET", "/")
    assert (response.code, response.headers["content-type"]) == (200, "text/html; charset=utf-8")
    for path in ("/status", "/events", "/clock", "/metrics", "/readyz", "/livez"):
        assert f'<a href="{path}">' in response.body
    assert "POST /admin/snapshot" in response.body
    assert "<h1>node 1 of &lt;demo&gt;</h1>" in response.body
    assert response.headers["content-security-policy"].startswith("default-src 'none'")


@pytest.mark.parametrize("path", ["/", "/metrics", "/livez", "/readyz", "/status", "/events", "/clock"])
def test_head_returns_only_headers(node: FakeNode, path: str) -> None:
    response = node.fetch("HEAD", path)
    assert (response.code, response.body) == (200, "")
    assert response.headers["content-length"] == node.fetch("GET", path).headers["content-length"]


@pytest.mark.parametrize(
    "path", ["/nothing", "/metrics/x", "/metrics/", "/status//", "/admin", "/admin/", "/admin/nothing", "//", "/%ff%0a"]
)
@pytest.mark.parametrize("method", ["GET", "POST"])
def test_unknown_path_returns_404(node: FakeNode, method: str, path: str) -> None:
    response = node.fetch(method, path, **JSON_HEADERS)
    assert response.code == 404
    assert response.body.startswith("not found;")
    assert response.body.count("\n") == 1


@pytest.mark.parametrize(
    ("method", "path", "allowed"),
    [
        ("POST", "/metrics", "GET, HEAD"),
        ("DELETE", "/", "GET, HEAD"),
        ("BREW", "/status", "GET, HEAD"),
        ("GET", "/admin/snapshot", "POST"),
    ],
)
def test_wrong_method_returns_405(node: FakeNode, method: str, path: str, allowed: str) -> None:
    response = node.fetch(method, path, **JSON_HEADERS)
    assert (response.code, response.headers["allow"]) == (405, allowed.lower())
    assert response.body == f"this endpoint supports only {allowed.split(',', maxsplit=1)[0]}\n"
    assert node.admin_requests == []


# Admin requests


def test_admin_request_is_executed(node: FakeNode) -> None:
    response = node.fetch("POST", "/admin/snapshot", b'{"slot": 3}', **JSON_HEADERS)
    assert (response.code, json.loads(response.body)) == (200, {"done": True})
    assert node.admin_requests == [{"slot": 3}]


def test_empty_body_means_no_parameters(node: FakeNode) -> None:
    assert node.fetch("POST", "/admin/snapshot", **JSON_HEADERS).code == 200
    assert node.admin_requests == [{}]


def test_admin_result_can_be_deferred(node: FakeNode) -> None:
    deferred: Deferred[object] = Deferred()
    node.result = deferred
    protocol, transport = node.connect()
    protocol.dataReceived(build_request("POST", "/admin/snapshot", **JSON_HEADERS))
    deferred.callback([1, 2])
    assert json.loads(parse_response(transport.value()).body) == [1, 2]
    protocol.connectionLost(Failure(ConnectionDone()))


def test_json_content_type_is_required_to_prevent_csrf(node: FakeNode) -> None:
    response = node.fetch("POST", "/admin/snapshot", b"{}", Content_Type="text/plain")
    assert response[::2] == (415, "admin requests require the header Content-Type: application/json\n")
    assert node.admin_requests == []


@pytest.mark.parametrize("body", [b"{", b"[1]", b"3", b"\xff", b'{"a": }', b"[" * 5000])
def test_non_object_body_returns_400(node: FakeNode, body: bytes) -> None:
    response = node.fetch("POST", "/admin/snapshot", body, **JSON_HEADERS)
    assert response.code == 400
    assert response.body.startswith("the body is not a JSON object: ")
    assert node.admin_requests == []


def make_failing_deferred(error: Exception) -> Callable[[], Any]:
    def make() -> Any:
        deferred: Deferred[object] = Deferred()
        deferred.errback(Failure(error))
        return deferred

    return make


@pytest.mark.parametrize(
    ("result", "code", "body"),
    [
        pytest.param(lambda: ValueError("loss must be in 0..1"), 400, "loss must be in 0..1\n", id="invalid"),
        pytest.param(lambda: AdminRequestError("node 2 leads"), 409, "node 2 leads\n", id="conflict"),
        pytest.param(lambda: AdminRequestError("off", 403), 403, "off\n", id="custom status"),
        pytest.param(
            make_failing_deferred(AdminRequestError("node 2 leads")), 409, "node 2 leads\n", id="deferred conflict"
        ),
    ],
)
def test_admin_errors_map_to_status_codes(node: FakeNode, result: Callable[[], Any], code: int, body: str) -> None:
    node.result = result()
    assert node.fetch("POST", "/admin/snapshot", **JSON_HEADERS)[::2] == (code, body)


@pytest.mark.parametrize(
    "result", [lambda: RuntimeError("a bug"), make_failing_deferred(RuntimeError("a bug"))], ids=["now", "later"]
)
def test_admin_exception_returns_500(node: FakeNode, failures: list[str], result: Callable[[], Any]) -> None:
    node.result = result()
    assert node.fetch("POST", "/admin/snapshot", **JSON_HEADERS).code == 500
    assert failures == ["a bug"]


# Limits


def test_body_at_the_limit_is_read(node: FakeNode) -> None:
    body = b'{"a": "' + b"x" * (HTTP_BODY_BYTES_MAX - 9) + b'"}'
    assert len(body) == HTTP_BODY_BYTES_MAX
    assert node.fetch("POST", "/admin/snapshot", body, **JSON_HEADERS).code == 200


def test_oversized_content_length_returns_413_early(node: FakeNode) -> None:
    protocol, transport = node.connect()
    protocol.dataReceived(
        build_request("POST", "/admin/snapshot", Content_Length=str(HTTP_BODY_BYTES_MAX + 1), **JSON_HEADERS)
    )
    response = parse_response(transport.value())
    assert response[::2] == (413, f"the request body exceeds {HTTP_BODY_BYTES_MAX} bytes\n")
    assert transport.disconnecting
    for _ in range(20):
        protocol.dataReceived(b"x" * 65_536)
    assert transport.value().count(b"HTTP/1.1") == 1
    assert node.admin_requests == []
    protocol.connectionLost(Failure(ConnectionDone()))


@pytest.mark.parametrize(
    ("data", "code"),
    [
        pytest.param(b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n" + 9000 * b"1\r\nx\r\n", 411, id="chunks"),
        pytest.param(b"GET / HTTP/1.1\r\na: b\r\n" + 9000 * b" \r\n" + b"\r\n", 400, id="lines"),
        pytest.param(b"GET /?" + 7000 * b"=&" + b" HTTP/1.1\r\n\r\n", 400, id="arguments"),
        pytest.param(
            b"POST / HTTP/1.1\r\nContent-Type: multipart/form-data\r\nContent-Length: 1\r\n\r\nx", 405, id="form"
        ),
    ],
)
def test_requests_that_are_expensive_to_parse_are_rejected(node: FakeNode, data: bytes, code: int) -> None:
    protocol, transport = node.connect()
    protocol.dataReceived(data)
    assert transport.value().startswith(b"HTTP/1.1 %d" % code)
    assert transport.value().count(b"HTTP/1.1") == 1
    assert transport.disconnecting
    assert node.admin_requests == []
    protocol.connectionLost(Failure(ConnectionDone()))


def disconnect_all(connections: list[tuple[Any, AbortableTransport]]) -> None:
    for protocol, _ in connections:
        protocol.connectionLost(Failure(ConnectionDone()))


LIVEZ_REQUEST = b"GET /livez HTTP/1.1\r\nHost: node\r\n\r\n"


def test_health_check_succeeds_at_connection_limit(node: FakeNode) -> None:
    site = node.site()
    flood = [node.connect(site) for _ in range(HTTP_CONNECTIONS_MAX)]
    for protocol, _ in flood:  # These clients never read their responses.
        protocol.dataReceived(LIVEZ_REQUEST)
    health_check = node.connect(site)
    health_check[0].dataReceived(LIVEZ_REQUEST)
    assert parse_response(health_check[1].value())[::2] == (200, "alive\n")
    assert [transport.aborted for _, transport in flood] == [True] + (HTTP_CONNECTIONS_MAX - 1) * [False]
    assert node.rejections == ["full"]
    disconnect_all([*flood, health_check])
    assert node.clock.getDelayedCalls() == []


@pytest.mark.parametrize("sends_requests", [False, True])
def test_flood_does_not_evict_a_handshake_from_another_address(node: FakeNode, sends_requests: bool) -> None:
    site = node.site()
    first = node.connect(site, "192.0.2.7")
    flood = []
    for _ in range(2 * HTTP_CONNECTIONS_MAX):
        flood.append(node.connect(site))
        if sends_requests:
            flood[-1][0].dataReceived(LIVEZ_REQUEST)
    assert not first[1].aborted
    disconnect_all([first, *flood])


def test_deeply_nested_body_is_rejected(node: FakeNode) -> None:
    body = b'{"a":' + 600 * b"[" + 600 * b"]" + b"}"
    assert node.fetch("POST", "/admin/snapshot", body, **JSON_HEADERS).code == 400
    assert node.admin_requests == []


def test_request_in_progress_is_not_evicted(node: FakeNode) -> None:
    site = node.site()
    node.result = Deferred()
    pending = node.connect(site)
    pending[0].dataReceived(build_request("POST", "/admin/snapshot", **JSON_HEADERS))
    flood = [node.connect(site) for _ in range(2 * HTTP_CONNECTIONS_MAX)]
    for protocol, _ in flood:
        protocol.dataReceived(LIVEZ_REQUEST)
    node.clock.advance(HTTP_REQUEST_TIMEOUT_S + HTTP_RESPONSE_TIMEOUT_S)
    node.result.callback({"done": True})
    assert parse_response(pending[1].value()).code == 200
    assert not pending[1].aborted
    disconnect_all([pending, *flood])


def test_trickled_request_times_out(node: FakeNode) -> None:
    protocol, transport = node.connect()
    protocol.dataReceived(b"GET /livez HTTP/1.1\r\nX: ")
    for _ in range(int(HTTP_REQUEST_TIMEOUT_S)):
        assert not transport.aborted
        protocol.dataReceived(b"x")
        node.clock.advance(1)
    assert transport.aborted
    assert node.rejections == ["timeout"]
    protocol.connectionLost(Failure(ConnectionDone()))
    assert node.clock.getDelayedCalls() == []


def test_unread_response_times_out(node: FakeNode) -> None:
    protocol, transport = node.connect()
    protocol.dataReceived(LIVEZ_REQUEST)
    assert transport.disconnecting  # The close waits for the client to read.
    node.clock.advance(HTTP_RESPONSE_TIMEOUT_S)
    assert transport.aborted
    assert node.rejections == ["slow"]
    protocol.connectionLost(Failure(ConnectionDone()))


def test_binary_client_gets_wrong_port_rejection(node: FakeNode) -> None:
    protocol, transport = node.connect()
    protocol.dataReceived(encode_frame(msgspec.msgpack.encode(ClientHello(PROTOCOL_VERSION, "demo", "bank", 1))))
    (payload,) = FrameReader(1000).feed(transport.value())
    rejection = msgspec.msgpack.decode(payload, type=HandshakeRejected)
    assert rejection.text == "this is the HTTP port of node 1 of <demo>; clients and nodes connect to db1:7101"
    assert transport.disconnecting


def test_pipelined_requests_are_ignored(node: FakeNode) -> None:
    protocol, transport = node.connect()
    protocol.dataReceived(b"GET /metrics HTTP/1.1\r\nHost: node\r\n\r\n" * 1000)
    protocol.dataReceived(LIVEZ_REQUEST)
    assert transport.value().count(b"HTTP/1.1 200") == 1
    assert b"Connection: close" in transport.value()
    protocol.connectionLost(Failure(ConnectionDone()))


@pytest.mark.parametrize("body", [b"", b"{}"])
def test_further_input_cannot_fail_a_pending_admin_request(node: FakeNode, body: bytes) -> None:
    node.result = Deferred()
    protocol, transport = node.connect()
    request = build_request("POST", "/admin/snapshot", body, Content_Type="application/json")
    protocol.dataReceived(request * 2 + b"malformed\r\n" * 1000)
    node.result.callback({})
    assert (parse_response(transport.value()).code, len(node.admin_requests)) == (200, 1)
    protocol.connectionLost(Failure(ConnectionDone()))


def test_rendering_uses_at_most_a_tenth_of_the_time() -> None:
    clock = Clock()
    render_times: list[float] = []

    def render() -> HttpResponse:
        render_times.append(clock.seconds())
        clock.advance(0.5)
        return HttpResponse(200, "text/plain", b"")

    endpoint = CachedResponse(clock, render)
    while clock.seconds() < 100:
        endpoint()
        clock.advance(0.01)
    assert len(render_times) == pytest.approx(100 / 5, abs=1)


def test_pause_during_rendering_does_not_freeze_the_response() -> None:
    clock, pauses_s = Clock(), [0, 60]

    def render() -> HttpResponse:
        clock.advance(pauses_s.pop())
        return HttpResponse(200, "", b"")

    endpoint = CachedResponse(clock, render)
    assert endpoint() is not endpoint()


def test_cheap_response_is_never_cached() -> None:
    numbers = iter(range(3))
    endpoint = CachedResponse(Clock(), lambda: HttpResponse(next(numbers), "", b""))
    assert [endpoint(), endpoint(), endpoint()] == [HttpResponse(number, "", b"") for number in range(3)]


class SlowEndpoint:
    """An incremental response in which each chunk uses a full rendering slice."""

    def __init__(self, *chunks: bytes | Exception) -> None:
        self.clock = Clock()
        self.render_count = 0
        self.results: list[Any] = []
        self._chunks = chunks
        self._response = IncrementalCachedResponse(self.clock, "text/plain", self._generate)

    def fetch(self) -> None:
        maybeDeferred(self._response).addCallbacks(
            lambda response: response.body, lambda failure: failure.value
        ).addBoth(self.results.append)

    def _generate(self) -> Iterator[bytes]:
        self.render_count += 1
        for chunk in self._chunks:
            if isinstance(chunk, Exception):
                raise chunk
            self.clock.rightNow += RENDER_SLICE_S
            yield chunk


def test_incremental_render_yields_and_is_shared() -> None:
    endpoint = SlowEndpoint(b"a", b"b", b"c")
    endpoint.fetch()
    endpoint.fetch()
    assert (endpoint.results, endpoint.clock.seconds()) == ([], RENDER_SLICE_S)
    endpoint.clock.pump([RENDER_PAUSE_S] * 3)
    assert (endpoint.results, endpoint.render_count) == ([b"abc", b"abc"], 1)


def test_failed_render_is_retried() -> None:
    endpoint = SlowEndpoint(b"a", error := ValueError())
    for _ in range(2):
        endpoint.fetch()
        endpoint.clock.advance(RENDER_PAUSE_S)
    assert (endpoint.results, endpoint.render_count) == ([error, error], 2)


def test_all_slices_count_toward_render_budget() -> None:
    endpoint = SlowEndpoint(*[b"a"] * round(0.5 / RENDER_SLICE_S))
    while endpoint.clock.seconds() < 100:
        endpoint.fetch()
        endpoint.clock.advance(RENDER_PAUSE_S)
    assert endpoint.render_count == pytest.approx(100 / 5, abs=1)


def test_global_reactor_is_unused() -> None:
    assert global_reactor.getDelayedCalls() == []  # type: ignore[attr-defined]
