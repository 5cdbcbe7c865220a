"""The web UI's lesson and game views."""

import re
from collections.abc import Mapping
from typing import Any, Final

from paxos_twisted_lab.webui.lessons import (
    CLUSTER_ACTIONS,
    RECOVERY_ACTIONS,
    Lesson,
    LessonAttempt,
    make_later_terms_pattern,
)
from paxos_twisted_lab.webui.server import Send, View, ViewSession

GAMES_MAX: Final = 10
"""The maximum number of concurrent games per view. At the limit, the least recently active game is evicted."""


def make_lesson_view(lessons: Mapping[str, Lesson]) -> View:
    """Return a session factory that offers the given lessons."""
    sessions: dict[LessonSession, None] = {}
    return lambda send: LessonSession(lessons, sessions, send)


def _name_instances_after_nodes(recording: dict[str, Any]) -> None:
    """Renumber the replicas of a packed EPaxos recording from 1, like the nodes of a lesson."""
    recording["first_replica"] = 1
    recording["texts"] = [
        re.sub(r"\b\d+(?=\.\d)", lambda replica: str(int(replica[0]) + 1), text) if "instance " in text else text
        for text in recording["texts"]
    ]


class LessonSession(ViewSession):
    """The lesson or game of one browser connection."""

    def __init__(self, lessons: Mapping[str, Lesson], sessions: dict[LessonSession, None], send: Send) -> None:
        self._lessons = lessons
        self._sessions = sessions
        """The sessions that have a game, from least to most recently active."""
        self._send = send
        self._attempt: LessonAttempt | None = None
        self._later_terms = ""
        send({"lessons": [(name, lesson.title) for name, lesson in lessons.items()]})

    def on_message(self, message: Any) -> None:
        """Handle `{"start": name}`, `{"action": "kill 2"}`, `{"redo": true}` or `{"solve": true}`, and reply."""
        match message:
            case {"start": str(name)}:
                if name not in self._lessons:
                    raise ValueError(f"unknown lesson {name!r}")
                if self not in self._sessions and len(self._sessions) >= GAMES_MAX:
                    next(iter(self._sessions)).close()
                self._attempt = LessonAttempt(self._lessons[name])
                self._later_terms = make_later_terms_pattern(self._lessons, name)
            case {"action": str(action)}:
                self._require_attempt().perform(action)
            case {"redo": True}:
                self._require_attempt().redo_task()
            case {"solve": True}:
                self._require_attempt().solve_task()
            case _:
                raise ValueError(f"invalid lesson request: {message!r}")
        self._sessions.pop(self, None)
        self._sessions[self] = None
        self._send_state(self._require_attempt())

    def close(self) -> None:
        """Discard the game, on disconnection or eviction."""
        self._attempt = None
        self._sessions.pop(self, None)

    def _require_attempt(self) -> LessonAttempt:
        if self._attempt is None:
            raise ValueError("This game was closed because too many games are open. Press Reset to start again.")
        return self._attempt

    def _send_state(self, attempt: LessonAttempt) -> None:
        game, lesson = attempt.game, attempt.lesson
        actions = (*lesson.actions, *RECOVERY_ACTIONS)
        recording = attempt.recording.pack()
        if lesson.cluster.manual_delivery:
            held = [
                (message_id, message.src, message.dst, message.kind, message.text)
                for message_id, (_, _, message) in game.held.items()
            ]
            recording |= {"held": held, "proposals": game.get_proposals()}
        if recording["leaderless"]:
            _name_instances_after_nodes(recording)
        recording["later_terms"] = self._later_terms
        if game.disputed_slot is not None:
            recording["slot"] = game.disputed_slot
        self._send(
            {
                "recording": recording,
                "title": lesson.title,
                "text": lesson.text,
                "terms": lesson.terms,
                "references": lesson.references,
                "tasks": [(task.instruction, task.explanation) for task in lesson.tasks],
                "completed": attempt.completed,
                "is_off_track": attempt.is_off_track,
                "violation": game.violation,
                "node_actions": [
                    (node, [verb for verb in game.get_actions(node) if verb in actions]) for node in game.cluster.ids
                ],
                "cluster_actions": [verb for verb in lesson.actions if verb in CLUSTER_ACTIONS],
            }
        )
