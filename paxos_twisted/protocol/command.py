"""What a client asks for, and how runs of such commands are kept as the bytes in which they came."""

from typing import Annotated, Any, ClassVar, Generic, Literal, TypeVar, final

import msgspec
from msgspec import Meta

from paxos_twisted.common.format_version import NEWEST
from paxos_twisted.common.types import NO_NODE, ClientId, NodeId, Slot

Op = TypeVar("Op")
Ops = TypeVar("Ops")

CLIENT_ID_MAX = 2**63 - 1
"""Of the operator's sessions. Those of other users lie above, see `paxos_twisted.statemachine.users`."""


class Command(msgspec.Struct, Generic[Op], array_like=True, tag=1, frozen=True, gc=False, forbid_unknown_fields=True):
    """One operation of one client session. It travels, is stored and is applied as these bytes."""

    client: Annotated[ClientId, Meta(ge=0)]
    birth: Annotated[int, Meta(ge=-1)]
    """A log position that some node had applied when the client chose its id. It tells a session that was never
    opened from one that has expired, see `paxos_twisted.statemachine.sessions`."""
    seq: Annotated[int, Meta(ge=1)]
    """Numbers the requests of this client, from 1. A repeated request keeps its number."""
    ack: Annotated[int, Meta(ge=1)]
    """Every request below this number has been answered: its outcome need not be kept."""
    op: Op
    """The application's operation."""


@final
class Series(msgspec.Struct, Generic[Ops], array_like=True, tag=11, frozen=True, gc=False, forbid_unknown_fields=True):
    """Several operations of one client session as one request: applied in order, nothing between them, answered in one
    reply, exactly once as a whole.

    Each operation takes a slot, but all of them stand in the first one; the others hold a no-op (see `as_run`). So one
    decision decides the whole series: no crash and no change of leader, however it cuts runs, can leave half of it.
    """

    client: Annotated[ClientId, Meta(ge=0)]
    birth: Annotated[int, Meta(ge=-1)]
    seq: Annotated[int, Meta(ge=1)]
    """The series has one number, whatever its length."""
    ack: Annotated[int, Meta(ge=1)]
    """Equal to `seq`: its session has no older request without an answer, so it keeps the results of one series."""
    ops: Ops
    """1 to SERIES_MAX operations, as the application packs them: see
    `paxos_twisted.statemachine.application.Packed`."""


def request_type(op_type: Any, series_type: Any) -> Any:
    """The type of what clients ask of an application, for a decoder. `series_type` is None when it takes no series."""
    return Command[op_type] if series_type is None else Command[op_type] | Series[series_type]


NOOP = b"\xc0"
"""The command that does nothing (msgpack nil). Only proposers make it; a client that sends it is refused."""


class Barrier(msgspec.Struct, array_like=True, tag=0, frozen=True, gc=False, forbid_unknown_fields=True):
    """The command that ends a generation of sessions, where no single order of all commands gives one to count by. Only
    replicas make it. It looks like a command that no client waits for."""

    client: ClassVar[int] = -1
    seq: ClassVar[int] = 0
    op: ClassVar[None] = None

    oldest: int = 0
    """Sessions that have been silent since before this generation expire."""


BARRIER_HEAD = msgspec.msgpack.encode(Barrier())[:2]
"""What its bytes begin with."""


class Seat(msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True):
    """One member of a cluster: who it is, and where."""

    node: NodeId
    address: str
    """host:port for clients and peers."""
    http: str
    """host:port for HTTP; empty: it answers none."""
    identity: str
    """Random name of its data directory. A node that has lost its disk has another one, and is not this member."""


class Seal(msgspec.Struct, array_like=True, tag=2, frozen=True, gc=False, forbid_unknown_fields=True):
    """The last command of an epoch: the state after it goes to other members. Whatever is decided behind it in the same
    epoch is void, at every replica. Only replicas propose it. [docs/engines.md, "How members change"]"""

    epoch: int
    """The epoch that it ends. At any other place it means nothing."""
    members: tuple[Seat, ...]
    """Those of the next epoch. Their order must be kept: primary-backup takes its first view from it."""
    position: Slot
    """Where replicas count their commands, and not alike: the next epoch counts from here on."""
    format: int = NEWEST
    """That of the next epoch, see `paxos_twisted.common.format_version`."""
    leader: NodeId = NO_NODE
    """Who leads first there, without an election."""

    client: ClassVar[int] = -1
    seq: ClassVar[int] = 0
    op: ClassVar[None] = None


