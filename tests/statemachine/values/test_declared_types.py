"""The types that an application can declare, and the messages about those that it cannot."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any
from uuid import UUID

import msgspec
import pytest

from paxos_twisted.api import Application, Message, Meta, Record, Rejected, Table, Topic, command, query, replace
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.protocol.command import Command
from paxos_twisted.server.clients.codec import RequestCodec
from paxos_twisted.statemachine.rules import STRICT_FORMAT
from paxos_twisted_client import DeclinedError, RejectedError
from paxos_twisted_lab import testing
from tests.statemachine.applications.test_application import T0, Replica
from tests.statemachine.values.generated import Level, define_echo, is_identical


@dataclass(frozen=True)
class Event:
    seat: int


class Booked(Event): ...


class Canceled(Event): ...


class Payment(Record):
    source: str
    target: str
    cents: Annotated[int, Meta(ge=0)] = 0


class Refund(Record):
    target: str
    source: str


@dataclass(frozen=True)
class Versioned[T]:
    value: T
    revision: int = 1


@dataclass(frozen=True)
class Branch:
    children: tuple[Tree, ...]


@dataclass(frozen=True)
class Tagged:
    tags: set[str]


@dataclass(frozen=True)
class Text:
    text: str


@dataclass(frozen=True)
class Identifier:
    id: UUID


type Change = Booked | Canceled
type Tree = int | Booked | Branch
type Nested = int | tuple[Nested, ...]
type Name = Annotated[str, Meta(min_length=1, description="who")]


@dataclass(frozen=True)
class Entry:
    change: Change
    notes: frozendict[str, Change] = field(default_factory=frozendict)


@dataclass(frozen=True)
class EntryV2(Entry):
    undo: Change = Canceled(0)  # noqa: RUF009


class Office(Application):
    def __init__(self) -> None:
        self.entries = Table("entries", Name, Entry)
        self.changes = Table("changes", int, Change)
        self.by_seat = self.changes.add_index("seat")
        self.feed = Topic("feed", Change)

    @command(keys="name", topics="feed")
    def record(self, name: Name, change: Change = Booked(1)) -> Entry:  # noqa: B008
        self.entries[name] = Entry(change, frozendict(last=change))
        self.feed.publish(change)
        return self.entries[name]

    @command
    def later(self, change: Change) -> None:
        self.context.schedule(self.context.now_ms, Office.keep, change)

    @command(internal=True)
    def keep(self, change: Change) -> None:
        self.changes[len(self.changes)] = change

    @query
    def get(self, name: Name) -> Entry:
        return self.entries[name]


class OfficeV2(Office):
    version = 2

    def __init__(self) -> None:
        super().__init__()
        self.entries_v2 = self.entries.extend_rows(EntryV2)

    @command
    def set_undo(self, name: Name, undo: Change) -> EntryV2:
        self.entries_v2[name] = replace(self.entries_v2[name], undo=undo)
        return self.entries_v2[name]


def test_union_of_dataclasses_reaches_clients_and_survives_an_upgrade() -> None:
    with testing.cluster(OfficeV2, version=1) as cluster:
        entry = Entry(Canceled(7), frozendict(last=Canceled(7)))
        assert cluster.call(Office.record, "ann", Canceled(7)) == entry
        assert cluster.call(Office.record, "bob").change == Booked(1)
        events = cluster.connect().subscribe("feed", event_type=Canceled | Booked)
        assert [next(events)[1], next(events)[1]] == [Canceled(7), Booked(1)]
        cluster.upgrade()
        assert cluster.call(OfficeV2.set_undo, "ann", Booked(2)) == EntryV2(entry.change, entry.notes, Booked(2))
        assert cluster.call(Office.get, "ann") == entry, "an inherited method returns the fields that it knows"
        cluster.call(Office.record, "eve", Booked(3))


def test_union_of_dataclasses_is_the_argument_of_a_timer_and_can_be_indexed() -> None:
    replica = Replica(Office)
    for change in Booked(9), Canceled(9), Canceled(3):
        replica.call(Office.later, change)
    replica.run_timers(T0)
    assert [row for _, row in replica.restore().app.by_seat.scan()] == [Canceled(3), Booked(9), Canceled(9)]


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Versioned[str], Versioned("a")),
        (Versioned[Versioned[Change]], Versioned(Versioned(Booked(1)))),
        (Payment | Refund | None, Refund("ann", "bob")),
        (Tree, Branch((1, Branch((Booked(2),))))),
        (Text | Identifier, Identifier(UUID(int=1))),
        (Event | Booked, Booked(1)),
        (frozendict[str, Decimal], frozendict(b=Decimal(1), a=Decimal(2))),
        (Annotated[str, ["not hashable"]], "a"),
    ],
)
def test_type_works_as_a_row(annotation: Any, value: Any) -> None:
    cls = define_echo(annotation, [value], is_stored=True)
    replica = Replica(cls)
    assert replica.call(cls.store) is None
    assert is_identical(value, replica.restore().app.rows[0])


@pytest.mark.parametrize(
    ("annotation", "value", "expected"),
    [
        (Sequence[int], (1,), [1]),
        (Mapping[str, int], frozendict(a=1), {"a": 1}),
        (float, 2, 2.0),
        (Decimal, 0, Decimal(0)),
    ],
)
def test_interface_and_number_accept_what_stands_for_them(annotation: Any, value: Any, expected: Any) -> None:
    cls = define_echo(annotation, [value], is_stored=False)
    result = Replica(cls).call(cls.give)
    assert (type(result), result) == (type(expected), expected)


@pytest.mark.parametrize(
    ("annotation", "value", "message"),
    [
        (Event, Canceled(7), r"` is Canceled, but must be Event.*declare the union Event \| Canceled"),
        (Payment, Refund("ann", "bob"), "` is Refund, but must be Payment"),
        (Decimal, 1.5, "` is float, but must be Decimal"),
        (float | Decimal, 2**60 + 1, "` is int, but must be float or Decimal"),
        (Level | Decimal, 1, "` is int, but must be Level or Decimal"),
        (float, 2**53 + 1, "` is int, but must be float"),
        (str, datetime(2027, 1, 9), "` is datetime, but must be str"),
        (tuple[Payment, ...], (Payment("a", UUID(int=1)),), r"\[0\]\.target` is UUID, but must be str"),
        (tuple[Payment, ...], (Payment("a", "b", -1),), r"\[0\]\.cents`: Expected `int` >= 0"),
        (Versioned[Change], Versioned(Event(1)), r"\.value` is Event, but must be Booked or Canceled"),
    ],
)
def test_refusal_of_a_value_names_the_method_and_the_field(annotation: Any, value: Any, message: str) -> None:
    cls = define_echo(annotation, [value], is_stored=True)
    replica = Replica(cls)
    with pytest.raises(TypeError, match=f"Echo.receive: `value{message}"):
        replica.make_op(cls.receive, value)
    for method, name in (cls.give, "result"), (cls.store, "row"), (cls.publish, "event"):
        with pytest.raises(TypeError, match=f"{method.__name__}.*`{name}{message}"):
            replica.state.application.apply(replica.make_op(method), 0)


@pytest.mark.parametrize(
    ("annotation", "message"),
    [
        (Nested, "`value`: the alias Nested contains itself; let a frozen dataclass"),
        (list[Tagged], "`value.tags`: the order of a set"),
        (Versioned[Path], "`value.value`: Path cannot be encoded"),
        (Versioned[str | UUID], "`value.value`: .* put each alternative into a frozen dataclass"),
        (Versioned[int] | Versioned[str], "`value`: two alternatives are named Versioned"),
    ],
)
def test_refusal_of_a_type_names_the_method_and_the_field(annotation: Any, message: str) -> None:
    with pytest.raises(TypeError, match=rf"Echo\.receive .*{message}"):
        Replica(define_echo(annotation, [], is_stored=False))


def test_row_with_a_dict_is_told_to_use_a_frozendict() -> None:
    with pytest.raises(TypeError, match=r"`row\.value`.*use a frozendict"):
        Table("rows", int, Versioned[dict[str, int]])


def test_value_that_contains_itself_is_refused() -> None:
    cycle: list[Any] = []
    cycle.append(cycle)
    cls = define_echo(Any, [cycle], is_stored=False)
    assert "levels of nesting" in Replica(cls).call(cls.give).detail


@dataclass(frozen=True, eq=False)
class Unequal:
    number: Decimal


class Mirror(Application):
    @command
    def reflect(self, value: Unequal) -> Unequal:
        return value


def test_value_that_differs_from_itself_is_no_disagreement() -> None:
    with testing.cluster(Mirror, replay=False) as cluster:
        assert cluster.call(Mirror.reflect, Unequal(Decimal("NaN"))).number.is_nan()


class Receipt(Message):
    number: int


class Counter(Application):
    @command
    def issue(self) -> list[Receipt]:
        return [Receipt(1)]

    @command
    def decline(self, reason: str) -> None:
        raise Rejected(reason)


def test_list_of_messages_is_a_result() -> None:
    with testing.cluster(Counter, replay=False) as cluster:
        assert cluster.call(Counter.issue) == [Receipt(1)]


def test_rejection_by_the_application_has_its_own_class() -> None:
    with testing.cluster(Counter, replay=False) as cluster:
        for reason in "timeout", "too-slow", "forbidden":
            with pytest.raises(DeclinedError) as own:
                cluster.call(Counter.decline, reason)
            assert own.value.reason == reason
        with pytest.raises(RejectedError) as other:
            cluster.connect("ann", permissions=()).call(Counter.issue)
        assert (type(other.value), other.value.reason) == (RejectedError, "forbidden")


class Prices(Application):
    def __init__(self) -> None:
        self.prices: Table[str, Any] = Table("prices", str, Decimal)
        self.prices["tea"] = 1.1

    @query
    def count(self) -> int:
        return len(self.prices)


def test_initial_row_of_another_class_is_an_obstacle_to_format_10() -> None:
    installed = Replica(Prices).state.installed_versions
    assert installed.describe_obstacle(1, 1, STRICT_FORMAT) == ""
    assert "`row` is float, but must be Decimal" in installed.describe_obstacle(1, 1, LATEST_FORMAT)


@dataclass(frozen=True)
class Validated:
    pattern: str

    def __post_init__(self) -> None:
        re.compile(self.pattern)


@pytest.mark.parametrize(
    ("annotation", "valid", "hostile", "message"),
    [
        (Decimal, "1e9999", "1e999999999999999", "exponent exceeds the limit"),
        (Versioned[Decimal], {"value": "0.01"}, {"value": "0e-999999999999"}, "exponent exceeds the limit"),
        (Validated, {"pattern": "(a)"}, {"pattern": "(" * 400 + ")" * 400}, "RecursionError"),
    ],
)
def test_node_keeps_a_dangerous_argument_out_of_the_log(
    annotation: Any, valid: Any, hostile: Any, message: str
) -> None:
    codec = RequestCodec(
        Replica(define_echo(annotation, [], is_stored=False)).state.application, supports_read_index=True
    )
    codec.decode(codec.encode(Command(1, -1, 1, 1, ["receive", valid])))
    frame = codec.encode(Command(1, -1, 1, 1, ["receive", hostile]))
    with pytest.raises(msgspec.ValidationError, match=message):
        codec.decode(frame)
    [(_, rejection)], _ = codec.remove_unsupported_calls(frame)
    assert message in rejection.detail
