"""Integration tests for `kvclient` and the key-value library client against a real cluster."""

import asyncio
import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pexpect
import pytest

from paxos_twisted.apps.kv.limits import KV_VALUE_BYTES_MAX
from paxos_twisted.checker.verdict import Outcome
from paxos_twisted.cli.check_history import check_history
from paxos_twisted_client import CompareFailedError, IdempotencyKeyReusedError, KeyExistsError, connect
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.relaxed_timeouts import RELAXED_CONFIG, program_argv, wait_for_convergence

pytestmark = pytest.mark.integration

KVCLIENT = program_argv("kvclient")
TIMEOUT_S = 120


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with LocalCluster.create(
        tmp_path_factory.mktemp("kv") / "cluster", application="kv", extra_config=RELAXED_CONFIG
    ) as local_cluster:
        local_cluster.start()
        local_cluster.wait_ready()
        wait_for_convergence(local_cluster)
        yield local_cluster


def run_kvclient(cluster: LocalCluster, *args: object, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PAXOS_")}
    return subprocess.run(
        [*KVCLIENT, *map(str, args), "--config", str(cluster.config_path)],
        input=stdin,
        capture_output=True,
        timeout=TIMEOUT_S,
        env=environment,
        check=False,
    )


def test_single_commands(cluster: LocalCluster) -> None:
    assert run_kvclient(cluster, "put", "one/a", "1").stdout == b"done\n"
    assert run_kvclient(cluster, "get", "one/a").stdout == b"1", "piped output has no trailing newline"
    conflict = run_kvclient(cluster, "create", "one/a", "2")
    assert (conflict.returncode, conflict.stdout, conflict.stderr) == (1, b"", b"not applied: one/a already exists\n")
    assert run_kvclient(cluster, "cas", "one/a", "1", "3").returncode == 0
    all_bytes = bytes(range(256))
    assert run_kvclient(cluster, "put", "one/b", stdin=all_bytes).returncode == 0
    assert run_kvclient(cluster, "get", "one/b").stdout == all_bytes
    listed = run_kvclient(cluster, "list", "one/", "", "1")
    assert (listed.stdout, listed.stderr) == (b"one/a\t3\n", b"next page: list one/ one/a 1\n")
    output = json.loads(run_kvclient(cluster, "list", "one/", "one/a", "--output", "json").stdout)
    ((key, value),) = output["result"]["pairs"]
    assert (key, list(value)) == ("one/b", ["base64"])
    assert run_kvclient(cluster, "delete", "one/a").stdout == b"deleted\n"
    missing = run_kvclient(cluster, "get", "one/a")
    assert (missing.returncode, missing.stdout, missing.stderr) == (1, b"", b"one/a does not exist\n")
    oversized = run_kvclient(cluster, "put", "one/c", stdin=bytes(KV_VALUE_BYTES_MAX + 1))
    assert (oversized.returncode, oversized.stderr) == (1, b"rejected: value must be at most 65536 bytes, got 65537\n")


def test_interactive_session(cluster: LocalCluster, tmp_path: Path) -> None:
    child: Any = pexpect.spawn(
        KVCLIENT[0],
        [*KVCLIENT[1:], "--config", str(cluster.config_path)],
        env=os.environ | {"XDG_STATE_HOME": str(tmp_path), "TERM": "xterm", "PROMPT_TOOLKIT_NO_CPR": "1"},
        encoding="utf-8",
        timeout=TIMEOUT_S,
        dimensions=(40, 120),
    )
    try:
        child.expect("put greeting hello")
        for line, expected in (
            ("put two/a 'two words'", "done"),
            ("get two/a", "two words"),
            ("create two/a x", "not applied: two/a already exists"),
            ("put 'open", "unclosed quote"),
            ("list two/", "two/a\\s+two words"),
            ("status", "operations completed"),
        ):
            child.expect("kv>")  # Wait until the prompt accepts input.
            child.send(f"{line}\r")
            child.expect(expected)
        child.expect("kv>")
        child.send("delete\r")
        child.expect("key:")
        child.send("two/a\r")
        child.expect("deleted")
        child.expect("kv>")
        child.send("quit\r")
        child.expect(pexpect.EOF)
    finally:
        child.close(force=True)
    assert child.exitstatus == 0
    assert (tmp_path / "paxos-twisted" / "kvclient-history").exists()


@pytest.mark.parametrize("target", ["round-robin", "nearest"])
def test_bench_is_linearizable_across_failover(cluster: LocalCluster, tmp_path: Path, target: str) -> None:
    leader = cluster.leader()
    history = tmp_path / "history.jsonl"
    mix = "get=40,put=40,delete=8,cas=10,list=2"
    args = ["--bench", "-n", 150, "--clients", 4, "--keys", 60, "--mix", mix, "--history", history, "--target", target]
    crash = ["--at", 100, "--run", f"kill -9 {_get_pid(cluster, leader)}"]
    result = run_kvclient(cluster, *args, *crash, "--value-size", 20, "--output", "json", "--seed", 1)
    assert result.returncode == 0, result.stderr
    report = json.loads(result.stdout)
    assert report["program"] == "kvclient"
    assert report["totals"]["answered"] == 600
    assert report["plan"]["target"] == target
    assert report["plan"]["workload"]["mix"]["list"] == 2
    assert report["triggers"][0]["exit_code"] == 0
    assert sum(report["reconnects"].values()) > 0
    assert check_history([history], "kv", fresh=False).outcome is Outcome.OK
    cluster.start(leader)
    cluster.wait_ready()


def test_many_outstanding_requests_with_large_values(cluster: LocalCluster) -> None:
    """The replies exceed a node's per-connection buffer limit, so some reads are rejected and retried."""
    size = ["--keys", 4, "--value-size", KV_VALUE_BYTES_MAX, "--output", "json"]
    assert run_kvclient(cluster, "--bench", "-n", 20, "--reads", 0, *size).returncode == 0
    result = run_kvclient(cluster, "--bench", "-n", 600, "--outstanding", 256, "--reads", 100, *size)
    report = json.loads(result.stdout)
    assert report["totals"]["answered"] == 600
    assert report["reconnects"]["error"] == report["reconnects"]["closed"] == 0


def _get_pid(cluster: LocalCluster, node: Any) -> int:
    process = cluster.process(node)
    assert process is not None
    return process.pid


@pytest.fixture(scope="module")
def epaxos_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    directory = tmp_path_factory.mktemp("epaxos") / "cluster"
    extra_config = (
        RELAXED_CONFIG + "epaxos: {recovery_timeout: 60s}\n"
    )  # Do not recover the instances of a merely slow replica.
    with LocalCluster.create(directory, engine="epaxos", application="kv", extra_config=extra_config) as local_cluster:
        local_cluster.start()
        local_cluster.wait_ready()
        yield local_cluster


def _count_local_commits(cluster: LocalCluster) -> list[int]:
    """Return the number of instances that each node has committed as command leader."""
    pattern = r'^paxos_epaxos_commits_total\{[^}]*path="(?:fast|slow)"[^}]*\} (\d+)'
    wait_for_convergence(cluster)
    texts = [cluster.apis[node].metrics() for node in cluster.members]
    return [sum(map(int, re.findall(pattern, text, re.MULTILINE))) for text in texts]


def test_epaxos_first_target_uses_only_first_node(epaxos_cluster: LocalCluster) -> None:
    before = _count_local_commits(epaxos_cluster)
    result = run_kvclient(epaxos_cluster, "--bench", "-n", 60, "--clients", 2, "--target", "first", "--output", "json")
    assert result.returncode == 0, result.stderr
    first, *others = [
        current - previous for current, previous in zip(_count_local_commits(epaxos_cluster), before, strict=True)
    ]
    assert first > 0
    assert others == [0, 0]
    assert sum(json.loads(result.stdout)["reconnects"].values()) == 0


def test_epaxos_round_robin_spreads_requests_evenly(epaxos_cluster: LocalCluster) -> None:
    before = _count_local_commits(epaxos_cluster)
    result = run_kvclient(
        epaxos_cluster, "--bench", "-n", 90, "--clients", 1, "--target", "round-robin", "--output", "json"
    )
    assert result.returncode == 0, result.stderr
    assert [
        current - previous for current, previous in zip(_count_local_commits(epaxos_cluster), before, strict=True)
    ] == [30, 30, 30]
    assert sum(json.loads(result.stdout)["reconnects"].values()) == 0


def test_epaxos_clients_fail_over_from_crashed_node(epaxos_cluster: LocalCluster, tmp_path: Path) -> None:
    history = tmp_path / "history.jsonl"
    victim = epaxos_cluster.members[1]
    args = ["--bench", "-n", 600, "--clients", 2, "--outstanding", 256, "--target", "round-robin", "--reads", 50]
    crash = ["--at", 300, "--run", f"kill -9 {_get_pid(epaxos_cluster, victim)}"]
    extra_args = ["--keys", 400, "--value-size", 20, "--history", history, "--output", "json"]
    result = run_kvclient(epaxos_cluster, *args, *crash, *extra_args)
    assert result.returncode == 0, result.stderr
    report = json.loads(result.stdout)
    assert report["totals"]["answered"] == 1200
    assert sum(report["reconnects"].values()) > 0
    assert check_history([history], "kv", fresh=False).outcome is Outcome.OK
    epaxos_cluster.start(victim)
    epaxos_cluster.wait_ready()


def test_increments_apply_exactly_once_across_failover(cluster: LocalCluster) -> None:
    """Increment concurrently from threads and from asyncio, with and without idempotency keys."""

    async def increment_async() -> None:
        async with connect(cluster.config_path, timeout=60) as kv:
            await asyncio.gather(
                *(kv.increment("count") for _ in range(50)),
                *(kv.increment("count", idempotency_key=str(n)) for n in range(50)),
            )
            await asyncio.gather(*(kv.increment("count", idempotency_key=str(n)) for n in range(50)))
            await kv.put("word", "a", idempotency_key="put")

    with connect(cluster.config_path, timeout=60) as kv, ThreadPoolExecutor(4) as threads:
        with pytest.raises(TypeError, match=r"an integer, got 1\.5"):
            kv.increment("count", 1.5)  # type: ignore[arg-type]
        assert kv.get("count") is None
        async_future = threads.submit(asyncio.run, increment_async())
        futures = [threads.submit(kv.increment, "count") for _ in range(20)]
        futures[0].result()
        leader = cluster.leader()
        cluster.kill(leader)
        for future in async_future, *futures:
            future.result()
        # During the failover, the rejection of a retry would be an unknown outcome.
        for name, key, amount in ("1", "other", 1), ("1", "count", 2), ("put", "count", 1):
            with pytest.raises(IdempotencyKeyReusedError):
                kv.increment(key, amount, idempotency_key=name)
        assert kv.get("count") == b"120"
        with pytest.raises(KeyExistsError):
            kv.create("count", "0")
        with pytest.raises(CompareFailedError):
            kv.compare_and_set("count", "0", "1")
        cluster.start(leader)
        cluster.wait_ready()


def test_idempotency_keys_survive_repeated_crashes(cluster: LocalCluster) -> None:
    code = """if True:
        import resource, sys
        from paxos_twisted_client import connect
        resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0))  # Keys do not depend on the client's disk.
        with connect(sys.argv[1], timeout=60) as kv:
            for event in range(300):
                print(kv.increment("events", idempotency_key=f"event {event}"), flush=True)
    """
    args = [sys.executable, "-c", code, str(cluster.config_path)]
    for kill_at in (40, 120, 210):
        with subprocess.Popen(args, stdout=subprocess.PIPE) as program:
            assert program.stdout is not None
            while int(program.stdout.readline()) < kill_at:
                pass
            program.kill()
    result = subprocess.run(args, capture_output=True, timeout=TIMEOUT_S, check=True)
    assert result.stdout.split() == [str(number).encode() for number in range(1, 301)]
    assert run_kvclient(cluster, "get", "events").stdout == b"300"


def test_idempotency_key_is_shared_by_library_and_command_line(cluster: LocalCluster) -> None:
    with connect(cluster.config_path, timeout=60) as kv:
        assert kv.increment("stock", -2, idempotency_key="order") == -2
        assert run_kvclient(cluster, "increment", "stock", -2, "--idempotency-key", "order").stdout == b"-2\n"
        reused = run_kvclient(cluster, "delete", "stock", "--idempotency-key", "order")
        assert (reused.returncode, b"already used" in reused.stderr) == (1, True)
        empty = run_kvclient(cluster, "delete", "stock", "--idempotency-key", "")
        assert (empty.returncode, b"1 to 255 characters" in empty.stderr) == (2, True)
        for key in "", "x" * 256, "\udc80":
            with pytest.raises(ValueError, match="idempotency key must"):
                kv.delete("stock", idempotency_key=key)
        assert kv.get("stock") == b"-2"


def test_contended_increments_need_a_linear_number_of_slots(cluster: LocalCluster) -> None:
    async def increment() -> list[int]:
        async with connect(cluster.config_path, timeout=60) as kv:
            return await asyncio.gather(*(kv.increment("contended") for _ in range(200)))

    def count_slots() -> int:
        return max(status.applied for status in wait_for_convergence(cluster).values())

    before = count_slots()
    assert sorted(asyncio.run(increment())) == list(range(1, 201))
    assert count_slots() - before < 5 * 200  # A busy host can cause retries.
