"""Scenarios in which a read index includes slots that are lost, undecided or the last of their epoch."""

from collections.abc import Sequence
from functools import partial
from typing import Any

import msgspec

from paxos_twisted.common.types import NO_SLOT, NodeId
from paxos_twisted.consensus.engine import Batch
from paxos_twisted.consensus.multipaxos.messages import Accept, CatchUpReply, Learn, PreVote
from paxos_twisted.consensus.primary_backup.messages import Ack
from paxos_twisted.consensus.read_index import ConfirmLeaderReply, ReadIndexReply
from paxos_twisted.protocol.command import HashCheckpoint, MemberInfo
from paxos_twisted.replica.requests.expediter import EXPEDITE_DURATION_MS
from paxos_twisted_lab.simulator.scenario import Harness, scenario
from paxos_twisted_lab.simulator.scenario_catalog.steps import (
    DEPOSIT_100,
    READ_BALANCE,
    TOLERATE_STALLS,
    drop,
    execute,
    submit,
    wait,
)
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.world.clients import SimClient
from paxos_twisted_lab.simulator.world.cluster import SimCluster


def _send_request(cluster: SimCluster, node: NodeId, *, is_read: bool) -> SimClient:
    """Start a client that sends one request, and can reach only `node`."""
    (client,) = cluster.add_clients(1, WorkloadProfile(requests=1, reads=is_read, timeout_ms=3000, restart_share=0))
    cluster.unreachable.update((client.index, other) for other in cluster.ids if other != node)
    client.prefer_node(node)
    return client


def _propose_members(cluster: SimCluster, nodes: Sequence[NodeId]) -> None:
    """Ask the leader for a membership change, without retrying."""
    members = tuple(MemberInfo(node, cluster.spec.addresses[node], "", cluster.disk(node).storage_id) for node in nodes)
    cluster.nodes[cluster.wait_for_leader()].run_admin_request(lambda driver: driver.propose_reconfiguration(members))


@scenario("lost-read-index", "liveness of reads")
def lost_read_index(harness: Harness) -> None:
    """Give the followers a read index with a slot that only the leader has, then kill it and send only reads."""
    cluster = harness.start_cluster(3, overrides=TOLERATE_STALLS)
    leader = cluster.wait_for_leader()
    followers = cluster.followers()
    cluster.network.filter = lambda src, dst, message: (
        None if isinstance(message, Accept) or (isinstance(message, PreVote) and src != leader) else 0
    )
    writer = _send_request(cluster, leader, is_read=False)
    cluster.run(200)
    cluster.unreachable.add((writer.index, leader))  # A write would fill the lost slot.
    cluster.kill(leader)
    cluster.restart(leader)
    cluster.run(2000)
    claim = cluster.engine(leader).leader_claim
    harness.check(claim is not None and claim.slot > cluster.adu(leader), "the read index includes an undecided slot")
    cluster.kill(leader)
    cluster.network.filter = None
    for node in followers:
        _send_request(cluster, node, is_read=True)
    harness.wait_for_replies(cluster, len(followers))
    cluster.finish()


def _forward_write(cluster: SimCluster, follower: NodeId) -> None:
    """Start a client that sends one write to the only account through `follower`."""
    profile = WorkloadProfile(requests=1, reads=False, accounts=1, transfer_share=0, restart_share=0)
    (client,) = cluster.add_clients(1, msgspec.structs.replace(profile, proxy_to=(follower,)))
    client.send_now()


@scenario("follower-acknowledges-first", "linearizability")
def follower_acknowledges_first(harness: Harness) -> None:
    """Read at the leader after a follower has acknowledged a write whose votes never reached the leader."""
    cluster = harness.start_cluster(3)
    cluster.run(1000)
    leader = cluster.wait_for_leader()
    cluster.network.filter = lambda src, dst, message: (
        None if dst == leader and isinstance(message, Learn | CatchUpReply) else 0
    )
    _forward_write(cluster, cluster.followers()[0])
    harness.wait_for_replies(cluster, 1)
    harness.check(cluster.engine(leader).pending_count > 0, "the leader does not know of the decision")
    cluster.add_clients(1, WorkloadProfile(requests=1, reads=True, accounts=1, proxy_to=(leader,)))
    cluster.run(200)
    cluster.network.filter = None
    harness.wait_for_replies(cluster, 2 - cluster.count_replies())
    cluster.finish()


