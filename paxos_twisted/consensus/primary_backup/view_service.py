"""View services, which decide views by majority (`PaxosViewService`) or unilaterally (`LocalViewService`).

::

    engine                   PaxosViewService                                   peers
      │ ─ request_change() ─────> │ ─ ViewChangeRequest to the view log's leader ─> │
      │                           │ <── ViewLogMessage: Prepare, Accept, Learn ───> │
      │ <─ views from drain() ─── │                                                 │

`PaxosViewService` embeds an unmodified Multi-Paxos engine and wraps its records and messages. A message that waits for
one of its writes is held until the enclosing engine's write is durable.
"""

from collections import deque
from collections.abc import Sequence
from random import Random
from typing import Any, Protocol

import msgspec

from paxos_twisted.common.limits import ROUND_STRIDE
from paxos_twisted.common.types import NO_NODE, NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.engine import Batch, DiskState, LinkState
from paxos_twisted.consensus.multipaxos.replica import MultiPaxos
from paxos_twisted.consensus.outbox import Outbox
from paxos_twisted.consensus.primary_backup.messages import ViewDecided, ViewPart, ViewTold, ViewWanted
from paxos_twisted.consensus.primary_backup.restore import Restored
from paxos_twisted.consensus.primary_backup.settings import Settings
from paxos_twisted.consensus.primary_backup.view import (
    View,
    ViewChange,
    ViewRegister,
    encode_change,
    first_view,
    is_sound,
)
from paxos_twisted.consensus.records import Chosen, Promised, Reached, Truncated, ViewKept, ViewLog, Voted
from paxos_twisted.consensus.settings import Settings as ViewSettings

VIEWS_KEPT_MAX = 1000
"""View log slots between its snapshots. A flapping node can grow the view log while the command log is idle."""

VIEWS_OPEN_MAX = 8
"""Maximum number of in-flight view changes. There is normally one, but requests can race."""


class Views(Protocol):
    """The source of new views. The primary-backup engine forwards its inputs to it."""

    needs_majority: bool

    @property
    def view(self) -> View:
        """The latest known view."""
        ...

    def want(self, change: ViewChange) -> None:
        """Request a view change, retrying until it is canceled or the view changes."""
        ...

    def forget(self) -> None:
        """Stop retrying the request. It may still take effect."""
        ...

    @property
    def wanted(self) -> ViewChange | None:
        """The view change being requested, if any."""
        ...

    def adopt(self, view: View) -> None:
        """Record a view that the engine has learned from another source."""
        ...

    def drain(self) -> list[View]:
        """Return the views decided since the last call, and move pending messages and records to the outbox."""
        ...

    def on_message(self, src: NodeId, message: ViewPart | ViewWanted | ViewTold) -> None:
        """Handle a view service message from peer `src`."""
        ...

    def on_tick(self, now_ms: int) -> None:
        """Advance the clock."""
        ...

    def on_persisted(self, write_no: int) -> None:
        """Mark the enclosing engine's writes up to `write_no` as durable."""
        ...

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Handle a change in the connection to `node`."""
        ...

    def on_disk(self, state: DiskState) -> None:
        """Handle a change in the disk's state."""
        ...

    def begin_under(self, leader: NodeId) -> None:
        """Record the first primary of a new log."""
        ...

    def resign(self, cause: str) -> None:
        """Give up leadership of the view log, if there is one."""
        ...

    @property
    def may_truncate(self) -> bool:
        """Whether old log records can safely be deleted."""
        ...

    def repeat(self) -> None:
        """Persist the state that must survive log compaction."""
        ...

    def status(self) -> dict[str, Any]:
        """Return the service's `/status` fields."""
        ...

    def check_invariants(self) -> None:
        """Assert the invariants that hold between inputs."""
        ...


