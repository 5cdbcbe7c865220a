"""Measurement of how long a queue has gone without progress."""

from paxos_twisted.consensus.base.base_replica import TICK_ELAPSED_MS_MAX
from paxos_twisted.consensus.voters import SLOWDOWN_FACTOR

REMEMBERED_MS_MAX = 1000
"""The most that remains of a wait once a later one was quick. Halving alone would take ten steps after ten minutes."""


class StallTimer:
    """Timer of how long a queue has had the same head. Load does not affect it as long as the queue moves.

    Periods in which the process was paused do not count.
    """

    def __init__(self) -> None:
        self.waited_ms = 0
        """The time for which the current head has waited, or 0 if the queue is empty."""
        self.recent_wait_ms = 0
        """The longest wait of a recent head. It halves with each later one, so it outlasts a single quick step."""
        self.idle_ms = 0
        """The time for which the queue has been empty."""
        self._completed = 0
        self._last_tick_ms = 0

    def on_tick(self, now_ms: int, completed: int, *, is_waiting: bool) -> None:
        """Advance the timer.

        Args:
            now_ms: The monotonic time.
            completed: A number that changes whenever the head leaves the queue.
            is_waiting: Whether the queue has a head.
        """
        elapsed_ms = min(now_ms - self._last_tick_ms, TICK_ELAPSED_MS_MAX)
        has_moved = completed != self._completed
        self.idle_ms = 0 if has_moved or is_waiting else self.idle_ms + elapsed_ms
        if has_moved:
            remembered_ms = min(self.recent_wait_ms // 2, max(REMEMBERED_MS_MAX, SLOWDOWN_FACTOR * self.waited_ms))
            self.recent_wait_ms = max(self.waited_ms, remembered_ms)
            self.waited_ms = 0
        elif is_waiting:
            self.waited_ms += elapsed_ms
        else:
            self.waited_ms = 0
        self._completed = completed
        self._last_tick_ms = now_ms
