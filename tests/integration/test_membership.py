"""Members change in a cluster of real processes."""

import json
import shutil
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
import yaml

from paxos_twisted.admin.admin_client import NodeApi, NodeError, NodeRefused, NodeStatus, all_statuses, apis_of
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import load
from paxos_twisted.security.identity import Identity, with_token
from paxos_twisted.statemachine.users import digest_of
from paxos_twisted.storage.directory import DATABASE, place_of
from paxos_twisted.storage.member_cache import LATER
from paxos_twisted_lab.backend import ClusterError
from paxos_twisted_lab.local import maintenance
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.local.ports import free_ports
from tests.cluster_tools import succeed

pytestmark = pytest.mark.integration

ONE, THREE = NodeId(1), NodeId(3)


def test_a_new_node_learns_first_and_a_removed_one_sends_clients_on(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path) as cluster:
        env = {"PAXOS_CONFIG": str(cluster.config.path)}

        def since_ms() -> dict[str, int]:
            told = json.loads(maintenance.paxosctl(cluster.config.path, "--output", "json", "members"))
            return dict(told["since_ms"])

        def has_learned() -> bool:
            seen = {node: status for node, status in cluster.statuses().items() if isinstance(status, NodeStatus)}
            learner = seen[THREE].learner if THREE in seen else None
            most = max((status.applied for status in seen.values()), default=-1)
            return learner is not None and learner.is_caught_up and learner.applied == most >= 0

        maintenance.empty(cluster, THREE)
        cluster.start()
        for _ in range(2):  # it fetches the state, and then follows the log
            succeed("bankclient", "deposit", 17, 100, env=env)
            cluster.until(has_learned, 60, "node 3 does not learn")
        lines = succeed("paxosctl", "members", env=env).splitlines()
        assert [line.split()[2] for line in lines[3:6]] == ["vote", "vote", "learner"]
        assert lines[-1] == "node 3: has caught up"
        before = since_ms()

        def ann_at(node: NodeId) -> NodeApi:
            return NodeApi(node, cluster.config.node(node).http, 30, with_token(cluster.config.certs, "ann:1"))

        def change(kind: str, **more: object) -> None:
            def is_taken() -> bool:
                for api in cluster.apis.values():
                    with suppress(NodeError):  # it does not lead, or not any more
                        return api.order("users", {"kind": kind, "name": "ann", **more}) is not None
                return False

            cluster.until(is_taken, 60, "nobody takes the order")
            cluster.until(has_learned, 60, "node 3 does not learn")

        change("set", rights=["all"])
        change("token", key=digest_of("ann:1"), ends_ms=1 << 50)
        assert ann_at(THREE).order("audit", {}), "a learner knows the users"
        change("log-out")
        with pytest.raises(NodeRefused, match="no password or token of ann"):
            ann_at(THREE).order("audit", {})
        change("token", key=digest_of("ann:1"), ends_ms=1 << 50)

        file = cluster.config.node(THREE).data_dir / DATABASE
        place = place_of(file)
        maintenance.join(cluster)
        assert place_of(file) == place, "it has written its state before the seal, and no new log behind it"
        assert "sealed" in [one.event for one in cluster.apis[THREE].events()]
        cluster.restart(ONE)
        cluster.wait_ready()
        after = since_ms()
        assert before["1"] == after["1"] < after["3"] > before["3"]
        with pytest.raises(ClusterError, match="node 3 is a member already"):
            maintenance.paxosctl(cluster.config.path, "members", "replace", 2, 3)
        told = json.loads(maintenance.paxosctl(cluster.config.path, "--output", "json", "members", "remove", 1, 2))
        assert ([member["node"] for member in told["members"]], told["learners"]) == ([3], {})
        only_old = ["--nodes", cluster.config.node(ONE).address, "--cluster", "local"]
        identity = ["--identity", cluster.config.certs / "operator.crt"]
        assert succeed("bankclient", *only_old, *identity, "balance", 17) == "account 17: balance 200\n"

        def has_left() -> bool:
            status = cluster.statuses()[ONE]
            return isinstance(status, NodeStatus) and status.epoch == 2

        def node_at(node: NodeId) -> NodeApi:
            return NodeApi(ONE, cluster.config.node(ONE).http, 30, Identity(cluster.config.certs / f"node-{node}.crt"))

        cluster.until(has_left, 60, "node 1 does not leave")
        for api in ann_at(ONE), cluster.apis[ONE], node_at(NodeId(2)):
            for order, about in ("backup", {"stale": True}), ("watch", {}):
                with pytest.raises(NodeRefused, match="node 1 is no member any more"):
                    api.order(order, about)
        with node_at(THREE).long_order("backup", {"stale": True}) as answer:
            assert answer.read(), "those who come after it may need its state"


