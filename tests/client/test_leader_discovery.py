"""Tests for leader discovery: redirects, backoff, standby connections and timeouts."""

from itertools import pairwise
from pathlib import Path
from typing import Any, cast

import pytest

from paxos_twisted.apps.bank.state_machine import BankResult
from paxos_twisted.common.limits import NODE_ID_MAX
from paxos_twisted.common.principal import NODE, Principal
from paxos_twisted.common.types import ClientId, ReconnectCause
from paxos_twisted.protocol.client import LEADER_ONLY, MembershipUpdate, NoLeader, OpReply, ReplyBatch
from paxos_twisted.security.ca import issue_certificates
from paxos_twisted.security.identity import Identity
from paxos_twisted_client.adapters.twisted import connect_pool, make_reactor_io
from paxos_twisted_client.core.pool import PoolState
from paxos_twisted_client.core.session import Session
from paxos_twisted_client.limits import HOPS_MAX, STANDBY_DIAL_DELAY_S
from tests.client.harness import (
    OP,
    ClientHarness,
    FakeNode,
    count_reconnects,
    encode_message,
    redirect_in_cycle,
    refuse_dials,
    refuse_dials_except,
)


def test_redirect_loop_backs_off(harness: ClientHarness) -> None:
    harness.submit(harness.pool.open_session(), OP)
    rounds: list[float] = []
    max_per_round = 0
    while harness.clock.seconds() < 3:
        before = sum(harness.pool.log.reconnects.values())
        redirect_in_cycle(harness)
        redirect_in_cycle(harness)
        redirect_in_cycle(harness)
        after = sum(harness.pool.log.reconnects.values())
        if after > before:
            rounds.append(harness.clock.seconds())
            max_per_round = max(max_per_round, after - before)
        harness.clock.advance(0.001)
    delays = [later - earlier for earlier, later in pairwise(rounds)]
    assert max_per_round <= 3, "each node is tried at most once per round"
    assert delays[0] <= 0.011
    assert all(delay <= 0.201 for delay in delays)
    assert all(delay >= 0.099 for delay in delays[-5:])
    assert [node.dial_count for node in harness.nodes] == [1, 1, 1], "connections to nodes that redirect are kept"


def test_round_ends_at_hop_limit(harness: ClientHarness) -> None:
    tried: list[FakeNode] = []

    def endpoint(address: Any) -> Any:
        node = FakeNode(harness, len(tried))
        node.address = address
        tried.append(node)
        return node

    harness.pool._io = make_reactor_io(harness.clock, now_ns=harness.pool.now_ns, endpoint=endpoint)
    harness.submit(harness.pool.open_session(), OP)
    for rounds in range(1, 5):
        while tried[-1].has_pending_dial:
            tried[-1].welcome(tried[-1].make_redirect(FakeNode(harness, len(tried))))
        assert len(tried) == rounds * HOPS_MAX
        assert sum(node.is_connected for node in tried) == HOPS_MAX
        harness.advance(1)


def test_discovered_leader_is_tried_when_seed_nodes_are_down(harness: ClientHarness) -> None:
    new = FakeNode(harness, len(harness.nodes))
    harness.nodes.append(new)
    session = harness.pool.open_session()
    harness.submit(session, OP)
    old = harness.nodes[0].welcome(harness.nodes[0].make_redirect(new))
    new.welcome().send_result(*new.read_commands())
    old.close()
    new.close()
    harness.submit(session, OP)
    refuse_dials_except(harness, new)
    assert new.has_pending_dial


def test_member_addresses_are_learned_from_removed_node(harness: ClientHarness) -> None:
    harness.nodes += [dead := FakeNode(harness, 3), new := FakeNode(harness, 4)]
    request = harness.submit(harness.pool.open_session(), OP)
    members = MembershipUpdate((str(dead.address), str(new.address)))
    harness.nodes[0].welcome(members, NoLeader(ClientId(0), 0, 10, "not a member"))
    dead.refuse()
    new.welcome().send_result(*new.read_commands())
    assert request.result is not None


