"""Downsampling of flight recorder data, which keeps leader changes, slow calls and some regular traffic."""

from bisect import bisect_left
from collections.abc import Sequence
from itertools import pairwise
from typing import Any, Final

ROWS_ALL: Final = 250
"""Number of messages up to which all are kept, which covers an idle or lightly loaded cluster."""

ROWS_LAST: Final = 60
"""Number of final messages to keep. All nodes sample at the same instant, so they keep the same commands."""

ROWS_NEAR: Final = 120
"""Number of messages to keep on each side of a rare event."""

ROWS_MAX: Final = 1_000
"""Maximum number of messages, and of calls, in a sample. Serializing this many takes about 3 ms."""

SLOW_NS: Final = 50_000_000
"""Latency at which a recorded call is always kept."""

Gap = tuple[int, int]
"""The (start, end) times of an interval whose messages were omitted."""

Noted = tuple[int, int, int, int | None]
"""A (time_ns, client, seq, slot) tuple. The slot is None for a request and set for a reply."""


def some_messages(rows: Sequence[Any], start_ns: int, turns: Sequence[int]) -> tuple[list[Any], list[Gap]]:
    """Select the messages to keep, and return them with the gaps between them.

    Args:
        rows: Tuples in chronological order, each starting with its time in nanoseconds.
        start_ns: The start of the sampled interval.
        rare_event_times: The times around which to keep `CONTEXT_ROWS` messages.
    """
    if len(rows) <= ROWS_ALL:
        return list(rows), []
    ranges = [(len(rows) - ROWS_LAST, len(rows))]
    for turn_ns in turns:
        at = bisect_left(rows, (turn_ns,))
        ranges.append((max(at - ROWS_NEAR, 0), min(at + ROWS_NEAR, len(rows))))
    kept: list[int] = []
    for first, stop in sorted(ranges):
        kept += range(max(first, kept[-1] + 1) if kept else first, stop)
    del kept[ROWS_MAX - ROWS_LAST : -ROWS_LAST]
    gaps = [
        (start_ns if one < 0 else rows[one][0], rows[two][0]) for one, two in pairwise([-1, *kept]) if two > one + 1
    ]
    return [rows[at] for at in kept], gaps


def some_calls(rows: Sequence[Noted], gaps: Sequence[Gap]) -> list[Noted]:
    """Drop the fast calls that start in a gap.

    A request and its reply are kept or dropped together. Otherwise the request would appear to be pending.
    """
    if not gaps:
        return list(rows[-ROWS_MAX:])
    kept: list[Noted] = []
    unanswered: dict[int, list[Noted]] = {}
    for row in rows:
        time_ns, client, seq, slot = row
        if slot is None:
            unanswered.setdefault(client, []).append(row)
            continue
        waiting = unanswered.get(client, ())
        asked = [one for one in waiting if one[2] <= seq]
        unanswered[client] = [one for one in waiting if one[2] > seq]
        is_here = asked and asked[-1][2] == seq  # Otherwise the request is in the previous sample.
        if not is_here or time_ns - asked[0][0] >= SLOW_NS or not any(a < asked[0][0] < b for a, b in gaps):
            kept += (*asked, row)
    kept += (row for waiting in unanswered.values() for row in waiting)
    return sorted(kept, key=lambda row: row[0])[-ROWS_MAX:]
