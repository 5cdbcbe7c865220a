"""What date it is, as most nodes believe. `paxos_twisted.replica.proposer_time` writes it into the log, where it stays.

A clock on the wall may be wrong, and somebody may set it while we run. So a node believes its own for as long as it
agrees with the monotonic clock, and what it believes is one voice among those of all nodes: the one in the middle
counts. A single clock, or all of them for a moment, may be a year ahead: no stamp is.
"""

from collections.abc import Callable, Collection
from typing import Final

from paxos_twisted.common.types import NodeId

STEP_MS: Final = 1000
"""A clock on the wall that moves by less against the monotonic one is followed: it is being corrected."""

SETTLED_MS: Final = 60_000
"""After a larger step it is believed again once it has gone on evenly for so long, or at once when the others agree."""

PATIENCE_MS: Final = 5000
"""Whoever has started waits for so long, at most, until others have said what date it is, before it writes it down."""


class AgreedTime:
    """The date at one node.

    Args:
        wall_ms: the clock on the wall, Unix milliseconds.
        monotonic_ms: a clock that nobody can set.
        members: how many nodes there are.
    """

    def __init__(self, wall_ms: Callable[[], int], monotonic_ms: Callable[[], int], members: int = 1) -> None:
        self._wall_ms = wall_ms
        self._monotonic_ms = monotonic_ms
        self._offset = wall_ms() - monotonic_ms()  # what is believed of the two
        self._stepped = self._offset  # what they say since `_stepped_ms`
        self._stepped_ms = 0
        self._patience_ms = monotonic_ms() + PATIENCE_MS
        self._members = members
        self._others: dict[NodeId, int] = {}  # node -> its date less our monotonic clock

    @property
    def own_ms(self) -> int:
        """What this node believes by itself: its voice, for the others."""
        now = self._monotonic_ms()
        offset = self._wall_ms() - now
        if abs(offset - self._offset) > STEP_MS and not self._is_shared(offset):
            if abs(offset - self._stepped) > STEP_MS:
                self._stepped, self._stepped_ms = offset, now
            if now - self._stepped_ms < SETTLED_MS:
                return now + self._offset
        self._offset = self._stepped = offset
        return now + offset

    @property
    def is_known(self) -> bool:
        """Enough others have said what they believe, or do not come. Each does when it is connected."""
        return len(self._others) >= self._members // 2 or self._monotonic_ms() >= self._patience_ms

    def hear(self, node: NodeId, own_ms: int) -> None:
        """Another node has just said what it believes."""
        self._others[node] = own_ms - self._monotonic_ms()

    def __call__(self) -> int:
        """The date, Unix milliseconds."""
        now = self._monotonic_ms()
        own = self.own_ms - now
        voices = list(self._others.values())
        # Our own does not count if it would only make two in the middle: who starts with a wrong clock asks others.
        if len(voices) % 2 == 0 or len(voices) + 1 == self._members:
            voices.append(own)
        return now + _middle(voices, own)

    def _is_shared(self, offset: int) -> bool:
        return bool(self._others) and abs(offset - _middle(self._others.values(), offset)) <= STEP_MS


def _middle(voices: Collection[int], own: int) -> int:
    """Of two in the middle the one that is nearer to our own."""
    ordered = sorted(voices)
    return min(ordered[(len(ordered) - 1) // 2], ordered[len(ordered) // 2], key=lambda voice: abs(voice - own))
