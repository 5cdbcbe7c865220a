"""Messages exchanged by clients and nodes after the handshake.

Requests that go into the log are defined in `paxos_twisted.protocol.command`. The wire protocol reference describes the
encoding byte by byte.
"""

from collections.abc import Sequence
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta

from paxos_twisted.common.limits import LIMITS, NODE_ID_MAX, NODES_MAX, REQUEST_BATCH_MAX, TOPIC_CHARACTERS_MAX
from paxos_twisted.common.types import ClientId, NodeId
from paxos_twisted.protocol.command import UNCERTAIN, Command, KeyedCommand, Rejection, Run, wrap_in_array

WireClientId = Annotated[ClientId, Meta(ge=0)]
SubscriptionId = Annotated[int, Meta(ge=0)]
WatchCursor = tuple[int, int]
"""A revision and, if some of its changes were delivered, the position of the next one in the history (otherwise 0)."""


class OpReply[Result](msgspec.Struct, array_like=True, tag=2, frozen=True, gc=False):
    """The result of a decided and applied command, including application errors such as insufficient funds."""

    client: WireClientId
    seq: int
    result: Result
    """The application's result, of type `StateMachine.result_type`."""


class RequestRejected(msgspec.Struct, array_like=True, tag=3, frozen=True, gc=False):
    """A reply stating that the request was not applied."""

    client: WireClientId
    seq: int
    reason: str
    """Error code: "overloaded" or "disk-full" (retry later with the same `seq`), or one of `FINAL_REJECTIONS`."""
    text: str
    """Human-readable explanation."""


class Redirect(msgspec.Struct, array_like=True, tag=4, frozen=True, gc=False):
    """An instruction to retry the request at the leader, with the same `seq`.

    This node did not apply the request. A redirect with `seq` 0 is sent on connecting, and when another node
    becomes the leader. After a membership change, a node may redirect to itself.
    """

    client: WireClientId
    seq: int
    leader: NodeId
    address: str
    """The leader's `host:port`."""


class NoLeader(msgspec.Struct, array_like=True, tag=5, frozen=True, gc=False):
    """A reply sent during an election or without a quorum. The client should retry at any node after a delay."""

    client: WireClientId
    seq: int
    retry_after_ms: int
    text: str


class OutcomeUnknown(msgspec.Struct, array_like=True, tag=6, frozen=True, gc=False):
    """A reply sent when a node abandons a request that it may have proposed, for example after losing leadership.

    The request may or may not be applied. The client should retry it with the same `seq`, unless `is_final` is set.
    """

    client: WireClientId
    seq: int
    text: str
    is_final: bool = False
    """Whether a retry would get the same reply, because the command failed in a way that may differ between nodes."""


class ProtocolError(msgspec.Struct, array_like=True, tag=7, frozen=True, gc=False):
    """A report that the last frame was invalid. The node closes the connection after sending it."""

    text: str


Reply = OpReply[Any] | RequestRejected | Redirect | NoLeader | OutcomeUnknown

REJECTION_MESSAGES: Final = {
    "invalid": "the request acknowledges its own reply",
    "expired": "the session has expired; use a new client ID",
    "stale": "the request was already acknowledged and its result has been discarded",
    "window": f"the request is {LIMITS.session_window} or more ahead of the oldest unacknowledged request",
    "reused": "the sequence number was already used for a different operation",
    "quota": "quota exceeded for the cluster or for this user; delete data to free space",
    "failed": "the application raised an exception; nothing was changed (the node's log has the traceback)",
    "forbidden": "permission denied",
    "key-reused": "the idempotency key was already used for a different operation or with different arguments",
    "keys-full": "the cluster has no capacity for more idempotency keys; raise the state quota or delete unused users",
    "unsupported": (
        "the active version of the application has no such operation, or another signature for it; use that version's "
        "client, or upgrade all nodes, then run `paxosctl upgrade finalize`"
    ),
}
"""Human-readable message for each `Rejection.reason`. The replicated state stores only the codes."""

