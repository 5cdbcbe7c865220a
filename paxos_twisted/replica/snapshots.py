"""Incremental creation of snapshots, and their transfer to and from peers.

The messages are defined in `paxos_twisted.consensus.state_transfer`.
"""

from collections.abc import Callable

from paxos_twisted.common.limits import LOW_SPACE_LOG_BYTES, NODES_MAX, SNAPSHOT_FREE_BYTES_MIN, Limits
from paxos_twisted.common.types import NO_NODE, NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.engine import Engine, PartialOrderEngine
from paxos_twisted.consensus.records import SnapshotChunkRecord, SnapshotCompleteRecord
from paxos_twisted.consensus.state_transfer import (
    FAILED_SOURCE_BACKOFF_MS,
    SnapshotData,
    SnapshotDownload,
    SnapshotMessage,
    SnapshotOffer,
    SnapshotRequest,
    SnapshotUnavailable,
)
from paxos_twisted.replica.catch_up_throttle import CatchUpThrottle
from paxos_twisted.replica.interfaces import Disk, Network
from paxos_twisted.replica.writes import WriteQueue
from paxos_twisted.statemachine.replicated_state import ReplicatedState, SnapshotBuilder, SnapshotError, SnapshotLoader

QUEUED_CHUNK_BYTES_MAX = 256 * 1024
"""Maximum size of the snapshot chunks queued for the disk, since they delay later writes such as votes.

A small state fits entirely, so its snapshot takes only a few ticks even on a slow disk.
"""

TURN_BUDGET_S = 0.003
"""Time per reactor turn after which no further chunk is serialized, which bounds client latency."""


