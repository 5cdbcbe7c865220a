"""Mutants that break membership changes and version upgrades."""

from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus import node_metadata
from paxos_twisted.consensus.epaxos import interference
from paxos_twisted.consensus.epaxos.replica import EPaxos
from paxos_twisted.consensus.multipaxos.replica import MultiPaxos
from paxos_twisted.consensus.node_metadata import NodeMetadata, metadata_for_epoch
from paxos_twisted.consensus.primary_backup.view import FIRST_VIEW_NUMBER, first_view
from paxos_twisted.consensus.primary_backup.view_service import PaxosViewService
from paxos_twisted.protocol.command import ApplicationVersion, MemberInfo, Reconfiguration
from paxos_twisted.replica.apply_queue import ApplyQueue
from paxos_twisted.replica.catch_up.snapshot_store import SnapshotStore
from paxos_twisted.replica.driver import Driver
from paxos_twisted.replica.membership import epoch_transition, reconfiguration
from paxos_twisted.replica.membership.non_voter import ReconfigurationConfig
from paxos_twisted.replica.membership.peer_requests import EpochInfo, Peer, PeerReport
from paxos_twisted.replica.membership.reconfiguration import (
    FinishTurn,
    LeaveEpoch,
    Output,
    Procedure,
    Reconfigurator,
    ReplaceLog,
    StartEpoch,
)
from paxos_twisted.server.epoch.epoch_host import EpochHost
from paxos_twisted.server.net.handshake import LocalNode
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.storage.truncation import TruncationIndex
from paxos_twisted_lab.simulator.mutation import mutant


@mutant(
    "epaxos-apply-after-reconfiguration",
    "EPaxos executes nothing after a reconfiguration command.",
    scenario="members-change-epaxos",
    engine="epaxos",
    caught_by={"apply-order"},
)
@mutant(
    "apply-after-reconfiguration",
    "Commands decided after a reconfiguration command are discarded.",
    scenario="command-after-reconfiguration",
    consequence="A node applies commands after the reconfiguration, so the replicas diverge.",
    caught_by={"apply-order"},
)
def _apply_after_reconfiguration(patch: Any) -> None:
    """Keep applying commands after the reconfiguration command that ends the log."""
    transition = Reconfigurator._transition_as_member
    clear = ApplyQueue.clear

    def mutated(self: Reconfigurator, command: Reconfiguration) -> Procedure:
        self._driver.state.reconfiguration = None
        yield FinishTurn()
        self._driver.state.reconfiguration = command
        yield from transition(self, command)

    _mid_run_reconfiguration_ignored(patch)
    patch(ApplyQueue, "clear", lambda self: clear(self) if self._state.reconfiguration is None else None)
    patch(Reconfigurator, "_transition_as_member", mutated)


@mutant(
    "mid-run-reconfiguration-ignored",
    "A reconfiguration command ends the log even in the middle of a decided run.",
    scenario="command-after-reconfiguration",
    consequence="One node applies commands after the reconfiguration while others do not, so their states diverge.",
    caught_by={"apply-order"},
)
def _mid_run_reconfiguration_ignored(patch: Any) -> None:
    """Apply the rest of the current run after the reconfiguration command that ends the log."""
    apply = ReplicatedState.apply

    def mutated(self: ReplicatedState, slot: Slot, commands: Any, *_: Any) -> list[Any]:
        results = apply(self, slot, commands)
        command = self.reconfiguration
        while len(results) < len(commands):
            self.reconfiguration = None
            results += apply(self, Slot(self.applied + 1), commands[len(results) :])
        self.reconfiguration = command
        return results

    patch(ReplicatedState, "apply", mutated)


@mutant(
    "epaxos-second-reconfiguration",
    "Of two concurrent reconfigurations, only the first takes effect, even on the proposer of the second.",
    scenario="two-operators-epaxos",
    engine="epaxos",
    caught_by={"agreement"},
)
def _epaxos_second_reconfiguration(patch: Any) -> None:
    """Let a node adopt the members that it proposed instead of the ones that were decided."""
    propose = Driver.propose_reconfiguration
    on_reconfiguration = Reconfigurator.on_reconfiguration
    proposed_members: dict[Driver, tuple[MemberInfo, ...]] = {}

    def recording_propose(self: Driver, members: tuple[MemberInfo, ...]) -> None:
        proposed_members[self] = members
        propose(self, members)

    def mutated(self: Reconfigurator, command: Reconfiguration) -> None:
        members = proposed_members.get(self._driver, command.members)
        on_reconfiguration(self, msgspec.structs.replace(command, members=members))

    patch(Driver, "propose_reconfiguration", recording_propose)
    patch(Reconfigurator, "on_reconfiguration", mutated)


