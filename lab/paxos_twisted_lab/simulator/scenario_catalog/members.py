"""Scenarios with membership changes and upgrades."""

from collections.abc import Sequence
from functools import partial

import msgspec

from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.incarnation import derive_incarnation, format_storage_id
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.epaxos.messages import Commit, Heartbeat, HeartbeatReply
from paxos_twisted.protocol.command import NOOP, MemberInfo
from paxos_twisted.replica.driver import Driver
from paxos_twisted.server.peers.faults import FaultRule
from paxos_twisted_lab.simulator.faults.nemesis import FaultMix, Nemesis
from paxos_twisted_lab.simulator.scenario import LOAD, PIPELINED, Harness, scenario
from paxos_twisted_lab.simulator.setup.applications import NEXT_FORMAT, VersionedStoreWorkload, WorkloadProfile
from paxos_twisted_lab.simulator.world.cluster import SimCluster
from paxos_twisted_lab.simulator.world.inspection import get_multipaxos_invariants


def wait_for_epoch(cluster: SimCluster, epoch: int) -> None:
    """Run until all members of `epoch` have entered it."""
    cluster.run_until(
        lambda: (
            cluster.membership.epoch >= epoch
            and all(
                cluster.nodes[member.node].epoch == epoch
                for member in cluster.membership.reconfigurations[epoch - 1].members
            )
        ),
        2 * cluster.liveness_timeout_ms(),
        f"all members are in epoch {epoch}",
    )


def propose_without_pause(cluster: SimCluster, proposer: NodeId, members: Sequence[NodeId]) -> None:
    """Propose a reconfiguration once, and let client commands follow it in the log."""
    member_infos = tuple(
        MemberInfo(node, cluster.spec.addresses[node], "", cluster.disk(node).storage_id) for node in members
    )
    cluster.nodes[proposer].run_admin_request(partial(Driver.propose_reconfiguration, members=member_infos))


def lost_disk_replaced(harness: Harness) -> None:
    """Replace each node's disk in turn, and readmit the node through a membership change."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, PIPELINED)
    for epoch, node in enumerate(harness.rng.sample(cluster.ids, 3), 1):
        harness.wait_for_replies(cluster, 15)
        cluster.lose_disk(node)
        cluster.restart(node)
        harness.wait_for_replies(cluster, 5)
        cluster.operator.set_members(cluster.ids)
        wait_for_epoch(cluster, epoch)
        harness.check(node in cluster.get_live_nodes(), f"node {node} is a member again")
    cluster.finish()


def learner_joins(harness: Harness) -> None:
    """Let a node with an empty disk catch up as a learner until a reconfiguration promotes it."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, PIPELINED)
    host = cluster.nodes[harness.rng.choice(cluster.ids)]
    harness.wait_for_replies(cluster, 15)
    cluster.lose_disk(host.node)
    cluster.restart(host.node)
    for _ in range(2):
        harness.wait_for_replies(cluster, 15)
        cluster.run(200)
    cluster.run_until(
        lambda: host.reconfigurator is not None and host.reconfigurator.learner.status.is_caught_up,
        cluster.liveness_timeout_ms(),
        "the learner has caught up",
    )
    state_fetches = host.state_fetches
    cluster.operator.set_members(cluster.ids)
    wait_for_epoch(cluster, 1)
    harness.check(host.state_fetches == state_fetches, "the learner is promoted without another state transfer")
    cluster.finish()


def two_operators(harness: Harness) -> None:
    """Request two membership changes at once (in EPaxos, on different nodes). Only one may take effect."""
    cluster = harness.start_cluster(5)
    cluster.add_clients(3, PIPELINED)
    harness.wait_for_replies(cluster, 10)
    for members in cluster.ids[:3], cluster.ids[2:]:
        proposer = cluster.wait_for_leader() if cluster.adapter.has_leader else members[1]
        propose_without_pause(cluster, proposer, members)
    wait_for_epoch(cluster, 1)
    harness.wait_for_replies(cluster, 10)
    cluster.finish()
    harness.check(cluster.membership.epoch == 1, "the membership changes exactly once")


