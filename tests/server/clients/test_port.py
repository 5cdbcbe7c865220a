"""The client port: greetings, requests in, replies out, and what happens when somebody does not keep up."""

import time
import weakref
from contextlib import suppress
from itertools import pairwise
from typing import Any

import msgspec
import pytest

from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, Bank, BankOp, BankResult
from paxos_twisted.apps.chat.state_machine import Chat
from paxos_twisted.apps.kv.state_machine import Done, Get, KeyValueStore, KvOp, List, Put, Value
from paxos_twisted.common.limits import (
    BUNDLE_MAX,
    CLIENT_BUFFER_BYTES_MAX,
    COMMAND_BYTES_MAX,
    GUESSES_MAX,
    LIMITS,
    PRICE_FOR_LITTLE,
    SESSIONS_PER_CONNECTION_MAX,
    USERS_MAX,
)
from paxos_twisted.common.principal import Stranger, Who
from paxos_twisted.common.types import NO_NODE, ClientId, NodeId
from paxos_twisted.consensus.engine import LinkState
from paxos_twisted.protocol.client import (
    AT_LEADER,
    REFUSALS,
    Answer,
    AnswerBundle,
    Bundle,
    Follow,
    Members,
    NoLeader,
    ProtocolError,
    Read,
    Reads,
    Redirect,
    Refused,
    Reply,
    Unknown,
)
from paxos_twisted.protocol.command import NOOP, Command, Refusal, UserChange
from paxos_twisted.protocol.frames import frame
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientWelcome, Rejected, UserWelcome
from paxos_twisted.security.identity import GUEST
from paxos_twisted.server.clients.admission import BYTES_PER_LOOK, CUT_AT_ONCE
from paxos_twisted.server.clients.client_stream import RETRY_AFTER_MS
from paxos_twisted.server.clients.port import ELECTION_S, WORKING_S
from paxos_twisted.statemachine.users import digest_of, session_id
from tests.server.helpers import (
    ME,
    THREE,
    TWO,
    FakeTransport,
    Shell,
    client_hello,
    encode,
    read_greeting,
    rejection,
    request,
)

_reply = msgspec.msgpack.Decoder(Answer | Refused | Redirect | NoLeader | Unknown | ProtocolError)
SEVEN = ClientId(7)


def replies(transport: FakeTransport) -> list[Reply]:
    """What a client has got behind its welcome."""
    return [_reply.decode(payload) for payload in read_greeting(transport).rest]


def answer(seq: int, client: int = 7, balance: int = 10, error: str | None = None) -> Answer:
    return Answer(ClientId(client), seq, BankResult(3, balance, error))


def on_wire(reply: Any) -> Reply:
    return _reply.decode(encode(reply))


# Greeting


def test_a_client_is_welcomed_with_what_a_session_needs() -> None:
    client = Shell().accept_client()
    greeting, rest = read_greeting(client)
    assert greeting == ClientWelcome(PROTOCOL_VERSION, "demo", ME, 99, LIMITS.session_window, reads=True)
    assert rest == [], "the leader has nothing to add"


@pytest.mark.parametrize(
    ("leader", "said"),
    [
        pytest.param(TWO, Redirect(SEVEN, 0, TWO, "127.0.0.1:7102"), id="a follower names the leader"),
        pytest.param(THREE, Redirect(SEVEN, 0, THREE, "127.0.0.1:7103"), id="whoever it is"),
        pytest.param(
            NO_NODE, NoLeader(SEVEN, 0, RETRY_AFTER_MS, "node 1 knows no leader now"), id="or says that there is none"
        ),
    ],
)
def test_where_to_go_is_said_on_connecting(leader: NodeId, said: Reply) -> None:
    shell = Shell()
    shell.requests.leader = leader
    assert replies(shell.accept_client()) == [said]
    assert shell.metrics.client_redirects["connect"] == (leader != NO_NODE)


@pytest.mark.parametrize("end", ["another leads", "this node leads", "the leader is back", "nobody comes"])
def test_requests_wait_for_a_moment_when_the_connection_to_the_leader_is_lost(end: str) -> None:
    shell = Shell()
    shell.requests.leader = THREE
    client = shell.accept_client()
    shell.clients.on_link(TWO, LinkState.LOST)
    assert not shell.clients.arrivals.is_held
    shell.clients.on_link(THREE, LinkState.LOST)
    client.say(encode(Command(SEVEN, 0, 1, 1, BankOp(DEPOSIT, 1, 1))))
    for leader in THREE, NO_NODE:
        shell.requests.leader = leader
        shell.turn.soon()
        shell.end_turn()
    assert not shell.requests.taken
    shell.requests.leader = {"another leads": TWO, "this node leads": ME}.get(end, THREE)
    if end == "nobody comes":
        shell.clock.advance(ELECTION_S)
    shell.clients.on_link(THREE, LinkState.UP if end == "the leader is back" else LinkState.REFUSED)
    shell.turn.soon()
    shell.end_turn()
    assert len(shell.requests.taken) == 1


