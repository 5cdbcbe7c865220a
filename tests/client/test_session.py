"""Tests that a session completes each request exactly once under node and network faults."""

import io
from collections.abc import Callable, Iterable
from typing import Any

import pytest
from rich.console import Console
from twisted.internet.defer import Deferred

from paxos_twisted.apps.bank.cli import BANK_CLI
from paxos_twisted.apps.bank.state_machine import DEPOSIT, BankOp, BankResult
from paxos_twisted.common.limits import NATIVE_COMMAND_BYTES_MAX
from paxos_twisted.common.types import ClientId, ReconnectCause
from paxos_twisted.protocol.client import NoLeader, OpReply, OutcomeUnknown, ProtocolError, RequestRejected
from paxos_twisted.protocol.command import CLIENT_ID_MAX
from paxos_twisted.protocol.frames import encode_frame
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientHello, ClientWelcome, HandshakeRejected
from paxos_twisted_client.adapters.twisted import close_pool
from paxos_twisted_client.cli.connection_notices import ConnectionNotices
from paxos_twisted_client.cli.manual.repl import Repl
from paxos_twisted_client.core.session import Request
from tests.client.harness import OP, ClientHarness, count_reconnects, redirect_in_cycle, refuse_dials

# Faults at the first node, followed by a reply from the second


def redirect_on_connect(harness: ClientHarness) -> None:
    first, second, _ = harness.nodes
    first.welcome(first.make_redirect(second))
    assert first.read_commands() == []


def redirect_on_request(harness: ClientHarness) -> None:
    first, second, _ = harness.nodes
    first.welcome()
    (command,) = first.read_commands()
    first.redirect(command, second)


def redirect_after_handshake(harness: ClientHarness) -> None:
    first, second, _ = harness.nodes
    first.welcome()
    (command,) = first.read_commands()
    first.send(first.make_redirect(second))
    assert not second.has_pending_dial, "the client waits for the reply to its request"
    first.redirect(command, second)


def no_leader_on_connect(harness: ClientHarness) -> None:
    harness.nodes[0].welcome(NoLeader(ClientId(0), 0, 50, "election in progress"))


def no_leader_on_request(harness: ClientHarness) -> None:
    first = harness.nodes[0].welcome()
    first.send_no_leader(*first.read_commands(), retry_after_ms=50)


def report_unknown_outcome(harness: ClientHarness) -> None:
    first = harness.nodes[0].welcome()
    (command,) = first.read_commands()
    first.send(OutcomeUnknown(command.client, command.seq, "deposed"))


def refuse_dial(harness: ClientHarness) -> None:
    harness.nodes[0].refuse()


def ignore_dial(harness: ClientHarness) -> None:
    harness.advance(0.499)
    assert not harness.nodes[1].has_pending_dial
    harness.advance(0.002)


def stall_handshake(harness: ClientHarness) -> None:
    harness.nodes[0].accept()
    harness.advance(0.501)


def ignore_request(harness: ClientHarness) -> None:
    harness.nodes[0].welcome()
    harness.advance(0.999)
    assert not harness.nodes[1].has_pending_dial
    harness.advance(0.002)


def block_writes(harness: ClientHarness) -> None:
    transport = harness.nodes[0].welcome().transport
    assert transport is not None
    transport.protocol.pauseProducing()
    harness.advance(1.001)


def close_before_handshake(harness: ClientHarness) -> None:
    harness.nodes[0].accept().close()


def close_after_request(harness: ClientHarness) -> None:
    harness.nodes[0].welcome().close()


def reset_after_request(harness: ClientHarness) -> None:
    harness.nodes[0].welcome().reset()


def reject_handshake(harness: ClientHarness) -> None:
    harness.nodes[0].accept().send(HandshakeRejected("full", "too many connections"))


def claim_other_cluster(harness: ClientHarness) -> None:
    harness.nodes[0].accept().send(ClientWelcome(PROTOCOL_VERSION, "other", harness.nodes[0].node, 3, 10))


def send_malformed_handshake(harness: ClientHarness) -> None:
    harness.nodes[0].accept().send_bytes(encode_frame(b"\xc1garbage"))


def send_malformed_reply(harness: ClientHarness) -> None:
    harness.nodes[0].welcome().send_bytes(encode_frame(b"\x93\x02\x01"))


