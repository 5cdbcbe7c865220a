"""Lets people watch a node: POST /admin/watch. It tells its story from the first question on, until nobody asks.

While nobody watches, this costs a node nothing: it looks three times whether somebody is there, as it does anyway.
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
"""Between two questions, which come some times a second. The oldest go first: nobody reads faster."""

SILENCE_S: Final = 30.0
"""Who has not asked for so long watches no more."""

log = Logger()


class Watch:
    """The story of one node, for all who watch it now. Made by the first of them."""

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
        if driver.is_ordered:  # else there is no order that all share; Commits say what is decided
            driver.on_applied = self._on_applied

    def take(self, watch: str, after: int) -> Story:
        """The lines behind number `after` of the story `watch`; of another story all."""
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
        """A mistake in the telling ends it, and not the node."""
        try:
            narrate(*about)
        except Exception:
            log.failure("watching this node has failed")
            self.stop()

    def stop(self) -> None:
        """Tell nothing more."""
        if self.is_over:
            return
        self.is_over = True
        if self._end is not None and self._end.active():
            self._end.cancel()
        self.parts.links.on_send.remove(self._on_send)
        self._happenings.listener = None
        self.parts.driver.on_applied = self._before
