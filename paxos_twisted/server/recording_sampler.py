"""What is kept of a busy second: how leaders change, who waits long, and a little of the steady stream."""

from bisect import bisect_left
from collections.abc import Sequence
from itertools import pairwise
from typing import Any, Final

ROWS_ALL: Final = 250
"""So few messages are all kept: those of an idle cluster, or of one with a few calls a second."""

ROWS_LAST: Final = 60
"""Of more, the last ones. All nodes end a second at the same time, so they keep the same commands."""

ROWS_NEAR: Final = 120
"""Messages before and after a turn."""

ROWS_MAX: Final = 1_000
"""Messages of one reel, and calls. So many take some 3 ms."""

SLOW_NS: Final = 50_000_000
"""A call that was noted, and takes so long, is always kept."""

Gap = tuple[int, int]
"""From when to when messages are left out."""

Noted = tuple[int, int, int, int | None]
"""(time, client, seq, slot), see `Reel.calls`."""


def some_messages(rows: Sequence[Any], start_ns: int, turns: Sequence[int]) -> tuple[list[Any], list[Gap]]:
    """The rows to keep, and the gaps between them. Rows begin with their time. `turns`: times of rare events."""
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
    """Without the quick calls that begin in a gap. A call goes or stays with its answer: else it would seem to wait."""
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
        is_here = asked and asked[-1][2] == seq  # else it was asked in the second before
        if not is_here or time_ns - asked[0][0] >= SLOW_NS or not any(a < asked[0][0] < b for a, b in gaps):
            kept += (*asked, row)
    kept += (row for waiting in unanswered.values() for row in waiting)
    return sorted(kept, key=lambda row: row[0])[-ROWS_MAX:]
