"""Nodes that have forgotten what they promised must not vote again, whoever is up to say so: scenarios 75 to 80."""

from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.simulator.cluster import Cluster
from paxos_twisted_lab.simulator.scenario import LOAD, Stage, scenario


def _stands_still(stage: Stage, cluster: Cluster, text: str) -> None:
    cluster.run(500)  # answers that were on their way
    answered = cluster.answered()
    cluster.run(3000)
    stage.check(cluster.answered() == answered, text)


@scenario(75, "two-lost-disks", "no answer, AGR")
def two_lost_disks(stage: Stage) -> None:
    """Two of three nodes lose their disks and are started as new ones, first beside the third, then without it."""
    cluster = stage.make(3)
    cluster.add_clients(3, LOAD)
    stage.progress(cluster, 20)
    third = cluster.ids[stage.rng.randrange(3)]
    for node in cluster.ids:
        cluster.cut_power(node)
    for node in cluster.ids:
        if node != third:
            cluster.lose_disk(node)
            cluster.restart(node)
    _stands_still(stage, cluster, "the two do not begin a cluster of their own")
    cluster.restart(third)
    _stands_still(stage, cluster, "the third does not serve with them")


def _set_back(stage: Stage, *, is_unnoticed: bool) -> tuple[Cluster, NodeId, NodeId, NodeId]:
    """One node comes back with an older disk, of which only one other knows: the third was away."""
    cluster = stage.make(3)
    cluster.add_clients(3, LOAD)
    stage.progress(cluster, 10)
    away, witness, forgetful = stage.rng.sample(cluster.ids, 3)
    cluster.isolate(away)
    stage.progress(cluster, 10)
    cluster.kill(forgetful)
    copy = cluster.disk(forgetful).backup()
    cluster.restart(forgetful)
    stage.progress(cluster, 20)
    cluster.kill(forgetful)
    cluster.ban(forgetful)
    cluster.disk(forgetful).restore(copy, is_unnoticed=is_unnoticed)
    return cluster, away, witness, forgetful


@scenario(76, "copy-and-who-was-away", "no answer until the witness is back, AGR")
def copy_and_who_was_away(stage: Stage) -> None:
    """An older copy comes back while only a node is up that was away, and cannot know."""
    cluster, away, witness, forgetful = _set_back(stage, is_unnoticed=False)
    cluster.kill(witness)
    cluster.rejoin(away)
    cluster.restart(forgetful)
    _stands_still(stage, cluster, "whoever was away does not vouch for the copy")
    cluster.restart(witness)
    stage.progress(cluster, 20)
    stage.check(cluster.nodes[forgetful].rejections > 0, "the witness refuses the copy")
    cluster.finish()


@scenario(77, "refused-for-good", "no answer without the witness, AGR")
def refused_for_good(stage: Stage) -> None:
    """A whole disk was set back, which no file shows. Its node is refused, and starts again while nobody is up who
    knows."""
    cluster, away, witness, forgetful = _set_back(stage, is_unnoticed=True)
    cluster.restart(forgetful)
    cluster.run_until(lambda: cluster.nodes[forgetful].rejections > 0, 3000, "the witness refuses it")
    cluster.run(200)
    cluster.kill(witness)
    cluster.kill(forgetful)
    cluster.rejoin(away)
    cluster.restart(forgetful)
    _stands_still(stage, cluster, "it does not come back with the one who was away")
    cluster.restart(witness)
    stage.progress(cluster, 20)
    cluster.finish()


@scenario(78, "lost-while-beginning", "AGR")
def lost_while_beginning(stage: Stage) -> None:
    """Disks are lost while a new cluster begins. It may never begin then, but it must not begin twice."""
    cluster = stage.make(3, waits=False)
    cluster.allowed_stops.update(cluster.ids)
    cluster.add_clients(3, LOAD)
    for _ in range(stage.rng.randrange(1, 4)):
        cluster.run(stage.rng.randrange(150))
        node = cluster.ids[stage.rng.randrange(3)]
        cluster.lose_disk(node)
        cluster.run(stage.rng.randrange(50))
        cluster.restart(node)
    for _ in range(3):
        cluster.run(700)
        away = cluster.ids[stage.rng.randrange(3)]
        cluster.isolate(away)
        cluster.run(700)
        cluster.rejoin(away)


@scenario(79, "young-copy", "refused, AGR")
def young_copy(stage: Stage) -> None:
    """A copy lacks only the last moment before all lost power: nobody has noted how many records there were since."""
    cluster = stage.make(3)
    cluster.add_clients(3, LOAD)
    stage.progress(cluster, 10)
    node = cluster.ids[stage.rng.randrange(3)]
    cluster.kill(node)
    copy = cluster.disk(node).backup()
    cluster.run(200)
    cluster.restart(node)
    cluster.run(100)
    stage.progress(cluster, 10)
    for other in cluster.ids:
        cluster.cut_power(other)
    cluster.ban(node)
    cluster.disk(node).restore(copy)
    for other in cluster.ids:
        cluster.restart(other)
    cluster.run_until(lambda: cluster.nodes[node].rejections > 0, 3000, "it is refused")
    stage.progress(cluster, 20)
    cluster.finish()


@scenario(80, "lost-after-change", "they are told, LIV")
def lost_after_change(stage: Stage) -> None:
    """The members have changed, so a node that lost its disk since then finds nobody who speaks with it. It is told why
    all the same, and let in with the next change."""
    cluster = stage.make(5)
    cluster.add_clients(3, LOAD)
    cluster.operator.set_members(cluster.ids)
    cluster.run_until(lambda: cluster.membership.epoch == 1, 10_000, "epoch 1 begins")
    stage.progress(cluster, 10)
    lost = stage.rng.sample(cluster.ids, 2)
    for node in lost:
        cluster.lose_disk(node)
        cluster.restart(node)
    cluster.run_until(
        lambda: all(cluster.nodes[node].rejections for node in lost), 3000, "both hear that they may not take part"
    )
    stage.progress(cluster, 10)
    cluster.operator.set_members(cluster.ids)
    cluster.run_until(lambda: not cluster.banned, 10_000, "they are let in")
    cluster.finish()
