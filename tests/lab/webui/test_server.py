"""End-to-end tests of `paxoscluster ui`."""

from collections.abc import Iterator
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from paxos_twisted_lab.simulator.core_rules import CORE_RULES
from paxos_twisted_lab.webui.lessons import LESSONS_DIR, load_lessons
from tests.cluster_tools import start
from tests.lab.webui.browser import Browser

pytestmark = [pytest.mark.integration, pytest.mark.stage("examples")]


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Start a web UI server and yield its URL, including the access key."""
    with start("paxoscluster", "ui", "--port", 0, "--dir", tmp_path_factory.mktemp("no-cluster")) as server:
        assert server.stdout is not None
        try:
            yield server.stdout.readline().split()[0]
        finally:
            server.terminate()


@pytest.mark.parametrize(("key", "origin"), [("", "{place}"), ("{key}", "http://evil"), ("wrong", "{place}")])
def test_foreign_origin_or_wrong_key_is_rejected(url: str, key: str, origin: str) -> None:
    base_url, _, access_key = url.partition("/#")
    request = Request(
        f"{base_url}/play?key={key.format(key=access_key)}",
        headers={"Origin": origin.format(place=base_url), "Upgrade": "websocket", "Connection": "Upgrade"},
    )
    with pytest.raises(HTTPError, match="403"):
        urlopen(request, timeout=60)


@pytest.mark.requires("chromium")
def test_ui_opens_on_running_simulation_without_cluster(url: str, tmp_path: Path) -> None:
    with Browser(tmp_path) as page:
        page.open(url)
        first_end = page.wait("window.page?.recording?.value?.data.end")
        page.run("page.speed.value = 100")
        page.wait(f"page.t.value > {first_end}")
        page.press(" ")
        page.wait("document.querySelector('.playback-notice')?.innerText === 'Paused'")
        page.run("""document.querySelector('[aria-label="Kill node 3"]').click()""")
        page.wait("/^Node [12] leads. Node 3 is down/.test(document.querySelector('h1').innerText)")
        assert page.run("!document.querySelector('.playback-notice')")
        page.run("""document.querySelector('.engines [href$="/epaxos"]').click()""")
        page.wait("document.querySelector('h1')?.innerText.startsWith('Every node serves.')")


@pytest.mark.requires("chromium")
def test_gallery_is_searchable_and_generates_replays(url: str, tmp_path: Path) -> None:
    names = "[...document.querySelectorAll('.gallery [open] a small')].map(item => item.innerText)"
    with Browser(tmp_path) as page:
        page.open(f"{url}/gallery/bogus")
        page.wait("document.body?.innerText.includes('There is no rule named')")
        page.run("""document.querySelector('nav [href$="/gallery"]').click()""")
        assert tuple(page.wait(names)) == CORE_RULES
        page.run("document.querySelector('.gallery input').focus()")
        page.call("Input.insertText", text="Quorum phase1-min")
        page.wait(f"{names}.join() === 'phase1-minority'")
        page.run("document.querySelector('.gallery a').click()")
        assert "violates agreement" in page.wait("document.querySelector('.events .violation')?.innerText", 240)


@pytest.mark.requires("chromium")
def test_lesson_and_game_can_be_completed_in_browser(url: str, tmp_path: Path) -> None:
    with Browser(tmp_path) as page:
        page.call(
            "Emulation.setEmulatedMedia", features=[{"name": "prefers-reduced-motion", "value": "reduce"}]
        )  # Skip the animations, which take seconds per action.

        def read_sidebar() -> str:
            content: str = page.run("document.querySelector('aside').innerText")
            return content

        def press(*labels: str) -> None:
            for label in labels:
                button = f"""document.querySelector('button[aria-label="{label}"]')"""
                page.wait(f"!!{button}")
                before = page.run("page.recording.value.data.end")
                page.run(f"{button}.click()")
                page.wait(f"page.recording.value.data.end > {before}")

        page.open(f"{url}/lessons")
        page.wait("document.querySelectorAll('.choices a').length === 10")
        page.run("document.querySelector('.choices a').click()")
        press("Send request: node 3", "Kill: node 1", "Send request: node 3", "Kill: node 2", "Send request: node 3")
        assert "There is no reply." in read_sidebar()
        assert page.run("document.querySelector('h1').innerText").startswith("There is no leader.")
        press("Restart: node 1")
        assert "Lesson complete." in read_sidebar()
        assert "quorum: A set of acceptors" in read_sidebar()
        assert "Paxos Made Simple" in read_sidebar()
        page.press("ArrowRight")
        assert page.run("page.t.value === page.recording.value.data.end")
        page.run("""document.querySelector('[aria-label="Play backwards"]').click()""")
        page.wait("page.t.value < page.recording.value.data.end")

        page.open(f"{url}/play/1-no-quorum")
        page.wait("document.querySelector('h2')?.innerText === 'Phase 1 without a quorum'")
        press(
            "Send request: node 3", "Deliver the Accept from node 3 to node 1", "Kill: node 3", "Send request: node 2"
        )
        assert "You won. Slot 0 " in read_sidebar()
        page.wait("document.querySelector('h1').innerText === 'A safety invariant is violated.'")


@pytest.mark.requires("chromium")
def test_tasks_and_their_controls_are_in_view_on_a_laptop(url: str, tmp_path: Path) -> None:
    with Browser(tmp_path, 1366, 768) as page:
        page.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-reduced-motion", "value": "reduce"}])

        def press(label: str) -> None:
            """Check that the current task and all controls are in view, then press a button."""
            assert not page.run(
                """[...document.querySelectorAll('.tasks li:last-child b, .game button')].filter(item => {
                    const box = item.getBoundingClientRect();
                    return item.innerText !== 'Reset' && document.elementFromPoint(box.x + 10, box.bottom - 2) !== item;
                }).map(item => item.ariaLabel ?? item.innerText)"""
            ), page.run("document.querySelector('.game').innerText")
            before = page.run("page.recording.value.data.end")
            page.run(
                "[...document.querySelectorAll('.game button')]"
                f".find(item => (item.ariaLabel ?? item.innerText).startsWith({label!r})).click()"
            )
            page.wait(f"page.recording.value.data.end !== {before}")

        detours = {
            ("04-two-phases", 1): ["Kill: node 2", "Redo task", "Kill: node 1"],
            ("06-deposed-leader", 3): ["Resume"],
            ("07-log-gap", 0): ["Send request: node 3"],
        }
        for name, lesson in load_lessons([LESSONS_DIR]).items():
            page.open(f"{url}/lessons/{name}")
            page.wait(f"document.querySelector('.game h2')?.innerText === {lesson.title!r}")
            for number in range(len(lesson.tasks)):
                for label in (*detours.get((name, number), ()), "Show me"):
                    press(label)
                page.wait(f"document.querySelectorAll('.tasks .done').length === {number + 1}")
        assert page.run("document.querySelector('.epaxos .n5 button span').innerText") == "5.0"
