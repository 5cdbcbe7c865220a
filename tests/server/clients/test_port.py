"""Tests for the client port: handshakes, request admission, reply routing and backpressure."""

import time
import weakref
from contextlib import suppress
from itertools import pairwise
from typing import Any

import msgspec
import pytest

from paxos_twisted.api import Topics
from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, Bank, BankOp, BankResult
from paxos_twisted.apps.chat.state_machine import Chat, ChatMessage
from paxos_twisted.apps.kv.state_machine import Get, KeyValueStore, KvOp, List, Put, Stored, Value
from paxos_twisted.common.limits import (
    CHEAP_RESERVE_COST,
    CLIENT_BUFFER_BYTES_MAX,
    FAILED_LOGINS_MAX,
    LIMITS,
    NATIVE_COMMAND_BYTES_MAX,
    REQUEST_BATCH_MAX,
    SESSIONS_PER_CONNECTION_MAX,
    USERS_MAX,
)
from paxos_twisted.common.principal import AuthenticationError, Principal
from paxos_twisted.common.types import NO_NODE, ClientId, NodeId
from paxos_twisted.consensus.engine import LinkState
from paxos_twisted.protocol.client import (
    LEADER_ONLY,
    REJECTION_MESSAGES,
    MembershipUpdate,
    NoLeader,
    OpReply,
    OutcomeUnknown,
    ProtocolError,
    ReadRequest,
    ReadRequestBatch,
    Redirect,
    Reply,
    ReplyBatch,
    RequestBatch,
    RequestRejected,
    Subscribe,
    format_subscription_denial,
)
from paxos_twisted.protocol.command import NOOP, Command, Rejection, UserChange
from paxos_twisted.protocol.frames import encode_frame
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientWelcome, HandshakeRejected, UserWelcome
from paxos_twisted.security.tls_contexts import ANONYMOUS
from paxos_twisted.server.clients.admission import DECODE_BYTES_PER_COST, FRAMES_PER_TURN_MAX, LEADER_WAIT_TIMEOUT_S
from paxos_twisted.server.clients.availability import RETRY_AFTER_MS, DrainCause
from paxos_twisted.server.clients.port import KEEPALIVE_INTERVAL_S
from paxos_twisted.statemachine.applications.adapter import get_state_machine_class
from paxos_twisted.statemachine.users import hash_token, make_session_id
from tests.apps.helpers import make_chat
from tests.server.helpers import (
    NODE_1,
    NODE_2,
    NODE_3,
    FakeTransport,
    ServerHarness,
    client_hello,
    deposit_request,
    encode,
    read_handshake,
    rejection_reason,
)

_reply_decoder = msgspec.msgpack.Decoder(
    OpReply | RequestRejected | Redirect | NoLeader | OutcomeUnknown | ProtocolError
)
CLIENT_ID = ClientId(7)


def replies(transport: FakeTransport) -> list[Reply]:
    """Decode the frames that followed the handshake reply."""
    return [_reply_decoder.decode(payload) for payload in read_handshake(transport).later_frames]


def make_reply(seq: int, client: int = 7, balance: int = 10, error: str | None = None) -> OpReply:
    return OpReply(ClientId(client), seq, BankResult(3, balance, error))


def round_trip(reply: Any) -> Reply:
    return _reply_decoder.decode(encode(reply))


# Handshake


def test_welcome_contains_session_parameters() -> None:
    client = ServerHarness().accept_client()
    handshake_reply, later_frames = read_handshake(client)
    assert handshake_reply == ClientWelcome(
        PROTOCOL_VERSION, "demo", NODE_1, 99, LIMITS.session_window, supports_read_index=True
    )
    assert later_frames == [], "the leader must not send a redirect"


@pytest.mark.parametrize(
    ("leader", "expected"),
    [
        pytest.param(NODE_2, Redirect(CLIENT_ID, 0, NODE_2, "127.0.0.1:7102"), id="leader is node 2"),
        pytest.param(NODE_3, Redirect(CLIENT_ID, 0, NODE_3, "127.0.0.1:7103"), id="leader is node 3"),
        pytest.param(NO_NODE, NoLeader(CLIENT_ID, 0, RETRY_AFTER_MS, "node 1 has no leader"), id="no leader"),
    ],
)
def test_non_leader_redirects_on_connect(leader: NodeId, expected: Reply) -> None:
    server = ServerHarness()
    server.requests.leader = leader
    assert replies(server.accept_client()) == [expected]
    assert server.metrics.client_redirects["connect"] == (leader != NO_NODE)


@pytest.mark.parametrize("outcome", ["other node elected", "this node elected", "link restored", "timeout"])
def test_requests_pause_when_leader_link_is_lost(outcome: str) -> None:
    server = ServerHarness()
    server.requests.leader = NODE_3
    client = server.accept_client()
    server.clients.admission.on_link(NODE_2, LinkState.LOST)
    assert not server.clients.admission.is_paused
    server.clients.admission.on_link(NODE_3, LinkState.LOST)
    client.feed_frames(encode(Command(CLIENT_ID, 0, 1, 1, BankOp(DEPOSIT, 1, 1))))
    for leader in NODE_3, NO_NODE:
        server.requests.leader = leader
        server.turn.schedule_flush()
        server.end_turn()
    assert not server.requests.submitted
    server.requests.leader = {"other node elected": NODE_2, "this node elected": NODE_1}.get(outcome, NODE_3)
    if outcome == "timeout":
        server.clock.advance(LEADER_WAIT_TIMEOUT_S)
    server.clients.admission.on_link(NODE_3, LinkState.UP if outcome == "link restored" else LinkState.REFUSED)
    server.turn.schedule_flush()
    server.end_turn()
    assert len(server.requests.submitted) == 1


