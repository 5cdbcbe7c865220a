"""Tests of the policy for unauthenticated connections, on a model of a reactor whose steps take a chosen CPU time."""

import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest
from twisted.internet.base import ReactorBase
from twisted.logger import capturedLogs

from paxos_twisted.transport.handshake_scheduler import (
    BUSY_SHARE,
    HANDSHAKE_DURATION_S,
    REPLY_TIMEOUT_S,
    SLICE_S,
    Handshake,
    HandshakeScheduler,
    Lane,
)

CAPACITY = 40
WAITING_CAPACITY = 100
STEP_S = 0.001
EMPTY_TURN_S = 0.00001
ATTACKER, OTHER = "192.0.2.1", "192.0.2.2"


class VirtualReactor(ReactorBase):
    """Twisted's timers in virtual time. Unlike `Clock`, it runs a call that a timer schedules in the next turn."""

    now = 0.0

    def installWaker(self) -> None:
        pass

    def seconds(self) -> float:  # type: ignore[override]
        return self.now


@dataclass
class Client:
    """A client that connects again when it is evicted or has waited too long."""

    address: str
    flights: int = 2
    """The messages that it must send. The node replies to all but the last."""
    round_trip_s: float = 0.01
    patience_s: float = 3600.0
    step_s: float = STEP_S
    retries: bool = True
    served_at: float | None = None


class Node:
    """A scheduler with a port's lane and the members' lane."""

    def __init__(self) -> None:
        self.reactor: Any = VirtualReactor()
        self.cpu_s = 0.0
        self.other_work_s = 0.0
        """The CPU time of the other work in each turn."""
        self.handshake_s: Counter[str] = Counter()
        self.evictions: Counter[str] = Counter()
        """The evicted connections by state."""
        self.scheduler = HandshakeScheduler(
            self.reactor, lambda: self.other_work_s > 0, lambda: WAITING_CAPACITY, lambda: self.cpu_s, random.Random(1)
        )
        self.port = self.scheduler.add_lane(CAPACITY)
        self.members = self.scheduler.add_lane(4)

    def compute(self, seconds: float) -> None:
        self.cpu_s += seconds
        self.reactor.now += seconds

    def run(self, seconds: float, until: Callable[[], bool] = lambda: False) -> None:
        deadline = self.reactor.now + seconds
        while self.reactor.now < deadline and not until():
            self.compute(self.other_work_s)
            self.reactor.now += (
                EMPTY_TURN_S  # Otherwise, a scheduler that spins would hang the test instead of failing it.
            )
            self.reactor.runUntilCurrent()
            if not self.other_work_s:
                timeout_s = self.reactor.timeout()
                self.reactor.now = min(self.reactor.now + (seconds if timeout_s is None else timeout_s), deadline)

    def serve(self, clients: list[Client], seconds: float) -> bool:
        """Run until all clients are served, and return whether that took at most `seconds`."""
        remaining = list(clients)

        def are_served() -> bool:
            while remaining and remaining[-1].served_at is not None:
                remaining.pop()
            return not remaining

        self.run(seconds, are_served)
        return are_served()

    def connect(self, client: Client, lane: Lane | None = None) -> Client:
        flights_left = client.flights

        def retry() -> None:
            if client.retries:
                self.reactor.callLater(0.1, self.connect, client, lane)

        def on_evicted() -> None:
            self.evictions["waiting" if handshake.started_at is None else "started"] += 1
            retry()

        def give_up() -> None:
            if not handshake.has_ended:
                self.scheduler.end(handshake)
                retry()

        def process_flight() -> None:
            nonlocal flights_left
            if handshake.has_ended:
                return
            self.compute(client.step_s)
            self.handshake_s[client.address] += client.step_s
            flights_left -= 1
            if flights_left:
                handshake.replied_at = self.reactor.now
                self.reactor.callLater(client.round_trip_s, self.scheduler.run_later, handshake, process_flight)
            else:
                self.scheduler.end(handshake)
                client.served_at = self.reactor.now

        handshake = Handshake(client.address, lane or self.port, on_evicted)
        self.scheduler.admit(handshake)
        self.scheduler.run_later(handshake, process_flight)
        self.reactor.callLater(client.patience_s, give_up)
        return client

    def storm(self, count: int, addresses: int, **options: Any) -> list[Client]:
        return [self.connect(Client(f"2001:db8::{number % addresses}", **options)) for number in range(count)]

    def flood(self, count: int, address: str = ATTACKER, **options: Any) -> None:
        """Open connections that never authenticate, and by default always have more input."""
        for _ in range(count):
            self.connect(Client(address, **{"flights": 10**9, "round_trip_s": 0, **options}))


