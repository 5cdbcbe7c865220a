"""EPaxos mutants that each break one rule, including the known defects of the original protocol [rule 79]."""

from functools import partial
from typing import Any

import msgspec

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.epaxos import (
    execution,
    gossip,
    interference,
    journal,
    proposal,
    replica,
)
from paxos_twisted.consensus.epaxos.acceptor import Acceptor
from paxos_twisted.consensus.epaxos.command_leader import CommandLeader
from paxos_twisted.consensus.epaxos.execution import Executor
from paxos_twisted.consensus.epaxos.gossip import Gossip
from paxos_twisted.consensus.epaxos.instance import Instance
from paxos_twisted.consensus.epaxos.interference import AccessSet
from paxos_twisted.consensus.epaxos.journal import Journal
from paxos_twisted.consensus.epaxos.messages import (
    ACCEPTED,
    PREACCEPTED,
    Accept,
    AcceptReply,
    PreAccept,
    PreAcceptReply,
    Prepare,
    PrepareReply,
)
from paxos_twisted.consensus.epaxos.outbox import EPaxosOutbox
from paxos_twisted.consensus.epaxos.overdue import OverdueTracker
from paxos_twisted.consensus.epaxos.proposal import Proposal, ProposalStep
from paxos_twisted.consensus.epaxos.quorums import thrifty_peers
from paxos_twisted.consensus.epaxos.recovery import Recovery, RecoveryPhase
from paxos_twisted.consensus.epaxos.replica import EPaxos
from paxos_twisted.consensus.records import InstanceRecord
from paxos_twisted.replica.catch_up.snapshot_receiver import SnapshotReceiver
from paxos_twisted.storage.recovery import RecoveryResult
from paxos_twisted_lab.simulator.mutation import mutant

epaxos = partial(mutant, engine="epaxos")

# Durability before acknowledgment


def _send_early(patch: Any, message_type: Any) -> None:
    send_after = EPaxosOutbox.send_after

    def mutated(self: EPaxosOutbox, receivers: tuple[NodeId, ...], message: Any) -> None:
        if isinstance(message, message_type):
            self.send_now(receivers, message)
        else:
            send_after(self, receivers, message)

    patch(EPaxosOutbox, "send_after", mutated)


@epaxos(
    "epaxos-preaccept-reply-before-durable",
    "A PreAcceptReply is sent only after the vote is durable.",
    caught_by={"promise-integrity"},
)
def _preaccept_reply_before_durable(patch: Any) -> None:
    _send_early(patch, PreAcceptReply)


@epaxos(
    "epaxos-vote-before-durable",
    "An AcceptReply is sent only after the vote is durable.",
    caught_by={"promise-integrity"},
)
def _vote_before_durable(patch: Any) -> None:
    _send_early(patch, AcceptReply)


@epaxos(
    "epaxos-ballot-before-durable",
    "A PrepareReply is sent only after the ballot is durable.",
    stress="partial broadcast",
    consequence="A replica replies to a Prepare before persisting the ballot, so a crash would erase its promise.",
    caught_by={"promise-integrity"},
)
def _ballot_before_durable(patch: Any) -> None:
    _send_early(patch, PrepareReply)


@epaxos(
    "epaxos-own-vote-before-durable",
    "A replica counts its own vote only when it is durable.",
    scenario="command-leader-slow-disk",
    caught_by={"execution-order", "instance-agreement", "promise-integrity"},
)
def _own_vote_before_durable(patch: Any) -> None:
    patch(
        EPaxosOutbox,
        "when_durable",
        lambda self, callback, argument: self._durable_callbacks.append((0, callback, argument)),
    )


@epaxos(
    "epaxos-instance-reused",
    "A command leader persists an instance before announcing it, so that its slot is never reused.",
    scenario="command-leader-restart",
    caught_by={"promise-integrity"},
)
def _instance_reused(patch: Any) -> None:
    _send_early(patch, PreAccept)


@epaxos(
    "epaxos-fast-commit-before-durable",
    "A command leader announces a fast-path commit only when it is durable. [rule 69 c]",
    caught_by={"promise-integrity"},
)
def _fast_commit_before_durable(patch: Any) -> None:
    advance = CommandLeader._advance

    def mutated(self: CommandLeader, proposal: Proposal) -> None:
        advance(self, proposal)
        if proposal.instance.is_commit_pending:
            self._commit_fast(proposal)

    patch(CommandLeader, "_advance", mutated)


