"""Primary-backup heartbeats, from which a node learns the active primary and its peers' progress."""

from typing import TYPE_CHECKING

from paxos_twisted.consensus.primary_backup.messages import Deposed, Heartbeat, Resign
from paxos_twisted.consensus.primary_backup.view import is_valid_membership

if TYPE_CHECKING:
    from paxos_twisted.consensus.primary_backup.replica import PrimaryBackup


class HeartbeatManager:
    """The component that builds heartbeats and handles status messages from peers."""

    def __init__(self, replica: "PrimaryBackup") -> None:
        self.replica = replica
        self.outbox = replica.outbox

    def make_heartbeat(self, *, is_reply: bool) -> Heartbeat:
        """Build a heartbeat request or reply with this node's status."""
        replica = self.replica
        return Heartbeat(
            replica.node,
            is_reply,
            replica.view.number,
            replica.entered_view.number if replica.entered_view.members else 0,
            replica.primary is not None,
            replica.is_eligible,
            replica.log.adu,
            replica.log.first,
            replica.disk_lag_ms,
        )

    def on_heartbeat(self, heartbeat: Heartbeat) -> None:
        """Record a peer's status, reply if it is a request, and reconcile any difference in views."""
        replica, sender = self.replica, heartbeat.sender
        replica.peer_tracker.on_heartbeat(heartbeat)
        replica.peer_lag_ms[sender] = heartbeat.lag_ms
        if not replica.is_diverged:
            replica.catch_up.record_peer_progress(sender, heartbeat.adu, heartbeat.first)
        if heartbeat.is_reply:
            replica.on_peer_alive(sender)
        else:
            self.outbox.send((sender,), self.make_heartbeat(is_reply=True))
        if heartbeat.is_serving and heartbeat.view_number >= replica.view.number:
            if heartbeat.view_number > replica.view.number:
                replica.primary_role.step_down("view")  # A later view has an active primary.
            replica.follow(sender, heartbeat.view_number)
        elif heartbeat.is_serving:
            self.outbox.send((sender,), Deposed(replica.node, replica.view))
        elif sender == replica.leader:
            replica.clear_primary("handover")
        primary = replica.primary
        if primary is not None and not heartbeat.is_reply:
            follower = primary.followers[sender]
            is_ack_missing = not follower.has_entered or follower.acked < heartbeat.adu
            if heartbeat.entered_view_number < primary.view.number or is_ack_missing:
                self.outbox.send((sender,), replica.primary_role.make_new_view(primary))
        replica.process_new_views()

    def on_deposed(self, deposed: Deposed) -> None:
        """Adopt the later view that a peer has reported."""
        if not is_valid_membership(deposed.view.members) or deposed.view.primary == self.replica.node:
            return  # This node learns of its own next view from the view log.
        self.replica.on_view(deposed.view)

    def on_resign(self, resign: Resign) -> None:
        """Record a primary's resignation, and take over if this node is next."""
        replica = self.replica
        peer = replica.peer_tracker.by_id[resign.sender]
        peer.is_serving = False
        peer.resigned_view_number = resign.view_number
        if resign.is_leaving:
            peer.is_eligible = False
        if resign.sender == replica.leader and resign.view_number >= replica.primary_tracker.view_number:
            replica.clear_primary("handover")
        replica.view_changer.poll()
        replica.process_new_views()

    def update_readiness(self) -> None:
        """Compare this node's progress with that of a quorum, or of the primary in no-partitions mode."""
        replica = self.replica
        connected, min_peers = replica.failure_detector.connected(), replica.quorum_size - 1
        if not replica.view_service.needs_majority:
            connected, min_peers = connected & {replica.leader}, int(replica.primary is None)
        replica.update_readiness(connected, min_peers)
