"""Serves lessons and games to the page."""

from collections.abc import Mapping
from typing import Any, Final

from paxos_twisted_lab.simulator.trace_filter import slots_in
from paxos_twisted_lab.webui.lessons import Attempt, Lesson
from paxos_twisted_lab.webui.server import Part, Session, Tell

GAMES_MAX: Final = 10
"""At once, in each part. Who begins another one ends the game that has rested for longest."""


def part(lessons: Mapping[str, Lesson]) -> Part:
    """Lets people choose one of these, and do it."""
    players: dict[Player, None] = {}
    return lambda tell: Player(lessons, players, tell)


class Player(Session):
    """One open page."""

    def __init__(self, lessons: Mapping[str, Lesson], players: "dict[Player, None]", tell: Tell) -> None:
        self._lessons = lessons
        self._players = players
        """Those who have a game. Who moved last stands last."""
        self._tell = tell
        self._attempt: Attempt | None = None
        tell({"lessons": [(name, lesson.title) for name, lesson in lessons.items()]})

    def hear(self, message: Any) -> None:
        """The page sends {"begin": name}, {"order": "kill 2"} or {"help": true}."""
        match message:
            case {"begin": str(name)}:
                if name not in self._lessons:
                    raise ValueError(f"there is no lesson {name!r}")
                if self not in self._players and len(self._players) >= GAMES_MAX:
                    next(iter(self._players)).end()
                self._attempt = Attempt(self._lessons[name])
            case {"order": str(order)}:
                self._playing().obey(order)
            case {"help": True}:
                self._playing().help()
            case _:
                raise ValueError("no such order")
        self._players.pop(self, None)
        self._players[self] = None
        self._show(self._playing())

    def end(self) -> None:
        """The page is gone, or somebody else needs the place."""
        self._attempt = None
        self._players.pop(self, None)

    def _playing(self) -> Attempt:
        if self._attempt is None:
            raise ValueError("This game has ended, because others have begun newer ones. Begin again.")
        return self._attempt

    def _show(self, attempt: Attempt) -> None:
        game, lesson = attempt.game, attempt.lesson
        orders = (*lesson.orders, "start", "thaw", "mend")
        film = attempt.film.packed()
        if lesson.cluster.network:
            kept = [(number, one.src, one.dst, one.kind, one.text) for number, (_, _, one) in game.kept.items()]
            film |= {"kept": kept, "proposals": game.proposals()}
        if slots := slots_in(game.harm):
            film["slot"] = int(slots[0])
        self._tell(
            {
                "film": film,
                "title": lesson.title,
                "text": lesson.text,
                "tasks": [(task.do, task.then) for task in lesson.tasks],
                "done": attempt.done,
                "harm": game.harm,
                "can": [(node, [verb for verb in game.can(node) if verb in orders]) for node in game.cluster.ids],
                "more": [verb for verb in lesson.orders if verb in ("wait", "admit", "ask all")],
            }
        )