def test_redirect_to_invalid_address_tries_next_node(harness: ClientHarness) -> None:
    first = harness.nodes[0]
    harness.submit(harness.pool.open_session(), OP)
    (command,) = first.welcome().read_commands()
    first.send(
        first.make_redirect(harness.nodes[1], command.client, command.seq).__class__(
            command.client, command.seq, first.node, "nowhere"
        )
    )
    assert harness.dialed_nodes == [harness.nodes[1]]
    assert "nowhere" in harness.pool.log.reconnect_events[-1].text


def test_self_redirect_from_leader_is_retried_in_place(harness: ClientHarness) -> None:
    first = harness.nodes[0]
    harness.submit(harness.establish_session(first), OP)
    (command,) = first.read_commands()
    first.redirect(command, first)
    assert (first.read_commands(), harness.dialed_nodes) == ([command], [])


def test_retry_after_is_honored(harness: ClientHarness) -> None:
    harness.submit(harness.pool.open_session(), OP)
    first, second, third = harness.nodes
    first.welcome(NoLeader(ClientId(0), 0, 300, "election in progress"))
    second.welcome(NoLeader(ClientId(0), 0, 200, "election in progress"))
    third.welcome(NoLeader(ClientId(0), 0, 100, "election in progress"))
    harness.advance(0.099)
    assert third.read_commands() == []
    harness.advance(0.003)
    (command,) = third.read_commands()
    third.send_no_leader(command, 1000)
    harness.advance(0.09)
    assert second.read_commands() == []
    harness.advance(0.02)
    assert second.read_commands() == [command]
    assert first.read_commands() == []


def test_new_leader_is_found_promptly_after_crash(harness: ClientHarness) -> None:
    """The survivors redirect to the dead leader for 60 ms, then elect node 3."""
    first, second, third = harness.nodes
    session = harness.establish_session(first)
    request = harness.submit(session, OP)
    first.reset()
    assert harness.dialed_nodes == [second], "the next node is dialed immediately"
    early_attempts = 0
    while request.outcome is None:
        elected = harness.clock.seconds() >= 0.060
        for node in harness.nodes:
            if node is first:
                if node.has_pending_dial:
                    node.refuse()
                continue
            hints = [] if elected and node is third else [node.make_redirect(third if elected else first)]
            if node.has_pending_dial:
                node.welcome(*hints)
            if node.is_connected:
                for command in node.read_commands():
                    if elected and node is third:
                        node.send_result(command)
                    else:
                        early_attempts += 1
                        node.send(node.make_redirect(third if elected else first, command.client, command.seq))
        harness.clock.advance(0.0005)
    assert harness.clock.seconds() < 0.100
    assert early_attempts < 20
    assert second.dial_count == third.dial_count == 1
    steps = harness.pool.log.steps_since(request.started_ns)
    assert [step.action for step in steps[:5]] == ["dial", "welcome", "left", "dial", "welcome"]
    assert {step.action for step in steps} == {"left", "dial", "welcome", "use", "pause", "resume"}
    assert steps[-1].time_ns <= request.sent_ns, "the last step reached the leader"
    assert harness.pool.log.steps_since(request.finished_ns + 1) == ()


def test_redirect_to_suspected_node_is_ignored_temporarily(harness: ClientHarness) -> None:
    first, second, third = harness.nodes
    session = harness.establish_session(first)
    harness.submit(session, OP)
    harness.advance(1.001)
    second.welcome(second.make_redirect(first))
    assert harness.dialed_nodes == [third]
    third.refuse()
    assert harness.dialed_nodes == [first], "it is the last node in the round"
    first.refuse()
    harness.advance(0.020)
    (command,) = second.read_commands()
    harness.advance(0.985)  # Just under the read timeout for node 2.
    second.redirect(command, first)
    assert harness.dialed_nodes == [first], "the suspicion has expired"


def test_deposed_leader_is_not_retried_in_same_round(harness: ClientHarness) -> None:
    first, second, third = harness.nodes
    session = harness.establish_session(first)
    harness.submit(session, OP)
    first.send_no_leader(*first.read_commands())
    second.refuse()
    third.refuse()
    assert first.read_commands() == []
    harness.advance(0.011)
    assert len(first.read_commands()) == 1


