"""Primary-backup messages. The transport verifies `sender` against the authenticated connection."""

from typing import Annotated

import msgspec
from msgspec import Meta

from paxos_twisted.common.types import NO_NODE, NodeId
from paxos_twisted.consensus.base.catch_up import CatchUpReply, CatchUpRequest, SlotNumber, SlotOrNoSlot
from paxos_twisted.consensus.multipaxos.messages import Count
from paxos_twisted.consensus.multipaxos.messages import Message as ViewMessage
from paxos_twisted.consensus.primary_backup.view import View, WireViewNumber

LINEAGE_MAX = 32
"""Maximum number of views listed in `NewView.lineage`."""


class ViewLogMessage(msgspec.Struct, array_like=True, tag=70, frozen=True, gc=False):
    """An envelope for a message of the embedded Multi-Paxos instance that decides views."""

    sender: NodeId
    message: ViewMessage


class ViewPreVote(msgspec.Struct, array_like=True, tag=71, frozen=True, gc=False):
    """A request for support, sent before proposing a view change [Raft dissertation, 9.6].

    The sender needs replies from a majority, so a node behind an inbound partition cannot disrupt the view.
    """

    sender: NodeId
    campaign_id: int
    """An ID that matches replies to this request."""
    view_number: WireViewNumber
    """The view to replace."""
    is_takeover: bool
    """True if the sender wants to become the primary, and False if it is the primary and is changing its backups."""


class ViewPreVoteReply(msgspec.Struct, array_like=True, tag=72, frozen=True, gc=False):
    """The reply to a `ViewPreVote`."""

    sender: NodeId
    campaign_id: int
    granted: bool
    """False if the sender knows of a later view, or if a takeover would depose a live primary."""


class ViewChangeRequest(msgspec.Struct, array_like=True, tag=73, frozen=True, gc=False):
    """A request that the view log's leader propose an encoded `ViewChange`."""

    sender: NodeId
    change: Annotated[bytes, Meta(max_length=1024)]


class ViewSnapshot(msgspec.Struct, array_like=True, tag=74, frozen=True, gc=False):
    """The view as of `slot`, sent in place of compacted view log entries."""

    sender: NodeId
    slot: SlotNumber
    view: View


class ViewDecided(msgspec.Struct, array_like=True, tag=84, frozen=True, gc=False):
    """An immediate notice of a decided view, which Multi-Paxos itself would announce up to a tick later."""

    sender: NodeId
    view: View


class NewView(msgspec.Struct, array_like=True, tag=75, frozen=True, gc=False):
    """The primary's announcement of its view, sent to both backups and nodes that may join."""

    sender: NodeId
    view: View
    start: SlotNumber
    """The end (exclusive) of the committed prefix, which every member of the view stores."""
    stop: SlotNumber
    """The end (exclusive) of the primary's log when the view began. Older entries beyond it are discarded."""
    lineage: Annotated[tuple[tuple[WireViewNumber, SlotNumber], ...], Meta(max_length=LINEAGE_MAX)] = ()
    """The `(view number, stop)` of recent views, oldest first. No-partitions mode uses it to detect a split brain."""


class Update(msgspec.Struct, array_like=True, tag=76, frozen=True, gc=False):
    """The primary's request to store commands in the slots starting at `slot`."""

    sender: NodeId
    view_number: WireViewNumber
    slot: SlotNumber
    values: bytes
    """Encoded commands, exactly as they arrived."""
    commit: SlotOrNoSlot
    """The last slot that the primary knows to be committed in this view or an earlier one."""
    count: Count = 1


class Ack(msgspec.Struct, array_like=True, tag=77, frozen=True, gc=False):
    """An acknowledgment that every slot up to `slot` is durable, and either committed or from this view."""

    sender: NodeId
    view_number: WireViewNumber
    slot: SlotOrNoSlot


class Deposed(msgspec.Struct, array_like=True, tag=78, frozen=True, gc=False):
    """A rejection of a stale primary, with the later view that the sender knows of."""

    sender: NodeId
    view: View


class Commit(msgspec.Struct, array_like=True, tag=79, frozen=True, gc=False):
    """A notice that all slots up to `slot` are committed, sent when no `Update` carries it."""

    sender: NodeId
    view_number: WireViewNumber
    slot: SlotOrNoSlot


class Heartbeat(msgspec.Struct, array_like=True, tag=80, frozen=True, gc=False):
    """A liveness probe or its reply, with the sender's status. A reply proves that the link works both ways."""

    sender: NodeId
    is_reply: bool
    view_number: WireViewNumber
    """The highest view that the sender knows of."""
    entered_view_number: WireViewNumber
    """The view whose updates the sender accepts."""
    is_serving: bool
    """Whether the sender is the active primary of `view_number`."""
    is_eligible: bool
    """Whether the sender can be in a view. See `PrimaryBackup.is_eligible`."""
    adu: SlotOrNoSlot
    first: SlotNumber
    """The first slot that the sender can serve from its log."""
    lag_ms: int
    """With `is_eligible`, `write_ms`, `quorum_ms` and `is_loading`, this is the sender's `Health`."""
    proposal: View | None = None
    """In no-partitions mode, the view that the sender is about to store, or else the latest one that it knows of."""
    confirmed_view_number: WireViewNumber | None = None
    """In a reply, the number of the request's `proposal`, if it had one."""
    stamp: int = 0
    """The requester's engine time (ms), echoed in the reply."""
    write_ms: int = 0
    quorum_ms: int | None = None
    is_loading: bool = False


class Resign(msgspec.Struct, array_like=True, tag=81, frozen=True, gc=False):
    """A notice that the primary has stepped down, so its successor can take over immediately."""

    sender: NodeId
    view_number: WireViewNumber
    is_leaving: bool
    """Whether the sender is shutting down and should be left out of the next view."""
    successor: NodeId = NO_NODE
    """The backup that should take over, or `NO_NODE` for the first one."""


Message = (
    ViewLogMessage
    | ViewPreVote
    | ViewPreVoteReply
    | ViewChangeRequest
    | ViewSnapshot
    | ViewDecided
    | NewView
    | Update
    | Ack
    | Deposed
    | Commit
    | Heartbeat
    | Resign
    | CatchUpRequest
    | CatchUpReply
)

IMMEDIATE_TYPES = frozenset({
    # Backups store updates only after the NewView, and the view is never used again after a restart.
    Update,
    # A committed slot or a decided view is durable on enough nodes, whatever the sender forgets.
    Commit, CatchUpRequest, CatchUpReply, ViewDecided, ViewSnapshot, Deposed,
    # Apart from commits, these only affect who requests a view and when. They must get past a stuck disk.
    Heartbeat, ViewPreVote, ViewPreVoteReply, ViewChangeRequest, Resign,
})  # fmt: skip
"""The messages that need not wait for the sender's earlier writes. All others do [rule 49]."""
