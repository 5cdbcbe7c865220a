"""How a simulated node gets from one epoch to the next. As `paxos_twisted.server.reconfiguration`."""

import random
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from paxos_twisted.common.types import NO_NODE, NodeId
from paxos_twisted.consensus.node_metadata import Standing, gone, standing_in
from paxos_twisted.consensus.records import SnapshotTaken
from paxos_twisted.protocol.command import Seal, Seat
from paxos_twisted.replica.driver import Driver
from paxos_twisted.replica.epoch_transition import arrive, cross, cross_as_learner
from paxos_twisted.replica.log_tail import Ended
from paxos_twisted.statemachine.replicated_state import Picture
from paxos_twisted.storage.directory import FirstState, first_state
from paxos_twisted_lab.simulator.learner import SimLearner
from paxos_twisted_lab.simulator.scheduler import Action

if TYPE_CHECKING:
    from paxos_twisted_lab.simulator.cluster import Cluster
    from paxos_twisted_lab.simulator.node import SimNode


LOOK_TICKS = 5
"""A node that may not take part looks this often whether the members have changed."""


class SimEpochs:
    """Of one machine. It applies the seal, follows the log as a learner, or fetches the state of a node ahead."""

    def __init__(self, machine: "SimNode", cluster: "Cluster", rng: random.Random) -> None:
        self.is_in_other = False
        """A peer has not heard of the same members."""
        self.learner: SimLearner | None = None
        """Of a process whose data directory is new."""
        self.seals_learned = 0
        """How often a learner here has followed the log up to a seal that names it."""
        self._machine = machine
        self._cluster = cluster
        self._rng = rng
        self._looks = 0
        self._crossing: tuple[int, Action] | None = None  # the write of a bridge, and what follows it

    def end(self) -> None:
        """The process is gone."""
        self.learner = self._crossing = None

    def persisted(self, write_no: int) -> None:
        """Between two epochs, writes up to this number are durable."""
        if self._crossing is not None and write_no >= self._crossing[0]:
            self._cluster.scheduler.after(0, self._crossing[1])

    def on_sealed(self, seal: Seal) -> None:
        """The members have changed: this node goes on in the next epoch, as soon as its turn has ended."""
        machine = self._machine
        state, driver = machine.state, machine.driver
        assert state is not None
        assert driver is not None
        self._cluster.membership.on_sealed(seal)
        if not self._knows(seal.format):
            return
        last = state.applied
        state.pass_seal(seal)
        ended = driver.tail.end(last, state.applied)
        first = first_state(state)
        machine.invariants.on_copied(machine.node, state.applied, first.taken.digest)
        standing = self._standing(driver, seal.epoch + 1, seal.members)
        machine.driver = None  # nobody asks this process anything more
        standing = driver.participation.go_on(standing)
        self._later(int(self._rng.random() * 20), self._leave_epoch, driver, standing, first, ended, seal.leader)

    def _standing(self, driver: Driver, epoch: int, seats: tuple[Seat, ...]) -> Standing:
        """What this node is in an epoch with these members."""
        machine, part = self._machine, driver.participation
        return standing_in(epoch, seats, machine.node, part.identity, part.standing, machine.disk.place)

    def _knows(self, format_no: int) -> bool:
        """Whether the program can go on in a format. If not, it ends, and the operator brings the newer one."""
        if format_no > self._machine.version:
            self._machine.driver = None
            self._later(100, self._cluster.operator.change_version, self._machine.node, format_no)
        return format_no <= self._machine.version

    def _later(self, delay_ms: int, action: Callable[..., None], *given: Any) -> None:
        self._cluster.scheduler.after(delay_ms, self._if_alive(partial(action, *given)))

    def _if_alive(self, action: Action) -> Action:
        """For later: it happens only if the process of now still runs then."""
        machine, incarnation = self._machine, self._machine.incarnation
        return lambda: action() if machine.is_running and machine.incarnation == incarnation else None

    def _leave_epoch(
        self, driver: Driver, standing: Standing, first: FirstState, ended: tuple[Ended, ...], leader: NodeId
    ) -> None:
        enter = partial(self._enter_epoch, driver.participation.standing, standing, ended=ended, leader=leader)
        if first.format != self._machine.disk.format_no or cross(driver, standing) is None:
            enter(first)
        else:
            self._crossing = driver.writes.last_no, self._if_alive(partial(enter, None))

    def _enter_epoch(
        self,
        before: Standing,
        standing: Standing,
        first: FirstState | None,
        ended: tuple[Ended, ...] = (),
        leader: NodeId = NO_NODE,
    ) -> None:
        """With a log that begins with `first`, or over a bridge. Unlike a real node it reads its disk again."""
        machine = self._machine
        machine.kill()
        if first is not None:
            machine.disk.enter_epoch(standing, first)
            self._cluster.membership.entered(machine.node, standing, first.taken.slot)
        if machine.start("learns that the change is decided", goes_on=True) and machine.driver is not None:
            machine.driver.tail.ended = ended
            machine.hand_over(partial(arrive, machine.driver, before, leader, int(machine.clock.local_ms())))

    def look(self) -> None:
        """See whether the members have changed without this node."""
        self._looks += 1
        driver = self._machine.driver
        if driver is None or self._looks % LOOK_TICKS or (driver.participation.takes_part and not self.is_in_other):
            return
        if not driver.participation.standing.founders and self._learn(driver):
            return
        other = self._ahead()
        if other is None or other.driver is None:
            return
        epoch, seats = other.epoch, other.seats
        if driver.participation.identity not in [seat.identity for seat in seats]:
            driver.participation.leave(gone(self._machine.node, epoch, seats))
            return
        format_no = other.disk.format_no
        if not self._knows(format_no):
            return
        standing = self._standing(driver, epoch, seats)

        def take(picture: Picture) -> None:
            pieces = []
            while (piece := picture.next_piece()) is not None:
                pieces.append(piece)
            first = FirstState(SnapshotTaken(picture.slot, len(pieces), picture.digest()), pieces, format_no)
            other.invariants.on_copied(other.node, picture.slot, first.taken.digest)
            delay_ms = 5 + int(self._rng.random() * 100)
            self._later(delay_ms, self._fetched, standing, first)

        other.driver.photograph(take)

    def _ahead(self) -> "SimNode | None":
        """The running node in the newest epoch that this one can ask, if that is newer than its own."""
        machine = self._machine
        reachable = [one for one in self._cluster.nodes.values() if one.epoch > machine.epoch and machine.can_ask(one)]
        return max(reachable, key=lambda other: other.epoch, default=None)

    def _learn(self, driver: Driver) -> bool:
        """Follow the members without a vote. Returns whether this node had a state with which it could."""
        learner = self.learner = self.learner or SimLearner(self._cluster, self._machine)
        if not learner.has_state:
            learner.look()
            return False
        before, identity = driver.participation.standing, driver.participation.identity
        if (ended := learner.follow(identity)) is None:
            learner.wants_snapshot = learner.draft is None and self._rng.random() < 0.5  # the operator orders it
            if pieces := learner.next_pieces():
                driver.writes.add(*pieces)
            return True
        seal, learned = ended
        standing = self._standing(driver, seal.epoch + 1, seal.members)
        if learned is None:
            driver.participation.leave(standing.forgotten)
            return True
        self.seals_learned += 1
        state, draft = learned
        if draft is None or draft.taken is None or draft.taken.slot >= state.applied:
            self._later(5 + int(self._rng.random() * 100), self._fetched, standing, first_state(state))
            return True
        self._machine.driver = None
        standing = msgspec.structs.replace(driver.participation.go_on(standing), begins=state.applied)
        formats = draft.format, state.application.format
        cross_as_learner(driver, draft.taken, draft.runs, standing, formats)
        enter = partial(self._enter_epoch, before, standing, None, leader=seal.leader)
        self._crossing = driver.writes.last_no, self._if_alive(enter)
        return True

    def _fetched(self, standing: Standing, first: FirstState) -> None:
        if self._machine.driver is not None:
            participation = self._machine.driver.participation
            self._enter_epoch(participation.standing, participation.go_on(standing), first)
