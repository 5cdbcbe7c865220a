"""Clients look for the leader: where they go next, how soon, and when they stay where they are."""

from itertools import pairwise
from pathlib import Path
from typing import Any, cast

import pytest

from paxos_twisted.apps.bank.state_machine import BankResult
from paxos_twisted.common.limits import NODE_ID_MAX
from paxos_twisted.common.principal import NODE, Who
from paxos_twisted.common.types import ClientId
from paxos_twisted.protocol.client import AT_LEADER, Answer, AnswerBundle, Members, NoLeader
from paxos_twisted.security.ca import issue
from paxos_twisted.security.identity import Identity
from paxos_twisted_client.connection import REDIRECT, TIMEOUT_DIAL, TIMEOUT_READ
from paxos_twisted_client.limits import HOPS_MAX, SPARE_S
from paxos_twisted_client.session import Session
from tests.client.harness import (
    OP,
    Node,
    Stage,
    frame_of,
    never_reached,
    never_reached_but,
    reconnects,
    redirected_forever,
)


def test_nodes_that_redirect_in_circles_are_asked_with_growing_pauses(stage: Stage) -> None:
    stage.submit(stage.pool.session(), OP)
    rounds: list[float] = []
    asked = 0
    while stage.clock.seconds() < 3:
        before = sum(stage.pool.reconnects.values())
        redirected_forever(stage)
        redirected_forever(stage)
        redirected_forever(stage)
        now = sum(stage.pool.reconnects.values())
        if now > before:
            rounds.append(stage.clock.seconds())
            asked = max(asked, now - before)
        stage.clock.advance(0.001)
    pauses = [later - earlier for earlier, later in pairwise(rounds)]
    assert asked <= 3, "each node at most once in a round"
    assert pauses[0] <= 0.011
    assert all(pause <= 0.201 for pause in pauses)
    assert all(pause >= 0.099 for pause in pauses[-5:])
    assert [node.dialled for node in stage.nodes] == [1, 1, 1], "connections to nodes that redirect are kept"


def test_redirects_to_ever_new_addresses_end_the_round(stage: Stage) -> None:
    asked: list[Node] = []

    def endpoint(address: Any) -> Any:
        node = Node(stage, len(asked))
        node.address = address
        asked.append(node)
        return node

    stage.pool._endpoint = endpoint
    stage.submit(stage.pool.session(), OP)
    for rounds in range(1, 5):
        while asked[-1].is_dialled:
            asked[-1].welcome(asked[-1].redirection(Node(stage, len(asked))))
        assert len(asked) == rounds * HOPS_MAX
        assert sum(node.is_connected for node in asked) == HOPS_MAX
        stage.run(1)


def test_a_new_member_that_has_led_is_asked_when_all_old_ones_are_gone(stage: Stage) -> None:
    new = Node(stage, len(stage.nodes))
    stage.nodes.append(new)
    session = stage.pool.session()
    stage.submit(session, OP)
    old = stage.nodes[0].welcome(stage.nodes[0].redirection(new))
    new.welcome().answer(*new.hears_requests())
    old.close()
    new.close()
    stage.submit(session, OP)
    never_reached_but(stage, new)
    assert new.is_dialled


def test_a_removed_node_tells_where_the_members_are(stage: Stage) -> None:
    stage.nodes += [dead := Node(stage, 3), new := Node(stage, 4)]
    request = stage.submit(stage.pool.session(), OP)
    members = Members((str(dead.address), str(new.address)))
    stage.nodes[0].welcome(members, NoLeader(ClientId(0), 0, 10, "it is no member"))
    dead.refuse()
    new.welcome().answer(*new.hears_requests())
    assert request.result is not None


def test_a_redirect_to_no_address_is_like_no_leader(stage: Stage) -> None:
    first = stage.nodes[0]
    stage.submit(stage.pool.session(), OP)
    (command,) = first.welcome().hears_requests()
    first.say(
        first.redirection(stage.nodes[1], command.client, command.seq).__class__(
            command.client, command.seq, first.node, "nowhere"
        )
    )
    assert stage.dialled == [stage.nodes[1]]
    assert "nowhere" in stage.pool.moves[-1].text


