"""The lab's three scenarios, on real processes. [Lab 5: test scenarios 1 to 3]"""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import start, succeed
from tests.relaxed_timeouts import STEADY, at_rest

pytestmark = pytest.mark.integration

WAIT_S = 60.0


@pytest.fixture(params=["lab", "default"])
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[LocalCluster]:
    """Three fresh nodes: as the lab wants them (one slot at a time, the highest id leads), and as we do."""
    more = f"{STEADY}reads_take_slots: true\n"  # the lab counts them
    with LocalCluster.create(tmp_path / "cluster", name="lab5", profile=request.param, more=more) as made:
        made.start()
        made.wait_ready(timeout_s=WAIT_S)
        if request.param == "lab":  # another one leads until it is there
            made.until(lambda: made.leader() == 3, WAIT_S, "the highest id does not lead")
        at_rest(made)
        yield made


def bench(cluster: LocalCluster, *words: object) -> dict[str, Any]:
    """Run the bench, which must have every transaction answered, and return its report."""
    history = cluster.directory / "history.jsonl"
    words = ("--seed", 5, "--history", history, "--no-progress", "--output", "json", *words)
    report: dict[str, Any] = json.loads(succeed("bankclient", "--config", cluster.config_path, "--bench", *words))
    assert "ok" in succeed("paxosctl", "check-history", history)
    return report


def test_1_two_clients_by_hand_one_of_them_redirected(cluster: LocalCluster) -> None:
    """Two people type transactions; both were given the address of a node that does not lead."""
    leader = cluster.leader()
    follower = next(node for node in cluster.members if node != leader)
    address = cluster.config.addresses[follower]
    there = ("--config", cluster.config_path, "--nodes", address, "--cluster", "lab5")
    first, second = start("bankclient", *there), start("bankclient", *there)
    try:
        out_first, err_first = first.communicate("deposit 17 100\nbalance 17\nwithdraw 17 500\n", timeout=WAIT_S)
        out_second, err_second = second.communicate("transfer 17 18 30\nbalance 17\nbalance 18\n", timeout=WAIT_S)
    finally:
        for process in (first, second):
            process.kill()
            process.wait()
    assert re.search(r"account 17: balance 100", out_first), out_first + err_first
    assert re.search(r"not enough funds: account 17 holds 100, 500 was requested", out_first + err_first)
    assert re.search(r"account 17: balance 70", out_second), out_second + err_second
    assert re.search(r"account 18: balance 30", out_second), out_second + err_second
    assert f"node {leader}" in err_first
    for status in at_rest(cluster).values():
        assert status.adu + 1 == 6


def test_2_five_hundred_transactions_and_the_leader_crashes(cluster: LocalCluster) -> None:
    leader = cluster.leader()
    process = cluster.process(leader)
    assert process is not None
    report = bench(cluster, "-n", 500, "--at", 250, "--run", f"kill -9 {process.pid}")
    assert report["together"]["answered"] == 500
    assert report["marks"][0]["time_ns"]
    successor = cluster.leader(WAIT_S, other_than=leader)
    for status in at_rest(cluster).values():
        assert status.commands.applied == 500
        assert status.adu + 1 == 500 + status.commands.noops + status.commands.duplicates
    cluster.start(leader)
    cluster.wait_ready(timeout_s=WAIT_S)
    if cluster.config.settings.policy == "lab":
        assert cluster.leader(WAIT_S, other_than=successor) == leader, "the highest id takes leadership back"
    assert len({status.state_hash for status in at_rest(cluster).values()}) == 1
    if cluster.config.settings.policy == "sticky":
        assert cluster.leader(WAIT_S) == successor, "a node that returns does not disturb the leader"


def test_3_three_clients_five_hundred_each_are_exactly_1500_slots_on_every_replica(cluster: LocalCluster) -> None:
    report = bench(cluster, "-n", 500, "--clients", 3)
    assert report["together"]["answered"] == 1500
    for status in at_rest(cluster).values():
        assert status.adu + 1 == 1500
        assert status.commands.applied == 1500
