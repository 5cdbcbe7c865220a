"""Tests for sending, receiving and fault injection in the peer manager."""

import random
from typing import Any

import pytest
from twisted.internet.error import ConnectionRefusedError

from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.limits import FAULT_DELAYED_MESSAGES_MAX, LIMITS
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.multipaxos.messages import HeartbeatRequest, Promise, Vote
from paxos_twisted.protocol.handshake import PeerWelcome
from paxos_twisted.replica.catch_up.state_transfer import SnapshotData
from paxos_twisted.server.peers.faults import FaultLayer, parse_rule
from paxos_twisted.server.peers.manager import PeerManager
from tests.server.helpers import (
    NODE_1,
    NODE_2,
    NODE_3,
    FakeTransport,
    ServerHarness,
    accept,
    encode,
    heartbeat,
    learn,
    local_node,
    peer_hello,
    read_handshake,
    rejection_reason,
)


def make_linked_server() -> tuple[ServerHarness, FakeTransport, FakeTransport]:
    """Return a server and its established outbound connections to nodes 2 and 3."""
    server = ServerHarness()
    server.links.start()
    return server, server.link_up(NODE_2), server.link_up(NODE_3)


def inject_faults(server: ServerHarness, *rules: str) -> FaultLayer:
    faults = FaultLayer([parse_rule(rule) for rule in rules], random.Random(1), server.links.now_ms())
    server.links.set_faults(faults)
    return faults


# Sending


def test_broadcast_is_encoded_once() -> None:
    server, to_node_2, to_node_3 = make_linked_server()
    encoded: list[Any] = []
    server.links._encode = lambda message: encoded.append(message) or encode(message)  # type: ignore[func-returns-value]
    message = accept(NODE_1)
    server.links.send((NODE_2, NODE_3), message)
    server.links.send((NODE_3,), heartbeat(NODE_1))
    server.end_turn()
    assert to_node_2.written_frames() == [encode(message)]
    assert to_node_3.written_frames() == [encode(message), encode(heartbeat(NODE_1))]
    assert encoded == [message, heartbeat(NODE_1)]


def test_messages_are_counted_by_peer_and_type() -> None:
    server, _, _ = make_linked_server()
    server.links.send((NODE_2, NODE_3), accept(NODE_1))
    server.links.send((NODE_2,), learn(NODE_1))
    counts = {
        node: {kind.__name__: n for kind, n in link.sent.items() if n} for node, link in server.links.links.items()
    }
    assert counts == {NODE_2: {"Accept": 1, "Learn": 1}, NODE_3: {"Accept": 1}}


