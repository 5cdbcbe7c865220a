"""Shared base for backends that run real nodes. Blocking admin API calls run in the reactor's thread pool."""

import contextlib
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IStreamClientEndpoint
from twisted.internet.task import deferLater, react
from twisted.internet.threads import deferToThread

from paxos_twisted.admin.admin_client import AdminClient, NodeError, make_admin_clients, query_all
from paxos_twisted.checker.failover.model import Event
from paxos_twisted.cli.trace import NodeRecordings, fetch_recordings, render_recording
from paxos_twisted.common.address import Address
from paxos_twisted.common.clock import monotonic_reactor, to_wall_time_ns
from paxos_twisted.common.limits import ADMIN_TIMEOUT_S
from paxos_twisted.common.process import tune_garbage_collection
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import Config
from paxos_twisted.observability.traces.trace_types import TraceBatch, TraceLine
from paxos_twisted.security.identity import load_client_identity
from paxos_twisted.transport.transport import TcpEndpoint
from paxos_twisted_lab.harness.backend import ClusterError
from paxos_twisted_lab.harness.faults import LEADER_TRANSFER, Fault, build_message_rules
from paxos_twisted_lab.harness.host_load import HostSample, sample_host
from paxos_twisted_lab.local import maintenance
from paxos_twisted_lab.local.load_factor import load_factor

SETTLE_DELAY_S = 0.05
"""Delay after fetching recordings. Fetching stalls the clients, and that must not count toward the next outage."""


class ExperimentInterruptedError(Exception):
    """The user interrupted the experiment with Ctrl-C."""


class LiveBackend:
    """The part of `paxos_twisted_lab.harness.backend.Backend` that needs only client and admin API access."""

    def __init__(self, config: Config, directory: Path, timeout_s: float = ADMIN_TIMEOUT_S) -> None:
        """Create the backend. `timeout_s` applies to each admin API request."""
        self.config = config
        self.directory = directory
        self.clock: Any = monotonic_reactor()
        self.identity = load_client_identity(config.cert_dir) if config.tls_enabled else None
        self.apis = make_admin_clients(config, timeout_s)
        self.clock_offsets_ns: Mapping[NodeId, int] = {}
        """Offset of each remote node's wall clock from the local one."""
        self.uncertainty_ns = 0
        """Maximum error of `clock_offsets_ns`."""
        self._last_traces: dict[NodeId, TraceBatch] = {}
        self._saved_recordings: NodeRecordings = {}

    def now_ns(self) -> int:
        """Return this host's monotonic time."""
        return time.monotonic_ns()

    def load_factor(self) -> float:
        return load_factor()

    def dial(self, address: Address) -> IStreamClientEndpoint:
        return TcpEndpoint(self.clock, self.config.tunnel.get(address, address), self.identity)

    async def fetch_events(self) -> tuple[Event, ...]:
        responses = await deferToThread(query_all, self.responsive_apis(), AdminClient.events)
        events = [
            Event(self._to_local_ns(node, event.time_ns), int(node), event.event, event.peer, event.rnd, event.cause)
            for node, node_events in responses.items()
            if not isinstance(node_events, NodeError)
            for event in node_events
        ]
        return tuple(sorted(events, key=lambda event: event.time_ns))

    async def fetch_trace(self) -> Sequence[TraceLine]:

        def fetch(api: AdminClient) -> TraceBatch:
            return api.poll_trace(self._last_traces.get(api.node, TraceBatch()))

        responses = await deferToThread(query_all, self.responsive_apis(), fetch)
        traces = {node: trace for node, trace in responses.items() if isinstance(trace, TraceBatch)}
        self._last_traces |= traces
        lines = [
            replace(line, time_ns=self._to_local_ns(node, line.time_ns))
            for node, trace in traces.items()
            for line in trace.lines
        ]
        return sorted(lines, key=lambda line: line.time_ns)

    async def sample_hosts(self) -> Mapping[str, HostSample]:
        return {"this host": sample} if (sample := sample_host()) else {}

    async def fetch_metrics(self, nodes: Sequence[NodeId]) -> Mapping[NodeId, str]:
        responses = await deferToThread(query_all, [self.apis[node] for node in nodes], AdminClient.metrics)
        return {node: text for node, text in responses.items() if isinstance(text, str)}

    async def save_recordings(self) -> None:
        self._saved_recordings = await deferToThread(self._fetch_recordings)
        await deferLater(self.clock, SETTLE_DELAY_S)

    async def export_recording(self) -> str:
        recordings = await deferToThread(self._fetch_recordings)
        if not recordings:
            return ""
        # Rendering would stall the clients, which share the reactor.
        return await deferToThread(render_recording, self.config, recordings, self._saved_recordings)

    async def back_up_and_restore(self) -> tuple[str, str]:
        """Restore a new backup into a cluster on this host, and return both state digests."""
        return await deferToThread(maintenance.back_up_and_restore, self.config, self.directory)

    def responsive_apis(self) -> Sequence[AdminClient]:
        """Return the admin clients of the nodes that are expected to respond."""
        return list(self.apis.values())

    def send_fault_request(self, fault: Fault, *, heal: bool = False) -> None:
        """Inject or heal a fault through the nodes' admin API.

        Raises:
            ClusterError: A node rejected the request or was unreachable.
        """
        rules = [] if heal else build_message_rules(fault)
        name, body = ("handover", {}) if fault.kind == LEADER_TRANSFER else ("fault", {"seed": 0, "rules": rules})
        for node in fault.nodes:
            try:
                self.apis[node].post(name, body)
            except NodeError as error:
                raise ClusterError(f"node {node}: {error}") from error

    def run[Value](self, script: Callable[[], Awaitable[Value]]) -> Value:
        """Run the global reactor until `script` completes, and return its result.

        Raises:
            ExperimentInterruptedError: The user pressed Ctrl-C, and the script was canceled.
        """
        tune_garbage_collection()  # Frequent collections would traverse the whole history and stall the clients.
        results: list[Value] = []

        async def run_and_store() -> None:
            with contextlib.suppress(CancelledError):
                results.append(await script())

        def start(_: object) -> Deferred[None]:
            done = Deferred.fromCoroutine(run_and_store())

            def cancel() -> Deferred[None]:
                done.cancel()
                return done

            self.clock.addSystemEventTrigger("before", "shutdown", cancel)
            return done

        code: object = None
        try:
            react(start)
        except SystemExit as error:  # `react` always ends by raising SystemExit.
            code = error.code
        if results:
            return results[0]
        if code:
            raise SystemExit(1)  # `react` has already logged the exception to stderr.
        raise ExperimentInterruptedError

    def _fetch_recordings(self) -> NodeRecordings:
        try:
            return fetch_recordings({api.node: api for api in self.responsive_apis()})
        except NodeError:
            return {}

    def _to_local_ns(self, node: NodeId, time_ns: int) -> int:
        """Convert a node's wall-clock timestamp to the local monotonic clock."""
        return time_ns - self.clock_offsets_ns.get(node, 0) - to_wall_time_ns(0)