FINAL_REJECTIONS = frozenset(REJECTION_MESSAGES)
"""Values of `RequestRejected.reason` for which a retry cannot succeed."""


class Subscribe(msgspec.Struct, array_like=True, tag=8, frozen=True, gc=False):
    """A client's request for the past and future events of a topic, from position `start`.

    The node replies with at least one `Events` message, so this also works as a liveness probe. The subscription ends
    with the connection. Subscribing again with the same `id` only changes the position.
    """

    topic: Annotated[str, Meta(max_length=TOPIC_CHARACTERS_MAX)]
    start: int
    """Position of the first event. Negative values count from the end: -10 starts with the last ten."""
    id: SubscriptionId = 0
    """A number that distinguishes the connection's subscriptions to one topic."""


class Unsubscribe(msgspec.Struct, array_like=True, tag=9, frozen=True, gc=False):
    """A client's request to cancel a subscription. Events already in flight still arrive."""

    topic: Annotated[str, Meta(max_length=TOPIC_CHARACTERS_MAX)]
    id: SubscriptionId = 0


class Events[Event](msgspec.Struct, array_like=True, tag=10, frozen=True):
    """Consecutive events of a subscribed topic."""

    topic: str
    first: int
    """Position of the first event in this message."""
    oldest_retained: int
    """Position of the oldest retained event. If it is past the expected position, the subscriber missed events."""
    events: tuple[Event, ...]
    """The events, or an empty tuple if there are none from `first` onward."""
    id: SubscriptionId = 0
    horizon: int | None = None
    """The position at which a new topic of this family would start. No topic has started above it."""


class RequestBatch[Op](msgspec.Struct, array_like=True, tag=13, frozen=True, gc=False, forbid_unknown_fields=True):
    """Commands from any number of sessions, sent in one frame to reduce framing and decoding overhead.

    Each command is decided and answered independently.
    """

    commands: Annotated[tuple[Command[Op] | KeyedCommand[Op], ...], Meta(min_length=1, max_length=REQUEST_BATCH_MAX)]


class ReadRequest[Op](msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True):
    """A read-only operation, which is always safe to retry. `seq` only matches the reply to the request."""

    client: WireClientId
    seq: int
    op: Op


# Reserved values of `max_staleness_ms`, which cannot be mistaken for a duration. A separate field would be clearer, but
# would need a new protocol version, which would lock out every existing client.
ANY_STALENESS: Final = -1
LEADER_ONLY: Final = -2


class ReadRequestBatch[Op](msgspec.Struct, array_like=True, tag=15, frozen=True, gc=False, forbid_unknown_fields=True):
    """Reads that bypass the log. They can be sent to any node, and each is answered independently."""

    max_staleness_ms: Annotated[int, Meta(ge=LEADER_ONLY)]
    """Maximum staleness in milliseconds, or 0 for linearizable reads.

    `ANY_STALENESS` accepts the node's current state. `LEADER_ONLY` is linearizable and makes a follower redirect the
    client.
    """
    reads: Annotated[tuple[ReadRequest[Op], ...], Meta(min_length=1, max_length=REQUEST_BATCH_MAX)]


class ReplyBatch[Result](msgspec.Struct, array_like=True, tag=14, frozen=True, gc=False):
    """Several replies in one frame, for a client that has sent a `RequestBatch`.

    An empty batch is a busy keepalive: the node is still processing the client's requests, so no retry is needed.
    """

    replies: tuple[OpReply[Result], ...]


class MembershipUpdate(msgspec.Struct, array_like=True, tag=16, frozen=True, gc=False):
    """The current membership, sent at each change and, once there has been a change, after the handshake."""

    addresses: Annotated[tuple[str, ...], Meta(max_length=NODES_MAX)]
    """The `host:port` of each member."""
    revoked: tuple[Annotated[int, Meta(ge=1, le=NODE_ID_MAX)], ...] = ()
    """Nodes with revoked certificates. A client stops trusting a node once two nodes have listed it."""