@epaxos(
    "epaxos-executed-before-durable",
    "A replica reports an instance as executed only when its commit is durable, because peers then compact it.",
    caught_by={"promise-integrity"},
)
def _executed_before_durable(patch: Any) -> None:
    heartbeat = EPaxos.make_heartbeat
    patch(
        EPaxos,
        "make_heartbeat",
        lambda self: msgspec.structs.replace(heartbeat(self), executed=self.instances.executed),
    )


@epaxos(
    "epaxos-heartbeat-before-commits",
    "A replica writes its waiting commits before it stages its executed instances for a heartbeat. [rule 88]",
    caught_by={"promise-integrity"},
)
def _heartbeat_before_commits(patch: Any) -> None:
    on_tick = EPaxos.on_tick

    def mutated_on_tick(self: EPaxos, now_ms: int) -> None:
        waiting, self.journal._unwritten_commits = self.journal._unwritten_commits, []
        on_tick(self, now_ms)
        self.journal._unwritten_commits += waiting

    patch(EPaxos, "on_tick", mutated_on_tick)


@epaxos(
    "epaxos-own-accept-late",
    "A replica handles its own Accept in the step in which it sends it. [rule 67]",
    consequence="A replica proposes two different values for one instance in one ballot.",
    caught_by={"dependency-visibility", "instance-agreement", "uniqueness"},
)
def _own_accept_late(patch: Any) -> None:
    handle = Acceptor.handle_accept
    on_tick = EPaxos.on_tick
    delayed: dict[Acceptor, list[Accept]] = {}

    def mutated_handle_accept(self: Acceptor, message: Accept) -> Any:
        if message.sender != self.node:
            return handle(self, message)
        delayed.setdefault(self, []).append(message)
        return AcceptReply(self.node, message.replica, message.slot, message.ballot)

    def mutated_on_tick(self: EPaxos, now_ms: int) -> None:
        for message in delayed.pop(self.acceptor, []):
            handle(self.acceptor, message)
        self.journal.write_dirty()
        on_tick(self, now_ms)

    patch(Acceptor, "handle_accept", mutated_handle_accept)
    patch(EPaxos, "on_tick", mutated_on_tick)


# Fast and slow paths


