"""Tests of how the player merges hand-written flight recorder data. Times are in milliseconds."""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.multipaxos.messages import HeartbeatReply, HeartbeatRequest
from paxos_twisted.observability.event_log import NodeEvent
from paxos_twisted.observability.recording.message_metadata import get_recorded_fields
from paxos_twisted.observability.recording.page import RecordedEvent, Recording
from paxos_twisted.observability.recording.recording_segment import RecordingSegment, RecordingUpdate
from paxos_twisted.server.recording.recorded_events import convert_events
from tests.lab.webui.browser import Browser

pytestmark = [pytest.mark.integration, pytest.mark.requires("chromium"), pytest.mark.stage("examples")]

END_MS = 9000
HEARTBEAT: Any = ("Heartbeat", "heartbeat", "reports that it is alive", [], False, [])
NODE_EVENTS = {
    "refused": ("link_refused", ""),
    "suspects": ("suspected", "timeout"),
    "restores": ("restored", ""),
    "starts": ("started", ""),
}


def make_events(node, events, origin_ms=0):
    """Convert rows of (time, peer, key of `NODE_EVENTS`) as a node would."""
    node_events = [
        NodeEvent(time_ms * 1_000_000, NODE_EVENTS[name][0], peer, cause=NODE_EVENTS[name][1])
        for time_ms, peer, name in events
    ]
    return convert_events(node_events, node, origin_ms * 1_000_000)


def make_update(
    node: int,
    roles: Sequence[tuple[int, str, int, int]],
    events: Sequence[tuple[int, int, str]] = (),
    heartbeats: Sequence[tuple[int, Any]] = (),
    members=(1, 2, 3),
    **fields,
) -> RecordingUpdate:
    """Build a node's update, starting at the time of its first role.

    Each heartbeat is (time, receivers) if the node sent it, or (time, sender) if the node received it.
    """
    start = roles[0][0]

    def to_offset_us(time_ms: int) -> int:
        return (time_ms - start) * 1000

    views = [(0, members, [], [], "")]
    for time_ms, peer, name in events:
        suspected = set(views[-1][2]) - {peer} | ({peer} if name in ("refused", "suspects") else set())
        views.append((to_offset_us(time_ms), members, sorted(suspected), [], ""))
    segment = RecordingSegment(
        node=node,
        start=start * 1000,
        end=END_MS * 1000,
        kinds=[HEARTBEAT],
        messages=[(to_offset_us(time_ms), other, 0) for time_ms, other in heartbeats],
        roles=[(to_offset_us(time_ms), role, leader, rnd) for time_ms, role, leader, rnd in roles],
        decided=[(to_offset_us(END_MS), -1)],
        events=make_events(node, events, start),
        views=views,
        calls=[],
        waiting=[],
        replies=0,
        clients=0,
    )
    return RecordingUpdate(END_MS * 1000, END_MS * 1000, [replace(segment, **fields)])


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with Browser(tmp_path_factory.mktemp("browser")) as browser:
        yield browser


def open_recording(page: Browser, directory: Path, *nodes: RecordingUpdate, engine="multipaxos", size=3) -> None:
    file = directory / "recording.html"
    recording = Recording(directory.name, engine, "bank", list(range(1, size + 1)), 0)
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
    crash_events = [(5000, 2, "refused"), (7100, 2, "restores")]
    open_recording(
        page,
        tmp_path,
        make_update(1, [(0, "follower", 2, 1002), (3000, "follower", 3, 2003)], crash_events, [(100, (2,))]),
        make_update(2, [(7000, "follower", 3, 2003)], [(7000, 2, "starts")]),
        make_update(3, [(0, "follower", 2, 1002), (3000, "leader", 3, 2003)], crash_events),
    )
    assert read_headline(page, 1000) == "Node 2 leads. All nodes are up."
    assert read_headline(page, 4000) == "Node 3 leads. All nodes are up."
    assert page.run("page.recording.value.state(2, 4000).role") == "up"
    assert read_headline(page, 6000) == "Node 3 leads. Node 2 is down."
    assert read_headline(page, 8000) == "Node 3 leads. All nodes are up."
    assert not page.run("page.recording.value.messages.some(item => item.isLost)")


