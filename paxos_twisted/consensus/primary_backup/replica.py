"""The primary-backup engine, which combines the primary role, backup role and view changes.

A slot is committed when it is durable on all members of the view. A majority of the cluster decides each view with
Multi-Paxos. [rules 80-83; Lamport, Malkhi, Zhou, Vertical Paxos and Primary-Backup Replication, section 4]
"""

from collections import deque
from collections.abc import Collection, Sequence
from random import Random
from typing import Any, assert_never

from paxos_twisted.common.types import NO_NODE, NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.base_replica import LogMember
from paxos_twisted.consensus.catch_up import CatchUpReply, CatchUpRequest
from paxos_twisted.consensus.engine import Batch, DiskState, LinkState
from paxos_twisted.consensus.events import Event, Healed, ViewChanged
from paxos_twisted.consensus.outbox import Outbox
from paxos_twisted.consensus.primary_backup.backup import Backup
from paxos_twisted.consensus.primary_backup.heartbeats import Heartbeats
from paxos_twisted.consensus.primary_backup.log import Entry, HeldLog
from paxos_twisted.consensus.primary_backup.messages import (
    LINEAGE_MAX,
    Ack,
    Canvass,
    Commit,
    Deposed,
    Message,
    NewView,
    Resign,
    Standing,
    Support,
    Update,
    ViewDecided,
    ViewPart,
    ViewTold,
    ViewWanted,
)
from paxos_twisted.consensus.primary_backup.peers import Peers
from paxos_twisted.consensus.primary_backup.primary_role import Serving
from paxos_twisted.consensus.primary_backup.primary_tracker import Leadership
from paxos_twisted.consensus.primary_backup.progress import Primary
from paxos_twisted.consensus.primary_backup.restore import ENDLESS, restore
from paxos_twisted.consensus.primary_backup.settings import Settings
from paxos_twisted.consensus.primary_backup.view import Epoch, View, is_sound
from paxos_twisted.consensus.primary_backup.view_change import Asking
from paxos_twisted.consensus.primary_backup.view_service import AssumedViews, Views, VotedViews
from paxos_twisted.consensus.read_index import Lead
from paxos_twisted.consensus.records import Entered, Header, Held, LogRecord

NOBODY_COUNTS = View(0, ())
"""The placeholder for a node that has not entered any view."""


