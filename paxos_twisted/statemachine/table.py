"""A replicated table: rows in the order of their keys, which can be photographed while they change.

Clients choose the keys, and no choice may make a step take long. So rows lie in parts of neighbours, a dictionary each:

    bounds        "f"       "m"
    parts    a … e   f … l   m … z      a part that is full is cut in the middle; small neighbours are joined

A snapshot or a state digest must show the state after one slot, but encoding a million rows takes a second and the node
must go on working meanwhile. `freeze` keeps the parts as they are. Whoever wants to write to one of them makes a copy
of it first: thousands of references, a few microseconds, once.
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
    """What has an order."""

    def __lt__(self, other: Any, /) -> bool: ...


Key = TypeVar("Key", bound=Comparable)
Row = TypeVar("Row")

_encode = msgspec.msgpack.Encoder().encode
_first = itemgetter(0)

ABSENT: Final[Any] = object()
"""In place of a row that was not there."""

ROWS_AT_ONCE = 8
"""Rows that are encoded together, which is quicker, …"""

LONG_BYTES = 16 * 1024
"""… unless they are longer than this."""

Rows = tuple[int, bytes]
"""How many rows, and `[key, row]` of each, encoded one behind the other."""

Note = tuple["Table[Any, Any]", Any, Any]
"""A table, a key, and the row that it had there."""


class Parts(Generic[Key, Row]):
    """What tables have in common: parts, and pictures of them."""

    __slots__ = ("is_shown", "name", "parts", "row_type")

    def __init__(self, name: str, row_type: Any, parts: list[dict[Key, Row]]) -> None:
        self.name = name
        self.row_type = row_type
        """Type of `[key, row]` pairs when a piece is read back, e.g. `tuple[int, int]`."""
        self.parts = parts
        self.is_shown = [False] * len(parts)
        """Of each part: a picture shows it, so it must stay as it is."""

    def __len__(self) -> int:
        return sum(map(len, self.parts))

    def items(self) -> Iterator[tuple[Key, Row]]:
        """All rows, part by part, in the order of their keys inside a part."""
        for part in self.parts:
            yield from sorted(part.items(), key=_first)

    def freeze(self) -> Iterator[Rows]:
        """Take a picture of the contents as they are now, which gives them a little at a time, always in one order.
        The first write to each part costs a copy of it afterwards."""
        self.is_shown = [True] * len(self.parts)
        return _develop(deque(self.parts))

    def like(self) -> Self:
        """An empty table of this kind."""
        raise NotImplementedError

    def load(self, rows: Rows) -> None:
        """Add rows behind all others: what a picture gave, in its order.

        Raises:
            msgspec.ValidationError: they are not of this table's type.
            ValueError: they do not come behind the others.
        """
        raise NotImplementedError

    def take_over(self, other: Self) -> None:
        """Replace all rows by those of a table that nobody else uses."""
        self.parts, self.is_shown = other.parts, other.is_shown

    def decode(self, rows: Rows) -> list[tuple[Key, Row]]:
        """Read back what a picture gave.

        Raises:
            msgspec.ValidationError: these are no rows of this table's type.
        """
        count, body = rows
        found: list[tuple[Key, Row]] = msgspec.msgpack.decode(array_of(body, count), type=list[self.row_type])  # type: ignore[name-defined]
        return found


def _develop(parts: deque[dict[Any, Any]]) -> Iterator[Rows]:
    while parts:
        rows = sorted(parts.popleft().items(), key=_first)
        for at in range(0, len(rows), ROWS_AT_ONCE):
            some = rows[at : at + ROWS_AT_ONCE]
            body = _encode(some)[1:]  # a list of up to 15 has one byte in front
            if len(body) <= LONG_BYTES:
                yield len(some), body
            else:
                yield from [(1, _encode(row)) for row in some]


class Table(Parts[Key, Row]):
    """Rows by key.

    Reading: `get(key)`, `table[key]`, `walk(key)`. Writing: `writable(key)[key] = row`, `change(key)`, `pop(key)`. The
    last three note what the row was, so that an operation that raises can be undone. Nothing else changes a row.

    What runs for every command may itself replace rows that are there, in parts that are not `is_shown` (see
    `copy_part`), if nothing behind its first write can raise. Notes also say whose a row is: so whether one is made
    must never depend on `is_shown`, which differs between replicas.
    """

    __slots__ = ("bounds", "notes", "part_rows")

    def __init__(self, name: str, row_type: Any) -> None:
        super().__init__(name, row_type, [{}])
        self.bounds: list[Any] = []
        """bounds[i] <= the keys of part i + 1, and > those of part i."""
        self.notes: list[Note] | None = None
        """Where to note what rows were; None: nowhere."""
        self.part_rows = LIMITS.part_rows
        """A part with so many rows is cut in two."""

    def get(self, key: Key) -> Row | None:
        """The row; None: there is none."""
        return self.parts[bisect_right(self.bounds, key)].get(key)

    def __getitem__(self, key: Key) -> Row:
        return self.parts[bisect_right(self.bounds, key)][key]

    def walk(self, key: Key) -> Iterator[tuple[Key, Row]]:
        """The rows from `key` on, in the order of their keys. Nothing may be written meanwhile."""
        at = bisect_right(self.bounds, key)
        rows = sorted(self.parts[at].items(), key=_first)
        yield from islice(rows, bisect_left(rows, key, key=_first), None)
        for part in islice(self.parts, at + 1, None):
            yield from sorted(part.items(), key=_first)

    def writable(self, key: Key) -> dict[Key, Row]:
        """The part in which this row may be written, now."""
        at = bisect_right(self.bounds, key)
        part = self.copy_part(at) if self.is_shown[at] else self.parts[at]
        if len(part) >= self.part_rows:
            part = self._cut(at, key)
        if self.notes is not None:
            self.notes.append((self, key, part.get(key, ABSENT)))
        return part

    def copy_part(self, at: int) -> dict[Key, Row]:
        """Leave a part to the picture that shows it. Returns the copy that takes its place."""
        part = self.parts[at] = self.parts[at].copy()
        self.is_shown[at] = False
        return part

    def change(self, key: Key) -> Row | None:
        """The row, to be changed in place by this operation: a copy, which is in the table from now on."""
        part = self.writable(key)
        row = part.get(key)
        if row is not None:
            part[key] = row = row.__copy__()  # type: ignore[attr-defined]
        return row

    def pop(self, key: Key) -> Row:
        """Remove a row that is there."""
        part = self.writable(key)
        row = part.pop(key)
        if len(part) < self.part_rows // 4 and self.bounds:
            self._join(bisect_right(self.bounds, key))
        return row

    def load(self, rows: Rows) -> None:
        """See `Parts.load`."""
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
        """See `Parts.like`."""
        table = type(self)(self.name, self.row_type)
        table.part_rows = self.part_rows
        return table

    def take_over(self, other: Self) -> None:
        """See `Parts.take_over`."""
        super().take_over(other)
        self.bounds = other.bounds

    def _cut(self, at: int, key: Key) -> dict[Key, Row]:
        """Make parts of half the size of one. Returns the one in which `key` belongs."""
        rows = sorted(self.parts[at].items(), key=_first)
        cuts = range(0, len(rows), self.part_rows // 2)
        self.parts[at : at + 1] = [dict(rows[cut : cut + self.part_rows // 2]) for cut in cuts]
        self.is_shown[at : at + 1] = [False] * len(cuts)
        self.bounds[at:at] = [rows[cut][0] for cut in cuts[1:]]
        return self.parts[bisect_right(self.bounds, key)]

    def _join(self, at: int) -> None:
        """Make one part of two, if both are small: many keys may have come and gone."""
        for left in (at - 1, at):
            pair = self.parts[max(left, 0) : left + 2]
            if len(pair) == 2 and len(pair[0]) + len(pair[1]) <= self.part_rows // 2:
                self.parts[left : left + 2] = [pair[0] | pair[1]]
                self.is_shown[left : left + 2] = [False]
                del self.bounds[left]
                return


def undo(notes: list[Note]) -> None:
    """Let all rows be again what they were when the notes began."""
    before = notes.copy()
    for table, key, row in reversed(before):
        if row is not ABSENT:
            table.writable(key)[key] = row
        elif key in table.writable(key):
            table.pop(key)
    notes.clear()
