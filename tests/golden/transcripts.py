"""Record protocol transcripts of node 1 and replay them against the current version.

- Peers: after the handshakes, one peer crashes and the other needs node 1's vote for a deposit.
- Client: with node 1 as the only member, a handshake, a request, a retry, a batch and a read.
- Learner: requests for status, state and log. Either side can be replayed.

Inbound frames are replayed byte for byte, apart from addresses and the settings digest. Outbound frames must match the
recording, except for extra trailing fields, which older releases ignore. TLS is disabled.
"""

import io
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from select import select
from time import monotonic, sleep
from typing import Any
from unittest.mock import patch

import msgspec
from click.testing import CliRunner
from msgspec.msgpack import decode, encode
from twisted.internet.epollreactor import EPollReactor
from twisted.internet.threads import blockingCallFromThread

from paxos_twisted.admin.admin_client import NodeApi
from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, BankOp
from paxos_twisted.cli import main
from paxos_twisted.common.address import Address
from paxos_twisted.common.types import ClientId, NodeId
from paxos_twisted.config.config import Config
from paxos_twisted.consensus.node_metadata import Introduction
from paxos_twisted.protocol.client import Bundle
from paxos_twisted.protocol.command import Command
from paxos_twisted.protocol.frames import FrameReader, frame
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientHello, PeerHello, PeerWelcome
from paxos_twisted.server.assemble import message_type
from paxos_twisted.server.framing import FrameConnection
from paxos_twisted.server.learner import Learner
from paxos_twisted.server.runtime_options import Extras
from paxos_twisted.server.service import NodeService, make_node

ONE = NodeId(1)
WAIT_S = 30.0
AGAIN_S = 0.3
ACCOUNT = 19
"""The account that receives all deposits in the transcripts."""

VOTES = ("Promise", "Learn", "PreAcceptReply", "AcceptReply", "Ack")
"""Messages that depend only on node 1's input, unlike timer-driven ones such as heartbeats."""


class Turn(msgspec.Struct, array_like=True):
    """One frame in a transcript."""

    line: str
    """The connection name, such as "to 2", "from 2" or "client"."""
    is_ours: bool
    """Whether node 1 sent the frame."""
    payload: bytes
    """The frame's contents, or empty if the connection closed."""


def until(is_done: Callable[[], object]) -> None:
    deadline = monotonic() + WAIT_S
    while not is_done():
        assert monotonic() < deadline, "it never came true"
        sleep(0.005)


@contextmanager
def running(config: Config) -> Iterator[NodeService]:
    """Run node 1 in a thread, with fixed nonces because the recorded peers echo them."""
    reactor: Any = EPollReactor()
    with patch("secrets.token_hex", lambda size: "02" * size):
        node = make_node(
            config, ONE, reactor, tune=False, environ={}, on_failure=print, extras=Extras(is_newest_copy=True)
        )
        thread = threading.Thread(target=reactor.run, args=(False,))
        reactor.callWhenRunning(node.startService)
        thread.start()
        try:
            until(lambda: node.port or node.failure)
            assert not node.failure
            yield node
        finally:
            blockingCallFromThread(reactor, node.stopService)  # type: ignore[no-untyped-call]
            reactor.callFromThread(reactor.stop)
            thread.join()
            for reader in reactor._internalReaders:
                reader.connectionLost(None)
            reactor._poller.close()


def balance(node: NodeService) -> int:
    """Read the balance of `ACCOUNT` from the node's state machine."""
    assert node.parts is not None
    bank = node.parts.driver.state.application
    return int(blockingCallFromThread(node.reactor, bank.apply, BankOp(BALANCE, ACCOUNT), 0).balance)  # type: ignore[no-untyped-call]


@contextmanager
def rescued(config: Config) -> Iterator[NodeService]:
    """Run node 1 as a one-member cluster after a forced recovery."""
    done = CliRunner().invoke(main.cli, ["--config", str(config.path), "rescue", "1", "--yes"])
    assert done.exit_code == 0, done.output
    with running(config) as node:
        until(lambda: node.ready() is None)
        yield node


# Frames


