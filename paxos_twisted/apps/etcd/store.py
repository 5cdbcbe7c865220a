"""The multi-version key space.

One table has the current version of each key. The history is an undo log: each change records the version that it
replaced. A key's version at revision R is the one replaced by its first change after R, or the current one if there is
no such change. Compaction therefore only drops a prefix of the log, and every version is stored once.

Watchers use `Store.revision`, `compact_revision`, `end_position`, `find_position`, `get_change` and `get_event`.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator
from operator import attrgetter
from typing import Final, NamedTuple

import msgspec
from sortedcontainers import SortedList

from paxos_twisted.apps.etcd.indexed_table import IndexedTable
from paxos_twisted.apps.etcd.limits import ENTRY_OVERHEAD_BYTES, HISTORY_BYTES_MAX, HISTORY_CHANGES_MAX
from paxos_twisted.apps.etcd.operations import OPEN_END, KeyValue
from paxos_twisted.statemachine.table import Table

_get_revision: Final = attrgetter("revision")
_get_position: Final = attrgetter("position")


class Change(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A put or delete of one key. Positions are consecutive, and equal on all replicas."""

    position: int
    revision: int
    key: bytes
    previous: KeyValue | None


class Event(NamedTuple):
    """A change as reported to watchers. It is a delete if `kv.version` is 0."""

    kv: KeyValue
    prev_kv: KeyValue | None


