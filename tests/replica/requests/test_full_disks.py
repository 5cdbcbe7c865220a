"""Tests of what simulated nodes with full disks report to the production client."""

from typing import Any

import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.consensus.primary_backup.settings import Settings as PrimaryBackupSettings
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.consensus.settings import ElectionMode, Settings
from paxos_twisted.protocol.client import NoLeader, RequestRejected
from paxos_twisted.replica.driver import Driver
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.world.cluster import SimCluster

WRITER = WorkloadProfile(requests=10_000, reads=False, think_ms=100, restart_share=0)
READER = WorkloadProfile(requests=10_000, reads=True, think_ms=100, restart_share=0)


def start_cluster(**spec: Any) -> SimCluster:
    cluster = SimCluster(1, ClusterSpec(nodes=3, **spec))
    cluster.start()
    cluster.run_until(cluster.is_serving, 8000, "the cluster is serving")
    return cluster


def get_driver(cluster: SimCluster, node: NodeId) -> Driver:
    driver = cluster.nodes[node].driver
    assert driver is not None
    return driver


def get_reply_type(cluster: SimCluster, node: NodeId) -> type:
    """Return the type of the reply to a request that `node` cannot serve."""
    return type(get_driver(cluster, node).status.make_redirect(77, 1))


@pytest.mark.parametrize("engine", ENGINES)
def test_isolated_node_with_full_disk_sends_its_clients_elsewhere(engine: str) -> None:
    cluster = start_cluster(engine=engine)
    node = cluster.leader() or cluster.ids[0]
    clients = [cluster.add_clients(1, profile)[0] for profile in (WRITER, READER)]
    for client in clients:
        client.prefer_node(node)
    cluster.run(300)
    cluster.disk(node).is_full = True
    cluster.isolate(node)
    cluster.run_until(lambda: get_driver(cluster, node).leader != node, 3000, "the node stops serving")
    assert "disk is full" in get_driver(cluster, node).not_ready_reason
    assert get_reply_type(cluster, node) is NoLeader  # Clients of 0.5.0 leave only after this reply.
    targets = {client: client.reply_count + 3 for client in clients}
    cluster.run_until(
        lambda: all(client.reply_count >= target for client, target in targets.items()), 5000, "the clients are served"
    )


@pytest.mark.parametrize(
    "spec",
    [
        pytest.param({"settings": Settings()}, id="sticky"),
        pytest.param({"settings": Settings(policy=ElectionMode.MONARCHICAL)}, id="monarchical"),
        pytest.param({"engine": "primary-backup", "settings": PrimaryBackupSettings()}, id="primary-backup"),
    ],
)
def test_full_disks_are_reported_until_the_node_loses_its_peers(spec: dict[str, Any]) -> None:
    cluster = start_cluster(**spec)
    node = cluster.wait_for_leader()
    cluster.add_clients(1, WRITER)
    cluster.run(300)
    for member in cluster.ids:
        cluster.disk(member).is_full = True
        get_driver(cluster, member).on_disk(DiskState.FULL)  # Otherwise, only the nodes that write would notice.
    cluster.run(1000)
    assert get_reply_type(cluster, node) is RequestRejected
    cluster.isolate(node)  # The others may now free space and serve without it.
    cluster.run_until(lambda: get_reply_type(cluster, node) is NoLeader, 10_000, "the node sends clients elsewhere")
