"""Primary-backup scenarios with crashed, partitioned and falsely suspected primaries."""

from types import UnionType
from typing import Any

from paxos_twisted.apps.auction.operations import Bid
from paxos_twisted.apps.auction.state_machine import BidResult
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.base.base_replica import ADU_PERSIST_IDLE_MS
from paxos_twisted.consensus.base.catch_up import CatchUpReply
from paxos_twisted.consensus.node_metadata import JoinHandshake
from paxos_twisted.consensus.primary_backup.messages import (
    Ack,
    Commit,
    Heartbeat,
    NewView,
    Update,
    ViewDecided,
    ViewLogMessage,
    ViewPreVote,
)
from paxos_twisted.consensus.primary_backup.settings import Mode
from paxos_twisted.consensus.records import ViewEnteredRecord
from paxos_twisted.replica.driver import Driver
from paxos_twisted_lab.simulator.scenario import LOAD, PIPELINED, Harness, scenario
from paxos_twisted_lab.simulator.scenario_catalog.steps import (
    DEPOSIT_100,
    READ_BALANCE,
    TOLERATE_STALLS,
    drop,
    execute,
    find_records,
    submit,
    wait,
)
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.world.cluster import SimCluster
from paxos_twisted_lab.simulator.world.inspection import (
    get_primary_backup_engine,
    get_primary_backup_invariants,
    get_view_log,
)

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


@scenario("primary-dies-acked", "durability, linearizability", engine=PRIMARY_BACKUP, application="auction")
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


@scenario("initial-primary-crash", "agreement, uniqueness", engine=PRIMARY_BACKUP)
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


@scenario("first-view-outsider", "agreement, only a member of the view takes over", engine=PRIMARY_BACKUP)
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


@scenario("primary-dies-sending", "one primary, state-equality afterwards", engine=PRIMARY_BACKUP)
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


@scenario("primary-dies-queueing", "one primary, state-equality afterwards", engine=PRIMARY_BACKUP)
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


@scenario("pb-competing-takeovers", "uniqueness, a pre-vote does not decide a view", engine=PRIMARY_BACKUP)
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


@scenario("pb-partition", "a single history of bids", engine=PRIMARY_BACKUP, application="auction")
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


@scenario("pb-split", "demonstrates split brain in no-partitions mode", engine=PRIMARY_BACKUP, application="auction")
def pb_split(harness: Harness) -> None:
    """Isolate the primary in no-partitions mode. Split brain is expected: both primaries acknowledge bids."""
    cluster = harness.start_cluster(3, overrides={"mode": Mode.NO_PARTITIONS})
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


@scenario("primary-dies-joining", "the new view member has all committed slots", engine=PRIMARY_BACKUP)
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


@scenario("primary-dies-before-catch-up", "a node that lacks committed slots cannot take over", engine=PRIMARY_BACKUP)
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


@scenario("primary-loses-disk", "durability, liveness", engine=PRIMARY_BACKUP)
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


@scenario("pb-false-suspicion", "the view number fences the old primary", engine=PRIMARY_BACKUP)
def pb_false_suspicion(harness: Harness) -> None:
    """Make the backups suspect a primary that is still running."""
    cluster = harness.start_cluster(3, overrides=TOLERATE_STALLS)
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
    "bid-retry", "exactly-once, the retry returns the original result", engine=PRIMARY_BACKUP, application="auction"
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


@scenario("close-race", "no bid after the end, one winner", engine=PRIMARY_BACKUP, application="auction")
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


# Takeovers that meet the disk

COMMAND_LOG_CATCH_UP = JoinHandshake | Heartbeat | CatchUpReply


def _start_full_view(harness: Harness, nodes: int = 3, **options: Any) -> tuple[SimCluster, tuple[NodeId, ...]]:
    """Start an idle cluster, and return it with the members of a view that all nodes have entered."""
    cluster = harness.start_cluster(nodes, **options)
    primary = _wait_for_full_view(cluster)
    cluster.run(2 * ADU_PERSIST_IDLE_MS)
    return cluster, get_primary_backup_engine(cluster, primary).view.members


def _wait_for_view(cluster: SimCluster, *members: NodeId) -> None:
    """Run until all of `members` have entered a view that consists of them."""
    engines = [get_primary_backup_engine(cluster, node) for node in members]
    wait(
        cluster,
        lambda: all({*engine.entered_view.members} == {*members} for engine in engines),
        f"the view consists of {members}",
    )


