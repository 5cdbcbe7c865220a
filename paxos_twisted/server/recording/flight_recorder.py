"""Ring buffers of a node's recent messages, events and client calls, for the live UI.

The recorder is always on, so that incidents can be inspected afterwards. To keep it cheap, it stores raw fields and
builds segments only on request, and once per second for a sample.
"""

import time
from collections import deque
from collections.abc import Callable, Hashable, Sequence
from functools import cache
from itertools import takewhile
from operator import attrgetter
from typing import Any, Final, cast

from msgspec.structs import replace
from twisted.logger import Logger

from paxos_twisted.common.clock import to_wall_time_ns
from paxos_twisted.common.limits import LIMITS
from paxos_twisted.common.types import NO_SLOT, ClientId, NodeId
from paxos_twisted.consensus.epaxos.replica import EPaxos
from paxos_twisted.consensus.multipaxos.messages import Learn
from paxos_twisted.consensus.primary_backup.messages import ViewLogMessage
from paxos_twisted.observability.event_log import EventLog
from paxos_twisted.observability.recording.instance_recorder import InstanceChange, InstanceRecorder
from paxos_twisted.observability.recording.message_metadata import (
    COMPACT_FAMILIES,
    MESSAGE_FAMILIES,
    get_message_kind,
    get_recorded_fields,
)
from paxos_twisted.observability.recording.page import RecordedEvent
from paxos_twisted.observability.recording.recording_segment import RecordingSegment
from paxos_twisted.observability.traces.trace_templates import UNRECORDED_MESSAGES, describe_message
from paxos_twisted.protocol.client import ReadRequest
from paxos_twisted.server.epoch.assemble import NodeComponents
from paxos_twisted.server.peers.manager import PeerManager
from paxos_twisted.server.recording.recorded_events import convert_events
from paxos_twisted.server.recording.recording_sampler import ROWS_MAX, CallRow, Gap, sample_calls, sample_messages
from paxos_twisted.server.recording.state_recorder import StateRecorder
from paxos_twisted.server.recording.view_history import Checkpoint, ViewHistory
from paxos_twisted.statemachine.users import RANDOM_MASK

MESSAGES_MAX: Final = 20_000
"""Capacity of the message buffer (about 4 MB): a second or two at full load, or several minutes when idle."""

CALLS_MAX: Final = 10_000
"""Capacity of the call buffer, which covers more than one second."""

CALL_SAMPLE_INTERVAL_NS: Final = 10_000_000
"""Average time between recorded calls while no viewer is polling. Unused credit accumulates for one second."""

SECOND_NS: Final = 1_000_000_000

RARE_FAMILIES: Final = ("election", "phase 1", "recovery")
"""Message families whose surrounding traffic is always included in a sample."""

INSTANCE_CHANGES_MAX: Final = 1000
"""Maximum number of changes to EPaxos instances in a segment. The oldest are dropped first."""

INSTANCE_IDLE_NS: Final = 5 * SECOND_NS
"""Time without a poll after which EPaxos instances are no longer recorded."""

SAMPLED_CLIENTS: Final = 8
"""Approximate number of clients to record. Those with the lowest IDs are chosen, so all nodes agree."""

log = Logger()


