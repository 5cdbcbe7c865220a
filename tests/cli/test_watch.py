"""Tests for merging, filtering and printing live traces."""

import io
from collections.abc import Sequence
from typing import Any

import click
import pytest
from rich.console import Console

from paxos_twisted.admin.admin_client import AdminClient, NodeError, NodeUnreachableError
from paxos_twisted.admin.cluster_events import ClockOffset
from paxos_twisted.cli import watch as module
from paxos_twisted.cli.watch import TraceFilter, TraceMerger, TracePrinter, make_banner, parse_filter
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import parse
from paxos_twisted.config.render import make_config
from paxos_twisted.observability.traces.trace_types import DECIDED, TraceBatch, TraceLine

MS = 1_000_000


class ScriptedNode(AdminClient):
    """A node with a skewed clock that returns scripted trace batches, then becomes unreachable."""

    def __init__(self, node_id: int, offset_ms: int, batches: Sequence[TraceBatch]) -> None:
        super().__init__(NodeId(node_id), None, None)
        self.offset_ms = offset_ms
        self.batches = iter(batches)

    def poll_trace(self, previous: TraceBatch) -> TraceBatch:
        batch = next(self.batches, None)
        if batch is None:
            raise NodeUnreachableError("connection refused")
        return batch


def make_batch(node: int, now_ms: int, *times_ms: int) -> TraceBatch:
    return TraceBatch("w", 1, now_ms * MS, tuple(TraceLine(ms * MS, node, "leader", "") for ms in times_ms))


def test_lines_are_held_until_all_nodes_catch_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "measure_clock_offset", lambda api, wall_offset_ns: ClockOffset(api.offset_ms * MS, MS))
    nodes = [
        ScriptedNode(1, 500, [make_batch(1, 510, 505, 509), make_batch(1, 530, 525)]),
        ScriptedNode(
            2, 0, [make_batch(2, 7, 6), make_batch(2, 29, 26)]
        ),  # The offset is within the measurement uncertainty.
    ]
    merger = TraceMerger({node.node: node for node in nodes})
    assert [(line.node, line.time_ns // MS) for line in merger.poll()] == [(1, 5), (2, 6)]
    assert [(line.node, line.time_ns // MS) for line in merger.poll()] == [(1, 9), (1, 25), (2, 26)]
    assert merger.poll() == [], "both nodes are unreachable"


def test_dropped_lines_are_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "measure_clock_offset", lambda api, wall_offset_ns: ClockOffset(0, 0))
    overflowed = TraceBatch("w", 3000, 9 * MS, make_batch(1, 9, 8).lines)
    merger = TraceMerger({NodeId(1): ScriptedNode(1, 0, [make_batch(1, 5, 4), overflowed])})
    merger.poll()
    assert [line.text for line in merger.poll()] == ["dropped 2,998 trace lines (buffer overflow)", ""]


def test_poll_fails_if_no_node_is_reachable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "measure_clock_offset", lambda api, wall_offset_ns: ClockOffset(0, 0))
    with pytest.raises(NodeError, match="node 1: connection refused"):
        TraceMerger({NodeId(1): ScriptedNode(1, 0, [])}).poll()


LINES = (
    TraceLine(
        0, 3, "Accept", 'proposes "deposit 17 100" in slot 5, round 1003', (1, 2), slot=5, count=1, clients=("5d3e",)
    ),
    TraceLine(1, 1, "Learn", "voted in slot 5, round 1003", (3,), slot=5, count=1),
    TraceLine(2, 3, DECIDED, 'slot 5: "deposit 17 100"', slot=5, count=1, clients=("5d3e",)),
    TraceLine(3, 1, DECIDED, 'slot 5: "deposit 17 100"', slot=5, count=1, clients=("5d3e",)),
    TraceLine(
        4, 2, "Prepare", "requests a promise for round 2002 and the votes for slot 6 onward", (1,), slot=6, count=1
    ),
    TraceLine(5, 2, "leader", "becomes leader in round 2002"),
)


@pytest.mark.parametrize(
    ("trace_filter", "kinds"),
    [
        pytest.param(TraceFilter(), "Accept Learn decided Prepare leader", id="a decision is shown once"),
        pytest.param(parse_filter("prepare, Learn", "", "", ""), "Learn Prepare", id="by kind"),
        pytest.param(parse_filter("", "2", "", ""), "Accept Prepare leader", id="by sending or receiving node"),
        pytest.param(parse_filter("", "", "5", ""), "Accept Learn decided", id="by slot"),
        pytest.param(
            parse_filter("", "", "", "5D"), "Accept Learn decided", id="by client, with the votes for its commands"
        ),
    ],
)
def test_filters(trace_filter: TraceFilter, kinds: str) -> None:
    assert " ".join(line.kind for line in TracePrinter((1, 2, 3), trace_filter).filter_lines(LINES)) == kinds


def test_invalid_filter_is_rejected() -> None:
    with pytest.raises(click.UsageError, match=r"unknown type 'prepair'; expected one of .*Prepare"):
        parse_filter("Prepair", "", "", "")
    with pytest.raises(click.UsageError, match="unknown node 9"):
        TracePrinter((1, 2, 3), parse_filter("", "2,9", "", ""))
    with pytest.raises(click.UsageError, match="expected a slot number, got 'last'"):
        parse_filter("", "", "last", "")


def test_output_wraps_at_80_columns(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TZ", "UTC")
    out = io.StringIO()
    TracePrinter((1, 2, 3), console=Console(file=out, width=80, markup=False, highlight=False)).show(LINES)
    assert (
        out.getvalue()
        == """\
00:00.000  3 → all  Accept: proposes "deposit 17 100" in slot 5, round 1003
00:00.000  1 → 3    Learn: voted in slot 5, round 1003
00:00.000  3        ✓ decided slot 5: "deposit 17 100"  client 5d3e
00:00.000  2 → 1    Prepare: requests a promise for round 2002 and the votes for
                    slot 6 onward
00:00.000  2        becomes leader in round 2002
"""
    )


def test_epaxos_routes_are_numbered_like_instances() -> None:
    out = io.StringIO()
    lines = [
        TraceLine(0, 7, "PreAccept", "proposes instance 3.0", (9, 1), replica=3, slot=0),
        TraceLine(0, 7, "Commit", "commits instance 3.0", (1, 2, 5, 9), replica=3, slot=0),
    ]
    TracePrinter((9, 1, 2, 5, 7), names_replicas=True, console=Console(file=out, width=80)).show(lines)
    assert [line.split("  ")[1] for line in out.getvalue().splitlines()] == ["R3 → R4 R0", "R3 → all"]


@pytest.mark.parametrize(
    ("keys", "omitted"),
    [({}, "Heartbeats and reads"), ({"profile": "lab"}, "Heartbeats"), ({"engine": "epaxos"}, "Heartbeats")],
)
def test_banner_says_what_is_omitted(keys: dict[str, Any], omitted: str) -> None:
    banner = make_banner(parse(make_config(**keys)))
    assert f" {omitted} are omitted" in banner
    assert ("R0 is node 1, R1 is node 2" in banner) == ("engine" in keys)
