"""Tests for copy-on-write tables and their bounds under arbitrary key patterns."""

from collections.abc import Iterator
from itertools import pairwise
from typing import Any

import msgspec
import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from paxos_twisted.api import Record
from paxos_twisted.common.limits import LIMITS
from paxos_twisted.protocol.command import wrap_in_array
from paxos_twisted.statemachine.rules import STRICT_RULES
from paxos_twisted.statemachine.tables.scope import Scope
from paxos_twisted.statemachine.tables.table import EncodedRows, Table, roll_back
from tests.example_counts import scale_examples

SHARD_ROWS = 4
"""Tiny shard size, so that splits and merges are frequent."""

keys = st.integers(0, 30)


class Row(msgspec.Struct, array_like=True):
    values: list[int]


class PendingSnapshot:
    """A partially consumed view and the rows that it must produce."""

    def __init__(self, view: Iterator[EncodedRows], expected: dict[int, tuple[int, ...]]) -> None:
        self.view = view
        self.expected = expected
        self.row_groups: list[EncodedRows] = []


class TableStateMachine(RuleBasedStateMachine):
    """State machine that interleaves writes with snapshots and checks that the snapshots are isolated."""

    @initialize()
    def start(self) -> None:
        self.table: Table[int, Row] = Table("rows", int, Row, validate=False)
        self.table.shard_rows = SHARD_ROWS
        self.table.undo_log = []
        self.expected: dict[int, tuple[int, ...]] = {}
        self.committed: dict[int, tuple[int, ...]] = {}
        """Expected rows at the start of the current operation."""
        self.snapshots: list[PendingSnapshot] = []

    def teardown(self) -> None:
        while self.snapshots:
            self.advance_snapshot(0, 100)

    @rule(key=keys, value=st.integers(0, 99))
    def put(self, key: int, value: int) -> None:
        self.table[key] = Row([value])
        self.expected[key] = (value,)

    @rule(key=keys, value=st.integers(0, 99))
    def update_in_place(self, key: int, value: int) -> None:
        row = self.table.get_for_update(key)
        assert (row is None) == (key not in self.expected)
        if row is not None:
            row.values = [*row.values, value]
            self.expected[key] = (*self.expected[key], value)

    @rule(first=keys, count=st.integers(1, 12))
    def delete(self, first: int, count: int) -> None:
        for key in range(first, first + count):
            if key in self.expected:
                assert tuple(self.table.pop(key).values) == self.expected.pop(key)

    @rule(is_undone=st.booleans())
    def end_operation(self, is_undone: bool) -> None:
        assert self.table.undo_log is not None
        if is_undone:
            roll_back(self.table.undo_log)
            self.expected = dict(self.committed)
        self.table.undo_log.clear()
        self.committed = dict(self.expected)

    @rule(contents=st.dictionaries(keys, st.lists(st.integers(0, 99), max_size=2)))
    def replace(self, contents: dict[int, list[int]]) -> None:
        other = self.table.make_empty()
        for key, values in sorted(contents.items()):
            other.load((1, msgspec.msgpack.encode((key, Row(values)))))
        self.table.replace_contents(other)
        assert self.table.undo_log is not None
        self.table.undo_log.clear()
        self.committed = self.expected = {key: tuple(values) for key, values in contents.items()}
        self.committed = dict(self.expected)

    @rule()
    @precondition(lambda self: len(self.snapshots) < 3)
    def freeze(self) -> None:
        self.snapshots.append(PendingSnapshot(self.table.freeze(), dict(self.expected)))

    @rule(index=st.integers(0, 2), steps=st.integers(1, 6))
    @precondition(lambda self: self.snapshots)
    def advance_snapshot(self, index: int, steps: int) -> None:
        snapshot = self.snapshots[index % len(self.snapshots)]
        for _ in range(steps):
            rows = next(snapshot.view, None)
            if rows is None:
                self.verify_snapshot(snapshot)
                self.snapshots.remove(snapshot)
                return
            snapshot.row_groups.append(rows)

    def verify_snapshot(self, snapshot: PendingSnapshot) -> None:
        body = b"".join([body for _, body in snapshot.row_groups])
        rows = msgspec.msgpack.decode(
            wrap_in_array(body, sum(count for count, _ in snapshot.row_groups)), type=list[tuple[int, Row]]
        )
        assert [(key, tuple(row.values)) for key, row in rows] == sorted(snapshot.expected.items())
        copy = self.table.make_empty()
        for row_group in snapshot.row_groups:
            copy.load(row_group)
        assert list(copy.items()) == rows

    @invariant()
    def table_matches_model(self) -> None:
        table, expected = self.table, sorted(self.expected.items())
        assert [(key, tuple(row.values)) for key, row in table.items()] == expected
        assert len(table) == len(expected)
        assert all(table.get(key) is not None for key in self.expected)
        assert [(key, tuple(row.values)) for key, row in table.scan(7)] == [item for item in expected if item[0] >= 7]

    @invariant()
    def shards_are_consistent(self) -> None:
        shards = self.table._shards
        assert max(map(len, shards)) <= SHARD_ROWS
        assert len(shards) == len(self.table._bounds) + 1 == len(self.table._is_shared)
        assert sorted(self.table._bounds) == self.table._bounds


