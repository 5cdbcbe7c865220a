"""Somebody connects and leaves all the time. Who has to wait for that?"""

from pathlib import Path
from typing import Any

import pytest
from twisted.internet.address import IPv4Address
from twisted.internet.error import ConnectionAborted, ConnectionDone
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from paxos_twisted.authority import issue
from paxos_twisted.core.command import UserChange
from paxos_twisted.core.users import Users
from paxos_twisted.identity import GUEST, Identity, Who
from paxos_twisted.limits import WAITING_CONNECTIONS_MAX
from paxos_twisted.net.churn import CHECK_WAIT_S, CREDIT_S, DEBT_MAX_S, PAUSE_S, PRICE_S, STAY_S
from paxos_twisted.net.log_in import LogIn
from paxos_twisted.net.tls import Encrypted, EncryptedDial, Handshakes, OpenPort

GREEDY, OTHER = "192.0.2.1", "192.0.2.2"
MANY = 2 * int(CREDIT_S / PRICE_S)


class Port:
    """Of a node that knows no user but the operator."""

    def __init__(self, certs: Path) -> None:
        issue(certs, "demo", {1: [], 2: []}, ["operator", "ann"])
        self.clock, self.users = Clock(), Users()
        handshakes = Handshakes(self.clock)
        handshakes.churn.is_free = LogIn(self.users, self.clock).is_operator
        self.factory = OpenPort(Factory.forProtocol(Protocol), Identity(certs / "node-1.crt"), handshakes)
        self.factory.doStart()

    def connect(self, host: str = GREEDY) -> Any:
        wire: Any = StringTransport()
        wire.protocol = self.factory.buildProtocol(IPv4Address("TCP", host, 1))
        wire.protocol.makeConnection(wire)
        return wire

    def churn(self, who: Who | None = None, stay_s: float = 0) -> None:
        wires = [self.connect() for _ in range(MANY)]
        assert all(map(is_in, wires)), "however many come at once"
        self.clock.advance(stay_s)
        for wire in wires:
            leave(wire, who)
        self.clock.advance(0)

    def flood(self) -> None:
        """As many as can wait say something, and do not care what becomes of it."""
        for _ in range(WAITING_CONNECTIONS_MAX):
            self.connect().protocol.dataReceived(b"\x16")


def hello_of(certificate: Path) -> bytes:
    wire = StringTransport()
    dial: Any = EncryptedDial(Factory.forProtocol(Protocol), Identity(certificate))
    dial.buildProtocol(None).makeConnection(wire)
    return wire.value()


def is_in(wire: Any) -> bool:
    return isinstance(wire.protocol, Encrypted) and wire.producerState == "producing"


def leave(wire: Any, who: Who | None = None) -> None:
    wire.protocol.dataReceived(b"\x16")  # a handshake begins
    wire.protocol.who = who
    wire.protocol.connectionLost(Failure(ConnectionDone()))


@pytest.fixture
def port(tmp_path: Path) -> Port:
    return Port(tmp_path)


def test_a_port_scanner_keeps_nobody_waiting(port: Port) -> None:
    for _ in range(MANY):
        wire = port.connect()
        assert is_in(wire)
        wire.protocol.connectionLost(Failure(ConnectionDone()))


def test_silent_connections_count_if_there_is_no_end_of_them(port: Port) -> None:
    for wire in [port.connect() for _ in range(5 * MANY)]:
        wire.protocol.connectionLost(Failure(ConnectionDone()))
    assert not is_in(port.connect()), "they have held places"


def test_silent_connections_count_if_the_node_had_to_close_them(port: Port) -> None:
    for wire in [port.connect() for _ in range(MANY)]:
        wire.protocol.connectionLost(Failure(ConnectionAborted()))
    assert not is_in(port.connect()), "or they would push out those who shake hands"


