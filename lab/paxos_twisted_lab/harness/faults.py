"""The catalog of faults: their names, kinds, targets and selection weights."""

from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import Any, Final, NamedTuple

import msgspec

from paxos_twisted.admin.consistency_check import LEADERLESS_ENGINES
from paxos_twisted.common.types import NodeId

KILL: Final = "kill"
STOP: Final = "stop"
PAUSE: Final = "pause"
PARTITION: Final = "partition"
PACKET_LOSS: Final = "packet-loss"
BANDWIDTH_LIMIT: Final = "bandwidth-limit"
MESSAGE_FAULT: Final = "messages"
LEADER_TRANSFER: Final = "leader-transfer"
DISK_LOSS: Final = "disk-loss"
REMOVE_MEMBERS: Final = "remove-members"
CLOCK_SKEW: Final = "clock-skew"
DISK_FULL: Final = "disk-full"
VERSION_CHANGE: Final = "version-change"
UPGRADE: Final = "upgrade"
POWER_LOSS: Final = "power-loss"

UNRESPONSIVE_FAULTS: Final = (KILL, STOP, PAUSE, POWER_LOSS)
"""Fault kinds that leave a node unable to respond."""

LEADER: Final = "leader"
FOLLOWER: Final = "follower"
TWO_FOLLOWERS: Final = "two followers"
MAJORITY: Final = "majority"
ALL: Final = "all"

TAKEOVER_WINDOW_S: Final = 0.08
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
    | `BANDWIDTH_LIMIT` | Packets above a rate are dropped in each direction. | `kbytes_per_s`: the rate |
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


_PARTITION_RULES: Final = {"both": "{}<->* partition", "in": "*->{} partition", "out": "{}->* partition"}


def build_message_rules(fault: Fault) -> Sequence[str]:
    """Translate a fault into message fault rules for `paxos_twisted.server.peers.faults`."""
    if fault.kind == PARTITION:
        return [_PARTITION_RULES[fault.options.get("direction", "both")].format(node) for node in fault.nodes]
    if fault.kind == PACKET_LOSS:
        return [f"*->* loss={fault.options['lost'] / 1000}"]
    rules: Sequence[str] = fault.options.get("rules", ())
    return rules


class InjectedFault(msgspec.Struct):
    """A fault that has been injected. Timestamps come from `Backend.now_ns`."""

    fault: Fault
    start_ns: int
    done_ns: int
    """Time at which the injection finished. The fault took effect between `start_ns` and this time."""
    healed_ns: int | None = None
    """Time at which healing started, or None if the fault is still active."""


class FaultSpec(NamedTuple):
    """A catalog entry: a kind of fault and the role of the nodes that it targets."""

    kind: str
    target: str
    description: str
    weight: int = 0
    """Relative weight for random selection. Faults that wait for the failure detector are slow, so they are rare."""
    duration_s: tuple[float, float] | None = None
    """Minimum and maximum duration, or None to keep the fault until clients are served again."""
    options: Mapping[str, Any] = {}


