"""Scenarios with duplicated, delayed, lost and reordered messages."""

from typing import Any

from paxos_twisted.common.types import NO_SLOT, NodeId
from paxos_twisted.consensus.multipaxos.messages import Accept, Learn, PreVote
from paxos_twisted.server.peers.faults import FaultRule
from paxos_twisted_lab.simulator.scenario import LOAD, PIPELINED, Harness, scenario
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.world.inspection import get_multipaxos_engine, get_multipaxos_invariants


@scenario("duplicates", "exactly-once, agreement")
def duplicates(harness: Harness) -> None:
    """Duplicate every message, delaying the copy by up to 1.5 seconds."""
    cluster = harness.start_cluster(3)
    cluster.add_rule(FaultRule(duplicate=1.0, duplicate_ms=1500))
    cluster.add_clients(3, LOAD)
    for _ in range(3):
        harness.wait_for_replies(cluster, 20)
        leader = cluster.wait_for_leader()
        cluster.kill(leader)
        cluster.run(harness.rng.randrange(50, 400))
        cluster.restart(leader)
    harness.wait_for_replies(cluster, 20)
    cluster.finish()


@scenario("reorder", "agreement")
def reorder(harness: Harness) -> None:
    """Delay Accepts so that later messages overtake them, and Promises until after their round has ended."""
    cluster = harness.start_cluster(3)
    cluster.add_rule(FaultRule(kinds=("Accept",), delay_ms=30, jitter_ms=30))
    cluster.add_rule(FaultRule(kinds=("Promise",), jitter_ms=400))
    cluster.add_clients(3, LOAD)
    for _ in range(4):
        harness.wait_for_replies(cluster, 8, 10_000)
        leader = cluster.wait_for_leader()
        cluster.pause(leader)
        cluster.run(harness.rng.randrange(200, 900))
        cluster.resume(leader)
    cluster.finish()


@scenario("loss-20", "liveness under loss")
def loss_20(harness: Harness) -> None:
    """Drop 20% of all messages."""
    cluster = harness.start_cluster(5)
    cluster.add_rule(FaultRule(loss=0.2))
    clients = cluster.add_clients(3, WorkloadProfile(requests=30, think_ms=20))
    cluster.run_until(lambda: all(client.is_done for client in clients), 40_000, "all requests complete")
    cluster.finish()


@scenario("late-old-accept", "agreement")
def late_old_accept(harness: Harness) -> None:
    """Deliver a deposed leader's Accepts after other values were decided in their slots."""
    cluster = harness.start_cluster(5)
    cluster.add_clients(3, LOAD)
    harness.wait_for_replies(cluster, 5)
    old_leader = cluster.wait_for_leader()
    delayed_count = 0

    def delay(src: NodeId, dst: NodeId, message: Any) -> int | None:
        nonlocal delayed_count
        if isinstance(message, Accept) and src == old_leader and message.rnd == first_round:
            delayed_count += 1
            return 1000 + harness.rng.randrange(1500)
        return 0

    first_round = get_multipaxos_engine(cluster, old_leader).round
    cluster.network.filter = delay
    cluster.run_until(lambda: delayed_count >= 8, 3000, "the old leader proposes")
    cluster.kill(old_leader)
    harness.wait_for_replies(cluster, 10)
    cluster.run(1000)
    cluster.restart(old_leader)
    cluster.run(2500)
    cluster.finish()


