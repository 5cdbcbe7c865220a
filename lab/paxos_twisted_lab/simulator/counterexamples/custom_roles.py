"""Search for a short simulated run that fails with custom Paxos roles, and passes without them."""

import multiprocessing
import os
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from typing import Final

from msgspec.structs import replace

from paxos_twisted_lab.roles.adapters import install
from paxos_twisted_lab.roles.loader import CustomRole, RoleError, redirect_output
from paxos_twisted_lab.simulator.checks.invariants import ROLE_ERROR
from paxos_twisted_lab.simulator.counterexamples.counterexample import Counterexample, record_counterexample
from paxos_twisted_lab.simulator.counterexamples.shrink import FailingCase, ShrinkResult, run_small_cluster, shrink_case
from paxos_twisted_lab.simulator.mutation import Mutant, apply_mutant, make_mutant_plan, run_mutated
from paxos_twisted_lab.simulator.swarm import RunPlan, RunResult, make_worker_pool, run_seed
from paxos_twisted_lab.simulator.tracing.trace import Trace

SMALL_RUNS: Final = 60
"""The number of runs of the small cluster. They come first, because their failures shrink best."""

SCENARIO_NAMES: Final = ("pipelined-gap", "leading-gap")
"""Scenarios for the gaps that random runs repair with another election before they can block the log."""

FULL_RUNS: Final = 58
"""The number of runs with up to seven nodes, all kinds of faults and a liveness check."""

STRESS_PROFILES: Final = ("partial broadcast", "", "late promises", "snapshots", "partial broadcast", "crashes")
"""The profiles of the full runs, in turn. See `make_mutant_plan`."""

JOBS_MAX: Final = 4

Run = Callable[..., RunResult | ShrinkResult]
"""A function that repeats one run, given a mutant and optionally a `trace`."""

_UNCHANGED: Final = Mutant("unchanged", "", lambda set_attribute: None, caught_by=None)


@dataclass
class SearchResult:
    """The outcome of `search`."""

    passed: int = 0
    discarded: int = 0
    """The number of runs that failed with the built-in roles too."""
    counterexample: Counterexample | None = None


def make_mutant(roles: Sequence[CustomRole]) -> Mutant:
    """Return a mutant that substitutes `roles`."""
    return Mutant("custom-roles", "", lambda set_attribute: install(roles, set_attribute), caught_by=None)


def make_baseline(roles: Sequence[CustomRole]) -> Mutant:
    """Return a mutant that runs the built-in roles through the same adapters, so that only the handlers differ."""
    return make_mutant([role.reference for role in roles])


def search(roles: Sequence[CustomRole]) -> SearchResult:
    """Simulate clusters with `roles` until one fails because of them. Whatever they print is discarded."""
    mutant = make_mutant(roles)
    baseline = make_baseline(roles)
    result = SearchResult()
    seeds = range(SMALL_RUNS + FULL_RUNS + len(SCENARIO_NAMES))
    with open(os.devnull, "w", encoding="utf-8") as devnull, redirect_output(devnull):
        with apply_mutant(mutant), closing(_run_in_parallel(seeds)) as invariants:
            for seed, invariant in enumerate(invariants):
                if not invariant:
                    result.passed += 1
                elif _make_run(seed)(baseline).violation:
                    result.discarded += 1
                else:
                    break
            else:
                return result
        # An error already names its line, and each attempt to shrink an endless loop would have to time out.
        run = _make_run(seed)
        if invariant != ROLE_ERROR and seed < SMALL_RUNS + FULL_RUNS:
            shrunk = _shrink(mutant, seed)
            run = run if shrunk(baseline).violation else shrunk
        result.counterexample = record_counterexample(partial(run, mutant), mutant)
    return result


def _run_in_parallel(seeds: range) -> Generator[str]:
    """Yield the invariant that each run violates. Raise `RoleError` if a worker dies, which a pool does not report."""
    others = set(multiprocessing.active_children())
    with make_worker_pool(min(os.cpu_count() or 1, JOBS_MAX)) as pool:
        workers = set(multiprocessing.active_children()) - others
        for run in [pool.apply_async(_find_violated_invariant, (seed,)) for seed in seeds]:
            while not run.ready():
                if not all(worker.is_alive() for worker in workers):
                    raise RoleError("a process that ran the roles exited during a simulation")
                run.wait(0.5)
            yield run.get()


def _find_violated_invariant(seed: int) -> str:
    """Perform a run in a worker, which has inherited the custom roles. Return "" if it passes."""
    violation = _make_run(seed)(_UNCHANGED).violation
    return violation.invariant if violation else ""


def _make_run(seed: int) -> Run:
    if seed < SMALL_RUNS:
        return partial(run_small_cluster, seed=seed, is_lenient=False)
    if seed < SMALL_RUNS + FULL_RUNS:
        return partial(_run_plan, seed=seed, plan=_make_plan(seed))
    scenario = SCENARIO_NAMES[seed - SMALL_RUNS - FULL_RUNS]
    return lambda mutant, trace=None: run_mutated(replace(mutant, scenario=scenario), 0, trace)


def _make_plan(seed: int) -> RunPlan:
    return make_mutant_plan(replace(_UNCHANGED, stress=STRESS_PROFILES[seed % len(STRESS_PROFILES)]), seed)


def _run_plan(mutant: Mutant, seed: int, plan: RunPlan, trace: Trace | None = None) -> RunResult:
    with apply_mutant(mutant):
        return run_seed(seed, trace, plan)


def _shrink(mutant: Mutant, seed: int) -> Run:
    """Remove messages and crashes from a failing small run, or nodes, clients and faults from a full one."""
    best = _make_run(seed)(mutant)
    if isinstance(best, ShrinkResult):
        case = shrink_case(mutant, FailingCase(seed, frozenset(), best, is_lenient=False))
        return partial(_make_run(seed), excluded=case.excluded)
    plan = _make_plan(seed)
    for changes in _list_simplifications(plan):
        candidate = replace(plan, **changes)
        if candidate != plan and (run := _run_plan(mutant, seed, candidate)).violation and run.events < best.events:
            plan = candidate
            best = run
    return partial(_run_plan, seed=seed, plan=plan)


def _list_simplifications(plan: RunPlan) -> Iterator[dict[str, object]]:
    yield {"nodes": 3}
    yield {"clients": 1}
    yield {"has_last_fault": False, "rules": ()}
    for divisor in (2, 4, 100):
        yield {"duration_ms": plan.duration_ms // divisor}
