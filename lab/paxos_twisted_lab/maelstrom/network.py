"""A simulated network that routes, delays, drops and logs JSON messages between nodes, clients and services."""

import asyncio
import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from random import Random
from typing import Any, Final

import msgspec

from paxos_twisted.common.sanitize import escape_control_chars, quote_value

LOG_BYTES_MAX: Final = 32 * 1024 * 1024
"""Size limit of the message log. The oldest messages are evicted first."""

IN_FLIGHT_BYTES_MAX: Final = 64 * 1024 * 1024
"""Limit on undelivered bytes. Exceeding it fails the test."""

MESSAGES_MAX: Final = 10_000
"""Capacity of each node's token bucket for sending messages.

The bucket refills with each client request and over time. Well-behaved programs use about a tenth of the allowance.
"""
MESSAGES_PER_REQUEST: Final = 30
MESSAGES_PER_S: Final = 500

OVERHEAD_BYTES: Final = 500
"""Estimated memory overhead per message."""

EXCERPT_CHARS_MAX: Final = 200

MESSAGE_ID_PATTERN: Final = re.compile(rb'"(msg_id|in_reply_to)": *\d+')
"""Pattern for message IDs, which must not be mistaken for workload values."""


CLIENT: Final = re.compile(r"c\d+")


class NodeProtocolError(Exception):
    """A node failed to start, exited, violated the protocol or exceeded a resource limit."""


class Body(msgspec.Struct):
    """The reserved fields of a message body. Other fields are not validated [Maelstrom, doc/protocol.md]."""

    type: str = ""
    msg_id: int | None = None
    in_reply_to: int | None = None


class Message(msgspec.Struct):
    """A Maelstrom message envelope."""

    src: str
    dest: str
    body: dict[str, Any]


class SentMessage(msgspec.Struct):
    """A logged message and its delivery status."""

    time_ns: int
    src: str
    dest: str
    line: bytes
    delivered_ns: int | None = None
    drop_reason: str = ""
    """The reason the message was dropped, or "" if it was delivered or is in flight."""

    @property
    def body(self) -> dict[str, Any]:
        """The decoded message body."""
        return _decode(self.line).body


_decode: Final = msgspec.json.Decoder(Message).decode

Receiver = Callable[[Message, bytes], object]
"""A callback that receives a message in both decoded and raw form."""


