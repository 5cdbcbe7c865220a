"""Browser tests of the lessons and games."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from paxos_twisted_lab.webui.lessons import LESSONS_DIR, load_lessons, make_later_terms_pattern
from tests.lab.webui.browser import Browser
from tests.lab.webui.ui_server import serve_ui

pytestmark = [pytest.mark.integration, pytest.mark.requires("chromium"), pytest.mark.stage("examples")]

LESSONS = load_lessons([LESSONS_DIR])


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with serve_ui(tmp_path_factory.mktemp("no-cluster")) as url:
        yield url


def skip_animations(page: Browser) -> None:
    """Show the result of each action at once. Its animation would take seconds."""
    page.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-reduced-motion", "value": "reduce"}])


def start_lesson(page: Browser, url: str, name: str) -> None:
    """Open a lesson and leave its introduction."""
    page.open(f"{url}/lessons/{name}")
    page.wait(f"document.querySelector('.introduction h1')?.innerText === {LESSONS[name].title!r}")
    page.run("document.querySelector('.introduction button').click()")
    page.wait("!!document.querySelector('.game')")


def solve_task(page: Browser, number: int) -> None:
    page.run("document.querySelector('.tasks li:last-child button').click()")
    page.wait(f"document.querySelectorAll('.tasks .done').length === {number + 1}")


def test_lesson_and_game_can_be_completed_in_browser(url: str, tmp_path: Path) -> None:
    with Browser(tmp_path) as page:
        skip_animations(page)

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
        page.wait("document.querySelectorAll('.choices a').length === 11")
        page.run("document.querySelector('.choices a').click()")
        assert "A set of nodes that is large enough" in page.wait("document.querySelector('.introduction')?.innerText")
        page.run("document.querySelector('.introduction button').click()")
        press("Send request: node 3", "Kill: node 1", "Send request: node 3", "Kill: node 2", "Send request: node 3")
        assert "There is no reply, and" in read_sidebar()
        assert page.run("document.querySelector('h1').innerText").startswith("There is no quorum.")
        press("Restart: node 1")
        assert "Lesson complete." in read_sidebar()
        page.run("document.querySelector('.background').open = true")
        assert "A set of nodes that is large enough" in read_sidebar()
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


def test_tasks_and_their_controls_are_in_view_on_a_laptop(url: str, tmp_path: Path) -> None:
    with Browser(tmp_path, 1366, 650) as page:
        skip_animations(page)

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
            ("07-deposed-leader", 3): ["Resume"],
            ("08-log-gap", 0): ["Send request: node 3"],
        }
        for name, lesson in LESSONS.items():
            start_lesson(page, url, name)
            for number in range(len(lesson.tasks)):
                for label in (*detours.get((name, number), ()), "Show me"):
                    press(label)
                page.wait(f"document.querySelectorAll('.tasks .done').length === {number + 1}")
        assert page.run("document.querySelector('.epaxos .n5 button span').innerText") == "5.0"


COLLECT_SHOWN_TEXT = """(async () => {
    const texts = [], frame = () => new Promise(resolve => requestAnimationFrame(() => setTimeout(resolve)));
    const context = CanvasRenderingContext2D.prototype, fillText = context.fillText;
    context.fillText = function (text, ...rest) { texts.push(text); fillText.call(this, text, ...rest); };
    const look = async () => {
        await frame();
        texts.push(document.querySelector('main').innerText);
        texts.push(...[...document.querySelectorAll('main [aria-label]')].map(item => item.ariaLabel));
    };
    const recording = page.recording.value, {start, end} = recording.data;
    const messages = [...recording.between(start, end)];
    for (const message of new Map(messages.map(message => [message.kind, message])).values()) {
        page.seek(message.t + 1);
        page.selected.value = message;
        await look();
    }
    page.selected.value = null;
    for (const event of recording.data.events.filter(event => event.t >= start)) {
        page.seek(event.t);
        await look();
    }
    page.seek(end);
    for (let i = 0; i < 2; i++) {
        document.querySelector('nav .key').click();
        await look();
    }
    context.fillText = fillText;
    return texts.join(' | ');
})()"""
"""A script that returns all text and labels, also on canvases, at each event, for each message type and in the help."""


def test_no_screen_uses_a_term_of_a_later_lesson(url: str, tmp_path: Path) -> None:
    with Browser(tmp_path) as page:
        skip_animations(page)
        for name in list(LESSONS)[:-1]:
            start_lesson(page, url, name)
            texts = []
            for number in range(len(LESSONS[name].tasks)):
                solve_task(page, number)
                texts.append(page.run("document.querySelector('main').innerText"))
            texts.append(page.run(COLLECT_SHOWN_TEXT))
            pattern = make_later_terms_pattern(LESSONS, name)
            assert not set(re.findall(f".{{0,30}}{pattern}.{{0,30}}", " | ".join(texts))), name


def test_pressing_enter_twice_performs_one_action(url: str, tmp_path: Path) -> None:
    with Browser(tmp_path) as page:
        skip_animations(page)
        start_lesson(page, url, "04-two-phases")
        for label, group in (("Send request: node 3", "Nodes"), ("Deliver the Accept", "Messages in flight")):
            before = page.run("page.recording.value.data.end")
            page.run(f"""document.querySelector('[aria-label^="{label}"]').focus()""")
            page.call("Input.dispatchKeyEvent", type="keyDown", key="Enter", text="\r")
            page.wait(f"page.recording.value.data.end > {before}")
            page.run("new Promise(resolve => requestAnimationFrame(() => setTimeout(resolve)))")
            assert page.run("[document.activeElement.tagName, document.activeElement.ariaLabel]") == ["OL", group]
        page.call("Input.dispatchKeyEvent", type="keyDown", key="Tab", windowsVirtualKeyCode=9)
        assert page.run("document.activeElement.ariaLabel").startswith("Deliver the ")


def test_phone_shows_each_button_together_with_the_nodes(url: str, tmp_path: Path) -> None:
    with Browser(tmp_path, 390, 800) as page:
        skip_animations(page)
        start_lesson(page, url, "04-two-phases")
        solve_task(page, 0)
        assert not page.run(
            """[...document.querySelectorAll('.game button')].filter(button => {
                button.scrollIntoView({block: 'nearest'});
                return ![button, document.querySelector('.topology')].every(item => {
                    const {x, y, width, height} = item.getBoundingClientRect();
                    return document.elementFromPoint(x + width / 2, y + height / 2) === item;
                });
            }).map(button => button.ariaLabel ?? button.innerText)"""
        )


def test_phone_shows_the_nodes_after_start_and_the_warning_after_a_wrong_move(url: str, tmp_path: Path) -> None:
    def is_in_view(selector: str) -> str:
        return f"""(item => {{
            const box = item?.getBoundingClientRect();
            return !!box && item.contains(document.elementFromPoint(box.x + box.width / 2, box.y + 5));
        }})(document.querySelector({selector!r}))"""

    with Browser(tmp_path, 390, 720) as page:
        skip_animations(page)
        page.open(f"{url}/lessons/11-leaderless")
        page.wait("!!document.querySelector('.introduction button')")
        assert page.run("scrollTo(0, 9999), scrollY") > 0
        page.run("document.querySelector('.introduction button').click()")
        page.wait(is_in_view(".tasks b"))
        assert page.run(is_in_view(".topology"))
        page.run("document.querySelector('aside').scrollTo(0, 9999)")
        page.run("""document.querySelector('[aria-label="Kill: node 5"]').click()""")
        page.wait(is_in_view(".tasks .fault"))
        assert page.run(is_in_view(".tasks button"))


def test_text_grows_on_a_projector(url: str, tmp_path: Path) -> None:
    with Browser(tmp_path, 1920, 1080) as page:
        skip_animations(page)
        start_lesson(page, url, "01-quorum")
        solve_task(page, 0)
        assert page.run("parseFloat(getComputedStyle(document.querySelector('.tasks span')).fontSize)") >= 18
        assert page.run("document.querySelector('.topology').getContext('2d').getTransform().a") > 1.25
        assert page.run("document.documentElement.scrollHeight <= innerHeight")


def test_second_show_me_during_the_animation_does_not_solve_the_next_task(url: str, tmp_path: Path) -> None:
    with Browser(tmp_path) as page:
        start_lesson(page, url, "04-two-phases")
        page.run("page.speed.subscribe(speed => { if (speed > 0.001) page.speed.value = 0.001; }); 0")
        page.run("document.querySelector('.tasks button').click()")
        page.wait("page.playing.value && page.recording.value.data.held.some(held => held[3] === 'Learn')")
        page.run("document.querySelector('.tasks button').click()")
        assert "the value is chosen" in page.wait("document.querySelector('.tasks span')?.innerText")


def test_sidebar_and_headline_describe_the_shown_moment(url: str, tmp_path: Path) -> None:
    with Browser(tmp_path) as page:
        skip_animations(page)
        start_lesson(page, url, "08-log-gap")
        solve_task(page, 0)
        page.wait("document.querySelector('h1').innerText.includes('Two clients wait')")
        page.run("page.seek(page.recording.value.data.start)")
        page.wait("document.querySelector('.game').innerText.includes('Return to the present')")
        assert "Deliver" not in page.run("document.querySelector('.game').innerText")
