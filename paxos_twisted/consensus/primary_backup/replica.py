"""The primary-backup engine, which combines the primary role, backup role and view changes.

A slot is committed when it is durable on all members of the view. A majority of the cluster decides each view with
Multi-Paxos. [rules 80-83; Lamport, Malkhi, Zhou, Vertical Paxos and Primary-Backup Replication, section 4]
"""

from collections import deque
from collections.abc import Collection, Sequence
from random import Random
from typing import Any, assert_never

from paxos_twisted.common.types import NO_NODE, NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.base_replica import LogReplica
from paxos_twisted.consensus.catch_up import CatchUpReply, CatchUpRequest
from paxos_twisted.consensus.engine import NOTHING_STORED, Batch, DiskState, LinkState, StoredState
from paxos_twisted.consensus.events import Event, RecordRepaired, ViewChanged
from paxos_twisted.consensus.outbox import Outbox
from paxos_twisted.consensus.primary_backup.backup import BackupRole
from paxos_twisted.consensus.primary_backup.heartbeats import HeartbeatManager
from paxos_twisted.consensus.primary_backup.log import LogEntry, ReplicaLog
from paxos_twisted.consensus.primary_backup.messages import (
    LINEAGE_MAX,
    Ack,
    Commit,
    Deposed,
    Heartbeat,
    Message,
    NewView,
    Resign,
    Update,
    ViewChangeRequest,
    ViewDecided,
    ViewLogMessage,
    ViewPreVote,
    ViewPreVoteReply,
    ViewSnapshot,
)
from paxos_twisted.consensus.primary_backup.peers import PeerTracker
from paxos_twisted.consensus.primary_backup.primary_role import PrimaryRole
from paxos_twisted.consensus.primary_backup.primary_tracker import PrimaryTracker
from paxos_twisted.consensus.primary_backup.progress import PrimaryState
from paxos_twisted.consensus.primary_backup.restore import NO_TRUNCATION, restore
from paxos_twisted.consensus.primary_backup.settings import Settings
from paxos_twisted.consensus.primary_backup.view import View, ViewNumber, is_valid_membership
from paxos_twisted.consensus.primary_backup.view_change import ViewChanger
from paxos_twisted.consensus.primary_backup.view_service import LocalViewService, PaxosViewService, ViewService
from paxos_twisted.consensus.read_index import LeaderClaim
from paxos_twisted.consensus.records import AppendRecord, ViewEnteredRecord

NO_VIEW = View(0, ())
"""The placeholder for a node that has not entered any view."""


