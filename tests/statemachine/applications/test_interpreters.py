"""The features that Python has added do not change how an application is treated, because logs outlive interpreters."""

from enum import Enum, Flag
from pathlib import Path
from types import MappingProxyType
from typing import Any

import pytest

from paxos_twisted.api import Application, Table, command
from paxos_twisted.statemachine.applications.fingerprint import read_code
from paxos_twisted.statemachine.enums import HiddenMembers, allow_hiding
from paxos_twisted.statemachine.rules import STRICT_FORMAT
from tests.statemachine.applications.test_application import Replica
from tests.statemachine.helpers import FAILED

READ_ONLY_MAPPINGS = [MappingProxyType, frozendict]
for_each_mapping = pytest.mark.parametrize("freeze", READ_ONLY_MAPPINGS)


class Shard:
    def __init__(self) -> None:
        self.rows = Table("rows", int, int)
        self.count = 0


def make_application(make_contents: Any) -> Any:
    """Return a class whose attribute `contents` is the result of `make_contents`."""

    class Holder(Application):
        def __init__(self) -> None:
            self.contents = make_contents()

        @command
        def count(self) -> None:
            self.contents["shard"].count += 1

        @command
        def wrap_set(self) -> Any:
            return frozendict(tags={"a", "b"})

    return Holder


def test_fingerprint_of_an_import_is_the_one_that_python_3_11_records(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = """
from paxos_twisted.api import Application
class Roots(Application):
    def find(self, number):
        import math
        from math import isqrt
        return isqrt(number), math.gcd(number, 2)
"""
    (tmp_path / "importing_app.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    assert read_code(type("Roots", (), {"__module__": "importing_app"})).fingerprint == "e42d238c76d98d7b"


@for_each_mapping
def test_read_only_mapping_may_hold_constants_but_no_state(freeze: Any) -> None:
    assert Replica(make_application(lambda: freeze({"rate": 1}))).app.contents["rate"] == 1
    cls = make_application(lambda: freeze({"seen": []}))
    with pytest.raises(TypeError, match="attribute contents is mutable"):
        Replica(cls)


@for_each_mapping
def test_helper_in_a_read_only_mapping_cannot_change(freeze: Any) -> None:
    cls = make_application(lambda: freeze({"shard": Shard()}))
    replica = Replica(cls)
    assert replica.call(cls.count) == FAILED
    assert replica.app.contents["shard"].count == 0


def test_set_in_a_frozendict_is_rejected() -> None:
    cls = make_application(tuple)
    replica = Replica(cls)
    replica.state.application.format = STRICT_FORMAT  # In later ones, `Any` cannot hold a frozendict at all.
    assert replica.call(cls.wrap_set) == FAILED
    assert "order of a set" in replica.state.failures[0].text


@pytest.mark.parametrize("value", [2, [2]], ids=["hashable", "unhashable"])
def test_value_of_a_hidden_member_is_not_in_its_enum(value: Any) -> None:
    kind = Enum("Kind", {"OLD": 1, "NEW": value})
    with HiddenMembers([kind.NEW]).hide():
        assert 1 in kind
        assert value not in kind


def test_member_cannot_be_added_to_a_flag() -> None:
    rights = Flag("Rights", ["READ", "WRITE"])
    with pytest.raises(TypeError, match="cannot add a member to the Flag Rights"):
        allow_hiding(type("V2", (), {"added_enum_members": (rights.WRITE,)}))
