"""Tests that count a client's dials while nodes close or queue its handshakes, in virtual time."""

from collections.abc import Callable
from errno import ECONNRESET
from itertools import pairwise
from typing import Any, cast

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectError
from twisted.python.failure import Failure

from paxos_twisted.common.principal import NODE, Principal
from paxos_twisted.protocol.client import NoLeader
from paxos_twisted.protocol.handshake import HandshakeRejected
from paxos_twisted_client.cli.benchmark.command import BENCH_CONNECT_TIMEOUT_S, BENCH_CONNECTS_MAX, connect_pools
from paxos_twisted_client.core.session import OK
from paxos_twisted_client.limits import HANDSHAKE_WAIT_S
from tests.client.harness import OP, ClientHarness, FakeNode

STEP_S = 0.01

DialPolicy = Callable[[FakeNode], object]
"""A function that handles a node's pending dial."""


def close(node: FakeNode) -> None:
    node.accept().close()


def reset(node: FakeNode) -> None:
    node.accept().reset()


def reset_at_once(node: FakeNode) -> None:
    node.pending_dials.pop(0)[0].errback(Failure(ConnectError(ECONNRESET)))


def reject_as_full(node: FakeNode) -> None:
    node.accept().send(HandshakeRejected("full", "try again"))


def run(harness: ClientHarness, seconds: float, *policies: DialPolicy) -> None:
    for _ in range(round(seconds / STEP_S)):
        harness.clock.advance(STEP_S)
        for node, policy in zip(harness.nodes, policies, strict=True):
            if node.has_pending_dial:
                policy(node)


# Closed handshakes


@pytest.mark.parametrize("shed", [close, reset, reset_at_once, reject_as_full])
def test_only_the_shedding_node_is_dialed_less_often(harness: ClientHarness, shed: DialPolicy) -> None:
    request = harness.pool.open_session().submit(OP, lambda request: None, timeout_s=60)
    run(harness, 20, shed, FakeNode.refuse, FakeNode.refuse)
    shedding, down, _ = harness.nodes
    shedding.dial_count = down.dial_count = 0
    run(harness, 7, shed, FakeNode.refuse, FakeNode.refuse)
    assert shedding.dial_count <= 7
    assert down.dial_count >= 30
    run(harness, 2.8, FakeNode.welcome, FakeNode.refuse, FakeNode.refuse)
    assert request.attempts


def test_delays_are_jittered_and_bounded() -> None:
    harness = ClientHarness(1, request_s=100)
    harness.submit(harness.pool.open_session(), OP)
    run(harness, 90, close)
    delays_s = [(later.time_ns - event.time_ns) / 1e9 for event, later in pairwise(harness.pool.log.reconnect_events)]
    assert all(2.5 <= delay_s <= 5.1 for delay_s in delays_s[-5:])
    assert len({round(delay_s, 1) for delay_s in delays_s[-5:]}) > 2


@pytest.mark.parametrize("outage_s", [1, 2, 3, 4, 5, 8])
def test_backoff_prolongs_the_outage_of_a_proxy_only_slightly(outage_s: int) -> None:
    harness = ClientHarness(1, request_s=60)
    request = harness.submit(harness.pool.open_session(), OP)
    run(harness, outage_s, close)
    run(harness, max(outage_s / 10, 0.2) + 2 * STEP_S, FakeNode.welcome)
    assert request.attempts


def test_earlier_outage_is_forgotten() -> None:
    harness = ClientHarness(1)
    session = harness.pool.open_session()
    harness.submit(session, OP)
    run(harness, 13, close)
    harness.clock.advance(3600)
    request = harness.submit(session, OP)
    run(harness, STEP_S, close)
    run(harness, 0.25, FakeNode.welcome)
    assert request.attempts


def test_redirects_do_not_bypass_the_backoff() -> None:
    harness = ClientHarness(request_s=60)
    leader, follower, _ = harness.nodes
    harness.submit(harness.pool.open_session(), OP)
    run(harness, 20, close, FakeNode.refuse, FakeNode.refuse)
    leader.dial_count = 0
    run(harness, 0.25, close, FakeNode.welcome, FakeNode.refuse)
    for _ in range(100):
        for command in follower.read_commands():
            follower.redirect(command, leader)
        run(harness, 0.05, close, FakeNode.welcome, FakeNode.refuse)
    assert leader.dial_count <= 6


@pytest.mark.parametrize("shed", [close, reset, reset_at_once])
def test_error_names_overload_even_if_the_node_was_not_dialed(harness: ClientHarness, shed: DialPolicy) -> None:
    session = harness.pool.open_session()
    harness.submit(session, OP)
    run(harness, 6, shed, FakeNode.refuse, FakeNode.refuse)
    requests = []
    for _ in range(3):
        requests.append(session.submit(OP, lambda request: None, timeout_s=0.25))
        run(harness, 0.3, shed, FakeNode.refuse, FakeNode.refuse)
    assert all("overloaded" in request.text for request in requests)


def test_completed_handshake_resets_the_backoff() -> None:
    harness = ClientHarness(1, request_s=20)
    (node,) = harness.nodes
    harness.submit(harness.pool.open_session(), OP)
    run(harness, 6, close)
    while not node.has_pending_dial:
        harness.clock.advance(STEP_S)
    node.welcome().close()
    dial_count = node.dial_count
    run(harness, 0.7, close)
    assert node.dial_count >= dial_count + 3


