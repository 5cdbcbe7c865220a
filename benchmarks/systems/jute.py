"""The little of ZooKeeper's client protocol that reads and writes need: frames of integers and counted bytes.

[zookeeper.jute and ZooDefs.java of ZooKeeper 3.9]
"""

import struct
from collections.abc import Iterator

from benchmarks.compiled import Bytes, Numbers, compiled, number_at, put_number, put_row
from benchmarks.load import LoadError, Session
from benchmarks.load_loop import REFUSED, Wire

CREATE, GET_DATA, SET_DATA, CLOSE = 1, 4, 5, -11
"""Request types. [ZooDefs.OpCode]"""

NODE_EXISTS = -110
"""[KeeperException.Code]"""

SESSION_TIMEOUT_MS = 30_000

_INT = struct.Struct(">i")
_REPLY = struct.Struct(">iiqi")
"""Length of the rest, xid, zxid, error."""


def counted(data: bytes) -> bytes:
    """A buffer or a string: its length, then it."""
    return _INT.pack(len(data)) + data


def framed(payload: bytes) -> bytes:
    """A packet: the length of the rest, then the rest."""
    return _INT.pack(len(payload)) + payload


def connect_request() -> bytes:
    """Ask for a new session."""
    return framed(struct.pack(">iqiq", 0, 0, SESSION_TIMEOUT_MS, 0) + counted(bytes(16)) + b"\0")


def set_data_body(path: str, value: bytes) -> bytes:
    """A write of any version of a node: what stands behind its xid."""
    return _INT.pack(SET_DATA) + counted(path.encode()) + counted(value) + _INT.pack(-1)


def get_data_body(path: str) -> bytes:
    """A read without a watch: what stands behind its xid."""
    return _INT.pack(GET_DATA) + counted(path.encode()) + b"\0"


def create_request(xid: int, path: str, value: bytes) -> bytes:
    """Create a persistent node that everybody may do everything with."""
    everybody = _INT.pack(1) + _INT.pack(31) + counted(b"world") + counted(b"anyone")
    body = counted(path.encode()) + counted(value) + everybody + _INT.pack(0)
    return framed(struct.pack(">ii", xid, CREATE) + body)


def close_request(xid: int) -> bytes:
    """End the session now, instead of letting it expire during the next measurement."""
    return framed(struct.pack(">ii", xid, CLOSE))


def replies(data: bytes) -> Iterator[tuple[int, int, int]]:
    """(xid, error, where the next one begins) of each complete reply in `data`."""
    start, end = 0, len(data)
    while end - start >= _REPLY.size:
        length, xid, _, error = _REPLY.unpack_from(data, start)
        start += 4 + length
        if start > end:
            return
        yield xid, error, start


@compiled
def write_requests(out: Bytes, at: int, _: Bytes, bodies: Bytes, first: int, count: int, turn: int, __: int) -> int:
    """Length of the rest, xid, body."""
    for number in range(first, first + count):
        row = bodies[(number + turn) % len(bodies)]
        put_number(out, at, 4 + number_at(row, 0))
        put_number(out, at + 4, number)
        at = put_row(out, at + 8, row)
    return at


@compiled
def take_replies(data: Bytes, end: int, numbers: Numbers, _: Bytes, owing: int) -> tuple[int, int, int]:
    """Length of the rest, xid, zxid, error, record."""
    at = answers = 0
    while end - at >= 4 and at + 4 + number_at(data, at) <= end:
        if number_at(data, at + 16):
            return REFUSED, at, owing
        numbers[answers] = number_at(data, at + 4)
        answers += 1
        at += 4 + number_at(data, at)
    return answers, at, owing


class JuteSession(Session):
    """One ZooKeeper session, for nodes that exist, one after the other."""

    wire = Wire(write_requests, take_replies)

    def __init__(self, address: tuple[str, int], timeout_s: float, bodies: Bytes, turn: int) -> None:
        """Dial.

        Args:
            bodies: `set_data_body` and `get_data_body` of the nodes to go round.
            turn: with which of them to begin.
        """
        super().__init__(address, timeout_s, bodies, turn)
        self.socket.sendall(connect_request())

    def greet(self) -> None:
        data = b""
        while len(data) < 4 or len(data) < 4 + _INT.unpack_from(data)[0]:
            data += self.receive()
        _, timeout_ms = struct.unpack_from(">ii", data, 4)
        if timeout_ms <= 0:
            raise LoadError("ZooKeeper gives us no session")

    def create(self, paths: list[str], value: bytes) -> None:
        """Make these nodes, unless they exist. Blocks.

        Raises:
            LoadError, OSError: they cannot be made.
        """
        self.socket.sendall(b"".join(create_request(i, path, value) for i, path in enumerate(paths)))
        done, data = 0, b""
        while done < len(paths):
            data += self.receive()
            used = 0
            for _, error, after in replies(data):
                if error not in (0, NODE_EXISTS):
                    raise LoadError(f"ZooKeeper does not create a node: error {error}")
                done, used = done + 1, after
            data = data[used:]

    def refusal(self, data: bytes) -> LoadError:
        return LoadError(f"ZooKeeper refuses: error {_REPLY.unpack_from(data)[3]}")

    def farewell(self) -> bytes:
        return close_request(self.sent)
