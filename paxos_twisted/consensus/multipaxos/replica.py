"""The Multi-Paxos engine, which combines the acceptor, learner, proposer and leader role.

The rules cited in comments are listed in `docs/protocol-rules.md`.
"""

from collections.abc import Iterable, Sequence
from random import Random
from typing import Any, assert_never

from paxos_twisted.common.limits import ALPHA_MAX, ROUND_STRIDE
from paxos_twisted.common.types import NO_ROUND, NO_SLOT, NodeId, Round, Slot
from paxos_twisted.consensus.base_replica import LogReplica
from paxos_twisted.consensus.catch_up import CatchUpReply, CatchUpRequest
from paxos_twisted.consensus.engine import NOTHING_STORED, Batch, DecidedRun, DiskState, LinkState, Output, StoredState
from paxos_twisted.consensus.events import RecordRepaired, Restored, Suspected
from paxos_twisted.consensus.multipaxos.leader import FOLLOWER, LEADER, LeaderRole
from paxos_twisted.consensus.multipaxos.learner import Learner
from paxos_twisted.consensus.multipaxos.messages import (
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
from paxos_twisted.consensus.outbox import Outbox
from paxos_twisted.consensus.read_index import LeaderClaim
from paxos_twisted.consensus.records import DecisionRecord, PromiseRecord, VoteRecord
from paxos_twisted.consensus.runs import RunMap
from paxos_twisted.consensus.settings import Settings
from paxos_twisted.protocol.command import is_valid_run

DEFERRED_ACCEPTS_MAX = 4
"""Maximum number of Accepts that a follower has voted for but not yet passed to its learner."""

FULL_DISK_LAG_MS = 10**9
"""The lag reported for a full disk, which is effectively infinite."""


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
        super().__init__(node, members, settings, Outbox())
        restored = restore(node, stored.records, stored.lost_headers, stored.snapshot, stored.applied)
        self.adu = self.recorded_adu = restored.adu
        self.acceptor = restored.acceptor
        self.learner = Learner(node, len(self.members))
        alpha = min(settings.alpha, ALPHA_MAX)
        self.proposer = Proposer(
            node, len(self.members), restored.adu, stride=ROUND_STRIDE, alpha=alpha, limits=self.limits
        )
        self.leader_role = LeaderRole(self, rng)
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

    # Properties

    @property
    def role(self) -> str:
        """One of "follower", "candidate" or "leader"."""
        return self.leader_role.role

    @property
    def leader(self) -> NodeId:
        """The current leader, or `NO_NODE` if none is known."""
        return self.leader_role.leader

    @property
    def accepts_proposals(self) -> bool:
        """Whether this node accepts proposals. A candidate queues them until phase 1 completes."""
        return self.leader_role.role != FOLLOWER

    @property
    def pending_count(self) -> int:
        """The number of client commands that are queued or in flight."""
        return self.proposer.pending_count

    @property
    def round(self) -> Round:
        """The round that this node leads, or else the highest round that it has promised or followed."""
        if self.leader_role.role == LEADER:
            return self.proposer.crnd
        return max(self.acceptor.rnd, self.leader_role.election.leader_rnd)

    @property
    def leader_claim(self) -> LeaderClaim | None:
        """The leader's ReadIndex claim. It includes bound slots, which a previous leader may have acknowledged."""
        if self.leader_role.role != LEADER:
            return None
        slot = max(self.adu, self.proposer.bound_to)
        return LeaderClaim(self.proposer.crnd, slot, self.peers, self.quorum_size - 1)

    @property
    def not_ready_reason(self) -> str:
        """The reason this node has not caught up, or "" if it has."""
        if self.acceptor.corrupt_slots:
            return "this node has corrupt votes and has not yet learned the decided values from its peers"
        return self.readiness.not_ready_reason

    @property
    def unapplied_bytes(self) -> int:
        """The total size of the votes for slots after `adu`."""
        return sum(len(vote.vval) for vote in self.acceptor.votes.runs_after(self.adu))

    @property
    def disk_lag_ms(self) -> int:
        """Age of the oldest pending write, or `FULL_DISK_LAG_MS` if the disk is full."""
        return FULL_DISK_LAG_MS if self.disk is DiskState.FULL else self.outbox.lag_ms(self.now_ms)

    # Inputs

    def on_message(self, src: NodeId, message: Message) -> None:
        """Dispatch a message from peer `src`. The transport has already verified `message.sender`."""
        if type(message) is Accept and self.leader_role.role == FOLLOWER:
            self._on_accept(message)
            return
        self._process_deferred_accepts()
        match message:
            case Accept():
                self._on_accept(message)
            case Learn():
                self._on_learn(message)
            case Decided():
                self.leader_role.yield_to_round(message.rnd)
                self._on_decided(message.rnd, message.adu)
            case HeartbeatRequest():
                self._on_heartbeat_request(message)
            case HeartbeatReply():
                self.catch_up.record_peer_progress(message.sender, message.adu, message.first)
                self.peer_lag_ms[message.sender] = message.lag_ms
                self.on_peer_alive(message.sender)
            case Prepare():
                self.leader_role.on_prepare(message)
            case Promise():
                self.leader_role.on_promise(message)
            case Reject():
                self.leader_role.on_reject(message)
            case PreVote():
                self.leader_role.on_pre_vote(message)
            case PreVoteReply():
                self.leader_role.on_pre_vote_reply(message)
            case CatchUpRequest():
                self.on_catch_up_request(message)
            case CatchUpReply():
                self._on_catch_up_reply(message)
            case Resign():
                self.leader_role.on_resign(message)
            case _:
                assert_never(message)

    def on_propose(self, batch: Batch) -> None:
        """Queue a batch if this node is a leader or candidate with capacity, and reject it otherwise."""
        if (
            self.leader_role.role != FOLLOWER
            and self.disk is not DiskState.FULL
            and self.proposer.pending_count + batch.count <= self.limits.proposals
        ):
            self.proposer.propose(batch)
            self.leader_role.propose_queued()
        else:
            self.reject_batch(batch)

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Handle a change in the connection to `node`."""
        self._process_deferred_accepts()
        super().on_link(node, state)
        self.leader_role.on_link(node, state)

    def on_disk(self, state: DiskState) -> None:
        """Update the disk state.

        A node with a full disk neither votes nor proposes. It remains the leader, to serve reads, only if its peers
        cannot replace it.
        """
        self._process_deferred_accepts()
        if state is not self.disk:
            self.disk = state
            self.leader_role.on_disk()

    def set_initial_leader(self, leader: NodeId) -> None:
        """Designate the first leader of a new log, which needs no election."""
        self.leader_role.set_initial_leader(leader)

    def resign(self, cause: str) -> None:
        """Step down and do not campaign for two failure detector timeouts."""
        self._process_deferred_accepts()
        self.leader_role.resign(cause)

    def on_snapshot(self, slot: Slot) -> None:
        """Compact the votes and decisions that the durable snapshot at `slot` covers, except for a short tail."""
        self._process_deferred_accepts()
        first = self.first_retained_slot(slot)
        self.runs.drop_below(first)
        self.first_log_slot = max(self.first_log_slot, first)
        self._truncate(first)

    def on_installed(self, slot: Slot) -> None:
        """Resume from a peer's durable snapshot at `slot`."""
        self._process_deferred_accepts()
        if slot > self.adu:
            if self.leader_role.role != FOLLOWER:
                # Return the in-flight commands, whose slots will not be applied individually.
                self.leader_role.step_down("round")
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

    def on_tick(self, now_ms: int) -> None:
        """Advance the clock and run the heartbeat, election and catch-up timers."""
        self._process_deferred_accepts()
        if not self.has_started:
            self.leader_role.start()
        self.advance_time(now_ms)
        is_heartbeat_due = self.poll_heartbeat_timer()
        # Flush before a heartbeat, which would otherwise make the deferred peers think that they are lagging.
        if self.leader_role.thrifty_sender.poll_flush(self.adu) or is_heartbeat_due:
            self.leader_role.flush_thrifty()
        if is_heartbeat_due:
            self.outbox.send(self.peers, self.make_heartbeat())
        self.leader_role.on_tick()
        self.catch_up_if_behind()
        self._unapplied_bytes_bound = self.unapplied_bytes
        self.update_readiness(self.failure_detector.connected(), self.quorum_size - 1)
        self.persist_adu_if_idle()

    def take_output(self, *, urgent_only: bool = False) -> Output:
        """Return and clear the pending output. With `urgent_only`, leave deferred Accepts for the next call."""
        if not urgent_only:
            self._process_deferred_accepts()
        self.outbox.run_durable_callbacks()
        output = self.outbox.take(self.now_ms)
        output.is_partial = bool(self.deferred_accepts)
        return output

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
        assert self.acceptor.first <= max(self.adu, self.acceptor.first - 1) + 1
        self.leader_role.check_invariants()

    # Votes

    def _on_accept(self, accept: Accept) -> None:
        stop = accept.slot + accept.count
        if (
            self.disk is DiskState.FULL
            or stop > self.adu + 2 * ALPHA_MAX
            or self._unapplied_bytes_bound > self.limits.unapplied_bytes
        ):
            return
        acceptor, outbox, is_local = self.acceptor, self.outbox, accept.sender == self.node
        if not is_local and accept.rnd >= acceptor.rnd and not is_valid_run(accept.values, accept.count):
            return  # Never vote for a malformed run, which would crash every node that applied it.
        learn = acceptor.handle_accept(accept)
        if learn is None and accept.rnd < acceptor.rnd:
            outbox.send((accept.sender,), Reject(self.node, acceptor.rnd, self.adu))
            return
        if not is_local:
            self.leader_role.yield_to_round(accept.rnd)
            self.leader_role.follow(accept.sender, accept.rnd)
        if learn is not None:
            if acceptor.unwritten_votes:
                for vote in acceptor.unwritten_votes:
                    self._unapplied_bytes_bound += len(vote.vval)
                    outbox.persist(VoteRecord(vote.vrnd, vote.slot, vote.count, vote.vval, self.adu))
                self.recorded_adu = self.adu
                acceptor.unwritten_votes.clear()
                if self._unapplied_bytes_bound > self.limits.unapplied_bytes:
                    self._unapplied_bytes_bound = self.unapplied_bytes
            if is_local:
                outbox.when_durable(self._on_learn, learn)
            else:
                outbox.send_after((accept.sender,), Learn(self.node, learn.slot, learn.rnd, None, learn.count))
        if not is_local:
            self.deferred_accepts.append(accept)
            if len(self.deferred_accepts) > DEFERRED_ACCEPTS_MAX:
                self._process_deferred_accepts()

    def _process_deferred_accepts(self) -> None:
        """Cast the deferred local votes and pass the deferred Accepts to the learner."""
        while self.deferred_accepts:
            accepts, self.deferred_accepts = self.deferred_accepts, []
            for accept in accepts:
                if accept.sender == self.node:
                    self._on_accept(accept)
                self._learn_from_accept(accept)

    # Decisions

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

    def _on_learn(self, learn: Learn) -> None:
        self.leader_role.yield_to_round(learn.rnd)  # A vote in a higher round implies another leader.
        thrifty_sender = self.leader_role.thrifty_sender
        if learn.slot == thrifty_sender.probe_slot and learn.sender != self.node:
            thrifty_sender.on_vote(learn.sender)
        stop = learn.slot + learn.count
        # Limit the start of the run, not its end. A run at adu + 1 must be handled regardless of its length.
        if learn.slot > self.adu + self.limits.decisions_buffered or stop <= self.adu + 1:
            return
        if self.disk is DiskState.FULL and learn.sender != self.node:
            return
        decisions = self.learner.handle_learn(learn)
        if decisions is not None:
            self._handle_decisions(decisions)

    def _on_catch_up_reply(self, reply: CatchUpReply) -> None:
        self.catch_up.record_peer_progress(reply.sender, reply.adu)
        if self.disk is DiskState.FULL or not reply.count or reply.slot > self.adu + 1:
            return
        if not is_valid_run(reply.values, reply.count):
            return
        decisions = self.learner.handle_decided(reply.slot, reply.count, reply.values)
        if decisions is not None:
            if self.leader_role.role == LEADER and self.proposer.conflicts_with(decisions):
                # Step down first, so that clients learn that their outcome is unknown.
                self.leader_role.step_down("round")
            self._handle_decisions(decisions)
        self.continue_catch_up()

    def _handle_decisions(self, decisions: Iterable[Decision]) -> None:
        """Deliver decisions in slot order, buffering those that follow a gap."""
        adu_before = self.adu
        for decision in decisions:
            if decision.slot == self.adu + 1:
                self._deliver(decision)
            else:
                self._buffered_decisions.put(decision)
        self._deliver_buffered()
        self.proposer.advance(self.adu)
        if self.leader_role.role == LEADER:
            self.leader_role.on_decided(adu_before)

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

    # Heartbeats

    def make_heartbeat(self) -> HeartbeatRequest:
        """Build a heartbeat with this node's progress and leadership status."""
        leader_rnd = self.proposer.crnd if self.leader_role.role == LEADER else NO_ROUND
        return HeartbeatRequest(self.node, self.now_ms, leader_rnd, self.adu, self.first_log_slot, self.disk_lag_ms)

    def _on_heartbeat_request(self, request: HeartbeatRequest) -> None:
        self.catch_up.record_peer_progress(request.sender, request.adu, request.first)
        self.peer_lag_ms[request.sender] = request.lag_ms
        reply = HeartbeatReply(self.node, request.stamp, self.adu, self.first_log_slot, self.disk_lag_ms)
        self.outbox.send((request.sender,), reply)
        if request.leader_rnd == NO_ROUND:
            return
        if request.leader_rnd >= self.acceptor.rnd:
            self.leader_role.yield_to_round(request.leader_rnd)
            self.leader_role.follow(request.sender, request.leader_rnd)
            self._on_decided(request.leader_rnd, request.adu)
        else:
            # This node promised a higher round that never elected a leader. It can neither vote for this leader nor win
            # an election, so it would be stuck unless it makes the leader move to a higher round.
            self.outbox.send((request.sender,), Reject(self.node, self.acceptor.rnd, self.adu))

    def on_suspected(self, suspicion: Suspected) -> None:
        """Handle a suspected peer and clear the catch-up target, which that peer may have set.

        If the remaining peers have compacted the same slots, the next phase 1 sets the target again.
        """
        self.proposer.catch_up_target = NO_SLOT
        super().on_suspected(suspicion)
        if self.leader_role.monarchical is not None:
            self.leader_role.monarchical.suspect(suspicion.node)

    def on_restored(self, restored: Restored) -> None:
        """Handle a peer that is no longer suspected."""
        super().on_restored(restored)
        if self.leader_role.monarchical is not None:
            self.leader_role.monarchical.restore(restored.node)