def read_events(page, selector=""):
    return page.run(f"[...document.querySelectorAll('.events {selector} span')].map(item => item.innerText)")


def test_node_that_only_an_isolated_peer_suspects_is_shown_as_unknown(page: Browser, tmp_path: Path) -> None:
    events = [(2000, 2, "suspects"), (2000, 3, "suspects")]
    roles = [(0, "follower", 3, 1003), (2000, "follower", -1, 1003)]
    open_recording(page, tmp_path, make_update(1, roles, events))
    assert read_headline(page, 1000) == "Node 3 leads. All nodes are up."
    assert read_headline(page, 3000) == "No leader is known. There is no data for nodes 2 and 3."


def test_healthy_node_is_not_blamed_when_a_witness_has_lost_its_records(page: Browser, tmp_path: Path) -> None:
    """Node 1 is partitioned for a while, and later leader 3 is killed."""
    crash = (7000, 3, "refused")
    isolated = [(1000, 2, "suspects"), (1000, 3, "suspects"), (5000, 2, "restores"), (5000, 3, "restores"), crash]
    open_recording(
        page,
        tmp_path,
        make_update(1, [(0, "follower", 3, 1003), (1000, "follower", -1, 1003)], isolated),
        make_update(2, [(0, "follower", 3, 1003)], [(1000, 1, "suspects"), (5000, 1, "restores"), crash]),
    )
    assert read_headline(page, 3000) == "Node 3 leads. Node 1 is partitioned."
    assert read_events(page, ".fault") == ["Node 3 is down."]


@pytest.mark.parametrize("engine", ["multipaxos", "epaxos"])
def test_lost_quorum_is_named_without_blaming_either_end_of_a_link(page: Browser, tmp_path: Path, engine) -> None:
    roles = [(0, "follower", -1, -1)]
    crash = (1000, 3, "refused")
    updates = [make_update(node, roles, [crash, (2000, 3 - node, "suspects")]) for node in (1, 2)]
    open_recording(page, tmp_path, *updates, engine=engine)
    first = "No node serves." if engine == "epaxos" else "There is no leader."
    assert read_headline(page, 1500) == f"{first} Node 3 is down."
    assert read_headline(page, 3000) == "There is no quorum. Node 3 is down. Node 1 receives nothing from node 2."


def test_quorum_is_a_majority_of_the_current_members(page: Browser, tmp_path: Path) -> None:
    crashes = [(1000, node, "refused") for node in (3, 4, 5)]
    leader = make_update(1, [(0, "leader", 1, 1001)], crashes)
    open_recording(page, tmp_path, leader, make_update(2, [(0, "follower", 1, 1001)], crashes), size=5)
    assert read_headline(page, 3000) == "Node 1 leads. Node 3 is down. The members are nodes 1, 2 and 3."


def test_leader_that_was_added_later_is_named(page: Browser, tmp_path: Path) -> None:
    updates = [make_update(node, [(0, "follower", 4, 1004)], members=(1, 2, 3, 4)) for node in (1, 2, 3)]
    open_recording(page, tmp_path, *updates)
    assert read_headline(page, 3000).startswith("Node 4 leads. There is no data for node 4.")


def test_node_does_not_vouch_for_peers_that_it_has_never_reached(page: Browser, tmp_path: Path) -> None:
    update = make_update(2, [(0, "follower", -1, -1)], views=[(0, (1, 2, 3), [], [1, 3], "")])
    open_recording(page, tmp_path, update)
    assert read_headline(page, 500) == "No leader is known. There is no data for nodes 1 and 3."


