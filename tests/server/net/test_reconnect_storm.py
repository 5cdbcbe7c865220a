"""Storms of TLS connections at each port of a real node. The test counts work instead of measuring time."""

import socket
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

import msgspec
import pytest

from paxos_twisted.common.address import Address
from paxos_twisted.protocol.frames import encode_frame
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientHello
from paxos_twisted.security.identity import Identity
from paxos_twisted.server import service
from paxos_twisted.transport import handshake_scheduler
from tests.server.etcd.wire import EtcdNode, make_post

pytestmark = [pytest.mark.integration, pytest.mark.stage("core")]

FD_LIMIT = 1024
"""A limit with which the node has room for at most 90 handshakes per port, and for about 340 clients."""

STORM_SIZE = 300
TURNS_PER_HANDSHAKE = 5
ATTACKER_HOST = "127.0.0.2"


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[EtcdNode]:
    monkeypatch.setattr(service, "get_fd_limit", lambda desired: FD_LIMIT)
    for name in "REPLY_TIMEOUT_S", "HANDSHAKE_DURATION_S", "HANDSHAKE_CPU_S":  # A busy host must not stall anything.
        monkeypatch.setattr(handshake_scheduler, name, 3600.0)
    for module in "transport.gate", "server.subservices.listener", "server.etcd.transports.connection":
        monkeypatch.setattr(f"paxos_twisted.{module}.HANDSHAKE_TIMEOUT_S", 3600.0)
    monkeypatch.setattr("paxos_twisted.server.web.http_limits.HTTP_REQUEST_TIMEOUT_S", 3600.0)
    node = EtcdNode(tmp_path)
    yield node
    node.stop()


class Client:
    """A TLS client that sends its ClientHello at once, and continues only when it is asked to."""

    def __init__(
        self,
        address: Address,
        context: ssl.SSLContext,
        request: bytes,
        server_name: str | None = None,
        source_host: str = "127.0.0.1",
    ) -> None:
        self.reply = b""
        self._request = request
        self._socket = context.wrap_socket(
            socket.create_connection((address.host, address.port), source_address=(source_host, 0)),
            server_hostname=server_name,
            do_handshake_on_connect=False,
        )
        self._socket.setblocking(False)
        with suppress(ssl.SSLWantReadError):
            self._socket.do_handshake()

    def is_served(self) -> bool:
        """Do what is possible without waiting, and return whether the node has replied. An eviction raises an error."""
        with suppress(ssl.SSLWantReadError):
            self._socket.do_handshake()
            if self._request:
                self._socket.sendall(self._request)
                self._request = b""
            self.reply = self.reply or self._socket.recv(4096)
        return bool(self.reply)

    def close(self) -> None:
        self._socket.close()


def connect_as(identity: Identity, address: Address, request: bytes) -> Client:
    return Client(address, identity.credentials.client_context, request, identity.server_name)


@pytest.mark.parametrize("port", ["native", "etcd", "http"])
def test_member_overtakes_a_storm_and_no_handshake_is_discarded(node: EtcdNode, port: str) -> None:
    config, local = node.config, node.config.nodes[0]
    hello = ClientHello(PROTOCOL_VERSION, config.shared.cluster, config.shared.application, 1)
    targets: dict[str, tuple[Any, bytes]] = {
        "native": (local.address, encode_frame(msgspec.msgpack.encode(hello))),
        "etcd": (local.etcd, make_post("/v3/kv/range", b'{"key": "YQ==", "serializable": true}')),
        "http": (local.http, b"GET /clock HTTP/1.1\r\n\r\n"),
    }
    address, request = targets[port]
    operator, member = (Identity(config.cert_dir / f"{name}.crt") for name in ("operator", "node-1"))
    with ExitStack() as stack:
        clients = []
        for _ in range(STORM_SIZE):
            clients.append(stack.enter_context(closing(connect_as(operator, address, request))))
            node.run_turn()

        # The port's lane is now full of handshakes that await their clients, all of which share the member's address.
        latecomer = stack.enter_context(closing(connect_as(operator, address, request)))
        member_address, member_request = targets["native" if port == "etcd" else port]
        returning_member = stack.enter_context(closing(connect_as(member, member_address, member_request)))
        node.run_until(returning_member.is_served)
        assert not latecomer.is_served()

        clients.append(latecomer)
        node.run_until(lambda: sum(client.is_served() for client in clients) == len(clients))
    assert not any(node.connections.rejection_counts.values())


@pytest.mark.parametrize("sent", [b"", b"GET /readyz HTTP/1.1\r\nHost: "], ids=["idle", "partial"])
def test_health_check_is_answered_beside_requests_that_never_finish(node: EtcdNode, sent: bytes) -> None:
    address = node.config.nodes[0].http
    assert address is not None
    anonymous = ssl.create_default_context(cafile=node.config.cert_dir / "ca.crt")
    anonymous.check_hostname = False
    with ExitStack() as stack:
        for _ in range(STORM_SIZE):
            attacker = stack.enter_context(closing(Client(address, anonymous, sent, source_host=ATTACKER_HOST)))
            for _ in range(TURNS_PER_HANDSHAKE):
                node.run_turn()
                attacker.is_served()

        probe = stack.enter_context(closing(Client(address, anonymous, b"GET /readyz HTTP/1.1\r\n\r\n")))
        node.run_until(probe.is_served)
    assert probe.reply.startswith(b"HTTP/1.1 200")