@mutant(
    "reconfiguration-uses-new-quorum",
    "A reconfiguration needs a majority of the old members.",
    scenario="removed-members-erased-multipaxos",
    caught_by={"agreement"},
)
def _reconfiguration_uses_new_quorum(patch: Any) -> None:
    """Decide a change from three members to one with the new quorum of a single vote."""
    propose = Driver.propose_reconfiguration

    def mutated(self: Any, members: tuple[MemberInfo, ...], *args: Any) -> None:
        self.engine.learner.quorum_size = len(members) // 2 + 1
        propose(self, members, *args)

    patch(Driver, "propose_reconfiguration", mutated)


@mutant(
    "learner-votes",
    "A learner cannot vote until a reconfiguration makes it a member.",
    scenario="learner-joins-multipaxos",
    consequence="The learner stands in for the member whose disk was lost, without knowing that member's promises.",
    caught_by={"agreement"},
)
def _learner_votes(patch: Any) -> None:
    """Let a node with an empty disk vote as soon as it has fetched the state."""

    def mutated(self: Reconfigurator, state: ReplicatedState) -> Procedure:
        node = self._config.node
        storage_id = self._driver.join_guard.storage_id
        members = (MemberInfo(node, "", "", storage_id),)
        yield from self._transition_as_learner(EpochInfo(state.epoch, members), state, None)

    patch(Reconfigurator, "_advance_learner", mutated)


@mutant(
    "members-not-persisted",
    "The membership is stored in the data directory.",
    scenario="shrink-and-grow",
    consequence="Two of three members are running, but they still assume five members, so nothing is decided.",
    caught_by={"liveness"},
)
def _members_not_persisted(patch: Any) -> None:
    """Read the membership from the configuration file after the cluster has shrunk from five nodes to three."""
    patch(
        reconfiguration,
        "metadata_for_epoch",
        lambda *args: msgspec.structs.replace(metadata_for_epoch(*args), members=()),
    )
    # Without a membership, the initial quorum would be empty.
    patch(epoch_transition, "select_initial_quorum", lambda previous, members: [node for node, _ in previous])


@mutant(
    "epaxos-old-index-retained",
    "A new epoch discards the previous engine's snapshot state.",
    scenario="lost-disk-replaced-epaxos",
    engine="epaxos",
    caught_by={"instance-agreement", "liveness", "promise-integrity", "validity"},
)
def _epaxos_old_index_retained(patch: Any) -> None:
    engine_states: dict[NodeId, bytes] = {}
    on_reconfiguration = Reconfigurator.on_reconfiguration
    init = EPaxos.__init__

    def recording_on_reconfiguration(self: Any, command: Reconfiguration) -> None:
        engine_states[self._config.node] = self._driver.engine.snapshot_state()
        on_reconfiguration(self, command)

    def mutated(self: EPaxos, node: NodeId, members: Any, settings: Any, rng: Any, stored: Any, **kwargs: Any) -> None:
        stored = msgspec.structs.replace(stored, engine_state=stored.engine_state or engine_states.get(node, b""))
        init(self, node, members, settings, rng, stored, **kwargs)

    patch(Reconfigurator, "on_reconfiguration", recording_on_reconfiguration)
    patch(EPaxos, "__init__", mutated)


@mutant(
    "epochs-mixed",
    "Nodes in different epochs reject each other.",
    60,
    scenario="members-change-multipaxos",
    consequence="Nodes in the old epoch mistake a healthy node for one with an outdated disk, and fence it.",
    caught_by={"agreement", "promise-integrity", "unexpected-stop", "validity"},
)
@mutant(
    "epaxos-epochs-mixed",
    "EPaxos nodes in different epochs reject each other.",
    60,
    scenario="members-change-epaxos",
    engine="epaxos",
    caught_by={"execution-order", "instance-agreement", "unexpected-stop"},
)
def _epochs_mixed(patch: Any) -> None:
    """Let nodes from before and after a membership change exchange messages."""
    check_peer = LocalNode.check_peer
    patch(
        LocalNode, "check_peer", lambda self, hello: check_peer(self, msgspec.structs.replace(hello, epoch=self.epoch))
    )