def send_wrong_result_type(harness: ClientHarness) -> None:
    first = harness.nodes[0].welcome()
    (command,) = first.read_commands()
    first.send(OpReply(command.client, command.seq, "much money"))


def send_oversized_frame(harness: ClientHarness) -> None:
    harness.nodes[0].welcome().send_bytes(b"\xff\xff\xff\xff")


def send_protocol_error(harness: ClientHarness) -> None:
    harness.nodes[0].welcome().send(ProtocolError("malformed frame"))


FAULTS: list[tuple[str, Callable[[ClientHarness], None], str, bool]] = [
    ("redirect on connect", redirect_on_connect, ReconnectCause.REDIRECT, False),
    ("redirect on request", redirect_on_request, ReconnectCause.REDIRECT, False),
    ("redirect after handshake", redirect_after_handshake, ReconnectCause.REDIRECT, False),
    ("no leader on connect", no_leader_on_connect, ReconnectCause.NO_LEADER, False),
    ("no leader on request", no_leader_on_request, ReconnectCause.NO_LEADER, False),
    ("unknown outcome", report_unknown_outcome, ReconnectCause.NO_LEADER, True),
    ("connection refused", refuse_dial, ReconnectCause.ERROR, False),
    ("dial timeout", ignore_dial, ReconnectCause.TIMEOUT_DIAL, False),
    ("handshake timeout", stall_handshake, ReconnectCause.TIMEOUT_DIAL, False),
    ("read timeout", ignore_request, ReconnectCause.TIMEOUT_READ, True),
    ("write timeout", block_writes, ReconnectCause.TIMEOUT_WRITE, True),
    ("closed before handshake", close_before_handshake, ReconnectCause.CLOSED, False),
    ("closed after request", close_after_request, ReconnectCause.CLOSED, True),
    ("reset after request", reset_after_request, ReconnectCause.ERROR, True),
    ("connection limit", reject_handshake, ReconnectCause.ERROR, False),
    ("wrong cluster", claim_other_cluster, ReconnectCause.ERROR, False),
    ("malformed handshake", send_malformed_handshake, ReconnectCause.ERROR, False),
    ("malformed reply", send_malformed_reply, ReconnectCause.ERROR, True),
    ("wrong result type", send_wrong_result_type, ReconnectCause.ERROR, True),
    ("oversized frame", send_oversized_frame, ReconnectCause.ERROR, True),
    ("protocol error", send_protocol_error, ReconnectCause.ERROR, True),
]


@pytest.mark.parametrize(
    ("inject_fault", "cause", "in_doubt"), [row[1:] for row in FAULTS], ids=[row[0] for row in FAULTS]
)
def test_request_is_retried_on_next_node_after_fault(
    harness: ClientHarness, inject_fault: Callable[[ClientHarness], None], cause: ReconnectCause, in_doubt: bool
) -> None:
    session = harness.pool.open_session()
    request = harness.submit(session, OP)
    first, second, third = harness.nodes
    assert harness.dialed_nodes == [first]
    inject_fault(harness)
    assert count_reconnects(harness) == {cause: 1}
    assert harness.dialed_nodes == [second]
    second.welcome()
    (command,) = second.read_commands()
    assert (command.client, command.seq, command.op) == (session.client, 1, OP)
    assert request.in_doubt is in_doubt
    assert request.outcome is None
    second.send_result(command)
    assert request.outcome == "ok"
    assert request.result == BankResult(17, 7)
    assert not third.dial_count
    assert count_reconnects(harness) == {cause: 1}
    assert harness.pool.leader == "node 2 at 10.0.0.1:7102"


def test_handshake_precedes_first_request(harness: ClientHarness) -> None:
    session = harness.pool.open_session()
    harness.submit(session, OP)
    first = harness.nodes[0].accept()
    assert first.read_messages() == [ClientHello(PROTOCOL_VERSION, "demo", "bank", session.client)]
    assert first.transport is not None
    assert (first.transport.no_delay, first.transport.keep_alive) == (True, True)
    first.welcome(applied=41)
    (command,) = first.read_messages()
    assert (command.session_start, command.seq, command.ack) == (41, 1, 1)
    assert 0 < command.client <= CLIENT_ID_MAX


