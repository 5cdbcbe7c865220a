"""TLS on the etcd port, with real sockets."""

import http.client
import socket
import ssl
import sys
import time
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from paxos_twisted.common.limits import LINGER_S
from paxos_twisted.common.principal import USER, Principal
from paxos_twisted.config.certificates import ensure_certificates
from paxos_twisted.protocol.command import UserChange
from paxos_twisted.security.ca import issue_certificates
from paxos_twisted.security.tls_contexts import ANONYMOUS
from paxos_twisted.server.etcd import pb
from paxos_twisted.server.etcd.transports.gateway import GatewaySession
from paxos_twisted.statemachine.users import hash_token
from paxos_twisted.transport import handshake_scheduler
from tests.server.etcd.wire import EtcdNode, GrpcClient, RawClient, make_call, make_post
from tests.server.fuzz import TOKEN, add_test_user

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdNode]:
    node = EtcdNode(tmp_path_factory.mktemp("tls"), "tls_extra_names: [etcd.example, 192.0.2.1]")
    add_test_user(node.service.replica.components.clients.users, "all")
    yield node
    node.stop()


def run_client(node: EtcdNode, client: Callable[[socket.socket], Any]) -> Any:
    """Run a blocking client on a new connection while the node's reactor turns."""
    address = node.config.nodes[0].etcd
    assert address is not None
    with socket.create_connection((address.host, address.port), 30) as sock, ThreadPoolExecutor(1) as executor:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        future = executor.submit(client, sock)
        node.run_until(future.done)
        return future.result()


def make_context(node: EtcdNode, certificate: Path | None = None) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=node.config.cert_dir / "ca.crt")
    if certificate is not None:
        context.load_cert_chain(certificate, certificate.with_suffix(".key"))
    return context


def shake_hands(node: EtcdNode, context: ssl.SSLContext, name: str = "localhost") -> Any:
    return run_client(node, lambda sock: context.wrap_socket(sock, server_hostname=name))


def get_status(node: EtcdNode, context: ssl.SSLContext | None, token: str = "", records: int = 1) -> int:
    """Call `Status` with a body of many TLS records, and return the HTTP status."""

    def client(sock: socket.socket) -> int:
        with closing(http.client.HTTPConnection("localhost")) as connection:
            connection.sock = context.wrap_socket(sock, server_hostname="localhost") if context else sock
            for body in (None, iter([b" "] * records)):
                connection.request("POST", "/v3/maintenance/status", body, {"Authorization": token})
                response = connection.getresponse()
                response.read()
                if response.status != 200:
                    break
            return response.status

    return int(run_client(node, client))


@pytest.mark.parametrize(("offered", "selected"), [(["h2"], "h2"), (["h2", "http/1.1"], "http/1.1"), (["x"], None)])
def test_alpn_selects_http2_only_for_grpc(node: EtcdNode, offered: list[str], selected: str | None) -> None:
    context = make_context(node)
    context.set_alpn_protocols(offered)
    with shake_hands(node, context) as sock:
        assert sock.selected_alpn_protocol() == selected


def test_certificate_has_localhost_and_the_extra_names(node: EtcdNode) -> None:
    for name in ("localhost", "127.0.0.1", "etcd.example", "192.0.2.1"):
        shake_hands(node, make_context(node), name).close()
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(node, make_context(node), "other.example")


def test_only_this_clusters_certificates_authenticate(node: EtcdNode, tmp_path: Path) -> None:
    assert get_status(node, make_context(node, node.config.cert_dir / "operator.crt")) == 200
    assert get_status(node, make_context(node)) == 400  # etcd reports a missing user as an invalid argument.
    assert get_status(node, None) == 403
    issue_certificates(tmp_path, node.config.shared.cluster, {})
    foreign_context = make_context(node, tmp_path / "operator.crt")
    with pytest.raises((ssl.SSLError, ConnectionError)):
        get_status(node, foreign_context)


def test_token_lifts_the_limit_on_tls_overhead(node: EtcdNode) -> None:
    assert get_status(node, make_context(node), TOKEN, records=2000) == 200


