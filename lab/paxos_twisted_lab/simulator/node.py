"""One simulated machine and the process on it: the second shell around the driver, beside the Twisted node."""

import random
from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from paxos_twisted import __version__
from paxos_twisted.common.format_version import NEWEST
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import DiskState, Engine, LinkState, LogDamaged
from paxos_twisted.consensus.events import Event, PeerRefused, Shut
from paxos_twisted.consensus.node_metadata import Introduction
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.observability.events import Events
from paxos_twisted.protocol.command import Seal, Seat
from paxos_twisted.replica.cluster_clock import AgreedTime
from paxos_twisted.replica.driver import TICK_MS, Driver
from paxos_twisted.replica.fail_stop import Inputs
from paxos_twisted.statemachine.application import Application
from paxos_twisted.statemachine.failures import ApplicationFailed
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.storage.backup import Head, stream
from paxos_twisted.storage.directory import first_state
from paxos_twisted.storage.errors import StoreError
from paxos_twisted.storage.recovery import Recovered
from paxos_twisted_lab.simulator.applications import ON_PURPOSE
from paxos_twisted_lab.simulator.disk import SimDisk
from paxos_twisted_lab.simulator.epochs import SimEpochs
from paxos_twisted_lab.simulator.instrumented import WatchedState, WatchedTime
from paxos_twisted_lab.simulator.invariants import Violation
from paxos_twisted_lab.simulator.port import WatchedPort
from paxos_twisted_lab.simulator.scheduler import Action, MachineClock
from paxos_twisted_lab.simulator.sockets import Socket

if TYPE_CHECKING:
    from paxos_twisted_lab.simulator.cluster import Cluster