FAULTS: Final[Mapping[str, FaultSpec]] = {
    "kill-leader": FaultSpec(KILL, LEADER, "kill -9", 5),
    "kill-follower": FaultSpec(KILL, FOLLOWER, "kill -9", 4),
    "kill-majority": FaultSpec(KILL, MAJORITY, "kill -9 a serving node, then others", 2),
    "kill-all": FaultSpec(KILL, ALL, "kill -9 all nodes at once", 2),
    "pause-leader": FaultSpec(PAUSE, LEADER, "SIGSTOP until a new leader is elected", 1),
    "pause-follower": FaultSpec(PAUSE, FOLLOWER, "SIGSTOP briefly", 2),
    "pause-leader-briefly": FaultSpec(PAUSE, LEADER, "SIGSTOP for 20 ms to 1 s", 2, (0.02, 1.0)),
    "restart-leader": FaultSpec(STOP, LEADER, "SIGTERM, then restart", 3),
    "restart-follower": FaultSpec(STOP, FOLLOWER, "SIGTERM, then restart", 3),
    "partition-leader": FaultSpec(PARTITION, LEADER, "isolate for 1 to 3 s", 1, (1.0, 3.0)),
    "partition-follower": FaultSpec(PARTITION, FOLLOWER, "isolate for 1 to 3 s", 1, (1.0, 3.0)),
    "disk-loss": FaultSpec(DISK_LOSS, LEADER, "kill -9, wipe and replace the node", 2),
    "membership-change": FaultSpec(REMOVE_MEMBERS, TWO_FOLLOWERS, "remove two members, then add two", 2, (1.0, 3.0)),
    "clock-skew": FaultSpec(CLOCK_SKEW, FOLLOWER, "restart with the clock one hour ahead", 1),
    "disk-full-follower": FaultSpec(DISK_FULL, FOLLOWER, "run with a full disk", 1),
    "version-change": FaultSpec(VERSION_CHANGE, FOLLOWER, "upgrade or roll back one node", 2),
    "upgrade": FaultSpec(UPGRADE, ALL, "upgrade all nodes and finalize", 1),
    # The remaining faults have weight 0 and run only when requested by name.
    "partition-leader-inbound": FaultSpec(PARTITION, LEADER, "drop inbound messages", options={"direction": "in"}),
    "partition-leader-outbound": FaultSpec(PARTITION, LEADER, "drop outbound messages", options={"direction": "out"}),
    "packet-loss": FaultSpec(PACKET_LOSS, ALL, "drop 5% of packets", options={"lost": 50}),
    "limited-bandwidth": FaultSpec(BANDWIDTH_LIMIT, FOLLOWER, "limit to 1 Mbit/s", options={"kbytes_per_s": 122}),
    "slow-links": FaultSpec(
        MESSAGE_FAULT, ALL, "delay messages by 20 to 30 ms", options={"rules": ["*->* delay=20ms jitter=10ms"]}
    ),
    "disk-full-leader": FaultSpec(DISK_FULL, LEADER, "run with a full disk"),
    "power-loss": FaultSpec(POWER_LOSS, LEADER, "power off the host"),
}

LEADERLESS_FAULTS: Final[Mapping[str, FaultSpec]] = {
    "kill-replica": FAULTS["kill-leader"]._replace(weight=8),
    "kill-majority": FAULTS["kill-majority"],
    "kill-all": FAULTS["kill-all"],
    "pause-replica": FAULTS["pause-leader"]._replace(weight=2, description="SIGSTOP until its clients fail over"),
    "pause-replica-briefly": FAULTS["pause-leader-briefly"],
    "restart-replica": FAULTS["restart-leader"]._replace(weight=5),
    "partition-replica": FAULTS["partition-leader"]._replace(weight=2),
    **{name: spec for name, spec in FAULTS.items() if spec.kind not in (KILL, PAUSE, STOP, PARTITION)},
}
"""The catalog for leaderless engines, in which a random replica stands in for the leader."""


def get_fault_spec(engine: str, name: str) -> FaultSpec:
    """Look up a fault by name. Leader-based names are also valid for leaderless engines."""
    return {**FAULTS, **get_catalog(engine)}[name]


def get_catalog(engine: str) -> Mapping[str, FaultSpec]:
    """Return the fault catalog for an engine."""
    return LEADERLESS_FAULTS if engine in LEADERLESS_ENGINES else FAULTS


def choose_fault(rng: Random, engine: str, is_supported: Callable[[Fault], bool]) -> str:
    """Return the name of a supported fault, chosen at random by weight."""
    supported = {name: spec for name, spec in get_catalog(engine).items() if is_supported(Fault(spec.kind, ()))}
    return rng.choices(list(supported), [spec.weight for spec in supported.values()])[0]
