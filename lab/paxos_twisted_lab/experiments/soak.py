"""The soak: the life of a cluster in an hour. Whatever happens to machines, disks and versions in years happens here in
random order, under load, and after every few rounds comes the proof of innocence."""

from collections.abc import Sequence
from itertools import count
from typing import Final

from paxos_twisted_lab.backend import ClusterError
from paxos_twisted_lab.experiment import Play
from paxos_twisted_lab.faults import Fault, harm
from paxos_twisted_lab.local.backend import Processes
from paxos_twisted_lab.local.overlapping_faults import Mishaps

CONFIG: Final = "snapshot_every: 1000\n"
"""Often, so that snapshots, truncation and state transfer are under fire too."""

BACKUP_CHANCE: Final = 1 / 8
"""After a fault: that a backup is taken and restored."""


async def soak(
    play: Play,
    rounds: int | None = 100,
    seconds: float | None = None,
    window: int = 4,
    kinds: Sequence[str] = (),
    overlap: float = 0.0,
) -> None:
    """Harm the cluster `rounds` times, or until `seconds` are over, and prove after each `window` of them that nothing
    was lost, doubled or out of order; now and then also that a backup is good. `kinds`: only these faults. `overlap`:
    the share of changes, upgrades and backups into which a second fault falls, with processes of this machine."""
    for kind in kinds:
        if why := play.world.cannot(Fault(harm(play.world.config.shared.engine, kind).kind, ())):
            raise ClusterError(f"{kind}: {why}")
    mishaps = Mishaps(overlap, int(play.run.facts["seed"]))
    if isinstance(play.world, Processes):
        play.world.mishaps = mishaps
    # Few accounts, so that clients get into each other's way.
    await play.begin(clients=6, keys=24, outstanding=3, think_s=0.006)
    for number in count(1):
        await play.mend(await play.strike(play.rng.choice(kinds) if kinds else play.draw()))
        if play.rng.random() < BACKUP_CHANCE:
            await play.restore()
        play.note(mishaps.checks())
        is_over = number == rounds or (seconds is not None and play.seconds >= seconds)
        if is_over or number % window == 0:
            await play.prove(forget=not is_over)
        if is_over:
            break
