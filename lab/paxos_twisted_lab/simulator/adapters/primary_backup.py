"""The simulator adapter and invariant checker for primary-backup replication.

* Agreement: a slot is applied only when it is durable on all members of a view, and later primaries preserve it.
* Unique proposals: each view number has one view and one primary boot, which assigns one command per slot.
* Promise integrity: Ack and NewView reflect durable state, a node's durable view number never decreases, and it stores
  no entries from older views.

The embedded view log is checked with the Multi-Paxos invariants.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Any

import msgspec

from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.base.catch_up import CatchUpReply, CatchUpRequest
from paxos_twisted.consensus.detectors.failure import DELAY_GROWTH_MAX
from paxos_twisted.consensus.primary_backup.messages import (
    Ack,
    Commit,
    Deposed,
    Heartbeat,
    NewView,
    Resign,
    Update,
    ViewChangeRequest,
    ViewDecided,
    ViewLogMessage,
    ViewPreVote,
    ViewPreVoteReply,
    ViewSnapshot,
)
from paxos_twisted.consensus.primary_backup.replica import PrimaryBackup
from paxos_twisted.consensus.primary_backup.settings import Mode, Settings
from paxos_twisted.consensus.primary_backup.view import FIRST_VIEW_NUMBER, View, ViewChange, ViewNumber, encode_change
from paxos_twisted.consensus.records import (
    AppendRecord,
    DecisionRecord,
    PromiseRecord,
    Record,
    ViewEnteredRecord,
    ViewLogRecord,
    ViewSnapshotRecord,
    VoteRecord,
)
from paxos_twisted.protocol.client import Reply
from paxos_twisted.protocol.command import split_run
from paxos_twisted.statemachine.state_machine import StateMachine
from paxos_twisted.storage.recovery import RecoveryResult
from paxos_twisted_lab.simulator.adapters.base import EngineAdapter
from paxos_twisted_lab.simulator.adapters.multipaxos import SETTINGS as VIEW_SETTINGS
from paxos_twisted_lab.simulator.adapters.multipaxos import MultiPaxosInvariants
from paxos_twisted_lab.simulator.checks.invariants import (
    ROUND,
    AnyCommand,
    InvariantError,
    Invariants,
    LogInvariants,
    Strength,
    Subject,
    encode_command,
)
from paxos_twisted_lab.simulator.checks.model import ReferenceModel

SETTINGS = Settings(**{name: getattr(VIEW_SETTINGS, name) for name in VIEW_SETTINGS.__struct_fields__})
"""Simulation settings, copied from those for Multi-Paxos."""


class ViewLogInvariants(MultiPaxosInvariants):
    """Checker for the embedded Multi-Paxos instance that decides views."""

    def check_validity(self, raw: bytes, location: str) -> None:
        """Skip the validity check, because view changes come from nodes instead of clients."""

    def on_view_snapshot(self, node: NodeId, snapshot: ViewSnapshotRecord) -> None:
        """Check that a view log snapshot preserves the node's promised round."""
        view = self.acceptor_views[node]
        if snapshot.rnd < view.durable_rnd:
            self.report_rule_breach(
                "promise-integrity",
                f"the view snapshot of node {node} lowers its promised round from {view.durable_rnd} to {snapshot.rnd}",
                rounds=[view.durable_rnd, snapshot.rnd],
            )

    def on_record(self, node: NodeId, record: Record) -> None:
        """Check a durable record, ignoring old votes that are rewritten during compaction."""
        is_repeated = isinstance(record, VoteRecord) and all(
            self.voters.get((slot, record.rnd), 0) >> node & 1
            for slot in range(record.slot, record.slot + record.count)
        )
        if not is_repeated:
            super().on_record(node, record)

    def mark_chosen_as_applied(self) -> None:
        """Treat the chosen prefix as applied on every node, so that any of them may compact it."""
        slot = -1
        while slot + 1 in self.chosen:
            slot += 1
        for view in self.views.values():
            view.applied = slot


