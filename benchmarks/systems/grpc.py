"""A minimal gRPC client for etcd's Put and Range calls, built on raw HTTP/2 frames.

The first calls on a connection add their headers to the HPACK dynamic table. After that, each header takes one byte, as
with real clients. Responses are not decoded: gRPC sends a message only if the call succeeded, so a stream that ends
without DATA is a failure. [RFC 9113; RFC 7541; gRPC PROTOCOL-HTTP2.md]
"""

import struct
from pathlib import Path
from typing import Final

from benchmarks.compiled import ByteArray, IntArray, compiled, pack_ragged, put_bytes, put_uint32, read_uint32
from benchmarks.load import REQUEST_TIMEOUT_S, LoadError, Session
from benchmarks.load_loop import ERROR_REPLY, Codec

DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM, END_HEADERS, ACK = 1, 4, 1
HEADER_BYTES = 9
STATUS_200, STATUS_500 = 0x88, 0x8E
"""Encodings of the first and last `:status` entries in the HPACK static table [RFC 7541, appendix A]."""

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
INITIAL_WINDOW = 65_535
WINDOW_MAX = 2**31 - 1
INITIAL_WINDOW_SIZE = 4
"""Identifier of the SETTINGS_INITIAL_WINDOW_SIZE parameter."""
FRAME_BYTES_MAX: Final = 16_384
"""The default maximum frame payload size [RFC 9113, 6.5.2]."""
IN_FLIGHT_BYTES_MAX: Final = 3 * INITIAL_WINDOW // 4
"""Limit on request bytes in flight. The server replenishes the flow-control window once a quarter is used."""

_HEADER = struct.Struct(">IBI")
"""Frame header layout: length and type packed into 32 bits, flags, stream ID."""
_UINT32 = struct.Struct(">I")


def encode_frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    """Encode an HTTP/2 frame."""
    return _HEADER.pack(len(payload) << 8 | kind, flags, stream) + payload


def encode_preface() -> bytes:
    """Encode the connection preface, with the receive windows set to their maximum."""
    settings = struct.pack(">HI", INITIAL_WINDOW_SIZE, WINDOW_MAX)
    window = _UINT32.pack(WINDOW_MAX - INITIAL_WINDOW)
    return PREFACE + encode_frame(SETTINGS, 0, 0, settings) + encode_frame(WINDOW_UPDATE, 0, 0, window)


def _encode_string(value: str) -> bytes:
    """Encode an HPACK string literal without Huffman coding [RFC 7541, 5.2]."""
    data = value.encode("ascii")
    assert len(data) < 127, "multi-byte lengths are not supported"
    return bytes([len(data)]) + data


PUT, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"

INCREMENTAL_INDEXING = 0x40


def encode_first_headers(authority: str) -> bytes:
    """Encode the headers of the first Put, adding them to the dynamic table [RFC 7541, 6.1, 6.2.1, appendix A]."""
    return b"".join(
        (
            b"\x83",  # :method POST
            b"\x86",  # :scheme http
            bytes([INCREMENTAL_INDEXING | 4]) + _encode_string(PUT),  # :path
            bytes([INCREMENTAL_INDEXING | 1]) + _encode_string(authority),  # :authority
            bytes([INCREMENTAL_INDEXING | 31]) + _encode_string("application/grpc"),  # content-type
            bytes([INCREMENTAL_INDEXING]) + _encode_string("te") + _encode_string("trailers"),
        )
    )


RANGE_HEADERS = b"\x83\x86" + bytes([INCREMENTAL_INDEXING | 4]) + _encode_string(RANGE) + b"\xc1\xc0\xbf"
"""Headers of the second call, which adds the Range path to the dynamic table."""

PUT_HEADERS, GET_HEADERS = b"\x83\x86\xc2\xc1\xc0\xbf", b"\x83\x86\xbe\xc1\xc0\xbf"
"""Fully indexed headers for all later calls. The newest dynamic table entry has index 62 [RFC 7541, 2.3.3]."""


def _encode_varint(value: int) -> bytes:
    parts = bytearray()
    while value > 0x7F:
        parts.append(value & 0x7F | 0x80)
        value >>= 7
    parts.append(value)
    return bytes(parts)


def encode_put(key: bytes, value: bytes) -> bytes:
    """Encode a PutRequest (field 1: key, field 2: value) as an uncompressed, length-prefixed gRPC message."""
    body = b"\x0a" + _encode_varint(len(key)) + key + b"\x12" + _encode_varint(len(value)) + value
    return b"\0" + _UINT32.pack(len(body)) + body


