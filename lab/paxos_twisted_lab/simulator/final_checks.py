"""The final stage of a simulation run: heal all faults, wait for quiescence and check the result."""

from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from paxos_twisted.replica.join_guard import JoinState
from paxos_twisted.statemachine.table import ShardedTable
from paxos_twisted_lab.simulator.applications import WorkloadProfile
from paxos_twisted_lab.simulator.disk import DEFAULT_FREE_BYTES
from paxos_twisted_lab.simulator.instrumented import InstrumentedState
from paxos_twisted_lab.simulator.invariants import InvariantError
from paxos_twisted_lab.simulator.linearizability import check_order

if TYPE_CHECKING:
    from paxos_twisted_lab.simulator.cluster import SimCluster


PROBE_PROFILE = WorkloadProfile(requests=3, think_ms=1, timeout_ms=300)
"""The workload of the client that verifies availability after healing."""


def heal(cluster: "SimCluster") -> None:
    """Heal all faults and restart every node that is down."""
    cluster.log(lambda: "all faults healed")
    cluster.is_healed = True
    cluster.network.filter = None
    cluster.network.tamper = None
    cluster.set_rules([])
    cluster.unreachable.clear()
    for link in cluster.network.links.values():
        cluster.network.heal(link.src.node, link.dst.node)
    for node, host in cluster.nodes.items():
        host.disk.latency_factor = 1
        host.disk.is_full = False
        host.disk.free_bytes = DEFAULT_FREE_BYTES
        host.disk.fails_next = False
        if host.clock.rate != 1.0:
            host.clock.set_rate(1.0)
        cluster.resume(node)
        cluster.restart(node)


def quiesce(cluster: "SimCluster", timeout_ms: int) -> int:
    """Check liveness: requests in flight must complete, and a new client must then be served.

    Returns:
        The virtual milliseconds until the requests in flight had completed and the nodes had converged.
    """
    for client in cluster.clients:
        client.stop()
    is_quiescent, are_fenced = partial(_is_quiescent, cluster), partial(_are_banned_nodes_fenced, cluster)
    elapsed_ms = cluster.run_until(is_quiescent, timeout_ms, "all requests complete and all nodes converge")
    cluster.run_until(are_fenced, timeout_ms, "every node that lost its disk is fenced")
    cluster.add_clients(1, PROBE_PROFILE)
    cluster.run_until(is_quiescent, timeout_ms, "a new client is served and all nodes converge")
    return elapsed_ms


def check(cluster: "SimCluster") -> None:
    """Check the durability, state equality and linearizability of a quiescent cluster."""
    for client in cluster.clients:
        cluster.invariants.check_durability(client.replies)
    states = [cluster.nodes[node].state for node in cluster.get_live_nodes()]
    first = states[0]
    assert first is not None
    for state in states[1:]:
        assert state is not None
        for expected, actual in zip(_list_tables(first), _list_tables(state), strict=True):
            if _encode_table(expected) != _encode_table(actual):
                raise InvariantError(
                    f"state-equality: two replicas differ in the table {expected.name} after slot {state.applied}",
                    slots=[state.applied],
                )
    cluster.model.check_state(first.application)
    check_order(cluster.history, cluster.model, cluster.slowest_rate)


def _is_quiescent(cluster: "SimCluster") -> bool:
    """Return whether every request has completed and all live nodes have converged."""
    if not all(client.is_done for client in cluster.clients):
        return False
    return cluster.invariants.has_converged(cluster.get_live_nodes())


def _are_banned_nodes_fenced(cluster: "SimCluster") -> bool:
    """Return whether every banned node has stopped waiting for permission to join.

    A node restored from a copy needs confirmation from all members, so it may keep waiting while another member is lost
    or cannot start.
    """
    lost = set(cluster.members) - set(cluster.get_live_nodes())
    disks = {node: cluster.disk(node) for node in lost & cluster.banned}
    copies = {node for node, disk in disks.items() if disk.image is not None and disk.read_metadata().has_participated}
    exempt = {node for node in copies if len(lost) > 1 and cluster.nodes[node].epoch == cluster.membership.epoch}
    drivers = [cluster.nodes[node].driver for node in cluster.banned - exempt]
    return not any(driver is not None and driver.join_guard.state is JoinState.JOINING for driver in drivers)


def _encode_table(table: ShardedTable[Any, Any]) -> bytes:
    """Encode a table as snapshots do, so that differences in its in-memory representation are ignored."""
    return msgspec.msgpack.encode([*table.items()])


def _list_tables(state: InstrumentedState) -> list[ShardedTable[Any, Any]]:
    """List the tables explicitly, because `ReplicatedState.tables` is itself under test."""
    return [
        state.sessions.table,
        *state.application.tables(),
        state.users.table,
        state.users.tokens,
        state.quotas.table,
    ]
