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
from typing import NamedTuple

from paxos_twisted.common.types import Label, Slot

READY_LAG_MS = 1000
"""Maximum lag of a ready node. It is measured in time because the rate of slots varies widely with load."""

ProgressVector = tuple[Slot, ...]
"""A node's last slot in each log. EPaxos has one log per replica, and the other engines have one in total."""


class NotReadyCause(Label):
    """A kind of reason for which a node is not ready. Unlike the reasons' texts, these can be the values of a label."""

    STOPPING = "stopping"
    FILES_LOST = "files_lost"
    """A file of the node's database was deleted or replaced while the node was running."""
    RECOVERING = "recovering"
    """The node is replaying its log or loading a snapshot."""
    RECONFIGURING = "reconfiguring"
    CLUSTER_CONFLICT = "cluster_conflict"
    FENCED = "fenced"
    REJECTED = "rejected"
    """The node has no link, and a handshake was rejected."""
    JOINING = "joining"
    DISK_FULL = "disk_full"
    DISK_STALLED = "disk_stalled"
    NO_QUORUM = "no_quorum"
    BEHIND = "behind"
    """The node cannot confirm that it has, and has applied, what its peers have decided."""
    NO_LEADER = "no_leader"
    COMMIT_STALLED = "commit_stalled"
    NO_CLUSTER_TIME = "no_cluster_time"


class NotReady(NamedTuple):
    """Why a node is not ready."""

    cause: NotReadyCause
    reason: str
    """The explanation for operators and clients."""


class ReadinessTracker:
    """Tracker for this node's lag behind its connected peers. Times are in engine time."""

    def __init__(self) -> None:
        self.not_ready_reason = "this node has just started"
        """The reason this node is not ready, or "" if it is."""
        self._caught_up_as_of_ms: int | None = None  # This node has all that its peers had at this time.
        self._watermark: ProgressVector = ()  # Peer progress that this node has yet to reach.
        self._watermark_ms = 0

    def update(
        self, local: ProgressVector, peer_progress: Collection[ProgressVector], min_peers: int, now_ms: int
    ) -> None:
        """Recompute `not_ready_reason`.

        Args:
            local: This node's progress.
            peer_progress: The latest report from each connected peer.
            min_peers: The number of reports required.
            now_ms: The engine time.
        """
        if len(peer_progress) < min_peers:
            self._caught_up_as_of_ms = None
            self._watermark = ()
            self.not_ready_reason = (
                f"only {len(peer_progress)} of the required {min_peers} peers have reported their progress"
            )
            return
        highest = tuple(map(max, local, *peer_progress, strict=True)) if peer_progress else local
        if local == highest:
            self._caught_up_as_of_ms = now_ms
            self._watermark = ()
        elif not self._watermark:
            self._watermark = highest
            self._watermark_ms = now_ms
        elif all(slot >= target for slot, target in zip(local, self._watermark, strict=True)):
            self._caught_up_as_of_ms = self._watermark_ms
            self._watermark = highest
            self._watermark_ms = now_ms
        if self._caught_up_as_of_ms is not None and now_ms - self._caught_up_as_of_ms <= READY_LAG_MS:
            self.not_ready_reason = ""
        else:
            self.not_ready_reason = (
                f"this node is missing {sum(highest) - sum(local)} of {sum(highest) + len(highest)} slots"
            )
