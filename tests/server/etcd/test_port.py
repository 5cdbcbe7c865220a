"""The etcd port's framing, flow control and limits, against well-behaved and hostile clients."""

import gc
import json
import weakref
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import hpack
import pytest
from google.protobuf import json_format
from google.protobuf.message import Message
from twisted.logger import capturedLogs
from wsproto.events import CloseConnection, Ping, Pong, TextMessage

from paxos_twisted.apps.etcd.errors import Code, RpcError
from paxos_twisted.security.tls_contexts import ANONYMOUS
from paxos_twisted.server.etcd import api, pb
from paxos_twisted.server.etcd.transports import connection, http2, pacer, server_call
from paxos_twisted.server.etcd.transports.authority import AuthorityFilter
from paxos_twisted.server.etcd.transports.json_codec import encode_response
from paxos_twisted.server.etcd.transports.protobuf_codec import decode_request
from paxos_twisted.server.net import connection_limits
from tests.server.etcd import wire
from tests.server.etcd.wire import (
    EtcdNode,
    GrpcClient,
    RawClient,
    WebSocketClient,
    add_prefix,
    make_call,
    make_data,
    make_frame,
    make_headers,
    make_post,
)

pytestmark = pytest.mark.integration

TURN_S_MAX = 0.25
"""A third of the default failure detector timeout."""

MIB = 1024 * 1024
PUT = pb.PutRequest(key=b"k")
PROGRESS = pb.WatchRequest(progress_request={})
CHUNKED = b"POST %s HTTP/1.1\r\nHost: node\r\nTransfer-Encoding: chunked\r\n\r\n"
VERSION = b"GET /version HTTP/1.1\r\nHost: node\r\n\r\n"


@pytest.fixture(scope="module")
def shared_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdNode]:
    node = EtcdNode(tmp_path_factory.mktemp("port"))
    gc.disable()  # Collecting the test runner's heap would count as a long turn.
    yield node
    gc.enable()
    node.stop()


@pytest.fixture
def node(shared_node: EtcdNode) -> Iterator[EtcdNode]:
    """Provide the node, and check that the test causes no long turn, internal error or leaked call."""
    shared_node.longest_turn_s = 0
    with capturedLogs() as events:
        yield shared_node
        shared_node.disconnect_all()
    assert not [event["log_failure"].getTraceback() for event in events if "log_failure" in event]
    assert shared_node.longest_turn_s < TURN_S_MAX
    methods = shared_node.port.context.method_metrics.values()
    shared_node.run_until(lambda: all(method.started == sum(method.handled.values()) for method in methods))


def call(node: EtcdNode, name: str, request: Message) -> bytes:
    client = GrpcClient(node, make_call(1, name, request))
    assert client.wait_for_status() == (0, "")
    return client.messages[1][0]


def open_watch(node: EtcdNode, key: bytes) -> GrpcClient:
    client = GrpcClient(node, make_call(1, "Watch", pb.WatchRequest(create_request={"key": key}), end=False))
    node.run_until(lambda: client.messages[1])
    return client


def fetch(node: EtcdNode, request: bytes) -> tuple[int, bytes]:
    client = RawClient(node, request)
    node.run_until(lambda: b"}" in client.output)
    return int(client.output.split()[1]), client.output.partition(b"\r\n\r\n")[2]


def make_chunk(data: bytes) -> bytes:
    return b"%x\r\n%s\r\n" % (len(data), data)


def repeat_streams(
    count: int, make_frames: Callable[[int], bytes], name: str = "Put", extra: wire.Headers = ()
) -> bytes:
    """Open streams whose headers, after the first, consist only of references to the HPACK table."""
    encoder = hpack.Encoder()
    first, later = (wire.encode_headers(name, extra, encoder) for _ in range(2))
    return b"".join(
        make_frame(wire.HEADERS, stream, first if stream == 1 else later, wire.END_HEADERS) + make_frames(stream)
        for stream in range(1, 2 * count, 2)
    )


def make_reset(stream: int) -> bytes:
    return make_frame(wire.RST_STREAM, stream, (8).to_bytes(4))


# gRPC


def test_call_may_arrive_one_byte_at_a_time(node: EtcdNode) -> None:
    client = GrpcClient(node, make_call(1, "Put", PUT))
    while client.unsent:
        client.protocol.dataReceived(bytes((client.unsent.pop(0),)))
    assert client.wait_for_status() == (0, "")


