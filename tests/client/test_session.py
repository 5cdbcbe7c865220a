"""A session ends each request once, whatever the nodes do."""

import io
from collections.abc import Callable, Iterable
from typing import Any

import pytest
from rich.console import Console
from twisted.internet.defer import Deferred

from paxos_twisted.apps.bank.cli import BANK
from paxos_twisted.apps.bank.state_machine import DEPOSIT, BankOp, BankResult
from paxos_twisted.common.limits import COMMAND_BYTES_MAX
from paxos_twisted.common.types import ClientId
from paxos_twisted.protocol.client import Answer, NoLeader, ProtocolError, Refused, Unknown
from paxos_twisted.protocol.command import CLIENT_ID_MAX
from paxos_twisted.protocol.frames import frame
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientHello, ClientWelcome, Rejected
from paxos_twisted_client.cli.repl import Manual
from paxos_twisted_client.connection import (
    CLOSED,
    ERROR,
    NO_LEADER,
    REDIRECT,
    TIMEOUT_DIAL,
    TIMEOUT_READ,
    TIMEOUT_WRITE,
)
from paxos_twisted_client.session import Request
from tests.client.harness import OP, Stage, never_reached, reconnects, redirected_forever

# One trouble at the first node, then the second one answers.


def redirect_on_connect(stage: Stage) -> None:
    first, second, _ = stage.nodes
    first.welcome(first.redirection(second))
    assert first.hears_requests() == []


def redirect_on_request(stage: Stage) -> None:
    first, second, _ = stage.nodes
    first.welcome()
    (command,) = first.hears_requests()
    first.redirect(command, second)


def redirect_behind_the_welcome(stage: Stage) -> None:
    first, second, _ = stage.nodes
    first.welcome()
    (command,) = first.hears_requests()
    first.say(first.redirection(second))
    assert not second.is_dialled, "the request under way gets its own reply"
    first.redirect(command, second)


def no_leader_on_connect(stage: Stage) -> None:
    stage.nodes[0].welcome(NoLeader(ClientId(0), 0, 50, "an election runs"))


def no_leader_on_request(stage: Stage) -> None:
    first = stage.nodes[0].welcome()
    first.no_leader(*first.hears_requests(), retry_after_ms=50)


def unknown(stage: Stage) -> None:
    first = stage.nodes[0].welcome()
    (command,) = first.hears_requests()
    first.say(Unknown(command.client, command.seq, "deposed"))


def dial_refused(stage: Stage) -> None:
    stage.nodes[0].refuse()


def dial_unanswered(stage: Stage) -> None:
    stage.run(0.499)
    assert not stage.nodes[1].is_dialled
    stage.run(0.002)


def no_welcome(stage: Stage) -> None:
    stage.nodes[0].accept()
    stage.run(0.501)


def silence(stage: Stage) -> None:
    stage.nodes[0].welcome()
    stage.run(0.999)
    assert not stage.nodes[1].is_dialled
    stage.run(0.002)


def stuck_write(stage: Stage) -> None:
    wire = stage.nodes[0].welcome().wire
    assert wire is not None
    wire.protocol.pauseProducing()
    stage.run(1.001)


def closed_before_welcome(stage: Stage) -> None:
    stage.nodes[0].accept().close()


def closed_after_request(stage: Stage) -> None:
    stage.nodes[0].welcome().close()


def reset_after_request(stage: Stage) -> None:
    stage.nodes[0].welcome().reset()


def rejected(stage: Stage) -> None:
    stage.nodes[0].accept().say(Rejected("full", "too many connections"))


def other_cluster(stage: Stage) -> None:
    stage.nodes[0].accept().say(ClientWelcome(PROTOCOL_VERSION, "other", stage.nodes[0].node, 3, 10))


def garbage_for_a_welcome(stage: Stage) -> None:
    stage.nodes[0].accept().say_bytes(frame(b"\xc1garbage"))


def garbage_for_an_answer(stage: Stage) -> None:
    stage.nodes[0].welcome().say_bytes(frame(b"\x93\x02\x01"))


def answer_of_a_wrong_type(stage: Stage) -> None:
    first = stage.nodes[0].welcome()
    (command,) = first.hears_requests()
    first.say(Answer(command.client, command.seq, "much money"))


