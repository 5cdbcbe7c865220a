"""The background work of one lease or lock. It performs no I/O, and runs on an executor's thread.

A node starts a lease's timer when it applies a renewal, which is after the client sent it. A holder that counts from
the time of sending therefore gives up before any node can expire the lease [Gray and Cheriton, Leases, 5].

A lock is a queue of keys NAME/LEASE, ordered by their create revisions, as in etcd's `concurrency.Mutex`. Each waiter
watches only its predecessor [ZooKeeper, 2.4]. Each attempt has its own lease, so revoking that both removes the key and
invalidates a put that is still in transit.
"""

from collections.abc import Callable, Coroutine
from typing import Any, Final

from paxos_twisted.apps.etcd import operations as ops
from paxos_twisted_client.core.connection import NS_PER_S
from paxos_twisted_client.core.executor import OperationCall, RequestExecutor, WatchCall
from paxos_twisted_client.core.incarnation import describe_recovery
from paxos_twisted_client.core.tasks import Task, perform
from paxos_twisted_client.etcd.requests import RETRY_DELAY_S, execute_until_done, make_range, sleep, wait_for_changes
from paxos_twisted_client.exceptions import (
    ClusterRecoveredError,
    KeyExistsError,
    LeaseLostError,
    LockTimeoutError,
    PaxosError,
    RejectedError,
    make_rejection,
)

RENEWAL_AGE: Final = 0.25
"""The age at which a lease is renewed. An age is the fraction of the TTL since the last confirmed renewal was sent."""

ENTRY_AGE_MAX: Final = 0.5
"""The age above which a lease must be renewed before its block starts."""

LOSS_AGE: Final = 0.8
"""The age at which a holder gives up. The remainder allows for clock drift, and for the block to stop."""

ENTRY_RENEWALS_MAX: Final = 3
"""Number of late renewals after which the first waiter leaves its place to a client with a better connection."""

RELEASE_WAIT_S: Final = 2.0
"""Time after which a release continues in the background."""

RELEASE_CHECKS: Final = 40
"""Number of times that a release checks whether to stop waiting early."""

FALLBACK_POLL_S: Final = 1.0
"""Interval at which the queue is read if it cannot be watched."""

MONITOR_DELAY_S: Final = 0.1
"""Time after which a holder starts to watch its own key, which saves the work for brief holds."""


