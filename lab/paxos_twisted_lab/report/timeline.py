"""Text histograms of the replies around a fault."""

from collections.abc import Sequence
from typing import Final

import msgspec

BLOCKS: Final = " ▁▂▃▄▅▆▇█"
BUCKETS_MS: Final = (5, 10, 20, 50, 100, 200, 500, 1000)

ANSWERS_WANTED: Final = 4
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


def make_timeline(answers_ns: Sequence[int], event_ns: int, first_ms: float | None, width: int = 72) -> Timeline:
    """Bucket replies into columns, with the event one third of the way across.

    The bucket size is chosen so that the outage spans at most a sixth of the width and each column has several replies.

    Args:
        reply_times_ns: The reply times, in ascending order.
        event_ns: The time of the event.
        first_reply_ms: The time from the event to the first reply after recovery, or None if there was none.
        width: The number of columns.
    """
    third = width // 3
    span_ms = (answers_ns[-1] - answers_ns[0]) / 1e6 if answers_ns else 0.0
    wanted = ((first_ms or 0.0) * 6 / width, span_ms * ANSWERS_WANTED / max(1, len(answers_ns)))
    bucket_ms = next((size for size in BUCKETS_MS if size >= max(wanted)), BUCKETS_MS[-1])
    bucket_ns = bucket_ms * 1_000_000
    start_ns = event_ns - third * bucket_ns
    counts = [0] * width
    for time_ns in answers_ns:
        column = (time_ns - start_ns) // bucket_ns
        if 0 <= column < width:
            counts[column] += 1
    stop = width if first_ms is None else min(width, int((event_ns + first_ms * 1e6 - start_ns) // bucket_ns))
    start = stop
    while start > third and not counts[start - 1]:
        start -= 1
    return Timeline(bucket_ms, tuple(counts), third, (start, stop))


def bars(counts: Sequence[int], rows: int) -> list[str]:
    """Render counts as vertical bars that are `rows` lines tall, top line first. Only a zero count is blank."""
    top = max(counts, default=0) or 1
    heights = [0 if not count else max(1, round(count * rows * 8 / top)) for count in counts]
    return ["".join(BLOCKS[min(8, max(0, height - 8 * row))] for height in heights) for row in reversed(range(rows))]


def first_answer_ms(answers_ns: Sequence[int], kill_ns: int, leads_ns: int) -> float | None:
    """Return the time from the kill to the new leader's first reply, or None if there was none.

    Replies before `elected_ns` are ignored, because the old leader's last replies can arrive after the kill.
    """
    after = next((time_ns for time_ns in answers_ns if time_ns >= max(kill_ns, leads_ns)), None)
    return None if after is None else (after - kill_ns) / 1e6
