"""One simulated machine and the process on it: the second shell around the driver, beside the Twisted node."""

import random
from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from paxos_twisted import __version__
from paxos_twisted.core.application import Application
from paxos_twisted.core.command import Command, Seal, Seat
from paxos_twisted.core.engine import DiskState, Engine, LinkState, LogDamaged
from paxos_twisted.core.events import ApplicationFailed, Event, PeerRefused, Shut
from paxos_twisted.core.records import SnapshotTaken
from paxos_twisted.core.registry import ENGINES
from paxos_twisted.core.replicated import Assembly, Picture, ReplicatedState
from paxos_twisted.core.standing import Introduction, Standing, gone, standing_in
from paxos_twisted.formats import NEWEST
from paxos_twisted.lab.simulator.applications import ON_PURPOSE
from paxos_twisted.lab.simulator.disk import SimDisk
from paxos_twisted.lab.simulator.invariants import AnyCommand, Invariants, Violation
from paxos_twisted.lab.simulator.learner import SimLearner
from paxos_twisted.lab.simulator.port import WatchedPort
from paxos_twisted.lab.simulator.scheduler import Action
from paxos_twisted.lab.simulator.sockets import Socket
from paxos_twisted.limits import Limits
from paxos_twisted.observe.events import Events
from paxos_twisted.replica.agreed_time import AgreedTime
from paxos_twisted.replica.bridge import arrive, cross, cross_as_learner
from paxos_twisted.replica.driver import TICK_MS, Driver
from paxos_twisted.replica.inputs import Inputs
from paxos_twisted.replica.proposer_time import Proposal, ProposerTime
from paxos_twisted.replica.tail import Ended
from paxos_twisted.storage.backup import Head, stream
from paxos_twisted.storage.directory import FirstState, first_state
from paxos_twisted.storage.errors import StoreError
from paxos_twisted.storage.recovery import Recovered
from paxos_twisted.types import NO_NODE, NodeId, Slot
from paxos_twisted.wire.client import Read

if TYPE_CHECKING:
    from paxos_twisted.lab.simulator.cluster import Cluster


class WatchedState(ReplicatedState):
    """The shipped replicated state; whatever it applies or installs is shown to the invariants."""

    def __init__(
        self,
        node: NodeId,
        invariants: Invariants,
        application: Application,
        session_expiry_slots: int,
        *,
        is_ordered: bool,
        limits: Limits,
    ) -> None:
        super().__init__(application, session_expiry_slots, is_ordered=is_ordered, limits=limits)
        self._node = node
        self._invariants = invariants
        self.is_serving = False
        """The start-up is over: a snapshot that is installed now came from a peer."""

    def apply(self, slot: Slot, commands: list[AnyCommand]) -> list[Any]:  # type: ignore[override]
        """As in the base class."""
        results = super().apply(slot, commands)
        counted = self.commands_applied + self.duplicates + self.noops + self.from_snapshot
        if counted != self.applied + 1:
            raise Violation(f"ADU: node {self._node} has counted {counted} commands in {self.applied + 1} slots")
        self._invariants.on_applied(self._node, slot, commands[: len(results)], results)
        return results

    def photograph(self) -> Picture:
        """As in the base class."""
        self._invariants.on_photograph(self._node, list(self.tables().values()))
        return super().photograph()

    def take_over(self, assembly: Assembly) -> None:
        """As in the base class."""
        super().take_over(assembly)
        self._invariants.on_installed(self._node, assembly.slot, assembly.digest, self.is_serving)


WALL_MS = 1_700_000_000_000
"""What the clock on the wall shows when a run begins."""


STAMP_WRONG_MS = 30_000
"""What clocks that run fast or slow may add up to in a run."""