class LeaseKeeper:
    """The acquisition, renewal and release of a lease. `acquire` and `release` are background jobs.

    Args:
        ttl: The lease's TTL in seconds.
        timeout_s: The time limit for acquiring: 0 for that of a request, or None for no limit.
    """

    _executor: RequestExecutor

    def __init__(self, ttl: int, timeout_s: float | None) -> None:
        self.ttl = ttl
        self.lease_id = 0
        self.is_acquired = False
        self.error: Exception | None = None
        """The reason that acquiring failed, or that the lease is no longer held."""
        self.on_lost: Callable[[], object] = lambda: None
        self._timeout_s = timeout_s
        self._notify: Callable[[], object] | None = None
        self._renewed_ns: int | None = None  # None until the grant is confirmed.
        self._incarnation = ""
        self._tasks: list[Task] = []  # The tasks that belong to the current lease.
        self._timer: Task | None = None

    def find_loss(self) -> Exception | None:
        """Return the reason that an acquired lease cannot be relied on, if any. Any thread may call this."""
        if self.error is None and self._get_time_to_age(LOSS_AGE) <= 0:
            return LeaseLostError(f"no renewal was confirmed within {LOSS_AGE * self.ttl:g} s")
        return self.error

    def acquire(self, executor: RequestExecutor, notify: Callable[[], object]) -> None:
        """Start to acquire, and call `notify` once `is_acquired` or `error` is set."""
        self._executor, self._notify = executor, notify
        if self._timeout_s is not None:
            self._timer = Task(
                executor, self._time_out(self._timeout_s or executor.pool.timeouts.request_s), self._fail
            )
            self._timer.resume()
        self._spawn(self._run())

    def release(self, executor: RequestExecutor, notify: Callable[[], object]) -> None:
        """Stop and revoke the lease. Call `notify` when that is done, or after `RELEASE_WAIT_S`."""
        self._executor, self._notify = executor, None
        self.error = self.error or LeaseLostError("its block has ended")
        self._resume_caller()
        self._notify = notify
        self._timer = Task(executor, self._stop_waiting(), lambda _: self._resume_caller())
        self._timer.resume()
        executor.lost_leases.discard(self.lease_id)
        self._abandon_lease(self._resume_caller)

    # Tasks

    async def _run(self) -> None:
        pool = self._executor.pool
        self.lease_id = pool.rng.randrange(1, 2**63)
        try:
            grant = await execute_until_done(perform, ops.LeaseGrant(self.lease_id, self.ttl))
        except KeyExistsError:
            raise LeaseLostError("the reply to the grant was lost") from None
        self._renewed_ns, self._incarnation = grant.started_ns, pool.incarnations.latest
        self._spawn(self._keep_alive())
        await self._wait_for_turn()
        await self._ensure_fresh()
        self.is_acquired = True
        self._spawn(self._enforce_deadline())
        self._resume_caller()
        await self._monitor()

    async def _wait_for_turn(self) -> None:
        """Wait for whatever else the block needs."""

    async def _monitor(self) -> None:
        """Raise `LeaseLostError` if the outcome of `_wait_for_turn` is undone."""

    async def _ensure_fresh(self) -> None:
        for _ in range(ENTRY_RENEWALS_MAX):
            if self._get_time_to_age(ENTRY_AGE_MAX) > 0:
                return
            await self._renew()
        raise LeaseLostError("renewals take too long")

    async def _keep_alive(self) -> None:
        while True:
            await sleep(perform, self._get_time_to_age(RENEWAL_AGE))
            await self._renew()

    async def _renew(self) -> None:
        call = await self._execute(ops.LeaseKeepAlive(self.lease_id))
        if not call.result.ttl:
            raise LeaseLostError("the lease has expired or was revoked")
        if self.is_acquired and (loss := self.find_loss()):  # The program may have seen the loss, so it is final.
            raise loss
        self._renewed_ns = max(self._renewed_ns or 0, call.started_ns)

    async def _enforce_deadline(self) -> None:
        while (loss := self.find_loss()) is None:
            await sleep(perform, self._get_time_to_age(LOSS_AGE))
        raise loss

    async def _time_out(self, timeout_s: float) -> None:
        await sleep(perform, timeout_s)
        cause = self._executor.pool.last_error
        raise self._make_timeout_error(f"was not acquired within {timeout_s:g} s" + (cause and f" ({cause})"))

    async def _stop_waiting(self) -> None:
        for _ in range(RELEASE_CHECKS):
            if self._executor.lost_leases:  # An enclosing block may have to stop before its lease expires.
                break
            await sleep(perform, RELEASE_WAIT_S / RELEASE_CHECKS)
        self._resume_caller()

    # Internals

    def _make_timeout_error(self, text: str) -> PaxosError:
        return make_rejection("timeout", f"the lease {text}")

    async def _execute(self, op: ops.EtcdOp) -> OperationCall:
        call = await execute_until_done(perform, op)
        if (incarnations := self._executor.pool.incarnations).is_outdated(self._incarnation):
            raise ClusterRecoveredError(describe_recovery(incarnations.latest))
        return call

    def _get_time_to_age(self, age: float) -> float:
        assert self._renewed_ns is not None
        return age * self.ttl - (self._executor.pool.now_ns() - self._renewed_ns) / NS_PER_S

    def _spawn(self, work: Coroutine[Any, None, None]) -> None:
        self._tasks.append(task := Task(self._executor, work, self._fail))
        task.resume()

    def _fail(self, error: Exception) -> None:
        if not self.is_acquired and isinstance(error, LeaseLostError | ClusterRecoveredError):
            self._abandon_lease(lambda: None)  # Nothing relies on this lease yet, so start over.
            self._renewed_ns = None
            self._spawn(self._run())
            return
        self.error = error
        self._cancel_tasks()  # The lease is not revoked yet, because the block is still running.
        self._resume_caller()
        if self.is_acquired:  # The block may be on the stack, for example if it closes the client.
            was_removed = isinstance(error, LeaseLostError) and self._get_time_to_age(LOSS_AGE) > 0
            if not was_removed:  # After a third party's removal, there is no expiry to stay ahead of.
                self._executor.lost_leases.add(self.lease_id)
            self._executor.pool.call_later(0, self._report_loss)

    def _report_loss(self) -> None:
        self.on_lost()

    def _cancel_tasks(self) -> None:
        while self._tasks:
            self._tasks.pop().cancel()

    def _abandon_lease(self, on_done: Callable[[], object]) -> None:
        async def revoke(op: ops.LeaseRevoke) -> None:
            if self._renewed_ns is None:  # It has no keys, and retries could pile up during an outage.
                on_done()
                await perform(OperationCall(op))
            else:
                await execute_until_done(perform, op)
                on_done()

        self._cancel_tasks()
        Task(self._executor, revoke(ops.LeaseRevoke(self.lease_id)), lambda _: on_done()).resume()

    def _resume_caller(self) -> None:
        notify, self._notify = self._notify, None
        if self._timer is not None:
            self._timer.cancel()
        if notify is not None:
            notify()


