"""Mutants that each break one rule of Multi-Paxos or of the replicated state machine."""

from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from paxos_twisted.apps.bank.state_machine import BankResult
from paxos_twisted.common.limits import ROUND_STRIDE
from paxos_twisted.common.types import NO_ROUND, NodeId, Slot
from paxos_twisted.consensus.base.outbox import Outbox
from paxos_twisted.consensus.base.readiness import ReadinessTracker
from paxos_twisted.consensus.engine import ReturnedBatch
from paxos_twisted.consensus.events import StepDownCause
from paxos_twisted.consensus.multipaxos import replica
from paxos_twisted.consensus.multipaxos.acceptor import Acceptor
from paxos_twisted.consensus.multipaxos.learner import Learner, Tally
from paxos_twisted.consensus.multipaxos.messages import Accept, CatchUpReply, Learn, Prepare, Promise, Vote
from paxos_twisted.consensus.multipaxos.proposer import Proposer
from paxos_twisted.consensus.multipaxos.replica import MultiPaxos
from paxos_twisted.consensus.multipaxos.replicator import Replicator
from paxos_twisted.consensus.multipaxos.restore import restore
from paxos_twisted.consensus.records import PromiseRecord, VoteRecord
from paxos_twisted.consensus.voters import VoterTracker
from paxos_twisted.protocol.client import OpReply
from paxos_twisted.protocol.command import NOOP, Command, split_run, wrap_in_array
from paxos_twisted.replica.catch_up.catch_up_throttle import CatchUpThrottle
from paxos_twisted.replica.clocks import cluster_clock
from paxos_twisted.replica.clocks.cluster_clock import ClusterClock
from paxos_twisted.replica.requests.request_handler import RequestHandler
from paxos_twisted.replica.requests.retries import RetryFilter
from paxos_twisted.replica.status import ReplicaStatus
from paxos_twisted.statemachine import replicated_state
from paxos_twisted.statemachine.clients.sessions import SessionManager
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted_lab.simulator.mutation import mutant

# Durability before acknowledgment


def _send_early(patch: Any, message_type: type) -> None:
    send_after = Outbox.send_after

    def mutated(self: Outbox, receivers: tuple[NodeId, ...], message: Any) -> None:
        if isinstance(message, message_type):
            self.send_now(receivers, message)
        else:
            send_after(self, receivers, message)

    patch(Outbox, "send_after", mutated)


@mutant("learn-before-durable", "A Learn is sent only after the vote is durable.", caught_by={"promise-integrity"})
def _learn_before_durable(patch: Any) -> None:
    """Send a vote before it is durable."""
    _send_early(patch, Learn)


@mutant(
    "promise-before-durable",
    "A Promise is sent only after the promised round is durable.",
    caught_by={"promise-integrity"},
)
def _promise_before_durable(patch: Any) -> None:
    """Send a promise before it is durable."""
    _send_early(patch, Promise)


@mutant(
    "prepare-before-durable",
    "A Prepare is sent only after the proposer has persisted its round.",
    caught_by={"promise-integrity"},
)
def _prepare_before_durable(patch: Any) -> None:
    """Request promises before the round is durable."""
    _send_early(patch, Prepare)


@mutant("own-vote-before-durable", "A node's own vote counts only when it is durable.", caught_by={"agreement"})
def _own_vote_before_durable(patch: Any) -> None:
    """Count a node's own vote before it is durable."""
    when_durable = Outbox.when_durable

    def mutated(self: Outbox, callback: Any, message: Any) -> None:
        when_durable(self, callback, message)  # Sending the vote early is the next mutant.
        if type(message) is Learn:
            callback.__self__._on_learn(message)

    patch(Outbox, "when_durable", mutated)


