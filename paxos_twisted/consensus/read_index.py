"""Where to read without taking a slot: what the nodes say to each other for it. The same for all engines with a leader.

node with reads            leader                      the others
   │ ─────────── Where ────> │ ────────── Confirm ──────> │    the leader notes how far everything is decided
   │                         │ <──────── Confirmed ────── │    they follow nobody later
   │ <──────── ReadFrom ──── │                            │    so nothing beyond that has been answered

[Ongaro, Consensus: Bridging Theory and Practice, 6.4, "read index"]
"""

from typing import NamedTuple

import msgspec

from paxos_twisted.common.types import NodeId, Round, Slot


class Confirm(msgspec.Struct, array_like=True, tag=207, frozen=True, gc=False):
    """Do you still follow nobody later than me, who leads in round `rnd`?"""

    sender: NodeId
    rnd: Round
    number: int
    """Of the question, see `Where`."""


class Confirmed(msgspec.Struct, array_like=True, tag=208, frozen=True, gc=False):
    """Yes. (Who does not says nothing: the leader will hear of it.)"""

    sender: NodeId
    number: int


class Where(msgspec.Struct, array_like=True, tag=209, frozen=True, gc=False):
    """Up to which slot must I have applied everything to answer reads that have come by now? You lead, as I know, and I
    follow nobody later than `rnd`."""

    sender: NodeId
    rnd: Round
    number: int
    """The sender's questions, counted from its start: an answer to an older one says nothing about newer reads."""


class ReadFrom(msgspec.Struct, array_like=True, tag=210, frozen=True, gc=False):
    """Up to `slot`."""

    sender: NodeId
    number: int
    slot: Slot


ReadingMessage = Confirm | Confirmed | Where | ReadFrom


class Lead(NamedTuple):
    """What a leader can say of itself. It is only true if enough others confirm it afterwards."""

    rnd: Round
    slot: Slot
    """Nothing beyond was decided in an earlier round, or answered by this node."""
    voters: tuple[NodeId, ...]
    """Who can confirm it …"""
    needed: int
    """… and how many of them must: then nobody can have led in a later round."""