class PrimaryBackupInvariants(LogInvariants):
    """Checker for the views and stored entries of a primary-backup cluster."""

    exempt_messages = frozenset({CatchUpRequest, Resign, ViewChangeRequest, ViewPreVote, ViewPreVoteReply})

    def __init__(self, nodes: Sequence[NodeId], model: ReferenceModel, mode: Mode) -> None:
        super().__init__(nodes, model)
        self.mode = mode
        self.is_safe = mode == Mode.SAFE
        """Whether a split brain is a violation. A run that injects only crashes sets this in no-partitions mode too."""
        self.split_brain_error: InvariantError | None = None
        """In no-partitions mode, the violation that revealed a split brain, or None if there was none."""
        self.view_log = ViewLogInvariants(nodes, model)
        self.known_views: dict[ViewNumber, View] = {}
        """Every view seen in a message or record, by number."""
        self.active_primaries: dict[ViewNumber, NodeId] = {}
        """The node that announced itself as the active primary of each view."""
        self.primary_boots: dict[ViewNumber, int] = {}
        """The boot of each view's primary."""
        self.assigned: dict[tuple[Slot, ViewNumber], bytes] = {}
        """The command assigned to each `(slot, view number)`."""
        self.stored: dict[NodeId, set[tuple[Slot, ViewNumber]]] = {node: set() for node in nodes}
        """The entries that each node has ever stored durably. Discarding one does not invalidate its Ack."""
        self.stored_values: dict[NodeId, set[tuple[Slot, bytes]]] = {node: set() for node in nodes}
        """The commands that each node has ever stored durably, including those that it fetched."""
        self.durable_view_numbers: dict[NodeId, ViewNumber] = dict.fromkeys(nodes, 0)
        self.inherited_stops: dict[ViewNumber, Slot] = {}
        """The end (exclusive) of each primary's log when its view began."""
        self.commit_views: list[ViewNumber] = []
        """For each slot, the lowest view whose members all stored it when it was first applied."""
        self._alternative_commit_views: list[list[ViewNumber]] = []
        """For each slot, later views that could also have committed it, in case a view in between is seen late."""
        self._verified_commit: Slot = NO_SLOT
        self._verified_acks: dict[tuple[NodeId, ViewNumber], Slot] = {}
        self.message_checks |= {
            Update: self._on_update,
            Ack: self._on_ack,
            NewView: self._on_new_view,
            Commit: self._on_commit,
            Heartbeat: self._on_heartbeat,
            CatchUpReply: self._on_catch_up,
            ViewLogMessage: self._on_view_log_message,
            **dict.fromkeys((Deposed, ViewDecided, ViewSnapshot), self._check_view_is_decided),
        }

    def inherit_from(self, previous: Invariants) -> None:
        """Continue the log of the previous epoch, with no views."""
        super().inherit_from(previous)
        assert isinstance(previous, PrimaryBackupInvariants)
        self.is_safe = previous.is_safe
        self.commit_views = [0] * len(self.commands)
        self._alternative_commit_views = [[] for _ in self.commands]
        self._verified_commit = len(self.commands) - 1

    @property
    def leader_changes(self) -> int:
        """The number of times that the primary has changed."""
        primaries = [self.active_primaries[view_number] for view_number in sorted(self.active_primaries)]
        return sum(previous != current for previous, current in pairwise(primaries))

    def newest_view(self) -> View:
        """Return the latest view that has had an active primary."""
        active_views = [view_number for view_number in self.active_primaries if view_number in self.known_views]
        return self.known_views[max(active_views)] if active_views else View(0, ())

    def on_started(self, node: NodeId, boot: int) -> None:
        """Record a new boot in both this checker and the view log's."""
        super().on_started(node, boot)
        self.view_log.on_started(node, boot)

    # Messages

    def _on_update(self, node: NodeId, update: Update) -> None:
        self._check_primary(node, update.view_number)
        self._record_assignment(node, update.slot, update.view_number, update.values, update.count)
        self._check_committed(node, update.commit)

    def _on_new_view(self, node: NodeId, message: NewView) -> None:
        self._record_view(message.view)
        self._check_primary(node, message.view.number)
        self._check_view_start(message.view.number, message.stop)
        self._check_view_is_durable(node, message.view.number, "announces")
        self._check_committed(node, message.start - 1)

    def _on_commit(self, node: NodeId, commit: Commit) -> None:
        self._check_primary(node, commit.view_number)
        self._check_committed(node, commit.slot)

    def _on_heartbeat(self, node: NodeId, heartbeat: Heartbeat) -> None:
        self._check_committed(node, heartbeat.adu)
        # In no-partitions mode, a view exists only once its primary has stored it. A restart can reuse its number.
        exists = self.mode == Mode.SAFE or heartbeat.view_number <= self.durable_view_numbers[node]
        if heartbeat.is_serving and exists:
            self._check_primary(node, heartbeat.view_number)
            self.active_primaries[heartbeat.view_number] = node

    def _on_catch_up(self, node: NodeId, reply: CatchUpReply) -> None:
        self._check_committed(node, reply.adu)
        for slot, value in enumerate(split_run(reply.values, reply.count) if reply.count else (), reply.slot):
            if value not in self._iter_committed_values(slot):
                raise InvariantError(
                    "agreement", f"node {node} sends a catch-up value for slot {slot} that is not committed", [slot]
                )

    def _on_view_log_message(self, node: NodeId, envelope: ViewLogMessage) -> None:
        self.view_log.mark_chosen_as_applied()
        self.view_log.on_send(node, envelope.message)

    def _check_view_is_decided(self, node: NodeId, message: Deposed | ViewDecided | ViewSnapshot) -> None:
        view = message.view
        self._record_view(view)
        if self.mode == Mode.NO_PARTITIONS or view.number == FIRST_VIEW_NUMBER:
            return
        change = encode_change(ViewChange(view.number - 1, view.members, view.nonce))
        if all(value != change for _, value in self.view_log.chosen.values()):
            raise InvariantError("agreement", f"node {node} reports view {view.number}, which no quorum has chosen")

    def _check_committed(self, node: NodeId, last: Slot) -> None:
        while self._verified_commit < last:
            slot = self._verified_commit + 1
            if not any(self._iter_committed_values(slot)):
                raise InvariantError("agreement", f"node {node} reports uncommitted slot {slot} as committed", [slot])
            self._verified_commit = slot

    def _iter_committed_values(self, slot: Slot) -> Iterator[bytes]:
        """Yield the slot's command in each view whose members have all stored it."""
        for view in reversed(self.known_views.values()):
            if self._is_stored_by_all(view, slot):
                yield self.assigned[slot, view.number]

    def _check_view_start(self, view_number: ViewNumber, stop: Slot) -> None:
        """Check that a new primary's log includes every slot committed in earlier views."""
        if view_number in self.inherited_stops:
            return
        self.inherited_stops[view_number] = stop
        for slot in range(stop, len(self.commit_views)):
            if self.commit_views[slot] >= view_number:
                continue
            later_views = [candidate for candidate in self._alternative_commit_views[slot] if candidate >= view_number]
            if later_views:  # The slot must have committed in a later view instead.
                self.commit_views[slot] = later_views[0]
            elif self.is_safe:
                raise InvariantError(
                    "agreement", f"the primary of view {view_number} starts without committed slot {slot}", slots=[slot]
                )

    def _record_view(self, view: View) -> None:
        existing = self.known_views.setdefault(view.number, view)
        if existing != view:
            raise InvariantError(
                "uniqueness", f"two different views have number {view.number} [{existing!r}, {view!r}]"
            )

    def _check_primary(self, node: NodeId, view_number: ViewNumber) -> None:
        view = self.known_views.get(view_number)
        if view is not None and view.primary != node:
            raise InvariantError(
                "uniqueness", f"node {node} wrongly acts as the primary of view {view_number} [that view is {view!r}]"
            )
        boot = self.views[node].boot
        if self.primary_boots.setdefault(view_number, boot) != boot:
            raise InvariantError("uniqueness", f"node {node} serves in view {view_number} again after a restart")

    def _record_assignment(self, node: NodeId, slot: Slot, view_number: ViewNumber, body: bytes, count: int) -> None:
        for value in split_run(body, count):
            if self.assigned.setdefault((slot, view_number), value) != value:
                raise InvariantError(
                    "uniqueness", f"node {node} assigns two commands to slot {slot} in view {view_number}", slots=[slot]
                )
            self.check_validity(value, f"slot {slot}, view {view_number}")
            is_decided = self.is_safe and slot < len(self.commit_views) and self.commit_views[slot] < view_number
            if is_decided and encode_command(self.commands[slot]) != value:
                raise InvariantError(
                    "agreement", f"node {node} assigns a different command to committed slot {slot}", slots=[slot]
                )
            slot += 1

    def _check_view_is_durable(self, node: NodeId, view_number: ViewNumber, action: str) -> None:
        if self.durable_view_numbers[node] < view_number:
            self.report_rule_breach(
                "promise-integrity",
                f"node {node} {action} view {view_number}, but has only persisted view "
                f"{self.durable_view_numbers[node]}",
            )

    def _on_ack(self, node: NodeId, ack: Ack) -> None:
        self._check_view_is_durable(node, ack.view_number, "acknowledges in")
        verified = max(self._verified_acks.get((node, ack.view_number), NO_SLOT), self.views[node].snapshot)
        self._verified_acks[node, ack.view_number] = max(verified, ack.slot)
        for slot in range(verified + 1, ack.slot + 1):
            if (slot, ack.view_number) not in self.stored[node] and not any(
                (slot, value) in self.stored_values[node] for value in self._iter_committed_values(slot)
            ):
                self.report_rule_breach(
                    "promise-integrity",
                    f"node {node} acknowledges slot {slot} of view {ack.view_number}, which is not durable",
                    slots=[slot],
                )

    def _is_stored_by_all(self, view: View, slot: Slot) -> bool:
        return all((slot, view.number) in self.stored[member] for member in view.members)

    # Log records

    def list_promises(self, record: Record) -> Iterator[tuple[Subject, Strength]]:
        match record:
            case AppendRecord() | DecisionRecord():
                for slot in range(record.slot, record.slot + record.count):
                    yield ("entry in slot", slot), (record.header.rnd,)
            case ViewEnteredRecord():
                yield ROUND, (record.view_number,)
            case ViewLogRecord():
                for (kind, view_slot), strength in self.view_log.list_promises(record.record):
                    yield (f"view log {kind}", view_slot), strength
            case ViewSnapshotRecord():
                yield ("view log snapshot", None), (record.slot,)
                yield from self.list_promises(ViewLogRecord(PromiseRecord(record.rnd)))
                for slot, count, rnd, values in record.votes:
                    yield from self.list_promises(ViewLogRecord(VoteRecord(rnd, slot, count, values, NO_SLOT)))

    def load_snapshot(self, node: NodeId, disk: RecoveryResult) -> Callable[[Subject], bool]:
        is_superseded = super().load_snapshot(node, disk)
        floor = max((record.slot for record in disk.records if type(record) is ViewSnapshotRecord), default=NO_SLOT)
        return lambda subject: subject[1] <= floor if subject[0] == "view log vote in slot" else is_superseded(subject)

    def on_record(self, node: NodeId, record: Record) -> None:
        """Check a record that has become durable."""
        match record:
            case AppendRecord():
                if record.view_number != self.durable_view_numbers[node]:
                    self.report_rule_breach(
                        "promise-integrity",
                        f"node {node} stores an entry of view {record.view_number} while in view "
                        f"{self.durable_view_numbers[node]}",
                    )
                view = self.known_views[record.view_number]
                if view.primary == node:  # The local write can precede the Update.
                    self._record_assignment(node, record.slot, record.view_number, record.values, record.count)
                for slot, value in enumerate(split_run(record.values, record.count), record.slot):
                    if self.assigned.get((slot, record.view_number)) != value:
                        raise InvariantError(
                            "validity",
                            f"node {node} stores a command in slot {slot} that no primary assigned",
                            slots=[slot],
                        )
                    self.stored[node].add((slot, record.view_number))
                    self.stored_values[node].add((slot, value))
            case DecisionRecord():
                self.stored_values[node].update(enumerate(split_run(record.values, record.count), record.slot))
            case ViewEnteredRecord():
                if record.view_number < self.durable_view_numbers[node]:
                    self.report_rule_breach(
                        "promise-integrity",
                        f"the durable view of node {node} drops from "
                        f"{self.durable_view_numbers[node]} to "
                        f"{record.view_number}",
                        rounds=[self.durable_view_numbers[node], record.view_number],
                    )
                self._record_view(View(record.view_number, record.members, record.nonce))
                self.durable_view_numbers[node] = record.view_number
            case ViewLogRecord():
                self.view_log.on_record(node, record.record)
            case ViewSnapshotRecord():
                self.view_log.on_view_snapshot(node, record)
            case _:
                super().on_record(node, record)

    # Applied commands

    def on_applied(self, node: NodeId, slot: Slot, commands: Sequence[AnyCommand], results: list[Any]) -> None:
        """Check applied commands. If a split brain is allowed, record the first violation and stop checking."""
        if self.split_brain_error:
            return
        try:
            super().on_applied(node, slot, commands, results)
        except InvariantError as violation:
            if self.is_safe:
                raise
            self.split_brain_error = violation

    def on_reply(self, node: NodeId, reply: Reply) -> None:
        """Check a client reply, unless a split brain has occurred."""
        if not self.split_brain_error:
            super().on_reply(node, reply)

    def on_read(self, node: NodeId, slot: Slot, op: Any, client: int, result: Any) -> None:
        """Check a read, provided that a slot must have the same contents on all nodes."""
        if self.is_safe:
            super().on_read(node, slot, op, client, result)

    def check_decided(self, node: NodeId, slot: Slot, command: AnyCommand) -> None:
        """Check that all members of some view durably store the command."""
        value = encode_command(command)
        lowest = self.commit_views[-1] if self.commit_views else 0
        error_message = f"node {node} applies slot {slot}, which is not durable on all members of any view"
        committed: list[ViewNumber] = []
        for view_number, view in sorted(self.known_views.items()):
            if (
                view_number < lowest
                or self.assigned.get((slot, view_number)) != value
                or not self._is_stored_by_all(view, slot)
            ):
                continue
            # A later primary may have assigned the same command to this slot, through inheritance or a client retry.
            # The slot was then not necessarily committed in this view.
            later_views = [
                number for number, stop in self.inherited_stops.items() if number > view_number and stop <= slot
            ]
            if later_views:
                error_message = (
                    f"slot {slot} is committed in view {view_number}, but view {later_views[0]} started without it"
                )
            else:
                committed.append(view_number)
        if self.is_safe and not committed:
            raise InvariantError("agreement", error_message, slots=[slot])
        self.commit_views.append(committed[0] if committed else 0)
        self._alternative_commit_views.append(committed[1:])


