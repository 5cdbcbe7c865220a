"""Tests that the swarm's pinned clients find stale reads, and pass on the correct code."""

from collections.abc import Iterator
from itertools import count, islice

import pytest

from paxos_twisted_lab.simulator.adapters import ADAPTERS
from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.simulator.mutation import apply_mutant
from paxos_twisted_lab.simulator.swarm import SimConfig, generate_plan, run_seed

pytestmark = [pytest.mark.simulation, pytest.mark.stage("checks")]


def find_pinned_seeds(config: SimConfig, limit: int) -> Iterator[int]:
    """Return the first `limit` seeds whose plans have pinned clients."""
    return islice((seed for seed in count() if generate_plan(seed, config).has_pinned_clients), limit)


@pytest.mark.parametrize("engine", ADAPTERS)
def test_runs_with_pinned_clients_pass(engine: str) -> None:
    config = SimConfig(engine)
    for seed in find_pinned_seeds(config, 2):
        assert not run_seed(seed, config=config).error, f"seed {seed}"


@pytest.mark.parametrize(
    ("mutant", "nodes", "seeds_max"),
    [
        ("read-follower-gets-adu", 3, 100),
        pytest.param("read-peer-joins-earlier-request", 5, 400, marks=pytest.mark.stage("simulation")),
    ],
)
def test_pinned_clients_find_a_stale_read(mutant: str, nodes: int, seeds_max: int) -> None:
    """The budgets are over ten times the mean number of seeds, so that a change in timing does not exhaust them."""
    config = SimConfig(nodes=nodes)
    for seed in find_pinned_seeds(config, seeds_max):
        with apply_mutant(MUTANTS[mutant]):
            error = run_seed(seed, config=config).error
        if error:
            assert not run_seed(seed, config=config).error, f"seed {seed} also fails without {mutant}"
        if error.startswith("linearizability"):  # A mutant changes the timing, so it can cause other failures too.
            return
    pytest.fail(f"{mutant} caused no stale read in {seeds_max} seeds")