@scenario("read-at-other-follower", "linearizability")
def read_at_other_follower(harness: Harness) -> None:
    """Read at one follower after the other has acknowledged a write, whose decision only that one knows."""
    cluster = harness.start_cluster(3)
    cluster.run(1000)
    leader = cluster.wait_for_leader()
    follower, bystander = cluster.followers()
    drop(cluster, lambda src, dst, message: dst != follower and isinstance(message, Accept | Learn | CatchUpReply))
    execute(cluster, DEPOSIT_100, follower)
    harness.check(cluster.adu(leader) < cluster.adu(follower), "the leader does not know of the decision")
    reader = submit(cluster, READ_BALANCE, bystander, reads=True)
    cluster.run(200)
    cluster.network.filter = None
    wait(cluster, lambda: bool(reader.replies), "the read succeeds")
    cluster.finish()


@scenario("read-after-follower-loses-interest", "linearizability")
def read_after_follower_loses_interest(harness: Harness) -> None:
    """Read a write at a follower that has the leader's vote, and at the leader once that follower wants no more."""
    cluster = harness.start_cluster(3, overrides=TOLERATE_STALLS)
    cluster.run(1000)
    leader = cluster.wait_for_leader()
    follower = cluster.followers()[0]

    def read_at(node: NodeId) -> SimClient:
        reader = submit(cluster, READ_BALANCE, node, reads=True)
        cluster.run(100)
        return reader

    read_at(follower)  # The follower now asks for prompt decisions, and so gets the leader's votes.
    drop(cluster, lambda src, dst, message: dst == leader and isinstance(message, Learn | CatchUpReply))
    submit(cluster, DEPOSIT_100, leader)
    cluster.run(100)
    harness.check(bool(read_at(follower).replies), "the follower serves the read")
    harness.check(cluster.adu(leader) < cluster.adu(follower), "the leader does not know of the decision")
    cluster.run(EXPEDITE_DURATION_MS + 100)
    reader = read_at(leader)
    cluster.network.filter = None
    wait(cluster, lambda: bool(reader.replies), "the read at the leader succeeds")
    cluster.finish()


@scenario("read-during-confirmation", "linearizability")
def read_during_confirmation(harness: Harness) -> None:
    """Read at a lagging follower after a write, while the leader is still confirming a read index from before it.

    This takes five nodes. With three, the follower's request is all the confirmation that the leader needs.
    """
    cluster = harness.start_cluster(5)
    cluster.run(1000)
    leader = cluster.wait_for_leader()
    follower = cluster.followers()[0]

    def delay_confirmations(src: NodeId, dst: NodeId, message: Any) -> int | None:
        del src
        if dst == follower and isinstance(message, Accept | CatchUpReply):
            return None
        return 300 if isinstance(message, ConfirmLeaderReply) else 0

    cluster.network.filter = delay_confirmations
    earlier_reader = submit(cluster, READ_BALANCE, leader, reads=True)
    cluster.run(60)
    execute(cluster, DEPOSIT_100, leader)
    reader = submit(cluster, READ_BALANCE, follower, reads=True)
    cluster.run(60)
    harness.check(earlier_reader.pending == reader.pending == 1, "both reads wait for a confirmation")
    cluster.run(500)
    cluster.network.filter = None
    wait(cluster, lambda: bool(reader.replies), "the read succeeds")
    cluster.finish()


@scenario("overlapping-reads", "linearizability")
def overlapping_reads(harness: Harness) -> None:
    """Read at a lagging follower after a write, while the reply to a request from before the write is in transit."""
    cluster = harness.start_cluster(3)
    cluster.run(1000)
    leader = cluster.wait_for_leader()
    follower = cluster.followers()[0]

    def delay_follower(src: NodeId, dst: NodeId, message: Any) -> int | None:
        del src
        if dst == follower and isinstance(message, Accept | CatchUpReply):
            return None
        return 300 if isinstance(message, ReadIndexReply) else 0

    cluster.network.filter = delay_follower
    read = WorkloadProfile(requests=1, reads=True, accounts=1, restart_share=0, proxy_to=(follower,))
    cluster.add_clients(1, read)[0].send_now()
    cluster.run(20)
    _forward_write(cluster, leader)
    harness.wait_for_replies(cluster, 1)
    cluster.add_clients(1, read)[0].send_now()
    cluster.run(600)
    cluster.network.filter = None
    cluster.finish()


