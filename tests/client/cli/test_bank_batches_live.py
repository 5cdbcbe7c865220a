"""Integration tests for `bankclient --bench --batch` against a real cluster."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from paxos_twisted.checker.verdict import Outcome
from paxos_twisted.cli.check_history import check_files
from paxos_twisted.common.limits import OP_BATCH_MAX
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.relaxed_timeouts import RELAXED_CONFIG, program_argv, wait_for_convergence

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with LocalCluster.create(
        tmp_path_factory.mktemp("cluster"), f=1, name="batches", extra_config=RELAXED_CONFIG
    ) as local_cluster:
        local_cluster.start()
        local_cluster.wait_ready()
        yield local_cluster


def run_bench(cluster: LocalCluster, *args: str) -> dict[str, object]:
    command = [*program_argv("bankclient"), "--config", str(cluster.config_path), "--bench", "--no-progress"]
    result = subprocess.run(
        [*command, "--output", "json", *args], stdin=subprocess.DEVNULL, capture_output=True, check=True
    )
    report: dict[str, object] = json.loads(result.stdout)
    return report


def test_batches_are_linearizable_across_failover(cluster: LocalCluster, tmp_path: Path) -> None:
    file = tmp_path / "history.jsonl"
    process = cluster.process(cluster.leader())
    assert process is not None
    args = ["--batch", "4", "--clients", "2", "--outstanding", "2", "-n", "60", "--history", str(file), "--seed", "1"]
    report = run_bench(cluster, *args, "--at", "30", "--run", f"kill -9 {process.pid}")
    assert report["totals"]["answered"] == 120  # type: ignore[index]
    checked = check_files([file], "bank", 10**7, fresh=True)
    assert checked.verdict.outcome is Outcome.OK
    assert checked.history.count("ok") == 480
    cluster.start()
    cluster.wait_ready()


def test_maximum_batch_uses_one_slot_per_transaction(cluster: LocalCluster) -> None:
    before = wait_for_convergence(cluster)[cluster.leader()].applied
    report = run_bench(cluster, "--batch", str(OP_BATCH_MAX), "-n", "5", "--outstanding", "2")
    assert report["plan"]["batch"] == OP_BATCH_MAX  # type: ignore[index]
    assert report["totals"]["answered"] == 5  # type: ignore[index]
    after = wait_for_convergence(cluster)[cluster.leader()].applied
    assert after - before == 5 * OP_BATCH_MAX
