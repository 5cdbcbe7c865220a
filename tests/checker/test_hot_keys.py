"""Tests that the checker decides histories in which many clients overwrite the same keys."""

import random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from paxos_twisted.apps.kv.model import KvModel
from paxos_twisted.apps.kv.state_machine import CompareAndSet, Delete, Get, Increment, KeyValueStore, List, Put, Value
from paxos_twisted.apps.kv.workload import KvWorkload
from paxos_twisted.checker.history import History
from paxos_twisted.checker.linearizability import check_linearizable
from paxos_twisted.checker.verdict import Outcome
from tests.example_counts import scale_examples


def record(rng: random.Random, ops: list[Any], clients: int, unknown: float = 0.0) -> History[Any, Any]:
    """Run `ops` on a real store. Each takes effect at a random moment while it is in flight."""
    store = KeyValueStore()
    history: History[Any, Any] = History()
    in_flight: dict[int, tuple[int, Any, Any]] = {}
    remaining = list(enumerate(ops, 1))[::-1]
    time = 0
    while remaining or in_flight:
        time += 1
        client = rng.randrange(clients)
        seq, op, result = in_flight.pop(client, (0, None, None))
        if op is None:
            if remaining:
                seq, op = remaining.pop()
                history.invoke(client, client, seq, op, time)
                in_flight[client] = seq, op, None
        elif rng.random() < unknown:
            history.unknown(client, client, seq, "timeout", time)
        elif result is None:
            in_flight[client] = seq, op, store.apply(op, 0)
        else:
            history.ok(client, client, seq, result, time)
    return history


def record_benchmark(clients: int, mix: dict[str, int], count: int, unknown: float = 0.0) -> History[Any, Any]:
    workload = KvWorkload(1, 0, {"mix": mix, "keys": 1, "value_size": 16})
    return record(random.Random(1), [workload.next() for _ in range(count)], clients, unknown)


@pytest.mark.stage("checks")
@pytest.mark.parametrize(
    ("clients", "mix", "unknown"),
    [
        (16, {"get": 50, "put": 50}, 0),
        (16, {"get": 50, "put": 50}, 0.005),
        (16, {"put": 100}, 0),
        (64, {"get": 50, "put": 50}, 0),
        (16, {"get": 40, "put": 40, "cas": 10, "delete": 5, "list": 5}, 0),
    ],
)
def test_hot_key_is_decided_either_way(clients: int, mix: dict[str, int], unknown: float) -> None:
    history = record_benchmark(clients, mix, 1000, unknown)
    assert check_linearizable(KvModel(), history).outcome is Outcome.OK
    first = next(each for each in history.operations if type(each.op) is Put and each.outcome == "ok")
    history.invoke(0, 0, 10**6, Get(first.op.key), 10**9)
    history.ok(0, 0, 10**6, Value(first.op.value), 10**9 + 1)
    assert check_linearizable(KvModel(), history).outcome is Outcome.VIOLATION


def brute_force(history: History[Any, Any]) -> bool:
    """Decide linearizability by running the operations on a real store in every order that real time allows."""
    operations = history.operations
    positions = {event: position for position, event in enumerate(history.events())}
    completed = frozenset(i for i, operation in enumerate(operations) if operation.outcome == "ok")
    predecessors = [{j for j in completed if positions[~j] < positions[i]} for i in range(len(operations))]
    store = KeyValueStore()
    seen = set()

    def extend(done: frozenset[int], rows: frozenset[Any]) -> bool:
        if completed <= done:
            return True
        if (done, rows) in seen:
            return False
        seen.add((done, rows))
        for i, operation in enumerate(operations):
            if i not in done and predecessors[i] <= done:
                for key in "ab":
                    store.apply(Delete(key), 0)
                for key, value in rows:
                    store.apply(Put(key, value), 0)
                is_legal = operation.result in (store.apply(operation.op, 0), None)
                if is_legal and extend(done | {i}, frozenset(store.apply(List(), 0).pairs)):
                    return True
        return False

    return extend(frozenset(), frozenset())


def make_doubtful_history(rng: random.Random) -> History[Any, Any]:
    """Return a short history with few distinct values, in which a result may come from another run."""
    keys = rng.choice(("a", "a", "aaab"))
    values = b"1", b"2", b"3", b"4"

    def make_op() -> Any:
        key = rng.choice(keys)
        value = rng.choice(values)
        others = Delete(key), Increment(key, 1), CompareAndSet(key, rng.choice(values), value), List()
        return rng.choice((Put(key, value), Put(key, value), Get(key), rng.choice(others)))

    ops = [make_op() for _ in range(rng.randint(6, 12))]
    history = record(rng, ops, rng.randint(3, 6), rng.choice((0, 0.1)))
    other_run = record(rng, ops, 6)
    for operation, other in zip(history.operations, other_run.operations, strict=True):
        if operation.outcome == "ok" and rng.random() < 0.5:
            operation.result = other.result
    return history


@given(st.integers(0, 2**32 - 1))
@settings(max_examples=scale_examples(1000), deadline=None)
def test_verdicts_agree_with_brute_force(seed: int) -> None:
    history = make_doubtful_history(random.Random(seed))
    assert check_linearizable(KvModel(), history).outcome is (Outcome.OK if brute_force(history) else Outcome.VIOLATION)
