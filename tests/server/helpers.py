"""Test doubles and message builders for the server's network layer."""

import random
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import msgspec
from twisted.internet.address import IPv4Address
from twisted.internet.epollreactor import EPollReactor
from twisted.internet.error import ConnectionDone
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from paxos_twisted.apps.bank.state_machine import DEPOSIT, Bank, BankOp
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.address import Address
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.limits import CHEAP_RESERVE_COST, LIMITS
from paxos_twisted.common.principal import Principal
from paxos_twisted.common.types import ClientId, NodeId
from paxos_twisted.consensus.engine import LinkState
from paxos_twisted.consensus.multipaxos.messages import Accept, HeartbeatRequest, Learn, Message
from paxos_twisted.observability.metrics.metric_types import Histogram
from paxos_twisted.protocol.command import Command, split_run
from paxos_twisted.protocol.forwarding import ForwardedRun
from paxos_twisted.protocol.frames import FrameReader, encode_frame
from paxos_twisted.protocol.handshake import (
    PROTOCOL_VERSION,
    ClientHandshakeReply,
    ClientHello,
    HandshakeRejected,
    PeerHello,
    PeerWelcome,
)
from paxos_twisted.replica.catch_up.state_transfer import TransferMessage
from paxos_twisted.replica.requests.reads import ReadBatch
from paxos_twisted.server.clients.pending import PendingRequests
from paxos_twisted.server.clients.port import ClientPort
from paxos_twisted.server.net.connections import ConnectionRegistry
from paxos_twisted.server.net.framing import FrameConnection
from paxos_twisted.server.net.handshake import LocalNode
from paxos_twisted.server.net.turn import TurnScheduler
from paxos_twisted.server.peers.manager import PeerManager
from paxos_twisted.server.subservices.listener import Listener
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.state_machine import StateMachine

PEER_MESSAGE_TYPE = Message | TransferMessage
NODE_1, NODE_2, NODE_3 = NodeId(1), NodeId(2), NodeId(3)

encode = msgspec.msgpack.encode

Pump = Callable[[Callable[[], object]], None]
"""A function that iterates a real reactor until a condition is true."""


def close_reactor(reactor: EPollReactor) -> None:
    """Close a reactor's sockets and its waker. The garbage collector closes the epoll descriptor."""
    for _ in range(3):  # Ports close in the turn after `stopListening`.
        reactor.iterate(0)
    for reader in [*reactor.removeAll(), *reactor.getReaders()]:
        reader.connectionLost(Failure(ConnectionDone()))


class FakeTransport:
    """An in-memory transport whose remote end is controlled by the test."""

    def __init__(self) -> None:
        self.written: list[bytes] = []
        """The data of each `write` call."""
        self.is_reading = True
        self.is_half_closed = False
        self.is_aborted = False
        self.is_closing = False
        self.principal: Principal | None = None
        self.producer: Any = None
        self.protocol: Any = None
        self.after_read: Callable[[], None] = lambda: None
        """Hook that stands in for end-of-turn processing after `feed_frames`."""

    def connect(self, protocol: Any) -> None:
        self.protocol = protocol
        protocol.makeConnection(self)

    def feed_frames(self, *payloads: bytes) -> None:
        """Deliver frames to the protocol in a single read."""
        self.protocol.dataReceived(b"".join(map(encode_frame, payloads)))
        self.after_read()

    def disconnect(self) -> None:
        """Report a clean disconnect to the protocol."""
        self.protocol.connectionLost(Failure(ConnectionDone()))

    def written_frames(self) -> list[bytes]:
        """Return the payloads of all frames written so far."""
        return list(FrameReader(1 << 30).feed(b"".join(self.written)))

    # Transport interface

    def write(self, data: bytes) -> None:
        assert not self.is_aborted
        self.written.append(bytes(data))

    def loseConnection(self) -> None:
        self.is_closing = True

    def loseWriteConnection(self) -> None:
        assert self.producer is None, "a real transport does not close while a producer is registered"
        self.is_half_closed = True

    def abortConnection(self) -> None:
        self.is_aborted = True

    def pauseProducing(self) -> None:
        self.is_reading = False

    def resumeProducing(self) -> None:
        self.is_reading = True

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        assert streaming
        self.producer = producer

    def unregisterProducer(self) -> None:
        self.producer = None

    def setTcpNoDelay(self, enabled: bool) -> None:
        assert enabled

    def setTcpKeepAlive(self, enabled: bool) -> None:
        assert enabled

    def getPeer(self) -> IPv4Address:
        return IPv4Address("TCP", "127.0.0.1", 4711)


