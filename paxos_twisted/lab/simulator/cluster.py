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

from paxos_twisted.address import Address
from paxos_twisted.check.history import History
from paxos_twisted.core.command import Command, Seal, Seat, UserChange
from paxos_twisted.core.engine import Engine
from paxos_twisted.core.records import Bridge, Record
from paxos_twisted.core.registry import ENGINES
from paxos_twisted.core.replicated import ReplicatedState
from paxos_twisted.core.standing import Standing, has_taken_over
from paxos_twisted.core.table import Parts
from paxos_twisted.identity import USER, Who
from paxos_twisted.lab.simulator.applications import NEXT, Habits, Workload
from paxos_twisted.lab.simulator.disk import AMPLE, SimDisk
from paxos_twisted.lab.simulator.invariants import Violation
from paxos_twisted.lab.simulator.model import Model
from paxos_twisted.lab.simulator.network import CONNECTION_TIMEOUT_MS, SimNetwork
from paxos_twisted.lab.simulator.node import SimNode, WatchedState
from paxos_twisted.lab.simulator.order import check_order
from paxos_twisted.lab.simulator.scheduler import Scheduler, VirtualClock
from paxos_twisted.lab.simulator.sockets import Endpoint
from paxos_twisted.lab.simulator.story import Story
from paxos_twisted.lab.simulator.subjects import SUBJECTS
from paxos_twisted.lab.simulator.telling import listed
from paxos_twisted.lab.simulator.trace import Trace
from paxos_twisted.lab.simulator.users import User
from paxos_twisted.limits import LIMITS, Limits
from paxos_twisted.net.faults import FaultLayer, Rule
from paxos_twisted.observe.lines import CHANGE
from paxos_twisted.replica.participation import Part
from paxos_twisted.types import NodeId, Slot
from paxos_twisted.wire.frames import FrameReader

PROBE = Habits(requests=3, think_ms=1, timeout_ms=300)
"""The client that comes when all is over."""

