"""The shortest run in which a missing rule does harm, so short that people can follow it.

First a search: many runs of a small world, where whoever proposes something may die a moment later, after few or none
have heard of it. Then everything is left out that the harm does not need: deaths and messages, in halves, quarters …
while it still happens. [Zeller, Hildebrandt: Simplifying and isolating failure-inducing input, IEEE TSE 28(2), 2002]

What is left out must not change the rest. So every message and every write takes a millisecond, and the fate of a
message follows from its name: who says what to whom, and how often it was said before.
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
"""Runs that the search may take."""

MORE_RUNS: Final = 4
"""After the first run that fails. The shortest that fails is shortened."""

FIRST_SEEDS: Final = {"any-vrnd": 227, "phase1-minority": 49}
"""Where the search begins, if a longer one has found an easy run there. Else at 0."""

END_MS: Final = 900
"""Virtual time of a run."""

LATER_MS: Final = 50
"""A shortened run may take this much longer until it fails."""

NODES: Final = 3

HASTE: Final = {"heartbeat_ms": 20, "delay_ms": 80, "delta_ms": 0, "phase1_ms": 40, "phase2_ms": 40}
"""Short timeouts, so that much happens in a run."""

ABSENT: Final = frozenset({"rot", "forgetful disks", "frames", "quota", "reads"})
"""Stress of mutants (see `plan_for`) that a small world does not have."""


class More(NamedTuple):
    """What a small world has for rules that need it."""

    limits: Limits = SMALL
    habits: Mapping[str, Any] = {}
    cluster: Mapping[str, Any] = {}


MORE: Final = {
    "snapshots": More(small(slots_kept=0, piece_bytes=100, truncate_rows=4), cluster={"snapshot_every": 3}),
    "sessions": More(small(sessions_per_shard=1, shards=1), cluster={"session_expiry": 3}),
    "series": More(habits={"series_share": 0.8, "series_length_max": 3}),
}
"""By their stress."""

Item = tuple[Any, ...]
"""What can be left out: a message (from, to, kind, how many of these before), or the death that follows the proposal
of a node: ("death", node, how many of its proposals before)."""


class Small(NamedTuple):
    """What became of one run of the small world."""

    error: str
    """The violation; "": everything held."""
    items: tuple[Item, ...]
    """What happened, and could be left out."""
    end_ms: int = 0
    """Virtual time."""


class Shortest(NamedTuple):
    """A run that can be repeated: `run_small`."""

    seed: int
    without: frozenset[Item]
    run: Small
    is_patient: bool = True
    """See `Invariants`."""


def find(one: Mutant) -> Shortest | None:
    """A short run in which the rule is missed, about as short as it gets: one in which clients see harm, or else one in
    which a node breaks its word. None: this rule needs a larger world."""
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
    """Delta debugging: as little as still breaks the same property."""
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
    """Run the small world once, without a rule and without some of what would happen."""
    more = MORE.get(one.stress, More())
    with applied(one):
        world = _SmallWorld(one, seed, without, trace, more)
        world.cluster.invariants.is_patient = is_patient
        return world.run(end_ms)


class _SmallWorld:
    """Three nodes and some clients. There is always a majority, but not always the same one."""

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
        """(node, slot) -> how many other proposals it had made before."""
        self._items: list[Item] = []
        self._dead: NodeId | None = None
        is_slow = self._draw("disks").random() < 0.3
        self._haste = 0.3 if is_slow else 0.0
        """How often a node loses power when it has said something, and its disk may not have it."""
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
        except Exception:  # a node ends itself: no client sees harm in that
            return Small("", ())
        return Small(error, tuple(self._items), cluster.scheduler.now_ms)

    def _draw(self, *name: object) -> random.Random:
        """A source of randomness that follows from a name."""
        return random.Random(f"{self._seed} {name}")

    def _fate(self, src: NodeId, dst: NodeId, message: Any) -> int | None:
        """Whether a message arrives: None, if not."""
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
        """Who never hears of a proposal. If there is somebody, the proposer dies, or one who has heard of it."""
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
        """It comes back after a moment, or when the next one dies: it has missed what the others did."""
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
