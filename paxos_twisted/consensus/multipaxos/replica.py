"""The Multi-Paxos engine: one node's votes, what it learns and gives out; `leading` is the part that leads.

`docs/engines.md` has the picture, `docs/protocol-rules.md` the rules that comments cite.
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
"""Accepts of a leader that are voted for before the first of them is looked at any further."""

FULL_MS = 10**9
"""How far behind a full disk is."""


class MultiPaxos(LogMember):
    """One replica of Multi-Paxos. See `paxos_twisted.consensus.engine.Engine` for the contract.

    Args:
        node: this node.
        members: all nodes, this one included.
        settings: the cluster's settings.
        rng: jitter of back-offs; nothing else is random.
        entries, lost, snapshot, applied: what the storage recovered, see `paxos_twisted.consensus.multipaxos.restore`.
    """

    name = "multipaxos"
    message_type: Any = Message
    adu: Slot = NO_SLOT
    """Every slot <= adu is decided, known, and given out to be applied; never goes down."""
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
        """Voted for, or our own, and not looked at any further yet: see `_catch_up_with_accepts`."""
        self._ahead: RunMap[Decision] = RunMap()  # decided, above a hole
        self._ahead_bytes = 0  # of votes above `adu`, at most
        self._heard = (NO_ROUND, NO_SLOT)  # (round, adu) that the leader of the highest round has told of
        if restored.decided:
            self.log_first = restored.decided[0].slot
            for run in restored.decided:
                self.runs.put(run)
                self.outbox.out.decided.append(run)
        self.learner.skip_to(self.adu + 1)

    # What others may ask

    @property
    def role(self) -> str:
        """follower, candidate or leader."""
        return self.leading.role

    @property
    def leader(self) -> NodeId:
        """The node that takes commands, as far as this one knows; NO_NODE when none does."""
        return self.leading.leader

    @property
    def takes_commands(self) -> bool:
        """Commands given to `on_propose` now are proposed, or wait for the end of phase 1."""
        return self.leading.role != FOLLOWER

    @property
    def waiting(self) -> int:
        """Commands queued or open here."""
        return self.proposer.waiting

    @property
    def round(self) -> Round:
        """The round this node leads in; else the highest one that it has promised or in which it hears a leader."""
        if self.leading.role == LEADER:
            return self.proposer.crnd
        return max(self.acceptor.rnd, self.leading.sticky.leader_rnd)

    @property
    def lead(self) -> Lead | None:
        """As in the contract. What phase 1 has bound may have been decided, and answered, by the leader before."""
        if self.leading.role != LEADER:
            return None
        slot = max(self.adu, self.proposer.bound_to)
        return Lead(self.proposer.crnd, slot, self.others, self.quorum_size - 1)

    @property
    def lack(self) -> str:
        """As in the contract."""
        if self.acceptor.silent:
            return "some of this node's votes cannot be read, and the others have not told it what was decided there"
        return self.readiness.lack

    @property
    def ahead_bytes(self) -> int:
        """Of commands that are kept here above what can be applied."""
        return sum(len(vote.vval) for vote in self.acceptor.votes.above(self.adu))

    @property
    def disk_lag_ms(self) -> int:
        """Age of the oldest unfinished write, in engine time."""
        return FULL_MS if self.disk is DiskState.FULL else self.outbox.lag_ms(self.now_ms)

    # Inputs

    def on_message(self, src: NodeId, message: Message) -> None:
        """Take a message from peer `src`; `message.sender` was checked against the connection."""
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
        """Queue commands if this node leads or is about to; else hand them back."""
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
        """The transport saw the connection to `node` change."""
        self._catch_up_with_accepts()
        super().on_link(node, state)
        self.leading.on_link(node, state)

    def on_disk(self, state: DiskState) -> None:
        """A full disk: vote for nothing, propose nothing, and lead only if nobody else could; then reads go on."""
        self._catch_up_with_accepts()
        if state is not self.disk:
            self.disk = state
            self.leading.on_disk()

    def begin_under(self, leader: NodeId) -> None:
        """The log is new, and `leader` needs no election."""
        self.leading.begin_under(leader)

    def resign(self, cause: str) -> None:
        """Give up leadership, if held, and do not seek it for two detector delays."""
        self._catch_up_with_accepts()
        self.leading.resign(cause)

    def on_snapshot(self, slot: Slot) -> None:
        """A durable snapshot covers every slot up to `slot`: forget votes and decisions that are far enough behind."""
        self._catch_up_with_accepts()
        first = self.first_to_keep(slot)
        self.runs.drop_below(first)
        self.log_first = max(self.log_first, first)
        self._truncate(first)

    def on_installed(self, slot: Slot) -> None:
        """The state of a peer after `slot` was installed here and is durable."""
        self._catch_up_with_accepts()
        if slot > self.adu:
            if self.leading.role != FOLLOWER:
                self.leading.step_down("round")  # what is open here will not be applied slot by slot: hand it back
            self.adu = slot
            self.runs.clear()
            self.log_first = slot + 1
            self.learner.skip_to(slot + 1)
            self._ahead.drop_below(slot + 1)
            self._absorb_ahead()
            self.proposer.advance(self.adu)
        self._truncate(slot + 1)

    def _truncate(self, first: Slot) -> None:
        """Forget the votes below slot `first`, and the records about them, but for what must survive."""
        self.acceptor.truncate(first)
        if first > 0:
            self.outbox.persist(Promised(self.acceptor.rnd))
            self.truncate_below(first)

    def on_tick(self, now_ms: int) -> None:
        """Time goes on."""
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
        """Drain. At once: Accepts and votes, and what they have led to."""
        if not at_once:
            self._catch_up_with_accepts()
        self.outbox.hear_self()
        out = self.outbox.take(self.now_ms)
        out.is_partial = bool(self.put_off)
        return out

    def status(self) -> dict[str, Any]:
        """Role, rounds, what is open and how the others are, for /status."""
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
        """What must hold between any two inputs."""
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
            return  # a damaged run must not be voted for: it would stop every node that applies it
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
        """Do what was put off until our own Accepts, and our votes for those of others, were on their way."""
        while self.put_off:
            accepts, self.put_off = self.put_off, []
            for accept in accepts:
                if accept.sender == self.node:
                    self._on_accept(accept)
                self._learn_of(accept)

    # Decisions

    def _learn_of(self, accept: Accept) -> None:
        """Remember what is proposed, and hear what the Accept says of earlier slots."""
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
        if accept.rnd == rnd and accept.slot <= adu and stop > self.adu + 1:  # told before the Accept came
            self._on_decided(rnd, adu)

    def _on_decided(self, rnd: Round, adu: Slot) -> None:
        """The leader of `rnd` tells how far everything is decided."""
        if self.disk is DiskState.FULL:
            return
        self._heard = max(self._heard, (rnd, adu))
        if adu > self.adu:
            decisions = self.learner.handle_leader(rnd, adu)
            if decisions is not None:
                self._decided(decisions)

    def _on_learn(self, learn: Learn) -> None:
        self.leading.defer_to(learn.rnd)  # a vote in a higher round than ours: somebody else has been elected
        spares = self.leading.spares
        if learn.slot == spares.asked and learn.sender != self.node:
            spares.on_vote(learn.sender)
        stop = learn.slot + learn.count
        # The start counts, not the end: a run that begins at adu + 1 must be heard however long it is.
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
                self.leading.step_down("round")  # now, while its clients can still be told that the outcome is unknown
            self._decided(decisions)
        self.ask_for_more()

    def _decided(self, decisions: Iterable[Decision]) -> None:
        """Give decided runs out in slot order; keep those above a hole."""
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
        # The log must hold the decided value. Our vote is it if it was cast in the round that decided, or later.
        if decision.rnd == NO_ROUND or not self.acceptor.voted_since(slot, count, decision.rnd):
            self.outbox.persist(Chosen(slot, count, decision.value))
        self.adu = slot + count - 1
        if self.acceptor.silent:
            self.acceptor.forget_loss(slot, slot + count)
            if not self.acceptor.silent:
                self.outbox.out.events.append(Healed(self.adu))

    # How the others are

    def heartbeat(self) -> HeartbeatRequest:
        """Are you there? This is how far I am."""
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
            # 1. We promised ourselves a higher round, and our phase 1 failed. 2. The others follow this leader and
            # would not follow us. 3. We can vote in no round of its. Without this word nothing would ever change.
            self.outbox.send((request.sender,), Reject(self.node, self.acceptor.rnd, self.adu))

    def on_suspected(self, suspicion: Suspected) -> None:
        """Whoever has truncated what we lack may be gone, and the others know enough; if not, phase 1 will say so."""
        self.proposer.must_reach = NO_SLOT
        super().on_suspected(suspicion)
        if self.leading.monarch is not None:
            self.leading.monarch.suspect(suspicion.node)

    def on_restored(self, restored: Restored) -> None:
        """A suspected node is heard again."""
        super().on_restored(restored)
        if self.leading.monarch is not None:
            self.leading.monarch.restore(restored.node)