def test_a_node_with_an_old_copy_of_its_data_is_let_in_as_it_says(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path / "cluster") as cluster:
        env = {"PAXOS_CONFIG": str(cluster.config.path)}
        data = cluster.config.node(THREE).data_dir

        def refusal() -> str:
            status = cluster.statuses()[THREE]
            return status.not_ready if isinstance(status, NodeStatus) else ""

        shutil.copytree(data, tmp_path / "copy")
        cluster.start()
        cluster.wait_ready()
        succeed("bankclient", "deposit", 17, 100, env=env)
        cluster.stop(THREE)
        shutil.rmtree(data)
        (tmp_path / "copy").rename(data)
        cluster.start(THREE)
        cluster.until(lambda: "type: paxosctl members set" in refusal(), 60, "node 3 is not refused")
        maintenance.join(cluster)
        assert "may not take part" not in refusal()
        cluster.wait_ready()
        cluster.kill(ONE)
        assert succeed("bankclient", "balance", 17, env=env) == "account 17: balance 100\n"


def test_three_become_five_then_seven_then_three(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path, 3) as cluster:
        path, new = cluster.config.path, [NodeId(node) for node in (4, 5, 6, 7)]

        def change(*words: object) -> int:
            told = json.loads(maintenance.paxosctl(path, "--output", "json", "members", *words, "--wait=100s"))
            succeed("bankclient", "--config", path, "deposit", 17, 100)
            return len(told["members"])

        def has_all() -> bool:
            return all(isinstance(status, NodeStatus) for status in cluster.statuses().values())

        cluster.start()
        cluster.wait_ready()
        maintenance.leave(cluster, new)
        for node in new:
            maintenance.empty(cluster, node)
        cluster.start(*new)
        cluster.until(has_all, 60, "a new node does not answer")
        assert [change("add", 4, 5), change("add", 6, 7)] == [5, 7]
        cluster.wait_ready()
        events = cluster.apis[ONE].events()
        since_leaving = events[[one.event for one in events].index("sealed") :]
        assert not [one for one in since_leaving if (one.event, one.cause) == ("suspected", "link")], "nobody has died"
        assert 'paxos_peer_up{peer="7"}' in cluster.apis[ONE].metrics()
        cluster.stop(ONE, THREE)
        with pytest.raises(ClusterError, match="of the new members only 2 run and have the data"):
            change("remove", *new)
        assert change("remove", 1, 2, 3, 4) == 3
        assert succeed("bankclient", "--config", path, "balance", 17) == "account 17: balance 300\n"


def test_a_founder_restarts_with_the_file_of_a_change_that_is_still_to_come(tmp_path: Path) -> None:
    """The file moves node 1. It has node 4 in place of node 3, which node 2 needs for a majority."""
    with LocalCluster.create(tmp_path) as cluster:
        file, two = yaml.safe_load(cluster.config_path.read_text()), NodeId(2)
        cluster.start()
        cluster.wait_ready()
        succeed("bankclient", "--config", cluster.config_path, "deposit", 17, 100)
        cluster.kill(ONE, two)
        file["nodes"][0]["address"], address, http = (f"127.0.0.1:{port}" for port in free_ports(3))
        file["nodes"][2] = {"id": 4, "address": address, "http": http, "data_dir": "data/4"}
        cluster.config_path.write_text(yaml.safe_dump(file))
        cluster.start(two)
        cluster.wait_ready(two)
        assert succeed("bankclient", "--config", cluster.config_path, "deposit", 17, 1) == "account 17: balance 101\n"
        assert [member.node for member in cluster.apis[two].status().members] == [1, 2, 3]
        cluster.kill(two, THREE)
        told = succeed("paxosctl", "--config", cluster.config_path, "rescue", 2, "--yes")
        assert "epoch 0, nodes 1, 2, 3" in told


def test_a_cluster_grows_in_steps_in_which_its_members_stay_a_majority(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path, 2) as cluster:
        path, new = cluster.config.path, [NodeId(node) for node in (2, 3, 4, 5)]
        cluster.start()
        cluster.wait_ready()
        succeed("bankclient", "--config", path, "deposit", 17, 100)
        maintenance.leave(cluster, new)
        for node in new:
            maintenance.empty(cluster, node)
        cluster.start(*new)
        cluster.until(lambda: all(isinstance(one, NodeStatus) for one in cluster.statuses().values()), 60, "no answer")
        told = json.loads(maintenance.paxosctl(path, "--output", "json", "members", "set", "--wait=100s"))
        assert (len(told["members"]), told["epoch"]) == (5, 3), "to 1, to 3, to 5"
        cluster.kill(ONE)
        assert succeed("bankclient", "--config", path, "balance", 17) == "account 17: balance 100\n"


