"""HTTP on each node: metrics, health, status, and the few orders that an operator may give.

Everything is rendered on the reactor's thread from the objects given to `make_site`: no thread pool, no global reactor.
"""
# mypy: disallow-untyped-calls=False
# (twisted.web has few annotations, and its interfaces are zope's, which mypy does not know)

import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from types import MappingProxyType
from typing import Any, Final, NamedTuple, Protocol, cast

import msgspec
from prometheus_client import CollectorRegistry
from prometheus_client.exposition import CONTENT_TYPE_PLAIN_0_0_4
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IAddress, IReactorTime
from twisted.logger import Logger
from twisted.protocols.policies import ProtocolWrapper, WrappingFactory
from twisted.python.failure import Failure
from twisted.web import http
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Request, Site

from paxos_twisted import __version__
from paxos_twisted.common.limits import HTTP_ANSWER_S, HTTP_BODY_BYTES_MAX, HTTP_CONNECTIONS_MAX, HTTP_REQUEST_S
from paxos_twisted.common.principal import Stranger, Who
from paxos_twisted.common.sanitize import on_page, visible, visible_json
from paxos_twisted.observability.metric_types import exposition
from paxos_twisted.protocol.frames import frame
from paxos_twisted.protocol.handshake import Rejected
from paxos_twisted.server.web.stream import Stream
from paxos_twisted.transport.interfaces import Clock, DelayedCall

TEXT: Final = "text/plain; charset=utf-8"

LOOK: Final = "look"
"""In place of an order: to see a page."""

PUBLIC_PAGES: Final = (b"livez", b"readyz", b"healthz", b"health", b"version")
"""Endpoints that require neither TLS nor authentication."""

PIECES_MAX: Final = 100
"""Lines in the head of a request, and arguments in its first one. They are taken apart before we know who asks."""

BRACKETS_MAX: Final = 300
"""In an order. A much deeper one could be read and carried out, and then be too deep to be written down."""

log = Logger()


class Refusal(Exception):
    """An admin action cannot be done now. The caller gets the text and the code (409 unless said otherwise)."""

    def __init__(self, text: str, code: int = 409) -> None:
        super().__init__(text)
        self.code = code


class Undecided(Refusal):
    """An order was proposed, and may still take effect."""


Action = Callable[[dict[str, Any]], Any]
"""Does what POST /admin/<name> asks for, with the JSON object of the body ({} for an empty one). Returns what can be
shown as JSON, a Reply, or a Deferred of one. ValueError: the body makes no sense (400). `Refusal`: not now."""


class Guard(Protocol):
    """Looks at those who ask."""

    def check(self, who: Who | None, token: str, order: str) -> None:
        """Raises `Refusal` if somebody may not give this order, or LOOK; `Stranger` if nobody knows him. None: he need
        not say who he is."""
        ...

    def note(self, who: Who | None, token: str, address: str, order: str, about: dict[str, Any], outcome: str) -> None:
        """What has become of an order."""
        ...


class Reply(NamedTuple):
    """What a page answers."""

    code: int
    kind: str
    body: bytes | Stream
    """A stream only behind a Deferred."""
    headers: tuple[tuple[str, str], ...] = ()


def sentence(code: int, text: str, *headers: tuple[str, str]) -> Reply:
    """One line of text."""
    return Reply(code, TEXT, visible(text).encode() + b"\n", headers)


def as_json(value: Any, code: int = 200) -> Reply:
    """JSON, indented for people who use curl. What is a reply already stays as it is."""
    if isinstance(value, Reply):
        return value
    body = msgspec.json.format(msgspec.json.encode(value, enc_hook=str), indent=2)
    return Reply(code, "application/json", visible_json(body) + b"\n")


Answer = Callable[[Request], "Reply | Deferred[Reply]"]


