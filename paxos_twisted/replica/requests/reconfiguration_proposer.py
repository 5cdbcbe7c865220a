"""Proposal of the command that ends an epoch."""

from collections.abc import Callable
from typing import cast

import msgspec

from paxos_twisted.common.types import NO_NODE, NodeId, Slot
from paxos_twisted.consensus.engine import Engine
from paxos_twisted.protocol.command import ApplicationVersion, MemberInfo, Reconfiguration
from paxos_twisted.replica.apply_queue import ApplyQueue
from paxos_twisted.replica.config import ReplicaConfig
from paxos_twisted.replica.durability.join_guard import JoinGuard
from paxos_twisted.replica.requests.proposal_queue import Entry, ProposalQueue
from paxos_twisted.statemachine.replicated_state import ReplicatedState


class ReconfigurationProposer:
    """Proposer of membership changes and upgrades."""

    def __init__(
        self,
        config: ReplicaConfig,
        engine: Engine,
        state: ReplicatedState,
        *,
        join_guard: JoinGuard,
        proposal_queue: ProposalQueue,
        apply_queue: ApplyQueue,
    ) -> None:
        self._config = config
        self._engine = engine
        self._state = state
        self._join_guard = join_guard
        self._proposal_queue = proposal_queue
        self._apply_queue = apply_queue

    def propose(
        self,
        members: tuple[MemberInfo, ...],
        format_version: int,
        on_proposed: Callable[[], None],
        application_version: ApplicationVersion | None = None,
    ) -> None:
        """Propose a new membership, format version or application version.

        The command is piggybacked on the next run, at which point `on_proposed` is called.
        """

        def add_reconfiguration() -> None:
            if self._engine.accepts_proposals:
                pending_count = self._proposal_queue.pending_count + self._apply_queue.command_count
                position = Slot(self._state.applied + pending_count + 1)
                candidates = self._rank_leader_candidates(members)
                ordered_members = sorted(members, key=lambda member: [*candidates, member.node].index(member.node))
                reconfiguration = Reconfiguration(
                    self._state.epoch,
                    tuple(ordered_members),
                    position,
                    format_version,
                    candidates[0] if candidates else NO_NODE,
                    application_version,
                )
                self._proposal_queue.add(msgspec.msgpack.encode(reconfiguration), [cast(Entry, reconfiguration)])
                on_proposed()

        self._proposal_queue.piggyback(add_reconfiguration)

    def _rank_leader_candidates(self, members: tuple[MemberInfo, ...]) -> list[NodeId]:
        """Return the reachable members that remain in the next epoch, in order of preference as leader."""
        if not self._state.is_ordered:
            return []
        join_guard = self._join_guard
        remaining = [
            member.node for member in members if (member.node, member.storage_id) in join_guard.metadata.initial_members
        ]
        reachable = [self._config.node, *filter(join_guard.is_established, reversed(self._config.peers))]
        return [node for node in reachable if node in remaining]