@pytest.mark.parametrize(
    ("name", "body", "code", "text"),
    [
        ("Put", b"", Code.INTERNAL, "exactly one"),
        ("Put", add_prefix(PUT) * 2, Code.INTERNAL, "exactly one"),
        ("Put", add_prefix(PUT)[:-1], Code.INTERNAL, "exactly one"),
        ("Put", add_prefix(b"\xff"), Code.INTERNAL, "unmarshalling"),
        ("Put", b"\1" + add_prefix(PUT)[1:], Code.UNIMPLEMENTED, "compressed"),
        ("Put", b"\0\xff\xff\xff\xff", Code.RESOURCE_EXHAUSTED, "larger than max (4294967295 vs. 2097152)"),
        ("Watch", MIB.to_bytes(5), Code.RESOURCE_EXHAUSTED, "larger than max"),
        ("Watch", b"\0\0", Code.INTERNAL, "ended within"),
        ("/100%", b"", Code.UNIMPLEMENTED, "does not implement"),
    ],
)
def test_bad_call_fails_alone(node: EtcdNode, name: str, body: bytes, code: Code, text: str) -> None:
    client = GrpcClient(node, make_headers(1, name) + make_data(1, body) + make_call(3, "Put", PUT))
    status, message = client.wait_for_status()
    assert status == code
    assert text in message
    assert client.wait_for_status(3) == (0, "")


def test_deadline_ends_only_its_call(node: EtcdNode) -> None:
    frames = make_headers(1, "Watch", [("grpc-timeout", "200M")]) + make_headers(3, "Watch", [("grpc-timeout", "200m")])
    client = GrpcClient(node, frames)
    assert client.wait_for_status(3)[0] == Code.DEADLINE_EXCEEDED
    assert not client.headers[1]


def test_slow_bodies_time_out(node: EtcdNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_call, "BODY_TIMEOUT_S", 0.01)
    assert GrpcClient(node, make_headers(1, "Put")).wait_for_status()[0] == Code.DEADLINE_EXCEEDED
    assert fetch(node, make_post("/v3/kv/put", b"{}")[:-1])[0] == 504


def test_slow_watchers_buffer_little_and_lose_nothing(node: EtcdNode) -> None:
    watcher = open_watch(node, b"s")
    watcher.unsent += wire.set_stream_window(0)
    json_watcher = RawClient(node, make_post("/v3/watch", b'{"create_request": {"key": "cw=="}}'))
    node.run_until(lambda: b"created" in json_watcher.output)
    json_watcher.producer.pauseProducing()
    for _ in range(60):
        call(node, "Put", pb.PutRequest(key=b"s", value=bytes(60_000)))
    assert max(watcher.protocol.buffered_bytes, json_watcher.protocol.buffered_bytes) < 2 * MIB
    assert b"events" not in json_watcher.output

    def list_versions() -> list[int]:
        return [event.kv.version for data in watcher.messages[1] for event in pb.WatchResponse.FromString(data).events]

    watcher.unsent += wire.set_stream_window(wire.LARGE_WINDOW)
    json_watcher.producer.resumeProducing()
    node.run_until(lambda: list_versions() == list(range(1, 61)) and json_watcher.output.count(b'"kv"') == 60)


