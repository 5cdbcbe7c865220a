"""The format in which `paxos_twisted.server.recording.flight_recorder` exports recent messages, events and requests."""

import msgspec

from paxos_twisted.common.types import NodeId
from paxos_twisted.observability.recording.instance_recorder import InstanceChange
from paxos_twisted.observability.recording.message_metadata import MessageKind
from paxos_twisted.observability.recording.page import RecordedEvent
from paxos_twisted.observability.recording.protocol_state import ProtocolState


class RecordingSegment(msgspec.Struct, frozen=True):
    """The activity of one node during an interval.

    Times are in microseconds. `start` and `end` are Unix times; all others are relative to `start`.
    """

    node: int
    start: int
    end: int
    kinds: list[MessageKind]
    messages: list[tuple[int | str | tuple[NodeId, ...], ...]]
    """Rows of (time, receivers or sender, index into `kinds`), followed by that kind's fields."""
    roles: list[tuple[int, str, int, int]]
    """Rows of (time, role, leader, round): the state at `start`, then each change."""
    decided: list[tuple[int, int]]
    """Rows of (time, adu), one for each advance of the decided prefix."""
    events: list[RecordedEvent]
    calls: list[tuple[int, str, int, int | None]]
    """Rows of (time, client, seq, slot) for a sample of clients.

    The slot is None for a request and set for a reply, where `NO_SLOT` means that the request bypassed the log. A seq
    of -1 marks a new connection.
    """
    waiting: list[str]
    """The sampled clients that are connected to this node and awaiting a reply."""
    replies: int
    """Total replies sent to clients since the node started."""
    clients: int
    """The number of connected clients."""
    gaps: list[tuple[int, int]] = []
    """In a downsampled recording, the (start, end) intervals whose messages and fast requests are omitted."""
    instances: list[InstanceChange] = []
    """Changes to EPaxos instances, which are recorded only while a viewer is polling."""
    protocol: list[tuple[int, ProtocolState]] = []
    """Rows of (time, state), recorded only while a viewer is polling."""
    views: list[tuple[int, tuple[int, ...], list[int], list[int], str]] = []
    """Rows of (time, members, suspected peers, peers not yet connected, message fault), at the same times as `roles`.

    The fault is "", an action of `paxos_twisted.admin.ui_actions`, or the text of other rules.
    """


class NodeHealth(msgspec.Struct, frozen=True):
    """A node's version and storage usage, for the web UI's node table."""

    version: str
    is_disk_full: bool
    disk_bytes: int
    disk_free_bytes: int
    incarnation: str = ""
    """The cluster incarnation. It tells the page that a new cluster has taken over the address."""


class RecordingUpdate(msgspec.Struct, frozen=True):
    """A flight recorder's response to a poll."""

    now: int
    """The node's current Unix time, in microseconds."""
    complete_until: int
    """The Unix time, in microseconds, up to which all activity has been reported."""
    segments: list[RecordingSegment]
    event_history: list[RecordedEvent] = []
    """All events that the node retains, with Unix times in microseconds, unless the viewer already has them."""
    health: NodeHealth | None = None
    """The node's current health, or None during log recovery."""
