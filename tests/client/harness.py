"""A harness that connects a real client pool to scripted nodes, using virtual time and no sockets."""

from random import Random
from types import SimpleNamespace
from typing import Any, cast

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionAborted, ConnectionDone, ConnectionLost, ConnectionRefusedError
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from paxos_twisted.apps.bank.state_machine import DEPOSIT, Bank, BankOp, BankResult
from paxos_twisted.common.address import Address
from paxos_twisted.common.limits import LIMITS
from paxos_twisted.common.types import NodeId
from paxos_twisted.protocol.client import (
    EnableForwarding,
    NoLeader,
    OpReply,
    ReadRequestBatch,
    Redirect,
    RequestBatch,
    Unsubscribe,
    Watch,
)
from paxos_twisted.protocol.command import Command
from paxos_twisted.protocol.frames import FrameReader, encode_frame
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientHello, ClientWelcome
from paxos_twisted_client.adapters.twisted import close_pool, make_reactor_io
from paxos_twisted_client.core.cluster_view import ClusterView
from paxos_twisted_client.core.forwarding import ForwardingState
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.session import Request
from paxos_twisted_client.core.timeouts import Timeouts

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(
    Command[Bank.op_type]
    | RequestBatch[Bank.op_type]
    | ReadRequestBatch[Bank.op_type]
    | ClientHello
    | EnableForwarding
    | Watch
    | Unsubscribe
).decode

OP = BankOp(DEPOSIT, 17, 100)
"""The default operation for tests in which the operation does not matter."""


def encode_message(message: Any) -> bytes:
    return encode_frame(_encode(message))


class FakeTransport(StringTransport):
    """An in-memory transport that disconnects one reactor turn after it is closed."""

    def __init__(self, clock: Clock) -> None:
        super().__init__()
        self.clock = clock
        self.protocol: Any = None
        self.writes: list[bytes] = []
        self.is_closed = False

    def setTcpNoDelay(self, enabled: bool) -> None:
        self.no_delay = enabled

    def setTcpKeepAlive(self, enabled: bool) -> None:
        self.keep_alive = enabled

    def write(self, data: bytes) -> None:
        if not self.is_closed:
            self.writes.append(data)

    def loseConnection(self) -> None:
        self.clock.callLater(0, self.end, ConnectionDone())

    def abortConnection(self) -> None:
        self.clock.callLater(0, self.end, ConnectionAborted())

    def end(self, reason: Exception) -> None:
        if not self.is_closed:
            self.is_closed = True
            self.protocol.connectionLost(Failure(reason))


class FakeNode:
    """A node scripted by the test. `harness.nodes[i]` has node ID i + 1."""

    def __init__(self, harness: ClientHarness, index: int) -> None:
        self.harness = harness
        self.node = NodeId(index + 1)
        self.address = Address("10.0.0.1", 7101 + index)
        self.pending_dials: list[tuple[Deferred[Any], Any]] = []
        self.dial_count = 0
        self.incarnation = ""
        self.leader_timeout_ms = 0
        self.supports_read_index = False
        self.transport: FakeTransport | None = None
        self.reader = FrameReader(1 << 20)

    # Inspection

    @property
    def has_pending_dial(self) -> bool:
        """Whether a connection attempt is waiting to be accepted or refused."""
        return bool(self.pending_dials)

    @property
    def is_connected(self) -> bool:
        return self.transport is not None and not self.transport.is_closed

    def read_messages(self) -> list[Any]:
        """Return the messages that the client has sent since the last call, with request batches flattened."""
        self.harness.clock.advance(0)
        assert self.transport is not None
        data = b"".join(self.transport.writes)
        self.transport.writes.clear()
        messages: list[Any] = []
        for message in map(_decode, self.reader.feed(data)):
            if type(message) is RequestBatch:
                messages += message.commands
            elif type(message) is ReadRequestBatch:
                messages += message.reads
            else:
                messages.append(message)
        return messages

    def read_commands(self) -> list[Command[Any]]:
        """Consume the client's new messages and return only the commands."""
        return [message for message in self.read_messages() if isinstance(message, Command)]

    # Actions

    def accept(self) -> FakeNode:
        done, factory = self.pending_dials.pop(0)
        self.transport = FakeTransport(self.harness.clock)
        self.reader = FrameReader(1 << 20)
        protocol = self.transport.protocol = factory.buildProtocol(None)
        protocol.makeConnection(self.transport)
        done.callback(protocol)
        return self

    def refuse(self) -> None:
        self.pending_dials.pop(0)[0].errback(Failure(ConnectionRefusedError()))
        self.harness.clock.advance(0)

    def send(self, *messages: Any) -> FakeNode:
        """Deliver messages to the client in a single read."""
        return self.send_bytes(b"".join(map(encode_message, messages)))

    def send_bytes(self, data: bytes) -> FakeNode:
        assert self.transport is not None
        if not self.transport.is_closed:
            self.transport.protocol.dataReceived(data)
        self.harness.clock.advance(0)
        return self

    def welcome(self, *extra_messages: Any, applied: int = -1, window: int = LIMITS.session_window) -> FakeNode:
        """Accept any pending dial and complete the handshake, delivering `extra_messages` in the same read."""
        if self.pending_dials:
            self.accept()
        return self.send(
            ClientWelcome(
                PROTOCOL_VERSION,
                "demo",
                self.node,
                applied,
                window,
                self.supports_read_index,
                incarnation=self.incarnation,
                leader_timeout_ms=self.leader_timeout_ms,
            ),
            *extra_messages,
        )

    def send_result(self, command: Command[Any], balance: int = 7) -> FakeNode:
        return self.send(OpReply(command.client, command.seq, BankResult(command.op.account, balance)))

    def redirect(self, command: Command[Any], to: FakeNode) -> FakeNode:
        return self.send(self.make_redirect(to, command.client, command.seq))

    def make_redirect(self, to: FakeNode, client: Any = 0, seq: int = 0) -> Redirect:
        return Redirect(client, seq, to.node, str(to.address))

    def send_no_leader(self, command: Command[Any], retry_after_ms: int = 0) -> FakeNode:
        return self.send(NoLeader(command.client, command.seq, retry_after_ms, "election in progress"))

    def close(self) -> None:
        self._disconnect(ConnectionDone())

    def reset(self) -> None:
        self._disconnect(ConnectionLost())

    def _disconnect(self, reason: Exception) -> None:
        assert self.transport is not None
        self.transport.end(reason)
        self.harness.clock.advance(0)

    # Endpoint interface

    def connect(self, factory: Any) -> Deferred[Any]:
        done: Deferred[Any] = Deferred()
        self.pending_dials.append((done, factory))
        self.dial_count += 1
        done.addErrback(self._on_dial_failed)
        return done

    def _on_dial_failed(self, failure: Failure) -> Failure:
        self.pending_dials = [dial for dial in self.pending_dials if not dial[0].called]
        return failure


