"""The little of gRPC that etcd's Put and Range need: hand-made HTTP/2 frames with headers encoded once.

The first requests of a connection teach the server their headers; from then on they are one byte each, as real clients
do it. Answers are not decoded: gRPC sends a message only when the call succeeded, so a stream that ends without DATA
is a failure. [RFC 9113; RFC 7541; PROTOCOL-HTTP2.md of gRPC]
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
"""The first and the last `:status` that is one byte. [RFC 7541, appendix A]"""

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
INITIAL_WINDOW = 65_535
WINDOW_MAX = 2**31 - 1
INITIAL_WINDOW_SIZE = 4
"""The SETTINGS parameter."""
FRAME_BYTES_MAX: Final = 16_384
"""What a server takes in one frame, if it does not say otherwise. [RFC 9113, 6.5.2]"""
OPEN_BYTES_MAX: Final = 3 * INITIAL_WINDOW // 4
"""The server opens the connection's window again when a quarter of it is used."""

_HEADER = struct.Struct(">IBI")
"""Length and type together, flags, stream."""
_STREAM = struct.Struct(">I")


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    """One frame."""
    return _HEADER.pack(len(payload) << 8 | kind, flags, stream) + payload


def opening() -> bytes:
    """What a client says first: answers may be as long as they like, we read them anyway."""
    settings = struct.pack(">HI", INITIAL_WINDOW_SIZE, WINDOW_MAX)
    window = _STREAM.pack(WINDOW_MAX - INITIAL_WINDOW)
    return PREFACE + frame(SETTINGS, 0, 0, settings) + frame(WINDOW_UPDATE, 0, 0, window)


def _text(value: str) -> bytes:
    """A header's name or value, without Huffman coding. [RFC 7541, 5.2]"""
    data = value.encode("ascii")
    assert len(data) < 127, "longer ones take more than one byte of length"
    return bytes([len(data)]) + data


PUT, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"

REMEMBERED = 0x40


def first_headers(authority: str) -> bytes:
    """POST to etcd's Put, and remember these fields for later. [RFC 7541, 6.1, 6.2.1 and appendix A]"""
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
"""The second call: another path to remember; the rest is known."""

PUT_HEADERS, GET_HEADERS = b"\x83\x86\xc2\xc1\xc0\xbf", b"\x83\x86\xbe\xc1\xc0\xbf"
"""All later calls: the newest entry of the dynamic table is number 62. [RFC 7541, 2.3.3]"""


def _varint(value: int) -> bytes:
    parts = bytearray()
    while value > 0x7F:
        parts.append(value & 0x7F | 0x80)
        value >>= 7
    parts.append(value)
    return bytes(parts)


def put_message(key: bytes, value: bytes) -> bytes:
    """A PutRequest (field 1 is the key, 2 the value) behind gRPC's five bytes: not compressed, length."""
    body = b"\x0a" + _varint(len(key)) + key + b"\x12" + _varint(len(value)) + value
    return b"\0" + _STREAM.pack(len(body)) + body


def range_message(key: bytes) -> bytes:
    """A RangeRequest for one key, which etcd answers linearizably."""
    body = b"\x0a" + _varint(len(key)) + key
    return b"\0" + _STREAM.pack(len(body)) + body


def call(headers: bytes, message: bytes) -> bytes:
    """A call, for `write_calls`: the length of its headers, these, and the message."""
    return bytes([len(headers)]) + headers + message


@compiled
def write_calls(out: Bytes, at: int, _: Bytes, bodies: Bytes, first: int, count: int, turn: int, __: int) -> int:
    """The calls of streams 1, 3, 5, …: a HEADERS frame each, and a DATA frame, or more for long messages."""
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
    """An answer is complete with its trailers. A call that failed has headers and no message: they end the stream, and
    begin with `:status`, which trailers never have. [PROTOCOL-HTTP2.md of gRPC, Responses]"""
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
    """One HTTP/2 connection to etcd, on which every request is a stream."""

    wire = Wire(write_calls, take_answers)

    def __init__(
        self, address: tuple[str, int], timeout_s: float, calls: Bytes, turn: int, certificate: Path | None = None
    ) -> None:
        """Dial.

        Args:
            calls: `call` of the keys to go round.
            turn: with which of them to begin.
        """
        super().__init__(address, timeout_s, calls, turn, certificate)
        self.socket.sendall(opening())
        self._authority = f"{address[0]}:{address[1]}"

    def greet(self) -> None:
        """HTTP/2 needs no waiting, but the first calls are to teach the headers."""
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