@mutant(
    "epaxos-reconfiguration-unordered",
    "In EPaxos, a reconfiguration interferes with every command, so all replicas stop in the same state.",
    60,
    scenario="members-change-epaxos",
    engine="epaxos",
    caught_by={"dependency-visibility"},
)
def _epaxos_reconfiguration_unordered(patch: Any) -> None:
    patch(interference, "FULL_ACCESS", interference.EMPTY_ACCESS)


def _after_startup(patch: Any, action: Callable[[Reconfigurator], None]) -> None:
    """Run `action` whenever a process has recovered its first driver."""
    init = Reconfigurator.__init__

    def mutated(self: Reconfigurator, *args: Any) -> None:
        init(self, *args)
        action(self)

    patch(Reconfigurator, "__init__", mutated)


def _keep_old_quorum_size(patch: Any, get_role: Callable[[Any], Any]) -> None:
    """Make one Multi-Paxos role compute its quorum from the configured nodes after a restart."""

    def set_quorum_size(self: Reconfigurator) -> None:
        get_role(self._driver.engine).quorum_size = len(self._config.configured_peers) // 2 + 1

    _after_startup(patch, set_quorum_size)


@mutant(
    "learner-counts-old-members",
    "A decision needs a majority of the new members.",
    scenario="shrink-and-grow",
    consequence="Two of three members are running, but the leader waits for three votes, so nothing is decided.",
    caught_by={"liveness"},
)
def _learner_counts_old_members(patch: Any) -> None:
    """Count votes with a five-node quorum after the cluster has shrunk to three nodes."""
    _keep_old_quorum_size(patch, lambda engine: engine.learner)


@mutant(
    "proposer-counts-old-members",
    "Phase 1 needs a majority of the new members.",
    scenario="shrink-and-grow",
    consequence="Two of three members promise, but candidates wait for three promises, so no leader is elected.",
    caught_by={"liveness"},
)
def _proposer_counts_old_members(patch: Any) -> None:
    """Count promises with a five-node quorum after the cluster has shrunk to three nodes."""
    _keep_old_quorum_size(patch, lambda engine: engine.proposer)


@mutant(
    "election-counts-old-members",
    "An election needs a majority of the new members.",
    scenario="shrink-and-grow",
    consequence="Two of three members are running, but each waits for three pre-votes, so no leader is elected.",
    caught_by={"liveness"},
)
def _election_counts_old_members(patch: Any) -> None:
    """Count pre-votes with a five-node quorum after the cluster has shrunk to three nodes."""
    _keep_old_quorum_size(patch, lambda engine: engine.election)


def _disable_transition_records(patch: Any) -> None:
    patch(reconfiguration, "switch_epoch", lambda *args: None)


@mutant(
    "epaxos-old-votes-retained",
    "An epoch begins without instances.",
    scenario="power-loss-during-change-epaxos",
    engine="epaxos",
    caught_by={"execution-order", "instance-agreement", "promise-integrity", "validity"},
)
@mutant(
    "old-votes-retained",
    "An epoch begins without votes.",
    scenario="power-loss-during-change-multipaxos",
    consequence="A node reports votes from the old epoch in the new one, which could revive discarded commands.",
    caught_by={"agreement", "promise-integrity"},
)
def _old_votes_retained(patch: Any) -> None:
    """Keep the old log's votes when a membership change starts a new log."""
    patch(TruncationIndex, "clear", lambda self, last: None)


@mutant(
    "epoch-not-durable",
    "A node persists a new epoch before sending any message in it.",
    scenario="shrink-and-grow",
    caught_by={"durability"},
)
def _epoch_not_durable(patch: Any) -> None:
    """Start the next epoch while a power loss could still restore the old one."""

    def mutated(self: Reconfigurator, metadata: NodeMetadata, learner_state: ReplicatedState | None) -> Procedure:
        yield StartEpoch(metadata, learner_state)

    patch(Reconfigurator, "_start_when_durable", mutated)


