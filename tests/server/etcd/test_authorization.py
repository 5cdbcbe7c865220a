"""Every method of the etcd port, called over gRPC and JSON with missing, invalid and insufficient credentials.

The matrix is written by hand from docs/etcd.md and etcd's security advisories. Do not derive it from the code.
"""

import json
import re
from collections.abc import Iterator
from itertools import product
from typing import Any, NamedTuple

import pytest
from google.protobuf import json_format
from google.protobuf.message import Message

from paxos_twisted.apps.etcd.permissions import format_permission
from paxos_twisted.protocol.command import UserChange
from paxos_twisted.security.tls_contexts import ANONYMOUS
from paxos_twisted.server.etcd.schema import METHODS, Method
from paxos_twisted.statemachine.users import hash_token, implies
from tests.server.etcd.clients import METHODS_BY_NAME
from tests.server.etcd.wire import EtcdNode, GrpcClient, RawClient, make_call, make_post

Fields = dict[str, Any]

GRANTS = "read web/*", "write web/*", "read one", "read view/*", "write drop/*"
TOKEN, ADMIN_TOKEN = "web:secret", "admin:secret"
OWN_LEASE, OTHER_LEASE = 1, 2

INVALID_TOKENS = {
    "": "user name is empty",
    "admin:wrong": "invalid auth token",
    "revoked:secret": "invalid auth token",
    "deleted:secret": "invalid auth token",
}


class Row(NamedTuple):
    """The requests of one method that a user with `GRANTS` may and may not make."""

    allowed: Fields | None
    denied: list[Fields]
    is_public: bool = False


WEB = {"key": b"web/", "range_end": b"web0"}
RANGES: list[Fields] = [
    *({"key": key} for key in (b"secret/a", b"one*", b"one\xff", b"*")),
    *({"key": key, "range_end": b"\0"} for key in (b"web/", b"one", b"\0")),
    {"key": b"web/", "range_end": b"web0\0"},
    {"key": b"web", "range_end": b"web0"},
    {"key": b"one", "range_end": b"onf"},
    {"key": b"web/" + b"a" * 1100, "range_end": b"x"},
]
READS = [*RANGES, {"key": b"drop/a"}]
READ_OPTIONS: list[Fields] = [{}, {"serializable": True}, {"count_only": True}, {"revision": 2}]
RANGE_ROW = Row(WEB, [read | option for read in READS for option in READ_OPTIONS])
PUTS: list[Fields] = [{"key": b"one"}, {"key": b"drop/a", "prev_kv": True}, {"key": b"web/a", "lease": OTHER_LEASE}]
DELETES = [*RANGES, {"key": b"one"}, {"key": b"drop/a", "prev_kv": True}]
STEPS = [
    *({"request_range": read | {"serializable": True}} for read in READS),
    *({"request_put": put} for put in PUTS),
    *({"request_delete_range": delete} for delete in DELETES),
]
TXNS: list[Fields] = [
    *({"compare": [read]} for read in READS),
    *({"success": [step]} for step in STEPS),
    *({"compare": [{"key": b"web/none", "version": 9}], "failure": [step]} for step in STEPS),
]
NESTED_TXNS = [{"success": [{"request_txn": {"success": [{"request_txn": txn}]}}]} for txn in TXNS]
NAMES: list[Fields] = [{"name": name} for name in (b"secret", b"drop", b"one", b"")]
LOCK_ROW = Row(
    {"name": b"web/lock", "lease": OWN_LEASE}, [*NAMES, {"name": b"view"}, {"name": b"web", "lease": OTHER_LEASE}]
)
LEADERS = [{"leader": {"name": b"web", "key": key, "rev": rev}} for key, rev in ((b"secret/a", 2), (b"view/a", 3))]

MATRIX = {
    "Range": RANGE_ROW,
    "RangeStream": RANGE_ROW,
    "Put": Row({"key": b"drop/b"}, PUTS),
    "DeleteRange": Row({"key": b"drop/b"}, DELETES),
    "Txn": Row({"compare": [{"key": b"one"}], "success": [{"request_put": {"key": b"web/b"}}]}, TXNS + NESTED_TXNS),
    "Compact": Row(None, [{"revision": 2}]),
    "Watch": Row(
        {"create_request": WEB},
        [{"create_request": read | {"start_revision": 1}} for read in [*READS, {"range_end": b"\0"}]],
    ),
    "LeaseGrant": Row({"TTL": 3600}, []),
    "LeaseRevoke": Row(None, [{"ID": OTHER_LEASE}]),  # An allowed request cannot be repeated.
    "LeaseKeepAlive": Row({"ID": OWN_LEASE}, [{"ID": OTHER_LEASE}]),
    "LeaseTimeToLive": Row({"ID": OWN_LEASE, "keys": True}, [{"ID": OTHER_LEASE, "keys": True}]),
    "LeaseLeases": Row({}, []),
    "MemberList": Row({}, []),
    "Status": Row({}, []),
    "Alarm": Row({}, []),
    "Defragment": Row({}, []),
    "AuthStatus": Row({}, []),
    "Lock": LOCK_ROW,
    "Unlock": Row({"key": b"web/none"}, [{"key": b"secret/a"}, {"key": b"view/a"}]),
    "Campaign": LOCK_ROW,
    "Proclaim": Row({"leader": {"key": b"web/a", "rev": 4}}, LEADERS),
    "Resign": Row({"leader": {"key": b"web/none"}}, LEADERS),
    "Leader": Row({"name": b"view"}, NAMES),
    "Observe": Row({"name": b"view"}, NAMES),
    "Authenticate": Row({"name": "web", "password": "secret"}, [], is_public=True),
    "HealthCheck": Row({}, [], is_public=True),
    "HealthWatch": Row({}, [], is_public=True),
}


