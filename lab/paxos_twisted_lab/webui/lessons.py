"""Interactive lessons, each defined by a YAML file with an introduction, a cluster and a list of tasks."""

import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

import msgspec

from paxos_twisted.common.text_input import FileError
from paxos_twisted.observability.recording.page import ProcessState, Recording
from paxos_twisted.observability.traces.trace_templates import MESSAGE_TEMPLATES, ROUTINE_MESSAGES
from paxos_twisted.observability.traces.trace_types import Transition
from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.webui.field_errors import FieldError, read_struct, suggest
from paxos_twisted_lab.webui.game import Game, GameConfig

LESSONS_DIR: Final = Path(__file__).with_name("lessons")

GAMES_DIR: Final = Path(__file__).with_name("games")
"""The directory of games: lessons whose goal is to violate an invariant, usually with one rule disabled."""

LESSON_BYTES_MAX: Final = 256 * 1024

CLUSTER_ACTIONS: Final = ("request all", "request independent", "request interfering", "wait", "admit")
"""The actions that do not apply to a particular node."""

ACTIONS: Final = ("request", "prepare", "kill", "pause", "partition", "wipe", *CLUSTER_ACTIONS)
"""The actions that a lesson can enable."""

RECOVERY_ACTIONS: Final = ("restart", "resume", "heal")
"""The actions that are always available."""


