"""Tests for write-through connections and the network layer on loopback sockets."""

import errno
import random
import select
import socket
import struct
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest
from twisted.internet.epollreactor import EPollReactor
from twisted.internet.interfaces import IListeningPort
from twisted.internet.protocol import ClientFactory, Factory, Protocol

from paxos_twisted.apps.bank.state_machine import Bank, BankResult
from paxos_twisted.common.address import Address
from paxos_twisted.common.limits import CLIENT_BUFFER_BYTES_MAX, REDIAL_MAX_S
from paxos_twisted.common.types import ClientId, NodeId
from paxos_twisted.consensus.engine import LinkState
from paxos_twisted.protocol.client import OpReply, ProtocolError
from paxos_twisted.protocol.frames import FrameReader, encode_frame
from paxos_twisted.protocol.handshake import ClientWelcome
from paxos_twisted.server.clients.pending import PendingRequests
from paxos_twisted.server.clients.port import ClientPort
from paxos_twisted.server.net.connections import ConnectionRegistry
from paxos_twisted.server.net.framing import FrameConnection
from paxos_twisted.server.net.turn import TurnScheduler
from paxos_twisted.server.peers.manager import PeerManager
from paxos_twisted.server.subservices.listener import Listener
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.transport.transport import SocketFactory
from paxos_twisted.transport.write_through import WriteThroughProtocol
from paxos_twisted_lab.local.ports import allocate_ports
from tests.server.helpers import (
    NODE_1,
    NODE_2,
    PEER_MESSAGE_TYPE,
    FakeMetrics,
    FakeRequestSink,
    Pump,
    accept,
    client_hello,
    deposit_request,
    encode,
    heartbeat,
    local_node,
)

pytestmark = pytest.mark.integration

HOST = "127.0.0.1"


class RecordingProtocol(Protocol):
    """A protocol that records its input and disconnection."""

    def __init__(self) -> None:
        self.data = b""
        self.is_lost = False

    def connectionMade(self) -> None:
        self.transport.setTcpNoDelay(True)

    def dataReceived(self, data: bytes) -> None:
        self.data += data

    def connectionLost(self, reason: object = None) -> None:
        self.is_lost = True


class SocketPair:
    """A server-side protocol connected to a plain client socket."""

    def __init__(self, reactor: EPollReactor, pump: Pump) -> None:
        self.protocol = RecordingProtocol()
        factory = Factory.forProtocol(lambda: self.protocol)
        factory.noisy = False
        self.port = SocketFactory(reactor).listen(Address(HOST, 0), factory)
        self.client_socket = socket.create_connection((HOST, self.port.getHost().port))
        pump(lambda: self.protocol.connected)
        self.transport: Any = self.protocol.transport

    def close(self) -> None:
        self.client_socket.close()
        self.port.stopListening()


@pytest.fixture
def pair(reactor: EPollReactor, pump: Pump) -> Iterator[SocketPair]:
    socket_pair = SocketPair(reactor, pump)
    yield socket_pair
    socket_pair.close()
    pump(lambda: socket_pair.protocol.is_lost)


def read_bytes(sock: socket.socket, size: int, pump: Pump) -> bytes:
    """Pump the reactor until at least `size` bytes have been read or the connection closes."""
    sock.setblocking(False)
    chunks: list[bytes] = []

    def is_done() -> bool:
        try:
            chunks.append(sock.recv(1 << 20))
        except BlockingIOError:
            return False
        return not chunks[-1] or sum(map(len, chunks)) >= size

    pump(is_done)
    return b"".join(chunks)


def has_bytes(sock: socket.socket) -> bool:
    sock.setblocking(False)
    try:
        return bool(sock.recv(1, socket.MSG_PEEK))
    except BlockingIOError:
        return False


def test_write_sends_immediately(pair: SocketPair) -> None:
    pair.transport.write(b"now")
    assert has_bytes(pair.client_socket)


def test_mixed_size_writes_arrive_in_order(pair: SocketPair, pump: Pump) -> None:
    rng = random.Random(1)
    chunks = [rng.randbytes(rng.choice([0, 1, 50, 5_000, 300_000])) for _ in range(60)]
    for chunk in chunks:
        pair.transport.write(chunk)
    pair.transport.writeSequence([b"a", b"b", b""])
    data = b"".join(chunks) + b"ab"
    assert read_bytes(pair.client_socket, len(data), pump) == data