def endless_frame(stage: Stage) -> None:
    stage.nodes[0].welcome().say_bytes(b"\xff\xff\xff\xff")


def protocol_error(stage: Stage) -> None:
    stage.nodes[0].welcome().say(ProtocolError("what?"))


TROUBLES: list[tuple[str, Callable[[Stage], None], str, bool]] = [
    ("a redirect on connecting is followed before a request is sent", redirect_on_connect, REDIRECT, False),
    ("a redirect on a request is followed", redirect_on_request, REDIRECT, False),
    ("a redirect behind the welcome waits for the request's own", redirect_behind_the_welcome, REDIRECT, False),
    ("no leader on connecting: the next node is asked at once", no_leader_on_connect, NO_LEADER, False),
    ("no leader on a request: the next node is asked at once", no_leader_on_request, NO_LEADER, False),
    ("unknown: the request is repeated elsewhere and in doubt", unknown, NO_LEADER, True),
    ("a closed port: the next node is asked at once", dial_refused, ERROR, False),
    ("a dial that nobody answers is given up after the dial timeout", dial_unanswered, TIMEOUT_DIAL, False),
    ("a node that accepts but does not welcome is given up, too", no_welcome, TIMEOUT_DIAL, False),
    ("a silent node is left after the read timeout", silence, TIMEOUT_READ, True),
    ("a node that takes no bytes is left after the write timeout", stuck_write, TIMEOUT_WRITE, True),
    ("a connection closed before the welcome", closed_before_welcome, CLOSED, False),
    ("a connection closed after the request was sent", closed_after_request, CLOSED, True),
    ("a connection reset after the request was sent", reset_after_request, ERROR, True),
    ("a node that is full", rejected, ERROR, False),
    ("a node of another cluster", other_cluster, ERROR, False),
    ("garbage instead of a welcome", garbage_for_a_welcome, ERROR, False),
    ("garbage instead of an answer", garbage_for_an_answer, ERROR, True),
    ("an answer of a wrong type", answer_of_a_wrong_type, ERROR, True),
    ("a frame that is too long", endless_frame, ERROR, True),
    ("a node that does not understand us", protocol_error, ERROR, True),
]


@pytest.mark.parametrize(("trouble", "cause", "doubt"), [row[1:] for row in TROUBLES], ids=[row[0] for row in TROUBLES])
def test_after_trouble_the_next_node_gets_the_same_request(
    stage: Stage, trouble: Callable[[Stage], None], cause: str, doubt: bool
) -> None:
    session = stage.pool.session()
    request = stage.submit(session, OP)
    first, second, third = stage.nodes
    assert stage.dialled == [first]
    trouble(stage)
    assert reconnects(stage) == {cause: 1}
    assert stage.dialled == [second]
    second.welcome()
    (command,) = second.hears_requests()
    assert (command.client, command.seq, command.op) == (session.client, 1, OP)
    assert request.in_doubt is doubt
    assert request.outcome is None
    second.answer(command)
    assert request.outcome == "ok"
    assert request.result == BankResult(17, 7)
    assert not third.dialled
    assert reconnects(stage) == {cause: 1}
    assert stage.pool.leader == "node 2 at 10.0.0.1:7102"


def test_hello_names_cluster_application_and_client_and_nothing_precedes_the_welcome(stage: Stage) -> None:
    session = stage.pool.session()
    stage.submit(session, OP)
    first = stage.nodes[0].accept()
    assert first.hears() == [ClientHello(PROTOCOL_VERSION, "demo", "bank", session.client)]
    assert first.wire is not None
    assert (first.wire.no_delay, first.wire.keep_alive) == (True, True)
    first.welcome(applied=41)
    (command,) = first.hears()
    assert (command.birth, command.seq, command.ack) == (41, 1, 1)
    assert 0 < command.client <= CLIENT_ID_MAX


def test_a_repeated_request_is_the_same_bytes_although_more_is_applied_and_answered_meanwhile(stage: Stage) -> None:
    session = stage.pool.session()
    stage.submit(session, OP)
    stage.submit(session, OP)
    first, second, _ = stage.nodes
    one, two = first.welcome(applied=41).hears_requests()
    first.answer(one)
    first.reset()
    assert (two.birth, two.ack) == (41, 1)
    assert second.welcome(applied=99).hears_requests() == [two]


