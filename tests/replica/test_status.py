"""Tests for the readiness of simulated nodes."""

import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.replica import status
from paxos_twisted.replica.durability.stall_timer import StallTimer
from paxos_twisted.replica.status import STALL_TIMEOUT_MS
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.world.cluster import SimCluster

TIMEOUT_MS = 600
HANG_MS = 2000
LOAD = WorkloadProfile(requests=10_000, think_ms=60, restart_share=0)


@pytest.fixture(params=ENGINES)
def cluster(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> SimCluster:
    monkeypatch.setattr(status, "STALL_TIMEOUT_MS", TIMEOUT_MS)
    cluster = SimCluster(1, ClusterSpec(engine=request.param, disk_ms=(1, 1), reads_use_log=True))
    cluster.start()
    cluster.run_until(lambda: cluster.is_serving() and is_ready(cluster), 5000, "all nodes are ready")
    return cluster


def get_reason(cluster: SimCluster, node: NodeId) -> str:
    driver = cluster.nodes[node].driver
    assert driver is not None
    return driver.not_ready_reason


def is_ready(cluster: SimCluster) -> bool:
    return not any(get_reason(cluster, node) for node in cluster.ids)


def hang_disks_and_write(cluster: SimCluster, proposer: NodeId, hung: list[NodeId]) -> None:
    for node in hung:
        cluster.disk(node).latency_factor = HANG_MS
    cluster.unreachable.update((0, node) for node in cluster.ids if node != proposer)
    cluster.add_clients(1, LOAD)


def test_no_node_is_ready_while_all_disks_hang(cluster: SimCluster) -> None:
    for node in cluster.ids:
        cluster.disk(node).latency_factor = HANG_MS
    cluster.add_clients(3, LOAD)
    cluster.run_until(
        lambda: all("completed no write" in get_reason(cluster, node) for node in cluster.ids), HANG_MS, "it shows"
    )
    cluster.heal_all()
    cluster.run_until(lambda: is_ready(cluster), 2 * HANG_MS, "all nodes are ready again")


def test_proposer_is_not_ready_while_the_disks_of_its_peers_hang(cluster: SimCluster) -> None:
    proposer = cluster.leader() or cluster.ids[0]
    hang_disks_and_write(cluster, proposer, [node for node in cluster.ids if node != proposer])
    cluster.run_until(lambda: "waiting for a quorum" in get_reason(cluster, proposer), HANG_MS, "it shows")
    cluster.heal_all()
    cluster.run_until(lambda: is_ready(cluster), 2 * HANG_MS, "all nodes are ready again")


def test_follower_with_full_disk_is_not_ready(cluster: SimCluster) -> None:
    follower = cluster.followers()[0]
    cluster.disk(follower).is_full = True
    cluster.add_clients(1, LOAD)
    cluster.run_until(lambda: "disk is full" in get_reason(cluster, follower), 500, "it shows")
    cluster.heal_all()
    cluster.run_until(lambda: is_ready(cluster), 2000, "all nodes are ready again")


@pytest.mark.parametrize("clients", [0, 8], ids=["idle", "always writing"])
@pytest.mark.stage("checks")
def test_idle_or_busy_nodes_stay_ready(cluster: SimCluster, clients: int) -> None:
    for node in cluster.ids:
        cluster.disk(node).latency_factor = TIMEOUT_MS // 8
    cluster.add_clients(clients, LOAD)
    for _ in range(3 * TIMEOUT_MS // 20):
        cluster.run(20)
        assert is_ready(cluster)


def test_pause_of_the_process_is_not_a_stall() -> None:
    timer = StallTimer()
    timer.on_tick(0, 0, is_waiting=True)
    timer.on_tick(10 * STALL_TIMEOUT_MS, 0, is_waiting=True)
    assert 0 < timer.waited_ms < STALL_TIMEOUT_MS
