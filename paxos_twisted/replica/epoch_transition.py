"""From one epoch to the next, for a node that has applied the seal. [docs/engines.md, "How members change"]

    on the disk    snapshot, log of the epoch   ── one write ──>   snapshot, commands up to the seal, empty log

The state stays in memory, and the next snapshot is taken while clients are served. A learner has no snapshot:
it writes the pieces of one beforehand, and they count only from this write on.
"""

from collections.abc import Sequence

import msgspec

from paxos_twisted.common.types import NO_NODE, NodeId, Slot
from paxos_twisted.consensus.engine import DecidedRun, LinkState
from paxos_twisted.consensus.node_metadata import Standing, first_majority
from paxos_twisted.consensus.records import Bridge, SnapshotTaken
from paxos_twisted.replica.driver import Driver

CALM_MS = 250
"""The first snapshot of an epoch waits so long: clients wait for the first votes, and these for all writes before."""


def cross(driver: Driver, standing: Standing, formats: tuple[int, int] | None = None) -> Standing | None:
    """Write a bridge as the last write of a driver that gets no inputs any more, and whose state has passed the seal.
    `formats`: before and behind the seal.

    Returns:
        What the disk says once that is durable. None: there is no bridge, and the whole state has to be written.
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
    """The same for a driver that has written the pieces of `taken`, and has no other snapshot. `standing` says where
    the epoch begins. Until this write a restart finds an empty data directory: so the state can found no cluster."""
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
    """Let the first driver of an epoch begin at once. Only the `first_majority` is waited for.
    `leader`: whom the seal names, if this process has applied it; else NO_NODE."""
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
