"""A minimal gRPC client for etcd's Put and Range calls, built on raw HTTP/2 frames.

The first calls on a connection add their headers to the HPACK dynamic table. After that, each header takes one byte, as
with real clients. Responses are not decoded: gRPC sends a message only if the call succeeded, so a stream that ends
without DATA is a failure. [RFC 9113; RFC 7541; gRPC PROTOCOL-HTTP2.md]
"""

import struct
from pathlib import Path
from typing import Final

from benchmarks.compiled import Bytes, Numbers, compiled, number_at, put_bytes, put_number, ragged
from benchmarks.load import REQUEST_TIMEOUT_S, LoadError, Session
from benchmarks.load_loop import REFUSED, Wire

DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM, END_HEADERS, ACK = 1, 4, 1
HEADER_BYTES = 9
STATUS_200, STATUS_500 = 0x88, 0x8E
"""Encodings of the first and last `:status` entries in the HPACK static table. [RFC 7541, appendix A]"""

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
INITIAL_WINDOW = 65_535
WINDOW_MAX = 2**31 - 1
INITIAL_WINDOW_SIZE = 4
"""Identifier of the SETTINGS_INITIAL_WINDOW_SIZE parameter."""
FRAME_BYTES_MAX: Final = 16_384
"""The default maximum frame payload size. [RFC 9113, 6.5.2]"""
OPEN_BYTES_MAX: Final = 3 * INITIAL_WINDOW // 4
"""Limit on request bytes in flight. The server replenishes the flow-control window once a quarter is used."""

_HEADER = struct.Struct(">IBI")
"""Frame header layout: length and type packed into 32 bits, flags, stream ID."""
_STREAM = struct.Struct(">I")


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    """Encode an HTTP/2 frame."""
    return _HEADER.pack(len(payload) << 8 | kind, flags, stream) + payload


def opening() -> bytes:
    """Encode the connection preface, with the receive windows set to their maximum."""
    settings = struct.pack(">HI", INITIAL_WINDOW_SIZE, WINDOW_MAX)
    window = _STREAM.pack(WINDOW_MAX - INITIAL_WINDOW)
    return PREFACE + frame(SETTINGS, 0, 0, settings) + frame(WINDOW_UPDATE, 0, 0, window)


def _text(value: str) -> bytes:
    """Encode an HPACK string literal without Huffman coding. [RFC 7541, 5.2]"""
    data = value.encode("ascii")
    assert len(data) < 127, "longer ones take more than one byte of length"
    return bytes([len(data)]) + data


PUT, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"

REMEMBERED = 0x40


def first_headers(authority: str) -> bytes:
    """Encode the headers of the first Put, adding them to the dynamic table. [RFC 7541, 6.1, 6.2.1, appendix A]"""
    return b"".join(
        (
            b"\x83",  # :method POST
            b"\x86",  # :scheme http
            bytes([REMEMBERED | 4]) + _text(PUT),  # :path
            bytes([REMEMBERED | 1]) + _text(authority),  # :authority
            bytes([REMEMBERED | 31]) + _text("application/grpc"),  # content-type
            bytes([REMEMBERED]) + _text("te") + _text("trailers"),
        )
    )


RANGE_HEADERS = b"\x83\x86" + bytes([REMEMBERED | 4]) + _text(RANGE) + b"\xc1\xc0\xbf"
"""Headers of the second call, which adds the Range path to the dynamic table."""

PUT_HEADERS, GET_HEADERS = b"\x83\x86\xc2\xc1\xc0\xbf", b"\x83\x86\xbe\xc1\xc0\xbf"
"""Fully indexed headers for all later calls. The newest dynamic table entry has index 62. [RFC 7541, 2.3.3]"""


def _varint(value: int) -> bytes:
    parts = bytearray()
    while value > 0x7F:
        parts.append(value & 0x7F | 0x80)
        value >>= 7
    parts.append(value)
    return bytes(parts)


def put_message(key: bytes, value: bytes) -> bytes:
    """Encode a PutRequest (field 1: key, field 2: value) as an uncompressed, length-prefixed gRPC message."""
    body = b"\x0a" + _varint(len(key)) + key + b"\x12" + _varint(len(value)) + value
    return b"\0" + _STREAM.pack(len(body)) + body


