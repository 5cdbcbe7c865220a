"""The background work of one lock.

A lock is a queue of keys NAME/LEASE, ordered by their create revisions, as in etcd's `concurrency.Mutex`. The oldest
key holds the lock, and each key's value names its client. Each waiter watches only its predecessor [ZooKeeper, 2.4].
Each attempt has its own lease, so revoking that both removes the key and invalidates a put that is still in transit.

The prefix NAME/ also covers the keys of locks with names such as NAME/OTHER, which are skipped. Clients that do not
skip them wait for more keys than necessary, but never for fewer, so they are still excluded.
"""

import logging
from collections.abc import Awaitable, Callable
from typing import Any, Final

from msgspec.structs import replace

from paxos_twisted.apps.etcd import operations as ops
from paxos_twisted.apps.etcd.locks import describe_contender, find_lock_name, make_lock_key
from paxos_twisted_client.core.tasks import perform
from paxos_twisted_client.core.watch_feed import WatchCall
from paxos_twisted_client.etcd.keeper import LeaseKeeper
from paxos_twisted_client.etcd.requests import (
    RETRY_DELAY_S,
    decode_key,
    encode_key,
    make_range,
    sleep,
    wait_for_changes,
)
from paxos_twisted_client.exceptions import LeaseLostError, LockTimeoutError, PaxosError, RejectedError

Execute = Callable[[ops.EtcdOp], Awaitable[Any]]

RECORD_SUFFIX: Final = ".last-run"
"""The end of the key in which `once` records a period."""

READ_GROWTH: Final = 8
"""Factor by which the limit of a query grows while it finds only the keys of other locks."""

FALLBACK_POLL_S: Final = 1.0
"""Interval at which the queue is read if it cannot be watched."""

MONITOR_DELAY_S: Final = 0.1
"""Time after which a holder starts to watch its own key, which saves the work for brief holds."""

LONG_WAIT_S: Final = 10.0
"""Time after which a waiter logs whom it is waiting for. It does so again whenever the time has doubled."""

RECENT_S: Final = 2.0
"""Maximum age of the reply on which a `LockTimeoutError` is based."""

_log = logging.getLogger(__name__)


def read_queue(name: str, *, limit: int = 0) -> ops.Range:
    """Return the query for the keys under a lock's name, with the oldest first."""
    return ops.Range(*make_range(name + "/"), limit, 0, ops.SortOrder.ASCEND, ops.SortTarget.CREATE)


def is_nested(name: str, kv: ops.KeyValue) -> bool:
    """Return whether a key under a lock's name belongs to a longer name, so that it has no place in the queue."""
    rest = kv.key.removeprefix(encode_key(name + "/"))
    return b"/" in rest or rest.endswith(RECORD_SUFFIX.encode())


def check_contender(name: str, kv: ops.KeyValue) -> None:
    """Raise `RejectedError` if a key in the queue of a lock does not stand for a contender.

    Such a key is never released. Skipping it is no option, because it may be that of a holder who has overwritten it
    without its lease.
    """
    if find_lock_name(kv.key, kv.lease) != encode_key(name):
        raise RejectedError(
            "foreign-key",
            f"the key {decode_key(kv.key)!r} blocks lock {name!r}; delete it, and store nothing under {name + '/'!r}",
        )


async def list_contenders(execute: Execute, name: str) -> list[ops.KeyValue]:
    """Return the holder and the waiters of a lock, in order."""
    contenders = _skip_nested(name, await execute(read_queue(name)))
    for kv in contenders:
        check_contender(name, kv)
    return contenders


async def find_first(
    execute: Callable[[ops.Range], Awaitable[Any]], name: str, query: ops.Range
) -> tuple[ops.KeyValue | None, int]:
    """Return the first contender in the order of a query, if any, and the revision at which that was true.

    Each attempt starts from the beginning. Pages would mix revisions, and could show a waiter as the holder.
    """
    while not (kvs := _skip_nested(name, result := await execute(query))) and result.more:
        query = replace(query, limit=READ_GROWTH * query.limit)
    if not kvs:
        return None, result.revision
    check_contender(name, kvs[0])
    return kvs[0], result.revision


