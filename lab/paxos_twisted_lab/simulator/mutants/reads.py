"""Mutants that serve stale reads or block reads. The rules apply to all leader-based engines."""

from typing import Any

from paxos_twisted.common.types import NO_SLOT, NodeId
from paxos_twisted.consensus.multipaxos.replica import MultiPaxos
from paxos_twisted.consensus.multipaxos.replicator import Replicator
from paxos_twisted.consensus.primary_backup.replica import PrimaryBackup
from paxos_twisted.consensus.read_index import (
    ConfirmLeader,
    ConfirmLeaderReply,
    LeaderClaim,
    ReadIndex,
    ReadIndexMessage,
    ReadIndexReply,
)
from paxos_twisted.protocol.command import Reconfiguration
from paxos_twisted.replica.driver import Driver
from paxos_twisted.replica.requests.reads import ReadBatch, ReadCoordinator
from paxos_twisted_lab.simulator.mutation import mutant


def _claim_without_quorum(self: Any) -> LeaderClaim | None:
    claim = _ORIGINAL_CLAIM_GETTERS[type(self)](self)
    return None if claim is None else claim._replace(voters=(), required_acks=0)


_ORIGINAL_CLAIM_GETTERS: dict[type, Any] = {
    engine_type: engine_type.__dict__["leader_claim"].fget for engine_type in (MultiPaxos, PrimaryBackup)
}


@mutant(
    "read-unconfirmed",
    "A leader serves a read only after a quorum has confirmed its leadership.",
    scenario="old-leader-read",
    caught_by={"linearizability"},
)
def _read_unconfirmed(patch: Any) -> None:
    """Serve reads without checking whether the leader has been deposed."""
    patch(MultiPaxos, "leader_claim", property(_claim_without_quorum))


@mutant(
    "read-unconfirmed-primary",
    "A primary serves a read only after all of its backups have confirmed its view.",
    scenario="old-primary-read",
    engine="primary-backup",
    caught_by={"linearizability"},
)
def _read_unconfirmed_primary(patch: Any) -> None:
    patch(PrimaryBackup, "leader_claim", property(_claim_without_quorum))


@mutant(
    "read-confirms-stale-leader",
    "A node that follows a later leader does not confirm an earlier one.",
    scenario="old-leader-read",
    caught_by={"linearizability", "promise-integrity"},
)
def _read_confirms_stale_leader(patch: Any) -> None:
    """Confirm every leadership check, even from a deposed leader."""
    on_message = ReadCoordinator.on_message

    def mutated(self: ReadCoordinator, message: ReadIndexMessage) -> None:
        if isinstance(message, ConfirmLeader):
            self._network.send((message.sender,), ConfirmLeaderReply(self._node, message.request_id))
        else:
            on_message(self, message)

    patch(ReadCoordinator, "on_message", mutated)


@mutant(
    "read-before-applied",
    "A read waits until the replica has applied the read index.",
    stress="reads",
    caught_by={"linearizability"},
)
def _read_before_applied(patch: Any) -> None:
    """Serve reads before the replica has applied the read index."""
    set_read_index = ReadCoordinator._complete_request
    patch(ReadCoordinator, "_complete_request", lambda self, request, slot: set_read_index(self, request, -1))


@mutant(
    "read-joins-earlier-request",
    "A ReadIndex request covers only the reads that arrived before it was sent.",
    scenario="old-leader-read",
    caught_by={"linearizability"},
)
def _read_joins_earlier_request(patch: Any) -> None:
    """Attach new reads to a ReadIndex request that is already in flight."""
    submit = ReadCoordinator.submit

    def mutated(self: ReadCoordinator, batch: ReadBatch) -> None:
        if self._in_flight and not batch.max_staleness_ms:
            self.pending_cost += batch.cost
            self._in_flight[-1].reads.append(batch)
        else:
            submit(self, batch)

    patch(ReadCoordinator, "submit", mutated)


@mutant(
    "read-below-phase-1",
    "A new leader's read index includes the slots bound by phase 1, which may have been acknowledged.",
    scenario="new-leader-read",
    caught_by={"linearizability"},
)
def _read_below_phase_1(patch: Any) -> None:
    """Let a new leader serve reads before it has decided the previous leader's slots."""

    def mutated(self: Any) -> LeaderClaim | None:
        claim = _ORIGINAL_CLAIM_GETTERS[MultiPaxos](self)
        return None if claim is None else claim._replace(slot=self.adu)

    patch(MultiPaxos, "leader_claim", property(mutated))


@mutant(
    "read-below-shared-vote",
    "The read index includes the slots whose vote the leader has sent, which a follower may have acknowledged.",
    scenario="follower-acknowledges-first",
    caught_by={"linearizability"},
)
def _read_below_shared_vote(patch: Any) -> None:
    """Assume that the leader is the first to learn each decision."""

    def mutated(self: Any) -> LeaderClaim | None:
        claim = _ORIGINAL_CLAIM_GETTERS[MultiPaxos](self)
        return None if claim is None else claim._replace(slot=max(self.adu, self.proposer.bound_to))

    patch(MultiPaxos, "leader_claim", property(mutated))