def test_standby_connections_back_off_too() -> None:
    harness = ClientHarness(2, is_encrypted=True)
    leader, follower = harness.nodes
    harness.establish_session(leader)
    run(harness, 20, close, close)
    follower.dial_count = 0
    run(harness, 5, close, close)
    assert follower.dial_count <= 5
    run(harness, 3, close, FakeNode.welcome)
    assert follower.is_connected


# Slow handshakes


def answer(node: FakeNode) -> None:
    """Complete the TLS handshake, but send no welcome yet."""
    cast(Any, node.accept().transport).principal = Principal("demo", NODE, str(node.node), 0)


def test_silent_connections_do_not_block_their_addresses() -> None:
    harness = ClientHarness(request_s=30)
    request = harness.submit(harness.pool.open_session(), OP)
    run(harness, 2, *[FakeNode.accept] * 3)
    run(harness, 1, *[FakeNode.welcome] * 3)
    assert request.attempts


@pytest.mark.parametrize("node_count", [1, 3])
def test_silent_nodes_are_redialed_seconds_apart(node_count: int) -> None:
    harness = ClientHarness(node_count)
    harness.pool.open_session().submit(OP, lambda request: None, timeout_s=60)
    run(harness, 25, *[FakeNode.accept] * node_count)
    harness.nodes[0].dial_count = 0
    run(harness, 20, *[FakeNode.accept] * node_count)
    assert 1 <= harness.nodes[0].dial_count <= 4


@pytest.mark.parametrize("first", range(3))
def test_answered_handshakes_continue_and_the_first_is_used(harness: ClientHarness, first: int) -> None:
    request = harness.submit(harness.pool.open_session(), OP)
    run(harness, 6, *[answer] * 3)
    assert [node.dial_count for node in harness.nodes] == [1, 1, 1]
    node = harness.nodes[first].welcome()
    node.send_result(*node.read_commands())
    assert request.outcome == OK


@pytest.mark.parametrize("round_trip_s", [1.2, 1.8, 2.5])
def test_late_handshake_extends_the_read_timeout(harness: ClientHarness, round_trip_s: float) -> None:
    leader = harness.nodes[0]
    request = harness.submit(harness.pool.open_session(), OP)
    run(harness, 1.5 * round_trip_s, *[answer] * 3)
    commands = leader.welcome().read_commands()
    run(harness, round_trip_s, *[answer] * 3)
    assert leader.is_connected
    leader.send_result(*commands)
    assert (request.outcome, request.attempts) == (OK, 1)


def test_late_follower_does_not_interrupt_the_dial_of_another_node(harness: ClientHarness) -> None:
    follower, leader, _ = harness.nodes
    session = harness.pool.open_session()
    harness.submit(session, OP)
    run(harness, 0.7, *[answer] * 3)
    follower.welcome(NoLeader(session.client, 0, 10, "no leader"))
    assert leader.welcome().read_commands()


def test_handshake_is_abandoned_in_the_end() -> None:
    harness = ClientHarness(request_s=60)
    harness.submit(harness.pool.open_session(), OP)
    run(harness, HANDSHAKE_WAIT_S + 12, *[answer] * 3)
    assert harness.nodes[0].dial_count == 2


@pytest.mark.parametrize(("has_answered", "dial_count"), [(False, 4), (True, 1)])
def test_load_balancer_is_redialed_unless_a_node_has_answered(has_answered: bool, dial_count: int) -> None:
    harness = ClientHarness(1)
    harness.submit(harness.pool.open_session(), OP)
    run(harness, 3, answer if has_answered else FakeNode.accept)
    assert harness.nodes[0].dial_count == dial_count


def test_standby_connections_wait_after_a_slow_handshake() -> None:
    harness = ClientHarness(is_encrypted=True)
    leader = harness.nodes[0]
    harness.submit(harness.pool.open_session(), OP)
    run(harness, 1, answer, FakeNode.refuse, FakeNode.refuse)
    leader.welcome().send_result(*leader.read_commands())
    dial_count = harness.nodes[1].dial_count
    run(harness, 4.9, *[FakeNode.welcome] * 3)
    assert harness.nodes[1].dial_count == dial_count
    assert not harness.nodes[1].is_connected
    run(harness, 6, *[FakeNode.welcome] * 3)
    assert harness.nodes[1].is_connected


# The benchmark


def start_connecting(count: int) -> tuple[ClientHarness, Deferred[None]]:
    harness = ClientHarness(1, dial_s=60)
    pools = [harness.make_pool() for _ in range(count)]
    return harness, Deferred.fromCoroutine(connect_pools(harness.clock, pools, is_interrupted=lambda: False))


def test_benchmark_connects_a_few_clients_at_a_time_for_as_long_as_that_takes() -> None:
    harness, connected = start_connecting(2 * BENCH_CONNECTS_MAX)
    (node,) = harness.nodes
    for _ in range(2 * BENCH_CONNECTS_MAX):
        harness.clock.advance(0.1)
        assert len(node.pending_dials) <= BENCH_CONNECTS_MAX
        assert not connected.called
        node.welcome()
    assert connected.called


def test_benchmark_starts_without_connections_if_the_cluster_is_down() -> None:
    harness, connected = start_connecting(2 * BENCH_CONNECTS_MAX)
    harness.clock.advance(BENCH_CONNECT_TIMEOUT_S)
    assert connected.called
