"""The Multi-Paxos engine, which combines the acceptor, learner and proposer and elects a leader.

::

    follower ── pre-vote won ──> candidate (phase 1) ── quorum of promises ──> leader
       ^                              │                                          │
       └──── timeout or preemption ───┴───────────────── step down ──────────────┘

The reconfiguration command designates the first leader of an epoch, which skips both the pre-vote and phase 1. After
that, an `ElectionPolicy` determines which node runs for leader.

The methods follow the order of Paxos Made Simple: phase 1, phase 2 and learning, then elections and maintenance.
`docs/reading-guide.md` says what to skip. The rules cited in comments are listed in `docs/protocol-rules.md`.
"""

from collections import deque
from collections.abc import Iterable, Sequence
from random import Random
from typing import Any, assert_never

from paxos_twisted.common.limits import ALPHA_MAX, ROUND_STRIDE
from paxos_twisted.common.types import NO_NODE, NO_ROUND, NO_SLOT, NodeId, Role, Round, Slot
from paxos_twisted.consensus.base_replica import LogReplica
from paxos_twisted.consensus.catch_up import CatchUpReply, CatchUpRequest
from paxos_twisted.consensus.engine import (
    NOTHING_STORED,
    Batch,
    DecidedRun,
    DiskState,
    LinkState,
    Output,
    ReturnCause,
    ReturnedBatch,
    StoredState,
)
from paxos_twisted.consensus.events import (
    CampaignStarted,
    LeaderChangeCause,
    LeaderChanged,
    Phase1Ended,
    Phase1Outcome,
    Phase1Started,
    RecordRepaired,
    ReproposalFinished,
    SlotSkipped,
    StepDownCause,
    SteppedDown,
    Suspected,
)
from paxos_twisted.consensus.multipaxos.election import Impairment, make_policy
from paxos_twisted.consensus.multipaxos.learner import Learner
from paxos_twisted.consensus.multipaxos.messages import (
    IMMEDIATE_TYPES,
    Accept,
    Decided,
    Decision,
    HeartbeatReply,
    HeartbeatRequest,
    Learn,
    Message,
    Prepare,
    PreVote,
    PreVoteReply,
    Promise,
    Reject,
    Resign,
)
from paxos_twisted.consensus.multipaxos.proposer import Proposer
from paxos_twisted.consensus.multipaxos.restore import restore
from paxos_twisted.consensus.multipaxos.thrifty import ThriftySender
from paxos_twisted.consensus.outbox import Outbox
from paxos_twisted.consensus.read_index import LeaderClaim
from paxos_twisted.consensus.records import DecisionRecord, PromiseRecord, VoteRecord
from paxos_twisted.consensus.runs import RunMap
from paxos_twisted.consensus.settings import ElectionMode, Settings
from paxos_twisted.protocol.command import is_valid_run

DEFERRED_ACCEPTS_MAX = 4
"""Maximum number of Accepts that a follower has voted for but not yet passed to its learner."""

CAMPAIGN_LAG_SLOTS_MAX = 256
"""A node that lags by more than this many decided slots lets its peers campaign first."""


