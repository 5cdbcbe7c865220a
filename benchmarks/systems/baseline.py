"""A Twisted server that sends canned replies, as an upper bound on node performance.

    python -m benchmarks.systems.baseline PORT

It uses the same I/O layer as a node, and replies to unbatched requests from `benchmarks.systems.paxos_protocol` without
decoding them.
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
from benchmarks.systems.paxos_cluster import CLUSTER, build_bank_requests
from benchmarks.systems.paxos_protocol import READS, REPLY, PaxosSession
from benchmarks.systems.system import Address, WireSystem
from paxos_twisted.common.address import parse_address
from paxos_twisted.common.clock import monotonic_reactor
from paxos_twisted.common.types import NodeId
from paxos_twisted.protocol.frames import encode_frame
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientWelcome
from paxos_twisted.transport.interfaces import IStreamTransport
from paxos_twisted.transport.transport import SocketFactory
from paxos_twisted_lab.local.ports import allocate_ports

HOST: Final = "127.0.0.1"
WELCOME: Final = encode_frame(
    msgspec.msgpack.encode(ClientWelcome(PROTOCOL_VERSION, CLUSTER, NodeId(1), 0, 1, supports_read_index=True))
)
REPLY_PREFIX: Final = bytes([0, 0, 0, 9, 0x94, REPLY, 0])
"""The start of a reply frame: length, tag and client 0. A five-byte sequence number and the result follow."""


class CannedReplyProtocol(Protocol):
    """A protocol that treats the first frame as a handshake and replies to each later frame."""

    handshake_done = False

    def connectionMade(self) -> None:
        self._tcp_transport = cast(IStreamTransport, self.transport)
        self._tcp_transport.setTcpNoDelay(True)

    def dataReceived(self, data: bytes) -> None:
        if self.handshake_done:
            self._tcp_transport.write(REPLY_PREFIX + (data[20:25] if data[5] == READS else data[24:29]) + b"\0")
        else:
            self.handshake_done = True
            self._tcp_transport.write(WELCOME)


class Baseline(DaemonSystem, WireSystem):
    """The baseline server, as a single-node system."""

    name = "floor"
    title = "Twisted, canned replies"
    supports_value_sizes = False
    measures_writes = False

    @classmethod
    def unavailable_reason(cls) -> str | None:
        return None

    def version(self) -> str:
        return twisted.__version__

    def settings(self) -> list[str]:
        return ["one process without decoding, storage or replication"]

    def leader(self) -> int:
        return 1

    def addresses(self) -> dict[int, Address]:
        return {1: (HOST, self._port)}

    def dial(self, address: Address, timeout_s: float, load: Load, first_key: int) -> PaxosSession:
        if load.outstanding > 1:
            raise LoadError("the baseline server supports only one request in flight per connection")
        return PaxosSession(address, timeout_s, CLUSTER, "bank", build_bank_requests(load), first_key)

    def _prepare(self) -> Iterable[int]:
        (self._port,) = allocate_ports(1)
        return (1,)

    def _start(self, node: int) -> None:
        self._daemons.start(node, [sys.executable, "-m", __name__, str(self._port)])

    def _wait_ready(self) -> None:
        self._daemons.wait_for(self._is_listening, "the baseline server is not listening")

    def _is_listening(self) -> bool | None:
        with socket.socket() as probe:
            return probe.connect_ex((HOST, self._port)) == 0 or None


def serve(reactor: Any, port: int) -> None:
    """Serve until the process is killed."""
    sockets = SocketFactory(reactor)
    sockets.listen(parse_address(f"{HOST}:{port}"), Factory.forProtocol(CannedReplyProtocol))
    reactor.run()


if __name__ == "__main__":
    serve(monotonic_reactor(), int(sys.argv[1]))