def members_change_under_faults(harness: Harness) -> None:
    """Remove, add and replace members during crashes, partitions and disk loss."""
    cluster = harness.start_cluster(5)
    cluster.add_clients(3, PIPELINED)
    mix = dict.fromkeys(FaultMix.__struct_fields__, 0.0)
    mix |= {"members": 2.0, "kill": 1.0, "power": 1.0, "partition": 1.0, "lost_disk": 1.0, "old_disk": 0.5}
    Nemesis(cluster, FaultMix(**mix), cluster.make_rng("nemesis"), 150, cluster.scheduler.now_ms + 2500)
    cluster.run(2500)
    cluster.finish(2 * cluster.liveness_timeout_ms())
    harness.add_note(f"membership changes: {cluster.membership.epoch}")


def power_loss_during_change(harness: Harness) -> None:
    """Cut power to all nodes just after they have entered an epoch, and then at earlier points of the transition."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, PIPELINED)
    for epoch in 1, 2, 3:
        harness.wait_for_replies(cluster, 20)
        if epoch == 1:
            proposer = cluster.wait_for_leader() if cluster.adapter.has_leader else cluster.ids[0]
            propose_without_pause(cluster, proposer, cluster.ids)
            cluster.add_rule(delay := FaultRule(dst=proposer, delay_ms=60))  # Votes accumulate after the change.
            cluster.run_until(lambda: bool(cluster.membership.epoch), 5000, "the change is decided")
            cluster.remove_rule(delay)
            wait_for_epoch(cluster, epoch)
        else:
            cluster.operator.set_members(cluster.ids)
            cluster.run_until(lambda: not all(host.driver for host in cluster.nodes.values()), 5000, "a node leaves")
            cluster.run(harness.rng.randrange(30))
        for node in cluster.ids:
            cluster.cut_power(node)
        for node in cluster.ids:
            cluster.restart(node)
        wait_for_epoch(cluster, epoch)
    cluster.finish()


def removed_members_erased(harness: Harness) -> None:
    """Remove two of three members while the third is isolated, and erase them once the change is complete."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, PIPELINED)
    *removed, remaining = cluster.ids
    harness.wait_for_replies(cluster, 5)
    cluster.isolate(remaining)
    harness.wait_for_replies(cluster, 10)
    cluster.operator.set_members([remaining])
    cluster.run_until(
        lambda: bool(cluster.membership.reconfigurations), cluster.liveness_timeout_ms(), "the change is decided"
    )
    cluster.scheduler.after(300, lambda: cluster.rejoin(remaining))
    cluster.run_until(
        lambda: not cluster.membership.is_changing(), cluster.liveness_timeout_ms(), "the membership change is complete"
    )
    for node in removed:
        cluster.lose_disk(node)
    cluster.run(300)
    cluster.finish()


def versions_change_under_faults(harness: Harness) -> None:
    """Upgrade and downgrade nodes under faults, then downgrade one while the upgrade is being finalized."""
    cluster = harness.start_cluster(3, snapshot_interval_slots=40)
    cluster.add_clients(3, PIPELINED)
    mix = dict.fromkeys(FaultMix.__struct_fields__, 0.0) | {
        "versions": 4.0,
        "kill": 1.0,
        "power": 1.0,
        "partition": 1.0,
    }
    Nemesis(cluster, FaultMix(**mix), cluster.make_rng("nemesis"), 150, cluster.scheduler.now_ms + 1000)
    cluster.run(1000)
    cluster.heal_all()
    for node in cluster.ids:
        cluster.nodes[node].change_version(NEXT_FORMAT)
    cluster.operator.set_members(cluster.ids, NEXT_FORMAT)
    for version in LATEST_FORMAT, NEXT_FORMAT:
        cluster.nodes[cluster.ids[1]].change_version(version)
        cluster.run(500)
    cluster.run_until(
        lambda: all(cluster.disk(node).format_version == NEXT_FORMAT for node in cluster.ids),
        3 * cluster.liveness_timeout_ms(),
        "all nodes use the new format",
    )
    harness.wait_for_replies(cluster, 30)
    cluster.finish()


