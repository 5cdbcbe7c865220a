"""Typed requests, and the interfaces on either side of admission control.

A client API implements `RequestSource`, and offers either frames or `DecodedRequest`s. The driver implements
`RequestSink`.
"""

from collections.abc import Sequence
from typing import Any, Protocol, final

import msgspec

from paxos_twisted.common.types import ClientId, NodeId
from paxos_twisted.protocol.client import (
    OpReply,
    ReadRequest,
    Reply,
)
from paxos_twisted.protocol.command import Command
from paxos_twisted.protocol.forwarding import ForwardedRun
from paxos_twisted.replica.requests.reads import ReadBatch


class CommandRun(msgspec.Struct, gc=False):
    """Commands that are admitted together. None is larger than `COMMAND_BYTES_MAX`."""

    body: bytes
    """The concatenated commands, encoded as in the log."""
    commands: Sequence[Command[Any]]
    cost: int


class ReadRun(msgspec.Struct, gc=False):
    """Read-only operations that are admitted together and bypass the log."""

    reads: Sequence[ReadRequest[Any]]
    max_staleness_ms: int
    """The staleness bound, as in `ReadRequestBatch`."""
    cost: int


Request = CommandRun | ReadRun


class ReplyChannel(Protocol):
    """The destination of one user's replies, such as a connection. Its methods must not raise."""

    user_id: int
    """The authenticated user. The channel may carry only this user's sessions."""
    is_closed: bool
    """Whether the channel has failed or closed, in which case its remaining requests are ignored."""
    accepts_batches: bool
    """Whether `send_batch` may be called."""

    def send(self, reply: Reply, *, is_read: bool = False) -> Reply:
        """Send a reply, and return what was sent. An overloaded channel may replace a read result by a rejection."""
        ...

    def send_batch(self, replies: Sequence[OpReply[Any]], *, are_reads: bool = False) -> None:
        """Send results that became available together."""
        ...

    def fail(self, detail: str) -> None:
        """Report an invalid request to the client, and set `is_closed`."""
        ...


class RequestSource(ReplyChannel, Protocol):
    """An ordered stream of one user's requests."""

    uses_forwarding: bool
    """Whether a follower forwards this source's commands to the leader instead of redirecting them.

    A result is sent once this node has applied the command. As on the leader, the source must resubmit a command after
    `OutcomeUnknown`, `NoLeader`, a retryable rejection, or the `Redirect` that ends an epoch.
    """

    def set_queued(self, is_queued: bool) -> None:
        """Apply or release backpressure. A queued source may add only a bounded number of payloads."""
        ...


class FrameSource(RequestSource, Protocol):
    """A source whose requests wait as frames.

    Decoded requests can be many times larger, so a frame is decoded only when admission control asks for it. An
    exception from `decode` or `split` counts as an application failure and fails the source.
    """

    def decode(self, payload: bytes) -> Request | None:
        """Decode and validate a frame, or return None if the source has handled or rejected it."""
        ...

    def split(self, payload: bytes, request: CommandRun | ReadRun) -> Sequence[tuple[bytes, int]]:
        """Divide an expensive request into (payload, cost) parts, of which there may be only one.

        A part's cost must be at least what `decode` will report for it.
        """
        ...


class DecodedRequest:
    """Operations that their source has decoded and measured already, such as the calls of the etcd port.

    They cannot be split, so they must be either cheap or a single operation. Their source accounts for their memory.
    """

    __slots__ = ()

    def make_run(self) -> Request | None:
        """Return the operations that are still wanted, if any. If they have to wait again, this is called again."""
        raise NotImplementedError


Payload = bytes | DecodedRequest | ForwardedRun
"""What waits for admission: a client's frame or decoded request, or a run that a follower has forwarded."""


@final
class PeerSource(msgspec.Struct, frozen=True, gc=False):
    """The origin of the runs that one follower forwards for one user. The fair queue treats it as a connection."""

    node: NodeId
    user_id: int

    def set_queued(self, is_queued: bool) -> None:
        """Do nothing, because the follower's own admission budget applies the backpressure."""


QueueSource = RequestSource | PeerSource


class RequestSink(Protocol):
    """The driver's interface to the client port. Its methods never raise."""

    @property
    def admission_budget(self) -> int:
        """The total cost of the requests that can be admitted now (see `StateMachine.cost`).

        At or below zero, only requests that cost at most `CHEAP_REQUEST_COST_MAX` are admitted, until the deficit
        reaches `CHEAP_RESERVE_COST`.
        """
        ...

    @property
    def inflight_cost(self) -> int:
        """The total cost of the admitted requests that were neither executed nor forwarded."""
        ...

    @property
    def quorum_latency_s(self) -> float:
        """The time that the latest run or read index took, whichever is longer."""
        ...

    @property
    def is_throttled(self) -> bool:
        """Whether expensive requests are blocked by backpressure, so that cheap ones may overtake them."""
        ...

    @property
    def leader(self) -> NodeId:
        """The known leader, or NO_NODE."""
        ...

    @property
    def is_busy(self) -> bool:
        """Whether requests are slow because of load, which retries on other nodes would only increase."""
        ...

    @property
    def is_transferring(self) -> bool:
        """Whether requests may be slow because of bulk data on a peer link, which retries would only add to."""
        ...

    @property
    def durable_write_no(self) -> int:
        """A counter that increases as disk writes complete."""
        ...

    def on_requests(self, body: bytes, commands: Sequence[Command[Any]], cost: int) -> None:
        """Submit commands with their concatenated encoding and total cost. Each gets exactly one reply."""
        ...

    def forward(self, body: bytes, commands: Sequence[Command[Any]], cost: int) -> None:
        """Submit commands of one user through the leader."""
        ...

    def on_forwarded(self, run: ForwardedRun, *, is_draining: bool) -> None:
        """Submit a follower's run, or reject it if the node is draining."""
        ...

    def expedite_decisions(self) -> None:
        """Have this follower learn decisions without delay for at least half a second. Repeated calls are cheap."""
        ...

    def on_reads(self, batch: ReadBatch) -> None:
        """Submit reads that bypass the log. The batch is later either completed or rejected."""
        ...


class RequestObserver(Protocol):
    """Observer of client activity. Its methods must not raise."""

    def on_client_connected(self, client: ClientId) -> None:
        """Handle a new client connection."""
        ...

    def on_calls_submitted(self, calls: Sequence[Command[Any] | ReadRequest[Any]]) -> None:
        """Handle calls that are about to be submitted to the driver."""
        ...

    def on_calls_completed(self, calls: Sequence[Command[Any] | ReadRequest[Any] | None]) -> None:
        """Handle completed calls, including those received by other nodes. None marks a slot without a call."""
        ...
