"""Peer connections and client requests during an epoch transition."""

import msgspec
import pytest

from paxos_twisted.apps.bank.state_machine import DEPOSIT, BankOp
from paxos_twisted.common.limits import REDIAL_MAX_S, REDIAL_MIN_S
from paxos_twisted.common.types import NO_NODE, ClientId, NodeId
from paxos_twisted.protocol.client import NoLeader
from paxos_twisted.protocol.command import Command
from paxos_twisted.protocol.handshake import HandshakeRejected
from paxos_twisted.server.clients.admission import PAUSE_TIMEOUT_S
from paxos_twisted.server.clients.availability import DrainCause
from paxos_twisted.server.peers.link import EPOCH_RETRIES
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.world.cluster import SimCluster
from tests.server.helpers import (
    NODE_1,
    NODE_2,
    NODE_3,
    FakeTransport,
    ServerHarness,
    encode,
    heartbeat,
    local_node,
    rejection_reason,
)

DEPOSIT_ONE = encode(Command(ClientId(7), 0, 1, 1, BankOp(DEPOSIT, 1, 1)))


def make_linked_server() -> tuple[ServerHarness, FakeTransport, FakeTransport]:
    """Return a server with its outbound and inbound connections to node 2."""
    server = ServerHarness()
    server.links.start()
    outbound, inbound = server.link_up(NODE_2), server.accept_peer(NODE_2)
    inbound.written.clear()
    return server, outbound, inbound


def reject_epoch(transport: FakeTransport) -> None:
    transport.feed_frames(encode(HandshakeRejected("epoch", "epoch mismatch")))
    transport.disconnect()


def test_connections_are_flushed_and_closed_when_epoch_ends() -> None:
    server, outbound, inbound = make_linked_server()
    server.links.send((NODE_2,), heartbeat(NODE_1, stamp=1))
    server.links.stop()
    server.links.send((NODE_2,), heartbeat(NODE_1, stamp=2))
    server.end_turn()
    assert outbound.written_frames() == [encode(heartbeat(NODE_1, stamp=1))]
    assert outbound.is_half_closed and inbound.is_half_closed


def test_messages_do_not_cross_epochs() -> None:
    server, _, inbound = make_linked_server()
    server.links.stop()
    assert server.accept_peer(NODE_2).is_aborted
    server.links = server.make_peer_manager(local_node(epoch=1))
    server.listener.router.start_epoch(server.links, server.clients)
    inbound.feed_frames(encode(heartbeat(stamp=1)))
    assert (
        rejection_reason(server.accept_peer(NODE_2)) == rejection_reason(server.accept_peer(NODE_2, epoch=2)) == "epoch"
    )
    server.accept_peer(NODE_2, epoch=1).feed_frames(encode(heartbeat(stamp=2)))
    assert server.received == [(NODE_2, heartbeat(stamp=2))]


def test_epoch_mismatch_is_retried_quickly_and_reported_if_it_persists() -> None:
    server, _, _ = make_linked_server()
    for attempt in range(EPOCH_RETRIES + 1):
        assert not server.links.rejections()
        reject_epoch(server.sockets.attempts[1 + attempt].succeed())
        server.clock.advance(REDIAL_MIN_S * 2**attempt)
    assert server.links.rejections()


def test_stale_rejection_does_not_delay_reconnect() -> None:
    server, _, _ = make_linked_server()
    outbound = server.sockets.attempts[1].succeed()
    server.accept_peer(NODE_3)
    server.sockets.attempts.clear()
    reject_epoch(outbound)
    server.clock.advance(0)
    assert len(server.sockets.attempts) == 1


