"""Tests that count the requests that a client sends while nodes turn them away, in virtual time."""

from collections.abc import Callable
from typing import Any
from unittest.mock import Mock

import pytest

from paxos_twisted.apps.bank.state_machine import WITHDRAW, BankOp
from paxos_twisted.common.types import ClientId
from paxos_twisted.protocol.client import Changes, NoLeader, OutcomeUnknown, Redirect, Watch
from paxos_twisted_client.core.retry_gate import GRACE_PERIOD_NS, GRACE_RETRIES_MAX, RetryGate
from paxos_twisted_client.core.session import Request
from paxos_twisted_client.core.subscription import Subscriber
from tests.client.harness import OP, ClientHarness, FakeNode
from tests.client.scripted_cluster import (
    READ,
    Behavior,
    Call,
    MakeCluster,
    ScriptedCluster,
    reject,
    serve,
    serve_only_reads,
)

WITHDRAWAL = BankOp(WITHDRAW, 17, 1)


def report_no_leader(node: FakeNode, call: Call) -> NoLeader:
    return NoLeader(call.client, call.seq, 10, "no leader")


def abandon(node: FakeNode, call: Call) -> OutcomeUnknown:
    return OutcomeUnknown(call.client, call.seq, "no longer leads")


def redirect_to_previous(node: FakeNode, call: Call) -> Any:
    return node.make_redirect(node.harness.nodes[node.node - 2], call.client, call.seq)


def redirect_to_last(node: FakeNode, call: Call) -> Any:
    return node.make_redirect(node.harness.nodes[-1], call.client, call.seq)


def hang_up(node: FakeNode, call: Call) -> None:
    if node.is_connected:
        node.close()


def ignore(node: FakeNode, call: Call) -> None:
    pass


OUTAGES = {
    "no leader": [report_no_leader] * 2,
    "unknown outcome": [abandon] * 2,
    "redirect loop": [redirect_to_previous] * 2,
    "disk full": [reject("disk-full")] * 2,
    "overloaded": [reject("overloaded")] * 2,
    "lost connections": [hang_up] * 2,
    "different answers": [reject("disk-full"), report_no_leader],
}


OUTAGE_BEHAVIORS: dict[str, Behavior] = {
    "no leader": report_no_leader,
    "unknown outcome": abandon,
    "redirect": redirect_to_last,
}


def count_attempts(cluster: ScriptedCluster) -> int:
    return sum(map(len, cluster.received))


def hold(cluster: ScriptedCluster, *ops: BankOp) -> list[Request]:
    """Submit requests to a failing cluster, and run until all but the first are held."""
    requests = [cluster.submit(op) for op in ops]
    cluster.run(0.9)
    return requests


def list_outcomes(requests: list[Request]) -> list[str | None]:
    return [request.outcome for request in requests]


# Load


@pytest.mark.parametrize("outage", OUTAGES)
def test_outage_does_not_multiply_a_steady_load(make_cluster: MakeCluster, outage: str) -> None:
    cluster = make_cluster(*OUTAGES[outage])
    requests = []
    for _ in range(40):
        requests += [cluster.submit() for _ in range(3)]
        cluster.run(0.1)
    assert count_attempts(cluster) < 7 * len(requests)
    cluster.behaviors[:] = serve, serve
    cluster.run(0.3)
    assert set(list_outcomes(requests)) == {"ok"}


@pytest.mark.parametrize("second", OUTAGE_BEHAVIORS)
@pytest.mark.parametrize("first", OUTAGE_BEHAVIORS)
def test_nodes_that_disagree_do_not_multiply_a_backlog(make_cluster: MakeCluster, first: str, second: str) -> None:
    """For example, followers behind a slow link keep redirecting to a leader that has stepped down."""
    cluster = make_cluster(*[OUTAGE_BEHAVIORS[first]] * 3)
    requests = hold(cluster, *[OP] * 100)
    cluster.behaviors[2] = OUTAGE_BEHAVIORS[second]
    cluster.run(2)
    attempts = count_attempts(cluster)
    cluster.run(3)
    assert count_attempts(cluster) - attempts < len(requests)
    cluster.behaviors[:] = serve, serve, serve
    cluster.run(1)
    assert set(list_outcomes(requests)) == {"ok"}