TableStateMachine.TestCase.settings = settings(max_examples=scale_examples(150), stateful_step_count=40)
TestTableStateMachine = TableStateMachine.TestCase


@pytest.mark.parametrize("stride", [1, -1, 1024, 2**32], ids=["up", "down", "1024 apart", "far apart"])
def test_shard_size_is_bounded_for_any_key_pattern(stride: int) -> None:
    table: Table[int, int] = Table("rows", int, int)
    for number in range(20_000):
        table[number * stride] = number
    assert max(map(len, table._shards)) <= LIMITS.shard_rows
    assert len(table._shards) < 50


def test_emptied_shards_are_merged() -> None:
    table: Table[int, int] = Table("rows", int, int)
    for number in range(100_000):  # Queue pattern: append new keys and delete the oldest.
        table[number] = number
        if number >= 100:
            table.pop(number - 100)
    assert len(table._shards) <= 3


def test_shared_shard_is_copied_once_on_first_write() -> None:
    table: Table[int, int] = Table("rows", int, int)
    table[1] = 10
    before = table._shards[0]
    view = table.freeze()
    table[1] = 20
    copy = table._shards[0]
    assert copy is not before
    table[1] = 30
    assert table._shards[0] is copy
    assert list(view) == [(1, msgspec.msgpack.encode((1, 10)))]


def test_load_rejects_unsorted_rows() -> None:
    table: Table[int, int] = Table("rows", int, int)
    table.load((1, msgspec.msgpack.encode((5, 1))))
    with pytest.raises(ValueError, match="the rows of rows are not in order"):
        table.load((1, msgspec.msgpack.encode((5, 2))))


@pytest.mark.parametrize(
    "row",
    [
        pytest.param(["one", 2], id="a key of another type"),
        pytest.param([1, None], id="a row of another type"),
        pytest.param([1, 2, 3], id="one field too many"),
        pytest.param({"1": 2}, id="a map"),
    ],
)
def test_load_rejects_rows_of_wrong_type(row: Any) -> None:
    table: Table[int, int] = Table("rows", int, int)
    with pytest.raises(msgspec.ValidationError):
        table.load((1, msgspec.msgpack.encode(row)))
    assert len(table) == 0


def test_bounds_stay_consistent_after_inserts_and_deletes() -> None:
    table: Table[int, int] = Table("rows", int, int)
    for number in range(5000):
        table[number] = number
    for number in range(0, 5000, 3):
        table.pop(number)
    assert all(
        max(left) < bound <= min(right)
        for (left, right), bound in zip(pairwise(table._shards), table._bounds, strict=True)
    )


def make_table(shard_rows: int) -> Table[int, int]:
    table: Table[int, int] = Table("rows", int, int)
    table.shard_rows = shard_rows
    table.update({number * 7 % 20: 0 for number in range(20)})
    return table


@pytest.fixture(params=["one shard", "many shards", "restored"])
def table(request: pytest.FixtureRequest) -> Table[int, int]:
    """The keys 0 to 19, in each of the layouts that replicas with the same rows can have."""
    table = make_table(100 if request.param == "one shard" else SHARD_ROWS)
    if request.param != "restored":
        return table
    restored = table.make_empty()
    for rows in table.freeze():
        restored.load(rows)
    return restored


