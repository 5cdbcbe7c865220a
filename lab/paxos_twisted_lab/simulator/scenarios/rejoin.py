"""A node comes back from far behind while clients go on writing: scenario 79, for every engine."""

from collections import deque
from functools import partial
from typing import Any

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.readiness import READY_LAG_MS
from paxos_twisted.consensus.state_transfer import SnapshotData
from paxos_twisted_lab.simulator.adapters import SUBJECTS
from paxos_twisted_lab.simulator.applications import Habits
from paxos_twisted_lab.simulator.cluster import Cluster
from paxos_twisted_lab.simulator.reduced_limits import small
from paxos_twisted_lab.simulator.scenario import Stage, scenario

KEPT = 3000

SCARCE = small(
    slots_kept=0,
    piece_bytes=20,
    truncate_rows=4,
    run_bytes=200,
    window_bytes=600,
    catch_up_bytes=300,
    ahead_bytes=1000,
    log_kept_bytes=KEPT,
)
"""As if a few hundred commands filled all room that a log may take."""

WRITERS = Habits(requests=100_000, think_ms=5, accounts=40, outstanding=8)

PIECE_MS = 200
"""Pieces of snapshots are so late: the line to the laggard is slow."""


LOOKS = (READY_LAG_MS + 300) // 10
"""What was decided so many looks ago, 10 ms apart, a ready node has: it may learn a little late how far others are."""


def _go_away(stage: Stage) -> tuple[Cluster, NodeId]:
    """A node is away until what it lacks is truncated, and the line to it is slow."""
    cluster = stage.make(3, snapshot_every=30)
    cluster.add_clients(4, WRITERS)
    stage.progress(cluster, 50)
    away = cluster.followers()[0]
    cluster.kill(away)
    stage.progress(cluster, 400, 30_000)

    def is_late(src: NodeId, dst: NodeId, message: Any) -> int | None:
        return PIECE_MS if isinstance(message, SnapshotData) else 0

    cluster.network.filter = is_late
    _watch(stage, cluster, deque([0] * LOOKS, LOOKS))
    return cluster, away


def _arrives(stage: Stage) -> None:
    """A node comes back. It must arrive, however slow its line, however much clients write, and nobody may keep more
    than a bounded part of the log in memory meanwhile."""
    cluster, away = _go_away(stage)
    cluster.isolate(away)
    cluster.restart(away)
    cluster.run(2000)
    cluster.rejoin(away)
    goal = len(cluster.model.results)
    before = cluster.answered()
    took = cluster.run_until(
        lambda: not cluster.engine(away).lack and cluster.adu(away) >= goal, 10_000, f"node {away} arrives"
    )
    stage.check(cluster.invariants.view(away).installs > 0, "it got a snapshot")
    stage.tell(f"node {away} is there after {took} ms; meanwhile {cluster.answered() - before} requests were answered")
    cluster.finish()


def _watch(stage: Stage, cluster: Cluster, decided: deque[int]) -> None:
    """Look at what the engines keep and say, every 10 ms. `decided`: how much was, the last times."""
    decided.append(len(cluster.model.results))
    for node in cluster.ids:
        engine = cluster.nodes[node].engine
        if engine is not None:
            ahead, kept = cluster.subject.kept_bytes(engine)
            stage.check(ahead <= 2 * KEPT, f"node {node} keeps {ahead} bytes above what it can apply")
            stage.check(kept <= 6 * KEPT, f"node {node} keeps {kept} bytes of its log")
            is_there = cluster.adu(node) + 1 >= decided[0]
            stage.check(is_there or bool(engine.lack), f"node {node} is not ready while it lacks so much")
    cluster.scheduler.after(10, partial(_watch, stage, cluster, decided))


def _is_needed(stage: Stage) -> None:
    """A node comes back, and another one dies before it is there: the others cannot go on without it."""
    cluster, away = _go_away(stage)
    cluster.restart(away)
    cluster.run(stage.rng.randrange(20, 600))
    cluster.kill(stage.rng.choice([node for node in cluster.followers() if node != away]))
    stage.progress(cluster, 200, 30_000)
    cluster.finish()


for name in SUBJECTS:
    scenario(79, f"{name}-arrives", "LIV, MEM", SCARCE, engine=name)(_arrives)
    scenario(79, f"{name}-is-needed", "LIV, MEM", SCARCE, engine=name)(_is_needed)
