"""A change of members, as one node goes through it. [docs/engines.md, "How members change"]

the seal is applied here ───┐
                            ├──> stop ──> a new log, which begins with the state ──> start as a new node would
others are an epoch ahead ──┘             (after the seal; or theirs, if they are ahead)
"""
# mypy: disallow-untyped-calls=False

import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

import msgspec
from twisted.application.service import Service
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import LoopingCall
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger

from paxos_twisted.core.command import Seal, Seat
from paxos_twisted.core.records import SnapshotTaken
from paxos_twisted.core.standing import gone, standing_in
from paxos_twisted.observe.node_api import NodeApi, NodeError, NodeStatus, all_statuses, apis_of
from paxos_twisted.replica.tail import Ended, Place, Tail
from paxos_twisted.storage.archive import Passage, PassageError, open_passage
from paxos_twisted.storage.backup import Backup, BackupError
from paxos_twisted.storage.directory import FirstState, enter_epoch, first_state
from paxos_twisted.types import NodeId

if TYPE_CHECKING:
    from paxos_twisted.node.service import NodeService

LOOK_S: Final = 1.0
"""A node that may not take part looks this often whether the members have changed."""

PATIENCE_S: Final = 10.0
"""Until the others answer: they may have much to do."""

log = Logger()


class Epoch(NamedTuple):
    """What begins."""

    number: int
    seats: tuple[Seat, ...]
    rescue: str
    """See `paxos_twisted.core.standing.Standing`."""


class Epochs(Service):
    """Takes a node from one epoch to the next.

    Args:
        node: as it is now.
        again: makes its successor, from what its data directory says then.
    """

    name = "epochs"

    def __init__(self, node: "NodeService", again: Callable[[], "NodeService"]) -> None:
        self._node = node
        self._again = again
        self._is_busy = False
        self._ended: tuple[Ended, ...] = ()
        self._looking = LoopingCall(self.look)
        self._looking.clock = cast(IReactorTime, node.reactor)

    def startService(self) -> None:
        """Begin to look around."""
        super().startService()
        self._looking.start(LOOK_S, now=False)

    def stopService(self) -> None:
        """End it."""
        super().stopService()
        if self._looking.running:
            self._looking.stop()

    def on_sealed(self, seal: Seal) -> None:
        """The cluster goes on with other members, from the state as it is now. Nothing may change that any more."""
        assert self._node.parts is not None
        driver = self._node.parts.driver
        self._node.inputs.is_stopped = True
        last = driver.state.applied
        driver.state.pass_seal(seal)
        self._ended = driver.tail.end(last, driver.state.applied)
        epoch = Epoch(seal.epoch + 1, seal.members, self._node.parts.driver.participation.standing.rescue)
        # Clients still get the answers of this turn.
        self._node.reactor.callLater(0, self._go, epoch, lambda: first_state(driver.state))

    def _go(self, epoch: Epoch, state: Callable[[], FirstState]) -> None:
        self._is_busy = True
        Deferred.fromCoroutine(self._enter(epoch, state)).addErrback(
            lambda failure: self._node.fail("the next epoch cannot begin here", failure)
        )

    async def _enter(self, epoch: Epoch, state: Callable[[], FirstState]) -> None:
        node = self._node
        assert node.parts is not None
        driver, parent = node.parts.driver, node.parent
        participation = driver.participation
        old = msgspec.structs.replace(participation.standing, rescue=epoch.rescue)
        standing = standing_in(epoch.number, epoch.seats, node.node, old, participation.place)
        members = ", ".join(str(seat.node) for seat in epoch.seats)
        log.info("epoch {epoch} begins, with the members {members}", epoch=epoch.number, members=members)
        node.inputs.is_stopped = True
        await maybeDeferred(node.stopService if parent is None else node.disownServiceParent)
        await self._in_thread(
            lambda: enter_epoch(
                node.store.path,
                node.config.shared.cluster,
                node.node,
                participation.identity,
                standing,
                state(),
            )
        )
        successor = self._again()
        successor.ended, successor.is_successor = self._ended, True
        if parent is not None:
            successor.setServiceParent(parent)
        else:
            successor.startService()

    def _in_thread(self, function: Callable[[], Any]) -> "Deferred[Any]":
        reactor: Any = self._node.reactor
        return deferToThreadPool(reactor, reactor.getThreadPool(), function)

    # Behind

    def look(self, *, is_told: bool = False) -> None:
        """See whether the members have changed without this node. `is_told`: a peer has just said so, and may have no
        majority without it."""
        parts = self._node.parts
        if self._is_busy or parts is None or self._node.inputs.is_stopped:
            return
        participation = parts.driver.participation
        if participation.takes_part and not (is_told or parts.links.is_in_other_epoch):
            return
        self._is_busy = True
        own = Epoch(parts.driver.state.epoch, (), participation.standing.rescue)
        identity, is_new = participation.identity, not participation.standing.founders
        apis = apis_of(self._node.config, PATIENCE_S, self._node.identity)
        others = {node: api for node, api in apis.items() if node != self._node.node}
        place = parts.driver.tail.log, parts.driver.tail.last
        newest = self._in_thread(lambda: _newest(others, own, identity, place, is_new=is_new))
        newest.addCallback(self._found).addErrback(
            lambda failure: log.failure("cannot see whether the members have changed", failure)
        )

    def _found(self, found: "Found | None") -> None:
        self._is_busy = False
        parts = self._node.parts
        if found is None or parts is None or self._node.inputs.is_stopped:
            return
        epoch, state, rest = found
        if state is not None:
            if rest:
                self._ended = _completed(parts.driver.tail, rest)
            self._go(epoch, lambda: state)
        else:
            parts.clients.tell_members(epoch.seats)
            self._node.inputs.call(parts.driver.participation.leave, gone(self._node.node, epoch.number, epoch.seats))


