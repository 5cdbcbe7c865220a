"""EPaxos scenarios: fast and slow paths, command leader crashes and concurrent recoveries."""

from typing import Any

from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.epaxos.acceptor import Acceptor
from paxos_twisted.consensus.epaxos.conflicts import ConflictIndex
from paxos_twisted.consensus.epaxos.instance import InstanceSpace
from paxos_twisted.consensus.epaxos.interference import make_footprint_decoder
from paxos_twisted.consensus.epaxos.messages import (
    Accept,
    AcceptReply,
    Commit,
    PreAccept,
    PreAcceptReply,
    Preempted,
    Prepare,
    PrepareReply,
    Validate,
    ValidateReply,
)
from paxos_twisted.consensus.epaxos.recovery import InstanceValue, Recovery
from paxos_twisted.protocol.command import NOOP
from paxos_twisted_lab.simulator.adapters.epaxos import EPaxosInvariants, InstanceId
from paxos_twisted_lab.simulator.checks.linearizability import search_order
from paxos_twisted_lab.simulator.scenario import PIPELINED, Harness, scenario
from paxos_twisted_lab.simulator.scenario_catalog.snapshots import COMPACTING_LIMITS
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.world.cluster import SimCluster
from paxos_twisted_lab.simulator.world.inspection import get_epaxos_engine, get_epaxos_invariants

EPAXOS = "epaxos"

HOT_KEY = WorkloadProfile(requests=100_000, think_ms=30, accounts=1, transfer_share=0.0)
"""A workload in which all clients contend for one key."""

MIXED_KEYS = WorkloadProfile(requests=100_000, think_ms=30, accounts=3, private_key_share=0.6)


def _add_client_per_replica(cluster: SimCluster, profile: WorkloadProfile) -> None:
    """Add one client per replica."""
    for client, node in zip(cluster.add_clients(len(cluster.ids), profile), cluster.ids, strict=True):
        client.prefer_node(node)


def _list_instances(cluster: SimCluster, node: NodeId) -> list[InstanceId]:
    """Return the instances that `node` has started, in slot order."""
    replica = cluster.ids.index(node)
    return sorted(instance for instance in get_epaxos_invariants(cluster).initial_proposals if instance[0] == replica)


def _has_converged(cluster: SimCluster) -> bool:
    return cluster.invariants.has_converged(cluster.get_live_nodes())


def _check_linearizable(cluster: SimCluster) -> None:
    """Check linearizability without using the execution order as a witness."""
    search_order(cluster.history, cluster.workload.get_checker_model())


@scenario(
    "epaxos-divergent-snapshots", "liveness with mutually incomparable snapshots", COMPACTING_LIMITS, engine=EPAXOS
)
def divergent_snapshots(harness: Harness) -> None:
    """Cut all power when each replica's snapshot contains an instance that no other replica has executed."""
    cluster = harness.start_cluster(3, snapshot_interval_slots=10**9)
    clients = cluster.add_clients(3, WorkloadProfile(requests=100_000, think_ms=30, private_key_share=1.0))
    harness.wait_for_replies(cluster, 30)
    for client, target in zip(clients, cluster.ids, strict=True):
        client.prefer_node(target)
    harness.wait_for_replies(cluster, 30)  # Let earlier requests commit on all replicas.
    cluster.network.filter = lambda src, dst, message: None if isinstance(message, Commit) else 0

    def is_ahead(node: NodeId) -> bool:
        replica = cluster.ids.index(node)
        others = [
            get_epaxos_engine(cluster, other).instances.executed[replica] for other in cluster.ids if other != node
        ]
        return get_epaxos_engine(cluster, node).instances.executed[replica] > max(others)

    cluster.run_until(lambda: all(map(is_ahead, cluster.ids)), 5000, "each replica is ahead on its own instances")
    for node in cluster.ids:
        cluster.isolate(node)
        cluster.nodes[node].run_admin_request(lambda driver: driver.request_snapshot())
    drivers = [cluster.nodes[node].driver for node in cluster.ids]
    cluster.run_until(
        lambda: all(driver and driver.snapshots.latest for driver in drivers), 5000, "each replica has a snapshot"
    )
    cluster.run(100)  # Allow time for compaction.
    for node in cluster.ids:
        cluster.cut_power(node)
    cluster.network.filter = None
    for node in cluster.ids:
        cluster.rejoin(node)
        cluster.restart(node)
    harness.wait_for_replies(cluster, 20)
    cluster.finish()


