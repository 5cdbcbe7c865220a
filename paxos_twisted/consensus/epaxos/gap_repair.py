"""Repair of gaps in the instance space by fetching commits, recovering instances or requesting a snapshot."""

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
"""Interval between requests from a replica that needs a snapshot."""


class Missing:
    """The component that obtains the commits that a replica is missing."""

    def __init__(self, replica: "EPaxos") -> None:
        self.replica = replica
        self.voice = replica.voice
        self.gossip = replica.gossip
        self.watch = replica.watch
        self.gone: dict[InstanceId, None] = {}
        """Missing instances that the peers have compacted.

        Execution pauses while there are any, because the snapshot must cover everything executed locally.
        """
        self._look_ms = 0
        self._frozen_ask_ms = 0

    def look_soon(self) -> None:
        """Scan for overdue instances on the next tick."""
        self._look_ms = self.replica.now_ms

    def on_tick(self) -> None:
        """Scan for overdue instances if a scan is due."""
        if self.replica.now_ms >= self._look_ms or self.watch.is_urgent:
            self._look_ms = self.replica.now_ms + self.replica.settings.catch_up_ms
            self._look()

    def _look(self) -> None:
        """Fetch or recover overdue instances, and throttle proposals while execution is stalled."""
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
        """Handle a commit that is part of a catch-up reply."""
        # Count the reply as a heartbeat, since real heartbeats may be queued behind megabytes of commits.
        self.replica.on_sign_of_life(commit.sender)
        if self.watch.catch_up.on_answer(commit, self.replica.now_ms):
            # Wait for the local disk before fetching more, so that the write queue stays bounded.
            self.replica.journal.write_decisions()
            self.voice.when_durable(self._ask_for_more, commit.sender)

    def _ask_for_more(self, _: NodeId) -> None:
        """Fetch more commits, unless the disk is full or a pending snapshot will supply most of them."""
        if self.replica.disk is not DiskState.FULL and not self.gone:
            self._look()

    def has_enough(self, message: PreAccept | Commit) -> bool:
        """Return whether to drop a message with new commands because the execution backlog is too large.

        Requested commits and instances that block execution are exempt, unless the replica is waiting for a snapshot.
        """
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
        """Handle a peer's report of a compacted instance by trying another peer or requesting a snapshot."""
        replica, here = self.replica, (collected.replica, collected.slot)
        self.gossip.on_forgotten(collected.sender, *here)
        if replica.grid.is_committed(*here):
            return
        other = self.gossip.who_has(*here, replica.failure_detector.connected() - {replica.node})
        if not self.gone and other is not None and self.gossip.can_tell(other, *here):
            if collected.replica == replica.me:  # Stop requesting votes from peers that have compacted it.
                replica.owner.proposals.pop(collected.slot, None)
            self.watch.catch_up.on_forgotten(collected.sender)
            self.look_soon()
            return
        if not self.gone:
            self._look_ms = self._frozen_ask_ms = replica.now_ms  # Request the snapshot immediately.
        self.gone[here] = None
        replica.fall_behind()

    def _ask_for_snapshot(self, connected: frozenset[NodeId]) -> None:
        replica = self.replica
        wanted = tuple((column, slot, slot + 1) for column, slot in list(self.gone)[:EPAXOS_ASK_RANGES_MAX])
        column, slot, _ = wanted[0]
        node = self.gossip.who_has(column, slot, connected)
        receivers = (node,) if node is not None else tuple(sorted(connected))
        self.voice.send(receivers, Ask(replica.node, wanted, executed_of(replica.grid).highest))