def application_upgraded(harness: Harness) -> None:
    """Upgrade an application under faults, while clients already send an operation that only the new version has."""
    versions_change_under_faults(harness)
    cluster = harness.cluster
    assert cluster is not None
    versions = {host.state and host.state.application.version for host in cluster.nodes.values()}
    harness.check(versions == {2}, "all nodes run the new application version")


def maintenance(harness: Harness) -> None:
    """Mix membership changes, upgrades and backups with the default faults."""
    cluster = harness.start_cluster(5, snapshot_interval_slots=40)
    cluster.add_clients(3, LOAD)
    until_ms = cluster.scheduler.now_ms + 3000
    nemesis = Nemesis(
        cluster, FaultMix(members=6.0, versions=6.0, backups=6.0), cluster.make_rng("nemesis"), 120, until_ms
    )
    cluster.run(3000)
    cluster.finish(2 * cluster.liveness_timeout_ms())
    harness.add_note(f"membership changes: {cluster.membership.epoch}, backups verified: {nemesis.backups_verified}")


@scenario("shrink-and-grow", "agreement, durability, liveness")
def shrink_and_grow(harness: Harness) -> None:
    """Shrink from five members to three and grow back. After each step, cut power and restart a bare majority."""
    cluster = harness.start_cluster(5)
    cluster.add_clients(3, PIPELINED)
    for epoch, size in enumerate((3, 5), 1):
        harness.wait_for_replies(cluster, 10)
        members = harness.rng.sample(cluster.ids, size)
        cluster.operator.set_members(sorted(members))
        wait_for_epoch(cluster, epoch)
        harness.wait_for_replies(cluster, 10)
        for node in members:
            cluster.cut_power(node)
        for node in members[size // 2 :]:
            cluster.restart(node)
        harness.wait_for_replies(cluster, 30)
        for node in cluster.ids:
            cluster.restart(node)
    cluster.finish()


@scenario("initial-leader-crash", "agreement, uniqueness")
def initial_leader_crash(harness: Harness) -> None:
    """Cut power to a new epoch's initial leader before its first proposal is durable."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, PIPELINED)
    harness.wait_for_replies(cluster, 10)
    cluster.operator.set_members(cluster.ids)
    reconfigurations = cluster.membership.reconfigurations
    cluster.run_until(
        lambda: bool(reconfigurations and get_multipaxos_invariants(cluster).proposed),
        cluster.liveness_timeout_ms(),
        "the next epoch has a leader",
    )
    cluster.cut_power(reconfigurations[0].leader)
    cluster.restart(reconfigurations[0].leader)
    harness.wait_for_replies(cluster, 10)
    cluster.finish()


@scenario("same-id-other-disk", "agreement, durability")
def same_id_other_disk(harness: Harness) -> None:
    """Replace a member's disk in a new epoch. The reconfiguration names its node ID, but not the new storage ID."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(3, PIPELINED)
    cluster.operator.set_members(cluster.ids)
    wait_for_epoch(cluster, 1)
    harness.wait_for_replies(cluster, 15)
    node = harness.rng.choice(cluster.ids)
    cluster.lose_disk(node)
    cluster.restart(node)
    cluster.run(600)
    harness.check(not cluster.disk(node).read_metadata().is_member, f"node {node} is not a member with its new disk")
    cluster.finish()


@scenario("command-after-reconfiguration", "apply-order")
def command_after_reconfiguration(harness: Harness) -> None:
    """Decide a run in which another command follows the reconfiguration."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(1, LOAD)
    harness.wait_for_replies(cluster)
    members = tuple(
        MemberInfo(node, cluster.spec.addresses[node], "", cluster.disk(node).storage_id) for node in cluster.ids
    )

    def propose(driver: Driver) -> None:
        driver.propose_reconfiguration(members, on_proposed=lambda: driver.proposal_queue.add(NOOP, [None]))

    cluster.nodes[cluster.wait_for_leader()].run_admin_request(propose)
    wait_for_epoch(cluster, 1)
    cluster.finish()


@scenario("reconfiguration-rejected", "liveness of reads")
@scenario("reconfiguration-rejected-primary-backup", "liveness of reads", engine="primary-backup")
def reconfiguration_rejected(harness: Harness) -> None:
    """Request a membership change once while all disks are full, and read after the leader has recovered."""
    cluster = harness.start_cluster(3)
    cluster.run(1000)
    leader = cluster.wait_for_leader()
    for node in cluster.ids:
        cluster.disk(node).is_full = True
    cluster.add_clients(1, WorkloadProfile(requests=1, reads=False, restart_share=0))
    cluster.run(500)
    members = tuple(
        MemberInfo(node, cluster.spec.addresses[node], "", cluster.disk(node).storage_id) for node in cluster.ids
    )
    cluster.nodes[leader].run_admin_request(lambda driver: driver.propose_reconfiguration(members))
    for node in leader, *cluster.followers():
        cluster.run(100)
        cluster.disk(node).is_full = False
    cluster.run(1000)
    harness.check(not cluster.membership.epoch, "the change is rejected")
    for reads in True, False:
        cluster.add_clients(1, WorkloadProfile(requests=5, reads=reads, restart_share=0))
        harness.wait_for_replies(cluster, 5)
    cluster.finish()


@scenario("request-pending-in-missed-epoch", "reply-integrity", engine="epaxos")
def request_pending_in_missed_epoch(harness: Harness) -> None:
    """Execute a request and a membership change without the knowledge of the node at which the client waits."""
    cluster = harness.start_cluster(3, overrides={"thrifty": False})
    proposer, voter, unaware = cluster.ids

    def hide_decisions(src: NodeId, dst: NodeId, message: object) -> int | None:
        is_hidden = dst == unaware or (dst == voter and isinstance(message, Commit))
        return None if is_hidden and not isinstance(message, Heartbeat | HeartbeatReply) else 0

    cluster.network.filter = hide_decisions
    profile = WorkloadProfile(requests=1, reads=False, timeout_ms=5000, restart_share=0)
    cluster.add_clients(1, profile)[0].prefer_node(unaware)
    cluster.run(100)
    cluster.operator.set_members(cluster.ids)
    cluster.run_until(lambda: cluster.nodes[proposer].epoch == 1, 5000, "the change is decided")
    harness.check(bool(cluster.model.first_executions) and not cluster.count_replies(), "the client awaits its result")
    wait_for_epoch(cluster, 1)
    cluster.finish()


def start_with_learner(harness: Harness) -> tuple[SimCluster, NodeId]:
    """Start a cluster that has three members in epoch 1, and return it with a learner that has caught up."""
    cluster = harness.start_cluster(5)
    cluster.operator.set_members(cluster.ids[:3])
    wait_for_epoch(cluster, 1)
    learner = cluster.ids[3]
    cluster.lose_disk(learner)
    cluster.restart(learner)
    cluster.run(1000)
    return cluster, learner


def removed_member_needed(harness: Harness) -> None:
    """Let only a departing member see the new epoch before the one node that has entered it fails."""
    cluster, learner = start_with_learner(harness)
    leader = cluster.wait_for_leader() if cluster.adapter.has_leader else cluster.members[0]
    retained, removed = (node for node in cluster.members if node != leader)
    cluster.operator.set_members(sorted([leader, retained, learner]))
    cluster.run_until(lambda: cluster.membership.epoch == 2, 5000, "the change is decided")
    for node in cluster.ids:
        cluster.isolate(node)
    cluster.run(100)
    cluster.heal_both(leader, removed)
    cluster.run(2000)
    is_fenced = bool(cluster.disk(removed).read_metadata().fence_reason)
    harness.check(is_fenced, "the removed node is fenced, although it reaches no quorum")
    cluster.cut_power(leader)
    for node in cluster.ids:
        cluster.rejoin(node)
    cluster.restart(removed)
    cluster.add_clients(1, LOAD)
    harness.wait_for_replies(cluster, 5, 2 * cluster.liveness_timeout_ms())
    cluster.finish()


@scenario("best-source-fenced", "liveness")
def best_source_fenced(harness: Harness) -> None:
    """Fence one of the two members that have entered an epoch, and then start the third."""
    cluster = harness.start_cluster(3)
    cluster.add_clients(1, WorkloadProfile(requests=3, reads=False, restart_share=0))
    harness.wait_for_replies(cluster, 3)
    fenced, healthy, lagging = cluster.ids
    cluster.kill(lagging)
    cluster.operator.set_members(cluster.ids)
    cluster.run_until(lambda: cluster.nodes[fenced].epoch == cluster.nodes[healthy].epoch == 1, 5000, "both enter it")
    cluster.run(500)
    cluster.ban(fenced)
    cluster.nodes[fenced].run_admin_request(lambda driver: driver.join_guard.leave("it has lost durable state"))
    cluster.run(2000)
    for node in fenced, lagging:
        cluster.restart(node)
    cluster.add_clients(1, LOAD)
    harness.wait_for_replies(cluster, 5, 2 * cluster.liveness_timeout_ms())
    cluster.finish()


@scenario("source-lost-snapshot", "durability")
def source_lost_snapshot(harness: Harness) -> None:
    """Leave a member that missed a change with a peer that has lost its snapshot."""
    cluster = harness.start_cluster(3, snapshot_interval_slots=10**9)
    cluster.add_clients(1, WorkloadProfile(requests=3, reads=False, restart_share=0))
    harness.wait_for_replies(cluster, 3)
    corrupt, healthy, lagging = cluster.ids
    cluster.kill(lagging)
    cluster.operator.set_members(cluster.ids)
    cluster.run_until(lambda: cluster.nodes[corrupt].epoch == cluster.nodes[healthy].epoch == 1, 9000, "both enter it")
    cluster.run(1500)
    cluster.kill(healthy)
    cluster.kill(corrupt)
    cluster.disk(corrupt).corrupt_snapshot(harness.rng)
    cluster.restart(corrupt)
    cluster.restart(lagging)
    cluster.run(4000)
    harness.check(not cluster.nodes[lagging].epoch, "the lagging member does not exchange its state for an empty one")
    cluster.restart(healthy)
    wait_for_epoch(cluster, 1)
    cluster.finish()


@scenario("older-incarnation-lists-node", "durability")
def older_incarnation_lists_node(harness: Harness) -> None:
    """Let a node that belongs to a newer incarnation meet an old cluster that is in a later epoch and still lists it.

    The simulator has only one history, so the readmission is reduced to its effect on the node's metadata.
    """
    cluster = harness.start_cluster(3)
    cluster.operator.set_members(cluster.ids)
    wait_for_epoch(cluster, 1)
    *survivors, readmitted = cluster.ids
    cluster.isolate(readmitted)
    cluster.operator.set_members(cluster.ids)
    cluster.run_until(lambda: all(cluster.nodes[node].epoch == 2 for node in survivors), 9000, "the others move on")

    def readmit(driver: Driver) -> None:
        incarnation = derive_incarnation([format_storage_id("recovered", created_ms=10**13 - 1)])
        guard = driver.join_guard
        guard.metadata = msgspec.structs.replace(guard.metadata, inherited_incarnation=incarnation)

    cluster.nodes[readmitted].run_admin_request(readmit)
    cluster.rejoin(readmitted)
    cluster.run(3000)
    harness.check(cluster.nodes[readmitted].epoch == 1, "the node does not discard its data for the old cluster's")
    cluster.lose_disk(readmitted)
    cluster.finish()


def only_new_member_reachable(harness: Harness) -> None:
    """Leave a member that missed a change with only the new member, which its configuration file does not list."""
    cluster, learner = start_with_learner(harness)
    lagging = next(node for node in cluster.members if node != cluster.leader())
    retained, removed = (node for node in cluster.members if node != lagging)
    cluster.kill(lagging)
    cluster.nodes[lagging].configured_nodes = cluster.members
    cluster.isolate(lagging)
    cluster.restart(lagging)
    cluster.operator.set_members(sorted([retained, lagging, learner]))
    cluster.run_until(lambda: cluster.nodes[learner].epoch == cluster.nodes[retained].epoch == 2, 5000, "it is added")
    for node in retained, removed, cluster.ids[4]:
        cluster.cut_power(node)
    cluster.heal_both(lagging, learner)
    cluster.run(50)
    cluster.cut_both(lagging, learner)  # The first attempt to fetch the state fails.
    cluster.run(500)
    cluster.heal_both(lagging, learner)
    cluster.add_clients(1, LOAD)
    harness.wait_for_replies(cluster, 5, 2 * cluster.liveness_timeout_ms())
    cluster.finish()


def promotion_missed(harness: Harness) -> None:
    """Leave a new node that missed its promotion with only a member that its configuration file does not list."""
    cluster, learner = start_with_learner(harness)
    retained, lost, removed = cluster.members
    cluster.kill(learner)
    cluster.nodes[learner].configured_nodes = (removed, learner, cluster.ids[4])
    cluster.operator.set_members([retained, lost, learner])
    cluster.run_until(lambda: cluster.nodes[retained].epoch == cluster.nodes[lost].epoch == 2, 5000, "it is added")
    for node in lost, removed, cluster.ids[4]:
        cluster.cut_power(node)
    cluster.restart(learner)
    cluster.add_clients(1, LOAD)
    harness.wait_for_replies(cluster, 5, 2 * cluster.liveness_timeout_ms())
    cluster.finish()


for engine in ("multipaxos", "epaxos", "primary-backup"):
    scenario(f"promotion-missed-{engine}", "liveness", engine=engine)(promotion_missed)
    scenario(f"removed-member-needed-{engine}", "liveness", engine=engine)(removed_member_needed)
    scenario(f"only-new-member-reachable-{engine}", "liveness", engine=engine)(only_new_member_reachable)
    scenario(f"lost-disk-replaced-{engine}", "agreement, durability", engine=engine)(lost_disk_replaced)
    scenario(f"learner-joins-{engine}", "agreement, state-equality", engine=engine)(learner_joins)
    scenario(f"two-operators-{engine}", "agreement", engine=engine)(two_operators)
    scenario(f"members-change-{engine}", "agreement, durability", engine=engine)(members_change_under_faults)
    scenario(f"power-loss-during-change-{engine}", "agreement, durability", engine=engine)(power_loss_during_change)
    scenario(f"removed-members-erased-{engine}", "durability, liveness", engine=engine)(removed_members_erased)
    scenario(f"versions-change-{engine}", "agreement, durability, state-equality", engine=engine)(
        versions_change_under_faults
    )
    scenario(
        f"application-upgraded-{engine}",
        "agreement, state-equality",
        engine=engine,
        application=VersionedStoreWorkload(),
    )(application_upgraded)
    scenario(f"maintenance-{engine}", "agreement, durability, state-equality", engine=engine)(maintenance)
