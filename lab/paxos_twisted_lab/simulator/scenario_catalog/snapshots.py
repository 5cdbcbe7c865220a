"""Scenarios with lagging nodes, log compaction, state transfer and sessions."""

from typing import Any

import msgspec

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.multipaxos.messages import Accept, CatchUpReply, Learn, Prepare, PreVote
from paxos_twisted.replica.catch_up.state_transfer import (
    RETRIES_MAX,
    RETRY_MS,
    SnapshotData,
    SnapshotOffer,
    SnapshotRequest,
)
from paxos_twisted.replica.driver import Driver
from paxos_twisted_lab.simulator.scenario import LOAD, PIPELINED, Harness, scenario
from paxos_twisted_lab.simulator.scenario_catalog.steps import take_snapshot
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.setup.reduced_limits import limit_turns, make_reduced_limits
from paxos_twisted_lab.simulator.world.cluster import SimCluster

COMPACTING_LIMITS = make_reduced_limits(log_retention_slots=0, chunk_bytes=20, truncate_rows=4)
"""Limits that compact the whole log before a snapshot, and split snapshots into many chunks."""


def _fall_behind(harness: Harness, cluster: SimCluster, requests: int) -> NodeId:
    """Isolate a follower while `requests` requests succeed, and return it, still isolated."""
    lagging = cluster.followers()[0]
    cluster.isolate(lagging)
    harness.wait_for_replies(cluster, requests, 20_000)
    return lagging


def _wait_for_catch_up(cluster: SimCluster, node: NodeId) -> None:
    target_slot = len(cluster.model.results) - 1
    cluster.run_until(
        lambda: cluster.adu(node) >= target_slot, cluster.liveness_timeout_ms(), f"node {node} has caught up"
    )


def _count_installs(cluster: SimCluster, node: NodeId) -> int:
    return cluster.invariants.view(node).installs


@scenario("session-in-snapshot", "exactly-once", COMPACTING_LIMITS)
def session_in_snapshot(harness: Harness) -> None:
    """Retry a request on a node that received its session table in a snapshot."""
    cluster = harness.start_cluster(3, snapshot_interval_slots=10)
    cluster.add_clients(3, LOAD)
    harness.wait_for_replies(cluster, 5)
    lagging = _fall_behind(harness, cluster, 10)
    client = cluster.add_clients(1, WorkloadProfile(requests=1, reads=False, timeout_ms=2000, restart_share=0.0))[0]
    client.prefer_node(cluster.wait_for_leader())
    cluster.run_until(
        lambda: any(key[0] == client.client for key in cluster.model.first_executions), 1000, "the request is executed"
    )
    if client.is_done:
        return  # The reply has already arrived, so this seed does not exercise the retry.
    cluster.unreachable.update((client.index, node) for node in cluster.ids if node != lagging)
    harness.wait_for_replies(cluster, 30)
    cluster.rejoin(lagging)
    _wait_for_catch_up(cluster, lagging)
    harness.check(_count_installs(cluster, lagging) > 0, "the lagging node installs a snapshot")
    leader = cluster.wait_for_leader()
    cluster.isolate(leader)  # The node that installed the snapshot may now become leader.
    harness.wait_for_replies(cluster, 10)
    cluster.finish()
    harness.check(client.is_done and client.reply_count == 1, "the client's request succeeds")


@scenario("expired-session", "all replicas reject the retry", make_reduced_limits(shards=2))
def expired_session(harness: Harness) -> None:
    """Retry a request after its session has expired."""
    cluster = harness.start_cluster(3, session_ttl_slots=30)
    cluster.add_clients(3, LOAD)
    harness.wait_for_replies(cluster, 5)
    client = cluster.add_clients(1, WorkloadProfile(requests=1, reads=False, timeout_ms=400, restart_share=0.0))[0]
    client.prefer_node(cluster.wait_for_leader())
    cluster.run_until(
        lambda: client.is_done or any(key[0] == client.client for key in cluster.model.first_executions),
        1000,
        "the request is executed",
    )
    cluster.unreachable.update((client.index, node) for node in cluster.ids)
    if client.is_done:
        return
    session = client.client
    harness.wait_for_replies(cluster, 120, 20_000)
    cluster.unreachable.clear()
    cluster.run_until(lambda: client.is_done, cluster.liveness_timeout_ms(), "the request completes")
    harness.check(client.reply_count == 0, "the retry does not succeed")
    harness.check(
        sum(key[0] == session for key in cluster.model.first_executions) == 1, "the request was executed once"
    )
    harness.check(
        cluster.model.rejection_reasons.get((session, 1)) == "expired", "the session table rejects the retry as expired"
    )
    cluster.finish()


