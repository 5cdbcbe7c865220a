"""What clients and nodes say to each other, after the handshake. `docs/wire.md` describes it byte by byte.

A request is a `paxos_twisted.protocol.command.Command` of the cluster's application. Everything else is here.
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
    """The command was decided and applied; this is its result (also when the result says "not enough funds")."""

    client: Key
    seq: int
    result: Result
    """The application's result, e.g. `paxos_twisted.apps.bank.state_machine.BankResult`."""


class Answers(msgspec.Struct, Generic[Told], array_like=True, tag=12, frozen=True, gc=False):
    """The same for a series: what there is to say of each of its operations, in their order."""

    client: Key
    seq: int
    result: tuple[Told, ...]
    """See `paxos_twisted.statemachine.application.Packed.results`."""


class Refused(msgspec.Struct, array_like=True, tag=3, frozen=True, gc=False):
    """This request was not applied. `reason` says whether repeating it makes sense."""

    client: Key
    seq: int
    reason: str
    """One word: overloaded, disk-full (repeat later, same seq); one of FINAL_REFUSALS."""
    text: str
    """The same for people."""


class Redirect(msgspec.Struct, array_like=True, tag=4, frozen=True, gc=False):
    """Another node leads. Not applied by us; repeat it there with the same seq. seq 0: said on connecting. After a
    change of members it may be the same node."""

    client: Key
    seq: int
    leader: NodeId
    address: str
    """host:port of that node."""


class NoLeader(msgspec.Struct, array_like=True, tag=5, frozen=True, gc=False):
    """No leader is known now (an election runs, or no majority is up). Try again, here or elsewhere, after a while."""

    client: Key
    seq: int
    retry_after_ms: int
    text: str


class Unknown(msgspec.Struct, array_like=True, tag=6, frozen=True, gc=False):
    """The leader was deposed after proposing this request: it may or may not be applied. Repeat it, same seq."""

    client: Key
    seq: int
    text: str


class ProtocolError(msgspec.Struct, array_like=True, tag=7, frozen=True, gc=False):
    """What was wrong with the last frame. The connection is closed behind it."""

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
"""What `paxos_twisted.protocol.command.Refusal` means. The replicated state holds no sentences."""

FINAL_REFUSALS = frozenset(REFUSALS)
"""Reasons of `Refused` for which repeating the request cannot help."""


class Follow(msgspec.Struct, array_like=True, tag=8, frozen=True, gc=False):
    """Tell me the events of a topic from position `start` on, now and as they come; sent by clients.

    It is answered by at least one `Events`, so it also asks whether the node is still there. The topic is followed
    until the connection ends; following it again only moves the position.
    """

    topic: Annotated[str, Meta(max_length=FEED_TOPIC_CHARACTERS_MAX)]
    start: int
    """Negative: counted from the end; -10 are the last ten and what comes behind them."""


class Unfollow(msgspec.Struct, array_like=True, tag=9, frozen=True, gc=False):
    """No more of this topic; sent by clients. Events that are on their way still arrive."""

    topic: Annotated[str, Meta(max_length=FEED_TOPIC_CHARACTERS_MAX)]


class Events(msgspec.Struct, Generic[Event], array_like=True, tag=10, frozen=True):
    """The next events of a topic that is followed over this connection."""

    topic: str
    first: int
    """Position of the first one."""
    kept: int
    """Position of the oldest event that the node still has. Beyond what was to come: what is between is forgotten."""
    events: tuple[Event, ...]
    """Empty when there are none yet behind `first`."""


class Bundle(msgspec.Struct, Generic[Op], array_like=True, tag=13, frozen=True, gc=False, forbid_unknown_fields=True):
    """Several commands in one frame, of any sessions; sent by clients. Each is decided and answered for itself: a frame
    and a decoder's call for each would only cost both sides time."""

    commands: Annotated[tuple[Command[Op], ...], Meta(min_length=1, max_length=BUNDLE_MAX)]


class Read(msgspec.Struct, Generic[Op], array_like=True, frozen=True, gc=False, forbid_unknown_fields=True):
    """A question that changes nothing, so it may come again at will. `seq` only tells a client's answers apart."""

    client: Key
    seq: int
    op: Op


ANY_AGE: Final = -1
AT_LEADER: Final = -2


class Reads(msgspec.Struct, Generic[Op], array_like=True, tag=15, frozen=True, gc=False, forbid_unknown_fields=True):
    """Reads that take no slot of the log; sent by clients to any node. Each is answered for itself."""

    age_ms: Annotated[int, Meta(ge=AT_LEADER)]
    """0: the answer has everything that was answered to anybody before. Otherwise it may lack what is younger than
    this; ANY_AGE: whatever the node has. AT_LEADER: as 0, but a node that does not lead sends the client on."""
    reads: Annotated[tuple[Read[Op], ...], Meta(min_length=1, max_length=BUNDLE_MAX)]


class AnswerBundle(msgspec.Struct, Generic[Result], array_like=True, tag=14, frozen=True, gc=False):
    """Several answers in one frame, for who has sent a `Bundle`. Without any, for whoever waits for long: what was
    asked here is being worked on, there is no need to ask again."""

    answers: tuple[Answer[Result], ...]


class Members(msgspec.Struct, array_like=True, tag=16, frozen=True, gc=False):
    """Where the cluster is, once its members have changed: said behind the welcome, and at each change."""

    addresses: Annotated[tuple[str, ...], Meta(max_length=NODES_MAX)]
    """host:port of each member."""
    revoked: tuple[Annotated[int, Meta(ge=1, le=NODE_ID_MAX)], ...] = ()
    """The nodes whose certificates were taken back: believe them no more, once two nodes have said so."""


_BUNDLE = b"\x92\x0d"
_LIST_HEADS = {0xDC: 3, 0xDD: 5}


def body_of(payload: bytes) -> Run:
    """The commands of an encoded `Bundle`, one behind the other.

    Raises:
        ValueError: it begins with other bytes than `docs/wire.md` says, though they mean the same.
    """
    if payload[:2] != _BUNDLE:
        raise ValueError("a Bundle must begin with the bytes 92 0d")
    return payload[2 + _LIST_HEADS.get(payload[2], 1) :]


def bundle_of(raws: Sequence[bytes]) -> bytes:
    """A `Bundle` of encoded commands."""
    return _BUNDLE + array_of(b"".join(raws), len(raws))


def reads_of(age_ms: int, raws: Sequence[bytes]) -> bytes:
    """`Reads` of encoded ones."""
    return b"\x93\x0f" + msgspec.msgpack.encode(age_ms) + array_of(b"".join(raws), len(raws))


def refused(client: ClientId, seq: int, refusal: Refusal) -> Refused:
    """The reply that tells a refusal by the replicated state."""
    text = REFUSALS[refusal.reason]
    if refusal.rights:
        text += f": it needs the right {' and '.join(map(repr, refusal.rights))}"
    return Refused(client, seq, refusal.reason, text)


def reply_to(command: Command[Any] | Series[Any], result: Any) -> Reply:
    """The reply that tells the result of a command that was applied, see `ReplicatedState.apply`."""
    client, seq = command.client, command.seq
    if type(result) is Refusal:
        return refused(client, seq, result)
    if type(command) is Series:
        return Answers(client, seq, cast(Any, msgspec.Raw(result)))
    return Answer(client, seq, result)
