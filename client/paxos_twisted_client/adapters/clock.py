"""The clock on which leases age."""

import sys
import time
from collections.abc import Callable
from functools import partial


def _select_clock() -> Callable[[], int]:
    if hasattr(time, "CLOCK_BOOTTIME"):
        return partial(time.clock_gettime_ns, time.CLOCK_BOOTTIME)
    if sys.platform == "darwin":
        return partial(time.clock_gettime_ns, time.CLOCK_MONOTONIC)
    return time.monotonic_ns


lease_clock_ns = _select_clock()
"""Return a monotonic time in nanoseconds that includes system suspends, and is the same in all processes.

`time.monotonic` stops while Linux or macOS is suspended. The cluster's timers do not, so a laptop would wake up
believing that it still holds a lock that has long expired.
"""