def test_who_begins_with_a_line_of_json_gets_lines() -> None:
    shell = Shell(application=KeyValueStore())
    shell.requests.on_each = lambda command: shell.clients.reply(command.client, Answer(command.client, 1, Value(b"v")))
    client = shell.accept()
    lines = b'[100, 2, "demo", "bank", 7]\n[1, 7, 99, 1, 1, [1, "k", "dg=="]]\n[15, 0, '
    client.protocol.dataReceived(lines)
    shell.end_turn()
    client.protocol.dataReceived(b'[[7, 2, [0, "k"]]]]\r\nhello\n')
    shell.end_turn()
    assert [command.op for _, command in shell.requests.taken] == [Put("k", b"v")]
    assert [read.op for asked in shell.requests.reads for read in asked.reads] == [Get("k")]
    welcome, answered, wrong = b"".join(client.written).splitlines()
    assert welcome == b'[101,2,"demo",1,99,1024,true]'
    assert answered == b'[2,7,1,[1,"dg=="]]'
    assert wrong.startswith(b'[7,"this line is no message')
    assert client.is_half_closed


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        pytest.param({"cluster": "other"}, "cluster", id="another cluster"),
        pytest.param({"application": "kv"}, "application", id="another application"),
        pytest.param({"version": 7}, "version", id="another version"),
    ],
)
def test_a_rejected_client_is_told_why(fields: dict[str, Any], reason: str) -> None:
    shell = Shell()
    client = shell.accept()
    client.say(encode(client_hello(**fields)), request())
    assert rejection(client) == reason
    assert client.is_half_closed
    assert shell.requests.taken == []
    assert shell.connections.rejected == {("client", reason): 1}


def test_a_user_speaks_for_his_own_sessions_until_he_is_removed() -> None:
    shell = Shell()
    shell.clients.users.apply(UserChange("", 1, "set", "ann"))

    def ann() -> FakeTransport:
        client = shell.accept()
        client.who = Who("demo", "user", "ann", 5)
        client.say(encode(client_hello()))
        shell.end_turn()
        return client

    thief = ann()
    greeting, _ = read_greeting(thief)
    assert greeting == UserWelcome(PROTOCOL_VERSION, "demo", ME, 99, LIMITS.session_window, True, 1)
    for steal in request(client=7), encode(Reads(0, (Read(SEVEN, 1, BankOp(BALANCE, 17)),))):
        thief = ann()
        thief.say(steal)
        shell.end_turn()
        assert thief.is_half_closed
    assert shell.requests.taken == shell.requests.reads == []
    honest, operator = ann(), shell.accept_client()
    honest.say(request(client=session_id(1, 7)))
    shell.end_turn()
    assert len(shell.requests.taken) == 1
    shell.clients.users.apply(UserChange("", 9, "remove", "ann"))
    assert (honest.is_half_closed, operator.is_half_closed) == (True, False), "in the same turn"
    assert rejection(ann()) == "certificate"


def test_clients_are_not_told_to_distrust_a_member() -> None:
    """A cluster that was made from a backup may have a member with an id that was logged out in the old one."""
    shell = Shell()
    for node in TWO, 4:
        shell.clients.users.apply(UserChange("", 1, "log-out", f"node-{node}"))
    assert read_greeting(shell.accept_client()).rest == [encode(Members((), revoked=(4,)))]


def test_a_token_or_a_password_lets_a_user_in_until_he_is_logged_out() -> None:
    shell = Shell()
    users = shell.clients.users

    def come(token: str) -> str:
        greeting = read_greeting(shell.accept_client(GUEST, token=token)).greeting
        return greeting.text if isinstance(greeting, Rejected) else f"user {getattr(greeting, 'user', 0)}"

    users.apply(UserChange("", 1, "set", "ann"))
    for kind, token, ends_ms in ("token", "ann:a", 1 << 50), ("token", "ann:old", 1), ("password", "ann:word", 0):
        users.apply(UserChange("", 2, kind, "ann", (), digest_of(token), ends_ms))  # type: ignore[arg-type]
    assert come("") == "it has neither a certificate of this cluster nor a token"
    assert [come("ann:a"), come("ann:word")] == ["user 1"] * 2
    assert come("ann:old") == "this token of ann ended on 1 January 1970"
    inside = shell.accept_client(GUEST, token="ann:word")
    for guess in range(GUESSES_MAX):
        assert come(f"ann:{guess}") == "this is no password or token of ann, or not any more"
    assert come("ann:word") == come("ann:9") == "there were too many wrong passwords for ann; wait a minute"
    assert come("ann:a") == "user 1", "nobody guesses those"
    for number in range(USERS_MAX):  # whoever tries many names makes no room for more guesses
        with suppress(Stranger):
            shell.clients.log_in.number_of(GUEST, f"{number}:x")
    assert "too many" in come("ann:word")
    users.apply(UserChange("", 2, "set", "bob"))
    assert not inside.is_half_closed, "guesses of others end no connection"
    shell.clock.advance(60)
    assert come("ann:word") == "user 1"
    here = shell.accept_client(GUEST, token="ann:a")
    users.apply(UserChange("", 3, "log-out", "ann"))
    assert here.is_half_closed
    assert come("ann:a") == come("ann:word") == "this is no password or token of ann, or not any more"


# Requests and replies


def test_requests_reach_the_driver_as_the_bytes_that_came() -> None:
    shell = Shell()
    client = shell.accept_client()
    client.say(request(1), request(2))
    assert [raw for raw, _ in shell.requests.taken] == [request(1), request(2)]
    assert [command.seq for _, command in shell.requests.taken] == [1, 2]


def test_requests_behind_the_greeting_in_the_same_chunk_are_taken() -> None:
    shell = Shell()
    client = shell.accept()
    client.say(encode(client_hello()), request(1))
    assert len(shell.requests.taken) == 1


def test_a_turn_writes_all_replies_of_a_client_at_once() -> None:
    shell = Shell()
    client = shell.accept_client()
    client.written.clear()
    client.say(*(request(seq) for seq in range(1, 101)))
    for seq in range(1, 101):
        shell.clients.reply(7, answer(seq))
    shell.end_turn()
    assert len(client.written) == 1
    assert [_reply.decode(payload) for payload in client.heard()] == [on_wire(answer(seq)) for seq in range(1, 101)]


