"""Sections that compare the etcd application with etcd in a reconnect storm, with a hung disk, and with many keys."""

import statistics
from functools import partial
from typing import Final

from benchmarks.hosts import get_hung_disk_unavailable_reason, hang_disk
from benchmarks.load import KEY_COUNT, VALUE_BYTES
from benchmarks.measure import wait_until_idle
from benchmarks.outage import measure_outage
from benchmarks.results import Metrics
from benchmarks.runner import Runner
from benchmarks.storm import measure_storm
from benchmarks.systems.system import WireSystem
from benchmarks.usage import read_memory

STORM_CLIENTS: Final = 1200
HUNG_DISK_S: Final = 8.0
"""How long writes are observed after a disk hangs. It is several times the time that either system needs to notice."""
FIRST_KEYS: Final = 100_000
"""The keys that exist before memory is measured. Writing them fills the caches, which do not grow with the state."""
ADDED_KEYS: Final = 200_000


def run_storm(runner: Runner) -> None:
    """Measure the time until a survivor serves all clients of a crashed node."""
    clients = max(int(STORM_CLIENTS * runner.plan.request_fraction), 1)
    with runner.start(runner.create_etcd_servers(), warm_up=False) as systems:
        for system in systems * runner.plan.rounds:
            runner.record(system.title, clients, partial(measure_storm, system, clients))


def run_hung_disk(runner: Runner) -> None:
    """Measure the longest time without an acknowledged write, after the leader's disk hangs."""
    if reason := get_hung_disk_unavailable_reason():
        runner.skip(reason)
        return
    with runner.start(runner.create_etcd_servers(), warm_up=False) as systems:
        for system in systems * runner.plan.rounds:
            runner.record(system.title, "hung disk at the leader", partial(_hang_leader_disk, system))


def _hang_leader_disk(system: WireSystem) -> Metrics:
    return {"outage_ms": measure_outage(system, hang_disk, HUNG_DISK_S) * 1e3}


def run_memory(runner: Runner) -> None:
    """Measure how much a node's memory grows with each new key."""
    first, added = (
        max(int(keys * runner.plan.request_fraction) // KEY_COUNT, 1) * KEY_COUNT for keys in (FIRST_KEYS, ADDED_KEYS)
    )
    case = f"{first:,} to {first + added:,} keys of {VALUE_BYTES} bytes"
    for server in runner.create_etcd_servers():
        with runner.start([server], warm_up=False) as systems:
            for system in systems:
                runner.record(system.title, case, partial(_measure_growth, system, first, added))


def _measure_growth(system: WireSystem, first: int, added: int) -> Metrics:
    resident_before, anonymous_before = _fill_and_read_memory(system, first)
    resident_after, anonymous_after = _fill_and_read_memory(system, first + added)
    return {
        "resident_per_key": (resident_after - resident_before) / added,
        "anonymous_per_key": (anonymous_after - anonymous_before) / added,
        "resident_mib": resident_after / 2**20,
    }


def _fill_and_read_memory(system: WireSystem, keys: int) -> tuple[float, float]:
    """Return the mean resident and anonymous bytes of a node that has this many keys."""
    system.fill(keys)
    wait_until_idle(system)
    nodes = [read_memory(pid) for pid in system.pids()]
    return (
        statistics.mean(node.resident_bytes for node in nodes),
        statistics.mean(node.anonymous_bytes for node in nodes),
    )
