"""Execution of one request within a deterministic work budget."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from heapq import merge
from itertools import islice
from operator import attrgetter, eq, gt, lt, ne
from typing import Any, Final

import msgspec

from paxos_twisted.apps.etcd import errors
from paxos_twisted.apps.etcd.errors import RequestError
from paxos_twisted.apps.etcd.leases import LeaseManager
from paxos_twisted.apps.etcd.limits import (
    KEPT_VALUE_BYTES_MAX,
    LEASE_KEYS_MAX,
    PURGE_BYTES_MAX,
    PURGE_KEYS_MAX,
    RESULT_BYTES_MAX,
    RESULT_KEY_OVERHEAD_BYTES,
    SCANNED_KEYS_MAX,
)
from paxos_twisted.apps.etcd.operations import (
    Compare,
    CompareTarget,
    DeferredResult,
    DeleteRange,
    DeleteRangeResult,
    KeyValue,
    Nested,
    NestedTxn,
    NestedTxnResult,
    Put,
    PutResult,
    Range,
    RangeResult,
    SortOrder,
    SortTarget,
    StepResult,
    Txn,
    TxnResult,
    is_in_range,
)
from paxos_twisted.apps.etcd.store import Store

# These are indexed by `SortTarget`, `CompareTarget` and `CompareResult`.
SORT_FIELDS: Final = tuple(map(attrgetter, ("key", "version", "create_revision", "mod_revision", "value")))
_COMPARE_FIELDS: Final = dict(
    enumerate(map(attrgetter, ("version", "create_revision", "mod_revision", "value", "lease")))
)
_RELATIONS: Final[dict[int, Callable[[Any, Any], bool]]] = dict(enumerate((eq, gt, lt, ne)))

_ABSENT: Final = KeyValue(b"")

_HISTORICAL_KEY_WEIGHT: Final = 4
"""Number of scanned keys that take as long as finding an earlier version of one key."""

_COMPARED_BYTES_PER_KEY: Final = 1024
"""Bytes of compared or sorted data that count as one more scanned key."""


def measure_result(kv: KeyValue) -> int:
    """Return the size that a key adds to a result."""
    return RESULT_KEY_OVERHEAD_BYTES + len(kv.key) + len(kv.value)


def _count_returned(op: Range, count: int) -> int:
    """Return a lower bound on the number of keys in a result, given the current number in its range."""
    if op.count_only or op.is_filtered or op.revision > 0:
        return 0
    return min(count, op.limit) if op.limit > 0 else count


class _Plan(msgspec.Struct, gc=False):
    """The chosen branch of a transaction."""

    succeeded: bool
    steps: Sequence[Any]
    """The branch's steps, with a `_Plan` in place of each `Nested`."""