def test_a_reply_goes_where_its_client_asked_last() -> None:
    shell = Shell()
    old, new = shell.accept_client(), shell.accept_client()
    old.say(request(1))
    new.say(request(1))
    shell.clients.reply(7, answer(1))
    shell.end_turn()
    assert replies(old) == []
    assert replies(new) == [on_wire(answer(1))]
    old.say(request(2))
    shell.clients.reply(7, answer(2))
    shell.end_turn()
    assert replies(old) == [on_wire(answer(2))]


def test_one_connection_may_speak_for_many_clients() -> None:
    shell = Shell()
    client = shell.accept_client()
    client.say(request(1, client=7), request(1, client=8))
    assert shell.clients.is_here(7)
    assert shell.clients.is_here(8)
    shell.clients.reply(8, answer(1, client=8))
    shell.clients.reply(7, answer(1, client=7))
    shell.end_turn()
    assert replies(client) == [on_wire(answer(1, 8)), on_wire(answer(1, 7))]
    assert shell.metrics.client_requests["deposit", "ok"] == 2


def test_a_reply_for_a_client_that_has_gone_is_dropped() -> None:
    shell = Shell()
    client = shell.accept_client()
    client.say(request(1))
    client.lose()
    shell.clients.reply(7, answer(1))
    assert not shell.clients.is_here(7)
    assert shell.clients.callers == {}
    assert len(shell.clients.streams) == 0


def test_a_lost_connection_does_not_take_its_client_away_from_a_newer_one() -> None:
    shell = Shell()
    old, new = shell.accept_client(), shell.accept_client()
    old.say(request(1))
    new.say(request(1))
    old.lose()
    shell.clients.reply(7, answer(1))
    shell.end_turn()
    assert replies(new) == [on_wire(answer(1))]


@pytest.mark.parametrize(
    ("reply", "outcome"),
    [
        pytest.param(answer(1), "ok", id="done"),
        pytest.param(answer(1, error="funds"), "rejected", id="the bank says no"),
        pytest.param(Redirect(SEVEN, 1, TWO, "x:1"), "redirected", id="redirected"),
        pytest.param(NoLeader(SEVEN, 1, 20, ""), "no_leader", id="no leader"),
        pytest.param(Refused(SEVEN, 1, "overloaded", ""), "overloaded", id="overloaded"),
        pytest.param(Refused(SEVEN, 1, "disk-full", ""), "disk_full", id="disk full"),
        pytest.param(Refused(SEVEN, 1, "expired", ""), "refused", id="session expired"),
        pytest.param(Unknown(SEVEN, 1, ""), "unknown", id="fate unknown"),
    ],
)
def test_outcomes_are_counted_once(reply: Reply, outcome: str) -> None:
    shell = Shell()
    client = shell.accept_client()
    client.say(request(1))
    shell.clock.rightNow += 0.005
    for _ in range(2):  # the second one answers a repetition
        shell.clients.reply(7, reply)
    shell.end_turn()
    assert {key: n for key, n in shell.metrics.client_requests.items() if n} == {("deposit", outcome): 1}
    assert shell.metrics.client_redirects["request"] == (outcome == "redirected")
    assert len(replies(client)) == 2


def test_the_time_from_request_to_answer_is_measured() -> None:
    shell = Shell()
    client = shell.accept_client()
    client.say(request(1), request(2))
    shell.on_flush = lambda: [shell.clients.reply(7, answer(seq)) for seq in (1, 2)] and None
    shell.clock.advance(0.005)
    shell.turn.soon()
    shell.end_turn()
    durations = shell.metrics.client_request_duration["deposit"]
    assert durations.counts == [0, 2, 0, 0]
    assert durations.sum == pytest.approx(0.010)


# Bundles


def bundled(*raws: bytes) -> bytes:
    return b"\x92\x0d\xdc" + len(raws).to_bytes(2, "big") + b"".join(raws)


def applied(shell: Shell, *pairs: tuple[int, int]) -> None:
    """Commands, as (client, seq), were decided in one run and done."""
    commands = [Command(ClientId(client), -1, seq, 1, BankOp(DEPOSIT, 3, 10)) for client, seq in pairs]
    shell.clients.answer(commands, [BankResult(3, 10)] * len(commands))
    shell.end_turn()


def test_who_bundles_its_commands_gets_bundles_of_answers() -> None:
    shell = Shell()
    client, plain = shell.accept_client(), shell.accept_client(client=9)
    client.say(bundled(request(1), request(1, client=8)), request(2))
    plain.say(request(1, client=9), request(2, client=9))
    assert [raw for raw, _ in shell.requests.taken[:3]] == [request(1), request(1, client=8), request(2)]
    applied(shell, (7, 1), (8, 1), (9, 1), (7, 2), (9, 2))
    (payload,) = read_greeting(client).rest
    answers = msgspec.msgpack.decode(payload, type=AnswerBundle[BankResult]).answers
    assert answers == (answer(1), answer(1, client=8), answer(2))
    assert replies(plain) == [on_wire(answer(1, client=9)), on_wire(answer(2, client=9))]
    assert shell.metrics.client_requests["deposit", "ok"] == 5
    assert sum(shell.metrics.client_request_duration["deposit"].counts) == 5


