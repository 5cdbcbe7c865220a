"""The definition of a node's readiness."""

from typing import Final

from paxos_twisted.replica.join_guard import JoinState
from paxos_twisted.server.assemble import NodeComponents
from paxos_twisted.server.lifecycle import Lifecycle
from paxos_twisted.server.peers.manager import PeerManager

STALENESS_MS_MAX: Final = 5000
"""A ready etcd node has applied all writes that were acknowledged this long ago, or before it started."""


def not_ready_reason(lifecycle: Lifecycle, components: NodeComponents | None) -> str | None:
    """Return the reason the node cannot serve requests, or None if it is ready.

    Everything that reports readiness uses this function. It adds the state of the process and of its connections to
    `Driver.not_ready_reason`.
    """
    if lifecycle.is_terminating:
        return lifecycle.failure or "the node is shutting down"
    if components is None:
        return "the node is recovering its log"
    status, links = components.driver.status, components.links
    if components.clients.availability.is_draining:
        return components.clients.availability.cluster_conflict or "membership change in progress"
    if status.join_state is JoinState.FENCED:
        return status.not_ready_reason
    if status.disk_problem:  # It can also keep the node from completing handshakes.
        return status.disk_problem
    rejections = links.rejections()
    if rejections and not any(link.is_up for link in links.links.values()):
        return rejections[0]
    if not status.is_participating:
        return f"{status.not_ready_reason}{_format_link_errors(links)}"
    peer_count, connected_count = len(links.links), len(status.established_peers)
    if status.not_ready_reason and connected_count + 1 <= (peer_count + 1) // 2:
        reason = f"no quorum: connected to {connected_count} of {peer_count} peers"
        return f"{reason}{_format_link_errors(links)}"
    if status.not_ready_reason:
        return status.not_ready_reason
    # A native read has its own staleness bound, but etcd's watches and serializable reads have none.
    if components.clients.application.name == "etcd" and not components.driver.reads.is_fresh(STALENESS_MS_MAX):
        return "the node has not caught up with the leader"
    return None


def _format_link_errors(links: PeerManager) -> str:
    """Format link errors as a parenthesized suffix. Refused connections are omitted as normal during startup."""
    errors = {
        peer: link.rejection or link.connect_error
        for peer, link in links.links.items()
        if link.rejection or (link.connect_error and not link.is_refused)
    }
    descriptions = [f"node {peer}: {error}" for peer, error in errors.items()]
    return f" ({'; '.join(descriptions)})" if descriptions else ""
