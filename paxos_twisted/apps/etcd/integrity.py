"""Validation of imported rows."""

from collections.abc import Iterator
from heapq import merge
from operator import itemgetter

from paxos_twisted.apps.etcd.leases import LAST_ORPHANED, LeaseManager
from paxos_twisted.apps.etcd.limits import KEY_BYTES_MAX, LEASE_KEYS_MAX, LEASE_TTL_MAX_S, LEASE_TTL_MIN_S
from paxos_twisted.apps.etcd.operations import KeyValue
from paxos_twisted.apps.etcd.store import Change, Counters, Store
from paxos_twisted.apps.etcd.tombstones import Tombstone
from paxos_twisted.common.limits import COMMAND_BYTES_MAX
from paxos_twisted.statemachine.tables.row_validation import InvalidRow, are_valid_counters


def find_invalid_rows(store: Store, leases: LeaseManager) -> Iterator[InvalidRow]:
    """Yield the rows that violate a limit or contradict other rows."""
    counters = store.counters.get(0) or Counters()
    yield from _check_tombstones(store)
    yield from _check_history(store, counters)
    yield from _check_leases(store, leases)
    for key, kv in store.keys.items():
        changes = store.history.index.by_key.get(key)
        if not _is_valid_version(key, kv, counters.revision):
            yield store.keys, key, "the row must match its key, respect the size limits and have past revisions"
        if kv.mod_revision != changes[-1].revision if changes else kv.mod_revision > max(counters.compact_revision, 1):
            yield store.keys, key, "mod_revision must be that of the key's last change, or be compacted"
        if kv.lease and kv.lease not in leases.table and not store.is_hidden(key):
            yield store.keys, key, f"lease {kv.lease} does not exist"


def _check_tombstones(store: Store) -> Iterator[InvalidRow]:
    index = store.keys.index
    previous_key = b""
    for row in store.tombstones.index.by_key:
        keys = list(index.sorted_keys.irange(row.first, row.last))
        if row.first <= previous_key or (len(keys), *keys[:1], *keys[-1:]) != (row.count, row.first, row.last):
            yield store.tombstones, row.position, "the row must match the stored keys, and overlap no other row"
        if any(store.history.index.find_next(key, row.position) for key in keys):
            yield store.tombstones, row.position, "the keys must have no later changes"
        previous_key = row.last


def _check_history(store: Store, counters: Counters) -> Iterator[InvalidRow]:
    reserved = sum(tombstone.count for tombstone in store.tombstones.values())
    for key, row in store.counters.items():
        if key or not are_valid_counters(row.revision - 1, row.start_position, row.revision - row.compact_revision):
            yield store.counters, key, "the key must be 0, and the revision positive and not compacted"
        if row.end_position - row.start_position != len(store.history) + reserved:
            yield store.counters, key, "the positions must span exactly the rows of the history"
    revision = 1
    expected = counters.start_position
    rows: Iterator[tuple[int, Change | Tombstone]]
    rows = iter(merge(store.history.items(), store.tombstones.items(), key=itemgetter(0)))
    for position, change in rows:
        table = store.history if isinstance(change, Change) else store.tombstones
        if not expected == position == change.position < counters.end_position:
            yield table, position, "positions must be consecutive and match the counters"
        if not revision <= change.revision <= counters.revision:
            yield table, position, "revisions must be in order and at most the current revision"
        revision = change.revision
        if isinstance(change, Tombstone):
            expected += change.count
            continue
        expected += 1
        if not _is_valid_version(change.key, change.previous or KeyValue(change.key, 1, 1, 1), revision):
            yield table, position, "the key or its previous version is invalid"


def _check_leases(store: Store, leases: LeaseManager) -> Iterator[InvalidRow]:
    for key, renewal in leases.renewals.items():
        if key not in (0, LAST_ORPHANED) or not are_valid_counters(renewal, leases.renewals.get(0, 0) - renewal):
            yield leases.renewals, key, "the key must be 0 or 1, and the row a valid counter"
    for lease_id, lease in leases.table.items():
        if not (lease_id and -(2**63) <= lease_id < 2**63 and LEASE_TTL_MIN_S <= lease.ttl <= LEASE_TTL_MAX_S):
            yield leases.table, lease_id, "the ID or the TTL is out of range"
        if not are_valid_counters(lease.owner, lease.renewal, leases.renewals.get(0, 0) - lease.renewal):
            yield leases.table, lease_id, "the owner or the renewal number is out of range"
        if len(store.get_attached_keys(lease_id)) > LEASE_KEYS_MAX:
            yield leases.table, lease_id, f"a lease can have at most {LEASE_KEYS_MAX} keys"


def _is_valid_version(key: bytes, kv: KeyValue, revision: int) -> bool:
    return (
        kv.key == key
        and 0 < len(key) <= KEY_BYTES_MAX
        and len(key) + len(kv.value) <= COMMAND_BYTES_MAX
        and 0 < kv.create_revision <= kv.mod_revision <= revision
        and are_valid_counters(kv.version - 1)
    )