def test_a_single_answer_needs_no_bundle() -> None:
    shell = Shell()
    client = shell.accept_client()
    client.say(bundled(request(1), request(2)))
    applied(shell, (7, 2))
    assert replies(client) == [on_wire(answer(2))]


def test_a_refusal_stands_beside_the_answers() -> None:
    shell = Shell()
    client = shell.accept_client()
    client.say(bundled(request(1), request(2), request(3)))
    commands = [Command(SEVEN, -1, seq, 1, BankOp(DEPOSIT, 3, 10)) for seq in (1, 2, 3)]
    shell.clients.answer(
        commands, [BankResult(3, 10), Refusal("stale"), BankResult(3, 10, "account 3 holds too little")]
    )
    shell.end_turn()
    refused, rest = read_greeting(client).rest
    assert _reply.decode(refused) == Refused(SEVEN, 2, "stale", REFUSALS["stale"])
    assert [each.seq for each in msgspec.msgpack.decode(rest, type=AnswerBundle[BankResult]).answers] == [1, 3]
    counts = {outcome: number for (_, outcome), number in shell.metrics.client_requests.items() if number}
    assert counts == {"ok": 1, "refused": 1, "rejected": 1}


def test_long_answers_leave_one_by_one() -> None:
    shell = Shell()
    client = shell.accept_client()
    client.say(bundled(*(request(seq) for seq in range(1, 51))))
    commands = [Command(SEVEN, -1, seq, 1, BankOp(DEPOSIT, 3, 10)) for seq in range(1, 51)]
    shell.clients.answer(commands, [BankResult(3, 10, "x" * 100_000)] * 50)
    shell.end_turn()
    assert [reply.seq for reply in replies(client)] == list(range(1, 51))


@pytest.mark.parametrize(
    "payload",
    [
        pytest.param(bundled(request(1), request(2)[:-1]), id="a command cut short"),
        pytest.param(bundled(request(1), NOOP), id="a no-op"),
        pytest.param(bundled(request(1), encode(Follow("hall", 0))), id="something else than commands"),
        pytest.param(bundled(), id="nothing"),
        pytest.param(bundled(*[request(1)] * (BUNDLE_MAX + 1)), id="too many"),
        pytest.param(b"\xdc\x00\x02\x0d\x91" + request(1), id="the right thing in other bytes"),
        pytest.param(
            bundled(*(request(1, client=number) for number in range(1, SESSIONS_PER_CONNECTION_MAX + 1))),
            id="more clients than a connection may speak for",
        ),
    ],
)  # fmt: skip
def test_a_bundle_is_taken_as_a_whole_or_not_at_all(payload: bytes) -> None:
    shell = Shell()
    client = shell.accept_client()
    client.say(request(1, client=10**6), payload, request(3))
    shell.end_turn()
    assert [command.client for _, command in shell.requests.taken] == [10**6]
    (reply,) = replies(client)
    assert isinstance(reply, ProtocolError)
    assert client.is_half_closed


# What is no request


@pytest.mark.parametrize(
    "payload",
    [
        pytest.param(NOOP, id="the no-op, which only proposers make"),
        pytest.param(b"\xc1", id="a byte that msgpack does not know"),
        pytest.param(encode([1, 7, -1, 1, 1, "deposit"]), id="an operation of no application"),
        pytest.param(encode([1, -7, -1, 1, 1, [1, 2, 3]]), id="a negative client"),
        pytest.param(encode([1, 7, -1, 0, 1, [1, 2, 3]]), id="sequence number 0"),
        pytest.param(encode([2, 7, -1, 1, 1, [1, 2, 3]]), id="another tag"),
        pytest.param(encode(answer(1)), id="an answer"),
        pytest.param(encode(client_hello()), id="a second greeting"),
        pytest.param(request() + request(), id="two requests in one frame"),
        pytest.param(request()[:-1], id="a request cut short"),
        pytest.param(b"\x97" + request()[1:] + b"\x91" * 900 + b"\xc0", id="a nested seventh field"),
        pytest.param(b"\x97" + request()[1:] + b"\x91" * 100_000, id="a field nested a hundred thousand deep"),
    ],
)  # fmt: skip
def test_what_is_no_request_ends_that_connection_only(payload: bytes) -> None:
    shell = Shell()
    bystander, client = shell.accept_client(client=8), shell.accept_client()
    client.say(request(1), payload, request(2))
    shell.end_turn()
    (reply,) = replies(client)
    assert isinstance(reply, ProtocolError)
    assert reply.text.startswith("this is no request of the application 'bank': ")
    assert client.is_half_closed
    assert len(shell.requests.taken) == 1
    assert shell.connections.rejected == {("client", "frame"): 1}
    bystander.say(request(1, client=8))
    assert len(shell.requests.taken) == 2
    assert shell.flushes > 0


class SpeechlessBank(Bank):
    """Does not know what anything is called."""

    def op_name(self, op: BankOp) -> str:
        return super().op_name(op) if op.kind == BALANCE else {}["no name"]

    def outcome(self, result: BankResult) -> str:
        return {}["no name"]


def test_an_application_that_raises_when_it_is_asked_for_names_harms_nobody_else() -> None:
    shell = Shell(application=SpeechlessBank())
    client, other = shell.accept_client(), shell.accept_client(client=8)
    client.say(request(1))
    other.say(encode(Command(ClientId(8), -1, 1, 1, BankOp(BALANCE, 3))))
    shell.clients.answer([Command(ClientId(8), -1, 1, 1, BankOp(BALANCE, 3))], [BankResult(3, 10)])
    shell.end_turn()
    assert [type(reply) for reply in replies(client)] == [ProtocolError]
    assert [type(reply) for reply in replies(other)] == [Answer]
    assert shell.metrics.application_failures == {"answer": 2}


