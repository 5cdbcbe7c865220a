"""Plausible mistakes in an application. Each must give an error that leads to its cause, and must not stop a node."""

import re
import sys
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

from paxos_twisted.apps.registry import load_class
from paxos_twisted.statemachine.sessions import FAILED
from paxos_twisted_lab import testing
from paxos_twisted_lab.simulator.invariants import InvariantError
from tests.statemachine.test_application import Replica

SOURCE = """\
import datetime, logging, random, sys, time, uuid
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


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("name: str) -> int", "name) -> int", r"Shop.buy \(.*shop.py:12\): parameter name needs a type annotation"),
        (" -> int:", ":", "shop.py:12.*return value needs a type annotation"),
        ("name: str) -> int", "*names: str) -> int", "parameter names .* must not use"),
        ("name: str) -> int", "name: 'Missing') -> int", "shop.py:12.*'Missing' is not defined"),
        ("name: str) -> int", "name: set[str]) -> int", "order of a set differs"),
        ("-> int", "-> Item | tuple[int, int]", "shop.py:12.*Type unions"),
        ("-> int", "-> logging.Logger", "shop.py:12.*Logger"),
        ("name: str) -> int", "name: str = object()) -> int", "default of name cannot be encoded"),
        ("def buy", "async def buy", "cannot use async"),
        ("def buy", "def version", "name version belongs to the Application class|version must be an integer"),
        ("@command\n", "@command(keys='item')\n", "'item', which is not a parameter"),
        ("@command\n", "@command(permissions='buy {item}')\n", "'item', which is not a parameter"),
        ("@command\n", "@command(cost='high')\n", "cost must be"),
        ("@command\n", "@command('name')\n", "take options by keyword"),
        ("str, Item)", "str, list[int])", "rows of table 'items' cannot contain list"),
        ('Topic("sold"', 'Topic("items"', "names of tables and topics must be unique"),
        (TOPIC, "self.cache = {}", "attribute cache is mutable.*keep state in a Table"),
        (TOPIC, "self.dice = random.Random(1)", "attribute dice is mutable"),
        (TOPIC, "self.shelves = (Table('shelf', int, int),)", "attribute shelves is mutable"),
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
        ("@command", "self.items[name] = Item('one')", "invalid .* for table 'items'.*Expected `int`"),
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
    assert replica.call(shop.buy, "tea") is FAILED
    (failure,) = replica.state.failures
    assert re.search(message, failure.text)
    assert re.search(r'shop.py(", line 1[45]|:12)', failure.text)
    assert not any(replica.state.application.tables())
    assert replica.restore().digest() == replica.digest()


def test_large_result_is_rejected(load: Load) -> None:
    shop = load(("-> int", "-> str"), ("return 1", "return name * 10**5"))
    replica = Replica(shop)
    assert replica.call(shop.buy, "tea") is FAILED
    assert re.search("shop.py:12.*exceed the limit", replica.state.failures[0].text)


def test_failing_cost_function_is_logged(load: Load) -> None:
    shop = load(("@command\n", "@command(cost=lambda call: call.size)\n"))
    replica = Replica(shop)
    assert replica.state.application.cost(replica.make_op(shop.buy, "tea")) == 1
    assert "shop.py" in replica.state.failures[0].text


@pytest.mark.parametrize(
    "call", ["time.time()", "datetime.datetime.now()", "random.randrange(2)", "uuid.uuid4()", "datetime.date.today()"]
)
def test_simulator_reports_clocks_and_randomness(load: Load, call: str) -> None:
    shop = load(("        return 1", f"        {call}\n        return 1"))
    with pytest.raises(InvariantError, match=r"shop\.py:15 uses"), testing.cluster(shop) as cluster:
        cluster.call(shop.buy, "tea")


def test_simulator_accepts_logging_and_a_seeded_generator(load: Load) -> None:
    shop = load(("return 1", "logging.warning('sold')\n        return random.Random(name).randrange(9)"))
    with testing.cluster(shop) as cluster:
        cluster.call(shop.buy, "tea")
