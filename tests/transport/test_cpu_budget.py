"""Tests for the budget of unauthenticated connections, in virtual time."""

from collections import Counter

import pytest
from twisted.internet.task import Clock

from paxos_twisted.transport.cpu_budget import BURST_S, SLICE_S, TIME_SHARE, WAITING_STEPS_MAX, Account, CpuBudget

ATTACKER, OTHER = "192.0.2.1", "192.0.2.2"


class Port:
    """A budget whose steps take a chosen CPU time."""

    def __init__(self) -> None:
        self.clock, self.used_ms = Clock(), Counter[str]()
        self.budget = CpuBudget(self.clock, lambda: self.used_ms.total() / 1000)

    def connect(self, host: str, steps: int, step_ms: int = 1, *, authenticates: bool = True) -> Account:
        account = self.budget.open_account(host)
        assert account is not None

        def step() -> bool:
            nonlocal steps
            steps -= 1
            self.used_ms[host] += step_ms
            if not steps and authenticates:
                self.budget.refund(account)
            return steps > 0

        self.budget.run_soon(account, step)
        return account

    def flood(self) -> None:
        for _ in range(150):
            self.connect(ATTACKER, 10**6, step_ms=10)
        self.run(20)
        self.used_ms.clear()

    def run(self, seconds: float) -> None:
        self.clock.pump([0.01] * round(seconds * 100))


@pytest.fixture
def port() -> Port:
    return Port()


def test_time_is_bounded_per_turn_and_per_second_for_any_number_of_addresses(port: Port) -> None:
    port.clock.advance(3600)
    for number in range(200):
        port.connect(f"10.0.0.{number}", 10**6)
    assert port.used_ms.total() <= 1000 * SLICE_S + 1
    port.run(10)
    assert 0.8 < port.used_ms.total() / 1000 / (BURST_S + 10 * TIME_SHARE) <= 1


def test_addresses_get_equal_time_regardless_of_connections_and_step_size(port: Port) -> None:
    port.flood()
    port.connect(OTHER, 10**6, step_ms=3)
    port.run(10)
    assert port.used_ms[OTHER] == pytest.approx(port.used_ms[ATTACKER], rel=0.1)


@pytest.mark.parametrize("host", [OTHER, ATTACKER])
def test_new_connection_overtakes_a_flood(port: Port, host: str) -> None:
    for _ in range(150):
        port.connect(ATTACKER, 10**6, step_ms=2)
    port.run(20)
    account = port.connect(host, 3)
    port.run(0.2)
    assert account.is_refunded


def test_stream_of_new_connections_does_not_starve_a_handshake(port: Port) -> None:
    port.connect(ATTACKER, 1000, authenticates=False)
    port.run(1)
    account = port.connect(ATTACKER, 2, step_ms=2)
    for _ in range(300):
        port.connect(ATTACKER, 1, step_ms=2, authenticates=False)
        port.run(0.01)
    assert account.is_refunded


def test_clients_that_authenticate_are_not_delayed(port: Port) -> None:
    for _ in range(10):
        accounts = [port.connect(OTHER, 2) for _ in range(300)]
        port.clock.advance(0)
        assert all(account.is_refunded for account in accounts)


@pytest.mark.parametrize("addresses", [1, 500])
def test_started_handshakes_finish_before_others_start(port: Port, addresses: int) -> None:
    """Otherwise, all clients of a mass reconnection time out before the first refund, and then try again."""
    port.connect(ATTACKER, round(1000 * BURST_S), authenticates=False)
    port.run(1)

    def receive_flight(account: Account, flights_left: int) -> None:
        def step() -> None:
            port.used_ms[account.host] += 1
            if flights_left:
                port.clock.callLater(0, receive_flight, account, flights_left - 1)
            else:
                port.budget.refund(account)

        port.budget.run_soon(account, step)

    accounts = []
    for number in range(500):
        port.clock.advance(1e-6)
        account = port.budget.open_account(f"2001:db8::{number % addresses}")
        assert account is not None
        receive_flight(account, 3)
        accounts.append(account)
    port.run(2)
    assert all(account.is_refunded for account in accounts)


def test_local_user_gains_nothing_from_many_loopback_addresses(port: Port) -> None:
    port.flood()
    for number in range(2 * WAITING_STEPS_MAX):
        port.budget.open_account(f"127.1.{number // 256}.{number % 256}")
    assert port.budget.open_account(OTHER) is not None


def test_only_an_address_with_a_full_queue_is_refused(port: Port) -> None:
    port.flood()
    assert sum(port.budget.open_account(ATTACKER) is not None for _ in range(5000)) <= WAITING_STEPS_MAX
    assert port.budget.open_account(OTHER) is not None
    port.run(20)
    assert port.budget.open_account(ATTACKER) is not None


def test_failing_step_does_not_stop_the_others(port: Port) -> None:
    port.budget.run_later(Account(ATTACKER), lambda: 1 / 0 > 0)
    account = port.connect(OTHER, 2)
    with pytest.raises(ZeroDivisionError):
        port.clock.advance(0)
    port.clock.advance(0)
    assert account.is_refunded
