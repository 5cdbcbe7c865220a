"""Whether a node is where the others are. The same for all engines.

A node is ready when a majority (itself included) has said how far it is, and all that they had a second ago is here:

    others   ───── 70 ───────── 90 ───────────── 120 ──────>     1. they say 70, and we have 10: 70 is the mark
    here     10 ─────────> 70 ────────> 90 ──────────────>       2. we have 70: so we are where they were at 1.
                  ready: that was less than READY_LAG_MS ago     3. the next mark is what they say now, 90
"""

from collections.abc import Collection

from paxos_twisted.common.types import Slot

READY_LAG_MS = 1000
"""A node that is further behind than this is not ready. Measured in time, as a busy cluster decides a hundred thousand
commands in a second, and an idle one none."""

Progress = tuple[Slot, ...]
"""How far a node is: the last slot, or the last one of each column where there are several."""


class Readiness:
    """Compares this node with what its connected peers have said. Times are engine time, in milliseconds."""

    def __init__(self) -> None:
        self.lack = "this node has just started"
        """Why this node is not where the others are, as a part of a sentence; empty: it is."""
        self._level_ms: int | None = None  # all that the others had at this moment is here
        self._mark: Progress = ()  # what they had …
        self._marked_ms = 0  # … at this moment, and was not here then

    def look(self, own: Progress, told: Collection[Progress], needed: int, now_ms: int) -> None:
        """Compare. `told`: what each of the connected peers has said last; `needed`: so many must have."""
        if len(told) < needed:
            self._level_ms, self._mark = None, ()
            self.lack = (
                f"{len(told)} other nodes have said how far they are, and this node needs to hear it from {needed}"
            )
            return
        newest = tuple(map(max, own, *told)) if told else own
        if own == newest:
            self._level_ms, self._mark = now_ms, ()
        elif not self._mark:
            self._mark, self._marked_ms = newest, now_ms
        elif all(have >= wanted for have, wanted in zip(own, self._mark, strict=True)):
            self._level_ms = self._marked_ms
            self._mark, self._marked_ms = newest, now_ms
        if self._level_ms is not None and now_ms - self._level_ms <= READY_LAG_MS:
            self.lack = ""
        else:
            self.lack = (
                f"this node lacks {sum(newest) - sum(own)} of the {sum(newest) + len(newest)} slots that others have"
            )