class Page(Resource):
    """One path with one method (GET implies HEAD). `answer` returns a Reply or a Deferred of one."""

    isLeaf = True

    def __init__(self, method: str, answer: Answer) -> None:
        super().__init__()
        self.methods = ("GET", "HEAD") if method == "GET" else (method,)
        self.answer = answer

    def render(self, request: Request) -> bytes | int:
        """Called by Twisted for a request of this path."""
        try:
            reply = self._reply(request)
        except Exception:
            reply = self._failed(Failure())
        if isinstance(reply, Reply):
            return _filled(request, reply)
        _finish_later(request, reply.addErrback(self._failed))
        return NOT_DONE_YET

    def _reply(self, request: Request) -> "Reply | Deferred[Reply]":
        if request.postpath:
            return _not_found(request)
        method = request.method.decode("latin-1")
        if method not in self.methods:
            return sentence(405, f"{_path(request)} answers {self.methods[0]} only", ("Allow", ", ".join(self.methods)))
        return self.answer(request)

    def _failed(self, failure: Failure) -> Reply:
        log.failure("an HTTP page failed", failure=failure)
        return sentence(500, "the node could not make this page; its log says why")


class _Missing(Resource):
    """Every path that does not exist."""

    isLeaf = True

    def render(self, request: Request) -> bytes:
        return _filled(request, _not_found(request))


class _Folder(Resource):
    """Pages by name; everything else is missing."""

    def getChild(self, path: bytes, request: Request) -> Resource:
        return _Missing()

    def render(self, request: Request) -> bytes:
        return _filled(request, _not_found(request))


class _LimitedRequest(Request):
    """A request that reads no long body, and none in chunks: each could hold a single byte."""

    _refused = False

    def gotLength(self, length: int | None) -> None:
        super().gotLength(0)
        if length is None:
            self._refuse("411 Length Required", "a body needs the header Content-Length")
        elif length > HTTP_BODY_BYTES_MAX:
            self._refuse("413 Content Too Large", f"the body is longer than {HTTP_BODY_BYTES_MAX} bytes")

    def process(self) -> None:
        if not self._refused:
            cast(_Visit, self.channel.transport).on_request()
            super().process()

    def _refuse(self, status: str, text: str) -> None:
        self._refused = True
        head = f"HTTP/1.1 {status}\r\nContent-Type: {TEXT}\r\nContent-Length: {len(text) + 1}\r\n"
        self.channel.write(f"{head}Connection: close\r\n\r\n{text}\n".encode())
        self.channel.loseConnection()


class _Visit(ProtocolWrapper):
    """One connection: one request, and one answer. The request has to be complete, and then the answer to be read, each
    within its time, however slowly the bytes trickle."""

    stage = 0
    """0: its request is not complete. 1: its answer is not read. 2: it waits for its answer."""
    _timer: DelayedCall | None = None

    def connectionMade(self) -> None:
        self._end_within(HTTP_REQUEST_S, "timeout", "has not sent a whole request")
        super().connectionMade()

    def dataReceived(self, data: bytes) -> None:
        # Behind a line that twisted.web has refused it would stumble, and write a traceback into the log.
        if self.disconnecting:
            return
        if data.startswith(b"\0") and self.stage == 0:  # no HTTP, but the length of a greeting: see wire.frames
            self.write(frame(msgspec.msgpack.encode(Rejected("port", self._door.not_here))))
            self.loseConnection()
            return
        try:
            super().dataReceived(data)
        except Exception as error:  # pages catch theirs: this is a request over which twisted.web stumbles
            self.turn_away("frame", f"has sent a request that cannot be read ({type(error).__name__})")

    def on_request(self) -> None:
        """The request is complete."""
        self.stage = 2
        self._end_within(None)

    def loseConnection(self) -> None:
        """The answer is written: nothing else will be."""
        if not self.disconnecting:
            self.stage = 1
            self._end_within(HTTP_ANSWER_S, "slow", "has not read its answer")
        super().loseConnection()

    def connectionLost(self, reason: Failure) -> None:  # type: ignore[override]
        self._end_within(None)
        door = self._door
        door.visits.pop(self, None)
        super().connectionLost(reason)

    def turn_away(self, reason: str, text: str) -> None:
        """Close the connection at once."""
        self._end_within(None)
        door = self._door
        door.visits.pop(self, None)
        door.count(reason, f"{self.getPeer()} {text}")
        self.disconnecting = 1
        self.abortConnection()

    @property
    def _door(self) -> "_Door":
        assert isinstance(self.factory, _Door)
        return self.factory

    def _end_within(self, seconds: float | None, reason: str = "", text: str = "") -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = None
        if seconds is not None:
            self._timer = self._door.clock.callLater(seconds, self.turn_away, reason, f"{text} for {seconds:g} s")


