"""The server of `paxoscluster page`: one page, and behind it parts, each with its own WebSocket.

A part is a name and a function that serves one open page:

    def play(tell: Tell) -> Session:   # a page has connected; `tell` sends it anything that is JSON
        return Game(tell)              # `hear` gets what the page sends, `end` is called when it is gone

    make_page_site({"play": play}, key)

In `webui/src`, `connect("play", hear)` of `server.ts` is the other end.

Only who knows the key may connect. The key stands behind the # of the printed address, which browsers tell nobody.
"""
# mypy: disallow-untyped-calls=False
# (see paxos_twisted.server.web.http)

import secrets
from collections.abc import Callable, Mapping
from typing import Any, Final, Protocol

import msgspec
from twisted.logger import Logger
from twisted.python.failure import Failure
from twisted.web.http import FORBIDDEN
from twisted.web.resource import Resource
from twisted.web.server import Request, Site
from twisted.web.websocket import WebSocketResource, WebSocketTransport

from paxos_twisted.observability.recording import page_with

SESSIONS_MAX: Final = 30
"""Open pages, over all parts."""

MESSAGE_CHARACTERS_MAX: Final = 10_000
"""Of what a page sends."""

Tell = Callable[[Any], None]
"""Sends something to the page, as JSON."""


class Session(Protocol):
    """One open page, as a part serves it."""

    def hear(self, message: Any) -> None:
        """The page has sent this.

        Raises:
            ValueError: it makes no sense. The page is told why.
        """
        ...

    def end(self) -> None:
        """The page is gone."""
        ...


Part = Callable[[Tell], Session]
"""Raises ValueError when there is nothing to serve. The page is told why."""


def make_page_site(parts: Mapping[str, Part], key: str) -> Site:
    """What to listen with."""
    root = _Root(page_with({"parts": list(parts)}).encode())
    door = _Door(key)
    for name, part in parts.items():
        root.putChild(name.encode(), _Way(door, part))  # type: ignore[arg-type]
    site = Site(root)
    site.noisy = site.displayTracebacks = False
    site.log = lambda request: None  # type: ignore[method-assign]
    return site


class _Root(Resource):
    """The page."""

    def __init__(self, page: bytes) -> None:
        super().__init__()
        self._page = page
        self.putChild(b"", self)  # type: ignore[arg-type]

    def render_GET(self, request: Request) -> bytes:
        """It may run its own script, and talk to this server; nothing else."""
        request.setHeader("Content-Type", "text/html; charset=utf-8")
        request.setHeader(
            "Content-Security-Policy",
            "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; font-src data:; "
            "connect-src 'self'; frame-ancestors 'none'",
        )
        return self._page


class _Door:
    """Lets pages in that came from here and know the key, as long as there are not too many."""

    def __init__(self, key: str) -> None:
        self._key = key.encode()
        self.inside = 0

    def is_open(self, request: Request) -> bool:
        """Whether this one may come in."""
        key = (request.args or {}).get(b"key", [b""])[0]
        is_ours = request.getHeader(b"origin") == b"http://" + (request.getHeader(b"host") or b"")
        return is_ours and secrets.compare_digest(key, self._key) and self.inside < SESSIONS_MAX


class _Way(Resource):
    """Where the pages of one part connect."""

    isLeaf = True

    def __init__(self, door: _Door, part: Part) -> None:
        super().__init__()
        self._door = door
        self._part = part
        self._sockets = WebSocketResource(self)

    def render_GET(self, request: Request) -> bytes | int:
        """Called by Twisted."""
        if not self._door.is_open(request):
            request.setResponseCode(FORBIDDEN)
            return b"only the page of this server may connect, with the key in its address\n"
        return self._sockets.render_GET(request)

    def buildProtocol(self, request: Request) -> "_Visit":
        """Called by Twisted."""
        return _Visit(self._door, self._part)


class _Visit:
    """One WebSocket."""

    _log = Logger()
    _session: Session | None = None
    _transport: WebSocketTransport

    def __init__(self, door: _Door, part: Part) -> None:
        self._door = door
        self._part = part

    def _tell(self, message: Any) -> None:
        self._transport.sendTextMessage(msgspec.json.encode(message).decode())

    def negotiationStarted(self, transport: WebSocketTransport) -> None:
        """Called by Twisted."""
        self._transport = transport
        self._door.inside += 1

    def negotiationFinished(self) -> None:
        """Called by Twisted: now both sides may speak."""
        try:
            self._session = self._part(self._tell)
        except ValueError as error:
            self._tell({"error": str(error)})
            self._transport.loseConnection()

    def textMessageReceived(self, message: str) -> None:
        """Called by Twisted."""
        assert self._session is not None
        try:
            if len(message) > MESSAGE_CHARACTERS_MAX:
                raise ValueError("that is too long")
            self._session.hear(msgspec.json.decode(message))
        except ValueError as error:
            self._tell({"error": str(error)})
        except Exception:
            self._log.failure("a page could not be served")
            self._transport.loseConnection()

    def bytesMessageReceived(self, data: bytes | bytearray) -> None:
        """Our pages send text."""
        self._transport.loseConnection()

    def pongReceived(self, payload: bytes) -> None:
        """Nobody asks for it."""

    def connectionLost(self, reason: Failure) -> None:
        """Called by Twisted."""
        self._door.inside -= 1
        if self._session is not None:
            self._session.end()
