"""When this node asks for another view: as primary, to let nodes go or join; as somebody in the queue, to take over."""

from random import Random
from typing import TYPE_CHECKING

from paxos_twisted.common.types import NO_NODE, NodeId
from paxos_twisted.consensus.events import CampaignStarted, ViewAsked, ViewChanged
from paxos_twisted.consensus.primary_backup.messages import Canvass, Support
from paxos_twisted.consensus.primary_backup.pre_vote import Returns, Succession
from paxos_twisted.consensus.primary_backup.progress import Primary
from paxos_twisted.consensus.primary_backup.view import View, ViewChange

if TYPE_CHECKING:
    from paxos_twisted.consensus.primary_backup.replica import PrimaryBackup

JOIN_SLOTS = 4096
"""A node that lags by no more is sent the updates; one that lags by more fetches what is committed first."""


class Asking:
    """The part of one replica that judges whether the view is as it should be."""

    def __init__(self, replica: "PrimaryBackup", rng: Random) -> None:
        self.replica = replica
        self.outbox = replica.outbox
        self.succession = Succession(replica.node, replica.quorum_size, rng)
        self.returns = Returns(replica.settings.delay_ms)
        self._electable_from_ms = 0
        self._refused: Canvass | None = None  # the last one that got a no because a primary served

    @property
    def is_under_way(self) -> bool:
        """A question, or a view, was asked for."""
        return self.replica.views.wanted is not None or self.succession.is_asking

    def pause(self, pause_ms: int) -> None:
        """Do not seek to be primary for so long."""
        self._electable_from_ms = self.replica.now_ms + pause_ms

    def begin_under(self, leader: NodeId) -> None:
        """The seal has named `leader`. It serves in the first view if all its backups are connected. It need not
        write anything first: nobody names it again after a restart, so it serves there only once."""
        replica, view = self.replica, self.replica.view
        if not replica.views.needs_majority:
            return
        if leader != replica.node:
            self.succession.next_ms = replica.now_ms + replica.settings.delay_ms
        elif (members := replica.peers.successors(view)) == view.members and replica.able:
            self.outbox.out.events.append(ViewChanged(view.epoch, view.primary, view.queue))
            replica.serving.open(view)
        else:
            self._want(members)

    def stop(self) -> None:
        """There is another view, or this node serves no longer: what was asked before does not matter."""
        self.succession.end()
        self.replica.views.forget()

    def act(self) -> None:
        """What is due: as primary, views with other backups; as somebody in the queue, to take over."""
        replica, now_ms = self.replica, self.replica.now_ms
        if not replica.has_started:
            return
        if self._refused is not None and replica.leader == NO_NODE:  # the other node has only noticed it first
            canvass, self._refused = self._refused, None
            self.on_canvass(canvass)
        if self.succession.is_over(now_ms):
            self.succession.fail(now_ms, replica.failure_detector.delay_ms)
        primary = replica.serving.primary
        if primary is not None:
            self._admit(primary)
            self.review(primary)
        else:
            self._take_over_if_due()

    # In the queue

    def _take_over_if_due(self) -> None:
        replica, view, views = self.replica, self.replica.view, self.replica.views
        if views.wanted is not None and (replica.leader != NO_NODE or not replica.able):
            views.forget()
        turn_ms = replica.peers.rank(view) * replica.failure_detector.delay_ms // 2
        if (
            replica.leader != NO_NODE
            or not replica.able
            or replica.node not in view.members
            or replica.now_ms < max(self._electable_from_ms, self.succession.next_ms)
            or self.is_under_way
            or replica.now_ms < replica.leadership.lost_ms + turn_ms
        ):
            return
        if views.needs_majority:
            if len(replica.links_up) + 1 >= replica.quorum_size:
                self.outbox.out.events.append(CampaignStarted())
                self._canvass(takes_over=True)
        elif self._may_assume():
            self.outbox.out.events.append(CampaignStarted())
            self._want(replica.peers.successors(view))

    def _may_assume(self) -> bool:
        """Mode no-partitions: whether "the head of the queue takes over" can be said by this node.

        Whoever has heard the primary knows the view. Whoever was started again does not: the primary may have changed
        the view meanwhile. It first hears all members of the view that it knows; the last one to go has the last view.
        """
        return self.replica.leadership.has_met or self.replica.peers.know_no_later(self.replica.view)

    # The question that comes first

    def _canvass(self, takes_over: bool) -> None:
        replica = self.replica
        question = self.succession.ask(replica.view.epoch, takes_over, replica.now_ms, replica.settings.phase1_ms)
        self.outbox.send(replica.others, question)
        if self.succession.is_won():
            self._ask_for_view()  # a cluster of one

    def on_canvass(self, canvass: Canvass) -> None:
        """Somebody else asks."""
        replica = self.replica
        granted = canvass.epoch >= replica.view.epoch
        is_served = replica.leadership.is_at_work(replica.now_ms, replica.failure_detector.delay_ms)
        if granted and canvass.takes_over and is_served and replica.leader != canvass.sender:
            granted, self._refused = False, canvass
        self.outbox.send((canvass.sender,), Support(replica.node, canvass.campaign, granted))

    def on_support(self, support: Support) -> None:
        """An answer to our question."""
        if self.succession.is_won(support):
            self._ask_for_view()
            self.replica.settle()

    def _ask_for_view(self) -> None:
        """A majority agrees that another view is asked for."""
        replica, primary = self.replica, self.replica.serving.primary
        if primary is not None:
            members = self.wanted_members(primary)
            if not self._is_as_wanted(primary, members):
                self._want_as_primary(primary, members)
        elif replica.leader == NO_NODE and replica.able and replica.node in replica.view.members:
            self._want(replica.peers.successors(replica.view))

    def _want(self, members: tuple[NodeId, ...]) -> None:
        replica = self.replica
        assert members[0] == replica.node
        members = self._at_least_a_majority(members)
        self.outbox.out.events.append(ViewAsked(replica.view.epoch + 1, members[1:]))
        replica.views.want(ViewChange(replica.view.epoch, members, replica.nonce))

    def _at_least_a_majority(self, members: tuple[NodeId, ...]) -> tuple[NodeId, ...]:
        """These members, if they are a majority. Else nobody leaves the view, and commands wait until others join.

        So a majority of the disks has each committed slot, and any majority has a node that can take over. [rule 82]
        """
        replica = self.replica
        if len(members) >= replica.quorum_size or not replica.views.needs_majority:
            return members
        return (replica.node, *(node for node in replica.view.members if node != replica.node))

    # As primary

    def review(self, primary: Primary) -> None:
        """Ask for another view when a backup is gone, or somebody has caught up."""
        if self.is_under_way or self.replica.now_ms < self.succession.next_ms:
            return
        members = self.wanted_members(primary)
        if self._is_as_wanted(primary, members):
            return
        if self.replica.views.needs_majority:
            self._canvass(takes_over=False)
        else:
            self._want_as_primary(primary, members)

    def wanted_members(self, primary: Primary) -> tuple[NodeId, ...]:
        """The view as it should be."""
        return self._at_least_a_majority(self._fit_members(primary))

    def _fit_members(self, primary: Primary) -> tuple[NodeId, ...]:
        replica = self.replica
        # What was held when the epoch began may have been committed before, though this node was not told.
        committed = max(replica.log.adu, primary.stop - 1)
        return replica.peers.wanted_by(primary, committed, replica.now_ms, self._patience_ms)

    @property
    def _patience_ms(self) -> int:
        return max(self.replica.settings.disk_slow_ms, self.replica.failure_detector.delay_ms)

    def _is_as_wanted(self, primary: Primary, members: tuple[NodeId, ...]) -> bool:
        return members == primary.view.members and not primary.asked - set(members)

    def _want_as_primary(self, primary: Primary, members: tuple[NodeId, ...]) -> None:
        primary.asked |= set(members) - set(primary.view.members)
        assert primary.asked <= primary.joining
        self._want(members)

    def _admit(self, primary: Primary) -> None:
        """Bring those that are in no view nearer to it, one step at a time."""
        replica, log = self.replica, self.replica.log
        for node, follower in primary.followers.items():
            if node in primary.view.members:
                continue
            if not follower.has_entered or not replica.peers.keeps_up(primary, node, replica.now_ms, self._patience_ms):
                if follower.is_sent:
                    primary.let_go(node)
                    replica.serving.advance(primary)
            elif not follower.is_sent:
                next_slot = max(replica.peers.of[node].adu, follower.acked) + 1
                is_near = next_slot >= log.first and log.adu - next_slot <= JOIN_SLOTS
                if is_near and (self.returns.may_return(node, replica.now_ms) or self._lacks_backups(primary)):
                    follower.is_sent = True
                    follower.rewind(next_slot, replica.settings.phase2_ms)
                    follower.join_mark = primary.end
                    replica.serving.stream(primary, node, follower)
                    if follower.acked >= follower.join_mark:
                        primary.joining.add(node)
            elif follower.acked >= follower.join_mark:
                primary.joining.add(node)

    def _lacks_backups(self, primary: Primary) -> bool:
        """Then a node on a bad link is better than none."""
        return len(self._fit_members(primary)) < (self.replica.quorum_size if self.replica.views.needs_majority else 2)

    def on_view(self, before: View, view: View, refused: set[NodeId]) -> None:
        """A view has followed another. `refused`: whose process has ended; the others were not heard, or too slow."""
        self.stop()
        for node in before.members:
            if node not in view.members and node not in refused:
                self.returns.on_left(node, self.replica.now_ms)
