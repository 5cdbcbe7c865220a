"""Scenarios with process crashes, pauses and restarts."""

from typing import Any

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.multipaxos.messages import Accept, Learn, Prepare
from paxos_twisted.protocol.command import NOOP
from paxos_twisted_lab.simulator.scenario import LOAD, PIPELINED, Harness, scenario
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.world.cluster import SimCluster
from paxos_twisted_lab.simulator.world.inspection import get_multipaxos_invariants


@scenario("failover", "liveness, durability")
def failover(harness: Harness) -> None:
    """Kill the leader under load, then restart it."""
    cluster = harness.start_cluster(3, latency_ms=(2, 6))
    cluster.add_clients(3, WorkloadProfile(requests=100_000, think_ms=40, accounts=6))
    cluster.run(450)
    leader = cluster.wait_for_leader()
    cluster.kill(leader)
    cluster.run(450)
    cluster.restart(leader)
    cluster.run(250)
    cluster.finish()


@scenario("leader-crash-idle", "liveness, one leader change")
def leader_crash_idle(harness: Harness) -> None:
    """Kill the leader of an idle cluster."""
    cluster = harness.start_cluster(3)
    cluster.run(500)
    changes = cluster.leader_changes()
    old_leader = cluster.wait_for_leader()
    cluster.kill(old_leader)
    cluster.run_until(lambda: cluster.leader() not in (None, old_leader), 1000, "a new leader is elected")
    cluster.run(1500)
    cluster.restart(old_leader)
    cluster.run(1500)
    harness.check(cluster.leader_changes() - changes == 1, "the leader changes exactly once")
    cluster.finish()


@scenario("leader-crash-one-vote", "agreement, exactly-once")
def leader_crash_one_vote(harness: Harness) -> None:
    """Kill the leader after its last proposals have reached only one follower."""
    cluster = harness.start_cluster(5)
    cluster.add_clients(2, LOAD)
    harness.wait_for_replies(cluster)
    leader = cluster.wait_for_leader()
    voter = cluster.followers()[0]
    proposed_slots = []

    def deliver_to_one_follower(src: NodeId, dst: NodeId, message: Any) -> int | None:
        if isinstance(message, Accept) and src == leader:
            proposed_slots.append(message.slot)
            return 0 if dst == voter else None
        return 0

    cluster.network.filter = deliver_to_one_follower
    cluster.run_until(lambda: len(proposed_slots) >= 4, 2000, "the leader proposes")
    cluster.run(harness.rng.randrange(1, 12))
    cluster.kill(leader)
    cluster.network.filter = None
    harness.wait_for_replies(cluster)
    cluster.finish()


@scenario("crash-before-reply", "exactly-once, the retry returns the original result")
def crash_before_reply(harness: Harness) -> None:
    """Lose the reply to an applied request and kill the leader, so that the client retries."""
    cluster = harness.start_cluster(3)
    leader = cluster.wait_for_leader()
    client = cluster.add_clients(1, WorkloadProfile(requests=1, reads=False, restart_share=0.0))[0]
    client.prefer_node(leader)
    cluster.run_until(lambda: cluster.adu(leader) >= 0, 1000, "the request is applied at the leader")
    cluster.unreachable.add((client.index, leader))
    cluster.run(harness.rng.randrange(10))
    cluster.kill(leader)
    cluster.run_until(lambda: client.is_done, cluster.liveness_timeout_ms(), "another node replies to the client")
    harness.check(len(cluster.model.first_executions) == 1, "the request takes effect once")
    harness.check(client.replies[0][2] == cluster.model.results[0], "the retry returns the original result")
    cluster.finish()


def _create_gap(harness: Harness, cluster: SimCluster, gap_size: int, later_count: int) -> tuple[list[int], list[int]]:
    """Drop the Accepts for some slots, deliver those for later slots, and kill the leader.

    Returns:
        The slots in the gap, and the later slots whose Accepts were delivered.
    """
    leader = cluster.wait_for_leader()
    first = len(cluster.model.results) + 3  # Skip the slots that are already in flight.
    missing = list(range(first, first + gap_size))
    proposed_slots: set[int] = set()

    def drop_messages(src: NodeId, dst: NodeId, message: Any) -> int | None:
        if isinstance(message, Accept) and src == leader:
            slots = set(range(message.slot, message.slot + message.count))
            if slots & set(missing):
                return None
            proposed_slots.update(slot for slot in slots if slot > missing[-1])
        if isinstance(message, Learn) and message.slot >= first:
            return None  # Leave these slots for the next leader to decide.
        return 0

    cluster.network.filter = drop_messages
    cluster.run_until(lambda: len(proposed_slots) >= later_count, 3000, "slots after the gap are proposed")
    cluster.run(12)
    cluster.kill(leader)
    cluster.network.filter = None
    harness.wait_for_replies(cluster)
    return missing, sorted(proposed_slots)


