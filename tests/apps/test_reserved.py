"""Tests that generated load stays in the part of each application's state that is reserved for it."""

from collections.abc import Iterator
from random import Random
from typing import Any

import msgspec
import pytest

from paxos_twisted.apps.auction.operations import Bid, Start
from paxos_twisted.apps.bank.state_machine import DEPOSIT, BankOp
from paxos_twisted.apps.chat.operations import Post
from paxos_twisted.apps.cli import load_app_cli
from paxos_twisted.apps.etcd import operations as etcd
from paxos_twisted.apps.generator import WorkloadProfile
from paxos_twisted.apps.kv.state_machine import Put
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.apps.reserved import ISOLATING_APPS
from paxos_twisted.checker.history import History
from paxos_twisted.checker.verdict import Outcome
from paxos_twisted_lab.harness.windowed_checker import WindowedChecker
from tests.apps.helpers import apply_at

KEY_COUNT = 4
SECRET = 987_654_321

REAL_WRITES = {
    "bank": [BankOp(DEPOSIT, account, SECRET) for account in range(1003)],
    "kv": [Put(key, b"%d" % SECRET) for key in ("k1", "c0/1", "hot", "key/1", "own/0", "paxos-test", "zebra")],
    "chat": [Post(room, bytes(16), "ann", str(SECRET)) for room in ("hall", "hall-1", "room 1", f"room {SECRET}")],
    "auction": [Start("auction", 0), Start("sale 1", 0), Start("z", 0), Bid("z", "ann", SECRET)],
    "etcd": [etcd.Put(key, b"%d" % SECRET) for key in (b"key/1", b"own/0")],
}

NEW_NAME_WRITES = {"chat": Post("new", bytes(16), "ann", "hi"), "auction": Start("new", 0)}

KV_PARAMS = {"reads": None, "keys": KEY_COUNT, "value_size": 5, "distribution": None, "skew": None, "conflicts": None}
KV_PARAMS |= {"mix": dict.fromkeys(("get", "put", "delete", "cas", "list"), 20.0)}
BENCH_PARAMS: dict[str, list[dict[str, Any]]] = {
    "bank": [{}],
    "kv": [KV_PARAMS, KV_PARAMS | {"conflicts": 50}, KV_PARAMS | {"distribution": "zipf"}],
    "chat": [{"room_count": 2, "word_count": 1}],
    "auction": [{"status_share": 20}],
    "etcd": [{}],
}


def generate_fault_test(name: str, seed: int = 1, keys: int = KEY_COUNT) -> Iterator[Any]:
    generator, rng = APPLICATIONS[name].make_generator(), Random(seed)
    profile = WorkloadProfile(accounts=keys, private_key_share=0.1, preserves_data=True)
    yield from (generator.generate(rng.random, profile, 0) for _ in range(400))
    yield from generator.make_reserved_reads(keys)


def generate_benchmarks(name: str) -> Iterator[Any]:
    app_cli = load_app_cli(APPLICATIONS[name])
    for params in BENCH_PARAMS[name]:
        workload = app_cli.make_workload(1, 0, app_cli.pop_workload_options(dict(params)))
        yield from (workload.next() for _ in range(200))


def make_used_machine(name: str) -> Any:
    machine = APPLICATIONS[name].state_machine()
    for op in REAL_WRITES[name]:
        apply_at(machine, op, 1000)
    return machine


def list_real_rows(machine: Any) -> list[Any]:
    rows = [(table.name, key, value) for table in machine.tables() for key, value in table.items()]
    if machine.name == "bank":
        return [row for row in rows if row[1] < 9_007_199_254_739_000]
    if machine.name == "etcd":  # The revision counts all writes.
        return [apply_at(machine, etcd.Range(op.key), 1000).kvs for op in REAL_WRITES["etcd"]]
    return [row for row in rows if "paxos-test/" not in repr(row)]


@pytest.mark.parametrize("generate", [generate_fault_test, generate_benchmarks])
@pytest.mark.parametrize("name", sorted(ISOLATING_APPS))
def test_load_neither_changes_nor_reveals_real_data(name: str, generate: Any) -> None:
    loaded, untouched = make_used_machine(name), make_used_machine(name)
    results = [apply_at(loaded, op, 2000 + 20 * index) for index, op in enumerate(generate(name))]
    assert loaded.size() > untouched.size(), "the load writes something"
    assert str(SECRET) not in repr(results), "histories and reports are shared"
    if name in NEW_NAME_WRITES:
        for machine in loaded, untouched:
            apply_at(machine, NEW_NAME_WRITES[name], 10**6)
    assert list_real_rows(loaded) == list_real_rows(untouched)


@pytest.mark.parametrize("name", sorted(ISOLATING_APPS))
def test_history_is_checked_on_top_of_real_data_and_earlier_tests(name: str) -> None:
    machine = make_used_machine(name)
    for op in [*generate_benchmarks(name), *generate_fault_test(name)]:
        apply_at(machine, op, 2000)
    checker = WindowedChecker(name, is_new=False)
    read_count = len(APPLICATIONS[name].make_generator().make_reserved_reads(KEY_COUNT))

    def check_window(seed: int) -> Outcome:
        history: History[Any, Any] = History()
        for seq, op in enumerate(generate_fault_test(name, seed), 1000 * seed):
            history.invoke(0, 9, seq, op, 10 * seq)
            history.ok(0, 9, seq, apply_at(machine, op, 10 * seq), 10 * seq + 1)
        return checker.check(history, history.operations[-read_count:]).outcome

    assert [check_window(2), check_window(3)] == [Outcome.OK, Outcome.OK]
    machine = make_used_machine(name)
    assert check_window(4) is Outcome.VIOLATION, "the final reads expose the loss of the test data"


def test_test_ledger_is_valid_for_any_number_of_accounts() -> None:
    for op in generate_fault_test("bank", keys=5000):
        assert msgspec.msgpack.decode(msgspec.msgpack.encode(op), type=BankOp).account >= 9_007_199_254_739_000