class TaskGoal(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The conditions that must all hold for a task to be complete."""

    actions: list[str] = []
    """The actions that the player must perform, in order, as patterns for `Game.matches`."""
    free_delivery: bool = False
    """Whether the player may also deliver any message at any time."""
    replies: int = 0
    """The minimum number of replies since the task started."""
    delivered: str = ""
    """A message type that must have been delivered since the task started."""
    event: str = ""
    """An event that must have occurred since the task started: a `Transition` value or "violation"."""
    down: int | None = None
    """The exact number of nodes that must be down."""
    waiting: int | None = None
    """The exact number of requests that must be awaiting a reply."""

    def __post_init__(self) -> None:
        events = (*Transition, "violation")
        if self.event and self.event not in events:
            raise FieldError(f"unknown event {self.event!r}; {suggest(self.event, events)}", "event")
        kinds = sorted({kind.__name__ for kind in (*MESSAGE_TEMPLATES, *ROUTINE_MESSAGES)})
        if self.delivered and self.delivered not in kinds:
            raise FieldError(f"unknown message {self.delivered!r}; {suggest(self.delivered, kinds)}", "delivered")

    @property
    def is_guided(self) -> bool:
        """Whether the goal specifies the player's actions, which makes every other action wrong."""
        return bool(self.actions) or self.free_delivery


class Task(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One step of a lesson."""

    instruction: str
    goal: TaskGoal
    explanation: str
    """The text shown when the task is complete."""
    solution: list[str] = []
    """A sequence of actions for `Game.perform` that completes the task. The default is the goal's actions."""

    def __post_init__(self) -> None:
        if not self.solution and not self.goal.is_guided:
            raise ValueError("a task needs a solution, or a goal with actions or free_delivery")


class Lesson(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The contents of a lesson file."""

    title: str
    text: list[str]
    """The introductory paragraphs."""
    actions: list[str]
    """The enabled subset of `ACTIONS`."""
    terms: dict[str, str] = {}
    """The terms that the lesson introduces, with their definitions. A key may list several, separated by commas."""
    references: list[str] = []
    """Citations of the papers that cover the topic."""
    tasks: list[Task] = []
    cluster: GameConfig = GameConfig()
    rule: str = ""
    """The name of the rule to disable, as listed by `paxossim mutants`, or ""."""

    def __post_init__(self) -> None:
        for index, action in enumerate(self.actions):
            if action not in ACTIONS:
                raise FieldError(f"unknown action {action!r}; {suggest(action, ACTIONS)}", "actions", index)
        if self.rule and (self.rule not in MUTANTS or MUTANTS[self.rule].engine != self.cluster.engine):
            raise FieldError(f"{self.cluster.engine} has no rule {self.rule!r}", "rule")
        for number, task in enumerate(self.tasks):
            for keys, actions in (("goal", "actions"), task.goal.actions), (("solution",), task.solution):
                for index, action in enumerate(actions):
                    try:
                        self.cluster.check_action(action)
                    except ValueError as error:
                        raise FieldError(f"{action!r}: {error}", "tasks", number, *keys, index) from None
            for index, action in enumerate(task.goal.actions):
                button = action if action in CLUSTER_ACTIONS else action.partition(" ")[0]
                if button not in (*self.actions, *RECOVERY_ACTIONS, "deliver", "drop"):
                    text = f"the student cannot do {action!r}; add {button!r} to the lesson's actions"
                    raise FieldError(text, "tasks", number, "goal", "actions", index)


def load_lessons(directories: Iterable[Path]) -> dict[str, Lesson]:
    """Load the lessons in `directories`, keyed by file stem and sorted within each directory.

    A lesson replaces the built-in one of the same name.

    Raises:
        FileError: A file is unreadable or invalid, two files have the same stem, or a directory has no lesson.
    """
    files: dict[str, Path] = {}
    for directory in directories:
        # Editors and macOS leave hidden files, such as ._intro.yaml, next to the real ones.
        found = sorted(file for file in directory.glob("[!.]*") if file.suffix.lower() in (".yaml", ".yml"))
        if not found:
            raise FileError(directory, None, "the directory has no readable .yaml or .yml file")
        for file in found:
            earlier = files.get(file.stem, file)
            if earlier != file and earlier.parent != LESSONS_DIR:
                raise FileError(file, None, f"has the same name as {earlier}; rename one of them")
            files[file.stem] = file
    return {name: read_struct(file, Lesson, LESSON_BYTES_MAX) for name, file in files.items()}


def make_later_terms_pattern(lessons: Mapping[str, Lesson], name: str) -> str:
    """Return a regular expression for the terms that only the lessons after `name` introduce, or "" if there are none.

    The screens are the same for every lesson, and the simulated nodes describe what they do in the protocol's own
    words. The UI leaves out whatever matches this pattern, so that a student meets no term before its definition. The
    pattern is valid in both Python and JavaScript.
    """
    position = list(lessons).index(name) + 1
    terms = [{term.strip() for key in lesson.terms for term in key.split(",")} - {""} for lesson in lessons.values()]
    later_terms = set().union(*terms[position:]).difference(*terms[:position])
    # A capital makes a term a name: Learn is a message, but "learn" is an ordinary word.
    spellings = {spelling for term in later_terms for spelling in (term, term[0].upper() + term[1:])}
    alternatives = "|".join(re.sub(r"[^\w -]", ".", spelling) for spelling in sorted(spellings))
    return rf"\b(?:{alternatives})(?:s|es|d|ed|ing)?\b" if later_terms else ""


class LessonAttempt:
    """One player's progress through a lesson, on a private simulated cluster."""

    def __init__(self, lesson: Lesson) -> None:
        self.lesson = lesson
        self._start()

    def _start(self) -> None:
        lesson = self.lesson
        self.game = Game(lesson.title, lesson.cluster, MUTANTS[lesson.rule] if lesson.rule else None)
        self.recording = self.game.get_recording()
        """The recording up to the latest action."""
        self.completed = 0
        """The number of completed tasks."""
        self.is_off_track = False
        """Whether the run has departed from the current task, which must then be redone."""
        self._history: list[str] = []
        self._begin_task()

    def _begin_task(self) -> None:
        self._baseline = len(self.game.list_events()), len(self.recording.messages), _count_replies(self.recording)
        self._task_start = len(self._history)
        self._task = self.lesson.tasks[self.completed] if self.completed < len(self.lesson.tasks) else None
        self._remaining_actions = list(self._task.goal.actions) if self._task else []

    def perform(self, action: str) -> None:
        """Perform an action, and advance to the next task if it completes the current one.

        A wrong action takes effect too, so that the player can see its consequences.
        """
        # Match first, because the action may change the roles.
        is_next = bool(self._remaining_actions) and self.game.matches(action, self._remaining_actions[0])
        self.game.perform(action)
        self._history.append(action)
        self.recording = self.game.get_recording()
        if self._task is None or self.is_off_track:
            return
        goal = self._task.goal
        if is_next:
            del self._remaining_actions[0]
        elif goal.is_guided and not (goal.free_delivery and action.startswith("deliver ")):
            self.is_off_track = True
            return
        if self._remaining_actions:
            return
        if self._is_goal_met(goal, self.recording):
            self.completed += 1
            self._begin_task()
        elif goal.is_guided and not (goal.free_delivery and self.game.held):  # No permitted action is left.
            self.is_off_track = True

    def redo_task(self) -> None:
        """Return to the start of the current task by replaying the earlier tasks, which is deterministic."""
        if len(self._history) > self._task_start:
            actions = self._history[: self._task_start]
            self._start()
            for action in actions:
                self.perform(action)

    def solve_task(self) -> None:
        """Perform the solution of the current task, from the start of the task."""
        if (task := self._task) is None:
            return
        self.redo_task()
        completed = self.completed
        for action in task.solution or task.goal.actions:
            if self.completed == completed:
                self.perform(action)
        while task.goal.free_delivery and self.completed == completed:
            self.perform("deliver any")

    def _is_goal_met(self, goal: TaskGoal, recording: Recording) -> bool:
        events, messages, replies = self._baseline
        roles = {state.node: state.role for state in recording.states}
        return (
            _count_replies(recording) - replies >= goal.replies
            and goal.delivered
            in ["", *(message.kind for message in recording.messages[messages:] if not message.is_lost)]
            and goal.event in ["", *self.game.list_events()[events:]]
            and goal.down in (None, list(roles.values()).count(ProcessState.DOWN))
            and goal.waiting in (None, sum(call.ended_ms is None for call in recording.calls))
        )


def _count_replies(recording: Recording) -> int:
    return sum(call.ended_ms is not None for call in recording.calls)
