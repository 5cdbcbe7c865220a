"""A minimal client for the Paxos-Twisted wire protocol (MessagePack frames). See `docs/wire.md`.

Request headers use full-width integers, so they have a fixed length. Requests that are sent together share a frame, as
they do in the client library.
"""

import secrets
import struct
from collections.abc import Iterable
from pathlib import Path

import msgspec

from benchmarks.compiled import ByteArray, IntArray, compiled, put_bytes, put_row, put_uint32, read_uint32
from benchmarks.load import LoadError, Session
from benchmarks.load_loop import ERROR_REPLY, Codec
from paxos_twisted.apps.bank.state_machine import DEPOSIT, BankOp
from paxos_twisted.common.types import ClientId
from paxos_twisted.protocol.client import ProtocolError, Reply
from paxos_twisted.protocol.frames import encode_frame
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientHello, ClientWelcome, HandshakeRejected

COMMAND, REPLY, REQUEST_BATCH, REPLY_BATCH, READS = 1, 2, 13, 14, 15
"""Message tags."""
UINT8, UINT32, UINT64, INT64, STR8, BIN8, BIN16, ARRAY16 = 0xCC, 0xCE, 0xCF, 0xD3, 0xD9, 0xC4, 0xC5, 0xDC
"""MessagePack format markers."""

_encode = msgspec.msgpack.Encoder().encode
_handshake_decoder = msgspec.msgpack.Decoder(ClientWelcome | HandshakeRejected)
_reply_decoder = msgspec.msgpack.Decoder(Reply | ProtocolError)


def encode_deposits(accounts: Iterable[int]) -> list[bytes]:
    """Encode a deposit of 1 for each account."""
    return [_encode(BankOp(DEPOSIT, account, 1)) for account in accounts]


@compiled
def write_requests(
    out: ByteArray,
    offset: int,
    header: ByteArray,
    bodies: ByteArray,
    first: int,
    count: int,
    first_body: int,
    outstanding: int,
) -> int:
    """Write one frame for the writes and one for the reads.

    A write is encoded as `[tag, client, session start slot, seq, ack, op]` and a read as `[client, seq, op]`.
    """
    reads = 0
    for request_id in range(first, first + count):
        reads += is_read(bodies[(request_id + first_body) % len(bodies)])
    for are_reads, group_size in ((False, count - reads), (True, reads)):
        if not group_size:
            continue
        frame_start, offset = offset, offset + 4
        if are_reads:
            out[offset], out[offset + 1], out[offset + 2] = 0x93, READS, 0  # No staleness is allowed.
            offset += 3
        elif group_size > 1:
            out[offset], out[offset + 1] = 0x92, REQUEST_BATCH
            offset += 2
        if are_reads or group_size > 1:
            out[offset], out[offset + 1], out[offset + 2] = ARRAY16, group_size >> 8, group_size & 255
            offset += 3
        for request_id in range(first, first + count):
            body = bodies[(request_id + first_body) % len(bodies)]
            if is_read(body) != are_reads:
                continue
            if are_reads:
                out[offset] = 0x93
                offset = put_bytes(out, offset + 1, header[2:11])
            else:
                offset = put_bytes(out, offset, header)
            out[offset] = UINT32
            put_uint32(out, offset + 1, request_id + 1)
            offset += 5
            if not are_reads:
                out[offset] = UINT32
                # Replies arrive almost in order, so acknowledge everything before the window of in-flight requests.
                put_uint32(out, offset + 1, max(1, request_id + 2 - outstanding))
                offset += 5
            offset = put_row(out, offset, body)
        put_uint32(out, frame_start, offset - frame_start - 4)
    return offset


@compiled
def is_read(body: ByteArray) -> bool:
    """Return whether a `pack_ragged` row is a read. Both balance queries and gets start with a 0 element."""
    return bool(body[5] == 0)


