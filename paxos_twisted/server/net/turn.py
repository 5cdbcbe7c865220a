"""End-of-turn batching: process all input from a reactor turn, then flush all output once.

    read ready sockets  →  submit requests to the driver  →  driver.flush()  →  one write per connection

A turn with a thousand requests thus produces one run of commands, one log record, one Accept per peer and one system
call per connection. The turn ends as soon as the ready sockets have been read. While an earlier run is in flight,
`ProposalQueue` may hold the commands for up to one more tick.
"""

from collections.abc import Callable
from typing import Protocol

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

_log = Logger()


class BufferedWriter(Protocol):
    """A connection that buffers its output until the end of the turn."""

    def write_pending(self) -> None:
        """Write the buffered output to the transport."""
        ...

    def abort(self) -> None:
        """Close the connection after a failed write."""
        ...


class TurnScheduler:
    """Scheduler that ends each reactor turn with `before_flush`, `flush`, the pending writes and `after_flush`."""

    __slots__ = (
        "_clock",
        "_flushing",
        "_pending_writers",
        "_scheduled",
        "after_flush",
        "before_flush",
        "flush",
        "is_stopped",
        "now",
        "turn_count",
    )

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._pending_writers: list[BufferedWriter] = []
        self._scheduled = False
        self._flushing = False
        self.is_stopped = False
        self.before_flush: Callable[[], None] = _noop
        """Hook that submits the turn's requests to the driver. It must not raise."""
        self.flush: Callable[[], None] = _noop
        """Hook that flushes the driver's output. It must not raise."""
        self.after_flush: Callable[[], None] = _noop
        """Hook that runs after all output has been written. It must not raise."""
        self.turn_count = 0
        self.now = clock.seconds()
        """The time at which the latest end-of-turn processing started."""

    def schedule_flush(self) -> None:
        """Request a flush at the end of this turn. Repeated calls are cheap."""
        if not self._scheduled:
            self._scheduled = True
            # A custom reactor could flush directly after polling. That lowered one client's latency by only 4%, and a
            # program that embeds a node could not share such a reactor.
            self._clock.callLater(0, self._end_turn)

    def has_work(self) -> bool:
        """Return whether a flush has been requested, as it is by every request, peer message and completed write."""
        return self._scheduled and not self.is_stopped

    def run_and_flush(self, action: Callable[[], None]) -> None:
        """Call `action` from a timer and end the turn, without the extra reactor iteration of `schedule_flush`."""
        was_scheduled, self._scheduled = self._scheduled, True
        try:
            action()
        finally:
            if not was_scheduled:
                self._end_turn()

    def schedule_write(self, connection: BufferedWriter) -> None:
        """Write the connection's output after the flush. Call this once, when its buffer becomes non-empty."""
        self._pending_writers.append(connection)
        if not self._flushing:
            self.schedule_flush()

    def write_pending(self) -> None:
        """Write all buffered output. A long flush may call this early to reduce latency."""
        writers, self._pending_writers = self._pending_writers, []
        for connection in writers:
            try:
                connection.write_pending()
            except Exception:
                # A failure on one connection must not affect the others.
                _log.failure("writing to {connection} failed", connection=connection)
                connection.abort()

    def stop(self) -> None:
        """Discard pending writes and disable further flushes."""
        self.is_stopped = True
        self._pending_writers.clear()

    def _end_turn(self) -> None:
        if self.is_stopped:
            return
        self.turn_count += 1
        self.now = self._clock.seconds()
        try:
            self.before_flush()
        finally:
            self._scheduled = False  # Cleared late, because this flush covers the requests just submitted.
        self._flushing = True
        self.flush()
        self._flushing = False
        if self.is_stopped:  # The flush hit a fatal error.
            return
        if self._pending_writers:
            self.write_pending()
        self.after_flush()


def _noop() -> None:
    pass
