"""Browser tests of the node inspector, the quorum panel and message labels."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.webui.lesson_attempt import LessonAttempt
from paxos_twisted_lab.webui.lessons import GAMES_DIR, LESSONS_DIR, load_lessons
from tests.cluster_tools import check_output
from tests.lab.webui.browser import Browser
from tests.relaxed_timeouts import RELAXED_CONFIG

pytestmark = [pytest.mark.integration, pytest.mark.requires("chromium"), pytest.mark.stage("examples")]

LESSONS = load_lessons([LESSONS_DIR, GAMES_DIR])


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with Browser(tmp_path_factory.mktemp("browser"), 1366, 768) as browser:
        yield browser


def replay(page: Browser, directory: Path, lesson: str, tasks: int) -> list[int]:
    """Solve a lesson's first tasks with all rules enabled, show the result, and return each task's end time."""
    attempt, times = LessonAttempt(replace(LESSONS[lesson], rule="", title=directory.name)), []
    for _ in range(tasks):
        attempt.solve_task()
        times.append(attempt.recording.end_ms - 1)  # The next action happens at end_ms.
    file = directory / "recording.html"
    file.write_text(attempt.recording.render_html(), encoding="utf-8")
    page.open(f"{file.as_uri()}?t={times[-1]}")
    expect(page, "nav", directory.name)
    return times


def expect(page: Browser, selector: str, *texts: str) -> None:
    for text in texts:
        page.wait(rf"document.querySelector({selector!r})?.innerText.replace(/\s+/g, ' ').includes({text!r})")


def test_quorums_form_and_explain_reproposal(page: Browser, tmp_path: Path) -> None:
    voted, killed, elected = replay(page, tmp_path, "04-two-phases", 3)
    page.run(f"page.seek({voted})")
    expect(page, ".quorums", "2 votes, a quorum: chosen, but node 3 does not know yet")
    page.run(f"page.seek({killed})")
    expect(page, ".quorums", "1 promise, 2 needed", "Node 2 cannot propose yet")
    page.run(f"page.seek({elected})")
    expect(
        page,
        ".quorums",
        "Node 1 reported vrnd 1003, vval “deposit 10 into account 1” Node 2 reported no vote",
        "Node 2 must propose “deposit 10 into account 1” in slot 0.",
        "1 vote, 2 needed",
    )


def test_highest_of_conflicting_votes_is_picked(page: Browser, tmp_path: Path) -> None:
    replay(page, tmp_path, "5-wrong-vote", 1)
    expect(page, ".reports", "vval “deposit 10 ", "vval “deposit 20 ", "must propose “deposit 20 ")


def test_each_recovered_slot_is_explained(page: Browser, tmp_path: Path) -> None:
    replay(page, tmp_path, "08-log-gap", 2)
    expect(page, ".conclusion", "must fill slot 0 with a no-op")
    page.run(
        "menu = document.querySelector('.reports select'); menu.value = 1; menu.dispatchEvent(new Event('change'))"
    )
    expect(page, ".conclusion", "must propose “deposit 20 into account 1” in slot 1")


def test_clicked_node_shows_variables_at_replay_time(page: Browser, tmp_path: Path) -> None:
    voted, _, elected, _ = replay(page, tmp_path, "04-two-phases", 4)
    page.wait("(canvas = document.querySelector('.topology')).height === canvas.clientHeight")
    box = page.run("canvas.getBoundingClientRect().toJSON()")
    for kind in ("mousePressed", "mouseReleased"):
        x, y = box["x"] + box["width"] / 2, box["y"] + box["height"] * 0.2
        page.call("Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=1)
    expect(page, ".inspector", "Node 1", "0 2002 deposit 10")
    page.run(f"page.seek({voted})")
    expect(page, ".inspector", "Acceptor rnd 1003", "0 1003 deposit 10", "adu none")
    page.run(f"page.seek({elected})")
    expect(page, ".inspector", "Acceptor rnd 2002", "0 1003 deposit 10")
    page.run(
        "document.querySelector('[aria-label=\"Inspect node 2\"]').click(); page.seek(page.recording.value.data.end)"
    )
    expect(page, ".inspector", "crnd 2002", "adu 0")
    page.press("Escape")
    page.wait("!document.querySelector('.inspector')")


def test_labels_distinguish_pre_vote_from_phase_1(page: Browser, tmp_path: Path) -> None:
    replay(page, tmp_path, "04-two-phases", 3)
    page.run("drawn = []; document.querySelector('.time').getContext('2d').fillText = (text) => drawn.push(text)")
    page.run("page.seek(page.t.value - 1)")
    page.wait("['PreVote', 'PreVoteReply', 'Prepare 2002', 'Promise 2002'].every((text) => drawn.includes(text))")


def test_split_brain_shows_both_views(page: Browser, tmp_path: Path) -> None:
    replay(page, tmp_path, "10-split-brain", 2)
    expect(page, ".quorums", "primary 1, backups none", "primary 2, backups 3", "More than one node acts as primary.")
    page.run("document.querySelector('[aria-label=\"Inspect node 3\"]').click()")
    expect(page, ".inspector", "primary 2", "deposit 20")


def test_live_primary_backup_classifies_heartbeats_and_withholds_commands(page: Browser, tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path / "cluster", engine="primary-backup", extra_config=RELAXED_CONFIG) as cluster:
        cluster.start()
        cluster.wait_ready(timeout_s=120)
        check_output("bankclient", "--config", cluster.config_path, "deposit", 5, 7)
        page.open(f"http://{cluster.apis[cluster.members[0]].address}/live")
        page.wait(  # In this engine, only the view service sends a HeartbeatRequest.
            "location.protocol === 'http:' && window.page?.recording?.value?.messages"
            ".some(({kind}) => kind[0] === 'HeartbeatRequest' && kind[1] === 'heartbeat')"
        )
        expect(page, ".filters", "Replication")
        page.run(f"document.querySelector('[aria-label=\"Inspect node {cluster.leader()}\"]').click()")
        expect(page, ".inspector", "(withheld)")