def test_he_is_let_in_slowly_and_nobody_waits_for_him(port: Port) -> None:
    port.churn()
    wires = [port.connect() for _ in range(100)]
    for _ in range(1000):
        assert not any(map(is_in, wires))
        port.clock.advance(PAUSE_S)
        (served,) = filter(is_in, wires)
        leave(served)
        wires[wires.index(served)] = port.connect()
    assert is_in(port.connect(OTHER))
    neighbour = port.connect()
    port.clock.advance(PAUSE_S)
    assert is_in(neighbour)
    port.clock.pump([PAUSE_S] * int((DEBT_MAX_S - CREDIT_S) / PAUSE_S))
    assert all(map(is_in, [*wires, port.connect()])), "he is forgiven"
    assert not port.clock.getDelayedCalls()


@pytest.mark.parametrize(
    ("who", "stay_s", "counts"),
    [
        pytest.param(Who("demo", "user", "ann", 1), 0, True, id="a user counts"),
        pytest.param(GUEST, 0, True, id="so does a token, right or wrong"),
        pytest.param(None, 0, True, id="and half a handshake"),
        pytest.param(Who("demo", "user", "operator", 1), 0, True, id="and a certificate that was taken back"),
        pytest.param(Who("demo", "user", "operator", 9), 0, False, id="the operator does not"),
        pytest.param(Who("demo", "node", "2", 1), 0, False, id="nor a node"),
        pytest.param(GUEST, STAY_S, False, id="nor whoever has stayed"),
    ],
)
def test_whose_connections_count(port: Port, who: Who | None, stay_s: float, counts: bool) -> None:
    port.users.apply(UserChange("", 5, "log-out", "operator"))
    port.churn(who, stay_s)
    assert is_in(port.connect()) is not counts


def test_only_so_many_wait_and_none_comes_through_a_closed_port(port: Port) -> None:
    port.churn()
    first, *others = (port.connect() for _ in range(WAITING_CONNECTIONS_MAX + 1))
    assert first.disconnected
    assert not any(wire.disconnected for wire in others)
    port.factory.doStop()
    port.clock.pump([PAUSE_S] * len(others))
    assert all(wire.disconnected for wire in others)


@pytest.mark.parametrize(
    ("name", "goes_in"), [("node-2", True), ("operator", True), ("ann", False), ("other/operator", False)]
)
def test_who_is_answered_at_once_in_a_flood_from_his_own_address(
    port: Port, tmp_path: Path, name: str, goes_in: bool
) -> None:
    issue(tmp_path / "other", "demo", {})
    port.churn()
    port.flood()
    hello = hello_of(tmp_path / f"{name}.crt")
    wire, overheard = port.connect(), port.connect()
    wire.protocol.dataReceived(hello)
    assert bool(wire.value()) is is_in(wire) is goes_in
    overheard.protocol.dataReceived(hello)
    assert not is_in(overheard)


def test_a_ticket_that_was_overheard_before_the_flood_is_used_up(port: Port, tmp_path: Path) -> None:
    hello = hello_of(tmp_path / "operator.crt")
    wires = [port.connect(OTHER), port.connect()]
    for wire in wires:
        wire.protocol.dataReceived(hello)
    assert [wire.protocol.has_ticket for wire in wires] == [True, False]
    port.churn()
    overheard = port.connect()
    overheard.protocol.dataReceived(hello)
    assert not is_in(overheard)


def test_a_ticket_is_good_after_one_side_has_got_a_new_certificate(port: Port, tmp_path: Path) -> None:
    port.churn()
    issue(tmp_path, "demo", {}, anew=True)
    wire = port.connect()
    wire.protocol.dataReceived(hello_of(tmp_path / "operator.crt"))
    assert is_in(wire)


def test_a_health_check_waits_for_a_moment_and_is_never_turned_away(port: Port) -> None:
    port.churn()
    pushed = port.connect()
    pushed.protocol.dataReceived(b"GET /livez HTTP/1.1")
    port.flood()
    assert is_in(pushed)
    check = port.connect()
    check.protocol.dataReceived(b"HEAD /readyz HTTP/1.1")
    port.connect()
    assert not is_in(check)
    port.clock.advance(CHECK_WAIT_S)
    assert is_in(check)


def test_whoever_leaves_while_he_waits_takes_no_turn(port: Port) -> None:
    port.churn()
    stays, leaves = port.connect(), port.connect()
    leaves.protocol.connectionLost(Failure(ConnectionDone()))
    port.clock.advance(PAUSE_S)
    assert is_in(stays)
