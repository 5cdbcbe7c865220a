"""Virtual time: a heap of (time, order, action). Nothing here reads a clock, and equal seeds give equal orders."""

import heapq
from collections.abc import Callable
from functools import partial
from math import ceil
from typing import Any

Action = Callable[[], object]

WALL_MS = 1_700_000_000_000
"""What the clock on the wall shows when a run begins."""


class Timer:
    """A scheduled action that can be taken back. [twisted.internet.interfaces.IDelayedCall]"""

    __slots__ = ("action",)

    def __init__(self, action: Action) -> None:
        self.action: Action | None = action

    def cancel(self) -> None:
        """The action will not run. Cancelling twice, or after it ran, changes nothing."""
        self.action = None

    def active(self) -> bool:
        """Whether the action is still to come."""
        return self.action is not None


class Scheduler:
    """Runs actions in the order of their virtual times; those of the same millisecond in the order of scheduling."""

    __slots__ = ("_heap", "_order", "events", "now_ms")

    def __init__(self) -> None:
        self.now_ms = 0
        self.events = 0
        """Actions run so far: the work of a run is bounded by this number, not by virtual time."""
        self._heap: list[tuple[int, int, Timer | Action]] = []
        self._order = 0

    def at(self, time_ms: int, action: Action) -> None:
        """Run `action` at `time_ms`, or as the last of this millisecond if that is past. It cannot be taken back."""
        self._order += 1
        heapq.heappush(self._heap, (time_ms if time_ms > self.now_ms else self.now_ms, self._order, action))

    def after(self, delay_ms: int, action: Action) -> None:
        """Run `action` `delay_ms` from now."""
        self._order += 1
        heapq.heappush(self._heap, (self.now_ms + delay_ms, self._order, action))

    def timer(self, delay_ms: int, action: Action) -> Timer:
        """Run `action` `delay_ms` from now unless the returned timer is cancelled before."""
        timer = Timer(action)
        self._order += 1
        heapq.heappush(self._heap, (self.now_ms + delay_ms, self._order, timer))
        return timer

    def step(self, until_ms: int) -> bool:
        """Run the next action, if it is due at or before `until_ms`; tell whether there was one."""
        heap = self._heap
        if not heap or heap[0][0] > until_ms:
            self.now_ms = max(self.now_ms, until_ms)
            return False
        self.now_ms, _, item = heapq.heappop(heap)
        action = _taken(item) if isinstance(item, Timer) else item
        if action is not None:
            self.events += 1
            action()
        return True

    def run(self, until_ms: int, events_max: int) -> None:
        """Run everything that is due at or before `until_ms`; afterwards it is that time. Stops when `events_max`
        actions have run since the beginning."""
        heap = self._heap
        while heap and heap[0][0] <= until_ms:
            self.now_ms, _, item = heapq.heappop(heap)
            action = _taken(item) if isinstance(item, Timer) else item
            if action is not None:
                if self.events >= events_max:
                    return
                self.events += 1
                action()
        self.now_ms = max(self.now_ms, until_ms)


def _taken(timer: Timer) -> Action | None:
    action, timer.action = timer.action, None
    return action


class VirtualClock:
    """A scheduler as Twisted's programs see time. [IReactorTime]"""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler

    def seconds(self) -> float:
        """The time."""
        return self._scheduler.now_ms / 1000

    def now_ns(self) -> int:
        """The same in nanoseconds."""
        return self._scheduler.now_ms * 1_000_000

    def callLater(self, delay: float, callable: Callable[..., object], /, *args: Any) -> Timer:
        """Make a call after `delay` seconds. Never too early: whoever looks how late it is would then wait for what is
        left of a millisecond, again and again, while no time passes."""
        return self._scheduler.timer(ceil(delay * 1000), partial(callable, *args) if args else callable)


class MachineClock:
    """The clocks of one machine, which may be wrong. `start_ms`: what its own one shows when the run begins."""

    def __init__(self, scheduler: Scheduler, start_ms: float) -> None:
        self.rate = 1.0
        """Milliseconds of this machine's clock in one of ours."""
        self.wall_skew_ms = 0
        """How far its clock on the wall is off."""
        self._scheduler = scheduler
        self._shown_ms = start_ms
        self._set_ms = 0

    def set_rate(self, rate: float) -> None:
        """It runs at another speed from now on."""
        self._shown_ms = self.local_ms()
        self._set_ms = self._scheduler.now_ms
        self.rate = rate

    def local_ms(self) -> float:
        """What the machine's own clock shows."""
        return self._shown_ms + (self._scheduler.now_ms - self._set_ms) * self.rate

    def true_ms(self) -> int:
        """The date."""
        return WALL_MS + self._scheduler.now_ms

    def wall_ms(self) -> int:
        """What the machine takes for the date."""
        return self.true_ms() + self.wall_skew_ms