class SimNode:
    """A machine. `driver` is the process, or None while there is none."""

    def __init__(self, node: NodeId, cluster: "Cluster", disk: SimDisk, rng: random.Random) -> None:
        self.node = node
        self.disk = disk
        self.is_running = False
        self.is_powered = True
        self.is_frozen = False
        self.incarnation = 0
        self.started_ms = 0
        self.driver: Driver | None = None
        self.engine: Engine | None = None
        self.port: WatchedPort | None = None
        self.state: WatchedState | None = None
        self.refused = ""
        """Why the last start was refused; "" when it was not."""
        self.stopped = ""
        """Why the process ended itself; "" when it did not."""
        self.version = NEWEST
        """The newest format that the program knows that is started here."""
        self.clock = MachineClock(cluster.scheduler, rng.randrange(10**6))
        self.date: Callable[[], int] = int
        """What the process takes for the date, where the application wants one."""
        self.events: Events | None = None
        """What a story wants to know of this node afterwards."""
        self.findings: list[str] = []
        """What start-ups have found on the disk."""
        self.invariants = cluster.invariants
        """Those of the epoch in which this node is."""
        self.epoch = 0
        self.seats: tuple[Seat, ...] = ()
        """The members of that epoch; empty: all machines."""
        self.epochs = SimEpochs(self, cluster, rng)
        self.rejections = 0
        """How often a peer refused this node's data directory."""
        self._cluster = cluster
        self._scheduler = cluster.scheduler
        self._rng = rng
        self._waiting: list[Callable[[], object]] = []
        self._sockets: list[Socket] = []
        self.at_end_of_turn: Action | None = None
        """What the process does when it has read what there was."""
        self._is_end_planned = False
        self._flushes = 0
        self._decode_message: Callable[[bytes], Any] | None = None

    # ---- the process

    def start(self, what: str = "starts", *, goes_on: bool = False) -> bool:
        """Start the process: recover, and join. Returns False when it refuses to start. `what`: for the story."""
        assert not self.is_running
        self.is_powered = True
        self.is_frozen = False
        self.stopped = ""
        cluster = self._cluster
        self.version = max(self.version, self.disk.format_no)  # an older one refuses, and names the one to use
        try:
            standing = self.disk.standing()
            self.epoch, self.seats, self.epochs.is_in_other = standing.epoch, standing.seats, False
            self.invariants = [one for one in cluster.membership.epochs[: self.epoch + 1] if self.node in one.nodes][-1]
            members = cluster.ids
            if any(seat.node == self.node for seat in self.seats):
                members = tuple(sorted(seat.node for seat in self.seats))
            recovered = self.disk.open(self)
            state, engine = self._restore(recovered, members)
        except (StoreError, LogDamaged) as error:
            self.refused = str(error)
            cluster.note(lambda: f"node {self.node} refuses to start: {self.refused}")
            return False
        self.refused = ""
        self.findings.extend(recovered.findings)
        self.incarnation += 1
        self.started_ms = self._scheduler.now_ms
        self.is_running = True
        cluster.note(lambda: f"node {self.node} starts: {len(recovered.records)} records, {recovered.findings!r}")
        if cluster.story is not None:
            cluster.story.struck(self.node, what)
        self.state, self.engine = state, engine
        self.state.is_serving = True
        application = self.state.application
        time = None
        self.date = int
        if application.stamps or application.has_deadlines:
            rng = cluster.stream(f"time {self.node} {self.incarnation}")
            self.date = date = AgreedTime(self.clock.wall_ms, lambda: int(self.clock.local_ms()), len(cluster.ids))
            time = WatchedTime(application, date, rng, self.invariants, self.clock.true_ms)
        inputs = Inputs(_raise)
        self.port = port = WatchedPort(self, cluster, inputs)
        port.turn.flush = self._flush
        self.driver = inputs.driver = Driver(
            node=self.node,
            engine=self.engine,
            state=self.state,
            disk=self.disk,
            network=self,
            clients=port,
            shell=self,
            addresses={member: cluster.addresses[member] for member in members},
            snapshot_every=cluster.snapshot_every,
            snapshot=recovered.newest,
            floor=recovered.floor,
            last_record=recovered.last_seq,
            identity=recovered.identity,
            place=self.disk.place,
            standing=recovered.standing,
            goes_on=goes_on,
            word=lambda: f"{self._rng.getrandbits(32):08x}",
            time=time,
            clock=lambda: self.clock.local_ms() / 1000,
            on_applied=None if cluster.story is None else partial(cluster.story.applied, self.node),
            feeds=port.feeds,
            limits=cluster.limits,
        )
        self._decode_message = msgspec.msgpack.Decoder(self.driver.message_type).decode
        self._scheduler.after(int(self._rng.random() * TICK_MS), partial(self._tick, self.incarnation))
        cluster.network.started(self.node)
        return True

    def _restore(self, recovered: Recovered, members: tuple[NodeId, ...]) -> tuple[WatchedState, Engine]:
        """State and engine, from what is on the disk."""
        cluster = self._cluster
        self.invariants.on_started(self.node, self.incarnation + 1)
        application = self._application()
        kind = ENGINES[cluster.subject.name]
        state = WatchedState(
            self.node,
            self.invariants,
            application,
            cluster.session_expiry,
            is_ordered=kind.is_ordered,
            limits=cluster.limits,
        )
        if recovered.bridge is None:
            recovered.fill(state)
        else:  # the evidence of this epoch knows nothing before its beginning: it is shown where the bridge leads
            other = self._application()
            plain = ReplicatedState(other, cluster.session_expiry, is_ordered=kind.is_ordered, limits=cluster.limits)
            recovered.fill(plain)
            first = first_state(plain)
            state.install(plain.applied, first.pieces, first.taken.digest)
            state.begin(self.epoch)
        engine = kind.make(
            self.node,
            members,
            cluster.settings,
            random.Random(self._rng.getrandbits(64)),
            recovered.records,
            recovered.lost,
            recovered.floor,
            state.applied,
            application=application,
            part=state.engine_part,
            named=[seat.node for seat in self.seats],
        )
        return state, engine

    def _application(self) -> Application:
        application = self._cluster.workload.application(self.version)
        application.format = self.disk.format_no
        return application

    def kill(self) -> None:
        """The process ends, and the machine goes on."""
        self.disk.kill()
        self.end()

    def end(self) -> None:
        """The process is gone, with everything in its memory."""
        self.is_running = False
        self.is_frozen = False
        self.driver = self.engine = self.state = self.port = None
        self.epochs.end()
        self._waiting.clear()
        self.at_end_of_turn = None
        self._is_end_planned = False
        for socket in self._sockets:
            socket.vanish(is_told=self.is_powered)
        self._sockets.clear()
        self._cluster.network.stopped(self.node)

    def hand_over(self, action: Callable[[], object]) -> None:
        """Run `action` in the process, or when it thaws."""
        if self.is_frozen:
            self._waiting.append(action)
        else:
            action()
            self._end_input()

    def thaw(self) -> None:
        """What has come meanwhile is handled in one burst; the event loop may see its timers first, or the sockets."""
        self.is_frozen = False
        waiting, self._waiting = self._waiting, []
        if self._rng.random() < 0.5:
            self._tick_now()
        for action in waiting:
            if not self.is_running:
                return
            action()
            self._end_input()

    def ask(self, order: Callable[[Driver], object]) -> None:
        """An order of the operator, from the admin port or a signal."""

        def obey() -> None:
            if self.driver is not None:
                order(self.driver)

        self.hand_over(obey)

    def drain(self) -> None:
        """The process is to stop: it takes no more requests, and hands leadership over."""
        if self.port is not None:
            self.port.is_draining = True
        self.ask(lambda driver: driver.stop())

    # ---- time

    def _tick(self, incarnation: int) -> None:
        if incarnation != self.incarnation or not self.is_running:
            return
        if not self.is_frozen:
            self._tick_now()
        self._scheduler.after(max(1, int(TICK_MS / self.clock.rate)), partial(self._tick, incarnation))

    def _tick_now(self) -> None:
        if self.driver is not None:
            self.driver.on_tick(int(self.clock.local_ms()))
            self.epochs.look()
            if self.port is not None:
                self.port.reassure()
            self._end_input()

    # ---- the network's side (sim.network.Host)

    def receive(self, src: NodeId, payload: bytes) -> None:
        """A message has come."""
        if self.is_frozen:
            self._waiting.append(lambda: self.receive(src, payload))
            return
        assert self._decode_message is not None
        message = self._decode_message(payload)
        cluster = self._cluster
        if cluster.trace is not None:
            cluster.note(lambda: f"{src}->{self.node} {message!r}")
        if self.driver is not None:
            self.driver.on_message(src, message)
            self._end_input()

    def link_changed(self, peer: NodeId, state: LinkState) -> None:
        """The stream to `peer` changed."""
        if self._cluster.story is not None:
            self._cluster.story.linked(self.node, peer, state.value)

        def tell() -> None:
            if self.driver is not None and peer in self.driver.addresses:
                if self.events is not None:
                    self.events.on_link(peer, state)
                self.driver.on_link(peer, state)

        self.hand_over(tell)

    def can_ask(self, other: "SimNode") -> bool:
        """Whether the admin port of another node answers this one."""
        if other is self or other.driver is None or other.is_frozen:
            return False
        network = self._cluster.network
        return not (network.is_cut(other.node, self.node) or network.is_cut(self.node, other.node))

    def welcomes(self, peer: "SimNode") -> bool:
        """Whether the handshake of a stream from `peer` succeeds here."""
        if self.driver is None:
            return False
        if peer.epoch != self.epoch:
            peer.epochs.is_in_other = self.epochs.is_in_other = True
            return False
        return peer.node in self.driver.addresses

    # ---- the disk's side (sim.disk.Owner)

    def persisted(self, write_no: int) -> None:
        """Writes up to this number are durable."""
        if self.driver is not None:
            self.driver.on_persisted(write_no)
        else:
            self.epochs.persisted(write_no)

    def disk_changed(self, state: DiskState) -> None:
        """The disk is full, or good again."""
        if self.driver is not None:
            self.driver.on_disk(state)

    def disk_failed(self, reason: str) -> None:
        """As the node's writer thread does: stop, and let a restart find out what is there."""
        self.stop(reason)

    # ---- the driver's side (Network, Clients, Shell)

    def send(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        """A message leaves."""
        invariants, network = self.invariants, self._cluster.network
        if type(message) is Introduction:
            network.send(self.node, receivers, message)
            return
        if invariants.is_muted(self.node):
            if not any(network.links[self.node, receiver].is_up for receiver in receivers):
                return
            invariants.unmute(self.node)
        if self._cluster.story is not None:  # first: the next line may find that it is wrong
            self._cluster.story.sent(self.node, receivers, message)
        invariants.on_send(self.node, message)
        network.send(self.node, receivers, message)

    def hurry(self, *, is_write_awaited: bool) -> None:
        """What is sent and written is on its way already."""

    def flush_soon(self) -> None:
        """Flush at the end of this turn of the event loop; how much comes in one turn is drawn from the seed."""
        if self.port is not None:  # else the process has ended itself in this very turn
            self.port.turn.soon()

    def _end_input(self) -> None:
        """The process has handled one input: its turn ends here, or others come first."""
        while self.at_end_of_turn is not None and not self._is_end_planned:
            fate = self._rng.random()
            if fate < 0.5:
                self._end_turn()
            else:
                self._is_end_planned = True
                self._scheduler.after(int(fate * 1.2), partial(self._end_as_planned, self.incarnation))

    def _end_as_planned(self, incarnation: int) -> None:
        if incarnation != self.incarnation or self.driver is None:
            return
        if self.is_frozen:
            self._waiting.append(lambda: self._end_as_planned(incarnation))
            return
        self._is_end_planned = False
        self._end_turn()
        self._end_input()  # a turn may ask for another one

    def _end_turn(self) -> None:
        end, self.at_end_of_turn = self.at_end_of_turn, None
        if end is not None:
            end()

    def _flush(self) -> None:
        if self.driver is None:
            return
        self.driver.flush()
        self._flushes += 1
        if self.engine is not None and not self._flushes % self._cluster.self_check_every:
            self.engine.check_invariants()

    def on_event(self, event: Event) -> None:
        """A past fact. Shipped applications do not fail; the driver contains what our own checks find in them, too."""
        if isinstance(event, ApplicationFailed) and ON_PURPOSE not in event.text:
            raise Violation(f"an exception in the application ({event.place}): {event.text}")
        # Its traceback has paths and lines: not the same wherever this runs.
        told = event.place if isinstance(event, ApplicationFailed) else event
        self._cluster.note(lambda: f"node {self.node}: {told!r}")
        if self._cluster.story is not None:
            self._cluster.story.happened(self.node, event)
        if self.events is not None:
            self.events.on_event(event)
        if isinstance(event, PeerRefused):
            if self.node not in self._cluster.banned:
                self._cluster.rejected(event.node, event.why)
        elif isinstance(event, Shut):
            self._cluster.rejected(self.node, event.why)
        self.invariants.on_event(self.node, event)

    def on_sealed(self, seal: Seal) -> None:
        """The members have changed."""
        self.epochs.on_sealed(seal)

    def stop(self, reason: str) -> None:
        """The driver or the disk says that this process must end now."""
        self.stopped = reason
        self._cluster.stopped_itself(self.node, reason)

    # ---- clients

    def backup(self) -> Iterator[bytes]:
        """The records of a backup of the state as it is now, however slowly they are read."""
        cluster, driver = self._cluster, self.driver
        assert driver is not None
        state, names = driver.state, (cluster.name, cluster.subject.name, cluster.workload.name)
        head = Head(NEWEST, __version__, *names, state.applied, 0, state.epoch, driver.tail.log)
        return stream(head, state.photograph())

    def now_ms(self) -> int:
        """Virtual time."""
        return self._scheduler.now_ms

    def accept(self, socket: Socket) -> None:
        """A user's program connects."""
        assert self.port is not None
        self._sockets = [*(one for one in self._sockets if one.is_open), socket]
        self.hand_over(partial(self.port.accept, socket))


def _raise(doing: str) -> None:
    """Whatever fails belongs to this run. (We are called inside the `except` clause.)"""
    raise  # noqa: PLE0704
