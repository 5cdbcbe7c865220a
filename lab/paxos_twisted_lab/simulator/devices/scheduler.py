"""A deterministic discrete-event scheduler and the virtual clocks that are based on it."""

import heapq
from collections.abc import Callable
from functools import partial
from math import ceil
from typing import Any

Action = Callable[[], object]

START_UNIX_MS = 1_700_000_000_000
"""The simulated Unix time at the start of a run, in milliseconds."""


class Timer:
    """A cancelable scheduled action, implementing a subset of Twisted's `IDelayedCall`."""

    __slots__ = ("action",)

    def __init__(self, action: Action) -> None:
        self.action: Action | None = action

    def cancel(self) -> None:
        """Cancel the action. This has no effect if it has already run or been canceled."""
        self.action = None

    def active(self) -> bool:
        """Return whether the action is still pending."""
        return self.action is not None


class Scheduler:
    """An event queue ordered by virtual time, with ties broken in scheduling order."""

    __slots__ = ("_heap", "_sequence", "events", "now_ms", "skipped_ms")

    def __init__(self) -> None:
        self.now_ms = 0
        self.skipped_ms = 0
        """The time that applications see pass in addition to `now_ms`. See `paxos_twisted_lab.testing`."""
        self.events = 0
        """The number of actions run so far, which is used to bound the work of a run."""
        self._heap: list[tuple[int, int, Timer | Action]] = []
        self._sequence = 0

    def at(self, time_ms: int, action: Action) -> None:
        """Schedule `action` at `time_ms`, or at the end of the current millisecond if that time has passed."""
        self._sequence += 1
        heapq.heappush(self._heap, (time_ms if time_ms > self.now_ms else self.now_ms, self._sequence, action))

    def after(self, delay_ms: int, action: Action) -> None:
        """Schedule `action` to run in `delay_ms`."""
        self._sequence += 1
        heapq.heappush(self._heap, (self.now_ms + delay_ms, self._sequence, action))

    def start_timer(self, delay_ms: int, action: Action) -> Timer:
        """Schedule `action` to run in `delay_ms`, and return a timer that can cancel it."""
        timer = Timer(action)
        self._sequence += 1
        heapq.heappush(self._heap, (self.now_ms + delay_ms, self._sequence, timer))
        return timer

    def step(self, until_ms: int) -> bool:
        """Run the next action if it is due by `until_ms`, and return whether there was one."""
        heap = self._heap
        if not heap or heap[0][0] > until_ms:
            self.now_ms = max(self.now_ms, until_ms)
            return False
        self.now_ms, _, item = heapq.heappop(heap)
        action = _pop_action(item) if isinstance(item, Timer) else item
        if action is not None:
            self.events += 1
            action()
        return True

    def run(self, until_ms: int, events_max: int) -> None:
        """Run all actions due by `until_ms` and advance to that time, stopping early at `events_max` total events."""
        heap = self._heap
        while heap and heap[0][0] <= until_ms:
            self.now_ms, _, item = heapq.heappop(heap)
            action = _pop_action(item) if isinstance(item, Timer) else item
            if action is not None:
                if self.events >= events_max:
                    return
                self.events += 1
                action()
        self.now_ms = max(self.now_ms, until_ms)


class ObservedScheduler(Scheduler):
    """A slower scheduler that lets an observer see the state at the end of every instant in which something ran."""

    __slots__ = ("before_advance",)

    def __init__(self) -> None:
        super().__init__()
        self.before_advance: Action = lambda: None
        """Called just before virtual time moves on."""

    def step(self, until_ms: int) -> bool:
        next_ms = min(self._heap[0][0], until_ms) if self._heap else until_ms
        if next_ms > self.now_ms:
            self.before_advance()
        return super().step(until_ms)

    def run(self, until_ms: int, events_max: int) -> None:
        while self.events < events_max and self.step(until_ms):
            pass


def _pop_action(timer: Timer) -> Action | None:
    action, timer.action = timer.action, None
    return action


class VirtualClock:
    """Adapter that exposes a scheduler through a subset of Twisted's `IReactorTime`."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler

    def seconds(self) -> float:
        """Return the virtual time in seconds."""
        return self._scheduler.now_ms / 1000

    def now_ns(self) -> int:
        """Return the virtual time in nanoseconds."""
        return self._scheduler.now_ms * 1_000_000

    def callLater(self, delay: float, callable: Callable[..., object], /, *args: Any) -> Timer:
        """Schedule a call after `delay` seconds, rounded up to whole milliseconds.

        If the call fired early, a caller that waits for the remaining time would loop without advancing the clock.
        """
        return self._scheduler.start_timer(ceil(delay * 1000), partial(callable, *args) if args else callable)


class WorkClock:
    """A deterministic clock for time budgets. Virtual time cannot serve, because it stands still during a turn.

    It advances with each reading, and a node reads it about once per command.
    """

    STEP_S = 1e-5

    def __init__(self) -> None:
        self._readings = 0

    def __call__(self) -> float:
        """Return the time in seconds."""
        self._readings += 1
        return self._readings * self.STEP_S


class HostClock:
    """The three clocks of a host.

    The monotonic clock starts at `start_ms`, can drift, and stops while the host is suspended. The boot clock is the
    monotonic clock plus the time spent suspended. The wall clock can be skewed.
    """

    def __init__(self, scheduler: Scheduler, start_ms: float) -> None:
        self.rate = 1.0
        """The speed of the monotonic clock relative to virtual time."""
        self.wall_skew_ms = 0
        """The offset of the wall clock from the true time."""
        self.suspended_ms = 0
        """The duration of all finished suspends, as the host has measured it."""
        self._suspended_since_ms: int | None = None
        self._scheduler = scheduler
        self._base_local_ms = start_ms
        self._base_virtual_ms = 0

    def set_rate(self, rate: float) -> None:
        """Change the speed of the monotonic clock without making it jump."""
        self._base_local_ms = self.local_ms()
        self._base_virtual_ms = self._scheduler.now_ms
        self.rate = rate

    @property
    def is_suspended(self) -> bool:
        """Whether the host is asleep."""
        return self._suspended_since_ms is not None

    def suspend(self) -> None:
        """Stop the monotonic clock until `wake`."""
        if not self.is_suspended:
            self._base_local_ms = self.local_ms()
            self._suspended_since_ms = self._scheduler.now_ms

    def wake(self, error_ms: int = 0) -> None:
        """End a suspend, if there is one.

        Args:
            error_ms: The amount by which the hardware clock overstates the suspend. The kernel adds it to both the
                boot clock and the wall clock.
        """
        if self._suspended_since_ms is not None:
            self.suspended_ms += self._scheduler.now_ms - self._suspended_since_ms + error_ms
            self.wall_skew_ms += error_ms
            self._base_virtual_ms = self._scheduler.now_ms
            self._suspended_since_ms = None

    def local_ms(self) -> float:
        """Return the host's monotonic time in milliseconds."""
        if self.is_suspended:
            return self._base_local_ms
        return self._base_local_ms + (self._scheduler.now_ms - self._base_virtual_ms) * self.rate

    def boot_ms(self) -> int:
        """Return the host's monotonic time in milliseconds, including suspends."""
        return int(self.local_ms()) + self.suspended_ms

    def true_ms(self) -> int:
        """Return the true Unix time in milliseconds."""
        return START_UNIX_MS + self._scheduler.now_ms

    def wall_ms(self) -> int:
        """Return the host's Unix time in milliseconds, including its skew."""
        return self.true_ms() + self.wall_skew_ms
