"""Tests for the workload and the model with which failover tests check a cluster that is already in use."""

from random import Random
from typing import Any

import msgspec
import pytest

from paxos_twisted.apps.etcd.generator import EtcdOpGenerator
from paxos_twisted.apps.etcd.model import EtcdModel
from paxos_twisted.apps.etcd.operations import Put, PutResult
from paxos_twisted.apps.etcd.state_machine import Etcd
from paxos_twisted.apps.generator import WorkloadProfile
from paxos_twisted.checker.history import History
from paxos_twisted.checker.verdict import Outcome
from paxos_twisted_lab.harness.windowed_checker import WindowedChecker


@pytest.mark.parametrize(
    ("times_applied", "is_acknowledged", "expected"),
    [
        (1, True, Outcome.OK),
        (0, False, Outcome.OK),
        (1, False, Outcome.OK),
        (0, True, Outcome.VIOLATION),
        (2, True, Outcome.VIOLATION),
        (2, False, Outcome.VIOLATION),
    ],
)
def test_lost_and_repeated_puts_are_detected(times_applied: int, is_acknowledged: bool, expected: Outcome) -> None:
    etcd, generator, rng = Etcd(), EtcdOpGenerator(), Random(1)
    history: History[Any, Any] = History()
    ops = [generator.generate(rng.random, WorkloadProfile(accounts=3, preserves_data=True), 0) for _ in range(100)]
    suspect = next(op for op in reversed(ops) if type(op) is Put)
    for op in ops:
        etcd.apply(op, 0)
    for seq, op in enumerate([*ops, *generator.make_final_reads(3)], 1):
        etcd.apply(Put(b"unrelated"), 0)
        history.invoke(seq, seq, 1, op, 2 * seq)
        reply = PutResult(etcd.store.revision + 1, etcd.store.get(op.key))
        results = [etcd.apply(op, 0) for _ in range(times_applied if op is suspect else 1)]
        if op is not suspect or is_acknowledged:
            history.ok(seq, seq, 1, results[0] if results else reply, 2 * seq + 1)
        else:
            history.unknown(seq, seq, 1, "timeout", 2 * seq + 1)
    assert WindowedChecker("etcd", is_new=False).check(history, []).outcome is expected


def test_operations_and_results_round_trip_through_history_json() -> None:
    etcd, model, rng = Etcd(), EtcdModel(), Random(1)
    for _ in range(200):
        op = EtcdOpGenerator().generate(rng.random, WorkloadProfile(accounts=3), 0)
        result = etcd.apply(op, 0)
        assert model.decode_op(msgspec.json.encode(model.op_to_json(op))) == op
        assert model.decode_result(msgspec.json.encode(model.result_to_json(result))) == result
