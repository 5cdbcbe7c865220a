"""gRPC over HTTP/2. This is the only module that uses ngh2, the binding of libnghttp2.

libnghttp2 limits header sizes, CONTINUATION frames and unsent acknowledgments. Floods of legal frames
are bounded by the port's scheduler, and buffers by the node's memory limit.

See https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md.
"""

import string
import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from typing import Final
from urllib.parse import quote

import ngh2
from google.protobuf.message import Message
from hpack import HPACKError

from paxos_twisted.apps.etcd.errors import Code, RpcError
from paxos_twisted.common.sanitize import describe_parse_error
from paxos_twisted.server.etcd.calls import Call, LazyMessage
from paxos_twisted.server.etcd.schema import METHODS, Method
from paxos_twisted.server.etcd.transports.authority import AuthorityFilter
from paxos_twisted.server.etcd.transports.connection import EtcdConnection
from paxos_twisted.server.etcd.transports.protobuf_codec import decode_request, encode_in_steps
from paxos_twisted.server.etcd.transports.server_call import (
    CALL_BYTES,
    ERROR_CHARACTERS_MAX,
    HEADER_BYTES_MAX,
    HEADERS_MAX,
    MESSAGE_BYTES_MAX,
    MESSAGE_OVERHEAD_BYTES,
    STOPPED_MESSAGE,
    STREAM_BUFFER_BYTES,
    STREAM_MESSAGE_BYTES_MAX,
    CallContext,
    ServerCall,
    make_size_error,
)
from paxos_twisted.server.net.framing import WRITE_CHUNK_BYTES

STREAMS_MAX: Final = 2048
"""Maximum number of concurrent calls on a connection. Clients queue further calls."""

RESET_BURST_MAX: Final = 2 * STREAMS_MAX
RESETS_PER_S: Final = 1000
"""The token bucket for stream resets (CVE-2023-44487). A client may cancel all of its calls at once."""

UNAUTHENTICATED_MEMORY_BYTES_MAX: Final = 128 * 1024
"""Maximum memory for the calls of an unauthenticated connection. Compressed headers can expand a thousandfold."""

STREAM_WINDOW_BYTES: Final = 256 * 1024

CONNECTION_WINDOW_BYTES: Final = 2 * STREAMS_MAX * STREAM_WINDOW_BYTES
"""A receive window that paused streams cannot exhaust. libnghttp2 renews it when half has been consumed."""

RELEASES_PER_STEP: Final = 512
"""Calls of a lost connection to cancel in one step. It exceeds the number of calls that one step can start."""

PREFIX_BYTES: Final = 5
"""Size of the compression flag and the length that precede each message."""

_CONFIGURATION: Final = ngh2.Configuration(
    auto_window_update=False,
    # At this limit, libnghttp2 would queue a GOAWAY frame without an event, and still deliver the streams that the
    # frame excludes. The client would resend those calls, so a write could be applied twice. `_count_reset` enforces
    # the limit instead. After its other GOAWAY frames, libnghttp2 ignores all input.
    stream_reset_rate_limit=(2**63, 0),
    max_inbound_header_list_size=HEADER_BYTES_MAX,
    max_inbound_header_count=HEADERS_MAX,
)
_SETTINGS: Final = {
    ngh2.Setting.MAX_CONCURRENT_STREAMS: STREAMS_MAX,
    ngh2.Setting.INITIAL_WINDOW_SIZE: STREAM_WINDOW_BYTES,
    ngh2.Setting.MAX_HEADER_LIST_SIZE: HEADER_BYTES_MAX,
}
_METHODS: Final = {path.encode(): method for path, method in METHODS.items()}
_CONTENT_TYPES: Final = (b"application/grpc", b"application/grpc+proto")
_HEADERS: Final = ((b":status", b"200"), (b"content-type", b"application/grpc"))
_OK_TRAILERS: Final = ((b"grpc-status", b"0"),)
_GO_FAREWELL: Final = b"GOAWAY: invalid last_stream_id"
"""The error for the GOAWAY frame with which grpc-go closes a connection. It names one of the client's own streams."""
_UNESCAPED: Final = string.punctuation.replace("%", " ")


