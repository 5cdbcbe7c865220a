"""Two disks of three are gone for good: the cluster goes on from the third one."""

import shutil
from pathlib import Path

import pytest
from calm import at_rest
from cluster_tools import run, succeed

from paxos_twisted.lab.local.cluster import LocalCluster
from paxos_twisted.observe.node_api import NodeStatus
from paxos_twisted.storage.directory import create
from paxos_twisted.types import NodeId

pytestmark = pytest.mark.integration

ONE, TWO, THREE = map(NodeId, (1, 2, 3))


def test_a_cluster_goes_on_from_one_disk_and_the_old_nodes_cannot_disturb_it(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path) as cluster:
        env = {"PAXOS_CONFIG": str(cluster.config.path)}
        cluster.start()
        cluster.wait_ready()
        succeed("bankclient", "deposit", 17, 100, env=env)
        last = at_rest(cluster)[THREE].applied  # any two nodes may have answered the client
        cluster.kill(ONE)
        at_rest(cluster)
        assert "serves clients" in run("paxosctl", "rescue", 1, env=env).stderr
        cluster.kill_all()
        shutil.rmtree(tmp_path / "data/2")
        create(tmp_path / "data/2", cluster.config.shared.cluster, TWO)
        cluster.start(TWO)  # a new disk does not help
        cluster.until(lambda: isinstance(cluster.statuses()[TWO], NodeStatus), 60, "node 2 does not answer")

        told = run("paxosctl", "rescue", 3, text="n\n", env=env)
        assert (told.returncode, f"everything up to slot {last}" in told.stdout) == (1, True), told
        succeed("paxosctl", "rescue", 3, "--yes", env=env)
        cluster.start()  # the disk of node 1 was not lost after all
        assert succeed("bankclient", "balance", 17, env=env) == "account 17: balance 100\n"

        def refusal() -> str:
            status = cluster.statuses()[ONE]
            return status.not_ready if isinstance(status, NodeStatus) else ""

        cluster.until(lambda: "was rescued without node 1" in refusal(), 60, "the old node is not refused")
        succeed("paxosctl", "members", "set", env=env)
        cluster.wait_ready()
        cluster.kill(THREE)
        assert succeed("bankclient", "withdraw", 17, 30, env=env) == "account 17: balance 70\n"
