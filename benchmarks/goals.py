"""The project's performance goals, and their evaluation from raw results."""

import math
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final, NamedTuple

import numpy as np

from benchmarks.plan import WRITES, Plan
from benchmarks.report import ResultTable
from benchmarks.results import Case, Results
from benchmarks.sections.etcd_api import WORKLOADS
from benchmarks.sections.light_use import COMMAND, FLOOR_TITLE, HEAVY_WRITES
from benchmarks.systems.paxos_cluster import BASELINE_TITLE, PaxosTwisted

SMALL_STATE: Final = 10_000
LARGE_STATE: Final = 1_000_000
PARITY: Final = 0.95

GOAL_PLANS: Final = {
    "deposit": Plan(seconds=1.0, rounds=5),
    "put-1": Plan(),
    "put-8": Plan(),
    "etcd-api": Plan(rounds=1),
    "capacity": Plan(["ours"], loads=[WRITES], rounds=5),
    "idle": Plan(seconds=3.0),
    "command": Plan(rounds=5),
    "fairness": Plan(),
    "state": Plan(["ours"], state_seconds={SMALL_STATE: 10.0, LARGE_STATE: 10.0}, restarts=False),
}


class Goal(NamedTuple):
    """A bound on a figure that is derived from one section."""

    title: str
    section: str
    evaluate: Callable[[Results, str], float]
    """Returns the figure for a system, or NaN if a measurement that it needs is missing."""
    bound: float
    is_minimum: bool = False
    template: str = "{:.2f}×"


def _compare(peer: str, case: Case, metric: str, results: Results, system: str) -> float:
    return results.median(system, case, metric) / (results.median(peer, case, metric) or math.nan)


def _count_workloads_at_parity(results: Results, system: str) -> float:
    ratios = [_compare("etcd", workload, "rate", results, system) for workload in WORKLOADS]
    return math.nan if any(map(math.isnan, ratios)) else sum(ratio >= PARITY for ratio in ratios)


def _find_worst_slowdown(results: Results, system: str) -> float:
    slowdowns = [results.median(system, workload, "slowdown_1") for workload in HEAVY_WRITES]
    return float(np.max(slowdowns))  # Unlike the built-in function, this propagates NaN.


def _compare_sizes(results: Results, system: str) -> float:
    return results.median(system, LARGE_STATE, "rate") / results.median(system, SMALL_STATE, "rate")


GOALS: Final = (
    Goal(
        "One deposit's latency, relative to bare Twisted, TLS and SQLite",
        "deposit",
        partial(_compare, FLOOR_TITLE, "deposit", "p50_ms"),
        1.3,
    ),
    Goal(
        "etcd API puts per second with one caller, relative to etcd",
        "put-1",
        partial(_compare, "etcd", "put-1", "rate"),
        0.9,
        is_minimum=True,
    ),
    Goal("The same with eight callers", "put-8", partial(_compare, "etcd", "put-8", "rate"), 1.1, is_minimum=True),
    Goal(
        f"Of the {len(WORKLOADS)} workloads of etcd's tool, those at {PARITY}× etcd or better",
        "etcd-api",
        _count_workloads_at_parity,
        12,
        is_minimum=True,
        template="{:.0f}",
    ),
    Goal(
        "Native writes with 64 connections, relative to the baseline",
        "capacity",
        partial(_compare, BASELINE_TITLE, str(WRITES), "rate"),
        1.15,
        is_minimum=True,
    ),
    Goal(
        "Idle CPU per node, relative to the baseline",
        "idle",
        partial(_compare, BASELINE_TITLE, "idle", "cpu_percent"),
        0.35,
    ),
    Goal(
        f"Time of `{COMMAND}`, relative to the baseline",
        "command",
        partial(_compare, BASELINE_TITLE, COMMAND, "elapsed_ms"),
        0.5,
    ),
    Goal("A light user's slowdown beside a saturating user", "fairness", _find_worst_slowdown, 5, template="{:.1f}×"),
    Goal("Write rate with a million keys, relative to 10,000", "state", _compare_sizes, 0.9, is_minimum=True),
)


def build_goal_table(sections: Mapping[str, Results]) -> ResultTable:
    """Evaluate every goal for the baseline and for this checkout."""
    rows: list[tuple[str, ...]] = []
    for goal in GOALS:
        results = sections.get(goal.section, Results())
        before, after = (goal.evaluate(results, system) for system in (BASELINE_TITLE, PaxosTwisted.title))
        is_met = after >= goal.bound if goal.is_minimum else after <= goal.bound
        verdict = "not measured" if math.isnan(after) else "met" if is_met else "missed"
        if results.records and (results.failures or not results.is_complete):
            verdict += " (incomplete run)"
        cells = ("–" if math.isnan(value) else goal.template.format(value) for value in (before, after))
        bound = f"{'≥' if goal.is_minimum else '≤'} {goal.template.format(goal.bound)}"
        rows.append((goal.title, *cells, bound, verdict))
    return ResultTable("Goals", ("Measure", "Before", "After", "Goal", "Result"), rows)
