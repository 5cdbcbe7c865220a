"""The end of a reactor turn: everything that came in has been taken in, now everything goes out, once.

    turn of the reactor:  read, read, read …  →  requests to the driver  →  driver.flush()  →  one write per connection

A turn with a thousand requests so makes one run of commands, one log record, one Accept per peer, and one system call
per connection. Nothing waits for a timer: the end of the turn comes when the sockets that were ready have been read.
"""

from collections.abc import Callable
from typing import Protocol

from twisted.logger import Logger

from paxos_twisted.transport.interfaces import Clock

_log = Logger()


class Pushable(Protocol):
    """Something that has collected output in this turn."""

    def push(self) -> None:
        """Write it out."""
        ...

    def abort(self) -> None:
        """Give up: writing has failed."""
        ...


class Turn:
    """Calls at the end of a reactor turn: `before`, `flush`, `push` of all who asked for it, `after`."""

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
        """What the driver must have before it is flushed: the requests that were read. It must not raise."""
        self.flush: Callable[[], None] = _nothing
        """The driver's output; it must not raise."""
        self.after: Callable[[], None] = _nothing
        """What follows when all is written, e.g. reading clients again. It must not raise."""
        self.turns = 0
        self.now = clock.seconds()
        """When the current turn began to end."""

    def soon(self) -> None:
        """Let this turn end with a flush. Cheap to call again and again."""
        if not self._scheduled:
            self._scheduled = True
            if not self._taking:
                self._clock.callLater(0, self._end)

    def take(self, read: Callable[[], None]) -> bool:
        """Let `read` bring in what there is, and if that is anything, end the turn at once. It must not raise.

        Returns whether another turn is to end soon, which the reactor sees to."""
        is_ended_later, self._taking = self._scheduled, True
        try:
            read()
            if self._scheduled and not is_ended_later:
                self._end()
        finally:
            self._taking = False
        if self._scheduled and not is_ended_later:
            # Whoever asks for another turn wants the sockets to be read before it ends: the reactor calls the first one
            # of these before it looks at them, and the second one after that.
            self._clock.callLater(0, self._clock.callLater, 0, self._end)
        return self._scheduled

    def push_soon(self, connection: Pushable) -> None:
        """Call `connection.push` at the end of the turn, after the flush if one is running. Once per output, please."""
        self._pushes.append(connection)
        if not self._flushing:
            self.soon()

    def push(self) -> None:
        """Write what has been collected so far. A flush that still has much to do calls it, too."""
        pushes, self._pushes = self._pushes, []
        for connection in pushes:
            try:
                connection.push()
            except Exception:
                # One connection's trouble is not the others'.
                _log.failure("writing to {connection} failed", connection=connection)
                connection.abort()

    def stop(self) -> None:
        """Nothing goes out any more, also not what has been collected: the node is wrong."""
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
            self._scheduled = False  # only now: what was taken in is flushed in this turn and needs no other
        self._flushing = True
        self.flush()
        self._flushing = False
        if self._stopped:  # the flush has found something wrong
            return
        self.push()
        self.after()


def _nothing() -> None:
    pass
