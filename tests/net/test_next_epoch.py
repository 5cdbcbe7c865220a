"""The members change: streams between those that stay go on, and the requests of clients wait."""

from typing import Any

import pytest
from net_support import (
    ME,
    THREE,
    TWO,
    FakeTransport,
    Shell,
    encode,
    heartbeat,
    local_node,
    peer_hello,
    read_greeting,
    rejection,
)

from paxos_twisted.address import Address
from paxos_twisted.apps.bank.state_machine import DEPOSIT, BankOp
from paxos_twisted.core.command import Command
from paxos_twisted.formats import NEWEST
from paxos_twisted.limits import NODES_MAX, REDIAL_MAX_S
from paxos_twisted.net.arrivals import HOLD_S
from paxos_twisted.net.early import EARLY_S
from paxos_twisted.net.peers import KEPT_S, LATER_S, PACE_S
from paxos_twisted.types import NO_NODE, ClientId, NodeId
from paxos_twisted.wire.handshake import PeerWelcome, Rejected

AGAIN = encode(peer_hello(epoch=1))
DEPOSIT_ONE = encode(Command(ClientId(7), 0, 1, 1, BankOp(DEPOSIT, 1, 1)))


def started() -> tuple[Shell, FakeTransport, FakeTransport]:
    """A node, its stream to node 2, and that from node 2."""
    shell = Shell()
    shell.links.start()
    to, of = shell.link_up(TWO), shell.accept_peer(TWO)
    of.written.clear()
    return shell, to, of


def leave(shell: Shell) -> None:
    shell.links.stop(keeps=True)
    shell.sockets.attempts.clear()


def arrive(
    shell: Shell,
    port: int = 7100,
    *,
    first: Any = (1, 2),
    leader: int = NO_NODE,
    delay_s: float = 0.8,
    is_member: bool = True,
    **changes: Any,
) -> None:
    before = shell.links
    shell.links = shell.listener.peers = shell.links_of(local_node(**{"epoch": 1, **changes}), port)
    shell.links.take_over(before, first, NodeId(leader), delay_s, is_member=is_member)
    shell.end_turn()


def dialled(shell: Shell) -> list[int]:
    return [attempt.port % 100 for attempt in shell.sockets.attempts]


def test_a_stream_greets_again_and_carries_nothing_until_it_is_welcomed() -> None:
    shell, to, _ = started()
    shell.links.send((TWO,), heartbeat(ME, stamp=1))
    leave(shell)
    shell.links.send((TWO,), heartbeat(ME, stamp=2))
    arrive(shell)
    shell.links.send((TWO,), heartbeat(ME, stamp=3))
    to.say(encode(PeerWelcome(NEWEST, TWO)))
    shell.links.send((TWO,), heartbeat(ME, stamp=4))
    shell.clock.advance(KEPT_S)
    hello = shell.links.local.hello_to(TWO)
    assert to.heard() == [encode(one) for one in (heartbeat(ME, stamp=1), hello, heartbeat(ME, stamp=4))]
    assert shell.links.links[TWO].is_up
    assert not to.is_half_closed
    assert dialled(shell) == [THREE]


@pytest.mark.parametrize("answer", [PeerWelcome(NEWEST, TWO), Rejected("settings", "others")])
def test_a_peer_that_greets_again_is_in_the_epoch_so_nobody_waits_for_its_welcome(answer: Any) -> None:
    shell, to, of = started()
    leave(shell)
    arrive(shell)
    to.written.clear()
    of.say(AGAIN, encode(heartbeat(stamp=1)))
    shell.links.send((TWO,), heartbeat(ME, stamp=2))
    shell.end_turn()
    assert (shell.received, to.heard()) == ([(TWO, heartbeat(stamp=1))], [encode(heartbeat(ME, stamp=2))])
    to.say(encode(answer))
    assert to.is_aborted == isinstance(answer, Rejected)


def test_a_stream_whose_welcome_is_still_to_come_is_not_kept_again() -> None:
    shell, to, of = started()
    leave(shell)
    arrive(shell)
    of.say(AGAIN)
    leave(shell)
    shell.end_turn()
    assert to.is_half_closed


@pytest.mark.parametrize("steps", ["greet leave arrive", "leave greet arrive", "leave arrive greet"])
def test_no_message_reaches_another_epoch(steps: str) -> None:
    shell, _, of = started()
    for step in steps.split():
        assert not of.heard()
        if step == "greet":
            of.say(encode(heartbeat(stamp=1)), AGAIN)
        else:
            (leave if step == "leave" else arrive)(shell)
        shell.end_turn()
        if steps.startswith("greet") and step == "greet":
            assert shell.received.pop() == (TWO, heartbeat(stamp=1))
    assert read_greeting(of).greeting == PeerWelcome(NEWEST, ME)
    shell.clock.advance(KEPT_S)
    of.say(encode(heartbeat(stamp=2)))
    assert shell.received == [(TWO, heartbeat(stamp=2))]


