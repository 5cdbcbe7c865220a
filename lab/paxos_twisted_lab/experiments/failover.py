"""The failover experiment, which repeats one fault under load and measures the client outages."""

from typing import Final

from paxos_twisted_lab.experiment import Play

KINDS: Final = {
    "kill": "kill leader",
    "freeze": "freeze leader",
    "stop": "restart leader",
    "restart": "restart follower",
    "kill-follower": "kill follower",
}
"""Catalog fault names by the value of the `--fault` option."""

PAUSE_S: Final = (0.2, 0.4)
"""Range of the delay between faults. It lets the clients recover and randomizes the heartbeat phase."""


async def failover(play: Play, kind: str = "kill", times: int = 20, clients: int = 3) -> None:
    """Inject and heal a fault `runs` times, and check the outages against their limits."""
    name = KINDS[kind]
    if play.is_leaderless:  # Target a random replica, whose clients must fail over.
        name = name.replace("leader", "replica").replace("follower", "replica")
    await play.begin(clients=clients)
    for _ in range(times):
        await play.pause(play.rng.uniform(*PAUSE_S))
        await play.mend(await play.strike(name))
    await play.prove()
    if kind in ("kill", "stop"):
        play.expect(median_ms=100, worst_ms=300, changes=times)
    elif kind == "freeze":
        play.expect(worst_ms=3 * play.world.config.settings.delay_ms, changes=times)
    else:
        play.expect(changes=0)
