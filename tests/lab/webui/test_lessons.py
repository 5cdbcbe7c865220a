"""Tests that every lesson and game is solvable, and that the unmodified engine stays safe."""

import random
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec
import pytest
import yaml

from paxos_twisted_lab.webui.game import Game, GameConfig
from paxos_twisted_lab.webui.lessons import GAMES_DIR, LESSONS_DIR, Lesson, LessonAttempt, load_lessons
from paxos_twisted_lab.webui.play import GAMES_MAX, make_lesson_view

TEACHING_GUIDE = Path(__file__).parents[3] / "docs/teaching.md"
ALL_LESSONS = load_lessons([LESSONS_DIR, GAMES_DIR])


def load_documented_lesson() -> Lesson:
    """Parse the example lesson in the teaching guide."""
    match = re.search(r"```yaml\n(title:.*?)```", TEACHING_GUIDE.read_text(), re.DOTALL)
    assert match is not None
    return msgspec.convert(yaml.safe_load(match[1]), Lesson)


@pytest.mark.parametrize(
    "lesson",
    [pytest.param(lesson, id=name) for name, lesson in (ALL_LESSONS | {"docs": load_documented_lesson()}).items()],
)
def test_solutions_complete_all_tasks(lesson: Lesson) -> None:
    attempt = LessonAttempt(lesson)
    for number, task in enumerate(lesson.tasks):
        attempt.solve_task()
        assert attempt.completed == number + 1, f"{task.instruction!r} is not done"


@pytest.mark.parametrize("name", [name for name, lesson in ALL_LESSONS.items() if lesson.rule])
def test_game_solution_fails_with_rule_enabled(name: str) -> None:
    attempt = LessonAttempt(msgspec.structs.replace(ALL_LESSONS[name], rule=""))
    for action in ALL_LESSONS[name].tasks[0].solution:
        with suppress(ValueError):  # With the rule enabled, some of these messages are never sent.
            attempt.perform(action)
    assert not attempt.game.violation
    assert not attempt.completed


def test_every_lesson_defines_terms_and_cites_a_paper() -> None:
    for name, lesson in load_lessons([LESSONS_DIR]).items():
        assert lesson.terms, name
        assert re.search(r"\(\d{4}\)", " ".join(lesson.references)), name


def test_recording_shows_fenced_and_partitioned_nodes() -> None:
    disk, backup = LessonAttempt(ALL_LESSONS["08-stable-storage"]), LessonAttempt(ALL_LESSONS["09-split-brain"])
    disk.solve_task()
    backup.solve_task()
    assert "fenced" in {state.node: state.role for state in disk.recording.states}.values()
    assert [is_up for *_, is_up in backup.recording.links] == [False] * 4


def generate_actions(game: Game, rng: random.Random) -> Iterator[str]:
    """Yield an endless sequence of random valid actions."""
    while True:
        message_actions = [
            f"{verb} {number}" for number in game.held for verb in ("deliver", "deliver", "deliver", "drop")
        ]
        node_actions = [
            f"{verb} {node}" for node in game.cluster.ids for verb in game.get_actions(node) if verb != "wipe"
        ]
        yield rng.choice(message_actions if message_actions and rng.random() < 0.7 else node_actions)


@pytest.mark.parametrize("seed", range(10))
def test_random_play_causes_no_violation(seed: int) -> None:
    game = Game("random", GameConfig(manual_delivery=True, client_failover=seed % 2 == 0))
    for _, action in zip(range(40), generate_actions(game, random.Random(seed)), strict=False):
        game.perform(action)
    assert not game.violation


@pytest.mark.parametrize(
    ("line", "pattern"),
    [
        ("tasks: [{instruction: Nothing, goal: {bogus: 1}}]", r"`bogus` - at `\$\.tasks"),
        ("cluster: {engine: raft}", "unknown engine 'raft'; choose from multipaxos"),
        ("cluster: {settings: {beta: 1}}", "no setting 'beta'"),
        ("rule: pb-view-without-vote", "multipaxos has no rule"),
    ],
)
def test_invalid_lesson_error_names_file_and_field(line: str, pattern: str, tmp_path: Path) -> None:
    (tmp_path / "mine.yaml").write_text(f"title: Mine\ntext: []\nactions: []\n{line}\n")
    with pytest.raises(ValueError, match=rf"mine\.yaml: .*{pattern}"):
        load_lessons([tmp_path])


def test_least_recently_active_game_is_evicted() -> None:
    view, outboxes = make_lesson_view(ALL_LESSONS), [list[Any]() for _ in range(GAMES_MAX + 1)]
    sessions = [view(outbox.append) for outbox in outboxes]
    for session in sessions:
        session.on_message({"start": "01-quorum"})
    with pytest.raises(ValueError, match="too many games are open"):
        sessions[0].on_message({"action": "request leader"})
    sessions[1].on_message({"action": "request leader"})
    assert [len(outbox) for outbox in outboxes[:3]] == [2, 3, 2]
