"""Tests for name resolution and connections to hosts with several addresses."""

import socket
import time
from collections.abc import Callable, Iterator
from threading import Thread
from time import monotonic
from typing import Any

import pytest
from twisted.internet.epollreactor import EPollReactor
from twisted.internet.error import ConnectionRefusedError, NoRouteError
from twisted.internet.protocol import ClientFactory, Factory, Protocol
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from paxos_twisted.common import resolver as module
from paxos_twisted.common.address import Address
from paxos_twisted.common.address_race import ATTEMPT_DELAY_S
from paxos_twisted.common.limits import ACCEPTS_PER_TURN_MAX
from paxos_twisted.common.resolver import (
    DNS_CACHE_TTL_S,
    LookupResult,
    NameResolutionError,
    connect,
    resolve,
    resolve_async,
)
from paxos_twisted.transport import dial as dial_module
from paxos_twisted.transport.dial import HostnameConnector
from paxos_twisted.transport.errors import describe_network_error
from paxos_twisted.transport.transport import ACCEPTS_PER_TURN_MIN, SocketFactory, TcpEndpoint
from paxos_twisted_lab.local.ports import allocate_ports

ADDRESS = Address("db_1.example", 7101)
IPV6_HOST, IPV4_HOST = "fd00::1", "10.0.0.1"
TIMEOUT_S = 10.0


class FakeAttempt:
    """A connection attempt whose outcome is controlled by the test."""

    def __init__(self, host: str, factory: Any) -> None:
        self.host, self.factory = host, factory
        self.is_canceled = False

    def stopConnecting(self) -> None:
        self.is_canceled = True
        self.fail(RuntimeError("canceled"))

    def fail(self, error: Exception) -> None:
        self.factory.clientConnectionFailed(self, Failure(error))


