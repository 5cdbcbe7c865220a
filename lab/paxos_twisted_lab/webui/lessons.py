"""Lessons: sentences, a cluster, and tasks that are done on it. Each one is a YAML file, see docs/teaching.md."""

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
"""Lessons with one task: to win, against an engine that lacks a rule."""


ORDERS: Final = ("ask", "ask all", "kill", "freeze", "cut", "wipe", "wait", "admit")
"""What a lesson may offer. Whoever kills a node can start it again, and so on."""


class Done(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """When a task is done: all that is said here holds."""

    answered: int = 0
    """So many answers have come since the task began."""
    came: str = ""
    """A message of this kind has arrived since then."""
    told: str = ""
    """These words stand in the story since then."""
    down: int | None = None
    """So many nodes are down now."""
    waiting: int | None = None
    """So many clients wait now."""


class Task(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Something to do."""

    do: str
    done: Done
    then: str
    """What the reader is told when it is done."""
    by: list[str]
    """One way to do it, as orders of `Game.obey`."""


class Lesson(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One file."""

    title: str
    text: list[str]
    """Paragraphs above the tasks."""
    orders: list[str]
    """Some of ORDERS."""
    tasks: list[Task] = []
    cluster: Setup = Setup()
    rule: str = ""
    """This one of `paxossim mutants` is switched off."""

    def __post_init__(self) -> None:
        if unknown := set(self.orders) - set(ORDERS):
            raise ValueError(f"there is no order {min(unknown)!r}; there are {', '.join(ORDERS)}")
        if self.rule and (self.rule not in MUTANTS or MUTANTS[self.rule].engine != self.cluster.engine):
            raise ValueError(f"{self.cluster.engine} has no rule {self.rule!r}")


def load(folders: Iterable[Path]) -> dict[str, Lesson]:
    """All lessons, by the names of their files, in that order.

    Raises:
        ValueError: one cannot be read. The text says which one, and why.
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
    """Somebody does a lesson, on a cluster of his own."""

    def __init__(self, lesson: Lesson) -> None:
        self.lesson = lesson
        self.game = Game(lesson.title, lesson.cluster, MUTANTS[lesson.rule] if lesson.rule else None)
        self.film = self.game.film()
        """So far."""
        self.done = 0
        """Tasks."""
        self._begin_task()

    def _begin_task(self) -> None:
        self._seen = len(self.film.events), len(self.film.messages), _answers(self.film)

    def obey(self, order: str) -> None:
        """See `Game.obey`. Maybe that does the task."""
        self.game.obey(order)
        self.film = self.game.film()
        if self.done < len(self.lesson.tasks) and self._is_done(self.lesson.tasks[self.done].done, self.film):
            self.done += 1
            self._begin_task()

    def help(self) -> None:
        """Do the task for him."""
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
