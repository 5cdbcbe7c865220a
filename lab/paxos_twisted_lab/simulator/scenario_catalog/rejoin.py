"""Scenarios in which a node rejoins from far behind under write load, for every engine."""

from collections import deque
from functools import partial
from typing import Any

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.base.readiness import READY_LAG_MS
from paxos_twisted.replica.catch_up.state_transfer import SnapshotData
from paxos_twisted_lab.simulator.adapters import ADAPTERS
from paxos_twisted_lab.simulator.scenario import Harness, scenario
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.setup.reduced_limits import make_reduced_limits
from paxos_twisted_lab.simulator.world.cluster import SimCluster

RETAINED_LOG_BYTES = 3000

TIGHT_LIMITS = make_reduced_limits(
    log_retention_slots=0,
    chunk_bytes=20,
    truncate_rows=4,
    run_bytes=200,
    window_bytes=600,
    catch_up_bytes=300,
    unapplied_bytes=1000,
    log_retention_bytes=RETAINED_LOG_BYTES,
)
"""Limits at which a few hundred commands fill the retained log."""

WRITERS = WorkloadProfile(requests=100_000, think_ms=5, accounts=40, outstanding=8)

CHUNK_DELAY_MS = 200
"""The delay of each snapshot chunk, which simulates a slow link to the lagging node."""


LAG_SAMPLES = (READY_LAG_MS + 300) // 10
"""The number of 10 ms samples by which a ready node may lag, allowing for delayed progress reports."""


def _create_lagging_node(harness: Harness) -> tuple[SimCluster, NodeId]:
    """Keep a node down until the slots that it missed are compacted, and slow down snapshot transfers."""
    cluster = harness.start_cluster(3, snapshot_interval_slots=30)
    cluster.add_clients(4, WRITERS)
    harness.wait_for_replies(cluster, 50)
    lagging = cluster.followers()[0]
    cluster.kill(lagging)
    harness.wait_for_replies(cluster, 400, 30_000)

    def delay_chunks(src: NodeId, dst: NodeId, message: Any) -> int | None:
        return CHUNK_DELAY_MS if isinstance(message, SnapshotData) else 0

    cluster.network.filter = delay_chunks
    _monitor(harness, cluster, deque([0] * LAG_SAMPLES, LAG_SAMPLES))
    return cluster, lagging


def _catch_up_under_load(harness: Harness) -> None:
    """Restart a lagging node. It must catch up despite the slow link and the load, while memory stays bounded."""
    cluster, lagging = _create_lagging_node(harness)
    cluster.isolate(lagging)
    cluster.restart(lagging)
    cluster.run(2000)
    cluster.rejoin(lagging)
    target_slot = len(cluster.model.results)
    before = cluster.count_replies()
    elapsed_ms = cluster.run_until(
        lambda: not cluster.engine(lagging).not_ready_reason and cluster.adu(lagging) >= target_slot,
        10_000,
        f"node {lagging} catches up",
    )
    harness.check(cluster.invariants.view(lagging).installs > 0, "the node installs a snapshot")
    harness.add_note(
        f"node {lagging} caught up in {elapsed_ms} ms, during which {cluster.count_replies() - before} "
        "requests succeeded"
    )
    cluster.finish()


def _monitor(harness: Harness, cluster: SimCluster, decided: deque[int]) -> None:
    """Check every engine's memory use and readiness each 10 ms. `decided` contains the recent log lengths."""
    decided.append(len(cluster.model.results))
    for node in cluster.ids:
        engine = cluster.nodes[node].engine
        if engine is not None:
            buffered_bytes, retained_bytes = cluster.adapter.retained_bytes(engine)
            harness.check(
                buffered_bytes <= 2 * RETAINED_LOG_BYTES,
                f"node {node} bounds its out-of-order buffer (found {buffered_bytes} bytes)",
            )
            harness.check(
                retained_bytes <= 6 * RETAINED_LOG_BYTES,
                f"node {node} bounds its retained log (found {retained_bytes} bytes)",
            )
            is_caught_up = cluster.adu(node) + 1 >= decided[0]
            harness.check(is_caught_up or bool(engine.not_ready_reason), f"node {node} is not ready while it lags")
    cluster.scheduler.after(10, partial(_monitor, harness, cluster, decided))


def _catch_up_for_quorum(harness: Harness) -> None:
    """Kill another node while a lagging node catches up, so that the quorum depends on the lagging node."""
    cluster, lagging = _create_lagging_node(harness)
    cluster.restart(lagging)
    cluster.run(harness.rng.randrange(20, 600))
    cluster.kill(harness.rng.choice([node for node in cluster.followers() if node != lagging]))
    harness.wait_for_replies(cluster, 200, 30_000)
    cluster.finish()


for name in ADAPTERS:
    scenario(f"{name}-catch-up", "liveness, bounded-memory", TIGHT_LIMITS, engine=name)(_catch_up_under_load)
    scenario(f"{name}-catch-up-for-quorum", "liveness, bounded-memory", TIGHT_LIMITS, engine=name)(_catch_up_for_quorum)
