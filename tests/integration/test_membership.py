"""End-to-end tests of membership changes."""

import json
import shutil
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
import yaml

from paxos_twisted.admin.admin_client import (
    AdminClient,
    NodeError,
    NodeRejectedError,
    fetch_statuses,
    make_admin_clients,
)
from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import load
from paxos_twisted.security.identity import Identity, make_token_identity
from paxos_twisted.statemachine.users import hash_token
from paxos_twisted.storage.directory import DATABASE_FILE, get_file_id
from paxos_twisted.storage.member_cache import LAST_KNOWN_MEMBERS_FILE
from paxos_twisted_lab.harness.backend import ClusterError
from paxos_twisted_lab.local import maintenance
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.local.ports import allocate_ports
from tests.cluster_tools import check_output

pytestmark = pytest.mark.integration

NODE_1, NODE_3 = NodeId(1), NodeId(3)


@pytest.mark.stage("core")
def test_learner_is_promoted_and_removed_node_redirects_clients(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path) as cluster:
        env = {"PAXOS_CONFIG": str(cluster.config.path)}

        def join_times_ms() -> dict[str, int]:
            report = json.loads(maintenance.paxosctl(cluster.config.path, "--output", "json", "member", "list"))
            return dict(report["since_ms"])

        def is_caught_up() -> bool:
            statuses = {node: status for node, status in cluster.statuses().items() if isinstance(status, NodeStatus)}
            learner = statuses[NODE_3].learner if NODE_3 in statuses else None
            highest_applied = max((status.applied for status in statuses.values()), default=-1)
            return learner is not None and learner.is_caught_up and learner.applied == highest_applied >= 0

        maintenance.wipe_data(cluster, NODE_3)
        cluster.start()
        for _ in range(2):  # The first write arrives by snapshot, the second through the log.
            check_output("bankclient", "deposit", 17, 100, env=env)
            cluster.wait_until(is_caught_up, 60, "node 3 did not catch up")
        lines = check_output("paxosctl", "member", "list", env=env).splitlines()
        assert [line.split()[2] for line in lines[3:6]] == ["voter", "voter", "learner"]
        assert lines[-1] == "node 3: caught up"
        before = join_times_ms()

        def api_as_ann(node: NodeId) -> AdminClient:
            return AdminClient(
                node, cluster.config.node(node).http, 30, make_token_identity(cluster.config.cert_dir, "ann:1")
            )

        def change_user(kind: str, **params: object) -> None:
            def is_accepted() -> bool:
                for api in cluster.apis.values():
                    with suppress(NodeError):  # This node is not the leader.
                        return api.post("users", {"kind": kind, "name": "ann", **params}) is not None
                return False

            cluster.wait_until(is_accepted, 60, "no node accepted the request")
            cluster.wait_until(is_caught_up, 60, "node 3 did not catch up")

        change_user("set", permissions=["all"])
        change_user("token", token_hash=hash_token("ann:1"), expires_ms=1 << 50)
        assert api_as_ann(NODE_3).post("audit", {}), "a learner must authenticate users"
        change_user("revoke")
        with pytest.raises(NodeRejectedError, match="invalid or revoked password or token"):
            api_as_ann(NODE_3).post("audit", {})
        change_user("token", token_hash=hash_token("ann:1"), expires_ms=1 << 50)

        database = cluster.config.node(NODE_3).data_dir / DATABASE_FILE
        file_id = get_file_id(database)
        maintenance.add_members(cluster)
        assert get_file_id(database) == file_id, "promotion must use the staged snapshot instead of a new log"
        assert "reconfigured" in [entry.event for entry in cluster.apis[NODE_3].events()]
        cluster.restart(NODE_1)
        cluster.wait_ready()
        after = join_times_ms()
        assert before["1"] == after["1"] < after["3"] > before["3"]
        with pytest.raises(ClusterError, match="node 3 is already a member"):
            maintenance.paxosctl(cluster.config.path, "member", "replace", 2, 3)
        report = json.loads(maintenance.paxosctl(cluster.config.path, "--output", "json", "member", "remove", 1, 2))
        assert ([member["node"] for member in report["members"]], report["learners"]) == ([3], {})
        removed_node_args = ["--endpoints", cluster.config.node(NODE_1).address, "--cluster", "local"]
        identity_args = ["--identity", cluster.config.cert_dir / "operator.crt"]
        assert (
            check_output("bankclient", *removed_node_args, *identity_args, "balance", 17) == "account 17: balance 200\n"
        )

        def is_removed() -> bool:
            status = cluster.statuses()[NODE_1]
            return isinstance(status, NodeStatus) and status.epoch == 2

        def api_as_node(node: NodeId) -> AdminClient:
            return AdminClient(
                NODE_1, cluster.config.node(NODE_1).http, 30, Identity(cluster.config.cert_dir / f"node-{node}.crt")
            )

        cluster.wait_until(is_removed, 60, "node 1 was not removed")
        for api in api_as_ann(NODE_1), cluster.apis[NODE_1], api_as_node(NodeId(2)):
            for action, params in ("backup", {"stale": True}), ("watch", {}):
                with pytest.raises(NodeRejectedError, match="node 1 is no longer a member"):
                    api.post(action, params)
        with api_as_node(NODE_3).post_streaming("backup", {"stale": True}) as response:
            assert response.read(), "the new members may need the removed node's state"


