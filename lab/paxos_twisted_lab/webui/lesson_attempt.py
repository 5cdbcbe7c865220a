"""One player's progress through a lesson.

The simulation is deterministic, so the list of the player's moves describes an attempt completely. Redoing a task and
resuming a lesson both replay it. The methods named `iter_*` do their work as they are iterated, and yield after each
action, so that a server can do something else in between.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

from paxos_twisted.common.types import NodeId
from paxos_twisted.observability.recording.page import ProcessState, Recording
from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.webui.interactive_game import Game
from paxos_twisted_lab.webui.lesson_schema import CLUSTER_ACTIONS, RECOVERY_ACTIONS, Lesson, TaskGoal

SHOW_ME: Final = "show me"
"""The move that solves a whole task. Every other move is the action of one button, such as "kill 2"."""

MOVES_MAX: Final = 400
"""The length limit of an attempt. The moves must fit into one message from the browser (`MESSAGE_CHARACTERS_MAX`)."""


class LessonAttempt:
    """A run of a lesson on a private simulated cluster, in which only the page's buttons can be pressed."""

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
        self.moves: list[str] = []
        """The moves that have led to the current state, without those that were undone."""
        self.move_start_ms = self.recording.end_ms
        """The virtual time at which the latest move was made."""
        self._departure = ""
        """How the run has departed from the current task, or "" if it has not."""
        self._begin_task()

    def _begin_task(self) -> None:
        self._baseline = len(self.game.list_events()), len(self.recording.messages), _count_replies(self.recording)
        self._task_start = len(self.moves)
        self._task = self.lesson.tasks[self.completed] if self.completed < len(self.lesson.tasks) else None
        self._remaining_actions = list(self._task.goal.actions) if self._task else []

    @property
    def is_off_track(self) -> bool:
        """Whether the run has departed from the current task, which must then be redone."""
        return bool(self._departure)

    # Buttons

    def list_node_actions(self, node: NodeId) -> list[str]:
        """Return the verbs of the buttons next to a node."""
        return [verb for verb in self.game.get_actions(node) if verb in (*self.lesson.actions, *RECOVERY_ACTIONS)]

    def list_cluster_actions(self) -> list[str]:
        """Return the actions of the buttons below the nodes."""
        return [action for action in self.lesson.actions if action in CLUSTER_ACTIONS]

    def _find_button(self, pattern: str) -> str:
        buttons = [
            *(f"{verb} {node}" for node in self.game.cluster.ids for verb in self.list_node_actions(node)),
            *self.list_cluster_actions(),
            *(f"{verb} {message_id}" for message_id in self.game.held for verb in ("deliver", "drop")),
        ]
        for button in buttons:
            if self.game.matches(button, pattern):
                return button
        raise ValueError(f"no button does {pattern!r} when {self.game.describe_state()}")

    # Moves

    def perform(self, action: str) -> None:
        """Press the first button that does `action`, and advance to the next task if that completes the current one.

        A wrong action takes effect too, so that the player can see its consequences.

        Raises:
            ValueError: There is no such button, or the game has ended.
        """
        if len(self.moves) >= MOVES_MAX:
            raise ValueError(f"This game has reached its limit of {MOVES_MAX} actions. Press Reset to start again.")
        button = self._find_button(action)
        # Match first, because the action may change the roles.
        is_next = bool(self._remaining_actions) and self.game.matches(button, self._remaining_actions[0])
        start_ms = self.recording.end_ms
        self.game.perform(button)
        self.moves.append(button)
        self.move_start_ms = start_ms
        self.recording = self.game.get_recording()
        if self._task is None or self.is_off_track:
            return
        goal = self._task.goal
        if is_next:
            del self._remaining_actions[0]
        elif goal.is_guided and not (goal.free_delivery and button.startswith("deliver ")):
            self._departure = f"{action!r} is not the next of the goal's actions"
            return
        if self._remaining_actions:
            return
        if not self._list_unmet_conditions(goal):
            self.completed += 1
            self._begin_task()
        elif goal.is_guided and not (goal.free_delivery and self.game.held):  # No permitted action is left.
            self._departure = self.describe_obstacle()

    def iter_moves(self, moves: Iterable[str]) -> Iterator[None]:
        """Make moves, such as the `moves` of an earlier attempt. Raises `ValueError` as `perform` does."""
        for move in moves:
            if move == SHOW_ME:
                yield from self._iter_solution()
            else:
                self.perform(move)
                yield

    def iter_redo(self) -> Iterator[None]:
        """Return to the start of the current task."""
        if len(self.moves) > self._task_start:
            yield from self._iter_replay(self.moves[: self._task_start])

    def iter_solve(self) -> Iterator[None]:
        """Perform the solution of the current task, from the start of the task."""
        if self._task is None:
            return
        yield from self.iter_redo()
        completed = self.completed
        if self.moves == [SHOW_ME] * completed:
            yield from self._iter_solution()
            return
        with suppress(ValueError):
            yield from self._iter_solution()
        if self.completed == completed:
            # The player has met an earlier goal in a way that the solution does not expect, for example by killing
            # the other follower. Only the solutions of all tasks together are known to work.
            yield from self._iter_replay([SHOW_ME] * (completed + 1))

    def solve_task(self) -> None:
        """Do all the work of `iter_solve` at once."""
        for _ in self.iter_solve():
            pass

    def _iter_replay(self, moves: list[str]) -> Iterator[None]:
        self._start()
        yield
        yield from self.iter_moves(moves)

    def _iter_solution(self) -> Iterator[None]:
        if (task := self._task) is None:
            raise ValueError("There is no task left to solve.")
        completed = self.completed
        first_move = len(self.moves)
        start_ms = self.recording.end_ms
        actions = list(task.solution or task.goal.actions)
        while self.completed == completed and not self.is_off_track and not self.game.violation:
            if not actions and not (task.goal.free_delivery and self.game.held):
                return
            self.perform(actions.pop(0) if actions else "deliver any")
            yield
        if self.completed > completed:
            self.moves[first_move:] = [SHOW_ME]
            self._task_start = len(self.moves)
            self.move_start_ms = start_ms

    # Goals

    def describe_obstacle(self) -> str:
        """Return why the current task is not complete, for the lesson's author."""
        assert self._task is not None
        if self.game.violation:
            return f"a violation has ended the run: {self.game.violation}"
        if self._departure:
            return self._departure
        if self._remaining_actions:
            return f"the solution leaves out the goal's action {self._remaining_actions[0]!r}"
        return "; ".join(self._list_unmet_conditions(self._task.goal)) or "there is no message to deliver"

    def _list_unmet_conditions(self, goal: TaskGoal) -> list[str]:
        recording = self.recording
        first_event, first_message, earlier_replies = self._baseline
        replies = _count_replies(recording) - earlier_replies
        delivered = {message.kind for message in recording.messages[first_message:] if not message.is_lost}
        roles = {state.node: state.role for state in recording.states}
        down = list(roles.values()).count(ProcessState.DOWN)
        waiting = sum(call.ended_ms is None for call in recording.calls)
        unmet = []
        if replies < goal.replies:
            unmet.append(f"the goal has 'replies: {goal.replies}', but the number of replies is {replies}")
        if goal.delivered and goal.delivered not in delivered:
            unmet.append(f"the goal has 'delivered: {goal.delivered}', but no such message is delivered")
        if goal.event and goal.event not in self.game.list_events()[first_event:]:
            unmet.append(f"the goal has 'event: {goal.event}', but no such event occurs")
        if goal.down not in (None, down):
            unmet.append(f"the goal has 'down: {goal.down}', but the number of nodes that are down is {down}")
        if goal.waiting not in (None, waiting):
            unmet.append(f"the goal has 'waiting: {goal.waiting}', but the number of pending requests is {waiting}")
        return unmet


def _count_replies(recording: Recording) -> int:
    return sum(call.ended_ms is not None for call in recording.calls)
