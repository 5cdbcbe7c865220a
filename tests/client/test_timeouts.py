"""Tests of adaptive timeouts, deadlines and cancellation, in virtual time."""

import pytest
from twisted.internet.defer import CancelledError

from paxos_twisted.protocol.client import NoLeader, ProtocolError, RequestRejected, format_subscription_denial
from paxos_twisted_client import UnavailableError
from paxos_twisted_client.core.executor import CONCURRENCY_MAX
from paxos_twisted_client.core.session import OK
from tests.client.harness import OP, ClientHarness, count_reconnects
from tests.client.test_client import capture_outcome, make_bank


def get_waits(harness: ClientHarness) -> list[float]:
    return [round(event.waited_s, 1) for event in harness.pool.log.reconnect_events]


def test_one_dead_node_behind_a_load_balancer_does_not_raise_the_dial_timeout() -> None:
    harness = ClientHarness(1)
    harness.submit(harness.pool.open_session(), OP)
    harness.advance(9, step=0.005)
    assert get_waits(harness) == [0.5, 0.5, 1, 2, 4]


def test_dial_timeout_doubles_after_each_silent_round() -> None:
    harness = ClientHarness(2)
    harness.submit(harness.pool.open_session(), OP)
    harness.advance(8, step=0.005)
    assert get_waits(harness) == [0.5, 0.5, 1, 1, 2, 2]


def test_quick_redirect_from_a_load_balancer_lowers_the_dial_timeout() -> None:
    harness = ClientHarness(2, configured=1)
    balancer, unreachable_leader = harness.nodes
    harness.submit(harness.pool.open_session(), OP)
    harness.advance(2.2, step=0.005)
    balancer.welcome(balancer.make_redirect(unreachable_leader))
    harness.advance(0.6, step=0.005)
    assert get_waits(harness) == [0.5, 0.5, 1, 0, 0.5]


def test_quick_redirect_lowers_the_dial_timeout_after_another_address_timed_out() -> None:
    harness = ClientHarness(3, configured=2)
    harness.submit(harness.pool.open_session(), OP)
    harness.advance(1.2, step=0.005)
    (balancer,) = harness.dialed_nodes
    balancer.welcome(balancer.make_redirect(harness.nodes[2]))
    harness.advance(0.6, step=0.005)
    assert get_waits(harness) == [0.5, 0.5, 0, 0.5]


def test_quick_redirect_lowers_the_dial_timeout_after_a_refused_connection() -> None:
    harness = ClientHarness(2, configured=1)
    balancer, unreachable_leader = harness.nodes
    harness.submit(harness.pool.open_session(), OP)
    harness.advance(1.2, step=0.005)
    balancer.refuse()
    harness.advance(0.1)
    balancer.welcome(balancer.make_redirect(unreachable_leader))
    harness.advance(0.6, step=0.005)
    assert get_waits(harness) == [0.5, 0.5, 0, 0, 0.5]


def test_nearby_node_without_a_leader_does_not_lower_the_dial_timeout() -> None:
    harness = ClientHarness(1)
    balancer, request = harness.nodes[0], harness.submit(session := harness.pool.open_session(), OP)
    harness.advance(1.2, step=0.005)
    balancer.welcome(NoLeader(session.client, 0, retry_after_ms=0, text="partitioned")).close()
    harness.advance(0.8, step=0.005)
    assert get_waits(harness) == [0.5, 0.5, 0]
    balancer.welcome().send_result(*balancer.read_commands())
    assert request.outcome == OK


def test_slow_tcp_connect_extends_the_timeouts(harness: ClientHarness) -> None:
    node, request = harness.nodes[0], harness.submit(harness.pool.open_session(), OP)
    harness.advance(0.45)
    node.accept()
    harness.advance(0.9)
    node.welcome()
    harness.advance(1.2)
    node.send_result(*node.read_commands())
    assert (request.outcome, count_reconnects(harness)) == (OK, {})


@pytest.mark.parametrize(("latency_s", "next_timeout_s"), [(1.5, 2), (0, 1)])
def test_read_timeout_grows_and_stays_only_if_needed(latency_s: float, next_timeout_s: float) -> None:
    harness = ClientHarness(1)
    node, session = harness.nodes[0], harness.pool.open_session()
    request = harness.submit(session, OP)
    for wait_s in 1.1, 1.1, latency_s:
        node.welcome()
        harness.advance(wait_s)
    node.send_result(*node.read_commands())
    assert request.outcome == OK
    harness.submit(session, OP)
    harness.advance(next_timeout_s + 0.1)
    assert get_waits(harness) == [1, 1, next_timeout_s]


def test_only_new_connections_raise_the_read_timeout_more_than_once() -> None:
    harness = ClientHarness(4, request_s=20)
    harness.submit(harness.pool.open_session(), OP)
    for node in harness.nodes:
        (command,) = node.welcome().read_commands()
        node.send(NoLeader(command.client, command.seq, retry_after_ms=0, text="electing"))
    harness.advance(6.2, step=0.005)
    assert get_waits(harness) == [0, 0, 0, 0, 1, 1, 2, 2]
    for wait_s in 2, 4:
        harness.dialed_nodes[0].welcome()
        harness.advance(wait_s + 0.1, step=0.005)
        assert get_waits(harness)[-1] == wait_s


def test_deadline_includes_waiting_for_other_calls() -> None:
    harness = ClientHarness(request_s=2)
    bank = make_bank(harness)
    outcomes = [capture_outcome(bank.deposit(1, 1)) for _ in range(3 * CONCURRENCY_MAX)]
    harness.advance(0.3)
    last = capture_outcome(bank.deposit(1, 1))
    harness.advance(1.71)
    assert {type(error) for (error,) in outcomes} == {UnavailableError}
    assert not last
    harness.advance(0.3)
    assert isinstance(last[0], UnavailableError)


def test_deadline_includes_session_renewal() -> None:
    harness = ClientHarness(request_s=1)
    outcome = capture_outcome(make_bank(harness).deposit(1, 1))
    (command,) = harness.nodes[0].welcome().read_commands()
    harness.advance(0.8)
    harness.nodes[0].send(RequestRejected(command.client, command.seq, "expired", ""))
    assert not outcome
    harness.advance(0.21)
    assert isinstance(outcome[0], UnavailableError)


def test_canceled_calls_are_not_sent(harness: ClientHarness) -> None:
    bank = make_bank(harness)
    for call in reversed([bank.deposit(1, 1) for _ in range(CONCURRENCY_MAX + 2)]):
        call.cancel()
        assert isinstance(capture_outcome(call)[0], CancelledError)
    capture_outcome(bank.deposit(1, 7))
    assert [command.op.amount for command in harness.nodes[0].welcome().read_commands()] == [7]


def test_forbidden_subscription_fails_immediately(harness: ClientHarness) -> None:
    reasons: list[str] = []
    for topic in "private", "public":
        harness.pool.subscribe(topic, 0, print, on_error=lambda reason, text: reasons.append(reason))
    harness.nodes[0].welcome().send(ProtocolError(format_subscription_denial("private")))
    topics = [subscription.topic for subscription in harness.pool.subscriptions.values()]
    assert (reasons, topics) == (["forbidden"], ["public"])


def test_probes_do_not_postpone_the_read_timeout() -> None:
    harness = ClientHarness(read_s=5)
    harness.pool.subscribe("hall", 0, print)
    harness.nodes[0].welcome()
    harness.advance(5.1, step=0.01)
    assert get_waits(harness) == [5]