class Network:
    """A fully connected network in which delays, loss and partitions affect only messages between nodes.

    Args:
        rng: The source of randomness for delays and loss.
        now_ns: A monotonic clock.
        on_error: Called with a message when a node violates the protocol or a limit.
    """

    def __init__(self, rng: Random, now_ns: Callable[[], int], on_error: Callable[[str], object]) -> None:
        self._rng = rng
        self._now_ns = now_ns
        self._on_error = on_error
        self.receivers: dict[str, Receiver] = {}
        self.nodes: frozenset[str] = frozenset()
        """Names of the receivers that are nodes."""
        self.delay_ms = (0.0, 0.0)
        """Range of the random delay of messages between nodes. Unequal delays reorder messages."""
        self.loss = 0.0
        """Fraction of the messages between nodes to drop."""
        self.partitioned: frozenset[str] = frozenset()
        """Nodes that are partitioned from all other nodes."""
        self.dead: set[str] = set()
        """Nodes that were killed and have not been reinitialized. They receive only `init` messages."""
        self._requests = 0
        self._buckets: dict[str, tuple[float, float]] = {}
        """Token bucket of each node: its balance, and the value of `_total_tokens` at its last update."""
        self.sent: deque[SentMessage] = deque()
        self._log_bytes = 0
        self._in_flight_bytes = 0

    def handle_line(self, src: str, line: bytes) -> None:
        """Validate and route a line of a node's output.

        Raises:
            NodeProtocolError: The line is malformed, names an unknown endpoint, or exceeds the rate limit.
        """
        try:
            message = _decode(line)
            msgspec.convert(message.body, Body)
        except (msgspec.DecodeError, RecursionError) as error:
            raise NodeProtocolError(
                f"{src} wrote an invalid message: {format_excerpt(line)} ({error}). Write only messages to "
                "stdout, and use stderr for logging"
            ) from None
        for name in (message.src, message.dest):  # A node may forward a request with the client as its source.
            if name not in self.receivers:
                raise NodeProtocolError(
                    f"{src} sent a message with the unknown address {quote_value(name)}: {format_excerpt(line)}"
                )
        tokens, last_total = self._buckets.get(src, (MESSAGES_MAX, self._total_tokens()))
        tokens = min(tokens - 1 + self._total_tokens() - last_total, MESSAGES_MAX)
        if tokens < 0:
            raise NodeProtocolError(f"{src} exceeded the message rate limit with: {format_excerpt(line)}")
        self._buckets[src] = tokens, self._total_tokens()
        self._route(src, message, line)

    def _total_tokens(self) -> float:
        """Return the cumulative number of tokens granted to each node. Only differences are meaningful."""
        return self._requests * MESSAGES_PER_REQUEST + self._now_ns() / 1e9 * MESSAGES_PER_S

    def send(self, src: str, dest: str, body: dict[str, Any]) -> None:
        """Send a message from a client or service."""
        self._requests += CLIENT.fullmatch(src) is not None
        message = Message(src, dest, body)
        self._route(src, message, msgspec.json.encode(message))

    def _route(self, src: str, message: Message, line: bytes) -> None:
        """Log a message, and either drop it or schedule its delivery."""
        dest = message.dest
        size = len(line) + OVERHEAD_BYTES
        entry = SentMessage(self._now_ns(), src, dest, line)
        self.sent.append(entry)
        self._log_bytes += size
        while self._log_bytes > LOG_BYTES_MAX:
            self._log_bytes -= len(self.sent.popleft().line) + OVERHEAD_BYTES
        delay_s = 0.0
        if src in self.nodes and dest in self.nodes and src != dest:
            delay_s = self._rng.uniform(*self.delay_ms) / 1000
            if self._rng.random() < self.loss:
                entry.drop_reason = "lost"
                return
        self._in_flight_bytes += size
        if self._in_flight_bytes > IN_FLIGHT_BYTES_MAX:
            self._on_error(f"{src} is sending too much data: {self._in_flight_bytes >> 20} MB in flight")
            return
        asyncio.get_running_loop().call_later(delay_s, self._deliver, entry, message, size)

    def _deliver(self, entry: SentMessage, message: Message, size: int) -> None:
        self._in_flight_bytes -= size
        if (entry.src in self.partitioned) != (entry.dest in self.partitioned) and {
            entry.src,
            entry.dest,
        } <= self.nodes:
            entry.drop_reason = "partitioned"
        elif entry.dest in self.dead and message.body.get("type") != "init":
            entry.drop_reason = f"{entry.dest} is down"
        else:
            entry.delivered_ns = self._now_ns()
            try:
                self.receivers[entry.dest](message, entry.line)
            except NodeProtocolError as error:
                self._on_error(str(error))

    def find_busiest_node(self) -> str:
        """Return the live node that sent the most peer messages recently, which is usually the leader."""
        counts = dict.fromkeys(self.nodes, 0)
        for entry in list(self.sent)[-2000:]:
            if entry.src in counts and entry.dest in counts:
                counts[entry.src] += 1
        return max(counts, key=lambda node: (node not in self.dead, counts[node]))


def trace_value(value: Any, sent: Iterable[SentMessage]) -> Iterator[SentMessage]:
    """Yield the messages that propagated `value` between nodes and services.

    For each link, this is the first delivered message that contains the value, and at most one undelivered message
    before it.
    """
    pattern = re.compile(rb"(?<![\w.])" + re.escape(msgspec.json.encode(value)) + rb"(?![\w.])")
    reported: set[tuple[str, str, bool]] = set()
    for entry in sent:
        link = entry.src, entry.dest
        is_delivered = entry.delivered_ns is not None
        if (
            not CLIENT.fullmatch(entry.src)
            and not CLIENT.fullmatch(entry.dest)
            and reported.isdisjoint({(*link, True), (*link, is_delivered)})
            and pattern.search(MESSAGE_ID_PATTERN.sub(b"", entry.line))
        ):
            reported.add((*link, is_delivered))
            yield entry


def format_excerpt(line: bytes) -> str:
    """Escape and truncate a raw line for use in an error message."""
    text = escape_control_chars(line[: 4 * EXCERPT_CHARS_MAX].decode(errors="replace").strip())
    return text if len(text) <= EXCERPT_CHARS_MAX else f"{text[: EXCERPT_CHARS_MAX - 1]}…"
