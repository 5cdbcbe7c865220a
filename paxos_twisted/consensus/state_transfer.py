"""State transfer: how a node that asks for truncated slots gets a peer's snapshot instead. The same for all engines.

laggard                    peer
   │  (asks for old slots)  │
   │ <──── SnapshotOffer ── │   slot, number of pieces, digest
   │ ── SnapshotRequest ──> │   a few pieces ahead of what is on disk here
   │ <───── SnapshotData ── │
   │        …               │   all pieces on disk, digest right: installed as a whole
"""

from typing import Annotated

import msgspec
from msgspec import Meta

from paxos_twisted.common.limits import SNAPSHOT_PIECE_BYTES_MAX
from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.node_metadata import Introduction
from paxos_twisted.consensus.records import SnapshotPiece

RETRY_MS = 500
"""A piece that did not come by then is asked for again."""

RETRIES_MAX = 6
"""After so many repetitions without a piece the transfer is given up; the laggard asks anybody again."""

AVOID_MS = 1000
"""A node whose snapshot could not be read is not taken at its word again for so long; another one may do."""

PIECES_MAX = 65_536

PIECES_AHEAD = 8
"""Pieces that are on their way to the laggard at a time, about 1 MB: a long line is full, and heartbeats pass."""

PIECES_UNSAVED_MAX = 32
"""Pieces that are on their way to its disk, or to itself."""


class SnapshotOffer(msgspec.Struct, array_like=True, tag=200, frozen=True, gc=False):
    """What you ask for is truncated here; this snapshot covers it."""

    sender: NodeId
    slot: Slot
    pieces: Annotated[int, Meta(ge=0, le=PIECES_MAX)]
    digest: str


class SnapshotRequest(msgspec.Struct, array_like=True, tag=201, frozen=True, gc=False):
    """Send me piece `index` of your snapshot of `slot`."""

    sender: NodeId
    slot: Slot
    index: Annotated[int, Meta(ge=0, le=PIECES_MAX)]


class SnapshotData(msgspec.Struct, array_like=True, tag=202, frozen=True, gc=False):
    """Piece `index` of the snapshot of `slot`."""

    sender: NodeId
    slot: Slot
    index: int
    data: Annotated[bytes, Meta(max_length=2 * SNAPSHOT_PIECE_BYTES_MAX)]


class Progress(msgspec.Struct, array_like=True, tag=203, frozen=True, gc=False):
    """My log is durable up to record number `last`: I may never come back with less.

    And, when nothing was decided for a while: after `slot` my state has this digest.
    """

    sender: NodeId
    last: int
    slot: Slot = NO_SLOT
    digest: Annotated[str, Meta(max_length=128)] = ""
    coverage: Annotated[str, Meta(max_length=128)] = ""
    """Names the set of commands that the digest covers, where `slot` only tells how many they are."""
    has_room: bool = True
    """My disk has space for more than what makes room."""
    date_ms: int = 0
    """What date it is, as the sender believes by itself; 0: its application has no use for dates."""


class SnapshotGone(msgspec.Struct, array_like=True, tag=204, frozen=True, gc=False):
    """My snapshot of `slot` cannot be read now, though I offered it: take another node's."""

    sender: NodeId
    slot: Slot


class SlowDown(msgspec.Struct, array_like=True, tag=206, frozen=True, gc=False):
    """Clients write faster than a node that comes back can follow: take very little from them for a moment."""

    sender: NodeId


SnapshotMessage = SnapshotOffer | SnapshotRequest | SnapshotData | SnapshotGone
TransferMessage = SnapshotMessage | Progress | Introduction | SlowDown


class Incoming:
    """A snapshot that is being fetched from one peer: which pieces to ask for next."""

    def __init__(self, offer: SnapshotOffer, now_ms: int) -> None:
        self.offer = offer
        self._taken = 0  # pieces that are here, and all before them
        self._early: dict[int, bytes] = {}  # pieces that have overtaken others
        self._saved = 0  # pieces that are on disk
        self._asked = 0  # pieces that were asked for
        self._heard_ms = now_ms
        self._retries = 0

    @property
    def is_complete(self) -> bool:
        """All pieces are on disk (their digest is still to be checked)."""
        return self._saved == self.offer.pieces

    def next_pieces(self) -> range:
        """The pieces to ask for now."""
        stop = min(self._taken + PIECES_AHEAD, self._saved + PIECES_UNSAVED_MAX, self.offer.pieces)
        asked = range(self._asked, stop)
        self._asked = max(self._asked, asked.stop)
        return asked

    def on_data(self, data: SnapshotData, now_ms: int) -> list[SnapshotPiece]:
        """Take a piece. Returns what can be put together now, in order."""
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
        """The next piece is on disk."""
        self._saved += 1
        self._heard_ms = now_ms

    def is_overdue(self, now_ms: int) -> bool:
        """Whether to ask again for what was asked for and did not come. Counts the repetitions."""
        if now_ms - self._heard_ms < RETRY_MS or self._asked == self._taken:
            return False
        self._heard_ms = now_ms
        self._asked = self._taken
        self._retries += 1
        return True

    @property
    def is_hopeless(self) -> bool:
        """Asked too often."""
        return self._retries > RETRIES_MAX
