"""Record protocol transcripts of node 1 and replay them against the current version.

- Peers: after the handshakes, one peer crashes and the other needs node 1's vote for a deposit.
- Client: with node 1 as the only member, a handshake, a request, a retry, a batch and a read.
- NonVoter: requests for status, state and log. Either side can be replayed.

Inbound frames are replayed byte for byte, apart from addresses. Outbound frames must match the recording, except for
extra trailing fields, which older releases ignore. TLS is disabled.
"""

import io
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import groupby
from select import select
from time import monotonic, sleep
from typing import Any
from unittest.mock import patch

import msgspec
from click.testing import CliRunner
from msgspec.msgpack import decode, encode
from twisted.internet.epollreactor import EPollReactor
from twisted.internet.threads import blockingCallFromThread

from paxos_twisted.admin.admin_client import AdminClient
from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, BankOp
from paxos_twisted.cli import main
from paxos_twisted.common.address import Address
from paxos_twisted.common.types import ClientId, NodeId
from paxos_twisted.config.config import Config
from paxos_twisted.consensus.node_metadata import JoinHandshake
from paxos_twisted.protocol.client import RequestBatch
from paxos_twisted.protocol.command import Command
from paxos_twisted.protocol.frames import FrameReader, encode_frame
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientHello, ClientWelcome, PeerHello, PeerWelcome
from paxos_twisted.replica.membership.non_voter import NonVoter, ReconfigurationConfig
from paxos_twisted.replica.membership.peer_requests import Peer, QueryPeers
from paxos_twisted.server.epoch.assemble import peer_message_type
from paxos_twisted.server.epoch.peer_fetcher import PeerFetcher
from paxos_twisted.server.net.framing import FrameConnection
from paxos_twisted.server.runtime_options import RuntimeOptions
from paxos_twisted.server.service import NodeService, make_node
from tests.replica.exchanges import run_exchange

NODE_1 = NodeId(1)
TIMEOUT_S = 30.0
RETRANSMIT_INTERVAL_S = 0.3
ACCOUNT = 19
"""The account that receives all deposits in the transcripts."""

DETERMINISTIC_REPLIES = ("Promise", "Learn", "PreAcceptReply", "AcceptReply", "Ack")
"""Messages that depend only on node 1's input, unlike timer-driven ones such as heartbeats."""


class RecordedFrame(msgspec.Struct, array_like=True):
    """One frame in a transcript."""

    connection: str
    """The connection name, such as "to 2", "from 2" or "client"."""
    is_outbound: bool
    """Whether node 1 sent the frame."""
    payload: bytes
    """The frame's contents, or empty if the connection closed."""


def wait_until(condition: Callable[[], object]) -> None:
    deadline = monotonic() + TIMEOUT_S
    while not condition():
        assert monotonic() < deadline, "timed out waiting for the condition"
        sleep(0.005)


@contextmanager
def running_node(config: Config) -> Iterator[NodeService]:
    """Run node 1 in a thread, with fixed nonces and incarnation IDs because the recorded peers echo them."""
    reactor: Any = EPollReactor()
    with (
        patch("secrets.token_hex", lambda size: "02" * size),
        patch("paxos_twisted.replica.durability.join_guard.format_boot_id", lambda nonce, last_record_no: nonce),
    ):
        node = make_node(
            config,
            NODE_1,
            reactor,
            on_failure=print,
            runtime_options=RuntimeOptions(trust_copy=True),
        )
        thread = threading.Thread(target=reactor.run, args=(False,))
        reactor.callWhenRunning(node.startService)
        thread.start()
        try:
            wait_until(lambda: node.listener.port or node.lifecycle.failure)
            assert not node.lifecycle.failure
            yield node
        finally:
            blockingCallFromThread(reactor, node.stopService)  # type: ignore[no-untyped-call]
            reactor.callFromThread(reactor.stop)
            thread.join()
            for reader in reactor.getReaders():
                reader.connectionLost(None)


