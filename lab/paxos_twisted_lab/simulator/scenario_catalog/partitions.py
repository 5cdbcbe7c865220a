"""Scenarios with full, partial and asymmetric network partitions, and reads during them."""

from typing import Any

import msgspec

from paxos_twisted.apps.bank.model import BankModel
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.multipaxos.messages import Accept, HeartbeatReply, HeartbeatRequest
from paxos_twisted.consensus.read_index import ConfirmLeader, ConfirmLeaderReply
from paxos_twisted_lab.simulator.checks.linearizability import search_order
from paxos_twisted_lab.simulator.scenario import LOAD, PIPELINED, Harness, scenario
from paxos_twisted_lab.simulator.world.clients import SimClient
from paxos_twisted_lab.simulator.world.cluster import SimCluster
from paxos_twisted_lab.simulator.world.inspection import highest_round_counter


@scenario("duel", "agreement, liveness through backoff")
def duel(harness: Harness) -> None:
    """Provoke dueling proposers under monarchical election. The default sticky election avoids such duels."""
    cluster = harness.start_cluster(3, overrides={"policy": "monarchical"})
    cluster.add_clients(3, LOAD)
    harness.wait_for_replies(cluster)

    def drop_heartbeats(src: NodeId, dst: NodeId, message: Any) -> int | None:
        is_affected_link = {src, dst} == {cluster.ids[1], cluster.ids[2]}
        return None if is_affected_link and isinstance(message, HeartbeatRequest | HeartbeatReply) else 0

    cluster.network.filter = drop_heartbeats
    cluster.run(4000)
    cluster.finish()


def _restrict_clients(cluster: SimCluster, clients: list[SimClient], side: list[NodeId]) -> None:
    """Make only the nodes in `side` reachable for these clients."""
    for client in clients:
        cluster.unreachable.update((client.index, node) for node in cluster.ids if node not in side)
        client.prefer_node(side[0])


@scenario("isolated-leader", "no decision on the leader's side; linearizability")
def isolated_leader(harness: Harness) -> None:
    """Isolate the leader together with some of the clients."""
    cluster = harness.start_cluster(5)
    isolated_clients = cluster.add_clients(2, LOAD)
    cluster.add_clients(2, LOAD)
    harness.wait_for_replies(cluster, 10)
    leader = cluster.wait_for_leader()
    cluster.isolate(leader)
    _restrict_clients(cluster, isolated_clients, [leader])
    cluster.run(60)  # Let earlier decisions be applied and acknowledged.
    slot = cluster.adu(leader)
    reply_count = sum(client.reply_count for client in isolated_clients)
    cluster.run(2000)
    harness.check(cluster.adu(leader) == slot, "the isolated leader decides nothing")
    harness.check(
        sum(client.reply_count for client in isolated_clients) == reply_count, "the isolated leader serves no client"
    )
    harness.wait_for_replies(cluster, 10)
    cluster.finish()
    search_order(cluster.history, BankModel())


@scenario("old-leader-read", "linearizability")
@scenario("old-primary-read", "linearizability", engine="primary-backup")
def old_leader_read(harness: Harness) -> None:
    """Send reads to a deposed leader that has not noticed its replacement.

    Its clock is almost stopped, and only its leadership confirmations get through, with some replies delayed.
    """
    cluster = harness.start_cluster(5)
    # The readers outwait delayed replies, and some reads arrive while a confirmation is pending.
    reader_profile = msgspec.structs.replace(LOAD, reads=True, accounts=2, timeout_ms=3000, think_ms=800, outstanding=2)
    readers = cluster.add_clients(3, reader_profile)
    writers = cluster.add_clients(3, msgspec.structs.replace(LOAD, accounts=2))
    harness.wait_for_replies(cluster, 10)
    for _ in range(3):
        old_leader = cluster.wait_for_leader()
        _restrict_clients(cluster, readers, [old_leader])
        _restrict_clients(cluster, writers, cluster.followers())

        def allow_only_confirmations(
            src: NodeId, dst: NodeId, message: Any, old_leader: NodeId = old_leader
        ) -> int | None:
            if old_leader not in (src, dst) or isinstance(message, ConfirmLeader):
                return 0
            return harness.rng.choice((0, 1500)) if isinstance(message, ConfirmLeaderReply) else None

        cluster.set_clock_rate(old_leader, 0.02)
        cluster.network.filter = allow_only_confirmations
        cluster.tracer.on_change(
            old_leader, "is partitioned, except for leadership confirmations, whose replies may be delayed"
        )
        cluster.run_until(
            lambda old_leader=old_leader: cluster.leader() not in (None, old_leader),  # type: ignore[misc]
            cluster.liveness_timeout_ms(),
            "a new leader is elected",
        )
        cluster.run(2000)
        cluster.network.filter = None
        cluster.run(harness.rng.randrange(400))
        cluster.set_clock_rate(old_leader, 1.0)
        cluster.unreachable.clear()
        harness.wait_for_replies(cluster, 10)
    cluster.finish()
    search_order(cluster.history, BankModel())


