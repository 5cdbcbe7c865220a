"""Wall-clock time that tolerates faulty clocks, for timestamps that are written to the log.

Each node trusts its wall clock only while it advances with the monotonic clock. The cluster time is the median of the
nodes' estimates. Timestamps therefore stay correct if one clock is a year ahead, or if all are briefly.
"""

from collections.abc import Callable, Collection
from typing import Final

from paxos_twisted.common.types import NodeId

STEP_MS: Final = 1000
"""Largest wall-clock step that is accepted immediately as a routine correction."""

SETTLED_MS: Final = 60_000
"""Time for which a clock must be steady after a larger step to be trusted again, unless peers confirm it."""

PATIENCE_MS: Final = 5000
"""Maximum time that a starting node waits for its peers' clock readings before issuing timestamps."""


class AgreedTime:
    """One node's estimate of the cluster's wall-clock time.

    Args:
        wall_ms: Returns the local wall-clock time in Unix milliseconds.
        monotonic_ms: Returns monotonic time in milliseconds.
        members: The cluster size.
    """

    def __init__(self, wall_ms: Callable[[], int], monotonic_ms: Callable[[], int], members: int = 1) -> None:
        self._wall_ms = wall_ms
        self._monotonic_ms = monotonic_ms
        self._offset = wall_ms() - monotonic_ms()  # Trusted offset between the clocks.
        self._stepped = self._offset  # Offset observed since the last step.
        self._stepped_ms = 0
        self._patience_ms = monotonic_ms() + PATIENCE_MS
        self._members = members
        self._others: dict[NodeId, int] = {}  # Each peer's time minus the local monotonic time.

    @property
    def own_ms(self) -> int:
        """The local wall-clock time without unconfirmed steps, as reported to peers."""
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
        """Whether enough peers have reported their time, or the wait for them has timed out."""
        return len(self._others) >= self._members // 2 or self._monotonic_ms() >= self._patience_ms

    def hear(self, node: NodeId, own_ms: int) -> None:
        """Record a clock reading that was just received from a peer."""
        self._others[node] = own_ms - self._monotonic_ms()

    def __call__(self) -> int:
        """Return the cluster time in Unix milliseconds."""
        now = self._monotonic_ms()
        own = self.own_ms - now
        voices = list(self._others.values())
        # While some peers are missing, omit the local reading if it would cause a tie. A node that starts with a wrong
        # clock then defers to its peers.
        if len(voices) % 2 == 0 or len(voices) + 1 == self._members:
            voices.append(own)
        return now + _middle(voices, own)

    def _is_shared(self, offset: int) -> bool:
        return bool(self._others) and abs(offset - _middle(self._others.values(), offset)) <= STEP_MS


def _middle(voices: Collection[int], own: int) -> int:
    """Return the median. For an even count, choose the middle value closer to `local_offset`."""
    ordered = sorted(voices)
    return min(ordered[(len(ordered) - 1) // 2], ordered[len(ordered) // 2], key=lambda voice: abs(voice - own))
