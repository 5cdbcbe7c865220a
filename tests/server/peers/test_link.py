"""Tests for each transition of the outbound peer link's state machine."""

from typing import Any

import msgspec
import pytest
from twisted.internet.error import ConnectionRefusedError, TCPTimedOutError
from twisted.logger import LogLevel, formatEvent, globalLogPublisher

from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.limits import HANDSHAKE_TIMEOUT_S, PEER_BUFFER_BYTES_MAX, REDIAL_MAX_S, REDIAL_MIN_S
from paxos_twisted.common.resolver import NameResolutionError
from paxos_twisted.consensus.engine import LinkState
from paxos_twisted.protocol.handshake import HandshakeRejected, PeerHello, PeerWelcome
from paxos_twisted.server.peers.link import LinkPhase, PeerLink
from tests.server.helpers import (
    NODE_2,
    FakeTransport,
    ServerHarness,
    accept,
    encode,
    heartbeat,
    read_handshake,
    rejection_reason,
)

UP, LOST, REFUSED = (NODE_2, LinkState.UP), (NODE_2, LinkState.LOST), (NODE_2, LinkState.REFUSED)


class LinkHarness:
    """The link from node 1 to node 2, with a fake clock and sockets."""

    def __init__(self) -> None:
        self.server = ServerHarness()
        self.link: PeerLink = self.server.links.links[NODE_2]
        self.link.start()

    @property
    def attempts(self) -> int:
        return len(self.server.sockets.attempts)

    def connect(self) -> FakeTransport:
        transport = self.server.sockets.attempts[-1].succeed()
        self.server.end_turn()
        return transport

    def bring_up(self) -> FakeTransport:
        transport = self.connect()
        transport.feed_frames(encode(PeerWelcome(LATEST_FORMAT, NODE_2)))
        return transport

    def fail(self, error: Exception) -> None:
        self.server.sockets.attempts[-1].fail(error)

    def advance(self, seconds: float) -> None:
        self.server.clock.advance(seconds)

    @property
    def reported_states(self) -> list[object]:
        return list(self.server.link_events)


def test_hello_is_sent_on_connect() -> None:
    harness = LinkHarness()
    (payload,) = harness.connect().written_frames()
    hello = msgspec.msgpack.decode(payload, type=PeerHello)
    assert hello == harness.server.local.make_peer_hello(NODE_2)
    assert harness.link.phase is LinkPhase.HANDSHAKING
    assert not harness.link.is_up


def test_welcome_brings_link_up() -> None:
    harness = LinkHarness()
    harness.bring_up()
    assert harness.link.phase is LinkPhase.UP
    assert harness.reported_states == [UP]


def test_lost_link_is_redialed_immediately() -> None:
    harness = LinkHarness()
    transport = harness.bring_up()
    harness.advance(REDIAL_MAX_S)
    transport.disconnect()
    assert harness.reported_states == [UP, LOST]
    harness.advance(0)
    assert harness.attempts == 2
    harness.bring_up()
    assert harness.reported_states == [UP, LOST, UP]


def test_refused_redial_is_reported_once() -> None:
    harness = LinkHarness()
    transport = harness.bring_up()
    harness.advance(REDIAL_MAX_S)
    transport.disconnect()
    harness.advance(0)
    harness.fail(ConnectionRefusedError())
    assert harness.reported_states == [UP, LOST, REFUSED]
    harness.advance(REDIAL_MAX_S)
    harness.fail(ConnectionRefusedError())
    assert harness.reported_states == [UP, LOST, REFUSED]
    assert harness.link.is_refused


def test_connect_error_is_logged_only_when_it_changes() -> None:
    logged: list[str] = []

    def observe(event: dict[str, Any]) -> None:
        logged.append(formatEvent(event))

    globalLogPublisher.addObserver(observe)
    try:
        harness = LinkHarness()
        for error in [NameResolutionError("db2 cannot be resolved: Name or service not known")] * 3 + [
            TCPTimedOutError()
        ] * 2:
            harness.fail(error)
            harness.advance(REDIAL_MAX_S)
    finally:
        globalLogPublisher.removeObserver(observe)
    assert [text for text in logged if "cannot connect" in text] == [
        "cannot connect to node 2 at 127.0.0.1:7102: db2 cannot be resolved: Name or service not known",
        "cannot connect to node 2 at 127.0.0.1:7102: timed out",
    ]
    assert harness.link.connect_error == "timed out"
    assert not harness.link.is_refused
    harness.bring_up()
    assert harness.link.connect_error == ""