class VotedViews:
    """A view service in which a majority of the cluster orders view changes in a Multi-Paxos log."""

    needs_majority = True

    def __init__(
        self,
        node: NodeId,
        members: Sequence[NodeId],
        settings: Settings,
        rng: Random,
        outbox: Outbox,
        restored: Restored,
        named: Sequence[NodeId] = (),
    ) -> None:
        self.node = node
        self.outbox = outbox
        self.settings = settings
        kept = restored.view_kept
        slot = NO_SLOT if kept is None else kept.slot
        self.register = ViewRegister(
            first_view(members, named) if kept is None else View(kept.epoch, kept.members, kept.nonce)
        )
        inner_settings = ViewSettings(
            **{
                **{name: getattr(settings, name) for name in ViewSettings.__struct_fields__},
                "alpha": VIEWS_OPEN_MAX,
                "policy": "sticky",
            }
        )
        self.paxos = MultiPaxos(
            node, members, inner_settings, rng, restored.view_records, restored.view_lost, slot, slot
        )
        self._kept_to: Slot = slot
        self._writes: deque[tuple[int, int]] = deque()  # Pairs of (inner write_no, enclosing write_no).
        self._wanted: ViewChange | None = None
        self._asked: NodeId = NO_NODE
        self._asked_ms = 0
        self._now_ms = 0
        self._told: list[View] = []

    @property
    def view(self) -> View:
        """The latest view known to be decided."""
        return self.register.view

    @property
    def wanted(self) -> ViewChange | None:
        """The view change being requested, if any."""
        return self._wanted

    def want(self, change: ViewChange) -> None:
        """Request a view change from the view log's leader, with retries."""
        self._wanted = change
        self._asked = NO_NODE

    def forget(self) -> None:
        """Stop retrying the request."""
        self._wanted = None

    def adopt(self, view: View) -> None:
        """Do nothing, because the view log will deliver the same view."""

    def drain(self) -> list[View]:
        """Move the embedded engine's output to the outbox and return the new views."""
        self._pursue()
        outbox, node = self.outbox, self.node
        out = self.paxos.take_output()
        for record in out.records:
            if not isinstance(record, Truncated):  # The enclosing engine compacts the shared log.
                assert isinstance(record, Promised | Voted | Chosen | Reached)
                outbox.persist(ViewLog(record))
        if out.records:
            self._writes.append((out.write_no, outbox.gate))
        for receivers, message in out.sends:
            outbox.send(receivers, ViewPart(node, message))
        for write_no, receivers, message in out.sends_after:
            if self._writes and write_no >= self._writes[0][0]:
                outbox.send_after(receivers, ViewPart(node, message))
            else:
                outbox.send(receivers, ViewPart(node, message))
        for peer in out.snapshot_wanted_by:
            outbox.send((peer,), ViewTold(node, self.paxos.adu, self.view))
        views, self._told = self._told, []
        for run in out.decided:
            views += self.register.apply(run.body, run.count)
        if views and self.paxos.leader == node:
            outbox.send(self.paxos.others, ViewDecided(node, views[-1]))
        if self.paxos.adu - self._kept_to >= VIEWS_KEPT_MAX and self.may_truncate:
            self.repeat()
        if self._wanted is not None and self._wanted.epoch < self.view.epoch:
            self._wanted = None
        return views

    def _pursue(self) -> None:
        """Send the pending request to the view log's leader, and resend it after a leader change or timeout."""
        change, leader = self._wanted, self.paxos.leader
        if change is None or leader == NO_NODE:
            return
        if leader == self._asked and self._now_ms - self._asked_ms < self.settings.phase2_ms:
            return
        self._asked, self._asked_ms = leader, self._now_ms
        if leader == self.node:
            self._propose(encode_change(change))
        else:
            self.outbox.send((leader,), ViewWanted(self.node, encode_change(change)))

    def _propose(self, change: bytes) -> None:
        if self.paxos.takes_commands and self.paxos.waiting < VIEWS_OPEN_MAX:
            self.paxos.on_propose(Batch(change, 1))

    def on_message(self, src: NodeId, message: ViewPart | ViewWanted | ViewTold) -> None:
        """Handle a view service message from peer `src`."""
        match message:
            case ViewPart(message=part):
                if part.sender == src:
                    self.paxos.on_message(src, part)
            case ViewWanted(change=change):
                try:
                    wanted = msgspec.msgpack.decode(change, type=ViewChange)
                except msgspec.DecodeError:
                    return
                # A later view number is fine, since the log orders this change after the ones not yet seen here.
                if wanted.epoch >= self.view.epoch and is_sound(wanted.members) and wanted.members[0] == src:
                    self._propose(change)
            case ViewTold(slot=slot, view=view):
                self._on_told(slot, view)

    def _on_told(self, slot: Slot, view: View) -> None:
        if slot <= self.paxos.adu:
            return
        # `drain` runs after every input, so the register has applied all earlier decisions.
        if view.epoch > self.view.epoch:
            self.register.view = view
            self._told.append(view)
        self.outbox.persist(self._kept(slot))
        self.paxos.on_installed(slot)

    def _kept(self, slot: Slot) -> ViewKept:
        view, acceptor = self.view, self.paxos.acceptor
        above = acceptor.votes.within(slot + 1, max(acceptor.votes.stop, slot + 1))
        votes = tuple((vote.slot, vote.count, vote.vrnd, vote.vval) for vote in above)
        return ViewKept(slot, view.epoch, view.members, view.nonce, acceptor.rnd, votes)

    def on_tick(self, now_ms: int) -> None:
        """Advance the embedded engine's clock."""
        self._now_ms = now_ms
        self.paxos.on_tick(now_ms)

    def on_persisted(self, write_no: int) -> None:
        """Translate the enclosing engine's write number and report it to the embedded engine."""
        number = 0
        while self._writes and self._writes[0][1] <= write_no:
            number = self._writes.popleft()[0]
        if number:
            self.paxos.on_persisted(number)

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Forward a connection change to the embedded engine."""
        self.paxos.on_link(node, state)

    def on_disk(self, state: DiskState) -> None:
        """Forward a disk state change to the embedded engine."""
        self.paxos.on_disk(state)

    def begin_under(self, leader: NodeId) -> None:
        """Make the first primary the leader of the view log as well."""
        self.paxos.begin_under(leader)

    def resign(self, cause: str) -> None:
        """Give up leadership of the view log."""
        self.paxos.resign(cause)

    @property
    def may_truncate(self) -> bool:
        """Whether no view vote is corrupt. A corrupt record must be kept as the only evidence of its vote."""
        return not self.paxos.acceptor.silent

    def repeat(self) -> None:
        """Compact the view log into a single snapshot record."""
        paxos = self.paxos
        paxos.on_snapshot(paxos.adu)
        self.outbox.persist(self._kept(paxos.adu))
        self._kept_to = paxos.adu

    def status(self) -> dict[str, Any]:
        """Return the view log's leader, round, `adu` and role."""
        paxos = self.paxos
        return {"leader": paxos.leader, "round": paxos.round, "adu": paxos.adu, "role": paxos.role}

    def check_invariants(self) -> None:
        """Assert the embedded engine's invariants and the order of pending writes."""
        self.paxos.check_invariants()
        assert list(self._writes) == sorted(self._writes)