def test_json_client_receives_json_lines() -> None:
    server = ServerHarness(application=KeyValueStore())
    server.requests.on_command = lambda command: server.clients.pending.reply(
        command.client, OpReply(command.client, 1, Value(b"v"))
    )
    client = server.accept()
    lines = b'[100, 2, "demo", "bank", 7]\n[1, 7, 99, 1, 1, [1, "k", "dg=="]]\n[15, 0, '
    client.protocol.dataReceived(lines)
    server.end_turn()
    client.protocol.dataReceived(b'[[7, 2, [0, "k"]]]]\r\nhello\n')
    server.end_turn()
    assert [command.op for _, command in server.requests.submitted] == [Put("k", b"v")]
    assert [read.op for batch in server.requests.read_batches for read in batch.reads] == [Get("k")]
    welcome, result_line, error_line = b"".join(client.written).splitlines()
    assert welcome == b'[101,2,"demo",1,99,1024,true,"",0]'
    assert result_line == b'[2,7,1,[1,"dg=="]]'
    assert error_line.startswith(b'[7,"invalid or unexpected JSON message')
    assert client.is_half_closed


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        pytest.param({"cluster": "other"}, "cluster", id="another cluster"),
        pytest.param({"application": "kv"}, "application", id="another application"),
        pytest.param({"version": 7}, "version", id="another version"),
    ],
)
def test_rejected_client_receives_reason(fields: dict[str, Any], reason: str) -> None:
    server = ServerHarness()
    client = server.accept()
    client.feed_frames(encode(client_hello(**fields)), deposit_request())
    assert rejection_reason(client) == reason
    assert client.is_half_closed
    assert server.requests.submitted == []
    assert server.connections.rejection_counts == {("client", reason): 1}


def test_user_is_limited_to_own_sessions_and_disconnected_on_deletion() -> None:
    server = ServerHarness()
    server.clients.users.apply(UserChange("", 1, "set", "ann"))

    def connect_as_ann() -> FakeTransport:
        client = server.accept()
        client.principal = Principal("demo", "user", "ann", 5)
        client.feed_frames(encode(client_hello()))
        server.end_turn()
        return client

    attacker = connect_as_ann()
    handshake_reply, _ = read_handshake(attacker)
    assert handshake_reply == UserWelcome(PROTOCOL_VERSION, "demo", NODE_1, 99, LIMITS.session_window, True, user=1)
    for payload in (
        deposit_request(client=7),
        encode(ReadRequestBatch(0, (ReadRequest(CLIENT_ID, 1, BankOp(BALANCE, 17)),))),
    ):
        attacker = connect_as_ann()
        attacker.feed_frames(payload)
        server.end_turn()
        assert attacker.is_half_closed
    assert server.requests.submitted == server.requests.read_batches == []
    legitimate, operator = connect_as_ann(), server.accept_client()
    legitimate.feed_frames(deposit_request(client=make_session_id(1, 7)))
    server.end_turn()
    assert len(server.requests.submitted) == 1
    server.clients.users.apply(UserChange("", 9, "delete", "ann"))
    assert (legitimate.is_half_closed, operator.is_half_closed) == (True, False), "revocation must be immediate"
    assert rejection_reason(connect_as_ann()) == "certificate"


@pytest.mark.parametrize(("is_current", "permissions"), [(True, ()), (True, ("all",)), (False, ())])
def test_subscription_is_denied_only_from_current_state(is_current: bool, permissions: tuple[str, ...]) -> None:
    class PrivateChat(Chat):
        def __init__(self) -> None:
            super().__init__()
            self.messages = Topics("messages", ChatMessage, permissions="read {topic}", prefix="")

    server = ServerHarness(get_state_machine_class(PrivateChat)())
    server.clients.availability.start_barrier = lambda: lambda: is_current and server.clock.seconds() > 0.5
    server.clients.users.apply(UserChange("", 1, "set", "ann"))
    client = server.accept_client(Principal("demo", "user", "ann", 5))
    client.feed_frames(encode(Subscribe("room", 0)))
    server.clients.users.apply(UserChange("", 2, "set", "ann", permissions=permissions))
    server.clock.pump([0.1] * 30)
    assert client.is_half_closed
    is_denied = format_subscription_denial("room").encode() in b"".join(client.written)
    assert is_denied == (is_current and not permissions)


def test_members_are_not_announced_as_revoked() -> None:
    """Simulate a restored cluster that reuses a node ID revoked in the original cluster."""
    server = ServerHarness()
    for node in NODE_2, 4:
        server.clients.users.apply(UserChange("", 1, "revoke", f"node-{node}"))
    assert read_handshake(server.accept_client()).later_frames == [encode(MembershipUpdate((), revoked=(4,)))]


def test_token_and_password_authentication_with_lockout_and_revocation() -> None:
    server = ServerHarness()
    users = server.clients.users

    def log_in(token: str) -> str:
        handshake_reply = read_handshake(server.accept_client(ANONYMOUS, token=token)).reply
        return (
            handshake_reply.text
            if isinstance(handshake_reply, HandshakeRejected)
            else f"user {getattr(handshake_reply, 'user', 0)}"
        )

    users.apply(UserChange("", 1, "set", "ann"))
    for kind, token, expires_ms in (
        ("token", "ann:a", 1 << 50),
        ("token", "ann:old", 1),
        ("password", "ann:password", 0),
    ):
        users.apply(UserChange("", 2, kind, "ann", (), hash_token(token), expires_ms))  # type: ignore[arg-type]
    assert log_in("") == "authentication requires a certificate for this cluster or a token"
    assert [log_in("ann:a"), log_in("ann:password")] == ["user 1"] * 2
    assert log_in("ann:old").startswith("token for ann expired on 19")
    for _ in range(3 * FAILED_LOGINS_MAX):
        assert log_in("ann:0") == "invalid or revoked password or token"
    assert log_in("ann:password") == "user 1", "retries of one credential count as one guess"
    password_client = server.accept_client(ANONYMOUS, token="ann:password")
    for guess in range(FAILED_LOGINS_MAX):
        assert log_in(f"ann:{guess}") == "invalid or revoked password or token"
    assert log_in("ann:password") == log_in("ann:new") == "too many failed login attempts; try again in a minute"
    assert log_in("ann:a") == "user 1", "tokens are exempt from the lockout"
    for index in range(USERS_MAX):  # Trying many user names must not reset the counter.
        with suppress(AuthenticationError):
            server.clients.authenticator.authenticate(ANONYMOUS, f"{index}:x")
    assert "too many" in log_in("ann:password")
    users.apply(UserChange("", 2, "set", "bob"))
    assert not password_client.is_half_closed, "a lockout must not close existing connections"
    server.clock.advance(60)
    assert log_in("ann:password") == "user 1"
    token_client = server.accept_client(ANONYMOUS, token="ann:a")
    users.apply(UserChange("", 3, "revoke", "ann"))
    assert token_client.is_half_closed
    assert log_in("ann:a") == log_in("ann:password") == "invalid or revoked password or token"