def test_foreign_listener_is_reported() -> None:
    harness = LinkHarness()
    transport = harness.connect()
    harness.advance(HANDSHAKE_TIMEOUT_S)
    transport.disconnect()
    assert harness.link.connect_error.startswith("handshake timed out")
    harness.advance(REDIAL_MAX_S)
    harness.connect().disconnect()
    assert harness.link.connect_error == "connection closed during handshake"
    harness.advance(REDIAL_MAX_S)
    transport = harness.connect()
    transport.protocol.dataReceived(b"SSH-2.0-OpenSSH_9.2\r\n")
    assert harness.link.connect_error == ""
    (rejection,) = harness.server.links.rejections()
    assert "the remote endpoint is not a paxosnode" in rejection
    assert "received text" in rejection and "check the port number" in rejection
    transport.disconnect()
    harness.advance(REDIAL_MAX_S)
    harness.connect().disconnect()
    assert harness.server.links.rejections() == []


def test_refusal_before_first_connection_is_not_reported() -> None:
    harness = LinkHarness()
    harness.fail(ConnectionRefusedError())
    assert harness.reported_states == []


def test_refusal_after_timeout_is_reported() -> None:
    harness = LinkHarness()
    transport = harness.bring_up()
    transport.disconnect()
    harness.advance(REDIAL_MAX_S)
    harness.fail(TCPTimedOutError())
    assert harness.reported_states == [UP, LOST]
    harness.advance(REDIAL_MAX_S)
    harness.fail(ConnectionRefusedError())
    assert harness.reported_states == [UP, LOST, REFUSED]


def test_backoff_grows_to_maximum() -> None:
    harness = LinkHarness()
    backoffs = []
    for _ in range(12):
        before = harness.server.clock.seconds()
        harness.fail(ConnectionRefusedError())
        (call,) = harness.server.clock.getDelayedCalls()
        backoffs.append(call.getTime() - before)
        attempts = harness.attempts
        harness.advance(backoffs[-1])
        assert harness.attempts == attempts + 1
    assert REDIAL_MIN_S / 2 <= backoffs[0] <= REDIAL_MIN_S
    assert all(REDIAL_MAX_S / 2 <= backoff <= REDIAL_MAX_S for backoff in backoffs[6:])
    assert len(set(backoffs)) == len(backoffs), "backoff must be jittered"


def test_flapping_peer_causes_backoff() -> None:
    harness = LinkHarness()
    for _ in range(5):
        harness.bring_up().disconnect()
        (call,) = harness.server.clock.getDelayedCalls()
        assert call.getTime() - harness.server.clock.seconds() >= REDIAL_MIN_S / 2
        harness.advance(REDIAL_MAX_S)


def test_handshake_times_out() -> None:
    harness = LinkHarness()
    transport = harness.connect()
    harness.advance(HANDSHAKE_TIMEOUT_S)
    assert transport.is_aborted
    transport.disconnect()
    assert harness.link.phase is LinkPhase.WAITING
    assert harness.server.connections.rejection_counts == {("peer", "timeout"): 1}
    assert harness.reported_states == []


def test_rejection_is_logged_once_and_uses_maximum_backoff() -> None:
    harness = LinkHarness()
    errors: list[str] = []

    def observe(event: dict[str, object]) -> None:
        if event["log_level"] is LogLevel.error:
            errors.append(str(event["text"]))

    globalLogPublisher.addObserver(observe)  # type: ignore[arg-type]
    try:
        for text in ("other settings", "other settings", "other cluster"):
            transport = harness.connect()
            transport.feed_frames(encode(HandshakeRejected("settings", text)))
            assert transport.is_aborted
            transport.disconnect()
            attempts = harness.attempts
            harness.advance(REDIAL_MAX_S / 2 - 0.01)
            assert harness.attempts == attempts
            harness.advance(REDIAL_MAX_S)
    finally:
        globalLogPublisher.removeObserver(observe)  # type: ignore[arg-type]
    assert errors == ["other settings", "other cluster"]
    assert harness.server.links.rejections() == ["no link to node 2: other cluster"]
    harness.bring_up()
    assert harness.server.links.rejections() == []


@pytest.mark.parametrize(
    "payload",
    [
        pytest.param(b"nonsense", id="garbage"),
        pytest.param(encode(heartbeat()), id="wrong message type"),
    ],
)
def test_invalid_handshake_reply_keeps_link_down(payload: bytes) -> None:
    harness = LinkHarness()
    transport = harness.connect()
    transport.feed_frames(payload)
    assert transport.is_aborted
    assert harness.reported_states == []
    assert harness.link.rejection


@pytest.mark.parametrize("payload", [encode(heartbeat()), b"\xc0"], ids=["a message", "nothing"])
def test_data_on_outbound_link_is_protocol_error(payload: bytes) -> None:
    harness = LinkHarness()
    transport = harness.bring_up()
    transport.feed_frames(payload, payload)
    assert transport.is_aborted
    assert harness.server.received == []
    assert harness.server.connections.rejection_counts == {("peer", "frame"): 1}
    transport.disconnect()
    assert harness.reported_states == [UP, LOST]


