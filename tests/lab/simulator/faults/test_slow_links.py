"""Tests of the simulator's wide area network, and of each engine on it with the production timeouts."""

from collections import Counter
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest

from paxos_twisted.config.config import ENGINE_SETTINGS
from paxos_twisted.consensus.engine import Batch
from paxos_twisted.consensus.events import Event, RecoveryStarted, Suspected
from paxos_twisted.consensus.multipaxos.messages import Learn
from paxos_twisted.protocol.command import HashCheckpoint
from paxos_twisted.server.peers.faults import FaultRule
from paxos_twisted_lab.simulator.checks.invariants import InvariantError
from paxos_twisted_lab.simulator.devices.scheduler import Scheduler
from paxos_twisted_lab.simulator.devices.wan import SEGMENT_BYTES, Site, Wan
from paxos_twisted_lab.simulator.faults.catch_up import check_catch_up
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.setup.reduced_limits import make_reduced_limits
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.world.cluster import SimCluster
from paxos_twisted_lab.simulator.world.node import SimNode

SLOW, FAST, DISTANT = Site(0, 5), Site(0, 10_000), Site(150, 100)

MEGABYTE_SCALE = 50_000
"""The scale at which a command of the bank has over a megabyte, which takes two seconds on a slow link."""

each_engine = pytest.mark.parametrize("engine", ENGINE_SETTINGS)


@pytest.fixture
def events(monkeypatch: pytest.MonkeyPatch) -> Counter[type[Event]]:
    """The number of events of each type on all nodes."""
    counts: Counter[type[Event]] = Counter()
    on_event = SimNode.on_event

    def count(node: SimNode, event: Event) -> None:
        counts[type(event)] += 1
        on_event(node, event)

    monkeypatch.setattr(SimNode, "on_event", count)
    return counts


def start(engine: str, wan: Wan, **fields: Any) -> SimCluster:
    spec = ClusterSpec(
        nodes=len(wan.sites),
        engine=engine,
        settings=ENGINE_SETTINGS[engine](),
        wan=wan,
        self_check_interval=64,
        **fields,
    )
    cluster = SimCluster(1, spec)
    cluster.start()
    cluster.run_until(cluster.is_serving, 2000 + 20 * wan.round_trip_ms, "the cluster bootstraps")
    cluster.run(500 + 8 * wan.round_trip_ms)
    return cluster


def write(cluster: SimCluster, count: int, timeout_ms: int, think_ms: int = 1, **fields: Any) -> None:
    profile = WorkloadProfile(
        requests=count, think_ms=think_ms, timeout_ms=1000, restart_share=0, reads=False, **fields
    )
    (client,) = cluster.add_clients(1, profile)
    cluster.run_until(lambda: client.served_count == count, timeout_ms, "the writes succeed")


def count_sent_bytes(cluster: SimCluster) -> int:
    return sum(link.path.data_bytes for link in cluster.network.links.values() if link.path is not None)


def test_large_message_delays_later_ones_until_the_queue_is_full() -> None:
    scheduler, sent = Scheduler(), []
    path = Wan((Site(0, 8), FAST), data_scale=1000, queue_bytes=150_000).make_path(scheduler, 1, 2)
    large, small = msgspec.msgpack.encode([1, bytes(100)]), msgspec.msgpack.encode([1, 2])
    accepted = [
        path.send(payload, lambda size, done: sent.append((scheduler.now_ms, size, done)))
        for payload in (large, small, large, small)
    ]
    scheduler.run(1000, 1000)
    assert accepted == [True, True, True, False]
    assert [(time_ms, payload) for time_ms, _, payload in sent if payload] == [(100, large), (100, small), (200, large)]
    assert sent[0] == (16, SEGMENT_BYTES, None)


def test_closed_connection_loses_its_queue() -> None:
    scheduler, sent = Scheduler(), []
    path = Wan((SLOW, SLOW), data_scale=1000).make_path(scheduler, 1, 2)
    path.send(msgspec.msgpack.encode([bytes(100)]), lambda _, payload: sent.append(payload))
    path.clear()
    path.send(b"\x91\x01", lambda _, payload: sent.append(payload))
    scheduler.run(1000, 1000)
    assert sent == [b"\x91\x01"]


@each_engine
def test_distant_majority_replaces_a_failed_node(engine: str) -> None:
    cluster = start(engine, Wan((DISTANT,) * 3))
    cluster.cut_power(cluster.leader() or 3)
    write(cluster, 1, 2000 + 12 * 600)


