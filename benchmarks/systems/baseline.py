"""A Twisted server that does nothing but answer: no node of ours can be faster. It reads and writes as nodes do.

    python -m benchmarks.systems.baseline PORT

It takes single requests of `benchmarks.systems.paxos_protocol`, and does not even decode them.
"""

import socket
import sys
from collections.abc import Iterable
from typing import Any, Final, cast

import msgspec
import twisted
from twisted.internet.protocol import Factory, Protocol

from benchmarks.load import Load, LoadError
from benchmarks.systems.daemons import DaemonSystem
from benchmarks.systems.paxos_cluster import CLUSTER, transactions
from benchmarks.systems.paxos_protocol import ANSWER, READS, PaxosSession
from benchmarks.systems.system import Address, WireSystem
from paxos_twisted.common.address import parse_address
from paxos_twisted.common.clock import monotonic_reactor
from paxos_twisted.common.types import NodeId
from paxos_twisted.protocol.frames import frame
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientWelcome
from paxos_twisted.server.batch_poller import gathered
from paxos_twisted.server.turn import Turn
from paxos_twisted.transport.interfaces import Transport
from paxos_twisted.transport.transport import Sockets
from paxos_twisted_lab.local.ports import free_ports

HOST: Final = "127.0.0.1"
WELCOME: Final = frame(msgspec.msgpack.encode(ClientWelcome(PROTOCOL_VERSION, CLUSTER, NodeId(1), 0, 1, reads=True)))
BEFORE_SEQ: Final = bytes([0, 0, 0, 9, 0x94, ANSWER, 0])
"""A frame with [ANSWER, client 0, a seq of five bytes, result 0]."""


class Answers(Protocol):
    """Welcomes the first frame, and answers each further one."""

    is_welcomed = False

    def connectionMade(self) -> None:
        self._wire = cast(Transport, self.transport)
        self._wire.setTcpNoDelay(True)

    def dataReceived(self, data: bytes) -> None:
        if self.is_welcomed:
            self._wire.write(BEFORE_SEQ + (data[20:25] if data[5] == READS else data[24:29]) + b"\0")
        else:
            self.is_welcomed = True
            self._wire.write(WELCOME)


class Floor(DaemonSystem, WireSystem):
    """One such process."""

    name = "floor"
    title = "Twisted, fixed answers"
    has_values = False
    has_writes = False

    @classmethod
    def missing(cls) -> str | None:
        return None

    def version(self) -> str:
        return twisted.__version__

    def settings(self) -> list[str]:
        return ["one process that decodes nothing, stores nothing and asks nobody"]

    def leader(self) -> int:
        return 1

    def addresses(self) -> dict[int, Address]:
        return {1: (HOST, self._port)}

    def dial(self, address: Address, timeout_s: float, load: Load, first: int) -> PaxosSession:
        if load.outstanding > 1:
            raise LoadError("it takes one request at a time on each connection")
        return PaxosSession(address, timeout_s, CLUSTER, "bank", transactions(load), first)

    def _prepare(self) -> Iterable[int]:
        (self._port,) = free_ports(1)
        return (1,)

    def _start(self, node: int) -> None:
        self._daemons.start(node, [sys.executable, "-m", __name__, str(self._port)])

    def _wait_ready(self) -> None:
        self._daemons.until(self._listens, "nobody listens")

    def _listens(self) -> bool | None:
        with socket.socket() as probe:
            return probe.connect_ex((HOST, self._port)) == 0 or None


def serve(reactor: Any, port: int) -> None:
    """Until the process is killed."""
    sockets = Sockets(reactor, accepted=gathered(reactor, Turn(reactor)))
    sockets.listen(parse_address(f"{HOST}:{port}"), Factory.forProtocol(Answers))
    reactor.run()


if __name__ == "__main__":
    serve(monotonic_reactor(), int(sys.argv[1]))
