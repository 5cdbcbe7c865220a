"""The background work of one lease. It performs no I/O, and runs on an executor's thread.

A node starts a lease's timer when it applies a renewal, which is after the client sent it. A holder that counts from
the time of sending therefore gives up before any node can expire the lease [Gray and Cheriton, Leases, 5].

The *age* of a lease is the fraction of its TTL that has passed since the last confirmed renewal was sent:

    0.25   The lease is renewed.
    0.8    The lease counts as lost. An asynchronous block is canceled once, so that it can clean up.
    1.0    The lease can expire. A block that is still running is canceled again and again.

If the cluster reports that the lease or its key is gone, the age jumps to 0.8, because a successor may have started.

Loss is a state, which any thread can derive from the clock with `find_failure`. The tasks in this module only make the
news travel faster, so a holder learns of a loss even if they are stuck.

A keeper serves one attempt, and its flags are only ever set:

    waiting  --is_acquired-->  held  --error-->  lost
       |                        |                 |
       +--error-->  failed      |                 |
                      |         |                 |
                      +---------+-----------------+--is_released-->  ending  --has_started_release-->  ended

The program's thread sets `is_released` and `is_canceled`, and then posts the matching job.
"""

import logging
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Final

from paxos_twisted.apps.etcd import operations as ops
from paxos_twisted_client.core.connection import NS_PER_S
from paxos_twisted_client.core.executor import OperationCall
from paxos_twisted_client.core.incarnation import describe_recovery
from paxos_twisted_client.core.interfaces import Timer
from paxos_twisted_client.core.tasks import BackgroundExecutor, Task, perform
from paxos_twisted_client.etcd.requests import execute_until_done, sleep
from paxos_twisted_client.exceptions import (
    ClusterRecoveredError,
    KeyExistsError,
    LeaseLostError,
    PaxosError,
    make_closed_error,
    make_rejection,
)

RENEWAL_AGE: Final = 0.25

ENTRY_AGE_MAX: Final = 0.5
"""The age above which a lease must be renewed before its block starts."""

LOSS_AGE: Final = 0.8
"""The age at which a holder gives up. The remainder allows for clock drift, and for the block to stop."""

EXPIRY_AGE: Final = 1.0

CLOCK_CHECK_INTERVAL_S: Final = 0.5
"""Maximum time for which anything sleeps before it reads the lease's clock again. Timers stop during a suspend."""

CANCEL_INTERVAL_S: Final = 0.1
"""Interval at which a block is canceled once its lease can have expired."""

ENTRY_RENEWALS_MAX: Final = 3
"""Number of late renewals after which the first waiter leaves its place to a client with a better connection."""

RELEASE_WAIT_S: Final = 2.0
"""Time after which a release continues in the background."""

RELEASE_CHECKS: Final = 40
"""Number of times that a release checks whether to stop waiting early."""

_log = logging.getLogger(__name__)


