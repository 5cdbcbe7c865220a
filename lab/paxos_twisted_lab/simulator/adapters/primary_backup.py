"""The simulator adapter and invariant checker for primary-backup replication.

* Agreement: a slot is applied only when it is durable on all members of a view, and later primaries preserve it.
* Unique proposals: each view number has one view and one primary incarnation, which assigns one command per slot.
* Promise integrity: acknowledgments reflect durable state, a node's durable view number never decreases, and it stores
  no entries from older views.

The embedded view log is checked with the Multi-Paxos invariants.
"""

from collections.abc import Callable, Mapping, Sequence
from itertools import pairwise
from typing import TYPE_CHECKING, Any

import msgspec

from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.detectors.failure import DELAY_GROWTH_MAX
from paxos_twisted.consensus.primary_backup.messages import Ack, Commit, Deposed, NewView, Standing, Update, ViewPart
from paxos_twisted.consensus.primary_backup.replica import PrimaryBackup
from paxos_twisted.consensus.primary_backup.settings import SAFE, Settings
from paxos_twisted.consensus.primary_backup.view import Epoch, View
from paxos_twisted.consensus.records import Entered, Held, Record, ViewKept, ViewLog, Voted
from paxos_twisted.protocol.client import Reply
from paxos_twisted.protocol.command import Seal, split_run
from paxos_twisted.statemachine.application import Application
from paxos_twisted_lab.simulator.adapters.base import Subject
from paxos_twisted_lab.simulator.adapters.multipaxos import SETTINGS as VIEW_SETTINGS
from paxos_twisted_lab.simulator.adapters.multipaxos import MultiPaxosInvariants
from paxos_twisted_lab.simulator.invariants import AnyCommand, Invariants, LogInvariants, Violation, encoded
from paxos_twisted_lab.simulator.model import Model

if TYPE_CHECKING:
    from paxos_twisted_lab.simulator.cluster import Cluster

SETTINGS = Settings(**{name: getattr(VIEW_SETTINGS, name) for name in VIEW_SETTINGS.__struct_fields__})
"""The same simulation settings as for Multi-Paxos."""


class ViewLogInvariants(MultiPaxosInvariants):
    """Checker for the embedded Multi-Paxos instance that decides views."""

    def check_sent(self, raw: bytes, where: str) -> None:
        """Skip the validity check, because view changes come from nodes instead of clients."""

    def on_kept(self, node: NodeId, kept: ViewKept) -> None:
        """Check that a view log snapshot preserves the node's promised round."""
        view = self.voter_views[node]
        if kept.rnd < view.durable_rnd:
            self.broken_promise(
                f"PRO: node {node} forgets that it had promised round {view.durable_rnd}, not {kept.rnd}"
            )

    def on_record(self, node: NodeId, record: Record) -> None:
        """Check a durable record, ignoring old votes that are rewritten during compaction."""
        is_repeated = isinstance(record, Voted) and all(
            self.voters.get((slot, record.rnd), 0) >> node & 1
            for slot in range(record.slot, record.slot + record.count)
        )
        if not is_repeated:
            super().on_record(node, record)

    def on_told(self) -> None:
        """Treat the chosen prefix as applied on every node, so that any of them may compact it."""
        slot = -1
        while slot + 1 in self.chosen:
            slot += 1
        for view in self.views.values():
            view.applied = slot


