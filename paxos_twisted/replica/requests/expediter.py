"""Prompt delivery of decisions to the followers that serve clients.

A follower normally learns of a decision from the next proposal or at the leader's next tick, and thrifty replication
may withhold the commands for longer. That saves messages and disk writes while no client is waiting. A follower that
has reads or subscribers asks the leader to announce each decision immediately. The request expires, so it needs no
cancellation, and losing it only delays those clients. A follower that forwards commands need not ask: the leader
announces decisions to it until those commands are decided.
"""

from typing import Final

from paxos_twisted.common.types import NO_NODE, NO_ROUND, NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.engine import Engine
from paxos_twisted.protocol.forwarding import ExpediteDecisions
from paxos_twisted.replica.durability.join_guard import JoinGuard

EXPEDITE_DURATION_MS: Final = 1000
"""Duration of the effect of `ExpediteDecisions`. An active follower repeats the message after half of it."""


class DecisionExpediter:
    """The sender and receiver of one node's `ExpediteDecisions` requests.

    Args:
        node: This node's ID.
        engine: Provides the current leader, and announces decisions.
        join_guard: Transport to the established peers.
    """

    def __init__(self, node: NodeId, engine: Engine, join_guard: JoinGuard) -> None:
        self.peers: tuple[NodeId, ...] = ()
        """The peers whose clients are waiting for decisions."""
        self._deadlines_ms: dict[NodeId, int] = {}  # The expiry time of each peer's request.
        self._awaited_slots: dict[NodeId, Slot] = {}  # The slot expected for each peer's last forwarded command.
        self._node = node
        self._engine = engine
        self._join_guard = join_guard
        self._now_ms = 0
        self._renew_at_ms = 0
        self._requested_from = NO_NODE, NO_ROUND
        self._announced_slot = NO_SLOT

    def request(self) -> None:
        """Ask the leader for prompt decisions, unless this node leads or has asked recently."""
        leader = self._engine.leader
        if leader in (NO_NODE, self._node):
            return
        target = leader, self._engine.round
        is_due = target != self._requested_from or self._now_ms >= self._renew_at_ms
        if is_due and self._join_guard.is_participating and self._join_guard.is_established(leader):
            self._requested_from = target
            self._renew_at_ms = self._now_ms + EXPEDITE_DURATION_MS // 2
            self._join_guard.send((leader,), ExpediteDecisions(self._node))

    def on_request(self, message: ExpediteDecisions) -> None:
        """Start announcing decisions to the sender, beginning with those already made."""
        self._deadlines_ms[message.sender] = self._now_ms + EXPEDITE_DURATION_MS
        self._announced_slot = NO_SLOT
        self._update_peers()

    def on_forwarded(self, peer: NodeId, pending_count: int) -> None:
        """Announce decisions to `peer` until all `pending_count` commands, which include its own, are decided."""
        if (claim := self._engine.leader_claim) is not None:
            self._awaited_slots[peer] = claim.slot + pending_count
            self._update_peers()

    def on_tick(self, now_ms: int) -> None:
        """Stop announcing decisions to peers whose request has expired."""
        self._now_ms = now_ms
        if self.peers:
            self._deadlines_ms = {peer: end_ms for peer, end_ms in self._deadlines_ms.items() if end_ms > now_ms}
            self._update_peers()

    def announce(self) -> bool:
        """Have the engine announce new decisions to `peers`, and return whether there were any."""
        if (adu := self._engine.adu) <= self._announced_slot:
            return False
        self._announced_slot = adu
        self._engine.announce_decisions(self.peers)
        self._awaited_slots = {peer: slot for peer, slot in self._awaited_slots.items() if slot > adu}
        self._update_peers()
        return True

    def _update_peers(self) -> None:
        self.peers = tuple(self._deadlines_ms | self._awaited_slots)
