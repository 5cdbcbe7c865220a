"""Wrong wall clocks for the swarm. They are never healed, because the cluster must tolerate them indefinitely."""

from collections.abc import Sequence
from functools import partial
from random import Random
from typing import NamedTuple

from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.simulator.world.cluster import SimCluster

DAY_MS = 24 * 3600 * 1000

SKEWS_MS = (60_000, -60_000, DAY_MS, -DAY_MS, 365 * DAY_MS, -50 * 365 * DAY_MS)
"""The errors of a wrong clock. Each is large enough to violate `timestamp-accuracy`."""


class ClockStep(NamedTuple):
    """A change of one host's wall clock."""

    at_ms: int
    """The virtual time of the change. At 0, it precedes the node's first start."""
    node: NodeId
    skew_ms: int
    """The new offset from the true time."""


def generate_clock_steps(rng: Random, nodes: int, duration_ms: int) -> tuple[ClockStep, ...]:
    """Choose the wrong clocks of a run. Two runs in three have some.

    They are a minority of every membership that the nemesis can request, which may omit two nodes of a cluster that
    has more than three. They begin with the same error, so that they confirm each other.
    """
    if not rng.randrange(3):
        return ()
    fewest_members = nodes - 2 if nodes > 3 else nodes
    initial_skew_ms = rng.choice(SKEWS_MS)
    steps = []
    for node in map(NodeId, rng.sample(range(1, nodes + 1), (fewest_members - 1) // 2)):
        steps.append(ClockStep(rng.choice((0, 0, rng.randrange(duration_ms))), node, initial_skew_ms))
        if rng.random() < 0.3:
            steps.append(ClockStep(rng.randrange(duration_ms), node, rng.choice((0, *SKEWS_MS))))
    return tuple(steps)


def schedule_clock_steps(cluster: SimCluster, steps: Sequence[ClockStep]) -> None:
    """Schedule the steps. Call this before the cluster starts."""
    for step in steps:
        cluster.scheduler.after(step.at_ms, partial(cluster.set_clock_skew, step.node, step.skew_ms))