class ClientHarness:
    """A client pool, its fake nodes and their virtual clock."""

    def __init__(
        self,
        nodes: int = 3,
        *,
        application: str = "bank",
        is_encrypted: bool = False,
        configured: int | None = None,
        forward: bool = False,
        max_staleness_ms: int | None = None,
        **timeouts: float,
    ) -> None:
        self.clock = Clock()
        self.nodes = [FakeNode(self, index) for index in range(nodes)]
        self.unknown_addresses: list[Address] = []
        self.make_pool = lambda: Pool(
            [node.address for node in self.nodes[:configured]],
            view=ClusterView(forwarding=ForwardingState(is_forced=forward)),
            cluster="demo",
            application=application,
            timeouts=Timeouts(**timeouts),
            max_staleness_ms=max_staleness_ms,
            identity=cast(Any, SimpleNamespace(token="", fallback_tokens=(), explain_rejection=lambda reason: reason))
            if is_encrypted
            else None,
            io=make_reactor_io(
                self.clock, rng=Random(1), now_ns=lambda: round(self.clock.seconds() * 1e9), endpoint=self._get_endpoint
            ),
        )
        self.pool = self.make_pool()

    def _get_endpoint(self, address: Address) -> Any:
        for node in self.nodes:
            if node.address == address:
                return node
        self.unknown_addresses.append(address)
        return RefusingEndpoint()

    def submit(self, session: Any, op: Any) -> Request:
        request: Request = session.submit(op, lambda request: None)
        self.clock.advance(0)
        return request

    def establish_session(self, node: FakeNode) -> Any:
        """Open a session and complete its first request on `node`, which must not be connected yet."""
        session = self.pool.open_session()
        self.submit(session, OP)
        node.welcome()
        node.send_result(*node.read_commands())
        return session

    def advance(self, seconds: float, step: float = 0.001) -> None:
        """Advance the virtual clock by `seconds` in increments of `step`."""
        for _ in range(round(seconds / step)):
            self.clock.advance(step)

    @property
    def dialed_nodes(self) -> list[FakeNode]:
        """The nodes that have a pending connection attempt."""
        return [node for node in self.nodes if node.has_pending_dial]

    def end(self) -> None:
        """Close the pool and assert that no connections or timers remain."""
        closed: list[None] = []
        close_pool(self.pool).addCallback(closed.append)
        self.clock.advance(0)
        self.clock.advance(0)
        assert closed == [None]
        assert self.clock.getDelayedCalls() == []


class RefusingEndpoint:
    """An endpoint that refuses every connection."""

    def connect(self, factory: Any) -> Deferred[Any]:
        failed: Deferred[Any] = Deferred()
        failed.errback(Failure(ConnectionRefusedError()))
        return failed


def count_reconnects(harness: ClientHarness) -> dict[str, int]:
    """Return the pool's nonzero reconnect counts by cause."""
    return {cause: count for cause, count in harness.pool.log.reconnects.items() if count}


def refuse_dials(harness: ClientHarness) -> None:
    """Refuse the pending connection attempt at each node."""
    for node in harness.nodes:
        if node.has_pending_dial:
            node.refuse()


def refuse_dials_except(harness: ClientHarness, reachable: FakeNode) -> None:
    """Refuse the pending connection attempt at each node other than `reachable`."""
    for node in harness.nodes:
        if node.has_pending_dial and node is not reachable:
            node.refuse()


def redirect_in_cycle(harness: ClientHarness) -> None:
    """Make each node redirect the client to the previous node."""
    for index, node in enumerate(harness.nodes):
        if node.has_pending_dial:
            node.welcome(node.make_redirect(harness.nodes[index - 1]))
        if node.is_connected:
            for command in node.read_commands():
                node.redirect(command, harness.nodes[index - 1])
