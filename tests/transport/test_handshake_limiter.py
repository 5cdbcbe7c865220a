"""Tests for the per-address handshake rate limit."""

from pathlib import Path
from typing import Any

import pytest
from twisted.internet.address import IPv4Address
from twisted.internet.error import ConnectionDone
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from paxos_twisted.common.principal import Principal
from paxos_twisted.protocol.command import UserChange
from paxos_twisted.security.ca import issue_certificates
from paxos_twisted.security.identity import ANONYMOUS, Identity
from paxos_twisted.server.clients.authentication import Authenticator
from paxos_twisted.statemachine.users import UserTable
from paxos_twisted.transport.handshake_limiter import ADDRESSES_MAX, LONG_LIVED_S, HandshakeRateLimiter
from paxos_twisted.transport.tls import OptionalTlsServerFactory
from tests.transport.helpers import make_limits

ATTACKER, OTHER = "192.0.2.1", "192.0.2.2"


class TlsPortHarness:
    """A TLS port on a virtual clock."""

    def __init__(self, certs: Path) -> None:
        issue_certificates(certs, "demo", {1: []})
        self.clock, self.users = Clock(), UserTable()
        self.limiter = HandshakeRateLimiter(self.clock, Authenticator(self.users, self.clock).is_operator)
        limits = make_limits(self.clock)._replace(rate_limiter=self.limiter)
        self.factory = OptionalTlsServerFactory(Factory.forProtocol(Protocol), Identity(certs / "node-1.crt"), limits)

    def connect(self, count: int, host: str = ATTACKER) -> list[Any]:
        """Attempt `count` connections and return the accepted protocols."""
        attempts: list[Any] = [self.factory.buildProtocol(IPv4Address("TCP", host, 1)) for _ in range(count)]
        accepted = [protocol for protocol in attempts if protocol is not None]
        for protocol in accepted:
            protocol.makeConnection(StringTransport())
        return accepted

    def flood(self, count: int, principal: Principal | None = ANONYMOUS, duration_s: float = 0) -> int:
        """Authenticate as `principal`, disconnect, and return the number of accepted connections."""
        accepted = self.connect(count)
        self.clock.advance(duration_s)
        for protocol in accepted:
            if principal is not None:
                protocol.principal = principal
                protocol.set_authenticated()
            protocol.connectionLost(Failure(ConnectionDone()))
        return len(accepted)

    def is_throttled(self, host: str = ATTACKER) -> bool:
        return len(self.connect(2, host)) < 2


@pytest.fixture
def port(tmp_path: Path) -> TlsPortHarness:
    return TlsPortHarness(tmp_path)


def test_only_the_flooding_address_is_throttled_until_it_stops(port: TlsPortHarness) -> None:
    port.flood(400)
    accepted_in_ten_seconds = sum(port.flood(10, duration_s=0.01) for _ in range(1000))
    assert 300 <= accepted_in_ten_seconds <= 400
    assert not port.is_throttled(OTHER)
    port.clock.advance(5.01)
    assert not port.is_throttled()


@pytest.mark.parametrize(
    ("principal", "duration_s", "is_charged"),
    [
        pytest.param(Principal("demo", "user", "ann", 1), 0, True, id="user"),
        pytest.param(ANONYMOUS, 0, True, id="token"),
        pytest.param(None, 0, False, id="unauthenticated"),
        pytest.param(Principal("demo", "user", "operator", 1), 0, True, id="revoked operator"),
        pytest.param(Principal("demo", "user", "operator", 9), 0, False, id="operator"),
        pytest.param(Principal("demo", "node", "2", 1), 0, False, id="peer"),
        pytest.param(ANONYMOUS, LONG_LIVED_S, False, id="long-lived"),
    ],
)
def test_exemptions(port: TlsPortHarness, principal: Principal | None, duration_s: float, is_charged: bool) -> None:
    port.users.apply(UserChange("", 5, "revoke", "operator"))
    assert port.flood(400, principal, duration_s) == 400
    assert port.is_throttled() is is_charged


def test_oldest_address_is_evicted(port: TlsPortHarness) -> None:
    port.flood(400)
    for number in range(ADDRESSES_MAX):
        port.limiter.record_close(f"2001:db8::{number:x}", 0, None)
    assert not port.is_throttled()