@mutant(
    "all-skip-phase1",
    "Only the leader designated by the reconfiguration may skip phase 1.",
    60,
    scenario="members-change-multipaxos",
    consequence="Two nodes lead without running phase 1, and one overwrites the other's decisions.",
    caught_by={"agreement"},
)
def _all_skip_phase1(patch: Any) -> None:
    """Let every node skip phase 1 after a membership change."""
    set_initial_leader = MultiPaxos.set_initial_leader
    patch(MultiPaxos, "set_initial_leader", lambda self, leader: set_initial_leader(self, self.node))


@mutant(
    "pb-first-view-mismatch",
    "All nodes derive the same first view, even those that missed the reconfiguration.",
    scenario="first-view-outsider",
    engine="primary-backup",
    caught_by={"agreement", "uniqueness"},
)
def _first_view_mismatch(patch: Any) -> None:
    """Let a node outside the first view assume that it is a member of that view."""
    init = PaxosViewService.__init__

    def mutated(self: PaxosViewService, node: NodeId, members: Sequence[NodeId], *args: Any) -> None:
        init(self, node, members, *args)
        if self.view.number == FIRST_VIEW_NUMBER and node not in self.view.members:
            self.register.view = first_view(members)

    patch(PaxosViewService, "__init__", mutated)


@mutant(
    "pb-first-view-reused",
    "The first primary of an epoch needs a new view after a restart.",
    scenario="initial-primary-crash",
    engine="primary-backup",
    caught_by={"uniqueness"},
)
@mutant(
    "first-round-reused",
    "The first leader of an epoch needs phase 1 after a restart.",
    60,
    scenario="initial-leader-crash",
    consequence="The leader has lost its earlier proposals and reuses the same round.",
    caught_by={"uniqueness"},
)
def _first_round_reused(patch: Any) -> None:
    """Let the first leader after a membership change skip phase 1 again on every restart."""
    on_reconfiguration = Reconfigurator.on_reconfiguration
    leaders: dict[int, NodeId] = {}

    def recording_on_reconfiguration(self: Reconfigurator, command: Reconfiguration) -> None:
        leaders[command.epoch + 1] = command.leader
        on_reconfiguration(self, command)

    def set_leader(self: Reconfigurator) -> None:
        if epoch := self._driver.state.epoch:
            self._driver.engine.set_initial_leader(leaders[epoch])

    patch(Reconfigurator, "on_reconfiguration", recording_on_reconfiguration)
    _after_startup(patch, set_leader)


@mutant(
    "sessions-end-with-epoch",
    "Client sessions survive a membership change.",
    scenario="members-change-multipaxos",
    caught_by={"exactly-once"},
)
def _sessions_end_with_epoch(patch: Any) -> None:
    """Clear the session table on a membership change, so that retried requests look new."""

    def mutated(self: ReplicatedState, command: Reconfiguration) -> None:
        self.sessions.table.replace_contents(self.sessions.table.make_empty())

    patch(ReplicatedState, "finish_epoch", mutated)


@mutant(
    "removed-node-erased-early",
    "A removed node is erased only when a majority of the new members has the state.",
    scenario="removed-members-erased-multipaxos",
    consequence="The only disks with the latest acknowledged commands are erased, and the new member waits forever.",
    caught_by={"liveness"},
)
def _removed_node_erased_early(patch: Any) -> None:
    """Erase the removed nodes as soon as the change is decided, before the new members have the state."""
    patch(node_metadata, "has_quorum_joined", lambda members, joined: True)


@mutant(
    "removed-node-discards-state",
    "A removed node retains the state for the new members.",
    scenario="removed-members-erased-multipaxos",
    consequence="The only state that the new members can fetch lacks the acknowledged commands.",
    caught_by={"state-equality"},
)
def _removed_node_discards_state(patch: Any) -> None:
    """Make a removed node discard its state before the new members have fetched it."""
    next_output = Reconfigurator.next_output

    def mutated(self: Reconfigurator) -> Output | None:
        output = next_output(self)
        if isinstance(output, ReplaceLog) and output.metadata.fence_reason:
            for table in self._driver.access.unchecked_state.tables().values():
                table.replace_contents(table.make_empty())
        return output

    _disable_transition_records(patch)
    patch(Reconfigurator, "next_output", mutated)


