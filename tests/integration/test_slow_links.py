"""A few cells of the matrix in `tests.integration.slow_links`, which `make slow-links` runs in full."""

from pathlib import Path

import pytest

from benchmarks.clusters import run_system
from benchmarks.hosts import VirtualHosts
from benchmarks.systems.paxos_cluster import PaxosTwisted
from tests.integration.slow_links import connect_client, run_cell

pytestmark = pytest.mark.integration


@pytest.fixture(autouse=True)
def require_virtual_hosts() -> None:
    if reason := VirtualHosts.unavailable_reason():
        pytest.skip(reason)


@pytest.mark.parametrize(
    ("engine", "mbit_per_s", "round_trip_ms"), [("multipaxos", 5, 400), ("primary-backup", 5, 80), ("epaxos", 5, 1)]
)
def test_node_fails_and_catches_up(engine: str, mbit_per_s: int, round_trip_ms: int, tmp_path: Path) -> None:
    result = run_cell(engine, mbit_per_s, round_trip_ms, 10_000_000, tmp_path)  # Compaction retains 8 MiB.
    assert (result.from_log.used_snapshot, result.from_snapshot.used_snapshot) == (False, True)
    assert max(result.from_log.bytes_per_byte, result.from_snapshot.bytes_per_byte) < 2


def test_cluster_works_on_a_path_that_drops_large_packets(tmp_path: Path) -> None:
    system = PaxosTwisted()
    with VirtualHosts(1) as system.hosts:
        for node in system.hosts.nodes:
            system.hosts.set_mtu(1300, node)
        with run_system(system, tmp_path), connect_client(system) as client:
            client.put("large", bytes(10_000))
