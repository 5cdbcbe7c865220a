"""A whole cluster in one process: machines, network, clients, and the invariants watching. One seed, one run.

cluster = Cluster(seed=7, nodes=3)
cluster.start()
cluster.run(1000)                  # virtual milliseconds
cluster.kill(cluster.leader())
cluster.finish()                   # heal everything; LIV, DUR, EQ, LIN …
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
"""A run that needs more is stuck in a circle of messages, which is a failure, too."""


def stream_of(seed: int | str, name: str) -> random.Random:
    """An independent source of randomness. (Seeding with a string does not depend on `hash()`.)"""
    return random.Random(f"{seed}/{name}")


class Cluster:
    """Machines, network and clients from one seed."""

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
        """Turns of a node between two calls of its engine's own `check_invariants`, which walks over the whole log.
        The invariants here are checked at every event all the same."""
        self.name = "simulated"
        self.takes_reads = self.subject.has_leader and not reads_take_slots
        self.addresses = {node: f"127.0.0.1:{7100 + node}" for node in self.ids}
        self.trace = trace
        self.scheduler = Scheduler()
        self.story = None if trace is None or trace.tell is None else Story(self, trace.tell)
        self.clock = VirtualClock(self.scheduler)
        """What the programs of users take for their reactor."""
        sample = self.workload.application()
        self.model = Model(self.workload.application(NEXT))
        self.invariants = self.subject.invariants(self.ids, self.model, sample, self.settings)
        """Those of the newest epoch."""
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
        """(client number, node): packets between them are lost."""
        self.stops: list[tuple[NodeId, str]] = []
        """Processes that ended themselves, and why."""
        self.allowed_stops: set[NodeId] = set()
        """Nodes to which something was done that may make them stop or refuse to start."""
        self.banned: set[NodeId] = set()
        """Nodes whose disk was lost or replaced by an old one: they may run, but nobody may listen to them."""
        self.slowest_rate = 1.0
        """Of all clocks so far."""
        self.is_healed = False
        self._rules: list[Rule] = []
        self.client_rng = self.stream("clients")

    # ---- set-up

    def stream(self, name: str) -> random.Random:
        """A source of randomness, the same for the same seed and name."""
        return stream_of(self.seed, name)

    def _on_durable(self, node: NodeId, records: Sequence[Record]) -> None:
        if self.film is not None:  # first: the next line may find that it is wrong
            self.film.durable(node, records)
        self.nodes[node].invariants.on_durable(node, records)
        if records and type(bridge := records[-1]) is Bridge:
            self.membership.entered(node, bridge.standing, bridge.standing.begins)

    def empty_state(self, format_no: int) -> ReplicatedState:
        """One that nobody watches."""
        application = self.workload.application(format_no)
        application.format = format_no
        is_ordered = ENGINES[self.subject.name].is_ordered
        return ReplicatedState(application, self.session_expiry, is_ordered=is_ordered, limits=self.limits)

    def start(self) -> None:
        """All nodes start within a few milliseconds."""
        rng = self.stream("start")
        for node in self.nodes.values():
            self.scheduler.after(int(rng.random() * 20), partial(_start_first, node))

    def add_clients(self, count: int, habits: Habits | None = None, start_ms: int = 0, name: str = "") -> list[User]:
        """Add clients that begin `start_ms` from now, and return them. `name`: of their user, see `change_users`."""
        added = []
        for _ in range(count):
            user = User(len(self.clients), self, habits or Habits(), name)
            user.start(start_ms + int(self.client_rng.random() * 30))
            self.clients.append(user)
            added.append(user)
        return added

    # ---- running

    def run(self, ms: int) -> None:
        """Let `ms` virtual milliseconds pass."""
        self.scheduler.run(self.scheduler.now_ms + ms, EVENTS_MAX)
        self._check_events()

    def run_until(self, condition: Callable[[], bool], bound_ms: int, what: str) -> int:
        """Run until `condition` holds and return how long it took.

        Raises:
            Violation: LIV, it does not hold within `bound_ms`.
        """
        start = self.scheduler.now_ms
        step = self.scheduler.step
        end = start + bound_ms
        checked = -1
        while True:
            if self.scheduler.now_ms != checked:  # once per virtual millisecond
                checked = self.scheduler.now_ms
                if condition():
                    return checked - start
            if not step(end):
                raise Violation(f"LIV: {what}: not within {bound_ms} ms. {describe(self)}")
            self._check_events()

    def _check_events(self) -> None:
        if self.scheduler.events >= EVENTS_MAX:
            raise Violation(f"LIV: more than {EVENTS_MAX} events. {describe(self)}")

    # ---- looking

    @property
    def members(self) -> tuple[NodeId, ...]:
        """Of the newest epoch."""
        return self.invariants.nodes

    def live(self) -> list[NodeId]:
        """Nodes whose process runs and belongs to the cluster."""
        return [number for number in self.members if self.nodes[number].is_running and number not in self.banned]

    def leader(self) -> NodeId | None:
        """The running node that leads, as the engine's subject sees it; None when none does."""
        return self.subject.leader(
            {number: node.engine for number, node in self.nodes.items() if node.engine is not None}
        )

    def need_leader(self, bound_ms: int = 5000) -> NodeId:
        """Run until some node leads, and return it."""
        self.run_until(lambda: self.leader() is not None, bound_ms, "somebody leads")
        leader = self.leader()
        assert leader is not None
        return leader

    def engine(self, node: NodeId) -> Engine:
        """The engine of a node that is up."""
        engine = self.nodes[node].engine
        assert engine is not None
        return engine

    def serves(self) -> bool:
        """Whether all nodes speak with each other, and clients are served: where there is no leader, by each."""
        drivers = [machine.driver for machine in self.nodes.values()]
        if not all(driver is not None and driver.participation.speaks_with_all for driver in drivers):
            return False
        if self.subject.has_leader:
            return self.leader() is not None
        return all(self.engine(node).takes_commands for node in self.ids)

    def followers(self) -> list[NodeId]:
        """All nodes but the leader."""
        return [node for node in self.ids if node != self.leader()]

    def adu(self, node: NodeId) -> int:
        """Last applied slot of a running node, -1 of one that is down."""
        state = self.nodes[node].state
        return -1 if state is None else state.applied

    def answered(self) -> int:
        """Requests answered so far, over all clients."""
        return sum(client.answered_count for client in self.clients)

    def leader_changes(self) -> int:
        """How often leadership was won, less the first time."""
        return self.invariants.leader_changes

    def disk(self, node: NodeId) -> SimDisk:
        """The disk of a node."""
        return self.nodes[node].disk

    def note(self, text: Callable[[], str]) -> None:
        """Add a line to the trace, if there is one."""
        if self.trace is not None:
            self.trace.add(self.scheduler.now_ms, text())

    def _note_text(self, text: str) -> None:
        assert self.trace is not None
        self.trace.add(self.scheduler.now_ms, text)

    # ---- faults

    def _strike(self, node: NodeId, what: str) -> None:
        """Something is done to a node: it stands in the trace and in the story."""
        self.note(lambda: f"node {node} {what}")
        if self.story is not None:
            self.story.struck(node, what)

    def tell(self, node: NodeId, what: str) -> None:
        """For the story: what is done to a node's disk, clock, users or messages."""
        if self.story is not None:
            self.story.struck(node, what, CHANGE)

    def kill(self, node: NodeId) -> None:
        """kill -9."""
        machine = self.nodes[node]
        if machine.is_running:
            self._strike(node, "is killed")
            machine.kill()

    def stop(self, node: NodeId) -> None:
        """SIGTERM: the process hands leadership over, writes what is to be written, and ends."""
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
        """The machine stops at once."""
        machine = self.nodes[node]
        if machine.is_powered:
            self._strike(node, "loses power")
            machine.is_powered = False
            machine.disk.cut_power()
            machine.end()

    def restart(self, node: NodeId) -> bool:
        """Start the process again, if it is down. Returns whether it runs."""
        machine = self.nodes[node]
        if not machine.is_running and not machine.start() and node not in self.allowed_stops:
            raise Violation(f"STOP: node {node} refuses to start: {machine.refused}")
        return machine.is_running

    def stopped_itself(self, node: NodeId, reason: str) -> None:
        """The process of `node` has ended itself."""
        self._strike(node, f"stops: {reason}")
        self.stops.append((node, reason))
        machine = self.nodes[node]
        machine.kill()
        if node not in self.allowed_stops and not machine.disk.has_failed:
            raise Violation(f"STOP: node {node} stops: {reason}")

    def rejected(self, node: NodeId, reason: str) -> None:
        """A peer refuses the data directory of `node`."""
        self.note(lambda: f"node {node} is rejected: {reason}")
        self.nodes[node].rejections += 1
        if node not in self.allowed_stops:
            raise Violation(f"STOP: node {node} is rejected: {reason}")

    def freeze(self, node: NodeId) -> None:
        """SIGSTOP."""
        machine = self.nodes[node]
        if machine.is_running:
            self._strike(node, "is frozen")
            machine.is_frozen = True

    def thaw(self, node: NodeId) -> None:
        """SIGCONT."""
        machine = self.nodes[node]
        if machine.is_running and machine.is_frozen:
            self._strike(node, "thaws")
            machine.thaw()

    def cut(self, src: NodeId, dst: NodeId, mode: str = "drop") -> None:
        """Cut one direction, see `SimNetwork.cut`."""
        self.note(lambda: f"{src}->{dst} cut ({mode})")
        if self.story is not None:
            self.story.struck(src, f"can no longer reach node {dst}")
        self.network.cut(src, dst, mode)

    def mend(self, src: NodeId, dst: NodeId) -> None:
        """End a cut."""
        self.note(lambda: f"{src}->{dst} mended")
        if self.story is not None:
            self.story.struck(src, f"can reach node {dst} again")
        self.network.mend(src, dst)

    def cut_both(self, a: NodeId, b: NodeId, mode: str = "drop") -> None:
        """Cut both directions."""
        self.cut(a, b, mode)
        self.cut(b, a, mode)

    def mend_both(self, a: NodeId, b: NodeId) -> None:
        """End both cuts."""
        self.mend(a, b)
        self.mend(b, a)

    def isolate(self, node: NodeId, mode: str = "drop") -> None:
        """Cut a node off from all others."""
        for other in self.ids:
            if other != node:
                self.cut_both(node, other, mode)

    def rejoin(self, node: NodeId) -> None:
        """End `isolate`."""
        for other in self.ids:
            if other != node:
                self.mend_both(node, other)

    def keep_links(self, pairs: Sequence[tuple[int, int]]) -> None:
        """Cut all links but these."""
        kept = {frozenset(pair) for pair in pairs}
        for a in self.ids:
            for b in self.ids:
                if a < b and frozenset((a, b)) not in kept:
                    self.cut_both(a, b)

    def add_rule(self, rule: Rule) -> None:
        """Set a rule of the message-fault layer."""
        self.set_rules([*self._rules, rule])

    def remove_rule(self, rule: Rule) -> None:
        """Take it out again."""
        if rule in self._rules:
            self._rules.remove(rule)
        self.set_rules(self._rules)

    def set_rules(self, rules: list[Rule]) -> None:
        """These, and no others."""
        self._rules = rules
        self.note(lambda: f"message faults: {self._rules!r}")
        now_ms = self.scheduler.now_ms
        self.network.faults = FaultLayer(self._rules, self.stream(f"faults {now_ms}"), now_ms) if self._rules else None

    def set_clock_rate(self, node: NodeId, rate: float) -> None:
        """The clock of a machine runs fast or slow."""
        self.note(lambda: f"clock of node {node} runs at {rate:.2f}")
        self.slowest_rate = min(self.slowest_rate, rate)
        self.nodes[node].clock.set_rate(rate)

    def ban(self, node: NodeId, disk: str = "an older copy of its disk") -> None:
        """The disk of `node` is not the one that it had: its peers must not listen to it any more."""
        self.tell(node, f"gets {disk}")
        self.banned.add(node)
        self.allowed_stops.add(node)
        for evidence in self.membership.epochs:
            evidence.mute(node)

    def lose_disk(self, node: NodeId) -> None:
        """The machine dies, and somebody starts it again with an empty disk, as if it were its first start."""
        self.cut_power(node)
        self.ban(node, "an empty disk")
        self.disk(node).format(f"identity-{node}-{self.scheduler.now_ms}")

    # ---- the end

    def liveness_ms(self) -> int:
        """LIV: within this time after the last fault everything that is open must be answered, and all nodes level.

        What the engine's subject allows for an election, a connection that must time out, and clients that have just
        begun to wait for a node that will not answer, twice; the rest is room for state transfer and a few round trips.
        """
        waits = [client.habits.timeout_ms for client in self.clients]
        return self.subject.election_ms(self.settings) + CONNECTION_TIMEOUT_MS + 2 * max(waits, default=0) + 1000

    def finish(self, bound_ms: int | None = None) -> int:
        """Heal everything and check what must hold at the end. Returns how long the cluster needed to get quiet.

        Raises:
            Violation: LIV, DUR, EQ or LIN.
        """
        final_checks.heal(self)
        needed = final_checks.come_to_rest(self, bound_ms or self.liveness_ms())
        final_checks.check(self)
        return needed


def describe(cluster: Cluster) -> str:
    """The state of all nodes and clients in one line."""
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
