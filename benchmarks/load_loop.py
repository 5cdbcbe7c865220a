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

from collections.abc import Callable
from typing import Final, NamedTuple

import numpy as np
import numpy.typing as npt

from benchmarks.compiled import (
    EVENT_WORDS,
    MSG_NOSIGNAL,
    POLLOUT,
    Bytes,
    Numbers,
    compiled,
    epoll_wait,
    now,
    poll,
    put_bytes,
    recv,
    send,
)
from benchmarks.tls import WANT_READ, ssl_error, ssl_read, ssl_write

Write = Callable[[Bytes, int, Bytes, Bytes, int, int, int, int], int]
Take = Callable[[Bytes, int, Numbers, Bytes, int], tuple[int, int, int]]


class Wire(NamedTuple):
    """The request encoder and reply parser of a protocol."""

    write: Write
    take: Take


REFUSED: Final = -1

DONE, SILENT, CLOSED, NO, OVERTAKEN, STRAY = range(6)
"""Exit statuses of `run_closed_loop`."""

SMALLEST_ANSWER: Final = 8
OWED_MAX: Final = 1024
LATENESS_MAX: Final = 64
"""Size of the ring buffer of send times, as a multiple of the requests in flight. This bounds reply reordering."""


class Lines(NamedTuple):
    """Connection state as parallel arrays, with one row per connection."""

    sockets: npt.NDArray[np.int32]
    tls: Numbers
    """OpenSSL handles (see `EncryptedSocket.tls`), or 0 for plaintext connections."""
    heads: Bytes
    turns: Numbers
    sent: Numbers
    """Number of requests sent."""
    inboxes: Bytes
    """Buffers of received bytes that have not been parsed yet."""
    held: Numbers
    """Number of valid bytes in each row of `inboxes`."""
    owed: Bytes
    """Control frames to send with the next request."""
    owing: Numbers
    """Number of valid bytes in each row of `control`."""


@compiled
def exchange(
    write: Write,
    take: Take,
    epoll: int,
    lines: Lines,
    line_of: Numbers,
    bodies: Bytes,
    outstanding: int,
    seconds: float,
    patience_ms: int,
    rtts: npt.NDArray[np.float64],
) -> tuple[int, int, int, float]:
    """Keep a fixed number of requests in flight on each connection, then wait for the remaining replies.

    Args:
        write: The request encoder.
        parse: The reply parser.
        epoll: An epoll descriptor on which all sockets are registered for reading.
        connections: The connection state, updated in place.
        row_by_fd: The row in `connections` for each file descriptor.
        bodies: The request bodies to cycle through.
        outstanding: The number of requests in flight per connection.
        seconds: The time during which new requests are sent.
        timeout_ms: The maximum time to wait for a socket to become ready.
        rtts: Output array for round-trip times in seconds. Its length limits the number of requests.

    Returns:
        The exit status, the row of the failed connection, the number of replies, and the elapsed time in seconds.
    """
    count = len(lines.sockets)
    clock = np.zeros(2, np.int64)
    events = np.zeros(count * EVENT_WORDS, np.int32)
    numbers = np.zeros(lines.inboxes.shape[1] // SMALLEST_ANSWER, np.int64)
    sent_at = np.zeros((count, LATENESS_MAX * outstanding))  # 0 marks a free entry.
    out = np.zeros(OWED_MAX + outstanding * (lines.heads.shape[1] + bodies.shape[1] + 16) + 16, np.uint8)
    answered = asked = 0
    started = now(clock)
    for line in range(count):
        if not ask(write, lines, line, bodies, outstanding, outstanding, now(clock), sent_at, out, patience_ms):
            return SILENT, line, answered, 0.0
        asked += outstanding
    while answered < asked:
        ready = epoll_wait(epoll, events.ctypes.data, count, patience_ms)
        if ready <= 0:
            return SILENT, 0, answered, 0.0
        moment = now(clock)
        for event in range(ready):
            line = line_of[events[event * EVENT_WORDS + EVENT_WORDS - 2]]
            inbox, held = lines.inboxes[line], int(lines.held[line])
            tls = int(lines.tls[line])
            if tls:
                got = ssl_read(tls, inbox.ctypes.data + held, len(inbox) - held)
                if got <= 0 and ssl_error(tls, got) == WANT_READ:
                    continue
            else:
                got = recv(lines.sockets[line], inbox.ctypes.data + held, len(inbox) - held, 0)
            if got <= 0:
                return CLOSED, line, answered, 0.0
            end = held + got
            answers, used, lines.owing[line] = take(inbox, end, numbers, lines.owed[line], lines.owing[line])
            for i in range(end - used):
                inbox[i] = inbox[used + i]
            lines.held[line] = end - used
            if answers == REFUSED:
                return NO, line, answered, 0.0
            for number in numbers[:answers]:
                place = number % sent_at.shape[1]
                if not sent_at[line, place]:
                    return STRAY, line, answered, 0.0
                rtts[answered] = moment - sent_at[line, place]
                sent_at[line, place] = 0.0
                answered += 1
            if answers and moment < started + seconds and asked + answers <= len(rtts):
                if sent_at[line, (lines.sent[line] + answers - 1) % sent_at.shape[1]]:
                    return OVERTAKEN, line, answered, 0.0
                if not ask(write, lines, line, bodies, answers, outstanding, moment, sent_at, out, patience_ms):
                    return SILENT, line, answered, 0.0
                asked += answers
    return DONE, 0, answered, now(clock) - started


@compiled
def ask(
    write: Write,
    lines: Lines,
    line: int,
    bodies: Bytes,
    count: int,
    outstanding: int,
    moment: float,
    sent_at: npt.NDArray[np.float64],
    out: Bytes,
    patience_ms: int,
) -> bool:
    """Send the next `count` requests on a connection. Return False if the socket stays unwritable."""
    first = lines.sent[line]
    owing = put_bytes(out, 0, lines.owed[line, : lines.owing[line]])
    end = write(out, owing, lines.heads[line], bodies, first, count, lines.turns[line], outstanding)
    for number in range(first, first + count):
        sent_at[line, number % sent_at.shape[1]] = moment
    lines.sent[line] = first + count
    lines.owing[line] = 0
    at, tls = 0, int(lines.tls[line])
    while at < end:
        if tls:
            sent = ssl_write(tls, out.ctypes.data + at, end - at)
        else:
            sent = send(lines.sockets[line], out.ctypes.data + at, end - at, MSG_NOSIGNAL)
        if sent > 0:
            at += sent
        elif not _is_writable(lines.sockets[line], patience_ms):
            return False
    return True


@compiled
def _is_writable(socket: int, patience_ms: int) -> bool:
    waiting = np.array([socket, POLLOUT], np.int32)  # struct pollfd
    return bool(poll(waiting.ctypes.data, 1, patience_ms) == 1 and waiting[1] >> 16 == POLLOUT)
