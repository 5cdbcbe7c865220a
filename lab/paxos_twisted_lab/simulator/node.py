"""A simulated host that runs the production driver in place of the Twisted server."""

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
    """A simulated host and its node process. `driver` is None while the process is down or switching epochs."""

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
        """The reason that the last start failed, or ""."""
        self.stopped = ""
        """The reason that the process stopped itself, or ""."""
        self.version = NEWEST
        """The newest format version that the installed release supports."""
        self.clock = MachineClock(cluster.scheduler, rng.randrange(10**6))
        self.date: Callable[[], int] = int
        """Returns the cluster's wall-clock time in milliseconds, or 0 if the application does not use time."""
        self.events: Events | None = None
        """The event reporter, if an experiment needs this node's event log."""
        self.findings: list[str] = []
        """The problems that crash recovery has reported across all starts."""
        self.invariants = cluster.invariants
        """The invariant checker for this node's epoch."""
        self.epoch = 0
        self.seats: tuple[Seat, ...] = ()
        """The members of this node's epoch. If empty, all nodes are members."""
        self.epochs = SimEpochs(self, cluster, rng)
        self.rejections = 0
        """The number of times that this node's data directory was rejected."""
        self._cluster = cluster
        self._scheduler = cluster.scheduler
        self._rng = rng
        self._waiting: list[Callable[[], object]] = []
        self._sockets: list[Socket] = []
        self.at_end_of_turn: Action | None = None
        """The callback to run at the end of the current reactor turn."""
        self._is_end_planned = False
        self._flushes = 0
        self._decode_message: Callable[[bytes], Any] | None = None

    # Process lifecycle

    def start(self, what: str = "starts", *, goes_on: bool = False) -> bool:
        """Recover from disk and start the process. Return False if recovery fails."""
        assert not self.is_running
        self.is_powered = True
        self.is_frozen = False
        self.stopped = ""
        cluster = self._cluster
        self.version = max(self.version, self.disk.format_no)  # An older release would refuse to start.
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
        """Rebuild the replicated state and the engine from the recovered records."""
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
        # This epoch's checker has no earlier history, so present the state after the transition as a snapshot.
        else:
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
        """Crash the process while the host stays up."""
        self.disk.kill()
        self.end()

    def end(self) -> None:
        """Discard the process's in-memory state and close its connections."""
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
        """Run `action` in the process, deferring it while the process is paused."""
        if self.is_frozen:
            self._waiting.append(action)
        else:
            action()
            self._end_input()

    def thaw(self) -> None:
        """Resume the process and handle its queued input. Timers may fire before or after socket events."""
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
        """Run an admin request against the driver, if there is one."""

        def obey() -> None:
            if self.driver is not None:
                order(self.driver)

        self.hand_over(obey)

    def drain(self) -> None:
        """Begin a graceful shutdown: stop accepting requests and transfer leadership."""
        if self.port is not None:
            self.port.is_draining = True
        self.ask(lambda driver: driver.stop())

    # Timers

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

    # network.Host interface

    def receive(self, src: NodeId, payload: bytes) -> None:
        """Decode a peer message and pass it to the driver, or queue it if the process is paused."""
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
        if self._cluster.story is not None:
            self._cluster.story.linked(self.node, peer, state.value)

        def tell() -> None:
            if self.driver is not None and peer in self.driver.addresses:
                if self.events is not None:
                    self.events.on_link(peer, state)
                self.driver.on_link(peer, state)

        self.hand_over(tell)

    def can_ask(self, other: "SimNode") -> bool:
        """Return whether this node can reach the admin API of `other`."""
        if other is self or other.driver is None or other.is_frozen:
            return False
        network = self._cluster.network
        return not (network.is_cut(other.node, self.node) or network.is_cut(self.node, other.node))

    def welcomes(self, peer: "SimNode") -> bool:
        """Return whether a handshake from `peer` succeeds, and flag an epoch mismatch on both nodes."""
        if self.driver is None:
            return False
        if peer.epoch != self.epoch:
            peer.epochs.is_in_other = self.epochs.is_in_other = True
            return False
        return peer.node in self.driver.addresses

    # disk.DiskObserver interface

    def persisted(self, write_no: int) -> None:
        if self.driver is not None:
            self.driver.on_persisted(write_no)
        else:
            self.epochs.persisted(write_no)

    def disk_changed(self, state: DiskState) -> None:
        if self.driver is not None:
            self.driver.on_disk(state)

    def disk_failed(self, reason: str) -> None:
        """Stop the process, as a real node does, and leave recovery to the next start."""
        self.stop(reason)

    # Driver interfaces

    def send(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        """Check an outgoing message against the invariants, then send it."""
        invariants, network = self.invariants, self._cluster.network
        if type(message) is Introduction:
            network.send(self.node, receivers, message)
            return
        if invariants.is_muted(self.node):
            if not any(network.links[self.node, receiver].is_up for receiver in receivers):
                return
            invariants.unmute(self.node)
        if self._cluster.story is not None:  # Trace first, because the invariant check may raise.
            self._cluster.story.sent(self.node, receivers, message)
        invariants.on_send(self.node, message)
        network.send(self.node, receivers, message)

    def hurry(self, *, is_write_awaited: bool) -> None:
        """Do nothing, because simulated messages and writes are never buffered."""

    def flush_soon(self) -> None:
        """Schedule a flush for the end of the current reactor turn."""
        if self.port is not None:  # The process may have stopped itself during this turn.
            self.port.turn.soon()

    def _end_input(self) -> None:
        """Choose randomly whether the reactor turn ends after this input or includes further inputs."""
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
        self._end_input()  # The callback may have scheduled another turn.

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
        """Trace and check an engine event.

        An application exception that was not injected is a violation. This includes failed simulator checks that the
        driver caught while it was calling the application.
        """
        if isinstance(event, ApplicationFailed) and ON_PURPOSE not in event.text:
            raise Violation(f"an exception in the application ({event.place}): {event.text}")
        # Omit the traceback, whose paths and line numbers would make the trace digest unstable.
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
        self.epochs.on_sealed(seal)

    def stop(self, reason: str) -> None:
        """Stop the process after a fatal driver or disk error."""
        self.stopped = reason
        self._cluster.stopped_itself(self.node, reason)

    # Clients

    def backup(self) -> Iterator[bytes]:
        """Return an iterator over a backup of the current state, unaffected by later commands."""
        cluster, driver = self._cluster, self.driver
        assert driver is not None
        state, names = driver.state, (cluster.name, cluster.subject.name, cluster.workload.name)
        head = Head(NEWEST, __version__, *names, state.applied, 0, state.epoch, driver.tail.log)
        return stream(head, state.photograph())

    def now_ms(self) -> int:
        """Return the virtual time in milliseconds."""
        return self._scheduler.now_ms

    def accept(self, socket: Socket) -> None:
        """Accept a client connection."""
        assert self.port is not None
        self._sockets = [*(one for one in self._sockets if one.is_open), socket]
        self.hand_over(partial(self.port.accept, socket))


def _raise(doing: str) -> None:
    """Re-raise the exception that is being handled, so that it fails the run."""
    raise  # noqa: PLE0704
