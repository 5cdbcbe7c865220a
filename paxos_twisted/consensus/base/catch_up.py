"""Catch-up scheduling: when a lagging node requests decided slots, and from which peer."""

from collections.abc import Collection
from typing import Annotated

import msgspec
from msgspec import Meta

from paxos_twisted.common.types import NO_NODE, NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.link_monitor import LinkMonitor

SlotNumber = Annotated[Slot, Meta(ge=0, le=2**60)]
SlotOrNoSlot = Annotated[Slot, Meta(ge=-1, le=2**60)]

BACKOFF_FACTOR_MAX = 8


class CatchUpRequest(msgspec.Struct, array_like=True, tag=10, frozen=True, gc=False):
    """A request for the decided values from `slot` onward."""

    sender: NodeId
    slot: SlotNumber


class CatchUpReply(msgspec.Struct, array_like=True, tag=11, frozen=True, gc=False):
    """Decided values starting at `slot`. A `count` of 0 means that the sender has none to offer."""

    sender: NodeId
    slot: SlotNumber
    count: Annotated[int, Meta(ge=0)]
    values: bytes
    adu: SlotOrNoSlot


class CatchUpScheduler:
    """Tracker for peer progress and the single in-flight catch-up request. Times are in engine time."""

    def __init__(self, timeout_ms: int, links: LinkMonitor) -> None:
        self.timeout_ms = timeout_ms
        self._links = links
        self.peer_adus: dict[NodeId, Slot] = {}
        """The highest `adu` reported by each peer. It never decreases."""
        self._peer_first_slots: dict[NodeId, Slot] = {}  # Each peer's first uncompacted slot.
        self._last_adu = NO_SLOT
        self._last_activity_ms = 0
        self._backoff_ms = timeout_ms  # Doubles on each retry, so that replies do not pile up.
        self._source: NodeId = NO_NODE

    def record_peer_progress(self, node: NodeId, adu: Slot, first: Slot | None = None) -> None:
        """Record a peer's `adu` and, if given, its first uncompacted slot."""
        if first is not None:
            self._peer_first_slots[node] = first
        self.peer_adus[node] = max(adu, self.peer_adus.get(node, NO_SLOT))

    @property
    def target(self) -> Slot:
        """The highest slot that any peer has reported as decided."""
        return max(self.peer_adus.values(), default=NO_SLOT)

    def poll(self, adu: Slot, now_ms: int, connected: Collection[NodeId]) -> NodeId | None:
        """Return the peer to fetch from if this node is behind and the timeout has expired, or None."""
        if adu > self._last_adu or adu >= self.target:
            self._last_adu = adu
            self._last_activity_ms = now_ms
            self._source = NO_NODE
            self._backoff_ms = self.timeout_ms
            return None
        elapsed_ms = now_ms - self._last_activity_ms
        # Any peer may be sending the slots: the leader as proposals, or the source as a reply.
        senders = {*self._links.select_responsive(connected), self._source} - {NO_NODE}
        if not self._links.is_overdue(senders, elapsed_ms, self._backoff_ms):
            return None
        self._backoff_ms = min(2 * self._backoff_ms, BACKOFF_FACTOR_MAX * self.timeout_ms)
        return self._select_source(adu, now_ms, connected)

    def on_reply(self, adu: Slot, now_ms: int, connected: Collection[NodeId]) -> NodeId | None:
        """Handle a reply and return the peer to fetch more from immediately, or None."""
        if adu <= self._last_adu:
            return None  # No progress, so wait for the timeout before retrying.
        self._last_adu = adu
        self._last_activity_ms = now_ms
        self._backoff_ms = self.timeout_ms
        return None if adu >= self.target else self._select_source(adu, now_ms, connected, prefer_current=True)

    def _select_source(
        self, adu: Slot, now_ms: int, connected: Collection[NodeId], prefer_current: bool = False
    ) -> NodeId | None:
        candidates = sorted(node for node in connected if self.peer_adus.get(node, NO_SLOT) > adu)
        if not candidates:
            return None
        if self._backoff_ms < BACKOFF_FACTOR_MAX * self.timeout_ms:
            # Prefer peers that still have the slots in their log, because a snapshot transfer is slower.
            candidates = [node for node in candidates if self._peer_first_slots.get(node, 0) <= adu + 1] or candidates
        if not (prefer_current and self._source in candidates):
            # Rotate through the candidates in ID order.
            self._source = next((node for node in candidates if node > self._source), candidates[0])
        self._last_activity_ms = now_ms
        return self._source
