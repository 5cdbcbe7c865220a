"""What the page makes of the reels of real nodes. The reels are written by hand; times are milliseconds."""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.multipaxos.messages import HeartbeatReply, HeartbeatRequest
from paxos_twisted.observability.message_metadata import fields_of
from paxos_twisted.observability.recording import Event, Film
from paxos_twisted.observability.recording_segment import Reel, Reels
from tests.lab.webui.browser import Browser

pytestmark = [pytest.mark.integration, pytest.mark.requires("chromium")]

END = 9000
HEARTBEAT: Any = ("Heartbeat", "heartbeat", "I am here.", [], False, [])
KINDS = {"is dead": "fault", "is silent": "fault", "is heard again": "return", "is started": "return"}


def told(
    node: int,
    roles: Sequence[tuple[int, str, int, int]],
    events: Sequence[tuple[int, int, str]] = (),
    beats: Sequence[tuple[int, Any]] = (),
) -> Reels:
    """From the first of its roles on. `beats`: when it sends a heartbeat to some nodes, or gets one from a node."""
    start = roles[0][0]

    def us(time_ms: int) -> int:
        return (time_ms - start) * 1000

    reel = Reel(
        node=node,
        start=start * 1000,
        end=END * 1000,
        kinds=[HEARTBEAT],
        messages=[(us(at), other, 0) for at, other in beats],
        roles=[(us(at), role, leader, rnd) for at, role, leader, rnd in roles],
        decided=[(us(END), -1)],
        events=[Event(us(at), peer, KINDS[what], f"Node {peer} {what}.") for at, peer, what in events],
        calls=[],
        waiting=[],
        answers=0,
        clients=0,
    )
    return Reels(END * 1000, END * 1000, [reel])


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with Browser(tmp_path_factory.mktemp("browser")) as browser:
        yield browser


def show(page: Browser, folder: Path, *nodes: Reels) -> None:
    file = folder / "film.html"
    film = Film(folder.name, "multipaxos", "bank", [1, 2, 3], 0)
    file.write_text(film.recorded_page({NodeId(one.reels[0].node): (0, one) for one in nodes}), encoding="utf-8")
    page.open(file.as_uri())
    page.wait(f"document.querySelector('nav')?.innerText.includes('{folder.name}')")


def headline(page: Browser, time_ms: int) -> str:
    page.run(f"page.go({time_ms})")
    text: str = page.run("new Promise(done => setTimeout(() => done(document.querySelector('h1').innerText)))")
    return text.strip()


def test_the_past_of_a_restarted_node_is_what_the_others_tell(page: Browser, tmp_path: Path) -> None:
    death = [(5000, 2, "is dead"), (7100, 2, "is heard again")]
    show(
        page,
        tmp_path,
        told(1, [(0, "follower", 2, 1002), (3000, "follower", 3, 2003)], death, [(100, (2,))]),
        told(2, [(7000, "follower", 3, 2003)], [(7000, 2, "is started")]),
        told(3, [(0, "follower", 2, 1002), (3000, "leader", 3, 2003)], death),
    )
    assert headline(page, 1000) == "Node 2 leads. All nodes are up."
    assert headline(page, 4000) == "Node 3 leads. All nodes are up."
    assert page.run("page.film.value.state(2, 4000).role") == "follower"
    assert headline(page, 6000) == "Node 3 leads. Node 2 is down."
    assert headline(page, 8000) == "Node 3 leads. All nodes are up."
    assert not page.run("page.film.value.messages.some(one => one.isLost)")


def test_a_node_of_which_nobody_tells_is_not_called_down(page: Browser, tmp_path: Path) -> None:
    show(
        page,
        tmp_path,
        told(1, [(0, "leader", 1, 1001)], beats=[(2000, 3)]),
        told(2, [(0, "follower", 1, 1001)]),
        told(3, [(7000, "follower", 1, 1001)]),
    )
    assert headline(page, 1000) == "Node 1 leads. Nothing is known of node 3."
    assert headline(page, 3000) == "Node 1 leads. All nodes are up."


def test_a_film_does_not_open_at_a_fault_that_is_older_than_it(page: Browser, tmp_path: Path) -> None:
    story = [Event(1_000_000, 2, "fault", "Node 2 is dead."), Event(2_000_000, 2, "return", "Node 2 is heard again.")]
    nodes = [told(node, [(7000, "leader" if node == 1 else "follower", 1, 1001)]) for node in (1, 2, 3)]
    show(page, tmp_path, *(replace(one, story=story) for one in nodes))
    assert page.run("document.querySelector('h1').innerText").startswith("Node 1 leads.")


def test_a_partition_is_told_of_the_node_that_is_cut_off(page: Browser, tmp_path: Path) -> None:
    missed = [(2000, 1, "is silent"), (5000, 1, "is heard again")]
    alone = [(2010, 2, "is silent"), (2010, 3, "is silent"), (5000, 2, "is heard again"), (5000, 3, "is heard again")]
    show(
        page,
        tmp_path,
        told(1, [(0, "leader", 1, 1001), (2010, "follower", -1, 1001)], [*alone, (7000, 3, "is silent")]),
        told(2, [(0, "follower", 1, 1001), (2050, "leader", 2, 2002)], missed),
        told(3, [(0, "follower", 1, 1001), (2050, "follower", 2, 2002)], missed),
    )
    assert headline(page, 3000) == "Node 2 leads. Node 1 is cut off."
    assert headline(page, 6000) == "Node 2 leads. All nodes are up."
    assert headline(page, 8000) == "Node 2 leads. Node 1 does not hear node 3."
    story = page.run("[...document.querySelectorAll('.story span')].map(one => one.innerText)")
    assert story == ["Node 1 is cut off.", "Node 1 is heard again."]
    assert page.run("document.querySelector('.story .fault time').innerText").endswith(":02")


def test_heartbeats_are_told_apart_by_their_stamps() -> None:
    assert fields_of(HeartbeatRequest) == fields_of(HeartbeatReply) == {"a": "stamp"}


@pytest.mark.parametrize(("way_ms", "lost"), [(1, range(1000, 2000)), (120, range(0))], ids=["cut", "slow"])
def test_a_heartbeat_without_a_stamp_is_not_taken_for_another(
    page: Browser, tmp_path: Path, way_ms: int, lost: range
) -> None:
    sent = range(500, 3000, 50)
    came = [at + (way_ms if at >= 1000 else 1) for at in sent if at not in lost]
    show(
        page,
        tmp_path,
        told(1, [(0, "leader", 1, 1001)], beats=[(at, (2,)) for at in sent]),
        told(2, [(0, "follower", 1, 1001)], beats=[(at, 1) for at in came]),
    )
    ways = page.run("page.film.value.messages.filter(one => one.t >= 1000).map(one => !one.isLost && one.came - one.t)")
    assert ways == [at not in lost and way_ms for at in sent if at >= 1000]