def test_a_node_that_has_served_and_names_itself_is_asked_again(stage: Stage) -> None:
    first = stage.nodes[0]
    stage.submit(stage.session_at(first), OP)
    (command,) = first.hears_requests()
    first.redirect(command, first)
    assert (first.hears_requests(), stage.dialled) == ([command], [])


def test_retry_after_is_honoured(stage: Stage) -> None:
    stage.submit(stage.pool.session(), OP)
    first, second, third = stage.nodes
    first.welcome(NoLeader(ClientId(0), 0, 300, "an election runs"))
    second.welcome(NoLeader(ClientId(0), 0, 200, "an election runs"))
    third.welcome(NoLeader(ClientId(0), 0, 100, "an election runs"))
    stage.run(0.099)
    assert third.hears_requests() == []
    stage.run(0.003)
    (command,) = third.hears_requests()
    third.no_leader(command, 1000)
    stage.run(0.09)
    assert second.hears_requests() == []
    stage.run(0.02)
    assert second.hears_requests() == [command]
    assert first.hears_requests() == []


def test_after_a_crash_the_other_nodes_are_asked_at_once_and_the_new_leader_found_in_time(stage: Stage) -> None:
    """The leader dies; the others redirect to it for 60 ms, then elect the third."""
    first, second, third = stage.nodes
    session = stage.session_at(first)
    request = stage.submit(session, OP)
    first.reset()
    assert stage.dialled == [second], "at the same moment"
    asked_before_election = 0
    while request.outcome is None:
        elected = stage.clock.seconds() >= 0.060
        for node in stage.nodes:
            if node is first:
                if node.is_dialled:
                    node.refuse()
                continue
            words = [] if elected and node is third else [node.redirection(third if elected else first)]
            if node.is_dialled:
                node.welcome(*words)
            if node.is_connected:
                for command in node.hears_requests():
                    if elected and node is third:
                        node.answer(command)
                    else:
                        asked_before_election += 1
                        node.say(node.redirection(third if elected else first, command.client, command.seq))
        stage.clock.advance(0.0005)
    assert stage.clock.seconds() < 0.100
    assert asked_before_election < 20
    assert second.dialled == third.dialled == 1
    steps = stage.pool.steps_since(request.started_ns)
    assert [step.what for step in steps[:5]] == ["dial", "welcome", "left", "dial", "welcome"]
    assert {step.what for step in steps} == {"left", "dial", "welcome", "use", "pause", "resume"}
    assert steps[-1].time_ns <= request.sent_ns, "the last step reached the leader"
    assert stage.pool.steps_since(request.finished_ns + 1) == ()


def test_a_redirect_to_a_node_that_was_just_silent_is_followed_only_after_a_while(stage: Stage) -> None:
    first, second, third = stage.nodes
    session = stage.session_at(first)
    stage.submit(session, OP)
    stage.run(1.001)
    second.welcome(second.redirection(first))
    assert stage.dialled == [third]
    third.refuse()
    assert stage.dialled == [first], "as the last one of its round, not because it was named"
    first.refuse()
    stage.run(0.020)
    (command,) = second.hears_requests()
    stage.run(0.985)  # almost too long for the second node
    second.redirect(command, first)
    assert stage.dialled == [first], "it may be well again"


def test_a_leader_that_steps_down_is_not_asked_again_in_the_same_round(stage: Stage) -> None:
    first, second, third = stage.nodes
    session = stage.session_at(first)
    stage.submit(session, OP)
    first.no_leader(*first.hears_requests())
    second.refuse()
    third.refuse()
    assert first.hears_requests() == []
    stage.run(0.011)
    assert len(first.hears_requests()) == 1


def test_after_an_answer_the_next_trouble_begins_with_a_short_pause(stage: Stage) -> None:
    first = stage.nodes[0]
    session = stage.pool.session()
    stage.submit(session, OP)
    while stage.clock.seconds() < 3:
        never_reached(stage)
        stage.clock.advance(0.001)
    while not first.is_dialled:
        never_reached_but(stage, first)
        stage.clock.advance(0.001)
    first.welcome()
    first.answer(*first.hears_requests())
    stage.submit(session, OP)
    first.no_leader(*first.hears_requests())
    for node in stage.nodes:
        if node.is_dialled:
            node.refuse()
    never_reached(stage)
    assert first.hears_requests() == []
    stage.run(0.011)
    assert len(first.hears_requests()) == 1


