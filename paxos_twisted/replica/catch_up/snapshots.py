"""Incremental creation of snapshots, and their transfer to and from peers.

The messages are defined in `paxos_twisted.consensus.state_transfer`.

A node may have memory for only one state, so it installs a peer's snapshot in the way that it restarts from its own::

    download ──> verify ──> commit ──> discard the old state ──> load from the disk ──> apply the later commands

Up to the commit, the old state serves clients, and a refused snapshot changes nothing. From the commit onward, a
restart would load the new snapshot, so a crash loses nothing. The engine resumes from the snapshot's slot as soon as
the old state is discarded. If it waited for the load, its source would take it for idle and compact the log again.
"""

from collections.abc import Callable
from functools import partial

from paxos_twisted.common.limits import CHUNK_READS_MAX, LOW_SPACE_LOG_BYTES, NODES_MAX, SNAPSHOT_FREE_BYTES_MIN
from paxos_twisted.common.types import NO_NODE, NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.engine import Engine
from paxos_twisted.consensus.records import SnapshotChunkRecord, SnapshotCompleteRecord
from paxos_twisted.consensus.settings import TICK_MS
from paxos_twisted.consensus.state_transfer import (
    FAILED_SOURCE_BACKOFF_MS,
    SnapshotData,
    SnapshotDownload,
    SnapshotMessage,
    SnapshotOffer,
    SnapshotRequest,
    SnapshotUnavailable,
)
from paxos_twisted.replica.apply_queue import ApplyQueue
from paxos_twisted.replica.catch_up.catch_up_throttle import TRANSFER_WINDOW_MS, CatchUpThrottle
from paxos_twisted.replica.catch_up.log_tail import LogTail
from paxos_twisted.replica.config import RecoveredState, ReplicaConfig
from paxos_twisted.replica.durability.write_barrier import WriteBarrier
from paxos_twisted.replica.interfaces import Disk, LatencyRecorder, Network
from paxos_twisted.statemachine.replicated_state import (
    ReplicatedState,
    SnapshotBuilder,
    SnapshotError,
    SnapshotLoader,
    SnapshotVerifier,
)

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

TRANSITION_PREPARATION_TTL_MS = 10_000
"""Time after the last request at which the preparation for a membership change expires."""

LOAD_WINDOW_CHUNKS = 4
"""Maximum number of outstanding reads while a snapshot is loaded. They may all complete in one reactor turn."""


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


