"""The transfer of a node's snapshot to the peers that need it."""

from functools import partial

from paxos_twisted.common.limits import CHUNK_READS_MAX
from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.records import SnapshotCompleteRecord
from paxos_twisted.replica.catch_up.snapshot_store import SnapshotStore
from paxos_twisted.replica.catch_up.state_transfer import (
    SnapshotData,
    SnapshotOffer,
    SnapshotRequest,
    SnapshotUnavailable,
)
from paxos_twisted.replica.interfaces import Disk, Network
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.snapshot_format import SnapshotBuilder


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
