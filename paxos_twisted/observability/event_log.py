"""The last leadership events of a node with their exact times: /events shows them, reports are made from them."""

from collections import deque
from collections.abc import Callable
from typing import Any

import msgspec

from paxos_twisted.common.limits import HAPPENINGS_KEPT
from paxos_twisted.consensus import events as facts


class Happening(msgspec.Struct, frozen=True, omit_defaults=True):
    """Something that happened at this node. `cluster_events.py` puts them into sentences."""

    time_ns: int
    """Since 1970, by this machine's clock. While it is kept: by the monotonic clock."""
    event: str
    peer: int | None = None
    """The other node that it is about; -1: none."""
    rnd: int | None = None
    cause: str = ""


def happening_of(event: facts.Event) -> Happening | None:
    """What is to be remembered of an engine's event, without its time; None: nothing."""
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
    """A bounded list: old events are forgotten first.

    Args:
        now: seconds of a monotonic clock. Events keep their distances when somebody sets the wall clock.
        wall_ns: nanoseconds since 1970.
    """

    def __init__(self, now: Callable[[], float], wall_ns: Callable[[], int]) -> None:
        self._now = now
        self._wall_ns = wall_ns
        self._kept: deque[Happening] = deque(maxlen=HAPPENINGS_KEPT)
        self.listener: Callable[[Happening], None] | None = None
        """Is told what happens, without times, if somebody watches."""

    def note(self, event: str, peer: int | None = None) -> None:
        """Something happens now."""
        self._add(Happening(0, event, peer))

    def on_event(self, event: facts.Event) -> None:
        """The engine tells something."""
        happening = happening_of(event)
        if happening is not None:
            self._add(happening)

    def since(self, monotonic_ns: int) -> list[Happening]:
        """Those after a moment, oldest first, with times of the monotonic clock."""
        return [happening for happening in self._kept if happening.time_ns > monotonic_ns]

    def _add(self, happening: Happening) -> None:
        self._kept.append(msgspec.structs.replace(happening, time_ns=self._now_ns()))
        if self.listener is not None:
            self.listener(happening)

    def _now_ns(self) -> int:
        return round(self._now() * 1e9)

    def as_json(self) -> list[Any]:
        """Oldest first, with dates as the wall clock has them now."""
        ahead_ns = self._wall_ns() - self._now_ns()
        return [
            msgspec.to_builtins(msgspec.structs.replace(happening, time_ns=happening.time_ns + ahead_ns))
            for happening in self._kept
        ]