def test_close_flushes_pending_data(pair: SocketPair, pump: Pump) -> None:
    data = bytes(3_000_000)
    pair.transport.write(data)
    pair.transport.write(b"end")
    pair.transport.loseConnection()
    assert read_bytes(pair.client_socket, len(data) + 3, pump) == data + b"end"
    assert read_bytes(pair.client_socket, 1, pump) == b""


def test_half_close_flushes_and_keeps_reading(pair: SocketPair, pump: Pump) -> None:
    data = bytes(3_000_000)
    pair.transport.write(data)
    pair.transport.loseWriteConnection()
    assert read_bytes(pair.client_socket, len(data) + 1, pump) == data
    pair.client_socket.sendall(b"still here")
    pump(lambda: pair.protocol.data == b"still here")
    pair.transport.write(b"too late")
    assert not has_bytes(pair.client_socket)


def test_write_after_abort_is_dropped(pair: SocketPair, pump: Pump) -> None:
    pair.transport.abortConnection()
    pair.transport.write(b"too late")
    pump(lambda: pair.protocol.is_lost)
    pair.client_socket.settimeout(5)
    with pytest.raises(ConnectionResetError):
        assert pair.client_socket.recv(100) == b"something other than a reset"


def test_write_to_reset_connection_reports_loss_asynchronously(pair: SocketPair, pump: Pump) -> None:
    pair.client_socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    pair.client_socket.close()
    for _ in range(3):
        pair.transport.write(b"x" * 100)
        assert not pair.protocol.is_lost
    pump(lambda: pair.protocol.is_lost)
    pair.transport.write(b"y")


def test_reset_is_detected_while_idle(pair: SocketPair, pump: Pump) -> None:
    pair.client_socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    pair.client_socket.close()
    pump(lambda: pair.protocol.is_lost)


def test_small_buffered_write_is_counted_and_not_overtaken(pair: SocketPair, pump: Pump) -> None:
    size = 0
    while not pair.transport.unsent_bytes:
        pair.transport.write(bytes(10_000))
        size += 10_000
    buffered = pair.transport.unsent_bytes
    assert buffered <= 10_000
    while size > buffered:  # Empty the socket without running the reactor.
        size -= len(pair.client_socket.recv(1 << 20))
    pair.transport.write(b"end")
    assert read_bytes(pair.client_socket, size + 3, pump) == bytes(size) + b"end"
    assert pair.transport.unsent_bytes == 0


def test_close_does_not_wait_for_paused_producer(pair: SocketPair, pump: Pump) -> None:
    producer, size = RecordingProducer(), 0
    pair.transport.registerProducer(producer, True)
    while not producer.events:
        pair.transport.write(bytes(100_000))
        size += 100_000
    pair.transport.loseConnection()
    assert len(read_bytes(pair.client_socket, size + 1, pump)) == size
    assert producer.events == ["pause", "stop"]


def test_follow_up_turn_polls_before_flushing(pair: SocketPair, reactor: EPollReactor, pump: Pump) -> None:
    """Check the ordering that the driver relies on to batch requests from clients it has just replied to."""
    turn = TurnScheduler(reactor)
    input_at_flush: list[bytes] = []

    def flush() -> None:
        input_at_flush.append(pair.protocol.data)
        if len(input_at_flush) == 1:
            pair.client_socket.sendall(b"a late request")
            select.select([pair.transport.getHandle()], [], [], 20)
            turn.schedule_flush()

    turn.flush = flush
    turn.schedule_flush()
    pump(lambda: len(input_at_flush) == 2)
    assert input_at_flush == [b"", b"a late request"]


class RecordingProducer:
    """A push producer that records its callbacks."""

    def __init__(self) -> None:
        self.events: list[str] = []

    def pauseProducing(self) -> None:
        self.events.append("pause")

    def resumeProducing(self) -> None:
        self.events.append("resume")

    def stopProducing(self) -> None:
        self.events.append("stop")