def test_repeated_commands_and_queued_output_are_measured() -> None:
    server, _, _ = make_linked_server()
    for receivers, values in ((NODE_2,), b"a"), ((NODE_2,), b"b"), ((NODE_2, NODE_3), b"a"):
        server.links.send(receivers, accept(NODE_1, values=values * 5000))
    links = server.links.links.values()
    assert [link.repeats.total_bytes for link in links] == [5000, 0]
    assert [link.sample().queued_bytes // 5000 for link in links] == [3, 1]


def test_counters_exist_for_all_message_types() -> None:
    server = ServerHarness()
    names = {kind.__name__ for kind in server.links.message_types}
    assert {"Prepare", "Accept", "Learn", "SnapshotData", "ProgressReport"} <= names
    assert {kind.__name__ for kind in server.links.links[NODE_2].sent} == names


def test_stop_flushes_pending_messages() -> None:
    server, to_node_2, _ = make_linked_server()
    server.links.send((NODE_2,), heartbeat(NODE_1))
    server.links.stop()
    assert to_node_2.written_frames() == [encode(heartbeat(NODE_1))]
    assert to_node_2.is_half_closed


# Receiving


def test_accepted_peer_delivers_messages() -> None:
    server = ServerHarness()
    peer = server.accept_peer(NODE_2)
    assert read_handshake(peer).reply == PeerWelcome(LATEST_FORMAT, NODE_1)
    peer.feed_frames(encode(accept()), encode(heartbeat()))
    assert server.received == [(NODE_2, accept()), (NODE_2, heartbeat())]
    assert sum(server.links.received[NODE_2].values()) == 2
    assert not server.connections.limiter.unauthenticated


def test_messages_pipelined_with_handshake_are_delivered() -> None:
    server = ServerHarness()
    peer = server.accept()
    peer.feed_frames(encode(peer_hello()), encode(heartbeat()))
    assert server.received == [(NODE_2, heartbeat())]


@pytest.mark.parametrize(
    "message",
    [
        pytest.param(Promise(NODE_1, NODE_2, 1001, (Vote(0, 1, b"\xc0"),)), id="promise"),
        pytest.param(SnapshotData(NODE_2, 9, 0, b"chunk"), id="snapshot chunk"),
        pytest.param(accept(values=bytes(2 << 20)), id="larger than the client frame limit"),
    ],
)
def test_message_is_delivered_intact(message: Any) -> None:
    server = ServerHarness()
    server.accept_peer(NODE_2).feed_frames(encode(message))
    assert server.received == [(NODE_2, message)]


@pytest.mark.parametrize(
    "payload",
    [
        pytest.param(encode(heartbeat(NODE_3)), id="forged sender"),
        pytest.param(encode(heartbeat(NODE_1)), id="sender is the receiver"),
        pytest.param(encode(SnapshotData(NODE_3, 9, 0, b"")), id="forged snapshot sender"),
        pytest.param(b"\xc0", id="nil"),
        pytest.param(b"\xc1", id="invalid msgpack"),
        pytest.param(encode([99, 2, 3]), id="an unknown type"),
        pytest.param(encode([3, 2, -1, 5, b""]), id="negative slot"),
        pytest.param(encode([3, 2]), id="too few fields"),
        pytest.param(encode(heartbeat()) + b"\x00", id="trailing bytes"),
        pytest.param(encode(heartbeat())[:-1], id="truncated"),
        pytest.param(b"\x98" + encode(heartbeat())[1:] + b"\x91" * 100_000, id="deep nesting"),
    ],
)
def test_protocol_error_closes_only_that_peer(payload: bytes) -> None:
    server = ServerHarness()
    other = server.accept_peer(NODE_3)
    peer = server.accept_peer(NODE_2)
    peer.feed_frames(encode(heartbeat(stamp=1)), payload, encode(heartbeat(stamp=2)))
    assert peer.is_aborted
    assert server.received == [(NODE_2, heartbeat(stamp=1))]
    assert server.connections.rejection_counts == {("peer", "frame"): 1}
    peer.disconnect()
    other.feed_frames(encode(heartbeat(NODE_3)))
    assert server.received[-1] == (NODE_3, heartbeat(NODE_3))


def test_new_inbound_connection_replaces_old_one() -> None:
    server = ServerHarness()
    old = server.accept_peer(NODE_2)
    new = server.accept_peer(NODE_2)
    assert old.is_aborted
    old.feed_frames(encode(heartbeat(stamp=1)))
    old.disconnect()
    new.feed_frames(encode(heartbeat(stamp=2)))
    assert server.received == [(NODE_2, heartbeat(stamp=2))]
    assert server.links.streams[NODE_2].connection is new.protocol
    assert server.links.bytes_received(NODE_2) == old.protocol.bytes_in + new.protocol.bytes_in
    new.disconnect()
    assert not server.links.streams[NODE_2].connection.is_open


def test_inbound_handshake_triggers_immediate_redial() -> None:
    server = ServerHarness()
    server.links.start()
    for _ in range(8):  # Let the backoff grow.
        attempt = [attempt for attempt in server.sockets.attempts if attempt.port == 7102][-1]
        attempt.fail(ConnectionRefusedError())
        server.clock.advance(1)
    server.sockets.attempts[-1].fail(ConnectionRefusedError())
    count = len(server.sockets.attempts)
    server.accept_peer(NODE_2)
    assert [attempt.port for attempt in server.sockets.attempts[count:]] == [7102]
    server.accept_peer(NODE_2)
    assert len(server.sockets.attempts) == count + 1, "a dial is already in progress"


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        pytest.param({"version": 1}, "version", id="another version"),
        pytest.param({"settings": {"engine": "epaxos"}}, "settings", id="other settings"),
    ],
)
def test_rejected_peer_gets_reason_and_delivers_nothing(fields: dict[str, Any], reason: str) -> None:
    server = ServerHarness()
    existing = server.accept_peer(NODE_2)
    peer = server.accept()
    peer.feed_frames(encode(peer_hello(**fields)), encode(heartbeat()))
    assert rejection_reason(peer) == reason
    assert peer.is_half_closed
    assert server.received == []
    assert server.connections.rejection_counts == {("peer", reason): 1}
    assert [text.startswith("rejected node 2: ") for text in server.links.rejections()] == [True]
    assert not existing.is_aborted, "the existing connection must stay open"
    server.accept_peer(NODE_2)
    assert server.links.rejections() == []


def test_non_member_rejections_are_not_tracked() -> None:
    server = ServerHarness()
    for node in range(100, 200):
        assert rejection_reason(server.accept_peer(NodeId(node))) == "node"
    assert server.links.rejections() == []


# Fault injection


@pytest.mark.parametrize(
    ("rule", "copies"),
    [
        pytest.param("1->2 loss=1", 0, id="lost"),
        pytest.param("1->2 duplicate=1", 2, id="duplicated"),
        pytest.param("2->1 loss=1", 1, id="reverse direction"),
    ],
)
def test_faults_apply_to_sent_messages(rule: str, copies: int) -> None:
    server, to_node_2, to_node_3 = make_linked_server()
    inject_faults(server, rule)
    server.links.send((NODE_2, NODE_3), heartbeat(NODE_1))
    server.end_turn()
    assert to_node_2.written_frames() == [encode(heartbeat(NODE_1))] * copies
    assert to_node_3.written_frames() == [encode(heartbeat(NODE_1))]