def _make_trailers(code: Code, message: str) -> tuple[tuple[bytes, bytes], ...]:
    text = quote(message.strip(), _UNESCAPED, errors="replace")
    return (b"grpc-status", b"%d" % code), (b"grpc-message", text.encode())


class _GrpcCall(ServerCall):
    """A call on one HTTP/2 stream.

    libnghttp2 parses a whole step of input before any event is handled. A stream may therefore be gone before its call
    learns of that, in which case sending raises an error that can be ignored.
    """

    unacknowledged_bytes = 0
    """Input of a streaming call for which the client's window has not been renewed."""
    _has_sent_headers = False
    _queued_messages = 0  # An upper bound: the messages since the stream's queue was last empty.

    def __init__(
        self,
        context: CallContext,
        connection: EtcdConnection,
        method: Method,
        metadata: Mapping[bytes, bytes],
        http: ngh2.Connection,
        stream_id: int,
        blocked_calls: dict[int, _GrpcCall],
    ) -> None:
        super().__init__(context, connection, method, metadata)
        self._http = http
        self._stream_id = stream_id
        self._blocked_calls = blocked_calls

    @property
    def buffered_bytes(self) -> int:
        count = self._queued_messages and min(
            self._queued_messages, self._http.queued_body_size(self._stream_id) // PREFIX_BYTES
        )
        return super().buffered_bytes + MESSAGE_OVERHEAD_BYTES * count

    def discard(self) -> None:
        super().discard()
        self._http = _CLOSED_HTTP

    def _find_message_end(self, limit: int) -> int:
        """Validate the first message's prefix, and return a lower bound on where the message ends."""
        data = self._input
        if len(data) < PREFIX_BYTES:
            return PREFIX_BYTES
        if data[0]:
            raise RpcError(Code.UNIMPLEMENTED, "grpc: compressed requests are not supported")
        if (size := int.from_bytes(data[1:PREFIX_BYTES])) > limit:
            raise make_size_error(size, limit)
        return PREFIX_BYTES + size

    def _decode(self, end: int) -> Message:
        self._context.metrics.received_bytes += end - PREFIX_BYTES
        return decode_request(self.method.request, bytes(self._input[PREFIX_BYTES:end]))

    def _parse_unary(self) -> Message | None:
        end = self._find_message_end(MESSAGE_BYTES_MAX)
        size = len(self._input)
        if size <= end and not self._is_input_complete:
            return None
        if size != end:
            raise RpcError(Code.INTERNAL, "grpc: a unary call requires exactly one complete request")
        return self._decode(end)

    def _parse_next(self) -> Message | None:
        end = self._find_message_end(STREAM_MESSAGE_BYTES_MAX)
        if len(self._input) < end:
            if self._is_input_complete and self._input:
                raise RpcError(Code.INTERNAL, "grpc: the stream ended within a request")
            return None
        request = self._decode(end)
        del self._input[:end]
        return request

    def _request_input(self) -> None:
        size, self.unacknowledged_bytes = self.unacknowledged_bytes, 0
        if size:
            self._http.acknowledge_received_data(size, self._stream_id)
            self.connection.schedule_write()

    def _encode(self, response: Message) -> bytes:
        return response.SerializeToString()

    def _encode_in_steps(self, response: LazyMessage) -> Iterator[bytes]:
        return encode_in_steps(response)

    def _begin_message(self, size: int, data: bytes) -> None:
        self._continue_message(size.to_bytes(PREFIX_BYTES) + data)

    def _continue_message(self, data: bytes) -> None:
        http = self._http
        stream_id = self._stream_id
        try:
            if not self._has_sent_headers:
                self._has_sent_headers = True
                http.send_response(stream_id, _HEADERS)
            http.send_data(stream_id, data)
        except ngh2.NGH2Error:
            return
        if self.method.streaming or self._sender is not None:
            queued_bytes = http.queued_body_size(stream_id)
            self._queued_messages = self._queued_messages + 1 if queued_bytes > len(data) else 1
            if queued_bytes >= STREAM_BUFFER_BYTES:
                self._mark_congested()
                self._blocked_calls[stream_id] = self
        self.connection.schedule_write()

    def _write_status(self, code: Code, message: str) -> None:
        trailers = _make_trailers(code, message) if code else _OK_TRAILERS
        try:
            if self._has_sent_headers:
                self._http.send_trailers(self._stream_id, trailers)
            else:
                self._http.send_response(self._stream_id, _HEADERS + trailers, end_stream=True)
        except ngh2.NGH2Error:
            return
        self.connection.schedule_write()