# Requests and replies


def test_requests_reach_driver_with_original_encoding() -> None:
    server = ServerHarness()
    client = server.accept_client()
    client.feed_frames(deposit_request(1), deposit_request(2))
    assert [raw for raw, _ in server.requests.submitted] == [deposit_request(1), deposit_request(2)]
    assert [command.seq for _, command in server.requests.submitted] == [1, 2]


def test_requests_pipelined_with_handshake_are_admitted() -> None:
    server = ServerHarness()
    client = server.accept()
    client.feed_frames(encode(client_hello()), deposit_request(1))
    assert len(server.requests.submitted) == 1


def test_replies_of_one_turn_share_one_write() -> None:
    server = ServerHarness()
    client = server.accept_client()
    client.written.clear()
    client.feed_frames(*(deposit_request(seq) for seq in range(1, 101)))
    for seq in range(1, 101):
        server.clients.pending.reply(7, make_reply(seq))
    server.end_turn()
    assert len(client.written) == 1
    assert [_reply_decoder.decode(payload) for payload in client.written_frames()] == [
        round_trip(make_reply(seq)) for seq in range(1, 101)
    ]


def test_reply_is_routed_to_latest_connection() -> None:
    server = ServerHarness()
    old, new = server.accept_client(), server.accept_client()
    old.feed_frames(deposit_request(1))
    new.feed_frames(deposit_request(1))
    server.clients.pending.reply(7, make_reply(1))
    server.end_turn()
    assert replies(old) == []
    assert replies(new) == [round_trip(make_reply(1))]
    old.feed_frames(deposit_request(2))
    server.clients.pending.reply(7, make_reply(2))
    server.end_turn()
    assert replies(old) == [round_trip(make_reply(2))]


def test_connection_multiplexes_sessions() -> None:
    server = ServerHarness()
    client = server.accept_client()
    client.feed_frames(deposit_request(1, client=7), deposit_request(1, client=8))
    assert server.clients.pending.is_connected(7)
    assert server.clients.pending.is_connected(8)
    server.clients.pending.reply(8, make_reply(1, client=8))
    server.clients.pending.reply(7, make_reply(1, client=7))
    server.end_turn()
    assert replies(client) == [round_trip(make_reply(1, 8)), round_trip(make_reply(1, 7))]
    assert server.metrics.client_requests["deposit", "ok"] == 2


def test_reply_to_disconnected_client_is_dropped() -> None:
    server = ServerHarness()
    client = server.accept_client()
    client.feed_frames(deposit_request(1))
    client.disconnect()
    server.clients.pending.reply(7, make_reply(1))
    assert not server.clients.pending.is_connected(7)
    assert server.clients.pending.sessions == {}
    assert len(server.clients.streams) == 0


def test_closing_old_connection_keeps_migrated_session() -> None:
    server = ServerHarness()
    old, new = server.accept_client(), server.accept_client()
    old.feed_frames(deposit_request(1))
    new.feed_frames(deposit_request(1))
    old.disconnect()
    server.clients.pending.reply(7, make_reply(1))
    server.end_turn()
    assert replies(new) == [round_trip(make_reply(1))]


@pytest.mark.parametrize(
    ("reply", "outcome"),
    [
        pytest.param(make_reply(1), "ok", id="done"),
        pytest.param(make_reply(1, error="funds"), "rejected", id="application error"),
        pytest.param(Redirect(CLIENT_ID, 1, NODE_2, "x:1"), "redirected", id="redirected"),
        pytest.param(NoLeader(CLIENT_ID, 1, 20, ""), "no_leader", id="no leader"),
        pytest.param(RequestRejected(CLIENT_ID, 1, "overloaded", ""), "overloaded", id="overloaded"),
        pytest.param(RequestRejected(CLIENT_ID, 1, "disk-full", ""), "disk_full", id="disk full"),
        pytest.param(RequestRejected(CLIENT_ID, 1, "expired", ""), "failed", id="session expired"),
        pytest.param(OutcomeUnknown(CLIENT_ID, 1, ""), "unknown", id="outcome unknown"),
    ],
)
def test_outcomes_are_counted_once(reply: Reply, outcome: str) -> None:
    server = ServerHarness()
    client = server.accept_client()
    client.feed_frames(deposit_request(1))
    server.clock.rightNow += 0.005
    for _ in range(2):  # The second reply is a duplicate.
        server.clients.pending.reply(7, reply)
    server.end_turn()
    assert {key: n for key, n in server.metrics.client_requests.items() if n} == {("deposit", outcome): 1}
    assert server.metrics.client_redirects["request"] == (outcome == "redirected")
    assert len(replies(client)) == 2


def test_request_latency_is_recorded() -> None:
    server = ServerHarness()
    client = server.accept_client()
    client.feed_frames(deposit_request(1), deposit_request(2))
    server.on_flush = lambda: [server.clients.pending.reply(7, make_reply(seq)) for seq in (1, 2)] and None
    server.clock.advance(0.005)
    server.turn.schedule_flush()
    server.end_turn()
    durations = server.metrics.client_request_duration["deposit"]
    assert durations.counts == [0, 2, 0, 0]
    assert durations.sum == pytest.approx(0.010)


# Request batches


def encode_batch(*encoded_commands: bytes) -> bytes:
    return b"\x92\x0d\xdc" + len(encoded_commands).to_bytes(2, "big") + b"".join(encoded_commands)


def complete_commands(server: ServerHarness, *pairs: tuple[int, int]) -> None:
    """Report successful results for the (client, seq) pairs as one run."""
    commands = [Command(ClientId(client), -1, seq, 1, BankOp(DEPOSIT, 3, 10)) for client, seq in pairs]
    server.clients.pending.send_results(commands, [BankResult(3, 10)] * len(commands))
    server.end_turn()


