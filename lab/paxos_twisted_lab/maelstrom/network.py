"""A simulated network that routes, delays, drops and logs JSON messages between nodes, clients and services."""

import gc
import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from random import Random
from typing import TYPE_CHECKING, Any, Final

import msgspec

from paxos_twisted.common.lazy_module import LazyModule
from paxos_twisted.common.sanitize import escape_control_chars, quote_value
from paxos_twisted_lab.maelstrom.history import InconclusiveError

if TYPE_CHECKING:
    import asyncio
else:
    asyncio = LazyModule("asyncio")

LOG_BYTES_MAX: Final = 32 * 1024 * 1024
"""Size limit of the message log. The oldest messages are evicted first."""

IN_FLIGHT_BYTES_MAX: Final = 64 * 1024 * 1024
"""Limit on undelivered bytes. Exceeding it makes the test inconclusive."""

DEPTH_MAX: Final = 100
"""Limit on the nesting of a message. Checkers and reports process messages recursively."""

LATENCY_DISTRIBUTIONS: Final[dict[str, Callable[[Random], float]]] = {
    "constant": lambda _rng: 1.0,
    "uniform": lambda rng: rng.uniform(0, 2),
    "exponential": lambda rng: rng.expovariate(1),
}
"""Samplers with a mean of 1, by name."""

OVERHEAD_BYTES: Final = 500
"""Estimated memory overhead per message."""

EXCERPT_CHARS_MAX: Final = 200

MESSAGE_ID_PATTERN: Final = re.compile(rb'"(msg_id|in_reply_to)": *\d+')
"""Pattern for message IDs, which must not be mistaken for workload values."""


CLIENT: Final = re.compile(r"c\d+")


class NodeProtocolError(Exception):
    """A node failed to start, exited, violated the protocol or exceeded a resource limit."""


class Message(msgspec.Struct, omit_defaults=True):
    """A Maelstrom message envelope."""

    src: str
    dest: str
    body: dict[str, Any]
    id: Any = None
    """A serial number that the network assigns. Maelstrom does not document it, but programs can depend on it."""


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
    """A fully connected network. Clients have no latency, and faults affect only messages between nodes.

    Args:
        rng: The source of randomness for delays and loss.
        now_ns: A monotonic clock.
        on_error: Called with the error when a node violates the protocol or a limit.
    """

    def __init__(self, rng: Random, now_ns: Callable[[], int], on_error: Callable[[Exception], object]) -> None:
        self._rng = rng
        self._now_ns = now_ns
        self._on_error = on_error
        self.receivers: dict[str, Receiver] = {}
        self.nodes: frozenset[str] = frozenset()
        """Names of the receivers that are nodes."""
        self.latency_ms = 0.0
        """Mean latency of messages among nodes and services."""
        self.latency_dist = "constant"
        self.jitter_ms = 0.0
        """Maximum additional delay of messages between nodes. Unequal delays reorder messages."""
        self.loss = 0.0
        """Fraction of the messages between nodes to drop."""
        self.partitioned: frozenset[str] = frozenset()
        """Nodes that are partitioned from all other nodes."""
        self.dead: set[str] = set()
        """Nodes that were killed and have not been reinitialized. They receive only `init` messages."""
        self.message_count = 0
        self.server_message_count = 0
        """The number of messages that were neither from nor to a client."""
        self.sent: deque[SentMessage] = deque()
        self._log_bytes = 0
        self._in_flight_bytes = 0

    def handle_line(self, src: str, line: bytes) -> None:
        """Validate and route a line of a node's output.

        Raises:
            NodeProtocolError: The line is malformed or names an unknown endpoint.
        """
        try:
            message = _decode(line)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise NodeProtocolError(
                f"{src} wrote an invalid message: {format_excerpt(line)} ({error}). Write only messages to "
                "stdout, and use stderr for logging"
            ) from None
        if _is_too_deep(message):
            raise NodeProtocolError(f"{src} nested a message more than {DEPTH_MAX} levels deep: {format_excerpt(line)}")
        for name in (message.src, message.dest):  # A node may forward a request with the client as its source.
            if name not in self.receivers:
                raise NodeProtocolError(
                    f"{src} sent a message with the unknown address {quote_value(name)}: {format_excerpt(line)}"
                )
        self._route(src, message, line)

    def send(self, src: str, dest: str, body: dict[str, Any]) -> None:
        """Send a message from a client or service."""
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
        message.id = self.message_count
        self.message_count += 1
        delay_s = 0.0
        if not (CLIENT.fullmatch(src) or CLIENT.fullmatch(dest)):
            self.server_message_count += 1
            delay_s = self.latency_ms * LATENCY_DISTRIBUTIONS[self.latency_dist](self._rng) / 1000
        if src in self.nodes and dest in self.nodes and src != dest:
            delay_s += self._rng.uniform(0, self.jitter_ms) / 1000
            if self._rng.random() < self.loss:
                entry.drop_reason = "lost"
                return
        self._in_flight_bytes += size
        if self._in_flight_bytes > IN_FLIGHT_BYTES_MAX:
            self._on_error(
                InconclusiveError(f"{src} is flooding the network: {self._in_flight_bytes >> 20} MB in flight")
            )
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
            except (NodeProtocolError, InconclusiveError) as error:
                self._on_error(error)

    def find_busiest_node(self) -> str:
        """Return the live node that recently had the most peer messages and successful replies, usually the leader."""
        counts = dict.fromkeys(sorted(self.nodes), 0)
        for entry in list(self.sent)[-2000:]:
            if entry.src in counts and entry.dest in counts:
                counts[entry.src] += 1
                counts[entry.dest] += 1
            elif entry.src in counts and CLIENT.fullmatch(entry.dest) and entry.body.get("type") != "error":
                counts[entry.src] += 1
        return max(counts, key=lambda node: (node not in self.dead, counts[node]))


def _is_too_deep(message: Message) -> bool:
    level: list[Any] = [message.body, message.id]
    for _ in range(DEPTH_MAX + 1):
        level = gc.get_referents(*level)  # The items of all lists and dicts, without a loop in Python.
        if not level:
            return False
    return True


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
