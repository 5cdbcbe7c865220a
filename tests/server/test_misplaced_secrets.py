"""A secret that is sent in the wrong place reaches no error, log, audit entry, event or metric of a real node."""

import json
import os
import socket
import ssl
import subprocess
import sys
from base64 import b64encode, urlsafe_b64encode
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import msgspec
import pytest
from twisted.logger import capturedLogs

from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.config.render import make_config
from paxos_twisted.observability.logs import LogFormatter
from paxos_twisted.protocol.frames import encode_frame
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION
from paxos_twisted.security.tls_contexts import ANONYMOUS
from paxos_twisted.server.etcd import pb
from paxos_twisted.server.web.authorization import ACTION_PERMISSIONS
from paxos_twisted.statemachine.users import hash_token
from tests.server.etcd import wire
from tests.server.etcd.test_port_tls import make_context
from tests.server.etcd.wire import EtcdNode

pytestmark = [pytest.mark.integration, pytest.mark.stage("core")]

MARK = "zq7mark"
SECRET = f"{MARK}password"
"""A password that is also a valid user, host and header name, so that no filter can recognize it."""
TOKEN = f"ann:{MARK}{urlsafe_b64encode(bytes(range(32))).decode()[len(MARK) : -1]}"
BASIC = b64encode(f"ann:{SECRET}".encode()).decode()
CREDENTIALS = (SECRET, f"{SECRET}:ann", f"ann:{SECRET}", f"Bearer {SECRET}", f"Basic {BASIC}", f"bearer {TOKEN}")


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdNode]:
    node = EtcdNode(tmp_path_factory.mktemp("secrets"))
    for params in {"kind": "set"}, {"kind": "token", "token_hash": hash_token(TOKEN), "expires_ms": 1 << 50}:
        request = make_request("POST /admin/users", body={"name": "ann", **params})
        node.run_until(lambda request=request: "200 OK" in exchange(node, "http", request))  # type: ignore[misc]
    yield node
    node.stop()


def make_request(line: str, header: str = "Accept: */*", body: object = None) -> bytes:
    text = body if isinstance(body, str) else json.dumps(body or {})
    headers = f"Host: node\r\nContent-Type: application/json\r\nContent-Length: {len(text)}\r\nConnection: close"
    return f"{line} HTTP/1.1\r\n{headers}\r\n{header}\r\n\r\n{text}".encode()


def exchange(node: EtcdNode, port: str, request: bytes, *, is_operator: bool = True) -> str:
    """Send a request over TLS, and return all output until the node closes the connection."""
    context = make_context(node, node.config.cert_dir / "operator.crt" if is_operator else None)
    address = getattr(node.config.nodes[0], port)

    def run() -> str:
        output = b""
        with context.wrap_socket(
            socket.create_connection((address.host, address.port), 50), server_hostname="localhost"
        ) as sock:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            sock.sendall(request)
            with suppress(ConnectionError, ssl.SSLError):
                while data := sock.recv(65_536):
                    output += data
        return output.decode("latin-1")

    with ThreadPoolExecutor(1) as executor:
        future = executor.submit(run)
        node.run_until(future.done)
        return future.result()


@contextmanager
def expect_no_leaks(node: EtcdNode) -> Iterator[list[str]]:
    """Search the caller's outputs, the node's diagnostics, and its log at every level without the rate limit."""
    outputs: list[str] = []
    with capturedLogs() as events:
        yield outputs
    outputs += map(LogFormatter(1, as_json=True).format, events)
    for line in "GET /metrics", "GET /events", "GET /status", "GET /segments", "POST /admin/audit":
        outputs.append(exchange(node, "http", make_request(line)))
        assert "200 OK" in outputs[-1]
    lines = "\n".join(outputs).splitlines()
    assert [line for line in lines if MARK in line.lower() or BASIC[:12] in line or "Traceback" in line] == []


def list_mutations(value: Any) -> Iterator[Any]:
    """Yield copies of a JSON value with the secret in place of each part, and as an extra field of each object."""
    yield SECRET
    if isinstance(value, dict):
        yield value | {SECRET: SECRET}
        for key, item in value.items():
            yield from (value | {key: mutation} for mutation in list_mutations(item))
    elif isinstance(value, list):
        for index, item in enumerate(value):
            yield from ([*value[:index], mutation, *value[index + 1 :]] for mutation in list_mutations(item))