class LeaseKeeper:
    """The acquisition, renewal and release of a lease. `acquire`, `cancel` and `release` are background jobs.

    Args:
        ttl: The lease's TTL in seconds.
        timeout_s: The time limit for acquiring, or None.
    """

    _executor: BackgroundExecutor

    def __init__(self, ttl: int, timeout_s: float | None) -> None:
        self.ttl = ttl
        self.timeout_s = timeout_s
        self.lease_id = 0
        self.is_acquired = False
        self.error: Exception | None = None
        """The reason that acquiring failed, or that the lease was lost."""
        self.is_block = False
        """Whether the lease belongs to a `with` statement, which will release it soon after a loss."""
        self.is_canceled = False
        """Whether the program wants to stop waiting. It sets this before it posts `cancel`."""
        self.is_released = False
        """Whether the program is done with the lease. It sets this before it posts `release`.

        A signal can come between those two steps, so the keeper also releases the lease when it finds this flag.
        """
        self.has_started_release = False
        self.on_lost: Callable[[], bool] = lambda: False
        """Tells the program of a loss, and returns whether there is a block that has to be told again."""
        self._notify: Callable[[], object] | None = None
        self._renewed_ns: int | None = None  # None until the grant is confirmed.
        self._incarnation = ""
        self._tasks: list[Task] = []  # The tasks that belong to the current lease.
        self._caller_timer: Task | None = None
        self._loss_timer: Timer | None = None

    # Called by any thread

    def describe(self) -> str:
        """Return the subject of messages."""
        return f"lease {self.lease_id:x}" if self.lease_id else "the lease"

    def find_failure(self) -> Exception | None:
        """Return the reason that acquiring has failed or that the lease is lost, if any."""
        if self.error is None and self.is_acquired and self.get_time_to_age(LOSS_AGE) <= 0:
            # Recording it makes the loss final, even if a renewal is confirmed a moment later.
            self.error = LeaseLostError(f"no renewal was confirmed within {LOSS_AGE * self.ttl:g} s")
        return self.error

    def get_time_to_age(self, age: float) -> float:
        """Return the seconds until the lease reaches an age. That is negative afterward, and 0 without a lease."""
        renewed_ns = self._renewed_ns
        if renewed_ns is None:
            return 0
        return age * self.ttl - (self._executor.pool.lease_clock_ns() - renewed_ns) / NS_PER_S

    # Background jobs

    def acquire(self, executor: BackgroundExecutor, notify: Callable[[], object]) -> None:
        """Start to acquire, and call `notify` once `is_acquired` or `error` is set."""
        self._executor = executor
        self._notify = notify
        if executor.is_closing:
            self._fail(make_closed_error())
        elif self.is_canceled:
            self._fail(self._make_canceled_error())
        else:
            executor.keep_open(self, self._on_closing)
            if self.timeout_s is not None:
                self._caller_timer = Task(executor, self._time_out(self.timeout_s), self._fail)
                self._caller_timer.resume()
            self._spawn(self._run())

    def cancel(self, _: BackgroundExecutor, notify: Callable[[], object]) -> None:
        """Make `acquire` fail, if it is in progress."""
        if self._notify is not None and not self.is_acquired and not self.has_started_release:
            self._fail(self._make_canceled_error())
        notify()

    def release(self, executor: BackgroundExecutor, notify: Callable[[], object]) -> None:
        """Stop and revoke the lease. Call `notify` when that is done, or after `RELEASE_WAIT_S`."""
        self._executor = executor
        self._resume_caller()
        self._notify = notify
        if self.has_started_release:
            self._resume_caller()
            return
        self.has_started_release = True
        if self._loss_timer is not None:
            self._loss_timer.cancel()
        self._caller_timer = Task(executor, self._stop_waiting(), lambda _: self._resume_caller())
        self._caller_timer.resume()
        executor.lost_leases.discard(self.lease_id)
        self._abandon_lease(self._resume_caller)
        executor.let_close(self)

    # Tasks

    async def _run(self) -> None:
        pool = self._executor.pool
        await self._prepare()
        self.lease_id = pool.rng.randrange(1, 2**63)
        sent_ns = pool.lease_clock_ns()
        try:
            await execute_until_done(perform, ops.LeaseGrant(self.lease_id, self.ttl))
        except KeyExistsError:
            raise LeaseLostError("the reply to the grant was lost") from None
        self._renewed_ns = sent_ns
        self._incarnation = pool.incarnations.latest
        self._spawn(self._keep_alive())
        await self._wait_for_turn()
        await self._ensure_fresh()
        self.is_acquired = True
        self._spawn(self._enforce_deadline())
        self._resume_caller()
        await self._monitor()

    async def _prepare(self) -> None:
        """Raise an error if acquiring is bound to fail, which saves the writes for a lease."""

    async def _wait_for_turn(self) -> None:
        """Wait for whatever else the block needs."""

    async def _monitor(self) -> None:
        """Raise `LeaseLostError` if the outcome of `_wait_for_turn` is undone."""

    async def _settle(self) -> None:
        """Do whatever must precede the release."""

    async def _ensure_fresh(self) -> None:
        for _ in range(ENTRY_RENEWALS_MAX):
            if self.get_time_to_age(ENTRY_AGE_MAX) > 0:
                return
            await self._renew()
        raise LeaseLostError("renewals take too long")

    async def _keep_alive(self) -> None:
        while not self.is_released:
            remaining_s = self.get_time_to_age(RENEWAL_AGE)
            if remaining_s > 0:
                await sleep(perform, min(remaining_s, CLOCK_CHECK_INTERVAL_S))
            else:
                await self._renew()
        # The job is normally on its way, and its caller waits for it. This is for one that a signal has prevented.
        await sleep(perform, CLOCK_CHECK_INTERVAL_S)
        self.release(self._executor, lambda: None)

    async def _renew(self) -> None:
        sent_ns = self._executor.pool.lease_clock_ns()
        call = await self._execute(ops.LeaseKeepAlive(self.lease_id))
        if not call.result.ttl:
            raise LeaseLostError("the lease has expired or was revoked")
        if failure := self.find_failure():  # The confirmation has come too late.
            raise failure
        self._renewed_ns = max(self._renewed_ns or 0, sent_ns)

    async def _enforce_deadline(self) -> None:
        while (failure := self.find_failure()) is None:
            await sleep(perform, min(self.get_time_to_age(LOSS_AGE), CLOCK_CHECK_INTERVAL_S))
        raise failure

    async def _time_out(self, timeout_s: float) -> None:
        await sleep(perform, timeout_s)
        raise self._make_timeout_error(timeout_s)

    async def _stop_waiting(self) -> None:
        for _ in range(RELEASE_CHECKS):
            if self._executor.lost_leases:  # An enclosing block may have to stop before its lease expires.
                break
            await sleep(perform, RELEASE_WAIT_S / RELEASE_CHECKS)
        self._resume_caller()

    # Internals

    def _make_timeout_error(self, timeout_s: float) -> PaxosError:
        cause = self._executor.pool.last_error or "the cluster has not answered"
        return make_rejection("timeout", f"{self.describe()} was not acquired within {timeout_s:g} s ({cause})")

    def _make_canceled_error(self) -> PaxosError:
        return make_rejection("canceled", f"the wait for {self.describe()} was canceled")

    async def _execute(self, op: ops.EtcdOp) -> OperationCall:
        call = await execute_until_done(perform, op)
        if (incarnations := self._executor.pool.incarnations).is_outdated(self._incarnation):
            raise ClusterRecoveredError(describe_recovery(incarnations.latest))
        return call

    def _spawn(self, work: Coroutine[Any, None, None]) -> Task:
        task = Task(self._executor, work, self._fail)
        self._tasks.append(task)
        task.resume()
        return task

    def _on_closing(self) -> None:
        # A waiter or a block ends now, and needs the connection to revoke its lease. Nothing ends any other holder.
        if self.is_acquired and not self.is_block:
            self._executor.let_close(self)
        if self._tasks:
            self._fail(make_closed_error())

    def _fail(self, error: Exception) -> None:
        if not self.is_acquired and isinstance(error, LeaseLostError | ClusterRecoveredError):
            self._start_over()
            return
        self.error = self.error or error
        self._cancel_tasks()  # The lease is not revoked yet, because the block is still running.
        self._resume_caller()
        if self.is_acquired and not self.is_released:
            _log.warning("%s was lost: %s", self.describe(), self.error)
            was_removed = isinstance(error, LeaseLostError) and self.get_time_to_age(LOSS_AGE) > 0
            if was_removed:
                self._renewed_ns = self._executor.pool.lease_clock_ns() - int(LOSS_AGE * self.ttl * NS_PER_S)
            elif self.is_block:  # After a removal, there is no expiry to stay ahead of.
                self._executor.lost_leases.add(self.lease_id)
            # The block may be on the stack, for example if it closes the client, so it cannot be canceled from here.
            self._loss_timer = self._executor.pool.call_later(0, self._report_loss)

    def _start_over(self) -> None:
        """Replace a lease that has ended while the program was waiting. Nothing relies on it yet."""
        self._abandon_lease(lambda: None)
        self.lease_id = 0
        self._renewed_ns = None
        self._incarnation = ""
        self._spawn(self._run())

    def _report_loss(self) -> None:
        self._loss_timer = None
        # One cancellation is not enough. `asyncio.wait_for` can discard it, and so can ordinary error handling.
        if not self.is_released and self.on_lost() and not self.is_released:
            self._loss_timer = self._executor.pool.call_later(CANCEL_INTERVAL_S, self._report_expiry)

    def _report_expiry(self) -> None:
        remaining_s = self.get_time_to_age(EXPIRY_AGE)
        if remaining_s > 0:
            delay_s = min(remaining_s, CLOCK_CHECK_INTERVAL_S)
            self._loss_timer = self._executor.pool.call_later(max(delay_s, 0.001), self._report_expiry)
        else:
            self._report_loss()

    def _cancel_tasks(self) -> None:
        while self._tasks:
            self._tasks.pop().cancel()

    def _abandon_lease(self, on_done: Callable[[], object]) -> None:
        """Stop renewing the current lease, and revoke it."""
        executor = self._executor
        op = ops.LeaseRevoke(self.lease_id)

        async def revoke() -> None:
            if self.has_started_release:
                with suppress(PaxosError):  # The lease must end in any case.
                    await self._settle()
            await execute_until_done(perform, op)
            finish()

        async def revoke_unconfirmed() -> None:
            await perform(OperationCall(op))

        def finish(_: object = None) -> None:
            on_done()
            executor.let_close(op)

        self._cancel_tasks()
        if self._renewed_ns is not None:
            executor.keep_open(op, lambda: None)
            Task(executor, revoke(), finish).resume()
            return
        on_done()
        if self.lease_id:  # It has no keys, so one attempt is enough. Retries could pile up during an outage.
            Task(executor, revoke_unconfirmed(), lambda _: None).resume()

    def _resume_caller(self) -> None:
        notify, self._notify = self._notify, None
        if self._caller_timer is not None:
            self._caller_timer.cancel()
        if notify is not None:
            notify()
