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
from collections.abc import Callable, ItemsView, Iterable, Iterator, MutableMapping, Sequence, ValuesView
from copy import copy
from itertools import chain, islice
from operator import itemgetter
from typing import Any, Protocol, Self, TypeForm, cast, get_args, overload

import msgspec

from paxos_twisted.common.limits import LIMITS, ROW_OVERHEAD_BYTES
from paxos_twisted.protocol.command import wrap_in_array
from paxos_twisted.statemachine.rules import STRICT_RULES
from paxos_twisted.statemachine.tables.index import ABSENT, Derived, Index
from paxos_twisted.statemachine.tables.ordering import KeyRange
from paxos_twisted.statemachine.tables.scope import RESTORING, Scope, constructing, register, require_new_operations
from paxos_twisted.statemachine.tables.table_schema import RowSchema, check_extension, get_row_schema
from paxos_twisted.statemachine.values.value_type import ValueType

__all__ = ["ABSENT", "Comparable", "EncodedRows", "ShardedTable", "Table", "UndoEntry", "roll_back"]


class Comparable(Protocol):
    """A type that supports ordering."""

    def __lt__(self, other: Any, /) -> bool: ...


_encode = msgspec.msgpack.Encoder().encode
_get_key = itemgetter(0)

ROW_GROUP_SIZE = 8
"""Number of rows encoded per call, for speed."""

ROW_GROUP_BYTES_MAX = 16 * 1024
"""Size above which a group of rows is encoded one row at a time."""

EncodedRows = tuple[int, bytes]
"""A row count and the concatenated msgpack encodings of that many `[key, row]` pairs."""

type UndoEntry = tuple[Table[Any, Any], Any, Any]
"""A table, a key and the previous row, or `ABSENT`."""


class ShardedTable[Key: Comparable, Row]:
    """Base class for tables made of copy-on-write shards."""

    __slots__ = ("_is_shared", "_shards", "name", "row_type")

    def __init__(self, name: str, row_type: Any, shards: list[dict[Key, Row]]) -> None:
        self.name = name
        self.row_type = row_type
        """The type of the `(key, row)` pairs, such as `tuple[int, int]`."""
        self._shards = shards
        self._is_shared = [False] * len(shards)
        """For each shard, whether a snapshot may reference it, so that it must be copied before a write."""

    @property
    def wire_type(self) -> Any:
        """The type for decoding `[key, row]` pairs from a snapshot.

        :meta private:
        """
        return self.row_type

    def pack_rows(self, pairs: list[tuple[Key, Row]]) -> list[tuple[Key, Any]]:
        """Convert `(key, row)` pairs to `wire_type`.

        :meta private:
        """
        return pairs

    def __len__(self) -> int:
        return sum(map(len, self._shards))

    def items(self) -> Iterable[tuple[Key, Row]]:
        """Iterate over all rows, shard by shard.

        Yields:
            `(key, row)` pairs, in key order within each shard.
        """
        for shard in self._shards:
            yield from sorted(shard.items(), key=_get_key)

    def freeze(self) -> Iterator[EncodedRows]:
        """Return a lazy iterator over the current rows, encoded in a deterministic order.

        Later writes do not affect the iterator: the first write to each shard copies it.

        Returns:
            An iterator of `(row count, encoded rows)` pairs that `load` accepts.
        """
        self._is_shared = [True] * len(self._shards)
        return _encode_shards(deque(self._shards), self.pack_rows)

    def make_empty(self) -> Self:
        """Create an empty table.

        Returns:
            A table with the same type and settings as this one.
        """
        raise NotImplementedError

    def make_continuation(self) -> Self:
        """Create a table in which `load` accepts the same rows as in this one, but which has few rows or none.

        Returns:
            A table with the same type and settings as this one.
        """
        return self.make_empty()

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
        self._shards, self._is_shared = other._shards, other._is_shared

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
        decoded: list[tuple[Key, Row]] = msgspec.msgpack.decode(wrap_in_array(body, count), type=list[self.wire_type])  # type: ignore[name-defined]
        return decoded


def _encode_shards(shards: deque[dict[Any, Any]], pack: Callable[[list[Any]], list[Any]]) -> Iterator[EncodedRows]:
    while shards:
        rows = pack(sorted(shards.popleft().items(), key=_get_key))
        for offset in range(0, len(rows), ROW_GROUP_SIZE):
            group = rows[offset : offset + ROW_GROUP_SIZE]
            body = _encode(group)[1:]  # Strip the one-byte header of an array of up to 15 items.
            if len(body) <= ROW_GROUP_BYTES_MAX:
                yield len(group), body
            else:
                yield from [(1, _encode(row)) for row in group]


