"""Start times and durations of the phases of a failover, as observed by one node.

The phases are::

    detect        the leader is unresponsive or disconnected, but not yet suspected
    elect         the leader is suspected, and candidates run a pre-vote
    phase1        the candidate collects promises from a quorum
    fill          the new leader reproposes the slots recovered in phase 1
    first_commit  the first client command is being decided

A node that loses the election stops timing and keeps the values that it has recorded so far.
"""

from collections.abc import Callable
from typing import Final

from paxos_twisted.observability.metrics.catalog import Metrics

DETECT: Final = "detect"
ELECT: Final = "elect"
PHASE1: Final = "phase1"
FILL: Final = "fill"
FIRST_COMMIT: Final = "first_commit"

NS_PER_SECOND: Final = 1_000_000_000


class FailoverTimer:
    """Timer behind `paxos_failover_phase_seconds` and `paxos_failover_phase_start_timestamp_seconds`.

    Args:
        metrics: The metrics to update.
        now: Returns monotonic time in seconds.
        wall_ns: Returns Unix time in nanoseconds.
    """

    def __init__(self, metrics: Metrics, now: Callable[[], float], wall_ns: Callable[[], int]) -> None:
        self.current = ""
        """The current phase, or "" if no failover is in progress."""
        self._metrics = metrics
        self._now = now
        self._wall_ns = wall_ns
        self._phase_started_at = 0.0
        self._wall_offset_s = 0.0  # Wall clock minus monotonic clock at the start of the failover.

    def begin(self, phase: str, ago_s: float = 0.0) -> None:
        """End the current phase and start `phase`, backdated by `ago_s` seconds.

        A phase that repeats within a failover, as after a failed campaign, keeps its first start time and accumulates
        its durations.
        """
        metrics = self._metrics
        if not self.current:  # A new failover: reset the values of the previous one.
            for name in metrics.failover_phase:
                metrics.failover_phase[name] = metrics.failover_phase_start[name] = 0.0
            self._wall_offset_s = self._wall_ns() / NS_PER_SECOND - self._now()
        self.end(ago_s)
        self.current = phase
        self._phase_started_at = self._now() - ago_s
        if not metrics.failover_phase_start[phase]:
            metrics.failover_phase_start[phase] = self._wall_offset_s + self._phase_started_at

    def end(self, ago_s: float = 0.0, max_duration_s: float = float("inf")) -> None:
        """End the current phase without starting another.

        Args:
            ago_s: Seconds by which to backdate the end.
            max_duration_s: Upper bound on the recorded duration. This keeps the idle time of a new leader with no
                clients out of the first-commit phase.
        """
        if self.current:
            duration_s = min(max(self._now() - ago_s - self._phase_started_at, 0.0), max_duration_s)
            self._metrics.failover_phase[self.current] += duration_s
        self.current = ""
