"""Multi-Paxos scenarios in which a change of leader meets catch-up, compaction or a limit."""

from typing import Any

from paxos_twisted.common.types import NO_ROUND, NodeId
from paxos_twisted.consensus.base.catch_up import CatchUpReply
from paxos_twisted.consensus.multipaxos.messages import Accept, HeartbeatReply, Promise
from paxos_twisted.consensus.node_metadata import JoinHandshake
from paxos_twisted.consensus.records import VoteRecord
from paxos_twisted_lab.simulator.scenario import LOAD, Harness, scenario
from paxos_twisted_lab.simulator.scenario_catalog.steps import (
    DEPOSIT_100,
    corrupt,
    drop,
    execute,
    find_records,
    submit,
    take_snapshot,
    wait,
)
from paxos_twisted_lab.simulator.setup.reduced_limits import make_reduced_limits
from paxos_twisted_lab.simulator.swarm import SMALL_FRAMES
from paxos_twisted_lab.simulator.world.cluster import SimCluster
from paxos_twisted_lab.simulator.world.inspection import get_multipaxos_engine

LATE_ACCEPT_MS = 3000


def _get_vote_round(cluster: SimCluster, node: NodeId) -> int:
    """Return the round of a node's latest durable vote."""
    return max((record.header.rnd for _, record in find_records(cluster, node, VoteRecord)), default=NO_ROUND)


@scenario("deposed-leader-catches-up", "agreement after a restart")
def deposed_leader_catches_up(harness: Harness) -> None:
    """Let a deposed leader fetch its own proposal, decided two rounds later, before the round in between arrives."""
    cluster = harness.start_cluster(7)
    first = cluster.wait_for_leader()
    victim, witness, *_ = cluster.followers()
    drop(cluster, lambda src, dst, message: isinstance(message, Accept) and dst not in (victim, witness))
    submit(cluster, DEPOSIT_100, first)
    first_round = cluster.engine(first).round
    wait(cluster, lambda: all(_get_vote_round(cluster, node) > NO_ROUND for node in (victim, witness)), "two vote")
    cluster.pause(first)

    # The second leader proposes another value, which reaches only the victim, and much later.
    hidden = {first, victim, witness}
    late_accepts = []

    def hide_minority(src: NodeId, dst: NodeId, message: Any) -> int | None:
        if isinstance(message, Accept) and witness in hidden:
            late_accepts.extend([message] * (dst == victim))
            return LATE_ACCEPT_MS if dst == victim else None
        if dst == first and not cluster.nodes[first].is_paused:
            return 0 if isinstance(message, HeartbeatReply | CatchUpReply) else None
        return None if {src, dst} & hidden and src != first else 0

    cluster.network.filter = hide_minority
    wait(cluster, lambda: cluster.leader() not in (None, first), "a second leader is elected")
    second = cluster.wait_for_leader()
    submit(cluster, DEPOSIT_100, second)
    wait(cluster, lambda: bool(late_accepts), "the second leader proposes")
    cluster.kill(second)

    # The third leader finds the first value at the witness.
    hidden.remove(witness)
    wait(cluster, lambda: cluster.adu(witness) >= 0, "the first value is decided")
    cluster.resume(first)
    wait(cluster, lambda: _get_vote_round(cluster, victim) > first_round, "the victim votes for the second value")
    cluster.kill(victim)
    cluster.restart(victim)
    cluster.finish()


def _decide_unannounced(cluster: SimCluster, leader: NodeId, voter: NodeId) -> None:
    """Decide one command with the votes of two nodes. Only the leader knows that it is decided."""
    drop(cluster, lambda src, dst, message: src == leader and not (dst == voter and isinstance(message, Accept)))
    execute(cluster, DEPOSIT_100, leader)


@scenario("gap-at-vote-limit", "liveness with a bare majority", make_reduced_limits(**SMALL_FRAMES))
def gap_at_vote_limit(harness: Harness) -> None:
    """Kill the leader when one follower has reached its limit of unapplied votes, and nobody else can fill its gap."""
    cluster = harness.start_cluster(3)
    leader = cluster.wait_for_leader()
    lagging, voter = cluster.followers()
    _decide_unannounced(cluster, leader, voter)
    cluster.kill(voter)
    drop(cluster, lambda src, dst, message: isinstance(message, CatchUpReply) or getattr(message, "slot", 1) == 0)
    client = submit(cluster, DEPOSIT_100, leader, count=100)
    engine = get_multipaxos_engine(cluster, lagging)
    wait(cluster, lambda: engine.unapplied_bytes > engine.limits.unapplied_bytes, "the follower reaches its limit")
    client.stop()
    cluster.kill(leader)
    cluster.network.filter = None
    cluster.restart(voter)
    execute(cluster, DEPOSIT_100)
    cluster.finish()


@scenario("truncated-promise-of-suspect", "liveness with a bare majority")
def truncated_promise_of_suspect(harness: Harness) -> None:
    """Let both candidates learn from a suspected node that it has compacted a slot, and then kill that node."""
    cluster = harness.start_cluster(3)
    leader = cluster.wait_for_leader()
    survivors = cluster.followers()
    _decide_unannounced(cluster, leader, survivors[0])
    take_snapshot(cluster, leader)
    warned = set()

    def is_dropped(src: NodeId, dst: NodeId, message: Any) -> bool:
        if src == leader and isinstance(message, Promise):
            warned.add(dst)
        return not isinstance(message, Promise | JoinHandshake) if src == leader else isinstance(message, Promise)

    drop(cluster, is_dropped)
    cluster.kill(leader)
    cluster.run(cluster.settings.delay_ms)
    cluster.restart(leader)
    cluster.run_until(lambda: len(warned) == len(survivors), 20_000, "both candidates get a promise")
    cluster.run(20)
    cluster.kill(leader)
    cluster.network.filter = None
    execute(cluster, DEPOSIT_100)
    cluster.finish()


@scenario("monarch-abstains", "liveness")
def monarch_abstains(harness: Harness) -> None:
    """Under monarchical election, give the node with the highest ID a corrupt vote, and later a full disk."""
    cluster = harness.start_cluster(3, overrides={"policy": "monarchical"})
    monarch = cluster.ids[-1]
    wait(cluster, lambda: cluster.leader() == monarch, "the highest ID leads")
    drop(cluster, lambda src, dst, message: isinstance(message, Accept))
    client = submit(cluster, DEPOSIT_100, monarch)
    wait(cluster, lambda: bool(find_records(cluster, monarch, VoteRecord)), "the leader votes")
    client.stop()
    cluster.run(20)
    corrupt(cluster, monarch, find_records(cluster, monarch, VoteRecord)[0][0])
    cluster.restart(monarch)
    cluster.run(2 * cluster.settings.delay_ms)
    cluster.network.filter = None
    execute(cluster, DEPOSIT_100)
    wait(cluster, lambda: cluster.leader() == monarch, "the repaired node leads again")

    cluster.disk(monarch).is_full = True
    cluster.add_clients(2, LOAD)
    harness.wait_for_replies(cluster, 20)
    cluster.disk(monarch).is_full = False
    wait(cluster, lambda: cluster.leader() == monarch, "the node leads again once it has space")
    cluster.finish()
