"""Tests of how the player merges hand-written flight recorder data. Times are in milliseconds."""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.multipaxos.messages import HeartbeatReply, HeartbeatRequest
from paxos_twisted.observability.recording.message_metadata import get_recorded_fields
from paxos_twisted.observability.recording.page import RecordedEvent, Recording
from paxos_twisted.observability.recording.recording_segment import RecordingSegment, RecordingUpdate
from tests.lab.webui.browser import Browser

pytestmark = [pytest.mark.integration, pytest.mark.requires("chromium"), pytest.mark.stage("examples")]

END_MS = 9000
HEARTBEAT: Any = ("Heartbeat", "heartbeat", "reports that it is alive", [], False, [])
KINDS = {"is down": "fault", "is unresponsive": "fault", "is reachable": "recovery", "is started": "recovery"}


def make_update(
    node: int,
    roles: Sequence[tuple[int, str, int, int]],
    events: Sequence[tuple[int, int, str]] = (),
    heartbeats: Sequence[tuple[int, Any]] = (),
) -> RecordingUpdate:
    """Build a node's update, starting at the time of its first role.

    Each heartbeat is (time, receivers) if the node sent it, or (time, sender) if the node received it.
    """
    start = roles[0][0]

    def to_offset_us(time_ms: int) -> int:
        return (time_ms - start) * 1000

    segment = RecordingSegment(
        node=node,
        start=start * 1000,
        end=END_MS * 1000,
        kinds=[HEARTBEAT],
        messages=[(to_offset_us(time_ms), other, 0) for time_ms, other in heartbeats],
        roles=[(to_offset_us(time_ms), role, leader, rnd) for time_ms, role, leader, rnd in roles],
        decided=[(to_offset_us(END_MS), -1)],
        events=[
            RecordedEvent(
                to_offset_us(time_ms),
                peer,
                KINDS[description],
                f"Node {peer} {description}.",
                description.removeprefix("is "),
            )
            for time_ms, peer, description in events
        ],
        calls=[],
        waiting=[],
        replies=0,
        clients=0,
    )
    return RecordingUpdate(END_MS * 1000, END_MS * 1000, [segment])


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with Browser(tmp_path_factory.mktemp("browser")) as browser:
        yield browser


def open_recording(page: Browser, directory: Path, *nodes: RecordingUpdate) -> None:
    file = directory / "recording.html"
    recording = Recording(directory.name, "multipaxos", "bank", [1, 2, 3], 0)
    file.write_text(
        recording.render_captured_html({NodeId(update.segments[0].node): (0, update) for update in nodes}),
        encoding="utf-8",
    )
    page.open(file.as_uri())
    page.wait(f"document.querySelector('nav')?.innerText.includes('{directory.name}')")


def read_headline(page: Browser, time_ms: int) -> str:
    page.run(f"page.seek({time_ms})")
    text: str = page.run("new Promise(done => setTimeout(() => done(document.querySelector('h1').innerText)))")
    return text.strip()


def test_restarted_node_history_is_inferred_from_peers(page: Browser, tmp_path: Path) -> None:
    crash_events = [(5000, 2, "is down"), (7100, 2, "is reachable")]
    open_recording(
        page,
        tmp_path,
        make_update(1, [(0, "follower", 2, 1002), (3000, "follower", 3, 2003)], crash_events, [(100, (2,))]),
        make_update(2, [(7000, "follower", 3, 2003)], [(7000, 2, "is started")]),
        make_update(3, [(0, "follower", 2, 1002), (3000, "leader", 3, 2003)], crash_events),
    )
    assert read_headline(page, 1000) == "Node 2 leads. All nodes are up."
    assert read_headline(page, 4000) == "Node 3 leads. All nodes are up."
    assert page.run("page.recording.value.state(2, 4000).role") == "follower"
    assert read_headline(page, 6000) == "Node 3 leads. Node 2 is down."
    assert read_headline(page, 8000) == "Node 3 leads. All nodes are up."
    assert not page.run("page.recording.value.messages.some(item => item.isLost)")


