"""The statistics of an experiment's outages, which the checks, the terminal and every report format share.

A median is that of `statistics.median`, as in the latency statistics: the middle value, or the mean of the two middle
values.
"""

import statistics
from collections.abc import Sequence
from dataclasses import dataclass

from paxos_twisted.checker.failover.breakdown import PHASES, FailoverBreakdown


@dataclass(frozen=True)
class Spread:
    """The smallest value, the median and the largest value of some samples."""

    min: float
    median: float
    max: float

    @classmethod
    def from_samples(cls, samples: Sequence[float]) -> Spread:
        """Summarize at least one sample."""
        return cls(min(samples), statistics.median(samples), max(samples))


@dataclass(frozen=True)
class OutageFigures:
    """The outages of a group of faults."""

    fault: str
    """The name of the faults, or "total" for all of them."""
    count: int
    outage_ms: Spread | None
    """The outages that were measured, or None if there are none."""
    new_leaders: int


@dataclass(frozen=True)
class FailoverFigures:
    """The phases of the outages that contain a failover."""

    count: int
    phases_ms: dict[str, Spread]
    timeout_share: Spread
    """The fraction of each outage that was spent waiting for timers."""

    @classmethod
    def from_breakdowns(cls, breakdowns: Sequence[FailoverBreakdown]) -> FailoverFigures:
        """Summarize at least one failover."""
        durations = [breakdown.phases_ms for breakdown in breakdowns]
        return cls(
            count=len(breakdowns),
            phases_ms={phase: Spread.from_samples([phases_ms[phase] for phases_ms in durations]) for phase in PHASES},
            timeout_share=Spread.from_samples([breakdown.timer_share for breakdown in breakdowns]),
        )