@epaxos(
    "epaxos-fast-quorum-too-small",
    "With seven replicas, a fast quorum is five, not a simple majority.",
    nodes=7,
    caught_by={"instance-agreement"},
)
def _fast_quorum_too_small(patch: Any) -> None:
    patch(proposal, "fast_quorum", lambda n: n // 2 + 1)


@epaxos(
    "epaxos-fast-path-ignores-deps",
    "The fast path requires replies that match the initial proposal.",
    caught_by={"instance-agreement"},
)
def _fast_path_ignores_deps(patch: Any) -> None:
    next_step = Proposal.next_step

    def mutated(self: Proposal, now_ms: int) -> ProposalStep:
        if not self.is_accepting and self._is_pre_accept_durable and len(self._pre_accepts) + 1 >= self._fast_quorum:
            return ProposalStep.COMMIT_FAST
        return next_step(self, now_ms)

    patch(Proposal, "next_step", mutated)


@epaxos(
    "epaxos-deps-not-merged",
    "The slow path uses the union of the reported dependencies.",
    caught_by={"dependency-visibility"},
)
def _deps_not_merged(patch: Any) -> None:
    patch(Proposal, "merge_attributes", lambda self: (self.instance.deps, self.instance.seq))


@epaxos(
    "epaxos-minority-accepts",
    "The slow path needs the votes of a majority.",
    caught_by={"execution-order", "instance-agreement"},
)
def _minority_accepts(patch: Any) -> None:
    next_step = Proposal.next_step

    def mutated(self: Proposal, now_ms: int) -> ProposalStep:
        if self.is_accepting and self._is_accept_durable:
            return ProposalStep.COMMIT_SLOW
        return next_step(self, now_ms)

    patch(Proposal, "next_step", mutated)


@epaxos(
    "epaxos-preaccept-recomputed",
    "A duplicate PreAccept gets the same reply as the original.",
    80,
    consequence="A replica sends two different replies to one PreAccept, so a recovery may see a different vote.",
    caught_by={"promise-integrity"},
)
def _preaccept_recomputed(patch: Any) -> None:
    handle = Acceptor.handle_pre_accept

    def mutated(self: Acceptor, message: PreAccept) -> Any:
        instance = self.instances.get_or_create(message.replica, message.slot, self.now_ms)
        if instance.status == PREACCEPTED and instance.bal == 0:
            instance.deps, instance.seq = self.index.merge_attributes(
                message.replica, instance.access, message.deps, message.seq, self.instances.executed
            )
            self._record_vote(instance)
        return handle(self, message)

    patch(Acceptor, "handle_pre_accept", mutated)


@epaxos(
    "epaxos-preaccept-after-ballot",
    "A replica that has joined a recovery ballot rejects PreAccepts.",
    2,
    scenario="late-preaccept",
    caught_by={"scenario"},
)
def _preaccept_after_ballot(patch: Any) -> None:
    handle = Acceptor.handle_pre_accept

    def mutated(self: Acceptor, message: PreAccept) -> Any:
        instance = self.instances.get_or_create(message.replica, message.slot, self.now_ms)
        ballot, instance.bal = instance.bal, 0
        reply = handle(self, message)
        instance.bal = ballot
        return reply

    patch(Acceptor, "handle_pre_accept", mutated)


@epaxos(
    "epaxos-accept-below-ballot",
    "An acceptor never votes below the ballot that it has joined.",
    80,
    "partial broadcast",
    caught_by={"promise-integrity"},
)
def _accept_below_ballot(patch: Any) -> None:
    handle = Acceptor.handle_accept

    def mutated(self: Acceptor, message: Accept) -> Any:
        instance = self.instances.get_or_create(message.replica, message.slot, self.now_ms)
        instance.bal = min(instance.bal, message.ballot)
        return handle(self, message)

    patch(Acceptor, "handle_accept", mutated)


@epaxos(
    "epaxos-no-thrifty-fallback",
    "If a selected replica does not reply, the request is sent to all replicas.",
    scenario="power-cut-elsewhere",
    consequence="Commands wait for an unresponsive replica, although a quorum is available without it.",
    caught_by={"liveness", "scenario"},
)
def _no_thrifty_fallback(patch: Any) -> None:
    patch(CommandLeader, "_retransmit_to_all", lambda self, proposal: None)
    patch(Proposal, "next_step", _without_timeout(Proposal.next_step))


def _without_timeout(next_step: Any) -> Any:
    """Wrap `next_step` so that it waits indefinitely for every recipient of a PreAccept."""

    def mutated(self: Proposal, now_ms: int) -> ProposalStep:
        if not self.is_accepting and any(not self.has_pre_accepted(node) for node in self.recipients):
            return ProposalStep.WAIT
        step: ProposalStep = next_step(self, now_ms)
        return step

    return mutated


# Recovery


@epaxos(
    "epaxos-one-ballot-variable",
    "A vote is reported with the ballot in which it was cast, not a ballot joined later. [Sutra 2020]",
    2,
    scenario="sutra",
    caught_by={"scenario"},
)
def _one_ballot_variable(patch: Any) -> None:
    handle = Acceptor.handle_prepare

    def mutated(self: Acceptor, message: Prepare) -> Any:
        joined = self.instances.get_or_create(message.replica, message.slot, self.now_ms).bal
        reply = handle(self, message)
        if isinstance(reply, PrepareReply) and reply.status == ACCEPTED:
            reply = msgspec.structs.replace(reply, vbal=joined)
        return reply

    patch(Acceptor, "handle_prepare", mutated)


@epaxos(
    "epaxos-initial-deps-ignored",
    "Recovery counts only pre-accepts that match the initial proposal.",
    200,
    "partial broadcast",
    caught_by={"instance-agreement"},
)
def _initial_deps_ignored(patch: Any) -> None:
    handle = Acceptor.handle_prepare

    def mutated(self: Acceptor, message: Prepare) -> Any:
        reply = handle(self, message)
        if isinstance(reply, PrepareReply) and reply.status == PREACCEPTED:
            reply = msgspec.structs.replace(reply, init_deps=reply.deps, init_seq=reply.seq)
        return reply

    patch(Acceptor, "handle_prepare", mutated)


@epaxos(
    "epaxos-validation-skipped",
    "Recovery validates a possible fast-path commit against conflicts.",
    200,
    "partial broadcast",
    caught_by={"dependency-visibility"},
)
def _validation_skipped(patch: Any) -> None:
    on_reply = Recovery.on_validate_reply

    def mutated(self: Recovery, reply: Any) -> bool:
        return on_reply(self, msgspec.structs.replace(reply, conflicts=()))

    patch(Recovery, "on_validate_reply", mutated)


@epaxos(
    "epaxos-waiting-skipped",
    "A recovery waits for conflicting instances to commit.",
    2,
    scenario="recovery-waits",
    caught_by={"scenario"},
)
def _waiting_skipped(patch: Any) -> None:
    on_reply = Recovery.on_validate_reply

    def mutated(self: Recovery, reply: Any) -> bool:
        changed = on_reply(self, reply)
        return self._accept_candidate() if self.phase is RecoveryPhase.WAIT else changed

    patch(Recovery, "on_validate_reply", mutated)


@epaxos(
    "epaxos-noop-whenever-possible",
    "Recovery preserves a value that may have committed on the fast path.",
    scenario="epaxos-changing-quorums",
    caught_by={"instance-agreement"},
)
def _noop_whenever_possible(patch: Any) -> None:
    evaluate = Recovery._evaluate_prepare_quorum

    def mutated(self: Recovery) -> None:
        evaluate(self)
        if self.phase is RecoveryPhase.VALIDATE:
            self._accept(self.noop)

    patch(Recovery, "_evaluate_prepare_quorum", mutated)


@epaxos(
    "epaxos-fixed-quorum-assumed",
    "Recovery allows for any fast quorum, not only the command leader's next replicas by ID.",
    scenario="epaxos-changing-quorums",
    caught_by={"instance-agreement"},
)
def _fixed_quorum_assumed(patch: Any) -> None:
    evaluate = Recovery._evaluate_prepare_quorum

    def mutated(self: Recovery) -> None:
        evaluate(self)
        assumed = {self._members[index] for index in thrifty_peers(self.instance.replica, self._n)}
        if self.phase is RecoveryPhase.VALIDATE and any(
            reply.status != PREACCEPTED for node, reply in self.prepare_replies.items() if node in assumed
        ):
            self._accept(self.noop)

    patch(Recovery, "_evaluate_prepare_quorum", mutated)


@epaxos(
    "epaxos-any-vote-recovered",
    "Recovery adopts the vote with the highest ballot.",
    stress="partial broadcast",
    consequence="Votes are reported without their ballots, so a recovery cannot identify the latest one.",
    caught_by={"promise-integrity"},
)
def _any_vote_recovered(patch: Any) -> None:
    handle = Acceptor.handle_prepare

    def mutated(self: Acceptor, message: Prepare) -> Any:
        reply = handle(self, message)
        return msgspec.structs.replace(reply, vbal=0) if isinstance(reply, PrepareReply) else reply

    patch(Acceptor, "handle_prepare", mutated)


@epaxos(
    "epaxos-noop-loses-commands",
    "A command leader re-proposes the commands of an instance that became a no-op.",
    3,
    scenario="recovered-as-noop",
    caught_by={"liveness"},
)
def _noop_loses_commands(patch: Any) -> None:
    patch(CommandLeader, "requeue", lambda self, instance: False)


@epaxos(
    "epaxos-restart-loses-votes",
    "A restart restores all pre-accept and accept votes.",
    stress="crashes",
    caught_by={"dependency-visibility", "instance-agreement", "promise-integrity", "uniqueness"},
)
def _restart_loses_votes(patch: Any) -> None:
    restore = replica.restore  # type: ignore[attr-defined]

    def mutated(acceptor: Any, entries: Any, engine_state: Any) -> Any:
        return restore(
            acceptor,
            [entry for entry in entries if not isinstance(entry, InstanceRecord) or entry.status > ACCEPTED],
            engine_state,
        )

    patch(replica, "restore", mutated)


@epaxos(
    "epaxos-corrupt-vote-ignored",
    "A replica with a damaged log does not start.",
    consequence="A replica loses its record of an instance but keeps voting, so two values can be chosen.",
    scenario="epaxos-damage",
    caught_by={"promise-integrity"},
)
def _corrupt_vote_ignored(patch: Any) -> None:
    patch(RecoveryResult, "require_intact", lambda self: None)


# Snapshots and compaction


@epaxos(
    "epaxos-compaction-drops-pending-commit",
    "Compaction rewrites an instance as committed if its fast-path commit is being written.",
    2,
    scenario="epaxos-install-during-commit",
    caught_by={"instance-agreement", "promise-integrity"},
)
def _compaction_drops_pending_commit(patch: Any) -> None:
    truncate = Journal._truncate

    def mutated(self: Journal, slot: int) -> None:
        pending = [instance for instance in self._acceptor.instances if instance.is_commit_pending]
        for instance in pending:
            instance.is_commit_pending = False
        truncate(self, slot)
        for instance in pending:
            instance.is_commit_pending = True

    patch(Journal, "_truncate", mutated)


@epaxos(
    "epaxos-executes-during-install",
    "A replica executes nothing while it stores a peer's snapshot.",
    2,
    scenario="epaxos-execute-during-install",
    caught_by={"instance-agreement", "promise-integrity"},
)
def _executes_during_install(patch: Any) -> None:
    install = SnapshotReceiver.install

    def mutated(self: Any) -> bool:
        if self._engine.accepts_snapshot(self._verifier.engine_state):
            return install(self)
        self._store.on_durable(self._committed[0])
        self._committed = None
        self.is_ready_to_install = False
        return False

    patch(EPaxos, "begin_install", lambda self: None)
    patch(SnapshotReceiver, "install", mutated)


@epaxos(
    "epaxos-compacts-before-catching-up",
    "A peer counts toward compaction only once this replica has executed everything that the peer knew of.",
    2,
    scenario="epaxos-disjoint-compaction",
    caught_by={"liveness"},
)
def _compacts_before_catching_up(patch: Any) -> None:
    def mutated(self: Gossip) -> Any:
        return gossip._elementwise_majority(self.executed.values(), self.durable_executed)

    patch(Gossip, "compactable", property(mutated))


@epaxos(
    "epaxos-snapshot-without-commits",
    "A snapshot carries the executed instances that are not yet compactable.",
    2,
    scenario="epaxos-disjoint-installs",
    caught_by={"liveness"},
)
def _snapshot_without_commits(patch: Any) -> None:
    encode = journal.encode_snapshot_state  # type: ignore[attr-defined]
    patch(journal, "encode_snapshot_state", lambda instances, index, commits: encode(instances, index, ()))


@epaxos(
    "epaxos-executed-keys-evicted",
    "A full conflict index keeps the keys that the validation of an unfinished instance needs.",
    2,
    scenario="epaxos-full-index",
    caught_by={"instance-agreement"},
)
def _executed_keys_evicted(patch: Any) -> None:
    advance_floor = Gossip.advance_floor

    def mutated(self: Gossip, *, is_index_full: bool) -> None:
        advance_floor(self, is_index_full=False)
        if is_index_full:
            self.index.advance_floor(self.instances.executed)

    patch(Gossip, "advance_floor", mutated)


@epaxos(
    "epaxos-snapshot-promise-announced",
    "A replica announces only dependency promises that it has logged.",
    2,
    scenario="epaxos-installed-promise",
    caught_by={"promise-integrity"},
)
def _snapshot_promise_announced(patch: Any) -> None:
    init = Gossip.__init__

    def mutated(self: Gossip, *args: Any) -> None:
        init(self, *args)
        self.durable_promised = tuple(self.index.promised)

    patch(Gossip, "__init__", mutated)


@epaxos(
    "epaxos-recovery-blocks-fetch",
    "A replica fetches an instance that a peer has executed, even while it is recovering it.",
    2,
    scenario="epaxos-compacted-recovery",
    caught_by={"liveness"},
)
def _recovery_blocks_fetch(patch: Any) -> None:
    scan = OverdueTracker.scan

    def mutated(self: OverdueTracker, now_ms: int, connected: Any, is_in_progress: Any) -> Any:
        plan = scan(self, now_ms, connected, is_in_progress)
        return plan._replace(missed=[instance for instance in plan.missed if not is_in_progress(instance)])

    patch(OverdueTracker, "scan", mutated)


@epaxos(
    "epaxos-awaited-commit-dropped",
    "A replica that is waiting for a snapshot accepts the missing commits instead, whatever its backlog.",
    2,
    scenario="epaxos-snapshot-source-fails",
    caught_by={"liveness"},
)
def _awaited_commit_dropped(patch: Any) -> None:
    should_drop = EPaxos._should_drop

    def mutated(self: EPaxos, message: Any) -> bool:
        awaited = self.awaiting_snapshot
        self.awaiting_snapshot = {(-1, -1): None} if awaited else {}  # It waits, but for no real instance.
        is_dropped = should_drop(self, message)
        self.awaiting_snapshot = awaited
        return is_dropped

    patch(EPaxos, "_should_drop", mutated)


@epaxos(
    "epaxos-one-snapshot-source",
    "A replica that is waiting for a snapshot asks its peers in turn.",
    2,
    scenario="epaxos-snapshot-sources-full",
    caught_by={"liveness"},
)
def _one_snapshot_source(patch: Any) -> None:
    """Keep asking the same peer for a snapshot, even if it cannot take one."""
    request_snapshot = EPaxos._request_snapshot

    def mutated(self: EPaxos, connected: Any) -> None:
        self._asked_for_snapshot.clear()
        request_snapshot(self, connected)

    patch(EPaxos, "_request_snapshot", mutated)


@epaxos(
    "epaxos-proposal-blocks-snapshot",
    "A replica recovers its stalled proposals if it cannot yet take the snapshot that a peer is waiting for.",
    2,
    scenario="epaxos-snapshot-needs-vote",
    caught_by={"liveness"},
)
def _proposal_blocks_snapshot(patch: Any) -> None:
    patch(CommandLeader, "yield_stalled_to_recovery", lambda self: None)


# Interference and execution


@epaxos(
    "epaxos-clients-unordered",
    "Commands from the same client interfere, regardless of their keys. [rule 71]",
    caught_by={"dependency-visibility"},
)
def _clients_unordered(patch: Any) -> None:
    to_access_set = interference._to_access_set

    def mutated(client: int, footprint: Any) -> AccessSet:
        original = to_access_set(client, footprint)
        return AccessSet(
            original.reads, original.writes - {(client,)}, original.reads_all, original.writes_all, original.writes_any
        )

    patch(interference, "_to_access_set", mutated)


@epaxos("epaxos-reads-unordered", "A read interferes with the writes of its keys.", caught_by={"dependency-visibility"})
def _reads_unordered(patch: Any) -> None:
    to_access_set = interference._to_access_set

    def mutated(client: int, footprint: Any) -> AccessSet:
        return to_access_set(client, footprint._replace(keys=()) if not footprint.writes else footprint)

    patch(interference, "_to_access_set", mutated)


@epaxos(
    "epaxos-seq-only",
    "Ties in seq within a component are broken by replica and slot.",
    10,
    scenario="tie-in-component",
    caught_by={"execution-order"},
)
def _seq_only(patch: Any) -> None:
    patch(execution, "_execution_key", lambda instance: instance.seq)


@epaxos(
    "epaxos-closure-ignored",
    "An instance executes only when all of its dependencies are committed.",
    caught_by={"dependency-visibility", "exactly-once", "execution-order", "instance-agreement", "state-equality"},
)
def _closure_ignored(patch: Any) -> None:
    unexecuted_deps = Executor._unexecuted_deps

    def mutated(self: Executor, instance: Instance) -> Any:
        return (dep_id for dep_id in unexecuted_deps(self, instance) if self.instances.is_committed(*dep_id))

    patch(Executor, "_unexecuted_deps", mutated)


@epaxos(
    "epaxos-components-unsorted",
    "The instances in a component execute in seq order.",
    10,
    scenario="tie-in-component",
    caught_by={"execution-order"},
)
def _components_unsorted(patch: Any) -> None:
    patch(execution, "_execution_key", lambda instance: 0)
