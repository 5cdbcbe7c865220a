"""A minimal client for the Paxos-Twisted wire protocol (MessagePack frames). See `docs/wire.md`.

Request headers use full-width integers, so they have a fixed length. Requests that are sent together share a frame, as
they do in the client library.
"""

import secrets
import struct
from collections.abc import Iterable
from pathlib import Path

import msgspec

from benchmarks.compiled import Bytes, Numbers, compiled, number_at, put_bytes, put_number, put_row
from benchmarks.load import LoadError, Moved, Session
from benchmarks.load_loop import REFUSED, Wire
from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, BankOp, BankSeries
from paxos_twisted.apps.kv.state_machine import Get, Put
from paxos_twisted.common.address import parse_address
from paxos_twisted.common.types import ClientId
from paxos_twisted.protocol.client import ProtocolError, Redirect, Reply
from paxos_twisted.protocol.frames import frame
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientHello, ClientWelcome, Rejected

COMMAND, ANSWER, SERIES, ANSWERS, BUNDLE, ANSWER_BUNDLE, READS = 1, 2, 11, 12, 13, 14, 15
"""Message tags."""
UINT8, UINT32, UINT64, INT64, STR8, BIN8, BIN16, ARRAY16 = 0xCC, 0xCE, 0xCF, 0xD3, 0xD9, 0xC4, 0xC5, 0xDC
"""MessagePack format markers."""

HEAD_BYTES = 20
"""Length of the command prefix in a session's header. The byte after it is the staleness bound for reads."""

_encode = msgspec.msgpack.Encoder().encode
_greeting = msgspec.msgpack.Decoder(ClientWelcome | Rejected)
_reply = msgspec.msgpack.Decoder(Reply | ProtocolError)


def deposits(accounts: Iterable[int]) -> list[bytes]:
    """Encode a deposit of 1 for each account."""
    return [_encode(BankOp(DEPOSIT, account, 1)) for account in accounts]


def puts(keys: Iterable[str], value: bytes) -> list[bytes]:
    """Encode a put for each key."""
    return [_encode(Put(key, value)) for key in keys]


def gets(keys: Iterable[str]) -> list[bytes]:
    """Encode a get for each key."""
    return [_encode(Get(key)) for key in keys]


def balances(accounts: Iterable[int]) -> list[bytes]:
    """Encode a balance query for each account."""
    return [_encode(BankOp(BALANCE, account)) for account in accounts]


def series(accounts: Iterable[int]) -> bytes:
    """Encode one batch that deposits 1 into each account."""
    return _encode(BankSeries.of([BankOp(DEPOSIT, account, 1) for account in accounts]))


@compiled
def write_requests(
    out: Bytes, at: int, head: Bytes, bodies: Bytes, first: int, count: int, turn: int, outstanding: int
) -> int:
    """Write one frame for the writes and one for the reads.

    A write is encoded as `[tag, client, session start slot, seq, ack, op]` and a read as `[client, seq, op]`.
    """
    reads = 0
    for number in range(first, first + count):
        reads += is_read(bodies[(number + turn) % len(bodies)])
    for are_reads, several in ((False, count - reads), (True, reads)):
        if not several:
            continue
        begin, at = at, at + 4
        if are_reads:
            out[at], out[at + 1], out[at + 2] = 0x93, READS, head[HEAD_BYTES]
            at += 3
        elif several > 1:
            out[at], out[at + 1] = 0x92, BUNDLE
            at += 2
        if are_reads or several > 1:
            out[at], out[at + 1], out[at + 2] = ARRAY16, several >> 8, several & 255
            at += 3
        for number in range(first, first + count):
            body = bodies[(number + turn) % len(bodies)]
            if is_read(body) != are_reads:
                continue
            if are_reads:
                out[at] = 0x93
                at = put_bytes(out, at + 1, head[2:11])
            else:
                at = put_bytes(out, at, head[:HEAD_BYTES])
            out[at] = UINT32
            put_number(out, at + 1, number + 1)
            at += 5
            if not are_reads:
                out[at] = UINT32
                # Replies arrive almost in order, so acknowledge everything before the window of in-flight requests.
                put_number(out, at + 1, max(1, number + 2 - outstanding))
                at += 5
            at = put_row(out, at, body)
        put_number(out, begin, at - begin - 4)
    return at


