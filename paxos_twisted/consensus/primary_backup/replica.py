"""The primary-backup engine: one node's log, the views that it knows, and how the others stand.

`serving` is its part as primary, `backup` that as backup, `asking` how it comes to another view, `heartbeats` how it
learns who serves. `docs/engines.md` says why it is safe. A slot is committed when all members of the view have it
durably; who the members are, and who is primary, a majority of all nodes decides with Multi-Paxos (`views`).
[rules 80-83; Lamport, Malkhi, Zhou, Vertical Paxos and Primary-Backup Replication, section 4]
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
"""The view of a node that has entered none."""


class PrimaryBackup(LogMember):
    """One replica. See `paxos_twisted.consensus.engine.Engine` for the contract, and `MultiPaxos` for the arguments.
    `named`: see `first_view`."""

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
        """Names this incarnation in the views that it asks for."""
        self.entered: View = restored.entered or NOBODY_COUNTS
        """The view whose updates this node takes; its epoch never goes down, also across restarts. It has no
        members if its record has rotted: then the node takes no updates until a primary tells a view again."""
        if self.views.needs_majority and restored.lost_epoch > self.entered.epoch:
            self.entered = View(restored.lost_epoch, ())
        self.lineage: deque[tuple[Epoch, Slot]] = deque(restored.lineage, LINEAGE_MAX)
        self.is_diverged = False
        """Mode no-partitions: this node has committed what the primary of a later epoch does not have."""
        self.is_leaving = False
        """It is about to stop."""
        self.peers = Peers(node, self.others, self.failure_detector)
        self.leadership = Leadership(node)
        self.backup = Backup(self)
        self.serving = Serving(self)
        self.asking = Asking(self, rng)
        self.heartbeats = Heartbeats(self)

        self.views.drain()  # what the log says
        self.view = self.views.view
        """The newest view that this node knows."""
        if self.entered.members and self.entered.epoch > self.view.epoch:
            self.view = self.entered
            self.views.adopt(self.entered)
        self.view_changes = 0
        """Views that began since this node started."""
        self._refused: set[NodeId] = set()  # whose process has ended, as far as the transport knows
        self.outbox.out.decided.extend(restored.decided)

    # What others may ask

    @property
    def primary(self) -> Primary | None:
        """Set while this node serves as primary."""
        return self.serving.primary

    @property
    def adu(self) -> Slot:
        """Every slot up to here is committed, known, and given out to be applied; never goes down."""
        return self.log.adu

    @property
    def log_first(self) -> Slot:
        """The first slot that this node can still tell."""
        return self.log.first

    @property
    def round(self) -> int:
        """The epoch of the newest view that this node knows, in the words of the engine contract."""
        return self.view.epoch

    @property
    def leader(self) -> NodeId:
        """The primary, if it is known to serve; else NO_NODE."""
        return self.leadership.leader

    @property
    def role(self) -> str:
        """primary; candidate: asks for a view to be primary; backup; joining: in no view; diverged."""
        if self.is_diverged:
            return "diverged"
        if self.primary is not None:
            return "primary"
        if self.asking.is_under_way:
            return "candidate"
        return "backup" if self.node in self.view.members else "joining"

    @property
    def takes_commands(self) -> bool:
        """This node serves as primary."""
        return self.serving.primary is not None

    @property
    def waiting(self) -> int:
        """Commands queued or open here."""
        return self.serving.waiting

    @property
    def lead(self) -> Lead | None:
        """As in the contract. Whoever is primary after this one must be among those without whom nothing is committed;
        and what this one held when its epoch began may have been committed, and answered, before."""
        primary = self.serving.primary
        if primary is None:
            return None
        required = tuple(sorted(primary.required))
        return Lead(primary.view.epoch, max(self.log.adu, primary.stop - 1), required, len(required))

    @property
    def able(self) -> bool:
        """This node could be a member of a view, and primary."""
        return not (self.is_leaving or self.disk is DiskState.FULL or self.log.damaged or self.is_diverged)

    @property
    def lack(self) -> str:
        """As in the contract. In mode no-partitions the word of the primary is enough: nobody else may know more."""
        if self.is_diverged:
            return "this node has committed what the primary does not have"
        if self.log.damaged:
            return "some of what this node held cannot be read, and the others have not told it yet"
        return self.readiness.lack

    # Inputs

    def on_message(self, src: NodeId, message: Message) -> None:
        """Take a message from peer `src`; `message.sender` was checked against the connection."""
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
        """Queue commands if this node serves; else hand them back."""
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
        """Writes up to `write_no` are durable: what is held here counts now, like what the backups hold."""
        self.outbox.on_persisted(write_no)
        self.outbox.hear_self()
        self.views.on_persisted(write_no)
        self.settle()

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """The transport saw the connection to `node` change."""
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
        """A full disk: store nothing, and be primary only if nobody else could; then reads go on."""
        if state is self.disk:
            return
        self.disk = state
        self.views.on_disk(state)
        if state is DiskState.FULL:
            self.serving.on_full_disk()
            self.beat_soon()
        self.settle()

    def begin_under(self, leader: NodeId) -> None:
        """The log is new: `leader` serves in the first view, and the others let it."""
        self.views.begin_under(leader)
        self.asking.begin_under(leader)
        self.settle()

    def resign(self, cause: str) -> None:
        """Hand over to the head of the queue, and do not seek to be primary for two detector delays."""
        self.asking.pause(2 * self.failure_detector.delay_ms)
        if cause == "stopping":
            self.is_leaving = True
            self.views.resign(cause)
        self.serving.step_down(cause)
        self.settle()

    def on_snapshot(self, slot: Slot) -> None:
        """A durable snapshot covers every slot up to `slot`: forget what is far enough behind."""
        self._truncate(self.first_to_keep(slot))
        self.settle()

    def on_installed(self, slot: Slot) -> None:
        """The state of a peer after `slot` was installed here and is durable."""
        if slot > self.log.adu:
            self.serving.step_down("view")  # what is open here will not be applied slot by slot: hand it back
            self.log.skip_to(slot)
        self._truncate(slot + 1)
        self.backup.go_on()
        self.settle()

    def _truncate(self, first: Slot) -> None:
        """Forget the slots below `first`, and the records about them, but for what must survive."""
        self.log.drop_below(first)
        if first <= 0 or not self.views.may_truncate:
            return
        entered = self.entered
        if entered.epoch:
            self.outbox.persist(Entered(entered.epoch, entered.members, entered.nonce, ENDLESS))
        self.views.repeat()
        self.truncate_below(first)

    def on_tick(self, now_ms: int) -> None:
        """Time goes on."""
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
        if self.serving.primary is None:  # who holds everything, though it may not know yet that it is committed
            self.ask_if_behind()
        self.heartbeats.look_where_others_are()
        self.mark_if_idle()
        self.settle()

    def status(self) -> dict[str, Any]:
        """Role, view, how far the backups are, for /status."""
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
        """And whether it could be in a view, and how much it has."""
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
        """What must hold between any two inputs."""
        self.log.check_invariants()
        self.views.check_invariants()
        self.serving.check_invariants()
        assert self.entered.epoch <= self.view.epoch or not self.entered.members
        assert is_sound(self.view.members)
        assert self.outbox.persisted < self.outbox.out.write_no

    # Views

    def settle(self) -> None:
        """Take new views, and all that follows from them, until there is nothing new."""
        while views := self.views.drain():
            for view in views:
                self.on_view(view)

    def on_view(self, view: View) -> None:
        """There is a later view."""
        if view.epoch <= self.view.epoch:
            return
        before, self.view = self.view, view
        self.views.adopt(view)
        self.asking.on_view(before, view, self._refused)
        self.view_changes += 1
        self.outbox.out.events.append(ViewChanged(view.epoch, view.primary, view.queue))
        is_mine = view.primary == self.node and view.nonce == self.nonce
        is_over = view.epoch < self.leadership.epoch  # somebody serves in a later one; this was decided long ago
        if is_mine and not is_over and (self.able or self.primary is not None):
            self.serving.open(view)
            return
        self.serving.step_down("view")
        if self.leader not in (NO_NODE, view.primary) and self.leadership.epoch < view.epoch:
            self.lose_leader("round")
        self.leadership.lost_ms = self.now_ms

    def enter(self, view: View, stop: Slot) -> None:
        """Obey the primary of `view` from now on, and nobody of a lower epoch any more."""
        if view.epoch == self.entered.epoch:
            stop = ENDLESS  # again, as the record has rotted: the primary counts on what this node holds
        self.log.void_from(stop)
        self.entered = view
        self.lineage.append((view.epoch, stop))
        self.outbox.persist(Entered(view.epoch, view.members, view.nonce, stop))

    def persist_held(self, entry: Entry) -> None:
        """Write what this node holds."""
        self.marked = self.log.adu
        self.outbox.persist(Held(entry.epoch, entry.slot, entry.count, entry.body, self.log.adu))

    def commit(self, slot: Slot) -> None:
        """Every slot up to `slot` is here and committed: give it out."""
        was_damaged = bool(self.log.damaged)
        self.outbox.out.decided.extend(self.log.commit(slot))
        self.note_healed(was_damaged)

    def note_healed(self, was_damaged: bool) -> None:
        if was_damaged and not self.log.damaged:
            self.outbox.out.events.append(Healed(self.log.adu))

    # Who is there

    def heartbeat(self) -> Standing:
        """How do you stand? This is how I do."""
        return self.heartbeats.own(is_answer=False)

    def follow(self, leader: NodeId, epoch: Epoch) -> None:
        """`leader` serves in `epoch`."""
        if not self.is_diverged:
            self._note(self.leadership.follow(leader, epoch, self.now_ms))

    def lose_leader(self, cause: str) -> None:
        """Nobody serves any more, as far as this node knows."""
        self._note(self.leadership.lose(cause, self.now_ms))

    def _note(self, event: Event | None) -> None:
        if event is not None:
            self.outbox.out.events.append(event)

    # Catching up

    def sources(self) -> Collection[NodeId]:
        """Who may be asked what is committed. In mode no-partitions only the primary whose view we have entered: others
        may be on another line."""
        connected = super().sources()
        if self.views.needs_majority:
            return connected
        if self.entered.epoch != self.view.epoch or self.is_diverged or self.entered.primary not in connected:
            return ()
        return (self.entered.primary,)
