"""Scenarios with power loss and with corrupt, full, slow or lost disks."""

import msgspec

from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.records import VoteRecord, payload_size
from paxos_twisted.server.peers.faults import FaultRule
from paxos_twisted_lab.simulator.devices.disk import flip_bit
from paxos_twisted_lab.simulator.scenario import LOAD, PIPELINED, Harness, scenario
from paxos_twisted_lab.simulator.scenario_catalog.members import wait_for_epoch
from paxos_twisted_lab.simulator.scenario_catalog.steps import corrupt, take_snapshot, wait
from paxos_twisted_lab.simulator.world.cluster import SimCluster


@scenario("power-cut-all", "durability, agreement")
def power_cut_all(harness: Harness) -> None:
    """Cut power to all nodes after a random disk commit."""
    cluster = harness.start_cluster(5)
    cluster.add_clients(4, PIPELINED)
    for _ in range(4):
        harness.wait_for_replies(cluster, 20)
        commits = cluster.disk(cluster.ids[0]).commits + harness.rng.randrange(1, 6)
        cluster.run_until(
            lambda commits=commits: cluster.disk(cluster.ids[0]).commits >= commits,  # type: ignore[misc]
            3000,
            "the disk commits",
        )
        for node in cluster.ids:
            cluster.cut_power(node)
        cluster.run(harness.rng.randrange(5, 100))
        for node in cluster.ids:
            cluster.restart(node)
            cluster.run(harness.rng.randrange(30))
    cluster.finish()


@scenario("lost-suffix", "promise-integrity, durability")
def lost_suffix(harness: Harness) -> None:
    """Cut power to random nodes repeatedly, losing arbitrary subsets of their unsynced rows."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, PIPELINED)
    for _ in range(12):
        harness.wait_for_replies(cluster, 8)
        node = cluster.ids[harness.rng.randrange(3)]
        cluster.run(harness.rng.randrange(20))
        cluster.cut_power(node)
        cluster.run(harness.rng.randrange(10, 200))
        cluster.restart(node)
    cluster.finish()


@scenario("torn-last", "recovery truncates the torn record")
def torn_last(harness: Harness) -> None:
    """Cut power during writes until an unacknowledged final record is torn."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, PIPELINED)
    node = cluster.followers()[0]
    disk = cluster.disk(node)
    for _ in range(20):
        harness.wait_for_replies(cluster, 5)
        cluster.run_until(lambda: disk.is_busy, 3000, "a write is in flight")
        cluster.cut_power(node)
        cluster.run(20)
        cluster.restart(node)
        if cluster.nodes[node].torn_record_count > 0:
            break
    harness.check(cluster.nodes[node].torn_record_count > 0, "recovery truncates a torn write")
    cluster.finish()


def _read_votes(cluster: SimCluster, node: NodeId) -> list[tuple[int, Slot]]:
    """Return (sequence number, slot) for each vote on the node's disk, oldest first."""
    return [(seq, record.slot) for seq, record in cluster.disk(node).read_log() if isinstance(record, VoteRecord)]


