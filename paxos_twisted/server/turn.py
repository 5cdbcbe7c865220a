"""End-of-turn batching: process all input from a reactor turn, then flush all output once.

    read ready sockets  →  submit requests to the driver  →  driver.flush()  →  one write per connection

A turn with a thousand requests thus produces one run of commands, one log record, one Accept per peer and one system
call per connection. There is no batching delay: the turn ends as soon as the ready sockets have been read.
"""

from collections.abc import Callable
from typing import Protocol

from twisted.logger import Logger

from paxos_twisted.transport.interfaces import Clock

_log = Logger()


class Pushable(Protocol):
    """A connection that buffers its output until the end of the turn."""

    def push(self) -> None:
        """Write the buffered output to the transport."""
        ...

    def abort(self) -> None:
        """Close the connection after a failed write."""
        ...


class Turn:
    """Scheduler that ends each reactor turn with `before_flush`, `flush`, the pending writes and `after_flush`."""

    __slots__ = (
        "_clock",
        "_flushing",
        "_pushes",
        "_scheduled",
        "_stopped",
        "_taking",
        "after",
        "before",
        "flush",
        "now",
        "turns",
    )

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._pushes: list[Pushable] = []
        self._scheduled = False
        self._flushing = False
        self._stopped = False
        self._taking = False
        self.before: Callable[[], None] = _nothing
        """Hook that submits the turn's requests to the driver. It must not raise."""
        self.flush: Callable[[], None] = _nothing
        """Hook that flushes the driver's output. It must not raise."""
        self.after: Callable[[], None] = _nothing
        """Hook that runs after all output has been written. It must not raise."""
        self.turns = 0
        self.now = clock.seconds()
        """The time at which the latest end-of-turn processing started."""

    def soon(self) -> None:
        """Request a flush at the end of this turn. Repeated calls are cheap."""
        if not self._scheduled:
            self._scheduled = True
            if not self._taking:
                self._clock.callLater(0, self._end)

    def take(self, read: Callable[[], None]) -> bool:
        """Call `read`, which must not raise, and end the turn immediately if it requests a flush.

        Returns:
            Whether another flush is scheduled on the reactor.
        """
        is_ended_later, self._taking = self._scheduled, True
        try:
            read()
            if self._scheduled and not is_ended_later:
                self._end()
        finally:
            self._taking = False
        if self._scheduled and not is_ended_later:
            # Sockets must be polled before the next flush. The reactor runs the outer call before polling and the inner
            # call after it.
            self._clock.callLater(0, self._clock.callLater, 0, self._end)
        return self._scheduled

    def push_soon(self, connection: Pushable) -> None:
        """Write the connection's output after the flush. Call this once, when its buffer becomes non-empty."""
        self._pushes.append(connection)
        if not self._flushing:
            self.soon()

    def push(self) -> None:
        """Write all buffered output. A long flush may call this early to reduce latency."""
        pushes, self._pushes = self._pushes, []
        for connection in pushes:
            try:
                connection.push()
            except Exception:
                # A failure on one connection must not affect the others.
                _log.failure("writing to {connection} failed", connection=connection)
                connection.abort()

    def stop(self) -> None:
        """Discard pending writes and disable further flushes."""
        self._stopped = True
        self._pushes.clear()

    def _end(self) -> None:
        if self._stopped:
            return
        self.turns += 1
        self.now = self._clock.seconds()
        try:
            self.before()
        finally:
            self._scheduled = False  # Cleared late, because this flush covers the requests just submitted.
        self._flushing = True
        self.flush()
        self._flushing = False
        if self._stopped:  # The flush hit a fatal error.
            return
        self.push()
        self.after()


def _nothing() -> None:
    pass
