"""Clients of a real cluster's etcd port, for gRPC and for JSON."""

import http.client
import json
import ssl
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import grpc
import pytest
from google.protobuf import json_format
from google.protobuf.message import Message

from paxos_twisted.apps.etcd.errors import Code
from paxos_twisted.common.types import NodeId
from paxos_twisted.server.etcd import pb
from paxos_twisted.server.etcd.schema import METHODS
from paxos_twisted.statemachine.users import hash_token
from paxos_twisted_lab.local.cluster import LocalCluster

METHODS_BY_NAME = {method.name: method for method in METHODS.values()}

UNKNOWN_OUTCOME_CODES = (Code.CANCELED, Code.UNKNOWN, Code.DEADLINE_EXCEEDED, Code.INTERNAL, Code.UNAVAILABLE)
"""The errors after which a write may have been applied, according to docs/guarantees.md."""


class Client:
    """A connection to one node, with the certificate of `user` or with none."""

    def __init__(self, cluster: LocalCluster, node: int, user: str = "operator", **metadata: str) -> None:
        files = ["ca.crt", f"{user}.key", f"{user}.crt"] if user else ["ca.crt"]
        credentials = grpc.ssl_channel_credentials(*((cluster.config.cert_dir / name).read_bytes() for name in files))
        options = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]
        options.append(("grpc.max_receive_message_length", -1))
        self.channel = grpc.secure_channel(str(cluster.config.node(node).etcd), credentials, options)
        self.cluster = cluster
        self.metadata = tuple(metadata.items())

    def start(self, name: str, /, timeout: float = 60, **fields: Any) -> Any:
        method = METHODS_BY_NAME[name]
        stub = self.channel.unary_unary(method.path, method.request.SerializeToString, method.response.FromString)
        return stub.future(method.request(**fields), timeout, self.metadata)

    def call(self, name: str, /, **fields: Any) -> Message:
        return self.start(name, **fields).result()

    def stream(self, name: str, *requests: Message) -> Any:
        method = METHODS_BY_NAME[name]
        stub = self.channel.stream_stream(method.path, method.request.SerializeToString, method.response.FromString)
        return stub(iter(requests), 120, self.metadata)

    def close(self) -> None:
        self.channel.close()

    def fill(self, prefix: bytes, count: int, size: int) -> dict[str, Any]:
        """Write `count` values of `size` bytes, and return the fields of their range."""
        for start in range(0, count, 100):
            keys = [b"%s/%06d" % (prefix, number) for number in range(start, min(start + 100, count))]
            self.call("Txn", success=[{"request_put": {"key": key, "value": bytes(size)}} for key in keys])
        return {"key": prefix + b"/", "range_end": prefix + b"0"}

    def watch(self, key: bytes, **fields: Any) -> Any:
        responses = self.stream("Watch", pb.WatchRequest(create_request={"key": key, **fields}))
        assert not next(responses).canceled
        return responses

    def grant(self) -> int:
        return int(self.call("LeaseGrant", TTL=600).ID)

    def list_queue(self, name: bytes) -> list[Message]:
        return list(self.call("Range", key=name + b"/", range_end=name + b"0").kvs)

    def wait_for_queue(self, name: bytes, length: int) -> None:
        self.cluster.wait_until(lambda: len(self.list_queue(name)) == length, 30, "wrong number of lock keys")

    def enqueue(self, name: bytes, lease: int = 0) -> Any:
        """Start a `Lock` call, and wait until it has written its key."""
        before, call = self.list_queue(name), self.start("Lock", name=name, lease=lease or self.grant())
        self.cluster.wait_until(lambda: self.list_queue(name) != before, 30, "the request was not queued")
        return call


class JsonError(grpc.RpcError):
    def code(self) -> grpc.StatusCode:
        return next(code for code in grpc.StatusCode if code.value[0] == self.args[0])

    def details(self) -> str:
        return str(self.args[1])


class JsonClient(Client):
    """A client of the JSON gateway that opens a connection for each concurrent call."""

    def __init__(self, cluster: LocalCluster, node: int, user: str = "operator", **metadata: str) -> None:
        self.cluster, directory = cluster, cluster.config.cert_dir
        self._context = ssl.create_default_context(cafile=directory / "ca.crt")
        if user:
            self._context.load_cert_chain(directory / f"{user}.crt", directory / f"{user}.key")
        self._address = str(cluster.config.node(node).etcd)
        self._headers = {f"Grpc-Metadata-{name}": value for name, value in metadata.items()}
        self._connections: list[http.client.HTTPSConnection] = []
        self._idle: list[http.client.HTTPSConnection] = []
        self._threads = ThreadPoolExecutor(64)

    def start(self, name: str, /, timeout: float = 60, **fields: Any) -> Any:
        responses = self.stream(name, METHODS_BY_NAME[name].request(**fields))
        return self._threads.submit(lambda: list(responses)[-1])

    def stream(self, name: str, *requests: Message) -> Any:
        method, body = METHODS_BY_NAME[name], "".join(map(json_format.MessageToJson, requests))
        try:
            connection = self._idle.pop()
        except IndexError:
            connection = http.client.HTTPSConnection(self._address, timeout=120, context=self._context)
            self._connections.append(connection)
        try:
            connection.request("POST", method.json_paths[0], body.encode(), self._headers)
            with connection.getresponse() as lines:
                for fields in map(json.loads, lines):
                    if "error" in fields:
                        error = fields["error"] if method.streaming else fields
                        raise JsonError(error["code"], error["message"])
                    yield json_format.ParseDict(fields.get("result", fields), method.response())
        except OSError as error:
            raise JsonError(grpc.StatusCode.UNAVAILABLE.value[0], error) from None
        self._idle.append(connection)

    def close(self) -> None:
        self._threads.shutdown()
        for connection in self._connections:
            connection.close()


Connect = Callable[..., Client]


@contextmanager
def fails_with(code: str, text: str) -> Iterator[None]:
    with pytest.raises(grpc.RpcError) as caught:
        yield
    assert (caught.value.code().name, text in caught.value.details()) == (code, True), caught.value.details()


def change_user(operator: Client, kind: str, name: str, **params: object) -> None:
    operator.cluster.apis[operator.cluster.leader()].post("users", {"kind": kind, "name": name, **params})
    operator.call("Range", key=b"k")  # Wait until the operator's node has applied the change.


def add_user(operator: Client, name: str, expires_ms: int = 1 << 50) -> str:
    change_user(operator, "set", name, permissions=[f"read {name}/*", f"write {name}/*"])
    change_user(operator, "token", name, token_hash=hash_token(f"{name}:secret"), expires_ms=expires_ms)
    return f"{name}:secret"


def list_followers(cluster: LocalCluster) -> list[NodeId]:
    return sorted(set(cluster.members) - {cluster.leader()})


@contextmanager
def inject_fault(cluster: LocalCluster, node: NodeId, rule: str) -> Iterator[None]:
    cluster.apis[node].post("fault", {"rules": [rule]})
    try:
        yield
    finally:
        cluster.apis[node].post("fault", {"rules": []})