class AssumedViews:
    """The view service for no-partitions mode, which grants every request without a vote.

    Like rounds, view numbers are `counter * ROUND_STRIDE + node ID`, so two primaries never share one.
    """

    needs_majority = False

    def __init__(self, node: NodeId, members: Sequence[NodeId], restored: Restored) -> None:
        self.node = node
        # Only the lowest ID starts in the view, and the rest join later. Otherwise, nodes that start together could
        # each presume the others dead.
        first = View(first_view(members).epoch, (min(members),))
        self.view = first if restored.entered is None else restored.entered
        self.wanted: ViewChange | None = None

    def want(self, change: ViewChange) -> None:
        """Schedule a view change for the next `drain`."""
        self.wanted = change

    def forget(self) -> None:
        """Discard the scheduled view change."""
        self.wanted = None

    def adopt(self, view: View) -> None:
        """Make `view` the current view if it is newer."""
        if view.epoch > self.view.epoch:
            self.view = view

    def drain(self) -> list[View]:
        """Apply the scheduled view change, unless it is stale, and return the resulting views."""
        change, self.wanted = self.wanted, None
        if change is None or change.epoch != self.view.epoch:
            return []
        epoch = (self.view.epoch // ROUND_STRIDE + 1) * ROUND_STRIDE + self.node
        self.view = View(epoch, change.members, change.nonce)
        return [self.view]

    def on_message(self, src: NodeId, message: ViewPart | ViewWanted | ViewTold) -> None:
        """Do nothing, because this service exchanges no messages."""

    def on_tick(self, now_ms: int) -> None:
        """Do nothing, because this service has no timers."""

    def on_persisted(self, write_no: int) -> None:
        """Do nothing, because this service writes no records."""

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Do nothing, because this service uses no connections."""

    def on_disk(self, state: DiskState) -> None:
        """Do nothing, because this service writes no records."""

    def begin_under(self, leader: NodeId) -> None:
        """Do nothing, because the initial view determines the first primary."""

    def resign(self, cause: str) -> None:
        """Do nothing, because there is no view log to lead."""

    @property
    def may_truncate(self) -> bool:
        """Always True, because this service has no records to protect."""
        return True

    def repeat(self) -> None:
        """Do nothing, because the engine itself persists the entered view."""

    def status(self) -> dict[str, Any]:
        """Return an empty mapping, because there is no view log."""
        return {}

    def check_invariants(self) -> None:
        """Do nothing, because this service has no invariants."""