@mutant(
    "storage-id-unchecked",
    "A reconfiguration admits a specific data directory, not just a node ID.",
    scenario="same-id-other-disk",
    consequence="A node has joined with a data directory that no reconfiguration admitted.",
    caught_by={"agreement"},
)
def _storage_id_unchecked(patch: Any) -> None:
    """Admit any data directory that has the right node ID."""

    def mutated(epoch: int, members: tuple[MemberInfo, ...], node: NodeId, storage_id: str, *args: Any) -> NodeMetadata:
        storage_ids = {member.node: member.storage_id for member in members}
        return metadata_for_epoch(epoch, members, node, storage_ids.get(node, storage_id), *args)

    patch(EpochInfo, "admits", lambda self, storage_id: bool(self.members))
    patch(reconfiguration, "metadata_for_epoch", mutated)


@mutant(
    "removed-node-participates",
    "A node that a reconfiguration removes stops participating.",
    scenario="shrink-and-grow",
    consequence="A removed node continues to act as a member.",
    caught_by={"agreement"},
)
def _removed_node_participates(patch: Any) -> None:
    """Skip the check that a node is still a member after a reconfiguration."""

    def mutated(*args: Any) -> NodeMetadata:
        return msgspec.structs.replace(metadata_for_epoch(*args), is_member=True, fence_reason="")

    patch(reconfiguration, "metadata_for_epoch", mutated)


@mutant(
    "newer-epoch-ignored",
    "A node that missed a reconfiguration learns of it from its peers.",
    scenario="shrink-and-grow",
    consequence="A member that missed the reconfiguration stays in the old epoch forever.",
    caught_by={"liveness"},
)
def _newer_epoch_ignored(patch: Any) -> None:
    """Never check for membership changes that happened while the node was down."""
    patch(Reconfigurator, "_rank_sources", lambda self, reports, after_epoch: [])


@mutant(
    "new-member-not-queried",
    "A node that missed a reconfiguration can fetch the state from a new member that dials it.",
    scenario="only-new-member-reachable-multipaxos",
    consequence="Two of three members are running, but one does not know the other's address.",
    caught_by={"liveness"},
)
def _new_member_not_queried(patch: Any) -> None:
    """Query only the former members and the nodes in the configuration file."""
    poll = Reconfigurator._poll
    patch(Reconfigurator, "_poll", lambda self, dialers: poll(self, ()))


@mutant(
    "empty-state-exported",
    "A node that has lost its snapshot does not supply the state of its epoch.",
    scenario="source-lost-snapshot",
    caught_by={"scenario"},
)
def _empty_state_exported(patch: Any) -> None:
    """Disable the checks of both the source and the receiver, since either is sufficient."""
    patch(SnapshotStore, "is_state_lost", property(lambda self: False))
    patch(reconfiguration, "NO_SLOT", None)
    patch(EpochHost, "on_log_written", lambda self, output: None)  # The new log has no snapshot to load.


@mutant(
    "older-incarnation-followed",
    "A node does not return to a cluster that preceded its own, even if that cluster is in a later epoch and lists it.",
    scenario="older-incarnation-lists-node",
    caught_by={"scenario"},
)
def _older_incarnation_followed(patch: Any) -> None:
    """Compare epoch numbers across incarnations."""
    rank_sources = Reconfigurator._rank_sources

    def mutated(self: Reconfigurator, reports: Sequence[PeerReport], after_epoch: int) -> list[PeerReport]:
        undated = [report._replace(epoch=report.epoch._replace(incarnation="")) for report in reports]
        return rank_sources(self, undated, after_epoch)

    patch(Reconfigurator, "_rank_sources", mutated)


@mutant(
    "learner-ignores-dialer",
    "A new node that missed its promotion can fetch the state from a member that dials it.",
    scenario="promotion-missed-multipaxos",
    consequence="Two of three members are running, but the new one has an outdated configuration file and stays empty.",
    caught_by={"liveness"},
)
def _learner_ignores_dialer(patch: Any) -> None:
    """Query the nodes that have dialed only if this node has been a member before."""
    poll = Reconfigurator._poll
    patch(Reconfigurator, "_poll", lambda self, dialers: poll(self, dialers if self._has_joined else ()))