def one_of_two_votes_is_lost(harness: Harness, *, is_leader_slow: bool) -> None:
    """Forward a write that only the leader and one follower see, and cut the power of the one with a slow disk."""
    cluster = harness.start_cluster(3)
    cluster.run(1000)
    leader = cluster.wait_for_leader()
    follower, bystander = cluster.followers()
    slow, fast = (leader, follower) if is_leader_slow else (follower, leader)
    cluster.network.filter = lambda src, dst, message: (
        None if dst == bystander and isinstance(message, Accept | CatchUpReply) else 0
    )
    cluster.disk(slow).latency_factor = 1000
    _forward_write(cluster, follower)
    cluster.run(100)
    cluster.cut_power(slow)
    cluster.isolate(fast)
    cluster.disk(slow).latency_factor = 1
    cluster.network.filter = None
    cluster.restart(slow)
    cluster.add_clients(1, WorkloadProfile(requests=3, reads=False, restart_share=0, proxy_to=(bystander,)))
    harness.wait_for_replies(cluster, 3)
    cluster.finish()


scenario("leader-vote-lost", "agreement")(partial(one_of_two_votes_is_lost, is_leader_slow=True))
scenario("follower-vote-lost", "agreement")(partial(one_of_two_votes_is_lost, is_leader_slow=False))


@scenario("leader-skips-a-vote", "agreement")
def leader_skips_a_vote(harness: Harness) -> None:
    """Let the leader reach its limit on unapplied votes for one slot, and vote for the slots before and after it."""
    cluster = harness.start_cluster(3)
    cluster.run(1000)
    leader = cluster.wait_for_leader()
    follower = cluster.followers()[0]
    engine: Any = cluster.engine(leader)
    cluster.network.filter = lambda src, dst, message: (
        None if dst != follower and isinstance(message, Accept | Learn | CatchUpReply) else 0
    )
    _forward_write(cluster, follower)
    harness.wait_for_replies(cluster, 1)
    for is_over_limit in (True, False):
        engine._unapplied_bytes_bound = is_over_limit * (engine.limits.unapplied_bytes + 1)
        cluster.nodes[leader].run_admin_request(
            lambda driver: driver.engine.on_propose(Batch(msgspec.msgpack.encode(HashCheckpoint("0" * 8)), 1))
        )
        cluster.run(40)
    cluster.network.filter = None
    cluster.finish()


def read_after_epoch_end(harness: Harness) -> None:
    """Read at a leader that inherits a reconfiguration, after the next epoch has acknowledged a write."""
    cluster = harness.start_cluster(3)
    cluster.run(1000)
    first = cluster.wait_for_leader()
    others = cluster.followers()
    _propose_members(cluster, [first])

    def hide_decision(src: NodeId, dst: NodeId, message: Any) -> int | None:
        if src == first:
            return None if cluster.engine(first).adu > NO_SLOT else 0
        return None if dst != first and isinstance(message, Learn | Ack) else 0

    cluster.network.filter = hide_decision
    cluster.run_until(lambda: cluster.membership.epoch == 1, 5000, "the change is decided")
    cluster.isolate(first)
    _send_request(cluster, first, is_read=False)
    harness.wait_for_replies(cluster, 1)
    cluster.run_until(
        lambda: any(cluster.engine(node).leader_claim for node in others), 5000, "the old epoch has a new leader"
    )
    for node in others:
        _send_request(cluster, node, is_read=True)
    cluster.run(200)
    cluster.network.filter = None
    cluster.run_until(lambda: all(cluster.nodes[node].epoch for node in others), 5000, "the old epoch ends")
    cluster.finish()


def read_during_undecided_change(harness: Harness) -> None:
    """Read while a reconfiguration cannot be decided, because it is the first write to find the disks full."""
    cluster = harness.start_cluster(3)
    cluster.run(1000)
    for node in cluster.ids:
        cluster.disk(node).is_full = True
    _propose_members(cluster, cluster.ids)
    cluster.run(1000)
    leader = cluster.wait_for_leader()
    harness.check(cluster.engine(leader).pending_count == 1, "the change is proposed but not decided")
    _send_request(cluster, leader, is_read=True)
    harness.wait_for_replies(cluster, 1)
    cluster.finish()


for engine in ("multipaxos", "primary-backup"):
    scenario(f"read-after-epoch-end-{engine}", "linearizability", engine=engine)(read_after_epoch_end)
    scenario(f"undecided-change-{engine}", "liveness of reads", engine=engine)(read_during_undecided_change)