@compiled
def is_read(body: Bytes) -> bool:
    """Return whether a `pack_ragged` row is a read. Both balance queries and gets start with a 0 element."""
    return bool(body[5] == 0)


@compiled
def take_replies(data: Bytes, end: int, numbers: Numbers, _: Bytes, owing: int) -> tuple[int, int, int]:
    """Parse frames that contain one `[tag, client, seq, result]` reply or a batch of them."""
    at = answers = 0
    while end - at >= 4 and at + 4 + number_at(data, at) <= end:
        place, count = at + 4, 1
        if data[place + 1] == ANSWER_BUNDLE:
            if data[place + 2] == ARRAY16:
                count = int(data[place + 3]) << 8 | int(data[place + 4])
                place += 5
            else:
                count = int(data[place + 2]) & 15
                place += 3
        for _answer in range(count):
            if data[place + 1] != ANSWER and data[place + 1] != ANSWERS:
                return REFUSED, at, owing
            seq_at = behind(data, place + 2)
            numbers[answers] = uint_at(data, seq_at) - 1
            answers += 1
            place = behind(data, behind(data, seq_at))
        at += 4 + number_at(data, at)
    return answers, at, owing


@compiled
def uint_at(data: Bytes, at: int) -> int:
    """Decode a MessagePack unsigned integer."""
    head = int(data[at])
    if head < UINT8:
        return head
    value = 0
    for i in range(at + 1, at + 1 + (1 << (head - UINT8))):
        value = value << 8 | int(data[i])
    return value


@compiled
def behind(data: Bytes, at: int) -> int:
    """Return the end offset of the MessagePack value at `offset`. Only types used in results are supported."""
    values = 1
    while values:
        values -= 1
        head = int(data[at])
        at += 1
        if 0x90 <= head < 0xA0:  # fixarray
            values += head & 15
        elif 0xA0 <= head < 0xC0:  # fixstr
            at += head & 31
        elif UINT8 <= head <= UINT64:
            at += 1 << (head - UINT8)
        elif INT64 - 3 <= head <= INT64:
            at += 1 << (head - INT64 + 3)
        elif head in (STR8, BIN8):
            at += 1 + int(data[at])
        elif head == BIN16:
            at += 2 + (int(data[at]) << 8 | int(data[at + 1]))
        elif head == ARRAY16:
            values += int(data[at]) << 8 | int(data[at + 1])
            at += 2
    return at


class PaxosSession(Session):
    """One client session on one connection."""

    wire = Wire(write_requests, take_replies)
    tag = COMMAND
    age = 0
    """The staleness bound for reads, as a one-byte MessagePack integer."""

    def __init__(
        self,
        address: tuple[str, int],
        timeout_s: float,
        cluster: str,
        application: str,
        bodies: Bytes,
        turn: int,
        certificate: Path | None = None,
    ) -> None:
        """Connect and send the handshake. `bodies` must come from this module's `encode_*` functions."""
        super().__init__(address, timeout_s, bodies, turn, certificate)
        self._client = ClientId(secrets.randbits(62))  # Client IDs must never be reused.
        self.socket.sendall(frame(_encode(ClientHello(PROTOCOL_VERSION, cluster, application, self._client))))

    def greet(self) -> None:
        data = b""
        while len(data) < 4 or len(data) < 4 + struct.unpack_from(">I", data)[0]:
            data += self.receive()
        (length,) = struct.unpack_from(">I", data)
        greeting = _greeting.decode(data[4 : 4 + length])
        if isinstance(greeting, Rejected):
            raise LoadError(f"the node rejects the handshake: {greeting.text}")
        self.head = struct.pack(">BBBQBqB", 0x96, self.tag, UINT64, self._client, INT64, greeting.applied, self.age)
        self.rest = data[4 + length :]  # A follower sends a redirect right after the handshake.

    def refusal(self, data: bytes) -> LoadError:
        (length,) = struct.unpack_from(">I", data)
        reply = _reply.decode(data[4 : 4 + length])
        if isinstance(reply, Redirect):
            return Moved(parse_address(reply.address))
        return LoadError(f"expected an answer, got {str(reply)[:200]}")


class OldSession(PaxosSession):
    """A session that accepts arbitrarily stale reads."""

    age = 0xFF


class SeriesSession(PaxosSession):
    """A session whose requests are operation batches. Use it with one request in flight."""

    tag = SERIES
    answers_bytes_max = 2**19
