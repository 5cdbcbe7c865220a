"""Members that come, go and are replaced. [docs/engines.md, "How members change"]"""

from functools import partial

from paxos_twisted.common.format_version import NEWEST
from paxos_twisted.protocol.command import Seat
from paxos_twisted.replica.driver import Driver
from paxos_twisted_lab.simulator.adapters.multipaxos import evidence
from paxos_twisted_lab.simulator.applications import NEXT
from paxos_twisted_lab.simulator.cluster import Cluster
from paxos_twisted_lab.simulator.final_checks import heal
from paxos_twisted_lab.simulator.nemesis import Mix, Nemesis
from paxos_twisted_lab.simulator.scenario import LOAD, PIPELINED, Stage, scenario


def until_in_epoch(cluster: Cluster, epoch: int) -> None:
    """All its members that run have got there."""
    cluster.run_until(
        lambda: (
            cluster.membership.epoch >= epoch
            and all(cluster.nodes[seat.node].epoch == epoch for seat in cluster.membership.seals[epoch - 1].members)
        ),
        2 * cluster.liveness_ms(),
        f"all are in epoch {epoch}",
    )


def a_lost_disk_is_replaced(stage: Stage) -> None:
    """One node after the other loses its disk, and is let in with an empty one."""
    cluster = stage.make(3)
    cluster.add_clients(3, PIPELINED)
    for epoch, node in enumerate(stage.rng.sample(cluster.ids, 3), 1):
        stage.progress(cluster, 15)
        cluster.lose_disk(node)
        cluster.restart(node)
        stage.progress(cluster, 5)
        cluster.operator.set_members(cluster.ids)
        until_in_epoch(cluster, epoch)
        stage.check(node in cluster.live(), f"node {node} belongs to the cluster again")
    cluster.finish()


def a_learner_joins(stage: Stage) -> None:
    """A node with an empty disk fetches the state and follows the log without a vote, up to the seal that names it."""
    cluster = stage.make(3)
    cluster.add_clients(3, PIPELINED)
    machine = cluster.nodes[stage.rng.choice(cluster.ids)]
    stage.progress(cluster, 15)
    cluster.lose_disk(machine.node)
    cluster.restart(machine.node)
    for _ in range(2):
        stage.progress(cluster, 15)
        cluster.run(200)
    learner = machine.epochs.learner
    stage.check(learner is not None and learner.status.is_caught_up, "the learner has caught up")
    cluster.operator.set_members(cluster.ids)
    until_in_epoch(cluster, 1)
    stage.check(machine.epochs.seals_learned == 1, "the learner has not fetched the state again")
    cluster.finish()


def two_operators(stage: Stage) -> None:
    """Two changes are asked for at the same moment, at different nodes where there is no leader. One of them counts."""
    cluster = stage.make(5)
    cluster.add_clients(3, PIPELINED)
    stage.progress(cluster, 10)
    for members in cluster.ids[:3], cluster.ids[2:]:
        seats = tuple(Seat(node, cluster.addresses[node], "", cluster.disk(node).identity) for node in members)
        asked = cluster.need_leader() if cluster.subject.has_leader else members[1]
        cluster.nodes[asked].ask(partial(Driver.seal, seats=seats))
    until_in_epoch(cluster, 1)
    stage.progress(cluster, 10)
    cluster.finish()
    stage.check(cluster.membership.epoch == 1, "the members have changed once")


def members_change_under_faults(stage: Stage) -> None:
    """Nodes lose their disks, are let in again, go and come back, while others crash and links fail."""
    cluster = stage.make(5)
    cluster.add_clients(3, PIPELINED)
    mix = dict.fromkeys(Mix.__struct_fields__, 0.0)
    mix |= {"members": 2.0, "kill": 1.0, "power": 1.0, "partition": 1.0, "lost_disk": 1.0, "old_disk": 0.5}
    Nemesis(cluster, Mix(**mix), cluster.stream("nemesis"), 150, cluster.scheduler.now_ms + 2500)
    cluster.run(2500)
    cluster.finish(2 * cluster.liveness_ms())
    stage.tell(f"the members have changed {cluster.membership.epoch} times")


def leavers_are_erased(stage: Stage) -> None:
    """Two of three members leave while the third is cut off. They are erased as soon as the operator may."""
    cluster = stage.make(3)
    cluster.add_clients(3, PIPELINED)
    *leavers, stays = cluster.ids
    stage.progress(cluster, 5)
    cluster.isolate(stays)
    stage.progress(cluster, 10)
    cluster.operator.set_members([stays])
    cluster.run_until(lambda: bool(cluster.membership.seals), cluster.liveness_ms(), "the change is decided")
    cluster.scheduler.after(300, lambda: cluster.rejoin(stays))
    cluster.run_until(
        lambda: not cluster.membership.is_changing(), cluster.liveness_ms(), "the operator is told that it is done"
    )
    for node in leavers:
        cluster.lose_disk(node)
    cluster.run(300)
    cluster.finish()


