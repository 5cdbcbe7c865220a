"""One benchmark run of one system: start, warm-up, workloads, leader kills and shutdown."""

import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from benchmarks.load import Load, LoadError
from benchmarks.measure import Outage, Results, SystemRun, measure
from benchmarks.outage import OutageError
from benchmarks.systems.system import System
from benchmarks.usage import measure_disk_usage
from paxos_twisted_lab.backend import ClusterError

WARM_UP = Load(64, 1)

BENCHMARK_ERRORS = (LoadError, OutageError, ClusterError, OSError)


class Plan(NamedTuple):
    """The workloads, repetitions and time limits of a comparison."""

    loads: Sequence[Load]
    seconds: float
    """Duration of each workload."""
    rounds: int
    """Number of runs per system. Runs are interleaved: A B C A B C."""
    kills: int
    """Number of leader kills per run."""
    warm_up_s_max: float
    limit_s: float
    """Overall time limit. A run does not start if it is expected to end after the limit."""


def benchmark_system(
    system: System, plan: Plan, directory: Path, results: Results, on_progress: Callable[[str], object], name: str
) -> None:
    """Benchmark a system once, and stop all of its processes afterward.

    Args:
        system: The system to start and measure.
        plan: The workloads to run.
        directory: An empty directory for node data.
        results: Receives the measurements, and a note for each failure.
        on_progress: Called with a status message before each step.
        name: The name of the run, for use in messages.
    """
    try:
        on_progress(f"{name}: start")
        started = time.monotonic()
        system.start(directory)
        start_s = time.monotonic() - started
        _record_command(system, results)
        on_progress(f"{name}: warm-up")
        measure(system, WARM_UP, min(system.warm_up_s, plan.warm_up_s_max))
        _run_loads(system, plan, results, on_progress, name)
        results.runs.append(SystemRun(system.name, start_s, measure_disk_usage(directory) / 1e6))
        for kill in range(plan.kills if system.measures_writes else 0):
            on_progress(f"{name}: kill -9 of the leader")
            leader = system.leader()
            results.outages.append(Outage(system.name, system.measure_outage() * 1e3))
            if kill + 1 < plan.kills:
                system.restart(leader)
    except BENCHMARK_ERRORS as error:
        results.notes.append(f"{name} failed: {error}")
    finally:
        system.stop()


def _run_loads(system: System, plan: Plan, results: Results, on_progress: Callable[[str], object], name: str) -> None:
    min_value_bytes = min(load.value_bytes for load in plan.loads)
    for load in plan.loads:
        exemptions = {
            "supports_value_sizes": load.value_bytes == min_value_bytes,
            "supports_batches": load.batch == 1,
            "supports_reads": not load.reads,
            "measures_writes": load.reads == 10,
        }
        if not all(is_exempt or getattr(system, capability) for capability, is_exempt in exemptions.items()):
            continue
        on_progress(f"{name}: {load}, {load.value_bytes} B")
        try:
            results.measurements.append(measure(system, load, plan.seconds))
        except LoadError as error:  # The system may still handle the next workload.
            results.notes.append(f"{name}, {load} with {load.value_bytes} B: {error}")


def _record_command(system: System, results: Results) -> None:
    for i, info in enumerate(results.systems):
        if info.system == system.name and not info.command:
            results.systems[i] = msgspec.structs.replace(info, command=system.command())
