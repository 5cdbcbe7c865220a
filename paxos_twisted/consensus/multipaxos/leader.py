"""The Multi-Paxos leader role: election, phase 1, proposing and stepping down.

::

    follower ── pre-vote won ──> candidate (phase 1) ── quorum of promises ──> leader
       ^                              │                                          │
       └──── timeout or preemption ───┴───────────────── step down ──────────────┘

The reconfiguration command designates the first leader of an epoch, which skips both the pre-vote and phase 1. After
that, `StickyElection` (the default) or `MonarchicalDetector` determines which node runs for leader.
"""

from random import Random
from typing import TYPE_CHECKING

from paxos_twisted.common.types import NO_NODE, NO_ROUND, NO_SLOT, NodeId, Round, Slot
from paxos_twisted.consensus.detectors.monarchical import MonarchicalDetector
from paxos_twisted.consensus.engine import DiskState, LinkState, ReturnedBatch
from paxos_twisted.consensus.events import (
    CampaignStarted,
    LeaderChanged,
    Phase1Ended,
    Phase1Started,
    ReproposalFinished,
    SteppedDown,
)
from paxos_twisted.consensus.multipaxos.election import StickyElection
from paxos_twisted.consensus.multipaxos.messages import (
    Accept,
    Decided,
    Prepare,
    PreVote,
    PreVoteReply,
    Promise,
    Reject,
    Resign,
)
from paxos_twisted.consensus.multipaxos.thrifty import ThriftySender
from paxos_twisted.consensus.records import PromiseRecord
from paxos_twisted.protocol.command import is_valid_run

if TYPE_CHECKING:
    from paxos_twisted.consensus.multipaxos.replica import MultiPaxos

CAMPAIGN_LAG_SLOTS_MAX = 256
"""A node that lags by more than this many decided slots lets its peers campaign first."""

FOLLOWER, CANDIDATE, LEADER = "follower", "candidate", "leader"


