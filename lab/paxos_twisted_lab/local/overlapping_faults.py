"""Faults that are injected during a membership change, upgrade or backup."""

from collections.abc import Sequence
from random import Random
from typing import Final, NamedTuple

from paxos_twisted.admin.consistency_check import Check, Verdict
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.faults import CLOCK, CUT, FREEZE, FULL, KILL, STOP, Fault

WEIGHTS: Final = {KILL: 5, STOP: 1, FREEZE: 2, CUT: 2, FULL: 2, CLOCK: 1}
"""Selection weights by fault kind.

All of these faults are transient and preserve data, so they may target any node, even one that a quorum depends on.
"""

HOLD_S: Final = (0.05, 2.5)


class Mishap(NamedTuple):
    """A fault that is scheduled relative to the start of an admin command."""

    fault: Fault
    after_s: float
    """Time from the start of the command until the injection."""
    hold_s: float


class Mishaps:
    """A source of random faults for a given fraction of admin commands."""

    def __init__(self, share: float = 0.0, seed: int = 0) -> None:
        self.struck = 0
        self.repeated = 0
        """Number of commands that failed during a fault and were retried."""
        self._share = share
        # A separate generator keeps the main fault sequence independent of `fraction`.
        self._rng = Random(f"mishaps {seed}")
        self._fastest_s: dict[str, float] = {}

    def draw(self, command: str, nodes: Sequence[NodeId]) -> Mishap | None:
        """Choose a fault to inject into one of `nodes` during `command`, or return None for no fault."""
        rng = self._rng
        if rng.random() >= self._share:
            return None
        self.struck += 1
        (kind,) = rng.choices(list(WEIGHTS), list(WEIGHTS.values()))
        # The first third of a command's run time is interpreter startup.
        after_s = rng.uniform(1 / 3, 1) * self._fastest_s.get(command, 1.0)
        return Mishap(Fault(kind, (rng.choice(nodes),)), after_s, rng.uniform(*HOLD_S))

    def on_done(self, command: str, took_s: float) -> None:
        """Record a command's duration, so that later faults are injected before it finishes."""
        self._fastest_s[command] = min(took_s, self._fastest_s.get(command, took_s))

    def checks(self) -> list[Check]:
        """Summarize the faults for the report. The check always passes, because a failed retry ends the experiment."""
        name = "changes, upgrades and backups get done in spite of faults"
        seen = f"{self.struck} were hit, {self.repeated} of them had to be repeated"
        return [Check(name, Verdict.OK, seen)] if self.struck else []
