"""Context managers for temporary benchmark clusters."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from benchmarks.compiled import pack_ragged
from benchmarks.load import KEY_COUNT, run_load
from benchmarks.sample import Sample
from benchmarks.systems.paxos_protocol import PaxosSession, encode_deposits
from benchmarks.systems.system import System
from paxos_twisted_lab.local.cluster import LocalCluster


@contextmanager
def scratch_directory(directory: Path | None = None) -> Iterator[Path]:
    """Create a temporary directory under `directory`, or under the current directory.

    The default avoids /tmp, which may be a tmpfs where fsync costs nothing.
    """
    with tempfile.TemporaryDirectory(dir=directory or Path.cwd(), prefix=".bench-", ignore_cleanup_errors=True) as name:
        yield Path(name)


@contextmanager
def run_system(system: System, directory: Path | None) -> Iterator[Path]:
    """Run `system` in a temporary directory, and yield that directory."""
    with scratch_directory(directory) as work_dir:
        try:
            system.start(work_dir)
            yield work_dir
        finally:
            system.stop()


@contextmanager
def run_cluster(directory: Path | None, **options: Any) -> Iterator[LocalCluster]:
    """Run a `LocalCluster` in a temporary directory. `options` are passed to `LocalCluster.create`."""
    with scratch_directory(directory) as work_dir, LocalCluster.create(work_dir, **options) as cluster:
        cluster.start()
        cluster.wait_ready()
        yield cluster


def get_leader_address(cluster: LocalCluster) -> tuple[str, int]:
    """Return the host and port of the leader."""
    address = cluster.config.node(cluster.leader()).address
    return address.host, address.port


def run_deposits(cluster: LocalCluster, connections: int, outstanding: int, seconds: float) -> Sample:
    """Send deposits to the leader of a plaintext bank cluster."""
    address, name = get_leader_address(cluster), cluster.config.shared.cluster
    deposits = pack_ragged(encode_deposits(range(1, KEY_COUNT + 1)))
    return run_load(lambda: PaxosSession(address, 30.0, name, "bank", deposits, 0), connections, outstanding, seconds)
