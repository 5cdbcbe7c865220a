"""The check that a bare majority keeps serving while all other nodes stay down.

It reads before it writes, because a write can unblock reads that would otherwise wait forever.
"""

from collections.abc import Sequence
from functools import cache

import msgspec

from paxos_twisted.common.types import NodeId
from paxos_twisted.protocol.command import MemberInfo
from paxos_twisted.storage.errors import StoreError
from paxos_twisted_client.core.timeouts import Timeouts
from paxos_twisted_lab.simulator.devices.disk import make_initial_storage_id
from paxos_twisted_lab.simulator.world.cluster import PROBE_PROFILE, SimCluster


def check_bare_majority(cluster: SimCluster, expendable: Sequence[NodeId]) -> bool:
    """Fail as many nodes as the cluster must tolerate, heal the others, and check that each of them serves clients.

    The failed nodes stay down until `SimCluster.heal_all`.

    Args:
        cluster: A cluster into which no further faults are injected.
        expendable: All nodes, in the order in which they should be failed.

    Returns:
        False if nothing was checked, because too few nodes can vote until the operator or all peers have helped them.

    Raises:
        InvariantError: The majority makes no progress.
    """
    if not (majority := choose_majority(cluster, expendable)):
        return False
    cluster.heal_only(majority)
    clients = list(cluster.clients)
    cluster.unreachable.update((client.index, node) for client in clients for node in cluster.ids)
    timeout_ms = cluster.liveness_timeout_ms() * (2 if cluster.membership.requested else 1)
    _probe(cluster, majority, timeout_ms, reads=True)
    _probe(cluster, majority, timeout_ms, reads=False)
    cluster.unreachable.clear()
    for client in clients:
        client.stop()
    list_voters = cache(lambda epoch: _list_voters(cluster, majority))  # Reading the disks is slow.
    cluster.run_until(
        lambda: (
            all(client.is_done for client in clients)
            and cluster.invariants.has_converged(list_voters(cluster.membership.epoch))
        ),
        timeout_ms + int(1000 * Timeouts().dial_s) * (len(cluster.ids) - len(majority)),
        f"nodes {majority} complete all requests and converge",
    )
    return True


def choose_majority(cluster: SimCluster, expendable: Sequence[NodeId]) -> list[NodeId]:
    """Return a minimal set of nodes with a quorum of every membership that may be needed, or [] if there is none.

    These are the current membership, any that was requested and, until a quorum has entered the current epoch, the
    previous one [rule 38].
    """
    tracker = cluster.membership
    epochs = range(tracker.epoch - tracker.is_changing(), tracker.epoch + 1)
    memberships = [*map(tracker.get_members, epochs), *tracker.requested]
    electorates = [({m.node for m in members if _can_vote(cluster, m)}, len(members) // 2) for members in memberships]

    def has_quorums(nodes: set[NodeId]) -> bool:
        return all(len(voters & nodes) > half for voters, half in electorates)

    majority = set(cluster.ids)
    if not has_quorums(majority):
        return []
    for node in expendable:
        if has_quorums(majority - {node}):
            majority.remove(node)
    return sorted(majority)


def _can_vote(cluster: SimCluster, member: MemberInfo) -> bool:
    """Return whether a member counts toward the liveness guarantee.

    It does not if its data directory is replaced, copied or corrupt, or if it has not completed the bootstrap.
    """
    disk = cluster.disk(member.node)
    try:
        stored = disk.read()
    except StoreError:
        return False
    is_founding = not cluster.membership.epoch and member.storage_id == make_initial_storage_id(member.node)
    return (
        stored.storage_id == member.storage_id
        and stored.metadata.file_id == disk.file_id
        and not stored.is_damaged
        and (stored.metadata.is_member or not is_founding)
    )


def _list_voters(cluster: SimCluster, nodes: Sequence[NodeId]) -> list[NodeId]:
    members = cluster.membership.get_members(cluster.membership.epoch)
    return [member.node for member in members if member.node in nodes and _can_vote(cluster, member)]


def _probe(cluster: SimCluster, majority: Sequence[NodeId], timeout_ms: int, *, reads: bool) -> None:
    """Send one request to each node, and wait until those that are still members have served it."""
    probes = {
        node: cluster.add_clients(1, msgspec.structs.replace(PROBE_PROFILE, requests=1, reads=reads, proxy_to=(node,)))[
            0
        ]
        for node in _list_voters(cluster, majority)
    }
    cluster.run_until(
        lambda: all(probe.served_count or node not in cluster.members for node, probe in probes.items()),
        timeout_ms,
        f"each of nodes {majority} serves a {'read' if reads else 'write'}",
    )
    for probe in probes.values():
        probe.close()
