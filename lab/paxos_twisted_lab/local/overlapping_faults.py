"""Faults that fall into an operator's command: into a change of members, an upgrade or a backup."""

from collections.abc import Sequence
from random import Random
from typing import Final, NamedTuple

from paxos_twisted.admin.consistency_check import Check, Verdict
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.faults import CLOCK, CUT, FREEZE, FULL, KILL, STOP, Fault

WEIGHTS: Final = {KILL: 5, STOP: 1, FREEZE: 2, CUT: 2, FULL: 2, CLOCK: 1}
"""None of them loses a disk, and each ends by itself. So it may hit any node, even one without which no majority is
left: one that stays, leaves or learns."""

HOLD_S: Final = (0.05, 2.5)


class Mishap(NamedTuple):
    """A fault, and when it strikes."""

    fault: Fault
    after_s: float
    """Since the command began."""
    hold_s: float


class Mishaps:
    """Draws them, for this `share` of all commands, and counts them."""

    def __init__(self, share: float = 0.0, seed: int = 0) -> None:
        self.struck = 0
        self.repeated = 0
        """Commands that have failed under one, and were typed again."""
        self._share = share
        self._rng = Random(f"mishaps {seed}")  # the faults of a story stay the same, whatever the share
        self._fastest_s: dict[str, float] = {}

    def draw(self, command: str, nodes: Sequence[NodeId]) -> Mishap | None:
        """What happens to one of these nodes during a command, if anything."""
        rng = self._rng
        if rng.random() >= self._share:
            return None
        self.struck += 1
        (kind,) = rng.choices(list(WEIGHTS), list(WEIGHTS.values()))
        # In the first third of its time a program is only being loaded.
        after_s = rng.uniform(1 / 3, 1) * self._fastest_s.get(command, 1.0)
        return Mishap(Fault(kind, (rng.choice(nodes),)), after_s, rng.uniform(*HOLD_S))

    def on_done(self, command: str, took_s: float) -> None:
        """The next fault shall strike before such a command ends."""
        self._fastest_s[command] = min(took_s, self._fastest_s.get(command, took_s))

    def checks(self) -> list[Check]:
        """For the report. A command that had failed twice would have ended the story."""
        name = "changes, upgrades and backups get done in spite of faults"
        seen = f"{self.struck} were hit, {self.repeated} of them had to be repeated"
        return [Check(name, Verdict.OK, seen)] if self.struck else []
