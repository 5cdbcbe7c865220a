"""Catch-up scheduling: when a lagging node requests decided slots, and from which peer."""

from collections.abc import Collection
from typing import Annotated

import msgspec
from msgspec import Meta

from paxos_twisted.common.types import NO_NODE, NO_SLOT, NodeId, Slot

FromZero = Annotated[Slot, Meta(ge=0, le=2**60)]
Reached = Annotated[Slot, Meta(ge=-1, le=2**60)]

PATIENCE_GROWTH_MAX = 8


class CatchUpRequest(msgspec.Struct, array_like=True, tag=10, frozen=True, gc=False):
    """A request for the decided values from `slot` onward."""

    sender: NodeId
    slot: FromZero


class CatchUpReply(msgspec.Struct, array_like=True, tag=11, frozen=True, gc=False):
    """Decided values starting at `slot`. A `count` of 0 means that the sender has none to offer."""

    sender: NodeId
    slot: FromZero
    count: Annotated[int, Meta(ge=0)]
    values: bytes
    adu: Reached


class CatchUp:
    """Tracker for peer progress and the single in-flight catch-up request. Times are in engine time."""

    def __init__(self, patience_ms: int) -> None:
        self.patience_ms = patience_ms
        self.known: dict[NodeId, Slot] = {}
        """The highest `adu` reported by each peer. It never decreases."""
        self._first: dict[NodeId, Slot] = {}  # Each peer's first uncompacted slot.
        self._progress = NO_SLOT
        self._progress_ms = 0
        self._wait_ms = patience_ms  # Doubles on each retry, so that replies do not pile up.
        self._asked: NodeId = NO_NODE

    def note(self, node: NodeId, adu: Slot, first: Slot | None = None) -> None:
        """Record a peer's `adu` and, if given, its first uncompacted slot."""
        if first is not None:
            self._first[node] = first
        self.known[node] = max(adu, self.known.get(node, NO_SLOT))

    @property
    def target(self) -> Slot:
        """The highest slot that any peer has reported as decided."""
        return max(self.known.values(), default=NO_SLOT)

    def whom_to_ask(self, adu: Slot, now_ms: int, connected: Collection[NodeId]) -> NodeId | None:
        """Return the peer to fetch from if this node is behind and the timeout has expired, or None."""
        if adu > self._progress or adu >= self.target:
            self._progress = adu
            self._progress_ms = now_ms
            self._asked = NO_NODE
            self._wait_ms = self.patience_ms
            return None
        if now_ms - self._progress_ms < self._wait_ms:
            return None
        self._wait_ms = min(2 * self._wait_ms, PATIENCE_GROWTH_MAX * self.patience_ms)
        return self._ask(adu, now_ms, connected)

    def ask_again(self, adu: Slot, now_ms: int, connected: Collection[NodeId]) -> NodeId | None:
        """Handle a reply and return the peer to fetch more from immediately, or None."""
        if adu <= self._progress:
            return None  # No progress, so wait for the timeout before retrying.
        self._progress = adu
        self._progress_ms = now_ms
        self._wait_ms = self.patience_ms
        return None if adu >= self.target else self._ask(adu, now_ms, connected, same=True)

    def _ask(self, adu: Slot, now_ms: int, connected: Collection[NodeId], same: bool = False) -> NodeId | None:
        ahead = sorted(node for node in connected if self.known.get(node, NO_SLOT) > adu)
        if not ahead:
            return None
        if self._wait_ms < PATIENCE_GROWTH_MAX * self.patience_ms:
            # Prefer peers that still have the slots in their log, because a snapshot transfer is slower.
            ahead = [node for node in ahead if self._first.get(node, 0) <= adu + 1] or ahead
        if not (same and self._asked in ahead):
            # Rotate through the candidates in ID order.
            self._asked = next((node for node in ahead if node > self._asked), ahead[0])
        self._progress_ms = now_ms
        return self._asked