def test_a_node_moves_to_another_address(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path) as cluster:
        node, moved, text = cluster.config.node(THREE), tmp_path / "moved.yml", cluster.config.path.read_text()
        for address, port in zip((node.address, node.http), free_ports(2), strict=True):
            text = text.replace(str(address), f"127.0.0.1:{port}")
        moved.write_text(text)

        def status() -> NodeStatus | None:
            told = all_statuses(apis_of(load(moved)))[THREE]
            return told if isinstance(told, NodeStatus) else None

        cluster.start()
        cluster.wait_ready()
        cluster.stop(THREE)
        program = [sys.executable, "-m", "paxos_twisted.server", "--config", str(moved), "--node-id", "3"]
        http = load(moved).node(THREE).http
        assert http is not None
        with subprocess.Popen([*program, "--http", f"0.0.0.0:{http.port}"]) as process:  # as in a container
            try:
                cluster.until(lambda: status() is not None, 60, "node 3 does not answer at its new address")
                half = tmp_path / "half.yml"
                half.write_text(text.replace(str(load(moved).node(THREE).address), "127.0.0.1:1"))
                with pytest.raises(ClusterError, match=r"node 3 has the address .* own file, and 127\.0\.0\.1:1 "):
                    maintenance.paxosctl(half, "members", "set", "--wait=100s")
                maintenance.paxosctl(moved, "members", "set", "--wait=100s")
                cluster.until(lambda: bool((now := status()) and now.ready), 60, "node 3 does not take part")
                with pytest.raises(ClusterError, match="would move node 3, which does not answer there"):
                    maintenance.paxosctl(cluster.config.path, "members", "set")
                with pytest.raises(ClusterError, match="in its own file"):  # also where a seal has named the members
                    maintenance.paxosctl(half, "members", "set")
                only_here = tmp_path / "only-here.yml"
                only_here.write_text(moved.read_text().replace(str(http), f"localhost:{http.port}"))
                with pytest.raises(ClusterError, match=f"{http} in its own file, and localhost"):
                    maintenance.paxosctl(only_here, "members", "set")
                maintenance.paxosctl(cluster.config.path, "backup", tmp_path / "by the old file", "--node", 3)
                cluster.kill(ONE)
                assert succeed("bankclient", "--config", moved, "deposit", 17, 100) == "account 17: balance 100\n"
            finally:
                process.kill()


@pytest.mark.parametrize("size", [2, 3])
def test_all_founders_but_one_move_at_once(tmp_path: Path, size: int) -> None:
    engine = "primary-backup" if size == 2 else "multipaxos"
    with LocalCluster.create(tmp_path, nodes=size, engine=engine) as cluster:
        path, file = cluster.config_path, yaml.safe_load(cluster.config_path.read_text())
        cluster.start()
        cluster.wait_ready()
        succeed("bankclient", "--config", path, "deposit", 17, 100)
        for node, port in zip(file["nodes"][1:], free_ports(size - 1), strict=True):  # first one alone
            node["address"] = f"127.0.0.1:{port}"
            path.write_text(yaml.safe_dump(file))
            cluster.kill_all()
            cluster.start()
            cluster.until(lambda: all(getattr(one, "identity", "") for one in cluster.statuses().values()), 60, "late")
        cluster.wait_ready(*cluster.members[1:])
        maintenance.join(cluster)
        cluster.wait_ready()
        assert succeed("bankclient", "--config", path, "balance", 17) == "account 17: balance 100\n"


def test_new_nodes_with_an_old_file_begin_no_cluster_while_a_later_member_runs(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path, 2) as cluster:
        old = [NodeId(node) for node in (1, 2, 3)]
        cluster.start()
        cluster.wait_ready()
        maintenance.leave(cluster, cluster.members[3:])
        cluster.start()
        maintenance.join(cluster)
        cluster.kill(*old)
        (tmp_path / "without.yml").replace(cluster.config_path)
        for node in old:
            maintenance.empty(cluster, node)
        cluster.start(*old)

        def told() -> list[NodeStatus]:
            return [one for node, one in cluster.statuses().items() if node in old and isinstance(one, NodeStatus)]

        cluster.until(lambda: sum("type: paxosctl rescue" in one.not_ready for one in told()) == 3, 60, "no warning")
        assert [member.identity for one in told() for member in one.members] == [""] * 9
        cluster.kill(*cluster.members[3:])
        cluster.wait_ready(*old)


