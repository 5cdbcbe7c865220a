"""A low-overhead, closed-loop load generator: one process, epoll and a compiled inner loop.

Each connection keeps a fixed number of requests in flight, and each reply triggers the next request. Replies are
counted and timed, but decoded only far enough to detect errors. All systems share the loop in `benchmarks.load_loop`; a
`Session` subclass supplies the wire protocol.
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
"""Number of concurrent handshakes. It must stay below the smallest listen backlog (50, in ZooKeeper)."""

FAREWELL_S = 1.0

KEYS = 1001
"""Number of accounts or keys that the requests cycle through."""

BATCH = 8190
"""Number of transactions per request in batched workloads."""

ANSWERS_PER_S_MAX = 1_000_000
"""Upper bound on throughput, used to size the latency buffer. Untouched pages of the buffer use no memory."""


class Load(NamedTuple):
    """The parameters of a workload."""

    connections: int
    outstanding: int
    """Number of requests in flight per connection."""
    value_bytes: int = 16
    batch: int = 1
    """Number of operations per request. Throughput counts operations, while latency is per request."""
    reads: int = 0
    """Number of reads in every ten requests: 0, 9 or 10."""

    def __str__(self) -> str:
        words = {0: "", 9: " mixed", 10: " reads"}[self.reads]
        batches = f" batches of {self.batch}" if self.batch > 1 else ""
        return f"{self.connections} × {self.outstanding}{batches}{words}"

    def mix(self, writes: Sequence[bytes], reads: Sequence[bytes]) -> Bytes:
        """Build the request bodies, choosing the read or the write for each key according to the read ratio."""
        return ragged(
            [
                read if place % 10 < self.reads else write
                for place, (write, read) in enumerate(zip(writes, reads, strict=True))
            ]
        )


class LoadError(Exception):
    """A request failed or timed out."""


class Moved(LoadError):
    """The node redirected the client to the leader."""

    def __init__(self, address: tuple[str, int]) -> None:
        super().__init__(f"the leader is at {address[0]}:{address[1]}")
        self.address = address


class Session(ABC):
    """A client connection. Subclasses start the handshake on construction, and `finish_handshake` completes it."""

    wire: ClassVar[Wire]
    """The functions that encode requests and parse replies."""
    answers_bytes_max: ClassVar[int] = 65536
    """Size of the receive buffer, which must exceed the largest reply."""

    def __init__(
        self, address: tuple[str, int], timeout_s: float, bodies: Bytes, turn: int, certificate: Path | None = None
    ) -> None:
        """Connect to a node.

        Args:
            address: The node's host and port.
            timeout_s: The socket timeout.
            bodies: The request bodies to cycle through, packed by `pack_ragged`.
            first_body: The index of the first body to send.
            certificate: The client certificate, or None for a plaintext connection.

        Raises:
            OSError: The connection failed.
        """
        self.socket = socket.create_connection(address, timeout=timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if certificate is not None:
            self.socket = EncryptedSocket(self.socket, certificate)
        self.bodies = bodies
        self.turn = turn
        self.head = b""
        """Fixed-length request prefix, set during the handshake."""
        self.sent = 0
        """Number of requests sent."""
        self.rest = b""
        """Received bytes that have not been parsed yet."""
        self.owed = b""
        """Control frames, such as acknowledgments, to send with the next request."""

    @abstractmethod
    def greet(self) -> None:
        """Block until the node has accepted the handshake.

        Raises:
            LoadError: The node rejected the handshake.
            OSError: The connection failed or timed out.
        """

    @abstractmethod
    def refusal(self, data: bytes) -> LoadError:
        """Convert the error message at the start of `data` to an exception."""

    def ask(self, patience_s: float) -> None:
        """Send one request and wait for the reply.

        Raises:
            LoadError: The request failed or timed out.
        """
        run([self], 1, 0.0, patience_s)

    def farewell(self) -> bytes:
        """Return the message to send before disconnecting, or empty bytes if the protocol has none."""
        return b""

    def close(self) -> None:
        """Close the socket without sending a close message."""
        self.socket.close()

    def receive(self) -> bytes:
        """Block until at least one byte arrives, and return the data.

        Raises:
            LoadError: The node closed the connection.
            OSError: The connection failed.
        """
        data = self.socket.recv(65536)
        if not data:
            raise LoadError("the node closed the connection")
        return data


Dial = Callable[[], Session]


def connect(dial: Dial, count: int) -> list[Session]:
    """Open `count` sessions, overlapping their handshakes because each may need a consensus round.

    Raises:
        LoadError: A handshake was rejected.
        OSError: A connection failed.
    """
    sessions: list[Session] = []
    while len(sessions) < count:
        fresh = [dial() for _ in range(min(CONNECT_AT_ONCE, count - len(sessions)))]
        for session in fresh:
            session.greet()
        sessions += fresh
    return sessions


def disconnect(sessions: Sequence[Session]) -> None:
    """Close the sessions, gracefully if the protocol has a close message."""
    speaking = []
    for session in sessions:
        words = session.farewell()
        # If this fails, the node still notices the closed connection.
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
    """Apply load to one node, and wait for all replies.

    Args:
        dial: Opens a session to the node.
        connections: The number of sessions.
        outstanding: The number of requests in flight per session.
        seconds: The time during which new requests are sent.
        on_start: Called after all sessions are open, before the first request.
        on_end: Called after the last reply, before the sessions are closed.

    Raises:
        LoadError: A request failed or timed out.
        OSError: A connection failed.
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
    """Run the closed loop on established sessions of one type, and wait for all replies.

    Raises:
        LoadError: A request failed, or no reply arrived for `timeout_s`.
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