class _Door(WrappingFactory):
    """Factory that evicts a connection when HTTP_CONNECTIONS_MAX are open, so that health checks are answered.

    Connections with a request in progress are evicted last. Otherwise the address with the most connections loses its
    oldest: preferably one with an incomplete request, else one with an unread response.
    """

    noisy = False
    protocol = _Visit

    def __init__(self, site: Site, clock: Clock, count: Callable[[str, str], None], not_here: str) -> None:
        super().__init__(site)
        self.not_here = not_here
        """What clients and nodes are told that have taken this for their port."""
        self.clock = clock
        self.count = count
        self.visits: dict[_Visit, str] = {}
        """And where they come from; the oldest first."""

    def buildProtocol(self, addr: IAddress | None) -> ProtocolWrapper | None:  # type: ignore[override]
        if len(self.visits) >= HTTP_CONNECTIONS_MAX:
            hosts = Counter(self.visits.values())
            first = min(self.visits, key=lambda visit: (visit.stage == 2, -hosts[self.visits[visit]], visit.stage))
            first.turn_away("full", f"gives way: {HTTP_CONNECTIONS_MAX} connections are open")
        visit = super().buildProtocol(addr)
        assert isinstance(visit, _Visit)
        self.visits[visit] = getattr(addr, "host", "")
        return visit


class _Channel(http.HTTPChannel):
    """Answers one request: what else was sent with it is not even read."""

    _lines = 0

    def lineReceived(self, line: bytes) -> None:
        self._lines += 1
        if self._lines > PIECES_MAX or (self._lines <= 2 and line.count(b"&") + line.count(b";") > PIECES_MAX):
            self._respondToBadRequestAndDisconnect()
        else:
            super().lineReceived(line)

    def checkPersistence(self, request: http.Request, version: bytes) -> bool:
        request.responseHeaders.setRawHeaders(b"Connection", [b"close"])
        return False


PAGE_SHARE: Final = 0.1
"""Of a node's time that may go into one page, in the long run."""

PAGE_BURST_S: Final = 0.1
"""Time that may go into it at once, when nobody has asked for long."""

PAGE_TURN_S: Final = 0.001
"""A long page is written for this time, and then the node serves its clients and peers …"""

PAGE_PAUSE_S: Final = 0.002
"""… for this time. A single turn would not do: a command takes several, and the thread of the disk needs Python too."""


class Kept:
    """A page that is made anew for whoever asks now and then, so that it tells what has just happened. If many ask for
    it, they are shown the last one again, until the time that it has taken is a small share of all."""

    def __init__(self, clock: Clock, make: Callable[[], "Reply | Deferred[Reply]"]) -> None:
        self._clock = clock
        self._make = make
        self._reply: Reply | None = None
        self._spare_s = PAGE_BURST_S
        """Time that may go into the page now."""
        self._asked = clock.seconds()

    def __call__(self) -> "Reply | Deferred[Reply]":
        """The page; a Deferred of it when something that takes no time of ours is still to come."""
        start = self._clock.seconds()
        self._spare_s = min(self._spare_s + PAGE_SHARE * (start - self._asked), PAGE_BURST_S)
        self._asked = start
        if self._reply is not None and self._spare_s <= 0:
            return self._reply
        made = self._make()
        self._spare_s -= self._clock.seconds() - start
        reply = made.result if isinstance(made, Deferred) and made.called else made
        self._reply = reply if isinstance(reply, Reply) else None
        return made


