"""An HTTP answer that is made while it is read: as fast as the reader is, and never held as a whole."""
# mypy: disallow-untyped-calls=False

from collections.abc import Callable, Iterator
from typing import Final

from twisted.web.server import Request

from paxos_twisted.transport.interfaces import Clock, DelayedCall

PATIENCE_S: Final = 30.0
"""A reader that takes nothing for so long has gone."""


class Stream:
    """Writes pieces to a request, one in a turn of the reactor, and nothing while the connection is full.
    [IPushProducer]"""

    def __init__(self, clock: Clock, pieces: Iterator[bytes]) -> None:
        self._clock = clock
        self._pieces = pieces
        self._request: Request
        self._next: DelayedCall | None = None

    def start(self, request: Request) -> None:
        """Begin. Code and headers are set."""
        self._request = request
        request.registerProducer(self, True)
        self.resumeProducing()

    def resumeProducing(self) -> None:
        """There is room."""
        self._call(0.0, self._write)

    def pauseProducing(self) -> None:
        """There is none."""
        self._call(PATIENCE_S, self._give_up)

    def stopProducing(self) -> None:
        """The reader has gone."""
        self._cancel()
        self._pieces = iter(())

    def _write(self) -> None:
        self._next = None
        try:
            piece = next(self._pieces, None)
        except Exception:
            self._give_up()  # the reader sees that the end is missing
            raise
        if piece is None:
            self._request.unregisterProducer()
            self._request.finish()
            return
        self._request.write(piece)
        if self._next is None:
            self.resumeProducing()

    def _give_up(self) -> None:
        self._next = None
        self._request.loseConnection()

    def _call(self, seconds: float, what: Callable[[], None]) -> None:
        self._cancel()
        self._next = self._clock.callLater(seconds, what)

    def _cancel(self) -> None:
        if self._next is not None:
            self._next.cancel()
            self._next = None
