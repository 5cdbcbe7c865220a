"""The policies that decide views: by majority (`PaxosViewService`) or unilaterally (`LocalViewService`).

::

    engine                   PaxosViewService                                   peers
      │ ─ request_change() ─────> │ ─ ViewChangeRequest to the view log's leader ─> │
      │                           │ <── ViewLogMessage: Prepare, Accept, Learn ───> │
      │ <─ views from drain() ─── │                                                 │

`PaxosViewService` embeds an unmodified Multi-Paxos engine and wraps its records and messages. A message that waits for
one of its writes is held until the enclosing engine's write is durable.

Both modes of the engine run the same replica, and differ only in this policy. `LocalViewService` implements the
no-partitions mode, which is in effect a quorum of one and survives only crashes. A backup cannot tell a crashed primary
from an unreachable one, so surviving a partition would take an agreement protocol, which is the other mode.
"""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Sequence
from math import inf
from random import Random
from typing import Any, assert_never

import msgspec

from paxos_twisted.common.limits import ROUND_STRIDE
from paxos_twisted.common.types import NO_NODE, NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.base.outbox import Outbox
from paxos_twisted.consensus.detectors.failure import FailureDetector
from paxos_twisted.consensus.engine import Batch, DiskState, LinkState, StoredState
from paxos_twisted.consensus.events import StepDownCause
from paxos_twisted.consensus.multipaxos.replica import MultiPaxos
from paxos_twisted.consensus.primary_backup.messages import (
    LINEAGE_MAX,
    Heartbeat,
    NewView,
    ViewChangeRequest,
    ViewDecided,
    ViewLogMessage,
    ViewSnapshot,
)
from paxos_twisted.consensus.primary_backup.primary_tracker import PrimaryTracker
from paxos_twisted.consensus.primary_backup.restore import RecoveredBackupLog
from paxos_twisted.consensus.primary_backup.settings import Settings
from paxos_twisted.consensus.primary_backup.view import (
    FIRST_VIEW_NUMBER,
    View,
    ViewChange,
    ViewNumber,
    ViewRegister,
    encode_change,
    first_view,
    is_valid_membership,
)
from paxos_twisted.consensus.records import (
    AduRecord,
    DecisionRecord,
    PromiseRecord,
    TruncationRecord,
    ViewLogRecord,
    ViewSnapshotRecord,
    VoteRecord,
)
from paxos_twisted.consensus.settings import ElectionMode
from paxos_twisted.consensus.settings import Settings as ViewSettings

VIEW_SNAPSHOT_INTERVAL = 1000
"""View log slots between its snapshots. A flapping node can grow the view log while the command log is idle."""

PENDING_VIEW_CHANGES_MAX = 8
"""Maximum number of in-flight view changes. There is normally one, but requests can race."""


