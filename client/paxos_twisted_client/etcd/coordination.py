"""Leases and locks as the program sees them: a context manager, and the object that it yields."""

import math
import os
import socket
import threading
import weakref
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import lru_cache, partial
from itertools import takewhile
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

from paxos_twisted.apps.etcd.limits import LEASE_TTL_MAX_S, LEASE_TTL_MIN_S
from paxos_twisted.apps.etcd.locks import describe_contender
from paxos_twisted_client.adapters.blocking import BlockingRunner
from paxos_twisted_client.etcd.cancellation import KeepCancellation, register_block, restore_cancellation
from paxos_twisted_client.etcd.hold import Hold
from paxos_twisted_client.etcd.keeper import EXPIRY_AGE, LeaseKeeper
from paxos_twisted_client.etcd.periods import PeriodKeeper, PeriodTakenError, read_wall_clock_ms
from paxos_twisted_client.etcd.queue import Execute, LockKeeper, list_contenders
from paxos_twisted_client.etcd.requests import decode_key, encode_key
from paxos_twisted_client.exceptions import LeaseLostError, LockLostError, LockTimeoutError
from paxos_twisted_client.kv import to_bytes
from paxos_twisted_client.runners import AnyRunner, runner_method

ONCE_TIMEOUT_MIN_S: Final = 2.0
"""The shortest wait of `once`. A host that has just taken the lock needs a moment to record the period."""


class Lease:
    """A lease that is renewed in the background. Its keys are deleted when it ends."""

    _error_type = LeaseLostError

    def __init__(self, hold: Hold[Any]) -> None:
        self._hold = hold
        self._entry = KeepCancellation(hold.runner)  # A whole block can be part of the cleanup after a cancellation.

    @property
    def id(self) -> int:
        """The lease's ID."""
        return self._hold.keeper.lease_id

    @property
    def is_held(self) -> bool:
        """Whether it can still be relied on, according to the local clock. A loss is permanent."""
        return self._hold.is_held

    @property
    def lost(self) -> threading.Event:
        """An event for blocking code, which is set once `is_held` is false."""
        return self._hold.lost

    @property
    def expires_in(self) -> float:
        """The seconds until the cluster can expire the lease. After a loss, this is the time that remains to stop."""
        return max(self._hold.keeper.get_time_to_age(EXPIRY_AGE), 0)

    def check(self) -> None:
        """Check `is_held`.

        Raises:
            LeaseLostError: It is false. For a lock, this is a `LockLostError`.
            RuntimeError: The asyncio task that entered the block has ended before it.
        """
        with KeepCancellation(self._hold.runner):
            self._raise_if_ended(self._hold.find_ending())

    def _raise_if_ended(self, cause: Exception | None) -> None:
        if self._hold.scope.misuse:
            raise RuntimeError(self._hold.scope.misuse)
        if cause is not None:
            raise self._error_type(f"{self._hold.keeper.describe()} is not held: {cause}") from cause


class LeasedKey(str):
    """The key of a lock. A put keeps its lease, because a key without one would block the queue forever."""

    lease_id = 0


class Lock(Lease):
    """A lock or a leadership that has been acquired. It is also a lease, to which other keys can be attached."""

    _error_type = LockLostError

    @property
    def token(self) -> int:
        """The fencing token, which is higher than those of all earlier holders. It is the create revision of `key`."""
        return cast(LockKeeper, self._hold.keeper).token

    @property
    def key(self) -> str:
        """The key that represents this holder. A leader can `put` it to announce another value."""
        key = LeasedKey(decode_key(cast(LockKeeper, self._hold.keeper).key))
        key.lease_id = self.id
        return key


class Run(Lock):
    """The lock of a job that runs once per period."""

    @property
    def period(self) -> datetime:
        """The start of the period to which this run belongs, in UTC."""
        return datetime.fromtimestamp(cast(PeriodKeeper, self._hold.keeper).period_start_ms / 1000, UTC)


class _ExitMethod(NamedTuple):
    """What `__enter__` needs to know about a bound `__exit__`, without keeping it alive."""

    thread: int
    get: Callable[[], object]
    was_called: Callable[[], bool]