def test_a_broken_stream_is_answered_and_closed() -> None:
    client = Shell().accept_client()
    client.protocol.dataReceived(b"\xff\xff\xff\xff")
    (reply,) = replies(client)
    assert isinstance(reply, ProtocolError)


def test_a_command_that_is_too_large_is_refused_by_name() -> None:
    shell = Shell()
    client = shell.accept_client()
    stream = next(iter(shell.clients.streams))
    shell.clients.decode = lambda payload: Command(SEVEN, -1, 5, 1, BankOp(DEPOSIT, 3, 10))  # type: ignore[assignment]
    client.say(encode("x" * COMMAND_BYTES_MAX))
    shell.end_turn()
    (reply,) = replies(client)
    assert isinstance(reply, Refused)
    assert (reply.seq, reply.reason) == (5, "invalid")
    assert shell.requests.taken == []
    assert stream.connection.is_open


def test_a_connection_speaks_for_a_bounded_number_of_clients() -> None:
    shell = Shell()
    client = shell.accept_client()
    client.say(*(request(1, client=number) for number in range(SESSIONS_PER_CONNECTION_MAX + 1)))
    shell.end_turn()
    assert len(shell.requests.taken) == SESSIONS_PER_CONNECTION_MAX
    assert client.is_half_closed
    client.lose()
    assert shell.clients.callers == {}


def test_nobody_can_choose_ids_that_make_others_hard_to_find() -> None:
    """These lie in the order in which a dictionary of 2 ** 15 places looks for an entry: each look-up of another one
    walks along them. (Steps cannot be counted; what is compared takes the same machine the same time.)"""

    def walk(mask: int) -> float:
        place, table = 1, {}
        for _ in range(20_000):
            table[place ^ mask] = None
            place = (5 * place + 1) % 2**15
        start = time.perf_counter()
        for number in range(1, 3000):
            table.get((1 + (number << 15)) ^ mask)
        return time.perf_counter() - start

    shell = Shell()
    shell.accept_client().say(request(1, client=1))
    assert list(shell.clients.callers) == [1 ^ shell.clients.mask] != [1]
    assert min(walk(shell.clients.mask) for _ in range(5)) < min(walk(0) for _ in range(5)) / 3


# Back-pressure


def test_when_the_driver_is_congested_clients_wait_and_nothing_is_lost() -> None:
    shell = Shell()
    clients = [shell.accept_client(client=number) for number in (1, 2)]
    shell.requests.is_congested = True
    for number, client in enumerate(clients, 1):
        client.say(request(1, number))
        assert client.is_reading, "most clients say no more, and a pause costs two system calls"
        client.say(request(2, number))
        assert not client.is_reading
    assert shell.requests.taken == []
    shell.turn.soon()
    shell.end_turn()
    assert shell.requests.taken == []
    shell.requests.is_congested = False
    shell.turn.soon()
    shell.end_turn()
    assert [(command.client, command.seq) for _, command in shell.requests.taken] == [(1, 1), (2, 1), (1, 2), (2, 2)]
    assert all(client.is_reading for client in clients)


def reassurances(shell: Shell, client: FakeTransport, *, answers: bool = False) -> int:
    """How often a client is told to be patient while WORKING_S passes and the disk works. `answers`: somebody else is
    answered."""
    if answers:
        shell.accept_client(client=99).say(request(1, 99))
        shell.clients.answer([shell.requests.taken[-1][1]], [BankResult(17, 100)])
        shell.end_turn()
    client.written.clear()
    shell.requests.writes_done += 1
    for _ in range(5):
        shell.clock.advance(WORKING_S / 4)
        shell.clients.reassure()
    shell.end_turn()
    heard = list(client.heard())
    assert heard == [b"\x92\x0e\x90"] * len(heard)
    return len(heard)


def test_who_waits_only_because_much_is_asked_is_told_so() -> None:
    shell = Shell()
    asking, idle = shell.accept_client(client=7), shell.accept_client(client=8)
    asking.say(request(1))
    assert reassurances(shell, asking, answers=True) == 1
    assert reassurances(shell, asking) == 0, "nobody is answered: better ask another node"
    assert reassurances(shell, asking, answers=True) == 1
    assert reassurances(shell, idle, answers=True) == 0
    shell.requests.has_much_to_do = False
    assert reassurances(shell, asking, answers=True) == 0, "this node is slow: another one may do better"
    shell.requests.has_much_to_do = True
    shell.clients.reply(7, answer(1))
    shell.end_turn()
    assert reassurances(shell, asking, answers=True) == 0


def test_who_is_not_even_read_is_told_to_be_patient_too() -> None:
    shell = Shell()
    client = shell.accept_client()
    shell.requests.is_congested = True
    client.say(request(1))
    assert shell.requests.taken == []
    assert reassurances(shell, client) == 1
    shell.requests.leader = TWO
    assert reassurances(shell, client) == 0, "it had better look for the leader"


def test_held_clients_are_taken_one_by_one_until_the_driver_has_enough_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.server.clients.admission.TAKEN_AT_ONCE", 1)
    shell = Shell()
    clients = [shell.accept_client(client=number) for number in (1, 2)]
    shell.requests.is_congested = True
    for number, client in enumerate(clients, 1):
        client.say(request(1, number))

    def fill(command: Command[Any]) -> None:
        shell.requests.is_congested = True

    shell.requests.on_each = fill
    for taken in (1, 2):
        shell.requests.is_congested = False
        shell.turn.soon()
        shell.end_turn()
        assert len(shell.requests.taken) == taken
    assert [client.is_reading for client in clients] == [True, True]