class ViewService(ABC):
    """The policy that holds everything in which the modes differ.

    It knows nothing of the replica, which reports events to it and acts on its answers.
    """

    quorum_size: int
    """The number of nodes that must support a view change, which is also the minimum size of a view."""
    can_depose_primary: bool
    """Whether a backup may take over from a primary that is still running, because a quorum fences the old view."""
    pending_change: ViewChange | None = None
    """The view change being requested, if any."""

    # Changing views

    @property
    @abstractmethod
    def view(self) -> View:
        """The latest known view."""

    def on_designated(self, leader: NodeId) -> bool:
        """Record the designated first primary of an epoch, and return whether the designation applies."""
        return False

    def may_request_change(self) -> bool:
        """Return whether this node may try to replace the view."""
        return True

    @abstractmethod
    def request_change(self, change: ViewChange) -> tuple[NodeId, ...]:
        """Request a view change until it is canceled, and return the peers that need a heartbeat at once."""

    def cancel_request(self) -> None:
        """Stop retrying the request. It may still take effect."""
        self.pending_change = None

    @property
    def proposal(self) -> View | None:
        """The value of `Heartbeat.proposal`."""
        return None

    @property
    def has_work(self) -> bool:
        """Whether `drain` may have anything to do."""
        return self.pending_change is not None

    @abstractmethod
    def drain(self) -> list[View]:
        """Return the views decided since the last call, and move pending messages and records to the outbox."""

    # Keeping histories apart. The defaults assume that there is only one.

    def select_trusted(self, nodes: frozenset[NodeId]) -> frozenset[NodeId]:
        """Return those of `nodes` whose committed slots belong to the cluster's history."""
        return nodes

    def may_fetch(self) -> bool:
        """Return whether this node may fetch committed slots from a trusted peer."""
        return True

    @property
    def lineage(self) -> tuple[tuple[ViewNumber, Slot], ...]:
        """The value of `NewView.lineage`."""
        return ()

    def find_split(self, new_view: NewView, adu: Slot) -> Slot | None:
        """Return the first slot up to `adu` that the history of `new_view` has lost, if any."""
        return None

    # Events

    @abstractmethod
    def on_tick(self, clock_ms: int, engine_ms: int) -> None:
        """Advance the clock. `engine_ms` excludes the pauses of this node."""

    @abstractmethod
    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Handle a change in the connection to `node`."""

    @abstractmethod
    def on_disk(self, state: DiskState) -> None:
        """Handle a change in the disk's state."""

    @abstractmethod
    def on_stopping(self) -> None:
        """Prepare for a graceful shutdown."""

    def on_disk_latency(self, lag_ms: int, write_ms: int) -> None:  # noqa: B027 - optional
        """Record how long the disk takes. See `Engine.on_disk_latency`."""

    def adopt(self, view: View) -> None:  # noqa: B027 - optional
        """Record a view that the engine has learned from another source."""

    def on_view_entered(self, view: View, stop: Slot) -> None:  # noqa: B027 - optional
        """Record that this node has entered `view`, whose primary inherited the slots below `stop`."""

    def on_received(self, node: NodeId, total_bytes: int) -> None:  # noqa: B027 - optional
        """Record the traffic from a peer. See `Engine.on_received`."""

    def on_heartbeat(self, heartbeat: Heartbeat) -> None:  # noqa: B027 - optional
        """Handle a peer's heartbeat."""

    def on_message(self, src: NodeId, message: ViewLogMessage | ViewChangeRequest | ViewSnapshot) -> None:  # noqa: B027
        """Handle a view service message from peer `src`."""

    def on_persisted(self, write_no: int) -> None:  # noqa: B027 - optional
        """Mark the enclosing engine's writes up to `write_no` as durable."""

    def write_snapshot(self) -> None:  # noqa: B027 - optional
        """Persist the state that must survive log compaction."""

    # Diagnostics

    def status(self) -> dict[str, Any]:
        """Return the service's `/status` fields."""
        return {}

    def check_invariants(self) -> None:  # noqa: B027 - optional
        """Assert the invariants that hold between inputs."""


