"""Measurement of the time that a test loses to an overloaded host, so that the program is not blamed for it.

A test is stalled while the harness runs late or is saturated, or while a node is runnable but has no CPU. Only Linux
reports the latter. The host's load average is not used, because idle nodes are unaffected by it.
"""

import time
from bisect import bisect_left
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final

from paxos_twisted.common.lazy_module import LazyModule
from paxos_twisted.common.portability import read_run_delay, read_tree_run_delay

if TYPE_CHECKING:
    import asyncio
else:
    asyncio = LazyModule("asyncio")

SAMPLE_INTERVAL_S: Final = 0.25

SATURATED_FRACTION: Final = 0.9
"""Utilization of the harness above which messages queue up in the nodes' pipes."""

OVERLOADED_FRACTION: Final = 0.4
"""Stalled fraction of a period above which a failure that depends on timing is inconclusive."""


class StallMonitor:
    """A record of stalled time. All times are in seconds, on the `time.monotonic` clock.

    Args:
        get_pids: Returns the process IDs of the running nodes.
    """

    def __init__(self, get_pids: Callable[[], Iterable[int]]) -> None:
        self._get_pids = get_pids
        self._samples = [(time.monotonic(), 0.0)]
        """Pairs of a time and the total stalled time until then."""
        self._busy_s = _read_own_busy_time()
        self._run_delays: dict[int, float] = {}

    async def run(self) -> None:
        """Take samples until canceled."""
        while True:
            await asyncio.sleep(self._samples[-1][0] + SAMPLE_INTERVAL_S - time.monotonic())
            self._sample_if_due()

    def measure(self, start_s: float, end_s: float) -> float:
        """Return the stalled time within a period."""
        self._sample_if_due()
        return self._total_until(end_s) - self._total_until(start_s)

    def was_overloaded(self, start_s: float, end_s: float) -> bool:
        """Return whether so much of a period was stalled that its timing says nothing about the program."""
        return self.measure(start_s, end_s) > OVERLOADED_FRACTION * (end_s - start_s)

    def time_left(self, start_s: float, timeout_s: float) -> float:
        """Return the remainder of a timeout. Stalls extend it to at most twice its length."""
        now_s = time.monotonic()
        return start_s + timeout_s + min(self.measure(start_s, now_s), timeout_s) - now_s

    async def wait(self, future: "asyncio.Future[Any]", timeout_s: float) -> None:
        """Wait until the future is done or the timeout, extended by stalls, expires."""
        start_s = time.monotonic()
        while not future.done() and (left_s := self.time_left(start_s, timeout_s)) > 0:
            await asyncio.wait([future], timeout=left_s)

    def _total_until(self, time_s: float) -> float:
        index = bisect_left(self._samples, (time_s, 0.0))
        if index == 0:
            return 0.0
        if index == len(self._samples):
            return self._samples[-1][1]
        (before_s, low), (after_s, high) = self._samples[index - 1 : index + 1]
        return low + (high - low) * (time_s - before_s) / (after_s - before_s)

    def _sample_if_due(self) -> None:
        previous_s, total_s = self._samples[-1]
        elapsed_s = time.monotonic() - previous_s
        if elapsed_s < SAMPLE_INTERVAL_S:
            return
        busy_s = _read_own_busy_time()
        run_delays = {pid: read_tree_run_delay(pid) for pid in self._get_pids()}
        is_saturated = busy_s - self._busy_s > SATURATED_FRACTION * elapsed_s
        stalls = [delay - self._run_delays.get(pid, 0.0) for pid, delay in run_delays.items()]
        stalls.append(elapsed_s if is_saturated else elapsed_s - SAMPLE_INTERVAL_S)
        self._samples.append((previous_s + elapsed_s, total_s + max(stalls)))
        self._busy_s, self._run_delays = busy_s, run_delays


def _read_own_busy_time() -> float:
    return time.process_time() + read_run_delay()
