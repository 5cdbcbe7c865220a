"""Intersections of Twisted's interfaces, for type annotations."""

from twisted.internet.interfaces import (
    IConsumer,
    IPushProducer,
    IReactorFromThreads,
    IReactorTCP,
    IReactorTime,
    ITCPTransport,
)


class IReactor(IReactorTime, IReactorTCP, IReactorFromThreads):
    """A reactor with timers, TCP and cross-thread calls."""


class IStreamTransport(ITCPTransport, IConsumer, IPushProducer):
    """A TCP connection with flow control in both directions."""