class FlightRecorder:
    """Recorder of one node's peer messages and client calls. Implements `RequestObserver`."""

    def __init__(self, components: NodeComponents, event_log: EventLog, has_left: Callable[[], bool]) -> None:
        driver, links = components.driver, components.links
        self._driver = driver
        self._node = driver.node
        self._port = components.clients
        self._event_log = event_log
        self._engine = driver.engine
        self._views = ViewHistory(driver, links, has_left)
        self._segment_start = self._sample_start = self._views.read()
        self._is_first_segment = True
        self._rare_message_times: deque[int] = deque(maxlen=ROWS_MAX)
        self._messages: deque[tuple[int, NodeId | tuple[NodeId, ...], Any, int | None]]
        self._messages = deque(maxlen=MESSAGES_MAX)
        self._calls: deque[CallRow] = deque(maxlen=CALLS_MAX)
        self._instance_changes: deque[InstanceChange] = deque(maxlen=INSTANCE_CHANGES_MAX)
        self._pending_calls: dict[int, list[int]] = {}  # Client ID -> sequence numbers that await a reply.
        self._next_call_sample_ns = 0
        self._states = StateRecorder(self._engine, links)
        self._install_hooks(links)
        components.clients.pending.observe(self)

    # Recording

    def _install_hooks(self, links: PeerManager) -> None:
        """Record sent and received messages. The hooks are on the hot path, so they use only local lookups."""
        extractors = {
            message_type: _make_extractor(message_type, self._rare_message_times.append)
            for message_type in links.message_types
        }
        record = self._messages.append
        engine = self._engine
        now_ns = time.monotonic_ns

        def on_send(receivers: tuple[NodeId, ...], message: Any) -> None:
            extract = extractors[type(message)]
            if extract is None:
                record((now_ns(), receivers, message, engine.adu))
            elif extract is not _ignore:
                record((now_ns(), receivers, extract(message), engine.adu))

        def on_receive(sender: NodeId, message: Any) -> None:
            extract = extractors[type(message)]
            if extract is None:
                record((now_ns(), sender, message, None))
            elif extract is not _ignore:
                record((now_ns(), sender, extract(message), None))

        links.send_hooks.append(on_send)
        links.inbox.hooks.append(on_receive)

    def on_client_connected(self, client: ClientId) -> None:
        """Record a client connection, which may indicate a failover from another node."""
        if client & RANDOM_MASK <= self._max_sampled_client_id():
            self._calls.append((time.monotonic_ns(), client, -1, None))
            self._next_call_sample_ns = 0  # Always record the next call, which ends the client's outage.

    def _max_sampled_client_id(self) -> int:
        port = self._port  # Count connections too, because read-only clients have no session.
        return RANDOM_MASK // max(
            len(port.pending.sessions) // SAMPLED_CLIENTS, len(port.streams) // SAMPLED_CLIENTS, 1
        )

    def on_calls_submitted(self, calls: Sequence[Any]) -> None:
        """Record incoming calls. Of consecutive calls from one client, only the first is recorded."""
        now_ns = time.monotonic_ns()
        if now_ns < self._next_call_sample_ns:
            return
        pending = self._pending_calls
        max_client_id = self._max_sampled_client_id()
        client = None
        for call in calls:
            if call.client == client:
                continue
            client = call.client
            if client & RANDOM_MASK <= max_client_id:
                pending_seqs = pending.get(client)
                if pending_seqs is None:
                    if len(pending) >= CALLS_MAX:  # Drop the entries of clients that left without a reply.
                        pending.clear()
                    pending[client] = pending_seqs = []
                elif len(pending_seqs) >= LIMITS.session_window:
                    del pending_seqs[0]
                pending_seqs.append(call.seq)
                self._calls.append((now_ns, client, call.seq, None))
                if now_ns > self._segment_start[0] + SECOND_NS:
                    self._next_call_sample_ns = (
                        max(self._next_call_sample_ns, now_ns - SECOND_NS) + CALL_SAMPLE_INTERVAL_NS
                    )

    def on_calls_completed(self, calls: Sequence[Any]) -> None:
        """Record completed calls, treating each client's earlier calls as completed or abandoned."""
        pending = self._pending_calls
        if not pending:
            return
        is_ordered = self._driver.is_ordered and type(calls[0]) is not ReadRequest
        slot = self._driver.state.applied - len(calls)  # These are the most recently applied commands.
        now_ns = time.monotonic_ns()
        for call in calls:
            slot += 1
            if call is None:
                continue
            pending_seqs = pending.get(call.client)
            if pending_seqs is not None and call.seq in pending_seqs:
                if len(pending_seqs) > 1 and (newer_seqs := [seq for seq in pending_seqs if seq > call.seq]):
                    pending[call.client] = newer_seqs
                else:
                    del pending[call.client]
                self._calls.append((now_ns, call.client, call.seq, slot if is_ordered else NO_SLOT))

    # Export

    def take_segment(self) -> RecordingSegment:
        """Return everything recorded since the previous segment.

        A long segment is truncated to the newest `ROWS_MAX` messages plus as many older ones, excluding heartbeats.
        """
        start = self._segment_start
        self._segment_start = self._views.read()
        rows = _entries_since(start[0], self._messages)
        if len(rows) > ROWS_MAX:  # After a long pause in polling, most older rows are heartbeats.
            older_rows = [row for row in rows[:-ROWS_MAX] if MESSAGE_FAMILIES.get(type(row[2])) != "heartbeat"]
            rows = older_rows[-ROWS_MAX:] + rows[-ROWS_MAX:]
        segment = self._build_segment(
            start, self._segment_start, rows, _entries_since(start[0], self._calls)[-2 * ROWS_MAX :], []
        )
        protocol = [
            ((time_ns - start[0]) // 1000, state) for time_ns, state in self._states.poll(self._segment_start[0])
        ]
        if self._is_first_segment:  # A viewer of the previous epoch has missed the events of the transition.
            self._is_first_segment = False
            segment = replace(segment, events=convert_events(self._event_log.since(0), self._node, start[0]))
        return replace(segment, protocol=protocol, instances=self._take_instance_changes(start[0]))

    def _take_instance_changes(self, start_ns: int) -> list[InstanceChange]:
        """Drain the changes to EPaxos instances, and start recording them if this is a viewer's first poll."""
        engine = self._engine
        buffer = self._instance_changes
        if isinstance(engine, EPaxos) and engine.observer is None:
            engine.set_observer(InstanceRecorder(engine, self._driver.state.epoch, time.monotonic_ns, buffer.append))
        changes = [replace(change, t=(change.t - start_ns) // 1000) for change in buffer]
        if len(changes) == INSTANCE_CHANGES_MAX:  # Changes were dropped, so the viewer's earlier state is stale.
            changes[0] = replace(changes[0], instance=None)
        buffer.clear()
        return changes

    def take_sample(self, *, peek: bool = False) -> RecordingSegment:
        """Return a downsampled segment that covers the time since the previous sample.

        Args:
            peek: If true, the next sample covers this interval again.
        """
        start = self._sample_start
        end = self._views.read()
        self._states.stop_if_idle(end[0])
        if not peek:
            self._sample_start = end
            self._views.keep(end)
        if isinstance(self._engine, EPaxos) and end[0] > self._segment_start[0] + INSTANCE_IDLE_NS:
            self._engine.set_observer(None)
            self._instance_changes.clear()
        suspicions = [entry.time_ns for entry in self._event_log.since(start[0]) if entry.event == "suspected"]
        rare_event_times = [*suspicions, *(time_ns for time_ns in self._rare_message_times if time_ns > start[0])]
        rows, gaps = sample_messages(_entries_since(start[0], self._messages), start[0], rare_event_times)
        return self._build_segment(start, end, rows, sample_calls(_entries_since(start[0], self._calls), gaps), gaps)

    def _build_segment(
        self, start: Checkpoint, end: Checkpoint, rows: list[Any], calls: list[CallRow], gaps: list[Gap]
    ) -> RecordingSegment:
        start_ns = start[0]
        end_ns = end[0]
        port = self._port
        wall_offset_ns = to_wall_time_ns(0)
        kinds: dict[type, int] = {}
        messages: list[Any] = []
        decided: list[tuple[int, int]] = []
        last_adu = NO_SLOT - 1
        for recorded_ns, peers, entry, adu in rows:
            message_type, *fields = (
                entry if type(entry) is tuple else _make_field_getter(cast(Hashable, type(entry)))(entry)
            )
            offset_us = (recorded_ns - start_ns) // 1000
            messages.append((offset_us, peers, kinds.setdefault(message_type, len(kinds)), *fields))
            if adu is not None and adu != last_adu:
                last_adu = adu
                decided.append((offset_us, adu))
        decided.append(((end_ns - start_ns) // 1000, self._engine.adu))
        node_events = self._event_log.since(start_ns)
        views = [((time_ns - start_ns) // 1000, view) for time_ns, view in self._views.replay(start, end, node_events)]
        return RecordingSegment(
            node=self._node,
            start=(start_ns + wall_offset_ns) // 1000,
            end=(end_ns + wall_offset_ns) // 1000,
            kinds=[get_message_kind(message_type) for message_type in kinds],
            messages=messages,
            roles=[(time_us, view.role, view.leader, view.rnd) for time_us, view in views],
            views=[
                (time_us, view.members, sorted(view.suspected), sorted(view.unseen), view.fault)
                for time_us, view in views
            ],
            decided=decided,
            events=convert_events(node_events, self._node, start_ns),
            calls=[
                ((time_ns - start_ns) // 1000, _short_client_id(client), seq, slot)
                for time_ns, client, seq, slot in calls
            ],
            waiting=[_short_client_id(client) for client in self._pending_calls if port.pending.is_waiting(client)],
            replies=sum(
                count
                for (_, outcome), count in port.pending.metrics.client_requests.items()
                if outcome in ("ok", "rejected")
            ),
            clients=len(port.streams),
            gaps=[((from_ns - start_ns) // 1000, (to_ns - start_ns) // 1000) for from_ns, to_ns in gaps],
        )

    def all_events(self) -> list[RecordedEvent]:
        """Return all retained events, with timestamps in microseconds since the Unix epoch."""
        return convert_events(self._event_log.since(0), self._node, -to_wall_time_ns(0))


def _entries_since(start_ns: int, entries: deque[Any]) -> list[Any]:
    """Return the entries recorded after `start_ns`, oldest first."""
    return list(takewhile(lambda entry: entry[0] > start_ns, reversed(entries)))[::-1]


def _short_client_id(client: int) -> str:
    """Abbreviate a client ID as `paxosctl watch` does. The prefix is too short to allow impersonation."""
    return f"{client:016x}"[:4]


def _make_extractor(message_type: type, on_rare_message: Callable[[int], None]) -> Callable[[Any], object] | None:
    """Return a function that reduces a `message_type` message to a compact tuple, or None to store it as is.

    The tuple has the type, followed by either the numeric fields (without command payloads) or a description.
    `on_rare_message` is called with the time of each message in `RARE_FAMILIES`. The heartbeats of the primary-backup
    view service are unwrapped instead, so that they are stored and filtered like other heartbeats.
    """

    def extract_description(message: Any) -> object:
        if message_type is ViewLogMessage and MESSAGE_FAMILIES.get(type(message.message)) == "heartbeat":
            return message.message
        if MESSAGE_FAMILIES.get(message_type) in RARE_FAMILIES:
            on_rare_message(time.monotonic_ns())
        return message_type, _describe_message(message)

    if message_type in UNRECORDED_MESSAGES:
        return _ignore
    if MESSAGE_FAMILIES.get(message_type) not in COMPACT_FAMILIES:
        return extract_description
    payload_fields = {"values", "body"} & set(message_type.__struct_fields__)  # type: ignore[attr-defined]
    return (
        _make_field_getter(message_type) if payload_fields and message_type is not Learn else None
    )  # A Learn is never sent with its values.


def _ignore(_: Any) -> tuple[Any, ...]:
    return ()


@cache
def _make_field_getter(message_type: type) -> Callable[[Any], tuple[Any, ...]]:
    """Return a function that extracts a message's type and numeric fields."""
    fields = get_recorded_fields(message_type).values()
    return attrgetter("__class__", *fields) if fields else lambda message: (message_type,)


def _describe_message(message: Any) -> str:
    """Describe a message, falling back to its type name so that a formatting bug cannot stop the node."""
    try:
        return describe_message(getattr(message, "message", message), "the next view")
    except Exception:
        log.failure("cannot format message for the flight recorder")
        return type(message).__name__
