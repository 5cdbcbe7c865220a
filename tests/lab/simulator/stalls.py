"""An enumeration of stalls that leave no healthy majority for a while, and from which only some nodes recover.

Timers grow with the time that the disks take. They must shrink again when a healthy majority returns, so that the
outage does not depend on how long the stall was. A case gives each node a `Fate`, and runs as follows::

    nodes go down ── disks hang ── ... ── handover ── nodes die ── the stall ends ── 5 s ── all writers were served

The handover and the deaths come late, because the waits that they start are then the longest. Fates are listed by
role: first the leader, then the others by descending ID, which is the order in which they campaign.

Run the cases with `python -m tests.lab.simulator.lasting_faults stall`.
"""

import random
from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum
from functools import cached_property, partial
from itertools import product
from typing import Any, Final

from paxos_twisted.common.types import NO_NODE, NodeId
from paxos_twisted.config.config import ENGINE_SETTINGS
from paxos_twisted.replica.driver import Driver
from paxos_twisted_lab.simulator.checks.invariants import InvariantError
from paxos_twisted_lab.simulator.checks.linearizability import check_order
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.tracing.trace import Trace
from paxos_twisted_lab.simulator.world.cluster import SimCluster, describe
from tests.lab.simulator.fault_cases import NamedCase, add_client, wait_for_replies

DEADLINE_MS: Final = 5000
"""The time from the end of the stall within which every writer must be served."""

REPLIES: Final = 2
"""The number of writes of each client that must succeed. The first may have been decided before the stall ended."""

SHORT_STALL_MS: Final = 5000
LONG_STALL_MS: Final = 600_000

STEP_MS: Final = 100
AGING_FACTOR: Final = 1.25
"""The growth of an aged wait in each step. After one jump, a node would seem slower than its peers' last reports."""

LAST_PHASE_MS: Final = 1200
"""The time from the handover until the end of the stall."""

DEATH_DELAY_MS: Final = 200
"""The time from the handover until nodes die."""

FIVE_NODE_CASES: Final = 24
"""The size of the sample of five-node cases for each mode."""

MODES: Final[dict[str, tuple[str, dict[str, Any]]]] = {
    "multipaxos": ("multipaxos", {}),
    "monarchical": ("multipaxos", {"policy": "monarchical"}),
    "primary-backup": ("primary-backup", {}),
    "no-partitions": ("primary-backup", {"mode": "no-partitions"}),
    "epaxos": ("epaxos", {}),
}
"""The engine and settings of each mode."""


class Fate(StrEnum):
    """What happens to a node."""

    WORKS = "works"
    RECOVERS = "recovers"
    """Its disk hangs until the stall ends."""
    HANGS = "hangs"
    """Its disk hangs forever."""
    DIES = "dies"
    """Its disk hangs, and it is killed shortly before the stall ends."""
    RETURNS = "returns"
    """It is down from before the stall until the stall ends."""


HUNG_FATES: Final = frozenset({Fate.RECOVERS, Fate.HANGS, Fate.DIES})
HEALTHY_FATES: Final = frozenset({Fate.WORKS, Fate.RECOVERS, Fate.RETURNS})


class Length(StrEnum):
    """The duration of a stall."""

    SHORT = "5s"
    LONG = "10min"
    AGED = "aged-10min"
    """Five seconds, during which the nodes' measurements of their pending writes grow to ten minutes.

    This costs a hundredth of `LONG`, but misses whatever else grows with time, such as a backoff.
    """


ANY_SUCCESSOR: Final = 0
"""The value of `Stall.successor` for a handover that names no node."""