def test_a_member_that_has_lost_its_disk_is_told_who_the_members_are(tmp_path: Path) -> None:
    """Its file is old, and names no other member."""
    with LocalCluster.create(tmp_path, 2) as cluster:
        newest, old = tmp_path / "newest.yml", yaml.safe_load(cluster.config_path.read_text())
        cluster.start()
        cluster.wait_ready()
        succeed("bankclient", "--config", cluster.config_path, "deposit", 17, 100)
        maintenance.leave(cluster, [ONE, NodeId(2)])
        (tmp_path / "without.yml").replace(newest)
        cluster.kill(THREE)
        maintenance.empty(cluster, THREE)
        cluster.config_path.write_text(yaml.safe_dump(old | {"nodes": old["nodes"][:3]}))
        cluster.start(THREE)
        maintenance.wait_answering(cluster, THREE)
        maintenance.paxosctl(newest, "members", "set", "--wait=100s")
        cluster.kill(NodeId(4))
        assert succeed("bankclient", "--config", newest, "deposit", 17, 1) == "account 17: balance 101\n"


def test_a_member_that_knows_none_of_the_present_ones_finds_them_in_its_file(tmp_path: Path) -> None:
    """It is away while all others are replaced."""
    with LocalCluster.create(tmp_path, 4) as cluster:
        path, (_, *old), new = cluster.config.path, cluster.members[:5], cluster.members[5:]
        cluster.start()
        cluster.wait_ready()
        maintenance.leave(cluster, new)
        cluster.until(lambda: getattr(cluster.statuses()[ONE], "epoch", 0) == 1, 60, "node 1 misses the change")
        cluster.kill(ONE)
        for node in new:
            maintenance.empty(cluster, node)
        cluster.start(*new)
        maintenance.wait_answering(cluster, *new)
        for one, other in zip(old, new, strict=True):
            maintenance.paxosctl(path, "members", "replace", one, other, "--wait=100s")
        succeed("bankclient", "--config", path, "deposit", 17, 100)
        cluster.kill(*old, *new[:2])
        cluster.start(ONE)
        cluster.wait_ready(ONE)
        assert succeed("bankclient", "--config", path, "balance", 17) == "account 17: balance 100\n"


def test_a_node_that_has_left_remembers_later_members_and_is_not_rescued_beside_them(tmp_path: Path) -> None:
    """The old file names only node 1, and in the end node 1 has never been in an epoch with a present member."""
    with LocalCluster.create(tmp_path, nodes=3, engine="primary-backup") as cluster:
        path, old, two = cluster.config_path, tmp_path / "old.yml", NodeId(2)
        file = yaml.safe_load(path.read_text())
        old.write_text(yaml.safe_dump(file | {"nodes": file["nodes"][:1]}))

        def later() -> list[int]:
            return [one.node for one in getattr(cluster.statuses()[ONE], "later_members", [])]

        cluster.start()
        cluster.wait_ready()
        succeed("bankclient", "--config", path, "deposit", 17, 100)
        maintenance.leave(cluster, [THREE])
        maintenance.remove(cluster, [ONE, THREE])
        maintenance.empty(cluster, THREE)
        cluster.start(THREE)
        maintenance.wait_answering(cluster, THREE)
        for words in ("add", 3), ("remove", 2):
            maintenance.paxosctl(path, "members", *words, "--wait=100s")
        cluster.until(lambda: later() == [3], 60, "node 1 does not hear of the members")
        cluster.stop(ONE)
        (note := cluster.config.node(ONE).data_dir / LATER).rename(aside := tmp_path / LATER)
        with pytest.raises(ClusterError, match="node 3 serves clients"):  # only node 2 knows that
            maintenance.paxosctl(old, "rescue", 1, "--yes")
        aside.rename(note)
        cluster.stop(two)
        with pytest.raises(ClusterError, match="node 3 serves clients"):
            maintenance.paxosctl(old, "rescue", 1, "--yes")
        cluster.start(ONE)
        cluster.until(lambda: later() == [3], 60, "node 1 has forgotten the members")
        assert succeed("bankclient", "--config", old, "balance", 17) == "account 17: balance 100\n"
        assert "epoch 4: 1 member" in maintenance.paxosctl(old, "members")
        maintenance.paxosctl(old, "backup", tmp_path / "by the old file")
