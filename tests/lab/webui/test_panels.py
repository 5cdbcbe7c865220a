"""Browser tests that the event list, the quorum panel, the inspector and the log show only what happened."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from paxos_twisted.common.types import Role
from paxos_twisted.observability.recording.page import RecordedState, Recording
from paxos_twisted_lab.webui.interactive_game import Game, GameConfig
from tests.cluster_tools import start
from tests.lab.webui.browser import Browser
from tests.lab.webui.panels import NEXT_FRAME, read_all, show

pytestmark = [pytest.mark.integration, pytest.mark.requires("chromium"), pytest.mark.stage("examples")]


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with Browser(tmp_path_factory.mktemp("browser"), 1366, 768) as browser:
        yield browser


def record_failover(engine: str, fault: str, remedy: str) -> tuple[Recording, int]:
    """Record a fault of the leader and its remedy, and return the recording and that node."""
    game = Game("Failover", GameConfig(engine=engine, clients=2))
    leader = game.cluster.leader()
    assert leader is not None
    for action in (fault, remedy):
        game.dispatch(action, str(leader))
        game.cluster.run(600)
    return game.get_recording(), leader


@pytest.fixture(scope="module")
def crash() -> tuple[Recording, int]:
    return record_failover("multipaxos", "kill", "restart")


def collect_at(page: Browser, times: list[int], selector: str) -> list[str]:
    """Return the text of an element at each of the times."""
    return list(
        page.run(
            f"""(async () => {{
                const texts = [];
                for (const time of {times}) {{
                    page.seek(time);
                    await new Promise(resolve => setTimeout(resolve));
                    texts.push(document.querySelector({selector!r}).textContent);
                }}
                return texts;
            }})()"""
        )
    )


def test_stepping_visits_events_that_share_a_time(page: Browser, tmp_path: Path, crash: tuple[Recording, int]) -> None:
    recording, _ = crash
    events = [event for event in recording.events if event.t > recording.start_ms]
    assert len({event.t for event in events}) < len(events)
    show(page, tmp_path, recording.render_html())

    def step(label: str) -> str:
        page.run(f"""document.querySelector('[aria-label="{label}"]').click()""")
        return read_all(page, ".events .current span")[0]

    texts = [event.text for event in events]
    assert [step("Next event") for _ in texts] == texts
    assert [step("Previous event") for _ in texts[1:]] == texts[-2::-1]


def test_no_interval_is_negative(page: Browser, tmp_path: Path, crash: tuple[Recording, int]) -> None:
    show(page, tmp_path, crash[0].render_html())
    times = read_all(page, ".events time")
    assert any(time.startswith("+") for time in times)
    assert all(time.removeprefix("+")[0].isdecimal() for time in times), times


def test_restarted_node_shows_no_round_of_its_own(page: Browser, tmp_path: Path, crash: tuple[Recording, int]) -> None:
    recording, node = crash
    show(page, tmp_path, recording.render_html())
    page.run(f"""document.querySelector('[aria-label="Inspect node {node}"]').click()""")
    restarted = next(event.t for event in recording.events if (event.node, event.kind) == (node, "recovery"))
    assert collect_at(page, [restarted + 5], "[data-variable=crnd]") == ["none"]


def test_crash_does_not_change_decided_slots(page: Browser, tmp_path: Path, crash: tuple[Recording, int]) -> None:
    recording, node = crash
    show(page, tmp_path, recording.render_html())
    killed = next(event.t for event in recording.events if event.kind == "fault")
    colors = []
    for time in (killed - 1, killed + 1):
        page.run(f"page.seek({time}); {NEXT_FRAME}")
        colors.append(
            page.run(
                f"""canvas = document.querySelector('.log');
                y = 20 + {node - 0.5} * (canvas.height - 22) / 3;
                [...canvas.getContext('2d').getImageData(84, y, 1, 1).data]"""
            )
        )
    assert colors[0][3] == 255, "slot 0 is solid"
    assert colors[1] == colors[0]


@pytest.mark.parametrize(("fault", "remedy"), [("pause", "resume"), ("partition", "heal")])
def test_safe_failover_shows_no_warning(page: Browser, tmp_path: Path, fault: str, remedy: str) -> None:
    recording, _ = record_failover("primary-backup", fault, remedy)
    show(page, tmp_path, recording.render_html())
    texts = collect_at(page, sorted({event.t for event in recording.events}), ".quorums")
    assert any(text.count("View ") > 1 for text in texts)
    assert not any("More than one" in text for text in texts)


def test_candidate_without_samples_is_shown_with_an_unknown_round(page: Browser, tmp_path: Path) -> None:
    """A node that nobody watches records its role, but not its protocol variables."""
    states = [
        RecordedState(0, node, Role.CANDIDATE if node == 2 else Role.FOLLOWER, 0, -1, -1, -1) for node in (1, 2, 3)
    ]
    show(page, tmp_path, Recording("Export", "multipaxos", "bank", [1, 2, 3], 0, end_ms=9, states=states).render_html())
    assert read_all(page, ".quorums") == [
        "Node 2 is a candidate. Its round and its promises are not recorded at this time."
    ]


def test_playback_keys_leave_a_lesson_usable(page: Browser, tmp_path: Path) -> None:
    with start("paxoscluster", "ui", "--port", 0, "--dir", tmp_path) as server:
        assert server.stdout is not None
        try:
            page.open(f"{server.stdout.readline().split()[0]}/lessons/01-quorum")
            page.wait("!!document.querySelector('.introduction button')")
            page.run("document.querySelector('.introduction button').click()")
            page.wait("""!!document.querySelector('.game [aria-label$="node 1"]') && !page.playing.value""")

            page.run("document.querySelector('.background summary').focus()")
            for kind in ("keyDown", "keyUp"):
                page.call("Input.dispatchKeyEvent", type=kind, key=" ", text=" ", windowsVirtualKeyCode=32)
            page.wait("document.querySelector('.background').open", 20)

            page.run("""(button = document.querySelector('.game [aria-label$="node 1"]')).focus()""")
            page.press("ArrowLeft")
            page.wait("!button.isConnected && !!document.activeElement.closest('.game')", 20)
        finally:
            server.terminate()
