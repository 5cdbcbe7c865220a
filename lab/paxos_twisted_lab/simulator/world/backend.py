"""A backend that runs experiments on a simulated cluster, checking the invariants at every event."""

import platform
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final, cast

import msgspec
from prometheus_client import CollectorRegistry
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime, IStreamClientEndpoint
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from paxos_twisted import __version__
from paxos_twisted.admin.admin_client import NodeError, NodeNotListeningError, NodeUnreachableError
from paxos_twisted.admin.consistency_check import Statuses
from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.checker.failover.model import Event
from paxos_twisted.common.address import Address
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import load, make_config
from paxos_twisted.consensus.events import StepDownCause
from paxos_twisted.observability.events import EventReporter
from paxos_twisted.observability.metrics.catalog import Metrics
from paxos_twisted.observability.metrics.metric_types import NodeLabels
from paxos_twisted.observability.traces.trace_types import TraceLine
from paxos_twisted.security.identity import Identity
from paxos_twisted.server.peers.faults import parse_rule
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted_lab.harness.backend import ClusterError
from paxos_twisted_lab.harness.faults import (
    KILL,
    LEADER_TRANSFER,
    MESSAGE_FAULT,
    PARTITION,
    PAUSE,
    STOP,
    Fault,
    InjectedFault,
    build_message_rules,
)
from paxos_twisted_lab.harness.host_load import HostSample
from paxos_twisted_lab.simulator.checks.invariants import InvariantError
from paxos_twisted_lab.simulator.setup.applications import Workload
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.world.clients import dial
from paxos_twisted_lab.simulator.world.cluster import SimCluster
from paxos_twisted_lab.simulator.world.node import SimNode

READY_TIMEOUT_S: Final = 60.0

POLL_INTERVAL_S: Final = 0.005


