"""Tests for windowed history checking with each application."""

from random import Random
from typing import Any

import msgspec
import pytest

from paxos_twisted.apps.generator import WorkloadProfile
from paxos_twisted.apps.kv.state_machine import Get, Put, Value
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.checker.history import History, read_history
from paxos_twisted.checker.verdict import Outcome
from paxos_twisted_lab.harness.windowed_checker import WindowedChecker
from tests.apps.helpers import apply_at

KEY_COUNT = 6


class SequentialDriver:
    """A driver that applies generated operations directly to an application, one at a time."""

    def __init__(self, name: str, seed: int = 1) -> None:
        self.application = APPLICATIONS[name].state_machine()
        self.generator = APPLICATIONS[name].make_generator()
        self.rng = Random(seed)
        self.now = 1_700_000_000_000
        self.seq = 0

    def generate(self, client: int) -> Any:
        return self.generator.generate(
            self.rng.random, WorkloadProfile(accounts=KEY_COUNT, transfer_share=0.05), client
        )

    def execute(self, history: History[Any, Any], op: Any) -> Any:
        self.seq += 1
        self.now += 7
        operation = history.invoke(0, 9, self.seq, op, self.now)
        history.ok(0, 9, self.seq, apply_at(self.application, op, self.now, 9), self.now + 1)
        return operation

    def run_window(self, requests: int = 80) -> tuple[History[Any, Any], list[Any]]:
        history: History[Any, Any] = History()
        for _ in range(requests):
            self.execute(history, self.generate(self.rng.randrange(3)))
        return history, [self.execute(history, op) for op in self.generator.make_final_reads(KEY_COUNT)]


@pytest.mark.parametrize("name", APPLICATIONS)
def test_valid_history_passes_in_every_window(name: str) -> None:
    driver = SequentialDriver(name)
    checker = WindowedChecker(name)
    total = 0
    for _ in range(4):
        history, final_reads = driver.run_window()
        verdict = checker.check(history, final_reads)
        assert verdict.outcome is Outcome.OK, verdict.explanation
        total += len(history.operations)
    assert checker.checked == total


@pytest.mark.parametrize("name", APPLICATIONS)
def test_state_loss_between_windows_is_detected(name: str) -> None:
    driver = SequentialDriver(name)
    checker = WindowedChecker(name)
    assert checker.check(*driver.run_window()).outcome is Outcome.OK
    for table in driver.application.tables():  # Erase the state.
        table.replace_contents(table.make_empty())
    driver.application.rebuild_indexes()
    assert checker.check(*driver.run_window()).outcome is Outcome.VIOLATION


def test_lost_write_is_explained_and_history_is_saved(tmp_path: Any) -> None:
    driver = SequentialDriver("kv")
    checker = WindowedChecker("kv")
    assert checker.check(*driver.run_window(20)).outcome is Outcome.OK
    history: History[Any, Any] = History()
    driver.execute(history, Put("k0", b"new"))
    driver.execute(history, Get("k0"))
    history.operations[-1].result = Value(b"old")
    verdict = checker.check(history, [])
    assert verdict.outcome is Outcome.VIOLATION
    assert any("get k0 -> old" in line for line in verdict.explanation)
    checker.save_history(tmp_path / "history.jsonl", history)
    saved = read_history([tmp_path / "history.jsonl"], APPLICATIONS["kv"].make_model())
    assert [operation.op for operation in saved.operations[-2:]] == [Put("k0", b"new"), Get("k0")]
    assert len(saved.operations) == 3, "the saved history includes the previous window's final read"


@pytest.mark.parametrize("name", APPLICATIONS)
def test_generated_operations_round_trip_through_msgpack(name: str) -> None:
    driver = SequentialDriver(name)
    op_type = driver.application.op_type
    for op in [*(driver.generate(1) for _ in range(50)), *driver.generator.make_final_reads(KEY_COUNT)]:
        assert msgspec.msgpack.decode(msgspec.msgpack.encode(op), type=op_type) == op