def versions_change_under_faults(stage: Stage) -> None:
    """Machines get the next version, whose bank counts otherwise, and go back. Then what is new is switched on, and at
    that very moment one of them goes back once more."""
    cluster = stage.make(3, snapshot_every=40)
    cluster.add_clients(3, PIPELINED)
    mix = dict.fromkeys(Mix.__struct_fields__, 0.0) | {"versions": 4.0, "kill": 1.0, "power": 1.0, "partition": 1.0}
    Nemesis(cluster, Mix(**mix), cluster.stream("nemesis"), 150, cluster.scheduler.now_ms + 1000)
    cluster.run(1000)
    heal(cluster)
    for node in cluster.ids:
        cluster.operator.change_version(node, NEXT)
    cluster.operator.set_members(cluster.ids, NEXT)
    for version in NEWEST, NEXT:
        cluster.operator.change_version(cluster.ids[1], version)
        cluster.run(500)
    cluster.run_until(
        lambda: all(cluster.disk(node).format_no == NEXT for node in cluster.ids),
        3 * cluster.liveness_ms(),
        "all go on in the new format",
    )
    stage.progress(cluster, 30)
    cluster.finish()


def a_life(stage: Stage) -> None:
    """Members and versions change and backups are restored, among all faults that there are."""
    cluster = stage.make(5, snapshot_every=40)
    cluster.add_clients(3, LOAD)
    until_ms = cluster.scheduler.now_ms + 3000
    nemesis = Nemesis(cluster, Mix(members=6.0, versions=6.0, backups=6.0), cluster.stream("nemesis"), 120, until_ms)
    cluster.run(3000)
    cluster.finish(2 * cluster.liveness_ms())
    stage.tell(
        f"the members have changed {cluster.membership.epoch} times, and {nemesis.restored} backups were restored"
    )


@scenario(32, "shrink-and-grow", "AGR, DUR, LIV")
def shrink_and_grow(stage: Stage) -> None:
    """Five members become three, and five again. Each time all lose power, and then as many fail as may."""
    cluster = stage.make(5)
    cluster.add_clients(3, PIPELINED)
    for epoch, size in enumerate((3, 5), 1):
        stage.progress(cluster, 10)
        members = stage.rng.sample(cluster.ids, size)
        cluster.operator.set_members(sorted(members))
        until_in_epoch(cluster, epoch)
        stage.progress(cluster, 10)
        for node in members:
            cluster.cut_power(node)
        for node in members[size // 2 :]:
            cluster.restart(node)
        stage.progress(cluster, 30)
        for node in cluster.ids:
            cluster.restart(node)
    cluster.finish()


@scenario(33, "first-leader-falls", "AGR, ONE")
def first_leader_falls(stage: Stage) -> None:
    """The leader that a seal names loses power when it has proposed something, and before its disk knows."""
    cluster = stage.make(3)
    cluster.add_clients(3, PIPELINED)
    stage.progress(cluster, 10)
    cluster.operator.set_members(cluster.ids)
    seals = cluster.membership.seals
    cluster.run_until(
        lambda: bool(seals and evidence(cluster).proposed), cluster.liveness_ms(), "the next epoch has a leader"
    )
    cluster.cut_power(seals[0].leader)
    cluster.restart(seals[0].leader)
    stage.progress(cluster, 10)
    cluster.finish()


@scenario(36, "same-id-other-disk", "AGR, DUR")
def same_id_other_disk(stage: Stage) -> None:
    """A node that has voted in the new epoch comes back with an empty disk. The seal names its id, not this disk."""
    cluster = stage.make(3)
    cluster.add_clients(3, PIPELINED)
    cluster.operator.set_members(cluster.ids)
    until_in_epoch(cluster, 1)
    stage.progress(cluster, 15)
    node = stage.rng.choice(cluster.ids)
    cluster.lose_disk(node)
    cluster.restart(node)
    cluster.run(600)
    stage.check(not cluster.disk(node).standing().is_member, f"node {node} is no member with its new disk")
    cluster.finish()


for engine in ("multipaxos", "epaxos", "primary-backup"):
    scenario(33, f"lost-disk-replaced-{engine}", "AGR, DUR", engine=engine)(a_lost_disk_is_replaced)
    scenario(33, f"learner-joins-{engine}", "AGR, EQ", engine=engine)(a_learner_joins)
    scenario(34, f"two-operators-{engine}", "AGR", engine=engine)(two_operators)
    scenario(34, f"members-change-{engine}", "AGR, DUR", engine=engine)(members_change_under_faults)
    scenario(35, f"leavers-erased-{engine}", "DUR, LIV", engine=engine)(leavers_are_erased)
    scenario(34, f"versions-change-{engine}", "AGR, DUR, EQ", engine=engine)(versions_change_under_faults)
    scenario(34, f"a-life-{engine}", "AGR, DUR, EQ", engine=engine)(a_life)