class PrimaryBackup(LogReplica):
    """A primary-backup replica, which implements `Engine`.

    Args:
        node: This node's ID.
        members: The IDs of all members, including this node.
        settings: The cluster's engine settings.
        rng: The engine's only source of randomness.
        stored: The state that was read from disk.
    """

    name = "primary-backup"
    message_type: Any = Message
    settings: Settings

    def __init__(
        self,
        node: NodeId,
        members: Sequence[NodeId],
        settings: Settings,
        rng: Random,
        stored: StoredState = NOTHING_STORED,
    ) -> None:
        super().__init__(node, members, settings, Outbox())
        restored = restore(stored.records, stored.lost_headers, stored.snapshot, stored.applied)
        self.log: ReplicaLog = restored.log
        self.runs = self.log.entries
        self.recorded_adu = self.log.adu
        self.view_service: ViewService
        if settings.mode == "safe":
            inner_rng = Random(rng.getrandbits(64))
            self.view_service = PaxosViewService(
                node, self.members, settings, inner_rng, self.outbox, restored, stored.member_order
            )
        else:
            self.view_service = LocalViewService(node, self.members, restored)
        self.nonce = rng.getrandbits(62) or 1
        """The ID of this incarnation in the views that it requests."""
        self.entered_view: View = restored.entered_view or NO_VIEW
        """The view whose updates this node accepts. Its number never decreases, even across restarts.

        If its record is corrupt, it has no members, and the node accepts no updates until it receives a `NewView`.
        """
        if self.view_service.needs_majority and restored.lost_view_number > self.entered_view.number:
            self.entered_view = View(restored.lost_view_number, ())
        self.lineage: deque[tuple[ViewNumber, Slot]] = deque(restored.lineage, LINEAGE_MAX)
        self.is_diverged = False
        """Whether this node has committed slots that a later primary lacks. Only possible in no-partitions mode."""
        self.is_leaving = False
        """Whether this node is shutting down."""
        self.peer_tracker = PeerTracker(node, self.peers, self.failure_detector)
        self.primary_tracker = PrimaryTracker(node)
        self.backup_role = BackupRole(self)
        self.primary_role = PrimaryRole(self)
        self.view_changer = ViewChanger(self, rng)
        self.heartbeats = HeartbeatManager(self)

        self.view_service.drain()  # Replay the recovered view log.
        self.view = self.view_service.view
        """The latest view that this node knows of."""
        if self.entered_view.members and self.entered_view.number > self.view.number:
            self.view = self.entered_view
            self.view_service.adopt(self.entered_view)
        self.view_changes = 0
        """The number of view changes since startup."""
        self._crashed: set[NodeId] = set()  # Peers that refuse connections.
        self.outbox.output.decided.extend(restored.decided)

    # Properties

    @property
    def primary(self) -> PrimaryState | None:
        """The replication state while this node is the active primary, and None otherwise."""
        return self.primary_role.primary

    @property
    def adu(self) -> Slot:
        """The last slot of the committed prefix that has been delivered to the driver. It never decreases."""
        return self.log.adu

    @property
    def first_log_slot(self) -> Slot:
        """The first slot that has not been compacted."""
        return self.log.first

    @property
    def round(self) -> int:
        """The latest view number, which serves as the round in the `Engine` interface."""
        return self.view.number

    @property
    def leader(self) -> NodeId:
        """The active primary, or `NO_NODE` if none is known."""
        return self.primary_tracker.leader

    @property
    def role(self) -> str:
        """One of "primary", "candidate", "backup", "joining" (not in the view) or "diverged"."""
        if self.is_diverged:
            return "diverged"
        if self.primary is not None:
            return "primary"
        if self.view_changer.is_in_progress:
            return "candidate"
        return "backup" if self.node in self.view.members else "joining"

    @property
    def accepts_proposals(self) -> bool:
        """Whether this node is the active primary."""
        return self.primary_role.primary is not None

    @property
    def pending_count(self) -> int:
        """The number of client commands that are queued or in flight."""
        return self.primary_role.pending_count

    @property
    def leader_claim(self) -> LeaderClaim | None:
        """The primary's ReadIndex claim, or None on other nodes.

        All required peers must confirm it, because any of them could be the next primary. The read index includes
        inherited slots, which a previous primary may have acknowledged.
        """
        primary = self.primary_role.primary
        if primary is None:
            return None
        required = tuple(sorted(primary.required))
        return LeaderClaim(primary.view.number, max(self.log.adu, primary.stop - 1), required, len(required))

    @property
    def is_eligible(self) -> bool:
        """Whether this node can be in a view: it is not stopping, out of disk space, corrupt or diverged."""
        return not (self.is_leaving or self.disk is DiskState.FULL or self.log.corrupt_slots or self.is_diverged)

    @property
    def not_ready_reason(self) -> str:
        """The reason this node has not caught up, or "" if it has."""
        if self.is_diverged:
            return "this node has committed entries that the primary does not have"
        if self.log.corrupt_slots:
            return "this node has corrupt log entries that have not yet been repaired from its peers"
        return self.readiness.not_ready_reason

    # Inputs

    def on_message(self, src: NodeId, message: Message) -> None:
        """Dispatch a message from peer `src`. The transport has already verified `message.sender`."""
        match message:
            case Update():
                self.backup_role.on_update(message)
            case Ack():
                self.primary_role.on_ack(message)
            case Commit():
                self.backup_role.on_commit(message)
            case Heartbeat():
                self.heartbeats.on_heartbeat(message)
            case ViewLogMessage() | ViewChangeRequest() | ViewSnapshot():
                self.view_service.on_message(src, message)
                self.process_new_views()
            case ViewPreVote():
                self.view_changer.on_pre_vote(message)
            case ViewPreVoteReply():
                self.view_changer.on_pre_vote_reply(message)
            case ViewDecided(view=view):
                if is_valid_membership(view.members):
                    self.on_view(view)
                    self.process_new_views()
            case NewView():
                self.backup_role.on_new_view(message)
            case Deposed():
                self.heartbeats.on_deposed(message)
            case Resign():
                self.heartbeats.on_resign(message)
            case CatchUpRequest():
                self.on_catch_up_request(message)
            case CatchUpReply():
                self.backup_role.on_catch_up_reply(message)
            case _:
                assert_never(message)

    def on_propose(self, batch: Batch) -> None:
        """Queue a batch if this node is the primary and has capacity, and reject it otherwise."""
        primary_role, primary = self.primary_role, self.primary_role.primary
        if (
            primary is not None
            and self.disk is not DiskState.FULL
            and primary_role.pending_count + batch.count <= self.limits.proposals
        ):
            primary_role.queue.add(batch)
            primary_role.propose_queued(primary)
        else:
            self.reject_batch(batch)

    def on_persisted(self, write_no: int) -> None:
        """Mark writes up to `write_no` as durable, in both the command log and the view log."""
        self.outbox.on_persisted(write_no)
        self.outbox.run_durable_callbacks()
        self.view_service.on_persisted(write_no)
        self.process_new_views()

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Handle a change in the connection to `node`."""
        self.view_service.on_link(node, state)
        self.primary_tracker.on_link(node, state is LinkState.UP)
        super().on_link(node, state)
        if state is LinkState.UP:
            self._crashed.discard(node)
            self.primary_role.on_link_up(node)
        elif state is LinkState.REFUSED:
            self._crashed.add(node)
            if node == self.leader:
                self.clear_primary("suspect")
            self.view_changer.poll()
        self.process_new_views()

    def on_disk(self, state: DiskState) -> None:
        """Update the disk state.

        A node with a full disk stores nothing. It remains the primary, to serve reads, only if no backup can replace
        it.
        """
        if state is self.disk:
            return
        self.disk = state
        self.view_service.on_disk(state)
        if state is DiskState.FULL:
            self.primary_role.on_full_disk()
            self.schedule_heartbeat()
        self.process_new_views()

    def set_initial_leader(self, leader: NodeId) -> None:
        """Designate the primary of a new log's first view."""
        self.view_service.set_initial_leader(leader)
        self.view_changer.set_initial_leader(leader)
        self.process_new_views()

    def resign(self, cause: str) -> None:
        """Step down in favor of the first backup, and do not take over for two failure detector timeouts."""
        self.view_changer.pause(2 * self.failure_detector.delay_ms)
        if cause == "stopping":
            self.is_leaving = True
            self.view_service.resign(cause)
        self.primary_role.step_down(cause)
        self.process_new_views()

    def on_snapshot(self, slot: Slot) -> None:
        """Compact the entries that the durable snapshot at `slot` covers, except for a short tail."""
        self._truncate(self.first_retained_slot(slot))
        self.process_new_views()

    def on_installed(self, slot: Slot) -> None:
        """Resume from a peer's durable snapshot at `slot`."""
        if slot > self.log.adu:
            # Return the in-flight commands, whose slots will not be applied individually.
            self.primary_role.step_down("view")
            self.log.skip_to(slot)
        self._truncate(slot + 1)
        self.backup_role.on_log_extended()
        self.process_new_views()

    def _truncate(self, first: Slot) -> None:
        """Compact the entries and records below `first`, preserving the view state."""
        self.log.drop_below(first)
        if first <= 0 or not self.view_service.may_truncate:
            return
        entered_view = self.entered_view
        if entered_view.number:
            self.outbox.persist(
                ViewEnteredRecord(entered_view.number, entered_view.members, entered_view.nonce, NO_TRUNCATION)
            )
        self.view_service.write_snapshot()
        self.truncate_below(first)

    def on_tick(self, now_ms: int) -> None:
        """Advance the clock and run the heartbeat, view change and catch-up timers."""
        self.view_service.on_tick(now_ms)
        self.advance_time(now_ms)
        if self.poll_heartbeat_timer():
            self.outbox.send(self.peers, self.make_heartbeat())
        if self.primary_role.primary is not None:
            self.primary_role.on_tick(self.primary_role.primary)
        elif self.primary_tracker.is_timed_out(self.now_ms, self.failure_detector.delay_ms):
            self.clear_primary("suspect")
        self.process_new_views()
        self.view_changer.poll()
        if self.primary_role.primary is None:  # The primary already has every committed slot.
            self.catch_up_if_behind()
        self.heartbeats.update_readiness()
        self.persist_adu_if_idle()
        self.process_new_views()

    def status(self) -> dict[str, Any]:
        """Return the engine's `/status` fields."""
        common, primary, last_slot = super().status(), self.primary, self.log.entries.stop - 1
        return {
            "role": {"primary": "leader", "candidate": "candidate"}.get(self.role, "follower"),
            "view_role": self.role,
            "round": self.view.number,
            "mode": self.settings.mode,
            "view": {
                "number": self.view.number,
                "entered": self.entered_view.number,
                "primary": self.view.primary,
                "backups": list(self.view.backups),
                "serving": self.leader == self.view.primary,
            },
            **common,
            "detector": common["detector"] | {"policy": "queue"},
            "log": {
                "first_slot": self.log.first,
                "last_slot": last_slot,
                "in_flight_runs": self.primary_role.in_flight_runs,
                "buffered_slots": max(last_slot - self.log.adu, 0) if primary is None else 0,
            },
            "corrupt_slots": [[start, stop] for start, stop in self.log.corrupt_slots],
            "view_log": self.view_service.status(),
        }

    def peer_status(self, node: NodeId) -> dict[str, Any]:
        """Return the `/status` fields for one peer, including its role and acknowledged slot."""
        backups = {} if self.primary is None else self.primary.followers
        return super().peer_status(node) | {
            "eligible": self.peer_tracker.by_id[node].is_eligible,
            "view_role": self._peer_role(node),
            "acked": backups[node].acked if node in backups else NO_SLOT,
        }

    def _peer_role(self, node: NodeId) -> str:
        if node not in self.view.members:
            return "joining" if self.primary is not None and node in self.primary.joining else "none"
        return "primary" if node == self.view.primary else "backup"

    def check_invariants(self) -> None:
        """Assert the invariants that hold between inputs."""
        self.log.check_invariants()
        self.view_service.check_invariants()
        self.primary_role.check_invariants()
        assert self.entered_view.number <= self.view.number or not self.entered_view.members
        assert is_valid_membership(self.view.members)
        assert self.outbox.durable_write_no < self.outbox.output.write_no

    # Views

    def process_new_views(self) -> None:
        """Handle newly decided views until the view service has no more."""
        while views := self.view_service.drain():
            for view in views:
                self.on_view(view)

    def on_view(self, view: View) -> None:
        """Adopt `view` if it is newer, and start or stop serving as the primary accordingly."""
        if view.number <= self.view.number:
            return
        previous, self.view = self.view, view
        self.view_service.adopt(view)
        self.view_changer.on_view(previous, view, self._crashed)
        self.view_changes += 1
        self.outbox.output.events.append(ViewChanged(view.number, view.primary, view.backups))
        is_requested_locally = view.primary == self.node and view.nonce == self.nonce
        is_superseded = view.number < self.primary_tracker.view_number  # A later view already has an active primary.
        if is_requested_locally and not is_superseded and (self.is_eligible or self.primary is not None):
            self.primary_role.start_view(view)
            return
        self.primary_role.step_down("view")
        if self.leader not in (NO_NODE, view.primary) and self.primary_tracker.view_number < view.number:
            self.clear_primary("round")
        self.primary_tracker.lost_ms = self.now_ms

    def enter_view(self, view: View, stop: Slot) -> None:
        """Accept updates only from the primary of `view`, and discard uncommitted entries from `stop` onward."""
        if view.number == self.entered_view.number:
            stop = NO_TRUNCATION  # Re-entering after record corruption. The primary relies on the existing entries.
        self.log.discard_from(stop)
        self.entered_view = view
        self.lineage.append((view.number, stop))
        self.outbox.persist(ViewEnteredRecord(view.number, view.members, view.nonce, stop))

    def persist_entry(self, entry: LogEntry) -> None:
        """Write an entry to the log, along with the current `adu`."""
        self.recorded_adu = self.log.adu
        self.outbox.persist(AppendRecord(entry.view_number, entry.slot, entry.count, entry.body, self.log.adu))

    def commit(self, slot: Slot) -> None:
        """Commit and deliver all slots up to `slot`."""
        was_corrupt = bool(self.log.corrupt_slots)
        self.outbox.output.decided.extend(self.log.commit(slot))
        self.report_if_repaired(was_corrupt)

    def report_if_repaired(self, was_corrupt: bool) -> None:
        """Emit an event if the last corrupt slot has just been repaired."""
        if was_corrupt and not self.log.corrupt_slots:
            self.outbox.output.events.append(RecordRepaired(self.log.adu))

    # Primary tracking

    def make_heartbeat(self) -> Heartbeat:
        """Build a heartbeat request with this node's status."""
        return self.heartbeats.make_heartbeat(is_reply=False)

    def follow(self, leader: NodeId, view_number: ViewNumber) -> None:
        """Record that `leader` is the active primary of `view_number`."""
        if not self.is_diverged:
            self._emit(self.primary_tracker.follow(leader, view_number, self.now_ms))

    def clear_primary(self, cause: str) -> None:
        """Record that there is no longer an active primary."""
        self._emit(self.primary_tracker.clear(cause, self.now_ms))

    def _emit(self, event: Event | None) -> None:
        if event is not None:
            self.outbox.output.events.append(event)

    # Catch-up

    def catch_up_sources(self) -> Collection[NodeId]:
        """Return the peers from which committed slots may be fetched.

        In no-partitions mode, only the current primary qualifies, because other peers may have a divergent history.
        """
        connected = super().catch_up_sources()
        if self.view_service.needs_majority:
            return connected
        if (
            self.entered_view.number != self.view.number
            or self.is_diverged
            or self.entered_view.primary not in connected
        ):
            return ()
        return (self.entered_view.primary,)
