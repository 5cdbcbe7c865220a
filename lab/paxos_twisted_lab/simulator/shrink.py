"""Search for a minimal counterexample to a mutant.

The search runs a small cluster in which a proposer may crash after its proposal has reached few peers or none. Delta
debugging then removes crashes and messages, in halves, quarters and so on, for as long as the violation persists.
[Zeller, Hildebrandt: Simplifying and isolating failure-inducing input, IEEE TSE 28(2), 2002]

Removing one event must not perturb the others. Latencies are therefore constant, and each random choice about a message
is seeded by its sender, receiver, type and occurrence number.
"""

import random
from collections import Counter
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from paxos_twisted.common.limits import Limits
from paxos_twisted.common.types import NodeId
from paxos_twisted.observability.trace_templates import DAILY
from paxos_twisted_lab.simulator.adapters import SUBJECTS
from paxos_twisted_lab.simulator.applications import Habits
from paxos_twisted_lab.simulator.cluster import Cluster
from paxos_twisted_lab.simulator.invariants import Violation
from paxos_twisted_lab.simulator.mutation import Mutant, applied
from paxos_twisted_lab.simulator.reduced_limits import SMALL, small
from paxos_twisted_lab.simulator.trace import Trace

RUNS_MAX: Final = 40
"""The maximum number of seeds to search."""

MORE_RUNS: Final = 4
"""The number of further seeds to try after the first failure. The shortest failing run is then shrunk."""

FIRST_SEEDS: Final = {"any-vrnd": 227, "phase1-minority": 49}
"""Starting seeds that are known to give a simple counterexample, by mutant. The default is 0."""

END_MS: Final = 900
"""The duration of a run in virtual time."""

LATER_MS: Final = 50
"""How much later than the original a shrunk run may fail."""

NODES: Final = 3

HASTE: Final = {"heartbeat_ms": 20, "delay_ms": 80, "delta_ms": 0, "phase1_ms": 40, "phase2_ms": 40}
"""Short timeouts, so that several elections fit into one run."""

ABSENT: Final = frozenset({"rot", "forgetful disks", "frames", "quota", "reads"})
"""Stress profiles (see `make_mutant_plan`) that the small cluster cannot reproduce."""


class More(NamedTuple):
    """Adjustments to the small cluster for one stress profile."""

    limits: Limits = SMALL
    habits: Mapping[str, Any] = {}
    cluster: Mapping[str, Any] = {}


MORE: Final = {
    "snapshots": More(small(slots_kept=0, piece_bytes=100, truncate_rows=4), cluster={"snapshot_every": 3}),
    "sessions": More(small(sessions_per_shard=1, shards=1), cluster={"session_expiry": 3}),
    "series": More(habits={"series_share": 0.8, "series_length_max": 3}),
}
"""The adjustments by stress profile."""

Item = tuple[Any, ...]
"""The key of a removable event.

A message is (source, destination, type, occurrence). A crash after a proposal is ("crash", node, proposal index), and a
power loss after a message is ("power", *message key).
"""


class Small(NamedTuple):
    """The result of one run of the small cluster."""

    error: str
    """The violation message, or "" if all invariants held."""
    items: tuple[Item, ...]
    """The removable events that occurred."""
    end_ms: int = 0
    """The virtual time at which the run ended."""


class Shortest(NamedTuple):
    """A failing run and the arguments with which `run_small_cluster` reproduces it."""

    seed: int
    without: frozenset[Item]
    run: Small
    is_patient: bool = True
    """The value of `Invariants.is_lenient` for the run."""


def find(one: Mutant) -> Shortest | None:
    """Find and shrink a failing run, or return None if the small cluster does not expose the mutant.

    A run with visible consequences is preferred to one that only breaches a protocol rule.
    """
    if one.scenario or one.stress in ABSENT:
        return None
    broken: list[Shortest] = []
    harmful: list[Shortest] = []
    first = FIRST_SEEDS.get(one.name, 0)
    for seed in range(first, first + RUNS_MAX):
        if harmful and seed > harmful[0].seed + MORE_RUNS:
            break
        if (run := run_small(one, seed, is_patient=False)).error:
            broken.append(Shortest(seed, frozenset(), run, is_patient=False))
            if (run := run_small(one, seed)).error:
                harmful.append(Shortest(seed, frozenset(), run))
    failing = harmful or [found for found in broken if found.seed <= broken[0].seed + MORE_RUNS]
    return _shortened(one, min(failing, key=lambda found: len(found.run.items))) if failing else None