class SnapshotManager:
    """Manager that creates, serves, downloads and installs one node's snapshots.

    Args:
        node: This node's ID.
        engine: Notified when the log can be compacted.
        partial_order_engine: The same engine if it stores its own state in snapshots, and otherwise None.
        state: The replicated state.
        disk: Source of stored chunks and of the amount of free space.
        network: Transport to peers.
        is_reachable: Returns whether messages can be sent to a peer.
        writes: Queue through which snapshots are persisted.
        interval_slots: Number of slots between snapshots.
        latest: The durable snapshot, if any.
        floor: Slot below which the store discards snapshots.
        drain_engine: Moves all decided commands from the engine to the apply queue.
        call_when_applied: Runs a callback when exactly the commands queued so far have been applied.
        on_installed: Called after a downloaded snapshot has replaced the state.
        on_durable: Receives the seconds from the start of a snapshot until it became durable.
        clock: Returns monotonic time in seconds. It need not advance.
        limits: Resource limits.
    """

    def __init__(
        self,
        *,
        node: NodeId,
        engine: Engine,
        partial_order_engine: PartialOrderEngine | None,
        state: ReplicatedState,
        disk: Disk,
        network: Network,
        is_reachable: Callable[[NodeId], bool],
        writes: WriteQueue,
        interval_slots: int,
        latest: SnapshotCompleteRecord | None,
        floor: Slot,
        drain_engine: Callable[[], None],
        call_when_applied: Callable[[Callable[[], None]], None],
        on_installed: Callable[[], None],
        on_durable: Callable[[float], None],
        clock: Callable[[], float],
        limits: Limits,
    ) -> None:
        self._limits = limits
        self.latest = latest
        """The latest durable snapshot."""
        self.base_slot = latest.slot if latest is not None else floor if floor == NO_SLOT else None
        """Slot of the stored snapshot once queued writes complete, or None if the state does not derive from it."""
        # The store would discard a snapshot below this slot.
        self._min_slot = floor if latest is None else latest.slot + 1
        self.log_bytes = 0
        """Size of the commands decided since the last snapshot started. The driver updates it."""
        self.proposed_bytes = 0
        """Size of the commands proposed locally since the last snapshot started. The proposal queue updates it."""
        self.is_low_on_space = False
        """Whether the local disk is writable, but it or a majority of disks are nearly full. The driver sets it."""
        self._node = node
        self._engine = engine
        self._partial_order_engine = partial_order_engine
        self._state = state
        self._disk = disk
        self._network = network
        self._is_reachable = is_reachable
        self._writes = writes
        self._interval_slots = interval_slots
        # Stagger the nodes' first snapshots, so that a majority is not slowed down at the same time.
        self._next_interval_slots = max(interval_slots * (1 + node % 3) // 3, 1) if latest is None else interval_slots
        self._drain_engine = drain_engine
        self._call_when_applied = call_when_applied
        self._on_installed = on_installed
        self._on_durable = on_durable
        self._clock = clock
        self._now_ms = 0
        # A state that was restored only from an epoch transition record has no snapshot yet, so request one.
        self._is_requested = latest is None and state.applied != NO_SLOT
        self._is_starting = False  # Waiting for the applied state to match the captured engine state.
        self._builder: SnapshotBuilder | None = None
        self._chunk_count = 0
        self._serialized_bytes = 0
        self._not_before_ms = 0
        self._latest_snapshot_bytes = state.snapshot_bytes
        self._expected_bytes = 0  # Estimated size of the snapshot in progress.
        self._queued_chunk_bytes = 0
        self._started_at = 0.0
        self._is_saving = False  # The snapshot is fully serialized but not yet durable.
        self._catch_up_throttle = CatchUpThrottle(limits)
        self._download: SnapshotDownload | None = None
        self._loader: SnapshotLoader  # Set when a download starts.
        self._installing_slot: Slot = NO_SLOT
        # (sender, slot, expiry time) of an offer to ignore.
        self._failed_offer: tuple[NodeId, Slot, int] = (NO_NODE, NO_SLOT, 0)

    def on_tick(self, now_ms: int, *, is_disk_full: bool) -> None:
        """Start or continue a snapshot, and retry overdue chunk requests."""
        self._now_ms = now_ms
        self._catch_up_throttle.on_tick(self._engine.catch_up_bytes_sent, now_ms)
        if not is_disk_full:
            if self._builder is not None:
                self._advance_snapshot()
            elif now_ms >= self._not_before_ms and self._is_due() and self._has_free_space(self.next_snapshot_bytes):
                self._is_starting = True
                engine_state = (
                    b"" if self._partial_order_engine is None else self._partial_order_engine.snapshot_state()
                )
                self._call_when_applied(lambda: self._begin(engine_state))
        download = self._download
        if download is not None and download.poll_retry(now_ms):
            if download.retries_exhausted:
                self._download = None
            else:
                self._request_chunks(download)

    def on_message(self, message: SnapshotMessage) -> None:
        """Handle a state transfer message from a peer."""
        match message:
            case SnapshotOffer():
                self._on_offer(message)
            case SnapshotRequest(sender=sender, slot=slot, index=index):
                if self.latest is not None and self.latest.slot == slot and index < self.latest.chunk_count:
                    self._disk.read_chunk(slot, index, lambda data: self._send_chunk(sender, slot, index, data))
                else:
                    self.offer(sender)
            case SnapshotData():
                download = self._download
                if download is not None:
                    self._receive_chunks(download, download.on_data(message, self._now_ms))
            case SnapshotUnavailable(sender=sender, slot=slot):
                download = self._download
                if download is not None and (download.offer.sender, download.offer.slot) == (sender, slot):
                    self._download = None
                    self._failed_offer = sender, slot, self._now_ms + FAILED_SOURCE_BACKOFF_MS

    # Creating snapshots

    def request_snapshot(self) -> None:
        """Request a snapshot regardless of the configured interval."""
        self._is_requested = True

    def postpone(self, until_ms: int) -> None:
        """Start no snapshot or download before `until_ms`."""
        self._not_before_ms = until_ms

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
            return self._latest_snapshot_bytes + self.log_bytes
        return max(self._expected_bytes - self._serialized_bytes, 0) + self.log_bytes

    @property
    def reserve_bytes(self) -> int:
        """The estimated disk space needed for the next two snapshots.

        The current log is compacted only after the second one, which reuses the space freed by the first and also needs
        space for the state's growth.
        """
        growth = 0 if self._builder is None else self._expected_bytes - self._latest_snapshot_bytes
        return self.next_snapshot_bytes + growth + self.log_bytes

    def should_throttle(self, extra_bytes: int) -> bool:
        """Return whether clients must wait for the snapshot in progress to advance.

        They may write half the bytes serialized so far, plus half of `log_retention_bytes`, plus `extra_bytes`. The log
        extends back to the previous snapshot, so it is bounded by about `log_retention_bytes` plus the size of the
        state. Clients never wait for a whole snapshot.
        """
        allowed_bytes = (self._limits.log_retention_bytes + self._serialized_bytes) // 2 + extra_bytes
        return self._builder is not None and self.proposed_bytes >= allowed_bytes

    @property
    def must_block_writes(self) -> bool:
        """Whether disk space is so low that the log must not grow until a snapshot has compacted it."""
        if not self.is_low_on_space or self.log_bytes < 2 * LOW_SPACE_LOG_BYTES:
            return False
        is_active = self._is_starting or self._builder is not None or self._is_saving
        is_stale = self.latest is None or self.latest.slot < self._state.applied
        # Also block if a snapshot is possible but has not started, for example because a lagging peer delays it.
        return is_active or (is_stale and self._has_free_space(self.next_snapshot_bytes))

    @property
    def should_throttle_for_peer(self) -> bool:
        """Whether all nodes should throttle clients for a peer that is catching up from this node."""
        return self._catch_up_throttle.should_throttle(self.log_bytes)

    def _is_due(self) -> bool:
        last_slot = NO_SLOT if self.latest is None else self.latest.slot
        slots = self._state.applied - last_slot
        if self._download is not None or self._installing_slot != NO_SLOT or self._is_saving or self._is_starting:
            return False
        if not slots:
            return False
        if self._catch_up_throttle.should_retain_log(self.log_bytes) and (
            self._catch_up_throttle.is_snapshot_in_use or not self._is_requested
        ):
            return False  # A new snapshot would force lagging peers to start over.
        if self.is_low_on_space and self.log_bytes >= LOW_SPACE_LOG_BYTES:
            return True
        return (
            self._is_requested
            or slots >= self._next_interval_slots
            or self.log_bytes >= self._limits.log_retention_bytes // 2
        )

    def _begin(self, engine_state: bytes) -> None:
        self._is_starting = False
        if self._installing_slot != NO_SLOT or self._download is not None:
            return
        self._is_requested = False
        self._next_interval_slots = self._interval_slots
        self._expected_bytes = self._latest_snapshot_bytes + self.log_bytes
        self.log_bytes = self.proposed_bytes = 0
        self._builder = self._state.begin_snapshot()
        self._builder.set_engine_state(engine_state)
        self._chunk_count = self._serialized_bytes = 0
        self._started_at = self._clock()
        self._advance_snapshot()

    def _advance_snapshot(self) -> None:
        """Serialize the next chunk if the write queue allows, or several chunks if the snapshot is urgent."""
        if not self._has_free_space():
            assert self._builder is not None
            self._discard_staged(self._builder.slot)
            self._builder = None
            self._is_requested = True
            return
        started_at = self._clock()
        while self._queued_chunk_bytes < QUEUED_CHUNK_BYTES_MAX:
            self._write_next_chunk()
            if self._builder is None or not self._is_urgent or self._clock() - started_at >= TURN_BUDGET_S:
                return

    def _has_free_space(self, size: int = 0) -> bool:
        return self._disk.free_bytes >= size + SNAPSHOT_FREE_BYTES_MIN

    def _discard_staged(self, slot: Slot) -> None:
        """Discard the staged chunks for `slot` by staging an empty chunk of another snapshot, and back off."""
        self._writes.add(SnapshotChunkRecord(Slot(slot + 1), 0, b""))
        self._not_before_ms = self._now_ms + self._limits.snapshot_backoff_ms * (1 + (self._node - 1) % NODES_MAX)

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
        self._latest_snapshot_bytes = self._serialized_bytes
        snapshot, started_at = (
            SnapshotCompleteRecord(builder.slot, self._chunk_count, builder.digest()),
            self._started_at,
        )
        self._is_saving = True
        if self._commit(snapshot):
            self.base_slot = snapshot.slot
        self._writes.call_when_durable(lambda: self._on_snapshot_durable(snapshot, started_at))

    def _commit(self, snapshot: SnapshotCompleteRecord) -> bool:
        """Queue the record that commits a snapshot, and return whether the store will keep it."""
        self._writes.add(snapshot)
        is_retained = snapshot.slot >= self._min_slot
        if is_retained:
            self._min_slot = snapshot.slot + 1
        return is_retained

    def _on_chunk_durable(self, size: int) -> None:
        """Account for a durable chunk. Unless the snapshot is urgent, the next chunk waits for a tick."""
        self._queued_chunk_bytes -= size
        if self._builder is not None and self._is_urgent and not self._queued_chunk_bytes:
            self._advance_snapshot()

    def _on_snapshot_durable(self, snapshot: SnapshotCompleteRecord, started_at: float) -> None:
        self._is_saving = False
        self._on_durable(self._clock() - started_at)
        if self.latest is None or snapshot.slot > self.latest.slot:
            self.latest = snapshot
            self._catch_up_throttle.on_snapshot()
            self._engine.on_snapshot(snapshot.slot)

    # Serving snapshots

    def offer(self, peer: NodeId) -> None:
        """Offer the latest snapshot to a peer that requested compacted slots."""
        if self.latest is not None:
            snapshot = self.latest
            self._network.send((peer,), SnapshotOffer(self._node, snapshot.slot, snapshot.chunk_count, snapshot.digest))

    def _send_chunk(self, peer: NodeId, slot: Slot, index: int, data: bytes | None) -> None:
        if data is not None:
            self._catch_up_throttle.on_chunk_sent(index, len(data), self._now_ms)
            self._network.send((peer,), SnapshotData(self._node, slot, index, data))
        elif self.latest is not None and self.latest.slot > slot:
            self.offer(peer)
        else:
            self.request_snapshot()  # The snapshot may be corrupt, so replace it.
            self.base_slot = None
            self._catch_up_throttle.on_chunk_unreadable()
            self._network.send((peer,), SnapshotUnavailable(self._node, slot))

    # Downloading snapshots

    def _on_offer(self, offer: SnapshotOffer) -> None:
        if offer.slot <= self._engine.adu or self._installing_slot != NO_SLOT:
            return
        failed_sender, slot, until_ms = self._failed_offer
        if (offer.sender, offer.slot) == (failed_sender, slot) and self._now_ms < until_ms:
            return
        if self._now_ms < self._not_before_ms:
            return
        if self._download is not None:
            source = self._download.offer.sender
            if self._download.offer == offer or (source != offer.sender and self._is_reachable(source)):
                return
        if self._builder is not None:  # The download would supersede the local snapshot.
            self._builder = None
            self._is_requested = True  # Take it later if the download fails.
        self._download = SnapshotDownload(offer, self._now_ms)
        self._loader = SnapshotLoader(self._state, offer.slot)
        self._advance_download(self._download)

    def _receive_chunks(self, download: SnapshotDownload, chunks: list[SnapshotChunkRecord]) -> None:
        """Load and stage downloaded chunks. They take effect only when the snapshot is committed."""
        if download.offer.slot <= self._engine.adu:
            self._download = None
            return
        if not self._has_free_space():
            self._download = None
            self._discard_staged(download.offer.slot)
            return
        for chunk in chunks:
            try:
                self._loader.add(chunk.data)
            except SnapshotError:
                self._download = None  # The chunk is corrupt. Catch-up will trigger another offer.
                return
            self._writes.add(chunk)
            self._writes.call_when_durable(lambda: self._on_downloaded_chunk_durable(download))
        self._request_chunks(download)

    def _on_downloaded_chunk_durable(self, download: SnapshotDownload) -> None:
        if self._download is download:
            download.on_saved(self._now_ms)
            self._advance_download(download)

    def _advance_download(self, download: SnapshotDownload) -> None:
        if download.is_complete:
            self._download = None
            self._finish_download(download.offer, self._loader)
        else:
            self._request_chunks(download)

    def _request_chunks(self, download: SnapshotDownload) -> None:
        offer = download.offer
        for index in download.next_chunks():
            self._network.send((offer.sender,), SnapshotRequest(self._node, offer.slot, index))

    def _finish_download(self, offer: SnapshotOffer, loader: SnapshotLoader) -> None:
        """Verify a complete download, commit it to disk, and install it once it is durable."""
        if offer.slot <= self._engine.adu:
            return
        try:
            loader.verify(offer.digest)
        except SnapshotError:
            return  # The snapshot is corrupt. Catch-up will trigger another offer.
        if self._partial_order_engine is not None and not self._partial_order_engine.accepts_snapshot(
            loader.engine_state
        ):
            return  # It lacks locally executed commands. A later snapshot will include them.
        self._installing_slot = offer.slot
        snapshot = SnapshotCompleteRecord(offer.slot, offer.chunk_count, offer.digest)
        self.base_slot, is_retained = None, self._commit(snapshot)
        self._writes.call_when_durable(lambda: self._install(snapshot, loader, is_retained=is_retained))

    def _install(self, snapshot: SnapshotCompleteRecord, loader: SnapshotLoader, *, is_retained: bool) -> None:
        self._drain_engine()  # Pending decisions belong to the state that is about to be replaced.
        self._installing_slot = NO_SLOT
        self.latest = snapshot
        self._latest_snapshot_bytes = loader.size
        self._catch_up_throttle.on_snapshot()
        self._is_requested = False
        self.log_bytes = 0
        engine_state = loader.engine_state
        if self._partial_order_engine is not None and not self._partial_order_engine.accepts_snapshot(engine_state):
            return  # More commands were executed meanwhile. The snapshot is still valid for a restart.
        if snapshot.slot > self._engine.adu:
            self._is_starting = False
            self._state.install_from(loader)
            self.base_slot = snapshot.slot if is_retained else None
            self._on_installed()
        if self._partial_order_engine is not None:
            self._partial_order_engine.on_installed(snapshot.slot, engine_state)
        else:
            self._engine.on_installed(snapshot.slot)
