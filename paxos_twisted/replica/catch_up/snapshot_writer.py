"""The decision when to take a snapshot, and its incremental serialization."""

from collections.abc import Callable

from paxos_twisted.common.limits import LOW_SPACE_LOG_BYTES
from paxos_twisted.common.types import NO_SLOT
from paxos_twisted.consensus.engine import Engine
from paxos_twisted.consensus.records import SnapshotChunkRecord, SnapshotCompleteRecord
from paxos_twisted.replica.catch_up.snapshot_store import SnapshotStore
from paxos_twisted.replica.config import ReplicaConfig
from paxos_twisted.replica.durability.write_barrier import WriteBarrier
from paxos_twisted.replica.interfaces import LatencyRecorder
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.snapshot_format import SnapshotBuilder

QUEUED_CHUNK_BYTES_MAX = 256 * 1024
"""Maximum size of the snapshot chunks queued for the disk, since they delay later writes such as votes.

A small state fits entirely, so its snapshot takes only a few ticks even on a slow disk.
"""

TURN_BUDGET_S = 0.003
"""Time per reactor turn after which no further chunk is serialized, which bounds client latency."""

REPLAY_PER_SNAPSHOT_DURATION = 1.5
"""Time spent applying commands, in multiples of a snapshot's duration, before which that time makes no snapshot due.

A large state would otherwise be written continuously. While the next snapshot is written, the replay grows by at most
one more duration.
"""

SPARE_SNAPSHOTS_MIN = 4
"""Free disk space, in multiples of the latest snapshot, below which the snapshot interval is not extended."""