def test_node_with_stale_data_rejoins_using_suggested_command(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path / "cluster") as cluster:
        env = {"PAXOS_CONFIG": str(cluster.config.path)}
        data_dir = cluster.config.node(NODE_3).data_dir

        def not_ready_reason() -> str:
            status = cluster.statuses()[NODE_3]
            return status.not_ready if isinstance(status, NodeStatus) else ""

        shutil.copytree(data_dir, tmp_path / "copy")
        cluster.start()
        cluster.wait_ready()
        check_output("bankclient", "deposit", 17, 100, env=env)
        cluster.stop(NODE_3)
        shutil.rmtree(data_dir)
        (tmp_path / "copy").rename(data_dir)
        cluster.start(NODE_3)
        cluster.wait_until(lambda: "paxosctl member apply" in not_ready_reason(), 60, "node 3 was not fenced")
        maintenance.add_members(cluster)
        assert "is fenced" not in not_ready_reason()
        cluster.wait_ready()
        cluster.kill(NODE_1)
        assert check_output("bankclient", "balance", 17, env=env) == "account 17: balance 100\n"


@pytest.mark.parametrize("successor", [3, 4])
def test_replaced_host_that_returns_is_told_to_switch_off(tmp_path: Path, successor: int) -> None:
    with LocalCluster.create(tmp_path / "cluster") as cluster:
        document, path = yaml.safe_load(cluster.config_path.read_text()), cluster.directory / "replaced.yml"
        advice = f"switch off the node at {cluster.config.node(NODE_3).address}"
        address, http = (f"127.0.0.1:{port}" for port in allocate_ports(2))
        document["nodes"][2] = {"id": successor, "address": address, "http": http, "data_dir": "data/successor"}
        path.write_text(yaml.safe_dump(document))
        if successor != NODE_3:
            maintenance.paxosctl(path, "cert", "issue")

        def status(node: int) -> NodeStatus | None:
            response = fetch_statuses(make_admin_clients(load(path)))[NodeId(node)]
            return response if isinstance(response, NodeStatus) else None

        def reason_of_old_host() -> str:
            return getattr(cluster.statuses()[NODE_3], "not_ready", "")

        cluster.start()
        cluster.wait_ready()
        check_output("bankclient", "--config", path, "deposit", 17, 100)
        cluster.kill(NODE_3)
        program = [sys.executable, "-m", "paxos_twisted.server", "--config", str(path), "--node-id", str(successor)]
        with subprocess.Popen([*program, "--init"]) as process:
            try:
                # The members cannot tell it from a replaced node yet, so their advice must leave both possibilities.
                cluster.wait_until(
                    lambda: "replaced or removed; otherwise" in getattr(status(successor), "not_ready", ""),
                    60,
                    "the successor got no advice",
                )
                assert "is fenced" not in status(successor).not_ready
                maintenance.paxosctl(path, "member", "apply", "--wait=100s")
                cluster.wait_until(lambda: getattr(status(successor), "ready", False), 60, "the successor is not ready")

                for _ in range(2):  # The second start finds the fence on the disk.
                    cluster.start(NODE_3)
                    cluster.wait_until(lambda: "is fenced" in reason_of_old_host(), 60, "the old host was not fenced")
                    assert advice in reason_of_old_host()
                    cluster.wait_until(
                        lambda: advice in cluster.log_path(NODE_1).read_text(), 60, "node 1 gave no advice"
                    )
                    cluster.stop(NODE_3)
                assert "readmit" not in cluster.log_path(NODE_3).read_text()
                cluster.wait_until(lambda: not status(1).findings, 60, "following the advice did not help")
                cluster.kill(NODE_1)
                assert check_output("bankclient", "--config", path, "deposit", 17, 1) == "account 17: balance 101\n"
            finally:
                process.kill()


