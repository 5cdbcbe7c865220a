"""The failover experiment, which repeats one fault under load and measures the client outages.

The scenarios of `ansible/failover_test.yml` are in `crash_tests`.
"""

from typing import Final

from paxos_twisted_lab.experiments.scripting import Experiment

FAILOVER_FAULTS: Final = {
    "kill": "kill-leader",
    "pause": "pause-leader",
    "stop": "restart-leader",
    "restart": "restart-follower",
    "kill-follower": "kill-follower",
}
"""Catalog fault names by the value of the `--fault` option."""

FAULT_INTERVAL_S: Final = (0.2, 0.4)
"""Range of the delay between faults. It lets the clients recover and randomizes the heartbeat phase."""


async def failover(experiment: Experiment, fault: str = "kill", runs: int = 20, clients: int = 3) -> None:
    """Inject and heal a fault `runs` times, and check the outages against their limits."""
    name = FAILOVER_FAULTS[fault]
    if experiment.is_leaderless:  # Target a random replica, whose clients must fail over.
        name = name.replace("leader", "replica").replace("follower", "replica")
    await experiment.start(clients=clients)
    for _ in range(runs):
        await experiment.sleep(experiment.rng.uniform(*FAULT_INTERVAL_S))
        await experiment.heal(await experiment.inject(name))
    await experiment.record_load()
    await experiment.verify()
    if fault in ("kill", "stop"):
        experiment.expect(median_ms=100, worst_ms=300, changes=runs)
    elif fault == "pause":
        experiment.expect(worst_ms=3 * experiment.backend.config.settings.delay_ms, changes=runs)
    else:
        experiment.expect(changes=0)