class SnapshotWriter:
    """Incremental writer of local snapshots. It notifies the engine when the log can be compacted."""

    def __init__(
        self,
        config: ReplicaConfig,
        engine: Engine,
        state: ReplicatedState,
        *,
        store: SnapshotStore,
        writes: WriteBarrier,
        clock: Callable[[], float],
        metrics: LatencyRecorder | None = None,
    ) -> None:
        self.log_bytes = 0
        """Size of the commands decided since the last snapshot started."""
        self.replay_s = 0.0
        """Time spent applying commands since the last snapshot started."""
        self.is_low_on_space = False
        """Whether the local disk is writable, but it or a majority of disks are nearly full."""
        self.is_starting = False
        """Whether a snapshot is waiting for the applied state to match the captured engine state."""
        self._limits = config.limits
        self._engine = engine
        self._state = state
        self._store = store
        self._writes = writes
        self._clock = clock
        self._metrics = metrics
        interval = config.snapshot_interval_slots
        self._interval_slots = interval
        # Stagger the nodes' first snapshots, so that a majority is not slowed down at the same time.
        thirds = 1 + config.node % 3 if store.latest is None else 3
        self._next_interval_slots = max(interval * thirds // 3, 1)
        self._replay_max_s = config.limits.replay_budget_s * thirds / 3
        self._proposed_bytes = 0  # Size of the commands proposed locally since the last snapshot started.
        self._builder: SnapshotBuilder | None = None
        self._chunk_count = 0
        self._serialized_bytes = 0
        self._expected_bytes = 0  # Estimated size of the snapshot in progress.
        self._queued_chunk_bytes = 0
        self._started_at = 0.0
        self._is_saving = False  # The snapshot is fully serialized but not yet durable.

    def on_proposed(self, size: int) -> None:
        """Record that this node proposed `size` bytes of commands."""
        self._proposed_bytes += size

    def abort(self) -> None:
        """Abandon the snapshot in progress, if any, and take it later."""
        if self._builder is not None:
            self._builder = None
            self._store.is_requested = True

    @property
    def excess_bytes(self) -> int:
        """Bytes proposed beyond what the snapshot in progress allows. Negative if clients need not wait for it.

        Clients may write half the bytes serialized so far, plus half of `log_retention_bytes`. The log extends back to
        the previous snapshot, so it is bounded by about `log_retention_bytes` plus the size of the state. Clients never
        wait for a whole snapshot.
        """
        if self._builder is None:
            return -1
        return self._proposed_bytes - (self._limits.log_retention_bytes + self._serialized_bytes) // 2

    @property
    def is_in_progress(self) -> bool:
        """Whether a local snapshot is being serialized."""
        return self._builder is not None

    @property
    def next_snapshot_bytes(self) -> int:
        """The estimated disk space needed before the latest snapshot can be deleted.

        The estimate assumes that the state grows by no more than the log does.
        """
        if self._builder is None:
            return self._store.latest_bytes + self.log_bytes
        return max(self._expected_bytes - self._serialized_bytes, 0) + self.log_bytes

    @property
    def reserve_bytes(self) -> int:
        """The estimated disk space needed for the next two snapshots.

        The current log is compacted only after the second one, which reuses the space freed by the first and also needs
        space for the state's growth.
        """
        growth = 0 if self._builder is None else self._expected_bytes - self._store.latest_bytes
        return self.next_snapshot_bytes + growth + self.log_bytes

    @property
    def must_block_writes(self) -> bool:
        """Whether disk space is so low that the log must not grow until a snapshot has compacted it."""
        if not self.is_low_on_space or self.log_bytes < 2 * LOW_SPACE_LOG_BYTES:
            return False
        is_active = self.is_starting or self._builder is not None or self._is_saving
        is_stale = self._store.latest is None or self._store.latest.slot < self._state.applied
        # Also block if a snapshot is possible but has not started, for example because a lagging peer delays it.
        return is_active or (is_stale and self._store.has_free_space(self.next_snapshot_bytes))

    @property
    def _log_scale(self) -> float:
        """The factor by which the snapshot interval is extended.

        EPaxos keeps the usual interval, because its compaction visits every retained instance in one reactor turn.
        """
        size = self._store.latest_bytes
        if size <= self._limits.large_snapshot_bytes:
            return 1
        may_extend = self._state.is_ordered and self._store.has_free_space(SPARE_SNAPSHOTS_MIN * size)
        return self._limits.compute_log_scale(size) if may_extend else 1

    @property
    def unscaled_log_bytes(self) -> int:
        """`log_bytes` without the extension for a large state, which is no reason to throttle clients."""
        return self.log_bytes - int((self._log_scale - 1) * (self._limits.log_retention_bytes // 2))

    @property
    def is_replay_too_long(self) -> bool:
        """Whether a restart would spend too much time on the commands since the last snapshot, however few they are."""
        return self.replay_s >= self._replay_max_s

    def is_due(self) -> bool:
        """Return whether a new snapshot should start."""
        if self._state.applied < self._store.min_slot or self._store.now_ms < self._store.not_before_ms:
            return False
        if self._is_saving or self.is_starting:
            return False
        log_bytes = self.unscaled_log_bytes
        if self._store.catch_up_throttle.should_retain_log(log_bytes) and (
            self._store.catch_up_throttle.is_snapshot_in_use or not self._store.is_requested
        ):
            return False  # A new snapshot would force lagging peers to start over.
        if self.is_low_on_space and self.log_bytes >= LOW_SPACE_LOG_BYTES:
            return True
        slots = self._state.applied - (NO_SLOT if self._store.latest is None else self._store.latest.slot)
        return (
            self._store.is_requested
            or self.is_replay_too_long
            or slots >= self._next_interval_slots * self._log_scale
            or log_bytes >= self._limits.log_retention_bytes // 2
        )

    def begin(self, engine_state: bytes) -> None:
        """Start a snapshot of the current state, to which `engine_state` must correspond."""
        self._store.is_requested = False
        self._next_interval_slots = self._interval_slots
        self._expected_bytes = self._store.latest_bytes + self.log_bytes
        self.log_bytes = 0
        self.replay_s = 0.0
        self._proposed_bytes = 0
        self._builder = self._state.begin_snapshot()
        self._builder.set_engine_state(engine_state)
        self._chunk_count = 0
        self._serialized_bytes = 0
        self._started_at = self._clock()
        self.advance()

    def advance(self) -> None:
        """Serialize the next chunk if the write queue allows, or several chunks if the snapshot is urgent."""
        if not self._store.has_free_space():
            assert self._builder is not None
            self._store.discard_staged(self._builder.slot)
            self.abort()
            return
        started_at = self._clock()
        while self._queued_chunk_bytes < QUEUED_CHUNK_BYTES_MAX:
            self._write_next_chunk()
            if self._builder is None or not self._is_urgent or self._clock() - started_at >= TURN_BUDGET_S:
                return

    @property
    def _is_urgent(self) -> bool:
        """Whether the log has grown enough since the snapshot started that compaction is urgent."""
        return self.log_bytes >= self._limits.log_retention_bytes // 8 or self.must_block_writes

    def _write_next_chunk(self) -> None:
        builder = self._builder
        assert builder is not None
        chunk = builder.next_chunk()
        if chunk is not None:
            size = len(chunk)
            self._writes.add(SnapshotChunkRecord(builder.slot, self._chunk_count, chunk))
            self._writes.call_when_durable(lambda: self._on_chunk_durable(size))
            self._chunk_count += 1
            self._serialized_bytes += size
            self._queued_chunk_bytes += size
            return
        self._builder = None
        self._store.latest_bytes = self._serialized_bytes
        snapshot = SnapshotCompleteRecord(builder.slot, self._chunk_count, builder.digest())
        started_at = self._started_at
        self._is_saving = True
        self._store.commit(snapshot)
        self._store.base_slot = snapshot.slot
        self._state.set_checksum_base(snapshot.slot, snapshot.digest, builder.checksum)
        self._writes.call_when_durable(lambda: self._on_snapshot_durable(snapshot, started_at))

    def _on_chunk_durable(self, size: int) -> None:
        """Account for a durable chunk. Unless the snapshot is urgent, the next chunk waits for a tick."""
        self._queued_chunk_bytes -= size
        if self._builder is not None and self._is_urgent and not self._queued_chunk_bytes:
            self.advance()

    def _on_snapshot_durable(self, snapshot: SnapshotCompleteRecord, started_at: float) -> None:
        self._is_saving = False
        seconds = self._clock() - started_at
        self._replay_max_s = max(self._limits.replay_budget_s, REPLAY_PER_SNAPSHOT_DURATION * seconds)
        if self._metrics is not None:
            self._metrics.on_snapshot(seconds)
        self._store.on_durable(snapshot)
        # This lets the engine compact its log. If the records were deleted before the snapshot is durable, a crash
        # would leave the disk with neither the new snapshot nor the commands since the old one [rule 28].
        self._engine.on_snapshot(snapshot.slot)