class SimulatedBackend:
    """The virtual-time implementation of `paxos_twisted_lab.harness.backend.Backend`.

    Args:
        seed: The seed for all randomness in the cluster.
        directory: The location of the configuration file and the experiment's output.
        **config_options: Cluster options, passed to `make_config`.
    """

    identity: Identity | None = None
    uncertainty_ns = 0

    def __init__(self, seed: int, directory: Path, **config_options: Any) -> None:
        self.directory = directory
        directory.mkdir(parents=True, exist_ok=True)
        path = directory / "cluster.yml"
        path.write_text(make_config(**{"cluster": "simulated", **config_options}))
        self.config = load(path)
        shared = self.config.shared
        self.cluster = SimCluster(
            seed,
            ClusterSpec(
                name=shared.cluster,
                nodes=len(self.config.members),
                engine=shared.engine,
                application=Workload(shared.application, inject_errors=False),
                settings=shared.settings,
                snapshot_interval_slots=shared.snapshot_interval_slots,
                session_ttl_slots=shared.session_ttl_slots,
                self_check_interval=16,
                reads_use_log=shared.reads_use_log,
            ),
        )
        assert self.cluster.spec.addresses == self.config.addresses
        self.clock = cast(IReactorTime, self.cluster.env.clock)
        self.now_ns = self.cluster.env.clock.now_ns
        self._lines: list[TraceLine] = []
        for node, host in self.cluster.nodes.items():
            peers = tuple(str(peer) for peer in self.config.members if peer != node)
            metrics = Metrics(
                CollectorRegistry(), NodeLabels(peers=peers, engine=shared.engine, app=shared.application)
            )
            host.events = EventReporter(node, metrics, self.clock.seconds, self.now_ns)

    def load_factor(self) -> float:
        return 1.0

    def dial(self, address: Address) -> IStreamClientEndpoint:
        return dial(self.cluster.env, 0)(address)

    async def start_nodes(self, *nodes: NodeId) -> None:
        for node in nodes or self.config.members:
            self.cluster.restart(node)
        for node in nodes or self.config.members:
            await self._wait_until(partial(self._is_ready, node), f"node {node} is not ready")

    async def fetch_statuses(self) -> Statuses:
        return {node: self._get_status(host) for node, host in self.cluster.nodes.items()}

    async def fetch_events(self) -> tuple[Event, ...]:
        events = [
            Event(entry["time_ns"], node, entry["event"], entry.get("peer"), entry.get("rnd"), entry.get("cause", ""))
            for node, host in self.cluster.nodes.items()
            if host.events is not None and host.is_running and not host.is_paused
            for entry in host.events.event_log.as_json()
        ]
        return tuple(sorted(events, key=lambda event: event.time_ns))

    async def fetch_trace(self) -> Sequence[TraceLine]:
        """Return the trace lines since the previous call. The first call starts tracing."""
        if self.cluster.tracer.messages is None:
            self.cluster.tracer.trace_messages(self._lines.append)
        lines, self._lines[:] = self._lines[:], []
        return lines

    async def sample_hosts(self) -> Mapping[str, HostSample]:
        return {}

    async def fetch_metrics(self, nodes: Sequence[NodeId]) -> Mapping[NodeId, str]:
        del nodes
        return {}

    async def save_recordings(self) -> None:
        pass

    async def export_recording(self) -> str:
        return ""

    def unsupported_reason(self, fault: Fault) -> str:
        supported = (KILL, STOP, PAUSE, PARTITION, MESSAGE_FAULT, LEADER_TRANSFER)
        return "" if fault.kind in supported else f"the simulated backend does not support the fault {fault.kind!r}"

    async def inject(self, fault: Fault) -> InjectedFault:
        started_ns = self.now_ns()
        cluster = self.cluster
        if fault.kind in (PARTITION, MESSAGE_FAULT):
            for rule in build_message_rules(fault):
                cluster.add_rule(parse_rule(rule))
            return InjectedFault(fault, started_ns, started_ns)
        inject = {
            KILL: cluster.kill,
            STOP: cluster.stop,
            PAUSE: cluster.pause,
            LEADER_TRANSFER: self._transfer_leadership,
        }[fault.kind]
        for index, node in enumerate(fault.nodes):
            if index == 1 and fault.options.get("stagger_s"):
                await deferLater(self.clock, fault.options["stagger_s"])
            inject(node)
        injected = InjectedFault(fault, started_ns, self.now_ns())
        if fault.kind == STOP:
            nodes = [cluster.nodes[node] for node in fault.nodes]
            await self._wait_until(lambda: not any(node.is_running for node in nodes), "a node has not stopped")
        return injected

    async def heal(self, injected: InjectedFault) -> None:
        injected.healed_ns = self.now_ns()
        if injected.fault.kind in (PARTITION, MESSAGE_FAULT):
            for rule in build_message_rules(injected.fault):
                self.cluster.remove_rule(parse_rule(rule))
            return
        for node in injected.fault.nodes:
            self.cluster.resume(node)
        await self.start_nodes(*injected.fault.nodes)

    async def back_up_and_restore(self) -> None:
        """Return None, because the simulator does not support backups."""

    def describe_environment(self) -> Mapping[str, str]:
        shared = self.config.shared
        return {
            "paxos-twisted": __version__,
            "engine": shared.engine,
            "application": shared.application,
            "Python": platform.python_version(),
            "nodes": f"{len(self.config.members)}, simulated, in virtual time",
        }

    def run[Value](self, script: Callable[[], Awaitable[Value]]) -> Value:
        """Run simulation events until the script finishes, and return its result.

        Raises:
            InvariantError: An invariant was violated.
        """
        deferred = Deferred.fromCoroutine(_as_coroutine(script()))
        results: list[Value | Failure] = []
        deferred.addBoth(results.append)
        try:
            self._run_until(results)
        except InvariantError:
            # Stop the nodes so that the script can clean up without further violations.
            for node in self.config.members:
                self.cluster.kill(node)
            deferred.cancel()
            self._run_until(results)
            raise
        (result,) = results
        if isinstance(result, Failure):
            result.raiseException()
        return result

    # Internal helpers

    def _run_until(self, results: list[Any]) -> None:
        scheduler = self.cluster.scheduler
        while not results:
            scheduler.step(scheduler.now_ms + 1000)

    async def _wait_until(self, is_done: Callable[[], bool], timeout_message: str) -> None:
        deadline = self.clock.seconds() + READY_TIMEOUT_S
        while not is_done():
            if self.clock.seconds() > deadline:
                raise ClusterError(f"{timeout_message} after {READY_TIMEOUT_S:g} s")
            await deferLater(self.clock, POLL_INTERVAL_S)

    def _is_ready(self, node: NodeId) -> bool:
        driver = self.cluster.nodes[node].driver
        return driver is not None and not driver.not_ready_reason

    def _transfer_leadership(self, node: NodeId) -> None:
        self.cluster.nodes[node].run_admin_request(lambda driver: driver.engine.resign(StepDownCause.REQUESTED))

    def _get_status(self, host: SimNode) -> NodeStatus | NodeError:
        driver = host.driver
        state = host.state
        events = host.events
        if driver is None or state is None or events is None:
            return NodeNotListeningError("connection refused")
        if host.is_paused:
            return NodeUnreachableError("request timed out")
        status = driver.describe()
        peers = status.get("peers", {})
        status["commands"]["from_snapshot"] = state.slots_from_snapshot
        extra_fields = {
            "cluster": self.config.shared.cluster,
            "node": host.node,
            "uptime_s": (self.cluster.scheduler.now_ms - host.started_ms) / 1000,
            "ready": not driver.not_ready_reason,
            "not_ready": driver.not_ready_reason,
            "peers": {
                str(peer): {**peers.get(str(peer), {}), "up": peer in driver.status.established_peers}
                for peer in self.config.members
                if peer != host.node
            },
            "leader_changes": events.leader_changes,
        }
        if not state.is_discarded:
            # Bypass the instrumented override, which notifies the checker.
            snapshot = ReplicatedState.begin_snapshot(state)
            while snapshot.next_chunk() is not None:
                pass
            extra_fields["state_hash"] = {"slot": snapshot.slot, "digest": snapshot.digest()}
        return msgspec.convert(status | extra_fields, NodeStatus)


async def _as_coroutine[Value](value: Awaitable[Value]) -> Value:
    return await value
