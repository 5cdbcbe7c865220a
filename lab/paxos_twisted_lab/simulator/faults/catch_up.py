"""The check that a lagging node catches up over slow links, without wasting their bandwidth or deposing the leader."""

from collections.abc import Container, Sequence
from typing import Any, Final

import msgspec

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.settings import ElectionMode
from paxos_twisted.replica.catch_up.state_transfer import SnapshotRequest
from paxos_twisted_lab.simulator.checks.invariants import InvariantError
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.world.cluster import SLOT_BYTES, SimCluster

BYTES_PER_BYTE_MAX: Final = 2
"""The most that a node may be sent per byte decided or downloaded. A catch-up reply can overlap a peer's proposals.

An EPaxos replica that votes late can be sent the commands with each of its three proposal messages.
"""

MISSED_PROFILE: Final = WorkloadProfile(
    requests=48, outstanding=16, think_ms=1, timeout_ms=10_000, restart_share=0, reads=False
)
"""The writes that the node misses. Their timeout is long, so that the client does not add to the traffic."""


def check_catch_up(cluster: SimCluster) -> None:
    """Let a follower of a quiescent cluster miss some writes, and check its catch-up.

    Raises:
        InvariantError: The node does not catch up in time or causes an election, or any node is sent too much data.
    """
    live = cluster.get_live_nodes()
    rng = cluster.make_rng("catch-up")
    followers = [node for node in live if node != cluster.leader()]
    if len(live) - 1 <= len(cluster.members) // 2 or cluster.membership.requested:
        return
    lagging = rng.choice(followers)
    epoch = cluster.membership.epoch
    others = [node for node in live if node != lagging]
    decided_bytes = 0

    def count_decided(_: object, commands: Sequence[Any]) -> None:
        nonlocal decided_bytes
        decided_bytes += len(msgspec.msgpack.encode(commands))

    downloaders: set[NodeId] = set()

    def record_downloader(src: NodeId, dst: NodeId, message: Any) -> int:
        del dst
        if isinstance(message, SnapshotRequest):
            downloaders.add(src)
        return 0

    cluster.network.filter = record_downloader
    cluster.nodes[others[0]].run_admin_request(lambda driver: driver.applied_hooks.append(count_decided))
    applied_before_kill = cluster.adu(lagging)
    cluster.kill(lagging)
    sent_before = {node: _count_sent_bytes(cluster, node) for node in others}
    # With a small window, more concurrent requests would queue for longer than the client's timeout.
    outstanding = min(MISSED_PROFILE.outstanding, 4 * cluster.adapter.window_size(cluster.settings))
    profile = msgspec.structs.replace(MISSED_PROFILE, proxy_to=tuple(others), outstanding=outstanding)
    (client,) = cluster.add_clients(1, profile)
    client.profile = msgspec.structs.replace(client.profile, timeout_ms=0)  # It must not extend the liveness bound.
    cluster.run_until(lambda: client.is_done, 4 * cluster.liveness_timeout_ms(), "a majority serves a burst of writes")
    cluster.run_until(lambda: cluster.invariants.has_converged(others), cluster.liveness_timeout_ms(), "it converges")

    sent_before[lagging] = _count_sent_bytes(cluster, lagging)
    leader = cluster.leader()
    if cluster.restart(lagging):  # It also needs the decisions that it had not stored.
        decided_bytes += SLOT_BYTES * max(applied_before_kill - cluster.engine(lagging).adu, 0)
    timeout_ms = cluster.liveness_timeout_ms()
    cluster.run_until(lambda: cluster.invariants.has_converged(live), timeout_ms, f"node {lagging} catches up")
    if cluster.membership.epoch == epoch:
        for node, sent_bytes in sent_before.items():
            needed_bytes = decided_bytes + _measure_snapshot(cluster, node, downloaders)
            copies = (
                BYTES_PER_BYTE_MAX if node == lagging else max(BYTES_PER_BYTE_MAX, len(cluster.adapter.proposal_kinds))
            )
            check_traffic(node, _count_sent_bytes(cluster, node) - sent_bytes, needed_bytes, copies)
        if cluster.settings.policy == ElectionMode.STICKY:
            cluster.run_until(lambda: cluster.leader() == leader, 0, f"node {leader} still leads after the catch-up")
    cluster.finish()


def check_traffic(node: NodeId, sent_bytes: int, needed_bytes: int, copies: int = BYTES_PER_BYTE_MAX) -> None:
    """Raise `InvariantError` if a node was sent more than `copies` times the data that was decided."""
    if sent_bytes > copies * needed_bytes:
        raise InvariantError("bounded-traffic", f"node {node} was sent {sent_bytes} bytes, but needed {needed_bytes}")


def _count_sent_bytes(cluster: SimCluster, node: NodeId) -> int:
    return sum(link.path.data_bytes for (_, dst), link in cluster.network.links.items() if dst == node and link.path)


def _measure_snapshot(cluster: SimCluster, node: NodeId, downloaders: Container[NodeId]) -> int:
    """Return the size of the largest snapshot that `node` may have downloaded.

    It need not have installed it, because another peer's log can supply the missing commands first.
    """
    drivers = [peer.driver for peer in cluster.nodes.values() if peer.driver is not None]
    return max(driver.snapshots.latest_bytes for driver in drivers) if node in downloaders else 0
