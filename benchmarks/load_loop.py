"""The inner loop of the load generator: each answer releases the next request. The same for every system.

What differs between systems are two functions, a `Wire`:

`write(out, at, head, bodies, first, count, turn, outstanding)` writes `count` requests to `out` from position `at` on,
and returns the position behind them. Requests are numbered from 0; `first` is the number of the first one here. A
request is `head`, which is its connection's own, numbers, and one row of `bodies`: they go round, from row `turn` on.

`take(data, end, numbers, owed, owing)` looks for answers in `data` before `end`. It writes the number of each answered
request to `numbers`, and adds what the protocol wants said besides to `owed`, behind `owing` bytes. It returns how many
answers there were, the position behind the last complete message, and the new `owing`. REFUSED instead of a count: at
that position is a message that says no.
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
    """How a system's requests and answers look."""

    write: Write
    take: Take


REFUSED: Final = -1

DONE, SILENT, CLOSED, NO, OVERTAKEN, STRAY = range(6)
"""How an exchange ends: all is answered; nothing came in time; a connection was closed; a request was refused; one has
no answer, and very many later ones have; an answer has no request."""

SMALLEST_ANSWER: Final = 8
OWED_MAX: Final = 1024
LATENESS_MAX: Final = 64
"""So many times the outstanding requests may be answered before one that was sent earlier."""


class Lines(NamedTuple):
    """All connections; one row each."""

    sockets: npt.NDArray[np.int32]
    tls: Numbers
    """See `EncryptedSocket.tls`; 0: clear text."""
    heads: Bytes
    turns: Numbers
    sent: Numbers
    """Requests so far."""
    inboxes: Bytes
    """What has arrived and is not a complete message yet …"""
    held: Numbers
    """… and its length."""
    owed: Bytes
    """What is to be sent besides requests, with the next one …"""
    owing: Numbers
    """… and its length."""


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
    """Keep `outstanding` requests open on each connection for so long, then wait until all are answered.

    Args:
        epoll: watches all sockets for input.
        line_of: socket -> its row.
        rtts: takes the round-trip times in seconds; no more requests are sent than it has room for.

    Returns:
        How it ended, on which line, the number of answers, and how long it took in seconds.
    """
    count = len(lines.sockets)
    clock = np.zeros(2, np.int64)
    events = np.zeros(count * EVENT_WORDS, np.int32)
    numbers = np.zeros(lines.inboxes.shape[1] // SMALLEST_ANSWER, np.int64)
    sent_at = np.zeros((count, LATENESS_MAX * outstanding))  # 0: no such request is open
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
    """Send the next `count` requests of a connection; whether it took them in time."""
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
