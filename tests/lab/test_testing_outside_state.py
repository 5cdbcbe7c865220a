"""Tests that the test cluster reports state that a method keeps outside its tables, and nothing else."""

import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

from paxos_twisted.statemachine.applications.adapter import get_state_machine_class
from paxos_twisted_lab import testing
from paxos_twisted_lab.simulator.checks.invariants import InvariantError
from paxos_twisted_lab.simulator.checks.outside_state import OutsideStateCheck

SOURCE = """
import array, collections, contextvars, copy, dataclasses, decimal, enum, functools, io, itertools, logging, pathlib
import random, re, threading, types, warnings
from paxos_twisted.api import *

{definitions}

class Shop(Application, MetricsProvider):
    opened = 0

    def __init__(self) -> None:
        self.prices = Table("prices", str, int)
        {init}

    def rebuild_indexes(self) -> None:
        self.by_price = dict()

    @command
    def buy(self, name: str) -> None:
        {body}

    @query
    def look(self, name: str) -> None:
        {body}

    @command
    def buy_later(self, seconds: int) -> None:
        self.context.schedule(self.context.now_ms + 1000 * seconds, Shop.expire, "tea")

    @command(internal=True)
    def expire(self, name: str) -> None:
        {body}

class ShopV2(Shop):
    version = 2

    def on_upgrade(self) -> None:
        for name in self.prices:
            {body}

    @command
    def nothing(self) -> None: ...
"""

HELPER = "SEEN = set()\nLIMIT = 3\ndef note(name): SEEN.add(name)\n"
COUNTER = "def make():\n n = 0\n def bump():\n  nonlocal n\n  n += 1\n return bump\n"

Load = Callable[..., Any]


@pytest.fixture
def load(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Load]:
    def load_module(definitions: str, body: str, init: str = "") -> Any:
        (tmp_path / "shop.py").write_text(SOURCE.format(definitions=definitions, body=body or "pass", init=init))
        (tmp_path / "shop_helper.py").write_text(HELPER)
        monkeypatch.syspath_prepend(tmp_path)
        return import_module("shop")

    yield load_module
    for name in "shop", "shop_helper":
        sys.modules.pop(name, None)


def buy(module: Any) -> str:
    """Run a command on one replica, and return the problem."""
    application: Any = get_state_machine_class(module.Shop)()
    check = OutsideStateCheck(module.Shop)
    check.watch(application)
    application.apply(application.client_operations["Buy"][-1]("tea"), 0)
    return check.problem


