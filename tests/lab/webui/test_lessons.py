"""Tests that every lesson and game is solvable and true, and that the unmodified engine stays safe."""

import random
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec
import pytest
import yaml

from paxos_twisted_lab.webui.interactive_game import Game, GameConfig
from paxos_twisted_lab.webui.lesson_attempt import LessonAttempt
from paxos_twisted_lab.webui.lesson_schema import CLUSTER_ACTIONS, Lesson
from paxos_twisted_lab.webui.lessons import GAMES_DIR, LESSONS_DIR, load_lessons, make_later_terms_pattern
from tests.lab.webui.lesson_facts import FACTS
from tests.lab.webui.lesson_run import LessonRun

TEACHING_GUIDE = Path(__file__).parents[3] / "docs/teaching.md"
LESSONS = load_lessons([LESSONS_DIR])
ALL_LESSONS = load_lessons([LESSONS_DIR, GAMES_DIR])


def load_documented_lesson() -> Lesson:
    """Parse the example lesson in the teaching guide."""
    match = re.search(r"```yaml\n(title:.*?)```", TEACHING_GUIDE.read_text(), re.DOTALL)
    assert match is not None
    return msgspec.convert(yaml.safe_load(match[1]), Lesson)


def solve_all_tasks(attempt: LessonAttempt) -> None:
    for number, task in enumerate(attempt.lesson.tasks):
        attempt.solve_task()
        assert attempt.completed == number + 1, f"{task.instruction!r} is not done"


@pytest.mark.parametrize("name", ALL_LESSONS)
def test_solutions_complete_all_tasks_as_the_text_describes(name: str) -> None:
    solve_all_tasks(play(name, []))


def test_documented_lesson_can_be_completed() -> None:
    solve_all_tasks(LessonAttempt(load_documented_lesson()))


@pytest.mark.parametrize(
    ("change", "error"),
    [
        ({"text": ["Three nodes."]}, "no longer says 'Three servers"),
        ({"text": [*ALL_LESSONS["01-quorum"].text, "Node 2 leads."]}, "nothing checks .'Node 2 leads'"),
        ({"cluster": GameConfig(nodes=5)}, "says 'Three servers.*', which is false"),
    ],
)
def test_false_or_unchecked_sentence_is_detected(change: dict[str, Any], error: str) -> None:
    with pytest.raises(AssertionError, match=error):
        LessonRun(msgspec.structs.replace(ALL_LESSONS["01-quorum"], **change), FACTS["01-quorum"])


@pytest.mark.parametrize("name", LESSONS)
def test_lesson_uses_no_term_of_a_later_lesson(name: str) -> None:
    lesson = LESSONS[name]
    tasks = [text for task in lesson.tasks for text in (task.instruction, task.explanation)]
    if pattern := make_later_terms_pattern(LESSONS, name):
        assert not re.findall(pattern, " ".join([*lesson.text, *lesson.terms.values(), *tasks]))


@pytest.mark.parametrize("name", LESSONS)
def test_every_message_in_a_lesson_is_a_term(name: str) -> None:
    """The UI hides a name only until a lesson defines it, so it would show an undefined name from the start."""
    attempt = play(name, [])
    solve_all_tasks(attempt)
    terms = {
        term[0].upper() + term[1:] for lesson in LESSONS.values() for key in lesson.terms for term in key.split(", ")
    }
    assert {
        message.kind for message in attempt.recording.messages if message.sent_ms >= attempt.recording.start_ms
    } <= terms


def test_pause_is_recorded_when_it_happens() -> None:
    recording = play("07-deposed-leader", ["pause leader"]).recording
    (pause,) = (event for event in recording.events if event.kind == "fault")
    assert [(state.time_ms, state.node) for state in recording.states if state.role == "paused"] == [
        (pause.t, pause.node)
    ]


def test_recorded_timer_expires_when_the_peer_is_suspected() -> None:
    recording = play("03-failover", ["pause 3"]).recording
    suspicions = [event for event in recording.events if event.kind == "suspected"]
    assert {event.node for event in suspicions} == {1, 2}
    for event in suspicions:
        timer = [timer for timer in recording.timers if (timer.node, timer.peer) == (event.node, 3)][-1]
        assert event.t == pytest.approx(timer.time_ms - timer.silence_ms + timer.timeout_ms, abs=20)


@pytest.mark.parametrize("name", [name for name, lesson in ALL_LESSONS.items() if lesson.rule])
def test_game_solution_fails_with_rule_enabled(name: str) -> None:
    attempt = LessonAttempt(msgspec.structs.replace(ALL_LESSONS[name], rule=""))
    for action in ALL_LESSONS[name].tasks[0].solution:
        with suppress(ValueError):  # With the rule enabled, some of these messages are never sent.
            attempt.perform(action)
    assert not attempt.game.violation
    assert not attempt.completed


def play(name: str, actions: list[str]) -> LessonAttempt:
    attempt = LessonRun(ALL_LESSONS[name], FACTS[name])
    for action in actions:
        attempt.perform(action)
    return attempt


