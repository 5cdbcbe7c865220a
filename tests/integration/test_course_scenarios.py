"""Test scenarios 1 to 3 of Lab 5, run on real processes."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import check_output, start
from tests.relaxed_timeouts import RELAXED_CONFIG, wait_for_convergence

pytestmark = [pytest.mark.integration, pytest.mark.stage("core")]

TIMEOUT_S = 60.0


@pytest.fixture(params=["lab", "default"])
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[LocalCluster]:
    """Start three nodes with the lab profile (alpha 1, monarchical election) or the default profile."""
    extra_config = f"{RELAXED_CONFIG}read_mode: log\n"  # The lab counts reads as slots.
    with LocalCluster.create(
        tmp_path / "cluster", name="lab5", profile=request.param, extra_config=extra_config
    ) as local_cluster:
        local_cluster.start()
        local_cluster.wait_ready(timeout_s=TIMEOUT_S)
        if request.param == "lab":  # Another node leads until node 3 is up.
            local_cluster.wait_until(lambda: local_cluster.leader() == 3, TIMEOUT_S, "node 3 did not become the leader")
        wait_for_convergence(local_cluster)
        yield local_cluster


def run_benchmark(cluster: LocalCluster, *args: object) -> dict[str, Any]:
    """Run the benchmark, check its history and return its report."""
    history = cluster.directory / "history.jsonl"
    args = ("--seed", 5, "--history", history, "--no-progress", "--output", "json", *args)
    report: dict[str, Any] = json.loads(check_output("bankclient", "--config", cluster.config_path, "--bench", *args))
    assert "ok" in check_output("paxosctl", "check-history", history)
    return report


def test_1_manual_clients_are_redirected_to_leader(cluster: LocalCluster) -> None:
    """Give two interactive clients the address of a follower."""
    leader = cluster.leader()
    follower = next(node for node in cluster.members if node != leader)
    address = cluster.config.addresses[follower]
    connect_args = ("--config", cluster.config_path, "--endpoints", address)
    first, second = start("bankclient", *connect_args), start("bankclient", *connect_args)
    try:
        out_first, err_first = first.communicate("deposit 17 100\nbalance 17\nwithdraw 17 500\n", timeout=TIMEOUT_S)
        out_second, err_second = second.communicate("transfer 17 18 30\nbalance 17\nbalance 18\n", timeout=TIMEOUT_S)
    finally:
        for process in (first, second):
            process.kill()
            process.wait()
    assert re.search(r"account 17: balance 100", out_first), out_first + err_first
    assert re.search(r"insufficient funds: account 17 has 100, requested 500", out_first + err_first)
    assert re.search(r"account 17: balance 70", out_second), out_second + err_second
    assert re.search(r"account 18: balance 30", out_second), out_second + err_second
    assert f"node {leader}" in err_first
    for status in wait_for_convergence(cluster).values():
        assert status.adu + 1 == 6


def test_2_leader_crash_during_500_transactions(cluster: LocalCluster) -> None:
    leader = cluster.leader()
    process = cluster.process(leader)
    assert process is not None
    report = run_benchmark(cluster, "-n", 500, "--at", 250, "--run", f"kill -9 {process.pid}")
    assert report["totals"]["answered"] == 500
    assert report["triggers"][0]["time_ns"]
    successor = cluster.leader(TIMEOUT_S, other_than=leader)
    for status in wait_for_convergence(cluster).values():
        assert status.commands.applied == 500
        assert status.adu + 1 == 500 + status.commands.noops + status.commands.duplicates
    cluster.start(leader)
    cluster.wait_ready(timeout_s=TIMEOUT_S)
    if cluster.config.settings.policy == "monarchical":
        assert cluster.leader(TIMEOUT_S, other_than=successor) == leader, "the highest ID must regain leadership"
    assert len({status.state_hash for status in wait_for_convergence(cluster).values()}) == 1
    if cluster.config.settings.policy == "sticky":
        assert cluster.leader(TIMEOUT_S) == successor, "a rejoining node must not depose the leader"


def test_3_three_clients_use_exactly_1500_slots(cluster: LocalCluster) -> None:
    report = run_benchmark(cluster, "-n", 500, "--clients", 3)
    assert report["totals"]["answered"] == 1500
    for status in wait_for_convergence(cluster).values():
        assert status.adu + 1 == 1500
        assert status.commands.applied == 1500
