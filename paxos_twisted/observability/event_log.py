"""A node's recent leadership events with precise timestamps, served at /events and used in failover reports."""

from collections import deque
from collections.abc import Callable
from typing import Any

import msgspec

from paxos_twisted.common.limits import EVENT_LOG_ENTRIES_MAX
from paxos_twisted.consensus import events as engine_events


class NodeEvent(msgspec.Struct, frozen=True, omit_defaults=True):
    """A leadership, link or membership event observed by one node."""

    time_ns: int
    """Monotonic time while stored in an `EventLog`; Unix time when exported. In nanoseconds."""
    event: str
    peer: int | None = None
    """The node that the event refers to, if any. In a leader event, -1 means that no leader is known."""
    rnd: int | None = None
    cause: str = ""
    duration_ms: int = 0
    """The length of the stall that a "resumed" event ends."""


def to_node_event(event: engine_events.Event) -> NodeEvent | None:
    """Convert an engine event to a `NodeEvent` without a timestamp, or return None if it is not logged."""
    match event:
        case engine_events.LeaderChanged():
            return NodeEvent(0, "leader", event.leader, event.rnd, event.cause)
        case engine_events.Suspected():
            return NodeEvent(0, "suspected", event.node, cause=event.cause)
        case engine_events.Restored():
            return NodeEvent(0, "restored", event.node)
        case engine_events.CampaignStarted():
            return NodeEvent(0, "campaign")
        case engine_events.Phase1Started():
            return NodeEvent(0, "phase1", rnd=event.rnd)
        case engine_events.Phase1Ended(outcome=engine_events.Phase1Outcome.QUORUM):
            return NodeEvent(0, "promised", rnd=event.rnd)
        case engine_events.Phase1Ended():
            return NodeEvent(0, "phase1_failed", rnd=event.rnd, cause=event.outcome)
        case engine_events.ReproposalFinished():
            return NodeEvent(0, "filled", rnd=event.rnd)
        case engine_events.SteppedDown():
            return NodeEvent(0, "stepped_down", rnd=event.rnd, cause=event.cause)
        case engine_events.StateDiverged() | engine_events.SplitBrainDetected():
            return NodeEvent(0, "diverged", event.node)
        case engine_events.ViewChangeRequested():
            return NodeEvent(0, "view_asked", rnd=event.view_number)
        case engine_events.ViewChanged():
            return NodeEvent(0, "view", event.primary, event.view_number)
        case engine_events.Joined():
            return NodeEvent(0, "joined")
        case engine_events.PeerRejected():
            return NodeEvent(0, "peer_fenced", event.node, cause=event.reason)
        case engine_events.NodeFenced():
            return NodeEvent(0, "fenced")
    return None


class EventLog:
    """A bounded in-memory log of node events that evicts the oldest first.

    Args:
        now: Returns monotonic time in seconds, so that intervals survive wall-clock adjustments.
        wall_ns: Returns Unix time in nanoseconds.
    """

    def __init__(self, now: Callable[[], float], wall_ns: Callable[[], int]) -> None:
        self._now = now
        self._wall_ns = wall_ns
        self._events: deque[NodeEvent] = deque(maxlen=EVENT_LOG_ENTRIES_MAX)
        self.listener: Callable[[NodeEvent], None] | None = None
        """Optional callback that receives each new event, without its timestamp."""

    def record(self, event: str, peer: int | None = None, *, cause: str = "", duration_ms: int = 0) -> None:
        """Append an event with the current time."""
        self._add(NodeEvent(0, event, peer, cause=cause, duration_ms=duration_ms))

    def on_event(self, event: engine_events.Event) -> None:
        """Append an engine event if its type is logged."""
        node_event = to_node_event(event)
        if node_event is not None:
            self._add(node_event)

    def since(self, monotonic_ns: int) -> list[NodeEvent]:
        """Return the events after `monotonic_ns`, oldest first, with monotonic timestamps."""
        return [node_event for node_event in self._events if node_event.time_ns > monotonic_ns]

    def _add(self, node_event: NodeEvent) -> None:
        # A node without a quorum keeps starting pre-votes, which would evict the events that explain the outage.
        if len(self._events) == self._events.maxlen and node_event.event == self._events[-1].event == "campaign":
            self._events.pop()
        self._events.append(msgspec.structs.replace(node_event, time_ns=self._now_ns()))
        if self.listener is not None:
            self.listener(node_event)

    def _now_ns(self) -> int:
        return round(self._now() * 1e9)

    def as_json(self) -> list[Any]:
        """Return all events, oldest first, with timestamps converted to Unix time using the current clock offset."""
        offset_ns = self._wall_ns() - self._now_ns()
        return [
            msgspec.to_builtins(msgspec.structs.replace(node_event, time_ns=node_event.time_ns + offset_ns))
            for node_event in self._events
        ]
