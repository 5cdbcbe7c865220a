"""Tests of lesson files as teachers save and mistype them."""

import pytest

from paxos_twisted.common.text_input import FileError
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
"""


def load(directory, data, name="mine.yaml"):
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
def test_ordinary_variant_gives_the_same_lesson(tmp_path, data, name):
    assert load(tmp_path / "variant", data, name) == load(tmp_path / "clean", LESSON.encode())


@pytest.mark.parametrize(
    ("right", "wrong", "line", "cause"),
    [
        ("request 3\n", "request 3\ntasks: []\n", 19, 'duplicate key "tasks"'),
        ("- request leader", "- requst leader", 14, "unknown action 'requst'; did you mean 'request'?"),
        ("- request leader", "- request laeder", 14, "unknown node 'laeder'; did you mean 'leader'?"),
        ("- request leader", "- request", 14, "missing node"),
        ("- request leader", "- pause leader", 14, "add 'pause' to the lesson's actions"),
        ("- request leader", "- prepare 1", 14, "prepare requires manual_elections"),
        ("deliver Accept", "deliver accept", 15, "unknown message 'accept'; did you mean 'Accept'?"),
        (">follower", ">folower", 15, "unknown node 'folower'"),
        ("delivered: Accept", "delivered: Acept", 16, "unknown message 'Acept'"),
        ("delivered:", "deliverd:", 16, "unknown key 'deliverd'"),
        ("request 3", "request 4", 18, "unknown node '4'"),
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
def test_mistake_is_reported_with_its_line(tmp_path, right, wrong, line, cause):
    with pytest.raises(FileError) as caught:
        load(tmp_path, LESSON.replace(right, wrong).encode())
    assert str(caught.value).startswith(f"{tmp_path / 'mine.yaml'}:{line}: ")
    assert cause in caught.value.cause


@pytest.mark.parametrize(
    ("data", "cause"),
    [(b"", "is empty"), (LESSON.encode("utf-16"), "not UTF-8"), (b"#" * (LESSON_BYTES_MAX + 1), "exceeds the limit")],
    ids=["empty", "utf-16", "huge"],
)
def test_unusable_file_is_refused(tmp_path, data, cause):
    with pytest.raises(FileError, match=cause):
        load(tmp_path, data)


def test_hidden_files_are_not_lessons(tmp_path):
    with pytest.raises(FileError, match=r"has no readable \.yaml"):
        load(tmp_path, b"\0\5\26\7", "._mine.yaml")
    assert list(load(tmp_path, LESSON.encode())) == ["mine"]


def test_only_a_built_in_lesson_can_be_replaced(tmp_path):
    for directory in "ab":
        load(tmp_path / directory, LESSON.encode(), "01-quorum.yaml")
    assert load_lessons([LESSONS_DIR, tmp_path / "a"])["01-quorum"].title == "Café quorum"
    with pytest.raises(FileError, match="has the same name as"):
        load_lessons([LESSONS_DIR, tmp_path / "a", tmp_path / "b"])


def test_spaces_between_terms_do_not_matter(tmp_path):
    load(tmp_path, LESSON.encode(), "1.yaml")
    lessons = load(tmp_path, f"{LESSON}terms: {{'round,ballot, ': A number.}}".encode(), "2.yaml")
    assert "(?:Ballot|Round|ballot|round)" in make_later_terms_pattern(lessons, "1")
