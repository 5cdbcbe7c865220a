"""Browser tests that no part of the page is covered or cut off, on screens from a phone to a projector."""

import itertools
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pytest

from paxos_twisted.observability.recording.page import render_player
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.simulator.counterexamples.counterexample import pack_counterexample
from paxos_twisted_lab.webui.interactive_game import Game, GameConfig
from tests.cluster_tools import start
from tests.lab.webui.browser import Browser
from tests.lab.webui.panels import NEXT_FRAME, record_cached_counterexample, show
from tests.relaxed_timeouts import RELAXED_CONFIG

pytestmark = [pytest.mark.integration, pytest.mark.requires("chromium"), pytest.mark.stage("examples")]

SCREENS: Final = ((390, 720), (1280, 800), (1366, 650), (1920, 1080))
ENGINES: Final = ("multipaxos", "primary-backup", "epaxos")

FIND_HIDDEN_PARTS: Final = """(() => {
    const isUncovered = (part) => {
        const {left, right, top, bottom} = part.getBoundingClientRect();
        const points = [[left + 2, (top + bottom) / 2], [right - 2, (top + bottom) / 2],
                        [(left + right) / 2, top + 2], [(left + right) / 2, bottom - 2]];
        return points.every(([x, y]) => part.contains(document.elementFromPoint(x, y)));
    };
    const parts = document.querySelectorAll(
        'h1, canvas, .controls button, .actions button, .quorums p, .legend, .epaxos > *, .subtitle button,'
        + '.node-table tr, .node-table p');
    const hidden = [...parts].filter((part) => {
        if (!part.checkVisibility()) return false;
        if (innerWidth < 600) part.scrollIntoView({block: 'center'});  // Only a phone may need to scroll.
        return !isUncovered(part);
    }).map((part) => part.ariaLabel || part.innerText.split('\\n')[0]);
    scrollTo(0, 0);
    return document.documentElement.scrollWidth > innerWidth ? [...hidden, 'the right edge'] : hidden;
})()"""

RECORD_CAPTIONS: Final = """window.drawn = {};
for (const canvas of document.querySelectorAll('.topology, .time')) {
    const ctx = canvas.getContext('2d');
    const original = CanvasRenderingContext2D.prototype;
    ctx.clearRect = (x, y, width, height) => {
        drawn[canvas.className] = {width, height, boxes: []};
        original.clearRect.call(ctx, x, y, width, height);
    };
    ctx.fillText = (text, x, y, ...rest) => {
        const size = ctx.measureText(text);
        drawn[canvas.className].boxes.push([
            text, x - size.actualBoundingBoxLeft, y - size.actualBoundingBoxAscent,
            x + size.actualBoundingBoxRight, y + size.actualBoundingBoxDescent]);
        original.fillText.call(ctx, text, x, y, ...rest);
    };
}
0"""


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with Browser(tmp_path_factory.mktemp("browser")) as browser:
        yield browser


def find_colliding_captions(drawn: dict[str, Any]) -> list[str]:
    """Return the texts of a canvas that overlap each other or its edge."""
    boxes = drawn["boxes"]
    assert boxes
    clipped = [text for text, x0, y0, x1, y1 in boxes if min(x0, y0, drawn["width"] - x1, drawn["height"] - y1) < -1]
    overlapping = [
        f"{a[0]} / {b[0]}"
        for a, b in itertools.combinations(boxes, 2)
        if a[1] < b[3] and b[1] < a[3] and a[2] < b[4] and b[2] < a[4]
    ]
    return clipped + overlapping


def check_every_screen(page: Browser, times: list[float]) -> None:
    page.run(RECORD_CAPTIONS)
    problems = []
    for (width, height), time in itertools.product(SCREENS, times):
        page.resize(width, height)
        page.run(f"page.seek({time}); {NEXT_FRAME}")
        page.run(NEXT_FRAME)  # A canvas is redrawn in the frame after the one that resized it.
        found = page.run(FIND_HIDDEN_PARTS)
        for drawn in page.run("[drawn.topology, drawn.time]"):
            found += find_colliding_captions(drawn)
        problems += [f"{width}x{height} at {time} ms: {problem}" for problem in found]
    assert not problems, "\n".join(problems)


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("engine", ENGINES)
def test_failover_fits_every_screen(page: Browser, tmp_path: Path, engine: str, nodes: int) -> None:
    game = Game("Failover", GameConfig(engine=engine, nodes=nodes, clients=2))
    game.dispatch("kill", str(game.cluster.leader() if engine != "epaxos" else 1))
    game.cluster.run(400)
    recording = game.get_recording()
    show(page, tmp_path, recording.render_html())
    killed = next(event.t for event in recording.events if "killed" in event.text)
    suspected = next(event.t for event in recording.events if event.t > killed)
    check_every_screen(page, [suspected - 1, recording.end_ms - 1])


@pytest.mark.parametrize("name", ["restart-loses-votes", "pb-one-backup-enough", "epaxos-deps-not-merged"])
def test_counterexample_fits_every_screen(page: Browser, tmp_path: Path, name: str) -> None:
    counterexample = record_cached_counterexample(name)
    assert counterexample is not None
    recording = pack_counterexample(counterexample)
    show(page, tmp_path, render_player(recording))
    check_every_screen(page, [recording["end"]])


def test_simulation_fits_every_screen(page: Browser, tmp_path: Path) -> None:
    with start("paxoscluster", "ui", "--port", 0, "--dir", tmp_path) as server:
        assert server.stdout is not None
        try:
            url = server.stdout.readline().split()[0]
            for engine in ENGINES:
                page.open(f"{url}/simulation/{engine}")
                page.wait(f"window.page?.recording?.value?.data.engine === '{engine}'")
                page.wait("!!document.querySelector('.actions')")
                check_every_screen(page, [page.run("page.t.value")])
        finally:
            server.terminate()


def test_live_view_of_five_nodes_fits_every_screen(page: Browser, tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path / "cluster", nodes=5, extra_config=RELAXED_CONFIG) as cluster:
        cluster.start()
        cluster.wait_ready(timeout_s=120)
        with start("paxoscluster", "ui", "--port", 0, "--dir", tmp_path / "cluster") as server:
            assert server.stdout is not None
            try:
                page.open(f"{server.stdout.readline().split()[0]}/cluster")
                page.wait("!!document.querySelector('.node-table') && !!document.querySelector('.actions button')")
                check_every_screen(page, [page.run("page.t.value")])
            finally:
                page.open("about:blank")
                server.terminate()