class LockKeeper(LeaseKeeper):
    """A lease whose key waits in the queue of a lock. With a timeout of 0, it does not wait for other clients."""

    def __init__(self, name: str, value: bytes, ttl: int, timeout_s: float | None) -> None:
        super().__init__(ttl, timeout_s)
        self.name = name
        self.key = b""
        self.token = 0
        """The create revision of `key`."""
        self._value = value
        self._queue = make_range(name + "/")
        self._revision = 0  # The revision at which the queue was last read.

    @property
    def is_queued(self) -> ops.Compare:
        """The condition that the key has not been deleted since it was created."""
        return ops.Compare(self.key, target=ops.CompareTarget.CREATE, number=self.token)

    async def _wait_for_turn(self) -> None:
        predecessor = await self._enqueue()
        while predecessor is not None:
            if self._timeout_s == 0:
                raise self._make_timeout_error("is taken")
            await self._wait_for_change(predecessor)
            predecessor = await self._find_predecessor()  # A waiter may have left, rather than the holder.

    async def _monitor(self) -> None:
        await sleep(perform, MONITOR_DELAY_S)
        while True:
            await self._wait_for_change(self.key)
            await self._find_predecessor()

    async def _enqueue(self) -> bytes | None:
        """Create the key, unless a call whose reply was lost has done so, and return the key before it."""
        self.key = b"%s%x" % (self._queue[0], self.lease_id)
        is_absent = ops.Compare(self.key, target=ops.CompareTarget.CREATE)
        create = self._read_newest(), ops.Put(self.key, self._value, self.lease_id)
        result = (await self._execute(ops.Txn((is_absent,), create, (ops.Range(self.key, keys_only=True),)))).result
        self._revision, kvs = result.revision, result.responses[0].kvs
        self.token = result.revision if result.succeeded else kvs[0].create_revision
        return (kvs[0].key if kvs else None) if result.succeeded else await self._find_predecessor()

    async def _find_predecessor(self) -> bytes | None:
        """Return the key before this one, or raise `LeaseLostError` if this one was deleted."""
        op = ops.ReadTxn((self.is_queued,), (self._read_newest(self.token - 1),))
        while (result := (await self._execute(op)).result).revision < self._revision:  # `max_staleness` allows this.
            await sleep(perform, RETRY_DELAY_S)
        if not result.succeeded:
            raise LeaseLostError("its key was deleted")
        self._revision, kvs = result.revision, result.responses[0].kvs
        return kvs[0].key if kvs else None

    async def _wait_for_change(self, key: bytes) -> None:
        try:
            await wait_for_changes(perform, WatchCall(key, b"", (self._revision + 1, 0), self._incarnation))
        except RejectedError as error:
            if error.reason == "limit":  # Other clients have taken all of the node's watchers.
                await sleep(perform, FALLBACK_POLL_S)
            elif error.reason != "compacted":
                raise

    def _read_newest(self, max_revision: int = 0) -> ops.Range:
        order, target = ops.SortOrder.DESCEND, ops.SortTarget.CREATE
        return ops.Range(*self._queue, 1, 0, order, target, keys_only=True, max_create_revision=max_revision)

    def _make_timeout_error(self, text: str) -> PaxosError:
        return LockTimeoutError("timeout", f"{self.name!r} {text}")
