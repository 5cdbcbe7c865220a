"""Round-trip time statistics and availability gaps. All input times are integer nanoseconds."""

import statistics
from collections.abc import Iterable, Sequence

import msgspec

PERCENTILE_METHOD = "nearest rank: the smallest observed value that at least 99% of the values do not exceed"
DEVIATION_METHOD = "sample (n-1)"


class Summary(msgspec.Struct, frozen=True):
    """Round-trip time statistics in nanoseconds. All fields are zero if there are no samples."""

    count: int
    mean: float
    minimum: int
    maximum: int
    median: float
    """The middle value, or the mean of the two middle values."""
    deviation: float
    """The sample (n-1) standard deviation, or 0 for a single value."""
    percentile_99: int
    """The 99th percentile by the nearest-rank method."""


def summarize(values: Iterable[int]) -> Summary:
    """Compute summary statistics."""
    ordered = sorted(values)
    if not ordered:
        return Summary(0, 0.0, 0, 0, 0.0, 0.0, 0)
    return Summary(
        count=len(ordered),
        mean=statistics.fmean(ordered),
        minimum=ordered[0],
        maximum=ordered[-1],
        median=float(statistics.median(ordered)),
        deviation=statistics.stdev(ordered) if len(ordered) > 1 else 0.0,
        percentile_99=percentile(ordered, 99),
    )


def percentile(ordered: Sequence[int], percent: int) -> int:
    """Return the nearest-rank percentile of a sorted, non-empty sequence, for 0 < percent <= 100."""
    assert ordered
    assert 0 < percent <= 100
    return ordered[-(-percent * len(ordered) // 100) - 1]


class GapMeter:
    """A tracker for the longest time that a client waited without receiving a result.

    A gap starts at a result, or when an idle client sends a request, and ends at the next result. A failed request does
    not end it.
    """

    __slots__ = ("_is_waiting", "_since_ns", "last_ns", "longest_end_ns", "longest_ns", "longest_sent_ns")

    def __init__(self) -> None:
        self.longest_ns = 0
        self.last_ns = 0
        """The length of the latest gap, which is still open if the latest request failed."""
        self.longest_end_ns = 0
        """The time at which the longest gap ended."""
        self.longest_sent_ns = 0
        """The last send time of the request whose result ended the longest gap, or 0 if no result ended it."""
        self._is_waiting = False
        self._since_ns = 0

    def start_waiting(self, now_ns: int) -> None:
        """Start a gap when an idle client sends a request."""
        if not self._is_waiting:
            self._is_waiting = True
            self._since_ns = now_ns

    def on_reply(self, now_ns: int, sent_ns: int = 0) -> None:
        """End the current gap with the result of a request last sent at `sent_ns`, and start the next gap."""
        gap_ns = self.last_ns = now_ns - self._since_ns
        if gap_ns > self.longest_ns:
            self.longest_ns = gap_ns
            self.longest_end_ns = now_ns
            self.longest_sent_ns = sent_ns
        self._since_ns = now_ns

    def on_failure(self, now_ns: int) -> None:
        """Record the length of the current gap so far, without ending it."""
        since_ns = self._since_ns
        self.on_reply(now_ns)
        self._since_ns = since_ns

    def end(self) -> None:
        """Mark the client as idle after its last pending request returns a result."""
        self._is_waiting = False

    def waiting_ns(self, now_ns: int) -> int:
        """Return the length of the current gap, or 0 if the client is idle."""
        return now_ns - self._since_ns if self._is_waiting else 0


def overlap_ns(start_ns: int, stop_ns: int, spans: Iterable[tuple[int, int]]) -> int:
    """Return how much of [start_ns, stop_ns) is covered by the union of the (start, stop) intervals in `spans`."""
    covered = 0
    cursor = start_ns
    for span_start, span_stop in sorted(spans):
        first = max(span_start, cursor)
        last = min(span_stop, stop_ns)
        if first < last:
            covered += last - first
            cursor = last
    return covered