def test_cluster_resizes_from_three_to_five_to_seven_to_three(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path, 3) as cluster:
        path, new_nodes = cluster.config.path, [NodeId(node) for node in (4, 5, 6, 7)]

        def change_members(*args: object) -> int:
            report = json.loads(maintenance.paxosctl(path, "--output", "json", "member", *args, "--wait=100s"))
            check_output("bankclient", "--config", path, "deposit", 17, 100)
            return len(report["members"])

        def all_reachable() -> bool:
            return all(isinstance(status, NodeStatus) for status in cluster.statuses().values())

        cluster.start()
        cluster.wait_ready()
        maintenance.decommission(cluster, new_nodes)
        for node in new_nodes:
            maintenance.wipe_data(cluster, node)
        cluster.start(*new_nodes)
        cluster.wait_until(all_reachable, 60, "a new node is unreachable")
        assert [change_members("add", 4, 5), change_members("add", 6, 7)] == [5, 7]
        cluster.wait_ready()
        events = cluster.apis[NODE_1].events()
        later_events = events[[entry.event for entry in events].index("reconfigured") :]
        assert not [entry for entry in later_events if (entry.event, entry.cause) == ("suspected", "link")], (
            "false suspicion"
        )
        assert 'paxos_peer_up{peer="7"}' in cluster.apis[NODE_1].metrics()
        cluster.stop(NODE_1, NODE_3)
        with pytest.raises(ClusterError, match=r"reachable from here and have the data \(only 2\)"):
            change_members("remove", *new_nodes)
        assert change_members("remove", 1, 2, 3, 4) == 3
        assert check_output("bankclient", "--config", path, "balance", 17) == "account 17: balance 300\n"


def test_initial_member_restarts_with_unapplied_config_change(tmp_path: Path) -> None:
    """Restart node 2 with a file that moves node 1 and omits node 3, which it needs for a quorum."""
    with LocalCluster.create(tmp_path) as cluster:
        document, node_2 = yaml.safe_load(cluster.config_path.read_text()), NodeId(2)
        cluster.start()
        cluster.wait_ready()
        check_output("bankclient", "--config", cluster.config_path, "deposit", 17, 100)
        cluster.kill(NODE_1, node_2)
        document["nodes"][0]["address"], address, http = (f"127.0.0.1:{port}" for port in allocate_ports(3))
        document["nodes"][2] = {"id": 4, "address": address, "http": http, "data_dir": "data/4"}
        cluster.config_path.write_text(yaml.safe_dump(document))
        cluster.start(node_2)
        cluster.wait_ready(node_2)
        assert (
            check_output("bankclient", "--config", cluster.config_path, "deposit", 17, 1) == "account 17: balance 101\n"
        )
        assert [member.node for member in cluster.apis[node_2].status().members] == [1, 2, 3]
        cluster.kill(node_2, NODE_3)
        output = check_output("paxosctl", "--config", cluster.config_path, "force-new-cluster", 2, "--yes")
        assert "epoch 0, nodes 1, 2, 3" in output


def test_cluster_grows_in_steps_that_keep_existing_majority(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path, 2) as cluster:
        path, new_nodes = cluster.config.path, [NodeId(node) for node in (2, 3, 4, 5)]
        cluster.start()
        cluster.wait_ready()
        check_output("bankclient", "--config", path, "deposit", 17, 100)
        maintenance.decommission(cluster, new_nodes)
        for node in new_nodes:
            maintenance.wipe_data(cluster, node)
        cluster.start(*new_nodes)
        cluster.wait_until(
            lambda: all(isinstance(status, NodeStatus) for status in cluster.statuses().values()),
            60,
            "a node is unreachable",
        )
        report = json.loads(maintenance.paxosctl(path, "--output", "json", "member", "apply", "--wait=100s"))
        assert (len(report["members"]), report["epoch"]) == (5, 3), "expected sizes 1, 3 and 5"
        cluster.kill(NODE_1)
        assert check_output("bankclient", "--config", path, "balance", 17) == "account 17: balance 100\n"


