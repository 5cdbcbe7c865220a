"""The multi-version key space.

One table has the current version of each key. The history is an undo log: each change records the version that it
replaced. A key's version at revision R is the one replaced by its first change after R, or the current one if there is
no such change. Compaction therefore only drops a prefix of the log, and every version is stored once.

Deleted keys may remain in the table for a while, with gaps in the history. See `paxos_twisted.apps.etcd.tombstones`.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterator
from heapq import nsmallest
from itertools import chain
from operator import attrgetter
from typing import Final

import msgspec
from sortedcontainers import SortedList

from paxos_twisted.apps.etcd.indexed_table import IndexedTable
from paxos_twisted.apps.etcd.limits import (
    ENTRY_OVERHEAD_BYTES,
    HISTORY_BURST_BYTES_MAX,
    HISTORY_BYTES_MAX,
    HISTORY_CHANGES_MAX,
    PURGE_BYTES_MAX,
    PURGE_KEYS_MAX,
)
from paxos_twisted.apps.etcd.operations import OPEN_END, KeyValue
from paxos_twisted.apps.etcd.tombstones import Tombstone, TombstoneIndex
from paxos_twisted.statemachine.tables.table import EncodedRows, Table, UndoEntry, roll_back

PURGED_KEYS_PER_SPLIT: Final = 32
"""Number of keys that a put purges when it splits a tombstone. This bounds the number of tombstones."""

_get_revision: Final = attrgetter("revision")
_get_position: Final = attrgetter("position")


class Change(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A put or delete of one key. Positions are consecutive, and equal on all replicas."""

    position: int
    revision: int
    key: bytes
    previous: KeyValue | None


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

    def find_next(self, key: bytes, position: int) -> Change | None:
        """Return a key's first change at or after a position, if any."""
        changes = self.by_key.get(key)
        if changes is None or changes[-1].position < position:
            return None
        return changes[bisect_left(changes, position, key=_get_position)]


