"""Tests for simulated clients that reach a node with another cluster's disk."""

import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted.protocol.client import ANY_STALENESS
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.world.clients import SimClient
from paxos_twisted_lab.simulator.world.cluster import SimCluster


def test_client_that_first_reads_from_a_foreign_disk_is_restarted(monkeypatch: pytest.MonkeyPatch) -> None:
    node, cluster = NodeId(2), SimCluster(1, ClusterSpec(application="kv"))
    cluster.start()
    cluster.run_until(cluster.is_serving, 5000, "the cluster is serving")
    cluster.cut_power(node)
    cluster.ban(node, "a disk of another cluster")
    cluster.disk(node).replace_with_foreign()
    cluster.restart(node)
    monkeypatch.setattr(SimClient, "_choose_staleness", lambda self: ANY_STALENESS)
    profile = WorkloadProfile(requests=10_000, reads=True, restart_share=0, short_timeout_share=0)
    (client,) = cluster.add_clients(1, profile)
    client.prefer_node(node)
    cluster.run_until(lambda: client.served_count > 0, 5000, "the first read is served")
    assert client._pool.incarnations.latest == cluster.nodes[node].driver.state.incarnation
    cluster.kill(node)
    target = client.served_count + 3
    cluster.run_until(lambda: client.served_count >= target, 5000, "the other nodes serve reads")
