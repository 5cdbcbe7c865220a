"""Paxos-Twisted's own client protocol, as `docs/wire.md` describes it: frames of msgpack.

A request is a Command (or a Series) whose numbers all have their full width, so that all requests have one length.
Several at once share a frame (Bundle), as our client library sends them.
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
"""Tags of messages."""
UINT8, UINT32, UINT64, INT64, STR8, BIN8, BIN16, ARRAY16 = 0xCC, 0xCE, 0xCF, 0xD3, 0xD9, 0xC4, 0xC5, 0xDC
"""First bytes of msgpack values whose size does not stand in that byte."""

HEAD_BYTES = 20
"""Of a session's head, those that commands begin with. The last one is for its reads."""

_encode = msgspec.msgpack.Encoder().encode
_greeting = msgspec.msgpack.Decoder(ClientWelcome | Rejected)
_reply = msgspec.msgpack.Decoder(Reply | ProtocolError)


def deposits(accounts: Iterable[int]) -> list[bytes]:
    """Operations of the bank: 1 into each account."""
    return [_encode(BankOp(DEPOSIT, account, 1)) for account in accounts]


def puts(keys: Iterable[str], value: bytes) -> list[bytes]:
    """Operations of the key-value store."""
    return [_encode(Put(key, value)) for key in keys]


def gets(keys: Iterable[str]) -> list[bytes]:
    """The reads of the same keys."""
    return [_encode(Get(key)) for key in keys]


def balances(accounts: Iterable[int]) -> list[bytes]:
    """The reads of the bank."""
    return [_encode(BankOp(BALANCE, account)) for account in accounts]


def series(accounts: Iterable[int]) -> bytes:
    """The same as the end of one request."""
    return _encode(BankSeries.of([BankOp(DEPOSIT, account, 1) for account in accounts]))


@compiled
def write_requests(
    out: Bytes, at: int, head: Bytes, bodies: Bytes, first: int, count: int, turn: int, outstanding: int
) -> int:
    """Writes as commands, [tag, client, birth, seq, ack, operation], and reads as [client, seq, operation]. Several of
    a kind share a frame."""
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
                # Answers come in the order of requests, nearly: all below the oldest one outstanding are answered.
                put_number(out, at + 1, max(1, number + 2 - outstanding))
                at += 5
            at = put_row(out, at, body)
        put_number(out, begin, at - begin - 4)
    return at


@compiled
def is_read(body: Bytes) -> bool:
    """Of the operations above, in a row of `ragged`: a balance has kind 0, a get tag 0."""
    return bool(body[5] == 0)


@compiled
def take_replies(data: Bytes, end: int, numbers: Numbers, _: Bytes, owing: int) -> tuple[int, int, int]:
    """Frames with [tag, client, seq, result], or with a bundle of such."""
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
    """A msgpack number that is not negative."""
    head = int(data[at])
    if head < UINT8:
        return head
    value = 0
    for i in range(at + 1, at + 1 + (1 << (head - UINT8))):
        value = value << 8 | int(data[i])
    return value


@compiled
def behind(data: Bytes, at: int) -> int:
    """Where the msgpack value ends that begins at `at`: of those that results are made of."""
    values = 1
    while values:
        values -= 1
        head = int(data[at])
        at += 1
        if 0x90 <= head < 0xA0:  # a short array
            values += head & 15
        elif 0xA0 <= head < 0xC0:  # a short string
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
    """How old answers to reads may be, as a byte of msgpack."""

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
        """Dial.

        Args:
            bodies: `deposits`, `puts`, or `series` of such.
            turn: with which of them to begin.
        """
        super().__init__(address, timeout_s, bodies, turn, certificate)
        self._client = ClientId(secrets.randbits(62))  # unique for ever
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
        self.rest = data[4 + length :]  # a redirect, when it does not lead

    def refusal(self, data: bytes) -> LoadError:
        (length,) = struct.unpack_from(">I", data)
        reply = _reply.decode(data[4 : 4 + length])
        if isinstance(reply, Redirect):
            return Moved(parse_address(reply.address))
        return LoadError(f"expected an answer, got {str(reply)[:200]}")


class OldSession(PaxosSession):
    """The same, content with reads of any age."""

    age = 0xFF


class SeriesSession(PaxosSession):
    """The same with batches: each request is a Series. To be used with one outstanding."""

    tag = SERIES
    answers_bytes_max = 2**19
