"""The least that a replicated write can cost with Twisted, TLS and SQLite: a node without any protocol logic.

    python -m benchmarks.floor DATABASE CERTIFICATE PORT [FOLLOWER_PORT]

A node acknowledges a message once it and its follower, if any, have synced it. Only one message may be in flight.
"""

import sqlite3
import sys
import threading
from pathlib import Path
from queue import SimpleQueue
from typing import Any

from twisted.internet import protocol, ssl
from twisted.protocols.tls import TLSMemoryBIOFactory, TLSMemoryBIOProtocol

from paxos_twisted.common.clock import monotonic_reactor


class UnbufferedTlsFactory(TLSMemoryBIOFactory):
    """A factory whose connections do not collect small writes until the next reactor turn."""

    protocol: Any = TLSMemoryBIOProtocol


class Connection(protocol.Protocol):
    """A connection to the node's client or follower."""

    def __init__(self, node: Node) -> None:
        self._node = node

    def dataReceived(self, data: bytes) -> None:
        if self is self._node.follower:
            self._node.vote()
        else:
            self._node.replicate(self, data)

    def send(self, data: bytes) -> None:
        """Write without waiting for the next reactor turn, as a real node does."""
        transport: Any = self.transport
        transport.write(data)
        transport.doWrite()


class Node:
    """A leader or a follower."""

    def __init__(self) -> None:
        self.follower: Connection | None = None
        self._reactor = monotonic_reactor()
        self._writes = SimpleQueue[bytes]()
        self._missing_votes = 0

    def run(self, database: str, certificate: str, port: str, follower_port: str = "") -> None:
        """Serve until the process is killed."""
        threading.Thread(target=self._write, args=(database,), daemon=True).start()
        if follower_port:
            self.follower = follower = Connection(self)
            factory = protocol.ClientFactory.forProtocol(lambda: follower)
            client = UnbufferedTlsFactory(ssl.ClientContextFactory(), True, factory)
            self._reactor.connectTCP("127.0.0.1", int(follower_port), client)
        tls = ssl.DefaultOpenSSLContextFactory(str(Path(certificate).with_suffix(".key")), certificate)  # type: ignore[no-untyped-call]
        server = UnbufferedTlsFactory(tls, False, protocol.Factory.forProtocol(lambda: Connection(self)))
        self._reactor.listenTCP(int(port), server, interface="127.0.0.1")
        self._reactor.run()

    def replicate(self, client: Connection, data: bytes) -> None:
        """Send a message to the follower and to the writer thread."""
        self._client, self._missing_votes = client, 2 if self.follower else 1
        if self.follower:
            self.follower.send(data)
        self._writes.put(data)

    def vote(self) -> None:
        """Count a durable copy, and reply after the last one."""
        self._missing_votes -= 1
        if not self._missing_votes:
            self._client.send(b"ok")

    def _write(self, database: str) -> None:
        log = sqlite3.connect(database, isolation_level=None)
        log.executescript(
            "PRAGMA locking_mode=EXCLUSIVE; PRAGMA journal_mode=WAL; PRAGMA synchronous=FULL; CREATE TABLE log(data)"
        )
        while True:
            log.execute("INSERT INTO log VALUES (?)", (self._writes.get(),))
            self._reactor.callFromThread(self.vote)


if __name__ == "__main__":
    Node().run(*sys.argv[1:])
