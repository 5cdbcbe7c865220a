"""Tests of complete EPaxos engines in an `EPaxosCluster`, which also checks the protocol's invariants."""

import msgspec
import pytest

from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, TRANSFER
from paxos_twisted.common.limits import Limits
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.consensus.epaxos import overdue
from paxos_twisted.consensus.epaxos.messages import (
    Accept,
    Commit,
    FetchCommits,
    Heartbeat,
    HeartbeatReply,
    PreAccept,
    PreAcceptReply,
    Prepare,
)
from paxos_twisted.consensus.epaxos.settings import Settings
from paxos_twisted.consensus.settings import TICK_MS
from paxos_twisted.protocol.command import NOOP, Barrier
from tests.consensus.epaxos.helpers import SETTINGS, EPaxosCluster

NON_THRIFTY = msgspec.structs.replace(SETTINGS, thrifty=False)


def start_cluster(n: int, seed: int = 1, settings: Settings = SETTINGS) -> EPaxosCluster:
    cluster = EPaxosCluster(n, seed, settings)
    cluster.warm_up()
    cluster.sent.clear()
    return cluster


def sent_routes(cluster: EPaxosCluster, message_type: type) -> list[tuple[int, int]]:
    return [(src, dst) for src, dst, message in cluster.sent if isinstance(message, message_type)]


def sum_counter(cluster: EPaxosCluster, name: str) -> int:
    return sum(host.engine.counters[name] for host in cluster.hosts.values() if host.engine)


@pytest.mark.parametrize("n", [3, 5, 7])
def test_non_conflicting_commands_take_fast_path(n: int) -> None:
    cluster = start_cluster(n)
    for node in cluster.ids:
        cluster.propose(node, cluster.make_command(node))
    cluster.deliver_all()
    cluster.settle()
    assert (sum_counter(cluster, "fast"), sum_counter(cluster, "slow"), sum_counter(cluster, "recovered")) == (n, 0, 0)
    assert sent_routes(cluster, Accept) == []
    assert {deps for _, deps, _ in cluster.decided.values()} == {(-1,) * n}


def test_concurrent_conflicts_take_slow_path_and_are_ordered() -> None:
    cluster = start_cluster(5)
    cluster.propose(1, cluster.make_command(7))
    cluster.propose(4, cluster.make_command(7))
    cluster.settle()
    assert sum_counter(cluster, "slow") >= 1
    first, second = cluster.decided[0, 0], cluster.decided[3, 0]
    assert first[1][3] == 0 or second[1][0] == 0


def test_sequential_conflicts_take_fast_path() -> None:
    """Course example 1: two conflicting writes, at replicas 0 and 3 of five."""
    cluster = start_cluster(5)
    cluster.propose(1, cluster.make_command(7))
    cluster.deliver_all()
    cluster.propose(4, cluster.make_command(7))
    cluster.settle()
    assert (sum_counter(cluster, "fast"), sum_counter(cluster, "slow")) == (2, 0)
    assert cluster.decided[3, 0][1:] == ((0, -1, -1, -1, -1), 2)


def test_differing_settled_vectors_keep_fast_path() -> None:
    """Only replica 3 knows that the first write is settled, but its peers have executed it and also ignore its seq."""
    cluster = start_cluster(5)
    cluster.propose(1, cluster.make_command(7))
    cluster.deliver_all()
    command_leader = cluster.hosts[4].engine
    assert command_leader is not None
    while command_leader.index.settled[0] < 0:
        cluster.tick()
        cluster.in_flight = [envelope for envelope in cluster.in_flight if envelope[1] == 4]
        cluster.deliver_all()
    cluster.propose(4, cluster.make_command(7))
    cluster.settle()
    assert (sum_counter(cluster, "fast"), sum_counter(cluster, "slow")) == (2, 0)
    assert cluster.decided[3, 0][1:] == ((0, -1, -1, -1, -1), 1)


def test_delayed_commit_forces_slow_path() -> None:
    """Course example 2: replica 3 has not seen the first write, but its peers have."""
    cluster = start_cluster(5)
    cluster.propose(1, cluster.make_command(7))
    cluster.deliver_all((PreAccept, PreAcceptReply))
    cluster.propose(4, cluster.make_command(7))
    cluster.deliver_all((PreAccept, PreAcceptReply, Accept))
    cluster.settle()
    assert (sum_counter(cluster, "fast"), sum_counter(cluster, "slow")) == (1, 1)


