"""Trace digests of simulated runs, and the first seed that detects each mutant."""

from collections.abc import Callable
from functools import cache

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted_lab.simulator.adapters import ADAPTERS
from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.simulator.mutation import find_failing_run
from paxos_twisted_lab.simulator.scenario import Scenario, run_scenario
from paxos_twisted_lab.simulator.scenarios import SCENARIOS
from paxos_twisted_lab.simulator.swarm import RunResult, SimConfig, run_seed
from paxos_twisted_lab.simulator.trace import Trace
from tests.golden import HERE

SEEDS = range(910_000, 910_008)
"""The seeds recorded for each configuration."""

SIM_CONFIGS = [
    *(
        config
        for engine in sorted(ADAPTERS)
        for application in sorted(APPLICATIONS)
        if (config := SimConfig(engine, application)).is_supported
    ),
    *(SimConfig("epaxos", "bank", nodes) for nodes in (3, 5, 7)),
]


def _run_and_digest(simulate: Callable[[Trace], RunResult]) -> str:
    """Run a simulation, assert that it passes and return its trace digest."""
    trace = Trace()
    run = simulate(trace)
    assert not run.error, f"seed {run.seed}: {run.error}"
    return trace.digest()[:16]


def seed_digest(config: SimConfig, seed: int) -> str:
    """Return the trace digest for one seed of a configuration."""
    return _run_and_digest(lambda trace: run_seed(seed, trace, config=config))


def scenario_digest(scenario: Scenario) -> str:
    """Return the trace digest for seed 0 of a scenario."""
    return _run_and_digest(lambda trace: run_scenario(scenario, 0, trace))


def config_name(config: SimConfig) -> str:
    """Return the configuration's key in the golden file."""
    return f"{config.engine} {config.application} {config.nodes or ''}".strip()


@cache
def read_golden(file: str) -> dict[str, str]:
    """Return the lines of a golden file, keyed by configuration, scenario or mutant name."""
    return {line.split(": ")[0]: line for line in (HERE / file).read_text().splitlines()}


def swarm_line(config: SimConfig) -> str:
    """Return a configuration's line in swarm.txt."""
    return f"{config_name(config)}: {' '.join(seed_digest(config, seed) for seed in SEEDS)}"


def scenario_line(name: str) -> str:
    """Return a scenario's line in scenarios.txt."""
    return f"{name}: {scenario_digest(SCENARIOS[name])}"


def mutant_line(name: str) -> str:
    """Return a mutant's line in mutants.txt, which records the first seed that detects it."""
    detection = find_failing_run(MUTANTS[name])
    assert detection is not None, f"{name} was not detected in {MUTANTS[name].seeds_max} seeds"
    assert not any(fragment in detection[1].error for fragment in ("unexpected keyword", "positional arg")), (
        f"{name} has an outdated signature"
    )
    if scenario := MUTANTS[name].scenario:
        assert not run_scenario(SCENARIOS[scenario], detection[0] - 1).error, f"that run fails without {name}, too"
    return f"{name}: {detection[0] - 1}"