@pytest.mark.parametrize(
    ("sender", "epoch", "bootstrapped_empty", "is_conflict"),
    [
        pytest.param(4, 1, True, True, id="lost disks and stale config"),
        pytest.param(4, 1, False, False, id="restored from backup"),
        pytest.param(2, 1, True, False, id="member is ahead"),
        pytest.param(4, 0, True, False, id="learner"),
    ],
)
def test_unknown_peer_from_later_epoch_conflicts_while_dialing(
    sender: int, epoch: int, bootstrapped_empty: bool, is_conflict: bool
) -> None:
    server, _, _ = make_linked_server()
    server.accept_peer(NodeId(sender), epoch=epoch)
    server.clock.advance(REDIAL_MAX_S)
    server.accept_peer(NodeId(sender + 1), epoch=epoch)  # A second node must not change the message.
    assert (
        "paxosctl force-new-cluster 4" in server.links.conflicting_cluster(bootstrapped_empty=bootstrapped_empty)
    ) == is_conflict
    server.clock.advance(3 * REDIAL_MAX_S)
    assert not server.links.conflicting_cluster(bootstrapped_empty=bootstrapped_empty)


@pytest.mark.parametrize("situation", ["no quorum", "a member is ahead"])
def test_missed_first_reconfiguration_is_not_a_conflict(situation: str) -> None:
    server, outbound, _ = make_linked_server()
    if situation == "no quorum":
        outbound.disconnect()
    else:
        server.sockets.attempts[1].succeed().feed_frames(encode(HandshakeRejected("epoch", "epoch mismatch")))
    server.accept_peer(NodeId(4), epoch=1)
    assert not server.links.conflicting_cluster(bootstrapped_empty=True)


def test_force_recovered_member_conflicts_while_reachable() -> None:
    server, _, _ = make_linked_server()
    reply = local_node(node=NODE_3, forced_recovery_id="2026 5f").check_peer(server.local.make_peer_hello(NODE_3))
    assert isinstance(reply, HandshakeRejected)
    outbound = server.sockets.attempts[1].succeed()
    outbound.feed_frames(encode(reply))
    outbound.disconnect()
    server.clock.advance(REDIAL_MAX_S)
    assert "was force-recovered without node 1" in server.links.conflicting_cluster(bootstrapped_empty=True)
    server.sockets.attempts[-1].fail(OSError())
    assert not server.links.conflicting_cluster(bootstrapped_empty=True)


@pytest.mark.parametrize("resumes_before_timeout", [True, False])
def test_clients_are_accepted_and_paused_during_transition(resumes_before_timeout: bool) -> None:
    server = ServerHarness()
    server.clients.admit_pending()
    ready_signals: list[bool] = []
    server.clients.admission.pause(lambda: bool(ready_signals))
    server.clients.availability.drain_causes, server.requests.leader = {DrainCause.RECONFIGURING}, NO_NODE
    client = server.accept_client()
    client.feed_frames(DEPOSIT_ONE)
    server.end_turn()
    assert len(client.written_frames()) == 1  # Only the handshake reply.
    assert not server.requests.submitted
    server.clients.availability.drain_causes.clear()
    if resumes_before_timeout:
        ready_signals.append(True)
    server.turn.schedule_flush()
    server.clock.advance(0 if resumes_before_timeout else PAUSE_TIMEOUT_S)
    assert len(server.requests.submitted) == 1


def test_paused_node_that_never_had_a_leader_says_so() -> None:
    """Its data may belong to a newer cluster. A client that trusted that incarnation would refuse all other nodes."""
    server = ServerHarness()
    server.requests.leader = NO_NODE
    server.clients.admit_pending()
    server.clients.admission.pause(lambda: False)
    client = server.accept_client()
    server.end_turn()
    _, hint = client.written_frames()
    assert msgspec.msgpack.decode(hint, type=NoLeader).seq == 0


def test_new_epoch_does_not_end_draining_for_another_cause() -> None:
    cluster = SimCluster(1, ClusterSpec())
    cluster.start()
    cluster.run_until(cluster.is_serving, 5000, "the cluster is serving")
    host = cluster.nodes[cluster.followers()[0]]
    old_driver, availability = host.driver, host.port.availability
    availability.set_cluster_conflict("another cluster has this name")
    cluster.operator.set_members(cluster.ids)
    cluster.run_until(lambda: host.driver not in (old_driver, None), 5000, "the next epoch starts")
    assert host.port.availability.is_draining
    availability.set_cluster_conflict("")
    assert not availability.is_draining
