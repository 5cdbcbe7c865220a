"""Primary-backup scenarios with crashed, partitioned and falsely suspected primaries (mainly 69 to 74)."""

from typing import Any

from paxos_twisted.apps.auction.state_machine import Bid, BidResult
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.catch_up import CatchUpReply
from paxos_twisted.consensus.primary_backup.messages import (
    Commit,
    Heartbeat,
    NewView,
    Update,
    ViewLogMessage,
    ViewPreVote,
)
from paxos_twisted.consensus.primary_backup.settings import NO_PARTITIONS
from paxos_twisted_lab.simulator.applications import WorkloadProfile
from paxos_twisted_lab.simulator.cluster import SimCluster
from paxos_twisted_lab.simulator.inspection import get_primary_backup_invariants
from paxos_twisted_lab.simulator.scenario import LOAD, PIPELINED, Harness, scenario

PRIMARY_BACKUP = "primary-backup"

BIDDERS = WorkloadProfile(requests=100_000, think_ms=40, accounts=2, transfer_share=0.05)


def _wait_for_new_primary(cluster: SimCluster, old_primary: NodeId) -> None:
    cluster.run_until(
        lambda: cluster.leader() not in (None, old_primary), cluster.liveness_timeout_ms(), "another node is primary"
    )


def _wait_for_full_view(cluster: SimCluster) -> NodeId:
    """Run until all nodes are in the view, and return the primary."""
    cluster.run_until(
        lambda: (
            len(get_primary_backup_invariants(cluster).newest_view().members) == len(cluster.ids)
            and cluster.leader() is not None
        ),
        4 * cluster.liveness_timeout_ms(),
        "all nodes are in the view",
    )
    return cluster.wait_for_leader()


@scenario(69, "primary-dies-acked", "durability, linearizability", engine=PRIMARY_BACKUP, application="auction")
def primary_dies_acked(harness: Harness) -> None:
    """Repeatedly crash the primary just after it replies to a client."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(4, BIDDERS)
    for _ in range(4):
        harness.wait_for_replies(cluster, 10)
        primary = _wait_for_full_view(cluster)
        target = cluster.count_replies() + 1
        cluster.run_until(lambda target=target: cluster.count_replies() >= target, 3000, "a request succeeds")  # type: ignore[misc]
        (cluster.cut_power if harness.rng.random() < 0.5 else cluster.kill)(primary)
        _wait_for_new_primary(cluster, primary)
        harness.wait_for_replies(cluster, 5)
        cluster.restart(primary)
    cluster.finish()


@scenario(33, "initial-primary-crash", "agreement, uniqueness", engine=PRIMARY_BACKUP)
def initial_primary_crash(harness: Harness) -> None:
    """Cut power to a new epoch's initial primary, and restart a node that missed the reconfiguration."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, PIPELINED)
    harness.wait_for_replies(cluster, 10)
    primary = _wait_for_full_view(cluster)
    absent = min(node for node in cluster.ids if node != primary)
    cluster.kill(absent)
    cluster.operator.set_members(cluster.ids)
    cluster.run_until(
        lambda: bool(cluster.membership.reconfigurations and get_primary_backup_invariants(cluster).assigned),
        cluster.liveness_timeout_ms(),
        "an update is sent",
    )
    cluster.run(harness.rng.choice((0, 100)))
    cluster.cut_power(primary)
    cluster.restart(absent)
    cluster.run(harness.rng.choice((0, 1000)))
    cluster.restart(primary)
    harness.wait_for_replies(cluster, 10)
    cluster.finish()


