"""The Multi-Paxos engine, which combines the acceptor, learner, proposer and leader role.

The rules cited in comments are listed in `docs/protocol-rules.md`.
"""

from collections.abc import Iterable, Sequence
from random import Random
from typing import Any, assert_never

from paxos_twisted.common.limits import ALPHA_MAX, ROUND_STRIDE
from paxos_twisted.common.types import NO_ROUND, NO_SLOT, NodeId, Round, Slot
from paxos_twisted.consensus.base_replica import LogMember
from paxos_twisted.consensus.catch_up import CatchUpReply, CatchUpRequest
from paxos_twisted.consensus.engine import Batch, DecidedRun, DiskState, LinkState, Output
from paxos_twisted.consensus.events import Healed, Restored, Suspected
from paxos_twisted.consensus.multipaxos.leader import FOLLOWER, LEADER, Leading
from paxos_twisted.consensus.multipaxos.learner import Learner
from paxos_twisted.consensus.multipaxos.messages import (
    Accept,
    AskFollow,
    Decided,
    Decision,
    HeartbeatReply,
    HeartbeatRequest,
    Learn,
    Message,
    Prepare,
    Promise,
    Reject,
    Resign,
    WouldFollow,
)
from paxos_twisted.consensus.multipaxos.proposer import Proposer
from paxos_twisted.consensus.multipaxos.restore import restore
from paxos_twisted.consensus.outbox import Outbox
from paxos_twisted.consensus.read_index import Lead
from paxos_twisted.consensus.records import Chosen, Header, LogRecord, Promised, Voted
from paxos_twisted.consensus.runs import RunMap
from paxos_twisted.consensus.settings import Settings
from paxos_twisted.protocol.command import is_run

ACCEPTS_PUT_OFF_MAX = 4
"""Maximum number of Accepts that a follower has voted for but not yet passed to its learner."""

FULL_MS = 10**9
"""The lag reported for a full disk, which is effectively infinite."""


