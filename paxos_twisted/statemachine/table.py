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
from paxos_twisted.protocol.command import array_of


class Comparable(Protocol):
    """A type that supports ordering."""

    def __lt__(self, other: Any, /) -> bool: ...


Key = TypeVar("Key", bound=Comparable)
Row = TypeVar("Row")

_encode = msgspec.msgpack.Encoder().encode
_first = itemgetter(0)

ABSENT: Final[Any] = object()
"""Undo log sentinel for a row that did not exist."""

ROWS_AT_ONCE = 8
"""Number of rows encoded per call, for speed."""

LONG_BYTES = 16 * 1024
"""Size above which a group of rows is encoded one row at a time."""

Rows = tuple[int, bytes]
"""A row count and the concatenated msgpack encodings of that many `[key, row]` pairs."""

Note = tuple["Table[Any, Any]", Any, Any]
"""A table, a key and the previous row, or `ABSENT`."""


class Parts(Generic[Key, Row]):
    """Base class for tables made of copy-on-write shards."""

    __slots__ = ("is_shown", "name", "parts", "row_type")

    def __init__(self, name: str, row_type: Any, parts: list[dict[Key, Row]]) -> None:
        self.name = name
        self.row_type = row_type
        """The type for decoding `[key, row]` pairs from a snapshot, such as `tuple[int, int]`."""
        self.parts = parts
        self.is_shown = [False] * len(parts)
        """For each shard, whether a snapshot may reference it, so that it must be copied before a write."""

    def __len__(self) -> int:
        return sum(map(len, self.parts))

    def items(self) -> Iterator[tuple[Key, Row]]:
        """Yield all `(key, row)` pairs, shard by shard and in key order within each shard."""
        for part in self.parts:
            yield from sorted(part.items(), key=_first)

    def freeze(self) -> Iterator[Rows]:
        """Return a lazy iterator over the current rows, encoded in a deterministic order.

        Later writes do not affect the iterator: the first write to each shard copies it.
        """
        self.is_shown = [True] * len(self.parts)
        return _develop(deque(self.parts))

    def like(self) -> Self:
        """Return an empty table with the same type and settings."""
        raise NotImplementedError

    def load(self, rows: Rows) -> None:
        """Append rows in the order in which `freeze` produced them.

        Raises:
            msgspec.ValidationError: The rows do not match `row_type`.
            ValueError: The rows do not sort after the existing ones.
        """
        raise NotImplementedError

    def take_over(self, other: Self) -> None:
        """Take ownership of the contents of `other`, which must not be used afterward."""
        self.parts, self.is_shown = other.parts, other.is_shown

    def decode(self, rows: Rows) -> list[tuple[Key, Row]]:
        """Decode rows produced by `freeze`.

        Raises:
            msgspec.ValidationError: The rows do not match `row_type`.
        """
        count, body = rows
        found: list[tuple[Key, Row]] = msgspec.msgpack.decode(array_of(body, count), type=list[self.row_type])  # type: ignore[name-defined]
        return found


def _develop(parts: deque[dict[Any, Any]]) -> Iterator[Rows]:
    while parts:
        rows = sorted(parts.popleft().items(), key=_first)
        for at in range(0, len(rows), ROWS_AT_ONCE):
            some = rows[at : at + ROWS_AT_ONCE]
            body = _encode(some)[1:]  # Strip the one-byte header of an array of up to 15 items.
            if len(body) <= LONG_BYTES:
                yield len(some), body
            else:
                yield from [(1, _encode(row)) for row in some]


