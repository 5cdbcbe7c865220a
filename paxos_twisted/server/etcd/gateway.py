"""etcd's JSON gateway, `/version` and `/health`, over HTTP/1.

A streaming call takes a sequence of JSON objects as its body, and returns one `{"result": ...}` line per chunk. The
parser is h11, because `twisted.web` delivers a request only after it has stored the whole body.
"""

import json
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from http import HTTPStatus
from itertools import islice
from typing import Final

import h11

from paxos_twisted.server.etcd.calls import ETCD_VERSION, Code
from paxos_twisted.server.etcd.connection import EtcdConnection
from paxos_twisted.server.etcd.json_codec import decode_request, encode_response, find_value_end
from paxos_twisted.server.etcd.schema import METHODS, Message, Method
from paxos_twisted.server.etcd.server_call import (
    ERROR_CHARACTERS_MAX,
    HEADER_BYTES_MAX,
    HEADERS_MAX,
    MESSAGE_BYTES_MAX,
    STOPPED_MESSAGE,
    STREAM_BUFFER_BYTES,
    STREAM_MESSAGE_BYTES_MAX,
    CallContext,
    ServerCall,
    make_size_error,
)

BODY_BYTES_MAX: Final = MESSAGE_BYTES_MAX * 4 // 3
"""Maximum size of a unary request, which allows for base64."""

ELEMENTS_PER_STEP: Final = 128
"""Number of keys or events that are converted to JSON in one step."""

ENCODING_OVERHEAD: Final = 4
"""Approximate memory needed to convert a response to JSON, as a multiple of its protobuf size."""

_METHODS: Final = {path: method for method in METHODS.values() for path in method.json_paths}
_HTTP_STATUS: Final = {
    Code.OK: 200,
    Code.CANCELED: 408,
    Code.INVALID_ARGUMENT: 400,
    Code.DEADLINE_EXCEEDED: 504,
    Code.NOT_FOUND: 404,
    Code.ALREADY_EXISTS: 409,
    Code.PERMISSION_DENIED: 403,
    Code.RESOURCE_EXHAUSTED: 429,
    Code.FAILED_PRECONDITION: 400,
    Code.ABORTED: 409,
    Code.OUT_OF_RANGE: 400,
    Code.UNIMPLEMENTED: 501,
    Code.UNAVAILABLE: 503,
    Code.UNAUTHENTICATED: 401,
}


