"""Faults that are injected during a membership change, upgrade or backup."""

from collections.abc import Sequence
from random import Random
from typing import Final, NamedTuple

from paxos_twisted.admin.consistency_check import CheckResult, Verdict
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.harness.faults import CLOCK_SKEW, DISK_FULL, KILL, PARTITION, PAUSE, STOP, Fault

WEIGHTS: Final = {KILL: 5, STOP: 1, PAUSE: 2, PARTITION: 2, DISK_FULL: 2, CLOCK_SKEW: 1}
"""Selection weights by fault kind.

All of these faults are transient and preserve data, so they may target any node, even one that a quorum depends on.
"""

DURATION_RANGE_S: Final = (0.05, 2.5)


class OverlappingFault(NamedTuple):
    """A fault that is scheduled relative to the start of an admin command."""

    fault: Fault
    delay_s: float
    """Time from the start of the command until the injection."""
    duration_s: float


class OverlapScheduler:
    """A source of random faults for a given fraction of admin commands."""

    def __init__(self, fraction: float = 0.0, seed: int = 0) -> None:
        self.injected = 0
        self.retried = 0
        """Number of commands that failed during a fault and were retried."""
        self.failed = 0
        """Number of commands that still failed after the fault was healed."""
        self._fraction = fraction
        # A separate generator keeps the main fault sequence independent of `fraction`.
        self._rng = Random(f"mishaps {seed}")
        self._fastest_s: dict[str, float] = {}

    def choose(self, command: str, nodes: Sequence[NodeId]) -> OverlappingFault | None:
        """Choose a fault to inject into one of `nodes` during `command`, or return None for no fault."""
        rng = self._rng
        if rng.random() >= self._fraction:
            return None
        self.injected += 1
        (kind,) = rng.choices(list(WEIGHTS), list(WEIGHTS.values()))
        # The first third of a command's run time is interpreter startup.
        delay_s = rng.uniform(1 / 3, 1) * self._fastest_s.get(command, 1.0)
        return OverlappingFault(Fault(kind, (rng.choice(nodes),)), delay_s, rng.uniform(*DURATION_RANGE_S))

    def on_done(self, command: str, elapsed_s: float) -> None:
        """Record a command's duration, so that later faults are injected before it finishes."""
        self._fastest_s[command] = min(elapsed_s, self._fastest_s.get(command, elapsed_s))

    def checks(self) -> list[CheckResult]:
        """Check that every command that overlapped with a fault succeeded, at the latest when it was retried."""
        name = "admin commands succeed despite concurrent faults"
        detail = f"{self.injected} overlapped with a fault, {self.retried} retried"
        return [CheckResult(name, Verdict.VIOLATION if self.failed else Verdict.OK, detail)] if self.injected else []
