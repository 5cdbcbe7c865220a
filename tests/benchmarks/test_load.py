"""Tests for the load generator and resource usage."""

import socket
import threading
import time
from collections.abc import Iterator

import pytest

from benchmarks.compiled import ByteArray, IntArray, compiled, pack_ragged, put_uint32, read_uint32
from benchmarks.load import LoadError, Session, run_load
from benchmarks.load_loop import ERROR_REPLY, Codec
from benchmarks.usage import read_usage

ACK_MARKER = 0x2B2B2B2B
ERROR_MARKER = 0x6E6F6E6F


@compiled
def write_ids(
    out: ByteArray, offset: int, _: ByteArray, bodies: ByteArray, first: int, count: int, first_body: int, __: int
) -> int:
    """Encode each request as its ID."""
    for request_id in range(first, first + count):
        put_uint32(out, offset, request_id)
        offset += 4
    return offset


@compiled
def parse_ids(
    data: ByteArray, end: int, request_ids: IntArray, control: ByteArray, control_len: int
) -> tuple[int, int, int]:
    """Parse each reply as a request ID, and queue an acknowledgment for it."""
    reply_count = offset = 0
    while end - offset >= 4:
        if read_uint32(data, offset) == ERROR_MARKER:
            return ERROR_REPLY, offset, control_len
        request_ids[reply_count] = read_uint32(data, offset)
        put_uint32(control, control_len, ACK_MARKER)
        reply_count, offset, control_len = reply_count + 1, offset + 4, control_len + 4
    return reply_count, offset, control_len


class EchoSession(Session):
    """A session with an `EchoServer`."""

    codec = Codec(write_ids, parse_ids)

    def finish_handshake(self) -> None:
        assert self.receive() == b"!"

    def decode_error(self, data: bytes) -> LoadError:
        return LoadError(f"the server sent {data!r}")


class EchoServer:
    """A server that echoes requests, and optionally disconnects after a number of replies."""

    def __init__(self) -> None:
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.threads: list[threading.Thread] = []
        self.received: list[bytes] = []
        self.replies_max: int | None = None
        self.final_message = b""
        self.delay_s = 0.0

    def dial(self) -> Session:
        session = EchoSession(self.listener.getsockname(), 5.0, pack_ragged([b"?"]), 0)
        connection, _ = self.listener.accept()
        thread = threading.Thread(target=self._serve, args=(connection,))
        thread.start()
        self.threads.append(thread)
        return session

    def _serve(self, connection: socket.socket) -> None:
        reply_count = 0
        with connection:
            connection.sendall(b"!")
            while data := connection.recv(4096):  # The writes are small enough that an ID is never split across reads.
                self.received.append(data)
                data = data.replace(b"++++", b"")
                if self.replies_max is not None and reply_count + len(data) // 4 > self.replies_max:
                    connection.sendall(self.final_message)
                    return
                time.sleep(self.delay_s)
                connection.sendall(data)
                reply_count += len(data) // 4


@pytest.fixture
def echo() -> Iterator[EchoServer]:
    """Yield an echo server, and check that its threads exit afterward."""
    server = EchoServer()
    yield server
    server.listener.close()
    for thread in server.threads:
        thread.join(5)
        assert not thread.is_alive()


def encode_ids(*values: int) -> bytes:
    """Encode values as big-endian 32-bit integers."""
    return b"".join(value.to_bytes(4, "big") for value in values)


def test_load_keeps_requests_in_flight_and_waits_for_all_replies(echo: EchoServer) -> None:
    callbacks: list[str] = []
    sample = run_load(
        echo.dial, 1, 4, 0.02, on_start=lambda: callbacks.append("start"), on_end=lambda: callbacks.append("end")
    )
    assert callbacks == ["start", "end"]
    assert sample.commands == len(sample.rtts_s) >= 4
    assert sample.seconds >= 0.02
    assert all(0 < rtt <= sample.seconds for rtt in sample.rtts_s)
    requests = b"".join(echo.received).replace(b"++++", b"")
    assert requests == encode_ids(*range(sample.commands)), "each request is sent once, in order"
    assert echo.received[0] == encode_ids(0, 1, 2, 3), "the first write fills the pipeline"


def test_control_frames_are_sent_with_next_request(echo: EchoServer) -> None:
    run_load(echo.dial, 1, 1, 0.01)
    assert echo.received == [
        encode_ids(0),
        *(encode_ids(ACK_MARKER, request_id) for request_id in range(1, len(echo.received))),
    ]


def test_replies_are_counted_across_connections(echo: EchoServer) -> None:
    assert run_load(echo.dial, 3, 2, 0.01).commands == len(b"".join(echo.received).replace(b"++++", b"")) // 4


@pytest.mark.parametrize(
    ("final_message", "problem"),
    [
        pytest.param(b"", r"closed a connection \(requests in flight: 1\)", id="disconnect"),
        pytest.param(b"nonono", "the server sent b'nonono'", id="error reply"),
    ],
)
def test_server_failure_raises_load_error(echo: EchoServer, final_message: bytes, problem: str) -> None:
    echo.replies_max, echo.final_message = 10, final_message
    with pytest.raises(LoadError, match=problem):
        run_load(echo.dial, 1, 1, 60.0)


def test_request_times_out() -> None:
    with socket.create_server(("127.0.0.1", 0)) as unresponsive_server:
        session = EchoSession(unresponsive_server.getsockname(), 5.0, pack_ragged([b"?"]), 0)
        with pytest.raises(LoadError, match=r"no reply for 0\.01 s \(requests in flight: 1\)"):
            session.round_trip(0.01)
        session.close()


def test_open_loop_follows_its_schedule(echo: EchoServer) -> None:
    sample = run_load(echo.dial, 3, 4, 0.1, rate=200)
    assert sample.commands == 20
    assert sample.seconds >= 19 / 200


def test_open_loop_latency_includes_backlog(echo: EchoServer) -> None:
    echo.delay_s = 0.01
    sample = run_load(echo.dial, 1, 1, 0.01, rate=1000)
    assert len(echo.received) == 10, "the window allows one request at a time"
    assert sample.rtts_s[-1] >= 0.09, "the last request was due after 9 ms and served after 100 ms"


def test_usage_of_missing_process_raises() -> None:
    with pytest.raises(OSError):
        read_usage([2**22 + 1])  # Above the maximum PID on Linux.


def test_usage_of_no_processes_is_zero() -> None:
    assert read_usage([]) == (0, 0, 0)
