"""A simulated cluster with its nodes, network, clients and invariant checkers. The seed determines the run.

For example::

    cluster = SimCluster(seed=7, nodes=3)
    cluster.start()
    cluster.run(1000)  # Virtual milliseconds.
    cluster.kill(cluster.leader())
    cluster.finish()  # Heal all faults and run the final checks.
"""

import random
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import msgspec

from paxos_twisted.checker.history import History
from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import Engine
from paxos_twisted.consensus.records import EpochTransitionRecord, Record
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.observability.trace_types import CHANGE, Transition
from paxos_twisted.server.peers.faults import FaultLayer, FaultRule
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted_lab.simulator import final_checks
from paxos_twisted_lab.simulator.adapters import ADAPTERS
from paxos_twisted_lab.simulator.admin import Operator
from paxos_twisted_lab.simulator.applications import NEXT_FORMAT, Workload, WorkloadProfile
from paxos_twisted_lab.simulator.clients import SimClient
from paxos_twisted_lab.simulator.disk import SimDisk
from paxos_twisted_lab.simulator.invariants import InvariantError
from paxos_twisted_lab.simulator.membership import MembershipTracker
from paxos_twisted_lab.simulator.message_trace import MessageTrace
from paxos_twisted_lab.simulator.model import ReferenceModel
from paxos_twisted_lab.simulator.network import CONNECTION_TIMEOUT_MS, SimNetwork
from paxos_twisted_lab.simulator.node import SimNode
from paxos_twisted_lab.simulator.scheduler import Scheduler, VirtualClock
from paxos_twisted_lab.simulator.trace import Trace
from paxos_twisted_lab.simulator.tuning import TIMEOUT_FACTOR_MAX, Tuning

EVENTS_MAX = 400_000
"""The event limit of a run. Exceeding it indicates a livelock and counts as a liveness violation."""


def make_rng(seed: int | str, name: str) -> random.Random:
    """Create an independent random generator. String seeds are not affected by hash randomization."""
    return random.Random(f"{seed}/{name}")


