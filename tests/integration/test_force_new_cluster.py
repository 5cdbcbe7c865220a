"""Two disks of three are gone for good: the cluster goes on from the third one."""

import re
import shutil
from pathlib import Path

import pytest

from paxos_twisted.admin.admin_client import NodeStatus
from paxos_twisted.common.types import NodeId
from paxos_twisted.storage.directory import create
from paxos_twisted.storage.member_cache import Since
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import run, succeed
from tests.relaxed_timeouts import at_rest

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
        (tmp_path / "data/2").rename(tmp_path / "found")
        create(tmp_path / "data/2", cluster.config.shared.cluster, TWO)
        cluster.start(TWO)  # a new disk does not help
        cluster.until(lambda: isinstance(cluster.statuses()[TWO], NodeStatus), 60, "node 2 does not answer")

        told = run("paxosctl", "rescue", 3, text="n\n", env=env)
        assert (told.returncode, f"everything up to slot {last}" in told.stdout) == (1, True), told
        succeed("paxosctl", "rescue", 3, "--yes", env=env)
        cluster.kill(TWO)
        (tmp_path / "data/2").rename(tmp_path / "new")
        (tmp_path / "found").rename(tmp_path / "data/2")
        cluster.start()  # the disks were not lost after all, and their nodes are a majority

        def is_refused(node: NodeId) -> bool:
            one = cluster.statuses()[node]
            return isinstance(one, NodeStatus) and one.leader > 0 and f"rescued without node {node}" in one.not_ready

        cluster.until(lambda: is_refused(ONE) and is_refused(TWO), 60, "the old nodes serve")
        assert succeed("bankclient", "deposit", 17, 1, env=env) == "account 17: balance 101\n"
        assert "does not serve" in run("paxosctl", "backup", tmp_path / "old.backup", "--node", 1, env=env).stderr
        cluster.kill(TWO)
        shutil.rmtree(tmp_path / "data/2")
        (tmp_path / "new").rename(tmp_path / "data/2")
        cluster.start(TWO)
        cluster.until(lambda: not is_refused(ONE), 60, "node 1 leads alone")
        cluster.until(lambda: isinstance(cluster.statuses()[TWO], NodeStatus), 60, "node 2 does not answer")
        succeed("paxosctl", "members", "set", env=env)
        cluster.wait_ready()
        cluster.kill(THREE)
        assert succeed("bankclient", "withdraw", 17, 30, env=env) == "account 17: balance 71\n"


def test_a_new_member_that_has_stored_no_command_tells_since_when_it_is_one(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path) as cluster:
        env = {"PAXOS_CONFIG": str(cluster.config.path)}
        cluster.start()
        cluster.wait_ready()
        succeed("bankclient", "deposit", 17, 100, env=env)
        cluster.kill(TWO)
        shutil.rmtree(tmp_path / "data/2")
        create(tmp_path / "data/2", cluster.config.shared.cluster, TWO)
        cluster.start(TWO)
        cluster.until(lambda: isinstance(cluster.statuses()[TWO], NodeStatus), 60, "node 2 does not answer")
        succeed("paxosctl", "members", "set", env=env)
        cluster.wait_ready()
        own = cluster.apis[TWO].status().identity
        cluster.until(lambda: own in Since(tmp_path / "data/2").dates_ms, 60, "node 2 notes no date")
        cluster.kill_all()
        told = run("paxosctl", "rescue", 2, text="n\n", env=env).stdout
        assert re.search(r"Node 2 has everything up to slot \d+\. .* on \d{4}-", told), told