@scenario("fast-and-slow", "execution-order, linearizability", engine=EPAXOS)
def fast_and_slow(harness: Harness) -> None:
    """Send interfering and independent writes to all replicas."""
    cluster = harness.start_cluster(5)
    _add_client_per_replica(cluster, MIXED_KEYS)
    harness.wait_for_replies(cluster, 200)
    cluster.finish()
    invariants = get_epaxos_invariants(cluster)
    harness.check(invariants.fast_commit_count > 0, "some commands took the fast path")
    harness.check(invariants.fast_commit_count < len(invariants.decided), "some commands took the slow path")
    _check_linearizable(cluster)


@scenario("command-leader-slow-disk", "a commit waits for the command leader's own vote", engine=EPAXOS)
def command_leader_slow_disk(harness: Harness) -> None:
    """Send interfering writes to two of three replicas, one of which persists its votes long after its peer."""
    cluster = harness.start_cluster(3)
    slow, crashed = harness.rng.sample(cluster.ids, 2)
    cluster.disk(slow).latency_factor = 20
    cluster.kill(crashed)
    _add_client_per_replica(cluster, HOT_KEY)
    harness.wait_for_replies(cluster, 30)
    cluster.finish()


def _crash_command_leader(
    harness: Harness, cluster: SimCluster, receivers: int, kinds: tuple[type, ...] = (PreAccept,)
) -> NodeId:
    """Let a random replica's messages of these types reach only `receivers` peers, then kill and return it."""
    command_leader = cluster.ids[harness.rng.randrange(len(cluster.ids))]
    others = [node for node in cluster.ids if node != command_leader]
    harness.rng.shuffle(others)
    sent_count = 0

    def drop_messages(src: NodeId, dst: NodeId, message: Any) -> int | None:
        nonlocal sent_count
        if src == command_leader and isinstance(message, kinds):
            sent_count += 1
            return 0 if dst in others[:receivers] else None
        return 0

    cluster.network.filter = drop_messages
    started = len(_list_instances(cluster, command_leader))
    cluster.run_until(
        lambda: sent_count > 0 and len(_list_instances(cluster, command_leader)) > started,
        3000,
        "the command leader starts an instance",
    )
    cluster.run(harness.rng.randrange(2, 25))
    cluster.kill(command_leader)
    cluster.network.filter = None
    return command_leader


@scenario("command-leader-crash-early", "instance-agreement, exactly-once", engine=EPAXOS)
def command_leader_crash_early(harness: Harness) -> None:
    """Kill a command leader after at most one peer has pre-accepted its last instances."""
    cluster = harness.start_cluster(5, overrides={"thrifty": harness.rng.random() < 0.5})
    _add_client_per_replica(cluster, HOT_KEY)
    harness.wait_for_replies(cluster, 20)
    command_leader = _crash_command_leader(harness, cluster, receivers=1)
    undecided = [
        instance
        for instance in _list_instances(cluster, command_leader)
        if instance not in get_epaxos_invariants(cluster).decided
    ]
    harness.wait_for_replies(cluster, 30)
    cluster.run_until(lambda: _has_converged(cluster), cluster.liveness_timeout_ms(), "the live replicas converge")
    pre_accepted = [
        instance
        for instance in undecided
        if get_epaxos_invariants(cluster).pre_accepts.get(instance, {}).keys() - {command_leader}
    ]
    harness.check(
        all(instance in get_epaxos_invariants(cluster).decided for instance in pre_accepted),
        "every instance that reached a peer is decided",
    )
    cluster.finish()


