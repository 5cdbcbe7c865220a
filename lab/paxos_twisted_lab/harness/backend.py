"""The interface between experiments and the cluster under test.

Experiments use a `Backend` through `paxos_twisted_lab.experiments.scripting.Experiment`. The same script therefore
runs on local processes, on remote hosts and in the simulator, provided that the backend supports its faults.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple, Protocol, runtime_checkable

lazy from twisted.internet.interfaces import IReactorTime, IStreamClientEndpoint

from paxos_twisted.admin.consistency_check import Statuses
from paxos_twisted.checker.failover.model import Event
from paxos_twisted.common.address import Address
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import Config
from paxos_twisted.observability.traces.trace_types import TraceLine
from paxos_twisted.security.identity import Identity
from paxos_twisted_lab.harness.faults import Fault, InjectedFault
from paxos_twisted_lab.harness.host_load import HostSample


class ClusterError(Exception):
    """A cluster operation failed or timed out. The message is suitable for display."""


class UnsupportedFaultError(ClusterError):
    """The backend does not support the requested fault. This does not indicate a bug in the cluster."""


class Backend(Protocol):
    """A cluster under test. Its coroutine methods raise `ClusterError` on failure or timeout."""

    config: Config
    identity: Identity | None
    """The TLS identity for clients, or None if connections are plaintext."""
    uncertainty_ns: int
    """Maximum error of node timestamps relative to `now_ns`."""

    @property
    def clock(self) -> IReactorTime:
        """The reactor to pass to the client library."""
        ...

    def now_ns(self) -> int:
        """Return the current time on the clock used for all recorded timestamps."""
        ...

    def load_factor(self) -> float:
        """Return the factor by which to scale timeouts to allow for a busy host."""
        ...

    def dial(self, address: Address) -> IStreamClientEndpoint:
        """Return a client endpoint for a node's address."""
        ...

    async def start_nodes(self, *nodes: NodeId) -> None:
        """Start the given nodes (all by default), and wait until they are ready."""
        ...

    async def fetch_statuses(self) -> Statuses:
        """Return each node's status, or the error that prevented fetching it."""
        ...

    async def fetch_events(self) -> tuple[Event, ...]:
        """Return the connection and leadership events of the running nodes, with times on the `now_ns` clock."""
        ...

    async def fetch_trace(self) -> Sequence[TraceLine]:
        """Return the trace lines produced since the previous call, with times on the `now_ns` clock."""
        ...

    async def sample_hosts(self) -> Mapping[str, HostSample]:
        """Return the CPU counters of the hosts that run nodes or clients, by name."""
        ...

    async def fetch_metrics(self, nodes: Sequence[NodeId]) -> Mapping[NodeId, str]:
        """Return the metrics of those `nodes` that respond, in the Prometheus text format."""
        ...

    async def save_recordings(self) -> None:
        """Keep the nodes' current recordings, so that `export_recording` can show a node that has since crashed."""
        ...

    async def export_recording(self) -> str:
        """Return an HTML page that replays recent activity, or "" if no recording is available."""
        ...

    def unsupported_reason(self, fault: Fault) -> str:
        """Return why this backend cannot inject `fault`, or "" if it can."""
        ...

    async def inject(self, fault: Fault) -> InjectedFault:
        """Inject a fault, and return a record of when it took effect."""
        ...

    async def heal(self, injected: InjectedFault) -> None:
        """Undo a fault, and wait until any restarted nodes are ready."""
        ...

    async def back_up_and_restore(self) -> tuple[str, str] | None:
        """Take a backup and restore it into a second cluster.

        Returns:
            The state digests of the backup and of the restored cluster, or None if the backend does not support
            backups.
        """
        ...

    def describe_environment(self) -> Mapping[str, str]:
        """Return version and host information for reports."""
        ...

    @property
    def directory(self) -> Path:
        """The directory for histories, logs and reports."""
        ...

    def run[Value](self, script: Callable[[], Awaitable[Value]]) -> Value:
        """Run the event loop until `script` completes, and return its result."""
        ...


class RemoteHistory(NamedTuple):
    """The history of a client on another host."""

    host: str
    lines: Sequence[bytes]
    """The lines of the history, with times on the `Backend.now_ns` clock."""
    reads: int
    """The number of reads that bypassed the log."""


@runtime_checkable
class RemoteClientRunner(Protocol):
    """A backend that can also run clients on separate hosts."""

    async def run_remote_clients(self, count: int, requests: int, seed: int) -> Sequence[RemoteHistory]:
        """Run one client on each of the first `count` hosts, and return their histories."""
        ...