@pytest.mark.parametrize(
    ("definitions", "body", "variable"),
    [
        ("X = 0", "global X; X = 1", "shop.X"),
        ("", "global X; X = 1", "shop.X"),
        ("X = 0", "global X; del X", "shop.X"),
        ("X = []", "globals()['X'].append(1)", "shop.X"),
        ("try: X = []\nfinally: pass", "X.append(1)", "shop.X"),
        ("X = {'tea': 1}", "X[name] = 2", "shop.X"),
        ("X = {'tea': 1, 'rum': 1}", "X[name] = X.pop(name)", "shop.X"),
        ("X = ({'a': [frozendict(b=set())]},)", "X[0]['a'][0]['b'].add(name)", "shop.X"),
        ("X = types.MappingProxyType({'a': []})", "X['a'].append(1)", "shop.X"),
        ("X = collections.defaultdict(int)", "X[name]", "shop.X"),
        ("X = collections.Counter()", "X[name] += 1", "shop.X"),
        ("X = collections.Counter(tea=1)", "X[name] += 1", "shop.X"),
        ("X = collections.OrderedDict(tea=1, rum=1)", "X.move_to_end(name)", "shop.X"),
        ("X = collections.deque([1, 2])", "X.rotate()", "shop.X"),
        ("X = collections.UserDict()", "X[name] = 1", "shop.X"),
        ("X = collections.namedtuple('Pair', 'a b')([], 1)", "X.a.append(1)", "shop.X"),
        ("X = types.SimpleNamespace(a=1)", "X.a = 2", "shop.X"),
        ("X = threading.local()", "X.a = 2", "shop.X"),
        ("X = bytearray(1)", "X[0] = 1", "shop.X"),
        ("X = array.array('i', [0])", "X[0] = 1", "shop.X"),
        ("X = io.StringIO()", "X.write(name)", "shop.X"),
        ("X = random.Random(1)", "X.random()", "shop.X"),
        ("X = itertools.count()", "next(X)", "shop.X"),
        ("X = itertools.count().__next__", "X()", "shop.X"),
        ("X = itertools.cycle('ab')", "next(X)", "shop.X"),
        ("X = map(str, range(9))", "next(X)", "shop.X"),
        ("X = (n for n in (1, 1))", "next(X)", "shop.X"),
        ("X = functools.partial(list.append, [])", "X(1)", "shop.X"),
        ("class C: __slots__ = ('a',)\nX = C()", "X.a = 1", "shop.X"),
        ("class C(list): pass\nX = C()", "X.append(1)", "shop.X"),
        ("class AuditLogger: pass\nX = AuditLogger()", "X.last = name", "shop.X"),
        ("class C(Record): a: list\nX = C([])", "X.a.append(1)", "shop.X"),
        ("class C(enum.Enum): A = []", "C.A.value.append(1)", "shop.C.A"),
        ("class C: seen = []", "C().seen.append(1)", "shop.C.seen"),
        ("", "Shop.opened += 1", "shop.Shop.opened"),
        ("", "type(self).last = name", "shop.Shop.last"),
        ("", "vars(self)['last'] = name", "self.last"),
        ("def f(): pass", "f.last = name", "shop.f.last"),
        ("def f(seen=[]): seen.append(1)", "f()", "a default argument of shop.f"),
        ("class C:\n def __init__(self, *, a={}): a[1] = 1", "C()", "a default argument of shop.C.__init__"),
        (f"{COUNTER}X = make()", "X()", "the variable n in the closure of shop.X"),
        ("@functools.cache\ndef f(app): return len(app.prices)", "f(self)", "the cache of shop.f"),
        ("@functools.lru_cache(1)\ndef f(): pass\nf()", "f()", "the cache of shop.f"),
        ("class C:\n @staticmethod\n @functools.cache\n def f(): pass", "C.f()", "the cache of shop.C.f"),
        ("class C:\n @functools.cached_property\n def a(self): return 1\nX = C()", "X.a", "shop.X"),
        ("import shop_helper", "shop_helper.LIMIT = 4", "shop_helper.LIMIT"),
        ("from shop_helper import note", "note(name)", "shop_helper.SEEN"),
        ("lazy from shop_helper import note", "note(name)", "shop_helper.SEEN"),
        ("lazy from shop_helper import LIMIT", "global LIMIT; LIMIT += 1", "shop.LIMIT"),
        ("", "import shop_helper; shop_helper.note(name)", "shop_helper.SEEN"),
    ],
)
def test_change_names_the_variable_and_the_method(load: Load, definitions: str, body: str, variable: str) -> None:
    assert f"`buy name='tea'` changed {variable}, " in buy(load(definitions, body))


def test_change_by_another_thread_is_accepted_if_no_method_uses_the_variable(load: Load) -> None:
    module = load("requests = []", "")
    application: Any = get_state_machine_class(module.Shop)()
    check = OutsideStateCheck(module.Shop)
    with check.checking(application, "buy"):
        module.requests.append("GET /")
    assert check.problem == ""


def test_closure_in_an_attribute_is_reported(load: Load) -> None:
    assert "closure of self.bump" in buy(load(COUNTER, "self.bump()", init="self.bump = make()"))


