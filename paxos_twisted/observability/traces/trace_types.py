"""The wire format of message traces."""

from enum import StrEnum
from typing import Final

import msgspec

DECIDED: Final = "decided"
FAULT: Final = "fault"
CHANGE: Final = "change"
READ: Final = "read"
"""Simulator-only line kinds: `FAULT` for processes and links, `CHANGE` for disks, clocks and users, and `READ`."""


class Transition(StrEnum):
    """A state change that tools can recognize in a trace without parsing its text."""

    ELECTED = "elected"
    FENCED = "fenced"
    STARTED = "started"
    PAUSED = "paused"
    RESUMED = "resumed"
    REMOVED = "removed"
    NEW_EPOCH = "new-epoch"
    LINK_CUT = "link-cut"
    LINK_HEALED = "link-healed"
    CLOCK_CORRECTED = "clock-corrected"
    VERSION_CHANGED = "version-changed"
    USER_CHANGE = "user-change"
    MEMBERSHIP_CHANGE = "membership-change"


class TraceLine(msgspec.Struct, frozen=True, omit_defaults=True):
    """One message, decision or event in a node's trace."""

    time_ns: int
    """Unix time on the node's clock, in nanoseconds."""
    node: int
    """The node that sent the message or observed the event."""
    kind: str
    """A message type such as "Prepare", an event name from /events, or one of the constants in this module."""
    text: str
    """The human-readable description."""
    to: tuple[int, ...] = ()
    """The receivers of the message."""
    replica: int = -1
    """The replica index of an EPaxos instance, or -1."""
    slot: int = -1
    """The first slot that the line refers to, or -1."""
    count: int = 0
    is_open_ended: bool = False
    """Whether the line covers all slots from `slot` onward, as phase 1 messages do."""
    clients: tuple[str, ...] = ()
    """Abbreviated IDs of the clients whose commands are involved."""
    rnd: int = -1
    """The round of the message or event, or -1."""
    vote_rounds: tuple[int, ...] = ()
    """The distinct rounds of the votes that a Promise reports."""
    peer: int = -1
    """The other node that an event refers to, or -1."""
    transition: Transition | None = None

    @property
    def time_ms(self) -> int:
        """The timestamp in milliseconds, the unit of recordings."""
        return self.time_ns // 1_000_000

    def covers_slot(self, slot: str) -> bool:
        """Return whether the line refers to a slot, such as "7", or an EPaxos instance, such as "0.4"."""
        replica, _, number = slot.rpartition(".")
        if self.slot < 0 or not number.isdecimal() or str(self.replica) != (replica or "-1"):
            return False
        return self.slot <= int(number) and (self.is_open_ended or int(number) < self.slot + self.count)


class TraceBatch(msgspec.Struct, frozen=True):
    """A node's response to a trace poll. See `paxos_twisted.server.web.trace_stream`."""

    stream_id: str = ""
    """Identifies the stream. It changes when the node restarts or an idle stream expires."""
    total_lines: int = 0
    """The number of lines produced since the stream started."""
    now_ns: int = 0
    """The time of the response, up to which the trace is complete."""
    lines: tuple[TraceLine, ...] = ()
    """The most recent lines produced since the previous poll."""