_CLOSED_HTTP: Final = ngh2.Connection(ngh2.Role.SERVER)
"""An inactive replacement for the state of a closed connection, which pending calls would otherwise keep in memory."""


class Http2Session:
    """The calls of an HTTP/2 connection. Implements `HttpSession`."""

    def __init__(self, context: CallContext, connection: EtcdConnection) -> None:
        self._context = context
        self._connection = connection
        self._calls: dict[int, _GrpcCall] = {}
        self._blocked_calls: dict[int, _GrpcCall] = {}
        self._rejected_streams: set[int] = set()
        self._is_draining = False
        self._last_accepted_stream_id = 0
        self._reset_tokens: float = RESET_BURST_MAX
        self._last_reset_at = time.monotonic()
        self._filter: AuthorityFilter | None = AuthorityFilter()
        self._http = ngh2.Connection(ngh2.Role.SERVER, _CONFIGURATION)
        self._http.initiate_connection(_SETTINGS)
        self._http.set_local_window_size(CONNECTION_WINDOW_BYTES)

    @property
    def buffered_bytes(self) -> int:
        call_bytes = sum(call.buffered_bytes for call in self._calls.values())
        input_bytes = len(self._filter.buffer) if self._filter else 0
        return call_bytes + input_bytes + CALL_BYTES * len(self._rejected_streams) + self._http.queued_body_size()

    @property
    def unsent_bytes(self) -> int:
        return self._http.queued_body_size()

    @property
    def calls(self) -> Collection[Call]:
        return self._calls.values()

    def process_input(self) -> bool:
        connection = self._connection
        try:
            data = connection.read_input()
            if self._filter is not None:
                data = self._filter.feed(data)
                if self._filter.is_needed is False:
                    self._filter = None
            self._http.receive_data(data)
            self._handle_events()
        except (ngh2.NGH2Error, HPACKError) as error:
            connection.reject("frame", f"HTTP/2 error: {describe_parse_error(error)}")
        connection.schedule_write()
        return bool(connection.backlog)

    def _handle_events(self) -> None:
        http = self._http
        calls = self._calls
        connection = self._connection
        for event in http.events():
            if not connection.is_open:
                return
            if type(event) is ngh2.DataReceived:
                call = calls.get(event.stream_id)
                data = event.data
                if call is not None and call.method.streaming:
                    call.unacknowledged_bytes += len(data)
                elif data:
                    http.acknowledge_received_data(len(data), event.stream_id)
                if call is not None:
                    call.receive(data, event.end_stream)
            elif type(event) is ngh2.RequestReceived:
                self._start_call(event)
                if not connection.is_authenticated and self.buffered_bytes > UNAUTHENTICATED_MEMORY_BYTES_MAX:
                    connection.reject("memory", "too many concurrent calls before authentication")
            elif type(event) is ngh2.StreamClosed:
                if (call := calls.pop(event.stream_id, None)) is None:
                    self._rejected_streams.discard(event.stream_id)
                    continue
                call.release()
                self._blocked_calls.pop(event.stream_id, None)
                if call.unacknowledged_bytes:
                    with suppress(ngh2.ConnectionStateError):
                        http.acknowledge_received_data(call.unacknowledged_bytes, event.stream_id)
            elif type(event) is ngh2.StreamReset:
                self._count_reset()
            elif type(event) is ngh2.TrailersReceived and (call := calls.get(event.stream_id)):
                call.receive(b"", True)
            elif type(event) is ngh2.ConnectionClosed:
                if event.error_code and event.debug_data != _GO_FAREWELL:
                    connection.reject("frame", f"HTTP/2 error {event.error_code}")
                connection.finish()

    def _count_reset(self) -> None:
        now = time.monotonic()
        self._reset_tokens = min(RESET_BURST_MAX, self._reset_tokens + RESETS_PER_S * (now - self._last_reset_at)) - 1
        self._last_reset_at = now
        if self._reset_tokens < 0:
            self._send_goaway(ngh2.ErrorCode.ENHANCE_YOUR_CALM)

    def _start_call(self, event: ngh2.RequestReceived) -> None:
        stream_id = event.stream_id
        headers = dict(event.headers)
        if self._is_draining:
            # The GOAWAY frame declares this stream unprocessed, so the client will resend the call (RFC 9113, sections
            # 6.8 and 8.7). libnghttp2 accepts new streams until it has written the frame, and then closes them.
            self._rejected_streams.add(stream_id)
            return
        self._last_accepted_stream_id = stream_id
        method = _METHODS.get(headers.get(b":path", b""))
        is_grpc = headers.get(b"content-type") in _CONTENT_TYPES and headers.get(b":method") == b"POST"
        if method is None or not is_grpc:
            self._reject_stream(stream_id, headers.get(b":path", b""), is_grpc=is_grpc)
            return
        call = self._calls[stream_id] = _GrpcCall(
            self._context, self._connection, method, headers, self._http, stream_id, self._blocked_calls
        )
        call.start()
        if event.end_stream:
            call.receive(b"", True)

    def _reject_stream(self, stream_id: int, path: bytes, *, is_grpc: bool) -> None:
        self._rejected_streams.add(stream_id)
        with suppress(ngh2.StreamProtocolError):
            if is_grpc:
                message = self._context.handlers.describe_unimplemented(path.decode("ascii", "replace"))
                trailers = _make_trailers(Code.UNIMPLEMENTED, message[:ERROR_CHARACTERS_MAX])
                self._http.send_response(stream_id, _HEADERS + trailers, end_stream=True)
            else:
                self._http.send_response(stream_id, ((b":status", b"415"), (b"content-type", b"text/plain")))
                self._http.send_data(stream_id, b"HTTP/2 is only for gRPC; use HTTP/1.1 for JSON\n", end_stream=True)
        self._connection.count_allocation(CALL_BYTES)

    def write_pending(self) -> None:
        http = self._http
        connection = self._connection
        if connection.is_blocked:
            return
        if data := http.data_to_send(WRITE_CHUNK_BYTES):
            connection.transport.write(data)
            if len(data) == WRITE_CHUNK_BYTES:
                self._context.scheduler.run_later(connection.write_pending)
        self._context.pacer.update(connection)
        self._handle_events()
        if self._blocked_calls:
            for stream_id in list(self._blocked_calls):
                if http.queued_body_size(stream_id) <= STREAM_BUFFER_BYTES // 2:
                    self._context.scheduler.run_later(self._blocked_calls.pop(stream_id).unblock)

    def _send_goaway(self, error_code: int = 0) -> None:
        """Stop accepting calls, and name the last accepted one. libnghttp2 may already have opened later streams."""
        if not self._is_draining:
            self._is_draining = True
            with suppress(ngh2.NGH2Error):
                self._http.send_goaway(error_code, last_stream_id=self._last_accepted_stream_id)

    def drain(self) -> None:
        self._send_goaway()
        self._connection.schedule_write()

    def finish(self) -> None:
        for call in list(self._calls.values()):
            call.finish(Code.UNAVAILABLE, STOPPED_MESSAGE)
        self._send_goaway()
        with suppress(ngh2.NGH2Error):
            self._connection.transport.write(self._http.data_to_send(WRITE_CHUNK_BYTES))

    def discard(self) -> None:
        self._http = _CLOSED_HTTP
        self._blocked_calls.clear()
        for call in self._calls.values():
            call.discard()

    def on_connection_lost(self) -> None:
        if self._release_calls():
            self._context.scheduler.run_later(self._release_calls)

    def _release_calls(self) -> bool:
        """Cancel some of the calls, and return whether any remain. Many full connections may close in one turn."""
        for _ in range(min(len(self._calls), RELEASES_PER_STEP)):
            self._calls.popitem()[1].release()
        return bool(self._calls)
