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
from paxos_twisted.consensus.records import Bridge, Record
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.observability.trace_types import CHANGE
from paxos_twisted.server.peers.faults import FaultLayer, Rule
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted_lab.simulator import final_checks
from paxos_twisted_lab.simulator.adapters import SUBJECTS
from paxos_twisted_lab.simulator.admin import Operator
from paxos_twisted_lab.simulator.applications import NEXT, Habits, Workload
from paxos_twisted_lab.simulator.clients import User
from paxos_twisted_lab.simulator.disk import SimDisk
from paxos_twisted_lab.simulator.invariants import Violation
from paxos_twisted_lab.simulator.membership import Membership
from paxos_twisted_lab.simulator.message_trace import Story
from paxos_twisted_lab.simulator.model import Model
from paxos_twisted_lab.simulator.network import CONNECTION_TIMEOUT_MS, SimNetwork
from paxos_twisted_lab.simulator.node import SimNode
from paxos_twisted_lab.simulator.scheduler import Scheduler, VirtualClock
from paxos_twisted_lab.simulator.trace import Trace

EVENTS_MAX = 400_000
"""The event limit of a run. Exceeding it indicates a livelock and counts as a liveness violation."""


def stream_of(seed: int | str, name: str) -> random.Random:
    """Create an independent random generator. String seeds are not affected by hash randomization."""
    return random.Random(f"{seed}/{name}")


