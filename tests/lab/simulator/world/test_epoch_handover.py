"""Tests for the handover of state and clients between epochs, which simulated nodes share with the server."""

import pytest

from paxos_twisted_lab.simulator.adapters import ADAPTERS
from paxos_twisted_lab.simulator.scenario_catalog.members import wait_for_epoch
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.world.cluster import SimCluster

STEADY = WorkloadProfile(requests=100_000, think_ms=10, timeout_ms=2000, restart_share=0)


def start_cluster(engine: str = "multipaxos") -> SimCluster:
    cluster = SimCluster(0, ClusterSpec(nodes=3, engine=engine))
    cluster.start()
    cluster.run_until(cluster.is_serving, 5000, "the cluster is serving")
    return cluster


def wait_for_replies(cluster: SimCluster, count: int) -> None:
    targets = [(client, client.reply_count + count) for client in cluster.clients]
    cluster.run_until(lambda: all(client.reply_count >= target for client, target in targets), 5000, "all are served")


@pytest.mark.parametrize("engine", sorted(ADAPTERS))
def test_state_and_connections_survive_an_epoch(engine: str) -> None:
    cluster = start_cluster(engine)
    cluster.add_clients(3, STEADY)
    wait_for_replies(cluster, 3)
    hosts = cluster.nodes.values()
    before = [(host.state, list(host.port.streams)) for host in hosts]
    assert sum(len(streams) for _, streams in before) >= 3
    cluster.operator.set_members(cluster.ids)
    wait_for_epoch(cluster, 1)
    wait_for_replies(cluster, 3)
    for host, (state, streams) in zip(hosts, before, strict=True):
        assert host.state is state
        assert set(streams) <= host.port.streams.keys()
    cluster.finish()


@pytest.mark.parametrize(("disk_factor", "epoch"), [(30, 1), (1000, 0)])
def test_requests_wait_for_the_next_epoch_unless_it_takes_too_long(disk_factor: int, epoch: int) -> None:
    cluster = start_cluster()
    host = cluster.nodes[cluster.wait_for_leader()]
    cluster.operator.set_members([host.node])
    cluster.run_until(lambda: host.driver is None, 5000, "the driver is suspended")
    host.disk.latency_factor = disk_factor
    cluster.add_clients(1, STEADY)[0].prefer_node(host.node)
    cluster.run_until(lambda: bool(host.port.admission.queued_frames), 100, "a request waits")
    cluster.run_until(lambda: not host.port.admission.queued_frames, 5000, "the pause ends")
    assert host.epoch == epoch
    host.disk.latency_factor = 1
    wait_for_replies(cluster, 1)


def test_only_removed_node_reports_its_removal() -> None:
    cluster = start_cluster()
    cluster.operator.set_members(cluster.ids[:2])
    cluster.run_until(lambda: all(host.epoch for host in cluster.nodes.values()), 5000, "all nodes have left the epoch")
    assert [host.port.availability.is_removed() for host in cluster.nodes.values()] == [False, False, True]


def test_logged_read_is_awaited_only_where_its_client_is_connected() -> None:
    cluster = start_cluster("epaxos")
    (client,) = cluster.add_clients(1, STEADY)
    wait_for_replies(cluster, 1)
    assert sorted(host.state.is_awaited(client.client) for host in cluster.nodes.values()) == [False, False, True]


@pytest.mark.parametrize("engine", sorted(ADAPTERS))
@pytest.mark.parametrize("missed_replies", [0, 10])
def test_copied_directory_enters_an_epoch_before_its_peers_confirm_it(engine: str, missed_replies: int) -> None:
    """The checker must credit the node with the state that it has fetched, although it is not a member yet."""
    cluster = start_cluster(engine)
    cluster.add_clients(1, STEADY)
    wait_for_replies(cluster, 3)
    node = cluster.ids[0]
    disk = cluster.disk(node)
    cluster.lose_disk(node)
    cluster.restart(node)
    cluster.run_until(lambda: bool(disk.read_metadata().file_id), 5000, "the directory is in use")
    copy = disk.backup()
    cluster.operator.set_members(cluster.ids)
    cluster.run_until(lambda: cluster.membership.epoch == 1, 10_000, "the node is readmitted")
    cluster.cut_power(node)
    cluster.ban(node)
    disk.restore(copy)
    wait_for_replies(cluster, missed_replies)
    cluster.restart(node)
    cluster.run_until(lambda: disk.read_metadata().epoch == 1, 10_000, "the copy enters the epoch")
    assert not disk.read_metadata().is_member
    wait_for_epoch(cluster, 1)
    wait_for_replies(cluster, 3)
    cluster.finish()
