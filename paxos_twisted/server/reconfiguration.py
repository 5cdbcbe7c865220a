"""A change of members, as one node goes through it. [docs/engines.md, "How members change"]

the seal is applied here ────────────> a bridge, in one write ──────────┐
  … without a recent snapshot ───────┐                                  ├──> another engine, with other links
others are an epoch ahead ───────────┴> a new log, with the whole state ┘

Clients stay connected meanwhile. Their requests wait until the next members serve; if that takes long, they are told to
ask again.
"""
# mypy: disallow-untyped-calls=False

import sqlite3
import time
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

import msgspec
from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger

from paxos_twisted.admin.admin_client import (
    NO_SOURCE,
    TIMEOUT_S,
    LearnerStatus,
    NodeApi,
    NodeError,
    NodeStatus,
    all_statuses,
    apis_of,
)
from paxos_twisted.common.address import parse_address
from paxos_twisted.common.format_version import problem_of
from paxos_twisted.common.types import NO_NODE, NO_SLOT, NodeId
from paxos_twisted.consensus.node_metadata import Standing, gone, standing_in
from paxos_twisted.consensus.records import SnapshotPiece, SnapshotTaken
from paxos_twisted.protocol.command import Seal, Seat
from paxos_twisted.replica.driver import PREPARE_TTL_MS
from paxos_twisted.replica.epoch_transition import cross, cross_as_learner
from paxos_twisted.replica.fail_stop import Inputs
from paxos_twisted.replica.log_tail import Ended, Place, Tail
from paxos_twisted.server.assemble import Parts
from paxos_twisted.server.learner import Learned, Learner, passage_behind
from paxos_twisted.storage.archive import Passage, PassageError
from paxos_twisted.storage.backup import Backup, BackupError
from paxos_twisted.storage.directory import FirstState, enter_epoch, first_state, is_full
from paxos_twisted.storage.member_cache import Since
from paxos_twisted.transport.interfaces import DelayedCall

if TYPE_CHECKING:
    from paxos_twisted.server.service import NodeService

LOOK_S: Final = 1.0
"""A node that may not take part looks this often whether the members have changed."""

SOON_S: Final = 0.2
"""A learner asks this often what is new. And a member that hears of a newer epoch gives the seal so long to come."""

PATIENCE_S: Final = 10.0
"""For a member that gives its state: it may have much to do, and to begin again costs more."""

log = Logger()


class Epoch(NamedTuple):
    """What begins."""

    number: int
    seats: tuple[Seat, ...]
    rescue: str
    """See `paxos_twisted.consensus.node_metadata.Standing`."""
    leader: NodeId = NO_NODE
    """Whom the seal names, if this node has applied it."""
    is_applied: bool = False
    """Whether this node applied the reconfiguration itself, rather than discovering it from a peer."""


class Found(NamedTuple):
    """What others know of a newer epoch."""

    epoch: Epoch
    state: FirstState | None = None
    """Theirs, if this node is a member."""
    rest: Sequence[Passage] = ()
    """What this node has not seen of its own epoch, for archives; empty: nobody knows it any more."""
    learned: Learned | None = None
    """In place of `state`, if this node has applied the seal as a learner."""


