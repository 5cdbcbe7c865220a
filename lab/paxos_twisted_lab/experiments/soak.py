"""The soak test: random host, disk and upgrade faults under load, with periodic correctness checks."""

from collections.abc import Sequence
from itertools import count
from typing import Final

from paxos_twisted_lab.experiments.scripting import Experiment
from paxos_twisted_lab.harness.backend import ClusterError
from paxos_twisted_lab.harness.faults import Fault, get_fault_spec
from paxos_twisted_lab.local.backend import LocalBackend
from paxos_twisted_lab.local.overlapping_faults import OverlapScheduler

CONFIG: Final = "snapshot_interval_slots: 1000\n"
"""Configuration with frequent snapshots, so that faults also exercise compaction and state transfer."""

BACKUP_PROBABILITY: Final = 1 / 8
"""Probability of verifying a backup after each fault."""


async def soak(
    experiment: Experiment,
    rounds: int | None = 100,
    seconds: float | None = None,
    window: int = 4,
    fault_names: Sequence[str] = (),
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
    for name in fault_names:
        if reason := experiment.backend.unsupported_reason(
            Fault(get_fault_spec(experiment.backend.config.shared.engine, name).kind, ())
        ):
            raise ClusterError(f"{name}: {reason}")
    scheduler = OverlapScheduler(overlap, int(experiment.report.environment["seed"]))
    if isinstance(experiment.backend, LocalBackend):
        experiment.backend.overlap_scheduler = scheduler
    # Use few keys to create contention.
    await experiment.start(clients=6, keys=24, outstanding=3, think_s=0.006)
    for round_number in count(1):
        name = experiment.rng.choice(fault_names) if fault_names else experiment.choose_fault()
        try:
            await experiment.heal(await experiment.inject(name))
            if experiment.rng.random() < BACKUP_PROBABILITY:
                await experiment.verify_backup()
        finally:
            experiment.add_checks(scheduler.checks())
        is_last = round_number == rounds or (seconds is not None and experiment.elapsed_s >= seconds)
        if is_last or round_number % window == 0:
            await experiment.verify(discard=not is_last)
        if is_last:
            break