@scenario("corruption", "no vote is lost or fabricated; peers repair the log")
def corruption(harness: Harness) -> None:
    """Corrupt older votes in different slots on two nodes, and then the last acknowledged vote."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, LOAD)
    harness.wait_for_replies(cluster, 40)
    first, second = harness.rng.sample(cluster.ids, 2)
    for node, position in ((first, 0.3), (second, 0.7), (first, 1.0)):
        cluster.kill(node)
        votes = _read_votes(cluster, node)
        seq, slot = votes[min(int(position * len(votes)), len(votes) - 1)]
        header = dict(cluster.disk(node).read_log())[seq].header
        cluster.disk(node).corrupt(harness.rng, seq)
        cluster.restart(node)
        harness.check(
            header in cluster.nodes[node].lost_headers,
            "recovery reports the corrupt record",
        )
        cluster.run_until(
            lambda node=node, slot=slot: cluster.adu(node) > slot,  # type: ignore[misc]
            cluster.liveness_timeout_ms(),
            "peers repair the node's log",
        )
        harness.wait_for_replies(cluster, 10)
    cluster.finish()


def _readmit_damaged(harness: Harness, cluster: SimCluster, node: NodeId) -> None:
    """Check that a stopped node refuses to start and leaves its disk unchanged, and then follow its advice."""
    host = cluster.nodes[node]
    damaged = cluster.disk(node).backup()
    harness.check(not host.start() and "member apply" in host.start_error, f"node {node} asks to be readmitted")
    harness.check(host.disk.image == damaged, "its disk is unchanged")
    harness.wait_for_replies(cluster, 5)
    epoch = cluster.membership.epoch
    cluster.lose_disk(node)
    cluster.restart(node)
    cluster.operator.set_members(cluster.ids)
    wait_for_epoch(cluster, epoch + 1)


@scenario("epaxos-damage", "a damaged node does not vote until it is readmitted", engine="epaxos")
@scenario("pb-damage", "a damaged node does not vote until it is readmitted", engine="primary-backup")
def damage(harness: Harness) -> None:
    """Corrupt a log record, a snapshot and an epoch transition record, on one node after another."""
    cluster = harness.start_cluster(3, snapshot_interval_slots=10**9)
    cluster.add_clients(3, LOAD)
    harness.wait_for_replies(cluster, 10)
    first, second = harness.rng.sample(cluster.ids, 2)
    votes = [seq for seq, record in cluster.disk(first).read_log() if payload_size(record)]
    corrupt(cluster, first, harness.rng.choice(votes))
    _readmit_damaged(harness, cluster, first)

    harness.wait_for_replies(cluster, 10)
    take_snapshot(cluster, second)
    cluster.kill(second)
    cluster.disk(second).corrupt_snapshot(harness.rng)
    _readmit_damaged(harness, cluster, second)

    harness.wait_for_replies(cluster, 10)
    for node in cluster.ids:  # A transition record refers to a snapshot of the epoch that it ends.
        take_snapshot(cluster, node)
    cluster.operator.set_members(cluster.ids)
    wait(cluster, lambda: any(host.epoch == 3 for host in cluster.nodes.values()), "a node enters the next epoch")
    host = max(cluster.nodes.values(), key=lambda host: host.epoch)
    cluster.kill(host.node)
    assert host.disk.image is not None
    host.disk.image.transition = flip_bit(host.disk.image.transition or b"", harness.rng)
    _readmit_damaged(harness, cluster, host.node)
    cluster.finish()


@scenario("corruption-all", "the cluster stalls instead of deciding a wrong value")
def corruption_all(harness: Harness) -> None:
    """Corrupt every node's vote for one slot. The lost value must not be replaced by another."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, LOAD)
    harness.wait_for_replies(cluster, 20)
    for node in cluster.ids:
        cluster.kill(node)
    slots = [{slot for _, slot in _read_votes(cluster, node)} for node in cluster.ids]
    common = sorted(slots[0] & slots[1] & slots[2])
    slot = common[harness.rng.randrange(len(common) // 2, len(common))]
    for node in cluster.ids:
        for seq, voted_slot in _read_votes(cluster, node):
            if voted_slot == slot:
                cluster.disk(node).corrupt(harness.rng, seq)
    for node in cluster.ids:
        cluster.restart(node)
    cluster.run(4000)
    applied = max(cluster.adu(node) for node in cluster.ids)
    harness.check(applied < slot, f"no node decides slot {slot} again")
    for node in cluster.ids:
        lost_slots = {header.slot for header in cluster.nodes[node].lost_headers}
        harness.check(slot in lost_slots, f"node {node} reports the lost vote")


@scenario("fsync-error-once", "the node stops; promise-integrity")
def fsync_error_once(harness: Harness) -> None:
    """Fail a single fsync. The node must stop, because the page cache can no longer be trusted."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, PIPELINED)
    for _ in range(3):
        harness.wait_for_replies(cluster, 15)
        node = cluster.wait_for_leader() if harness.rng.random() < 0.5 else cluster.followers()[0]
        stops = len(cluster.stops.stopped)
        cluster.disk(node).fails_next = True
        cluster.run_until(
            lambda stops=stops: len(cluster.stops.stopped) > stops,  # type: ignore[misc]
            3000,
            "the node stops",
        )
        harness.check(cluster.stops.stopped[-1][0] == node, "the node with the failed disk stops")
        cluster.run(harness.rng.randrange(300))
        cluster.restart(node)
    cluster.finish()


@scenario("disk-full", "no false acknowledgment; liveness once space is freed")
@scenario("pb-disk-full", "no false acknowledgment; liveness once space is freed", engine="primary-backup")
def disk_full(harness: Harness) -> None:
    """Fill the leader's disk, then a follower's, then all disks."""
    cluster = harness.start_cluster(3)
    writers = cluster.add_clients(3, LOAD)
    harness.wait_for_replies(cluster, 10)
    leader = cluster.wait_for_leader()
    cluster.disk(leader).is_full = True
    harness.wait_for_replies(cluster, 20)
    harness.check(cluster.leader() != leader, "leadership has moved")
    cluster.disk(leader).is_full = False
    harness.wait_for_replies(cluster, 10)
    follower = cluster.followers()[0]
    cluster.disk(follower).is_full = True
    harness.wait_for_replies(cluster, 20)
    # Fill the leader's disk last, so that it does not transfer leadership to a node that is about to fill up.
    for node in (*cluster.followers(), cluster.wait_for_leader()):
        cluster.disk(node).is_full = True
        cluster.run(200)
    cluster.run(2000)
    slot = max(map(cluster.adu, cluster.ids))
    readers = cluster.add_clients(2, msgspec.structs.replace(LOAD, reads=True))
    cluster.run_until(lambda: min(client.reply_count for client in readers) > 20, 10_000, "reads are served")
    harness.check(max(map(cluster.adu, cluster.ids)) == slot, "nothing is decided while all disks are full")
    for node in cluster.ids:
        cluster.disk(node).is_full = False
    harness.wait_for_replies(cluster, 20)
    harness.check(all(client.reply_count for client in writers), "all writers are served")
    cluster.finish()


@scenario("slow-disk-leader", "leadership moves, liveness")
def slow_disk_leader(harness: Harness) -> None:
    """Make the leader's disk 400 times slower."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, PIPELINED)
    harness.wait_for_replies(cluster, 10)
    leader = cluster.wait_for_leader()
    cluster.disk(leader).latency_factor = 400
    cluster.run_until(
        lambda: cluster.leader() not in (None, leader), cluster.liveness_timeout_ms(), "a new leader is elected"
    )
    harness.wait_for_replies(cluster, 20)
    changes = cluster.leader_changes()
    cluster.run(3000)
    harness.check(cluster.leader() != leader, "the slow node does not regain leadership")
    harness.check(cluster.leader_changes() - changes <= 1, "leadership is stable")
    cluster.finish()


@scenario("hung-leader-and-restart", "liveness")
def hung_leader_and_restart(harness: Harness) -> None:
    """Make the leader's disk hang, and restart a follower, which the leader then cannot record and accept."""
    cluster = harness.start_cluster(3)
    leader = cluster.wait_for_leader()
    restarted = cluster.followers()[0]
    cluster.disk(leader).latency_factor = 10**8
    cluster.kill(restarted)
    cluster.restart(restarted)
    cluster.add_clients(1, LOAD)
    harness.wait_for_replies(cluster, 10)
    cluster.kill(leader)
    cluster.finish()


@scenario("only-voter-is-slow", "liveness")
def only_voter_is_slow(harness: Harness) -> None:
    """Let a queue build up on the links of one follower, and then fill the disk of the other."""
    cluster = harness.start_cluster(3, overrides={"delay_ms": 800})
    cluster.add_clients(1, msgspec.structs.replace(LOAD, reads=False, timeout_ms=5000))
    full, slow = cluster.followers()
    for delay_ms in range(100, 1200, 100):  # A sudden increase would make the follower a suspect instead.
        cluster.set_rules([FaultRule(src=slow, both=True, delay_ms=delay_ms)])
        cluster.run(500)
    cluster.disk(full).is_full = True
    cluster.run(3000)
    harness.wait_for_replies(cluster, 3, timeout_ms=20_000)
    cluster.finish()


@scenario("lost-disk", "the node is rejected, agreement")
def lost_disk(harness: Harness) -> None:
    """Restart a node with its old ID and an empty disk."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, LOAD)
    harness.wait_for_replies(cluster, 20)
    node = cluster.followers()[0]
    cluster.cut_power(node)
    cluster.disk(node).erase()
    cluster.stops.allowed.add(node)
    harness.check(not cluster.restart(node), "the node does not start on an uninitialized disk")
    cluster.lose_disk(node)
    cluster.restart(node)
    cluster.run(2000)
    harness.wait_for_replies(cluster, 20)
    harness.check(cluster.stops.rejections[node] > 0, "peers reject the reinitialized node")
    harness.check(cluster.adu(node) == -1, "the node applies nothing")
    cluster.finish()


@scenario("old-disk", "the node is rejected, agreement")
def old_disk(harness: Harness) -> None:
    """Restart a node from an old copy of its disk."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, LOAD)
    harness.wait_for_replies(cluster, 10)
    node = cluster.followers()[0]
    backup = cluster.disk(node).backup()
    cluster.run(2500)
    harness.wait_for_replies(cluster, 60)
    cluster.run(1500)
    cluster.cut_power(node)
    cluster.disk(node).restore(backup)
    cluster.ban(node)
    cluster.restart(node)
    cluster.run(2000)
    harness.check(cluster.stops.rejections[node] > 0, "peers reject the restored node")
    harness.wait_for_replies(cluster, 20)
    cluster.finish()