def _encode_json(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()


class _ResponseWriter:
    """Writer of the responses on one connection."""

    def __init__(self, http: h11.Connection, connection: EtcdConnection) -> None:
        self.output = bytearray()
        self.omits_body = False
        self.is_last = False
        """Whether the connection closes after the next response."""
        self._http = http
        self._connection = connection

    @property
    def can_start(self) -> bool:
        """Whether the current response has not begun."""
        return self._http.our_state in (h11.IDLE, h11.SEND_RESPONSE)

    def send(self, event: h11.Event) -> None:
        self.output += self._http.send(event) or b""
        self._connection.schedule_write()

    def write(self, body: bytes, status: int = 200, *, is_complete: bool = True) -> None:
        """Send a whole response, or one chunk of it. `status` is ignored after the first chunk."""
        if self.can_start:
            headers = [(b"Content-Type", b"application/json")]
            if is_complete:
                headers.append((b"Content-Length", b"%d" % len(body)))
            if self.is_last:
                headers.append((b"Connection", b"close"))
            self.send(h11.Response(status_code=status, reason=HTTPStatus(status).phrase, headers=headers))
        if body and not self.omits_body:
            self.send(h11.Data(body))
        if is_complete:
            self.send(h11.EndOfMessage())
            self._connection.resume_input()

    def write_error(self, code: Code, message: str, status: int = 0, *, is_stream: bool = False) -> None:
        """End the response with an error that has the fields of both etcd 3.5 and 3.6."""
        status, message = status or _HTTP_STATUS.get(code, 500), message[:ERROR_CHARACTERS_MAX]
        fields: dict[str, object] = {"code": code, "message": message}
        if is_stream:
            self.write(_encode_json({"error": fields | {"grpc_code": code, "http_code": status}}) + b"\n", status)
        else:
            self.write(_encode_json({"error": message, **fields}), status)


class _JsonCall(ServerCall):
    """A call in one HTTP request. Its responses are converted to JSON in steps, possibly after it has closed."""

    def __init__(
        self,
        context: CallContext,
        connection: EtcdConnection,
        method: Method,
        metadata: Mapping[bytes, bytes],
        writer: _ResponseWriter,
    ) -> None:
        super().__init__(context, connection, method, metadata)
        self.wants_input = True
        self._writer = writer
        self._responses: deque[bytes] = deque()
        self._response_bytes = 0
        self._encoder: Iterator[None] | None = None
        self._text = bytearray()
        self._status: tuple[Code, str] | None = None

    @property
    def buffered_bytes(self) -> int:
        return super().buffered_bytes + ENCODING_OVERHEAD * self._response_bytes + len(self._text)

    def receive(self, data: bytes, is_last: bool) -> None:
        self.wants_input = not self.method.streaming
        self._context.metrics.received_bytes += len(data)
        super().receive(data, is_last)

    def discard(self) -> None:
        super().discard()
        self._responses.clear()
        self._text.clear()
        self._encoder = self._status = None
        self._response_bytes = 0

    def _parse_unary(self) -> Message | None:
        if (size := len(self._input)) > BODY_BYTES_MAX:
            raise make_size_error(size, BODY_BYTES_MAX)
        return decode_request(self.method.request, self._input) if self._is_input_complete else None

    def _parse_next(self) -> Message | None:
        data = self._input = self._input.lstrip()
        if len(data) > STREAM_MESSAGE_BYTES_MAX:
            raise make_size_error(len(data), STREAM_MESSAGE_BYTES_MAX)
        end = find_value_end(data) or (len(data) if self._is_input_complete else 0)
        if not end:
            return None
        self._input = data[end:]
        return decode_request(self.method.request, data[:end])

    def _request_input(self) -> None:
        self.wants_input = True
        self._connection.resume_input()

    def _write_message(self, data: bytes) -> None:
        self._responses.append(data)
        self._response_bytes += len(data)
        self.is_blocked |= self._response_bytes >= STREAM_BUFFER_BYTES
        self._context.scheduler.run_later(self.encode_output)

    def _write_status(self, code: Code, message: str) -> None:
        if code or self.method.streaming:  # A unary response completes itself.
            self._status = code, message
            self._context.scheduler.run_later(self.encode_output)

    def encode_output(self) -> bool:
        """Do one step of converting and writing responses, and return whether more work remains."""
        if self._connection.is_blocked:
            return False
        if self._responses:
            self._encode_first_response()
        if self._responses:
            return True
        if self._status is not None:
            (code, message), self._status = self._status, None
            if code:
                self._writer.write_error(code, message, is_stream=self.method.streaming)
            else:
                self._writer.write(b"")
        elif self.is_blocked:
            self.unblock()
        return False

    def _encode_first_response(self) -> None:
        if self._encoder is None:
            self._encoder = encode_response(self.method.response.FromString(self._responses[0]), self._text)
        if len(list(islice(self._encoder, ELEMENTS_PER_STEP))) == ELEMENTS_PER_STEP:
            return
        self._encoder = None
        self._response_bytes -= len(self._responses.popleft())
        if self.method.streaming:
            self._writer.write(b'{"result":%s}\n' % self._text, is_complete=False)
        else:
            self._writer.write(bytes(self._text))
        self._text.clear()


class GatewaySession:
    """The requests of an HTTP/1 connection, which are served one at a time. Implements `HttpSession`.

    Args:
        context: The collaborators of the calls.
        connection: The connection.
        not_ready_reason: Returns why the node cannot serve requests, or None if it can.
    """

    def __init__(
        self, context: CallContext, connection: EtcdConnection, not_ready_reason: Callable[[], str | None]
    ) -> None:
        self._context = context
        self._connection = connection
        self._not_ready_reason = not_ready_reason
        self._http = h11.Connection(h11.SERVER, HEADER_BYTES_MAX)
        self._writer = _ResponseWriter(self._http, connection)
        self._call: _JsonCall | None = None

    @property
    def buffered_bytes(self) -> int:
        call_bytes = self._call.buffered_bytes if self._call else 0
        return call_bytes + len(self._writer.output) + len(self._http.trailing_data[0])

    @property
    def has_calls(self) -> bool:
        return self._call is not None

    def process_input(self) -> bool:
        http, call = self._http, self._call
        if http.our_state is h11.MUST_CLOSE:
            self._connection.finish()
            return False
        if http.our_state is h11.DONE and http.their_state is h11.DONE:
            http.start_next_cycle()
            self._call, self._writer.omits_body = None, False
        elif http.their_state not in (h11.IDLE, h11.SEND_BODY) or (call and not (call.wants_input or call.is_closed)):
            return False
        try:
            event = http.next_event()
        except h11.RemoteProtocolError as error:
            self._reject(str(error)[:100], error.error_status_hint)
            return False
        if event is h11.NEED_DATA:
            if not (data := self._connection.read_input()):
                return False
            http.receive_data(data)
        elif type(event) is h11.Request:
            self._route(event)
        elif call is not None:
            call.receive(event.data if type(event) is h11.Data else b"", type(event) is h11.EndOfMessage)
        return True

    def _reject(self, detail: str, status: int) -> None:
        if self._call is not None:
            self._call.discard()
        if self._writer.can_start:
            self._writer.is_last = True
            self._writer.write_error(Code.INVALID_ARGUMENT, detail, status)
        self._connection.reject("frame", f"HTTP error: {detail}")

    def _route(self, request: h11.Request) -> None:
        writer = self._writer
        writer.omits_body = request.method == b"HEAD"
        path = request.target.partition(b"?")[0].decode("ascii", "replace").replace("/v3beta/", "/v3/", 1)
        metadata = {name.removeprefix(b"grpc-metadata-"): value for name, value in request.headers}
        if len(request.headers) > HEADERS_MAX:
            self._reject(f"more than {HEADERS_MAX} headers", 431)
        elif request.method != b"POST" and (path in _METHODS or request.method not in (b"GET", b"HEAD")):
            writer.write_error(Code.UNIMPLEMENTED, "Method Not Allowed", 405)
        elif path == "/version":
            writer.write(_encode_json({"etcdserver": ETCD_VERSION, "etcdcluster": ETCD_VERSION}))
        elif path == "/health":
            self._write_health()
        elif b"origin" in metadata:  # Otherwise any web page could write to a plaintext cluster on the same host.
            writer.write_error(Code.PERMISSION_DENIED, "requests from web pages are not allowed")
        elif method := _METHODS.get(path):
            self._start_call(method, metadata, int(dict(request.headers).get(b"content-length", 0)))
        elif path.startswith("/v3/"):
            writer.write_error(Code.UNIMPLEMENTED, self._context.handlers.describe_unimplemented(path))
        else:
            writer.write_error(Code.NOT_FOUND, "Not Found; this port serves /v3/, /version and /health")

    def _write_health(self) -> None:
        reason = self._not_ready_reason()
        if reason is None:
            self._writer.write(_encode_json({"health": "true", "reason": ""}))
        else:
            is_trusted = self._connection.is_authenticated or self._connection.principal is None
            self._writer.write(_encode_json({"health": "false", "reason": reason if is_trusted else "not ready"}), 503)

    def _start_call(self, method: Method, metadata: Mapping[bytes, bytes], body_bytes: int) -> None:
        call = self._call = _JsonCall(self._context, self._connection, method, metadata, self._writer)
        call.start()
        if body_bytes > BODY_BYTES_MAX and not method.streaming:
            error = make_size_error(body_bytes, BODY_BYTES_MAX)
            call.finish(error.code, error.message)
        if self._http.they_are_waiting_for_100_continue:
            if call.is_closed:
                self._writer.is_last = True  # The client may or may not send the body.
            else:
                self._writer.send(h11.InformationalResponse(status_code=100, reason="Continue", headers=[]))

    def write_pending(self) -> None:
        self._connection.transport.write(bytes(self._writer.output))
        self._writer.output.clear()
        if self._call is not None:
            self._context.scheduler.run_later(self._call.encode_output)

    def drain(self) -> None:
        self._writer.is_last = True

    def finish(self) -> None:
        self.drain()
        if self._call is not None:
            self._call.finish(Code.UNAVAILABLE, STOPPED_MESSAGE)
            self._call.encode_output()
        self.write_pending()

    def discard(self) -> None:
        self._writer.output.clear()
        if self._call is not None:
            self._call.discard()

    def on_connection_lost(self) -> None:
        if self._call is not None:
            self._call.release()