class SnapshotSender:
    """Server of the latest durable snapshot to lagging peers [rule 31]."""

    def __init__(self, node: NodeId, store: SnapshotStore, disk: Disk, network: Network) -> None:
        self._node = node
        self._store = store
        self._disk = disk
        self._network = network
        self._pending_reads = 0
        self._unreadable_slot: Slot | None = None
        self._builder: SnapshotBuilder | None = None
        self._chunks: list[bytes] = []
        self._rebuilt: SnapshotCompleteRecord | None = None  # Describes `_chunks` once they are complete.

    def rebuild_if_unreadable(self, state: ReplicatedState) -> None:
        """Serialize the next chunk of an in-memory substitute for an unreadable snapshot of the current state.

        The disk accepts only a snapshot of a later slot, and deciding that slot may require the lagging peer.
        """
        latest = self._store.latest
        if latest is None or latest.slot != self._unreadable_slot:
            self._builder = None
            self._chunks = []
            self._rebuilt = None
        elif (builder := self._builder) is None:
            if self._rebuilt is None and state.is_ordered and state.applied == latest.slot:
                self._builder = state.begin_snapshot()
        elif (chunk := builder.next_chunk()) is not None:
            self._chunks.append(chunk)
        else:
            self._builder = None
            self._rebuilt = SnapshotCompleteRecord(builder.slot, len(self._chunks), builder.digest())

    @property
    def _latest(self) -> SnapshotCompleteRecord | None:
        latest = self._store.latest
        rebuilt = self._rebuilt
        return rebuilt if rebuilt is not None and latest is not None and rebuilt.slot == latest.slot else latest

    def on_request(self, request: SnapshotRequest) -> None:
        """Send the requested chunk, or offer the snapshot that has replaced it."""
        latest = self._latest
        peer = request.sender
        slot = request.slot
        index = request.index
        if latest is None or latest.slot != slot or index >= latest.chunk_count:
            self.offer(peer)
        elif latest is self._rebuilt:
            self._send_chunk(peer, slot, index, self._chunks[index])
        elif self._pending_reads < CHUNK_READS_MAX:  # Otherwise, the disk is busy, and the peer will retry.
            self._pending_reads += 1
            self._disk.read_chunk(slot, index, partial(self._on_chunk_read, peer, slot, index))

    def _on_chunk_read(self, peer: NodeId, slot: Slot, index: int, data: bytes | None) -> None:
        self._pending_reads -= 1
        self._send_chunk(peer, slot, index, data)

    def offer(self, peer: NodeId) -> None:
        """Offer the latest snapshot to a peer that requested compacted slots."""
        if (snapshot := self._latest) is not None:
            self._network.send((peer,), SnapshotOffer(self._node, snapshot.slot, snapshot.chunk_count, snapshot.digest))

    def _send_chunk(self, peer: NodeId, slot: Slot, index: int, data: bytes | None) -> None:
        if data is not None:
            self._store.catch_up_throttle.on_chunk_sent(index, len(data), self._store.now_ms)
            self._network.send((peer,), SnapshotData(self._node, slot, index, data))
        elif self._store.latest is not None and self._store.latest.slot > slot:
            self.offer(peer)
        else:
            if slot != self._unreadable_slot:
                self._unreadable_slot = slot
                self._builder = None
                self._chunks = []
                self._rebuilt = None
            self._store.on_unreadable()
            self._network.send((peer,), SnapshotUnavailable(self._node, slot))


class ChunkFeeder:
    """Reader that feeds a verified snapshot to a `SnapshotLoader`, a few chunks per reactor turn, and installs it.

    Each completed read starts the next one, so the load advances at the pace of the disk and not of the ticks.

    Args:
        state: The discarded state.
        snapshot: The snapshot to load.
        read_chunk: Reads the chunk with an index, and passes it or None to a callback.
    """

    def __init__(
        self,
        state: ReplicatedState,
        snapshot: SnapshotCompleteRecord,
        read_chunk: Callable[[int, Callable[[bytes | None], None]], None],
    ) -> None:
        self.idle_ticks = 0
        """Number of ticks since a chunk was last loaded."""
        self._state = state
        self._snapshot = snapshot
        self._read_chunk = read_chunk
        self._loader = SnapshotLoader(state, snapshot.slot)
        self._loaded_count = 0
        self._requested_count = 0
        self._has_failed = False

    def advance(self) -> None:
        """Request the next chunks, or install the snapshot if all have been loaded."""
        snapshot = self._snapshot
        if self._loaded_count == snapshot.chunk_count:
            self._loader.verify(snapshot.digest)
            self._state.install_from(self._loader)
        while self._requested_count < min(self._loaded_count + LOAD_WINDOW_CHUNKS, snapshot.chunk_count):
            index = self._requested_count
            self._requested_count += 1
            self._read_chunk(index, partial(self._on_chunk, index))

    def on_tick(self) -> None:
        """Count the time without progress, and report a failed read.

        Raises:
            SnapshotError: The disk has corrupted the snapshot. The node has no state left, so it must stop.
        """
        self.idle_ticks += 1
        if self._has_failed:
            raise SnapshotError(
                f"cannot read back chunk {self._loaded_count} of the snapshot of slot {self._snapshot.slot}"
            )

    def _on_chunk(self, index: int, data: bytes | None) -> None:
        if index != self._loaded_count or self._loader.is_abandoned:
            return  # An earlier read has failed, or the node has entered another epoch with another snapshot.
        self._has_failed = data is None
        if data is not None:
            self._loader.add(data)
            self._loaded_count += 1
            self.idle_ticks = 0
            self.advance()