class KeptInParts(Kept):
    """A page that takes too long for one turn. Those who ask while it is being made get the same one.

    Args:
        kind: its content type.
        parts: makes its body, a short part at a time.
    """

    def __init__(self, clock: Clock, kind: str, parts: Callable[[], Iterator[bytes]]) -> None:
        super().__init__(clock, self._ask)
        self._kind = kind
        self._parts = parts
        self._waiting: list[Deferred[Reply]] = []

    def _ask(self) -> "Deferred[Reply]":
        done: Deferred[Reply] = Deferred()
        self._waiting.append(done)
        if len(self._waiting) == 1:
            self._write(self._parts(), [])
        return done

    def _write(self, parts: Iterator[bytes], body: list[bytes]) -> None:
        until = self._clock.seconds() + PAGE_TURN_S
        outcome: Reply | Failure
        try:
            for part in parts:
                body.append(part)
                if self._clock.seconds() >= until:
                    self._clock.callLater(PAGE_PAUSE_S, self._go_on, parts, body)
                    return
            outcome = self._reply = Reply(200, self._kind, b"".join(body))
        except Exception:
            outcome = Failure()
        waiting, self._waiting = self._waiting, []
        for done in waiting:
            done.callback(outcome)

    def _go_on(self, parts: Iterator[bytes], body: list[bytes]) -> None:
        start = self._clock.seconds()
        self._write(parts, body)
        self._spare_s -= self._clock.seconds() - start


class _Site(Site):
    """No access log: a scrape every second would fill it."""

    noisy = False
    displayTracebacks = False
    protocol = _Channel  # type: ignore[assignment]  # without HTTP/2, which has nothing to offer here

    def startFactory(self) -> None:
        """Do not begin to format the time of log entries once a second."""

    def log(self, request: http.Request) -> None:
        """Nothing."""


def make_site(
    reactor: IReactorTime,
    *,
    registry: CollectorRegistry,
    ready: Callable[[], str | None],
    status: Callable[[], Any],
    admin: Mapping[str, Action],
    title: str = "paxosnode",
    address: str = "another port",
    events: Callable[[], Any] = dict,
    count: Callable[[str, str], None] = lambda reason, text: None,
    pages: Mapping[str, Page] = MappingProxyType({}),
    needs_tls: bool = False,
    is_open: bool = False,
    guard: Guard | None = None,
) -> WrappingFactory:
    """Return the factory to listen with.

    Args:
        registry: what /metrics shows.
        ready: None when the node has recovered, knows a leader and is where a majority is; else why not.
        status: what /status shows as JSON, or a Deferred of it.
        admin: the action behind POST /admin/<name>.
        title: heads the page of links.
        address: where clients and peers connect.
        events: what /events shows as JSON.
        count: is told (reason, text) of connections that were closed: "full", "timeout", "slow".
        pages: further ones, by name.
        needs_tls: serve only PUBLIC_PAGES over plaintext connections.
        is_open: all pages that only show something answer everybody nevertheless.
        guard: decides who may give which order; None: everybody may give all.
    """
    clock = cast(Clock, reactor)
    orders = {name: _Order(name, action, needs_tls, guard) for name, action in admin.items()}
    root = make_root(clock, registry, ready, status, orders, title=title, events=events)
    for name, page in pages.items():
        _put(root, name.encode(), page)
    if needs_tls and not is_open:
        for path, child in cast(dict[bytes, Resource], root.children).items():
            if isinstance(child, Page) and path not in PUBLIC_PAGES:
                child.answer = partial(_guarded, guard, child.answer)
    not_here = f"this is the HTTP port of {title}; clients and nodes connect to {address}"
    site = _Site(root, requestFactory=_LimitedRequest, timeout=None, reactor=reactor, parsePOSTFormSubmission=False)
    return _Door(site, clock, count, not_here)


