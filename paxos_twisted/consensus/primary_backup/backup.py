"""The backup role: entering views, storing updates and applying catch-up replies."""

from typing import TYPE_CHECKING

from paxos_twisted.common.limits import ALPHA_MAX
from paxos_twisted.common.types import NO_NODE, NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.catch_up import CatchUpReply
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.consensus.events import SplitBrainDetected
from paxos_twisted.consensus.primary_backup.log import LogEntry
from paxos_twisted.consensus.primary_backup.messages import Ack, Commit, Deposed, NewView, Update
from paxos_twisted.consensus.primary_backup.view import is_valid_membership
from paxos_twisted.consensus.records import DecisionRecord
from paxos_twisted.protocol.command import is_valid_run

if TYPE_CHECKING:
    from paxos_twisted.consensus.primary_backup.replica import PrimaryBackup


class BackupRole:
    """The component that handles messages from the primary."""

    def __init__(self, replica: "PrimaryBackup") -> None:
        self.replica = replica
        self.outbox = replica.outbox
        self.log = replica.log
        self._primary_commit = NO_SLOT  # May be beyond the end of the local log.

    def on_new_view(self, new_view: NewView) -> None:
        """Enter and acknowledge the view that a primary has announced, unless it is stale."""
        replica, view = self.replica, new_view.view
        if replica.is_diverged or replica.disk is DiskState.FULL:
            return
        if view.primary != new_view.sender or not is_valid_membership(view.members) or new_view.start > new_view.stop:
            return
        if view.number < max(replica.view.number, replica.entered_view.number):
            self.outbox.send((new_view.sender,), Deposed(replica.node, replica.view))
            return
        replica.on_view(view)
        if view.number > replica.entered_view.number or not replica.entered_view.members:
            if self._has_diverged(new_view):
                return
            replica.enter_view(view, new_view.stop)
            # A member of the view already stores the committed values of all earlier slots.
            if replica.node in view.members and self.log.end >= new_view.start - 1:
                replica.commit(new_view.start - 1)
        replica.catch_up.record_peer_progress(new_view.sender, new_view.start - 1)
        replica.follow(new_view.sender, view.number)
        self._acknowledge(new_view.sender)

    def _has_diverged(self, new_view: NewView) -> bool:
        """Detect a split brain in no-partitions mode, and stop participating if there was one.

        The first view in the primary's lineage that this node did not enter started without the slots from its `stop`
        onward. If this node committed any of them, two primaries were active at once.
        """
        replica = self.replica
        if replica.view_service.needs_majority:
            return False
        stop = next(
            (stop for view_number, stop in new_view.lineage if view_number > replica.entered_view.number), new_view.stop
        )
        if self.log.adu < stop:
            return False
        replica.is_diverged = True
        replica.clear_primary("round")
        self.outbox.output.events.append(SplitBrainDetected(new_view.sender, stop, self.log.adu))
        return True

    def on_update(self, update: Update) -> None:
        """Store an update from the current primary and acknowledge it."""
        replica, view_number = self.replica, self.replica.entered_view.number
        if update.view_number < replica.view.number:
            self.outbox.send((update.sender,), Deposed(replica.node, replica.view))
            return
        stop = update.slot + update.count
        if (
            update.view_number != view_number  # The primary resends NewView to nodes that have not entered its view.
            or update.sender != replica.entered_view.primary
            or replica.is_diverged
            or replica.disk is DiskState.FULL
            or stop > self.log.adu + 2 * ALPHA_MAX
            or not is_valid_run(update.values, update.count)
        ):
            return
        replica.primary_tracker.record_contact(update.sender, replica.now_ms)
        if stop > self.log.adu + 1:
            entry = LogEntry(update.slot, view_number, update.values, update.count)
            if entry.slot <= self.log.adu:
                entry = entry.split(self.log.adu + 1)[1]
            if self.log.put(entry):
                replica.persist_entry(entry)
        self._commit_to(update.commit)
        self._acknowledge(update.sender)

    def on_commit(self, commit: Commit) -> None:
        """Advance the commit point as reported by the current primary."""
        replica = self.replica
        if (
            commit.view_number == replica.entered_view.number
            and commit.sender == replica.entered_view.primary
            and not replica.is_diverged
        ):
            replica.primary_tracker.record_contact(commit.sender, replica.now_ms)
            self._commit_to(commit.slot)

    def on_log_extended(self) -> None:
        """Recheck the commit point and acknowledge, after catch-up or a snapshot has extended the log."""
        self._commit_to(self._primary_commit)
        self._acknowledge(self.replica.entered_view.primary)

    def _commit_to(self, commit: Slot) -> None:
        """Commit up to the primary's commit point, as far as the local entries are from the current view."""
        self._primary_commit = max(self._primary_commit, commit)
        target = min(self._primary_commit, self.log.last_matching_slot(self.replica.entered_view.number))
        if target > self.log.adu:
            self.replica.commit(target)

    def _acknowledge(self, primary: NodeId) -> None:
        """Acknowledge the matching prefix once it is durable."""
        replica, view_number = self.replica, self.replica.entered_view.number
        if primary not in (replica.node, NO_NODE) and view_number == replica.view.number:
            self.outbox.send_after((primary,), Ack(replica.node, view_number, self.log.last_matching_slot(view_number)))

    def on_catch_up_reply(self, reply: CatchUpReply) -> None:
        """Store and deliver committed values from a peer, then request more if needed."""
        replica = self.replica
        if replica.is_diverged or replica.primary is not None or replica.disk is DiskState.FULL:
            return
        replica.catch_up.record_peer_progress(reply.sender, reply.adu)
        if (
            reply.sender not in replica.catch_up_sources()
            or not reply.count
            or not is_valid_run(reply.values, reply.count)
        ):
            return
        was_corrupt = bool(self.log.corrupt_slots)
        run = self.log.learn(reply.slot, reply.count, reply.values)
        if run is not None:
            self.outbox.persist(DecisionRecord(run.slot, run.count, run.body))
            self.outbox.output.decided.append(run)
            replica.report_if_repaired(was_corrupt)
            self.on_log_extended()
        replica.continue_catch_up()