@scenario("pipelined-gap", "the gap becomes a no-op and later slots are preserved")
def pipelined_gap(harness: Harness) -> None:
    """Kill the leader after one Accept in its pipeline was lost."""
    cluster = harness.start_cluster(5, overrides={"alpha": 8})
    cluster.add_clients(6, LOAD)
    harness.wait_for_replies(cluster, 10)
    _check_gap(harness, cluster, *_create_gap(harness, cluster, gap_size=1, later_count=2))
    cluster.finish()


@scenario("leading-gap", "no-ops from adu + 1 on, liveness")
def leading_gap(harness: Harness) -> None:
    """Kill the leader when the first slots after adu have no follower votes but a later slot does."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(6, LOAD)
    harness.wait_for_replies(cluster, 5)
    _check_gap(harness, cluster, *_create_gap(harness, cluster, gap_size=2, later_count=1))
    cluster.finish()


def _check_gap(harness: Harness, cluster: SimCluster, gap_slots: list[int], later_slots: list[int]) -> None:
    votes = get_multipaxos_invariants(cluster).voters
    for slot in gap_slots:
        chosen = get_multipaxos_invariants(cluster).chosen.get(slot)
        harness.check(chosen is not None and chosen[1] == NOOP, f"slot {slot} is a no-op")
    voted_slots = [
        slot
        for slot in later_slots
        if any(votes.get((slot, rnd), 0).bit_count() > 1 for rnd in _get_first_round(cluster))
    ]
    for slot in voted_slots:
        chosen = get_multipaxos_invariants(cluster).chosen.get(slot)
        harness.check(chosen is not None and chosen[1] != NOOP, f"slot {slot} keeps its command")


def _get_first_round(cluster: SimCluster) -> list[int]:
    return sorted(get_multipaxos_invariants(cluster).round_boots)[:1]


@scenario("f-crashes-in-a-row", "liveness, durability")
def f_crashes_in_a_row(harness: Harness) -> None:
    """Kill two successive leaders of a five-node cluster."""
    cluster = harness.start_cluster(5)
    cluster.add_clients(3, PIPELINED)
    for _ in range(2):
        harness.wait_for_replies(cluster, 20)
        cluster.kill(cluster.wait_for_leader())
        cluster.run(harness.rng.randrange(300))
    harness.wait_for_replies(cluster, 20)
    cluster.finish()


@scenario("event-loop-stall", "linearizability, stale messages are ignored")
def event_loop_stall(harness: Harness) -> None:
    """Pause the leader for ten failure timeouts, then resume it with a backlog of messages."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, PIPELINED)
    harness.wait_for_replies(cluster, 10)
    leader = cluster.wait_for_leader()
    cluster.pause(leader)
    cluster.run(10 * cluster.settings.delay_ms)
    harness.wait_for_replies(cluster, 10)
    cluster.resume(leader)
    harness.wait_for_replies(cluster, 20)
    cluster.finish()


@scenario("rolling-restart", "liveness, durability")
def rolling_restart(harness: Harness) -> None:
    """Restart each node in turn under load."""
    cluster = harness.start_cluster(5)
    cluster.add_clients(3, PIPELINED)
    for node in cluster.ids:
        harness.wait_for_replies(cluster, 20)
        cluster.kill(node)
        cluster.run(harness.rng.randrange(20, 200))
        cluster.restart(node)
        cluster.run_until(
            lambda node=node: cluster.adu(node) >= len(cluster.model.results) - 20,  # type: ignore[misc]
            cluster.liveness_timeout_ms(),
            f"node {node} has caught up",
        )
    cluster.finish()


@scenario("reused-round", "uniqueness")
def reused_round(harness: Harness) -> None:
    """Kill proposers just after they send a Prepare or Accept, and restart them quickly."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, PIPELINED)
    harness.wait_for_replies(cluster, 10)
    crashes = 0
    crashing: set[NodeId] = set()

    def restart(node: NodeId) -> None:
        crashing.discard(node)
        cluster.restart(node)

    def kill_sender(src: NodeId, dst: NodeId, message: Any) -> int | None:
        nonlocal crashes
        is_trigger = isinstance(message, Prepare) or (isinstance(message, Accept) and harness.rng.random() < 0.05)
        if is_trigger and crashes < 12 and src not in crashing and harness.rng.random() < 0.6:
            crashes += 1
            crashing.add(src)
            cluster.scheduler.after(harness.rng.randrange(3), lambda: cluster.kill(src))
            cluster.scheduler.after(5 + harness.rng.randrange(60), lambda: restart(src))
        return 0

    cluster.network.filter = kill_sender
    cluster.kill(cluster.wait_for_leader())
    cluster.run_until(lambda: crashes >= 6, 30_000, "six proposers have crashed")
    cluster.network.filter = None
    cluster.run(200)
    cluster.finish()
