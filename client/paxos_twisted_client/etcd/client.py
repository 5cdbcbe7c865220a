"""Client for the etcd application, on the native protocol."""

from collections.abc import AsyncIterator, Coroutine, Iterable, Iterator
from contextlib import suppress
from datetime import timedelta
from itertools import groupby
from operator import attrgetter
from typing import Any, Final, overload

lazy from twisted.internet.defer import Deferred

from paxos_twisted.apps.etcd import operations as ops
from paxos_twisted_client.client import BaseClient
from paxos_twisted_client.core.incarnation import describe_recovery
from paxos_twisted_client.core.watch_feed import WatchCall
from paxos_twisted_client.etcd.cancellation import KeepCancellation
from paxos_twisted_client.etcd.coordination import Acquisition, Lease, Lock, Mutex, Once, check_lock_options, check_ttl
from paxos_twisted_client.etcd.election import Election
from paxos_twisted_client.etcd.keeper import LeaseKeeper
from paxos_twisted_client.etcd.requests import (
    RETRY_DELAY_S,
    KeyRange,
    convert_failure,
    decode_key,
    encode_key,
    make_range,
    sleep,
    wait_for_changes,
)
from paxos_twisted_client.etcd.types import (
    Compare,
    Delete,
    Entry,
    Event,
    Get,
    Put,
    TransactionResult,
    convert_compare,
    convert_step,
    make_entry,
)
from paxos_twisted_client.exceptions import (
    ClusterRecoveredError,
    CompactedError,
    LockLostError,
    PaxosError,
    RejectedError,
    make_rejection,
)
from paxos_twisted_client.kv import to_bytes
from paxos_twisted_client.runners import AnyRunner, runner_iterator, runner_method
lazy from paxos_twisted_client.adapters.asyncio import AsyncioRunner
lazy from paxos_twisted_client.adapters.blocking import BlockingRunner
lazy from paxos_twisted_client.adapters.twisted import TwistedRunner

FIRST_PAGE_KEYS: Final = 32
PAGE_BYTES: Final = 256 * 1024
"""The size that later pages aim for, counting `PAGE_BYTES_PER_KEY` more per key."""
PAGE_BYTES_PER_KEY: Final = 256
PAGE_ATTEMPTS_MAX: Final = 100
"""Number of times that a page is requested from a node that lags behind the listing, which `max_staleness` allows."""