@dataclass(frozen=True, kw_only=True)
class Stall(NamedCase):
    """A cluster and its stall."""

    mode: str
    fates: tuple[Fate, ...]
    successor: int | None
    """The index in `fates` of the node to which an operator hands over, `ANY_SUCCESSOR`, or None for no handover."""
    length: Length
    is_loaded: bool
    """Whether a client writes throughout. Otherwise, one gives up early, and the recovered disks have nothing to do."""

    @cached_property
    def name(self) -> str:
        """The unique name, such as `stall/multipaxos/3-nodes/recovers+hangs+works/handover-1/5s/idle`."""
        handover = "no-handover" if self.successor is None else f"handover-{self.successor or 'any'}"
        load = "loaded" if self.is_loaded else "idle"
        return f"stall/{self.mode}/{len(self.fates)}-nodes/{'+'.join(self.fates)}/{handover}/{self.length}/{load}"

    def run(self, seed: int = 1, trace: Trace | None = None) -> int:
        engine, options = MODES[self.mode]
        settings = ENGINE_SETTINGS[engine](**options)
        spec = ClusterSpec(nodes=len(self.fates), engine=engine, settings=settings, self_check_interval=64)
        cluster = SimCluster(seed, spec, trace)
        cluster.start()
        cluster.run_until(cluster.is_serving, 8000, "the cluster bootstraps")
        cluster.run(500)
        leader = cluster.leader() or cluster.ids[-1]
        nodes = [leader, *(node for node in reversed(cluster.ids) if node != leader)]

        def select(*fates: Fate) -> list[NodeId]:
            return [node for node, fate in zip(nodes, self.fates, strict=True) if fate in fates]

        if down := select(Fate.RETURNS):
            for node in down:
                cluster.kill(node)
            cluster.run(500)
        _set_hung(cluster, select(*HUNG_FATES), is_hung=True)
        writer = add_client(cluster, leader, reads=False, think_ms=400)
        cluster.run(500)
        if not self.is_loaded:
            writer.close()
        stall_ms = LONG_STALL_MS if self.length is Length.LONG else SHORT_STALL_MS
        for _ in range((stall_ms - 500 - LAST_PHASE_MS) // STEP_MS):
            if self.length is Length.AGED:
                _age_pending_writes(cluster, select(*HUNG_FATES))
            cluster.scheduler.events = 0  # The limit on events is meant for much shorter runs.
            cluster.run(STEP_MS)

        if self.successor is not None:
            _hand_over(cluster, leader, nodes[self.successor] if self.successor else NO_NODE)
        cluster.run(DEATH_DELAY_MS)
        for node in select(Fate.DIES):
            cluster.kill(node)
        cluster.run(LAST_PHASE_MS - DEATH_DELAY_MS)

        end_ms = cluster.scheduler.now_ms
        _set_hung(cluster, select(Fate.RECOVERS), is_hung=False)
        for node in down:
            cluster.restart(node)
        clients = {f"the writer from node {node}": add_client(cluster, node, reads=False) for node in cluster.ids}
        if self.is_loaded:
            clients["the earlier writer"] = writer
        if missing := wait_for_replies(cluster, clients, REPLIES, end_ms + DEADLINE_MS):
            raise InvariantError(
                "liveness", f"no progress for {', '.join(missing)}. Fates are of nodes {nodes}. {describe(cluster)}"
            )
        check_order(cluster.history, cluster.model, cluster.slowest_rate)
        return cluster.scheduler.now_ms - end_ms


def _set_hung(cluster: SimCluster, nodes: list[NodeId], *, is_hung: bool) -> None:
    for node in nodes:
        cluster.tracer.on_fault(node, "has a hung disk" if is_hung else "has a working disk again")
        cluster.disk(node).is_hung = is_hung


def _age_pending_writes(cluster: SimCluster, nodes: list[NodeId]) -> None:
    for node in nodes:
        timer = cluster.nodes[node].driver.writes.timer
        timer.waited_ms = min(int(timer.waited_ms * AGING_FACTOR), LONG_STALL_MS)


def _hand_over(cluster: SimCluster, first_leader: NodeId, successor: NodeId) -> None:
    """Make the leader resign, even for a hung successor. It cannot tell that a disk hangs until that has a write."""
    leader = cluster.leader() or first_leader
    if leader != successor and cluster.nodes[leader].is_running:
        cluster.tracer.on_fault(leader, "is asked to hand over")
        cluster.nodes[leader].run_admin_request(partial(Driver.resign, successor=successor))


# Enumeration

KNOWN_STALLS: Final = (
    # The healthy nodes leave a head start to a successor whose disk never recovers.
    ((Fate.RECOVERS, Fate.HANGS, Fate.WORKS), 1),
    # The only backup has a hung disk, and the primary that has resigned is the only node that can take over.
    ((Fate.WORKS, Fate.HANGS, Fate.RETURNS), 1),
    # The nodes have yielded to the first candidate, whose disk never recovers.
    ((Fate.DIES, Fate.HANGS, Fate.RECOVERS, Fate.RECOVERS, Fate.RECOVERS), None),
)
"""The fates and successors with which an outage has outlasted its stall. They run with every length."""


def list_stalls() -> list[Stall]:
    """Return the cases of all modes."""
    cases = [case for mode in MODES for case in (*_list_known(mode), *_enumerate(mode, 3), *_sample_five_nodes(mode))]
    return list({case.name: case for case in cases}.values())


def _list_known(mode: str) -> Iterator[Stall]:
    for (fates, successor), length, is_loaded in product(KNOWN_STALLS, Length, (True, False)):
        # A stall that is simulated in full is expensive, and only a client that stays adds anything to the aged one.
        if _must_recover(mode, fates) and (is_loaded or length is not Length.LONG):
            named = successor if successor in _list_successors(mode, len(fates)) else ANY_SUCCESSOR
            yield Stall(mode=mode, fates=fates, successor=named, length=length, is_loaded=is_loaded)


def _enumerate(mode: str, nodes: int) -> Iterator[Stall]:
    """Yield every combination of fates and handovers, each with one length and one load."""
    rng = random.Random(f"stalls of {mode}")
    for fates in product(Fate, repeat=nodes):
        if _must_recover(mode, fates):
            for successor in _list_successors(mode, nodes):
                length = rng.choice((Length.SHORT, Length.AGED, Length.AGED))
                yield Stall(mode=mode, fates=fates, successor=successor, length=length, is_loaded=rng.random() < 0.5)


def _sample_five_nodes(mode: str) -> list[Stall]:
    return random.Random(f"five-node stalls of {mode}").sample(list(_enumerate(mode, 5)), FIVE_NODE_CASES)


def _list_successors(mode: str, nodes: int) -> list[int | None]:
    return [None, ANY_SUCCESSOR, *(() if mode in ("monarchical", "epaxos") else range(1, nodes))]


def _must_recover(mode: str, fates: tuple[Fate, ...]) -> bool:
    """Return whether hung disks leave no healthy majority, one returns, and the mode promises to serve with it."""
    majority = len(fates) // 2 + 1
    if fates.count(Fate.WORKS) >= majority or HUNG_FATES.isdisjoint(fates):
        return False
    if mode == "monarchical" and next((fate for fate in fates if fate is not Fate.DIES), None) is Fate.HANGS:
        return False  # The running node with the highest ID leads, whatever its disk does.
    if mode == "no-partitions" and {Fate.WORKS, Fate.RECOVERS}.isdisjoint(fates):
        return False  # The others have formed a view without the returning nodes, which must not take over [rule 81].
    return sum(fate in HEALTHY_FATES for fate in fates) >= majority
