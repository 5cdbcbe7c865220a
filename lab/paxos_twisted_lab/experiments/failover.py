"""How long clients wait when something happens to a node: the same fault again and again, under load."""

from typing import Final

from paxos_twisted_lab.experiment import Play

KINDS: Final = {
    "kill": "kill leader",
    "freeze": "freeze leader",
    "stop": "restart leader",
    "restart": "restart follower",
    "kill-follower": "kill follower",
}
"""Names on the command line, and the faults that they mean."""

PAUSE_S: Final = (0.2, 0.4)
"""Between two faults: long enough for the clients to be in full swing, never the same phase of a heartbeat."""


async def failover(play: Play, kind: str = "kill", times: int = 20, clients: int = 3) -> None:
    """Measure, and compare with what we promise."""
    name = KINDS[kind]
    if play.is_leaderless:  # the victim is any replica, and its clients have to move on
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