class Found(NamedTuple):
    """What others know of a newer epoch."""

    epoch: Epoch
    state: FirstState | None = None
    """Theirs, if this node is a member."""
    rest: Sequence[Passage] = ()
    """What this node has not seen of its own epoch, for archives; empty: nobody knows it any more."""


def _newest(apis: dict[NodeId, NodeApi], own: Epoch, identity: str, place: Place, *, is_new: bool) -> Found | None:
    """The newest epoch of which others know, if it is newer than our own. A cluster that comes from another rescue does
    not concern us, unless we are new, or it has let us in. `place`: how far we are in our own."""
    seen = [
        status
        for status in all_statuses(apis).values()
        if isinstance(status, NodeStatus)
        and status.epoch > own.number
        and (is_new or status.rescue == own.rescue or identity in [member.identity for member in status.members])
    ]
    if not seen:
        return None
    newest = max(seen, key=lambda status: (status.epoch, status.applied))
    seats = tuple(Seat(NodeId(one.node), one.address, one.http, one.identity) for one in newest.members)
    epoch = Epoch(newest.epoch, seats, newest.rescue)
    if identity not in [seat.identity for seat in seats]:
        return Found(epoch)
    api = apis[NodeId(newest.node)]
    try:
        with api.long_order("backup", {"stale": True, "whole": True}) as answer:
            backup = Backup(answer)
            pieces = list(backup)
    except (NodeError, BackupError) as error:
        log.warn("node {node} cannot give its state: {error}", node=newest.node, error=error)
        return None
    if backup.head.epoch != epoch.number:
        return None
    taken = SnapshotTaken(backup.head.slot, len(pieces), backup.digest)
    return Found(epoch, FirstState(taken, pieces, backup.head.format), _rest(api, place))


def _rest(api: NodeApi, place: Place) -> list[Passage]:
    """What was applied behind a place, up to the end of its epoch."""
    passages: list[Passage] = []
    while not (passages and passages[-1].next):
        log_name, slot = place
        try:
            with api.long_order("archive", {"log": log_name, "slot": slot}) as answer:
                passages.append(open_passage(answer.read()))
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