def test_node_moves_to_new_address(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path) as cluster:
        node, moved_config, text = cluster.config.node(NODE_3), tmp_path / "moved.yml", cluster.config.path.read_text()
        for address, port in zip((node.address, node.http), allocate_ports(2), strict=True):
            text = text.replace(str(address), f"127.0.0.1:{port}")
        moved_config.write_text(text)

        def status() -> NodeStatus | None:
            response = fetch_statuses(make_admin_clients(load(moved_config)))[NODE_3]
            return response if isinstance(response, NodeStatus) else None

        cluster.start()
        cluster.wait_ready()
        cluster.stop(NODE_3)
        program = [sys.executable, "-m", "paxos_twisted.server", "--config", str(moved_config), "--node-id", "3"]
        http = load(moved_config).node(NODE_3).http
        assert http is not None
        with subprocess.Popen([*program, "--http", f"0.0.0.0:{http.port}"]) as process:  # Bind as in a container.
            try:
                cluster.wait_until(lambda: status() is not None, 60, "node 3 is unreachable at its new address")
                mismatched_config = tmp_path / "half.yml"
                mismatched_config.write_text(text.replace(str(load(moved_config).node(NODE_3).address), "127.0.0.1:1"))
                with pytest.raises(
                    ClusterError, match=r"node 3 has the address .* own configuration, but 127\.0\.0\.1:1 "
                ):
                    maintenance.paxosctl(mismatched_config, "member", "apply", "--wait=100s")
                maintenance.paxosctl(moved_config, "member", "apply", "--wait=100s")
                cluster.wait_until(lambda: bool((current := status()) and current.ready), 60, "node 3 is not ready")
                with pytest.raises(ClusterError, match="would move node 3, which is unreachable at the new address"):
                    maintenance.paxosctl(cluster.config.path, "member", "apply")
                # The check also applies after a reconfiguration.
                with pytest.raises(ClusterError, match="in its own configuration"):
                    maintenance.paxosctl(mismatched_config, "member", "apply")
                localhost_config = tmp_path / "only-here.yml"
                localhost_config.write_text(moved_config.read_text().replace(str(http), f"localhost:{http.port}"))
                with pytest.raises(ClusterError, match=f"{http} in its own configuration, but localhost"):
                    maintenance.paxosctl(localhost_config, "member", "apply")
                maintenance.paxosctl(cluster.config.path, "backup", tmp_path / "old-config.backup", "--node", 3)
                cluster.kill(NODE_1)
                assert (
                    check_output("bankclient", "--config", moved_config, "deposit", 17, 100)
                    == "account 17: balance 100\n"
                )
            finally:
                process.kill()


@pytest.mark.parametrize(("engine", "size"), [("primary-backup", 2), ("multipaxos", 3)])
def test_all_members_move_before_and_after_a_reconfiguration(tmp_path: Path, engine: str, size: int) -> None:
    with LocalCluster.create(tmp_path, nodes=size, engine=engine) as cluster:
        path, document = cluster.config_path, yaml.safe_load(cluster.config_path.read_text())
        cluster.start()
        cluster.wait_ready()
    for balance in (100, 200):
        ports = allocate_ports(2 * size)
        for node in document["nodes"]:
            node["address"], node["http"] = (f"127.0.0.1:{ports.pop()}" for _ in range(2))
        path.write_text(yaml.safe_dump(document))
        with LocalCluster(tmp_path) as cluster:
            cluster.start()
            cluster.wait_ready()
            assert check_output("bankclient", "--config", path, "deposit", 17, 100).endswith(f"balance {balance}\n")
            for status in cluster.statuses().values():
                assert status.leader_address in cluster.config.addresses.values()
            maintenance.paxosctl(path, "backup", tmp_path / f"{balance}.backup", "--node", 2)
            maintenance.add_members(cluster)
            cluster.wait_ready()
            assert {member.address for member in cluster.apis[NODE_1].members()} == {*cluster.config.addresses.values()}