def test_push_producer_is_paused_by_backpressure(pair: SocketPair, pump: Pump) -> None:
    producer = RecordingProducer()
    pair.transport.registerProducer(producer, True)
    size = 0
    while "pause" not in producer.events or size < 10_000_000:
        pair.transport.write(bytes(100_000))
        size += 100_000
    assert set(producer.events) == {"pause"}
    assert len(read_bytes(pair.client_socket, size, pump)) == size
    pump(lambda: producer.events[-1] == "resume")
    pair.transport.unregisterProducer()


def test_refused_connection_is_reported(reactor: EPollReactor, pump: Pump) -> None:
    (port,) = allocate_ports(1)
    failures: list[Any] = []

    class FailureFactory(ClientFactory[Protocol]):
        noisy = False

        def clientConnectionFailed(self, connector: object, reason: Any) -> None:
            failures.append(reason.value.osError)

    SocketFactory(reactor).connect(Address(HOST, port), FailureFactory())
    pump(lambda: failures)
    assert failures == [errno.ECONNREFUSED]


# Network layer


class SocketNode:
    """A node's network layer on real sockets, with a fake driver."""

    def __init__(self, reactor: EPollReactor, node: NodeId = NODE_1) -> None:
        self.reactor = reactor
        self.turn = TurnScheduler(reactor)
        self.sockets = SocketFactory(reactor)
        self.connections = ConnectionRegistry(reactor, self.turn, {})
        self.node = node
        self.received: list[tuple[NodeId, Any]] = []
        self.link_events: list[tuple[NodeId, LinkState]] = []
        self.requests = FakeRequestSink()
        self.requests.leader = node
        self.port: IListeningPort | None = None
        self.port_number = 0
        state = ReplicatedState(Bank(), 1000)
        self.clients = ClientPort(
            local_node=local_node(node=node), state=state, addresses={}, connections=self.connections,
            request_sink=self.requests, pending=PendingRequests(state.application, FakeMetrics(), self.turn),
        )  # fmt: skip
        self.turn.before_flush = self.turn.after_flush = self.clients.admit_pending

    def start(self, peer: NodeId, port: int) -> None:
        """Start listening, and dial one peer."""
        self.links = PeerManager(
            local_node=local_node(node=self.node, address=f"{HOST}:{self.port_number}"),
            addresses={peer: [Address(HOST, port)]},
            message_type=PEER_MESSAGE_TYPE, sockets=self.sockets, connections=self.connections,
            receive=lambda src, message: self.received.append((src, message)),
            on_link=lambda node, state: self.link_events.append((node, state)),
            rng=random.Random(1),
        )  # fmt: skip
        self.listen()
        self.links.start()

    def listen(self) -> None:
        listener = Listener(self.connections, self.links, self.clients)
        self.port = self.sockets.listen(Address(HOST, self.port_number), listener)
        self.port_number = self.port.getHost().port

    def crash(self) -> None:
        """Close all sockets abruptly, as if the process had been killed."""
        assert self.port is not None
        self.port.stopListening()
        for link in self.links.links.values():
            link.stop()
        self.connections.abort_all()

    def stop(self, pump: Pump) -> None:
        assert self.port is not None
        self.port.stopListening()
        self.links.stop()
        closed: list[object] = []
        self.connections.finish_all().addCallback(closed.append)
        pump(lambda: closed)


@pytest.fixture
def two_nodes(reactor: EPollReactor, pump: Pump) -> Iterator[tuple[SocketNode, SocketNode]]:
    first, second = SocketNode(reactor, NODE_1), SocketNode(reactor, NODE_2)
    first.port_number, second.port_number = allocate_ports(2)
    first.start(NODE_2, second.port_number)
    second.start(NODE_1, first.port_number)
    pump(
        lambda: (
            first.link_events
            and second.link_events
            and NODE_2 in first.links.streams
            and NODE_1 in second.links.streams
        )
    )
    yield first, second
    first.stop(pump)
    second.stop(pump)
    pump(lambda: not reactor.getDelayedCalls())