class _TrackedExit:
    """A descriptor for `__exit__`, which makes sure that a call of it releases the lease.

    An exception from a signal handler, such as `KeyboardInterrupt`, can come before the first line of `__exit__`, where
    no `try` can catch it. The lease would then be renewed forever. However, a `with` statement looks up `__exit__`
    before it calls `__enter__`, and drops it when it ends in any way. A finalizer on that object can release the lease.

    An `ExitStack` that is never closed also drops the method, while the program may still use the lease. The finalizer
    must therefore know whether the method was called. An empty `lru_cache` counts calls in C, where no handler runs.
    """

    def __init__(self, method: Callable[..., None]) -> None:
        self._method = method

    def __get__(self, acquisition: Acquisition[Any, Any] | None, owner: object = None) -> Callable[..., None]:
        if acquisition is None:
            return self._method
        counted = lru_cache(maxsize=0)(self._method)
        bound = partial(counted, acquisition)  # A traceback can keep a frame alive, but this has none.
        acquisition._latest_exit = _ExitMethod(
            threading.get_ident(), weakref.ref(bound), lambda: counted.cache_info().misses > 0
        )
        return bound


class Acquisition[Runner: AnyRunner, LeaseT: Lease | None]:
    """A context manager that holds a lease, a lock or a leadership for one block at a time.

    Use `with` for a blocking client, and otherwise `async with`. After a loss, an asynchronous block is canceled, and
    blocking code must check `Lease.lost`. Either kind of block then raises `LeaseLostError` or `LockLostError`.
    """

    def __init__(self, runner: Runner, lease_type: type[Lease], create_keeper: Callable[[], LeaseKeeper]) -> None:
        self.runner: Runner = runner
        self._lease_type = lease_type
        self._create_keeper = create_keeper
        self._lease: Lease | None = None  # That of the latest attempt.
        self._attempts: list[Hold[Any]] = []  # That attempt, and any that are about to replace it.
        self._latest_exit: _ExitMethod | None = None

    def __enter__(self: Acquisition[BlockingRunner, LeaseT]) -> LeaseT:
        if not isinstance(self.runner, BlockingRunner):
            raise TypeError("this client is asynchronous; use `async with`")
        lease = self._create_lease(self._create_keeper())
        hold = lease._hold
        hold.release_with(lease)
        method = self._latest_exit
        if method is not None and method.thread == threading.get_ident():
            hold.release_with(method.get(), method.was_called)
        try:
            return self.runner.run(self._enter(lease))
        except BaseException:  # An interruption can come after `_enter` has succeeded.
            hold.abandon()
            raise

    def __exit__(
        self: Acquisition[BlockingRunner, LeaseT], kind: object, error: BaseException | None, _: object
    ) -> None:
        self.runner.run(self.__aexit__(kind, error, None))

    if not TYPE_CHECKING:
        __exit__ = _TrackedExit(__exit__)

    async def __aenter__(self) -> LeaseT:
        if issubclass(type(self.runner), BlockingRunner):
            raise TypeError("this client is blocking; use `with`, or open the client with `async with`")
        return await self._enter(self._create_lease(self._create_keeper()))

    async def __aexit__(self, kind: object, error: BaseException | None, _: object) -> None:
        lease = self._lease
        assert lease is not None
        hold = lease._hold
        was_released, hold.keeper.is_released = hold.keeper.is_released, True
        try:
            was_canceled_by_loss = hold.scope.exit(error)
            if was_canceled_by_loss or (error is None and not was_released):
                with lease._entry:
                    lease._raise_if_ended(hold.find_failure())
            restore_cancellation(self.runner, error)
        finally:
            await hold.release()

    def _create_lease(self, keeper: LeaseKeeper) -> Lease:
        return self._lease_type(Hold(self.runner, keeper))

    async def _enter(self, lease: Lease) -> LeaseT:
        lease._hold.keeper.is_block = True
        with lease._entry:
            await self._acquire(lease)
        register_block(lease._hold)
        return cast(LeaseT, lease)

    async def _acquire(self, lease: Lease) -> None:
        hold = lease._hold
        try:
            await self._replace_lease(lease)
            await hold.acquire()
            if hold.keeper.is_block:
                hold.scope = self.runner.open_scope()
            lease.check()
        except BaseException:
            hold.scope.exit(None)
            await hold.release()
            raise

    async def _replace_lease(self, lease: Lease) -> None:
        """Make an attempt the current one, unless the previous one is still in progress."""
        # Of two threads, the one that appends first wins. A mutex could stay locked after a `KeyboardInterrupt`.
        self._attempts.append(lease._hold)
        for previous in takewhile(lambda hold: hold is not lease._hold, self._attempts.copy()):
            if previous.is_in_use:
                self._attempts.remove(lease._hold)
                raise RuntimeError("this object is in use; it is not reentrant, and each contender needs its own")
            previous.scope.exit(None)  # Its block is still open if that has called `release`.
            if not previous.keeper.has_started_release:
                await previous.release()
            with suppress(ValueError):
                self._attempts.remove(previous)
        self._lease = lease


