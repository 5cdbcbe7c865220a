"""Tests for connection eviction and the client memory budget."""

import gc
import weakref

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted.common.limits import (
    CLIENT_CONNECTIONS_MAX,
    CLIENT_FRAME_BYTES_MAX,
    CLIENT_MEMORY_BYTES_MAX,
    DESCRIPTORS_RESERVED,
    HANDSHAKES_MAX,
    OPERATOR_CONNECTIONS_MAX,
)
from paxos_twisted.common.principal import Principal
from paxos_twisted.protocol.command import UserChange
from paxos_twisted.protocol.frames import FrameReader, encode_frame
from paxos_twisted.server.net.connection_limits import (
    DESIRED_FD_LIMIT,
    MEMORY_CHECK_INTERVAL_BYTES,
    ConnectionLimiter,
    RejectionLog,
)
from tests.server.helpers import (
    NODE_1,
    FakeTransport,
    ServerHarness,
    deposit_request,
    read_handshake,
)

OPERATOR = Principal("demo", "user", "operator")


@pytest.fixture
def server() -> ServerHarness:
    """Create a server with capacity for three clients."""
    harness = ServerHarness()
    harness.connections.limiter.clients.capacity = 3
    return harness


def total_buffered_bytes(server: ServerHarness) -> int:
    """Return the memory used by client and unauthenticated connections."""
    limiter = server.connections.limiter
    return sum(connection.buffered_bytes for pool in (limiter.unauthenticated, limiter.clients) for connection in pool)


