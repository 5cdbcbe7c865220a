"""The life cycle of a call, which gRPC and the JSON gateway share: delivery, deadlines, errors and metrics."""

import re
from collections.abc import Callable, Mapping
from math import inf
from typing import Final

from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger

from paxos_twisted.observability.etcd_metrics import EtcdPortMetrics
from paxos_twisted.server.etcd.calls import Caller, Code, Handlers, RpcError, StreamHandler
from paxos_twisted.server.etcd.connection import EtcdConnection
from paxos_twisted.server.etcd.scheduler import StepScheduler
from paxos_twisted.server.etcd.schema import METHODS, Message, Method

MESSAGE_BYTES_MAX: Final = 2 * 1024 * 1024
"""Maximum size of a unary request. As in etcd, the handlers apply a lower limit with a different error."""

STREAM_MESSAGE_BYTES_MAX: Final = 128 * 1024
"""Maximum size of a request on a stream, which contains at most two keys."""

HEADER_BYTES_MAX: Final = 16 * 1024
HEADERS_MAX: Final = 64

CALL_BYTES: Final = 1024
HEADER_OVERHEAD_BYTES: Final = 150
"""Approximate memory usage of an open call and of each of its headers, excluding their text."""

STREAM_HANDLER_BYTES: Final = 4096
"""Approximate memory usage of the handler of a stream that has no requests yet."""

MESSAGE_OVERHEAD_BYTES: Final = 128
"""Approximate memory usage of an unsent response, excluding its content."""

STREAM_BUFFER_BYTES: Final = 256 * 1024
"""Unsent output at which a stream is blocked."""

REQUESTS_PER_STEP: Final = 16

BODY_TIMEOUT_S: Final = 30.0
"""Time for a client to send the request of a unary call."""

ERROR_CHARACTERS_MAX: Final = 400
"""Maximum length of a status message, which may quote the client's input."""

STOPPED_MESSAGE: Final = "etcdserver: server stopped"

_TIMEOUT_UNITS_S: Final = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}
_CODE_LABELS: Final = ["OK" if code is Code.OK else code.name.title().replace("_", "") for code in Code]
_OK: Final = Code.OK  # Enum attributes are slow to look up.

_log = Logger()


class CallContext:
    """The collaborators that all calls of a port share."""

    def __init__(
        self, handlers: Handlers, clock: IReactorTime, scheduler: StepScheduler, metrics: EtcdPortMetrics
    ) -> None:
        self.handlers = handlers
        self.clock = clock
        self.scheduler = scheduler
        self.metrics = metrics
        self.method_metrics = {
            path: metrics.add_method(path, is_streaming=method.streaming) for path, method in METHODS.items()
        }
        self.untimed_calls: dict[ServerCall, None] = {}
        """The open calls whose deadlines have not been examined."""

    def start_timers(self) -> None:
        """Enforce the deadlines of recent calls. This runs periodically, so that most calls never need a timer."""
        calls, self.untimed_calls = self.untimed_calls, {}
        for call in calls:
            self.scheduler.run_later(call.check_deadline)


