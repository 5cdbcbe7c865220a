"""Tests of the server side of the lesson view: resuming, and sharing one server."""

import json
import re
from collections.abc import Callable, Mapping
from typing import Any

import msgspec
import pytest

from paxos_twisted_lab.webui.lesson_attempt import MOVES_MAX, SHOW_ME
from paxos_twisted_lab.webui.lesson_schema import CLUSTER_ACTIONS, Lesson
from paxos_twisted_lab.webui.lessons import GAMES_DIR, LESSONS_DIR, load_lessons
from paxos_twisted_lab.webui.play import make_lesson_view
from paxos_twisted_lab.webui.server import MESSAGE_CHARACTERS_MAX

pytestmark = pytest.mark.stage("checks")

LESSONS = load_lessons([LESSONS_DIR, GAMES_DIR])


class Server:
    """A lesson view with a reactor whose turns the test runs. Twisted's `Clock` would run all of them at once."""

    def __init__(self, added: Mapping[str, Lesson] | None = None) -> None:
        self.calls: list[Callable[[], None]] = []
        self.view = make_lesson_view(self, LESSONS, added or {})

    def callLater(self, delay: float, call: Callable[[], None]) -> None:
        self.calls.append(call)

    def run_turn(self) -> None:
        self.calls.pop(0)()


class Student:
    """One connection to a server."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self.replies: list[Any] = []
        self.session = server.view(lambda reply: self.replies.append(json.loads(msgspec.json.encode(reply))))
        self.replies.clear()

    def ask(self, *requests: Any) -> Any:
        """Send each request after the reply to the previous one, and return the last reply."""
        for request in requests:
            self.replies.clear()
            self.session.on_message(request)
            while not self.replies:
                self._server.run_turn()
        return self.replies[0]


def make_lesson(**fields: Any) -> Lesson:
    return msgspec.convert({"title": "Mine", "text": [], "actions": ["request", "kill"], **fields}, Lesson)


def make_task(*actions: str) -> dict[str, Any]:
    return {"instruction": "Do it.", "explanation": "Done.", "goal": {"actions": actions}}


@pytest.mark.parametrize("name", [name for name, lesson in LESSONS.items() if len(lesson.tasks) > 1])
def test_another_server_resumes_the_same_state(name: str) -> None:
    student = Student(Server())
    state = student.ask({"start": name}, {"solve": True})
    node, verbs = state["node_actions"][-1]
    state = student.ask({"action": f"{verbs[-1]} {node}"})
    assert len(state["moves"]) == 2
    assert Student(Server()).ask({"start": name, "moves": state["moves"]}) == state


def test_moves_that_cannot_be_replayed_start_the_lesson_over() -> None:
    student = Student(Server())
    assert student.ask({"start": "01-quorum", "moves": ["request 3", "deliver 7"]}) == student.ask(
        {"start": "01-quorum"}
    )


def test_longest_attempt_can_be_sent_back() -> None:
    request = {"start": "x" * 255, "moves": [max(CLUSTER_ACTIONS, key=len)] * MOVES_MAX}
    assert len(msgspec.json.encode(request)) <= MESSAGE_CHARACTERS_MAX


def test_only_a_change_to_the_run_changes_the_fingerprint() -> None:
    task = make_task("kill 1")
    fingerprint = make_lesson(tasks=[task]).fingerprint
    assert make_lesson(tasks=[task | {"explanation": "Better."}], title="New").fingerprint == fingerprint
    assert make_lesson(tasks=[make_task("kill 2")]).fingerprint != fingerprint
    assert make_lesson(tasks=[task], cluster={"nodes": 5}).fingerprint != fingerprint


def test_class_of_sixty_shares_a_server() -> None:
    server = Server()
    students = [Student(server) for _ in range(60)]
    for student in students:
        student.ask({"start": "01-quorum"})
    assert [student.ask({"action": "request 3"})["completed"] for student in students] == [1] * 60


def test_long_replay_does_not_hold_up_another_student_and_ends_with_its_connection() -> None:
    server = Server()
    returning = Student(server)
    returning.session.on_message({"start": "03-failover", "moves": ["kill 1", "restart 1"] * 40})
    assert Student(server).ask({"start": "01-quorum"}, {"solve": True})["completed"] == 1
    returning.session.close()
    while server.calls:
        server.run_turn()
    assert not returning.replies


def test_action_without_a_button_is_refused() -> None:
    assert "no button" in Student(Server()).ask({"start": "01-quorum"}, {"action": "wipe 1"})["error"]


def test_show_me_works_after_a_choice_that_the_author_did_not_expect() -> None:
    lesson = make_lesson(tasks=[make_task("kill follower"), make_task("restart 1")])
    state = Student(Server({"mine": lesson})).ask({"start": "mine"}, {"action": "kill 2"}, {"solve": True})
    assert (state["completed"], state["moves"]) == (2, [SHOW_ME, SHOW_ME])


def test_terms_of_an_added_lesson_hide_nothing() -> None:
    student = Student(Server({"first": make_lesson(), "second": make_lesson(terms={"node": "A server."})}))
    assert "node" not in student.ask({"start": "01-quorum"})["recording"]["later_terms"]
    assert not student.ask({"start": "first"})["recording"]["later_terms"]


def test_epaxos_lesson_contrasts_two_commands_and_names_instances_after_nodes() -> None:
    student = Student(Server())
    student.ask({"start": "11-leaderless"})
    independent, interfering = ("\n".join(student.ask({"solve": True})["recording"]["texts"]) for _ in range(2))
    assert set(re.findall(r"commits instance (.*), seq", independent)) == {"1.0, deps []", "5.0, deps []"}
    assert "requests votes" not in independent
    assert re.search(r"requests votes for instance (1\.1, deps .*5\.1|5\.1, deps .*1\.1)", interfering)


@pytest.mark.parametrize(
    ("cluster", "actions"),
    [
        ({}, ["wipe 1", "restart 1", "admit", "deliver any", "deliver any", "request 3"]),
        ({"manual_elections": True}, ["kill 1", "restart 1", "prepare 1", "deliver Prepare", "deliver Promise"]),
    ],
)
def test_unusual_lesson_can_be_played_button_by_button(cluster: dict[str, Any], actions: list[str]) -> None:
    lesson = make_lesson(
        cluster={"manual_delivery": True, **cluster},
        actions=["request", "kill", "wipe", "admit", "prepare"],
        tasks=[make_task(*actions)],
    )
    student = Student(Server({"mine": lesson}))
    student.ask({"start": "mine"})
    replies = [student.ask({"action": action}) for action in actions]
    assert not [reply for reply in replies if "error" in reply]
    assert replies[-1]["completed"] == 1