def test_retry_is_identical_to_first_attempt(harness: ClientHarness) -> None:
    session = harness.pool.open_session()
    harness.submit(session, OP)
    harness.submit(session, OP)
    first, second, _ = harness.nodes
    first_command, second_command = first.welcome(applied=41).read_commands()
    first.send_result(first_command)
    first.reset()
    assert (second_command.session_start, second_command.ack) == (41, 1)
    assert second.welcome(applied=99).read_commands() == [second_command]


# Timeouts and rejections


def reject_requests(harness: ClientHarness) -> None:
    first = harness.nodes[0]
    if first.has_pending_dial:
        first.welcome()
    for command in first.read_commands():
        first.send(RequestRejected(command.client, command.seq, "disk-full", "no space left"))


def ignore_requests(harness: ClientHarness) -> None:
    for node in harness.nodes:
        if node.has_pending_dial:
            node.welcome()


def reset_once(harness: ClientHarness) -> None:
    if harness.nodes[0].dial_count == 1 and harness.nodes[0].has_pending_dial:
        harness.nodes[0].welcome().reset()
    refuse_dials(harness)


def report_unknown_once(harness: ClientHarness) -> None:
    first = harness.nodes[0]
    if first.dial_count == 1 and first.has_pending_dial:
        first.welcome()
        (command,) = first.read_commands()
        first.send(OutcomeUnknown(command.client, command.seq, "deposed"))
    elif first.is_connected:
        for command in first.read_commands():
            first.send_no_leader(command)
    refuse_dials(harness)


@pytest.mark.parametrize(
    ("respond", "outcome", "reason"),
    [
        pytest.param(refuse_dials, "failed", "timeout", id="unreachable"),
        pytest.param(redirect_in_cycle, "failed", "timeout", id="redirect loop"),
        pytest.param(reject_requests, "failed", "disk-full", id="retryable rejections"),
        pytest.param(ignore_requests, "unknown", "timeout", id="no reply"),
        pytest.param(reset_once, "unknown", "timeout", id="reset after sending"),
        pytest.param(report_unknown_once, "unknown", "timeout", id="leader deposed"),
    ],
)
def test_outcome_after_timeout(
    harness: ClientHarness, respond: Callable[[ClientHarness], None], outcome: str, reason: str
) -> None:
    completed: list[Request] = []
    harness.pool.open_session().submit(OP, completed.append)
    harness.clock.advance(0)
    for _ in range(2000):
        respond(harness)
        harness.clock.advance(0.005)
        if completed:
            break
    assert 9.9 < harness.clock.seconds() < 10.1
    (request,) = completed
    assert (request.outcome, request.reason) == (outcome, reason)
    assert request.text.startswith("no reply within 10 s")


def test_timeout_message_lists_error_of_each_node(harness: ClientHarness) -> None:
    completed: list[Request] = []
    harness.pool.open_session().submit(OP, completed.append)
    first, *others = harness.nodes
    first.welcome(NoLeader(ClientId(0), 0, 10_000, "node 1 has no leader"))
    while not completed:
        for node in others:
            if node.has_pending_dial:
                node.refuse()
        harness.advance(0.005)
    assert "node 1 has no leader" in completed[0].text
    assert all(completed[0].text.count(str(node.address)) == 1 for node in others)


@pytest.mark.parametrize(
    ("respond", "text"),
    [
        (
            lambda node: node.send_bytes(b"SSH-2.0-OpenSSH_9.2p1\r\n"),
            "is not a Paxos node: received 'SSH-2.0-OpenSSH_9.2p1'",
        ),
        (lambda node: node.close(), "closed the connection before the handshake"),
        (lambda node: node.harness.advance(0.501), "handshake timed out after 0.5 s"),
    ],
    ids=["banner", "close", "timeout"],
)
def test_non_paxos_server_is_diagnosed(harness: ClientHarness, respond: Callable[[Any], None], text: str) -> None:
    harness.submit(harness.pool.open_session(), OP)
    respond(harness.nodes[0].accept())
    assert harness.pool.last_error.startswith((f"10.0.0.1:7101 {text}", f"10.0.0.1:7101: {text}"))