@scenario("primary-dies-announcing", "durability", engine=PRIMARY_BACKUP)
def primary_dies_announcing(harness: Harness) -> None:
    """Kill a new primary just after it sends NewView, and let the old primary resume with a pending deposit."""
    cluster, (primary, successor, backup) = _start_full_view(harness, latency_ms=(1, 1), disk_ms=(5, 5))
    cluster.cut(primary, successor)
    client = submit(cluster, DEPOSIT_100, primary)
    cluster.run(100)
    cluster.pause(primary)
    cluster.isolate(primary)
    _deliver_view_to(cluster, backup)
    cluster.run(2)
    cluster.cut_power(successor)
    drop(cluster, lambda src, dst, message: src == primary and isinstance(message, ViewLogMessage))
    cluster.isolate(backup)
    cluster.heal_both(primary, successor)
    cluster.restart(successor)
    cluster.resume(primary)
    deadline_ms = cluster.scheduler.now_ms + 2000
    wait(cluster, lambda: bool(client.replies) or cluster.scheduler.now_ms >= deadline_ms, "the deposit has had time")
    cluster.isolate(primary)
    cluster.kill(primary)
    drop(cluster, lambda src, dst, message: src == successor and isinstance(message, ViewPreVote))
    cluster.heal_both(successor, backup)
    balances = [result.balance for _, _, result in client.replies]
    balance = execute(cluster, READ_BALANCE)
    harness.check(balances in ([], [balance]), f"a read returns the acknowledged balance {balances}, not {balance}")
    cluster.finish()


@scenario("superseded-primary", "agreement", engine=PRIMARY_BACKUP)
def superseded_primary(harness: Harness) -> None:
    """Let a node fetch a slot of a later view before it learns that its own view was decided."""
    cluster, (primary, late, *others) = _start_full_view(harness, 5)
    engines = {node: get_primary_backup_engine(cluster, node) for node in cluster.ids}
    drop(cluster, lambda src, dst, message: isinstance(message, Update))
    client = submit(cluster, DEPOSIT_100, primary)
    wait(cluster, lambda: engines[primary].log.end == 0, "only the primary stores a command")
    cluster.unreachable.add((client.index, primary))

    # The view of the late node is decided and then replaced, and neither it nor the old primary learns of that.
    unaware = {primary, late}
    view_kinds = ViewLogMessage | ViewDecided
    drop(cluster, lambda src, dst, message: dst in unaware and isinstance(message, view_kinds | Update))
    cluster.nodes[primary].run_admin_request(Driver.resign)
    wait(cluster, lambda: engines[others[0]].view.primary == late, "the view of the late node is decided")
    drop(cluster, lambda src, dst, message: bool({src, dst} & unaware))
    _wait_for_view(cluster, *others)
    execute(cluster, DEPOSIT_100, *others)

    def let_late_node_receive(kinds: type | UnionType) -> None:
        source = engines[others[0]].view.backups[0]
        drop(
            cluster,
            lambda src, dst, message: (
                dst in unaware and src != late and not (src == source and dst == late and isinstance(message, kinds))
            ),
        )

    let_late_node_receive(COMMAND_LOG_CATCH_UP)
    wait(cluster, lambda: cluster.adu(late) == 0, "the late node fetches the slot")
    let_late_node_receive(view_kinds)
    wait(cluster, lambda: engines[primary].entered_view.primary == late, "the old primary enters the superseded view")
    cluster.finish()


