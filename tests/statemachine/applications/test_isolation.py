"""Tests that a method can write only what is replicated, and that what it writes is stored exactly."""

import decimal
import re
from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal
from enum import Enum, StrEnum
from typing import Any
from uuid import UUID

import pytest

from paxos_twisted.api import Application, Record, Rejected, Table, Topic, Topics, command, query, replace
from paxos_twisted.statemachine.rules import STRICT_FORMAT
from tests.statemachine.applications.test_application import Replica
from tests.statemachine.helpers import FAILED, OLD_FORMAT

LOOSE = Table("loose", str, int)


class Counters:
    """A helper object."""

    def __init__(self, name: str) -> None:
        self.totals = Table(f"{name}.totals", str, int)
        self.changes = Topic(f"{name}.changes", int)
        self.step = 1

    def add(self, key: str) -> None:
        self.totals[key] = self.totals.get(key, 0) + self.step
        self.changes.publish(self.totals[key])


class Site(Application):
    def __init__(self) -> None:
        self.views = Counters("views")
        self.shards = [Table(f"shard{number}", int, int) for number in range(2)]
        self.plain = Table("plain", int, int)

    @command
    def visit(self, is_refused: bool = False) -> None:
        self.views.add("home")
        self.shards[1][7] = 7
        if is_refused:
            raise Rejected("refused")

    @command
    def misbehave(self, how: str) -> None:
        self.plain[0] = 0
        if how == "module":
            LOOSE["a"] = 1
        elif how == "local":
            Table("local", int, int)[0] = 0
        elif how == "attribute":
            self.views.step = 2
        else:
            self.shards.pop()

    @command
    def divide(self) -> Decimal:
        result = Decimal(1) / 3
        decimal.getcontext().prec = 2
        return result


def test_tables_in_helpers_are_replicated_and_rolled_back() -> None:
    replica = Replica(Site)
    replica.call(Site.visit)
    replica.call(Site.visit, True)
    app = replica.restore().app
    assert (dict(app.views.totals), app.views.changes.read(), dict(app.shards[1])) == ({"home": 1}, (0, [1]), {7: 7})
    assert replica.state.application.topics.find("views.changes") is replica.app.views.changes  # type: ignore[union-attr]


def test_tables_in_attributes_keep_the_snapshot_positions_of_the_old_format() -> None:
    assert [table.name for table in Replica(Site).state.application.tables()][2] == "plain"


@pytest.mark.parametrize(
    ("how", "message"),
    [
        ("module", "'loose', which is not"),
        ("local", "'local'"),
        ("attribute", "changed views"),
        ("list", "changed shards"),
    ],
)
def test_write_that_would_not_be_replicated_is_rejected(how: str, message: str) -> None:
    replica = Replica(Site)
    assert replica.call(Site.misbehave, how) == FAILED
    assert message in replica.state.failures[0].text
    app = replica.app
    assert (len(LOOSE), len(app.plain), app.views.step, len(app.shards)) == (0, 0, 1, 2)


def test_decimal_context_is_the_same_for_every_method() -> None:
    replica = Replica(Site)
    with decimal.localcontext(prec=5):
        assert replica.call(Site.divide) == replica.call(Site.divide) == Decimal("0." + "3" * 28)
        assert decimal.getcontext().prec == 5


class Ledger(Application):
    def __init__(self) -> None:
        self.cents = Table("cents", str, int)
        self.debits = Topic("debits", int)

    def rebuild_indexes(self) -> None:
        self.total = sum(self.cents.values())

    @command
    def pay(self, name: str, cents: int) -> None:
        self.cents[name] = cents
        self.total += cents
        self.debits.publish(cents)
        self.context.schedule(self.context.now_ms, Ledger.remind, name)
        if cents < 0:
            raise Rejected("negative")
        if cents == 0:
            raise ZeroDivisionError

    @command
    def pay_all(self, amounts: list[int]) -> None:
        self.cents["fee"] = 100
        for number, cents in enumerate(amounts):
            with suppress(Rejected, ZeroDivisionError):
                self.pay(str(number), cents)
        self.total += 100

    @command(internal=True)
    def remind(self, name: str) -> None: ...


class LedgerV2(Ledger):
    version = 2

    def pay(self, name: str, cents: int) -> None:
        self.cents[f"attempt {name}"] = 0
        super().pay(name, cents)


@pytest.mark.parametrize("cls", [Ledger, LedgerV2])
def test_nested_command_undoes_its_own_effects(cls: type[Ledger]) -> None:
    replica = Replica(cls)
    assert replica.call(cls.pay_all, [5, -1, 0, 7]) is None
    app = replica.app
    assert {name[-1] for name in app.cents} == {"e", "0", "3"}
    assert (app.debits.read()[1], app.total) == ([5, 7], 112)
    assert len(replica.state.application.due_operations(2**62)) == 2


def test_old_format_keeps_the_effects_of_a_nested_command() -> None:
    replica = Replica(Ledger)
    replica.state.application.format = OLD_FORMAT
    replica.call(Ledger.pay_all, [5, -1])
    assert replica.app.debits.read()[1] == [5, -1]


class Leg(Record):
    cents: int


