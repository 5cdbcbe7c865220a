"""Real nodes with default settings on shaped links: `python -m tests.integration.slow_links [ENGINE...]`.

Each cell of the matrix bootstraps a cluster, kills the leader, and lets that node catch up twice under a light load:
first from the log, and then from a snapshot.
"""

import itertools
import os
import re
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from signal import SIGKILL
from typing import Any, Final, NamedTuple

from benchmarks.clusters import run_system
from benchmarks.hosts import VirtualHosts
from benchmarks.systems.paxos_cluster import PaxosTwisted
from paxos_twisted.admin.admin_client import fetch_statuses
from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.config.config import ENGINE_SETTINGS
from paxos_twisted_client import connect

VALUE_BYTES: Final = 50_000
UNLIMITED_MBIT_PER_S: Final = 10_000
TIMEOUT_S: Final = 300.0


class CatchUp(NamedTuple):
    """The cost of one node's catch-up."""

    seconds: float
    bytes_per_byte: float
    longest_write_s: float
    used_snapshot: bool
    elections: int

    def __str__(self) -> str:
        source = "snapshot" if self.used_snapshot else "log"
        return (
            f"{source} in {self.seconds:.1f} s with {self.bytes_per_byte:.2f} bytes per byte, "
            f"{self.elections} elections and writes of up to {self.longest_write_s:.1f} s"
        )


class Result(NamedTuple):
    """The measurements of one cell."""

    failover_s: float
    from_log: CatchUp
    from_snapshot: CatchUp


def run_cell(engine: str, mbit_per_s: int, round_trip_ms: int, missed_bytes: int, directory: Any = None) -> Result:
    """Run one cell. Any failed request raises its exception."""
    system = PaxosTwisted(engine=engine)
    with VirtualHosts(round_trip_ms) as hosts:
        hosts.limit(mbit_per_s)
        system.hosts = hosts
        with run_system(system, directory), connect_client(system) as client:
            client.put("light", "before")
            victim = 1 if engine == "epaxos" else system.leader()
            system.send_signal(victim, SIGKILL)
            failover_s = _time(lambda: client.put("light", "after"))
            catch_ups = []
            for compacts in (False, True):
                system.send_signal(victim, SIGKILL)
                hosts.limit(UNLIMITED_MBIT_PER_S)
                _fill(client, missed_bytes)
                if compacts:
                    _compact(system)
                hosts.limit(mbit_per_s)
                catch_ups.append(_catch_up(system, hosts, client, victim, missed_bytes))
            return Result(failover_s, *catch_ups)


def connect_client(system: PaxosTwisted) -> Any:
    return connect(system.cluster.config_path, identity=system.certificate, timeout=60)


def _fill(client: Any, size: int) -> None:
    with ThreadPoolExecutor(40) as threads:
        list(threads.map(lambda key: client.put(str(key), os.urandom(VALUE_BYTES)), range(size // VALUE_BYTES)))


def _compact(system: PaxosTwisted) -> None:
    for node, status in _get_running(system).items():
        api = system.cluster.apis[node]
        api.post("snapshot", {})
        _wait(lambda: (snapshot := api.status().snapshot) is not None and snapshot.slot >= status.applied)  # noqa: B023


def _catch_up(system: PaxosTwisted, hosts: VirtualHosts, client: Any, node: Any, missed_bytes: int) -> CatchUp:
    before, received_bytes, api = _get_running(system), hosts.count_received_bytes(node), system.cluster.apis[node]
    target = min(status.applied for status in before.values())

    def restart() -> None:
        system.launch(node)
        _wait(lambda: api.readiness_error() is None and api.status().applied >= target)

    with _write_continuously(client) as latencies_s:
        seconds = _time(restart)
    after = _get_running(system)
    return CatchUp(
        seconds,
        (hosts.count_received_bytes(node) - received_bytes) / missed_bytes,
        max(latencies_s),
        bool(re.search(r'messages_received_total.*type="SnapshotData".* [1-9]', api.metrics())),
        max(after[peer].leader_changes - status.leader_changes for peer, status in before.items()),
    )


@contextmanager
def _write_continuously(client: Any) -> Iterator[list[float]]:
    latencies_s, is_done = [], threading.Event()

    def write() -> None:
        while not is_done.wait(0.1):
            latencies_s.append(_time(lambda: client.put("light", "load")))

    with ThreadPoolExecutor() as threads:
        writer = threads.submit(write)
        try:
            yield latencies_s
        finally:
            is_done.set()
        writer.result()


def _get_running(system: PaxosTwisted) -> dict[Any, NodeStatus]:
    statuses = fetch_statuses({node: api.with_timeout(30) for node, api in system.cluster.apis.items()})
    return {node: status for node, status in statuses.items() if isinstance(status, NodeStatus)}


def _wait(condition: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline_s, f"no progress within {TIMEOUT_S:g} s"
        time.sleep(0.2)


def _time(action: Callable[[], object]) -> float:
    started_s = time.monotonic()
    action()
    return time.monotonic() - started_s


if __name__ == "__main__":
    for cell in itertools.product(sys.argv[1:] or ENGINE_SETTINGS, (100, 5), (1, 80, 400)):
        result = run_cell(*cell, missed_bytes=20_000_000)
        print("{}, {} Mbit/s, {} ms:".format(*cell), f"failover in {result.failover_s:.1f} s", *result[1:], sep="\n  ")
