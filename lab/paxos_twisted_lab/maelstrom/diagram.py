"""Why answers are wrong: the requests that contradict each other, drawn in time, and the messages that led to them."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

import msgspec
from rich.text import Text

from paxos_twisted.cli.watch import COLOURS
from paxos_twisted.common.sanitize import visible
from paxos_twisted_lab.maelstrom.history import Call, Wrong, in_short, in_words
from paxos_twisted_lab.maelstrom.network import Sent, way_of
from paxos_twisted_lab.maelstrom.services import DIFFERENT, MISSING

CALLS_SHOWN: Final = 8
MESSAGES_SHOWN: Final = 16
WORDS_SHOWN: Final = 70
"""Letters of a message."""

WORTH_TELLING_MS: Final = 0.5
"""A message that took so long may have come too late."""

MEANING: Final = {MISSING: ": no such key", DIFFERENT: ": it holds something else"}
"""Of the errors that are answers."""

STEP: Final = 3
"""Letters between two moments of the drawing."""


class Line(msgspec.Struct):
    """A message, in words."""

    ms: float
    src: str
    dest: str
    type: str
    text: str
    came_ms: float | None = None
    """When it came; None: never, or nobody looked."""
    lost: str = ""
    """Why it never came."""


def story(proof: Wrong, sent: Iterable[Sent]) -> list[Line]:
    """What clients and nodes said to each other about the values in question. Time begins with the first request."""
    if not proof.calls:
        return []
    begun_ns = min(call.begun_ns for call in proof.calls)
    ended_ns = max(call.ended_ns or call.begun_ns for call in proof.calls)
    lines = []
    for call in proof.calls:
        client = f"c{call.client}"
        lines.append(_line(call.begun_ns - begun_ns, client, call.node, call.body))
        if call.ended_ns is not None and call.reply is not None:
            lines.append(_line(call.ended_ns - begun_ns, call.answered_by, client, call.reply))
    seen = [one for one in sent if begun_ns <= one.time_ns <= ended_ns]
    for value in proof.values:
        for one in way_of(value, seen):
            line = _line(one.time_ns - begun_ns, one.src, one.dest, one.body)
            line.lost = one.lost
            if one.came_ns is not None:
                line.came_ms = round((one.came_ns - begun_ns) / 1e6, 1)
            if line not in lines:
                lines.append(line)
    return sorted(lines, key=lambda line: line.ms)


def _line(time_ns: int, src: str, dest: str, body: dict[str, Any]) -> Line:
    return Line(round(time_ns / 1e6, 1), src, dest, cut(str(body.get("type", ""))), cut(in_words(body)))


def drawing(proof: Wrong, lines: Sequence[Line]) -> Iterator[Text]:
    """Both, for a terminal."""
    yield from _bars(proof.calls[-CALLS_SHOWN:])
    yield Text()
    if len(lines) > MESSAGES_SHOWN:
        yield Text(f"{len(lines) - MESSAGES_SHOWN} messages, and then:", "dim")
    width = max(len(f"{line.src} → {line.dest}") for line in lines) + 2
    for line in lines[-MESSAGES_SHOWN:]:
        style = _style(line.src) if line.src.startswith("n") else _style(line.dest)
        text = Text.assemble(
            (f"{line.ms:7.1f} ms  ", "dim"),
            (f"{line.src} → {line.dest}".ljust(width), f"bold {style}"),
            (line.type, style),
        )
        text.append(f": {line.text}" if line.text else "")
        if line.came_ms is not None and line.came_ms - line.ms >= WORTH_TELLING_MS:
            text.append(f"  comes at {line.came_ms} ms", "dim")
        yield text.append(f"  ✗ {line.lost}" if line.lost else "", "bold red")


def _bars(calls: Sequence[Call]) -> Iterator[Text]:
    """A row for each request, from its beginning to its answer. Only the order of these moments is true to life."""
    calls = sorted(calls, key=lambda call: call.begun_ns)
    moments = sorted({moment for call in calls for moment in (call.begun_ns, call.ended_ns) if moment is not None})
    labels = [asked(call) for call in calls]
    width = max(map(len, labels), default=0) + 2
    for call, label in zip(calls, labels, strict=True):
        begin = moments.index(call.begun_ns) * STEP
        end = (len(moments) if call.ended_ns is None else moments.index(call.ended_ns)) * STEP
        bar = "├" + "─" * (end - begin - 1) + ("→" if call.ended_ns is None else "┤")
        style = _style(call.node)
        yield Text.assemble((label.ljust(width + begin), style), (bar, f"bold {style}"), (f" {told(call)}", "bold"))


def asked(call: Call) -> str:
    """Who wants what."""
    return f"c{call.client} at {call.node}: {cut(f'{call.kind} {in_short(call.body)}')}"


def told(call: Call) -> str:
    """The answer."""
    if call.reply is None:
        return "no answer"
    if call.code is not None:
        return f"error {call.code}" + MEANING.get(call.code, "")
    return cut(in_short(call.reply)) or "done"


def cut(words: str, length: int = WORDS_SHOWN) -> str:
    """Words of others, on one line."""
    words = visible(words.strip())
    return words if len(words) <= length else f"{words[: length - 1]}…"


def _style(node: str) -> str:
    return COLOURS[(int(node[1:]) - 1) % len(COLOURS)] if node[1:].isdecimal() else "white"