# Outcomes when time runs out.


def refused_forever(stage: Stage) -> None:
    first = stage.nodes[0]
    if first.is_dialled:
        first.welcome()
    for command in first.hears_requests():
        first.say(Refused(command.client, command.seq, "disk-full", "no space left"))


def silent_forever(stage: Stage) -> None:
    for node in stage.nodes:
        if node.is_dialled:
            node.welcome()


def reset_once(stage: Stage) -> None:
    if stage.nodes[0].dialled == 1 and stage.nodes[0].is_dialled:
        stage.nodes[0].welcome().reset()
    never_reached(stage)


def unknown_once(stage: Stage) -> None:
    first = stage.nodes[0]
    if first.dialled == 1 and first.is_dialled:
        first.welcome()
        (command,) = first.hears_requests()
        first.say(Unknown(command.client, command.seq, "deposed"))
    elif first.is_connected:
        for command in first.hears_requests():
            first.no_leader(command)
    never_reached(stage)


@pytest.mark.parametrize(
    ("play", "outcome", "reason"),
    [
        pytest.param(never_reached, "refused", "timeout", id="never reached: certainly not applied"),
        pytest.param(redirected_forever, "refused", "timeout", id="redirected in circles: certainly not applied"),
        pytest.param(refused_forever, "refused", "disk-full", id="refused for now until the end: not applied"),
        pytest.param(silent_forever, "unknown", "timeout", id="sent and not answered: unknown"),
        pytest.param(reset_once, "unknown", "timeout", id="sent once on a connection that was reset: unknown"),
        pytest.param(unknown_once, "unknown", "timeout", id="proposed by a deposed leader: unknown"),
    ],
)
def test_when_time_runs_out(stage: Stage, play: Callable[[Stage], None], outcome: str, reason: str) -> None:
    ended: list[Request] = []
    stage.pool.session().submit(OP, ended.append)
    stage.clock.advance(0)
    for _ in range(2000):
        play(stage)
        stage.clock.advance(0.005)
        if ended:
            break
    assert 9.9 < stage.clock.seconds() < 10.1
    (request,) = ended
    assert (request.outcome, request.reason) == (outcome, reason)
    assert request.text.startswith("no answer within 10 s")


def test_a_request_without_an_answer_tells_what_was_wrong_with_each_node(stage: Stage) -> None:
    ended: list[Request] = []
    stage.pool.session().submit(OP, ended.append)
    first, *others = stage.nodes
    first.welcome(NoLeader(ClientId(0), 0, 10_000, "node 1 knows no leader at the moment"))
    while not ended:
        for node in others:
            if node.is_dialled:
                node.refuse()
        stage.run(0.005)
    assert "node 1 knows no leader at the moment" in ended[0].text
    assert all(ended[0].text.count(str(node.address)) == 1 for node in others)


@pytest.mark.parametrize(
    ("play", "text"),
    [
        (lambda node: node.say_bytes(b"SSH-2.0-OpenSSH_9.2p1\r\n"), "is no node: it says 'SSH-2.0-OpenSSH_9.2p1'"),
        (lambda node: node.close(), "closed the connection without greeting us; is it a node?"),
        (lambda node: node.stage.run(0.501), "takes connections, but has not greeted us for 0.5 s"),
    ],
    ids=["it speaks first", "it closes", "it says nothing"],
)
def test_something_else_that_listens_there_is_told_from_a_node(
    stage: Stage, play: Callable[[Any], None], text: str
) -> None:
    stage.submit(stage.pool.session(), OP)
    play(stage.nodes[0].accept())
    assert stage.pool.trouble.startswith(f"10.0.0.1:7101 {text}")


class Typist:
    """A terminal at which lines are typed as fast as they are taken."""

    is_interactive = True

    def __init__(self, *lines: str) -> None:
        self._lines = iter(lines)

    async def command(self) -> str | None:
        return next(self._lines, None)

    async def answer(self, question: str, words: Iterable[str]) -> str | None:
        raise AssertionError(question)

    def aside(self, show: Callable[[], None]) -> None:
        show()


