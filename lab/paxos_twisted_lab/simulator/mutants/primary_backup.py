"""Primary-backup mutants that each break one rule [rules 80-83]."""

from functools import partial
from typing import Any

import msgspec

from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.base.catch_up import CatchUpReply
from paxos_twisted.consensus.primary_backup import replica
from paxos_twisted.consensus.primary_backup.log import LogEntry, ReplicaLog
from paxos_twisted.consensus.primary_backup.messages import IMMEDIATE_TYPES, Ack, Heartbeat, NewView, Update
from paxos_twisted.consensus.primary_backup.progress import FollowerProgress, FollowerState, PrimaryState
from paxos_twisted.consensus.primary_backup.replica import PrimaryBackup
from paxos_twisted.consensus.primary_backup.restore import restore
from paxos_twisted.consensus.primary_backup.view import View, ViewChange
from paxos_twisted.consensus.primary_backup.view_service import LocalViewService, PaxosViewService
from paxos_twisted.consensus.records import AppendRecord
from paxos_twisted_lab.simulator.mutation import mutant

primary_backup = partial(mutant, engine="primary-backup")


@primary_backup("pb-ack-before-durable", "A backup acknowledges only durable entries.", caught_by={"promise-integrity"})
def _ack_before_durable(patch: Any) -> None:
    def mutated(self: PrimaryBackup, primary: NodeId) -> None:
        view_number = self.entered_view.number
        if primary in self.peers and view_number == self.view.number:
            self.outbox.send_now((primary,), Ack(self.node, view_number, self.log.last_matching_slot(view_number)))

    patch(PrimaryBackup, "_acknowledge", mutated)


@primary_backup(
    "pb-new-view-before-durable",
    "A primary announces a view only when it is durable.",
    5,
    scenario="primary-dies-announcing",
    caught_by={"promise-integrity"},
)
def _new_view_before_durable(patch: Any) -> None:
    patch(replica, "IMMEDIATE_TYPES", IMMEDIATE_TYPES | {NewView})


@primary_backup(
    "pb-compaction-drops-view-log",
    "Compaction rewrites the view log's promise and votes before it deletes their records.",
    stress="snapshots",
    caught_by={"promise-integrity"},
)
def _compaction_drops_view_log(patch: Any) -> None:
    patch(PaxosViewService, "write_snapshot", lambda self: None)


@primary_backup(
    "pb-own-copy-before-durable", "The primary counts its own copy only when it is durable.", caught_by={"agreement"}
)
def _own_copy_before_durable(patch: Any) -> None:
    patch(PrimaryState, "commit_point", lambda self: _min_acked(self, [self.end]))


def _min_acked(primary: PrimaryState, local_slots: list[Slot]) -> Slot:
    return min([*local_slots, primary.end, *(primary.followers[node].acked for node in primary.required)])


@primary_backup(
    "pb-one-backup-enough",
    "The primary commits only when all backups in the view have the update.",
    caught_by={"agreement"},
)
def _one_backup_enough(patch: Any) -> None:
    def mutated(self: PrimaryState) -> Slot:
        acked = [self.followers[node].acked for node in self.required]
        return min(self.acked, self.end, max(acked, default=self.end))

    patch(PrimaryState, "commit_point", mutated)


@primary_backup(
    "pb-joins-too-early",
    "A node joins the view only when it has every committed slot.",
    scenario="primary-dies-before-catch-up",
    caught_by={"agreement"},
)
def _joins_too_early(patch: Any) -> None:
    def mutated(self: PrimaryBackup, primary: PrimaryState) -> tuple[NodeId, ...]:
        available = [node for node in self.peers if self.voters.can_vote(node)]
        for node in set(available) - primary.required:
            primary.followers[node].state = FollowerState.REQUIRED
        return (self.node, *available)

    patch(PrimaryBackup, "desired_members", mutated)


@primary_backup(
    "pb-minority-view",
    "A view is never smaller than a majority.",
    scenario="primary-loses-disk",
    consequence="The primary acknowledged commands that were only on its own disk. They are lost with that disk.",
    caught_by={"liveness", "scenario"},
)
def _minority_view(patch: Any) -> None:
    patch(PrimaryBackup, "_ensure_quorum", lambda self, members: members)


@primary_backup(
    "pb-stale-update-accepted", "A backup rejects updates from older views.", 400, caught_by={"promise-integrity"}
)
def _stale_update_accepted(patch: Any) -> None:
    on_update = PrimaryBackup._on_update

    def mutated(self: PrimaryBackup, update: Update) -> None:
        if update.view_number < self.entered_view.number and update.sender != self.node:
            entered = self.entered_view
            view = self.view
            self.entered_view = self.view = View(update.view_number, (update.sender, self.node))
            on_update(self, update)
            self.entered_view = entered
            self.view = view
        else:
            on_update(self, update)

    patch(PrimaryBackup, "_on_update", mutated)


