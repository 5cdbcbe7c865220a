"""Primary-backup heartbeats, from which a node learns the active primary and its peers' progress."""

from typing import TYPE_CHECKING

from paxos_twisted.consensus.primary_backup.messages import Deposed, Resign, Standing
from paxos_twisted.consensus.primary_backup.view import is_sound

if TYPE_CHECKING:
    from paxos_twisted.consensus.primary_backup.replica import PrimaryBackup


class Heartbeats:
    """The component that builds heartbeats and handles status messages from peers."""

    def __init__(self, replica: "PrimaryBackup") -> None:
        self.replica = replica
        self.outbox = replica.outbox

    def own(self, *, is_answer: bool) -> Standing:
        """Build a heartbeat request or reply with this node's status."""
        replica = self.replica
        return Standing(
            replica.node,
            is_answer,
            replica.view.epoch,
            replica.entered.epoch if replica.entered.members else 0,
            replica.primary is not None,
            replica.able,
            replica.log.adu,
            replica.log.first,
            replica.disk_lag_ms,
        )

    def on_standing(self, standing: Standing) -> None:
        """Record a peer's status, reply if it is a request, and reconcile any difference in views."""
        replica, sender = self.replica, standing.sender
        replica.peers.on_standing(standing)
        replica.peer_lag_ms[sender] = standing.lag_ms
        if not replica.is_diverged:
            replica.catch_up.note(sender, standing.adu, standing.first)
        if standing.is_answer:
            replica.on_sign_of_life(sender)
        else:
            self.outbox.send((sender,), self.own(is_answer=True))
        if standing.serving and standing.epoch >= replica.view.epoch:
            if standing.epoch > replica.view.epoch:
                replica.serving.step_down("view")  # A later view has an active primary.
            replica.follow(sender, standing.epoch)
        elif standing.serving:
            self.outbox.send((sender,), Deposed(replica.node, replica.view))
        elif sender == replica.leader:
            replica.lose_leader("handover")
        primary = replica.primary
        if primary is not None and not standing.is_answer:
            follower = primary.followers[sender]
            is_ack_missing = not follower.has_entered or follower.acked < standing.adu
            if standing.entered < primary.view.epoch or is_ack_missing:
                self.outbox.send((sender,), replica.serving.new_view(primary))
        replica.settle()

    def on_deposed(self, deposed: Deposed) -> None:
        """Adopt the later view that a peer has reported."""
        if not is_sound(deposed.view.members) or deposed.view.primary == self.replica.node:
            return  # This node learns of its own next view from the view log.
        self.replica.on_view(deposed.view)

    def on_resign(self, resign: Resign) -> None:
        """Record a primary's resignation, and take over if this node is next."""
        replica = self.replica
        peer = replica.peers.of[resign.sender]
        peer.serving = False
        peer.ceded = resign.epoch
        if resign.is_leaving:
            peer.able = False
        if resign.sender == replica.leader and resign.epoch >= replica.leadership.epoch:
            replica.lose_leader("handover")
        replica.asking.act()
        replica.settle()

    def look_where_others_are(self) -> None:
        """Compare this node's progress with that of a quorum, or of the primary in no-partitions mode."""
        replica = self.replica
        connected, needed = replica.failure_detector.connected(), replica.quorum_size - 1
        if not replica.views.needs_majority:
            connected, needed = connected & {replica.leader}, int(replica.primary is None)
        replica.look_where_others_are(connected, needed)
