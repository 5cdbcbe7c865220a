"""A low-overhead load generator: one process, epoll and a compiled inner loop.

Replies are counted and timed, but decoded only far enough to detect errors. All systems share the loop in
`benchmarks.load_loop`; a `Session` subclass supplies the wire protocol.
"""

import contextlib
import select
import socket
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import ClassVar, NamedTuple

import numpy as np

from benchmarks.compiled import ByteArray, pack_rows
from benchmarks.load_loop import (
    CLOSED,
    CONTROL_BYTES_MAX,
    DONE,
    OVERTAKEN,
    REJECTED,
    TIMED_OUT,
    UNEXPECTED_REPLY,
    Codec,
    ConnectionTable,
    RequestPlan,
    run_loop,
)
from benchmarks.sample import Sample
from benchmarks.tls import EncryptedSocket

REQUEST_TIMEOUT_S = 30.0
CONNECT_BATCH_SIZE = 32
"""Number of concurrent handshakes. It must stay below the smallest listen backlog (50, in ZooKeeper)."""

CLOSE_TIMEOUT_S = 1.0

KEY_COUNT = 1000
"""Number of accounts or keys that the requests cycle through."""

VALUE_BYTES = 256


REPLIES_PER_S_MAX = 1_000_000
"""Upper bound on throughput, used to size the latency buffer. Untouched pages of the buffer use no memory."""


class Load(NamedTuple):
    """The parameters of a workload."""

    connections: int
    outstanding: int
    """Number of requests in flight per connection."""
    value_bytes: int = VALUE_BYTES
    reads: int = 0
    """Number of reads in every ten requests."""
    keys: int = KEY_COUNT
    rate: int = 0
    """Requests per second in an open loop, or 0 for a closed loop."""
    spans_snapshots: bool = False
    """Whether the measurement of Paxos-Twisted is extended to begin and end with a snapshot."""

    def __str__(self) -> str:
        kind = {0: "writes", 10: "reads"}.get(self.reads, f"{self.reads}0% reads")
        size = "" if self.value_bytes == VALUE_BYTES else f", {self.value_bytes / 1024:g} KiB"
        return f"{kind}, {self.connections} × {self.outstanding}{size}"


class LoadError(Exception):
    """A request failed or timed out."""


class Session(ABC):
    """A client connection. Subclasses start the handshake on construction, and `finish_handshake` completes it."""

    codec: ClassVar[Codec]
    """The functions that encode requests and parse replies."""
    receive_buffer_bytes: ClassVar[int] = 65536
    """Size of the receive buffer, which must exceed the largest reply."""

    def __init__(
        self,
        address: tuple[str, int],
        timeout_s: float,
        bodies: ByteArray,
        first_body: int,
        certificate: Path | None = None,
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
        self.first_body = first_body
        self.header = b""
        """Fixed-length request prefix, set during the handshake."""
        self.sent = 0
        """Number of requests sent."""
        self.unparsed = b""
        """Received bytes that have not been parsed yet."""
        self.control = b""
        """Control frames, such as acknowledgments, to send with the next request."""

    @abstractmethod
    def finish_handshake(self) -> None:
        """Block until the node has accepted the handshake.

        Raises:
            LoadError: The node rejected the handshake.
            OSError: The connection failed or timed out.
        """

    @abstractmethod
    def decode_error(self, data: bytes) -> LoadError:
        """Convert the error message at the start of `data` to an exception."""

    def round_trip(self, timeout_s: float) -> None:
        """Send one request and wait for the reply.

        Raises:
            LoadError: The request failed or timed out.
        """
        run([self], 1, 0.0, timeout_s)

    def encode_close(self) -> bytes:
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
        batch = [dial() for _ in range(min(CONNECT_BATCH_SIZE, count - len(sessions)))]
        for session in batch:
            session.finish_handshake()
        sessions += batch
    return sessions


def disconnect(sessions: Sequence[Session]) -> None:
    """Close the sessions, gracefully if the protocol has a close message."""
    closing = []
    for session in sessions:
        message = session.encode_close()
        # If this fails, the node still notices the closed connection.
        with contextlib.suppress(OSError):
            session.socket.settimeout(CLOSE_TIMEOUT_S)
            session.socket.sendall(message)
            if message:
                closing.append(session)
    for session in closing:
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
    on_start: Callable[[], None] | None = None,
    on_end: Callable[[], None] | None = None,
    rate: int = 0,
) -> Sample:
    """Apply load to one node, and wait for all replies.

    Args:
        dial: Opens a session to the node.
        connections: The number of sessions.
        outstanding: The number of requests in flight per session.
        seconds: The time during which new requests are sent.
        on_start: Called after all sessions are open, before the first request.
        on_end: Called after the last reply, before the sessions are closed.
        rate: Requests per second in an open loop, or 0 for a closed loop.

    Raises:
        LoadError: A request failed or timed out.
        OSError: A connection failed.
    """
    sessions = connect(dial, connections)
    try:
        if on_start is not None:
            on_start()
        sample = run(sessions, outstanding, seconds, REQUEST_TIMEOUT_S, rate)
        if on_end is not None:
            on_end()
    finally:
        disconnect(sessions)
    return sample


