"""Tables with secondary indexes that never need to be rebuilt.

Rebuilding the indexes of a large state would block the reactor for a second. Instead, an index follows every write,
including those of a rollback, and grows chunk by chunk while a snapshot is loaded.
"""

from collections.abc import Callable
from typing import Any, Protocol, Self, get_args

from paxos_twisted.statemachine.tables.table import Comparable, Table


class RowObserver(Protocol):
    """Data derived from the rows of a table."""

    def update(self, key: Any, old: Any, new: Any, /) -> None:
        """Account for a write. `old` is None for an insertion, and `new` is None for a deletion."""


class IndexedTable[Key: Comparable, Row, Index: RowObserver](Table[Key, Row]):
    """A table that keeps `index` up to date. Installing a snapshot replaces the index object."""

    __slots__ = ("_make_index", "index")

    def __init__(self, name: str, key_type: Any, value_type: Any, make_index: Callable[[], Index]) -> None:
        super().__init__(name, key_type, value_type, validate=False)
        self.index = make_index()
        self._make_index = make_index

    def __setitem__(self, key: Key, row: Row) -> None:
        self.index.update(key, self.get(key), row)
        Table.__setitem__(self, key, row)

    def __delitem__(self, key: Key) -> None:
        self.index.update(key, self[key], None)
        Table.__delitem__(self, key)

    def delete_range(self, start: Key, stop: Key) -> None:
        for key, row in self.scan(start):
            if not key < stop:
                break
            self.index.update(key, row, None)
        super().delete_range(start, stop)

    def _append(self, decoded: list[tuple[Key, Row]]) -> None:
        super()._append(decoded)
        for key, row in decoded:
            self.index.update(key, None, row)

    def make_empty(self) -> Self:
        key_type, value_type = get_args(self.row_type)
        table = type(self)(self.name, key_type, value_type, self._make_index)
        table.shard_rows = self.shard_rows
        return table

    def replace_contents(self, other: Self) -> None:
        super().replace_contents(other)
        self.index = other.index