class WideLeg(Leg):
    currency: str = "EUR"


@dataclass(frozen=True)
class Line:
    id: UUID
    legs: tuple[Leg, ...] = ()


@dataclass(frozen=True)
class WideLine(Line):
    note: str = ""


class Kind(Enum):
    FEE = "fee"


class Label(StrEnum):
    FEE = "fee"


ID = UUID(int=1)


class Books(Application):
    def __init__(self) -> None:
        self.lines = Table("lines", UUID, Line)
        self.totals: Table[Any, int] = Table("totals", str, int)
        self.posted = Topics("posted", Line)

    @command(keys="id")
    def put(self, id: UUID, line: Line) -> Line:
        self.lines[id] = replace(line, id=id)
        return WideLine(id)

    @command
    def lose(self, what: str) -> None:
        if what == "row":
            self.lines[ID] = WideLine(ID, note="lost")
        elif what == "nested":
            self.lines[ID] = Line(ID, (WideLeg(500, "JPY"),))
        elif what == "event":
            self.posted["a"].publish(WideLine(ID))
        elif what == "timer":
            self.context.schedule(self.context.now_ms, Books.settle, WideLeg(1))
        else:
            self.totals[Kind.FEE if what == "key" else Label.FEE] = 1

    @command(internal=True)
    def settle(self, leg: Leg) -> None: ...

    @command
    def restart_topic(self) -> tuple[int, int]:
        self.posted["a"].publish(Line(ID))
        del self.posted["a"]
        return self.posted["a"].positions.stop, self.posted["a"].publish(Line(ID))

    @query
    def get(self, id: UUID) -> Line:
        return self.lines[id]


@pytest.mark.parametrize(
    ("what", "message"),
    [
        ("row", "the field 'note', which Line would drop"),
        ("nested", "`legs` has further fields after `cents`, which Leg would drop"),
        ("event", "invalid event .* 'note'"),
        ("timer", "`leg` has further fields"),
        ("key", "would be stored as 'fee'"),
    ],
)
def test_value_is_never_changed_silently_except_in_the_old_format(what: str, message: str) -> None:
    replica = Replica(Books)
    assert replica.call(Books.lose, what) == FAILED
    replica.state.application.format = STRICT_FORMAT
    assert replica.call(Books.lose, what) == FAILED
    assert re.search(message, replica.state.failures[1].text)
    replica.state.application.format = OLD_FORMAT
    assert replica.call(Books.lose, what) is None


def test_key_that_equals_its_stored_form_is_accepted_only_in_format_9() -> None:
    replica = Replica(Books)
    assert replica.call(Books.lose, "string enum") == FAILED
    replica.state.application.format = STRICT_FORMAT
    assert replica.call(Books.lose, "string enum") is None


def test_dataclass_is_a_row_an_argument_and_a_result_that_format_9_narrows() -> None:
    replica = Replica(Books)
    op = replica.make_op(Books.put, ID, Line(UUID(int=2), (Leg(5),)))
    assert replica.apply(op) == FAILED
    replica.state.application.format = STRICT_FORMAT
    assert replica.apply(op) == Line(ID)
    assert replica.restore().call(Books.get, ID) == Line(ID, (Leg(5),))
    assert replica.state.application.footprint(op).keys == (str(ID),)
    with pytest.raises(TypeError, match="`line` is WideLine, but must be Line"):
        replica.make_op(Books.put, ID, WideLine(ID))


def test_mutable_dataclass_is_not_a_row() -> None:
    with pytest.raises(TypeError, match="use a frozen dataclass"):
        Table("rows", int, dataclass(type("Draft", (), {"__annotations__": {"text": str}})))


def test_positions_of_a_deleted_topic_end_where_it_continues() -> None:
    assert Replica(Books).call(Books.restart_topic) == (1, 1)


@dataclass(frozen=True, eq=False)
class Entity:
    id: int

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Entity) and other.id == self.id

    def __hash__(self) -> int:
        return self.id


@dataclass(frozen=True, eq=False)
class NamedEntity(Entity):
    name: str


def test_equality_that_ignores_a_field_does_not_hide_its_loss() -> None:
    with pytest.raises(TypeError, match="is NamedEntity, but must be Entity"):
        Table("entities", int, Entity)[1] = NamedEntity(1, "ann")


class Derived(Application):
    def __init__(self) -> None:
        self.amounts = Table("amounts", int, Decimal)
        self.counters = Counters("counters")

    def rebuild_indexes(self) -> None:
        self.total = sum(self.amounts.values(), Decimal(0))
        self.counters.step = 1 + len(self.amounts)

    @command
    def add(self, amount: Decimal) -> tuple[Decimal, int]:
        self.amounts[len(self.amounts)] = amount
        self.total += amount
        return self.total, self.counters.step


def test_rebuild_runs_in_the_environment_of_a_command() -> None:
    with decimal.localcontext(prec=50):
        replica = Replica(Derived)
        replica.call(Derived.add, Decimal(10**20))
        replica.call(Derived.add, Decimal("1e-20"))
        restored = replica.restore()
        assert restored.call(Derived.add, Decimal(-(10**20))) == replica.call(Derived.add, Decimal(-(10**20)))
