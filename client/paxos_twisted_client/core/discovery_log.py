"""The record of a pool's search for the leader, for error messages, reports and failover analysis."""

from collections import deque
from collections.abc import Callable, Sequence
from itertools import takewhile
from typing import Literal, NamedTuple

from paxos_twisted.common.address import Address
from paxos_twisted.common.types import DiscoveryAction, ReconnectCause
from paxos_twisted_client.limits import DISCOVERY_STEPS_MAX, RECONNECT_EVENTS_MAX


class ReconnectEvent(NamedTuple):
    """A record of the client switching away from a node or failing to reach it."""

    time_ns: int
    address: Address
    cause: ReconnectCause
    text: str
    waited_s: float
    """The time spent waiting for a timeout, or 0 for other causes."""


class DiscoveryStep(NamedTuple):
    """One step of leader discovery, recorded for failover analysis."""

    time_ns: int
    action: DiscoveryAction
    address: str = ""
    cause: ReconnectCause | Literal[""] = ""
    """The reconnect cause of a `LEFT` step."""


class DiscoveryLog:
    """The most recent steps and reconnects of one pool. Times are monotonic nanoseconds."""

    def __init__(self, now_ns: Callable[[], int]) -> None:
        self.steps: deque[DiscoveryStep] = deque(maxlen=DISCOVERY_STEPS_MAX)
        self.reconnect_events: deque[ReconnectEvent] = deque(maxlen=RECONNECT_EVENTS_MAX)
        self.reconnects = dict.fromkeys(ReconnectCause, 0)
        """The number of reconnects so far, by cause."""
        self._now_ns = now_ns

    def record_step(
        self, action: DiscoveryAction, address: Address | None = None, cause: ReconnectCause | Literal[""] = ""
    ) -> None:
        """Record a step that the pool takes now."""
        self.steps.append(DiscoveryStep(self._now_ns(), action, "" if address is None else str(address), cause))

    def record_reconnect(self, address: Address, cause: ReconnectCause, text: str, waited_s: float) -> ReconnectEvent:
        """Record that the pool leaves a node, or has failed to reach it."""
        self.reconnects[cause] += 1
        self.record_step(DiscoveryAction.LEFT, address, cause)
        event = ReconnectEvent(self._now_ns(), address, cause, text, waited_s)
        self.reconnect_events.append(event)
        return event

    def list_errors(self, time_ns: int) -> dict[Address, str]:
        """Return the latest error of each node since `time_ns`, most recent first."""
        errors: dict[Address, str] = {}
        for event in takewhile(lambda event: event.time_ns >= time_ns, reversed(self.reconnect_events)):
            errors.setdefault(event.address, event.text)
        return errors

    def steps_since(self, time_ns: int) -> Sequence[DiscoveryStep]:
        """Return the steps taken at or after `time_ns`, oldest first."""
        steps = self.steps
        if not steps or steps[-1].time_ns < time_ns:
            return ()
        return list(takewhile(lambda step: step.time_ns >= time_ns, reversed(steps)))[::-1]