@scenario("laggard-log", "liveness")
def catch_up_from_log(harness: Harness) -> None:
    """Isolate a follower for 500 requests while its peers retain their logs."""
    cluster = harness.start_cluster(5)
    cluster.add_clients(4, PIPELINED)
    lagging = _fall_behind(harness, cluster, 500)
    cluster.rejoin(lagging)
    _wait_for_catch_up(cluster, lagging)
    harness.check(_count_installs(cluster, lagging) == 0, "the node catches up without a snapshot")
    cluster.finish()


@scenario("laggard-snapshot", "state-equality, liveness", COMPACTING_LIMITS)
def catch_up_from_snapshot(harness: Harness) -> None:
    """Isolate a follower until the slots that it missed are compacted."""
    cluster = harness.start_cluster(5, snapshot_interval_slots=40)
    cluster.add_clients(4, PIPELINED)
    lagging = _fall_behind(harness, cluster, 200)
    cluster.rejoin(lagging)
    _wait_for_catch_up(cluster, lagging)
    harness.check(_count_installs(cluster, lagging) > 0, "the lagging node installs a snapshot")
    cluster.finish()


@scenario("truncated-promise", "agreement, the candidate catches up first", COMPACTING_LIMITS)
def truncated_promise(harness: Harness) -> None:
    """Allow only a lagging node to campaign, after its peers have compacted the slots that it missed."""
    cluster = harness.start_cluster(3, snapshot_interval_slots=20)
    cluster.add_clients(3, LOAD)
    lagging = _fall_behind(harness, cluster, 80)
    leader = cluster.wait_for_leader()

    def drop_other_pre_votes(src: NodeId, dst: NodeId, message: Any) -> int | None:
        return None if isinstance(message, PreVote) and src != lagging else 0

    cluster.network.filter = drop_other_pre_votes
    cluster.rejoin(lagging)
    cluster.kill(leader)
    cluster.run_until(lambda: cluster.leader() == lagging, cluster.liveness_timeout_ms(), "the lagging node is elected")
    harness.wait_for_replies(cluster, 10)
    harness.check(_count_installs(cluster, lagging) > 0, "the new leader has installed a snapshot")
    cluster.finish()


@scenario("truncated-promise-starved", "agreement, a lagging candidate is not elected", COMPACTING_LIMITS)
def truncated_promise_starved(harness: Harness) -> None:
    """Block catch-up for the only candidate. Promises from compacted logs alone must not elect it."""
    cluster = harness.start_cluster(3, snapshot_interval_slots=20)
    cluster.add_clients(3, LOAD)
    lagging = _fall_behind(harness, cluster, 80)
    leader = cluster.wait_for_leader()

    def block_catch_up(src: NodeId, dst: NodeId, message: Any) -> int | None:
        if isinstance(message, PreVote) and src != lagging:
            return None
        return None if dst == lagging and isinstance(message, SnapshotOffer | SnapshotData | CatchUpReply) else 0

    cluster.network.filter = block_catch_up
    cluster.rejoin(lagging)
    cluster.kill(leader)
    cluster.run(4000)
    harness.check(cluster.leader() != lagging, "the lagging node is not elected")
    cluster.network.filter = None
    cluster.finish()