class SnapshotReceiver:
    """Downloader and installer of a peer's snapshot. `is_reachable` returns whether a peer can receive messages.

    The state is replaced only once the whole snapshot is verified and durable. If chunks took effect as they arrived, a
    failed transfer would leave a mixture of two states. Installation also compacts the log, and if that reached the
    disk before the snapshot, a crash would leave neither [rule 30].
    """

    def __init__(
        self,
        node: NodeId,
        recovered: RecoveredState,
        state: ReplicatedState,
        *,
        store: SnapshotStore,
        writes: WriteBarrier,
        network: Network,
        is_reachable: Callable[[NodeId], bool],
    ) -> None:
        self.is_ready_to_install = False
        """Whether a downloaded snapshot is durable, so that `install` must be called."""
        self.installed_slot = NO_SLOT
        """The slot of the latest snapshot that has replaced the state, or is being loaded to replace it."""
        self._engine = recovered.engine
        self._partial_order_engine = recovered.partial_order_engine
        self._node = node
        self._state = state
        self._store = store
        self._writes = writes
        self._network = network
        self._is_reachable = is_reachable
        self._download: SnapshotDownload | None = None
        self._feeder: ChunkFeeder | None = None  # Set from the discard until the first tick after the load.
        self._verifier: SnapshotVerifier  # Set when a download starts.
        # The chunks of a download that the disk will not keep, by index, because it has lost a later snapshot. Such a
        # node starts with an empty state, so it has the memory for one download. If it needs a second one before it has
        # stored a snapshot of its own, it holds these chunks beside its state until the discard.
        self._unstored_chunks: dict[int, bytes] = {}
        self._unstored_reads: list[Callable[[], None]] = []  # They complete at the next tick.
        self._committed: tuple[SnapshotCompleteRecord, bool] | None = None  # (snapshot, whether the disk keeps it)
        # (sender, slot, expiry time) of an offer to ignore.
        self._failed_offer: tuple[NodeId, Slot, int] = (NO_NODE, NO_SLOT, 0)

    @property
    def is_active(self) -> bool:
        """Whether a snapshot is being downloaded, is waiting to be installed or is being loaded."""
        return self._download is not None or self._committed is not None or self._state.is_discarded

    @property
    def is_load_advancing(self) -> bool:
        """Whether a snapshot is being loaded, and the disk has recently returned one of its chunks."""
        feeder = self._feeder
        return self._state.is_discarded and feeder is not None and feeder.idle_ticks * TICK_MS < TRANSFER_WINDOW_MS

    def on_tick(self, now_ms: int) -> None:
        """Retry overdue chunk requests."""
        if not self.is_active:
            self._unstored_chunks.clear()
        download = self._download
        if download is not None and download.poll_retry(now_ms, self._engine.links):
            if download.retries_exhausted:
                self._download = None
            else:
                self._request_chunks(download)

    def on_data(self, message: SnapshotData) -> None:
        """Handle a chunk of the snapshot that is being downloaded."""
        if (download := self._download) is not None:
            self._receive_chunks(download, download.on_data(message, self._store.now_ms))

    def on_unavailable(self, message: SnapshotUnavailable) -> None:
        """Abandon a download whose source cannot read its snapshot."""
        download = self._download
        if download is not None and (download.offer.sender, download.offer.slot) == (message.sender, message.slot):
            self._download = None
            self._failed_offer = message.sender, message.slot, self._store.now_ms + FAILED_SOURCE_BACKOFF_MS

    def on_offer(self, offer: SnapshotOffer) -> None:
        """Start a download, unless the offer is obsolete or another download can still complete."""
        if offer.slot <= self._engine.adu:
            return
        if self._committed is not None or self._state.is_discarded:
            return  # Committing another snapshot would delete the chunks to be loaded. Catch-up will repeat the offer.
        failed_sender, slot, until_ms = self._failed_offer
        if (offer.sender, offer.slot) == (failed_sender, slot) and self._store.now_ms < until_ms:
            return
        if self._store.now_ms < self._store.not_before_ms:
            return
        if self._download is not None:
            source = self._download.offer.sender
            if self._download.offer == offer or (source != offer.sender and self._is_reachable(source)):
                return
        self._download = SnapshotDownload(offer, self._store.now_ms)
        self._verifier = SnapshotVerifier(self._state, offer.slot)
        self._unstored_chunks.clear()
        self._advance_download(self._download)

    def _receive_chunks(self, download: SnapshotDownload, chunks: list[SnapshotChunkRecord]) -> None:
        """Verify and stage downloaded chunks. They take effect only when the snapshot is committed."""
        if download.offer.slot <= self._engine.adu:
            self._download = None
            return
        if not self._store.has_free_space():
            self._download = None
            self._store.discard_staged(download.offer.slot)
            return
        for chunk in chunks:
            try:
                self._verifier.add(chunk.data)
            except SnapshotError:
                self._download = None  # The chunk is corrupt. Catch-up will trigger another offer.
                return
            if chunk.slot < self._store.min_slot:
                self._unstored_chunks[chunk.index] = chunk.data
            self._writes.add(chunk)
            self._writes.call_when_durable(lambda: self._on_downloaded_chunk_durable(download))
        self._request_chunks(download)

    def _on_downloaded_chunk_durable(self, download: SnapshotDownload) -> None:
        if self._download is download:
            download.on_saved(self._store.now_ms)
            self._advance_download(download)

    def _advance_download(self, download: SnapshotDownload) -> None:
        if download.is_complete:
            self._download = None
            self._finish_download(download.offer, self._verifier)
        else:
            self._request_chunks(download)

    def _request_chunks(self, download: SnapshotDownload) -> None:
        offer = download.offer
        for index in download.next_chunks():
            self._network.send((offer.sender,), SnapshotRequest(self._node, offer.slot, index))

    def _finish_download(self, offer: SnapshotOffer, verifier: SnapshotVerifier) -> None:
        """Verify a complete download and commit it to disk [rule 31]."""
        if offer.slot <= self._engine.adu:
            return
        try:
            # A damaged chunk can still be decodable. Without the digest, this node would install a wrong state and
            # serve it to clients.
            verifier.verify(offer.digest)
        except SnapshotError:
            return  # The snapshot is corrupt. Catch-up will trigger another offer.
        if self._partial_order_engine is not None:
            if not self._partial_order_engine.accepts_snapshot(verifier.engine_state):
                # EPaxos replicas execute commands in different orders, so a snapshot with more commands can still lack
                # one that this node has executed and acknowledged. Installing it would undo that command here. A later
                # snapshot will include it [rule 77].
                return
            # If execution continued during the write, the check above could be false by the time that it is durable.
            # The disk would then hold a snapshot that this node cannot adopt, in place of its own.
            self._partial_order_engine.begin_install()
        snapshot = SnapshotCompleteRecord(offer.slot, offer.chunk_count, offer.digest)
        # The disk is about to replace the snapshot from which the state derives. An epoch transition record that still
        # built on the old snapshot could not be replayed after a restart.
        self._store.base_slot = None
        self._committed = snapshot, self._store.commit(snapshot)
        self._writes.call_when_durable(self._on_commit_durable)

    def _on_commit_durable(self) -> None:
        self.is_ready_to_install = True

    def install(self) -> bool:
        """Adopt the downloaded snapshot, and return whether it replaces the state. If so, it starts to load."""
        assert self._committed is not None
        snapshot, is_retained = self._committed
        verifier = self._verifier
        self._committed = None
        self.is_ready_to_install = False
        self._store.latest_bytes = verifier.size
        self._store.is_requested = not is_retained
        if is_retained:  # Otherwise, it is older than an unreadable one, which a local snapshot will replace.
            self._store.on_durable(snapshot)
        # The engine keeps deciding while the snapshot is written. Suppose that the snapshot is for slot 100, and that
        # the engine has delivered slot 120 by now. It will not deliver slots 101 to 120 again, so installing the
        # snapshot would remove their writes from this node's state [rule 30].
        is_ahead = snapshot.slot > self._engine.adu
        if is_ahead:
            read_chunk = partial(self._store.read_chunk, snapshot.slot) if is_retained else self._take_unstored_chunk
            self._state.discard()
            self._engine.on_loading(True)
            self.installed_slot = snapshot.slot
            self._feeder = ChunkFeeder(self._state, snapshot, read_chunk)
            self._feeder.advance()
            self._store.lost_slot = None
            self._store.base_slot = snapshot.slot if is_retained else None
        if self._partial_order_engine is not None:
            self._partial_order_engine.on_installed(snapshot.slot, verifier.engine_state)
        else:
            self._engine.on_installed(snapshot.slot)
        return is_ahead

    def _take_unstored_chunk(self, index: int, callback: Callable[[bytes | None], None]) -> None:
        self._unstored_reads.append(lambda: callback(self._unstored_chunks.pop(index)))

    def on_load_tick(self) -> None:
        """Check on the snapshot that is being loaded, if any. Unlike `on_tick`, this runs while the node waits to join.

        The disk's reads drive an ordinary load. Only chunks that the disk does not keep are delivered from here.

        Raises:
            SnapshotError: The disk has corrupted the snapshot.
        """
        if self._feeder is None or not self._state.is_discarded:
            self._feeder = None
            return
        reads, self._unstored_reads = self._unstored_reads, []
        for read in reads:
            read()
        self._feeder.on_tick()


