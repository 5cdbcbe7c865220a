"""HTTP responses, and the errors with which an admin request can end."""
# mypy: disallow-untyped-calls=False

from collections.abc import Callable
from typing import Any, Final, NamedTuple

import msgspec
from twisted.internet.defer import Deferred
from twisted.web.server import Request

from paxos_twisted.common.sanitize import escape_control_chars, escape_json
from paxos_twisted.server.web.stream import StreamingBody

TEXT_CONTENT_TYPE: Final = "text/plain; charset=utf-8"


class AdminRequestError(Exception):
    """An admin request was rejected. The caller receives the message and the HTTP status `code`."""

    def __init__(self, text: str, code: int = 409) -> None:
        super().__init__(text)
        self.code = code


class ProposalTimeoutError(AdminRequestError):
    """A change was proposed but not decided in time. It may still take effect."""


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
