"""A closed-loop load generator that costs as little as possible: one process, epoll, the inner loop compiled.

Each connection keeps a fixed number of requests outstanding; each answer releases the next request. Answers are counted
and timed; of what they say only that it is no refusal is looked at. The loop is the same for every system that is
measured (`benchmarks.load_loop`); what differs is the `Session`, which knows the bytes.
"""

import contextlib
import select
import socket
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import ClassVar, NamedTuple

import numpy as np

from benchmarks.compiled import Bytes, ragged, table
from benchmarks.load_loop import CLOSED, DONE, NO, OVERTAKEN, OWED_MAX, SILENT, STRAY, Lines, Wire, exchange
from benchmarks.sample import Sample
from benchmarks.tls import EncryptedSocket

REQUEST_TIMEOUT_S = 30.0
CONNECT_AT_ONCE = 32
"""Fewer than the shortest queue of connections not yet accepted (ZooKeeper's holds 50)."""

FAREWELL_S = 1.0

KEYS = 1001
"""Accounts, or keys, over which the requests go round."""

BATCH = 8190
"""Number of transactions per request in batched workloads."""

ANSWERS_PER_S_MAX = 1_000_000
"""More than any system here gives. The memory for their times is not used before they come."""


class Load(NamedTuple):
    """What the clients do."""

    connections: int
    outstanding: int
    """Requests on each connection that are not answered yet."""
    value_bytes: int = 16
    batch: int = 1
    """Operations in each request; more than 1: the figures are those of operations, round trips those of requests."""
    reads: int = 0
    """Reads in ten requests: 0, 9 or 10."""

    def __str__(self) -> str:
        words = {0: "", 9: " mixed", 10: " reads"}[self.reads]
        batches = f" batches of {self.batch}" if self.batch > 1 else ""
        return f"{self.connections} × {self.outstanding}{batches}{words}"

    def mix(self, writes: Sequence[bytes], reads: Sequence[bytes]) -> Bytes:
        """The requests that clients go round, of one write and one read of each key."""
        return ragged(
            [
                read if place % 10 < self.reads else write
                for place, (write, read) in enumerate(zip(writes, reads, strict=True))
            ]
        )


class LoadError(Exception):
    """The node did not answer, or answered something else than that it did what was asked."""


class Moved(LoadError):
    """The node names another one that can answer."""

    def __init__(self, address: tuple[str, int]) -> None:
        super().__init__(f"the leader is at {address[0]}:{address[1]}")
        self.address = address


