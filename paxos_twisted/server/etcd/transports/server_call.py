"""The life cycle of a call, which gRPC and the JSON gateway share: delivery, deadlines, errors and metrics."""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from math import inf
from typing import Any, Final

from google.protobuf.message import Message
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger

from paxos_twisted.apps.etcd.errors import Code, RpcError
from paxos_twisted.apps.etcd.operations import Failure
from paxos_twisted.observability.metrics.etcd_metrics import EtcdPortMetrics
from paxos_twisted.server.etcd.calls import Caller, Handlers, LazyMessage, StreamHandler, TentativeError
from paxos_twisted.server.etcd.scheduler import StepScheduler
from paxos_twisted.server.etcd.schema import METHODS, Method
from paxos_twisted.server.etcd.transports.connection import EtcdConnection
from paxos_twisted.server.etcd.transports.pacer import STALL_TICKS, OutputPacer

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

SMALL_RESPONSE_BYTES: Final = 2 * 1024
"""Size up to which a response never waits for memory."""

LARGE_RESPONSE_BYTES: Final = 32 * 1024
"""Size above which a response is always paced."""

RESPONSE_BYTES_MAX: Final = 2**31 - 1
"""Maximum size of a protobuf message."""

SINGLE_PASS_PIECES: Final = 8
"""Number of pieces up to which a paced response is sent whole, instead of being generated twice."""

SYNCHRONIZING_CALLS_MAX: Final = 8
"""Number of calls of an unauthenticated connection that may wait for the node's users to be current."""

REQUESTS_PER_STEP: Final = 16

BODY_TIMEOUT_S: Final = 30.0
"""Time for a client to send the request of a unary call."""

