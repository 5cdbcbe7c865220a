"""Typed access to the engines and invariant checkers of a simulated cluster."""

from paxos_twisted.common.limits import ROUND_STRIDE
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.epaxos.replica import EPaxos
from paxos_twisted.consensus.multipaxos.replica import MultiPaxos
from paxos_twisted.consensus.primary_backup.replica import PrimaryBackup
from paxos_twisted.consensus.primary_backup.view_service import PaxosViewService
from paxos_twisted_lab.simulator.adapters.epaxos import EPaxosInvariants
from paxos_twisted_lab.simulator.adapters.multipaxos import MultiPaxosInvariants
from paxos_twisted_lab.simulator.adapters.primary_backup import PrimaryBackupInvariants
from paxos_twisted_lab.simulator.world.cluster import SimCluster


def get_multipaxos_invariants(cluster: SimCluster) -> MultiPaxosInvariants:
    """Return the invariant checker of a Multi-Paxos cluster."""
    assert isinstance(cluster.invariants, MultiPaxosInvariants)
    return cluster.invariants


def get_multipaxos_engine(cluster: SimCluster, node: NodeId) -> MultiPaxos:
    """Return the engine of a running node."""
    engine = cluster.nodes[node].engine
    assert isinstance(engine, MultiPaxos)
    return engine


def highest_round_counter(cluster: SimCluster) -> int:
    """Return the counter part of the highest round that any node has used."""
    return max(get_multipaxos_invariants(cluster).round_boots, default=0) // ROUND_STRIDE


def get_epaxos_invariants(cluster: SimCluster) -> EPaxosInvariants:
    """Return the invariant checker of an EPaxos cluster."""
    assert isinstance(cluster.invariants, EPaxosInvariants)
    return cluster.invariants


def get_epaxos_engine(cluster: SimCluster, node: NodeId) -> EPaxos:
    """Return the engine of a running node."""
    engine = cluster.nodes[node].engine
    assert isinstance(engine, EPaxos)
    return engine


def get_primary_backup_invariants(cluster: SimCluster) -> PrimaryBackupInvariants:
    """Return the invariant checker of a primary-backup cluster."""
    assert isinstance(cluster.invariants, PrimaryBackupInvariants)
    return cluster.invariants


def get_primary_backup_engine(cluster: SimCluster, node: NodeId) -> PrimaryBackup:
    """Return the engine of a running node."""
    engine = cluster.nodes[node].engine
    assert isinstance(engine, PrimaryBackup)
    return engine


def get_view_log(cluster: SimCluster, node: NodeId) -> MultiPaxos:
    """Return the Multi-Paxos instance with which a running primary-backup node decides views."""
    view_service = get_primary_backup_engine(cluster, node).view_service
    assert isinstance(view_service, PaxosViewService)
    return view_service.paxos
