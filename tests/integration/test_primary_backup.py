"""End-to-end tests of primary-backup replication: failover, rejoining and two-node clusters."""

import json
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import check_output, run
from tests.relaxed_timeouts import RELAXED_CONFIG, wait_for_convergence

pytestmark = pytest.mark.integration

TIMEOUT_S = 60.0


def fetch_status(cluster: LocalCluster, node: int) -> dict[str, Any]:
    """Return a node's `/status`, or an empty dictionary if it is unreachable."""
    address = cluster.config.node(node).http
    assert address is not None
    try:
        with urllib.request.urlopen(f"http://{address}/status", timeout=TIMEOUT_S) as response:
            return dict(json.load(response))
    except OSError:
        return {}


def wait_until(is_done: Callable[[], bool], description: str) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not is_done():
        assert time.monotonic() < deadline, f"timed out waiting until {description}"
        time.sleep(0.05)


def view_members(cluster: LocalCluster, node: int) -> list[int]:
    """Return the members of a node's current view, primary first."""
    view = fetch_status(cluster, node).get("view", {"primary": -1, "backups": []})
    return [view["primary"], *view["backups"]]


def bankclient(cluster: LocalCluster, *args: object) -> str:
    """Run `bankclient`, assert success and return its output."""
    return check_output("bankclient", "--config", cluster.config_path, *args)


def assert_consistent(cluster: LocalCluster) -> None:
    """Assert that `paxosctl verify` passes."""
    report = json.loads(check_output("paxosctl", "--config", cluster.config_path, "verify", "--output", "json"))
    assert report["verdict"] == "ok"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """Start the three-node cluster that this module shares. Tests must leave all nodes in the view."""
    directory = tmp_path_factory.mktemp("primary-backup") / "cluster"
    with LocalCluster.create(
        directory, engine="primary-backup", name="pb", extra_config=RELAXED_CONFIG
    ) as local_cluster:
        local_cluster.start()
        local_cluster.wait_ready(timeout_s=TIMEOUT_S)
        wait_until(lambda: len(view_members(local_cluster, 1)) == 3, "all three are in the view")
        wait_for_convergence(local_cluster)
        yield local_cluster


def test_first_backup_replaces_crashed_primary_which_rejoins_last(cluster: LocalCluster, tmp_path: Path) -> None:
    primary, head, last = view_members(cluster, 1)
    history = tmp_path / "history.jsonl"
    kill = f"kill -9 {cluster.apis[NodeId(primary)].status().pid}"
    args = ["--bench", "-n", 300, "--clients", 4, "--history", history, "--at", 400, "--run", kill]
    bankclient(cluster, *args)
    assert view_members(cluster, head) == [head, last]
    cluster.start(NodeId(primary))
    cluster.wait_ready(timeout_s=TIMEOUT_S)
    wait_until(lambda: view_members(cluster, head) == [head, last, primary], "the node is back in the view")
    check_output("paxosctl", "check-history", history)
    assert_consistent(cluster)


def test_crashed_backup_is_removed_from_view_and_rejoins(cluster: LocalCluster) -> None:
    primary, *queue = view_members(cluster, 1)
    cluster.kill(NodeId(queue[0]))
    bankclient(cluster, "deposit", 5, 50)
    assert view_members(cluster, primary) == [primary, queue[1]]
    cluster.start(NodeId(queue[0]))
    cluster.wait_ready(timeout_s=TIMEOUT_S)
    wait_until(lambda: view_members(cluster, primary) == [primary, queue[1], queue[0]], "the node is back in the view")
    assert_consistent(cluster)


def test_state_survives_crash_of_all_nodes(cluster: LocalCluster) -> None:
    bankclient(cluster, "deposit", 77, 700)
    before = json.loads(bankclient(cluster, "--output", "json", "balance", 77))
    cluster.kill_all()
    cluster.start()
    cluster.wait_ready(timeout_s=TIMEOUT_S)
    assert json.loads(bankclient(cluster, "--output", "json", "balance", 77))["result"] == before["result"]
    wait_until(lambda: len(view_members(cluster, cluster.leader())) == 3, "all are in the view")
    assert_consistent(cluster)


def test_move_leader_promotes_first_backup(cluster: LocalCluster) -> None:
    primary, head, last = view_members(cluster, cluster.leader())
    check_output("paxosctl", "--config", cluster.config_path, "move-leader")
    assert cluster.leader(other_than=NodeId(primary)) == head
    wait_until(lambda: set(view_members(cluster, head)) == {head, last, primary}, "all nodes are in the view")
    wait_for_convergence(cluster)


def test_view_metrics_are_exported(cluster: LocalCluster) -> None:
    address = cluster.config.node(cluster.leader()).http
    with urllib.request.urlopen(f"http://{address}/metrics", timeout=TIMEOUT_S) as response:
        text = response.read().decode()
    assert "\npaxos_view_backups 2.0\n" in text
    assert "\npaxos_view_member 1.0\n" in text
    assert 'paxos_replication_lag_slots{peer="' in text


def test_one_of_two_nodes_serves_in_no_partitions_mode(tmp_path: Path) -> None:
    extra_config = RELAXED_CONFIG + "primary_backup: {mode: no-partitions}\n"
    with LocalCluster.create(tmp_path / "two", engine="primary-backup", nodes=2, extra_config=extra_config) as cluster:
        cluster.start()
        cluster.wait_ready(timeout_s=TIMEOUT_S)
        wait_until(lambda: view_members(cluster, 1) == [1, 2], "node 2 has joined")
        bankclient(cluster, "deposit", 1, 10)
        cluster.kill(NodeId(1))
        bankclient(cluster, "deposit", 1, 5)
        assert view_members(cluster, 2) == [2]
        assert "the primary is chosen without a quorum" in cluster.log_path(NodeId(2)).read_text()
        cluster.start(NodeId(1))
        # Node 2 installs the view first. If it crashed before node 1 did, node 1 could not safely continue alone.
        wait_until(
            lambda: view_members(cluster, 1) == view_members(cluster, 2) == [2, 1], "both nodes have the new view"
        )
        cluster.kill(NodeId(2))
        assert "15" in bankclient(cluster, "balance", 1)


def test_two_node_quorum_requires_both_nodes(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path / "two", engine="primary-backup", nodes=2) as cluster:
        cluster.start()
        cluster.wait_ready(timeout_s=TIMEOUT_S)
        bankclient(cluster, "deposit", 1, 10)
        cluster.kill(NodeId(2))
        result = run("bankclient", "--config", cluster.config_path, "--timeout", "2s", "deposit", 1, 5)
        assert result.returncode == 4, "a single node must not commit, so the outcome is unknown"
        cluster.start(NodeId(2))
        cluster.wait_ready(timeout_s=TIMEOUT_S)
        bankclient(cluster, "deposit", 1, 5)
        assert_consistent(cluster)