def test_node_without_data_is_shown_as_unknown(page: Browser, tmp_path: Path) -> None:
    open_recording(
        page,
        tmp_path,
        make_update(1, [(0, "leader", 1, 1001)], heartbeats=[(2000, 3)]),
        make_update(2, [(0, "follower", 1, 1001)]),
        make_update(3, [(7000, "follower", 1, 1001)]),
    )
    assert read_headline(page, 1000) == "Node 1 leads. There is no data for node 3."
    assert read_headline(page, 3000) == "Node 1 leads. All nodes are up."


def test_player_does_not_open_at_fault_before_recording_start(page: Browser, tmp_path: Path) -> None:
    events = [
        RecordedEvent(1_000_000, 2, "fault", "Node 2 is down.", "down"),
        RecordedEvent(2_000_000, 2, "recovery", "Node 2 is reachable.", "reachable"),
    ]
    nodes = [make_update(node, [(7000, "leader" if node == 1 else "follower", 1, 1001)]) for node in (1, 2, 3)]
    open_recording(page, tmp_path, *(replace(update, event_history=events) for update in nodes))
    assert page.run("document.querySelector('h1').innerText").startswith("Node 1 leads.")


def test_partition_is_attributed_to_isolated_node(page: Browser, tmp_path: Path) -> None:
    majority_events = [(2000, 1, "is unresponsive"), (5000, 1, "is reachable")]
    isolated_events = [
        (2010, 2, "is unresponsive"),
        (2010, 3, "is unresponsive"),
        (5000, 2, "is reachable"),
        (5000, 3, "is reachable"),
    ]
    open_recording(
        page,
        tmp_path,
        make_update(
            1, [(0, "leader", 1, 1001), (2010, "follower", -1, 1001)], [*isolated_events, (7000, 3, "is unresponsive")]
        ),
        make_update(2, [(0, "follower", 1, 1001), (2050, "leader", 2, 2002)], majority_events),
        make_update(3, [(0, "follower", 1, 1001), (2050, "follower", 2, 2002)], majority_events),
    )
    assert read_headline(page, 3000) == "Node 2 leads. Node 1 is partitioned."
    assert read_headline(page, 6000) == "Node 2 leads. All nodes are up."
    assert read_headline(page, 8000) == "Node 2 leads. Node 1 receives nothing from node 3."
    events = page.run("[...document.querySelectorAll('.events span')].map(item => item.innerText)")
    assert events == ["Node 1 is partitioned.", "Node 1 is reachable."]
    assert page.run("document.querySelector('.events .fault time').innerText").endswith(":02")


def test_heartbeats_are_identified_by_stamp() -> None:
    assert get_recorded_fields(HeartbeatRequest) == get_recorded_fields(HeartbeatReply) == {"a": "stamp"}


@pytest.mark.parametrize(("latency_ms", "lost"), [(1, range(1000, 2000)), (120, range(0))], ids=["cut", "slow"])
def test_unstamped_heartbeats_are_matched_to_their_arrivals(
    page: Browser, tmp_path: Path, latency_ms: int, lost: range
) -> None:
    sent = range(500, 3000, 50)
    arrivals = [time_ms + (latency_ms if time_ms >= 1000 else 1) for time_ms in sent if time_ms not in lost]
    open_recording(
        page,
        tmp_path,
        make_update(1, [(0, "leader", 1, 1001)], heartbeats=[(time_ms, (2,)) for time_ms in sent]),
        make_update(2, [(0, "follower", 1, 1001)], heartbeats=[(time_ms, 1) for time_ms in arrivals]),
    )
    latencies = page.run(
        "page.recording.value.messages.filter(item => item.t >= 1000).map(item => !item.isLost && "
        "item.arrivedAt - item.t)"
    )
    assert latencies == [time_ms not in lost and latency_ms for time_ms in sent if time_ms >= 1000]