class DialHarness:
    """A `HostnameConnector` with a fake resolver, and a factory that records the outcome."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.clock: Any = Clock()
        self.clock.callFromThread = lambda function, *arguments: function(*arguments)
        self.attempts: list[FakeAttempt] = []
        self.results: list[object] = []
        self.resolver_callbacks: list[Callable[[LookupResult], object]] = []
        monkeypatch.setattr(
            dial_module, "resolve_async", lambda host, callback: self.resolver_callbacks.append(callback)
        )
        self.connector = HostnameConnector(self.clock, self._connect, ADDRESS, self, TIMEOUT_S)

    def _connect(self, host: str, port: int, factory: Any, timeout_s: float) -> FakeAttempt:
        assert port == ADDRESS.port
        self.attempts.append(FakeAttempt(host, factory))
        return self.attempts[-1]

    def buildProtocol(self, address: object) -> str:
        self.results.append("connected")
        return "protocol"

    def clientConnectionFailed(self, connector: object, reason: Failure) -> None:
        self.results.append(describe_network_error(reason))


@pytest.fixture
def harness(monkeypatch: pytest.MonkeyPatch) -> Iterator[DialHarness]:
    dial_harness = DialHarness(monkeypatch)
    yield dial_harness
    assert not dial_harness.clock.getDelayedCalls(), "leaked timer"


def test_next_address_is_tried_after_failure(harness: DialHarness) -> None:
    harness.resolver_callbacks[0]([IPV6_HOST, IPV4_HOST])
    assert [attempt.host for attempt in harness.attempts] == [IPV6_HOST]
    harness.attempts[0].fail(NoRouteError())
    assert [attempt.host for attempt in harness.attempts] == [IPV6_HOST, IPV4_HOST]
    assert harness.attempts[1].factory.buildProtocol(None) == "protocol"
    assert harness.results == ["connected"]


def test_slow_address_is_raced_and_first_connection_wins(harness: DialHarness) -> None:
    harness.resolver_callbacks[0]([IPV6_HOST, IPV4_HOST])
    harness.clock.advance(ATTEMPT_DELAY_S)
    first, second = harness.attempts
    assert second.factory.buildProtocol(None) == "protocol"
    assert first.is_canceled
    assert first.factory.buildProtocol(None) is None, "a late connection must be discarded"
    assert harness.results == ["connected"]


@pytest.mark.parametrize(
    ("errors", "reason"),
    [
        pytest.param([ConnectionRefusedError(), ConnectionRefusedError()], "connection refused", id="all refuse"),
        pytest.param([NoRouteError(), ConnectionRefusedError()], "connection refused", id="no IPv6 here"),
        pytest.param([ConnectionRefusedError(), OSError("odd")], "odd", id="only one refuses"),
    ],
)
def test_most_informative_error_is_reported(harness: DialHarness, errors: list[Exception], reason: str) -> None:
    harness.resolver_callbacks[0]([IPV6_HOST, IPV4_HOST])
    for index, error in enumerate(errors):
        assert harness.results == []
        harness.attempts[index].fail(error)
    assert harness.results == [reason]


def test_resolution_failure_is_reported(harness: DialHarness) -> None:
    harness.resolver_callbacks[0](NameResolutionError("db_1.example cannot be resolved: Name or service not known"))
    assert harness.results == ["db_1.example cannot be resolved: Name or service not known"]


def test_resolution_times_out(harness: DialHarness) -> None:
    harness.clock.advance(TIMEOUT_S)
    assert harness.results == ["cannot resolve db_1.example: DNS lookup timed out after 10 s"]
    harness.resolver_callbacks[0]([IPV4_HOST])
    assert not harness.attempts


def test_connection_times_out(harness: DialHarness) -> None:
    harness.resolver_callbacks[0]([IPV4_HOST])
    harness.clock.advance(TIMEOUT_S)
    assert harness.results == ["timed out"]


def test_canceled_dial_reports_nothing(harness: DialHarness) -> None:
    harness.resolver_callbacks[0]([IPV6_HOST, IPV4_HOST])
    harness.connector.disconnect()
    assert harness.attempts[0].is_canceled
    assert harness.results == []


def test_equivalent_addresses_normalize_equally() -> None:
    assert Address("0:0::1", 1).normalized == Address("::1", 1).normalized != Address("::1", 2).normalized
    assert Address("DB_1", 1).normalized == Address("db_1", 1).normalized
    assert Address("0::0", 1).is_wildcard


# Real sockets


@pytest.fixture
def fake_dns(monkeypatch: pytest.MonkeyPatch) -> dict[str, list[str]]:
    """Replace DNS with a mutable table."""
    records: dict[str, list[str]] = {"db_1.example": ["::1", "127.0.0.1"]}

    def getaddrinfo(host: str, port: int | None, *_: int, **__: int) -> list[Any]:
        if host in records:
            return [(0, 0, 0, "", (ip, port)) for ip in records[host]]
        return real_getaddrinfo(host, port, *_, **__) if host[0].isdigit() or ":" in host else raise_unknown_host()

    def raise_unknown_host() -> list[Any]:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    real_getaddrinfo = socket.getaddrinfo
    monkeypatch.setattr(module.socket, "getaddrinfo", getaddrinfo)
    return records


@pytest.mark.usefixtures("fake_dns")
@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
def test_name_reaches_listener_of_either_family(
    host: str, reactor: EPollReactor, pump: Callable[[Callable[[], object]], None]
) -> None:
    sockets = SocketFactory(reactor)  # type: ignore[arg-type]
    port = sockets.listen(Address(host, 0), Factory.forProtocol(Protocol))
    address = Address("db_1.example", port.getHost().port)
    connect(address, 5).close()  # Used by paxosctl.
    protocols: list[Protocol] = []

    class PeerFactory(ClientFactory[Protocol]):
        def buildProtocol(self, addr: object) -> Protocol:
            protocols.append(Protocol())
            return protocols[-1]

    sockets.connect(address, PeerFactory())  # Used by nodes.
    # Used by clients.
    TcpEndpoint(reactor, address).connect(Factory.forProtocol(Protocol)).addCallback(protocols.append)
    pump(lambda: len(protocols) == 2 and all(protocol.transport for protocol in protocols))
    for protocol in protocols:
        protocol.transport.abortConnection()  # type: ignore[union-attr]
    port.stopListening()


def test_listen_binds_all_local_addresses_of_name(
    reactor: EPollReactor, pump: Callable[[Callable[[], object]], None]
) -> None:
    resolved_hosts: dict[str, LookupResult] = {
        "me": ["127.0.0.1", "192.0.2.1", "127.0.0.2"],
        "missing": NameResolutionError("unknown host"),
    }
    sockets = SocketFactory(reactor, resolved_hosts)  # type: ignore[arg-type]
    (port_number,) = allocate_ports(1)
    port = sockets.listen(Address("me", port_number), Factory.forProtocol(Protocol))
    for host in "127.0.0.1", "127.0.0.2":
        socket.create_connection((host, port_number), 5).close()
    stopped: list[object] = []
    port.stopListening().addCallback(stopped.append)
    pump(lambda: stopped)
    with pytest.raises(Exception, match="unknown host"):
        sockets.listen(Address("missing", port_number), Factory.forProtocol(Protocol))


def test_link_local_addresses_are_omitted(fake_dns: dict[str, list[str]]) -> None:
    """systemd-resolved lists them for the host's own name, and a node that tried to bind one would not start."""
    fake_dns["me"] = ["fe80::1", "127.0.0.1"]
    fake_dns["unconfigured"] = ["fe80::1"]
    assert module.look_up("me") == ["127.0.0.1"]
    assert "only link-local" in str(module.look_up("unconfigured"))


