"""A simulated network that routes, delays, drops and logs JSON messages between nodes, clients and services."""

import asyncio
import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from random import Random
from typing import Any, Final

import msgspec

from paxos_twisted.common.sanitize import shown, visible

KEPT_BYTES_MAX: Final = 32 * 1024 * 1024
"""Size limit of the message log. The oldest messages are evicted first."""

ON_WAY_BYTES_MAX: Final = 64 * 1024 * 1024
"""Limit on undelivered bytes. Exceeding it fails the test."""

MESSAGES_MAX: Final = 10_000
"""Capacity of each node's token bucket for sending messages.

The bucket refills with each client request and over time. Well-behaved programs use about a tenth of the allowance.
"""
MESSAGES_PER_REQUEST: Final = 30
MESSAGES_PER_S: Final = 500

OVERHEAD_BYTES: Final = 500
"""Estimated memory overhead per message."""

LINE_SHOWN: Final = 200

NUMBERS: Final = re.compile(rb'"(msg_id|in_reply_to)": *\d+')
"""Pattern for message IDs, which must not be mistaken for workload values."""


CLIENT: Final = re.compile(r"c\d+")


class Misbehaved(Exception):
    """A node failed to start, exited, violated the protocol or exceeded a resource limit."""


class Body(msgspec.Struct):
    """The reserved fields of a message body. Other fields are not validated. [Maelstrom, doc/protocol.md]"""

    type: str = ""
    msg_id: int | None = None
    in_reply_to: int | None = None


class Message(msgspec.Struct):
    """A Maelstrom message envelope."""

    src: str
    dest: str
    body: dict[str, Any]


class Sent(msgspec.Struct):
    """A logged message and its delivery status."""

    time_ns: int
    src: str
    dest: str
    line: bytes
    came_ns: int | None = None
    lost: str = ""
    """The reason the message was dropped, or "" if it was delivered or is in flight."""

    @property
    def body(self) -> dict[str, Any]:
        """The decoded message body."""
        return _read(self.line).body


_read: Final = msgspec.json.Decoder(Message).decode

Receiver = Callable[[Message, bytes], object]
"""A callback that receives a message in both decoded and raw form."""


