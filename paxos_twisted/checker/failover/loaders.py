"""Facts from histories of clients, and from the events of several nodes."""

import json
from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from itertools import islice, takewhile
from typing import Any

from paxos_twisted.checker.failover.model import Event, Step, Wait


def merged(*lists: Sequence[Event]) -> tuple[Event, ...]:
    """The events of several sources in the order of time. The same one from two sources (a log writes microseconds)
    counts once: the first source that has it wins."""
    seen: dict[tuple[object, ...], int] = {}
    found: list[Event] = []
    for events in lists:
        for event in events:
            key, ms = (event.node, event.event, event.peer, event.rnd), event.time_ns // 1_000_000
            near = (seen.get((*key, ms + step)) for step in (-1, 0, 1))
            if not any(time_ns is not None and abs(event.time_ns - time_ns) < 1_000_000 for time_ns in near):
                seen[*key, ms] = event.time_ns
                found.append(event)
    return tuple(sorted(found, key=lambda event: (event.time_ns, event.node)))


class Calls:
    """The requests of one client in a history: when it waited, and what it did meanwhile."""

    def __init__(self, client: str) -> None:
        self.client = client
        self.answers: list[tuple[int, int]] = []
        """(time of the answer, time since the call), in the order of the answers."""
        self._calls: dict[tuple[int, int], int] = {}
        self._waits: list[Wait] = []
        self._open = 0
        self._since_ns = 0
        self._is_unserved = False
        self._steps: dict[tuple[Any, ...], Step] = {}

    def take(self, line: Mapping[str, Any]) -> None:
        """The next line of this client's history."""
        time_ns, key = line["time"], (line["client"], line["seq"])
        if line["type"] == "invoke":
            self.invoked(key, time_ns)
        else:
            steps = line.get("steps", ())
            self.ended(key, time_ns, is_answer=line["type"] == "ok", sent_ns=line.get("sent") or 0, steps=steps)

    def invoked(self, key: tuple[int, int], time_ns: int) -> None:
        """Request `key` (client, seq) was made."""
        if not self._open and not self._is_unserved:
            self._since_ns = time_ns
        self._open += 1
        self._calls[key] = time_ns

    def ended(
        self, key: tuple[int, int], time_ns: int, *, is_answer: bool, sent_ns: int, steps: Iterable[Sequence[Any]]
    ) -> int:
        """It was answered, or given up. `sent_ns`: when the copy left that was answered; 0: the first one was. Returns
        how long the client had waited for any answer; 0 when this was none."""
        for step in steps:
            self._steps.setdefault(tuple(step), Step(*step))
        called_ns = self._calls.pop(key, time_ns)
        self._open -= 1
        self._is_unserved = not is_answer
        if not is_answer:
            return 0
        wait = Wait(self.client, self._since_ns, time_ns, sent_ns or called_ns)
        self.answers.append((time_ns, time_ns - called_ns))
        self._waits.append(wait)
        self._since_ns = time_ns
        return wait.length_ns

    def longest_wait(self, from_ns: int, until_ns: int) -> Wait | None:
        """The longest of those that reach into [from, until)."""
        first = bisect_right(self._waits, from_ns, key=lambda wait: wait.end_ns)
        reaching = takewhile(lambda wait: wait.start_ns < until_ns, islice(self._waits, first, None))
        wait = max(reaching, key=lambda wait: wait.length_ns, default=None)
        if wait is None:
            return None
        steps = sorted(self._steps.values(), key=lambda step: step.time_ns)
        inside = tuple(step for step in steps if wait.start_ns <= step.time_ns <= wait.end_ns)
        return Wait(wait.client, wait.start_ns, wait.end_ns, wait.sent_ns, inside)


def calls_of_history(lines: Iterable[bytes | str]) -> list[Calls]:
    """The clients of a history. A line that was cut off at the end of the file is left out."""
    clients: dict[int, Calls] = {}
    for text in lines:
        try:
            line = json.loads(text)
        except ValueError:
            continue
        process = line["process"]
        if process not in clients:
            clients[process] = Calls(str(process + 1))
        clients[process].take(line)
    return [clients[process] for process in sorted(clients)]
