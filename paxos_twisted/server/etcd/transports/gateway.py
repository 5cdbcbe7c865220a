"""etcd's JSON gateway, `/version` and the health checks, over HTTP/1.

A streaming call takes a sequence of JSON objects as its body, and returns one `{"result": ...}` line per chunk. It can
also use a WebSocket, with one object per message. The parser is h11, because `twisted.web` delivers a request only
after it has stored the whole body.
"""

import json
from collections.abc import Callable, Collection, Iterator, Mapping
from http import HTTPStatus
from itertools import chain
from typing import Any, Final

import h11
import wsproto
from google.protobuf.message import Message
from wsproto.events import AcceptConnection, BytesMessage, CloseConnection, Ping, TextMessage
from wsproto.frame_protocol import CloseReason
from wsproto.utilities import RemoteProtocolError

from paxos_twisted.apps.etcd.errors import Code
from paxos_twisted.common.sanitize import describe_parse_error
from paxos_twisted.server.etcd.calls import ETCD_VERSION, Call, LazyMessage
from paxos_twisted.server.etcd.schema import METHODS, Method
from paxos_twisted.server.etcd.transports.connection import EtcdConnection
from paxos_twisted.server.etcd.transports.json_codec import (
    decode_request,
    encode_in_steps,
    encode_response,
    find_value_end,
)
from paxos_twisted.server.etcd.transports.server_call import (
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
from paxos_twisted.server.net.framing import WRITE_CHUNK_BYTES

BODY_BYTES_MAX: Final = MESSAGE_BYTES_MAX * 4 // 3
"""Maximum size of a unary request, which allows for base64."""

_METHODS: Final = {path: method for method in METHODS.values() for path in method.json_paths}
_HTTP_STATUS: Final = {
    Code.OK: 200,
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
        self.missing_bytes = 0
        """The size of the rest of the body or chunk that `begin` has announced."""
        self._http = http
        self._connection = connection
        self._suffix = b""

    @property
    def can_start(self) -> bool:
        """Whether the current response has not begun."""
        return self._http.our_state in (h11.IDLE, h11.SEND_RESPONSE)

    def send(self, event: h11.Event) -> None:
        self.output += self._http.send(event) or b""
        self._connection.schedule_write()

    def write(self, body: bytes, status: int = 200, content_type: bytes = b"application/json") -> None:
        """Send a whole response, or its last chunk. In that case, `status` is ignored."""
        self._send_head(status, content_type, len(body))
        if body and not self.omits_body:
            self.send(h11.Data(body))
        self.send(h11.EndOfMessage())

    def begin(self, size: int, *, is_chunk: bool) -> None:
        """Announce a body or a chunk, which `append` then provides. Some clients decode each chunk on its own."""
        self._send_head(200, b"application/json", None if is_chunk else size)
        placeholder: Any = range(size)  # h11 needs only its length.
        framed = self._http.send_with_data_passthrough(h11.Data(placeholder)) or []
        index = framed.index(placeholder)
        self.output += b"".join(framed[:index])
        self._suffix = b"".join(framed[index + 1 :])
        self.missing_bytes = size

    def append(self, data: bytes) -> None:
        self.output += data
        self.missing_bytes -= len(data)
        if not self.missing_bytes:
            self.output += self._suffix
        self._connection.schedule_write()

    def _send_head(self, status: int, content_type: bytes, size: int | None) -> None:
        if self.can_start:
            headers = [(b"Content-Type", content_type)]
            if size is not None:
                headers.append((b"Content-Length", b"%d" % size))
            if self.is_last:
                headers.append((b"Connection", b"close"))
            self.send(h11.Response(status_code=status, reason=HTTPStatus(status).phrase, headers=headers))

    def write_error(self, code: Code, message: str, status: int = 0, *, is_stream: bool = False) -> None:
        """End the response with an error that has the fields of both etcd 3.5 and 3.6."""
        status, message = status or _HTTP_STATUS.get(code, 500), message[:ERROR_CHARACTERS_MAX]
        fields: dict[str, object] = {"code": code, "message": message}
        if is_stream:
            self.write(_encode_json({"error": fields | {"grpc_code": code, "http_code": status}}) + b"\n", status)
        else:
            self.write(_encode_json({"error": message, **fields}), status)


class _WebSocket(_ResponseWriter):
    """The rest of a connection after its upgrade to a WebSocket (RFC 6455).

    Raises:
        RemoteProtocolError: `request` is not a valid handshake.
    """

    def __init__(self, http: h11.Connection, connection: EtcdConnection, request: h11.Request) -> None:
        super().__init__(http, connection)
        self._socket = wsproto.WSConnection(wsproto.ConnectionType.SERVER)
        self._socket.initiate_upgrade_connection(list(request.headers), "/")
        handshake: Any = next(self._socket.events())
        scheme, *credentials = handshake.subprotocols or [""]
        self.token = "".join(credentials).encode() if scheme == "Bearer" else b""
        """As in etcd, a client may send its token as "Sec-WebSocket-Protocol: Bearer, TOKEN"."""
        self._send_frame(self._socket.send(AcceptConnection(scheme if self.token else None)))
        self._socket.receive_data(http.trailing_data[0])

    def process_input(self, call: _JsonCall) -> bool:
        """Handle one event or read one step of input, and return whether another step could make progress."""
        if call.is_closed and not self.output:
            self._connection.finish_when_sent()
        if call.is_closed or not call.wants_input:
            return False
        match event := next(self._socket.events(), None):
            case None:
                self._socket.receive_data(data := self._connection.read_input())
                return bool(data)
            case TextMessage(data=text) | BytesMessage(data=text):
                call.is_message_complete = event.message_finished
                call.receive(text.encode() if isinstance(text, str) else bytes(text), False)
            case Ping():
                self._send_frame(self._socket.send(event.response()))
            case CloseConnection():  # This is also how wsproto reports invalid input.
                call.finish()
        return True

    def write(self, body: bytes, status: int = 200, content_type: bytes = b"") -> None:
        if body:
            self.begin(len(body), is_chunk=True)
            self.append(body)
        self._send_frame(self._socket.send(CloseConnection(CloseReason.NORMAL_CLOSURE)))

    def begin(self, size: int, *, is_chunk: bool) -> None:
        """Announce a text frame. wsproto could send pieces only as fragments, which Vitastor does not reassemble."""
        if size < 126:
            length = size.to_bytes(1)
        else:
            length = b"\x7e" + size.to_bytes(2) if size < 1 << 16 else b"\x7f" + size.to_bytes(8)
        self.output += b"\x81" + length
        self._suffix = b""
        self.missing_bytes = size

    def _send_frame(self, frame: bytes) -> None:
        if self.missing_bytes:
            self._suffix = frame  # Only the latest ping needs an answer.
        else:
            self.output += frame
            self._connection.schedule_write()


class _JsonCall(ServerCall):
    """A call in one HTTP request."""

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
        self.is_message_complete: bool | None = None
        """Whether the input ends with a whole WebSocket message, or None without a WebSocket."""
        self._writer = writer

    def receive(self, data: bytes, is_last: bool) -> None:
        self.wants_input = not self.method.streaming
        self._context.metrics.received_bytes += len(data)
        super().receive(data, is_last)

    def _parse_unary(self) -> Message | None:
        if (size := len(self._input)) > BODY_BYTES_MAX:
            raise make_size_error(size, BODY_BYTES_MAX)
        return decode_request(self.method.request, self._input) if self._is_input_complete else None

    def _parse_next(self) -> Message | None:
        data = self._input = self._input.lstrip()
        if len(data) > STREAM_MESSAGE_BYTES_MAX:
            raise make_size_error(len(data), STREAM_MESSAGE_BYTES_MAX)
        if self.is_message_complete is False:
            return None
        end = find_value_end(data) or (len(data) if self._is_input_complete or self.is_message_complete else 0)
        if not end:
            return None
        self._input = data[end:]
        return decode_request(self.method.request, data[:end])

    def _request_input(self) -> None:
        self.wants_input = True
        self.connection.resume_input()

    def _encode(self, response: Message) -> bytes:
        text = encode_response(response)
        return b'{"result":%s}\n' % text if self.method.streaming else text

    def _encode_in_steps(self, response: LazyMessage) -> Iterator[bytes]:
        pieces = encode_in_steps(response)
        return chain((b'{"result":',), pieces, (b"}\n",)) if self.method.streaming else pieces

    def _begin_message(self, size: int, data: bytes) -> None:
        self._writer.begin(size, is_chunk=self.method.streaming)
        self._continue_message(data)

    def _continue_message(self, data: bytes) -> None:
        self._writer.append(data)
        if len(self._writer.output) >= STREAM_BUFFER_BYTES:
            self._mark_congested()

    def _write_status(self, code: Code, message: str) -> None:
        if self._writer.missing_bytes:  # HTTP/1 has no other way to withdraw a response.
            self.connection.abort()
        elif code:
            self._writer.write_error(code, message, is_stream=self.method.streaming)
        else:
            self._writer.write(b"")

    def on_written(self) -> None:
        """Continue if the call was waiting for its output to be sent."""
        if self._congested_tick is not None and len(self._writer.output) <= STREAM_BUFFER_BYTES // 2:
            self._context.scheduler.run_later(self.unblock)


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
    def unsent_bytes(self) -> int:
        return len(self._writer.output)

    @property
    def calls(self) -> Collection[Call]:
        return () if self._call is None else (self._call,)

    def process_input(self) -> bool:
        http = self._http
        call = self._call
        if isinstance(self._writer, _WebSocket):
            return call is not None and self._writer.process_input(call)
        if self._writer.output and http.our_state in (h11.DONE, h11.MUST_CLOSE):
            return False
        if http.our_state is h11.MUST_CLOSE:
            self._connection.finish_when_sent()
            return False
        if http.our_state is h11.DONE and http.their_state is h11.DONE:
            http.start_next_cycle()
            self._call = None
            self._writer.omits_body = False
        elif http.their_state not in (h11.IDLE, h11.SEND_BODY) or (call and not (call.wants_input or call.is_closed)):
            return False
        try:
            event = http.next_event()
        except h11.RemoteProtocolError as error:
            self._reject(describe_parse_error(error), error.error_status_hint)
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
        method = _METHODS.get(path)
        is_upgrade = method and method.streaming and metadata.get(b"upgrade", b"").lower() == b"websocket"
        if len(request.headers) > HEADERS_MAX:
            self._reject(f"more than {HEADERS_MAX} headers", 431)
        elif {b"content-length", b"transfer-encoding"} <= dict(request.headers).keys():
            # A proxy may disagree about where the request ends (RFC 9112, section 6.1).
            self._reject("the request has both Content-Length and Transfer-Encoding", 400)
        elif request.method != b"POST" and ((method and not is_upgrade) or request.method not in (b"GET", b"HEAD")):
            writer.write_error(Code.UNIMPLEMENTED, "Method Not Allowed", 405)
        elif path == "/version":
            writer.write(_encode_json({"etcdserver": ETCD_VERSION, "etcdcluster": ETCD_VERSION}))
        elif path in ("/health", "/livez", "/readyz"):
            self._write_health(path)
        elif b"origin" in metadata:  # Otherwise any web page could write to a plaintext cluster on the same host.
            writer.write_error(Code.PERMISSION_DENIED, "requests from web pages are not allowed")
        elif method and request.method != b"POST":
            self._upgrade(request, method, metadata)
        elif method:
            self._start_call(method, metadata, int(dict(request.headers).get(b"content-length", 0)))
        elif path.startswith("/v3/"):
            writer.write_error(Code.UNIMPLEMENTED, self._context.handlers.describe_unimplemented(path))
        else:
            writer.write_error(
                Code.NOT_FOUND, "Not Found; this port serves /v3/, /version, /health, /livez and /readyz"
            )

    def _upgrade(self, request: h11.Request, method: Method, metadata: dict[bytes, bytes]) -> None:
        try:
            socket = self._writer = _WebSocket(self._http, self._connection, request)
        except (RemoteProtocolError, h11.ProtocolError, UnicodeError) as error:
            self._reject(f"invalid WebSocket handshake: {describe_parse_error(error)}", 400)
            return
        metadata.setdefault(b"authorization", socket.token)
        self._call = _JsonCall(self._context, self._connection, method, metadata, socket)
        self._call.start()

    def _write_health(self, path: str) -> None:
        reason = None if path == "/livez" else self._not_ready_reason()
        if reason and not (self._connection.is_authenticated or self._connection.principal is None):
            reason = "not ready"
        status = 503 if reason else 200
        if path == "/health":
            self._writer.write(_encode_json({"health": "false" if reason else "true", "reason": reason or ""}), status)
        else:
            self._writer.write(f"{reason or 'ok'}\n".encode(), status, b"text/plain; charset=utf-8")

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
        connection = self._connection
        output = self._writer.output
        if connection.is_blocked:
            return
        connection.transport.write(bytes(output[:WRITE_CHUNK_BYTES]))
        del output[:WRITE_CHUNK_BYTES]
        self._context.pacer.update(connection)
        if output:
            self._context.scheduler.run_later(connection.write_pending)
        else:
            connection.resume_input()
        if self._call is not None:
            self._call.on_written()

    def drain(self) -> None:
        self._writer.is_last = True

    def finish(self) -> None:
        self.drain()
        if self._call is not None:
            self._call.finish(Code.UNAVAILABLE, STOPPED_MESSAGE)
        self._connection.transport.write(bytes(self._writer.output))

    def discard(self) -> None:
        self._writer.output.clear()
        if self._call is not None:
            self._call.discard()

    def on_connection_lost(self) -> None:
        if self._call is not None:
            self._call.release()
