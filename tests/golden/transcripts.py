"""Whole conversations with node 1 of a released cluster: how they are recorded, and played against this version.

with peers      they greet and introduce themselves, one of them dies, and the other needs node 1's vote for a deposit
with a client   node 1 is rescued, so that it serves alone: greeting, a request, its repetition, a bundle, a read
with a learner  it asks for status, state and log; played from either side

What the others said is played byte for byte, but for the ports. What node 1 said has to come again; it may have more
fields at its end, which a release skips. All is in clear text.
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
"""Gets all deposits of the conversations."""

VOTES = ("Promise", "Learn", "PreAcceptReply", "AcceptReply", "Ack")
"""What node 1 says whenever it has heard the same. Heartbeats and the like depend on the clock."""


class Turn(msgspec.Struct, array_like=True):
    """One frame."""

    line: str
    """Its connection: "to 2" and "from 2" with node 2, or "client"."""
    is_ours: bool
    """Node 1 has said it."""
    payload: bytes
    """Empty: the other side has ended."""


def until(is_done: Callable[[], object]) -> None:
    """Wait for it."""
    deadline = monotonic() + WAIT_S
    while not is_done():
        assert monotonic() < deadline, "it never came true"
        sleep(0.005)


@contextmanager
def running(config: Config) -> Iterator[NodeService]:
    """Node 1, in a thread of this process. Its random words are always the same: recorded peers repeat them."""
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
    """Of ACCOUNT."""
    assert node.parts is not None
    bank = node.parts.driver.state.application
    return int(blockingCallFromThread(node.reactor, bank.apply, BankOp(BALANCE, ACCOUNT), 0).balance)  # type: ignore[no-untyped-call]


@contextmanager
def rescued(config: Config) -> Iterator[NodeService]:
    """Node 1 as a cluster of its own, which serves."""
    done = CliRunner().invoke(main.cli, ["--config", str(config.path), "rescue", "1", "--yes"])
    assert done.exit_code == 0, done.output
    with running(config) as node:
        until(lambda: node.ready() is None)
        yield node


# Frames


@contextmanager
def tapped(config: Config) -> Iterator[list[Turn]]:
    """All frames between node 1 and its peers; of its own only those that do not depend on the clock."""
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
    """A connection with node 1."""

    def __init__(self, connection: socket.socket) -> None:
        connection.settimeout(WAIT_S)
        self.socket = connection
        self._reader = FrameReader(1 << 24)
        self._heard: list[Any] = []

    def hear(self) -> list[bytes]:
        """The next frames."""
        while not (payloads := list(self._reader.feed(data := self.socket.recv(65536)))):
            if not data:
                raise ConnectionError("node 1 has closed the connection")
        return payloads

    def say(self, payload: bytes) -> None:
        """Send a frame."""
        self.socket.sendall(frame(payload))

    def expect(self, payload: bytes, repeat: Callable[[], object], *, counts_once: bool) -> None:
        """Wait until node 1 has said this. It may have missed something: then `repeat` is called now and then.
        `counts_once`: to be expected again, it must be said again."""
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
    """Of an introduction only what does not depend on the moment."""
    with suppress(msgspec.DecodeError):
        told = decode(payload, type=Introduction)
        told = msgspec.structs.replace(told, number=0, progress=0, wants_answer=False)
        return decode(encode(told))
    return decode(payload)


def begins_with(new: Any, old: Any) -> bool:
    """Whether a release reads the new value as the old one."""
    if isinstance(new, list) and isinstance(old, list):
        return len(new) >= len(old) and all(map(begins_with, new, old))
    return bool(new == old)


@contextmanager
def played(config: Config, recorded: Config) -> Iterator[Callable[[list[Turn]], None]]:
    """Stand in for all others. Node 1 of `config` is the one of `recorded`, on other ports."""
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

        said: dict[str, list[bytes]] = {name.replace("to", "from"): [] for name in ports}  # by peers that live

        def repeat() -> None:
            """As peers do: frames of two of them overtake each other, and node 1 ignores what comes too early."""
            for name, payloads in said.items():
                for payload in payloads[1:]:  # not the greeting
                    line(name).say(payload)

        def play(turns: list[Turn]) -> None:
            for turn in turns:
                payload = turn.payload
                for old, new in swaps:
                    payload = payload.replace(old.encode(), new.encode())
                if turn.is_ours:
                    # A client that went on before a repetition is answered could get two answers in one frame.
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
    """Have the conversation of a client. It pays 3 into ACCOUNT."""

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
            sleep(0.3)  # until all is said
            turns += [Turn("client", False, encode(said)), *(Turn("client", True, one) for one in line.hear())]
    return turns


# HTTP

Asked = list[tuple[str, bytes, bytes]]
"""Path, question and answer."""


class Pages(NodeApi):
    """Those of node 1. They note what is asked; and give recorded answers, if there are any."""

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
    """Let a learner fetch the state, and then what has happened meanwhile. Returns what ACCOUNT holds there."""
    learner = Learner(NodeId(4), config.shared, lambda seats: {ONE: pages})
    learner.begin([pages.status()], "a new disk")
    meanwhile()
    learner.follow("a new disk")
    assert learner.status.is_caught_up, learner.status
    assert learner._state is not None
    return int(learner._state.application.apply(BankOp(BALANCE, ACCOUNT), 0).balance)


def parts_of(path: str, answer: bytes) -> Any:
    """An answer, taken apart without the help of this version."""
    if path == "/status":
        return msgspec.json.decode(answer)
    if path == "/admin/archive":
        return decode(answer[4:])
    return [decode(record) for record in FrameReader(1 << 24).feed(answer)]


def unfit(new: Any, old: Any, where: str) -> Iterator[str]:
    """What a release could not read in a new answer, if it has given the old one. Commands and pieces of the state have
    to be the same; dates and names only of the same kind."""
    if isinstance(old, dict) and isinstance(new, dict):
        for key in old:
            yield from unfit(new[key], old[key], f"{where}.{key}") if key in new else [f"{where}.{key} is missing"]
    elif isinstance(old, list) and isinstance(new, list) and len(new) >= len(old):
        for index, one in enumerate(old):
            yield from unfit(new[index], one, f"{where}[{index}]")
    elif None not in (new, old) and (new != old if isinstance(old, bytes | list) else type(new) is not type(old)):
        yield f"{where} is {new!r}, and was {old!r}"
