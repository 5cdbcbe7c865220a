"""A rolling upgrade from the oldest supported format to the latest, which overlaps with a run's other faults.

The nemesis upgrades to a hypothetical next format. This upgrade is between two real ones, so it also covers the code
that branches on them. A node of the earlier release is this version's code, limited to the oldest format.
"""

from math import inf
from typing import Final

from paxos_twisted.common.format_version import LATEST_FORMAT, OLDEST_FORMAT
from paxos_twisted_lab.simulator.checks.invariants import InvariantError
from paxos_twisted_lab.simulator.world.cluster import SimCluster

ROLLBACK_SHARE: Final = 0.1
"""The probability that a step rolls a node back, possibly while the upgrade is being finalized."""


def install_old_release(cluster: SimCluster) -> None:
    """Give a cluster that has not started yet the data directories and the release of the oldest format."""
    cluster.model.enter_epoch(OLDEST_FORMAT, None)
    for host in cluster.nodes.values():
        assert host.disk.image is not None
        host.disk.image.format = host.version = OLDEST_FORMAT


def schedule_format_upgrade(cluster: SimCluster, duration_ms: int) -> None:
    """Upgrade the nodes one at a time, and then finalize, unless faults prevent that for `duration_ms`."""
    rng = cluster.make_rng("format upgrade")
    scheduler = cluster.scheduler
    until_ms = scheduler.now_ms + duration_ms
    step_ms = 1 + duration_ms // (2 * len(cluster.ids))

    def step() -> None:
        if scheduler.now_ms >= until_ms or cluster.model.application.format >= LATEST_FORMAT:
            return
        members = cluster.members
        outdated = [node for node in members if cluster.nodes[node].version < LATEST_FORMAT]
        if not outdated and len(cluster.get_live_nodes()) == len(members):
            cluster.operator.set_members(members, LATEST_FORMAT, rng.choice((0, 500, inf)))
        if rng.random() < ROLLBACK_SHARE:
            cluster.nodes[rng.choice(members)].change_version(OLDEST_FORMAT)
        elif outdated:
            cluster.nodes[rng.choice(outdated)].change_version(LATEST_FORMAT)
        scheduler.after(rng.randint(1, step_ms), step)

    scheduler.after(rng.randint(1, step_ms), step)


def check_formats(cluster: SimCluster) -> None:
    """Check that the members of a quiescent cluster run and store the format of the latest reconfiguration.

    Few commands depend on the format, so equal states do not show this.
    """
    expected = cluster.model.application.format
    for node in cluster.get_live_nodes():
        host = cluster.nodes[node]
        if host.state is None or host.epoch < cluster.membership.epoch:
            continue  # A reconfiguration may be decided at the very end of a run.
        if (host.state.application.format, host.disk.format_version) != (expected, expected):
            raise InvariantError(
                "state-equality",
                f"node {node} runs format {host.state.application.format} and stores format "
                f"{host.disk.format_version}, but the cluster has format {expected}",
            )
