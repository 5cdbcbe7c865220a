"""Interactive lessons, each defined by a YAML file with an introduction, a cluster and a list of tasks."""

from collections.abc import Iterable
from pathlib import Path
from typing import Final

import msgspec
import yaml

from paxos_twisted.observability.recording import Film
from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.webui.game import Game, Setup

LESSONS: Final = Path(__file__).with_name("lessons")

GAMES: Final = Path(__file__).with_name("games")
"""The directory of games: lessons whose goal is to violate an invariant, usually with one rule disabled."""


ORDERS: Final = ("ask", "ask all", "kill", "freeze", "cut", "wipe", "wait", "admit")
"""The actions that a lesson can enable. Restart, resume and heal are always available."""


class Done(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The conditions that must all hold for a task to be complete."""

    answered: int = 0
    """The minimum number of replies since the task started."""
    came: str = ""
    """A message type that must have been delivered since the task started."""
    told: str = ""
    """An event that must have occurred since the task started: a `Transition` value or "violation"."""
    down: int | None = None
    """The exact number of nodes that must be down."""
    waiting: int | None = None
    """The exact number of requests that must be awaiting a reply."""


class Task(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One step of a lesson."""

    do: str
    done: Done
    then: str
    """The text shown when the task is complete."""
    by: list[str]
    """A sequence of actions for `Game.perform` that completes the task."""


class Lesson(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The contents of a lesson file."""

    title: str
    text: list[str]
    """The introductory paragraphs."""
    orders: list[str]
    """The enabled subset of `ACTIONS`."""
    tasks: list[Task] = []
    cluster: Setup = Setup()
    rule: str = ""
    """The name of the rule to disable, as listed by `paxossim mutants`, or ""."""

    def __post_init__(self) -> None:
        if unknown := set(self.orders) - set(ORDERS):
            raise ValueError(f"there is no order {min(unknown)!r}; there are {', '.join(ORDERS)}")
        if self.rule and (self.rule not in MUTANTS or MUTANTS[self.rule].engine != self.cluster.engine):
            raise ValueError(f"{self.cluster.engine} has no rule {self.rule!r}")


def load(folders: Iterable[Path]) -> dict[str, Lesson]:
    """Load the lessons in `directories`, keyed by file stem and sorted within each directory.

    Raises:
        ValueError: A file is unreadable or invalid. The message names the file and the problem.
    """
    lessons = {}
    for folder in folders:
        for file in sorted(folder.glob("*.yaml")):
            try:
                lessons[file.stem] = msgspec.convert(yaml.safe_load(file.read_text(encoding="utf-8")), Lesson)
            except (OSError, ValueError, yaml.YAMLError) as error:
                raise ValueError(f"{file}: {error}") from error
    return lessons


class Attempt:
    """One player's progress through a lesson, on a private simulated cluster."""

    def __init__(self, lesson: Lesson) -> None:
        self.lesson = lesson
        self.game = Game(lesson.title, lesson.cluster, MUTANTS[lesson.rule] if lesson.rule else None)
        self.film = self.game.film()
        """The recording up to the latest action."""
        self.done = 0
        """The number of completed tasks."""
        self._begin_task()

    def _begin_task(self) -> None:
        self._seen = len(self.film.events), len(self.film.messages), _answers(self.film)

    def obey(self, order: str) -> None:
        """Perform an action, and advance to the next task if it completes the current one."""
        self.game.obey(order)
        self.film = self.game.film()
        if self.done < len(self.lesson.tasks) and self._is_done(self.lesson.tasks[self.done].done, self.film):
            self.done += 1
            self._begin_task()

    def help(self) -> None:
        """Perform the solution of the current task."""
        for task in self.lesson.tasks[self.done : self.done + 1]:
            for order in task.by:
                self.obey(order)

    def _is_done(self, wanted: Done, film: Film) -> bool:
        events, messages, answers = self._seen
        roles = {state.node: state.role for state in film.states}
        return (
            _answers(film) - answers >= wanted.answered
            and wanted.came in ["", *(one.kind for one in film.messages[messages:] if not one.is_lost)]
            and any(wanted.told in text for text in ["", *(event.text for event in film.events[events:])])
            and wanted.down in (None, list(roles.values()).count("down"))
            and wanted.waiting in (None, sum(call.ended_ms is None for call in film.calls))
        )


def _answers(film: Film) -> int:
    return sum(call.ended_ms is not None for call in film.calls)
