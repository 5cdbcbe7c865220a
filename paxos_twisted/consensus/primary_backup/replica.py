"""The primary-backup engine, in which a primary replicates its log to the backups of the current view.

::

    client ──> primary ── Update ──> each backup ── Ack, once it is durable ──> primary ── Commit ──> each backup

A slot is committed when it is durable on all members of the view, so any member can take over with its own log. A
majority of the cluster decides each view with Multi-Paxos; see `view_service`. A node moves between these roles::

    joining ── view adds it ──> backup ── primary lost ──> candidate ── its view is decided ──> primary
       ^                        │  ^                           │                                   │
       └── view removes it ─────┘  └── another node takes over ┴────────────── step down ──────────┘

The primary also changes the view, to remove a backup that has failed or to add a node that has caught up. `progress`
shows the steps of a join.

The methods follow the order of the protocol: replication and commit, view changes, and then maintenance. The rules that
comments cite are in `docs/protocol-rules.md`. [rules 80-83; Lamport, Malkhi, Zhou, Vertical Paxos and Primary-Backup
Replication, section 4]
"""

from collections import deque
from collections.abc import Callable, Collection, Sequence
from functools import partial, wraps
from random import Random
from typing import Any, Concatenate, assert_never

from paxos_twisted.common.limits import ALPHA_MAX
from paxos_twisted.common.types import NO_NODE, NO_SLOT, NodeId, Role, Slot
from paxos_twisted.consensus.base.base_replica import LogReplica
from paxos_twisted.consensus.base.batch_queue import BatchQueue
from paxos_twisted.consensus.base.catch_up import CatchUpReply, CatchUpRequest
from paxos_twisted.consensus.base.outbox import Outbox
from paxos_twisted.consensus.engine import (
    NOTHING_STORED,
    Batch,
    DiskState,
    LinkState,
    ReturnCause,
    ReturnedBatch,
    StoredState,
)
from paxos_twisted.consensus.events import (
    CampaignStarted,
    Event,
    LeaderChangeCause,
    ReproposalFinished,
    SplitBrainDetected,
    StepDownCause,
    SteppedDown,
    ViewChanged,
    ViewChangeRequested,
)
from paxos_twisted.consensus.holds import Hold
from paxos_twisted.consensus.primary_backup.log import LogEntry, ReplicaLog
from paxos_twisted.consensus.primary_backup.messages import (
    IMMEDIATE_TYPES,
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
from paxos_twisted.consensus.primary_backup.pre_vote import PreVoteTracker, RejoinBackoff
from paxos_twisted.consensus.primary_backup.primary_tracker import PrimaryTracker
from paxos_twisted.consensus.primary_backup.progress import FollowerProgress, FollowerState, PrimaryState
from paxos_twisted.consensus.primary_backup.restore import restore
from paxos_twisted.consensus.primary_backup.settings import Mode, Settings
from paxos_twisted.consensus.primary_backup.view import (
    FIRST_VIEW_NUMBER,
    View,
    ViewChange,
    ViewNumber,
    ViewRole,
    first_view,
    is_valid_membership,
)
from paxos_twisted.consensus.primary_backup.view_service import LocalViewService, PaxosViewService, ViewService
from paxos_twisted.consensus.read_index import LeaderClaim
from paxos_twisted.consensus.records import AppendRecord, DecisionRecord, ViewEnteredRecord
from paxos_twisted.protocol.command import is_valid_run

NO_VIEW = View(0, ())
"""The placeholder for a node that has not entered any view."""

JOIN_LAG_SLOTS_MAX = 4096
"""Maximum lag at which the primary streams updates to a node outside the view. Beyond it, the node catches up first."""


def _may_decide_views[**Args](
    method: Callable[Concatenate[PrimaryBackup, Args], None],
) -> Callable[Concatenate[PrimaryBackup, Args], None]:
    """Wrap an input of the engine, so that the views that it has decided are adopted before the next input.

    Handlers thus only talk to the view service, and the view never changes under them as a side effect.
    """

    @wraps(method)
    def handle(self: PrimaryBackup, /, *args: Args.args, **kwargs: Args.kwargs) -> None:
        method(self, *args, **kwargs)
        while self.view_service.has_work and (views := self.view_service.drain()):
            for view in views:
                self._on_view(view)

    return handle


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
        super().__init__(node, members, settings, Outbox(IMMEDIATE_TYPES))
        restored = restore(stored.records, stored.snapshot)
        self.log: ReplicaLog = restored.log
        self.runs = self.log.entries
        self.recorded_adu = self.log.adu
        self.peer_tracker = PeerTracker(node, self.voters, self.links, settings)
        self.primary_tracker = PrimaryTracker(node)
        self.view_service: ViewService
        if settings.mode == Mode.NO_PARTITIONS:
            first_primary = first_view(members, stored.member_order).primary
            self.view_service = LocalViewService(
                node, first_primary, restored, self.failure_detector, self.primary_tracker
            )
        else:
            inner_rng = Random(rng.getrandbits(64))
            self.view_service = PaxosViewService(
                node, self.members, settings, inner_rng, self.outbox, restored, stored.member_order
            )
        self.quorum_size = self.view_service.quorum_size
        self.voters.quorum_size = self.quorum_size
        self.nonce = rng.getrandbits(62) or 1
        """The ID of this boot in the views that it requests."""
        self.entered_view: View = restored.entered_view or NO_VIEW
        """The view whose updates this node accepts. Its number never decreases, even across restarts."""
        self.is_diverged = False
        """Whether this node has committed slots that a later primary lacks. Only possible in no-partitions mode."""
        self.is_leaving = False
        """Whether this node is shutting down."""
        self._primary_commit = NO_SLOT  # May be beyond the end of the local log.

        self.primary: PrimaryState | None = None
        """The replication state while this node is the active primary, and None otherwise."""
        self.alpha = min(self.settings.alpha, ALPHA_MAX)
        self.queue = BatchQueue(self.alpha, self.limits.run_bytes)
        self._announced_commit = NO_SLOT
        self._first_client_slot: Slot = 0  # Earlier slots were inherited from a previous primary.
        self._in_flight: deque[tuple[Slot, int]] = deque()  # The (stop slot, size) of each uncommitted entry.
        self._in_flight_bytes = 0

        self.pre_vote_tracker = PreVoteTracker(self.node, self.quorum_size, settings.phase1_ms, rng, self.links)
        self.rejoin_backoff = RejoinBackoff(self.settings.delay_ms)
        self._takeover_hold = Hold(self.voters.disk_allowance)
        self._adu_at_request = (0, NO_SLOT)  # The last requested view number, and `adu` at its first request.
        self._last_denied: ViewPreVote | None = None  # The last pre-vote denied because the primary was live.

        self.view_service.drain()  # Replay the recovered view log.
        self.view = self.view_service.view
        """The latest view that this node knows of."""
        if self.entered_view.number > self.view.number:
            self.view = self.entered_view
        self.view_changes = 0
        """The number of view changes since startup."""
        self.outbox.output.decided.extend(restored.decided)

    # Input and output

    @_may_decide_views
    def on_message(self, src: NodeId, message: Message) -> None:
        """Dispatch a message from peer `src`. The transport has already verified `message.sender`."""
        match message:
            case Update():
                self._on_update(message)
            case Ack():
                self._on_ack(message)
            case Commit():
                self._on_commit(message)
            case Heartbeat():
                self._on_heartbeat(message)
            case ViewLogMessage() | ViewChangeRequest() | ViewSnapshot():
                self.view_service.on_message(src, message)
            case ViewPreVote():
                self._on_pre_vote(message)
            case ViewPreVoteReply():
                self._on_pre_vote_reply(message)
            case ViewDecided(view=view):
                if is_valid_membership(view.members):
                    self._on_view(view)
            case NewView():
                self._on_new_view(message)
            case Deposed():
                self._on_deposed(message)
            case Resign():
                self._on_resign(message)
            case CatchUpRequest():
                self.on_catch_up_request(message)
            case CatchUpReply():
                self._on_catch_up_reply(message)
            case _:
                assert_never(message)

    def on_propose(self, batch: Batch) -> None:
        """Queue a batch if this node is the primary and has capacity, and reject it otherwise."""
        batch.validate()
        primary = self.primary
        if (
            primary is not None
            and self.disk is not DiskState.FULL
            and self.pending_count + batch.count <= self.limits.proposals
        ):
            self.queue.add(batch)
            self._propose_queued(primary)
        else:
            self.reject_batch(batch)

    @_may_decide_views
    def on_persisted(self, write_no: int) -> None:
        """Mark writes up to `write_no` as durable, in both the command log and the view log."""
        super().on_persisted(write_no)
        self.view_service.on_persisted(write_no)

    @_may_decide_views
    def on_tick(self, now_ms: int) -> None:
        """Advance the clock and run the heartbeat, view change and catch-up timers."""
        self._tick_current_view(now_ms)
        self._poll_view_change()
        if self.primary is None:  # The primary already has every committed slot.
            self.catch_up_if_behind()
        self._check_readiness()
        self.persist_adu_if_idle()

    @_may_decide_views
    def _tick_current_view(self, now_ms: int) -> None:
        """Run the timers of the view service, the heartbeat and this node's role."""
        self.view_service.on_tick(now_ms, self.now_ms)
        self.voters.successors = self.view.members  # No other node is sure to have all committed slots.
        self.advance_time(now_ms)
        self.peer_tracker.on_tick()
        if self.poll_heartbeat_timer():
            self.outbox.send(self.peers, self.make_heartbeat())
        if self.primary is not None:
            self._tick_primary(self.primary)
        elif self._has_primary_failed():
            self._clear_primary(LeaderChangeCause.SUSPECT)

    # Replication: the primary sends updates

    def _propose_queued(self, primary: PrimaryState) -> None:
        """Assign slots to the queued commands that fit in the window, and persist and send them in parallel."""
        view_number = primary.view.number
        previous_end = primary.end
        while self.queue.count:
            free_slots = self.log.adu + self.alpha - primary.end
            if free_slots <= 0 or self._in_flight_bytes >= self.limits.window_bytes:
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
        self._persist_entry(entry)
        self._in_flight.append((entry.stop, len(entry.body)))
        self._in_flight_bytes += len(entry.body)

    def _persist_entry(self, entry: LogEntry) -> None:
        """Write an entry to the log, along with the current `adu`."""
        self.recorded_adu = self.log.adu
        self.outbox.persist(AppendRecord(entry.view_number, entry.slot, entry.count, entry.body, self.log.adu))

    def _send_update(self, primary: PrimaryState, entry: LogEntry) -> None:
        """Send a new entry to the followers that are ready for it. The rest receive it through `_stream`."""
        receivers: list[NodeId] = []
        window = self.limits.window_bytes
        for node, follower in primary.followers.items():
            if follower.is_streaming and follower.next_slot == entry.slot and follower.in_flight_bytes < window:
                follower.on_sent(entry, self.now_ms)
                receivers.append(node)
        if receivers:
            self.outbox.send(tuple(receivers), self._make_update(primary, entry))
            self._announced_commit = primary.committed

    def _make_update(self, primary: PrimaryState, entry: LogEntry) -> Update:
        return Update(self.node, primary.view.number, entry.slot, entry.body, primary.committed, entry.count)

    # Replication: a backup stores and acknowledges them

    def _on_update(self, update: Update) -> None:
        """Store an update from the current primary and acknowledge it."""
        view_number = self.entered_view.number
        # Rejecting older views is what stops a deposed primary. Suppose that node 1 is cut off, and that node 2 takes
        # over and commits y in slot 5. If nodes 2 and 3 then acknowledged a delayed update from node 1 with x for
        # slot 5, node 1 would commit x in the same slot. [rule 82]
        if update.view_number < self.view.number:
            self.outbox.send((update.sender,), Deposed(self.node, self.view))
            return
        stop = update.slot + update.count
        if (
            update.view_number != view_number  # The primary resends NewView to nodes that have not entered its view.
            or update.sender != self.entered_view.primary
            or self.is_diverged
            or self.disk is DiskState.FULL
            # Inherited slots can extend arbitrarily far beyond `adu`, and may be unable to commit without this node.
            or update.slot > self.log.last_matching_slot(view_number) + 2 * ALPHA_MAX
            or not is_valid_run(update.values, update.count)
        ):
            return
        self.primary_tracker.record_contact(update.sender, self.now_ms)
        if stop > self.log.adu + 1:
            entry = LogEntry(update.slot, view_number, update.values, update.count)
            if entry.slot <= self.log.adu:
                entry = entry.split(self.log.adu + 1)[1]
            if self.log.put(entry):
                self._persist_entry(entry)
        self._commit_to(update.commit)
        self._acknowledge(update.sender)

    def _acknowledge(self, primary: NodeId) -> None:
        """Acknowledge the matching prefix once it is durable.

        The outbox holds the Ack until then. Otherwise, the primary could reply to a client while this node loses the
        entry in a power failure. This node could later take over, and assign the slot to another command. [rule 80]
        """
        view_number = self.entered_view.number
        if primary not in (self.node, NO_NODE) and view_number == self.view.number:
            self.outbox.send((primary,), Ack(self.node, view_number, self.log.last_matching_slot(view_number)))

    # Commit

    def _on_ack(self, ack: Ack) -> None:
        """Record a follower's progress, advance the commit point and send more entries."""
        primary = self.primary
        # An Ack from an earlier view refers to that view's entries. If a delayed Ack for x in slot 5 counted for y,
        # then y would commit without that backup, which could later take over without it.
        if primary is None or ack.view_number != primary.view.number or ack.slot > primary.end:
            return
        follower = primary.followers[ack.sender]
        if not follower.on_ack(ack.slot, self.now_ms, self.settings.phase2_ms):
            return
        self._advance_commit(primary)
        self._stream(primary, ack.sender, follower)
        if follower.state is FollowerState.REQUIRED:
            self._reconcile_members(primary)

    def _on_durable(self, position: tuple[ViewNumber, Slot]) -> None:
        """Count a durable local write as the primary's own acknowledgment."""
        view_number, slot = position
        primary = self.primary
        # A write from an earlier view does not count. Its slots may since have been assigned to other commands, which
        # would then commit before they are durable here.
        if primary is not None and view_number == primary.view.number and slot > primary.acked:
            primary.acked = slot
            self._advance_commit(primary)

    def _advance_commit(self, primary: PrimaryState) -> None:
        """Commit the slots that all required nodes have acknowledged, and refill the window."""
        commit = primary.commit_point()
        primary.committed = max(primary.committed, commit)
        if commit > self.log.adu:
            self._commit(commit)
            while self._in_flight and self._in_flight[0][0] <= commit + 1:
                self._in_flight_bytes -= self._in_flight.popleft()[1]
            self._propose_queued(primary)
        if not primary.is_takeover_complete and self.log.adu >= primary.stop - 1:
            primary.is_takeover_complete = True
            self.outbox.output.events.append(ReproposalFinished(primary.view.number))

    def _commit(self, slot: Slot) -> None:
        """Commit and deliver all slots up to `slot`."""
        self.outbox.output.decided.extend(self.log.commit(slot))

    def _on_commit(self, commit: Commit) -> None:
        """Advance the commit point as reported by the current primary."""
        # Only the entered view's commit point applies to the local entries. If this node holds x in slot 5 from view 2,
        # and view 3 commits y there, a Commit from view 3 would make it apply x.
        if (
            commit.view_number == self.entered_view.number
            and commit.sender == self.entered_view.primary
            and not self.is_diverged
        ):
            self.primary_tracker.record_contact(commit.sender, self.now_ms)
            self._commit_to(commit.slot)

    def _commit_to(self, commit: Slot) -> None:
        """Commit up to the primary's commit point, as far as the local entries are from the current view."""
        self._primary_commit = max(self._primary_commit, commit)
        # The commit point can arrive before the entries that it covers. Until they do, those slots may hold different
        # commands from an earlier view, which must not be applied. See `ReplicaLog.last_matching_slot`.
        target = min(self._primary_commit, self.log.last_matching_slot(self.entered_view.number))
        if target > self.log.adu:
            self._commit(target)

    def announce_decisions(self, peers: tuple[NodeId, ...]) -> None:
        """Send the commit point to those of `peers` that receive the log, whether or not they are in the view."""
        if (primary := self.primary) is not None:
            receivers = tuple(node for node, peer in primary.followers.items() if peer.has_entered and node in peers)
            self.outbox.send(receivers, Commit(self.node, primary.view.number, primary.committed))

    # Flow control and retransmission

    def _tick_primary(self, primary: PrimaryState) -> None:
        """Step down if necessary. Otherwise, retransmit overdue entries and announce the commit point."""
        is_too_slow = self.peer_tracker.is_persistently_slow(self.node) and self.voters.has_successor(self.node)
        cause = StepDownCause.DISK_SLOW if is_too_slow else self.check_quorum()
        if cause is not None:
            if is_too_slow or self.voters.should_replace(self.node):
                self._takeover_hold.restart(self.now_ms, self.demotion_wait)
            self._step_down(cause)
            return
        for node, follower in primary.followers.items():
            if not follower.is_streaming:
                continue
            if self.links.is_overdue((node,), follower.waited_ms(self.now_ms), follower.resend_ms):
                self._retransmit(primary, node, follower)
            self._stream(primary, node, follower)
        if self._announced_commit < primary.committed:
            receivers = tuple(node for node, follower in primary.followers.items() if follower.has_entered)
            self.outbox.send(receivers, Commit(self.node, primary.view.number, primary.committed))
            self._announced_commit = primary.committed

    def _stream(self, primary: PrimaryState, node: NodeId, follower: FollowerProgress) -> None:
        """Send `node` its unsent entries, up to its flow control window."""
        if not follower.is_streaming or follower.next_slot > primary.end:
            return
        if follower.next_slot < self.log.first:
            self.outbox.output.snapshot_requesters.append(node)
            follower.rewind(self.log.first, self.settings.delay_ms)
        free_bytes = self.limits.window_bytes - follower.in_flight_bytes
        for entry in self.log.iter_entries(
            follower.next_slot, primary.end + 1, min(free_bytes, self.limits.catch_up_bytes)
        ):
            follower.on_sent(entry, self.now_ms)
            self.outbox.send((node,), self._make_update(primary, entry))
            if follower.next_slot <= primary.end and node not in primary.view.members:
                self.catch_up_bytes_sent += len(entry.body)

    def _retransmit(self, primary: PrimaryState, node: NodeId, follower: FollowerProgress) -> None:
        """Repeat the entries that `node` has not acknowledged, except for those that are still on their way."""
        stop = follower.on_timeout(partial(self.links.is_in_transit, node), self.now_ms)
        if stop >= follower.next_slot or follower.acked + 1 < self.log.first:
            follower.rewind(self.log.first, self.settings.delay_ms)
            return
        for entry in self.log.iter_entries(follower.acked + 1, stop, self.limits.catch_up_bytes):
            self.outbox.send((node,), self._make_update(primary, entry))

    def _resume_streaming(self, node: NodeId) -> None:
        """Immediately retransmit everything that may have been lost with the previous connection to `node`."""
        primary = self.primary
        if primary is None or not (follower := primary.followers[node]).is_streaming:
            return
        if not follower.has_entered:
            self._resend_new_view(primary, (node,))
        if follower.in_flight_bytes:
            follower.rewind(self.log.first, follower.resend_ms)
            self._stream(primary, node, follower)

    # Changing the view: requesting one

    def _poll_view_change(self) -> None:
        """Start any view change that is due: a change of backups on the primary, or a takeover on a backup."""
        now_ms = self.now_ms
        if not self.has_started:
            return
        # The candidate merely detected the failure first.
        if self._last_denied is not None and self.leader == NO_NODE:
            pre_vote, self._last_denied = self._last_denied, None
            self._on_pre_vote(pre_vote)
        if self.pre_vote_tracker.is_expired(now_ms):
            self.pre_vote_tracker.back_off(now_ms, self.failure_detector.delay_ms)
        primary = self.primary
        if primary is not None:
            self._advance_joins(primary)
            self._reconcile_members(primary)
        else:
            self._take_over_if_due()

    def _take_over_if_due(self) -> None:
        view = self.view
        view_service = self.view_service
        if view_service.pending_change is not None and (self.leader != NO_NODE or not self.is_eligible):
            view_service.cancel_request()
        stagger_ms = self.peer_tracker.rank(view) * self.failover_ms // 2
        if (
            self.leader != NO_NODE
            or not self.is_eligible
            or self.voters.should_replace(self.node)
            or self.node not in view.members
            or self._takeover_hold.is_active(self.now_ms)
            or self.now_ms < self.pre_vote_tracker.next_attempt_ms
            or self._is_changing_view
            or self.now_ms < self.primary_tracker.lost_ms + stagger_ms
        ):
            return
        if len(self.links_up) + 1 >= self.quorum_size and view_service.may_request_change():
            self.outbox.output.events.append(CampaignStarted())
            self._start_pre_vote(is_takeover=True)

    def _start_pre_vote(self, is_takeover: bool) -> None:
        pre_vote = self.pre_vote_tracker.start(self.view.number, is_takeover, self.now_ms)
        if self.pre_vote_tracker.record_vote():
            self._on_pre_vote_won()  # This node is a quorum by itself.
        else:
            self.outbox.send(self.peers, pre_vote)

    def _on_pre_vote(self, pre_vote: ViewPreVote) -> None:
        """Grant a pre-vote unless it is for a stale view or would depose a live primary."""
        granted = pre_vote.view_number >= self.view.number
        timeout_ms = self.failure_detector.timeout_ms(self.leader)
        has_live_primary = self.primary_tracker.has_live_primary(self.now_ms, timeout_ms)
        if granted and pre_vote.is_takeover and has_live_primary and self.leader != pre_vote.sender:
            granted = False
            self._last_denied = pre_vote
        self.outbox.send((pre_vote.sender,), ViewPreVoteReply(self.node, pre_vote.campaign_id, granted))

    def _on_pre_vote_reply(self, reply: ViewPreVoteReply) -> None:
        """Count a pre-vote reply and request the view change on a majority."""
        if self.pre_vote_tracker.record_vote(reply):
            self._on_pre_vote_won()

    def _on_pre_vote_won(self) -> None:
        """Request the view change if it is still needed."""
        primary = self.primary
        if primary is not None:
            members = self.desired_members(primary)
            if not self._matches_current_view(primary, members):
                primary.on_view_requested(members)
                self._request_view(members)
        elif self.leader == NO_NODE and self.is_eligible and self.node in self.view.members:
            # Only a member of the view may take over. The primary commits without the other nodes, so one of them could
            # start its view without an acknowledged write, and assign that slot to another command.
            self._request_view(self.peer_tracker.takeover_members(self.view))

    def _request_view(self, members: tuple[NodeId, ...]) -> None:
        assert members[0] == self.node
        members = self._ensure_quorum(members)
        # A retry keeps the `adu` of the first request, which may already have been decided. Slots that were fetched in
        # between can then come from a later view, and `_start_view` must not announce them as committed.
        if self._adu_at_request[0] <= self.view.number:
            self._adu_at_request = self.view.number + 1, self.log.adu
        self.outbox.output.events.append(ViewChangeRequested(self.view.number + 1, members[1:]))
        receivers = self.view_service.request_change(ViewChange(self.view.number, members, self.nonce))
        self.outbox.send(receivers, self.make_heartbeat())

    def _ensure_quorum(self, members: tuple[NodeId, ...]) -> tuple[NodeId, ...]:
        """Return `members` if they form a quorum. Otherwise, keep all current members, even if commits stall.

        If quorums are majorities, each then has a node that stores all committed slots and can take over. [rule 82]

        Suppose instead that the primary of three nodes removed both backups, acknowledged x and then lost its disk. The
        other two nodes would be a healthy majority, but x would be gone.
        """
        if len(members) >= self.quorum_size:
            return members
        return (self.node, *(node for node in self.view.members if node != self.node))

    @property
    def _is_changing_view(self) -> bool:
        """Whether a pre-vote or a view change request is pending."""
        return self.view_service.pending_change is not None or self.pre_vote_tracker.is_pending

    def _cancel_view_change(self) -> None:
        """Abandon any pending pre-vote or view change request."""
        self.pre_vote_tracker.end()
        self.view_service.cancel_request()

    # Changing the view: starting it

    def _on_view(self, view: View) -> None:
        """Adopt `view` if it is newer, and start or stop serving as the primary accordingly."""
        if view.number <= self.view.number:
            return
        previous, self.view = self.view, view
        self.view_service.adopt(view)
        self._finish_view_change(previous, view)
        self.view_changes += 1
        self.outbox.output.events.append(ViewChanged(view.number, view.primary, view.backups))
        # Only the boot that requested a view may serve in it. Suppose that a primary sends x for slot 5 and
        # crashes before its own copy is durable. If it resumed the view after the restart, it would assign slot 5 to y.
        # An Ack names only a slot and a view, so a backup's Ack for x would count for y.
        is_requested_locally = view.primary == self.node and view.nonce == self.nonce
        is_superseded = view.number < self.primary_tracker.view_number  # A later view already has an active primary.
        if is_requested_locally and not is_superseded and (self.is_eligible or self.primary is not None):
            self._start_view(view)
            return
        self._step_down(StepDownCause.ROUND)
        if self.leader not in (NO_NODE, view.primary) and self.primary_tracker.view_number < view.number:
            self._clear_primary(LeaderChangeCause.ROUND)
        self.primary_tracker.lost_ms = self.now_ms

    def _finish_view_change(self, previous: View, view: View) -> None:
        """Cancel pending requests after a view change, and back off removed nodes unless they crashed."""
        self._cancel_view_change()
        for node, peer in self.peer_tracker.by_id.items():
            if node in previous.members and node not in view.members and not peer.has_crashed:
                self.rejoin_backoff.on_removed(node, self.now_ms)

    def _start_view(self, view: View) -> None:
        """Become or remain the primary, in a view that this boot requested or was designated for.

        As a member of the previous view, this node stores every committed slot, but it may not know which entries after
        `adu` were committed. It therefore replicates all of them again in the new view before any new command.

        Suppose that the old primary commits x in slot 5, replies to the client and crashes before it tells the backups.
        If this node dropped x as uncommitted, it would assign slot 5 to another command, and the write would be lost.
        """
        log = self.log
        outbox = self.outbox
        end = log.end
        self._enter_view(view, end + 1)
        start = log.adu + 1
        if self.primary is None:
            self._first_client_slot = end + 1
        primary = PrimaryState(self.node, view, start, end, self.peers, self.settings.phase2_ms)
        primary.is_takeover_complete = self.primary is not None  # A continuing primary inherits nothing.
        requested_number, requested_adu = self._adu_at_request
        if self.primary is None and requested_number == view.number:
            # Slots fetched since the request may come from a later view, so the backups may store other values there.
            # Suppose that this node's view 3 is decided and replaced without its knowledge. View 4 commits y in slot 5,
            # which this node fetches before it starts view 3. If its NewView declared slot 5 committed, a backup that
            # still holds x there from view 2 would apply x.
            primary.announced_start = requested_adu + 1
            primary.committed = requested_adu
        self.primary = primary
        self._in_flight.clear()
        self._in_flight_bytes = 0
        for entry in list(log.merge_entries(start, end + 1, view.number, self.limits.run_bytes)):
            self._append(entry)
        # NewView makes the backups discard entries, so it waits until this node has durably left the old view. Suppose
        # that node 3 has acknowledged x, which this node never received, and discards it on the NewView. If this node
        # crashed before its write, it would restart in the old view, and could give the old primary the last Ack that x
        # needs. Node 3 could then take over without x, and an acknowledged write would be lost.
        outbox.send(self.peers, self._make_new_view(primary))
        outbox.when_durable(self._start_streaming, primary)
        outbox.when_durable(self._on_durable, (view.number, end))
        self._follow(self.node, view.number)
        self.schedule_heartbeat()
        self._announced_commit = NO_SLOT
        outbox.run_durable_callbacks()
        self._advance_commit(primary)

    def _enter_view(self, view: View, stop: Slot) -> None:
        """Accept updates only from the primary of `view`, and discard uncommitted entries from `stop` onward."""
        # The entries below `stop` are kept, although the primary will send them again. They may be committed, and if
        # the primary crashed before sending them, this node could take over without an acknowledged write.
        self.log.discard_from(stop)
        self.entered_view = view
        self._primary_commit = NO_SLOT  # A commit point vouches only for the entries of its own view.
        self.view_service.on_view_entered(view, stop)
        self.outbox.persist(ViewEnteredRecord(view.number, view.members, view.nonce, stop))

    def _start_streaming(self, primary: PrimaryState) -> None:
        """Start sending updates to the backups, which would have ignored any that overtook the NewView."""
        primary.is_view_durable = True
        if self.primary is primary:
            primary.start_backups()
            for backup in primary.view.backups:
                self._stream(primary, backup, primary.followers[backup])

    def _make_new_view(self, primary: PrimaryState) -> NewView:
        """Build the announcement of the primary's view."""
        return NewView(self.node, primary.view, primary.announced_start, primary.stop, self.view_service.lineage)

    def _resend_new_view(self, primary: PrimaryState, receivers: tuple[NodeId, ...]) -> None:
        """Repeat the NewView if the first one has been sent. It does not depend on any later write."""
        # An earlier copy would overtake the write that the first one is waiting for. See `_start_view` for the harm.
        if primary.is_view_durable:
            self.outbox.send_now(receivers, self._make_new_view(primary))

    def _on_new_view(self, new_view: NewView) -> None:
        """Enter and acknowledge the view that a primary has announced, unless it is stale."""
        view = new_view.view
        if self.is_diverged:
            return
        if view.primary != new_view.sender or not is_valid_membership(view.members) or new_view.start > new_view.stop:
            return
        if view.number < self.view.number:
            self.outbox.send((new_view.sender,), Deposed(self.node, self.view))
            return
        self._on_view(view)
        if self.disk is DiskState.FULL:
            return
        # A view is entered only once. The primary repeats its NewView with the original `stop`, so entering again would
        # discard entries that this node has acknowledged in the meantime, and that may be committed.
        if view.number > self.entered_view.number:
            if (split := self.view_service.find_split(new_view, self.log.adu)) is not None:
                self.is_diverged = True
                self._clear_primary(LeaderChangeCause.ROUND)
                self.outbox.output.events.append(SplitBrainDetected(new_view.sender, split, self.log.adu))
                return
            self._enter_view(view, new_view.stop)
            # A member of the view already stores the committed values of all earlier slots. Any other node may still
            # hold x in a slot in which a view that it missed has committed y, and would apply x.
            if self.node in view.members and self.log.end >= new_view.start - 1:
                self._commit(new_view.start - 1)
        self.catch_up.record_peer_progress(new_view.sender, new_view.start - 1)
        self._follow(new_view.sender, view.number)
        self._acknowledge(new_view.sender)

    @_may_decide_views
    def set_initial_leader(self, leader: NodeId) -> None:
        """Designate the primary of a new log's first view."""
        if self.view_service.on_designated(leader):
            self._start_first_view(leader)

    def _start_first_view(self, leader: NodeId) -> None:
        """Let the designated `leader` serve in the first view, or request a new one if a backup is unavailable.

        Nothing needs to be persisted first. The designation does not survive a restart, so the view is used only once.
        """
        view = self.view
        if leader != self.node:
            self.pre_vote_tracker.next_attempt_ms = self.now_ms + self.settings.delay_ms
        elif (members := self.peer_tracker.takeover_members(view)) == view.members and self.is_eligible:
            self.outbox.output.events.append(ViewChanged(view.number, view.primary, view.backups))
            self._start_view(view)
        else:
            self._request_view(members)

    # Adding and removing backups

    def _advance_joins(self, primary: PrimaryState) -> None:
        """Move each node outside the view through the next step of its join. `progress` has a diagram of the steps.

        A node first has to acknowledge the current view. The primary sends it a NewView in reply to each heartbeat
        until it does. Once the node is required, `_reconcile_members` starts a pre-vote, and `_on_pre_vote_won`
        requests the view that includes it.
        """
        for node, follower in primary.followers.items():
            if follower.is_member:
                continue
            if not follower.has_entered or not self.peer_tracker.is_keeping_up(primary, node):
                if follower.is_streaming:
                    primary.cancel_join(node)
                    self._advance_commit(primary)
                continue
            if follower.state is FollowerState.OUTSIDE and self._may_start_join(primary, node):
                primary.start_join(node, self.settings.phase2_ms)
                self._stream(primary, node, follower)
            primary.require_if_caught_up(node)

    def _may_start_join(self, primary: PrimaryState, node: NodeId) -> bool:
        """Return whether a node has nearly caught up by itself, and is either welcome again or needed."""
        next_slot = primary.followers[node].acked + 1
        if next_slot < self.log.first or self.log.adu - next_slot > JOIN_LAG_SLOTS_MAX:
            return False
        return self.rejoin_backoff.may_rejoin(node, self.now_ms) or self._lacks_backups(primary)

    def _reconcile_members(self, primary: PrimaryState) -> None:
        """Start a view change if a backup has failed or a joining node has caught up."""
        if self._is_changing_view or self.now_ms < self.pre_vote_tracker.next_attempt_ms:
            return
        members = self.desired_members(primary)
        if not self._matches_current_view(primary, members) and self.view_service.may_request_change():
            self._start_pre_vote(is_takeover=False)

    def desired_members(self, primary: PrimaryState) -> tuple[NodeId, ...]:
        """Return the members that the view should have."""
        return self._ensure_quorum(self._healthy_members(primary))

    def _healthy_members(self, primary: PrimaryState) -> tuple[NodeId, ...]:
        # A joining node needs every committed slot before it becomes a member, because a member may take over. That
        # includes the inherited slots, which may have been committed without this node's knowledge. If node 3 joined
        # without slot 5 and this node crashed, node 3 could take over and replace an acknowledged write there.
        committed = max(self.log.adu, primary.stop - 1)
        return self.peer_tracker.select_members(primary, committed)

    def _matches_current_view(self, primary: PrimaryState, members: tuple[NodeId, ...]) -> bool:
        return members == primary.view.members and not primary.requested - set(members)

    def _lacks_backups(self, primary: PrimaryState) -> bool:
        """Return whether so few members are healthy that the rejoin backoff should be ignored."""
        return len(self._healthy_members(primary)) < max(self.quorum_size, 2)

    # Stepping down

    def _step_down(self, cause: StepDownCause, successor: NodeId = NO_NODE) -> None:
        """Stop serving. This is always safe, because clients only receive results from committed slots."""
        primary = self.primary
        if primary is None:
            return
        self.primary = None
        returned = self.outbox.output.returned
        # Queued commands were never sent, so they can be rejected. Those in the log have an unknown outcome, because a
        # backup may take over and commit them. A client that was told that such a command had failed could submit it as
        # a new request, and it would be executed twice.
        returned.extend(ReturnedBatch(batch, False, ReturnCause.NOT_LEADER) for batch in self.queue.drain())
        start = max(self._first_client_slot, self.log.adu + 1)
        for entry in list(self.log.iter_entries(start, primary.end + 1, 2**62)):
            returned.append(ReturnedBatch(Batch(entry.body, entry.count), True, ReturnCause.NOT_LEADER))
        self._in_flight.clear()
        self._in_flight_bytes = 0
        self._cancel_view_change()
        view_number = primary.view.number
        self.outbox.output.events.append(SteppedDown(view_number, cause))
        if cause not in (StepDownCause.ROUND, StepDownCause.RECONFIGURED):
            self.outbox.send(self.peers, Resign(self.node, view_number, self.is_leaving, successor))
        failure = LeaderChangeCause.QUORUM if cause == StepDownCause.QUORUM else LeaderChangeCause.ROUND
        self._clear_primary(LeaderChangeCause.HANDOVER if cause.is_handover else failure)

    def _on_deposed(self, deposed: Deposed) -> None:
        """Adopt the later view that a peer has reported."""
        if not is_valid_membership(deposed.view.members) or deposed.view.primary == self.node:
            return  # This node learns of its own next view from the view log.
        self._on_view(deposed.view)

    def check_successor(self, node: NodeId) -> str:
        """Return the reason that `node` cannot take over from this primary, or "" if it can."""
        if problem := super().check_successor(node):
            return problem
        return "" if node in self.view.members else f"node {node} is not a backup in the current view"

    @_may_decide_views
    def resign(self, cause: StepDownCause, successor: NodeId = NO_NODE) -> None:
        """Step down in favor of `successor` or the first backup, and hold back for longer than the backups do."""
        cause = StepDownCause(cause)
        self._takeover_hold.restart(self.now_ms, self.compute_wait(failovers=2, successor=successor))
        if cause == StepDownCause.STOPPING:
            self.is_leaving = True
            self.view_service.on_stopping()
        self._step_down(cause, successor)

    def _on_resign(self, resign: Resign) -> None:
        """Record a primary's resignation, and take over if this node is next."""
        self.peer_tracker.by_id[resign.sender].resigned_view_number = resign.view_number
        if resign.is_leaving:
            self.voters.on_leaving(resign.sender)
        if resign.sender == self.leader and resign.view_number >= self.primary_tracker.view_number:
            self._clear_primary(LeaderChangeCause.HANDOVER)
            if resign.successor == self.node:
                self.peer_tracker.successor_view_number = resign.view_number
                self._takeover_hold.release()  # This node may itself have resigned a moment ago.
            elif resign.successor in self.peers:
                self._takeover_hold.restart(self.now_ms, self.compute_wait(failovers=1, successor=resign.successor))
        self._poll_view_change()

    # Catch-up

    def catch_up_sources(self) -> Collection[NodeId]:
        """Return the peers from which committed slots may be fetched."""
        return self._trusted_peers() if self.view_service.may_fetch() else ()

    def _trusted_peers(self) -> frozenset[NodeId]:
        return self.view_service.select_trusted(self.failure_detector.connected() - {self.node})

    def _on_catch_up_reply(self, reply: CatchUpReply) -> None:
        """Store and deliver committed values from a peer, then request more if needed."""
        # A reply can arrive after this node has become the primary, and may contain slots of a later view. They would
        # replace entries that it has already sent, so it could send two commands for one slot in the same view.
        if self.is_diverged or self.primary is not None or self.disk is DiskState.FULL:
            return
        self.catch_up.record_peer_progress(reply.sender, reply.adu)
        if (
            reply.sender not in self.catch_up_sources()
            or not reply.count
            or not is_valid_run(reply.values, reply.count)
        ):
            return
        run = self.log.learn(reply.slot, reply.count, reply.values)
        if run is not None:
            # The record comes first, so that the Ack from `_on_log_extended` waits for it. Otherwise, this node could
            # be admitted to the view on the strength of slots that a crash then erases.
            self.outbox.persist(DecisionRecord(run.slot, run.count, run.body))
            self.outbox.output.decided.append(run)
            self._on_log_extended()
            if run.slot == reply.slot:  # Otherwise, the primary's updates are bringing the same slots.
                self.continue_catch_up()

    def _on_log_extended(self) -> None:
        """Recheck the commit point and acknowledge, after catch-up or a snapshot has extended the log."""
        self._commit_to(self._primary_commit)
        self._acknowledge(self.entered_view.primary)

    def _check_readiness(self) -> None:
        """Compare this node's progress with that of a quorum. Only the primary can do without any peer."""
        self.update_readiness(self._trusted_peers(), max(self.quorum_size - 1, int(self.primary is None)))

    # Failure detection

    def make_heartbeat(self) -> Heartbeat:
        """Build a heartbeat request with this node's status."""
        return self._make_heartbeat(self.now_ms, is_reply=False)

    def make_heartbeat_reply(self, stamp: int, confirmed: View | None = None) -> Heartbeat:
        """Build the reply to a heartbeat, which may confirm the view that it proposes."""
        return self._make_heartbeat(stamp, confirmed, is_reply=True)

    def _make_heartbeat(self, stamp: int, confirmed: View | None = None, *, is_reply: bool) -> Heartbeat:
        return Heartbeat(
            sender=self.node,
            is_reply=is_reply,
            view_number=self.round,
            entered_view_number=self.entered_view.number,
            is_serving=self.primary is not None,
            adu=self.log.adu,
            first=self.log.first,
            proposal=self.view_service.proposal,
            confirmed_view_number=confirmed.number if confirmed else None,
            stamp=stamp,
            **self.health._asdict(),
        )

    def _on_heartbeat(self, heartbeat: Heartbeat) -> None:
        """Record a peer's status, reply if it is a request, and reconcile any difference in views."""
        sender = heartbeat.sender
        self.voters.on_heartbeat(heartbeat)
        self.view_service.on_heartbeat(heartbeat)
        if not self.is_diverged:
            self.catch_up.record_peer_progress(sender, heartbeat.adu, heartbeat.first)
        if heartbeat.is_reply:
            self.on_heartbeat_answered(sender, heartbeat.stamp)
        else:
            self.links.on_heartbeat(sender, heartbeat.stamp)
            self.outbox.send((sender,), self.make_heartbeat_reply(heartbeat.stamp, heartbeat.proposal))
        if heartbeat.is_serving and heartbeat.view_number >= self.view.number:
            if heartbeat.view_number > self.view.number:
                self._step_down(StepDownCause.ROUND)  # A later view has an active primary.
            self._follow(sender, heartbeat.view_number)
        elif heartbeat.is_serving:
            self.outbox.send((sender,), Deposed(self.node, self.view))
        elif sender == self.leader:
            self._clear_primary(LeaderChangeCause.HANDOVER)
        primary = self.primary
        if primary is not None and not heartbeat.is_reply:
            follower = primary.followers[sender]
            is_ack_missing = not follower.has_entered or follower.acked < heartbeat.adu
            if heartbeat.entered_view_number < primary.view.number or is_ack_missing:
                self._resend_new_view(primary, (sender,))

    def on_received(self, node: NodeId, total_bytes: int) -> None:
        """Record the traffic from a peer, in both this engine and the view service."""
        super().on_received(node, total_bytes)
        self.view_service.on_received(node, total_bytes)

    def on_peer_streaming(self, node: NodeId) -> None:
        """Count bulk data as a sign of life, and as contact with the primary if it is the sender."""
        super().on_peer_streaming(node)
        self.primary_tracker.record_contact(node, self.now_ms)

    @_may_decide_views
    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Handle a change in the connection to `node`."""
        self.view_service.on_link(node, state)
        self.primary_tracker.on_link(node, state is LinkState.UP)
        super().on_link(node, state)
        if state is LinkState.UP:
            self.peer_tracker.by_id[node].has_crashed = False
            self._resume_streaming(node)
        elif state is LinkState.REFUSED:
            self.peer_tracker.by_id[node].has_crashed = True
            if node == self.leader:
                self._clear_primary(LeaderChangeCause.SUSPECT)
            self._poll_view_change()

    def _follow(self, leader: NodeId, view_number: ViewNumber) -> None:
        """Record that `leader` is the active primary of `view_number`.

        An impaired primary keeps sending heartbeats. If those counted, its backups would deny each other's pre-votes
        for as long as it runs. They still store its updates, so ignoring it costs no progress.
        """
        if not self.is_diverged and not self._should_depose(leader):
            self._emit(self.primary_tracker.follow(leader, view_number, self.now_ms))

    def _has_primary_failed(self) -> bool:
        """Return whether the primary that this node follows is silent or impaired."""
        timeout_ms = self.failure_detector.timeout_ms(self.leader)
        return self.primary_tracker.is_timed_out(self.now_ms, timeout_ms) or self._should_depose(self.leader)

    def _should_depose(self, primary: NodeId) -> bool:
        """Return whether a peer that is still running should be replaced as the primary [rule 86]."""
        return primary != self.node and self.view_service.can_depose_primary and self.voters.should_replace(primary)

    def _clear_primary(self, cause: LeaderChangeCause) -> None:
        """Record that there is no longer an active primary."""
        self._emit(self.primary_tracker.clear(cause, self.now_ms))

    def _emit(self, event: Event | None) -> None:
        if event is not None:
            self.outbox.output.events.append(event)

    # Disks and snapshots

    @_may_decide_views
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
            self.schedule_heartbeat()

    def on_disk_latency(self, lag_ms: int, write_ms: int) -> None:
        """Record how long the disk takes, in both this engine and the view service."""
        super().on_disk_latency(lag_ms, write_ms)
        self.view_service.on_disk_latency(lag_ms, write_ms)

    @property
    def is_eligible(self) -> bool:
        """Whether this node can be in a view: it is not stopping, out of disk space or diverged."""
        return super().is_eligible and not (self.is_leaving or self.is_diverged)

    @_may_decide_views
    def on_snapshot(self, slot: Slot) -> None:
        """Compact the entries that the durable snapshot at `slot` covers, except for a short tail."""
        self._truncate(self.first_retained_slot(slot))

    @_may_decide_views
    def on_installed(self, slot: Slot) -> None:
        """Resume from a peer's durable snapshot at `slot`."""
        if slot > self.log.adu:
            # Return the in-flight commands, whose slots will not be applied individually.
            self._step_down(StepDownCause.ROUND)
            self.log.skip_to(slot)
        self._truncate(slot + 1)
        self._on_log_extended()

    def _truncate(self, first: Slot) -> None:
        """Compact the entries and records below `first`, preserving the view state."""
        self.log.drop_below(first)
        if first <= 0:
            return
        # Truncation also deletes the records that hold the view state, so that state is written again first. Otherwise,
        # this node would restart without its entered view, and without its promise and votes in the view log. It could
        # then follow a deposed primary, or help to decide a second view with the same number.
        entered_view = self.entered_view
        if entered_view.number:
            self.outbox.persist(
                ViewEnteredRecord(entered_view.number, entered_view.members, entered_view.nonce, stop=None)
            )
        self.view_service.write_snapshot()
        self.truncate_below(first)

    # Status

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
    def role(self) -> ViewRole:
        """This node's role."""
        if self.is_diverged:
            return ViewRole.DIVERGED
        if self.primary is not None:
            return ViewRole.PRIMARY
        if self._is_changing_view:
            return ViewRole.CANDIDATE
        return ViewRole.BACKUP if self.node in self.view.members else ViewRole.JOINING

    @property
    def accepts_proposals(self) -> bool:
        """Whether this node is the active primary."""
        return self.primary is not None

    @property
    def awaited_position(self) -> int | None:
        """The next slot, if this node is the primary and has uncommitted entries."""
        return self.log.adu + 1 if self._in_flight else None

    @property
    def pending_count(self) -> int:
        """The number of client commands that are queued or in flight."""
        if self.primary is None:
            return 0
        return self.queue.count + max(self.primary.end - max(self.log.adu, self._first_client_slot - 1), 0)

    @property
    def leader_claim(self) -> LeaderClaim | None:
        """The primary's ReadIndex claim, or None on other nodes.

        All required peers must confirm it, because any of them could be the next primary. The read index includes
        inherited slots, which a previous primary may have acknowledged.

        Without the confirmation, a primary that does not know that it has been replaced would serve reads that miss its
        successor's writes. Without the inherited slots, a new primary would serve reads that miss its predecessor's
        last writes.
        """
        primary = self.primary
        if primary is None:
            return None
        required = tuple(sorted(primary.required))
        return LeaderClaim(primary.view.number, max(self.log.adu, primary.stop - 1), required, len(required))

    @property
    def not_ready_reason(self) -> str:
        """The reason this node has not caught up, or "" if it has."""
        if self.is_diverged:
            return "this node has committed entries that the primary does not have"
        return super().not_ready_reason

    def status(self) -> dict[str, Any]:
        """Return the engine's `/status` fields."""
        common = super().status()
        primary = self.primary
        last_slot = self.log.entries.stop - 1
        return {
            "role": {ViewRole.PRIMARY: Role.LEADER, ViewRole.CANDIDATE: Role.CANDIDATE}.get(self.role, Role.FOLLOWER),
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
                "in_flight_runs": len(self._in_flight),
                "buffered_slots": max(last_slot - self.log.adu, 0) if primary is None else 0,
            },
            "view_log": self.view_service.status(),
        }

    def peer_status(self, node: NodeId) -> dict[str, Any]:
        """Return the `/status` fields for one peer, including its role and acknowledged slot."""
        backups = {} if self.primary is None else self.primary.followers
        return super().peer_status(node) | {
            "eligible": self.voters.get_health(node).is_eligible,
            "view_role": self._peer_role(node),
            "acked": backups[node].acked if node in backups else NO_SLOT,
        }

    def _peer_role(self, node: NodeId) -> ViewRole:
        if node not in self.view.members:
            return ViewRole.JOINING if self.primary is not None and node in self.primary.joining else ViewRole.NONE
        return ViewRole.PRIMARY if node == self.view.primary else ViewRole.BACKUP

    def check_invariants(self) -> None:
        """Assert the invariants that hold between inputs."""
        self.log.check_invariants()
        self.view_service.check_invariants()
        assert self.entered_view.number <= self.view.number
        assert is_valid_membership(self.view.members)
        assert self.outbox.durable_write_no < self.outbox.output.write_no
        primary = self.primary
        assert self._in_flight_bytes == sum(size for _, size in self._in_flight)
        if primary is None:
            assert not self.queue.count
            assert not self._in_flight
            return
        assert primary.view == self.view == self.entered_view
        assert primary.view.primary == self.node == self.leader
        assert primary.view.nonce == self.nonce or primary.view.number == FIRST_VIEW_NUMBER
        assert self.log.last_matching_slot(primary.view.number) == primary.end
        assert {node for node, follower in primary.followers.items() if follower.is_member} == {*primary.view.backups}
        assert all(follower.acked <= primary.end for follower in primary.followers.values())