class DearBank(Bank):
    """To ask for a balance is expensive."""

    def price(self, op: BankOp) -> int:
        return 100 if op.kind == BALANCE else 1


def enquiry(seq: int, client: int) -> bytes:
    return encode(Command(ClientId(client), -1, seq, 1, BankOp(BALANCE, 3)))


@pytest.mark.parametrize(("strangers", "each"), [(1, 500), (100, 1)], ids=["one long frame", "many connections"])
def test_who_asks_for_little_is_next_however_much_others_ask_for(strangers: int, each: int) -> None:
    shell = Shell(application=DearBank())
    shell.requests.is_congested = True
    for number in range(1, strangers + 1):
        shell.accept_client(client=number).say(bundled(*(enquiry(seq, number) for seq in range(1, each + 1))))
    shell.accept_client(client=1000).say(request(1, 1000))

    def fill(command: Command[Any]) -> None:
        shell.requests.is_congested = True

    shell.requests.on_each, shell.requests.price_max, shell.requests.is_congested = fill, 1, False
    shell.turn.soon()
    shell.end_turn()
    assert [command.client for _, command in shell.requests.taken] == [1000]
    shell.requests.on_each, shell.requests.is_congested = lambda command: None, False
    shell.turn.soon()
    shell.end_turn()
    assert len(shell.requests.taken) == 1 + strangers * each, "everybody gets there"


def test_who_asks_for_little_does_not_wait_until_what_others_asked_for_is_done() -> None:
    shell = Shell()
    shell.requests.price_max = 0

    def fill(command: Command[Any]) -> None:
        shell.requests.price_max -= 1

    shell.requests.on_each = fill
    many = shell.accept_client(client=1)
    many.say(bundled(*(request(seq, 1) for seq in range(1, 501))))
    clients = [shell.accept_client(client=number) for number in range(2, PRICE_FOR_LITTLE + 102)]
    for number, client in enumerate(clients, 2):
        client.protocol.dataReceived(frame(request(1, number)))
    shell.end_turn()
    assert len(shell.requests.taken) == PRICE_FOR_LITTLE, "even of little there can be too much"
    assert 1 not in {command.client for _, command in shell.requests.taken}
    shell.requests.price_max = LIMITS.price_open
    shell.turn.soon()
    shell.end_turn()
    assert len(shell.requests.taken) == len(clients) + 500


@pytest.mark.parametrize("is_outrun", [False, True])
def test_little_requests_keep_passing_a_dear_one_only_while_it_has_no_room_anyway(is_outrun: bool) -> None:
    shell = Shell()
    shell.requests.price_max, shell.requests.is_outrun = 0, is_outrun
    shell.accept_client(client=1).say(bundled(*(request(seq, 1) for seq in range(1, 101))))
    modest = shell.accept_client(client=2)
    for seq in range(1, 201):
        modest.say(request(seq, 2))
    assert {command.client for _, command in shell.requests.taken} == {2}
    assert (len(shell.requests.taken) == 200) is is_outrun
    shell.requests.price_max = LIMITS.price_open
    for _ in range(3):
        shell.turn.soon()
        shell.end_turn()
    assert len(shell.requests.taken) == 300


@pytest.mark.parametrize("length", [500, 4000], ids=["taken as they come", "cut first"])
def test_a_turn_takes_in_only_so_much_even_if_the_driver_has_always_room(length: int) -> None:
    """As that of a node which only says who leads."""
    shell = Shell()
    looked_at: list[int] = []
    per_turn: list[int] = []
    decode = shell.clients.decode

    def look(body: bytes) -> Any:
        looked_at.append(len(body))
        return decode(body)

    def end() -> None:
        per_turn.append(sum(looked_at))
        looked_at.clear()

    shell.clients.decode, shell.on_flush = look, end
    clients = [shell.accept_client(client=number) for number in range(1, 31)]
    for number, client in enumerate(clients, 1):
        client.protocol.dataReceived(frame(bundled(*(request(seq, number) for seq in range(1, length + 1)))))
    shell.end_turn()
    assert len(shell.requests.taken) == 30 * length, "everybody gets there"
    assert max(per_turn) < 2 * LIMITS.price_open * BYTES_PER_LOOK


def test_what_a_read_brings_is_cut_into_frames_as_they_are_taken() -> None:
    """A read may bring thousands of frames, and a turn thousands of reads."""
    shell = Shell()
    shell.requests.is_congested = True
    clients = [shell.accept_client(client=number) for number in range(1, 11)]
    for number, client in enumerate(clients, 1):
        client.say(*(request(seq, number) for seq in range(1, 1001)))
    assert sum(map(len, shell.clients.arrivals.waiting.values())) == 10 * CUT_AT_ONCE
    assert not any(client.is_reading for client in clients)
    shell.requests.is_congested = False
    shell.turn.soon()
    shell.end_turn()
    for number, client in enumerate(clients, 1):
        assert client.is_reading
        taken = [command.seq for _, command in shell.requests.taken if command.client == number]
        assert taken == list(range(1, 1001))


def test_nonsense_behind_frames_that_wait_ends_its_connection_when_they_are_taken() -> None:
    shell = Shell()
    client = shell.accept_client()
    client.protocol.dataReceived(b"".join(frame(request(seq)) for seq in range(1, 101)) + bytes(4))
    shell.end_turn()
    assert len(shell.requests.taken) == 100
    assert client.is_half_closed


