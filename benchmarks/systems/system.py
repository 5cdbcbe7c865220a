"""The interface that each system under test implements."""

import itertools
import random
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from pathlib import Path
from signal import Signals
from typing import ClassVar

from benchmarks.compiled import ByteArray, pack_ragged
from benchmarks.hosts import Hosts
from benchmarks.load import KEY_COUNT, REQUEST_TIMEOUT_S, VALUE_BYTES, Load, Session, connect, disconnect, run, run_load
from benchmarks.sample import Sample
from benchmarks.systems.daemons import Daemons
from paxos_twisted.security.ca import issue_certificates

CLUSTER = "local"
HEARTBEATS_PER_TIMEOUT = 5
"""ZooKeeper's usual `syncLimit`, and the lowest ratio that etcd accepts."""
FILL_CONNECTIONS = 10
FILL_WINDOW = 25
"""Requests in flight per connection. The total stays below 500, where a ZooKeeper leader starts to throttle."""

Address = tuple[str, int]


class System(ABC):
    """A local cluster of one system, with node IDs from 1.

    Args:
        nodes: The number of nodes.
        timeout_ms: The time after which a silent leader is replaced, or None for the system's default.
    """

    name: ClassVar[str]
    """The name used on the command line."""
    title: str
    """The name shown in tables."""
    warm_up_s: ClassVar[float] = 2.0
    """Duration of the warm-up load at the start of each run."""
    warm_ups_max: ClassVar[int] = 1
    """The warm-up load is repeated until its rate levels off, at most this many times."""

    def __init__(self, nodes: int = 3, timeout_ms: int | None = None) -> None:
        self.timeout_ms = timeout_ms
        self._directory = Path()
        self._daemons = Daemons(self._directory)
        self.nodes = nodes
        self.hosts = Hosts()
        """Where the nodes run. Only etcd and Paxos-Twisted support other hosts, which must be set before `start`."""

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

    def start(self, directory: Path) -> None:
        """Start the nodes with their data in the empty `directory`, and wait until they are ready.

        Raises:
            ClusterError: The nodes did not become ready.
        """
        self._directory = directory.absolute()
        self._daemons = Daemons(directory)
        for node in self._prepare():
            self._start(node)
        self._wait_ready()

    def stop(self) -> None:
        """Kill all processes, ignoring any that have already exited."""
        self._daemons.stop()

    def restart(self, node: int) -> float:
        """Kill a node, start it again, and return the seconds from its launch until all nodes are ready.

        Raises:
            ClusterError: The nodes did not become ready.
        """
        started = self.launch(node)
        self._wait_ready()
        return time.monotonic() - started

    def launch(self, node: int) -> float:
        """Kill a node, start it again without waiting for it, and return the monotonic time of its launch."""
        self._daemons.kill(node)
        started = time.monotonic()
        self._start(node)
        return started

    def send_signal(self, node: int, signal: Signals) -> None:
        """Send a signal to a node."""
        self._daemons.send_signal(node, signal)

    def pid(self, node: int) -> int:
        """Return the process ID of a node."""
        return self._daemons.pid(node)

    def pids(self) -> list[int]:
        """Return the process IDs of the running nodes."""
        return self._daemons.pids()

    def client_cpu_s(self) -> float:
        """Return the cumulative CPU time of the load generator."""
        return time.process_time()

    @abstractmethod
    def leader(self) -> int:
        """Wait for a leader, and return its node ID.

        Raises:
            ClusterError: No leader was elected in time.
        """

    @abstractmethod
    def load(self, load: Load, seconds: float, on_start: Callable[[], None], on_end: Callable[[], None]) -> Sample:
        """Run a workload against the leader. See `benchmarks.load.run_load`.

        Raises:
            LoadError: A request failed or timed out.
            ClusterError: The cluster has no leader, or a node exited.
            OSError: A connection failed.
        """

    @abstractmethod
    def _prepare(self) -> Iterable[int]:
        """Allocate ports, write any configuration files, and return the node IDs."""

    @abstractmethod
    def _start(self, node: int) -> None:
        """Start the process of a node."""

    @abstractmethod
    def _wait_ready(self) -> None:
        """Wait until all nodes are ready."""


class WireSystem(System):
    """A system whose wire protocol the load generator implements directly."""

    _key_count = 0

    @property
    def cert_dir(self) -> Path:
        """The directory that holds all certificates and keys."""
        return self._directory / "certs"

    @property
    def certificate(self) -> Path:
        """The client certificate."""
        return self.cert_dir / "operator.crt"

    @abstractmethod
    def addresses(self) -> dict[int, Address]:
        """Return the client address of each node."""

    @abstractmethod
    def dial(self, address: Address, timeout_s: float, bodies: ByteArray, first_body: int) -> Session:
        """Open a session that cycles through `bodies`.

        Raises:
            OSError: The connection failed.
        """

    @abstractmethod
    def encode_read(self, key: str) -> bytes:
        """Encode the body of a read."""

    @abstractmethod
    def encode_write(self, key: str, value: bytes) -> bytes:
        """Encode the body of a write to an existing key."""

    def encode_create(self, key: str, value: bytes) -> bytes:
        """Encode the body of a write to a new key."""
        return self.encode_write(key, value)

    def build_requests(self, load: Load) -> ByteArray:
        """Build one request per key, in random order and with incompressible values."""
        rng = random.Random(0)
        keys = map(format_key, rng.sample(range(load.keys), load.keys))
        return pack_ragged(
            [
                self.encode_read(key)
                if index % 10 < load.reads
                else self.encode_write(key, rng.randbytes(load.value_bytes))
                for index, key in enumerate(keys)
            ]
        )

    def load(self, load: Load, seconds: float, on_start: Callable[[], None], on_end: Callable[[], None]) -> Sample:
        self.fill(load.keys)
        dial = self._make_dialer(self.build_requests(load), load.connections)
        return run_load(dial, load.connections, load.outstanding, seconds, on_start, on_end, load.rate)

    def fill(self, keys: int) -> None:
        """Create keys, `KEY_COUNT` at a time, until there are at least `keys`."""
        if self._key_count >= keys:
            return
        sessions = connect(self._make_dialer(self.build_requests(Load(1, 1)), FILL_CONNECTIONS), FILL_CONNECTIONS)
        try:
            while self._key_count < keys:
                names = map(format_key, range(self._key_count, self._key_count + KEY_COUNT))
                bodies = pack_ragged([self.encode_create(name, random.randbytes(VALUE_BYTES)) for name in names])
                for session in sessions:
                    session.bodies = bodies
                for _ in range(KEY_COUNT // FILL_CONNECTIONS // FILL_WINDOW):
                    run(sessions, FILL_WINDOW, 0.0, REQUEST_TIMEOUT_S)
                self._key_count += KEY_COUNT
        finally:
            disconnect(sessions)

    def _make_dialer(self, bodies: ByteArray, connections: int) -> Callable[[], Session]:
        """Return a function that opens sessions to the leader, at evenly spaced positions in `bodies`."""
        address, positions = self.addresses()[self.leader()], itertools.count(0, len(bodies) // connections)
        return lambda: self.dial(address, REQUEST_TIMEOUT_S, bodies, next(positions))

    def _issue_certificates(self, nodes: Iterable[int]) -> None:
        issue_certificates(self.cert_dir, CLUSTER, {node: [self.hosts.get_address(node)] for node in nodes})


def format_key(index: int) -> str:
    """Return a key that is valid in every system."""
    return f"/k{index:07d}"
