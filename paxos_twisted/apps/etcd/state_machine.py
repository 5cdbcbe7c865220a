"""The etcd state machine.

Quotas count current keys and leases, so a delete frees space immediately. The history has its own bound, which
automatic compaction enforces.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from paxos_twisted.apps.etcd import errors
from paxos_twisted.apps.etcd.errors import RequestError
from paxos_twisted.apps.etcd.executor import RequestExecutor, measure_result
from paxos_twisted.apps.etcd.integrity import find_invalid_rows
from paxos_twisted.apps.etcd.leases import LeaseManager
from paxos_twisted.apps.etcd.limits import (
    CACHED_RESULT_BYTES_MAX,
    ENTRY_OVERHEAD_BYTES,
    SWEEP_CHANGES_MAX,
    TXN_PARTS_MAX,
)
from paxos_twisted.apps.etcd.operations import (
    Compact,
    Compare,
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
from paxos_twisted.apps.etcd.permissions import list_permissions
from paxos_twisted.apps.etcd.store import Store
from paxos_twisted.apps.etcd.validation import count_parts, is_oversized, validate_step, validate_txn
from paxos_twisted.apps.row_validation import InvalidRow
from paxos_twisted.common.limits import CHEAP_REQUEST_COST_MAX
from paxos_twisted.statemachine.application import Application, MetricSpec
from paxos_twisted.statemachine.table import Table
from paxos_twisted.statemachine.users import extract_user_id

REVISIONS_PER_MS: Final = 1000
"""A rate that no cluster reaches. Unix time at this rate stays below 2**53, and so exact in JavaScript, until 2255."""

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
    LeaseGrant: "grant",
    LeaseRevoke: "revoke",
    LeaseKeepAlive: "keepalive",
    LeaseTimeToLive: "timetolive",
    LeaseLeases: "leases",
    Expire: "expire",
}


class Etcd(Application):
    """The state machine for etcd's multi-version key space and leases."""

    name = "etcd"
    op_type = EtcdOp
    result_type = EtcdResult
    op_names = tuple(dict.fromkeys(_OP_NAMES.values()))
    read_types = (Range, ReadTxn, LeaseTimeToLive, LeaseLeases)
    has_deadlines = True
    requires_leader = True
    has_exact_quota = True
    metrics = (
        MetricSpec("etcd_revision", "Current revision."),
        MetricSpec("etcd_compact_revision", "Oldest revision that can be read or watched."),
        MetricSpec("etcd_keys", "Number of keys."),
        MetricSpec("etcd_leases", "Number of leases."),
        MetricSpec("etcd_history_changes", "Number of changes retained for watchers and historical reads."),
        MetricSpec("etcd_history_bytes", "Accounted size of the retained changes."),
        MetricSpec("etcd_changes_total", "Keys written or deleted."),
        MetricSpec("etcd_lease_renewals_total", "Leases granted or renewed."),
    )

    def __init__(self) -> None:
        self.store = Store()
        self.leases = LeaseManager(lambda: self.local_clock())  # noqa: PLW0108 - the node replaces the clock

    def tables(self) -> Iterable[Table[Any, Any]]:
        return self.store.keys, self.store.history, self.store.counters, self.leases.table, self.leases.renewals

    def rebuild_indexes(self) -> None:
        self.store.load_counters()

    def find_invalid_rows(self) -> Iterator[InvalidRow]:
        """Yield the rows that violate a limit or contradict other rows."""
        return find_invalid_rows(self.store, self.leases)

    def apply(self, op: EtcdOp, client: int) -> EtcdResult:
        store, user_id = self.store, extract_user_id(client)
        executor, position = RequestExecutor(store, self.leases, user_id), store.end_position
        try:
            result = self._execute(op, executor, user_id)
        except RequestError as error:
            store.abort()
            result = error.failure
        self.extra_cost += executor.cost
        if store.end_position != position:
            if store.is_history_full():
                # Keep pace with the writes in number and size, even if the oldest are tiny. `Sweep` does the rest.
                count = store.end_position - position + 1
                swept = store.sweep(count + executor.written_bytes // ENTRY_OVERHEAD_BYTES)
                self.extra_cost += max(0, swept - count)
            store.commit()
        return result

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
            case Sweep():
                self.extra_cost += store.sweep(SWEEP_CHANGES_MAX)
            case _:
                return self._execute_lease_op(op, executor, user_id)
        store.commit()
        return Done(store.revision)

    def _execute_lease_op(self, op: LeaseOp, executor: RequestExecutor, user_id: int) -> EtcdResult:
        leases, revision = self.leases, self.store.revision
        match op:
            case LeaseKeepAlive():
                return LeaseResult(revision, op.id, leases.renew(op.id, user_id))
            case LeaseGrant():
                return LeaseResult(revision, op.id, leases.grant(op.id, op.ttl, user_id))
            case LeaseTimeToLive():
                if op.id not in leases.table:
                    return TimeToLiveResult(revision, op.id, -1)
                keys = executor.list_attached_keys(op.id) if op.keys else ()
                return TimeToLiveResult(revision, op.id, leases.get_remaining_s(op.id), leases.table[op.id].ttl, keys)
            case LeaseLeases():
                self.extra_cost += len(leases.table) // 8
                return LeasesResult(revision, tuple(leases.table))
            case LeaseRevoke():
                executor.revoke(op.id)
            case Expire():
                if op.id in leases.table and leases.table[op.id].renewal == op.renewal:
                    executor.revoke(op.id)
        return Done(self.store.revision)

    def due_operations(self, now_ms: int) -> Sequence[Expire | Sweep]:
        """Return the expired leases and the next sweep. The wall clock is ignored, because it can jump."""
        sweeps = [Sweep(self.store.start_position)] if self.store.can_sweep() else []
        return [*self.leases.find_expired(), *sweeps]

    def on_outage(self) -> None:
        self.leases.restart_timers()

    def on_recovery(self, time_ms: int) -> None:
        """Move the revision past all that were issued before, and compact so that watchers resynchronize.

        A fixed increment would repeat revisions if one backup were restored twice, so the revision follows the time.
        """
        store, time_revision = self.store, time_ms * REVISIONS_PER_MS
        # If the clock is behind that of an earlier recovery, skip more revisions than a cluster issues in a year.
        store.revision = time_revision if time_revision > store.revision else store.revision + time_ms + 1
        store.compact_revision = store.revision
        store.commit()

    def retain_result(self, result: EtcdResult) -> EtcdResult:
        return result if _estimate_size(result) <= CACHED_RESULT_BYTES_MAX else errors.RESULT_DISCARDED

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
            return len(op.value) > _LARGE_VALUE_BYTES or ((op.prev_kv or op.ignore_value) and self._is_large(op.key))
        if type(op) is Compare:
            return bool(op.range_end)
        if type(op) is Range:
            return bool(op.range_end or op.revision) or self._is_large(op.key)
        if type(op) is DeleteRange:
            return bool(op.range_end) or (op.prev_kv and self._is_large(op.key))
        return type(op) in (LeaseRevoke, Expire, Sweep) or _is_scan(op)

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
            len(store.keys),
            len(self.leases.table),
            len(store.history),
            store.history.index.size,
            store.end_position,
            self.leases.renewals.get(0, 0),
        )


def _is_scan(op: EtcdOp | Compare | Nested) -> bool:
    """Return whether a single operation examines a number of keys or leases that depends on the state."""
    if type(op) is Range or type(op) is DeleteRange:
        return bool(op.range_end)
    return type(op) is LeaseLeases or (type(op) is LeaseTimeToLive and op.keys)


def _list_puts(op: EtcdOp) -> list[Put]:
    parts = op.flatten() if type(op) is Txn and not is_oversized(op) else (op,)
    return [part for part in parts if type(part) is Put]


def _estimate_size(result: EtcdResult | NestedTxnResult | Nested) -> int:
    """Approximate the encoded size of a write result, without copying its values."""
    size = 16
    if type(result) is PutResult:
        return size if result.prev_kv is None else size + measure_result(result.prev_kv)
    match result:
        case TxnResult():
            size += sum(map(_estimate_size, result.responses + result.nested))
        case NestedTxnResult():
            size += sum(map(_estimate_size, result.responses))
        case RangeResult(kvs=kvs) | DeleteRangeResult(prev_kvs=kvs):
            size += sum(map(measure_result, kvs))
    return size
