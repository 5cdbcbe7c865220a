"""A node's recent leadership events with precise timestamps, served at /events and used in failover reports."""

from collections import deque
from collections.abc import Callable
from typing import Any

import msgspec

from paxos_twisted.common.limits import HAPPENINGS_KEPT
from paxos_twisted.consensus import events as facts


class Happening(msgspec.Struct, frozen=True, omit_defaults=True):
    """A leadership, link or membership event observed by one node."""

    time_ns: int
    """Monotonic time while stored in an `EventLog`; Unix time when exported. In nanoseconds."""
    event: str
    peer: int | None = None
    """The node that the event refers to, if any. In a leader event, -1 means that no leader is known."""
    rnd: int | None = None
    cause: str = ""


def happening_of(event: facts.Event) -> Happening | None:
    """Convert an engine event to a `NodeEvent` without a timestamp, or return None if it is not logged."""
    match event:
        case facts.LeaderChanged():
            return Happening(0, "leader", event.leader, event.rnd, event.cause)
        case facts.Suspected():
            return Happening(0, "suspected", event.node, cause=event.cause)
        case facts.Restored():
            return Happening(0, "restored", event.node)
        case facts.CampaignStarted():
            return Happening(0, "campaign")
        case facts.Phase1Started():
            return Happening(0, "phase1", rnd=event.rnd)
        case facts.Phase1Ended(outcome="quorum"):
            return Happening(0, "promised", rnd=event.rnd)
        case facts.Phase1Ended():
            return Happening(0, "phase1_failed", rnd=event.rnd, cause=event.outcome)
        case facts.FillEnded():
            return Happening(0, "filled", rnd=event.rnd)
        case facts.SteppedDown():
            return Happening(0, "stepped_down", rnd=event.rnd, cause=event.cause)
        case facts.StateDiverged() | facts.LineDiverged():
            return Happening(0, "diverged", event.node)
        case facts.ViewAsked():
            return Happening(0, "view_asked", rnd=event.epoch)
        case facts.ViewChanged():
            return Happening(0, "view", event.primary, event.epoch)
        case facts.Joined():
            return Happening(0, "joined")
        case facts.PeerRefused():
            return Happening(0, "refused", event.node)
        case facts.Shut():
            return Happening(0, "forgotten")
    return None


class Happenings:
    """A bounded in-memory log of node events that evicts the oldest first.

    Args:
        now: Returns monotonic time in seconds, so that intervals survive wall-clock adjustments.
        wall_ns: Returns Unix time in nanoseconds.
    """

    def __init__(self, now: Callable[[], float], wall_ns: Callable[[], int]) -> None:
        self._now = now
        self._wall_ns = wall_ns
        self._kept: deque[Happening] = deque(maxlen=HAPPENINGS_KEPT)
        self.listener: Callable[[Happening], None] | None = None
        """Optional callback that receives each new event, without its timestamp."""

    def note(self, event: str, peer: int | None = None) -> None:
        """Append an event with the current time."""
        self._add(Happening(0, event, peer))

    def on_event(self, event: facts.Event) -> None:
        """Append an engine event if its type is logged."""
        happening = happening_of(event)
        if happening is not None:
            self._add(happening)

    def since(self, monotonic_ns: int) -> list[Happening]:
        """Return the events after `monotonic_ns`, oldest first, with monotonic timestamps."""
        return [happening for happening in self._kept if happening.time_ns > monotonic_ns]

    def _add(self, happening: Happening) -> None:
        self._kept.append(msgspec.structs.replace(happening, time_ns=self._now_ns()))
        if self.listener is not None:
            self.listener(happening)

    def _now_ns(self) -> int:
        return round(self._now() * 1e9)

    def as_json(self) -> list[Any]:
        """Return all events, oldest first, with timestamps converted to Unix time using the current clock offset."""
        ahead_ns = self._wall_ns() - self._now_ns()
        return [
            msgspec.to_builtins(msgspec.structs.replace(happening, time_ns=happening.time_ns + ahead_ns))
            for happening in self._kept
        ]