def test_a_node_that_has_missed_the_seal_hears_of_it_and_of_nothing_else() -> None:
    shell, _, of = started()
    told: list[bool] = []
    shell.links.on_newer_epoch = lambda: told.append(True)
    of.say(AGAIN)
    of.say(encode(heartbeat()))
    assert (told, shell.received, of.is_aborted) == ([True], [], True)


@pytest.mark.parametrize(
    ("sender", "epoch", "began_empty", "is_rival"),
    [
        pytest.param(4, 1, True, True, id="these nodes may have lost their disks, and have an old file"),
        pytest.param(4, 1, False, False, id="they were restored"),
        pytest.param(2, 1, True, False, id="a member is ahead"),
        pytest.param(4, 0, True, False, id="a learner"),
    ],
)
def test_a_stranger_from_a_later_epoch_is_a_rival_while_it_dials(
    sender: int, epoch: int, began_empty: bool, is_rival: bool
) -> None:
    shell, _, _ = started()
    shell.accept_peer(NodeId(sender), epoch=epoch)
    shell.clock.advance(REDIAL_MAX_S)
    shell.accept_peer(NodeId(sender + 1), epoch=epoch)  # the advice stays the same
    assert ("paxosctl rescue 4" in shell.links.rival(began_empty=began_empty)) == is_rival
    shell.clock.advance(3 * REDIAL_MAX_S)
    assert not shell.links.rival(began_empty=began_empty)


@pytest.mark.parametrize("news", ["it has no majority", "a member is ahead"])
def test_a_node_that_has_missed_the_first_change_has_no_rival(news: str) -> None:
    shell, to, _ = started()
    if news == "it has no majority":
        to.lose()
    else:
        shell.sockets.attempts[1].succeed().say(encode(Rejected("epoch", "the members have changed")))
    shell.accept_peer(NodeId(4), epoch=1)
    assert not shell.links.rival(began_empty=True)


def test_a_rescued_member_is_a_rival_while_it_runs() -> None:
    shell, _, _ = started()
    rejected = local_node(node=THREE, rescue="2026 5f").check_peer(shell.local.hello_to(THREE))
    assert isinstance(rejected, Rejected)
    to = shell.sockets.attempts[1].succeed()
    to.say(encode(rejected))
    to.lose()
    shell.clock.advance(REDIAL_MAX_S)
    assert "was rescued without node 1" in shell.links.rival(began_empty=True)
    shell.sockets.attempts[-1].fail(OSError())
    assert not shell.links.rival(began_empty=True)


def test_a_stream_that_greets_in_yet_another_epoch_is_rejected() -> None:
    shell, _, of = started()
    of.say(AGAIN)
    leave(shell)
    arrive(shell, epoch=2)
    assert rejection(of) == "epoch"


def test_a_stream_that_does_not_greet_again_is_closed() -> None:
    shell, _, of = started()
    leave(shell)
    arrive(shell)
    shell.clock.advance(KEPT_S)
    assert of.is_half_closed


def test_a_stream_that_was_not_welcomed_is_not_kept() -> None:
    shell = Shell()
    shell.links.start()
    to = shell.sockets.attempts[0].succeed()
    leave(shell)
    arrive(shell)
    to.say(encode(PeerWelcome(NEWEST, TWO)))  # to the epoch before
    assert to.is_half_closed
    assert not shell.links.links[TWO].is_up


def test_a_peer_that_has_moved_is_dialled_anew() -> None:
    shell, to, _ = started()
    leave(shell)
    arrive(shell, port=7200, first=(1, 2, 3))
    assert dialled(shell) == [TWO, THREE]
    shell.clock.advance(KEPT_S)
    assert to.is_half_closed


@pytest.mark.parametrize(
    ("first", "at_once"),
    [
        pytest.param((1, 2), [], id="those who stay are the first majority"),
        pytest.param((1, 2, 4), [4], id="it needs a learner"),
    ],
)
def test_only_those_who_are_needed_are_dialled_at_once(first: tuple[int, ...], at_once: list[int]) -> None:
    shell, _, _ = started()
    leave(shell)
    arrive(shell, first=first, members=tuple(map(NodeId, range(1, 6))))
    shell.clock.advance(LATER_S)
    assert dialled(shell) == at_once
    shell.clock.advance(PACE_S)
    assert len(dialled(shell)) == len(at_once) + 1, "the others one by one"