@pytest.mark.parametrize(
    ("method", "args"),
    [
        ("pop", (3,)),
        ("pop", (99, "default")),
        ("get", (None, 5)),
        ("setdefault", (3, 5)),
        ("setdefault", (-1, 5)),
        ("update", ({3: 1, 50: 2},)),
        ("clear", ()),
        ("__contains__", (3,)),
        ("__delitem__", (3,)),
    ],
)
def test_mapping_method_matches_dict_and_is_isolated(table: Table[int, int], method: str, args: Any) -> None:
    model, snapshot = dict(table), list(table.freeze())
    pending_snapshot, table.undo_log = table.freeze(), []
    assert getattr(table, method)(*args) == getattr(model, method)(*args)
    assert list(zip(table, table.values(), strict=True)) == sorted(model.items())
    assert bool(table) is bool(model)
    assert list(pending_snapshot) == snapshot
    roll_back(table.undo_log)
    assert table == dict.fromkeys(range(20), 0)


def test_iteration_sees_assignments_to_existing_keys(table: Table[int, int]) -> None:
    table.freeze()
    for key, row in table.items():
        if key + 1 in table:
            table[key + 1] = row + 1
    assert list(table.values()) == list(range(20))


@pytest.mark.parametrize("change", [lambda table: table.pop(19), lambda table: table.setdefault(20, 0)])
def test_changing_keys_during_iteration_raises(table: Table[int, int], change: Any) -> None:
    iterator = iter(table)
    next(iterator)
    change(table)
    with pytest.raises(RuntimeError, match="changed during iteration"):
        next(iterator)


class Basket(Record):
    items: tuple[list[int], ...]


@pytest.mark.parametrize("value_type", [list[int], dict[str, int] | None, frozenset[str], bytearray, Any, Row, Basket])
def test_mutable_row_type_is_rejected(value_type: Any) -> None:
    with pytest.raises(TypeError, match=r"rows of table 'rows' (cannot contain|are not supported)"):
        Table("rows", int, value_type)


@pytest.mark.parametrize("key_type", [float, int | str, tuple[int, str | None]])
def test_unsortable_key_type_is_rejected(key_type: Any) -> None:
    with pytest.raises(TypeError, match="keys of table 'rows' cannot contain"):
        Table("rows", key_type, int)


@pytest.mark.parametrize(("key", "row"), [("1", 1), (1, None), (1, 1.5), (1, 2**64), (1, object())])
def test_row_that_would_break_a_snapshot_is_rejected(table: Table[int, int], key: Any, row: Any) -> None:
    with pytest.raises(TypeError, match="pair for table 'rows'"):
        table[key] = row
    assert table == dict.fromkeys(range(20), 0)


@pytest.mark.parametrize("key", ["3", 99.5, (3,), [3]])
def test_lookup_of_a_key_of_another_type_is_refused_except_in_format_9(table: Table[Any, int], key: Any) -> None:
    for look_up in table.get, table.__getitem__, table.__contains__, lambda key: table.pop(key, None):
        with pytest.raises(TypeError, match="keys of table 'rows' are of type int"):
            look_up(key)
    table.scope = Scope(STRICT_RULES)
    assert key not in table


def test_lookup_of_a_prefix_is_refused() -> None:
    table: Table[Any, int] = Table("rows", tuple[str, int], int)
    assert ("ann", 1) not in table
    with pytest.raises(TypeError, match="can never find a row"):
        table.get(("ann",))


def test_format_9_stores_an_assigned_list_as_the_declared_tuple() -> None:
    table: Table[int, Any] = Table("rows", int, tuple[int, ...])
    table.scope = Scope(STRICT_RULES)
    table[1] = numbers = [1]
    numbers.append(2)
    assert table[1] == (1,)


@pytest.mark.parametrize("shard_rows", [SHARD_ROWS, 100])
def test_inverted_range_deletes_nothing(shard_rows: int) -> None:
    table = Table("numbers", int, int)
    table.shard_rows = shard_rows
    table.update(dict.fromkeys(range(20), 0))
    table.delete_range(15, 3)
    assert list(table) == list(range(20))
