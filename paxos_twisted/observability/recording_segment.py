"""What a node tells of its last messages, events and calls: the film of one node, see
`paxos_twisted.server.flight_recorder`."""

import msgspec

from paxos_twisted.common.types import NodeId
from paxos_twisted.observability.message_metadata import Kind
from paxos_twisted.observability.recording import Event


class Reel(msgspec.Struct, frozen=True):
    """What a node has noted in a while. Times are microseconds: of `start` and `end` since 1970, of all others since
    `start`."""

    node: int
    start: int
    end: int
    kinds: list[Kind]
    messages: list[tuple[int | str | tuple[NodeId, ...], ...]]
    """(time, receivers or sender, index of the kind, then its numbers)."""
    roles: list[tuple[int, str, int, int]]
    """(time, role, leader, round): how it was at `start`, and each change."""
    decided: list[tuple[int, int]]
    """(time, adu), whenever it had grown."""
    events: list[Event]
    calls: list[tuple[int, str, int, int | None]]
    """(time, client, seq, slot), of some clients. Without a slot: they ask. With one: they are answered, and NO_SLOT
    means that it took none. Seq -1: they have only connected."""
    waiting: list[str]
    """Those of them that are connected here and wait."""
    answers: int
    """That clients have got here since the node was started."""
    clients: int
    """That are connected here."""
    gaps: list[tuple[int, int]] = []
    """(from, to): only in a sample. Messages and quick calls of these times are left out."""


class Reels(msgspec.Struct, frozen=True):
    """What GET /reels answers."""

    now: int
    """Microseconds since 1970."""
    told: int
    """Everything before is told."""
    reels: list[Reel]
    trouble: str = ""
    """What was done to the messages of this node: see `paxos_twisted.admin.ui_actions`."""
    story: list[Event] = []
    """All events that the node remembers, with dates: microseconds since 1970."""