class PrimaryBackupAdapter(EngineAdapter[PrimaryBackup, Settings]):
    """The simulator adapter for primary-backup replication."""

    name = "primary-backup"
    settings = SETTINGS
    message_kinds = (
        ("Update",),
        ("Ack",),
        ("NewView",),
        ("Commit",),
        ("ViewLogMessage",),
        ("ViewPreVote", "ViewPreVoteReply"),
        ("Heartbeat",),
        ("CatchUpReply",),
    )
    proposal_kinds = ("Update",)
    vote_kinds = ("Ack",)

    def make_invariants(
        self, nodes: Sequence[NodeId], model: ReferenceModel, application: StateMachine, settings: Settings
    ) -> PrimaryBackupInvariants:
        """Create the primary-backup invariant checker."""
        return PrimaryBackupInvariants(nodes, model, settings.mode)

    def find_leader(self, engines: Mapping[NodeId, PrimaryBackup]) -> NodeId | None:
        """Return the active primary with the highest view number, or None."""
        serving = [(engine.round, node) for node, engine in engines.items() if engine.accepts_proposals]
        return max(serving)[1] if serving else None

    def term(self, engine: PrimaryBackup) -> int:
        """Return the engine's view number."""
        return engine.round

    def describe(self, engine: PrimaryBackup) -> str:
        """Summarize the replica's role, view and log positions."""
        return (
            f"{engine.role} follows {engine.leader} view {engine.view.number} {engine.view.members} "
            f"entered {engine.entered_view.number} adu {engine.adu} log end {engine.log.end}"
        )

    def retained_bytes(self, engine: PrimaryBackup) -> tuple[int, int]:
        """Return the sizes of the uncommitted and the committed entries in memory."""
        entries = engine.log.entries
        uncommitted = engine.log.entries.runs_after(engine.adu)
        uncommitted_bytes = sum(len(entry.body) for entry in uncommitted)
        return uncommitted_bytes, sum(len(entry.body) for entry in entries) - uncommitted_bytes

    def recovery_bound_ms(self, settings: Settings) -> int:
        """Return the time needed to replace the view log's leader and then the primary, with staggered takeovers."""
        delay = DELAY_GROWTH_MAX * settings.delay_ms + settings.delay_ms
        return 2 * (delay + 10 * settings.phase1_ms) + 3 * settings.delay_ms

    def generate_settings(self, rand: Callable[[], float]) -> Settings:
        """Randomize the window and heartbeat interval."""
        alpha = (1, 3, 8, 64, 64, 1024)[int(rand() * 6)]
        return msgspec.structs.replace(SETTINGS, alpha=alpha, heartbeat_ms=50 + int(rand() * 50))

    def window_size(self, settings: Settings) -> int:
        """Return the pipeline window, `alpha`."""
        return settings.alpha
