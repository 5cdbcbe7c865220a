"""Tests for the notices that the command-line clients print about their connections."""

import pytest

from paxos_twisted.protocol.client import Redirect
from paxos_twisted_client.cli.connection_notices import ConnectionNotices
from tests.client.harness import OP, ClientHarness, FakeNode

WAITING = "still trying to reach the leader"


def observe(harness: ClientHarness, *, verbose: bool = False) -> list[str]:
    lines: list[str] = []
    ConnectionNotices(harness.pool, lines.append, verbose=verbose)
    return lines


def serve_after_outage(harness: ClientHarness, server: FakeNode, outage_ms: int) -> None:
    """Send a request, refuse all connections for a while, and then let `server` reply."""
    harness.pool.open_session().submit(OP, lambda request: None)
    elapsed_ms = 0
    while elapsed_ms < outage_ms or not server.has_pending_dial:
        for node in harness.dialed_nodes:
            if elapsed_ms < outage_ms or node is not server:
                node.refuse()
        harness.advance(0.001)
        elapsed_ms += 1
    server.welcome().send_result(*server.read_commands())


@pytest.mark.parametrize(("outage_ms", "expected"), [(0, []), (500, []), (5500, [WAITING])])
def test_slow_start_gets_one_line(harness: ClientHarness, outage_ms: int, expected: list[str]) -> None:
    lines = observe(harness)
    serve_after_outage(harness, harness.nodes[2], outage_ms)
    assert [line.partition(": ")[0] for line in lines] == expected
    assert all("refused" in line for line in lines)


def test_long_outage_gets_each_reason_once(harness: ClientHarness) -> None:
    """The first failure is often only a closed connection, and a subscriber would wait without learning why."""
    lines = observe(harness)
    first = harness.nodes[0]
    serve_after_outage(harness, first, 0)
    assert first.transport is not None
    first.transport.loseConnection()
    harness.advance(0)
    serve_after_outage(harness, first, 9000)
    assert sorted(line.partition(": ")[0] for line in lines[1:-1]) == [str(node.address) for node in harness.nodes]


def test_each_outage_gets_two_lines(harness: ClientHarness) -> None:
    lines = observe(harness)
    first, second, _ = harness.nodes
    serve_after_outage(harness, first, 0)
    for old, new in (first, second), (second, first):
        assert old.transport is not None
        old.transport.loseConnection()
        harness.advance(0)
        serve_after_outage(harness, new, 2000)
        assert lines == [f"{old.address} closed the connection; reconnecting", "reconnected"]
        lines.clear()


def test_verbose_mode_reports_each_failure_once(harness: ClientHarness) -> None:
    lines = observe(harness, verbose=True)
    serve_after_outage(harness, harness.nodes[2], 2000)
    assert [line.partition(": ")[0] for line in lines[:-1]] == [str(node.address) for node in harness.nodes]
    assert lines[-1] == "connected to node 3 at 10.0.0.1:7103"


@pytest.mark.parametrize("verbose", [False, True])
def test_only_verbose_mode_reports_redirects(harness: ClientHarness, verbose: bool) -> None:
    lines = observe(harness, verbose=verbose)
    first, _, third = harness.nodes
    session = harness.pool.open_session()
    session.submit(OP, lambda request: None)
    first.welcome(Redirect(session.client, 0, third.node, str(third.address)))
    third.welcome().send_result(*third.read_commands())
    session.submit(OP, lambda request: None)
    third.send_result(*third.read_commands())
    expected = ["10.0.0.1:7101 redirected to node 3 at 10.0.0.1:7103", "connected to node 3 at 10.0.0.1:7103"]
    assert lines == (expected if verbose else [])
