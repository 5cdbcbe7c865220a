"""The conversion of a node's events to entries of the web UI's event list."""

from collections.abc import Iterable
from typing import Final

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.events import SuspicionCause
from paxos_twisted.observability.event_log import NodeEvent
from paxos_twisted.observability.recording.page import UNLISTED_EVENTS, EventStatus, RecordedEvent
from paxos_twisted.observability.traces.trace_templates import describe_event

PEER_STATUSES: Final = {
    "link_refused": EventStatus.DOWN,
    "link_up": EventStatus.CONNECTED,
    "restored": EventStatus.REACHABLE,
}
"""What an event says about its peer."""

OWN_STATUSES: Final = {"started": EventStatus.STARTED, "resumed": EventStatus.RESUMED}
"""What an event says about the node that reports it."""

HIGHLIGHTS: Final = {
    "link_refused": "fault",
    "faults_set": "fault",
    "faults_cleared": "recovery",
    "started": "recovery",
    "resumed": "recovery",
}


def convert_events(events: Iterable[NodeEvent], node: NodeId, origin_ns: int) -> list[RecordedEvent]:
    """Convert the events of `node`, with times in microseconds since the monotonic time `origin_ns`."""
    converted = (_convert_event(event, node, origin_ns) for event in events)
    return [event for event in converted if event.text or event.status]


def _convert_event(event: NodeEvent, node: NodeId, origin_ns: int) -> RecordedEvent:
    peer_status = PEER_STATUSES.get(event.event)
    if (event.event, event.cause) == ("suspected", SuspicionCause.TIMEOUT):
        peer_status = EventStatus.SUSPECTED
    if event.event in UNLISTED_EVENTS:
        text = ""
    elif peer_status is EventStatus.DOWN:
        text = f"Node {event.peer} is down."  # Every peer reports a crash, and the list shows it once.
    else:
        text = f"Node {node} {describe_event(event, node)}."
    return RecordedEvent(
        t=(event.time_ns - origin_ns) // 1000,
        node=event.peer if peer_status and event.peer else node,
        kind=HIGHLIGHTS.get(event.event, event.event),
        text=text,
        status=peer_status or OWN_STATUSES.get(event.event) or "",
        id=event.time_ns // 1000,
        duration_ms=event.duration_ms,
    )