@scenario("command-leader-crash-after-commit", "recovery preserves the command leader's value", engine=EPAXOS)
def command_leader_crash_after_commit(harness: Harness) -> None:
    """Kill a command leader after it has committed, but before any Commit is delivered."""
    cluster = harness.start_cluster(5, overrides={"thrifty": harness.rng.random() < 0.5})
    _add_client_per_replica(cluster, MIXED_KEYS)
    harness.wait_for_replies(cluster, 20)
    command_leader = cluster.ids[harness.rng.randrange(5)]
    dropped_commits: list[Commit] = []

    def drop_commits(src: NodeId, dst: NodeId, message: Any) -> int | None:
        if src == command_leader and isinstance(message, Commit):
            dropped_commits.append(message)
            return None
        return 0

    cluster.network.filter = drop_commits
    cluster.run_until(lambda: len(dropped_commits) >= 4, 3000, "four Commits are dropped")
    cluster.kill(command_leader)
    cluster.network.filter = None
    invariants = get_epaxos_invariants(cluster)
    committed = {(commit.replica, commit.slot) for commit in dropped_commits}
    decisions = {instance: invariants.decided[instance] for instance in committed}
    harness.wait_for_replies(cluster, 30)
    cluster.run_until(lambda: _has_converged(cluster), cluster.liveness_timeout_ms(), "the live replicas converge")
    cluster.finish()
    harness.check(
        all(invariants.decided[instance] == value for instance, value in decisions.items()),
        "the command leader's decisions are preserved",
    )


@scenario("two-recoverers", "instance-agreement: the value accepted in the highest ballot wins", engine=EPAXOS)
def two_recoverers(harness: Harness) -> None:
    """Delay and drop messages while several replicas recover a crashed command leader's instances."""
    cluster = harness.start_cluster(5, overrides={"recovery_timeout_ms": 60, "retransmit_timeout_ms": 60})
    _add_client_per_replica(cluster, HOT_KEY)
    harness.wait_for_replies(cluster, 15)
    command_leader = _crash_command_leader(harness, cluster, receivers=harness.rng.randrange(1, 4))

    def delay_recovery_messages(src: NodeId, dst: NodeId, message: Any) -> int | None:
        if isinstance(message, Prepare | PrepareReply | Accept | AcceptReply | Validate | ValidateReply):
            roll = harness.rng.random()
            return None if roll < 0.25 else harness.rng.randrange(1, 400) if roll < 0.6 else 0
        return 0

    cluster.network.filter = delay_recovery_messages
    cluster.run(2500)
    cluster.network.filter = None
    cluster.restart(command_leader)
    cluster.finish()


class _AcceptorGroup:
    """Five standalone acceptors. Replica 1 has started a deposit of 10 into account 5, which no peer has seen."""

    def __init__(self) -> None:
        self.footprints = footprints = make_footprint_decoder(Bank())
        self.nodes = tuple(NodeId(number) for number in range(1, 6))
        self.by_node = {node: Acceptor(node, InstanceSpace(5), ConflictIndex(5), footprints) for node in self.nodes}
        self.body = b"\x96\x01\x07\xff\x01\x01\x94\x01\x05\x0a\x00"  # Client 7's encoded deposit.
        node1 = self.nodes[0]
        started = self.by_node[node1].start(0, 0, self.body, 1, footprints(self.body, 1)[0])
        self.pre_accept = PreAccept(node1, 0, 0, started.deps, started.seq, self.body)

    def recover(self, recoverer: NodeId, ballot: int, quorum: tuple[NodeId, ...]) -> Accept | None:
        """Run Prepare and, if needed, Validate. Return the resulting Accept, or None if recovery must wait."""
        noop = InstanceValue(NOOP, 1, (-1,) * 5, 0)
        recovery = Recovery(
            self.by_node[recoverer].instances.get_or_create(0, 0, 0), self.nodes[0], ballot, self.nodes, noop, 0, 100, 0
        )
        for node in quorum:
            reply = self.by_node[node].handle_prepare(Prepare(recoverer, 0, 0, ballot))
            assert isinstance(reply, PrepareReply)
            recovery.on_prepare_reply(reply)
        vote = recovery.candidate
        if vote is not None:
            validate = Validate(recoverer, 0, 0, ballot, vote.init_deps, vote.init_seq, vote.body, vote.count)
            for node in recovery.quorum:
                report = self.by_node[node].handle_validate(validate)
                assert isinstance(report, ValidateReply)
                recovery.on_validate_reply(report)
        value = recovery.value
        if value is None:
            return None
        return Accept(recoverer, 0, 0, ballot, value.deps, value.seq, value.body, value.count)