class MultiPaxos(LogReplica):
    """A Multi-Paxos replica, which implements `Engine`.

    Args:
        node: This node's ID.
        members: The IDs of all members, including this node.
        settings: The cluster's engine settings.
        rng: The engine's only source of randomness.
        stored: The state that was read from disk.
    """

    name = "multipaxos"
    message_type: Any = Message
    adu: Slot = NO_SLOT
    """The last slot of the decided prefix that has been delivered to the driver. It never decreases."""
    first_log_slot: Slot = 0
    runs: RunMap[DecidedRun]

    def __init__(
        self,
        node: NodeId,
        members: Sequence[NodeId],
        settings: Settings,
        rng: Random,
        stored: StoredState = NOTHING_STORED,
    ) -> None:
        super().__init__(node, members, settings, Outbox(IMMEDIATE_TYPES))
        restored = restore(node, stored.records, stored.lost_headers, stored.snapshot, stored.applied)
        self.adu = self.recorded_adu = restored.adu
        self.acceptor = restored.acceptor
        self._stored_snapshot = stored.snapshot  # Above `adu` while an unreadable snapshot awaits its replacement.
        self.learner = Learner(node, len(self.members))
        alpha = min(settings.alpha, ALPHA_MAX)
        self.proposer = Proposer(
            node, len(self.members), restored.adu, stride=ROUND_STRIDE, alpha=alpha, limits=self.limits
        )
        self.runs = RunMap()
        self.first_log_slot = stored.applied + 1
        self.deferred_accepts: list[Accept] = []
        """Accepts whose remaining processing waits until the latency-critical output has been taken."""
        self._buffered_decisions: RunMap[Decision] = RunMap()  # Decided slots after a gap.
        self._unapplied_bytes_bound = 0  # A cheap upper bound on `unapplied_bytes`.
        self._leader_progress = (NO_ROUND, NO_SLOT)  # The highest (round, adu) reported by a leader.
        if restored.decided:
            self.first_log_slot = restored.decided[0].slot
            for run in restored.decided:
                self.runs.put(run)
                self.outbox.output.decided.append(run)
        self.learner.skip_to(self.adu + 1)

        self.role = Role.FOLLOWER
        self.election = make_policy(node, self.members, settings, rng, self.links)
        is_thrifty = settings.thrifty and settings.policy == ElectionMode.STICKY
        required_peers = self.quorum_size - 1 if is_thrifty else len(self.peers)
        self.thrifty_sender = ThriftySender(self.peers, required_peers, settings.limits.run_bytes, self.rtt)
        self._rng = rng
        self._phase1_started_ms = self._phase1_timeout_ms = 0
        self._phase1_failures = 0
        self._progress_ms = 0  # Start of the retransmission timer: the last decision or the first proposal.
        self._send_times: deque[tuple[Slot, int]] = deque()  # The (stop slot, time) of the undecided proposals.
        self._resent_ms: dict[NodeId, int] = {}  # The time of the last retransmission to each node.
        self._is_stalled = False  # Whether the leader has retransmitted since its last decision.
        self._is_reproposing = False
        self._disk_full_grace_until_ms = 0
        self._round_hint: Round = NO_ROUND
        self._is_initial_leader = False
        self._started_empty = restored.acceptor.rnd == NO_ROUND and restored.adu == NO_SLOT
        self._announced_adus: dict[NodeId, Slot] = {}  # The last `adu` that each peer has from this leader.
        self._vote_receivers: tuple[NodeId, ...] = ()  # See `_share_votes`.
        self._own_votes = range(0)  # This leader's latest consecutive slots with a durable vote in its round.
        self._shared_votes: dict[NodeId, Slot] = {}  # The last slot for which it has sent its vote to each peer.
        self._last_reported_gap = NO_SLOT
        self._reports_needed_from_ms: int | None = 0  # See `_measure_lag`.
        self._answered_heartbeats_ms: dict[NodeId, int] = {}  # The send time of each peer's last answered heartbeat.
        self._abstaining_peers: set[NodeId] = set()
        self._skipped_peers: frozenset[NodeId] = frozenset()  # See `_select_skipped_peers`.

    # Input and output

    def on_message(self, src: NodeId, message: Message) -> None:
        """Dispatch a message from peer `src`. The transport has already verified `message.sender`."""
        if type(message) is Accept and self.role == Role.FOLLOWER:
            self._on_accept(message)
            return
        self._process_deferred_accepts()
        match message:
            case Accept():
                self._on_accept(message)
            case Learn():
                self._on_learn(message)
            case Decided():
                self._yield_to_round(message.rnd)
                self._on_decided(message.rnd, message.adu)
            case HeartbeatRequest():
                self._on_heartbeat_request(message)
            case HeartbeatReply():
                self.catch_up.record_peer_progress(message.sender, message.adu, message.first)
                self._record_disk(message)
                self._answered_heartbeats_ms[message.sender] = message.stamp
                self.on_heartbeat_answered(message.sender, message.stamp)
                self._update_trust(message.sender)
            case Prepare():
                self._on_prepare(message)
            case Promise():
                self._on_promise(message)
            case Reject():
                self._on_reject(message)
            case PreVote():
                self._on_pre_vote(message)
            case PreVoteReply():
                self._on_pre_vote_reply(message)
            case CatchUpRequest():
                self.on_catch_up_request(message)
            case CatchUpReply():
                self._on_catch_up_reply(message)
            case Resign():
                self._on_resign(message)
            case _:
                assert_never(message)

    def on_propose(self, batch: Batch) -> None:
        """Queue a batch if this node is a leader or candidate with capacity, and reject it otherwise [rule 14].

        Raises:
            ValueError: The batch is malformed. The engine is unchanged.
        """
        batch.validate()
        if (
            self.role != Role.FOLLOWER
            and self.disk is not DiskState.FULL
            and self.proposer.pending_count + batch.count <= self.limits.proposals
        ):
            self.proposer.propose(batch)
            self._propose_queued()
        else:
            self.reject_batch(batch)

    def on_tick(self, now_ms: int) -> None:
        """Advance the clock and run the heartbeat, election and catch-up timers."""
        self._process_deferred_accepts()
        if not self.has_started:
            self._start_first_election()
        self.advance_time(now_ms)
        is_heartbeat_due = self.poll_heartbeat_timer()
        # Flush before a heartbeat, which would otherwise make the deferred peers think that they are lagging.
        if self.role == Role.LEADER and (self.thrifty_sender.poll_flush(self.adu) or is_heartbeat_due):
            self._flush_thrifty()
        if is_heartbeat_due:
            self.outbox.send(self.peers, self.make_heartbeat())
        self._update_trust(self.node)
        self._tick_role()
        self.catch_up_if_behind()
        self._unapplied_bytes_bound = self.unapplied_bytes
        self.update_readiness(self.failure_detector.connected(), self.quorum_size - 1)
        self.persist_adu_if_idle()

    @property
    def has_output(self) -> bool:
        """Whether `take_output` has anything to do. For example, a vote that completes no quorum has no effect."""
        return bool(self.deferred_accepts) or self.outbox.has_output

    def take_output(self, *, urgent_only: bool = False) -> Output:
        """Return and clear the pending output. With `urgent_only`, leave deferred Accepts for the next call."""
        if not urgent_only:
            self._process_deferred_accepts()
        self.outbox.run_durable_callbacks()
        output = self.outbox.take(self.now_ms)
        output.is_partial = bool(self.deferred_accepts)
        return output

    # Phase 1 [Paxos Made Simple, 2.2]

    def _start_phase1(self) -> None:
        """Increase the round and send a Prepare once the local promise is durable [rule 2]."""
        acceptor, settings = self.acceptor, self.settings
        if self.disk is DiskState.FULL or acceptor.corrupt_slots:  # Corrupt votes must be repaired first.
            return
        self.proposer.increase_crnd(max(acceptor.rnd, self.election.leader_rnd, self._round_hint))
        prepare: Prepare = self.proposer.prepare()
        promise = acceptor.handle_prepare(prepare)
        assert promise is not None
        self.role = Role.CANDIDATE
        self.outbox.persist(PromiseRecord(prepare.crnd))
        self.outbox.output.events.append(Phase1Started(prepare.crnd, prepare.slot))
        self.outbox.send(self.peers, prepare)
        self.outbox.when_durable(self._on_promise, promise)
        timeout_ms = settings.phase1_ms << min(self._phase1_failures, 3)
        self._phase1_started_ms = self.now_ms
        self._phase1_timeout_ms = timeout_ms + self._rng.randrange(timeout_ms // 4 + 1)

    def _on_prepare(self, prepare: Prepare) -> None:
        """Reply to a Prepare with a durable promise or a rejection [rule 3].

        An acceptor may always decline to promise. This one does so while another leader is live, and when the candidate
        is so far behind that catching up is cheaper than a large promise.
        """
        acceptor = self.acceptor
        if self.disk is DiskState.FULL:
            return
        is_supported = self.election.should_promise(prepare.sender, self.now_ms, self._leader_timeout_ms)
        is_ignored = not is_supported or self._is_far_behind(prepare.slot)
        promise = None if is_ignored else acceptor.handle_prepare(prepare)
        if promise is None:
            if is_ignored or prepare.crnd <= acceptor.rnd:
                self.outbox.send((prepare.sender,), Reject(self.node, acceptor.rnd, self.adu))
            return
        self._yield_to_round(prepare.crnd)
        if self.settings.policy == ElectionMode.MONARCHICAL and NO_NODE < self.election.leader < prepare.sender:
            self._lose_leader(LeaderChangeCause.RESTORE)
        self.election.on_promised(prepare.sender, self.now_ms)
        self.outbox.persist(PromiseRecord(prepare.crnd))
        self.outbox.send((prepare.sender,), promise)

    def _is_far_behind(self, slot: Slot) -> bool:
        """Return whether the decided slots from `slot` onward are too many or too large to list in a promise."""
        adu, runs = self.adu, self.runs
        if slot + self.limits.candidate_lag_slots < adu:
            return True
        size = 0
        while slot <= adu and (run := runs.find(slot)) is not None:
            slot = run.slot + run.count
            size += len(run.body)
            if size > self.limits.catch_up_bytes:
                return True
        return False

    def _on_promise(self, promise: Promise) -> None:
        """Count a promise and become the leader on a quorum."""
        if promise.to != self.node or self.role != Role.CANDIDATE:
            return
        if not all(is_valid_run(vote.vval, vote.count) for vote in promise.votes):
            return
        if self.proposer.handle_promise(promise) is not None:
            self._become_leader()

    def _become_leader(self) -> None:
        proposer = self.proposer
        self.role = Role.LEADER
        self._phase1_failures = 0
        self._progress_ms = 0
        self._is_stalled, self._skipped_peers = False, frozenset()
        self._send_times.clear()
        self._own_votes, self._shared_votes = range(0), {}
        bound_to, rnd = proposer.bound_to, proposer.crnd
        self.outbox.output.events.append(Phase1Ended(rnd, Phase1Outcome.QUORUM, bound_to, proposer.noops_bound))
        self._is_reproposing = bound_to > self.adu
        if not self._is_reproposing:
            self.outbox.output.events.append(ReproposalFinished(rnd))
        self._follow(self.node, rnd)
        self.outbox.send(self.peers, self.make_heartbeat())  # Let the peers redirect their clients immediately.
        self._announced_adus = dict.fromkeys(self.peers, self.adu)
        self._propose_queued()

    def _fail_phase1(self, outcome: Phase1Outcome) -> None:
        self.outbox.output.events.append(Phase1Ended(self.proposer.crnd, outcome, NO_SLOT, 0))
        self._phase1_failures += 1
        self._become_follower()
        if outcome == Phase1Outcome.TIMEOUT:  # Nothing suggests that another node has led in the meantime.
            self._reports_needed_from_ms = None
        self._return_commands(ReturnCause.NOT_LEADER)
        self.election.on_phase1_failed(
            self.now_ms, self.settings.delay_ms, is_preempted=outcome == Phase1Outcome.PREEMPTED
        )

    # Phase 2 [Paxos Made Simple, 2.2 and 3]

    def _propose_queued(self) -> None:
        """Send Accepts for as many queued commands as fit in the window."""
        accepts = self.proposer.take_accepts()
        if self.proposer.skipped_slots:
            for slot in self.proposer.gaps:
                if slot > self._last_reported_gap:
                    self._last_reported_gap = slot
                    self.outbox.output.events.append(SlotSkipped(slot))
        if accepts:
            self._progress_ms = self._progress_ms or self.now_ms
            self._send_times.append((accepts[-1].slot + accepts[-1].count, self.now_ms))
        for accept in accepts:
            self._propose(accept)

    def _propose(self, accept: Accept) -> None:
        """Send an Accept with the current `adu`. The local vote is deferred until the message is sent."""
        should_flush = self.thrifty_sender.propose(accept)
        self._send_accept(self.thrifty_sender.receivers, accept)
        if should_flush:
            self._flush_thrifty()
        self.deferred_accepts.append(accept)

    def _send_accept(self, receivers: tuple[NodeId, ...], accept: Accept) -> None:
        if self._skipped_peers:
            receivers = tuple(peer for peer in receivers if peer not in self._skipped_peers)
        message = Accept(accept.sender, accept.slot, accept.rnd, accept.values, accept.count, self.adu)
        self.outbox.send(receivers, message)
        for peer in receivers:
            self._announced_adus[peer] = self.adu

    def _on_accept(self, accept: Accept) -> None:
        stop = accept.slot + accept.count
        if self.disk is DiskState.FULL or stop > self.adu + 2 * ALPHA_MAX or self._exceeds_vote_limit(accept):
            return
        acceptor, outbox, is_local = self.acceptor, self.outbox, accept.sender == self.node
        if not is_local and accept.rnd >= acceptor.rnd and not is_valid_run(accept.values, accept.count):
            return  # Never vote for a malformed run, which would crash every node that applied it.
        learn = acceptor.handle_accept(accept)
        if learn is None and accept.rnd < acceptor.rnd:
            outbox.send((accept.sender,), Reject(self.node, acceptor.rnd, self.adu))
            return
        if not is_local:
            self._yield_to_round(accept.rnd)
            self._follow(accept.sender, accept.rnd)
        if learn is not None:
            if acceptor.unwritten_votes:
                for vote in acceptor.unwritten_votes:
                    self._unapplied_bytes_bound += len(vote.vval)
                    outbox.persist(VoteRecord(vote.vrnd, vote.slot, vote.count, vote.vval, self.adu))
                self.recorded_adu = self.adu
                acceptor.unwritten_votes.clear()
                if self._unapplied_bytes_bound > self.limits.unapplied_bytes:
                    self._unapplied_bytes_bound = self.unapplied_bytes
            if is_local or self.quorum_size == 2:  # See `_share_votes`.
                outbox.when_durable(self._on_own_vote, learn)
            if not is_local:
                outbox.send((accept.sender,), Learn(self.node, learn.slot, learn.rnd, None, learn.count))
        if not is_local:
            self.deferred_accepts.append(accept)
            if len(self.deferred_accepts) > DEFERRED_ACCEPTS_MAX:
                self._process_deferred_accepts()

    def _exceeds_vote_limit(self, accept: Accept) -> bool:
        """Return whether there are too many unapplied votes. The next slot is exempt, since they all wait for it."""
        return self._unapplied_bytes_bound > self.limits.unapplied_bytes and accept.slot > self.adu + 1

    def _process_deferred_accepts(self) -> None:
        """Cast the deferred local votes and pass the deferred Accepts to the learner."""
        while self.deferred_accepts:
            accepts, self.deferred_accepts = self.deferred_accepts, []
            for accept in accepts:
                if accept.sender == self.node:
                    self._on_accept(accept)
                self._learn_from_accept(accept)

    def _flush_thrifty(self) -> None:
        """Send the buffered Accepts to the peers outside the thrifty quorum."""
        deferred_peers, accepts = self.thrifty_sender.flush(self.adu)
        for accept in accepts:
            self._send_accept(deferred_peers, accept)

    def prefer_receivers(self, peers: tuple[NodeId, ...], *, may_share_votes: bool) -> None:
        """Include `peers` in the thrifty quorum, and let them learn decisions from this leader's votes."""
        self._vote_receivers = peers if may_share_votes else ()
        if peers:
            deferred_peers, accepts = self.thrifty_sender.include(peers, self.adu)
            for accept in accepts:
                self._send_accept(deferred_peers, accept)

    def _select_skipped_peers(self) -> frozenset[NodeId]:
        """Return the peers whose links cannot keep up with the Accepts, if the others form a quorum.

        They fetch the decided slots at their own pace instead, so their queues stay short.
        """
        detector, links = self.failure_detector, self.links
        slow = {peer for peer in links.list_congested() if links.queue_ms(peer) > self.settings.delay_ms}
        return frozenset(slow if slow and len(detector.connected() - slow) >= self.quorum_size else ())

    def _resend_if_overdue(self) -> None:
        """Retransmit in-flight Accepts unchanged to the nodes whose votes are overdue."""
        if not self.proposer.in_flight or not (overdue := [node for node in self.members if self._is_overdue(node)]):
            return
        self._resent_ms |= dict.fromkeys(overdue, self.now_ms)
        self._is_stalled = True
        size = 0
        for accept in list(self.proposer.in_flight):
            sent_ms = next((time_ms for stop, time_ms in self._send_times if accept.slot < stop), 0)
            peers = set(overdue).difference(self.learner.get_voters(accept))
            self._send_accept(
                tuple(peer for peer in self.peers if peer in peers and not self.links.is_in_transit(peer, sent_ms)),
                accept,
            )
            if self.node in overdue:
                self.deferred_accepts.append(accept)
            size += len(accept.values)
            if size > self.limits.catch_up_bytes:
                break

    def _is_overdue(self, node: NodeId) -> bool:
        """Return whether the retransmission timer of `node` has expired. Its timeout doubles until a decision."""
        start_ms = max(self._progress_ms, self._resent_ms.get(node, 0))
        timeout_ms = self.settings.phase2_ms
        timeout_ms = min(timeout_ms + start_ms - self._progress_ms, max(timeout_ms, self.settings.delay_ms))
        return self.links.is_overdue(() if node == self.node else (node,), self.now_ms - start_ms, timeout_ms)

    # Learning [Paxos Made Simple, 2.3]

    def _on_own_vote(self, learn: Learn) -> None:
        """Count a local vote that has become durable [rules 6, 55]."""
        self._on_learn(learn)
        if self.quorum_size == 2 and self.role == Role.LEADER and learn.rnd == self.proposer.crnd:
            votes, stop = self._own_votes, learn.slot + learn.count
            if stop > votes.stop:
                self._own_votes = range(votes.start if votes.start <= learn.slot <= votes.stop else learn.slot, stop)
                if stop > self.adu + 1:
                    self._share_votes()

    def _share_votes(self) -> None:
        """Send this leader's votes to the waiting followers, for which they complete a quorum of two [rule 84].

        Such a follower may acknowledge a slot before the leader knows that it is decided, so `leader_claim` covers it.
        """
        votes = self._own_votes
        for peer in () if self._abstaining_peers else self._vote_receivers:  # Reads must not depend on a single voter.
            if peer not in self._skipped_peers:
                slot = max(votes.start, self._announced_adus[peer] + 1)
                self._shared_votes[peer] = votes.stop - 1
                self.outbox.send_now((peer,), Learn(self.node, slot, self.proposer.crnd, None, votes.stop - slot))

    def _on_learn(self, learn: Learn) -> None:
        self._yield_to_round(learn.rnd)  # A vote in a higher round implies another leader.
        stop = learn.slot + learn.count
        if learn.sender != self.node:
            self.thrifty_sender.on_vote(learn.sender, learn.slot)
            has_both_votes = learn.rnd == self.proposer.crnd and stop <= self._shared_votes.get(learn.sender, -1) + 1
            if has_both_votes and learn.slot <= self._announced_adus[learn.sender] + 1 < stop:
                self._announced_adus[learn.sender] = stop - 1  # It needs no `Decided`.
        # Limit the start of the run, not its end. A run at adu + 1 must be handled regardless of its length.
        if learn.slot > self.adu + self.limits.decisions_buffered or stop <= self.adu + 1:
            return
        # The read index covers the votes that a leader has shared, so it must learn those slots even on a full disk.
        is_awaited = self.role == Role.LEADER and stop <= self._own_votes.stop
        if self.disk is DiskState.FULL and learn.sender != self.node and not is_awaited:
            return
        decisions = self.learner.handle_learn(learn)
        if decisions is not None:
            self._handle_decisions(decisions)

    def _learn_from_accept(self, accept: Accept) -> None:
        """Give the learner an Accept's values and its piggybacked `adu`."""
        stop = accept.slot + accept.count
        if self.disk is DiskState.FULL:
            return
        if accept.sender != self.node and accept.adu > self.adu:
            self._on_decided(accept.rnd, accept.adu)
        if stop > self.adu + 1:
            decisions = self.learner.handle_accept(accept)
            if decisions is not None:
                self._handle_decisions(decisions)
        rnd, adu = self._leader_progress
        # The decision arrived before the Accept.
        if accept.rnd == rnd and accept.slot <= adu and stop > self.adu + 1:
            self._on_decided(rnd, adu)

    def _on_decided(self, rnd: Round, adu: Slot) -> None:
        """Handle a report from the leader of `rnd` that all slots up to `adu` are decided."""
        if self.disk is DiskState.FULL:
            return
        self._leader_progress = max(self._leader_progress, (rnd, adu))
        if adu > self.adu:
            decisions = self.learner.handle_leader_adu(rnd, adu)
            if decisions is not None:
                self._handle_decisions(decisions)

    def announce_decisions(self, peers: tuple[NodeId, ...]) -> None:
        """Send `adu` to those of `peers` that lack it, with any Accepts that thrifty replication has withheld."""
        if self.role != Role.LEADER:
            return
        if not set(peers).issubset(self.thrifty_sender.up_to_date_peers):
            self._flush_thrifty()
        if uninformed := {peer: self.adu for peer in peers if self._announced_adus[peer] < self.adu}:
            self._announced_adus |= uninformed
            self.outbox.send(tuple(uninformed), Decided(self.node, self.proposer.crnd, self.adu))

    def _handle_decisions(self, decisions: Iterable[Decision]) -> None:
        """Deliver decisions in slot order, buffering those that follow a gap [rule 13]."""
        adu_before = self.adu
        for decision in decisions:
            if decision.slot == self.adu + 1:
                self._deliver(decision)
            else:
                self._buffered_decisions.put(decision)
        self._deliver_buffered()
        self.proposer.advance(self.adu)
        if self.role == Role.LEADER:
            self._advance_window(adu_before)

    def _deliver_buffered(self) -> None:
        while self._buffered_decisions and self._buffered_decisions.first == self.adu + 1:
            decision = self._buffered_decisions.get(self.adu + 1)
            assert decision is not None
            self._buffered_decisions.pop(decision)
            self._deliver(decision)

    def _deliver(self, decision: Decision) -> None:
        slot, count = decision.slot, decision.count
        run = DecidedRun(slot, count, decision.value)
        self.runs.put(run)
        self.outbox.output.decided.append(run)
        # The log must contain the decided value. A local vote from the deciding round or later already does.
        if decision.rnd == NO_ROUND or not self.acceptor.has_voted_since(slot, count, decision.rnd):
            self.outbox.persist(DecisionRecord(slot, count, decision.value))
        self.adu = slot + count - 1
        if self.acceptor.corrupt_slots:
            self.acceptor.mark_repaired(slot, slot + count)
            if not self.acceptor.corrupt_slots:
                self.outbox.output.events.append(RecordRepaired(self.adu))

    def _advance_window(self, adu_before: Slot) -> None:
        """Update the retransmission timer after a decision and refill the window."""
        adu = self.adu
        if adu > adu_before:  # Decisions after a gap do not count, because the gap still needs retransmission.
            while self._send_times and self._send_times[0][0] <= adu + 1:
                self._send_times.popleft()
            self._progress_ms = self.now_ms if self.proposer.in_flight else 0
            self._is_stalled = False
        if self._is_reproposing and adu >= self.proposer.bound_to:
            self._is_reproposing = False
            self.proposer.promises.clear()
            self.outbox.output.events.append(ReproposalFinished(self.proposer.crnd))
        self._propose_queued()

    def _on_catch_up_reply(self, reply: CatchUpReply) -> None:
        self.catch_up.record_peer_progress(reply.sender, reply.adu)
        if self.disk is DiskState.FULL or not reply.count or reply.slot > self.adu + 1:
            return
        if not is_valid_run(reply.values, reply.count):
            return
        if reply.slot + reply.count > self.adu + 1 and not self._prepare_to_catch_up():
            return
        self._handle_decisions(self.learner.handle_decided(reply.slot, reply.count, reply.values) or ())
        self.continue_catch_up()

    def _prepare_to_catch_up(self) -> bool:
        """Return whether fetched slots may be delivered, after stepping down if phase 2 cannot decide them.

        A leader must not deliver them, even if they match its proposals. They may have been decided in a higher round,
        and its followers would then store them only as votes that a round in between can overwrite [rule 27].
        A follower that has the leader's vote can be ahead in this round too, so several retransmissions come first.
        """
        may_be_this_round = self.adu < max(self._shared_votes.values(), default=NO_SLOT)
        is_premature = may_be_this_round and self.now_ms - self._progress_ms < 4 * self.failover_ms
        if self.role == Role.LEADER and self._is_stalled and not is_premature:
            self._step_down(StepDownCause.ROUND)
        return self.role != Role.LEADER

    # Stepping down

    def _on_reject(self, reject: Reject) -> None:
        """Abandon a preempted round, and remember the higher one for the next attempt [rule 5]."""
        self.catch_up.record_peer_progress(reject.sender, reject.adu)
        if reject.rnd > self.proposer.crnd:
            self._round_hint = max(self._round_hint, reject.rnd)
            self._yield_to_round(reject.rnd)

    def _yield_to_round(self, rnd: Round) -> None:
        """Stop leading or running phase 1 if `rnd` is higher than this node's round [rule 20]."""
        if rnd <= self.proposer.crnd:
            return
        if self.role == Role.LEADER:
            self._step_down(StepDownCause.ROUND)
        elif self.role == Role.CANDIDATE:
            self._fail_phase1(Phase1Outcome.PREEMPTED)

    def resign(self, cause: StepDownCause) -> None:
        """Step down and do not campaign for two failure detector timeouts."""
        cause = StepDownCause(cause)
        self._process_deferred_accepts()
        self.election.electable_from_ms = self.now_ms + 2 * self.failover_ms
        if self.role != Role.FOLLOWER:
            self._step_down(cause)

    def _step_down(self, cause: StepDownCause) -> None:
        """Become a follower. This is always safe, because clients only receive results from applied slots."""
        rnd, was_leader = self.proposer.crnd, self.role == Role.LEADER
        self._flush_thrifty()
        self._become_follower()
        self._is_reproposing = False
        self._return_commands(ReturnCause.DISK_FULL if cause == StepDownCause.DISK_FULL else ReturnCause.NOT_LEADER)
        if not was_leader:
            return
        self.outbox.output.events.append(SteppedDown(rnd, cause))
        if cause not in (StepDownCause.ROUND, StepDownCause.RECONFIGURED):
            self.outbox.send(self.peers, Resign(self.node, rnd))
        if self.election.should_give_up(self.node):
            self._lose_leader(LeaderChangeCause.HANDOVER if cause.is_handover else LeaderChangeCause(cause))
            # After a preemption, the higher round may have no leader. An immediate pre-vote will find out.
            if cause != StepDownCause.ROUND:
                self.election.postpone(self.now_ms + self.settings.phase1_ms + 2 * self.links.quorum_round_trip_ms())

    def _become_follower(self) -> None:
        self._reports_needed_from_ms = self.now_ms
        if self.settings.policy == ElectionMode.MONARCHICAL:
            self.schedule_heartbeat()
        self.role = Role.FOLLOWER
        self.proposer.reset_phase1()

    def _return_commands(self, reason: ReturnCause) -> None:
        unsent, in_flight = self.proposer.depose()
        self.outbox.output.returned.extend(ReturnedBatch(batch, False, reason) for batch in unsent)
        self.outbox.output.returned.extend(ReturnedBatch(batch, True, reason) for batch in in_flight)

    # Elections [Paxos Made Simple, 2.4]

    def _start_first_election(self) -> None:
        """Start the first election when the first tick arrives."""
        if self.election.start(self.members) and self._measure_lag() == 0:
            self._start_phase1()

    def _measure_lag(self) -> int | None:
        """Return the number of decided slots that this follower lacks, or None until a quorum has told it.

        Only replies to heartbeats that it sent as a follower count, because a returning node first receives old
        messages. A node that has seen no round assumes that the log is new.
        """
        peers, from_ms = self.catch_up_sources(), self._reports_needed_from_ms
        if from_ms is not None and self.round != NO_ROUND:
            reports = sum(self._answered_heartbeats_ms.get(peer, -1) >= from_ms for peer in peers)
            if reports + 1 < self.quorum_size:
                return None
        return max([0, *(self.catch_up.peer_adus.get(peer, NO_SLOT) - self.adu for peer in peers)])

    @property
    def _leader_timeout_ms(self) -> int:
        return self.failure_detector.timeout_ms(self.election.leader)

    def _tick_role(self) -> None:
        """Run the timers of the current role."""
        now_ms = self.now_ms
        if self.role == Role.LEADER:
            self._tick_leader()
        elif self.role == Role.CANDIDATE:
            awaited_peers = self.links.peers - self.proposer.promises.keys()
            if self.links.is_overdue(awaited_peers, now_ms - self._phase1_started_ms, self._phase1_timeout_ms):
                self._fail_phase1(Phase1Outcome.TIMEOUT)
        elif self.election.should_prepare(now_ms, self._measure_lag(), self.failure_detector.delay_ms):
            self._start_phase1()
        else:
            leader = self.election.leader
            is_silent = now_ms - self.election.last_contact_ms > self._leader_timeout_ms
            if is_silent and leader not in (NO_NODE, self.node) and self.election.should_give_up(leader):
                self._replace_leader(LeaderChangeCause.SUSPECT)
            else:
                self._campaign_if_due()

    def _tick_leader(self) -> None:
        """Run check-quorum and the slow-disk check, retransmit, and announce `adu` if no Accept has carried it.

        See rule 44.
        """
        if not self.is_quorum_active() and self.election.should_step_down(Impairment.NO_QUORUM):
            self._step_down(StepDownCause.QUORUM)
        elif self._is_disk_slower_than_peers() and self.election.should_step_down(Impairment.DISK_SLOWER_THAN_PEERS):
            self.election.electable_from_ms = self.now_ms + 4 * self.failover_ms
            self._step_down(StepDownCause.DISK_FULL if self.disk is DiskState.FULL else StepDownCause.DISK_SLOW)
        else:
            self.election.follow(self.node, self.proposer.crnd, self.now_ms)
            self._skipped_peers = self._select_skipped_peers()
            self._resend_if_overdue()
        self.announce_decisions(self.thrifty_sender.up_to_date_peers)

    def _follow(self, leader: NodeId, rnd: Round) -> None:
        """Record contact from the leader of `rnd`."""
        if self.election.follow(leader, rnd, self.now_ms):
            self.outbox.output.events.append(LeaderChanged(leader, rnd, LeaderChangeCause.ROUND))

    def _lose_leader(self, cause: LeaderChangeCause) -> None:
        is_behind = self.catch_up.target > self.adu + CAMPAIGN_LAG_SLOTS_MAX
        unresponsive_ms = self.now_ms - self.election.last_contact_ms
        self.election.on_leader_lost(self.now_ms, self.failure_detector.connected(), is_behind)
        self.outbox.output.events.append(LeaderChanged(NO_NODE, self.election.leader_rnd, cause, unresponsive_ms))

    def _replace_leader(self, cause: LeaderChangeCause) -> None:
        self._lose_leader(cause)
        self._reconsider_pre_vote()
        self._campaign_if_due()

    def _on_resign(self, resign: Resign) -> None:
        """Start an election if the current leader has resigned."""
        if resign.rnd >= self.election.leader_rnd and self.election.should_give_up(resign.sender):
            self._replace_leader(LeaderChangeCause.HANDOVER)

    def _campaign_if_due(self) -> None:
        if (
            self.role == Role.FOLLOWER
            and self.election.leader == NO_NODE
            and self.can_elect
            and len(self.links_up) + 1 >= self.quorum_size
            and not self._awaits_first_leader()
            and (pre_vote := self.election.poll_campaign(self.now_ms, self.adu)) is not None
        ):
            self.outbox.output.events.append(CampaignStarted())
            self.outbox.send(self.peers, pre_vote)
            if self.election.on_pre_vote_reply(None, self.now_ms, self.settings.delay_ms):
                self._start_phase1()  # Single-node cluster.

    def _awaits_first_leader(self) -> bool:
        """Return whether to leave a new cluster's first election to the highest ID, which may be slower to start."""
        return (
            self._started_empty
            and self.election.leader_rnd == NO_ROUND
            and self.now_ms < self.settings.delay_ms
            and max(self.members) in self.failure_detector.connected() - {self.node}
        )

    def _on_pre_vote(self, pre_vote: PreVote) -> None:
        """Grant a pre-vote unless another leader is live, the candidate is too far behind or this node cannot vote."""
        self.catch_up.record_peer_progress(pre_vote.sender, pre_vote.adu)
        is_candidate_behind = pre_vote.adu + 1 < self.acceptor.first or self._is_far_behind(pre_vote.adu + 1)
        can_promise = self.role == Role.FOLLOWER and not is_candidate_behind and self.can_elect
        granted = self.election.on_pre_vote(pre_vote, self.now_ms, self._leader_timeout_ms, can_promise=can_promise)
        reply = PreVoteReply(self.node, pre_vote.campaign_id, granted, self.leader, self.acceptor.rnd, self.adu)
        self.outbox.send((pre_vote.sender,), reply)

    def _reconsider_pre_vote(self) -> None:
        if (pre_vote := self.election.pop_recent_denial(self.now_ms)) is not None:
            self._on_pre_vote(pre_vote)

    def _on_pre_vote_reply(self, reply: PreVoteReply) -> None:
        """Count a pre-vote reply and start phase 1 on a majority."""
        self.catch_up.record_peer_progress(reply.sender, reply.adu)
        if self.role == Role.FOLLOWER and self.election.on_pre_vote_reply(reply, self.now_ms, self.settings.delay_ms):
            self._start_phase1()

    def _update_trust(self, node: NodeId) -> None:
        """Tell the policy whether `node` can lead: it is unsuspected and takes part in elections."""
        can_elect = self.can_elect if node == self.node else node not in self._abstaining_peers
        is_eligible = node not in self.failure_detector.suspected and can_elect
        if (trusted := self.election.on_eligibility(node, is_eligible)) is not None:
            self._on_trust(trusted)

    def _on_trust(self, leader: NodeId) -> None:
        """Handle the policy's choice of a new leader, before it has won a round [Lab: trust event].

        A working leader stays until it is preempted. If there is one, or a restarted node cannot tell yet, `_tick_role`
        starts phase 1 after catch-up [rule 46].
        """
        election = self.election
        if leader < election.leader:
            self._lose_leader(LeaderChangeCause.SUSPECT)
        if leader == self.node:
            may_have_missed_leader = election.leader_rnd == NO_ROUND and self.round != NO_ROUND
            is_vacant = election.leader in (NO_NODE, self.node) and not may_have_missed_leader
            if is_vacant and self.role == Role.FOLLOWER and self.has_started:
                self._start_phase1()
        elif self.role == Role.CANDIDATE or (self.role == Role.LEADER and leader < self.node):
            self._step_down(StepDownCause.ROUND)

    def set_initial_leader(self, leader: NodeId) -> None:
        """Accept `leader` as the epoch's first leader. An election follows if it does not make contact in time."""
        self._is_initial_leader = self.election.on_designated(leader, self.now_ms, self.settings.delay_ms)
        self._lead_if_designated()

    def _lead_if_designated(self) -> None:
        """Lead in the lowest round, if this is the initial leader and a quorum is connected [rule 33].

        Nothing needs to be persisted. The designation does not survive a restart, so the round is used only once.
        """
        if not self._is_initial_leader or len(self.links_up) + 1 < self.quorum_size:
            return
        self._is_initial_leader = False
        if self.acceptor.rnd == self.election.leader_rnd == NO_ROUND and self.disk is not DiskState.FULL:
            self.proposer.skip_phase1()
            self.acceptor.rnd = self.proposer.crnd
            self.outbox.output.events.append(Phase1Started(self.proposer.crnd, self.adu + 1))
            self._become_leader()

    # Failure detection

    def make_heartbeat(self) -> HeartbeatRequest:
        """Build a heartbeat with this node's progress and leadership status."""
        leader_rnd = self.proposer.crnd if self.role == Role.LEADER else NO_ROUND
        return HeartbeatRequest(
            self.node, self.now_ms, leader_rnd, self.adu, self.first_log_slot, self.disk_lag_ms, self.can_elect
        )

    def make_heartbeat_reply(self, stamp: int) -> HeartbeatReply:
        """Build the reply to a heartbeat, with this node's progress."""
        return HeartbeatReply(self.node, stamp, self.adu, self.first_log_slot, self.disk_lag_ms, self.can_elect)

    def on_peer_streaming(self, node: NodeId) -> None:
        """Count bulk data as a sign of life, and as contact with the leader if it is the sender."""
        super().on_peer_streaming(node)
        self._update_trust(node)
        if node == self.election.leader:
            self.election.last_contact_ms = self.now_ms

    def _record_disk(self, heartbeat: HeartbeatRequest | HeartbeatReply) -> None:
        self.peer_lag_ms[heartbeat.sender] = heartbeat.lag_ms
        if heartbeat.can_elect:
            self._abstaining_peers.discard(heartbeat.sender)
        else:
            self._abstaining_peers.add(heartbeat.sender)

    def _on_heartbeat_request(self, request: HeartbeatRequest) -> None:
        self.catch_up.record_peer_progress(request.sender, request.adu, request.first)
        self._record_disk(request)
        self.links.on_heartbeat(request.sender, request.stamp)
        self.outbox.send((request.sender,), self.make_heartbeat_reply(request.stamp))
        if request.leader_rnd == NO_ROUND:
            return
        if request.leader_rnd >= self.acceptor.rnd:
            self._yield_to_round(request.leader_rnd)
            self._follow(request.sender, request.leader_rnd)
            self._update_trust(request.sender)
            self._on_decided(request.leader_rnd, request.adu)
        else:
            # This node promised a higher round that never elected a leader. It can neither vote for this leader nor win
            # an election, so it would be stuck unless it makes the leader move to a higher round.
            self.outbox.send((request.sender,), Reject(self.node, self.acceptor.rnd, self.adu))

    def on_suspected(self, suspicion: Suspected) -> None:
        """Handle a suspected peer."""
        super().on_suspected(suspicion)
        self._update_trust(suspicion.node)

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Handle a change in the connection to `node`."""
        self._process_deferred_accepts()
        super().on_link(node, state)
        if state is LinkState.UP:
            self._lead_if_designated()
            connected = len(self.links_up) + 1
            if connected == self.quorum_size and self.leader == NO_NODE and self.role == Role.FOLLOWER:
                # A quorum has just become reachable. In the first election, do not wait for suspected nodes.
                is_first_election = self.election.leader_rnd == NO_ROUND
                candidates = self.failure_detector.connected() if is_first_election else self.members
                self.election.on_leader_lost(self.now_ms, candidates)
            if node == self.election.leader:
                self.election.link_lost = False
            return
        self._flush_thrifty()
        if node != self.election.leader:
            return
        if state is LinkState.LOST:
            self.election.link_lost = True
            self._reconsider_pre_vote()
        elif self.election.should_give_up(node):
            self._replace_leader(LeaderChangeCause.SUSPECT)

    # Disks and snapshots

    def on_disk(self, state: DiskState) -> None:
        """Update the disk state.

        A node with a full disk neither votes nor proposes. It remains the leader, to serve reads, only if its peers
        cannot replace it.
        """
        self._process_deferred_accepts()
        if state is self.disk:
            return
        self.disk = state
        # Wait for the peers' disk status before resigning, since they may share this disk or be full as well.
        self._disk_full_grace_until_ms = self.now_ms + 2 * self.settings.heartbeat_ms
        if state is DiskState.FULL and (
            self.role != Role.LEADER or self.election.should_step_down(Impairment.DISK_FULL)
        ):
            self._step_down(StepDownCause.DISK_FULL)

    @property
    def can_elect(self) -> bool:
        """Whether this node takes part in elections, which it does not with a full disk or a corrupt vote."""
        return self.disk is not DiskState.FULL and not self.acceptor.corrupt_slots

    def _is_disk_slower_than_peers(self) -> bool:
        """Return whether the local disk is slow or unusable, and the peers with fast disks form a quorum."""
        if self.can_elect and self.disk_lag_ms <= self.settings.disk_slow_ms:
            return False
        if self.disk is DiskState.FULL and self.now_ms < self._disk_full_grace_until_ms:
            return False
        return self.count_fast_disks(set(self.peers) - self._abstaining_peers) >= self.quorum_size

    def on_snapshot(self, slot: Slot) -> None:
        """Compact the votes and decisions that the durable snapshot at `slot` covers, except for a short tail.

        See rule 28.
        """
        self._process_deferred_accepts()
        first = self.first_retained_slot(slot)
        self.runs.drop_below(first)
        self.first_log_slot = max(self.first_log_slot, first)
        self._truncate(first)

    def on_installed(self, slot: Slot) -> None:
        """Resume from a peer's durable snapshot at `slot` [rule 30]."""
        self._process_deferred_accepts()
        if slot > self.adu:
            if self.role != Role.FOLLOWER:
                # Return the in-flight commands, whose slots will not be applied individually.
                self._step_down(StepDownCause.ROUND)
            self.adu = slot
            self.runs.clear()
            self.first_log_slot = slot + 1
            self.learner.skip_to(slot + 1)
            self._buffered_decisions.drop_below(slot + 1)
            self._deliver_buffered()
            self.proposer.advance(self.adu)
        self._truncate(slot + 1)

    def _truncate(self, first: Slot) -> None:
        """Compact the votes and records below `first`, preserving the promised round."""
        self.acceptor.truncate(first)
        if first > 0:
            self.outbox.persist(PromiseRecord(self.acceptor.rnd))
            self.truncate_below(first)

    # Status

    @property
    def leader(self) -> NodeId:
        """The current leader, or `NO_NODE` if none is known."""
        return self.node if self.role == Role.LEADER else self.election.advertised_leader

    @property
    def accepts_proposals(self) -> bool:
        """Whether this node accepts proposals. A candidate queues them until phase 1 completes."""
        return self.role != Role.FOLLOWER

    @property
    def pending_count(self) -> int:
        """The number of client commands that are queued or in flight."""
        return self.proposer.pending_count

    @property
    def round(self) -> Round:
        """The round that this node leads, or else the highest round that it has promised or followed."""
        if self.role == Role.LEADER:
            return self.proposer.crnd
        return max(self.acceptor.rnd, self.election.leader_rnd)

    @property
    def leader_claim(self) -> LeaderClaim | None:
        """The leader's ReadIndex claim. It includes undecided slots that another node may have acknowledged."""
        if self.role != Role.LEADER:
            return None
        slot = max(self.adu, self.proposer.bound_to, *self._shared_votes.values())
        return LeaderClaim(self.proposer.crnd, slot, self.peers, self.quorum_size - 1)

    @property
    def not_ready_reason(self) -> str:
        """The reason this node has not caught up, or "" if it has."""
        if self.acceptor.corrupt_slots:
            return "this node has corrupt votes and has not yet learned the decided values from its peers"
        return super().not_ready_reason

    @property
    def unapplied_bytes(self) -> int:
        """The total size of the votes for slots after `adu`."""
        return sum(len(vote.vval) for vote in self.acceptor.votes.runs_after(self.adu))

    def status(self) -> dict[str, Any]:
        """Return the engine's `/status` fields."""
        return {
            "role": self.role,
            "round": self.round,
            "promised_round": self.acceptor.rnd,
            **super().status(),
            "log": {
                "first_slot": self.first_log_slot,
                "buffered_slots": sum(run.count for run in self._buffered_decisions),
                "in_flight_runs": len(self.proposer.in_flight),
                "skipped_slots": self.proposer.gaps,
            },
            "corrupt_slots": [[start, stop] for start, stop in self.acceptor.corrupt_slots],
        }

    def check_invariants(self) -> None:
        """Assert the invariants that hold between inputs."""
        assert self.proposer.adu == self.adu
        assert self.first_log_slot <= self.adu + 1
        assert self.runs.covers(self.first_log_slot, self.adu + 1)
        assert not self._buffered_decisions or self._buffered_decisions.first > self.adu + 1
        assert self.learner.decided.missing(0, self.adu + 1) == []
        assert not self.learner.tallies or self.learner.tallies.first > self.adu
        assert self.acceptor.first <= max(self.adu, self._stored_snapshot) + 1
        if self.role == Role.LEADER:
            assert self.proposer.phase1_done
            assert self.acceptor.rnd == self.proposer.crnd
        if not self.proposer.phase1_done:
            assert not self.proposer.in_flight