def test_messages_are_sent_in_order_in_one_write() -> None:
    harness = LinkHarness()
    transport = harness.bring_up()
    transport.written.clear()
    for number in range(3):
        harness.link.send(encode(heartbeat(stamp=number)), type(heartbeat()))
    harness.server.end_turn()
    assert len(transport.written) == 1
    assert transport.written_frames() == [encode(heartbeat(stamp=number)) for number in range(3)]
    assert harness.link.sent[type(heartbeat())] == 3


def test_messages_are_dropped_while_disconnected() -> None:
    harness = LinkHarness()
    harness.link.send(b"x", type(heartbeat()))
    assert harness.link.dropped == {"overflow": 0, "unconnected": 1}


def test_messages_are_dropped_when_buffer_is_full() -> None:
    harness = LinkHarness()
    transport = harness.bring_up()
    transport.written.clear()
    transport.protocol.pauseProducing()
    payload = encode(accept(values=bytes(1 << 20)))
    for _ in range(80):
        harness.link.send(payload, type(accept()))
        harness.server.end_turn()
    sent = PEER_BUFFER_BYTES_MAX // (len(payload) + 4)
    assert harness.link.dropped["overflow"] == 80 - sent
    assert harness.link.sent[type(accept())] == sent
    assert harness.link.pending_bytes <= PEER_BUFFER_BYTES_MAX
    assert transport.written == []
    transport.protocol.resumeProducing()
    harness.server.end_turn()
    assert transport.written_frames() == [payload] * sent
    harness.link.send(payload, type(accept()))
    assert harness.link.sent[type(accept())] == sent + 1


def test_byte_count_spans_reconnects() -> None:
    harness = LinkHarness()
    first = harness.bring_up()
    harness.advance(REDIAL_MAX_S)
    first.disconnect()
    harness.advance(0)
    second = harness.connect()
    assert harness.link.bytes_sent == sum(map(len, first.written + second.written))


@pytest.mark.parametrize("phase", [LinkPhase.DIALING, LinkPhase.HANDSHAKING, LinkPhase.UP, LinkPhase.WAITING])
def test_stopped_link_neither_reports_nor_redials(phase: LinkPhase) -> None:
    harness = LinkHarness()
    transport = None
    if phase is LinkPhase.WAITING:
        harness.fail(ConnectionRefusedError())
    elif phase is not LinkPhase.DIALING:
        transport = harness.connect() if phase is LinkPhase.HANDSHAKING else harness.bring_up()
    assert harness.link.phase is phase
    reported_states, attempts = harness.reported_states, harness.attempts
    harness.link.stop()
    if transport is not None:
        assert transport.is_half_closed
        transport.disconnect()
    elif phase is LinkPhase.DIALING:
        assert harness.server.sockets.attempts[-1].is_canceled
        late_transport = harness.connect()  # The connection completes despite the cancellation.
        assert late_transport.is_aborted
        late_transport.disconnect()
    harness.advance(60)
    assert (harness.reported_states, harness.attempts) == (reported_states, attempts)
    assert not harness.server.clock.getDelayedCalls()


# A peer that the configuration file has moved


@pytest.fixture
def moved(monkeypatch: pytest.MonkeyPatch) -> LinkHarness:
    monkeypatch.setattr(ServerHarness, "peer_hosts", ("127.0.0.1", "10.0.0.2"))
    return LinkHarness()


def test_addresses_alternate_until_one_works(moved: LinkHarness) -> None:
    hosts = []
    for _ in range(3):
        hosts.append(moved.link.address.host)
        moved.fail(TCPTimedOutError())
        moved.advance(REDIAL_MAX_S)
    assert hosts == ["127.0.0.1", "10.0.0.2", "127.0.0.1"]
    moved.bring_up().disconnect()
    moved.advance(REDIAL_MAX_S)
    assert (moved.link.address.host, moved.link.phase) == ("10.0.0.2", LinkPhase.DIALING)


def test_link_follows_the_member_that_dials(moved: LinkHarness) -> None:
    """A replacement with the same ID accepts connections, but does not dial."""
    replacement = moved.bring_up()
    moved.server.accept_peer(address="10.0.0.2:7102")
    replacement.disconnect()
    moved.advance(0)
    assert (moved.link.address.host, moved.link.phase) == ("10.0.0.2", LinkPhase.DIALING)


def test_copy_of_a_member_is_rejected(moved: LinkHarness) -> None:
    assert rejection_reason(moved.server.accept_peer(address="10.0.0.9:7102")) == "settings"
    original = moved.server.accept_peer()
    assert rejection_reason(moved.server.accept_peer(address="10.0.0.2:7102")) == "node"
    original.disconnect()
    assert isinstance(read_handshake(moved.server.accept_peer(address="10.0.0.2:7102")).reply, PeerWelcome)
