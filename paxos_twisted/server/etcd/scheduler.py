"""A time budget for the etcd port, so that no input can delay heartbeats.

All parsing and JSON encoding is divided into short steps. They run immediately while the reactor turn has time left,
and otherwise in round-robin order in later turns.
"""

import time
from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from paxos_twisted.server.net.turn import TurnScheduler
from paxos_twisted.transport.handshake_scheduler import Step

TURN_BUDGET_S: Final = 0.01
"""Time after which the port starts no further step in the same reactor turn."""

_log = Logger()


class StepScheduler:
    """Round-robin scheduler of steps. A step that is already queued is not queued again."""

    def __init__(
        self, clock: IReactorTime, turn: TurnScheduler, timer: Callable[[], float] = time.perf_counter
    ) -> None:
        self._clock = clock
        self._turn = turn
        self._timer = timer
        self._queue: OrderedDict[Step, None] = OrderedDict()
        self._turn_count = -1
        self._remaining_s = 0.0
        self._is_scheduled = False

    def run_soon(self, step: Step) -> None:
        """Queue a step, and run the queue now if time remains. Only the reactor's callbacks may call this."""
        self._queue[step] = None
        self._run_queue()

    def run_later(self, step: Step) -> None:
        """Queue a step to run after the caller has returned."""
        self._queue[step] = None
        self._schedule()

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._clock.callLater(0, self._resume)

    def _resume(self) -> None:
        self._is_scheduled = False
        self._run_queue()

    def _run_queue(self) -> None:
        if self._turn_count != self._turn.turn_count:
            self._turn_count = self._turn.turn_count
            self._remaining_s = TURN_BUDGET_S
            self._turn.schedule_flush()
        queue = self._queue
        deadline = self._timer() + self._remaining_s
        while queue and self._remaining_s > 0:
            step, _ = queue.popitem(last=False)
            try:
                if step():
                    queue[step] = None
            except Exception:
                _log.failure("internal error in the etcd port")
            self._remaining_s = deadline - self._timer()
        if queue and not self._turn.is_stopped:
            self._schedule()
