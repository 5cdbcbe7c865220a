"""The time scale of a counterexample's replay.

A run has long idle periods, and instants in which several steps happen. A replay shortens the former and spreads out
the latter, so that the player can show each step by itself, together with the changes of state that belong to it.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from paxos_twisted.observability.recording.page import RecordedMessage
from paxos_twisted.observability.traces.trace_types import TraceLine
from paxos_twisted_lab.simulator.tracing.trace_filter import LINK_CHANGES

IDLE_MS_MAX: Final = 4
"""The length to which idle periods are shortened in a replay."""


def is_line_of(message: RecordedMessage, line: TraceLine) -> bool:
    """Return whether a line reports a message. It repeats the description, possibly followed by a delivery note."""
    return (line.time_ms, line.node) == (message.sent_ms, message.src) and line.text.startswith(message.text)


class ReplayClock:
    """A mapping from the times of a run to those of its replay, in milliseconds.

    Args:
        steps: The lines of each step, in order. A step happens at the time of its last line.
        other_times: Further instants that must remain distinct, such as the arrivals of messages.
    """

    def __init__(self, steps: Sequence[Sequence[TraceLine]], other_times: Iterable[int]) -> None:
        steps_at: dict[int, list[int]] = defaultdict(list)
        for index, step in enumerate(steps):
            steps_at[step[-1].time_ms].append(index)
        self._instants = sorted({line.time_ms for step in steps for line in step}.union(other_times))
        self._starts: list[int] = []
        self._lines: dict[int, list[tuple[int, TraceLine]]] = defaultdict(list)
        self.step_times = [0] * len(steps)
        """The replay time of each step."""
        self.end_ms = 0
        """The replay time at which the last instant ends."""
        previous = self._instants[0] - IDLE_MS_MAX
        for instant in self._instants:
            self.end_ms += min(instant - previous, IDLE_MS_MAX)
            self._starts.append(self.end_ms)
            for replay_ms, index in enumerate(steps_at[instant], self.end_ms):
                self.step_times[index] = replay_ms
                self._lines[instant].extend((replay_ms, line) for line in steps[index])
                self.end_ms = replay_ms
            previous = instant

    def place(self, time_ms: int) -> int:
        """Return the replay time at which the first instant at or after `time_ms` starts."""
        if time_ms < self._instants[0]:
            return 0
        index = bisect_left(self._instants, time_ms)
        return self._starts[index] if index < len(self._starts) else self.end_ms

    def place_action(self, time_ms: int, node: int) -> int:
        """Return the replay time of something that a node did, which is that of its first step in the instant."""
        return min(self._find(time_ms, lambda line: line.node == node), default=self.place(time_ms))

    def place_state(self, time_ms: int, node: int) -> int:
        """Return the replay time of the state in which a node ended an instant.

        A step such as "becomes leader" or "is killed" announces that state, so it must not be visible before.
        """
        announcements = self._find(time_ms, lambda line: line.node == node and not line.to)
        return max(announcements, default=self.place_action(time_ms, node))

    def place_link_change(self, time_ms: int) -> int:
        """Return the replay time at which a link was cut or healed."""
        return min(self._find(time_ms, lambda line: line.transition in LINK_CHANGES), default=self.place(time_ms))

    def place_send(self, message: RecordedMessage) -> int:
        """Return the replay time at which a message was sent."""
        steps = self._find(message.sent_ms, lambda line: is_line_of(message, line))
        return min(steps, default=self.place(message.sent_ms))

    def _find(self, time_ms: int, matches: Callable[[TraceLine], bool]) -> list[int]:
        """Return the replay times of the instant's steps that have a matching line."""
        return [replay_ms for replay_ms, line in self._lines.get(time_ms, ()) if matches(line)]