class FakeConnector:
    """A connection attempt whose outcome is controlled by the test."""

    def __init__(self, address: Address, factory: Any) -> None:
        self.port, self.factory = address.port, factory
        self.is_canceled = False

    def disconnect(self) -> None:
        self.is_canceled = True

    def succeed(self) -> FakeTransport:
        transport = FakeTransport()
        transport.connect(self.factory.buildProtocol(None))
        return transport

    def fail(self, error: Exception) -> None:
        self.factory.clientConnectionFailed(self, Failure(error))


class FakeSockets:
    """A socket factory that records connection attempts."""

    def __init__(self) -> None:
        self.attempts: list[FakeConnector] = []

    def connect(self, address: Address, factory: Any, timeout_s: float = 0.0, **_: Any) -> FakeConnector:
        self.attempts.append(FakeConnector(address, factory))
        return self.attempts[-1]


class FakeRequestSink:
    """A `RequestSink` that records submitted requests and has an adjustable budget."""

    def __init__(self) -> None:
        self.is_congested = self.is_throttled = False
        self.budget = LIMITS.inflight_cost
        self.inflight_cost, self.quorum_latency_s = 0, 0.001
        self.is_busy = True
        self.is_transferring = False
        self.durable_write_no = 0
        self.leader = NODE_1
        self.submitted: list[tuple[bytes, Any]] = []
        self.forwarded: list[bytes] = []
        self.read_batches: list[ReadBatch] = []
        self.on_command: Callable[[Command[Any]], None] = lambda command: None

    @property
    def admission_budget(self) -> int:
        return -CHEAP_RESERVE_COST if self.is_congested else self.budget

    def on_requests(self, body: bytes, commands: Sequence[Command[Any]], cost: int) -> None:
        for raw, command in zip(split_run(body, len(commands)), commands, strict=True):
            self.submitted.append((raw, command))
            self.on_command(command)

    def forward(self, body: bytes, commands: Sequence[Command[Any]], cost: int) -> None:
        self.forwarded.append(body)

    def on_forwarded(self, run: ForwardedRun, *, is_draining: bool) -> None:
        self.submitted.append((run.body, run))

    def expedite_decisions(self) -> None:
        pass

    def on_reads(self, batch: ReadBatch) -> None:
        self.read_batches.append(batch)


class FakeMetrics:
    """An in-memory implementation of `ClientMetrics`."""

    def __init__(self) -> None:
        self.client_requests: dict[tuple[str, str], int] = {}
        names = [name for app in APPLICATIONS.values() for name in app.state_machine().op_names]
        outcomes = ("ok", "rejected", "redirected", "no_leader", "overloaded", "disk_full", "failed", "unknown")
        self.client_requests.update({(name, outcome): 0 for name in names for outcome in outcomes})
        self.client_redirects = {"connect": 0, "request": 0}
        self.application_failures = {"reply": 0}
        self.subscriptions = self.subscription_events = 0
        self.client_request_duration = {name: Histogram((0.001, 0.01, 0.1)) for name in names}


