"""Merge the event logs of all nodes onto the local clock, for `paxosctl events` and failover reports.

Clock offsets are estimated as in NTP. A node reads its clock between the request and the response, so the error is at
most half the round-trip time. The fastest of several samples gives the tightest bound.
"""

import socket
import time
from collections.abc import Iterable, Mapping
from typing import Final

import msgspec
from rich.table import Table
from rich.text import Text

from paxos_twisted.admin.admin_client import AdminClient, NodeError, query_all
from paxos_twisted.admin.schemas import NodeEvent
from paxos_twisted.common.clock import to_wall_time_ns
from paxos_twisted.common.time_format import format_time
from paxos_twisted.common.types import NodeId
from paxos_twisted.observability.traces.trace_templates import describe_event

CLOCK_SAMPLES: Final = 8


class ClockOffset(msgspec.Struct, frozen=True):
    """The estimated offset of a node's clock from the local clock."""

    offset_ns: int
    """Remote time minus local time."""
    uncertainty_ns: int
    """The maximum error of the offset in either direction."""


class NodeEvents(msgspec.Struct, frozen=True):
    """A node's events, timestamped by its own clock, and that clock's offset."""

    clock: ClockOffset
    events: list[NodeEvent]


class CollectedEvents(msgspec.Struct, frozen=True):
    """The events of all reachable nodes, with the host and time of collection."""

    host: str
    unix_ns: int
    monotonic_ns: int
    """The instant `unix_ns` on the monotonic clock, which client histories use."""
    nodes: dict[str, NodeEvents]
    errors: dict[str, str]


def measure_clock_offset(api: AdminClient, wall_offset_ns: int, samples: int = CLOCK_SAMPLES) -> ClockOffset:
    """Estimate a node's clock offset. `wall_offset_ns` is local Unix time minus local monotonic time.

    Raises:
        NodeError: The node is unreachable.
    """
    best: ClockOffset | None = None
    for _ in range(samples):
        sent_ns = time.monotonic_ns()
        remote_ns = api.clock_ns()
        received_ns = time.monotonic_ns()
        half_rtt_ns = (received_ns - sent_ns) // 2
        if best is None or half_rtt_ns < best.uncertainty_ns:
            best = ClockOffset(remote_ns - wall_offset_ns - sent_ns - half_rtt_ns, half_rtt_ns)
    assert best is not None
    return best


def collect_events(apis: Mapping[NodeId, AdminClient]) -> CollectedEvents:
    """Fetch the events of all nodes. Unreachable nodes are listed in `errors`."""
    wall_offset_ns = to_wall_time_ns(0)

    def fetch_events(api: AdminClient) -> NodeEvents:
        return NodeEvents(measure_clock_offset(api, wall_offset_ns), api.events())

    results = query_all(apis.values(), fetch_events)
    now_ns = time.monotonic_ns()
    return CollectedEvents(
        host=socket.gethostname(),
        unix_ns=now_ns + wall_offset_ns,
        monotonic_ns=now_ns,
        nodes={str(node): result for node, result in results.items() if isinstance(result, NodeEvents)},
        errors={str(node): str(result) for node, result in results.items() if isinstance(result, NodeError)},
    )


class ClusterEvent(msgspec.Struct, frozen=True):
    """A node's event with its timestamp converted to the local clock."""

    time_ns: int
    node: int
    event: NodeEvent


def merge_events(collected: CollectedEvents) -> list[ClusterEvent]:
    """Return the events of all nodes in chronological order."""
    entries = [
        ClusterEvent(event.time_ns - node_events.clock.offset_ns, int(node), event)
        for node, node_events in collected.nodes.items()
        for event in node_events.events
    ]
    return sorted(entries, key=lambda entry: (entry.time_ns, entry.node))


def render_events_table(entries: Iterable[ClusterEvent], collected: CollectedEvents) -> Table:
    """Render one row per event, with the time elapsed since the previous event."""
    table = Table(box=None, pad_edge=False, caption=_format_clock_offsets(collected), caption_justify="left")
    for name in ("time", "delta (ms)", "node", "event"):
        table.add_column(name, justify="right" if name in ("delta (ms)", "node") else "left", no_wrap=name != "event")
    previous_ns: int | None = None
    for entry in entries:
        timestamp = format_time(entry.time_ns // 1000 / 1000, "microseconds")
        delta = "" if previous_ns is None else f"{(entry.time_ns - previous_ns) / 1e6:,.1f}"
        table.add_row(timestamp, delta, str(entry.node), Text(describe_event(entry.event, entry.node)))
        previous_ns = entry.time_ns
    return table


def _format_clock_offsets(collected: CollectedEvents) -> str:
    offsets = [
        f"node {node} {node_events.clock.offset_ns / 1e6:+.2f} ms (± {node_events.clock.uncertainty_ns / 1e6:.2f})"
        for node, node_events in collected.nodes.items()
    ]
    return "Times use this host's clock. Node clock offsets: " + ", ".join(offsets) if offsets else ""
