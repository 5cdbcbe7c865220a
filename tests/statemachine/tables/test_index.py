"""Tests of range scans and secondary indexes."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from typing import Any
from zoneinfo import ZoneInfo

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted.api import Application, Table, command, query
from paxos_twisted.statemachine.tables.table import UndoEntry, roll_back
from tests.statemachine.applications.test_application import Replica
from tests.statemachine.helpers import FAILED

NUMBERS = st.integers(0, 5)
BOUNDS = st.none() | st.tuples(NUMBERS) | st.tuples(NUMBERS, NUMBERS)
RANGES = st.fixed_dictionaries(
    {
        "start": BOUNDS,
        "stop": BOUNDS,
        "prefix": BOUNDS.map(lambda bound: bound or ()),
        "reverse": st.booleans(),
        "limit": st.none() | NUMBERS,
    }
)


def select(rows: list[tuple[Any, Any]], start: Any, stop: Any, prefix: Any, reverse: bool, limit: Any) -> list[Any]:
    """Return what a scan must yield, given each item with the tuple by which it is ordered."""
    return [
        item
        for order, item in sorted(rows, reverse=reverse)
        if (start is None or order >= start) and (stop is None or order < stop) and order[: len(prefix)] == prefix
    ][:limit]


@given(st.sets(st.tuples(NUMBERS, NUMBERS)), RANGES)
def test_scan_yields_exactly_its_range(keys: set[tuple[int, int]], arguments: dict[str, Any]) -> None:
    table = Table("pairs", tuple[int, int], int)
    table.shard_rows = 4
    table.update(dict.fromkeys(keys, 0))
    assert list(table.scan(**arguments)) == select([(key, (key, 0)) for key in keys], **arguments)
    assert list(reversed(table)) == sorted(keys, reverse=True)


@given(st.lists(st.tuples(st.sampled_from("ppppdcrl"), st.integers(0, 20), NUMBERS, NUMBERS)), RANGES)
def test_index_follows_every_kind_of_change(steps: list[tuple[str, int, int, int]], arguments: dict[str, Any]) -> None:
    table = Table("rows", int, tuple[int, int])
    table.shard_rows = 4
    index = table.add_index(1, 0)
    undo_log: list[UndoEntry] = []
    table.undo_log = undo_log
    for action, key, first, second in steps:
        if action == "p":
            table[key] = first, second
        elif action == "d":
            table.pop(key, None)
        elif action == "c":
            table.delete_range(key, key + first)
        elif action == "r":
            roll_back(undo_log, len(undo_log) // 2)
        else:
            loaded = table.make_empty()
            for rows in table.freeze():
                loaded.load(rows)
            table.replace_contents(loaded)
    expected = select([((row[1], row[0], key), (key, row)) for key, row in table.items()], **arguments)
    assert list(index.scan(**arguments)) == expected


class Priority(Enum):
    LOW = 2
    HIGH = 1


@dataclass(frozen=True)
class Task:
    owner: str | None = None
    priority: Priority = Priority.LOW
    due: datetime = datetime(2027, 1, 2, tzinfo=UTC)
    cost: Decimal = Decimal(1)
    tags: tuple[str, ...] = ()


@pytest.mark.parametrize(
    ("field", "lower", "higher"),
    [
        ("owner", None, ""),
        ("priority", Priority.HIGH, Priority.LOW),
        ("due", datetime(2027, 1, 1), datetime(2027, 1, 2, tzinfo=UTC)),
        ("cost", Decimal(9), Decimal("NaN")),
    ],
)
def test_index_orders_values_that_python_cannot_compare(field: str, lower: Any, higher: Any) -> None:
    table = Table("tasks", int, Task)
    table.update({1: Task(**{field: higher}), 2: Task(**{field: lower})})
    index = table.add_index(field)
    assert [key for key, _ in index.scan()] == [2, 1]
    assert [key for key, _ in index.scan(prefix=(lower,))] == [2]


def test_mistakes_with_an_index_are_named() -> None:
    table = Table("tasks", int, Task)
    with pytest.raises(TypeError, match="no field 'ownr'; their fields are: 'owner', 'priority'"):
        table.add_index("ownr")
    with pytest.raises(TypeError, match="cannot be indexed by tags"):
        table.add_index("tags")
    index = table.add_index("owner")
    with pytest.raises(TypeError, match="7 cannot be compared"):
        index.scan(prefix=7)
    table.update({1: Task("ann"), 2: Task("ann")})
    with pytest.raises(RuntimeError, match="changed during iteration"):
        table.update((key, Task("bob")) for key, _ in index.scan(prefix="ann"))


def test_datetime_key_is_found_in_any_fixed_time_zone() -> None:
    table = Table("events", tuple[str, datetime], int)
    noon = datetime(2027, 1, 1, 12, tzinfo=timezone(timedelta(hours=2)))
    table["a", noon] = 1
    assert table["a", noon.astimezone(UTC)] == table["a", noon] == 1
    assert list(table.scan(("a", noon), ("a", noon + timedelta(seconds=1)))) == [(("a", noon), 1)]
    for invalid in (datetime(2027, 1, 1), datetime(2027, 1, 1, tzinfo=ZoneInfo("UTC"))):
        with pytest.raises(TypeError, match="needs a fixed time zone"):
            table["a", invalid] = 2
    with pytest.raises(TypeError, match="cannot be compared"):
        table.scan(("a", datetime(2027, 1, 1)))


class Board(Application):
    def __init__(self) -> None:
        self.tasks = Table("tasks", tuple[str, int], Task)
        self.by_owner = self.tasks.add_index("owner")

    @command(keys="team")
    def add(self, team: str, number: int) -> None:
        self.tasks[team, number] = Task("ann")

    @query(keys="team")
    def newest(self, team: str) -> list[int]:
        return [key[1] for key, _ in self.tasks.scan(prefix=(team,), reverse=True)]

    @query(keys="team")
    def peek(self, team: str) -> int:
        return len(list(self.by_owner.scan()))

    @query
    def count(self, owner: str) -> int:
        return len(list(self.by_owner.scan(prefix=owner)))


def test_method_with_keys_updates_an_index_but_cannot_read_it() -> None:
    replica = Replica(Board)
    for team, number in (("red", 1), ("red", 2), ("sky", 3)):
        replica.call(Board.add, team, number)
    assert replica.call(Board.newest, "red") == [2, 1]
    assert replica.call(Board.peek, "red") == FAILED
    assert replica.restore().call(Board.count, "ann") == 3


def test_field_that_can_be_unset_cannot_be_indexed() -> None:
    class Sparse(msgspec.Struct, frozen=True):
        rank: int | msgspec.UnsetType = msgspec.UNSET

    with pytest.raises(TypeError, match="cannot be indexed by rank"):
        Table("sparse", int, Sparse).add_index("rank")
