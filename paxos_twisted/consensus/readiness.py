"""Readiness check that determines whether a node has caught up with its peers.

A node is ready when a quorum, including itself, has reported its progress, and the node has everything that those peers
had `READY_LAG_MS` ago::

    peers    ───── 70 ───────── 90 ─────────── 120 ───>
    local    10 ─────────> 70 ────────> 90 ───────────>

1. The peers report 70 while this node is at 10, so 70 becomes the watermark.
2. This node reaches 70. It is ready if step 1 happened within `READY_LAG_MS`.
3. The peers' latest progress, 90, becomes the next watermark.
"""

from collections.abc import Collection

from paxos_twisted.common.types import Slot

READY_LAG_MS = 1000
"""Maximum lag of a ready node. It is measured in time because the rate of slots varies widely with load."""

Progress = tuple[Slot, ...]
"""A node's last slot in each log. EPaxos has one log per replica, and the other engines have one in total."""


class Readiness:
    """Tracker for this node's lag behind its connected peers. Times are in engine time."""

    def __init__(self) -> None:
        self.lack = "this node has just started"
        """The reason this node is not ready, or "" if it is."""
        self._level_ms: int | None = None  # This node has all that its peers had at this time.
        self._mark: Progress = ()  # Peer progress that this node has yet to reach.
        self._marked_ms = 0

    def look(self, own: Progress, told: Collection[Progress], needed: int, now_ms: int) -> None:
        """Recompute `not_ready_reason`.

        Args:
            local: This node's progress.
            peer_progress: The latest report from each connected peer.
            min_peers: The number of reports required.
            now_ms: The engine time.
        """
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