def test_followers_that_stay_connected_take_no_turn_from_new_members() -> None:
    shell, _, _ = started()
    leave(shell)
    arrive(shell, first=(1, 2, 3), leader=3, members=tuple(map(NodeId, range(1, 6))))
    shell.clock.advance(LATER_S + 2.5 * PACE_S)  # the leader has had two turns
    assert dialled(shell) == [3]
    shell.clock.advance(PACE_S)
    assert dialled(shell) == [3, 4]


@pytest.mark.parametrize("delay_s", [0.8, 0.1])
@pytest.mark.parametrize("first", [(1, 2, 3, 4, 5), (2, 3, 4, 5, 6)])
def test_all_members_are_dialled_before_one_is_suspected(first: tuple[int, ...], delay_s: float) -> None:
    shell, _, _ = started()
    leave(shell)
    arrive(shell, first=first, leader=5, delay_s=delay_s, members=tuple(map(NodeId, range(1, NODES_MAX + 1))))
    shell.clock.advance(delay_s * 2 / 3)
    assert sorted(dialled(shell)) == list(range(3, NODES_MAX + 1))


@pytest.mark.parametrize("event", ["its turn comes", "the peer greets first", "the stream is lost"])
def test_followers_greet_each_other_when_the_leader_is_served(event: str) -> None:
    shell, to, of = started()
    leave(shell)
    to.written.clear()
    arrive(shell, first=(1, 2, 3), leader=3)
    assert (dialled(shell), bool(to.written)) == ([THREE], False)
    if event == "its turn comes":
        shell.clock.advance(LATER_S + PACE_S)
    elif event == "the peer greets first":
        of.say(AGAIN)
    else:
        to.lose()
        shell.clock.advance(0)
    shell.end_turn()
    assert (TWO in dialled(shell), bool(to.written)) == (event == "the stream is lost", event != "the stream is lost")


def test_a_node_that_has_left_lets_the_members_connect_first() -> None:
    shell, _, _ = started()
    leave(shell)
    arrive(shell, is_member=False)
    shell.clock.advance(REDIAL_MAX_S * 0.9)
    assert not dialled(shell)
    shell.clock.advance(REDIAL_MAX_S * 1.1)
    assert THREE in dialled(shell)


@pytest.mark.parametrize("is_in_time", [True, False])
def test_clients_are_let_in_and_told_nothing_until_the_next_members_serve(is_in_time: bool) -> None:
    shell = Shell()
    serves: list[bool] = []
    shell.clients.arrivals.hold(lambda: bool(serves))
    shell.clients.is_draining, shell.requests.leader = True, NO_NODE
    client = shell.accept_client()
    client.say(DEPOSIT_ONE)
    shell.end_turn()
    assert len(client.heard()) == 1  # the welcome
    assert not shell.requests.taken
    shell.clients.is_draining = False
    if is_in_time:
        serves.append(True)
    shell.turn.soon()
    shell.clock.advance(0 if is_in_time else HOLD_S)
    assert len(shell.requests.taken) == 1


FOUR = NodeId(4)


def connect_early(shell: Shell) -> None:
    shell.links.early.connect({FOUR: Address("127.0.0.1", 7104)}, 1)


@pytest.mark.parametrize("has_left", [False, True])
def test_connections_that_were_made_early_carry_the_first_greetings(has_left: bool) -> None:
    shell, _, _ = started()
    connect_early(shell)
    to = shell.sockets.attempts[-1].succeed()
    connect_early(shell)
    if has_left:
        leave(shell)
    of = shell.accept_peer(FOUR, epoch=1)
    assert (to.written, of.written) == ([], [])
    leave(shell)
    arrive(shell, members=(ME, TWO, FOUR), first=(1, 2, 4))
    shell.clock.advance(EARLY_S)
    assert (to.heard(), of.heard()) == ([encode(shell.links.local.hello_to(FOUR))], [encode(PeerWelcome(NEWEST, ME))])
    assert shell.links.links[FOUR].is_up
    assert not (to.is_half_closed or of.is_aborted or FOUR in dialled(shell))


def test_early_connections_are_for_one_epoch_and_end_if_it_does_not_come() -> None:
    shell, _, _ = started()
    connect_early(shell)
    to, of = shell.sockets.attempts[-1].succeed(), shell.accept_peer(FOUR, epoch=1)
    assert rejection(shell.accept_peer(FOUR, epoch=2)) == rejection(shell.accept_peer(NodeId(5), epoch=1)) == "epoch"
    shell.clock.advance(EARLY_S)
    assert to.is_half_closed and of.is_aborted
    assert rejection(shell.accept_peer(FOUR, epoch=1)) == "epoch"