def test_batching_client_receives_batched_replies() -> None:
    server = ServerHarness()
    client, unbatched_client = server.accept_client(), server.accept_client(client=9)
    client.feed_frames(encode_batch(deposit_request(1), deposit_request(1, client=8)), deposit_request(2))
    unbatched_client.feed_frames(deposit_request(1, client=9), deposit_request(2, client=9))
    assert [raw for raw, _ in server.requests.submitted[:3]] == [
        deposit_request(1),
        deposit_request(1, client=8),
        deposit_request(2),
    ]
    complete_commands(server, (7, 1), (8, 1), (9, 1), (7, 2), (9, 2))
    (payload,) = read_handshake(client).later_frames
    batched_replies = msgspec.msgpack.decode(payload, type=ReplyBatch[BankResult]).replies
    assert batched_replies == (make_reply(1), make_reply(1, client=8), make_reply(2))
    assert replies(unbatched_client) == [round_trip(make_reply(1, client=9)), round_trip(make_reply(2, client=9))]
    assert server.metrics.client_requests["deposit", "ok"] == 5
    assert sum(server.metrics.client_request_duration["deposit"].counts) == 5


def test_single_reply_is_not_batched() -> None:
    server = ServerHarness()
    client = server.accept_client()
    client.feed_frames(encode_batch(deposit_request(1), deposit_request(2)))
    complete_commands(server, (7, 2))
    assert replies(client) == [round_trip(make_reply(2))]


def test_rejection_is_sent_outside_reply_batch() -> None:
    server = ServerHarness()
    client = server.accept_client()
    client.feed_frames(encode_batch(deposit_request(1), deposit_request(2), deposit_request(3)))
    commands = [Command(CLIENT_ID, -1, seq, 1, BankOp(DEPOSIT, 3, 10)) for seq in (1, 2, 3)]
    server.clients.pending.send_results(
        commands, [BankResult(3, 10), Rejection("stale"), BankResult(3, 10, "insufficient funds")]
    )
    server.end_turn()
    rejected, batch_frame = read_handshake(client).later_frames
    assert _reply_decoder.decode(rejected) == RequestRejected(CLIENT_ID, 2, "stale", REJECTION_MESSAGES["stale"])
    assert [reply.seq for reply in msgspec.msgpack.decode(batch_frame, type=ReplyBatch[BankResult]).replies] == [1, 3]
    counts = {outcome: count for (_, outcome), count in server.metrics.client_requests.items() if count}
    assert counts == {"ok": 1, "failed": 1, "rejected": 1}


def test_large_replies_are_sent_individually() -> None:
    server = ServerHarness()
    client = server.accept_client()
    client.feed_frames(encode_batch(*(deposit_request(seq) for seq in range(1, 51))))
    commands = [Command(CLIENT_ID, -1, seq, 1, BankOp(DEPOSIT, 3, 10)) for seq in range(1, 51)]
    server.clients.pending.send_results(commands, [BankResult(3, 10, "x" * 100_000)] * 50)
    server.end_turn()
    assert [reply.seq for reply in replies(client)] == list(range(1, 51))


@pytest.mark.parametrize(
    "payload",
    [
        pytest.param(encode_batch(deposit_request(1), deposit_request(2)[:-1]), id="truncated command"),
        pytest.param(encode_batch(deposit_request(1), NOOP), id="no-op"),
        pytest.param(encode_batch(deposit_request(1), encode(Subscribe("hall", 0))), id="not a command"),
        pytest.param(encode_batch(), id="empty"),
        pytest.param(encode_batch(*[deposit_request(1)] * (REQUEST_BATCH_MAX + 1)), id="too many"),
        pytest.param(b"\xdc\x00\x02\x0d\x91" + deposit_request(1), id="non-canonical encoding"),
        pytest.param(
            encode_batch(*(deposit_request(1, client=index) for index in range(1, SESSIONS_PER_CONNECTION_MAX + 1))),
            id="too many sessions",
        ),
    ],
)  # fmt: skip
def test_invalid_batch_is_rejected_entirely(payload: bytes) -> None:
    server = ServerHarness()
    client = server.accept_client()
    client.feed_frames(deposit_request(1, client=10**6), payload, deposit_request(3))
    server.end_turn()
    assert [command.client for _, command in server.requests.submitted] == [10**6]
    (reply,) = replies(client)
    assert isinstance(reply, ProtocolError)
    assert client.is_half_closed


# Invalid requests


@pytest.mark.parametrize(
    "payload",
    [
        pytest.param(NOOP, id="no-op"),
        pytest.param(b"\xc1", id="invalid msgpack"),
        pytest.param(encode([1, 7, -1, 1, 1, "deposit"]), id="unknown operation"),
        pytest.param(encode([1, -7, -1, 1, 1, [1, 2, 3]]), id="negative client ID"),
        pytest.param(encode([1, 7, -1, 0, 1, [1, 2, 3]]), id="sequence number 0"),
        pytest.param(encode([2, 7, -1, 1, 1, [1, 2, 3]]), id="wrong tag"),
        pytest.param(encode(make_reply(1)), id="reply"),
        pytest.param(encode(client_hello()), id="second handshake"),
        pytest.param(deposit_request() + deposit_request(), id="two requests in one frame"),
        pytest.param(deposit_request()[:-1], id="truncated"),
        pytest.param(b"\x97" + deposit_request()[1:] + b"\x91" * 900 + b"\xc0", id="extra nested field"),
        pytest.param(b"\x97" + deposit_request()[1:] + b"\x91" * 100_000, id="deep nesting"),
    ],
)  # fmt: skip
def test_invalid_request_closes_only_its_connection(payload: bytes) -> None:
    server = ServerHarness()
    bystander, client = server.accept_client(client=8), server.accept_client()
    client.feed_frames(deposit_request(1), payload, deposit_request(2))
    server.end_turn()
    (reply,) = replies(client)
    assert isinstance(reply, ProtocolError)
    assert reply.text.startswith("invalid request for application 'bank': ")
    assert client.is_half_closed
    assert len(server.requests.submitted) == 1
    assert server.connections.rejection_counts == {("client", "frame"): 1}
    bystander.feed_frames(deposit_request(1, client=8))
    assert len(server.requests.submitted) == 2
    assert server.flush_count > 0


