"""Scenarios that check that a node with lost durable state cannot vote, whichever peers are up."""

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.multipaxos.messages import HeartbeatReply
from paxos_twisted.replica.catch_up.state_transfer import ProgressReport
from paxos_twisted.replica.integrity.peer_progress import PROGRESS_INTERVAL_MS
from paxos_twisted_lab.simulator.scenario import LOAD, Harness, scenario
from paxos_twisted_lab.simulator.scenario_catalog.steps import DEPOSIT_100, drop, execute, wait
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.world.cluster import SimCluster


def _check_no_progress(harness: Harness, cluster: SimCluster, text: str) -> None:
    cluster.run(500)  # Let replies in flight arrive.
    reply_count = cluster.count_replies()
    cluster.run(3000)
    harness.check(cluster.count_replies() == reply_count, text)


@scenario("two-lost-disks", "no request succeeds, agreement")
def two_lost_disks(harness: Harness) -> None:
    """Reinitialize two of three nodes with empty disks, and run them without and then with the third node."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, LOAD)
    harness.wait_for_replies(cluster, 20)
    intact = cluster.ids[harness.rng.randrange(3)]
    for node in cluster.ids:
        cluster.cut_power(node)
    for node in cluster.ids:
        if node != intact:
            cluster.lose_disk(node)
            cluster.restart(node)
    _check_no_progress(harness, cluster, "the two empty nodes do not bootstrap a new cluster")
    cluster.restart(intact)
    _check_no_progress(harness, cluster, "the intact node does not form a quorum with them")


def _roll_back_disk(harness: Harness, *, keep_file_id: bool) -> tuple[SimCluster, NodeId, NodeId, NodeId]:
    """Roll back one node's disk so that only one peer, the witness, can detect it.

    Returns:
        The cluster, the isolated node, the witness and the rolled-back node.
    """
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, LOAD)
    harness.wait_for_replies(cluster, 10)
    isolated, witness, rolled_back = harness.rng.sample(cluster.ids, 3)
    cluster.isolate(isolated)
    harness.wait_for_replies(cluster, 10)
    cluster.kill(rolled_back)
    copy = cluster.disk(rolled_back).backup()
    cluster.restart(rolled_back)
    harness.wait_for_replies(cluster, 20)
    cluster.kill(rolled_back)
    cluster.ban(rolled_back)
    cluster.disk(rolled_back).restore(copy, keep_file_id=keep_file_id)
    return cluster, isolated, witness, rolled_back


@scenario("stale-copy-without-witness", "no progress until the up-to-date peer returns, agreement")
def stale_copy_without_witness(harness: Harness) -> None:
    """Start a node from an old copy while the only running peer is unable to detect the rollback."""
    cluster, isolated, witness, rolled_back = _roll_back_disk(harness, keep_file_id=False)
    cluster.kill(witness)
    cluster.rejoin(isolated)
    cluster.restart(rolled_back)
    _check_no_progress(harness, cluster, "a peer that was isolated cannot admit the copy alone")
    cluster.restart(witness)
    harness.wait_for_replies(cluster, 20)
    harness.check(cluster.stops.rejections[rolled_back] > 0, "the witness rejects the copy")
    cluster.finish()


@scenario("fencing-survives-restart", "no progress until the up-to-date peer returns, agreement")
def fencing_survives_restart(harness: Harness) -> None:
    """Fence a node after a block-level rollback, then restart it while the witness is down."""
    cluster, isolated, witness, rolled_back = _roll_back_disk(harness, keep_file_id=True)
    cluster.restart(rolled_back)
    cluster.run_until(lambda: cluster.stops.rejections[rolled_back] > 0, 3000, "the witness rejects the node")
    cluster.run(200)
    cluster.kill(witness)
    cluster.kill(rolled_back)
    cluster.rejoin(isolated)
    cluster.restart(rolled_back)
    _check_no_progress(harness, cluster, "the node remains fenced after a restart")
    cluster.restart(witness)
    harness.wait_for_replies(cluster, 20)
    cluster.finish()


@scenario("disk-loss-during-bootstrap", "agreement")
def disk_loss_during_bootstrap(harness: Harness) -> None:
    """Lose disks during bootstrap. The cluster may fail to bootstrap, but must not do so twice."""
    cluster = harness.start_cluster(3, wait=False)
    cluster.stops.allowed.update(cluster.ids)
    cluster.add_clients(3, LOAD)
    for _ in range(harness.rng.randrange(1, 4)):
        cluster.run(harness.rng.randrange(150))
        node = cluster.ids[harness.rng.randrange(3)]
        cluster.lose_disk(node)
        cluster.run(harness.rng.randrange(50))
        cluster.restart(node)
    for _ in range(3):
        cluster.run(700)
        isolated = cluster.ids[harness.rng.randrange(3)]
        cluster.isolate(isolated)
        cluster.run(700)
        cluster.rejoin(isolated)


@scenario("disk-loss-splits-bootstrap", "no request succeeds, agreement")
def disk_loss_splits_bootstrap(harness: Harness) -> None:
    """Let one node see only the old disk of a peer during bootstrap, and another node only its replacement."""
    cluster = harness.start_cluster(3, wait=False)
    cluster.stops.allowed.update(cluster.ids)
    cluster.add_clients(3, LOAD)
    first, replaced, second = harness.rng.sample(cluster.ids, 3)
    cluster.network.filter = lambda src, dst, message: None if (src, dst) == (replaced, second) else 0
    cluster.run(1500)
    cluster.lose_disk(replaced)
    cluster.network.filter = lambda src, dst, message: None if dst == first else 0
    cluster.restart(replaced)
    cluster.run(1500)
    harness.check(not cluster.count_replies(), "the nodes do not bootstrap with different initial members")


@scenario("recent-copy", "the copy is rejected, agreement")
def recent_copy(harness: Harness) -> None:
    """Restore a copy from just before a total power loss, when no peer has persisted the node's later progress."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, LOAD)
    harness.wait_for_replies(cluster, 10)
    node = cluster.ids[harness.rng.randrange(3)]
    cluster.kill(node)
    copy = cluster.disk(node).backup()
    cluster.run(200)
    cluster.restart(node)
    cluster.run(100)
    harness.wait_for_replies(cluster, 10)
    for other in cluster.ids:
        cluster.cut_power(other)
    cluster.ban(node)
    cluster.disk(node).restore(copy)
    for other in cluster.ids:
        cluster.restart(other)
    cluster.run_until(lambda: cluster.stops.rejections[node] > 0, 3000, "the copy is rejected")
    harness.wait_for_replies(cluster, 20)
    cluster.finish()


