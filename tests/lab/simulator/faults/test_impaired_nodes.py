"""Tests of when a leader is replaced and a backup dropped, and when not. They use the production timeouts."""

from functools import partial

import msgspec
import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import ENGINE_SETTINGS
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.consensus.epaxos.messages import Heartbeat, PreAcceptReply, Prepare, PrepareReply
from paxos_twisted.consensus.multipaxos.messages import Accept, CatchUpReply
from paxos_twisted.consensus.primary_backup.messages import Ack, Update
from paxos_twisted.protocol.client import NoLeader
from paxos_twisted.replica.driver import Driver
from paxos_twisted_lab.simulator.scenario_catalog.steps import DEPOSIT_100, READ_BALANCE, drop, execute, submit
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.world.cluster import SimCluster
from paxos_twisted_lab.simulator.world.inspection import get_primary_backup_engine
from tests.lab.simulator.lasting_faults import slow_down_link

pytestmark = [pytest.mark.simulation, pytest.mark.stage("checks")]

each_leader_engine = pytest.mark.parametrize("engine", ["multipaxos", "primary-backup"])

HUNG = 10**8
"""A latency factor with which no write completes. A commit normally takes 1 to 3 ms."""

WRITES = WorkloadProfile(requests=10**6, reads=False, think_ms=20, timeout_ms=1000, restart_share=0)


def start(engine: str, nodes: int = 3, **settings: object) -> SimCluster:
    """Return an idle cluster that has finished all its writes."""
    spec = ClusterSpec(nodes=nodes, engine=engine, settings=ENGINE_SETTINGS[engine](**settings), self_check_interval=64)
    cluster = SimCluster(1, spec)
    cluster.start()
    cluster.run_until(cluster.is_serving, 8000, "the cluster bootstraps")
    execute(cluster, DEPOSIT_100)
    cluster.run(4000)
    return cluster


def wait_for_replies(cluster: SimCluster, count: int, timeout_ms: int) -> None:
    target = cluster.count_replies() + count
    cluster.run_until(lambda: cluster.count_replies() >= target, timeout_ms, f"{count} requests succeed")


def list_rounds(cluster: SimCluster) -> list[int]:
    """Return each node's round or view number, which every election and view change raises."""
    return [cluster.engine(node).round for node in cluster.get_live_nodes()]


def get_view(cluster: SimCluster) -> set[NodeId]:
    return set(get_primary_backup_engine(cluster, cluster.wait_for_leader()).view.members)