@scenario("superseded-primary-streams", "agreement after a restart", engine=PRIMARY_BACKUP)
def superseded_primary_streams(harness: Harness) -> None:
    """Let a superseded primary stream a slot of a later view to a backup, before the view in between reaches it."""
    cluster, (victim, late, middle, *others) = _start_full_view(harness, 5)
    engines = {node: get_primary_backup_engine(cluster, node) for node in cluster.ids}
    view_kinds = ViewLogMessage | ViewDecided
    held: dict[type, Any] = {}

    # The view of the late node is decided and replaced. The next primary's messages to the victim are delayed.
    def is_hidden(src: NodeId, dst: NodeId, message: Any) -> bool:
        if isinstance(message, ViewDecided) or (
            (src, dst) == (middle, victim) and isinstance(message, NewView | Update)
        ):
            held.setdefault(type(message), message)
        if dst == late:
            return engines[middle].view.primary != victim or isinstance(message, view_kinds)
        if dst == victim:
            return not isinstance(message, Heartbeat | ViewPreVote)
        return isinstance(message, Update) or (isinstance(message, ViewPreVote) and src not in (late, middle))

    drop(cluster, is_hidden)
    cluster.nodes[victim].run_admin_request(Driver.resign)
    wait(cluster, lambda: NewView in held, "the view in between starts")
    client = submit(cluster, DEPOSIT_100, middle)
    wait(cluster, lambda: Update in held, "its primary proposes")
    cluster.unreachable.add((client.index, middle))
    cluster.kill(middle)
    drop(
        cluster,
        lambda src, dst, message: (
            bool({src, dst} & {victim, late}) or (src == middle and isinstance(message, ViewPreVote))
        ),
    )
    cluster.restart(middle)
    _wait_for_view(cluster, middle, *others)
    execute(cluster, DEPOSIT_100, middle, *others)

    def is_dropped(src: NodeId, dst: NodeId, message: Any) -> bool:
        if dst == late and src != victim:
            return not isinstance(message, COMMAND_LOG_CATCH_UP) or getattr(message, "is_serving", False)
        if dst == victim and not isinstance(message, JoinHandshake):
            return src != late or isinstance(message, CatchUpReply | view_kinds)
        return False

    def release(src: NodeId, dst: NodeId, kind: type) -> None:
        cluster.network.filter = None
        cluster.network.send(src, (dst,), held[kind])
        drop(cluster, is_dropped)

    drop(cluster, is_dropped)
    wait(cluster, lambda: cluster.adu(late) == 0, "the late node fetches the slot")
    release(others[0], late, ViewDecided)
    wait(cluster, lambda: engines[victim].entered_view.primary == late, "the victim enters the superseded view")
    submit(cluster, DEPOSIT_100, late)
    wait(cluster, lambda: engines[victim].log.end >= 0, "the victim receives the slot")
    cluster.kill(late)
    release(middle, victim, NewView)
    for _ in range(2):
        cluster.run(2 * ADU_PERSIST_IDLE_MS)
        cluster.kill(victim)
        cluster.restart(victim)
        cluster.run(cluster.settings.delay_ms)
        release(middle, victim, Update)
    cluster.finish()


@scenario("joining-node-restarts", "liveness with a bare majority", engine=PRIMARY_BACKUP)
def joining_node_restarts(harness: Harness) -> None:
    """Restart a joining node after it has acknowledged a slot that only it knew to be committed."""
    cluster, (primary, backup, outsider) = _start_full_view(harness)
    cluster.kill(outsider)
    _wait_for_view(cluster, primary, backup)
    kinds = ViewPreVote | Commit | CatchUpReply
    drop(cluster, lambda src, dst, message: isinstance(message, kinds if dst == backup else ViewPreVote))
    cluster.restart(outsider)
    cluster.run(4 * ADU_PERSIST_IDLE_MS)
    execute(cluster, DEPOSIT_100, primary)
    wait(cluster, lambda: cluster.adu(outsider) == 0, "the joining node applies the deposit")
    cluster.kill(primary)
    acks = []

    def delay_acks(src: NodeId, dst: NodeId, message: Any) -> int | None:
        if not isinstance(message, Ack):
            return None if isinstance(message, CatchUpReply) else 0
        acks.append(message)
        return 150

    cluster.network.filter = delay_acks
    wait(cluster, lambda: bool(acks), "the joining node acknowledges the next view")
    cluster.kill(outsider)
    client = submit(cluster, DEPOSIT_100, backup)
    cluster.run(200)
    cluster.network.filter = None
    cluster.restart(outsider)
    wait(cluster, lambda: bool(client.replies), "the next deposit succeeds")
    cluster.finish()


@scenario("joining-node-loses-fetched-slot", "reads with a bare majority", engine=PRIMARY_BACKUP)
def joining_node_loses_fetched_slot(harness: Harness) -> None:
    """Cut power to a joining node after it has reported a fetched slot that the new primary has yet to commit."""
    cluster, (primary, backup, outsider) = _start_full_view(harness)
    cluster.kill(outsider)
    _wait_for_view(cluster, primary, backup)
    is_outsider_hidden = True

    def is_dropped(src: NodeId, dst: NodeId, message: Any) -> bool:
        if src == outsider and isinstance(message, Heartbeat):
            return is_outsider_hidden and message.is_reply
        return src == primary and isinstance(message, Ack | Commit | CatchUpReply)

    drop(cluster, is_dropped)
    execute(cluster, DEPOSIT_100, primary)
    cluster.nodes[primary].run_admin_request(Driver.resign)
    wait(cluster, lambda: cluster.leader() == backup, "the backup takes over")
    cluster.restart(outsider)
    cluster.run(2 * cluster.settings.delay_ms)
    cluster.disk(outsider).latency_factor = 1000
    drop(cluster, lambda src, dst, message: is_dropped(src, dst, message) and dst != outsider)
    wait(cluster, lambda: cluster.adu(outsider) == 0, "the joining node fetches the slot")
    is_outsider_hidden = False
    cluster.run(2 * cluster.settings.heartbeat_ms)
    cluster.kill(primary)
    cluster.cut_power(outsider)
    cluster.disk(outsider).latency_factor = 1
    cluster.restart(outsider)
    execute(cluster, READ_BALANCE)
    cluster.finish()


