"""Engine-independent invariants, checked externally after every event.

The checks never trust an engine's internal state. They observe the messages and replies that a node sends, the records
that its disk reports as durable, and the commands that it applies with their results. Engine-specific invariants are in
`paxos_twisted_lab.simulator.adapters`.

| Invariant | Violated when |
|--|--|
| apply-order | a replica skips, repeats or reorders slots |
| validity | a command other than a no-op is applied although no client sent it |
| exactly-once, state-equality | a replica differs from `paxos_twisted_lab.simulator.checks.model` |
| reply-integrity | a node replies to a request that it has not applied, or with the wrong result or a false redirect |
| durability | an acknowledged request is missing from the final state |
| promise-integrity | compaction or a crash weakens a durable promise or vote, or a node confirms an outdated leader |
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from operator import gt
from typing import Any, ClassVar, Final

import msgspec

from paxos_twisted.common.types import NO_ROUND, NO_SLOT, NodeId, Round, Slot
from paxos_twisted.consensus.events import Event
from paxos_twisted.consensus.node_metadata import DIVERGED_REASON
from paxos_twisted.consensus.read_index import ConfirmLeader, ConfirmLeaderReply, ReadIndex
from paxos_twisted.consensus.records import Record, SnapshotCompleteRecord
from paxos_twisted.protocol.client import OpReply, Redirect, Reply, RequestBatch
from paxos_twisted.protocol.command import (
    HASH_CHECKPOINT_PREFIX,
    NOOP,
    Command,
    KeyedCommand,
    Reconfiguration,
    TimedCommand,
    TimedKeyedCommand,
)
from paxos_twisted.statemachine.tables.table import ShardedTable
from paxos_twisted.storage.recovery import RecoveryResult
from paxos_twisted_lab.roles.loader import RoleError
from paxos_twisted_lab.simulator.checks.equality import is_same
from paxos_twisted_lab.simulator.checks.model import ModelError, ReferenceModel

RECONFIGURATION_PREFIX = msgspec.msgpack.encode(Reconfiguration(0, (), NO_SLOT))[:2]
"""The prefix of an encoded reconfiguration command. No client command starts with it."""

AnyCommand = Command[Any] | None
"""The content of a slot."""

Subject = tuple[str, Any]
"""The kind of a promise or vote, and the slot or instance that it applies to, or None if it applies to all."""

Strength = tuple[int, ...]
"""Numbers that describe a promise or vote, such as its round. None of them may decrease once it is durable."""

ROUND: Final[Subject] = ("round", None)
"""The promise to reject leaders of lower rounds or views."""

ROLE_ERROR: Final = "role-error"
"""The value of `Violation.invariant` for a custom role that failed or returned an unusable result."""

_REQUEST_TAGS = {
    msgspec.msgpack.encode(timed.__struct_config__.tag): request.__struct_config__.tag
    for timed, request in ((TimedCommand, Command), (TimedKeyedCommand, KeyedCommand))
}

_REQUEST_BATCH_TAG: Final = RequestBatch.__struct_config__.tag


class Violation(msgspec.Struct, frozen=True):
    """The structured description of a failed run."""

    invariant: str
    """The name of the violated invariant, or "crash" for an unexpected exception."""
    summary: str
    """A human-readable sentence, without debugging details."""
    slots: tuple[str, ...] = ()
    """The slots involved, such as "7", or the EPaxos instances, such as "0.4"."""
    rounds: tuple[int, ...] = ()
    request: str = ""
    """The request involved, as "client/seq", or as "@" and the arrival time in milliseconds for a stale read."""

    @classmethod
    def from_exception(cls, error: Exception) -> Violation:
        """Describe any exception that ended a run."""
        if isinstance(error, InvariantError):
            return error.violation
        if isinstance(error, RoleError):
            return cls(ROLE_ERROR, str(error), tuple(map(str, error.slots)), error.rounds)
        return cls(
            "crash", f"A node stops on an internal error: {str(error).removesuffix('.') or type(error).__name__}."
        )


class InvariantError(AssertionError):
    """An invariant was violated.

    Args:
        invariant: The name of the invariant, such as "agreement".
        description: Text of the form "summary [debugging details]". The details are optional.
        slots: The slots, or (replica, slot) instances, that a counterexample should show.
        rounds: The rounds involved. For a conflict, the round of the chosen value comes first.
        request: The request involved. See `Violation.request`.
    """

    def __init__(
        self,
        invariant: str,
        description: str,
        slots: Iterable[int | tuple[int, int]] = (),
        rounds: Iterable[int] = (),
        request: str = "",
    ) -> None:
        super().__init__(f"{invariant}: {description}")
        self.invariant = invariant
        summary = description.partition(" [")[0].strip(" .")
        labels = []
        for slot in slots:
            labels.append(f"{slot[0]}.{slot[1]}" if isinstance(slot, tuple) else str(slot))
            summary = summary.replace(str(slot), labels[-1])
        self.violation = Violation(
            invariant, f"{summary[:1].upper()}{summary[1:]}.", tuple(labels), tuple(rounds), request
        )


class StopChecker:
    """Checker that a node stops, is rejected or fails to start only if an injected fault explains it."""

    def __init__(self) -> None:
        self.allowed: set[NodeId] = set()
        """Nodes that may stop or fail to start because of an injected fault."""
        self.stopped: list[tuple[NodeId, str]] = []
        """(node, reason) for each process that stopped itself."""
        self.rejections: Counter[NodeId] = Counter()
        """The number of times that each node's data directory was rejected."""
        self.on_allowed_stop: Callable[[NodeId], None] = lambda node: None
        """An observer that is called after a process has stopped itself for a valid reason."""

    def on_stopped(self, node: NodeId, reason: str, *, has_disk_failed: bool) -> None:
        """Observe a process that stopped itself."""
        self.stopped.append((node, reason))
        if not has_disk_failed:
            self._check(node, f"stops: {reason}")
        self.on_allowed_stop(node)

    def on_rejected(self, node: NodeId, reason: str) -> None:
        """Observe the rejection of a node's data directory."""
        self.rejections[node] += 1
        self._check(node, f"is rejected: {reason}")

    def on_start_failed(self, node: NodeId, reason: str) -> None:
        """Observe a process that could not recover its state."""
        self._check(node, f"fails to start: {reason}")

    def _check(self, node: NodeId, description: str) -> None:
        if node not in self.allowed:
            invariant = "state-equality" if DIVERGED_REASON in description else "unexpected-stop"
            raise InvariantError(invariant, f"node {node} {description}")