def run(sessions: Sequence[Session], outstanding: int, seconds: float, timeout_s: float, rate: int = 0) -> Sample:
    """Run the loop on established sessions of one type, and wait for all replies.

    Raises:
        LoadError: A request failed, or no reply arrived for `timeout_s`.
    """
    count, prototype = len(sessions), sessions[0]
    connections = ConnectionTable(
        sockets=np.array([session.socket.fileno() for session in sessions], np.int32),
        tls=np.array([getattr(session.socket, "tls", 0) for session in sessions], np.int64),
        headers=pack_rows([session.header for session in sessions]),
        first_bodies=np.array([session.first_body for session in sessions], np.int64),
        sent=np.array([session.sent for session in sessions], np.int64),
        inboxes=np.zeros((count, prototype.receive_buffer_bytes), np.uint8),
        buffered=np.zeros(count, np.int64),
        control=np.zeros((count, CONTROL_BYTES_MAX), np.uint8),
        control_len=np.zeros(count, np.int64),
    )
    for index, session in enumerate(sessions):
        connections.buffered[index], connections.control_len[index] = len(session.unparsed), len(session.control)
        connections.inboxes[index, : len(session.unparsed)] = np.frombuffer(session.unparsed, np.uint8)
        connections.control[index, : len(session.control)] = np.frombuffer(session.control, np.uint8)
    row_by_fd = np.zeros(int(np.max(connections.sockets)) + 1, np.int64)
    row_by_fd[connections.sockets] = np.arange(count)
    rtts = np.empty(count * outstanding + int(seconds * max(rate, REPLIES_PER_S_MAX)))
    with select.epoll() as epoll:
        for session in sessions:
            epoll.register(session.socket.fileno(), select.EPOLLIN)
        status, row, completed, elapsed = run_loop(
            prototype.codec.write,
            prototype.codec.parse,
            epoll.fileno(),
            connections,
            row_by_fd,
            RequestPlan(prototype.bodies, outstanding, float(seconds), int(timeout_s * 1e3), rate),
            rtts,
        )
    in_flight = -completed
    for index, session in enumerate(sessions):
        in_flight += int(connections.sent[index]) - session.sent
        session.sent = int(connections.sent[index])
        session.unparsed = connections.inboxes[index, : connections.buffered[index]].tobytes()
        session.control = connections.control[index, : connections.control_len[index]].tobytes()
    if status == REJECTED:
        raise sessions[row].decode_error(sessions[row].unparsed)
    if status != DONE:
        problem = {
            TIMED_OUT: f"no reply for {timeout_s:g} s",
            CLOSED: "the node closed a connection",
            OVERTAKEN: "a request was overtaken by too many later requests",
            UNEXPECTED_REPLY: "received a reply to an unknown request",
        }[status]
        raise LoadError(f"{problem} (requests in flight: {in_flight})")
    return Sample(completed, float(elapsed), rtts[:completed].tolist())