class Cluster:
    """The nodes, network and clients of one deterministic simulation run."""

    def __init__(
        self,
        seed: int | str,
        *,
        nodes: int = 3,
        engine: str = "multipaxos",
        application: str | Workload = "bank",
        settings: Any = None,
        snapshot_every: int = 100_000,
        session_expiry: int = 10_000_000,
        latency_ms: tuple[int, int] = (1, 3),
        disk_ms: tuple[int, int] = (1, 3),
        self_check_every: int = 1,
        reads_take_slots: bool = False,
        limits: Limits = LIMITS,
        trace: Trace | None = None,
    ) -> None:
        self.seed = seed
        self.ids = tuple(NodeId(number) for number in range(1, nodes + 1))
        self.subject = SUBJECTS[engine]
        self.workload = Workload(application) if isinstance(application, str) else application
        self.limits = limits
        self.settings: Any = msgspec.structs.replace(settings or self.subject.settings, limits=limits)
        self.snapshot_every = snapshot_every
        self.session_expiry = session_expiry
        self.self_check_every = self_check_every
        """The number of reactor turns between calls of an engine's `check_invariants`, which scans the whole log.

        The simulator's external invariants are checked at every event regardless.
        """
        self.name = "simulated"
        self.takes_reads = self.subject.has_leader and not reads_take_slots
        self.addresses = {node: f"127.0.0.1:{7100 + node}" for node in self.ids}
        self.trace = trace
        self.scheduler = Scheduler()
        self.story = None if trace is None or trace.tell is None else Story(self, trace.tell)
        self.clock = VirtualClock(self.scheduler)
        """The reactor clock that simulated clients use."""
        sample = self.workload.application()
        self.model = Model(self.workload.application(NEXT))
        self.invariants = self.subject.invariants(self.ids, self.model, sample, self.settings)
        """The invariant checker of the latest epoch."""
        self.membership = Membership(self)
        self.operator = Operator(self)
        if sample.stamps:
            self.invariants.unstamped = self.workload.unstamped
        self.network = SimNetwork(self.scheduler, self.stream("network"), latency_ms, limits.frame_bytes)
        self.nodes: dict[NodeId, SimNode] = {}
        for node in self.ids:
            disk = SimDisk(node, self.scheduler, self.stream(f"disk {node}"), self._on_durable, disk_ms, limits)
            disk.format(f"identity-{node}")
            self.nodes[node] = SimNode(node, self, disk, self.stream(f"node {node}"))
            if trace is not None:
                disk.on_trace = self._note_text
        if trace is not None:
            self.network.on_trace = self._note_text
        self.network.add_hosts(self.nodes)
        self.film = None if trace is None else trace.film
        if self.film is not None:
            self.story = self.film.watch(self)
        self.clients: list[User] = []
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
        self._rules: list[Rule] = []
        self.client_rng = self.stream("clients")

    # Setup

    def stream(self, name: str) -> random.Random:
        """Create a random generator that depends only on the cluster's seed and `name`."""
        return stream_of(self.seed, name)

    def _on_durable(self, node: NodeId, records: Sequence[Record]) -> None:
        if self.film is not None:  # Record first, because the invariant check may raise.
            self.film.durable(node, records)
        self.nodes[node].invariants.on_durable(node, records)
        if records and type(bridge := records[-1]) is Bridge:
            self.membership.entered(node, bridge.standing, bridge.standing.begins)

    def empty_state(self, format_no: int) -> ReplicatedState:
        """Create an empty replicated state that does not report to the invariant checker."""
        application = self.workload.application(format_no)
        application.format = format_no
        is_ordered = ENGINES[self.subject.name].is_ordered
        return ReplicatedState(application, self.session_expiry, is_ordered=is_ordered, limits=self.limits)

    def start(self) -> None:
        """Schedule all nodes to start within the next 20 ms."""
        rng = self.stream("start")
        for node in self.nodes.values():
            self.scheduler.after(int(rng.random() * 20), partial(_start_first, node))

    def add_clients(self, count: int, habits: Habits | None = None, start_ms: int = 0, name: str = "") -> list[User]:
        """Add and return clients that start in `start_ms` and authenticate as the user `name`."""
        added = []
        for _ in range(count):
            user = User(len(self.clients), self, habits or Habits(), name)
            user.start(start_ms + int(self.client_rng.random() * 30))
            self.clients.append(user)
            added.append(user)
        return added

    # Running

    def run(self, ms: int) -> None:
        """Advance virtual time by `ms` milliseconds."""
        self.scheduler.run(self.scheduler.now_ms + ms, EVENTS_MAX)
        self._check_events()

    def run_until(self, condition: Callable[[], bool], bound_ms: int, what: str) -> int:
        """Run until `condition` holds, and return the elapsed virtual milliseconds.

        Raises:
            InvariantError: The condition does not hold within `timeout_ms`, which is a liveness violation.
        """
        start = self.scheduler.now_ms
        step = self.scheduler.step
        end = start + bound_ms
        checked = -1
        while True:
            if self.scheduler.now_ms != checked:  # Evaluate at most once per virtual millisecond.
                checked = self.scheduler.now_ms
                if condition():
                    return checked - start
            if not step(end):
                raise Violation(f"LIV: {what}: not within {bound_ms} ms. {describe(self)}")
            self._check_events()

    def _check_events(self) -> None:
        if self.scheduler.events >= EVENTS_MAX:
            raise Violation(f"LIV: more than {EVENTS_MAX} events. {describe(self)}")

    # Inspection

    @property
    def members(self) -> tuple[NodeId, ...]:
        """The members of the latest epoch."""
        return self.invariants.nodes

    def live(self) -> list[NodeId]:
        """Return the members that are running and not banned."""
        return [number for number in self.members if self.nodes[number].is_running and number not in self.banned]

    def leader(self) -> NodeId | None:
        """Return the running leader according to the engine adapter, or None if there is none."""
        return self.subject.leader(
            {number: node.engine for number, node in self.nodes.items() if node.engine is not None}
        )

    def need_leader(self, bound_ms: int = 5000) -> NodeId:
        """Run until a leader is elected, and return it."""
        self.run_until(lambda: self.leader() is not None, bound_ms, "somebody leads")
        leader = self.leader()
        assert leader is not None
        return leader

    def engine(self, node: NodeId) -> Engine:
        """Return the engine of a running node."""
        engine = self.nodes[node].engine
        assert engine is not None
        return engine

    def serves(self) -> bool:
        """Return whether all nodes are connected and the leader (in EPaxos, every node) can serve clients."""
        drivers = [machine.driver for machine in self.nodes.values()]
        if not all(driver is not None and driver.participation.speaks_with_all for driver in drivers):
            return False
        if self.subject.has_leader:
            return self.leader() is not None
        return all(self.engine(node).takes_commands for node in self.ids)

    def followers(self) -> list[NodeId]:
        """Return all nodes except the leader."""
        return [node for node in self.ids if node != self.leader()]

    def adu(self, node: NodeId) -> int:
        """Return the node's last applied slot, or -1 if the node is down."""
        state = self.nodes[node].state
        return -1 if state is None else state.applied

    def answered(self) -> int:
        """Return the number of successful requests across all clients."""
        return sum(client.answered_count for client in self.clients)

    def leader_changes(self) -> int:
        """Return the number of elections won after the first."""
        return self.invariants.leader_changes

    def disk(self, node: NodeId) -> SimDisk:
        return self.nodes[node].disk

    def note(self, text: Callable[[], str]) -> None:
        """Add a line to the raw trace. `text` is called only if tracing is enabled."""
        if self.trace is not None:
            self.trace.add(self.scheduler.now_ms, text())

    def _note_text(self, text: str) -> None:
        assert self.trace is not None
        self.trace.add(self.scheduler.now_ms, text)

    # Fault injection

    def _strike(self, node: NodeId, what: str) -> None:
        """Record a process fault in both the raw trace and the message trace."""
        self.note(lambda: f"node {node} {what}")
        if self.story is not None:
            self.story.struck(node, what)

    def tell(self, node: NodeId, what: str) -> None:
        """Record a change to a node's disk, clock, users or messages in the message trace."""
        if self.story is not None:
            self.story.struck(node, what, CHANGE)

    def kill(self, node: NodeId) -> None:
        """Terminate the node's process immediately, as SIGKILL does."""
        machine = self.nodes[node]
        if machine.is_running:
            self._strike(node, "is killed")
            machine.kill()

    def stop(self, node: NodeId) -> None:
        """Shut the node down gracefully, as SIGTERM does: transfer leadership, flush writes and exit."""
        machine = self.nodes[node]
        if not machine.is_running or machine.is_frozen:
            return
        self._strike(node, "is asked to stop")
        incarnation = machine.incarnation
        machine.drain()

        def end() -> None:
            if machine.is_running and machine.incarnation == incarnation:
                machine.kill()
                if self.is_healed:
                    self.restart(node)

        self.scheduler.after(30, end)

    def cut_power(self, node: NodeId) -> None:
        """Simulate a power loss on the node's host."""
        machine = self.nodes[node]
        if machine.is_powered:
            self._strike(node, "loses power")
            machine.is_powered = False
            machine.disk.cut_power()
            machine.end()

    def restart(self, node: NodeId) -> bool:
        """Start the node if it is down, and return whether it is running."""
        machine = self.nodes[node]
        if not machine.is_running and not machine.start() and node not in self.allowed_stops:
            raise Violation(f"STOP: node {node} refuses to start: {machine.refused}")
        return machine.is_running

    def stopped_itself(self, node: NodeId, reason: str) -> None:
        """Handle a node that stops itself, which is a violation unless an injected fault explains it."""
        self._strike(node, f"stops: {reason}")
        self.stops.append((node, reason))
        machine = self.nodes[node]
        machine.kill()
        if node not in self.allowed_stops and not machine.disk.has_failed:
            raise Violation(f"STOP: node {node} stops: {reason}")

    def rejected(self, node: NodeId, reason: str) -> None:
        """Handle the rejection of a node's data directory, which is a violation unless a fault explains it."""
        self.note(lambda: f"node {node} is rejected: {reason}")
        self.nodes[node].rejections += 1
        if node not in self.allowed_stops:
            raise Violation(f"STOP: node {node} is rejected: {reason}")

    def freeze(self, node: NodeId) -> None:
        """Pause the node's process, as SIGSTOP does."""
        machine = self.nodes[node]
        if machine.is_running:
            self._strike(node, "is frozen")
            machine.is_frozen = True

    def thaw(self, node: NodeId) -> None:
        """Resume a paused process, as SIGCONT does."""
        machine = self.nodes[node]
        if machine.is_running and machine.is_frozen:
            self._strike(node, "thaws")
            machine.thaw()

    def cut(self, src: NodeId, dst: NodeId, mode: str = "drop") -> None:
        """Cut the link from `src` to `dst`. See `Link.cut` for the modes."""
        self.note(lambda: f"{src}->{dst} cut ({mode})")
        if self.story is not None:
            self.story.struck(src, f"can no longer reach node {dst}")
        self.network.cut(src, dst, mode)

    def mend(self, src: NodeId, dst: NodeId) -> None:
        """Heal the link from `src` to `dst`."""
        self.note(lambda: f"{src}->{dst} mended")
        if self.story is not None:
            self.story.struck(src, f"can reach node {dst} again")
        self.network.mend(src, dst)

    def cut_both(self, a: NodeId, b: NodeId, mode: str = "drop") -> None:
        """Cut the link between two nodes in both directions."""
        self.cut(a, b, mode)
        self.cut(b, a, mode)

    def mend_both(self, a: NodeId, b: NodeId) -> None:
        """Heal the link between two nodes in both directions."""
        self.mend(a, b)
        self.mend(b, a)

    def isolate(self, node: NodeId, mode: str = "drop") -> None:
        """Partition a node from all other nodes."""
        for other in self.ids:
            if other != node:
                self.cut_both(node, other, mode)

    def rejoin(self, node: NodeId) -> None:
        """Heal all links of a node."""
        for other in self.ids:
            if other != node:
                self.mend_both(node, other)

    def keep_links(self, pairs: Sequence[tuple[int, int]]) -> None:
        """Cut all links except those between the given pairs."""
        kept = {frozenset(pair) for pair in pairs}
        for a in self.ids:
            for b in self.ids:
                if a < b and frozenset((a, b)) not in kept:
                    self.cut_both(a, b)

    def add_rule(self, rule: Rule) -> None:
        """Add a message fault rule."""
        self.set_rules([*self._rules, rule])

    def remove_rule(self, rule: Rule) -> None:
        """Remove a message fault rule if it is active."""
        if rule in self._rules:
            self._rules.remove(rule)
        self.set_rules(self._rules)

    def set_rules(self, rules: list[Rule]) -> None:
        """Replace all message fault rules."""
        self._rules = rules
        self.note(lambda: f"message faults: {self._rules!r}")
        now_ms = self.scheduler.now_ms
        self.network.faults = FaultLayer(self._rules, self.stream(f"faults {now_ms}"), now_ms) if self._rules else None

    def set_clock_rate(self, node: NodeId, rate: float) -> None:
        """Make the node's clock run at `rate` times the speed of virtual time."""
        self.note(lambda: f"clock of node {node} runs at {rate:.2f}")
        self.slowest_rate = min(self.slowest_rate, rate)
        self.nodes[node].clock.set_rate(rate)

    def ban(self, node: NodeId, disk: str = "an older copy of its disk") -> None:
        """Record that the node's disk was replaced, so that its peers are expected to reject it."""
        self.tell(node, f"gets {disk}")
        self.banned.add(node)
        self.allowed_stops.add(node)
        for evidence in self.membership.epochs:
            evidence.mute(node)

    def lose_disk(self, node: NodeId) -> None:
        """Power the host off and replace its disk with a newly initialized, empty one."""
        self.cut_power(node)
        self.ban(node, "an empty disk")
        self.disk(node).format(f"identity-{node}-{self.scheduler.now_ms}")

    # Final checks

    def liveness_ms(self) -> int:
        """Return the time after the last fault within which all requests must complete and all nodes converge.

        It allows for an election, a connection timeout and two client timeouts, plus one second for state transfer and
        round trips.
        """
        waits = [client.habits.timeout_ms for client in self.clients]
        return self.subject.election_ms(self.settings) + CONNECTION_TIMEOUT_MS + 2 * max(waits, default=0) + 1000

    def finish(self, bound_ms: int | None = None) -> int:
        """Heal all faults, run the final checks, and return the milliseconds that the cluster took to quiesce.

        Raises:
            InvariantError: Liveness, durability, state equality or linearizability is violated.
        """
        final_checks.heal(self)
        needed = final_checks.come_to_rest(self, bound_ms or self.liveness_ms())
        final_checks.check(self)
        return needed


def describe(cluster: Cluster) -> str:
    """Summarize the state of all nodes and clients on one line."""
    parts = []
    for number, node in cluster.nodes.items():
        engine = node.engine
        if engine is None:
            parts.append(f"{number}: down {node.refused or node.stopped}")
        else:
            frozen = "frozen " if node.is_frozen else ""
            parts.append(f"{number}: {frozen}{cluster.subject.describe(engine)}")
    waiting = sum(client.pending for client in cluster.clients)
    done = sum(client.is_done for client in cluster.clients)
    return f"[{'; '.join(parts)}; {done}/{len(cluster.clients)} clients done, {waiting} requests open]"


def _start_first(node: SimNode) -> None:
    if not node.is_running:
        node.start()
