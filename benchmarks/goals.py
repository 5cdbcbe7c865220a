"""The project's performance goals, and their evaluation from raw results."""

import math
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final, NamedTuple

import numpy as np

from benchmarks.engines import SITES
from benchmarks.plan import EQUAL_TIMEOUT_MS, LARGE_WRITES, WRITERS, Plan
from benchmarks.report import ResultTable
from benchmarks.results import Case, Results
from benchmarks.sections.failover import format_case
from benchmarks.systems.paxos_cluster import BASELINE_TITLE, PaxosTwisted

SMALL_STATE: Final = 10_000
LARGE_STATE: Final = 1_000_000
PYTHON_PEERS: Final = ("etcd, aetcd", "ZooKeeper, kazoo", "PySyncObj")

GOAL_PLANS: Final = {
    "state": Plan(["ours"], state_seconds={SMALL_STATE: 30.0, LARGE_STATE: 120.0}),
    "capacity": Plan(["ours", "zookeeper"], loads=[LARGE_WRITES], seconds=3.0, rounds=7, warm_up_factor=2.0),
    "python": Plan(writers=[WRITERS], seconds=2.0, rounds=5, warm_up_factor=2.0),
    "failover": Plan(["ours", "etcd"], timeouts_ms=[EQUAL_TIMEOUT_MS], faults=["hung"], rounds=15),
    "wan": Plan(),
    "stability": Plan(),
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


def _compare_sizes(metric: str, results: Results, system: str) -> float:
    return results.median(system, LARGE_STATE, metric) / results.median(system, SMALL_STATE, metric)


def _compare_with_peer(peer: str, case: Case, metric: str, results: Results, system: str) -> float:
    return results.median(system, case, metric) / results.median(peer, case, metric)


def _compare_libraries(results: Results, system: str) -> float:
    ratios = [_compare_with_peer(peer, WRITERS, "rate", results, f"{system}, asyncio") for peer in PYTHON_PEERS]
    return float(np.min(ratios))  # Unlike the built-in function, this propagates NaN.


def _compare_quorums(results: Results, system: str) -> float:
    ratios = [
        _compare_with_peer(f"{system}, all replicas", site, "p50_ms", results, f"{system}, thrifty") for site in SITES
    ]
    return float(np.max(ratios))


GOALS: Final = (
    Goal(
        "Write rate with 1,000,000 keys, relative to 10,000",
        "state",
        partial(_compare_sizes, "rate"),
        0.85,
        is_minimum=True,
    ),
    Goal("Restart with 1,000,000 keys, relative to 10,000", "state", partial(_compare_sizes, "restart_s"), 2),
    Goal(
        "Peak memory per node with 1,000,000 keys",
        "state",
        lambda results, system: results.median(system, LARGE_STATE, "rss_mib"),
        616,
        template="{:.0f} MiB",
    ),
    Goal(
        "Writes of 16 KiB, relative to ZooKeeper",
        "capacity",
        partial(_compare_with_peer, "ZooKeeper", str(LARGE_WRITES), "rate"),
        1,
        is_minimum=True,
    ),
    Goal(
        "64 asyncio writers, relative to the best peer's Python client",
        "python",
        _compare_libraries,
        2,
        is_minimum=True,
    ),
    Goal(
        "Outage with a hung leader and 100 ms timeouts, relative to etcd",
        "failover",
        partial(_compare_with_peer, "etcd", format_case("hung", EQUAL_TIMEOUT_MS), "outage_ms"),
        1,
    ),
    Goal(
        "Leader changes in ten minutes of load with that timeout",
        "stability",
        lambda results, system: results.median(system, "600 s of load", "leader_changes"),
        0,
        template="{:.0f}",
    ),
    Goal("EPaxos latency relative to asking all replicas, worst of five sites", "wan", _compare_quorums, 1.1),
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