@mutant(
    "leader-vote-shared-before-durable",
    "The leader sends its vote to a follower only when it is durable.",
    scenario="leader-vote-lost",
    caught_by={"agreement", "promise-integrity"},
)
def _leader_vote_shared_before_durable(patch: Any) -> None:
    """Send the leader's vote together with the Accept."""
    replicate = Replicator.replicate

    def mutated(self: Replicator, accepts: list[Accept]) -> None:
        replicate(self, accepts)
        self.own_votes = range(accepts[0].slot, accepts[-1].slot + accepts[-1].count)
        self._share_votes()

    patch(Replicator, "replicate", mutated)


@mutant(
    "leader-shares-skipped-vote",
    "The leader reports only consecutive slots for which it has voted.",
    scenario="leader-skips-a-vote",
    caught_by={"promise-integrity"},
)
def _leader_shares_skipped_vote(patch: Any) -> None:
    """Assume that a vote implies votes for all earlier slots."""
    share_votes = Replicator._share_votes

    def mutated(self: Replicator) -> None:
        self.own_votes = range(self.own_votes.stop)
        share_votes(self)

    patch(Replicator, "_share_votes", mutated)


@mutant(
    "follower-vote-before-durable",
    "A follower counts its own vote with the leader's only when it is durable.",
    scenario="follower-vote-lost",
    caught_by={"agreement"},
)
def _follower_vote_before_durable(patch: Any) -> None:
    """Count a follower's own vote as soon as it is cast."""
    on_accept = MultiPaxos._on_accept

    def mutated(self: MultiPaxos, accept: Accept) -> None:
        on_accept(self, accept)
        if self.acceptor.has_voted_since(accept.slot, accept.count, accept.rnd):
            self._on_learn(Learn(self.node, accept.slot, accept.rnd, None, accept.count))

    patch(MultiPaxos, "_on_accept", mutated)


# Restart


@mutant(
    "round-reused",
    "After a restart a proposer starts above every round it may have used.",
    stress="crashes",
    caught_by={"uniqueness"},
)
def _round_reused(patch: Any) -> None:
    """Let a restarted node reuse its previous round."""
    increase = Proposer.increase_crnd
    prepare = Acceptor.handle_prepare

    def mutated_increase(self: Proposer, above: int = NO_ROUND) -> None:
        is_first = self.crnd == self.node  # The first round of this boot.
        increase(self, above)
        if is_first and above % ROUND_STRIDE == self.node:
            self.crnd = above

    def mutated_prepare(self: Acceptor, message: Prepare) -> Promise | None:
        if message.crnd == self.rnd:
            self.rnd -= 1
        return prepare(self, message)

    patch(Proposer, "increase_crnd", mutated_increase)
    patch(Acceptor, "handle_prepare", mutated_prepare)


@mutant(
    "restart-loses-promise",
    "A restart restores the promised round.",
    stress="crashes",
    caught_by={"promise-integrity", "uniqueness"},
)
def _restart_loses_promise(patch: Any) -> None:
    """Discard a node's promises when it restarts."""

    def mutated(node: NodeId, entries: Sequence[Any], *rest: Any) -> Any:
        return restore(node, [entry for entry in entries if not isinstance(entry, PromiseRecord)], *rest)

    patch(replica, "restore", mutated)


@mutant(
    "restart-loses-votes",
    "A restart restores the acceptor's votes.",
    stress="crashes",
    caught_by={"agreement", "promise-integrity"},
)
def _restart_loses_votes(patch: Any) -> None:
    """Discard a node's votes when it restarts."""

    def mutated(node: NodeId, entries: Sequence[Any], *rest: Any) -> Any:
        without_votes = [PromiseRecord(entry.rnd) if isinstance(entry, VoteRecord) else entry for entry in entries]
        return restore(node, without_votes, *rest)

    patch(replica, "restore", mutated)


@mutant(
    "corrupt-vote-ignored",
    "An acceptor abstains on slots whose votes are corrupt.",
    200,
    "corruption",
    caught_by={"agreement", "promise-integrity", "uniqueness"},
)
def _corrupt_vote_ignored(patch: Any) -> None:
    """Skip corrupt log records as if they had never been written."""

    def mutated(node: NodeId, entries: Any, lost: Any, *rest: Any) -> Any:
        return restore(node, entries, [], *rest)

    patch(replica, "restore", mutated)