EVENTS_MAX = 400_000
"""A run that needs more is stuck in a circle of messages, which is a failure, too."""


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
        self._nodes_by_address = {address: node for node, address in self.addresses.items()}
        self.scheduler = Scheduler()
        self.story = None if trace is None or trace.tell is None else Story(self, trace.tell)
        self.clock = VirtualClock(self.scheduler)
        """What the programs of users take for their reactor."""
        sample = self.workload.application()
        self.model = Model(self.workload.application(NEXT))
        self.invariants = self.subject.invariants(self.ids, self.model, sample, self.settings)
        """Those of the newest epoch."""
        self.epochs = [self.invariants]
        """Of each epoch the evidence. What clients have asked for and were told is the same in all."""
        if sample.stamps:
            self.invariants.unstamped = self._unstamped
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
        self.seals: list[Seal] = []
        """What has ended each epoch."""
        self.wishes: list[Sequence[NodeId]] = []
        """The members that were asked for in the newest epoch: each of these may still be decided."""
        self._arrived: set[str] = set()  # the data directories that have got to the newest epoch
        self.stops: list[tuple[NodeId, str]] = []
        """Processes that ended themselves, and why."""
        self.allowed_stops: set[NodeId] = set()
        """Nodes to which something was done that may make them stop or refuse to start."""
        self.banned: set[NodeId] = set()
        """Nodes whose disk was lost or replaced by an old one: they may run, but nobody may listen to them."""
        self.slowest_rate = 1.0
        """Of all clocks so far."""
        self._is_healed = False
        self._rules: list[Rule] = []
        self._client_rng = self.stream("clients")

    # ---- set-up

    def stream(self, name: str) -> random.Random:
        """An independent source of randomness, the same for the same seed and name."""
        return self.stream_of(self.seed, name)

    @staticmethod
    def stream_of(seed: int | str, name: str) -> random.Random:
        """The same, before there is a cluster. (Seeding with a string does not depend on `hash()`.)"""
        return random.Random(f"{seed}/{name}")

    def _unstamped(self, raw: bytes) -> bytes:
        """A command as its client sent it: with 0 where the proposer has put its time."""
        application = self.workload.application()
        command = msgspec.msgpack.decode(raw, type=Command[application.op_type])  # type: ignore[name-defined]
        return msgspec.msgpack.encode(msgspec.structs.replace(command, op=application.stamp(command.op, 0)))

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
            self.scheduler.after(int(rng.random() * 20), partial(self._start_first, node))

    def _start_first(self, node: SimNode) -> None:
        if not node.is_running:
            node.start()

    def add_clients(self, count: int, habits: Habits | None = None, start_ms: int = 0, name: str = "") -> list[User]:
        """Add clients that begin `start_ms` from now, and return them. `name`: of their user, see `change_users`."""
        added = []
        for _ in range(count):
            user = User(len(self.clients), self, habits or Habits(), name)
            user.start(start_ms + int(self._client_rng.random() * 30))
            self.clients.append(user)
            added.append(user)
        return added

    def dial(self, user: int, name: str = "") -> Callable[[Address], Endpoint]:
        """How the programs of a user reach nodes: `Pool(endpoint=…)`."""

        def endpoint(address: Address) -> Endpoint:
            node = self._nodes_by_address[str(address)]
            machine, way = self.nodes[node], (user, node)

            def note(arrow: str, data: bytes) -> None:
                if arrow == "->":
                    for payload in FrameReader(len(data)).feed(data):
                        self.invariants.on_frame(payload)
                if self.trace is not None:
                    messages = [msgspec.msgpack.decode(payload) for payload in FrameReader(len(data)).feed(data)]
                    self._note_text(f"user {user} {arrow} node {node}: {messages!r}")

            return Endpoint(
                self.scheduler,
                self._client_rng,
                machine,
                is_cut=lambda: way in self.unreachable or not machine.is_powered,
                is_cut_back=lambda: way in self.unreachable,
                note=note,
                who=Who(self.name, USER, name, self.scheduler.now_ms) if name else None,
            )

        return endpoint

    # ---- running

    def run(self, ms: int) -> None:
        """Let `ms` virtual milliseconds pass."""
        self._run_until(self.scheduler.now_ms + ms)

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
                raise Violation(f"LIV: {what}: not within {bound_ms} ms. {self.describe()}")
            self._check_events()

    def _run_until(self, time_ms: int) -> None:
        self.scheduler.run(time_ms, EVENTS_MAX)
        self._check_events()

    def _check_events(self) -> None:
        if self.scheduler.events >= EVENTS_MAX:
            raise Violation(f"LIV: more than {EVENTS_MAX} events. {self.describe()}")

    # ---- looking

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

    def have_met(self) -> bool:
        """Whether all nodes run, and each may speak with each."""
        drivers = [machine.driver for machine in self.nodes.values()]
        return all(driver is not None and driver.participation.speaks_with_all for driver in drivers)

    def serves(self) -> bool:
        """Whether all nodes speak with each other, and clients are served: where there is no leader, by each."""
        if self.subject.has_leader:
            return self.have_met() and self.leader() is not None
        return self.have_met() and all(self.engine(node).takes_commands for node in self.ids)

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

    def describe(self) -> str:
        """The state of all nodes and clients in one line."""
        parts = []
        for number, node in self.nodes.items():
            engine = node.engine
            if engine is None:
                parts.append(f"{number}: down {node.refused or node.stopped}")
            else:
                frozen = "frozen " if node.is_frozen else ""
                parts.append(f"{number}: {frozen}{self.subject.describe(engine)}")
        waiting = sum(client.pending for client in self.clients)
        done = sum(client.is_done for client in self.clients)
        return f"[{'; '.join(parts)}; {done}/{len(self.clients)} clients done, {waiting} requests open]"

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
            machine.disk.kill()
            machine.end()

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
                machine.disk.kill()
                machine.end()
                if self._is_healed:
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
        machine.disk.kill()
        machine.end()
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
        self._rules.append(rule)
        self._set_rules()

    def remove_rule(self, rule: Rule) -> None:
        """Take it out again."""
        if rule in self._rules:
            self._rules.remove(rule)
        self._set_rules()

    def _set_rules(self) -> None:
        self.note(lambda: f"message faults: {self._rules!r}")
        now_ms = self.scheduler.now_ms
        self.network.faults = FaultLayer(self._rules, self.stream(f"faults {now_ms}"), now_ms) if self._rules else None

    def set_clock_rate(self, node: NodeId, rate: float) -> None:
        """The clock of a machine runs fast or slow."""
        self.note(lambda: f"clock of node {node} runs at {rate:.2f}")
        self.slowest_rate = min(self.slowest_rate, rate)
        self.nodes[node].set_rate(rate)

    def ban(self, node: NodeId, disk: str = "an older copy of its disk") -> None:
        """The disk of `node` is not the one that it had: its peers must not listen to it any more."""
        self.tell(node, f"gets {disk}")
        self.banned.add(node)
        self.allowed_stops.add(node)
        for evidence in self.epochs:
            evidence.mute(node)

    def lose_disk(self, node: NodeId) -> None:
        """The machine dies, and somebody starts it again with an empty disk, as if it were its first start."""
        self.cut_power(node)
        self.ban(node, "an empty disk")
        self.disk(node).format(f"identity-{node}-{self.scheduler.now_ms}")

    # ---- members

    @property
    def members(self) -> tuple[NodeId, ...]:
        """Of the newest epoch."""
        return self.invariants.nodes

    def _on_durable(self, node: NodeId, records: Sequence[Record]) -> None:
        if self.film is not None:  # first: the next line may find that it is wrong
            self.film.durable(node, records)
        self.nodes[node].invariants.on_durable(node, records)
        if records and type(bridge := records[-1]) is Bridge:
            self.entered(node, bridge.standing, bridge.standing.begins)

    def set_members(self, members: Sequence[NodeId], format_no: int = 0) -> None:
        """As `paxosctl members set`: let the data directories be members that these nodes have now; with a format, as
        `upgrade`. Asked again until it is decided."""
        what = "switch to the format of the next version" if format_no else f"make {listed(members)} the members"
        format_no = format_no or self.model.application.format
        epoch = len(self.epochs) - 1
        seats = tuple(Seat(node, self.addresses[node], "", self.disk(node).identity) for node in members)

        def ask() -> None:
            if len(self.epochs) - 1 > epoch:
                return
            for machine in self.nodes.values():
                is_there = machine.driver is not None and machine.epoch == epoch and not machine.is_frozen
                is_able = machine.engine is not None and machine.engine.takes_commands and format_no <= machine.version
                if is_there and is_able:
                    self.tell(machine.node, f"is asked to {what}")
                    machine.ask(lambda driver: driver.seal(seats, format_no))
                    break
            self.scheduler.after(200, ask)

        self.note(lambda: f"the members shall be {seats!r}")
        self.wishes.append(members)
        ask()

    def change_version(self, node: NodeId, version: int) -> None:
        """The program of a machine is replaced by one whose newest format this is."""
        self.kill(node)
        self.tell(node, "gets the next version" if version == NEXT else "goes back to the version before")
        self.nodes[node].version = version
        self.restart(node)

    def change_users(self, kind: Any, name: str, rights: tuple[str, ...] = (), bytes_max: int = 0) -> None:
        """As `paxosctl users`: ordered again until somebody says that it is done."""
        now_ms = self.scheduler.now_ms
        change = UserChange(f"{now_ms}-{name}", now_ms, kind, name, rights, bytes_max=bytes_max)
        self.invariants.on_request(msgspec.msgpack.encode(change))
        done: list[str] = []
        order = (
            f"give {name} these rights: {', '.join(rights) or 'none'}"
            if kind == "set"
            else f"{kind.replace('-', ' ')} {name}"
        )

        def ask() -> None:
            if done:
                return
            for machine in self.nodes.values():
                engine = machine.engine
                if machine.driver is not None and engine is not None and engine.takes_commands:
                    self.tell(machine.node, f"is asked to {order}")
                    machine.ask(lambda driver: driver.change_users(change, done.append))
                    break
            self.scheduler.after(200, ask)

        self.note(lambda: f"users shall change: {change!r}")
        ask()

    def on_sealed(self, seal: Seal) -> None:
        """A replica has applied a seal."""
        if seal.epoch == len(self.epochs) - 1:
            self.note(lambda: f"epoch {seal.epoch + 1} begins: {seal!r}")
            members = [seat.node for seat in seal.members]
            after = self.subject.invariants(members, self.model, self.workload.application(), self.settings)
            after.go_on(self.invariants)
            self.wishes, self._arrived = [], set()
            self.epochs.append(after)
            self.invariants = after
            self.seals.append(seal)
            self.model.application.format = seal.format
            for node in self.ids:
                if node not in members:
                    self.banned.add(node)
                    self.allowed_stops.add(node)
        elif self.seals[seal.epoch] != seal:
            raise Violation(f"AGR: epoch {seal.epoch} ends with {seal!r}, and with {self.seals[seal.epoch]!r}")

    def entered(self, node: NodeId, standing: Standing, slot: Slot) -> None:
        """The disk of a node is in another epoch, and has the state after this slot."""
        self.note(lambda: f"node {node} enters epoch {standing.epoch}")
        if standing.epoch == len(self.seals):
            self._arrived.add(self.disk(node).identity)
        if standing.is_member:
            seats = self.seals[standing.epoch - 1].members if standing.epoch else ()
            if (node, self.disk(node).identity) not in [(seat.node, seat.identity) for seat in seats]:
                raise Violation(f"AGR: node {node} takes part in epoch {standing.epoch}, and no seal has let it in")
            self.epochs[standing.epoch].view(node).snapshot = slot
            self.banned.discard(node)

    def is_changing(self) -> bool:
        """Whether the members have changed, and `paxosctl members` would not yet say that it is done."""
        if not self.seals:
            return False
        return not has_taken_over([seat.identity for seat in self.seals[-1].members], self._arrived)

    def can_ask(self, machine: SimNode, other: SimNode) -> bool:
        """Whether the admin port of another node answers `machine`."""
        if other is machine or other.driver is None or other.is_frozen:
            return False
        return not (self.network.is_cut(other.node, machine.node) or self.network.is_cut(machine.node, other.node))

    def ahead_of(self, machine: SimNode) -> SimNode | None:
        """The running node in the newest epoch that `machine` can ask, if that is newer than its own."""
        reachable = [
            other for other in self.nodes.values() if other.epoch > machine.epoch and self.can_ask(machine, other)
        ]
        return max(reachable, key=lambda other: other.epoch, default=None)

    # ---- the end

    def heal(self) -> None:
        """End all faults and start whatever is down."""
        self.note(lambda: "everything is healed")
        self._is_healed = True
        self.network.filter = None
        self.network.tamper = None
        self._rules.clear()
        self._set_rules()
        self.unreachable.clear()
        for link in self.network.links.values():
            self.network.mend(link.src.node, link.dst.node)
        for number, machine in self.nodes.items():
            machine.disk.factor = 1
            machine.disk.is_full = False
            machine.disk.room_bytes = AMPLE
            machine.disk.fails_next = False
            if machine.rate != 1.0:
                machine.set_rate(1.0)
            self.thaw(number)
            self.restart(number)

    def live(self) -> list[NodeId]:
        """Nodes whose process runs and belongs to the cluster."""
        return [number for number in self.members if self.nodes[number].is_running and number not in self.banned]

    def is_quiet(self) -> bool:
        """Every request has its outcome, and all live nodes have applied everything that is decided."""
        if not all(client.is_done for client in self.clients):
            return False
        return self.invariants.is_level(self.live())

    def _have_been_told(self) -> bool:
        """No node waits for ever, and nobody knows why. A copy of a member's directory waits for all members, so also
        for one that is lost, and says so."""
        lost = self.banned.intersection(self.members)
        disks = {node: self.disk(node) for node in lost}
        copies = {node for node, disk in disks.items() if disk.image is not None and disk.standing().has_taken_part}
        excused = {node for node in copies if len(lost) > 1 and self.nodes[node].epoch == len(self.seals)}
        drivers = [self.nodes[node].driver for node in self.banned - excused]
        return not any(driver is not None and driver.participation.part is Part.ASKING for driver in drivers)

    def liveness_ms(self) -> int:
        """LIV: within this time after the last fault everything that is open must be answered, and all nodes level.

        What the engine's subject allows for an election, a connection that must time out, and clients that have just
        begun to wait for a node that will not answer, twice; the rest is room for state transfer and a few round trips.
        """
        waits = [client.habits.timeout_ms for client in self.clients]
        return self.subject.election_ms(self.settings) + CONNECTION_TIMEOUT_MS + 2 * max(waits, default=0) + 1000

    def finish(self, bound_ms: int | None = None) -> int:
        """Heal everything and check what must hold at the end. Returns how long the cluster needed to get quiet.

        Clients begin nothing new; what they have begun must end, and then a new client must be served at once.

        Raises:
            Violation: LIV, DUR, EQ or LIN.
        """
        self.heal()
        for client in self.clients:
            client.stop()
        bound = bound_ms or self.liveness_ms()
        needed = self.run_until(self.is_quiet, bound, "every request is answered and all nodes are level")
        self.run_until(self._have_been_told, bound, "who has lost its disk has heard that it may not take part")
        self.add_clients(1, PROBE)
        self.run_until(self.is_quiet, bound, "a new client is served and all nodes are level")
        self.check_end()
        return needed

    def check_end(self) -> None:
        """DUR, EQ and LIN of a quiet cluster."""
        for client in self.clients:
            self.invariants.check_answers(client.answers)
        states = [self.nodes[node].state for node in self.live()]
        first = states[0]
        assert first is not None
        for state in states[1:]:
            assert state is not None
            for mine, other in zip(_tables(first), _tables(state), strict=True):
                if _contents(mine) != _contents(other):
                    raise Violation(f"EQ: two replicas differ in the table {mine.name} after slot {state.applied}")
        self.model.check_state(first.application)
        check_order(self.history, self.model, self.slowest_rate)


def _contents(table: Parts[Any, Any]) -> bytes:
    """As snapshots have it: how a replica keeps a row is its own affair."""
    return msgspec.msgpack.encode([*table.items()])


def _tables(state: WatchedState) -> list[Parts[Any, Any]]:
    """The tables by their own names: `ReplicatedState.tables` may be what is broken."""
    return [state.sessions.table, *state.application.tables(), state.users.table, state.users.keys, state.owners.table]
