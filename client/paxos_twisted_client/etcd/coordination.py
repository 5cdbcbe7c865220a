"""Leases and locks as the program sees them: a context manager, and the object that it yields."""

from __future__ import annotations

import math
import os
import threading
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import Generic, TypeVar

from paxos_twisted.apps.etcd.limits import LEASE_TTL_MAX_S, LEASE_TTL_MIN_S
from paxos_twisted_client.adapters.blocking import BlockingRunner
from paxos_twisted_client.core.tasks import CancelScope
from paxos_twisted_client.etcd.keeper import LeaseKeeper, LockKeeper
from paxos_twisted_client.etcd.requests import decode_key, encode_key
from paxos_twisted_client.exceptions import ClientClosedError, LeaseLostError, LockLostError
from paxos_twisted_client.kv import to_bytes
from paxos_twisted_client.runners import Runner


class Lease:
    """A lease that is renewed in the background. Its keys are deleted when it ends."""

    def __init__(self, keeper: LeaseKeeper) -> None:
        self._keeper = keeper
        self._pid = os.getpid()
        self._lost = threading.Event()
        self._scope = CancelScope()

    @property
    def id(self) -> int:
        """The lease's ID."""
        return self._keeper.lease_id

    @property
    def is_held(self) -> bool:
        """Whether it can still be relied on, according to the local clock. A loss is permanent."""
        return not self._scope.misuse and self._find_loss() is None

    @property
    def lost(self) -> threading.Event:
        """An event for blocking code, which is set once `is_held` is false."""
        if not self.is_held:
            self._lost.set()
        return self._lost

    def check(self) -> None:
        """Check `is_held`.

        Raises:
            LeaseLostError: It is false. For a lock, this is a `LockLostError`.
            RuntimeError: The asyncio task that entered the block has ended before it.
        """
        if self._scope.misuse:
            raise RuntimeError(self._scope.misuse)
        if (cause := self._find_loss()) is not None:
            raise self._make_error(cause) from cause

    def _find_loss(self) -> Exception | None:
        return self._keeper.find_loss() if os.getpid() == self._pid else LeaseLostError("it belongs to another process")

    def _make_error(self, cause: Exception) -> LeaseLostError:
        return LeaseLostError(f"lease {self.id:x} is no longer held: {cause}")


class LeasedKey(str):
    """The key of a lock. A put keeps its lease, because a key without one would block the queue forever."""

    lease_id = 0


class Lock(Lease):
    """A lock or a leadership that has been acquired. It is also a lease, to which other keys can be attached."""

    _keeper: LockKeeper

    @property
    def token(self) -> int:
        """The fencing token, which is higher than those of all earlier holders. It is the create revision of `key`."""
        return self._keeper.token

    @property
    def key(self) -> str:
        """The key that represents this holder. A leader can `put` it to announce another value."""
        key = LeasedKey(decode_key(self._keeper.key))
        key.lease_id = self.id
        return key

    def _make_error(self, cause: Exception) -> LeaseLostError:
        return LockLostError(f"{self._keeper.name!r} is no longer held: {cause}")


LeaseT = TypeVar("LeaseT", bound=Lease)


class Acquisition(Generic[Runner, LeaseT]):
    """A context manager that holds a lease, a lock or a leadership for one block at a time.

    Use `with` for a blocking client, and otherwise `async with`. After a loss, an asynchronous block is canceled, and
    blocking code must check `Lease.lost`. Either kind of block then raises `LeaseLostError` or `LockLostError`.
    """

    _lease: LeaseT
    _keeper: LeaseKeeper

    def __init__(self, runner: Runner, lease_type: type[LeaseT], create_keeper: Callable[[], LeaseKeeper]) -> None:
        self._runner: Runner = runner
        self._lease_type = lease_type
        self._create_keeper = create_keeper
        self._in_use = threading.Lock()
        self._lost = threading.Event()
        self._pid = 0
        self._on_released: Callable[[], object] = lambda: None

    def __enter__(self: Acquisition[BlockingRunner, LeaseT]) -> LeaseT:
        if not isinstance(self._runner, BlockingRunner):
            raise TypeError("this client is asynchronous; use `async with`")
        return self._runner.run(self._enter())

    def __exit__(
        self: Acquisition[BlockingRunner, LeaseT], kind: object, error: BaseException | None, _: object
    ) -> None:
        self._runner.run(self.__aexit__(kind, error, None))

    async def __aenter__(self) -> LeaseT:
        if issubclass(type(self._runner), BlockingRunner):
            raise TypeError("this client is blocking; use `with`, or open the client with `async with`")
        return await self._enter()

    async def __aexit__(self, kind: object, error: BaseException | None, _: object) -> None:
        try:
            if self._lease._scope.exit(error) or error is None:
                self._lease.check()
        finally:
            await self._release()

    async def _enter(self) -> LeaseT:
        if not self._in_use.acquire(blocking=False):
            raise RuntimeError("this context manager is in use; it is not reentrant, and each contender needs its own")
        self._pid, self._keeper = os.getpid(), (keeper := self._create_keeper())
        self._lease = lease = self._lease_type(keeper)
        if isinstance(self._runner, BlockingRunner):  # An exception from a signal handler can prevent `__exit__`.
            finalizer = weakref.finalize(self, self._runner.post, self._pid, keeper.release)
            finalizer.atexit, self._on_released = False, finalizer.detach
        try:
            await self._runner.run_in_background(keeper.acquire)
            if not keeper.is_acquired:
                assert keeper.error is not None
                raise keeper.error
            lease._scope, self._lost = scope, lost = self._runner.open_scope(), lease.lost

            def on_lost() -> None:
                lost.set()
                scope.cancel()

            keeper.on_lost = on_lost
            lease.check()
        except BaseException:
            await self._release()
            raise
        return lease

    async def _release(self) -> None:
        keeper, on_released, is_owner = self._keeper, self._on_released, os.getpid() == self._pid
        keeper.on_lost = lambda: None
        self._lost.set()
        self._in_use.release()
        if is_owner:
            with suppress(ClientClosedError):  # The lease expires.
                await self._runner.run_in_background(keeper.release)
        on_released()


def check_ttl(ttl: int) -> None:
    """Raise `ValueError` unless the cluster would grant exactly this TTL."""
    if type(ttl) is not int or not LEASE_TTL_MIN_S <= ttl <= LEASE_TTL_MAX_S:
        raise ValueError(
            f"ttl must be a whole number of seconds from {LEASE_TTL_MIN_S} to {LEASE_TTL_MAX_S}, got {ttl!r}"
        )


def prepare_lock(
    runner: Runner, name: str, value: bytes | str, ttl: int, timeout: float | None
) -> Acquisition[Runner, Lock]:
    """Check the arguments of a lock or a campaign, and return its context manager."""
    check_ttl(ttl)
    if not encode_key(name):
        raise ValueError("the name must not be empty")
    if not isinstance(encoded := to_bytes(value), bytes):
        raise TypeError(f"value must be bytes or a string, got {value!r}")
    if timeout is not None and not 0 <= timeout < math.inf:
        raise ValueError(f"timeout must be None or a number of seconds, got {timeout!r}")
    return Acquisition(runner, Lock, lambda: LockKeeper(name, encoded, ttl, timeout))