@scenario(33, "first-view-outsider", "agreement, only a member of the view takes over", engine=PRIMARY_BACKUP)
def first_view_outsider(harness: Harness) -> None:
    """Kill the primary of an epoch's first view, and allow only a lagging node outside that view to campaign."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, LOAD)
    primary = _wait_for_full_view(cluster)
    outsider = min(node for node in cluster.ids if node != primary)
    cluster.kill(outsider)
    harness.wait_for_replies(cluster, 10)
    is_primary_killed = False

    def keep_outsider_behind(src: NodeId, dst: NodeId, message: Any) -> int | None:
        if is_primary_killed and isinstance(message, ViewPreVote) and src != outsider:
            return None
        return None if dst == outsider and isinstance(message, NewView | Update | CatchUpReply) else 0

    cluster.network.filter = keep_outsider_behind
    cluster.operator.set_members(cluster.ids)
    cluster.run_until(lambda: cluster.nodes[primary].epoch == 1, cluster.liveness_timeout_ms(), "the epoch starts")
    cluster.restart(outsider)
    cluster.run_until(
        lambda: cluster.nodes[outsider].epoch == 1, cluster.liveness_timeout_ms(), f"node {outsider} enters the epoch"
    )
    harness.wait_for_replies(cluster, 10)
    cluster.kill(cluster.wait_for_leader())
    is_primary_killed = True
    cluster.run(4 * cluster.settings.delay_ms)
    harness.check(cluster.leader() != outsider, "the node outside the view does not take over")
    cluster.network.filter = None
    harness.wait_for_replies(cluster, 10)
    cluster.finish()


@scenario(70, "primary-dies-sending", "one primary, state-equality afterwards", engine=PRIMARY_BACKUP)
def primary_dies_sending(harness: Harness) -> None:
    """Kill the primary when only one of its two backups has its latest updates."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, PIPELINED)
    for _ in range(3):
        harness.wait_for_replies(cluster, 15)
        primary = _wait_for_full_view(cluster)
        backup = [node for node in cluster.ids if node != primary][harness.rng.randrange(2)]
        _drop_updates(cluster, primary, backup)
        cluster.run(harness.rng.randrange(8))
        cluster.kill(primary)
        cluster.network.filter = None
        harness.wait_for_replies(cluster, 10)
        cluster.restart(primary)
    cluster.finish()


def _drop_updates(cluster: SimCluster, primary: NodeId, backup: NodeId) -> None:
    """Drop the primary's updates to one backup, and run until the primary has sent a few."""
    sent_count = 0

    def drop_updates(src: NodeId, dst: NodeId, message: Any) -> int | None:
        nonlocal sent_count
        if src == primary and isinstance(message, Update):
            sent_count += 1
            return None if dst == backup else 0
        return 0

    cluster.network.filter = drop_updates
    cluster.run_until(lambda: sent_count >= 4, 3000, "the primary sends updates")


@scenario(70, "primary-dies-queueing", "one primary, state-equality afterwards", engine=PRIMARY_BACKUP)
def primary_dies_queueing(harness: Harness) -> None:
    """Kill a new primary when only one peer has received its view, which includes the order of succession."""
    cluster = harness.start_cluster(5)
    cluster.add_clients(3, PIPELINED)
    for _ in range(2):
        harness.wait_for_replies(cluster, 10)
        old_primary = _wait_for_full_view(cluster)
        receiver = [node for node in cluster.ids if node != old_primary][harness.rng.randrange(4)]
        cluster.kill(old_primary)
        new_primary = _deliver_view_to(cluster, receiver)
        cluster.run(harness.rng.randrange(6))
        cluster.kill(new_primary)
        cluster.network.filter = None
        harness.wait_for_replies(cluster, 10)
        cluster.restart(old_primary)
        cluster.restart(new_primary)
    cluster.finish()


def _deliver_view_to(cluster: SimCluster, receiver: NodeId) -> NodeId:
    """Deliver NewView only to `receiver`, and return the first primary that sends one."""
    senders: list[NodeId] = []

    def filter_new_views(src: NodeId, dst: NodeId, message: Any) -> int | None:
        if isinstance(message, NewView):
            senders.append(src)
            return 0 if dst == receiver else None
        return 0

    cluster.network.filter = filter_new_views
    cluster.run_until(lambda: bool(senders), cluster.liveness_timeout_ms(), "a new view is announced")
    return senders[0]


@scenario(70, "pb-competing-takeovers", "uniqueness, a pre-vote does not decide a view", engine=PRIMARY_BACKUP)
def pb_competing_takeovers(harness: Harness) -> None:
    """Block heartbeats and view decisions in a new cluster, so that several nodes win a pre-vote for one view."""
    cluster = harness.start_cluster(5, wait=False)
    cluster.add_clients(2, LOAD)
    cluster.network.filter = lambda src, dst, message: (
        None if isinstance(message, Heartbeat | NewView | ViewLogMessage) else 0
    )
    cluster.run(4 * cluster.settings.delay_ms)
    cluster.network.filter = None
    harness.wait_for_replies(cluster, 10)
    cluster.finish()


def _partition_primary(harness: Harness, cluster: SimCluster) -> NodeId:
    """Isolate the primary together with half of the clients, and return it."""
    primary = _wait_for_full_view(cluster)
    cluster.isolate(primary, "hold" if harness.rng.random() < 0.3 else "drop")
    for index, client in enumerate(cluster.clients):
        reachable = [primary] if index % 2 else [node for node in cluster.ids if node != primary]
        cluster.unreachable.update((client.index, node) for node in cluster.ids if node not in reachable)
        client.prefer_node(reachable[0])
    return primary


