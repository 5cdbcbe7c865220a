"""Faults for a cluster under load. Each lasts until the other nodes have made progress."""

from typing import Final

from paxos_twisted.admin.admin_client import NodeStatus
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.local import maintenance
from paxos_twisted_lab.local.cluster import LocalCluster

SLOTS_PER_PHASE: Final = 100


def wait_for_writes(cluster: LocalCluster) -> None:
    def read_applied() -> int:
        return max((s.applied for s in cluster.statuses().values() if isinstance(s, NodeStatus)), default=0)

    target = read_applied() + SLOTS_PER_PHASE
    cluster.wait_until(lambda: read_applied() >= target, 30, "the clients made no progress")


def kill(cluster: LocalCluster, node: NodeId) -> None:
    cluster.kill(node)
    wait_for_writes(cluster)
    cluster.start(node)


def pause(cluster: LocalCluster, node: NodeId) -> None:
    cluster.pause(node)
    wait_for_writes(cluster)
    cluster.resume(node)


def partition(cluster: LocalCluster, node: NodeId) -> None:
    cluster.apis[node].post("fault", {"seed": 0, "rules": [f"{node}<->* partition"]})
    wait_for_writes(cluster)
    cluster.apis[node].post("fault", {"seed": 0, "rules": []})


def resize(cluster: LocalCluster, node: NodeId) -> None:
    """Shrink the cluster to one node, and add the others again with empty disks."""
    removed = [member for member in cluster.members if member != node]
    maintenance.remove_members(cluster, removed)
    wait_for_writes(cluster)
    cluster.stop(*removed)
    for member in removed:
        maintenance.wipe_data(cluster, member)
    cluster.start(*removed)
    maintenance.add_members(cluster)