# Acceptor


@mutant(
    "accept-does-not-raise-round",
    "An Accept raises the promised round as a Prepare does.",
    caught_by={"promise-integrity"},
)
def _accept_does_not_raise_round(patch: Any) -> None:
    """Vote in a round without also promising that round."""
    handle = Acceptor.handle_accept

    def mutated(self: Acceptor, accept: Accept) -> Learn | None:
        previous_rnd = self.rnd
        learn = handle(self, accept)
        self.rnd = previous_rnd
        return learn

    patch(Acceptor, "handle_accept", mutated)


@mutant(
    "accept-below-promise",
    "An acceptor never votes below the round that it has promised.",
    stress="partial broadcast",
    caught_by={"promise-integrity"},
)
def _accept_below_promise(patch: Any) -> None:
    """Vote in a round lower than the promised one."""
    on_accept = MultiPaxos._on_accept

    def mutated(self: MultiPaxos, accept: Accept) -> None:
        if accept.rnd < self.acceptor.rnd and self.role != "leader":
            self.acceptor.rnd = accept.rnd
        on_accept(self, accept)

    patch(MultiPaxos, "_on_accept", mutated)


@mutant(
    "promise-below-promise",
    "An acceptor promises only rounds higher than the one it has promised.",
    caught_by={"promise-integrity"},
)
def _promise_below_promise(patch: Any) -> None:
    """Promise a round lower than the one already promised."""
    on_prepare = MultiPaxos._on_prepare

    def mutated(self: MultiPaxos, prepare: Prepare) -> None:
        acceptor = self.acceptor
        if prepare.crnd <= acceptor.rnd and self.role == "follower":
            acceptor.rnd = prepare.crnd - 1
        on_prepare(self, prepare)

    patch(MultiPaxos, "_on_prepare", mutated)


@mutant("promise-omits-decided", "A promise includes the votes for decided slots.", caught_by={"promise-integrity"})
def _promise_omits_decided(patch: Any) -> None:
    """Omit the votes for decided slots from promises."""
    on_prepare = MultiPaxos._on_prepare

    def mutated(self: MultiPaxos, prepare: Prepare) -> None:
        on_prepare(self, msgspec.structs.replace(prepare, slot=max(prepare.slot, self.adu + 1)))

    patch(MultiPaxos, "_on_prepare", mutated)


@mutant(
    "truncated-looks-empty",
    "A promise reports the acceptor's first uncompacted slot.",
    scenario="truncated-after-pre-vote",
    consequence="The candidate mistakes a compacted slot for an empty one and may propose a different command for it.",
    caught_by={"promise-integrity"},
)
def _truncated_looks_empty(patch: Any) -> None:
    """Send promises that do not mention compacted votes."""
    send_after = Outbox.send_after

    def mutated(self: Outbox, receivers: tuple[NodeId, ...], message: Any) -> None:
        if isinstance(message, Promise):
            message = msgspec.structs.replace(message, first=0)
        send_after(self, receivers, message)

    patch(Outbox, "send_after", mutated)
    patch(MultiPaxos, "_is_far_behind", lambda self, slot: False)


# Proposer


def _patch_vote_selection(patch: Any, is_preferred: Callable[[int, int], bool]) -> None:
    """Make phase 1 replace a slot's vote whenever `is_preferred(new_round, old_round)` is true."""

    def mutated(self: Proposer, highest_votes: Any, vote: Vote) -> None:
        for slot, value in enumerate(split_run(vote.vval, vote.count), vote.slot):
            existing = highest_votes.find(slot)
            if slot > self.adu and (existing is None or is_preferred(vote.vrnd, existing.vrnd)):
                highest_votes.put(Vote(slot, vote.vrnd, value))

    patch(Proposer, "_merge_vote", mutated)


