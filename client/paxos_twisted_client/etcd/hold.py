"""The program's side of one attempt to acquire a lease, from the wait to the release."""

import logging
import math
import os
import threading
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from typing import Any, Final

from paxos_twisted_client.core.tasks import BackgroundExecutor, CancelScope
from paxos_twisted_client.etcd.keeper import CLOCK_CHECK_INTERVAL_S, LOSS_AGE, RELEASE_WAIT_S, LeaseKeeper
from paxos_twisted_client.exceptions import ClientClosedError, LeaseLostError, make_rejection
from paxos_twisted_client.runners import AnyRunner

STALL_GRACE_S: Final = 1.0
"""Time after a job's own deadline at which its caller stops waiting for a background thread that is stuck."""

FORCED_AWAITS: Final = 32
"""Number of `await`s in a row that are canceled in a block whose time is up."""

_log = logging.getLogger(__name__)


class Hold[Runner: AnyRunner]:
    """One attempt, whose work a keeper does in the background."""

    def __init__(self, runner: Runner, keeper: LeaseKeeper) -> None:
        self.runner: Runner = runner
        self.keeper = keeper
        self.scope = CancelScope()
        """The block to cancel after a loss."""
        self.lost = LossEvent(self)
        self._pid = os.getpid()
        self._reports = count()
        self._finalizers: list[weakref.finalize[Any, Any]] = []
        keeper.on_lost = self._on_lost

    @property
    def is_held(self) -> bool:
        """Whether the lease has been acquired, and can still be relied on."""
        return not self.scope.misuse and self.find_ending() is None

    @property
    def is_in_use(self) -> bool:
        """Whether the attempt has yet to end. Outside a block, a lost lock need not be released."""
        return not self.keeper.is_released and (self.keeper.is_block or self.find_failure() is None)

    def find_failure(self) -> Exception | None:
        """Return the reason that the lease was lost or not acquired, if any."""
        if os.getpid() != self._pid:
            return LeaseLostError("it belongs to another process")
        return self.keeper.find_failure()

    def find_ending(self) -> Exception | None:
        """Return the reason that the lease is not held, if any."""
        if not self.keeper.is_acquired:
            return LeaseLostError("it has not been acquired")
        if self.keeper.is_released:  # The deadline no longer means anything.
            return self.keeper.error or LeaseLostError("it has been released")
        return self.find_failure()

    async def acquire(self) -> None:
        """Wait until the lease is acquired, or raise an error. In either case, the caller must release it."""
        keeper = self.keeper
        limit_s = None if keeper.timeout_s is None else keeper.timeout_s + STALL_GRACE_S
        await self.runner.run_in_background(keeper.acquire, limit_s)
        if not keeper.is_acquired:
            raise keeper.error or make_rejection("timeout", "the client's background thread has stalled")

    def cancel(self) -> None:
        """Make `acquire` fail, unless it has ended."""
        self.keeper.is_canceled = True
        if os.getpid() == self._pid:
            self.runner.post(self.keeper.cancel)

    async def release(self) -> None:
        """Revoke the lease, and wait for that for a bounded time."""
        self.keeper.is_released = True
        self.lost.set()
        if os.getpid() == self._pid:
            with suppress(ClientClosedError):  # The lease expires.
                await self.runner.run_in_background(self.keeper.release, RELEASE_WAIT_S + STALL_GRACE_S)
        for finalizer in self._finalizers:  # Python discards a `KeyboardInterrupt` that occurs while a finalizer runs.
            finalizer.detach()

    def release_with(self, owner: object | None, condition: Callable[[], bool] = lambda: True) -> None:
        """Release the lease when `owner`, if any, is freed, provided that `condition` is true by then."""
        if owner is not None:
            finalizer = weakref.finalize(owner, lambda: self.abandon() if condition() else None)
            finalizer.atexit = False  # Other threads may still be relying on the lease.
            self._finalizers.append(finalizer)

    def abandon(self) -> None:
        """Release the lease in the background, unless that has been done."""
        keeper = self.keeper
        is_unexpected = keeper.is_acquired and not keeper.is_released

        def release(executor: BackgroundExecutor, notify: Callable[[], object]) -> None:
            if is_unexpected:
                _log.warning("%s is released, because its `with` statement was abandoned", keeper.describe())
            self.lost.set()
            keeper.release(executor, notify)

        keeper.is_released = True
        if os.getpid() == self._pid and not keeper.has_started_release:
            self.runner.post(release)

    def _on_lost(self) -> bool:
        self.lost.set()
        repeats = next(self._reports)
        if not repeats:
            return self.scope.cancel()
        # Cleanup that raises an error turns each cancellation into a failed job, which a loop logs. Only a cancellation
        # between two jobs stops that, and one at a random time misses a short pause. A loop without a pause starts a
        # job for each cancellation, so the series become rarer.
        return self.scope.force(FORCED_AWAITS if repeats.bit_count() == 1 else 1)


class LossEvent(threading.Event):
    """An event that counts as set as soon as its lease is not held, even if no thread has set it.

    It does not use the mutex of its base class. A `KeyboardInterrupt` can leave that locked, and the background thread
    would then block forever when it sets the event.
    """

    def __init__(self, hold: Hold[Any]) -> None:
        super().__init__()
        self._hold = hold
        self._was_set = False
        self._gate = threading.Lock()  # It is locked until the event is set, and only shortens the waits.
        self._gate.acquire()

    def is_set(self) -> bool:
        return self._was_set or not self._hold.is_held

    def set(self) -> None:
        self._was_set = True
        with suppress(RuntimeError):  # It has been set before.
            self._gate.release()

    def wait(self, timeout: float | None = None) -> bool:
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        while not self.is_set():
            remaining_s = deadline - time.monotonic()
            if remaining_s <= 0:
                return False
            time_to_loss_s = max(self._hold.keeper.get_time_to_age(LOSS_AGE), 0)
            if self._gate.acquire(timeout=min(remaining_s, time_to_loss_s, CLOCK_CHECK_INTERVAL_S)):
                self.set()  # This wakes the next waiter.
        return True
