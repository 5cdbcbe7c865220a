"""The compiled inner loop of the load generator, shared by all systems.

Each protocol supplies a `Codec` of two functions.

`write(out, offset, header, bodies, first, count, first_body, outstanding)` encodes `count` requests into `out` at
`offset` and returns the end offset. Request IDs count from 0, and `first` is the first ID to encode. A request consists
of the connection's `header`, sequence numbers and a row of `bodies`. Rows are used cyclically, starting at
`first_body`.

`parse(data, end, request_ids, control, control_len)` parses the replies in `data[:end]`. It stores their request IDs in
`request_ids` and appends any control frames that must be sent to `control`. It returns the number of replies, the
offset after the last complete message, and the new `control_len`. A count of `ERROR_REPLY` means that the message at
that offset is an error.
"""

import math
from collections.abc import Callable
from typing import Final, NamedTuple

import numpy as np
import numpy.typing as npt

from benchmarks.compiled import (
    EVENT_WORDS,
    MSG_NOSIGNAL,
    POLLIN,
    POLLOUT,
    ByteArray,
    IntArray,
    compiled,
    epoll_wait,
    now,
    poll,
    ppoll,
    put_bytes,
    recv,
    send,
)
from benchmarks.tls import WANT_READ, ssl_error, ssl_read, ssl_write

RequestWriter = Callable[[ByteArray, int, ByteArray, ByteArray, int, int, int, int], int]
ReplyParser = Callable[[ByteArray, int, IntArray, ByteArray, int], tuple[int, int, int]]


class Codec(NamedTuple):
    """The request encoder and reply parser of a protocol."""

    write: RequestWriter
    parse: ReplyParser


ERROR_REPLY: Final = -1

DONE, TIMED_OUT, CLOSED, REJECTED, OVERTAKEN, UNEXPECTED_REPLY = range(6)
"""Exit statuses of `run_loop`."""

REPLY_BYTES_MIN: Final = 8
CONTROL_BYTES_MAX: Final = 1024
REORDER_FACTOR_MAX: Final = 64
"""Size of the ring buffer of send times, as a multiple of the requests in flight. This bounds reply reordering."""


class ConnectionTable(NamedTuple):
    """Connection state as parallel arrays, with one row per connection."""

    sockets: npt.NDArray[np.int32]
    tls: IntArray
    """OpenSSL handles (see `EncryptedSocket.tls`), or 0 for plaintext connections."""
    headers: ByteArray
    first_bodies: IntArray
    sent: IntArray
    """Number of requests sent."""
    inboxes: ByteArray
    """Buffers of received bytes that have not been parsed yet."""
    buffered: IntArray
    """Number of valid bytes in each row of `inboxes`."""
    control: ByteArray
    """Control frames to send with the next request."""
    control_len: IntArray
    """Number of valid bytes in each row of `control`."""


class RequestPlan(NamedTuple):
    """The content and pacing of the requests in one run."""

    bodies: ByteArray
    """The request bodies to cycle through."""
    outstanding: int
    """The maximum number of requests in flight per connection."""
    seconds: float
    """The time during which new requests are sent."""
    timeout_ms: int
    """The maximum time to wait for a socket to become ready."""
    rate: int
    """Requests per second in an open loop, or 0 for a closed loop."""