def make_root(
    clock: Clock,
    registry: CollectorRegistry,
    ready: Callable[[], str | None],
    status: Callable[[], Any],
    admin: "Mapping[str, _Order]",
    *,
    title: str,
    events: Callable[[], Any],
) -> Resource:
    """The tree of pages, see `make_site`."""

    def show_status() -> "Reply | Deferred[Reply]":
        result = status()
        return result.addCallback(as_json) if isinstance(result, Deferred) else as_json(result)

    metrics_page = KeptInParts(clock, CONTENT_TYPE_PLAIN_0_0_4, partial(exposition, registry))
    status_page, events_page = Kept(clock, show_status), Kept(clock, lambda: as_json(events()))
    root, orders = _Folder(), _Folder()
    _put(root, b"", Page("GET", lambda request: Reply(200, "text/html; charset=utf-8", _index(title, admin))))
    _put(root, b"metrics", Page("GET", lambda request: metrics_page()))
    _put(root, b"livez", Page("GET", lambda request: sentence(200, "alive")))
    for path in (b"readyz", b"healthz", b"health"):
        _put(root, path, Page("GET", lambda request: _readiness(ready())))
    _put(root, b"version", Page("GET", lambda request: as_json({"version": __version__})))
    _put(root, b"status", Page("GET", lambda request: status_page()))
    _put(root, b"events", Page("GET", lambda request: events_page()))
    _put(root, b"clock", Page("GET", lambda request: as_json(_clock())))
    for name, order in admin.items():
        _put(orders, name.encode(), Page("POST", order))
    _put(root, b"admin", orders)
    return root


def _put(folder: Resource, name: bytes, page: Resource) -> None:
    folder.putChild(name, page)  # type: ignore[arg-type]


def _asker(request: Request) -> tuple[Who | None, str]:
    """Whom the certificate names (None: it came in clear text), and the token."""
    token = (request.getHeader(b"authorization") or b"").decode("latin-1").removeprefix("Bearer ")
    return getattr(request.channel.transport, "who", None), token


def _guarded(guard: Guard | None, answer: Answer, request: Request) -> "Reply | Deferred[Reply]":
    """A page behind the check of name and rights."""
    who, token = _asker(request)
    if who is None:
        return sentence(403, "this page needs TLS and the right 'observe'; try paxosctl status, or paxosctl live")
    try:
        if guard is not None:
            guard.check(who, token, LOOK)
    except (Stranger, Refusal) as error:
        return sentence(error.code if isinstance(error, Refusal) else 403, str(error))
    return answer(request)


class _Order:
    """An admin action behind the check of name and rights."""

    def __init__(self, name: str, action: Action, needs_tls: bool, guard: Guard | None) -> None:
        self.name = name
        self.guard = guard
        self.action = action
        self.needs_tls = needs_tls

    def __call__(self, request: Request) -> "Reply | Deferred[Reply]":
        """Answer one POST."""
        who, token = _asker(request)
        if self.needs_tls and who is None:
            return sentence(403, "admin calls need TLS and a certificate of this cluster: paxosctl has both")
        if request.getHeader(b"content-type") != b"application/json":  # no page of others can make a browser send that
            return sentence(415, "admin calls need the header Content-Type: application/json")
        assert request.content is not None
        body = request.content.read()
        if body.count(b"[") + body.count(b"{") > BRACKETS_MAX:
            return sentence(400, f"the body is not a JSON object: it has more than {BRACKETS_MAX} brackets")
        try:
            order = msgspec.json.decode(body, type=dict[str, Any]) if body.strip() else {}
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            return sentence(400, f"the body is not a JSON object: {error}")
        about = dict(order)  # actions take it to pieces

        def note(outcome: str) -> None:
            if self.guard is not None:
                self.guard.note(who, token, str(request.getClientAddress().host), self.name, about, outcome)

        def refused(error: BaseException) -> Reply:
            code = error.code if isinstance(error, Refusal) else 400
            if isinstance(error, Undecided):
                note("unknown")
            elif code < 409:  # else it may be given again, or to another node
                note(str(error))
            return sentence(code, str(error))

        def done(result: Any) -> Reply:
            note("done")
            return as_json(result)

        def failed(failure: Failure) -> Reply | Failure:
            return refused(failure.value) if isinstance(failure.value, (ValueError, Refusal)) else failure

        try:
            if self.guard is not None:
                self.guard.check(who, token, self.name)
            result = self.action(order)
        except Stranger as error:  # not noted: he could write any name, and push all others out of the record
            return sentence(403, str(error))
        except (ValueError, Refusal) as error:
            return refused(error)
        return result.addCallbacks(done, failed) if isinstance(result, Deferred) else done(result)