@scenario("sutra", "instance-agreement: the published counterexample to a single ballot variable")
def sutra(harness: Harness) -> None:
    """Replay Sutra's counterexample directly on the acceptors [Sutra 2020].

    In the last step, replica 2 has accepted a value in ballot 1002 and has since only promised ballot 2001.
    """
    acceptors = _AcceptorGroup()
    by_node = acceptors.by_node
    recover = acceptors.recover
    body = acceptors.body
    node1, node2, node3, node4, node5 = acceptors.nodes
    harness.check(
        isinstance(by_node[node5].handle_pre_accept(acceptors.pre_accept), PreAcceptReply), "replica 5 pre-accepts"
    )
    harness.add_note(
        "1. Replica 1 proposes a deposit of 10 into account 5, which reaches only replica 5, and then stalls."
    )

    first = recover(node2, 1002, (node2, node3, node4))
    assert first is not None
    harness.check(first.body == NOOP, "ballot 1002 proposes a no-op")
    by_node[node2].handle_accept(first)
    harness.add_note(
        "2. Replica 2 recovers in ballot 1002. Replicas 3 and 4 report nothing, so it proposes and accepts a no-op."
    )
    second = recover(node3, 1003, (node3, node4, node5))
    assert second is not None
    harness.check(second.body == body, "ballot 1003 proposes the commands")
    for node in (node3, node4, node5):
        harness.check(
            isinstance(by_node[node].handle_accept(second), AcceptReply), f"replica {node} accepts the commands"
        )
    harness.add_note(
        "3. Replica 3 recovers in ballot 1003 and learns the deposit from replica 5. Replicas 3, 4 and 5 "
        "accept it, so it is decided."
    )
    for node in (node1, node2):
        by_node[node].handle_prepare(Prepare(node1, 0, 0, 2001))
    harness.add_note("4. Replica 1 resumes and starts ballot 2001. Only replica 2 promises it.")
    third = recover(node4, 2004, (node2, node4, node5))
    assert third is not None
    proposal = "the no-op" if third.body == NOOP else "the deposit"
    harness.add_note("5. Replica 4 recovers in ballot 2004. 2 accepted the no-op in 1002, 5 the deposit in 1003.")
    harness.add_note(
        f"   It proposes {proposal}. Had replica 2 reported its promised ballot, 2001, the no-op would win."
    )
    harness.check(
        (third.body, third.deps, third.seq) == (second.body, second.deps, second.seq),
        "ballot 2004 proposes the decided value",
    )


@scenario("late-preaccept", "instance-agreement: a replica that promised a higher ballot rejects a late PreAccept")
def late_preaccept(harness: Harness) -> None:
    """Deliver a PreAccept after recovery chose a no-op. Late votes could let the command leader commit as well."""
    acceptors = _AcceptorGroup()
    _, node2, node3, node4, node5 = acceptors.nodes
    noop = acceptors.recover(node2, 1002, (node2, node3, node4))
    assert noop is not None
    for node in (node2, node3, node5):
        harness.check(isinstance(acceptors.by_node[node].handle_accept(noop), AcceptReply), f"{node} accepts the no-op")
    reply = acceptors.by_node[node4].handle_pre_accept(acceptors.pre_accept)
    harness.check(isinstance(reply, Preempted), "replica 4 rejects the PreAccept after promising ballot 1002")


