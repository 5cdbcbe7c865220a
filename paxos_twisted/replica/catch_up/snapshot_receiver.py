"""The download and installation of a peer's snapshot.

A node may have memory for only one state, so it installs a peer's snapshot in the way that it restarts from its own::

    download ──> verify ──> commit ──> discard the old state ──> load from the disk ──> apply the later commands

Up to the commit, the old state serves clients, and a refused snapshot changes nothing. From the commit onward, a
restart would load the new snapshot, so a crash loses nothing. The engine resumes from the snapshot's slot as soon as
the old state is discarded. If it waited for the load, its source would take it for idle and compact the log again.
"""

from collections.abc import Callable
from functools import partial

from paxos_twisted.common.types import NO_NODE, NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.records import SnapshotChunkRecord, SnapshotCompleteRecord
from paxos_twisted.consensus.settings import TICK_MS
from paxos_twisted.replica.catch_up.catch_up_throttle import TRANSFER_WINDOW_MS
from paxos_twisted.replica.catch_up.snapshot_store import SnapshotStore
from paxos_twisted.replica.catch_up.state_transfer import (
    FAILED_SOURCE_BACKOFF_MS,
    SnapshotData,
    SnapshotDownload,
    SnapshotOffer,
    SnapshotRequest,
    SnapshotUnavailable,
)
from paxos_twisted.replica.config import RecoveredState
from paxos_twisted.replica.durability.write_barrier import WriteBarrier
from paxos_twisted.replica.interfaces import Network
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.snapshot_format import SnapshotError, SnapshotLoader, SnapshotVerifier

LOAD_WINDOW_CHUNKS = 4
"""Maximum number of outstanding reads while a snapshot is loaded. They may all complete in one reactor turn."""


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