class PaxosViewService(ViewService):
    """The policy of safe mode, in which a majority of the cluster orders view changes in a Multi-Paxos log."""

    can_depose_primary = True

    def __init__(
        self,
        node: NodeId,
        members: Sequence[NodeId],
        settings: Settings,
        rng: Random,
        outbox: Outbox,
        restored: RecoveredBackupLog,
        member_order: Sequence[NodeId] = (),
    ) -> None:
        self.node = node
        self.outbox = outbox
        self.settings = settings
        snapshot = restored.view_snapshot
        slot = NO_SLOT if snapshot is None else snapshot.slot
        self.register = ViewRegister(
            first_view(members, member_order)
            if snapshot is None
            else View(snapshot.view_number, snapshot.members, snapshot.nonce)
        )
        inner_settings = ViewSettings(
            **{
                **{name: getattr(settings, name) for name in ViewSettings.__struct_fields__},
                "alpha": PENDING_VIEW_CHANGES_MAX,
                "policy": ElectionMode.STICKY,
            }
        )
        self.paxos = MultiPaxos(
            node, members, inner_settings, rng, StoredState(restored.view_records, snapshot=slot, applied=slot)
        )
        self.quorum_size = self.paxos.quorum_size
        self._snapshot_slot: Slot = slot
        self._writes: deque[tuple[int, int]] = deque()  # Pairs of (inner write_no, enclosing write_no).
        self._request_target: NodeId = NO_NODE
        self._requested_ms = 0
        self._relay_from_ms = 0
        self._now_ms = 0
        self._installed_views: list[View] = []

    @property
    def view(self) -> View:
        """The latest view known to be decided."""
        return self.register.view

    def request_change(self, change: ViewChange) -> tuple[NodeId, ...]:
        """Request a view change from the view log's leader, with retries."""
        self.pending_change = change
        self._request_target = NO_NODE
        self._relay_from_ms = self._now_ms + self._request_timeout_ms
        return ()

    @property
    def has_work(self) -> bool:
        return super().has_work or self.paxos.has_output or bool(self._installed_views)

    def drain(self) -> list[View]:
        """Move the embedded engine's output to the outbox and return the new views."""
        self._send_request()
        self._request_relay()
        outbox = self.outbox
        node = self.node
        output = self.paxos.take_output()
        for record in output.records:
            if not isinstance(record, TruncationRecord):  # The enclosing engine compacts the shared log.
                assert isinstance(record, PromiseRecord | VoteRecord | DecisionRecord | AduRecord)
                outbox.persist(ViewLogRecord(record))
        if output.records:
            self._writes.append((output.write_no, outbox.required_write_no))
        for receivers, message in output.sends:  # The embedded engine's outbox has decided which messages must wait.
            outbox.send_now(receivers, ViewLogMessage(node, message))
        for _, receivers, message in output.sends_after:
            # If a promise or vote left before the enclosing write was durable, a crash could erase it after it had been
            # counted, and two different views could be decided with the same number.
            outbox.send_after(receivers, ViewLogMessage(node, message))
        views, self._installed_views = self._installed_views, []
        for run in output.decided:
            views += self.register.apply(run.body, run.count)
        for peer in output.snapshot_requesters:
            outbox.send((peer,), ViewSnapshot(node, self.paxos.adu, self.view))
        if views and self.paxos.leader == node:
            outbox.send(self.paxos.peers, ViewDecided(node, views[-1]))
        if self.pending_change is not None and self.pending_change.view_number < self.view.number:
            self.pending_change = None
        if self.paxos.adu - self._snapshot_slot >= VIEW_SNAPSHOT_INTERVAL:
            self.write_snapshot()
            views += self.drain()  # The compaction's records would otherwise wait for an unrelated input.
        return views

    @property
    def _request_timeout_ms(self) -> int:
        """The time within which a request should reach the view log's leader, be decided and be announced."""
        return self.settings.phase2_ms + 2 * self.paxos.links.quorum_round_trip_ms()

    def _send_request(self) -> None:
        """Send the pending request to the view log's leader, and resend it after a leader change or timeout."""
        change = self.pending_change
        leader = self.paxos.leader
        if change is None or leader == NO_NODE:
            return
        if leader == self._request_target and self._now_ms - self._requested_ms < self._request_timeout_ms:
            return
        self._request_target = leader
        self._requested_ms = self._now_ms
        if leader == self.node:
            self._propose(encode_change(change))
        else:
            self.outbox.send((leader,), ViewChangeRequest(self.node, encode_change(change)))

    def _request_relay(self) -> None:
        """Send an overdue request to the other peers, which relay it to the view log's leader.

        That leader keeps its role while it reaches a majority, which need not include this node. [rule 47]
        """
        change = self.pending_change
        if change is not None and self._now_ms >= self._relay_from_ms:
            self._relay_from_ms = self._now_ms + self._request_timeout_ms
            relays = tuple(peer for peer in self.paxos.peers if peer != self.paxos.leader)
            self.outbox.send(relays, ViewChangeRequest(self.node, encode_change(change)))

    def _propose(self, change: bytes) -> None:
        if self.paxos.accepts_proposals and self.paxos.pending_count < PENDING_VIEW_CHANGES_MAX:
            self.paxos.on_propose(Batch(change, 1))

    def on_message(self, src: NodeId, message: ViewLogMessage | ViewChangeRequest | ViewSnapshot) -> None:
        """Handle a view service message from peer `src`."""
        match message:
            case ViewLogMessage(message=inner):
                if inner.sender == src:
                    self.paxos.on_message(src, inner)
            case ViewChangeRequest(change=change):
                self._on_request(src, change)
            case ViewSnapshot(slot=slot, view=view):
                self._install_snapshot(slot, view)
            case _:
                assert_never(message)

    def _on_request(self, src: NodeId, change: bytes) -> None:
        """Propose a requested view change, or relay it to the view log's leader. It is relayed at most once."""
        try:
            requested = msgspec.msgpack.decode(change, type=ViewChange)
        except msgspec.DecodeError:
            return
        # A later view number is fine, since the log orders this change after the ones not yet seen here.
        if requested.view_number < self.view.number or not is_valid_membership(requested.members):
            return
        if self.paxos.leader in (NO_NODE, self.node):
            self._propose(change)
        elif requested.members[0] == src:
            self.outbox.send((self.paxos.leader,), ViewChangeRequest(self.node, change))

    def _install_snapshot(self, slot: Slot, view: View) -> None:
        if slot <= self.paxos.adu:
            return
        # `drain` runs after every input, so the register has applied all earlier decisions.
        if view.number > self.view.number:
            self.register.view = view
            self._installed_views.append(view)
        self.outbox.persist(self._make_snapshot_record(slot))
        self.paxos.on_installed(slot)

    def _make_snapshot_record(self, slot: Slot) -> ViewSnapshotRecord:
        view = self.view
        acceptor = self.paxos.acceptor
        # The record replaces all earlier ones, so it must carry the promise and the votes after `slot`. Suppose that
        # nodes 1 and 2 have voted for the next view, which is therefore decided. If node 2 restarted without its vote,
        # nodes 2 and 3 could decide a different view with the same number.
        later_votes = acceptor.votes.slice(slot + 1, max(acceptor.votes.stop, slot + 1))
        votes = tuple((vote.slot, vote.count, vote.vrnd, vote.vval) for vote in later_votes)
        return ViewSnapshotRecord(slot, view.number, view.members, view.nonce, acceptor.rnd, votes)

    def on_tick(self, clock_ms: int, engine_ms: int) -> None:
        """Advance the embedded engine's clock. It computes its own engine time."""
        self._now_ms = clock_ms
        self.paxos.on_tick(clock_ms)

    def on_persisted(self, write_no: int) -> None:
        """Translate the enclosing engine's write number and report it to the embedded engine.

        The enclosing numbers also count the writes of the command log, so they can run ahead. With an untranslated
        number, the embedded engine could count its own vote for a view before that vote is durable.
        """
        inner_write_no = 0
        while self._writes and self._writes[0][1] <= write_no:
            inner_write_no = self._writes.popleft()[0]
        if inner_write_no:
            self.paxos.on_persisted(inner_write_no)

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Forward a connection change to the embedded engine."""
        self.paxos.on_link(node, state)

    def on_received(self, node: NodeId, total_bytes: int) -> None:
        """Report the traffic to the embedded engine, whose heartbeats wait behind the same data."""
        self.paxos.on_received(node, total_bytes)

    def on_disk(self, state: DiskState) -> None:
        """Forward a disk state change to the embedded engine."""
        self.paxos.on_disk(state)

    def on_disk_latency(self, lag_ms: int, write_ms: int) -> None:
        """Report the disk's latency to the embedded engine, whose leader may be a node that the view must drop."""
        self.paxos.on_disk_latency(lag_ms, write_ms)

    def on_designated(self, leader: NodeId) -> bool:
        """Make the first primary the leader of the view log as well."""
        self.paxos.set_initial_leader(leader)
        return True

    def on_stopping(self) -> None:
        """Give up leadership of the view log."""
        self.paxos.resign(StepDownCause.STOPPING)

    def write_snapshot(self) -> None:
        """Compact the view log into a single snapshot record."""
        paxos = self.paxos
        paxos.on_snapshot(paxos.adu)
        self.outbox.persist(self._make_snapshot_record(paxos.adu))
        self._snapshot_slot = paxos.adu

    def status(self) -> dict[str, Any]:
        """Return the view log's leader, round, `adu` and role."""
        paxos = self.paxos
        return {"leader": paxos.leader, "round": paxos.round, "adu": paxos.adu, "role": paxos.role}

    def check_invariants(self) -> None:
        """Assert the embedded engine's invariants and the order of pending writes."""
        self.paxos.check_invariants()
        assert list(self._writes) == sorted(self._writes)