class Epochs(Service):
    """Takes a node from one epoch to the next."""

    name = "epochs"

    def __init__(self, node: "NodeService") -> None:
        self.ended: tuple[Ended, ...] = ()
        """What archives may still want from before the members changed."""
        self.leader = NO_NODE
        """Initial leader of the current epoch, or NO_NODE if unknown."""
        self._node = node
        self._since = Since(node.config.node(node.node).data_dir)
        self.learner = Learner(node.node, node.config.shared, self._apis_at)
        self._is_told = False  # of a newer epoch, by a peer that may have no majority without this node
        self._named: tuple[Seat, ...] = ()  # by the operator, for an empty node whose file may be old
        self._is_saving = False  # pieces of the learner's snapshot are on their way to the disk
        self._prepared_until_s = 0.0  # of this node, as a learner
        self._next: DelayedCall | None = None  # None while it looks

    def startService(self) -> None:
        """Begin to look around."""
        super().startService()
        self._look_in(SOON_S)

    def stopService(self) -> None:
        """End it."""
        super().stopService()
        self.learner.is_stopped = True
        if self._next is not None and self._next.active():
            self._next.cancel()

    def learner_status(self) -> LearnerStatus | None:
        """For /status."""
        parts = self._node.parts
        if parts is None or parts.driver.participation.standing.founders:
            return None
        return self.learner.status

    def prepare(self, parts: Parts, seats: tuple[Seat, ...]) -> bool:
        """Request a recent snapshot ahead of a membership change, and return whether this node is ready.

        A node that has no state yet uses `seats` to find members from which to fetch it.
        """
        driver, learner = parts.driver, self.learner
        founders = driver.participation.standing.founders
        if not (founders or learner.has_state):
            self._named = seats
            return True
        if founders:
            return not driver.participation.takes_part or driver.prepare_transition()
        now_s = self._node.reactor.seconds()
        is_wanted, draft = learner.wants_snapshot, learner.draft  # in this order: its thread may begin one just now
        # Not beside a restored backup: the disk keeps only a newer snapshot.
        can_write = driver.snapshots.base == NO_SLOT
        if can_write and not is_wanted and draft is None:
            is_wanted = learner.wants_snapshot = True
            self._look_anew(0)
        self._prepared_until_s = now_s + PREPARE_TTL_MS / 1000
        return not (can_write and (is_wanted or draft is None or draft.taken is None))

    @property
    def _has_more_pieces(self) -> bool:
        learner = self.learner
        is_wanted, draft = learner.wants_snapshot, learner.draft  # in the same order
        return learner.has_state and (is_wanted or (draft is not None and draft.taken is None))

    def since_ms(self) -> dict[str, int]:
        """Since when each member is one, by its id. For /status."""
        if self._node.parts is None:
            return {}
        members = self._node.parts.driver.participation.standing.founders
        if self._since.note(identity for _, identity in members):
            self.in_thread(self._since.save)
        return {str(node): self._since.dates_ms[identity] for node, identity in members}

    def on_sealed(self, seal: Seal) -> None:
        """The cluster goes on with other members, from the state as it is now. Nothing may change that any more."""
        if problem := problem_of(seal.format):
            self._node.fail(f"the next epoch {problem}", None)
            return
        assert self._node.parts is not None
        standing = self._node.parts.driver.participation.standing
        parts, epoch = self._pause(), Epoch(seal.epoch + 1, seal.members, standing.rescue, seal.leader, is_applied=True)
        # Clients still get the answers of this turn, and peers its messages.
        self._node.reactor.callLater(0, lambda: self._run(self._pass(parts, seal, epoch)))
        self._node.turn.soon()  # else the node would wait for the next event before it looks at its timers

    def _pause(self) -> Parts:
        parts = self._node.parts
        assert parts is not None
        hold_clients(parts, self._node.inputs)
        self._node.inputs.is_stopped = parts.clients.is_draining = True
        return parts

    def _run(self, steps: Coroutine[Any, Any, None]) -> None:
        Deferred.fromCoroutine(steps).addErrback(
            lambda failure: self._node.fail("the next epoch cannot begin here", failure)
        )

    async def _pass(self, parts: Parts, seal: Seal, epoch: Epoch) -> None:
        driver, state = parts.driver, parts.driver.state
        last, formats = state.applied, (state.application.format, seal.format)
        state.pass_seal(seal)
        self.ended = driver.tail.end(last, state.applied)
        standing = self._leave(parts, epoch)
        if (written := cross(driver, standing, formats)) is not None:
            await self._node.go_on(written)
        else:
            await self._start_anew(parts, standing, lambda: first_state(state))

    async def _enter(self, parts: Parts, standing: Standing, learned: Learned) -> None:
        """The same for a learner."""
        state, draft = learned
        has_founded = bool(parts.driver.participation.standing.founders)  # just now; the pieces may be gone then
        if has_founded or draft is None or draft.taken is None or draft.taken.slot >= state.applied:
            await self._start_anew(parts, standing, lambda: first_state(state))
            return
        standing = msgspec.structs.replace(standing, begins=state.applied)
        formats = draft.format, state.application.format
        await self._node.go_on(cross_as_learner(parts.driver, draft.taken, draft.runs, standing, formats), state)

    def _leave(self, parts: Parts, epoch: Epoch) -> Standing:
        """End what belongs to the old epoch. Returns what this node is in the new one."""
        node, participation = self._node.node, parts.driver.participation
        members = sorted(seat.node for seat in epoch.seats)
        names = ", ".join(map(str, members))
        log.info("epoch {epoch} begins, with the members {members}", epoch=epoch.number, members=names)
        self._node.events.happenings.note("sealed")
        self.leader = epoch.leader
        parts.links.stop()
        parts.hasher.stop()
        parts.clients.tell_members(epoch.seats)
        heir = node if epoch.leader == NO_NODE else epoch.leader
        at = next((seat for seat in epoch.seats if seat.node == heir and epoch.is_applied), None)
        parts.clients.give_up(f"the members have changed at node {node}; repeat the request, with the same seq", at)
        parts.driver.reads.give_up()
        self._is_told = self._is_saving = False
        self._named = ()
        old = msgspec.structs.replace(participation.standing, rescue=epoch.rescue)
        new = standing_in(epoch.number, epoch.seats, node, participation.identity, old, participation.place)
        parts.clients.has_left = lambda: bool(new.forgotten)
        return participation.go_on(new)

    async def _start_anew(self, parts: Parts, standing: Standing, state: Callable[[], FirstState]) -> None:
        node, identity = self._node, parts.driver.participation.identity

        async def replace_log() -> None:
            first = await self.in_thread(state)
            enter = partial(enter_epoch, node.store.path, node.config.shared.cluster, node.node, identity)
            is_told = False
            while True:
                try:
                    await self.in_thread(partial(enter, standing, first, node.store.durable_seq))
                    break
                except (OSError, sqlite3.Error) as error:
                    if not is_full(error) or node.is_stopping:
                        raise
                if not is_told:
                    is_told = True
                    log.warn("the disk is full: the next epoch begins here when there is room for the state twice")
                await deferLater(cast(IReactorTime, node.reactor), LOOK_S)
            node.application.format = first.format

        await node.start_anew(standing, lambda: Deferred.fromCoroutine(replace_log()))

    def in_thread(self, function: Callable[[], Any]) -> "Deferred[Any]":
        """Call what may block. Fires with its result."""
        reactor: Any = self._node.reactor
        return deferToThreadPool(reactor, reactor.getThreadPool(), function)

    # Behind

    def on_newer(self) -> None:
        """A peer is in a newer epoch."""
        self._is_told = True
        self._look_anew(SOON_S if self._node.inputs.driver.participation.takes_part else 0)

    def _look_anew(self, delay_s: float) -> None:
        if self._next is not None and self._next.active():
            self._next.cancel()
            self._look_in(delay_s)

    def _look_in(self, delay_s: float) -> None:
        if self.running:
            self._next = self._node.reactor.callLater(delay_s, self._look)

    def _look(self) -> None:
        """See whether the members have changed without this node."""
        parts, is_told, self._is_told, self._next = self._node.parts, self._is_told, False, None
        self.since_ms()  # notes who is new
        if parts is None or self._node.inputs.is_stopped:
            self._look_in(SOON_S)
        elif parts.driver.participation.takes_part and not (is_told or parts.links.is_in_other_epoch):
            self._look_in(LOOK_S)
        else:
            if self._node.reactor.seconds() >= self._prepared_until_s:
                self.learner.draft, self.learner.wants_snapshot = None, False
            participation, tail = parts.driver.participation, parts.driver.tail
            asked = participation.standing, participation.identity, (tail.log, tail.last)
            found = self.in_thread(lambda: self._search(*asked)).addCallback(self._found, parts)
            found.addCallback(self._write_pieces, parts)
            found.addErrback(lambda failure: log.failure("cannot see whether the members have changed", failure))
            found.addCallback(self._look_again, self._node.reactor.seconds())

    def _write_pieces(self, _: object, parts: Parts) -> "Deferred[None] | None":
        """The next ones of a learner's snapshot, if the disk has those before. It does not look meanwhile, so all that
        were given out are written before a bridge."""
        if self._is_saving or not self._has_more_pieces:
            return None
        self._is_saving = True
        writes = parts.driver.writes

        def write(pieces: list[SnapshotPiece]) -> None:
            if not pieces or parts is not self._node.parts or parts.driver.participation.standing.founders:
                self._is_saving = False
                return
            writes.add(*pieces)
            writes.once_durable(on_saved)

        def on_saved() -> None:
            self._is_saving = False
            self._look_anew(0)

        return self.in_thread(self.learner.next_pieces).addCallback(write)

    def _look_again(self, _: object, begun_s: float) -> None:
        if self._is_told:
            self._look_in(0)
        elif self.learner.is_following:
            self._look_in(max(begun_s + SOON_S - self._node.reactor.seconds(), 0))
        else:
            # Members reject polls while they switch epochs. Quick retries would exhaust the learner's attempts and
            # make it discard its state. The first handshake from the new epoch ends this wait early.
            self._look_in(LOOK_S)

    def _apis_at(self, seats: Sequence[Seat]) -> dict[NodeId, NodeApi]:
        """The pages of the other nodes: of those of the configuration, and of these."""
        node = self._node
        apis = {
            seat.node: NodeApi(seat.node, parse_address(seat.http), PATIENCE_S, node.identity)
            for seat in seats
            if seat.http
        }
        apis = apis_of(node.config, PATIENCE_S, node.identity) | apis
        return {other: api for other, api in apis.items() if other != node.node}

    def _search(self, standing: Standing, identity: str, place: Place) -> Found | None:
        """In a thread: ask the others. A new node learns meanwhile. `place`: how far this node is in its own epoch."""
        learner = self.learner
        if standing.founders:
            learner.forget()
        if not learner.has_state:
            apis = self._apis_at([*standing.seats, *self._node.later.seats(standing)] or self._named)
            seen = self._statuses(apis)
            found = _newest(seen, apis, standing, identity, place)
            if standing.has_taken_part and (found is None or found.state is None):
                known = standing if found is None else msgspec.structs.replace(standing, epoch=found.epoch.number)
                return self._search_file(apis, known, identity, place) or found
            if not standing.founders and (found is None or found.state is None):
                has_source = any(one.ready for one in seen)
                if not has_source or learner.status.trouble == NO_SOURCE:
                    learner.status = LearnerStatus(trouble="" if has_source else NO_SOURCE)
                learner.begin(seen, identity)
            return found
        if (ended := learner.follow(identity)) is None:
            return None
        seal, learned = ended
        return Found(Epoch(seal.epoch + 1, seal.members, learner.rescue, seal.leader, is_applied=True), learned=learned)

    def _search_file(
        self, asked: dict[NodeId, NodeApi], standing: Standing, identity: str, place: Place
    ) -> Found | None:
        """All members that this node knows may have gone while it was away. Other nodes of its file count only if they
        have this data directory for a member: they might belong to another cluster of the same name."""
        node = self._node
        apis = {
            other: api
            for other, api in apis_of(node.file, PATIENCE_S, node.identity).items()
            if other != node.node and (other not in asked or api.address != asked[other].address)
        }
        seen = [status for status in self._statuses(apis) if identity in [one.identity for one in status.members]]
        return _newest(seen, apis, standing, identity, place)

    def _statuses(self, apis: dict[NodeId, NodeApi]) -> list[NodeStatus]:
        """Of those nodes that answer, and belong to a cluster of this name."""
        told = all_statuses({node: api.with_timeout(TIMEOUT_S) for node, api in apis.items()}).values()
        return [one for one in told if isinstance(one, NodeStatus) and one.cluster == self._node.config.shared.cluster]

    def _found(self, found: Found | None, parts: Parts) -> None:
        if found is None or parts is not self._node.parts or self._node.inputs.is_stopped or not self.running:
            return
        epoch, state, rest, learned = found
        if learned is not None:
            self._run(self._enter(parts, self._leave(self._pause(), epoch), learned))
        elif state is not None:
            self.ended = _completed(parts.driver.tail, rest) if rest else ()
            self._run(self._start_anew(parts, self._leave(self._pause(), epoch), lambda: state))
        else:
            later, standing = self._node.later, parts.driver.participation.standing
            if standing.founders and later.note(epoch.number, epoch.rescue, epoch.seats):
                self.in_thread(later.save)
            parts.clients.tell_members(later.seats(standing) or epoch.seats)
            self._node.inputs.call(parts.driver.participation.leave, gone(self._node.node, epoch.number, epoch.seats))