def _shortened(one: Mutant, best: Shortest) -> Shortest:
    """Remove events by delta debugging for as long as the same invariant is violated."""
    size = max(len(best.run.items) // 2, 1)
    while True:
        at, is_shorter = 0, False
        while at < len(best.run.items):
            without = best.without | frozenset(best.run.items[at : at + size])
            run = run_small(one, best.seed, without, end_ms=best.run.end_ms + LATER_MS, is_patient=best.is_patient)
            if run.error[:3] == best.run.error[:3] and len(run.items) < len(best.run.items):
                best, is_shorter = best._replace(without=without, run=run), True
            else:
                at += size
        if size == 1 and not is_shorter:
            return best
        size = max(size // 2, 1)


def run_small(
    one: Mutant,
    seed: int,
    without: frozenset[Item] = frozenset(),
    trace: Trace | None = None,
    end_ms: int = END_MS,
    *,
    is_patient: bool = True,
) -> Small:
    """Run the small cluster with the mutant applied and the `excluded` events suppressed."""
    more = MORE.get(one.stress, More())
    with applied(one):
        world = _SmallWorld(one, seed, without, trace, more)
        world.cluster.invariants.is_patient = is_patient
        return world.run(end_ms)


class _SmallWorld:
    """Three nodes and a few clients. A majority is always up, but its composition changes."""

    def __init__(
        self,
        one: Mutant,
        seed: int,
        without: frozenset[Item],
        trace: Trace | None,
        more: More,
    ) -> None:
        self._seed, self._without = seed, without
        self._names: Counter[Item] = Counter()
        self._proposals: dict[tuple[NodeId, int], int] = {}
        """Maps (node, slot) to the index of that proposal within the run."""
        self._items: list[Item] = []
        self._dead: NodeId | None = None
        is_slow = self._draw("disks").random() < 0.3
        self._haste = 0.3 if is_slow else 0.0
        """The probability that a node loses power between sending a message and its next fsync."""
        self.cluster = Cluster(
            f"small {seed}",
            nodes=NODES,
            engine=one.engine,
            application=one.application,
            settings=msgspec.structs.replace(SUBJECTS[one.engine].settings, **HASTE),
            latency_ms=(1, 1),
            disk_ms=(4, 4) if is_slow else (1, 1),
            self_check_every=1_000_000,
            limits=more.limits,
            trace=trace,
            **more.cluster,
        )
        self.cluster.network.filter = self._fate
        rng = random.Random(f"world {seed}")
        self._deadliness = rng.choice((0.1, 0.3, 0.6))
        self._clients = rng.randrange(2, 5)
        self._habits = Habits(requests=12, think_ms=rng.choice((5, 20)), timeout_ms=200, accounts=2, **more.habits)

    def run(self, end_ms: int) -> Small:
        cluster, error = self.cluster, ""
        try:
            cluster.start()
            cluster.add_clients(self._clients, self._habits)
            while cluster.scheduler.now_ms < end_ms and not all(client.is_done for client in cluster.clients):
                cluster.run(min(LATER_MS, end_ms - cluster.scheduler.now_ms))
        except Violation as violation:
            error = str(violation)
        except Exception:  # A node that stops on its own assertion is not a counterexample.
            return Small("", ())
        return Small(error, tuple(self._items), cluster.scheduler.now_ms)

    def _draw(self, *name: object) -> random.Random:
        """Create a random generator that depends only on the seed and `name`."""
        return random.Random(f"{self._seed} {name}")

    def _fate(self, src: NodeId, dst: NodeId, message: Any) -> int | None:
        """Return None to drop a message or 0 to deliver it, possibly scheduling a power loss for its sender."""
        if isinstance(message, DAILY) or not self.cluster.network.links[src, dst].is_up:
            return 0
        kind = type(message).__name__
        self._names[src, dst, kind] += 1
        item = (src, dst, kind, self._names[src, dst, kind])
        if item in self._without or (
            kind in self.cluster.subject.proposals and dst in self._unheard(src, message.slot)
        ):
            return None
        self._items.append(item)
        power, chance = ("power", *item), self._draw(*item)
        if kind not in self.cluster.subject.proposals and chance.random() < self._haste and power not in self._without:
            self._items.append(power)
            self.cluster.scheduler.after(2, partial(self._die, src, chance, self.cluster.cut_power))
        return 0

    def _unheard(self, src: NodeId, slot: int) -> tuple[NodeId, ...]:
        """Choose the peers that miss a proposal, and schedule the crash that accompanies the loss."""
        is_new = (src, slot) not in self._proposals
        number = self._proposals.setdefault((src, slot), len(self._proposals))
        chance, death = self._draw(src, number), ("death", src, number)
        if death in self._without or chance.random() >= self._deadliness:
            return ()
        others = [node for node in self.cluster.ids if node != src]
        unheard = tuple(chance.sample(others, chance.randrange(NODES)))
        victim = src if chance.random() < 0.8 else chance.choice(others)
        if is_new:
            self._items.append(death)
            self.cluster.scheduler.after(chance.randrange(1, 6), partial(self._die, victim, chance))
        return unheard

    def _die(self, node: NodeId, chance: random.Random, how: Callable[[NodeId], object] | None = None) -> None:
        """Take a node down until a random delay has passed or another node fails."""
        cluster, back = self.cluster, self._dead
        if back != node:
            (how or chance.choice((cluster.kill, cluster.kill, cluster.cut_power, cluster.freeze)))(node)
            self._dead = node
            if back is not None:
                self._return(back)
            if chance.random() < 0.7:
                cluster.scheduler.after(chance.randrange(1, 120), partial(self._return, node))

    def _return(self, node: NodeId) -> None:
        if self._dead == node:
            self._dead = None
        self.cluster.thaw(node)
        self.cluster.restart(node)