def test_delayed_messages_keep_order() -> None:
    server, to_node_2, _ = make_linked_server()
    inject_faults(server, "1->2 delay=50ms")
    for stamp in range(3):
        server.links.send((NODE_2,), heartbeat(NODE_1, stamp))
    server.clock.advance(0.049)
    assert to_node_2.written_frames() == []
    server.clock.advance(0.002)
    server.end_turn()
    assert to_node_2.written_frames() == [encode(heartbeat(NODE_1, stamp)) for stamp in range(3)]


def test_undelayed_message_does_not_overtake_due_message() -> None:
    server, to_node_2, _ = make_linked_server()
    inject_faults(server, "1->2 kinds=Accept delay=50ms")
    server.links.send((NODE_2,), accept(NODE_1))
    server.clock.rightNow += 0.05  # Advance the time without running timers.
    server.links.send((NODE_2,), learn(NODE_1))
    server.end_turn()
    assert to_node_2.written_frames() == [encode(accept(NODE_1)), encode(learn(NODE_1))]


def test_clearing_faults_releases_delayed_messages() -> None:
    server, to_node_2, _ = make_linked_server()
    faults = inject_faults(server, "*->* pause=60s")
    server.links.send((NODE_2,), heartbeat(NODE_1))
    server.links.set_faults(None)
    server.end_turn()
    assert to_node_2.written_frames() == [encode(heartbeat(NODE_1))]
    assert faults.delayed == 1
    assert not server.clock.getDelayedCalls()


def test_drop_count_spans_fault_layers() -> None:
    server, _, _ = make_linked_server()
    inject_faults(server, "1->2 loss=1")
    server.links.send((NODE_2,), heartbeat(NODE_1))
    inject_faults(server, "1->2 loss=1")
    server.links.send((NODE_2,), heartbeat(NODE_1))
    server.links.set_faults(None)
    assert server.links.drop_counts() == {"injected": 2, "overflow": 0, "unconnected": 0}


def test_local_partition_rule_drops_both_directions() -> None:
    server, to_node_2, _ = make_linked_server()
    peer = server.accept_peer(NODE_2)
    inject_faults(server, "1<->2 partition")
    server.links.send((NODE_2,), heartbeat(NODE_1))
    peer.feed_frames(encode(heartbeat()))
    server.end_turn()
    assert to_node_2.written_frames() == []
    assert server.received == []
    assert server.links.faults is not None
    assert server.links.faults.dropped == 2


def test_delay_queue_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    assert FAULT_DELAYED_MESSAGES_MAX >= 10_000
    monkeypatch.setattr("paxos_twisted.server.peers.delay_queue.FAULT_DELAYED_MESSAGES_MAX", 10)
    server, _, _ = make_linked_server()
    inject_faults(server, "1->2 delay=1s")
    for _ in range(15):
        server.links.send((NODE_2,), heartbeat(NODE_1))
    assert server.links.drop_counts()["overflow"] == 5


def test_stop_discards_delayed_messages() -> None:
    server, to_node_2, _ = make_linked_server()
    inject_faults(server, "1->2 delay=1s")
    server.links.send((NODE_2,), heartbeat(NODE_1))
    server.links.stop()
    assert to_node_2.written_frames() == []
    to_node_2.disconnect()
    assert [call for call in server.clock.getDelayedCalls() if call.func == server.links._delay_queue.release_due] == []


def test_oversized_message_is_dropped() -> None:
    server, to_node_2, _ = make_linked_server()
    server.links.send((NODE_2,), accept(NODE_1, bytes(LIMITS.frame_bytes)))
    server.links.send((NODE_2,), heartbeat(NODE_1))
    server.end_turn()
    assert to_node_2.written_frames() == [encode(heartbeat(NODE_1))]


def test_single_message_type_is_supported() -> None:
    server = ServerHarness()
    links = PeerManager(
        local_node=server.local, addresses={}, message_type=HeartbeatRequest, sockets=server.sockets,  # type: ignore[arg-type]
        connections=server.connections, receive=lambda src, message: None, on_link=lambda node, state: None,
        rng=random.Random(1),
    )  # fmt: skip
    assert links.message_types == (HeartbeatRequest,)


def test_newer_epoch_is_reported_immediately() -> None:
    server = ServerHarness()
    hello = local_node(node=NODE_2, epoch=1, http="db2:7201").make_peer_hello(server.links.local_node.node)
    for _ in range(2):
        assert server.links.take_newer_hello() is None
        server.accept().feed_frames(encode(hello))
        assert server.links.take_newer_hello().http == "db2:7201"
