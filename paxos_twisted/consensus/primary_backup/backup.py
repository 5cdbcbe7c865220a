"""This node as backup: it enters the view of a primary, holds its updates, and fetches what it has missed."""

from typing import TYPE_CHECKING

from paxos_twisted.common.limits import ALPHA_MAX
from paxos_twisted.common.types import NO_NODE, NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.catch_up import CatchUpReply
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.consensus.events import LineDiverged
from paxos_twisted.consensus.primary_backup.log import Entry
from paxos_twisted.consensus.primary_backup.messages import Ack, Commit, Deposed, NewView, Update
from paxos_twisted.consensus.primary_backup.view import is_sound
from paxos_twisted.consensus.records import Chosen
from paxos_twisted.protocol.command import is_run

if TYPE_CHECKING:
    from paxos_twisted.consensus.primary_backup.replica import PrimaryBackup


class Backup:
    """The part of one replica that obeys a primary."""

    def __init__(self, replica: "PrimaryBackup") -> None:
        self.replica = replica
        self.outbox = replica.outbox
        self.log = replica.log
        self._commit_known = NO_SLOT  # told by a primary; may be beyond what is here

    def on_new_view(self, new: NewView) -> None:
        """A primary has opened a view."""
        replica, view = self.replica, new.view
        if replica.is_diverged or replica.disk is DiskState.FULL:
            return
        if view.primary != new.sender or not is_sound(view.members) or new.start > new.stop:
            return
        if view.epoch < max(replica.view.epoch, replica.entered.epoch):
            self.outbox.send((new.sender,), Deposed(replica.node, replica.view))
            return
        replica.on_view(view)
        if view.epoch > replica.entered.epoch or not replica.entered.members:
            if self._has_diverged(new):
                return
            replica.enter(view, new.stop)
            # A member holds every slot that was committed before; what it holds there is what was committed.
            if replica.node in view.members and self.log.end >= new.start - 1:
                replica.commit(new.start - 1)
        replica.catch_up.note(new.sender, new.start - 1)
        replica.follow(new.sender, view.epoch)
        self._acknowledge(new.sender)

    def _has_diverged(self, new: NewView) -> bool:
        """Mode no-partitions: whether this node has committed slots that the line of the new primary has without it.

        The first epoch of that line which this node did not enter began without the slots from its `stop` on. What we
        committed there, was committed by another primary at the same time.
        """
        replica = self.replica
        if replica.views.needs_majority:
            return False
        stop = next((stop for epoch, stop in new.lineage if epoch > replica.entered.epoch), new.stop)
        if self.log.adu < stop:
            return False
        replica.is_diverged = True
        replica.lose_leader("round")
        self.outbox.out.events.append(LineDiverged(new.sender, stop, self.log.adu))
        return True

    def on_update(self, update: Update) -> None:
        """Hold what the primary says, and tell it so."""
        replica, epoch = self.replica, self.replica.entered.epoch
        if update.epoch < replica.view.epoch:
            self.outbox.send((update.sender,), Deposed(replica.node, replica.view))
            return
        stop = update.slot + update.count
        if (
            update.epoch != epoch  # the primary tells its view again when it hears that we have not entered it
            or update.sender != replica.entered.primary
            or replica.is_diverged
            or replica.disk is DiskState.FULL
            or stop > self.log.adu + 2 * ALPHA_MAX
            or not is_run(update.values, update.count)
        ):
            return
        replica.leadership.hear(update.sender, replica.now_ms)
        if stop > self.log.adu + 1:
            entry = Entry(update.slot, epoch, update.values, update.count)
            if entry.slot <= self.log.adu:
                entry = entry.cut(self.log.adu + 1)[1]
            if self.log.put(entry):
                replica.persist_held(entry)
        self._commit_to(update.commit)
        self._acknowledge(update.sender)

    def on_commit(self, commit: Commit) -> None:
        """More is committed."""
        replica = self.replica
        if (
            commit.epoch == replica.entered.epoch
            and commit.sender == replica.entered.primary
            and not replica.is_diverged
        ):
            replica.leadership.hear(commit.sender, replica.now_ms)
            self._commit_to(commit.slot)

    def go_on(self) -> None:
        """More is here, by another way: so more may be committed."""
        self._commit_to(self._commit_known)
        self._acknowledge(self.replica.entered.primary)

    def _commit_to(self, commit: Slot) -> None:
        """A primary says that every slot up to `commit` is committed. What is here of its epoch is what it means."""
        self._commit_known = max(self._commit_known, commit)
        target = min(self._commit_known, self.log.good(self.replica.entered.epoch))
        if target > self.log.adu:
            self.replica.commit(target)

    def _acknowledge(self, primary: NodeId) -> None:
        """Tell how much is here, once it is durable."""
        replica, epoch = self.replica, self.replica.entered.epoch
        if primary not in (replica.node, NO_NODE) and epoch == replica.view.epoch:
            self.outbox.send_after((primary,), Ack(replica.node, epoch, self.log.good(epoch)))

    def on_catch_up_reply(self, reply: CatchUpReply) -> None:
        """Somebody tells what was committed."""
        replica = self.replica
        if replica.is_diverged or replica.primary is not None or replica.disk is DiskState.FULL:
            return
        replica.catch_up.note(reply.sender, reply.adu)
        if reply.sender not in replica.sources() or not reply.count or not is_run(reply.values, reply.count):
            return
        was_damaged = bool(self.log.damaged)
        run = self.log.learn(reply.slot, reply.count, reply.values)
        if run is not None:
            self.outbox.persist(Chosen(run.slot, run.count, run.body))
            self.outbox.out.decided.append(run)
            replica.note_healed(was_damaged)
            self.go_on()
        replica.ask_for_more()
