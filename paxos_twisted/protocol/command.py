"""Log commands, and helpers that handle runs of commands without re-encoding them."""

from contextlib import suppress
from typing import Annotated, Any, ClassVar, Final, Literal

import msgspec
from msgspec import Meta

from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.limits import IDEMPOTENCY_KEY_CHARACTERS_MAX
from paxos_twisted.common.types import NO_CLIENT, NO_NODE, ClientId, NodeId, Slot

_encode = msgspec.msgpack.Encoder().encode
_raw_decoder = msgspec.msgpack.Decoder(list[msgspec.Raw])

CLIENT_ID_MAX = 2**63 - 1
"""Highest session ID of the operator. Other users have higher IDs; see `paxos_twisted.statemachine.users`."""


class Command[Op](msgspec.Struct, array_like=True, tag=1, frozen=True, gc=False, forbid_unknown_fields=True):
    """One operation of a client session. The same encoding is used on the wire and in the log."""

    client: Annotated[ClientId, Meta(ge=0)]
    session_start: Annotated[int, Meta(ge=-1)]
    """A log position that some node had applied when the client chose its ID.

    It distinguishes a new session from an expired one. See `paxos_twisted.statemachine.clients.sessions`.
    """
    seq: Annotated[int, Meta(ge=1)]
    """Per-session sequence number, starting at 1. A retry uses the same number."""
    ack: Annotated[int, Meta(ge=1)]
    """Lowest sequence number still awaiting a reply. Cached results below it can be discarded."""
    op: Op
    """The application's operation."""


IdempotencyKey = Annotated[str, Meta(min_length=1, max_length=IDEMPOTENCY_KEY_CHARACTERS_MAX)]


class KeyedCommand[Op](Command[Op], tag=25, frozen=True):
    """A command that takes effect once per user and key. See `paxos_twisted.statemachine.clients.idempotency`."""

    idempotency_key: IdempotencyKey


def make_request_type(op_type: Any) -> Any:
    """Return the type for decoding an application's requests."""
    return Command[op_type] | KeyedCommand[op_type]


class TimedCommand[Op](Command[Op], tag=26, frozen=True):
    """A command with its proposer's time, for an application that uses time. Clients cannot send it."""

    time_ms: int
    """The Unix time in milliseconds. A retry gets another one, but only the first to be decided takes effect."""


class TimedKeyedCommand[Op](KeyedCommand[Op], tag=27, frozen=True):
    """A `KeyedCommand` with its proposer's time, as in `TimedCommand`."""

    time_ms: int


def make_entry_type(op_type: Any) -> Any:
    """Return the type for decoding an application's commands from the log."""
    return make_request_type(op_type) | TimedCommand[op_type] | TimedKeyedCommand[op_type]


def add_time(raw: bytes, command: Command[Any], time_ms: int) -> tuple[bytes, Command[Any]]:
    """Add a timestamp to a request, in its encoded and its decoded form.

    The operation keeps its bytes, so that the proposer applies exactly what the other replicas decode.
    """
    timed_type: Any = TimedKeyedCommand if isinstance(command, KeyedCommand) else TimedCommand
    encoded = _encode((timed_type.__struct_config__.tag, *_raw_decoder.decode(raw)[1:], time_ms))
    return encoded, timed_type(*msgspec.structs.astuple(command), time_ms)


NOOP = b"\xc0"
"""The no-op command (msgpack nil). Only proposers create it; it is rejected from clients."""


class Barrier(msgspec.Struct, array_like=True, tag=0, frozen=True, gc=False, forbid_unknown_fields=True):
    """An internal command that ends a session generation.

    Engines without a total order cannot measure session age in slots, so they count barriers instead.
    """

    client: ClassVar[int] = NO_CLIENT
    seq: ClassVar[int] = 0
    op: ClassVar[None] = None

    oldest_generation: int = 0
    """Oldest generation to keep. Sessions that have been idle since before it expire."""


BARRIER_PREFIX = msgspec.msgpack.encode(Barrier())[:2]
"""Common prefix of all encoded barriers."""


