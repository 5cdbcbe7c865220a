"""A single-process fake cluster with the real wire protocol, sessions and bank, but no consensus.

Each fake node is a port in front of one shared state. Its mode determines how it behaves::

    lead          Apply requests and reply.
    follow        Redirect to the leader, both on connecting and for each request.
    no-leader     Report that no leader is known.
    no-reply      Complete the handshake, then ignore requests.
    no-handshake  Accept the connection and send nothing.
    down          Reset all connections and stop listening.
    rejecting     Reject the handshake.
    garbage       Send bytes that are not valid frames.
    no-read       Complete the handshake, then stop reading.
    resetting     Complete the handshake, then reset the connection on the first request.
    drop-reply    Apply a request, then close the connection without replying.

The server prints {"ports": [...]} and reads commands such as "2 lead" from stdin and the `--control` FIFO. The command
"?" prints "done" once all earlier commands have taken effect. The totals are printed on "!" and at the end of stdin.
"""

import argparse
import json
import os
import socket
import struct
import sys
import threading
from typing import Any

import msgspec
from twisted.internet import reactor as global_reactor
from twisted.internet.protocol import Factory, Protocol

from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.common.limits import CLIENT_FRAME_BYTES_MAX, LIMITS
from paxos_twisted.common.types import NodeId
from paxos_twisted.protocol.client import NoLeader, OpReply, Redirect, RequestBatch, RequestRejected
from paxos_twisted.protocol.command import Command
from paxos_twisted.protocol.frames import FrameReader, encode_frame
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientHello, ClientWelcome, HandshakeRejected
from paxos_twisted.statemachine.replicated_state import ReplicatedState, is_rejection

_encode = msgspec.msgpack.Encoder().encode
_hello_decoder = msgspec.msgpack.Decoder(ClientHello)


class FakeCluster:
    """The shared state and the ports that serve it."""

    def __init__(self, reactor: Any, count: int, cluster: str = "local") -> None:
        self.reactor = reactor
        self.name = cluster
        self.bank = Bank()
        self.state = ReplicatedState(self.bank, 10_000_000)
        self.decoder = msgspec.msgpack.Decoder(Command[Bank.op_type] | RequestBatch[Bank.op_type])
        self.ports = [FakeNodePort(self, index) for index in range(count)]
        self.hellos = 0
        self.requests = 0

    @property
    def leader(self) -> FakeNodePort | None:
        return next((port for port in self.ports if port.mode == "lead"), None)

    def handle_command(self, line: str) -> None:
        """Execute a control command. Making a node the leader demotes the previous leader."""
        if line.strip() == "?":
            print("done", flush=True)
            return
        if line.strip() == "!":
            self.print_totals()
            return
        number, mode = line.split()
        port = self.ports[int(number) - 1]
        if mode.isdigit():  # "1 500": node 1 stops replying once the cluster has served 500 requests.
            port.requests_max = int(mode)
            return
        if mode == "lead" and self.leader is not None:
            self.leader.mode = "follow"
        port.set_mode(mode)

    def print_totals(self) -> None:
        accounts = self.bank.accounts
        totals = {
            "hellos": self.hellos,
            "requests": self.requests,
            "commands": self.state.commands_applied,
            "money": sum(accounts.values()),
        }
        print(json.dumps(totals), flush=True)


class FakeNodePort:
    """A listening port that acts as one node."""

    def __init__(self, cluster: FakeCluster, index: int) -> None:
        self.cluster = cluster
        self.node = NodeId(index + 1)
        self.mode = "lead" if index == 0 else "follow"
        self.requests_max = sys.maxsize
        self.connections: set[FakeNodeProtocol] = set()
        self.factory = Factory.forProtocol(lambda: FakeNodeProtocol(self))
        self.factory.noisy = False
        self.listener: Any = cluster.reactor.listenTCP(0, self.factory, interface="127.0.0.1")
        self.number: int = self.listener.getHost().port

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.number}"

    def set_mode(self, mode: str) -> None:
        if mode == "down":
            self.listener.stopListening()
            for connection in list(self.connections):
                connection.reset()
        elif self.mode == "down":
            self.listener = self.cluster.reactor.listenTCP(self.number, self.factory, interface="127.0.0.1")
        self.mode = mode