@pytest.fixture
def node() -> Node:
    return Node()


each_distribution = pytest.mark.parametrize("addresses", [1, 3, 150, 300])


# Storms of legitimate clients


@each_distribution
@pytest.mark.parametrize(("flights", "round_trip_s"), [(2, 0.01), (4, 0.01), (3, 2.2)])
def test_storm_wastes_no_work(node: Node, addresses: int, flights: int, round_trip_s: float) -> None:
    clients = node.storm(300 if round_trip_s < 1 else 120, addresses, flights=flights, round_trip_s=round_trip_s)
    assert node.serve(clients, 60)
    assert node.evictions["waiting"] > 0
    assert node.evictions["started"] == 0
    assert node.handshake_s.total() == pytest.approx(len(clients) * flights * STEP_S)


def test_storm_uses_the_whole_processor_of_an_idle_node(node: Node) -> None:
    clients = node.storm(WAITING_CAPACITY, 10, step_s=0.005)
    assert node.serve(clients, 10)
    assert node.cpu_s > 0.95 * max(client.served_at or 0 for client in clients)


@pytest.mark.parametrize("addresses", [1, 100])
def test_impatient_clients_do_not_abandon_most_of_the_work(node: Node, addresses: int) -> None:
    """A client would have to wait for a second, but gives up after a fifth of that."""
    for number in range(100):
        client = Client(f"2001:db8::{number % addresses}", step_s=0.005, patience_s=0.2)
        node.connect(client)
        node.run(0.001)
    node.run(10)
    assert node.handshake_s.total() < 1.5


@pytest.mark.parametrize("other_work_s", [0, 0.05])
def test_member_overtakes_a_storm_from_its_own_address(node: Node, other_work_s: float) -> None:
    node.other_work_s = other_work_s
    node.flood(3 * WAITING_CAPACITY, round_trip_s=2)
    node.run(1)
    assert node.serve([node.connect(Client(ATTACKER), node.members)], 0.3)


# The processor


@pytest.mark.parametrize("other_work_s", [0.0005, 0.005, 0.05])
def test_busy_node_gives_a_flood_a_fixed_share(node: Node, other_work_s: float) -> None:
    node.other_work_s = other_work_s
    for number in range(CAPACITY):
        node.flood(1, f"10.0.0.{number}")
    node.run(3)
    assert node.handshake_s.total() / node.cpu_s == pytest.approx(BUSY_SHARE, rel=0.1)


def test_turn_is_short_after_a_long_time_without_handshakes(node: Node) -> None:
    assert node.serve([node.connect(Client(OTHER))], 1)
    node.compute(3600)
    node.flood(WAITING_CAPACITY)
    before_s = node.cpu_s
    node.reactor.runUntilCurrent()
    assert node.cpu_s - before_s <= SLICE_S + 2 * STEP_S


def test_flood_at_an_idle_node_neither_precedes_later_work_nor_delays_later_clients(node: Node) -> None:
    node.flood(10)
    node.run(2)
    node.other_work_s = STEP_S
    before_s = node.handshake_s.total()
    node.reactor.runUntilCurrent()
    assert node.handshake_s.total() == before_s
    assert node.serve([node.connect(Client(OTHER))], 0.3)


def test_failing_step_does_not_stop_the_others(node: Node) -> None:
    node.scheduler.run_later(Handshake(ATTACKER, node.members, lambda: None), lambda: 1 / 0 > 0)
    client = node.connect(Client(OTHER))
    with capturedLogs() as events:
        assert node.serve([client], 1)
    assert [event["log_failure"].type for event in events] == [ZeroDivisionError]