def _readiness(why_not: str | None) -> Reply:
    return sentence(200, "ready") if why_not is None else sentence(503, f"not ready: {why_not}")


def _clock() -> dict[str, int]:
    return {"unix_ns": time.time_ns(), "monotonic_ns": time.monotonic_ns()}


def _not_found(request: Request) -> Reply:
    return sentence(404, f"there is nothing at {_path(request)}; / lists what there is")


def _path(request: Request) -> str:
    """The path as it may stand in a sentence: on one line, not too long."""
    path = request.path.decode("latin-1")
    return visible(path[:100])


def _filled(request: Request, reply: Reply) -> bytes:
    """Set code and headers; returns the body."""
    _begin(request, reply)
    assert isinstance(reply.body, bytes)
    return reply.body


def _begin(request: Request, reply: Reply) -> None:
    request.setResponseCode(reply.code)
    request.setHeader("server", "paxosnode")
    request.setHeader("content-type", reply.kind)
    request.setHeader("cache-control", "no-store")
    request.setHeader("x-content-type-options", "nosniff")
    request.setHeader("content-security-policy", "default-src 'none'; style-src 'unsafe-inline'")
    for name, value in reply.headers:
        request.setHeader(name, value)


def _finish_later(request: Request, reply: "Deferred[Reply]") -> None:
    gone: list[Failure] = []
    request.notifyFinish().addErrback(gone.append)

    def send(reply: Reply) -> None:
        if not gone:
            _begin(request, reply)
            if isinstance(reply.body, Stream):
                reply.body.start(request)
                return
            request.setHeader("content-length", str(len(reply.body)))
            request.write(reply.body)
            request.finish()

    reply.addCallback(send).addErrback(lambda failure: log.failure("an answer was not sent", failure=failure))


_PAGES: Final = (
    ("/live", "the cluster, as a film that goes on"),
    ("/status", "what the node is doing, as JSON"),
    ("/members", "who and where the members are, once they have changed, as JSON"),
    ("/events", "the last changes of leader and links with their exact times, as JSON"),
    ("/clock", "what time it is here, so that the clocks of machines can be compared"),
    ("/metrics", "numbers for Prometheus"),
    ("/readyz", "whether the node serves: recovered, leader known, as far as a majority"),
    ("/livez", "whether the process is alive"),
    ("/healthz", "an alias of /readyz, also available as /health"),
    ("/version", "the software version, as JSON"),
)


def _index(title: str, admin: Iterable[str]) -> bytes:
    rows = "".join(f'<li><a href="{path}">{path}</a> &ndash; {meaning}</li>\n' for path, meaning in _PAGES)
    orders = "".join(f"<li>POST /admin/{on_page(name)}</li>\n" for name in sorted(admin))
    return f"""<!doctype html>
<html lang="en"><head><meta charset="utf-8"><title>{on_page(title)}</title>
<meta name="viewport" content="width=device-width">
<style>body {{ font: 16px/1.6 sans-serif; max-width: 40em; margin: 3em auto; padding: 0 1em }}</style></head>
<body><h1>{on_page(title)}</h1>
<ul>
{rows}</ul>
<p>Orders, which <code>paxosctl</code> sends:</p>
<ul>
{orders}</ul>
</body></html>
""".encode()
