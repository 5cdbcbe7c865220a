"""The latest durable snapshot of a node, which its writer, sender and receiver share."""

from collections.abc import Callable

from paxos_twisted.common.limits import NODES_MAX, SNAPSHOT_FREE_BYTES_MIN
from paxos_twisted.common.types import NO_SLOT, Slot
from paxos_twisted.consensus.records import SnapshotChunkRecord, SnapshotCompleteRecord
from paxos_twisted.replica.catch_up.catch_up_throttle import CatchUpThrottle
from paxos_twisted.replica.config import RecoveredState, ReplicaConfig
from paxos_twisted.replica.durability.write_barrier import WriteBarrier
from paxos_twisted.replica.interfaces import Disk
from paxos_twisted.statemachine.replicated_state import ReplicatedState


class SnapshotStore:
    """Record of the snapshot on disk, through which new snapshots are committed or discarded."""

    def __init__(
        self, config: ReplicaConfig, recovered: RecoveredState, state: ReplicatedState, disk: Disk, writes: WriteBarrier
    ) -> None:
        latest = recovered.snapshot
        floor = recovered.floor
        self.latest = latest
        """The latest durable snapshot."""
        self.base_slot = latest.slot if latest is not None else floor if floor == NO_SLOT else None
        """Slot of the stored snapshot once queued writes complete, or None if the state does not derive from it."""
        self.latest_bytes = state.snapshot_bytes
        # Request a snapshot if the stored one is unreadable or belongs to the previous epoch.
        self.is_requested = latest is None and max(floor, state.applied) != NO_SLOT
        """Whether a new snapshot is needed regardless of the configured interval."""
        self.now_ms = 0
        self.not_before_ms = 0
        """Time before which no snapshot or download may start."""
        self.catch_up_throttle = CatchUpThrottle(config.limits)
        """Tracks the peers that depend on the latest snapshot and the log after it."""
        self.min_slot = max(floor, 0) if latest is None else latest.slot + 1
        """The lowest slot of a snapshot that the disk would keep."""
        self.lost_slot = floor if state.applied < floor else None
        """Slot of the snapshot that was unreadable at startup, until a peer's snapshot replaces the state."""
        self._state = state
        self._backoff_ms = config.limits.snapshot_backoff_ms * (1 + (config.node - 1) % NODES_MAX)
        self._disk = disk
        self._writes = writes

    def read_chunk(self, slot: Slot, index: int, callback: Callable[[bytes | None], None]) -> None:
        """Read a chunk of the durable snapshot. See `Disk.read_chunk`."""
        self._disk.read_chunk(slot, index, callback)

    @property
    def is_state_lost(self) -> bool:
        """Whether the state lacks the contents of a lost snapshot, so that it must not be copied.

        A lagging peer would otherwise exchange its own state for this one, which lacks acknowledged writes.
        """
        return self.lost_slot is not None and self._state.applied < self.lost_slot

    def on_tick(self, now_ms: int, catch_up_bytes: int) -> None:
        """Record the monotonic time and the total catch-up bytes that the engine has sent."""
        self.now_ms = now_ms
        self.catch_up_throttle.on_tick(catch_up_bytes, now_ms)

    def has_free_space(self, size: int = 0) -> bool:
        """Return whether `size` more bytes of snapshot data fit on the disk."""
        return self._disk.free_bytes >= size + SNAPSHOT_FREE_BYTES_MIN

    def discard_staged(self, slot: Slot) -> None:
        """Discard the staged chunks for `slot` by staging an empty chunk of another snapshot, and back off."""
        self._writes.add(SnapshotChunkRecord(Slot(slot + 1), 0, b""))
        self.not_before_ms = self.now_ms + self._backoff_ms

    def commit(self, snapshot: SnapshotCompleteRecord) -> bool:
        """Queue the record that commits a snapshot, and return whether the disk will keep it."""
        self._writes.add(snapshot)
        is_retained = snapshot.slot >= self.min_slot
        if is_retained:
            self.min_slot = snapshot.slot + 1
        return is_retained

    def on_durable(self, snapshot: SnapshotCompleteRecord) -> None:
        """Make a durable snapshot the one that is served to peers."""
        self.latest = snapshot
        self.catch_up_throttle.on_snapshot()

    def on_unreadable(self) -> None:
        """Request a replacement for the latest snapshot, which may be corrupt."""
        self.is_requested = True
        self.base_slot = None
        self.catch_up_throttle.on_chunk_unreadable()
