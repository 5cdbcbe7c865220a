"""Views, and the compare-and-swap register that the view log replicates."""

from collections.abc import Sequence
from typing import Annotated

import msgspec
from msgspec import Meta

from paxos_twisted.common.limits import NODE_ID_MAX, NODES_MAX
from paxos_twisted.common.types import NO_NODE, Label, NodeId
from paxos_twisted.protocol.command import wrap_in_array

ViewNumber = int
"""The sequence number of a view. A primary with a higher number supersedes one with a lower number."""

FIRST_VIEW_NUMBER: ViewNumber = 1
"""The number of the view defined by the configuration or a reconfiguration command.

Only a primary that has just applied that command serves in this view. Any other must request a new view first.
"""

Members = Annotated[tuple[Annotated[NodeId, Meta(ge=-1, le=NODE_ID_MAX)], ...], Meta(max_length=NODES_MAX)]
WireViewNumber = Annotated[ViewNumber, Meta(ge=0, le=2**60)]
Nonce = Annotated[int, Meta(ge=0, le=2**62)]


class ViewRole(Label):
    """A node's role with respect to the latest view."""

    PRIMARY = "primary"
    CANDIDATE = "candidate"
    BACKUP = "backup"
    JOINING = "joining"
    """The node is outside the view, and wants to join it."""
    NONE = "none"
    """The peer is outside the view, and is not known to be joining."""
    DIVERGED = "diverged"
    """The node was on the losing side of a split brain."""


class View(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A numbered assignment of the primary and backup roles."""

    number: WireViewNumber
    members: Members
    """The primary, then its backups in order of succession. Each stores all slots committed in earlier views."""
    nonce: Nonce = 0
    """The boot of the primary that requested the view.

    A restarted node does not know which view changes it has requested, so it must obtain a new view before serving.
    """

    @property
    def primary(self) -> NodeId:
        """The primary's ID, or `NO_NODE` if the view is empty."""
        return self.members[0] if self.members else NO_NODE

    @property
    def backups(self) -> tuple[NodeId, ...]:
        """The backups, in order of succession."""
        return self.members[1:]


class ViewChange(msgspec.Struct, array_like=True, tag=1, frozen=True, gc=False):
    """A view log command that installs `members` if the current view is still `view_number`.

    The new primary, `members[0]`, always requests it. One decision fixes the primary, backups and view number.
    """

    view_number: WireViewNumber
    members: Members
    nonce: Nonce


_decode = msgspec.msgpack.Decoder(list[ViewChange | None]).decode
_encode = msgspec.msgpack.Encoder().encode


def encode_change(change: ViewChange) -> bytes:
    """Encode a view change as a view log command."""
    return _encode(change)


def first_view(members: Sequence[NodeId], member_order: Sequence[NodeId] = ()) -> View:
    """Return the initial view, which all nodes derive without a vote.

    It consists of the first majority of `member_order` or, if that is empty, of all members in ID order.
    """
    return View(FIRST_VIEW_NUMBER, tuple(member_order[: len(member_order) // 2 + 1] or sorted(members)))


class ViewRegister:
    """The view log's deterministic state machine, which performs a compare-and-swap on the view number."""

    def __init__(self, view: View) -> None:
        self.view = view

    def apply(self, body: bytes, count: int) -> list[View]:
        """Apply decided commands and return the resulting views in order. Stale and malformed ones are ignored."""
        try:
            changes = _decode(wrap_in_array(body, count))
        except msgspec.DecodeError:  # No node proposes such a value, and all nodes would skip it alike.
            return []
        views: list[View] = []
        for change in changes:
            # A change is only valid for the view that its requester saw. Suppose that the primary asks to remove node 3
            # while node 3 asks to take over. The removal is decided first, and the primary commits x without node 3. If
            # the takeover were applied as well, node 3 would become the primary without x.
            if change is not None and change.view_number == self.view.number and is_valid_membership(change.members):
                self.view = View(self.view.number + 1, change.members, change.nonce)
                views.append(self.view)
        return views


def is_valid_membership(members: Sequence[NodeId]) -> bool:
    """Return whether `members` is nonempty and has no duplicates."""
    return bool(members) and len(set(members)) == len(members)