def read_balance(node: NodeService) -> int:
    """Read the balance of `ACCOUNT` from the node's state machine."""
    assert node.replica.components is not None
    bank = node.replica.components.driver.state.application
    return int(blockingCallFromThread(node.replica._reactor, bank.apply, BankOp(BALANCE, ACCOUNT), 0).balance)  # type: ignore[no-untyped-call]


@contextmanager
def single_member_node(config: Config) -> Iterator[NodeService]:
    """Run node 1 as a one-member cluster after a forced recovery."""
    result = CliRunner().invoke(main.cli, ["--config", str(config.path), "force-new-cluster", "1", "--yes"])
    assert result.exit_code == 0, result.output
    with running_node(config) as node:
        wait_until(lambda: node.status.not_ready_reason() is None)
        yield node


# Frames


@contextmanager
def capture_frames(config: Config) -> Iterator[list[RecordedFrame]]:
    """Capture node 1's inbound frames and deterministic outbound frames. The list is filled on exit."""
    frames: list[tuple[FrameReader, bool, bytes]] = []
    feed, send, lose = FrameReader.feed, FrameConnection.send, FrameConnection.connectionLost

    def recording_feed(self: FrameReader, data: bytes) -> Iterator[bytes]:
        for payload in feed(self, data):
            frames.append((self, False, payload))
            yield payload

    def recording_send(self: FrameConnection, payload: bytes) -> None:
        frames.append((self.reader, True, payload))
        send(self, payload)

    def recording_connection_lost(self: FrameConnection, reason: Any = None) -> None:
        frames.append((self.reader, False, b""))
        lose(self, reason)

    transcript: list[RecordedFrame] = []
    with (
        patch.object(FrameReader, "feed", recording_feed),
        patch.multiple(FrameConnection, send=recording_send, connectionLost=recording_connection_lost),
    ):
        yield transcript
    read = msgspec.msgpack.Decoder(peer_message_type(config) | PeerHello | PeerWelcome).decode
    connections: dict[FrameReader, str] = {}
    for reader, is_outbound, payload in frames:
        message = payload and read(payload)
        if isinstance(message, PeerHello):
            connections[reader] = f"to {message.receiver}" if is_outbound else f"from {message.sender}"
        is_vote = type(getattr(message, "message", message)).__name__ in DETERMINISTIC_REPLIES
        if (
            not is_outbound
            or is_vote
            or isinstance(message, PeerHello | PeerWelcome)
            or getattr(message, "accepted", "")
        ):
            transcript.append(RecordedFrame(connections.get(reader, ""), is_outbound, payload))


class FrameSocket:
    """A blocking, framed connection to node 1."""

    def __init__(self, connection: socket.socket) -> None:
        connection.settimeout(TIMEOUT_S)
        self.socket = connection
        self._reader = FrameReader(1 << 24)
        self._received: list[Any] = []

    def receive(self) -> list[bytes]:
        """Block until at least one frame arrives, and return the payloads."""
        while not (payloads := list(self._reader.feed(data := self.socket.recv(65536)))):
            if not data:
                raise ConnectionError("node 1 has closed the connection")
        return payloads

    def send(self, payload: bytes) -> None:
        """Send a frame."""
        self.socket.sendall(encode_frame(payload))

    def expect(self, payload: bytes, retransmit: Callable[[], object], *, consume: bool) -> None:
        """Wait for a matching frame, calling `retransmit` periodically in case node 1 dropped its input.

        If `consume` is true, the frame cannot satisfy a later expectation.
        """
        expected, since_s = _normalize(payload), monotonic()
        deadline = since_s + TIMEOUT_S
        while not (matches := [item for item in self._received if is_compatible(item, expected)]):
            assert monotonic() < deadline, f"expected {expected} from node 1, got {self._received[-20:]}"
            if select([self.socket], [], [], RETRANSMIT_INTERVAL_S)[0]:
                self._received += map(_normalize, self.receive())
            if monotonic() - since_s >= RETRANSMIT_INTERVAL_S:
                since_s = monotonic()
                retransmit()
        if consume:
            self._received.remove(matches[0])