def test_a_turn_takes_in_only_so_many_wishes_to_follow() -> None:
    shell = Shell(application=Chat())
    wishes: list[int] = []
    shell.on_flush = lambda: wishes.append(shell.metrics.feed_followers)
    for number in range(1, 101):
        client = shell.accept_client(client=number)
        client.protocol.dataReceived(b"".join(frame(encode(Follow(f"room {room}", 0))) for room in range(60)))
    shell.end_turn()
    assert wishes[-1] == 6000
    assert max(after - before for before, after in pairwise(wishes)) <= LIMITS.price_open


def test_a_node_that_has_left_tells_no_events() -> None:
    shell = Shell(application=Chat())
    shell.clients.has_left = lambda: True
    client = shell.accept_client()
    client.say(encode(Follow("hall", 0)))
    shell.end_turn()
    assert not replies(client)
    assert client.is_half_closed


def test_a_frame_that_asks_for_much_is_taken_in_parts_and_in_order() -> None:
    shell = Shell(application=DearBank())
    client = shell.accept_client()
    prices: list[int] = []
    on_requests = shell.requests.on_requests
    shell.requests.price_max = 300

    def take(body: bytes, commands: Any, price: int) -> None:
        prices.append(price)
        on_requests(body, commands, price)

    shell.requests.on_requests = take  # type: ignore[method-assign]
    client.say(bundled(*(enquiry(seq, 7) for seq in range(1, 101))), request(101))
    shell.end_turn()
    assert [command.seq for _, command in shell.requests.taken] == list(range(1, 102))
    assert max(prices) <= 300 + 100
    assert client.is_reading


def test_what_comes_behind_held_requests_waits_behind_them() -> None:
    shell = Shell()
    client = shell.accept_client()
    shell.requests.is_congested = True
    client.say(request(1))
    client.say(request(2))
    assert shell.requests.taken == []
    shell.requests.is_congested = False
    shell.turn.soon()
    shell.end_turn()
    assert [command.seq for _, command in shell.requests.taken] == [1, 2]