class PrimaryBackup(LogMember):
    """A primary-backup replica, which implements `Engine`.

    Args:
        node: This node's ID.
        members: The IDs of all members, including this node.
        settings: The cluster's engine settings.
        rng: The engine's only source of randomness.
        entries: The readable log records, in order.
        lost: The headers of corrupt records.
        snapshot: The slot of the durable snapshot, or `NO_SLOT`.
        applied: The same as `snapshot`, or `NO_SLOT` if the snapshot is unreadable.
        member_order: The members as listed by the last reconfiguration, which determines the first view.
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
        entries: Sequence[LogRecord] = (),
        lost: Sequence[Header] = (),
        snapshot: Slot = NO_SLOT,
        applied: Slot = NO_SLOT,
        named: Sequence[NodeId] = (),
    ) -> None:
        super().__init__(node, members, settings, Outbox())
        restored = restore(entries, lost, snapshot, applied)
        self.log: HeldLog = restored.log
        self.runs = self.log.entries
        self.marked = self.log.adu
        self.views: Views
        if settings.mode == "safe":
            inner_rng = Random(rng.getrandbits(64))
            self.views = VotedViews(node, self.members, settings, inner_rng, self.outbox, restored, named)
        else:
            self.views = AssumedViews(node, self.members, restored)
        self.nonce = rng.getrandbits(62) or 1
        """The ID of this incarnation in the views that it requests."""
        self.entered: View = restored.entered or NOBODY_COUNTS
        """The view whose updates this node accepts. Its number never decreases, even across restarts.

        If its record is corrupt, it has no members, and the node accepts no updates until it receives a `NewView`.
        """
        if self.views.needs_majority and restored.lost_epoch > self.entered.epoch:
            self.entered = View(restored.lost_epoch, ())
        self.lineage: deque[tuple[Epoch, Slot]] = deque(restored.lineage, LINEAGE_MAX)
        self.is_diverged = False
        """Whether this node has committed slots that a later primary lacks. Only possible in no-partitions mode."""
        self.is_leaving = False
        """Whether this node is shutting down."""
        self.peers = Peers(node, self.others, self.failure_detector)
        self.leadership = Leadership(node)
        self.backup = Backup(self)
        self.serving = Serving(self)
        self.asking = Asking(self, rng)
        self.heartbeats = Heartbeats(self)

        self.views.drain()  # Replay the recovered view log.
        self.view = self.views.view
        """The latest view that this node knows of."""
        if self.entered.members and self.entered.epoch > self.view.epoch:
            self.view = self.entered
            self.views.adopt(self.entered)
        self.view_changes = 0
        """The number of view changes since startup."""
        self._refused: set[NodeId] = set()  # Peers that refuse connections.
        self.outbox.out.decided.extend(restored.decided)

    # Properties

    @property
    def primary(self) -> Primary | None:
        """The replication state while this node is the active primary, and None otherwise."""
        return self.serving.primary

    @property
    def adu(self) -> Slot:
        """The last slot of the committed prefix that has been delivered to the driver. It never decreases."""
        return self.log.adu

    @property
    def log_first(self) -> Slot:
        """The first slot that has not been compacted."""
        return self.log.first

    @property
    def round(self) -> int:
        """The latest view number, which serves as the round in the `Engine` interface."""
        return self.view.epoch

    @property
    def leader(self) -> NodeId:
        """The active primary, or `NO_NODE` if none is known."""
        return self.leadership.leader

    @property
    def role(self) -> str:
        """One of "primary", "candidate", "backup", "joining" (not in the view) or "diverged"."""
        if self.is_diverged:
            return "diverged"
        if self.primary is not None:
            return "primary"
        if self.asking.is_under_way:
            return "candidate"
        return "backup" if self.node in self.view.members else "joining"

    @property
    def takes_commands(self) -> bool:
        """Whether this node is the active primary."""
        return self.serving.primary is not None

    @property
    def waiting(self) -> int:
        """The number of client commands that are queued or in flight."""
        return self.serving.waiting

    @property
    def lead(self) -> Lead | None:
        """The primary's ReadIndex claim, or None on other nodes.

        All required peers must confirm it, because any of them could be the next primary. The read index includes
        inherited slots, which a previous primary may have acknowledged.
        """
        primary = self.serving.primary
        if primary is None:
            return None
        required = tuple(sorted(primary.required))
        return Lead(primary.view.epoch, max(self.log.adu, primary.stop - 1), required, len(required))

    @property
    def able(self) -> bool:
        """Whether this node can be in a view: it is not stopping, out of disk space, corrupt or diverged."""
        return not (self.is_leaving or self.disk is DiskState.FULL or self.log.damaged or self.is_diverged)

    @property
    def lack(self) -> str:
        """The reason this node has not caught up, or "" if it has."""
        if self.is_diverged:
            return "this node has committed what the primary does not have"
        if self.log.damaged:
            return "some of what this node held cannot be read, and the others have not told it yet"
        return self.readiness.lack

    # Inputs

    def on_message(self, src: NodeId, message: Message) -> None:
        """Dispatch a message from peer `src`. The transport has already verified `message.sender`."""
        match message:
            case Update():
                self.backup.on_update(message)
            case Ack():
                self.serving.on_ack(message)
            case Commit():
                self.backup.on_commit(message)
            case Standing():
                self.heartbeats.on_standing(message)
            case ViewPart() | ViewWanted() | ViewTold():
                self.views.on_message(src, message)
                self.settle()
            case Canvass():
                self.asking.on_canvass(message)
            case Support():
                self.asking.on_support(message)
            case ViewDecided(view=view):
                if is_sound(view.members):
                    self.on_view(view)
                    self.settle()
            case NewView():
                self.backup.on_new_view(message)
            case Deposed():
                self.heartbeats.on_deposed(message)
            case Resign():
                self.heartbeats.on_resign(message)
            case CatchUpRequest():
                self.on_catch_up_request(message)
            case CatchUpReply():
                self.backup.on_catch_up_reply(message)
            case _:
                assert_never(message)

    def on_propose(self, batch: Batch) -> None:
        """Queue a batch if this node is the primary and has capacity, and reject it otherwise."""
        serving, primary = self.serving, self.serving.primary
        if (
            primary is not None
            and self.disk is not DiskState.FULL
            and serving.waiting + batch.count <= self.limits.proposals
        ):
            serving.intake.add(batch)
            serving.pump(primary)
        else:
            self.refuse(batch)

    def on_persisted(self, write_no: int) -> None:
        """Mark writes up to `write_no` as durable, in both the command log and the view log."""
        self.outbox.on_persisted(write_no)
        self.outbox.hear_self()
        self.views.on_persisted(write_no)
        self.settle()

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Handle a change in the connection to `node`."""
        self.views.on_link(node, state)
        self.leadership.on_link(node, state is LinkState.UP)
        super().on_link(node, state)
        if state is LinkState.UP:
            self._refused.discard(node)
            self.serving.on_link_up(node)
        elif state is LinkState.REFUSED:
            self._refused.add(node)
            if node == self.leader:
                self.lose_leader("suspect")
            self.asking.act()
        self.settle()

    def on_disk(self, state: DiskState) -> None:
        """Update the disk state.

        A node with a full disk stores nothing. It remains the primary, to serve reads, only if no backup can replace
        it.
        """
        if state is self.disk:
            return
        self.disk = state
        self.views.on_disk(state)
        if state is DiskState.FULL:
            self.serving.on_full_disk()
            self.beat_soon()
        self.settle()

    def begin_under(self, leader: NodeId) -> None:
        """Designate the primary of a new log's first view."""
        self.views.begin_under(leader)
        self.asking.begin_under(leader)
        self.settle()

    def resign(self, cause: str) -> None:
        """Step down in favor of the first backup, and do not take over for two failure detector timeouts."""
        self.asking.pause(2 * self.failure_detector.delay_ms)
        if cause == "stopping":
            self.is_leaving = True
            self.views.resign(cause)
        self.serving.step_down(cause)
        self.settle()

    def on_snapshot(self, slot: Slot) -> None:
        """Compact the entries that the durable snapshot at `slot` covers, except for a short tail."""
        self._truncate(self.first_to_keep(slot))
        self.settle()

    def on_installed(self, slot: Slot) -> None:
        """Resume from a peer's durable snapshot at `slot`."""
        if slot > self.log.adu:
            # Return the in-flight commands, whose slots will not be applied individually.
            self.serving.step_down("view")
            self.log.skip_to(slot)
        self._truncate(slot + 1)
        self.backup.go_on()
        self.settle()

    def _truncate(self, first: Slot) -> None:
        """Compact the entries and records below `first`, preserving the view state."""
        self.log.drop_below(first)
        if first <= 0 or not self.views.may_truncate:
            return
        entered = self.entered
        if entered.epoch:
            self.outbox.persist(Entered(entered.epoch, entered.members, entered.nonce, ENDLESS))
        self.views.repeat()
        self.truncate_below(first)

    def on_tick(self, now_ms: int) -> None:
        """Advance the clock and run the heartbeat, view change and catch-up timers."""
        self.views.on_tick(now_ms)
        self.pass_time(now_ms)
        if self.is_beat():
            self.outbox.send(self.others, self.heartbeat())
        if self.serving.primary is not None:
            self.serving.on_tick(self.serving.primary)
        elif self.leadership.is_silent(self.now_ms, self.failure_detector.delay_ms):
            self.lose_leader("suspect")
        self.settle()
        self.asking.act()
        if self.serving.primary is None:  # The primary already has every committed slot.
            self.ask_if_behind()
        self.heartbeats.look_where_others_are()
        self.mark_if_idle()
        self.settle()

    def status(self) -> dict[str, Any]:
        """Return the engine's `/status` fields."""
        common, primary, held_to = super().status(), self.primary, self.log.entries.stop - 1
        return {
            "role": {"primary": "leader", "candidate": "candidate"}.get(self.role, "follower"),
            "part": self.role,
            "round": self.view.epoch,
            "mode": self.settings.mode,
            "view": {
                "epoch": self.view.epoch,
                "entered": self.entered.epoch,
                "primary": self.view.primary,
                "queue": list(self.view.queue),
                "serving": self.leader == self.view.primary,
            },
            **common,
            "detector": common["detector"] | {"policy": "queue"},
            "log": {
                "first_slot": self.log.first,
                "held_to": held_to,
                "open_runs": self.serving.open_runs,
                "buffered_slots": max(held_to - self.log.adu, 0) if primary is None else 0,
            },
            "silent_slots": [[start, stop] for start, stop in self.log.damaged],
            "view_log": self.views.status(),
        }

    def status_of(self, node: NodeId) -> dict[str, Any]:
        """Return the `/status` fields for one peer, including its role and acknowledged slot."""
        backups = {} if self.primary is None else self.primary.followers
        return super().status_of(node) | {
            "able": self.peers.of[node].able,
            "part": self._part_of(node),
            "acked": backups[node].acked if node in backups else NO_SLOT,
        }

    def _part_of(self, node: NodeId) -> str:
        if node not in self.view.members:
            return "joining" if self.primary is not None and node in self.primary.joining else "none"
        return "primary" if node == self.view.primary else "backup"

    def check_invariants(self) -> None:
        """Assert the invariants that hold between inputs."""
        self.log.check_invariants()
        self.views.check_invariants()
        self.serving.check_invariants()
        assert self.entered.epoch <= self.view.epoch or not self.entered.members
        assert is_sound(self.view.members)
        assert self.outbox.persisted < self.outbox.out.write_no

    # Views

    def settle(self) -> None:
        """Handle newly decided views until the view service has no more."""
        while views := self.views.drain():
            for view in views:
                self.on_view(view)

    def on_view(self, view: View) -> None:
        """Adopt `view` if it is newer, and start or stop serving as the primary accordingly."""
        if view.epoch <= self.view.epoch:
            return
        before, self.view = self.view, view
        self.views.adopt(view)
        self.asking.on_view(before, view, self._refused)
        self.view_changes += 1
        self.outbox.out.events.append(ViewChanged(view.epoch, view.primary, view.queue))
        is_mine = view.primary == self.node and view.nonce == self.nonce
        is_over = view.epoch < self.leadership.epoch  # A later view already has an active primary.
        if is_mine and not is_over and (self.able or self.primary is not None):
            self.serving.open(view)
            return
        self.serving.step_down("view")
        if self.leader not in (NO_NODE, view.primary) and self.leadership.epoch < view.epoch:
            self.lose_leader("round")
        self.leadership.lost_ms = self.now_ms

    def enter(self, view: View, stop: Slot) -> None:
        """Accept updates only from the primary of `view`, and discard uncommitted entries from `stop` onward."""
        if view.epoch == self.entered.epoch:
            stop = ENDLESS  # Re-entering after record corruption. The primary relies on the existing entries.
        self.log.void_from(stop)
        self.entered = view
        self.lineage.append((view.epoch, stop))
        self.outbox.persist(Entered(view.epoch, view.members, view.nonce, stop))

    def persist_held(self, entry: Entry) -> None:
        """Write an entry to the log, along with the current `adu`."""
        self.marked = self.log.adu
        self.outbox.persist(Held(entry.epoch, entry.slot, entry.count, entry.body, self.log.adu))

    def commit(self, slot: Slot) -> None:
        """Commit and deliver all slots up to `slot`."""
        was_damaged = bool(self.log.damaged)
        self.outbox.out.decided.extend(self.log.commit(slot))
        self.note_healed(was_damaged)

    def note_healed(self, was_damaged: bool) -> None:
        """Emit an event if the last corrupt slot has just been repaired."""
        if was_damaged and not self.log.damaged:
            self.outbox.out.events.append(Healed(self.log.adu))

    # Primary tracking

    def heartbeat(self) -> Standing:
        """Build a heartbeat request with this node's status."""
        return self.heartbeats.own(is_answer=False)

    def follow(self, leader: NodeId, epoch: Epoch) -> None:
        """Record that `leader` is the active primary of `view_number`."""
        if not self.is_diverged:
            self._note(self.leadership.follow(leader, epoch, self.now_ms))

    def lose_leader(self, cause: str) -> None:
        """Record that there is no longer an active primary."""
        self._note(self.leadership.lose(cause, self.now_ms))

    def _note(self, event: Event | None) -> None:
        if event is not None:
            self.outbox.out.events.append(event)

    # Catch-up

    def sources(self) -> Collection[NodeId]:
        """Return the peers from which committed slots may be fetched.

        In no-partitions mode, only the current primary qualifies, because other peers may have a divergent history.
        """
        connected = super().sources()
        if self.views.needs_majority:
            return connected
        if self.entered.epoch != self.view.epoch or self.is_diverged or self.entered.primary not in connected:
            return ()
        return (self.entered.primary,)
