"""Sorted, replicated tables with copy-on-write snapshots and rollback.

Clients choose the keys, and no choice may make an operation slow. Rows are therefore partitioned by key range into
shards of bounded size, each a dictionary::

    bounds         "f"       "m"
    shards    a … e   f … l   m … z      full shards are split; small neighbors are merged

A snapshot must reflect a single slot, but encoding a million rows takes a second, during which the node keeps applying
commands. `freeze` marks all shards as shared. The first write to a shared shard makes a shallow copy, which takes a few
microseconds.
"""

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Iterator
from itertools import islice
from operator import itemgetter
from typing import Any, Final, Generic, Protocol, Self, TypeVar

import msgspec

from paxos_twisted.common.limits import LIMITS
from paxos_twisted.protocol.command import wrap_in_array


class Comparable(Protocol):
    """A type that supports ordering."""

    def __lt__(self, other: Any, /) -> bool: ...


Key = TypeVar("Key", bound=Comparable)
Row = TypeVar("Row")

_encode = msgspec.msgpack.Encoder().encode
_get_key = itemgetter(0)

ABSENT: Final[Any] = object()
"""Undo log sentinel for a row that did not exist."""

ROW_GROUP_SIZE = 8
"""Number of rows encoded per call, for speed."""

ROW_GROUP_BYTES_MAX = 16 * 1024
"""Size above which a group of rows is encoded one row at a time."""

EncodedRows = tuple[int, bytes]
"""A row count and the concatenated msgpack encodings of that many `[key, row]` pairs."""

UndoEntry = tuple["Table[Any, Any]", Any, Any]
"""A table, a key and the previous row, or `ABSENT`."""


class ShardedTable(Generic[Key, Row]):
    """Base class for tables made of copy-on-write shards."""

    __slots__ = ("is_shared", "name", "row_type", "shards")

    def __init__(self, name: str, row_type: Any, shards: list[dict[Key, Row]]) -> None:
        self.name = name
        self.row_type = row_type
        """The type for decoding `[key, row]` pairs from a snapshot, such as `tuple[int, int]`."""
        self.shards = shards
        self.is_shared = [False] * len(shards)
        """For each shard, whether a snapshot may reference it, so that it must be copied before a write."""

    def __len__(self) -> int:
        return sum(map(len, self.shards))

    def items(self) -> Iterator[tuple[Key, Row]]:
        """Iterate over all rows, shard by shard.

        Yields:
            `(key, row)` pairs, in key order within each shard.
        """
        for shard in self.shards:
            yield from sorted(shard.items(), key=_get_key)

    def freeze(self) -> Iterator[EncodedRows]:
        """Return a lazy iterator over the current rows, encoded in a deterministic order.

        Later writes do not affect the iterator: the first write to each shard copies it.

        Returns:
            An iterator of `(row count, encoded rows)` pairs that `load` accepts.
        """
        self.is_shared = [True] * len(self.shards)
        return _encode_shards(deque(self.shards))

    def make_empty(self) -> Self:
        """Create an empty table.

        Returns:
            A table with the same type and settings as this one.
        """
        raise NotImplementedError

    def load(self, rows: EncodedRows) -> None:
        """Append rows in the order in which `freeze` produced them.

        Args:
            rows: A row count and the encoded rows, as produced by `freeze`.

        Raises:
            msgspec.ValidationError: The rows do not match `row_type`.
            ValueError: The rows do not sort after the existing ones.
        """
        raise NotImplementedError

    def replace_contents(self, other: Self) -> None:
        """Take ownership of the contents of `other`, which must not be used afterward.

        Args:
            other: A table of the same type, typically built with `make_empty` and `load`.
        """
        self.shards, self.is_shared = other.shards, other.is_shared

    def decode(self, rows: EncodedRows) -> list[tuple[Key, Row]]:
        """Decode rows produced by `freeze`.

        Args:
            rows: A row count and the encoded rows, as produced by `freeze`.

        Returns:
            The `(key, row)` pairs in their encoded order.

        Raises:
            msgspec.ValidationError: The rows do not match `row_type`.
        """
        count, body = rows
        decoded: list[tuple[Key, Row]] = msgspec.msgpack.decode(wrap_in_array(body, count), type=list[self.row_type])  # type: ignore[name-defined]
        return decoded


def _encode_shards(shards: deque[dict[Any, Any]]) -> Iterator[EncodedRows]:
    while shards:
        rows = sorted(shards.popleft().items(), key=_get_key)
        for offset in range(0, len(rows), ROW_GROUP_SIZE):
            group = rows[offset : offset + ROW_GROUP_SIZE]
            body = _encode(group)[1:]  # Strip the one-byte header of an array of up to 15 items.
            if len(body) <= ROW_GROUP_BYTES_MAX:
                yield len(group), body
            else:
                yield from [(1, _encode(row)) for row in group]