class LocalViewService(ViewService):
    """The policy of no-partitions mode, in which a single node is a quorum. It survives only crashes.

    A node can crash between storing and announcing a view, and resume that view later. It therefore proposes the view
    in a heartbeat first, and waits for the replies of all running peers. Those peers then choose higher view numbers,
    and do not take over if the proposal excludes them. [rule 81]

    Like rounds, view numbers are `counter * ROUND_STRIDE + node ID`, so two primaries never share one.
    """

    quorum_size = 1
    can_depose_primary = False  # Both would commit, each in a view of its own. The primary has to resign first.

    def __init__(
        self,
        node: NodeId,
        first_primary: NodeId,
        restored: RecoveredBackupLog,
        failure_detector: FailureDetector,
        primary_tracker: PrimaryTracker,
    ) -> None:
        self.node = node
        self._failure_detector = failure_detector
        self._primary_tracker = primary_tracker
        self._entered_view = restored.entered_view
        # Only the primary starts in the view, and the rest join later. Otherwise, nodes that start together could
        # each presume the others dead.
        self._view = restored.entered_view or View(FIRST_VIEW_NUMBER, (first_primary,))
        self._proposal = self._view
        self._lineage = deque(restored.lineage, LINEAGE_MAX)
        self._proposed_ms = 0
        self._now_ms = 0
        self._heartbeats: dict[NodeId, Heartbeat] = {}  # The last one from each peer, even if it has crashed since.
        self._heard_ms: dict[NodeId, int] = {}
        self._confirmed: dict[NodeId, ViewNumber] = {}  # The proposal to which each peer last replied.

    # Changing views

    @property
    def view(self) -> View:
        return self._view

    @property
    def proposal(self) -> View:
        return self.view if self.pending_change is None else self._proposal

    def may_request_change(self) -> bool:
        """Return whether no later view excludes this node, or is still being proposed by a running peer.

        Suppose that the primary removes a crashed backup, commits x alone and then crashes too. The backup restarts in
        a view that still lists it as a member. If it took over without waiting for the primary, x would be lost.
        """
        return self._knows_later_views() and not any(
            self.node not in view.members
            or (self._is_running(peer) and self._heartbeats[peer].view_number < view.number)
            for peer, view in self._get_later_proposals().items()
        )

    def _knows_later_views(self) -> bool:
        """Return whether no view can have excluded this node without its knowledge.

        Any member of this or a later view could have created one, so all of them must have replied since startup. Only
        a reply proves that the peer knows this node to be running, and will tell it of further proposals.
        """
        views = self.view, *self._get_later_proposals().values()
        is_primary = self._primary_tracker.leader == self.node
        return is_primary or all({*view.members} <= {self.node, *self._confirmed} for view in views)

    def _get_later_proposals(self) -> dict[NodeId, View]:
        return {
            peer: heartbeat.proposal
            for peer, heartbeat in self._heartbeats.items()
            if heartbeat.proposal is not None and heartbeat.proposal.number > self.view.number
        }

    def _is_running(self, peer: NodeId) -> bool:
        """Return whether `peer` is unsuspected or sends heartbeats, as a restarted node does before its first reply."""
        detector = self._failure_detector
        return peer not in detector.suspected or self._now_ms - self._heard_ms.get(peer, -inf) <= detector.delay_ms

    def request_change(self, change: ViewChange) -> tuple[NodeId, ...]:
        """Propose to all peers a view that supersedes all known proposals."""
        # Suppose that a peer stored its proposal and crashed before announcing the view. If this node took over with a
        # lower number and committed x, the peer would restart in a view that outranks this one but lacks x.
        highest = max(view.number for view in (self.view, self._proposal, *self._get_later_proposals().values()))
        self._proposal = View((highest // ROUND_STRIDE + 1) * ROUND_STRIDE + self.node, change.members, change.nonce)
        self.pending_change = change
        self._proposed_ms = self._now_ms
        return self._failure_detector.peers

    def drain(self) -> list[View]:
        """Grant the proposal once the running peers have confirmed it, or have had the time to receive it.

        Suppose that the primary removed a running backup at once, committed x and crashed before the backup had heard
        of the new view. The backup would still consider itself a member, and would take over without x.
        """
        if self.pending_change is None:
            return []
        detector = self._failure_detector
        number = self._proposal.number
        is_confirmed = all(self._confirmed.get(peer) == number for peer in detector.peers if self._is_running(peer))
        if not is_confirmed and self._now_ms - self._proposed_ms <= detector.delay_ms:
            return []
        self.adopt(self._proposal)
        return [self.view]

    # Keeping histories apart

    def select_trusted(self, nodes: frozenset[NodeId]) -> frozenset[NodeId]:
        """Trust only the active primary, because any other node may be on the losing side of a split brain."""
        return nodes & {self._primary_tracker.leader}

    def may_fetch(self) -> bool:
        """Return whether this node has entered the primary's view. `find_split` would misjudge a later view's slots."""
        return self._entered_view is not None and self._entered_view.number == self._primary_tracker.view_number

    @property
    def lineage(self) -> tuple[tuple[ViewNumber, Slot], ...]:
        return tuple(self._lineage)

    def find_split(self, new_view: NewView, adu: Slot) -> Slot | None:
        """Compare `adu` with the first view in the lineage that this node did not enter.

        That view started without the slots from its `stop` onward. If this node committed any of them in an earlier
        view, two primaries were active at once.
        """
        if self._entered_view is None:
            return None  # The node entered this epoch with a peer's state, which can be from any view.
        stop = next((stop for number, stop in new_view.lineage if number > self._entered_view.number), new_view.stop)
        return stop if stop <= adu else None

    # Events

    def on_tick(self, clock_ms: int, engine_ms: int) -> None:
        self._now_ms = engine_ms

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Stop waiting for a peer that refuses connections."""
        if state is LinkState.REFUSED:
            self._heard_ms.pop(node, None)

    def on_disk(self, state: DiskState) -> None:
        """Withdraw the proposal if the view could not be stored."""
        if state is DiskState.FULL:
            self.cancel_request()

    def on_stopping(self) -> None:
        self.cancel_request()

    def adopt(self, view: View) -> None:
        self._view = view
        self.pending_change = None

    def on_view_entered(self, view: View, stop: Slot) -> None:
        self._entered_view = view
        self._lineage.append((view.number, stop))
        # The primary of a higher view may have crashed before storing it. If not, its next heartbeat undoes this.
        self._primary_tracker.view_number = view.number

    def on_heartbeat(self, heartbeat: Heartbeat) -> None:
        """Record a peer's proposal and confirmation. Yield to a proposal that is higher or excludes this node."""
        peer = heartbeat.sender
        self._heartbeats[peer] = heartbeat
        self._heard_ms[peer] = self._now_ms
        if heartbeat.confirmed_view_number is not None:
            self._confirmed[peer] = heartbeat.confirmed_view_number
        rival = self._get_later_proposals().get(peer)
        if rival is not None and (rival.number > self._proposal.number or self.node not in rival.members):
            self.cancel_request()
