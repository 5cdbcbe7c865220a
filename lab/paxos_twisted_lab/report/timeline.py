"""Text histograms of the replies around a fault."""

from collections.abc import Sequence
from typing import Final

import msgspec

BLOCKS: Final = " ▁▂▃▄▅▆▇█"
BUCKETS_MS: Final = (5, 10, 20, 50, 100, 200, 500, 1000)

REPLIES_PER_COLUMN_MIN: Final = 4
"""Minimum average number of replies per column. Fewer would make the chart noisy."""


class Timeline(msgspec.Struct, frozen=True):
    """Reply counts in columns of `bucket_ms` around an event."""

    bucket_ms: int
    counts: tuple[int, ...]
    event: int
    """Index of the column that contains the event."""
    gap: tuple[int, int]
    """The half-open range of empty columns that the event caused, which may itself be empty.

    It can start after the event, because replies that were already in flight still arrive.
    """


def make_timeline(
    reply_times_ns: Sequence[int], event_ns: int, first_reply_ms: float | None, width: int = 72
) -> Timeline:
    """Bucket replies into columns, with the event one third of the way across.

    The bucket size is chosen so that the outage spans at most a sixth of the width and each column has several replies.

    Args:
        reply_times_ns: The reply times, in ascending order.
        event_ns: The time of the event.
        first_reply_ms: The time from the event to the first reply after recovery, or None if there was none.
        width: The number of columns.
    """
    event_column = width // 3
    span_ms = (reply_times_ns[-1] - reply_times_ns[0]) / 1e6 if reply_times_ns else 0.0
    lower_bounds = ((first_reply_ms or 0.0) * 6 / width, span_ms * REPLIES_PER_COLUMN_MIN / max(1, len(reply_times_ns)))
    bucket_ms = next((size for size in BUCKETS_MS if size >= max(lower_bounds)), BUCKETS_MS[-1])
    bucket_ns = bucket_ms * 1_000_000
    start_ns = event_ns - event_column * bucket_ns
    counts = [0] * width
    for time_ns in reply_times_ns:
        column = (time_ns - start_ns) // bucket_ns
        if 0 <= column < width:
            counts[column] += 1
    stop = (
        width if first_reply_ms is None else min(width, int((event_ns + first_reply_ms * 1e6 - start_ns) // bucket_ns))
    )
    start = stop
    while start > event_column and not counts[start - 1]:
        start -= 1
    return Timeline(bucket_ms, tuple(counts), event_column, (start, stop))


def render_bars(counts: Sequence[int], rows: int) -> list[str]:
    """Render counts as vertical bars that are `rows` lines tall, top line first. Only a zero count is blank."""
    peak = max(counts, default=0) or 1
    heights = [0 if not count else max(1, round(count * rows * 8 / peak)) for count in counts]
    return ["".join(BLOCKS[min(8, max(0, height - 8 * row))] for height in heights) for row in reversed(range(rows))]


def find_first_reply_ms(reply_times_ns: Sequence[int], kill_ns: int, elected_ns: int) -> float | None:
    """Return the time from the kill to the new leader's first reply, or None if there was none.

    Replies before `elected_ns` are ignored, because the old leader's last replies can arrive after the kill.
    """
    reply_ns = next((time_ns for time_ns in reply_times_ns if time_ns >= max(kill_ns, elected_ns)), None)
    return None if reply_ns is None else (reply_ns - kill_ns) / 1e6
