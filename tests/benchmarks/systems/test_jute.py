"""Byte-level tests for the ZooKeeper client."""

import struct

import pytest

from benchmarks.compiled import pack_ragged
from benchmarks.load import LoadError
from benchmarks.systems.jute import (
    JuteSession,
    encode_close_session,
    encode_connect,
    encode_create,
    encode_set_data,
)
from tests.benchmarks.fake_socket import install_fake_socket
from tests.benchmarks.protocol_helpers import encode_requests, parse_replies

STAT = bytes(68)
EMPTY_BODIES = pack_ragged([b""])


def encode_reply(xid: int, error: int = 0, body: bytes = STAT) -> bytes:
    """Encode a server reply: length, xid, zxid, error code and record."""
    unparsed = struct.pack(">iqi", xid, 5, error) + body
    return struct.pack(">i", len(unparsed)) + unparsed


@pytest.mark.parametrize(
    ("packet", "expected"),
    [
        pytest.param(
            encode_connect(),
            "0000002d 00000000 0000000000000000 00007530 0000000000000000 00000010" + "00" * 16 + "00",
            id="connect: version 0, zxid 0, 30 s timeout, no session ID, empty password, read-write",
        ),
        pytest.param(
            encode_requests(JuteSession.codec, b"", [encode_set_data("/k1", b"ab")], first=7, count=1),
            "00000019 00000007 00000005 00000003 2f6b31 00000002 6162 ffffffff",
            id="setData: xid 7, opcode 5, path, value, any version",
        ),
        pytest.param(
            encode_requests(JuteSession.codec, b"", [encode_create("/a", b"x")], first=3, count=1),
            "00000032 00000003 00000001 00000002 2f61 00000001 78"
            " 00000001 0000001f 00000005 776f726c64 00000006 616e796f6e65 00000000",
            id="create: xid 3, opcode 1, path, value, open ACL, persistent",
        ),
        pytest.param(encode_close_session(9), "00000008 00000009 fffffff5", id="closeSession: xid 9, opcode -11"),
    ],
)
def test_golden_bytes(packet: bytes, expected: str) -> None:
    assert packet.hex() == expected.replace(" ", "")


def test_fragmented_replies_are_parsed() -> None:
    stream, request_ids, unparsed = b"".join(map(encode_reply, (1, 2, 3))), [], b""
    for i in range(0, len(stream), 50):
        parsed = parse_replies(JuteSession.codec, unparsed + stream[i : i + 50])
        assert parsed is not None
        request_ids += parsed.request_ids
        unparsed = parsed.unparsed
    assert (request_ids, unparsed) == ([1, 2, 3], b"")


def test_requests_cycle_through_znodes() -> None:
    bodies = [encode_set_data(f"/{i}", b"") for i in range(3)]
    size = (4 + len(bodies[0])).to_bytes(4, "big")
    expected = size + b"\0\0\0\2" + bodies[0] + size + b"\0\0\0\3" + bodies[1]
    assert encode_requests(JuteSession.codec, b"", bodies, first=2, count=2, first_body=1) == expected


def test_error_reply_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    error_reply = encode_reply(1, -101, b"")
    assert parse_replies(JuteSession.codec, error_reply) is None
    install_fake_socket(monkeypatch)
    assert "error -101" in str(JuteSession(("", 0), 1.0, EMPTY_BODIES, 0).decode_error(error_reply))


@pytest.mark.parametrize(
    ("response", "is_accepted"),
    [
        pytest.param(struct.pack(">iiiqi", 36, 0, 30000, 1, 16) + bytes(16) + b"\0", True, id="session granted"),
        pytest.param(struct.pack(">iiiqi", 36, 0, 0, 0, 16) + bytes(16) + b"\0", False, id="timeout 0 means rejection"),
        pytest.param(b"", False, id="a server without a quorum disconnects"),
    ],
)
def test_handshake(monkeypatch: pytest.MonkeyPatch, response: bytes, is_accepted: bool) -> None:
    fake = install_fake_socket(monkeypatch)
    session = JuteSession(("", 0), 1.0, EMPTY_BODIES, 0)
    assert fake.sent == encode_connect()
    fake.incoming = [response[:7], response[7:]] if response else []
    if is_accepted:
        session.finish_handshake()
    else:
        with pytest.raises(LoadError):
            session.finish_handshake()