@mutant(
    "any-vrnd",
    "Phase 1 adopts the vote with the highest round, not an arbitrary one.",
    200,
    "partial broadcast",
    caught_by={"agreement"},
)
def _any_vrnd(patch: Any) -> None:
    """Make a new leader adopt the last vote that it receives for each slot."""
    _patch_vote_selection(patch, lambda new, old: True)


@mutant(
    "lowest-vrnd",
    "Phase 1 adopts the vote with the highest round, not the lowest.",
    80,
    "partial broadcast",
    caught_by={"agreement"},
)
def _lowest_vrnd(patch: Any) -> None:
    """Make a new leader adopt the vote with the lowest round for each slot."""
    _patch_vote_selection(patch, lambda new, old: new < old)


@mutant(
    "promise-of-any-round",
    "Only promises for the current round count.",
    400,
    "late promises",
    caught_by={"agreement", "liveness"},
)
def _promise_of_any_round(patch: Any) -> None:
    """Count delayed promises for earlier rounds."""
    handle = Proposer.handle_promise

    def mutated(self: Proposer, promise: Promise) -> list[Accept] | None:
        return handle(self, msgspec.structs.replace(promise, rnd=self.crnd))

    patch(Proposer, "handle_promise", mutated)


@mutant("phase1-minority", "Phase 1 needs a majority.", stress="partial broadcast", caught_by={"agreement"})
def _phase1_minority(patch: Any) -> None:
    """Complete phase 1 with one promise less than a quorum."""
    init = Proposer.__init__

    def mutated(self: Proposer, *args: Any, **kwargs: Any) -> None:
        init(self, *args, **kwargs)
        self.quorum_size -= 1

    def step_down_to_catch_up(self: MultiPaxos) -> bool:
        self._step_down(StepDownCause.ROUND)
        return True

    patch(Proposer, "__init__", mutated)
    # A leader that has missed decided slots and gets no new command would otherwise just lag forever. That would end
    # the search with a liveness failure before a run shows the real harm.
    patch(MultiPaxos, "_prepare_to_catch_up", lambda self: self.role != "leader" or step_down_to_catch_up(self))


@mutant("phase1-binds-nothing", "A new leader re-proposes the values that phase 1 finds.", caught_by={"agreement"})
def _phase1_binds_nothing(patch: Any) -> None:
    """Make a new leader ignore all earlier votes, including its own."""
    patch(Proposer, "_bind_values", lambda self: [])


@mutant(
    "no-noops",
    "Gaps below the highest bound slot are filled with no-ops.",
    5,
    scenario="pipelined-gap",
    consequence="The gap is never filled, so no later slot can be applied and clients wait forever.",
    caught_by={"liveness"},
)
def _no_noops(patch: Any) -> None:
    """Make a new leader skip empty slots instead of filling them with no-ops."""
    bind = Proposer._bind_values
    patch(
        Proposer, "_bind_values", lambda self: [accept for accept in bind(self) if accept.values != NOOP * accept.count]
    )


@mutant(
    "new-commands-too-low",
    "New commands use slots after those bound by phase 1.",
    caught_by={"agreement", "uniqueness"},
)
def _new_commands_too_low(patch: Any) -> None:
    """Make a new leader assign new commands to slots that already have votes."""
    handle = Proposer.handle_promise

    def mutated(self: Proposer, promise: Promise) -> list[Accept] | None:
        accepts = handle(self, promise)
        if accepts is not None:
            self._next_slot = self.adu + 1
        return accepts

    patch(RetryFilter, "is_recovering", False)  # The driver would otherwise hide the bug from client commands.
    patch(Proposer, "handle_promise", mutated)


@mutant(
    "bound-bytes-uncounted",
    "Slots bound by phase 1 count toward the window, so that all undecided votes fit in one promise.",
    stress="frames",
    consequence="The undecided votes no longer fit in one message, so the cluster cannot make progress.",
    caught_by={"bounded-memory", "liveness"},
)
def _bound_bytes_uncounted(patch: Any) -> None:
    """Let each new leader add a full window to the undecided votes that a promise must list."""
    take_commands = Proposer._take_commands

    def mutated(self: Proposer, accepts: list[Accept]) -> None:
        commands: list[Accept] = []
        take_commands(self, commands)
        accepts += commands

    patch(RetryFilter, "is_recovering", False)  # The driver would otherwise hide the bug from client commands.
    patch(Proposer, "_take_commands", mutated)