@scenario(71, "pb-partition", "a single history of bids", engine=PRIMARY_BACKUP, application="auction")
def pb_partition(harness: Harness) -> None:
    """Isolate a running primary together with some of the clients."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(6, BIDDERS)
    harness.wait_for_replies(cluster, 20)
    old_primary = _partition_primary(harness, cluster)
    _wait_for_new_primary(cluster, old_primary)
    harness.wait_for_replies(cluster, 20)
    cluster.run(harness.rng.randrange(500))
    cluster.rejoin(old_primary)
    cluster.unreachable.clear()
    harness.wait_for_replies(cluster, 20)
    cluster.finish()


@scenario(
    71, "pb-split", "demonstrates split brain in no-partitions mode", engine=PRIMARY_BACKUP, application="auction"
)
def pb_split(harness: Harness) -> None:
    """Isolate the primary in no-partitions mode. Split brain is expected: both primaries acknowledge bids."""
    cluster = harness.start_cluster(3, overrides={"mode": NO_PARTITIONS})
    cluster.add_clients(6, WorkloadProfile(requests=100_000, think_ms=40, accounts=1, transfer_share=0.0))
    harness.wait_for_replies(cluster, 20)
    old_primary = _partition_primary(harness, cluster)
    start_ms = cluster.scheduler.now_ms
    sides = (range(1, 6, 2), range(0, 6, 2))

    def describe_successful_bids(side: range) -> list[str]:
        """Describe the bids that succeeded on one side since the partition began."""
        sessions = {session for index in side for session, _, _ in cluster.clients[index].replies}
        return [
            f"    {operation.op.bidder} bids {operation.op.amount} for {operation.op.name!r}: success"
            for operation in cluster.history.operations
            if operation.client in sessions
            and operation.call >= start_ms * 1_000_000
            and isinstance(operation.op, Bid)
            and isinstance(operation.result, BidResult)
            and operation.result.outcome == "success"
        ]

    cluster.run_until(
        lambda: bool(get_primary_backup_invariants(cluster).split_brain_error),
        30_000,
        "two primaries decide differently",
    )
    cluster.run(1500)
    harness.check(all(map(describe_successful_bids, sides)), "both sides accept bids")
    split = get_primary_backup_invariants(cluster).split_brain_error
    harness.check(split is not None and split.violation.invariant == "agreement", f"the two logs diverge: {split}")
    harness.add_note(f"node {old_primary}, the partitioned primary, accepts bids from the clients on its side:")
    harness.notes.extend(describe_successful_bids(sides[0])[:4])
    harness.add_note("the other nodes suspect it, and a second primary also accepts bids:")
    harness.notes.extend(describe_successful_bids(sides[1])[:4])
    harness.add_note("the logs conflict: " + str(split)[:300])


@scenario(70, "primary-dies-joining", "the new view member has all committed slots", engine=PRIMARY_BACKUP)
def primary_dies_joining(harness: Harness) -> None:
    """Kill the primary while it adds a node to the view. That node must have every committed slot."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, LOAD)
    harness.wait_for_replies(cluster, 15)
    primary = _wait_for_full_view(cluster)
    joining, other = [node for node in cluster.ids if node != primary]
    cluster.disk(other).is_full = True  # Keep this node from voting and out of the view.
    cluster.isolate(joining)
    cluster.run(3 * cluster.settings.delay_ms)
    cluster.disk(other).is_full = False
    harness.wait_for_replies(cluster, 10)
    pre_vote_receivers: list[NodeId] = []

    def drop_replication(src: NodeId, dst: NodeId, message: Any) -> int | None:
        if isinstance(message, ViewPreVote) and src == primary:
            pre_vote_receivers.append(dst)
        return None if pre_vote_receivers and src == primary and isinstance(message, Update | NewView | Commit) else 0

    cluster.rejoin(joining)
    cluster.network.filter = drop_replication
    cluster.run_until(
        lambda: bool(pre_vote_receivers), cluster.liveness_timeout_ms(), "the primary requests a larger view"
    )
    cluster.run(harness.rng.randrange(5, 40))
    cluster.kill(primary)
    cluster.network.filter = None
    cluster.run(800)
    cluster.restart(primary)
    harness.wait_for_replies(cluster, 10)
    cluster.finish()


