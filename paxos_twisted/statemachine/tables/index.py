"""Data that a table derives from its rows: secondary indexes, and the rows' total size.

The table reports every write, including those of a rollback, and every row that it loads from a snapshot. Derived data
is therefore the same on all replicas, whatever the application does, and is neither stored nor replicated.

An index is declared by the names of fields, not by a function. A function could raise an exception for a row that
already exists, or return values that cannot be compared, and no replica could then load its state.

For example, `lambda row: (row.owner, row.due)` would fail on a single row whose `due` is None. The types of fields are
known, so their order is total. The cost is that a computed value must be stored in a field before it can be indexed.
"""

from collections.abc import Callable, Iterator
from itertools import islice
from operator import attrgetter, itemgetter
from typing import Any, Final, Protocol, Self

import msgspec
from sortedcontainers import SortedList

from paxos_twisted.statemachine.failures import Rejected
from paxos_twisted.statemachine.tables.ordering import KeyRange, SortKey, make_sort_key
from paxos_twisted.statemachine.tables.scope import Scope
from paxos_twisted.statemachine.values.parts import Alternatives, Field, Fields, Part, Positions

ABSENT: Final[Any] = object()
"""The row of a key that does not exist."""

_encode = msgspec.msgpack.Encoder().encode


class Derived(Protocol):
    """Data that follows the rows of a table."""

    @property
    def definition(self) -> object:
        """A value that is equal for two objects if they derive the same data from the same rows."""
        ...

    def update(self, key: Any, old: Any, new: Any) -> None:
        """Account for a write. `old` is `ABSENT` for an insertion, and `new` for a deletion."""

    def make_empty(self) -> Self:
        """Return an object with the same definition and no data."""
        ...

    def replace_contents(self, other: Self) -> None:
        """Take over the data of an object with the same definition."""


class ByteCounter:
    """The total size of a table's encoded keys and rows."""

    definition: Final = "bytes"

    def __init__(self) -> None:
        self.total = 0

    def update(self, key: Any, old: Any, new: Any) -> None:
        """See `Derived`."""
        if old is not ABSENT:
            self.total -= len(_encode((key, old)))
        if new is not ABSENT:
            self.total += len(_encode((key, new)))

    def make_empty(self) -> Self:
        """See `Derived`."""
        return type(self)()

    def replace_contents(self, other: Self) -> None:
        """See `Derived`."""
        self.total = other.total


class IndexedRows(Protocol):
    """What an index needs from its table."""

    name: str
    shared: bool
    scope: Scope

    def __getitem__(self, key: Any, /) -> Any: ...


