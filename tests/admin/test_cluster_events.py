"""Tests for clock offset estimation and event merging."""

from collections.abc import Iterator

import pytest

from paxos_twisted.admin import cluster_events as module
from paxos_twisted.admin.admin_client import AdminClient, NodeUnreachableError
from paxos_twisted.admin.cluster_events import (
    ClockOffset,
    CollectedEvents,
    NodeEvents,
    collect_events,
    measure_clock_offset,
    merge_events,
)
from paxos_twisted.admin.schemas import NodeEvent
from paxos_twisted.common.types import NodeId
from paxos_twisted.observability.traces.trace_templates import describe_event

MS = 1_000_000
WALL_OFFSET_NS = 1_234_567


class SkewedNode(AdminClient):
    """A node whose clock is ahead by `offset_ms`, with scripted (request, response) latencies in ms."""

    def __init__(
        self, node: int, time: FakeTime, offset_ms: int = 0, latencies: tuple[tuple[int, int], ...] = ((1, 1),)
    ):
        super().__init__(NodeId(node), None, None)
        self.time = time
        self.offset_ms = offset_ms
        self.latencies = iter([*latencies] + [latencies[-1]] * 20)

    def clock_ns(self) -> int:
        request_ms, response_ms = next(self.latencies)
        self.time.ns += request_ms * MS
        remote_ns = self.time.ns + self.offset_ms * MS
        self.time.ns += response_ms * MS
        return remote_ns

    def events(self) -> list[NodeEvent]:
        return [NodeEvent(1000 * MS + self.offset_ms * MS, "campaign")]


class DeadNode(SkewedNode):
    def clock_ns(self) -> int:
        raise NodeUnreachableError("connection refused")


class FakeTime:
    ns = 5_000 * MS

    def monotonic_ns(self) -> int:
        return self.ns - WALL_OFFSET_NS


@pytest.fixture
def time(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeTime]:
    fake_time = FakeTime()
    monkeypatch.setattr(module, "time", fake_time)
    monkeypatch.setattr(module, "to_wall_time_ns", lambda monotonic_ns: monotonic_ns + WALL_OFFSET_NS)
    yield fake_time


@pytest.mark.parametrize("offset_ms", [-3_600_000, 0, 40])
@pytest.mark.parametrize("latencies", [((5, 5),), ((90, 1), (1, 1), (1, 90)), ((2, 0),)])
def test_true_offset_is_within_uncertainty(time: FakeTime, offset_ms: int, latencies: object) -> None:
    clock = measure_clock_offset(SkewedNode(1, time, offset_ms, latencies), WALL_OFFSET_NS)  # type: ignore[arg-type]
    assert abs(clock.offset_ns - offset_ms * MS) <= clock.uncertainty_ns


def test_fastest_sample_determines_offset(time: FakeTime) -> None:
    assert measure_clock_offset(SkewedNode(1, time, 40, ((90, 1), (1, 1), (1, 90))), WALL_OFFSET_NS) == ClockOffset(
        40 * MS, 1 * MS
    )


def test_event_times_are_converted_to_local_clock(time: FakeTime) -> None:
    nodes = {NodeId(1): SkewedNode(1, time, 500), NodeId(2): SkewedNode(2, time, -500)}
    collected = collect_events(nodes)
    assert [entry.time_ns for entry in merge_events(collected)] == [1000 * MS] * 2
    assert collected.errors == {}


def test_unreachable_node_is_reported(time: FakeTime) -> None:
    collected = collect_events({NodeId(1): SkewedNode(1, time), NodeId(2): DeadNode(2, time)})
    assert list(collected.nodes) == ["1"]
    assert collected.errors == {"2": "connection refused"}


def test_merge_sorts_events_across_nodes() -> None:
    def make_events(*times: int) -> NodeEvents:
        return NodeEvents(ClockOffset(0, 0), [NodeEvent(time, "campaign") for time in times])

    collected = CollectedEvents("here", 0, 0, {"1": make_events(1, 4), "2": make_events(2, 3)}, {})
    assert [(entry.time_ns, entry.node) for entry in merge_events(collected)] == [(1, 1), (2, 2), (3, 2), (4, 1)]


@pytest.mark.parametrize(
    ("event", "text"),
    [
        (NodeEvent(0, "leader", peer=3, rnd=7), "becomes leader in round 7"),
        (NodeEvent(0, "leader", peer=1, rnd=7), "follows node 1"),
        (NodeEvent(0, "leader", peer=-1, cause="suspect"), "has no leader (suspect)"),
        (NodeEvent(0, "link_lost", peer=2), "loses the connection to node 2"),
        (NodeEvent(0, "eclipse"), "eclipse"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_event_formatting(event: NodeEvent, text: str) -> None:
    assert describe_event(event, 3) == text