class ScriptedTerminal:
    """An interactive terminal that returns predefined lines."""

    is_interactive = True

    def __init__(self, *lines: str) -> None:
        self._lines = iter(lines)

    async def read_command(self) -> str | None:
        return next(self._lines, None)

    async def read_argument(self, label: str, completions: Iterable[str]) -> str | None:
        raise AssertionError(label)

    def locate(self, error: str) -> str:
        return error

    def print_above_prompt(self, show: Callable[[], None]) -> None:
        show()


def test_repl_reports_each_error_once_per_outage(harness: ClientHarness) -> None:
    stderr = io.StringIO()
    repl = Repl(
        BANK_CLI, harness.pool, ScriptedTerminal("balance 1", "balance 1"), Console(quiet=True), Console(file=stderr)
    )
    ConnectionNotices(harness.pool, repl.show_connection_notice, verbose=False, show_attempts=True)
    done = Deferred.fromCoroutine(repl.run())
    first, second, third = harness.nodes
    for _ in range(2):
        for _ in range(1000):
            for node in harness.dialed_nodes:
                node.refuse()
            harness.advance(0.001)
        assert stderr.getvalue().count(str(second.address)) == 1
        stderr.truncate(0)
        while not first.has_pending_dial:
            for node in harness.dialed_nodes:
                node.refuse()
            harness.advance(0.001)
        first.welcome().send_result(*first.read_commands())
        first.close()
    assert done.called
    assert not third.has_pending_dial


@pytest.mark.parametrize(
    ("reason", "is_retried"),
    [
        ("overloaded", True),
        ("disk-full", True),
        ("expired", False),
        ("stale", False),
        ("window", False),
        ("invalid", False),
    ],
)
def test_only_retryable_rejections_are_resent(harness: ClientHarness, reason: str, is_retried: bool) -> None:
    session = harness.pool.open_session()
    request = harness.submit(session, OP)
    first = harness.nodes[0].welcome()
    (command,) = first.read_commands()
    first.send(RequestRejected(command.client, command.seq, reason, "no"))
    harness.advance(0.021)
    if is_retried:
        assert first.read_commands() == [command]
        first.send_result(command)
        assert request.outcome == "ok"
    else:
        assert first.read_commands() == []
        assert (request.outcome, request.reason) == ("failed", reason)
    assert session.is_expired is (reason == "expired")
    assert count_reconnects(harness) == {}


def test_final_rejection_of_in_doubt_request_is_unknown(harness: ClientHarness) -> None:
    """The first attempt may have been applied before the session expired and the retry was rejected."""
    request = harness.submit(harness.pool.open_session(), OP)
    first, second, _ = harness.nodes
    first.welcome().reset()
    (command,) = second.welcome().read_commands()
    second.send(RequestRejected(command.client, command.seq, "expired", "session expired"))
    assert (request.outcome, request.reason) == ("unknown", "expired")


def test_renewed_session_has_new_id_and_start_slot(harness: ClientHarness) -> None:
    old = harness.pool.open_session()
    harness.submit(old, OP)
    first = harness.nodes[0].welcome(applied=5)
    (command,) = first.read_commands()
    first.send(RequestRejected(command.client, command.seq, "expired", "session expired"))
    new = harness.pool.renew(old)
    assert new.client != old.client
    request = harness.submit(new, OP)
    harness.clock.advance(0)
    (command,) = first.welcome(applied=500).read_commands()
    assert (command.client, command.session_start, command.seq) == (new.client, 500, 1)
    first.send_result(command)
    assert request.outcome == "ok"
    assert count_reconnects(harness) == {}


def test_request_fails_immediately_if_all_nodes_reject_handshake(harness: ClientHarness) -> None:
    request = harness.submit(harness.pool.open_session(), OP)
    for node in harness.nodes:
        node.accept().send(HandshakeRejected("cluster", f"node {node.node} belongs to cluster x"))
    assert (request.outcome, request.reason) == ("failed", "rejected")
    assert "node 3 belongs to cluster x" in request.text
    assert harness.clock.seconds() == 0


# Stray replies and unsendable requests