def test_read_waits_for_its_write_dependency() -> None:
    """Course example 3: a read at replica 2 depends on a write at replica 0 whose Commit is delayed."""
    cluster = start_cluster(5)
    cluster.propose(1, cluster.make_command(7))
    cluster.deliver_all((PreAccept, PreAcceptReply))
    cluster.propose(3, cluster.make_command(7, BALANCE))
    delayed = [envelope for envelope in cluster.in_flight if isinstance(envelope[2], Commit)]
    cluster.in_flight = [envelope for envelope in cluster.in_flight if envelope not in delayed]
    cluster.deliver_all()
    reader = cluster.hosts[3].engine
    assert reader is not None
    assert cluster.decided[2, 0][1][0] == 0
    assert reader.instances.executed == (-1,) * 5
    cluster.in_flight += delayed
    cluster.settle()
    assert reader.instances.executed[2] == 0


def test_thrifty_pre_accepts_at_quorum_and_broadcasts_commit() -> None:
    cluster = start_cluster(5)
    cluster.propose(4, cluster.make_command(1))
    cluster.settle()
    assert sent_routes(cluster, PreAccept) == [(4, 5), (4, 1)]
    assert sorted(sent_routes(cluster, Commit)) == [(4, 1), (4, 2), (4, 3), (4, 5)]
    bodies = {dst: message.body is not None for _, dst, message in cluster.sent if isinstance(message, Commit)}
    assert bodies == {1: False, 5: False, 2: True, 3: True}


def test_non_thrifty_broadcasts_pre_accept() -> None:
    cluster = start_cluster(5, settings=NON_THRIFTY)
    cluster.propose(4, cluster.make_command(1))
    cluster.settle()
    assert sorted(sent_routes(cluster, PreAccept)) == [(4, 1), (4, 2), (4, 3), (4, 5)]


@pytest.mark.parametrize("n", [3, 5, 7])
def test_disconnected_peer_is_not_selected(n: int) -> None:
    cluster = start_cluster(n)
    cluster.crash(2)
    cluster.propose(1, cluster.make_command(1))
    cluster.deliver_all()
    assert (sum_counter(cluster, "fast"), sum_counter(cluster, "thrifty_fallbacks")) == (1, 0)
    assert (1, 2) not in sent_routes(cluster, PreAccept)


@pytest.mark.parametrize("n", [3, 5, 7])
@pytest.mark.parametrize("thrifty", [True, False], ids=["thrifty", "all"])
def test_lost_connection_does_not_wait_for_timeout(n: int, thrifty: bool) -> None:
    """A recipient crashes while the PreAccept is in flight, and the remaining peers complete the quorum."""
    cluster = start_cluster(n, settings=SETTINGS if thrifty else NON_THRIFTY)
    cluster.propose(1, cluster.make_command(1))
    cluster.sync_all()
    cluster.crash(2)
    cluster.deliver_all()
    assert sum_counter(cluster, "fast") == 1
    assert sum_counter(cluster, "thrifty_fallbacks") == thrifty


def test_slow_path_does_not_wait_for_crashed_peer() -> None:
    """Two replicas disagree, so the fast path depends on the third, which then crashes."""
    cluster = start_cluster(3, settings=NON_THRIFTY)
    cluster.propose(1, cluster.make_command(7))
    cluster.propose(3, cluster.make_command(7))
    cluster.sync_all()
    cluster.in_flight = [envelope for envelope in cluster.in_flight if 2 not in envelope[:2]]
    cluster.deliver_all()
    assert cluster.decided == {}
    cluster.crash(2)
    cluster.deliver_all()
    assert sum_counter(cluster, "slow") == 2


@pytest.mark.parametrize("n", [3, 5, 7])
def test_unresponsive_peer_costs_one_timeout(n: int) -> None:
    """The peer stops without closing its connections."""
    cluster = start_cluster(n)
    cluster.cut_power(2)
    cluster.propose(1, cluster.make_command(1))
    cluster.deliver_all()
    assert cluster.decided == {}
    cluster.run(SETTINGS.retransmit_timeout_ms + TICK_MS)
    assert (0, 0) in cluster.decided
    cluster.propose(1, cluster.make_command(2))
    cluster.deliver_all()
    assert (0, 1) in cluster.decided, "the second command must not wait for the unresponsive peer"


def test_four_of_seven_is_not_fast_quorum() -> None:
    cluster = start_cluster(7)
    for node in (5, 6, 7):
        cluster.crash(node)
    cluster.propose(1, cluster.make_command(1))
    cluster.settle()
    assert (sum_counter(cluster, "fast"), sum_counter(cluster, "slow")) == (0, 1)