class ServerCall:
    """Base class of the implementations of `Call`. Subclasses provide the encoding."""

    # These defaults are class attributes, which makes a call cheaper to create.
    is_closed = False
    is_blocked = False
    on_close: Callable[[], None] | None = None
    _stream: StreamHandler | None = None
    _timer: IDelayedCall | None = None
    _is_paused = False
    _is_input_complete = False
    _is_input_delivered = False
    _is_released = False

    def __init__(
        self, context: CallContext, connection: EtcdConnection, method: Method, metadata: Mapping[bytes, bytes]
    ) -> None:
        self.method = method
        self.caller: Caller = connection
        self.metadata = metadata
        self._context = context
        self._connection = connection
        self._input = bytearray()
        self._metrics = context.method_metrics[method.path]
        self._started_at = context.clock.seconds()
        self._fixed_bytes = (
            CALL_BYTES + HEADER_OVERHEAD_BYTES * len(metadata) + len(b"".join([*metadata, *metadata.values()]))
        )

    # Called by the session

    @property
    def buffered_bytes(self) -> int:
        return self._fixed_bytes + len(self._input)

    def start(self) -> None:
        """Authenticate the connection if necessary, and open the stream of a streaming call."""
        context, connection = self._context, self._connection
        self._metrics.started += 1
        context.untimed_calls[self] = None
        try:
            if not connection.is_authenticated:
                if connection.principal is None:
                    connection.set_authenticated(0)
                elif self.method.name != "Authenticate":
                    context.handlers.authenticate(self)
            if self.method.streaming:
                self._fixed_bytes += STREAM_HANDLER_BYTES
                stream = context.handlers.open_stream(self)
                self._stream = None if self.is_closed else stream
        except Exception as error:
            self._fail(error)
        connection.count_allocation(self._fixed_bytes)

    def receive(self, data: bytes, is_last: bool) -> None:
        """Handle a part of the request body."""
        if self.is_closed:
            return
        self._input += data
        self._is_input_complete = is_last
        if self.method.streaming:
            if self._deliver_stream():
                self._context.scheduler.run_later(self._deliver_stream)
            return
        try:
            size = len(self._input)
            if (request := self._parse_unary()) is not None:
                self._input.clear()
                self._fixed_bytes += size
                self._metrics.received += 1
                self._context.handlers.handle_unary(self, request)
        except Exception as error:
            self._fail(error)

    def unblock(self) -> None:
        """Let a blocked stream continue. This must run as a step of the scheduler."""
        self.is_blocked = False
        if self._stream is not None and not self.is_closed:
            self._context.scheduler.run_later(self._deliver_stream)
            try:
                self._stream.on_writable()
            except Exception as error:
                self._fail(error)

    def check_deadline(self) -> None:
        """Fail the call if it is overdue, or arrange to check again when it could be."""
        if self.is_closed:
            return
        context = self._context
        timeout_s, message = inf, "context deadline exceeded"
        if match := re.fullmatch(rb"(\d{1,8})([HMSmun])", self.metadata.get(b"grpc-timeout", b"")):
            timeout_s = int(match[1]) * _TIMEOUT_UNITS_S[match[2]]
        if not (self.method.streaming or self._is_input_complete) and timeout_s > BODY_TIMEOUT_S:
            timeout_s, message = BODY_TIMEOUT_S, f"the request was not received within {BODY_TIMEOUT_S:g} s"
        remaining_s = self._started_at + timeout_s - context.clock.seconds()
        if remaining_s <= 0:
            self.finish(Code.DEADLINE_EXCEEDED, message)
        elif remaining_s != inf:
            self._timer = context.clock.callLater(remaining_s, context.scheduler.run_later, self.check_deadline)

    def discard(self) -> None:
        """Drop all further input and output. `release` must follow."""
        self.is_closed = True
        self._input.clear()

    def release(self, code: Code = Code.CANCELED) -> None:
        """Record the outcome and notify the handler, unless this has already happened."""
        if self._is_released:
            return
        self._is_released = self.is_closed = True
        self._input.clear()
        context, metrics = self._context, self._metrics
        context.untimed_calls.pop(self, None)
        metrics.handled[_CODE_LABELS[code]] += 1
        metrics.duration.observe(context.clock.seconds() - self._started_at)
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        on_close = self.on_close
        self.on_close = self._stream = self._timer = None  # Break the reference cycles.
        if on_close is not None:
            try:
                on_close()
            except Exception as error:
                self._fail(error)

    # Called by the handlers

    def reply(self, response: Message) -> None:
        self.send(response)
        self.finish(_OK)

    def send(self, response: Message) -> None:
        if not self.is_closed:
            data = response.SerializeToString()
            self._metrics.sent += 1
            self._context.metrics.sent_bytes += len(data)
            self._write_message(data)
            self._connection.count_allocation(len(data) + MESSAGE_OVERHEAD_BYTES)

    def finish(self, code: Code = Code.OK, message: str = "") -> None:
        if not self.is_closed:
            self._write_status(code, message[:ERROR_CHARACTERS_MAX])
            self.release(code)

    def pause_requests(self) -> None:
        self._is_paused = True

    def resume_requests(self) -> None:
        if self._is_paused:
            self._is_paused = False
            self._context.scheduler.run_later(self._deliver_stream)

    def _deliver_stream(self) -> bool:
        """Pass a few buffered requests to the stream's handler, and return whether more may be waiting."""
        try:
            for _ in range(REQUESTS_PER_STEP):
                stream = self._stream
                if stream is None or self.is_closed or self.is_blocked or self._is_paused or self._is_input_delivered:
                    return False
                if (request := self._parse_next()) is None:
                    self._request_input()
                    if self._is_input_complete:
                        self._is_input_delivered = True
                        stream.on_half_close()
                    return False
                self._metrics.received += 1
                stream.on_request(request)
        except Exception as error:
            self._fail(error)
        return not self.is_closed

    def _fail(self, error: Exception) -> None:
        if isinstance(error, RpcError):
            self.finish(error.code, error.message)
        else:
            _log.failure("internal error in the etcd call {method}", method=self.method.name)
            self.finish(Code.INTERNAL, "internal error; see the node's log")

    # Implemented by subclasses

    def _parse_unary(self) -> Message | None:
        """Return the request if the input is complete, and otherwise None. Raise `RpcError` for invalid input."""
        raise NotImplementedError

    def _parse_next(self) -> Message | None:
        """Remove and return a stream's next request, if there is one. Raise `RpcError` for invalid input."""
        raise NotImplementedError

    def _request_input(self) -> None:
        """Let the client send more, because all complete requests have been delivered."""
        raise NotImplementedError

    def _write_message(self, data: bytes) -> None:
        """Queue a response, given in its protobuf encoding."""
        raise NotImplementedError

    def _write_status(self, code: Code, message: str) -> None:
        """Queue the end of the call."""
        raise NotImplementedError


def make_size_error(size: int, limit: int) -> RpcError:
    """Build the error for an oversized request, in grpc-go's wording, which Kubernetes recognizes."""
    return RpcError(Code.RESOURCE_EXHAUSTED, f"grpc: received message larger than max ({size} vs. {limit})")
