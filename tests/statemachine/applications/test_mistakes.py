"""Plausible mistakes in an application. Each must give an error that leads to its cause, and must not stop a node."""

import re
import sys
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import pytest

from paxos_twisted.apps.generator import WorkloadProfile
from paxos_twisted.apps.registry import load_class
from paxos_twisted.apps.struct_json import StructDecoder, to_json
from paxos_twisted_lab import testing
from paxos_twisted_lab.simulator.checks.invariants import InvariantError
from tests.statemachine.applications.test_application import Replica
from tests.statemachine.helpers import FAILED

SOURCE = """\
import collections, datetime, functools, logging, msgspec, random, sys, time, uuid
from paxos_twisted.api import *

class Item(Record):
    count: int

class Shop(Application):
    def __init__(self) -> None:
        self.items, self.prices = Table("items", str, Item), Table("prices", str, int, shared=True)
        self.sold = Topic("sold", int)

    @command
    def buy(self, name: str) -> int:
        self.items[name] = Item(1)
        return 1

    @command(internal=True)
    def restock(self, name: str) -> None: ...
"""

Load = Callable[..., Any]


@pytest.fixture
def load(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Load:
    """Return a function that imports `SOURCE` after replacing the first occurrence of each (old, new) pair."""

    def load_edited(*edits: tuple[str, str]) -> Any:
        source = SOURCE
        for old, new in edits:
            assert old in source
            source = source.replace(old, new, 1)
        (tmp_path / "shop.py").write_text(source)
        monkeypatch.syspath_prepend(tmp_path)
        monkeypatch.setitem(sys.modules, "shop", None)
        del sys.modules["shop"]
        return import_module("shop").Shop

    return load_edited


TOPIC = 'self.sold = Topic("sold", int)'
INDEX = "pass\n    def rebuild_indexes(self): self.free = "


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("name: str) -> int", "name) -> int", r"Shop.buy \(.*shop.py:12\): parameter name needs a type annotation"),
        (" -> int:", ":", "shop.py:12.*return value needs a type annotation"),
        ("name: str) -> int", "*names: str) -> int", "parameter names .* must not use"),
        ("name: str) -> int", "name: 'Missing') -> int", "shop.py:12.*'Missing' is not defined"),
        ("name: str) -> int", "name: set[str]) -> int", "order of a set differs"),
        ("-> int", "-> list[int] | tuple[int, int]", "shop.py:12.*`result`: the encodings of list or tuple"),
        ("-> int", "-> logging.Logger", "shop.py:12.*Logger"),
        ("name: str) -> int", "name: str = object()) -> int", "`name`: its default cannot be encoded"),
        ("def buy", "async def buy", "cannot use async"),
        ("def buy", "def version", "name version belongs to the Application class|version must be an integer"),
        ("@command\n", "@command(keys='item')\n", "'item', which is not a parameter"),
        ("@command\n", "@command(permissions='buy {item}')\n", "'item', which is not a parameter"),
        ("@command\n", "@command(cost='high')\n", "cost must be"),
        ("@command\n", "@command('name')\n", "take options by keyword"),
        ("str, Item)", "str, list[int])", "rows of table 'items' cannot contain list"),
        ('Topic("sold"', 'Topic("items"', "names of tables and topics must be unique"),
        (TOPIC, "self.cache = {}", "attribute cache is mutable.*keep state in a Table"),
        (TOPIC, "self.ids = type('Ids', (), {})()", "attribute ids is mutable"),
        (TOPIC, "self.queues = ([], [])", "attribute queues is mutable"),
        ("@command(internal=True)", "@functools.cached_property", "attribute restock is mutable"),
        ("@command(internal=True)", "@functools.cache", "attribute restock is mutable"),
        (TOPIC, INDEX + "collections.defaultdict(int)", "reading the defaultdict free"),
        (
            "count: int",
            "count: float = msgspec.field(default_factory=time.time)",
            "`row.count`: its default can differ",
        ),
        (TOPIC, "self.dice = random.Random(1)", "attribute dice is mutable"),
        (TOPIC, "self.shelves = (Table('shelf', int, int), [])", "attribute shelves.1 is mutable"),
        ("    def __init__", "    shared = Table('shared', int, int)\n    def __init__", "shared is a class attribute"),
    ],
)
def test_mistake_in_definition_is_reported_at_load(load: Load, old: str, new: str, message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        load_class(load((old, new)))


@pytest.mark.parametrize(
    ("decorator", "statement", "message"),
    [
        ("@command", "return self.items['missing'].count", "KeyError: 'missing'"),
        ("@command", "raise PermissionError('not the owner')", "PermissionError: not the owner"),
        ("@command", "raise PermissionError('not the owner', 7)", "PermissionError"),
        ("@command", "list(self.items.scan(7))", "7 cannot be compared with the keys"),
        ("@command", "raise TimeoutError", "TimeoutError"),
        ("@command", "sys.exit(1)", "buy raised SystemExit"),
        ("@command", "self.total = 1", "attribute total would not be replicated"),
        ("@command", "self.items[name].count += 1", "immutable type"),
        (
            "@command",
            "self.items[name] = Item('one')",
            "invalid .* for table 'items'.*`row.count` is str, but must be int",
        ),
        ("@command", "self.items[name] = Item(2**64)", "invalid .* for table 'items'"),
        ("@command", "[self.items.pop(key) for key in self.items]", "changed during iteration"),
        ("@command", "self.sold.publish(name)", "invalid event for topic 'sold'"),
        ("@command", "self.context.schedule(30_000, Shop.restock, name)", "expected a Unix time in milliseconds"),
        ("@command", "self.context.schedule(self.context.now_ms, Shop.restock)", "missing a required argument: 'name'"),
        ("@command", "self.context.schedule(self.context.now_ms, Shop.buy, name)", r"mark it with @command\(internal"),
        ("@command", "self.context.schedule(self.context.now_ms, lambda: 0)", "expected a command or query"),
        ("@command", "return None", r"Shop.buy \(.*shop.py:12\) returned an invalid NoneType"),
        ("@command(keys='name')", "self.items.get('other')", "buy accesses row 'other' of 'items'"),
        ("@command(keys='name')", "len(self.items)", "cannot access all of 'items'"),
        ("@command(keys='name')", "self.sold.publish(1)", "its keys and topics are"),
        ("@command(keys='name')", "self.context.schedule(self.context.now_ms, Shop.restock, name)", "first key"),
        ("@command(keys='name')", "self.prices[name] = self.prices.get('all', 0)", "cannot modify the shared 'prices'"),
        ("@query", "pass", "buy must not modify 'items', because it is not a command"),
    ],
)
def test_mistake_in_method_rejects_the_request(load: Load, decorator: str, statement: str, message: str) -> None:
    shop = load(("@command\n", f"{decorator}\n"), ("        return 1", f"        {statement}\n        return 1"))
    replica = Replica(shop)
    assert replica.call(shop.buy, "tea") == FAILED
    (failure,) = replica.state.failures
    assert re.search(message, failure.text)
    assert re.search(r'shop.py(", line 1[45]|:12)', failure.text)
    assert not any(replica.state.application.tables())
    assert replica.restore().digest() == replica.digest()


def test_large_result_is_rejected(load: Load) -> None:
    shop = load(("-> int", "-> str"), ("return 1", "return name * 10**5"))
    replica = Replica(shop)
    assert replica.call(shop.buy, "tea") == FAILED
    assert re.search("result of buy has .* exceed the limit", replica.state.failures[0].text)


@pytest.mark.parametrize(
    ("annotation", "statement", "hook", "message"),
    [
        ("dict[str, list[str]]", "return {'tags': set(name)}", "", "order of a set"),
        ("list[float]", "return [float('nan')]", "", "NaN"),
        (
            "Item",
            "return Item(1)",
            "def __post_init__(self): msgspec.structs.force_setattr(self, 'count', self.count + 1)",
            "__post_init__",
        ),
    ],
)
def test_value_without_a_fixed_encoding_is_rejected(
    load: Load, annotation: str, statement: str, hook: str, message: str
) -> None:
    shop = load(("-> int", f"-> {annotation}"), ("return 1", statement), ("count: int", f"count: int\n    {hook}"))
    replica = Replica(shop)
    assert replica.call(shop.buy, "tea") == FAILED
    assert message in replica.state.failures[0].text


@pytest.mark.parametrize(
    ("decorator", "initial", "change"), [("@command", [1], ".pop()"), ("@command", 1, " -= 1"), ("@query", 1, " -= 1")]
)
def test_rejection_undoes_changes_of_an_index(load: Load, decorator: str, initial: Any, change: str) -> None:
    statement = f"self.free{change}" + "; raise Rejected('no')" * (decorator == "@command")
    shop = load((TOPIC, f"{INDEX}{initial}"), ("@command", decorator), ("self.items[name] = Item(1)", statement))
    replica = Replica(shop)
    replica.call(shop.buy, "tea")
    assert replica.state.application.application.free == initial


def test_new_row_type_cannot_refuse_existing_rows(load: Load) -> None:
    extension = "class New(Item):\n    def __post_init__(self): ...\nclass Shop"
    with pytest.raises(TypeError, match="__post_init__"):
        load_class(load(("class Shop", extension), (TOPIC, "self.items.extend_rows(New)")))


def test_faulty_repr_and_cost_function_are_contained(load: Load) -> None:
    shop = load(
        ("count: int", "count: int\n    def __repr__(self): return self.name"),
        ("@command\n", "@command(cost=lambda call: call.type.pop().count)\n"),
        ("name: str) -> int", "type: list[Item]) -> int"),
    )
    replica, items = Replica(shop), [sys.modules["shop"].Item(3)]
    assert replica.state.application.cost(op := replica.make_op(shop.buy, items)) == 3
    assert len(op.type) == 1
    assert replica.call(shop.buy, items) == FAILED


def test_checkers_accept_validated_arguments_and_infinity(load: Load) -> None:
    shop = load(
        ("count: int", "count: float\n    def __post_init__(self):\n        if not self.count: raise ValueError"),
        ("name: str) -> int", "item: Item) -> int"),
    )
    generator, rand = load_class(shop).make_generator(), Random(0).random
    assert all(generator.generate(rand, WorkloadProfile(), 0).item.count for _ in range(50))
    item = sys.modules["shop"].Item(float("-inf"))
    assert StructDecoder(type(item)).read(msgspec.json.encode(to_json(item))) == item


@pytest.mark.parametrize(
    "edits",
    [
        [("count: int", "count: float = time.time()")],
        [(TOPIC, "self.opened = datetime.datetime.now()")],
        [("class Item", "LUCK = random.randrange(9)\nclass Item"), ("return 1", "return LUCK")],
    ],
)
def test_simulator_reports_clocks_and_randomness_at_startup(load: Load, edits: list[tuple[str, str]]) -> None:
    shop = load(*edits)
    with pytest.raises(InvariantError, match=r"shop\.py:\d+ uses"), testing.cluster(shop) as cluster:
        cluster.call(shop.buy, "tea")


def test_failing_cost_function_is_logged(load: Load) -> None:
    shop = load(("@command\n", "@command(cost=lambda call: call.size)\n"))
    replica = Replica(shop)
    assert replica.state.application.cost(replica.make_op(shop.buy, "tea")) == 1
    assert "shop.py" in replica.state.failures[0].text


@pytest.mark.parametrize(
    "call",
    [
        "time.time()",
        "time.gmtime()",
        "time.strftime('%H')",
        "datetime.datetime.now()",
        "random.randrange(2)",
        "uuid.uuid4()",
        "datetime.date.today()",
    ],
)
def test_simulator_reports_clocks_and_randomness(load: Load, call: str) -> None:
    shop = load(("        return 1", f"        {call}\n        return 1"))
    with pytest.raises(InvariantError, match=r"shop\.py:15 uses"), testing.cluster(shop) as cluster:
        cluster.call(shop.buy, "tea")


def test_simulator_accepts_logging_and_a_seeded_generator(load: Load) -> None:
    shop = load(
        (
            "return 1",
            "logging.warning(time.strftime('%H', time.gmtime(0)))\n        return random.Random(name).randrange(9)",
        )
    )
    with testing.cluster(shop) as cluster:
        cluster.call(shop.buy, "tea")
