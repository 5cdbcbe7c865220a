"""Byte-level tests for the HTTP/2, HPACK and gRPC encoding of the etcd client."""

import pytest

from benchmarks.compiled import pack_ragged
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
    encode_first_headers,
    encode_frame,
    encode_preface,
    encode_put,
    encode_range,
    pack_call,
)
from tests.benchmarks.fake_socket import install_fake_socket
from tests.benchmarks.protocol_helpers import encode_requests, parse_replies

CODEC = GrpcSession.codec
MESSAGES = [encode_put(b"k%d" % i, b"value" * i) for i in range(3)]
CALLS = [pack_call(PUT_HEADERS, message) for message in MESSAGES]
PUT_RESPONSE = b"\0\0\0\0\2\x0a\0"


def encode_response(stream: int) -> bytes:
    """Encode a successful response: headers, message and trailers."""
    return b"".join(
        (
            encode_frame(HEADERS, END_HEADERS, stream, b"\x88"),
            encode_frame(DATA, 0, stream, PUT_RESPONSE),
            encode_frame(HEADERS, END_HEADERS | END_STREAM, stream, b"\xbf"),
        )
    )


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        pytest.param(
            encode_frame(PING, ACK, 0, b"12345678"), "000008 06 01 00000000 3132333435363738", id="PING acknowledgment"
        ),
        pytest.param(
            encode_preface().removeprefix(PREFACE),
            "000006 04 00 00000000 0004 7fffffff  000004 08 00 00000000 7fff0000",
            id="preface raises the stream and connection windows to 2^31-1",
        ),
        pytest.param(
            encode_first_headers("h:1"),
            "83 86 44 14"
            + b"/etcdserverpb.KV/Put".hex()
            + "41 03 683a31 5f 10"
            + b"application/grpc".hex()
            # "te: trailers" is not in the static table.
            + "40 02 7465 08"
            + b"trailers".hex(),
            id="first headers add four fields to the dynamic table",
        ),
        pytest.param(PUT_HEADERS, "83 86 c2 c1 c0 bf", id="later headers are fully indexed"),
        pytest.param(encode_range(b"key"), "00 00000005 0a 03 6b6579", id="a RangeRequest for one key"),
        pytest.param(
            encode_put(b"key", b"val"),
            "00 0000000a 0a 03 6b6579 12 03 76616c",
            id="not compressed, 10 bytes, PutRequest",
        ),
        pytest.param(
            encode_put(b"k", bytes(300))[:11], "00 00000132 0a 01 6b 12 ac02", id="300 is two bytes as a varint"
        ),
    ],
)
def test_golden_bytes(data: bytes, expected: str) -> None:
    assert data.hex() == expected.replace(" ", "")


def test_each_call_sends_headers_and_data_on_an_odd_stream() -> None:
    calls = b"".join(
        encode_frame(HEADERS, END_HEADERS, stream, PUT_HEADERS) + encode_frame(DATA, END_STREAM, stream, MESSAGES[row])
        for stream, row in ((3, 0), (5, 1), (7, 2), (9, 0))
    )
    assert encode_requests(CODEC, b"", CALLS, first=1, count=4, first_body=2) == calls


def test_long_message_is_split_into_frames() -> None:
    message = encode_put(b"k", bytes(16_384))
    first = encode_frame(HEADERS, END_HEADERS, 1, PUT_HEADERS) + encode_frame(DATA, 0, 1, message[:16_384])
    calls = encode_requests(CODEC, b"", [pack_call(PUT_HEADERS, message)], first=0, count=1)
    assert calls == first + encode_frame(DATA, END_STREAM, 1, message[16_384:])


def test_reordered_and_fragmented_replies_are_parsed() -> None:
    stream = encode_response(5) + encode_response(1) + encode_response(3)
    request_ids, unparsed = [], b""
    for i in range(0, len(stream), 7):
        parsed = parse_replies(CODEC, unparsed + stream[i : i + 7])
        assert parsed is not None
        request_ids += parsed.request_ids
        unparsed = parsed.unparsed
    assert (request_ids, unparsed) == ([2, 0, 1], b"")


def test_ping_and_settings_are_acknowledged_once() -> None:
    parsed = parse_replies(
        CODEC,
        encode_frame(SETTINGS, 0, 0, bytes(6)) + encode_frame(PING, 0, 0, b"abcdefgh") + encode_frame(SETTINGS, ACK, 0),
    )
    assert parsed == ([], b"", encode_frame(SETTINGS, ACK, 0) + encode_frame(PING, ACK, 0, b"abcdefgh"))


@pytest.mark.parametrize(
    ("data", "message"),
    [
        pytest.param(encode_frame(HEADERS, END_HEADERS | END_STREAM, 1, b"\x88"), "rejected the call", id="no message"),
        pytest.param(encode_frame(RST_STREAM, 0, 1, bytes(4)), "reset the stream", id="RST_STREAM"),
        pytest.param(encode_frame(GOAWAY, 0, 0, bytes(8)), "closed the connection", id="GOAWAY"),
    ],
)
def test_failed_call_is_reported_as_error(monkeypatch: pytest.MonkeyPatch, data: bytes, message: str) -> None:
    assert parse_replies(CODEC, data) is None
    install_fake_socket(monkeypatch)
    assert message in str(GrpcSession(("h", 1), 1.0, pack_ragged(CALLS), 0).decode_error(data))


def test_exceeding_flow_control_window_fails() -> None:
    calls = [pack_call(PUT_HEADERS, encode_put(b"k", bytes(4096)))]
    encode_requests(CODEC, b"", calls, first=0, count=11)
    with pytest.raises(AssertionError, match="flow control"):
        encode_requests(CODEC, b"", calls, first=0, count=12)
