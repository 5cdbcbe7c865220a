"""Latency samples and summary statistics."""

import statistics
from collections.abc import Sequence
from typing import NamedTuple


def percentile(values: Sequence[float], percent: float) -> float:
    """Return the nearest-rank percentile: the smallest value that at least `percent` of the values do not exceed."""
    ranked = sorted(values)
    rank = -(-len(ranked) * percent // 100)  # Ceiling division.
    return ranked[max(int(rank) - 1, 0)]


class Sample(NamedTuple):
    """The client-side results of one closed-loop run."""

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


class Figure(NamedTuple):
    """A median and its spread."""

    median: float
    half: float
    """Half the difference between the maximum and the minimum."""

    def __str__(self) -> str:
        if not self.half:
            return number(self.median)
        return f"{number(self.median)} ±{number(self.half, like=self.median)}"


def figure(values: Sequence[float]) -> Figure:
    """Summarize repeated measurements as their median and half their range."""
    return Figure(statistics.median(values), (max(values) - min(values)) / 2)


def number(value: float, like: float | None = None) -> str:
    """Format `value` with 0 to 2 decimals, depending on its magnitude or on that of `reference`."""
    size = abs(value if like is None else like)
    digits = 0 if size >= 100 else 1 if size >= 10 else 2
    return f"{value:,.{digits}f}"
