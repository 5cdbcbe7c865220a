"""Artificial reply latency for `--reply-delay`.

Commands are decided and applied as usual. Only their replies wait, in a FIFO queue with a single timer.
"""

from collections import deque
from collections.abc import Callable, Iterable

from twisted.internet.interfaces import IReactorTime

from paxos_twisted.common.limits import DELAYED_REPLIES_MAX


class ReplyDelay:
    """Queue that delays replies to selected operations by a fixed time.

    Args:
        clock: The clock for the timer.
        seconds: The delay, which must be positive.
        operations: The names of the operations whose replies are delayed.
    """

    def __init__(self, clock: IReactorTime, seconds: float, operations: Iterable[str]) -> None:
        assert seconds > 0
        self.seconds = seconds
        self.operations = frozenset(operations)
        self._clock = clock
        self._pending: deque[tuple[float, Callable[[], None]]] = deque()  # (due time, send function)

    def __len__(self) -> int:
        return len(self._pending)

    @property
    def is_full(self) -> bool:
        """Whether the queue is at capacity, in which case callers should reply immediately."""
        return len(self._pending) >= DELAYED_REPLIES_MAX

    def put(self, send: Callable[[], None]) -> None:
        """Call `send` after the delay."""
        self._pending.append((self._clock.seconds() + self.seconds, send))
        if len(self._pending) == 1:
            self._clock.callLater(self.seconds, self._send_due)

    def flush(self) -> None:
        """Send all delayed replies immediately."""
        while self._pending:
            self._pending.popleft()[1]()

    def _send_due(self) -> None:
        now = self._clock.seconds()
        pending = self._pending
        while pending and pending[0][0] <= now:
            pending.popleft()[1]()
        if pending:
            self._clock.callLater(max(pending[0][0] - now, 0), self._send_due)