@pytest.mark.parametrize(
    ("definitions", "body"),
    [
        ("X = {'tea': [float('nan')]}", "self.prices[name] = len(X[name])"),
        ("X = []", "X.append(1); X.pop()"),
        ("X = logging.getLogger('shop')", "X.debug(name); X.error(name)"),
        ("from twisted.logger import Logger\nX = Logger()", "X.info(name)"),
        ("from sys import stdout", "print(name, file=stdout)"),
        ("", "self.counts[name] += 1"),
        ("", "self.by_price[1] = name; self.by_price = {}"),
        ("lazy import colorsys\nlazy from shop_helper import LIMIT", "colorsys.ONE_THIRD + LIMIT"),
        ("from urllib.parse import urlsplit", "urlsplit(name)"),
        ("X = pathlib.PurePath('a/b')\nY = re.compile('a')", "str(X), X.parts, hash(X), Y.match(name)"),
        ("X = decimal.Context(prec=2)", "X.divide(1, 3)"),
        ("class C(enum.Flag):\n A = 1\n B = 2", "~C.A, C.A | C.B"),
        ("@dataclasses.dataclass\nclass C: a: int\nX = C(1)", "copy.deepcopy(X), repr(X), C.__annotations__"),
        ("@functools.singledispatch\ndef f(a): pass", "f(name)"),
        ("class C:\n @functools.singledispatchmethod\n def f(self, a): pass\nX = C()", "X.f(name)"),
        ("type Names = list[str]", "Names.__value__"),
        ("from unittest.mock import Mock\nX = Mock()", "X.notify(name)"),
        ("", "with warnings.catch_warnings(action='ignore'): warnings.warn(name)"),
    ],
)
def test_harmless_method_is_accepted(load: Load, definitions: str, body: str) -> None:
    assert buy(load(definitions, body)) == ""


@pytest.mark.parametrize(
    ("engine", "method"), [("multipaxos", "buy"), ("multipaxos", "look"), ("epaxos", "look"), ("primary-backup", "buy")]
)
def test_call_fails_even_if_all_replicas_agree(load: Load, engine: str, method: str) -> None:
    module = load("X = {}", "X[name] = 80")
    with (
        pytest.raises(InvariantError, match=f"`{method} name='tea'` changed shop.X"),
        testing.cluster(module.Shop, engine=engine, replay=False) as cluster,
        suppress(Exception),
    ):  # As a web framework would.
        cluster.call(getattr(module.Shop, method), "tea")


@pytest.mark.parametrize("seconds", [1, 1000], ids=["during the test", "after the test"])
def test_timer_is_checked(load: Load, seconds: int) -> None:
    module = load("X = {}", "X[name] = 80")
    with (
        pytest.raises(InvariantError, match=r"(?i)expire.* changed shop\.X"),
        testing.cluster(module.Shop, replay=False) as cluster,
    ):
        cluster.call(module.Shop.buy_later, seconds)
        cluster.advance(seconds=2)


def test_upgrade_hook_is_checked(load: Load) -> None:
    module = load("X = {}", "self.prices[name] = 1; self.version == 2 and X.update(a=1)")
    with (
        pytest.raises(InvariantError, match=r"`on_upgrade` changed shop\.X"),
        testing.cluster(module.ShopV2, version=1, replay=False) as cluster,
    ):
        cluster.call(module.Shop.buy, "tea")
        cluster.upgrade()


def test_changes_by_the_test_are_accepted_and_hide_nothing(load: Load) -> None:
    module = load("X = {}", "if name in X: X[name].append(1)")
    with pytest.raises(InvariantError, match="name='rum'"), testing.cluster(module.Shop, replay=False) as cluster:
        cluster.call(module.Shop.buy, "tea")
        module.X = {"rum": []}
        module.Shop.opened = 1
        cluster.call(module.Shop.buy, "tea")
        cluster.call(module.Shop.buy, "rum")


def test_isinstance_of_an_abstract_class_is_no_state(load: Load) -> None:
    module = load(
        "import abc\nclass Event(abc.ABC): pass\nclass Booked(Event): pass", "isinstance(name, Booked | Event)"
    )
    with testing.cluster(module.Shop, replay=False) as cluster:
        cluster.call(module.Shop.buy, "tea")