# Learner


@mutant("learner-minority", "A decision needs the votes of a majority.", caught_by={"agreement"})
def _learner_minority(patch: Any) -> None:
    """Decide a slot with one vote less than a quorum."""
    init = Learner.__init__

    def mutated(self: Learner, node: NodeId, nodes: int) -> None:
        init(self, node, nodes)
        self.quorum_size -= 1

    patch(Learner, "__init__", mutated)


@mutant(
    "learner-mixes-rounds",
    "Votes from different rounds never form a quorum together.",
    5,
    scenario="mixed-round-learns",
    caught_by={"agreement"},
)
def _learner_mixes_rounds(patch: Any) -> None:
    """Count votes from different rounds together."""

    def mutated(self: Learner, slot: int, count: int, rnd: int, values: bytes | None, sender: NodeId | None) -> Any:
        tally = self.tallies.find(slot)
        return merge(self, slot, count, rnd if tally is None or tally.values is None else tally.rnd, None, sender)

    merge = Learner._merge
    handle_accept = Learner.handle_accept

    def mutated_merge(
        self: Learner, slot: int, count: int, rnd: int, values: bytes | None, sender: NodeId | None
    ) -> Any:
        if sender is None:
            return merge(self, slot, count, rnd, values, sender)
        return mutated(self, slot, count, rnd, values, sender)

    patch(Learner, "_merge", mutated_merge)
    patch(Learner, "handle_accept", handle_accept)


@mutant("learner-counts-twice", "Duplicate votes from one node count only once.", caught_by={"agreement"})
def _learner_counts_twice(patch: Any) -> None:
    """Count every duplicate of a vote, including the leader's own."""

    class Multiset(list[NodeId]):
        def add(self, node: NodeId) -> None:
            self.append(node)

    init = Tally.__init__

    def mutated(self: Tally, slot: int, count: int, rnd: int, values: bytes | None, voters: Any) -> None:
        init(self, slot, count, rnd, values, Multiset(voters))  # type: ignore[arg-type]

    patch(Tally, "__init__", mutated)


@mutant(
    "catch-up-sends-votes", "Catch-up sends only decided values, never undecided votes.", 60, caught_by={"agreement"}
)
def _catch_up_sends_votes(patch: Any) -> None:
    """Send undecided votes to a lagging node as if they were decided."""
    on_request = MultiPaxos.on_catch_up_request

    def mutated(self: MultiPaxos, request: Any) -> None:
        if request.slot < self.first_log_slot or self.acceptor.votes.get(request.slot) is None:
            on_request(self, request)
            return
        bodies = []
        count = 0
        while (vote := self.acceptor.votes.get(request.slot + count)) is not None:
            bodies.append(vote.vval)
            count += vote.count
        reply = CatchUpReply(self.node, request.slot, count, b"".join(bodies), self.adu)
        self.outbox.send((request.sender,), reply)

    patch(MultiPaxos, "on_catch_up_request", mutated)


@mutant("apply-over-gaps", "Slots are applied in order, without gaps.", caught_by={"agreement", "apply-order"})
def _apply_over_gaps(patch: Any) -> None:
    """Apply a decided slot while an earlier one is still undecided."""

    def mutated(self: MultiPaxos, decisions: Any) -> None:
        for decision in decisions:
            self._deliver(decision)
        self.proposer.advance(self.adu)

    patch(MultiPaxos, "_handle_decisions", mutated)


# Sessions, snapshots and replies


@mutant(
    "no-session-table",
    "A retried request gets its reply from the session table and is not executed again.",
    caught_by={"exactly-once"},
)
def _no_session_table(patch: Any) -> None:
    """Execute retried requests again instead of deduplicating them."""
    patch(SessionManager, "peek", lambda self, commands: {})
    _duplicate_slot_executed(patch)


