"""Scenarios in which clients reach the cluster through a single address, so that followers must forward requests."""

from msgspec.structs import replace

from paxos_twisted.server.peers.faults import FaultRule
from paxos_twisted_lab.simulator.faults.nemesis import FaultMix, Nemesis
from paxos_twisted_lab.simulator.scenario import LOAD, PIPELINED, Harness, scenario


def load_balancer(harness: Harness) -> None:
    """Serve clients behind a round-robin balancer during partitions, crashes and membership changes."""
    cluster = harness.start_cluster(3, snapshot_interval_slots=30)
    cluster.operator.change_users("set", "ann", ("account 1",))
    profile = replace(PIPELINED, outstanding=2, think_ms=150, restart_share=0, proxy_to=cluster.ids)
    clients = cluster.add_clients(3, profile)
    cluster.add_clients(1, profile, start_ms=50, name="ann")

    def wait_for_every_client() -> None:
        targets = {client: client.reply_count + 3 for client in clients}
        cluster.run_until(
            lambda: all(client.reply_count >= target for client, target in targets.items()),
            2 * cluster.liveness_timeout_ms(),
            "every client is served",
        )

    wait_for_every_client()
    cluster.isolate(isolated := harness.rng.choice(cluster.ids))  # The balancer still sends clients to it.
    wait_for_every_client()
    cluster.rejoin(isolated)
    mix = dict.fromkeys(FaultMix.__struct_fields__, 0.0) | {"kill": 2.0, "messages": 2.0, "pause": 1.0, "members": 1.0}
    Nemesis(cluster, FaultMix(**mix), cluster.make_rng("nemesis"), 250, cluster.scheduler.now_ms + 1500)
    cluster.run(1500)
    cluster.heal_all()
    wait_for_every_client()
    cluster.finish(2 * cluster.liveness_timeout_ms())


for engine in ("multipaxos", "epaxos", "primary-backup"):
    scenario(f"load-balancer-{engine}", "exactly-once, liveness", engine=engine)(load_balancer)


@scenario("forwarder-isolated", "exactly-once, linearizability")
def forwarder_isolated(harness: Harness) -> None:
    """Cut off a follower after it has forwarded a write, until the client of that write gives up."""
    cluster = harness.start_cluster(3)
    cluster.wait_for_leader()
    follower = harness.rng.choice(cluster.followers())
    profile = replace(LOAD, requests=2, reads=False, restart_share=0, timeout_ms=5000, proxy_to=(follower,))
    (client,) = cluster.add_clients(1, profile)
    harness.wait_for_replies(cluster, 1)
    cluster.add_rule(FaultRule(dst=follower, partition=True))
    cluster.run_until(lambda: client.is_done, 11_000, "the client gives up")
    harness.check(client.reply_count == 1, "the follower does not learn the result")
    cluster.finish()
