"""A node's transition from one membership epoch to the next.

    reconfiguration applied locally ──> append one transition record ───┐
      without a recent snapshot ─────┐                                  ├──> new engine and peer links
    peers are in a newer epoch ──────┴> write a new log with a snapshot ┘

Clients stay connected during the transition. Their requests are paused until the new members can serve them. If that
takes too long, the clients are asked to retry.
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
"""Time between checks for a membership change."""

SOON_S: Final = 0.2
"""Polling interval of a learner, and the time a member waits to apply a reconfiguration that a peer reported."""

PATIENCE_S: Final = 10.0
"""Timeout for snapshot downloads. It is generous because the source may be busy and a restart is expensive."""

log = Logger()


class Epoch(NamedTuple):
    """Description of the epoch that a node is about to enter."""

    number: int
    seats: tuple[Seat, ...]
    rescue: str
    """ID of the cluster's last forced recovery, or an empty string."""
    leader: NodeId = NO_NODE
    """The initial leader named by the reconfiguration, if this node applied it."""
    is_applied: bool = False
    """Whether this node applied the reconfiguration itself, rather than discovering it from a peer."""


class Found(NamedTuple):
    """A newer epoch discovered from other nodes, and the data needed to enter it."""

    epoch: Epoch
    state: FirstState | None = None
    """A snapshot downloaded from a peer, if this node is a member of the new epoch."""
    rest: Sequence[Passage] = ()
    """The end of the old epoch's log that this node missed, for archivers. It is empty if unavailable."""
    learned: Learned | None = None
    """The learner's own state, which is used instead of `state` when a learner is promoted."""