@mutant(
    "duplicate-slot-executed",
    "A request that is decided in two slots is executed only in the first.",
    caught_by={"exactly-once"},
)
def _duplicate_slot_executed(patch: Any) -> None:
    """Rely on the leader to detect retries, and execute every decided command."""
    find = SessionManager.find

    def mutated(self: SessionManager, command: Any) -> None:
        find(self, command)  # Still needed, because it unpacks the session.

    patch(SessionManager, "find", mutated)


@mutant(
    "expired-session-accepted",
    "A delayed request from an expired session is rejected instead of being executed again.",
    200,
    "sessions",
    caught_by={"exactly-once"},
)
def _expired_session_accepted(patch: Any) -> None:
    """Treat a retried request from an expired session as a new request."""
    find = SessionManager.find

    def mutated(self: SessionManager, command: Any) -> Any:
        return find(self, msgspec.structs.replace(command, session_start=2**62))

    patch(SessionManager, "find", mutated)


@mutant(
    "snapshot-without-sessions",
    "The session table is in the snapshot.",
    60,
    "snapshots",
    caught_by={"exactly-once", "state-equality"},
)
def _snapshot_without_sessions(patch: Any) -> None:
    """Omit the session table from snapshots, so that retried requests look new."""
    patch(ReplicatedState, "tables", lambda self: dict(enumerate(self.application.tables())))


@mutant(
    "install-lowers-round",
    "Installing a snapshot keeps the promised round.",
    60,
    "snapshots",
    caught_by={"promise-integrity"},
)
def _install_lowers_round(patch: Any) -> None:
    """Reset the promised round when installing a peer's snapshot."""
    on_installed = MultiPaxos.on_installed

    def mutated(self: MultiPaxos, slot: int) -> None:
        self.acceptor.rnd = NO_ROUND
        on_installed(self, slot)

    patch(MultiPaxos, "on_installed", mutated)


@mutant(
    "compaction-drops-promise",
    "Compaction rewrites the promised round before it deletes the records that hold it.",
    60,
    "snapshots",
    caught_by={"promise-integrity"},
)
def _compaction_drops_promise(patch: Any) -> None:
    """Compact the log without rewriting the promised round."""

    def mutated(self: MultiPaxos, first: int) -> None:
        self.acceptor.truncate(first)
        if first > 0:
            self.truncate_below(first)

    patch(MultiPaxos, "_truncate", mutated)


@mutant(
    "reply-without-decision",
    "Clients receive results only from applied slots.",
    consequence="A client receives a result for a command that was never decided.",
    caught_by={"reply-integrity"},
)
def _reply_without_decision(patch: Any) -> None:
    """Report success for commands that the engine has abandoned."""

    def mutated(self: RequestHandler, returned: ReturnedBatch, status: ReplicaStatus) -> object:
        commands = self._state.decoder.decode(wrap_in_array(returned.batch.body, returned.batch.count))
        for command in commands:
            if isinstance(command, Command):
                result = BankResult(command.op.account, 0)
                self._reply(command.client, OpReply(command.client, command.seq, result))
        return commands

    patch(RequestHandler, "on_returned", mutated)


@mutant(
    "unknown-reported-as-rejected",
    "An abandoned command that was already proposed is reported as unknown, not rejected.",
    stress="client crashes",
    caught_by={"linearizability"},
)
def _unknown_reported_as_rejected(patch: Any) -> None:
    """Make a deposed leader report commands as failed, although they may still be decided."""
    handle_returned = RequestHandler.on_returned

    def mutated(self: RequestHandler, returned: ReturnedBatch, status: ReplicaStatus) -> object:
        return handle_returned(self, msgspec.structs.replace(returned, proposed=False), status)

    patch(RequestHandler, "on_returned", mutated)