@scenario("recovery-waits", "dependency-visibility: recovery waits for an undecided conflicting instance")
def recovery_waits(harness: Harness) -> None:
    """Recover a deposit that replicas 3 and 4 pre-accepted while replica 2 started an interfering instance."""
    acceptors = _AcceptorGroup()
    _, node2, node3, node4, _ = acceptors.nodes
    for node in (node3, node4):
        acceptors.by_node[node].handle_pre_accept(acceptors.pre_accept)
    acceptors.by_node[node2].start(1, 0, acceptors.body, 1, acceptors.footprints(acceptors.body, 1)[0])
    accept = acceptors.recover(node3, 1003, (node2, node3, node4))
    harness.check(accept is None, "recovery waits, because either instance may be committed")


@scenario("slow-command-leader", "instance-agreement, exactly-once", engine=EPAXOS)
def slow_command_leader(harness: Harness) -> None:
    """Delay a command leader's messages, so that recovery starts while it is still running."""
    cluster = harness.start_cluster(5, overrides={"recovery_timeout_ms": 80, "retransmit_timeout_ms": 60})
    _add_client_per_replica(cluster, HOT_KEY)
    harness.wait_for_replies(cluster, 10)
    command_leader = cluster.ids[harness.rng.randrange(5)]

    def delay_messages(src: NodeId, dst: NodeId, message: Any) -> int | None:
        is_late = dst == command_leader and isinstance(message, PreAcceptReply | AcceptReply)
        is_late = is_late or (src == command_leader and isinstance(message, Accept | Commit))
        return 100 + harness.rng.randrange(500) if is_late else 0

    cluster.network.filter = delay_messages
    cluster.run(3000)
    harness.check(
        any(ballot for _, _, ballot in get_epaxos_invariants(cluster).ballot_boots),
        "a replica starts a recovery",
    )
    cluster.network.filter = None
    harness.wait_for_replies(cluster, 20)
    cluster.finish()