class FakeNodeProtocol(Protocol):
    """The server side of one client connection."""

    transport: Any

    def __init__(self, port: FakeNodePort) -> None:
        self.port = port
        self.reader = FrameReader(CLIENT_FRAME_BYTES_MAX)
        self.is_handshake_done = False

    def connectionMade(self) -> None:
        self.port.connections.add(self)
        self.transport.setTcpNoDelay(True)

    def connectionLost(self, reason: Any = None) -> None:
        self.port.connections.discard(self)

    def reset(self) -> None:
        """Close the connection with a TCP RST."""
        self.transport.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.transport.abortConnection()

    def send(self, *messages: Any) -> None:
        self.transport.write(b"".join(encode_frame(_encode(message)) for message in messages))

    def dataReceived(self, data: bytes) -> None:
        replies = [reply for payload in self.reader.feed(data) for reply in self.on_frame(payload)]
        if replies:
            self.send(*replies)

    def on_frame(self, payload: bytes) -> list[Any]:
        cluster, mode = self.port.cluster, self.port.mode
        if mode == "no-handshake":
            return []
        if mode == "garbage":
            self.transport.write(b"\xff" * 64)
            return []
        if not self.is_handshake_done:
            return self.on_hello(_hello_decoder.decode(payload))
        if mode == "no-reply":
            return []
        if mode == "resetting":
            self.reset()
            return []
        request = cluster.decoder.decode(payload)
        return [
            reply
            for command in (request.commands if type(request) is RequestBatch else (request,))
            for reply in self.on_command(command)
        ]

    def on_command(self, command: Command[Any]) -> list[Any]:
        cluster, mode = self.port.cluster, self.port.mode
        if mode in {"follow", "no-leader"}:
            return [self.make_not_leader_reply(command.client, command.seq)]
        if cluster.requests >= self.port.requests_max:
            return []
        cluster.requests += 1
        (result,) = cluster.state.apply(cluster.state.applied + 1, [command])
        if mode == "drop-reply":
            self.transport.loseConnection()
            return []
        if is_rejection(result):
            return [RequestRejected(command.client, command.seq, result.reason, result.text)]
        return [OpReply(command.client, command.seq, result)]

    def on_hello(self, hello: ClientHello) -> list[Any]:
        cluster = self.port.cluster
        if self.port.mode == "rejecting" or hello.cluster != cluster.name:
            self.send(HandshakeRejected("cluster", f"this is cluster {cluster.name!r}, not {hello.cluster!r}"))
            self.transport.loseConnection()
            return []
        self.is_handshake_done = True
        cluster.hellos += 1
        if self.port.mode == "no-read":
            self.transport.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            self.transport.pauseProducing()
        welcome = ClientWelcome(
            PROTOCOL_VERSION, cluster.name, self.port.node, cluster.state.applied, LIMITS.session_window
        )
        if self.port.mode in {"follow", "no-leader"}:
            return [welcome, self.make_not_leader_reply(hello.client, 0)]
        return [welcome]

    def make_not_leader_reply(self, client: Any, seq: int) -> Redirect | NoLeader:
        leader = self.port.cluster.leader
        if self.port.mode == "no-leader" or leader is None:
            return NoLeader(client, seq, 10, "no leader is known now")
        return Redirect(client, seq, leader.node, leader.address)


def main() -> None:
    """Serve until stdin is closed."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--control")
    arguments = parser.parse_args()
    reactor: Any = global_reactor
    cluster = FakeCluster(reactor, arguments.nodes)

    def read(file: Any, *, stop_at_eof: bool) -> None:
        for line in file:
            reactor.callFromThread(cluster.handle_command, line)
        if stop_at_eof:
            reactor.callFromThread(reactor.stop)

    def read_control() -> None:
        while True:
            with open(arguments.control, encoding="utf-8") as file:
                read(file, stop_at_eof=False)

    if arguments.control:
        os.mkfifo(arguments.control)
        threading.Thread(target=read_control, daemon=True).start()
    threading.Thread(target=read, args=(sys.stdin,), kwargs={"stop_at_eof": True}, daemon=True).start()
    print(json.dumps({"ports": [port.number for port in cluster.ports]}), flush=True)
    reactor.run()
    cluster.print_totals()


if __name__ == "__main__":
    main()