def test_duplicate_and_unrelated_replies_are_ignored(harness: ClientHarness) -> None:
    first = harness.nodes[0]
    session = harness.pool.open_session()
    completed: list[Request] = []
    session.submit(OP, completed.append)
    harness.clock.advance(0)
    (command,) = first.welcome().read_commands()
    client = command.client
    first.send(
        OpReply(ClientId(client - 1), 1, BankResult(17, 1)),  # Another client
        OpReply(client, 9, BankResult(17, 2)),  # Unknown sequence number
        RequestRejected(ClientId(client - 1), 1, "invalid", "no"),
        NoLeader(client, 9, 10, "no"),
    )
    assert completed == []
    first.send_result(command, 3).send_result(command, 4)
    first.send(RequestRejected(client, 1, "invalid", "no"))
    assert [request.result.balance for request in completed] == [3]
    assert count_reconnects(harness) == {}
    assert first.is_connected


@pytest.mark.parametrize(
    ("amount", "text"),
    [
        pytest.param(2**70, "cannot encode request", id="integer overflow"),
        pytest.param("9" * NATIVE_COMMAND_BYTES_MAX, f"at most {NATIVE_COMMAND_BYTES_MAX} bytes", id="too long"),
    ],
)
def test_unsendable_request_does_not_affect_others(harness: ClientHarness, amount: Any, text: str) -> None:
    session = harness.pool.open_session()
    requests = [session.submit(op, lambda _: None) for op in (OP, BankOp(DEPOSIT, 17, amount), OP, OP)]
    sent = harness.nodes[0].welcome().read_commands()
    assert [command.seq for command in sent] == [1, 3, 4]
    assert [request.outcome for request in requests] == [None, "failed", None, None]
    assert requests[1].reason == "invalid"
    assert text in requests[1].text


def test_unencodable_subscription_does_not_block_requests(harness: ClientHarness) -> None:
    harness.pool.subscribe("\udcff", 0, lambda first, events: None)
    request = harness.submit(harness.pool.open_session(), OP)
    (command,) = harness.nodes[0].welcome().read_commands()
    harness.nodes[0].send_result(command)
    assert request.outcome == "ok"


def test_lost_request_is_resent_on_active_connection(harness: ClientHarness) -> None:
    """The node ignores one request while replying to others, so the connection never times out."""
    first = harness.nodes[0]
    session = harness.pool.open_session()
    request = harness.submit(session, OP)
    other = harness.submit(session, OP)
    (command, other_command) = first.welcome().read_commands()
    first.send_result(other_command)
    for _ in range(40):
        filler = harness.submit(session, OP)
        first.send_result(*[sent for sent in first.read_commands() if sent.seq == filler.seq])
        harness.clock.advance(0.1)
    assert other.outcome == "ok"
    assert request.attempts == 2
    assert request.in_doubt
    first.send_result(command)
    assert request.outcome == "ok"
    assert count_reconnects(harness) == {}


def test_late_redirect_of_abandoned_attempt_is_ignored(harness: ClientHarness) -> None:
    """Node 1 redirects two attempts of one request. The second redirect must not disturb the attempt on node 2."""
    first, second, _ = harness.nodes
    session = harness.pool.open_session()
    request = harness.submit(session, OP)
    (command,) = first.welcome().read_commands()
    while request.attempts < 2:
        filler = harness.submit(session, OP)
        first.send_result(*[sent for sent in first.read_commands() if sent.seq == filler.seq])
        harness.clock.advance(0.1)
    first.redirect(command, second)
    assert second.welcome().read_commands() == [command]
    first.redirect(command, second)
    assert second.read_commands() == []
    assert session.stray_replies == 1
    harness.advance(1.001)
    assert not second.is_connected, "the request is still in flight, so the read timeout applies"


def test_reply_to_unsent_request_is_ignored(harness: ClientHarness) -> None:
    first = harness.nodes[0]
    session = harness.pool.open_session()
    requests = [harness.submit(session, OP) for _ in range(2)]
    (command,) = first.welcome(window=1).read_commands()
    first.send(OpReply(command.client, 2, BankResult(17, 1)))
    assert [request.outcome for request in requests] == [None, None]
    assert session.stray_replies == 1


def test_close_completes_if_node_stops_reading(harness: ClientHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    harness.establish_session(harness.nodes[0])
    transport = harness.nodes[0].transport
    assert transport is not None
    monkeypatch.setattr(transport, "loseConnection", lambda: None)  # Simulate a write buffer that never drains.
    closed: list[None] = []
    close_pool(harness.pool).addCallback(closed.append)
    harness.advance(0.5, step=0.1)
    assert not closed
    harness.advance(1.0, step=0.1)
    assert closed == [None]