class PrimaryBackupInvariants(LogInvariants):
    """Checker for the views and stored entries of a primary-backup cluster."""

    def __init__(self, nodes: Sequence[NodeId], model: Model, mode: str) -> None:
        super().__init__(nodes, model)
        self.is_safe = mode == SAFE
        self.split = ""
        """In no-partitions mode, the violation that revealed a split brain, or "" if there was none."""
        self.view_log = ViewLogInvariants(nodes, model)
        self.epochs: dict[Epoch, View] = {}
        """Every view seen in a message or record, by number."""
        self.served: dict[Epoch, NodeId] = {}
        """The node that announced itself as the active primary of each view."""
        self.owners: dict[Epoch, int] = {}
        """The incarnation of each view's primary."""
        self.given: dict[tuple[Slot, Epoch], bytes] = {}
        """The command assigned to each `(slot, view number)`."""
        self.held: dict[NodeId, set[tuple[Slot, Epoch]]] = {node: set() for node in nodes}
        """The entries that each node has ever stored durably. Discarding one does not invalidate its Ack."""
        self.durable_epoch: dict[NodeId, Epoch] = dict.fromkeys(nodes, 0)
        self.begun: dict[Epoch, Slot] = {}
        """The end (exclusive) of each primary's log when its view began."""
        self.committed_in: list[Epoch] = []
        """For each slot, the lowest view whose members all stored it when it was first applied."""
        self._or_in: list[list[Epoch]] = []
        """For each slot, later views that could also have committed it, in case a view in between is seen late."""

    def go_on(self, before: Invariants) -> None:
        """Continue the log of the previous epoch, with no views."""
        super().go_on(before)
        self.committed_in = [0] * len(self.commands)
        self._or_in = [[] for _ in self.commands]

    @property
    def leader_changes(self) -> int:
        """The number of times that the primary has changed."""
        primaries = [self.served[epoch] for epoch in sorted(self.served)]
        return sum(before != after for before, after in pairwise(primaries))

    def newest_view(self) -> View:
        """Return the latest view that has had an active primary."""
        served = [epoch for epoch in self.served if epoch in self.epochs]
        return self.epochs[max(served)] if served else View(0, ())

    def on_started(self, node: NodeId, incarnation: int) -> None:
        """Record a new incarnation in both this checker and the view log's."""
        super().on_started(node, incarnation)
        self.view_log.on_started(node, incarnation)

    # Messages

    def on_send(self, node: NodeId, message: Any) -> None:
        """Check an outgoing message against the sender's durable state and the known views."""
        match message:
            case Update():
                self._own(node, message.epoch)
                self._give(node, message.slot, message.epoch, message.values, message.count)
            case Ack():
                self._on_ack(node, message)
            case NewView():
                self._learn(message.view)
                self._own(node, message.view.epoch)
                self._begin(message.view.epoch, message.stop)
            case Commit():
                self._own(node, message.epoch)
            case Standing() if message.serving:
                self._own(node, message.epoch)
                self.served[message.epoch] = node
            case Deposed():
                self._learn(message.view)
            case ViewPart():
                self.view_log.on_told()
                self.view_log.on_send(node, message.message)

    def _begin(self, epoch: Epoch, stop: Slot) -> None:
        """Check that a new primary's log includes every slot committed in earlier views."""
        if epoch in self.begun:
            return
        self.begun[epoch] = stop
        for slot in range(stop, len(self.committed_in)):
            if self.committed_in[slot] >= epoch:
                continue
            later = [other for other in self._or_in[slot] if other >= epoch]
            if later:  # The slot must have committed in a later view instead.
                self.committed_in[slot] = later[0]
            elif self.is_safe:
                raise Violation(f"AGR: the primary of epoch {epoch} begins without slot {slot}, committed before")

    def _learn(self, view: View) -> None:
        known = self.epochs.setdefault(view.epoch, view)
        if known != view:
            raise Violation(f"ONE: there are two views of epoch {view.epoch} [{known!r}, {view!r}]")

    def _own(self, node: NodeId, epoch: Epoch) -> None:
        view = self.epochs.get(epoch)
        if view is not None and view.primary != node:
            raise Violation(f"ONE: node {node} speaks as primary of epoch {epoch}, which is that of {view!r}")
        incarnation = self.views[node].incarnation
        if self.owners.setdefault(epoch, incarnation) != incarnation:
            raise Violation(f"ONE: node {node} serves in epoch {epoch} again after a restart")

    def _give(self, node: NodeId, slot: Slot, epoch: Epoch, body: bytes, count: int) -> None:
        for value in split_run(body, count):
            if self.given.setdefault((slot, epoch), value) != value:
                raise Violation(f"ONE: node {node} gives two commands to slot {slot} in epoch {epoch}")
            self.check_sent(value, f"slot {slot}, epoch {epoch}")
            is_decided = self.is_safe and slot < len(self.committed_in) and self.committed_in[slot] < epoch
            if is_decided and encoded(self.commands[slot]) != value:
                raise Violation(f"AGR: node {node} gives another command to slot {slot}, which was committed before")
            slot += 1

    def _on_ack(self, node: NodeId, ack: Ack) -> None:
        if self.durable_epoch[node] < ack.epoch:
            self.broken_promise(
                f"PRO: node {node} acknowledges in epoch {ack.epoch}; durably it obeys that of "
                f"{self.durable_epoch[node]}"
            )
        for slot in range(len(self.commands), ack.slot + 1):
            if (slot, ack.epoch) not in self.held[node] and not self._is_committed_behind_seal(slot):
                self.broken_promise(
                    f"PRO: node {node} acknowledges slot {slot} of epoch {ack.epoch}, which is not durable"
                )

    def _is_committed_behind_seal(self, slot: Slot) -> bool:
        """Return whether `slot` committed after a reconfiguration command, and so is never applied."""
        last: object = self.commands[-1] if self.commands else None
        return type(last) is Seal and any(self._is_held_by(view, slot) for view in self.epochs.values())

    def _is_held_by(self, view: View, slot: Slot) -> bool:
        return all((slot, view.epoch) in self.held[member] for member in view.members)

    # Log records

    def on_record(self, node: NodeId, record: Record) -> None:
        """Check a record that has become durable."""
        match record:
            case Held():
                if record.epoch != self.durable_epoch[node]:
                    self.broken_promise(
                        f"PRO: node {node} holds what the primary of epoch {record.epoch} gave, and obeys that of "
                        f"{self.durable_epoch[node]}"
                    )
                view = self.epochs[record.epoch]
                if view.primary == node:  # The local write can precede the Update.
                    self._give(node, record.slot, record.epoch, record.values, record.count)
                for slot, value in enumerate(split_run(record.values, record.count), record.slot):
                    if self.given.get((slot, record.epoch)) != value:
                        raise Violation(f"VAL: node {node} holds in slot {slot} what no primary gave it")
                    self.held[node].add((slot, record.epoch))
            case Entered():
                if record.epoch < self.durable_epoch[node]:
                    self.broken_promise(
                        f"PRO: the durable epoch of node {node} falls from {self.durable_epoch[node]} to {record.epoch}"
                    )
                if record.members:  # Only the view number survives from a corrupt record.
                    self._learn(View(record.epoch, record.members, record.nonce))
                self.durable_epoch[node] = record.epoch
            case ViewLog():
                self.view_log.on_record(node, record.record)
            case ViewKept():
                self.view_log.on_kept(node, record)
            case _:
                super().on_record(node, record)

    # Applied commands

    def on_applied(self, node: NodeId, slot: Slot, commands: Sequence[AnyCommand], results: list[Any]) -> None:
        """Check applied commands. In no-partitions mode, record the first violation and stop checking."""
        if self.split:
            return
        try:
            super().on_applied(node, slot, commands, results)
        except Violation as violation:
            if self.is_safe:
                raise
            self.split = str(violation)

    def on_reply(self, node: NodeId, reply: Reply) -> None:
        """Check a client reply, unless a split brain has occurred."""
        if not self.split:
            super().on_reply(node, reply)

    def on_read(self, node: NodeId, slot: Slot, op: Any, client: int, result: Any) -> None:
        """Check a read in safe mode, where a slot has the same contents on all nodes."""
        if self.is_safe:
            super().on_read(node, slot, op, client, result)

    def check_first(self, node: NodeId, slot: Slot, command: AnyCommand) -> None:
        """Check that all members of some view durably store the command."""
        value = encoded(command)
        lowest = self.committed_in[-1] if self.committed_in else 0
        contradiction = f"AGR: node {node} applies slot {slot}; there is no view whose members all hold that"
        committed: list[Epoch] = []
        for epoch, view in sorted(self.epochs.items()):
            if epoch < lowest or self.given.get((slot, epoch)) != value or not self._is_held_by(view, slot):
                continue
            # A later primary may have assigned the same command to this slot, through inheritance or a client retry.
            # The slot was then not necessarily committed in this view.
            later = [begun for begun, stop in self.begun.items() if begun > epoch and stop <= slot]
            if later:
                contradiction = f"AGR: slot {slot} is committed in epoch {epoch}, and epoch {later[0]} began without it"
            else:
                committed.append(epoch)
        if self.is_safe and not committed:
            raise Violation(contradiction)
        self.committed_in.append(committed[0] if committed else 0)
        self._or_in.append(committed[1:])


