"""Deferred rejection of credentials, which a node that is slightly behind may not know yet."""

from collections import deque
from collections.abc import Callable, Iterator
from typing import Final

from twisted.internet.interfaces import IReactorTime

from paxos_twisted.server.framing import FrameConnection

POLL_DELAYS_S: Final = (0.03, 0.03, 0.06, 0.12, 0.25, 0.5, 1.0)
"""Delays between the checks of whether the node has caught up. They grow to bound the cost of a flood."""


class PendingDenial:
    """Frame handler for a connection that is waiting for its rejection. It ignores all input.

    Args:
        connection: The connection, which still counts as unauthenticated.
        clock: The reactor.
        is_current: Returns whether the node has applied all writes that were acknowledged before the handshake.
        reject: Called with the result of `is_current`, once it is true or the time is up.
    """

    def __init__(
        self,
        connection: FrameConnection,
        clock: IReactorTime,
        is_current: Callable[[], bool],
        reject: Callable[[bool], None],
    ) -> None:
        self._connection = connection
        self._clock = clock
        self._is_current = is_current
        self._reject = reject
        self._delays = iter(POLL_DELAYS_S)
        self._timer = clock.callLater(next(self._delays), self._poll)
        connection.pause_reading()

    def _poll(self) -> None:
        if (is_current := self._is_current()) or (delay_s := next(self._delays, None)) is None:
            self._reject(is_current)
        else:
            self._timer = self._clock.callLater(delay_s, self._poll)

    def on_connection_made(self) -> None:
        """Do nothing, because this handler takes over an open connection."""

    def on_frames(self, frames: Iterator[bytes]) -> None:
        deque(frames, maxlen=0)

    def on_framing_error(self, detail: str) -> None:
        """Ignore the error, which may be only a request that exceeds the size of a handshake."""
        self._connection.reader.clear()

    def on_blocked(self, is_blocked: bool) -> None:
        """Ignore backpressure, because this handler sends only one small frame."""

    def on_connection_lost(self) -> None:
        if self._timer.active():
            self._timer.cancel()
