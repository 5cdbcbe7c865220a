"""Evaluation of a range of any size in short steps, at a fixed position in the history."""

from collections.abc import Generator, Iterator
from heapq import merge
from itertools import islice
from sys import maxsize
from typing import Final

from paxos_twisted.apps.etcd.executor import SORT_FIELDS
from paxos_twisted.apps.etcd.operations import KeyValue, Range, SortOrder, is_in_range
from paxos_twisted.server.etcd.watches.history import KEYS_PER_STEP, HistoryReader

SORT_BYTES_PER_KEY: Final = 12

Batches = Iterator[list[KeyValue]]
"""Keys in batches. A step that finds no key yields an empty batch, so that the consumer can pause."""


class RangeReader:
    """A range that can be read repeatedly with the same result. Unless it is sorted, that takes constant memory."""

    def __init__(self, history: HistoryReader, op: Range, position: int) -> None:
        self.count: int | None = None
        """The number of keys in the range before filters and the limit. Like `more`, it is set by `read`."""
        self.more = False
        self._history = history
        self._op = op
        self._position = position
        self._limit = op.limit if op.limit > 0 else maxsize

    @property
    def sort_bytes(self) -> int:
        """An estimate of the memory that sorting needs."""
        op = self._op
        store = self._history.store
        if not op.is_sorted or self._limit < KEYS_PER_STEP:
            return 0
        count = store.scan(op.key, op.range_end, revision=1)[0]
        if self._position < store.end_position:
            count += store.scan_history(op.key, op.range_end)[0]
        return SORT_BYTES_PER_KEY * count

    def read(self) -> Batches:
        """Yield the keys of the result.

        Raises:
            RpcError: The position has been released, or the state has been discarded.
        """
        op = self._op
        remaining = self._limit
        for batch in () if op.count_only else self._sort(self._select()) if op.is_sorted else self._select():
            yield list(map(op.strip_value, batch[:remaining])) if op.keys_only else batch[:remaining]
            if (remaining := remaining - len(batch)) < 0:
                self.more = True
                break
        if self.count is None:
            self.count = yield from self._count()

    def _select(self) -> Batches:
        op = self._op
        count = 0
        needed = maxsize if op.needs_all_keys else op.limit + 1
        for batch in self._history.scan(op.key, op.range_end, self._position):
            yield list(filter(op.matches, batch)) if op.is_filtered else batch[: needed - count]
            if (count := count + len(batch)) >= needed:
                return
        self.count = count

    def _sort(self, batches: Batches) -> Batches:
        get_field = SORT_FIELDS[self._op.sort_target]
        is_reversed = self._op.sort_order == SortOrder.DESCEND
        runs: list[list[KeyValue]] = []
        for batch in batches:
            best = runs.pop() if runs and self._limit < KEYS_PER_STEP else []  # A short result needs only one run.
            runs.append(sorted(best + batch, key=get_field, reverse=is_reversed)[: self._limit + 1])
            yield []
        kvs = merge(*runs, key=get_field, reverse=is_reversed)
        while batch := list(islice(kvs, KEYS_PER_STEP)):
            yield batch

    def _count(self) -> Generator[list[KeyValue], None, int]:
        """Count the keys by scanning them or by undoing the later changes, whichever are fewer."""
        history = self._history
        key = self._op.key
        range_end = self._op.range_end
        count = history.store.scan(key, range_end)[0]
        later = range(self._position, history.store.end_position)
        if len(later) > count:
            count = 0
            for batch in history.scan(key, range_end, self._position):
                count += len(batch)
                yield []
            return count
        for change in map(history.get_change, later):
            if is_in_range(change.key, key, range_end):
                exists = history.get_before(change.key, change.position + 1) is not None
                count += (change.previous is not None) - exists
            if not change.position % KEYS_PER_STEP:
                yield []
        return count
