"""End-to-end tests of forced recovery after permanent quorum loss."""

import re
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.storage.directory import create
from paxos_twisted.storage.member_cache import MemberJoinTimes
from paxos_twisted_client import connect
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import check_output, run
from tests.relaxed_timeouts import wait_for_convergence

pytestmark = pytest.mark.integration

NODE_1, NODE_2, NODE_3 = map(NodeId, (1, 2, 3))


def test_recovery_from_one_disk_fences_old_members(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path) as cluster:
        env = {"PAXOS_CONFIG": str(cluster.config.path)}
        cluster.start()
        cluster.wait_ready()
        check_output("bankclient", "deposit", 17, 100, env=env)
        last_slot = wait_for_convergence(cluster)[NODE_3].applied  # Node 3 may not have been in the write's quorum.
        cluster.kill(NODE_1)
        wait_for_convergence(cluster)
        assert "is serving clients" in run("paxosctl", "force-new-cluster", 1, env=env).stderr
        cluster.kill_all()
        (tmp_path / "data/2").rename(tmp_path / "found")
        create(tmp_path / "data/2", cluster.config.shared.cluster, NODE_2)
        cluster.start(NODE_2)  # An empty disk does not restore the quorum.
        cluster.wait_until(lambda: isinstance(cluster.statuses()[NODE_2], NodeStatus), 60, "node 2 is unreachable")

        result = run("paxosctl", "force-new-cluster", 3, text="n\n", env=env)
        assert (result.returncode, f"has commands up to slot {last_slot}," in result.stdout) == (1, True), result
        check_output("paxosctl", "force-new-cluster", 3, "--yes", env=env)
        cluster.kill(NODE_2)
        (tmp_path / "data/2").rename(tmp_path / "new")
        (tmp_path / "found").rename(tmp_path / "data/2")
        cluster.start()  # The old disks reappear, and form a quorum of the old membership.

        def is_fenced(node: NodeId) -> bool:
            status = cluster.statuses()[node]
            return (
                isinstance(status, NodeStatus)
                and status.leader > 0
                and f"force-recovered without node {node}" in status.not_ready
            )

        cluster.wait_until(lambda: is_fenced(NODE_1) and is_fenced(NODE_2), 60, "the old members were not fenced")
        assert check_output("bankclient", "deposit", 17, 1, env=env) == "account 17: balance 101\n"
        assert "is not serving" in run("paxosctl", "backup", tmp_path / "old.backup", "--node", 1, env=env).stderr
        cluster.kill(NODE_2)
        shutil.rmtree(tmp_path / "data/2")
        (tmp_path / "new").rename(tmp_path / "data/2")
        cluster.start(NODE_2)
        cluster.wait_until(lambda: not is_fenced(NODE_1), 60, "node 1 kept its leader without a quorum")
        cluster.wait_until(lambda: isinstance(cluster.statuses()[NODE_2], NodeStatus), 60, "node 2 is unreachable")
        check_output("paxosctl", "member", "apply", env=env)
        cluster.wait_ready()
        cluster.kill(NODE_3)
        assert check_output("bankclient", "withdraw", 17, 30, env=env) == "account 17: balance 71\n"


@pytest.mark.parametrize("engine", ENGINES)
def test_damaged_single_member_is_recovered_up_to_the_damage(tmp_path: Path, engine: str) -> None:
    with LocalCluster.create(tmp_path, 0, engine=engine, application="kv") as cluster:
        cluster.start()
        cluster.wait_ready()
        with connect(cluster.config.path, timeout=60) as kv:
            for value in b"intact", b"damaged", b"after the gap":
                kv.put("key", value)
        cluster.stop(NODE_1)
        with closing(sqlite3.connect(tmp_path / "data/1/node.db")) as database, database:
            assert database.execute("UPDATE log SET row = x'00' WHERE instr(row, ?)", [b"damaged"]).rowcount

        def names_the_command() -> bool:
            status = cluster.statuses()[NODE_1]
            text = status.not_ready if isinstance(status, NodeStatus) else cluster.read_log_tail(NODE_1)
            return "force-new-cluster" in text

        cluster.start()
        cluster.wait_until(names_the_command, 60, "the node did not explain how to recover it")
        cluster.kill_all()
        output = check_output("paxosctl", "--config", cluster.config.path, "force-new-cluster", 1, "--yes")
        assert "follow a gap in the log" in output
        assert "member apply" not in output
        cluster.start()
        cluster.wait_ready()
        with connect(cluster.config.path, timeout=60) as kv:
            assert kv.get("key") == b"intact"


def test_recovery_reports_join_date_of_member_without_commands(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path) as cluster:
        env = {"PAXOS_CONFIG": str(cluster.config.path)}
        cluster.start()
        cluster.wait_ready()
        check_output("bankclient", "deposit", 17, 100, env=env)
        cluster.kill(NODE_2)
        shutil.rmtree(tmp_path / "data/2")
        create(tmp_path / "data/2", cluster.config.shared.cluster, NODE_2)
        cluster.start(NODE_2)
        cluster.wait_until(lambda: isinstance(cluster.statuses()[NODE_2], NodeStatus), 60, "node 2 is unreachable")
        check_output("paxosctl", "member", "apply", env=env)
        cluster.wait_ready()
        storage_id = cluster.apis[NODE_2].status().storage_id
        cluster.wait_until(
            lambda: storage_id in MemberJoinTimes(tmp_path / "data/2").join_times_ms, 60, "join time was not saved"
        )
        cluster.kill_all()
        output = run("paxosctl", "force-new-cluster", 2, text="n\n", env=env).stdout
        assert re.search(r"Node 2 has commands up to slot \d+, .* at \d{4}-\S+[+-]\d\d:\d\d\.", output), output
