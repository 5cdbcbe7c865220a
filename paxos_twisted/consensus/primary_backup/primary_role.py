"""This node as primary: it gives slots to commands, sends them to all, and commits what everybody has."""

from collections import deque
from typing import TYPE_CHECKING

from paxos_twisted.common.limits import ALPHA_MAX
from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.engine import Batch, DiskState, Returned
from paxos_twisted.consensus.events import FillEnded, SteppedDown
from paxos_twisted.consensus.primary_backup.log import Entry
from paxos_twisted.consensus.primary_backup.messages import Ack, Commit, NewView, Resign, Update
from paxos_twisted.consensus.primary_backup.progress import Follower, Primary
from paxos_twisted.consensus.primary_backup.proposal_queue import Intake
from paxos_twisted.consensus.primary_backup.view import FIRST_EPOCH, Epoch, View

if TYPE_CHECKING:
    from paxos_twisted.consensus.primary_backup.replica import PrimaryBackup


class Serving:
    """The part of one replica that serves as primary, or would."""

    def __init__(self, replica: "PrimaryBackup") -> None:
        self.replica = replica
        self.outbox = replica.outbox
        self.log = replica.log
        self.primary: Primary | None = None
        """Set while this node serves."""
        self.alpha = min(replica.settings.alpha, ALPHA_MAX)
        self.intake = Intake(self.alpha, replica.limits.run_bytes)
        self._commit_told = NO_SLOT
        self._own_from: Slot = 0  # the first slot that was given to a command of a client of this node
        self._own_bytes: deque[tuple[Slot, int]] = deque()  # (slot after the last, bytes) of open entries
        self._open_bytes = 0
        self._patient_until_ms = 0

    @property
    def waiting(self) -> int:
        """Commands queued or open here."""
        if self.primary is None:
            return 0
        return self.intake.count + max(self.primary.end - max(self.log.adu, self._own_from - 1), 0)

    @property
    def open_runs(self) -> int:
        """Entries that are not committed."""
        return len(self._own_bytes)

    def open(self, view: View) -> None:
        """Become (or stay) primary, in an epoch that this incarnation has asked for, or was named for.

        What this node holds above `adu` may have been committed: every slot that was, it holds, because it was a member
        of the view before. So it makes all of it its own, under the new epoch, before anything else.
        """
        replica, log, outbox = self.replica, self.log, self.outbox
        end = log.end
        replica.enter(view, end + 1)
        start = log.adu + 1
        if self.primary is None:
            self._own_from = end + 1
        primary = Primary(replica.node, view, start, end, replica.others, replica.settings.phase2_ms)
        primary.is_filled = self.primary is not None  # it goes on: nothing is taken over
        self.primary = primary
        self._own_bytes.clear()
        self._open_bytes = 0
        for entry in list(log.joined(start, end + 1, view.epoch, self.replica.limits.run_bytes)):
            self._hold(entry)
        outbox.when_durable(self._on_held, (view.epoch, end))
        new_view = self.new_view(primary)
        if replica.views.needs_majority:
            outbox.send(replica.others, new_view)
        else:
            # Nobody but this node's disk knows of its epoch: it must not be used again after a crash. So the view
            # waits for the disk, and the updates for the first answer to it.
            outbox.send_after(replica.others, new_view)
            for follower in primary.followers.values():
                follower.is_sent = False
        replica.follow(replica.node, view.epoch)
        replica.beat_soon()
        self._commit_told = NO_SLOT
        for backup in view.queue:
            self.stream(primary, backup, primary.followers[backup])
        outbox.hear_self()
        self.advance(primary)

    def new_view(self, primary: Primary) -> NewView:
        """What the others are told of it."""
        lineage = () if self.replica.views.needs_majority else tuple(self.replica.lineage)
        return NewView(self.replica.node, primary.view, primary.start, primary.stop, lineage)

    # Commands

    def pump(self, primary: Primary) -> None:
        """Give slots to queued commands while the window has room, store them and send them to all, in parallel."""
        epoch = primary.view.epoch
        before = primary.end
        while self.intake.count:
            room = self.log.adu + self.alpha - primary.end
            if room <= 0 or self._open_bytes >= self.replica.limits.window_bytes:
                break
            batch = self.intake.take(room)
            assert batch is not None
            entry = Entry(primary.end + 1, epoch, batch.body, batch.count)
            primary.end = entry.stop - 1
            self._hold(entry)
            self._send_update(primary, entry)
        if primary.end > before:
            self.outbox.when_durable(self._on_held, (epoch, primary.end))

    def _hold(self, entry: Entry) -> None:
        """The primary's own copy."""
        self.log.put(entry)
        self.replica.persist_held(entry)
        self._own_bytes.append((entry.stop, len(entry.body)))
        self._open_bytes += len(entry.body)

    def _on_held(self, held: tuple[Epoch, Slot]) -> None:
        """What is written here counts for the commitment."""
        epoch, slot = held
        primary = self.primary
        if primary is not None and epoch == primary.view.epoch and slot > primary.acked:
            primary.acked = slot
            self.advance(primary)

    def _send_update(self, primary: Primary, entry: Entry) -> None:
        """A new entry goes to all that have been sent everything before it; the others get it in their turn."""
        receivers: list[NodeId] = []
        window = self.replica.limits.window_bytes
        for node, follower in primary.followers.items():
            if follower.is_sent and follower.next == entry.slot and follower.flight_bytes < window:
                follower.on_sent(entry, self.replica.now_ms)
                receivers.append(node)
        if receivers:
            self.outbox.send(tuple(receivers), self._update(primary, entry))
            self._commit_told = self.log.adu

    def _update(self, primary: Primary, entry: Entry) -> Update:
        return Update(self.replica.node, primary.view.epoch, entry.slot, entry.body, self.log.adu, entry.count)

    def stream(self, primary: Primary, node: NodeId, follower: Follower) -> None:
        """Send `node` what it has not been sent, as far as there is room."""
        if not follower.is_sent or follower.next > primary.end:
            return
        if follower.next < self.log.first:
            self.outbox.out.snapshot_wanted_by.append(node)
            follower.rewind(self.log.first, self.replica.settings.delay_ms)
        room = self.replica.limits.window_bytes - follower.flight_bytes
        for entry in self.log.between(follower.next, primary.end + 1, min(room, self.replica.limits.catch_up_bytes)):
            follower.on_sent(entry, self.replica.now_ms)
            self.outbox.send((node,), self._update(primary, entry))
            if follower.next <= primary.end and node not in primary.view.members:
                self.replica.told_bytes += len(entry.body)

    def on_link_up(self, node: NodeId) -> None:
        """What was sent to `node` before is lost. Clients may wait for it, so it is sent again at once."""
        primary = self.primary
        if primary is None or not (follower := primary.followers[node]).is_sent:
            return
        if not follower.has_entered:
            self.outbox.send((node,), self.new_view(primary))
        if follower.flight_bytes:
            follower.rewind(self.log.first, follower.resend_ms)
            self.stream(primary, node, follower)

    def on_ack(self, ack: Ack) -> None:
        """A node has more than before."""
        primary = self.primary
        if primary is None or ack.epoch != primary.view.epoch or ack.slot > primary.end:
            return
        follower = primary.followers[ack.sender]
        if not follower.is_sent and ack.sender in primary.view.members:
            follower.is_sent = True
            self.stream(primary, ack.sender, follower)
        if not follower.on_ack(ack.slot, self.replica.now_ms, self.replica.settings.phase2_ms):
            return
        self.advance(primary)
        if self.primary is primary:
            if follower.next <= primary.end:
                self.stream(primary, ack.sender, follower)
            if ack.sender in primary.joining and ack.sender not in primary.asked:
                self.replica.asking.review(primary)
                self.replica.settle()

    def advance(self, primary: Primary) -> None:
        """Commit what everybody has, and answer for it."""
        commit = primary.committed()
        if commit > self.log.adu:
            self.replica.commit(commit)
            while self._own_bytes and self._own_bytes[0][0] <= commit + 1:
                self._open_bytes -= self._own_bytes.popleft()[1]
            self.pump(primary)
        if not primary.is_filled and self.log.adu >= primary.stop - 1:
            primary.is_filled = True
            self.outbox.out.events.append(FillEnded(primary.view.epoch))

    # Duties, and the end of them

    def on_full_disk(self) -> None:
        """A primary first hears whether the others have space."""
        self._patient_until_ms = self.replica.now_ms + 2 * self.replica.settings.heartbeat_ms

    def on_tick(self, primary: Primary) -> None:
        """Reach the view, have a working disk, repeat what was not answered."""
        replica = self.replica
        cause = self._cause_to_stop(primary)
        if cause:
            if cause == "disk-slow":
                replica.asking.pause(4 * replica.failure_detector.delay_ms)
            self.step_down(cause)
            return
        for node, follower in primary.followers.items():
            if not follower.is_sent:
                continue
            if follower.is_overdue(replica.now_ms):
                follower.rewind(self.log.first, replica.settings.delay_ms)
            if follower.has_entered or node in primary.view.members:
                self.stream(primary, node, follower)
        if self._commit_told < self.log.adu:
            sent = tuple(node for node, follower in primary.followers.items() if follower.has_entered)
            self.outbox.send(sent, Commit(replica.node, primary.view.epoch, self.log.adu))
            self._commit_told = self.log.adu

    def _cause_to_stop(self, primary: Primary) -> str:
        replica = self.replica
        if (
            replica.views.needs_majority
            and not replica.hears_majority()
            and primary.required - replica.failure_detector.connected()
        ):
            return "quorum"  # it can neither commit nor get another view; somebody else may be able to
        if (
            replica.disk is DiskState.FULL
            and replica.now_ms >= self._patient_until_ms
            and len(replica.peers.successors(replica.view)) > 1
        ):
            return "disk-full"
        if replica.disk_lag_ms > replica.settings.disk_slow_ms and replica.with_quick_disk(primary.view.queue):
            return "disk-slow"  # this node's disk holds all up, and some backup's does not
        return ""

    def step_down(self, cause: str) -> None:
        """Stop serving. Clients are answered from committed slots only, so nothing said so far becomes untrue."""
        replica, primary = self.replica, self.primary
        if primary is None:
            return
        self.primary = None
        reason = "disk-full" if cause == "disk-full" else "not-leader"
        returned = self.outbox.out.returned
        returned.extend(Returned(batch, False, reason) for batch in self.intake.drain())
        start = max(self._own_from, self.log.adu + 1)
        for entry in list(self.log.between(start, primary.end + 1, 2**62)):
            returned.append(Returned(Batch(entry.body, entry.count), True, reason))
        self._own_bytes.clear()
        self._open_bytes = 0
        replica.asking.stop()
        epoch = primary.view.epoch
        self.outbox.out.events.append(SteppedDown(epoch, "round" if cause == "view" else cause))
        if cause not in ("view", "sealed"):
            self.outbox.send(replica.others, Resign(replica.node, epoch, replica.is_leaving))
        lost = {"asked": "handover", "stopping": "handover", "sealed": "handover", "quorum": "quorum"}
        replica.lose_leader(lost.get(cause, "round"))

    def check_invariants(self) -> None:
        """What must hold between any two inputs."""
        replica, primary = self.replica, self.primary
        assert self._open_bytes == sum(size for _, size in self._own_bytes)
        if primary is None:
            assert not self.intake.count
            assert not self._own_bytes
            return
        assert primary.view == replica.view == replica.entered
        assert primary.view.primary == replica.node == replica.leader
        assert primary.view.nonce == replica.nonce or primary.view.epoch == FIRST_EPOCH
        assert self.log.good(primary.view.epoch) == primary.end
        assert primary.asked <= primary.joining
        assert all(follower.acked <= primary.end for follower in primary.followers.values())
