"""Tests of lesson files as teachers save and mistype them."""

import os
import sys
from pathlib import Path

import pytest

from paxos_twisted.common.text_input import FileError
from paxos_twisted_lab.webui.lesson_schema import Lesson
from paxos_twisted_lab.webui.lessons import LESSON_BYTES_MAX, LESSONS_DIR, load_lessons, make_later_terms_pattern

LESSON = """\
title: Café quorum
text:
  - One vote is not enough.
cluster:
  manual_delivery: true
  settings:
    alpha: 2
actions: [request, kill]
tasks:
  - instruction: Send a request.
    explanation: It was accepted.
    goal:
      actions:
        - request leader
        - deliver Accept leader>follower
      delivered: Accept
    solution:
      - request 3
      - deliver Accept
"""


def load(directory: Path, data: bytes, name: str = "mine.yaml") -> dict[str, Lesson]:
    directory.mkdir(exist_ok=True)
    (directory / name).write_bytes(data)
    return load_lessons([directory])


@pytest.mark.parametrize(
    ("data", "name"),
    [
        (LESSON.encode("utf-8-sig"), "mine.yaml"),
        (LESSON.replace("\n", "\r").encode(), "mine.yaml"),
        (LESSON.replace("\n", " \t\r\n\r\n").encode(), "mine.yaml"),
        (LESSON.replace("true", "True").encode(), "mine.yaml"),
        (LESSON.encode(), "mine.yml"),
        (LESSON.encode(), "mine.YAML"),
    ],
    ids=["bom", "cr", "blanks", "True", "yml", "capitals"],
)
def test_ordinary_variant_gives_the_same_lesson(tmp_path: Path, data: bytes, name: str) -> None:
    assert load(tmp_path / "variant", data, name) == load(tmp_path / "clean", LESSON.encode())


@pytest.mark.parametrize(
    ("right", "wrong", "line", "cause"),
    [
        ("deliver Accept\n", "deliver Accept\ntasks: []\n", 20, 'duplicate key "tasks"'),
        ("- request leader", "- requst leader", 14, "unknown action 'requst'; did you mean 'request'?"),
        ("- request leader", "- request laeder", 14, "unknown node 'laeder'; did you mean 'leader'?"),
        ("- request leader", "- request", 14, "missing node"),
        ("- request leader", "- pause leader", 14, "add 'pause' to the lesson's actions"),
        ("- request leader", "- prepare 1", 14, "prepare requires manual_elections"),
        ("deliver Accept", "deliver accept", 15, "unknown message 'accept'; did you mean 'Accept'?"),
        (">follower", ">folower", 15, "unknown node 'folower'"),
        ("delivered: Accept", "delivered: Acept", 16, "task 1: unknown message 'Acept'"),
        ("delivered: Accept", "event: elcted", 16, "did you mean 'elected'?"),
        ("delivered: Accept", "down: two", 16, "task 1: goal.down: Expected"),
        ("delivered:", "deliverd:", 16, "unknown key 'deliverd'"),
        ("request 3", "request 4", 18, "unknown node '4'"),
        ("- request 3", "- wait", 18, "task 1: 'wait': the student has no such button"),
        ("true", "false", 15, "deliver requires manual_delivery"),
        ("true", "yes", 5, "write true or false"),
        ("alpha: 2", "alpha: two", 7, "alpha: Expected `int`"),
        ("kill]", "kil]", 8, "did you mean 'kill'?"),
        ("One vote", "Note: one vote", 3, "put the text in quotes"),
        ("    explanation: It was accepted.\n", "", 10, "missing required field `explanation`"),
        ("[request, kill]", "[" * 50 + "]" * 50, 8, "nested more than"),
    ],
    ids=lambda value: str(value)[:20],
)
def test_mistake_is_reported_with_its_line(tmp_path: Path, right: str, wrong: str, line: int, cause: str) -> None:
    with pytest.raises(FileError) as caught:
        load(tmp_path, LESSON.replace(right, wrong).encode())
    assert str(caught.value).startswith(f"{tmp_path / 'mine.yaml'}:{line}: ")
    assert cause in caught.value.cause