@mutant(
    "newer-epoch-polled-once",
    "A node keeps trying to enter a newer epoch for as long as one of its members dials it.",
    scenario="only-new-member-reachable-multipaxos",
    consequence="Two of three members are running, but one stays in the old epoch after a single failed attempt.",
    caught_by={"liveness"},
)
def _newer_epoch_polled_once(patch: Any) -> None:
    """React only to the first handshake from each newer epoch."""
    on_peer_epoch = Reconfigurator.on_peer_epoch

    def mutated(self: Reconfigurator, epoch: int, peer: Peer) -> None:
        if epoch > self._highest_epoch:
            on_peer_epoch(self, epoch, peer)

    patch(Reconfigurator, "on_peer_epoch", mutated)


@mutant(
    "only-best-source-tried",
    "A node that missed a reconfiguration tries every peer that has the new state.",
    scenario="best-source-fenced",
    consequence="Two of three members are healthy, but one keeps asking the fenced third for the state.",
    caught_by={"liveness"},
)
def _only_best_source_tried(patch: Any) -> None:
    """Request the state only from the peer that has applied the most commands."""
    transition = Reconfigurator._transition_from_peers
    patch(Reconfigurator, "_transition_from_peers", lambda self, sources: transition(self, sources[:1]))


@mutant(
    "new-format-used-early",
    "An upgraded node uses the old format until the upgrade is finalized.",
    scenario="versions-change-multipaxos",
    consequence="The upgraded node replays its log and computes different balances, so the replicas diverge.",
    caught_by={"exactly-once", "state-equality"},
)
def _new_format_used_early(patch: Any) -> None:
    """Use the new bank version's accounting rules before the cluster has finalized the upgrade."""

    def set_format(self: Reconfigurator) -> None:
        self._driver.state.application.format = self._config.newest_format

    _after_startup(patch, set_format)


@mutant(
    "log-replayed-by-new-application",
    "A log entry is always applied by the application version of its epoch.",
    scenario="application-upgraded-multipaxos",
    consequence="The upgraded node replays its log with the new rules, which changes acknowledged results.",
    caught_by={"exactly-once", "state-equality", "unexpected-stop"},
)
def _log_replayed_by_new_application(patch: Any) -> None:
    """Run the newest installed application code, whichever version the data directory records."""
    activate_version = ReplicatedState.activate_version

    def mutated(self: ReplicatedState, version: ApplicationVersion | None) -> None:
        activate_version(self, self.installed_versions.newest)
        self.application_version = version or self.application_version

    patch(ReplicatedState, "activate_version", mutated)


@mutant(
    "unknown-format-ignored",
    "A node stops when the cluster switches to a format that it does not support.",
    scenario="versions-change-multipaxos",
    consequence="The node with the old version stays in the old format, so it never rejoins its peers.",
    caught_by={"exactly-once", "liveness", "state-equality"},
)
def _unknown_format_ignored(patch: Any) -> None:
    """Keep using the old bank version's accounting rules after the cluster has finalized the upgrade."""
    next_output = Reconfigurator.next_output

    def mutated(self: Reconfigurator) -> Output | None:
        output = next_output(self)
        if isinstance(output, ReplaceLog):
            state = output.build_state()._replace(format=self._config.newest_format)
            return ReplaceLog(output.metadata, lambda: state)
        return output

    _disable_transition_records(patch)
    patch(ReconfigurationConfig, "supports", lambda self, format_version: True)
    patch(Reconfigurator, "next_output", mutated)


@mutant(
    "removed-node-fenced-early",
    "A removed node that missed the reconfiguration keeps voting until it or a quorum has the next epoch's state.",
    scenario="removed-member-needed-multipaxos",
    caught_by={"liveness"},
)
def _removed_node_fenced_early(patch: Any) -> None:
    """Fence a removed node as soon as it hears of the next epoch."""
    patch(Reconfigurator, "_is_needed_by", lambda self, epoch: iter(()))


@mutant(
    "applied-request-redirected",
    "A node that missed the end of its epoch reports that the outcome of its pending requests is unknown.",
    scenario="request-pending-in-missed-epoch",
    engine="epaxos",
    consequence="A client is told that its request was not applied, although it took effect.",
    caught_by={"reply-integrity"},
)
def _applied_request_redirected(patch: Any) -> None:
    """Redirect the waiting clients to the next epoch, as a node does that has applied the whole log."""
    leave_epoch = EpochHost._leave_epoch

    def mutated(self: EpochHost, output: LeaveEpoch) -> None:
        leave_epoch(self, output._replace(successor=output.next_epoch.members[0]))

    patch(EpochHost, "_leave_epoch", mutated)
