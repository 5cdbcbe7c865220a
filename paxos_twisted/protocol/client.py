"""Messages exchanged by clients and nodes after the handshake.

Requests that go into the log are defined in `paxos_twisted.protocol.command`. The wire protocol reference describes the
encoding byte by byte.
"""

from collections.abc import Sequence
from typing import Annotated, Any, Final, Generic, TypeVar, cast

import msgspec
from msgspec import Meta

from paxos_twisted.common.limits import BUNDLE_MAX, FEED_TOPIC_CHARACTERS_MAX, LIMITS, NODE_ID_MAX, NODES_MAX
from paxos_twisted.common.types import ClientId, NodeId
from paxos_twisted.protocol.command import Command, Refusal, Run, Series, array_of

Op = TypeVar("Op")
Result = TypeVar("Result")
Told = TypeVar("Told")
Event = TypeVar("Event")

Key = Annotated[ClientId, Meta(ge=0)]


class Answer(msgspec.Struct, Generic[Result], array_like=True, tag=2, frozen=True, gc=False):
    """The result of a decided and applied command, including application errors such as insufficient funds."""

    client: Key
    seq: int
    result: Result
    """The application's result, of type `Application.result_type`."""


class Answers(msgspec.Struct, Generic[Told], array_like=True, tag=12, frozen=True, gc=False):
    """The results of an `OpBatch`, in operation order."""

    client: Key
    seq: int
    result: tuple[Told, ...]
    """One compact result per operation. See `PackedOps.expand_results`."""


class Refused(msgspec.Struct, array_like=True, tag=3, frozen=True, gc=False):
    """A reply stating that the request was not applied."""

    client: Key
    seq: int
    reason: str
    """Error code: "overloaded" or "disk-full" (retry later with the same `seq`), or one of `FINAL_REJECTIONS`."""
    text: str
    """Human-readable explanation."""


class Redirect(msgspec.Struct, array_like=True, tag=4, frozen=True, gc=False):
    """An instruction to retry the request at the leader, with the same `seq`.

    This node did not apply the request. A redirect with `seq` 0 is sent on connecting. After a membership change, a
    node may redirect to itself.
    """

    client: Key
    seq: int
    leader: NodeId
    address: str
    """The leader's `host:port`."""


class NoLeader(msgspec.Struct, array_like=True, tag=5, frozen=True, gc=False):
    """A reply sent during an election or without a quorum. The client should retry at any node after a delay."""

    client: Key
    seq: int
    retry_after_ms: int
    text: str


class Unknown(msgspec.Struct, array_like=True, tag=6, frozen=True, gc=False):
    """A reply sent when the leader was deposed after proposing the request.

    The request may or may not be applied. The client should retry it with the same `seq`.
    """

    client: Key
    seq: int
    text: str


class ProtocolError(msgspec.Struct, array_like=True, tag=7, frozen=True, gc=False):
    """A report that the last frame was invalid. The node closes the connection after sending it."""

    text: str


Reply = Answer[Any] | Answers[Any] | Refused | Redirect | NoLeader | Unknown

REFUSALS: Final = {
    "invalid": "the request acknowledges its own answer",
    "expired": "the session has expired; take a new client id",
    "stale": "the request was acknowledged before; its answer is forgotten",
    "window": f"the request is {LIMITS.session_window} or more ahead of the oldest unanswered one, "
    "or a series behind it",
    "reused": "the number of the request was used for another operation before",
    "quota": "there is no room for more: the state is full, or your part of it; delete something",
    "failed": "the application has failed at this operation; nothing was changed",
    "forbidden": "you may not do this",
}
"""Human-readable message for each `Rejection.reason`. The replicated state stores only the codes."""

FINAL_REFUSALS = frozenset(REFUSALS)
"""Values of `RequestRejected.reason` for which a retry cannot succeed."""


class Follow(msgspec.Struct, array_like=True, tag=8, frozen=True, gc=False):
    """A client's request for the past and future events of a topic, from position `start`.

    The node replies with at least one `Events` message, so this also works as a liveness probe. The subscription ends
    with the connection. Subscribing again only changes the position.
    """

    topic: Annotated[str, Meta(max_length=FEED_TOPIC_CHARACTERS_MAX)]
    start: int
    """Position of the first event. Negative values count from the end: -10 starts with the last ten."""


class Unfollow(msgspec.Struct, array_like=True, tag=9, frozen=True, gc=False):
    """A client's request to cancel a subscription. Events already in flight still arrive."""

    topic: Annotated[str, Meta(max_length=FEED_TOPIC_CHARACTERS_MAX)]