def test_a_connection_with_requests_under_way_is_kept_until_they_are_answered(stage: Stage) -> None:
    first, second, _ = stage.nodes
    session = stage.pool.session()
    requests = [stage.submit(session, OP) for _ in range(2)]
    one, two = first.welcome().hears_requests()
    first.redirect(one, second)
    second.welcome().answer(one)
    assert first.is_connected
    first.answer(two)
    assert [request.outcome for request in requests] == ["ok", "ok"]
    assert not any(request.in_doubt for request in requests)


def test_the_leader_is_remembered_and_used_for_the_next_request(stage: Stage) -> None:
    first, second, _ = stage.nodes
    session = stage.pool.session()
    stage.submit(session, OP)
    first.welcome(first.redirection(second))
    second.welcome()
    second.answer(*second.hears_requests())
    assert not first.is_connected, "the connection to the follower was given up"
    stage.submit(session, OP)
    (command,) = second.hears_requests()
    assert (command.seq, command.ack) == (2, 2)
    second.answer(command)
    assert reconnects(stage) == {REDIRECT: 1}


def test_an_idle_client_notices_a_lost_connection_and_dials_only_when_needed(stage: Stage) -> None:
    first, second, _ = stage.nodes
    session = stage.session_at(first)
    first.close()
    stage.run(1)
    assert stage.dialled == []
    stage.submit(session, OP)
    assert stage.dialled == [second]


@pytest.mark.parametrize("is_ready", [True, False], ids=["already made", "being made"])
def test_where_connections_are_encrypted_one_is_there_when_the_leader_dies(is_ready: bool) -> None:
    stage = Stage(is_encrypted=True)
    first, second, third = stage.nodes
    session = stage.session_at(first)
    assert stage.dialled == []
    stage.run(SPARE_S)
    assert stage.dialled == [second, third]
    if is_ready:
        second.welcome(second.redirection(first))
        third.welcome(third.redirection(first))
        assert len(second.hears() + third.hears()) == 2, "nothing but greetings"
    request = stage.submit(session, OP)
    assert stage.pool.reads_age_ms == 0
    first.close()
    assert (second.dialled, stage.pool.reads_age_ms) == (1, AT_LEADER)
    if not is_ready:
        second.welcome()
    second.answer(*second.hears_requests())
    assert request.outcome == "ok"
    assert third.is_connected is is_ready
    stage.end()


def with_names(folder: Path) -> tuple[Stage, Session]:
    """A client that uses node 1, and has spare connections to the others. Each node has proved its name."""
    issue(folder, "demo", {})
    stage = Stage(is_encrypted=True)
    stage.pool._identity = Identity(folder / "ca.crt")
    session = stage.session_at(stage.nodes[0])
    stage.run(SPARE_S)
    for node in stage.nodes[1:]:
        node.welcome()
    for node in stage.nodes:
        cast(Any, node.wire).who = Who("demo", NODE, str(node.node))
    return stage, session


def test_a_node_in_use_is_left_when_two_others_say_that_it_was_logged_out(tmp_path: Path) -> None:
    stage, session = with_names(tmp_path)
    thief, second, third = stage.nodes
    request = stage.submit(session, OP)
    for node in second, third:
        node.say(Members((), revoked=(1,)))
    assert not thief.is_connected
    thief.refuse()  # as the handshake does from now on
    second.answer(*second.hears_requests())
    assert request.outcome == "ok"
    stage.end()


def test_one_stolen_key_does_not_turn_a_client_against_the_true_nodes(tmp_path: Path) -> None:
    stage, _ = with_names(tmp_path)
    first, second, thief = stage.nodes
    thief.say(*[Members((), revoked=(1, 2))] * 2)
    assert (first.is_connected, second.is_connected) == (True, True)
    thief.say(Members((), revoked=(NODE_ID_MAX + 1,)))
    assert not thief.is_connected, "else he could fill the client's memory with numbers"
    stage.end()