def encode_range(key: bytes) -> bytes:
    """Encode a linearizable RangeRequest for one key."""
    body = b"\x0a" + _encode_varint(len(key)) + key
    return b"\0" + _UINT32.pack(len(body)) + body


def pack_call(headers: bytes, message: bytes) -> bytes:
    """Pack a request body for `write_calls`: header length, headers, message."""
    return bytes([len(headers)]) + headers + message


@compiled
def write_calls(
    out: ByteArray, offset: int, _: ByteArray, bodies: ByteArray, first: int, count: int, first_body: int, __: int
) -> int:
    """Write each call as a HEADERS frame and one or more DATA frames. Request n uses stream 2n + 1."""
    assert count * bodies.shape[1] <= IN_FLIGHT_BYTES_MAX, (
        "too many bytes in flight; HTTP/2 flow control is not implemented"
    )
    for request_id in range(first, first + count):
        row = bodies[(request_id + first_body) % len(bodies)]
        size = int(row[4])
        put_uint32(out, offset, size << 8 | HEADERS)
        out[offset + 4] = END_HEADERS
        put_uint32(out, offset + 5, 2 * request_id + 1)
        offset += HEADER_BYTES
        offset = put_bytes(out, offset, row[5 : 5 + size])
        begin, end = 5 + size, 4 + read_uint32(row, 0)
        while begin < end:
            chunk = row[begin : min(begin + FRAME_BYTES_MAX, end)]
            begin += len(chunk)
            put_uint32(out, offset, len(chunk) << 8 | DATA)
            out[offset + 4] = END_STREAM if begin == end else 0
            put_uint32(out, offset + 5, 2 * request_id + 1)
            offset = put_bytes(out, offset + HEADER_BYTES, chunk)
    return offset


@compiled
def parse_replies(
    data: ByteArray, end: int, request_ids: IntArray, control: ByteArray, control_len: int
) -> tuple[int, int, int]:
    """Count a reply for each trailers frame, and queue acknowledgments for SETTINGS and PING.

    A failed call ends its stream with a header block that starts with `:status`, which normal trailers never contain.
    [gRPC PROTOCOL-HTTP2.md, Responses]
    """
    offset = reply_count = 0
    while end - offset >= HEADER_BYTES:
        length, kind, flags = read_uint32(data, offset) >> 8, int(data[offset + 3]), int(data[offset + 4])
        payload = offset + HEADER_BYTES
        if payload + length > end:
            break
        if kind == HEADERS and flags & END_STREAM:
            if STATUS_200 <= data[payload] <= STATUS_500:
                return ERROR_REPLY, offset, control_len
            request_ids[reply_count] = read_uint32(data, offset + 5) >> 1
            reply_count += 1
        elif kind in (RST_STREAM, GOAWAY):
            return ERROR_REPLY, offset, control_len
        elif kind in (SETTINGS, PING) and not flags & ACK:
            echoed = data[payload : payload + length] if kind == PING else data[:0]
            put_uint32(control, control_len, len(echoed) << 8 | kind)
            control[control_len + 4] = ACK
            put_uint32(control, control_len + 5, 0)
            control_len = put_bytes(control, control_len + HEADER_BYTES, echoed)
        offset = payload + length
    return reply_count, offset, control_len


class GrpcSession(Session):
    """An HTTP/2 connection to etcd, with one stream per request."""

    codec = Codec(write_calls, parse_replies)

    def __init__(
        self,
        address: tuple[str, int],
        timeout_s: float,
        calls: ByteArray,
        first_body: int,
        certificate: Path | None = None,
    ) -> None:
        """Connect and send the preface. Each row of `calls` must come from `pack_call`."""
        super().__init__(address, timeout_s, calls, first_body, certificate)
        self.socket.sendall(encode_preface())
        self._authority = f"{address[0]}:{address[1]}"

    def finish_handshake(self) -> None:
        """Send one Put and one Range to populate the HPACK dynamic table."""
        timeout_s, calls = self.socket.gettimeout(), self.bodies
        for headers, message in (
            (encode_first_headers(self._authority), encode_put(b"warm-up", b"")),
            (RANGE_HEADERS, encode_range(b"warm-up")),
        ):
            self.bodies = pack_ragged([pack_call(headers, message)])
            self.round_trip(REQUEST_TIMEOUT_S if timeout_s is None else timeout_s)
        self.bodies = calls

    def decode_error(self, data: bytes) -> LoadError:
        messages = {RST_STREAM: "etcd reset the stream", GOAWAY: "etcd closed the connection"}
        return LoadError(messages.get(data[3], "etcd rejected the call"))