class MemberInfo(msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True):
    """The identity and addresses of a cluster member."""

    node: NodeId
    address: str
    """The `host:port` for clients and peers."""
    http: str
    """The `host:port` for HTTP, or "" if HTTP is disabled."""
    storage_id: str
    """Random ID of the data directory. A node that loses its disk gets a new one and is no longer this member."""
    etcd: str = ""
    """The `host:port` for etcd clients, or "" if the member does not serve them."""


class ApplicationVersion(msgspec.Struct, frozen=True, order=True, omit_defaults=True, gc=False):
    """The identity of the code that applies an epoch's commands.

    See `paxos_twisted.statemachine.applications.versions`.
    """

    number: int
    fingerprint: Annotated[str, Meta(pattern=r"^[0-9a-f]{0,16}\Z")]
    """A hash of the code, or "" for a built-in application, whose behavior the format version covers."""
    schema: Annotated[str, Meta(pattern=r"^[0-9a-f]{0,16}\Z")] = ""
    """A hash of the types of its messages and rows, or "" if the cluster has not recorded one."""

    def __str__(self) -> str:
        return f"version {self.number}" + (f" (fingerprint {self.fingerprint})" if self.fingerprint else "")


class Reconfiguration(msgspec.Struct, array_like=True, tag=2, frozen=True, gc=False, forbid_unknown_fields=True):
    """An internal command that ends an epoch and transfers the state to the next membership.

    Every replica ignores commands that are decided after it in the same epoch.
    """

    epoch: int
    """The epoch to end. The command has no effect in any other epoch."""
    members: tuple[MemberInfo, ...]
    """Members of the next epoch. The order matters, because primary-backup derives its first view from it."""
    position: Slot
    """Starting position of the next epoch, for engines whose replicas number commands differently."""
    format: int = LATEST_FORMAT
    """Cluster format version of the next epoch."""
    leader: NodeId = NO_NODE
    """Node that leads the next epoch without an election, or `NO_NODE`."""
    application_version: ApplicationVersion | None = None
    """Application version of the next epoch, or None to keep the current one."""

    client: ClassVar[int] = NO_CLIENT
    seq: ClassVar[int] = 0
    op: ClassVar[None] = None


class UserChange(msgspec.Struct, array_like=True, tag=3, frozen=True, gc=False, forbid_unknown_fields=True):
    """An internal command that modifies the user table. See `paxos_twisted.statemachine.users`."""

    nonce: str
    """Random value that matches the outcome to the waiting admin request."""
    time_ms: int
    """Time of the request in Unix milliseconds."""
    kind: Literal["set", "delete", "revoke", "password", "token", "quota", "usage"]
    name: str
    permissions: tuple[str, ...] = ()
    """For "set": the user's complete new permissions."""
    token_hash: str = ""
    """For "password" and "token": the SHA-256 hash of the credential."""
    expires_ms: int = 0
    """For "token": the expiry time in Unix milliseconds."""
    quota_bytes: int = 0
    """For "quota": the user's quota, or 0 for half of the state quota."""
    issued_ms: tuple[int, ...] = ()
    """For "revoke" and "delete": the known issue times of the user's certificates.

    All certificates issued before `time_ms` are revoked. This list also covers those postdated by a fast clock.
    """

    client: ClassVar[int] = NO_CLIENT
    seq: ClassVar[int] = 0
    op: ClassVar[None] = None


RECOMPUTE_USAGE = msgspec.msgpack.encode(UserChange("", 0, "usage", ""))
"""Encoded command that makes all replicas recompute quota usage at the same point."""


class SettingsChange(msgspec.Struct, array_like=True, tag=4, frozen=True, gc=False, forbid_unknown_fields=True):
    """An internal command that changes the replicated settings. A value of 0 leaves its setting unchanged."""

    nonce: str
    """Random value that matches the command to the waiting admin request."""
    state_quota_bytes: int = 0
    session_ttl_slots: int = 0

    client: ClassVar[int] = NO_CLIENT
    seq: ClassVar[int] = 0
    op: ClassVar[None] = None