def test_result_resets_backoff(harness: ClientHarness) -> None:
    first = harness.nodes[0]
    session = harness.pool.open_session()
    harness.submit(session, OP)
    while harness.clock.seconds() < 3:
        refuse_dials(harness)
        harness.clock.advance(0.001)
    while not first.has_pending_dial:
        refuse_dials_except(harness, first)
        harness.clock.advance(0.001)
    first.welcome()
    first.send_result(*first.read_commands())
    harness.submit(session, OP)
    first.send_no_leader(*first.read_commands())
    for node in harness.nodes:
        if node.has_pending_dial:
            node.refuse()
    refuse_dials(harness)
    assert first.read_commands() == []
    harness.advance(0.011)
    assert len(first.read_commands()) == 1


def test_connection_with_requests_in_flight_stays_open(harness: ClientHarness) -> None:
    first, second, _ = harness.nodes
    session = harness.pool.open_session()
    requests = [harness.submit(session, OP) for _ in range(2)]
    first_command, second_command = first.welcome().read_commands()
    first.redirect(first_command, second)
    second.welcome().send_result(first_command)
    assert first.is_connected
    first.send_result(second_command)
    assert [request.outcome for request in requests] == ["ok", "ok"]
    assert not any(request.in_doubt for request in requests)


def test_leader_connection_is_reused(harness: ClientHarness) -> None:
    first, second, _ = harness.nodes
    session = harness.pool.open_session()
    harness.submit(session, OP)
    first.welcome(first.make_redirect(second))
    second.welcome()
    second.send_result(*second.read_commands())
    assert not first.is_connected, "the connection to the follower was closed"
    harness.submit(session, OP)
    (command,) = second.read_commands()
    assert (command.seq, command.ack) == (2, 2)
    second.send_result(command)
    assert count_reconnects(harness) == {ReconnectCause.REDIRECT: 1}


def test_idle_client_reconnects_lazily(harness: ClientHarness) -> None:
    first, second, _ = harness.nodes
    session = harness.establish_session(first)
    first.close()
    harness.advance(1)
    assert harness.dialed_nodes == []
    harness.submit(session, OP)
    assert harness.dialed_nodes == [second]


@pytest.mark.parametrize("is_ready", [True, False], ids=["connected", "dialing"])
def test_failover_uses_standby_tls_connection(is_ready: bool) -> None:
    harness = ClientHarness(is_encrypted=True)
    first, second, third = harness.nodes
    session = harness.establish_session(first)
    assert harness.dialed_nodes == []
    harness.advance(STANDBY_DIAL_DELAY_S)
    assert harness.dialed_nodes == [second, third]
    if is_ready:
        second.welcome(second.make_redirect(first))
        third.welcome(third.make_redirect(first))
        assert len(second.read_messages() + third.read_messages()) == 2, "only handshakes are sent"
    request = harness.submit(session, OP)
    assert harness.pool.read_staleness_ms == 0
    first.close()
    assert (second.dial_count, harness.pool.read_staleness_ms) == (1, LEADER_ONLY)
    if not is_ready:
        second.welcome()
    second.send_result(*second.read_commands())
    assert request.outcome == "ok"
    assert third.is_connected is is_ready
    harness.end()


def make_tls_harness(cert_dir: Path) -> tuple[ClientHarness, Session]:
    """Create a client that uses node 1 and has standby connections to the others, all authenticated."""
    issue_certificates(cert_dir, "demo", {})
    harness = ClientHarness(is_encrypted=True)
    harness.pool._identity = harness.pool._trust._identity = Identity(cert_dir / "ca.crt")
    session = harness.establish_session(harness.nodes[0])
    harness.advance(STANDBY_DIAL_DELAY_S)
    for node in harness.nodes[1:]:
        node.welcome()
    for node in harness.nodes:
        cast(Any, node.transport).principal = Principal("demo", NODE, str(node.node))
    return harness, session


def test_node_is_dropped_when_two_others_report_revocation(tmp_path: Path) -> None:
    harness, session = make_tls_harness(tmp_path)
    compromised, second, third = harness.nodes
    request = harness.submit(session, OP)
    for node in second, third:
        node.send(MembershipUpdate((), revoked=(1,)))
    assert not compromised.is_connected
    compromised.refuse()  # The TLS handshake would now fail.
    second.send_result(*second.read_commands())
    assert request.outcome == "ok"
    harness.end()