class NodeView:
    """The externally observed state of one node."""

    def __init__(self) -> None:
        self.boot = 0
        self.applied: Slot = NO_SLOT
        self.snapshot: Slot = NO_SLOT
        """Slot of the durable snapshot."""
        self.installs = 0
        """The number of snapshots installed from peers."""


class Invariants:
    """Base class for invariant checkers, which accumulate observations and validate each new one.

    Any `on_*` method may raise `InvariantError`. Each type of peer message must be in `message_checks`, in
    `exempt_messages`, or in their counterparts in `paxos_twisted_lab.simulator.world.driver_invariants`.
    """

    exempt_messages: ClassVar[frozenset[type]] = frozenset()
    """The types of the messages that promise nothing, so that it is harmless if the sender forgets them."""

    def __init__(self, nodes: Sequence[NodeId], model: ReferenceModel) -> None:
        self.nodes = tuple(nodes)
        self.quorum_size = len(nodes) // 2 + 1
        self.model = model
        self.requests: set[bytes] = {NOOP}
        """The encoded form of every command that a client has sent."""
        self.attempts: Counter[tuple[int, int]] = Counter()
        """The number of admitted attempts of each (client, seq) that were not redirected."""
        self.message_checks: dict[type, Callable[[NodeId, Any], None]] = {}
        """The check for each type of message, which takes the sender and the message."""
        self.promises: dict[NodeId, dict[Subject, Strength]] = defaultdict(dict)
        """The strongest promises and votes that have ever been durable on each node."""
        self._damaged: set[NodeId] = set()
        self._muted: dict[NodeId, list[Record]] = {}
        self.is_lenient = False
        """Whether to tolerate breaches of protocol rules, so that the run continues to their visible consequences."""

    def report_rule_breach(
        self, invariant: str, description: str, slots: Iterable[int | tuple[int, int]] = (), rounds: Iterable[int] = ()
    ) -> None:
        """Raise for a breach of a protocol rule that has had no visible effect yet, unless the checker is lenient."""
        if not self.is_lenient:
            raise InvariantError(invariant, description, slots, rounds)

    def inherit_from(self, previous: Invariants) -> None:
        """Carry the observed client requests over from the checker of the previous epoch."""
        self.requests = previous.requests
        self.attempts = previous.attempts

    def on_snapshot_exported(self, node: NodeId, slot: Slot, digest: str) -> None:
        """Observe that `node` exported its state at `slot` as a snapshot with this digest."""

    # Hooks for engine-specific subclasses

    def view(self, node: NodeId) -> NodeView:
        """Return the observed state of a node."""
        raise NotImplementedError

    @property
    def leader_changes(self) -> int:
        """The number of elections won after the first, or 0 for a leaderless engine."""
        return 0

    def list_promises(self, record: Record) -> Iterable[tuple[Subject, Strength]]:
        """Return the promises and votes that a record contains."""
        return ()

    def load_snapshot(self, node: NodeId, disk: RecoveryResult) -> Callable[[Subject], bool]:
        """Observe the snapshot on a node's disk, and return a test for the promises and votes that it supersedes."""
        return lambda subject: False

    def on_record(self, node: NodeId, record: Record) -> None:
        """Observe a record that has become durable on `node`."""

    def on_event(self, node: NodeId, event: Event) -> None:
        """Observe an engine event. Events are self-reported, so use them only for statistics."""

    def on_snapshot_started(self, node: NodeId, tables: Sequence[ShardedTable[Any, Any]]) -> None:
        """Observe the start of a snapshot of the replica's current state."""

    def on_applied(self, node: NodeId, slot: Slot, commands: Sequence[AnyCommand], results: list[Any]) -> None:
        """Observe the commands that a replica applied, starting at `slot`."""
        raise NotImplementedError

    def on_installed(self, node: NodeId, slot: Slot, digest: str, is_from_peer: bool) -> None:
        """Observe that a snapshot at `slot`, local or received from a peer, replaced the replica's state."""
        raise NotImplementedError

    def has_executed(self, node: NodeId, client: int, seq: int) -> bool:
        """Return whether `node` has applied the first occurrence of this request."""
        raise NotImplementedError

    def has_converged(self, nodes: Iterable[NodeId]) -> bool:
        """Return whether each of `nodes` has applied every command that any node has applied."""
        raise NotImplementedError

    # Requests and replies

    def on_frame(self, payload: bytes) -> None:
        """Register the requests in a frame that a client sent."""
        message = msgspec.msgpack.decode(payload) if payload[1] == _REQUEST_BATCH_TAG else None
        for raw in (payload,) if message is None else map(msgspec.msgpack.encode, message[1]):
            self.on_request(raw)

    def on_request(self, raw: bytes) -> None:
        """Register an encoded command as valid to propose."""
        self.requests.add(raw)

    def check_validity(self, raw: bytes, location: str) -> None:
        """Check validity: the command must be a registered request, a reconfiguration or a hash checkpoint."""
        if raw in self.requests or raw.startswith((RECONFIGURATION_PREFIX, HASH_CHECKPOINT_PREFIX)):
            return
        if _strip_timestamp(raw) not in self.requests:
            raise InvariantError("validity", f"{location}: no client has sent {raw!r}")

    def on_reply(self, node: NodeId, reply: Reply) -> None:
        """Check that a reply carries the result of its request, and that `node` has applied that request."""
        if type(reply) is Redirect:
            self.attempts[reply.client, reply.seq] -= 1
        if not isinstance(reply, OpReply):
            return
        actual = reply.result
        effect = self.model.find_effect(reply.client, reply.seq, actual)
        if effect is None:
            raise InvariantError(
                "reply-integrity", f"node {node} replies to a request that is not applied [{reply.client}/{reply.seq}]"
            )
        slot, result = effect
        if not is_same(result, actual):
            raise InvariantError(
                "reply-integrity",
                f"node {node} replies to {reply.client}/{reply.seq} with {actual!r}, expected {result!r}",
            )
        if not self.has_executed(node, reply.client, reply.seq):
            raise InvariantError(
                "reply-integrity",
                f"node {node} replies to {reply.client}/{reply.seq} from slot {slot}, but has "
                f"applied only up to {self.view(node).applied}",
                slots=[slot],
            )

    def on_abandoned(self, node: NodeId, client: int, seq: int) -> None:
        """Check that a request that `node` redirects at the end of an epoch had no effect, unless it was retried."""
        self.attempts[client, seq] -= 1
        if not self.attempts[client, seq] and (effect := self.model.first_executions.get((client, seq))):
            raise InvariantError(
                "reply-integrity",
                f"node {node} redirects a request that took effect in slot {effect[0]} [{client}/{seq}]",
                slots=[effect[0]],
                request=f"{client}/{seq}",
            )

    def on_read(self, node: NodeId, slot: Slot, op: Any, client: int, result: Any) -> None:
        """Check the result of a read that bypassed the log and was served from the state at `slot`."""
        try:
            self.model.check_read(slot, op, client, result)
        except ModelError as error:
            raise InvariantError(error.invariant, f"{error.description} (node {node})", slots=error.slots) from error

    # Durability

    def on_send(self, node: NodeId, message: Any) -> None:
        """Check an outgoing message against the sender's durable state and all earlier messages."""
        if (check := self.message_checks.get(type(message))) is not None:
            check(node, message)

    def mute(self, node: NodeId) -> None:
        """Defer the checks on a node whose disk was replaced, since it is harmless while no peer accepts it."""
        self._muted[node] = []

    def is_muted(self, node: NodeId) -> bool:
        """Return whether the node has reached no peer since its disk was replaced."""
        return node in self._muted

    def unmute(self, node: NodeId) -> None:
        """Resume checking a node that reached a peer. Its new disk must now honor the promises on the old one."""
        self.on_durable(node, self._muted.pop(node))

    def on_durable(self, node: NodeId, records: Sequence[Record]) -> None:
        """Observe records that will survive a crash."""
        if node in self._muted:
            self._muted[node].extend(records)
            return
        for record in records:
            self.on_record(node, record)
        self._merge_promises(self.promises[node], records)

    def on_disk_read(self, node: NodeId, disk: RecoveryResult, *, repairs_damage: bool = False) -> None:
        """Check that a restart from `disk` would find every promise and vote that has been durable and still matters.

        A damaged node that `repairs_damage` is exempt. It must abstain, which the checks of its messages verify.
        """
        is_superseded = self.load_snapshot(node, disk)
        if self.is_muted(node):
            return
        if disk.is_damaged and repairs_damage:
            self._damaged.add(node)
        if node in self._damaged:
            return
        stored: dict[Subject, Strength] = {}
        self._merge_promises(stored, disk.records)
        for subject, strength in self.promises[node].items():
            remaining = stored.get(subject)
            if (remaining is None or any(map(gt, strength, remaining, strict=True))) and not is_superseded(subject):
                kind, slot = subject
                self.report_rule_breach(
                    "promise-integrity",
                    f"the disk of node {node} no longer holds its {kind}{'' if slot is None else f' {slot}'} "
                    f"[{strength} is now {remaining}]",
                )

    def _merge_promises(self, promises: dict[Subject, Strength], records: Iterable[Record]) -> None:
        for record in records:
            for subject, strength in self.list_promises(record):
                known = promises.get(subject)
                promises[subject] = strength if known is None else tuple(map(max, known, strength, strict=True))

    # Process lifecycle

    def on_started(self, node: NodeId, boot: int) -> None:
        """Observe a process start. Its state is empty until `on_installed` or `on_applied` is called."""
        view = self.view(node)
        view.boot = boot
        view.applied = NO_SLOT

    # Final checks

    def check_durability(self, replies: Sequence[tuple[int, int, Any]]) -> None:
        """Check durability: every acknowledged request must have taken effect with the result that the client saw."""
        for client, seq, result in replies:
            effect = self.model.find_effect(client, seq, result)
            if effect is None or not is_same(effect[1], result):
                raise InvariantError(
                    "durability", f"request {client}/{seq} returned {result!r}, but its final effect is {effect!r}"
                )


