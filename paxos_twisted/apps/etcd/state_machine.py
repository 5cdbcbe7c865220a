"""The etcd state machine.

Quotas count current keys and leases, so a delete frees space without compaction. The history has its own bound, which
automatic compaction enforces.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final

from msgspec.structs import replace

from paxos_twisted.apps.etcd import errors
from paxos_twisted.apps.etcd.errors import RequestError
from paxos_twisted.apps.etcd.executor import RequestExecutor, measure_result
from paxos_twisted.apps.etcd.integrity import find_invalid_rows
from paxos_twisted.apps.etcd.leases import LeaseManager
from paxos_twisted.apps.etcd.limits import (
    CACHED_RESULT_BYTES_MAX,
    ENTRY_OVERHEAD_BYTES,
    HISTORY_AGE_MIN_S,
    PURGE_KEYS_MAX,
    RESULT_BYTES_MAX,
    SWEEP_CHANGES_MAX,
    TXN_PARTS_MAX,
)
from paxos_twisted.apps.etcd.operations import (
    Compact,
    Compare,
    DeferredResult,
    DeleteRange,
    DeleteRangeResult,
    Done,
    EtcdOp,
    EtcdResult,
    Expire,
    Failure,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseLeases,
    LeaseOp,
    LeaseResult,
    LeaseRevoke,
    LeasesResult,
    LeaseTimeToLive,
    Nested,
    NestedTxnResult,
    Purge,
    Put,
    PutResult,
    Range,
    RangeResult,
    ReadTxn,
    Sweep,
    TimeToLiveResult,
    Txn,
    TxnResult,
)
from paxos_twisted.apps.etcd.permissions import format_permission, list_permissions
from paxos_twisted.apps.etcd.store import Store
from paxos_twisted.apps.etcd.validation import count_parts, is_oversized, validate_step, validate_txn
from paxos_twisted.common.limits import CHEAP_REQUEST_COST_MAX
from paxos_twisted.statemachine.optional import (
    ChecksUsers,
    HasDeadlines,
    HasExactQuota,
    Metered,
    Recoverable,
    TrimsResults,
    UsesLocalClock,
    Watchable,
)
from paxos_twisted.statemachine.state_machine import MetricSpec
from paxos_twisted.statemachine.tables.row_validation import InvalidRow
from paxos_twisted.statemachine.tables.table import Table
from paxos_twisted.statemachine.users import UserTable, extract_user_id

REVISION_LIMIT: Final = 10**14
"""The revision from which lua-cjson, and therefore APISIX, rounds numbers."""

TIME_ORIGIN_MS: Final = 1_735_689_600_000
"""The start of 2025, from which recovered revisions and terms count time."""

REVISIONS_PER_MS: Final = 50
"""A rate that no cluster sustains. At this rate, revisions stay below `REVISION_LIMIT` until 2088."""

PURGES_PER_POLL: Final = 8
"""Number of purges that the leader proposes every 100 ms. They take about a third of that time.

