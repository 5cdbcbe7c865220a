"""Digests of simulated runs, and the seeds that notice mutants."""

from collections.abc import Callable
from functools import cache

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted_lab.simulator.adapters import SUBJECTS
from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.simulator.mutation import hunt
from paxos_twisted_lab.simulator.scenario import Scenario, run_scenario
from paxos_twisted_lab.simulator.scenarios import SCENARIOS
from paxos_twisted_lab.simulator.swarm import Run, World, run_seed
from paxos_twisted_lab.simulator.trace import Trace
from tests.golden import HERE

SEEDS = range(910_000, 910_008)
"""Of each world."""

WORLDS = [
    *(World(engine, application) for engine in sorted(SUBJECTS) for application in sorted(APPLICATIONS)),
    *(World("epaxos", "bank", nodes) for nodes in (3, 5, 7)),
]


def _traced(play: Callable[[Trace], Run]) -> str:
    """A run, which must be clean, as the digest of all that happened in it."""
    trace = Trace()
    run = play(trace)
    assert not run.error, f"seed {run.seed}: {run.error}"
    return trace.digest()[:16]


def digest_of(world: World, seed: int) -> str:
    """One seed of a world."""
    return _traced(lambda trace: run_seed(seed, trace, world=world))


def digest_of_scenario(one: Scenario) -> str:
    """The first seed of a named scenario."""
    return _traced(lambda trace: run_scenario(one, 0, trace))


def name_of(world: World) -> str:
    """The world's name in the recorded files."""
    return f"{world.engine} {world.application} {world.nodes or ''}".strip()


@cache
def recorded(file: str) -> dict[str, str]:
    """What was recorded: the name of a world, scenario or mutant -> its line."""
    return {line.split(": ")[0]: line for line in (HERE / file).read_text().splitlines()}


def line_of_world(world: World) -> str:
    """What is recorded of a world."""
    return f"{name_of(world)}: {' '.join(digest_of(world, seed) for seed in SEEDS)}"


def line_of_scenario(name: str) -> str:
    """What is recorded of a named scenario."""
    return f"{name}: {digest_of_scenario(SCENARIOS[name])}"


def line_of_mutant(name: str) -> str:
    """The first seed under which a mutant is noticed."""
    found = hunt(MUTANTS[name])
    assert found is not None, f"{name} was not noticed in {MUTANTS[name].seeds_max} seeds"
    assert not any(word in found[1].error for word in ("unexpected keyword", "positional arg")), f"{name} does not fit"
    if scenario := MUTANTS[name].scenario:
        assert not run_scenario(SCENARIOS[scenario], found[0] - 1).error, f"that run fails without {name}, too"
    return f"{name}: {found[0] - 1}"