def test_empty_nodes_do_not_bootstrap_while_later_member_runs(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path, 2) as cluster:
        old_nodes = [NodeId(node) for node in (1, 2, 3)]
        cluster.start()
        cluster.wait_ready()
        maintenance.decommission(cluster, cluster.members[3:])
        cluster.start()
        maintenance.add_members(cluster)
        cluster.kill(*old_nodes)
        (tmp_path / "without.yml").replace(cluster.config_path)
        for node in old_nodes:
            maintenance.wipe_data(cluster, node)
        cluster.start(*old_nodes)

        def old_statuses() -> list[NodeStatus]:
            return [
                status
                for node, status in cluster.statuses().items()
                if node in old_nodes and isinstance(status, NodeStatus)
            ]

        cluster.wait_until(
            lambda: sum("paxosctl force-new-cluster" in status.not_ready for status in old_statuses()) == 3,
            60,
            "no warning",
        )
        assert [member.storage_id for status in old_statuses() for member in status.members] == [""] * 9
        cluster.kill(*cluster.members[3:])
        cluster.wait_ready(*old_nodes)


def test_member_with_lost_disk_gets_member_list_from_operator(tmp_path: Path) -> None:
    """Restart the node with a stale configuration that names no other current member."""
    with LocalCluster.create(tmp_path, 2) as cluster:
        current_config, document = tmp_path / "newest.yml", yaml.safe_load(cluster.config_path.read_text())
        cluster.start()
        cluster.wait_ready()
        check_output("bankclient", "--config", cluster.config_path, "deposit", 17, 100)
        maintenance.decommission(cluster, [NODE_1, NodeId(2)])
        (tmp_path / "without.yml").replace(current_config)
        cluster.kill(NODE_3)
        maintenance.wipe_data(cluster, NODE_3)
        cluster.config_path.write_text(yaml.safe_dump(document | {"nodes": document["nodes"][:3]}))
        cluster.start(NODE_3)
        maintenance.wait_responsive(cluster, NODE_3)
        maintenance.paxosctl(current_config, "member", "apply", "--wait=100s")
        cluster.kill(NodeId(4))
        assert check_output("bankclient", "--config", current_config, "deposit", 17, 1) == "account 17: balance 101\n"


def test_member_discovers_replaced_peers_from_config(tmp_path: Path) -> None:
    """Replace all other members while node 1 is down."""
    with LocalCluster.create(tmp_path, 4) as cluster:
        path, (_, *old_nodes), new_nodes = cluster.config.path, cluster.members[:5], cluster.members[5:]
        cluster.start()
        cluster.wait_ready()
        maintenance.decommission(cluster, new_nodes)
        cluster.wait_until(lambda: getattr(cluster.statuses()[NODE_1], "epoch", 0) == 1, 60, "node 1 missed the change")
        cluster.kill(NODE_1)
        for node in new_nodes:
            maintenance.wipe_data(cluster, node)
        cluster.start(*new_nodes)
        maintenance.wait_responsive(cluster, *new_nodes)
        for old_node, new_node in zip(old_nodes, new_nodes, strict=True):
            maintenance.paxosctl(path, "member", "replace", old_node, new_node, "--wait=100s")
        check_output("bankclient", "--config", path, "deposit", 17, 100)
        cluster.kill(*old_nodes, *new_nodes[:2])
        cluster.start(NODE_1)
        cluster.wait_ready(NODE_1)
        assert check_output("bankclient", "--config", path, "balance", 17) == "account 17: balance 100\n"