@scenario("foreign-disk-gets-late-messages", "the node never becomes ready, liveness", engine="epaxos")
def foreign_disk_gets_late_messages(harness: Harness) -> None:
    """Restart a node on another cluster's disk while messages for its previous process are in flight."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, LOAD)
    node = harness.rng.choice(cluster.ids)
    cluster.network.filter = lambda src, dst, message: 500 if dst == node else 0
    cluster.run(500)
    cluster.network.filter = None
    cluster.kill(node)
    cluster.ban(node)
    cluster.disk(node).replace_with_foreign()
    cluster.restart(node)
    for _ in range(100):
        cluster.run(10)
        driver = cluster.nodes[node].driver
        harness.check(driver is None or bool(driver.not_ready_reason), "the node ignores the late messages")
    harness.wait_for_replies(cluster, 20)
    cluster.finish()


@scenario("foreign-disk-readmitted", "clients that connect meanwhile are served")
def foreign_disk_readmitted(harness: Harness) -> None:
    """Readmit a node that has another cluster's disk, and let clients connect while it is paused for the transition."""
    cluster = harness.start_cluster(3)
    node = harness.rng.choice(cluster.ids)
    host = cluster.nodes[node]
    cluster.kill(node)
    cluster.ban(node)
    cluster.disk(node).replace_with_foreign()
    cluster.restart(node)
    cluster.operator.set_members(cluster.ids)
    wait(cluster, lambda: host.port is not None and host.port.admission.is_paused, "the transition begins")
    execute(cluster, DEPOSIT_100, node)
    cluster.finish()


@scenario("copied-learner", "the copy is rejected, agreement")
def copied_learner(harness: Harness) -> None:
    """Restore a copy of a member's directory from before it joined, while the only peer that has met it is down."""
    cluster = harness.start_cluster(3)
    witness, stranger, node = harness.rng.sample(cluster.ids, 3)
    cluster.add_clients(3, LOAD)
    cluster.lose_disk(node)
    copy = cluster.disk(node).backup()
    cluster.cut_both(node, stranger)
    cluster.restart(node)
    cluster.operator.set_members(cluster.ids)
    cluster.run_until(lambda: all(host.epoch for host in cluster.nodes.values()), 10_000, "all nodes are in epoch 1")
    cluster.kill(stranger)
    harness.wait_for_replies(cluster, 20)
    cluster.kill(witness)
    cluster.kill(node)
    cluster.ban(node)
    cluster.disk(node).restore(copy)
    cluster.rejoin(node)
    cluster.restart(node)
    cluster.restart(stranger)
    _check_no_progress(harness, cluster, "the copy does not vote")
    cluster.finish()