class Table[Key: Comparable, Row](ShardedTable[Key, Row], MutableMapping[Key, Row]):
    """A replicated mapping that iterates in ascending key order.

    Use it like a `dict`. If an operation raises an exception, its writes are rolled back. Adding or deleting a key
    during iteration raises `RuntimeError`; assigning to an existing key is allowed.

    Rows are immutable, because a change in place would bypass rollback, quotas and snapshots in progress. To change
    a field, assign a new row: `table[key] = replace(table[key], balance=0)`. An assignment stores the row exactly as a
    snapshot would restore it. It raises `TypeError` if any part of the key or row has another class than the declared
    one, or is an integer that does not fit in 64 bits. So does the lookup of a key of another type, except None.

    Args:
        name: A name that is unique within the application.
        key_type: The type of the keys: `int`, `str`, `bytes`, `bool`, `UUID`, `date`, a `datetime` with a fixed time
            zone such as UTC, or a tuple of those, such as `tuple[str, int]`.
        value_type: The type of the rows: a scalar, a tuple, a `frozendict`, a frozen dataclass, a `Record` or a union
            of those.
        shared: Whether methods that declare keys may read all rows, as for settings. They then cannot write any.
        validate: Whether to check the types and every assignment. Without the checks, writes are faster, but a row of
            the wrong type makes snapshots unusable, and mutable rows must be changed through `get_for_update`.

    Raises:
        TypeError: `key_type` cannot be sorted, or `value_type` is mutable.
    """

    # The shards differ between replicas, so no result, exception or undo entry may depend on them.

    __slots__ = (
        "_bounds",
        "_derived",
        "_is_derived_stale",
        "_key_changes",
        "_packed_type",
        "_schema",
        "_unique_indexes",
        "is_charged",
        "row_overhead_bytes",
        "scope",
        "shard_rows",
        "shared",
        "undo_log",
    )

    def __init__(
        self,
        name: str,
        key_type: TypeForm[Key],
        value_type: TypeForm[Row],
        *,
        shared: bool = False,
        validate: bool = True,
    ) -> None:
        super().__init__(name, tuple[key_type, value_type], [{}])  # type: ignore[valid-type]
        self._bounds: list[Any] = []
        """Shard boundaries: keys of shard i < `bounds[i]` <= keys of shard i + 1."""
        self.undo_log: list[UndoEntry] | None = None
        """The list that receives undo entries, or None to disable logging."""
        self.shard_rows = LIMITS.shard_rows
        """Number of rows at which a shard is split."""
        self.is_charged = True
        """Whether rows count against the quota of the user who wrote them."""
        self.row_overhead_bytes = ROW_OVERHEAD_BYTES
        """The charge per row beyond its encoded size. If `StateMachine.size` counts more, a user can fill the state."""
        self._schema: RowSchema | None = None
        self._packed_type: ValueType | None = None  # The type of the rows, if it is not their wire type.
        if validate:
            self._set_schema(get_row_schema(name, key_type, value_type))
        self._unique_indexes: list[Index[Key, Row]] = []
        self._is_derived_stale = False  # Whether a stack overflow has interrupted an update. A rollback follows.
        self._derived: list[Derived] = []
        self._key_changes = 0  # Lets iterators detect insertions and deletions.
        self.shared = shared
        self.scope: Scope = register(self)

    def _set_schema(self, schema: RowSchema) -> None:
        self._schema = schema
        self.set_encoding(schema.row)

    def set_encoding(self, row_type: ValueType) -> None:
        """Let snapshots use the wire type of the rows. A validated table does this itself.

        :meta private:
        """
        self._packed_type = None if row_type.is_native else row_type

    @property
    def wire_type(self) -> Any:
        packed = self._packed_type
        return self.row_type if packed is None else tuple[get_args(self.row_type)[0], packed.wire_type]  # type: ignore[misc]

    def pack_rows(self, pairs: list[tuple[Key, Row]]) -> list[tuple[Key, Any]]:
        packed = self._packed_type
        return pairs if packed is None else [(key, packed.pack(row)) for key, row in pairs]

    def _unpack_rows(self, pairs: list[tuple[Key, Any]]) -> list[tuple[Key, Row]]:
        packed = self._packed_type
        return pairs if packed is None else [(key, packed.unpack(row)) for key, row in pairs]

    def decode(self, rows: EncodedRows) -> list[tuple[Key, Row]]:
        return self._unpack_rows(super().decode(rows))

    @property
    def is_validated(self) -> bool:
        """Whether the table checks its types and every assignment."""
        return self._schema is not None

    @property
    def extended_classes(self) -> list[type]:
        """The classes that `extend_rows` has given the rows.

        :meta private:
        """
        return [] if self._schema is None else self._schema.extended_classes

    def add_index(self, *fields: str | int, unique: bool = False) -> Index[Key, Row]:
        """Declare a secondary index, which the table keeps up to date. Call this in `__init__`.

        An index is kept in memory only, so a new version can add or drop one, and it then covers the existing rows.

        Args:
            *fields: The fields by which to order the rows: their names, or their positions if the rows are tuples.
                Without any, the rows themselves are the order. Each must be a scalar or an `Enum`, and may be None.
            unique: Whether a write raises `Rejected` with the reason "duplicate" if another row has the same values.
                A row with None in one of the fields conflicts with no other. Rows that exist already are not checked.
                A method that declares keys can neither add rows nor change these fields.

        Returns:
            The index.

        Raises:
            TypeError: The rows have no such field, it has no order, or the table is not validated.
        """
        if self._schema is None:
            raise TypeError(f"table {self.name!r} cannot have an index, because its rows could change in place")
        index: Index[Key, Row] = Index(self, self._schema.row.part, fields)
        self.add_derived(index)
        if unique:
            self._unique_indexes.append(index)
        return index

    def add_derived(self, derived: Derived) -> None:
        """Fill empty derived data from the rows, and keep it up to date from now on.

        :meta private:
        """
        self._derived.append(self._fill(derived))

    def _fill(self, derived: Derived) -> Derived:
        for shard in self._shards:
            for key, row in shard.items():
                derived.update(key, ABSENT, row)
        return derived

    def extend_rows[NewRow](self, value_type: TypeForm[NewRow]) -> Table[Key, NewRow]:
        """Add fields to the rows. Call this in the `__init__` of a new version of an application.

        Existing rows get the defaults of the new fields, and so do those that inherited methods create.

        Args:
            value_type: A subclass of the current `Record` or dataclass, which adds fields with defaults.

        Returns:
            This table, with its new type.

        Raises:
            TypeError: `value_type` is not such a subclass.
        """
        key_type, old_type = get_args(self.row_type)
        check_extension(old_type, value_type)
        old = copy(self)
        self.row_type = tuple[key_type, value_type]  # type: ignore[valid-type]
        earlier = self._schema or get_row_schema(self.name, key_type, old_type)
        self._set_schema(earlier.extend(get_row_schema(self.name, key_type, value_type)))
        self.replace_contents(self.convert(old))
        return cast(Table[Key, NewRow], self)

    def convert(self, old: Table[Key, Any]) -> Self:
        """Return a copy of `old` with this table's row type, which must extend that of `old`."""
        table = self.make_empty()
        rows = old._scan(KeyRange())
        while group := list(islice(rows, self.shard_rows)):
            decoded = msgspec.msgpack.decode(_encode(old.pack_rows(group)), type=list[self.wire_type])  # type: ignore[name-defined]
            table._append(self._unpack_rows(decoded))
        return table

    @overload
    def get(self, key: Key, /) -> Row | None: ...

    @overload
    def get[Default](self, key: Key, /, default: Row | Default) -> Row | Default: ...

    def get(self, key: Key, /, default: Any = None) -> Any:
        """Look up a row.

        Args:
            key: The row's key.
            default: The value to return if the key does not exist.

        Returns:
            The row or `default`.
        """
        if self.scope.checks_reads:
            self.scope.check_key(self, key)
        try:
            row = self._shards[bisect_right(self._bounds, key)].get(key, ABSENT)
        except TypeError:  # A key of another type, which would raise only on replicas that have several shards.
            row = ABSENT
        if row is not ABSENT:
            return row
        if self._schema is not None and self.scope.rules.keeps_classes:
            self._schema.check_missing_key(self, key)
        return default

    def __getitem__(self, key: Key) -> Row:
        if self.scope.checks_reads:
            self.scope.check_key(self, key)
        try:
            return self._shards[bisect_right(self._bounds, key)][key]
        except KeyError, TypeError:
            if self._schema is not None and self.scope.rules.keeps_classes:
                self._schema.check_missing_key(self, key)
            raise KeyError(key) from None

    def __contains__(self, key: Any) -> bool:
        return self.get(key, ABSENT) is not ABSENT

    def __setitem__(self, key: Key, row: Row) -> None:
        if self.scope.checks_writes:
            self.scope.check_write(self, key)
        is_checked = self._schema is not None and self.scope is not RESTORING
        if is_checked:
            key, row = self._schema.validate(self, key, row)  # type: ignore[union-attr]
        index = bisect_right(self._bounds, key)
        shard = self._copy_shard(index) if self._is_shared[index] else self._shards[index]
        previous = shard.get(key, ABSENT)
        if is_checked:
            for unique_index in self._unique_indexes:
                unique_index.check_unique(key, previous, row)
        if previous is ABSENT:
            self._key_changes += 1
            if len(shard) >= self.shard_rows:
                shard = self._split_shard(index, key)
        if self.undo_log is not None:
            self.undo_log.append((self, key, previous))
        shard[key] = row
        if self._derived:
            try:
                self._update_derived(key, previous, row)
            except RecursionError:
                self._is_derived_stale = True
                raise

    def __delitem__(self, key: Key) -> None:
        if self.scope.checks_writes:
            self.scope.check_write(self, key)
        previous = self[key]
        if self._schema is not None and self.scope is not RESTORING:
            self._schema.validate_deletion(self, key, previous)
        index = bisect_right(self._bounds, key)
        shard = self._copy_shard(index) if self._is_shared[index] else self._shards[index]
        if self.undo_log is not None:
            self.undo_log.append((self, key, previous))
        del shard[key]
        self._key_changes += 1
        if self._derived:
            try:
                self._update_derived(key, previous, ABSENT)
            except RecursionError:
                self._is_derived_stale = True
                raise
        if len(shard) < self.shard_rows // 4 and self._bounds:
            self._merge_shards(index)

    def __iter__(self) -> Iterator[Key]:
        return map(_get_key, self.scan())

    def __reversed__(self) -> Iterator[Key]:
        return map(_get_key, self.scan(reverse=True))

    def __len__(self) -> int:
        self.scope.check_all(self)
        return super().__len__()

    def __bool__(self) -> bool:
        self.scope.check_all(self)
        return any(self._shards)

    def __repr__(self) -> str:
        return f"<Table {self.name!r} with {super().__len__()} rows>"

    def items(self) -> ItemsView[Key, Row]:
        """Return a view of the `(key, row)` pairs in ascending key order."""
        return _TableItems(self)

    def values(self) -> ValuesView[Row]:
        """Return a view of the rows in ascending key order."""
        return _TableValues(self)

    def clear(self) -> None:
        """Delete all rows."""
        for key in list(self):
            del self[key]

    def delete_range(self, start: Key, stop: Key) -> None:
        """Remove a range of rows, dropping whole shards where possible.

        Args:
            start: The inclusive lower bound.
            stop: The exclusive upper bound. If it is less than `start`, nothing is removed.
        """
        self.scope.check_all(self)
        self.scope.check_write(self, start)
        self._check_bounds(start, stop)
        if stop < start:
            return
        first = bisect_right(self._bounds, start)
        last = bisect_right(self._bounds, stop)
        if self.undo_log is not None:
            self.undo_log.extend((self, key, row) for key, row in self._scan(KeyRange(start, stop)))
        edges = self._shards[first] | self._shards[last]
        kept = {key: row for key, row in edges.items() if key < start or not key < stop}
        try:
            for key, row in self._scan(KeyRange(start, stop)) if self._derived else ():
                self._update_derived(key, row, ABSENT)
        except RecursionError:
            self._is_derived_stale = True
            raise
        self._shards[first : last + 1] = [kept]
        self._is_shared[first : last + 1] = [False]
        del self._bounds[first:last]
        self._key_changes += 1

    def scan(
        self,
        start: Any = None,
        stop: Any = None,
        *,
        prefix: tuple[Any, ...] = (),
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[tuple[Key, Row]]:
        """Iterate over a range of rows, without visiting the others.

        A bound need not exist in the table. If the keys are tuples, it may be shorter than they are. In a method that
        declares keys, the range is limited to the keys with the same first element as `prefix` or `start`.

        Args:
            start: The inclusive lower bound, or None.
            stop: The exclusive upper bound, or None.
            prefix: The elements with which the keys must begin, such as `("ann",)`, if they are tuples.
            reverse: Whether to begin at the upper end of the range.
            limit: The maximum number of rows, or None.

        Returns:
            An iterator of `(key, row)` pairs in key order.

        Raises:
            TypeError: A bound cannot be compared with the keys.
            RuntimeError: A key was added or deleted during iteration.
        """
        if stop is not None or prefix or reverse or limit is not None:
            require_new_operations("scanning in reverse, or with a stop, a prefix or a limit")
        self._check_bounds(*(bound for bound in (start, stop, prefix or None) if bound is not None))
        if not isinstance(prefix, tuple):
            raise TypeError(f"a prefix must be a tuple, got {prefix!r}; for strings, use start and stop")
        bounds = KeyRange(start, stop).within(prefix)
        if self.scope.keys is not None and not self.shared and type(bounds.start) is tuple:
            self.scope.check_key(self, bounds.start)
            bounds = bounds.within(bounds.start[:1])
        else:
            self.scope.check_all(self)
        rows = self._scan(bounds, reverse=reverse)
        return rows if limit is None else islice(rows, limit)

    def _scan(self, bounds: KeyRange, *, reverse: bool = False) -> Iterator[tuple[Key, Row]]:
        start, stop = bounds
        shards = self._shards
        key_changes = self._key_changes
        allowance = self.scope.allowance
        first = 0 if start is None else bisect_right(self._bounds, start)
        last = len(self._bounds) if stop is None else bisect_right(self._bounds, stop)
        for index in range(first, last + 1)[:: -1 if reverse else 1]:
            keys = sorted(shards[index])
            low = 0 if start is None else bisect_left(keys, start)
            high = len(keys) if stop is None else bisect_left(keys, stop)
            for key in reversed(keys[low:high]) if reverse else keys[low:high]:
                yield key, shards[index][key]
                if self._key_changes != key_changes:
                    raise RuntimeError(f"the keys of table {self.name!r} changed during iteration; use list() first")
                if allowance is not None:
                    allowance.check()

    def get_many(self, keys: Sequence[Key]) -> list[Row]:
        """Return the rows of existing keys that share their first element, so that one check of access covers them.

        :meta private:
        """
        if keys:
            self.scope.check_key(self, keys[0])
        return [self._shards[bisect_right(self._bounds, key)][key] for key in keys]

    def unordered_items(self) -> Iterator[tuple[Key, Row]]:
        """Return the `(key, row)` pairs without sorting them, for sums and indexes of large tables.

        Their order differs between replicas, so no result may depend on it. Do not modify the table meanwhile.
        """
        self.scope.check_all(self)
        if self.scope.allowance is not None:
            return self._scan(KeyRange())
        return chain.from_iterable(shard.items() for shard in self._shards)

    def get_for_update(self, key: Key) -> Row | None:
        """Replace a mutable row of an unvalidated table with a shallow copy that may be modified in place.

        Args:
            key: The row's key.

        Returns:
            The copy, or None if the key does not exist.
        """
        row = self.get(key)
        if row is not None:
            self[key] = row = row.__copy__()  # type: ignore[attr-defined]
        return row

    def load(self, rows: EncodedRows) -> None:
        self._append(self.decode(rows))

    def load_row(self, key: Key, wire_row: Any) -> None:
        """Write a pair that was decoded with `wire_type`, in any order. It may predate a unique index.

        :meta private:
        """
        [(key, row)] = self._unpack_rows([(key, wire_row)])
        if self._schema is not None:
            key, row = self._schema.validate(self, key, row, STRICT_RULES)
        self._restore(key, row)

    def _restore(self, key: Key, row: Row) -> None:
        scope = self.scope
        self.scope = RESTORING
        try:
            if row is not ABSENT:
                self[key] = row
            else:
                del self[key]
        finally:
            self.scope = scope

    def _append(self, decoded: list[tuple[Key, Row]]) -> None:
        for offset in range(0, len(decoded), self.shard_rows):
            shard = dict(decoded[offset : offset + self.shard_rows])
            first_key: Any = decoded[offset][0]
            if self._shards[-1]:
                if first_key <= max(self._shards[-1]):
                    raise ValueError(f"the rows of {self.name} are not in order")
                self._bounds.append(first_key)
                self._shards.append(shard)
                self._is_shared.append(False)
            else:
                self._shards[-1] = shard
        for key, row in decoded if self._derived else ():
            self._update_derived(key, ABSENT, row)

    def make_empty(self) -> Self:
        with constructing(None):  # The copy is not one of the application's tables.
            table = type(self)(self.name, *get_args(self.row_type), validate=False)
        table._schema = self._schema
        table._packed_type = self._packed_type
        table.shard_rows = self.shard_rows
        # Derived data then grows while a snapshot is loaded, instead of blocking the reactor when it is installed.
        table._derived = [derived.make_empty() for derived in self._derived]
        return table

    def make_continuation(self) -> Self:
        table = self.make_empty()
        if shard := self._shards[-1]:
            table._append([max(shard.items(), key=_get_key)])  # The next rows must sort after this one.
        return table

    def replace_contents(self, other: Self) -> None:
        super().replace_contents(other)
        self._bounds = other._bounds
        available = {derived.definition: derived for derived in other._derived}
        for derived in self._derived:
            source = available.pop(derived.definition) if derived.definition in available else None
            derived.replace_contents(source or self._fill(derived.make_empty()))

    def _update_derived(self, key: Key, old: Row, new: Row) -> None:
        for derived in () if self._is_derived_stale else self._derived:
            derived.update(key, old, new)

    def _refill_derived(self) -> None:
        for derived in self._derived:
            derived.replace_contents(self._fill(derived.make_empty()))
        self._is_derived_stale = False

    def _check_bounds(self, *bounds: Any) -> None:
        for bound in bounds:
            if self._schema is not None:
                self._schema.check_bound(self, bound)

    def _copy_shard(self, index: int) -> dict[Key, Row]:
        """Replace a shard that a snapshot shares with a private copy, and return the copy."""
        shard = self._shards[index] = self._shards[index].copy()
        self._is_shared[index] = False
        return shard

    def _split_shard(self, index: int, key: Key) -> dict[Key, Row]:
        """Split a shard into half-full shards, and return the one that covers `key`."""
        rows = sorted(self._shards[index].items(), key=_get_key)
        offsets = range(0, len(rows), self.shard_rows // 2)
        self._shards[index : index + 1] = [dict(rows[offset : offset + self.shard_rows // 2]) for offset in offsets]
        self._is_shared[index : index + 1] = [False] * len(offsets)
        self._bounds[index:index] = [rows[offset][0] for offset in offsets[1:]]
        return self._shards[bisect_right(self._bounds, key)]

    def _merge_shards(self, index: int) -> None:
        """Merge a shard with a neighbor if both are small, so that deletes do not leave many tiny shards."""
        for left in (index - 1, index):
            pair = self._shards[max(left, 0) : left + 2]
            if len(pair) == 2 and len(pair[0]) + len(pair[1]) <= self.shard_rows // 2:
                self._shards[left : left + 2] = [pair[0] | pair[1]]
                self._is_shared[left : left + 2] = [False]
                del self._bounds[left]
                return


class _TableItems[Key: Comparable, Row](ItemsView[Key, Row]):
    """An items view that avoids a search for each key."""

    __slots__ = ()
    _mapping: Table[Key, Row]

    def __iter__(self) -> Iterator[tuple[Key, Row]]:
        return self._mapping.scan()

    def __reversed__(self) -> Iterator[tuple[Key, Row]]:
        return self._mapping.scan(reverse=True)


class _TableValues[Row](ValuesView[Row]):
    """A values view that avoids a search for each key."""

    __slots__ = ()
    _mapping: Table[Any, Row]

    def __iter__(self) -> Iterator[Row]:
        return map(itemgetter(1), self._mapping.scan())

    def __reversed__(self) -> Iterator[Row]:
        return map(itemgetter(1), self._mapping.scan(reverse=True))


def roll_back(undo_log: list[UndoEntry], length: int = 0) -> None:
    """Revert the writes that were logged after the first `length`, and remove them from the log."""
    entries = undo_log[length:]
    for table, key, row in reversed(entries):
        table._restore(key, row)
    for table, _, _ in entries:
        if table._is_derived_stale:
            table._refill_derived()
    del undo_log[length:]