@mutant(
    "local-clock-trusted",
    "Timestamps in the log reflect the clocks of a majority.",
    20,
    scenario="wrong-year",
    consequence="The leader stamps a command with the wrong year. An auction would close immediately, or never.",
    caught_by={"timestamp-accuracy"},
)
def _local_clock_trusted(patch: Any) -> None:
    """Make the leader timestamp commands with its own clock, ignoring its peers' clocks."""
    patch(ClusterClock, "__call__", lambda self: self._monotonic_ms() + self._local_offset_ms)


@mutant(
    "clock-minority-trusted",
    "Only the clocks of a majority of the members can change the agreed time.",
    application="auction",
    nodes=3,
    consequence="A node takes the time from one wrong clock. An auction would close immediately, or never.",
    caught_by={"timestamp-accuracy"},
)
def _clock_minority_trusted(patch: Any) -> None:
    """Take the median of the clocks that have reported, even if no majority agrees."""
    patch(ClusterClock, "_select_agreeing", lambda self, offsets_ms: sorted(offsets_ms))


@mutant(
    "clock-jump-trusted",
    "A jump in the wall clock is not trusted immediately.",
    scenario="wrong-year",
    consequence="The leader stamps a command with the wrong year. An auction would close immediately, or never.",
    caught_by={"timestamp-accuracy"},
)
def _clock_jump_trusted(patch: Any) -> None:
    """Trust the wall clock immediately after it jumps."""
    patch(cluster_clock, "SETTLE_TIME_MS", 0)


@mutant(
    "rollback-skipped",
    "The writes of a failed operation are rolled back.",
    application="kv",
    consequence="An operation has failed, but its partial writes remain.",
    caught_by={"exactly-once", "state-equality"},
)
def _rollback_skipped(patch: Any) -> None:
    """Skip the rollback of an operation that fails partway through."""
    patch(replicated_state, "roll_back", list.clear)


@mutant(
    "quota-nondeterministic",
    "All replicas recompute quota usage at the same log positions.",
    stress="quota",
    consequence="One node rejects a command for exceeding the state quota, while another applies it.",
    caught_by={"state-equality"},
)
def _quota_nondeterministic(patch: Any) -> None:
    """Let each node measure the size of its state at different log positions."""
    apply = ReplicatedState.apply

    def mutated(self: ReplicatedState, slot: Slot, commands: Any, *args: Any) -> list[Any]:
        self._update_quota_status()  # Each replica applies commands in different-sized groups.
        return apply(self, slot, commands, *args)

    patch(ReplicatedState, "apply", mutated)


# Rejoining nodes


@mutant(
    "snapshot-replaced-during-transfer",
    "A snapshot and the log after it are retained while a peer is fetching them.",
    3,
    scenario="multipaxos-catch-up",
    consequence="Each snapshot is replaced before the slow node has downloaded it, so that node never catches up.",
    caught_by={"liveness", "scenario"},
)
def _snapshot_replaced_during_transfer(patch: Any) -> None:
    """Replace a snapshot while a lagging peer is still fetching it."""
    patch(CatchUpThrottle, "should_retain_log", lambda self, log_bytes: False)


@mutant(
    "ready-without-majority",
    "A node is ready only after a quorum has reported its progress.",
    10,
    scenario="multipaxos-catch-up",
    consequence="A node reports that it is ready, although it is far behind.",
    caught_by={"scenario"},
)
def _ready_without_majority(patch: Any) -> None:
    """Report readiness without waiting for progress reports from peers."""
    update = ReadinessTracker.update

    def mutated(self: ReadinessTracker, local: Any, peer_progress: Any, min_peers: int, now_ms: int) -> None:
        update(self, local, peer_progress, 0, now_ms)

    patch(ReadinessTracker, "update", mutated)


@mutant(
    "unapplied-votes-unbounded",
    "A lagging node stops voting once its unapplied votes reach a limit.",
    10,
    scenario="multipaxos-catch-up",
    consequence="The lagging node accumulates votes that it cannot apply, so its memory use is unbounded.",
    caught_by={"scenario"},
)
def _unapplied_votes_unbounded(patch: Any) -> None:
    """Let a lagging node keep an unlimited number of unapplied commands in memory."""
    on_accept = MultiPaxos._on_accept

    def mutated(self: MultiPaxos, accept: Accept) -> None:
        self._unapplied_bytes_bound = -(2**40)
        on_accept(self, accept)

    patch(MultiPaxos, "_on_accept", mutated)


