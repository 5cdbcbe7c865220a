"""Tests for frame parsing, write coalescing, backpressure and graceful close."""

import itertools
from collections.abc import Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted.common.limits import LINGER_S
from paxos_twisted.protocol.frames import encode_frame
from paxos_twisted.server.net.framing import WRITE_CHUNK_BYTES, FrameConnection
from tests.server.helpers import FakeTransport, ServerHarness


class RecordingHandler:
    """A frame handler that records its callbacks."""

    def __init__(self) -> None:
        self.frames: list[bytes] = []
        self.events: list[str] = []

    def on_connection_made(self) -> None:
        self.events.append("made")

    def on_frames(self, frames: Iterator[bytes]) -> None:
        self.frames.extend(frames)

    def on_framing_error(self, detail: str) -> None:
        self.events.append(detail)

    def on_blocked(self, is_blocked: bool) -> None:
        self.events.append("blocked" if is_blocked else "free")

    def on_connection_lost(self) -> None:
        self.events.append("lost")


class ConnectionHarness:
    """A `FrameConnection` attached to a fake transport."""

    def __init__(self, frame_bytes_max: int = 1 << 20) -> None:
        self.server = ServerHarness()
        self.handler = RecordingHandler()
        self.connection = FrameConnection(self.server.connections, self.handler, frame_bytes_max)
        self.transport = FakeTransport()
        self.transport.connect(self.connection)


def split_at(data: bytes, cuts: list[int]) -> list[bytes]:
    offsets = sorted({cut % (len(data) + 1) for cut in cuts} | {0, len(data)})
    return [data[start:stop] for start, stop in itertools.pairwise(offsets)]


@given(st.lists(st.binary(min_size=1, max_size=300), max_size=20), st.lists(st.integers(0, 10_000), max_size=40))
def test_frames_are_reassembled_from_arbitrary_chunks(payloads: list[bytes], cuts: list[int]) -> None:
    harness = ConnectionHarness()
    for chunk in split_at(b"".join(map(encode_frame, payloads)), cuts):
        harness.connection.dataReceived(chunk)
    assert harness.handler.frames == payloads


def test_frames_of_one_turn_share_one_write() -> None:
    harness = ConnectionHarness()
    for number in range(50):
        harness.connection.send(b"%d" % number)
    assert harness.transport.written == []
    harness.server.end_turn()
    assert len(harness.transport.written) == 1
    assert harness.transport.written_frames() == [b"%d" % number for number in range(50)]
    assert harness.connection.bytes_out == len(harness.transport.written[0])
    assert harness.connection.pending_bytes == 0


def test_output_is_buffered_in_order_under_backpressure() -> None:
    harness = ConnectionHarness()
    harness.connection.pauseProducing()
    harness.connection.send(b"first")
    harness.server.end_turn()
    assert harness.transport.written == []
    assert harness.connection.pending_bytes == 9
    harness.connection.resumeProducing()
    harness.connection.send(b"second")
    harness.server.end_turn()
    assert harness.transport.written_frames() == [b"first", b"second"]
    assert harness.handler.events == ["made", "blocked", "free"]


def test_large_output_is_written_in_chunks() -> None:
    harness = ConnectionHarness()
    payload = bytes(WRITE_CHUNK_BYTES // 4)
    for _ in range(20):
        harness.connection.send(payload)
    write = harness.transport.write

    def write_and_block(data: bytes) -> None:
        write(data)
        harness.connection.pauseProducing()

    harness.transport.write = write_and_block  # type: ignore[method-assign]
    for write_count in range(1, 6):
        harness.server.end_turn()
        assert len(harness.transport.written) == write_count
        assert len(harness.transport.written[-1]) < 2 * WRITE_CHUNK_BYTES
        harness.connection.resumeProducing()
    harness.server.end_turn()
    assert harness.transport.written_frames() == [payload] * 20


def test_finish_flushes_half_closes_and_ignores_input() -> None:
    harness = ConnectionHarness()
    harness.connection.pause_reading()
    harness.connection.send(b"a")
    harness.connection.finish(b"because")
    assert harness.transport.written_frames() == [b"a", b"because"]
    assert harness.transport.is_half_closed
    assert harness.transport.is_reading
    harness.transport.feed_frames(b"more")
    assert harness.handler.frames == []
    harness.connection.send(b"too late")
    harness.connection.finish(b"too late")
    harness.server.end_turn()
    assert harness.transport.written_frames() == [b"a", b"because"]
    harness.transport.disconnect()
    assert harness.handler.events == ["made", "lost"]
    assert not harness.server.clock.getDelayedCalls()


def test_connection_is_aborted_after_linger_timeout() -> None:
    harness = ConnectionHarness()
    harness.connection.finish()
    harness.server.clock.advance(LINGER_S)
    assert harness.transport.is_aborted


def test_abort_discards_output() -> None:
    harness = ConnectionHarness()
    harness.connection.send(b"secret")
    harness.connection.abort()
    harness.server.end_turn()
    assert harness.transport.is_aborted
    assert harness.transport.written == []


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(b"\0\0\0\0", id="empty frame"),
        pytest.param(b"\x00\x10\x00\x01", id="oversized length prefix"),
        pytest.param(b"GET / HTTP/1.1\r\n\r\n", id="HTTP"),
    ],
)
def test_framing_error_is_reported_to_handler(data: bytes) -> None:
    harness = ConnectionHarness()
    harness.connection.dataReceived(encode_frame(b"good") + data)
    assert harness.handler.frames == [b"good"]
    assert "invalid frame" in harness.handler.events[-1]


def test_finish_all_waits_for_every_connection() -> None:
    server = ServerHarness()
    results: list[object] = []
    server.connections.finish_all().addCallback(results.append)
    assert results == [None]
    transports = [server.accept(), server.accept()]
    server.connections.finish_all().addCallback(results.append)
    transports[0].disconnect()
    assert results == [None]
    transports[1].disconnect()
    assert results == [None, None]
    assert not server.connections.active
