"""Tests for the command-line client and the generator that are derived from an application's types."""

from random import Random
from typing import Annotated, Any, Literal

import msgspec
import pytest
from click.testing import CliRunner

from paxos_twisted.api import Application, Meta, Record, Table, command, get_operation_type
from paxos_twisted.apps.cli import load_app_cli
from paxos_twisted.apps.default_generator import TypeDrivenGenerator
from paxos_twisted.apps.generator import WorkloadProfile
from paxos_twisted.apps.registry import APPLICATIONS, App
from paxos_twisted.statemachine.applications.adapter import get_state_machine_class
from paxos_twisted.statemachine.clients.quotas import QuotaTracker
from paxos_twisted.statemachine.state_machine import StateMachine
from paxos_twisted.statemachine.users import UserTable
from paxos_twisted_client.cli import main, pools, single_command


class Line(Record):
    product: Annotated[str, Meta(min_length=3)]
    quantity: Annotated[int, Meta(gt=0, lt=4)]


class Shop(Application):
    @command
    def place_order(
        self,
        user: str,  # Also the name of an option.
        total: int,
        note: bytes = b"",
        lines: tuple[Line, ...] = (),
        shipping: Literal["air", "sea"] | None = None,
    ) -> None:
        pass


PlaceOrder = get_operation_type(Shop, Shop.place_order)


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("17 5", PlaceOrder("17", 5)),
        ('ann 5 gift [["tea",2]] air', PlaceOrder("ann", 5, b"gift", (Line("tea", 2),), "air")),
        ("ann five", "total: invalid value 'five'"),
        (f"ann {2**64}", "total: invalid value"),
        ("", "Missing argument 'USER'"),
    ],
)
def test_command_is_derived_from_operation(monkeypatch: pytest.MonkeyPatch, arguments: str, expected: Any) -> None:
    app, sent = App("shop", __name__, "shop"), []
    monkeypatch.setitem(APPLICATIONS, "shop", app)
    monkeypatch.setattr(pools, "make_pool_factory", lambda *args: None)
    monkeypatch.setattr(single_command, "run_command", lambda *args: sent.extend(args))
    result = CliRunner().invoke(main.build_cli(load_app_cli(app)), ["place-order", *arguments.split()])
    assert expected in (result.output if isinstance(expected, str) else sent), result


@pytest.mark.parametrize(
    "application", [get_state_machine_class(Shop)(), APPLICATIONS["kv"].state_machine()], ids=["shop", "kv"]
)
def test_generated_operations_are_valid_and_varied(application: StateMachine) -> None:
    generator, rng = TypeDrivenGenerator(application), Random(1)
    ops = [generator.generate(rng.random, WorkloadProfile(), 0) for _ in range(100)]
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(ops), type=list[application.op_type]) == ops
    assert len(set(ops)) > 30


def test_generator_also_uses_the_signatures_of_earlier_versions() -> None:
    class Meter(Application):
        @command
        def add(self, amount: int) -> None:
            pass

        @command(internal=True)
        def reset(self) -> None:
            pass

    class MeterV2(Meter):
        version = 2

        def add(self, amount: int, fee: int = 0) -> None:
            pass

    generator = TypeDrivenGenerator(get_state_machine_class(MeterV2)())
    rng = Random(1)
    op_types = {type(generator.generate(rng.random, WorkloadProfile(), 0)) for _ in range(100)}
    assert op_types == {get_operation_type(Meter, Meter.add), get_operation_type(MeterV2, MeterV2.add)}


def test_unsupported_field_type_asks_for_a_generator() -> None:
    class Shoes(Application):
        @command
        def order(self, count: Annotated[int, Meta(multiple_of=2)]) -> None:
            pass

    with pytest.raises(LookupError, match="define a subclass of OpGenerator"):
        TypeDrivenGenerator(get_state_machine_class(Shoes)())


def test_table_used_as_a_set_counts_against_the_quota() -> None:
    table: Table[str, None] = Table("members", str, None)
    table.undo_log = []
    quotas = QuotaTracker(UserTable().table, 1, is_ordered=True)
    table["ann"] = None
    quotas.record_writes(1, table.undo_log)
    assert quotas.is_over_quota(1)
    table.clear()
    quotas.record_writes(1, table.undo_log)
    assert not quotas.is_over_quota(1)