def set_round_trip(cluster: SimCluster, node: NodeId, round_trip_ms: int) -> None:
    for peer in cluster.ids:
        if peer != node:
            cluster.network.set_delay(node, peer, round_trip_ms // 2)
            cluster.network.set_delay(peer, node, round_trip_ms // 2)
    cluster.run(4000)


# Leaders that are replaced


@pytest.mark.parametrize("engine", ENGINE_SETTINGS)
def test_writes_resume_within_three_virtual_seconds_of_a_hung_disk(engine: str) -> None:
    cluster = start(engine)
    leader = cluster.leader() or cluster.ids[0]
    cluster.add_clients(1, WRITES)[0].prefer_node(leader)
    wait_for_replies(cluster, 5, 1000)
    cluster.disk(leader).latency_factor = HUNG
    wait_for_replies(cluster, 20, 3000)


@each_leader_engine
def test_leader_that_cannot_record_a_restarted_peer_is_replaced_without_any_proposal(engine: str) -> None:
    """The only client is at the restarted node, so the engine of the hung leader never has a write of its own."""
    cluster = start(engine)
    restarted = cluster.followers()[0]
    cluster.disk(cluster.wait_for_leader()).latency_factor = HUNG
    cluster.kill(restarted)
    cluster.restart(restarted)
    submit(cluster, DEPOSIT_100, restarted)
    wait_for_replies(cluster, 1, 5000)


@each_leader_engine
def test_followers_replace_a_hung_leader_that_does_not_step_down(engine: str) -> None:
    """A leader that runs 0.5.0 may not."""
    cluster = start(engine)
    leader = cluster.wait_for_leader()
    cluster.engine(leader).check_quorum = lambda: None
    cluster.disk(leader).latency_factor = HUNG
    cluster.add_clients(1, WRITES)
    cluster.run_until(lambda: cluster.leader() not in (None, leader), 3000, "another node leads")


def test_followers_replace_a_leader_that_cannot_hear_its_only_possible_successor() -> None:
    """It hears only two nodes that do not reach a quorum either, so it has no reason to step down."""
    cluster = start("multipaxos", 5)
    leader = cluster.wait_for_leader()
    first, second, *others = cluster.followers()
    for node in others:
        cluster.cut_both(node, first)
    cluster.cut_both(*others)
    cluster.cut_both(leader, first)
    cluster.cut(second, leader)
    cluster.disk(leader).latency_factor = HUNG
    submit(cluster, DEPOSIT_100, leader)
    cluster.run_until(lambda: cluster.engine(second).accepts_proposals, 10_000, "the only well-connected node leads")


@each_leader_engine
def test_leader_whose_proposals_never_arrive_is_replaced(engine: str) -> None:
    cluster = start(engine)
    leader = cluster.wait_for_leader()
    drop(cluster, lambda src, dst, message: src == leader and isinstance(message, Accept | Update))
    cluster.add_clients(1, WRITES)
    wait_for_replies(cluster, 5, 8000)


@each_leader_engine
def test_full_leader_that_is_about_to_be_replaced_does_not_report_a_full_cluster(engine: str) -> None:
    """The etcd port would pass "disk-full" to its caller as final."""
    cluster = start(engine)
    leader = cluster.wait_for_leader()
    driver = cluster.nodes[leader].driver
    cluster.disk(leader).is_full = True
    submit(cluster, DEPOSIT_100, leader)
    cluster.run_until(lambda: driver.status.disk_state is DiskState.FULL, 1000, "the disk is full")
    assert driver.leader == leader
    assert isinstance(driver.status.make_redirect(1, 1), NoLeader)


def test_epaxos_replica_serves_again_after_a_stall_in_an_idle_cluster() -> None:
    cluster = start("epaxos")
    node = cluster.ids[0]
    cluster.disk(node).latency_factor = 10_000
    submit(cluster, DEPOSIT_100, node)
    cluster.run(2000)
    assert not cluster.engine(node).accepts_proposals
    cluster.disk(node).latency_factor = 1
    cluster.run_until(lambda: cluster.engine(node).accepts_proposals, 35_000, "the replica serves again")


@each_leader_engine
@pytest.mark.parametrize("latency_factors", [(750, 750), (1, 1500)], ids=["both slow", "one slow"])
def test_slow_majority_elects_a_successor(engine: str, latency_factors: tuple[int, int]) -> None:
    """An election takes several writes in a row, so its timeouts must follow the disks, as the stall limit does."""
    cluster = start(engine)
    leader = cluster.wait_for_leader()
    for node, latency_factor in zip(cluster.followers(), latency_factors, strict=True):
        cluster.disk(node).latency_factor = latency_factor
    cluster.disk(leader).latency_factor = HUNG
    cluster.add_clients(1, msgspec.structs.replace(WRITES, timeout_ms=20_000))
    cluster.run_until(lambda: cluster.leader() not in (None, leader), 60_000, "another node leads")
    wait_for_replies(cluster, 3, 60_000)


@each_leader_engine
@pytest.mark.parametrize("idle_ms", [0, 20_000])
def test_idle_disks_that_stay_very_slow_elect_a_successor(engine: str, idle_ms: int) -> None:
    """Each write takes three to nine seconds, so no memory of it may simply expire within seconds."""
    cluster = start(engine)
    for node in cluster.ids:
        cluster.disk(node).latency_factor = 3000
    submit(cluster, DEPOSIT_100, cluster.wait_for_leader())
    cluster.run(idle_ms)
    cluster.kill(cluster.wait_for_leader())
    cluster.wait_for_leader(120_000)


@pytest.mark.parametrize("engine", ENGINE_SETTINGS)
def test_finished_stall_is_forgotten_in_an_idle_cluster(engine: str) -> None:
    cluster = start(engine)
    for node in cluster.ids:
        cluster.disk(node).is_hung = True
    submit(cluster, DEPOSIT_100)
    cluster.run(8000)
    for node in cluster.ids:
        cluster.disk(node).is_hung = False
    cluster.run(4000)
    assert all(cluster.engine(node).voters.disk_allowance.ms < 500 for node in cluster.ids)
    commits = [cluster.disk(node).commits for node in cluster.ids]
    cluster.run(4000)
    assert [cluster.disk(node).commits for node in cluster.ids] == commits


@pytest.mark.parametrize("latency_factor", [150, 400])
def test_persistently_slow_primary_is_replaced_and_dropped(latency_factor: int) -> None:
    cluster = start("primary-backup")
    slow = cluster.wait_for_leader()
    cluster.add_clients(2, WRITES)
    cluster.disk(slow).latency_factor = latency_factor
    cluster.run(12_000)
    assert slow not in get_view(cluster)


# Leaders that stay


@each_leader_engine
@pytest.mark.parametrize("round_trip_ms", [0, 600])
@pytest.mark.parametrize("latency_factor", [150, 700, 2000])
def test_equally_slow_disks_cause_no_election_or_view_change(
    engine: str, latency_factor: int, round_trip_ms: int
) -> None:
    """Each commit takes between one and three times `latency_factor` milliseconds."""
    cluster = start(engine)
    set_round_trip(cluster, cluster.wait_for_leader(), round_trip_ms)
    cluster.add_clients(2, msgspec.structs.replace(WRITES, timeout_ms=20_000))
    wait_for_replies(cluster, 4, 5000)
    rounds = list_rounds(cluster)
    for node in cluster.ids:
        cluster.disk(node).latency_factor = latency_factor
    wait_for_replies(cluster, 12, 100 * latency_factor)
    assert list_rounds(cluster) == rounds


def test_epaxos_serves_on_equally_slow_disks() -> None:
    """The replicas must not take each other's instances for abandoned, and recover them as no-ops."""
    cluster = start("epaxos")
    for node in cluster.ids:
        cluster.disk(node).latency_factor = 1000
    cluster.add_clients(2, msgspec.structs.replace(WRITES, timeout_ms=30_000))
    wait_for_replies(cluster, 6, 60_000)


@each_leader_engine
@pytest.mark.parametrize("fault", ["hung", "full"])
@pytest.mark.parametrize("healthy_count", [0, 1])
def test_leader_that_nobody_can_replace_keeps_serving_reads(engine: str, fault: str, healthy_count: int) -> None:
    cluster = start(engine)
    leader = cluster.wait_for_leader()
    rounds = list_rounds(cluster)
    for node in (leader, *cluster.followers()[healthy_count:]):
        cluster.disk(node).is_full = fault == "full"
        cluster.disk(node).latency_factor = HUNG if fault == "hung" else 1
    submit(cluster, DEPOSIT_100, leader)
    cluster.run(15_000)
    reader = submit(cluster, READ_BALANCE, leader, reads=True)
    cluster.run_until(lambda: bool(reader.replies), 1000, "the read succeeds")
    assert list_rounds(cluster) == rounds


def test_backups_leave_a_running_primary_alone_in_no_partitions_mode() -> None:
    """No quorum would fence its view, so it and its successor would both commit."""
    cluster = start("primary-backup", mode="no-partitions")
    primary = cluster.wait_for_leader()
    rounds = list_rounds(cluster)
    cluster.engine(primary).check_quorum = lambda: None
    cluster.disk(primary).is_hung = True
    submit(cluster, DEPOSIT_100, primary)
    cluster.run(4000)
    assert all(cluster.engine(backup).voters.should_replace(primary) for backup in cluster.followers())
    assert list_rounds(cluster) == rounds


def test_primary_does_not_resign_for_a_node_outside_its_view() -> None:
    """That node may lack committed slots and never takes over, so nobody would even serve reads."""
    cluster = start("primary-backup", 2, mode="no-partitions")
    primary = cluster.wait_for_leader()
    (outsider,) = cluster.followers()
    cluster.disk(outsider).is_hung = True
    submit(cluster, DEPOSIT_100, primary)
    wait_for_replies(cluster, 1, 5000)
    assert get_view(cluster) == {primary}
    cluster.disk(primary).is_full = True
    submit(cluster, DEPOSIT_100, primary)
    drop(cluster, lambda src, dst, message: isinstance(message, Ack))  # The outsider does not rejoin.
    cluster.disk(outsider).is_hung = False
    cluster.run(4000)
    assert cluster.engine(primary).voters.can_lead(outsider)
    assert cluster.leader() == primary


def test_leader_that_waits_for_its_only_follower_to_catch_up_stays() -> None:
    cluster = start("multipaxos")
    leader = cluster.wait_for_leader()
    lagging, lost = cluster.followers()
    drop(cluster, lambda src, dst, message: dst == lagging and isinstance(message, Accept | CatchUpReply))
    execute(cluster, DEPOSIT_100, leader)
    cluster.kill(lost)
    rounds = list_rounds(cluster)
    submit(cluster, DEPOSIT_100, leader)
    cluster.run(15_000)
    assert (cluster.leader(), list_rounds(cluster)) == (leader, rounds)


# Slow backups


@pytest.mark.parametrize("think_ms", [20, 3000], ids=["busy", "sparse"])
@pytest.mark.parametrize("latency_factor", [150, 300, 1000])
def test_persistently_slow_backup_stays_out_until_it_is_fast_again(latency_factor: int, think_ms: int) -> None:
    cluster = start("primary-backup")
    slow = cluster.followers()[0]
    cluster.add_clients(2, msgspec.structs.replace(WRITES, think_ms=think_ms))
    cluster.disk(slow).latency_factor = latency_factor
    cluster.run(20_000)
    rounds = list_rounds(cluster)
    assert slow not in get_view(cluster)
    cluster.run(15_000)
    assert list_rounds(cluster) == rounds
    cluster.disk(slow).latency_factor = 1
    cluster.run_until(lambda: slow in get_view(cluster), 15_000, "the backup rejoins")


@pytest.mark.parametrize("fault", ["crash", "cut"])
@pytest.mark.parametrize("latency_factor", [300, 1000])
def test_slow_backup_rejoins_when_it_is_needed(fault: str, latency_factor: int) -> None:
    """After the cut, the slow node still reaches two fast ones, but they are no quorum without it."""
    cluster = start("primary-backup")
    slow, fast = cluster.followers()
    cluster.add_clients(2, WRITES)
    cluster.disk(slow).latency_factor = latency_factor
    cluster.run_until(lambda: slow not in get_view(cluster), 10_000, "the backup is dropped")
    if fault == "crash":
        cluster.kill(fast)
    else:
        cluster.cut_both(cluster.wait_for_leader(), fast)
    wait_for_replies(cluster, 5, 50 * latency_factor)


def test_only_backup_is_kept_in_no_partitions_mode() -> None:
    """A single node is a quorum there, but without a backup, the cluster would not survive one crash."""
    cluster = start("primary-backup", 2, mode="no-partitions")
    (backup,) = cluster.followers()
    cluster.add_clients(2, WRITES)
    cluster.disk(backup).latency_factor = 150
    cluster.run(15_000)
    assert backup in get_view(cluster)


def test_repaired_backup_rejoins_an_idle_cluster() -> None:
    cluster = start("primary-backup")
    slow = cluster.followers()[0]
    (client,) = cluster.add_clients(1, WRITES)
    cluster.disk(slow).latency_factor = 300
    cluster.run_until(lambda: slow not in get_view(cluster), 10_000, "the backup is dropped")
    client.stop()
    cluster.run(8000)
    cluster.disk(slow).latency_factor = 1
    cluster.run_until(lambda: slow in get_view(cluster), 35_000, "the backup rejoins")


@pytest.mark.parametrize("cause", ["occasional slow writes", "distance"])
def test_backup_is_kept(cause: str) -> None:
    cluster = start("primary-backup")
    backup = cluster.followers()[0]
    rounds = list_rounds(cluster)
    cluster.add_clients(2, WRITES)
    if cause == "distance":
        set_round_trip(cluster, backup, 400)
    for _ in range(12):
        cluster.disk(backup).latency_factor = 1 if cause == "distance" else 250
        cluster.run(100)
        cluster.disk(backup).latency_factor = 1
        cluster.run(1500)
    assert list_rounds(cluster) == rounds


# Transfers


def transfer(cluster: SimCluster, successor: NodeId) -> None:
    leader = cluster.wait_for_leader()
    assert cluster.engine(leader).check_successor(successor) == ""
    cluster.nodes[leader].run_admin_request(partial(Driver.resign, successor=successor))


@each_leader_engine
@pytest.mark.parametrize("nodes", [3, 5])
def test_leadership_moves_to_each_chosen_node_and_straight_back(engine: str, nodes: int) -> None:
    cluster = start(engine, nodes)
    cluster.add_clients(2, WRITES)
    first = cluster.wait_for_leader()
    for node in cluster.followers():
        for successor in (node, first):
            transfer(cluster, successor)
            cluster.run(200)
            assert cluster.leader() == successor
    cluster.finish()


@each_leader_engine
@pytest.mark.parametrize("index", [0, 1])
def test_distant_successor_gets_the_time_that_it_needs(engine: str, index: int) -> None:
    cluster = start(engine)
    successor = cluster.followers()[index]
    set_round_trip(cluster, successor, 600)
    transfer(cluster, successor)
    cluster.run(5000)
    assert cluster.leader() == successor


@each_leader_engine
@pytest.mark.parametrize("index", [0, 1])
def test_successor_gets_the_time_that_slow_disks_need(engine: str, index: int) -> None:
    cluster = start(engine)
    for node in cluster.ids:
        cluster.disk(node).latency_factor = 300
    execute(cluster, DEPOSIT_100)
    successor = cluster.followers()[index]
    transfer(cluster, successor)
    cluster.run(8000)
    assert cluster.leader() == successor


@each_leader_engine
def test_another_node_takes_over_if_the_successor_dies(engine: str) -> None:
    cluster = start(engine)
    successor = cluster.followers()[0]
    cluster.cut_power(successor)
    transfer(cluster, successor)
    cluster.add_clients(1, WRITES)
    wait_for_replies(cluster, 5, 4000)


@each_leader_engine
def test_node_that_cannot_vote_is_no_successor(engine: str) -> None:
    cluster = start(engine)
    node = cluster.followers()[0]
    cluster.disk(node).latency_factor = HUNG
    cluster.add_clients(1, WRITES)
    cluster.run(2000)
    assert "has completed no write" in cluster.engine(cluster.wait_for_leader()).check_successor(node)


@each_leader_engine
def test_hung_node_is_no_successor_even_if_the_leader_hangs_too(engine: str) -> None:
    cluster = start(engine)
    leader = cluster.wait_for_leader()
    node = cluster.followers()[0]
    cluster.disk(leader).is_hung = cluster.disk(node).is_hung = True
    submit(cluster, DEPOSIT_100, leader)
    cluster.run(3000)
    assert "has completed no write" in cluster.engine(leader).check_successor(node)


def test_node_outside_the_view_is_no_successor() -> None:
    cluster = start("primary-backup")
    slow = cluster.followers()[0]
    cluster.add_clients(2, WRITES)
    cluster.disk(slow).latency_factor = 300
    cluster.run_until(lambda: slow not in get_view(cluster), 10_000, "the backup is dropped")
    assert "is not a backup" in cluster.engine(cluster.wait_for_leader()).check_successor(slow)


def test_monarchical_election_allows_no_choice() -> None:
    cluster = start("multipaxos", policy="monarchical")
    assert "highest ID" in cluster.engine(cluster.wait_for_leader()).check_successor(cluster.followers()[0])


# EPaxos instances that nobody completes

DISTANT, NEIGHBOR, RECOVERER = map(NodeId, (1, 2, 3))
"""A command leader, the peer at the other end of its slow link, and a peer that cannot reach it."""


def separate_distant_replica(cluster: SimCluster) -> None:
    slow_down_link(cluster, (DISTANT, NEIGHBOR), 2200)
    cluster.cut_both(DISTANT, RECOVERER)


def assert_serves(cluster: SimCluster, *nodes: NodeId) -> None:
    """Check that a client that uses only `nodes` can read the account to which the open instance deposits."""
    client = submit(cluster, READ_BALANCE, *nodes)
    cluster.run_until(lambda: bool(client.replies), 60_000, "the read succeeds")


def test_epaxos_recovers_the_instance_of_a_distant_peer_that_does_not_report_its_full_disk() -> None:
    """The heartbeats of 0.5.0 do not show that their sender can no longer commit anything."""

    def remove_health(src: NodeId, dst: NodeId, message: object) -> object:
        if src == DISTANT and isinstance(message, Heartbeat):
            return msgspec.structs.replace(message, is_eligible=True, lag_ms=0, write_ms=0, quorum_ms=None)
        return message

    cluster = start("epaxos")
    cluster.network.tamper = remove_health
    separate_distant_replica(cluster)
    submit(cluster, DEPOSIT_100, DISTANT)
    cluster.run(600)
    cluster.disk(DISTANT).is_full = True
    cluster.run(2300)
    assert_serves(cluster, NEIGHBOR, RECOVERER)


@pytest.mark.parametrize("recoverer_dies", [False, True])
def test_epaxos_replicas_on_a_slow_link_do_not_leave_a_recovery_to_each_other(recoverer_dies: bool) -> None:
    """The command leader has yielded to its neighbor, whose recovery a third replica has then preempted."""
    cluster = start("epaxos", nodes=5)
    witness, spare = NodeId(4), NodeId(5)
    heard_recoverers: set[NodeId] = set()

    def keeps_instance_open(src: NodeId, dst: NodeId, message: object) -> bool:
        if isinstance(message, Prepare):
            return src not in heard_recoverers
        return isinstance(message, PreAcceptReply | PrepareReply)

    drop(cluster, keeps_instance_open)
    client = submit(cluster, DEPOSIT_100, DISTANT)
    cluster.run(400)
    client.stop()
    cluster.kill(DISTANT)
    cluster.run(100)
    cluster.restart(DISTANT)
    cluster.run(500)
    separate_distant_replica(cluster)
    cluster.kill(spare)
    for recoverer in NEIGHBOR, RECOVERER:
        heard_recoverers = {recoverer}
        cluster.run(8000)
    if recoverer_dies:
        cluster.kill(RECOVERER)
    cluster.network.filter = None
    assert_serves(cluster, NEIGHBOR, witness)
