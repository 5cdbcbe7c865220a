"""The catalogue of what is done to clusters: a kind of fault, whom it hits, how often it is drawn, what to call it."""

from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import Any, Final, NamedTuple

import msgspec

from paxos_twisted.admin.consistency_check import LEADERLESS
from paxos_twisted.common.types import NodeId

KILL: Final = "kill"
STOP: Final = "stop"
FREEZE: Final = "freeze"
CUT: Final = "cut"
PACKETS: Final = "packets"
MESSAGES: Final = "messages"
HANDOVER: Final = "handover"
LOSE: Final = "lose"
LEAVE: Final = "leave"
CLOCK: Final = "clock"
FULL: Final = "full"
VERSION: Final = "version"
UPGRADE: Final = "upgrade"
POWER: Final = "power"

LEADER: Final = "leader"
FOLLOWER: Final = "follower"
FOLLOWERS: Final = "two followers"
MAJORITY: Final = "majority"
ALL: Final = "all"

TURN_S: Final = 0.08
"""The next one may be about to take over so long after the leader's death."""


class Fault(msgspec.Struct, frozen=True):
    """Something that can be done to nodes.

    | kind | what is done | options |
    |---|---|---|
    | `kill` | the process ends at once, as in a crash | `apart_s`: time between the first node and the others |
    | `stop` | it is asked to end, as for a restart | |
    | `freeze` | it does not move, and its connections stay | |
    | `cut` | nothing reaches it, and it reaches nobody | `way`: `in` or `out`, only that |
    | `packets` | so many of a thousand packets to and from it are lost | `lost` |
    | `messages` | those that it sends are lost, delayed …: see `paxos_twisted.server.peers.faults` | `rules` |
    | `handover` | it gives its leadership to another one | |
    | `lose` | the process ends, and its disk is gone: it is replaced | |
    | `leave` | the cluster goes on without them; later they come back as new nodes | |
    | `clock`, `full` | it restarts with a wrong date, or a full disk | |
    | `version` | it restarts as the next version, or goes back from it; that is not mended | |
    | `upgrade` | one after the other they get the next version, and what is new in it begins for good | |
    | `power` | its machine is off at once | |
    """

    kind: str
    nodes: tuple[NodeId, ...]
    options: Mapping[str, Any] = {}


_WAYS: Final = {"both": "{}<->* partition", "in": "*->{} partition", "out": "{}->* partition"}


def rules_of(fault: Fault) -> Sequence[str]:
    """What becomes of the messages of nodes, as rules of `paxos_twisted.server.peers.faults`."""
    if fault.kind == CUT:
        return [_WAYS[fault.options.get("way", "both")].format(node) for node in fault.nodes]
    rules: Sequence[str] = fault.options.get("rules", ())
    return rules


class Blow(msgspec.Struct):
    """A fault that has struck. Times are those of `World.now_ns`."""

    fault: Fault
    begun_ns: int
    done_ns: int
    """It struck between these two moments."""
    mended_ns: int | None = None
    """When mending began."""


class Harm(NamedTuple):
    """A fault with its victim."""

    kind: str
    target: str
    meaning: str
    weight: int = 0
    """How often it is drawn. What waits for the detector's delay is rare, so that a round is short."""
    hold_s: tuple[float, float] | None = None
    """It lasts so long, from … to, whether clients are served meanwhile or not; None: until they are."""
    options: Mapping[str, Any] = {}


HARMS: Final[Mapping[str, Harm]] = {
    "kill leader": Harm(KILL, LEADER, "kill -9, start again", 5),
    "kill follower": Harm(KILL, FOLLOWER, "kill -9, start again", 4),
    "kill majority": Harm(KILL, MAJORITY, "kill -9 one that serves, then others", 2),
    "kill all": Harm(KILL, ALL, "kill -9, all at once", 2),
    "freeze leader": Harm(FREEZE, LEADER, "SIGSTOP until another one leads", 1),
    "freeze follower": Harm(FREEZE, FOLLOWER, "SIGSTOP for a moment", 2),
    "blink leader": Harm(FREEZE, LEADER, "SIGSTOP for 20 ms to 1 s", 2, (0.02, 1.0)),
    "restart leader": Harm(STOP, LEADER, "SIGTERM, start again", 3),
    "restart follower": Harm(STOP, FOLLOWER, "SIGTERM, start again", 3),
    "cut off leader": Harm(CUT, LEADER, "no message goes in or out for 1 to 3 s", 1, (1.0, 3.0)),
    "cut off follower": Harm(CUT, FOLLOWER, "no message goes in or out for 1 to 3 s", 1, (1.0, 3.0)),
    "lose disk": Harm(LOSE, LEADER, "kill -9, delete its data, replace it", 2),
    "change members": Harm(LEAVE, FOLLOWERS, "go on without two, then add new ones", 2, (1.0, 3.0)),
    "wrong clock": Harm(CLOCK, FOLLOWER, "restart it with a clock that is an hour ahead", 1),
    "full disk": Harm(FULL, FOLLOWER, "restart it with a full disk", 1),
    "next version": Harm(VERSION, FOLLOWER, "restart it as the next version, or go back", 2),
    "upgrade": Harm(UPGRADE, ALL, "all get the next version, for good", 1),
    # These are never drawn.
    "deaf leader": Harm(CUT, LEADER, "it hears nobody, but others hear it", options={"way": "in"}),
    "mute leader": Harm(CUT, LEADER, "nobody hears it, but it hears others", options={"way": "out"}),
    "lose packets": Harm(PACKETS, ALL, "one packet in twenty is lost", options={"lost": 50}),
    "slow links": Harm(MESSAGES, ALL, "messages take 20 to 30 ms", options={"rules": ["*->* delay=20ms jitter=10ms"]}),
    "fill disk": Harm(FULL, LEADER, "its disk has not a byte left"),
    "cut power": Harm(POWER, LEADER, "its machine is off at once"),
}

LEADERLESS_HARMS: Final[Mapping[str, Harm]] = {
    "kill replica": HARMS["kill leader"]._replace(weight=8),
    "kill majority": HARMS["kill majority"],
    "kill all": HARMS["kill all"],
    "freeze replica": HARMS["freeze leader"]._replace(weight=2, meaning="SIGSTOP until its clients are elsewhere"),
    "blink replica": HARMS["blink leader"],
    "restart replica": HARMS["restart leader"]._replace(weight=5),
    "cut off replica": HARMS["cut off leader"]._replace(weight=2),
    **{name: harm for name, harm in HARMS.items() if not name.endswith((LEADER, FOLLOWER))},
}
"""The same where no node is more than another: any one takes the leader's place."""


def harm(engine: str, name: str) -> Harm:
    """The one that is called `name`. Where nobody leads, any node is taken for the leader."""
    return {**HARMS, **harms(engine)}[name]


def harms(engine: str) -> Mapping[str, Harm]:
    """What can be done to nodes of an engine, by name."""
    return LEADERLESS_HARMS if engine in LEADERLESS else HARMS


def draw(rng: Random, engine: str, is_possible: Callable[[Fault], bool]) -> str:
    """A name from the catalogue, by weight."""
    known = {name: harm for name, harm in harms(engine).items() if is_possible(Fault(harm.kind, ()))}
    return rng.choices(list(known), [harm.weight for harm in known.values()])[0]