@scenario("new-leader-read", "linearizability")
def new_leader_read(harness: Harness) -> None:
    """Send reads while a new leader is still recovering slots that its predecessor acknowledged."""
    cluster = harness.start_cluster(5)
    cluster.add_clients(3, msgspec.structs.replace(LOAD, accounts=2, think_ms=5))
    cluster.add_clients(4, msgspec.structs.replace(LOAD, accounts=2, think_ms=20, reads=True))
    for _ in range(3):
        harness.wait_for_replies(cluster, 20)
        old_leader = cluster.wait_for_leader()
        cluster.kill(old_leader)
        cluster.network.filter = lambda src, dst, message: 300 if isinstance(message, Accept) else 0
        cluster.wait_for_leader()
        cluster.run(400)
        cluster.network.filter = None
        cluster.restart(old_leader)
    cluster.finish()


@scenario("far-reads", "liveness, linearizability")
@scenario("pb-far-reads", "liveness, linearizability", engine="primary-backup")
def high_latency_reads(harness: Harness) -> None:
    """Send reads over links whose latency exceeds the ReadIndex retry interval."""
    cluster = harness.start_cluster(5, latency_ms=(30, 35))
    cluster.add_clients(2, LOAD)
    harness.wait_for_replies(cluster, 10)
    readers = cluster.add_clients(5, msgspec.structs.replace(LOAD, reads=True, timeout_ms=2000))
    for client, node in zip(readers, cluster.ids, strict=True):
        client.prefer_node(node)
    cluster.run_until(lambda: min(reader.reply_count for reader in readers) > 5, 10_000, "all nodes serve reads")
    cluster.finish()


@scenario("isolated-node-rejoins", "stable leader, rounds bounded")
def isolated_node_rejoins(harness: Harness) -> None:
    """Isolate a follower for 200 failure timeouts, then reconnect it."""
    cluster = harness.start_cluster(5)
    cluster.run(300)
    isolated = cluster.followers()[harness.rng.randrange(4)]
    changes = cluster.leader_changes()
    rounds = highest_round_counter(cluster)
    cluster.isolate(isolated)
    cluster.run(200 * cluster.settings.delay_ms)
    cluster.rejoin(isolated)
    cluster.add_clients(2, LOAD)
    harness.wait_for_replies(cluster, 20)
    cluster.run(1000)
    harness.check(cluster.leader_changes() == changes, "the rejoining node does not depose the leader")
    harness.check(highest_round_counter(cluster) == rounds, "the isolated node starts no new round")
    cluster.finish()


@scenario("inbound-partition", "stable leader, liveness")
def inbound_partition(harness: Harness) -> None:
    """Drop all inbound traffic of the node with the highest ID, whose own messages still get through."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, LOAD)
    harness.wait_for_replies(cluster)
    changes = cluster.leader_changes()
    partitioned = cluster.ids[-1]
    for node in cluster.ids[:-1]:
        cluster.cut(node, partitioned)
    harness.wait_for_replies(cluster, 20)
    cluster.run(5000)
    harness.check(cluster.leader_changes() - changes <= 1, "the leader changes at most once")
    harness.wait_for_replies(cluster, 20)
    cluster.finish()


@scenario("leader-outbound-partition", "liveness")
def leader_outbound_partition(harness: Harness) -> None:
    """Drop all of the leader's outbound traffic."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, LOAD)
    harness.wait_for_replies(cluster)
    changes = cluster.leader_changes()
    leader = cluster.wait_for_leader()
    for node in cluster.followers():
        cluster.cut(leader, node)
    cluster.run(100)
    harness.wait_for_replies(cluster, 20)
    cluster.run(4000)
    harness.check(cluster.leader_changes() - changes <= 2, "the leader changes at most twice")
    cluster.finish()


