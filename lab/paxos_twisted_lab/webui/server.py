"""The HTTP server behind `paxoscluster ui`: a single-page application with one WebSocket endpoint per view.

A view is a named factory that creates a session for each connection::

    def open_game(send: Send) -> ViewSession:
        return GameSession(send)

    make_site({"play": open_game}, key, lambda: "play")

The browser side is `connect("play", onMessage)` in `webui/src/server.ts`.

Connections must present the access key. The printed URL carries it in the fragment, which browsers omit from requests
and Referer headers.

A browser hides the HTTP status of a failed WebSocket handshake from the page, so a refusal would look like a stopped
server. A connection from our own page is therefore always accepted, and if need be sent an error and closed at once.
"""
# mypy: disallow-untyped-calls=False
# See paxos_twisted.server.web.http.

import secrets
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final, Protocol

import msgspec
from twisted.logger import Logger
from twisted.python.failure import Failure
from twisted.web.http import FORBIDDEN
from twisted.web.resource import Resource
from twisted.web.server import Request, Site
from twisted.web.websocket import WebSocketResource, WebSocketTransport
from wsproto.utilities import LocalProtocolError

from paxos_twisted.observability.recording.page import render_player

SESSIONS_MAX: Final = 180
"""The maximum number of sessions across all views: three browser tabs for each student in a class of 60."""

MESSAGE_CHARACTERS_MAX: Final = 10_000
"""The maximum length of a message from the browser."""

Send = Callable[[Any], None]
"""A function that sends a value to the browser as JSON."""


class ViewSession(Protocol):
    """The server-side state of one browser connection to a view."""

    def on_message(self, message: Any) -> None:
        """Handle a decoded JSON message from the browser.

        Raises:
            ValueError: The message is invalid. The error text is sent to the browser.
        """
        ...

    def close(self) -> None:
        """Release the session's resources after the connection has closed."""
        ...


View = Callable[[Send], ViewSession]
"""A session factory. If it raises ValueError, the error text is sent to the browser and the connection is closed."""


def make_site(views: Mapping[str, View], key: str, choose_home: Callable[[], str]) -> Site:
    """Create the site that serves the application and the WebSocket endpoints of `views`.

    Args:
        views: The views by name, in navigation order.
        key: The access key.
        choose_home: Returns the view to open if the URL names none. It is called on each page load.
    """
    root = _IndexResource(lambda: render_player({"views": list(views), "home": choose_home()}))
    access = _AccessCheck(key)
    for name, view in views.items():
        root.putChild(name.encode(), _ViewResource(access, view))
    site = Site(root)
    site.noisy = site.displayTracebacks = False
    site.log = lambda request: None  # type: ignore[method-assign]
    return site


class _IndexResource(Resource):
    """The application's HTML page."""

    def __init__(self, render_page: Callable[[], str]) -> None:
        super().__init__()
        self._render_page = render_page
        self.putChild(b"", self)

    def render_GET(self, request: Request) -> bytes:
        """Serve the page with a policy that permits only inline assets and connections to this server."""
        request.setHeader("Content-Type", "text/html; charset=utf-8")
        request.setHeader(
            "Content-Security-Policy",
            "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; font-src data:; "
            "connect-src 'self'; frame-ancestors 'none'",
        )
        return self._render_page().encode()


class _AccessCheck:
    """Enforcement of the access key and the session limit."""

    def __init__(self, key: str) -> None:
        self._key = key.encode()
        self.session_count = 0

    def check(self, key: bytes) -> None:
        """Raise `ValueError` unless a connection that presents `key` may open a session."""
        if not secrets.compare_digest(key, self._key):
            raise ValueError(
                "The access key in this address is missing or out of date. "
                "Open the address that paxoscluster ui printed when it last started."
            )
        if self.session_count >= SESSIONS_MAX:
            raise ValueError(
                f"The web UI server has too many connections (the limit is {SESSIONS_MAX}). "
                "Close the browser tabs that you do not need, and try again."
            )


class _ViewResource(Resource):
    """The WebSocket endpoint of one view."""

    isLeaf = True

    def __init__(self, access: _AccessCheck, view: View) -> None:
        super().__init__()
        self._access = access
        self._view = view
        self._sockets = WebSocketResource(self)

    def render_GET(self, request: Request) -> bytes | int:
        if request.getHeader(b"origin") != b"http://" + (request.getHeader(b"host") or b""):
            request.setResponseCode(FORBIDDEN)
            return b"access denied: wrong origin\n"
        return self._sockets.render_GET(request)

    def buildProtocol(self, request: Request) -> _ViewProtocol:
        return _ViewProtocol(self._access, self._view, key=(request.args or {}).get(b"key", [b""])[0])


class _ViewProtocol:
    """A WebSocket protocol that connects the browser to a view session."""

    _log = Logger()
    _session: ViewSession | None = None
    _transport: WebSocketTransport

    def __init__(self, access: _AccessCheck, view: View, key: bytes) -> None:
        self._access = access
        self._view = view
        self._key = key

    def _send(self, message: Any) -> None:
        with suppress(LocalProtocolError):  # The page has sent its close frame, which Twisted does not report.
            self._transport.sendTextMessage(msgspec.json.encode(message).decode())

    def negotiationStarted(self, transport: WebSocketTransport) -> None:
        self._transport = transport

    def negotiationFinished(self) -> None:
        try:
            self._access.check(self._key)
            self._session = self._view(self._send)
        except ValueError as error:
            self._send({"error": str(error)})
            self._transport.loseConnection()
        else:
            self._access.session_count += 1

    def textMessageReceived(self, message: str) -> None:
        if self._session is None:  # The message was sent before the refusal arrived.
            return
        try:
            if len(message) > MESSAGE_CHARACTERS_MAX:
                raise ValueError(f"message exceeds {MESSAGE_CHARACTERS_MAX} characters")
            self._session.on_message(msgspec.json.decode(message))
        except ValueError as error:
            self._send({"error": str(error)})
        except Exception:
            self._log.failure("web UI request failed")
            self._transport.loseConnection()

    def bytesMessageReceived(self, data: bytes | bytearray) -> None:
        """Close the connection, because the protocol uses only text messages."""
        self._transport.loseConnection()

    def pongReceived(self, payload: bytes) -> None:
        """Ignore the pong, because the server sends no pings."""

    def connectionLost(self, reason: Failure) -> None:
        if self._session is not None:
            self._access.session_count -= 1
            self._session.close()
