"""Tests for the distribution and reproducibility of the key-value workload."""

from collections import Counter
from typing import Any

import pytest

from paxos_twisted.apps.kv.cli import KV_CLI
from paxos_twisted.apps.kv.state_machine import CompareAndSet, Get, KvOp, List, Put
from paxos_twisted.apps.kv.workload import HOT_KEY, KvWorkload, compute_zipf_weights

SAMPLE_SIZE = 20_000
UNSET_OPTIONS: dict[str, Any] = dict.fromkeys(("reads", "mix", "distribution", "skew", "conflicts"))


def generate_ops(process: int = 0, count: int = SAMPLE_SIZE, seed: int = 5, **overrides: Any) -> list[KvOp]:
    options = KV_CLI.pop_workload_options(
        UNSET_OPTIONS | {"keys": 100, "value_size": 20, "real_data": True} | overrides
    )
    workload = KV_CLI.make_workload(seed, process, options)
    return [workload.next() for _ in range(count)]


def get_fraction(ops: list[KvOp], kind: type) -> float:
    return sum(isinstance(op, kind) for op in ops) / len(ops)


def count_keys(ops: list[KvOp]) -> Counter[str]:
    return Counter(op.key for op in ops if not isinstance(op, List))


@pytest.mark.parametrize("reads", [0, 20, 50, 100])
def test_read_percentage(reads: int) -> None:
    assert get_fraction(generate_ops(reads=reads), Get) == pytest.approx(reads / 100, abs=0.02)


def test_operation_mix() -> None:
    mix = {"get": 30.0, "put": 30.0, "delete": 10.0, "cas": 20.0, "list": 10.0}
    names = Counter(type(op).__name__ for op in generate_ops(mix=mix))
    assert {name: round(count / SAMPLE_SIZE, 1) for name, count in names.items()} == {
        "Get": 0.3, "Put": 0.3, "Delete": 0.1, "CompareAndSet": 0.2, "List": 0.1,
    }  # fmt: skip
    assert KV_CLI.pop_workload_options(UNSET_OPTIONS | {"keys": 1, "value_size": 1, "mix": {"put": 100.0}})["mix"] == {
        "put": 100.0
    }


def test_uniform_key_distribution() -> None:
    counts = count_keys(generate_ops())
    assert counts.keys() == {f"k{number}" for number in range(100)}
    expected = SAMPLE_SIZE / 100
    # 99 degrees of freedom, p = 0.001
    assert sum((count - expected) ** 2 / expected for count in counts.values()) < 149


def test_zipf_key_distribution() -> None:
    counts = count_keys(generate_ops(distribution="zipf", skew=1.0))
    harmonic = sum(1 / rank for rank in range(1, 101))
    for rank in (1, 2, 10, 50):
        assert counts[f"k{rank - 1}"] / SAMPLE_SIZE == pytest.approx(1 / rank / harmonic, rel=0.2)
    assert (
        KV_CLI.pop_workload_options(UNSET_OPTIONS | {"keys": 1, "value_size": 1, "distribution": "zipf"})["skew"]
        == 0.99
    )


def test_zipf_weights_are_cumulative() -> None:
    weights = compute_zipf_weights(4, 1.0)
    assert weights[0] == 2**32
    assert weights == tuple(sorted(weights))
    assert compute_zipf_weights(3, 5.0)[-1] < 2**33


@pytest.mark.parametrize("conflicts", [0, 2, 50, 100])
def test_clients_conflict_only_on_hot_key(conflicts: int) -> None:
    first_keys, second_keys = (
        count_keys(generate_ops(0, conflicts=conflicts)),
        count_keys(generate_ops(1, conflicts=conflicts)),
    )
    assert first_keys[HOT_KEY] / SAMPLE_SIZE == pytest.approx(conflicts / 100, abs=0.02)
    assert first_keys.keys() & second_keys.keys() <= {HOT_KEY}


def test_values_are_unique_and_have_requested_size() -> None:
    values = [op.value for op in generate_ops() if isinstance(op, Put)]
    assert {len(value) for value in values} == {20}
    assert len(set(values)) == len(values)
    assert {len(op.value) for op in generate_ops(count=100, reads=0, value_size=0) if isinstance(op, Put)} == {0}


def test_half_of_comparisons_expect_missing_key() -> None:
    expected = [op.expected for op in generate_ops(mix={"put": 50.0, "cas": 50.0}) if isinstance(op, CompareAndSet)]
    assert 0.4 < sum(value is None for value in expected) / len(expected) < 0.6


def test_seed_and_client_determine_sequence() -> None:
    assert generate_ops(count=100) == generate_ops(count=100)
    assert generate_ops(count=100) != generate_ops(process=1, count=100)
    assert generate_ops(count=100) != generate_ops(count=100, seed=6)


def test_sequence_is_stable_across_releases() -> None:
    """Recorded benchmarks are replayed from their seed, so the sequence must not change."""
    assert generate_ops(count=4, distribution="zipf") == GOLDEN_OPS


GOLDEN_OPS: list[KvOp] = [
    Get(key="k0"),
    Get(key="k1"),
    Put(key="k21", value=b"0.1 ................"),
    Put(key="k65", value=b"0.2 ................"),
]


def test_kvclient_uses_kv_workload() -> None:
    assert isinstance(KV_CLI.make_workload(1, 0, {"mix": {"get": 100.0}, "keys": 1, "value_size": 0}), KvWorkload)
