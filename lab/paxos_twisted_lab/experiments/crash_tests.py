"""The crash tests: one bad situation after the other, each under load, mended and judged. `ansible/failover_test.yml`
plays them on machines."""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from paxos_twisted_lab.backend import Cannot
from paxos_twisted_lab.checkers import answered_all, explained, led_as_expected, took_one_slot
from paxos_twisted_lab.experiment import Play
from paxos_twisted_lab.machines.backend import Machines

AT: Final = 400
"""A fault comes when so many commands have been answered, not at a time: they may be fast."""

REQUESTS: Final = 500
"""Of each client in the benchmarks of the bank's text."""

SILENCE: Final = -1
"""Clients may wait until the others suspect the leader."""

FOUND_MS: Final = 300
"""And so much longer, until they have found the next one."""

ANY: Final = 99

WORDS: Final = {
    "epaxos": {"leader": "serving replica", "follower": "replica"},
    "primary-backup": {"leader": "primary", "follower": "backup"},
}
"""What leaders and followers are called elsewhere."""


class Situation(NamedTuple):
    """What happens, and what is promised."""

    title: str
    harm: str = ""
    """In the words of the catalogue; empty: nothing breaks."""
    changes: tuple[int, int] = (0, 0)
    """How often leadership may move: at least, at most."""
    wait_ms: int | None = None
    """How long clients may wait at most; SILENCE. A deaf leader has no such promise: it goes on talking while it takes
    itself for the leader, and its clients find out by their own timeouts."""
    hold_s: float = 3.0
    """It lasts so much longer than clients notice."""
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
    """The title in the words of an engine."""
    title = one.title
    for word, other in WORDS.get(engine, {}).items():
        title = title.replace(word, other)
    return title


async def crash_test(play: Play, one: Situation) -> None:
    """Load, break, mend, judge."""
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
        # There a node with the highest id takes leadership back when it returns.
        most += config.profile == "lab"
        play.note([led_as_expected(play.before, await play.quiet(), struck, least, most)])
    if one.wait_ms is not None:
        silence_ms = config.settings.delay_ms + FOUND_MS
        play.expect(worst_ms=silence_ms if one.wait_ms == SILENCE else one.wait_ms)
    play.note(explained(play.finish().scenarios[0]))


async def _load_of_others(play: Play) -> None:
    """The clients are on the machines, and only the last readings are ours."""
    if not isinstance(play.world, Machines):
        raise Cannot("all clients of this world are on one machine")
    load = play.load
    load.join(*await play.world.guests(REQUESTS, play.rng.getrandbits(16)))
    play.note([answered_all(load.answered, len(load.guests) * REQUESTS, load.refused, load.unknown)])