class BrokenLabelBank(Bank):
    """A bank whose metric label hooks raise."""

    def op_name(self, op: BankOp) -> str:
        return super().op_name(op) if op.kind == BALANCE else {}["no name"]

    def outcome(self, result: BankResult) -> str:
        return {}["no name"]


def test_label_hook_exception_does_not_affect_other_clients() -> None:
    server = ServerHarness(application=BrokenLabelBank())
    client, other = server.accept_client(), server.accept_client(client=8)
    client.feed_frames(deposit_request(1))
    other.feed_frames(encode(Command(ClientId(8), -1, 1, 1, BankOp(BALANCE, 3))))
    server.clients.pending.send_results([Command(ClientId(8), -1, 1, 1, BankOp(BALANCE, 3))], [BankResult(3, 10)])
    server.end_turn()
    assert [type(reply) for reply in replies(client)] == [ProtocolError]
    assert [type(reply) for reply in replies(other)] == [OpReply]
    assert server.metrics.application_failures == {"reply": 2}


def test_framing_error_is_reported_to_client() -> None:
    client = ServerHarness().accept_client()
    client.protocol.dataReceived(b"\xff\xff\xff\xff")
    (reply,) = replies(client)
    assert isinstance(reply, ProtocolError)


def test_oversized_command_is_rejected_without_closing() -> None:
    server = ServerHarness()
    client = server.accept_client()
    stream = next(iter(server.clients.streams))
    server.clients.codec.decode = lambda payload: Command(CLIENT_ID, -1, 5, 1, BankOp(DEPOSIT, 3, 10))  # type: ignore[assignment]
    client.feed_frames(encode("x" * NATIVE_COMMAND_BYTES_MAX))
    server.end_turn()
    (reply,) = replies(client)
    assert isinstance(reply, RequestRejected)
    assert (reply.seq, reply.reason) == (5, "invalid")
    assert server.requests.submitted == []
    assert stream.connection.is_open


def test_sessions_per_connection_are_bounded() -> None:
    server = ServerHarness()
    client = server.accept_client()
    client.feed_frames(*(deposit_request(1, client=client_id) for client_id in range(SESSIONS_PER_CONNECTION_MAX + 1)))
    server.end_turn()
    assert len(server.requests.submitted) == SESSIONS_PER_CONNECTION_MAX
    assert client.is_half_closed
    client.disconnect()
    assert server.clients.pending.sessions == {}


def test_session_table_resists_hash_flooding() -> None:
    """Insert IDs along the probe sequence of a dictionary with 2**15 slots.

    Probes cannot be counted, so the test compares lookup times with and without the mask.
    """

    def time_lookups(mask: int) -> float:
        slot, table = 1, {}
        for _ in range(20_000):
            table[slot ^ mask] = None
            slot = (5 * slot + 1) % 2**15
        start = time.perf_counter()
        for index in range(1, 3000):
            table.get((1 + (index << 15)) ^ mask)
        return time.perf_counter() - start

    server = ServerHarness()
    server.accept_client().feed_frames(deposit_request(1, client=1))
    assert list(server.clients.pending.sessions) == [1 ^ server.clients.pending.hash_mask] != [1]
    assert (
        min(time_lookups(server.clients.pending.hash_mask) for _ in range(5))
        < min(time_lookups(0) for _ in range(5)) / 3
    )


# Backpressure


def test_requests_are_queued_while_driver_is_congested() -> None:
    server = ServerHarness()
    clients = [server.accept_client(client=client_id) for client_id in (1, 2)]
    server.requests.is_congested = True
    for client_id, client in enumerate(clients, 1):
        client.feed_frames(deposit_request(1, client_id))
        assert client.is_reading, "reading is paused only when more data arrives"
        client.feed_frames(deposit_request(2, client_id))
        assert not client.is_reading
    assert server.requests.submitted == []
    server.turn.schedule_flush()
    server.end_turn()
    assert server.requests.submitted == []
    server.requests.is_congested = False
    server.turn.schedule_flush()
    server.end_turn()
    assert [(command.client, command.seq) for _, command in server.requests.submitted] == [
        (1, 1),
        (2, 1),
        (1, 2),
        (2, 2),
    ]
    assert all(client.is_reading for client in clients)


def count_keepalives(server: ServerHarness, client: FakeTransport, *, has_progress: bool = False) -> int:
    """Count the keepalives that a client receives in one interval during which disk writes complete.

    If `has_progress` is set, another client gets a reply first.
    """
    if has_progress:
        server.accept_client(client=99).feed_frames(deposit_request(1, 99))
        server.clients.pending.send_results([server.requests.submitted[-1][1]], [BankResult(17, 100)])
        server.end_turn()
    client.written.clear()
    server.requests.durable_write_no += 1
    for _ in range(5):
        server.clock.advance(KEEPALIVE_INTERVAL_S / 4)
        server.clients.send_busy_keepalives()
    server.end_turn()
    frames = list(client.written_frames())
    assert frames == [b"\x92\x0e\x90"] * len(frames)
    return len(frames)


def test_keepalive_requires_load_and_progress() -> None:
    server = ServerHarness()
    waiting_client, idle = server.accept_client(client=7), server.accept_client(client=8)
    waiting_client.feed_frames(deposit_request(1))
    assert count_keepalives(server, waiting_client, has_progress=True) == 1
    assert count_keepalives(server, waiting_client) == 0, "the node made no progress"
    assert count_keepalives(server, waiting_client, has_progress=True) == 1
    assert count_keepalives(server, idle, has_progress=True) == 0
    server.requests.is_busy = False
    assert count_keepalives(server, waiting_client, has_progress=True) == 0, "the node is slow but not busy"
    server.requests.is_busy = True
    server.clients.pending.reply(7, make_reply(1))
    server.end_turn()
    assert count_keepalives(server, waiting_client, has_progress=True) == 0


def test_queued_client_receives_keepalive() -> None:
    server = ServerHarness()
    client = server.accept_client()
    server.requests.is_congested = True
    client.feed_frames(deposit_request(1))
    assert server.requests.submitted == []
    assert count_keepalives(server, client) == 1
    server.requests.leader = NODE_2
    assert count_keepalives(server, client) == 0, "only the leader sends keepalives"


