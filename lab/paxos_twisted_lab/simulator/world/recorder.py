"""Recording of simulation runs for replay in the web UI.

A node's state can change in many places: on a message, a timer, a write or a fault. Sampling it in each of them would
miss some, and the UI would then show a stale state until something else happens. The recorder therefore samples all
nodes whenever virtual time is about to advance, and once more when the recording is read.
"""

from bisect import insort
from collections import defaultdict
from collections.abc import Mapping, Sequence
from operator import attrgetter
from typing import Any, Final, Protocol

import msgspec

from paxos_twisted.checker.history import History
from paxos_twisted.common.types import NO_NODE, ClientId, NodeId, Role, Slot
from paxos_twisted.consensus.base.base_replica import BaseReplica
from paxos_twisted.consensus.engine import Engine
from paxos_twisted.consensus.epaxos.instance import Instance
from paxos_twisted.consensus.epaxos.replica import EPaxos
from paxos_twisted.consensus.multipaxos import messages as paxos
from paxos_twisted.consensus.primary_backup.messages import ViewLogMessage
from paxos_twisted.consensus.records import AppendRecord, Record, VoteRecord
from paxos_twisted.observability.recording.instance_recorder import InstanceRecorder
from paxos_twisted.observability.recording.message_metadata import HEARTBEAT_TEXT, MESSAGE_CAUSES, MESSAGE_FAMILIES
from paxos_twisted.observability.recording.page import (
    UNLISTED_EVENTS,
    ProcessState,
    RecordedCall,
    RecordedEvent,
    RecordedMessage,
    RecordedState,
    RecordedTimer,
    RecordedVote,
    Recording,
    get_role,
)
from paxos_twisted.observability.recording.protocol_state import ProtocolSampler
from paxos_twisted.observability.traces.trace_formatter import describe_commands
from paxos_twisted.observability.traces.trace_templates import ROUTINE_MESSAGES, UNRECORDED_MESSAGES
from paxos_twisted.observability.traces.trace_types import CHANGE, DECIDED, FAULT, READ, TraceLine, Transition
from paxos_twisted.protocol.command import Command, wrap_in_array
from paxos_twisted.replica.driver import Driver
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted_lab.simulator.adapters.multipaxos import MultiPaxosInvariants
from paxos_twisted_lab.simulator.adapters.primary_backup import PrimaryBackupInvariants
from paxos_twisted_lab.simulator.devices.scheduler import ObservedScheduler
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.tracing.trace import RecordingOptions
from paxos_twisted_lab.simulator.tracing.trace_filter import RECOVERIES
from paxos_twisted_lab.simulator.world.membership import MembershipTracker

HIDDEN_KINDS: Final = (DECIDED, READ, *UNLISTED_EVENTS)
"""Trace line kinds that are left out of the event list, because the diagrams already show them."""

_INACTIVE_ROLES: Final = (ProcessState.DOWN, ProcessState.PAUSED, Role.FENCED)


def get_event_kind(line: TraceLine) -> str:
    """Return the recording event kind for a trace line."""
    if line.kind not in (FAULT, CHANGE) or line.transition in (Transition.USER_CHANGE, Transition.MEMBERSHIP_CHANGE):
        return line.kind
    return "recovery" if line.transition in (*RECOVERIES, Transition.NEW_EPOCH, Transition.CLOCK_CORRECTED) else "fault"


class TaggedPayload(bytes):
    """An encoded message tagged with its index in the recording."""

    message_index = 0


class RecordedHost(Protocol):
    """The state of a host that a recording samples."""

    is_paused: bool
    driver: Driver | None
    engine: Engine | None
    state: ReplicatedState | None


