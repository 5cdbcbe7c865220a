"""Periodic exchange of log progress, state digests, disk space and clock readings between nodes."""

from typing import TYPE_CHECKING

from paxos_twisted.common.limits import DISK_RESERVE_BYTES
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.events import StateDiverged
from paxos_twisted.consensus.state_transfer import ProgressReport
from paxos_twisted.replica.cluster_clock import ClusterClock
from paxos_twisted.replica.interfaces import Disk

if TYPE_CHECKING:
    from paxos_twisted.replica.driver import Driver

PROGRESS_INTERVAL_MS = 1000
"""Interval between `ProgressReport` messages."""


class ProgressReporter:
    """Sender and receiver of `ProgressReport` messages.

    Clock readings are exchanged even if the application uses no timestamps, because user changes need them.
    """

    def __init__(
        self, driver: "Driver", disk: Disk, peers: tuple[NodeId, ...], cluster_clock: ClusterClock | None
    ) -> None:
        self.has_free_space = True
        """Whether the local disk has free space beyond `DISK_RESERVE_BYTES` and the snapshot reserve."""
        self._driver = driver
        self._disk = disk
        self._peers = peers
        self._cluster_clock = cluster_clock
        self._full_peers: set[NodeId] = set()  # Peers that last reported low disk space.
        self._last_sent_ms = 0

    @property
    def quorum_has_space(self) -> bool:
        """Whether a majority of nodes have enough free disk space for the state to grow.

        Otherwise only operations that cannot grow the state are admitted. If the disks filled completely, even reads
        and deletes would be impossible.
        """
        cluster_size = len(self._driver.addresses)
        full_count = len(self._full_peers) + (not self.has_free_space)
        return cluster_size - full_count > cluster_size // 2

    def send_soon(self) -> None:
        """Schedule a report for the next tick."""
        self._last_sent_ms = -PROGRESS_INTERVAL_MS

    def on_tick(self, now_ms: int) -> None:
        """Send a report if the interval has elapsed or `has_free_space` has changed."""
        driver = self._driver
        has_free_space = self._disk.free_bytes >= DISK_RESERVE_BYTES + driver.snapshots.reserve_bytes
        if now_ms - self._last_sent_ms >= PROGRESS_INTERVAL_MS or has_free_space is not self.has_free_space:
            self.has_free_space = has_free_space
            self._last_sent_ms = now_ms
            hasher, last_record = driver.idle_hasher, driver.writes.durable_record_no
            wall_time_ms = 0 if self._cluster_clock is None else self._cluster_clock.local_time_ms
            progress = ProgressReport(
                driver.node,
                last_record,
                hasher.slot,
                hasher.digest,
                hasher.executed_set_hash,
                has_free_space,
                wall_time_ms,
            )
            driver.network.send(self._peers, progress)

    def on_progress(self, progress: ProgressReport) -> None:
        """Process a peer's report and check it for state divergence."""
        driver = self._driver
        if driver.idle_hasher.diverges_from(progress):
            driver.host.on_event(StateDiverged(progress.sender, progress.slot))
        driver.join_guard.on_progress(progress.sender, progress.last_record_no)
        (self._full_peers.discard if progress.has_free_space else self._full_peers.add)(progress.sender)
        self.record_peer_time(progress)

    def record_peer_time(self, progress: ProgressReport) -> None:
        """Pass the clock reading in a report to the cluster clock."""
        if self._cluster_clock is not None and progress.wall_time_ms:
            self._cluster_clock.on_peer_time(progress.sender, progress.wall_time_ms)
