"""Scenarios with wall-clock skew."""

from paxos_twisted.common.types import NodeId
from paxos_twisted.observability.traces.trace_types import Transition
from paxos_twisted.replica.integrity.peer_progress import PROGRESS_INTERVAL_MS
from paxos_twisted_lab.simulator.scenario import Harness, scenario
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile

YEAR_MS = 365 * 24 * 3600 * 1000

BIDDERS = WorkloadProfile(requests=100_000, think_ms=40, accounts=2, transfer_share=0.05)


@scenario("wrong-year", "timestamps stay close to the true time", application="auction")
def wrong_year(harness: Harness) -> None:
    """Step all clocks to another year and back, then let a node that started with a wrong clock run for leader."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(4, BIDDERS)
    harness.wait_for_replies(cluster, 25)

    def set_clocks(skew_ms: int, *nodes: NodeId) -> None:
        for node in nodes:
            cluster.nodes[node].clock.wall_skew_ms = skew_ms
            cluster.tracer.on_change(
                node,
                f"has its clock set {'to another year' if skew_ms else 'back to the true time'}",
                None if skew_ms else Transition.CLOCK_CORRECTED,
            )

    for _ in range(2):
        offset_ms = harness.rng.choice((-50 * YEAR_MS, -YEAR_MS, YEAR_MS))
        set_clocks(offset_ms, *cluster.ids)
        cluster.run(PROGRESS_INTERVAL_MS)  # Every node reports its time to its peers.
        harness.wait_for_replies(cluster, 25)
        set_clocks(0, *cluster.ids)
        harness.wait_for_replies(cluster, 25)
        skewed_node = cluster.wait_for_leader()
        cluster.kill(skewed_node)
        set_clocks(offset_ms, skewed_node)
        harness.wait_for_replies(cluster, 25)
        cluster.restart(skewed_node)
        harness.wait_for_replies(cluster, 25)
        cluster.kill(cluster.wait_for_leader())
        cluster.run(cluster.liveness_timeout_ms())
        for other in cluster.ids:
            cluster.restart(other)
        harness.wait_for_replies(cluster, 25)
        set_clocks(0, skewed_node)
        cluster.run(2000)  # Let every node sample its clock and report it to its peers.
    cluster.finish()