@scenario("pb-chain", "liveness", engine=PRIMARY_BACKUP)
def pb_chain(harness: Harness) -> None:
    """Cut only the link between the primary and the view log's leader, which is one of its backups."""
    cluster, (primary, *_) = _start_full_view(harness, overrides=TOLERATE_STALLS)
    if get_view_log(cluster, primary).leader == primary:
        cluster.nodes[primary].run_admin_request(Driver.resign)
        _wait_for_new_primary(cluster, primary)
        primary = _wait_for_full_view(cluster)
    cluster.cut_both(primary, get_view_log(cluster, primary).leader)
    execute(cluster, DEPOSIT_100)
    cluster.finish()


@scenario("no-partitions-stale-backup", "durability in no-partitions mode", engine=PRIMARY_BACKUP)
def no_partitions_stale_backup(harness: Harness) -> None:
    """Kill the primary when a restarted backup has heard from it, but has not learned of its own removal."""
    cluster, (primary, backup) = _start_full_view(harness, 2, overrides={"mode": Mode.NO_PARTITIONS})
    cluster.kill(backup)
    execute(cluster, DEPOSIT_100, primary)
    drop(cluster, lambda src, dst, message: isinstance(message, NewView))
    cluster.restart(backup)
    engine = get_primary_backup_engine(cluster, backup)
    wait(cluster, lambda: engine.leader == primary, "the backup hears from the primary")
    cluster.kill(primary)
    cluster.run(3 * cluster.settings.delay_ms)
    harness.check(not engine.accepts_proposals, "the backup waits for the node that has the deposit")
    cluster.network.filter = None
    cluster.restart(primary)
    cluster.finish()


@scenario("no-partitions-unannounced-view", "durability in no-partitions mode", engine=PRIMARY_BACKUP)
def no_partitions_unannounced_view(harness: Harness) -> None:
    """Kill a primary that has stored a view without announcing it, and restart it after a lower ID has taken over."""
    cluster, (survivor, *_) = _start_full_view(harness, overrides={"mode": Mode.NO_PARTITIONS})
    cluster.kill(survivor)
    execute(cluster, DEPOSIT_100)
    cluster.restart(survivor)
    primary = _wait_for_full_view(cluster)
    cluster.run(2 * ADU_PERSIST_IDLE_MS)
    (backup,) = set(cluster.ids) - {survivor, primary}
    record_count = len(find_records(cluster, primary, ViewEnteredRecord))
    engine = get_primary_backup_engine(cluster, primary)
    drop(cluster, lambda src, dst, message: src == primary and backup not in engine.view.members)
    cluster.kill(backup)
    wait(cluster, lambda: len(find_records(cluster, primary, ViewEnteredRecord)) > record_count, "a view is stored")
    cluster.kill(primary)
    execute(cluster, DEPOSIT_100, survivor)
    cluster.network.filter = None
    cluster.restart(primary)
    cluster.restart(backup)
    cluster.run(3 * cluster.settings.delay_ms)
    harness.check(not get_primary_backup_engine(cluster, survivor).is_diverged, "the survivor's deposit is kept")
    cluster.finish()