ERROR_CHARACTERS_MAX: Final = 400
"""Maximum length of a status message."""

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
        self.pacer = OutputPacer(clock)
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
    is_synchronized = False
    on_close: Callable[[], None] | None = None
    _stream: StreamHandler | None = None
    _timer: IDelayedCall | None = None
    _sender: Iterator[None] | None = None
    _congested_tick: int | None = None  # The time since which the call's unsent output has filled its buffer.
    _retry: Callable[[], None] | None = None  # The handler that is waiting for current state.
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
        self.connection = connection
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
        self._metrics.started += 1
        self._context.untimed_calls[self] = None
        if self.method.streaming:
            self._fixed_bytes += STREAM_HANDLER_BYTES
        if self.method.streaming or not self.connection.is_authenticated:
            self._run_handler(self._open)
        self.connection.count_allocation(self._fixed_bytes)

    def _open(self) -> None:
        handlers = self._context.handlers
        connection = self.connection
        if not connection.is_authenticated:
            if connection.principal is None:
                connection.set_authenticated(0)
            elif not self.method.is_public:
                handlers.authenticate(self)
        if self.method.streaming:
            stream = handlers.open_stream(self)
            self._stream = None if self.is_closed else stream

    def receive(self, data: bytes, is_last: bool) -> None:
        """Handle a part of the request body."""
        if not self.is_closed:
            self._input += data
            self._is_input_complete = is_last
            self._deliver()

    def _deliver(self) -> None:
        if self.method.streaming:
            if self._deliver_stream():
                self._context.scheduler.run_later(self._deliver_stream)
        elif not (self.is_closed or self._retry or self._is_input_delivered):
            try:
                size = len(self._input)
                if (request := self._parse_unary()) is not None:
                    self._input.clear()
                    self._is_input_delivered = True
                    self._fixed_bytes += size
                    self._metrics.received += 1
                    self._run_handler(self._context.handlers.handle_unary, self, request)
            except Exception as error:
                self._fail(error)

    def _run_handler(self, handler: Callable[..., None], *args: Any) -> None:
        try:
            handler(*args)
        except Exception as error:
            if self.is_synchronized or not isinstance(error, TentativeError):
                self._fail(error)
                return
            if not self.connection.is_authenticated and self.connection.synchronizing_calls >= SYNCHRONIZING_CALLS_MAX:
                self.finish(Code.UNAVAILABLE, "etcdserver: the credentials are being verified")
                return
            self._retry = partial(handler, *args)
            self.connection.synchronizing_calls += 1
            self._context.handlers.synchronize(self._on_synchronized)

    def _on_synchronized(self, failure: Failure | None) -> None:
        if failure is not None:
            self.finish(Code(failure.code), failure.message)
        self.is_synchronized = True
        self.connection.run_later(self._end_synchronization)

    def _end_synchronization(self) -> None:
        self.connection.synchronizing_calls -= 1
        self.connection.resume_input()
        self._retry_handler()

    def _retry_handler(self) -> None:
        if self.is_synchronized and not (self.is_closed or self.is_blocked) and (handler := self._retry):
            self._retry = None
            self._run_handler(handler)
            self.is_synchronized = False
            self._deliver()

    def unblock(self) -> None:
        """Continue after the client has read. This must run as a step of the scheduler."""
        self._congested_tick = None
        if self._sender is None:
            self._resume_stream()
        else:
            self._context.pacer.schedule(self)

    def _resume_stream(self) -> None:
        self._retry_handler()
        self._deliver()  # Otherwise, a steady flow of paced messages would starve the requests.
        if self._stream is not None and not (self.is_closed or self.is_blocked):
            self._run_handler(self._stream.on_writable)

    def check_deadline(self) -> None:
        """Fail the call if it is overdue, or arrange to check again when it could be."""
        if self.is_closed:
            return
        context = self._context
        timeout_s = inf
        message = "context deadline exceeded"
        if match := re.fullmatch(rb"(\d{1,8})([HMSmun])", self.metadata.get(b"grpc-timeout", b"")):
            timeout_s = int(match[1]) * _TIMEOUT_UNITS_S[match[2]]
        if not (self.method.streaming or self._is_input_complete) and timeout_s > BODY_TIMEOUT_S:
            timeout_s = BODY_TIMEOUT_S
            message = f"the request was not received within {BODY_TIMEOUT_S:g} s"
        remaining_s = self._started_at + timeout_s - context.clock.seconds()
        if remaining_s <= 0:
            self.finish(Code.DEADLINE_EXCEEDED, message)
        elif remaining_s != inf:
            self._timer = context.clock.callLater(remaining_s, context.scheduler.run_later, self.check_deadline)

    def discard(self) -> None:
        """Drop all further input and output. `release` must follow."""
        self.is_closed = True
        self._input.clear()
        self._stop_sending()

    def release(self, code: Code = Code.CANCELED) -> None:
        """Record the outcome and notify the handler, unless this has already happened."""
        if self._is_released:
            return
        self._is_released = self.is_closed = True
        self._input.clear()
        if self._sender is not None:
            self._stop_sending()
        context = self._context
        metrics = self._metrics
        context.untimed_calls.pop(self, None)
        metrics.handled[_CODE_LABELS[code]] += 1
        metrics.duration.observe(context.clock.seconds() - self._started_at)
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        on_close = self.on_close
        self.metadata = {}  # A pending request may keep the call in memory.
        self.on_close = self._stream = self._timer = self._retry = None  # Break the reference cycles.
        if on_close is not None:
            try:
                on_close()
            except Exception as error:
                self._fail(error)

    # Called by the handlers

    @property
    def is_blocked(self) -> bool:
        return self._congested_tick is not None or self._sender is not None

    @property
    def is_sending(self) -> bool:
        return self._sender is not None

    @property
    def is_stalled(self) -> bool:
        since = self._congested_tick
        return since is not None and self._context.pacer.tick_count - since >= 3 * STALL_TICKS

    def has_room(self, size: int) -> bool:
        backlog = self.connection.unsent_bytes if self.method.streaming else 0  # A stream's small messages add up.
        return size + backlog <= SMALL_RESPONSE_BYTES or (
            size <= LARGE_RESPONSE_BYTES and self._context.pacer.allows(self.connection)
        )

    def reply(self, response: Message) -> None:
        self.send(response)
        self.finish(_OK)

    def send(self, response: Message) -> None:
        if not self.is_closed:
            assert self._sender is None
            self._send_whole(self._encode(response))

    def send_paced(self, messages: Iterable[LazyMessage], held_bytes: int = 0, sort_bytes: int = 0) -> None:
        if not self.is_closed:
            assert self._sender is None
            self._sender = self._send_in_steps(messages)
            self._context.pacer.schedule(self, sort_bytes)
            self._fixed_bytes += held_bytes
            self.connection.count_allocation(held_bytes)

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
                is_waiting = self.is_blocked or self._is_paused or self._retry
                if stream is None or self.is_closed or is_waiting or self._is_input_delivered:
                    return False
                if (request := self._parse_next()) is None:
                    self._request_input()
                    if self._is_input_complete:
                        self._is_input_delivered = True
                        stream.on_half_close()
                    return False
                self._metrics.received += 1
                self._run_handler(stream.on_request, request)
        except Exception as error:
            self._fail(error)
        return not self.is_closed

    def _fail(self, error: Exception) -> None:
        if isinstance(error, RpcError):
            self.finish(error.code, error.message)
        else:
            _log.failure("internal error in the etcd call {method}", method=self.method.name)
            self.finish(Code.INTERNAL, "internal error; see the node's log")

    # Output

    def send_step(self) -> bool:
        """Advance the paced response. Implements `PacedCall`."""
        if self._sender is None or self._congested_tick is not None:
            return False
        try:
            next(self._sender)
        except StopIteration:
            self._stop_sending()
            if self.method.streaming:
                self._resume_stream()
            else:
                self.finish(_OK)
        except Exception as error:
            self._fail(error)
        return self._sender is not None

    def _stop_sending(self) -> None:
        self._sender = None
        self._context.pacer.remove(self)

    def _send_in_steps(self, messages: Iterable[LazyMessage]) -> Iterator[None]:
        """Measure and send each message. No piece stays in a variable, because thousands of calls may be suspended."""
        for index, message in enumerate(messages):
            if index:
                yield
            if self._send_if_small(message):
                continue
            total = 0
            for size in map(len, self._encode_in_steps(message)):
                if (total := total + size) > RESPONSE_BYTES_MAX:
                    # grpc-go's `RESOURCE_EXHAUSTED` would tell the client that a write was not applied.
                    raise RpcError(Code.INTERNAL, "etcdserver: the request was executed, but its response is too large")
                yield
            self._metrics.sent += 1
            self._begin_message(total, b"")
            for size in map(self._send_piece, self._encode_in_steps(message)):
                if not (total := total - size):
                    break
                yield
            assert not total, "the message changed while it was sent"

    def _send_if_small(self, message: LazyMessage) -> bool:
        pieces = []
        for piece in self._encode_in_steps(message):
            pieces.append(piece)
            if len(pieces) > SINGLE_PASS_PIECES or sum(map(len, pieces)) > MESSAGE_BYTES_MAX:
                return False
        self._send_whole(b"".join(pieces))
        return True

    def _send_whole(self, data: bytes) -> None:
        self._metrics.sent += 1
        self._begin_message(len(data), data)
        self._count_output(len(data))

    def _send_piece(self, data: bytes) -> int:
        if data:
            self._continue_message(data)
            self._count_output(len(data))
        return len(data)

    def _count_output(self, size: int) -> None:
        self._context.metrics.sent_bytes += size
        if size > SMALL_RESPONSE_BYTES or self._sender is not None or self.method.streaming:
            self._context.pacer.charge(self.connection)
        self.connection.count_allocation(size + MESSAGE_OVERHEAD_BYTES)

    def _mark_congested(self) -> None:
        """Block the call until the session calls `unblock`."""
        self._congested_tick = self._context.pacer.tick_count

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

    def _encode(self, response: Message) -> bytes:
        raise NotImplementedError

    def _encode_in_steps(self, response: LazyMessage) -> Iterator[bytes]:
        raise NotImplementedError

    def _begin_message(self, size: int, data: bytes) -> None:
        """Queue the framing for a response of `size` bytes, and its first bytes."""
        raise NotImplementedError

    def _continue_message(self, data: bytes) -> None:
        """Queue further bytes of the response."""
        raise NotImplementedError

    def _write_status(self, code: Code, message: str) -> None:
        """Queue the end of the call."""
        raise NotImplementedError


def make_size_error(size: int, limit: int) -> RpcError:
    """Build the error for an oversized request, in grpc-go's wording, which Kubernetes recognizes."""
    return RpcError(Code.RESOURCE_EXHAUSTED, f"grpc: received message larger than max ({size} vs. {limit})")
