"""View change policy: a primary adds and removes backups, and a backup takes over from a failed primary."""

from random import Random
from typing import TYPE_CHECKING

from paxos_twisted.common.types import NO_NODE, NodeId
from paxos_twisted.consensus.events import CampaignStarted, ViewChanged, ViewChangeRequested
from paxos_twisted.consensus.primary_backup.messages import ViewPreVote, ViewPreVoteReply
from paxos_twisted.consensus.primary_backup.pre_vote import PreVoteTracker, RejoinBackoff
from paxos_twisted.consensus.primary_backup.progress import PrimaryState
from paxos_twisted.consensus.primary_backup.view import View, ViewChange

if TYPE_CHECKING:
    from paxos_twisted.consensus.primary_backup.replica import PrimaryBackup

JOIN_LAG_SLOTS_MAX = 4096
"""Maximum lag at which the primary streams updates to a node outside the view. Beyond it, the node catches up first."""


class ViewChanger:
    """The component that decides when to request a view change."""

    def __init__(self, replica: "PrimaryBackup", rng: Random) -> None:
        self.replica = replica
        self.outbox = replica.outbox
        self.pre_vote_tracker = PreVoteTracker(replica.node, replica.quorum_size, rng)
        self.rejoin_backoff = RejoinBackoff(replica.settings.delay_ms)
        self._electable_from_ms = 0
        self._last_denied: ViewPreVote | None = None  # The last pre-vote denied because the primary was live.

    @property
    def is_in_progress(self) -> bool:
        """Whether a pre-vote or a view change request is pending."""
        return self.replica.view_service.pending_change is not None or self.pre_vote_tracker.is_pending

    def pause(self, pause_ms: int) -> None:
        """Suspend takeover attempts for `pause_ms`."""
        self._electable_from_ms = self.replica.now_ms + pause_ms

    def set_initial_leader(self, leader: NodeId) -> None:
        """Let the designated `leader` serve in the first view, or request a new one if a backup is unavailable.

        Nothing needs to be persisted first. The designation does not survive a restart, so the view is used only once.
        """
        replica, view = self.replica, self.replica.view
        if not replica.view_service.needs_majority:
            return
        if leader != replica.node:
            self.pre_vote_tracker.next_attempt_ms = replica.now_ms + replica.settings.delay_ms
        elif (members := replica.peer_tracker.takeover_members(view)) == view.members and replica.is_eligible:
            self.outbox.output.events.append(ViewChanged(view.number, view.primary, view.backups))
            replica.primary_role.start_view(view)
        else:
            self._request_view(members)

    def cancel(self) -> None:
        """Abandon any pending pre-vote or view change request."""
        self.pre_vote_tracker.end()
        self.replica.view_service.cancel_request()

    def poll(self) -> None:
        """Start any view change that is due: a change of backups on the primary, or a takeover on a backup."""
        replica, now_ms = self.replica, self.replica.now_ms
        if not replica.has_started:
            return
        # The candidate merely detected the failure first.
        if self._last_denied is not None and replica.leader == NO_NODE:
            pre_vote, self._last_denied = self._last_denied, None
            self.on_pre_vote(pre_vote)
        if self.pre_vote_tracker.is_expired(now_ms):
            self.pre_vote_tracker.back_off(now_ms, replica.failure_detector.delay_ms)
        primary = replica.primary_role.primary
        if primary is not None:
            self._advance_joins(primary)
            self.reconcile_members(primary)
        else:
            self._take_over_if_due()

    # Takeover

    def _take_over_if_due(self) -> None:
        replica, view, view_service = self.replica, self.replica.view, self.replica.view_service
        if view_service.pending_change is not None and (replica.leader != NO_NODE or not replica.is_eligible):
            view_service.cancel_request()
        stagger_ms = replica.peer_tracker.rank(view) * replica.failure_detector.delay_ms // 2
        if (
            replica.leader != NO_NODE
            or not replica.is_eligible
            or replica.node not in view.members
            or replica.now_ms < max(self._electable_from_ms, self.pre_vote_tracker.next_attempt_ms)
            or self.is_in_progress
            or replica.now_ms < replica.primary_tracker.lost_ms + stagger_ms
        ):
            return
        if view_service.needs_majority:
            if len(replica.links_up) + 1 >= replica.quorum_size:
                self.outbox.output.events.append(CampaignStarted())
                self._start_pre_vote(is_takeover=True)
        elif self._may_take_over_unilaterally():
            self.outbox.output.events.append(CampaignStarted())
            self._request_view(replica.peer_tracker.takeover_members(view))

    def _may_take_over_unilaterally(self) -> bool:
        """Return whether this node knows the latest view, as a takeover in no-partitions mode requires.

        A node that has seen an active primary does. A restarted node may have missed view changes, so it must first
        hear from all members of its last view. The last member to fail has the latest view.
        """
        return (
            self.replica.primary_tracker.has_seen_remote_primary
            or self.replica.peer_tracker.is_view_confirmed_latest(self.replica.view)
        )

    # Pre-vote

    def _start_pre_vote(self, is_takeover: bool) -> None:
        replica = self.replica
        pre_vote = self.pre_vote_tracker.start(
            replica.view.number, is_takeover, replica.now_ms, replica.settings.phase1_ms
        )
        self.outbox.send(replica.peers, pre_vote)
        if self.pre_vote_tracker.record_vote():
            self._on_pre_vote_won()  # Single-node cluster.

    def on_pre_vote(self, pre_vote: ViewPreVote) -> None:
        """Grant a pre-vote unless it is for a stale view or would depose a live primary."""
        replica = self.replica
        granted = pre_vote.view_number >= replica.view.number
        has_live_primary = replica.primary_tracker.has_live_primary(replica.now_ms, replica.failure_detector.delay_ms)
        if granted and pre_vote.is_takeover and has_live_primary and replica.leader != pre_vote.sender:
            granted, self._last_denied = False, pre_vote
        self.outbox.send((pre_vote.sender,), ViewPreVoteReply(replica.node, pre_vote.campaign_id, granted))

    def on_pre_vote_reply(self, reply: ViewPreVoteReply) -> None:
        """Count a pre-vote reply and request the view change on a majority."""
        if self.pre_vote_tracker.record_vote(reply):
            self._on_pre_vote_won()
            self.replica.process_new_views()

    def _on_pre_vote_won(self) -> None:
        """Request the view change if it is still needed."""
        replica, primary = self.replica, self.replica.primary_role.primary
        if primary is not None:
            members = self.desired_members(primary)
            if not self._matches_current_view(primary, members):
                self._request_view_as_primary(primary, members)
        elif replica.leader == NO_NODE and replica.is_eligible and replica.node in replica.view.members:
            self._request_view(replica.peer_tracker.takeover_members(replica.view))

    def _request_view(self, members: tuple[NodeId, ...]) -> None:
        replica = self.replica
        assert members[0] == replica.node
        members = self._ensure_majority(members)
        self.outbox.output.events.append(ViewChangeRequested(replica.view.number + 1, members[1:]))
        replica.view_service.request_change(ViewChange(replica.view.number, members, replica.nonce))

    def _ensure_majority(self, members: tuple[NodeId, ...]) -> tuple[NodeId, ...]:
        """Return `members` if they form a majority. Otherwise, keep all current members, even if commits stall.

        Every committed slot is then on a majority of disks, so any majority has a node that can take over. [rule 82]
        """
        replica = self.replica
        if len(members) >= replica.quorum_size or not replica.view_service.needs_majority:
            return members
        return (replica.node, *(node for node in replica.view.members if node != replica.node))

    # Adding and removing backups

    def reconcile_members(self, primary: PrimaryState) -> None:
        """Start a view change if a backup has failed or a joining node has caught up."""
        if self.is_in_progress or self.replica.now_ms < self.pre_vote_tracker.next_attempt_ms:
            return
        members = self.desired_members(primary)
        if self._matches_current_view(primary, members):
            return
        if self.replica.view_service.needs_majority:
            self._start_pre_vote(is_takeover=False)
        else:
            self._request_view_as_primary(primary, members)

    def desired_members(self, primary: PrimaryState) -> tuple[NodeId, ...]:
        """Return the members that the view should have."""
        return self._ensure_majority(self._healthy_members(primary))

    def _healthy_members(self, primary: PrimaryState) -> tuple[NodeId, ...]:
        replica = self.replica
        # Inherited slots may have been committed without this node's knowledge.
        committed = max(replica.log.adu, primary.stop - 1)
        return replica.peer_tracker.select_members(primary, committed, replica.now_ms, self._slow_member_timeout_ms)

    @property
    def _slow_member_timeout_ms(self) -> int:
        return max(self.replica.settings.disk_slow_ms, self.replica.failure_detector.delay_ms)

    def _matches_current_view(self, primary: PrimaryState, members: tuple[NodeId, ...]) -> bool:
        return members == primary.view.members and not primary.requested - set(members)

    def _request_view_as_primary(self, primary: PrimaryState, members: tuple[NodeId, ...]) -> None:
        primary.requested |= set(members) - set(primary.view.members)
        assert primary.requested <= primary.joining
        self._request_view(members)

    def _advance_joins(self, primary: PrimaryState) -> None:
        """Move each node outside the view through the next step of the join protocol."""
        replica, log = self.replica, self.replica.log
        for node, follower in primary.followers.items():
            if node in primary.view.members:
                continue
            if not follower.has_entered or not replica.peer_tracker.is_keeping_up(
                primary, node, replica.now_ms, self._slow_member_timeout_ms
            ):
                if follower.is_streaming:
                    primary.cancel_join(node)
                    replica.primary_role.advance_commit(primary)
            elif not follower.is_streaming:
                next_slot = max(replica.peer_tracker.by_id[node].adu, follower.acked) + 1
                is_nearly_caught_up = next_slot >= log.first and log.adu - next_slot <= JOIN_LAG_SLOTS_MAX
                if is_nearly_caught_up and (
                    self.rejoin_backoff.may_rejoin(node, replica.now_ms) or self._lacks_backups(primary)
                ):
                    follower.is_streaming = True
                    follower.rewind(next_slot, replica.settings.phase2_ms)
                    follower.join_watermark = primary.end
                    replica.primary_role.stream(primary, node, follower)
                    if follower.acked >= follower.join_watermark:
                        primary.joining.add(node)
            elif follower.acked >= follower.join_watermark:
                primary.joining.add(node)

    def _lacks_backups(self, primary: PrimaryState) -> bool:
        """Return whether so few members are healthy that the rejoin backoff should be ignored."""
        return len(self._healthy_members(primary)) < (
            self.replica.quorum_size if self.replica.view_service.needs_majority else 2
        )

    def on_view(self, previous: View, view: View, crashed: set[NodeId]) -> None:
        """Cancel pending requests after a view change, and back off removed nodes unless they `crashed`."""
        self.cancel()
        for node in previous.members:
            if node not in view.members and node not in crashed:
                self.rejoin_backoff.on_removed(node, self.replica.now_ms)
