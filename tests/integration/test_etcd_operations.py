"""An etcd cluster from `paxoscluster up`, through requests of the maximum size, a failover and a membership change."""

import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from paxos_twisted.common.types import NodeId
from paxos_twisted.config.certificates import ensure_certificates
from paxos_twisted.storage.directory import create
from paxos_twisted_lab.local import maintenance
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.local.ports import allocate_ports
from tests.cluster_tools import check_output
from tests.relaxed_timeouts import RELAXED_CONFIG

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(not (shutil.which("etcdctl") and shutil.which("curl")), reason="requires etcdctl and curl"),
]

LARGE_VALUE = "x" * (1536 * 1024 - 100)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    cluster = LocalCluster.create(tmp_path / "with space", application="etcd", extra_config=RELAXED_CONFIG)
    yield cluster
    cluster.kill(*cluster.alive())


def run_shell(*commands: str, stdin: str = "") -> str:
    script = "\n".join(["export no_proxy=127.0.0.1 ETCDCTL_COMMAND_TIMEOUT=60s ETCDCTL_DIAL_TIMEOUT=60s", *commands])
    return subprocess.check_output(["sh", "-ec", script], input=stdin, text=True, timeout=120)


def test_printed_commands_work_and_a_new_member_is_advertised_and_has_large_values(cluster: LocalCluster) -> None:
    output = check_output("paxoscluster", "up", "--detach", "--dir", cluster.directory)
    pasted = output.partition("base64):")[2].split("\n\n")[1]
    *lines, response = run_shell(pasted).splitlines()
    assert lines == ["OK", "foo", "bar"]
    assert json.loads(response)["kvs"][0]["value"] == "YmFy"

    def etcdctl(node: NodeId, arguments: str, stdin: str = "") -> str:
        command = f"ETCDCTL_ENDPOINTS=https://{cluster.config.node(node).etcd} etcdctl {arguments}"
        return run_shell(*re.findall(r"export .*", pasted), command, stdin=stdin)

    for node in cluster.members:  # Two of them forward the request.
        etcdctl(node, f"put large/{node}", LARGE_VALUE)
    old_members, leader, new_node = cluster.members, cluster.leader(), NodeId(4)
    cluster.kill(leader)
    survivor = cluster.leader(other_than=leader)

    file = yaml.safe_load(cluster.config_path.read_text())
    addresses = zip(("address", "http", "etcd"), (f"127.0.0.1:{port}" for port in allocate_ports(3)), strict=True)
    file["nodes"] = [node for node in file["nodes"] if node["id"] != leader]
    file["nodes"].append({"id": new_node, "data_dir": "data/4", **dict(addresses)})
    cluster.config_path.write_text(yaml.safe_dump(file))
    cluster = LocalCluster(cluster.directory)
    with cluster:
        ensure_certificates(cluster.config)
        create(cluster.config.node(new_node).data_dir, cluster.config.shared.cluster, new_node)
        cluster.start(new_node)
        maintenance.add_members(cluster)
        cluster.wait_ready()
        for node in old_members:
            assert etcdctl(new_node, f"get --print-value-only large/{node}").count("x") == len(LARGE_VALUE)
        members = json.loads(etcdctl(survivor, "member list --write-out=json"))["members"]
        expected = {node.id: [f"https://{node.etcd}"] for node in cluster.config.nodes}
        assert {member["ID"]: member["clientURLs"] for member in members} == expected
