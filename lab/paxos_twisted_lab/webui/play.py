"""The web UI's lesson and game views.

The server keeps an attempt only while its connection is open. Each reply lists the attempt's moves, which the browser
stores and sends back to resume it, possibly to a restarted server.
"""

import re
from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any

import msgspec
from twisted.internet.task import CooperativeTask, Cooperator
from twisted.logger import Logger

from paxos_twisted_lab.webui.lesson_attempt import SHOW_ME, LessonAttempt
from paxos_twisted_lab.webui.lesson_schema import Lesson
from paxos_twisted_lab.webui.lessons import make_later_terms_pattern
from paxos_twisted_lab.webui.server import Send, View, ViewSession


def make_lesson_view(reactor: Any, built_in: Mapping[str, Lesson], added: Mapping[str, Lesson]) -> View:
    """Return a session factory that offers the built-in lessons, followed by those that a teacher has added."""
    # Only the built-in lessons hide terms. They introduce the screens' whole vocabulary, so any other term, such as
    # "node", is an ordinary word there, and hiding it would blank them.
    later_terms = {name: make_later_terms_pattern(built_in, name) for name in built_in}
    # One action per turn. The default is a slice of wall-clock time, which a backward step of the clock would prolong.
    cooperator = Cooperator(lambda: lambda: True, partial(reactor.callLater, 0))
    return partial(LessonSession, {**built_in, **added}, later_terms, cooperator)


def _name_instances_after_nodes(recording: dict[str, Any]) -> None:
    """Renumber the replicas of a packed EPaxos recording from 1, like the nodes of a lesson."""
    recording["first_replica"] = 1
    recording["texts"] = [
        re.sub(r"\b\d+(?=\.\d)", lambda replica: str(int(replica[0]) + 1), text) if "instance " in text else text
        for text in recording["texts"]
    ]


class LessonSession(ViewSession):
    """The lesson or game of one browser connection.

    Replaying a long attempt takes seconds. Each request is therefore a task of a cooperator, which returns to the
    reactor and to the other students' requests between two actions.
    """

    _log = Logger()

    def __init__(
        self, lessons: Mapping[str, Lesson], later_terms: Mapping[str, str], cooperator: Cooperator, send: Send
    ) -> None:
        self._lessons = lessons
        self._later_terms = later_terms
        self._cooperator = cooperator
        self._send = send
        self._name = ""
        self._attempt: LessonAttempt | None = None
        self._request: CooperativeTask[Iterator[None]] | None = None
        """The request in progress."""
        choices = [
            {"name": name, "title": lesson.title, "fingerprint": lesson.fingerprint} for name, lesson in lessons.items()
        ]
        send({"lessons": choices})

    def on_message(self, message: Any) -> None:
        """Start a request, whose only reply is the new state or an error.

        The requests are `{"start": name, "moves": [...]}`, `{"action": "kill 2"}`, `{"redo": true}` and
        `{"solve": true}`.
        """
        if self._request is not None:
            raise ValueError("The previous request is still in progress.")
        attempt = self._attempt
        match message:
            case {"start": str(name)}:
                if name not in self._lessons:
                    raise ValueError(f"There is no lesson or game named {name!r}.")
                work = self._iter_start(name, msgspec.convert(message.get("moves", []), list[str]))
            case {"action": str(action)} if attempt:
                work = attempt.iter_moves([action])
            case {"redo": True} if attempt:
                work = attempt.iter_redo()
            case {"solve": True} if attempt:
                work = attempt.iter_solve()
            case _:
                raise ValueError(f"invalid lesson request: {message!r}")
        self._request = self._cooperator.cooperate(self._iter_request(work))

    def close(self) -> None:
        """Abandon the request in progress, and discard the attempt."""
        if self._request is not None:
            self._request.stop()
        self._request = None
        self._attempt = None

    def _iter_start(self, name: str, moves: list[str]) -> Iterator[None]:
        self._name = name
        self._attempt = LessonAttempt(self._lessons[name])
        yield
        try:
            yield from self._attempt.iter_moves(moves)
        except ValueError:  # The moves come from a release whose simulation ran differently.
            self._attempt = LessonAttempt(self._lessons[name])

    def _iter_request(self, work: Iterator[None]) -> Iterator[None]:
        try:
            yield from work
            reply = self._describe_attempt()
        except ValueError as error:
            reply = {"error": str(error)}
        except Exception:
            self._log.failure("lesson request failed")
            reply = {"error": "The simulation has failed. Press Reset to start again."}
        self._request = None
        self._send(reply)

    def _describe_attempt(self) -> dict[str, Any]:
        attempt = self._attempt
        assert attempt is not None
        game = attempt.game
        lesson = attempt.lesson
        recording = attempt.recording.pack()
        if lesson.cluster.manual_delivery:
            held = [
                (message_id, message.src, message.dst, message.kind, message.text)
                for message_id, (_, _, message) in game.held.items()
            ]
            recording |= {"held": held, "proposals": game.get_proposals()}
        if recording["leaderless"]:
            _name_instances_after_nodes(recording)
        recording["from"] = attempt.move_start_ms
        recording["later_terms"] = self._later_terms.get(self._name, "")
        if game.disputed_slot is not None:
            recording["slot"] = game.disputed_slot
        return {
            "recording": recording,
            "title": lesson.title,
            "text": lesson.text,
            "terms": lesson.terms,
            "references": lesson.references,
            "tasks": [(task.instruction, task.explanation) for task in lesson.tasks],
            "moves": list(attempt.moves),
            "completed": attempt.completed,
            "is_off_track": attempt.is_off_track,
            "has_used_show_me": SHOW_ME in attempt.moves,
            "violation": game.violation,
            "node_actions": [(node, attempt.list_node_actions(node)) for node in game.cluster.ids],
            "cluster_actions": attempt.list_cluster_actions(),
        }
