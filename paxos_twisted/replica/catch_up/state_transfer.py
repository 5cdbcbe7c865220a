"""The messages of snapshot transfer, to a node that needs compacted slots. All engines share this protocol.

The sender and the receiver are in `paxos_twisted.replica.catch_up.snapshots`.

::

    lagging node               peer
       │ ── catch-up request ─> │
       │ <──── SnapshotOffer ── │   slot, chunk count and digest
       │ ── SnapshotRequest ──> │   pipelined, a few chunks at a time
       │ <───── SnapshotData ── │
       │        ...             │   installed atomically once it is durable and the digest matches
"""

from typing import Annotated

import msgspec
from msgspec import Meta

from paxos_twisted.common.limits import SNAPSHOT_CHUNK_BYTES_MAX
from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.link_monitor import LinkMonitor
from paxos_twisted.consensus.node_metadata import JoinHandshake
from paxos_twisted.consensus.records import SnapshotChunkRecord

RETRY_MS = 500
"""Time without progress, apart from the link's delay, after which outstanding chunks are requested again."""

RETRIES_MAX = 6
"""Consecutive retries after which the download is abandoned and catch-up starts over."""

FAILED_SOURCE_BACKOFF_MS = 1000
"""Time for which offers are ignored from a peer whose snapshot was unreadable."""

CHUNKS_MAX = 65_536

CHUNKS_IN_FLIGHT_MAX = 8
"""Download window. At about 1 MB, it fills a high-latency link without starving heartbeats."""

CHUNKS_UNSAVED_MAX = 32
"""Maximum number of chunks that are requested but not yet durable."""


class SnapshotOffer(msgspec.Struct, array_like=True, tag=200, frozen=True, gc=False):
    """An offer of a snapshot in place of requested slots that have been compacted."""

    sender: NodeId
    slot: Slot
    chunk_count: Annotated[int, Meta(ge=0, le=CHUNKS_MAX)]
    digest: str


class SnapshotRequest(msgspec.Struct, array_like=True, tag=201, frozen=True, gc=False):
    """A request for chunk `index` of the snapshot at `slot`."""

    sender: NodeId
    slot: Slot
    index: Annotated[int, Meta(ge=0, le=CHUNKS_MAX)]


class SnapshotData(msgspec.Struct, array_like=True, tag=202, frozen=True, gc=False):
    """Chunk `index` of the snapshot at `slot`."""

    sender: NodeId
    slot: Slot
    index: int
    data: Annotated[bytes, Meta(max_length=SNAPSHOT_CHUNK_BYTES_MAX)]


class ProgressReport(msgspec.Struct, array_like=True, tag=203, frozen=True, gc=False):
    """A report that the sender's log is durable up to `last_record_no`, which lets peers detect state loss.

    If it included records that are still being written, an ordinary power failure would look like a rolled-back disk,
    and the peers would fence a healthy node.

    The sender also reports the latest `digest` of its state, taken at `slot`.
    """

    sender: NodeId
    last_record_no: int
    slot: Slot = NO_SLOT
    digest: Annotated[str, Meta(max_length=128)] = ""
    executed_set_hash: Annotated[str, Meta(max_length=128)] = ""
    """The hash checkpoint of the digest, or the set of commands that it covers if `slot` is only a count."""
    has_free_space: bool = True
    """Whether the sender has disk space for ordinary writes, as opposed to only those that free space."""
    wall_time_ms: int = 0
    """The sender's own wall-clock time, or 0 if it has no reading to offer."""
    table_digests: Annotated[dict[int, bytes], Meta(max_length=256)] = {}
    """A short digest of each nonempty table that `digest` covers, by its ID in snapshots."""
    agreed_time_ms: int = 0
    """The sender's agreed time, or 0 if it knows of none."""
    agreed_age_ms: int = 0
    """The time since a majority of the clocks last confirmed `agreed_time_ms`, as far as the sender knows."""


class SnapshotUnavailable(msgspec.Struct, array_like=True, tag=204, frozen=True, gc=False):
    """A notice that an offered snapshot cannot be read, so the receiver should try another peer."""

    sender: NodeId
    slot: Slot


class Throttle(msgspec.Struct, array_like=True, tag=206, frozen=True, gc=False):
    """A request to throttle client writes briefly so that a lagging node can catch up."""

    sender: NodeId


SnapshotMessage = SnapshotOffer | SnapshotRequest | SnapshotData | SnapshotUnavailable
TransferMessage = SnapshotMessage | ProgressReport | JoinHandshake | Throttle


class SnapshotDownload:
    """Flow control and retry state for downloading a snapshot from one peer."""

    def __init__(self, offer: SnapshotOffer, now_ms: int) -> None:
        self.offer = offer
        self._received_count = 0  # Length of the contiguous prefix received.
        self._out_of_order: dict[int, bytes] = {}
        self._saved_count = 0
        self._requested_count = 0
        self._last_activity_ms = now_ms
        self._retries = 0

    @property
    def is_complete(self) -> bool:
        """Whether all chunks are durable. The digest must still be verified."""
        return self._saved_count == self.offer.chunk_count

    def next_chunks(self) -> range:
        """Return the indexes of the chunks to request now, and mark them as requested."""
        stop = min(
            self._received_count + CHUNKS_IN_FLIGHT_MAX, self._saved_count + CHUNKS_UNSAVED_MAX, self.offer.chunk_count
        )
        indexes = range(self._requested_count, stop)
        self._requested_count = max(self._requested_count, indexes.stop)
        return indexes

    def on_data(self, data: SnapshotData, now_ms: int) -> list[SnapshotChunkRecord]:
        """Buffer a chunk and return the chunks that are now available in order."""
        # A late chunk of an abandoned download belongs to another snapshot. Mixed into this one, it would make the
        # digest check reject the whole transfer.
        if data.slot != self.offer.slot or data.sender != self.offer.sender:
            return []
        if not self._received_count <= data.index < self._received_count + CHUNKS_IN_FLIGHT_MAX:
            return []
        self._out_of_order[data.index] = data.data
        self._last_activity_ms = now_ms
        self._retries = 0
        chunks = []
        while self._received_count in self._out_of_order:
            chunks.append(
                SnapshotChunkRecord(data.slot, self._received_count, self._out_of_order.pop(self._received_count))
            )
            self._received_count += 1
        return chunks

    def on_saved(self, now_ms: int) -> None:
        """Record that one more chunk is durable."""
        self._saved_count += 1
        self._last_activity_ms = now_ms

    def poll_retry(self, now_ms: int, links: LinkMonitor) -> bool:
        """Return whether the outstanding requests have timed out. If so, rewind the window and count a retry."""
        is_waiting = self._requested_count != self._received_count
        if not (is_waiting and links.is_overdue((self.offer.sender,), now_ms - self._last_activity_ms, RETRY_MS)):
            return False
        self._last_activity_ms = now_ms
        self._requested_count = self._received_count
        self._retries += 1
        return True

    @property
    def retries_exhausted(self) -> bool:
        """Whether the download has exceeded `RETRIES_MAX`."""
        return self._retries > RETRIES_MAX
