"""Many requests of a session, and many sessions over one connection; batches wait for their turn."""

from collections.abc import Callable
from typing import Any

import pytest
from twisted.logger import globalLogPublisher

from paxos_twisted.apps.bank.state_machine import BankResult
from paxos_twisted.common.limits import LIMITS
from paxos_twisted.common.types import ClientId
from paxos_twisted.protocol.client import Answer, Answers, NoLeader, Refused, Unknown
from paxos_twisted.protocol.command import Series
from paxos_twisted_client.connection import REDIRECT
from paxos_twisted_client.limits import OUTSTANDING_MAX
from paxos_twisted_client.session import WindowFullError
from tests.client.harness import OP, Node, Stage, frame_of, reconnects


def test_what_is_submitted_in_one_turn_leaves_in_one_write(stage: Stage) -> None:
    first = stage.nodes[0]
    session = stage.session_at(first)
    for _ in range(100):
        session.submit(OP, lambda request: None)
    stage.clock.advance(0)
    assert first.wire is not None
    assert len(first.wire.writes) == 1
    assert [command.seq for command in first.hears_requests()] == list(range(2, 102))


def test_what_callbacks_submit_while_answers_are_read_leaves_in_one_write(stage: Stage) -> None:
    first = stage.nodes[0]
    session = stage.pool.session()
    again: Any = lambda request: session.submit(OP, lambda request: None)  # noqa: E731
    for _ in range(3):
        session.submit(OP, again)
    first.welcome()
    heard = first.hears_requests()
    timers = len(stage.clock.getDelayedCalls())
    assert first.wire is not None
    first.wire.protocol.dataReceived(
        b"".join(frame_of(Answer(said.client, said.seq, BankResult(17, 1))) for said in heard)
    )
    assert len(first.wire.writes) == 1, "at once"
    assert len(stage.clock.getDelayedCalls()) <= timers + 1, "with no timer but the one that watches for silence"
    assert [(said.seq, said.ack) for said in first.hears_requests()] == [(4, 2), (5, 3), (6, 4)]


def test_ack_is_the_lowest_request_that_has_not_ended(stage: Stage) -> None:
    first = stage.nodes[0]
    session = stage.pool.session()
    for _ in range(4):
        stage.submit(session, OP)
    one, two, three, four = first.welcome().hears_requests()
    acks = []
    for command in (three, two, one, four):
        first.answer(command)
        stage.submit(session, OP)
        acks.append(first.hears_requests()[0].ack)
    assert acks == [1, 1, 4, 5]


def test_no_more_requests_are_sent_than_the_window_of_the_welcome_allows(stage: Stage) -> None:
    first = stage.nodes[0]
    session = stage.pool.session()
    requests = [stage.submit(session, OP) for _ in range(10)]
    sent = first.welcome(window=4).hears_requests()
    assert [command.seq for command in sent] == [1, 2, 3, 4]
    first.answer(sent[1])
    assert first.hears_requests() == [], "the oldest is unanswered: the window has not moved"
    first.answer(sent[0])
    assert [command.seq for command in first.hears_requests()] == [5, 6]
    assert sum(request.outcome == "ok" for request in requests) == 2


def test_submit_raises_beyond_the_limit(stage: Stage) -> None:
    session = stage.pool.session()
    for _ in range(OUTSTANDING_MAX):
        session.submit(OP, lambda request: None)
    assert LIMITS.session_window >= OUTSTANDING_MAX
    with pytest.raises(WindowFullError):
        session.submit(OP, lambda request: None)


def test_sessions_share_one_connection_and_get_their_own_answers(stage: Stage) -> None:
    first = stage.nodes[0]
    sessions = [stage.pool.session() for _ in range(5)]
    requests = [stage.submit(session, OP) for session in sessions]
    sent = first.welcome().hears_requests()
    assert first.dialled == 1
    assert [command.client for command in sent] == [session.client for session in sessions]
    for balance, command in reversed(list(enumerate(sent))):
        first.answer(command, balance)
    assert [request.result.balance for request in requests] == list(range(5))


def test_only_the_requests_that_a_node_sent_elsewhere_are_repeated_there(stage: Stage) -> None:
    first, second, _ = stage.nodes
    session = stage.pool.session()
    requests = [stage.submit(session, OP) for _ in range(3)]
    one, two, three = first.welcome().hears_requests()
    first.redirect(one, second)
    assert second.welcome().hears_requests() == [one]
    first.answer(two)
    first.redirect(three, second)
    assert second.hears_requests() == [three]
    second.answer(one).answer(three)
    assert [request.outcome for request in requests] == ["ok"] * 3
    assert not any(request.in_doubt for request in requests)
    assert reconnects(stage) == {REDIRECT: 1}


