"""Artificial reply latency for `--reply-delay`.

Commands are decided and applied as usual. Only their replies wait, in a FIFO queue with a single timer.
"""

from collections import deque
from collections.abc import Callable, Iterable

from paxos_twisted.common.limits import ANSWERS_DELAYED_MAX
from paxos_twisted.transport.interfaces import Clock


class AnswerDelay:
    """Queue that delays replies to selected operations by a fixed time.

    Args:
        clock: The clock for the timer.
        seconds: The delay, which must be positive.
        operations: The names of the operations whose replies are delayed.
    """

    def __init__(self, clock: Clock, seconds: float, operations: Iterable[str]) -> None:
        assert seconds > 0
        self.seconds = seconds
        self.operations = frozenset(operations)
        self._clock = clock
        self._waiting: deque[tuple[float, Callable[[], None]]] = deque()  # (due time, send function)

    def __len__(self) -> int:
        return len(self._waiting)

    @property
    def is_full(self) -> bool:
        """Whether the queue is at capacity, in which case callers should reply immediately."""
        return len(self._waiting) >= ANSWERS_DELAYED_MAX

    def put(self, send: Callable[[], None]) -> None:
        """Call `send` after the delay."""
        self._waiting.append((self._clock.seconds() + self.seconds, send))
        if len(self._waiting) == 1:
            self._clock.callLater(self.seconds, self._send_due)

    def flush(self) -> None:
        """Send all delayed replies immediately."""
        while self._waiting:
            self._waiting.popleft()[1]()

    def _send_due(self) -> None:
        now = self._clock.seconds()
        waiting = self._waiting
        while waiting and waiting[0][0] <= now:
            waiting.popleft()[1]()
        if waiting:
            self._clock.callLater(max(waiting[0][0] - now, 0), self._send_due)