@scenario("lost-after-change", "the nodes are fenced and readmitted, liveness")
def disk_loss_after_reconfiguration(harness: Harness) -> None:
    """Lose two disks after a membership change.

    The empty nodes are in the wrong epoch to complete a handshake. They must still learn that they are fenced, and the
    next change must readmit them.
    """
    cluster = harness.start_cluster(5)
    cluster.add_clients(3, LOAD)
    cluster.operator.set_members(cluster.ids)
    cluster.run_until(lambda: cluster.membership.epoch == 1, 10_000, "epoch 1 begins")
    harness.wait_for_replies(cluster, 10)
    lost = harness.rng.sample(cluster.ids, 2)
    for node in lost:
        cluster.lose_disk(node)
        cluster.restart(node)
    cluster.run_until(lambda: all(cluster.stops.rejections[node] for node in lost), 3000, "both nodes are fenced")
    harness.wait_for_replies(cluster, 10)
    cluster.operator.set_members(cluster.ids)
    cluster.run_until(lambda: not cluster.banned, 10_000, "both nodes are readmitted")
    cluster.finish()


@scenario("rollback-outgrown", "the rolled-back node is fenced")
def rollback_outgrown(harness: Harness) -> None:
    """Roll a volume back within one boot, and let its log regain its length before it reaches a peer."""
    cluster = harness.start_cluster(3, overrides={"policy": "monarchical"})
    node = cluster.wait_for_leader()
    copy = cluster.disk(node).backup()
    cluster.add_clients(1, WorkloadProfile(requests=3, reads=False, restart_share=0))
    harness.wait_for_replies(cluster, 3)
    cluster.run(2 * PROGRESS_INTERVAL_MS)
    cluster.kill(node)
    record_count = len(cluster.disk(node).read_log())
    cluster.ban(node)
    cluster.disk(node).restore(copy, keep_file_id=True)
    cluster.isolate(node)
    cluster.restart(node)
    # A restarted node campaigns only once a peer has reported its progress, so make up a report.
    peer = min(cluster.ids)
    cluster.engine(node).on_message(peer, HeartbeatReply(peer, stamp=0, adu=-1, first=0, lag_ms=0))
    cluster.run_until(lambda: len(cluster.disk(node).read_log()) > record_count, 20_000, "its campaigns fill the log")
    cluster.kill(node)
    cluster.rejoin(node)
    cluster.restart(node)
    cluster.run_until(lambda: cluster.stops.rejections[node] > 0, 3000, "the node is rejected")
    cluster.finish()


@scenario("wrong-state", "only the wrong node stops")
def wrong_state(harness: Harness) -> None:
    """Corrupt a row in the leader's memory while the cluster is idle."""
    cluster = harness.start_cluster(3)
    (client,) = cluster.add_clients(1, LOAD)
    harness.wait_for_replies(cluster, 5)
    client.stop()
    cluster.run(200)
    wrong = cluster.nodes[cluster.wait_for_leader()]
    assert wrong.state is not None
    next(iter(wrong.state.application.tables()))[10**9] = 1
    cluster.stops.allowed.add(wrong.node)
    cluster.run_until(lambda: not wrong.is_running, 4000, "the node with the wrong state stops")
    cluster.restart(wrong.node)
    cluster.add_clients(1, LOAD)
    harness.wait_for_replies(cluster, 5)
    harness.check(wrong.driver is not None and not wrong.driver.status.is_participating, "the node stays fenced")


@scenario("wrong-state-reported", "the peers learn of the mismatch")
def wrong_state_reported(harness: Harness) -> None:
    """Let a node be outvoted before any of its periodic reports has carried its wrong digest to a peer."""
    cluster = harness.start_cluster(3)
    execute(cluster, DEPOSIT_100)
    cluster.run(200)
    wrong = cluster.nodes[harness.rng.choice(cluster.ids)]
    assert wrong.state is not None
    assert wrong.driver is not None
    detector = wrong.driver.divergence
    notified = set()

    def is_early_report(src: NodeId, dst: NodeId, message: object) -> bool:
        if src != wrong.node or not isinstance(message, ProgressReport):
            return False
        if detector.is_outvoted:
            notified.add(dst)
        return not detector.is_outvoted

    drop(cluster, is_early_report)
    next(iter(wrong.state.application.tables()))[10**9] = 1
    cluster.stops.allowed.add(wrong.node)
    wait(cluster, lambda: not wrong.is_running, "the node with the wrong state stops")
    harness.check(len(notified) == 2, "the node reports its digest to both peers before it stops")
