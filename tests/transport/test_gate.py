"""Tests of the layer that holds back the input of unauthenticated connections."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
from twisted.internet.error import ConnectionDone
from twisted.internet.protocol import Factory
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from paxos_twisted.common.limits import HANDSHAKE_TIMEOUT_S
from paxos_twisted.common.types import NodeId
from paxos_twisted.protocol.frames import encode_frame
from paxos_twisted.protocol.handshake import PeerHello
from paxos_twisted.security.ca import issue_certificates
from paxos_twisted.security.identity import Identity
from paxos_twisted.transport.gate import READ_BYTES, Gate, GateFactory, claims_membership
from paxos_twisted.transport.handshake_scheduler import HandshakeScheduler
from paxos_twisted.transport.tls import TlsClientFactory, TlsServerFactory
from tests.transport.test_tls import SECRET, Loopback, MemoryTransport, RecordingProtocol, make_protocol

CLIENT_HELLO = b"\x16\3\1"
"""The start of a TLS connection."""


class Port:
    """A gate whose steps take no time, and run only when the clock advances."""

    def __init__(self, factory: Factory[Any] | None = None) -> None:
        self.clock = Clock()
        self.rejections: list[str] = []
        self.started: list[RecordingProtocol] = []
        scheduler = HandshakeScheduler(self.clock, lambda: False, lambda: 2, timer=lambda: 0.0)
        lane, member_lane, plaintext_lane = (scheduler.add_lane(4) for _ in range(3))
        self.gate = Gate(scheduler, lane, member_lane, plaintext_lane, lambda reason, _: self.rejections.append(reason))
        self.factory = GateFactory(factory or Factory.forProtocol(self._start), self.gate)

    def _start(self) -> RecordingProtocol:
        self.started.append(RecordingProtocol())
        return self.started[-1]

    def accept(self, data: bytes = b"") -> tuple[Any, MemoryTransport]:
        connection, transport = self.factory.buildProtocol(None), MemoryTransport()
        connection.makeConnection(transport)
        if data:
            connection.dataReceived(data)
        return connection, transport


@pytest.fixture
def port() -> Iterator[Port]:
    port = Port()
    yield port
    for connection in list(port.factory.protocols):
        connection.connectionLost(Failure(ConnectionDone()))
    port.clock.advance(1)
    assert port.clock.getDelayedCalls() == []


def test_silent_connection_is_never_started_and_times_out(port: Port) -> None:
    _, transport = port.accept()
    port.clock.advance(HANDSHAKE_TIMEOUT_S)
    assert (port.started, port.rejections, transport.is_closing) == ([], ["timeout"], True)


def test_client_that_gives_up_while_waiting_costs_nothing(port: Port) -> None:
    connection, transport = port.accept(CLIENT_HELLO)
    assert not transport.is_paused  # Otherwise, the node would not see the client leave.
    connection.connectionLost(Failure(ConnectionDone()))
    port.clock.advance(0)
    assert port.started == []


def test_input_is_buffered_in_small_amounts_until_authentication(port: Port) -> None:
    connection, transport = port.accept(CLIENT_HELLO)
    connection.dataReceived(bytes(READ_BYTES))
    assert (transport.read_size, transport.is_paused) == (READ_BYTES, True)
    port.clock.advance(0)
    connection.set_authenticated()
    assert (transport.read_size, transport.is_paused) == (None, False)


def test_health_check_does_not_wait_for_tls_handshakes_from_its_address(port: Port) -> None:
    for _ in range(4):
        connection, _ = port.accept(CLIENT_HELLO)
        port.clock.advance(0)
        connection.write(b"reply")
    assert len(port.started) == 3
    port.accept(b"GET /livez")
    port.clock.advance(0)
    assert port.started[-1].received == b"GET /livez"


def test_request_is_processed_before_a_half_close_is_seen(port: Port) -> None:
    _, transport = port.accept(b"GET /livez")
    assert transport.is_paused
    port.clock.advance(0)
    assert (port.started[0].received, transport.is_paused) == (b"GET /livez", False)


def test_oldest_waiting_connection_is_evicted(port: Port) -> None:
    transports = [port.accept(CLIENT_HELLO)[1] for _ in range(3)]
    port.clock.advance(0)
    assert [transport.is_closing for transport in transports] == [True, False, False]
    assert (len(port.started), port.rejections) == (2, ["full"])


def test_output_makes_a_handshake_safe_from_eviction(port: Port) -> None:
    answered, unanswered = port.accept(CLIENT_HELLO), port.accept(CLIENT_HELLO)
    port.clock.advance(0)
    answered[0].write(b"reply")
    for _ in range(5):
        port.accept(CLIENT_HELLO)
        port.clock.advance(0)
    assert (answered[1].is_closing, unanswered[1].is_closing) == (False, True)


@pytest.mark.parametrize("is_paused_by_protocol", [False, True])
@pytest.mark.parametrize("authenticates", [False, True])
def test_input_keeps_its_order(port: Port, authenticates: bool, is_paused_by_protocol: bool) -> None:
    connection, transport = port.accept(b"a")
    port.clock.advance(0)
    connection.dataReceived(b"b" * 9000)
    connection.resumeProducing()
    assert (port.started[0].received, transport.is_paused) == (b"a", True)
    if is_paused_by_protocol:
        connection.pauseProducing()
    if authenticates:
        connection.set_authenticated()
    connection.dataReceived(b"c")
    port.clock.advance(0)
    assert (port.started[0].received, transport.is_paused) == (b"a" + b"b" * 9000 + b"c", is_paused_by_protocol)


def test_port_that_stops_closes_only_its_waiting_connections(port: Port) -> None:
    _, started = port.accept(b"a")
    port.clock.advance(0)
    _, waiting = port.accept(b"b")
    port.factory.stopFactory()
    port.clock.advance(0)
    assert (started.is_closing, waiting.is_closing, len(port.started)) == (False, True, 1)


@pytest.mark.parametrize(("name", "is_member"), [("node-1", True), ("operator", False)])
def test_only_nodes_claim_membership(tmp_path: Path, name: str, is_member: bool) -> None:
    issue_certificates(tmp_path, "demo", {1: []})
    client: Any = TlsClientFactory(make_protocol()[1], Identity(tmp_path / f"{name}.crt")).buildProtocol(None)
    client.makeConnection(transport := MemoryTransport())
    assert claims_membership(transport.pending) is is_member


def test_membership_is_recognized_without_tls() -> None:
    hello = encode_frame(msgspec.msgpack.encode(PeerHello(1, "demo", NodeId(1), NodeId(2), {})))
    assert claims_membership(hello)
    assert not any(map(claims_membership, (hello[:5], b"POST f", encode_frame(msgspec.msgpack.encode([100, 1])))))


@pytest.mark.parametrize(("chain_length", "is_accepted"), [(15, True), (40, False)])
def test_long_certificate_chain_is_rejected(tmp_path: Path, chain_length: int, is_accepted: bool) -> None:
    issue_certificates(tmp_path, "demo", {1: []})
    with (tmp_path / "operator.crt").open("a") as file:
        file.write(chain_length * (tmp_path / "ca.crt").read_text())
    server, server_factory = make_protocol()
    port = Port(TlsServerFactory(server_factory, Identity(tmp_path / "node-1.crt")))
    connection = Loopback(TlsClientFactory(make_protocol(SECRET)[1], Identity(tmp_path / "operator.crt")), port.factory)
    for _ in range(2):  # The client's two flights.
        port.clock.advance(0)
        connection.pump()
    expected = (SECRET, "") if is_accepted else (b"", "the peer sent too large a TLS handshake")
    assert (server.received, server.close_reason) == expected
