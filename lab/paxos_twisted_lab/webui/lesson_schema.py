"""The contents of a lesson file: an introduction, a cluster and a list of tasks."""

from hashlib import sha256
from typing import Final

import msgspec

from paxos_twisted.observability.traces.trace_templates import MESSAGE_TEMPLATES, ROUTINE_MESSAGES
from paxos_twisted.observability.traces.trace_types import Transition
from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.webui.field_errors import FieldError, suggest
from paxos_twisted_lab.webui.interactive_game import GameConfig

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
                        self._check_action(action)
                    except ValueError as error:
                        raise FieldError(f"{action!r}: {error}", "tasks", number, *keys, index) from None

    def _check_action(self, action: str) -> None:
        self.cluster.check_action(action)
        button = action if action in CLUSTER_ACTIONS else action.partition(" ")[0]
        if button not in (*self.actions, *RECOVERY_ACTIONS, "deliver", "drop"):
            raise ValueError(f"the student has no such button; add {button!r} to the lesson's actions")

    @property
    def fingerprint(self) -> str:
        """A hash of everything that affects a run. Texts do not, so correcting one keeps the students' progress."""
        parts = self.cluster, self.rule, self.actions, [(task.goal, task.solution) for task in self.tasks]
        return sha256(msgspec.json.encode(parts, order="deterministic")).hexdigest()[:16]