def list_buttons(attempt: LessonAttempt) -> dict[str, set[str]]:
    """Map each available action to the patterns that describe it, judging by the roles that the player sees."""
    game, states = attempt.game, attempt.recording.states
    first = next((state.node for state in states if state.role == "leader"), 1)
    roles = {node: {"any"} for node in game.cluster.ids} | {state.node: {state.role, "any"} for state in states}
    leaders = [node for node in roles if "leader" in roles[node]]
    roles[first].add("first")
    if len(leaders) > 1:
        roles[first].discard("leader")
    for node, names in roles.items():
        names.add(str(node))
        if names.isdisjoint({"down", "paused"}):
            names.add("running")
    buttons = {action: {action} for action in attempt.lesson.actions if action in CLUSTER_ACTIONS}
    for node in game.cluster.ids:
        for verb in game.get_actions(node):
            if verb in (*attempt.lesson.actions, "restart", "resume", "heal"):
                buttons[f"{verb} {node}"] = {f"{verb} {role}" for role in roles[node]}
    for number, (_, _, message) in game.held.items():
        routes = ["", *(f" {src}>{dst}" for src in roles[message.src] for dst in roles[message.dst])]
        for verb in ("deliver", "drop"):
            buttons[f"{verb} {number}"] = {f"{verb} any", *(f"{verb} {message.kind}{route}" for route in routes)}
    return buttons


@pytest.mark.stage("checks")
@pytest.mark.parametrize("name", LESSONS)
def test_every_button_at_every_step(name: str) -> None:
    """A wrong button stops the lesson until the task is redone, and after a right one its text is true to the end."""
    attempt, history = play(name, []), list[str]()
    for number, task in enumerate(attempt.lesson.tasks):
        steps = list(task.goal.actions)
        while attempt.completed == number:
            step, buttons = steps.pop(0) if steps else "deliver any", list_buttons(attempt)
            chosen = [button for button in buttons if step in buttons[button]][-1]  # Show me picks the first.
            del buttons[chosen]
            off_track = None
            for button, patterns in buttons.items():
                trial = play(name, [*history, button])
                if step in patterns or (task.goal.free_delivery and "deliver any" in patterns):
                    for action in steps if step in patterns else [step, *steps]:
                        trial.perform(action)
                    while task.goal.free_delivery and trial.completed == number:
                        trial.perform("deliver any")
                    for _ in attempt.lesson.tasks[number + 1 :]:
                        trial.solve_task()
                    assert trial.completed == len(attempt.lesson.tasks), (history, button)
                else:
                    assert (trial.completed, trial.is_off_track) == (number, True), (history, button)
                    off_track = trial
            assert off_track is not None
            off_track.solve_task()
            assert (off_track.completed, off_track.is_off_track) == (number + 1, False), history
            history.append(chosen)
            attempt.perform(chosen)


def test_wrong_action_blocks_task_until_redo_restores_the_players_run() -> None:
    first_task = ["request leader", "deliver Accept leader>2"]
    attempt = play("04-two-phases", [*first_task, "kill follower", "restart down", "kill leader"])
    assert attempt.completed == 1
    list(attempt.iter_redo())
    assert attempt.recording == play("04-two-phases", first_task).recording
    attempt.perform("kill leader")
    assert attempt.completed == 2


def test_right_actions_without_the_expected_outcome_do_not_complete_task() -> None:
    attempt = LessonAttempt(msgspec.structs.replace(load_documented_lesson(), cluster=GameConfig(nodes=4)))
    attempt.solve_task()
    assert (attempt.completed, attempt.is_off_track) == (0, True)


@pytest.mark.parametrize("name", [name for name, lesson in ALL_LESSONS.items() if lesson.rule])
def test_game_allows_any_action_and_can_still_be_solved(name: str) -> None:
    attempt = play(name, ["kill follower", "kill leader"])
    assert not attempt.is_off_track
    attempt.solve_task()
    assert attempt.completed == 1


def test_concurrent_deposits_start_at_the_same_time() -> None:
    calls = play("11-leaderless", ["request all"]).recording.calls
    assert len({call.started_ms for call in calls}) == 1


def test_every_lesson_defines_terms_and_cites_a_paper() -> None:
    for name, lesson in LESSONS.items():
        assert lesson.terms, name
        assert re.search(r"\(\d{4}\)", " ".join(lesson.references)), name


def test_recording_shows_fenced_and_partitioned_nodes() -> None:
    disk, backup = LessonAttempt(ALL_LESSONS["09-stable-storage"]), LessonAttempt(ALL_LESSONS["10-split-brain"])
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
@pytest.mark.stage("checks")
def test_random_play_causes_no_violation(seed: int) -> None:
    game = Game("random", GameConfig(manual_delivery=True, client_failover=seed % 2 == 0))
    for _, action in zip(range(40), generate_actions(game, random.Random(seed)), strict=False):
        game.perform(action)
    assert not game.violation


@pytest.mark.parametrize(
    ("line", "pattern"),
    [
        ("tasks: [{instruction: Nothing, goal: {bogus: 1}}]", "unknown key 'bogus'"),
        ("tasks: [{instruction: A, goal: {down: 1}, explanation: B}]", "a task needs a solution"),
        ("cluster: {engine: raft}", "unknown engine 'raft'; choose from multipaxos"),
        ("cluster: {settings: {beta: 1}}", "no setting 'beta'"),
        ("rule: pb-view-without-vote", "multipaxos has no rule"),
    ],
)
def test_invalid_lesson_error_names_file_and_field(line: str, pattern: str, tmp_path: Path) -> None:
    (tmp_path / "mine.yaml").write_text(f"title: Mine\ntext: []\nactions: []\n{line}\n")
    with pytest.raises(ValueError, match=rf"mine\.yaml:4: .*{pattern}"):
        load_lessons([tmp_path])


def test_wiping_a_disk_is_not_called_a_power_loss() -> None:
    events = play("09-stable-storage", ["wipe 1"]).recording.events
    faults = [event.text for event in events if event.kind == "fault"]
    assert faults == ["Node 1 is stopped to wipe its disk.", "Node 1 gets an empty disk."]
