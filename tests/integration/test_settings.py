"""End-to-end tests of changing settings on a running cluster."""

import json
import shutil
import time
from pathlib import Path

import pytest

from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.common.types import NodeId
from paxos_twisted.storage.directory import create
from paxos_twisted_client import RejectedError, connect
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import check_output, run
from tests.relaxed_timeouts import wait_for_convergence

pytestmark = pytest.mark.integration

NODE_1 = NodeId(1)


def paxosctl(cluster: LocalCluster, *args: object) -> str:
    return check_output("paxosctl", "--config", cluster.config_path, *args)


def fill_store(cluster: LocalCluster) -> None:
    """Exceed a quota of 1 MiB, and keep writing until the replicas next check it."""
    deadline = time.monotonic() + 120
    with connect(cluster.config_path, "kv") as kv:
        for number in range(40):
            kv.put(f"large {number}", bytes(30_000))
        while time.monotonic() < deadline:
            kv.put(str(time.monotonic_ns()), b"")


def assert_writable(cluster: LocalCluster, key: str) -> None:
    with connect(cluster.config_path, "kv") as kv:
        kv.put(key, b"value")
        assert kv.get(key) == b"value"


@pytest.mark.parametrize("engine", ["multipaxos", "epaxos", "primary-backup"])
def test_full_store_accepts_writes_after_quota_is_raised(tmp_path: Path, engine: str) -> None:
    with LocalCluster.create(tmp_path, engine=engine, application="kv", extra_config="state_quota_mib: 1") as cluster:
        cluster.start()
        cluster.wait_ready()
        with pytest.raises(RejectedError, match="quota"):
            fill_store(cluster)
        assert "state_quota_mib: 8\n" in paxosctl(cluster, "settings", "set", "--state-quota-mib", 8)
        assert_writable(cluster, "after the change")

        cluster.kill_all()
        cluster.start()
        cluster.wait_ready()
        assert_writable(cluster, "after a crash")
        for status in wait_for_convergence(cluster).values():
            assert status.replicated_settings is not None
            assert status.replicated_settings.state_quota_mib == 8


def test_change_is_validated_audited_and_restored_from_backup(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path, nodes=1) as cluster:
        cluster.start()
        cluster.wait_ready()
        result = run("paxosctl", "--config", cluster.config_path, "settings", "set", "--session-ttl-slots", 5)
        assert (result.returncode, "5 is too short" in result.stderr) == (1, True), result
        paxosctl(cluster, "settings", "set", "--session-ttl-slots", 50_000)
        entries = cluster.apis[NODE_1].post("audit", {})["entries"]
        assert ("settings session_ttl_slots=50000", "done") in [(row["request"], row["outcome"]) for row in entries]
        paxosctl(cluster, "backup", tmp_path / "state.backup")
        cluster.kill_all()

        with cluster.config_path.open("a") as file:
            file.write("state_quota_mib: 7\n")
        result = run("paxosnode", "--config", cluster.config_path, "--node-id", 1)
        assert "state_quota_mib 512 (configured: 7)" in result.stdout + result.stderr
        assert "paxosctl settings set" in result.stdout + result.stderr

        shutil.rmtree(tmp_path / "data/1")
        paxosctl(cluster, "restore", tmp_path / "state.backup", 1)
        cluster.start()
        cluster.wait_ready()
        rows = json.loads(paxosctl(cluster, "--output", "json", "settings", "show"))
        assert rows == [{"node": 1, "state_quota_mib": 7, "session_ttl_slots": 50_000}]


def test_tuning_may_differ_but_election_policy_may_not(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path, application="kv") as cluster:
        cluster.start()
        cluster.wait_ready()
        original = cluster.config_path.read_text()
        cluster.config_path.write_text(original + "leader_election: monarchical\n")
        cluster.kill(NODE_1)
        cluster.start(NODE_1)

        def reports_mismatch() -> bool:
            status = cluster.statuses()[NODE_1]
            message = "leader_election is sticky on node 2 but monarchical on node 1"
            return isinstance(status, NodeStatus) and message in " ".join(status.findings)

        cluster.wait_until(reports_mismatch, 60, "node 1 did not report the mismatch")

        cluster.config_path.write_text(original + "alpha: 8\nread_mode: log\nfailure_detector: {timeout: 2s}\n")
        cluster.kill(NODE_1)
        cluster.start(NODE_1)
        cluster.wait_ready()
        cluster.kill(NodeId(3))
        assert_writable(cluster, "with a mixed quorum")


def test_new_member_must_match_initial_quota_and_receives_current_one(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path) as cluster:
        cluster.start()
        cluster.wait_ready()
        paxosctl(cluster, "settings", "set", "--state-quota-mib", 8)
        original = cluster.config_path.read_text()

        def replace_disk(extra_config: str) -> None:
            cluster.kill(NODE_1)
            shutil.rmtree(tmp_path / "data/1")
            create(tmp_path / "data/1", cluster.config.shared.cluster, NODE_1)
            cluster.config_path.write_text(original + extra_config)
            cluster.start(NODE_1)
            cluster.wait_until(lambda: isinstance(cluster.statuses()[NODE_1], NodeStatus), 60, "node 1 is unreachable")

        replace_disk("state_quota_mib: 8\n")
        message = "state_quota_mib is 8 on node 1 but 512 on node"
        cluster.wait_until(lambda: message in str(cluster.apis[NODE_1].status().learner), 60, "no mismatch reported")

        replace_disk("")
        paxosctl(cluster, "member", "apply")
        cluster.wait_ready()
        rows = json.loads(paxosctl(cluster, "--output", "json", "settings", "show"))
        assert [row["state_quota_mib"] for row in rows] == [8, 8, 8]
