"""Extraction of client outages from histories, and merging of node events."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from itertools import islice, takewhile
from typing import Any

from paxos_twisted.checker.event_line import EventLine, HistoryError, parse_event
from paxos_twisted.checker.failover.model import ClientOutage, Event, Step


def merge_events(*sources: Sequence[Event]) -> tuple[Event, ...]:
    """Merge events from several sources into time order, dropping duplicates.

    Sources differ in timestamp precision, so equal events less than 1 ms apart count as duplicates. The first
    occurrence is kept.
    """
    seen: dict[tuple[object, ...], int] = {}
    unique: list[Event] = []
    for events in sources:
        for event in events:
            key = (event.node, event.event, event.peer, event.rnd)
            ms = event.time_ns // 1_000_000
            nearby_times = (seen.get((*key, ms + offset)) for offset in (-1, 0, 1))
            if not any(time_ns is not None and abs(event.time_ns - time_ns) < 1_000_000 for time_ns in nearby_times):
                seen[*key, ms] = event.time_ns
                unique.append(event)
    return tuple(sorted(unique, key=lambda event: (event.time_ns, event.node)))


class ClientTimeline:
    """A record of one client's replies, the intervals it spent waiting, and its reconnection steps."""

    def __init__(self, client: str) -> None:
        self.client = client
        self.replies: list[tuple[int, int]] = []
        """`(reply time, latency)` pairs in nanoseconds, in arrival order."""
        self._invoked_ns: dict[tuple[int, int], int] = {}
        self._outages: list[ClientOutage] = []
        self._in_flight = 0
        self._waiting_since_ns = 0
        self._last_request_failed = False
        self._steps: dict[tuple[Any, ...], Step] = {}

    def add_event(self, event: EventLine) -> None:
        """Process the next event of this client's history."""
        if event.time is None or event.client is None or event.seq is None:
            raise HistoryError('a timeline requires "time", "client" and "seq" on every line')
        key = (event.client, event.seq)
        if event.type == "invoke":
            self.on_invoke(key, event.time)
        else:
            self.on_complete(
                key, event.time, is_ok=event.type == "ok", sent_ns=event.sent or 0, steps=event.steps or ()
            )

    def on_invoke(self, key: tuple[int, int], time_ns: int) -> None:
        """Record the invocation of the request identified by `key`, a `(client, seq)` pair."""
        if not self._in_flight and not self._last_request_failed:
            self._waiting_since_ns = time_ns
        self._in_flight += 1
        self._invoked_ns[key] = time_ns

    def on_complete(
        self, key: tuple[int, int], time_ns: int, *, is_ok: bool, sent_ns: int, steps: Iterable[Sequence[Any]]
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
        invoked_ns = self._invoked_ns.pop(key, time_ns)
        self._in_flight -= 1
        self._last_request_failed = not is_ok
        if not is_ok:
            return 0
        outage = ClientOutage(self.client, self._waiting_since_ns, time_ns, sent_ns or invoked_ns)
        self.replies.append((time_ns, time_ns - invoked_ns))
        self._outages.append(outage)
        self._waiting_since_ns = time_ns
        return outage.duration_ns

    def find_longest_outage(self, from_ns: int, until_ns: int) -> ClientOutage | None:
        """Return the longest outage that ended in `(from_ns, until_ns]`, or None if there is none."""
        first = bisect_right(self._outages, from_ns, key=lambda outage: outage.end_ns)
        overlapping = takewhile(lambda outage: outage.end_ns <= until_ns, islice(self._outages, first, None))
        outage = max(overlapping, key=lambda outage: outage.duration_ns, default=None)
        return None if outage is None else self._add_steps(outage)

    def find_outage_at(self, time_ns: int, uncertainty_ns: int) -> ClientOutage | None:
        """Return the longest outage that may have been in progress at `time_ns`, which another host has measured."""
        first = bisect_left(self._outages, time_ns - uncertainty_ns, key=lambda outage: outage.end_ns)
        stop = bisect_right(self._outages, time_ns + uncertainty_ns, key=lambda outage: outage.start_ns)
        outage = max(self._outages[first:stop], key=lambda outage: outage.duration_ns, default=None)
        return None if outage is None else self._add_steps(outage)

    def find_next_outage(self, time_ns: int) -> ClientOutage | None:
        """Return the first outage that started after `time_ns`, or None if there is none."""
        index = bisect_right(self._outages, time_ns, key=lambda outage: outage.start_ns)
        return self._add_steps(self._outages[index]) if index < len(self._outages) else None

    def _add_steps(self, outage: ClientOutage) -> ClientOutage:
        steps = sorted(self._steps.values(), key=lambda step: step.time_ns)
        outage_steps = tuple(step for step in steps if outage.start_ns <= step.time_ns <= outage.end_ns)
        return ClientOutage(outage.client, outage.start_ns, outage.end_ns, outage.sent_ns, outage_steps)


def load_timelines(lines: Iterable[str]) -> list[ClientTimeline]:
    """Build a timeline for each client process in a recorded history.

    Raises:
        HistoryError: A line is malformed. Skipping it could hide an outage.
    """
    clients: dict[int, ClientTimeline] = {}
    for event in (parse_event(line) for line in lines if line.strip()):
        if event.process not in clients:
            clients[event.process] = ClientTimeline(str(event.process + 1))
        clients[event.process].add_event(event)
    return [clients[process] for process in sorted(clients)]
