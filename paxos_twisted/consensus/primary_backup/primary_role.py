"""The primary role: assigning slots, replicating entries and committing them once all backups acknowledge."""

from collections import deque
from typing import TYPE_CHECKING

from paxos_twisted.common.limits import ALPHA_MAX
from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.engine import Batch, DiskState, ReturnedBatch
from paxos_twisted.consensus.events import ReproposalFinished, SteppedDown
from paxos_twisted.consensus.primary_backup.log import LogEntry
from paxos_twisted.consensus.primary_backup.messages import Ack, Commit, NewView, Resign, Update
from paxos_twisted.consensus.primary_backup.progress import FollowerProgress, PrimaryState
from paxos_twisted.consensus.primary_backup.proposal_queue import ProposalQueue
from paxos_twisted.consensus.primary_backup.view import FIRST_VIEW_NUMBER, View, ViewNumber

if TYPE_CHECKING:
    from paxos_twisted.consensus.primary_backup.replica import PrimaryBackup


class PrimaryRole:
    """The component that replicates commands while this node is the primary."""

    def __init__(self, replica: "PrimaryBackup") -> None:
        self.replica = replica
        self.outbox = replica.outbox
        self.log = replica.log
        self.primary: PrimaryState | None = None
        """The replication state while this node is the active primary, and None otherwise."""
        self.alpha = min(replica.settings.alpha, ALPHA_MAX)
        self.queue = ProposalQueue(self.alpha, replica.limits.run_bytes)
        self._announced_commit = NO_SLOT
        self._first_client_slot: Slot = 0  # Earlier slots were inherited from a previous primary.
        self._in_flight: deque[tuple[Slot, int]] = deque()  # The (stop slot, size) of each uncommitted entry.
        self._in_flight_bytes = 0
        self._disk_full_grace_until_ms = 0

    @property
    def pending_count(self) -> int:
        """The number of client commands that are queued or in flight."""
        if self.primary is None:
            return 0
        return self.queue.count + max(self.primary.end - max(self.log.adu, self._first_client_slot - 1), 0)

    @property
    def in_flight_runs(self) -> int:
        """The number of uncommitted entries."""
        return len(self._in_flight)

    def start_view(self, view: View) -> None:
        """Become or remain the primary, in a view that this incarnation requested or was designated for.

        As a member of the previous view, this node stores every committed slot, but it may not know which entries after
        `adu` were committed. It therefore replicates all of them again in the new view before any new command.
        """
        replica, log, outbox = self.replica, self.log, self.outbox
        end = log.end
        replica.enter_view(view, end + 1)
        start = log.adu + 1
        if self.primary is None:
            self._first_client_slot = end + 1
        primary = PrimaryState(replica.node, view, start, end, replica.peers, replica.settings.phase2_ms)
        primary.is_takeover_complete = self.primary is not None  # A continuing primary inherits nothing.
        self.primary = primary
        self._in_flight.clear()
        self._in_flight_bytes = 0
        for entry in list(log.merge_entries(start, end + 1, view.number, self.replica.limits.run_bytes)):
            self._append(entry)
        outbox.when_durable(self._on_durable, (view.number, end))
        new_view = self.make_new_view(primary)
        if replica.view_service.needs_majority:
            outbox.send(replica.peers, new_view)
        else:
            # Only the local disk records this view number, which must not be reused after a crash. NewView therefore
            # waits for the write, and updates wait for each backup's first acknowledgment.
            outbox.send_after(replica.peers, new_view)
            for follower in primary.followers.values():
                follower.is_streaming = False
        replica.follow(replica.node, view.number)
        replica.schedule_heartbeat()
        self._announced_commit = NO_SLOT
        for backup in view.backups:
            self.stream(primary, backup, primary.followers[backup])
        outbox.run_durable_callbacks()
        self.advance_commit(primary)

    def make_new_view(self, primary: PrimaryState) -> NewView:
        """Build the announcement of the primary's view."""
        lineage = () if self.replica.view_service.needs_majority else tuple(self.replica.lineage)
        return NewView(self.replica.node, primary.view, primary.start, primary.stop, lineage)

    # Replication

    def propose_queued(self, primary: PrimaryState) -> None:
        """Assign slots to the queued commands that fit in the window, and persist and send them in parallel."""
        view_number = primary.view.number
        previous_end = primary.end
        while self.queue.count:
            free_slots = self.log.adu + self.alpha - primary.end
            if free_slots <= 0 or self._in_flight_bytes >= self.replica.limits.window_bytes:
                break
            batch = self.queue.take(free_slots)
            assert batch is not None
            entry = LogEntry(primary.end + 1, view_number, batch.body, batch.count)
            primary.end = entry.stop - 1
            self._append(entry)
            self._send_update(primary, entry)
        if primary.end > previous_end:
            self.outbox.when_durable(self._on_durable, (view_number, primary.end))

    def _append(self, entry: LogEntry) -> None:
        """Append an entry to the local log and count it against the window."""
        self.log.put(entry)
        self.replica.persist_entry(entry)
        self._in_flight.append((entry.stop, len(entry.body)))
        self._in_flight_bytes += len(entry.body)

    def _on_durable(self, position: tuple[ViewNumber, Slot]) -> None:
        """Count a durable local write as the primary's own acknowledgment."""
        view_number, slot = position
        primary = self.primary
        if primary is not None and view_number == primary.view.number and slot > primary.acked:
            primary.acked = slot
            self.advance_commit(primary)

    def _send_update(self, primary: PrimaryState, entry: LogEntry) -> None:
        """Send a new entry to the followers that are ready for it. The rest receive it through `stream`."""
        receivers: list[NodeId] = []
        window = self.replica.limits.window_bytes
        for node, follower in primary.followers.items():
            if follower.is_streaming and follower.next_slot == entry.slot and follower.in_flight_bytes < window:
                follower.on_sent(entry, self.replica.now_ms)
                receivers.append(node)
        if receivers:
            self.outbox.send(tuple(receivers), self._make_update(primary, entry))
            self._announced_commit = self.log.adu

    def _make_update(self, primary: PrimaryState, entry: LogEntry) -> Update:
        return Update(self.replica.node, primary.view.number, entry.slot, entry.body, self.log.adu, entry.count)

    def stream(self, primary: PrimaryState, node: NodeId, follower: FollowerProgress) -> None:
        """Send `node` its unsent entries, up to its flow control window."""
        if not follower.is_streaming or follower.next_slot > primary.end:
            return
        if follower.next_slot < self.log.first:
            self.outbox.output.snapshot_requesters.append(node)
            follower.rewind(self.log.first, self.replica.settings.delay_ms)
        free_bytes = self.replica.limits.window_bytes - follower.in_flight_bytes
        for entry in self.log.iter_entries(
            follower.next_slot, primary.end + 1, min(free_bytes, self.replica.limits.catch_up_bytes)
        ):
            follower.on_sent(entry, self.replica.now_ms)
            self.outbox.send((node,), self._make_update(primary, entry))
            if follower.next_slot <= primary.end and node not in primary.view.members:
                self.replica.catch_up_bytes_sent += len(entry.body)

    def on_link_up(self, node: NodeId) -> None:
        """Immediately retransmit everything that may have been lost with the previous connection to `node`."""
        primary = self.primary
        if primary is None or not (follower := primary.followers[node]).is_streaming:
            return
        if not follower.has_entered:
            self.outbox.send((node,), self.make_new_view(primary))
        if follower.in_flight_bytes:
            follower.rewind(self.log.first, follower.resend_ms)
            self.stream(primary, node, follower)

    def on_ack(self, ack: Ack) -> None:
        """Record a follower's progress, advance the commit point and send more entries."""
        primary = self.primary
        if primary is None or ack.view_number != primary.view.number or ack.slot > primary.end:
            return
        follower = primary.followers[ack.sender]
        if not follower.is_streaming and ack.sender in primary.view.members:
            follower.is_streaming = True
            self.stream(primary, ack.sender, follower)
        if not follower.on_ack(ack.slot, self.replica.now_ms, self.replica.settings.phase2_ms):
            return
        self.advance_commit(primary)
        if self.primary is primary:
            if follower.next_slot <= primary.end:
                self.stream(primary, ack.sender, follower)
            if ack.sender in primary.joining and ack.sender not in primary.requested:
                self.replica.view_changer.reconcile_members(primary)
                self.replica.process_new_views()

    def advance_commit(self, primary: PrimaryState) -> None:
        """Commit the slots that all required nodes have acknowledged, and refill the window."""
        commit = primary.commit_point()
        if commit > self.log.adu:
            self.replica.commit(commit)
            while self._in_flight and self._in_flight[0][0] <= commit + 1:
                self._in_flight_bytes -= self._in_flight.popleft()[1]
            self.propose_queued(primary)
        if not primary.is_takeover_complete and self.log.adu >= primary.stop - 1:
            primary.is_takeover_complete = True
            self.outbox.output.events.append(ReproposalFinished(primary.view.number))

    # Timers and stepping down

    def on_full_disk(self) -> None:
        """Start a grace period in which to learn whether the backups have free space."""
        self._disk_full_grace_until_ms = self.replica.now_ms + 2 * self.replica.settings.heartbeat_ms

    def on_tick(self, primary: PrimaryState) -> None:
        """Step down if necessary. Otherwise, retransmit overdue entries and announce the commit point."""
        replica = self.replica
        cause = self._step_down_cause(primary)
        if cause:
            if cause == "disk-slow":
                replica.view_changer.pause(4 * replica.failure_detector.delay_ms)
            self.step_down(cause)
            return
        for node, follower in primary.followers.items():
            if not follower.is_streaming:
                continue
            if follower.is_overdue(replica.now_ms):
                follower.rewind(self.log.first, replica.settings.delay_ms)
            if follower.has_entered or node in primary.view.members:
                self.stream(primary, node, follower)
        if self._announced_commit < self.log.adu:
            receivers = tuple(node for node, follower in primary.followers.items() if follower.has_entered)
            self.outbox.send(receivers, Commit(replica.node, primary.view.number, self.log.adu))
            self._announced_commit = self.log.adu

    def _step_down_cause(self, primary: PrimaryState) -> str:
        replica = self.replica
        if (
            replica.view_service.needs_majority
            and not replica.is_quorum_active()
            and primary.required - replica.failure_detector.connected()
        ):
            return "quorum"  # This node can neither commit nor change the view, but another node might.
        if (
            replica.disk is DiskState.FULL
            and replica.now_ms >= self._disk_full_grace_until_ms
            and len(replica.peer_tracker.takeover_members(replica.view)) > 1
        ):
            return "disk-full"
        if replica.disk_lag_ms > replica.settings.disk_slow_ms and replica.count_fast_disks(primary.view.backups):
            return "disk-slow"  # The local disk is the bottleneck, and a backup has a faster one.
        return ""

    def step_down(self, cause: str) -> None:
        """Stop serving. This is always safe, because clients only receive results from committed slots."""
        replica, primary = self.replica, self.primary
        if primary is None:
            return
        self.primary = None
        reason = "disk-full" if cause == "disk-full" else "not-leader"
        returned = self.outbox.output.returned
        returned.extend(ReturnedBatch(batch, False, reason) for batch in self.queue.drain())
        start = max(self._first_client_slot, self.log.adu + 1)
        for entry in list(self.log.iter_entries(start, primary.end + 1, 2**62)):
            returned.append(ReturnedBatch(Batch(entry.body, entry.count), True, reason))
        self._in_flight.clear()
        self._in_flight_bytes = 0
        replica.view_changer.cancel()
        view_number = primary.view.number
        self.outbox.output.events.append(SteppedDown(view_number, "round" if cause == "view" else cause))
        if cause not in ("view", "reconfigured"):
            self.outbox.send(replica.peers, Resign(replica.node, view_number, replica.is_leaving))
        leader_change_causes = {
            "requested": "handover",
            "stopping": "handover",
            "reconfigured": "handover",
            "quorum": "quorum",
        }
        replica.clear_primary(leader_change_causes.get(cause, "round"))

    def check_invariants(self) -> None:
        """Assert that the replication state is consistent with the view and the log."""
        replica, primary = self.replica, self.primary
        assert self._in_flight_bytes == sum(size for _, size in self._in_flight)
        if primary is None:
            assert not self.queue.count
            assert not self._in_flight
            return
        assert primary.view == replica.view == replica.entered_view
        assert primary.view.primary == replica.node == replica.leader
        assert primary.view.nonce == replica.nonce or primary.view.number == FIRST_VIEW_NUMBER
        assert self.log.last_matching_slot(primary.view.number) == primary.end
        assert primary.requested <= primary.joining
        assert all(follower.acked <= primary.end for follower in primary.followers.values())
