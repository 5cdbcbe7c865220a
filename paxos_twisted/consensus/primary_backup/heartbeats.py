"""Nodes tell each other how they stand. So each one learns who serves, who does no more, and how far the others are."""

from typing import TYPE_CHECKING

from paxos_twisted.consensus.primary_backup.messages import Deposed, Resign, Standing
from paxos_twisted.consensus.primary_backup.view import is_sound

if TYPE_CHECKING:
    from paxos_twisted.consensus.primary_backup.replica import PrimaryBackup


class Heartbeats:
    """The part of one replica that tells how it stands, and hears that of the others."""

    def __init__(self, replica: "PrimaryBackup") -> None:
        self.replica = replica
        self.outbox = replica.outbox

    def own(self, *, is_answer: bool) -> Standing:
        """How this node stands."""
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
        """Another node tells how it stands."""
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
                replica.serving.step_down("view")  # whoever is primary in a later epoch: this node is not any more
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
        """Somebody refuses this node because of a later view."""
        if not is_sound(deposed.view.members) or deposed.view.primary == self.replica.node:
            return  # our own next view: the view log will tell
        self.replica.on_view(deposed.view)

    def on_resign(self, resign: Resign) -> None:
        """Another node serves no more."""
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
        """See whether this node has what the others have told of."""
        replica = self.replica
        connected, needed = replica.failure_detector.connected(), replica.quorum_size - 1
        if not replica.views.needs_majority:
            connected, needed = connected & {replica.leader}, int(replica.primary is None)
        replica.look_where_others_are(connected, needed)