def test_member_fetches_state_from_new_member_that_its_config_does_not_list(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path, nodes=7) as cluster:
        path, (_, *old_nodes), new_nodes = cluster.config.path, cluster.members[:5], cluster.members[5:]
        cluster.start()
        cluster.wait_ready()
        maintenance.decommission(cluster, new_nodes)
        cluster.wait_until(lambda: getattr(cluster.statuses()[NODE_1], "epoch", 0) == 1, 60, "node 1 missed the change")
        cluster.kill(NODE_1)
        for node in new_nodes:
            maintenance.wipe_data(cluster, node)
        cluster.start(*new_nodes)
        maintenance.wait_responsive(cluster, *new_nodes)
        for old_node, new_node in zip(old_nodes, new_nodes, strict=False):
            maintenance.paxosctl(path, "member", "replace", old_node, new_node, "--wait=100s")
        cluster.kill(*old_nodes)
        document = yaml.safe_load(path.read_text())
        path.write_text(yaml.safe_dump(document | {"nodes": document["nodes"][:5]}))
        cluster.start(NODE_1)
        cluster.wait_ready(NODE_1)


def test_removed_node_tracks_later_members_and_rejects_forced_recovery(tmp_path: Path) -> None:
    """Use a configuration that names only node 1, which never shared an epoch with the final member."""
    with LocalCluster.create(tmp_path, nodes=3, engine="primary-backup") as cluster:
        path, old_config, node_2 = cluster.config_path, tmp_path / "old.yml", NodeId(2)
        document = yaml.safe_load(path.read_text())
        old_config.write_text(yaml.safe_dump(document | {"nodes": document["nodes"][:1]}))

        def last_known_members() -> list[int]:
            return [member.node for member in getattr(cluster.statuses()[NODE_1], "last_known_members", [])]

        cluster.start()
        cluster.wait_ready()
        check_output("bankclient", "--config", path, "deposit", 17, 100)
        maintenance.decommission(cluster, [NODE_3])
        maintenance.remove_members(cluster, [NODE_1, NODE_3])
        maintenance.wipe_data(cluster, NODE_3)
        cluster.start(NODE_3)
        maintenance.wait_responsive(cluster, NODE_3)
        for args in ("add", 3), ("remove", 2):
            maintenance.paxosctl(path, "member", *args, "--wait=100s")
        cluster.wait_until(lambda: last_known_members() == [3], 60, "node 1 did not discover the members")
        cluster.stop(NODE_1)
        (cache_file := cluster.config.node(NODE_1).data_dir / LAST_KNOWN_MEMBERS_FILE).rename(
            moved_cache := tmp_path / LAST_KNOWN_MEMBERS_FILE
        )
        with pytest.raises(ClusterError, match="node 3 is serving clients"):  # Discovered through node 2.
            maintenance.paxosctl(old_config, "force-new-cluster", 1, "--yes")
        moved_cache.rename(cache_file)
        cluster.stop(node_2)
        with pytest.raises(ClusterError, match="node 3 is serving clients"):
            maintenance.paxosctl(old_config, "force-new-cluster", 1, "--yes")
        cluster.start(NODE_1)
        cluster.wait_until(lambda: last_known_members() == [3], 60, "node 1 lost its member cache")
        assert check_output("bankclient", "--config", old_config, "balance", 17) == "account 17: balance 100\n"
        assert "epoch 4: 1 member" in maintenance.paxosctl(old_config, "member", "list")
        maintenance.paxosctl(old_config, "backup", tmp_path / "old-config.backup")


def test_node_that_exits_on_removal_is_readmitted_with_its_data_directory(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path, nodes=3, engine="primary-backup") as cluster:
        path, others = cluster.config_path, (NODE_1, NodeId(2))
        cluster.start()
        cluster.wait_ready()
        cluster.pause(NODE_3)
        cluster.stop(*others)  # Otherwise, node 3 could find the decision in its socket buffers.
        cluster.start(*others)
        cluster.wait_ready(*others)
        maintenance.paxosctl(path, "member", "remove", 3, "--wait=100s")
        check_output("bankclient", "--config", path, "deposit", 17, 100)
        cluster.resume(NODE_3)
        cluster.wait_until(lambda: NODE_3 not in cluster.alive(), 60, "node 3 did not exit")
        assert "node 3 is fenced" in cluster.read_log_tail(NODE_3)
        cluster.take_failures()

        cluster.start(NODE_3)
        maintenance.wait_responsive(cluster, NODE_3)
        maintenance.paxosctl(path, "member", "apply", "--wait=100s")
        cluster.stop(NODE_1)
        cluster.wait_available()
        assert check_output("bankclient", "--config", path, "deposit", 17, 1) == "account 17: balance 101\n"