@scenario(
    "truncated-after-pre-vote",
    "agreement, the promise reports the compaction",
    make_reduced_limits(log_retention_slots=0),
)
def truncated_after_pre_vote(harness: Harness) -> None:
    """Compact an acceptor's log after it grants a lagging candidate's pre-vote, but before the Prepare arrives."""
    prepare_delay_ms = 300
    cluster = harness.start_cluster(3, overrides={"phase1_ms": 2 * prepare_delay_ms})
    leader = cluster.wait_for_leader()
    lagging, acceptor = cluster.followers()
    is_prepare_sent = False

    def delay_prepare(src: NodeId, dst: NodeId, message: Any) -> int | None:
        nonlocal is_prepare_sent
        if isinstance(message, Prepare) and src == lagging:
            is_prepare_sent = True
            return prepare_delay_ms
        if isinstance(message, PreVote) and src != lagging:
            return None
        return None if dst == lagging and isinstance(message, Accept | Learn | SnapshotOffer | CatchUpReply) else 0

    cluster.network.filter = delay_prepare
    cluster.add_clients(1, WorkloadProfile(requests=100_000, think_ms=60, reads=False))
    harness.wait_for_replies(cluster, 2)
    _wait_for_catch_up(cluster, acceptor)
    cluster.kill(leader)
    cluster.run_until(lambda: is_prepare_sent, cluster.liveness_timeout_ms(), "the lagging node starts phase 1")
    driver = cluster.nodes[acceptor].driver
    assert driver is not None
    driver.snapshots.request_snapshot()
    cluster.run(2 * prepare_delay_ms)
    harness.check(cluster.leader() != lagging, "the lagging node is not elected")
    cluster.network.filter = None
    harness.wait_for_replies(cluster, 5)
    cluster.finish()


@scenario("snapshot-cut", "state-equality, installation is atomic", COMPACTING_LIMITS)
def snapshot_cut(harness: Harness) -> None:
    """Drop some snapshot chunks, corrupt one, and interrupt the transfer."""
    cluster = harness.start_cluster(3, snapshot_interval_slots=30)
    cluster.add_clients(3, LOAD)
    lagging = _fall_behind(harness, cluster, 80)
    chunk_count = 0

    def corrupt_third_chunk(src: NodeId, dst: NodeId, message: Any) -> Any:
        nonlocal chunk_count
        if isinstance(message, SnapshotData):
            chunk_count += 1
            if chunk_count == 3:
                return msgspec.structs.replace(message, data=message.data[:-1] + b"\x00")
        return message

    def drop_chunks(src: NodeId, dst: NodeId, message: Any) -> int | None:
        return None if isinstance(message, SnapshotData) and harness.rng.random() < 0.2 else 0

    cluster.network.tamper = corrupt_third_chunk
    cluster.network.filter = drop_chunks
    cluster.rejoin(lagging)
    cluster.run(1500)
    sender = cluster.wait_for_leader()
    cluster.cut_both(sender, lagging)
    cluster.run(300)
    cluster.heal_both(sender, lagging)
    cluster.run_until(lambda: _count_installs(cluster, lagging) > 0, 30_000, "a snapshot is installed")
    harness.check(chunk_count > 3, "the transfer continues after the corrupt chunk")
    cluster.finish()


@scenario("snapshot-unreadable", "liveness", COMPACTING_LIMITS)
@scenario("snapshot-unreadable-primary-backup", "liveness", COMPACTING_LIMITS, engine="primary-backup")
def snapshot_unreadable(harness: Harness) -> None:
    """Leave a lagging node with one peer, whose snapshot includes its last slot and has become corrupt on the disk."""
    cluster = harness.start_cluster(3, snapshot_interval_slots=10**9)
    source = cluster.wait_for_leader()
    lagging, lost = cluster.followers()
    cluster.kill(lagging)
    cluster.add_clients(1, WorkloadProfile(requests=20, reads=False, restart_share=0))
    harness.wait_for_replies(cluster, 20, 2 * cluster.liveness_timeout_ms())
    cluster.run(1000)
    take_snapshot(cluster, source)
    cluster.disk(source).corrupt_snapshot(harness.rng)
    cluster.kill(lost)
    cluster.restart(lagging)
    cluster.run_until(
        lambda: cluster.adu(lagging) == cluster.adu(source), 2 * cluster.liveness_timeout_ms(), "it has caught up"
    )
    cluster.add_clients(1, LOAD)
    harness.wait_for_replies(cluster, 5)
    take_snapshot(cluster, source)
    cluster.finish()