class Recorder:
    """Builder of a `Recording`. Call `get_recording` during or after the run."""

    def __init__(
        self,
        options: RecordingOptions,
        spec: ClusterSpec,
        scheduler: ObservedScheduler,
        hosts: Mapping[NodeId, RecordedHost],
        history: History[Any, Any],
        membership: MembershipTracker,
    ) -> None:
        self.lines: list[TraceLine] = []
        """The complete message trace of the run."""
        self._include_heartbeats = options.include_heartbeats
        self._workload = spec.workload
        self._scheduler = scheduler
        self._hosts = hosts
        self._history = history
        self._membership = membership
        self._recording = Recording(options.title, spec.engine, spec.workload.name, spec.ids, 0)
        self._failed_attempts: set[tuple[int, str]] = set()
        self._pending_text = ""  # Description of the message that is being sent.
        # Maps (node, type, slot) to the index of the latest message received.
        self._last_received: dict[tuple[int, type, int], int] = {}
        self._states: dict[int, RecordedState] = {}
        self._peers: dict[int, frozenset[NodeId]] = {}
        self._samplers: dict[int, ProtocolSampler] = defaultdict(lambda: ProtocolSampler(self._index_value))
        self._value_indexes: dict[tuple[bytes, int], int] = {}
        self._timer_keys: dict[int, tuple[int, int, int] | None] = {}
        self._decoding_state = ReplicatedState(spec.workload.make_application(), 1)
        scheduler.before_advance = self._sample_nodes

    @property
    def _now(self) -> int:
        return self._scheduler.now_ms

    def on_line(self, line: TraceLine) -> None:
        """Store a trace line as an event, or as the description of the message that is about to be sent."""
        self.lines.append(line)
        if line.to:
            self._pending_text = line.text
        elif line.kind == "promised" and line.rnd == line.node:
            pass  # The first leader of an epoch skips phase 1, so it has not received any promises.
        elif line.kind not in HIDDEN_KINDS and not self._is_repeat(line):
            self._recording.events.append(
                RecordedEvent(self._now, line.node, get_event_kind(line), f"Node {line.node} {line.text}.")
            )

    def _is_repeat(self, line: TraceLine) -> bool:
        """Return whether the line repeats the failure of a connection attempt since the last fault."""
        if line.kind == FAULT:
            self._failed_attempts.clear()
        elif line.kind in ("link_refused", "peer_fenced"):
            if (line.node, line.text) in self._failed_attempts:
                return True
            self._failed_attempts.add((line.node, line.text))
        return False

    # Network

    def on_send(self, src: NodeId, dst: NodeId, message: Any, payload: bytes) -> bytes:
        """Record an outgoing message, and return its payload tagged with its index."""
        if isinstance(message, UNRECORDED_MESSAGES):
            return payload
        if isinstance(message, ViewLogMessage):  # Unwrap the Multi-Paxos message of the view service.
            message = message.message
        kind = type(message)
        slot = getattr(message, "slot", -1)
        is_heartbeat = isinstance(message, ROUTINE_MESSAGES)
        if is_heartbeat and not self._include_heartbeats:
            return payload
        causes = [
            self._last_received.get((src, cause, slot if kind is paxos.Learn else -1), -1)
            for cause in MESSAGE_CAUSES.get(kind, ())
        ]
        tagged = TaggedPayload(payload)
        tagged.message_index = len(self._recording.messages)
        self._recording.messages.append(
            RecordedMessage(
                self._now,
                src,
                dst,
                kind.__name__,
                "heartbeat" if is_heartbeat else MESSAGE_FAMILIES.get(kind, "catch-up"),
                HEARTBEAT_TEXT if is_heartbeat else self._pending_text,
                slot,
                getattr(message, "count", 0),
                getattr(message, "rnd", getattr(message, "crnd", -1)),
                max(causes, default=-1),
            )
        )
        return tagged

    def pop_message(self) -> RecordedMessage:
        """Remove and return the latest message, because it is being held for manual delivery."""
        return self._recording.messages.pop()

    def on_release(self, message: RecordedMessage, payload: bytes) -> bytes:
        """Record a held message as sent now, and return its payload tagged with its index."""
        tagged = TaggedPayload(payload)
        tagged.message_index = len(self._recording.messages)
        self._recording.messages.append(msgspec.structs.replace(message, sent_ms=self._now))
        return tagged

    def on_delivered(self, payload: bytes) -> None:
        """Record that a message reached a running node."""
        if isinstance(payload, TaggedPayload):
            message = self._recording.messages[payload.message_index]
            message.latency_ms = self._now - message.sent_ms
            message.is_lost = False
            kind = CAUSE_TYPES.get(message.kind)
            if kind is not None:
                self._last_received[message.dst, kind, message.slot] = self._last_received[message.dst, kind, -1] = (
                    payload.message_index
                )

    def on_link(self, src: NodeId, dst: NodeId, *, is_up: bool) -> None:
        """Record that the link from `src` to `dst` was cut or healed."""
        self._recording.links.append((self._now, dst, src, is_up))

    # Nodes

    def on_started(self, engine: Engine, state: ReplicatedState, epoch: int) -> None:
        """Start recording the instances of a new EPaxos engine."""

        def describe(instance: Instance) -> str:
            commands = state.decoder.decode(wrap_in_array(instance.body, instance.count))
            return describe_commands(state.application, commands, instance.count).replace('"', "")

        if isinstance(engine, EPaxos):
            engine.set_observer(
                InstanceRecorder(engine, epoch, lambda: self._now, self._recording.instances.append, describe)
            )

    def on_durable(self, node: NodeId, records: Sequence[Record]) -> None:
        """Record the votes among newly durable records."""
        for record in records:
            if isinstance(record, VoteRecord | AppendRecord):
                self._recording.votes.append(
                    RecordedVote(self._now, node, record.slot, record.count, record.header.rnd)
                )

    def _sample_nodes(self) -> None:
        for node, host in self._hosts.items():
            self._sample_state(node, host)
            self._sample_members(node, host)
            self._sample_timer(node, host)
            self.sample_protocol(node)

    def _sample_state(self, node: NodeId, host: RecordedHost) -> None:
        """Record a node's role and progress if they have changed."""
        engine, state = host.engine, host.state
        if engine is not None and state is not None:
            is_fenced = host.driver is not None and host.driver.status.metadata.fence_reason
            role = ProcessState.PAUSED if host.is_paused else Role.FENCED if is_fenced else get_role(engine, node)
            current = RecordedState(self._now, node, role, engine.leader, engine.round, engine.adu, state.applied)
        else:
            current = RecordedState(self._now, node, ProcessState.DOWN, NO_NODE, -1, -1, -1)
        previous = self._states.get(node)
        if previous is None or msgspec.structs.replace(previous, time_ms=self._now) != current:
            self._states[node] = current
            self._recording.states.append(current)

    def _sample_members(self, node: NodeId, host: RecordedHost) -> None:
        """Record the members that a node knows if they have changed. Its quorum is a majority of them."""
        if host.engine is not None and (peers := host.engine.links.peers) != self._peers.get(node):
            self._peers[node] = peers
            self._recording.members.append((self._now, node, tuple(sorted({node, *peers}))))

    def _sample_timer(self, node: NodeId, host: RecordedHost) -> None:
        """Record the timer of a node's failure detector that will expire next, if it has been restarted or stopped."""
        engine = host.engine
        timer = RecordedTimer(self._now, node)
        key = None
        if isinstance(engine, BaseReplica) and self._states[node].role not in _INACTIVE_ROLES:
            detector = engine.failure_detector
            if trusted := [peer for peer in detector.peers if peer not in detector.suspected]:
                peer = max(trusted, key=lambda peer: detector.ms_since_reply(peer, engine.now_ms))
                silence_ms = detector.ms_since_reply(peer, engine.now_ms)
                timer = RecordedTimer(self._now, node, peer, silence_ms, detector.timeout_ms(peer))
                key = peer, engine.now_ms - silence_ms, timer.timeout_ms
        if key != self._timer_keys.get(node):
            self._timer_keys[node] = key
            self._recording.timers.append(timer)

    def sample_protocol(self, node: NodeId) -> None:
        """Record the protocol variables of a running node if they have changed."""
        host = self._hosts.get(node)
        if host is not None and host.engine is not None:
            self._recording.protocol.extend(
                (self._now, node, state) for state in self._samplers[node].sample(host.engine)
            )

    def _index_value(self, body: bytes, count: int, position: int) -> int:
        if (body, position) not in self._value_indexes:
            self._value_indexes[body, position] = len(self._recording.values)
            self._recording.values.append(self._describe_value(body, count, position))
        return self._value_indexes[body, position]

    def _describe_value(self, body: bytes, count: int = 1, position: int = 0) -> str:
        state = self._decoding_state
        try:
            command = state.decoder.decode(wrap_in_array(body, count))[position]
        except msgspec.DecodeError:
            return "a malformed command"
        return describe_commands(state.application, [command], 1).strip('"')

    def add_event(self, time_ms: int, node: int, kind: str, text: str) -> None:
        """Insert an external event in chronological order."""
        insort(self._recording.events, RecordedEvent(time_ms, node, kind, text), key=attrgetter("t"))

    def get_proposals(self, slot: Slot) -> list[tuple[int, int, str]]:
        """Return (slot, round or view, description) for each proposal in `slot`. EPaxos has none."""
        proposed: dict[tuple[Slot, int], bytes] = {}
        for checker in self._membership.epochs:
            if isinstance(checker, MultiPaxosInvariants):
                proposed.update(checker.proposed)
            elif isinstance(checker, PrimaryBackupInvariants):
                proposed.update(checker.assigned)
        return [
            (slot, rnd, self._describe_value(value))
            for (proposed_slot, rnd), value in proposed.items()
            if proposed_slot == slot
        ]

    def get_recording(self) -> Recording:
        """Return the recording up to the current virtual time."""
        self._sample_nodes()
        recording = self._recording
        recording.end_ms = self._now
        client_indexes: dict[int, int] = {}
        application = self._workload.make_application()
        recording.calls.clear()
        for operation in self._history.operations:
            client = client_indexes.setdefault(operation.client, len(client_indexes))
            execution = self._membership.invariants.model.first_executions.get((operation.client, operation.seq))
            end_ms = None if operation.end is None else operation.end // 1_000_000
            command = Command(ClientId(operation.client), Slot(-1), operation.seq, 1, operation.op)
            description = describe_commands(application, [command], 1).strip('"')
            slot = -1 if execution is None else execution[0]
            recording.calls.append(
                RecordedCall(client, operation.seq, description, operation.call // 1_000_000, end_ms, slot)
            )
        recording.clients = len(client_indexes)
        # Skip the cluster bootstrap.
        recording.start_ms = max(min((call.started_ms for call in recording.calls), default=0) - 30, 0)
        return recording


CAUSE_TYPES: Final = {kind.__name__: kind for kinds in MESSAGE_CAUSES.values() for kind in kinds}