def test_a_spare_connection_is_made_again_when_its_node_is_back() -> None:
    stage = Stage(is_encrypted=True)
    first, second, third = stage.nodes
    stage.session_at(first)
    stage.run(SPARE_S)
    for node in second, third:
        node.welcome(node.redirection(first))

    def stay_away(seconds: float) -> int:
        before = second.dialled
        second.close()
        for _ in range(round(seconds / 0.01)):
            stage.clock.advance(0.01)
            never_reached(stage)
        return second.dialled - before

    assert 10 < stay_away(60) < 80, "ever more rarely"
    while not second.is_dialled:
        stage.clock.advance(0.01)
    second.welcome(second.redirection(first))
    stage.run(100, 1)
    assert (stay_away(0.2), third.dialled, stage.pool.trouble) == (1, 1, "")
    stage.end()


def test_an_idle_connection_is_not_left_for_its_silence(stage: Stage) -> None:
    first = stage.nodes[0]
    stage.session_at(first)
    stage.run(20, 0.1)
    assert first.is_connected
    assert reconnects(stage) == {}


@pytest.mark.parametrize("is_stuck", [False, True], ids=["that is read", "that takes no bytes"])
def test_a_node_that_says_that_it_works_is_not_left_and_not_asked_again(stage: Stage, is_stuck: bool) -> None:
    first = stage.nodes[0]
    request = stage.submit(stage.pool.session(), OP)
    (command,) = first.welcome().hears_requests()
    if is_stuck:
        first.wire.protocol.pauseProducing()
    for _ in range(18):
        stage.run(0.5, 0.01)
        first.say(AnswerBundle(()))
    assert first.hears_requests() == []
    assert reconnects(stage) == {}
    first.answer(command)
    assert request.outcome == "ok"
    assert request.attempts == 1


def test_an_answer_that_waits_in_the_socket_while_we_were_stopped_counts(stage: Stage) -> None:
    """Timers run before sockets are read: after a stop the silence must be confirmed in the next turn."""
    first = stage.nodes[0]
    request = stage.submit(stage.pool.session(), OP)
    (command,) = first.welcome().hears_requests()
    stage.clock.callLater(1.0, first.wire.protocol.dataReceived, frame_of(Answer(command.client, 1, BankResult(17, 7))))
    stage.clock.advance(1.0)
    assert request.outcome == "ok"
    assert reconnects(stage) == {}


def test_a_stall_of_ours_is_not_counted_against_a_node_that_we_dial(stage: Stage) -> None:
    first = stage.nodes[0]
    stage.submit(stage.pool.session(), OP)
    first.accept()
    stage.clock.advance(8.0)
    stage.run(0.370)
    assert first.is_connected, "the stall was one slice of four"
    stage.run(0.010)
    assert reconnects(stage) == {TIMEOUT_DIAL: 1}


def test_a_stall_of_ours_is_not_counted_against_a_node_that_owes_an_answer(stage: Stage) -> None:
    first = stage.nodes[0]
    stage.submit(stage.pool.session(), OP)
    first.welcome()
    stage.clock.advance(2.5)
    stage.run(0.245)
    assert first.is_connected, "it has a slice of time to answer"
    stage.run(0.010)
    assert reconnects(stage) == {TIMEOUT_READ: 1}


def test_connect_looks_for_the_leader_without_a_request(stage: Stage) -> None:
    first, second, _ = stage.nodes
    done: list[None] = []
    stage.pool.connect().addCallback(done.append)
    first.welcome(first.redirection(second))
    assert done == []
    second.welcome()
    assert done == [None]
    assert stage.pool.leader == "node 2 at 10.0.0.1:7102"


def test_a_program_may_choose_the_node(stage: Stage) -> None:
    first, _, third = stage.nodes
    session = stage.session_at(first)
    stage.submit(session, OP)
    (command,) = first.hears_requests()
    stage.pool.prefer(third.address)
    stage.clock.advance(0)
    assert not first.is_connected
    assert third.welcome().hears_requests() == [command]