@primary_backup(
    "pb-view-without-vote",
    "A majority decides which node is the primary.",
    scenario="pb-competing-takeovers",
    caught_by={"agreement", "uniqueness"},
)
def _view_without_vote(patch: Any) -> None:
    request_change = PaxosViewService.request_change

    def mutated(self: PaxosViewService, change: ViewChange) -> tuple[NodeId, ...]:
        if change.view_number == self.register.view.number:
            self.register.view = View(change.view_number + 1, change.members, change.nonce)
            self._installed_views.append(self.register.view)
        return request_change(self, change)

    patch(PaxosViewService, "request_change", mutated)


@primary_backup(
    "pb-serves-after-restart",
    "A restarted primary does not resume its old view.",
    80,
    "crashes",
    caught_by={"uniqueness"},
)
def _serves_after_restart(patch: Any) -> None:
    init = PrimaryBackup.__init__

    def mutated(self: PrimaryBackup, *args: Any, **kwargs: Any) -> None:
        init(self, *args, **kwargs)
        self.nonce = int(self.node)
        if self.view.primary == self.node and self.view.nonce == self.nonce:
            self._start_view(self.view)

    patch(PrimaryBackup, "__init__", mutated)


@primary_backup(
    "pb-successor-drops-entries",
    "A new primary keeps all of its entries, since they may be committed.",
    caught_by={"agreement"},
)
def _successor_drops_entries(patch: Any) -> None:
    start_view = PrimaryBackup._start_view

    def mutated(self: PrimaryBackup, view: View) -> None:
        self.log.discard_from(self.log.adu + 1)
        start_view(self, view)

    patch(PrimaryBackup, "_start_view", mutated)


@primary_backup(
    "pb-stale-entries-counted",
    "A backup ignores entries from older views that the new primary lacks.",
    120,
    caught_by={"agreement", "promise-integrity"},
)
def _stale_entries_counted(patch: Any) -> None:
    patch(ReplicaLog, "last_matching_slot", lambda self, view_number: self.end)


@primary_backup("pb-catch-up-sends-uncommitted", "Catch-up sends only committed entries.", caught_by={"agreement"})
def _catch_up_sends_uncommitted(patch: Any) -> None:
    on_fetch = PrimaryBackup.on_catch_up_request

    def mutated(self: PrimaryBackup, request: Any) -> None:
        if request.slot < self.log.first or self.log.end <= self.log.adu:
            on_fetch(self, request)
            return
        entries = list(self.log.iter_entries(request.slot, self.log.end + 1, 10**6))
        body = b"".join(entry.body for entry in entries)
        count = sum(entry.count for entry in entries)
        self.outbox.send((request.sender,), CatchUpReply(self.node, request.slot, count, body, self.log.adu))

    patch(PrimaryBackup, "on_catch_up_request", mutated)


@primary_backup(
    "pb-restart-loses-log", "A restart restores all acknowledged entries.", stress="crashes", caught_by={"agreement"}
)
def _restart_loses_log(patch: Any) -> None:
    def mutated(entries: Any, *rest: Any) -> Any:
        return restore([entry for entry in entries if not isinstance(entry, AppendRecord)], *rest)

    patch(replica, "restore", mutated)


@primary_backup(
    "pb-reply-before-commit", "Clients receive results only for committed commands.", caught_by={"agreement"}
)
def _reply_before_commit(patch: Any) -> None:
    patch(PrimaryState, "commit_point", lambda self: self.end)


@primary_backup(
    "pb-later-view-ignored",
    "A primary steps down when it learns of a later view.",
    5,
    scenario="pb-false-suspicion",
    consequence="The old primary knows of a later view but keeps serving in its own.",
    caught_by={"liveness", "scenario"},
)
def _later_view_ignored(patch: Any) -> None:
    on_view = PrimaryBackup._on_view
    on_new_view = PrimaryBackup._on_new_view
    on_heartbeat = PrimaryBackup._on_heartbeat

    def mutated(self: PrimaryBackup, view: View) -> None:
        if self.primary is None or view.primary == self.node:
            on_view(self, view)

    def mutated_on_new_view(self: PrimaryBackup, message: NewView) -> None:
        if self.primary is None:
            on_new_view(self, message)

    def mutated_on_heartbeat(self: PrimaryBackup, heartbeat: Heartbeat) -> None:
        on_heartbeat(self, heartbeat if self.primary is None else msgspec.structs.replace(heartbeat, is_serving=False))

    patch(PrimaryBackup, "_on_view", mutated)
    patch(PrimaryBackup, "_on_heartbeat", mutated_on_heartbeat)
    patch(PrimaryBackup, "_on_new_view", mutated_on_new_view)