class EnableForwarding(msgspec.Struct, array_like=True, tag=20, frozen=True, gc=False):
    """A client's request that the node forward this connection's later requests to the leader instead of redirecting.

    A `Redirect` with `seq` 0 is then only a hint. The node sends one whenever another node has become the leader.
    """


class Watch(msgspec.Struct, array_like=True, tag=21, frozen=True, gc=False, forbid_unknown_fields=True):
    """A request for the next changes in a key range of the etcd application.

    The node replies with `Changes` at once, and again when there are events. Events or an error end the watch, as does
    an `Unsubscribe` with an empty topic. Repeating the request is a liveness probe.
    """

    id: SubscriptionId
    key: bytes
    range_end: bytes
    cursor: WatchCursor


class OpenWatch(Watch, tag=23, frozen=True):
    """A `Watch` that continues until a reply is the last. Only a node that has sent a `Changes.start` accepts it."""


class Changes(msgspec.Struct, array_like=True, tag=22, frozen=True):
    """A reply to `Watch`."""

    id: SubscriptionId
    cursor: WatchCursor
    """The point from which to continue, on any node."""
    events: tuple[tuple[bytes, bytes | None, int], ...] = ()
    """The key, value and revision of each change. The value of a deleted key is None."""
    reason: str = ""
    """Error code: "compacted", "invalid", "limit", or "forbidden" according to this node's state, which may lag."""
    text: str = ""
    start: WatchCursor | None = None
    """The cursor of the previous reply, or else of the request. It reveals a reply that was lost or repeated."""
    is_last: bool = False
    """Whether the node has ended the watch with these events. Without a `start`, any events end it."""


_REQUEST_BATCH_PREFIX = b"\x92\x0d"
_ARRAY_HEADER_SIZES = {0xDC: 3, 0xDD: 5}


def extract_run(payload: bytes) -> Run:
    """Return the concatenated commands of an encoded `RequestBatch`.

    Raises:
        ValueError: The batch's header is not in the canonical msgpack encoding.
    """
    if payload[:2] != _REQUEST_BATCH_PREFIX:
        raise ValueError("a RequestBatch must begin with the bytes 92 0d")
    return payload[2 + _ARRAY_HEADER_SIZES.get(payload[2], 1) :]


def encode_request_batch(encoded_requests: Sequence[bytes]) -> bytes:
    """Encode a `RequestBatch` from already encoded commands."""
    return _REQUEST_BATCH_PREFIX + wrap_in_array(b"".join(encoded_requests), len(encoded_requests))


def encode_read_batch(max_staleness_ms: int, encoded_requests: Sequence[bytes]) -> bytes:
    """Encode a `ReadRequestBatch` from already encoded reads."""
    return (
        b"\x93\x0f"
        + msgspec.msgpack.encode(max_staleness_ms)
        + wrap_in_array(b"".join(encoded_requests), len(encoded_requests))
    )


def format_subscription_denial(topic: str) -> str:
    """Return the text of the `ProtocolError` by which clients recognize a forbidden subscription."""
    return f"permission denied: cannot subscribe to {topic!r}"


def make_rejection_reply(client: ClientId, seq: int, rejection: Rejection) -> RequestRejected:
    """Build the reply for a command that the state machine rejected."""
    text = REJECTION_MESSAGES[rejection.reason]
    if rejection.permissions:
        text += f": requires {' and '.join(map(repr, rejection.permissions))}"
    if rejection.detail:
        text = f"{rejection.detail}: {text}"
    return RequestRejected(client, seq, rejection.reason, text)


def make_reply(command: Command[Any], result: Any) -> Reply:
    """Build the reply for a result returned by `ReplicatedState.apply`."""
    client, seq = command.client, command.seq
    if type(result) is not Rejection:
        return OpReply(client, seq, result)
    if result.reason == UNCERTAIN:
        cause = result.detail or "an exception"
        text = f"the application raised {cause}, which need not happen on every node (the node's log has the traceback)"
        return OutcomeUnknown(client, seq, text, is_final=True)
    return make_rejection_reply(client, seq, result)