class HashCheckpoint(msgspec.Struct, array_like=True, tag=9, frozen=True, gc=False, forbid_unknown_fields=True):
    """An internal command at which all replicas hash their state, in order to compare it. It changes nothing."""

    nonce: Annotated[str, Meta(min_length=1, max_length=64)]
    """Random value that identifies the checkpoint."""

    client: ClassVar[int] = NO_CLIENT
    seq: ClassVar[int] = 0
    op: ClassVar[None] = None


HASH_CHECKPOINT_PREFIX = msgspec.msgpack.encode(HashCheckpoint(""))[:2]
"""Common prefix of all encoded hash checkpoints."""

InternalCommand = Barrier | HashCheckpoint | Reconfiguration | UserChange | SettingsChange
"""Commands that replicas propose themselves. Each interferes with every other command."""


Run = bytes
"""Concatenated encoded commands of consecutive slots."""


def wrap_in_array(body: Run, count: int) -> bytes:
    """Wrap a run in a msgpack array, so that it can be decoded in one call."""
    return b"\xdd" + count.to_bytes(4, "big") + body


def split_run(body: Run, count: int) -> list[bytes]:
    """Split a run into its encoded commands.

    Raises:
        msgspec.DecodeError: `body` does not contain exactly `count` commands.
    """
    return [bytes(raw) for raw in _raw_decoder.decode(wrap_in_array(body, count))]


def is_valid_run(body: Run, count: int) -> bool:
    """Return whether `body` contains exactly `count` msgpack values."""
    if count > len(body):
        return False
    try:
        _raw_decoder.decode(wrap_in_array(body, count))
    except msgspec.DecodeError, RecursionError:
        return False
    return True


_MAP_HEADER_BYTES = {**dict.fromkeys(range(0x80, 0x90), 1), 0xDE: 3, 0xDF: 5}


def check_nesting(payload: bytes, depth_max: int) -> None:
    """Check the depth of a msgpack value. Whether a deeper one overflows the stack differs between replicas.

    Raises:
        ValueError: The value has more than `depth_max` levels of arrays and maps.
        msgspec.DecodeError: It is malformed.
    """
    level: list[Any] = [payload]
    with suppress(RecursionError):
        for _ in range(depth_max + 1):
            level = [item for value in level for item in split_container(memoryview(value))[1]]
            if not level:
                return
    raise ValueError(f"values must not be nested more than {depth_max} levels deep")


def split_container(value: memoryview) -> tuple[bool, list[msgspec.Raw]]:
    """Return whether a msgpack value is a map, and its items or its alternating keys and values. A scalar has none.

    Decoding a map would hide duplicate keys, and fail for unhashable ones.
    """
    marker = value[0]
    if 0x90 <= marker <= 0x9F or marker in (0xDC, 0xDD):
        return False, _raw_decoder.decode(value)
    if (size := _MAP_HEADER_BYTES.get(marker)) is None:
        return False, []
    count = marker & 0x0F if size == 1 else int.from_bytes(value[1:size], "big")
    return True, _raw_decoder.decode(wrap_in_array(bytes(value[size:]), min(2 * count, len(value))))


def cut_run(body: Run, count: int, index: int) -> tuple[Run, Run]:
    """Split a run in two before the command at `index`, where `0 < index < count`."""
    assert 0 < index < count
    parts = split_run(body, count)
    head = b"".join(parts[:index])
    return head, body[len(head) :]


def slice_run(body: Run, count: int, start: int, length: int) -> Run:
    """Return `length` commands of a run, beginning at index `start`."""
    assert 0 <= start < start + length <= count
    if length == count:
        return body
    return b"".join(split_run(body, count)[start : start + length])


UNCERTAIN: Final = "uncertain"
"""The reason of a `Rejection` for a command that has failed here, but which another replica may have applied."""


class Rejection(msgspec.Struct, frozen=True, gc=False):
    """The deterministic outcome of a command that the state machine did not apply or rolled back."""

    reason: str
    """Error code: a key of `paxos_twisted.protocol.client.REJECTION_MESSAGES`, or `UNCERTAIN`."""
    permissions: tuple[str, ...] = ()
    """The permissions that the user lacks, if the reason is "forbidden"."""
    detail: str = ""
    """An addition to the reason's message. It is not stored, so the reply to a retry may lack it."""