class Events(msgspec.Struct, Generic[Event], array_like=True, tag=10, frozen=True):
    """Consecutive events of a subscribed topic."""

    topic: str
    first: int
    """Position of the first event in this message."""
    kept: int
    """Position of the oldest retained event. If it is past the expected position, the subscriber missed events."""
    events: tuple[Event, ...]
    """The events, or an empty tuple if there are none from `first` onward."""


class Bundle(msgspec.Struct, Generic[Op], array_like=True, tag=13, frozen=True, gc=False, forbid_unknown_fields=True):
    """Commands from any number of sessions, sent in one frame to reduce framing and decoding overhead.

    Each command is decided and answered independently.
    """

    commands: Annotated[tuple[Command[Op], ...], Meta(min_length=1, max_length=BUNDLE_MAX)]


class Read(msgspec.Struct, Generic[Op], array_like=True, frozen=True, gc=False, forbid_unknown_fields=True):
    """A read-only operation, which is always safe to retry. `seq` only matches the reply to the request."""

    client: Key
    seq: int
    op: Op


ANY_AGE: Final = -1
AT_LEADER: Final = -2


class Reads(msgspec.Struct, Generic[Op], array_like=True, tag=15, frozen=True, gc=False, forbid_unknown_fields=True):
    """Reads that bypass the log. They can be sent to any node, and each is answered independently."""

    age_ms: Annotated[int, Meta(ge=AT_LEADER)]
    """Maximum staleness in milliseconds, or 0 for linearizable reads.

    `ANY_STALENESS` accepts the node's current state. `LEADER_ONLY` is linearizable and makes a follower redirect the
    client.
    """
    reads: Annotated[tuple[Read[Op], ...], Meta(min_length=1, max_length=BUNDLE_MAX)]


class AnswerBundle(msgspec.Struct, Generic[Result], array_like=True, tag=14, frozen=True, gc=False):
    """Several replies in one frame, for a client that has sent a `RequestBatch`.

    An empty batch is a busy keepalive: the node is still processing the client's requests, so no retry is needed.
    """

    answers: tuple[Answer[Result], ...]


class Members(msgspec.Struct, array_like=True, tag=16, frozen=True, gc=False):
    """The current membership, sent at each change and, once there has been a change, after the handshake."""

    addresses: Annotated[tuple[str, ...], Meta(max_length=NODES_MAX)]
    """The `host:port` of each member."""
    revoked: tuple[Annotated[int, Meta(ge=1, le=NODE_ID_MAX)], ...] = ()
    """Nodes with revoked certificates. A client stops trusting a node once two nodes have listed it."""


_BUNDLE = b"\x92\x0d"
_LIST_HEADS = {0xDC: 3, 0xDD: 5}


def body_of(payload: bytes) -> Run:
    """Return the concatenated commands of an encoded `RequestBatch`.

    Raises:
        ValueError: The batch's header is not in the canonical msgpack encoding.
    """
    if payload[:2] != _BUNDLE:
        raise ValueError("a Bundle must begin with the bytes 92 0d")
    return payload[2 + _LIST_HEADS.get(payload[2], 1) :]


def bundle_of(raws: Sequence[bytes]) -> bytes:
    """Encode a `RequestBatch` from already encoded commands."""
    return _BUNDLE + array_of(b"".join(raws), len(raws))


def reads_of(age_ms: int, raws: Sequence[bytes]) -> bytes:
    """Encode a `ReadRequestBatch` from already encoded reads."""
    return b"\x93\x0f" + msgspec.msgpack.encode(age_ms) + array_of(b"".join(raws), len(raws))


def refused(client: ClientId, seq: int, refusal: Refusal) -> Refused:
    """Build the reply for a command that the state machine rejected."""
    text = REFUSALS[refusal.reason]
    if refusal.rights:
        text += f": it needs the right {' and '.join(map(repr, refusal.rights))}"
    return Refused(client, seq, refusal.reason, text)


def reply_to(command: Command[Any] | Series[Any], result: Any) -> Reply:
    """Build the reply for a result returned by `ReplicatedState.apply`."""
    client, seq = command.client, command.seq
    if type(result) is Refusal:
        return refused(client, seq, result)
    if type(command) is Series:
        return Answers(client, seq, cast(Any, msgspec.Raw(result)))
    return Answer(client, seq, result)