def test_client_receives_keepalives_while_its_upload_is_arriving() -> None:
    server = ServerHarness()
    server.requests.is_busy = False
    client, frame = server.accept_client(), encode_frame(deposit_request(1))
    for byte in frame[:6]:
        client.protocol.dataReceived(bytes([byte]))
        assert count_keepalives(server, client) == 1
    assert count_keepalives(server, client) == 0, "the upload has stalled"


def test_admission_stops_when_driver_is_congested_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.server.clients.admission.BATCH_COST_MAX", 1)
    server = ServerHarness()
    clients = [server.accept_client(client=client_id) for client_id in (1, 2)]
    server.requests.is_congested = True
    for client_id, client in enumerate(clients, 1):
        client.feed_frames(deposit_request(1, client_id))

    def consume_budget(command: Command[Any]) -> None:
        server.requests.is_congested = True

    server.requests.on_command = consume_budget
    for expected_count in (1, 2):
        server.requests.is_congested = False
        server.turn.schedule_flush()
        server.end_turn()
        assert len(server.requests.submitted) == expected_count
    assert [client.is_reading for client in clients] == [True, True]


class ExpensiveReadBank(Bank):
    """A bank in which balance queries cost 100 times as much as other operations."""

    def cost(self, op: BankOp) -> int:
        return 100 if op.kind == BALANCE else 1


def balance_request(seq: int, client: int) -> bytes:
    return encode(Command(ClientId(client), -1, seq, 1, BankOp(BALANCE, 3)))


@pytest.mark.parametrize(
    ("heavy_clients", "requests_per_client"), [(1, 500), (100, 1)], ids=["one long frame", "many connections"]
)
def test_cheap_request_overtakes_expensive_backlog(heavy_clients: int, requests_per_client: int) -> None:
    server = ServerHarness(application=ExpensiveReadBank())
    server.requests.is_congested = True
    for client_id in range(1, heavy_clients + 1):
        server.accept_client(client=client_id).feed_frames(
            encode_batch(*(balance_request(seq, client_id) for seq in range(1, requests_per_client + 1)))
        )
    server.accept_client(client=1000).feed_frames(deposit_request(1, 1000))

    def consume_budget(command: Command[Any]) -> None:
        server.requests.is_congested = True

    server.requests.on_command, server.requests.budget, server.requests.is_congested = consume_budget, 1, False
    server.turn.schedule_flush()
    server.end_turn()
    assert [command.client for _, command in server.requests.submitted] == [1000]
    server.requests.on_command, server.requests.is_congested = lambda command: None, False
    server.turn.schedule_flush()
    server.end_turn()
    assert len(server.requests.submitted) == 1 + heavy_clients * requests_per_client, (
        "all requests must eventually be admitted"
    )


def test_cheap_requests_use_reserved_budget() -> None:
    server = ServerHarness()
    server.requests.budget = 0

    def consume_budget(command: Command[Any]) -> None:
        server.requests.budget -= 1

    server.requests.on_command = consume_budget
    heavy_client = server.accept_client(client=1)
    heavy_client.feed_frames(encode_batch(*(deposit_request(seq, 1) for seq in range(1, 501))))
    clients = [server.accept_client(client=client_id) for client_id in range(2, CHEAP_RESERVE_COST + 102)]
    for client_id, client in enumerate(clients, 2):
        client.protocol.dataReceived(encode_frame(deposit_request(1, client_id)))
    server.end_turn()
    assert len(server.requests.submitted) == CHEAP_RESERVE_COST, "the reserve is bounded"
    assert 1 not in {command.client for _, command in server.requests.submitted}
    server.requests.budget = LIMITS.inflight_cost
    server.turn.schedule_flush()
    server.end_turn()
    assert len(server.requests.submitted) == len(clients) + 500


@pytest.mark.parametrize("is_throttled", [False, True])
def test_cheap_requests_keep_overtaking_only_while_throttled(is_throttled: bool) -> None:
    server = ServerHarness()
    server.requests.budget, server.requests.is_throttled = 0, is_throttled
    server.accept_client(client=1).feed_frames(encode_batch(*(deposit_request(seq, 1) for seq in range(1, 101))))
    light_client = server.accept_client(client=2)
    for seq in range(1, 201):
        light_client.feed_frames(deposit_request(seq, 2))
    assert {command.client for _, command in server.requests.submitted} == {2}
    assert (len(server.requests.submitted) == 200) is is_throttled
    server.requests.budget = LIMITS.inflight_cost
    for _ in range(3):
        server.turn.schedule_flush()
        server.end_turn()
    assert len(server.requests.submitted) == 300


@pytest.mark.parametrize("length", [500, 4000], ids=["whole frames", "split frames"])
@pytest.mark.stage("checks")
def test_work_per_turn_is_bounded_despite_unlimited_budget(length: int) -> None:
    """Model a follower, whose budget is never consumed because it only redirects."""
    server = ServerHarness()
    decoded_sizes: list[int] = []
    per_turn: list[int] = []
    decode = server.clients.codec.decode

    def counting_decode(body: bytes) -> Any:
        decoded_sizes.append(len(body))
        return decode(body)

    def record_turn() -> None:
        per_turn.append(sum(decoded_sizes))
        decoded_sizes.clear()

    server.clients.codec.decode, server.on_flush = counting_decode, record_turn
    clients = [server.accept_client(client=client_id) for client_id in range(1, 31)]
    for client_id, client in enumerate(clients, 1):
        client.protocol.dataReceived(
            encode_frame(encode_batch(*(deposit_request(seq, client_id) for seq in range(1, length + 1))))
        )
    server.end_turn()
    assert len(server.requests.submitted) == 30 * length, "all requests must eventually be admitted"
    assert max(per_turn) < 2 * LIMITS.inflight_cost * DECODE_BYTES_PER_COST


def test_frames_are_parsed_lazily() -> None:
    server = ServerHarness()
    server.requests.is_congested = True
    clients = [server.accept_client(client=client_id) for client_id in range(1, 11)]
    for client_id, client in enumerate(clients, 1):
        client.feed_frames(*(deposit_request(seq, client_id) for seq in range(1, 1001)))
    assert sum(map(len, server.clients.admission.queued_frames.values())) == 10 * FRAMES_PER_TURN_MAX
    assert not any(client.is_reading for client in clients)
    server.requests.is_congested = False
    server.turn.schedule_flush()
    server.end_turn()
    for client_id, client in enumerate(clients, 1):
        assert client.is_reading
        seqs = [command.seq for _, command in server.requests.submitted if command.client == client_id]
        assert seqs == list(range(1, 1001))


