"""Tests of when a client leaves a node that keeps rejecting its requests, and when it stays."""

from typing import Any

import pytest

from paxos_twisted.protocol.client import ANY_STALENESS
from tests.client.harness import FakeNode, count_reconnects
from tests.client.scripted_cluster import (
    READ,
    Behavior,
    Call,
    MakeCluster,
    redirect_to_first,
    reject,
    serve,
    serve_only_reads,
)

# Local conditions


@pytest.mark.parametrize("forward", [False, True], ids=["direct", "forwarding"])
@pytest.mark.parametrize("reason", ["disk-full", "overloaded"])
def test_rejected_commands_move_unchanged_and_in_order(make_cluster: MakeCluster, reason: str, forward: bool) -> None:
    cluster = make_cluster(reject(reason), serve, serve, forward=forward)
    requests = [cluster.submit() for _ in range(5)]
    cluster.run(2.5)
    assert [request.outcome for request in requests] == ["ok"] * 5
    assert cluster.received[1] == cluster.received[0][:5]


def test_stale_redirect_does_not_lead_back_to_the_rejecting_node(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(reject("disk-full"), redirect_to_first, serve)
    request = cluster.submit()
    cluster.run(2.5)
    assert request.outcome == "ok"


def test_rejections_add_up_across_requests_with_short_timeouts(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(reject("disk-full"), serve, serve)
    for _ in range(10):
        request = cluster.submit(timeout_s=0.2)
        cluster.run(0.3)
    assert request.outcome == "ok"


@pytest.mark.parametrize("max_staleness_ms", [None, ANY_STALENESS])
@pytest.mark.parametrize("supports_read_index", [True, False])
def test_reads_do_not_keep_a_writer_at_nodes_that_reject_its_writes(
    make_cluster: MakeCluster, max_staleness_ms: int | None, supports_read_index: bool
) -> None:
    cluster = make_cluster(serve_only_reads, serve_only_reads, serve, max_staleness_ms=max_staleness_ms)
    for node in cluster.nodes:
        node.supports_read_index = supports_read_index
    write = cluster.submit()
    for _ in range(70):
        cluster.submit(READ)
        cluster.run(0.1)
    assert write.outcome == "ok"


@pytest.mark.parametrize("forward", [False, True], ids=["direct", "forwarding"])
def test_load_balancer_gets_a_chance_to_pick_another_node(make_cluster: MakeCluster, forward: bool) -> None:
    def serve_after_redial(node: FakeNode, call: Call) -> Any:
        return serve(node, call) if node.dial_count > 1 else reject("disk-full")(node, call)

    cluster = make_cluster(serve_after_redial, is_advertised=False, forward=forward)
    request = cluster.submit()
    cluster.run(2.5)
    assert request.outcome == "ok"


# Conditions of the whole cluster


@pytest.mark.parametrize(
    ("others", "is_advertised"),
    [
        pytest.param([redirect_to_first] * 2, True, id="the others redirect"),
        pytest.param([reject("disk-full")] * 2, True, id="the others reject"),
        pytest.param([], True, id="single node"),
        pytest.param([], False, id="load balancer"),
    ],
)
def test_full_cluster_is_reported_as_a_definite_failure_in_time(
    make_cluster: MakeCluster, others: list[Behavior], is_advertised: bool
) -> None:
    cluster = make_cluster(reject("disk-full"), *others, is_advertised=is_advertised)
    requests = [cluster.submit(timeout_s=3) for _ in range(5)]
    cluster.run(3.02)
    assert count_reconnects(cluster.harness)
    assert {(request.outcome, request.reason) for request in requests} == {("failed", "disk-full")}


def test_reads_continue_while_the_client_looks_beyond_a_full_leader(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(serve_only_reads, redirect_to_first, redirect_to_first)
    write = cluster.submit(timeout_s=4)
    for _ in range(9):
        read = cluster.submit(READ)
        cluster.run(0.5)
        assert read.outcome == "ok"
    assert (write.outcome, write.reason) == ("failed", "disk-full")
    assert [node.dial_count for node in cluster.nodes] == [1, 1, 1]  # Returning costs no handshake.


@pytest.mark.parametrize("max_staleness_ms", [None, ANY_STALENESS])
def test_client_stays_with_an_overloaded_leader_that_serves_some_writes(
    make_cluster: MakeCluster, max_staleness_ms: int | None
) -> None:
    def starve_first_request(node: FakeNode, call: Call) -> Any:
        return reject("overloaded")(node, call) if call.seq == 1 else serve(node, call)

    cluster = make_cluster(starve_first_request, serve, serve, max_staleness_ms=max_staleness_ms)
    for _ in range(8):
        cluster.submit()
        cluster.run(0.5)
    assert count_reconnects(cluster.harness) == {}


def test_stale_reader_stays_with_a_node_that_serves_its_retries(make_cluster: MakeCluster) -> None:
    def reject_first_attempt(node: FakeNode, call: Call) -> Any:
        is_retry = cluster.received[0].count(call) > 1
        return serve(node, call) if is_retry else reject("overloaded")(node, call)

    cluster = make_cluster(reject_first_attempt, serve, serve, max_staleness_ms=ANY_STALENESS)
    for _ in range(8):
        cluster.submit(READ)
        cluster.run(0.5)
    assert count_reconnects(cluster.harness) == {}


def test_starved_client_looks_elsewhere_rarely_and_keeps_its_connections(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(reject("overloaded"), redirect_to_first, redirect_to_first)
    request = cluster.submit(timeout_s=60)
    cluster.run(20)
    assert [node.dial_count for node in cluster.nodes] == [1, 1, 1]
    assert 3 <= len(cluster.received[1]) <= 6  # The pauses are at least 1, 2, 4, 4, 4 and 4 seconds.
    assert len(cluster.received[0]) < 20 / 0.1  # The session's backoff is 0.1 to 0.2 seconds.
    cluster.behaviors[0] = serve
    cluster.run(0.5)
    assert request.outcome == "ok"


def test_rejections_by_a_failed_leader_do_not_count_against_its_successor(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(reject("overloaded"), reject("overloaded"), serve)
    cluster.submit(timeout_s=0.1)
    cluster.run(3)
    cluster.submit()
    cluster.nodes[0].reset()
    cluster.run(0.9)
    assert cluster.received[1]
    assert count_reconnects(cluster.harness) == {"error": 1}


def test_patience_returns_to_normal_after_a_quiet_period(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(reject("overloaded"), redirect_to_first, redirect_to_first)
    cluster.submit()
    cluster.run(7)
    cluster.behaviors[0] = serve
    cluster.run(1)
    cluster.harness.clock.advance(60)
    cluster.behaviors[:2] = reject("disk-full"), serve
    request = cluster.submit()
    cluster.run(2.5)
    assert request.outcome == "ok"
