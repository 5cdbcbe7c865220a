"""Snapshot transfer to a node that needs compacted slots. All engines share this protocol.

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

from paxos_twisted.common.limits import SNAPSHOT_PIECE_BYTES_MAX
from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.node_metadata import Introduction
from paxos_twisted.consensus.records import SnapshotPiece

RETRY_MS = 500
"""Time without progress after which outstanding chunks are requested again."""

RETRIES_MAX = 6
"""Consecutive retries after which the download is abandoned and catch-up starts over."""

AVOID_MS = 1000
"""Time for which offers are ignored from a peer whose snapshot was unreadable."""

PIECES_MAX = 65_536

PIECES_AHEAD = 8
"""Download window. At about 1 MB, it fills a high-latency link without starving heartbeats."""

PIECES_UNSAVED_MAX = 32
"""Maximum number of chunks that are requested but not yet durable."""


class SnapshotOffer(msgspec.Struct, array_like=True, tag=200, frozen=True, gc=False):
    """An offer of a snapshot in place of requested slots that have been compacted."""

    sender: NodeId
    slot: Slot
    pieces: Annotated[int, Meta(ge=0, le=PIECES_MAX)]
    digest: str


class SnapshotRequest(msgspec.Struct, array_like=True, tag=201, frozen=True, gc=False):
    """A request for chunk `index` of the snapshot at `slot`."""

    sender: NodeId
    slot: Slot
    index: Annotated[int, Meta(ge=0, le=PIECES_MAX)]


class SnapshotData(msgspec.Struct, array_like=True, tag=202, frozen=True, gc=False):
    """Chunk `index` of the snapshot at `slot`."""

    sender: NodeId
    slot: Slot
    index: int
    data: Annotated[bytes, Meta(max_length=2 * SNAPSHOT_PIECE_BYTES_MAX)]


class Progress(msgspec.Struct, array_like=True, tag=203, frozen=True, gc=False):
    """A report that the sender's log is durable up to `last_record_no`, which lets peers detect state loss.

    An idle sender also reports the `digest` of its state at `slot`.
    """

    sender: NodeId
    last: int
    slot: Slot = NO_SLOT
    digest: Annotated[str, Meta(max_length=128)] = ""
    coverage: Annotated[str, Meta(max_length=128)] = ""
    """The set of commands that the digest covers, for engines in which `slot` is only a count."""
    has_room: bool = True
    """Whether the sender has disk space for ordinary writes, as opposed to only those that free space."""
    date_ms: int = 0
    """The sender's own wall-clock time, or 0 if the application does not use time."""


class SnapshotGone(msgspec.Struct, array_like=True, tag=204, frozen=True, gc=False):
    """A notice that an offered snapshot cannot be read, so the receiver should try another peer."""

    sender: NodeId
    slot: Slot


class SlowDown(msgspec.Struct, array_like=True, tag=206, frozen=True, gc=False):
    """A request to throttle client writes briefly so that a lagging node can catch up."""

    sender: NodeId


SnapshotMessage = SnapshotOffer | SnapshotRequest | SnapshotData | SnapshotGone
TransferMessage = SnapshotMessage | Progress | Introduction | SlowDown


class Incoming:
    """Flow control and retry state for downloading a snapshot from one peer."""

    def __init__(self, offer: SnapshotOffer, now_ms: int) -> None:
        self.offer = offer
        self._taken = 0  # Length of the contiguous prefix received.
        self._early: dict[int, bytes] = {}
        self._saved = 0
        self._asked = 0
        self._heard_ms = now_ms
        self._retries = 0

    @property
    def is_complete(self) -> bool:
        """Whether all chunks are durable. The digest must still be verified."""
        return self._saved == self.offer.pieces

    def next_pieces(self) -> range:
        """Return the indexes of the chunks to request now, and mark them as requested."""
        stop = min(self._taken + PIECES_AHEAD, self._saved + PIECES_UNSAVED_MAX, self.offer.pieces)
        asked = range(self._asked, stop)
        self._asked = max(self._asked, asked.stop)
        return asked

    def on_data(self, data: SnapshotData, now_ms: int) -> list[SnapshotPiece]:
        """Buffer a chunk and return the chunks that are now available in order."""
        if data.slot != self.offer.slot or data.sender != self.offer.sender:
            return []
        if not self._taken <= data.index < self._taken + PIECES_AHEAD:
            return []
        self._early[data.index] = data.data
        self._heard_ms = now_ms
        self._retries = 0
        pieces = []
        while self._taken in self._early:
            pieces.append(SnapshotPiece(data.slot, self._taken, self._early.pop(self._taken)))
            self._taken += 1
        return pieces

    def on_saved(self, now_ms: int) -> None:
        """Record that one more chunk is durable."""
        self._saved += 1
        self._heard_ms = now_ms

    def is_overdue(self, now_ms: int) -> bool:
        """Return whether the outstanding requests have timed out. If so, rewind the window and count a retry."""
        if now_ms - self._heard_ms < RETRY_MS or self._asked == self._taken:
            return False
        self._heard_ms = now_ms
        self._asked = self._taken
        self._retries += 1
        return True

    @property
    def is_hopeless(self) -> bool:
        """Whether the download has exceeded `RETRIES_MAX`."""
        return self._retries > RETRIES_MAX