class LogInvariants(Invariants):
    """Invariants of engines with a totally ordered log, in which all replicas apply the same command per slot."""

    def __init__(self, nodes: Sequence[NodeId], model: ReferenceModel) -> None:
        super().__init__(nodes, model)
        self.views: dict[NodeId, NodeView] = {node: NodeView() for node in nodes}
        self.digests: dict[Slot, str] = {}
        self.commands: list[AnyCommand] = []
        """The applied commands, indexed by slot."""
        self._claimed_rounds: dict[int, Round] = {}  # By the ID of the leader's request.
        self.message_checks |= {
            ConfirmLeader: self._on_confirm_leader,
            ConfirmLeaderReply: self._on_confirm_leader_reply,
            ReadIndex: lambda node, request: self._check_confirmation(node, request.rnd),
        }

    def inherit_from(self, previous: Invariants) -> None:
        """Carry the requests, log and state hashes over from the previous epoch."""
        super().inherit_from(previous)
        assert isinstance(previous, LogInvariants)
        self.commands, self.digests = previous.commands, previous.digests

    def view(self, node: NodeId) -> NodeView:
        return self.views[node]

    def has_executed(self, node: NodeId, client: int, seq: int) -> bool:
        effect = self.model.first_executions.get((client, seq))
        return effect is not None and effect[0] <= self.view(node).applied

    def has_converged(self, nodes: Iterable[NodeId]) -> bool:
        last = len(self.model.results) - 1
        return all(self.view(node).applied == last for node in nodes)

    def check_decided(self, node: NodeId, slot: Slot, command: AnyCommand) -> None:
        """Check that `command` is decided in `slot`, which `node` is the first to apply."""
        raise NotImplementedError

    def _on_confirm_leader(self, node: NodeId, request: ConfirmLeader) -> None:
        self._claimed_rounds[request.request_id] = request.rnd

    def _on_confirm_leader_reply(self, node: NodeId, reply: ConfirmLeaderReply) -> None:
        if (rnd := self._claimed_rounds.get(reply.request_id)) is not None:
            self._check_confirmation(node, rnd)

    def _check_confirmation(self, node: NodeId, rnd: Round) -> None:
        (promised,) = self.promises[node].get(ROUND, (NO_ROUND,))
        if promised > rnd:
            self.report_rule_breach(
                "promise-integrity",
                f"node {node} confirms the leader of round {rnd} after promising round {promised}",
                rounds=[promised, rnd],
            )

    def load_snapshot(self, node: NodeId, disk: RecoveryResult) -> Callable[[Subject], bool]:
        view = self.view(node)
        floor = disk.floor
        view.snapshot = max(view.snapshot, floor)
        return lambda subject: subject[1] is not None and subject[1] <= floor

    def on_record(self, node: NodeId, record: Record) -> None:
        """Track durable snapshots and check their state hashes."""
        if type(record) is SnapshotCompleteRecord:
            view = self.view(node)
            view.snapshot = max(view.snapshot, record.slot)  # Storage keeps only the latest snapshot.
            self.on_snapshot_exported(node, record.slot, record.digest)

    def on_snapshot_exported(self, node: NodeId, slot: Slot, digest: str) -> None:
        """Check that all snapshots at a slot have the same state hash."""
        if self.digests.setdefault(slot, digest) != digest:
            raise InvariantError(
                "state-equality",
                f"the state hash of node {node} at slot {slot} differs from that of other nodes",
                slots=[slot],
            )

    def on_installed(self, node: NodeId, slot: Slot, digest: str, is_from_peer: bool) -> None:
        """Check that an installed snapshot does not move the replica backward and has the right state hash."""
        view = self.view(node)
        if slot < view.applied:
            raise InvariantError(
                "apply-order",
                f"node {node} rolls back from slot {view.applied} to a snapshot of slot {slot}",
                slots=[view.applied, slot],
            )
        if slot >= len(self.commands):
            raise InvariantError(
                "apply-order",
                f"node {node} installs a snapshot of slot {slot}, which no node has applied",
                slots=[slot],
            )
        if self.digests.setdefault(slot, digest) != digest:
            raise InvariantError(
                "state-equality",
                f"node {node} installs a snapshot of slot {slot} with a mismatched state hash",
                slots=[slot],
            )
        view.applied = slot
        if is_from_peer:
            view.installs += 1

    def on_applied(self, node: NodeId, slot: Slot, commands: Sequence[AnyCommand], results: list[Any]) -> None:
        """Check agreement, apply order, exactly-once execution and state equality."""
        view = self.view(node)
        if slot != view.applied + 1:
            raise InvariantError("apply-order", f"node {node} applies slot {slot} after {view.applied}", slots=[slot])
        log = self.commands
        for command, result in zip(commands, results, strict=True):
            if slot < len(log):
                if not is_same(log[slot], command):
                    raise InvariantError(
                        "agreement",
                        f"node {node} applies a different command than its peers in slot {slot} "
                        f"[{command!r}, {log[slot]!r}]",
                        slots=[slot],
                    )
            else:
                self.check_decided(node, slot, command)
                log.append(command)
            try:
                self.model.check(slot, command, result)
            except ModelError as error:
                raise InvariantError(
                    error.invariant, f"{error.description} (node {node})", slots=error.slots
                ) from error
            slot += 1
        view.applied = slot - 1


def encode_command(command: AnyCommand) -> bytes:
    """Encode a command as clients and nodes do."""
    return NOOP if command is None else msgspec.msgpack.encode(command)


def _strip_timestamp(raw: bytes) -> bytes:
    """Return the request from which a proposer made a `TimedCommand` or `TimedKeyedCommand`, or else `raw`."""
    if (tag := _REQUEST_TAGS.get(raw[1:2])) is None:
        return raw
    return msgspec.msgpack.encode([tag, *msgspec.msgpack.decode(raw, type=list[msgspec.Raw])[1:-1]])