@pytest.mark.parametrize("is_operator", [False, True])
def test_native_port(node: EtcdNode, is_operator: bool) -> None:
    cluster = node.config.shared.cluster
    hello = [100, PROTOCOL_VERSION, cluster, "etcd", 7]
    conversations = [[], *([[*hello, credential]] for credential in CREDENTIALS)]
    conversations += [[first] for valid in (hello, [102, 1, cluster, 2, 1, {}]) for first in list_mutations(valid)]
    conversations += [[hello, second] for second in (SECRET, [SECRET], {SECRET: 1})]
    with expect_no_leaks(node) as outputs:
        for messages in conversations:
            frames = b"".join(encode_frame(msgspec.msgpack.encode(message)) for message in messages)
            for data in frames, msgspec.json.Encoder().encode_lines(messages):
                outputs.append(exchange(node, "address", data + f"{SECRET}\n".encode(), is_operator=is_operator))


@pytest.mark.parametrize(("port", "line"), [("http", "POST /admin/snapshot"), ("etcd", "POST /v3/kv/range")])
def test_http_requests(node: EtcdNode, port: str, line: str) -> None:
    lines = [f"{SECRET} /version", f"GET /{SECRET}", f"POST /v3/{SECRET}", f"GET http://ann:{SECRET}@node/version"]
    lines += [f"{line}{separator}{SECRET}" for separator in ("/", "?token=", " ")]
    headers = [
        SECRET,
        f"Authorization:\r\n {SECRET}",
        f"{SECRET}: 1",
        f"Authorization : {SECRET}",
        f"Authorization: {SECRET}\0",
    ]
    headers += [f"{name}: {SECRET}" for name in ("Host", "Origin", "Expect", "Content-Length", "Transfer-Encoding")]
    headers += [f"{name}: {value}" for name in ("Authorization", "Grpc-Metadata-Token") for value in CREDENTIALS]
    requests = [*map(make_request, lines), *(make_request(line, header) for header in headers)]
    chunked = f"{line} HTTP/1.1\r\nHost: node\r\nAuthorization: {TOKEN}\r\nTransfer-Encoding: chunked\r\n\r\n"
    requests += [f"{chunked}{prefix}{SECRET}\r\n\r\n".encode() for prefix in ("", "1\r\n{", "0\r\n")]
    upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: a2V5\r\nSec-WebSocket-Version: "
    protocols = (SECRET, f"Bearer, {SECRET}", f"{SECRET}, Bearer", f"{SECRET}é")
    for rest in SECRET, *(f"13\r\nSec-WebSocket-Protocol: {protocol}" for protocol in protocols):
        requests.append(make_request("GET /v3/watch", upgrade + rest, ""))
    with expect_no_leaks(node) as outputs:
        outputs += [exchange(node, port, request, is_operator=False) for request in requests]


def test_json_bodies(node: EtcdNode) -> None:
    read = {"key": "YQ==", "limit": 1, "sort_order": 0, "keys_only": True}
    bodies = {
        "auth/authenticate": {"name": "ann", "password": "ann"},
        "kv/txn": {"compare": [{"key": "YQ==", "version": 1}], "success": [{"request_range": read}]},
    }
    with expect_no_leaks(node) as outputs:
        for path, valid in bodies.items():
            for body in list_mutations(valid):
                outputs.append(exchange(node, "etcd", make_request(f"POST /v3/{path}", body=body)))


def test_grpc(node: EtcdNode) -> None:
    names = "token", "authorization", "grpc-timeout", "grpc-encoding", SECRET
    calls = [wire.make_call(1, "Range", b"", [(name, value)]) for name in names for value in CREDENTIALS]
    calls += [wire.make_call(1, name, SECRET.encode()) for name in (f"/{SECRET}", "Authenticate")]
    calls.append(wire.make_call(1, "Authenticate", pb.AuthenticateRequest(name=SECRET, password="ann")))
    goaway = wire.make_frame(wire.GOAWAY, 0, (1).to_bytes(8) + SECRET.encode())
    bad_headers = wire.make_frame(wire.HEADERS, 1, b"\xff" * 12 + SECRET.encode(), wire.END_HEADERS)
    with expect_no_leaks(node) as outputs:
        outputs += [wire.GrpcClient(node, call, ANONYMOUS).wait_for_status()[1] for call in calls]
        node.disconnect_all()
        outputs += [exchange(node, "etcd", wire.PREFACE + frame) for frame in (goaway, bad_headers)]