class Session(ABC):
    """One connection and its outstanding requests. Made: dialled and introduced; after `greet`: of use."""

    wire: ClassVar[Wire]
    """Writes its requests and finds the answers."""
    answers_bytes_max: ClassVar[int] = 65536
    """So much can arrive before an answer is complete, and more."""

    def __init__(
        self, address: tuple[str, int], timeout_s: float, bodies: Bytes, turn: int, certificate: Path | None = None
    ) -> None:
        """Dial.

        Args:
            bodies: what requests end with, as `ragged` makes them; they go round.
            turn: with which of them to begin.
            certificate: to show; None: the connection is in clear text.

        Raises:
            OSError: nobody is there.
        """
        self.socket = socket.create_connection(address, timeout=timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if certificate is not None:
            self.socket = EncryptedSocket(self.socket, certificate)
        self.bodies = bodies
        self.turn = turn
        self.head = b""
        """What this session's requests begin with, once it is greeted. Always of one length."""
        self.sent = 0
        """Requests so far."""
        self.rest = b""
        """What has arrived and is not a complete message yet."""
        self.owed = b""
        """What the protocol wants said besides requests."""

    @abstractmethod
    def greet(self) -> None:
        """Wait until the node has taken the introduction.

        Raises:
            LoadError: it has not.
            OSError: the connection failed, or it took longer than the timeout.
        """

    @abstractmethod
    def refusal(self, data: bytes) -> LoadError:
        """What the message says at the beginning of `data`, which `take` found to refuse a request."""

    def ask(self, patience_s: float) -> None:
        """Send one request and wait for its answer.

        Raises:
            LoadError: it was not done, or not in time.
        """
        run([self], 1, 0.0, patience_s)

    def farewell(self) -> bytes:
        """What is to be said before the connection is closed."""
        return b""

    def close(self) -> None:
        """Close the connection without a word."""
        self.socket.close()

    def receive(self) -> bytes:
        """Some bytes, at least one. For handshakes.

        Raises:
            LoadError: the node has closed the connection.
            OSError: the connection failed.
        """
        data = self.socket.recv(65536)
        if not data:
            raise LoadError("the node closed the connection")
        return data


Dial = Callable[[], Session]


def connect(dial: Dial, count: int) -> list[Session]:
    """Open connections, some at once so that handshakes which cost a decision do not take one after the other.

    Raises:
        LoadError, OSError: one could not be opened.
    """
    sessions: list[Session] = []
    while len(sessions) < count:
        fresh = [dial() for _ in range(min(CONNECT_AT_ONCE, count - len(sessions)))]
        for session in fresh:
            session.greet()
        sessions += fresh
    return sessions


def disconnect(sessions: Sequence[Session]) -> None:
    """Say farewell where the protocol has one, wait until it is heard, and close."""
    speaking = []
    for session in sessions:
        words = session.farewell()
        # A node that does not hear us notices that we are gone.
        with contextlib.suppress(OSError):
            session.socket.settimeout(FAREWELL_S)
            session.socket.sendall(words)
            if words:
                speaking.append(session)
    for session in speaking:
        with contextlib.suppress(OSError):
            while session.socket.recv(65536):
                pass
    for session in sessions:
        session.close()


def run_load(
    dial: Dial,
    connections: int,
    outstanding: int,
    seconds: float,
    at_start: Callable[[], None] | None = None,
    at_end: Callable[[], None] | None = None,
) -> Sample:
    """Load one node (the leader) for about `seconds`; returns when every request is answered.

    Args:
        dial: opens a connection to it.
        at_start: called when all connections stand, just before the first request.
        at_end: called after the last answer, before the connections are closed.

    Raises:
        LoadError: a request was not answered in time, or not with success.
        OSError: a connection failed.
    """
    sessions = connect(dial, connections)
    try:
        if at_start is not None:
            at_start()
        sample = run(sessions, outstanding, seconds, REQUEST_TIMEOUT_S)
        if at_end is not None:
            at_end()
    finally:
        disconnect(sessions)
    return sample


def run(sessions: Sequence[Session], outstanding: int, seconds: float, patience_s: float) -> Sample:
    """Load sessions of one kind that have been greeted; returns when every request is answered.

    Raises:
        LoadError: a request was not answered with success, or nothing came for `patience_s`.
    """
    count, one = len(sessions), sessions[0]
    lines = Lines(
        sockets=np.array([session.socket.fileno() for session in sessions], np.int32),
        tls=np.array([getattr(session.socket, "tls", 0) for session in sessions], np.int64),
        heads=table([session.head for session in sessions]),
        turns=np.array([session.turn for session in sessions], np.int64),
        sent=np.array([session.sent for session in sessions], np.int64),
        inboxes=np.zeros((count, one.answers_bytes_max), np.uint8),
        held=np.zeros(count, np.int64),
        owed=np.zeros((count, OWED_MAX), np.uint8),
        owing=np.zeros(count, np.int64),
    )
    for place, session in enumerate(sessions):
        lines.held[place], lines.owing[place] = len(session.rest), len(session.owed)
        lines.inboxes[place, : len(session.rest)] = np.frombuffer(session.rest, np.uint8)
        lines.owed[place, : len(session.owed)] = np.frombuffer(session.owed, np.uint8)
    line_of = np.zeros(int(lines.sockets.max()) + 1, np.int64)
    line_of[lines.sockets] = np.arange(count)
    rtts = np.empty(count * outstanding + int(seconds * ANSWERS_PER_S_MAX))
    with select.epoll() as epoll:
        for session in sessions:
            epoll.register(session.socket.fileno(), select.EPOLLIN)
        end, line, answered, took = exchange(
            one.wire.write, one.wire.take, epoll.fileno(), lines, line_of, one.bodies, outstanding, seconds,
            int(patience_s * 1e3), rtts,
        )  # fmt: skip
    still_open = -answered
    for place, session in enumerate(sessions):
        still_open += int(lines.sent[place]) - session.sent
        session.sent = int(lines.sent[place])
        session.rest = lines.inboxes[place, : lines.held[place]].tobytes()
        session.owed = lines.owed[place, : lines.owing[place]].tobytes()
    if end == NO:
        raise sessions[line].refusal(sessions[line].rest)
    if end != DONE:
        problem = {
            SILENT: f"no answer for {patience_s:g} s",
            CLOSED: "the node closed a connection",
            OVERTAKEN: "very many later requests were answered before one",
            STRAY: "an answer to no request",
        }[end]
        raise LoadError(f"{problem}, {still_open} requests are open")
    return Sample(answered, took, rtts[:answered].tolist())
