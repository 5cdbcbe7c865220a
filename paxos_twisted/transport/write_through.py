"""A protocol wrapper that sends data immediately instead of in the next reactor turn.

Twisted's `write` only buffers data. The transport then registers for writability, sends, and unregisters, which adds
three system calls and a reactor turn although the socket is almost always writable. The wrapper sends on the socket
while the transport's buffer is empty, and buffers only the remainder. This pays off only with one write per turn (see
`paxos_twisted.server.net.turn`), since a `send` per message would cost more than it saves.
"""
# mypy: disallow-untyped-calls=False
# twisted.protocols.policies is mostly unannotated.

from collections.abc import Iterable
from typing import Any

from twisted.internet.interfaces import IAddress, IPushProducer
from twisted.internet.protocol import connectionDone
from twisted.protocols.policies import ProtocolWrapper, WrappingFactory
from twisted.python.failure import Failure
from zope.interface import implementer


@implementer(IPushProducer)
class _BufferMonitor:
    """A producer that tracks a transport's write buffer, and relays backpressure to the application's producer."""

    def __init__(self, high_water_bytes: int) -> None:
        self.size = 0
        """Bytes buffered since the buffer was last empty."""
        self.producer: Any = None
        self._high_water_bytes = high_water_bytes

    def pauseProducing(self) -> None:
        if self.size > self._high_water_bytes and self.producer is not None:
            self.producer.pauseProducing()

    def resumeProducing(self) -> None:
        size, self.size = self.size, 0
        if size > self._high_water_bytes and self.producer is not None:
            self.producer.resumeProducing()

    def stopProducing(self) -> None:
        producer, self.producer = self.producer, None
        if producer is not None:
            producer.stopProducing()


class WriteThroughProtocol(ProtocolWrapper):
    """A wrapper for TCP connections that bypasses the write buffer while it is empty.

    Errors are reported in a later turn, never by `write`. Writes to a closing connection are discarded.
    """

    transport: Any

    def makeConnection(self, transport: Any) -> None:
        self._socket = transport.getHandle()
        self._buffer = _BufferMonitor(transport.bufferSize)
        self._default_read_size = transport.bufferSize
        self._is_writable = True
        transport.registerProducer(self._buffer, True)
        super().makeConnection(transport)

    @property
    def unsent_bytes(self) -> int:
        """An upper bound on the size of the transport's write buffer."""
        return self._buffer.size

    def set_read_size(self, size: int | None) -> None:
        """Limit the bytes that one read delivers, or restore the default."""
        self.transport.bufferSize = size or self._default_read_size

    def write(self, data: bytes) -> None:
        """Send as much data as the socket accepts now, and buffer the rest."""
        if not (data and self._is_writable):
            return
        if not self._buffer.size:
            try:
                sent = self._socket.send(data)
            except OSError:  # The socket is full or disconnected. The transport handles both cases.
                sent = 0
            if sent == len(data):
                return
            data = data[sent:]
        self._buffer.size += len(data)
        # The transport reports an empty buffer only to a producer that it has paused, and a `bufferSize` of zero makes
        # it pause. The attribute is also the size of a read, so it must be restored.
        transport = self.transport
        buffer_size, transport.bufferSize = transport.bufferSize, 0
        try:
            transport.write(data)
        finally:
            transport.bufferSize = buffer_size

    def writeSequence(self, data: Iterable[bytes]) -> None:
        self.write(b"".join(data))

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        if not streaming:
            raise ValueError("write-through connections support only push producers")
        self._buffer.producer = producer

    def unregisterProducer(self) -> None:
        self._buffer.producer = None

    def loseConnection(self) -> None:
        self._stop_writing()
        super().loseConnection()

    def loseWriteConnection(self) -> None:
        if self._is_writable:
            self._stop_writing()
            self.transport.loseWriteConnection()

    def abortConnection(self) -> None:
        self._is_writable = False
        self.transport.abortConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._is_writable = False
        self._buffer.stopProducing()
        super().connectionLost(reason)

    def _stop_writing(self) -> None:
        self._is_writable = False
        self.transport.unregisterProducer()  # A transport with a paused producer does not close.


class WriteThroughFactory(WrappingFactory[WriteThroughProtocol]):
    """Client or server factory that wraps another factory's protocols in `WriteThroughProtocol`."""

    noisy = False

    def logPrefix(self) -> str:
        return type(self.wrappedFactory).__name__

    def buildProtocol(self, addr: IAddress | None) -> WriteThroughProtocol | None:  # type: ignore[override]
        """Build a protocol, or return None if the wrapped factory refuses the connection."""
        protocol = self.wrappedFactory.buildProtocol(addr)
        return None if protocol is None else WriteThroughProtocol(self, protocol)
