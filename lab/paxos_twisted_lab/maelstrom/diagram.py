"""Terminal rendering of a counterexample: a timeline of the conflicting requests, and a message trace."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

import msgspec
from rich.text import Text

from paxos_twisted.cli.watch import NODE_COLORS
from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted_lab.maelstrom.history import Call, InvalidHistoryError, describe_body, format_values
from paxos_twisted_lab.maelstrom.network import SentMessage, trace_value
from paxos_twisted_lab.maelstrom.services import KEY_DOES_NOT_EXIST, PRECONDITION_FAILED, SERVICES

CALLS_SHOWN: Final = 8
MESSAGES_SHOWN: Final = 16
MESSAGE_CHARS_MAX: Final = 70
"""Maximum number of characters to show per message."""

NOTABLE_DELAY_MS: Final = 0.5
"""Minimum delivery delay for which the trace shows a message's arrival time."""

ERROR_DESCRIPTIONS: Final = {KEY_DOES_NOT_EXIST: ": no such key", PRECONDITION_FAILED: ": value does not match"}
"""Descriptions of the error codes that are valid results."""

COLUMNS_PER_EVENT: Final = 3
"""Number of columns between consecutive events in the timeline."""


class TraceEntry(msgspec.Struct):
    """A message, formatted for the trace."""

    ms: float
    src: str
    dest: str
    type: str
    text: str
    delivered_ms: float | None = None
    """Delivery time, or None if the message was not delivered or its delivery was not tracked."""
    drop_reason: str = ""
    """The reason the message was dropped, or "" if it was not."""


def build_trace(counterexample: InvalidHistoryError, sent: Iterable[SentMessage]) -> list[TraceEntry]:
    """Collect the messages that involve the counterexample's values, with times relative to its first request.

    If it has no values to follow, collect the nodes' exchanges with services during its requests.
    """
    if not counterexample.calls:
        return []
    start_ns = min(call.start_ns for call in counterexample.calls)
    end_ns = max(call.end_ns or call.start_ns for call in counterexample.calls)
    entries = []
    for call in counterexample.calls:
        client = f"c{call.client}"
        entries.append(_make_entry(call.start_ns - start_ns, client, call.node, call.body))
        if call.end_ns is not None and call.reply is not None:
            entries.append(_make_entry(call.end_ns - start_ns, call.replied_by, client, call.reply))
    in_window = [message for message in sent if start_ns <= message.time_ns <= end_ns]
    if counterexample.values:
        messages = [message for value in counterexample.values for message in trace_value(value, in_window)]
    else:
        messages = [message for call in counterexample.calls for message in _trace_services(call, in_window)]
    for message in messages:
        entry = _make_entry(message.time_ns - start_ns, message.src, message.dest, message.body)
        entry.drop_reason = message.drop_reason
        if message.delivered_ns is not None:
            entry.delivered_ms = round((message.delivered_ns - start_ns) / 1e6, 1)
        if entry not in entries:
            entries.append(entry)
    return sorted(entries, key=lambda entry: entry.ms)


def _trace_services(call: Call, sent: Iterable[SentMessage]) -> list[SentMessage]:
    """Return the last messages between a request's node and the services before the reply."""
    links = [{call.node, service} for service in SERVICES]
    during = (message for message in sent if call.start_ns <= message.time_ns <= (call.end_ns or call.start_ns))
    return [message for message in during if {message.src, message.dest} in links][-MESSAGES_SHOWN:]


def _make_entry(time_ns: int, src: str, dest: str, body: dict[str, Any]) -> TraceEntry:
    return TraceEntry(
        round(time_ns / 1e6, 1), src, dest, truncate(str(body.get("type", ""))), truncate(describe_body(body))
    )


def render_counterexample(counterexample: InvalidHistoryError, entries: Sequence[TraceEntry]) -> Iterator[Text]:
    """Render the request timeline, followed by the message trace."""
    yield from _render_bars(counterexample.calls[-CALLS_SHOWN:])
    yield Text()
    if len(entries) > MESSAGES_SHOWN:
        yield Text(f"{len(entries) - MESSAGES_SHOWN} earlier messages omitted", "dim")
    width = max(len(f"{entry.src} → {entry.dest}") for entry in entries) + 2
    for entry in entries[-MESSAGES_SHOWN:]:
        style = _node_style(entry.src) if entry.src.startswith("n") else _node_style(entry.dest)
        text = Text.assemble(
            (f"{entry.ms:7.1f} ms  ", "dim"),
            (f"{entry.src} → {entry.dest}".ljust(width), f"bold {style}"),
            (entry.type, style),
        )
        text.append(f": {entry.text}" if entry.text else "")
        if entry.delivered_ms is not None and entry.delivered_ms - entry.ms >= NOTABLE_DELAY_MS:
            text.append(f"  delivered at {entry.delivered_ms} ms", "dim")
        yield text.append(f"  ✗ {entry.drop_reason}" if entry.drop_reason else "", "bold red")


def _render_bars(calls: Sequence[Call]) -> Iterator[Text]:
    """Render one bar per request, from invocation to reply. The bars show event order and are not to scale."""
    calls = sorted(calls, key=lambda call: call.start_ns)
    timestamps = sorted(
        {timestamp for call in calls for timestamp in (call.start_ns, call.end_ns) if timestamp is not None}
    )
    labels = [format_request(call) for call in calls]
    width = max(map(len, labels), default=0) + 2
    for call, label in zip(calls, labels, strict=True):
        begin = timestamps.index(call.start_ns) * COLUMNS_PER_EVENT
        end = (len(timestamps) if call.end_ns is None else timestamps.index(call.end_ns)) * COLUMNS_PER_EVENT
        bar = "├" + "─" * (end - begin - 1) + ("→" if call.end_ns is None else "┤")
        style = _node_style(call.node)
        yield Text.assemble(
            (label.ljust(width + begin), style), (bar, f"bold {style}"), (f" {format_reply(call)}", "bold")
        )


def format_request(call: Call) -> str:
    """Format a request with its client and node."""
    return f"c{call.client} at {call.node}: {truncate(f'{call.kind} {format_values(call.body)}')}"


def format_reply(call: Call) -> str:
    """Format the reply to a request."""
    if call.reply is None:
        return "no reply"
    if call.code is not None:
        return f"error {call.code}" + ERROR_DESCRIPTIONS.get(call.code, "")
    return truncate(format_values(call.reply)) or "ok"


def truncate(text: str, length: int = MESSAGE_CHARS_MAX) -> str:
    """Escape control characters in untrusted text, and truncate it to `length` characters."""
    text = escape_control_chars(text.strip())
    return text if len(text) <= length else f"{text[: length - 1]}…"


def _node_style(node: str) -> str:
    return NODE_COLORS[int(node[1:]) % len(NODE_COLORS)] if node[1:].isdecimal() else "white"
