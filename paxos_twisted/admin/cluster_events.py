"""What happened at all nodes lately, on one clock: ours. `paxosctl events`, and what failover reports are made from.

Machines' clocks differ. How much is measured here, as NTP does it: a node says what time it is; it said so between our
question and its answer. The quickest of several rounds bounds the difference best, to half its duration.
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
    """A machine's clock, compared with ours."""

    offset_ns: int
    """What it shows more than ours."""
    uncertainty_ns: int
    """The offset may be wrong by this much, either way."""


class NodeEvents(msgspec.Struct, frozen=True):
    """What a node remembers, by its own clock."""

    clock: Clock
    events: list[Happening]


class Collected(msgspec.Struct, frozen=True):
    """The events of all nodes that answered, and who asked when by which clock."""

    host: str
    unix_ns: int
    monotonic_ns: int
    """The same moment as `unix_ns`, by the clock that histories of clients are written with."""
    nodes: dict[str, NodeEvents]
    errors: dict[str, str]


def compare_clocks(api: NodeApi, ahead_ns: int, rounds: int = ROUNDS) -> Clock:
    """Ask a node for the time, several times. `ahead_ns` is what our wall clock shows more than our monotonic one.

    Raises:
        NodeError: it does not answer.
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
    """Ask all nodes. Those that do not answer stand among the errors."""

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
    """An event of some node, by our clock."""

    time_ns: int
    node: int
    what: Happening


def merged(collected: Collected) -> list[Line]:
    """The events of all nodes in the order of time."""
    lines = [
        Line(event.time_ns - told.clock.offset_ns, int(node), event)
        for node, told in collected.nodes.items()
        for event in told.events
    ]
    return sorted(lines, key=lambda line: (line.time_ns, line.node))


def table(lines: Iterable[Line], collected: Collected) -> Table:
    """All events below each other, with the time since the one before."""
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