@contextmanager
def tapped(config: Config) -> Iterator[list[Turn]]:
    """Capture node 1's inbound frames and deterministic outbound frames. The list is filled on exit."""
    frames: list[tuple[FrameReader, bool, bytes]] = []
    feed, send, lose = FrameReader.feed, FrameConnection.send, FrameConnection.connectionLost

    def heard(self: FrameReader, data: bytes) -> Iterator[bytes]:
        for payload in feed(self, data):
            frames.append((self, False, payload))
            yield payload

    def said(self: FrameConnection, payload: bytes) -> None:
        frames.append((self.reader, True, payload))
        send(self, payload)

    def lost(self: FrameConnection, reason: Any = None) -> None:
        frames.append((self.reader, False, b""))
        lose(self, reason)

    turns: list[Turn] = []
    with patch.object(FrameReader, "feed", heard), patch.multiple(FrameConnection, send=said, connectionLost=lost):
        yield turns
    read = msgspec.msgpack.Decoder(message_type(config) | PeerHello | PeerWelcome).decode
    lines: dict[FrameReader, str] = {}
    for reader, is_ours, payload in frames:
        message = payload and read(payload)
        if isinstance(message, PeerHello):
            lines[reader] = f"to {message.receiver}" if is_ours else f"from {message.sender}"
        is_vote = type(getattr(message, "message", message)).__name__ in VOTES
        if not is_ours or is_vote or isinstance(message, PeerHello | PeerWelcome) or getattr(message, "accepted", ""):
            turns.append(Turn(lines.get(reader, ""), is_ours, payload))


class Line:
    """A blocking, framed connection to node 1."""

    def __init__(self, connection: socket.socket) -> None:
        connection.settimeout(WAIT_S)
        self.socket = connection
        self._reader = FrameReader(1 << 24)
        self._heard: list[Any] = []

    def hear(self) -> list[bytes]:
        """Block until at least one frame arrives, and return the payloads."""
        while not (payloads := list(self._reader.feed(data := self.socket.recv(65536)))):
            if not data:
                raise ConnectionError("node 1 has closed the connection")
        return payloads

    def say(self, payload: bytes) -> None:
        """Send a frame."""
        self.socket.sendall(frame(payload))

    def expect(self, payload: bytes, repeat: Callable[[], object], *, counts_once: bool) -> None:
        """Wait for a matching frame, calling `retransmit` periodically in case node 1 dropped its input.

        If `consume` is true, the frame cannot satisfy a later expectation.
        """
        wanted, since_s = _gist(payload), monotonic()
        deadline = since_s + WAIT_S
        while not (fitting := [one for one in self._heard if begins_with(one, wanted)]):
            assert monotonic() < deadline, f"node 1 does not say {wanted}, but {self._heard[-20:]}"
            if select([self.socket], [], [], AGAIN_S)[0]:
                self._heard += map(_gist, self.hear())
            if monotonic() - since_s >= AGAIN_S:
                since_s = monotonic()
                repeat()
        if counts_once:
            self._heard.remove(fitting[0])


def _gist(payload: bytes) -> Any:
    """Decode a payload, clearing the timing-dependent fields of a join handshake."""
    with suppress(msgspec.DecodeError):
        told = decode(payload, type=Introduction)
        told = msgspec.structs.replace(told, number=0, progress=0, wants_answer=False)
        return decode(encode(told))
    return decode(payload)


def begins_with(new: Any, old: Any) -> bool:
    """Return whether `new` equals `old`, ignoring extra trailing list items."""
    if isinstance(new, list) and isinstance(old, list):
        return len(new) >= len(old) and all(map(begins_with, new, old))
    return bool(new == old)


@contextmanager
def played(config: Config, recorded: Config) -> Iterator[Callable[[list[Turn]], None]]:
    """Yield a function that replays a transcript, translating `recorded` addresses to those of `config`."""
    swaps = [(recorded.shared.digest(), config.shared.digest())]
    swaps += [(str(old.address), str(new.address)) for old, new in zip(recorded.nodes, config.nodes, strict=True)]
    with ExitStack() as stack:
        ports = {
            f"to {node.id}": stack.enter_context(socket.create_server(_place(node.address)))
            for node in config.nodes
            if node.id != ONE
        }
        lines: dict[str, Line] = {}

        def line(name: str) -> Line:
            if name not in lines:
                if name in ports:
                    ports[name].settimeout(WAIT_S)
                made = (
                    ports[name].accept()[0]
                    if name in ports
                    else socket.create_connection(_place(config.node(ONE).address))
                )
                lines[name] = Line(stack.enter_context(made))
            return lines[name]

        # Payloads sent by each live peer.
        said: dict[str, list[bytes]] = {name.replace("to", "from"): [] for name in ports}

        def repeat() -> None:
            """Resend peer frames. Connections race with each other, and node 1 ignores early frames."""
            for name, payloads in said.items():
                for payload in payloads[1:]:  # Skip the handshake.
                    line(name).say(payload)

        def play(turns: list[Turn]) -> None:
            for turn in turns:
                payload = turn.payload
                for old, new in swaps:
                    payload = payload.replace(old.encode(), new.encode())
                if turn.is_ours:
                    # Wait for each client reply. Otherwise two replies could be batched into one frame.
                    line(turn.line).expect(payload, repeat, counts_once=turn.line == "client")
                elif payload:
                    line(turn.line).say(payload)
                    said.get(turn.line, []).append(payload)
                elif turn.line in ports:
                    ports[turn.line].close()
                    line(turn.line).socket.close()
                    del said[turn.line.replace("to", "from")]

        yield play


