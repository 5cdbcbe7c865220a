"""The network between programs, clients and services: it carries lines of JSON, late, lost or not at all, and remembers
what became of them."""

import asyncio
import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from random import Random
from typing import Any, Final

import msgspec

from paxos_twisted.common.sanitize import shown, visible

KEPT_BYTES_MAX: Final = 32 * 1024 * 1024
"""Of old messages. The oldest are forgotten first."""

ON_WAY_BYTES_MAX: Final = 64 * 1024 * 1024
"""A program that has more on its way sends faster than anybody could read."""

MESSAGES_MAX: Final = 10_000
"""So many a node may send at once; and then so many more for each request of a client, and each second. Good programs
need a tenth of that."""
MESSAGES_PER_REQUEST: Final = 30
MESSAGES_PER_S: Final = 500

OVERHEAD_BYTES: Final = 500
"""What a message needs beside its text."""

LINE_SHOWN: Final = 200

NUMBERS: Final = re.compile(rb'"(msg_id|in_reply_to)": *\d+')
"""What looks like a value, and is none."""


CLIENT: Final = re.compile(r"c\d+")


class Misbehaved(Exception):
    """A program does what no node may do, or has ended. The text is a sentence about it."""


class Body(msgspec.Struct):
    """What the protocol says about bodies; all else is the programs' business. [Maelstrom, doc/protocol.md]"""

    type: str = ""
    msg_id: int | None = None
    in_reply_to: int | None = None


class Message(msgspec.Struct):
    """A line."""

    src: str
    dest: str
    body: dict[str, Any]


class Sent(msgspec.Struct):
    """A message, and what became of it."""

    time_ns: int
    src: str
    dest: str
    line: bytes
    came_ns: int | None = None
    lost: str = ""
    """Why it never came; empty: it did, or is on its way."""

    @property
    def body(self) -> dict[str, Any]:
        """The body."""
        return _read(self.line).body


_read: Final = msgspec.json.Decoder(Message).decode

Receiver = Callable[[Message, bytes], object]
"""Takes a message, and the line that it came in."""


class Network:
    """Everybody is in reach of everybody; only what nodes say to each other is delayed or lost.

    Args:
        rng: decides about delays and losses.
        now_ns: a monotonic clock.
        on_trouble: is told why a program misbehaves.
    """

    def __init__(self, rng: Random, now_ns: Callable[[], int], on_trouble: Callable[[str], object]) -> None:
        self._rng = rng
        self._now_ns = now_ns
        self._on_trouble = on_trouble
        self.receivers: dict[str, Receiver] = {}
        self.nodes: frozenset[str] = frozenset()
        """Names of the programs among the receivers."""
        self.delay_ms = (0.0, 0.0)
        """Each message between two nodes takes a time between these. So they overtake each other."""
        self.loss = 0.0
        """Share of the messages between nodes that never come."""
        self.cut_off: frozenset[str] = frozenset()
        """These nodes and the others do not hear each other."""
        self.dead: set[str] = set()
        """Killed, and not yet told again who they are. They hear nothing else."""
        self._requests = 0
        self._allowed: dict[str, tuple[float, float]] = {}
        """Messages that a node may send, and for which time it was counted, see `_allowance`."""
        self.sent: deque[Sent] = deque()
        self._kept_bytes = 0
        self._on_way_bytes = 0

    def take(self, src: str, line: bytes) -> None:
        """A program has written a line.

        Raises:
            Misbehaved: it is no message, or one to nobody.
        """
        try:
            message = _read(line)
            msgspec.convert(message.body, Body)
        except (msgspec.DecodeError, RecursionError) as error:
            raise Misbehaved(
                f"{src} has written a line that is no message: {quoted(line)} ({error}). Only messages may stand on "
                "standard output; write all else to standard error"
            ) from None
        for name in (message.src, message.dest):  # a node may pass on what a client said, as that client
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
        """What a node could have sent since the beginning."""
        return self._requests * MESSAGES_PER_REQUEST + self._now_ns() / 1e9 * MESSAGES_PER_S

    def send(self, src: str, dest: str, body: dict[str, Any]) -> None:
        """Something of ours speaks: a client or a service."""
        self._requests += CLIENT.fullmatch(src) is not None
        message = Message(src, dest, body)
        self._carry(src, message, msgspec.json.encode(message))

    def _carry(self, src: str, message: Message, line: bytes) -> None:
        """Bring it from `src` to where it goes; or not."""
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
        """The node that has said most to the others lately: the leader, if there is one."""
        counts = dict.fromkeys(self.nodes, 0)
        for one in list(self.sent)[-2000:]:
            if one.src in counts and one.dest in counts:
                counts[one.src] += 1
        return max(counts, key=lambda node: (node not in self.dead, counts[node]))


def way_of(value: Any, sent: Iterable[Sent]) -> Iterator[Sent]:
    """How a value went from node to node, and to services: the first message with it from each to each other, and one
    that was lost before it. What clients hear is left out."""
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
    """A line as a sentence quotes it."""
    text = visible(line[: 4 * LINE_SHOWN].decode(errors="replace").strip())
    return text if len(text) <= LINE_SHOWN else f"{text[: LINE_SHOWN - 1]}…"