def test_memory_of_unauthenticated_connections_has_its_own_limit(server: ServerHarness) -> None:
    operator, stranger = server.accept_client(OPERATOR), server.accept()
    for size, is_evicted in (1000, False), (CLIENT_MEMORY_BYTES_MAX // 2, True):
        operator.protocol.pending_bytes, stranger.protocol.pending_bytes = CLIENT_MEMORY_BYTES_MAX - 999, size
        server.connections.limiter.enforce_memory_limit()
        assert (operator.is_aborted, stranger.is_aborted) == (False, is_evicted)


@pytest.mark.parametrize("resource", ["connections", "bytes"])
def test_heaviest_user_is_evicted_first(server: ServerHarness, resource: str) -> None:
    for name in "ann", "ben":
        server.clients.users.apply(UserChange("", 0, "set", name))
    ann, *ben_connections = [server.accept_client(Principal("demo", "user", name, 1)) for name in ("ann", "ben", "ben")]
    if resource == "connections":
        server.accept_client(Principal("demo", "user", "ben", 1))
    else:
        limiter = server.connections.limiter
        limiter.external_memory_usage = lambda: [
            (connection, CLIENT_MEMORY_BYTES_MAX * 2 // 5) for connection in limiter.clients
        ]
        limiter.enforce_memory_limit()
    assert [connection.is_aborted for connection in (ann, *ben_connections)] == [False, True, False]


def test_only_an_accepted_handshake_lifts_the_tls_limits(
    server: ServerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    lifted: list[FakeTransport] = []

    def set_authenticated(transport: FakeTransport) -> None:
        lifted.append(transport)

    monkeypatch.setattr(FakeTransport, "set_authenticated", set_authenticated, raising=False)
    server.accept_client(Principal("demo", "user", "unknown", 1))
    assert lifted == [server.accept_client(OPERATOR), server.accept_peer()]


def test_closing_client_is_evicted_first(server: ServerHarness) -> None:
    clients = [server.accept_client(client=client_id) for client_id in range(3)]
    clients[2].protocol.finish()
    server.accept_client(client=3)
    assert [connection.is_aborted for connection in clients] == [False, False, True]


def test_waiting_connections_borrow_the_places_that_clients_do_not_use(server: ServerHarness) -> None:
    limiter = server.connections.limiter
    assert limiter.get_waiting_capacity() == limiter.handshake_capacity.waiting + 3
    server.accept_client()
    assert limiter.get_waiting_capacity() == limiter.handshake_capacity.waiting + 2


def test_least_recently_active_client_is_evicted(server: ServerHarness) -> None:
    clients = [server.accept_client(client=client_id) for client_id in range(3)]
    clients[0].feed_frames(deposit_request(client=0))
    new_client = server.accept_client(client=3)
    assert read_handshake(new_client).reply == read_handshake(clients[0]).reply
    assert [connection.is_aborted for connection in clients] == [False, True, False]


def test_partial_frame_does_not_reset_idle_time(server: ServerHarness) -> None:
    clients = [server.accept_client(client=client_id) for client_id in range(3)]
    clients[0].protocol.dataReceived(encode_frame(deposit_request(client=0))[:-1])
    server.accept_client(client=3)
    assert clients[0].is_aborted


def test_event_delivery_resets_idle_time(server: ServerHarness) -> None:
    clients = [server.accept_client(client=client_id) for client_id in range(3)]
    subscriber = next(iter(server.clients.streams))
    subscriber.send_events(b"news")
    server.accept_client(client=3)
    assert [connection.is_aborted for connection in clients] == [False, True, False]


def test_operators_have_reserved_pool(server: ServerHarness) -> None:
    operator = server.accept_client(OPERATOR)
    for client_id in range(10):
        server.accept_client(client=client_id)
    assert not operator.is_aborted


def test_excess_operator_uses_client_pool(server: ServerHarness) -> None:
    server.connections.limiter.operators.capacity = 2
    clients = [server.accept_client(client=client_id) for client_id in range(3)]
    operators = [server.accept_client(OPERATOR) for _ in range(3)]
    assert [connection.is_aborted for connection in (*clients, *operators)] == [True] + 5 * [False]


def test_plaintext_clients_do_not_use_operator_pool() -> None:
    server = ServerHarness()
    server.accept_client(token="anything")
    assert not server.connections.limiter.operators


def test_shutdown_does_not_evict_closing_connections(server: ServerHarness) -> None:
    clients = [server.accept_client(client=client_id) for client_id in range(3)]
    server.connections.finish_all()
    assert all(client.is_half_closed and not client.is_aborted for client in clients)


def test_disconnect_releases_pool_capacity(server: ServerHarness) -> None:
    for client_id in range(20):
        client = server.accept_client(client=client_id)
        client.disconnect()
    assert not server.connections.rejection_counts
    assert not any((server.connections.limiter.unauthenticated, server.connections.limiter.clients))


# Memory budget


def send_partial_frame(transport: FakeTransport, size: int = CLIENT_FRAME_BYTES_MAX) -> None:
    """Send the start of a maximum-size frame."""
    transport.protocol.dataReceived(CLIENT_FRAME_BYTES_MAX.to_bytes(4, "big") + bytes(size - 1))


def test_partial_frames_share_budget_without_evicting_active_client() -> None:
    server = ServerHarness()
    active_client = server.accept_client(client=1)
    for client_id in range(3 * CLIENT_MEMORY_BYTES_MAX // CLIENT_FRAME_BYTES_MAX):
        send_partial_frame(server.accept_client(client=2 + client_id))
        active_client.feed_frames(deposit_request(1 + client_id, client=1))
        assert total_buffered_bytes(server) <= CLIENT_MEMORY_BYTES_MAX + MEMORY_CHECK_INTERVAL_BYTES
    assert not active_client.is_aborted
    assert server.connections.rejection_counts.keys() == {("client", "memory")}


def test_idle_clients_are_evicted_before_larger_active_client(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.server.net.connection_limits.CLIENT_MEMORY_BYTES_MAX", 1_000_000)
    server = ServerHarness()
    idle_clients = [server.accept_client(client=client_id) for client_id in range(99)]
    for connection in idle_clients:
        send_partial_frame(connection, 9_950)
    busy = server.accept_client(client=1000)
    send_partial_frame(busy, 20_000)
    server.connections.limiter.enforce_memory_limit()
    assert not busy.is_aborted
    assert [connection.is_aborted for connection in idle_clients] == [True] + 98 * [False]


def test_unread_replies_count_toward_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.server.net.connection_limits.CLIENT_MEMORY_BYTES_MAX", 100_000)
    server = ServerHarness()
    slow_reader, other = server.accept_client(client=1), server.accept_client(client=2)
    slow_reader.producer.pauseProducing()
    slow_reader.protocol.send(bytes(200_000))
    server.connections.limiter.enforce_memory_limit()
    assert (slow_reader.is_aborted, other.is_aborted) == (True, False)


def test_queued_requests_count_toward_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.server.net.connection_limits.CLIENT_MEMORY_BYTES_MAX", 1000)
    server = ServerHarness()
    server.requests.is_congested = True
    heavy_client, other = server.accept_client(client=1), server.accept_client(client=2)
    heavy_client.feed_frames(*(deposit_request(seq, client=1) for seq in range(1, 100)))
    other.feed_frames(deposit_request(client=2))
    server.connections.limiter.enforce_memory_limit()
    assert (heavy_client.is_aborted, other.is_aborted) == (True, False)
    assert server.clients.local_node.node == NODE_1


def test_sessions_count_toward_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.server.net.connection_limits.CLIENT_MEMORY_BYTES_MAX", 100_000)
    server = ServerHarness()
    heavy_client, other = server.accept_client(client=1), server.accept_client(client=2)
    heavy_client.feed_frames(*(deposit_request(client=client_id) for client_id in range(1000)))
    server.connections.limiter.enforce_memory_limit()
    assert (heavy_client.is_aborted, other.is_aborted) == (True, False)


@given(st.lists(st.integers(1, 5000), min_size=1, max_size=300))
def test_fragmented_frame_has_bounded_overhead(sizes: list[int]) -> None:
    reader = FrameReader(1 << 30)
    assert not list(reader.feed((1 << 29).to_bytes(4, "big")))
    for size in [*sizes, *[1] * 500]:
        assert not list(reader.feed(bytes(size)))
    assert reader.buffered_bytes == 4 + sum(sizes) + 500
    assert len(reader._chunks) <= max(64, reader.buffered_bytes // 1024) + 1


# File descriptors


@pytest.mark.parametrize("fd_limit", [64, 512, 1024, 4096, DESIRED_FD_LIMIT, 1 << 20])
def test_pools_leave_reserved_descriptors(fd_limit: int) -> None:
    limiter = ConnectionLimiter(RejectionLog({}), fd_limit)
    assert min(*limiter.handshake_capacity, limiter.clients.capacity) >= 2
    if fd_limit >= 512:
        used_fds = sum(limiter.handshake_capacity) + limiter.clients.capacity + limiter.operators.capacity
        assert used_fds <= fd_limit - DESCRIPTORS_RESERVED
    if fd_limit >= DESIRED_FD_LIMIT:
        assert (limiter.handshake_capacity.native, limiter.clients.capacity, limiter.operators.capacity) == (
            HANDSHAKES_MAX,
            CLIENT_CONNECTIONS_MAX,
            OPERATOR_CONNECTIONS_MAX,
        )


# Reference cycles


def test_closed_connection_is_freed_without_cyclic_gc(server: ServerHarness) -> None:
    unauthenticated, client = server.accept(), server.accept_client()
    send_partial_frame(client)
    client.feed_frames(deposit_request())
    server.end_turn()
    references = [weakref.ref(connection.protocol) for connection in (unauthenticated, client)]
    gc.disable()
    try:
        for connection in (unauthenticated, client):
            connection.disconnect()
            connection.protocol = connection.producer = None
        assert [reference() for reference in references] == [None, None]
    finally:
        gc.enable()