def test_single_node_cannot_revoke_others(tmp_path: Path) -> None:
    harness, _ = make_tls_harness(tmp_path)
    first, second, compromised = harness.nodes
    compromised.send(*[MembershipUpdate((), revoked=(1, 2))] * 2)
    assert (first.is_connected, second.is_connected) == (True, True)
    compromised.send(MembershipUpdate((), revoked=(NODE_ID_MAX + 1,)))
    assert not compromised.is_connected, "unbounded node IDs could exhaust the client's memory"
    harness.end()


def test_standby_connection_is_redialed_with_backoff() -> None:
    harness = ClientHarness(is_encrypted=True)
    first, second, third = harness.nodes
    harness.establish_session(first)
    harness.advance(STANDBY_DIAL_DELAY_S)
    for node in second, third:
        node.welcome(node.make_redirect(first))

    def count_dials_during_outage(seconds: float) -> int:
        before = second.dial_count
        second.close()
        for _ in range(round(seconds / 0.01)):
            harness.clock.advance(0.01)
            refuse_dials(harness)
        return second.dial_count - before

    assert 10 < count_dials_during_outage(60) < 80, "redials must back off"
    while not second.has_pending_dial:
        harness.clock.advance(0.01)
    second.welcome(second.make_redirect(first))
    harness.advance(100, 1)
    assert (count_dials_during_outage(0.2), third.dial_count, harness.pool.last_error) == (1, 1, "")
    harness.end()


def test_idle_connection_does_not_time_out(harness: ClientHarness) -> None:
    first = harness.nodes[0]
    harness.establish_session(first)
    harness.advance(20, 0.1)
    assert first.is_connected
    assert count_reconnects(harness) == {}


@pytest.mark.parametrize("is_write_blocked", [False, True], ids=["writable", "write-blocked"])
def test_busy_keepalive_prevents_timeout_and_resend(harness: ClientHarness, is_write_blocked: bool) -> None:
    first = harness.nodes[0]
    request = harness.submit(harness.pool.open_session(), OP)
    (command,) = first.welcome().read_commands()
    if is_write_blocked:
        first.transport.protocol.pauseProducing()
    for _ in range(18):
        harness.advance(0.5, 0.01)
        first.send(ReplyBatch(()))
    assert first.read_commands() == []
    assert count_reconnects(harness) == {}
    first.send_result(command)
    assert request.outcome == "ok"
    assert request.attempts == 1


def test_reply_buffered_during_local_stall_prevents_timeout(harness: ClientHarness) -> None:
    """Timers run before sockets are polled, so a timeout must be confirmed in the next reactor turn."""
    first = harness.nodes[0]
    request = harness.submit(harness.pool.open_session(), OP)
    (command,) = first.welcome().read_commands()
    harness.clock.callLater(
        1.0, first.transport.protocol.dataReceived, encode_message(OpReply(command.client, 1, BankResult(17, 7)))
    )
    harness.clock.advance(1.0)
    assert request.outcome == "ok"
    assert count_reconnects(harness) == {}


def test_local_stall_does_not_trigger_dial_timeout(harness: ClientHarness) -> None:
    first = harness.nodes[0]
    harness.submit(harness.pool.open_session(), OP)
    first.accept()
    harness.clock.advance(8.0)
    harness.advance(0.370)
    assert first.is_connected, "the stall was one slice of four"
    harness.advance(0.010)
    assert count_reconnects(harness) == {ReconnectCause.TIMEOUT_DIAL: 1}


def test_local_stall_does_not_trigger_read_timeout(harness: ClientHarness) -> None:
    first = harness.nodes[0]
    harness.submit(harness.pool.open_session(), OP)
    first.welcome()
    harness.clock.advance(2.5)
    harness.advance(0.245)
    assert first.is_connected, "the node gets one more slice to reply"
    harness.advance(0.010)
    assert count_reconnects(harness) == {ReconnectCause.TIMEOUT_READ: 1}


def test_connect_discovers_leader_without_request(harness: ClientHarness) -> None:
    first, second, _ = harness.nodes
    done: list[None] = []
    connect_pool(harness.pool).addCallback(done.append)
    first.welcome(first.make_redirect(second))
    assert done == []
    second.welcome()
    assert done == [None]
    assert harness.pool.leader == "node 2 at 10.0.0.1:7102"


