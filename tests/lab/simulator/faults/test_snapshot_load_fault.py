"""Tests that random faults reach a node while it loads a snapshot."""

import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.simulator.faults.nemesis import FaultMix, Nemesis
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.setup.reduced_limits import make_reduced_limits
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.world.cluster import SimCluster

pytestmark = [pytest.mark.simulation, pytest.mark.stage("checks")]

MIX = FaultMix(**dict.fromkeys(FaultMix.__struct_fields__, 0.0) | {"snapshot_load": 1.0})
"""Each fault begins by killing a node, including the one that is injected during a load."""


def count_kills_during_loads(engine: str, seed: int) -> int:
    cluster = SimCluster(seed, ClusterSpec(engine=engine, limits=make_reduced_limits(log_retention_slots=0)))
    cluster.start()
    cluster.run_until(cluster.is_serving, 8000, "the cluster bootstraps")
    cluster.add_clients(2, WorkloadProfile(requests=100, reads=False, think_ms=40, restart_share=0))
    count = 0
    kill = cluster.kill

    def count_and_kill(node: NodeId) -> None:
        nonlocal count
        state = cluster.nodes[node].state
        count += state is not None and state.is_discarded
        kill(node)

    cluster.kill = count_and_kill
    Nemesis(cluster, MIX, cluster.make_rng("nemesis"), 500, cluster.scheduler.now_ms + 2500)
    cluster.run(2500)
    cluster.finish()
    return count


@pytest.mark.parametrize("engine", ["multipaxos", "primary-backup", "epaxos"])
def test_fault_strikes_during_a_load(engine: str) -> None:
    assert any(count_kills_during_loads(engine, seed) for seed in range(10))