def test_slow_local_disk_does_not_trigger_retransmission() -> None:
    """The PreAccept is still waiting for the local write, so a retransmission would only duplicate it."""
    cluster = start_cluster(3)
    cluster.propose(1, cluster.make_command(1))
    cluster.hosts[1].is_disk_stuck = True
    cluster.run(2 * SETTINGS.retransmit_timeout_ms)
    cluster.hosts[1].is_disk_stuck = False
    cluster.settle()
    assert sent_routes(cluster, PreAccept) == [(1, 2)]
    assert sum_counter(cluster, "thrifty_fallbacks") == 0


def test_messages_and_fast_commit_wait_for_durability() -> None:
    cluster = start_cluster(3)
    cluster.propose(1, cluster.make_command(1))
    assert sent_routes(cluster, PreAccept) == []
    cluster.sync(1)
    assert sent_routes(cluster, PreAccept) == [(1, 2)]
    cluster.deliver(next(i for i, envelope in enumerate(cluster.in_flight) if isinstance(envelope[2], PreAccept)))
    assert sent_routes(cluster, PreAcceptReply) == []
    cluster.sync(2)
    assert sent_routes(cluster, PreAcceptReply) == [(2, 1)]
    cluster.deliver(next(i for i, envelope in enumerate(cluster.in_flight) if isinstance(envelope[2], PreAcceptReply)))
    assert cluster.decided == {}, "a fast-path commit must be durable before it takes effect"
    cluster.sync(1)
    assert list(cluster.decided) == [(0, 0)]


def test_recovery_preserves_unannounced_fast_commit() -> None:
    """The command leader executes the instance and crashes before any peer receives the Commit."""
    cluster = start_cluster(5)
    cluster.propose(1, cluster.make_command(1))
    cluster.deliver_all((PreAccept, PreAcceptReply))
    assert cluster.hosts[1].engine.instances.executed[0] == 0  # type: ignore[union-attr]
    cluster.crash(1)
    cluster.in_flight.clear()
    cluster.settle()
    assert sum_counter(cluster, "recovered") >= 1
    assert cluster.decided[0, 0][0] != NOOP
    cluster.start_all()
    cluster.settle()


def test_fast_commit_survives_command_leader_restart() -> None:
    cluster = start_cluster(3)
    cluster.propose(1, cluster.make_command(1))
    cluster.deliver_all((PreAccept, PreAcceptReply))
    cluster.crash(1)
    cluster.in_flight.clear()
    cluster.crash(2)
    cluster.start(1)
    cluster.settle()
    assert cluster.decided[0, 0][0] != NOOP


def test_partially_pre_accepted_instance_is_recovered() -> None:
    """Either outcome is valid for the crashed leader's instance, but it must not block later commands."""
    cluster = start_cluster(5)
    cluster.propose(1, cluster.make_command(1))
    cluster.sync_all()
    cluster.deliver(next(i for i, envelope in enumerate(cluster.in_flight) if isinstance(envelope[2], PreAccept)))
    cluster.crash(1)
    cluster.in_flight = [envelope for envelope in cluster.in_flight if not isinstance(envelope[2], PreAccept)]
    cluster.propose(3, cluster.make_command(1))
    cluster.settle()
    assert {(0, 0), (2, 0)} <= cluster.decided.keys()


@pytest.mark.parametrize("prefix", [[], [msgspec.msgpack.encode(Barrier())]], ids=["alone", "after a barrier"])
def test_commands_recovered_as_noop_are_reproposed(prefix: list[bytes]) -> None:
    cluster = start_cluster(3)
    commands = [*prefix, cluster.make_command(1)]
    cluster.propose(1, *commands)
    cluster.sync(1)
    lost = [envelope for envelope in cluster.in_flight if isinstance(envelope[2], PreAccept)]
    cluster.in_flight = [envelope for envelope in cluster.in_flight if envelope not in lost]
    engine = cluster.hosts[3].engine
    assert engine is not None
    engine.recoveries.start(engine.instances.get_or_create(0, 0, engine.now_ms))
    cluster.drain(3)
    cluster.settle()
    assert cluster.decided[0, 0][0] == NOOP
    assert cluster.decided[0, 1][0] == b"".join(commands)
    assert sum_counter(cluster, "reproposals") == 1


