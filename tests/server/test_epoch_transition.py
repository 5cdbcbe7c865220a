"""Peer connections and client requests during an epoch transition."""

import pytest

from paxos_twisted.apps.bank.state_machine import DEPOSIT, BankOp
from paxos_twisted.common.limits import REDIAL_MAX_S, REDIAL_MIN_S
from paxos_twisted.common.types import NO_NODE, ClientId, NodeId
from paxos_twisted.protocol.command import Command
from paxos_twisted.protocol.handshake import Rejected
from paxos_twisted.server.clients.admission import HOLD_S
from paxos_twisted.server.peers.link import EPOCH_RETRIES
from tests.server.helpers import (
    ME,
    THREE,
    TWO,
    FakeTransport,
    Shell,
    encode,
    heartbeat,
    local_node,
    rejection,
)

DEPOSIT_ONE = encode(Command(ClientId(7), 0, 1, 1, BankOp(DEPOSIT, 1, 1)))


def started() -> tuple[Shell, FakeTransport, FakeTransport]:
    """A node, its stream to node 2, and that from node 2."""
    shell = Shell()
    shell.links.start()
    to, of = shell.link_up(TWO), shell.accept_peer(TWO)
    of.written.clear()
    return shell, to, of


def reject_epoch(transport: FakeTransport) -> None:
    transport.say(encode(Rejected("epoch", "epoch mismatch")))
    transport.lose()


def test_connections_are_flushed_and_closed_when_epoch_ends() -> None:
    shell, outbound, inbound = started()
    shell.links.send((TWO,), heartbeat(ME, stamp=1))
    shell.links.stop()
    shell.links.send((TWO,), heartbeat(ME, stamp=2))
    shell.end_turn()
    assert outbound.heard() == [encode(heartbeat(ME, stamp=1))]
    assert outbound.is_half_closed and inbound.is_half_closed


def test_messages_do_not_cross_epochs() -> None:
    shell, _, inbound = started()
    shell.links.stop()
    assert shell.accept_peer(TWO).is_aborted
    shell.links = shell.listener.peers = shell.links_of(local_node(epoch=1))
    inbound.say(encode(heartbeat(stamp=1)))
    assert rejection(shell.accept_peer(TWO)) == rejection(shell.accept_peer(TWO, epoch=2)) == "epoch"
    shell.accept_peer(TWO, epoch=1).say(encode(heartbeat(stamp=2)))
    assert shell.received == [(TWO, heartbeat(stamp=2))]


def test_handshake_from_newer_epoch_is_reported_once() -> None:
    shell, _, _ = started()
    reports: list[bool] = []
    shell.links.on_newer_epoch = lambda: reports.append(True)
    for peer in TWO, THREE:
        assert rejection(shell.accept_peer(peer, epoch=1)) == "epoch"
    assert reports == [True]


def test_epoch_mismatch_is_retried_quickly_and_reported_if_it_persists() -> None:
    shell, _, _ = started()
    for attempt in range(EPOCH_RETRIES + 1):
        assert not shell.links.rejections()
        reject_epoch(shell.sockets.attempts[1 + attempt].succeed())
        shell.clock.advance(REDIAL_MIN_S * 2**attempt)
    assert shell.links.rejections()


def test_stale_rejection_does_not_delay_reconnect() -> None:
    shell, _, _ = started()
    outbound = shell.sockets.attempts[1].succeed()
    shell.accept_peer(THREE)
    shell.sockets.attempts.clear()
    reject_epoch(outbound)
    shell.clock.advance(0)
    assert len(shell.sockets.attempts) == 1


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