class LockOptions(NamedTuple):
    """The arguments of a lock. Create them with `check_lock_options`."""

    name: str
    value: bytes | None
    """The value of the key, or None for the host and the process."""
    ttl: int
    timeout_s: float | None
    request_timeout_s: float

    def create_keeper(self, keeper_type: Callable[..., LockKeeper] = LockKeeper) -> LockKeeper:
        """Create the keeper for one attempt. With a timeout of 0, it waits for the cluster, but not for the lock."""
        value = f"{socket.gethostname()}:{os.getpid()}".encode() if self.value is None else self.value
        may_wait = self.timeout_s != 0
        timeout_s = self.timeout_s if may_wait else self.request_timeout_s
        return keeper_type(self.name, value, self.ttl, timeout_s, may_wait=may_wait)


class Mutex[Runner: AnyRunner](Acquisition[Runner, Lock], Lock):
    """A lock, for a `with` statement or for `acquire` and `release`. Create one with `EtcdClient.lock`.

    Its attributes, such as `token` and `lost`, are those of the latest acquisition. It can be the `guard` of a write.
    """

    def __init__(self, runner: Runner, options: LockOptions, execute: Execute) -> None:
        super().__init__(cast(Any, runner), Lock, options.create_keeper)
        self._options = options
        self._execute = execute

    @property
    def _hold(self) -> Hold[Any]:  # type: ignore[override]
        return Hold(self.runner, self._create_keeper()) if self._lease is None else self._lease._hold

    @runner_method
    async def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        """Acquire the lock, and keep it until `release` is called, even if the program drops this object.

        There is no block to cancel after a loss, so check `lost`, and guard the writes. In return, another task or
        thread may release it.

        Args:
            blocking: Whether to wait if the lock is taken. False is the same as a timeout of 0.
            timeout: The maximum wait in seconds. The default is the one that was passed to `EtcdClient.lock`.

        Returns:
            True, or False if the lock is taken.

        Raises:
            UnavailableError: The cluster has not answered in time, so the lock may well be free.
            LockCanceledError: `cancel` was called.
            RuntimeError: This object holds or awaits the lock already.
        """
        check_timeout(timeout)
        timeout_s = self._options.timeout_s if timeout is None else timeout
        keeper = self._options._replace(timeout_s=timeout_s if blocking else 0).create_keeper()
        with KeepCancellation(self.runner), suppress(LockTimeoutError):
            await self._acquire(self._create_lease(keeper))
            return True
        return False

    @runner_method
    async def release(self) -> bool:
        """Release the lock. If that takes more than two seconds, it continues in the background.

        Returns:
            Whether it was held until now. False means that it had been lost, or was not acquired.
        """
        hold = self._hold
        if not hold.keeper.is_acquired:  # Only `cancel` ends the wait of another thread.
            return False
        was_released, hold.keeper.is_released = hold.keeper.is_released, True
        was_held = not was_released and hold.find_failure() is None
        await hold.release()
        return was_held

    def cancel(self) -> None:
        """Make a pending acquisition leave the queue and raise `LockCanceledError`. Otherwise, this has no effect.

        It returns at once. With a blocking client, any thread or a signal handler may call it.
        """
        self._hold.cancel()

    @runner_method
    async def contenders(self) -> list[str]:
        """List the holder and the waiters.

        Returns:
            Their identifiers in order, with the holder first. For one without an identifier, such as `etcdctl lock`,
            it is the key.

        Raises:
            RejectedError: Another key is stored under the lock's name.
        """
        return [describe_contender(kv) for kv in await list_contenders(self._execute, self._options.name)]


