"""The fuzz targets for the etcd port. `tests.server.fuzz` runs them against a real node."""

import json
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from google.protobuf import json_format

from paxos_twisted.security.tls_contexts import ANONYMOUS
from paxos_twisted.server.etcd.schema import METHODS
from tests.server.etcd import wire

KEY = {"key": "YQ=="}
RANGE = KEY | {"range_end": "AA=="}
REQUESTS: dict[str, dict[str, Any]] = {
    "Range": RANGE | {"limit": 2, "revision": "2", "sort_order": "DESCEND", "sort_target": 4, "serializable": True},
    "Put": KEY | {"value": "Yg==", "lease": 7, "prev_kv": True},
    "DeleteRange": RANGE | {"prev_kv": True},
    "Txn": {
        "compare": [RANGE | {"result": "LESS", "target": "MOD", "mod_revision": 99}],
        "success": [{"request_txn": {"success": [{"request_put": KEY}]}}, {"request_range": RANGE}],
        "failure": [{"request_delete_range": KEY}],
    },
    "Compact": {"revision": 2},
    "Watch": {"create_request": RANGE | {"start_revision": 1, "filters": ["NOPUT"], "watch_id": 3, "prev_kv": True}},
    "Alarm": {"alarm": "NOSPACE"},
    "MemberList": {"linearizable": True},
    "Authenticate": {"name": "ann", "password": "x"},
    "Lock": {"name": "YQ==", "lease": 7},
    "Unlock": KEY,
}
LEASE = {"ID": 7, "TTL": 60, "keys": True}
"""The request of all other methods, each of which ignores the fields that it lacks."""

ALL_METHODS = list(METHODS.values())
JSON_SEEDS = [bytes((i,)) + json.dumps(REQUESTS.get(m.name, LEASE)).encode() for i, m in enumerate(ALL_METHODS)]
PROTOBUF_SEEDS = [
    seed[:1] + json_format.Parse(seed[1:], method.request(), ignore_unknown_fields=True).SerializeToString()
    for seed, method in zip(JSON_SEEDS, ALL_METHODS, strict=True)
]
CONTROL_FRAMES = (
    b"",
    wire.make_frame(wire.RST_STREAM, 1, bytes(4)),
    wire.make_frame(wire.PING, 0, bytes(8)) + wire.set_stream_window(0),
    wire.make_call(3, "Watch", b"\x1a\0", end=False) + wire.make_frame(wire.GOAWAY, 0, bytes(8)),
)
HTTP1_SEEDS = [
    b"GET /health?a HTTP/1.1\r\nHost: a\r\n\r\nHEAD /version HTTP/1.0\r\n\r\n",
    b"CONNECT a:1 HTTP/1.1\r\nHost: a\r\n\r\n",
    wire.make_post("/v3/lease/leases", b"{}", "Connection: upgrade\r\nUpgrade: h2c\r\nAuthorization: a:b\r\n") * 2,
    b"POST /v3/watch HTTP/1.1\r\nHost: a\r\nGrpc-Timeout: 1n\r\nExpect: 100-continue\r\nTransfer-Encoding: chunked\r\n"
    b'\r\n17\r\n{"progress_request":{}}\r\n2\r\n{}\r\n0\r\nA: b\r\n\r\n',
]


def wrap_protobuf(data: bytes) -> bytes:
    """Build a valid gRPC call. The first byte selects the method, and the rest is the request."""
    method = ALL_METHODS[sum(data[:1]) % len(ALL_METHODS)]
    return wire.PREFACE + wire.make_call(1, method.name, data[1:], [("grpc-timeout", "5S"), ("token", "a:b")])


def wrap_json(data: bytes) -> bytes:
    """Build a valid HTTP/1 request. The first byte selects the method, and the rest is the body."""
    method = ALL_METHODS[sum(data[:1]) % len(ALL_METHODS)]
    return wire.make_post(next(iter(method.json_paths), method.path), data[1:])


LAYERS: dict[str, tuple[list[bytes], Callable[[bytes], bytes]]] = {
    "http2": ([wrap_protobuf(seed) + frames for seed in PROTOBUF_SEEDS for frames in CONTROL_FRAMES], bytes),
    "http1": ([*map(wrap_json, JSON_SEEDS), *HTTP1_SEEDS * 4], bytes),
    "protobuf": (PROTOBUF_SEEDS, wrap_protobuf),
    "json": (JSON_SEEDS, wrap_json),
}


def port_target(layer: str) -> tuple[list[bytes], Callable[[bytes], None], Callable[[], None]]:
    """Fuzz one layer. Afterward, the node must still serve, and must have released every call and connection."""
    seeds, wrap = LAYERS[layer]
    directory = tempfile.TemporaryDirectory()
    node = wire.EtcdNode(Path(directory.name))

    def feed(data: bytes) -> None:
        data = wrap(data)
        split = sum(data) % (len(data) + 1)
        client = wire.RawClient(node, principal=None if split % 8 else ANONYMOUS)
        for part in (data[:split], data[split:], b""):
            client.unsent += part
            node.run_turn()
        if len(node.clients) > 16:  # Recent connections stay open until their writes have been applied.
            node.clients.pop(0).disconnect()

    def check() -> None:
        assert wire.GrpcClient(node, wire.make_call(1, "Put", b"\n\1a")).wait_for_status() == (0, "")
        node.disconnect_all()
        assert not node.connections.active
        for metrics in node.port.context.method_metrics.values():
            assert metrics.started == sum(metrics.handled.values())
        node.stop()
        directory.cleanup()

    return seeds, feed, check


ETCD_TARGETS = {f"etcd {layer}": partial(port_target, layer) for layer in LAYERS}
