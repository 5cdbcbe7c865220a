"""Tests of the client's fallback from redirects to forwarding."""

import pytest

from paxos_twisted.protocol.client import EnableForwarding, MembershipUpdate, NoLeader, Redirect
from paxos_twisted.protocol.command import Command
from paxos_twisted.protocol.handshake import ClientHello, HandshakeRejected
from paxos_twisted_client.adapters.twisted import make_reactor_io
from paxos_twisted_client.core.forwarding import LEADER_PROBE_INTERVAL_S
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.session import Session
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.world.clients import PROXY_ADDRESS, dial
from paxos_twisted_lab.simulator.world.cluster import SimCluster
from tests.client.harness import OP, ClientHarness, FakeNode, refuse_dials


def redirect_first_request(harness: ClientHarness) -> Session:
    """Submit a request to the first node, which advertises all members and names the second as the leader."""
    for node in harness.nodes:
        node.incarnation = "a"
    session = harness.pool.open_session()
    harness.submit(session, OP)
    members = MembershipUpdate(tuple(str(node.address) for node in harness.nodes))
    harness.nodes[0].welcome(members, harness.nodes[0].make_redirect(harness.nodes[1]))
    return session


def serve_forwarded_request(node: FakeNode) -> None:
    messages = node.read_messages()
    assert [type(message) for message in messages] == [ClientHello, EnableForwarding, Command]
    node.send_result(messages[-1])


@pytest.mark.parametrize("failure", ["refused", "black hole", "other name", "same name"])
def test_unusable_advertised_address_enables_forwarding(failure: str) -> None:
    harness = ClientHarness(configured=1)
    proxy, leader, _ = harness.nodes
    session = redirect_first_request(harness)
    if failure == "refused":
        leader.refuse()
    elif failure == "black hole":
        harness.advance(0.51)
    elif failure == "other name":
        leader.accept().send(HandshakeRejected("cluster", "wrong cluster"))
    else:
        leader.incarnation = "b"
        assert not leader.welcome().read_commands()
    harness.advance(0.02)
    serve_forwarded_request(proxy)
    assert not session.outstanding
    harness.end()


def test_advertised_address_of_the_tunnel_itself_enables_forwarding() -> None:
    harness = ClientHarness(configured=1)
    tunnel, leader, _ = harness.nodes
    request = harness.submit(harness.pool.open_session(), OP)
    tunnel.welcome(Redirect(request.client, 0, leader.node, str(tunnel.address)))
    harness.advance(0.02)
    serve_forwarded_request(tunnel)


def test_configured_leader_gets_time_to_fail_over() -> None:
    harness = ClientHarness()
    follower, leader, _ = harness.nodes
    redirect_first_request(harness)
    while EnableForwarding() not in (messages := follower.read_messages()):
        assert harness.clock.seconds() < 2
        for command in messages:
            if isinstance(command, Command):
                follower.redirect(command, leader)
        refuse_dials(harness)
        harness.advance(0.01)
    assert harness.clock.seconds() >= 1


def test_forced_forwarding_dials_only_configured_addresses() -> None:
    harness = ClientHarness(configured=1, forward=True, is_encrypted=True)
    session = redirect_first_request(harness)
    serve_forwarded_request(harness.nodes[0])
    harness.nodes[0].close()
    harness.submit(session, OP)
    harness.advance(2 * LEADER_PROBE_INTERVAL_S, step=0.1)
    assert [node.dial_count for node in harness.nodes[1:]] == [0, 0]


@pytest.mark.parametrize("has_leader_changed", [False, True])
def test_client_returns_to_a_leader_that_becomes_reachable(has_leader_changed: bool) -> None:
    harness = ClientHarness(configured=1)
    follower, leader, successor = harness.nodes
    session = redirect_first_request(harness)
    leader.refuse()
    harness.advance(0.02)
    serve_forwarded_request(follower)
    if has_leader_changed:
        follower.send(follower.make_redirect(leader := successor))
    else:
        harness.advance(LEADER_PROBE_INTERVAL_S + 0.2, step=0.1)
    leader.welcome()
    harness.submit(session, OP)
    assert [type(message) for message in leader.read_messages()] == [ClientHello, Command]
    harness.end()


def test_discovered_node_is_used_when_the_configured_one_is_gone() -> None:
    harness = ClientHarness(configured=1)
    follower, leader, survivor = harness.nodes
    redirect_first_request(harness)
    follower.close()
    leader.refuse()
    survivor.welcome()
    for _ in range(5):
        refuse_dials(harness)
        harness.advance(0.01)
    serve_forwarded_request(survivor)


def test_subscriber_behind_a_balancer_leaves_an_isolated_node() -> None:
    cluster = SimCluster(1, ClusterSpec(nodes=3, application="chat"))
    cluster.start()
    cluster.wait_for_leader()
    env = cluster.env
    endpoint = dial(env, 0, proxy_to=cluster.followers())
    io = make_reactor_io(env.clock, rng=env.client_rng, now_ns=env.clock.now_ns, endpoint=endpoint)
    pool = Pool([PROXY_ADDRESS], cluster=env.spec.name, application="chat", io=io)
    pool.subscribe("hall", 0, lambda first, events: None)
    cluster.run(1000)
    assert pool.current is not None
    assert pool.current.welcome is not None
    cluster.isolate(pool.current.welcome.node)
    isolated = pool.leader
    cluster.run_until(lambda: pool.leader not in ("", isolated), 6000, "the subscriber moves")


@pytest.mark.parametrize("is_first_contact", [False, True])
def test_leaderless_node_with_foreign_data_is_not_mistaken_for_a_recovery(is_first_contact: bool) -> None:
    harness = ClientHarness(configured=1)
    proxy = harness.nodes[0]
    proxy.incarnation = "a"
    if not is_first_contact:
        harness.establish_session(proxy)
        proxy.close()
    request = harness.submit(harness.pool.open_session(), OP)
    proxy.incarnation = "b"
    proxy.welcome(NoLeader(request.client, 0, 0, "no leader")).close()
    harness.advance(0.02)
    proxy.incarnation = "a"
    proxy.welcome().send_result(*proxy.read_commands())
    assert request.result is not None