@scenario("mixed-round-learns", "votes from different rounds do not form a quorum")
def mixed_round_learns(harness: Harness) -> None:
    """Give the leader of five nodes three votes for one slot, but not all in the same round.

    One follower's Learn is delayed until the leader has restarted in a higher round and has another follower's vote.
    """
    cluster = harness.start_cluster(5)
    leader = cluster.wait_for_leader()
    first_round = get_multipaxos_engine(cluster, leader).round
    slow_voter, other_voter = harness.rng.sample(cluster.followers(), 2)

    def filter_message(src: NodeId, dst: NodeId, message: Any) -> int | None:
        if isinstance(message, Accept):
            return 0 if dst == (slow_voter if message.rnd == first_round else other_voter) else None
        if isinstance(message, Learn) and src == slow_voter:
            return harness.rng.randrange(400, 700)
        return None if isinstance(message, PreVote) and src != leader else 0

    cluster.network.filter = filter_message
    cluster.add_clients(1, WorkloadProfile(requests=20, reads=False))
    cluster.run_until(
        lambda: get_multipaxos_invariants(cluster).voters.get((0, first_round), 0).bit_count() == 2,
        2000,
        "two nodes have voted",
    )
    cluster.run(5)
    cluster.kill(leader)
    cluster.restart(leader)
    cluster.run(800)
    harness.check(cluster.count_replies() == 0, "nothing is decided")
    cluster.finish()


@scenario("decided-again", "apply-order, exactly-once")
def decided_again(harness: Harness) -> None:
    """Hide decisions from the followers, so that the next leader decides the same slots again."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, PIPELINED)
    harness.wait_for_replies(cluster, 5)
    old_leader = cluster.wait_for_leader()
    start = cluster.adu(old_leader)

    def only_leader_learns(src: NodeId, dst: NodeId, message: Any) -> int | None:
        return None if src == old_leader and getattr(message, "adu", NO_SLOT) > start else 0

    cluster.network.filter = only_leader_learns
    cluster.run_until(lambda: cluster.adu(old_leader) > start, 3000, "only the leader knows of a decision")
    stop = cluster.adu(old_leader) + 1
    cluster.pause(old_leader)
    cluster.network.filter = None
    cluster.run_until(
        lambda: cluster.leader() not in (None, old_leader), cluster.liveness_timeout_ms(), "a new leader is elected"
    )
    cluster.resume(old_leader)
    harness.wait_for_replies(cluster, 20)
    rounds = [rnd for slot, rnd in get_multipaxos_invariants(cluster).proposed if start < slot < stop]
    harness.check(len(set(rounds)) > 1, "old slots were proposed again")
    cluster.finish()


@scenario("same-command-two-slots", "exactly-once")
def same_command_two_slots(harness: Harness) -> None:
    """Make clients retry at a leader that cannot decide their proposals, so that its successor recovers both."""
    cluster = harness.start_cluster(3)
    clients = cluster.add_clients(3, LOAD)
    duplicate_count = 0
    for _ in range(6):
        harness.wait_for_replies(cluster, 10)
        old_leader = cluster.wait_for_leader()
        cluster.network.filter = lambda src, dst, message: None if isinstance(message, Learn) else 0
        proposed = len(get_multipaxos_invariants(cluster).proposed)
        cluster.run_until(
            lambda proposed=proposed: len(get_multipaxos_invariants(cluster).proposed) > proposed + len(clients),  # type: ignore[misc]
            10_000,
            "the leader has proposed a retry",
        )
        cluster.run(10)
        cluster.kill(old_leader)
        cluster.network.filter = None
        harness.wait_for_replies(cluster, 10)
        cluster.restart(old_leader)
    commands = [
        (command.client, command.seq) for command in get_multipaxos_invariants(cluster).commands if command is not None
    ]
    duplicate_count = len(commands) - len(set(commands))
    harness.check(duplicate_count > 0, "some command was decided in two slots")
    cluster.finish()


@scenario("redirect-loop", "clients are served after a bounded number of redirects")
def redirect_loop(harness: Harness) -> None:
    """Power off the leader, so that followers keep redirecting to it until they suspect it."""
    cluster = harness.start_cluster(3)
    clients = cluster.add_clients(3, LOAD)
    harness.wait_for_replies(cluster, 10)
    leader = cluster.wait_for_leader()
    for client in clients:
        client.prefer_node(cluster.followers()[0])
    redirects = [client.redirects for client in clients]
    cluster.cut_power(leader)
    harness.wait_for_replies(cluster, 10)
    for client, before in zip(clients, redirects, strict=True):
        harness.check(client.redirects - before <= 10, "a client is redirected at most ten times")
    cluster.finish()
