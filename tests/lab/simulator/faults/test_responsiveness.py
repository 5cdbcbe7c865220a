"""Tests of follower latency and of failover with a short failure detector timeout, in virtual time."""

from collections.abc import Callable
from itertools import count, pairwise
from typing import Any, cast

import pytest

from paxos_twisted.apps.chat.operations import History, Post
from paxos_twisted.common.address import parse_address
from paxos_twisted.common.types import NodeId
from paxos_twisted.protocol.client import ANY_STALENESS
from paxos_twisted.protocol.forwarding import ExpediteDecisions
from paxos_twisted_client.adapters.twisted import make_reactor_io
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.session import OK, Request
from paxos_twisted_lab.simulator.adapters import ADAPTERS
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.world.clients import dial
from paxos_twisted_lab.simulator.world.cluster import SimCluster

pytestmark = [pytest.mark.stage("checks"), pytest.mark.simulation]

LEADER_ENGINES = ["multipaxos", "primary-backup"]
FAST_DETECTION = {"heartbeat_ms": 20, "delay_ms": 100, "delta_ms": 0}


@pytest.fixture(autouse=True)
def _constant_client_latency(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted_lab.simulator.devices.sockets.LATENCY_MS", (1, 1))


def start_cluster(engine: str, nodes: int = 3, seed: int = 0, **settings: int) -> SimCluster:
    """Start a cluster with production settings, in which each message and each disk write takes 1 ms."""
    spec = ClusterSpec(
        nodes=nodes,
        engine=engine,
        application="chat",
        settings=type(ADAPTERS[engine].settings)(**settings),
        latency_ms=(1, 1),
        disk_ms=(1, 1),
        self_check_interval=100,
    )
    cluster = SimCluster(seed, spec)
    cluster.start()
    cluster.run_until(cluster.is_serving, 5000, "the cluster serves")
    cluster.run(1100)  # The nodes must exchange clock readings before they can timestamp posts.
    return cluster


def connect(cluster: SimCluster, nodes: list[NodeId], max_staleness_ms: int | None = None) -> Pool:
    env = cluster.env
    io = make_reactor_io(cast(Any, env.clock), rng=env.client_rng, now_ns=env.clock.now_ns, endpoint=dial(env, 0))
    addresses = [parse_address(env.spec.addresses[node]) for node in nodes]
    pool = Pool(addresses, cluster=env.spec.name, application="chat", io=io, max_staleness_ms=max_staleness_ms)
    pool.connect()
    cluster.run(20)
    return pool


def keep_posting(cluster: SimCluster, think_ms: int = 0, on_posted: Callable[[], object] = lambda: None) -> list[int]:
    """Post one message at a time, and return a list that collects the times of the replies."""
    session, ids = connect(cluster, list(cluster.ids)).open_session(), count()
    reply_times: list[int] = []

    def post() -> None:
        session.submit(Post("room", next(ids).to_bytes(16), "ann", "hello"), on_done)

    def on_done(request: Request) -> None:
        assert request.outcome == OK
        reply_times.append(cluster.scheduler.now_ms)
        on_posted()
        cluster.scheduler.after(think_ms, post)

    post()
    cluster.run_until(lambda: bool(reply_times), 2000, "the first message is posted")
    return reply_times


def delay_votes_of_one_follower(cluster: SimCluster) -> NodeId:
    """Return a node that thrifty replication skips because of its slower disk."""
    node = cluster.followers()[-1]
    cluster.disk(node).latency_factor = 2
    return node


@pytest.mark.parametrize("engine", ADAPTERS)
@pytest.mark.parametrize(("nodes", "think_ms"), [(3, 0), (3, 37), (5, 0)])
def test_subscriber_on_follower_receives_events_promptly(engine: str, nodes: int, think_ms: int) -> None:
    cluster, event_times = start_cluster(engine, nodes), list[int]()
    subscriber = connect(cluster, [delay_votes_of_one_follower(cluster)], ANY_STALENESS)
    subscriber.subscribe("room", 0, lambda _, events: event_times.extend(cluster.scheduler.now_ms for _ in events))
    reply_times = keep_posting(cluster, think_ms)
    cluster.run(1200)  # Long enough for the follower's first request to expire.
    assert max(event - reply for event, reply in zip(event_times, reply_times, strict=False)) <= 4
    assert len(event_times) >= len(reply_times) - 1 > 20


@pytest.mark.parametrize("engine", LEADER_ENGINES)
@pytest.mark.parametrize(("nodes", "think_ms"), [(3, 7), (3, 37), (5, 7)])
def test_read_on_follower_waits_only_for_round_trips(engine: str, nodes: int, think_ms: int) -> None:
    cluster, reads = start_cluster(engine, nodes), list[Request]()
    session = connect(cluster, [delay_votes_of_one_follower(cluster)], 0).open_session()
    keep_posting(cluster, think_ms, lambda: session.submit(History("room", -1), reads.append))
    cluster.run(1200)
    assert max(read.finished_ns - read.started_ns for read in reads) // 10**6 <= 12
    assert sum(read.outcome == OK for read in reads) > 20


@pytest.mark.parametrize("engine", LEADER_ENGINES)
def test_follower_without_clients_does_not_request_decisions(engine: str) -> None:
    cluster, sent = start_cluster(engine), set[type]()
    cluster.network.filter = lambda src, dst, message: sent.add(type(message)) or 0
    reply_times = keep_posting(cluster, 10)
    cluster.run(600)
    assert reply_times
    assert sent
    assert ExpediteDecisions not in sent


@pytest.mark.parametrize("engine", LEADER_ENGINES)
@pytest.mark.parametrize(("nodes", "seed"), [(3, 0), (3, 1), (5, 3)])
def test_client_leaves_hung_leader_after_election(engine: str, nodes: int, seed: int) -> None:
    cluster = start_cluster(engine, nodes, seed, **FAST_DETECTION)
    reply_times = keep_posting(cluster)
    for _ in range(3):
        cluster.run(207)
        leader = cluster.wait_for_leader()
        cluster.pause(leader)
        cluster.run(300)
        cluster.resume(leader)
    # The timeout plus an election. A client that waited for the leader to resume would need 300 ms.
    assert 80 <= max(end - start for start, end in pairwise([*reply_times, cluster.scheduler.now_ms])) <= 160


@pytest.mark.parametrize("engine", LEADER_ENGINES)
@pytest.mark.parametrize(("stalled", "stall_ms"), [("leader", 60), ("followers", 200), ("all", 500)])
def test_stall_causes_no_election(engine: str, stalled: str, stall_ms: int) -> None:
    cluster = start_cluster(engine, **FAST_DETECTION)
    leader, changes = cluster.wait_for_leader(), cluster.leader_changes()
    nodes = {"leader": [leader], "followers": cluster.followers(), "all": [*cluster.followers(), leader]}[stalled]
    keep_posting(cluster, 10)
    for _ in range(4):
        for node in nodes:
            cluster.pause(node)
        cluster.run(stall_ms)
        for node in nodes:
            cluster.resume(node)
            cluster.run(10)
        cluster.run(107)
        assert (cluster.leader(), cluster.leader_changes()) == (leader, changes)