def _normalize(payload: bytes) -> Any:
    """Decode a payload, clearing the timing-dependent fields of handshakes."""
    with suppress(msgspec.DecodeError):  # Each forced recovery starts a new incarnation.
        return decode(encode(msgspec.structs.replace(decode(payload, type=ClientWelcome), incarnation="")))
    with suppress(msgspec.DecodeError):
        handshake = decode(payload, type=JoinHandshake)
        handshake = msgspec.structs.replace(handshake, seq=0, last_record_no=0, wants_reply=False)
        return decode(encode(handshake))
    return decode(payload)


def is_compatible(new: Any, old: Any) -> bool:
    """Return whether `new` equals `old`, ignoring extra trailing list items."""
    if isinstance(new, list) and isinstance(old, list):
        return len(new) >= len(old) and all(map(is_compatible, new, old, strict=False))
    return bool(new == old)


@contextmanager
def transcript_player(config: Config, recorded: Config) -> Iterator[Callable[[list[RecordedFrame]], None]]:
    """Yield a function that replays a transcript, translating `recorded` addresses to those of `config`."""
    replacements = [(str(old.address), str(new.address)) for old, new in zip(recorded.nodes, config.nodes, strict=True)]
    replacements += [(str(old.http), str(new.http)) for old, new in zip(recorded.nodes, config.nodes, strict=True)]
    with ExitStack() as stack:
        listeners = {
            f"to {node.id}": stack.enter_context(socket.create_server(_socket_address(node.address)))
            for node in config.nodes
            if node.id != NODE_1
        }
        connections: dict[str, FrameSocket] = {}

        def get_connection(name: str) -> FrameSocket:
            if name not in connections:
                if name in listeners:
                    listeners[name].settimeout(TIMEOUT_S)
                sock = (
                    listeners[name].accept()[0]
                    if name in listeners
                    else socket.create_connection(_socket_address(config.node(NODE_1).address))
                )
                connections[name] = FrameSocket(stack.enter_context(sock))
            return connections[name]

        # Payloads sent by each live peer.
        sent: dict[str, list[bytes]] = {name.replace("to", "from"): [] for name in listeners}

        def retransmit() -> None:
            """Resend peer frames. Connections race with each other, and node 1 ignores early frames."""
            for name, payloads in sent.items():
                for payload in payloads[1:]:  # Skip the handshake.
                    get_connection(name).send(payload)

        def play(transcript: list[RecordedFrame]) -> None:
            for entry in transcript:
                payload = entry.payload
                for old, new in replacements:
                    payload = payload.replace(old.encode(), new.encode())
                if entry.is_outbound:
                    # Wait for each client reply. Otherwise two replies could be batched into one frame.
                    get_connection(entry.connection).expect(payload, retransmit, consume=entry.connection == "client")
                elif payload:
                    get_connection(entry.connection).send(payload)
                    sent.get(entry.connection, []).append(payload)
                elif entry.connection in listeners:
                    listeners[entry.connection].close()
                    get_connection(entry.connection).socket.close()
                    del sent[entry.connection.replace("to", "from")]

        yield play


def _socket_address(address: Address) -> tuple[str, int]:
    return address.host, address.port


