"""Downsampling of flight recorder data, which keeps leader changes, slow calls and some regular traffic."""

from bisect import bisect_left
from collections.abc import Sequence
from itertools import pairwise
from typing import Any, Final

SAMPLING_THRESHOLD_ROWS: Final = 250
"""Number of messages up to which all are kept, which covers an idle or lightly loaded cluster."""

TAIL_ROWS: Final = 60
"""Number of final messages to keep. All nodes sample at the same instant, so they keep the same commands."""

CONTEXT_ROWS: Final = 120
"""Number of messages to keep on each side of a rare event."""

ROWS_MAX: Final = 1_000
"""Maximum number of messages, and of calls, in a sample. Serializing this many takes about 3 ms."""

SLOW_CALL_NS: Final = 50_000_000
"""Latency at which a recorded call is always kept."""

Gap = tuple[int, int]
"""The (start, end) times of an interval whose messages were omitted."""

CallRow = tuple[int, int, int, int | None]
"""A (time_ns, client, seq, slot) tuple. The slot is None for a request and set for a reply."""


def sample_messages(rows: Sequence[Any], start_ns: int, rare_event_times: Sequence[int]) -> tuple[list[Any], list[Gap]]:
    """Select the messages to keep, and return them with the gaps between them.

    Args:
        rows: Tuples in chronological order, each starting with its time in nanoseconds.
        start_ns: The start of the sampled interval.
        rare_event_times: The times around which to keep `CONTEXT_ROWS` messages.
    """
    if len(rows) <= SAMPLING_THRESHOLD_ROWS:
        return list(rows), []
    ranges = [(len(rows) - TAIL_ROWS, len(rows))]
    for event_ns in rare_event_times:
        index = bisect_left(rows, (event_ns,))
        ranges.append((max(index - CONTEXT_ROWS, 0), min(index + CONTEXT_ROWS, len(rows))))
    selected: list[int] = []
    for first, stop in sorted(ranges):
        selected += range(max(first, selected[-1] + 1) if selected else first, stop)
    del selected[ROWS_MAX - TAIL_ROWS : -TAIL_ROWS]
    gaps = [
        (start_ns if previous < 0 else rows[previous][0], rows[current][0])
        for previous, current in pairwise([-1, *selected])
        if current > previous + 1
    ]
    return [rows[index] for index in selected], gaps


def sample_calls(rows: Sequence[CallRow], gaps: Sequence[Gap]) -> list[CallRow]:
    """Drop the fast calls that start in a gap.

    A request and its reply are kept or dropped together. Otherwise the request would appear to be pending.
    """
    if not gaps:
        return list(rows[-ROWS_MAX:])
    selected: list[CallRow] = []
    pending_by_client: dict[int, list[CallRow]] = {}
    for row in rows:
        time_ns, client, seq, slot = row
        if slot is None:
            pending_by_client.setdefault(client, []).append(row)
            continue
        pending = pending_by_client.get(client, ())
        requests = [request for request in pending if request[2] <= seq]
        pending_by_client[client] = [request for request in pending if request[2] > seq]
        has_request = requests and requests[-1][2] == seq  # Otherwise the request is in the previous sample.
        if (
            not has_request
            or time_ns - requests[0][0] >= SLOW_CALL_NS
            or not any(gap_start < requests[0][0] < gap_end for gap_start, gap_end in gaps)
        ):
            selected += (*requests, row)
    selected += (row for pending in pending_by_client.values() for row in pending)
    return sorted(selected, key=lambda row: row[0])[-ROWS_MAX:]
