"""etcd's bytes: HTTP/2 frames, HPACK, gRPC's prefix and a PutRequest, byte by byte."""

import pytest

from benchmarks.compiled import ragged
from benchmarks.systems.grpc import (
    ACK,
    DATA,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HEADERS,
    PING,
    PREFACE,
    PUT_HEADERS,
    RST_STREAM,
    SETTINGS,
    GrpcSession,
    call,
    first_headers,
    frame,
    opening,
    put_message,
    range_message,
)
from tests.benchmarks.fake_socket import plug
from tests.benchmarks.protocol_helpers import taken, written

WIRE = GrpcSession.wire
MESSAGES = [put_message(b"k%d" % i, b"value" * i) for i in range(3)]
CALLS = [call(PUT_HEADERS, message) for message in MESSAGES]
PUT_RESPONSE = b"\0\0\0\0\2\x0a\0"


def answer(stream: int) -> bytes:
    """Headers, message, trailers; the header blocks are not looked at."""
    return b"".join(
        (
            frame(HEADERS, END_HEADERS, stream, b"\x88"),
            frame(DATA, 0, stream, PUT_RESPONSE),
            frame(HEADERS, END_HEADERS | END_STREAM, stream, b"\xbf"),
        )
    )


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        pytest.param(frame(PING, ACK, 0, b"12345678"), "000008 06 01 00000000 3132333435363738", id="a PING's answer"),
        pytest.param(
            opening().removeprefix(PREFACE),
            "000006 04 00 00000000 0004 7fffffff  000004 08 00 00000000 7fff0000",
            id="windows: of each stream 2^31-1; of the connection 65,535 more than what is added, 2^31-1 too",
        ),
        pytest.param(
            first_headers("h:1"),
            "83 86 44 14"
            + b"/etcdserverpb.KV/Put".hex()
            + "41 03 683a31 5f 10"
            + b"application/grpc".hex()
            # te: trailers has no entry in the static table
            + "40 02 7465 08"
            + b"trailers".hex(),
            id="the first headers: POST, http, and four fields to remember",
        ),
        pytest.param(PUT_HEADERS, "83 86 c2 c1 c0 bf", id="later headers: the oldest of the five is entry 66"),
        pytest.param(range_message(b"key"), "00 00000005 0a 03 6b6579", id="a RangeRequest for one key"),
        pytest.param(
            put_message(b"key", b"val"),
            "00 0000000a 0a 03 6b6579 12 03 76616c",
            id="not compressed, 10 bytes, PutRequest",
        ),
        pytest.param(
            put_message(b"k", bytes(300))[:11], "00 00000132 0a 01 6b 12 ac02", id="300 is two bytes as a varint"
        ),
    ],
)
def test_golden_bytes(data: bytes, expected: str) -> None:
    assert data.hex() == expected.replace(" ", "")


def test_a_call_is_a_headers_frame_and_a_data_frame_of_one_stream_and_streams_are_odd() -> None:
    calls = b"".join(
        frame(HEADERS, END_HEADERS, stream, PUT_HEADERS) + frame(DATA, END_STREAM, stream, MESSAGES[row])
        for stream, row in ((3, 0), (5, 1), (7, 2), (9, 0))
    )
    assert written(WIRE, b"", CALLS, first=1, count=4, turn=2) == calls


def test_a_long_message_takes_several_frames() -> None:
    message = put_message(b"k", bytes(16_384))
    first = frame(HEADERS, END_HEADERS, 1, PUT_HEADERS) + frame(DATA, 0, 1, message[:16_384])
    calls = written(WIRE, b"", [call(PUT_HEADERS, message)], first=0, count=1)
    assert calls == first + frame(DATA, END_STREAM, 1, message[16_384:])


def test_answers_count_in_any_order_and_in_any_pieces() -> None:
    stream = answer(5) + answer(1) + answer(3)
    numbers, rest = [], b""
    for i in range(0, len(stream), 7):
        found = taken(WIRE, rest + stream[i : i + 7])
        assert found is not None
        numbers += found.numbers
        rest = found.rest
    assert (numbers, rest) == ([2, 0, 1], b"")


def test_pings_and_settings_are_answered_once() -> None:
    found = taken(WIRE, frame(SETTINGS, 0, 0, bytes(6)) + frame(PING, 0, 0, b"abcdefgh") + frame(SETTINGS, ACK, 0))
    assert found == ([], b"", frame(SETTINGS, ACK, 0) + frame(PING, ACK, 0, b"abcdefgh"))


@pytest.mark.parametrize(
    ("data", "words"),
    [
        pytest.param(frame(HEADERS, END_HEADERS | END_STREAM, 1, b"\x88"), "refuses the call", id="no message"),
        pytest.param(frame(RST_STREAM, 0, 1, bytes(4)), "ends the call", id="a reset stream"),
        pytest.param(frame(GOAWAY, 0, 0, bytes(8)), "ends the connection", id="a server that goes away"),
    ],
)
def test_what_is_not_done_is_no_answer(monkeypatch: pytest.MonkeyPatch, data: bytes, words: str) -> None:
    assert taken(WIRE, data) is None
    plug(monkeypatch)
    assert words in str(GrpcSession(("h", 1), 1.0, ragged(CALLS), 0).refusal(data))


def test_more_than_the_servers_window_is_refused() -> None:
    calls = [call(PUT_HEADERS, put_message(b"k", bytes(4096)))]
    written(WIRE, b"", calls, first=0, count=11)
    with pytest.raises(AssertionError, match="flow control"):
        written(WIRE, b"", calls, first=0, count=12)