def range_message(key: bytes) -> bytes:
    """Encode a linearizable RangeRequest for one key."""
    body = b"\x0a" + _varint(len(key)) + key
    return b"\0" + _STREAM.pack(len(body)) + body


def call(headers: bytes, message: bytes) -> bytes:
    """Pack a request body for `write_calls`: header length, headers, message."""
    return bytes([len(headers)]) + headers + message


@compiled
def write_calls(out: Bytes, at: int, _: Bytes, bodies: Bytes, first: int, count: int, turn: int, __: int) -> int:
    """Write each call as a HEADERS frame and one or more DATA frames. Request n uses stream 2n + 1."""
    assert count * bodies.shape[1] <= OPEN_BYTES_MAX, "so many bytes at once need HTTP/2's flow control, not done here"
    for number in range(first, first + count):
        row = bodies[(number + turn) % len(bodies)]
        size = int(row[4])
        put_number(out, at, size << 8 | HEADERS)
        out[at + 4] = END_HEADERS
        put_number(out, at + 5, 2 * number + 1)
        at += HEADER_BYTES
        at = put_bytes(out, at, row[5 : 5 + size])
        begin, end = 5 + size, 4 + number_at(row, 0)
        while begin < end:
            piece = row[begin : min(begin + FRAME_BYTES_MAX, end)]
            begin += len(piece)
            put_number(out, at, len(piece) << 8 | DATA)
            out[at + 4] = END_STREAM if begin == end else 0
            put_number(out, at + 5, 2 * number + 1)
            at = put_bytes(out, at + HEADER_BYTES, piece)
    return at


@compiled
def take_answers(data: Bytes, end: int, numbers: Numbers, owed: Bytes, owing: int) -> tuple[int, int, int]:
    """Count a reply for each trailers frame, and queue acknowledgments for SETTINGS and PING.

    A failed call ends its stream with a header block that starts with `:status`, which normal trailers never contain.
    [gRPC PROTOCOL-HTTP2.md, Responses]
    """
    at = answers = 0
    while end - at >= HEADER_BYTES:
        length, kind, flags = number_at(data, at) >> 8, int(data[at + 3]), int(data[at + 4])
        payload = at + HEADER_BYTES
        if payload + length > end:
            break
        if kind == HEADERS and flags & END_STREAM:
            if STATUS_200 <= data[payload] <= STATUS_500:
                return REFUSED, at, owing
            numbers[answers] = number_at(data, at + 5) >> 1
            answers += 1
        elif kind in (RST_STREAM, GOAWAY):
            return REFUSED, at, owing
        elif kind in (SETTINGS, PING) and not flags & ACK:
            echoed = data[payload : payload + length] if kind == PING else data[:0]
            put_number(owed, owing, len(echoed) << 8 | kind)
            owed[owing + 4] = ACK
            put_number(owed, owing + 5, 0)
            owing = put_bytes(owed, owing + HEADER_BYTES, echoed)
        at = payload + length
    return answers, at, owing


class GrpcSession(Session):
    """An HTTP/2 connection to etcd, with one stream per request."""

    wire = Wire(write_calls, take_answers)

    def __init__(
        self, address: tuple[str, int], timeout_s: float, calls: Bytes, turn: int, certificate: Path | None = None
    ) -> None:
        """Connect and send the preface. Each row of `calls` must come from `pack_call`."""
        super().__init__(address, timeout_s, calls, turn, certificate)
        self.socket.sendall(opening())
        self._authority = f"{address[0]}:{address[1]}"

    def greet(self) -> None:
        """Send one Put and one Range to populate the HPACK dynamic table."""
        timeout_s, calls = self.socket.gettimeout(), self.bodies
        for headers, message in (
            (first_headers(self._authority), put_message(b"greeting", b"")),
            (RANGE_HEADERS, range_message(b"greeting")),
        ):
            self.bodies = ragged([call(headers, message)])
            self.ask(REQUEST_TIMEOUT_S if timeout_s is None else timeout_s)
        self.bodies = calls

    def refusal(self, data: bytes) -> LoadError:
        words = {RST_STREAM: "etcd ends the call", GOAWAY: "etcd ends the connection"}
        return LoadError(words.get(data[3], "etcd refuses the call"))
