"""What a replica lacks: it asks for it, or recovers it; and what all others have forgotten, a snapshot must bring."""

from typing import TYPE_CHECKING

from paxos_twisted.common.limits import EPAXOS_ASK_RANGES_MAX
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.consensus.epaxos.instance import InstanceId
from paxos_twisted.consensus.epaxos.messages import Ask, Collected, Commit, PreAccept
from paxos_twisted.consensus.epaxos.snapshot_state import executed_of

if TYPE_CHECKING:
    from paxos_twisted.consensus.epaxos.replica import EPaxos

FROZEN_ASK_MS = 500
"""A replica that needs a snapshot asks for it so often."""


class Missing:
    """The part of one replica that catches up."""

    def __init__(self, replica: "EPaxos") -> None:
        self.replica = replica
        self.voice = replica.voice
        self.gossip = replica.gossip
        self.watch = replica.watch
        self.gone: dict[InstanceId, None] = {}
        """Others have executed and forgotten these. While there are any, nothing is executed here: the snapshot must
        cover all we have."""
        self._look_ms = 0
        self._frozen_ask_ms = 0

    def look_soon(self) -> None:
        """The next tick looks for what is overdue."""
        self._look_ms = self.replica.now_ms

    def on_tick(self) -> None:
        """Look again, if it is time."""
        if self.replica.now_ms >= self._look_ms or self.watch.is_urgent:
            self._look_ms = self.replica.now_ms + self.replica.settings.catch_up_ms
            self._look()

    def _look(self) -> None:
        """Ask for, or recover, what is overdue. Hold back own commands while something waits for too long."""
        replica, now_ms = self.replica, self.replica.now_ms
        connected = replica.failure_detector.connected() - {replica.node}
        todo = self.watch.look(now_ms, connected, self._is_driven)
        question = self.watch.catch_up.next_question(todo.missed, now_ms, connected)
        for node, ranges in (*todo.ask.items(), *([question] if question is not None else ())):
            self.voice.send((node,), Ask(replica.node, tuple(ranges), executed_of(replica.grid).highest))
        for instance in todo.recover if replica.silence is None else ():
            replica.recoveries.begin(instance)
        if self.gone and now_ms >= self._frozen_ask_ms:
            self._frozen_ask_ms = now_ms + FROZEN_ASK_MS
            self._ask_for_snapshot(connected)
        oldest = min(replica.executor.since.values(), default=now_ms)
        replica.owner.intake.set_strict(now_ms - oldest > replica.settings.hold_ms)

    def _is_driven(self, instance: InstanceId) -> bool:
        replica = self.replica
        if instance in replica.recoveries.open:
            return True
        if instance[0] != replica.me:
            return False
        own = replica.grid.get(*instance)
        return instance[1] in replica.owner.proposals or (own is not None and own.is_deciding)

    def on_answer(self, commit: Commit) -> None:
        """One of the decisions that were asked for."""
        # Whoever answers has heard us, and works. Its heartbeats may be late: they stand behind megabytes.
        self.replica.on_sign_of_life(commit.sender)
        if self.watch.catch_up.on_answer(commit, self.replica.now_ms):
            # The next question waits for the disk here: asking faster than it writes would fill the queue before it.
            self.replica.journal.write_decisions()
            self.voice.when_durable(self._ask_for_more, commit.sender)

    def _ask_for_more(self, _: NodeId) -> None:
        """An answer is complete. Not while a snapshot is needed: that will have most of the rest."""
        if self.replica.disk is not DiskState.FULL and not self.gone:
            self._look()

    def has_enough(self, message: PreAccept | Commit) -> bool:
        """Whether so much waits here that new commands are not taken in, as if the message had been lost. A replica
        that lags first asks for what it lacks; and what others wait for here is always taken."""
        replica = self.replica
        if replica.acceptor.open_bytes <= (replica.n + 1) * replica.limits.window_bytes or not message.body:
            return False
        here = (message.replica, message.slot)
        instance = replica.grid.get(*here)
        if instance is not None and instance.body:
            return False
        if self.gone:
            return True
        is_awaited = isinstance(message, Commit) and self.watch.catch_up.is_awaited(message)
        return not is_awaited and here not in replica.executor.since

    def on_collected(self, collected: Collected) -> None:
        """Somebody has executed and forgotten this instance. Another one may still tell it; else only a snapshot can
        bring it."""
        replica, here = self.replica, (collected.replica, collected.slot)
        self.gossip.on_forgotten(collected.sender, *here)
        if replica.grid.is_committed(*here):
            return
        other = self.gossip.who_has(*here, replica.failure_detector.connected() - {replica.node})
        if not self.gone and other is not None and self.gossip.can_tell(other, *here):
            if collected.replica == replica.me:  # or we would go on asking those who have forgotten it for their votes
                replica.owner.proposals.pop(collected.slot, None)
            self.watch.catch_up.on_forgotten(collected.sender)
            self.look_soon()
            return
        if not self.gone:
            self._look_ms = self._frozen_ask_ms = replica.now_ms  # ask for it at once
        self.gone[here] = None
        replica.fall_behind()

    def _ask_for_snapshot(self, connected: frozenset[NodeId]) -> None:
        replica = self.replica
        wanted = tuple((column, slot, slot + 1) for column, slot in list(self.gone)[:EPAXOS_ASK_RANGES_MAX])
        column, slot, _ = wanted[0]
        node = self.gossip.who_has(column, slot, connected)
        receivers = (node,) if node is not None else tuple(sorted(connected))
        self.voice.send(receivers, Ask(replica.node, wanted, executed_of(replica.grid).highest))
