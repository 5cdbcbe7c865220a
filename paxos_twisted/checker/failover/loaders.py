"""Extraction of client outages from histories, and merging of node events."""

import json
from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from itertools import islice, takewhile
from typing import Any

from paxos_twisted.checker.failover.model import Event, Step, Wait


def merged(*lists: Sequence[Event]) -> tuple[Event, ...]:
    """Merge events from several sources into time order, dropping duplicates.

    Sources differ in timestamp precision, so equal events less than 1 ms apart count as duplicates. The first
    occurrence is kept.
    """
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
    """A record of one client's replies, the intervals it spent waiting, and its reconnection steps."""

    def __init__(self, client: str) -> None:
        self.client = client
        self.answers: list[tuple[int, int]] = []
        """`(reply time, latency)` pairs in nanoseconds, in arrival order."""
        self._calls: dict[tuple[int, int], int] = {}
        self._waits: list[Wait] = []
        self._open = 0
        self._since_ns = 0
        self._is_unserved = False
        self._steps: dict[tuple[Any, ...], Step] = {}

    def take(self, line: Mapping[str, Any]) -> None:
        """Process the next line of this client's history."""
        time_ns, key = line["time"], (line["client"], line["seq"])
        if line["type"] == "invoke":
            self.invoked(key, time_ns)
        else:
            steps = line.get("steps", ())
            self.ended(key, time_ns, is_answer=line["type"] == "ok", sent_ns=line.get("sent") or 0, steps=steps)

    def invoked(self, key: tuple[int, int], time_ns: int) -> None:
        """Record the invocation of the request identified by `key`, a `(client, seq)` pair."""
        if not self._open and not self._is_unserved:
            self._since_ns = time_ns
        self._open += 1
        self._calls[key] = time_ns

    def ended(
        self, key: tuple[int, int], time_ns: int, *, is_answer: bool, sent_ns: int, steps: Iterable[Sequence[Any]]
    ) -> int:
        """Record the completion of a request.

        Args:
            key: The request's `(client, seq)` pair.
            time_ns: The completion time.
            is_ok: Whether the request returned a result.
            sent_ns: The time at which the successful attempt was sent, or 0 if it was the first attempt.
            steps: The client's reconnection steps, each as the fields of a `Step`.

        Returns:
            The time in nanoseconds for which the client had been waiting for any reply, or 0 if the request failed.
        """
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
        """Return the longest outage that overlaps `[from_ns, until_ns)`, or None if there is none."""
        first = bisect_right(self._waits, from_ns, key=lambda wait: wait.end_ns)
        reaching = takewhile(lambda wait: wait.start_ns < until_ns, islice(self._waits, first, None))
        wait = max(reaching, key=lambda wait: wait.length_ns, default=None)
        if wait is None:
            return None
        steps = sorted(self._steps.values(), key=lambda step: step.time_ns)
        inside = tuple(step for step in steps if wait.start_ns <= step.time_ns <= wait.end_ns)
        return Wait(wait.client, wait.start_ns, wait.end_ns, wait.sent_ns, inside)


def calls_of_history(lines: Iterable[bytes | str]) -> list[Calls]:
    """Build a timeline for each client process in a history, skipping lines that are not valid JSON."""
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