def test_two_nodes_exchange_messages(two_nodes: tuple[SocketNode, SocketNode], pump: Pump) -> None:
    first, second = two_nodes
    assert first.link_events == [(NODE_2, LinkState.UP)]
    assert second.link_events == [(NODE_1, LinkState.UP)]
    for stamp in range(1000):
        first.links.send((NODE_2,), heartbeat(NODE_1, stamp))
    second.links.send((NODE_1,), accept(NODE_2))
    pump(lambda: len(second.received) == 1000 and first.received)
    assert second.received == [(NODE_1, heartbeat(NODE_1, stamp)) for stamp in range(1000)]
    assert first.received == [(NODE_2, accept(NODE_2))]
    link = first.links.links[NODE_2]
    assert isinstance(link._connection.transport, WriteThroughProtocol)  # type: ignore[union-attr]
    assert link.bytes_sent == second.links.bytes_received(NODE_1)
    assert link.sample().rtt_ms is not None


def test_large_messages_are_delivered_under_backpressure(two_nodes: tuple[SocketNode, SocketNode], pump: Pump) -> None:
    first, second = two_nodes
    for number in range(20):
        first.links.send((NODE_2,), accept(NODE_1, bytes([number]) * 2_000_000))
    pump(lambda: len(second.received) == 20)
    assert [message.values[0] for _, message in second.received] == list(range(20))
    assert first.links.drop_counts() == {"injected": 0, "overflow": 0, "unconnected": 0}


def test_crash_and_restart_report_lost_refused_up(two_nodes: tuple[SocketNode, SocketNode], pump: Pump) -> None:
    first, second = two_nodes
    second.crash()
    pump(lambda: len(first.link_events) == 3)
    assert [state for _, state in first.link_events] == [LinkState.UP, LinkState.LOST, LinkState.REFUSED]
    pump(lambda: not second.connections.active)
    second.start(NODE_1, first.port_number)
    pump(lambda: first.link_events[-1] == (NODE_2, LinkState.UP) and second.link_events[-1] == (NODE_1, LinkState.UP))
    assert REDIAL_MAX_S <= 1.0
    first.links.send((NODE_2,), heartbeat(NODE_1))
    pump(lambda: second.received)


def test_peer_sockets_have_required_options(two_nodes: tuple[SocketNode, SocketNode]) -> None:
    first, _ = two_nodes
    for connection in first.connections.active:
        sock = connection.transport.getHandle()  # type: ignore[union-attr]
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == 3000


_reply_decoder = msgspec.msgpack.Decoder(ClientWelcome | OpReply | ProtocolError)


class RawClient:
    """A minimal client on a plain socket."""

    def __init__(self, node: SocketNode, pump: Pump, client: int = 7) -> None:
        self.pump = pump
        self.reader = FrameReader(1 << 24)
        self.sock = socket.create_connection((HOST, node.port_number))
        self.sock.sendall(encode_frame(encode(client_hello(client=client))))
        self.frames: list[Any] = []
        assert isinstance(self.receive(1)[0], ClientWelcome)

    def receive(self, count: int) -> list[Any]:
        """Wait for the next `count` frames."""
        self.sock.setblocking(False)

        def is_done() -> bool:
            try:
                data = self.sock.recv(1 << 20)
            except BlockingIOError:
                return False
            self.frames.extend(map(_reply_decoder.decode, self.reader.feed(data)))
            return len(self.frames) >= count

        if len(self.frames) < count:
            self.pump(is_done)
        frames, self.frames = self.frames[:count], self.frames[count:]
        return frames


def test_requests_and_replies_cross_real_sockets(two_nodes: tuple[SocketNode, SocketNode], pump: Pump) -> None:
    first, _ = two_nodes
    first.requests.on_command = lambda command: first.clients.pending.reply(
        command.client, OpReply(command.client, command.seq, BankResult(3, command.seq))
    )
    client = RawClient(first, pump)
    client.sock.sendall(b"".join(encode_frame(deposit_request(seq)) for seq in range(1, 2001)))
    assert [reply.seq for reply in client.receive(2000)] == list(range(1, 2001))
    client.sock.close()


def test_final_error_reaches_client_that_keeps_sending(two_nodes: tuple[SocketNode, SocketNode], pump: Pump) -> None:
    first, _ = two_nodes
    client = RawClient(first, pump)
    client.sock.sendall(encode_frame(b"\xc0"))
    pump(lambda: first.connections.rejection_counts)
    client.sock.setblocking(True)
    client.sock.sendall(encode_frame(deposit_request(1)) * 1000)  # Closing with this data unread would send a reset.
    (reply,) = client.receive(1)
    assert isinstance(reply, ProtocolError)
    client.sock.close()