def test_slot_is_not_reused_after_restart() -> None:
    """The command leader restarts immediately after sending its PreAccept."""
    cluster = start_cluster(3)
    cluster.propose(1, cluster.make_command(1))
    cluster.sync(1)
    cluster.crash(1)
    cluster.start(1)
    cluster.settle()
    cluster.warm_up()
    cluster.propose(1, cluster.make_command(2))
    cluster.settle()
    assert {(0, 0), (0, 1)} <= cluster.decided.keys()


def test_slot_announced_before_crash_is_skipped() -> None:
    """A heartbeat announces a slot whose instance is then lost in a crash."""
    cluster = start_cluster(3)
    cluster.propose(1, cluster.make_command(1))
    cluster.tick()
    cluster.deliver_all((Heartbeat, HeartbeatReply)) if not cluster.hosts[1].pending_writes else None
    for index in reversed(range(len(cluster.in_flight))):
        if isinstance(cluster.in_flight[index][2], Heartbeat):
            cluster.deliver(index)
    cluster.crash(1)
    cluster.start(1)
    cluster.settle()
    cluster.warm_up()
    cluster.propose(1, cluster.make_command(2))
    cluster.settle()
    assert all(
        value[0] != NOOP
        for instance_id, value in cluster.decided.items()
        if instance_id[1] == max(s for _, s in cluster.decided)
    )


def test_rejoined_replica_instances_are_not_recovered_prematurely() -> None:
    """A restarted replica can start serving while its peers still suspect it."""
    cluster = EPaxosCluster(3, 1, msgspec.structs.replace(SETTINGS, retransmit_timeout_ms=200))
    cluster.warm_up()
    cluster.crash(3)
    cluster.run(100)
    cluster.start(3)
    engine = cluster.hosts[3].engine
    assert engine is not None
    while not engine.is_serving:
        cluster.in_flight = [
            envelope
            for envelope in cluster.in_flight
            if not (envelope[0] == 3 and isinstance(envelope[2], HeartbeatReply))
        ]
        if cluster.in_flight:
            cluster.deliver(0)
        else:
            cluster.tick(3)
        cluster.sync_all()
    cluster.propose(3, cluster.make_command(1))
    cluster.deliver_all((PreAccept,))
    for _ in range(2):
        cluster.tick(1, 2)
    assert 3 not in cluster.hosts[1].engine.failure_detector.connected()  # type: ignore[union-attr]
    assert sum_counter(cluster, "recoveries") == 0
    cluster.settle()
    assert sum_counter(cluster, "fast") == 1


def test_quorum_loss_stops_service_with_unknown_outcomes() -> None:
    cluster = start_cluster(3)
    cluster.propose(1, cluster.make_command(1))
    cluster.crash(2)
    cluster.crash(3)
    cluster.run(100)
    engine = cluster.hosts[1].engine
    assert engine is not None
    assert not engine.is_serving
    assert engine.leader == -1
    assert [returned.proposed for returned in cluster.returned] == [True]
    cluster.start_all()
    cluster.settle()
    cluster.warm_up()
    assert engine.leader == 1


def test_replica_with_full_disk_does_not_vote() -> None:
    cluster = start_cluster(3)
    engine = cluster.hosts[2].engine
    assert engine is not None
    engine.on_disk(DiskState.FULL)
    cluster.drain(2)
    cluster.propose(2, cluster.make_command(1))
    cluster.propose(1, cluster.make_command(2))
    cluster.run(600)
    assert list(cluster.decided) == [(0, 0)]
    assert not any(src == 2 and isinstance(message, PreAcceptReply) for src, _, message in cluster.sent)
    engine.on_disk(DiskState.GOOD)
    cluster.settle()


def test_restarted_replica_catches_up() -> None:
    cluster = start_cluster(5)
    cluster.crash(5)
    for step in range(60):
        cluster.propose(1 + step % 4, cluster.make_command(step % 5))
        cluster.run(20)
    cluster.start_all()
    cluster.settle()
    assert cluster.hosts[5].engine.adu == 59  # type: ignore[union-attr]
    assert sum_counter(cluster, "recovered_noop") == 0