def test_log_and_replies_of_a_node_without_data_are_shown_as_unknown(page: Browser, tmp_path: Path) -> None:
    open_recording(
        page, tmp_path, *(make_update(node, [(0, "follower", 3, 1003)], decided=[(0, -1)]) for node in (1, 2))
    )
    page.run(
        "window.drawn = new Set(); "
        "CanvasRenderingContext2D.prototype.fillText = function (text) {"
        " drawn.add(`${this.canvas.className}: ${text}`) }"
    )
    page.run("page.seek(3000)")
    page.wait("drawn.has('log: node 3') && drawn.has('topology: 3')")
    assert sorted(text for text in page.run("[...drawn]") if "no data" in text.lower()) == [
        "line: No data on the replies of node 3",
        "log: no data",
    ]


def test_repeated_pre_votes_do_not_evict_a_crash(page: Browser, tmp_path: Path) -> None:
    update = make_update(1, [(0, "candidate", -1, -1)])
    campaigns = convert_events([NodeEvent((2000 + index) * 1_000_000, "campaign") for index in range(1000)], 1, 0)
    open_recording(page, tmp_path, replace(update, event_history=[*make_events(1, [(1000, 3, "refused")]), *campaigns]))
    assert read_events(page) == ["Node 3 is down.", "Node 1 starts a pre-vote."]


def test_node_of_the_previous_release_hides_no_crash_and_blames_no_peer(page: Browser, tmp_path: Path) -> None:
    reports = [("fault", "down"), ("recovery", "reachable")] * 2 + [("fault", "unresponsive")]
    events = [
        RecordedEvent(1_000_000 * second, 2, kind, f"Node 2 is {status}.", status)
        for second, (kind, status) in enumerate(reports, 1)
    ]
    update = make_update(1, [(0, "leader", 1, 1001)], views=[])
    open_recording(page, tmp_path, replace(update, event_history=events))
    assert read_events(page, ".fault") == ["Node 2 is down."] * 2
    assert "Node 1 is too old to report links" in read_headline(page, 8000)


@pytest.mark.parametrize(("waiting", "ending"), [([], "are up."), (["ab12"], "One client waits, 7000 ms so far.")])
def test_client_waits_only_while_a_node_owes_it_a_reply(page: Browser, tmp_path: Path, waiting, ending) -> None:
    calls = [(1_000_000, "ab12", 1, None)]
    open_recording(page, tmp_path, make_update(1, [(0, "leader", 1, 1001)], calls=calls, waiting=waiting))
    assert read_headline(page, 8000).endswith(ending)


def test_player_does_not_open_at_fault_before_recording_start(page: Browser, tmp_path: Path) -> None:
    events = make_events(1, [(1000, 2, "refused"), (2000, 2, "restores")])
    nodes = [make_update(node, [(7000, "leader" if node == 1 else "follower", 1, 1001)]) for node in (1, 2, 3)]
    open_recording(page, tmp_path, *(replace(update, event_history=events) for update in nodes))
    assert page.run("document.querySelector('h1').innerText").startswith("Node 1 leads.")


def test_partition_is_attributed_to_isolated_node(page: Browser, tmp_path: Path) -> None:
    majority_events = [(2000, 1, "suspects"), (5000, 1, "restores")]
    isolated_events = [
        (2010, 2, "suspects"),
        (2010, 3, "suspects"),
        (5000, 2, "restores"),
        (5000, 3, "restores"),
    ]
    open_recording(
        page,
        tmp_path,
        make_update(
            1, [(0, "leader", 1, 1001), (2010, "follower", -1, 1001)], [*isolated_events, (7000, 3, "suspects")]
        ),
        make_update(2, [(0, "follower", 1, 1001), (2050, "leader", 2, 2002)], majority_events),
        make_update(3, [(0, "follower", 1, 1001), (2050, "follower", 2, 2002)], majority_events),
    )
    assert read_headline(page, 3000) == "Node 2 leads. Node 1 is partitioned."
    assert read_headline(page, 6000) == "Node 2 leads. All nodes are up."
    assert read_headline(page, 8000) == "Node 2 leads. Node 1 receives nothing from node 3."
    assert read_events(page, ".fault") == ["Node 3 suspects node 1 (timeout)."]
    assert read_events(page, ".recovery") == ["Node 2 no longer suspects node 1."]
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
