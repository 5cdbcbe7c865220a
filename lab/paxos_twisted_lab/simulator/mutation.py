"""Mutation testing: disable one safety rule in the production code and check that the simulator detects it.

A mutant patches production classes in the current process. It is caught when a run violates an invariant. A surviving
mutant reveals an ineffective checker or an untested rule. The mutants are defined in
`paxos_twisted_lab.simulator.mutants`.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import msgspec

from paxos_twisted.server.peers.faults import Rule
from paxos_twisted_lab.simulator.adapters import SUBJECTS
from paxos_twisted_lab.simulator.nemesis import Mix
from paxos_twisted_lab.simulator.reduced_limits import SMALL, small
from paxos_twisted_lab.simulator.scenario import run_scenario
from paxos_twisted_lab.simulator.scenarios import SCENARIOS
from paxos_twisted_lab.simulator.swarm import SMALL_FRAMES, Plan, Run, World, draw_plan, run_seed
from paxos_twisted_lab.simulator.trace import Trace

Patch = Callable[[Callable[[Any, str, Any], None]], None]


class Mutant(msgspec.Struct, frozen=True):
    """A safety rule and the patch that disables it."""

    name: str
    rule: str
    """A one-sentence statement of the rule."""
    patch: Patch
    """Called with a `setattr`-like function. Its docstring describes the faulty behavior at the start of a replay."""
    seeds_max: int = 40
    """The number of seeds within which the mutant must be caught."""
    stress: str = ""
    """The stress profile that biases its runs, or "" for none. See `make_mutant_plan`."""
    scenario: str = ""
    """The scenario to run instead of random plans, or ""."""
    engine: str = "multipaxos"
    nodes: int = 0
    """The cluster size, or 0 to derive it from the seed."""
    application: str = "bank"
    harm: str = ""
    """An explanation to show instead of the violation message, where that message is unclear by itself."""

    @property
    def world(self) -> World:
        """The simulation configuration for this mutant's runs."""
        return World(self.engine, self.application, nodes=self.nodes)


MIX_LIMP = Mix(**dict.fromkeys(Mix.__struct_fields__, 0.0) | {"coups": 5.0, "messages": 1.0})

MUTANTS: dict[str, Mutant] = {}


def mutant(
    name: str,
    rule: str,
    seeds_max: int = 40,
    stress: str = "",
    scenario: str = "",
    engine: str = "multipaxos",
    nodes: int = 0,
    application: str = "bank",
    harm: str = "",
) -> Callable[[Patch], Patch]:
    """Return a decorator that registers a patch as a mutant."""

    def register(patch: Patch) -> Patch:
        MUTANTS[name] = Mutant(name, rule, patch, seeds_max, stress, scenario, engine, nodes, application, harm)
        return patch

    return register


@contextmanager
def applied(one: Mutant) -> Iterator[None]:
    """Apply the mutant's patch for the duration of the context."""
    with ExitStack() as stack:

        def put(owner: Any, name: str, value: Any) -> None:
            stack.callback(setattr, owner, name, getattr(owner, name))
            setattr(owner, name, value)

        one.patch(put)
        yield