@scenario("no-partitions-total-failure", "durability in no-partitions mode", engine=PRIMARY_BACKUP)
def no_partitions_total_failure(harness: Harness) -> None:
    """Restart the primary while the backup waits for it, and lose the first heartbeat replies and announcements."""
    cluster, (primary, backup) = _start_full_view(harness, 2, overrides={"mode": Mode.NO_PARTITIONS})
    cluster.kill(primary)
    cluster.kill(backup)
    cluster.restart(backup)
    cluster.run(3 * cluster.settings.delay_ms)
    drop(cluster, lambda src, dst, message: getattr(message, "is_reply", False) or isinstance(message, NewView))
    cluster.restart(primary)
    cluster.run(cluster.settings.delay_ms // 2)
    engine = get_primary_backup_engine(cluster, backup)
    members = (engine.view_service.pending_change or engine.view).members
    harness.check(primary in members, "the backup cannot commit without the primary, which may take over too")
    cluster.network.filter = None
    execute(cluster, DEPOSIT_100)
    cluster.finish()


@scenario("no-partitions-early-catch-up", "liveness in no-partitions mode", engine=PRIMARY_BACKUP)
def no_partitions_early_catch_up(harness: Harness) -> None:
    """After a total failure, restart a removed backup while its former primary waits for the other backup."""
    cluster, (primary, backup, removed) = _start_full_view(harness, overrides={"mode": Mode.NO_PARTITIONS})
    cluster.run(2 * ADU_PERSIST_IDLE_MS)
    cluster.kill(removed)
    cluster.run(2 * cluster.settings.delay_ms)
    execute(cluster, DEPOSIT_100, primary)
    cluster.run(2 * ADU_PERSIST_IDLE_MS)
    cluster.kill(primary)
    cluster.kill(backup)
    for node in (primary, removed, backup):
        cluster.restart(node)
        cluster.run(2 * cluster.settings.delay_ms)
    harness.check(not get_primary_backup_engine(cluster, removed).is_diverged, "no split brain is reported")
    cluster.finish()


@scenario("no-partitions-full-disk", "durability in no-partitions mode", engine=PRIMARY_BACKUP)
def no_partitions_full_disk(harness: Harness) -> None:
    """Remove a backup whose disk is full, delay the announcement, and kill the primary before space is freed."""
    cluster, (primary, backup) = _start_full_view(harness, 2, overrides={"mode": Mode.NO_PARTITIONS})
    engine = get_primary_backup_engine(cluster, primary)
    cluster.disk(backup).is_full = True
    client = submit(cluster, DEPOSIT_100, primary)
    drop(cluster, lambda src, dst, message: src == primary and not engine.voters.can_vote(backup))
    wait(cluster, lambda: not engine.voters.can_vote(backup), "the primary learns of the full disk")
    cluster.run(cluster.settings.delay_ms // 3)
    harness.check(not client.replies, "nothing commits while the backup would take over")
    cluster.network.filter = None
    wait(cluster, lambda: bool(client.replies), "the deposit succeeds")
    cluster.kill(primary)
    cluster.disk(backup).is_full = False
    cluster.run(3 * cluster.settings.delay_ms)
    harness.check(not cluster.engine(backup).accepts_proposals, "the backup waits for the node that has the deposit")
    cluster.restart(primary)
    cluster.finish()


@scenario("no-partitions-missed-epoch", "liveness in no-partitions mode", engine=PRIMARY_BACKUP)
def no_partitions_missed_epoch(harness: Harness) -> None:
    """Restart a node that has missed a reconfiguration and a deposit, so that it starts from a peer's state."""
    cluster, (primary, _, absent) = _start_full_view(harness, overrides={"mode": Mode.NO_PARTITIONS})
    cluster.kill(absent)
    cluster.operator.set_members(cluster.ids)
    wait(cluster, lambda: bool(cluster.membership.completed), "the next epoch starts")
    execute(cluster, DEPOSIT_100, primary)
    cluster.restart(absent)
    _wait_for_full_view(cluster)
    cluster.finish()


@scenario("no-partitions-first-primary", "liveness in no-partitions mode", engine=PRIMARY_BACKUP)
def no_partitions_first_primary(harness: Harness) -> None:
    """Reconfigure while the lowest ID is down. When it returns, it must agree on the epoch's first primary."""
    cluster, (lowest, *_) = _start_full_view(harness, overrides={"mode": Mode.NO_PARTITIONS})
    cluster.kill(lowest)
    execute(cluster, DEPOSIT_100)
    cluster.operator.set_members(cluster.ids)
    wait(cluster, lambda: bool(cluster.membership.completed), "the next epoch starts")
    execute(cluster, DEPOSIT_100)
    drop(cluster, lambda src, dst, message: dst == lowest and isinstance(message, Heartbeat | NewView))
    cluster.restart(lowest)
    wait(cluster, lambda: cluster.nodes[lowest].epoch == 1, f"node {lowest} enters the epoch")
    harness.check(lowest not in get_primary_backup_engine(cluster, lowest).view.members, "it starts outside the view")
    cluster.network.filter = None
    _wait_for_full_view(cluster)
    cluster.finish()
