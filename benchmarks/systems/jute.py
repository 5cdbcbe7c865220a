"""A minimal ZooKeeper client for reads and writes, using the Jute wire format.

[zookeeper.jute and ZooDefs.java in ZooKeeper 3.9]
"""

import struct
from collections.abc import Iterator

from benchmarks.compiled import ByteArray, IntArray, compiled, put_row, put_uint32, read_uint32
from benchmarks.load import LoadError, Session
from benchmarks.load_loop import ERROR_REPLY, Codec

CREATE, GET_DATA, SET_DATA, CLOSE = 1, 4, 5, -11
"""Request types. [ZooDefs.OpCode]"""

NODE_EXISTS = -110
"""Error code for creating a znode that already exists. [KeeperException.Code]"""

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


def encode_create(xid: int, path: str, value: bytes) -> bytes:
    """Encode a request to create a persistent znode with an open ACL."""
    open_acl = _INT.pack(1) + _INT.pack(31) + encode_buffer(b"world") + encode_buffer(b"anyone")
    body = encode_buffer(path.encode()) + encode_buffer(value) + open_acl + _INT.pack(0)
    return encode_packet(struct.pack(">ii", xid, CREATE) + body)


def encode_close_session(xid: int) -> bytes:
    """Encode a closeSession request, which keeps the session from expiring during the next measurement."""
    return encode_packet(struct.pack(">ii", xid, CLOSE))


def iter_replies(data: bytes) -> Iterator[tuple[int, int, int]]:
    """Yield `(xid, error code, end offset)` for each complete reply in `data`."""
    start, end = 0, len(data)
    while end - start >= _REPLY.size:
        length, xid, _, error = _REPLY.unpack_from(data, start)
        start += 4 + length
        if start > end:
            return
        yield xid, error, start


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

    def __init__(self, address: tuple[str, int], timeout_s: float, bodies: ByteArray, first_body: int) -> None:
        """Connect and request a session. `bodies` must come from `encode_set_data` or `encode_get_data`."""
        super().__init__(address, timeout_s, bodies, first_body)
        self.socket.sendall(encode_connect())

    def finish_handshake(self) -> None:
        data = b""
        while len(data) < 4 or len(data) < 4 + _INT.unpack_from(data)[0]:
            data += self.receive()
        _, timeout_ms = struct.unpack_from(">ii", data, 4)
        if timeout_ms <= 0:
            raise LoadError("ZooKeeper rejected the session request")

    def create(self, paths: list[str], value: bytes) -> None:
        """Create any of the znodes that do not exist, and wait for the replies.

        Raises:
            LoadError: ZooKeeper returned an error.
            OSError: The connection failed.
        """
        self.socket.sendall(b"".join(encode_create(i, path, value) for i, path in enumerate(paths)))
        completed, data = 0, b""
        while completed < len(paths):
            data += self.receive()
            consumed = 0
            for _, error, end in iter_replies(data):
                if error not in (0, NODE_EXISTS):
                    raise LoadError(f"cannot create znode: error {error}")
                completed, consumed = completed + 1, end
            data = data[consumed:]

    def decode_error(self, data: bytes) -> LoadError:
        return LoadError(f"ZooKeeper rejected the request: error {_REPLY.unpack_from(data)[3]}")

    def encode_close(self) -> bytes:
        return encode_close_session(self.sent)
