"""Messaging, retries and preemption for the recoveries that a replica leads [EP* Fig. 3; rule 69]."""

from collections.abc import Callable
from random import Random

from paxos_twisted.common.limits import ROUND_STRIDE
from paxos_twisted.common.types import NO_SLOT, NodeId
from paxos_twisted.consensus.epaxos.acceptor import Acceptor
from paxos_twisted.consensus.epaxos.instance import Instance, InstanceId, covers
from paxos_twisted.consensus.epaxos.journal import Journal
from paxos_twisted.consensus.epaxos.messages import (
    COMMITTED,
    Accept,
    AcceptReply,
    Preempted,
    Prepare,
    PrepareReply,
    Validate,
    ValidateReply,
    Waiting,
)
from paxos_twisted.consensus.epaxos.overdue import OverdueTracker
from paxos_twisted.consensus.epaxos.recovery import InstanceValue, Recovery, RecoveryPhase
from paxos_twisted.consensus.epaxos.settings import Settings
from paxos_twisted.consensus.events import InstanceRecovered, RecoveryStarted
from paxos_twisted.consensus.link_monitor import LinkMonitor
from paxos_twisted.protocol.command import NOOP

ATTEMPTS_MAX = 6
"""Retransmissions after which a recovery that has not reached the Accept phase restarts in a higher ballot."""