class WatchedTime(ProposerTime):
    """The shipped one; what the node proposes by itself counts as asked for."""

    def __init__(
        self,
        application: Application,
        date: AgreedTime,
        rng: random.Random,
        invariants: Invariants,
        true_ms: Callable[[], int],
    ) -> None:
        super().__init__(application, date, rng)
        self._true_ms = true_ms
        self._invariants = invariants

    def stamp(self, command: Command[Any]) -> Proposal:
        """As in the base class."""
        wrong_ms = self.date() - self._true_ms()
        if abs(wrong_ms) > STAMP_WRONG_MS:
            raise Violation(f"TIME: {command!r} is stamped with a date that is {wrong_ms} ms off")
        return super().stamp(command)

    def due(self, now_ms: int, applied: Slot) -> list[Proposal]:
        """As in the base class."""
        proposals = super().due(now_ms, applied)
        for raw, _ in proposals:
            self._invariants.on_request(raw)
        return proposals


LOOK_TICKS = 5
"""A node that may not take part looks this often whether the members have changed."""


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
        self.rate = 1.0
        """Milliseconds of this machine's clock in one of ours."""
        self.wall_skew_ms = 0
        """How far this machine's clock on the wall is off."""
        self.events: Events | None = None
        """What a story wants to know of this node afterwards."""
        self.findings: list[str] = []
        """What start-ups have found on the disk."""
        self.invariants = cluster.invariants
        """Those of the epoch in which this node is."""
        self.epoch = 0
        self.seats: tuple[Seat, ...] = ()
        """The members of that epoch; empty: all machines."""
        self.is_in_other_epoch = False
        """A peer has not heard of the same members."""
        self.learner: SimLearner | None = None
        """Of a process whose data directory is new."""
        self.seals_learned = 0
        """How often a learner here has followed the log up to a seal that names it."""
        self._looks = 0
        self._crossing: tuple[int, Action] | None = None  # the write of a bridge, and what follows it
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
        self._clock_ms = float(rng.randrange(10**6))
        self._clock_set_ms = 0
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
            self.epoch, self.seats, self.is_in_other_epoch = standing.epoch, standing.seats, False
            self.invariants = [one for one in cluster.epochs[: self.epoch + 1] if self.node in one.nodes][-1]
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
        self._date: Callable[[], int] = int
        if application.stamps or application.has_deadlines:
            rng = cluster.stream(f"time {self.node} {self.incarnation}")
            self._date = date = AgreedTime(self._wall_ms, lambda: int(self._local_ms()), len(cluster.ids))
            time = WatchedTime(application, date, rng, self.invariants, lambda: WALL_MS + self._scheduler.now_ms)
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
            clock=lambda: self._local_ms() / 1000,
            on_applied=None if cluster.story is None else partial(cluster.story.applied, self.node),
            feeds=port.feeds,
            limits=cluster.limits,
        )
        self._decode_message = msgspec.msgpack.Decoder(self.driver.message_type).decode
        self._plan_tick(self.incarnation, int(self._rng.random() * TICK_MS))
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
        )
        return state, engine

    def _application(self) -> Application:
        application = self._cluster.workload.application(self.version)
        application.format = self.disk.format_no
        return application

    def end(self) -> None:
        """The process is gone, with everything in its memory."""
        self.is_running = False
        self.is_frozen = False
        self.driver = self.engine = self.state = self.port = self.learner = self._crossing = None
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

    def set_rate(self, rate: float) -> None:
        """The machine's clock runs at another speed from now on."""
        self._clock_ms = self._local_ms()
        self._clock_set_ms = self._scheduler.now_ms
        self.rate = rate

    def _local_ms(self) -> float:
        return self._clock_ms + (self._scheduler.now_ms - self._clock_set_ms) * self.rate

    def _wall_ms(self) -> int:
        return WALL_MS + self._scheduler.now_ms + self.wall_skew_ms

    def _plan_tick(self, incarnation: int, delay_ms: int) -> None:
        self._scheduler.after(delay_ms, lambda: self._tick(incarnation))

    def _tick(self, incarnation: int) -> None:
        if incarnation != self.incarnation or not self.is_running:
            return
        if not self.is_frozen:
            self._tick_now()
        self._plan_tick(incarnation, max(1, int(TICK_MS / self.rate)))

    def _tick_now(self) -> None:
        if self.driver is not None:
            self.driver.on_tick(int(self._local_ms()))
            self._look_for_epoch()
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

    def welcomes(self, peer: "SimNode") -> bool:
        """Whether the handshake of a stream from `peer` succeeds here."""
        if self.driver is None:
            return False
        if peer.epoch != self.epoch:
            peer.is_in_other_epoch = self.is_in_other_epoch = True
            return False
        return peer.node in self.driver.addresses

    # ---- the disk's side (sim.disk.Owner)

    def persisted(self, write_no: int) -> None:
        """Writes up to this number are durable."""
        if self.driver is not None:
            self.driver.on_persisted(write_no)
        elif self._crossing is not None and write_no >= self._crossing[0]:
            self._scheduler.after(0, self._crossing[1])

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

    # ---- epochs

    def on_sealed(self, seal: Seal) -> None:
        """The members have changed: this node goes on in the next epoch, as soon as its turn has ended."""
        state, driver = self.state, self.driver
        assert state is not None
        assert driver is not None
        self._cluster.on_sealed(seal)
        if not self._knows(seal.format):
            return
        last = state.applied
        state.pass_seal(seal)
        ended = driver.tail.end(last, state.applied)
        first = first_state(state)
        self.invariants.on_copied(self.node, state.applied, first.taken.digest)
        before, identity = driver.participation.standing, driver.participation.identity
        standing = standing_in(seal.epoch + 1, seal.members, self.node, identity, before, self.disk.place)
        self.driver = None  # nobody asks this process anything more
        standing = driver.participation.go_on(standing)
        self._later(int(self._rng.random() * 20), self._leave_epoch, driver, standing, first, ended, seal.leader)

    def _knows(self, format_no: int) -> bool:
        """Whether the program can go on in a format. If not, it ends, and the operator brings the newer one."""
        if format_no > self.version:
            self.driver = None
            self._later(100, self._cluster.change_version, self.node, format_no)
        return format_no <= self.version

    def _later(self, delay_ms: int, action: Callable[..., None], *given: Any) -> None:
        self._scheduler.after(delay_ms, partial(self._if_alive, self.incarnation, partial(action, *given)))

    def _if_alive(self, incarnation: int, action: Action) -> None:
        if self.is_running and self.incarnation == incarnation:
            action()

    def _leave_epoch(
        self, driver: Driver, standing: Standing, first: FirstState, ended: tuple[Ended, ...], leader: NodeId
    ) -> None:
        enter = partial(self._enter_epoch, driver.participation.standing, standing, ended=ended, leader=leader)
        if first.format != self.disk.format_no or cross(driver, standing) is None:
            enter(first)
        else:
            then = partial(self._if_alive, self.incarnation, partial(enter, None))
            self._crossing = driver.writes.last_no, then

    def _enter_epoch(
        self,
        before: Standing,
        standing: Standing,
        first: FirstState | None,
        ended: tuple[Ended, ...] = (),
        leader: NodeId = NO_NODE,
    ) -> None:
        """With a log that begins with `first`, or over a bridge. Unlike a real node it reads its disk again."""
        self.disk.kill()
        self.end()
        if first is not None:
            self.disk.enter_epoch(standing, first)
            self._cluster.entered(self.node, standing, first.taken.slot)
        if self.start("learns that the change is decided", goes_on=True) and self.driver is not None:
            self.driver.tail.ended = ended
            self.hand_over(partial(arrive, self.driver, before, leader, int(self._local_ms())))

    def _look_for_epoch(self) -> None:
        """As `paxos_twisted.node.epochs`: see whether the members have changed without this node."""
        self._looks += 1
        driver = self.driver
        if (
            driver is None
            or self._looks % LOOK_TICKS
            or (driver.participation.takes_part and not self.is_in_other_epoch)
        ):
            return
        if not driver.participation.standing.founders and self._learn(driver):
            return
        other = self._cluster.ahead_of(self)
        if other is None or other.driver is None:
            return
        epoch, seats = other.epoch, other.seats
        if driver.participation.identity not in [seat.identity for seat in seats]:
            driver.participation.leave(gone(self.node, epoch, seats))
            return
        format_no = other.disk.format_no
        if not self._knows(format_no):
            return
        before, identity = driver.participation.standing, driver.participation.identity
        standing = standing_in(epoch, seats, self.node, identity, before, self.disk.place)

        def take(picture: Picture) -> None:
            pieces = []
            while (piece := picture.next_piece()) is not None:
                pieces.append(piece)
            first = FirstState(SnapshotTaken(picture.slot, len(pieces), picture.digest()), pieces, format_no)
            other.invariants.on_copied(other.node, picture.slot, first.taken.digest)
            delay_ms = 5 + int(self._rng.random() * 100)
            self._later(delay_ms, self._fetched, standing, first)

        other.driver.photograph(take)

    def _learn(self, driver: Driver) -> bool:
        """Follow the members without a vote. Returns whether this node had a state with which it could."""
        learner = self.learner = self.learner or SimLearner(self._cluster, self)
        if not learner.has_state:
            learner.look()
            return False
        before, identity = driver.participation.standing, driver.participation.identity
        if (ended := learner.follow(identity, waits=False)) is None:
            learner.wants_snapshot = learner.draft is None and self._rng.random() < 0.5  # the operator orders it
            if pieces := learner.next_pieces():
                driver.writes.add(*pieces)
            return True
        seal, learned = ended
        standing = standing_in(seal.epoch + 1, seal.members, self.node, identity, before, self.disk.place)
        if learned is None:
            driver.participation.leave(standing.forgotten)
            return True
        self.seals_learned += 1
        state, draft = learned
        if draft is None or draft.taken is None or draft.taken.slot >= state.applied:
            self._later(5 + int(self._rng.random() * 100), self._fetched, standing, first_state(state))
            return True
        self.driver = None
        standing = msgspec.structs.replace(driver.participation.go_on(standing), begins=state.applied)
        cross_as_learner(driver, draft.taken, draft.runs, standing, (draft.format, state.application.format))
        enter = partial(self._enter_epoch, before, standing, None, leader=seal.leader)
        self._crossing = driver.writes.last_no, partial(self._if_alive, self.incarnation, enter)
        return True

    def backup(self) -> Iterator[bytes]:
        """The records of a backup of the state as it is now, however slowly they are read."""
        cluster, driver = self._cluster, self.driver
        assert driver is not None
        state, names = driver.state, (cluster.name, cluster.subject.name, cluster.workload.name)
        head = Head(NEWEST, __version__, *names, state.applied, 0, state.epoch, driver.tail.log)
        return stream(head, state.photograph())

    def _fetched(self, standing: Standing, first: FirstState) -> None:
        if self.driver is not None:
            participation = self.driver.participation
            self._enter_epoch(participation.standing, participation.go_on(standing), first)

    def stop(self, reason: str) -> None:
        """The driver or the disk says that this process must end now."""
        self.stopped = reason
        self._cluster.stopped_itself(self.node, reason)

    # ---- clients

    def now_ms(self) -> int:
        """Virtual time."""
        return self._scheduler.now_ms

    def on_read(self, read: Read[Any], came_ms: int, age_ms: int, result: Any) -> None:
        """A read was answered from the state as it is now."""
        assert self.state is not None
        model, slot = self._cluster.model, self.state.applied
        asked = self.state.application.stamp(read.op, self._date())  # as `ReplicatedState.read` has done in this moment
        if self._cluster.film is not None and self._cluster.story is not None:
            self._cluster.story.read(self.node, slot, f"{read.client}/{read.seq} ", f"a read at {came_ms} ms")
        self.invariants.on_read(self.node, slot, asked, read.client, result)
        if age_ms > 0:
            model.old_reads.append((came_ms, age_ms, slot))
        elif not age_ms:
            model.reads.setdefault((read.client, read.seq), []).append((slot, result))

    def accept(self, socket: Socket) -> None:
        """A user's program connects."""
        assert self.port is not None
        self._sockets = [*(one for one in self._sockets if one.is_open), socket]
        self.hand_over(partial(self.port.accept, socket))


def _raise(doing: str) -> None:
    """Whatever fails belongs to this run. (We are called inside the `except` clause.)"""
    raise  # noqa: PLE0704