def test_framing_error_after_queued_frames_closes_connection_later() -> None:
    server = ServerHarness()
    client = server.accept_client()
    client.protocol.dataReceived(b"".join(encode_frame(deposit_request(seq)) for seq in range(1, 101)) + bytes(4))
    server.end_turn()
    assert len(server.requests.submitted) == 100
    assert client.is_half_closed


def test_subscribe_requests_per_turn_are_bounded() -> None:
    server = ServerHarness(application=make_chat())
    subscription_counts: list[int] = []
    server.on_flush = lambda: subscription_counts.append(server.metrics.subscriptions)
    for client_id in range(1, 101):
        client = server.accept_client(client=client_id)
        client.protocol.dataReceived(b"".join(encode_frame(encode(Subscribe(f"room {room}", 0))) for room in range(60)))
    server.end_turn()
    assert subscription_counts[-1] == 6000
    assert max(after - before for before, after in pairwise(subscription_counts)) <= LIMITS.inflight_cost


def test_removed_node_rejects_subscriptions() -> None:
    server = ServerHarness(application=make_chat())
    server.clients.availability.is_removed = lambda: True
    client = server.accept_client()
    client.feed_frames(encode(Subscribe("hall", 0)))
    server.end_turn()
    assert not replies(client)
    assert client.is_half_closed


def test_expensive_frame_is_split_in_order() -> None:
    server = ServerHarness(application=ExpensiveReadBank())
    client = server.accept_client()
    costs: list[int] = []
    on_requests = server.requests.on_requests
    server.requests.budget = 300

    def record_cost(body: bytes, commands: Any, cost: int) -> None:
        costs.append(cost)
        on_requests(body, commands, cost)

    server.requests.on_requests = record_cost  # type: ignore[method-assign]
    client.feed_frames(encode_batch(*(balance_request(seq, 7) for seq in range(1, 101))), deposit_request(101))
    server.end_turn()
    assert [command.seq for _, command in server.requests.submitted] == list(range(1, 102))
    assert max(costs) <= 300 + 100
    assert client.is_reading


def test_new_requests_wait_behind_queued_requests() -> None:
    server = ServerHarness()
    client = server.accept_client()
    server.requests.is_congested = True
    client.feed_frames(deposit_request(1))
    client.feed_frames(deposit_request(2))
    assert server.requests.submitted == []
    server.requests.is_congested = False
    server.turn.schedule_flush()
    server.end_turn()
    assert [command.seq for _, command in server.requests.submitted] == [1, 2]


def test_queued_requests_keep_order_across_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.server.clients.admission.BATCH_COST_MAX", 1)
    server = ServerHarness()
    client = server.accept_client()
    server.requests.is_congested = True
    for seq in (1, 2, 3):
        client.feed_frames(deposit_request(seq))

    def consume_budget(command: Command[Any]) -> None:
        server.requests.is_congested = command.seq < 3

    server.requests.on_command = consume_budget
    for expected_count in (1, 2, 3):
        server.requests.is_congested = False
        server.turn.schedule_flush()
        server.end_turn()
        assert [command.seq for _, command in server.requests.submitted] == list(range(1, expected_count + 1))
        assert client.is_reading is (expected_count == 3)


def test_queued_requests_are_dropped_on_disconnect() -> None:
    server = ServerHarness()
    client = server.accept_client()
    server.requests.is_congested = True
    client.feed_frames(deposit_request(1))
    client.disconnect()
    server.requests.is_congested = False
    server.turn.schedule_flush()
    server.end_turn()
    assert server.requests.submitted == []


def test_framing_error_during_congestion_closes_connection() -> None:
    server = ServerHarness()
    client = server.accept_client()
    server.requests.is_congested = True
    client.protocol.dataReceived(b"\xff\xff\xff\xff")
    server.requests.is_congested = False
    server.turn.schedule_flush()
    server.end_turn()
    assert client.is_half_closed
    assert client.is_reading, "reading must resume to detect the close"


def test_output_backpressure_pauses_reading() -> None:
    server = ServerHarness()
    client = server.accept_client()
    client.protocol.pauseProducing()
    assert not client.is_reading
    client.protocol.resumeProducing()
    assert client.is_reading


