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
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger

from paxos_twisted.common.clock import to_wall_time_ns
from paxos_twisted.observability.event_log import EventLog
from paxos_twisted.observability.traces.trace_formatter import TraceFormatter
from paxos_twisted.observability.traces.trace_types import TraceBatch, TraceLine
from paxos_twisted.server.epoch.assemble import NodeComponents

LINES_MAX: Final = 1000
"""Maximum number of lines to buffer between polls. The oldest are dropped first."""

IDLE_TIMEOUT_S: Final = 30.0
"""Time without a poll after which tracing stops."""

log = Logger()


class TraceStream:
    """A node's active message trace, shared by all watchers."""

    def __init__(self, components: NodeComponents, event_log: EventLog, clock: IReactorTime) -> None:
        self.is_stopped = False
        self._stream_id = secrets.token_hex(8)
        self._lines: deque[TraceLine] = deque(maxlen=LINES_MAX)
        self._line_count = 0
        self.components = components
        self._event_log = event_log
        self._clock = clock
        self._idle_timer: IDelayedCall | None = None
        driver = components.driver
        formatter = TraceFormatter(driver.node, driver.state, time.monotonic_ns, self._add)
        self._on_applied = partial(self._call_formatter, formatter.on_applied)
        self._on_send = partial(self._call_formatter, formatter.on_send)
        components.links.send_hooks.append(self._on_send)
        event_log.listener = partial(self._call_formatter, formatter.on_event)
        if driver.is_ordered:  # Without a total order, Commit messages show the decisions.
            driver.applied_hooks.append(self._on_applied)

    def read(self, stream_id: str, cursor: int) -> TraceBatch:
        """Return the lines after `cursor`, or all buffered lines if `stream_id` belongs to another stream."""
        if self._idle_timer is not None and self._idle_timer.active():
            self._idle_timer.cancel()
        self._idle_timer = self._clock.callLater(IDLE_TIMEOUT_S, self.stop)
        wall_offset_ns = to_wall_time_ns(0)
        unread_count = min(
            self._line_count - cursor if stream_id == self._stream_id else self._line_count, len(self._lines)
        )
        lines = list(self._lines)[len(self._lines) - unread_count :]
        return TraceBatch(
            self._stream_id,
            self._line_count,
            time.monotonic_ns() + wall_offset_ns,
            tuple(msgspec.structs.replace(line, time_ns=line.time_ns + wall_offset_ns) for line in lines),
        )

    def _add(self, line: TraceLine) -> None:
        self._lines.append(line)
        self._line_count += 1

    def _call_formatter(self, method: Callable[..., None], *args: Any) -> None:
        """Call a formatter method. An exception stops the trace instead of the node."""
        try:
            method(*args)
        except Exception:
            log.failure("message tracing failed")
            self.stop()

    def stop(self) -> None:
        """Stop tracing and remove the hooks."""
        if self.is_stopped:
            return
        self.is_stopped = True
        if self._idle_timer is not None and self._idle_timer.active():
            self._idle_timer.cancel()
        self.components.links.send_hooks.remove(self._on_send)
        self._event_log.listener = None
        if self.components.driver.is_ordered:
            self.components.driver.applied_hooks.remove(self._on_applied)