@scenario("snapshot-source-crash", "liveness", COMPACTING_LIMITS)
def snapshot_source_crash(harness: Harness) -> None:
    """Kill the source of a snapshot transfer. The receiver must switch promptly to another peer."""
    cluster = harness.start_cluster(3, snapshot_interval_slots=30)
    cluster.add_clients(3, LOAD)
    lagging = _fall_behind(harness, cluster, 80)
    sources: list[NodeId] = []

    def drop_chunks(src: NodeId, dst: NodeId, message: Any) -> int | None:
        if isinstance(message, SnapshotRequest):
            sources.append(dst)
        return None if isinstance(message, SnapshotData) and src == sources[0] else 0

    cluster.network.filter = drop_chunks
    cluster.rejoin(lagging)
    cluster.run_until(lambda: bool(sources), 3000, "the lagging node requests chunks")
    cluster.kill(sources[0])
    cluster.run_until(
        lambda: _count_installs(cluster, lagging) > 0, RETRY_MS * RETRIES_MAX // 2, "another peer supplies the snapshot"
    )
    cluster.finish()


@scenario("crash-in-install", "promise-integrity, apply-order", COMPACTING_LIMITS)
def crash_in_install(harness: Harness) -> None:
    """Cut power at random points during a snapshot installation."""
    cluster = harness.start_cluster(3, snapshot_interval_slots=20)
    cluster.add_clients(3, LOAD)
    lagging = _fall_behind(harness, cluster, 80)
    cuts = 0
    max_cuts = 0

    def schedule_power_loss(src: NodeId, dst: NodeId, message: Any) -> int | None:
        nonlocal cuts
        if isinstance(message, SnapshotData) and dst == lagging and cuts < max_cuts and harness.rng.random() < 0.8:
            cuts += 1
            delay_ms = harness.rng.randrange(2, 12)
            cluster.scheduler.after(delay_ms, lambda: cluster.cut_power(lagging))
            cluster.scheduler.after(delay_ms + 20, lambda: cluster.restart(lagging))
        return 0

    cluster.network.filter = schedule_power_loss
    for _ in range(4):
        max_cuts += 3
        cluster.rejoin(lagging)
        cluster.run(50)
        _wait_for_catch_up(cluster, lagging)
        cluster.isolate(lagging)
        harness.wait_for_replies(cluster, 60, 20_000)
    harness.check(cuts >= 3, f"power is cut at least 3 times during the transfer (found {cuts})")
    cluster.finish()


@scenario("backlog-during-install", "every request gets a reply", make_reduced_limits(**limit_turns(1)))
def backlog_during_install(harness: Harness) -> None:
    """Let a deposed leader install a snapshot before it has applied the decided commands of its clients."""
    cluster = harness.start_cluster(3, overrides={"alpha": 256})
    leader = cluster.wait_for_leader()
    driver = cluster.nodes[leader].driver
    assert driver is not None
    profile = WorkloadProfile(requests=250, outstanding=250, reads=False, timeout_ms=5000, restart_share=0)
    cluster.network.filter = lambda src, dst, message: 100 if isinstance(message, Learn) else 0
    (client,) = cluster.add_clients(1, msgspec.structs.replace(profile, proxy_to=(leader,)))
    cluster.run_until(lambda: driver.apply_queue.command_count > 150, 1000, "the leader has a backlog")
    cluster.network.filter = lambda src, dst, message: (
        None if dst == leader and isinstance(message, Accept | CatchUpReply) else 0
    )
    cluster.pause(leader)
    cluster.add_clients(
        1, WorkloadProfile(requests=1, reads=False, restart_share=0, proxy_to=(cluster.followers()[0],))
    )
    cluster.run(1000)
    source = cluster.nodes[cluster.wait_for_leader()]
    source.run_admin_request(Driver.request_snapshot)
    cluster.run(500)
    source.run_admin_request(lambda source: source.snapshots.sender.offer(leader))
    cluster.run(10)
    cluster.resume(leader)
    cluster.run_until(lambda: _count_installs(cluster, leader) > 0, 1000, "the old leader installs a snapshot")
    cluster.network.filter = None
    cluster.run_until(lambda: client.is_done, 1000, "the client's requests complete")
    cluster.finish()
