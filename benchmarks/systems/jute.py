"""A minimal ZooKeeper client for reads and writes, using the Jute wire format.

[zookeeper.jute and ZooDefs.java in ZooKeeper 3.9]
"""

import struct
from pathlib import Path

from benchmarks.compiled import ByteArray, IntArray, compiled, put_row, put_uint32, read_uint32
from benchmarks.load import LoadError, Session
from benchmarks.load_loop import ERROR_REPLY, Codec

CREATE, GET_DATA, SET_DATA, CLOSE = 1, 4, 5, -11
"""Request types. [ZooDefs.OpCode]"""

SESSION_TIMEOUT_MS = 30_000

_INT = struct.Struct(">i")
_REPLY = struct.Struct(">iiqi")
"""Reply header layout: length, xid, zxid, error code."""


def encode_buffer(data: bytes) -> bytes:
    """Encode a length-prefixed buffer or string."""
    return _INT.pack(len(data)) + data


def encode_packet(payload: bytes) -> bytes:
    """Encode a length-prefixed packet."""
    return _INT.pack(len(payload)) + payload


def encode_connect() -> bytes:
    """Encode a request for a new session."""
    return encode_packet(struct.pack(">iqiq", 0, 0, SESSION_TIMEOUT_MS, 0) + encode_buffer(bytes(16)) + b"\0")


def encode_set_data(path: str, value: bytes) -> bytes:
    """Encode the part of an unconditional setData request that follows the xid."""
    return _INT.pack(SET_DATA) + encode_buffer(path.encode()) + encode_buffer(value) + _INT.pack(-1)


def encode_get_data(path: str) -> bytes:
    """Encode the part of a getData request that follows the xid. It sets no watch."""
    return _INT.pack(GET_DATA) + encode_buffer(path.encode()) + b"\0"


def encode_create(path: str, value: bytes) -> bytes:
    """Encode the part of a create request that follows the xid. The znode is persistent and has an open ACL."""
    open_acl = _INT.pack(1) + _INT.pack(31) + encode_buffer(b"world") + encode_buffer(b"anyone")
    body = encode_buffer(path.encode()) + encode_buffer(value) + open_acl + _INT.pack(0)
    return _INT.pack(CREATE) + body


def encode_close_session(xid: int) -> bytes:
    """Encode a closeSession request, which keeps the session from expiring during the next measurement."""
    return encode_packet(struct.pack(">ii", xid, CLOSE))


@compiled
def write_requests(
    out: ByteArray, offset: int, _: ByteArray, bodies: ByteArray, first: int, count: int, first_body: int, __: int
) -> int:
    """Write each request as its length, xid and body."""
    for request_id in range(first, first + count):
        row = bodies[(request_id + first_body) % len(bodies)]
        put_uint32(out, offset, 4 + read_uint32(row, 0))
        put_uint32(out, offset + 4, request_id)
        offset = put_row(out, offset + 8, row)
    return offset


@compiled
def parse_replies(
    data: ByteArray, end: int, request_ids: IntArray, _: ByteArray, control_len: int
) -> tuple[int, int, int]:
    """Parse replies, each of which consists of a length, xid, zxid, error code and record."""
    offset = reply_count = 0
    while end - offset >= 4 and offset + 4 + read_uint32(data, offset) <= end:
        if read_uint32(data, offset + 16):
            return ERROR_REPLY, offset, control_len
        request_ids[reply_count] = read_uint32(data, offset + 4)
        reply_count += 1
        offset += 4 + read_uint32(data, offset)
    return reply_count, offset, control_len


class JuteSession(Session):
    """A ZooKeeper session that cycles through existing znodes."""

    codec = Codec(write_requests, parse_replies)

    def __init__(
        self,
        address: tuple[str, int],
        timeout_s: float,
        bodies: ByteArray,
        first_body: int,
        certificate: Path | None = None,
    ) -> None:
        """Connect and request a session. `bodies` are requests without their length and xid."""
        super().__init__(address, timeout_s, bodies, first_body, certificate)
        self.socket.sendall(encode_connect())

    def finish_handshake(self) -> None:
        data = b""
        while len(data) < 4 or len(data) < 4 + _INT.unpack_from(data)[0]:
            data += self.receive()
        _, timeout_ms = struct.unpack_from(">ii", data, 4)
        if timeout_ms <= 0:
            raise LoadError("ZooKeeper rejected the session request")

    def decode_error(self, data: bytes) -> LoadError:
        return LoadError(f"ZooKeeper rejected the request: error {_REPLY.unpack_from(data)[3]}")

    def encode_close(self) -> bytes:
        return encode_close_session(self.sent)