class KeyTable(IndexedTable[bytes, KeyValue, KeyIndex]):
    """The current version of each key."""

    __slots__ = ()

    def decode(self, rows: EncodedRows) -> list[tuple[bytes, KeyValue]]:
        """Decode a snapshot's rows, keeping only one of the two copies of each key."""
        return [(row.key if row.key == key else key, row) for key, row in super().decode(rows)]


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
    is_discarded: bool
    """Whether the tables are empty only because a snapshot is being loaded."""

    def __init__(self) -> None:
        self.keys = KeyTable("keys", bytes, KeyValue, KeyIndex)
        self.history: IndexedTable[int, Change, HistoryIndex] = IndexedTable("history", int, Change, HistoryIndex)
        self.counters: Table[int, Counters] = Table("counters", int, Counters, validate=False)
        self.tombstones: IndexedTable[int, Tombstone, TombstoneIndex] = IndexedTable(
            "tombstones", int, Tombstone, TombstoneIndex
        )
        # Users cannot compact, so they would have no way to free a quota that was filled with history.
        self.history.is_charged = self.counters.is_charged = self.tombstones.is_charged = False
        self.keys.row_overhead_bytes = ENTRY_OVERHEAD_BYTES
        self._undo_log: list[UndoEntry] = []  # A replicated state substitutes its own.
        self.keys.undo_log = self.history.undo_log = self.tombstones.undo_log = self._undo_log
        self.on_freed: Callable[[Change], None] = lambda change: None
        """Local observer of each change that leaves the history."""
        self.load_counters()

    def load_counters(self) -> None:
        """Reset the counters to their committed values."""
        self._undo_log.clear()
        self._committed = counters = self.counters.get(0) or Counters()
        self.revision, self.compact_revision = counters.revision, counters.compact_revision
        self.start_position, self.end_position = counters.start_position, counters.end_position
        self.is_discarded = False

    def on_discarded(self) -> None:
        """Treat the whole history as freed. The revision stays, because response headers must not go backward."""
        self.start_position = self.end_position
        self.is_discarded = True

    # Reads

    def get(self, key: bytes, revision: int = 0) -> KeyValue | None:
        """Return a key's version at an uncompacted revision (by default, the current one), or None if it is absent."""
        if revision > 0 and (changes := self.history.index.by_key.get(key)) and changes[-1].revision > revision:
            return changes[bisect_right(changes, revision, key=_get_revision)].previous
        if self.tombstones.index.by_key and self.is_hidden(key, revision):
            return None
        return self.keys.index.by_key.get(key)

    def is_hidden(self, key: bytes, revision: int = 0) -> bool:
        """Return whether a tombstone covers a key at a revision (by default, the current one)."""
        tombstone = self.tombstones.index.find_covering(key)
        return tombstone is not None and not 0 < revision < tombstone.revision

    def scan(self, key: bytes, range_end: bytes, revision: int = 0) -> tuple[int, Iterator[KeyValue]]:
        """Return the number of current keys in a range, and a lazy iterator over them in key order.

        Given a revision, this includes the keys that later tombstones cover.
        """
        index = self.keys.index
        if self.tombstones.index.by_key:
            spans = self._find_visible_spans(key, range_end, revision)
            count = sum(map(len, spans))
            keys: Iterator[bytes] = chain.from_iterable(index.sorted_keys.islice(s.start, s.stop) for s in spans)
        else:
            count, keys = _select(index, key, range_end)
        return count, map(index.by_key.__getitem__, keys)

    def _find_visible_spans(self, key: bytes, range_end: bytes, revision: int = 0) -> list[range]:
        """Return the ranks of the stored keys in a range that no tombstone covers at a revision."""
        keys = self.keys.index.sorted_keys
        spans = []
        start, stop = _find_ranks(keys, key, range_end or key + b"\0")
        for tombstone in self.tombstones.index.find_overlapping(key, range_end):
            if not 0 < revision < tombstone.revision:
                rank = keys.bisect_left(tombstone.first)
                spans.append(range(start, rank))
                start = rank + tombstone.count
        return [span for span in (*spans, range(start, stop)) if span]

    def scan_history(self, key: bytes, range_end: bytes) -> tuple[int, Iterator[list[Change]]]:
        """Return the number of keys in a range that have changes, and a lazy iterator over each key's changes."""
        count, keys = _select(self.history.index, key, range_end)
        return count, map(self.history.index.by_key.__getitem__, keys)

    def get_attached_keys(self, lease: int) -> set[bytes]:
        """Return the keys of a lease. The caller must not modify the set."""
        keys = self.keys.index.by_lease.get(lease) or set()
        return {key for key in keys if not self.is_hidden(key)} if self.tombstones.index.by_key else keys

    def count_stored_keys(self, lease: int) -> int:
        """Return the number of keys of a lease, including those that await purging."""
        return len(self.keys.index.by_lease.get(lease, ()))

    def find_position(self, revision: int) -> int:
        """Return the position of the first retained change at or after `revision`, or `end_position` if none exists."""
        positions = range(self.start_position, self.end_position)
        return self.start_position + bisect_left(positions, revision, key=lambda at: self.get_change(at).revision)

    def get_change(self, position: int) -> Change:
        """Return the change at a retained position."""
        if (change := self.history.get(position)) is not None:
            return change
        tombstone = self.tombstones.index.find_reserving(position)
        index = self.keys.index
        key = index.sorted_keys[index.sorted_keys.bisect_left(tombstone.first) + position - tombstone.position]
        return Change(position, tombstone.revision, key, index.by_key[key])

    def get_before(self, key: bytes, position: int) -> KeyValue | None:
        """Return a key's version before the change at a position, unless a later change of it has been freed."""
        if (change := self.history.index.find_next(key, position)) is not None:
            return change.previous
        tombstones = self.tombstones.index
        tombstone = tombstones.find_covering(key) if tombstones.by_key else None
        if tombstone is not None and tombstone.position + self._find_offset(tombstone, key) < position:
            return None
        return self.keys.index.by_key.get(key)

    # Writes

    def put(self, key: bytes, value: bytes, lease: int) -> None:
        """Write a new version of a key."""
        if self.tombstones.index.by_key:
            self._uncover(key)
        previous = self._record_change(key)
        if previous is None:
            self.keys[key] = KeyValue(key, self.revision, self.revision, 1, value, lease)
        else:
            key = previous.key  # All versions share one copy.
            self.keys[key] = KeyValue(key, previous.create_revision, self.revision, previous.version + 1, value, lease)

    def delete(self, key: bytes) -> None:
        """Delete an existing key."""
        self._record_change(key)
        del self.keys[key]

    def delete_lazily(self, key: bytes, range_end: bytes) -> None:
        """Delete a range by covering its keys with tombstones."""
        for span in self._find_visible_spans(key, range_end):
            self.revision = self._committed.revision + 1
            self._add_tombstone(self.end_position, self.revision, span)
            self.end_position += len(span)

    def commit(self) -> None:
        """End the current revision and store the counters."""
        self._committed = Counters(self.revision, self.compact_revision, self.start_position, self.end_position)
        self.counters[0] = self._committed
        self._undo_log.clear()

    def abort(self) -> None:
        """Revert the writes of the current operation."""
        assert self.keys.undo_log is not None
        roll_back(self.keys.undo_log)
        self.load_counters()

    def _record_change(self, key: bytes) -> KeyValue | None:
        previous = self.keys.index.by_key.get(key)
        position = self.end_position
        self.revision = self._committed.revision + 1
        self.end_position = position + 1
        self.history[position] = Change(position, self.revision, key if previous is None else previous.key, previous)
        return previous

    # Tombstones

    def purge(self, max_keys: int) -> None:
        """Remove up to `max_keys` of the keys that the oldest tombstones cover. Large keys count as several."""
        index = self.keys.index
        budget = max_keys
        while budget > 0 and self.tombstones.index.by_position:
            tombstone = self.tombstones.index.by_position[0]
            count = 0
            for key in index.sorted_keys.irange(tombstone.first, tombstone.last):
                count += 1
                budget -= 1 + _measure(key, index.by_key[key]) * PURGE_KEYS_MAX // PURGE_BYTES_MAX
                if budget <= 0:
                    break
            self._purge_span(tombstone, 0, count)

    def purge_attached_keys(self, lease: int) -> None:
        """Purge some of a lease's deleted keys, if it has any, to make room for others."""
        if self.tombstones.index.by_key:
            for key in nsmallest(PURGED_KEYS_PER_SPLIT, filter(self.is_hidden, self.keys.index.by_lease[lease])):
                self._uncover(key)

    def _uncover(self, key: bytes) -> None:
        """Split the tombstone that covers a key, if there is one, and purge the key."""
        if (tombstone := self.tombstones.index.find_covering(key)) is not None:
            offset = self._find_offset(tombstone, key)
            self._purge_span(tombstone, offset, offset + (key in self.keys.index.by_key))
            self.purge(PURGED_KEYS_PER_SPLIT)

    def _purge_span(self, tombstone: Tombstone, start: int, stop: int) -> None:
        """Move a tombstone's keys from offset `start` to `stop` into the history, and split it there."""
        keys = self.keys.index.sorted_keys
        position = tombstone.position
        revision = tombstone.revision
        rank = keys.bisect_left(tombstone.first)
        del self.tombstones[position]
        self._add_tombstone(position, revision, range(rank, rank + start))
        self._add_tombstone(position + stop, revision, range(rank + stop, rank + tombstone.count))
        for at, key in enumerate(keys[rank + start : rank + stop], position + start):
            self.history[at] = Change(at, revision, key, self.keys.pop(key))

    def _add_tombstone(self, position: int, revision: int, ranks: range) -> None:
        if ranks:
            keys = self.keys.index.sorted_keys
            self.tombstones[position] = Tombstone(position, revision, len(ranks), keys[ranks[0]], keys[ranks[-1]])

    def _find_offset(self, tombstone: Tombstone, key: bytes) -> int:
        keys = self.keys.index.sorted_keys
        return keys.bisect_left(key) - keys.bisect_left(tombstone.first)

    # Compaction

    def is_history_overflowing(self) -> bool:
        """Return whether even recent changes must be compacted."""
        return self.history.index.size > HISTORY_BURST_BYTES_MAX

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
            change = self.history.pop(self.start_position)
            self.on_freed(change)
            self.compact_revision = max(self.compact_revision, change.revision + 1)
            self.start_position += 1
            count += 1
        return count


def _measure(key: bytes, kv: KeyValue | None) -> int:
    return ENTRY_OVERHEAD_BYTES + len(key) + (0 if kv is None else len(key) + len(kv.value))


def _select(index: KeyIndex | HistoryIndex, key: bytes, range_end: bytes) -> tuple[int, Iterator[bytes]]:
    if not range_end:
        return (1, iter((key,))) if key in index.by_key else (0, iter(()))
    start, stop = _find_ranks(index.sorted_keys, key, range_end)
    return stop - start, index.sorted_keys.islice(start, stop)


def _find_ranks(keys: SortedList[bytes], key: bytes, range_end: bytes) -> tuple[int, int]:
    start = keys.bisect_left(key)
    return start, len(keys) if range_end == OPEN_END else max(start, keys.bisect_left(range_end))