class Counters(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The replicated form of the `Store` attributes with the same names."""

    revision: int = 1
    compact_revision: int = -1
    start_position: int = 0
    end_position: int = 0


class KeyIndex:
    """The current keys, in order and by lease."""

    def __init__(self) -> None:
        self.by_key: dict[bytes, KeyValue] = {}
        self.by_lease: dict[int, set[bytes]] = {}
        self.sorted_keys: SortedList[bytes] = SortedList()
        self.size = 0

    def update(self, key: bytes, old: KeyValue | None, new: KeyValue | None) -> None:
        """Account for an inserted, replaced or deleted key."""
        if old is None:
            self.sorted_keys.add(key)
        else:
            self.size -= _measure(key, old)
            if old.lease:
                self.by_lease[old.lease].remove(key)
                if not self.by_lease[old.lease]:
                    del self.by_lease[old.lease]
        if new is None:
            self.sorted_keys.remove(key)
            del self.by_key[key]
        else:
            self.size += _measure(key, new)
            self.by_key[key] = new
            if new.lease:
                self.by_lease.setdefault(new.lease, set()).add(key)


class HistoryIndex:
    """The retained changes of each key, oldest first."""

    def __init__(self) -> None:
        self.by_key: dict[bytes, list[Change]] = {}
        self.sorted_keys: SortedList[bytes] = SortedList()
        self.size = 0

    def update(self, position: int, old: Change | None, new: Change | None) -> None:
        """Account for an inserted, replaced or deleted change."""
        if old is not None:
            self.size -= _measure(old.key, old.previous)
            changes = self.by_key[old.key]
            del changes[bisect_left(changes, old.position, key=_get_position)]
            if not changes:
                del self.by_key[old.key]
                self.sorted_keys.remove(old.key)
        if new is not None:
            self.size += _measure(new.key, new.previous)
            if (earlier := self.by_key.get(new.key)) is None:
                self.by_key[new.key] = [new]
                self.sorted_keys.add(new.key)
            elif earlier[-1].position < position:
                earlier.append(new)
            else:
                insort(earlier, new, key=_get_position)


class Store:
    """The keys and their history. Writes share one new revision until `commit` or `abort`."""

    revision: int
    """The current revision."""
    compact_revision: int
    """The oldest revision that can be read or watched, or -1 before the first compaction."""
    start_position: int
    """The position of the oldest change that has not been freed."""
    end_position: int
    """The position of the next change."""

    def __init__(self) -> None:
        self.keys: IndexedTable[bytes, KeyValue, KeyIndex] = IndexedTable("keys", bytes, KeyValue, KeyIndex)
        self.history: IndexedTable[int, Change, HistoryIndex] = IndexedTable("history", int, Change, HistoryIndex)
        self.counters: Table[int, Counters] = Table("counters", int, Counters, validate=False)
        # Users cannot compact, so they would have no way to free a quota that was filled with history.
        self.history.is_charged = self.counters.is_charged = False
        self.keys.row_overhead_bytes = ENTRY_OVERHEAD_BYTES
        self.load_counters()

    def load_counters(self) -> None:
        """Reset the counters to their committed values."""
        self._committed = counters = self.counters.get(0) or Counters()
        self.revision, self.compact_revision = counters.revision, counters.compact_revision
        self.start_position, self.end_position = counters.start_position, counters.end_position

    # Reads

    def get(self, key: bytes, revision: int = 0) -> KeyValue | None:
        """Return a key's version at an uncompacted revision (by default, the current one), or None if it is absent."""
        if revision > 0 and (changes := self.history.index.by_key.get(key)) and changes[-1].revision > revision:
            return changes[bisect_right(changes, revision, key=_get_revision)].previous
        return self.keys.index.by_key.get(key)

    def scan(self, key: bytes, range_end: bytes) -> tuple[int, Iterator[KeyValue]]:
        """Return the number of current keys in a range, and a lazy iterator over them in key order."""
        count, keys = _select(self.keys.index, key, range_end)
        return count, map(self.keys.index.by_key.__getitem__, keys)

    def scan_history(self, key: bytes, range_end: bytes) -> tuple[int, Iterator[list[Change]]]:
        """Return the number of keys in a range that have changes, and a lazy iterator over each key's changes."""
        count, keys = _select(self.history.index, key, range_end)
        return count, map(self.history.index.by_key.__getitem__, keys)

    def get_attached_keys(self, lease: int) -> set[bytes]:
        """Return the keys of a lease. The caller must not modify the set."""
        return self.keys.index.by_lease.get(lease) or set()

    def find_position(self, revision: int) -> int:
        """Return the position of the first retained change at or after `revision`, or `end_position` if none exists."""
        positions = range(self.start_position, self.end_position)
        return self.start_position + bisect_left(positions, revision, key=lambda at: self.history[at].revision)

    def get_change(self, position: int) -> Change:
        """Return the change at a position, whose key and revision are cheaper to get than its event."""
        return self.history[position]

    def get_event(self, position: int) -> Event:
        """Return the event at a position whose revision is at least `compact_revision`."""
        change = self.history[position]
        key, revision = change.key, change.revision
        changes = self.history.index.by_key[key]
        if changes[-1] is change:
            kv = self.get(key)
        else:
            kv = changes[bisect_right(changes, position, key=_get_position)].previous
        kv = kv or KeyValue(key, mod_revision=revision)
        # As in etcd, `prev_kv` is a read at the preceding revision, which is skipped if the event creates the key.
        has_previous = kv.create_revision != revision and revision > self.compact_revision
        return Event(kv, self.get(key, revision - 1) if has_previous else None)

    # Writes

    def put(self, key: bytes, value: bytes, lease: int) -> None:
        """Write a new version of a key."""
        previous = self._record_change(key)
        if previous is None:
            self.keys[key] = KeyValue(key, self.revision, self.revision, 1, value, lease)
        else:
            self.keys[key] = KeyValue(key, previous.create_revision, self.revision, previous.version + 1, value, lease)

    def delete(self, key: bytes) -> None:
        """Delete an existing key."""
        self._record_change(key)
        del self.keys[key]

    def commit(self) -> None:
        """End the current revision and store the counters."""
        self._committed = Counters(self.revision, self.compact_revision, self.start_position, self.end_position)
        self.counters[0] = self._committed

    def abort(self) -> None:
        """Revert the puts and deletes since the last commit, which must be the operation's only writes."""
        for position in reversed(range(self._committed.end_position, self.end_position)):
            change = self.history.pop(position)
            if change.previous is None:
                del self.keys[change.key]
            else:
                self.keys[change.key] = change.previous
        if self.keys.undo_log:  # Otherwise the restored rows would be charged to the user whose request failed.
            self.keys.undo_log.clear()
        self.load_counters()

    def _record_change(self, key: bytes) -> KeyValue | None:
        previous, position = self.keys.index.by_key.get(key), self.end_position
        self.revision, self.end_position = self._committed.revision + 1, position + 1
        self.history[position] = Change(position, self.revision, key, previous)
        return previous

    # Compaction

    def is_history_full(self) -> bool:
        """Return whether the history is due for automatic compaction."""
        count = self.end_position - self.start_position
        return count > HISTORY_CHANGES_MAX or self.history.index.size > HISTORY_BYTES_MAX

    def can_sweep(self) -> bool:
        """Return whether the oldest change is compacted or in excess. The current revision is always retained."""
        oldest = self.history.get(self.start_position)
        retained_from = self.revision if self.is_history_full() else self.compact_revision
        return oldest is not None and oldest.revision < retained_from

    def sweep(self, max_changes: int) -> int:
        """Free up to `max_changes` changes, advance the compaction revision past them, and return their number."""
        count = 0
        while count < max_changes and self.can_sweep():
            self.compact_revision = max(self.compact_revision, self.history.pop(self.start_position).revision + 1)
            self.start_position += 1
            count += 1
        return count


def _measure(key: bytes, kv: KeyValue | None) -> int:
    return ENTRY_OVERHEAD_BYTES + len(key) + (0 if kv is None else len(key) + len(kv.value))


def _select(index: KeyIndex | HistoryIndex, key: bytes, range_end: bytes) -> tuple[int, Iterator[bytes]]:
    if not range_end:
        return (1, iter((key,))) if key in index.by_key else (0, iter(()))
    keys = index.sorted_keys
    start = keys.bisect_left(key)
    stop = len(keys) if range_end == OPEN_END else max(start, keys.bisect_left(range_end))
    return stop - start, keys.islice(start, stop)
