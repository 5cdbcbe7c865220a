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

from paxos_twisted.admin.admin_client import Happening, NodeApi, NodeError, ask_all
from paxos_twisted.common.clock import date_ns
from paxos_twisted.common.types import NodeId
from paxos_twisted.observability.trace_templates import event_sentence

ROUNDS: Final = 8


class Clock(msgspec.Struct, frozen=True):
    """The estimated offset of a node's clock from the local clock."""

    offset_ns: int
    """Remote time minus local time."""
    uncertainty_ns: int
    """The maximum error of the offset in either direction."""


class NodeEvents(msgspec.Struct, frozen=True):
    """A node's events, timestamped by its own clock, and that clock's offset."""

    clock: Clock
    events: list[Happening]


class Collected(msgspec.Struct, frozen=True):
    """The events of all reachable nodes, with the host and time of collection."""

    host: str
    unix_ns: int
    monotonic_ns: int
    """The instant `unix_ns` on the monotonic clock, which client histories use."""
    nodes: dict[str, NodeEvents]
    errors: dict[str, str]


def compare_clocks(api: NodeApi, ahead_ns: int, rounds: int = ROUNDS) -> Clock:
    """Estimate a node's clock offset. `wall_offset_ns` is local Unix time minus local monotonic time.

    Raises:
        NodeError: The node is unreachable.
    """
    best: Clock | None = None
    for _ in range(rounds):
        before = time.monotonic_ns()
        told = api.clock_ns()
        after = time.monotonic_ns()
        half = (after - before) // 2
        if best is None or half < best.uncertainty_ns:
            best = Clock(told - ahead_ns - before - half, half)
    assert best is not None
    return best


def collect(apis: Mapping[NodeId, NodeApi]) -> Collected:
    """Fetch the events of all nodes. Unreachable nodes are listed in `errors`."""

    ahead_ns = date_ns(0)

    def ask(api: NodeApi) -> NodeEvents:
        return NodeEvents(compare_clocks(api, ahead_ns), api.events())

    asked = ask_all(apis.values(), ask)
    now_ns = time.monotonic_ns()
    return Collected(
        host=socket.gethostname(),
        unix_ns=now_ns + ahead_ns,
        monotonic_ns=now_ns,
        nodes={str(node): told for node, told in asked.items() if isinstance(told, NodeEvents)},
        errors={str(node): str(told) for node, told in asked.items() if isinstance(told, NodeError)},
    )


class Line(msgspec.Struct, frozen=True):
    """A node's event with its timestamp converted to the local clock."""

    time_ns: int
    node: int
    what: Happening


def merged(collected: Collected) -> list[Line]:
    """Return the events of all nodes in chronological order."""
    lines = [
        Line(event.time_ns - told.clock.offset_ns, int(node), event)
        for node, told in collected.nodes.items()
        for event in told.events
    ]
    return sorted(lines, key=lambda line: (line.time_ns, line.node))


def table(lines: Iterable[Line], collected: Collected) -> Table:
    """Render one row per event, with the time elapsed since the previous event."""
    shown = Table(box=None, pad_edge=False, caption=_about_clocks(collected), caption_justify="left")
    for name in ("time", "ms later", "node", "event"):
        shown.add_column(name, justify="right" if name in ("ms later", "node") else "left")
    before: int | None = None
    for line in lines:
        seconds, rest_ns = divmod(line.time_ns, 1_000_000_000)
        clock = time.strftime("%H:%M:%S", time.localtime(seconds)) + f".{rest_ns // 1000:06d}"
        later = "" if before is None else f"{(line.time_ns - before) / 1e6:,.1f}"
        shown.add_row(clock, later, str(line.node), Text(event_sentence(line.what, line.node)))
        before = line.time_ns
    return shown


def _about_clocks(collected: Collected) -> str:
    told = [
        f"node {node} {nodes.clock.offset_ns / 1e6:+.2f} ms (± {nodes.clock.uncertainty_ns / 1e6:.2f})"
        for node, nodes in collected.nodes.items()
    ]
    return "Times are of this machine's clock. The nodes' clocks differ from it by: " + ", ".join(told) if told else ""
