"""The catalog of faults: their names, kinds, targets and selection weights."""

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
"""Approximate time from a leader crash until its successor takes over."""


class Fault(msgspec.Struct, frozen=True):
    """A fault to inject into specific nodes.

    | Kind | Effect | Options |
    |---|---|---|
    | `KILL` | The process crashes. | `stagger_s`: delay between the first node and the rest |
    | `STOP` | The process shuts down gracefully. | |
    | `PAUSE` | The process is suspended, and its connections stay open. | |
    | `PARTITION` | The node is isolated. | `direction`: `in` or `out` for a one-way partition |
    | `PACKET_LOSS` | Packets to and from the node are dropped. | `lost`: packets per thousand |
    | `MESSAGE_FAULT` | Peer messages are dropped or delayed. | `rules`: see `paxos_twisted.server.peers.faults` |
    | `LEADER_TRANSFER` | The node transfers leadership. | |
    | `DISK_LOSS` | The node crashes, loses its data and is replaced. | |
    | `REMOVE_MEMBERS` | The nodes are removed, and later rejoin as new members. | |
    | `CLOCK_SKEW`, `DISK_FULL` | The node runs with a skewed wall clock or a full disk. | |
    | `VERSION_CHANGE` | The node is upgraded or rolled back. Healing does not undo this. | |
    | `UPGRADE` | The nodes are upgraded one at a time, and the upgrade is finalized. | |
    | `POWER_LOSS` | The host loses power. | |
    """

    kind: str
    nodes: tuple[NodeId, ...]
    options: Mapping[str, Any] = {}


_WAYS: Final = {"both": "{}<->* partition", "in": "*->{} partition", "out": "{}->* partition"}


def rules_of(fault: Fault) -> Sequence[str]:
    """Translate a fault into message fault rules for `paxos_twisted.server.peers.faults`."""
    if fault.kind == CUT:
        return [_WAYS[fault.options.get("way", "both")].format(node) for node in fault.nodes]
    rules: Sequence[str] = fault.options.get("rules", ())
    return rules


class Blow(msgspec.Struct):
    """A fault that has been injected. Timestamps come from `Backend.now_ns`."""

    fault: Fault
    begun_ns: int
    done_ns: int
    """Time at which the injection finished. The fault took effect between `start_ns` and this time."""
    mended_ns: int | None = None
    """Time at which healing started, or None if the fault is still active."""


class Harm(NamedTuple):
    """A catalog entry: a kind of fault and the role of the nodes that it targets."""

    kind: str
    target: str
    meaning: str
    weight: int = 0
    """Relative weight for random selection. Faults that wait for the failure detector are slow, so they are rare."""
    hold_s: tuple[float, float] | None = None
    """Minimum and maximum duration, or None to keep the fault until clients are served again."""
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
"""The catalog for leaderless engines, in which a random replica stands in for the leader."""


def harm(engine: str, name: str) -> Harm:
    """Look up a fault by name. Leader-based names are also valid for leaderless engines."""
    return {**HARMS, **harms(engine)}[name]


def harms(engine: str) -> Mapping[str, Harm]:
    """Return the fault catalog for an engine."""
    return LEADERLESS_HARMS if engine in LEADERLESS else HARMS


def draw(rng: Random, engine: str, is_possible: Callable[[Fault], bool]) -> str:
    """Return the name of a supported fault, chosen at random by weight."""
    known = {name: harm for name, harm in harms(engine).items() if is_possible(Fault(harm.kind, ()))}
    return rng.choices(list(known), [harm.weight for harm in known.values()])[0]