class Table(ShardedTable[Key, Row]):
    """A sorted mapping from keys to rows, with an undo log.

    Read with `get(key)`, `table[key]` or `scan(key)`. Write only with `writable(key)[key] = row`, `get_for_update(key)`
    or `pop(key)`, which log the previous row so that a failed operation can be rolled back.

    A hot path may replace existing rows directly in a shard that is not shared (see `copy_shard`), provided that
    nothing can raise after its first write. The undo log also drives quota accounting, so whether a write is logged
    must never depend on `is_shared`, which differs between replicas.

    Args:
        name: A name that is unique within the application.
        row_type: The type of a `(key, row)` pair, such as `tuple[str, int]`.
    """

    __slots__ = ("bounds", "shard_rows", "undo_log")

    def __init__(self, name: str, row_type: Any) -> None:
        super().__init__(name, row_type, [{}])
        self.bounds: list[Any] = []
        """Shard boundaries: keys of shard i < `bounds[i]` <= keys of shard i + 1."""
        self.undo_log: list[UndoEntry] | None = None
        """The list that receives undo entries, or None to disable logging."""
        self.shard_rows = LIMITS.shard_rows
        """Number of rows at which a shard is split."""

    def get(self, key: Key) -> Row | None:
        """Look up a row for reading.

        Args:
            key: The row's key.

        Returns:
            The row, which the caller must not modify, or None if the key does not exist.
        """
        return self.shards[bisect_right(self.bounds, key)].get(key)

    def __getitem__(self, key: Key) -> Row:
        return self.shards[bisect_right(self.bounds, key)][key]

    def scan(self, key: Key) -> Iterator[tuple[Key, Row]]:
        """Iterate over the rows from `key` onward. The table must not change during iteration.

        Args:
            key: The inclusive lower bound, which need not exist in the table.

        Yields:
            `(key, row)` pairs in ascending key order.
        """
        index = bisect_right(self.bounds, key)
        rows = sorted(self.shards[index].items(), key=_get_key)
        yield from islice(rows, bisect_left(rows, key, key=_get_key), None)
        for shard in islice(self.shards, index + 1, None):
            yield from sorted(shard.items(), key=_get_key)

    def writable(self, key: Key) -> dict[Key, Row]:
        """Prepare to write a row, saving its current value in the undo log if there is one.

        Args:
            key: The row's key.

        Returns:
            The shard in which to assign `key`. It is valid until the next write.
        """
        index = bisect_right(self.bounds, key)
        shard = self.copy_shard(index) if self.is_shared[index] else self.shards[index]
        if len(shard) >= self.shard_rows:
            shard = self._split_shard(index, key)
        if self.undo_log is not None:
            self.undo_log.append((self, key, shard.get(key, ABSENT)))
        return shard

    def copy_shard(self, index: int) -> dict[Key, Row]:
        """Replace a shared shard with a private copy.

        Args:
            index: The shard's position in `shards`.

        Returns:
            The copy, which can be modified without affecting a snapshot in progress.
        """
        shard = self.shards[index] = self.shards[index].copy()
        self.is_shared[index] = False
        return shard

    def get_for_update(self, key: Key) -> Row | None:
        """Replace a row with a shallow copy that may be modified in place.

        Args:
            key: The row's key.

        Returns:
            The copy, or None if the key does not exist.
        """
        shard = self.writable(key)
        row = shard.get(key)
        if row is not None:
            shard[key] = row = row.__copy__()  # type: ignore[attr-defined]
        return row

    def pop(self, key: Key) -> Row:
        """Remove a row.

        Args:
            key: The row's key.

        Returns:
            The removed row.

        Raises:
            KeyError: The key does not exist.
        """
        shard = self.writable(key)
        row = shard.pop(key)
        if len(shard) < self.shard_rows // 4 and self.bounds:
            self._merge_shards(bisect_right(self.bounds, key))
        return row

    def load(self, rows: EncodedRows) -> None:
        decoded = self.decode(rows)
        for offset in range(0, len(decoded), self.shard_rows):
            shard = dict(decoded[offset : offset + self.shard_rows])
            first_key: Any = decoded[offset][0]
            if self.shards[-1]:
                if first_key <= max(self.shards[-1]):
                    raise ValueError(f"the rows of {self.name} are not in order")
                self.bounds.append(first_key)
                self.shards.append(shard)
                self.is_shared.append(False)
            else:
                self.shards[-1] = shard

    def make_empty(self) -> Self:
        table = type(self)(self.name, self.row_type)
        table.shard_rows = self.shard_rows
        return table

    def replace_contents(self, other: Self) -> None:
        super().replace_contents(other)
        self.bounds = other.bounds

    def _split_shard(self, index: int, key: Key) -> dict[Key, Row]:
        """Split a shard into half-full shards, and return the one that covers `key`."""
        rows = sorted(self.shards[index].items(), key=_get_key)
        offsets = range(0, len(rows), self.shard_rows // 2)
        self.shards[index : index + 1] = [dict(rows[offset : offset + self.shard_rows // 2]) for offset in offsets]
        self.is_shared[index : index + 1] = [False] * len(offsets)
        self.bounds[index:index] = [rows[offset][0] for offset in offsets[1:]]
        return self.shards[bisect_right(self.bounds, key)]

    def _merge_shards(self, index: int) -> None:
        """Merge a shard with a neighbor if both are small, so that deletes do not leave many tiny shards."""
        for left in (index - 1, index):
            pair = self.shards[max(left, 0) : left + 2]
            if len(pair) == 2 and len(pair[0]) + len(pair[1]) <= self.shard_rows // 2:
                self.shards[left : left + 2] = [pair[0] | pair[1]]
                self.is_shared[left : left + 2] = [False]
                del self.bounds[left]
                return


def roll_back(undo_log: list[UndoEntry]) -> None:
    """Revert all writes in the undo log, and clear it."""
    entries = undo_log.copy()
    for table, key, row in reversed(entries):
        if row is not ABSENT:
            table.writable(key)[key] = row
        elif key in table.writable(key):
            table.pop(key)
    undo_log.clear()
