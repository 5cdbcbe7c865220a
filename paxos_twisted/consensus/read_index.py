"""Messages of the ReadIndex protocol, which serves linearizable reads without writing to the log.

All leader-based engines use it. [Raft dissertation, 6.4] ::

    reading node               leader                       followers
       │ ────── ReadIndex ─────> │ ───── ConfirmLeader ─────> │   the leader records its read index
       │                         │ <── ConfirmLeaderReply ─── │   a quorum has seen no higher round,
       │ <─── ReadIndexReply ─── │                            │   so no later slot was acknowledged
"""

from typing import NamedTuple

import msgspec

from paxos_twisted.common.types import NodeId, Round, Slot


class ConfirmLeader(msgspec.Struct, array_like=True, tag=207, frozen=True, gc=False):
    """The leader's request to confirm that the receiver has seen no round higher than `rnd`."""

    sender: NodeId
    rnd: Round
    request_id: int
    """The ID to echo in the reply. See `ReadIndex.request_id`."""


class ConfirmLeaderReply(msgspec.Struct, array_like=True, tag=208, frozen=True, gc=False):
    """A confirmation of leadership. A node that has seen a higher round does not reply."""

    sender: NodeId
    request_id: int


class ReadIndex(msgspec.Struct, array_like=True, tag=209, frozen=True, gc=False):
    """A request for the slot that the sender must apply before it serves its pending reads.

    It also confirms that the sender has seen no round higher than `rnd`.
    """

    sender: NodeId
    rnd: Round
    request_id: int
    """A counter of the sender's requests. A reply to an earlier request is not valid for later reads."""


class ReadIndexReply(msgspec.Struct, array_like=True, tag=210, frozen=True, gc=False):
    """The read index: the receiver may serve its reads once it has applied `slot`."""

    sender: NodeId
    request_id: int
    slot: Slot


ReadIndexMessage = ConfirmLeader | ConfirmLeaderReply | ReadIndex | ReadIndexReply


class LeaderClaim(NamedTuple):
    """A leader's round and read index, which are valid only if enough peers confirm them afterward."""

    rnd: Round
    slot: Slot
    """An upper bound on the slots decided in earlier rounds or acknowledged by any node in this round."""
    voters: tuple[NodeId, ...]
    """The peers that can confirm the claim."""
    required_acks: int
    """The number of confirmations that rules out a leader in a higher round."""
