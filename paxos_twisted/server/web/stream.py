"""HTTP response bodies that are generated at the client's pace and never buffered in full."""
# mypy: disallow-untyped-calls=False

from collections.abc import Callable, Iterator
from typing import Final

from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.web.server import Request

from paxos_twisted.statemachine.snapshot_format import SnapshotAbandonedError

STALL_TIMEOUT_S: Final = 30.0
"""Time after which a client that has stopped reading is disconnected."""


class StreamingBody:
    """An `IPushProducer` that writes one chunk per reactor turn."""

    def __init__(self, clock: IReactorTime, chunks: Iterator[bytes]) -> None:
        self._clock = clock
        self._chunks = chunks
        self._request: Request
        self._timer: IDelayedCall | None = None

    def start(self, request: Request) -> None:
        """Start writing to a request whose status and headers are already set."""
        self._request = request
        request.registerProducer(self, True)
        self.resumeProducing()

    def resumeProducing(self) -> None:
        """Schedule the next chunk."""
        self._schedule(0.0, self._write)

    def pauseProducing(self) -> None:
        """Stop writing and start the stall timeout."""
        self._schedule(STALL_TIMEOUT_S, self._disconnect)

    def stopProducing(self) -> None:
        """Discard the remaining chunks after the client disconnects."""
        self._cancel()
        self._chunks = iter(())

    def _write(self) -> None:
        self._timer = None
        try:
            chunk = next(self._chunks, None)
        except SnapshotAbandonedError:  # The node has installed a snapshot during a backup, which is not a bug.
            self._disconnect()
            return
        except Exception:
            self._disconnect()  # The client detects the truncated response.
            raise
        if chunk is None:
            self._request.unregisterProducer()
            self._request.finish()
            return
        self._request.write(chunk)
        if self._timer is None:
            self.resumeProducing()

    def _disconnect(self) -> None:
        self._timer = None
        self._request.loseConnection()

    def _schedule(self, seconds: float, callback: Callable[[], None]) -> None:
        self._cancel()
        self._timer = self._clock.callLater(seconds, callback)

    def _cancel(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
