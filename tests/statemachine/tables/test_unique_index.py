"""Indexes that allow each value only once."""

from typing import Any

import pytest

from paxos_twisted.api import Application, Declined, Record, Rejected, Table, command, replace
from paxos_twisted.statemachine.tables.table import roll_back
from tests.statemachine.applications.test_application import Replica
from tests.statemachine.helpers import FAILED


class Seat(Record):
    show: str
    number: int | None
    note: str = ""


@pytest.fixture
def seats() -> Table[int, Seat]:
    table = Table("seats", int, Seat)
    table.add_index("show", "number", unique=True)
    table.update({1: Seat("a", 1), 2: Seat("a", 2), 3: Seat("b", 1)})
    return table


@pytest.mark.parametrize("key", [0, 2, 9])
def test_duplicate_is_rejected_and_not_written(seats: Table[int, Seat], key: int) -> None:
    before = dict(seats)
    with pytest.raises(Rejected, match="another row of 'seats' has the same show and number") as caught:
        seats[key] = Seat("a", 1)
    assert (caught.value.reason, dict(seats)) == ("duplicate", before)


def test_row_keeps_its_values_and_frees_them_when_it_changes(seats: Table[int, Seat]) -> None:
    seats[1] = Seat("a", 1, "changed")
    seats[2] = Seat("a", 3)
    del seats[3]
    seats.update({4: Seat("a", 2), 5: Seat("b", 1), 6: Seat("a", None), 7: Seat("a", None)})
    assert list(seats) == [1, 2, 4, 5, 6, 7]


def test_duplicates_from_before_the_index_can_be_changed_restored_and_imported() -> None:
    seats = Table("seats", int, Seat)
    seats.update({1: Seat("a", 1), 2: Seat("a", 1)})
    seats.add_index("number", unique=True)
    seats.undo_log = []
    seats[1] = Seat("b", 1)
    del seats[2]
    roll_back(seats.undo_log)
    seats.load_row(3, Seat("a", 1))
    assert dict(seats) == dict.fromkeys((1, 2, 3), Seat("a", 1))


class Theater(Application):
    def __init__(self) -> None:
        self.seats = Table("seats", int, Seat)
        self.by_number = self.seats.add_index("number", unique=True)

    @command
    def sell(self, key: int, number: int) -> None:
        self.seats[-key] = Seat("a", None)
        self.seats[key] = Seat("a", number)

    @command(keys="key")
    def change(self, key: int, changes: dict[str, Any]) -> None:
        self.seats[key] = replace(self.seats[key], **changes)


def test_command_is_declined_also_after_a_snapshot() -> None:
    replica = Replica(Theater)
    replica.call(Theater.sell, 1, 7)
    replica = replica.restore()
    assert replica.call(Theater.sell, 2, 7) == Declined("duplicate", "another row of 'seats' has the same number")
    assert list(replica.app.seats) == [-1, 1]


def test_command_with_keys_cannot_claim_a_value() -> None:
    """EPaxos could run two such claims in either order."""
    replica = Replica(Theater)
    replica.call(Theater.sell, 1, 7)
    assert replica.call(Theater.change, 1, {"note": "aisle"}) is None
    assert replica.call(Theater.change, 1, {"number": 8}) == FAILED
    assert "declares keys" in replica.state.failures[0].text