@pytest.mark.parametrize("token", ["", TOKEN], ids=["anonymous", "token"])
def test_input_is_parsed_by_the_handshake_scheduler_until_authentication(
    node: EtcdNode, monkeypatch: pytest.MonkeyPatch, token: str
) -> None:
    process_input, steps = GatewaySession.process_input, set()

    def record(session: GatewaySession) -> bool:
        is_scheduled = any(
            frame.f_globals is vars(handshake_scheduler) for frame, _ in traceback.walk_stack(sys._getframe())
        )
        steps.add((session._connection.is_authenticated, is_scheduled))
        return process_input(session)

    monkeypatch.setattr(GatewaySession, "process_input", record)
    get_status(node, make_context(node), token)
    assert steps == ({(False, True), (True, False)} if token else {(False, True)})


def test_renewed_certificate_is_served_without_a_restart(node: EtcdNode) -> None:
    ensure_certificates(node.config, renew=True)
    identity = node.service.replica.components.clients.local_node.identity
    renewed = (node.config.cert_dir / "node-1.crt").read_text()
    identity._next_check_s = 0
    with shake_hands(node, make_context(node)) as sock:
        assert ssl.DER_cert_to_PEM_cert(sock.getpeercert(binary_form=True)) in renewed


def test_tls_1_2_is_accepted_only_with_authenticated_encryption(node: EtcdNode) -> None:
    context = make_context(node, node.config.cert_dir / "operator.crt")
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    assert get_status(node, context) == 200
    context.set_ciphers("ECDHE-ECDSA-AES128-SHA256")
    with pytest.raises((ssl.SSLError, ConnectionError)):
        get_status(node, context)


def test_closing_connection_delivers_the_rest_of_its_response(node: EtcdNode) -> None:
    context, value = make_context(node, node.config.cert_dir / "operator.crt"), b"A" * 600_000

    def client(sock: socket.socket) -> bytes:
        with context.wrap_socket(sock, server_hostname="localhost") as tls, tls.makefile("rb") as stream:
            tls.sendall(make_post("/v3/kv/put", b'{"key": "YQ==", "value": "%s"}' % value))
            tls.sendall(make_post("/v3/kv/range", b'{"key": "YQ=="}', "Connection: close\r\n"))
            start = stream.read(1000)
            time.sleep(2 * LINGER_S)
            return start + stream.read()

    assert run_client(node, client).count(value) == 1


@pytest.mark.parametrize("kind", ["revoke", "delete"])
def test_revocation_closes_only_the_connections_of_that_user(
    node: EtcdNode, kind: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("paxos_twisted.server.etcd.authentication.REVOCATION_GRACE_S", 0)
    users, name, token = node.service.replica.components.clients.users, kind, f"{kind}:secret"
    users.apply(UserChange("", 1, "set", name))
    users.apply(UserChange("", 1, "token", name, token_hash=hash_token(token), expires_ms=1 << 50))
    login = make_call(1, "Authenticate", pb.AuthenticateRequest(name=name, password=token))
    revoked = [
        GrpcClient(node, principal=Principal("", USER, name, issued_ms=1)),
        GrpcClient(node, login, ANONYMOUS),
        GrpcClient(node, make_call(1, "Status", b"", [("token", token)]), ANONYMOUS),
        RawClient(node, make_post("/v3/maintenance/status", b"", f"Authorization: Bearer {token}\r\n"), ANONYMOUS),
    ]
    clients = [*revoked, GrpcClient(node, make_call(1, "Status", b"", [("token", TOKEN)]), ANONYMOUS)]
    node.run_until(lambda: all(client.protocol.is_authenticated for client in clients))
    users.apply(UserChange("", 2, "set", name, permissions=("observe",)))
    node.run_turn()
    assert not any(client.is_closed for client in clients)
    users.apply(UserChange("", 3, kind, name))
    node.run_until(lambda: all(client.is_closed for client in revoked))
    assert not clients[-1].is_closed
    node.disconnect_all()