class Once[Runner: AnyRunner](Acquisition[Runner, Run | None]):
    """A context manager that yields a `Run` at most once per period, and otherwise None."""

    def __init__(self, runner: Runner, options: LockOptions, every: timedelta | float) -> None:
        period_s = every.total_seconds() if isinstance(every, timedelta) else every
        if not 0.001 <= period_s < math.inf:
            raise ValueError(f"every must be a positive timedelta or number of seconds, got {every!r}")
        period_ms = round(period_s * 1000)

        def create_keeper() -> LockKeeper:
            remaining_s = (period_ms - read_wall_clock_ms() % period_ms) / 1000
            timeout_s = max(remaining_s, options.request_timeout_s) if options.timeout_s is None else options.timeout_s
            timeout_s = max(timeout_s, ONCE_TIMEOUT_MIN_S)
            return options._replace(timeout_s=timeout_s).create_keeper(partial(PeriodKeeper, period_ms=period_ms))

        super().__init__(cast(Any, runner), Run, create_keeper)

    async def _enter(self, lease: Lease) -> Run | None:
        try:
            run = await super()._enter(lease)
        except PeriodTakenError:
            return None
        self._on_entered()
        return run

    @property
    def _keeper(self) -> PeriodKeeper:
        assert self._lease is not None
        return cast(PeriodKeeper, self._lease._hold.keeper)

    def _on_entered(self) -> None:
        self._keeper.may_have_started = True
        self.runner.post(self._keeper.confirm)


class Launch[Runner: AnyRunner](Once[Runner]):
    """A `Once` whose block is not the job, but starts it with `start_job`. Until then, the period is not used up."""

    def start_job(self, start: Callable[[], OSError | None]) -> OSError | None:
        """Call a function that returns the reason that the job has not started, if any, and return the same."""
        self._keeper.may_have_started = True  # If the function raises an exception, nobody knows.
        if error := start():
            self._keeper.may_have_started = False
        else:
            self.runner.post(self._keeper.confirm)
        return error

    def _on_entered(self) -> None:
        pass


def check_ttl(ttl: int) -> None:
    """Raise `ValueError` unless the cluster would grant exactly this TTL."""
    if type(ttl) is not int or not LEASE_TTL_MIN_S <= ttl <= LEASE_TTL_MAX_S:
        raise ValueError(
            f"ttl must be a whole number of seconds from {LEASE_TTL_MIN_S} to {LEASE_TTL_MAX_S}, got {ttl!r}"
        )


def check_timeout(timeout: float | None) -> None:
    """Raise `ValueError` unless this is a valid timeout for a lock."""
    if timeout is not None and not 0 <= timeout < math.inf:
        raise ValueError(f"timeout must be None or a number of seconds, got {timeout!r}")


def check_lock_options(
    name: str, value: bytes | str | None, ttl: int, timeout: float | None, request_timeout_s: float
) -> LockOptions:
    """Return the arguments of a lock or a campaign, or raise `TypeError` or `ValueError`."""
    check_ttl(ttl)
    check_timeout(timeout)
    if not encode_key(name):
        raise ValueError("the name must not be empty")
    if not isinstance(value, bytes | str | None):
        raise TypeError(f"expected bytes or a string, got {value!r}")
    return LockOptions(name, None if value is None else to_bytes(value), ttl, timeout, request_timeout_s)
