"""The definition of a node's readiness."""

from typing import Final

from paxos_twisted.consensus.base.readiness import NotReady, NotReadyCause
from paxos_twisted.replica.durability.join_guard import JoinState
from paxos_twisted.replica.status import ReplicaStatus
from paxos_twisted.server.clients.availability import DrainCause
from paxos_twisted.server.epoch.assemble import NodeComponents
from paxos_twisted.server.lifecycle import Lifecycle
from paxos_twisted.server.peers.manager import PeerManager
from paxos_twisted.statemachine.optional import Watchable

STALENESS_MS_MAX: Final = 5000
"""A ready etcd node has applied all writes that were acknowledged this long ago, or before it started."""


def not_ready_reason(lifecycle: Lifecycle, components: NodeComponents | None) -> str | None:
    """Return the reason the node cannot serve requests, or None if it is ready."""
    not_ready = diagnose(lifecycle, components)
    return None if not_ready is None else not_ready.reason


def describe_lost_files(problem: str) -> str:
    """Return the explanation for operators of a node whose database has this problem."""
    return (
        f"{problem}, so this node has left the cluster. Its memory may be the last copy of the data: run `paxosctl "
        "backup FILE` before you stop it, and see `paxosctl guide runbooks PaxosDataFilesLost`"
    )


def diagnose(lifecycle: Lifecycle, components: NodeComponents | None) -> NotReady | None:
    """Return why the node cannot serve requests, or None if it is ready.

    Everything that reports readiness uses this function. It adds the state of the process and of its connections to
    `Driver.not_ready_reason`.
    """
    if lifecycle.files_lost:
        return NotReady(NotReadyCause.FILES_LOST, describe_lost_files(lifecycle.files_lost))
    if lifecycle.is_terminating:
        return NotReady(NotReadyCause.STOPPING, lifecycle.failure or "the node is shutting down")
    if components is None:
        return NotReady(NotReadyCause.RECOVERING, "the node is recovering its log")
    driver, links = components.driver, components.links
    availability = components.clients.availability
    if availability.cluster_conflict:
        return NotReady(NotReadyCause.CLUSTER_CONFLICT, availability.cluster_conflict)
    if DrainCause.RECONFIGURING in availability.drain_causes:
        return NotReady(NotReadyCause.RECONFIGURING, "membership change in progress")
    if driver.not_ready_reason or _get_rejection(links):
        return _explain(driver.status, links)
    # A native read has its own staleness bound, but etcd's watches and serializable reads have none.
    if isinstance(components.clients.application, Watchable) and not driver.reads.is_fresh(STALENESS_MS_MAX):
        return NotReady(NotReadyCause.BEHIND, "the node has not caught up with the leader")
    return None


def _get_rejection(links: PeerManager) -> str:
    """Return a handshake rejection if no link is up, and "" otherwise."""
    return "" if any(link.is_up for link in links.links.values()) else next(iter(links.rejections()), "")


def _explain(status: ReplicaStatus, links: PeerManager) -> NotReady | None:
    """Return the most fundamental reason that the node is not ready."""
    if status.join_state is JoinState.FENCED:
        return status.not_ready
    if status.disk_problem:  # It can also keep the node from completing handshakes.
        return status.disk_problem
    if rejection := _get_rejection(links):
        return NotReady(NotReadyCause.REJECTED, rejection)
    if not status.is_participating:
        return NotReady(NotReadyCause.JOINING, f"{status.not_ready_reason}{_format_link_errors(links)}")
    peer_count = len(links.links)
    connected_count = len(status.established_peers)
    if connected_count + 1 <= (peer_count + 1) // 2:
        reason = f"no quorum: connected to {connected_count} of {peer_count} peers"
        return NotReady(NotReadyCause.NO_QUORUM, f"{reason}{_format_link_errors(links)}")
    return status.not_ready


def _format_link_errors(links: PeerManager) -> str:
    """Format link errors as a parenthesized suffix. Refused connections are omitted as normal during startup."""
    errors = {
        peer: link.rejection or link.connect_error
        for peer, link in links.links.items()
        if link.rejection or (link.connect_error and not link.is_refused)
    }
    descriptions = [f"node {peer}: {error}" for peer, error in errors.items()]
    return f" ({'; '.join(descriptions)})" if descriptions else ""