def test_unknown_name_raises_with_reason(fake_dns: dict[str, list[str]]) -> None:
    assert resolve("db_1.example", 5) == ["::1", "127.0.0.1"]
    with pytest.raises(NameResolutionError, match="db3 cannot be resolved: Name or service not known"):
        resolve("db3", 5)


def test_lookups_are_coalesced_and_cached(monkeypatch: pytest.MonkeyPatch) -> None:
    lookups: list[Any] = []
    monkeypatch.setattr(module, "Thread", lambda target, args, **_: lookups.append((target, args)) or Clock())
    monkeypatch.setattr(Clock, "start", lambda self: None, raising=False)
    monkeypatch.setattr(module.socket, "getaddrinfo", lambda *_, **__: [(0, 0, 0, "", ("10.0.0.1", 0))])
    results: list[LookupResult] = []
    for _ in range(100):
        resolve_async("db", results.append)
    ((target, arguments),) = lookups
    target(*arguments)
    assert results == [["10.0.0.1"]] * 100
    resolve_async("db", results.append)
    assert len(results) == 101, "the result must be cached"
    monkeypatch.setattr(module, "monotonic", lambda: monotonic() + DNS_CACHE_TTL_S + 1)
    resolve_async("db", results.append)
    assert len(lookups) == 2
    target(*arguments)


def test_expired_lookup_is_used_until_it_is_refreshed(monkeypatch: pytest.MonkeyPatch) -> None:
    answers: list[LookupResult] = [["10.0.0.1"], NameResolutionError("DNS is down"), ["10.0.0.2"], ["10.0.0.2"]]
    monkeypatch.setattr(module, "_cache", {})
    monkeypatch.setattr(module, "DNS_CACHE_TTL_S", -1)
    monkeypatch.setattr(module, "look_up", lambda _: answers.pop(0))
    monkeypatch.setattr(Thread, "start", Thread.run)
    assert [resolve("db") for _ in range(4)] == [["10.0.0.1"]] * 3 + [["10.0.0.2"]]


def test_connect_timeout_excludes_a_slow_lookup(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_cache", {})
    monkeypatch.setattr(module, "look_up", lambda _: time.sleep(0.3) or ["127.0.0.1"])
    with socket.create_server(("127.0.0.1", 0)) as server:
        module.connect(Address("db", server.getsockname()[1]), 0.2).close()


def test_lookup_recovers_from_thread_start_failure(
    fake_dns: dict[str, list[str]], monkeypatch: pytest.MonkeyPatch
) -> None:
    fake_dns["other"] = ["10.0.0.9"]

    def fail(_: Thread) -> None:
        raise RuntimeError("can't start new thread")

    with monkeypatch.context() as patch:
        patch.setattr(Thread, "start", fail)
        with pytest.raises(NameResolutionError, match="can't start new thread"):
            resolve("other", 5)
    assert resolve("other", 5) == ["10.0.0.9"]


def test_blocking_resolve_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "resolve_async", lambda host, callback: None)
    with pytest.raises(NameResolutionError, match="DNS lookup timed out"):
        resolve("db", 0.01)


@pytest.mark.parametrize(("turn_s", "count"), [(0, ACCEPTS_PER_TURN_MIN), (1, ACCEPTS_PER_TURN_MAX)])
def test_connections_are_accepted_in_proportion_to_the_length_of_a_turn(
    reactor: Any, monkeypatch: pytest.MonkeyPatch, turn_s: float, count: int
) -> None:
    accepted: list[object] = []
    factory: Any = Factory()
    factory.buildProtocol = accepted.append
    port: Any = SocketFactory(reactor).listen(Address("127.0.0.1", 0), factory)
    for _ in range(2 * ACCEPTS_PER_TURN_MAX):
        socket.create_connection(("127.0.0.1", port.getHost().port)).close()
    for now in 1000, 1000 + turn_s:
        monkeypatch.setattr(reactor, "seconds", lambda now=now: now)
        accepted.clear()
        reactor.iterate(0)
    monkeypatch.undo()
    port.stopListening()
    reactor.iterate(0)
    assert len(accepted) == count