@pytest.mark.parametrize(
    ("data", "cause"),
    [(b"", "is empty"), (LESSON.encode("utf-16"), "not UTF-8"), (b"#" * (LESSON_BYTES_MAX + 1), "exceeds the limit")],
    ids=["empty", "utf-16", "huge"],
)
def test_unusable_file_is_refused(tmp_path: Path, data: bytes, cause: str) -> None:
    with pytest.raises(FileError, match=cause):
        load(tmp_path, data)


def test_hidden_files_are_not_lessons(tmp_path: Path) -> None:
    with pytest.raises(FileError, match=r"has no readable \.yaml"):
        load(tmp_path, b"\0\5\26\7", "._mine.yaml")
    assert list(load(tmp_path, LESSON.encode())) == ["mine"]


def test_lesson_with_the_name_of_another_replaces_nothing(tmp_path: Path) -> None:
    for directory in "ab":
        load(tmp_path / directory, LESSON.replace("Café", directory).encode(), "01-quorum.yaml")
    lessons = load_lessons([LESSONS_DIR, tmp_path / "a", tmp_path / "b", tmp_path / "b/../a"])
    titles = {name: lesson.title for name, lesson in lessons.items() if "quorum" in name}
    assert titles == {"01-quorum": "Why a quorum?", "01-quorum-2": "a quorum", "01-quorum-3": "b quorum"}


@pytest.mark.skipif(sys.platform == "darwin", reason="macOS allows only UTF-8 in file names")
def test_name_in_another_encoding_becomes_text(tmp_path: Path) -> None:
    assert list(load(tmp_path, LESSON.encode(), os.fsdecode(b"\xfcbung.yaml"))) == ["\N{REPLACEMENT CHARACTER}bung"]


@pytest.mark.parametrize(
    ("task", "cause"),
    [
        (
            "goal: {actions: [kill follower, request leader], replies: 1}",
            "'replies: 1', but the number of replies is 0",
        ),
        ("goal: {actions: [restart down], down: 1}", "'down: 1', but the number of nodes that are down is 0"),
        ("goal: {actions: [request leader], waiting: 1}", "the number of pending requests is 0"),
        ("goal: {actions: [request leader], delivered: Prepare}", "no such message is delivered"),
        ("goal: {event: elected}, solution: [request leader]", "no such event occurs"),
        ("goal: {actions: [request down]}", "no button does 'request down' when the nodes are 1 (down), 2 (follower)"),
        ("goal: {actions: [heal 2]}", "no button does 'heal 2'"),
        ("goal: {actions: [kill leader]}, solution: [kill 2]", "'kill 2' is not the next of the goal's actions"),
        ("goal: {actions: [request 3, kill 2]}, solution: [request 3]", "leaves out the goal's action 'kill 2'"),
        ("goal: {free_delivery: true}", "there is no message to deliver"),
    ],
)
def test_task_that_cannot_be_finished_is_reported_with_its_cause(tmp_path: Path, task: str, cause: str) -> None:
    text = f"""\
title: Stuck
text: []
actions: [request, kill]
tasks:
  - {{instruction: A, explanation: B, goal: {{actions: [kill 1]}}}}
  - {{instruction: A, explanation: B, {task}}}
"""
    with pytest.raises(FileError) as caught:
        load(tmp_path, text.encode())
    assert str(caught.value).startswith(f"{tmp_path / 'mine.yaml'}:6: task 2: cannot be finished: ")
    assert cause in caught.value.cause


def test_cluster_that_does_not_start_is_reported(tmp_path: Path) -> None:
    with pytest.raises(FileError, match=r"mine\.yaml:\d: the cluster does not start: "):
        load(tmp_path, LESSON.replace("alpha: 2", "delay_ms: -5").encode())


def test_spaces_between_terms_do_not_matter(tmp_path: Path) -> None:
    load(tmp_path, LESSON.encode(), "1.yaml")
    lessons = load(tmp_path, f"{LESSON}terms: {{'round,ballot, ': A number.}}".encode(), "2.yaml")
    assert "(?:Ballot|Round|ballot|round)" in make_later_terms_pattern(lessons, "1")
