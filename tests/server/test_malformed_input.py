"""Tests that malformed input affects only the connection that sent it."""

import random
from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted.common.limits import HANDSHAKE_BYTES_MAX, HANDSHAKE_TIMEOUT_S
from paxos_twisted.protocol.frames import encode_frame
from tests.server.helpers import (
    NODE_2,
    FakeTransport,
    ServerHarness,
    accept,
    client_hello,
    deposit_request,
    encode,
    heartbeat,
    learn,
    peer_hello,
)

CLIENT_STREAM = b"".join(map(encode_frame, [encode(client_hello()), *(deposit_request(seq) for seq in range(1, 6))]))
JSON_STREAM = b'[100,2,"demo","bank",7]\n[1,7,-1,1,1,[1,3,10]]\n[15,0,[[7,2,[0,3]]]]\n[13,[[1,7,-1,3,1,[1,3,10]]]]\n'
PEER_STREAM = b"".join(
    map(encode_frame, [encode(peer_hello()), encode(accept()), encode(heartbeat()), encode(learn())])
)


def is_closed(transport: FakeTransport) -> bool:
    return transport.is_aborted or transport.is_half_closed


def feed(transport: FakeTransport, data: bytes, rng: random.Random) -> None:
    """Deliver data in random chunks until the connection closes."""
    while data and not is_closed(transport):
        size = rng.randint(1, 1 + len(data))
        transport.protocol.dataReceived(data[:size])
        data = data[size:]


def assert_still_served(server: ServerHarness, client: FakeTransport, peer: FakeTransport) -> None:
    """Assert that the existing client and peer connections still work."""
    assert not is_closed(client)
    server.requests.submitted.clear()
    client.feed_frames(deposit_request(1000, client=1))
    assert [command.seq for _, command in server.requests.submitted] == [1000]
    if server.links.streams[NODE_2].connection is peer.protocol:  # Unless the input was a valid handshake for node 2.
        server.received.clear()
        peer.feed_frames(encode(heartbeat(stamp=1000)))
        assert server.received == [(NODE_2, heartbeat(stamp=1000))]
    server.end_turn()


def attack(data: bytes, rng: random.Random) -> None:
    server = ServerHarness()
    client, peer = server.accept_client(client=1), server.accept_peer(NODE_2)
    attacker = server.accept()
    feed(attacker, data, rng)
    for raw, command in server.requests.submitted:
        assert server.clients.codec.decode(raw) == command
    for src, message in server.received:
        assert src == NODE_2
        assert getattr(message, "sender", NODE_2) == NODE_2
    server.end_turn()
    assert_still_served(server, client, peer)
    attacker.disconnect()
    server.clock.advance(60)
    assert not server.connections.limiter.unauthenticated
    assert attacker.protocol not in server.connections.active


@given(st.binary(max_size=2000), st.randoms(use_true_random=False))
def test_random_bytes(data: bytes, rng: random.Random) -> None:
    attack(data, rng)


@given(st.lists(st.binary(min_size=1, max_size=300), max_size=10), st.randoms(use_true_random=False))
def test_random_frames(payloads: list[bytes], rng: random.Random) -> None:
    attack(b"".join(map(encode_frame, payloads)), rng)


@given(st.booleans(), st.lists(st.binary(min_size=1, max_size=300), max_size=10), st.randoms(use_true_random=False))
def test_random_frames_after_valid_handshake(is_peer: bool, payloads: list[bytes], rng: random.Random) -> None:
    hello = encode(peer_hello()) if is_peer else encode(client_hello())
    attack(b"".join(map(encode_frame, [hello, *payloads])), rng)


def delete_range(data: bytearray, rng: random.Random) -> None:
    start = rng.randrange(len(data))
    del data[start : start + rng.randint(1, 20)]


def flip_bit(data: bytearray, rng: random.Random) -> None:
    data[rng.randrange(len(data))] ^= 1 << rng.randrange(8)


def insert_bytes(data: bytearray, rng: random.Random) -> None:
    start = rng.randrange(len(data))
    data[start:start] = rng.randbytes(rng.randint(1, 20))


def duplicate_range(data: bytearray, rng: random.Random) -> None:
    start = rng.randrange(len(data))
    data[start:start] = data[start : start + rng.randint(1, 60)]


MUTATIONS: list[Callable[[bytearray, random.Random], None]] = [delete_range, flip_bit, insert_bytes, duplicate_range]


@given(
    st.sampled_from([CLIENT_STREAM, PEER_STREAM, JSON_STREAM]),
    st.lists(st.sampled_from(MUTATIONS), min_size=1, max_size=4),
    st.randoms(use_true_random=False),
)
def test_mutated_streams(
    stream: bytes, mutations: list[Callable[[bytearray, random.Random], None]], rng: random.Random
) -> None:
    data = bytearray(stream)
    for mutate in mutations:
        if data:
            mutate(data, rng)
    attack(bytes(data), rng)


@given(st.lists(st.binary(max_size=300), max_size=10), st.randoms(use_true_random=False))
def test_random_lines_after_valid_handshake(lines: list[bytes], rng: random.Random) -> None:
    attack(b"\n".join([JSON_STREAM, *lines]), rng)


def test_incomplete_handshake_times_out() -> None:
    server = ServerHarness()
    idle, slow = server.accept(), server.accept()
    for byte in encode_frame(encode(client_hello()))[:-1]:
        slow.protocol.dataReceived(bytes([byte]))
    server.clock.advance(HANDSHAKE_TIMEOUT_S)
    assert idle.is_aborted
    assert slow.is_aborted
    assert server.connections.rejection_counts == {("client", "timeout"): 2}


def test_oversized_handshake_is_not_buffered() -> None:
    server = ServerHarness()
    attacker = server.accept()
    attacker.protocol.dataReceived((HANDSHAKE_BYTES_MAX + 1).to_bytes(4, "big"))
    assert attacker.is_half_closed
    attacker.protocol.dataReceived(bytes(HANDSHAKE_BYTES_MAX))
    assert not attacker.protocol.buffered_bytes
    json_attacker = server.accept()
    json_attacker.protocol.dataReceived(b"[" * (HANDSHAKE_BYTES_MAX + 1))
    assert json_attacker.is_half_closed
    json_attacker.disconnect()
    assert not json_attacker.protocol.buffered_bytes


def test_handshake_timeout_is_canceled_on_success() -> None:
    server = ServerHarness()
    client = server.accept_client()
    server.clock.advance(3600)
    assert not is_closed(client)
    assert not server.clock.getDelayedCalls()


@pytest.mark.parametrize("payload", [b"\x98" + b"\x91" * 4000, b"\xdd\xff\xff\xff\xff", b"\xdb\xff\xff\xff\xff"])
def test_truncated_msgpack_handshake_is_rejected(payload: bytes) -> None:
    server = ServerHarness()
    attacker = server.accept()
    attacker.feed_frames(payload)
    assert attacker.is_half_closed
    assert server.connections.rejection_counts == {("client", "frame"): 1}


def test_tls_attempt_on_plaintext_port_is_explained() -> None:
    server = ServerHarness()
    attacker = server.accept()
    attacker.protocol.dataReceived(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc")
    (reply,) = attacker.written_frames()
    assert b"received a TLS handshake, but TLS is disabled (security: plaintext)" in reply