@mutant(
    "read-follower-gets-adu",
    "A follower gets the same read index as the leader's own reads, including slots that the leader has not applied.",
    scenario="read-at-other-follower",
    caught_by={"linearizability"},
)
def _read_follower_gets_adu(patch: Any) -> None:
    """Answer a follower's ReadIndex request with the leader's last decided slot, if it needs no other confirmation."""
    on_read_index = ReadCoordinator._on_read_index

    def mutated(self: ReadCoordinator, message: ReadIndex) -> None:
        claim = self._engine.leader_claim
        if claim is not None and claim.required_acks == 1 and message.rnd <= claim.rnd:
            self._network.send((message.sender,), ReadIndexReply(self._node, message.request_id, self._engine.adu))
        else:
            on_read_index(self, message)

    patch(ReadCoordinator, "_on_read_index", mutated)


@mutant(
    "read-peer-joins-earlier-request",
    "A leader answers a follower's ReadIndex request only with a confirmation that started after the request arrived.",
    scenario="read-during-confirmation",
    caught_by={"linearizability"},
)
def _read_peer_joins_earlier_request(patch: Any) -> None:
    """Attach a follower's ReadIndex request to a confirmation that is already in flight."""
    on_read_index = ReadCoordinator._on_read_index

    def mutated(self: ReadCoordinator, message: ReadIndex) -> None:
        on_read_index(self, message)
        if self._in_flight:
            self._in_flight[-1].peer_requests |= self._next_request.peer_requests
            self._next_request.peer_requests.clear()

    patch(ReadCoordinator, "_on_read_index", mutated)


@mutant(
    "read-forgets-shared-vote",
    "A shared vote stays in the read index, even if its receiver no longer asks for votes.",
    scenario="read-after-follower-loses-interest",
    caught_by={"linearizability"},
)
def _read_forgets_shared_vote(patch: Any) -> None:
    """Forget the votes that were sent to a follower as soon as it has no waiting clients."""
    prefer_receivers = Replicator.prefer_receivers

    def mutated(self: Replicator, peers: tuple[NodeId, ...], *, may_share_votes: bool) -> None:
        prefer_receivers(self, peers, may_share_votes=may_share_votes)
        for node, progress in self.progress.items():
            if node not in peers:
                progress.shared_vote = NO_SLOT

    patch(Replicator, "prefer_receivers", mutated)


@mutant(
    "read-completed-by-earlier-reply",
    "A read index is valid for the reads of its own request and of earlier ones, but not of later ones.",
    scenario="overlapping-reads",
    caught_by={"linearizability"},
)
def _read_completed_by_earlier_reply(patch: Any) -> None:
    """Complete all overlapping ReadIndex requests with the first reply."""
    complete = ReadCoordinator._complete_request
    patch(ReadCoordinator, "_complete_request", lambda self, request, slot: complete(self, self._in_flight[-1], slot))


@mutant(
    "read-staleness-unchecked",
    "A bounded-staleness read sees every write acknowledged before the bound.",
    300,
    "reads",
    consequence="A client receives a result that is older than its staleness bound.",
    caught_by={"linearizability"},
)
def _read_staleness_unchecked(patch: Any) -> None:
    """Serve bounded-staleness reads without checking the age of the state."""
    patch(ReadCoordinator, "is_fresh", lambda self, max_staleness_ms: True)


@mutant(
    "read-blocked-by-rejected-change",
    "A leader keeps serving reads after it proposes a reconfiguration, which may never be decided.",
    scenario="reconfiguration-rejected",
    caught_by={"liveness"},
)
def _read_blocked_by_rejected_change(patch: Any) -> None:
    """Issue no read indexes for the rest of the round in which a reconfiguration was requested."""
    propose = Driver.propose_reconfiguration

    def mutated_propose(self: Any, *args: Any, **kwargs: Any) -> None:
        self.engine.suspended_round = self.engine.round
        propose(self, *args, **kwargs)

    def mutated_claim(self: Any) -> LeaderClaim | None:
        is_suspended = getattr(self, "suspended_round", None) == self.round
        return None if is_suspended else _ORIGINAL_CLAIM_GETTERS[type(self)](self)

    patch(Driver, "propose_reconfiguration", mutated_propose)
    for engine_type in _ORIGINAL_CLAIM_GETTERS:
        patch(engine_type, "leader_claim", property(mutated_claim))


@mutant(
    "read-blocked-by-lost-slots",
    "A later read index also releases earlier reads, whose index may include slots that were lost.",
    scenario="lost-read-index",
    caught_by={"liveness"},
)
def _read_blocked_by_lost_slots(patch: Any) -> None:
    """Make every read wait for all earlier read indexes."""
    patch(ReadCoordinator, "_await_apply", lambda self, slot, request: self._awaiting_apply.append((slot, request)))


@mutant(
    "read-after-epoch-end",
    "Reads that are pending when a reconfiguration is applied are retried in the next epoch.",
    scenario="read-after-epoch-end-multipaxos",
    caught_by={"linearizability"},
)
def _read_after_epoch_end(patch: Any) -> None:
    """Serve such reads from the final state of the old epoch."""
    end_epoch = Driver.end_epoch

    def mutated(self: Driver, reconfiguration: Reconfiguration) -> None:
        self.reads.flush(self.limits.turn_budget_s)
        end_epoch(self, reconfiguration)

    patch(Driver, "end_epoch", mutated)