class EtcdClient[Runner: AnyRunner](BaseClient[Runner]):
    """A client for the etcd application. Keys are strings and values are bytes; string values are encoded as UTF-8.

    Any write can raise `OutcomeUnknownError`. It raises `LockLostError` if its `guard` is no longer held, and
    `LeaseLostError` if its `lease` has ended. In both cases, this call had no effect. An earlier call with the same
    idempotency key may still have been applied.

    While the caller is handling a cancellation, as in a `finally` clause, a call raises that cancellation again in
    place of those two errors and of `ClientClosedError`. In a block that has lost its lease, it does so for all errors.
    """

    @runner_method
    async def get(self, key: str) -> bytes | None:
        """Get the value of a key.

        Args:
            key: The key to read.

        Returns:
            The value, or None if the key does not exist.
        """
        result: ops.RangeResult = await self._execute(ops.Range(encode_key(key)))
        return result.kvs[0].value if result.kvs else None

    @runner_method
    async def get_entry(self, key: str) -> Entry | None:
        """Get a key with its revisions.

        Args:
            key: The key to read.

        Returns:
            The entry, or None if the key does not exist.
        """
        result: ops.RangeResult = await self._execute(ops.Range(encode_key(key)))
        return make_entry(result.kvs[0]) if result.kvs else None

    @runner_iterator
    async def items(self, prefix: str = "", *, start: str = "", end: str = "") -> AsyncIterator[tuple[str, bytes]]:
        """Iterate over any number of keys, in order. They are fetched in pages, all as of one revision.

        Args:
            prefix: The key prefix. The default matches all keys.
            start: The lowest key to include.
            end: The key before which to stop, if any.

        Yields:
            (key, value) pairs.

        Raises:
            CompactedError: The revision was compacted during the iteration.
        """
        async for _, page in self._iter_pages(make_range(prefix, start, end)):
            for item in page.items():
                yield item

    @runner_method
    async def put(
        self,
        key: str,
        value: bytes | str,
        *,
        lease: Lease | None = None,
        guard: Lock | None = None,
        idempotency_key: str | None = None,
    ) -> int:
        """Set `key` to `value`, replacing any existing value and lease.

        Args:
            key: The key, at most 32 KiB.
            value: The value. A request can have 512 KiB.
            lease: The lease at whose end the key is deleted.
            guard: A lock that must still be held when the write is applied.
            idempotency_key: Makes repeated calls take effect once. See `BaseClient.execute`.

        Returns:
            The revision of the write.
        """
        return (await self._transact((), [convert_step(Put(key, value, lease))], (), guard, idempotency_key)).revision

    @runner_method
    async def create(
        self,
        key: str,
        value: bytes | str,
        *,
        lease: Lease | None = None,
        guard: Lock | None = None,
        idempotency_key: str | None = None,
    ) -> None:
        """Atomically set `key` to `value` if the key does not exist.

        Args:
            key: The key to create.
            value: The initial value.
            lease: See `put`.
            guard: See `put`.
            idempotency_key: See `put`.

        Raises:
            KeyExistsError: The key already exists.
        """
        is_absent = Compare(key, "version", "==", 0)
        put = convert_step(Put(key, value, lease))
        with KeepCancellation(self.runner):
            if not (await self._transact([is_absent], [put], (), guard, idempotency_key)).succeeded:
                raise make_rejection("exists", f"{key} already exists")

    @runner_method
    async def compare_and_set(
        self,
        key: str,
        expected: bytes | str,
        value: bytes | str,
        *,
        guard: Lock | None = None,
        idempotency_key: str | None = None,
    ) -> None:
        """Atomically set `key` to `value` if its current value equals `expected`. The key keeps its lease.

        Args:
            key: The key to update.
            expected: The value to compare with, byte for byte.
            value: The new value.
            guard: See `put`.
            idempotency_key: See `put`.

        Raises:
            CompareFailedError: The key is missing or has a different value.
        """
        is_equal = Compare(key, "value", "==", expected)
        put = ops.Put(encode_key(key), to_bytes(value), ignore_lease=True)
        with KeepCancellation(self.runner):
            if not (await self._transact([is_equal], [put], (), guard, idempotency_key)).succeeded:
                raise make_rejection("different", f"{key} has a different value or does not exist")

    @runner_method
    async def delete(self, key: str, *, guard: Lock | None = None, idempotency_key: str | None = None) -> bool:
        """Delete a key if it exists.

        Args:
            key: The key to delete.
            guard: See `put`.
            idempotency_key: See `put`.

        Returns:
            Whether the key existed.
        """
        return bool(await self._delete((encode_key(key), b""), guard, idempotency_key))

    @runner_method
    async def delete_prefix(self, prefix: str, *, guard: Lock | None = None, idempotency_key: str | None = None) -> int:
        """Atomically delete all keys that start with `prefix`.

        Args:
            prefix: The key prefix. The empty string matches all keys.
            guard: See `put`.
            idempotency_key: See `put`.

        Returns:
            The number of deleted keys.
        """
        return await self._delete(make_range(prefix), guard, idempotency_key)

    @runner_method
    async def transaction(
        self,
        compare: Iterable[Compare] = (),
        success: Iterable[Get | Put | Delete] = (),
        failure: Iterable[Get | Put | Delete] = (),
        *,
        guard: Lock | None = None,
        idempotency_key: str | None = None,
    ) -> TransactionResult:
        """Atomically check conditions and execute one of two branches, each with at most 127 steps.

        Args:
            compare: The conditions.
            success: The steps to execute if all conditions are true. A branch can write each key only once.
            failure: The steps to execute otherwise.
            guard: A lock without which neither branch is executed.
            idempotency_key: See `put`.

        Returns:
            The outcome, with the keys that were read.

        Raises:
            OutcomeUnknownError: No reply arrived in time, or a retry needed a result of more than 512 bytes.
            PaxosError: The transaction was executed, but read more than 4 MiB.
        """
        branches = map(convert_step, success), map(convert_step, failure)
        result = await self._transact(compare, *branches, guard, idempotency_key)
        if any(isinstance(step, ops.DeferredResult) for step in result.responses):
            branch = "success" if result.succeeded else "failure"
            raise PaxosError(f"the {branch} branch was executed, but its result exceeds 4 MiB; read fewer keys")
        entries = (make_entry(kv) for step in result.responses if isinstance(step, ops.RangeResult) for kv in step.kvs)
        return TransactionResult(result.succeeded, result.revision, {entry.key: entry for entry in entries})

    @runner_iterator
    async def watch(
        self, key: str | None = None, *, prefix: str | None = None, start_revision: int = 0
    ) -> AsyncIterator[Event]:
        """Stream the changes of a key or a prefix indefinitely, across failovers and outages.

        Args:
            key: The key to watch.
            prefix: The prefix to watch instead.
            start_revision: The first revision to report. By default, the watch starts when the iteration does.

        Yields:
            Each change once, in order.

        Raises:
            CompactedError: Changes may have been discarded before they could be delivered.
            UnavailableError: The watch could not be started in time.
            ClusterRecoveredError: The cluster was restored or recreated.
        """
        keys, start_revision = await self._start_watch(key, prefix, start_revision)
        async for event in self._iter_changes(keys, start_revision, self.incarnation):
            yield event

    @runner_iterator
    async def watch_transactions(
        self, key: str | None = None, *, prefix: str | None = None, start_revision: int = 0
    ) -> AsyncIterator[list[Event]]:
        """Like `watch`, but keep the changes of each transaction together.

        Args:
            key: See `watch`.
            prefix: See `watch`.
            start_revision: See `watch`.

        Yields:
            All watched changes of one revision.
        """
        keys, start_revision = await self._start_watch(key, prefix, start_revision)
        async for events in self._iter_transactions(keys, start_revision, self.incarnation):
            yield events

    @runner_iterator
    async def follow(self, prefix: str) -> AsyncIterator[dict[str, bytes]]:
        """Follow the contents of a prefix indefinitely, as for a configuration or a list of services.

        A consumer that falls behind the retained history skips to the current contents.

        Args:
            prefix: The key prefix.

        Yields:
            The values by key, now and after each transaction that changes any. Each is a new dictionary.

        Raises:
            UnavailableError: The prefix could not be listed in time.
            ClusterRecoveredError: The cluster was restored or recreated.
        """
        keys = make_range(prefix)
        while True:
            with suppress(CompactedError):
                revision, values = await self._list(keys)
                transactions = self._iter_transactions(keys, revision + 1, self.incarnation)
                yield values.copy()
                async for events in transactions:
                    for key, value, _ in events:
                        if value is None:
                            del values[key]
                        else:
                            values[key] = value
                    yield values.copy()

    @overload
    def get_and_watch(self: EtcdClient[BlockingRunner], key: str) -> tuple[bytes | None, Iterator[Event]]: ...
    @overload
    def get_and_watch(
        self: EtcdClient[AsyncioRunner], key: str
    ) -> Coroutine[Any, Any, tuple[bytes | None, AsyncIterator[Event]]]: ...
    @overload
    def get_and_watch(
        self: EtcdClient[TwistedRunner], key: str
    ) -> Deferred[tuple[bytes | None, AsyncIterator[Event]]]: ...
    def get_and_watch(self, key: str) -> Any:
        """Get a key, and follow it from exactly that point. This raises the errors of `watch`.

        Args:
            key: The key to read.

        Returns:
            The value or None, and an iterator over all later changes.
        """
        return self.runner.run(self._get_and_watch(key))

    @overload
    def list_and_watch(self: EtcdClient[BlockingRunner], prefix: str) -> tuple[dict[str, bytes], Iterator[Event]]: ...
    @overload
    def list_and_watch(
        self: EtcdClient[AsyncioRunner], prefix: str
    ) -> Coroutine[Any, Any, tuple[dict[str, bytes], AsyncIterator[Event]]]: ...
    @overload
    def list_and_watch(
        self: EtcdClient[TwistedRunner], prefix: str
    ) -> Deferred[tuple[dict[str, bytes], AsyncIterator[Event]]]: ...
    def list_and_watch(self, prefix: str) -> Any:
        """List a prefix, and follow it from exactly that point. This raises the errors of `items` and `watch`.

        Args:
            prefix: The key prefix.

        Returns:
            The values by key, and an iterator over all later changes.
        """
        return self.runner.run(self._list_and_watch(make_range(prefix)))

    def lease(self, ttl: int = 10) -> Acquisition[Runner, Lease]:
        """Hold a lease for the duration of a block.

        Args:
            ttl: The seconds after which the lease expires if this process dies. The minimum is 2.

        Returns:
            A context manager that grants, renews and finally revokes the lease.

        Raises:
            UnavailableError: On entry, the lease was not granted in time.
            LeaseLostError: On exit, the lease was lost during the block.
        """
        check_ttl(ttl)
        return Acquisition(self.runner, Lease, lambda: LeaseKeeper(ttl, self._request_timeout_s))

    def lock(
        self, name: str, identifier: str | None = None, *, ttl: int = 10, timeout: float | None = None
    ) -> Mutex[Runner]:
        """Refer to a lock, without sending a request. Waiters are served in order, and the lock is not reentrant.

        Args:
            name: The lock's name. Only the keys of other locks, such as `NAME/OTHER`, may have the prefix `NAME/`.
            identifier: The name under which others see this contender. The default is `HOST:PID`.
            ttl: The seconds after which the lock is released if this process dies. The minimum is 2.
            timeout: The maximum wait in seconds. With 0, fail if the lock is taken. With None, also wait out outages.

        Returns:
            A context manager that acquires, keeps and finally releases the lock. It also has methods for that.

        Raises:
            LockTimeoutError: On entry, the lock was still taken after the timeout.
            UnavailableError: On entry, the cluster has not answered within the timeout.
            RejectedError: On entry, an ordinary key is stored directly under `NAME/`.
            LockLostError: On exit, the lock was lost during the block.
        """
        options = check_lock_options(name, identifier, ttl, timeout, self._request_timeout_s)
        return Mutex(self.runner, options, self._execute)

    def once(
        self,
        name: str,
        identifier: str | None = None,
        *,
        every: timedelta | float,
        ttl: int = 10,
        timeout: float | None = None,
    ) -> Once[Runner]:
        """Run a block under a lock, at most once per period on all hosts together. This raises the errors of `lock`.

        The period is recorded in the key `NAME.last-run` before the block starts. It is not repeated if the block
        fails or its host dies. An attempt that ends before its block starts leaves the period to the other hosts.

        Args:
            name: The lock's name.
            identifier: See `lock`.
            every: The length of a period, as a `timedelta` or in seconds. Periods count from midnight UTC on January 1,
                1970, by the clock of this host.
            ttl: See `lock`.
            timeout: The maximum wait in seconds for the cluster, or for the run of an earlier period. The minimum is
                2. The default is the rest of the period, but at least the client's timeout.

        Returns:
            A context manager that yields a `Run`, or None if this period has had its run.
        """
        return Once(self.runner, check_lock_options(name, identifier, ttl, timeout, self._request_timeout_s), every)

    def election(self, name: str) -> Election[Runner]:
        """Refer to an election, without sending a request.

        Args:
            name: The election's name, to which the same rule applies as to that of a `lock`.

        Returns:
            The election, in which this client can campaign or observe.
        """
        return Election(self.runner, name, self._execute, self._incarnations, self._request_timeout_s)

    @property
    def _request_timeout_s(self) -> float:
        return self._timeout_s or self._default_timeout_s

    async def _execute(self, op: Any, idempotency_key: str | None = None) -> Any:
        with KeepCancellation(self.runner):
            return await super()._execute(op, idempotency_key)

    async def _transact(
        self,
        compare: Iterable[Compare],
        success: Iterable[ops.Step],
        failure: Iterable[ops.Step],
        guard: Lock | None,
        idempotency_key: str | None,
    ) -> ops.TxnResult:
        parts = tuple(map(convert_compare, compare)), tuple(success), tuple(failure)
        result: ops.TxnResult
        if guard is None:
            txn = ops.Txn(*parts)
            result = await self._execute(txn if txn.has_writes else ops.ReadTxn(*parts), idempotency_key)
            return result
        guard.check()
        is_held = convert_compare(Compare(guard.key, "create_revision", "==", guard.token))
        txn = ops.Txn((is_held,), (ops.Nested(0),), nested=(ops.NestedTxn(*parts),))
        with KeepCancellation(self.runner):
            result = await self._execute(txn, idempotency_key)
            if not result.succeeded:
                raise LockLostError(f"the lock is no longer held: its key {guard.key} was deleted")
        return ops.TxnResult(result.revision, result.nested[0].succeeded, result.nested[0].responses)

    async def _delete(self, keys: KeyRange, guard: Lock | None, idempotency_key: str | None) -> int:
        (result,) = (await self._transact((), [ops.DeleteRange(*keys)], (), guard, idempotency_key)).responses
        assert isinstance(result, ops.DeleteRangeResult)
        return result.deleted

    async def _iter_pages(self, keys: KeyRange) -> AsyncIterator[tuple[int, dict[str, bytes]]]:
        """Yield at least one page, each with the revision of the first."""
        key, range_end = keys
        limit = FIRST_PAGE_KEYS
        revision = 0
        while True:
            page = await self._read_page(ops.Range(key, range_end, limit, revision))
            revision = revision or page.revision
            yield revision, {decode_key(kv.key): kv.value for kv in page.kvs}
            if not page.more:
                return
            size = sum(PAGE_BYTES_PER_KEY + len(kv.key) + len(kv.value) for kv in page.kvs)
            key = page.kvs[-1].key + b"\0"
            limit = 1 + PAGE_BYTES * len(page.kvs) // size

    async def _read_page(self, op: ops.Range) -> ops.RangeResult:
        for _ in range(PAGE_ATTEMPTS_MAX):
            try:
                page: ops.RangeResult = await self._execute(op)
            except RejectedError as error:
                if error.reason != "future-revision":
                    raise
                await sleep(self.runner.perform, RETRY_DELAY_S)
            else:
                return page
        raise make_rejection("timeout", f"the node has not reached revision {op.revision}")

    async def _list(self, keys: KeyRange) -> tuple[int, dict[str, bytes]]:
        """Return a revision, and the values of a range at that revision."""
        pages = [page async for page in self._iter_pages(keys)]
        return pages[0][0], {key: value for _, page in pages for key, value in page.items()}

    async def _list_and_watch(self, keys: KeyRange) -> tuple[dict[str, bytes], Any]:
        revision, values = await self._list(keys)
        return values, self.runner.iterate(self._iter_changes(keys, revision + 1, self.incarnation))

    async def _get_and_watch(self, key: str) -> tuple[bytes | None, Any]:
        values, events = await self._list_and_watch((encode_key(key), b""))
        return values.get(key), events

    async def _start_watch(self, key: str | None, prefix: str | None, start_revision: int) -> tuple[KeyRange, int]:
        """Check the arguments of a watch and the user's permission, and return the range and the first revision."""
        if (key is None) == (prefix is None):
            raise TypeError("a watch requires either a key or prefix=")
        if type(start_revision) is not int or not 0 <= start_revision < 2**63:
            raise ValueError(f"start_revision must be a revision or 0, got {start_revision!r}")
        keys = make_range(prefix or "") if key is None else (encode_key(key), b"")
        current = await self._execute(ops.Range(*keys, count_only=True))
        return keys, start_revision or current.revision + 1

    async def _iter_changes(self, keys: KeyRange, start_revision: int, incarnation: str) -> AsyncIterator[Event]:
        cursor = start_revision, 0
        consumer = object()
        while True:
            call = WatchCall(*keys, cursor, incarnation, consumer=consumer)
            cursor, events = (await wait_for_changes(self.runner.perform, call)).result
            for key, value, revision in events:
                self._check_incarnation(incarnation)
                yield Event(decode_key(key), value, revision)

    async def _iter_transactions(
        self, keys: KeyRange, start_revision: int, incarnation: str
    ) -> AsyncIterator[list[Event]]:
        cursor = start_revision, 0
        consumer = object()
        incomplete: list[Event] = []  # A reply can end in the middle of a large transaction.
        while True:
            # The rest of that transaction may concern other keys, so the call must not wait for a further event.
            call = WatchCall(*keys, cursor, incarnation, incomplete[0].revision if incomplete else 0, consumer=consumer)
            cursor, changes = (await wait_for_changes(self.runner.perform, call)).result
            events = incomplete + [Event(decode_key(key), value, revision) for key, value, revision in changes]
            incomplete = []
            for revision, transaction in groupby(events, attrgetter("revision")):
                self._check_incarnation(incarnation)
                if revision < cursor[0]:
                    yield list(transaction)
                else:
                    incomplete = list(transaction)

    def _check_incarnation(self, incarnation: str) -> None:
        if self._incarnations.is_outdated(incarnation):
            raise ClusterRecoveredError(describe_recovery(self.incarnation))

    def _get_rejection(self, op: ops.EtcdOp, result: ops.EtcdResult) -> PaxosError | None:
        return convert_failure(result)