def test_held_requests_that_are_too_many_at_once_stay_in_order(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.server.clients.admission.TAKEN_AT_ONCE", 1)
    shell = Shell()
    client = shell.accept_client()
    shell.requests.is_congested = True
    for seq in (1, 2, 3):
        client.say(request(seq))

    def fill(command: Command[Any]) -> None:
        shell.requests.is_congested = command.seq < 3

    shell.requests.on_each = fill
    for taken in (1, 2, 3):
        shell.requests.is_congested = False
        shell.turn.soon()
        shell.end_turn()
        assert [command.seq for _, command in shell.requests.taken] == list(range(1, taken + 1))
        assert client.is_reading is (taken == 3)


def test_a_held_client_that_goes_away_is_forgotten() -> None:
    shell = Shell()
    client = shell.accept_client()
    shell.requests.is_congested = True
    client.say(request(1))
    client.lose()
    shell.requests.is_congested = False
    shell.turn.soon()
    shell.end_turn()
    assert shell.requests.taken == []


def test_nonsense_that_was_held_ends_its_connection_later() -> None:
    shell = Shell()
    client = shell.accept_client()
    shell.requests.is_congested = True
    client.protocol.dataReceived(b"\xff\xff\xff\xff")
    shell.requests.is_congested = False
    shell.turn.soon()
    shell.end_turn()
    assert client.is_half_closed
    assert client.is_reading, "else its end would never be seen"


def test_a_client_that_does_not_read_its_answers_is_not_read() -> None:
    shell = Shell()
    client = shell.accept_client()
    client.protocol.pauseProducing()
    assert not client.is_reading
    client.protocol.resumeProducing()
    assert client.is_reading


def test_a_client_that_never_reads_its_answers_is_cut_off_and_others_are_not() -> None:
    shell = Shell()
    client, bystander = shell.accept_client(), shell.accept_client(client=8)
    client.say(request(1))
    bystander.say(request(1, client=8))
    client.protocol.pauseProducing()
    big = answer(1, error="x" * 100_000)
    for _ in range(CLIENT_BUFFER_BYTES_MAX // 100_000 + 5):
        shell.clients.reply(7, big)
        shell.clients.reply(8, answer(1, client=8))
    shell.end_turn()
    assert client.is_aborted
    assert shell.connections.rejected == {("client", "slow"): 1}
    assert not bystander.is_aborted
    assert replies(bystander)


def test_many_large_answers_in_one_turn_are_no_reason_to_cut_a_client_off_that_reads() -> None:
    shell = Shell()
    client = shell.accept_client()
    client.say(request(1))
    big = answer(1, error="x" * 100_000)
    count = 2 * CLIENT_BUFFER_BYTES_MAX // 100_000
    for _ in range(count):
        shell.clients.reply(7, big)
    shell.end_turn()
    assert len(replies(client)) == count


def kv_request(op: KvOp, seq: int, client: int = 7) -> bytes:
    return encode(Command(ClientId(client), -1, seq, 1, op))


def test_reads_that_ask_for_more_than_is_kept_come_again_and_writes_are_answered() -> None:
    shell = Shell(application=KeyValueStore())
    client = shell.accept_client()
    count = CLIENT_BUFFER_BYTES_MAX // 100_000
    for seq in range(1, count + 1):
        client.say(kv_request(Get("a"), seq))
    client.say(kv_request(Put("a", b""), count + 1))
    client.protocol.pauseProducing()  # what is sent stays with us
    for seq in range(1, count + 1):
        shell.clients.reply(7, Answer(SEVEN, seq, Value(b"x" * 100_000)))
    shell.clients.reply(7, Answer(SEVEN, count + 1, Done()))
    client.protocol.resumeProducing()
    shell.end_turn()
    said = [msgspec.msgpack.decode(payload, type=Answer[Any] | Refused) for payload in read_greeting(client).rest]
    assert not client.is_aborted
    assert [reply.seq for reply in said] == [*range(1, count + 2)]
    refused = [reply for reply in said if isinstance(reply, Refused)]
    assert count // 3 < len(refused) < count
    assert {reply.reason for reply in refused} == {"overloaded"}
    assert isinstance(said[-1], Answer), "a write was applied: it is answered, whatever waits"


def test_a_read_that_is_answered_elsewhere_costs_its_connection_nothing_later() -> None:
    shell = Shell(application=KeyValueStore())
    old, new = shell.accept_client(), shell.accept_client()
    old.say(kv_request(Get("a"), 1))
    new.say(kv_request(Put("a", b""), 2))
    read = shell.requests.taken[0][1]
    shell.clients.answer([read], [Value(None)])
    shell.end_turn()
    assert len(read_greeting(new).rest) == 1
    two = tuple(Command(ClientId(8), -1, seq, 1, Put("a", b"")) for seq in (1, 2))
    old.say(encode(Bundle(two)))
    shell.clients.answer(two, [Done()] * 2)
    shell.end_turn()
    assert len(read_greeting(old).rest) == 1, "answers of one turn share a frame again"


def test_reads_that_need_no_slot_are_answered_over_their_own_connection() -> None:
    shell = Shell()
    client, other = shell.accept_client(), shell.accept_client()
    client.say(encode(Reads(0, (Read(SEVEN, 1, BankOp(BALANCE, 3)), Read(ClientId(8), 1, BankOp(BALANCE, 4))))))
    other.say(request(2))  # the same client writes over another one
    shell.end_turn()
    (asked,) = shell.requests.reads
    assert (asked.age_ms, asked.price) == (0, 2)
    asked.answer([BankResult(3, 10), Refusal("failed")])
    shell.end_turn()
    assert replies(client) == [Refused(ClientId(8), 1, "failed", REFUSALS["failed"]), on_wire(answer(1))]
    assert replies(other) == []
    assert shell.metrics.client_requests["balance", "ok"] == shell.metrics.client_requests["balance", "refused"] == 1


def test_reads_may_be_for_the_leader_only() -> None:
    shell = Shell()
    spare = shell.accept_client()
    for leader in NO_NODE, TWO, ME:
        shell.requests.leader = leader
        spare.say(encode(Reads(AT_LEADER, (Read(SEVEN, 1, BankOp(BALANCE, 3)),))))
        shell.end_turn()
    assert [(type(reply), reply.seq) for reply in replies(spare)] == [(NoLeader, 1), (Redirect, 1)]
    assert [asked.age_ms for asked in shell.requests.reads] == [0]


def test_a_read_that_would_write_is_a_protocol_error() -> None:
    shell = Shell()
    client = shell.accept_client()
    client.say(encode(Reads(0, (Read(SEVEN, 1, BankOp(BALANCE, 3)), Read(SEVEN, 2, BankOp(DEPOSIT, 3, 1))))))
    shell.end_turn()
    assert not shell.requests.reads
    assert "may write" in msgspec.msgpack.decode(read_greeting(client).rest[-1], type=ProtocolError).text


def test_reads_that_cost_much_are_taken_a_few_at_a_time() -> None:
    shell = Shell(application=KeyValueStore())
    client = shell.accept_client()
    client.say(encode(Reads(5, tuple(Read(SEVEN, seq, List(limit=1000)) for seq in range(1, 100)))))
    shell.end_turn()
    asked = shell.requests.reads
    assert [read.seq for one in asked for read in one.reads] == [*range(1, 100)]
    assert len(asked) > 20 and {one.age_ms for one in asked} == {5}


@pytest.mark.parametrize("length", range(80, 100))
def test_reads_are_cut_once_however_long_they_are(length: int) -> None:
    """A part that is found to cost more than was said when it was cut would be cut again, for ever."""
    shell = Shell(application=KeyValueStore())
    client = shell.accept_client()
    client.say(encode(Reads(5, tuple(Read(SEVEN, seq, Get("k" * length)) for seq in range(1, 101)))))
    client.say(encode(Reads(5, (Read(SEVEN, 101, Get("k")),))))
    for _ in range(5):
        shell.end_turn()
    assert [read.seq for one in shell.requests.reads for read in one.reads] == [*range(1, 102)]


def test_nothing_is_kept_of_clients_that_go_while_they_wait() -> None:
    shell = Shell()
    shell.requests.is_congested = True
    gone: list[weakref.ref[Any]] = []
    for _ in range(100):
        client = shell.accept_client()
        client.say(request(1))
        shell.end_turn()
        gone.append(weakref.ref(client.protocol.role))
        client.lose()
    del client
    assert sum(stream() is not None for stream in gone) < 20


# Stopping


def test_a_stopping_node_sends_clients_elsewhere() -> None:
    shell = Shell()
    client = shell.accept_client()
    shell.clients.is_draining = True
    client.say(request(1))
    shell.end_turn()
    (reply,) = replies(client)
    assert isinstance(reply, NoLeader)
    assert (reply.seq, reply.text) == (1, "node 1 is stopping; ask another node")
    assert shell.requests.taken == []
    assert rejection(shell.accept_client()) == "full"