def test_catch_up_continues_immediately_after_each_reply(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each reply is limited to two commits. Catch-up must finish without timers or duplicates."""
    monkeypatch.setattr(overdue, "EPAXOS_OVERDUE_SCAN_MAX", 4)
    cluster = start_cluster(3, settings=msgspec.structs.replace(SETTINGS, limits=Limits(catch_up_bytes=100)))
    cluster.crash(3)
    for step in range(60):
        cluster.propose(1 + step % 2, cluster.make_command(step % 5))
        cluster.deliver_all()
    cluster.run(200)
    cluster.start(3)
    cluster.sent.clear()
    for _ in range(20):
        if not sent_routes(cluster, FetchCommits):
            cluster.deliver_all()
            cluster.tick()
    cluster.deliver_all()
    assert cluster.hosts[3].engine.adu == 59  # type: ignore[union-attr]
    assert len([dst for _, dst in sent_routes(cluster, Commit) if dst == 3]) == 60
    assert len(sent_routes(cluster, FetchCommits)) == 30


def test_catch_up_tries_another_peer_on_timeout() -> None:
    cluster = start_cluster(3)
    cluster.crash(3)
    cluster.propose(1, cluster.make_command(1))
    cluster.run(200)
    cluster.start(3)
    for _ in range(20):
        cluster.tick()
        cluster.in_flight = [envelope for envelope in cluster.in_flight if not isinstance(envelope[2], FetchCommits)]
        cluster.deliver_all()
    assert sent_routes(cluster, FetchCommits)[:3] in ([(3, 1), (3, 2), (3, 1)], [(3, 2), (3, 1), (3, 2)])


@pytest.mark.stage("checks")
def test_hot_key_keeps_components_and_in_flight_instances_bounded() -> None:
    """Every replica proposes writes to one key faster than they can commit."""
    cluster = start_cluster(5)
    for _ in range(300):
        for node in cluster.ids:
            cluster.propose(node, cluster.make_command(1))
        for _ in range(12):
            if cluster.in_flight:
                cluster.deliver(cluster.rng.randrange(min(len(cluster.in_flight), 8)))
        cluster.sync_all()
        if cluster.rng.random() < 0.3:
            cluster.tick()
    pending_counts = [host.engine.local_instances_pending for host in cluster.hosts.values() if host.engine]
    assert max(pending_counts) <= 8
    cluster.settle(20_000)
    sizes = [size for host in cluster.hosts.values() for size in host.engine.component_sizes]  # type: ignore[union-attr]
    assert max(sizes) <= 8 * 5
    executed = {host.engine.adu + 1 for host in cluster.hosts.values() if host.engine}
    assert len(executed) == 1
    rejected_count = sum(returned.batch.count for returned in cluster.returned if not returned.proposed)
    assert executed.pop() >= len(cluster.proposed) - rejected_count


def test_competing_recoveries_agree() -> None:
    cluster = start_cluster(5)
    cluster.propose(1, cluster.make_command(1))
    cluster.deliver_all((PreAccept,))
    cluster.crash(1)
    cluster.in_flight.clear()
    for node in (2, 4, 5):
        engine = cluster.hosts[node].engine
        assert engine is not None
        engine.recoveries.start(engine.instances.get_or_create(0, 0, engine.now_ms))
        cluster.drain(node)
    cluster.sync_all()
    assert {src for src, _ in sent_routes(cluster, Prepare)} == {2, 4, 5}
    cluster.settle()
    assert (0, 0) in cluster.decided


def take_random_step(cluster: EPaxosCluster, accounts: int) -> None:
    """Crash, start, tick, sync or propose, or else lose, duplicate or deliver a message."""
    rng, running, in_flight = cluster.rng, cluster.running, cluster.in_flight
    roll, node = rng.random(), rng.choice(cluster.ids)
    if roll < 0.002:
        if running and (len(running) > len(cluster.ids) // 2 + 1 or rng.random() < 0.2):
            cluster.crash(rng.choice(running))
    elif roll < 0.005:
        if down := [node for node in cluster.ids if node not in running]:
            cluster.start(rng.choice(down))
    elif roll < 0.08:
        cluster.tick(*(node for node in cluster.ids if rng.random() < 0.9))
    elif roll < 0.25:
        cluster.sync(node)
    elif roll < 0.35:
        kinds = rng.choices((DEPOSIT, DEPOSIT, BALANCE, TRANSFER), k=rng.choice((1, 1, 2)))
        cluster.propose(
            node, *(cluster.make_command(rng.randrange(accounts), kind, rng.randrange(accounts)) for kind in kinds)
        )
    elif in_flight:
        index = rng.randrange(min(len(in_flight), 30) if rng.random() < 0.8 else len(in_flight))
        if rng.random() < 0.05:
            del in_flight[index]
        else:
            cluster.deliver(index, keep=rng.random() < 0.05)


@pytest.mark.parametrize("seed", range(9))
@pytest.mark.stage("checks")
def test_cluster_converges_after_random_faults(seed: int) -> None:
    cluster = EPaxosCluster((3, 5, 7)[seed % 3], seed, SETTINGS if seed % 2 else NON_THRIFTY)
    accounts = (3, 40)[seed // 3 % 2]
    for _ in range(700):
        take_random_step(cluster, accounts)
    cluster.start_all()
    cluster.settle()


def commit_without_time_passing(cluster: EPaxosCluster, *commands: bytes) -> list[int]:
    """Commit commands one after another on node 1, and return the number of writes that each node made."""
    before = [host.durable_write_no for host in cluster.hosts.values()]
    for command in commands:
        cluster.propose(1, command)
        cluster.deliver_all()
    return [host.durable_write_no - count for host, count in zip(cluster.hosts.values(), before, strict=True)]


def test_only_votes_and_the_fast_commit_are_synced() -> None:
    cluster = start_cluster(3)
    assert commit_without_time_passing(cluster, *map(cluster.make_command, range(10))) == [20, 10, 0]
    assert [cluster[node].adu for node in cluster.ids] == [9, 9, 9]
    assert [cluster[node].recorded_adu for node in cluster.ids] == [9, 8, -1]


@pytest.mark.parametrize("cause", ["tick", "shutdown"])
def test_waiting_commits_are_written_without_further_commands(cause: str) -> None:
    cluster = start_cluster(3)
    commit_without_time_passing(cluster, cluster.make_command(1))
    if cause == "tick":
        cluster.tick(3, ms=1)
        cluster.deliver_all()
    else:
        cluster[3].persist_adu()
        cluster.deliver_all()
    assert cluster[3].recorded_adu == 0
    cluster.isolate(3)
    cluster.crash(3)
    cluster.start(3)
    assert cluster[3].adu == 0


def test_large_commits_do_not_wait() -> None:
    size = len(EPaxosCluster(3).make_command(0))
    cluster = start_cluster(3, settings=msgspec.structs.replace(SETTINGS, limits=Limits(run_bytes=4 * 3 * size)))
    assert commit_without_time_passing(cluster, *map(cluster.make_command, range(9)))[2] == 3


@pytest.mark.parametrize("survivors", [(1, 2), (1, 3), (2, 3)])
def test_commits_lost_in_a_power_failure_are_learned_again(survivors: tuple[int, int]) -> None:
    cluster = start_cluster(3)
    commands = [cluster.make_command(1) for _ in range(3)]
    commit_without_time_passing(cluster, *commands)
    for node in cluster.ids:
        cluster.cut_power(node)
    for node in survivors:
        cluster.start(node)
    assert cluster[survivors[1]].adu < 2
    cluster.run(SETTINGS.delay_ms)
    cluster.settle()
    assert [cluster.hosts[node].applied for node in survivors] == [commands, commands]


def test_replicas_serve_after_first_heartbeat_exchange() -> None:
    """Clients are waiting when an epoch starts, so serving must not wait for the heartbeat timer."""
    cluster = EPaxosCluster(3)
    cluster.deliver_all()
    assert all(host.engine and host.engine.accepts_proposals for host in cluster.hosts.values())


@pytest.mark.parametrize("n", [3, 5])
@pytest.mark.stage("checks")
def test_conflict_index_stays_bounded_with_bare_majority(n: int) -> None:
    cluster = start_cluster(n, settings=msgspec.structs.replace(SETTINGS, limits=Limits(conflict_keys=20)))
    for node in cluster.ids[n // 2 + 1 :]:
        cluster.crash(node)
    for account in range(150):
        cluster.propose(1 + account % 2, cluster.make_command(account))
        cluster.run(TICK_MS)
        assert all(len(cluster[node].index) < 80 for node in cluster.running)
    assert cluster[1].adu == 149


def test_floor_waits_for_instances_that_precede_a_promise() -> None:
    """A promise adopted from a snapshot ignores local votes, so it does not rule out an earlier fast-path commit."""
    cluster = start_cluster(3, settings=msgspec.structs.replace(SETTINGS, delay_ms=1000, recovery_timeout_ms=1000))
    cluster.should_drop = lambda _, message: isinstance(message, Commit) and message.sender == 3
    cluster.propose(3, cluster.make_command(1))
    cluster.propose(1, cluster.make_command(2))
    cluster.deliver_all()
    for node in cluster.ids:
        cluster[node]._persist_promise((0, -1, -1))
    cluster.run(300)
    cluster.crash(3)
    cluster.settle()
    assert (sum_counter(cluster, "recovered"), sum_counter(cluster, "recovered_noop")) == (1, 0)