class SimCluster:
    """The nodes, network and clients of one deterministic simulation run."""

    def __init__(
        self,
        seed: int | str,
        *,
        nodes: int = 3,
        engine: str = "multipaxos",
        application: str | Workload = "bank",
        settings: Any = None,
        snapshot_interval_slots: int = 100_000,
        session_ttl_slots: int = 10_000_000,
        latency_ms: tuple[int, int] = (1, 3),
        disk_ms: tuple[int, int] = (1, 3),
        self_check_interval: int = 1,
        reads_use_log: bool = False,
        has_mixed_tuning: bool = False,
        limits: Limits = LIMITS,
        trace: Trace | None = None,
    ) -> None:
        self.seed = seed
        self.ids = tuple(NodeId(node_id) for node_id in range(1, nodes + 1))
        self.adapter = ADAPTERS[engine]
        self.workload = Workload(application) if isinstance(application, str) else application
        self.limits = limits
        self.settings: Any = msgspec.structs.replace(settings or self.adapter.settings, limits=limits)
        self.snapshot_interval_slots = snapshot_interval_slots
        self.session_ttl_slots = session_ttl_slots
        self.self_check_interval = self_check_interval
        """The number of reactor turns between calls of an engine's `check_invariants`, which scans the whole log.

        The simulator's external invariants are checked at every event regardless.
        """
        self.name = "simulated"
        self.uses_read_index = self.adapter.has_leader and not reads_use_log
        self.has_mixed_tuning = has_mixed_tuning
        self.addresses = {node: f"127.0.0.1:{7100 + node}" for node in self.ids}
        self.trace = trace
        self.scheduler = Scheduler()
        self.message_trace = None if trace is None or trace.on_line is None else MessageTrace(self, trace.on_line)
        self.clock = VirtualClock(self.scheduler)
        """The reactor clock that simulated clients use."""
        sample = self.workload.make_application()
        self.model = ReferenceModel(self.workload.make_application(NEXT_FORMAT))
        self.invariants = self.adapter.make_invariants(self.ids, self.model, sample, self.settings)
        """The invariant checker of the latest epoch."""
        self.membership = MembershipTracker(self)
        self.operator = Operator(self)
        if sample.uses_timestamps:
            self.invariants.strip_timestamp = self.workload.strip_timestamp
        self.network = SimNetwork(self.scheduler, self.make_rng("network"), latency_ms, limits.frame_bytes)
        self.nodes: dict[NodeId, SimNode] = {}
        for node in self.ids:
            disk = SimDisk(node, self.scheduler, self.make_rng(f"disk {node}"), self._on_durable, disk_ms, limits)
            disk.format(f"identity-{node}")
            self.nodes[node] = SimNode(node, self, disk, self.make_rng(f"node {node}"))
            if trace is not None:
                disk.on_trace = self._log_text
        if trace is not None:
            self.network.on_trace = self._log_text
        self.network.add_hosts(self.nodes)
        self.recorder = None if trace is None else trace.recorder
        if self.recorder is not None:
            self.message_trace = self.recorder.attach(self)
        self.clients: list[SimClient] = []
        self.history: History[Any, Any] = History()
        self.unreachable: set[tuple[int, NodeId]] = set()
        """The (client index, node) pairs between which packets are dropped."""
        self.stops: list[tuple[NodeId, str]] = []
        """(node, reason) for each process that stopped itself."""
        self.allowed_stops: set[NodeId] = set()
        """Nodes that may stop or fail to start because of an injected fault."""
        self.banned: set[NodeId] = set()
        """Nodes that were removed, or whose disk was lost or rolled back. They may run, but peers must ignore them."""
        self.slowest_rate = 1.0
        """The lowest clock rate that any node has had."""
        self.is_healed = False
        self._rules: list[FaultRule] = []
        self.client_rng = self.make_rng("clients")

    # Setup

    def make_rng(self, name: str) -> random.Random:
        """Create a random generator that depends only on the cluster's seed and `name`."""
        return make_rng(self.seed, name)

    def get_tuning(self, node: NodeId, incarnation: int) -> Tuning:
        """Return a node's tuning values. With mixed tuning, every restart changes them."""
        tuning = Tuning(self.settings, self.snapshot_interval_slots, self.uses_read_index)
        return tuning.vary(self.make_rng(f"tuning {node} {incarnation}")) if self.has_mixed_tuning else tuning

    def _on_durable(self, node: NodeId, records: Sequence[Record]) -> None:
        if self.recorder is not None:  # Record first, because the invariant check may raise.
            self.recorder.on_durable(node, records)
        self.nodes[node].invariants.on_durable(node, records)
        if records and type(transition := records[-1]) is EpochTransitionRecord:
            self.membership.on_epoch_entered(node, transition.metadata, transition.metadata.epoch_base_slot)

    def make_empty_state(self, format_version: int) -> ReplicatedState:
        """Create an empty replicated state that does not report to the invariant checker."""
        application = self.workload.make_application(format_version)
        application.format = format_version
        is_ordered = ENGINES[self.adapter.name].is_totally_ordered
        return ReplicatedState(application, self.session_ttl_slots, is_ordered=is_ordered, limits=self.limits)

    def start(self) -> None:
        """Schedule all nodes to start within the next 20 ms."""
        rng = self.make_rng("start")
        for node in self.nodes.values():
            self.scheduler.after(int(rng.random() * 20), partial(_start_if_down, node))

    def add_clients(
        self, count: int, profile: WorkloadProfile | None = None, start_ms: int = 0, name: str = ""
    ) -> list[SimClient]:
        """Add and return clients that start in `start_ms` and authenticate as the user `name`."""
        added = []
        for _ in range(count):
            client = SimClient(len(self.clients), self, profile or WorkloadProfile(), name)
            client.start(start_ms + int(self.client_rng.random() * 30))
            self.clients.append(client)
            added.append(client)
        return added

    # Running

    def run(self, ms: int) -> None:
        """Advance virtual time by `ms` milliseconds."""
        self.scheduler.run(self.scheduler.now_ms + ms, EVENTS_MAX)
        self._check_event_limit()

    def run_until(self, condition: Callable[[], bool], timeout_ms: int, description: str) -> int:
        """Run until `condition` holds, and return the elapsed virtual milliseconds.

        Raises:
            InvariantError: The condition does not hold within `timeout_ms`, which is a liveness violation.
        """
        start = self.scheduler.now_ms
        step = self.scheduler.step
        end = start + timeout_ms
        last_checked_ms = -1
        while True:
            if self.scheduler.now_ms != last_checked_ms:  # Evaluate at most once per virtual millisecond.
                last_checked_ms = self.scheduler.now_ms
                if condition():
                    return last_checked_ms - start
            if not step(end):
                raise InvariantError(
                    f"liveness: timed out after {timeout_ms} ms waiting until {description}. {describe(self)}"
                )
            self._check_event_limit()

    def _check_event_limit(self) -> None:
        if self.scheduler.events >= EVENTS_MAX:
            raise InvariantError(f"liveness: more than {EVENTS_MAX} events. {describe(self)}")

    # Inspection

    @property
    def members(self) -> tuple[NodeId, ...]:
        """The members of the latest epoch."""
        return self.invariants.nodes

    def get_live_nodes(self) -> list[NodeId]:
        """Return the members that are running and not banned."""
        return [node_id for node_id in self.members if self.nodes[node_id].is_running and node_id not in self.banned]

    def leader(self) -> NodeId | None:
        """Return the running leader according to the engine adapter, or None if there is none."""
        return self.adapter.find_leader(
            {node_id: node.engine for node_id, node in self.nodes.items() if node.engine is not None}
        )

    def wait_for_leader(self, timeout_ms: int = 5000) -> NodeId:
        """Run until a leader is elected, and return it."""
        self.run_until(lambda: self.leader() is not None, timeout_ms, "a leader is elected")
        leader = self.leader()
        assert leader is not None
        return leader

    def engine(self, node: NodeId) -> Engine:
        """Return the engine of a running node."""
        engine = self.nodes[node].engine
        assert engine is not None
        return engine

    def is_serving(self) -> bool:
        """Return whether all nodes are connected and the leader (in EPaxos, every node) can serve clients."""
        drivers = [host.driver for host in self.nodes.values()]
        if not all(driver is not None and driver.join_guard.is_fully_connected for driver in drivers):
            return False
        if self.adapter.has_leader:
            return self.leader() is not None
        return all(self.engine(node).accepts_proposals for node in self.ids)

    def followers(self) -> list[NodeId]:
        """Return all nodes except the leader."""
        return [node for node in self.ids if node != self.leader()]

    def adu(self, node: NodeId) -> int:
        """Return the node's last applied slot, or -1 if the node is down."""
        state = self.nodes[node].state
        return -1 if state is None else state.applied

    def count_replies(self) -> int:
        """Return the number of successful requests across all clients."""
        return sum(client.reply_count for client in self.clients)

    def leader_changes(self) -> int:
        """Return the number of elections won after the first."""
        return self.invariants.leader_changes

    def disk(self, node: NodeId) -> SimDisk:
        return self.nodes[node].disk

    def log(self, text: Callable[[], str]) -> None:
        """Add a line to the raw trace. `text` is called only if tracing is enabled."""
        if self.trace is not None:
            self.trace.add(self.scheduler.now_ms, text())

    def _log_text(self, text: str) -> None:
        assert self.trace is not None
        self.trace.add(self.scheduler.now_ms, text)

    # Fault injection

    def _trace_fault(self, node: NodeId, description: str, transition: Transition | None = None) -> None:
        """Record a process fault in both the raw trace and the message trace."""
        self.log(lambda: f"node {node} {description}")
        if self.message_trace is not None:
            self.message_trace.on_fault(node, description, transition)

    def trace_change(self, node: NodeId, description: str, transition: Transition | None = None) -> None:
        """Record a change to a node's disk, clock, users or messages in the message trace."""
        if self.message_trace is not None:
            self.message_trace.on_fault(node, description, transition, kind=CHANGE)

    def kill(self, node: NodeId) -> None:
        """Terminate the node's process immediately, as SIGKILL does."""
        host = self.nodes[node]
        if host.is_running:
            self._trace_fault(node, "is killed")
            host.kill()

    def stop(self, node: NodeId) -> None:
        """Shut the node down gracefully, as SIGTERM does: transfer leadership, flush writes and exit."""
        host = self.nodes[node]
        if not host.is_running or host.is_paused:
            return
        self._trace_fault(node, "is asked to stop")
        incarnation = host.incarnation
        host.drain()

        def terminate() -> None:
            if host.is_running and host.incarnation == incarnation:
                host.kill()
                if self.is_healed:
                    self.restart(node)

        self.scheduler.after(30, terminate)

    def cut_power(self, node: NodeId) -> None:
        """Simulate a power loss on the node's host."""
        host = self.nodes[node]
        if host.is_powered:
            self._trace_fault(node, "loses power")
            host.is_powered = False
            host.disk.cut_power()
            host.terminate()

    def restart(self, node: NodeId) -> bool:
        """Start the node if it is down, and return whether it is running."""
        host = self.nodes[node]
        if not host.is_running and not host.start() and node not in self.allowed_stops:
            raise InvariantError(f"unexpected-stop: node {node} fails to start: {host.start_error}")
        return host.is_running

    def on_self_stop(self, node: NodeId, reason: str) -> None:
        """Handle a node that stops itself, which is a violation unless an injected fault explains it."""
        self._trace_fault(node, f"stops: {reason}", None if node in self.members else Transition.REMOVED)
        self.stops.append((node, reason))
        host = self.nodes[node]
        host.kill()
        if node not in self.allowed_stops and not host.disk.has_failed:
            raise InvariantError(f"unexpected-stop: node {node} stops: {reason}")

    def on_rejected(self, node: NodeId, reason: str) -> None:
        """Handle the rejection of a node's data directory, which is a violation unless a fault explains it."""
        self.log(lambda: f"node {node} is rejected: {reason}")
        self.nodes[node].rejections += 1
        if node not in self.allowed_stops:
            raise InvariantError(f"unexpected-stop: node {node} is rejected: {reason}")

    def pause(self, node: NodeId) -> None:
        """Pause the node's process, as SIGSTOP does."""
        host = self.nodes[node]
        if host.is_running:
            self._trace_fault(node, "is paused", Transition.PAUSED)
            host.is_paused = True

    def resume(self, node: NodeId) -> None:
        """Resume a paused process, as SIGCONT does."""
        host = self.nodes[node]
        if host.is_running and host.is_paused:
            self._trace_fault(node, "resumes", Transition.RESUMED)
            host.resume()

    def cut(self, src: NodeId, dst: NodeId, mode: str = "drop") -> None:
        """Cut the link from `src` to `dst`. See `Link.cut` for the modes."""
        self.log(lambda: f"{src}->{dst} cut ({mode})")
        if self.message_trace is not None:
            self.message_trace.on_fault(src, f"can no longer reach node {dst}", Transition.LINK_CUT, peer=dst)
        self.network.cut(src, dst, mode)

    def heal(self, src: NodeId, dst: NodeId) -> None:
        """Heal the link from `src` to `dst`."""
        self.log(lambda: f"{src}->{dst} healed")
        if self.message_trace is not None:
            self.message_trace.on_fault(src, f"can reach node {dst} again", Transition.LINK_HEALED, peer=dst)
        self.network.heal(src, dst)

    def cut_both(self, a: NodeId, b: NodeId, mode: str = "drop") -> None:
        """Cut the link between two nodes in both directions."""
        self.cut(a, b, mode)
        self.cut(b, a, mode)

    def heal_both(self, a: NodeId, b: NodeId) -> None:
        """Heal the link between two nodes in both directions."""
        self.heal(a, b)
        self.heal(b, a)

    def isolate(self, node: NodeId, mode: str = "drop") -> None:
        """Partition a node from all other nodes."""
        for other in self.ids:
            if other != node:
                self.cut_both(node, other, mode)

    def rejoin(self, node: NodeId) -> None:
        """Heal all links of a node."""
        for other in self.ids:
            if other != node:
                self.heal_both(node, other)

    def keep_links(self, pairs: Sequence[tuple[int, int]]) -> None:
        """Cut all links except those between the given pairs."""
        intact = {frozenset(pair) for pair in pairs}
        for a in self.ids:
            for b in self.ids:
                if a < b and frozenset((a, b)) not in intact:
                    self.cut_both(a, b)

    def add_rule(self, rule: FaultRule) -> None:
        """Add a message fault rule."""
        self.set_rules([*self._rules, rule])

    def remove_rule(self, rule: FaultRule) -> None:
        """Remove a message fault rule if it is active."""
        if rule in self._rules:
            self._rules.remove(rule)
        self.set_rules(self._rules)

    def set_rules(self, rules: list[FaultRule]) -> None:
        """Replace all message fault rules."""
        self._rules = rules
        self.log(lambda: f"message faults: {self._rules!r}")
        now_ms = self.scheduler.now_ms
        self.network.faults = (
            FaultLayer(self._rules, self.make_rng(f"faults {now_ms}"), now_ms) if self._rules else None
        )

    def set_clock_rate(self, node: NodeId, rate: float) -> None:
        """Make the node's clock run at `rate` times the speed of virtual time."""
        self.log(lambda: f"clock of node {node} runs at {rate:.2f}")
        self.slowest_rate = min(self.slowest_rate, rate)
        self.nodes[node].clock.set_rate(rate)

    def ban(self, node: NodeId, disk: str = "an older copy of its disk") -> None:
        """Record that the node's disk was replaced, so that its peers are expected to reject it."""
        self.trace_change(node, f"gets {disk}")
        self.banned.add(node)
        self.allowed_stops.add(node)
        for checker in self.membership.epochs:
            checker.mute(node)

    def lose_disk(self, node: NodeId) -> None:
        """Power the host off and replace its disk with a newly initialized, empty one."""
        self.cut_power(node)
        self.ban(node, "an empty disk")
        self.disk(node).format(f"identity-{node}-{self.scheduler.now_ms}")

    # Final checks

    def liveness_timeout_ms(self) -> int:
        """Return the time after the last fault within which all requests must complete and all nodes converge.

        It allows for an election, a connection timeout and two client timeouts, plus one second for state transfer and
        round trips.
        """
        timeouts = [client.profile.timeout_ms for client in self.clients]
        return (
            self.adapter.recovery_bound_ms(self.settings) * (TIMEOUT_FACTOR_MAX if self.has_mixed_tuning else 1)
            + CONNECTION_TIMEOUT_MS
            + 2 * max(timeouts, default=0)
            + 1000
        )

    def finish(self, timeout_ms: int | None = None) -> int:
        """Heal all faults, run the final checks, and return the milliseconds that the cluster took to quiesce.

        Raises:
            InvariantError: Liveness, durability, state equality or linearizability is violated.
        """
        final_checks.heal(self)
        elapsed_ms = final_checks.quiesce(self, timeout_ms or self.liveness_timeout_ms())
        final_checks.check(self)
        return elapsed_ms


def describe(cluster: SimCluster) -> str:
    """Summarize the state of all nodes and clients on one line."""
    parts = []
    for node_id, node in cluster.nodes.items():
        engine = node.engine
        if engine is None:
            parts.append(f"{node_id}: down {node.start_error or node.stop_reason}")
        else:
            paused = "paused " if node.is_paused else ""
            parts.append(f"{node_id}: {paused}{cluster.adapter.describe(engine)}")
    waiting = sum(client.pending for client in cluster.clients)
    done = sum(client.is_done for client in cluster.clients)
    return f"[{'; '.join(parts)}; {done}/{len(cluster.clients)} clients done, {waiting} requests in flight]"


def _start_if_down(node: SimNode) -> None:
    if not node.is_running:
        node.start()