class RequestExecutor:
    """The executor of one validated request. After a `RequestError`, the caller must abort the store's writes.

    A large delete leaves tombstones, and large results of transactions and deletes are deferred.
    """

    __slots__ = (
        "_deleted",
        "_deleted_bytes",
        "_kept_bytes",
        "_leases",
        "_result_bytes",
        "_scanned",
        "_store",
        "_tombstones",
        "_user_id",
        "written_bytes",
    )

    def __init__(self, store: Store, leases: LeaseManager, user_id: int) -> None:
        self._store = store
        self._leases = leases
        self._user_id = user_id
        self._scanned = self._deleted = self._result_bytes = self._kept_bytes = 0
        self._deleted_bytes = self._tombstones = 0
        self.written_bytes = 0
        """The key and value bytes that the puts have added. A key is in its row twice, and in the history."""

    @property
    def cost(self) -> int:
        """The work done so far, including encoding the result, in the units of `StateMachine.cost`."""
        size = self._result_bytes + self._kept_bytes + self._deleted_bytes // 4
        return self._scanned // 16 + self._deleted + self._tombstones + size // 512

    def range(self, op: Range) -> RangeResult:
        """Read a range. A page that would be too large is shortened, which clients of the etcd port never see."""
        revision = self._store.revision
        if op.revision > 0:
            self._check_revision(op.revision)
        count, rows = self._scan(op.key, op.range_end, op.revision)
        if op.count_only:
            return RangeResult(revision, count=count)
        needed = count if op.needs_all_keys else min(count, op.limit + 1)
        self._charge_scan(needed)
        kvs = list(islice(rows, needed))
        if op.is_filtered:
            kvs = list(filter(op.matches, kvs))
        if op.is_sorted:
            get_field = SORT_FIELDS[op.sort_target]
            if op.sort_target in (SortTarget.KEY, SortTarget.VALUE):
                self._charge_scan(sum(map(len, map(get_field, kvs))) // _COMPARED_BYTES_PER_KEY)
            kvs.sort(key=get_field, reverse=op.sort_order == SortOrder.DESCEND)
        page = self._make_page(op, kvs)
        return RangeResult(revision, page, len(page) < len(kvs), count)

    def _read_or_defer(self, op: Range) -> RangeResult | DeferredResult:
        """Read a range if all of it fits in the remaining budgets."""
        count, _ = self._scan_stored(op.key, op.range_end)
        if self._may_fit(_count_returned(op, count)):
            with suppress(RequestError):  # Planning has checked the revision, so only a budget can be the cause.
                result = self.range(op)
                if not (result.more and len(result.kvs) < op.limit):
                    return result
        store = self._store
        position = store.find_position(op.revision + 1) if op.revision > 0 else store.end_position
        return DeferredResult(store.revision, position, op)

    def put(self, op: Put) -> PutResult | DeferredResult:
        """Write a key."""
        store = self._store
        previous = self._check_put(op)
        current = previous or _ABSENT
        if op.lease and op.lease != current.lease and store.count_stored_keys(op.lease) >= LEASE_KEYS_MAX:
            store.purge_attached_keys(op.lease)
            if store.count_stored_keys(op.lease) >= LEASE_KEYS_MAX:
                raise RequestError(errors.LEASE_FULL)
        is_deferred = op.prev_kv and not self._include_previous((current,))
        value = op.value
        if op.ignore_value:
            value = current.value
            self._kept_bytes += len(value)
            if self._kept_bytes > KEPT_VALUE_BYTES_MAX:
                raise RequestError(errors.KEPT_VALUES_TOO_LARGE)
        self.written_bytes += 3 * len(op.key) + len(value)
        store.put(op.key, value, current.lease if op.ignore_lease else op.lease)
        if is_deferred:
            return DeferredResult(store.revision, store.end_position - 1, Put(op.key))
        return PutResult(store.revision, previous if op.prev_kv else None)

    def delete_range(self, op: DeleteRange) -> DeleteRangeResult | DeferredResult:
        """Delete a range."""
        store = self._store
        position = self._store.end_position
        count, rows = self._scan_stored(op.key, op.range_end)
        is_listed = count <= PURGE_KEYS_MAX or (op.prev_kv and self._may_fit(count))
        kvs = tuple(rows) if is_listed else ()
        is_deferred = op.prev_kv and not (is_listed and self._include_previous(kvs))
        size = self._deleted_bytes + sum(map(measure_result, kvs))
        if count > 1 and (self._deleted + count > PURGE_KEYS_MAX or size > PURGE_BYTES_MAX):
            store.delete_lazily(op.key, op.range_end)
        else:
            self._deleted, self._deleted_bytes = self._deleted + count, size
            for kv in kvs:
                store.delete(kv.key)
        if is_deferred:
            return DeferredResult(store.revision, position, op)
        return DeleteRangeResult(store.revision, count, kvs if op.prev_kv else ())

    def _may_fit(self, count: int) -> bool:
        return self._result_bytes + count * RESULT_KEY_OVERHEAD_BYTES <= RESULT_BYTES_MAX

    def _include_previous(self, kvs: Sequence[KeyValue]) -> bool:
        """Charge for returning the versions that a write replaces, or return False if they must be deferred."""
        size = sum(map(measure_result, kvs))
        if self._result_bytes + size > RESULT_BYTES_MAX:
            self._result_bytes = RESULT_BYTES_MAX  # Later steps are deferred without being measured.
            return False
        self._result_bytes += size
        return True

    def txn(self, op: Txn) -> TxnResult:
        """Choose and check all branches against the current state, then execute them."""
        plan = self._plan(op, op.nested)
        nested: list[NestedTxnResult] = []
        responses = self._run(plan, nested)
        return TxnResult(self._store.revision, plan.succeeded, responses, tuple(nested))

    def list_attached_keys(self, lease_id: int) -> tuple[bytes, ...]:
        """Return the sorted keys of a lease, which only its owner may see."""
        self._leases.get_owned(lease_id, self._user_id)
        keys = self._store.get_attached_keys(lease_id)
        self._charge_scan(len(keys))
        self._charge_result(RESULT_KEY_OVERHEAD_BYTES * len(keys) + sum(map(len, keys)))
        return tuple(sorted(keys))

    def revoke(self, lease_id: int) -> None:
        """Delete a lease and, in sorted order, its keys."""
        if self._leases.get_owned(lease_id, self._user_id) is None:
            raise RequestError(errors.LEASE_NOT_FOUND)
        for key in sorted(self._store.get_attached_keys(lease_id)):
            self._store.delete(key)
            self._deleted += 1
        del self._leases.table[lease_id]

    def _scan_stored(self, key: bytes, range_end: bytes, revision: int = 0) -> tuple[int, Iterator[KeyValue]]:
        """Call `Store.scan`, and charge for the tombstones that it must skip."""
        tombstones = self._store.tombstones.index
        if tombstones.by_key:
            self._tombstones += len(tombstones.find_overlapping(key, range_end))
            if _HISTORICAL_KEY_WEIGHT * self._tombstones > SCANNED_KEYS_MAX:
                raise RequestError(errors.TOO_MANY_SCANNED)
        return self._store.scan(key, range_end, revision)

    def _scan(self, key: bytes, range_end: bytes, revision: int) -> tuple[int, Iterator[KeyValue]]:
        """Return the number of keys in a range at a revision, and a lazy iterator over them."""
        store = self._store
        count, rows = self._scan_stored(key, range_end, revision)
        if not 0 < revision < store.revision:
            return count, rows
        changed_count, histories = store.scan_history(key, range_end)
        first_position = store.find_position(revision + 1) if range_end else store.start_position
        positions = range(first_position, store.end_position)
        log_scan_cost = _HISTORICAL_KEY_WEIGHT * len(positions)
        self._charge_scan(min(changed_count, log_scan_cost))
        if log_scan_cost < changed_count:  # This is typical for the later pages of a listing.
            recent_keys = {change.key for change in map(store.history.get, positions) if change is not None}
            changed = sorted(recent for recent in recent_keys if is_in_range(recent, key, range_end))
        else:
            changed = [changes[-1].key for changes in histories if changes[-1].revision > revision]
        self._charge_scan(_HISTORICAL_KEY_WEIGHT * len(changed))
        replaced = [kv for changed_key in changed if (kv := store.get(changed_key, revision)) is not None]
        count += len(replaced) - sum(changed_key in store.keys.index.by_key for changed_key in changed)
        unchanged = (kv for kv in rows if kv.mod_revision <= revision)
        return count, iter(merge(unchanged, replaced, key=SORT_FIELDS[SortTarget.KEY]))

    def _make_page(self, op: Range, kvs: list[KeyValue]) -> tuple[KeyValue, ...]:
        page: list[KeyValue] = []
        for stored in kvs[: op.limit] if op.limit > 0 else kvs:
            kv = op.strip_value(stored) if op.keys_only else stored
            size = measure_result(kv)
            if op.limit > 0 and page and self._result_bytes + size > RESULT_BYTES_MAX:
                break
            self._charge_result(size)
            page.append(kv)
        return tuple(page)

    def _plan(self, txn: Txn | NestedTxn, nested: Sequence[NestedTxn]) -> _Plan:
        succeeded = all(map(self._compare, txn.compare))
        steps: list[Any] = []
        for step in txn.success if succeeded else txn.failure:
            if type(step) is Put and (step.lease or step.ignore_value or step.ignore_lease):  # No other put can fail.
                self._check_put(step)
            elif type(step) is Range and step.revision:  # Only in a transaction does etcd check negative revisions.
                self._check_revision(step.revision)
            steps.append(self._plan(nested[step.index], nested) if type(step) is Nested else step)
        return _Plan(succeeded, steps)

    def _run(self, plan: _Plan, nested: list[NestedTxnResult]) -> tuple[StepResult, ...]:
        responses: list[StepResult] = []
        for step in plan.steps:
            if type(step) is Put:
                responses.append(self.put(step))
            elif type(step) is Range:
                responses.append(self._read_or_defer(step))
            elif type(step) is DeleteRange:
                responses.append(self.delete_range(step))
            else:
                nested.append(NestedTxnResult(step.succeeded, self._run(step, nested)))
                responses.append(Nested(len(nested) - 1))
        return tuple(responses)

    def _compare(self, compare: Compare) -> bool:
        count, rows = self._scan_stored(compare.key, compare.range_end)
        self._charge_scan(count * (1 + len(compare.value) // _COMPARED_BYTES_PER_KEY))
        is_value = compare.target == CompareTarget.VALUE
        if is_value and not count:
            return False
        relation = _RELATIONS.get(compare.result)
        get_field = _COMPARE_FIELDS.get(compare.target)
        if relation is None or get_field is None:  # In etcd, an unknown relation is true and an unknown field is equal.
            return relation in (None, eq)
        operand = compare.value if is_value else compare.number
        if count <= 1:
            return relation(get_field(next(rows, _ABSENT)), operand)
        return all(relation(get_field(kv), operand) for kv in rows)

    def _check_put(self, op: Put) -> KeyValue | None:
        """Check a put against the state, and return the key's current version."""
        if op.lease and self._leases.get_renewable(op.lease, self._user_id) is None:
            raise RequestError(errors.LEASE_NOT_FOUND)
        current = self._store.get(op.key)
        if current is None and (op.ignore_value or op.ignore_lease):
            raise RequestError(errors.KEY_NOT_FOUND)
        return current

    def _check_revision(self, revision: int) -> None:
        if revision > self._store.revision:
            raise RequestError(errors.FUTURE_REVISION)
        if revision < self._store.compact_revision:
            raise RequestError(errors.COMPACTED)

    def _charge_scan(self, keys: int) -> None:
        if self._scanned + keys > SCANNED_KEYS_MAX:
            raise RequestError(errors.TOO_MANY_SCANNED)
        self._scanned += keys

    def _charge_result(self, size: int) -> None:
        if self._result_bytes + size > RESULT_BYTES_MAX:
            raise RequestError(errors.RESULT_TOO_LARGE)
        self._result_bytes += size
