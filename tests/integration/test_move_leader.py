"""End-to-end tests of `paxosctl move-leader NODE`."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from paxos_twisted.admin.admin_client import NodeError
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import check_output, run
from tests.relaxed_timeouts import RELAXED_CONFIG, wait_for_convergence

pytestmark = [pytest.mark.integration, pytest.mark.stage("core")]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    with LocalCluster.create(tmp_path / "cluster", extra_config=RELAXED_CONFIG) as local_cluster:
        local_cluster.start()
        local_cluster.wait_ready(timeout_s=60)
        yield local_cluster


def test_leadership_reaches_every_chosen_node(cluster: LocalCluster) -> None:
    command = ("paxosctl", "--config", cluster.config_path, "move-leader")
    for node in sorted(cluster.members):
        wait_for_convergence(cluster)
        assert check_output(*command, node).startswith(f"node {node} at ")
        assert cluster.leader() == node
    assert "previously" not in check_output(*command, node)


def test_unsuitable_node_is_refused_and_nothing_changes(cluster: LocalCluster) -> None:
    leader = cluster.leader()
    stopped = min(node for node in cluster.members if node != leader)
    cluster.kill(stopped)
    result = run("paxosctl", "--config", cluster.config_path, "move-leader", stopped)
    assert result.returncode == 1
    assert f"cannot move leadership to node {stopped}: it is unreachable" in result.stderr
    with pytest.raises(NodeError, match="is not a follower"):
        cluster.apis[leader].post("handover", {"successor": 99})
    assert cluster.leader() == leader
