"""Monotonic time for timers and durations.

The wall clock is only for display and for comparing timestamps between hosts: setting it back by an hour would delay
every timer by an hour. Twisted's reactors use it by default, so all programs get their reactor from
`monotonic_reactor`. `tests/common/test_clock.py` scans the source for other uses of the wall clock.
"""

import sys
import time
from collections.abc import Callable
from functools import partial
from typing import Any


def _select_boot_clock() -> Callable[[], int]:
    if hasattr(time, "CLOCK_BOOTTIME"):
        return partial(time.clock_gettime_ns, time.CLOCK_BOOTTIME)
    if sys.platform == "darwin":
        return partial(time.clock_gettime_ns, time.CLOCK_MONOTONIC)
    return time.monotonic_ns


boot_time_ns = _select_boot_clock()
"""Return a monotonic time in nanoseconds that includes system suspends, and is the same in all processes.

`time.monotonic` stops while Linux or macOS is suspended. The rest of the world does not, so a laptop would wake up
believing that it still holds a lock that has long expired.
"""


def monotonic_reactor(install: Callable[[], object] | None = None) -> Any:
    """Return the global reactor, with its timers switched to the monotonic clock.

    Args:
        install: Installs a reactor other than the platform default.
    """
    if install is not None:
        install()
    # This import installs the default reactor, so it must follow `install`.
    from twisted.internet import reactor as global_reactor  # noqa: PLC0415

    reactor: Any = global_reactor
    if reactor.seconds is not time.monotonic:
        assert not reactor.getDelayedCalls(), "the reactor already has timers based on the wall clock"
        reactor.seconds = time.monotonic
    return reactor


def to_wall_time_ns(monotonic_ns: int) -> int:
    """Convert a monotonic timestamp to Unix nanoseconds.

    The current offset between the clocks is used, so intervals are preserved even if the wall clock was adjusted during
    them.
    """
    return monotonic_ns + time.time_ns() - time.monotonic_ns()
