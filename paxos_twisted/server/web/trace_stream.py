"""On-demand message tracing for `POST /admin/watch`.

Tracing starts with the first request and stops when polling ends. It uses existing hooks, so it adds no overhead while
inactive.
"""

import secrets
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import msgspec
from twisted.logger import Logger

from paxos_twisted.common.clock import date_ns
from paxos_twisted.observability.event_log import Happenings
from paxos_twisted.observability.trace_formatter import Narrator
from paxos_twisted.observability.trace_types import Line, Story
from paxos_twisted.server.assemble import Parts
from paxos_twisted.transport.interfaces import Clock, DelayedCall

LINES_KEPT: Final = 1000
"""Maximum number of lines to buffer between polls. The oldest are dropped first."""

SILENCE_S: Final = 30.0
"""Time without a poll after which tracing stops."""

log = Logger()


class Watch:
    """A node's active message trace, shared by all watchers."""

    def __init__(self, parts: Parts, happenings: Happenings, clock: Clock) -> None:
        self.is_over = False
        self._name = secrets.token_hex(8)
        self._lines: deque[Line] = deque(maxlen=LINES_KEPT)
        self._told = 0
        self.parts = parts
        self._happenings = happenings
        self._clock = clock
        self._end: DelayedCall | None = None
        driver = parts.driver
        self._before = driver.on_applied
        narrator = Narrator(driver.node, driver.state, time.monotonic_ns, self._add)
        self._applied_too = narrator.applied
        self._on_send = partial(self._tell, narrator.sent)
        parts.links.on_send.append(self._on_send)
        happenings.listener = partial(self._tell, narrator.happened)
        if driver.is_ordered:  # Without a total order, Commit messages show the decisions.
            driver.on_applied = self._on_applied

    def take(self, watch: str, after: int) -> Story:
        """Return the lines after `cursor`, or all buffered lines if `stream_id` belongs to another stream."""
        if self._end is not None and self._end.active():
            self._end.cancel()
        self._end = self._clock.callLater(SILENCE_S, self.stop)
        ahead_ns = date_ns(0)
        new = min(self._told - after if watch == self._name else self._told, len(self._lines))
        lines = list(self._lines)[len(self._lines) - new :]
        return Story(
            self._name,
            self._told,
            time.monotonic_ns() + ahead_ns,
            tuple(msgspec.structs.replace(line, time_ns=line.time_ns + ahead_ns) for line in lines),
        )

    def _add(self, line: Line) -> None:
        self._lines.append(line)
        self._told += 1

    def _on_applied(self, slot: int, commands: Any) -> None:
        if self._before is not None:
            self._before(slot, commands)
        self._tell(self._applied_too, slot, commands)

    def _tell(self, narrate: Callable[..., None], *about: Any) -> None:
        """Call a formatter method. An exception stops the trace instead of the node."""
        try:
            narrate(*about)
        except Exception:
            log.failure("watching this node has failed")
            self.stop()

    def stop(self) -> None:
        """Stop tracing and remove the hooks."""
        if self.is_over:
            return
        self.is_over = True
        if self._end is not None and self._end.active():
            self._end.cancel()
        self.parts.links.on_send.remove(self._on_send)
        self._happenings.listener = None
        self.parts.driver.on_applied = self._before
