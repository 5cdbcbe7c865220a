"""The signals by which the etcd port tells a client that a write was not applied. See docs/guarantees.md."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from paxos_twisted.apps.etcd.errors import Code
from paxos_twisted.protocol.command import UserChange
from paxos_twisted.security.tls_contexts import ANONYMOUS
from paxos_twisted.server.etcd import failures, pb
from paxos_twisted.server.etcd.transports import http2, server_call
from paxos_twisted.statemachine.users import hash_token
from tests.server.etcd import wire
from tests.server.etcd.clients import UNKNOWN_OUTCOME_CODES
from tests.server.etcd.wire import (
    EtcdNode,
    GrpcClient,
    RawClient,
    add_prefix,
    make_call,
    make_data,
    make_frame,
    make_headers,
    make_post,
)

pytestmark = pytest.mark.integration

PUT = pb.PutRequest(key=b"k")
JSON_PUT = make_post("/v3/kv/put", b'{"key": "aw=="}')
REFUSED_STREAM = 7


@pytest.fixture
def node(tmp_path: Path) -> Iterator[EtcdNode]:
    node = EtcdNode(tmp_path)
    yield node
    node.disconnect_all()
    node.stop()


def count_puts(node: EtcdNode) -> int:
    """Return how often the key was written. This is itself a write, so that it follows all that are pending."""
    client = GrpcClient(node, make_call(1, "Put", pb.PutRequest(key=PUT.key, prev_kv=True)))
    assert client.wait_for_status() == (Code.OK, "")
    return int(pb.PutResponse.FromString(client.messages[1][0]).prev_kv.version)


def start_call(node: EtcdNode, data: bytes = b"") -> GrpcClient:
    """Send the headers of a put on stream 1, and then `data`."""
    client = GrpcClient(node, make_headers(1, "Put") + data)
    node.run_until(lambda: client.is_settled)
    return client


@pytest.mark.parametrize("early_bytes", [0, 20], ids=["new call", "partial headers"])
def test_goaway_of_a_stopping_node_names_the_last_executed_call(node: EtcdNode, early_bytes: int) -> None:
    late_call = make_call(3, "Put", PUT)
    client = start_call(node, late_call[:early_bytes])
    node.port.drain()
    # This arrives in the same turn, before the frame has been written.
    client.protocol.dataReceived(late_call[early_bytes:] + make_data(1, add_prefix(PUT)))
    assert client.wait_for_status(1) == (Code.OK, "")
    assert (client.last_stream_ids, count_puts(node)) == ([1], 1)


PROVOCATIONS = {
    "resets": make_frame(wire.RST_STREAM, 1, bytes(4)) * 100,
    "protocol error": make_frame(wire.DATA, 0),
    "compression error": make_frame(wire.HEADERS, 9999, b"\x80", wire.END_HEADERS),
    "flow control error": make_frame(wire.WINDOW_UPDATE, 0, (2**31 - 1).to_bytes(4)),
}


@pytest.mark.parametrize("name", PROVOCATIONS)
def test_goaway_that_a_client_provokes_covers_all_executed_calls(
    node: EtcdNode, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(http2, "RESETS_PER_S", 0)
    client, stream = start_call(node, make_headers(3, "Watch")), 3
    while not client.last_stream_ids:
        stream += 2
        assert stream < 10_000
        client.unsent += PROVOCATIONS[name] + make_call(stream, "Put", PUT)
        node.run_until(lambda: client.is_settled)
    assert count_puts(node) <= len(range(5, min(stream, *client.last_stream_ids) + 1, 2))


def test_libnghttp2_does_not_limit_resets(node: EtcdNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http2, "RESET_BURST_MAX", 20_000)
    client = start_call(node, PROVOCATIONS["resets"] * 90 + make_call(3, "Put", PUT))
    assert (client.wait_for_status(3), client.last_stream_ids) == ((Code.OK, ""), [])


def test_refused_stream_is_not_executed(node: EtcdNode) -> None:
    excess = 2 * http2.STREAMS_MAX + 1
    block = wire.encode_headers("Put")
    calls = b"".join(make_frame(wire.HEADERS, stream, block, wire.END_HEADERS) for stream in range(1, excess, 2))
    client = GrpcClient(node, calls + make_call(excess, "Put", PUT))
    # Exceeding a limit that the client has acknowledged would be a connection error.
    client.unsent = client.unsent.replace(make_frame(wire.SETTINGS, flags=1), b"", 1)
    node.run_until(lambda: client.is_settled and client.reset_codes)
    assert (client.reset_codes, count_puts(node)) == ({excess: REFUSED_STREAM}, 0)


def test_request_behind_connection_close_is_not_executed(node: EtcdNode) -> None:
    client = RawClient(node, JSON_PUT[:-1])
    node.run_until(lambda: client.is_settled)
    node.port.drain()
    client.unsent += JSON_PUT[-1:] + JSON_PUT
    node.run_until(lambda: client.is_closed)
    assert b"Connection: close" in client.output
    assert client.output.count(b"HTTP/1.1 ") == count_puts(node) == 1


def test_malformed_request_does_not_fail_the_previous_one(node: EtcdNode) -> None:
    client = RawClient(node, JSON_PUT + b"\0\r\n\r\n")
    node.run_until(lambda: client.is_closed)
    assert (client.output.split()[1], count_puts(node)) == (b"200", 1)


def test_write_whose_response_is_too_large_is_not_reported_as_rejected(
    node: EtcdNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server_call, "RESPONSE_BYTES_MAX", 100_000)
    steps = [{"request_put": {"key": PUT.key, "value": bytes(50_000)}}, *[{"request_range": {"key": PUT.key}}] * 60]
    code, _ = GrpcClient(node, make_call(1, "Txn", pb.TxnRequest(success=steps))).wait_for_status()
    assert count_puts(node) == 1
    assert code in UNKNOWN_OUTCOME_CODES


def test_write_without_a_leader_is_not_executed(node: EtcdNode) -> None:
    freshness = node.port.context.handlers._freshness
    with pytest.MonkeyPatch.context() as patch:
        for name, value in {"update": lambda now: None, "is_ready": False, "outage": failures.NO_LEADER}.items():
            patch.setattr(freshness, name, value)
        status = GrpcClient(node, make_call(1, "Put", PUT, [("hasleader", "true")])).wait_for_status()
    assert (status, count_puts(node)) == ((Code.UNAVAILABLE, "etcdserver: no leader"), 0)


def test_only_unexecuted_writes_fail_authentication(node: EtcdNode) -> None:
    """The Go client logs in again after these errors, and resends the write."""
    driver, outcomes = node.service.replica.components.driver, list[str]()
    driver.change_users(UserChange("1", 1, "set", "a", ("all",)), outcomes.append)
    driver.change_users(
        UserChange("2", 1, "token", "a", (), token_hash=hash_token("a:b"), expires_ms=1 << 50), outcomes.append
    )
    node.run_until(lambda: len(outcomes) == 2)
    token = [("token", "a:b")]
    client = GrpcClient(node, make_headers(1, "Put", token), ANONYMOUS)
    node.run_until(lambda: client.is_settled)
    driver.change_users(UserChange("3", 1, "revoke", "a", ()), outcomes.append)
    client.protocol.dataReceived(make_data(1, add_prefix(PUT)))  # The token is revoked while this write is pending.
    is_acknowledged = client.wait_for_status(1) == (Code.OK, "")
    client = GrpcClient(node, make_call(3, "Put", PUT, token) + make_call(5, "Put", PUT), ANONYMOUS)
    assert client.wait_for_status(3) == (Code.UNAUTHENTICATED, "etcdserver: invalid auth token")
    assert client.wait_for_status(5) == (Code.INVALID_ARGUMENT, "etcdserver: user name is empty")
    assert count_puts(node) == is_acknowledged
