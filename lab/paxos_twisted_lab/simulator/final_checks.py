"""The end of every simulated run: all faults are healed, and then everything must hold."""

from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from paxos_twisted.replica.join_guard import Part
from paxos_twisted.statemachine.table import Parts
from paxos_twisted_lab.simulator.applications import Habits
from paxos_twisted_lab.simulator.disk import AMPLE
from paxos_twisted_lab.simulator.instrumented import WatchedState
from paxos_twisted_lab.simulator.invariants import Violation
from paxos_twisted_lab.simulator.linearizability import check_order

if TYPE_CHECKING:
    from paxos_twisted_lab.simulator.cluster import Cluster


PROBE = Habits(requests=3, think_ms=1, timeout_ms=300)
"""The client that comes when all is over."""


def heal(cluster: "Cluster") -> None:
    """End all faults and start whatever is down."""
    cluster.note(lambda: "everything is healed")
    cluster.is_healed = True
    cluster.network.filter = None
    cluster.network.tamper = None
    cluster.set_rules([])
    cluster.unreachable.clear()
    for link in cluster.network.links.values():
        cluster.network.mend(link.src.node, link.dst.node)
    for number, machine in cluster.nodes.items():
        machine.disk.factor = 1
        machine.disk.is_full = False
        machine.disk.room_bytes = AMPLE
        machine.disk.fails_next = False
        if machine.clock.rate != 1.0:
            machine.clock.set_rate(1.0)
        cluster.thaw(number)
        cluster.restart(number)


def come_to_rest(cluster: "Cluster", bound_ms: int) -> int:
    """LIV: clients begin nothing new. What they have begun must end, and then a new client must be served at once.
    Returns how long the first of these took."""
    for client in cluster.clients:
        client.stop()
    is_quiet, are_told = partial(_is_quiet, cluster), partial(_have_been_told, cluster)
    needed = cluster.run_until(is_quiet, bound_ms, "every request is answered and all nodes are level")
    cluster.run_until(are_told, bound_ms, "who has lost its disk has heard that it may not take part")
    cluster.add_clients(1, PROBE)
    cluster.run_until(is_quiet, bound_ms, "a new client is served and all nodes are level")
    return needed


def check(cluster: "Cluster") -> None:
    """DUR, EQ and LIN of a quiet cluster."""
    for client in cluster.clients:
        cluster.invariants.check_answers(client.answers)
    states = [cluster.nodes[node].state for node in cluster.live()]
    first = states[0]
    assert first is not None
    for state in states[1:]:
        assert state is not None
        for mine, other in zip(_tables(first), _tables(state), strict=True):
            if _contents(mine) != _contents(other):
                raise Violation(f"EQ: two replicas differ in the table {mine.name} after slot {state.applied}")
    cluster.model.check_state(first.application)
    check_order(cluster.history, cluster.model, cluster.slowest_rate)


def _is_quiet(cluster: "Cluster") -> bool:
    """Every request has its outcome, and all live nodes have applied everything that is decided."""
    if not all(client.is_done for client in cluster.clients):
        return False
    return cluster.invariants.is_level(cluster.live())


def _have_been_told(cluster: "Cluster") -> bool:
    """No node waits for ever, and nobody knows why. A copy of a member's directory waits for all members, so also
    for one that is lost or refuses to start, and says so."""
    lost = set(cluster.members) - set(cluster.live())
    disks = {node: cluster.disk(node) for node in lost & cluster.banned}
    copies = {node for node, disk in disks.items() if disk.image is not None and disk.standing().has_taken_part}
    excused = {node for node in copies if len(lost) > 1 and cluster.nodes[node].epoch == cluster.membership.epoch}
    drivers = [cluster.nodes[node].driver for node in cluster.banned - excused]
    return not any(driver is not None and driver.participation.part is Part.ASKING for driver in drivers)


def _contents(table: Parts[Any, Any]) -> bytes:
    """As snapshots have it: how a replica keeps a row is its own affair."""
    return msgspec.msgpack.encode([*table.items()])


def _tables(state: WatchedState) -> list[Parts[Any, Any]]:
    """The tables by their own names: `ReplicatedState.tables` may be what is broken."""
    return [state.sessions.table, *state.application.tables(), state.users.table, state.users.keys, state.owners.table]