def _thrifty_peer_down(harness: Harness, nodes: int) -> None:
    cluster = harness.start_cluster(nodes, overrides={"thrifty": True})
    profile = WorkloadProfile(requests=100_000, think_ms=30, accounts=3, private_key_share=0.6, timeout_ms=20_000)
    clients = cluster.add_clients(3, profile)
    for client in clients:
        client.prefer_node(cluster.ids[0])
    harness.wait_for_replies(cluster, 20)
    chosen = cluster.ids[1 + harness.rng.randrange((nodes - 1) // 2)]
    if harness.rng.random() < 0.5:
        cluster.cut_power(chosen)
    else:
        cluster.pause(chosen)
    harness.wait_for_replies(cluster, 50, 6000)
    cluster.finish()


@scenario("thrifty-peer-down", "liveness", engine=EPAXOS)
def thrifty_peer_down(harness: Harness) -> None:
    """Power off or pause a member of the thrifty quorum in a five-replica cluster."""
    _thrifty_peer_down(harness, 5)


@scenario("thrifty-peer-down-7", "liveness", engine=EPAXOS)
def thrifty_peer_down_7(harness: Harness) -> None:
    """Power off or pause a member of the thrifty quorum in a seven-replica cluster."""
    _thrifty_peer_down(harness, 7)


@scenario("recovered-as-noop", "exactly-once after a reproposal", engine=EPAXOS)
def recovered_as_noop(harness: Harness) -> None:
    """Resume a command leader whose instance was recovered as a no-op, so that it must repropose the command."""
    cluster = harness.start_cluster(5, overrides={"recovery_timeout_ms": 80, "thrifty": False})
    command_leader = cluster.ids[harness.rng.randrange(5)]
    others = [node for node in cluster.ids if node != command_leader]
    cluster.add_clients(2, HOT_KEY)
    harness.wait_for_replies(cluster, 10)

    def drop_messages(src: NodeId, dst: NodeId, message: Any) -> int | None:
        if src == command_leader and isinstance(message, PreAccept):
            return 0 if dst == others[0] else None
        if src == command_leader and isinstance(message, PreAcceptReply | Accept | Commit):
            return None
        return None if dst == command_leader and isinstance(message, PreAcceptReply) else 0

    cluster.network.filter = drop_messages
    client = cluster.add_clients(1, WorkloadProfile(requests=1, timeout_ms=20_000, accounts=1, transfer_share=0.0))[0]
    client.prefer_node(command_leader)
    started = len(_list_instances(cluster, command_leader))
    cluster.run_until(
        lambda: len(_list_instances(cluster, command_leader)) > started, 3000, "the command leader starts an instance"
    )
    cluster.run(5)
    cluster.pause(command_leader)
    instance = _list_instances(cluster, command_leader)[started]
    decided = get_epaxos_invariants(cluster).decided
    cluster.network.filter = lambda src, dst, message: None if command_leader in (src, dst) else 0
    cluster.run_until(lambda: instance in decided, 15_000, "the other replicas decide the instance")
    if not decided[instance].is_noop:
        return  # Recovery preserved the command, so this seed does not exercise reproposal.
    cluster.network.filter = None
    cluster.resume(command_leader)
    cluster.run_until(lambda: client.is_done, 4000, "the command leader replies to the client")
    harness.check(client.reply_count == 1, "the command succeeds")
    cluster.finish()


@scenario("recovery-cycle", "liveness", engine=EPAXOS)
def recovery_cycle(harness: Harness) -> None:
    """Kill two command leaders whose interfering instances do not depend on each other."""
    cluster = harness.start_cluster(5, overrides={"thrifty": False})
    hot = WorkloadProfile(requests=100_000, think_ms=30, accounts=1, transfer_share=0.0, outstanding=3)
    _add_client_per_replica(cluster, hot)
    _add_client_per_replica(cluster, hot)
    harness.wait_for_replies(cluster, 10)
    first, second = harness.rng.sample(cluster.ids, 2)
    others = [node for node in cluster.ids if node not in (first, second)]
    harness.rng.shuffle(others)
    split = harness.rng.randrange(1, 3)
    receivers = {first: others[:split], second: others[split:]}

    def split_pre_accepts(src: NodeId, dst: NodeId, message: Any) -> int | None:
        if src in receivers and isinstance(message, PreAccept):
            return 0 if dst in receivers[src] else None
        return None if dst in receivers and isinstance(message, PreAcceptReply | AcceptReply) else 0

    cluster.network.filter = split_pre_accepts
    cluster.run(harness.rng.randrange(20, 150))
    for node in receivers:
        cluster.kill(node)
    cluster.network.filter = None
    harness.wait_for_replies(cluster, 30)  # Three of five replicas remain.
    cluster.finish()


@scenario("endless-chain", "continuous progress, bounded-memory", COMPACTING_LIMITS, engine=EPAXOS)
def endless_chain(harness: Harness) -> None:
    """Saturate all replicas with writes to one key, which builds a continuous dependency chain."""
    cluster = harness.start_cluster(5, snapshot_interval_slots=100)
    profile = WorkloadProfile(requests=10**6, think_ms=1, accounts=1, transfer_share=0.0, outstanding=16)
    _add_client_per_replica(cluster, profile)
    for _ in range(8):
        before = cluster.count_replies()
        cluster.run(400)
        harness.check(cluster.count_replies() > before + 20, "requests succeed in every interval")
    rows = [len(disk.image.rows) for disk in map(cluster.disk, cluster.ids) if disk.image is not None]
    harness.check(max(rows) < 3000, f"the log is compacted (found {rows} rows)")
    cluster.finish()


@scenario("tie-in-component", "execution-order", engine=EPAXOS)
def tie_in_component(harness: Harness) -> None:
    """Reorder messages until mutually dependent instances have the same seq."""
    cluster = harness.start_cluster(5, overrides={"thrifty": False})
    for node in cluster.ids:
        for client in cluster.add_clients(1, HOT_KEY):
            client.prefer_node(node)

    def reorder(src: NodeId, dst: NodeId, message: Any) -> int | None:
        return harness.rng.randrange(1, 80) if isinstance(message, PreAccept | Commit) else 0

    cluster.network.filter = reorder
    harness.wait_for_replies(cluster, 60)
    cluster.run_until(
        lambda: _has_tie(get_epaxos_invariants(cluster)), 20_000, "two instances with equal seq depend on each other"
    )
    cluster.network.filter = None
    cluster.finish()


def _has_tie(invariants: EPaxosInvariants) -> bool:
    by_seq: dict[int, list[InstanceId]] = {}
    for instance, value in invariants.decided.items():
        if not value.is_noop:
            by_seq.setdefault(value.seq, []).append(instance)
    return any(
        a < b and b[1] <= invariants.decided[a].deps[b[0]] and a[1] <= invariants.decided[b].deps[a[0]]
        for peers in by_seq.values()
        for a in peers
        for b in peers
    )


@scenario("read-held-commits", "linearizability", engine=EPAXOS)
def read_held_commits(harness: Harness) -> None:
    """Delay one replica's Commits by ten seconds while clients of the other replicas read its writes."""
    cluster = harness.start_cluster(3)
    writers = cluster.add_clients(2, WorkloadProfile(requests=100_000, think_ms=30, accounts=2))
    readers = cluster.add_clients(2, WorkloadProfile(requests=100_000, think_ms=30, accounts=2, transfer_share=0.5))
    harness.wait_for_replies(cluster, 10)
    for client in writers:
        client.prefer_node(cluster.ids[0])
    for client in readers:
        client.prefer_node(cluster.ids[1 + harness.rng.randrange(2)])

    def delay_commits(src: NodeId, dst: NodeId, message: Any) -> int | None:
        return 10_000 if isinstance(message, Commit) and src == cluster.ids[0] else 0

    cluster.network.filter = delay_commits
    harness.wait_for_replies(cluster, 40, 10_000)
    cluster.network.filter = None
    cluster.finish()
    _check_linearizable(cluster)


@scenario("command-leader-restart", "no instance is used twice", engine=EPAXOS)
def command_leader_restart(harness: Harness) -> None:
    """Crash command leaders just after they send a PreAccept, and restart them quickly."""
    cluster = harness.start_cluster(3)
    _add_client_per_replica(cluster, HOT_KEY)
    harness.wait_for_replies(cluster, 10)
    crashes = 0
    crashing: set[NodeId] = set()

    def restart(node: NodeId) -> None:
        crashing.discard(node)
        cluster.restart(node)

    def kill_sender(src: NodeId, dst: NodeId, message: Any) -> int | None:
        nonlocal crashes
        if isinstance(message, PreAccept) and src not in crashing and crashes < 40 and harness.rng.random() < 0.3:
            crashes += 1
            crashing.add(src)
            crash = cluster.cut_power if harness.rng.random() < 0.5 else cluster.kill
            cluster.scheduler.after(harness.rng.randrange(3), lambda: crash(src))
            cluster.scheduler.after(5 + harness.rng.randrange(60), lambda: restart(src))
        return 0

    cluster.network.filter = kill_sender
    cluster.run_until(lambda: crashes >= 30, 60_000, "30 command leaders have crashed")
    cluster.network.filter = None
    cluster.run(200)
    cluster.finish()


@scenario("forgotten-preaccept", "dependency-visibility", engine=EPAXOS)
def unsynced_preaccept(harness: Harness) -> None:
    """Cut power to replicas between receiving a PreAccept and persisting it."""
    cluster = harness.start_cluster(5, overrides={"thrifty": harness.rng.random() < 0.5})
    _add_client_per_replica(cluster, HOT_KEY)
    harness.wait_for_replies(cluster, 10)
    cuts = 0
    powered_off: set[NodeId] = set()

    def power_on(node: NodeId) -> None:
        powered_off.discard(node)
        cluster.restart(node)

    def cut_receiver(src: NodeId, dst: NodeId, message: Any) -> int | None:
        nonlocal cuts
        is_eligible = isinstance(message, PreAccept) and len(powered_off) < 2 and dst not in powered_off and cuts < 25
        if is_eligible and harness.rng.random() < 0.15:
            cuts += 1
            powered_off.add(dst)
            cluster.scheduler.after(2 + harness.rng.randrange(5), lambda: cluster.cut_power(dst))
            cluster.scheduler.after(20 + harness.rng.randrange(100), lambda: power_on(dst))
        return 0

    cluster.network.filter = cut_receiver
    cluster.run_until(lambda: cuts >= 12, 60_000, "power has been cut 12 times")
    cluster.network.filter = None
    cluster.run(200)
    cluster.finish()


@scenario("n7-fast-quorum", "four of seven replicas are not a fast quorum; instance-agreement", engine=EPAXOS)
def n7_fast_quorum(harness: Harness) -> None:
    """Give a command leader four matching pre-accepts out of seven, including its own, and then kill it."""
    cluster = harness.start_cluster(7, overrides={"thrifty": False, "retransmit_timeout_ms": 400})
    profile = WorkloadProfile(requests=100_000, think_ms=30, private_key_share=1.0)
    _add_client_per_replica(cluster, profile)
    harness.wait_for_replies(cluster, 20)
    command_leader = cluster.ids[harness.rng.randrange(7)]
    others = [node for node in cluster.ids if node != command_leader]
    harness.rng.shuffle(others)

    def deliver_to_three_peers(src: NodeId, dst: NodeId, message: Any) -> int | None:
        return None if src == command_leader and isinstance(message, PreAccept) and dst not in others[:3] else 0

    started = _list_instances(cluster, command_leader)
    cluster.network.filter = deliver_to_three_peers
    cluster.run_until(
        lambda: len(_list_instances(cluster, command_leader)) > len(started),
        3000,
        "the command leader starts an instance",
    )
    cluster.run(40)
    new = [instance for instance in _list_instances(cluster, command_leader) if instance not in started]
    harness.check(
        not any(instance in get_epaxos_invariants(cluster).decided for instance in new[1:]),
        "four pre-accepts do not commit an instance",
    )
    cluster.kill(command_leader)
    cluster.network.filter = None
    harness.wait_for_replies(cluster, 30)
    cluster.finish()


@scenario("compacted-instance", "instance-agreement, a snapshot is installed", COMPACTING_LIMITS, engine=EPAXOS)
def compacted_instance(harness: Harness) -> None:
    """Reconnect a replica after its peers have compacted the instances that it missed."""
    cluster = harness.start_cluster(5, snapshot_interval_slots=30)
    _add_client_per_replica(cluster, PIPELINED)
    harness.wait_for_replies(cluster, 20)
    isolated = cluster.ids[harness.rng.randrange(5)]
    missed = [last + 20 for last in get_epaxos_engine(cluster, isolated).instances.executed]
    others = [node for node in cluster.ids if node != isolated]
    cluster.isolate(isolated)

    def has_compacted(node: NodeId) -> bool:
        instance_logs = get_epaxos_engine(cluster, node).instances.logs
        return any(instance_log.is_compacted(slot) for instance_log, slot in zip(instance_logs, missed, strict=True))

    cluster.run_until(lambda: all(map(has_compacted, others)), 20_000, "peers compact the missed instances")
    cluster.rejoin(isolated)
    cluster.run_until(
        lambda: cluster.invariants.view(isolated).installs > 0,
        cluster.liveness_timeout_ms(),
        "the replica installs a snapshot",
    )
    harness.wait_for_replies(cluster, 20)
    cluster.finish()