class Epochs(Service):
    """Service that detects membership changes and moves the node into the new epoch."""

    name = "epochs"

    def __init__(self, node: "NodeService") -> None:
        self.ended: tuple[Ended, ...] = ()
        """Log tails of earlier epochs, retained for archivers."""
        self.leader = NO_NODE
        """Initial leader of the current epoch, or NO_NODE if unknown."""
        self._node = node
        self._since = Since(node.config.node(node.node).data_dir)
        self.learner = Learner(node.node, node.config.shared, self._apis_at)
        self._is_told = False  # A peer reported a newer epoch, and may need this node for a quorum.
        # Supplied by the operator, since an empty node's configuration may be stale.
        self._named: tuple[Seat, ...] = ()
        self._is_saving = False  # Chunks of the staged snapshot are being written.
        self._prepared_until_s = 0.0  # When the learner's staged snapshot expires.
        self._next: DelayedCall | None = None  # None while a poll is running.

    def startService(self) -> None:
        """Start polling for membership changes."""
        super().startService()
        self._look_in(SOON_S)

    def stopService(self) -> None:
        """Stop polling and interrupt the learner."""
        super().stopService()
        self.learner.is_stopped = True
        if self._next is not None and self._next.active():
            self._next.cancel()

    def learner_status(self) -> LearnerStatus | None:
        """Return the learner's progress, or None if the node is still starting or has joined a cluster."""
        parts = self._node.parts
        if parts is None or parts.driver.participation.standing.founders:
            return None
        return self.learner.status

    def prepare(self, parts: Parts, seats: tuple[Seat, ...]) -> bool:
        """Request a recent snapshot ahead of a membership change, and return whether this node is ready.

        A node that has no state yet fetches it from one of `members`.
        """
        driver, learner = parts.driver, self.learner
        founders = driver.participation.standing.founders
        if not (founders or learner.has_state):
            self._named = seats
            return True
        if founders:
            return not driver.participation.takes_part or driver.prepare_transition()
        now_s = self._node.reactor.seconds()
        # Read the flag first: the learner thread clears it after staging a snapshot.
        is_wanted, draft = learner.wants_snapshot, learner.draft
        # Do not stage on top of a restored backup, since the store keeps only the newer snapshot.
        can_write = driver.snapshots.base == NO_SLOT
        if can_write and not is_wanted and draft is None:
            is_wanted = learner.wants_snapshot = True
            self._look_anew(0)
        self._prepared_until_s = now_s + PREPARE_TTL_MS / 1000
        return not (can_write and (is_wanted or draft is None or draft.taken is None))

    @property
    def _has_more_pieces(self) -> bool:
        learner = self.learner
        # The order of these reads matters; see `prepare`.
        is_wanted, draft = learner.wants_snapshot, learner.draft
        return learner.has_state and (is_wanted or (draft is not None and draft.taken is None))

    def since_ms(self) -> dict[str, int]:
        """Return each member's join time in Unix milliseconds, keyed by node ID, and persist any new entries."""
        if self._node.parts is None:
            return {}
        members = self._node.parts.driver.participation.standing.founders
        if self._since.note(identity for _, identity in members):
            self.in_thread(self._since.save)
        return {str(node): self._since.dates_ms[identity] for node, identity in members}

    def on_sealed(self, seal: Seal) -> None:
        """Freeze the replicated state after a reconfiguration is applied, and schedule the epoch transition."""
        if problem := problem_of(seal.format):
            self._node.fail(f"the next epoch {problem}", None)
            return
        assert self._node.parts is not None
        standing = self._node.parts.driver.participation.standing
        parts, epoch = self._pause(), Epoch(seal.epoch + 1, seal.members, standing.rescue, seal.leader, is_applied=True)
        # Defer the transition so that this turn's replies and peer messages are still sent.
        self._node.reactor.callLater(0, lambda: self._run(self._pass(parts, seal, epoch)))
        self._node.turn.soon()  # Otherwise the poller would wait for another event before timers run.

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
        """Promote the learner, using its staged snapshot if possible and writing a new log otherwise."""
        state, draft = learned
        # A bootstrap since the last poll may have discarded the staged chunks.
        has_founded = bool(parts.driver.participation.standing.founders)
        if has_founded or draft is None or draft.taken is None or draft.taken.slot >= state.applied:
            await self._start_anew(parts, standing, lambda: first_state(state))
            return
        standing = msgspec.structs.replace(standing, begins=state.applied)
        formats = draft.format, state.application.format
        await self._node.go_on(cross_as_learner(parts.driver, draft.taken, draft.runs, standing, formats), state)

    def _leave(self, parts: Parts, epoch: Epoch) -> Standing:
        """Shut down the old epoch's components, and return the node's metadata for the new epoch."""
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
        """Run a blocking function in the reactor's thread pool, and return a Deferred of its result."""
        reactor: Any = self._node.reactor
        return deferToThreadPool(reactor, reactor.getThreadPool(), function)

    # Discovery of missed reconfigurations

    def on_newer(self) -> None:
        """Poll early because a peer has reported a newer epoch."""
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
        """Check whether this node has missed a membership change."""
        parts, is_told, self._is_told, self._next = self._node.parts, self._is_told, False, None
        self.since_ms()  # Record the join times of new members.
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
        """Write the next chunks of the staged snapshot, provided that the previous batch is durable.

        Polling is suspended until the chunks are queued, so they always precede the epoch transition record.
        """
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
        """Return admin clients for `members` and all configured nodes, excluding this node."""
        node = self._node
        apis = {
            seat.node: NodeApi(seat.node, parse_address(seat.http), PATIENCE_S, node.identity)
            for seat in seats
            if seat.http
        }
        apis = apis_of(node.config, PATIENCE_S, node.identity) | apis
        return {other: api for other, api in apis.items() if other != node.node}

    def _search(self, standing: Standing, identity: str, place: Place) -> Found | None:
        """Query other nodes for a newer epoch, and advance the learner if this node is new.

        This blocks and must run in a thread. `position` is the end of this node's log in its current epoch.
        """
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
        """Query the remaining nodes in the configuration file, in case all known members have been replaced.

        Such a node is trusted only if it lists `storage_id` as a member, because it could belong to a different cluster
        with the same name.
        """
        node = self._node
        apis = {
            other: api
            for other, api in apis_of(node.file, PATIENCE_S, node.identity).items()
            if other != node.node and (other not in asked or api.address != asked[other].address)
        }
        seen = [status for status in self._statuses(apis) if identity in [one.identity for one in status.members]]
        return _newest(seen, apis, standing, identity, place)

    def _statuses(self, apis: dict[NodeId, NodeApi]) -> list[NodeStatus]:
        """Return the statuses of the reachable nodes that have this node's cluster name."""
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
    """Pause client requests until the next epoch can accept or redirect them."""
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
    """Find the newest epoch after the local one, and download its snapshot if this node is a member.

    Nodes with a different forced recovery ID are ignored, unless this node is new or they list it as a member.
    """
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
    # The source has changed epochs or lost its snapshot.
    if backup.head.epoch != epoch.number or backup.head.slot == NO_SLOT:
        return None
    taken = SnapshotTaken(backup.head.slot, len(pieces), backup.digest)
    return Found(epoch, FirstState(taken, pieces, backup.head.format), _rest(api, place))


def _rest(api: NodeApi, place: Place) -> list[Passage]:
    """Fetch the log from `position` to the end of its epoch, or return an empty list on failure."""
    passages: list[Passage] = []
    while not (passages and passages[-1].next):
        try:
            passages.append(passage_behind(api, place))
        except (NodeError, PassageError):
            return []
        place = passages[-1].end
    return passages


def _completed(tail: Tail, rest: Sequence[Passage]) -> tuple[Ended, ...]:
    """Append the missed segments to the log tail, and close it."""
    now_ms, last = time.monotonic_ns() // 1_000_000, tail.last
    for passage in rest:
        for decided_ms, run in passage.runs:
            if run.slot + run.count - 1 > last:
                tail.add(now_ms - (passage.now_ms - decided_ms), run)
    _, end = rest[-1].end
    return tail.end(end, end)