On a host where they take longer than a batch of due operations may, they follow each other without a pause.
"""

_LARGE_VALUE_BYTES: Final = 16 * 1024
"""Size above which copying a value for every command of a turn would delay the reactor."""

_OP_NAMES: Final = {
    Range: "range",
    Put: "put",
    DeleteRange: "delete",
    Txn: "txn",
    ReadTxn: "txn",
    Compact: "compact",
    Sweep: "sweep",
    Purge: "purge",
    LeaseGrant: "grant",
    LeaseRevoke: "revoke",
    LeaseKeepAlive: "keepalive",
    LeaseTimeToLive: "timetolive",
    LeaseLeases: "leases",
    Expire: "expire",
}


class Etcd(ChecksUsers, HasDeadlines, HasExactQuota, Metered, Recoverable, TrimsResults, UsesLocalClock, Watchable):
    """The state machine for etcd's multi-version key space and leases."""

    name = "etcd"
    op_type = EtcdOp
    result_type = EtcdResult
    permission_forms = ("read {key}", "write {key}")
    op_names = tuple(dict.fromkeys(_OP_NAMES.values()))
    read_types = (Range, ReadTxn, LeaseTimeToLive, LeaseLeases)
    metrics = (
        MetricSpec("etcd_revision", "Current revision."),
        MetricSpec("etcd_compact_revision", "Oldest revision that can be read or watched."),
        MetricSpec("etcd_keys", "Number of keys."),
        MetricSpec("etcd_leases", "Number of leases."),
        MetricSpec("etcd_history_changes", "Number of changes retained for watchers and historical reads."),
        MetricSpec("etcd_history_bytes", "Accounted size of the retained changes."),
        MetricSpec("etcd_changes_total", "Keys written or deleted."),
        MetricSpec("etcd_lease_renewals_total", "Leases granted or renewed."),
        MetricSpec("etcd_lease_expiries_total", "Leases that have expired while this node was the leader."),
    )

    def __init__(self) -> None:
        self.store = Store()
        self.leases = LeaseManager(lambda: self.local_clock())  # noqa: PLW0108 - the node replaces the clock
        self.on_expiry: Callable[[int], None] = lambda lease_id: None
        """Called just before an expired lease is revoked. It must not change the state."""
        self.reported_expiries = 0
        """A count that `on_expiry` maintains. It is not replicated."""
        self._users = UserTable()
        self._recent_positions: deque[tuple[float, int]] = deque()  # Samples of (local time, end of the history).
        self._aged_position = 0
        self._purge_count = 0  # It numbers the purges that this node proposes, so that they cannot pile up.

    def tables(self) -> Iterable[Table[Any, Any]]:
        store = self.store
        return store.keys, store.history, store.counters, self.leases.table, self.leases.renewals, store.tombstones

    def attach_users(self, users: UserTable) -> None:
        self._users = users

    def rebuild_indexes(self) -> None:
        self.store.load_counters()

    def release_indexes(self) -> None:
        self.store.on_discarded()  # The indexes belong to the tables, and have been freed with them.

    def find_invalid_rows(self) -> Iterator[InvalidRow]:
        """Yield the rows that violate a limit or contradict other rows."""
        return find_invalid_rows(self.store, self.leases)

    def apply(self, op: EtcdOp, client: int) -> EtcdResult:
        store = self.store
        user_id = extract_user_id(client)
        position = store.end_position
        executor = RequestExecutor(store, self.leases, user_id)
        try:
            result = self._execute(op, executor, user_id)
        except RequestError as error:
            store.abort()
            result = error.failure
        if store.end_position != position:
            if store.is_history_overflowing():
                self._trim_history(store.end_position - position + 1, executor.written_bytes)
            store.commit()
        self.extra_cost += executor.cost
        return result

    def _trim_history(self, count: int, written_bytes: int) -> None:
        """Keep pace with a write in number and size, even if the oldest changes are tiny. `Sweep` does the rest."""
        store = self.store
        count = min(count, SWEEP_CHANGES_MAX)
        max_changes = count + written_bytes // ENTRY_OVERHEAD_BYTES
        if store.start_position not in store.history:  # A tombstone is in the way of all later changes.
            store.purge(max_changes)
        store.sweep(max_changes)

    def _execute(self, op: EtcdOp, executor: RequestExecutor, user_id: int) -> EtcdResult:
        store = self.store
        # The frequent operations come first, and avoid class patterns, which are slow.
        if isinstance(op, Put):
            validate_step(op)
            return executor.put(op)
        if isinstance(op, Txn):
            validate_txn(op)
            return executor.txn(op)
        if isinstance(op, Range):
            validate_step(op)
            return executor.range(op)
        match op:
            case DeleteRange():
                validate_step(op)
                return executor.delete_range(op)
            case Compact(revision):
                if revision <= store.compact_revision:
                    raise RequestError(errors.COMPACTED)
                if revision > store.revision:
                    raise RequestError(errors.FUTURE_REVISION)
                store.compact_revision = revision
            case Purge():
                store.purge(PURGE_KEYS_MAX)
                self._purge_count += 1
            case Sweep():
                store.sweep(SWEEP_CHANGES_MAX)
            case _:
                return self._execute_lease_op(op, executor, user_id)
        store.commit()
        return Done(store.revision)

    def _execute_lease_op(self, op: LeaseOp, executor: RequestExecutor, user_id: int) -> EtcdResult:
        leases = self.leases
        revision = self.store.revision
        match op:
            case LeaseKeepAlive():
                if user_id and leases.get_renewable(op.id, user_id):
                    self._check_attached_keys("write", op.id, user_id)
                return LeaseResult(revision, op.id, leases.renew(op.id, user_id))
            case LeaseGrant():
                return LeaseResult(revision, op.id, leases.grant(op.id, op.ttl, user_id))
            case LeaseTimeToLive():
                if leases.get_renewable(op.id, 0) is None:
                    return TimeToLiveResult(revision, op.id, -1)
                if op.keys:
                    self._check_attached_keys("read", op.id, user_id)
                keys = executor.list_attached_keys(op.id) if op.keys else ()
                return TimeToLiveResult(revision, op.id, leases.get_remaining_s(op.id), leases.table[op.id].ttl, keys)
            case LeaseLeases():
                self.extra_cost += len(leases.table) // 8
                return LeasesResult(revision, leases.list_renewable())
            case LeaseRevoke():
                self._check_attached_keys("write", op.id, user_id)
                executor.revoke(op.id)
            case Expire():
                if op.id in leases.table and leases.table[op.id].renewal == op.renewal:
                    self.on_expiry(op.id)
                    executor.revoke(op.id)
        return Done(self.store.revision)

    def _check_attached_keys(self, action: str, lease_id: int, user_id: int) -> None:
        """Raise `RequestError` unless a user may "read" or "write" every key of a lease."""
        if not user_id or self.leases.get_owned(lease_id, user_id) is None:
            return
        keys = self.store.get_attached_keys(lease_id)
        has_permission = self._users.has_permission
        if not keys or has_permission(user_id, (format_permission(action, min(keys), max(keys) + b"\0"),)):
            return
        if not has_permission(user_id, (format_permission(action, key) for key in keys)):
            raise RequestError(errors.PERMISSION_DENIED)

    def due_operations(self, now_ms: int) -> Sequence[Expire | Sweep | Purge]:
        """Return the expired leases, and the next sweeps and purges. The wall clock is ignored, because it can jump."""
        store = self.store
        sweeps = [Sweep(store.start_position)] if self._poll_history_age() and store.can_sweep() else []
        purge_count = PURGES_PER_POLL if store.tombstones.index.by_position else 0
        purges = [Purge(self._purge_count + index) for index in range(purge_count)]
        return [*self.leases.find_expired(), *sweeps, *purges]

    def _poll_history_age(self) -> bool:
        """Return whether the changes that a sweep could free are old enough, or their age does not matter."""
        store = self.store
        now = self.local_clock()
        samples = self._recent_positions
        if not samples or now >= samples[-1][0] + 1:
            samples.append((now, store.end_position))
        while now >= samples[0][0] + HISTORY_AGE_MIN_S:
            _, self._aged_position = samples.popleft()
        last = min(store.start_position + SWEEP_CHANGES_MAX, store.end_position) - 1
        return (
            last < self._aged_position
            or not store.is_history_full()
            or store.is_history_overflowing()
            or store.get_change(last).revision < store.compact_revision
        )

    def on_outage(self) -> None:
        self.leases.restart_timers()

    def on_recovery(self, time_ms: int) -> None:
        """Move the revision past all that were issued before, and compact so that watchers resynchronize.

        A fixed increment would repeat revisions if one backup were restored twice, so the revision follows the time.
        """
        store = self.store
        time_revision = (time_ms - TIME_ORIGIN_MS) * REVISIONS_PER_MS
        if store.revision >= REVISION_LIMIT:  # Data that predates 0.5.0 can count Unix microseconds.
            time_revision = time_ms * 1000
        self.leases.orphan_all()
        # If the clock is behind that of an earlier recovery, skip more revisions than a cluster issues in a year.
        store.revision = time_revision if time_revision > store.revision else store.revision + time_ms + 1
        store.compact_revision = store.revision
        store.commit()

    def on_import(self) -> None:
        """Give all leases to the operator, so that no new user inherits one."""
        for lease_id, lease in self.leases.table.items():
            self.leases.table[lease_id] = replace(lease, owner=0)

    def retain_result(self, result: EtcdResult) -> EtcdResult:
        return result if estimate_size(result) <= CACHED_RESULT_BYTES_MAX else errors.RESULT_DISCARDED

    def required_permissions(self, op: EtcdOp) -> Sequence[str]:
        return () if is_oversized(op) else list_permissions(op)

    def cost(self, op: EtcdOp) -> int:
        """Never rate a scan as cheap, so that scans cannot take the admission reserve from keep-alives."""
        if type(op) is Put:
            return 1
        if not isinstance(op, Txn):
            return 1 + CHEAP_REQUEST_COST_MAX if _is_scan(op) else 1
        if (parts := count_parts(op)) >= TXN_PARTS_MAX:
            return 1 + TXN_PARTS_MAX + CHEAP_REQUEST_COST_MAX
        for part in op.flatten():
            if getattr(part, "range_end", b""):
                return 1 + parts + CHEAP_REQUEST_COST_MAX
        return 1 + parts

    def has_variable_cost(self, op: EtcdOp) -> bool:
        if isinstance(op, Txn):
            return count_parts(op) >= CHEAP_REQUEST_COST_MAX or any(map(self._may_be_expensive, op.flatten()))
        return self._may_be_expensive(op)

    def _may_be_expensive(self, op: EtcdOp | Compare | Nested) -> bool:
        """Return whether a single operation may scan keys or copy a large value.

        This runs before the preceding commands of a batch are applied, so the put of a large value must end its batch.
        """
        if type(op) is Put:
            if self.store.tombstones.index.by_key:
                return True
            return len(op.value) > _LARGE_VALUE_BYTES or ((op.prev_kv or op.ignore_value) and self._is_large(op.key))
        if type(op) is Compare:
            return bool(op.range_end)
        if type(op) is Range:
            return bool(op.range_end or op.revision) or self._is_large(op.key)
        if type(op) is DeleteRange:
            return bool(op.range_end) or (op.prev_kv and self._is_large(op.key))
        if type(op) is LeaseKeepAlive:
            return self.store.count_stored_keys(op.id) > CHEAP_REQUEST_COST_MAX
        return type(op) in (LeaseRevoke, Expire, Sweep, Purge) or _is_scan(op)

    def _is_large(self, key: bytes) -> bool:
        return (kv := self.store.get(key)) is not None and len(kv.value) > _LARGE_VALUE_BYTES

    def may_grow_state(self, op: EtcdOp) -> bool:
        return type(op) is LeaseGrant or bool(_list_puts(op))

    def would_grow_state(self, op: EtcdOp) -> bool:
        """Return whether `op` grants a lease, or has a put in any branch that creates a key or lengthens its value."""
        return type(op) is LeaseGrant or any(
            (current := self.store.get(put.key)) is None or len(put.value) > len(current.value)
            for put in _list_puts(op)
        )

    def size(self) -> int:
        return self.store.keys.index.size + ENTRY_OVERHEAD_BYTES * len(self.leases.table)

    def op_name(self, op: EtcdOp) -> str:
        return _OP_NAMES[type(op)]

    def outcome(self, result: EtcdResult) -> str:
        return "rejected" if type(result) is Failure else "ok"

    def collect_metrics(self) -> Sequence[int]:
        store = self.store
        return (
            store.revision,
            max(store.compact_revision, 0),
            len(store.keys) - sum(tombstone.count for tombstone in store.tombstones.index.by_key),
            len(self.leases.table),
            len(store.history),
            store.history.index.size,
            store.end_position,
            self.leases.renewals.get(0, 0),
            self.reported_expiries,
        )