@compiled
def run_loop(
    write: RequestWriter,
    parse: ReplyParser,
    epoll: int,
    connections: ConnectionTable,
    row_by_fd: IntArray,
    plan: RequestPlan,
    rtts: npt.NDArray[np.float64],
) -> tuple[int, int, int, float]:
    """Send requests according to `plan`, then wait for the remaining replies.

    In a closed loop, each reply triggers the next request. In an open loop, requests are due at fixed intervals and
    latency counts from the due time, so a stalled server cannot hide its backlog (coordinated omission).

    Args:
        write: The request encoder.
        parse: The reply parser.
        epoll: An epoll descriptor on which all sockets are registered for reading.
        connections: The connection state, updated in place.
        row_by_fd: The row in `connections` for each file descriptor.
        plan: The requests to send.
        rtts: Output array for round-trip times in seconds. Its length limits the number of requests.

    Returns:
        The exit status, the row of the failed connection, the number of replies, and the elapsed time in seconds.
    """
    bodies, outstanding, seconds, timeout_ms, rate = plan
    count = len(connections.sockets)
    timespec = np.zeros(2, np.int64)
    events = np.zeros(count * EVENT_WORDS, np.int32)
    request_ids = np.zeros(connections.inboxes.shape[1] // REPLY_BYTES_MIN, np.int64)
    sent_at = np.zeros((count, REORDER_FACTOR_MAX * outstanding))  # 0 marks a free entry.
    out = np.zeros(
        CONTROL_BYTES_MAX + outstanding * (connections.headers.shape[1] + bodies.shape[1] + 16) + 16, np.uint8
    )
    completed = issued = 0
    scheduled = math.ceil(rate * seconds)
    replies = np.zeros(count, np.int64)
    started = now(timespec)
    for row in range(0 if rate else count):
        if not send_requests(write, connections, row, plan, outstanding, now(timespec), sent_at, out):
            return TIMED_OUT, row, completed, 0.0
        issued += outstanding
    while completed < max(issued, scheduled):
        if issued < scheduled and issued // count - replies[issued % count] < outstanding:
            due = started + issued / rate
            if due <= now(timespec):
                if not send_requests(write, connections, issued % count, plan, 1, due, sent_at, out):
                    return TIMED_OUT, issued % count, completed, 0.0
                issued += 1
                continue
            if not _is_readable(epoll, due - now(timespec)):
                continue
        ready = epoll_wait(epoll, events.ctypes.data, count, timeout_ms)
        if ready <= 0:
            return TIMED_OUT, 0, completed, 0.0
        timestamp = now(timespec)
        for event in range(ready):
            row = row_by_fd[events[event * EVENT_WORDS + EVENT_WORDS - 2]]
            inbox, buffered = connections.inboxes[row], int(connections.buffered[row])
            tls = int(connections.tls[row])
            if tls:
                received = ssl_read(tls, inbox.ctypes.data + buffered, len(inbox) - buffered)
                if received <= 0 and ssl_error(tls, received) == WANT_READ:
                    continue
            else:
                received = recv(connections.sockets[row], inbox.ctypes.data + buffered, len(inbox) - buffered, 0)
            if received <= 0:
                return CLOSED, row, completed, 0.0
            end = buffered + received
            reply_count, consumed, connections.control_len[row] = parse(
                inbox, end, request_ids, connections.control[row], connections.control_len[row]
            )
            for i in range(end - consumed):
                inbox[i] = inbox[consumed + i]
            connections.buffered[row] = end - consumed
            if reply_count == ERROR_REPLY:
                return REJECTED, row, completed, 0.0
            for request_id in request_ids[:reply_count]:
                index = request_id % sent_at.shape[1]
                if not sent_at[row, index]:
                    return UNEXPECTED_REPLY, row, completed, 0.0
                rtts[completed] = timestamp - sent_at[row, index]
                sent_at[row, index] = 0.0
                completed += 1
            replies[row] += reply_count
            if not rate and reply_count and timestamp < started + seconds and issued + reply_count <= len(rtts):
                if sent_at[row, (connections.sent[row] + reply_count - 1) % sent_at.shape[1]]:
                    return OVERTAKEN, row, completed, 0.0
                if not send_requests(write, connections, row, plan, reply_count, timestamp, sent_at, out):
                    return TIMED_OUT, row, completed, 0.0
                issued += reply_count
    return DONE, 0, completed, now(timespec) - started


@compiled
def send_requests(
    write: RequestWriter,
    connections: ConnectionTable,
    row: int,
    plan: RequestPlan,
    count: int,
    timestamp: float,
    sent_at: npt.NDArray[np.float64],
    out: ByteArray,
) -> bool:
    """Send the next `count` requests on a connection. Return False if the socket stays unwritable."""
    bodies, outstanding, _, timeout_ms, _ = plan
    first = connections.sent[row]
    control_len = put_bytes(out, 0, connections.control[row, : connections.control_len[row]])
    end = write(
        out, control_len, connections.headers[row], bodies, first, count, connections.first_bodies[row], outstanding
    )
    for request_id in range(first, first + count):
        sent_at[row, request_id % sent_at.shape[1]] = timestamp
    connections.sent[row] = first + count
    connections.control_len[row] = 0
    offset, tls = 0, int(connections.tls[row])
    while offset < end:
        if tls:
            sent = ssl_write(tls, out.ctypes.data + offset, end - offset)
        else:
            sent = send(connections.sockets[row], out.ctypes.data + offset, end - offset, MSG_NOSIGNAL)
        if sent > 0:
            offset += sent
        elif not _is_writable(connections.sockets[row], timeout_ms):
            return False
    return True


@compiled
def _is_writable(socket: int, timeout_ms: int) -> bool:
    pollfd = np.array([socket, POLLOUT], np.int32)  # struct pollfd
    return bool(poll(pollfd.ctypes.data, 1, timeout_ms) == 1 and pollfd[1] >> 16 == POLLOUT)


@compiled
def _is_readable(descriptor: int, timeout_s: float) -> bool:
    """Wait for input with a finer resolution than the milliseconds of `epoll_wait`."""
    timeout_ns = max(int(timeout_s * 1e9), 0)
    # One array holds both struct pollfd and struct timespec, so that numba keeps it alive until after the call.
    arguments = np.array([POLLIN << 32 | descriptor, timeout_ns // 10**9, timeout_ns % 10**9], np.int64)
    ppoll(arguments.ctypes.data, 1, arguments.ctypes.data + 8, 0)
    return bool(arguments[0] >> 48)