def _form_star(cluster: SimCluster, hub: NodeId) -> None:
    cluster.keep_links([(hub, node) for node in cluster.ids if node != hub])


@scenario("star", "liveness, the hub leads")
def star(harness: Harness) -> None:
    """Cut all links except those of one follower."""
    cluster = harness.start_cluster(5)
    cluster.add_clients(3, LOAD)
    harness.wait_for_replies(cluster)
    hub = cluster.followers()[harness.rng.randrange(4)]
    _form_star(cluster, hub)
    cluster.run_until(lambda: cluster.leader() == hub, cluster.liveness_timeout_ms(), "the hub leads")
    harness.wait_for_replies(cluster, 20)
    changes = cluster.leader_changes()
    cluster.run(4000)
    harness.check(cluster.leader_changes() == changes, "leadership then remains stable")
    cluster.finish()


@scenario("constrained", "liveness, the hub catches up")
def constrained(harness: Harness) -> None:
    """Form a star around a lagging follower. Election must depend on connectivity, not on log length."""
    cluster = harness.start_cluster(5)
    cluster.add_clients(3, PIPELINED)
    harness.wait_for_replies(cluster)
    hub = cluster.followers()[harness.rng.randrange(4)]
    cluster.isolate(hub)
    harness.wait_for_replies(cluster, 100)
    cluster.rejoin(hub)
    _form_star(cluster, hub)
    cluster.run_until(lambda: cluster.leader() == hub, cluster.liveness_timeout_ms(), "the hub leads")
    harness.wait_for_replies(cluster, 20)
    cluster.finish()


@scenario("chain", "few leader changes")
def chain(harness: Harness) -> None:
    """Cut one link of a three-node cluster."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, LOAD)
    harness.wait_for_replies(cluster)
    changes = cluster.leader_changes()
    a, c = harness.rng.sample(cluster.ids, 2)
    cluster.cut_both(a, c)
    harness.wait_for_replies(cluster, 20)
    cluster.run(5000)
    harness.check(cluster.leader_changes() - changes <= 1, "the leader changes at most once")
    harness.wait_for_replies(cluster, 20)
    cluster.finish()


@scenario("half-switch", "stable leader, liveness")
def half_switch(harness: Harness) -> None:
    """Keep nodes 1, 2 and 3 fully connected, and connect node 4 only to 2 and node 5 only to 3."""
    cluster = harness.start_cluster(5)
    cluster.add_clients(3, LOAD)
    harness.wait_for_replies(cluster)
    changes = cluster.leader_changes()
    cluster.keep_links([(1, 2), (2, 3), (1, 3), (4, 2), (5, 3)])
    cluster.run(cluster.liveness_timeout_ms())
    harness.wait_for_replies(cluster, 20)
    settled = cluster.leader_changes()
    cluster.run(5000)
    harness.check(settled - changes <= 2, "the leader changes at most twice")
    harness.check(cluster.leader_changes() == settled, "leadership then remains stable")
    cluster.finish()


@scenario("flapping-link", "throughput > 0, few leader changes")
def flapping_link(harness: Harness) -> None:
    """Toggle one of the leader's links every half failure timeout."""
    cluster = harness.start_cluster(5)
    cluster.add_clients(3, LOAD)
    harness.wait_for_replies(cluster)
    changes = cluster.leader_changes()
    leader = cluster.wait_for_leader()
    other = cluster.followers()[0]
    for _ in range(10):
        before = cluster.count_replies()
        cluster.cut_both(leader, other)
        cluster.run(cluster.settings.delay_ms // 2)
        cluster.heal_both(leader, other)
        cluster.run(cluster.settings.delay_ms // 2)
        harness.check(cluster.count_replies() > before, "requests succeed in every interval")
    harness.check(cluster.leader_changes() == changes, "the leader does not change")
    cluster.finish()