def _skip_nested(name: str, result: ops.RangeResult | ops.DeferredResult) -> list[ops.KeyValue]:
    if isinstance(result, ops.DeferredResult):
        raise RejectedError("limit", f"the keys under {name + '/'!r} exceed 4 MiB; give lock {name!r} another name")
    return [kv for kv in result.kvs if not is_nested(name, kv)]


class LockKeeper(LeaseKeeper):
    """A lease whose key waits in the queue of a lock.

    Args:
        name: The lock's name.
        value: The value of the key.
        ttl: The lease's TTL in seconds.
        timeout_s: The time limit for acquiring, or None.
        may_wait: Whether to join the queue if the lock is taken.
    """

    def __init__(self, name: str, value: bytes, ttl: int, timeout_s: float | None, *, may_wait: bool) -> None:
        super().__init__(ttl, timeout_s)
        self.name = name
        self.key = b""
        self.token = 0
        """The create revision of `key`."""
        self._value = value
        self._may_wait = may_wait
        self._queue = make_range(name + "/")
        self._revision = 0  # The revision at which the queue was last read.
        self._has_predecessor = False

    def describe(self) -> str:
        return f"lock {self.name!r}"

    @property
    def _is_queued(self) -> ops.Compare:
        """The condition that the key has not been deleted since it was created."""
        return ops.Compare(self.key, target=ops.CompareTarget.CREATE, number=self.token)

    async def _prepare(self) -> None:
        self._has_predecessor = False
        # A stale read could report a holder that has left.
        if not self._may_wait and not self._executor.pool.max_staleness_ms and (holder := await self._find_holder()):
            raise self._make_taken_error(holder)

    async def _wait_for_turn(self) -> None:
        self.key = make_lock_key(encode_key(self.name), self.lease_id)
        if not self._may_wait:
            await self._take_if_free()
            return
        predecessor = await self._enqueue()
        if predecessor is None:
            return
        reporter = self._spawn(self._report_long_wait())
        while predecessor is not None:
            await self._wait_for_change(predecessor, self._revision)
            predecessor = await self._find_predecessor()  # A waiter may have left, rather than the holder.
        reporter.cancel()

    async def _monitor(self) -> None:
        await sleep(perform, MONITOR_DELAY_S)
        while True:
            await self._wait_for_change(self.key, self._revision)
            await self._find_predecessor()

    async def _take_if_free(self) -> None:
        """Create the key only if the queue is empty.

        If failing attempts joined the queue, they would make each other fail while nobody holds the lock.
        """
        is_empty = ops.Compare(*self._queue, target=ops.CompareTarget.CREATE)
        put = ops.Put(self.key, self._value, self.lease_id)
        result = (await self._execute(ops.Txn((is_empty,), (put,), (read_queue(self.name, limit=1),)))).result
        self._revision = self.token = result.revision
        if result.succeeded:
            return
        (oldest,) = result.responses[0].kvs
        if oldest.key == self.key:  # An attempt whose reply was lost has created it.
            self.token = oldest.create_revision
        elif not is_nested(self.name, oldest):
            check_contender(self.name, oldest)
            raise self._make_taken_error(oldest)
        else:  # No comparison can tell the keys of other locks from those of this one, so it must join after all.
            await self._enqueue()
            while self._has_predecessor:
                holder = await self._find_holder()
                if holder is not None and holder.key != self.key:
                    raise self._make_taken_error(holder)
                await self._find_predecessor()

    async def _enqueue(self) -> bytes | None:
        """Create the key, unless an attempt whose reply was lost has done so, and return the key before it."""
        is_absent = ops.Compare(self.key, target=ops.CompareTarget.CREATE)
        create = self._read_newest(), ops.Put(self.key, self._value, self.lease_id)
        result = (await self._execute(ops.Txn((is_absent,), create, (ops.Range(self.key, keys_only=True),)))).result
        self._revision = self.token = result.revision
        kvs = result.responses[0].kvs
        if not result.succeeded:
            self.token = kvs[0].create_revision
        elif not kvs:
            return self._accept_predecessor(None)
        elif not is_nested(self.name, kvs[0]):
            check_contender(self.name, kvs[0])
            return self._accept_predecessor(kvs[0])
        return await self._find_predecessor()

    async def _find_predecessor(self) -> bytes | None:
        """Return the key before this one, or raise `LeaseLostError` if this one was deleted."""
        query = self._read_newest(self.token - 1)
        predecessor, self._revision = await find_first(self._read_while_queued, self.name, query)
        return self._accept_predecessor(predecessor)

    async def _read_while_queued(self, query: ops.Range) -> Any:
        op = ops.ReadTxn((self._is_queued,), (query,))
        while (result := await self._read(op)).revision < self._revision:  # `max_staleness` allows this.
            await sleep(perform, RETRY_DELAY_S)
        if not result.succeeded:
            raise LeaseLostError("its key was deleted")
        return result.responses[0]

    def _accept_predecessor(self, predecessor: ops.KeyValue | None) -> bytes | None:
        self._has_predecessor = predecessor is not None
        return None if predecessor is None else predecessor.key

    async def _find_holder(self) -> ops.KeyValue | None:
        holder, _ = await find_first(self._read, self.name, read_queue(self.name, limit=1))
        return holder

    async def _read(self, op: ops.EtcdOp) -> Any:
        return (await self._execute(op)).result

    async def _time_out(self, timeout_s: float) -> None:
        """Fail with `LockTimeoutError` only if a recent reply has shown that the lock is taken.

        A program may then skip its work. If the cluster has gone down during the wait, nobody may be doing it.
        """
        if timeout_s > RECENT_S:
            await sleep(perform, timeout_s - RECENT_S)
            if self._has_predecessor:
                self._has_predecessor = False
                self._spawn(self._confirm_predecessor())
        await sleep(perform, min(timeout_s, RECENT_S))
        if self._has_predecessor:
            raise LockTimeoutError("timeout", f"{self.describe()} was still taken after {timeout_s:g} s")
        raise self._make_timeout_error(timeout_s)

    async def _confirm_predecessor(self) -> None:
        holder = await self._find_holder()
        self._has_predecessor = holder is not None and holder.key != self.key

    async def _report_long_wait(self) -> None:
        waited_s = 0.0
        while True:
            delay_s = waited_s or LONG_WAIT_S
            await sleep(perform, delay_s)
            waited_s += delay_s
            holder = await self._find_holder()
            if holder is not None and holder.key != self.key:
                name = describe_contender(holder)
                _log.warning("waiting for %s for %g s, which is held by %r", self.describe(), waited_s, name)

    async def _wait_for_change(self, key: bytes, revision: int) -> None:
        """Return when a key may have changed after a revision."""
        try:
            await wait_for_changes(perform, WatchCall(key, b"", (revision + 1, 0), self._incarnation))
        except RejectedError as error:
            if error.reason == "limit":  # Other clients have taken all of the node's watchers.
                await sleep(perform, FALLBACK_POLL_S)
            elif error.reason != "compacted":
                raise

    def _read_newest(self, max_revision: int = 0) -> ops.Range:
        order = ops.SortOrder.DESCEND
        target = ops.SortTarget.CREATE
        return ops.Range(*self._queue, 1, 0, order, target, max_create_revision=max_revision)

    def _make_taken_error(self, holder: ops.KeyValue) -> PaxosError:
        return LockTimeoutError("timeout", f"{self.describe()} is held by {describe_contender(holder)!r}")
