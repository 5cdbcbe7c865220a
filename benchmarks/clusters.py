"""Clusters that run while something is measured, and where they write."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from benchmarks.load import run_load
from benchmarks.sample import Sample
from benchmarks.systems.paxos_cluster import bank_session
from benchmarks.systems.system import System
from paxos_twisted_lab.local.cluster import LocalCluster


@contextmanager
def scratch(directory: Path | None = None) -> Iterator[Path]:
    """A new folder in `directory`, or here. Not under /tmp: that may be memory, where a sync costs nothing."""
    with tempfile.TemporaryDirectory(dir=directory or Path.cwd(), prefix=".bench-", ignore_cleanup_errors=True) as name:
        yield Path(name)


@contextmanager
def running(system: System, directory: Path | None) -> Iterator[Path]:
    """Let a system serve, in a folder of its own."""
    with scratch(directory) as folder:
        try:
            system.start(folder)
            yield folder
        finally:
            system.stop()


@contextmanager
def serving(directory: Path | None, **about: Any) -> Iterator[LocalCluster]:
    """The same for a cluster of ours, see `LocalCluster.create`."""
    with scratch(directory) as folder, LocalCluster.create(folder, **about) as cluster:
        cluster.start()
        cluster.wait_ready()
        yield cluster


def leader_at(cluster: LocalCluster) -> tuple[str, int]:
    """Its address."""
    address = cluster.config.node(cluster.leader()).address
    return address.host, address.port


def deposit(cluster: LocalCluster, connections: int, outstanding: int, seconds: float) -> Sample:
    """Load the leader of a bank with single deposits, in clear text."""
    where, name = leader_at(cluster), cluster.config.shared.cluster
    return run_load(lambda: bank_session(where, 30.0, name, 0), connections, outstanding, seconds)
