"""Periodic exchange of log progress, state digests, disk space and clock readings between nodes."""

from collections.abc import Callable, Set

from paxos_twisted.common.limits import DISK_RESERVE_BYTES
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import LinkState
from paxos_twisted.replica.catch_up.state_transfer import ProgressReport
from paxos_twisted.replica.clocks.cluster_clock import ClusterClock
from paxos_twisted.replica.config import ReplicaConfig
from paxos_twisted.replica.integrity.divergence import DivergenceDetector
from paxos_twisted.replica.interfaces import Network

PROGRESS_INTERVAL_MS = 1000
"""Interval between `ProgressReport` messages."""


class PeerProgress:
    """Sender and receiver of `ProgressReport` messages.

    Clock readings are exchanged even if the application uses no timestamps, because user changes need them.

    Args:
        config: Identifies this node and its peers.
        network: Transport to peers.
        hasher: Provides the digest of the local state.
        cluster_clock: Provides the local time and receives the peers' readings.
        is_established: Returns whether the join handshake with a peer is complete.
    """

    def __init__(
        self,
        config: ReplicaConfig,
        network: Network,
        hasher: DivergenceDetector,
        cluster_clock: ClusterClock | None,
        is_established: Callable[[NodeId], bool],
    ) -> None:
        self.has_free_space = True
        """Whether the local disk accepts writes and has space beyond `DISK_RESERVE_BYTES` and the snapshot reserve."""
        self._node = config.node
        self._peers = config.peers
        self._network = network
        self._hasher = hasher
        self._cluster_clock = cluster_clock
        self._is_established = is_established
        self._new_peers: set[NodeId] = set()  # Peers that have connected, and have not been sent a report since.
        self._full_peers: set[NodeId] = set()  # Peers that last reported low disk space.
        self._last_sent_ms = 0

    @property
    def quorum_has_space(self) -> bool:
        """Whether a majority of nodes have enough free disk space for the state to grow.

        Otherwise only operations that cannot grow the state are admitted. If the disks filled completely, even reads
        and deletes would be impossible.
        """
        return (self.has_free_space and not self._full_peers) or self._has_quorum_without(self._full_peers)

    def is_cluster_full(self, connected_peers: Set[NodeId]) -> bool:
        """Return whether current reports show that no majority has free space.

        The last report of a disconnected peer does not count, because that peer may have freed space since.
        """
        return not self._has_quorum_without(self._full_peers & connected_peers)

    @property
    def peers_have_space(self) -> bool:
        """Whether no peer has reported low disk space."""
        return not self._full_peers

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Handle a state change of the connection to a peer."""
        if state is LinkState.UP:
            self._new_peers.add(node)
        if self._cluster_clock is not None:
            # The peer may have been stopped to correct its clock. Its old reading must not confirm another wrong one.
            self._cluster_clock.forget_reading(node)

    def on_tick(self, now_ms: int, spare_bytes: int, last_record: int) -> None:
        """Send a report if the interval has elapsed, `has_free_space` has changed, or a peer needs its first one.

        Args:
            now_ms: The monotonic time.
            spare_bytes: The free disk space, less the reserve for snapshots, or 0 if writes fail for lack of space.
            last_record: Sequence number of the last durable record.
        """
        if self._cluster_clock is not None:
            self._cluster_clock.on_tick()
        has_free_space = spare_bytes >= DISK_RESERVE_BYTES
        is_due = now_ms - self._last_sent_ms >= PROGRESS_INTERVAL_MS
        # A peer that has just started cannot serve until it knows the time. A report that was sent before the end of
        # the join handshake would be dropped, and the peer would wait a whole interval for the next one.
        waiting_peers = set(filter(self._is_established, self._new_peers))
        if is_due or waiting_peers or has_free_space is not self.has_free_space:
            self._new_peers -= waiting_peers
            self.has_free_space = has_free_space
            self._last_sent_ms = now_ms
            self.send_report(last_record)

    def send_report(self, last_record: int) -> None:
        """Send a report to all peers now, given the sequence number of the last durable record."""
        hasher = self._hasher
        clock = self._cluster_clock
        progress = ProgressReport(
            sender=self._node,
            last_record_no=last_record,
            slot=hasher.slot,
            digest=hasher.digest,
            executed_set_hash=hasher.executed_set_hash,
            has_free_space=self.has_free_space,
            wall_time_ms=0 if clock is None else clock.local_time_ms,
            table_digests=hasher.table_digests,
            agreed_time_ms=0 if clock is None else clock.get_agreed_time_ms() or 0,
            agreed_age_ms=0 if clock is None else clock.agreed_age_ms,
        )
        self._network.send(self._peers, progress)

    def on_progress(self, progress: ProgressReport) -> None:
        """Record a peer's free space and clock reading."""
        if progress.has_free_space:
            self._full_peers.discard(progress.sender)
        else:
            self._full_peers.add(progress.sender)
        if self._cluster_clock is not None:
            self._cluster_clock.on_peer_time(
                progress.sender, progress.wall_time_ms, progress.agreed_time_ms, progress.agreed_age_ms
            )

    def _has_quorum_without(self, full_peers: Set[NodeId]) -> bool:
        cluster_size = len(self._peers) + 1
        full_count = len(full_peers) + (not self.has_free_space)
        return cluster_size - full_count > cluster_size // 2