def test_at_the_prompt_each_trouble_is_told_once_until_a_node_answers(stage: Stage) -> None:
    told = io.StringIO()
    prompt = Manual(BANK, stage.pool, Typist("balance 1", "balance 1"), Console(quiet=True), Console(file=told))
    stage.pool.on_move = prompt.on_move
    done = Deferred.fromCoroutine(prompt.run())
    first, second, third = stage.nodes
    for _ in range(2):
        for _ in range(1000):
            for node in stage.dialled:
                node.refuse()
            stage.run(0.001)
        assert told.getvalue().count(str(second.address)) == 1
        told.truncate(0)
        while not first.is_dialled:
            for node in stage.dialled:
                node.refuse()
            stage.run(0.001)
        first.welcome().answer(*first.hears_requests())
        first.close()
    assert done.called
    assert not third.is_dialled


@pytest.mark.parametrize(
    ("reason", "is_repeated"),
    [
        ("overloaded", True),
        ("disk-full", True),
        ("expired", False),
        ("stale", False),
        ("window", False),
        ("invalid", False),
    ],
)
def test_a_refusal_is_final_or_repeated_with_the_same_seq(stage: Stage, reason: str, is_repeated: bool) -> None:
    session = stage.pool.session()
    request = stage.submit(session, OP)
    first = stage.nodes[0].welcome()
    (command,) = first.hears_requests()
    first.say(Refused(command.client, command.seq, reason, "no"))
    stage.run(0.021)
    if is_repeated:
        assert first.hears_requests() == [command]
        first.answer(command)
        assert request.outcome == "ok"
    else:
        assert first.hears_requests() == []
        assert (request.outcome, request.reason) == ("refused", reason)
    assert session.is_expired is (reason == "expired")
    assert reconnects(stage) == {}


def test_a_final_refusal_of_a_request_in_doubt_is_unknown(stage: Stage) -> None:
    """1. A copy is sent and lost with its connection. 2. It is applied. 3. The session expires. 4. The second copy is
    refused, although the first one was applied."""
    request = stage.submit(stage.pool.session(), OP)
    first, second, _ = stage.nodes
    first.welcome().reset()
    (command,) = second.welcome().hears_requests()
    second.say(Refused(command.client, command.seq, "expired", "who are you?"))
    assert (request.outcome, request.reason) == ("unknown", "expired")


def test_an_expired_session_is_renewed_with_a_new_id_and_a_fresh_welcome(stage: Stage) -> None:
    old = stage.pool.session()
    stage.submit(old, OP)
    first = stage.nodes[0].welcome(applied=5)
    (command,) = first.hears_requests()
    first.say(Refused(command.client, command.seq, "expired", "who are you?"))
    new = stage.pool.renew(old)
    assert new.client != old.client
    request = stage.submit(new, OP)
    stage.clock.advance(0)
    (command,) = first.welcome(applied=500).hears_requests()
    assert (command.client, command.birth, command.seq) == (new.client, 500, 1)
    first.answer(command)
    assert request.outcome == "ok"
    assert reconnects(stage) == {}


def test_all_nodes_reject_us_so_the_request_ends_at_once(stage: Stage) -> None:
    request = stage.submit(stage.pool.session(), OP)
    for node in stage.nodes:
        node.accept().say(Rejected("cluster", f"node {node.node} is of cluster x"))
    assert (request.outcome, request.reason) == ("refused", "rejected")
    assert "node 3 is of cluster x" in request.text
    assert stage.clock.seconds() == 0


# Replies.


def test_duplicate_and_foreign_replies_are_ignored(stage: Stage) -> None:
    first = stage.nodes[0]
    session = stage.pool.session()
    ended: list[Request] = []
    session.submit(OP, ended.append)
    stage.clock.advance(0)
    (command,) = first.welcome().hears_requests()
    client = command.client
    first.say(
        Answer(ClientId(client - 1), 1, BankResult(17, 1)),  # another client
        Answer(client, 9, BankResult(17, 2)),  # never asked
        Refused(ClientId(client - 1), 1, "invalid", "no"),
        NoLeader(client, 9, 10, "no"),
    )
    assert ended == []
    first.answer(command, 3).answer(command, 4)
    first.say(Refused(client, 1, "invalid", "no"))
    assert [request.result.balance for request in ended] == [3]
    assert reconnects(stage) == {}
    assert first.is_connected


