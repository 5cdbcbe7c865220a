"""Tests for the first, round-robin and nearest node selection strategies."""

from collections import Counter

import pytest
from twisted.internet.defer import Deferred

from paxos_twisted.apps.bank.cli import BANK_CLI
from paxos_twisted.apps.bank.state_machine import BALANCE, BankOp
from paxos_twisted.common.address import Address
from paxos_twisted_client.adapters.twisted import make_reactor_io
from paxos_twisted_client.cli.benchmark.generator import Bench, BenchPlan
from paxos_twisted_client.cli.benchmark.report import build_json_report
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.timeouts import Timeouts
from paxos_twisted_client.latency_probe import PROBE_COUNT, sort_by_latency
from paxos_twisted_client.node_selection import make_address_orders
from tests.client.harness import ClientHarness

A, B, C = (Address("10.0.0.1", 7101 + number) for number in range(3))


@pytest.mark.parametrize(
    ("target", "orders"),
    [
        ("first", [(A, B, C)]),
        ("nearest", [(A, B, C)]),
        ("round-robin", [(A, B, C), (B, C, A), (C, A, B)]),
    ],
)
def test_address_orders(target: str, orders: list[tuple[Address, ...]]) -> None:
    assert make_address_orders(target, (A, B, C)) == orders


class LeaderlessBench:
    """A benchmark against fake nodes that all accept requests."""

    def __init__(self, plan: BenchPlan) -> None:
        self.harness = ClientHarness()
        now_ns = self.harness.pool.now_ns
        pools = [
            Pool(
                order,
                cluster="demo",
                application="bank",
                io=make_reactor_io(self.harness.clock, now_ns=now_ns, endpoint=self.harness._get_endpoint),
            )
            for _ in range(plan.clients)
            for order in make_address_orders(plan.target, [node.address for node in self.harness.nodes])
        ]
        self.bench = Bench(self.harness.clock, pools, plan, app_cli=BANK_CLI)
        self.served: Counter[int] = Counter()
        self.done: list[None] = []
        self.bench.finished.addCallback(self.done.append)


def test_round_robin_uses_one_session_per_node() -> None:
    scenario = LeaderlessBench(BenchPlan(requests=30, target="round-robin", pools_per_client=3))
    harness, bench = scenario.harness, scenario.bench
    bench.start()
    sessions: dict[int, set[int]] = {}
    for _ in range(2000):
        harness.clock.advance(0.001)
        for node in harness.nodes:
            if node.has_pending_dial:
                node.welcome()
            for command in node.read_commands() if node.is_connected else ():
                scenario.served[node.node] += 1
                sessions.setdefault(node.node, set()).add(command.client)
                node.send_result(command)
        if scenario.done:
            break
    assert scenario.served == {1: 10, 2: 10, 3: 10}
    assert [len(clients) for clients in sessions.values()] == [1, 1, 1]
    report = build_json_report(bench)
    assert report["plan"]["target"] == "round-robin"
    assert len(set(report["clients"][0]["sessions"])) == 3
    assert report["totals"]["answered"] == 30


def test_session_fails_over_to_next_node() -> None:
    harness = ClientHarness()
    order = make_address_orders("round-robin", [node.address for node in harness.nodes])[1]
    pool = Pool(
        order,
        cluster="demo",
        application="bank",
        io=make_reactor_io(harness.clock, now_ns=harness.pool.now_ns, endpoint=harness._get_endpoint),
    )
    request = harness.submit(pool.open_session(), BankOp(BALANCE, 1))
    second, third = harness.nodes[1], harness.nodes[2]
    second.refuse()
    third.welcome()
    (command,) = third.read_commands()
    third.send_result(command)
    assert request.outcome == "ok"
    assert not harness.nodes[0].dial_count


def test_nodes_are_sorted_by_handshake_latency() -> None:
    harness = ClientHarness()
    results: list[tuple[Address, ...]] = []
    latencies_s = {1: 0.030, 2: 0.010, 3: 0.020}
    probing = Deferred.fromCoroutine(
        sort_by_latency(
            harness.clock,
            [node.address for node in harness.nodes],
            cluster="demo",
            application="bank",
            timeouts=Timeouts(),
            now_ns=harness.pool.now_ns,
            endpoint=harness._get_endpoint,
        )
    )
    probing.addCallback(results.append)
    dialed_at: dict[int, float] = {}
    for _ in range(300):
        harness.clock.advance(0.001)
        for node in harness.nodes:
            if node.has_pending_dial:
                since = dialed_at.setdefault(node.node, harness.clock.seconds())
                if harness.clock.seconds() - since >= latencies_s[node.node]:
                    del dialed_at[node.node]
                    node.welcome()
    assert results == [tuple(harness.nodes[index].address for index in (1, 2, 0))]
    assert [node.dial_count for node in harness.nodes] == [PROBE_COUNT] * 3
    assert not harness.clock.getDelayedCalls()


def test_unreachable_nodes_sort_last() -> None:
    harness = ClientHarness()
    results: list[tuple[Address, ...]] = []
    probing = Deferred.fromCoroutine(
        sort_by_latency(
            harness.clock,
            [node.address for node in harness.nodes],
            cluster="demo",
            application="bank",
            timeouts=Timeouts(),
            now_ns=harness.pool.now_ns,
            endpoint=harness._get_endpoint,
        )
    )
    probing.addCallback(results.append)
    harness.nodes[0].refuse()
    for _ in range(1000):
        harness.clock.advance(0.001)
        if harness.nodes[2].has_pending_dial:
            harness.nodes[2].welcome()
    assert results == [tuple(harness.nodes[index].address for index in (2, 0, 1))]
