"""A port's budget of CPU time for connections that have not authenticated.

Their work is divided into short steps. A token bucket limits the time of all steps together, and source addresses share
it by deficit round robin [Shreedhar and Varghese, SIGCOMM 1995]. Time is measured, so the bound does not depend on
knowing which inputs are expensive.

A connection that authenticates is refunded, and handshakes that have started finish first. Many clients can therefore
connect at once, even if little time is left.
"""

import time
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from heapq import heappop, heappush
from itertools import count
from typing import Final

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from paxos_twisted.common.address import group_source

_log = Logger()

TIME_SHARE: Final = 0.15
"""Maximum long-term fraction of the reactor's time."""

BURST_S: Final = 0.5
"""Time that an idle port accumulates, which is enough to start hundreds of handshakes before the first refund."""

SLICE_S: Final = 0.002
"""Time after which no further step starts in the same reactor turn."""

QUANTUM_S: Final = 0.01
"""Time that an address receives in each round, and that an ordinary connection needs at most to authenticate."""

REPEAT_S: Final = 0.0005
"""Time for which an unfinished step is repeated before it is queued again."""

STEP_OVERHEAD_S: Final = 0.0002
"""Charge for the work around a step that is not measured, such as accepting, reading or closing the socket."""

STEP_CHARGE_MAX_S: Final = 0.1
"""The most that a step is charged, since it may include a garbage collection."""

PENALTY_FACTOR: Final = 500
"""Delay in rank, as a multiple of its used time, of a connection that has exceeded `QUANTUM_S`.

An address's other connections are served in the order in which they were opened.
"""

WAITING_STEPS_MAX: Final = 1024
"""Connections are refused from an address whose waiting steps reach an equal share of this number."""

WARNING_INTERVAL_S: Final = 60.0

Step = Callable[[], bool | None]
"""A function that does a bounded amount of work, and returns True if it must be called again."""


@dataclass(slots=True, eq=False)
class Account:
    """One connection's use of the budget."""

    host: str
    opened_at: float = 0.0
    used_s: float = 0.0
    step_count: int = 0
    is_refunded: bool = False
    waiting: list[Step] = field(default_factory=list)


@dataclass(slots=True)
class _Source:
    deficit_s: float = QUANTUM_S
    heap: list[tuple[float, int, Account, Step]] = field(default_factory=list)


class CpuBudget:
    """Scheduler of the work that one port does before authentication.

    Args:
        clock: The reactor's clock.
        timer: Returns the CPU time of the reactor's thread in seconds, which does not depend on the host's load.
    """

    def __init__(self, clock: IReactorTime, timer: Callable[[], float] = time.thread_time) -> None:
        self._clock = clock
        self._timer = timer
        self._sources: OrderedDict[str, _Source] = OrderedDict()
        self._sequence = count()
        self._credit_s = BURST_S
        self._credited_at = self._next_warning_at = clock.seconds()
        self._slice_left_s = SLICE_S
        self._is_scheduled = False

    def open_account(self, host: str) -> Account | None:
        """Charge `host` for a new connection, or return None if the connection must be refused."""
        source = self._sources.get(host := group_source(host))
        if (len(source.heap) if source else 0) >= WAITING_STEPS_MAX // max(len(self._sources), 1):
            return None
        account = Account(host, self._clock.seconds())
        self.run_soon(account, lambda: None)
        return account

    def run_soon(self, account: Account, step: Step) -> None:
        """Queue a step, and run it now if time remains and no other step is waiting or running."""
        was_idle = not self._sources
        self._enqueue(account, step)
        if was_idle:
            self._run_steps()

    def run_later(self, account: Account, step: Step) -> None:
        """Queue a step to run after the caller has returned. A step that is already queued is not queued again."""
        self._enqueue(account, step)
        self._schedule()

    def refund(self, account: Account) -> None:
        """Return an authenticated connection's time, and call each of its waiting steps once in the next turn."""
        account.is_refunded = True
        self._credit_s += account.used_s
        while account.waiting:
            self._clock.callLater(0, account.waiting.pop(0))

    def _enqueue(self, account: Account, step: Step) -> None:
        if step in account.waiting:
            return
        account.waiting.append(step)
        is_ordinary = account.used_s < QUANTUM_S
        if account.host not in self._sources:
            self._sources[account.host] = _Source()
            if is_ordinary and account.step_count > 1:  # The address resumes its round after waiting for the client.
                self._sources.move_to_end(account.host, last=False)
        rank = account.opened_at if is_ordinary else self._clock.seconds() + PENALTY_FACTOR * account.used_s
        heappush(self._sources[account.host].heap, (rank, next(self._sequence), account, step))

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            delay_s = 0 if self._credit_s > 0 else (REPEAT_S - self._credit_s) / TIME_SHARE
            self._clock.callLater(delay_s, self._begin_turn)

    def _begin_turn(self) -> None:
        self._is_scheduled, self._slice_left_s = False, SLICE_S
        if self._sources:
            self._run_steps()

    def _run_steps(self) -> None:
        now, sources = self._clock.seconds(), self._sources
        self._credit_s = min(self._credit_s + TIME_SHARE * max(now - self._credited_at, 0), BURST_S)
        self._credited_at = now
        try:
            while sources and self._credit_s > 0 and self._slice_left_s > 0:
                host, source = next(iter(sources.items()))
                if source.deficit_s <= 0:
                    source.deficit_s += QUANTUM_S
                    sources.move_to_end(host)
                elif source.heap:
                    self._run_step(source)
                else:
                    del sources[host]
        finally:
            self._schedule()
        if self._credit_s <= 0 and now >= self._next_warning_at:
            self._next_warning_at = now + WARNING_INTERVAL_S
            busiest = max(sources, key=lambda host: len(sources[host].heap))
            _log.warn("delaying unauthenticated connections, most of them from {host}", host=busiest)

    def _run_step(self, source: _Source) -> None:
        *_, account, step = heappop(source.heap)
        if step not in account.waiting:  # The account has been refunded.
            return
        account.waiting.remove(step)
        account.step_count += 1
        started_s = self._timer()
        try:
            while (is_unfinished := step()) and (account.is_refunded or self._timer() - started_s < REPEAT_S):
                pass
        finally:
            elapsed_s = self._timer() - started_s
            self._slice_left_s -= elapsed_s
            if not account.is_refunded:
                cost_s = min(elapsed_s + STEP_OVERHEAD_S, STEP_CHARGE_MAX_S)
                account.used_s += cost_s
                source.deficit_s -= cost_s
                self._credit_s -= cost_s
        if is_unfinished:
            self._enqueue(account, step)