class Table(Parts[Key, Row]):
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

    __slots__ = ("bounds", "notes", "part_rows")

    def __init__(self, name: str, row_type: Any) -> None:
        super().__init__(name, row_type, [{}])
        self.bounds: list[Any] = []
        """Shard boundaries: keys of shard i < `bounds[i]` <= keys of shard i + 1."""
        self.notes: list[Note] | None = None
        """The list that receives undo entries, or None to disable logging."""
        self.part_rows = LIMITS.part_rows
        """Number of rows at which a shard is split."""

    def get(self, key: Key) -> Row | None:
        """Return the row for `key`, or None if there is none. The caller must not modify it."""
        return self.parts[bisect_right(self.bounds, key)].get(key)

    def __getitem__(self, key: Key) -> Row:
        return self.parts[bisect_right(self.bounds, key)][key]

    def walk(self, key: Key) -> Iterator[tuple[Key, Row]]:
        """Yield the `(key, row)` pairs from `key` onward in order. The table must not change during iteration."""
        at = bisect_right(self.bounds, key)
        rows = sorted(self.parts[at].items(), key=_first)
        yield from islice(rows, bisect_left(rows, key, key=_first), None)
        for part in islice(self.parts, at + 1, None):
            yield from sorted(part.items(), key=_first)

    def writable(self, key: Key) -> dict[Key, Row]:
        """Log the current row and return the shard in which to assign `key`. It is valid until the next write."""
        at = bisect_right(self.bounds, key)
        part = self.copy_part(at) if self.is_shown[at] else self.parts[at]
        if len(part) >= self.part_rows:
            part = self._cut(at, key)
        if self.notes is not None:
            self.notes.append((self, key, part.get(key, ABSENT)))
        return part

    def copy_part(self, at: int) -> dict[Key, Row]:
        """Replace a shared shard with a private copy, and return the copy."""
        part = self.parts[at] = self.parts[at].copy()
        self.is_shown[at] = False
        return part

    def change(self, key: Key) -> Row | None:
        """Replace a row with a shallow copy that may be modified in place. Return it, or None if there is no row."""
        part = self.writable(key)
        row = part.get(key)
        if row is not None:
            part[key] = row = row.__copy__()  # type: ignore[attr-defined]
        return row

    def pop(self, key: Key) -> Row:
        """Remove and return the row for `key`.

        Raises:
            KeyError: The key does not exist.
        """
        part = self.writable(key)
        row = part.pop(key)
        if len(part) < self.part_rows // 4 and self.bounds:
            self._join(bisect_right(self.bounds, key))
        return row

    def load(self, rows: Rows) -> None:
        found = self.decode(rows)
        for at in range(0, len(found), self.part_rows):
            part = dict(found[at : at + self.part_rows])
            first: Any = found[at][0]
            if self.parts[-1]:
                if first <= max(self.parts[-1]):
                    raise ValueError(f"the rows of {self.name} are not in order")
                self.bounds.append(first)
                self.parts.append(part)
                self.is_shown.append(False)
            else:
                self.parts[-1] = part

    def like(self) -> Self:
        table = type(self)(self.name, self.row_type)
        table.part_rows = self.part_rows
        return table

    def take_over(self, other: Self) -> None:
        super().take_over(other)
        self.bounds = other.bounds

    def _cut(self, at: int, key: Key) -> dict[Key, Row]:
        """Split a shard into half-full shards, and return the one that covers `key`."""
        rows = sorted(self.parts[at].items(), key=_first)
        cuts = range(0, len(rows), self.part_rows // 2)
        self.parts[at : at + 1] = [dict(rows[cut : cut + self.part_rows // 2]) for cut in cuts]
        self.is_shown[at : at + 1] = [False] * len(cuts)
        self.bounds[at:at] = [rows[cut][0] for cut in cuts[1:]]
        return self.parts[bisect_right(self.bounds, key)]

    def _join(self, at: int) -> None:
        """Merge a shard with a neighbor if both are small, so that deletes do not leave many tiny shards."""
        for left in (at - 1, at):
            pair = self.parts[max(left, 0) : left + 2]
            if len(pair) == 2 and len(pair[0]) + len(pair[1]) <= self.part_rows // 2:
                self.parts[left : left + 2] = [pair[0] | pair[1]]
                self.is_shown[left : left + 2] = [False]
                del self.bounds[left]
                return


def undo(notes: list[Note]) -> None:
    """Revert all writes in the undo log, and clear it."""
    before = notes.copy()
    for table, key, row in reversed(before):
        if row is not ABSENT:
            table.writable(key)[key] = row
        elif key in table.writable(key):
            table.pop(key)
    notes.clear()
