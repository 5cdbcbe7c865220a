"""The failover scenarios that `ansible/failover_test.yml` runs against deployed hosts."""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from paxos_twisted_lab.backend import Cannot
from paxos_twisted_lab.checkers import answered_all, explained, led_as_expected, took_one_slot
from paxos_twisted_lab.experiment import Play
from paxos_twisted_lab.machines.backend import Machines

AT: Final = 400
"""Number of replies after which a fault is injected. Using a count makes this independent of host speed."""

REQUESTS: Final = 500
"""Number of requests per client in the bank assignment's benchmarks."""

SILENCE: Final = -1
"""Sentinel outage limit that stands for the failure detector timeout plus `FAILOVER_MARGIN_MS`."""

FOUND_MS: Final = 300
"""Time allowed for the election and client reconnection after a failure is detected."""

ANY: Final = 99

WORDS: Final = {
    "epaxos": {"leader": "serving replica", "follower": "replica"},
    "primary-backup": {"leader": "primary", "follower": "backup"},
}
"""Engine-specific terms for leaders and followers."""


class Situation(NamedTuple):
    """A failover scenario and its expected outcome."""

    title: str
    harm: str = ""
    """Name of the fault in the catalog, or "" for a run without faults."""
    changes: tuple[int, int] = (0, 0)
    """Minimum and maximum number of leader changes."""
    wait_ms: int | None = None
    """Maximum client outage, `DETECTOR_BOUND`, or None for no limit.

    An inbound partition has no limit: the leader keeps sending heartbeats, so clients depend on their own timeouts.
    """
    hold_s: float = 3.0
    """Time for which the fault stays active after the clients have recovered."""
    times: int = 1
    at: int = AT
    load: Mapping[str, Any] = {"clients": 4, "think_s": 0.013}


ONE: Final = {"clients": 1, "requests": REQUESTS}

SITUATIONS: Final[Mapping[str, Situation]] = {
    "one-client": Situation("One client, 500 commands, nothing breaks", load=ONE),
    "three-clients": Situation("Clients on three machines, 500 commands each", load={"clients": 1, "requests": 0}),
    "lossy-clients": Situation(
        "Clients lose one message in fifty, and repeat what was not answered",
        load={"clients": 16, "requests": 60, "loss": 0.02},
    ),
    "leader-killed": Situation("The leader's process is killed", "kill leader", (1, 1), 150),
    "leader-killed-lab": Situation(
        "One client, 500 commands one after the other; the leader's process is killed at the 250th",
        *("kill leader", (1, 1), 150),
        at=250,
        load=ONE,
    ),
    "follower-killed": Situation("A follower's process is killed", "kill follower"),
    "leader-frozen": Situation("The leader's process freezes, and goes on later", "freeze leader", (1, 1), SILENCE),
    "leader-cut-off": Situation("The leader is cut off, both ways", "cut off leader", (1, 1), SILENCE),
    "leader-deaf": Situation("The leader hears nobody, but others could hear it", "deaf leader", (1, 1)),
    "leader-mute": Situation("Nobody hears the leader, but it hears the others", "mute leader", (1, 1), SILENCE),
    "follower-cut-off": Situation("A follower is cut off, both ways", "cut off follower"),
    "packet-loss": Situation("One packet in twenty is lost, everywhere", "lose packets", (0, 1)),
    "slow-links": Situation("Every message between nodes takes 20 to 30 ms", "slow links"),
    "disk-full": Situation("The leader's disk is full", "fill disk", (1, 1)),
    "all-killed": Situation("All processes are killed at the same time", "kill all", (0, ANY)),
    "leaders-killed-in-a-row": Situation(
        "One leader after the other is killed, as many as the cluster survives", "kill leader", (2, 2), times=2
    ),
    "power-cut": Situation("The leader's machine loses its power", "cut power", (1, 1), SILENCE),
}
"""The scenarios by name, in execution order. Power loss comes last because it breaks Ansible's SSH connections."""


def titled(one: Situation, engine: str) -> str:
    """Return the scenario's title in the engine's terminology."""
    title = one.title
    for word, other in WORDS.get(engine, {}).items():
        title = title.replace(word, other)
    return title


async def crash_test(play: Play, one: Situation) -> None:
    """Run a scenario: apply load, inject and heal its faults, and check the results."""
    config = play.world.config
    load = await play.begin(**one.load)
    strikes = []
    for number in range(one.times if one.harm else 0):
        at = one.at * (number + 1)
        await play.until(lambda at=at: load.answered >= at)  # type: ignore[misc]
        strikes.append(await play.strike(one.harm, until_served=True))
    if strikes:
        await play.pause(one.hold_s)
    for strike in strikes:
        await play.mend(strike)
    if load.requests == 0:
        await _load_of_others(play)
    if load.requests is not None:
        await play.until(lambda: load.is_done)
    if not one.harm and not one.load.get("loss"):
        play.note([took_one_slot(play.before, await play.quiet(), load.answered - load.reads)])
    await play.prove()
    await load.rest()
    if not play.is_leaderless:
        least, most = one.changes
        struck = {node for strike in strikes for node in strike.blow.fault.nodes}
        # With monarchical election, the node with the highest ID reclaims leadership when it returns.
        most += config.profile == "lab"
        play.note([led_as_expected(play.before, await play.quiet(), struck, least, most)])
    if one.wait_ms is not None:
        silence_ms = config.settings.delay_ms + FOUND_MS
        play.expect(worst_ms=silence_ms if one.wait_ms == SILENCE else one.wait_ms)
    play.note(explained(play.finish().scenarios[0]))


async def _load_of_others(play: Play) -> None:
    """Run a client on each host and merge the histories. The local client performs only the final reads."""
    if not isinstance(play.world, Machines):
        raise Cannot("all clients of this world are on one machine")
    load = play.load
    load.join(*await play.world.guests(REQUESTS, play.rng.getrandbits(16)))
    play.note([answered_all(load.answered, len(load.guests) * REQUESTS, load.refused, load.unknown)])