def test_admin_parameters(node: EtcdNode) -> None:
    member = json.loads(exchange(node, "http", make_request("GET /status")).partition("\r\n\r\n")[2])["members"][0]
    bodies: dict[str, Any] = {
        "users": {"kind": "token", "name": "nobody", "token_hash": "", "permissions": ["all"]},
        "members": {
            "epoch": 9,
            "members": [member],
            "format": LATEST_FORMAT,
            "application_version": {"number": 2, "fingerprint": "a"},
        },
        "backup": {"stale": True, "include_engine_state": False, "learner": 2},
        "archive": {"log": "", "slot": 0},
        "settings": {"state_quota_mib": 64},
        "fault": {"seed": 0, "rules": [{"src": 1, "kinds": ["Accept"], "loss": 1}]},
    }
    cases = [(action, body) for action in ACTION_PERMISSIONS for body in list_mutations(bodies.get(action, {}))]
    cases += [("fault", {"rules": [f"1->2 {option}{SECRET}"]}) for option in ("", "loss=", "delay=", "kinds=")]
    cases += [
        ("prepare", {"epoch": 0, "members": [member | {SECRET: SECRET}]}),
        ("users", {"kind": "set", "name": f"ann:{SECRET}"}),
        ("users", {"kind": "set", "name": "ben", "permissions": [SECRET]}),
        ("users", {"kind": "set", "name": "ben", "permissions": [f"read {TOKEN}"]}),
    ]
    with expect_no_leaks(node) as outputs:
        for action, body in cases:
            outputs.append(exchange(node, "http", make_request(f"POST /admin/{action}", body=body)))
        for body in list_mutations({"kind": "set", "name": "ben"}):
            request = make_request("POST /admin/users", f"Authorization: Bearer {TOKEN}", body)
            outputs.append(exchange(node, "http", request, is_operator=False))
    assert 'users kind=\\"set\\" name=\\"ben\\": permission denied' in "".join(outputs)


def test_only_the_log_reveals_that_a_user_exists(node: EtcdNode) -> None:
    requests = [make_request("GET /status", f"Authorization: {name}:guess") for name in ("operator", "nobody")]
    with capturedLogs() as events:
        first, second = (exchange(node, "http", request, is_operator=False).splitlines()[-1] for request in requests)
    assert first == second
    assert f"{first} (user operator)" in [event.get("text") for event in events]


@pytest.mark.parametrize(
    ("command", "variables", "message"),
    [
        (f"bankclient --user ann:{SECRET} balance 1", {}, "invalid user name"),
        (f"bankclient --identity ann:{SECRET} balance 1", {}, "not the path"),
        (f"bankclient --endpoints {'a' * 20}{TOKEN} balance 1", {}, "ann:REDACTED"),
        (f"bankclient {TOKEN}", {}, "ann:REDACTED"),
        (f"paxosctl cert issue ann:{SECRET}", {}, "invalid user name"),
        (f"paxosctl user passwd ann {SECRET}", {}, "prompts for the password"),
        ("paxosctl status", {"PAXOS_CONFIG": TOKEN}, "ann:REDACTED"),
        ("paxosctl --json status", {"PAXOS_IDENTITY": f"-----BEGIN\n{SECRET * 40}"}, "not the path"),
        ("paxosctl --json status", {"PAXOS_TOKEN": f"ann:{SECRET}\nben:{SECRET}"}, "does not contain a token"),
    ],
)
def test_command_line(node: EtcdNode, command: str, variables: dict[str, str], message: str) -> None:
    program, *args = command.split()
    config = node.config.cert_dir.with_name("bank.yml")
    config.write_text(make_config(0))
    result = subprocess.run(
        [Path(sys.executable).with_name(program), *args],
        env=os.environ | {"PAXOS_CONFIG": str(config)} | variables,
        input="",
        capture_output=True,
        text=True,
        start_new_session=True,  # A password prompt must not open the terminal.
        check=False,
    )
    assert message in result.stdout + result.stderr
    assert MARK not in result.stdout + result.stderr
