"""The decision whether a node may serve this client.

A valid certificate is not enough. The node may hold another cluster's data, may be left over from before a recovery, or
may have had its certificate revoked.
"""

from collections.abc import Iterable
from enum import Enum, auto

from paxos_twisted.common.address import Address
from paxos_twisted.protocol.client import MembershipUpdate
from paxos_twisted_client.core.cluster_view import ClusterView
from paxos_twisted_client.core.connection import NodeConnection
from paxos_twisted_client.core.forwarding import ForwardingPolicy
from paxos_twisted_client.core.interfaces import ClientIdentity


class Verdict(Enum):
    """What a node's handshake shows about it."""

    TRUSTED = auto()
    FOREIGN = auto()
    """It appears to belong to another cluster with the same name."""
    OUTDATED = auto()
    """It belongs to an incarnation that a recovery has superseded."""


class NodeTrust:
    """One pool's judgment of nodes. What it learns goes into the view, which the client's other pools share."""

    def __init__(self, view: ClusterView, forwarding: ForwardingPolicy, identity: ClientIdentity | None) -> None:
        self._view = view
        self._incarnations = view.incarnations
        self._forwarding = forwarding
        self._identity = identity

    # Incarnations

    def judge(self, connection: NodeConnection, *, is_leaderless: bool) -> Verdict:
        """Judge a node that has completed its handshake, and adopt its incarnation if that proves a recovery."""
        latest = self._incarnations.latest
        incarnation = connection.incarnation
        if incarnation == latest:
            self._forwarding.record_reached(connection.address)
        elif incarnation and latest and not self._forwarding.is_trusted(connection.address):
            return Verdict.FOREIGN  # Behind a tunnel or NAT, an advertised address can lead to any cluster.
        elif not is_leaderless:
            self._incarnations.observe(incarnation)
        elif "" < latest < incarnation:
            # A node that was started on another cluster's data directory reports that incarnation, but finds no leader.
            return Verdict.FOREIGN
        return Verdict.OUTDATED if self._incarnations.is_outdated(incarnation) else Verdict.TRUSTED

    # Revocations. One counts only once two nodes have reported it.

    def record_revocations(self, reporter: NodeConnection, update: MembershipUpdate, others: Iterable[Address]) -> bool:
        """Record the revocations in a node's update, and return whether there are any. `others` can confirm them."""
        if self._identity is None or not update.revoked or reporter.principal is None:
            return False
        self._identity.record_revocations(update.revoked, reporter.principal.name)
        if reported := set(map(str, update.revoked)) - self._view.reported_revocations:
            self._view.reported_revocations |= reported
            self._view.witnesses = tuple(other for other in others if other != reporter.address)
        return True

    def close_revoked(self, connections: Iterable[NodeConnection]) -> None:
        """Close the connections to the nodes whose revocation is confirmed."""
        if self._identity is not None:
            for connection in list(connections):
                connection.close_if_revoked(self._identity.credentials.revoked)

    def are_confirmed(self, nodes: Iterable[object]) -> bool:
        """Return whether the revocations of these nodes need no further report."""
        return self._identity is None or set(map(str, nodes)) <= self._identity.credentials.revoked

    def take_witness(self) -> Address | None:
        """Return the next node to ask about the revocations that are unconfirmed, if there are any."""
        view = self._view
        witnesses = view.witnesses  # Another thread may replace them.
        if not witnesses or self.are_confirmed(view.reported_revocations):
            return None
        view.witnesses = witnesses[1:]
        return witnesses[0]
