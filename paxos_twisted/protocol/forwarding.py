"""Peer messages with which a follower submits its clients' commands.

See `paxos_twisted.replica.requests.forwarding`.
"""

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from paxos_twisted.common.types import NodeId
from paxos_twisted.protocol.command import Run

UNAVAILABLE: Final = "unavailable"
"""The `ForwardRejected.reason` of a node that accepts no commands at the moment."""


class ForwardedRun(msgspec.Struct, array_like=True, tag=220, frozen=True, gc=False):
    """Commands of one user that a follower submits to the leader for its clients."""

    sender: NodeId
    run_id: int
    """A counter that starts at a random value in each process and epoch."""
    user_id: int
    """The user whom the sender has authenticated."""
    body: Run
    count: Annotated[int, Meta(ge=1, lt=2**32)]
    cost: Annotated[int, Meta(ge=1)]
    is_filtered: bool = False
    """Whether the sender had applied none of the commands, so that it can answer a retry from the original slot."""

    def __len__(self) -> int:
        """Return the size of the commands in bytes."""
        return len(self.body)


class ForwardRejected(msgspec.Struct, array_like=True, tag=221, frozen=True, gc=False):
    """A report that a forwarded command was not proposed. If `seq` is 0, it applies to the whole run."""

    sender: NodeId
    run_id: int
    reason: str
    """`UNAVAILABLE`, or an error code of `RequestRejected`."""
    text: str
    client: int = 0
    seq: int = 0


class ExpediteDecisions(msgspec.Struct, array_like=True, tag=222, frozen=True, gc=False):
    """A follower's request to receive each decision immediately for the next second, because clients wait for it."""

    sender: NodeId


ForwardingMessage = ForwardedRun | ForwardRejected | ExpediteDecisions