def test_blocked_stream_gets_no_window_until_it_reads(node: EtcdNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http2, "STREAM_BUFFER_BYTES", 100)
    requests = add_prefix(pb.WatchRequest(create_request={"key": bytes(http2.STREAM_WINDOW_BYTES // 64)})) * 60
    client = GrpcClient(node, wire.set_stream_window(0) + make_headers(1, "Watch") + make_data(1, requests, end=False))
    node.run_until(lambda: client.is_settled)
    call(node, "Put", PUT)
    assert wire.WINDOW_UPDATE not in client.frame_kinds[1]
    client.unsent += wire.set_stream_window(wire.LARGE_WINDOW)
    node.run_until(lambda: len(client.messages[1]) == 60 and wire.WINDOW_UPDATE in client.frame_kinds[1])


def test_client_may_cancel_all_of_its_calls(node: EtcdNode) -> None:
    client = GrpcClient(node, repeat_streams(http2.STREAMS_MAX, make_reset) + make_call(9999, "Put", PUT))
    assert client.wait_for_status(9999) == (0, "")


def test_calls_are_counted_under_etcd_names(node: EtcdNode) -> None:
    GrpcClient(node, make_call(1, "LeaseRevoke", pb.LeaseRevokeRequest(ID=1))).wait_for_status()
    labels = {"grpc_type": "unary", "grpc_service": "etcdserverpb.Lease", "grpc_method": "LeaseRevoke"}
    get_value = node.service.monitor.registry.get_sample_value
    assert get_value("grpc_server_handled_total", labels | {"grpc_code": "NotFound"}) == 1
    assert (
        get_value("grpc_server_started_total", labels) == get_value("grpc_server_handling_seconds_count", labels) == 1
    )


def test_history_cannot_be_watched_until_its_replay_is_verified(node: EtcdNode) -> None:
    call(node, "Put", PUT)
    request = pb.WatchRequest(create_request={"key": PUT.key, "start_revision": 1})
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(node.service.replica.components.driver._verifier, "_is_comparing", True)
        watcher = GrpcClient(node, make_call(1, "Watch", request, end=False))
        node.run_until(lambda: watcher.frame_kinds[1])
    assert not watcher.messages[1]
    assert watcher.wait_for_status() == (Code.UNAVAILABLE, "etcdserver: server stopped")
    open_watch(node, PUT.key)


def test_shutdown_sends_goaway_and_ends_streams(tmp_path: Path) -> None:
    node = EtcdNode(tmp_path)
    watcher, json_watcher = open_watch(node, b"k"), RawClient(node, make_post("/v3/watch", b"{}"))
    call(node, "Put", PUT)
    node.stop()
    assert wire.GOAWAY in watcher.frame_kinds[0]
    assert watcher.wait_for_status() == (Code.UNAVAILABLE, "etcdserver: server stopped")
    assert b"etcdserver: server stopped" in json_watcher.output


# JSON gateway

BAD_REQUESTS = {
    "syntax": (make_post("/v3/kv/put", b"{"), 400),
    "stream syntax": (make_post("/v3/watch", b"{"), 400),
    "not an object": (make_post("/v3/kv/txn", b"[]"), 400),
    "base64": (make_post("/v3/kv/txn", b'{"success": [{"requestPut": {"key": "YWJj!"}}]}'), 400),
    "deep": (make_post("/v3/kv/txn", b"[" * 4000), 400),
    "deep stream": (make_post("/v3/watch", b"[" * 100_000), 400),
    "deep transaction": (make_post("/v3/kv/txn", b'{"success":[{"request_txn":' * 200 + b"{}" + b"}]}" * 200), 400),
    "wide": (make_post("/v3/kv/txn", b'{"compare":[' + b"{}," * 500_000 + b"{}]}"), 400),
    "long number": (make_post("/v3/lease/grant", b'{"TTL":"' + b"9" * MIB + b'"}'), 400),
    "compressed": (make_post("/v3/kv/put", b"\x1f\x8b\x08", "Content-Encoding: gzip\r\n"), 400),
    "huge length": (b"POST /v3/kv/put HTTP/1.1\r\nHost: node\r\nContent-Length: 9999999999\r\n\r\n", 429),
    "huge chunk": (CHUNKED % b"/v3/kv/put" + make_chunk(bytes(3 * MIB)), 429),
    "huge stream message": (CHUNKED % b"/v3/watch" + make_chunk(b'"' + b"a" * 200_000), 429),
    "endless header": (b"GET / HTTP/1.1\r\nA: " + b"a" * 50_000, 431),
    "many headers": (make_post("/v3/kv/put", b"{}", "A: a\r\n" * 100), 431),
    "web page": (make_post("/v3/kv/put", b'{"key": "YQ=="}', "Origin: https://example.com\r\n"), 403),
    "method": (b"GET /v3/kv/range HTTP/1.0\r\n\r\n", 405),
    "unsupported": (make_post("/v3/auth/enable", b"{}"), 501),
    "unknown": (b"GET /v2/keys HTTP/1.0\r\n\r\n", 404),
}


@pytest.mark.parametrize("name", BAD_REQUESTS)
def test_bad_json_request_gets_a_short_error(node: EtcdNode, name: str) -> None:
    request, expected_status = BAD_REQUESTS[name]
    status, body = fetch(node, request)
    assert status == expected_status
    assert "error" in json.loads(body)
    assert len(body) < 2000


def test_pipelined_requests_are_answered_in_order(node: EtcdNode) -> None:
    put = make_post("/v3/kv/put", b'{"key": "cA==", "value": "cQ=="}')
    get = make_post("/v3beta/kv/range", b'{"key": "cA=="}')
    client = RawClient(node, put + make_post("/unknown", b"body") + get + b"GET /health HTTP/1.0\r\n\r\n")
    node.run_until(lambda: client.is_closed)
    bodies = [json.loads(response.partition(b"\r\n\r\n")[2]) for response in client.output.split(b"HTTP/1.1 ")[1:]]
    assert (bodies[1]["code"], bodies[2]["kvs"][0]["value"], bodies[3]["health"]) == (Code.NOT_FOUND, "cQ==", "true")


def test_json_stream_is_bidirectional(node: EtcdNode) -> None:
    client = RawClient(node, CHUNKED % b"/v3/lease/keepalive" + make_chunk(b'{"ID": 1}\n{"ID": 2}{"I'))
    node.run_until(lambda: client.output.count(b'{"result":') == 2)
    client.unsent += make_chunk(b'D": 3}\n') + make_chunk(b"")
    node.run_until(lambda: client.output.endswith(b'"ID":"3"}}\n\r\n0\r\n\r\n'))


@pytest.mark.parametrize(
    "message",
    [
        pb.WatchResponse(watch_id=-1, canceled=True, cancel_reason='"é\n', events=[{}, {"type": "DELETE", "kv": {}}]),
        pb.LeaseTimeToLiveResponse(header={"cluster_id": 2**64 - 1}, keys=[b"", b"\xff\xfe"]),
        pb.TxnResponse(responses=[{"response_txn": {"responses": [{"response_put": {}}]}}]),
    ],
)
def test_json_encoding_matches_protobuf(message: Message) -> None:
    expected = json_format.MessageToDict(message, preserving_proto_field_name=True)
    assert json.loads(encode_response(message)) == expected


def test_health_checks_follow_readiness_without_credentials(node: EtcdNode) -> None:
    watcher = GrpcClient(node, make_call(1, "HealthWatch", b""), ANONYMOUS)

    def probe(change_count: int) -> list[int]:
        node.run_until(lambda: len(watcher.messages[1]) == change_count)
        checker = GrpcClient(node, make_call(1, "HealthCheck", b""), ANONYMOUS)
        clients = [RawClient(node, b"GET /%s HTTP/1.0\r\n\r\n" % path, ANONYMOUS) for path in (b"livez", b"readyz")]
        node.run_until(lambda: checker.messages[1] and all(client.output for client in clients))
        assert checker.messages[1] == watcher.messages[1][-1:]
        status = pb.HealthCheckResponse.FromString(checker.messages[1][0]).status
        return [status, *(int(client.output.split()[1]) for client in clients)]

    assert probe(1) == [pb.ServingStatus.SERVING, 200, 200]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(node.service.replica.components.driver.reads, "is_fresh", lambda _: False)
        assert probe(2) == [pb.ServingStatus.NOT_SERVING, 200, 503]
    assert probe(3) == [pb.ServingStatus.SERVING, 200, 200]


def test_periodic_check_corrects_health_streams_over_several_ticks(
    node: EtcdNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A stream can report a status that no tick observes, so no change of status corrects it."""
    handlers, streams = node.port.context.handlers, (1, 3, 5)
    monkeypatch.setattr(api, "SWEEP_STEPS_PER_TICK", 1)
    monkeypatch.setattr(handlers._freshness, "update", lambda now: None)
    client = GrpcClient(node, b"".join(make_call(stream, "HealthWatch", b"") for stream in streams), ANONYMOUS)
    node.run_until(lambda: all(client.messages[stream] for stream in streams))
    with monkeypatch.context() as patch:
        patch.setattr(handlers._freshness, "is_ready", not handlers._freshness.is_ready)
        for health in handlers._health_streams:
            health.on_writable()

    def count_corrected() -> int:
        return sum(client.messages[stream][2:] == client.messages[stream][:1] for stream in streams)

    node.run_until(count_corrected)
    assert count_corrected() < len(streams)
    node.run_until(lambda: count_corrected() == len(streams))


def test_goaway_of_a_go_client_is_not_a_rejection(node: EtcdNode) -> None:
    rejections = dict(node.connections.rejection_counts)
    client = GrpcClient(node, make_call(1, "Put", PUT))
    client.wait_for_status()
    client.unsent += make_frame(wire.GOAWAY, 0, (1).to_bytes(4) + bytes(4) + b"client transport shutdown")
    node.run_until(lambda: client.is_closed)
    assert node.connections.rejection_counts == rejections


# Pacing


def fill(node: EtcdNode, prefix: bytes, count: int, value: bytes) -> Message:
    """Write keys, and return the request for their range."""
    for number in range(count):
        put = json_format.MessageToJson(pb.PutRequest(key=b"%s/%d" % (prefix, number), value=value))
        assert fetch(node, make_post("/v3/kv/put", put.encode()))[0] == 200  # `GrpcClient` would exceed its window.
    return pb.RangeRequest(key=prefix + b"/", range_end=prefix + b"0")


@pytest.mark.parametrize("size", [1, MIB])
def test_range_stream_has_the_result_of_range(node: EtcdNode, size: int) -> None:
    request = fill(node, b"stream", 3, bytes(size))
    streamed = pb.RangeStreamResponse.FromString(call(node, "RangeStream", request))
    assert streamed.range_response == pb.RangeResponse.FromString(call(node, "Range", request))


def test_slow_readers_buffer_little_and_see_one_revision(node: EtcdNode) -> None:
    request = fill(node, b"slow", 40, bytes(200_000))
    expected = pb.RangeResponse.FromString(call(node, "Range", request))
    reader = GrpcClient(node, wire.set_stream_window(0) + make_call(1, "Range", request))
    json_reader = RawClient(node, make_post("/v3/kv/range", json_format.MessageToJson(request).encode()))
    node.run_until(lambda: json_reader.written)
    json_reader.producer.pauseProducing()
    node.run_until(lambda: reader.headers[1])
    call(node, "DeleteRange", pb.DeleteRangeRequest(key=request.key, range_end=request.range_end))
    fill(node, b"slow", 3, b"new")
    store = node.service.replica.components.clients.application.store
    call(node, "Compact", pb.CompactionRequest(revision=store.revision))
    node.run_until(lambda: store.end_position - store.start_position == 1)
    assert max(reader.protocol.buffered_bytes, json_reader.protocol.buffered_bytes) < MIB
    reader.unsent += wire.set_stream_window(wire.LARGE_WINDOW)
    json_reader.producer.resumeProducing()
    node.run_until(lambda: reader.messages[1] and not json_reader.protocol.session.calls)
    assert pb.RangeResponse.FromString(reader.messages[1][0]) == expected
    assert json_format.Parse(json_reader.output.partition(b"\r\n\r\n")[2], pb.RangeResponse()) == expected


def test_client_that_does_not_read_is_evicted_only_if_others_wait(
    node: EtcdNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    request, output = fill(node, b"stall", 1, bytes(MIB)), node.port.context.pacer
    hoard = wire.set_stream_window(0) + make_call(1, "Range", request)
    monkeypatch.setattr(pacer, "STALL_TICKS", 2 * pacer.CHECK_TICKS)
    first, until = GrpcClient(node, hoard), output.tick_count + 3 * pacer.STALL_TICKS
    node.run_until(lambda: first.headers[1] and output.tick_count > until)
    assert not first.is_closed
    hoarders = [GrpcClient(node, hoard) for _ in range(60)]
    node.run_until(lambda: first.is_closed)
    assert sum(hoarder.protocol.unsent_bytes for hoarder in hoarders) < pacer.OUTPUT_BYTES_MAX + 2 * MIB
    assert len(call(node, "Range", request)) > MIB


def test_trickling_clients_delay_no_short_range_and_are_evicted(
    node: EtcdNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    large, short = fill(node, b"stall", 1, bytes(MIB)), fill(node, b"short", 1, b"x")
    monkeypatch.setattr(pacer, "STALL_TICKS", 10**9)
    hoarders = [GrpcClient(node, wire.set_stream_window(0) + make_call(1, "Range", large)) for _ in range(40)]
    node.run_until(lambda: sum(hoarder.protocol.unsent_bytes for hoarder in hoarders) > pacer.OUTPUT_BYTES_MAX)
    call(node, "Range", short)
    monkeypatch.setattr(pacer, "STALL_TICKS", 4 * pacer.CHECK_TICKS)

    def trickle() -> bool:
        for hoarder in hoarders:
            hoarder.unsent += make_frame(wire.WINDOW_UPDATE, 1, (1).to_bytes(4))
        return any(hoarder.is_aborted for hoarder in hoarders)

    node.run_until(trickle)


def test_new_watcher_on_an_open_stream_waits_for_current_state(node: EtcdNode) -> None:
    client, handlers, waiters = open_watch(node, b"old"), node.port.context.handlers, []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(type(handlers._freshness), "may_answer_locally", False)
        patch.setattr(handlers, "synchronize", waiters.append)
        client.unsent += make_data(1, add_prefix(pb.WatchRequest(create_request={"key": PUT.key})), end=False)
        written = pb.PutResponse.FromString(call(node, "Put", PUT))
        waiters.pop()(None)
        node.run_until(lambda: len(client.messages[1]) == 2)
    assert pb.WatchResponse.FromString(client.messages[1][1]).header == written.header


def test_few_calls_with_an_unknown_token_wait(node: EtcdNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node.port.context.handlers, "synchronize", (waiters := []).append)
    client = GrpcClient(node, repeat_streams(500, make_reset, extra=[("token", "a:b")]), ANONYMOUS)
    node.run_until(lambda: client.is_settled)
    assert len(waiters) == server_call.SYNCHRONIZING_CALLS_MAX


# Abuse

LARGE_HEADER = [("padding", "a" * 3500)]
FATAL_ATTACKS: dict[str, Callable[[], bytes]] = {
    "rapid reset": lambda: repeat_streams(100_000, make_reset),
    "continuation": lambda: make_frame(wire.HEADERS, 1, b"\x83") + make_frame(wire.CONTINUATION, 1) * 1000,
    "hpack bomb": lambda: make_frame(
        wire.HEADERS, 1, wire.encode_headers("Put", LARGE_HEADER) + b"\xbe" * 10_000, wire.END_HEADERS
    ),
    "long settings": lambda: make_frame(wire.SETTINGS, 0, b"\0\4\0\0\0\1" * 2000),
    "oversized frame": lambda: make_frame(wire.HEADERS, 1, bytes(50_000)),
}


@pytest.mark.parametrize("name", FATAL_ATTACKS)
def test_attack_closes_the_connection(node: EtcdNode, name: str) -> None:
    rejections = node.connections.rejection_counts["client", "frame"]
    client = GrpcClient(node, FATAL_ATTACKS[name]())
    node.run_until(lambda: client.is_closed)
    assert node.connections.rejection_counts["client", "frame"] == rejections + 1


FLOODS: dict[str, Callable[[], bytes]] = {
    "ping": lambda: make_frame(wire.PING, 0, bytes(8)) * 20_000,
    "settings": lambda: (wire.set_stream_window(0) + wire.set_stream_window(99)) * 10_000,
    "window updates": lambda: make_frame(wire.WINDOW_UPDATE, 0, b"\0\0\0\1") * 20_000,
    "empty data": lambda: make_frame(wire.DATA, 1) * 30_000,
    "tiny messages": lambda: make_data(1, add_prefix(PROGRESS) * 9000),
}


@pytest.mark.parametrize("name", [*FLOODS, "pipelining", "tiny chunks"])
def test_node_serves_during_a_flood(node: EtcdNode, name: str) -> None:
    if name in FLOODS:
        data = wire.PREFACE + make_headers(1, "Watch") + FLOODS[name]()
    else:
        data = VERSION * 5000 if name == "pipelining" else CHUNKED % b"/v3/kv/put" + make_chunk(b" ") * 50_000
    attackers = [RawClient(node, data) for _ in range(50)]
    call(node, "Put", PUT)
    assert max(attacker.protocol.buffered_bytes for attacker in attackers) < 2 * MIB


def test_fields_of_a_large_request_are_counted_before_decoding() -> None:
    nested = pb.TxnRequest(success=[{"request_txn": {"compare": [{}] * 20_000}}])
    for data in (b"\n\0" * MIB, nested.SerializeToString()):
        with pytest.raises(RpcError, match="too many operations"):
            decode_request(pb.TxnRequest, data)
    valid = pb.TxnRequest(success=[{"request_put": {"value": b"\n\0" * 1000, "lease": -1}}] * 128)
    assert decode_request(pb.TxnRequest, valid.SerializeToString()) == valid
    with pytest.raises(RpcError, match="unmarshalling"):
        decode_request(pb.TxnRequest, valid.SerializeToString()[:-1])


def test_node_stops_reading_from_a_client_that_does_not_read(node: EtcdNode) -> None:
    client = GrpcClient(node, make_frame(wire.PING, 0, bytes(8)) * 20_000)
    client.producer.pauseProducing()
    call(node, "Put", PUT)
    assert not client.is_reading
    assert client.protocol.buffered_bytes <= wire.READ_BYTES


HOARDS: dict[str, Callable[[], bytes]] = {
    "headers": lambda: repeat_streams(1000, lambda _: b"", extra=LARGE_HEADER),
    "bodies": lambda: repeat_streams(100, lambda stream: make_data(stream, MIB.to_bytes(5) + bytes(50_000), end=False)),
    "responses": lambda: repeat_streams(100, lambda stream: make_data(stream, add_prefix(b"\n\1h")), "Range"),
}


@pytest.mark.parametrize("name", HOARDS)
def test_memory_limit_evicts_the_hoarder(node: EtcdNode, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    monkeypatch.setattr(connection_limits, "CLIENT_MEMORY_BYTES_MAX", 2 * MIB)
    monkeypatch.setattr(connection, "MEMORY_CHECK_INTERVAL_BYTES", MIB // 8)
    call(node, "Put", pb.PutRequest(key=b"h", value=bytes(50_000)))
    watcher = open_watch(node, b"idle")
    attacker = GrpcClient(node, wire.set_stream_window(0) + HOARDS[name]())
    node.run_until(lambda: attacker.is_closed)
    assert attacker.is_aborted
    assert not watcher.is_closed


def test_full_pool_evicts_idle_connections_before_watches(node: EtcdNode, monkeypatch: pytest.MonkeyPatch) -> None:
    pool = node.connections.limiter.clients
    monkeypatch.setattr(pool, "capacity", 2)
    watcher, idle = open_watch(node, b"idle"), GrpcClient(node, make_call(1, "Put", PUT))
    idle.wait_for_status()
    node.run_until(lambda: next(iter(pool)) is idle.protocol)
    call(node, "Put", PUT)
    assert (idle.is_closed, watcher.is_closed) == (True, False)


def test_only_unauthenticated_connections_time_out(node: EtcdNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "HANDSHAKE_TIMEOUT_S", 0.1)
    monkeypatch.setattr(connection, "UNAUTHENTICATED_TIMEOUT_S", 0.1)
    watcher = open_watch(node, b"idle")
    clients = [RawClient(node, data, ANONYMOUS) for data in (b"", b"GET /", wire.PREFACE, VERSION)]
    node.run_until(lambda: all(client.is_closed for client in clients))
    assert not watcher.is_closed


@pytest.mark.parametrize(
    "data",
    [make_call(1, "Authenticate", bytes(MIB)), repeat_streams(100, lambda _: b"", "Authenticate", LARGE_HEADER)],
    ids=["body", "headers"],
)
def test_unauthenticated_client_has_small_limits(node: EtcdNode, data: bytes) -> None:
    client = GrpcClient(node, data, ANONYMOUS)
    node.run_until(lambda: client.is_settled)
    assert client.is_closed


def test_closed_connection_is_freed_without_the_cyclic_collector(node: EtcdNode) -> None:
    open_watch(node, b"k")
    fetch(node, make_post("/v3/kv/put", b'{"key": "aw=="}'))
    references: list[Any] = [weakref.ref(client.protocol.session) for client in node.clients]
    node.disconnect_all()
    node.run_until(lambda: not any(reference() for reference in references))


def test_stale_node_is_not_ready_although_reads_use_the_log(tmp_path: Path) -> None:
    node = EtcdNode(tmp_path, "read_mode: log")
    node.service.replica.components.driver.reads.is_fresh = lambda _: False
    reason = node.service.status.not_ready_reason()
    node.stop()
    assert reason == "the node has not caught up with the leader"


OLD_GO_CLIENT = {":authority": "#initially=[http://10.0.0.1:2379;http://10.0.0.2:2379]"}


@pytest.mark.parametrize("read_bytes", [7, wire.READ_BYTES])
def test_invalid_authority_of_the_old_go_client_is_accepted(
    node: EtcdNode, monkeypatch: pytest.MonkeyPatch, read_bytes: int
) -> None:
    monkeypatch.setattr(wire, "READ_BYTES", read_bytes)
    client, encoder = GrpcClient(node), hpack.Encoder()
    for stream in range(1, 20, 2):  # The varying header evicts the authority from the compression table.
        block = wire.encode_headers("Put", (OLD_GO_CLIENT | {"trace": f"{stream:01000}"}).items(), encoder)
        client.unsent += make_frame(wire.HEADERS, stream, block, wire.END_HEADERS) + make_data(stream, add_prefix(PUT))
        assert client.wait_for_status(stream) == (0, "")
    client.unsent += make_frame(wire.HEADERS, 21, b"\xff" * 9, wire.END_HEADERS)
    node.run_until(lambda: client.is_closed)


def test_large_header_block_is_not_decoded_in_python(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(hpack.Decoder, "decode")
    data = wire.PREFACE + make_frame(wire.HEADERS, 1, b"\x20" * 4000, wire.END_HEADERS)
    assert AuthorityFilter().feed(data) == data


def test_node_serves_during_a_flood_of_headers_that_need_repair(node: EtcdNode) -> None:
    headers = OLD_GO_CLIENT | {f"h{number}": "" for number in range(55)}
    encoder = hpack.Encoder()
    blocks = [wire.encode_headers("Put", headers.items(), encoder) for _ in range(300)]
    data = b"".join(make_frame(wire.HEADERS, 2 * i + 1, block, wire.END_HEADERS) for i, block in enumerate(blocks))
    for _ in range(20):
        GrpcClient(node, data)
    call(node, "Put", PUT)


def test_watch_over_a_websocket(node: EtcdNode) -> None:
    client = WebSocketClient(node, "/v3/watch")
    client.send(TextMessage('{"create_request":', message_finished=False), TextMessage('{"key":"d3M="}}'))
    assert client.read_json()["result"]["created"]
    for size in 3, 3000, 900_000:
        call(node, "Put", pb.PutRequest(key=b"ws", value=bytes(size)))
        client.send(Ping(b"ping"))
        assert client.read_json()["result"]["events"][0]["kv"]["value"] == "AAAA" * (size // 3)
        assert client.read_event() == Pong(b"ping")
    client.send(TextMessage('{"progress_request":{}}'))
    assert client.read_json()["result"]["watch_id"] == "-1"
    client.send(CloseConnection(1000))
    assert isinstance(client.read_event(), CloseConnection)
    node.run_until(lambda: client.is_closed)


def test_websocket_reports_errors_and_closes(node: EtcdNode) -> None:
    anonymous, malformed, unmasked = (WebSocketClient(node, "/v3/watch", user) for user in (ANONYMOUS, None, None))
    guesser = WebSocketClient(node, "/v3/watch", ANONYMOUS, ["Bearer", "ann:wrong"])
    assert "user name is empty" in anonymous.read_json()["error"]["message"]
    assert "invalid auth token" in guesser.read_json()["error"]["message"]
    malformed.send(TextMessage("{oops}"))
    assert malformed.read_json()["error"]["code"] == Code.INVALID_ARGUMENT
    unmasked.unsent += b"\x81\x01x"
    node.run_until(lambda: all(client.is_closed for client in (anonymous, guesser, malformed, unmasked)))


@pytest.mark.parametrize(
    ("path", "header", "status"),
    [("watch", "Origin: http://example.com", 403), ("watch", "Sec-WebSocket-Version: 1", 400), ("kv/put", "A: b", 405)],
)
def test_websocket_handshake_is_rejected(node: EtcdNode, path: str, header: str, status: int) -> None:
    request = f"GET /v3/{path} HTTP/1.1\r\nHost: node\r\nUpgrade: websocket\r\nConnection: upgrade\r\n{header}\r\n\r\n"
    assert fetch(node, request.encode())[0] == status


def test_sorting_large_values_does_not_stall_the_node(node: EtcdNode) -> None:
    span: dict[str, Any] = {"key": b"sort/", "range_end": b"sort0"}
    for number in range(48):
        call(node, "Put", pb.PutRequest(key=b"sort/%d" % number, value=bytes(MIB) + bytes([number * 29 % 48])))
    request = pb.RangeRequest(**span, limit=1, sort_order=1, sort_target=4, keys_only=True)
    client = GrpcClient(node, b"".join(make_call(stream, "Range", request) for stream in range(1, 300, 2)))
    assert {client.wait_for_status(stream) for stream in range(1, 300, 2)} == {(0, "")}
    call(node, "DeleteRange", pb.DeleteRangeRequest(**span))


def test_small_events_wait_for_memory(node: EtcdNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pacer, "CONNECTION_OUTPUT_BYTES_MAX", MIB // 8)
    request, streams = pb.WatchRequest(create_request={"key": b"small"}), range(1, 100, 2)
    client = GrpcClient(node, b"".join(make_call(stream, "Watch", request, end=False) for stream in streams))
    node.run_until(lambda: all(client.messages[stream] for stream in streams))
    client.unsent += wire.set_stream_window(0)
    for _ in range(30):
        call(node, "Put", pb.PutRequest(key=b"small", value=bytes(1500)))
    assert client.protocol.unsent_bytes < MIB // 4
    client.unsent += wire.set_stream_window(wire.LARGE_WINDOW)
    for messages in client.messages.values():
        node.run_until(lambda sent=messages: sum(len(pb.WatchResponse.FromString(m).events) for m in sent) == 30)  # type: ignore[misc]


def test_waiting_transactions_do_not_hold_their_keys(node: EtcdNode, monkeypatch: pytest.MonkeyPatch) -> None:
    for start in range(0, 2000, 100):
        puts = [{"request_put": {"key": b"held/%d" % number}} for number in range(start, start + 100)]
        call(node, "Txn", pb.TxnRequest(success=puts))
    monkeypatch.setattr(connection_limits, "CLIENT_MEMORY_BYTES_MAX", 3 * MIB)
    monkeypatch.setattr(connection, "MEMORY_CHECK_INTERVAL_BYTES", MIB // 8)
    steps = [{"request_put": {"key": b"held/"}}, {"request_range": {"key": b"held/", "range_end": b"held0"}}]
    for client in [GrpcClient(node, make_call(1, "Txn", pb.TxnRequest(success=steps))) for _ in range(30)]:
        assert client.wait_for_status() == (0, "")
        assert len(pb.TxnResponse.FromString(client.messages[1][0]).responses[1].response_range.kvs) == 2001


def test_stalled_stream_is_not_evicted_for_another_connections_limit(
    node: EtcdNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pacer, "CONNECTION_OUTPUT_BYTES_MAX", 1000)
    monkeypatch.setattr(pacer, "STALL_TICKS", 5)
    bystander = open_watch(node, b"stalled")
    bystander.unsent += wire.set_stream_window(0)
    call(node, "Put", pb.PutRequest(key=b"stalled"))
    call(node, "Put", pb.PutRequest(key=b"h", value=bytes(50_000)))
    ranges = b"".join(make_call(stream, "Range", pb.RangeRequest(key=b"h")) for stream in (1, 3))
    hoarder = GrpcClient(node, wire.set_stream_window(0) + ranges)
    node.run_until(lambda: hoarder.is_closed)
    assert not bystander.is_closed


def test_request_with_two_lengths_closes_the_connection(node: EtcdNode) -> None:
    smuggled = b"GET /version HTTP/1.1\r\nHost: node\r\n\r\n"
    client = RawClient(node, make_post("/version", b"0\r\n\r\n" + smuggled, "Transfer-Encoding: chunked\r\n"))
    node.run_until(lambda: client.output)
    assert client.output.startswith(b"HTTP/1.1 400")
    assert client.is_closed
    assert client.output.count(b"HTTP/1.1") == 1