class RecoveryManager:
    """Coordinator of a replica's active recoveries.

    Args:
        members: Node IDs by replica index.
        acceptor: The local acceptor.
        journal: The writer for local votes. Its outbox also takes messages, events and counters.
        overdue: The tracker that schedules new attempts.
        links: The delay on the links to the peers.
        settings: The engine settings.
        rng: The source of backoff jitter and ballot offsets.
        on_decided: Called when a recovery commits an instance.
    """

    def __init__(
        self,
        members: tuple[NodeId, ...],
        *,
        acceptor: Acceptor,
        journal: Journal,
        overdue: OverdueTracker,
        links: LinkMonitor,
        settings: Settings,
        rng: Random,
        on_decided: Callable[[Instance], None],
    ) -> None:
        self.node = acceptor.node
        self.members = members
        self.peers = tuple(member for member in members if member != self.node)
        self.active: dict[InstanceId, Recovery] = {}
        self._acceptor = acceptor
        self._instances = acceptor.instances
        self._journal = journal
        self._outbox = journal.outbox
        self._overdue = overdue
        self._links = links
        self._settings = settings
        self._rng = rng
        self._counters = journal.outbox.counters
        self._on_decided = on_decided
        self._ballot_hints: dict[InstanceId, int] = {}  # The highest ballots that peers have joined.
        self._waiting_votes: dict[InstanceId, int] = {}  # |R| of the peers' blocked recoveries.

    # Inputs

    def discard(self, instance: InstanceId) -> None:
        """Remove the recovery state of a committed instance."""
        self._waiting_votes.pop(instance, None)
        self._ballot_hints.pop(instance, None)
        self.active.pop(instance, None)

    def on_decided(self, instance: InstanceId) -> None:
        """Recheck the recoveries that a newly committed instance was blocking."""
        for recovery in list(self.active.values()):
            if instance in recovery.blockers and recovery.is_current:
                self._check_blockers(recovery)

    def check_timeouts(self) -> None:
        """Retransmit the requests that have timed out."""
        for recovery in list(filter(self._is_overdue, self.active.values())):
            self._retransmit(recovery)

    def _is_overdue(self, recovery: Recovery) -> bool:
        awaited_peers = self._links.select_responsive(node for node in recovery.awaited_nodes() if node != self.node)
        timeout_ms = recovery.timeout_ms + self._overdue.disk_allowance.ms
        return self._links.is_overdue(awaited_peers, self._acceptor.now_ms - recovery.sent_ms, timeout_ms)

    def yield_to_ballot(self, instance: InstanceId, ballot: int) -> None:
        """Abort the local recovery of an instance if `ballot` is higher than its own."""
        recovery = self.active.get(instance)
        if recovery is not None and recovery.ballot < ballot:
            self._abort(recovery)

    def on_preempted(self, hint: Preempted) -> None:
        """Abort a recovery whose ballot a peer has rejected."""
        recovery = self.active.get((hint.replica, hint.slot))
        if recovery is not None and recovery.ballot == hint.ballot < hint.joined:
            self._abort(recovery)
            self.record_ballot_hint(hint)

    def on_accept_reply(self, reply: AcceptReply) -> None:
        """Count a vote for a recovered value."""
        recovery = self._find_recovery(reply)
        if recovery is not None and recovery.on_accept_reply(reply.sender):
            self._enter_phase(recovery)

    def record_ballot_hint(self, hint: Preempted) -> None:
        """Remember a peer's ballot so that the next attempt exceeds it, and back off."""
        instance = self._instances.get_or_create(hint.replica, hint.slot, self._acceptor.now_ms)
        self._ballot_hints[instance.id] = max(self._ballot_hints.get(instance.id, 0), hint.joined)
        self._overdue.postpone(instance.id, self._acceptor.now_ms + self._backoff_ms(1))

    def start(self, instance: Instance, attempt: int = 0) -> None:
        """Start a recovery by broadcasting a Prepare with a ballot higher than any seen [rule 69]."""
        highest_ballot = max(instance.bal, self._ballot_hints.get(instance.id, 0))
        ballot = (highest_ballot // ROUND_STRIDE + 1) * ROUND_STRIDE + self.node
        noop = InstanceValue(NOOP, 1, (NO_SLOT,) * len(self.members), 0)
        recovery = Recovery(
            instance,
            self.members[instance.replica],
            ballot,
            self.members,
            noop,
            self._acceptor.now_ms,
            self._backoff_ms(attempt),
            attempt,
        )
        self.active[instance.id] = recovery
        self._overdue.on_recovery_started(instance.id)
        self._counters["recoveries"] += 1
        self._outbox.output.events.append(RecoveryStarted(instance.replica, instance.slot, ballot))
        prepare = Prepare(self.node, instance.replica, instance.slot, ballot)
        local_reply = self._acceptor.handle_prepare(prepare)
        assert isinstance(local_reply, PrepareReply)
        # The write comes first, so that the Prepare waits for it. Otherwise, this node could crash, choose the same
        # ballot again after the restart, and propose a second value in it.
        self._journal.write_dirty()
        self._outbox.send(self.peers, prepare)
        self._outbox.when_durable(self.on_prepare_reply, local_reply)

    def on_prepare_reply(self, reply: PrepareReply) -> None:
        """Pass a promise to the matching recovery."""
        recovery = self._find_recovery(reply)
        if recovery is not None and recovery.on_prepare_reply(reply):
            self._enter_phase(recovery)

    def on_validate_reply(self, reply: ValidateReply) -> None:
        """Pass a validation result to the matching recovery."""
        recovery = self._find_recovery(reply)
        if recovery is not None and recovery.on_validate_reply(reply):
            self._enter_phase(recovery)

    def on_waiting(self, message: Waiting) -> None:
        """Record that a peer's recovery is blocked, which may unblock local recoveries."""
        instance_id = (message.replica, message.slot)
        if self._instances.is_committed(*instance_id):
            return
        self._waiting_votes[instance_id] = max(self._waiting_votes.get(instance_id, 0), message.votes)
        for recovery in list(self.active.values()):
            if recovery.is_current and recovery.on_waiting(instance_id, message.votes):
                self._enter_phase(recovery)

    def _find_recovery(self, reply: PrepareReply | ValidateReply | AcceptReply) -> Recovery | None:
        """Return the recovery that a reply belongs to, or None if that has ended or is preempted.

        A reply to an earlier ballot promises nothing about this one. Its sender may have accepted a value since, which
        the recovery would overlook and replace. A preempted recovery must stop too, because it counts on this node's
        own vote, which the acceptor would now refuse.
        """
        recovery = self.active.get((reply.replica, reply.slot))
        return recovery if recovery is not None and recovery.ballot == reply.ballot and recovery.is_current else None

    def _enter_phase(self, recovery: Recovery) -> None:
        """Send the messages for the phase that a recovery has just entered."""
        instance = recovery.instance
        replica, slot = instance.id
        recovery.sent_ms = self._acceptor.now_ms
        match recovery.phase:
            case RecoveryPhase.VALIDATE:
                validate = self._make_validate(recovery)
                local_reply = self._acceptor.handle_validate(validate)
                self._journal.write_dirty()
                self._outbox.send(tuple(node for node in recovery.quorum if node != self.node), validate)
                if isinstance(local_reply, ValidateReply):
                    self._outbox.when_durable(self.on_validate_reply, local_reply)
            case RecoveryPhase.WAIT:
                self._outbox.send(self.peers, Waiting(self.node, replica, slot, recovery.votes))
                for other_replica, other_slot in recovery.blockers:  # Make gap repair pick up the blockers.
                    log = self._instances.logs[other_replica]
                    log.highest = max(log.highest, other_slot)
                self._check_blockers(recovery)
                for other, votes in list(self._waiting_votes.items()):
                    if recovery.on_waiting(other, votes):
                        self._enter_phase(recovery)
                        return
            case RecoveryPhase.ACCEPT:
                accept = self._make_accept(recovery)
                vote = self._acceptor.handle_accept(accept)
                self._journal.write_dirty()
                self._outbox.send(self.peers, accept)
                assert isinstance(vote, AcceptReply)
                # If the local vote counted before it was durable, a crash could leave a committed value with only a
                # minority of votes. The next recovery could then miss it and choose another value. [rule 66]
                self._outbox.when_durable(self.on_accept_reply, vote)
            case _:
                assert recovery.phase is RecoveryPhase.DONE
                self._finish(recovery)

    def _make_validate(self, recovery: Recovery) -> Validate:
        vote = recovery.candidate
        instance = recovery.instance
        assert vote is not None
        return Validate(
            self.node, instance.replica, instance.slot, recovery.ballot, vote.init_deps, vote.init_seq, vote.body,
            vote.count,
        )  # fmt: skip

    def _make_accept(self, recovery: Recovery) -> Accept:
        value = recovery.value
        instance = recovery.instance
        assert value is not None
        return Accept(
            self.node, instance.replica, instance.slot, recovery.ballot, value.deps, value.seq, value.body, value.count
        )

    def _finish(self, recovery: Recovery) -> None:
        instance = recovery.instance
        value = recovery.value
        assert value is not None
        is_noop = value.body == NOOP
        self._counters["recovered_noop" if is_noop else "recovered"] += 1
        self._outbox.output.events.append(
            InstanceRecovered(instance.replica, instance.slot, "noop" if is_noop else "commands")
        )
        self._acceptor.commit(instance, value.deps, value.seq, is_noop)
        self._outbox.send(self.peers, self._acceptor.make_commit(instance))
        self._on_decided(instance)

    def _check_blockers(self, recovery: Recovery) -> None:
        """Advance a waiting recovery if its blockers have committed."""
        verdicts = {self._is_compatible(blocker, recovery) for blocker in recovery.blockers}
        if recovery.on_blocker_committed(is_compatible=False not in verdicts, all_committed=None not in verdicts):
            self._enter_phase(recovery)

    def _is_compatible(self, blocker_id: InstanceId, recovery: Recovery) -> bool | None:
        """Return whether a blocker became a no-op or depends on the recovered instance, or None if that is unknown."""
        instance = recovery.instance
        blocker = self._instances.get(*blocker_id)
        if blocker is not None and blocker.status >= COMMITTED:
            return blocker.is_noop or covers(blocker.deps, *instance.id)
        if not self._instances.is_executed(*blocker_id) or not instance.body:
            return None
        # A compacted blocker was executed first, so it does not depend on the instance, but it may have been a no-op.
        # The conflict index can tell the difference, because it records the execution of commands only.
        assert recovery.candidate is not None
        conflicts = self._acceptor.find_conflicts(instance, recovery.candidate.init_deps)
        return None if conflicts is None else not any(conflict.committed for conflict in conflicts)

    def _retransmit(self, recovery: Recovery) -> None:
        """Resend the current request with backoff, or abort if the recovery is preempted or out of attempts."""
        recovery.timeout_ms = min(2 * recovery.timeout_ms, self._settings.delay_ms)
        recovery.sent_ms = self._acceptor.now_ms
        recovery.attempt += 1
        if not recovery.is_current or (recovery.attempt > ATTEMPTS_MAX and recovery.phase is not RecoveryPhase.ACCEPT):
            self._abort(recovery)
            return
        replica, slot = recovery.instance.id
        awaited_peers = tuple(node for node in recovery.awaited_nodes() if node != self.node)
        if recovery.phase in (RecoveryPhase.PREPARE, RecoveryPhase.WAIT):
            self._outbox.send(awaited_peers, Prepare(self.node, replica, slot, recovery.ballot))
        if recovery.phase is RecoveryPhase.WAIT:
            self._outbox.send(self.peers, Waiting(self.node, replica, slot, recovery.votes))
        elif recovery.phase is RecoveryPhase.VALIDATE:
            self._outbox.send(awaited_peers, self._make_validate(recovery))
        elif recovery.phase is RecoveryPhase.ACCEPT:
            self._outbox.send(awaited_peers, self._make_accept(recovery))

    def _abort(self, recovery: Recovery) -> None:
        """Abandon a recovery and back off. Votes that were already cast remain valid."""
        instance_id = recovery.instance.id
        del self.active[instance_id]
        self._counters["recoveries_failed"] += 1
        self._overdue.postpone(instance_id, self._acceptor.now_ms + self._backoff_ms(1))

    def _backoff_ms(self, attempt: int) -> int:
        base_ms = min(self._settings.retransmit_timeout_ms << min(attempt, 4), self._settings.delay_ms)
        return base_ms + self._rng.randrange(base_ms // 2 + 1)
