"""Tables that are photographed while they change, and stay quick whatever keys they are given."""

from collections.abc import Iterator
from itertools import pairwise
from typing import Any

import msgspec
import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from paxos_twisted.common.limits import LIMITS
from paxos_twisted.protocol.command import array_of
from paxos_twisted.statemachine.table import Rows, Table, undo

PART_ROWS = 4
"""Few, so that parts are cut and joined all the time."""

keys = st.integers(0, 30)


class Row(msgspec.Struct, array_like=True):
    values: list[int]


class Shot:
    """A picture being taken, and what it must show."""

    def __init__(self, photograph: Iterator[Rows], shows: dict[int, tuple[int, ...]]) -> None:
        self.photograph = photograph
        self.shows = shows
        self.taken: list[Rows] = []


class PhotographedTable(RuleBasedStateMachine):
    """Writes of every kind between the steps of several pictures: each picture shows the contents at its `freeze`."""

    @initialize()
    def start(self) -> None:
        self.table: Table[int, Row] = Table("rows", tuple[int, Row])
        self.table.part_rows = PART_ROWS
        self.table.notes = []
        self.expected: dict[int, tuple[int, ...]] = {}
        self.before: dict[int, tuple[int, ...]] = {}
        """When the operation began that is under way."""
        self.shots: list[Shot] = []

    def teardown(self) -> None:
        while self.shots:
            self.take(0, 100)

    @rule(key=keys, value=st.integers(0, 99))
    def put(self, key: int, value: int) -> None:
        self.table.writable(key)[key] = Row([value])
        self.expected[key] = (value,)

    @rule(key=keys, value=st.integers(0, 99))
    def change_a_row_in_place(self, key: int, value: int) -> None:
        row = self.table.change(key)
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
    def end_an_operation(self, is_undone: bool) -> None:
        assert self.table.notes is not None
        if is_undone:
            undo(self.table.notes)
            self.expected = dict(self.before)
        self.table.notes.clear()
        self.before = dict(self.expected)

    @rule(contents=st.dictionaries(keys, st.lists(st.integers(0, 99), max_size=2)))
    def replace(self, contents: dict[int, list[int]]) -> None:
        other = self.table.like()
        for key, values in sorted(contents.items()):
            other.load((1, msgspec.msgpack.encode((key, Row(values)))))
        self.table.take_over(other)
        assert self.table.notes is not None
        self.table.notes.clear()
        self.before = self.expected = {key: tuple(values) for key, values in contents.items()}
        self.before = dict(self.expected)

    @rule()
    @precondition(lambda self: len(self.shots) < 3)
    def freeze(self) -> None:
        self.shots.append(Shot(self.table.freeze(), dict(self.expected)))

    @rule(which=st.integers(0, 2), steps=st.integers(1, 6))
    @precondition(lambda self: self.shots)
    def take(self, which: int, steps: int) -> None:
        shot = self.shots[which % len(self.shots)]
        for _ in range(steps):
            rows = next(shot.photograph, None)
            if rows is None:
                self.develop(shot)
                self.shots.remove(shot)
                return
            shot.taken.append(rows)

    def develop(self, shot: Shot) -> None:
        body = b"".join([body for _, body in shot.taken])
        rows = msgspec.msgpack.decode(array_of(body, sum(count for count, _ in shot.taken)), type=list[tuple[int, Row]])
        assert [(key, tuple(row.values)) for key, row in rows] == sorted(shot.shows.items())
        copy = self.table.like()
        for some in shot.taken:
            copy.load(some)
        assert list(copy.items()) == rows

    @invariant()
    def the_table_itself_holds_what_was_written(self) -> None:
        table, expected = self.table, sorted(self.expected.items())
        assert [(key, tuple(row.values)) for key, row in table.items()] == expected
        assert len(table) == len(expected)
        assert all(table.get(key) is not None for key in self.expected)
        assert [(key, tuple(row.values)) for key, row in table.walk(7)] == [line for line in expected if line[0] >= 7]

    @invariant()
    def parts_are_neither_too_large_nor_too_many(self) -> None:
        parts = self.table.parts
        assert max(map(len, parts)) <= PART_ROWS
        assert len(parts) == len(self.table.bounds) + 1 == len(self.table.is_shown)
        assert sorted(self.table.bounds) == self.table.bounds


PhotographedTable.TestCase.settings = settings(max_examples=150, stateful_step_count=40, deadline=None)
TestPhotographedTable = PhotographedTable.TestCase


@pytest.mark.parametrize("stride", [1, -1, 1024, 2**32], ids=["up", "down", "one part of 1024", "far apart"])
def test_no_part_grows_long_whatever_keys_are_chosen(stride: int) -> None:
    table: Table[int, int] = Table("rows", tuple[int, int])
    for number in range(20_000):
        table.writable(number * stride)[number * stride] = number
    assert max(map(len, table.parts)) <= LIMITS.part_rows
    assert len(table.parts) < 50


def test_parts_go_with_the_rows_that_were_in_them() -> None:
    table: Table[int, int] = Table("rows", tuple[int, int])
    for number in range(100_000):  # as in a queue: new ones at its end, the oldest are removed
        table.writable(number)[number] = number
        if number >= 100:
            table.pop(number - 100)
    assert len(table.parts) <= 3


def test_a_part_is_copied_for_a_picture_once_by_the_first_write() -> None:
    table: Table[int, int] = Table("rows", tuple[int, int])
    table.writable(1)[1] = 10
    before = table.parts[0]
    photograph = table.freeze()
    table.writable(1)[1] = 20
    copy = table.parts[0]
    assert copy is not before
    table.writable(1)[1] = 30
    assert table.parts[0] is copy
    assert list(photograph) == [(1, msgspec.msgpack.encode((1, 10)))]


def test_rows_that_are_not_in_order_are_not_loaded() -> None:
    table: Table[int, int] = Table("rows", tuple[int, int])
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
def test_other_rows_are_not_loaded(row: Any) -> None:
    table: Table[int, int] = Table("rows", tuple[int, int])
    with pytest.raises(msgspec.ValidationError):
        table.load((1, msgspec.msgpack.encode(row)))
    assert len(table) == 0


def test_all_parts_are_cut_and_joined_where_their_bounds_say() -> None:
    table: Table[int, int] = Table("rows", tuple[int, int])
    for number in range(5000):
        table.writable(number)[number] = number
    for number in range(0, 5000, 3):
        table.pop(number)
    assert all(
        max(left) < bound <= min(right)
        for (left, right), bound in zip(pairwise(table.parts), table.bounds, strict=True)
    )