def hold_clients(parts: Parts, inputs: Inputs) -> None:
    """An epoch ends: let requests wait until the next one can take them, or say who does."""
    old = parts.driver

    def is_over() -> bool:
        new = inputs.driver
        if new is old:
            return parts.clients.has_left()
        return new.takes_commands or new.leader != NO_NODE or not new.participation.takes_part

    parts.clients.arrivals.hold(is_over)


def _newest(
    statuses: Sequence[NodeStatus], apis: dict[NodeId, NodeApi], own: Standing, identity: str, place: Place
) -> Found | None:
    """The newest epoch of which others know, if it is newer than our own. A cluster that comes from another rescue does
    not concern us, unless we are new, or it has let us in."""
    seen = [
        status
        for status in statuses
        if status.epoch > own.epoch
        and (not own.founders or status.rescue == own.rescue or identity in [one.identity for one in status.members])
    ]
    if not seen:
        return None
    newest = max(seen, key=lambda status: (status.epoch, status.ready, status.applied))
    epoch = Epoch(newest.epoch, newest.seats, newest.rescue)
    if identity not in [seat.identity for seat in epoch.seats]:
        return Found(epoch)
    api = apis[NodeId(newest.node)]
    try:
        with api.long_order("backup", {"stale": True, "whole": True}) as answer:
            backup = Backup(answer)
            pieces = list(backup)
    except (NodeError, BackupError) as error:
        log.warn("node {node} cannot give its state: {error}", node=newest.node, error=error)
        return None
    if backup.head.epoch != epoch.number or backup.head.slot == NO_SLOT:  # or it has lost its snapshot
        return None
    taken = SnapshotTaken(backup.head.slot, len(pieces), backup.digest)
    return Found(epoch, FirstState(taken, pieces, backup.head.format), _rest(api, place))


def _rest(api: NodeApi, place: Place) -> list[Passage]:
    """What was applied behind a place, up to the end of its epoch."""
    passages: list[Passage] = []
    while not (passages and passages[-1].next):
        try:
            passages.append(passage_behind(api, place))
        except (NodeError, PassageError):
            return []
        place = passages[-1].end
    return passages


def _completed(tail: Tail, rest: Sequence[Passage]) -> tuple[Ended, ...]:
    """The log of an epoch whose end others have told."""
    now_ms, last = time.monotonic_ns() // 1_000_000, tail.last
    for passage in rest:
        for decided_ms, run in passage.runs:
            if run.slot + run.count - 1 > last:
                tail.add(now_ms - (passage.now_ms - decided_ms), run)
    _, end = rest[-1].end
    return tail.end(end, end)