def plan_for(one: Mutant, seed: int) -> Plan:
    """Return the seed's plan, biased toward the conditions that expose the mutant."""
    plan = msgspec.structs.replace(draw_plan(seed, one.world), has_life=False)
    if one.stress == "rot":
        return msgspec.structs.replace(plan, mix=Mix(rot=4.0), pause_ms=120)
    if one.stress == "snapshots":
        limits = small(slots_kept=0, piece_bytes=100, truncate_rows=4)
        mix = msgspec.structs.replace(plan.mix, kill=3.0, partition=4.0)
        return msgspec.structs.replace(plan, snapshot_every=10, limits=limits, mix=mix, pause_ms=120)
    if one.stress == "late promises":
        rules = (
            Rule(kinds=("Promise",), reorder=0.5, reorder_ms=90),
            Rule(kinds=("Promise",), reorder=0.5, reorder_ms=300),
            Rule(kinds=("Promise",), duplicate=0.7, duplicate_ms=800),
        )
        return msgspec.structs.replace(
            plan_for(msgspec.structs.replace(one, stress="limp"), seed), nodes=3, rules=rules
        )
    if one.stress == "limp" and not SUBJECTS[one.engine].has_leader:
        # Command leaders crash after a partial broadcast, while other replicas propose interfering commands.
        mix = msgspec.structs.replace(MIX_LIMP, limp=6.0, coups=0.0, kill=1.0)
        habits = msgspec.structs.replace(
            plan.habits, outstanding=4, think_ms=5, accounts=2, own_share=0.0, requests=2 * plan.habits.requests
        )
        return msgspec.structs.replace(plan, nodes=5, habits=habits, mix=mix, pause_ms=60, limits=SMALL)
    if one.stress == "limp":
        settings = msgspec.structs.replace(plan.settings, alpha=max(8, plan.settings.alpha))
        habits = msgspec.structs.replace(plan.habits, outstanding=4, think_ms=5, requests=2 * plan.habits.requests)
        return msgspec.structs.replace(
            plan,
            nodes=5,
            settings=settings,
            habits=habits,
            mix=MIX_LIMP,
            pause_ms=300,
            limits=SMALL,
        )
    if one.stress == "sessions":
        limits = msgspec.structs.replace(plan.limits, sessions_per_shard=1, shards=2)
        mix = msgspec.structs.replace(plan.mix, messages=8.0, partition=4.0)
        return msgspec.structs.replace(plan, limits=limits, session_expiry=10, clients=6, mix=mix, pause_ms=80)
    if one.stress == "series":
        habits = msgspec.structs.replace(
            plan.habits, series_share=0.8, series_length_max=4, outstanding=4, think_ms=5, accounts=2, own_share=0.0
        )
        return msgspec.structs.replace(plan, habits=habits)
    if one.stress == "frames":
        # Change leaders repeatedly while many proposals are in flight.
        limits = msgspec.structs.replace(plan.limits, **SMALL_FRAMES | {"frame_bytes": 900})
        settings = msgspec.structs.replace(plan.settings, alpha=64)
        habits = msgspec.structs.replace(plan.habits, outstanding=16, think_ms=1, requests=100, series_share=0.0)
        mix = msgspec.structs.replace(MIX_LIMP, coups=6.0, messages=2.0, partition=2.0)
        return msgspec.structs.replace(
            plan, nodes=3, clients=6, settings=settings, habits=habits, mix=mix, pause_ms=60, limits=limits
        )
    if one.stress == "forgetful disks":
        return msgspec.structs.replace(plan, mix=Mix(lost_disk=2.0, old_disk=4.0, power=3.0), pause_ms=150)
    if one.stress == "reads":
        # Partition leaders from their peers, but not from clients.
        habits = msgspec.structs.replace(plan.habits, think_ms=5, accounts=2, own_share=0.0)
        mix = msgspec.structs.replace(MIX_LIMP, coups=3.0, partition=6.0, messages=2.0, kill=1.0)
        return msgspec.structs.replace(plan, habits=habits, clients=6, mix=mix, pause_ms=100)
    if one.stress == "haste":
        # Depose leaders, and make clients give up before the next election.
        habits = msgspec.structs.replace(plan.habits, give_up_share=0.5, outstanding=4, think_ms=5, requests=200)
        mix = msgspec.structs.replace(MIX_LIMP, coups=0.0, partition=4.0, freeze=4.0, messages=0.0)
        return msgspec.structs.replace(plan, habits=habits, mix=mix, pause_ms=80)
    if one.stress == "quota":
        limits = msgspec.structs.replace(plan.limits, state_mib=0.0003, price_at_once=5)
        return msgspec.structs.replace(plan, limits=limits)
    if one.stress == "crashes":
        return msgspec.structs.replace(plan, mix=Mix(kill=4.0, power=4.0, power_all=1.0), pause_ms=100)
    return plan


def hunt(one: Mutant, first_seed: int = 0, seeds_max: int | None = None) -> tuple[int, Run] | None:
    """Run seeds until one catches the mutant. Return (number of runs, failing run), or None if it survives."""
    for count in range(1, (seeds_max or one.seeds_max) + 1):
        run = run_without(one, first_seed + count - 1)
        if run.error:
            return count, run
    return None


def run_without(one: Mutant, seed: int, trace: Trace | None = None) -> Run:
    """Run one seed with the mutant applied."""
    with applied(one):
        return run_with(one, seed, trace)


def run_with(one: Mutant, seed: int, trace: Trace | None = None) -> Run:
    """Run the mutant's plan or scenario for one seed without applying its patch."""
    if one.scenario:
        return run_scenario(SCENARIOS[one.scenario], seed, trace)
    return run_seed(seed, trace, plan_for(one, seed))