class SnapshotManager:
    """Coordinator of a snapshot writer, sender and receiver. A download excludes a local snapshot."""

    def __init__(
        self,
        recovered: RecoveredState,
        state: ReplicatedState,
        apply_queue: ApplyQueue,
        *,
        store: SnapshotStore,
        writer: SnapshotWriter,
        sender: SnapshotSender,
        receiver: SnapshotReceiver,
    ) -> None:
        self.writer = writer
        self.sender = sender
        self.receiver = receiver
        self._engine = recovered.engine
        self._partial_order_engine = recovered.partial_order_engine
        self._state = state
        self._apply_queue = apply_queue
        self._store = store
        self._initial_applied = state.applied
        self._preparation_slot = NO_SLOT  # Last applied slot when the current preparation started.
        self._preparation_expiry_ms = 0

    @property
    def latest(self) -> SnapshotCompleteRecord | None:
        """The latest durable snapshot."""
        return self._store.latest

    @property
    def latest_bytes(self) -> int:
        """The size of the latest snapshot."""
        return self._store.latest_bytes

    @property
    def base_slot(self) -> Slot | None:
        """Slot of the stored snapshot once queued writes complete, or None if the state does not derive from it."""
        return self._store.base_slot

    @property
    def should_throttle_for_peer(self) -> bool:
        """Whether all nodes should throttle clients for a peer that is catching up from this node."""
        return self._store.catch_up_throttle.should_throttle(self.writer.unscaled_log_bytes)

    @property
    def should_throttle_for_load(self) -> bool:
        """Whether all nodes should throttle clients, because too many commands wait for a snapshot to be loaded.

        A hung disk must not slow down the cluster. Its writes are backlogged instead, which stops the engine.
        """
        return self.receiver.is_load_advancing and self._apply_queue.size_bytes > self._apply_queue.bytes_max

    def request_snapshot(self) -> None:
        """Request a snapshot regardless of the configured interval."""
        self._store.is_requested = True

    def postpone(self, until_ms: int) -> None:
        """Start no snapshot or download before `until_ms`."""
        self._store.not_before_ms = until_ms

    def on_tick(self, now_ms: int, *, may_store: bool, is_disk_full: bool, is_low_on_space: bool) -> None:
        """Start or continue a snapshot, and retry overdue chunk requests."""
        store = self._store
        writer = self.writer
        receiver = self.receiver
        if self._engine.links.list_congested():
            store.catch_up_throttle.on_congested(now_ms)
        store.on_tick(now_ms, self._engine.catch_up_bytes_sent)
        writer.is_low_on_space = is_low_on_space and not is_disk_full
        # A snapshot makes the state permanent, because the log before it is compacted. Suppose that changed application
        # code has replayed the log with wrong results. If that state were stored before the replay is verified, going
        # back to the previous code would no longer repair it.
        if may_store and not is_disk_full:
            if writer.is_in_progress:
                writer.advance()
            elif writer.is_due() and not receiver.is_active and store.has_free_space(writer.next_snapshot_bytes):
                self._start()
        receiver.on_tick(now_ms)
        self.sender.rebuild_if_unreadable(self._state)

    def _start(self) -> None:
        """Begin a snapshot, usually once the queued commands are applied, so that it covers the whole log."""
        engine = self._partial_order_engine
        if engine is None and self.writer.is_replay_too_long:
            # The queued commands are probably slow too, and a restart would replay those that were applied meanwhile.
            self._begin(b"")
            self.writer.log_bytes = self._apply_queue.size_bytes
            return
        self.writer.is_starting = True
        # EPaxos counts a command as executed once it has delivered it, but the command may still be in the apply queue.
        # A snapshot that began now would list it as executed and lack its effect, so a node that loaded the snapshot
        # would never apply it.
        engine_state = b"" if engine is None else engine.snapshot_state()
        self._apply_queue.call_when_applied(lambda: self._begin(engine_state))

    def _begin(self, engine_state: bytes) -> None:
        self.writer.is_starting = False
        # A download may have started while the queued commands were applied. The disk stages one snapshot at a time, so
        # the first chunk of a local one would discard the chunks that the download is about to commit.
        if not self.receiver.is_active and self._state.applied >= self._store.min_slot:
            self.writer.begin(engine_state)

    def on_message(self, message: SnapshotMessage) -> None:
        """Handle a state transfer message from a peer."""
        match message:
            case SnapshotOffer():
                self.receiver.on_offer(message)
                if self.receiver.is_active:
                    self.writer.abort()
            case SnapshotRequest():
                self.sender.on_request(message)
            case SnapshotData():
                self.receiver.on_data(message)
            case _:
                self.receiver.on_unavailable(message)

    def install(self) -> bool:
        """Adopt the downloaded snapshot, and return whether it replaces the state. If so, it starts to load.

        The caller must first take all decisions from the engine, because they belong to the old state.
        """
        self.writer.log_bytes = 0
        if not self.receiver.install():
            return False
        # The snapshot includes the queued commands, which would otherwise be applied a second time.
        self._apply_queue.clear()
        self.writer.replay_s = 0.0
        self.writer.is_starting = False
        return True

    def export(self, callback: Callable[[SnapshotBuilder], None], *, is_engine_running: bool) -> None:
        """Pass `callback` a snapshot builder, including engine state, once the queued commands are applied."""
        engine_state = self._state.engine_state  # Still current if the engine has not run since the snapshot.
        if self._partial_order_engine is not None and (
            is_engine_running or self._state.applied != self._initial_applied
        ):
            engine_state = self._partial_order_engine.snapshot_state()

        def capture() -> None:
            builder = self._state.begin_snapshot()
            builder.set_engine_state(engine_state)
            callback(builder)

        self._apply_queue.call_when_applied(capture)

    def prepare_transition(self, now_ms: int, tail: LogTail, bytes_max: int, *, has_space: bool) -> bool:
        """Request a snapshot if the epoch transition record would otherwise exceed `bytes_max`.

        Returns:
            False if the caller should poll again before changing the membership. The caller waits for at most one
            new snapshot, so that heavy write load cannot postpone the change indefinitely.
        """
        if now_ms >= self._preparation_expiry_ms:
            self._preparation_slot = self._state.applied
        self._preparation_expiry_ms = now_ms + TRANSITION_PREPARATION_TTL_MS
        base = self.base_slot
        latest = self.latest
        if base is not None and tail.fits_since(base, bytes_max):
            return True
        if not self.writer.is_in_progress:
            self.request_snapshot()
        is_unchanged = self._state.applied == (NO_SLOT if latest is None else latest.slot)
        return is_unchanged or not has_space or (base is not None and base >= self._preparation_slot)