class UserChange(msgspec.Struct, array_like=True, tag=3, frozen=True, gc=False, forbid_unknown_fields=True):
    """Changes who may do what, see `paxos_twisted.statemachine.users`. Only replicas propose it, from format 4 on."""

    word: str
    """A random one, by which whoever has ordered it hears that it is done."""
    time_ms: int
    """When it was ordered, since 1970."""
    kind: Literal["set", "remove", "log-out", "password", "token", "limit", "weigh"]
    name: str
    rights: tuple[str, ...] = ()
    """With "set": all that the user has from now on."""
    key: str = ""
    """With "password" and "token": the SHA-256 of what lets the user in, …"""
    ends_ms: int = 0
    """… and with "token" until when, since 1970."""
    bytes_max: int = 0
    """With "limit": what the user may have in the application's state; 0: half of it."""
    issued_ms: tuple[int, ...] = ()
    """With "log-out" and "remove": the dates of the user's certificates, as far as they are known. Those before
    `time_ms` end anyway, but a clock may have been ahead."""

    client: ClassVar[int] = -1
    seq: ClassVar[int] = 0
    op: ClassVar[None] = None


WEIGH = msgspec.msgpack.encode(UserChange("", 0, "weigh", ""))
"""Changes nothing by itself, but all replicas look there at what users have: see
`paxos_twisted.statemachine.quotas`."""

Own = Barrier | Seal | UserChange
"""What replicas propose by themselves. Each of them interferes with everything."""


Run = bytes
"""Encoded commands of consecutive slots, one behind the other."""

_split = msgspec.msgpack.Decoder(list[msgspec.Raw])


def as_run(raw: bytes, series: "Series[Any]") -> Run:
    """The run of a series whose bytes are `raw`: one slot for each operation."""
    return raw + NOOP * (len(series.ops) - 1)


def array_of(body: Run, count: int) -> bytes:
    """Return the run as one msgpack array, so that one call decodes it."""
    return b"\xdd" + count.to_bytes(4, "big") + body


def split_run(body: Run, count: int) -> list[bytes]:
    """Return the commands of a run one by one.

    Raises:
        msgspec.DecodeError: `body` does not hold exactly `count` commands.
    """
    return [bytes(raw) for raw in _split.decode(array_of(body, count))]


def is_run(body: Run, count: int) -> bool:
    """Whether `body` holds exactly `count` commands (or at least things that msgpack can tell apart)."""
    if count > len(body):
        return False
    commands = body.rstrip(NOOP)
    noops = len(body) - len(commands)
    if 1 < noops < count and is_run(commands, count - noops):
        return True  # a series: the no-ops behind it need no decoder
    try:
        _split.decode(array_of(body, count))
    except (msgspec.DecodeError, RecursionError):
        return False
    return True


def cut_run(body: Run, count: int, at: int) -> tuple[Run, Run]:
    """Cut a run before its command number `at` (0 < at < count) and return both parts."""
    assert 0 < at < count
    parts = split_run(body, count)
    head = b"".join(parts[:at])
    return head, body[len(head) :]


def slice_run(body: Run, count: int, start: int, length: int) -> Run:
    """Return the `length` commands from command number `start` of a run of `count` on."""
    assert 0 <= start < start + length <= count
    if length == count:
        return body
    return b"".join(split_run(body, count)[start : start + length])


class Refusal(msgspec.Struct, frozen=True, gc=False):
    """This command was not applied, or changed nothing. The same on every replica."""

    reason: str
    """One word: invalid, expired, stale, window, reused, failed, quota, forbidden. `paxos_twisted.protocol.client` has
    sentences."""
    rights: tuple[str, ...] = ()
    """What the operation needs, if it is forbidden."""
