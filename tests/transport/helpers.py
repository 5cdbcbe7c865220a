"""Helpers for tests of the TLS layer."""

from typing import Any

from twisted.internet.task import Clock

from paxos_twisted.transport.cpu_budget import CpuBudget
from paxos_twisted.transport.handshake_limiter import HandshakeRateLimiter
from paxos_twisted.transport.tls import PortLimits


def make_limits(clock: Any = None) -> PortLimits:
    """Create limits under which steps take no CPU time, so that the first few thousand run immediately."""
    clock = clock or Clock()
    return PortLimits(CpuBudget(clock, timer=lambda: 0.0), HandshakeRateLimiter(clock, lambda principal: False))