def test_slow_reader_is_disconnected_while_others_are_served(
    two_nodes: tuple[SocketNode, SocketNode], pump: Pump
) -> None:
    first, _ = two_nodes
    slow_reader, bystander = RawClient(first, pump), RawClient(first, pump, client=8)
    slow_reader.sock.sendall(encode_frame(deposit_request(1)))
    bystander.sock.sendall(encode_frame(deposit_request(1, client=8)))
    pump(lambda: len(first.requests.submitted) == 2)
    large_reply = OpReply(ClientId(7), 1, BankResult(3, 1, "x" * 500_000))

    def is_disconnected() -> bool:
        for _ in range(CLIENT_BUFFER_BYTES_MAX // 500_000):
            first.clients.pending.reply(7, large_reply)
        return bool(first.connections.rejection_counts)

    pump(is_disconnected)
    assert first.connections.rejection_counts == {("client", "slow"): 1}
    first.clients.pending.reply(8, OpReply(ClientId(8), 1, BankResult(3, 1)))
    (reply,) = bystander.receive(1)
    assert reply.client == 8
    slow_reader.sock.close()
    bystander.sock.close()


def test_congestion_leaves_requests_in_socket_buffers(two_nodes: tuple[SocketNode, SocketNode], pump: Pump) -> None:
    first, _ = two_nodes
    client = RawClient(first, pump)
    first.requests.is_congested = True
    client.sock.setblocking(True)
    count = 50_000
    data = b"".join(encode_frame(deposit_request(seq)) for seq in range(1, count + 1))
    client.sock.setblocking(False)

    def is_full() -> bool:
        nonlocal data
        try:
            data = data[client.sock.send(data) :]
        except BlockingIOError:
            return True
        return not data

    pump(is_full)
    for _ in range(20):
        first.reactor.iterate(0)
    assert first.requests.submitted == []
    first.requests.is_congested = False
    first.turn.schedule_flush()
    pump(lambda: is_full() and len(first.requests.submitted) == count)
    assert [command.seq for _, command in first.requests.submitted] == list(range(1, count + 1))
    client.sock.close()


def test_mixed_size_frames_are_delivered(reactor: EPollReactor, pump: Pump) -> None:
    turn = TurnScheduler(reactor)
    connections = ConnectionRegistry(reactor, turn, {})
    sockets = SocketFactory(reactor)

    class RecordingHandler:
        def __init__(self) -> None:
            self.frames: list[bytes] = []
            self.is_lost = False

        def on_connection_made(self) -> None: ...

        def on_frames(self, frames: Iterator[bytes]) -> None:
            self.frames.extend(frames)

        def on_framing_error(self, detail: str) -> None:
            raise AssertionError(detail)

        def on_blocked(self, is_blocked: bool) -> None: ...

        def on_connection_lost(self) -> None:
            self.is_lost = True

    client_handler, server_handler = RecordingHandler(), RecordingHandler()
    server_factory = Factory.forProtocol(lambda: FrameConnection(connections, server_handler, 1 << 24))
    client_factory = ClientFactory.forProtocol(lambda: FrameConnection(connections, client_handler, 1 << 24))
    server_factory.noisy = client_factory.noisy = False
    port = sockets.listen(Address(HOST, 0), server_factory)
    sockets.connect(Address(HOST, port.getHost().port), client_factory)
    pump(lambda: len(connections.active) == 2)
    rng = random.Random(2)
    payloads = [rng.randbytes(rng.choice([1, 22, 3_000, 400_000])) for _ in range(100)]
    sender = next(connection for connection in connections.active if connection.handler is client_handler)
    for index, payload in enumerate(payloads):
        sender.send(payload)
        if index % 7 == 0:
            reactor.iterate(0)
    sender.finish(b"last")
    pump(lambda: server_handler.is_lost and client_handler.is_lost)
    assert server_handler.frames == [*payloads, b"last"]
    port.stopListening()