@each_engine
def test_large_writes_are_sent_once_and_cause_no_suspicion(engine: str, events: Counter[type[Event]]) -> None:
    cluster = start(engine, Wan((SLOW,) * 3, MEGABYTE_SCALE))
    events.clear()
    write(cluster, 2, 7000)
    cluster.run(3000)
    assert count_sent_bytes(cluster) < 2 * 2 * 30  # Two commands of about 20 bytes, for two peers.
    assert not events[Suspected]
    assert not events[RecoveryStarted]


@each_engine
@pytest.mark.parametrize("snapshot_interval_slots", [100_000, 10])
def test_lagging_node_receives_its_data_once(engine: str, snapshot_interval_slots: int) -> None:
    limits = make_reduced_limits(log_retention_slots=0, catch_up_bytes=500)
    check_catch_up(
        start(engine, Wan((SLOW,) * 3, 1500), snapshot_interval_slots=snapshot_interval_slots, limits=limits)
    )


def test_timers_that_ignore_the_link_violate_the_bound_on_traffic(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = start("multipaxos", Wan((SLOW,) * 3, 1500))
    monkeypatch.setattr(
        "paxos_twisted.consensus.link_monitor.LinkMonitor.is_overdue",
        lambda self, peers, elapsed_ms, timeout_ms: elapsed_ms >= timeout_ms,
    )
    with pytest.raises(InvariantError, match="bounded-traffic"):
        check_catch_up(cluster)


def test_slow_minority_neither_slows_the_leader_nor_builds_a_long_queue() -> None:
    cluster = start("multipaxos", Wan((SLOW, FAST, FAST), 2000), limits=make_reduced_limits(catch_up_bytes=500))
    assert cluster.leader() == 3
    write(cluster, 300, 7000, think_ms=20)  # About three times the capacity of the slow link.
    cluster.kill(2)
    write(cluster, 1, 7000)


def test_slow_replica_does_not_delay_epaxos() -> None:
    cluster = start("epaxos", Wan((SLOW, FAST, FAST), MEGABYTE_SCALE))
    write(cluster, 2, 1000, proxy_to=(3,))


def test_distant_member_does_not_delay_a_local_failover() -> None:
    cluster = start("multipaxos", Wan((FAST, FAST, FAST, Site(300, 100), FAST)))
    cluster.run_until(lambda: cluster.leader() == 5, 0, "node 5 leads")
    cluster.kill(5)
    cluster.wait_for_leader(200)


@pytest.mark.parametrize("engine", ["multipaxos", "primary-backup"])
def test_timeout_of_a_small_write_does_not_repeat_a_later_large_one(engine: str) -> None:
    cluster = start(engine, Wan((SLOW,) * 3, 1000))
    leader = cluster.leader()
    for node in cluster.followers():
        cluster.disk(node).latency_factor = 300
    for count, delay_ms in (1, 220), (200, 600):
        batch = Batch.from_values([HashCheckpoint("a")] * count)
        cluster.nodes[leader].run_admin_request(lambda driver, batch=batch: driver.engine.on_propose(batch))
        cluster.run(delay_ms)
    assert count_sent_bytes(cluster) // len(batch.body) == len(cluster.followers())


def test_competing_recoveries_of_a_large_instance_finish(events: Counter[type[Event]]) -> None:
    """Each phase of a recovery transfers the commands, which takes longer than `recovery_timeout_ms`."""
    cluster = start("epaxos", Wan((SLOW,) * 5, MEGABYTE_SCALE))
    cluster.add_rule(FaultRule(src=1, kinds=("Commit",), partition=True))
    write(cluster, 1, 7000, proxy_to=(1,))
    cluster.kill(1)
    events.clear()
    cluster.run_until(lambda: all(cluster.adu(node) >= 0 for node in cluster.ids[1:]), 12_000, "it is recovered")
    assert events[RecoveryStarted] <= 2


def measure_round_trips(cluster: SimCluster, node: int, *, clients: int, reads: bool) -> float:
    """Return the mean latency of requests to `node`, from clients that pause for up to one round trip."""
    count, round_trip_ms = 30, cluster.spec.wan.round_trip_ms
    profile = WorkloadProfile(requests=count, think_ms=round_trip_ms, restart_share=0, reads=reads, proxy_to=(node,))
    started = cluster.add_clients(clients, profile)
    busy_ms = 0
    while not all(client.is_done for client in started):
        cluster.run(5)
        busy_ms += 5 * sum(client.pending for client in started)
    return busy_ms / (clients * count) / round_trip_ms


@pytest.mark.parametrize("is_leader", [True, False])
@pytest.mark.parametrize(("clients", "reads"), [(1, False), (8, True)])
def test_request_takes_one_round_trip_at_any_node(is_leader: bool, clients: int, reads: bool) -> None:
    cluster = start("multipaxos", Wan((Site(40, 100),) * 3))
    node = cluster.wait_for_leader() if is_leader else cluster.followers()[0]
    assert measure_round_trips(cluster, node, clients=clients, reads=reads) < 1.25


def test_reads_survive_a_full_follower_and_a_dead_one() -> None:
    """A vote that the leader has shared would block them, because its slot may or may not be decided."""
    cluster = start("multipaxos", Wan((FAST,) * 3))
    leader, followers = cluster.wait_for_leader(), cluster.followers()
    cluster.add_clients(1, WorkloadProfile(requests=1000, think_ms=10, reads=True, proxy_to=(followers[0],)))
    cluster.disk(followers[0]).free_bytes = 0
    cluster.run(100)
    cluster.disk(followers[0]).is_full = True
    cluster.kill(followers[1])
    batch = Batch(msgspec.msgpack.encode(HashCheckpoint("0" * 8)), 1)
    cluster.nodes[leader].run_admin_request(lambda driver: driver.engine.on_propose(batch))
    cluster.run(100)
    (reader,) = cluster.add_clients(1, WorkloadProfile(requests=1, reads=True, proxy_to=(leader,)))
    cluster.run_until(lambda: reader.served_count == 1, 1000, "the leader serves a read")


def test_leader_is_not_deposed_by_a_follower_that_learned_first() -> None:
    cluster = start("multipaxos", Wan((FAST,) * 3))
    leader, (follower, other) = cluster.wait_for_leader(), cluster.followers()
    rnd = cluster.engine(leader).round
    cluster.kill(other)
    cluster.network.filter = lambda src, dst, message: None if dst == leader and isinstance(message, Learn) else 0
    write(cluster, 1, 1000, proxy_to=(follower,))
    cluster.run(1500)
    cluster.network.filter = None
    write(cluster, 1, 2000)
    assert cluster.engine(leader).round == rnd


@pytest.mark.stage("checks")
@pytest.mark.parametrize("engine", ["multipaxos", "primary-backup"])
def test_slow_confirmations_do_not_restart_lease_timers(engine: str) -> None:
    cluster = SimCluster(1, ClusterSpec(nodes=5, engine=engine, application="etcd", wan=Wan((Site(150, 100),) * 5)))
    cluster.start()
    cluster.run(15_000)
    outages = Mock()
    for host in cluster.nodes.values():
        host.state.application.on_outage = outages
    cluster.run(5000)
    assert not outages.called
    cluster.isolate(cluster.followers()[0])
    cluster.run(5000)
    assert outages.called


def test_leader_with_a_full_disk_serves_reads_after_sharing_a_vote() -> None:
    cluster = start("multipaxos", Wan((Site(20, 100),) * 3))
    leader, (waiting, dead) = cluster.wait_for_leader(), cluster.followers()
    cluster.add_clients(1, WorkloadProfile(requests=30, think_ms=10, reads=True, proxy_to=(waiting,)))
    cluster.kill(dead)
    cluster.run(1500)
    batch = Batch(msgspec.msgpack.encode(HashCheckpoint("0" * 8)), 1)
    for delay_ms in 30, 500:  # The second write fails before the follower's vote for the first one arrives.
        cluster.nodes[leader].run_admin_request(lambda driver: driver.engine.on_propose(batch))
        cluster.run(delay_ms)
        cluster.disk(leader).is_full = True
    (reader,) = cluster.add_clients(1, WorkloadProfile(requests=1, reads=True, proxy_to=(leader,)))
    cluster.run_until(lambda: reader.served_count == 1, 3000, "the leader serves a read")


def test_forwarded_commands_that_queue_at_a_distant_leader_are_not_sent_again() -> None:
    settings = msgspec.structs.replace(ClusterSpec().engine_settings, alpha=1)
    cluster = SimCluster(1, ClusterSpec(settings=settings, wan=Wan((DISTANT,) * 3)))
    cluster.start()
    cluster.run(8000)
    via, slots = (cluster.followers()[0],), len(cluster.model.results)
    profile = WorkloadProfile(requests=8, outstanding=8, timeout_ms=10_000, restart_share=0, reads=False, proxy_to=via)
    (client,) = cluster.add_clients(1, profile)
    cluster.run_until(lambda: client.is_done, 30_000, "the commands complete")
    cluster.run(2000)
    assert len(cluster.model.results) - slots == 8
