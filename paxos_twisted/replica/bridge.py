"""From one epoch to the next, for a node that has applied the seal. [docs/engines.md, "How members change"]

    on the disk    snapshot, log of the epoch   ── one write ──>   snapshot, commands up to the seal, empty log

The state stays in memory, and the next snapshot is taken while clients are served.
"""

import msgspec

from paxos_twisted.core.engine import LinkState
from paxos_twisted.core.records import Bridge
from paxos_twisted.core.standing import Standing
from paxos_twisted.replica.driver import Driver


def cross(driver: Driver, standing: Standing) -> Standing | None:
    """Write a bridge as the last write of a driver that gets no inputs any more, and whose state has passed the seal.

    Returns:
        What the disk says once that is durable. None: there is no bridge, and the whole state has to be written.
    """
    base, begins = driver.snapshots.base, driver.state.applied
    if base is None or base >= begins or (runs := driver.tail.since(base)) is None:
        return None
    standing = msgspec.structs.replace(standing, begins=begins, place=standing.place or driver.participation.place)
    driver.writes.add(Bridge(base, tuple((run.slot, run.count, run.body) for run in runs), standing))
    driver.writes.submit((), 0)
    return standing


def arrive(driver: Driver, before: Standing, now_ms: int) -> None:
    """Let the first driver of an epoch begin at once. Nobody waits for new members: they have the state to write."""
    driver.on_tick(now_ms)
    participation = driver.participation
    if participation.takes_part and (driver.node, participation.identity) in before.founders:
        for node, identity in participation.standing.founders:
            if (node, identity) not in before.founders:
                driver.engine.on_link(node, LinkState.REFUSED)
