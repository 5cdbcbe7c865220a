"""Clocks on the wall that are wrong."""

from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.simulator.applications import Habits
from paxos_twisted_lab.simulator.scenario import Stage, scenario

YEAR_MS = 365 * 24 * 3600 * 1000

BIDDERS = Habits(requests=100_000, think_ms=40, accounts=2, transfer_share=0.05)


@scenario(74, "wrong-year", "no stamp is far from the date", application="auction")
def wrong_year(stage: Stage) -> None:
    """All clocks are set to another year and back; then a node starts with a wrong one, and comes to lead."""
    cluster = stage.make(3)
    cluster.add_clients(4, BIDDERS)
    stage.progress(cluster, 25)

    def set_clocks(skew_ms: int, *nodes: NodeId) -> None:
        for node in nodes:
            cluster.nodes[node].clock.wall_skew_ms = skew_ms
            cluster.tell(node, f"has its clock set {'to another year' if skew_ms else 'right again'}")

    for _ in range(2):
        wrong_ms = stage.rng.choice((-50 * YEAR_MS, -YEAR_MS, YEAR_MS))
        set_clocks(wrong_ms, *cluster.ids)
        stage.progress(cluster, 25)
        set_clocks(0, *cluster.ids)
        stage.progress(cluster, 25)
        wrong = cluster.need_leader()
        cluster.kill(wrong)
        set_clocks(wrong_ms, wrong)
        stage.progress(cluster, 25)
        cluster.restart(wrong)
        stage.progress(cluster, 25)
        cluster.kill(cluster.need_leader())
        cluster.run(cluster.liveness_ms())
        for other in cluster.ids:
            cluster.restart(other)
        stage.progress(cluster, 25)
        set_clocks(0, wrong)
        cluster.run(2000)  # every node has looked at its clock, and told the others
    cluster.finish()
