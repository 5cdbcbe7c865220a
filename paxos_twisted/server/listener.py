"""The port that peers and clients connect to. The first frame says who it is; until then a connection gets little."""

import weakref
from collections.abc import Iterator

import msgspec
from twisted.internet.interfaces import IAddress
from twisted.internet.protocol import Factory, Protocol

from paxos_twisted.common.limits import HANDSHAKE_BYTES_MAX, HANDSHAKE_TIMEOUT_S
from paxos_twisted.common.types import NodeId
from paxos_twisted.protocol.frames import FrameReader, frame
from paxos_twisted.protocol.handshake import PeerHello, Rejected
from paxos_twisted.protocol.json_lines import BEGIN, LineReader
from paxos_twisted.server.clients.port import ClientPort
from paxos_twisted.server.connections import Connections
from paxos_twisted.server.framing import FrameConnection, Role
from paxos_twisted.server.handshake import GreetingError, read_hello
from paxos_twisted.server.peers.manager import PeerLinks
from paxos_twisted.transport.interfaces import DelayedCall


class Listener(Factory[Protocol]):
    """Accepts connections and gives each to the peer links or to the client port."""

    noisy = False

    def __init__(self, connections: Connections, peers: PeerLinks, clients: ClientPort) -> None:
        self.connections = connections
        self.peers = peers
        self.clients = clients

    def buildProtocol(self, addr: IAddress | None) -> FrameConnection:
        """Accept a connection."""
        return _Greeting(self).connection


def clear_text_refusal(node: NodeId) -> bytes:
    """What a node that takes encrypted connections only says, in clear text, to whoever begins with that."""
    text = f"node {node} takes encrypted connections only, and this one is in clear text (security: clear)"
    return frame(msgspec.msgpack.encode(Rejected("security", text)))


class _FirstReader(FrameReader):
    """Looks at the first byte of a connection: does it bring frames, or lines?"""

    __slots__ = ("_connection",)

    def __init__(self, connection: FrameConnection) -> None:
        super().__init__(HANDSHAKE_BYTES_MAX)
        self._connection = weakref.proxy(connection)  # it knows its reader

    def feed(self, data: bytes) -> Iterator[bytes]:
        """The payloads that `data` completes, by the reader that is used from now on."""
        connection = self._connection
        connection.has_lines = data.startswith(BEGIN)
        connection.reader = reader = (LineReader if connection.has_lines else FrameReader)(HANDSHAKE_BYTES_MAX)
        return reader.feed(data)


class _Greeting:
    """The role of a connection whose first frame has not come."""

    def __init__(self, listener: Listener) -> None:
        self.connection = FrameConnection(listener.connections, self, HANDSHAKE_BYTES_MAX)
        self.connection.reader = _FirstReader(self.connection)
        self._listener = listener
        self._timer: DelayedCall | None = None

    def on_made(self) -> None:
        room = self._listener.connections.room
        room.admit(self.connection, room.newcomers)
        self._timer = self._listener.connections.clock.callLater(HANDSHAKE_TIMEOUT_S, self._on_silence)

    def on_frames(self, frames: Iterator[bytes]) -> None:
        payload = next(frames, None)
        if payload is None:
            return
        self._end()
        try:
            hello = read_hello(payload)
        except GreetingError as error:
            self._listener.connections.count("client", "frame", f"{self.connection.address}: {error}")
            self.connection.finish(msgspec.msgpack.encode(Rejected("version", str(error))))
            return
        role: Role | None
        if isinstance(hello, PeerHello):
            role = self._listener.peers.welcome(self.connection, hello)
            if role is not None:
                self._listener.connections.room.leave(self.connection)
        else:
            role = self._listener.clients.welcome(self.connection, hello)
        if role is not None:
            self.connection.role = role
            self.connection.let_in()
            role.on_frames(frames)

    def on_bad_stream(self, text: str) -> None:
        self._listener.connections.count("client", "frame", f"{self.connection.address}: {text}")
        # One that has begun with TLS understands from this that there is none here.
        self.connection.finish(msgspec.msgpack.encode(Rejected("frame", text)))

    def on_blocked(self, is_blocked: bool) -> None:
        """A rejection fits into any buffer."""

    def on_lost(self) -> None:
        self._end()
        if trouble := self.connection.trouble:
            self._listener.connections.count("client", "certificate", f"{self.connection.address}: {trouble}")

    def _on_silence(self) -> None:
        text = f"{self.connection.address} has not said who it is for {HANDSHAKE_TIMEOUT_S:g} s"
        self._listener.connections.count("client", "timeout", text)
        self.connection.abort()

    def _end(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