class ServerHarness:
    """The network layer of node 1 in a three-node cluster, with a fake clock, sockets and driver."""

    peer_hosts: tuple[str, ...] = ("127.0.0.1",)

    def __init__(self, application: StateMachine | None = None) -> None:
        self.clock = Clock()
        self.turn = TurnScheduler(self.clock)
        self.connections = ConnectionRegistry(self.clock, self.turn, {})
        self.sockets = FakeSockets()
        self.received: list[tuple[NodeId, Any]] = []
        self.link_events: list[tuple[NodeId, LinkState]] = []
        self.flush_count = 0
        self.local = local_node()
        self.links = self.make_peer_manager(self.local)
        self.requests = FakeRequestSink()
        self.metrics = FakeMetrics()
        state = ReplicatedState(application or Bank(), 1000)
        state.applied = 99
        self.clients = ClientPort(
            local_node=self.local,
            state=state,
            addresses={NODE_1: "127.0.0.1:7101", NODE_2: "127.0.0.1:7102", NODE_3: "127.0.0.1:7103"},
            connections=self.connections,
            request_sink=self.requests,
            pending=PendingRequests(state.application, self.metrics, self.turn),
            supports_read_index=True,
        )
        self.clients.attach()
        self.turn.before_flush = self.turn.after_flush = self.clients.admit_pending
        self.turn.flush = self._flush
        self.on_flush: Callable[[], None] = lambda: None
        self.listener = Listener(self.connections, self.links, self.clients)

    def make_peer_manager(self, local: LocalNode) -> PeerManager:
        return PeerManager(
            local_node=local,
            addresses={
                node: [Address(host, 7100 + node) for host in self.peer_hosts]
                for node in local.members
                if node != NODE_1
            },
            message_type=PEER_MESSAGE_TYPE,
            sockets=self.sockets,  # type: ignore[arg-type]
            connections=self.connections,
            receive=lambda src, message: self.received.append((src, message)),
            on_link=lambda node, state: self.link_events.append((node, state)),
            rng=random.Random(1),
        )

    def accept(self) -> FakeTransport:
        """Open an inbound connection without sending a handshake."""
        protocol = self.listener.buildProtocol(None)
        assert protocol is not None
        transport = FakeTransport()
        transport.after_read = self.clients.admit_pending
        transport.connect(protocol)
        return transport

    def accept_client(self, principal: Principal | None = None, **fields: Any) -> FakeTransport:
        transport = self.accept()
        transport.principal = principal
        transport.feed_frames(encode(client_hello(**fields)))
        self.end_turn()
        return transport

    def accept_peer(self, node: NodeId = NODE_2, **fields: Any) -> FakeTransport:
        transport = self.accept()
        transport.feed_frames(encode(peer_hello(sender=node, **fields)))
        self.end_turn()
        return transport

    def link_up(self, node: NodeId = NODE_2) -> FakeTransport:
        """Complete the outbound handshake with a peer, and clear the recorded writes."""
        attempt = next(connector for connector in reversed(self.sockets.attempts) if connector.port == 7100 + node)
        transport = attempt.succeed()
        self.end_turn()
        transport.feed_frames(encode(PeerWelcome(LATEST_FORMAT, node)))
        transport.written.clear()
        return transport

    def end_turn(self) -> None:
        """Run the scheduled end-of-turn processing."""
        self.clock.advance(0)

    def _flush(self) -> None:
        self.flush_count += 1
        self.on_flush()


def local_node(**overrides: Any) -> LocalNode:
    fields: dict[str, Any] = {
        "node": NODE_1,
        "members": (NODE_1, NODE_2, NODE_3),
        "cluster": "demo",
        "application": "bank",
        "settings": {"engine": "multipaxos"},
    }
    fields["address"] = f"127.0.0.1:{7100 + overrides.get('node', NODE_1)}"
    return LocalNode(**(fields | overrides))


def peer_hello(**overrides: Any) -> PeerHello:
    fields: dict[str, Any] = {
        "version": LATEST_FORMAT,
        "cluster": "demo",
        "sender": NODE_2,
        "receiver": NODE_1,
        "settings": {"engine": "multipaxos"},
    }
    fields["address"] = f"127.0.0.1:{7100 + overrides.get('sender', NODE_2)}"
    return PeerHello(**(fields | overrides))


def client_hello(**overrides: Any) -> ClientHello:
    fields: dict[str, Any] = {"version": PROTOCOL_VERSION, "cluster": "demo", "application": "bank", "client": 7}
    return ClientHello(**(fields | overrides))


def deposit_request(seq: int = 1, client: int = 7, amount: int = 10) -> bytes:
    """Encode a deposit command as a frame payload."""
    return encode(Command(ClientId(client), -1, seq, 1, BankOp(DEPOSIT, 3, amount)))


def heartbeat(sender: NodeId = NODE_2, stamp: int = 0) -> HeartbeatRequest:
    return HeartbeatRequest(sender, stamp, -1, -1, 0, 0)


def accept(sender: NodeId = NODE_2, values: bytes = b"\xc0") -> Accept:
    return Accept(sender, 0, 1001, values)


def learn(sender: NodeId = NODE_2) -> Learn:
    return Learn(sender, 0, 1001)


class HandshakeResult(NamedTuple):
    """A handshake reply and the frames that followed it."""

    reply: ClientHandshakeReply | PeerWelcome
    later_frames: list[bytes]


_handshake_decoder = msgspec.msgpack.Decoder(ClientHandshakeReply | PeerWelcome)


def read_handshake(transport: FakeTransport) -> HandshakeResult:
    first, *later_frames = transport.written_frames()
    return HandshakeResult(_handshake_decoder.decode(first), later_frames)


def rejection_reason(transport: FakeTransport) -> str:
    """Assert that the handshake was rejected, and return the reason code."""
    reply = read_handshake(transport).reply
    assert isinstance(reply, HandshakeRejected), reply
    return reply.reason


__all__ = ["FrameConnection"]
