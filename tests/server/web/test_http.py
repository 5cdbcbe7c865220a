"""The HTTP port, asked over an in-memory connection: what each path answers, and what it refuses."""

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
from paxos_twisted.common.limits import HTTP_ANSWER_S, HTTP_BODY_BYTES_MAX, HTTP_CONNECTIONS_MAX, HTTP_REQUEST_S
from paxos_twisted.observability.metric_types import Labels
from paxos_twisted.observability.metrics import Metrics
from paxos_twisted.protocol.frames import FrameReader, frame
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientHello, Rejected
from paxos_twisted.server.web.http import PAGE_PAUSE_S, PAGE_TURN_S, Kept, KeptInParts, Refusal, Reply, make_site


class Answer(NamedTuple):
    code: int
    headers: dict[str, str]
    body: str


class Wire(StringTransport):
    """A connection whose end can be seen."""

    aborted = False

    def __init__(self) -> None:
        super().__init__()
        self._lenient = True  # like TCP: it may be told to pause although it is about to close

    def abortConnection(self) -> None:
        self.aborted = True
        self.disconnecting = True


class Node:
    """A site and what it was given; change `reason`, `status` and `actions` to play a node."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.reason: str | None = None
        self.status: Any = {"node": 1, "ready": True}
        self.orders: list[dict[str, Any]] = []
        self.result: Any = {"done": True}
        self.closed: list[str] = []
        """Why connections were closed."""

    def site(self) -> Factory:
        registry = CollectorRegistry()
        Metrics(registry, Labels(peers=("2",), engine="multipaxos", app="bank", ops=("deposit",), messages=("Accept",)))
        return make_site(
            self.clock,  # type: ignore[arg-type]
            registry=registry,
            ready=lambda: self.reason,
            status=self._status,
            admin={"snapshot": self._order},
            title="node 1 of <demo>",
            address="db1:7101",
            count=lambda reason, text: self.closed.append(reason),
        )

    def connect(self, site: Factory | None = None, host: str = "127.0.0.1") -> tuple[Any, Wire]:
        protocol: Any = (site or self.site()).buildProtocol(IPv4Address("TCP", host, 1))
        assert protocol is not None
        wire = Wire()
        protocol.makeConnection(wire)
        return protocol, wire

    def ask(self, method: str, path: str, body: bytes = b"", **headers: str) -> Answer:
        protocol, wire = self.connect()
        protocol.dataReceived(request(method, path, body, **headers))
        protocol.connectionLost(Failure(ConnectionDone()))
        return answer(wire.value())

    def _status(self) -> Any:
        if isinstance(self.status, Exception):
            raise self.status
        return self.status

    def _order(self, order: dict[str, Any]) -> Any:
        self.orders.append(order)
        if isinstance(self.result, Exception):
            raise self.result
        return self.result


def request(method: str, path: str, body: bytes = b"", **headers: str) -> bytes:
    lines = [f"{method} {path} HTTP/1.1", "Host: node", "Connection: close"]
    lines += [f"{name.replace('_', '-')}: {value}" for name, value in headers.items()]
    if body:
        lines.append(f"Content-Length: {len(body)}")
    return "\r\n".join([*lines, "", ""]).encode("latin-1") + body


def answer(data: bytes) -> Answer:
    head, _, body = data.partition(b"\r\n\r\n")
    first, *lines = head.decode().split("\r\n")
    headers = dict(line.lower().split(": ", 1) for line in lines)
    if headers.get("transfer-encoding") == "chunked":
        body = b"".join(chunk.split(b"\r\n", 1)[1] for chunk in body.split(b"\r\n0\r\n")[:1])
    assert (
        "content-length" not in headers or first.startswith("HEAD") or len(body) in (0, int(headers["content-length"]))
    )
    return Answer(int(first.split()[1]), headers, body.decode())


@pytest.fixture
def node() -> Node:
    return Node()


AS_JSON = {"Content_Type": "application/json"}


@pytest.fixture
def failures() -> Iterator[list[str]]:
    """What was logged with a failure."""
    seen: list[str] = []

    def observe(event: dict[str, Any]) -> None:
        if event.get("log_failure") is not None:
            seen.append(str(event["log_failure"].value))

    globalLogPublisher.addObserver(observe)
    yield seen
    globalLogPublisher.removeObserver(observe)


# Pages


def test_metrics_are_shown_in_the_text_format(node: Node) -> None:
    got = node.ask("GET", "/metrics", Accept="application/openmetrics-text;version=1.0.0,text/plain;q=0.5")
    assert (got.code, got.headers["content-type"]) == (200, "text/plain; version=0.0.4; charset=utf-8")
    assert 'paxos_leader_changes_total{cause="suspect"} 0.0\n' in got.body


def test_node_is_alive_as_long_as_it_answers(node: Node) -> None:
    node.reason = "no leader is known"
    assert node.ask("GET", "/livez")[::2] == (200, "alive\n")


def test_version_is_reported(node: Node) -> None:
    code, _, body = node.ask("GET", "/version")
    assert (code, json.loads(body)) == (200, {"version": __version__})


@pytest.mark.parametrize("path", ["/readyz", "/healthz", "/health"])
def test_node_is_ready_or_says_why_not(node: Node, path: str) -> None:
    assert node.ask("GET", path)[::2] == (200, "ready\n")
    node.reason = "the node reads its log"
    assert node.ask("GET", path)[::2] == (503, "not ready: the node reads its log\n")


def test_status_is_json(node: Node) -> None:
    got = node.ask("GET", "/status")
    assert (got.code, got.headers["content-type"]) == (200, "application/json")
    assert json.loads(got.body) == {"node": 1, "ready": True}
    assert got.headers["cache-control"] == "no-store"


def test_status_may_come_later(node: Node) -> None:
    later: Deferred[dict[str, int]] = Deferred()
    node.status = later
    protocol, wire = node.connect()
    protocol.dataReceived(request("GET", "/status"))
    assert wire.value() == b""
    later.callback({"slot": 3})
    assert json.loads(answer(wire.value()).body) == {"slot": 3}
    protocol.connectionLost(Failure(ConnectionDone()))


def test_status_that_comes_too_late_is_dropped(node: Node, failures: list[str]) -> None:
    later: Deferred[dict[str, int]] = Deferred()
    node.status = later
    protocol, wire = node.connect()
    protocol.dataReceived(request("GET", "/status"))
    protocol.connectionLost(Failure(ConnectionDone()))
    later.callback({"slot": 3})
    assert wire.value() == b""
    assert failures == []


@pytest.mark.parametrize("is_late", [False, True], ids=["at once", "later"])
def test_failing_page_is_a_500_and_is_logged(node: Node, failures: list[str], is_late: bool) -> None:
    error = RuntimeError("a bug in it")
    node.status = fail(error) if is_late else error  # one that nobody takes would be logged in some later test
    got = node.ask("GET", "/status")
    assert got[::2] == (500, "the node could not make this page; its log says why\n")
    assert failures == ["a bug in it"]


def test_first_page_lists_the_others(node: Node) -> None:
    got = node.ask("GET", "/")
    assert (got.code, got.headers["content-type"]) == (200, "text/html; charset=utf-8")
    for path in ("/status", "/events", "/clock", "/metrics", "/readyz", "/livez"):
        assert f'<a href="{path}">' in got.body
    assert "POST /admin/snapshot" in got.body
    assert "<h1>node 1 of &lt;demo&gt;</h1>" in got.body
    assert got.headers["content-security-policy"].startswith("default-src 'none'")


@pytest.mark.parametrize("path", ["/", "/metrics", "/livez", "/readyz", "/status", "/events", "/clock"])
def test_head_gives_the_headers_alone(node: Node, path: str) -> None:
    got = node.ask("HEAD", path)
    assert (got.code, got.body) == (200, "")
    assert got.headers["content-length"] == node.ask("GET", path).headers["content-length"]


@pytest.mark.parametrize(
    "path", ["/nothing", "/metrics/x", "/metrics/", "/status//", "/admin", "/admin/", "/admin/nothing", "//", "/%ff%0a"]
)
@pytest.mark.parametrize("method", ["GET", "POST"])
def test_missing_path_is_a_404_with_a_sentence(node: Node, method: str, path: str) -> None:
    got = node.ask(method, path, **AS_JSON)
    assert got.code == 404
    assert got.body.startswith("there is nothing at /")
    assert got.body.count("\n") == 1


@pytest.mark.parametrize(
    ("method", "path", "allowed"),
    [
        ("POST", "/metrics", "GET, HEAD"),
        ("DELETE", "/", "GET, HEAD"),
        ("BREW", "/status", "GET, HEAD"),
        ("GET", "/admin/snapshot", "POST"),
    ],
)
def test_wrong_method_is_a_405_with_a_sentence(node: Node, method: str, path: str, allowed: str) -> None:
    got = node.ask(method, path, **AS_JSON)
    assert (got.code, got.headers["allow"]) == (405, allowed.lower())
    assert got.body == f"{path} answers {allowed.split(',', maxsplit=1)[0]} only\n"
    assert node.orders == []


# Orders


def test_an_order_is_done(node: Node) -> None:
    got = node.ask("POST", "/admin/snapshot", b'{"slot": 3}', **AS_JSON)
    assert (got.code, json.loads(got.body)) == (200, {"done": True})
    assert node.orders == [{"slot": 3}]


def test_order_without_a_body_is_an_empty_one(node: Node) -> None:
    assert node.ask("POST", "/admin/snapshot", **AS_JSON).code == 200
    assert node.orders == [{}]


def test_order_may_be_done_later(node: Node) -> None:
    later: Deferred[object] = Deferred()
    node.result = later
    protocol, wire = node.connect()
    protocol.dataReceived(request("POST", "/admin/snapshot", **AS_JSON))
    later.callback([1, 2])
    assert json.loads(answer(wire.value()).body) == [1, 2]
    protocol.connectionLost(Failure(ConnectionDone()))


def test_a_page_of_others_cannot_make_a_browser_give_orders(node: Node) -> None:
    got = node.ask("POST", "/admin/snapshot", b"{}", Content_Type="text/plain")
    assert got[::2] == (415, "admin calls need the header Content-Type: application/json\n")
    assert node.orders == []


@pytest.mark.parametrize("body", [b"{", b"[1]", b"3", b"\xff", b'{"a": }', b"[" * 5000])
def test_order_that_is_no_json_object_is_a_400(node: Node, body: bytes) -> None:
    got = node.ask("POST", "/admin/snapshot", body, **AS_JSON)
    assert got.code == 400
    assert got.body.startswith("the body is not a JSON object: ")
    assert node.orders == []


def failed(error: Exception) -> Callable[[], Any]:
    def make() -> Any:
        later: Deferred[object] = Deferred()
        later.errback(Failure(error))
        return later

    return make


@pytest.mark.parametrize(
    ("result", "code", "body"),
    [
        pytest.param(lambda: ValueError("loss must be in 0..1"), 400, "loss must be in 0..1\n", id="senseless"),
        pytest.param(lambda: Refusal("node 2 leads"), 409, "node 2 leads\n", id="not now"),
        pytest.param(lambda: Refusal("off", 403), 403, "off\n", id="with its own code"),
        pytest.param(failed(Refusal("node 2 leads")), 409, "node 2 leads\n", id="not now, said later"),
    ],
)
def test_order_that_cannot_be_done_says_why(node: Node, result: Callable[[], Any], code: int, body: str) -> None:
    node.result = result()
    assert node.ask("POST", "/admin/snapshot", **AS_JSON)[::2] == (code, body)


@pytest.mark.parametrize("result", [lambda: RuntimeError("a bug"), failed(RuntimeError("a bug"))], ids=["now", "later"])
def test_order_that_fails_is_a_500(node: Node, failures: list[str], result: Callable[[], Any]) -> None:
    node.result = result()
    assert node.ask("POST", "/admin/snapshot", **AS_JSON).code == 500
    assert failures == ["a bug"]


# Limits


def test_body_at_the_limit_is_read(node: Node) -> None:
    body = b'{"a": "' + b"x" * (HTTP_BODY_BYTES_MAX - 9) + b'"}'
    assert len(body) == HTTP_BODY_BYTES_MAX
    assert node.ask("POST", "/admin/snapshot", body, **AS_JSON).code == 200


def test_announced_long_body_is_a_413_before_it_is_sent(node: Node) -> None:
    protocol, wire = node.connect()
    protocol.dataReceived(request("POST", "/admin/snapshot", Content_Length=str(HTTP_BODY_BYTES_MAX + 1), **AS_JSON))
    got = answer(wire.value())
    assert got[::2] == (413, f"the body is longer than {HTTP_BODY_BYTES_MAX} bytes\n")
    assert wire.disconnecting
    for _ in range(20):
        protocol.dataReceived(b"x" * 65_536)
    assert wire.value().count(b"HTTP/1.1") == 1
    assert node.orders == []
    protocol.connectionLost(Failure(ConnectionDone()))


@pytest.mark.parametrize(
    ("said", "code"),
    [
        pytest.param(b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n" + 9000 * b"1\r\nx\r\n", 411, id="chunks"),
        pytest.param(b"GET / HTTP/1.1\r\na: b\r\n" + 9000 * b" \r\n" + b"\r\n", 400, id="lines"),
        pytest.param(b"GET /?" + 7000 * b"=&" + b" HTTP/1.1\r\n\r\n", 400, id="arguments"),
        pytest.param(
            b"POST / HTTP/1.1\r\nContent-Type: multipart/form-data\r\nContent-Length: 1\r\n\r\nx", 405, id="form"
        ),
    ],
)
def test_nobody_makes_a_node_take_thousands_of_pieces_apart(node: Node, said: bytes, code: int) -> None:
    protocol, wire = node.connect()
    protocol.dataReceived(said)
    assert wire.value().startswith(b"HTTP/1.1 %d" % code)
    assert wire.value().count(b"HTTP/1.1") == 1
    assert wire.disconnecting
    assert node.orders == []
    protocol.connectionLost(Failure(ConnectionDone()))


def lose(connections: list[tuple[Any, Wire]]) -> None:
    for protocol, _ in connections:
        protocol.connectionLost(Failure(ConnectionDone()))


HEALTH = b"GET /livez HTTP/1.1\r\nHost: node\r\n\r\n"


@pytest.mark.parametrize(
    "said",
    [
        pytest.param(b"", id="who says nothing"),
        pytest.param(b"GET /metr", id="who begins a line"),
        pytest.param(b"POST /admin/snapshot HTTP/1.1\r\nContent-Length: 1000\r\n\r\n{", id="who begins a body"),
    ],
)
def test_health_is_answered_whoever_holds_all_places(node: Node, said: bytes) -> None:
    site = node.site()
    crowd = [node.connect(site) for _ in range(HTTP_CONNECTIONS_MAX)]
    for protocol, _ in crowd:
        protocol.dataReceived(said)
    check = node.connect(site)
    check[0].dataReceived(HEALTH)
    assert answer(check[1].value())[::2] == (200, "alive\n")
    assert [wire.aborted for _, wire in crowd] == [True] + (HTTP_CONNECTIONS_MAX - 1) * [False]
    assert node.closed == ["full"]
    lose([*crowd, check])
    assert node.clock.getDelayedCalls() == []


@pytest.mark.parametrize("sends_requests", [False, True])
def test_flood_does_not_evict_a_handshake_from_another_address(node: Node, sends_requests: bool) -> None:
    site = node.site()
    first = node.connect(site, "192.0.2.7")
    crowd = []
    for _ in range(2 * HTTP_CONNECTIONS_MAX):
        crowd.append(node.connect(site))
        if sends_requests:
            crowd[-1][0].dataReceived(HEALTH)
    assert not first[1].aborted
    lose([first, *crowd])


def test_no_order_is_carried_out_that_may_be_too_deep_to_be_written_down(node: Node) -> None:
    body = b'{"a":' + 600 * b"[" + 600 * b"]" + b"}"
    assert node.ask("POST", "/admin/snapshot", body, **AS_JSON).code == 400
    assert node.orders == []


def test_who_waits_for_an_answer_stays(node: Node) -> None:
    site = node.site()
    node.result = Deferred()
    order = node.connect(site)
    order[0].dataReceived(request("POST", "/admin/snapshot", **AS_JSON))
    crowd = [node.connect(site) for _ in range(2 * HTTP_CONNECTIONS_MAX)]
    node.clock.advance(HTTP_REQUEST_S + HTTP_ANSWER_S)
    node.result.callback({"done": True})
    assert answer(order[1].value()).code == 200
    assert not order[1].aborted
    lose([order, *crowd])


def test_a_request_has_to_be_complete_in_time_however_it_trickles(node: Node) -> None:
    protocol, wire = node.connect()
    protocol.dataReceived(b"GET /livez HTTP/1.1\r\nX: ")
    for _ in range(int(HTTP_REQUEST_S)):
        assert not wire.aborted
        protocol.dataReceived(b"x")
        node.clock.advance(1)
    assert wire.aborted
    assert node.closed == ["timeout"]
    protocol.connectionLost(Failure(ConnectionDone()))
    assert node.clock.getDelayedCalls() == []


def test_an_answer_has_to_be_read_in_time(node: Node) -> None:
    protocol, wire = node.connect()
    protocol.dataReceived(HEALTH)
    assert wire.disconnecting  # once it is read
    node.clock.advance(HTTP_ANSWER_S)
    assert wire.aborted
    assert node.closed == ["slow"]
    protocol.connectionLost(Failure(ConnectionDone()))


def test_who_takes_this_for_the_port_of_clients_is_told_in_its_own_language(node: Node) -> None:
    protocol, wire = node.connect()
    protocol.dataReceived(frame(msgspec.msgpack.encode(ClientHello(PROTOCOL_VERSION, "demo", "bank", 1))))
    (payload,) = FrameReader(1000).feed(wire.value())
    told = msgspec.msgpack.decode(payload, type=Rejected)
    assert told.text == "this is the HTTP port of node 1 of <demo>; clients and nodes connect to db1:7101"
    assert wire.disconnecting


def test_of_many_requests_at_once_only_the_first_is_answered(node: Node) -> None:
    protocol, wire = node.connect()
    protocol.dataReceived(b"GET /metrics HTTP/1.1\r\nHost: node\r\n\r\n" * 1000)
    protocol.dataReceived(HEALTH)
    assert wire.value().count(b"HTTP/1.1 200") == 1
    assert b"Connection: close" in wire.value()
    protocol.connectionLost(Failure(ConnectionDone()))


def test_a_page_takes_a_tenth_of_the_time_at_most() -> None:
    clock = Clock()
    made: list[float] = []

    def make() -> Reply:
        made.append(clock.seconds())
        clock.advance(0.5)
        return Reply(200, "text/plain", b"")

    page = Kept(clock, make)
    while clock.seconds() < 100:
        page()
        clock.advance(0.01)
    assert len(made) == pytest.approx(100 / 5, abs=1)


def test_a_page_that_takes_no_time_is_always_new() -> None:
    numbers = iter(range(3))
    page = Kept(Clock(), lambda: Reply(next(numbers), "", b""))
    assert [page(), page(), page()] == [Reply(number, "", b"") for number in range(3)]


class SlowPage:
    """Each of its parts takes a turn."""

    def __init__(self, *parts: bytes | Exception) -> None:
        self.clock = Clock()
        self.begun = 0
        self.told: list[Any] = []
        self._parts = parts
        self._page = KeptInParts(self.clock, "text/plain", self._write)

    def ask(self) -> None:
        maybeDeferred(self._page).addCallbacks(lambda page: page.body, lambda why: why.value).addBoth(self.told.append)

    def _write(self) -> Iterator[bytes]:
        self.begun += 1
        for part in self._parts:
            if isinstance(part, Exception):
                raise part
            self.clock.rightNow += PAGE_TURN_S
            yield part


def test_a_long_page_lets_the_node_work_and_is_made_once_for_those_who_ask_meanwhile() -> None:
    page = SlowPage(b"a", b"b", b"c")
    page.ask()
    page.ask()
    assert (page.told, page.clock.seconds()) == ([], PAGE_TURN_S)
    page.clock.pump([PAGE_PAUSE_S] * 3)
    assert (page.told, page.begun) == ([b"abc", b"abc"], 1)


def test_a_long_page_that_fails_is_begun_anew() -> None:
    page = SlowPage(b"a", error := ValueError())
    for _ in range(2):
        page.ask()
        page.clock.advance(PAGE_PAUSE_S)
    assert (page.told, page.begun) == ([error, error], 2)


def test_all_turns_of_a_long_page_count_towards_its_share() -> None:
    page = SlowPage(*[b"a"] * round(0.5 / PAGE_TURN_S))
    while page.clock.seconds() < 100:
        page.ask()
        page.clock.advance(PAGE_PAUSE_S)
    assert page.begun == pytest.approx(100 / 5, abs=1)


def test_nothing_was_asked_of_the_global_reactor() -> None:
    assert global_reactor.getDelayedCalls() == []  # type: ignore[attr-defined]
