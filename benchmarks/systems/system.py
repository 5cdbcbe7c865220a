"""The interface that each system under test implements."""

import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from pathlib import Path
from typing import ClassVar

from benchmarks.load import KEY_COUNT, Load, Session, connect, disconnect, run, run_load
from benchmarks.outage import run_outage
from benchmarks.sample import Sample

READY_TIMEOUT_S = 60.0
"""Startup timeout. It allows for a JVM on a busy host."""
TIMEOUT_S = 10.0
"""Socket timeout for connection setup."""

PRELOAD_KEYS_PER_SESSION = 13
"""Number of keys that each connection writes before a read workload. It must divide `KEY_COUNT`."""

Address = tuple[str, int]


class System(ABC):
    """A local cluster of one system, with node IDs from 1. It can be started and stopped repeatedly."""

    name: ClassVar[str]
    """The name used on the command line."""
    title: ClassVar[str]
    """The name shown in tables."""
    measures_writes: ClassVar[bool] = True
    """Whether to measure writes. If False, only read-only workloads run."""
    supports_value_sizes: ClassVar[bool] = True
    """Whether the value size is configurable."""
    supports_batches: ClassVar[bool] = False
    """Whether a request can contain a batch of operations."""
    supports_reads: ClassVar[bool] = True
    """Whether the system has read requests."""
    warm_up_s: ClassVar[float] = 2.0
    """Duration of the warm-up load at the start of each run."""

    def __init__(self, nodes: int = 3) -> None:
        self.nodes = nodes

    @classmethod
    @abstractmethod
    def unavailable_reason(cls) -> str | None:
        """Return why the system cannot run on this host and how to install it, or None if it can run."""

    @abstractmethod
    def version(self) -> str:
        """Return the versions of the system and its runtime."""

    @abstractmethod
    def settings(self) -> list[str]:
        """Describe the durability guarantees and any non-default settings."""

    @abstractmethod
    def command(self) -> str:
        """Return the command line of node 1."""

    @abstractmethod
    def start(self, directory: Path) -> None:
        """Start the nodes with their data in the empty `directory`, and wait until they are ready.

        Raises:
            ClusterError: The nodes did not become ready.
        """

    @abstractmethod
    def stop(self) -> None:
        """Kill all processes, ignoring any that have already exited."""

    @abstractmethod
    def restart(self, node: int) -> None:
        """Restart a killed node, and wait until all nodes are ready.

        Raises:
            ClusterError: The nodes did not become ready.
        """

    @abstractmethod
    def leader(self) -> int:
        """Wait for a leader, and return its node ID.

        Raises:
            ClusterError: No leader was elected in time.
        """

    @abstractmethod
    def kill(self, node: int) -> None:
        """Kill a node with SIGKILL."""

    @abstractmethod
    def pids(self) -> list[int]:
        """Return the process IDs of the running nodes."""

    @abstractmethod
    def client_cpu_s(self) -> float:
        """Return the cumulative CPU time of the load generator."""

    @abstractmethod
    def load(self, load: Load, seconds: float, on_start: Callable[[], None], on_end: Callable[[], None]) -> Sample:
        """Run a closed-loop workload against the leader. See `benchmarks.load.run_load`.

        Raises:
            LoadError: A request failed or timed out.
            ClusterError: The cluster has no leader, or a node exited.
            OSError: A connection failed.
        """

    @abstractmethod
    def measure_outage(self) -> float:
        """Kill the leader under load, and return the longest client gap in seconds. See `benchmarks.outage`.

        Raises:
            OutageError: A client did not recover in time.
            ClusterError: The cluster has no leader, or a node exited.
        """


class WireSystem(System):
    """A system whose wire protocol the load generator implements directly."""

    @abstractmethod
    def addresses(self) -> dict[int, Address]:
        """Return the client address of each node."""

    @abstractmethod
    def dial(self, address: Address, timeout_s: float, load: Load, first_key: int) -> Session:
        """Open a session that sends the requests of `load`, starting at key index `first_key`.

        Raises:
            OSError: The connection failed.
        """

    def client_cpu_s(self) -> float:
        return time.process_time()

    def load(self, load: Load, seconds: float, on_start: Callable[[], None], on_end: Callable[[], None]) -> Sample:
        address = self.addresses()[self.leader()]
        if load.reads:
            self._preload(address, load._replace(reads=0))
        session_count = 0

        def dial() -> Session:
            nonlocal session_count
            session_count += 1
            # The prime stride starts each session at a different key.
            return self.dial(address, TIMEOUT_S, load, session_count * 7919)

        return run_load(dial, load.connections, load.outstanding, seconds, on_start, on_end)

    def _preload(self, address: Address, load: Load) -> None:
        """Write a value of the workload's size to every key."""
        starts = iter(range(0, KEY_COUNT, PRELOAD_KEYS_PER_SESSION))
        sessions = connect(
            lambda: self.dial(address, TIMEOUT_S, load, next(starts)), KEY_COUNT // PRELOAD_KEYS_PER_SESSION
        )
        for _ in range(PRELOAD_KEYS_PER_SESSION):
            run(sessions, 1, 0.0, TIMEOUT_S)
        disconnect(sessions)

    def measure_outage(self) -> float:
        leader, addresses = self.leader(), self.addresses()
        return run_outage(
            lambda address, timeout_s: self.dial(address, timeout_s, Load(1, 1), 0),
            list(addresses.values()),
            addresses[leader],
            lambda: self.kill(leader),
        )