@scenario(
    70, "primary-dies-before-catch-up", "a node that lacks committed slots cannot take over", engine=PRIMARY_BACKUP
)
def primary_dies_before_catch_up(harness: Harness) -> None:
    """Let a lagging node reconnect but receive no entries, and then kill the primary."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, LOAD)
    primary = _wait_for_full_view(cluster)
    lagging = min(cluster.followers())  # This node would be the first successor.
    cluster.isolate(lagging)
    harness.wait_for_replies(cluster, 15)
    cluster.network.filter = lambda src, dst, message: (
        None if dst == lagging and isinstance(message, Update | CatchUpReply) else 0
    )
    cluster.rejoin(lagging)
    cluster.run_until(cluster.is_serving, cluster.liveness_timeout_ms(), "the lagging node reconnects")
    cluster.run(cluster.settings.delay_ms)
    cluster.kill(primary)
    cluster.run(3 * cluster.settings.delay_ms)
    cluster.finish()


@scenario(69, "primary-loses-disk", "durability, liveness", engine=PRIMARY_BACKUP)
def primary_loses_disk(harness: Harness) -> None:
    """Kill the only backup while the third node is catching up, then erase the primary's disk."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(2, LOAD)
    primary = _wait_for_full_view(cluster)
    backup, lagging = [node for node in cluster.ids if node != primary]
    cluster.kill(lagging)
    harness.wait_for_replies(cluster, 10)
    cluster.network.filter = lambda src, dst, message: (
        None if dst == lagging and isinstance(message, Update | CatchUpReply) else 0
    )
    cluster.restart(lagging)
    cluster.kill(backup)
    cluster.run(2 * cluster.settings.delay_ms)
    cluster.lose_disk(primary)
    cluster.network.filter = None
    cluster.restart(backup)
    harness.wait_for_replies(cluster, 10)
    cluster.finish()


@scenario(72, "pb-false-suspicion", "the view number fences the old primary", engine=PRIMARY_BACKUP)
def pb_false_suspicion(harness: Harness) -> None:
    """Make the backups suspect a primary that is still running."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(4, PIPELINED)
    for _ in range(3):
        harness.wait_for_replies(cluster, 15)
        old_primary = _wait_for_full_view(cluster)
        if harness.rng.random() < 0.5:
            cluster.pause(old_primary)
            _wait_for_new_primary(cluster, old_primary)
            cluster.resume(old_primary)
        else:
            for other in cluster.ids:
                if other != old_primary:
                    cluster.cut(old_primary, other)
            _wait_for_new_primary(cluster, old_primary)
            for other in cluster.ids:
                if other != old_primary:
                    cluster.heal(old_primary, other)
        harness.wait_for_replies(cluster, 15)
        new_primary = cluster.wait_for_leader()
        cluster.run_until(
            lambda old_primary=old_primary, new_primary=new_primary: (
                cluster.adapter.term(cluster.engine(old_primary))  # type: ignore[misc]
                >= cluster.adapter.term(cluster.engine(new_primary))
            ),
            cluster.liveness_timeout_ms(),
            "the old primary adopts the new view",
        )
    cluster.finish()


@scenario(
    73, "bid-retry", "exactly-once, the retry returns the original result", engine=PRIMARY_BACKUP, application="auction"
)
def bid_retry(harness: Harness) -> None:
    """Lose the reply to an applied request and kill the primary, so that the client retries."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(2, BIDDERS)
    harness.wait_for_replies(cluster, 30)
    primary = _wait_for_full_view(cluster)
    client = cluster.add_clients(1, WorkloadProfile(requests=1, accounts=2))[0]
    client.prefer_node(primary)
    cluster.run_until(
        lambda: any(key[0] == client.client for key in cluster.model.first_executions), 1000, "the request is executed"
    )
    cluster.unreachable.add((client.index, primary))
    cluster.run(harness.rng.randrange(10))
    cluster.kill(primary)
    cluster.run_until(lambda: client.is_done, cluster.liveness_timeout_ms(), "another node replies to the client")
    session, seq, result = client.replies[0]
    effect = cluster.model.find_effect(session, seq, result)
    harness.check(effect is not None and effect[1] == result, "the retry returns the original result")
    cluster.finish()


@scenario(74, "close-race", "no bid after the end, one winner", engine=PRIMARY_BACKUP, application="auction")
def close_race(harness: Harness) -> None:
    """Race bids against auction deadlines across failovers, with clocks that are two seconds apart."""
    cluster = harness.start_cluster(3)
    for node, skew_ms in zip(cluster.ids, (-2000, 0, 2000), strict=True):
        cluster.nodes[node].clock.wall_skew_ms = skew_ms
    cluster.add_clients(6, BIDDERS)
    for _ in range(5):
        harness.wait_for_replies(cluster, 25)
        primary = _wait_for_full_view(cluster)
        cluster.run(harness.rng.randrange(60))
        cluster.kill(primary)
        _wait_for_new_primary(cluster, primary)
        cluster.restart(primary)
    cluster.finish()