class MultiPaxos(LogMember):
    """A Multi-Paxos replica, which implements `Engine`.

    Args:
        node: This node's ID.
        members: The IDs of all members, including this node.
        settings: The cluster's engine settings.
        rng: The engine's only source of randomness.
        entries: The readable log records, in order.
        lost: The headers of corrupt records.
        snapshot: The slot of the durable snapshot, or `NO_SLOT`.
        applied: The same as `snapshot`, or `NO_SLOT` if the snapshot is unreadable.
    """

    name = "multipaxos"
    message_type: Any = Message
    adu: Slot = NO_SLOT
    """The last slot of the decided prefix that has been delivered to the driver. It never decreases."""
    log_first: Slot = 0
    runs: RunMap[DecidedRun]

    def __init__(
        self,
        node: NodeId,
        members: Sequence[NodeId],
        settings: Settings,
        rng: Random,
        entries: Sequence[LogRecord] = (),
        lost: Sequence[Header] = (),
        snapshot: Slot = NO_SLOT,
        applied: Slot = NO_SLOT,
    ) -> None:
        super().__init__(node, members, settings, Outbox())
        restored = restore(node, entries, lost, snapshot, applied)
        self.adu = self.marked = restored.adu
        self.acceptor = restored.acceptor
        self.learner = Learner(node, len(self.members))
        alpha = min(settings.alpha, ALPHA_MAX)
        self.proposer = Proposer(
            node, len(self.members), restored.adu, stride=ROUND_STRIDE, alpha=alpha, limits=self.limits
        )
        self.leading = Leading(self, rng)
        self.runs = RunMap()
        self.log_first = applied + 1
        self.put_off: list[Accept] = []
        """Accepts whose remaining processing waits until the latency-critical output has been taken."""
        self._ahead: RunMap[Decision] = RunMap()  # Decided slots after a gap.
        self._ahead_bytes = 0  # A cheap upper bound on `unapplied_bytes`.
        self._heard = (NO_ROUND, NO_SLOT)  # The highest (round, adu) reported by a leader.
        if restored.decided:
            self.log_first = restored.decided[0].slot
            for run in restored.decided:
                self.runs.put(run)
                self.outbox.out.decided.append(run)
        self.learner.skip_to(self.adu + 1)

    # Properties

    @property
    def role(self) -> str:
        """One of "follower", "candidate" or "leader"."""
        return self.leading.role

    @property
    def leader(self) -> NodeId:
        """The current leader, or `NO_NODE` if none is known."""
        return self.leading.leader

    @property
    def takes_commands(self) -> bool:
        """Whether this node accepts proposals. A candidate queues them until phase 1 completes."""
        return self.leading.role != FOLLOWER

    @property
    def waiting(self) -> int:
        """The number of client commands that are queued or in flight."""
        return self.proposer.waiting

    @property
    def round(self) -> Round:
        """The round that this node leads, or else the highest round that it has promised or followed."""
        if self.leading.role == LEADER:
            return self.proposer.crnd
        return max(self.acceptor.rnd, self.leading.sticky.leader_rnd)

    @property
    def lead(self) -> Lead | None:
        """The leader's ReadIndex claim. It includes bound slots, which a previous leader may have acknowledged."""
        if self.leading.role != LEADER:
            return None
        slot = max(self.adu, self.proposer.bound_to)
        return Lead(self.proposer.crnd, slot, self.others, self.quorum_size - 1)

    @property
    def lack(self) -> str:
        """The reason this node has not caught up, or "" if it has."""
        if self.acceptor.silent:
            return "some of this node's votes cannot be read, and the others have not told it what was decided there"
        return self.readiness.lack

    @property
    def ahead_bytes(self) -> int:
        """The total size of the votes for slots after `adu`."""
        return sum(len(vote.vval) for vote in self.acceptor.votes.above(self.adu))

    @property
    def disk_lag_ms(self) -> int:
        """Age of the oldest pending write, or `FULL_DISK_LAG_MS` if the disk is full."""
        return FULL_MS if self.disk is DiskState.FULL else self.outbox.lag_ms(self.now_ms)

    # Inputs

    def on_message(self, src: NodeId, message: Message) -> None:
        """Dispatch a message from peer `src`. The transport has already verified `message.sender`."""
        if type(message) is Accept and self.leading.role == FOLLOWER:
            self._on_accept(message)
            return
        self._catch_up_with_accepts()
        match message:
            case Accept():
                self._on_accept(message)
            case Learn():
                self._on_learn(message)
            case Decided():
                self.leading.defer_to(message.rnd)
                self._on_decided(message.rnd, message.adu)
            case HeartbeatRequest():
                self._on_heartbeat_request(message)
            case HeartbeatReply():
                self.catch_up.note(message.sender, message.adu, message.first)
                self.peer_lag_ms[message.sender] = message.lag_ms
                self.on_sign_of_life(message.sender)
            case Prepare():
                self.leading.on_prepare(message)
            case Promise():
                self.leading.on_promise(message)
            case Reject():
                self.leading.on_reject(message)
            case AskFollow():
                self.leading.on_ask_follow(message)
            case WouldFollow():
                self.leading.on_would_follow(message)
            case CatchUpRequest():
                self.on_catch_up_request(message)
            case CatchUpReply():
                self._on_catch_up_reply(message)
            case Resign():
                self.leading.on_resign(message)
            case _:
                assert_never(message)

    def on_propose(self, batch: Batch) -> None:
        """Queue a batch if this node is a leader or candidate with capacity, and reject it otherwise."""
        if (
            self.leading.role != FOLLOWER
            and self.disk is not DiskState.FULL
            and self.proposer.waiting + batch.count <= self.limits.proposals
        ):
            self.proposer.propose(batch)
            self.leading.pump()
        else:
            self.refuse(batch)

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Handle a change in the connection to `node`."""
        self._catch_up_with_accepts()
        super().on_link(node, state)
        self.leading.on_link(node, state)

    def on_disk(self, state: DiskState) -> None:
        """Update the disk state.

        A node with a full disk neither votes nor proposes. It remains the leader, to serve reads, only if its peers
        cannot replace it.
        """
        self._catch_up_with_accepts()
        if state is not self.disk:
            self.disk = state
            self.leading.on_disk()

    def begin_under(self, leader: NodeId) -> None:
        """Designate the first leader of a new log, which needs no election."""
        self.leading.begin_under(leader)

    def resign(self, cause: str) -> None:
        """Step down and do not campaign for two failure detector timeouts."""
        self._catch_up_with_accepts()
        self.leading.resign(cause)

    def on_snapshot(self, slot: Slot) -> None:
        """Compact the votes and decisions that the durable snapshot at `slot` covers, except for a short tail."""
        self._catch_up_with_accepts()
        first = self.first_to_keep(slot)
        self.runs.drop_below(first)
        self.log_first = max(self.log_first, first)
        self._truncate(first)

    def on_installed(self, slot: Slot) -> None:
        """Resume from a peer's durable snapshot at `slot`."""
        self._catch_up_with_accepts()
        if slot > self.adu:
            if self.leading.role != FOLLOWER:
                # Return the in-flight commands, whose slots will not be applied individually.
                self.leading.step_down("round")
            self.adu = slot
            self.runs.clear()
            self.log_first = slot + 1
            self.learner.skip_to(slot + 1)
            self._ahead.drop_below(slot + 1)
            self._absorb_ahead()
            self.proposer.advance(self.adu)
        self._truncate(slot + 1)

    def _truncate(self, first: Slot) -> None:
        """Compact the votes and records below `first`, preserving the promised round."""
        self.acceptor.truncate(first)
        if first > 0:
            self.outbox.persist(Promised(self.acceptor.rnd))
            self.truncate_below(first)

    def on_tick(self, now_ms: int) -> None:
        """Advance the clock and run the heartbeat, election and catch-up timers."""
        self._catch_up_with_accepts()
        if not self.has_started:
            self.leading.start()
        self.pass_time(now_ms)
        is_beat = self.is_beat()
        if (
            self.leading.spares.is_due(self.adu) or is_beat
        ):  # heartbeats would tell them that there is more than they have
            self.leading.tell_spares()
        if is_beat:
            self.outbox.send(self.others, self.heartbeat())
        self.leading.on_tick()
        self.ask_if_behind()
        self._ahead_bytes = self.ahead_bytes
        self.look_where_others_are(self.failure_detector.connected(), self.quorum_size - 1)
        self.mark_if_idle()

    def take_output(self, *, at_once: bool = False) -> Output:
        """Return and clear the pending output. With `urgent_only`, leave deferred Accepts for the next call."""
        if not at_once:
            self._catch_up_with_accepts()
        self.outbox.hear_self()
        out = self.outbox.take(self.now_ms)
        out.is_partial = bool(self.put_off)
        return out

    def status(self) -> dict[str, Any]:
        """Return the engine's `/status` fields."""
        return {
            "role": self.role,
            "round": self.round,
            "promised_round": self.acceptor.rnd,
            **super().status(),
            "log": {
                "first_slot": self.log_first,
                "buffered_slots": sum(run.count for run in self._ahead),
                "open_runs": len(self.proposer.open),
            },
            "silent_slots": [[start, stop] for start, stop in self.acceptor.silent],
        }

    def check_invariants(self) -> None:
        """Assert the invariants that hold between inputs."""
        assert self.proposer.adu == self.adu
        assert self.log_first <= self.adu + 1
        assert self.runs.covers(self.log_first, self.adu + 1)
        assert not self._ahead or self._ahead.first > self.adu + 1
        assert self.learner.decided.missing(0, self.adu + 1) == []
        assert not self.learner.tallies or self.learner.tallies.first > self.adu
        assert self.acceptor.first <= max(self.adu, self.acceptor.first - 1) + 1
        self.leading.check_invariants()

    # Votes

    def _on_accept(self, accept: Accept) -> None:
        stop = accept.slot + accept.count
        if (
            self.disk is DiskState.FULL
            or stop > self.adu + 2 * ALPHA_MAX
            or self._ahead_bytes > self.limits.ahead_bytes
        ):
            return
        acceptor, outbox, is_own = self.acceptor, self.outbox, accept.sender == self.node
        if not is_own and accept.rnd >= acceptor.rnd and not is_run(accept.values, accept.count):
            return  # Never vote for a malformed run, which would crash every node that applied it.
        learn = acceptor.handle_accept(accept)
        if learn is None and accept.rnd < acceptor.rnd:
            outbox.send((accept.sender,), Reject(self.node, acceptor.rnd, self.adu))
            return
        if not is_own:
            self.leading.defer_to(accept.rnd)
            self.leading.follow(accept.sender, accept.rnd)
        if learn is not None:
            if acceptor.fresh:
                for vote in acceptor.fresh:
                    self._ahead_bytes += len(vote.vval)
                    outbox.persist(Voted(vote.vrnd, vote.slot, vote.count, vote.vval, self.adu))
                self.marked = self.adu
                acceptor.fresh.clear()
                if self._ahead_bytes > self.limits.ahead_bytes:
                    self._ahead_bytes = self.ahead_bytes
            if is_own:
                outbox.when_durable(self._on_learn, learn)
            else:
                outbox.send_after((accept.sender,), Learn(self.node, learn.slot, learn.rnd, None, learn.count))
        if not is_own:
            self.put_off.append(accept)
            if len(self.put_off) > ACCEPTS_PUT_OFF_MAX:
                self._catch_up_with_accepts()

    def _catch_up_with_accepts(self) -> None:
        """Cast the deferred local votes and pass the deferred Accepts to the learner."""
        while self.put_off:
            accepts, self.put_off = self.put_off, []
            for accept in accepts:
                if accept.sender == self.node:
                    self._on_accept(accept)
                self._learn_of(accept)

    # Decisions

    def _learn_of(self, accept: Accept) -> None:
        """Give the learner an Accept's values and its piggybacked `adu`."""
        stop = accept.slot + accept.count
        if self.disk is DiskState.FULL:
            return
        if accept.sender != self.node and accept.adu > self.adu:
            self._on_decided(accept.rnd, accept.adu)
        if stop > self.adu + 1:
            decisions = self.learner.handle_accept(accept)
            if decisions is not None:
                self._decided(decisions)
        rnd, adu = self._heard
        # The decision arrived before the Accept.
        if accept.rnd == rnd and accept.slot <= adu and stop > self.adu + 1:
            self._on_decided(rnd, adu)

    def _on_decided(self, rnd: Round, adu: Slot) -> None:
        """Handle a report from the leader of `rnd` that all slots up to `adu` are decided."""
        if self.disk is DiskState.FULL:
            return
        self._heard = max(self._heard, (rnd, adu))
        if adu > self.adu:
            decisions = self.learner.handle_leader(rnd, adu)
            if decisions is not None:
                self._decided(decisions)

    def _on_learn(self, learn: Learn) -> None:
        self.leading.defer_to(learn.rnd)  # A vote in a higher round implies another leader.
        spares = self.leading.spares
        if learn.slot == spares.asked and learn.sender != self.node:
            spares.on_vote(learn.sender)
        stop = learn.slot + learn.count
        # Limit the start of the run, not its end. A run at adu + 1 must be handled regardless of its length.
        if learn.slot > self.adu + self.limits.decisions_buffered or stop <= self.adu + 1:
            return
        if self.disk is DiskState.FULL and learn.sender != self.node:
            return
        decisions = self.learner.handle_learn(learn)
        if decisions is not None:
            self._decided(decisions)

    def _on_catch_up_reply(self, reply: CatchUpReply) -> None:
        self.catch_up.note(reply.sender, reply.adu)
        if self.disk is DiskState.FULL or not reply.count or reply.slot > self.adu + 1:
            return
        if not is_run(reply.values, reply.count):
            return
        decisions = self.learner.handle_decided(reply.slot, reply.count, reply.values)
        if decisions is not None:
            if self.leading.role == LEADER and self.proposer.is_contradicted(decisions):
                # Step down first, so that clients learn that their outcome is unknown.
                self.leading.step_down("round")
            self._decided(decisions)
        self.ask_for_more()

    def _decided(self, decisions: Iterable[Decision]) -> None:
        """Deliver decisions in slot order, buffering those that follow a gap."""
        adu_before = self.adu
        for decision in decisions:
            if decision.slot == self.adu + 1:
                self._apply(decision)
            else:
                self._ahead.put(decision)
        self._absorb_ahead()
        self.proposer.advance(self.adu)
        if self.leading.role == LEADER:
            self.leading.on_decided(adu_before)

    def _absorb_ahead(self) -> None:
        while self._ahead and self._ahead.first == self.adu + 1:
            decision = self._ahead.get(self.adu + 1)
            assert decision is not None
            self._ahead.pop(decision)
            self._apply(decision)

    def _apply(self, decision: Decision) -> None:
        slot, count = decision.slot, decision.count
        run = DecidedRun(slot, count, decision.value)
        self.runs.put(run)
        self.outbox.out.decided.append(run)
        # The log must contain the decided value. A local vote from the deciding round or later already does.
        if decision.rnd == NO_ROUND or not self.acceptor.voted_since(slot, count, decision.rnd):
            self.outbox.persist(Chosen(slot, count, decision.value))
        self.adu = slot + count - 1
        if self.acceptor.silent:
            self.acceptor.forget_loss(slot, slot + count)
            if not self.acceptor.silent:
                self.outbox.out.events.append(Healed(self.adu))

    # Heartbeats

    def heartbeat(self) -> HeartbeatRequest:
        """Build a heartbeat with this node's progress and leadership status."""
        leading = self.proposer.crnd if self.leading.role == LEADER else NO_ROUND
        return HeartbeatRequest(self.node, self.now_ms, leading, self.adu, self.log_first, self.disk_lag_ms)

    def _on_heartbeat_request(self, request: HeartbeatRequest) -> None:
        self.catch_up.note(request.sender, request.adu, request.first)
        self.peer_lag_ms[request.sender] = request.lag_ms
        reply = HeartbeatReply(self.node, request.stamp, self.adu, self.log_first, self.disk_lag_ms)
        self.outbox.send((request.sender,), reply)
        if request.leading == NO_ROUND:
            return
        if request.leading >= self.acceptor.rnd:
            self.leading.defer_to(request.leading)
            self.leading.follow(request.sender, request.leading)
            self._on_decided(request.leading, request.adu)
        else:
            # This node promised a higher round that never elected a leader. It can neither vote for this leader nor win
            # an election, so it would be stuck unless it makes the leader move to a higher round.
            self.outbox.send((request.sender,), Reject(self.node, self.acceptor.rnd, self.adu))

    def on_suspected(self, suspicion: Suspected) -> None:
        """Handle a suspected peer and clear the catch-up target, which that peer may have set.

        If the remaining peers have compacted the same slots, the next phase 1 sets the target again.
        """
        self.proposer.must_reach = NO_SLOT
        super().on_suspected(suspicion)
        if self.leading.monarch is not None:
            self.leading.monarch.suspect(suspicion.node)

    def on_restored(self, restored: Restored) -> None:
        """Handle a peer that is no longer suspected."""
        super().on_restored(restored)
        if self.leading.monarch is not None:
            self.leading.monarch.restore(restored.node)
