"""Timer queue for messages that fault injection delays."""

import heapq
from collections.abc import Callable

from twisted.internet.interfaces import IDelayedCall, IReactorTime

from paxos_twisted.common.limits import FAULT_DELAYED_MESSAGES_MAX


class DelayQueue[Item]:
    """Queue that passes each item to `release` when it is due. Items with equal due times keep their order."""

    def __init__(self, clock: IReactorTime, release: Callable[[Item], None]) -> None:
        self._clock = clock
        self._release = release
        self._heap: list[tuple[int, int, Item]] = []
        self._sequence = 0
        self._timer: IDelayedCall | None = None

    def now_ms(self) -> int:
        """Return the current time in milliseconds, on the clock that `schedule` uses."""
        return int(self._clock.seconds() * 1000)

    def schedule(self, due_ms: int, item: Item) -> bool:
        """Schedule an item for `due_ms`, or drop it and return False if the queue is full."""
        if len(self._heap) >= FAULT_DELAYED_MESSAGES_MAX:
            return False
        self._sequence += 1
        entry = (due_ms, self._sequence, item)
        heapq.heappush(self._heap, entry)
        if self._heap[0] is entry:
            self._set_timer()
        return True

    def release_due(self) -> None:
        """Release all due items. Call this before sending an undelayed message, to preserve ordering."""
        if not self._heap:
            return
        now = self.now_ms()
        while self._heap and self._heap[0][0] <= now:
            self._release(heapq.heappop(self._heap)[2])
        self._set_timer()

    def release_all(self) -> None:
        """Release all items immediately."""
        while self._heap:
            self._release(heapq.heappop(self._heap)[2])
        self._set_timer()

    def clear(self) -> None:
        """Discard all items."""
        self._heap.clear()
        self._set_timer()

    def __len__(self) -> int:
        return len(self._heap)

    def _set_timer(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = None
        if self._heap:
            wait_s = max(0.0, self._heap[0][0] / 1000 - self._clock.seconds())
            self._timer = self._clock.callLater(wait_s, self.release_due)