def test_while_a_node_takes_no_bytes_requests_are_kept(stage: Stage) -> None:
    first = stage.nodes[0]
    session = stage.session_at(first)
    assert first.wire is not None
    first.wire.protocol.pauseProducing()
    stage.submit(session, OP)
    assert first.hears_requests() == []
    first.wire.protocol.resumeProducing()
    assert [command.seq for command in first.hears_requests()] == [2]


def test_a_callback_that_fails_disturbs_nobody(stage: Stage) -> None:
    first = stage.nodes[0]
    session = stage.pool.session()
    logged: list[Any] = []
    globalLogPublisher.addObserver(logged.append)
    try:
        session.submit(OP, lambda request: 1 / 0)
        after = stage.submit(session, OP)
        for command in first.welcome().hears_requests():
            first.answer(command)
    finally:
        globalLogPublisher.removeObserver(logged.append)
    assert after.outcome == "ok"
    assert any("log_failure" in event for event in logged)
    assert first.is_connected


def test_closing_ends_every_request() -> None:
    stage = Stage()
    session = stage.pool.session()
    sent = stage.submit(session, OP)
    stage.nodes[0].welcome()
    kept = stage.submit(session, OP)
    stage.nodes[0].hears()
    never = stage.pool.session()
    stage.end()
    assert (sent.outcome, sent.reason) == ("unknown", "closed")
    assert (kept.outcome, kept.reason) == ("unknown", "closed")
    assert never.outstanding == 0


@pytest.mark.parametrize("accepted", [False, True])
def test_closing_while_dialling_leaves_nothing_behind(accepted: bool) -> None:
    stage = Stage()
    request = stage.submit(stage.pool.session(), OP)
    if accepted:
        stage.nodes[0].accept()
    stage.end()
    assert (request.outcome, request.reason) == ("refused", "closed")


def test_a_series_waits_for_the_older_requests_of_its_session_and_the_next_one_for_it() -> None:
    stage = Stage()
    node = stage.nodes[0]
    session = stage.pool.session()
    single = stage.submit(session, OP)
    first, second = stage.submit(session, (OP, OP)), stage.submit(session, (OP,))
    node.welcome()
    (command,) = node.hears_requests()
    assert command.seq == single.seq
    node.answer(command)
    (series,) = (message for message in node.hears() if isinstance(message, Series))
    assert (series.seq, series.ack, len(series.ops)) == (first.seq, first.seq, 2)
    node.say(Answers(series.client, series.seq, (1, 2)))
    assert first.result == (BankResult(17, 1), BankResult(17, 2))
    (series,) = (message for message in node.hears() if isinstance(message, Series))
    assert (series.seq, series.ack) == (second.seq, second.seq)


def test_an_answer_that_is_not_about_the_whole_series_ends_nothing(stage: Stage) -> None:
    first, second, _ = stage.nodes
    request = stage.submit(stage.pool.session(), (OP, OP))
    first.welcome()
    (series,) = (message for message in first.hears() if isinstance(message, Series))
    first.say(Answers(series.client, series.seq, (1,)))
    assert not first.is_connected
    assert "1 results for 2 operations" in stage.pool.trouble
    second.welcome()
    (again,) = (message for message in second.hears() if isinstance(message, Series))
    second.say(Answers(again.client, again.seq, (1, 2)))
    assert request.result == (BankResult(17, 1), BankResult(17, 2))


SENT_BACK: dict[str, Callable[[Node, Series[Any]], Node]] = {
    "redirect": lambda node, series: node.say(node.redirection(node, series.client, series.seq)),
    "no leader": lambda node, series: node.say(NoLeader(series.client, series.seq, 0, "an election runs")),
    "unknown": lambda node, series: node.say(Unknown(series.client, series.seq, "no longer leads")),
    "overloaded": lambda node, series: node.say(Refused(series.client, series.seq, "overloaded", "later")),
    "lost on the way": lambda node, series: node,
}


@pytest.mark.parametrize("send_back", SENT_BACK.values(), ids=SENT_BACK)
def test_a_series_that_comes_back_is_repeated_although_younger_ones_wait_for_it(
    send_back: Callable[[Node, Series[Any]], Node],
) -> None:
    stage = Stage(nodes=1, read_s=0.1)
    node = stage.nodes[0]
    session = stage.pool.session()
    requests = [stage.submit(session, (OP,)) for _ in range(3)]
    node.welcome()
    (series,) = (message for message in node.hears() if isinstance(message, Series))
    send_back(node, series)
    for _ in range(10):
        stage.run(0.05)
        node.say(Answer(ClientId(1), 1, BankResult(17, 1)))  # somebody else's: the node is not silent
    for request in requests:
        again = next(message for message in node.hears() if isinstance(message, Series))
        assert again.seq == request.seq
        node.say(Answers(again.client, again.seq, (1,)))
        assert request.outcome == "ok"
    stage.end()
