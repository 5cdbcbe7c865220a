"""Verdicts for correct and subtly wrong programs. Set MAELSTROM_SEEDS=10 to run the correct ones on ten seeds."""

import asyncio
import re
import time
from pathlib import Path

import pytest

from paxos_twisted.admin.consistency_check import Verdict
from paxos_twisted_lab.commands.maelstrom import WORKLOADS
from paxos_twisted_lab.maelstrom import harness, stalls
from tests.lab.maelstrom.running import SEEDS, find_failure, run_concurrently, run_node

pytestmark = [pytest.mark.integration, pytest.mark.usefixtures("tolerate_busy_host"), pytest.mark.stage("examples")]


CORRECT = [
    ("echo", "EchoUnusually"),
    ("unique-ids", "Ids"),
    ("broadcast", "Set"),
    ("g-set", "Set"),
    ("g-counter", "StoredCounter"),
    ("pn-counter", "Counter"),
    ("lin-kv", "Proxy"),
    ("txn-rw-register", "Registers"),
]

WRONG = [
    ("echo", "EchoTruncated", "echoed a different payload"),
    ("echo", "EchoCachedByMessageId", "echoed a different payload"),
    ("unique-ids", "IdsFromMessageId", "was generated twice"),
    ("unique-ids", "IdsFromClock", "was generated twice"),
    ("broadcast", "SetWithoutRelay", r"is missing \d+"),
    ("broadcast", "SetWithoutRetry", r"is missing \d+"),
    ("g-set", "SetWithoutRetry", r"is missing \d+"),
    ("g-set", "SetWhereLargerWins", r"is missing \d+"),
    ("g-counter", "StoredCounterWithoutCas", "additions were lost"),
    ("g-counter", "CounterWithSharedTotals", "additions were lost"),
    ("pn-counter", "CounterWithNetTotals", "has the final value .*; expected"),
    ("pn-counter", "CounterWithSharedTotals", "has the final value .*; expected"),
    ("lin-kv", "ProxyToSeqKv", "not linearizable"),
    ("lin-kv", "ProxyToLwwKv", "not linearizable"),
]


@pytest.mark.parametrize("seed", SEEDS)
def test_correct_programs_pass(seed: int, tmp_path: Path) -> None:
    results = run_concurrently(*(run_node(tmp_path, *program, seed=seed, availability=1) for program in CORRECT))
    for program, result in zip(CORRECT, results, strict=True):
        assert result.verdict is Verdict.OK, (program, result.text)


def test_log_with_a_single_leader_passes(tmp_path: Path) -> None:
    result = asyncio.run(run_node(tmp_path, "kafka", "Log", nemeses=["none"], availability=1))
    assert result.verdict is Verdict.OK, result.text


def test_wrong_programs_fail_with_an_explanation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(harness, "CONVERGENCE_TIMEOUT_S", 2.0)
    monkeypatch.setattr(stalls, "OVERLOADED_FRACTION", float("inf"))
    results = run_concurrently(*(find_failure(tmp_path, workload, name) for workload, name, _ in WRONG))
    for (_, name, pattern), result in zip(WRONG, results, strict=True):
        assert result.verdict is Verdict.VIOLATION, (name, result.text)
        assert re.search(pattern, result.text), name
        assert result.trace, name


@pytest.mark.parametrize(
    ("workload", "name", "nemesis", "pattern"),
    [
        ("echo", "EchoOnce", "none", "On a healthy network, n0 and n1 and n2 did not complete"),
        ("unique-ids", "IdsFromFirstNode", "partition", "partitioned, .* did not complete"),
        ("broadcast", "SetInSharedFile", "none", "no node sent a message"),
        ("g-set", "SetWithOneWriter", "none", "n1 and n2 did not complete"),
        ("g-counter", "CounterAlwaysZero", "none", "did not complete"),
        ("lin-kv", "Proxy", "none", "used the lin-kv service, which this exercise does not allow"),
        ("lin-kv", "CentralStore", "partition", "With n2 partitioned, n0 and n1 did not complete"),
        ("kafka", "LogWithLocalPolls", "none", "unreplicated write"),
        ("kafka", "LogWithLocalCommits", "none", "wrong committed offset"),
        ("txn-rw-register", "RegistersWithoutMerge", "none", "missing write"),
        ("txn-rw-register", "RegistersOnFirstNode", "partition", "partitioned, .* did not complete"),
    ],
)
def test_program_that_evades_the_exercise_earns_no_point(
    workload: str, name: str, nemesis: str, pattern: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(harness, "CONVERGENCE_TIMEOUT_S", 1.0)
    monkeypatch.setattr(harness, "RECOVERY_TIMEOUT_S", 2.0)
    monkeypatch.setattr(stalls, "OVERLOADED_FRACTION", float("inf"))
    if nemesis == "partition":
        monkeypatch.setattr(WORKLOADS[workload], "request_timeout_s", 1.0)
    result = asyncio.run(find_failure(tmp_path, workload, name, nemeses=[nemesis], services=None))
    assert result.verdict is Verdict.VIOLATION
    assert re.search(pattern, result.text), result.text


def test_total_availability_is_enforced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(WORKLOADS["unique-ids"], "request_timeout_s", 0.5)
    monkeypatch.setattr(stalls, "OVERLOADED_FRACTION", float("inf"))
    result = asyncio.run(find_failure(tmp_path, "unique-ids", "IdsFromFirstNode", availability=1))
    assert result.verdict is Verdict.VIOLATION
    assert "requests failed, but 100% must succeed" in result.text


def test_statistics_reflect_messages_and_latency(tmp_path: Path) -> None:
    result = asyncio.run(
        run_node(tmp_path, "lin-kv", "Proxy", nodes=25, latency_ms=100, latency_dist="constant", time_limit_s=0.3)
    )
    assert result.statistics.server_msgs_per_op == 2
    assert result.statistics.latency_ms["median"] >= 200


def test_overload_excuses_late_convergence_but_not_unsafe_replies(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(harness, "CONVERGENCE_TIMEOUT_S", 0.3)
    monkeypatch.setattr(stalls, "SAMPLE_INTERVAL_S", 0.002)

    async def stall() -> None:
        loop = asyncio.get_running_loop()

        def block() -> None:
            time.sleep(0.02)
            loop.call_soon(block)

        block()

    _, late, unsafe = run_concurrently(
        stall(),
        run_node(tmp_path, "broadcast", "Set", latency_ms=600_000, latency_dist="constant"),
        find_failure(tmp_path, "echo", "EchoTruncated"),
    )
    assert late.verdict is Verdict.UNKNOWN
    assert re.match(r"Inconclusive: the host was overloaded \(n\d is missing", late.text)
    assert unsafe.verdict is Verdict.VIOLATION