# Floods


@pytest.mark.parametrize("round_trip_s", [0, 2, 3600], ids=["expensive", "slow", "silent"])
def test_flood_does_not_delay_another_address(node: Node, round_trip_s: float) -> None:
    node.flood(3 * WAITING_CAPACITY, round_trip_s=round_trip_s)
    node.run(0.1)
    assert node.serve([node.connect(Client(OTHER, retries=False))], 0.1)


def test_new_connection_overtakes_expensive_ones_from_its_address(node: Node) -> None:
    node.flood(CAPACITY // 2)
    node.run(1)
    assert node.serve([node.connect(Client(ATTACKER))], 0.05)


def test_expensive_connection_whose_input_arrives_later_does_not_count_as_newer(node: Node) -> None:
    def parse_endless_input() -> bool:
        node.compute(STEP_S)
        return True

    expensive = Handshake(ATTACKER, node.port, lambda: None, used_s=1.0, started_at=0.0)
    client = node.connect(Client(ATTACKER))
    node.scheduler.run_later(expensive, parse_endless_input)
    assert node.serve([client], 0.05)


@pytest.mark.parametrize(
    ("round_trip_s", "stalled_after_s"), [(3600, REPLY_TIMEOUT_S), (2, HANDSHAKE_DURATION_S)], ids=["silent", "slow"]
)
def test_stalled_handshake_is_evicted_when_its_place_is_needed(
    node: Node, round_trip_s: float, stalled_after_s: float
) -> None:
    for number in range(CAPACITY):
        node.flood(1, f"10.0.0.{number}", round_trip_s=round_trip_s, retries=False)
    node.run(0.1)
    client = node.connect(Client(OTHER))
    assert not node.serve([client], stalled_after_s - 0.2)
    assert not node.evictions
    assert node.serve([client], 0.3)
    assert node.evictions == {"started": 1}


def test_unanswered_connections_never_keep_a_place(node: Node) -> None:
    for number in range(CAPACITY):
        handshake = Handshake(f"10.0.0.{number}", node.port, lambda: None)
        node.scheduler.run_later(handshake, lambda: None)
    node.run(0.01)
    assert node.serve([node.connect(Client(OTHER))], 0.05)
    assert len(node.port.active) + len(node.port.stalled) < CAPACITY


def test_largest_address_loses_its_oldest_waiting_connection(node: Node) -> None:
    handshakes = [
        Handshake(address, node.port, lambda: None) for address in [OTHER, *[ATTACKER] * (WAITING_CAPACITY + 1)]
    ]
    for handshake in handshakes:
        node.scheduler.admit(handshake)
    assert [handshake for handshake in handshakes if handshake.has_ended] == handshakes[1:3]


def test_client_on_a_members_host_does_not_evict_that_member(node: Node) -> None:
    for number in range(WAITING_CAPACITY):
        node.scheduler.admit(Handshake(f"10.0.0.{number}", node.port, lambda: None))
    member = Handshake(OTHER, node.port, lambda: None)
    node.scheduler.admit(member)
    node.scheduler.change_lane(member, node.members)
    node.scheduler.admit(Handshake(OTHER, node.port, lambda: None))
    assert not member.has_ended


def test_a_few_addresses_cannot_fill_a_lane_one_after_another(node: Node) -> None:
    for number in range(CAPACITY // 4 - 1):
        node.flood(CAPACITY, f"10.0.0.{number}", round_trip_s=3600, retries=False)
        node.run(0.1)
    assert node.serve([node.connect(Client(OTHER, retries=False))], 0.1)


def test_many_waiting_connections_are_logged_once(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.transport.handshake_scheduler.WAITING_WARNING_COUNT", 10)
    with capturedLogs() as events:
        node.connect(Client(OTHER))
        node.flood(WAITING_CAPACITY)
    assert [(event["count"], event["address"]) for event in events] == [(10, ATTACKER)]