class Network:
    """A fully connected network in which delays, loss and partitions affect only messages between nodes.

    Args:
        rng: The source of randomness for delays and loss.
        now_ns: A monotonic clock.
        on_error: Called with a message when a node violates the protocol or a limit.
    """

    def __init__(self, rng: Random, now_ns: Callable[[], int], on_trouble: Callable[[str], object]) -> None:
        self._rng = rng
        self._now_ns = now_ns
        self._on_trouble = on_trouble
        self.receivers: dict[str, Receiver] = {}
        self.nodes: frozenset[str] = frozenset()
        """Names of the receivers that are nodes."""
        self.delay_ms = (0.0, 0.0)
        """Range of the random delay of messages between nodes. Unequal delays reorder messages."""
        self.loss = 0.0
        """Fraction of the messages between nodes to drop."""
        self.cut_off: frozenset[str] = frozenset()
        """Nodes that are partitioned from all other nodes."""
        self.dead: set[str] = set()
        """Nodes that were killed and have not been reinitialized. They receive only `init` messages."""
        self._requests = 0
        self._allowed: dict[str, tuple[float, float]] = {}
        """Token bucket of each node: its balance, and the value of `_total_tokens` at its last update."""
        self.sent: deque[Sent] = deque()
        self._kept_bytes = 0
        self._on_way_bytes = 0

    def take(self, src: str, line: bytes) -> None:
        """Validate and route a line of a node's output.

        Raises:
            NodeProtocolError: The line is malformed, names an unknown endpoint, or exceeds the rate limit.
        """
        try:
            message = _read(line)
            msgspec.convert(message.body, Body)
        except (msgspec.DecodeError, RecursionError) as error:
            raise Misbehaved(
                f"{src} has written a line that is no message: {quoted(line)} ({error}). Only messages may stand on "
                "standard output; write all else to standard error"
            ) from None
        for name in (message.src, message.dest):  # A node may forward a request with the client as its source.
            if name not in self.receivers:
                raise Misbehaved(
                    f"{src} writes {shown(name)} into a message, but nobody is called that: {quoted(line)}"
                )
        allowed, counted = self._allowed.get(src, (MESSAGES_MAX, self._allowance()))
        allowed = min(allowed - 1 + self._allowance() - counted, MESSAGES_MAX)
        if allowed < 0:
            raise Misbehaved(f"{src} floods the network. One of too many messages: {quoted(line)}")
        self._allowed[src] = allowed, self._allowance()
        self._carry(src, message, line)

    def _allowance(self) -> float:
        """Return the cumulative number of tokens granted to each node. Only differences are meaningful."""
        return self._requests * MESSAGES_PER_REQUEST + self._now_ns() / 1e9 * MESSAGES_PER_S

    def send(self, src: str, dest: str, body: dict[str, Any]) -> None:
        """Send a message from a client or service."""
        self._requests += CLIENT.fullmatch(src) is not None
        message = Message(src, dest, body)
        self._carry(src, message, msgspec.json.encode(message))

    def _carry(self, src: str, message: Message, line: bytes) -> None:
        """Log a message, and either drop it or schedule its delivery."""
        dest = message.dest
        size = len(line) + OVERHEAD_BYTES
        one = Sent(self._now_ns(), src, dest, line)
        self.sent.append(one)
        self._kept_bytes += size
        while self._kept_bytes > KEPT_BYTES_MAX:
            self._kept_bytes -= len(self.sent.popleft().line) + OVERHEAD_BYTES
        delay_s = 0.0
        if src in self.nodes and dest in self.nodes and src != dest:
            delay_s = self._rng.uniform(*self.delay_ms) / 1000
            if self._rng.random() < self.loss:
                one.lost = "lost"
                return
        self._on_way_bytes += size
        if self._on_way_bytes > ON_WAY_BYTES_MAX:
            self._on_trouble(f"{src} sends more than can be read: {self._on_way_bytes >> 20} MB are on their way")
            return
        asyncio.get_running_loop().call_later(delay_s, self._arrive, one, message, size)

    def _arrive(self, one: Sent, message: Message, size: int) -> None:
        self._on_way_bytes -= size
        if (one.src in self.cut_off) != (one.dest in self.cut_off) and {one.src, one.dest} <= self.nodes:
            one.lost = "the network is cut"
        elif one.dest in self.dead and message.body.get("type") != "init":
            one.lost = f"{one.dest} is dead"
        else:
            one.came_ns = self._now_ns()
            try:
                self.receivers[one.dest](message, one.line)
            except Misbehaved as error:
                self._on_trouble(str(error))

    def busiest(self) -> str:
        """Return the live node that sent the most peer messages recently, which is usually the leader."""
        counts = dict.fromkeys(self.nodes, 0)
        for one in list(self.sent)[-2000:]:
            if one.src in counts and one.dest in counts:
                counts[one.src] += 1
        return max(counts, key=lambda node: (node not in self.dead, counts[node]))


def way_of(value: Any, sent: Iterable[Sent]) -> Iterator[Sent]:
    """Yield the messages that propagated `value` between nodes and services.

    For each link, this is the first delivered message that contains the value, and at most one undelivered message
    before it.
    """
    pattern = re.compile(rb"(?<![\w.])" + re.escape(msgspec.json.encode(value)) + rb"(?![\w.])")
    told: set[tuple[str, str, bool]] = set()
    for one in sent:
        pair = one.src, one.dest
        has_come = one.came_ns is not None
        if (
            not CLIENT.fullmatch(one.src)
            and not CLIENT.fullmatch(one.dest)
            and told.isdisjoint({(*pair, True), (*pair, has_come)})
            and pattern.search(NUMBERS.sub(b"", one.line))
        ):
            told.add((*pair, has_come))
            yield one


def quoted(line: bytes) -> str:
    """Escape and truncate a raw line for use in an error message."""
    text = visible(line[: 4 * LINE_SHOWN].decode(errors="replace").strip())
    return text if len(text) <= LINE_SHOWN else f"{text[: LINE_SHOWN - 1]}…"
