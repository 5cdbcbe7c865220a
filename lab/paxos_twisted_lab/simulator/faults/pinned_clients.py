"""A swarm workload that looks for stale reads, with a reader and a writer pinned to every node.

A read is stale if one node serves it without a write that another node has acknowledged. The swarm's other clients
rarely test that, because most of them follow the leader, and a read seldom comes right after another node's write.
Here every node forwards writes and serves reads all the time. Message faults meanwhile keep the nodes' knowledge apart
for long enough that a read falls into the gap.
"""

from functools import partial
from random import Random
from typing import Final

import msgspec

from paxos_twisted.server.peers.faults import FaultRule
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.world.clients import SimClient
from paxos_twisted_lab.simulator.world.cluster import SimCluster

REQUESTS_PER_WRITER: Final = 20
"""The number of requests of each writer. A reader sends twice as many."""

FAULT_INTERVAL_MS: Final = 300
"""The mean time between two message faults."""


def start_pinned_clients(cluster: SimCluster, profile: WorkloadProfile, duration_ms: int) -> None:
    """Start the pinned clients and their message faults, all of which end after `duration_ms`.

    The clients are then closed, because the final liveness checks keep some nodes down, and a client that is pinned to
    one of those could never finish.

    Args:
        cluster: The cluster to add the clients to.
        profile: The workload of the run's other clients, from which the timeouts are taken.
        duration_ms: The time over which the requests and faults are spread.
    """
    for client in _add_clients(cluster, profile, duration_ms):
        cluster.scheduler.after(duration_ms, client.close)
    rng = cluster.make_rng("pinned clients")
    for _ in range(duration_ms // FAULT_INTERVAL_MS):
        start_ms = rng.randrange(duration_ms)
        end_ms = min(start_ms + rng.randrange(100, 800), duration_ms)
        cluster.scheduler.after(start_ms, partial(_delay_messages, cluster, rng, end_ms - start_ms))


def _add_clients(cluster: SimCluster, profile: WorkloadProfile, duration_ms: int) -> list[SimClient]:
    think_ms = 2 * duration_ms // REQUESTS_PER_WRITER  # The think time is uniform, so its mean is half of this.
    shared = msgspec.structs.replace(
        profile, accounts=1, private_key_share=0.0, allow_stale_reads=False, short_timeout_share=0.0
    )
    writer = msgspec.structs.replace(
        shared, reads=False, requests=REQUESTS_PER_WRITER, outstanding=1, think_ms=think_ms
    )
    # With two reads in flight, a node's ReadIndex requests overlap.
    reader = msgspec.structs.replace(
        shared, reads=True, requests=2 * REQUESTS_PER_WRITER, outstanding=2, think_ms=think_ms
    )
    clients = []
    for node in cluster.ids:
        for role in (reader, writer):
            clients += cluster.add_clients(1, msgspec.structs.replace(role, proxy_to=(node,)))
    return clients


def _delay_messages(cluster: SimCluster, rng: Random, duration_ms: int) -> None:
    """Let one node learn of writes late, and delay the votes or the confirmations that the leader is waiting for.

    A stale read takes both: a node whose state lacks a write, and a read index that does not make it wait.
    """
    adapter = cluster.adapter
    leader = cluster.leader() or rng.choice(cluster.ids)
    lagging = rng.choice(cluster.ids)
    awaited = [(leader, adapter.vote_kinds)]
    if adapter.has_leader:
        awaited += [(leader, ("ConfirmLeaderReply",)), (lagging, ("ReadIndexReply",))]
    for node, kinds in (lagging, adapter.proposal_kinds), rng.choice(awaited):
        rule = FaultRule(
            dst=node,
            kinds=kinds,
            delay_ms=rng.choice((30, 100, 300)),
            reorder=0.3,
            reorder_ms=200,
            loss=rng.choice((0.0, 0.5)),
        )
        cluster.add_rule(rule)
        cluster.scheduler.after(duration_ms, partial(cluster.remove_rule, rule))