def test_slow_reader_is_disconnected() -> None:
    server = ServerHarness()
    client, bystander = server.accept_client(), server.accept_client(client=8)
    client.feed_frames(deposit_request(1))
    bystander.feed_frames(deposit_request(1, client=8))
    client.protocol.pauseProducing()
    large_reply = make_reply(1, error="x" * 100_000)
    for _ in range(CLIENT_BUFFER_BYTES_MAX // 100_000 + 5):
        server.clients.pending.reply(7, large_reply)
        server.clients.pending.reply(8, make_reply(1, client=8))
    server.end_turn()
    assert client.is_aborted
    assert server.connections.rejection_counts == {("client", "slow"): 1}
    assert not bystander.is_aborted
    assert replies(bystander)


def test_reply_burst_does_not_disconnect_fast_reader() -> None:
    server = ServerHarness()
    client = server.accept_client()
    client.feed_frames(deposit_request(1))
    large_reply = make_reply(1, error="x" * 100_000)
    count = 2 * CLIENT_BUFFER_BYTES_MAX // 100_000
    for _ in range(count):
        server.clients.pending.reply(7, large_reply)
    server.end_turn()
    assert len(replies(client)) == count


def kv_request(op: KvOp, seq: int, client: int = 7) -> bytes:
    return encode(Command(ClientId(client), -1, seq, 1, op))


def test_full_reply_buffer_rejects_reads_but_not_writes() -> None:
    server = ServerHarness(application=KeyValueStore())
    client = server.accept_client()
    count = CLIENT_BUFFER_BYTES_MAX // 100_000
    for seq in range(1, count + 1):
        client.feed_frames(kv_request(Get("a"), seq))
    client.feed_frames(kv_request(Put("a", b""), count + 1))
    client.protocol.pauseProducing()  # Keep the output buffered.
    for seq in range(1, count + 1):
        server.clients.pending.reply(7, OpReply(CLIENT_ID, seq, Value(b"x" * 100_000)))
    server.clients.pending.reply(7, OpReply(CLIENT_ID, count + 1, Stored()))
    client.protocol.resumeProducing()
    server.end_turn()
    decoded = [
        msgspec.msgpack.decode(payload, type=OpReply[Any] | RequestRejected)
        for payload in read_handshake(client).later_frames
    ]
    assert not client.is_aborted
    assert [reply.seq for reply in decoded] == [*range(1, count + 2)]
    rejected = [reply for reply in decoded if isinstance(reply, RequestRejected)]
    assert count // 3 < len(rejected) < count
    assert {reply.reason for reply in rejected} == {"overloaded"}
    assert isinstance(decoded[-1], OpReply), "an applied write must always get its result"


def test_migrated_read_does_not_disable_reply_batching() -> None:
    server = ServerHarness(application=KeyValueStore())
    old, new = server.accept_client(), server.accept_client()
    old.feed_frames(kv_request(Get("a"), 1))
    new.feed_frames(kv_request(Put("a", b""), 2))
    read = server.requests.submitted[0][1]
    server.clients.pending.send_results([read], [Value(None)])
    server.end_turn()
    assert len(read_handshake(new).later_frames) == 1
    commands = tuple(Command(ClientId(8), -1, seq, 1, Put("a", b"")) for seq in (1, 2))
    old.feed_frames(encode(RequestBatch(commands)))
    server.clients.pending.send_results(commands, [Stored()] * 2)
    server.end_turn()
    assert len(read_handshake(old).later_frames) == 1, "the replies must share a frame"


def test_read_index_replies_use_originating_connection() -> None:
    server = ServerHarness()
    client, other = server.accept_client(), server.accept_client()
    client.feed_frames(
        encode(
            ReadRequestBatch(
                0, (ReadRequest(CLIENT_ID, 1, BankOp(BALANCE, 3)), ReadRequest(ClientId(8), 1, BankOp(BALANCE, 4)))
            )
        )
    )
    other.feed_frames(deposit_request(2))  # The same session writes on another connection.
    server.end_turn()
    (batch,) = server.requests.read_batches
    assert (batch.max_staleness_ms, batch.cost) == (0, 2)
    batch.send_results([BankResult(3, 10), Rejection("failed")])
    server.end_turn()
    assert replies(client) == [
        RequestRejected(ClientId(8), 1, "failed", REJECTION_MESSAGES["failed"]),
        round_trip(make_reply(1)),
    ]
    assert replies(other) == []
    assert server.metrics.client_requests["balance", "ok"] == server.metrics.client_requests["balance", "failed"] == 1


def test_leader_only_reads_are_redirected_by_followers() -> None:
    server = ServerHarness()
    client = server.accept_client()
    for leader in NO_NODE, NODE_2, NODE_1:
        server.requests.leader = leader
        client.feed_frames(encode(ReadRequestBatch(LEADER_ONLY, (ReadRequest(CLIENT_ID, 1, BankOp(BALANCE, 3)),))))
        server.end_turn()
    assert [(type(reply), reply.seq) for reply in replies(client)] == [(NoLeader, 1), (Redirect, 0), (Redirect, 1)]
    assert [batch.max_staleness_ms for batch in server.requests.read_batches] == [0]


def test_write_in_read_request_is_protocol_error() -> None:
    server = ServerHarness()
    client = server.accept_client()
    client.feed_frames(
        encode(
            ReadRequestBatch(
                0, (ReadRequest(CLIENT_ID, 1, BankOp(BALANCE, 3)), ReadRequest(CLIENT_ID, 2, BankOp(DEPOSIT, 3, 1)))
            )
        )
    )
    server.end_turn()
    assert not server.requests.read_batches
    assert "may write" in msgspec.msgpack.decode(read_handshake(client).later_frames[-1], type=ProtocolError).text


def test_expensive_reads_are_split_into_batches() -> None:
    server = ServerHarness(application=KeyValueStore())
    client = server.accept_client()
    client.feed_frames(
        encode(ReadRequestBatch(5, tuple(ReadRequest(CLIENT_ID, seq, List(limit=1000)) for seq in range(1, 100))))
    )
    server.end_turn()
    batches = server.requests.read_batches
    assert [read.seq for batch in batches for read in batch.reads] == [*range(1, 100)]
    assert len(batches) > 20 and {batch.max_staleness_ms for batch in batches} == {5}


@pytest.mark.parametrize("length", range(80, 100))
def test_split_reads_are_not_split_again(length: int) -> None:
    """Cover frame sizes at which an underestimated cost would cause endless splitting."""
    server = ServerHarness(application=KeyValueStore())
    client = server.accept_client()
    client.feed_frames(
        encode(ReadRequestBatch(5, tuple(ReadRequest(CLIENT_ID, seq, Get("k" * length)) for seq in range(1, 101))))
    )
    client.feed_frames(encode(ReadRequestBatch(5, (ReadRequest(CLIENT_ID, 101, Get("k")),))))
    for _ in range(5):
        server.end_turn()
    assert [read.seq for batch in server.requests.read_batches for read in batch.reads] == [*range(1, 102)]


def test_disconnected_queued_clients_are_freed() -> None:
    server = ServerHarness()
    server.requests.is_congested = True
    stream_refs: list[weakref.ref[Any]] = []
    for _ in range(100):
        client = server.accept_client()
        client.feed_frames(deposit_request(1))
        server.end_turn()
        stream_refs.append(weakref.ref(client.protocol.handler))
        client.disconnect()
    del client
    assert sum(stream() is not None for stream in stream_refs) < 20


# Shutdown


def test_draining_node_rejects_requests_and_connections() -> None:
    server = ServerHarness()
    client = server.accept_client()
    server.clients.availability.drain_causes.add(DrainCause.STOPPING)
    client.feed_frames(deposit_request(1))
    server.end_turn()
    (reply,) = replies(client)
    assert isinstance(reply, NoLeader)
    assert (reply.seq, reply.text) == (1, "node 1 is stopping; try another node")
    assert server.requests.submitted == []
    assert rejection_reason(server.accept_client()) == "full"