def test_switch_to_resends_requests_to_chosen_node(harness: ClientHarness) -> None:
    first, _, third = harness.nodes
    session = harness.establish_session(first)
    harness.submit(session, OP)
    (command,) = first.read_commands()
    harness.pool.switch_to(third.address)
    harness.clock.advance(0)
    assert not first.is_connected
    assert third.welcome().read_commands() == [command]


@pytest.mark.parametrize(
    ("stall_s", "announced", "is_left"),
    [(0.1, 2, True), (0.1, 0, False), (0.01, 2, False)],
    ids=["hung", "same leader", "responsive"],
)
def test_announcement_on_standby_replaces_only_a_silent_leader(stall_s: float, announced: int, is_left: bool) -> None:
    harness = ClientHarness(is_encrypted=True)
    first, second, third = harness.nodes
    first.leader_timeout_ms = 100
    session = harness.establish_session(first)
    harness.advance(STANDBY_DIAL_DELAY_S)
    for standby in second, third:
        standby.welcome(standby.make_redirect(first))
    harness.submit(session, OP)
    first.send_result(*first.read_commands())
    harness.submit(session, OP)
    harness.advance(stall_s)
    second.send(second.make_redirect(harness.nodes[announced]))
    assert (first.is_connected, len(third.read_commands())) == (not is_left, is_left)
    harness.end()


@pytest.mark.parametrize("leader_timeout_ms", [100, 800])
@pytest.mark.parametrize("is_waiting", [False, True], ids=["idle", "just sent"])
@pytest.mark.parametrize("is_hung", [False, True], ids=["healthy", "hung"])
def test_announcement_after_idling_is_kept_until_leader_replies_or_stalls(
    leader_timeout_ms: int, is_waiting: bool, is_hung: bool
) -> None:
    harness = ClientHarness(is_encrypted=True)
    first, second, third = harness.nodes
    first.leader_timeout_ms = leader_timeout_ms
    stall_s = leader_timeout_ms / 2000
    session = harness.establish_session(first)
    harness.advance(STANDBY_DIAL_DELAY_S)
    for standby in second, third:
        standby.welcome(standby.make_redirect(first))
    harness.advance(5)
    if is_waiting:
        harness.submit(session, OP)
    second.send(second.make_redirect(third))
    if not is_waiting:
        harness.submit(session, OP)
    harness.advance(0.8 * stall_s)
    assert first.is_connected
    if is_hung:
        harness.advance(0.3 * stall_s)
    else:
        first.send_result(first.read_commands()[0])
        harness.submit(session, OP)
        harness.advance(1.1 * stall_s)
    assert (first.is_connected, len(third.read_commands())) == (not is_hung, is_hung)
    harness.end()


def search_during_election(harness: ClientHarness) -> None:
    """Leave a hung node 1 and find no leader at nodes 2 and 3, so that the client dials node 1 again."""
    first, second, third = harness.nodes
    harness.submit(harness.establish_session(first), OP)
    harness.advance(1.01)
    for follower in second, third:
        follower.welcome()
        follower.send_no_leader(*follower.read_commands())


@pytest.mark.parametrize("has_connected", [False, True], ids=["connecting", "handshake"])
def test_announcement_ends_the_wait_for_a_dial(harness: ClientHarness, has_connected: bool) -> None:
    first, second, third = harness.nodes
    search_during_election(harness)
    assert harness.dialed_nodes == [first]
    if has_connected:
        first.accept()
    second.send(second.make_redirect(third))
    third.send_result(*third.read_commands())
    assert harness.pool.state is PoolState.SERVING
    assert ReconnectCause.TIMEOUT_DIAL not in count_reconnects(harness)
    harness.end()


def test_announcement_of_the_dialed_node_keeps_the_dial(harness: ClientHarness) -> None:
    first, second, _ = harness.nodes
    search_during_election(harness)
    second.send(second.make_redirect(first))
    assert len(first.welcome().read_commands()) == 1
    assert first.dial_count == 2


def test_announced_leader_is_retried_in_the_same_round(harness: ClientHarness) -> None:
    first, second, third = harness.nodes
    harness.submit(harness.establish_session(first), OP)
    harness.advance(1.01)
    second.welcome().send_no_leader(*second.read_commands())
    (command,) = third.welcome().read_commands()
    third.send(third.make_redirect(second)).redirect(command, second)
    assert second.read_commands() == [command]
    assert not harness.dialed_nodes