class PrimaryBackupSubject(Subject[PrimaryBackup, Settings]):
    """The simulator adapter for primary-backup replication."""

    name = "primary-backup"
    settings = SETTINGS
    message_kinds = (
        ("Update",),
        ("Ack",),
        ("NewView",),
        ("Commit",),
        ("ViewPart",),
        ("Canvass", "Support"),
        ("Standing",),
        ("CatchUpReply",),
    )
    proposals = ("Update",)

    def invariants(
        self, nodes: Sequence[NodeId], model: Model, application: Application, settings: Settings
    ) -> PrimaryBackupInvariants:
        """Create the primary-backup invariant checker."""
        return PrimaryBackupInvariants(nodes, model, settings.mode)

    def leader(self, engines: Mapping[NodeId, PrimaryBackup]) -> NodeId | None:
        """Return the active primary with the highest view number, or None."""
        serving = [(engine.round, node) for node, engine in engines.items() if engine.role == "primary"]
        return max(serving)[1] if serving else None

    def term(self, engine: PrimaryBackup) -> int:
        """Return the engine's view number."""
        return engine.round

    def describe(self, engine: PrimaryBackup) -> str:
        """Summarize the replica's role, view and log positions."""
        return (
            f"{engine.role} follows {engine.leader} view {engine.view.epoch} {engine.view.members} "
            f"entered {engine.entered.epoch} adu {engine.adu} held to {engine.log.end}"
        )

    def kept_bytes(self, engine: PrimaryBackup) -> tuple[int, int]:
        """Return the sizes of the uncommitted and the committed entries in memory."""
        entries, ahead = engine.log.entries, engine.log.entries.above(engine.adu)
        ahead_bytes = sum(len(entry.body) for entry in ahead)
        return ahead_bytes, sum(len(entry.body) for entry in entries) - ahead_bytes

    def election_ms(self, settings: Settings) -> int:
        """Return the time needed to replace the view log's leader and then the primary, with staggered takeovers."""
        delay = DELAY_GROWTH_MAX * settings.delay_ms + settings.delay_ms
        return 2 * (delay + 10 * settings.phase1_ms) + 3 * settings.delay_ms

    def draw_settings(self, rand: Callable[[], float]) -> Settings:
        """Randomize the window and heartbeat interval."""
        alpha = (1, 3, 8, 64, 64, 1024)[int(rand() * 6)]
        return msgspec.structs.replace(SETTINGS, alpha=alpha, heartbeat_ms=50 + int(rand() * 50))

    def window(self, settings: Settings) -> int:
        """Return the pipeline window, `alpha`."""
        return settings.alpha


def evidence(cluster: "Cluster") -> PrimaryBackupInvariants:
    """Return the invariant checker of a primary-backup cluster."""
    assert isinstance(cluster.invariants, PrimaryBackupInvariants)
    return cluster.invariants
