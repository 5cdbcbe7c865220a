"""Latency samples and summary statistics."""

import statistics
from collections.abc import Sequence
from typing import Final, NamedTuple

TREND_WINDOW: Final = 3
LEVEL_GROWTH_MAX: Final = 1.02


def percentile(values: Sequence[float], percent: float) -> float:
    """Return the nearest-rank percentile: the smallest value that at least `percent` of the values do not exceed."""
    ordered = sorted(values)
    rank = -(-len(ordered) * percent // 100)  # Ceiling division.
    return ordered[max(int(rank) - 1, 0)]


class Sample(NamedTuple):
    """The client-side results of one run."""

    commands: int
    seconds: float
    rtts_s: Sequence[float]
    """Round-trip time of each request, in reply order."""

    @property
    def throughput(self) -> float:
        """Commands per second."""
        return self.commands / self.seconds

    def percentile_ms(self, percent: float) -> float:
        """Return a percentile of the round-trip times, in milliseconds."""
        return percentile(self.rtts_s, percent) * 1e3


class Summary(NamedTuple):
    """A median and its spread."""

    median: float
    half_range: float
    """Half the difference between the maximum and the minimum."""

    def __str__(self) -> str:
        if not self.half_range:
            return format_number(self.median)
        return f"{format_number(self.median)} ±{format_number(self.half_range, reference=self.median)}"


def summarize(values: Sequence[float]) -> Summary:
    """Summarize repeated measurements as their median and half their range."""
    return Summary(statistics.median(values), (max(values) - min(values)) / 2)


def has_leveled_off(rates: Sequence[float]) -> bool:
    """Return whether the best of the latest rates is barely above the best before them. Noise only lowers a rate."""
    earlier, latest = rates[:-TREND_WINDOW], rates[-TREND_WINDOW:]
    return len(earlier) >= TREND_WINDOW and max(latest) <= LEVEL_GROWTH_MAX * max(earlier)


def format_number(value: float, reference: float | None = None) -> str:
    """Format `value` with 0 to 2 decimals, depending on its magnitude or on that of `reference`."""
    magnitude = abs(value if reference is None else reference)
    decimals = 0 if magnitude >= 100 else 1 if magnitude >= 10 else 2
    return f"{value:,.{decimals}f}"
