"""Steps for scenarios that direct single requests, messages and records."""

from collections.abc import Callable

from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, BankOp
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.records import LogRecord
from paxos_twisted.replica.driver import Driver
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.world.clients import SimClient
from paxos_twisted_lab.simulator.world.cluster import SimCluster

DEPOSIT_100 = BankOp(DEPOSIT, 1, 100)
READ_BALANCE = BankOp(BALANCE, 1)

TOLERATE_STALLS = {"disk_slow_ms": 60_000}
"""Engine settings with which a leader stays although it gets nothing decided.

Replacing such a leader is the last resort for any stall. It would hide the fault that a scenario is meant to reveal.
"""


def wait(cluster: SimCluster, condition: Callable[[], bool], description: str) -> None:
    """Run until `condition` holds, for at most the liveness timeout."""
    cluster.run_until(condition, cluster.liveness_timeout_ms(), description)


def submit(cluster: SimCluster, op: BankOp, *nodes: NodeId, count: int = 1, reads: bool | None = None) -> SimClient:
    """Start a client that requests `op` `count` times, and that can reach only `nodes` if any are given.

    With `reads`, the client is read-only, so a follower serves it from its own state instead of involving the leader's.
    """
    profile = WorkloadProfile(requests=count, think_ms=1, restart_share=0, reads=reads, proxy_to=nodes)
    (client,) = cluster.add_clients(1, profile)
    client.generate_keyed = lambda: (op, None)  # type: ignore[assignment]
    return client


def execute(cluster: SimCluster, op: BankOp, *nodes: NodeId) -> int:
    """Submit `op`, wait for its reply, and return the balance."""
    client = submit(cluster, op, *nodes)
    wait(cluster, lambda: bool(client.replies), f"a request succeeds [{op}]")
    return int(client.replies[0][2].balance)


def drop(cluster: SimCluster, is_dropped: Callable[[NodeId, NodeId, object], bool]) -> None:
    """From now on, drop exactly the messages for which `is_dropped(src, dst, message)` is true."""
    cluster.network.filter = lambda src, dst, message: None if is_dropped(src, dst, message) else 0


def take_snapshot(cluster: SimCluster, node: NodeId) -> None:
    """Make a node snapshot its current state, and wait until it has compacted its log."""
    host = cluster.nodes[node]
    slot = cluster.adu(node)
    host.run_admin_request(Driver.request_snapshot)

    def is_durable() -> bool:
        latest = None if host.driver is None else host.driver.snapshots.latest
        return latest is not None and latest.slot >= slot

    wait(cluster, is_durable, f"node {node} has a snapshot of slot {slot}")
    cluster.run(1)
    wait(cluster, lambda: not host.disk.is_busy, f"node {node} has compacted its log")


def find_records(cluster: SimCluster, node: NodeId, kind: type) -> list[tuple[int, LogRecord]]:
    """Return the readable records of a kind on a node's disk with their sequence numbers, oldest first."""
    return [(seq, record) for seq, record in cluster.disk(node).read_log() if isinstance(record, kind)]


def corrupt(cluster: SimCluster, node: NodeId, seq: int) -> None:
    """Kill a node and corrupt one of its log records."""
    cluster.kill(node)
    cluster.disk(node).corrupt(cluster.make_rng(f"corrupt {seq}"), seq)
    cluster.tracer.on_change(node, "has a corrupt record on its disk")