@pytest.mark.parametrize(
    ("amount", "text"),
    [
        pytest.param(2**70, "a request that has no encoding", id="a number that the wire cannot carry"),
        pytest.param("9" * COMMAND_BYTES_MAX, f"{COMMAND_BYTES_MAX} are allowed", id="too long"),
    ],
)
def test_a_request_that_cannot_be_sent_is_refused_and_those_beside_it_are_sent(
    stage: Stage, amount: Any, text: str
) -> None:
    session = stage.pool.session()
    requests = [session.submit(op, lambda _: None) for op in (OP, BankOp(DEPOSIT, 17, amount), OP, OP)]
    sent = stage.nodes[0].welcome().hears_requests()
    assert [command.seq for command in sent] == [1, 3, 4]
    assert [request.outcome for request in requests] == [None, "refused", None, None]
    assert requests[1].reason == "invalid"
    assert text in requests[1].text


def test_a_wish_that_cannot_be_sent_does_not_keep_back_what_leaves_with_it(stage: Stage) -> None:
    stage.pool.follow("\udcff", 0, lambda first, events: None)
    request = stage.submit(stage.pool.session(), OP)
    (command,) = stage.nodes[0].welcome().hears_requests()
    stage.nodes[0].answer(command)
    assert request.outcome == "ok"


def test_a_late_reply_about_a_copy_that_was_given_up_does_not_harm_the_new_copy(stage: Stage) -> None:
    """1. The node keeps quiet about a request, though it talks. 2. The request is repeated. 3. It redirects the old
    copy and answers the new one."""
    first = stage.nodes[0]
    session = stage.pool.session()
    request = stage.submit(session, OP)
    other = stage.submit(session, OP)
    (command, chatter) = first.welcome().hears_requests()
    first.answer(chatter)
    for _ in range(40):
        noise = stage.submit(session, OP)
        first.answer(*[said for said in first.hears_requests() if said.seq == noise.seq])
        stage.clock.advance(0.1)
    assert other.outcome == "ok"
    assert request.attempts == 2
    assert request.in_doubt
    first.answer(command)
    assert request.outcome == "ok"
    assert reconnects(stage) == {}


def test_a_late_redirect_of_a_copy_that_was_given_up_is_ignored(stage: Stage) -> None:
    """1. The node keeps quiet about a request, which is repeated. 2. It redirects one copy, which goes to another node.
    3. It redirects the other copy: the copy at the other node is still under way."""
    first, second, _ = stage.nodes
    session = stage.pool.session()
    request = stage.submit(session, OP)
    (command,) = first.welcome().hears_requests()
    while request.attempts < 2:
        noise = stage.submit(session, OP)
        first.answer(*[said for said in first.hears_requests() if said.seq == noise.seq])
        stage.clock.advance(0.1)
    first.redirect(command, second)
    assert second.welcome().hears_requests() == [command]
    first.redirect(command, second)
    assert second.hears_requests() == []
    assert session.strays == 1
    stage.run(1.001)
    assert not second.is_connected, "it still owes an answer: its silence counts"


def test_an_answer_to_a_request_that_was_never_sent_is_ignored(stage: Stage) -> None:
    first = stage.nodes[0]
    session = stage.pool.session()
    requests = [stage.submit(session, OP) for _ in range(2)]
    (command,) = first.welcome(window=1).hears_requests()
    first.say(Answer(command.client, 2, BankResult(17, 1)))
    assert [request.outcome for request in requests] == [None, None]
    assert session.strays == 1


def test_a_program_ends_though_a_node_has_stopped_reading(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    stage.session_at(stage.nodes[0])
    wire = stage.nodes[0].wire
    assert wire is not None
    monkeypatch.setattr(wire, "loseConnection", lambda: None)  # it waits until all is written
    closed: list[None] = []
    stage.pool.close().addCallback(closed.append)
    stage.run(0.5, step=0.1)
    assert not closed
    stage.run(1.0, step=0.1)
    assert closed == [None]
