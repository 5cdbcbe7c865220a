"""Typed protocols for the parts of Twisted's Zope interfaces that nodes and clients use."""

from collections.abc import Callable
from typing import Any, Protocol

from twisted.internet.defer import Deferred


class DelayedCall(Protocol):
    """A scheduled call (see `IDelayedCall`)."""

    def cancel(self) -> None:
        """Cancel the call."""
        ...

    def active(self) -> bool:
        """Return whether the call is still pending."""
        ...


class Clock(Protocol):
    """A time source and scheduler (see `IReactorTime`)."""

    def seconds(self) -> float:
        """Return the current time in seconds, from an arbitrary origin."""
        ...

    def callLater(self, delay: float, callable: Callable[..., object], /, *args: Any) -> DelayedCall:
        """Schedule a call after `delay` seconds. It never runs synchronously."""
        ...


class Transport(Protocol):
    """A TCP connection (see `ITCPTransport`, `IConsumer` and `IPushProducer`)."""

    def write(self, data: bytes, /) -> None: ...

    def loseConnection(self) -> None: ...

    def loseWriteConnection(self) -> None: ...

    def abortConnection(self) -> None: ...

    def pauseProducing(self) -> None: ...

    def resumeProducing(self) -> None: ...

    def registerProducer(self, producer: Any, streaming: bool, /) -> None: ...

    def unregisterProducer(self) -> None: ...

    def setTcpNoDelay(self, enabled: bool, /) -> None: ...

    def setTcpKeepAlive(self, enabled: bool, /) -> None: ...

    def getPeer(self) -> Any: ...


class Endpoint(Protocol):
    """A client endpoint (see `IStreamClientEndpoint`)."""

    def connect(self, protocolFactory: Any, /) -> Deferred[Any]:
        """Connect, and return a Deferred of the protocol that the factory builds."""
        ...


class ListeningPort(Protocol):
    """A listening socket (see `IListeningPort`)."""

    def stopListening(self) -> Any:
        """Close the socket. Return a Deferred, or None if it is already closed."""
        ...

    def getHost(self) -> Any:
        """Return the bound address, including any port number assigned by the system."""
        ...


class Reactor(Clock, Protocol):
    """A reactor with timers, TCP and threads (see `IReactorTime`, `IReactorTCP` and `IReactorThreads`)."""

    def listenTCP(self, port: int, factory: Any, backlog: int = ..., interface: str = ...) -> ListeningPort: ...

    def connectTCP(self, host: str, port: int, factory: Any, timeout: float = ...) -> Any: ...

    def callFromThread(self, callable: Callable[..., object], /, *args: Any) -> None: ...
