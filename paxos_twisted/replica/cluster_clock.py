"""Wall-clock time that tolerates faulty clocks, for timestamps that are written to the log.

Each node trusts its wall clock only while it advances with the monotonic clock. The cluster time is the median of the
nodes' estimates. Timestamps therefore stay correct if one clock is a year ahead, or if all are briefly wrong.
"""

from collections.abc import Callable, Collection
from typing import Final

from paxos_twisted.common.limits import CLOCK_SKEW_TOLERANCE_MS
from paxos_twisted.common.types import NodeId

STEP_TOLERANCE_MS: Final = 1000
"""Largest wall-clock step that is accepted immediately as a routine correction."""

SETTLE_TIME_MS: Final = 60_000
"""Time for which a clock must be steady after a larger step to be trusted again, unless peers confirm it."""

SYNC_TIMEOUT_MS: Final = 5000
"""Maximum time that a starting node waits for its peers' clock readings before issuing timestamps."""


class ClusterClock:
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
        self._step_offset = self._offset  # Offset observed since the last step.
        self._last_step_ms = 0
        self._sync_deadline_ms = monotonic_ms() + SYNC_TIMEOUT_MS
        self._cluster_size = members
        self._peer_offsets: dict[NodeId, int] = {}  # Each peer's time minus the local monotonic time.

    @property
    def local_time_ms(self) -> int:
        """The local wall-clock time without unconfirmed steps, as reported to peers."""
        now = self._monotonic_ms()
        offset = self._wall_ms() - now
        if abs(offset - self._offset) > STEP_TOLERANCE_MS and not self._is_confirmed_by_peers(offset):
            if abs(offset - self._step_offset) > STEP_TOLERANCE_MS:
                self._step_offset, self._last_step_ms = offset, now
            if now - self._last_step_ms < SETTLE_TIME_MS:
                return now + self._offset
        self._offset = self._step_offset = offset
        return now + offset

    @property
    def is_ready(self) -> bool:
        """Whether enough peers have reported their time, or the wait for them has timed out."""
        return len(self._peer_offsets) >= self._cluster_size // 2 or self._monotonic_ms() >= self._sync_deadline_ms

    def on_peer_time(self, node: NodeId, time_ms: int) -> None:
        """Record a clock reading that was just received from a peer."""
        self._peer_offsets[node] = time_ms - self._monotonic_ms()

    def __call__(self) -> int:
        """Return the cluster time in Unix milliseconds."""
        now = self._monotonic_ms()
        local_offset = self.local_time_ms - now
        offsets = list(self._peer_offsets.values())
        # While some peers are missing, omit the local reading if it would cause a tie. A node that starts with a wrong
        # clock then defers to its peers.
        if len(offsets) % 2 == 0 or len(offsets) + 1 == self._cluster_size:
            offsets.append(local_offset)
        return now + _median(offsets, local_offset)

    def get_agreed_time_ms(self) -> int | None:
        """Return the cluster time if the clocks of a majority of the members confirm it, and None otherwise."""
        time_ms, now = self(), self._monotonic_ms()
        readings = [self.local_time_ms, *(now + offset for offset in self._peer_offsets.values())]
        confirmations = sum(abs(reading - time_ms) <= CLOCK_SKEW_TOLERANCE_MS for reading in readings)
        return time_ms if confirmations > self._cluster_size // 2 else None

    def _is_confirmed_by_peers(self, offset: int) -> bool:
        return (
            bool(self._peer_offsets) and abs(offset - _median(self._peer_offsets.values(), offset)) <= STEP_TOLERANCE_MS
        )


def _median(offsets: Collection[int], local_offset: int) -> int:
    """Return the median. For an even count, choose the middle value closer to `local_offset`."""
    ordered = sorted(offsets)
    return min(
        ordered[(len(ordered) - 1) // 2], ordered[len(ordered) // 2], key=lambda offset: abs(offset - local_offset)
    )