@mutant(
    "vote-limit-blocks-next-slot",
    "A node at its limit of unapplied votes still votes for the slot that it needs next.",
    5,
    scenario="gap-at-vote-limit",
    consequence="The follower waits for a slot that cannot be decided without its own vote.",
    caught_by={"liveness"},
)
def _vote_limit_blocks_next_slot(patch: Any) -> None:
    """Refuse all votes above the limit of unapplied commands."""
    patch(
        MultiPaxos,
        "_exceeds_vote_limit",
        lambda self, accept: self._unapplied_bytes_bound > self.limits.unapplied_bytes,
    )


@mutant(
    "leader-announces-fetched-slots",
    "A leader announces only slots that were decided in its own round or an earlier one.",
    5,
    scenario="deposed-leader-catches-up",
    caught_by={"agreement"},
)
def _leader_announces_fetched_slots(patch: Any) -> None:
    """Let a leader catch up from a peer and keep leading."""
    patch(MultiPaxos, "_prepare_to_catch_up", lambda self: True)


@mutant(
    "candidate-waits-for-compacted-slots",
    "A node campaigns whatever an unreachable peer has compacted.",
    5,
    scenario="truncated-promise-of-suspect",
    consequence="Both survivors wait for a snapshot from the failed node, although they could decide the slot again.",
    caught_by={"liveness"},
)
def _candidate_waits_for_compacted_slots(patch: Any) -> None:
    """Stop campaigning after a promise that reports compacted slots, until those slots have been fetched."""
    on_promise, campaign_if_due = MultiPaxos._on_promise, MultiPaxos._campaign_if_due
    targets: dict[MultiPaxos, Slot] = {}

    def mutated_on_promise(self: MultiPaxos, promise: Promise) -> None:
        targets[self] = max(targets.get(self, 0), promise.first)
        on_promise(self, promise)

    patch(MultiPaxos, "_on_promise", mutated_on_promise)
    patch(MultiPaxos, "_campaign_if_due", lambda self: targets.get(self, 0) > self.adu + 1 or campaign_if_due(self))


@mutant(
    "monarch-never-passed-over",
    "The monarchical policy passes over a node with a full disk or a corrupt vote.",
    5,
    scenario="monarch-abstains",
    consequence="A healthy majority waits for a node that cannot run for leader.",
    caught_by={"liveness"},
)
def _monarch_never_passed_over(patch: Any) -> None:
    """Hide from the peers that a node takes no part in elections."""
    patch(VoterTracker, "on_heartbeat", lambda self, heartbeat: None)


@mutant(
    "impaired-leader-kept",
    "A leader that cannot get commands decided is replaced if another node could.",
    5,
    scenario="hung-leader-and-restart",
    consequence="Two healthy nodes wait forever for a leader that sends heartbeats, but whose disk hangs.",
    caught_by={"liveness"},
)
def _impaired_leader_kept(patch: Any) -> None:
    """Take a leader's heartbeats as proof that it works."""
    patch(VoterTracker, "should_replace", lambda self, node: False)


@mutant(
    "needed-follower-skipped",
    "The leader skips a follower on a slow link only if the others that can vote are a quorum.",
    5,
    scenario="only-voter-is-slow",
    consequence="The leader sends no Accept to the only follower that can vote, so nothing is decided.",
    caught_by={"liveness"},
)
def _needed_follower_skipped(patch: Any) -> None:
    """Skip every follower whose link cannot keep up."""

    def mutated(self: Replicator) -> None:
        for peer in self._peers:
            is_slow = self._links.is_congested(peer) and self._links.queue_ms(peer) > self._settings.delay_ms
            self.progress[peer].is_skipped = is_slow

    patch(Replicator, "skip_slow_peers", mutated)