def _place(address: Address) -> tuple[str, int]:
    return address.host, address.port


def talk_as_client(config: Config) -> list[Turn]:
    """Record a client session that deposits a total of 3 into `ACCOUNT`."""

    def command(seq: int, kind: int, amount: int = 0) -> Command[BankOp]:
        return Command(ClientId(7), 0, seq, 1, BankOp(kind, ACCOUNT, amount))

    hello = ClientHello(PROTOCOL_VERSION, config.shared.cluster, "bank", 7)
    turns = []
    with socket.create_connection(_place(config.node(ONE).address)) as connection:
        line = Line(connection)
        for said in (
            hello,
            command(1, DEPOSIT, 1),
            command(1, DEPOSIT, 1),
            Bundle((command(2, DEPOSIT, 2),)),
            command(3, BALANCE),
        ):
            line.say(encode(said))
            sleep(0.3)  # Let all replies arrive.
            turns += [Turn("client", False, encode(said)), *(Turn("client", True, one) for one in line.hear())]
    return turns


# HTTP

Asked = list[tuple[str, bytes, bytes]]
"""The (path, request body, response body) of each HTTP exchange."""


class Pages(NodeApi):
    """An admin client for node 1 that records exchanges and can replay recorded responses."""

    def __init__(self, config: Config, recorded: Asked | None = None) -> None:
        super().__init__(ONE, config.node(ONE).http, WAIT_S)
        self.asked: Asked = []
        self._recorded = recorded

    @contextmanager
    def _answer(self, method: str, path: str, body: bytes | None = None) -> Iterator[Any]:
        if self._recorded is None:
            with super()._answer(method, path, body) as response:
                answer = response.read()
        else:
            *question, answer = self._recorded[len(self.asked)]
            assert [path, body or b""] == question, "a release refuses questions that it does not know"
        self.asked.append((path, body or b"", answer))
        yield io.BytesIO(answer)


def learn(config: Config, pages: Pages, meanwhile: Callable[[], object] = lambda: None) -> int:
    """Have a learner load a snapshot and catch up on the log, then return its balance for `ACCOUNT`."""
    learner = Learner(NodeId(4), config.shared, lambda seats: {ONE: pages})
    learner.begin([pages.status()], "a new disk")
    meanwhile()
    learner.follow("a new disk")
    assert learner.status.is_caught_up, learner.status
    assert learner._state is not None
    return int(learner._state.application.apply(BankOp(BALANCE, ACCOUNT), 0).balance)


def parts_of(path: str, answer: bytes) -> Any:
    """Decode a response without using the current version's schemas."""
    if path == "/status":
        return msgspec.json.decode(answer)
    if path == "/admin/archive":
        return decode(answer[4:])
    return [decode(record) for record in FrameReader(1 << 24).feed(answer)]


def unfit(new: Any, old: Any, where: str) -> Iterator[str]:
    """Yield the differences that would prevent an older release from reading `new`.

    Binary values, such as commands and snapshot chunks, must be equal. Other scalars need only have the same type.
    """
    if isinstance(old, dict) and isinstance(new, dict):
        for key in old:
            yield from unfit(new[key], old[key], f"{where}.{key}") if key in new else [f"{where}.{key} is missing"]
    elif isinstance(old, list) and isinstance(new, list) and len(new) >= len(old):
        for index, one in enumerate(old):
            yield from unfit(new[index], one, f"{where}[{index}]")
    elif None not in (new, old) and (new != old if isinstance(old, bytes | list) else type(new) is not type(old)):
        yield f"{where} is {new!r}, and was {old!r}"
