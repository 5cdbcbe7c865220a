"""The soak test: random host, disk and upgrade faults under load, with periodic correctness checks."""

from collections.abc import Sequence
from itertools import count
from typing import Final

from paxos_twisted_lab.backend import ClusterError
from paxos_twisted_lab.experiment import Play
from paxos_twisted_lab.faults import Fault, harm
from paxos_twisted_lab.local.backend import Processes
from paxos_twisted_lab.local.overlapping_faults import Mishaps

CONFIG: Final = "snapshot_every: 1000\n"
"""Configuration with frequent snapshots, so that faults also exercise compaction and state transfer."""

BACKUP_CHANCE: Final = 1 / 8
"""Probability of verifying a backup after each fault."""


async def soak(
    play: Play,
    rounds: int | None = 100,
    seconds: float | None = None,
    window: int = 4,
    kinds: Sequence[str] = (),
    overlap: float = 0.0,
) -> None:
    """Inject and heal random faults until the round limit or the time limit is reached.

    Args:
        experiment: The experiment to drive.
        rounds: The maximum number of faults, or None for no limit.
        seconds: The time limit, or None for no limit.
        window: The number of faults between correctness checks.
        fault_names: The faults to choose from. If empty, choose from the catalog by weight.
        overlap: The fraction of membership changes, upgrades and backups that overlap with another fault. Only the
            local backend supports this.
    """
    for kind in kinds:
        if why := play.world.cannot(Fault(harm(play.world.config.shared.engine, kind).kind, ())):
            raise ClusterError(f"{kind}: {why}")
    mishaps = Mishaps(overlap, int(play.run.facts["seed"]))
    if isinstance(play.world, Processes):
        play.world.mishaps = mishaps
    # Use few keys to create contention.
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