def _is_scan(op: EtcdOp | Compare | Nested) -> bool:
    """Return whether a single operation examines a number of keys or leases that depends on the state."""
    if type(op) is Range or type(op) is DeleteRange:
        return bool(op.range_end)
    return type(op) is LeaseLeases or (type(op) is LeaseTimeToLive and op.keys)


def _list_puts(op: EtcdOp) -> list[Put]:
    parts = op.flatten() if type(op) is Txn and not is_oversized(op) else (op,)
    return [part for part in parts if type(part) is Put]


def estimate_size(result: EtcdResult | NestedTxnResult | Nested) -> int:
    """Approximate the encoded size of a result, without copying its values."""
    size = 16
    if type(result) is PutResult:
        return size if result.prev_kv is None else size + measure_result(result.prev_kv)
    match result:
        case TxnResult():
            size += sum(map(estimate_size, result.responses + result.nested))
        case NestedTxnResult():
            size += sum(map(estimate_size, result.responses))
        case RangeResult(kvs=kvs) | DeleteRangeResult(prev_kvs=kvs):
            size += sum(map(measure_result, kvs))
        case DeferredResult():
            size += RESULT_BYTES_MAX
        case TimeToLiveResult():
            size += size * len(result.keys) + sum(map(len, result.keys))
        case LeasesResult():
            size += size * len(result.ids)
    return size
