"""Sections that measure both sides of a failure detector's timeout: outages and false elections."""

import time
from functools import partial
from signal import SIGKILL, SIGSTOP
from typing import Final

from benchmarks.load import LoadError
from benchmarks.outage import measure_outage
from benchmarks.plan import EQUAL_TIMEOUT_MS, WRITES
from benchmarks.results import Metrics
from benchmarks.runner import Runner
from benchmarks.systems.paxos_cluster import PaxosTwisted
from benchmarks.systems.system import WireSystem

SIGNALS: Final = {"killed": SIGKILL, "hung": SIGSTOP}
LOAD_S_MAX: Final = 60.0
"""Maximum duration of one load in the stability test, which bounds the memory for its latencies."""


def format_case(fault: str, timeout_ms: int | None) -> str:
    """Return the name of a failover case."""
    return f"{fault} leader, {f'{timeout_ms} ms' if timeout_ms else 'default'} timeout"


def run_failover(runner: Runner) -> None:
    """Kill and suspend the leader of each system."""
    plan = runner.plan
    for timeout_ms in plan.timeouts_ms:
        for server in runner.create_servers(timeout_ms):
            with runner.start([server], warm_up=False) as systems:
                for system in systems * plan.rounds:
                    for fault in plan.faults:
                        runner.record(
                            system.title, format_case(fault, timeout_ms), partial(_fail_leader, system, fault)
                        )


def _fail_leader(system: WireSystem, fault: str) -> Metrics:
    return {"outage_ms": measure_outage(system, SIGNALS[fault]) * 1e3}


def run_stability(runner: Runner) -> None:
    """Count leader changes under full load, with a short timeout and no faults."""
    seconds = runner.plan.stability_s
    for server in runner.create_ours(timeout_ms=EQUAL_TIMEOUT_MS):
        with runner.start([server], warm_up=False) as systems:
            for system in systems:
                runner.record(system.title, f"{seconds:g} s of load", partial(_count_leader_changes, system, seconds))


def _count_leader_changes(system: PaxosTwisted, seconds: float) -> Metrics:
    system.fill(WRITES.keys)
    before = {node: api.status().leader_changes for node, api in system.cluster.apis.items()}
    interruptions, deadline = 0, time.monotonic() + seconds
    while (remaining_s := deadline - time.monotonic()) > 0:
        try:
            system.load(WRITES, min(remaining_s, LOAD_S_MAX), lambda: None, lambda: None)
        except LoadError:
            interruptions += 1
    changes = max(api.status().leader_changes - before[node] for node, api in system.cluster.apis.items())
    return {"leader_changes": changes, "interruptions": interruptions}