@primary_backup(
    "pb-superseded-primary-commits",
    "A new primary vouches only for slots that were committed in earlier views.",
    5,
    scenario="superseded-primary",
    caught_by={"agreement"},
)
def _superseded_primary_commits(patch: Any) -> None:
    make_new_view = PrimaryBackup._make_new_view

    def mutated(self: PrimaryBackup, primary: PrimaryState) -> NewView:
        return msgspec.structs.replace(make_new_view(self, primary), start=primary.start)

    patch(PrimaryBackup, "_make_new_view", mutated)


@primary_backup(
    "pb-fetched-slots-announced",
    "A primary reports as committed only the slots that were committed in its own view or an earlier one.",
    5,
    scenario="superseded-primary-streams",
    caught_by={"agreement"},
)
def _fetched_slots_announced(patch: Any) -> None:
    make_update = PrimaryBackup._make_update

    def mutated(self: PrimaryBackup, primary: PrimaryState, entry: LogEntry) -> Update:
        return msgspec.structs.replace(make_update(self, primary, entry), commit=self.adu)

    patch(PrimaryBackup, "_make_update", mutated)


@primary_backup(
    "pb-lower-ack-ignored",
    "The primary resends the slots that a restarted node no longer acknowledges.",
    10,
    scenario="joining-node-restarts",
    consequence="The joining node lacks a slot that the primary never resends, so the view cannot change.",
    caught_by={"liveness"},
)
def _lower_ack_ignored(patch: Any) -> None:
    on_ack = FollowerProgress.on_ack
    patch(FollowerProgress, "on_ack", lambda self, slot, *args: on_ack(self, max(slot, self.acked), *args))


@primary_backup(
    "pb-stream-starts-at-heartbeat",
    "The primary streams to a joining node from its last acknowledgment.",
    10,
    scenario="joining-node-loses-fetched-slot",
    consequence="The primary skips a slot that the node reported in a heartbeat and then lost, so it never joins.",
    caught_by={"liveness"},
)
def _stream_starts_at_heartbeat(patch: Any) -> None:
    stream = PrimaryBackup._stream

    def mutated(self: PrimaryBackup, primary: PrimaryState, node: NodeId, follower: FollowerProgress) -> None:
        if node not in primary.view.members and not follower.in_flight_bytes:
            follower.next_slot = max(follower.next_slot, self.catch_up.peer_adus.get(node, -1) + 1)
        stream(self, primary, node, follower)

    patch(PrimaryBackup, "_stream", mutated)


@primary_backup(
    "pb-view-change-not-relayed",
    "A node that cannot reach the view log's leader requests its view change through a peer.",
    5,
    scenario="pb-chain",
    consequence="The primary can neither commit nor remove its unreachable backup, and no backup replaces it.",
    caught_by={"liveness"},
)
def _view_change_not_relayed(patch: Any) -> None:
    patch(PaxosViewService, "_request_relay", lambda self: None)


@primary_backup(
    "pb-later-view-fetched",
    "In no-partitions mode, a node fetches no slots of a view that it has not entered.",
    5,
    scenario="no-partitions-early-catch-up",
    caught_by={"scenario"},
)
def _later_view_fetched(patch: Any) -> None:
    patch(PrimaryBackup, "catch_up_sources", lambda self: {self.entered_view.primary} & {*self.peers})


@primary_backup(
    "pb-unannounced-view-wins",
    "In no-partitions mode, a takeover supersedes the views that crashed nodes never announced.",
    5,
    scenario="no-partitions-unannounced-view",
    caught_by={"scenario"},
)
def _unannounced_view_wins(patch: Any) -> None:
    patch(LocalViewService, "_get_later_proposals", lambda self: {})


@primary_backup(
    "pb-takeover-excludes-restarted-node",
    "In no-partitions mode, a takeover after a total failure includes the nodes that it waited for.",
    5,
    scenario="no-partitions-total-failure",
    caught_by={"scenario"},
)
def _takeover_excludes_restarted_node(patch: Any) -> None:
    patch(LocalViewService, "_knows_later_views", lambda self: {*self.view.members} <= {self.node, *self._heartbeats})


@primary_backup(
    "pb-removal-unconfirmed",
    "In no-partitions mode, a primary commits without a running node only once that node knows of its removal.",
    5,
    scenario="no-partitions-full-disk",
    caught_by={"scenario"},
)
def _removal_unconfirmed(patch: Any) -> None:
    patch(LocalViewService, "_is_running", lambda self, peer: False)


@primary_backup(
    "pb-copied-state-diverges",
    "In no-partitions mode, the state with which a node enters an epoch is no evidence of a split brain.",
    5,
    scenario="no-partitions-missed-epoch",
    caught_by={"liveness"},
)
def _copied_state_diverges(patch: Any) -> None:
    find_split = LocalViewService.find_split

    def mutated(self: LocalViewService, new_view: NewView, adu: Slot) -> Slot | None:
        self._entered_view = self._entered_view or replica.NO_VIEW
        return find_split(self, new_view, adu)

    patch(LocalViewService, "find_split", mutated)
