"""The switch to the next epoch on a node that has applied a reconfiguration.

A single atomic write changes the data directory::

    snapshot + log of the epoch   ──>   snapshot + commands up to the reconfiguration + empty log

The state stays in memory, and the next snapshot is taken while clients are served. A learner has no snapshot yet, so it
stages the chunks beforehand and commits them with this write.
"""

from collections.abc import Sequence

import msgspec

from paxos_twisted.common.types import NO_NODE, NodeId, Slot
from paxos_twisted.consensus.engine import DecidedRun, LinkState
from paxos_twisted.consensus.node_metadata import Standing, first_majority
from paxos_twisted.consensus.records import Bridge, SnapshotTaken
from paxos_twisted.replica.driver import Driver

CALM_MS = 250
"""Delay before an epoch's first snapshot, so that its writes do not hold up the first votes."""


def cross(driver: Driver, standing: Standing, formats: tuple[int, int] | None = None) -> Standing | None:
    """Submit the epoch transition record as the driver's final write.

    Args:
        driver: A driver that has applied the reconfiguration and receives no further input.
        metadata: The node metadata for the next epoch.
        formats: The cluster format versions before and after the transition.

    Returns:
        The metadata as written. None if the stored snapshot and the log tail cannot reproduce the state, in which case
        the caller must write a full snapshot.
    """
    base, begins = driver.snapshots.base, driver.state.applied
    if base is None or base >= begins:
        return None
    if (runs := driver.tail.since(base)) is None:
        return None
    return _write(driver, base, runs, msgspec.structs.replace(standing, begins=begins), formats)


def cross_as_learner(
    driver: Driver,
    taken: SnapshotTaken,
    runs: Sequence[DecidedRun],
    standing: Standing,
    formats: tuple[int, int],
) -> Standing:
    """Commit a learner's staged snapshot together with the epoch transition record.

    `metadata` must give the epoch's starting slot. Until this write is durable, a restart finds an empty data
    directory, so the staged state can never bootstrap a cluster.
    """
    driver.writes.add(taken)
    return _write(driver, taken.slot, runs, standing, formats)


def _write(
    driver: Driver, base: Slot, runs: Sequence[DecidedRun], standing: Standing, formats: tuple[int, int] | None
) -> Standing:
    standing = msgspec.structs.replace(standing, place=standing.place or driver.participation.place)
    driver.writes.add(Bridge(base, tuple((run.slot, run.count, run.body) for run in runs), standing, formats))
    driver.writes.submit((), 0)
    return standing


def arrive(driver: Driver, before: Standing, leader: NodeId, now_ms: int) -> None:
    """Start the first driver of an epoch, waiting only for the members of its initial quorum.

    `leader` is the node named by the reconfiguration if this process applied it, and otherwise `NO_NODE`.
    """
    driver.snapshots.put_off(now_ms + CALM_MS)
    participation = driver.participation
    if not participation.takes_part:
        return
    if (driver.node, participation.identity) in before.founders:
        first = first_majority(before.founders, participation.standing.seats)
        for node, _ in participation.standing.founders:
            if node not in first:
                driver.engine.on_link(node, LinkState.REFUSED)
    if leader != NO_NODE:
        driver.engine.begin_under(leader)
    driver.on_tick(now_ms)