def record_client_transcript(config: Config) -> list[RecordedFrame]:
    """Record a client session that deposits a total of 3 into `ACCOUNT`."""

    def command(seq: int, kind: int, amount: int = 0) -> Command[BankOp]:
        return Command(ClientId(7), 0, seq, 1, BankOp(kind, ACCOUNT, amount))

    hello = ClientHello(PROTOCOL_VERSION, config.shared.cluster, "bank", 7)
    transcript = []
    with socket.create_connection(_socket_address(config.node(NODE_1).address)) as connection:
        client = FrameSocket(connection)
        for message in (
            hello,
            command(1, DEPOSIT, 1),
            command(1, DEPOSIT, 1),
            RequestBatch((command(2, DEPOSIT, 2),)),
            command(3, BALANCE),
        ):
            client.send(encode(message))
            sleep(0.3)  # Let all replies arrive.
            transcript += [
                RecordedFrame("client", False, encode(message)),
                *(RecordedFrame("client", True, item) for item in client.receive()),
            ]
    return transcript


# HTTP

HttpTranscript = list[tuple[str, bytes, bytes]]
"""The (path, request body, response body) of each HTTP exchange."""


class RecordingAdminClient(AdminClient):
    """An admin client for node 1 that records exchanges and can replay recorded responses."""

    def __init__(self, config: Config, recorded: HttpTranscript | None = None) -> None:
        super().__init__(NODE_1, config.node(NODE_1).http, TIMEOUT_S)
        self.transcript: HttpTranscript = []
        self._recorded = recorded

    @contextmanager
    def _request(self, method: str, path: str, body: bytes | None = None) -> Iterator[Any]:
        if self._recorded is None:
            with super()._request(method, path, body) as response:
                response_body = response.read()
        else:
            *request, response_body = self._recorded[len(self.transcript)]
            assert [path, body or b""] == request, "the release would reject an unknown request"
        self.transcript.append((path, body or b"", response_body))
        yield io.BytesIO(response_body)


def run_learner(
    config: Config, admin_client: RecordingAdminClient, after_snapshot: Callable[[], object] = lambda: None
) -> int:
    """Have a learner load a snapshot and catch up on the log, then return its balance for `ACCOUNT`."""
    learner = NonVoter(ReconfigurationConfig(NodeId(4), config.shared.cluster))
    fetcher = PeerFetcher(NodeId(4), config.shared, lambda peer, timeout_s: admin_client)
    reports: Any = fetcher.execute(QueryPeers([Peer(NODE_1)]))
    source = run_exchange(learner.select_source(reports, "a new disk"), fetcher.execute)
    assert source is not None, learner.status
    run_exchange(learner.fetch_state(source, []), fetcher.execute)
    after_snapshot()
    run_exchange(learner.catch_up([]), fetcher.execute)
    assert learner.status.is_caught_up, learner.status
    assert learner.state is not None
    return int(learner.state.application.apply(BankOp(BALANCE, ACCOUNT), 0).balance)


def decode_response(path: str, response_body: bytes) -> Any:
    """Decode a response without using the current version's schemas."""
    if path == "/status":
        return msgspec.json.decode(response_body)
    if path == "/admin/archive":
        segment = decode(response_body[4:])
        # Whether the client's retry takes a second slot depends on the version, but is not part of the format.
        segment[4] = [next(copies) for _, copies in groupby(segment[4], key=lambda entry: entry[1]["body"])]
        return segment
    return [decode(record) for record in FrameReader(1 << 24).feed(response_body)]


def find_incompatibilities(new: Any, old: Any, path: str) -> Iterator[str]:
    """Yield the differences that would prevent an older release from reading `new`.

    Binary values, such as commands and snapshot chunks, must be equal. Other scalars need only have the same type.
    """
    if isinstance(old, dict) and isinstance(new, dict):
        for key in old:
            yield from (
                find_incompatibilities(new[key], old[key], f"{path}.{key}")
                if key in new
                else [f"{path}.{key} is missing"]
            )
    elif isinstance(old, list) and isinstance(new, list) and len(new) >= len(old):
        for index, item in enumerate(old):
            yield from find_incompatibilities(new[index], item, f"{path}[{index}]")
    elif None not in (new, old) and (new != old if isinstance(old, bytes | list) else type(new) is not type(old)):
        yield f"{path} is {new!r}, and was {old!r}"
