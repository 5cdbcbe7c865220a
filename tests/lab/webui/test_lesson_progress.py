"""Browser tests of stopping and continuing a lesson, and of lessons that a teacher has added."""

from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.lab.webui.browser import Browser
from tests.lab.webui.test_lesson_pages import LESSONS, skip_animations, solve_task, start_lesson
from tests.lab.webui.ui_server import serve_ui

pytestmark = [pytest.mark.integration, pytest.mark.requires("chromium"), pytest.mark.stage("examples")]

LESSON = """\
title: {title}
text: [Try it.]
actions: [request, kill]
tasks:
  - {{instruction: Send a request., explanation: It succeeded., goal: {{actions: [request leader], replies: 1}}}}
  - {{instruction: Kill a node., explanation: It is down., goal: {{actions: [kill {node}]}}}}
"""
FILE_NAMES = ["five nodes.yaml", "Übung #1 (50%).YML", "01-quorum.yaml"]
MARKS = "[...document.querySelectorAll('.choices li:has(small)')].map(item => item.innerText.replace('\\n', ': '))"


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    directory = tmp_path_factory.mktemp("lessons")
    for name in FILE_NAMES:
        (directory / name).write_text(LESSON.format(title=f'"{name}"', node=1), encoding="utf-8")
    with serve_ui(directory, "--lessons", directory) as url:
        yield url


@pytest.fixture
def page(tmp_path: Path) -> Iterator[Browser]:
    with Browser(tmp_path / "profile") as page:
        skip_animations(page)
        yield page


def wait_for_text(page: Browser, text: str) -> None:
    page.wait(f"document.body?.innerText.includes({text!r})")


def wait_for_done(page: Browser, tasks: int) -> None:
    page.wait(f"document.querySelector('.game[aria-busy=false]')?.querySelectorAll('.done').length === {tasks}")


def reload(page: Browser) -> None:
    page.run("window.isOld = true")
    page.call("Page.reload")
    page.wait("!window.isOld")


def press(page: Browser, label: str) -> None:
    page.run(
        "[...document.querySelectorAll('.game button')]"
        f".find(item => (item.ariaLabel ?? item.innerText) === {label!r}).click()"
    )


def click_with_mouse(page: Browser, selector: str, count: int) -> None:
    """Click an element as the `count`-th click of a quick series."""
    box = page.run(f"document.querySelector({selector!r}).getBoundingClientRect().toJSON()")
    for kind in ("mousePressed", "mouseReleased"):
        page.call(
            "Input.dispatchMouseEvent", type=kind, x=box["x"] + 9, y=box["y"] + 9, button="left", clickCount=count
        )


def test_lesson_resumes_and_is_marked_when_finished(url: str, page: Browser) -> None:
    tasks = LESSONS["02-catch-up"].tasks
    start_lesson(page, url, "02-catch-up")
    solve_task(page, 0)
    press(page, "Restart: node 1")
    wait_for_done(page, 2)
    end = page.run("page.recording.value.data.end")
    reload(page)
    wait_for_done(page, 2)
    assert page.run("page.recording.value.data.end") == end
    assert tasks[0].explanation not in page.run("document.body.innerText")
    page.run("document.querySelector('.tasks summary').click()")
    wait_for_text(page, tasks[0].explanation)

    page.open(f"{url}/lessons")
    assert page.wait(MARKS) == ["Catching up: Started"]
    page.run("history.back()")
    wait_for_done(page, 2)
    solve_task(page, 2)
    press(page, "Reset")
    wait_for_done(page, 0)
    page.open(f"{url}/lessons")
    assert page.wait(MARKS) == ["Catching up: Finished"]


def test_show_me_does_not_win_a_game(url: str, page: Browser) -> None:
    page.open(f"{url}/play/1-no-quorum")
    wait_for_done(page, 0)
    solve_task(page, 0)
    reload(page)
    wait_for_text(page, "An invariant is violated.")
    assert "You won" not in page.run("document.body.innerText")
    page.open(f"{url}/play")
    assert page.wait(MARKS) == ["Phase 1 without a quorum: Started"]


def test_lesson_works_without_storage(url: str, page: Browser) -> None:
    page.call("Page.enable")
    blocked = "Object.defineProperty(window, 'localStorage', {get() { throw new DOMException('', 'SecurityError'); }})"
    page.call("Page.addScriptToEvaluateOnNewDocument", source=blocked)
    start_lesson(page, url, "01-quorum")
    solve_task(page, 0)
    wait_for_text(page, "does not store your progress")
    page.open(f"{url}/lessons")
    assert page.wait(MARKS) == ["Why a quorum?: Started"]


def test_lesson_with_any_file_name_opens(url: str, page: Browser) -> None:
    for name in FILE_NAMES:
        page.open(f"{url}/lessons")
        wait_for_text(page, "Why a quorum?")
        page.run(f"[...document.querySelectorAll('.choices a')].find(item => item.innerText === {name!r}).click()")
        page.wait(f"document.querySelector('.game h2')?.innerText === {name!r}")


def test_restarted_server_resumes_a_lesson_unless_it_has_changed(page: Browser, tmp_path: Path) -> None:
    names = ("same", "changed")
    for name in names:
        (tmp_path / f"{name}.yaml").write_text(LESSON.format(title=name, node=1))
    with serve_ui(tmp_path, "--lessons", tmp_path) as old_url:
        for name in names:
            page.open(f"{old_url}/lessons/{name}")
            page.wait(f"document.querySelector('.game h2')?.innerText === {name!r}")
            solve_task(page, 0)
    wait_for_text(page, "Cannot reach the web UI server")
    press(page, "Reset")
    assert "Cannot reach the web UI server" in page.run("document.body.innerText")

    (tmp_path / "changed.yaml").write_text(LESSON.format(title="changed", node=2))
    with serve_ui(tmp_path, "--lessons", tmp_path, port=urlsplit(old_url).port or 0) as new_url:
        wait_for_text(page, "The access key in this address is missing or out of date.")
        page.open(f"{new_url}/lessons/changed")
        wait_for_text(page, "This lesson has changed")
        wait_for_done(page, 0)
        page.open(f"{new_url}/lessons/same")
        wait_for_done(page, 1)


def test_double_click_is_one_move(url: str, page: Browser) -> None:
    start_lesson(page, url, "04-two-phases")
    press(page, "Send request: node 3")
    page.wait("!!document.querySelector('[aria-label^=Deliver]')")
    for done, selector in ((1, "[aria-label^=Deliver]"), (2, ".tasks button")):
        click_with_mouse(page, selector, 1)
        wait_for_done(page, done)  # The server usually replies between the two clicks.
        end = page.run("page.recording.value.data.end")
        click_with_mouse(page, selector, 2)
        wait_for_done(page, done)
        assert page.run("page.recording.value.data.end") == end


def test_help_and_filters_do_not_carry_over_to_another_view(url: str, page: Browser) -> None:
    filters = "[...document.querySelectorAll('.filters button')].map(item => item.ariaPressed)"
    page.open(f"{url}/simulation")
    initial = page.wait(filters)
    page.run("document.querySelector('.filters [aria-pressed=true]').click()")
    page.run("document.querySelector('nav .key').click()")
    page.wait("!!document.querySelector('.help')")
    start_lesson(page, url, "01-quorum")
    page.open(f"{url}/simulation")
    page.wait("!!document.querySelector('.welcome')")
    assert page.run(filters) == initial
