"""Scenarios in which thrifty quorums follow changing round-trip times."""

from collections.abc import Collection
from typing import Any

from msgspec.structs import replace

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.epaxos.messages import Commit, PreAccept
from paxos_twisted.consensus.epaxos.quorums import fast_quorum
from paxos_twisted.server.peers.faults import FaultRule
from paxos_twisted_lab.simulator.scenario import Harness, scenario
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.world.cluster import SimCluster
from paxos_twisted_lab.simulator.world.inspection import get_epaxos_engine, get_multipaxos_engine

SOME_CONFLICTS = WorkloadProfile(requests=100_000, think_ms=100, accounts=2, private_key_share=0.5, timeout_ms=2000)
ADAPTATION_MS_MAX = 4000


def _delay_other_peers(cluster: SimCluster, node: NodeId, near_peers: Collection[NodeId]) -> None:
    far_peers = [peer for peer in cluster.ids if peer != node and peer not in near_peers]
    cluster.set_rules([FaultRule(src=node, dst=peer, both=True, delay_ms=8) for peer in far_peers])


@scenario("epaxos-changing-quorums", "recovery preserves a commit of any fast quorum", engine="epaxos")
def epaxos_changing_quorums(harness: Harness) -> None:
    """Move a command leader's fast quorum twice, then kill the leader and F - 1 voters after an unannounced commit."""
    n = harness.rng.choice((3, 5, 7))
    cluster = harness.start_cluster(n, latency_ms=(1, 2))
    for client, node in zip(cluster.add_clients(n, SOME_CONFLICTS), cluster.ids, strict=True):
        client.prefer_node(node)
    leader = harness.rng.choice(cluster.ids)
    engine = get_epaxos_engine(cluster, leader)
    peer_count = fast_quorum(n) - 1
    recipients: dict[int, set[NodeId]] = {}
    drops_commits = False

    def watch_leader(src: NodeId, dst: NodeId, message: Any) -> int | None:
        if src == leader and isinstance(message, PreAccept):
            recipients.setdefault(message.slot, set()).add(dst)
        return None if drops_commits and src == leader and isinstance(message, Commit) else 0

    def move_quorum(peers: Collection[NodeId]) -> None:
        recipients.clear()
        _delay_other_peers(cluster, leader, peers)
        cluster.run_until(lambda: set(peers) in recipients.values(), ADAPTATION_MS_MAX, f"PreAccepts go to {peers}")

    cluster.network.filter = watch_leader
    move_quorum(harness.rng.sample(engine.peers, peer_count))
    voters = engine.peers[-peer_count:]  # These overlap least with the initial quorum.
    move_quorum(voters)
    drops_commits = True
    fast_commits = engine.counters["fast"]
    cluster.run_until(lambda: engine.counters["fast"] > fast_commits, 10_000, "an instance takes the fast path")
    for node in (leader, *harness.rng.sample(voters, n // 2 - 1)):
        cluster.kill(node)
    cluster.network.filter = None
    cluster.run_until(
        lambda: any(get_epaxos_engine(cluster, node).counters["recovered"] for node in cluster.get_live_nodes()),
        cluster.liveness_timeout_ms(),
        "the survivors recover an instance",
    )
    harness.wait_for_replies(cluster, 20)
    cluster.finish()


@scenario("multipaxos-changing-quorums", "agreement, the nearest peers form the thrifty quorum")
def multipaxos_changing_quorums(harness: Harness) -> None:
    """Move the leader's thrifty quorum twice, then kill the leader and one member of that quorum."""
    cluster = harness.start_cluster(5, latency_ms=(1, 2))
    cluster.add_clients(2, replace(SOME_CONFLICTS, think_ms=20, reads=False))
    leader = cluster.wait_for_leader()
    engine = get_multipaxos_engine(cluster, leader)
    sender = engine.replicator.thrifty_sender

    def move_quorum(peers: Collection[NodeId]) -> None:
        _delay_other_peers(cluster, leader, peers)
        cluster.run_until(
            lambda: set(sender.receivers) == set(engine.rtt.measured_peers()[:2]) == set(peers),
            ADAPTATION_MS_MAX,
            f"Accepts go to {peers}",
        )

    shuffled = harness.rng.sample(engine.peers, 4)
    move_quorum(shuffled[:2])
    move_quorum(shuffled[2:])
    harness.wait_for_replies(cluster, 3)
    cluster.kill(leader)
    cluster.kill(shuffled[-1])
    harness.wait_for_replies(cluster, 20)
    cluster.finish()