@compiled
def parse_replies(
    data: ByteArray, end: int, request_ids: IntArray, _: ByteArray, control_len: int
) -> tuple[int, int, int]:
    """Parse frames that contain one `[tag, client, seq, result]` reply or a batch of them."""
    offset = reply_count = 0
    while end - offset >= 4 and offset + 4 + read_uint32(data, offset) <= end:
        cursor, count = offset + 4, 1
        if data[cursor + 1] == REPLY_BATCH:
            if data[cursor + 2] == ARRAY16:
                count = int(data[cursor + 3]) << 8 | int(data[cursor + 4])
                cursor += 5
            else:
                count = int(data[cursor + 2]) & 15
                cursor += 3
        for _index in range(count):
            if data[cursor + 1] != REPLY:
                return ERROR_REPLY, offset, control_len
            seq_offset = skip_value(data, cursor + 2)
            request_ids[reply_count] = read_uint(data, seq_offset) - 1
            reply_count += 1
            cursor = skip_value(data, skip_value(data, seq_offset))
        offset += 4 + read_uint32(data, offset)
    return reply_count, offset, control_len


@compiled
def read_uint(data: ByteArray, offset: int) -> int:
    """Decode a MessagePack unsigned integer."""
    marker = int(data[offset])
    if marker < UINT8:
        return marker
    value = 0
    for i in range(offset + 1, offset + 1 + (1 << (marker - UINT8))):
        value = value << 8 | int(data[i])
    return value


@compiled
def skip_value(data: ByteArray, offset: int) -> int:
    """Return the end offset of the MessagePack value at `offset`. Only types used in results are supported."""
    remaining = 1
    while remaining:
        remaining -= 1
        marker = int(data[offset])
        offset += 1
        if 0x90 <= marker < 0xA0:  # fixarray
            remaining += marker & 15
        elif 0xA0 <= marker < 0xC0:  # fixstr
            offset += marker & 31
        elif UINT8 <= marker <= UINT64:
            offset += 1 << (marker - UINT8)
        elif INT64 - 3 <= marker <= INT64:
            offset += 1 << (marker - INT64 + 3)
        elif marker in (STR8, BIN8):
            offset += 1 + int(data[offset])
        elif marker == BIN16:
            offset += 2 + (int(data[offset]) << 8 | int(data[offset + 1]))
        elif marker == ARRAY16:
            remaining += int(data[offset]) << 8 | int(data[offset + 1])
            offset += 2
    return offset


class PaxosSession(Session):
    """One client session on one connection."""

    codec = Codec(write_requests, parse_replies)

    def __init__(
        self,
        address: tuple[str, int],
        timeout_s: float,
        cluster: str,
        application: str,
        bodies: ByteArray,
        first_body: int,
        certificate: Path | None = None,
    ) -> None:
        """Connect and send the handshake. `bodies` are encoded operations."""
        super().__init__(address, timeout_s, bodies, first_body, certificate)
        self._client = ClientId(secrets.randbits(62))  # Client IDs must never be reused.
        self.socket.sendall(encode_frame(_encode(ClientHello(PROTOCOL_VERSION, cluster, application, self._client))))

    def finish_handshake(self) -> None:
        data = b""
        while len(data) < 4 or len(data) < 4 + struct.unpack_from(">I", data)[0]:
            data += self.receive()
        (length,) = struct.unpack_from(">I", data)
        response = _handshake_decoder.decode(data[4 : 4 + length])
        if isinstance(response, HandshakeRejected):
            raise LoadError(f"the node rejected the handshake: {response.text}")
        self.header = struct.pack(">BBBQBq", 0x96, COMMAND, UINT64, self._client, INT64, response.applied)
        self.unparsed = data[4 + length :]  # A follower sends a redirect right after the handshake.

    def decode_error(self, data: bytes) -> LoadError:
        (length,) = struct.unpack_from(">I", data)
        reply = _reply_decoder.decode(data[4 : 4 + length])
        return LoadError(f"expected a reply, got {str(reply)[:200]}")