class LeaderRole:
    """The component that manages a replica's transitions between follower, candidate and leader."""

    def __init__(self, replica: "MultiPaxos", rng: Random) -> None:
        settings, peers = replica.settings, replica.peers
        self.replica = replica
        self.outbox = replica.outbox
        self.proposer = replica.proposer
        self.role = FOLLOWER
        self.election = StickyElection(replica.node, len(replica.members), settings.phase1_ms, rng)
        self.monarchical = MonarchicalDetector(replica.members) if settings.policy == "monarchical" else None
        if self.monarchical is not None:
            self.monarchical.subscribe(self._on_trust)
        is_thrifty = settings.thrifty and self.monarchical is None
        required_peers = replica.quorum_size - 1 if is_thrifty else len(peers)
        self.thrifty_sender = ThriftySender(peers, required_peers, settings.limits.run_bytes)
        self._rng = rng
        self._phase1_deadline_ms = 0
        self._phase1_failures = 0
        self._progress_ms = 0  # Start of the retransmission timer: the last decision or the first proposal.
        self._resend_ms = settings.phase2_ms
        self._is_reproposing = False
        self._electable_from_ms = 0
        self._disk_full_grace_until_ms = 0
        self._round_hint: Round = NO_ROUND
        self._is_initial_leader = False
        self._announced_adu = NO_SLOT

    @property
    def leader(self) -> NodeId:
        """The current leader, which may be this node, or `NO_NODE`."""
        if self.role == LEADER:
            return self.replica.node
        return self.election.leader if self.monarchical is None else self.monarchical.leader

    # Inputs

    def start(self) -> None:
        """Start the first election when the first tick arrives."""
        if self.monarchical is None:
            self.election.on_leader_lost(0, self.replica.members)
        elif self.monarchical.leader == self.replica.node:
            self._start_phase1()

    def set_initial_leader(self, leader: NodeId) -> None:
        """Accept `leader` as the epoch's first leader. An election follows if it does not make contact in time."""
        if self.monarchical is not None:
            return
        self._is_initial_leader = leader == self.replica.node
        if self._is_initial_leader:
            self._lead_if_designated()
        else:
            self.election.yield_to_candidate(self.replica.now_ms, self.replica.settings.delay_ms)

    def _lead_if_designated(self) -> None:
        """Lead in the lowest round, if this is the initial leader and a quorum is connected [rule 33].

        Nothing needs to be persisted. The designation does not survive a restart, so the round is used only once.
        """
        replica = self.replica
        if not self._is_initial_leader or len(replica.links_up) + 1 < replica.quorum_size:
            return
        self._is_initial_leader = False
        if replica.acceptor.rnd == self.election.leader_rnd == NO_ROUND and replica.disk is not DiskState.FULL:
            self.proposer.skip_phase1()
            replica.acceptor.rnd = self.proposer.crnd
            self.outbox.output.events.append(Phase1Started(self.proposer.crnd, replica.adu + 1))
            self._become_leader()

    def on_tick(self) -> None:
        """Run the timers of the current role."""
        now_ms = self.replica.now_ms
        if self.role == LEADER:
            self._tick_leader()
        elif self.role == CANDIDATE:
            if now_ms >= self._phase1_deadline_ms:
                self._fail_phase1("timeout")
        elif self.monarchical is None:
            if self.election.leader not in (NO_NODE, self.replica.node) and (
                now_ms - self.election.last_contact_ms > self.replica.failure_detector.delay_ms
            ):
                self._lose_leader("suspect")
            self._campaign_if_due()
        elif self.monarchical.leader == self.replica.node and now_ms >= self._electable_from_ms:
            self._start_phase1()

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Handle a connection change that the replica has already recorded."""
        if state is LinkState.UP:
            self._lead_if_designated()
            connected = len(self.replica.links_up) + 1
            if connected == self.replica.quorum_size and self.leader == NO_NODE and self.role == FOLLOWER:
                # A quorum has just become reachable. In the first election, do not wait for suspected nodes.
                is_first_election = self.election.leader_rnd == NO_ROUND
                candidates = self.replica.failure_detector.connected() if is_first_election else self.replica.members
                self.election.on_leader_lost(self.replica.now_ms, candidates)
            if node == self.election.leader:
                self.election.link_lost = False
            return
        self.flush_thrifty()
        if node != self.election.leader:
            return
        if state is LinkState.LOST:
            self.election.link_lost = True
            self._reconsider_pre_vote()
        elif self.monarchical is None:
            self._replace_leader("suspect")

    def on_disk(self) -> None:
        """Handle the disk becoming full or regaining free space."""
        # Wait for the peers' disk status before resigning, since they may share this disk or be full as well.
        self._disk_full_grace_until_ms = self.replica.now_ms + 2 * self.replica.settings.heartbeat_ms
        if self.replica.disk is DiskState.FULL and (self.role != LEADER or self.monarchical is not None):
            self.step_down("disk-full")

    def resign(self, cause: str) -> None:
        """Step down and do not campaign for two failure detector timeouts."""
        self._electable_from_ms = self.replica.now_ms + 2 * self.replica.failure_detector.delay_ms
        if self.role != FOLLOWER:
            self.step_down(cause)

    # Sticky policy

    def follow(self, leader: NodeId, rnd: Round) -> None:
        """Record contact from the leader of `rnd`."""
        if self.election.follow(leader, rnd, self.replica.now_ms):
            self.outbox.output.events.append(LeaderChanged(leader, rnd, "round"))

    def _lose_leader(self, cause: str) -> None:
        replica = self.replica
        is_behind = replica.catch_up.target > replica.adu + CAMPAIGN_LAG_SLOTS_MAX
        unresponsive_ms = replica.now_ms - self.election.last_contact_ms
        self.election.on_leader_lost(replica.now_ms, replica.failure_detector.connected(), is_behind)
        self.outbox.output.events.append(LeaderChanged(NO_NODE, self.election.leader_rnd, cause, unresponsive_ms))

    def _replace_leader(self, cause: str) -> None:
        self._lose_leader(cause)
        self._reconsider_pre_vote()
        self._campaign_if_due()

    def _reconsider_pre_vote(self) -> None:
        if (pre_vote := self.election.pop_recent_denial(self.replica.now_ms)) is not None:
            self.on_pre_vote(pre_vote)

    def _campaign_if_due(self) -> None:
        replica = self.replica
        if (
            self.role == FOLLOWER
            and replica.now_ms >= self._electable_from_ms
            and replica.disk is not DiskState.FULL
            and not replica.acceptor.corrupt_slots
            and self.proposer.catch_up_target <= replica.adu
            and len(replica.links_up) + 1 >= replica.quorum_size
            and self.election.is_due(replica.now_ms)
        ):
            self.outbox.output.events.append(CampaignStarted())
            self.outbox.send(replica.peers, self.election.start_campaign(replica.now_ms, replica.adu))
            if self.election.record_vote():
                self._start_phase1()  # Single-node cluster.

    def on_pre_vote(self, pre_vote: PreVote) -> None:
        """Grant a pre-vote unless another leader is live, the candidate is too far behind or this node cannot vote."""
        replica = self.replica
        replica.catch_up.record_peer_progress(pre_vote.sender, pre_vote.adu)
        has_other_leader = self.role != FOLLOWER or self._has_live_leader_other_than(pre_vote.sender)
        is_candidate_behind = pre_vote.adu + 1 < replica.acceptor.first or self._is_far_behind(pre_vote.adu + 1)
        granted = (
            not (has_other_leader or is_candidate_behind)
            and replica.disk is not DiskState.FULL
            and not replica.acceptor.corrupt_slots
        )
        if granted:
            self.election.yield_to_candidate(replica.now_ms)
        elif self._has_live_leader_other_than(pre_vote.sender):
            self.election.record_denial(pre_vote, replica.now_ms)
        reply = PreVoteReply(
            replica.node, pre_vote.campaign_id, granted, self.leader, replica.acceptor.rnd, replica.adu
        )
        self.outbox.send((pre_vote.sender,), reply)

    def on_pre_vote_reply(self, reply: PreVoteReply) -> None:
        """Count a pre-vote reply and start phase 1 on a majority."""
        self.replica.catch_up.record_peer_progress(reply.sender, reply.adu)
        if self.role != FOLLOWER or self.monarchical is not None:
            return
        if self.election.record_vote(reply):
            self._start_phase1()
        elif self.election.is_lost(len(self.replica.members)):
            self.election.back_off(self.replica.now_ms, self.replica.settings.delay_ms)

    def on_resign(self, resign: Resign) -> None:
        """Start an election if the current leader has resigned."""
        if (
            self.monarchical is None
            and resign.sender == self.election.leader
            and resign.rnd >= self.election.leader_rnd
        ):
            self._replace_leader("handover")

    def on_prepare(self, prepare: Prepare) -> None:
        """Reply to a Prepare with a durable promise or a rejection.

        An acceptor may always decline to promise. This one does so while another leader is live, and when the candidate
        is so far behind that catching up is cheaper than a large promise.
        """
        replica, acceptor = self.replica, self.replica.acceptor
        if replica.disk is DiskState.FULL:
            return
        is_ignored = self._is_far_behind(prepare.slot) or (
            self.monarchical is None and self._has_live_leader_other_than(prepare.sender)
        )
        promise = None if is_ignored else acceptor.handle_prepare(prepare)
        if promise is None:
            if is_ignored or prepare.crnd <= acceptor.rnd:
                self.outbox.send((prepare.sender,), Reject(replica.node, acceptor.rnd, replica.adu))
            return
        self.yield_to_round(prepare.crnd)
        self.outbox.persist(PromiseRecord(prepare.crnd))
        self.outbox.send_after((prepare.sender,), promise)

    def _has_live_leader_other_than(self, candidate: NodeId) -> bool:
        return self.election.leader != candidate and self.election.has_live_leader(
            self.replica.now_ms, self.replica.failure_detector.delay_ms
        )

    def _is_far_behind(self, slot: Slot) -> bool:
        """Return whether the decided slots from `slot` onward are too many or too large to list in a promise."""
        adu, runs = self.replica.adu, self.replica.runs
        if slot + self.replica.limits.candidate_lag_slots < adu:
            return True
        size = 0
        while slot <= adu and (run := runs.find(slot)) is not None:
            slot = run.slot + run.count
            size += len(run.body)
            if size > self.replica.limits.catch_up_bytes:
                return True
        return False

    # Monarchical policy

    def _on_trust(self, leader: NodeId) -> None:
        """Handle a new leader from the monarchical detector, before it has won a round [Lab: trust event]."""
        if self.election.leader != NO_NODE:
            self._lose_leader("suspect" if leader < self.election.leader else "restore")
        if leader == self.replica.node:
            if self.role == FOLLOWER and self.replica.has_started:
                self._start_phase1()
        elif self.role != FOLLOWER:
            self.step_down("round")

    # Phase 1

    def _start_phase1(self) -> None:
        """Increase the round and send a Prepare once the local promise is durable."""
        replica, acceptor, settings = self.replica, self.replica.acceptor, self.replica.settings
        if replica.disk is DiskState.FULL or acceptor.corrupt_slots:  # Corrupt votes must be repaired first.
            return
        self.proposer.increase_crnd(max(acceptor.rnd, self.election.leader_rnd, self._round_hint))
        prepare: Prepare = self.proposer.prepare()
        promise = acceptor.handle_prepare(prepare)
        assert promise is not None
        self.role = CANDIDATE
        self.outbox.persist(PromiseRecord(prepare.crnd))
        self.outbox.output.events.append(Phase1Started(prepare.crnd, prepare.slot))
        self.outbox.send_after(replica.peers, prepare)
        self.outbox.when_durable(self.on_promise, promise)
        timeout_ms = settings.phase1_ms << min(self._phase1_failures, 3)
        self._phase1_deadline_ms = replica.now_ms + timeout_ms + self._rng.randrange(timeout_ms // 4 + 1)

    def on_promise(self, promise: Promise) -> None:
        """Count a promise and become the leader on a quorum."""
        replica, proposer = self.replica, self.proposer
        if promise.to != replica.node or self.role != CANDIDATE:
            return
        if not all(is_valid_run(vote.vval, vote.count) for vote in promise.votes):
            return
        accepts = proposer.handle_promise(promise)
        if promise.first - 1 == proposer.catch_up_target > replica.adu:
            replica.catch_up.record_peer_progress(promise.sender, proposer.catch_up_target)
        if accepts is not None:
            self._become_leader()

    def _become_leader(self) -> None:
        replica, proposer = self.replica, self.proposer
        self.role = LEADER
        self._phase1_failures = 0
        self._progress_ms = 0
        self._resend_ms = replica.settings.phase2_ms
        bound_to, rnd = proposer.bound_to, proposer.crnd
        self.outbox.output.events.append(Phase1Ended(rnd, "quorum", bound_to, proposer.noops_bound))
        self._is_reproposing = bound_to > replica.adu
        if not self._is_reproposing:
            self.outbox.output.events.append(ReproposalFinished(rnd))
        self.follow(replica.node, rnd)
        self.outbox.send(replica.peers, replica.make_heartbeat())  # Let the peers redirect their clients immediately.
        self.propose_queued()

    def _fail_phase1(self, outcome: str) -> None:
        settings, now_ms = self.replica.settings, self.replica.now_ms
        self.outbox.output.events.append(Phase1Ended(self.proposer.crnd, outcome, NO_SLOT, 0))
        self._phase1_failures += 1
        self._become_follower()
        self._return_commands("not-leader")
        self.election.back_off(now_ms, settings.delay_ms)
        if self.monarchical is not None:
            self._electable_from_ms = now_ms + (self._rng.randrange(settings.phase1_ms) if outcome != "timeout" else 0)

    def _become_follower(self) -> None:
        self.role = FOLLOWER
        self.proposer.reset_phase1()

    # Phase 2

    def propose_queued(self) -> None:
        """Send Accepts for as many queued commands as fit in the window."""
        accepts = self.proposer.take_accepts()
        if accepts and not self._progress_ms:
            self._progress_ms = self.replica.now_ms
        for accept in accepts:
            self._propose(accept)

    def _propose(self, accept: Accept) -> None:
        """Send an Accept with the current `adu`. The local vote is deferred until the message is sent."""
        self._announced_adu = self.replica.adu
        should_flush = self.thrifty_sender.propose(accept)
        self._send_accept(self.thrifty_sender.receivers, accept)
        if should_flush:
            self.flush_thrifty()
        self.replica.deferred_accepts.append(accept)

    def flush_thrifty(self) -> None:
        """Send the buffered Accepts to the peers outside the thrifty quorum."""
        deferred_peers, accepts = self.thrifty_sender.flush(self.replica.adu)
        for accept in accepts:
            self._send_accept(deferred_peers, accept)

    def _send_accept(self, receivers: tuple[NodeId, ...], accept: Accept) -> None:
        message = Accept(accept.sender, accept.slot, accept.rnd, accept.values, accept.count, self.replica.adu)
        self.outbox.send(receivers, message)

    def on_decided(self, adu_before: Slot) -> None:
        """Update the retransmission timer after a decision and refill the window."""
        adu = self.replica.adu
        if adu > adu_before:  # Decisions after a gap do not count, because the gap still needs retransmission.
            self._progress_ms = self.replica.now_ms if self.proposer.in_flight else 0
            self._resend_ms = self.replica.settings.phase2_ms
        if self._is_reproposing and adu >= self.proposer.bound_to:
            self._is_reproposing = False
            self.outbox.output.events.append(ReproposalFinished(self.proposer.crnd))
        self.propose_queued()

    def _tick_leader(self) -> None:
        """Run check-quorum and the slow-disk check, retransmit, and announce `adu` if no Accept has carried it."""
        replica = self.replica
        if not replica.is_quorum_active() and self.monarchical is None:
            self.step_down("quorum")
        elif self.monarchical is None and self._is_disk_slower_than_peers():
            self._electable_from_ms = replica.now_ms + 4 * replica.failure_detector.delay_ms
            self.step_down("disk-full" if replica.disk is DiskState.FULL else "disk-slow")
        elif self.proposer.in_flight and replica.now_ms - self._progress_ms >= self._resend_ms:
            self._resend()
        else:
            self.election.follow(replica.node, self.proposer.crnd, replica.now_ms)
        if self._announced_adu < replica.adu and self.role == LEADER:
            self._announced_adu = replica.adu
            self.outbox.send(replica.peers, Decided(replica.node, self.proposer.crnd, replica.adu))

    def _resend(self) -> None:
        """Retransmit in-flight Accepts unchanged, with exponential backoff."""
        self._progress_ms = self.replica.now_ms
        self._resend_ms = min(self._resend_ms * 2, self.replica.settings.delay_ms)
        size = 0
        for accept in list(self.proposer.in_flight):
            self._propose(accept)
            size += len(accept.values)
            if size > self.replica.limits.catch_up_bytes:
                break

    def _is_disk_slower_than_peers(self) -> bool:
        """Return whether the local disk is slow and the peers with fast disks could form a quorum alone."""
        replica = self.replica
        if replica.disk_lag_ms <= replica.settings.disk_slow_ms:
            return False
        if replica.disk is DiskState.FULL and replica.now_ms < self._disk_full_grace_until_ms:
            return False
        return replica.count_fast_disks(replica.peers) >= replica.quorum_size

    # Stepping down

    def on_reject(self, reject: Reject) -> None:
        """Abandon a preempted round, and remember the higher one for the next attempt."""
        self.replica.catch_up.record_peer_progress(reject.sender, reject.adu)
        if reject.rnd > self.proposer.crnd:
            self._round_hint = max(self._round_hint, reject.rnd)
            self.yield_to_round(reject.rnd)

    def yield_to_round(self, rnd: Round) -> None:
        """Stop leading or running phase 1 if `rnd` is higher than this node's round."""
        if rnd <= self.proposer.crnd:
            return
        if self.role == LEADER:
            self.step_down("round")
        elif self.role == CANDIDATE:
            self._fail_phase1("preempted")

    def step_down(self, cause: str) -> None:
        """Become a follower. This is always safe, because clients only receive results from applied slots."""
        replica, rnd, was_leader = self.replica, self.proposer.crnd, self.role == LEADER
        self.flush_thrifty()
        self._become_follower()
        self._is_reproposing = False
        self._return_commands("disk-full" if cause == "disk-full" else "not-leader")
        if not was_leader:
            return
        self.outbox.output.events.append(SteppedDown(rnd, cause))
        if cause not in ("round", "reconfigured"):
            self.outbox.send(replica.peers, Resign(replica.node, rnd))
        if self.monarchical is None and self.election.leader == replica.node:
            self._lose_leader("handover" if cause in ("requested", "stopping", "reconfigured") else cause)
            # After a preemption, the higher round may have no leader. An immediate pre-vote will find out.
            if cause != "round":
                self.election.postpone(replica.now_ms + replica.settings.phase1_ms)

    def _return_commands(self, reason: str) -> None:
        unsent, in_flight = self.proposer.depose()
        self.outbox.output.returned.extend(ReturnedBatch(batch, False, reason) for batch in unsent)
        self.outbox.output.returned.extend(ReturnedBatch(batch, True, reason) for batch in in_flight)

    def check_invariants(self) -> None:
        """Assert that the role is consistent with the proposer and acceptor."""
        if self.role == LEADER:
            assert self.proposer.phase1_done
            assert self.replica.acceptor.rnd == self.proposer.crnd
        if not self.proposer.phase1_done:
            assert not self.proposer.in_flight