class Connection:
    """A connection without a certificate, on which a token is sent with each call."""

    def __init__(self, node: EtcdNode, *, is_json: bool = False) -> None:
        self._client = (RawClient if is_json else GrpcClient)(node, principal=ANONYMOUS)
        self._stream = -1

    def call(self, name: str, fields: Fields, token: str, json_path: str = "") -> Message | str:
        """Return the first response, or the error message."""
        method = METHODS_BY_NAME[name]
        request = method.request(**fields)
        if isinstance(self._client, GrpcClient):
            response = self._call_grpc(self._client, method, request, token)
        else:
            response = self._call_json(json_path or method.json_paths[0], method, request, token)
        return getattr(response, "cancel_reason", "") or response

    def _call_grpc(self, client: GrpcClient, method: Method, request: Message, token: str) -> Message | str:
        self._stream += 2
        client.unsent += make_call(self._stream, method.name, request, [("token", token)] if token else [])
        messages, headers = client.messages[self._stream], client.headers[self._stream]
        client.node.run_until(lambda: messages or "grpc-status" in headers)
        return method.response.FromString(messages[0]) if messages else headers["grpc-message"]

    def _call_json(self, path: str, method: Method, request: Message, token: str) -> Message | str:
        client, body = self._client, json_format.MessageToJson(request).encode()
        client.written.clear()
        client.unsent += make_post(path, body, f"Authorization: {token}\r\n" if token else "")
        client.node.run_until(lambda: b"}" in client.output)
        reply = json.loads(re.findall(rb"{.*}", client.output)[0])
        if "error" in reply:
            return str(reply["error"])
        return json_format.ParseDict(reply.get("result", reply), method.response())


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdNode]:
    node = EtcdNode(tmp_path_factory.mktemp("authorization"))
    users = node.service.replica.components.clients.users
    for name in "web", "admin", "revoked", "deleted":
        users.apply(UserChange("", 1, "set", name, GRANTS if name == "web" else ("all",)))
        users.apply(UserChange("", 1, "token", name, token_hash=hash_token(f"{name}:secret"), expires_ms=1 << 50))
    users.apply(UserChange("", 2, "revoke", "revoked"))
    users.apply(UserChange("", 2, "delete", "deleted"))
    connection = Connection(node)
    connection.call("LeaseGrant", {"ID": OWN_LEASE, "TTL": 3600}, TOKEN)
    connection.call("LeaseGrant", {"ID": OTHER_LEASE, "TTL": 3600}, ADMIN_TOKEN)
    for key, lease in (b"secret/a", OTHER_LEASE), (b"view/a", 0), (b"web/a", 0), (b"drop/a", 0):
        connection.call("Put", {"key": key, "lease": lease}, ADMIN_TOKEN)
    assert read_revision(node) == 5
    yield node
    node.disconnect_all()
    node.stop()


def read_revision(node: EtcdNode) -> int:
    response: Message = Connection(node).call("Range", {"key": b"one"}, TOKEN)
    return int(response.header.revision)


def test_matrix_lists_every_method() -> None:
    assert sorted(MATRIX) == sorted(method.name for method in METHODS.values())


@pytest.mark.parametrize(
    ("name", "path"), [(method.name, path) for method in METHODS.values() for path in ("grpc", *method.json_paths)]
)
def test_method_requires_credentials_and_permissions(node: EtcdNode, name: str, path: str) -> None:
    def get_error(fields: Fields, token: str, *, follows_admin: bool = False) -> str:
        connection = Connection(node, is_json=path != "grpc")
        if follows_admin:  # A proxy sends the calls of many users over one connection.
            assert not isinstance(connection.call("Status", {}, ADMIN_TOKEN), str)
        response = connection.call(name, fields, token, path)
        node.disconnect_all()
        return response if isinstance(response, str) else ""

    row, revision = MATRIX[name], read_revision(node)
    if not row.is_public:
        for (token, error), follows_admin in product(INVALID_TOKENS.items(), (False, True)):
            assert error in get_error(row.allowed or {}, token, follows_admin=follows_admin), (token, follows_admin)
    for index, fields in enumerate(row.denied):
        assert "permission denied" in get_error(fields, TOKEN, follows_admin=index == 0), fields
    assert read_revision(node) == revision
    if row.allowed is not None:
        assert get_error(row.allowed, "" if row.is_public else TOKEN) == ""


def test_permitted_range_contains_only_permitted_keys() -> None:
    keys = [bytes(key) for size in (1, 2) for key in product(b"\0*ab\xc3\xa9\xff", repeat=size)]
    probes = keys + [key + b"a" for key in keys]
    for start, end, grant in product(keys, [b"", *keys], ("a", "a*", "ab*", "é*", "a**")):
        if implies(f"read {grant}", format_permission("read", start, end)):
            stem = grant.removesuffix("*").encode()
            inside = [key for key in probes if start <= key and (key < end or end == b"\0")] if end else [start]
            assert all(key.startswith(stem) if "*" in grant else key == stem for key in inside), (grant, start, end)