def test_earlier_rejection_of_the_pilot_does_not_multiply_a_backlog(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(reject("overloaded"))
    hold(cluster, OP)
    cluster.behaviors[0] = report_no_leader
    requests = hold(cluster, *[OP] * 100)
    attempts = count_attempts(cluster)
    cluster.run(4)
    assert count_attempts(cluster) - attempts < len(requests)


def test_sessions_of_one_pool_share_a_pilot(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(report_no_leader)
    requests = [cluster.harness.pool.open_session().submit(OP, lambda request: None) for _ in range(50)]
    cluster.run(1)
    cluster.received[0].clear()
    cluster.run(2)
    assert {call.client for call in cluster.received[0]} == {requests[0].client}
    cluster.behaviors[0] = serve
    cluster.run(0.3)
    assert set(list_outcomes(requests)) == {"ok"}


def test_large_backlog_ends_the_grace_period_early(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(report_no_leader)
    hold(cluster, *[OP] * 500)
    assert count_attempts(cluster) < 2 * 500 + GRACE_RETRIES_MAX + 20


def test_served_reads_do_not_release_rejected_writes(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(serve_only_reads)
    writes = hold(cluster, *[OP] * 10)
    attempts = writes[-1].attempts
    for _ in range(20):
        read = cluster.submit(READ)
        cluster.run(0.05)
        assert read.outcome == "ok"
    assert writes[-1].attempts <= attempts + 1


# Failover


def test_short_election_holds_no_request(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(report_no_leader, report_no_leader)
    for _ in range(2):  # Each outage has its own grace period.
        cluster.behaviors[:] = report_no_leader, report_no_leader
        requests = [cluster.submit() for _ in range(20)]
        cluster.run(0.25)
        cluster.behaviors[:] = ignore, ignore
        cluster.run(0.25)
        assert all(request.connection for request in requests)
        for request in requests:
            cluster.session.cancel(request)
        cluster.run(3)


@pytest.mark.parametrize("is_announced", [False, True], ids=["redirect", "announcement"])
def test_news_of_a_leader_releases_requests_before_the_pilot_commits(
    make_cluster: MakeCluster, is_announced: bool
) -> None:
    cluster = make_cluster(report_no_leader, report_no_leader)
    requests = hold(cluster, *[OP] * 5)
    leader, follower = cluster.nodes

    def elect_and_redirect(node: FakeNode, call: Call) -> Any:
        cluster.behaviors[0] = ignore
        return redirect_to_previous(node, call)

    cluster.behaviors[1] = elect_and_redirect
    if is_announced:
        cluster.behaviors[0] = ignore
        follower.send(follower.make_redirect(leader))
    cluster.run(0.25)
    assert {request.connection and request.connection.address for request in requests} == {leader.address}


def test_held_commands_are_resent_unchanged_and_in_order(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(report_no_leader)
    hold(cluster, *[OP] * 5)
    cluster.run(3)
    cluster.behaviors[0] = serve
    cluster.run(0.3)
    assert cluster.received[0][-5:] == cluster.received[0][:5]


# Pilots that do not succeed


def test_read_that_was_held_without_a_leader_passes_a_rejected_write(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(report_no_leader)
    requests = hold(cluster, OP, OP, READ)
    cluster.behaviors[0] = serve_only_reads
    cluster.run(0.3)
    assert list_outcomes(requests) == [None, None, "ok"]


def test_read_passes_a_rejected_write_after_each_loss_of_the_leader(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(report_no_leader)
    write, read = hold(cluster, OP, READ)
    cluster.behaviors[0] = lambda node, call: (report_no_leader if call.op == READ else reject("disk-full"))(node, call)
    cluster.run(0.5)
    cluster.behaviors[0] = serve_only_reads
    cluster.run(2.1)
    assert list_outcomes([write, read]) == [None, "ok"]


@pytest.mark.parametrize("treat_pilot", [reject("disk-full"), ignore], ids=["rejected", "unanswered"])
def test_stuck_pilot_does_not_block_other_requests(make_cluster: MakeCluster, treat_pilot: Behavior) -> None:
    cluster = make_cluster(reject("disk-full") if treat_pilot is not ignore else report_no_leader)
    requests = hold(cluster, OP, WITHDRAWAL)
    cluster.behaviors[0] = lambda node, call: treat_pilot(node, call) if call.op == OP else serve(node, call)
    for _ in range(6):
        cluster.submit(READ)  # The connection never falls silent.
        cluster.run(0.4)
    assert list_outcomes(requests) == [None, "ok"]


@pytest.mark.parametrize(("rejected_s", "timeout_s"), [(4.5, 60), (12, 60), (6.5, 10), (9.5, 10), (0.3, 0.8)])
def test_rejected_request_is_resent_soon_and_before_its_deadline(
    make_cluster: MakeCluster, rejected_s: float, timeout_s: float
) -> None:
    cluster = make_cluster(reject("disk-full"))
    cluster.submit(timeout_s=60)
    cluster.run(1)
    request = cluster.submit(WITHDRAWAL, timeout_s)
    cluster.run(rejected_s)
    cluster.behaviors[0] = lambda node, call: reject("disk-full")(node, call) if call.op == OP else serve(node, call)
    cluster.run(2.1)
    assert request.outcome == "ok"


@pytest.mark.parametrize(
    "end_pilot",
    [
        pytest.param(lambda cluster, pilot: cluster.session.cancel(pilot), id="canceled"),
        pytest.param(lambda cluster, pilot: cluster.session.close(), id="session closed"),
        pytest.param(lambda cluster, pilot: cluster.run(1), id="timed out"),
    ],
)
def test_another_request_takes_over_as_the_pilot(
    make_cluster: MakeCluster, end_pilot: Callable[[ScriptedCluster, Request], None]
) -> None:
    cluster = make_cluster(report_no_leader)
    pilot = cluster.submit(timeout_s=1.5)
    session = cluster.harness.pool.open_session()
    requests = [session.submit(OP, lambda request: None) for _ in range(3)]
    cluster.run(0.9)
    attempts = requests[-1].attempts
    end_pilot(cluster, pilot)
    cluster.run(0.5)
    assert pilot.outcome is not None
    assert requests[-1].attempts == attempts
    cluster.behaviors[0] = serve
    cluster.run(0.3)
    assert list_outcomes(requests) == ["ok"] * 3


def test_new_pilot_is_not_released_while_it_retries_by_itself() -> None:
    """Its session would otherwise queue it for sending while it is in flight or waiting for its backoff."""
    now_ns = 0
    gate = RetryGate(lambda: now_ns, pilot_lifetime_min_ns=0)
    sender = Mock()
    first, second, third = requests = [Mock(answers=frozenset({"no leader"}), deadline_ns=10**12) for _ in range(3)]
    assert gate.admit_retry(first, sender, "no leader")
    now_ns = GRACE_PERIOD_NS
    assert [gate.admit_retry(request, sender, "no leader") for request in requests] == [True, False, False]
    gate.on_completed(first, has_result=False)
    sender.retry_later.assert_called_once_with(second)
    gate.on_announcement(Redirect(ClientId(1), 0, 2, "127.0.0.1:7102"))
    sender.requeue.assert_called_once_with(third)


def test_pilot_is_sent_although_the_oldest_requests_keep_timing_out(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(reject("overloaded"), read_s=5)
    requests = [cluster.submit(timeout_s=1 + index / 50) for index in range(100)]
    cluster.run(1.5)
    cluster.behaviors[0] = serve
    cluster.run(0.25)
    assert requests[-1].outcome == "ok"


def test_held_requests_fail_definitely_when_they_are_canceled_in_turn(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(reject("disk-full"))
    requests = hold(cluster, *[OP] * 5)
    for request in requests:
        cluster.session.cancel(request)
    assert list_outcomes(requests[1:]) == ["failed"] * 4


def test_held_requests_continue_in_a_restored_cluster(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(reject("disk-full"))
    (node,) = cluster.nodes
    node.incarnation = "1"
    requests = hold(cluster, *[OP] * 5)
    node.incarnation = "2"
    node.close()
    cluster.behaviors[0] = serve
    cluster.received[0].clear()
    cluster.run(0.3)
    assert list_outcomes(requests) == ["ok"] * 5
    assert [call.seq for call in cluster.received[0]] == [1, 2, 3, 4, 5]


# Watches


def test_only_one_watch_follows_the_search_for_a_leader() -> None:
    harness = ClientHarness(2, application="etcd")
    leaderless = set(harness.nodes)
    received: list[Watch] = []

    def run(seconds: float) -> None:
        for _ in range(round(seconds / 0.01)):
            harness.clock.advance(0.01)
            for node in harness.dialed_nodes:
                node.welcome()
            for node in [node for node in harness.nodes if node.is_connected]:
                watches = [message for message in node.read_messages() if isinstance(message, Watch)]
                received.extend(watches)
                notices = [NoLeader(ClientId(0), 0, 10, "no leader")] if watches and node in leaderless else []
                node.send(*(Changes(watch.id, watch.cursor) for watch in watches), *notices)

    watches = [harness.pool.watch(b"key", b"", (1, 0), Subscriber(lambda cursor, events: None)) for _ in range(50)]
    run(1.5)
    assert len(received) < 6 * len(watches)
    (recovered,) = (node for node in harness.nodes if node.address != watches[-1].connection.address)
    leaderless.remove(recovered)
    run(0.3)
    assert {watch.connection.address for watch in watches} == {recovered.address}
    harness.end()