class Index[Key, Row]:
    """The rows of a table, in the order of some of their fields. Create one with `Table.add_index`.

    Rows with equal fields are in key order. None comes first, an `Enum` sorts by its value, and a naive `datetime`
    counts as UTC. An index spans all keys, so a method that declares keys cannot read it, unless the table is shared.
    """

    def __init__(self, table: IndexedRows, row_type: Part, fields: tuple[str | int, ...]) -> None:
        self.definition = fields
        self._table = table
        self._row_type = row_type
        columns = [_find_field(table.name, row_type, field) for field in fields or (None,)]
        self._getters = [getter for getter, _ in columns]
        self._sort_keys = [sort_key for _, sort_key in columns]
        self._entries: SortedList[tuple[Any, ...]] = SortedList()  # The sort key of each field, then the row's key.
        self._changes = 0  # Lets iterators detect changes.

    def scan(
        self,
        start: Any = None,
        stop: Any = None,
        *,
        prefix: Any = (),
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[tuple[Key, Row]]:
        """Iterate over a range of rows, without visiting the others.

        Each bound is a tuple with values for the first indexed fields, or a single value for the first one.

        Args:
            start: The inclusive lower bound, or None.
            stop: The exclusive upper bound, or None.
            prefix: Values that the first fields must equal.
            reverse: Whether to begin at the upper end of the range.
            limit: The maximum number of rows, or None.

        Returns:
            An iterator of the table's `(key, row)` pairs.

        Raises:
            TypeError: A bound does not match the fields.
            RuntimeError: A row was added, deleted or moved within the index during iteration.
        """
        self._table.scope.check_all(self._table)
        bounds = KeyRange(*(None if bound is None else self._convert_bound(bound) for bound in (start, stop)))
        return islice(self._scan(bounds.within(self._convert_bound(prefix)), reverse=reverse), limit)

    def _scan(self, bounds: KeyRange, *, reverse: bool) -> Iterator[tuple[Key, Row]]:
        changes = self._changes
        for entry in self._entries.irange(bounds.start, bounds.stop, inclusive=(True, False), reverse=reverse):
            yield entry[-1], self._table[entry[-1]]
            if self._changes != changes:
                raise RuntimeError(f"an index of table {self._table.name!r} changed during iteration; use list() first")

    def _convert_bound(self, bound: Any) -> tuple[Any, ...]:
        values = bound if isinstance(bound, tuple) else (bound,)
        if len(values) > len(self._sort_keys):
            raise TypeError(f"{bound!r} has more values than the index of table {self._table.name!r} has fields")
        return tuple(sort_key(value) for sort_key, value in zip(self._sort_keys, values, strict=False))

    def check_unique(self, key: Key, old: Row, new: Row) -> None:
        """Raise `Rejected` if a write would give a row the indexed values of another. Only the table may call this.

        :meta private:
        """
        entry = self._make_entry(key, new)
        # A row that keeps its values stays writable, even if it was a duplicate before the index was added.
        if entry is None or entry == self._make_entry(key, old) or any(get(new) is None for get in self._getters):
            return
        table = self._table
        table.scope.check_all(table)  # The outcome depends on all rows, so EPaxos must order it with all writes.
        bounds = KeyRange().within(entry[:-1])
        if any(self._entries.irange(bounds.start, bounds.stop, inclusive=(True, False))):
            fields = " and ".join(map(str, self.definition)) or "value"
            raise Rejected("duplicate", f"another row of {table.name!r} has the same {fields}")

    def _make_entry(self, key: Key, row: Row) -> tuple[Any, ...] | None:
        if row is ABSENT:
            return None
        return *[sort_key(get(row)) for get, sort_key in zip(self._getters, self._sort_keys, strict=True)], key

    def update(self, key: Key, old: Row, new: Row) -> None:
        """Follow a write. Only the table may call this.

        :meta private:
        """
        old_entry = self._make_entry(key, old)
        new_entry = self._make_entry(key, new)
        if old_entry != new_entry:
            self._changes += 1
            if old_entry is not None:
                self._entries.remove(old_entry)
            if new_entry is not None:
                self._entries.add(new_entry)

    def make_empty(self) -> Self:
        """See `Derived`.

        :meta private:
        """
        return type(self)(self._table, self._row_type, self.definition)

    def replace_contents(self, other: Self) -> None:
        """See `Derived`.

        :meta private:
        """
        self._entries = other._entries


def _find_field(table: str, row_type: Part, name: str | int | None) -> tuple[Callable[[Any], Any], SortKey]:
    """Return the function that extracts a field from a row, and the field's sort key. None is the whole row."""
    # With a union of classes, every one of them needs the field.
    members = row_type.members if isinstance(row_type, Alternatives) and name is not None else (row_type,)
    fields = []
    for member in members:
        available = _list_fields(member)
        if name not in available:
            choices = ", ".join(repr(each) for each in available if each is not None) or "none"
            rows = "the rows" if member is row_type else f"the {member.name} rows"
            raise TypeError(f"{rows} of table {table!r} have no field {name!r}; their fields are: {choices}")
        fields.append(available[name])
    try:
        if any(field.part.name != fields[0].part.name for field in fields[1:]):
            raise TypeError("its type differs between the classes of the rows")
        sort_key = make_sort_key(fields[0].part)
        for field in fields:
            # A default can be left out of the encoding, so it is the only value that the table does not validate.
            if field.default is not msgspec.NODEFAULT:
                sort_key(field.default)
    except TypeError as error:
        raise TypeError(f"table {table!r} cannot be indexed by {name or 'its rows'}: {error}") from None
    if name is None:
        return lambda row: row, sort_key
    return attrgetter(name) if isinstance(name, str) else itemgetter(name), sort_key


def _list_fields(row_type: Part) -> dict[str | int | None, Field]:
    fields: dict[str | int | None, Field] = {None: Field("", row_type)}
    if isinstance(row_type, Positions):
        fields.update((position, Field("", item)) for position, item in enumerate(row_type.items))
    if isinstance(row_type, Fields):
        fields.update((field.name, field) for field in row_type.fields)
    return fields
